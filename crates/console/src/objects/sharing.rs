//! The shares and the usage of an access key's account, as the gateway's IAM API shows them to that key.

use super::{Objects, with_given};
use crate::refusal::Refusal;
use plinth_admin::iam::usage::{Usage, UsageLine};
use plinth_admin::sharing::answers::{Share, ShareList};
use plinth_diagnostics::answer::Time;
use plinth_remote::xml::Element;
use plinth_remote::{Request, parse_date};

/// Shares in one answer of the gateway.
const PAGE_SHARES_MAX: &str = "1000";

pub(super) fn text(of: &Element, name: &str) -> String {
    of.text_of(name).unwrap_or_default().into()
}

pub(super) fn time(of: &Element, name: &str) -> Option<Time> {
    parse_date(of.text_of(name)?).map(Time)
}

fn number<T: std::str::FromStr>(of: &Element, name: &str) -> Option<T> {
    of.text_of(name)?.parse().ok()
}

pub(super) fn unreadable() -> Refusal {
    Refusal::unavailable("the gateway's answer can't be read")
}

fn share(it: &Element) -> Option<Share> {
    Some(Share {
        id: text(it, "ShareId"),
        state: text(it, "State"),
        owner: text(it, "Owner"),
        bucket: text(it, "Bucket"),
        prefix: text(it, "Prefix"),
        receiver: text(it, "Receiver"),
        purpose: text(it, "Purpose"),
        legal_basis: text(it, "LegalBasis"),
        created: time(it, "CreateDate")?,
        until: time(it, "Until")?,
        ended: time(it, "EndDate"),
        requests: number(it, "Requests")?,
        bytes: number(it, "Bytes")?,
        last_used: time(it, "LastUsedDate"),
    })
}

fn usage(result: &Element) -> Option<Usage> {
    let line = |it: &Element| {
        let (reads, writes): (u64, u64) = (number(it, "Reads")?, number(it, "Writes")?);
        Some(UsageLine {
            period: text(result, "Month"),
            account: text(result, "Account"),
            bucket: it.text_of("Bucket").map(Into::into),
            class: text(it, "StorageClass"),
            byte_hours: number(it, "ByteHours")?,
            requests: reads.saturating_add(writes),
            reads,
            writes,
            bytes_in: number(it, "BytesIn")?,
            bytes_out: number(it, "BytesOut")?,
        })
    };
    let items = result.child("Usage")?.all("member").map(line).collect::<Option<_>>()?;
    Some(Usage { month: text(result, "Month"), from: time(result, "From")?, to: time(result, "To")?, items })
}

impl Objects {
    /// Lists the shares that the account has given or got.
    pub async fn shares(&self) -> Result<ShareList, Refusal> {
        let (mut items, mut marker) = (Vec::new(), String::new());
        loop {
            let request = with_given(Request::iam("ListShares"), &[("MaxItems", PAGE_SHARES_MAX), ("Marker", &marker)]);
            let answer = self.document(request, "ListSharesResponse").await?;
            let result = answer.child("ListSharesResult").ok_or_else(unreadable)?;
            for member in result.all("Shares").flat_map(|list| list.all("member")) {
                items.push(share(member).ok_or_else(unreadable)?);
            }
            match text(result, "Marker") {
                next if next > marker => marker = next,
                _ => return Ok(ShareList::new(items)),
            }
        }
    }

    /// Returns the account's usage of a month.
    pub async fn usage(&self, month: &str, utc_offset: &str) -> Result<Usage, Refusal> {
        let request = with_given(Request::iam("GetAccountUsage"), &[("Month", month), ("UtcOffset", utc_offset)]);
        let answer = self.document(request, "GetAccountUsageResponse").await?;
        answer.child("GetAccountUsageResult").and_then(usage).ok_or_else(unreadable)
    }
}
