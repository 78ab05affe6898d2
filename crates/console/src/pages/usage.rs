//! The console's page about a month's usage.

use super::context::{Content, View, items, word};
use crate::page::{Block, Cell, Field, Form, bytes_text};
use crate::settings::Role;
use plinth_remote::encode;
use serde_json::Value;

/// Rows of the table. The sums cover all.
const ROWS_MAX: usize = 1000;
const FIGURES: [&str; 5] = ["byte_hours", "reads", "writes", "bytes_in", "bytes_out"];

fn figure(name: &str, value: f64) -> Cell {
    Cell::Text(match name {
        "byte_hours" => format!("{}·h", bytes_text(value)),
        "reads" | "writes" => value.to_string(),
        _ => bytes_text(value),
    })
}

/// The usage of all accounts, or of the buckets of one. An agency sees its own.
pub async fn page(view: &View) -> Content {
    let ([month, offset, account], is_agency) =
        (["month", "utc_offset", "account"].map(|name| view.get(name)), view.role == Some(Role::Agency));
    let (period, of_all) = ([("month", month), ("utc_offset", offset)], account.is_empty() && !is_agency);
    let which = [("account", account), ("by", if of_all { "account" } else { "bucket" })];
    let usage = if is_agency {
        view.ask("own_usage", &period).await
    } else {
        view.ask("usage", &[period, which].concat()).await
    }?;
    let (month, lines) = (word(&usage["month"]), items(&usage["items"]));
    let field = |name, kind, label, value: &str| Field { kind, value: value.into(), ..Field::optional(name, label) };
    let mut fields = vec![
        field("month", "month", view.t("Month", "Tháng"), month),
        field("utc_offset", "number", view.t("Hours ahead of UTC", "Múi giờ (số giờ so với UTC)"), offset),
    ];
    fields.extend((!is_agency).then(|| field("account", "search", view.t("Account", "Tài khoản"), account)));
    let form =
        Form { action: view.path.clone(), is_query: true, button: view.t("Show", "Xem"), fields, ..Form::default() };
    let names = [
        view.t("Stored", "Lưu trữ"),
        view.t("Reads", "Lượt đọc"),
        view.t("Writes", "Lượt ghi"),
        view.t("Uploaded", "Tải lên"),
        view.t("Downloaded", "Tải xuống"),
    ];
    let sums =
        FIGURES.map(|name| figure(name, lines.iter().filter_map(|it| it[name].as_f64()).fold(0.0, |sum, it| sum + it)));
    let row = |it: &Value| {
        let name = word(&it["account"]);
        let first = match it["bucket"].as_str() {
            _ if of_all => {
                Cell::link(name, format!("/usage?month={month}&utc_offset={}&account={}", encode(offset), encode(name)))
            }
            bucket => Cell::Text(bucket.unwrap_or(view.t("(no bucket)", "(không thuộc bucket nào)")).into()),
        };
        let figures = FIGURES.map(|name| figure(name, it[name].as_f64().unwrap_or_default()));
        [first, Cell::of(&it["class"])].into_iter().chain(figures).collect()
    };
    let heads =
        [if of_all { view.t("Account", "Tài khoản") } else { "Bucket" }, view.t("Storage class", "Lớp lưu trữ")];
    let title = view.t("Usage", "Mức sử dụng");
    let table = Block::Table(title, [&heads[..], &names].concat(), lines.iter().take(ROWS_MAX).map(row).collect());
    let mut blocks = vec![Block::Form(form), Block::Facts(names.into_iter().zip(sums).collect()), table];
    blocks.extend((lines.len() > ROWS_MAX).then(|| Block::text(&format!("1–{ROWS_MAX} / {}", lines.len()))));
    Ok((format!("{title}: {month}"), blocks))
}
