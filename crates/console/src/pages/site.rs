//! The console's page about the pair of sites.

use super::cluster::{table_or, yes_or_no};
use super::context::{Content, View, items};
use crate::page::{Block, Cell};
use serde_json::Value;

/// Whether the standby could take over, and what it lacks.
pub async fn page(view: &View) -> Content {
    let found = view.ask("site", &[]).await?;
    let title = view.t("Standby site", "Trung tâm dự phòng").into();
    let pair = &found["pair"];
    if pair.is_null() {
        let text = view.t(
            "The cluster is not paired with another site. A standby site takes over when this one is lost. To set one up, begin with: plinth site --help",
            "Cụm chưa được ghép với trung tâm khác. Trung tâm dự phòng sẽ tiếp quản khi mất trung tâm này. Để thiết lập, hãy bắt đầu với: plinth site --help",
        );
        return Ok((title, vec![Block::text(text)]));
    }
    let mut facts = vec![
        (view.t("This site", "Trung tâm này"), Cell::english(&pair["role"])),
        (view.t("Other site", "Trung tâm kia"), Cell::of(&pair["peer"])),
        (view.t("The standby could take over", "Dự phòng có thể tiếp quản"), yes_or_no(view, &pair["can_take_over"])),
        (view.t("Complete up to", "Có đủ dữ liệu trước"), Cell::time(&pair["complete_until"])),
        (view.t("Lag in seconds", "Độ trễ (giây)"), Cell::of(&pair["lag_seconds"])),
        (view.t("Pending versions", "Phiên bản đang chờ"), Cell::of(&pair["pending_versions"])),
        (view.t("Pending bytes", "Dung lượng đang chờ"), Cell::bytes(&pair["pending_bytes"])),
    ];
    facts.extend((!pair["error"].is_null()).then(|| (view.t("Error", "Lỗi"), Cell::english(&pair["error"]))));
    let gap = |it: &Value| vec![Cell::of(&it["subject"]), Cell::english(&it["text"])];
    let change = |it: &Value| vec![Cell::of(&it["id"]), Cell::of(&it["bucket"]), Cell::english(&it["text"])];
    let lacking = view.t("What is not replicated", "Những gì không được đồng bộ");
    let waiting = view.t("Changes that wait for acceptance", "Thay đổi chờ chấp nhận");
    let gaps = table_or(
        view.t("No gap has been reported.", "Chưa có thiếu sót nào được báo cáo."),
        lacking,
        vec![view.t("Bucket or account", "Bucket hoặc tài khoản"), view.t("Reason", "Lý do")],
        items(&pair["gaps"]).iter().map(gap).collect(),
    );
    let changes = table_or(
        view.t("No change waits at this site.", "Không có thay đổi nào đang chờ tại trung tâm này."),
        waiting,
        vec![view.t("Id", "Mã"), view.t("Bucket", "Bucket"), view.t("Change", "Thay đổi")],
        items(&pair["changes"]).iter().map(change).collect(),
    );
    let mut blocks = vec![Block::Facts(facts), Block::Heading(lacking), gaps, Block::Heading(waiting), changes];
    if !items(&pair["changes"]).is_empty() {
        let how = view.t("An operator accepts one with", "Người vận hành chấp nhận bằng lệnh");
        blocks.push(Block::Line(vec![
            Cell::Text(how.into()),
            Cell::Code("plinth site accept ID --confirm BUCKET".into()),
        ]));
    }
    Ok((title, blocks))
}
