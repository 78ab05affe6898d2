//! `plinth gc condemned`: lists and restores condemned stripes, the leftovers of failed uploads that are scheduled for
//! destruction.

use super::answers;
use super::requests::RestoreCondemned;
use crate::columns::table;
use crate::jobs::control::look;
use crate::operator::{Operator, bucket_names};
use crate::report::Report;
use bytes::Bytes;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::meta::{CONDEMNED_AT_A_TIME_MAX, StripeHolder, StripesPlace, StripesQuery};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{BucketId, GroupId, HybridTime, StripeId};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A stripe that is to be destroyed.
struct Condemned {
    shard: GroupId,
    bucket: BucketId,
    key: String,
    stripe: StripeRef,
    at: HybridTime,
}

/// Reads the condemned stripes of all shards. Each has a deferred delete: nothing else is looked through.
async fn all(operator: &Operator) -> Result<Vec<Condemned>, Error> {
    look(operator).await?;
    let mut found = Vec::new();
    for shard in operator.client.each_shard() {
        let first = StripesPlace { holder: StripeHolder::Deleted, row: Bytes::new(), is_in_index: false };
        let mut query = StripesQuery { after: Some(first), from: StripeId(0), to: None, groups: Vec::new() };
        loop {
            let page = operator.client.stripes_page(shard, query.clone()).await?;
            for row in page.rows {
                let Some(at) = row.condemned else { continue };
                let (bucket, key) = (row.bucket, &row.key);
                let of_row = row.stripes.into_iter();
                found.extend(of_row.map(|stripe| Condemned { shard, bucket, key: key.clone(), stripe, at }));
            }
            match page.next {
                Some(next) => query.after = Some(next),
                None => break,
            }
        }
    }
    Ok(found)
}

/// Lists condemned stripes, the first to be destroyed first.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::CondemnedList>, Error> {
    let mut stripes = all(operator).await?;
    stripes.sort_by_key(|condemned| (condemned.at, condemned.stripe.stripe));
    let names = if stripes.is_empty() { HashMap::new() } else { bucket_names(operator).await? };
    let (mut rows, mut items) = (Vec::new(), Vec::new());
    for Condemned { bucket, key, stripe, at, .. } in &stripes {
        // A bucket that was deleted has no name any more.
        let bucket = names.get(bucket).cloned().unwrap_or_else(|| bucket.to_string());
        let (id, at, bytes) = (stripe.stripe.to_string(), Time::from(*at), stripe.object_bytes());
        rows.push(vec![id.clone(), bytes_text(bytes), at.to_string(), bucket.clone(), key.clone()]);
        items.push(answers::CondemnedStripe { stripe: id, bucket, key: key.clone(), bytes, destroyed_after: at });
    }
    let text = match rows.is_empty() {
        true => "nothing is condemned\n".into(),
        false => table(&["STRIPE", "BYTES", "DESTROYED AFTER", "BUCKET", "KEY"], &rows),
    };
    Ok(Report::done(answers::CondemnedList { items }, text))
}

/// Chooses the condemned stripes that are to be kept: those that are named, or all. Fails where one is not condemned.
fn choose(condemned: Vec<Condemned>, wanted: Option<&[StripeId]>) -> Result<Vec<Condemned>, Error> {
    let Some(wanted) = wanted else { return Ok(condemned) };
    let wanted: BTreeSet<StripeId> = wanted.iter().copied().collect();
    let known: BTreeSet<StripeId> = condemned.iter().map(|condemned| condemned.stripe.stripe).collect();
    match wanted.difference(&known).next() {
        Some(stripe) => {
            Err(Error::new(ErrorCode::NotFound, format!("{stripe} is not condemned; see plinth gc condemned")))
        }
        None => Ok(condemned.into_iter().filter(|condemned| wanted.contains(&condemned.stripe.stripe)).collect()),
    }
}

/// Takes condemned stripes back, or none where one that is named is not condemned.
pub(crate) async fn restore(
    operator: &Operator,
    request: &RestoreCondemned,
) -> Result<Report<answers::CondemnedChange>, Error> {
    let chosen = choose(all(operator).await?, (!request.all).then_some(&request.stripes[..]))?;
    let now = operator.client.now();
    let late = chosen.iter().filter(|condemned| condemned.at <= now).count();
    let mut of_shards: BTreeMap<GroupId, Vec<StripeId>> = BTreeMap::new();
    for condemned in &chosen {
        of_shards.entry(condemned.shard).or_default().push(condemned.stripe.stripe);
    }
    let mut restored = 0;
    for (shard, stripes) in of_shards {
        for some in stripes.chunks(CONDEMNED_AT_A_TIME_MAX) {
            restored += operator.client.restore(shard, some.to_vec()).await?;
        }
    }
    let text = restored_text(restored, chosen.len() as u64, late);
    Ok(Report::done(answers::CondemnedChange { restored, late }, text))
}

/// Says how many stripes are kept of those that were to be, and how many of these were already due.
fn restored_text(restored: u64, chosen: u64, late: usize) -> String {
    let mut text = format!(
        "{restored} stripes are kept until a census condemns them again; to keep them for longer: plinth gc pause\n"
    );
    if restored < chosen {
        text += &format!("{} have been destroyed or taken back meanwhile\n", chosen - restored);
    }
    if late > 0 {
        text += &format!("{late} were due already: some of their fragments may be gone\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::stripe::Code;
    use plinth_protocol::{PgId, WriterId};

    fn condemned(sequence: u64) -> Condemned {
        let stripe = StripeRef {
            stripe: StripeId::new(WriterId(1), sequence, 0),
            pg: PgId(0),
            generation: 1,
            code: Code::new(1, 0),
            payload_bytes: 9,
            fragment_payload_bytes: 9,
            missing: None,
            plain_bytes: None,
            sealing: None,
            pack_offset: None,
            skipped: None,
            is_narrow: false,
            away: None,
        };
        Condemned { shard: GroupId(1), bucket: BucketId(1), key: "k".into(), stripe, at: HybridTime(1) }
    }

    #[test]
    fn all_that_are_named_are_kept_or_none() {
        let all = || (1..=3).map(condemned).collect::<Vec<_>>();
        let id = |sequence| StripeId::new(WriterId(1), sequence, 0);
        let chosen = |wanted: Option<&[StripeId]>| {
            choose(all(), wanted).map(|chosen| chosen.iter().map(|one| one.stripe.stripe).collect::<Vec<_>>()).ok()
        };
        assert_eq!(chosen(None), Some(vec![id(1), id(2), id(3)]));
        assert_eq!(chosen(Some(&[id(3), id(1), id(3)])), Some(vec![id(1), id(3)]), "each once");
        assert_eq!(chosen(Some(&[id(1), id(4)])), None);
    }

    #[test]
    fn a_request_that_came_late_is_told() {
        assert_eq!(restored_text(2, 2, 0).lines().count(), 1);
        let text = restored_text(1, 3, 1);
        assert!(text.contains("\n2 have been destroyed") && text.contains("\n1 were due already"), "{text}");
    }
}
