//! The console's pages about objects: folders, versions, and signed links.

use super::buckets::{path_of, tabs};
use super::context::{Content, View, items, word};
use crate::page::{Block, Cell, Field, Form, plain};
use plinth_remote::encode;
use serde_json::Value;

/// Returns the buttons of an object, or of one of its versions.
fn buttons(view: &View, item: &Value) -> Cell {
    // A browser rewrites these characters in a form, which would then name another object.
    if word(&item["key"]).contains(['\r', '\n', '\0']) {
        return Cell::Text(view.t("Use an S3 client", "Hãy dùng ứng dụng S3").into());
    }
    let back = format!("{}?prefix={}", view.path, encode(view.get("prefix")));
    let own = [("key", word(&item["key"])), ("bucket", view.get("bucket")), ("version", word(&item["version"]))];
    let read = [&own[..], &[("method", "GET")]].concat();
    let link = view.form_to(&back, "sign_link", view.t("Download link", "Liên kết tải xuống"), &read);
    let deletion = view.form_to(&back, "delete_object", view.t("Delete", "Xóa"), &own);
    Cell::Forms(link.filter(|_| item["delete_marker"] != true).into_iter().chain(deletion).collect())
}

/// Returns a form that asks this page for the names that begin with a text.
fn search(view: &View, name: &'static str, hidden: Vec<(String, String)>) -> Block {
    let label = view.t("Name begins with", "Tên bắt đầu bằng");
    let field = Field { value: view.get(name).into(), kind: "search", ..Field::optional(name, label) };
    let form =
        Form { action: view.path.clone(), is_query: true, hidden, button: view.t("Search", "Tìm"), ..Form::default() };
    Block::Form(form.with(field))
}

/// A folder of a bucket.
pub async fn folder(view: &View) -> Content {
    let (bucket, prefix, begins) = (view.get("bucket"), view.get("prefix"), view.get("begins"));
    let wanted = [("bucket", bucket), ("prefix", &format!("{prefix}{begins}")), ("after", view.get("after"))];
    let page = view.ask("objects", &wanted).await?;
    let folder = |prefix: &str| format!("{}?prefix={}", view.path, encode(prefix));
    let short =
        |key: &Value| word(key).strip_prefix(prefix).filter(|rest| !rest.is_empty()).unwrap_or(word(key)).to_owned();
    let folders = items(&page["folders"]).iter().map(|it| {
        std::iter::once(Cell::link(short(it), folder(word(it)))).chain([&Value::Null; 3].map(Cell::of)).collect()
    });
    let objects = items(&page["objects"]).iter().map(|it| {
        vec![Cell::Text(short(&it["key"])), Cell::bytes(&it["bytes"]), Cell::of(&it["modified"]), buttons(view, it)]
    });
    let heads = vec![
        view.t("Name", "Tên"),
        view.t("Size", "Dung lượng"),
        view.t("Modified", "Ngày sửa"),
        view.t("Action", "Thao tác"),
    ];
    let above = prefix.strip_suffix('/').unwrap_or(prefix).rfind('/').map_or("", |at| &prefix[..=at]);
    let mut line = Vec::from_iter((!prefix.is_empty()).then(|| Cell::link(view.t("Up", "Lên trên"), folder(above))));
    let next =
        page["next"].as_str().map(|it| format!("{}&begins={}&after={}", folder(prefix), encode(begins), encode(it)));
    line.extend(next.map(|next| Cell::link(view.t("Next", "Trang sau"), next)));
    let upload =
        view.form("sign_form", view.t("Upload a file", "Tải tệp lên"), &[("bucket", bucket), ("prefix", prefix)]);
    line.push(Cell::Forms(Vec::from_iter(upload)));
    let mut blocks = vec![
        tabs(view, prefix),
        search(view, "begins", vec![("prefix".into(), prefix.into())]),
        Block::Line(line),
        Block::Table(view.t("Objects", "Đối tượng"), heads, folders.chain(objects).collect()),
    ];
    let key = Field {
        value: prefix.into(),
        ..Field::required("key", view.t("Key of a new object", "Khóa của đối tượng mới"))
    };
    let link =
        view.form("sign_link", view.t("Upload link", "Liên kết tải lên"), &[("bucket", bucket), ("method", "PUT")]);
    blocks.extend(link.map(|form| Block::Form(form.with(key))));
    Ok((format!("{bucket}/{prefix}"), blocks))
}

/// The versions of the keys below a prefix, also of deleted ones.
pub async fn versions(view: &View) -> Content {
    let given = ["bucket", "prefix", "after_key", "after_version"].map(|name| (name, view.get(name)));
    let (page, prefix) = (view.ask("versions", &given).await?, view.get("prefix"));
    let version = |it: &Value| {
        let state = match (it["delete_marker"] == true, it["latest"] == true) {
            (true, _) => view.t("delete marker", "dấu xóa"),
            (false, true) => view.t("current", "hiện tại"),
            (false, false) => view.t("old", "cũ"),
        };
        vec![
            Cell::of(&it["key"]),
            Cell::Code(plain(&it["version"])),
            Cell::Text(state.into()),
            Cell::bytes(&it["bytes"]),
            Cell::of(&it["modified"]),
            buttons(view, it),
        ]
    };
    let heads = vec![
        view.t("Name", "Tên"),
        view.t("Version", "Phiên bản"),
        view.t("State", "Trạng thái"),
        view.t("Size", "Dung lượng"),
        view.t("Modified", "Ngày sửa"),
        view.t("Action", "Thao tác"),
    ];
    let advice = view.t(
        "Deleting a version destroys it. Deleting the newest delete marker brings its object back.",
        "Xóa một phiên bản là xóa vĩnh viễn. Xóa dấu xóa mới nhất sẽ khôi phục đối tượng.",
    );
    let mut line = vec![Cell::Text(advice.into())];
    line.extend(page["next_key"].as_str().map(|key| {
        let [prefix, key, version] = [prefix, key, word(&page["next_version"])].map(encode);
        let next = format!("{}?prefix={prefix}&after_key={key}&after_version={version}", view.path);
        Cell::link(view.t("Next", "Trang sau"), next)
    }));
    let (name, folder) = (view.t("Versions", "Phiên bản"), prefix.rfind('/').map_or("", |at| &prefix[..=at]));
    let table = Block::Table(name, heads, items(&page["items"]).iter().map(version).collect());
    let blocks = vec![tabs(view, folder), search(view, "prefix", Vec::new()), Block::Line(line), table];
    Ok((format!("{name}: {}/{prefix}", view.get("bucket")), blocks))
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
    let back = Cell::link(view.t("Back to the bucket", "Quay lại bucket"), path_of(view.get("bucket")));
    Ok((view.t("The file is stored", "Đã lưu tệp").into(), vec![Block::Line(vec![back])]))
}
