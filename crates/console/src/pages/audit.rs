//! The console's page of the audit trail.

use super::context::{Content, View, items, word};
use crate::page::{Block, Cell, Field, Form};
use serde_json::Value;

/// The latest records that match the page's form, the newest first.
pub async fn records(view: &View) -> Content {
    let fields = [
        ("account", view.t("Account", "Tài khoản")),
        ("actor", view.t("Who", "Người thực hiện")),
        ("action", view.t("Action", "Thao tác")),
        ("prefix", view.t("Resource begins with", "Tài nguyên bắt đầu bằng")),
        ("share", view.t("Share", "Mã chia sẻ")),
        ("since", view.t("Since, such as 7d ago", "Từ lúc, ví dụ 7d ago")),
        ("until", view.t("Until", "Đến lúc")),
    ];
    let form = Form { action: view.path.clone(), is_query: true, button: view.t("Search", "Tìm"), ..Form::default() };
    let field = |(name, label)| Field { value: view.get(name).into(), kind: "search", ..Field::optional(name, label) };
    let (title, form) =
        (view.t("Audit trail", "Nhật ký kiểm toán"), Block::Form(fields.map(field).into_iter().fold(form, Form::with)));
    let found = match view.ask("audit", &fields.map(|(name, _)| (name, view.get(name)))).await {
        // The form stays, so that a mistyped time can be corrected.
        Err(refusal) if refusal.status == http::StatusCode::BAD_REQUEST => {
            return Ok((title.into(), vec![view.problem(&refusal), form]));
        }
        found => found?,
    };
    let row = |it: &Value| {
        let notes = ["on_behalf_of", "source", "error", "detail", "reason"]
            .map(|name| word(&it[name]))
            .into_iter()
            .filter(|text| !text.is_empty());
        let doubt = (it["is_doubtful"] == true).then(|| view.t("MAY BE EDITED", "CÓ THỂ ĐÃ BỊ SỬA"));
        let notes = doubt.into_iter().chain(notes);
        let cells = ["time", "actor", "address", "action", "resource", "outcome", "approved_by"]
            .map(|name| Cell::Text(word(&it[name]).into()));
        cells.into_iter().chain([Cell::Text(notes.collect::<Vec<_>>().join("; "))]).collect()
    };
    let heads = vec![
        view.t("Time", "Thời điểm"),
        view.t("Who", "Người thực hiện"),
        view.t("Address", "Địa chỉ"),
        view.t("Action", "Thao tác"),
        view.t("Resource", "Tài nguyên"),
        view.t("Outcome", "Kết quả"),
        view.t("Approved by", "Người phê duyệt"),
        view.t("Note", "Ghi chú"),
    ];
    let unread = view.t("A part of the trail could not be read.", "Không đọc được một phần nhật ký.");
    let mut blocks = vec![form];
    blocks.extend(items(&found["silent"]).iter().map(|why| Block::Problem(unread, word(why).into())));
    blocks.push(Block::Table(
        view.t("Records", "Bản ghi"),
        heads,
        items(&found["items"]).iter().rev().map(row).collect(),
    ));
    let more = view.t("There are earlier records: narrow the search.", "Còn các bản ghi cũ hơn: hãy thu hẹp tìm kiếm.");
    blocks.extend((found["is_cut"] == true).then(|| Block::Line(vec![Cell::Text(more.into())])));
    Ok((title.into(), blocks))
}
