//! The console's page about acts that wait for a second person.

use super::cluster::table_or;
use super::context::{Content, View, items};
use crate::page::{Block, Cell, Form};
use serde_json::Value;

/// The proposals, the newest first. The cluster takes no approval from a console, which could name any person.
pub async fn page(view: &View) -> Content {
    let proposals = view.ask("proposals", &[]).await?;
    let proposal = |it: &Value| {
        let decision = match it["state"] == "OPEN" {
            true => Cell::Code(format!("plinth access approve {}", it["id"])),
            false => Cell::of(&it["decided_by"]),
        };
        let given = [("proposal", &*it["id"].to_string()), ("back", "/approvals")];
        let is_live = it["state"] == "OPEN" || it["state"] == "APPROVED";
        // The cluster's roles decide who may, so everybody who sees the page gets the button.
        let reject = (is_live && view.cluster_allows("reject_proposal"))
            .then(|| Form::of("reject_proposal", view.t("Reject", "Từ chối"), &given));
        let actions = Cell::Forms(Vec::from_iter(reject));
        let [id, by, reason] = ["id", "by", "reason"].map(|field| Cell::of(&it[field]));
        let ends = Cell::time(&it["ends"]);
        vec![
            id,
            Cell::state(view.language, &it["state"]),
            by,
            Cell::english(&it["statement"]),
            reason,
            ends,
            decision,
            actions,
        ]
    };
    let heads = vec![
        view.t("Proposal", "Đề xuất"),
        view.t("State", "Trạng thái"),
        view.t("By", "Người đề xuất"),
        view.t("Act", "Hành động"),
        view.t("Reason", "Lý do"),
        view.t("Ends", "Hết hạn"),
        view.t("Decision", "Quyết định"),
        view.t("Actions", "Thao tác"),
    ];
    let rule = view.t(
        "A proposal's author or a security officer can reject it here. Approving takes the officer's own certificate, so \
         that nobody can be both persons through the console.",
        "Người đề xuất hoặc cán bộ an ninh có thể từ chối tại đây. Việc phê duyệt cần chứng thư riêng của cán bộ an ninh, \
         để không ai có thể đóng cả hai vai qua giao diện này.",
    );
    let rows = items(&proposals["items"]).iter().rev().map(proposal).collect();
    let empty = view.t(
        "Nothing waits for a second person. An act that needs one appears here once it is sent with a reason.",
        "Không có việc nào chờ người thứ hai. Thao tác cần phê duyệt sẽ xuất hiện tại đây khi được gửi kèm lý do.",
    );
    let table = table_or(empty, view.t("Proposals", "Các đề xuất"), heads, rows);
    Ok((view.t("Approvals", "Phê duyệt").into(), vec![Block::text(rule), table]))
}
