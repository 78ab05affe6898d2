//! The console's overview: first what is wrong, then traffic, capacity, repair and backups.

use super::cluster::yes_or_no;
use super::context::{Content, View, items, word};
use super::status::{changes_before, duration, repair};
use super::{graphs, warnings};
use crate::page::{Block, Cell, State, plain};
use serde_json::Value;

/// Shows how many are up, and marks it unless all are.
pub fn of(part: &Value, whole: &Value) -> Cell {
    Cell::marked(format!("{} / {}", plain(part), plain(whole)), "warn", part != whole)
}

fn verdict(view: &View, status: &Value) -> Block {
    let health = State::of(view.language, &status["health"]);
    let works = |field: &str, is_partial: bool| match status[field] == true && is_partial {
        true => Cell::Text(view.t("partly", "một phần").into()),
        false => yes_or_no(view, &status[field]),
    };
    let facts = vec![
        (view.t("Health", "Tình trạng"), Cell::Text(health.word().into())),
        (view.t("Reads work", "Đọc được"), works("reads", status["reads_partly"] == true)),
        (view.t("Writes work", "Ghi được"), works("writes", status["silent_shards"].as_u64() > Some(0))),
        (view.t("Confirmed by a majority", "Được đa số xác nhận"), yes_or_no(view, &status["authoritative"])),
    ];
    Block::Verdict(health.tone, facts)
}

/// Shows the pools of a cluster that has several.
fn pools(view: &View, status: &Value) -> Vec<Block> {
    let class = |it: &Value| match it["object_bytes_max"].as_u64() {
        Some(bytes) => format!("{} ≤ {} KiB", word(&it["class"]), bytes >> 10),
        None => plain(&it["class"]),
    };
    let pool = |it: &Value| {
        vec![
            Cell::of(&it["name"]),
            Cell::of(&it["code"]),
            of(&it["disks_up"], &it["disks"]),
            yes_or_no(view, &it["writes"]),
            Cell::bytes(&it["usable_bytes"]),
            Cell::bytes(&it["used_bytes"]),
            Cell::Text(items(&it["classes"]).iter().map(class).collect::<Vec<_>>().join(", ")),
        ]
    };
    let heads = vec![
        view.t("Pool", "Nhóm ổ đĩa"),
        view.t("Erasure code", "Mã xóa"),
        view.t("Disks", "Ổ đĩa"),
        view.t("Writes work", "Ghi được"),
        view.t("Usable capacity", "Dung lượng khả dụng"),
        view.t("On disks, with parity", "Trên ổ đĩa, kể cả dự phòng"),
        view.t("Storage classes", "Lớp lưu trữ"),
    ];
    let (name, rows): (_, Vec<_>) =
        (view.t("Pools", "Các nhóm ổ đĩa"), items(&status["pools"]).iter().map(pool).collect());
    if rows.len() > 1 { vec![Block::Heading(name), Block::Table(name, heads, rows)] } else { Vec::new() }
}

/// Says whether every shard is backed up, and to what time the whole cluster can be restored.
fn coverage(view: &View, coverage: &Value) -> Block {
    let gaps = ["without_agent", "without_backup"].into_iter().flat_map(|field| items(&coverage[field]));
    let gaps = Vec::from_iter(gaps.filter_map(Value::as_str)).join(", ");
    let shards = match coverage["complete"] == true {
        true => Cell::Text(view.t("yes", "có").into()),
        false => Cell::Marked(format!("{} {gaps}", view.t("no; not backed up:", "không; chưa được sao lưu:")), "warn"),
    };
    let time = match coverage["restorable_to"].as_str() {
        Some(time) if coverage["lacks_lost_data"] == true => {
            Cell::Marked(format!("{time}, {}", view.t("without lost data (B802)", "trừ dữ liệu đã mất (B802)")), "warn")
        }
        // Operators pass this time to a restore, so it is not rounded.
        Some(time) => Cell::Word(time.into()),
        None => Cell::Marked(view.t("no time is known", "chưa có thời điểm nào").into(), "warn"),
    };
    Block::Facts(vec![
        (view.t("Every shard is backed up", "Mọi phân mảnh đều được sao lưu"), shards),
        (view.t("The whole cluster can be restored to", "Có thể khôi phục toàn bộ cụm về thời điểm"), time),
    ])
}

fn backups(view: &View, status: &Value) -> Vec<Block> {
    let time = |time: &Value| match time.as_str() {
        Some(_) => Cell::time(time),
        None => Cell::Marked(view.t("never", "chưa có").into(), "warn"),
    };
    let domain = |it: &Value| {
        let problem = ["dropped", "backup_failure", "drill_failure"].into_iter().find(|field| !it[field].is_null());
        vec![
            Cell::of(&it["name"]),
            Cell::Word(it["shards"].as_str().unwrap_or(view.t("all", "tất cả")).into()),
            time(&it["last_backup"]),
            duration(view, &it["archive_lag_seconds"]),
            time(&it["last_drill"]),
            Cell::english(problem.map_or(&Value::Null, |field| &it[field])),
        ]
    };
    let heads = vec![
        view.t("Backup domain", "Miền sao lưu"),
        view.t("Shards", "Phân mảnh"),
        view.t("Last backup", "Lần sao lưu gần nhất"),
        view.t("Not backed up for", "Thay đổi chưa được lưu trong"),
        view.t("Last drill", "Lần diễn tập gần nhất"),
        view.t("What is wrong", "Sự cố"),
    ];
    let rows: Vec<_> = items(&status["backups"]).iter().filter(|it| it["role"] == "backup").map(domain).collect();
    let none = match status["authoritative"] == true {
        true => view.t(
            "The cluster reports no backup agent. To set one up, begin with: plinth backup --help",
            "Cụm không báo cáo miền sao lưu nào. Để thiết lập, hãy bắt đầu với: plinth backup --help",
        ),
        false => view.t("Not known without a majority.", "Không xác định được khi thiếu đa số."),
    };
    let (name, none) = (view.t("Backups", "Sao lưu"), Block::Line(vec![Cell::Marked(none.into(), "warn")]));
    if rows.is_empty() {
        return vec![Block::Heading(name), none];
    }
    vec![Block::Heading(name), coverage(view, &status["backup_coverage"]), Block::Table(name, heads, rows)]
}

/// Names the cluster and the time of the page, with the switch of its refresh.
fn age(view: &View, status: &Value, traffic: &Value) -> Block {
    let switch = match view.refreshes {
        true => Cell::link(view.t("Stop refreshing", "Ngừng tự làm mới"), "/refresh/off"),
        false => Cell::link(view.t("Auto-refresh", "Tự làm mới"), "/refresh/on"),
    };
    let name = format!("{}, {}", plain(&status["cluster"]), view.t("as of", "tại thời điểm"));
    Block::Line(vec![Cell::Text(name), Cell::time(&traffic["until"]), switch])
}

/// The overview.
pub async fn page(view: &View) -> Content {
    let (status, capacity) = tokio::join!(view.ask("status", &[]), view.ask("capacity", &[]));
    let (status, (traffic, period)) = (status?, graphs::history(view, "").await?);
    let mut blocks = vec![age(view, &status, &traffic), verdict(view, &status)];
    if status["health"] != "OK" {
        blocks.extend(warnings::reasons(view, &status));
    }
    blocks.push(warnings::layout(view, &status));
    blocks.push(Block::Facts(vec![
        (view.t("Metadata nodes", "Nút siêu dữ liệu"), of(&status["voters_up"], &status["voters"])),
        (view.t("Storage nodes", "Nút lưu trữ"), of(&status["storage_up"], &status["storage"])),
        (view.t("Disks", "Ổ đĩa"), of(&status["disks_up"], &status["disks"])),
        (view.t("Gateways", "Cổng S3"), of(&status["gateways_up"], &status["gateways"])),
    ]));
    let mut drawn = graphs::traffic(view, &traffic, period, graphs::Source::Gateways);
    drawn.extend(capacity.as_ref().ok().map(|found| graphs::capacity(view, found, Some(&traffic["until"]), 30)));
    blocks.extend([
        Block::Heading(view.t("Traffic and capacity", "Lưu lượng và dung lượng")),
        graphs::periods(view, period),
        Block::Graphs(drawn),
    ]);
    blocks.extend(capacity.err().map(|refusal| view.problem(&refusal)));
    let grafana = view.t("Dashboards in Grafana", "Bảng điều khiển Grafana");
    blocks.extend(view.links().1.map(|url| Block::Line(vec![Cell::link(grafana, url)])));
    blocks.extend(changes_before(view, &status));
    blocks.push(Block::Heading(view.t("Repair", "Sửa chữa")));
    blocks.extend(repair(view, &status));
    blocks.extend(backups(view, &status));
    let facts = Block::Facts(vec![
        (view.t("Objects", "Đối tượng"), Cell::of(&status["objects"])),
        (view.t("Size of objects", "Dung lượng đối tượng"), Cell::bytes(&status["object_bytes"])),
        (view.t("Erasure code", "Mã xóa"), Cell::of(&status["code"])),
        (view.t("Version", "Phiên bản"), Cell::of(&status["version"])),
    ]);
    blocks.extend([Block::Heading(view.t("Cluster", "Cụm")), facts]);
    blocks.extend(pools(view, &status));
    Ok((view.t("Overview", "Tổng quan").into(), blocks))
}
