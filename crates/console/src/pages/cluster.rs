//! The console's pages about the cluster itself: overview, map, jobs, capacity, plans and alerts.

use super::context::{Content, View, items, word};
use crate::page::{Block, Cell, Field, Link, State, Zone, plain};
use plinth_remote::encode;
use serde_json::Value;
use std::collections::BTreeMap;

/// Up to so many nodes, all zones of the map are unfolded; beyond, those in which something is not up.
const NODES_UNFOLDED_MAX: usize = 40;

fn of(part: &Value, whole: &Value) -> Cell {
    Cell::Text(format!("{} / {}", plain(part), plain(whole)))
}

fn code_link(code: &Value) -> Cell {
    if word(code).is_empty() {
        Cell::of(&Value::Null)
    } else {
        Cell::link(word(code), format!("/codes/{}", encode(word(code))))
    }
}

fn yes_or_no(view: &View, holds: &Value) -> Cell {
    Cell::Text(if *holds == true { view.t("yes", "có") } else { view.t("NO", "KHÔNG") }.into())
}

/// Shows why a cluster is not OK, and what changed before.
fn reasons(view: &View, status: &Value) -> Vec<Block> {
    let reason = |it: &Value| {
        vec![
            Cell::state(&it["severity"]),
            code_link(&it["code"]),
            Cell::english(&it["text"]),
            Cell::Code(plain(&it["next"])),
        ]
    };
    let heads = vec![
        view.t("Severity", "Mức độ"),
        view.t("Code", "Mã"),
        view.t("What is wrong", "Sự cố"),
        view.t("Next", "Việc cần làm"),
    ];
    let name = view.t("Warnings", "Cảnh báo của cụm");
    let mut blocks =
        vec![Block::Heading(name), Block::Table(name, heads, items(&status["reasons"]).iter().map(reason).collect())];
    if !status["before"].is_null() {
        let name = view.t("What changed before", "Các thay đổi trước đó");
        let rows =
            items(&status["before"]["changes"]).iter().map(|it| vec![Cell::of(&it["at"]), Cell::english(&it["text"])]);
        blocks.extend([
            Block::Heading(name),
            Block::Table(name, vec![view.t("Time", "Thời điểm"), view.t("Change", "Thay đổi")], rows.collect()),
        ]);
    }
    blocks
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

/// The overview.
pub async fn overview(view: &View) -> Content {
    let status = view.ask("status", &[]).await?;
    let mut blocks = vec![Block::Facts(vec![
        (view.t("Health", "Tình trạng"), Cell::state(&status["health"])),
        (view.t("Cluster", "Cụm"), Cell::of(&status["cluster"])),
        (view.t("Reads work", "Đọc được"), yes_or_no(view, &status["reads"])),
        (view.t("Writes work", "Ghi được"), yes_or_no(view, &status["writes"])),
        (view.t("Confirmed by a majority", "Được đa số xác nhận"), yes_or_no(view, &status["authoritative"])),
        (view.t("Metadata nodes", "Nút siêu dữ liệu"), of(&status["voters_up"], &status["voters"])),
        (view.t("Storage nodes", "Nút lưu trữ"), of(&status["storage_up"], &status["storage"])),
        (view.t("Disks", "Ổ đĩa"), of(&status["disks_up"], &status["disks"])),
        (view.t("Gateways", "Cổng S3"), of(&status["gateways_up"], &status["gateways"])),
        (view.t("Erasure code", "Mã xóa"), Cell::of(&status["code"])),
        (view.t("Objects", "Đối tượng"), Cell::of(&status["objects"])),
        (view.t("Size of objects", "Dung lượng đối tượng"), Cell::bytes(&status["object_bytes"])),
        (view.t("Usable capacity", "Dung lượng khả dụng"), Cell::bytes(&status["usable_bytes"])),
        (view.t("Stripes to repair", "Dải cần sửa chữa"), Cell::of(&status["owed_stripes"])),
        (view.t("Version", "Phiên bản"), Cell::of(&status["version"])),
    ])];
    blocks.extend(reasons(view, &status));
    blocks.extend(pools(view, &status));
    blocks.extend(
        view.links()
            .1
            .map(|url| Block::Line(vec![Cell::link(view.t("Dashboards in Grafana", "Bảng điều khiển Grafana"), url)])),
    );
    Ok((view.t("Overview", "Tổng quan").into(), blocks))
}

/// The map: zone, node, disk.
pub async fn map(view: &View) -> Content {
    let (nodes, disks) = tokio::try_join!(view.ask("nodes", &[]), view.ask("disks", &[]))?;
    let (mut of_node, mut zones) = (BTreeMap::<&str, Vec<_>>::new(), BTreeMap::<&str, Vec<_>>::new());
    for disk in items(&disks["items"]) {
        of_node.entry(word(&disk["node"])).or_default().push((plain(&disk["name"]), State::of(&disk["state"])));
    }
    for node in items(&nodes["items"]) {
        let name = word(&node["name"]);
        let link = Link { text: name.into(), to: format!("/nodes/{}", encode(name)) };
        zones.entry(word(&node["domain"])).or_default().push((
            link,
            State::of(&node["state"]),
            of_node.remove(name).unwrap_or_default(),
        ));
    }
    let is_small = items(&nodes["items"]).len() <= NODES_UNFOLDED_MAX;
    let zones = zones.into_iter().map(|(name, nodes)| {
        let states = [
            nodes.iter().map(|node| &node.1).collect(),
            nodes.iter().flat_map(|node| &node.2).map(|disk| &disk.1).collect(),
        ];
        let [of_nodes, of_disks] = states.map(|states: Vec<&State>| {
            let count = |wanted: fn(&str) -> bool| states.iter().filter(|state| wanted(state.tone)).count();
            (count(|tone| tone == "good"), count(|tone| tone != "idle"))
        });
        let (words, is_sound) =
            ([view.t("nodes", "nút"), view.t("disks", "ổ đĩa")], of_nodes.0 == of_nodes.1 && of_disks.0 == of_disks.1);
        let counts = [of_nodes, of_disks].into_iter().zip(words).filter(|((_, all), _)| *all > 0);
        let summary = counts.map(|((up, all), word)| format!("{up}/{all} {word}")).collect::<Vec<_>>().join(", ");
        (is_sound, Zone { name: name.into(), summary, is_open: is_small || !is_sound, nodes })
    });
    let mut zones: Vec<(bool, Zone)> = zones.collect();
    zones.sort_by_key(|(is_sound, _)| *is_sound);
    let legend = view.t(
        "Disks: U up, S slow, ? suspect, C cordoned, E being emptied, D down, N node down, F failed, R retired.",
        "Ổ đĩa: U hoạt động, S chậm, ? nghi ngờ, C ngừng nhận ghi, E đang chuyển dữ liệu, D ngừng, N nút ngừng, F hỏng, R đã loại bỏ.",
    );
    let blocks = vec![
        Block::Line(vec![Cell::Text(legend.into())]),
        Block::Zones(zones.into_iter().map(|(_, zone)| zone).collect()),
    ];
    Ok((view.t("Map", "Sơ đồ").into(), blocks))
}

/// The shards in the order of their ranges, each with a bar for its share of all objects.
pub async fn shards(view: &View) -> Content {
    let found = view.ask("shards", &[]).await?;
    let all = items(&found["items"]);
    let total = Value::from(all.iter().filter_map(|it| it["objects"].as_u64()).fold(0, u64::saturating_add));
    let share = view.t("Share of objects", "Tỷ lệ đối tượng");
    let shard = |it: &Value| {
        let start = match it["first_bucket_name"].as_str() {
            Some(bucket) => format!("{bucket}/{}", word(&it["first_key"])),
            None => plain(&it["first_bucket"]),
        };
        let split = match (&it["splits_into"], &it["trimmed_rows"]) {
            (Value::Null, Value::Null) => Cell::of(&Value::Null),
            (Value::Null, rows) => Cell::Text(format!("{}: {rows}", view.t("rows trimmed", "số hàng đã dọn"))),
            (child, _) => Cell::Text(format!("{} g{child}", view.t("makes", "đang tạo"))),
        };
        let set = match &it["moves_to"] {
            Value::Null => Cell::of(&it["set"]),
            to => Cell::Text(format!("{}, {} {to}", it["set"], view.t("moves to", "đang chuyển sang"))),
        };
        let (name, bar) = (Cell::Text(format!("g{}", it["group"])), Cell::share(&it["objects"], &total, share));
        vec![
            name,
            Cell::Code(start),
            bar,
            Cell::of(&it["objects"]),
            Cell::bytes(&it["bytes"]),
            set,
            Cell::of(&it["leader"]),
            split,
        ]
    };
    let heads = vec![
        view.t("Shard", "Phân mảnh"),
        view.t("Begins at", "Bắt đầu từ"),
        share,
        view.t("Objects", "Đối tượng"),
        view.t("Size of objects", "Dung lượng đối tượng"),
        view.t("Set of nodes", "Nhóm nút"),
        view.t("Leader", "Nút dẫn đầu"),
        view.t("Split", "Chia tách"),
    ];
    let name = view.t("Shards", "Phân mảnh");
    Ok((name.into(), vec![Block::Table(name, heads, all.iter().map(shard).collect())]))
}

/// One node with its disks.
pub async fn node(view: &View) -> Content {
    let (name, own) = (view.get("name"), [("name", view.get("name"))]);
    let wanted = [("contains", name)];
    let (node, disks) = tokio::try_join!(view.ask("node", &own), view.ask("disks", &wanted))?;
    let disk = |disk: &Value| {
        let replace = view.form("replace_disk", view.t("Replace", "Thay thế"), &[("name", word(&disk["name"]))]);
        vec![
            Cell::of(&disk["name"]),
            Cell::state(&disk["state"]),
            Cell::bytes(&disk["size_bytes"]),
            Cell::share(&disk["used_bytes"], &disk["size_bytes"], view.t("Used", "Đã dùng")),
            Cell::english(&disk["reason"]),
            Cell::Forms(
                replace.filter(|_| ["DOWN", "NODE DOWN"].contains(&word(&disk["state"]))).into_iter().collect(),
            ),
        ]
    };
    let rows: Vec<_> = items(&disks["items"]).iter().filter(|disk| disk["node"] == name).map(disk).collect();
    let cordon = view
        .form("cordon", view.t("Cordon", "Ngừng nhận ghi"), &own)
        .map(|it| it.with(Field::optional("reason", view.t("Reason", "Lý do"))));
    let uncordon = view.form("uncordon", view.t("Uncordon", "Nhận ghi trở lại"), &own);
    let (cordoned, node) = (&node["cordon"], &node["node"]);
    let mut facts = vec![
        (view.t("State", "Trạng thái"), Cell::state(&node["state"])),
        (view.t("Roles", "Vai trò"), Cell::english(&node["roles"])),
        (view.t("Zone", "Vùng"), Cell::of(&node["domain"])),
        (view.t("Address", "Địa chỉ"), Cell::of(&node["address"])),
        (view.t("Safe to stop", "Có thể dừng an toàn"), yes_or_no(view, &node["safe_to_stop"])),
    ];
    let reasons = [
        (view.t("Cordoned for", "Lý do ngừng nhận ghi"), &cordoned["reason"]),
        (view.t("Reason", "Lý do"), &node["reason"]),
    ];
    facts.extend(
        reasons.into_iter().filter(|it| !word(it.1).is_empty()).map(|(label, why)| (label, Cell::english(why))),
    );
    let mut blocks = vec![Block::Facts(facts)];
    blocks.extend(if cordoned.is_null() { cordon } else { uncordon }.filter(|_| !rows.is_empty()).map(Block::Form));
    let heads = vec![
        view.t("Disk", "Ổ đĩa"),
        view.t("State", "Trạng thái"),
        view.t("Size", "Dung lượng"),
        view.t("Used", "Đã dùng"),
        view.t("Reason", "Lý do"),
        view.t("Action", "Thao tác"),
    ];
    blocks.push(Block::Table(view.t("Disks", "Ổ đĩa"), heads, rows));
    Ok((format!("{} {name}", view.t("Node", "Nút")), blocks))
}

/// Repair and jobs.
pub async fn jobs(view: &View) -> Content {
    let (status, jobs) = tokio::try_join!(view.ask("status", &[]), view.ask("jobs", &[]))?;
    let job = |job: &Value| {
        let own = [("job", word(&job[if job["standing"] == true { "job" } else { "id" }]))];
        let button = match word(&job["state"]) {
            "paused" => view.form("resume_job", view.t("Resume", "Tiếp tục"), &own),
            "running" | "queued" => view
                .form("pause_job", view.t("Pause", "Tạm dừng"), &own)
                .map(|form| form.with(Field::required("reason", view.t("Reason", "Lý do")))),
            _ => None,
        };
        let progress = match job["left"]["count"].as_u64() {
            Some(count) => Cell::Text(format!("{} {count}", view.t("left:", "còn lại:"))),
            None => Cell::share(&job["progress"]["done"], &job["progress"]["total"], view.t("Progress", "Tiến độ")),
        };
        let [id, by] = [&job["id"], &job["changed"]["by"]].map(Cell::of);
        vec![
            id,
            Cell::english(&job["job"]),
            Cell::state(&job["state"]),
            progress,
            by,
            Cell::Forms(button.into_iter().collect()),
        ]
    };
    let heads = vec![
        view.t("Id", "Mã"),
        view.t("Job", "Tác vụ"),
        view.t("State", "Trạng thái"),
        view.t("Progress", "Tiến độ"),
        view.t("Changed by", "Người thay đổi"),
        view.t("Action", "Thao tác"),
    ];
    let facts = Block::Facts(vec![
        (view.t("Stripes to repair", "Dải cần sửa chữa"), Cell::of(&status["owed_stripes"])),
        (
            view.t("Stripes that bear no further loss", "Dải không chịu được thêm hư hỏng"),
            Cell::of(&status["exposed_stripes"]),
        ),
        (view.t("Lost stripes", "Dải đã mất"), Cell::of(&status["lost_stripes"])),
        (view.t("Seconds of repair left", "Số giây sửa chữa còn lại"), Cell::of(&status["repair_seconds"])),
    ]);
    let table = Block::Table(view.t("Jobs", "Tác vụ"), heads, items(&jobs["items"]).iter().map(job).collect());
    Ok((view.t("Repair and jobs", "Sửa chữa và tác vụ").into(), vec![facts, table]))
}

/// Capacity and its forecast.
pub async fn capacity(view: &View) -> Content {
    let found = view.ask("capacity", &[]).await?;
    let full = match (&found["full_in_days"], &found["daily_growth_bytes"]) {
        (_, Value::Null) => view.t("known after a day", "cần số liệu của một ngày").into(),
        (Value::Null, _) => view.t("it does not grow", "dữ liệu không tăng").into(),
        (days, _) => format!("{days} {}", view.t("days", "ngày")),
    };
    let mut blocks = vec![Block::Facts(vec![
        (view.t("Used", "Đã dùng"), Cell::bytes(&found["used_bytes"])),
        (view.t("Usable capacity", "Dung lượng khả dụng"), Cell::bytes(&found["usable_bytes"])),
        (
            view.t("Fill", "Mức sử dụng"),
            Cell::share(&found["used_bytes"], &found["usable_bytes"], view.t("Fill", "Mức sử dụng")),
        ),
        (view.t("Growth a day", "Mức tăng mỗi ngày"), Cell::bytes(&found["daily_growth_bytes"])),
        (view.t("Full in", "Sẽ đầy sau"), Cell::Text(full)),
    ])];
    if let samples @ [first, .., last] = items(&found["samples"]) {
        let seconds = |sample: &Value| plinth_remote::parse_date(word(&sample["at"])).unwrap_or(0) as f64;
        let (span, top) =
            ((seconds(last) - seconds(first)).max(1.0), found["usable_bytes"].as_f64().unwrap_or(0.0).max(1.0));
        let point = |it: &Value| {
            let height = (it["used_bytes"].as_f64().unwrap_or(0.0) / top).min(1.0);
            format!("{:.1},{:.1} ", (seconds(it) - seconds(first)) / span * 600.0, 199.0 - height * 198.0)
        };
        let what = view.t("Used capacity, from empty to full:", "Dung lượng đã dùng, từ trống đến đầy:");
        blocks.push(Block::Graph(
            samples.iter().map(point).collect(),
            format!("{what} {} – {}", word(&first["at"]), word(&last["at"])),
        ));
    }
    Ok((view.t("Capacity", "Dung lượng").into(), blocks))
}

/// The plans that were made, and the form for a new one.
pub async fn plans(view: &View) -> Content {
    let plans = view.ask("plans", &[]).await?;
    let plan = |it: &Value| {
        let link = Cell::link(word(&it["plan"]), format!("/plans/{}", encode(word(&it["plan"]))));
        vec![
            link,
            Cell::state(&it["state"]),
            Cell::english(&it["order"]),
            Cell::of(&it["created"]["at"]),
            Cell::of(&it["created"]["by"]),
        ]
    };
    let heads = vec![
        view.t("Plan", "Kế hoạch"),
        view.t("State", "Trạng thái"),
        view.t("Order", "Nội dung"),
        view.t("Time", "Thời điểm"),
        view.t("By", "Người lập"),
    ];
    let title = view.t("Plans", "Kế hoạch");
    let mut blocks = vec![Block::Table(title, heads, items(&plans["items"]).iter().rev().map(plan).collect())];
    if let Some(form) = view.form("make_plan", view.t("Make a plan", "Lập kế hoạch"), &[]) {
        let form = form
            .with(Field::optional("drain", view.t("Node or disk to empty", "Nút hoặc ổ đĩa cần chuyển dữ liệu")))
            .with(Field::optional("code", view.t("Erasure code, such as 4+2", "Mã xóa, ví dụ 4+2")))
            .with(Field {
                kind: "checkbox",
                value: "true".into(),
                ..Field::optional("rebalance", view.t("Rebalance", "Cân bằng lại"))
            })
            .with(Field::optional("reason", view.t("Reason", "Lý do")));
        blocks.push(Block::Form(form));
    }
    Ok((title.into(), blocks))
}

/// One plan and its consequences.
pub async fn plan(view: &View) -> Content {
    let own = [("plan", view.get("plan"))];
    let plan = view.ask("plan", &own).await?;
    let forecast = &plan["forecast"];
    let node = |it: &Value| {
        let bytes = ["before_bytes", "after_bytes", "in_bytes", "out_bytes"].map(|field| Cell::bytes(&it[field]));
        std::iter::once(Cell::of(&it["node"])).chain(bytes).collect()
    };
    let heads = vec![
        view.t("Node", "Nút"),
        view.t("Before", "Trước"),
        view.t("After", "Sau"),
        view.t("In", "Nhận"),
        view.t("Out", "Chuyển đi"),
    ];
    let facts = Block::Facts(vec![
        (view.t("State", "Trạng thái"), Cell::state(&plan["state"])),
        (view.t("Order", "Nội dung"), Cell::english(&plan["order"])),
        (view.t("Valid until", "Có hiệu lực đến"), Cell::of(&plan["expires"])),
        (view.t("Data to move", "Dữ liệu cần chuyển"), Cell::bytes(&forecast["moved_bytes"])),
        (view.t("Seconds that it takes", "Số giây thực hiện"), Cell::of(&forecast["seconds"])),
        (
            view.t("Disks that may be lost meanwhile", "Số ổ đĩa có thể mất trong lúc đó"),
            Cell::of(&forecast["losses_borne"]),
        ),
    ]);
    let mut blocks = vec![
        facts,
        Block::Table(view.t("Nodes", "Các nút"), heads, items(&forecast["nodes"]).iter().map(node).collect()),
    ];
    blocks.extend(
        view.form("apply_plan", view.t("Apply", "Áp dụng"), &own)
            .filter(|_| plan["state"] == "planned")
            .map(Block::Form),
    );
    Ok((format!("{} {}", view.t("Plan", "Kế hoạch"), view.get("plan")), blocks))
}

/// The cluster's warnings and Alertmanager's alerts. Each is shown although the other does not answer.
pub async fn alerts(view: &View) -> Content {
    let (status, alerts) = tokio::join!(view.ask("status", &[]), view.ask("alerts", &[]));
    let mut blocks = status.map_or_else(|refusal| vec![view.problem(&refusal)], |status| reasons(view, &status));
    let alert = |it: &Value| {
        let [name, summary, state] = ["name", "summary", "state"].map(|field| Cell::english(&it[field]));
        vec![Cell::state(&it["severity"]), code_link(&it["code"]), name, summary, state, Cell::of(&it["since"])]
    };
    let heads = vec![
        view.t("Severity", "Mức độ"),
        view.t("Code", "Mã"),
        view.t("Alert", "Cảnh báo"),
        view.t("What is wrong", "Sự cố"),
        view.t("State", "Trạng thái"),
        view.t("Since", "Từ lúc"),
    ];
    let none =
        view.t("The console's settings name no Alertmanager.", "Cấu hình của bảng điều khiển chưa có Alertmanager.");
    blocks.push(Block::Heading("Alertmanager"));
    blocks.push(match alerts {
        Ok(alerts) if alerts["configured"] == false => Block::Line(vec![Cell::Text(none.into())]),
        Ok(alerts) => Block::Table("Alertmanager", heads, items(&alerts["items"]).iter().map(alert).collect()),
        Err(refusal) => view.problem(&refusal),
    });
    Ok((view.t("Alerts", "Cảnh báo").into(), blocks))
}

/// What a code means.
pub async fn code(view: &View) -> Content {
    let found = view.ask("explain", &[("code", view.get("code"))]).await?;
    let line = |field: &str| Block::Line(vec![Cell::english(&found[field])]);
    let blocks =
        vec![line("title"), line("meaning"), Block::Heading(view.t("What to do", "Việc cần làm")), line("action")];
    Ok((plain(&found["code"]), blocks))
}
