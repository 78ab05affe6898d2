//! The console's page about what an account uses, and its limits.

use super::cluster::table_or;
use super::context::{Content, View, items};
use super::tenants::tabs;
use crate::page::{Block, Cell, Field, Form, bytes_text, plain};
use serde_json::Value;

/// Shows a figure of a quota with its limit, and marks it once that is reached.
fn used(quota: &Value, figure: &str) -> Cell {
    let (used, limit) = (&quota[figure], &quota[format!("{figure}_max")]);
    let text = |value: &Value| value.as_f64().filter(|_| figure == "bytes").map_or_else(|| plain(value), bytes_text);
    match limit.as_u64() {
        Some(most) => Cell::marked(format!("{} / {}", text(used), text(limit)), "bad", used.as_u64() >= Some(most)),
        None => Cell::Text(text(used)),
    }
}

/// The quotas of an account and of its buckets.
pub async fn page(view: &View) -> Content {
    let own = [("account", view.get("account"))];
    let (quota, all) = (view.ask("quota", &own).await?, view.ask("quotas", &[]).await?);
    let (size, objects) = (view.t("Size", "Dung lượng"), view.t("Objects", "Đối tượng"));
    let (buckets, requests) =
        (view.t("Buckets", "Bucket"), view.t("Maximum requests per second", "Số yêu cầu tối đa mỗi giây"));
    let bandwidth = view.t("Maximum bytes per second", "Số byte tối đa mỗi giây");
    let facts = vec![
        (size, used(&quota, "bytes")),
        (objects, used(&quota, "objects")),
        (buckets, used(&quota, "buckets")),
        (requests, Cell::of(&quota["requests_per_second"])),
        (bandwidth, Cell::bytes(&quota["bytes_per_second"])),
    ];
    let mut blocks = vec![tabs(view), Block::Facts(facts)];
    let waits = view.t("A change has not reached every shard yet.", "Thay đổi chưa đến được mọi phân mảnh.");
    blocks.extend((quota["in_force"] == false).then(|| Block::Line(vec![Cell::Marked(waits.into(), "warn")])));
    blocks.push(Block::text(view.t(
        "Write a size as 500GiB, and none for no limit. An empty field changes nothing. Rates apply to each gateway.",
        "Ghi dung lượng dạng 500GiB, ghi none để bỏ giới hạn. Ô trống không thay đổi gì. Tốc độ áp dụng cho từng gateway.",
    )));
    let form =
        |button, fields: Vec<Field>| view.form("set_quota", button, &own).map(|it| Block::Form(Form { fields, ..it }));
    let limits = [
        ("bytes", size),
        ("objects", objects),
        ("buckets", buckets),
        ("requests_per_second", requests),
        ("bytes_per_second", bandwidth),
    ];
    let fields = |count| limits.into_iter().take(count).map(|(name, label)| Field::optional(name, label));
    blocks
        .extend(form(view.t("Set the account's limits", "Đặt giới hạn của tài khoản"), fields(limits.len()).collect()));

    let of_buckets = items(&all["items"]).iter().filter(|it| it["account"] == own[0].1 && !it["bucket"].is_null());
    let rows = of_buckets.map(|it| vec![Cell::of(&it["bucket"]), used(it, "bytes"), used(it, "objects")]);
    let heading = view.t("Quotas of buckets", "Hạn mức của bucket");
    let empty = view.t("No bucket has a quota of its own.", "Chưa bucket nào có hạn mức riêng.");
    blocks.extend([Block::Heading(heading), table_or(empty, heading, vec!["Bucket", size, objects], rows.collect())]);
    let fields = std::iter::once(Field::required("bucket", "Bucket")).chain(fields(2));
    blocks.extend(form(view.t("Set the bucket's limits", "Đặt giới hạn của bucket"), fields.collect()));
    Ok((format!("{}: {}", view.t("Usage and quotas", "Mức sử dụng và hạn mức"), own[0].1), blocks))
}
