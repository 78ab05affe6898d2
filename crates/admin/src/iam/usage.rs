//! `plinth usage`: what each account, bucket and storage class has stored and served in a month.

use crate::columns::table;
use crate::iam::calls::{self, invalid, not_found};
use crate::operator::Operator;
use crate::report::Report;
use clap::{Args, ValueEnum};
use plinth_client::{Grain, Month};
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::Error;
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::usage::{self, HOUR_MS, UsageKey};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

plinth_diagnostics::kinds!(Usage);

/// The fields of a line, in the order of the columns of CSV.
pub const USAGE_COLUMNS: [&str; 10] =
    ["period", "account", "bucket", "class", "byte_hours", "requests", "reads", "writes", "bytes_in", "bytes_out"];

/// What has a line, for each storage class.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Detail {
    /// Each account.
    Account,
    /// Each bucket.
    #[default]
    Bucket,
    /// Each bucket and day.
    Day,
    /// Each bucket and hour.
    Hour,
}

impl std::str::FromStr for Detail {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        ValueEnum::from_str(text, true).map_err(|_| "expected account, bucket, day or hour")
    }
}

/// The request of `plinth usage`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowUsage {
    /// Such as 2027-01. Without it, the present month.
    #[arg(long)]
    pub month: Option<String>,
    /// Only this account.
    #[arg(long)]
    pub account: Option<String>,
    /// How the usage is grouped. Each group has a line for each storage class.
    #[arg(long, value_enum, default_value_t)]
    pub by: Detail,
    /// Months and days begin at midnight in the zone that is so many hours ahead of UTC: 7 for Viet Nam.
    #[arg(long, value_name = "HOURS", default_value_t = 0, allow_negative_numbers = true)]
    pub utc_offset: i8,
}

/// The usage of a month.
#[derive(Serialize, JsonSchema)]
pub struct Usage {
    /// Such as 2027-01.
    pub month: String,
    /// Its beginning.
    pub from: Time,
    /// The beginning of the next month.
    pub to: Time,
    /// By account, bucket, class and period.
    pub items: Vec<UsageLine>,
}

/// The usage of one period.
#[derive(Serialize, JsonSchema)]
pub struct UsageLine {
    /// A month, a day, or an hour such as 2027-01-31T23, in the zone that was asked for.
    pub period: String,
    /// The bucket's owner; without a bucket, the sender.
    pub account: String,
    /// Null in the sum of an account, and for requests without an existing bucket.
    pub bucket: Option<String>,
    /// The storage class.
    pub class: String,
    /// Stored bytes times hours.
    pub byte_hours: f64,
    /// Reads and writes together.
    pub requests: u64,
    /// Requests with GET or HEAD.
    pub reads: u64,
    /// All other requests.
    pub writes: u64,
    /// Bytes of the requests' bodies.
    pub bytes_in: u64,
    /// Bytes of the answers' bodies.
    pub bytes_out: u64,
}

/// Carries out `plinth usage`.
pub(crate) async fn run(operator: &Operator, args: &ShowUsage) -> Result<Report<Usage>, Error> {
    let month = Month::read(args.month.as_deref(), args.utc_offset, operator.cluster_ms()).map_err(invalid)?;
    if let Some(name) = &args.account {
        // A deleted account still has its usage.
        calls::read(operator).await?.account(name).ok_or_else(|| not_found("account", name))?;
    }
    let (grain, form) = match args.by {
        Detail::Account | Detail::Bucket => (Grain::Month, "YYYY-MM"),
        Detail::Day => (Grain::Day, "YYYY-MM-DD"),
        Detail::Hour => (Grain::Hour, "YYYY-MM-DDThh"),
    };
    let mut lines = BTreeMap::<_, usage::Usage>::new();
    for ((key, hour), used) in operator.client.usage(&month, args.account.as_deref(), grain).await? {
        let key = if args.by == Detail::Account { UsageKey { bucket: String::new(), ..key } } else { key };
        lines.entry((key, hour)).or_default().add(&used);
    }
    let items = Vec::from_iter(lines.into_iter().map(|((key, hour), used)| {
        UsageLine {
            period: Time(hour.saturating_add_signed(args.utc_offset.into()) * HOUR_MS)
                .to_string()
                .chars()
                .take(form.len())
                .collect(),
            account: key.account,
            bucket: Some(key.bucket).filter(|name| !name.is_empty()),
            class: key.class.name().into(),
            byte_hours: used.byte_hours(),
            requests: used.reads.saturating_add(used.writes),
            reads: used.reads,
            writes: used.writes,
            bytes_in: used.bytes_in,
            bytes_out: used.bytes_out,
        }
    }));
    let cells = |it: &UsageLine| {
        let names = [&*it.period, &it.account, it.bucket.as_deref().unwrap_or("-"), &it.class].map(String::from);
        let stored = format!("{}·h", bytes_text(it.byte_hours as u64));
        let figures =
            [stored, it.reads.to_string(), it.writes.to_string(), bytes_text(it.bytes_in), bytes_text(it.bytes_out)];
        names.into_iter().chain(figures).collect()
    };
    let heads = ["PERIOD", "ACCOUNT", "BUCKET", "CLASS", "STORED", "READS", "WRITES", "IN", "OUT"];
    let text = table(&heads, &Vec::from_iter(items.iter().map(cells)));
    let [from, to] = [month.hours.start, month.hours.end].map(|hour| Time(hour * HOUR_MS));
    Ok(Report::done(Usage { month: month.name, from, to, items }, text))
}
