//! The console's pages about buckets: their list, and the settings of each.

use super::cluster::table_or;
use super::context::{Content, View, document_field, items, word};
use crate::page::{Block, Cell, Field, Form};
use crate::settings::Role;
use plinth_protocol::sharing::OPEN_DATA_BUCKET;
use plinth_remote::encode;
use serde_json::Value;

/// Returns the path of a bucket's page.
pub fn path_of(bucket: &str) -> String {
    format!("/buckets/{}", encode(bucket))
}

/// Returns the links between the pages of a bucket.
pub fn tabs(view: &View, prefix: &str) -> Block {
    let (path, query) = (path_of(view.get("bucket")), format!("?prefix={}", encode(prefix)));
    view.tabs([
        (view.t("Objects", "Đối tượng"), format!("{path}{query}")),
        (view.t("Versions", "Phiên bản"), format!("{path}/versions{query}")),
        (view.t("Tables", "Bảng"), format!("{path}/tables")),
        (view.t("Settings", "Cài đặt"), format!("{path}/settings")),
    ])
}

/// Returns the form for a new bucket. After a refusal it has the name that was typed.
pub fn creation(view: &View) -> Option<Block> {
    let form = view.form_to("/buckets", "create_bucket", view.t("Create a bucket", "Tạo bucket"), &[]);
    let name = Field::required("bucket", view.t("Name of the bucket", "Tên bucket"));
    Some(Block::Form(form.filter(|_| view.has_gateway())?.with(Field { value: view.get("bucket").into(), ..name })))
}

/// Returns the word for a class of data.
pub fn class_text(view: &View, class: &str) -> &'static str {
    match class {
        "public" => view.t("public", "công khai"),
        "internal" => view.t("internal", "nội bộ"),
        "important" => view.t("important", "quan trọng"),
        "core" => view.t("core", "cốt lõi"),
        _ => view.t("no label", "chưa có nhãn"),
    }
}

/// Says what to do about an empty list.
fn advice(view: &View) -> &'static str {
    match view.get("contains") {
        "" => view.t(
            "Files are kept in buckets. Create the first one.",
            "Tệp được lưu trong bucket. Hãy tạo bucket đầu tiên.",
        ),
        _ => view.t(
            "No bucket was found. Search for a shorter part of the name.",
            "Không tìm thấy bucket nào. Hãy tìm bằng một phần ngắn hơn của tên.",
        ),
    }
}

/// What an administrator's list tells beyond a bucket's size. An answer that was refused is null.
struct Notes {
    labels: Value,
    snapshots: Value,
    publications: Value,
    /// The account of the access key in use.
    account: Value,
}

impl Notes {
    async fn read(view: &View) -> Notes {
        Notes {
            labels: view.ask("labels", &[]).await.unwrap_or_default(),
            snapshots: view.ask("snapshots", &[]).await.unwrap_or_default(),
            publications: view.ask("publications", &[]).await.unwrap_or_default(),
            account: match view.has_gateway() {
                true => view.ask("own_buckets", &[("limit", "0")]).await.unwrap_or_default()["account"].clone(),
                false => Value::Null,
            },
        }
    }

    /// Links a bucket's name to its files, unless the gateway would refuse the access key in use.
    fn name(&self, view: &View, bucket: &Value) -> Cell {
        let name = word(&bucket["name"]);
        match name {
            OPEN_DATA_BUCKET => Cell::link(name, "/shares/open-data"),
            _ if !view.has_gateway() || self.account.is_string() && self.account != bucket["owner"] => {
                Cell::Word(name.into())
            }
            _ => Cell::link(name, path_of(name)),
        }
    }

    fn is_snapshot(&self, name: &Value) -> bool {
        items(&self.snapshots["items"]).iter().any(|it| it["name"] == *name)
    }

    fn label(&self, view: &View, name: &str) -> Cell {
        match items(&self.labels["items"]).iter().find(|it| it["name"] == name) {
            Some(label) => Cell::Text(class_text(view, word(&label["class"])).into()),
            None => Cell::of(&Value::Null),
        }
    }

    fn kind(&self, view: &View, name: &str) -> Cell {
        let snapshots = items(&self.snapshots["items"]);
        let publication = items(&self.publications["items"]).iter().find(|it| it["name"] == name);
        let is_open = publication.is_some_and(|it| it["state"] == "OPEN");
        let mut notes = Vec::new();
        if name == OPEN_DATA_BUCKET {
            notes.push(view.t("catalogue of open data", "danh mục dữ liệu mở").to_owned());
        }
        if let Some(publication) = publication {
            let state = match is_open {
                true => view.t("open data", "dữ liệu mở"),
                false => view.t("closed publication", "công bố đã đóng"),
            };
            notes.push(format!("{state}: {}", word(&publication["title"])));
        }
        if let Some(snapshot) = snapshots.iter().find(|it| it["name"] == name) {
            notes.push(format!("{} {}", view.t("snapshot of", "bản chụp của"), word(&snapshot["bucket"])));
        }
        match snapshots.iter().filter(|it| it["bucket"] == name).count() {
            0 => {}
            count => notes.push(format!("{}: {count}", view.t("snapshots", "số bản chụp"))),
        }
        Cell::marked(notes.join(" · "), "warn", is_open)
    }

    fn remarks(&self, view: &View) -> Vec<Block> {
        let unread = view.t(
            "Labels, snapshots or publications could not be read, so this list may lack them.",
            "Không đọc được nhãn, bản chụp hoặc dữ liệu công bố, nên danh sách có thể thiếu các mục này.",
        );
        let keys = view.t(
            "To open another account's bucket, use a key of that account. The key in use belongs to",
            "Để mở bucket của tài khoản khác, hãy dùng khóa của tài khoản đó. Khóa đang dùng thuộc về",
        );
        let is_unread = self.labels.is_null() || self.snapshots.is_null() || self.publications.is_null();
        let whose = self.account.as_str().map(|account| Block::text(&format!("{keys} {account}.")));
        is_unread.then(|| Block::text(unread)).into_iter().chain(whose).collect()
    }
}

/// All buckets; for an agency, its own.
pub async fn list(view: &View) -> Content {
    if view.role == Some(Role::Agency) {
        return own(view).await;
    }
    let (buckets, [search, parts]) = view.part_of("buckets", &[]).await?;
    let notes = if view.role == Some(Role::Administrator) { Some(Notes::read(view).await) } else { None };
    let bucket = |it: &Value| {
        // A snapshot has no objects of its own, and a zero would make it look empty.
        let counts = if notes.as_ref().is_some_and(|notes| notes.is_snapshot(&it["name"])) { &Value::Null } else { it };
        let mut row = vec![
            notes.as_ref().map_or_else(|| Cell::of(&it["name"]), |notes| notes.name(view, it)),
            Cell::of(&it["owner"]),
            Cell::of(&counts["objects"]),
            Cell::bytes(&counts["bytes"]),
            Cell::time(&it["created"]),
        ];
        if let Some(notes) = &notes {
            row.extend([notes.label(view, word(&it["name"])), notes.kind(view, word(&it["name"]))]);
        }
        row
    };
    let mut heads = vec![
        "Bucket",
        view.t("Owner", "Chủ sở hữu"),
        view.t("Objects", "Đối tượng"),
        view.t("Size", "Dung lượng"),
        view.t("Created", "Ngày tạo"),
    ];
    if notes.is_some() {
        heads.extend([view.t("Label", "Nhãn"), view.t("Snapshots and open data", "Bản chụp và dữ liệu mở")]);
    }
    let title = view.t("Buckets", "Bucket");
    let mut blocks =
        vec![search, parts, table_or(advice(view), title, heads, items(&buckets).iter().map(bucket).collect())];
    blocks.extend(notes.iter().flat_map(|notes| notes.remarks(view)));
    if notes.is_some() && !view.has_gateway() {
        blocks.push(Block::text(view.t(
            "To open or create buckets here, add a section [s3] to console.toml, and restart the console.",
            "Để mở hoặc tạo bucket tại đây, hãy thêm mục [s3] vào console.toml rồi khởi động lại bảng điều khiển.",
        )));
    }
    if let Some(form) = creation(view) {
        let whose = view.t(
            "A new bucket belongs to the account of the access key in use.",
            "Bucket mới thuộc về tài khoản của khóa truy cập đang dùng.",
        );
        let other = Cell::link(view.t("Use another key", "Dùng khóa khác"), "/key");
        blocks.extend([form, Block::Line(vec![Cell::Text(whose.into()), other])]);
    }
    Ok((title.into(), blocks))
}

async fn own(view: &View) -> Content {
    let (list, [search, parts]) = view.part_of_answer("own_buckets", &[]).await?;
    let bucket =
        |it: &Value| vec![Cell::link(word(&it["name"]), path_of(word(&it["name"]))), Cell::time(&it["created"])];
    let (title, heads) = (view.t("Buckets", "Bucket"), vec!["Bucket", view.t("Created", "Ngày tạo")]);
    let mut blocks =
        vec![search, parts, table_or(advice(view), title, heads, items(&list["items"]).iter().map(bucket).collect())];
    blocks.extend(creation(view));
    Ok((format!("{title}: {}", word(&list["account"])), blocks))
}

/// The settings of a bucket.
pub async fn settings(view: &View) -> Content {
    let own = [("bucket", view.get("bucket"))];
    let settings = view.ask("bucket_settings", &own).await?;
    let parts = [
        ("versioning", view.t("Versioning", "Quản lý phiên bản"), versioning(view, &settings)),
        ("lifecycle", view.t("Lifecycle", "Vòng đời"), lifecycle(view, &settings)),
        ("policy", view.t("Bucket policy", "Chính sách bucket"), policy(view, &settings)),
    ];
    let mut blocks = vec![tabs(view, "")];
    for (setting, heading, content) in parts {
        blocks.push(Block::Heading(heading));
        // A form for a setting that could not be read would replace it unseen.
        match items(&settings["denied"]).iter().any(|it| it == setting) {
            true => blocks.push(Block::text(
                view.t("The access key may not read this.", "Khóa truy cập không được phép đọc mục này."),
            )),
            false => blocks.extend(content),
        }
    }
    let deletion = view.form_to("/buckets", "delete_bucket", view.t("Delete the bucket", "Xóa bucket"), &own);
    let rule = Cell::Text(view.t("It must be empty.", "Bucket phải trống.").into());
    blocks.push(Block::Heading(view.t("Deletion", "Xóa")));
    blocks.push(Block::Line(vec![Cell::Forms(Vec::from_iter(deletion)), rule]));
    Ok((format!("{}: {}", view.t("Settings", "Cài đặt"), own[0].1), blocks))
}

fn versioning(view: &View, settings: &Value) -> Vec<Block> {
    let enable = (view.t("Enable versioning", "Bật quản lý phiên bản"), "Enabled");
    let (state, (button, next)) = match settings["versioning"].as_str() {
        Some("Enabled") => (
            view.t("Replaced and deleted objects are kept.", "Đối tượng bị ghi đè hoặc bị xóa được giữ lại."),
            (view.t("Suspend versioning", "Tạm dừng quản lý phiên bản"), "Suspended"),
        ),
        Some(_) => (view.t("Suspended: no new versions are kept.", "Đã tạm dừng: không giữ phiên bản mới."), enable),
        None => (view.t("No versions are kept.", "Không giữ phiên bản nào."), enable),
    };
    let form = view.form("set_versioning", button, &[("bucket", view.get("bucket")), ("status", next)]);
    vec![Block::Line(vec![Cell::Text(state.into()), Cell::Forms(Vec::from_iter(form))])]
}

fn lifecycle(view: &View, settings: &Value) -> Vec<Block> {
    let own = ("bucket", view.get("bucket"));
    let rule = |it: &Value| {
        let removal = view.form("remove_rule", view.t("Remove", "Gỡ bỏ"), &[("rule", word(&it["rule"])), own]);
        let state = Value::from(if it["enabled"] == true { "ACTIVE" } else { "DISABLED" });
        vec![
            Cell::of(&it["rule"]),
            Cell::state(view.language, &state),
            Cell::english(&it["summary"]),
            Cell::Forms(Vec::from_iter(removal)),
        ]
    };
    let heads = vec![
        view.t("Rule", "Quy tắc"),
        view.t("State", "Trạng thái"),
        view.t("What it does", "Nội dung"),
        view.t("Action", "Thao tác"),
    ];
    let days = |name, label| Field { kind: "number", ..Field::optional(name, label) };
    let fields = vec![
        Field::required("rule", view.t("Name of the rule", "Tên quy tắc")),
        Field::optional("prefix", view.t("Keys that begin with", "Khóa bắt đầu bằng")),
        days("days", view.t("Delete objects after days", "Xóa đối tượng sau số ngày")),
        days("noncurrent_days", view.t("Delete old versions after days", "Xóa phiên bản cũ sau số ngày")),
    ];
    let form = view
        .form("add_rule", view.t("Add a rule", "Thêm quy tắc"), &[own])
        .map(|it| Block::Form(Form { fields, ..it }));
    let rules = items(&settings["lifecycle"]).iter().map(rule).collect();
    let empty = view.t(
        "There is no rule, so nothing expires. Add one to delete objects or old versions by their age.",
        "Chưa có quy tắc nào, nên không có gì hết hạn. Hãy thêm quy tắc để xóa đối tượng hoặc phiên bản cũ theo thời gian.",
    );
    std::iter::once(table_or(empty, view.t("Rules", "Các quy tắc"), heads, rules)).chain(form).collect()
}

fn policy(view: &View, settings: &Value) -> Vec<Block> {
    let form =
        view.form("set_bucket_policy", view.t("Save the policy", "Lưu chính sách"), &[("bucket", view.get("bucket"))]);
    let empty = Block::text(view.t("An empty document removes the policy.", "Để trống văn bản để gỡ bỏ chính sách."));
    form.map(|form| Block::Form(form.with(document_field(view, word(&settings["policy"])))))
        .into_iter()
        .chain([empty])
        .collect()
}
