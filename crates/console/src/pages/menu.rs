//! The console's side menu. It has the sections that both the console's role and the cluster's allow.

use super::context::View;
use super::offers::{self, ANYBODY, READERS_OF_ACCOUNTS, READERS_OF_THE_TRAIL};
use crate::page::{Link, MenuGroup, MenuItem};
use crate::settings::Role;
use plinth_protocol::access::OperatorRole;

const TILES: &str = "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z";
const BELL: &str = "M4 17h16l-2-3v-4a6 6 0 0 0-12 0v4zM10 21h4";
const HEARTBEAT: &str = "M3 12h4l3-7 4 14 3-7h4";
const RACK: &str = "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1";
const PIE: &str = "M12 3a9 9 0 1 0 9 9h-9zM16 3.5a9 9 0 0 1 4.5 4.5H16z";
const COLUMNS: &str = "M4 5h16v14H4zM9 5v14M15 5v14";
const LIST: &str = "M9 6h11M9 12h11M9 18h11M4 6h1M4 12h1M4 18h1";
const COPY: &str = "M9 9h11v11H9zM5 15H4V4h11v1";
const BUCKET: &str = "M4 6c0-3 16-3 16 0s-16 3-16 0l2 13c0 2.5 12 2.5 12 0l2-13";
const PERSON: &str = "M12 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8M4 21c0-7 16-7 16 0";
const ARROWS: &str = "M4 8h15l-4-4M20 16H5l4 4";
const BARS: &str = "M6 20v-7M12 20V4M18 20V9";
const TRAY: &str = "M3 13l3-8h12l3 8v6H3zh5l1 3h6l1-3h5";
const TICK: &str = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18M8 12l3 3 5-6";
const SHEET: &str = "M6 3h8l4 4v14H6zM10 12h4M10 16h4";
const SHIELD: &str = "M12 3l8 3v6c0 5-5 8-8 9-3-1-8-4-8-9V6z";
const KEY: &str = "M8 12a4 4 0 1 0 0 8 4 4 0 0 0 0-8M11 13l9-9M16 8l3 3";

fn item(view: &View, to: &str, text: &str, icon: &'static str) -> MenuItem {
    let is_current = view.path.strip_prefix(to).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    MenuItem { link: Link { text: text.into(), to: to.into() }, icon, is_current }
}

fn of_agencies(view: &View) -> Vec<MenuGroup> {
    let data = vec![
        item(view, "/buckets", view.t("Buckets", "Bucket"), BUCKET),
        item(view, "/shares", view.t("Sharing", "Chia sẻ"), ARROWS),
        item(view, "/usage", view.t("Usage", "Mức sử dụng"), BARS),
    ];
    let agency = vec![
        item(view, "/my/users", view.t("Users and keys", "Người dùng và khóa"), PERSON),
        item(view, "/my/requests", view.t("Requests", "Đề nghị"), TRAY),
        item(view, "/my/trail", view.t("Audit trail", "Nhật ký kiểm toán"), SHEET),
        item(view, "/key", view.t("Your access key", "Khóa truy cập của bạn"), KEY),
    ];
    vec![
        MenuGroup { name: view.t("Data", "Dữ liệu"), items: data },
        MenuGroup { name: view.t("Your agency", "Cơ quan của bạn"), items: agency },
    ]
}

fn of_staff(view: &View) -> Vec<MenuGroup> {
    let may = |least: Role, roles: &[OperatorRole]| Some(least) <= view.role && offers::is_among(view.standing, roles);
    let (cluster, accounts) = (may(Role::Technical, ANYBODY), may(Role::Administrator, READERS_OF_ACCOUNTS));
    let (approvals, trail) =
        (may(view.least_role("proposals"), ANYBODY), may(view.least_role("audit"), READERS_OF_THE_TRAIL));
    let health = vec![
        (cluster, "/", view.t("Overview", "Tổng quan"), TILES),
        (cluster, "/alerts", view.t("Alerts", "Cảnh báo"), BELL),
        (cluster, "/jobs", view.t("Repair and jobs", "Sửa chữa và tác vụ"), HEARTBEAT),
    ];
    let hardware = vec![
        (cluster, "/nodes", view.t("Map", "Sơ đồ"), RACK),
        (cluster, "/capacity", view.t("Capacity", "Dung lượng"), PIE),
        (cluster, "/shards", view.t("Shards", "Phân mảnh"), COLUMNS),
        (cluster, "/plans", view.t("Plans", "Kế hoạch"), LIST),
        (cluster, "/site", view.t("Standby site", "Trung tâm dự phòng"), COPY),
    ];
    let data = vec![
        (cluster, "/buckets", view.t("Buckets", "Bucket"), BUCKET),
        (accounts, "/accounts", view.t("Accounts and keys", "Tài khoản và khóa"), PERSON),
        (accounts, "/shares", view.t("Sharing", "Chia sẻ"), ARROWS),
        (accounts, "/usage", view.t("Usage", "Mức sử dụng"), BARS),
    ];
    let oversight = vec![
        (accounts, "/requests", view.t("Requests", "Đề nghị"), TRAY),
        (approvals, "/approvals", view.t("Approvals", "Phê duyệt"), TICK),
        (trail, "/audit", view.t("Audit trail", "Nhật ký kiểm toán"), SHEET),
        (trail, "/compliance", view.t("Compliance", "Tuân thủ"), SHIELD),
    ];
    let groups = [
        (view.t("Monitoring", "Theo dõi"), health),
        (view.t("Hardware", "Phần cứng"), hardware),
        (view.t("Data", "Dữ liệu"), data),
        (view.t("Oversight", "Giám sát"), oversight),
    ];
    let groups = groups.into_iter().map(|(name, sections)| {
        let offered = sections.into_iter().filter(|section| section.0);
        MenuGroup { name, items: offered.map(|(_, to, text, icon)| item(view, to, text, icon)).collect() }
    });
    groups.filter(|group| !group.items.is_empty()).collect()
}

/// Returns the menu of the person; none before signing in.
pub fn groups(view: &View) -> Vec<MenuGroup> {
    if view.role == Some(Role::Agency) { of_agencies(view) } else { of_staff(view) }
}
