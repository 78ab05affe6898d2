//! The console's page about acts that wait for a second person.

use super::context::{Content, View, items};
use crate::page::{Block, Cell};
use serde_json::Value;

/// The proposals, the newest first. The cluster takes no decision from a console, which could name any person.
pub async fn page(view: &View) -> Content {
    let proposals = view.ask("proposals", &[]).await?;
    let proposal = |it: &Value| {
        let decision = match it["state"] == "OPEN" {
            true => Cell::Code(format!("plinth access approve {}", it["id"])),
            false => Cell::of(&it["decided_by"]),
        };
        let [id, by, reason, ends] = ["id", "by", "reason", "ends"].map(|field| Cell::of(&it[field]));
        vec![id, Cell::state(&it["state"]), by, Cell::english(&it["statement"]), reason, ends, decision]
    };
    let heads = vec![
        view.t("Proposal", "Đề xuất"),
        view.t("State", "Trạng thái"),
        view.t("By", "Người đề xuất"),
        view.t("Act", "Hành động"),
        view.t("Reason", "Lý do"),
        view.t("Ends", "Hết hạn"),
        view.t("Decision", "Quyết định"),
    ];
    let rule = view.t(
        "A security officer decides with an own certificate, so that nobody can be both persons through the console.",
        "Cán bộ an ninh quyết định bằng chứng thư riêng, để không ai có thể đóng cả hai vai qua giao diện này.",
    );
    let rows = items(&proposals["items"]).iter().rev().map(proposal).collect();
    let table = Block::Table(view.t("Proposals", "Các đề xuất"), heads, rows);
    Ok((view.t("Approvals", "Phê duyệt").into(), vec![Block::text(rule), table]))
}
