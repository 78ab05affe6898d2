//! The console's pages on which an agency asks for a share, a label or an erasure, and on which officers decide.

use super::context::{Content, View, items, word};
use super::sharing;
use crate::page::{Block, Cell, Field, Form, Link, Rendered};
use askama::Template;
use serde_json::Value;

#[derive(Template)]
#[template(path = "request.html")]
struct Card {
    title: String,
    lines: Vec<Vec<Cell>>,
    forms: Vec<Form>,
}

/// Returns for each kind of request: the operation that asks, the one that is asked for, and its name.
fn kinds(view: &View) -> [(&'static str, &'static str, &'static str); 3] {
    [
        ("ask_share", "create_share", view.t("Share", "Chia sẻ")),
        ("ask_label", "set_label", view.t("Label", "Gắn nhãn")),
        ("ask_erasure", "start_erasure", view.t("Erasure", "Xóa vĩnh viễn")),
    ]
}

/// Returns the inputs of an operation that can be asked for.
fn fields(view: &View, operation: &str) -> Vec<Field> {
    if let Some((.., fields)) = sharing::fields(view, operation) {
        return fields.into_iter().filter(|field| field.name != "because").collect();
    }
    let scopes = vec![
        ("false".to_owned(), view.t("this one object", "chỉ đối tượng này").to_owned()),
        ("true".to_owned(), view.t("all objects with this prefix", "mọi đối tượng có tiền tố này").to_owned()),
    ];
    vec![
        Field::required("bucket", "Bucket"),
        Field::required("key", view.t("Object or prefix", "Đối tượng hoặc tiền tố")),
        Field::choice("is_prefix", view.t("Erase all versions of", "Xóa mọi phiên bản của"), scopes),
        Field::required("reason", view.t("Reason", "Lý do")),
    ]
}

/// Returns the form of an operation that asks. It keeps what the person has sent.
pub fn form(view: &View, id: &str) -> Option<Form> {
    let (_, operation, _) = kinds(view).into_iter().find(|(asking, ..)| *asking == id)?;
    let fields = fields(view, operation).into_iter().map(|field| Field { value: view.get(field.name).into(), ..field });
    let form = view.form_to("/my/requests", id, view.t("Send the request", "Gửi đề nghị"), &[])?;
    Some(Form { fields: fields.collect(), ..form })
}

/// Lists all parameters of a request under the labels of its form, a line each. Quotes show where an agency's text ends.
fn particulars(view: &View, request: &Value) -> Vec<Vec<Cell>> {
    let shown = fields(view, word(&request["operation"])).into_iter().filter(|it| it.name != "bucket").map(|field| {
        let value =
            request["parameters"][field.name].as_str().unwrap_or(if field.name == "is_prefix" { "false" } else { "" });
        match field.options.iter().find(|(option, _)| option == value) {
            Some((_, text)) => format!("{}: {text}", field.label),
            None => format!("{}: {}", field.label, Value::from(value)),
        }
    });
    shown.map(|line| vec![Cell::Text(line)]).collect()
}

/// Shows one request, with its buttons if the person may decide or withdraw it.
fn card(view: &View, request: &Value, is_sender: bool) -> Block {
    let (id, bucket) = (request["id"].to_string(), word(&request["bucket"]));
    let kind = kinds(view).into_iter().find(|(_, operation, _)| request["operation"] == *operation);
    let (state, tone) = match word(&request["state"]) {
        "OPEN" => (view.t("waiting", "đang\u{a0}chờ"), "warn"),
        "GRANTED" => (view.t("granted", "đã\u{a0}chấp\u{a0}thuận"), "good"),
        "WITHDRAWN" => (view.t("withdrawn", "đã\u{a0}rút\u{a0}lại"), "idle"),
        _ => (view.t("declined", "đã\u{a0}từ\u{a0}chối"), "idle"),
    };
    let mut lines = vec![vec![
        Cell::Marked(state.into(), tone),
        Cell::Text(format!("{} ({})", word(&request["by"]), word(&request["account"]))),
        Cell::time(&request["asked"]),
    ]];
    lines.extend(particulars(view, request));
    let mut forms = Vec::new();
    if let Some(officer) = request["decided_by"].as_str() {
        let by = format!("{} {officer}.", view.t("Decided by", "Người quyết định:"));
        lines.push(vec![Cell::Text(by), Cell::Text(word(&request["note"]).into())]);
    } else {
        let reason = Field::required("reason", view.t("Reason to decline", "Lý do từ chối"));
        let own = [("id", id.as_str()), ("bucket", bucket)];
        forms.extend(view.form("grant_request", view.t("Grant", "Chấp thuận"), &own));
        forms.extend(view.form("decline_request", view.t("Decline", "Từ chối"), &own[..1]).map(|it| it.with(reason)));
        forms.extend(view.form("withdraw_request", view.t("Withdraw", "Rút lại"), &own[..1]).filter(|_| is_sender));
    }
    let title = format!("{id}. {}: {bucket}", kind.map_or("?", |(.., name)| name));
    Block::Part(Rendered::of(&Card { title, lines, forms }))
}

/// What agencies have asked for, the open requests first.
pub async fn all(view: &View) -> Content {
    let (requests, paging) = view.part_of("requests", &[]).await?;
    let mut blocks = vec![Block::text(view.t(
        "Granting a request carries it out under your own role. If it needs a second person, it becomes a proposal: grant it again once that is approved.",
        "Khi chấp thuận, đề nghị được thực hiện theo vai trò của chính bạn. Nếu cần người thứ hai, một đề xuất sẽ được tạo: hãy chấp thuận lại sau khi đề xuất được phê duyệt.",
    ))];
    blocks.extend(paging);
    blocks.extend(items(&requests).iter().map(|it| card(view, it, false)));
    if items(&requests).is_empty() {
        blocks.push(Block::text(view.t(
            "No request was found. Agencies ask for a share, a label or an erasure on their page Requests.",
            "Không có đề nghị nào. Các cơ quan gửi đề nghị chia sẻ, gắn nhãn hoặc xóa vĩnh viễn tại trang Đề nghị của mình.",
        )));
    }
    Ok((view.t("Requests of agencies", "Đề nghị của các cơ quan").into(), blocks))
}

/// An agency's own requests, below the form for a new one.
pub async fn own(view: &View) -> Content {
    let (requests, [_, parts]) = view.part_of("own_requests", &[]).await?;
    let buckets = view.ask("own_buckets", &[]).await?;
    let names = items(&buckets["items"]).iter().map(|it| word(&it["name"]).to_owned());
    let names: Vec<(String, String)> = names.map(|name| (name.clone(), name)).collect();
    let chosen = kinds(view).into_iter().map(|(id, ..)| id).find(|id| *id == view.get("new")).unwrap_or("ask_share");
    let tabs = kinds(view)
        .map(|(id, _, name)| (Link { text: name.into(), to: format!("/my/requests?new={id}") }, id == chosen));
    let mut blocks = vec![Block::text(view.t(
        "Ask the data centre's officers to share, label or erase data in one of your buckets. An erasure can't be undone.",
        "Đề nghị cán bộ trung tâm dữ liệu chia sẻ, gắn nhãn hoặc xóa vĩnh viễn dữ liệu trong bucket của bạn. Dữ liệu đã xóa vĩnh viễn không thể khôi phục.",
    ))];
    match form(view, chosen).filter(|_| !names.is_empty()) {
        Some(mut form) => {
            // Each of the forms begins with the bucket.
            form.fields[0] = Field::choice("bucket", "Bucket", names);
            blocks.extend([Block::Tabs(tabs.into()), Block::Form(form)]);
        }
        None => blocks
            .push(Block::Line(vec![Cell::link(view.t("Create a bucket first", "Hãy tạo bucket trước"), "/buckets")])),
    }
    let session = view.ask("show_session", &[]).await?;
    blocks.extend(items(&requests).iter().map(|it| card(view, it, it["by"] == session["name"])));
    blocks.extend((!items(&requests).is_empty()).then_some(parts));
    Ok((view.t("Your requests", "Đề nghị của bạn").into(), blocks))
}
