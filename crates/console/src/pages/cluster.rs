//! The console's pages about the cluster itself: shards, jobs, capacity, plans and alerts.
//!
//! These pages read typed answers ([`View::ask_as`]), and are the example for new ones.

use super::context::{Content, View};
use super::status::{changes_before, repair};
use super::{graphs, warnings};
use crate::answers::{Alert, AlertList, Capacity};
use crate::page::{Block, Cell, Field, Link};
use crate::refusal::Refusal;
use plinth_admin::cluster::answers::{LayoutHistory, LayoutPlan, NodeForecast, Plan, Planned, Shard, ShardList};
use plinth_admin::explain::Code;
use plinth_admin::jobs::answers::{JobItem, JobList};
use plinth_remote::encode;
use serde_json::{Value, json};

fn code_link(code: &str) -> Cell {
    if code.is_empty() { Cell::of(&Value::Null) } else { Cell::link(code, format!("/codes/{}", encode(code))) }
}

/// Shows whether something holds.
pub fn yes_or_no(view: &View, holds: &Value) -> Cell {
    Cell::Text(if *holds == true { view.t("yes", "có") } else { view.t("NO", "KHÔNG") }.into())
}

/// Shows a table, or instead of one without rows a sentence that says what to do.
pub fn table_or(empty: &str, name: &'static str, heads: Vec<&'static str>, rows: Vec<Vec<Cell>>) -> Block {
    if rows.is_empty() { Block::Empty(empty.into()) } else { Block::Table(name, heads, rows) }
}

/// The shards in the order of their ranges, each with a bar for its share of all objects.
pub async fn shards(view: &View) -> Content {
    let found: ShardList = view.ask_as("shards", &[]).await?;
    let total = found.items.iter().filter_map(|it| it.objects).fold(0, u64::saturating_add);
    let share = view.t("Share of objects", "Tỷ lệ đối tượng");
    let shard = |it: &Shard| {
        let start = match &it.first_bucket_name {
            Some(bucket) => format!("{bucket}/{}", it.first_key),
            None => it.first_bucket.clone(),
        };
        let split = match (it.splits_into, it.trimmed_rows) {
            (None, None) => Cell::of(&Value::Null),
            (None, Some(rows)) => Cell::Text(format!("{}: {rows}", view.t("rows trimmed", "số hàng đã dọn"))),
            (Some(child), _) => Cell::Text(format!("{} g{child}", view.t("makes", "đang tạo"))),
        };
        let set = match it.moves_to {
            None => it.set.to_string(),
            Some(to) => format!("{}, {} {to}", it.set, view.t("moves to", "đang chuyển sang")),
        };
        vec![
            Cell::Text(format!("g{}", it.group)),
            Cell::Code(start),
            Cell::share(&it.objects.into(), &total.into(), share),
            Cell::of(&it.objects.into()),
            Cell::bytes(&it.bytes.into()),
            Cell::Text(set),
            Cell::of(&it.leader.as_deref().into()),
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
    Ok((name.into(), vec![Block::Table(name, heads, found.items.iter().map(shard).collect())]))
}

/// Repair and jobs.
pub async fn jobs(view: &View) -> Content {
    let (status, jobs) = tokio::try_join!(view.ask("status", &[]), view.ask_as::<JobList>("jobs", &[]))?;
    let job = |job: &JobItem| {
        let own = [("job", if job.standing { job.job.as_str() } else { job.id.as_str() })];
        let button = match job.state.as_str() {
            "paused" => view.form("resume_job", view.t("Resume", "Tiếp tục"), &own),
            "running" | "queued" => view
                .form("pause_job", view.t("Pause", "Tạm dừng"), &own)
                .map(|form| form.with(Field::required("reason", view.t("Reason", "Lý do")))),
            _ => None,
        };
        let progress = match (&job.left, &job.progress) {
            (Some(left), _) => Cell::Text(format!("{} {}", view.t("left:", "còn lại:"), left.count)),
            (None, Some(it)) => Cell::share(&it.done.into(), &it.total.into(), view.t("Progress", "Tiến độ")),
            (None, None) => Cell::of(&Value::Null),
        };
        vec![
            Cell::Text(job.id.clone()),
            Cell::English(job.job.clone()),
            Cell::state(view.language, &job.state.as_str().into()),
            progress,
            Cell::of(&job.changed.as_ref().map(|change| change.by.as_str()).into()),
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
    let table = Block::Table(view.t("Jobs", "Tác vụ"), heads, jobs.items.iter().map(job).collect());
    let mut blocks = repair(view, &status);
    blocks.push(table);
    Ok((view.t("Repair and jobs", "Sửa chữa và tác vụ").into(), blocks))
}

/// Capacity and its forecast.
pub async fn capacity(view: &View) -> Content {
    let found: Capacity = view.ask_as("capacity", &[]).await?;
    let full = match (found.full_in_days, found.daily_growth_bytes) {
        (_, None) => view.t("known after a day", "cần số liệu của một ngày").into(),
        (None, _) => view.t("it does not grow", "dữ liệu không tăng").into(),
        (Some(days), _) => format!("{days} {}", view.t("days", "ngày")),
    };
    let mut facts = vec![
        (view.t("Used", "Đã dùng"), Cell::bytes(&found.used_bytes.into())),
        (view.t("Usable capacity", "Dung lượng khả dụng"), Cell::bytes(&found.usable_bytes.into())),
        (
            view.t("Fill", "Mức sử dụng"),
            Cell::share(&found.used_bytes.into(), &found.usable_bytes.into(), view.t("Fill", "Mức sử dụng")),
        ),
        (view.t("Growth per day", "Mức tăng mỗi ngày"), Cell::bytes(&found.daily_growth_bytes.into())),
        (view.t("Full in", "Sẽ đầy sau"), Cell::Text(full)),
    ];
    if let Some(it) = found.packing.as_ref().filter(|it| it.complete && it.packs + it.unpacked_objects > 0) {
        facts.extend([
            (view.t("Packed objects", "Đối tượng đã đóng gói"), Cell::of(&it.packed_objects.into())),
            (view.t("Saved by packs", "Tiết kiệm nhờ đóng gói"), Cell::bytes(&it.saved_bytes.into())),
            (view.t("Deleted, still in packs", "Đã xóa, còn trong gói"), Cell::bytes(&it.released_bytes.into())),
            (view.t("Small objects to pack", "Đối tượng nhỏ chờ đóng gói"), Cell::of(&it.unpacked_objects.into())),
            (view.t("Packing them would free", "Đóng gói sẽ giải phóng"), Cell::bytes(&it.freeable_bytes.into())),
        ]);
    }
    let facts = Block::Facts(facts);
    let periods =
        [(7, view.t("7 days", "7 ngày")), (30, view.t("30 days", "30 ngày")), (90, view.t("90 days", "90 ngày"))];
    let days: u32 = periods.iter().map(|it| it.0).find(|days: &u32| days.to_string() == view.get("days")).unwrap_or(30);
    let tabs =
        periods.map(|(own, text)| (Link { text: text.into(), to: format!("/capacity?days={own}") }, own == days));
    let graph = graphs::capacity(view, &json!(found), None, days);
    Ok((view.t("Capacity", "Dung lượng").into(), vec![facts, Block::Tabs(tabs.into()), Block::Graphs(vec![graph])]))
}

/// The plans that were made, and the form for a new one.
pub async fn plans(view: &View) -> Content {
    let plans: LayoutHistory = view.ask_as("plans", &[]).await?;
    let plan = |it: &Plan| {
        let link = Cell::link(&it.plan, format!("/plans/{}", encode(&it.plan)));
        vec![
            link,
            Cell::state(view.language, &it.state.as_str().into()),
            Cell::English(it.order.clone()),
            Cell::time_ms(it.created.at.0),
            Cell::Text(it.created.by.clone()),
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
    let none = view.t(
        "There is no plan yet. An operator makes one to use new disks, to empty a node or to change the erasure code. Nothing moves until it is applied.",
        "Chưa có kế hoạch nào. Người vận hành lập kế hoạch để dùng ổ đĩa mới, chuyển dữ liệu khỏi một nút hoặc đổi mã xóa. Dữ liệu chỉ di chuyển khi kế hoạch được áp dụng.",
    );
    let mut blocks = vec![table_or(none, title, heads, plans.items.iter().rev().map(plan).collect())];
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
    let found: LayoutPlan = view.ask_as("plan", &own).await?;
    let Planned::Plan { plan, forecast } = found.made else { return Err(Refusal::not_found("there is no such plan")) };
    let node = |it: &NodeForecast| {
        let bytes =
            [it.before_bytes, it.after_bytes, it.in_bytes, it.out_bytes].map(|bytes| Cell::bytes(&bytes.into()));
        std::iter::once(Cell::Text(it.node.clone())).chain(bytes).collect()
    };
    let heads = vec![
        view.t("Node", "Nút"),
        view.t("Before", "Trước"),
        view.t("After", "Sau"),
        view.t("In", "Nhận"),
        view.t("Out", "Chuyển đi"),
    ];
    let facts = Block::Facts(vec![
        (view.t("State", "Trạng thái"), Cell::state(view.language, &plan.state.as_str().into())),
        (view.t("Order", "Nội dung"), Cell::English(plan.order.clone())),
        (view.t("Valid until", "Có hiệu lực đến"), Cell::time_ms(plan.expires.0)),
        (view.t("Data to move", "Dữ liệu cần chuyển"), Cell::bytes(&forecast.moved_bytes.into())),
        (view.t("Duration in seconds", "Số giây thực hiện"), Cell::of(&forecast.seconds.into())),
        (
            view.t("Disks that may be lost meanwhile", "Số ổ đĩa có thể mất trong lúc đó"),
            Cell::of(&forecast.losses_borne.into()),
        ),
    ]);
    let mut blocks =
        vec![facts, Block::Table(view.t("Nodes", "Các nút"), heads, forecast.nodes.iter().map(node).collect())];
    blocks.extend(
        view.form("apply_plan", view.t("Apply", "Áp dụng"), &own).filter(|_| plan.state == "planned").map(Block::Form),
    );
    Ok((format!("{} {}", view.t("Plan", "Kế hoạch"), view.get("plan")), blocks))
}

/// The cluster's warnings and Alertmanager's alerts. Each is shown although the other does not answer.
pub async fn alerts(view: &View) -> Content {
    let (status, alerts) = tokio::join!(view.ask("status", &[]), view.ask_as::<AlertList>("alerts", &[]));
    let mut blocks = match status {
        Ok(status) => warnings::reasons(view, &status).into_iter().chain(changes_before(view, &status)).collect(),
        Err(refusal) => vec![view.problem(&refusal)],
    };
    let alert = |it: &Alert| {
        let summary = match warnings::translation(view, &it.code.as_str().into()) {
            Some(title) => Cell::Text(format!("{title} ({})", it.summary)),
            None => Cell::English(it.summary.clone()),
        };
        vec![
            Cell::state(view.language, &it.severity.as_str().into()),
            code_link(&it.code),
            Cell::English(it.name.clone()),
            summary,
            Cell::English(it.state.clone()),
            Cell::time(&it.since.as_str().into()),
        ]
    };
    let heads = vec![
        view.t("Severity", "Mức độ"),
        view.t("Code", "Mã"),
        view.t("Alert", "Cảnh báo"),
        view.t("What is wrong", "Sự cố"),
        view.t("State", "Trạng thái"),
        view.t("Since", "Từ lúc"),
    ];
    let none = view.t(
        "The console's settings name no Alertmanager. To see its alerts here, set alertmanager.url in console.toml.",
        "Cấu hình của bảng điều khiển chưa có Alertmanager. Để xem cảnh báo của nó tại đây, hãy đặt alertmanager.url trong console.toml.",
    );
    let quiet = view.t("No alert is firing.", "Không có cảnh báo nào đang phát.");
    blocks.push(Block::Heading("Alertmanager"));
    blocks.push(match alerts {
        Ok(alerts) if !alerts.configured => Block::Line(vec![Cell::Text(none.into())]),
        Ok(alerts) => table_or(quiet, "Alertmanager", heads, alerts.items.iter().map(alert).collect()),
        Err(refusal) => view.problem(&refusal),
    });
    Ok((view.t("Alerts", "Cảnh báo").into(), blocks))
}

/// What a code means.
pub async fn code(view: &View) -> Content {
    let found: Code = view.ask_as("explain", &[("code", view.get("code"))]).await?;
    let mut blocks = Vec::from_iter(warnings::translation(view, &found.code.as_str().into()).map(Block::Heading));
    blocks.extend([
        Block::Manual(found.title),
        Block::Manual(found.meaning),
        Block::Heading(view.t("What to do", "Việc cần làm")),
        Block::Manual(found.action),
    ]);
    Ok((found.code, blocks))
}
