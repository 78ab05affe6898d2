//! `plinth site status`: whether the standby could take over, and what would be lost.

use super::answers::SiteStatus;
use crate::columns::table;
use crate::operator::{Operator, deadline};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::site::{SiteGap, SitePair};
use plinth_diagnostics::wording::{bytes_text, count_text, span_text};
use plinth_jobs::site::queue_gaps;
use plinth_protocol::GroupId;
use plinth_protocol::replication::{CopyQueue, Lane};
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::gaps::{Gap, GapKind};
use plinth_protocol::site::state::{SiteView, unsent_name};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Most hidden versions of one shard and bucket that `--keys` reads.
const HIDDEN_MAX: usize = 1_000_000;
/// How long the shards may take to tell their queues. A failover must not wait for one that is down.
const QUEUES_TIME_MAX: Duration = Duration::from_secs(2);

/// Reads the pair, and adds the gaps that the shards' queues show now.
///
/// The stored gaps are a few seconds old. A new difference may have arisen since: for example, the standby refuses to
/// weaken a version's lock. The shards' queues show such a difference at once, so they are read too.
async fn view(operator: &Operator, with_keys: bool) -> Result<SiteView, Error> {
    let client = &operator.client;
    client.refresh_map().await?;
    if !client.checks_site_keys() {
        return Ok(client.site(with_keys).await?);
    }
    // A key leaves the queues only after its gap has been stored. Reading the queues before the stored gaps therefore
    // misses no key.
    let queues = tokio::time::timeout(QUEUES_TIME_MAX, client.site_queues()).await;
    let mut view = client.site(with_keys).await?;
    let Some(site) = &view.site else { return Ok(view) };
    let recent = match queues {
        Ok(Ok(queues)) => recent_gaps(&queues, site.position.role.leads(), &view.state.progress.gaps),
        _ => {
            let text = "a shard has not answered, so the gaps of the last seconds may be missing: see plinth status";
            vec![Gap { is_loss: false, ..Gap::new(GapKind::Comparing, "this site", text) }]
        }
    };
    // The active site only repeats the conflicts that the standby has found, and its last report may be old.
    if !site.position.role.leads() {
        view.state.progress.gaps.retain(|gap| !gap.is(GapKind::Conflict));
    }
    view.state.own_gaps.extend(recent);
    Ok(view)
}

/// Returns the gaps that a site's queues show now, and that the `reported` ones may lack.
fn recent_gaps(queues: &[(GroupId, CopyQueue)], leads: bool, reported: &[Gap]) -> Vec<Gap> {
    let mut queues_of = BTreeMap::<&str, Vec<&(GroupId, CopyQueue)>>::new();
    for one in queues {
        queues_of.entry(&one.1.bucket).or_default().push(one);
    }
    let checks_keys = !reported.iter().any(|gap| gap.is(GapKind::Release));
    let mut gaps = Vec::new();
    for (bucket, queues) in queues_of {
        let doubted: u64 = queues.iter().map(|(_, queue)| queue.count(Lane::Doubted).versions).sum();
        if leads {
            gaps.extend(queue_gaps(bucket, &queues, checks_keys));
        } else if doubted > 0 {
            let text = format!("{doubted} of its keys may differ, and are yet to be compared");
            gaps.push(Gap::counted(GapKind::Comparing, bucket, doubted, text));
        }
    }
    gaps
}

/// Returns the cluster's pair, as it is stored and as operators see it. Fails if there is none.
pub(super) async fn paired(operator: &Operator) -> Result<(SiteRow, SitePair), Error> {
    let view = view(operator, false).await?;
    let found = view.site.clone().zip(SitePair::of(view, operator.cluster_ms()));
    found.ok_or_else(|| Error::new(ErrorCode::NotFound, "the cluster is not paired: see plinth site pair --help"))
}

/// Says what the standby lacks.
pub(super) fn losses(pair: &SitePair) -> String {
    let mut text = match pair.complete_until.zip(pair.lag_seconds) {
        Some((until, lag)) => {
            let but = if pair.gaps.iter().any(|gap| gap.is_loss) { "Except for the gaps below, it" } else { "It" };
            format!("{but} has all that was acknowledged before {until}, {} ago.\n", span_text(lag))
        }
        None => "It has no complete copy yet.\n".into(),
    };
    let versions = count_text(pair.pending_versions, "version");
    let bytes = bytes_text(pair.pending_bytes);
    text += &format!("At the last exchange, {} ago, it lacked {versions} with {bytes}", span_text(pair.silent_seconds));
    text += &format!(", and {} of {} were being copied.\n", pair.copying, count_text(pair.buckets, "bucket"));
    let row = |gap: &SiteGap| {
        let lacks = match gap.is_loss {
            true => "data",
            false if gap.kind == GapKind::Setting.name() => "setting",
            false => "-",
        };
        let count = gap.count.map_or_else(|| "-".into(), |count| count.to_string());
        vec![gap.subject.clone(), lacks.into(), gap.kind.clone(), count, gap.text.clone()]
    };
    if !pair.gaps.is_empty() {
        let rows = Vec::from_iter(pair.gaps.iter().map(row));
        text += &format!("\n{}", table(&["NOT REPLICATED", "LACKS", "KIND", "COUNT", "WHY"], &rows));
    }
    text
}

/// Lists the changes that wait, if there are any.
pub(super) fn changes(pair: &SitePair) -> String {
    let rows =
        Vec::from_iter(pair.changes.iter().map(|it| vec![it.id.to_string(), it.bucket.clone(), it.text.clone()]));
    if rows.is_empty() { String::new() } else { format!("\n{}", table(&["CHANGE", "BUCKET", "WOULD"], &rows)) }
}

fn text(pair: &SitePair) -> String {
    let role = pair.role;
    let peer = &pair.peer;
    let url = &pair.url;
    let accounts = pair.accounts.join(", ");
    let mut text = format!("This site is {role} for {accounts}. The other one is {peer}, at {url}.\n");
    text.extend(pair.error.iter().map(|error| format!("ERROR: {error}\n")));
    text += match (pair.can_take_over, pair.gaps.iter().any(|gap| gap.is_loss)) {
        (true, false) => "The standby could take over now. ",
        (true, true) => "The standby could take over now, WITH GAPS. ",
        (false, _) => "The standby is NOT READY. ",
    };
    text += &losses(pair);
    text += &changes(pair);
    if let Some(first) = pair.changes.first() {
        let reason = if matches!(first.kind, "erasure" | "shred") {
            format!(" --reason \"as at {peer}\"")
        } else {
            String::new()
        };
        text += &format!(
            "To apply the first one here: plinth site accept {} --confirm {}{reason}\n",
            first.id, first.bucket
        );
    }
    if pair.unsent_count > 0 {
        let hint = if pair.unsent.is_empty() { " To name them, add --keys." } else { "" };
        text += &format!(
            "\nUnsent commits that were hidden, and delete markers that were removed: {}.{hint}\n",
            pair.unsent_count
        );
        text.extend(pair.unsent.iter().map(|name| format!("{name:?}\n")));
    }
    text
}

/// Adds the hidden versions for which the pair's own list had no room. The shards know them all.
async fn add_hidden(operator: &Operator, pair: &mut SitePair) -> Result<(), Error> {
    let listed: BTreeSet<String> = pair.unsent.iter().cloned().collect();
    for (group, queue) in operator.client.site_queues().await? {
        if queue.count(Lane::Hidden).versions > 0 {
            let (entries, _) =
                operator.client.first_copies(group, &queue.name, Lane::Hidden, HIDDEN_MAX, deadline()).await?;
            let names = entries.iter().map(|entry| unsent_name(&queue.bucket, &entry.key, entry.version, false));
            pair.unsent.extend(names.filter(|name| !listed.contains(name)));
        }
    }
    pair.unsent_count = pair.unsent_count.max(pair.unsent.len() as u64);
    Ok(())
}

/// Shows the cluster's pair.
pub(crate) async fn show(operator: &Operator, with_keys: bool) -> Result<Report<SiteStatus>, Error> {
    let mut pair = SitePair::of(view(operator, with_keys).await?, operator.client.system_ms());
    if let Some(pair) = pair.as_mut().filter(|pair| with_keys && pair.unsent_count > 0) {
        add_hidden(operator, pair).await?;
    }
    let text = pair.as_ref().map_or_else(|| "The cluster is not paired with another site.\n".into(), text);
    Ok(Report::done(SiteStatus { pair }, text))
}
