//! The parts of a status that several pages show: repair, and the changes before a warning.

use super::context::{View, items, word};
use crate::page::{Block, Cell, plain};
use serde_json::Value;

/// Shows what changed before the newest reason began.
pub fn changes_before(view: &View, status: &Value) -> Vec<Block> {
    let name = view.t("What changed before", "Các thay đổi trước đó");
    let rows =
        items(&status["before"]["changes"]).iter().map(|it| vec![Cell::time(&it["at"]), Cell::english(&it["text"])]);
    let table = Block::Table(name, vec![view.t("Time", "Thời điểm"), view.t("Change", "Thay đổi")], rows.collect());
    if status["before"].is_null() { Vec::new() } else { vec![Block::Heading(name), table] }
}

/// Returns seconds in the largest unit of which they make two.
pub fn duration(view: &View, seconds: &Value) -> Cell {
    let Some(seconds) = seconds.as_u64() else { return Cell::of(seconds) };
    let units = [(86_400, view.t("days", "ngày")), (3_600, view.t("hours", "giờ")), (60, view.t("minutes", "phút"))];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds >= 2 * size).unwrap_or((1, view.t("s", "giây")));
    Cell::Text(format!("{} {unit}", seconds / size))
}

/// Returns the counts of the line REDUNDANCY: how many stripes lack fragments, and how many each lacks.
fn lacking_stripes(view: &View, stripes: &Value) -> Cell {
    let Some(lacking) = stripes["lacking"].as_object() else { return Cell::of(&Value::Null) };
    let total = lacking.values().filter_map(Value::as_u64).fold(0, u64::saturating_add);
    let least = if stripes["complete"] == true { "" } else { "≥ " };
    let degrees = lacking.iter().map(|(fragments, count)| format!("{count} {} {fragments}", view.t("lack", "thiếu")));
    let degrees = if total == 0 { String::new() } else { format!(" ({})", Vec::from_iter(degrees).join(", ")) };
    Cell::marked(format!("{least}{total}{degrees}"), "warn", total > 0)
}

/// Shows what a status says about repair and widening, and what jobs wait for.
pub fn repair(view: &View, status: &Value) -> Vec<Block> {
    let count = |field: &str, tone| Cell::marked(plain(&status[field]), tone, status[field].as_u64() > Some(0));
    let mut facts = vec![
        (view.t("Stripes that lack fragments", "Dải thiếu mảnh"), lacking_stripes(view, &status["stripes"])),
        (
            view.t("Stripes with no redundancy left", "Dải không chịu được thêm hư hỏng"),
            count("exposed_stripes", "bad"),
        ),
        (view.t("Lost stripes", "Dải đã mất"), count("lost_stripes", "bad")),
        (view.t("Stripes in the repair queue", "Dải trong hàng đợi sửa chữa"), count("owed_stripes", "warn")),
        (view.t("Repair time left", "Thời gian sửa chữa còn lại"), duration(view, &status["repair_seconds"])),
    ];
    if status["narrow_objects"].as_u64() > Some(0) {
        facts.push((view.t("Objects to widen", "Đối tượng chờ mở rộng dải"), Cell::of(&status["narrow_objects"])));
    }
    let of_jobs = items(&status["waiting"]).iter().map(|wait| word(wait).to_owned());
    let of_widening =
        items(&status["widening_waits_for"]).iter().map(|wait| format!("widening waits for {}", word(wait)));
    let waits = of_jobs.chain(of_widening).map(|text| Block::Line(vec![Cell::English(text)]));
    std::iter::once(Block::Facts(facts)).chain(waits).collect()
}
