//! The compliance report as one HTML page in Vietnamese and English, without scripts or other files.

use super::answers::{ComplianceReport, ControlItem, ControlResult};
use plinth_protocol::text::escape_html as escaped;

/// What the report is not, in English and in Vietnamese.
pub const CAVEAT: [&str; 2] = [
    "A level is given to a whole system, by an appraisal. This report is evidence for one, and gives no level.",
    "Cấp độ được xác định cho toàn bộ hệ thống, qua thẩm định. Báo cáo này là bằng chứng phục vụ thẩm định, không xác nhận cấp độ.",
];
const STYLE: &str = "body{font:15px/1.45 system-ui,sans-serif;max-width:72em;margin:2em auto;padding:0 1em;color:#1b1f24}\
    table{border-collapse:collapse;width:100%;margin-bottom:2em}td,th{border:1px solid #c8ccd2;padding:.4em .6em;text-align:left;\
    vertical-align:top;overflow-wrap:break-word}[lang=en]{color:#4d5560}p{margin:.3em 0}.Fail{background:#fbdcdc}.Pass{background:#ddf3e1}\
    .NotChecked,.Missing{background:#fdf1cf}";

/// Returns a result's name and meaning, each in English and in Vietnamese.
pub fn words(result: ControlResult) -> [&'static str; 4] {
    match result {
        ControlResult::Fail => [
            "fail",
            "không đạt",
            "A check has failed, or an attestation has expired.",
            "Một phép kiểm tra không đạt, hoặc xác nhận đã hết hạn.",
        ],
        ControlResult::NotChecked => {
            ["not checked", "chưa kiểm tra", "This report has not observed it.", "Báo cáo này chưa quan sát được."]
        }
        ControlResult::Missing => ["missing", "chưa có", "Plinth does not have it.", "Plinth chưa có chức năng này."],
        ControlResult::External => [
            "external",
            "bên ngoài",
            "It is the operator's task, and not attested.",
            "Thuộc trách nhiệm của đơn vị vận hành, chưa được xác nhận.",
        ],
        ControlResult::Attested => {
            ["attested", "đã xác nhận", "A named person has signed for it.", "Một người có tên đã ký xác nhận."]
        }
        ControlResult::Partial => [
            "partial",
            "đạt một phần",
            "Its checks have passed, but a part is lacking.",
            "Các phép kiểm tra đạt, nhưng còn thiếu một phần.",
        ],
        ControlResult::Pass => {
            ["pass", "đạt", "The checks that are named have passed.", "Các phép kiểm tra được nêu đều đạt."]
        }
    }
}

fn both(english: &str, vietnamese: &str) -> String {
    if english.is_empty() {
        String::new()
    } else {
        format!("<p>{}</p><p lang=\"en\">{}</p>", escaped(vietnamese), escaped(english))
    }
}

fn row(item: &ControlItem) -> String {
    let ([english, vietnamese, ..], class) = (words(item.result), item.result);
    let evidence: String = item.evidence.iter().map(|text| format!("<p lang=\"en\">{}</p>", escaped(text))).collect();
    let (id, clause, title, lacks) = (
        escaped(&item.id),
        escaped(&item.clause),
        both(&item.title, &item.title_vi),
        both(&item.lacks, &item.lacks_vi),
    );
    format!(
        "<tr><th>{id}<td>{clause}<td>{title}<td class=\"{class:?}\">{}<td>{evidence}<td>{lacks}\n",
        both(english, vietnamese)
    )
}

/// Returns the page of a report.
pub fn render(report: &ComplianceReport) -> String {
    use ControlResult::*;
    let head = |names: &[(&str, &str)]| {
        names.iter().map(|(english, vietnamese)| format!("<th>{}", both(english, vietnamese))).collect::<String>()
    };
    let total = |result| {
        let ids: Vec<&str> = report.items.iter().filter(|item| item.result == result).map(|item| &*item.id).collect();
        let [english, vietnamese, meaning, meaning_vi] = words(result);
        format!(
            "<tr><td class=\"{result:?}\">{}<td>{}<td>{}<td>{}\n",
            both(english, vietnamese),
            both(meaning, meaning_vi),
            ids.len(),
            escaped(&ids.join(" "))
        )
    };
    let facts = [
        ("Cluster", "Cụm", &format!("{} ({})", report.cluster, report.cluster_id)),
        ("Time", "Thời điểm", &report.time),
        ("Signed by", "Người ký", &report.by),
        ("Version", "Phiên bản", &report.version),
    ];
    let facts: String = facts
        .map(|(english, vietnamese, text)| format!("<tr><th>{}<td>{}\n", both(english, vietnamese), escaped(text)))
        .concat();
    let sources = both(
        "Clause numbers are those of TCVN 14423:2026, taken second-hand: check them against the standard. The signed original is report.json.",
        "Số điều khoản theo TCVN 14423:2026, lấy từ nguồn thứ cấp: cần đối chiếu với tiêu chuẩn. Bản gốc có chữ ký là report.json.",
    );
    format!(
        "<!doctype html>\n<html lang=\"vi\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>Báo cáo tuân thủ · Compliance report</title><style>{STYLE}</style>\n\
         <h1>Báo cáo tuân thủ · <span lang=\"en\">Compliance report</span></h1>\n{}{sources}<table>{facts}</table>\n\
         <table><tr>{}\n{}</table>\n<table><tr>{}\n{}</table></html>\n",
        both(CAVEAT[0], CAVEAT[1]),
        head(&[("Result", "Kết quả"), ("Meaning", "Ý nghĩa"), ("Count", "Số lượng"), ("Controls", "Biện pháp")]),
        [Fail, NotChecked, Missing, External, Attested, Partial, Pass].map(total).concat(),
        head(&[
            ("Id", "Mã"),
            ("Clause", "Điều khoản"),
            ("Control", "Biện pháp"),
            ("Result", "Kết quả"),
            ("Observed", "Quan sát"),
            ("Lacking", "Còn thiếu")
        ]),
        report.items.iter().map(row).collect::<String>(),
    )
}
