//! The console's pages about shares, labels and open data.

use super::buckets::class_text;
use super::cluster::table_or;
use super::context::{Content, View, because_field, items, word};
use crate::page::{Block, Cell, Field, Form, bytes_text};
use crate::settings::Role;
use plinth_protocol::sharing::DataClass;
use plinth_remote::encode;
use serde_json::Value;

fn tabs(view: &View) -> Block {
    view.tabs([
        (view.t("Shares", "Chia sẻ"), "/shares".into()),
        (view.t("Labels", "Nhãn"), "/shares/labels".into()),
        (view.t("Open data", "Dữ liệu mở"), "/shares/open-data".into()),
    ])
}

fn share_row(view: &View, it: &Value) -> Vec<Cell> {
    let ([id, bucket, prefix], is_active) =
        (["id", "bucket", "prefix"].map(|name| word(&it[name])), it["state"] == "ACTIVE");
    let (data, is_agency) = (format!("{bucket}/{prefix}"), view.role == Some(Role::Agency));
    let used = format!("{} · {}", it["requests"], bytes_text(it["bytes"].as_f64().unwrap_or_default()));
    let end = if it["ended"].is_null() { &it["until"] } else { &it["ended"] };
    let mut row = vec![
        match is_agency && is_active {
            true => Cell::link(data, format!("{}?prefix={}", super::buckets::path_of(bucket), encode(prefix))),
            false => Cell::Word(data),
        },
        match word(&it["state"]) {
            "ACTIVE" => Cell::Marked(view.t("active", "hiệu\u{a0}lực").into(), "good"),
            "EXPIRED" => Cell::Word(view.t("expired", "hết hạn").into()),
            _ => Cell::Word(view.t("ended", "đã chấm dứt").into()),
        },
    ];
    row.extend(["owner", "receiver"].map(|name| Cell::Word(word(&it[name]).into())));
    row.extend(["purpose", "legal_basis"].map(|name| Cell::of(&it[name])));
    row.push(Cell::time(end));
    row.push(if is_agency { Cell::Text(used) } else { Cell::link(used, format!("/audit?share={}", encode(id))) });
    let button = view.form("end_share", view.t("End", "Chấm dứt"), &[("id", id)]).filter(|_| is_active);
    row.extend((!is_agency).then(|| Cell::Forms(Vec::from_iter(button))));
    row
}

/// Returns the page, the button and the inputs of the operation that gives a share, or that labels a bucket.
pub fn fields(view: &View, id: &str) -> Option<(&'static str, &'static str, Vec<Field>)> {
    let bucket = Field::required("bucket", "Bucket");
    Some(match id {
        "create_share" => (
            "/shares",
            view.t("Share", "Chia sẻ"),
            vec![
                bucket,
                Field::optional(
                    "prefix",
                    view.t("Prefix; empty for the whole bucket", "Tiền tố; để trống là cả bucket"),
                ),
                Field::required("to", view.t("Receiving account", "Tài khoản nhận")),
                Field::required("purpose", view.t("Purpose", "Mục đích")),
                Field::required("legal_basis", view.t("Legal basis", "Căn cứ pháp lý")),
                Field { kind: "date", ..Field::required("until", view.t("Last day (UTC)", "Ngày cuối (UTC)")) },
                because_field(view),
            ],
        ),
        "set_label" => {
            let classes = DataClass::ALL.iter().map(|it| (it.name().into(), class_text(view, it.name()).into()));
            let answers =
                [("yes", true), ("no", false)].map(|(value, holds)| (value.into(), yes_or_no(view, holds).into()));
            (
                "/shares/labels",
                view.t("Set the label", "Gắn nhãn"),
                vec![
                    bucket,
                    Field::choice("class", view.t("Class", "Loại dữ liệu"), classes.collect()),
                    Field::choice("personal", view.t("Personal data", "Dữ liệu cá nhân"), answers.into()),
                    Field::required("agency", view.t("Owning agency", "Cơ quan chủ quản")),
                    Field::optional(
                        "places",
                        view.t("Places, such as VN, or any", "Nơi được phép, ví dụ VN, hoặc any"),
                    ),
                    because_field(view),
                ],
            )
        }
        _ => return None,
    })
}

/// Returns the form of such an operation. It keeps what the person has sent.
pub fn form(view: &View, id: &str) -> Option<Block> {
    let (back, button, fields) = fields(view, id)?;
    let fields = fields.into_iter().map(|field| Field { value: view.get(field.name).into(), ..field }).collect();
    view.form_to(back, id, button, &[]).map(|form| Block::Form(Form { fields, ..form }))
}

/// All shares; for an agency, those that it has given or got.
pub async fn shares(view: &View) -> Content {
    let is_agency = view.role == Some(Role::Agency);
    let (shares, [search, parts]) = view.part_of(if is_agency { "own_shares" } else { "shares" }, &[]).await?;
    let mut heads = vec![
        view.t("Data", "Dữ liệu"),
        view.t("State", "Trạng thái"),
        view.t("From", "Bên cung cấp"),
        view.t("To", "Bên nhận"),
        view.t("Purpose", "Mục đích"),
        view.t("Legal basis", "Căn cứ pháp lý"),
        view.t("Ends", "Kết thúc"),
        view.t("Requests · read", "Số yêu cầu · đã đọc"),
    ];
    heads.extend((!is_agency).then(|| view.t("Actions", "Thao tác")));
    let (title, rows) = (view.t("Shares", "Chia sẻ"), items(&shares).iter().map(|it| share_row(view, it)).collect());
    let mut blocks = Vec::from_iter((!is_agency).then(|| tabs(view)));
    let empty = view.t(
        "No share was found. A share lets another account read a bucket or a folder until a date.",
        "Không có chia sẻ nào. Chia sẻ cho phép tài khoản khác đọc một bucket hoặc thư mục đến một ngày nhất định.",
    );
    blocks.extend([search, parts, table_or(empty, title, heads, rows)]);
    match form(view, "create_share") {
        Some(form) => blocks.extend([Block::Heading(view.t("New share", "Chia sẻ mới")), form]),
        None => blocks.push(Block::Line(vec![
            Cell::Text(
                view.t(
                    "The data centre's account administrators give and end shares.",
                    "Quản trị viên tài khoản của trung tâm dữ liệu tạo và chấm dứt việc chia sẻ.",
                )
                .into(),
            ),
            Cell::link(view.t("Ask for a share", "Đề nghị chia sẻ"), "/my/requests"),
        ])),
    }
    Ok((title.into(), blocks))
}

fn yes_or_no(view: &View, holds: bool) -> &'static str {
    if holds { view.t("yes", "có") } else { view.t("no", "không") }
}

/// The buckets with their labels.
pub async fn labels(view: &View) -> Content {
    let (labels, [search, parts]) = view.part_of("labels", &[]).await?;
    let row = |it: &Value| {
        let [name, account, agency, places] = ["name", "account", "agency", "places"].map(|field| Cell::of(&it[field]));
        let class = Cell::marked(class_text(view, word(&it["class"])).into(), "warn", it["class"].is_null());
        let personal = Cell::of(&it["personal"].as_bool().map(|holds| yes_or_no(view, holds)).into());
        let places =
            if items(&it["places"]).is_empty() { Cell::Text(view.t("any", "mọi nơi").into()) } else { places };
        vec![name, account, class, personal, agency, places]
    };
    let heads = vec![
        "Bucket",
        view.t("Account", "Tài khoản"),
        view.t("Class", "Loại dữ liệu"),
        view.t("Personal data", "Dữ liệu cá nhân"),
        view.t("Owning agency", "Cơ quan chủ quản"),
        view.t("Places", "Nơi được phép"),
    ];
    let rule = view.t(
        "In a bucket with a label, only a share admits another account.",
        "Với bucket đã gắn nhãn, tài khoản khác chỉ truy cập được qua chia sẻ.",
    );
    let title = view.t("Labels", "Nhãn");
    let empty = view.t(
        "No bucket was found. Create one under Buckets, then label it here.",
        "Không có bucket nào. Hãy tạo trong mục Bucket, rồi gắn nhãn tại đây.",
    );
    let table = table_or(empty, title, heads, items(&labels).iter().map(row).collect());
    let blocks = [tabs(view), search, parts, table, Block::text(rule)];
    Ok((title.into(), blocks.into_iter().chain(form(view, "set_label")).collect()))
}

/// The published snapshots.
pub async fn open_data(view: &View) -> Content {
    let (sets, [search, parts]) = view.part_of("publications", &[]).await?;
    let row = |it: &Value| {
        let state = if it["state"] == "OPEN" { view.t("open", "đang mở") } else { view.t("closed", "đã đóng") };
        let [name, publisher, licence] = ["name", "publisher", "licence"].map(|field| Cell::of(&it[field]));
        let issued = Cell::time(&it["issued"]);
        let title = Cell::link(word(&it["title"]), format!("{}#{}", word(&it["page"]), word(&it["name"])));
        vec![title, Cell::marked(state.into(), "warn", it["state"] != "OPEN"), name, publisher, licence, issued]
    };
    let heads = vec![
        view.t("Title", "Tiêu đề"),
        view.t("State", "Trạng thái"),
        view.t("Snapshot", "Bản chụp"),
        view.t("Publisher", "Cơ quan công bố"),
        view.t("Licence", "Giấy phép"),
        view.t("Published", "Ngày công bố"),
    ];
    let how = view.t("Two persons publish a snapshot, with", "Hai người cùng công bố một bản chụp, bằng lệnh");
    let how = Block::Line(vec![Cell::Text(how.into()), Cell::Code("plinth open-data publish".into())]);
    let title = view.t("Open data", "Dữ liệu mở");
    let empty = view.t("No published data set was found.", "Không có bộ dữ liệu nào được công bố.");
    let table = table_or(empty, title, heads, items(&sets).iter().map(row).collect());
    Ok((title.into(), vec![tabs(view), search, parts, table, how]))
}
