//! The console's pages about accounts and their access keys.

use super::cluster::table_or;
use super::context::{Content, View, because_field, items, word};
use crate::page::{Block, Cell, Field, plain};
use plinth_remote::encode;
use serde_json::Value;

/// Returns the path of an account's page.
pub fn path_of(account: &str) -> String {
    format!("/accounts/{}", encode(account))
}

/// Returns the links between the pages of an account.
pub fn tabs(view: &View) -> Block {
    let path = path_of(view.get("account"));
    view.tabs([
        (view.t("Access keys", "Khóa truy cập"), path.clone()),
        (view.t("Users", "Người dùng"), format!("{path}/users")),
        (view.t("Groups", "Nhóm"), format!("{path}/groups")),
        (view.t("Policies", "Chính sách"), format!("{path}/policies")),
        (view.t("Usage and quotas", "Mức sử dụng và hạn mức"), format!("{path}/quotas")),
    ])
}

/// The accounts of S3.
pub async fn accounts(view: &View) -> Content {
    let (accounts, [search, parts]) = view.part_of("accounts", &[]).await?;
    let account = |it: &Value| {
        let own = [("name", word(&it["name"]))];
        let buttons = match word(&it["state"]) {
            "ACTIVE" => [view.form("suspend_account", view.t("Suspend", "Tạm khóa"), &own), None],
            _ => [
                view.form("resume_account", view.t("Resume", "Mở khóa"), &own),
                view.form("delete_account", view.t("Delete", "Xóa"), &own),
            ],
        };
        vec![
            Cell::link(own[0].1, path_of(own[0].1)),
            Cell::state(view.language, &it["state"]),
            Cell::of(&it["users"]),
            Cell::of(&it["keys"]),
            Cell::of(&it["description"]),
            Cell::Forms(buttons.into_iter().flatten().collect()),
        ]
    };
    let heads = vec![
        view.t("Account", "Tài khoản"),
        view.t("State", "Trạng thái"),
        view.t("Users", "Người dùng"),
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
        let [expires, used] = ["expires", "last_used"].map(|field| Cell::time(&it[field]));
        vec![
            Cell::Code(own[0].1.into()),
            Cell::state(view.language, &it["state"]),
            Cell::of(&it["holder"]),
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
    let empty = view.t(
        "No key was found. Create one below, or for a user under Users.",
        "Không có khóa nào. Hãy tạo khóa bên dưới, hoặc tạo cho một người dùng trong mục Người dùng.",
    );
    let mut blocks =
        vec![tabs(view), search, parts, table_or(empty, name, heads, items(&keys).iter().map(key).collect())];
    blocks.extend(view.form("create_key", view.t("Create a key", "Tạo khóa"), &own).map(|form| {
        let form = form.with(Field::optional(
            "user",
            view.t("User, unless it is the account's own", "Người dùng, nếu không phải khóa của tài khoản"),
        ));
        Block::Form(form.with(Field::optional("description", view.t("Description", "Mô tả"))).with(because_field(view)))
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
