//! The console's page about a month's usage, and its download.

use super::cluster::table_or;
use super::context::{Content, View, items, word};
use crate::page::{Block, Cell, Field, Form, Rendered, bytes_text};
use crate::refusal::Refusal;
use crate::settings::Role;
use askama::Template;
use plinth_admin::columns::csv_cell;
use plinth_admin::iam::usage::USAGE_COLUMNS;
use plinth_remote::{encode, parse_date};
use serde_json::Value;
use std::collections::BTreeMap;

/// Rows of the table. The sums and the download cover all.
const ROWS_MAX: usize = 1000;
/// Named bars of the graph. One more has the sum of the others.
const BARS_MAX: usize = 12;
const FIGURES: [&str; 5] = ["gib_months", "reads", "writes", "bytes_in", "bytes_out"];

#[derive(Template)]
#[template(path = "usage.html")]
struct Graph {
    title: &'static str,
    /// The name, the length in percent and the figure of each bar.
    bars: Vec<(String, String, String)>,
}

fn figure(name: &str, value: f64) -> String {
    match name {
        "gib_months" if value > 0.0 && value < 0.001 => "< 0.001".into(),
        "gib_months" => format!("{:.*}", if value < 100.0 { 3 } else { 1 }, value),
        "reads" | "writes" => value.to_string(),
        _ => bytes_text(value),
    }
}

/// Adds `gib_months` to each line. One GiB that is stored for all hours of the month makes one.
fn with_gib_months(mut usage: Value) -> Value {
    let [from, to] = ["from", "to"].map(|name| parse_date(word(&usage[name])).unwrap_or_default());
    let unit = (to.saturating_sub(from) / 3_600_000) as f64 * f64::from(1_u32 << 30);
    for line in usage["items"].as_array_mut().into_iter().flatten() {
        let stored = line["byte_hours"].as_f64().unwrap_or_default() / unit;
        line["gib_months"] = stored.into();
    }
    usage
}

/// Asks for the usage that the page's parameters name. An agency gets its own.
async fn ask(view: &View, by: &str) -> Result<Value, Refusal> {
    let period = [("month", view.get("month")), ("utc_offset", view.get("utc_offset"))];
    let usage = match view.role {
        Some(Role::Agency) => view.ask("own_usage", &period).await,
        _ => view.ask("usage", &[period, [("account", view.get("account")), ("by", by)]].concat()).await,
    };
    usage.map(with_gib_months)
}

/// Draws the stored data of each account or bucket, the largest first.
fn graph(view: &View, lines: &[Value], by: &str) -> Block {
    let mut sums = BTreeMap::<&str, f64>::new();
    for line in lines {
        *sums.entry(word(&line[by])).or_default() += line["gib_months"].as_f64().unwrap_or_default();
    }
    let mut sums: Vec<(&str, f64)> = sums.into_iter().filter(|(_, sum)| *sum > 0.0).collect();
    if sums.is_empty() {
        return Block::text(view.t(
            "No stored data was counted in this month. Choose another month, or look again in an hour.",
            "Chưa ghi nhận dữ liệu lưu trữ trong tháng này. Hãy chọn tháng khác, hoặc xem lại sau một giờ.",
        ));
    }
    sums.sort_by(|one, other| other.1.total_cmp(&one.1));
    if sums.len() > BARS_MAX {
        let others: f64 = sums.drain(BARS_MAX..).map(|(_, sum)| sum).sum();
        sums.push((view.t("(all others)", "(còn lại)"), others));
    }
    let largest = sums.iter().map(|(_, sum)| *sum).fold(0.0, f64::max);
    let bars = sums.into_iter().map(|(name, sum)| {
        (name.to_owned(), format!("{:.1}", (sum * 100.0 / largest).max(0.5)), figure("gib_months", sum))
    });
    let title = view.t("Stored data, in GiB-months", "Dữ liệu lưu trữ, tính bằng GiB-tháng");
    Block::Part(Rendered::of(&Graph { title, bars: bars.collect() }))
}

fn csv(usage: &Value) -> String {
    let columns = [&USAGE_COLUMNS[..], &["gib_months"]].concat();
    // Without the byte order mark, Excel does not read the file as UTF-8.
    let mut text = format!("\u{feff}{}\r\n", columns.join(","));
    for line in items(&usage["items"]) {
        text += &columns.iter().map(|name| csv_cell(&line[*name])).collect::<Vec<_>>().join(",");
        text += "\r\n";
    }
    text
}

/// Returns the name and the text of a CSV file with a line for each bucket and storage class.
pub async fn file(view: &View) -> Result<(String, String), Refusal> {
    let usage = ask(view, "bucket").await?;
    Ok((format!("usage-{}.csv", encode(word(&usage["month"]))), csv(&usage)))
}

/// The usage of all accounts, or of the buckets of one. An agency sees its own.
pub async fn page(view: &View) -> Content {
    let ([offset, account], is_agency) =
        (["utc_offset", "account"].map(|name| view.get(name)), view.role == Some(Role::Agency));
    let of_all = account.is_empty() && !is_agency;
    let by = if of_all { "account" } else { "bucket" };
    let usage = ask(view, by).await?;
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
        view.t("Stored, GiB-months", "Lưu trữ, GiB-tháng"),
        view.t("Reads", "Lượt đọc"),
        view.t("Writes", "Lượt ghi"),
        view.t("Uploaded", "Tải lên"),
        view.t("Downloaded", "Tải xuống"),
    ];
    let sum = |name: &str| lines.iter().filter_map(|it| it[name].as_f64()).fold(0.0, |sum, it| sum + it);
    let sums = FIGURES.map(|name| Cell::Text(figure(name, sum(name))));
    let query = |account: &str| format!("month={month}&utc_offset={}&account={}", encode(offset), encode(account));
    let row = |it: &Value| {
        let name = word(&it["account"]);
        let first = match it["bucket"].as_str() {
            _ if of_all => Cell::link(name, format!("/usage?{}", query(name))),
            bucket => Cell::Text(bucket.unwrap_or(view.t("(no bucket)", "(không thuộc bucket nào)")).into()),
        };
        let figures = FIGURES.map(|name| Cell::Word(figure(name, it[name].as_f64().unwrap_or_default())));
        [first, Cell::of(&it["class"])].into_iter().chain(figures).collect()
    };
    let heads =
        [if of_all { view.t("Account", "Tài khoản") } else { "Bucket" }, view.t("Storage class", "Lớp lưu trữ")];
    let title = view.t("Usage", "Mức sử dụng");
    let empty = view.t("No request was counted in this month.", "Chưa ghi nhận yêu cầu nào trong tháng này.");
    let table = table_or(empty, title, [&heads[..], &names].concat(), lines.iter().take(ROWS_MAX).map(row).collect());
    let download = Block::Line(vec![
        Cell::link(view.t("Download as CSV", "Tải về dạng CSV"), format!("/usage.csv?{}", query(account))),
        Cell::Text(
            view.t(
                "A GiB-month is one GiB stored for the whole month.",
                "Một GiB-tháng là một GiB được lưu trong cả tháng.",
            )
            .into(),
        ),
    ]);
    let facts = Block::Facts(names.into_iter().zip(sums).collect());
    let mut blocks = vec![Block::Form(form), facts, graph(view, lines, by), download, table];
    blocks.extend((lines.len() > ROWS_MAX).then(|| Block::text(&format!("1–{ROWS_MAX} / {}", lines.len()))));
    Ok((format!("{title}: {month}"), blocks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_gib_month_has_the_hours_of_its_month_and_a_name_is_no_formula() {
        let line = json!({"account": "=1+1", "bucket": "a\"b", "byte_hours": (28_u64 * 24 * 3) << 30});
        let usage = json!({"from": "2027-02-01T00:00:00Z", "to": "2027-03-01T00:00:00Z", "items": [line]});
        let text = csv(&with_gib_months(usage));
        assert!(text.ends_with(",gib_months\r\n,\"'=1+1\",\"a\"\"b\",,2164663517184,,,,,,3\r\n"), "{text}");
    }
}
