//! The console's pages of the audit trail: the whole trail for the staff, and an agency's own records.

mod words;

use super::context::{Content, View, items, word};
use crate::operations::{Operation, SCANNED_RECORDS_MAX};
use crate::page::{Block, Cell, Field, Form, Link, plain};
use crate::refusal::Refusal;
use plinth_remote::encode;
use serde_json::{Map, Value};

/// Records on one page.
const ROWS_MAX: usize = 200;
/// Bytes of a record's detail among people's acts. The list of all records has it whole.
const DETAIL_BYTES_MAX: usize = 200;

/// Returns whether a record of a person is more than a look at something. Each refusal is.
fn is_act(record: &Value) -> bool {
    let action = word(&record["action"]);
    let is_look = match action.strip_prefix("Console:") {
        Some(id) => Operation::named(id).is_some_and(|operation| !operation.changes() || id == "use_key"),
        None => ["List", "Head", "GetBucket", "LendKek", "SearchTrail"].iter().any(|start| action.starts_with(start)),
    };
    !is_look || record["outcome"] == "denied"
}

/// Returns each outcome with its name and the class of its colour.
fn outcomes(view: &View) -> [(&'static str, &'static str, &'static str); 5] {
    [
        ("done", view.t("done", "thành công"), "good"),
        ("denied", view.t("denied", "bị từ chối"), "bad"),
        ("failed", view.t("failed", "thất bại"), "warn"),
        ("begun", view.t("begun", "đã bắt đầu"), "idle"),
        ("unknown", view.t("unknown", "không rõ"), "warn"),
    ]
}

/// Returns a record's detail. The parameters of the console's records are JSON, and become a list.
fn detail(record: &Value) -> String {
    let text = word(&record["detail"]);
    let parameters = serde_json::from_str::<Map<String, Value>>(text).ok();
    match parameters.filter(|_| word(&record["action"]).starts_with("Console:")) {
        Some(all) => {
            let given = all.iter().filter(|(name, value)| *name != "confirm" && !word(value).is_empty());
            given.map(|(name, value)| format!("{name}: {}", plain(value))).collect::<Vec<_>>().join(", ")
        }
        None => text.into(),
    }
}

fn row(view: &View, record: &Value, is_brief: bool) -> Vec<Cell> {
    let of = |name: &str| word(&record[name]);
    let who = match of("on_behalf_of") {
        "" => of("actor").trim_start_matches("operator/").to_owned(),
        // The key's holder names this person, so the key's own identity stays beside the name.
        person => format!("{person} ({})", of("actor")),
    };
    let outcome = match outcomes(view).into_iter().find(|(name, ..)| *name == of("outcome")) {
        Some((_, text, tone)) => Cell::Marked(text.replace(' ', "\u{a0}"), tone),
        None => Cell::of(&record["outcome"]),
    };
    let detail = plinth_audit::shortened(&detail(record), if is_brief { DETAIL_BYTES_MAX } else { usize::MAX });
    let doubt = if record["is_doubtful"] == true { view.t("MAY BE EDITED", "CÓ THỂ ĐÃ BỊ SỬA") } else { "" };
    let notes = [
        ("", doubt),
        ("", if is_brief { "" } else { of("action") }),
        ("", of("error")),
        ("", detail.as_str()),
        (view.t("reason: ", "lý do: "), of("reason")),
        (view.t("approved by ", "người phê duyệt: "), of("approved_by")),
        (view.t("copy of ", "bản sao của "), of("source")),
        (view.t("from ", "từ "), of("address")),
    ];
    let notes = notes.into_iter().filter(|(_, text)| !text.is_empty()).map(|(name, text)| format!("{name}{text}"));
    vec![
        Cell::time(&record["time"]),
        Cell::English(who),
        words::action(view.language, of("action")),
        Cell::English(of("resource").into()),
        outcome,
        Cell::English(notes.collect::<Vec<_>>().join("; ")),
    ]
}

/// Returns the form of a search, with those of the filters that `names` has.
fn search(view: &View, names: &[&str]) -> Form {
    let labels = [
        ("account", view.t("Account", "Tài khoản")),
        ("actor", view.t("Who", "Người thực hiện")),
        ("action", view.t("Action", "Thao tác")),
        ("prefix", view.t("Resource begins with", "Tài nguyên bắt đầu bằng")),
        ("share", view.t("Share", "Mã chia sẻ")),
        ("since", view.t("Since, such as 2031-05-04", "Từ lúc, ví dụ 2031-05-04")),
        ("until", view.t("Until", "Đến lúc")),
    ];
    let fields = labels.into_iter().filter(|(name, _)| names.contains(name)).map(|(name, label)| Field {
        value: view.get(name).into(),
        kind: "search",
        ..Field::optional(name, label)
    });
    let button = view.t("Search", "Tìm");
    Form { action: view.path.clone(), is_query: true, button, fields: fields.collect(), ..Form::default() }
}

/// Shows what a search has found, the newest first. With `only_acts`, looks are left out.
fn results(view: &View, found: Result<Value, Refusal>, only_acts: bool) -> Result<Vec<Block>, Refusal> {
    let found = match found {
        // The form stays, so that a mistyped time can be corrected.
        Err(refusal) if refusal.status == http::StatusCode::BAD_REQUEST => return Ok(vec![view.problem(&refusal)]),
        found => found?,
    };
    let all = items(&found["items"]);
    let wanted: Vec<&Value> = all.iter().rev().filter(|it| !only_acts || is_act(it)).collect();
    let unread = view.t("A part of the trail could not be read.", "Không đọc được một phần nhật ký.");
    let mut blocks: Vec<Block> =
        items(&found["silent"]).iter().map(|why| Block::Problem(unread, word(why).into())).collect();
    let heads = vec![
        view.t("Time", "Thời điểm"),
        view.t("Who", "Người thực hiện"),
        view.t("Act", "Hành động"),
        view.t("Resource", "Tài nguyên"),
        view.t("Outcome", "Kết quả"),
        view.t("Details", "Chi tiết"),
    ];
    let rows = wanted.iter().take(ROWS_MAX).map(|it| row(view, it, only_acts)).collect();
    blocks.push(match wanted.is_empty() {
        true => Block::text(view.t(
            "None of the records that were searched matches. Remove a filter, or search an earlier time.",
            "Không có bản ghi phù hợp trong phạm vi đã tìm. Hãy bỏ bớt bộ lọc, hoặc tìm ở thời điểm sớm hơn.",
        )),
        false => Block::Table(view.t("Records", "Bản ghi"), heads, rows),
    });
    if let Some(next) = wanted.get(ROWS_MAX).copied().or(all.first().filter(|_| found["is_cut"] == true)) {
        let kept = view.given.iter().filter(|(name, _)| *name != "until");
        let kept: Vec<String> = kept.map(|(name, value)| format!("{}={}", encode(name), encode(value))).collect();
        let to = format!("{}?until={}&{}", view.path, encode(word(&next["time"])), kept.join("&"));
        blocks.push(Block::Line(vec![Cell::link(view.t("Earlier records", "Các bản ghi cũ hơn"), to)]));
    }
    Ok(blocks)
}

/// The acts of operators and of the console's people. A filter by anything but time and outcome searches all records.
pub async fn records(view: &View) -> Content {
    let names = ["account", "actor", "action", "prefix", "share", "since", "until"];
    let only_acts = view.get("all").is_empty() && names[..5].iter().all(|name| view.get(name).is_empty());
    let (outcome, limit) = (view.get("outcome"), SCANNED_RECORDS_MAX.to_string());
    let outcome = if outcome == "any" { "" } else { outcome };
    let mut given = Vec::from(names.map(|name| (name, view.get(name))));
    given.retain(|(_, value)| !value.is_empty());
    given.push(("outcome", outcome));
    if only_acts {
        given.extend([("actor", "operator/"), ("limit", limit.as_str())]);
    }
    let found = view.ask("audit", &given).await;
    let mut options = vec![("any".to_owned(), view.t("any", "tất cả").to_owned())];
    options.extend(outcomes(view).map(|(name, text, _)| (name.to_owned(), text.to_owned())));
    let value = if outcome.is_empty() { "any" } else { outcome }.to_owned();
    let choice = Field { value, ..Field::choice("outcome", view.t("Outcome", "Kết quả"), options) };
    let hidden = vec![("all".to_owned(), view.get("all").to_owned())];
    let tabs = [
        (view.t("People's acts", "Hành động của cán bộ"), "/audit", only_acts),
        (view.t("All records", "Mọi bản ghi"), "/audit?all=true", !only_acts),
    ];
    let tabs = tabs.map(|(text, to, is_current)| (Link { text: text.into(), to: to.into() }, is_current));
    let mut blocks = vec![Block::Tabs(tabs.into()), Block::Form(Form { hidden, ..search(view, &names).with(choice) })];
    blocks.extend(results(view, found, only_acts)?);
    Ok((view.t("Audit trail", "Nhật ký kiểm toán").into(), blocks))
}

/// The records of the account of the person's own access key.
pub async fn own(view: &View) -> Content {
    let names = ["actor", "action", "prefix", "since", "until"];
    let found = view.ask("own_audit", &names.map(|name| (name, view.get(name)))).await;
    let scope = view.t(
        "Your account's requests, and all acts on its data. A search without a start covers 24 hours.",
        "Các yêu cầu của tài khoản bạn và mọi thao tác trên dữ liệu của tài khoản. Nếu không nhập thời điểm bắt đầu, phạm vi tìm là 24 giờ.",
    );
    let mut blocks = vec![Block::text(scope), Block::Form(search(view, &names))];
    blocks.extend(results(view, found, false)?);
    Ok((view.t("Your audit trail", "Nhật ký của cơ quan").into(), blocks))
}
