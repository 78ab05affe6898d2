//! The console's pages about objects: folders, versions, and signed links.

mod panel;

use super::buckets::{path_of, tabs};
use super::cluster::table_or;
use super::context::{Content, View, items, word};
use crate::objects::{PART_BYTES_MAX, PARTS_MAX};
use crate::page::{Block, Cell, Field, Form, Language, Link, Rendered, plain};
use crate::refusal::Refusal;
use askama::Template;
use panel::{Panel, fits_a_form, query_of};
use plinth_remote::encode;
use serde_json::Value;

/// The way from the list of buckets to a folder.
#[derive(Template)]
#[template(path = "breadcrumbs.html")]
struct Breadcrumbs {
    language: Language,
    above: Vec<Link>,
    here: Link,
}

/// The drop area, and the words of the uploads' script.
#[derive(Template)]
#[template(path = "uploads.html")]
struct Uploads {
    language: Language,
    /// Percent-encoded, like every key that a script reads: HTML would change its line breaks.
    prefix: String,
    part_bytes: usize,
    parts_max: usize,
    without_script: Cell,
}

/// One page of a folder, with the panel of an object.
#[derive(Template)]
#[template(path = "folder.html")]
struct Folder {
    language: Language,
    bucket: String,
    search: Form,
    /// Each with its percent-encoded prefix.
    folders: Vec<(Link, String)>,
    files: Vec<File>,
    /// What is said if there are neither.
    advice: &'static str,
    pages: Vec<Link>,
    panel: Option<Panel>,
}

/// An object in a folder.
struct File {
    link: Link,
    encoded_key: String,
    is_open: bool,
    size: Cell,
    modified: Cell,
    download: String,
    deletion: Cell,
}

/// Returns the path that downloads an object, or one of its versions.
fn download_path(view: &View, item: &Value) -> String {
    format!("/files/download?{}", query_of(view, word(&item["key"]), word(&item["version"])))
}

/// Returns the button that deletes an object, or one of its versions.
fn deletion(view: &View, item: &Value) -> Cell {
    if !fits_a_form(word(&item["key"])) {
        return Cell::Text(view.t("Use an S3 client", "Hãy dùng ứng dụng S3").into());
    }
    let back = format!("{}?prefix={}", view.path, encode(view.get("prefix")));
    let own = [("key", word(&item["key"])), ("bucket", view.get("bucket")), ("version", word(&item["version"]))];
    Cell::Forms(Vec::from_iter(view.form_to(&back, "delete_object", view.t("Delete", "Xóa"), &own)))
}

/// Returns a form that asks this page for the names that begin with a text.
fn search(view: &View, name: &'static str, hidden: Vec<(String, String)>) -> Form {
    let label = view.t("Name begins with", "Tên bắt đầu bằng");
    let field = Field { value: view.get(name).into(), kind: "search", ..Field::optional(name, label) };
    let form =
        Form { action: view.path.clone(), is_query: true, hidden, button: view.t("Search", "Tìm"), ..Form::default() };
    form.with(field)
}

fn folder_path(view: &View, prefix: &str) -> String {
    format!("{}?prefix={}", path_of(view.get("bucket")), encode(prefix))
}

fn breadcrumbs(view: &View, prefix: &str) -> Block {
    let mut above = vec![Link { text: view.t("All buckets", "Tất cả bucket").into(), to: "/buckets".into() }];
    let (mut here, mut end) = (Link { text: view.get("bucket").into(), to: folder_path(view, "") }, 0);
    for part in prefix.split_inclusive('/') {
        end += part.len();
        let name = part.strip_suffix('/').filter(|name| !name.is_empty()).unwrap_or(part);
        above.push(std::mem::replace(&mut here, Link { text: name.into(), to: folder_path(view, &prefix[..end]) }));
    }
    Block::Part(Rendered::of(&Breadcrumbs { language: view.language, above, here }))
}

/// Returns this folder with its search, from the continuation token `after`.
fn page_path(view: &View, after: &str) -> String {
    format!("{}&begins={}&after={}", folder_path(view, view.get("prefix")), encode(view.get("begins")), encode(after))
}

fn listing(view: &View, page: &Value, panel: Option<Panel>) -> Folder {
    let (prefix, here) = (view.get("prefix"), page_path(view, view.get("after")));
    let short = |key: &str| key.strip_prefix(prefix).filter(|rest| !rest.is_empty()).unwrap_or(key).to_owned();
    let folder = |it: &Value| (Link { text: short(word(it)), to: folder_path(view, word(it)) }, encode(word(it)));
    let file = |it: &Value| {
        let key = word(&it["key"]);
        File {
            link: Link { text: short(key), to: format!("{here}&key={}#panel", encode(key)) },
            encoded_key: encode(key),
            is_open: key == view.get("key"),
            size: Cell::bytes(&it["bytes"]),
            modified: Cell::time(&it["modified"]),
            download: download_path(view, it),
            deletion: deletion(view, it),
        }
    };
    let link = |text: &str, after: &str| Link { text: text.into(), to: page_path(view, after) };
    let first = (!view.get("after").is_empty()).then(|| link(view.t("First page", "Trang đầu"), ""));
    let next = page["next"].as_str().map(|after| link(view.t("Next", "Trang sau"), after));
    let advice = match view.get("begins") {
        "" => view.t("This folder is empty. Upload files to fill it.", "Thư mục này trống. Hãy tải tệp lên."),
        _ => view.t(
            "No name in this folder has that prefix. The search is case- and accent-sensitive.",
            "Không có tên nào trong thư mục bắt đầu như vậy. Tìm kiếm phân biệt chữ hoa và dấu.",
        ),
    };
    Folder {
        language: view.language,
        bucket: view.get("bucket").into(),
        search: search(view, "begins", vec![("prefix".into(), prefix.into())]),
        folders: items(&page["folders"]).iter().map(folder).collect(),
        files: items(&page["objects"]).iter().map(file).collect(),
        advice,
        pages: first.into_iter().chain(next).collect(),
        panel,
    }
}

/// A folder of a bucket.
pub async fn folder(view: &View) -> Content {
    let (bucket, prefix, begins) = (view.get("bucket"), view.get("prefix"), view.get("begins"));
    let wanted = [("bucket", bucket), ("prefix", &format!("{prefix}{begins}")), ("after", view.get("after"))];
    let page = view.ask("objects", &wanted).await?;
    let opened = match view.get("key") {
        "" => Ok(None),
        _ => panel::of(view, &page_path(view, view.get("after"))).await.map(Some),
    };
    let form =
        view.form("sign_form", view.t("Upload a file", "Tải tệp lên"), &[("bucket", bucket), ("prefix", prefix)]);
    let uploads = Uploads {
        language: view.language,
        prefix: encode(prefix),
        part_bytes: PART_BYTES_MAX,
        parts_max: PARTS_MAX,
        without_script: Cell::Forms(Vec::from_iter(form)),
    };
    let mut blocks = vec![breadcrumbs(view, prefix), tabs(view, prefix), Block::Part(Rendered::of(&uploads))];
    blocks.extend(opened.as_ref().err().map(|refusal| view.problem(refusal)));
    blocks.push(Block::Part(Rendered::of(&listing(view, &page, opened.unwrap_or(None)))));
    blocks.push(Block::Heading(view.t("Let somebody else upload", "Cho người khác tải lên")));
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
            Cell::time(&it["modified"]),
            match it["delete_marker"] == true {
                true => Cell::of(&Value::Null),
                false => Cell::link(view.t("Download", "Tải xuống"), download_path(view, it)),
            },
            deletion(view, it),
        ]
    };
    let heads = vec![
        view.t("Name", "Tên"),
        view.t("Version", "Phiên bản"),
        view.t("State", "Trạng thái"),
        view.t("Size", "Dung lượng"),
        view.t("Modified", "Ngày sửa"),
        view.t("Content", "Nội dung"),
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
    let empty = view.t(
        "No version was found. Try a shorter beginning of the name.",
        "Không tìm thấy phiên bản nào. Hãy thử phần đầu tên ngắn hơn.",
    );
    let table = table_or(empty, name, heads, items(&page["items"]).iter().map(version).collect());
    let blocks = vec![
        breadcrumbs(view, folder),
        tabs(view, folder),
        Block::Form(search(view, "prefix", Vec::new())),
        Block::Line(line),
        table,
    ];
    Ok((format!("{name}: {}/{prefix}", view.get("bucket")), blocks))
}

/// Signs the link of a download. The object is asked for first, because the gateway would refuse in XML.
pub async fn download_url(view: &View) -> Result<String, Refusal> {
    let object = ["bucket", "key", "version"].map(|name| (name, view.get(name)));
    view.ask("object", &object).await?;
    let read = [&object[..], &[("method", "GET")]].concat();
    Ok(word(&view.ask("sign_link", &read).await?["url"]).into())
}

/// Shows a signed link or form, with its title.
pub fn presigned(view: &View, signed: &Value) -> (&'static str, Vec<Block>) {
    let title = match word(&signed["method"]) {
        "GET" => view.t("Download link", "Liên kết tải xuống"),
        "PUT" => view.t("Upload link", "Liên kết tải lên"),
        _ => view.t("Upload a file", "Tải tệp lên"),
    };
    let place = format!("{}/{}{}", view.get("bucket"), view.get("prefix"), view.get("key"));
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
    (
        title,
        vec![Block::text(&place), usage, Block::Line(vec![Cell::Text(until.into()), Cell::time(&signed["expires"])])],
    )
}

/// Where a gateway sends a browser after an upload. The session's cookie does not come along, so this asks nothing.
pub fn uploaded(view: &View) -> Content {
    let back = Cell::link(view.t("Back to the bucket", "Quay lại bucket"), path_of(view.get("bucket")));
    Ok((view.t("The file is stored", "Đã lưu tệp").into(), vec![Block::Line(vec![back])]))
}
