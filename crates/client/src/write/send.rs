//! Sends the fragments of a stripe to their disks in parallel, and returns once the write quorum has acknowledged.

use crate::client::Client;
use crate::cluster::view::{ClusterView, Location};
use crate::keys::sealing::DataKey;
use crate::rewrites::attempts::Attempts;
use crate::write::filling::ClosedStripe;
use crate::write::skipping::{depends_on_one_rack, slots_to_skip};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use plinth_env::{InjectedFault, RarePath, injected, reached};
use plinth_protocol::cluster::map::{Feature, PlacementGroup};
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::keys::encryption::{Envelope, KekVersion};
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::{FragmentHeader, Owner, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, Failure, FailureKind, PgId};
use std::sync::Arc;
use tokio::time::Instant;

/// How often a stripe is sent. Each try goes to another placement group, unless it can skip the unreachable disks of the last.
const STRIPE_TRIES_MAX: usize = 4;

/// How many fragments must be durable before a stripe of `data` data and `parity` parity fragments
/// is answered: all, or all but one where then still one more than `data` are.
fn quorum(data: usize, parity: usize) -> usize {
    if parity >= 2 { data + parity - 1 } else { data + parity }
}

/// Says of a stripe what its last disk said, in words that hold for the object.
fn about_the_cluster(failure: Failure) -> Failure {
    match failure.kind {
        FailureKind::Full | FailureKind::Busy | FailureKind::Unavailable => failure,
        _ => Failure { kind: FailureKind::Unavailable, ..failure },
    }
}

/// Most bytes of keys in the header of a fragment. Only a long context of SSE-KMS makes more.
const LABEL_BYTES_MAX: usize = 1400;

/// What a scan of the disks needs to know beside the owner of a stripe.
#[derive(Clone, Default)]
pub(crate) struct Label {
    pub(crate) envelope: Option<Box<Envelope>>,
    pub(crate) kek: Option<Box<KekVersion>>,
    pub(crate) is_compressed: bool,
    /// When the bytes were first written, if they are only written anew now. A scan orders the writes of a key by this time.
    pub(crate) made: Option<u64>,
}

/// The pool of a stripe, and what its fragments say of it.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) io_class: IoClass,
    pub(crate) pool: PoolId,
    pub(crate) owner: Owner,
    pub(crate) label: Label,
    /// The stripe may be split into narrow ones.
    pub(crate) may_narrow: bool,
    pub(crate) attempts: Option<Arc<Attempts>>,
}

impl Label {
    /// Returns the label of a write; without its keys if they don't fit. A scan can't open SSE-C, and its envelope would let
    /// the thief of a disk try passwords.
    pub(crate) fn new(key: Option<&DataKey>, is_compressed: bool) -> Label {
        let key = key.filter(|key| key.envelope().customer.is_none());
        let keys = key.and_then(|key| Some((Box::new(key.envelope().clone()), Box::new(key.kek()?.clone()))));
        let fits = |(envelope, kek): &(Box<Envelope>, Box<KekVersion>)| {
            envelope.to_wire().len() + kek.to_wire().len() <= LABEL_BYTES_MAX
        };
        let (envelope, kek) = keys.filter(fits).unzip();
        Label { envelope, kek, is_compressed, made: None }
    }
}

/// The durable stripes that hold the bytes of one closed stripe. There are several if it was split into narrow ones.
pub(crate) struct Sent {
    first: StripeRef,
    rest: Vec<StripeRef>,
}

impl IntoIterator for Sent {
    type Item = StripeRef;
    type IntoIter = std::iter::Chain<std::iter::Once<StripeRef>, std::vec::IntoIter<StripeRef>>;

    fn into_iter(self) -> Self::IntoIter {
        std::iter::once(self.first).chain(self.rest)
    }
}

/// What the tries of a stripe have found out.
#[derive(Clone, Default)]
struct Tries {
    count: usize,
    /// The disks that have failed.
    shunned: Vec<DiskId>,
    /// The group whose unreachable disks are known. The next try stays in it, if it can skip them.
    probed: Option<PgId>,
}

/// Where one try sends a stripe.
#[derive(Clone, Copy)]
struct Target<'a> {
    view: &'a ClusterView,
    pg: &'a PlacementGroup,
    skipped: Option<u32>,
}

impl Target<'_> {
    fn data_count_max(&self) -> usize {
        usize::from(self.pg.code.k) - self.skipped.map_or(0, u32::count_ones) as usize
    }
}

fn unavailable(text: impl Into<String>) -> Failure {
    Failure::new(FailureKind::Unavailable, text.into())
}

impl Client {
    /// Makes a stripe durable; returns how a row refers to it. Fails with `Full`, `Busy` or
    /// `Unavailable`: what else a disk may answer says nothing about the object.
    pub(crate) async fn send_stripe(&self, closed: ClosedStripe, label: Destination) -> Result<Sent, Failure> {
        let sent = std::pin::pin!(self.send_until_durable(closed, &label, Tries::default()));
        self.unless_cut_off(crate::route::majority::STRIPE_PATIENCE, FailureKind::Unavailable, sent).await
    }

    async fn send_until_durable(
        &self,
        mut closed: ClosedStripe,
        label: &Destination,
        mut tries: Tries,
    ) -> Result<Sent, Failure> {
        loop {
            let view = self.view();
            let pg = self.choose_group(&view, label.pool, &tries);
            let pg = pg.ok_or_else(|| unavailable(format!("no placement group of code {}", closed.code)))?;
            if pg.code != closed.code {
                return Err(unavailable("the cluster's code changed while the stripe was made"));
            }
            let mut target = Target { view: &view, pg, skipped: slots_to_skip(&view, pg) };
            let must_split = closed.data_count() > target.data_count_max();
            if target.skipped.is_some() && (must_split && !label.may_narrow || !Box::pin(self.may_skip_slots()).await) {
                target.skipped = None;
            } else if must_split {
                let tries = Tries { probed: Some(pg.pg), ..tries };
                return self.send_narrow(closed, label, target.data_count_max(), tries).await;
            }
            tries.count += 1;
            let failure = match self.try_stripe(&closed, label, target, &mut tries).await {
                Ok(first) => {
                    self.inner.counters.stripes_written.add(1);
                    self.inner.counters.bytes_written.add(closed.payload_bytes);
                    return Ok(Sent { first, rest: Vec::new() });
                }
                Err(failure) if tries.count == STRIPE_TRIES_MAX => return Err(about_the_cluster(failure)),
                Err(failure) => failure,
            };
            tracing::info!(stripe = %closed.stripe, %failure, "stripe not durable: sent again elsewhere");
            self.inner.counters.stripes_resent.add(1);
            if pg.code.skips(2) && view.map.has(Feature::NarrowStripes) {
                Box::pin(self.probe_group(&view, pg)).await;
                // After two groups have failed, a rack is probably down. Then every other group has unreachable disks too, which
                // are not known yet.
                if tries.count >= 2 {
                    tries.probed = Some(pg.pg);
                }
            }
            // A new id: of the first one, any subset of fragments may exist.
            let stripe = self.new_stripe_id().await?;
            closed = closed.renamed(stripe, &self.inner.pool);
        }
    }

    fn choose_group<'a>(&self, view: &'a ClusterView, pool: PoolId, tries: &Tries) -> Option<&'a PlacementGroup> {
        let probed = tries.probed.and_then(|pg| view.map.pg(pg));
        probed
            .filter(|pg| view.map.is_open(pg) && slots_to_skip(view, pg).is_some())
            .or_else(|| view.choose_pg(pool, &self.inner.rng, self.inner.uptime.ms(), &tries.shunned))
    }

    /// Splits a stripe between its fragments, and sends the pieces. They go one after another, because the write's share of
    /// memory has room for one stripe only.
    fn send_narrow<'a>(
        &'a self,
        closed: ClosedStripe,
        label: &'a Destination,
        data_count_max: usize,
        tries: Tries,
    ) -> BoxFuture<'a, Result<Sent, Failure>> {
        Box::pin(async move {
            let mut label = label.clone();
            let mut stripes = Vec::new();
            for first in (0..closed.data_count()).step_by(data_count_max) {
                let fragments = first..closed.data_count().min(first + data_count_max);
                let piece = closed.piece(fragments, self.new_stripe_id().await?, &self.inner.pool)?;
                let bytes = piece.payload_bytes;
                stripes.extend(self.send_until_durable(piece, &label, tries.clone()).await?);
                label.owner.offset += bytes;
            }
            reached(RarePath::StripeNarrowed);
            Ok(Sent { first: stripes.remove(0), rest: stripes })
        })
    }

    /// Sends a stripe to one placement group. On failure `tries` has the disks that failed.
    async fn try_stripe(
        &self,
        closed: &ClosedStripe,
        Destination { io_class, owner, label, attempts, .. }: &Destination,
        Target { view, pg, skipped }: Target<'_>,
        tries: &mut Tries,
    ) -> Result<StripeRef, Failure> {
        let mut reference = StripeRef {
            stripe: closed.stripe,
            pg: pg.pg,
            generation: pg.generation,
            code: closed.code,
            payload_bytes: closed.payload_bytes,
            fragment_payload_bytes: closed.fragment_payload_bytes,
            missing: None,
            plain_bytes: None,
            sealing: closed.sealing,
            pack_offset: None,
            away: None,
            skipped,
            is_narrow: closed.is_narrow,
        };
        let none = || unavailable(format!("no placement group of code {}", closed.code));
        let locations: Vec<Arc<Location>> = (closed.fragments.iter())
            .map(|(index, _)| view.location(pg.disks[reference.slot(*index)]).cloned().ok_or_else(none))
            .collect::<Result<_, _>>()?;
        let quorum = quorum(closed.data_count(), usize::from(closed.code.m));
        if locations.iter().filter(|location| location.readable).count() < quorum {
            // Nothing is sent, because the fragments would only become orphans. The disks may be back by a newer map.
            Box::pin(self.refresh_old_map()).await.ok();
            return Err(unavailable(format!("too many disks are down for the code {}", closed.code)));
        }
        self.refuse_narrow_on_full(closed, &locations, 0, tries)?;
        attempts.iter().for_each(|attempts| attempts.note(owner, &reference));
        let spared = self.spared(&locations, locations.len() - quorum);
        let made = label.made.unwrap_or_else(|| self.made());
        let puts: FuturesUnordered<_> = (closed.fragments.iter().zip(&locations).enumerate())
            .filter(|(position, _)| spared >> position & 1 == 0)
            .map(|(position, ((index, frames), location))| {
                let header = FragmentHeader {
                    fragment: reference.fragment(*index),
                    stripe: reference.clone(),
                    owner: Some(owner.clone()),
                    kek: label.kek.clone(),
                    made,
                    envelope: label.envelope.clone(),
                    is_compressed: label.is_compressed,
                };
                let put = self.put_fragment(location, *io_class, header, frames.clone());
                async move { (position, put.await) }
            })
            .collect();
        let durable = self.await_quorum(puts, quorum, &locations, spared, &mut tries.shunned).await?;
        self.refuse_narrow_on_full(closed, &locations, durable, tries)?;
        let lacking = (0..closed.fragments.len()).filter(|position| durable >> position & 1 == 0);
        let missing = lacking.fold(0u32, |bits, position| bits | 1 << closed.fragments[position].0);
        reference.missing = (missing != 0).then_some(missing);
        if missing != 0 && tries.count < STRIPE_TRIES_MAX && depends_on_one_rack(view, pg, &reference) {
            Box::pin(self.probe_group(view, pg)).await;
            if slots_to_skip(view, pg).is_some_and(|slots| Some(slots) != skipped) && self.may_skip_slots().await {
                tries.probed = Some(pg.pg);
                return Err(unavailable("the stripe would not survive the loss of a second rack"));
            }
        }
        Ok(reference)
    }

    /// Fails if a narrow stripe lacks a fragment whose disk is full. Repair would write that fragment into the disk's reserve,
    /// which widening needs after the outage. `durable` has the positions that are stored, as bits.
    fn refuse_narrow_on_full(
        &self,
        closed: &ClosedStripe,
        locations: &[Arc<Location>],
        durable: u32,
        tries: &mut Tries,
    ) -> Result<(), Failure> {
        if !closed.is_narrow {
            return Ok(());
        }
        let now_ms = self.inner.uptime.ms();
        let mut lacking = locations.iter().enumerate().filter(|(position, _)| durable >> position & 1 == 0);
        let Some((_, full)) = lacking.find(|(_, location)| location.health.was_full(now_ms)) else { return Ok(()) };
        tries.shunned.push(full.disk);
        tries.probed = None;
        Err(Failure::new(FailureKind::Full, "a disk has no room for a narrow stripe"))
    }

    /// Returns the positions, as bits, whose disks get no fragment: known not to answer, and no more of them than the
    /// quorum can do without. Their fragments stay missing; nobody waits for these disks.
    fn spared(&self, locations: &[Arc<Location>], most: usize) -> u32 {
        let now_ms = self.inner.uptime.ms();
        let bad = |location: &Location| !location.readable || !location.health.takes_stripes(now_ms);
        let spared = locations.iter().enumerate().filter(|(_, location)| bad(location));
        let spared = spared.fold(0u32, |bits, (position, _)| bits | 1 << position);
        // Where the quorum needs one of them, each gets its chance.
        if spared.count_ones() as usize <= most { spared } else { 0 }
    }

    /// Waits until the stripe can be answered; `spared` are the positions that were not sent. Returns the positions that are durable as bits.
    async fn await_quorum<F>(
        &self,
        mut puts: FuturesUnordered<F>,
        quorum: usize,
        locations: &[Arc<Location>],
        spared: u32,
        shunned: &mut Vec<DiskId>,
    ) -> Result<u32, Failure>
    where
        F: Future<Output = (usize, Result<(), Failure>)>,
    {
        let started = Instant::now();
        let patience = self.patience(locations.iter().map(|it| it.class).max().expect("a stripe has fragments"));
        let hedge = tokio::time::sleep_until(started + patience.write_hedge());
        // If no disk at all has answered by then, the whole cluster is slow, and more writes would make it slower.
        let stall = tokio::time::sleep_until(started + patience.write_stall());
        tokio::pin!(hedge, stall);
        let (mut stall_due, mut stalled) = (true, false);
        let (mut durable, mut hedged, mut failed) = (0u32, false, spared.count_ones() as usize);
        let mut last_failure = None;
        loop {
            let count = durable.count_ones() as usize;
            if count + failed == locations.len() && count >= quorum {
                self.inner.counters.quorums_short.add(u64::from(failed > 0));
                return Ok(durable);
            }
            if hedged && count >= quorum {
                self.inner.counters.quorums_hedged.add(1);
                reached(RarePath::WriteHedged);
                self.strike_slow(locations, durable | spared);
                return Ok(if injected(InjectedFault::CountFragmentsUnderWay) { u32::MAX } else { durable });
            }
            if stalled {
                shunned.extend(self.strike_slow(locations, durable | spared));
                return Err(Failure::new(FailureKind::Unavailable, "several disks are silent"));
            }
            if locations.len() - failed < quorum {
                return Err(last_failure.expect("something failed, else all can still become durable"));
            }
            tokio::select! {
                biased;
                Some((position, outcome)) = puts.next() => match outcome {
                    Ok(()) => {
                        patience.writes.note(started.elapsed());
                        durable |= 1 << position;
                    }
                    Err(failure) => {
                        failed += 1;
                        shunned.push(locations[position].disk);
                        last_failure = Some(failure);
                    }
                },
                () = &mut hedge, if !hedged => hedged = true,
                () = &mut stall, if stall_due => (stall_due, stalled) = (false, durable != 0),
            }
        }
    }

    /// Gives a strike to the disks whose fragment was waited for in vain; returns them.
    fn strike_slow(&self, locations: &[Arc<Location>], excused: u32) -> Vec<DiskId> {
        let slow = locations.iter().enumerate().filter(|(position, _)| excused >> position & 1 == 0);
        let struck = slow.map(|(_, location)| {
            self.strike(location);
            location.health.streak.describe(true, false);
            location.disk
        });
        struck.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_all_but_one_and_never_below_one_more_than_the_data() {
        assert_eq!((quorum(1, 0), quorum(1, 1), quorum(2, 1)), (1, 2, 3));
        assert_eq!((quorum(1, 2), quorum(3, 2), quorum(1, 4), quorum(8, 3)), (2, 4, 4, 10));
    }
}
