//! The panel beside a folder: one object's preview, properties, lock, tags and versions.

use crate::objects::IMAGE_BYTES_MAX;
use crate::page::{Cell, Language};
use crate::pages::buckets::path_of;
use crate::pages::context::{View, items, word};
use crate::refusal::Refusal;
use askama::Template;
use plinth_remote::encode;
use serde_json::Value;

/// Rows and columns of a CSV file's preview.
const GRID_ROWS_MAX: usize = 100;
const GRID_COLUMNS_MAX: usize = 50;
/// Versions in the panel. The page of versions has all.
const VERSIONS_MAX: usize = 10;

/// One object.
#[derive(Template)]
#[template(path = "panel.html")]
pub struct Panel {
    language: Language,
    name: String,
    close: String,
    download: String,
    actions: Cell,
    preview: Preview,
    sections: Vec<Section>,
}

/// At most one of `image`, `text` and `grid` is not empty.
#[derive(Default)]
struct Preview {
    image: String,
    text: String,
    grid: Vec<Vec<String>>,
    note: &'static str,
}

/// Values with their names, and a line below them.
struct Section {
    title: &'static str,
    facts: Vec<(Cell, Cell)>,
    line: Vec<Cell>,
}

/// Returns the query that names an object of this page's bucket, or one of its versions.
pub fn query_of(view: &View, key: &str, version: &str) -> String {
    format!("bucket={}&key={}&version={}", encode(view.get("bucket")), encode(key), encode(version))
}

/// Splits the first rows of a CSV text at the separator that gives the most rows of one width.
fn grid_of(text: &str) -> Vec<Vec<String>> {
    let evenness = |rows: &Vec<Vec<String>>| {
        (2..=GRID_COLUMNS_MAX).map(|width| rows.iter().filter(|row| row.len() == width).count()).max()
    };
    // The last one wins a tie: names and Vietnamese decimals have commas.
    [',', ';', '\t'].into_iter().map(|separator| split(text, separator)).max_by_key(evenness).unwrap_or_default()
}

/// Splits rows and cells by RFC 4180, with any of the three line ends.
fn split(text: &str, separator: char) -> Vec<Vec<String>> {
    let (mut rows, mut row, mut cell) = (Vec::new(), Vec::new(), String::new());
    let (mut letters, mut is_quoted) = (text.chars().peekable(), false);
    while let Some(letter) = letters.next().filter(|_| rows.len() < GRID_ROWS_MAX) {
        match letter {
            '"' if is_quoted && letters.next_if_eq(&'"').is_some() => cell.push('"'),
            '"' if is_quoted || cell.is_empty() => is_quoted = !is_quoted,
            _ if is_quoted => cell.push(letter),
            '\r' if letters.peek() == Some(&'\n') => {}
            '\r' | '\n' => {
                row.push(std::mem::take(&mut cell));
                rows.push(std::mem::take(&mut row));
            }
            _ if letter == separator => row.push(std::mem::take(&mut cell)),
            _ => cell.push(letter),
        }
    }
    if !cell.is_empty() || !row.is_empty() {
        row.push(cell);
        rows.push(row);
    }
    rows.iter_mut().for_each(|row| row.truncate(GRID_COLUMNS_MAX));
    rows
}

async fn preview(view: &View, object: &[(&str, &str)], details: &Value) -> Preview {
    let noted = |note| Preview { note, ..Preview::default() };
    let Ok(read) = view.ask("preview", object).await else {
        return noted(view.t("The content could not be read.", "Không đọc được nội dung."));
    };
    let (key, text) = (view.get("key"), word(&read["text"]));
    if read["image"].is_string() && details["bytes"].as_u64() <= Some(IMAGE_BYTES_MAX as u64) {
        let image = format!("/files/image?{}", query_of(view, key, view.get("version")));
        return Preview { image, ..Preview::default() };
    }
    if details["bytes"] == 0 {
        return noted(view.t("The file is empty.", "Tệp trống."));
    }
    if text.is_empty() {
        return noted(view.t("This file has no preview. Download it.", "Không xem trước được tệp này. Hãy tải xuống."));
    }
    let is_grid = [".csv", ".tsv"].iter().any(|ending| key.to_lowercase().ends_with(*ending));
    let grid = if is_grid { grid_of(text) } else { Vec::new() };
    let is_cut = grid.len() == GRID_ROWS_MAX || grid.iter().any(|row| row.len() == GRID_COLUMNS_MAX);
    let note = match is_cut || read["truncated"] == true {
        true => view.t("Only the beginning is shown.", "Chỉ hiển thị phần đầu."),
        false => "",
    };
    Preview { image: String::new(), text: if is_grid { String::new() } else { text.into() }, grid, note }
}

/// Makes a section, which says `otherwise` if it has no facts.
fn section(title: &'static str, facts: Vec<(Cell, Cell)>, otherwise: &str) -> Section {
    let line = Vec::from_iter(facts.is_empty().then(|| Cell::Text(otherwise.into())));
    Section { title, facts, line }
}

/// Shows the fields that have a value, each by its label.
fn facts(details: &Value, fields: &[(&str, &str)]) -> Vec<(Cell, Cell)> {
    let fact = |(label, field): &(&str, &str)| {
        let value = &details[*field];
        let cell = match *field {
            "bytes" => Cell::bytes(value),
            "modified" | "locked_until" => Cell::time(value),
            _ => Cell::of(value),
        };
        (!value.is_null()).then(|| (Cell::Text(label.to_string()), cell))
    };
    fields.iter().filter_map(fact).collect()
}

fn pairs(map: &Value) -> Vec<(Cell, Cell)> {
    map.as_object().into_iter().flatten().map(|(name, value)| (Cell::Text(name.clone()), Cell::of(value))).collect()
}

fn properties(view: &View, details: &Value) -> Vec<Section> {
    let general = [
        (view.t("Size", "Dung lượng"), "bytes"),
        (view.t("Modified", "Ngày sửa"), "modified"),
        (view.t("Type", "Kiểu"), "content_type"),
        (view.t("Storage class", "Lớp lưu trữ"), "storage_class"),
        (view.t("Encryption", "Mã hóa"), "encryption"),
        (view.t("Version", "Phiên bản"), "version"),
        ("ETag", "etag"),
    ];
    let lock = [
        (view.t("Mode", "Chế độ"), "lock_mode"),
        (view.t("Retained until", "Lưu giữ đến"), "locked_until"),
        (view.t("Legal hold", "Lưu giữ pháp lý"), "legal_hold"),
    ];
    let no_lock = view.t("None that this access key may see.", "Không có, trong phạm vi khóa truy cập được xem.");
    let no_tags = match details["tags"].is_null() {
        true => view.t("The access key may not read this.", "Khóa truy cập không được phép đọc mục này."),
        false => view.t("None.", "Không có."),
    };
    let mut general = facts(details, &general);
    general.extend(pairs(&details["metadata"]));
    vec![
        section(view.t("Details", "Chi tiết"), general, ""),
        section(view.t("Tags", "Thẻ"), pairs(&details["tags"]), no_tags),
        section(view.t("Lock", "Khóa đối tượng"), facts(details, &lock), no_lock),
    ]
}

async fn versions(view: &View, here: &str) -> Section {
    let (title, bucket, key) = (view.t("Versions", "Phiên bản"), view.get("bucket"), view.get("key"));
    let Ok(page) = view.ask("versions", &[("bucket", bucket), ("prefix", key)]).await else {
        return section(title, Vec::new(), view.t("They could not be read.", "Không đọc được."));
    };
    let version = |it: &Value| {
        let to = format!("{here}&key={}&version={}", encode(key), encode(word(&it["version"])));
        let state = match (it["delete_marker"] == true, it["latest"] == true) {
            (true, _) => Cell::Text(view.t("delete marker", "dấu xóa").into()),
            (false, true) => Cell::link(view.t("current", "hiện tại"), to),
            (false, false) => Cell::link(view.t("old", "cũ"), to),
        };
        (Cell::time(&it["modified"]), state)
    };
    let own = items(&page["items"]).iter().filter(|it| it["key"] == key);
    let all = format!("{}/versions?prefix={}", path_of(bucket), encode(key));
    let line = vec![Cell::link(view.t("All versions", "Tất cả phiên bản"), all)];
    Section { title, facts: own.take(VERSIONS_MAX).map(version).collect(), line }
}

/// Describes the object that the parameters `key` and `version` name. `here` is the page without the panel.
pub async fn of(view: &View, here: &str) -> Result<Panel, Refusal> {
    let (bucket, key, version) = (view.get("bucket"), view.get("key"), view.get("version"));
    let object = [("key", key), ("bucket", bucket), ("version", version)];
    let details = view.ask("object", &object).await?;
    let preview = preview(view, &object, &details).await;
    let mut sections = properties(view, &details);
    sections.push(versions(view, here).await);
    let read = [&object[..], &[("method", "GET")]].concat();
    let link = view.form_to(here, "sign_link", view.t("Link for 15 minutes", "Liên kết dùng trong 15 phút"), &read);
    Ok(Panel {
        language: view.language,
        name: key.rsplit('/').find(|part| !part.is_empty()).unwrap_or(key).into(),
        close: here.into(),
        download: format!("/files/download?{}", query_of(view, key, version)),
        actions: Cell::Forms(Vec::from_iter(link.filter(|_| fits_a_form(key)))),
        preview,
        sections,
    })
}

/// Returns whether a form can send a key. A browser rewrites these characters, which would then name another object.
pub fn fits_a_form(key: &str) -> bool {
    !key.contains(['\r', '\n', '\0'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_csv_text_is_split_at_its_own_separator_outside_quotes() {
        assert_eq!(grid_of("a,b\r\n\"1,\"\"x\"\"\n2\",\n"), [["a", "b"], ["1,\"x\"\n2", ""]]);
        assert_eq!(grid_of("tỉnh;số\nHuế;1,5"), [["tỉnh", "số"], ["Huế", "1,5"]]);
        assert_eq!(grid_of("id,tags\n1,a;b\n2,c;d"), [["id", "tags"], ["1", "a;b"], ["2", "c;d"]]);
        assert_eq!(grid_of(&"x\n".repeat(500)).len(), GRID_ROWS_MAX);
    }
}
