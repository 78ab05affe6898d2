//! The console's pages about the cluster itself: map, jobs, capacity, plans and alerts.

use super::context::{Content, View, items, word};
use super::graphs;
use crate::page::{Block, Cell, Field, Link, State, Zone, plain};
use plinth_remote::encode;
use serde_json::Value;
use std::collections::BTreeMap;

/// Up to so many nodes, all zones of the map are unfolded; beyond, those in which something is not up.
const NODES_UNFOLDED_MAX: usize = 40;

fn code_link(code: &Value) -> Cell {
    if word(code).is_empty() {
        Cell::of(&Value::Null)
    } else {
        Cell::link(word(code), format!("/codes/{}", encode(word(code))))
    }
}

/// Shows whether something holds.
pub fn yes_or_no(view: &View, holds: &Value) -> Cell {
    Cell::Text(if *holds == true { view.t("yes", "có") } else { view.t("NO", "KHÔNG") }.into())
}

/// Shows why a cluster is not OK.
pub fn reasons(view: &View, status: &Value) -> Vec<Block> {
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
    vec![Block::Heading(name), Block::Table(name, heads, items(&status["reasons"]).iter().map(reason).collect())]
}

/// Shows what changed before the newest reason began.
pub fn changes_before(view: &View, status: &Value) -> Vec<Block> {
    let name = view.t("What changed before", "Các thay đổi trước đó");
    let rows =
        items(&status["before"]["changes"]).iter().map(|it| vec![Cell::of(&it["at"]), Cell::english(&it["text"])]);
    let table = Block::Table(name, vec![view.t("Time", "Thời điểm"), view.t("Change", "Thay đổi")], rows.collect());
    if status["before"].is_null() { Vec::new() } else { vec![Block::Heading(name), table] }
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

/// Returns seconds in the largest unit of which they make two.
pub fn duration(view: &View, seconds: &Value) -> Cell {
    let Some(seconds) = seconds.as_u64() else { return Cell::of(seconds) };
    let units = [(86_400, view.t("days", "ngày")), (3_600, view.t("hours", "giờ")), (60, view.t("minutes", "phút"))];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds >= 2 * size).unwrap_or((1, view.t("s", "giây")));
    Cell::Text(format!("{} {unit}", seconds / size))
}

/// Shows what a status says about repair.
pub fn repair(view: &View, status: &Value) -> Block {
    let count = |field: &str, tone| Cell::marked(plain(&status[field]), tone, status[field].as_u64() > Some(0));
    Block::Facts(vec![
        (view.t("Stripes to repair", "Dải cần sửa chữa"), count("owed_stripes", "warn")),
        (
            view.t("Stripes that bear no further loss", "Dải không chịu được thêm hư hỏng"),
            count("exposed_stripes", "bad"),
        ),
        (view.t("Lost stripes", "Dải đã mất"), count("lost_stripes", "bad")),
        (view.t("Time of repair left", "Thời gian sửa chữa còn lại"), duration(view, &status["repair_seconds"])),
    ])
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
    let table = Block::Table(view.t("Jobs", "Tác vụ"), heads, items(&jobs["items"]).iter().map(job).collect());
    Ok((view.t("Repair and jobs", "Sửa chữa và tác vụ").into(), vec![repair(view, &status), table]))
}

/// Capacity and its forecast.
pub async fn capacity(view: &View) -> Content {
    let found = view.ask("capacity", &[]).await?;
    let full = match (&found["full_in_days"], &found["daily_growth_bytes"]) {
        (_, Value::Null) => view.t("known after a day", "cần số liệu của một ngày").into(),
        (Value::Null, _) => view.t("it does not grow", "dữ liệu không tăng").into(),
        (days, _) => format!("{days} {}", view.t("days", "ngày")),
    };
    let facts = Block::Facts(vec![
        (view.t("Used", "Đã dùng"), Cell::bytes(&found["used_bytes"])),
        (view.t("Usable capacity", "Dung lượng khả dụng"), Cell::bytes(&found["usable_bytes"])),
        (
            view.t("Fill", "Mức sử dụng"),
            Cell::share(&found["used_bytes"], &found["usable_bytes"], view.t("Fill", "Mức sử dụng")),
        ),
        (view.t("Growth a day", "Mức tăng mỗi ngày"), Cell::bytes(&found["daily_growth_bytes"])),
        (view.t("Full in", "Sẽ đầy sau"), Cell::Text(full)),
    ]);
    Ok((
        view.t("Capacity", "Dung lượng").into(),
        vec![facts, Block::Graphs(vec![graphs::capacity(view, &found, None)])],
    ))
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
    let mut blocks = match status {
        Ok(status) => reasons(view, &status).into_iter().chain(changes_before(view, &status)).collect(),
        Err(refusal) => vec![view.problem(&refusal)],
    };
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
