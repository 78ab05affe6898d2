//! The states of nodes, disks, jobs, plans, keys and proposals, each with its colour and its Vietnamese word.

use super::language::Language;
use askama::Template;
use serde_json::Value;

/// The cluster's name of a state, the class of its colour, and its Vietnamese.
const STATES: &[(&str, &str, &str)] = &[
    ("ACTIVE", "good", "Có hiệu lực"),
    ("APPLIED", "good", "Đã áp dụng"),
    ("APPROVED", "good", "Đã phê duyệt"),
    ("DONE", "good", "Hoàn tất"),
    ("OK", "good", "Tốt"),
    ("RUNNING", "good", "Đang chạy"),
    ("UP", "good", "Hoạt động"),
    ("CORDONED", "warn", "Ngừng nhận ghi"),
    ("DELETED", "warn", "Đã xóa"),
    ("DISABLED", "warn", "Đã vô hiệu hóa"),
    ("DRAINING", "warn", "Đang rút dữ liệu"),
    ("INACTIVE", "warn", "Không có hiệu lực"),
    ("OPEN", "warn", "Đang chờ"),
    ("PAUSED", "warn", "Tạm dừng"),
    ("PLANNED", "warn", "Chưa áp dụng"),
    ("QUEUED", "warn", "Chờ chạy"),
    ("REVOKED", "warn", "Đã thu hồi"),
    ("SLOW", "warn", "Chậm"),
    ("SUSPECT", "warn", "Nghi lỗi"),
    ("SUSPENDED", "warn", "Tạm khóa"),
    ("WARN", "warn", "Cảnh báo"),
    ("WARNING", "warn", "Cảnh báo"),
    ("CRITICAL", "bad", "Nghiêm trọng"),
    ("DENIED", "bad", "Bị chặn"),
    ("DOWN", "bad", "Đã ngừng"),
    ("FAILED", "bad", "Bị lỗi"),
    ("NODE DOWN", "bad", "Nút đã ngừng"),
    ("REFUSED", "bad", "Bị từ chối"),
    ("CANCELLED", "idle", "Đã hủy"),
    ("ENDED", "idle", "Đã kết thúc"),
    ("EXPIRED", "idle", "Hết hạn"),
    ("REJECTED", "idle", "Đã từ chối"),
    ("RETIRED", "idle", "Đã loại bỏ"),
    ("STALE", "idle", "Lỗi thời"),
    ("USED", "idle", "Đã dùng"),
];

/// A state as a badge. A translated one has the name that commands print as its tooltip.
#[derive(Template)]
#[template(path = "state.html")]
pub struct State {
    /// The class of its colour.
    pub tone: &'static str,
    name: String,
    translation: Option<&'static str>,
}

impl State {
    /// Reads a state. An unknown one keeps its English name, in the colour of a warning.
    pub fn of(language: Language, name: &Value) -> State {
        let name = name.as_str().unwrap_or("?").to_uppercase();
        let known = STATES.iter().find(|it| it.0 == name);
        let translation = known.map(|it| it.2).filter(|_| language == Language::Vietnamese);
        State { tone: known.map_or("warn", |it| it.1), name, translation }
    }

    /// Returns its word on the page.
    pub fn word(&self) -> &str {
        self.translation.unwrap_or(&self.name)
    }
}
