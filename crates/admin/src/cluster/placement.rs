//! `plinth placement show`: the disks of an object's fragments, or of a placement group's slots.

use super::answers;
use crate::cluster::disks;
use crate::columns::table;
use crate::operator::Operator;
use crate::operator::look::Look;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::repair::redundancy::Question;
use plinth_diagnostics::wording::{bytes_text, disk_state_text, span_text};
use plinth_protocol::meta::{BucketsQuery, StripeHolder, StripesPlace, StripesQuery, StripesRow};
use plinth_protocol::stripe::Code;
use plinth_protocol::{DiskId, PgId, StripeId};
use plinth_state::store::row_keys;
use std::collections::{BTreeMap, BTreeSet};

/// A stripe, or a placement group.
struct Placed {
    title: String,
    /// Its identity; the fragments are still to be filled in.
    answer: answers::PlacedStripe,
    code: Code,
    /// The disk of each fragment; none while it is missing.
    holders: Vec<Option<DiskId>>,
}

/// Carries out `plinth placement show`.
pub(crate) async fn show(operator: &Operator, target: &str, limit: u32) -> Result<Report<answers::Placement>, Error> {
    let look = operator.look_confirmed().await?;
    let mut placed = match target.split_once('/') {
        Some((bucket, key)) => of_object(operator, &look, bucket, key, limit as usize).await?,
        None => vec![of_group(&look, target)?],
    };
    let more = placed.len() > limit as usize;
    placed.truncate(limit as usize);
    let used: BTreeSet<DiskId> = placed.iter().flat_map(|placed| placed.holders.iter().flatten().copied()).collect();
    let mut verified = BTreeMap::new();
    for disk in used.into_iter().filter_map(|disk| look.map.disk(disk)) {
        let details = disks::details(operator, &look, disk).await;
        verified.extend(details.map(|details| (disk.disk, details.oldest_unverified_seconds)));
    }
    let (texts, items): (Vec<String>, Vec<_>) = placed.into_iter().map(|one| describe(&look, one, &verified)).unzip();
    let text = texts.join("\n") + if more { "There are more stripes: raise --limit\n" } else { "" };
    Ok(Report::done(answers::Placement { items, more }, text))
}

fn of_group(look: &Look, number: &str) -> Result<Placed, Error> {
    let usage = |_| Error::new(ErrorCode::Invalid, "expected BUCKET/KEY, or the number of a placement group");
    let id = PgId(number.trim_start_matches("pg").parse().map_err(usage)?);
    let absent = || Error::new(ErrorCode::NotFound, format!("there is no placement group {number}"));
    let pg = look.map.pg(id).ok_or_else(absent)?;
    // A slot that is being filled does not count yet.
    let holders = pg.disks.iter().enumerate().map(|(slot, disk)| pg.is_readable(slot, |_| true).then_some(*disk));
    Ok(Placed {
        title: format!("PLACEMENT GROUP {}, {}", id.0, if pg.closed { "closed" } else { "open" }),
        answer: answers::PlacedStripe { pg: id.0, ..Default::default() },
        code: pg.code,
        holders: holders.collect(),
    })
}

/// Returns the stripes that are stored under a key, and one more than `limit` if there are.
async fn of_object(
    operator: &Operator,
    look: &Look,
    name: &str,
    key: &str,
    limit: usize,
) -> Result<Vec<Placed>, Error> {
    let query = BucketsQuery { prefix: name.into(), after: None, limit: 1, account: None };
    let found = operator.client.buckets(query).await?.buckets.into_iter().find(|row| row.name == name);
    let bucket = found.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no bucket {name}")))?.bucket;
    let (question, mut placed) = (Question::new(&look.map, BTreeSet::new()), Vec::new());
    // Operators may not read objects' rows, which can hold data. They may page through the stripes, from any place on.
    let (mut start, end) = (row_keys::object(bucket, key), row_keys::after(bucket, key));
    start.pop();
    for holder in [StripeHolder::Object, StripeHolder::Part] {
        let mut after = Some(StripesPlace { holder, row: start.clone().into(), is_in_index: false });
        while after.is_some() && placed.len() <= limit {
            let query = StripesQuery { after, from: StripeId(0), to: None, groups: Vec::new() };
            let page = operator.client.stripes_page(operator.client.group_of(bucket, key), query).await?;
            let is_own = |row: &&StripesRow| (row.holder, row.bucket, &*row.key) == (holder, bucket, key);
            placed.extend(page.rows.iter().filter(is_own).flat_map(|row| stripes_of(&question, row)));
            after = page.next.filter(|next| next.holder == holder && next.row < end);
        }
    }
    if placed.is_empty() {
        let text = format!(
            "no stripe is stored under {name}/{key}. A small object is in its row on the metadata nodes, or in a pack; one \
             that was renamed, cloned or linked has its stripes under its first name"
        );
        return Err(Error::new(ErrorCode::NotFound, text));
    }
    Ok(placed)
}

fn stripes_of(question: &Question<'_>, row: &StripesRow) -> Vec<Placed> {
    let version = row.version.map(|version| version.to_string());
    let of = version.iter().map(|id| format!(", version {id}")).chain(row.part.map(|part| format!(", part {part}")));
    let of: String = of.collect();
    let placed = row.stripes.iter().map(|stripe| Placed {
        title: format!(
            "STRIPE {}{of}, {}, placement group {}",
            stripe.stripe,
            bytes_text(stripe.payload_bytes),
            stripe.pg.0
        ),
        answer: answers::PlacedStripe {
            pg: stripe.pg.0,
            stripe: Some(stripe.stripe.to_string()),
            version: version.clone(),
            part: row.part,
            bytes: Some(stripe.payload_bytes),
            ..Default::default()
        },
        code: stripe.code,
        holders: stripe.indexes().map(|index| question.holder(stripe, index)).collect(),
    });
    placed.collect()
}

fn describe(look: &Look, placed: Placed, verified: &BTreeMap<DiskId, u64>) -> (String, answers::PlacedStripe) {
    let Placed { title, answer, code, holders } = placed;
    let (mut rows, mut fragments, mut domains) = (Vec::new(), Vec::new(), BTreeMap::<&str, i64>::new());
    let mut remaining = i64::from(code.m);
    for (index, disk) in holders.into_iter().enumerate() {
        let disk = disk.and_then(|disk| look.map.disk(disk));
        let domain = disk.and_then(|disk| look.map.node(disk.node)).map(|node| node.domain.as_str());
        let serves = disk.is_some_and(|disk| look.collected(None).disk_serves(disk));
        let state = disk.map_or("OWED", |disk| if serves { disk_state_text(disk) } else { "DOWN" });
        match domain.filter(|_| serves) {
            Some(domain) => *domains.entry(domain).or_default() += 1,
            None => remaining -= 1,
        }
        let (name, within) = (disk.map(|disk| &*disk.name), disk.and_then(|disk| verified.get(&disk.disk).copied()));
        let cells =
            [name, domain, Some(state), within.map(span_text).as_deref()].map(|cell| cell.unwrap_or("-").to_owned());
        rows.push(std::iter::once(index.to_string()).chain(cells).collect());
        let [disk, domain] = [name, domain].map(|text| text.map(str::to_owned));
        fragments.push(answers::PlacedFragment { disk, domain, state, verified_within_seconds: within });
    }
    let mut shares: Vec<i64> = domains.into_values().collect();
    shares.sort_unstable_by(|one, other| other.cmp(one));
    let lost = shares.iter().scan(0, |sum, share| {
        *sum += share;
        Some(*sum)
    });
    let domains = lost.take_while(|lost| *lost <= remaining).count();
    let bears = match remaining {
        ..0 => "CAN'T BE READ".into(),
        _ => format!("may still lose disks: {remaining}, or failure domains: {domains}"),
    };
    let answer = answers::PlacedStripe {
        code: code.to_string(),
        fragments,
        may_lose_disks: remaining,
        may_lose_domains: domains,
        ..answer
    };
    let disks = table(&["FRAGMENT", "DISK", "DOMAIN", "STATE", "VERIFIED WITHIN"], &rows);
    (format!("{title}\ncode {code}; {bears}\n{disks}"), answer)
}
