//! The console's pages about a warehouse: its tables, and the schema and the snapshots of each.

use super::buckets::{path_of, tabs};
use super::context::{Content, View, items, word};
use crate::page::{Block, Cell};
use plinth_diagnostics::wording::shell_word;
use plinth_remote::encode;
use serde_json::Value;

fn kind(view: &View, table: &Value) -> Cell {
    Cell::Text(if table["view"] == true { view.t("view", "khung nhìn") } else { view.t("table", "bảng") }.into())
}

fn folder(view: &View, table: &Value) -> Cell {
    let prefix = word(&table["prefix"]);
    Cell::link(prefix, format!("{}?prefix={}", path_of(view.get("bucket")), encode(prefix)))
}

/// Says so if an answer has only a part of a list.
fn shown(view: &View, list: &Value, count: &Value) -> Option<Block> {
    let text = format!("{} {} / {count}", view.t("Shown:", "Đang hiển thị:"), items(list).len());
    (*count != items(list).len()).then(|| Block::text(&text))
}

/// The tables of a bucket, or the one that the parameter `name` says.
pub async fn page(view: &View) -> Content {
    let bucket = view.get("bucket");
    if !view.get("name").is_empty() {
        return table(view).await;
    }
    let (list, [search, parts]) = view.part_of_answer("tables", &[("bucket", bucket)]).await?;
    let (title, mut blocks) = (view.t("Tables", "Bảng"), vec![tabs(view, "")]);
    let row = |it: &Value| {
        let name = word(&it["name"]);
        vec![Cell::link(name, format!("{}?name={}", view.path, encode(name))), kind(view, it), folder(view, it)]
    };
    let rows: Vec<Vec<Cell>> = items(&list["items"]).iter().map(row).collect();
    if list["warehouse"] != true {
        let advice = view.t(
            "This bucket is not a warehouse of Iceberg tables. This command makes it one:",
            "Bucket này chưa phải là kho bảng Iceberg. Dùng lệnh sau để bật:",
        );
        blocks.push(Block::Line(vec![Cell::Text(advice.into()), Cell::Code(format!("plinth table enable {bucket}"))]));
    } else if rows.is_empty() && view.get("contains").is_empty() {
        blocks.push(Block::text(view.t(
            "This warehouse has no tables yet. Create one with Spark, Trino, DuckDB or PyIceberg.",
            "Kho này chưa có bảng nào. Hãy tạo bảng bằng Spark, Trino, DuckDB hoặc PyIceberg.",
        )));
    } else {
        let heads = vec![view.t("Name", "Tên"), view.t("Kind", "Loại"), view.t("Folder", "Thư mục")];
        blocks.extend([search, parts, Block::Table(title, heads, rows)]);
    }
    Ok((format!("{title}: {bucket}"), blocks))
}

async fn table(view: &View) -> Content {
    let table = view.ask("table", &[("bucket", view.get("bucket")), ("name", view.get("name"))]).await?;
    let facts = vec![
        (view.t("Kind", "Loại"), kind(view, &table)),
        (view.t("Rows", "Số dòng"), Cell::of(&table["rows"])),
        (view.t("Size", "Dung lượng"), Cell::bytes(&table["bytes"])),
        (view.t("Data files", "Số tệp dữ liệu"), Cell::of(&table["files"])),
        (view.t("Iceberg format", "Định dạng Iceberg"), Cell::of(&table["format"])),
        (view.t("Folder", "Thư mục"), folder(view, &table)),
    ];
    let column = |it: &Value| {
        let required = if it["required"] == true { view.t("yes", "có") } else { view.t("no", "không") };
        let data_type = Cell::Code(word(&it["data_type"]).into());
        vec![Cell::of(&it["name"]), data_type, Cell::Text(required.into()), Cell::of(&it["comment"])]
    };
    let heads = vec![
        view.t("Column", "Cột"),
        view.t("Type", "Kiểu"),
        view.t("Required", "Bắt buộc"),
        view.t("Comment", "Ghi chú"),
    ];
    let schema = view.t("Schema", "Lược đồ");
    let columns = Block::Table(schema, heads, items(&table["columns"]).iter().map(column).collect());
    let mut blocks = vec![tabs(view, ""), Block::Facts(facts)];
    blocks.extend((table["outside_namespace"] == true).then(|| {
        Block::text(view.t(
            "Its folder is outside that of its namespace. Policies for the namespace's folder do not cover it.",
            "Thư mục của bảng nằm ngoài thư mục của không gian tên. Chính sách cho thư mục của không gian tên không áp dụng cho bảng này.",
        ))
    }));
    blocks.extend([Block::Heading(schema), columns]);
    blocks.extend(shown(view, &table["columns"], &table["column_count"]));
    if table["view"] != true {
        blocks.extend(snapshots(view, &table));
        blocks.extend(commands(view));
    }
    Ok((format!("{}: {}", view.get("bucket"), view.get("name")), blocks))
}

/// The commands that look after a table. They need a key of the bucket's account, and an operator's profile.
fn commands(view: &View) -> Vec<Block> {
    let table = format!("{} {}", shell_word(view.get("bucket")), shell_word(view.get("name")));
    let line = |purpose: &str, command: String| Block::Line(vec![Cell::Text(purpose.into()), Cell::Code(command)]);
    vec![
        Block::Heading(view.t("Maintenance", "Bảo trì")),
        line(
            view.t("To check that every snapshot has its files:", "Để kiểm tra mọi bản chụp còn đủ tệp:"),
            format!("plinth table check {table}"),
        ),
        line(
            view.t(
                "To see which old snapshots and unused files can go:",
                "Để xem các bản chụp cũ và tệp không dùng có thể xóa:",
            ),
            format!("plinth table clean {table}"),
        ),
        line(
            view.t(
                "To see whether it can go back to a time:",
                "Để xem có thể khôi phục bảng về một thời điểm hay không:",
            ),
            format!("plinth table recover {table} --at '1h ago' --dry-run"),
        ),
    ]
}

fn snapshots(view: &View, table: &Value) -> Vec<Block> {
    let snapshot = |it: &Value| {
        let is_current = it["current"] == true;
        let state = if is_current { view.t("current", "hiện tại") } else { view.t("old", "cũ") };
        vec![
            Cell::Word(word(&it["id"]).into()),
            Cell::marked(state.into(), "good", is_current),
            Cell::time(&it["committed"]),
            Cell::english(&it["operation"]),
            Cell::of(&it["rows"]),
        ]
    };
    let heads = vec![
        view.t("Snapshot", "Bản chụp"),
        view.t("State", "Trạng thái"),
        view.t("Committed", "Thời điểm ghi"),
        view.t("Operation", "Thao tác"),
        view.t("Rows", "Số dòng"),
    ];
    let title = view.t("Snapshots", "Các bản chụp");
    let list = match items(&table["snapshots"]) {
        [] => Block::text(view.t("The first write makes a snapshot.", "Lần ghi đầu tiên sẽ tạo một bản chụp.")),
        all => Block::Table(title, heads, all.iter().map(snapshot).collect()),
    };
    let mut blocks = vec![Block::Heading(title), list];
    blocks.extend(shown(view, &table["snapshots"], &table["snapshot_count"]));
    blocks
}
