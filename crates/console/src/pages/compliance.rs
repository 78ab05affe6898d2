//! The console's page of the compliance report.

use super::context::{Content, View, items, word};
use crate::page::{Block, Cell};
use plinth_admin::security::compliance::answers::ControlResult::{self, *};
use plinth_admin::security::compliance::{CAVEAT, words};
use serde_json::{Value, json};

/// The results in the order of the page, each with the class of its colour.
const RESULTS: [(ControlResult, &str); 7] = [
    (Fail, "bad"),
    (NotChecked, "warn"),
    (Missing, "warn"),
    (Partial, "warn"),
    (External, "idle"),
    (Attested, "good"),
    (Pass, "good"),
];

fn row(view: &View, control: &Value) -> Vec<Cell> {
    let evidence: Vec<&str> = items(&control["evidence"]).iter().map(word).collect();
    vec![
        Cell::Word(word(&control["id"]).into()),
        Cell::of(&control[view.t("title", "title_vi")]),
        Cell::Word(word(&control["clause"]).into()),
        Cell::English(evidence.join("; ")),
        Cell::of(&control[view.t("lacks", "lacks_vi")]),
    ]
}

/// The controls by their present result, the failed ones first.
pub async fn page(view: &View) -> Content {
    let report = view.ask("compliance", &[]).await?;
    let heads = vec![
        view.t("Control", "Mã"),
        view.t("Requirement", "Yêu cầu"),
        view.t("Clause", "Điều khoản"),
        view.t("Evidence", "Bằng chứng"),
        view.t("What Plinth lacks", "Phần Plinth còn thiếu"),
    ];
    let (mut counts, mut tables) = (Vec::new(), Vec::new());
    for (result, tone) in RESULTS {
        let controls = items(&report["items"]).iter().filter(|it| it["result"] == json!(result));
        let rows: Vec<Vec<Cell>> = controls.map(|it| row(view, it)).collect();
        let [name, name_vi, meaning, meaning_vi] = words(result);
        let (name, meaning) = (view.t(name, name_vi), view.t(meaning, meaning_vi));
        if !rows.is_empty() {
            counts.push(Cell::Marked(format!("{}\u{a0}{}", rows.len(), name.replace(' ', "\u{a0}")), tone));
            tables.extend([Block::Heading(meaning), Block::Table(name, heads.clone(), rows)]);
        }
    }
    let limits = view.t(
        "This page is not signed, runs no probes and reads no attestations. For an assessor, use",
        "Trang này không được ký, không chạy phép thử và không đọc các bản xác nhận. Để nộp cho bên thẩm định, hãy dùng",
    );
    let mut blocks = vec![
        Block::Line(counts),
        Block::Line(vec![Cell::Text(view.t("Checked at", "Kiểm tra lúc").into()), Cell::time(&report["time"])]),
        Block::text(view.t(CAVEAT[0], CAVEAT[1])),
        Block::Line(vec![Cell::Text(limits.into()), Cell::Code("plinth compliance report".into())]),
    ];
    blocks.extend(tables);
    Ok((view.t("Compliance", "Tuân thủ").into(), blocks))
}
