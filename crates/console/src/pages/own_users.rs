//! The console's pages on which an agency keeps the users and access keys of its own account.

use super::cluster::table_or;
use super::context::{Content, View, items, word};
use crate::page::{Block, Cell, Field, plain};
use plinth_remote::encode;
use serde_json::Value;

const PATH: &str = "/my/users";

fn status(view: &View, it: &Value) -> Cell {
    match word(&it["status"]) {
        "Active" => Cell::Marked(view.t("active", "hoạt\u{a0}động").into(), "good"),
        "Expired" => Cell::Marked(view.t("expired", "hết\u{a0}hạn").into(), "idle"),
        _ => Cell::Marked(view.t("disabled", "vô\u{a0}hiệu").into(), "warn"),
    }
}

/// Returns the buttons of a user or a key, for the operations that set its status and delete it.
fn buttons(view: &View, it: &Value, [set_status, delete]: [&str; 2], own: &[(&str, &str)]) -> Cell {
    let (button, status) = match word(&it["status"]) {
        "Active" => (view.t("Disable", "Vô hiệu hóa"), "Inactive"),
        _ => (view.t("Enable", "Kích hoạt"), "Active"),
    };
    let switch = view.form(set_status, button, &[own, &[("status", status)]].concat());
    let switch = switch.filter(|_| it["status"] != "Expired");
    Cell::Forms(switch.into_iter().chain(view.form(delete, view.t("Delete", "Xóa"), own)).collect())
}

/// The users of the account.
pub async fn list(view: &View) -> Content {
    let (users, [search, parts]) = view.part_of("own_users", &[]).await?;
    let row = |it: &Value| {
        let name = word(&it["name"]);
        let buttons = buttons(view, it, ["set_own_user_status", "delete_own_user"], &[("name", name)]);
        vec![
            Cell::link(name, format!("{PATH}/{}", encode(name))),
            status(view, it),
            Cell::time(&it["created"]),
            buttons,
        ]
    };
    let title = view.t("Users and keys", "Người dùng và khóa");
    let heads = vec![
        view.t("User", "Người dùng"),
        view.t("State", "Trạng thái"),
        view.t("Created", "Ngày tạo"),
        view.t("Actions", "Thao tác"),
    ];
    let steps = view.t(
        "Create a user for each person or program. Then open it, attach a policy and create a key.",
        "Hãy tạo một người dùng cho mỗi người hoặc chương trình. Sau đó mở người dùng, gắn chính sách và tạo khóa.",
    );
    let empty = view.t("No user was found. Create one below.", "Không có người dùng nào. Hãy tạo bên dưới.");
    let table = table_or(empty, title, heads, items(&users).iter().map(row).collect());
    let mut blocks = vec![Block::text(steps), search, parts, table];
    let name = Field::required("name", view.t("Name of the user", "Tên người dùng"));
    let create = view.form("create_own_user", view.t("Create a user", "Tạo người dùng"), &[]);
    blocks.extend(create.map(|form| Block::Form(form.with(name))));
    Ok((title.into(), blocks))
}

/// The keys and the managed policies of one user.
pub async fn user(view: &View) -> Content {
    let name = ("name", view.get("name"));
    let user = view.ask("own_user", &[name]).await?;
    let key = |it: &Value| {
        let id = word(&it["access_key"]);
        let buttons = buttons(view, it, ["set_own_key_status", "delete_own_key"], &[("id", id), name]);
        vec![Cell::Code(id.into()), status(view, it), Cell::time(&it["expires"]), buttons]
    };
    let attached = |it: &Value| {
        let detach = view.form("detach_own_policy", view.t("Detach", "Gỡ bỏ"), &[("policy", word(&it["arn"])), name]);
        vec![Cell::of(&it["name"]), Cell::Forms(Vec::from_iter(detach))]
    };
    let (keys, actions) = (view.t("Access keys", "Khóa truy cập"), view.t("Actions", "Thao tác"));
    let (policies, policy) = (view.t("Attached policies", "Chính sách đã gắn"), view.t("Policy", "Chính sách"));
    let heads = vec![
        view.t("Access key", "Khóa truy cập"),
        view.t("State", "Trạng thái"),
        view.t("Expires", "Hết hạn"),
        actions,
    ];
    let no_key = view.t(
        "This user has no key, so no program can act as it yet.",
        "Người dùng này chưa có khóa, nên chưa chương trình nào dùng được.",
    );
    let no_policy = view.t(
        "No managed policy is attached. Attach one to give the user rights.",
        "Chưa gắn chính sách nào. Hãy gắn một chính sách để cấp quyền cho người dùng.",
    );
    let mut blocks = vec![
        Block::Line(vec![Cell::link(view.t("All users", "Mọi người dùng"), PATH)]),
        Block::Heading(keys),
        table_or(no_key, keys, heads, items(&user["keys"]).iter().map(key).collect()),
    ];
    blocks.extend(view.form("create_own_key", view.t("Create a key", "Tạo khóa"), &[name]).map(Block::Form));
    let rows = items(&user["policies"]).iter().map(attached).collect();
    blocks.extend([Block::Heading(policies), table_or(no_policy, policies, vec![policy, actions], rows)]);
    let options = items(&user["attachable"]).iter().map(|it| (plain(&it["arn"]), plain(&it["name"])));
    let choice = Field::choice("policy", policy, options.collect());
    let attach = view.form("attach_own_policy", view.t("Attach", "Gắn"), &[name]);
    blocks.extend(attach.map(|form| Block::Form(form.with(choice))));
    Ok((format!("{}: {}", view.t("User", "Người dùng"), name.1), blocks))
}
