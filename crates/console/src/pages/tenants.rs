//! The console's pages about tenants' data: buckets, objects, accounts and access keys.

use super::context::{Content, View, items, word};
use crate::page::{Block, Cell, Field, Form, plain};
use crate::settings::Role;
use plinth_remote::encode;
use serde_json::Value;

/// The buckets.
pub async fn buckets(view: &View) -> Content {
    let (buckets, [search, parts]) = view.part_of("buckets", &[]).await?;
    let bucket = |it: &Value| {
        let name = match view.role {
            Some(Role::Administrator) => {
                Cell::link(word(&it["name"]), format!("/buckets/{}", encode(word(&it["name"]))))
            }
            _ => Cell::of(&it["name"]),
        };
        vec![
            name,
            Cell::of(&it["owner"]),
            Cell::of(&it["objects"]),
            Cell::bytes(&it["bytes"]),
            Cell::of(&it["created"]),
        ]
    };
    let heads = vec![
        "Bucket",
        view.t("Owner", "Chủ sở hữu"),
        view.t("Objects", "Đối tượng"),
        view.t("Size", "Dung lượng"),
        view.t("Created", "Ngày tạo"),
    ];
    let title = view.t("Buckets", "Bucket");
    Ok((title.into(), vec![search, parts, Block::Table(title, heads, items(&buckets).iter().map(bucket).collect())]))
}

/// A folder of a bucket.
pub async fn bucket(view: &View) -> Content {
    let (bucket, prefix) = (view.get("bucket"), view.get("prefix"));
    let page = view.ask("objects", &[("bucket", bucket), ("prefix", prefix), ("after", view.get("after"))]).await?;
    let folder = |prefix: &str| format!("{}?prefix={}", view.path, encode(prefix));
    let short =
        |key: &Value| word(key).strip_prefix(prefix).filter(|rest| !rest.is_empty()).unwrap_or(word(key)).to_owned();
    let folders = items(&page["folders"]).iter().map(|it| {
        std::iter::once(Cell::link(short(it), folder(word(it)))).chain([&Value::Null; 3].map(Cell::of)).collect()
    });
    let objects = items(&page["objects"]).iter().map(|it| {
        let own = [("key", word(&it["key"])), ("bucket", bucket), ("method", "GET")];
        let link = view.form("sign_link", view.t("Download link", "Liên kết tải xuống"), &own);
        vec![
            Cell::Text(short(&it["key"])),
            Cell::bytes(&it["bytes"]),
            Cell::of(&it["modified"]),
            Cell::Forms(link.into_iter().collect()),
        ]
    });
    let heads = vec![
        view.t("Name", "Tên"),
        view.t("Size", "Dung lượng"),
        view.t("Modified", "Ngày sửa"),
        view.t("Action", "Thao tác"),
    ];
    let above = prefix.strip_suffix('/').unwrap_or(prefix).rfind('/').map_or("", |at| &prefix[..=at]);
    let mut line = Vec::from_iter((!prefix.is_empty()).then(|| Cell::link(view.t("Up", "Lên trên"), folder(above))));
    line.extend(
        page["next"]
            .as_str()
            .map(|next| Cell::link(view.t("Next", "Trang sau"), format!("{}&after={}", folder(prefix), encode(next)))),
    );
    line.push(Cell::Forms(Vec::from_iter(view.form(
        "sign_form",
        view.t("Upload a file", "Tải tệp lên"),
        &[("bucket", bucket), ("prefix", prefix)],
    ))));
    let mut blocks =
        vec![Block::Line(line), Block::Table(view.t("Objects", "Đối tượng"), heads, folders.chain(objects).collect())];
    let key = Field {
        value: prefix.into(),
        ..Field::required("key", view.t("Key of a new object", "Khóa của đối tượng mới"))
    };
    let link =
        view.form("sign_link", view.t("Upload link", "Liên kết tải lên"), &[("bucket", bucket), ("method", "PUT")]);
    blocks.extend(link.map(|form| Block::Form(form.with(key))));
    Ok((format!("{bucket}/{prefix}"), blocks))
}

/// Shows a signed link or form.
pub fn presigned(view: &View, signed: &Value) -> Vec<Block> {
    let (url, until) =
        (word(&signed["url"]), view.t("Anybody who has it can use it until", "Ai có nó đều dùng được cho đến"));
    let usage = match word(&signed["method"]) {
        "GET" => Block::Line(vec![Cell::link(view.t("Download", "Tải xuống"), url), Cell::Code(url.into())]),
        "PUT" => Block::Line(vec![Cell::Code(format!("curl --upload-file FILE '{url}'"))]),
        _ => {
            let hidden =
                signed["fields"].as_object().into_iter().flatten().map(|(name, value)| (name.clone(), plain(value)));
            let form = Form {
                action: url.into(),
                hidden: hidden.collect(),
                button: view.t("Upload", "Tải lên"),
                ..Form::default()
            };
            Block::Form(form.with(Field { kind: "file", ..Field::required("file", view.t("File", "Tệp")) }))
        }
    };
    vec![usage, Block::Line(vec![Cell::Text(format!("{until} {}.", plain(&signed["expires"])))])]
}

/// Where a gateway sends a browser after an upload. The session's cookie does not come along, so this asks nothing.
pub fn uploaded(view: &View) -> Content {
    let back =
        Cell::link(view.t("Back to the bucket", "Quay lại bucket"), format!("/buckets/{}", encode(view.get("bucket"))));
    Ok((view.t("The file is stored", "Đã lưu tệp").into(), vec![Block::Line(vec![back])]))
}

/// The accounts of S3.
pub async fn accounts(view: &View) -> Content {
    let (accounts, [search, parts]) = view.part_of("accounts", &[]).await?;
    let account = |it: &Value| {
        let own = [("name", word(&it["name"]))];
        let button = match word(&it["state"]) {
            "ACTIVE" => view.form("suspend_account", view.t("Suspend", "Tạm khóa"), &own),
            _ => view.form("resume_account", view.t("Resume", "Mở khóa"), &own),
        };
        let link = Cell::link(own[0].1, format!("/accounts/{}", encode(own[0].1)));
        vec![
            link,
            Cell::state(&it["state"]),
            Cell::of(&it["keys"]),
            Cell::of(&it["description"]),
            Cell::Forms(button.into_iter().collect()),
        ]
    };
    let heads = vec![
        view.t("Account", "Tài khoản"),
        view.t("State", "Trạng thái"),
        view.t("Keys", "Số khóa"),
        view.t("Description", "Mô tả"),
        view.t("Action", "Thao tác"),
    ];
    let title = view.t("Accounts and keys", "Tài khoản và khóa");
    let mut blocks = vec![search, parts, Block::Table(title, heads, items(&accounts).iter().map(account).collect())];
    blocks.extend(view.form("create_account", view.t("Create an account", "Tạo tài khoản"), &[]).map(|form| {
        let form = form.with(Field::required("name", view.t("Name of the account", "Tên tài khoản")));
        Block::Form(form.with(Field::optional("description", view.t("Description", "Mô tả"))))
    }));
    Ok((title.into(), blocks))
}

/// The access keys of an account.
pub async fn keys(view: &View) -> Content {
    let own = [("account", view.get("account"))];
    let (keys, [search, parts]) = view.part_of("keys", &own).await?;
    let key = |it: &Value| {
        let own = [("id", word(&it["access_key"]))];
        let switch = match word(&it["state"]) {
            "ACTIVE" => view.form("disable_key", view.t("Disable", "Vô hiệu hóa"), &own),
            _ => view.form("enable_key", view.t("Enable", "Kích hoạt"), &own),
        };
        let buttons = switch.into_iter().chain(view.form("revoke_key", view.t("Revoke", "Thu hồi"), &own));
        let [holder, expires, used] = ["holder", "expires", "last_used"].map(|field| Cell::of(&it[field]));
        vec![
            Cell::Code(own[0].1.into()),
            Cell::state(&it["state"]),
            holder,
            expires,
            used,
            Cell::Forms(buttons.collect()),
        ]
    };
    let heads = vec![
        view.t("Access key", "Khóa truy cập"),
        view.t("State", "Trạng thái"),
        view.t("Holder", "Người giữ"),
        view.t("Expires", "Hết hạn"),
        view.t("Last used", "Lần dùng cuối"),
        view.t("Action", "Thao tác"),
    ];
    let name = view.t("Access keys", "Khóa truy cập");
    let mut blocks = vec![search, parts, Block::Table(name, heads, items(&keys).iter().map(key).collect())];
    blocks.extend(view.form("create_key", view.t("Create a key", "Tạo khóa"), &own).map(|form| {
        let form = form.with(Field::optional(
            "user",
            view.t("User, unless it is the account's own", "Người dùng, nếu không phải khóa của tài khoản"),
        ));
        Block::Form(form.with(Field::optional("description", view.t("Description", "Mô tả"))))
    }));
    Ok((format!("{name}: {}", own[0].1), blocks))
}

/// Shows a new access key.
pub fn new_key(view: &View, key: &Value) -> Vec<Block> {
    let once =
        view.t("Save the secret now: it is not shown again.", "Hãy lưu khóa bí mật ngay: khóa sẽ không hiển thị lại.");
    let facts = vec![
        (view.t("Access key", "Khóa truy cập"), Cell::Code(plain(&key["access_key"]))),
        (view.t("Secret key", "Khóa bí mật"), Cell::Code(plain(&key["secret_key"]))),
    ];
    vec![Block::Line(vec![Cell::Text(once.into())]), Block::Facts(facts)]
}
