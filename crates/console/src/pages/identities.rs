//! The console's pages about an account's users, groups and policies.

use super::cluster::table_or;
use super::context::{Content, View, document_field, items, word};
use super::tenants::{path_of, tabs};
use crate::page::{Block, Cell, Field, Form, plain};
use crate::refusal::Refusal;
use plinth_remote::encode;
use serde_json::Value;

/// What the ARNs of the built-in policies begin with.
const BUILT_IN: &str = "arn:aws:iam::aws:";

/// What a new policy's document begins as.
const EXAMPLE: &str = r#"{
  "Version": "2012-10-17",
  "Statement": [{
    "Effect": "Allow",
    "Action": ["s3:ListBucket", "s3:GetObject"],
    "Resource": ["arn:aws:s3:::BUCKET", "arn:aws:s3:::BUCKET/*"]
  }]
}"#;

fn names_of(list: &Value) -> Vec<(String, String)> {
    items(list).iter().map(|it| (plain(&it["name"]), plain(&it["name"]))).collect()
}

fn policy_link(view: &View, arn: &str) -> Cell {
    let name = arn.rsplit('/').next().unwrap_or(arn);
    Cell::link(name, format!("{}/policies/{}", path_of(view.get("account")), encode(arn)))
}

/// Returns a form of this account, unless a choice in it has nothing to choose.
fn form(view: &View, id: &str, button: &'static str, fields: Vec<Field>) -> Option<Block> {
    let form = view.form(id, button, &[("account", view.get("account"))])?;
    fields
        .iter()
        .all(|it| it.kind != "select" || !it.options.is_empty())
        .then_some(Block::Form(Form { fields, ..form }))
}

/// Shows the policies of users or of groups, as `kind` says, with the forms that attach and detach them.
async fn attachments(view: &View, kind: (&'static str, &'static str), holders: &Value) -> Result<Vec<Block>, Refusal> {
    let ((kind, head), account) = (kind, ("account", view.get("account")));
    let mut rows = Vec::new();
    for holder in items(holders) {
        for arn in items(&holder["policies"]).iter().map(word) {
            let own = [("name", arn), (kind, word(&holder["name"])), account];
            let button = view.form(&format!("detach_from_{kind}"), view.t("Detach", "Gỡ bỏ"), &own);
            rows.push(vec![Cell::of(&holder["name"]), policy_link(view, arn), Cell::Forms(Vec::from_iter(button))]);
        }
        for name in holder["inline_policies"].as_object().into_iter().flat_map(|all| all.keys()) {
            let text = format!("{name} ({})", view.t("inline", "nội tuyến"));
            rows.push(vec![Cell::of(&holder["name"]), Cell::Text(text), Cell::of(&Value::Null)]);
        }
    }
    let policies = view.ask("policies", &[account]).await?;
    let policies = items(&policies["items"]).iter().map(|it| (plain(&it["arn"]), plain(&it["name"])));
    let (name, policy) = (view.t("Attached policies", "Chính sách đã gắn"), view.t("Policy", "Chính sách"));
    let fields = vec![Field::choice(kind, head, names_of(holders)), Field::choice("name", policy, policies.collect())];
    let empty = view.t(
        "No policy is attached here. Attach one to give rights.",
        "Chưa gắn chính sách nào tại đây. Hãy gắn một chính sách để cấp quyền.",
    );
    let mut blocks =
        vec![Block::Heading(name), table_or(empty, name, vec![head, policy, view.t("Action", "Thao tác")], rows)];
    blocks.extend(form(view, &format!("attach_to_{kind}"), view.t("Attach", "Gắn"), fields));
    Ok(blocks)
}

/// The users of an account.
pub async fn users(view: &View) -> Content {
    let account = ("account", view.get("account"));
    let (users, [search, parts]) = view.part_of("users", &[account]).await?;
    let user = |it: &Value| {
        let own = [("name", word(&it["name"])), account];
        let key = view.form("create_key", view.t("Create a key", "Tạo khóa"), &[("user", own[0].1), account]);
        let switch = match word(&it["state"]) {
            "ACTIVE" => view.form("disable_user", view.t("Disable", "Vô hiệu hóa"), &own),
            _ => view.form("enable_user", view.t("Enable", "Kích hoạt"), &own),
        };
        let buttons = [key, switch, view.form("delete_user", view.t("Delete", "Xóa"), &own)];
        vec![
            Cell::of(&it["name"]),
            Cell::state(view.language, &it["state"]),
            Cell::of(&it["groups"]),
            Cell::Text(items(&it["keys"]).len().to_string()),
            Cell::Forms(buttons.into_iter().flatten().collect()),
        ]
    };
    let (name, head) = (view.t("Users", "Người dùng"), view.t("User", "Người dùng"));
    let heads = vec![
        head,
        view.t("State", "Trạng thái"),
        view.t("Groups", "Nhóm"),
        view.t("Keys", "Số khóa"),
        view.t("Action", "Thao tác"),
    ];
    let empty = view.t(
        "No user was found. Create one for each person or program, then attach a policy.",
        "Không có người dùng nào. Hãy tạo một người dùng cho mỗi người hoặc chương trình, rồi gắn chính sách.",
    );
    let mut blocks =
        vec![tabs(view), search, parts, table_or(empty, name, heads, items(&users).iter().map(user).collect())];
    let field = Field::required("name", view.t("Name of the user", "Tên người dùng"));
    blocks.extend(form(view, "create_user", view.t("Create a user", "Tạo người dùng"), vec![field]));
    blocks.extend(attachments(view, ("user", head), &users).await?);
    Ok((format!("{name}: {}", account.1), blocks))
}

/// The groups of an account.
pub async fn groups(view: &View) -> Content {
    let account = ("account", view.get("account"));
    let (groups, [search, parts]) = view.part_of("groups", &[account]).await?;
    let (mut rows, mut members) = (Vec::new(), Vec::new());
    for group in items(&groups) {
        let name = ("name", word(&group["name"]));
        let deletion = view.form("delete_group", view.t("Delete", "Xóa"), &[name, account]);
        rows.push(vec![Cell::of(&group["name"]), Cell::time(&group["created"]), Cell::Forms(Vec::from_iter(deletion))]);
        members.extend(items(&group["users"]).iter().map(|user| {
            let removal = view.form("remove_member", view.t("Remove", "Gỡ bỏ"), &[("user", word(user)), name, account]);
            vec![Cell::of(&group["name"]), Cell::of(user), Cell::Forms(Vec::from_iter(removal))]
        }));
    }
    let (name, head, user) = (view.t("Groups", "Nhóm"), view.t("Group", "Nhóm"), view.t("User", "Người dùng"));
    let (action, heading) = (view.t("Action", "Thao tác"), view.t("Members", "Thành viên"));
    let empty = view.t(
        "No group was found. Create one to give several users the same policies.",
        "Không có nhóm nào. Hãy tạo nhóm để gắn cùng chính sách cho nhiều người dùng.",
    );
    let mut blocks =
        vec![tabs(view), search, parts, table_or(empty, name, vec![head, view.t("Created", "Ngày tạo"), action], rows)];
    let field = Field::required("name", view.t("Name of the group", "Tên nhóm"));
    blocks.extend(form(view, "create_group", view.t("Create a group", "Tạo nhóm"), vec![field]));
    let empty = view.t(
        "No group has a member. Create a group and a user, then add the user here.",
        "Chưa nhóm nào có thành viên. Hãy tạo nhóm và người dùng, rồi thêm người dùng tại đây.",
    );
    blocks.extend([Block::Heading(heading), table_or(empty, heading, vec![head, user, action], members)]);
    let users = names_of(&view.ask("users", &[account]).await?["items"]);
    let fields = vec![Field::choice("name", head, names_of(&groups)), Field::choice("user", user, users)];
    blocks.extend(form(view, "add_member", view.t("Add the member", "Thêm thành viên"), fields));
    blocks.extend(attachments(view, ("group", head), &groups).await?);
    Ok((format!("{name}: {}", account.1), blocks))
}

/// The policies of an account, and the built-in ones.
pub async fn policies(view: &View) -> Content {
    let account = ("account", view.get("account"));
    let (policies, [search, parts]) = view.part_of("policies", &[account]).await?;
    let policy = |it: &Value| {
        let arn = word(&it["arn"]);
        let source = if arn.starts_with(BUILT_IN) { view.t("built in", "có sẵn") } else { account.1 };
        vec![policy_link(view, arn), Cell::Text(source.into()), Cell::of(&it["version"])]
    };
    let name = view.t("Policies", "Chính sách");
    let heads = vec![view.t("Policy", "Chính sách"), view.t("Owner", "Chủ sở hữu"), view.t("Version", "Phiên bản")];
    let mut blocks =
        vec![tabs(view), search, parts, Block::Table(name, heads, items(&policies).iter().map(policy).collect())];
    let fields =
        vec![Field::required("name", view.t("Name of the policy", "Tên chính sách")), document_field(view, EXAMPLE)];
    blocks.extend(form(view, "create_policy", view.t("Create a policy", "Tạo chính sách"), fields));
    Ok((format!("{name}: {}", account.1), blocks))
}

/// One policy, by its ARN or its name.
pub async fn policy(view: &View) -> Content {
    let account = ("account", view.get("account"));
    let policy = view.ask("policy", &[("name", view.get("policy")), account]).await?;
    let (name, arn, text) = (word(&policy["name"]), word(&policy["arn"]), format!("{:#}", policy["document"]));
    let facts = vec![("ARN", Cell::Code(arn.into())), (view.t("Version", "Phiên bản"), Cell::of(&policy["version"]))];
    let mut blocks = vec![tabs(view), Block::Facts(facts)];
    if arn.starts_with(BUILT_IN) {
        blocks.push(Block::Document(text));
    } else {
        // A name is quicker to type for the confirmation, but a built-in policy may have the same.
        let is_named = view.ask("policy", &[("name", name), account]).await?["arn"] == arn;
        let own = [("name", if is_named { name } else { arn }), account];
        let update = view.form("update_policy", view.t("Save a new version", "Lưu phiên bản mới"), &own);
        blocks.extend(update.map(|form| Block::Form(form.with(document_field(view, &text)))));
        let back = format!("{}/policies", path_of(account.1));
        blocks.extend(
            view.form_to(&back, "delete_policy", view.t("Delete the policy", "Xóa chính sách"), &own).map(Block::Form),
        );
    }
    Ok((format!("{}: {name}", view.t("Policy", "Chính sách")), blocks))
}
