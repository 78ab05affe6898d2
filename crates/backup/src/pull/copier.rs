//! Copies what rows name into a repository: stripes, many at a time within a budget of bytes, and versions of KEKs.

use super::cuts::row_bytes;
use super::outcome::{Progress, PullError};
use crate::contents::{BlobId, Contents, KekName};
use crate::repository::{KekOwner, Manifest, Writer};
use bytes::Bytes;
use plinth_client::{Client, KEK_DESTROYED};
use plinth_meta::state::keys::registry;
use plinth_meta::state::{Family, StateError, rows};
use plinth_protocol::archive::RowChange;
use plinth_protocol::encryption::{KekRing, KekScope};
use plinth_protocol::iam::DirectoryRow;
use plinth_protocol::map::{ClusterMap, State};
use plinth_protocol::meta::AccessKeyRow;
use plinth_protocol::object::{ObjectBody, PartRow};
use plinth_protocol::secrets::split_version;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{Failure, FailureKind, HybridTime, StripeId};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Bytes of the stripes that are being read, or wait for the repository. One stripe may be larger.
const BYTES_UNDER_WAY_MAX: u64 = 32 << 20;
/// What the smallest stripe counts as.
const STRIPE_BYTES_MIN: u64 = 256 << 10;
/// Most stripes that a backup notes as unreadable. With more, it fails.
const UNREADABLE_MAX: usize = 100_000;
/// How long a stripe or a KEK is tried again: longer than the restart of a node.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// Pause between two tries.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How far the rate limit may be ahead or behind before it matters: timers are coarse.
const PACE_SLACK: Duration = Duration::from_millis(20);

/// What a row needs beside itself.
#[derive(Default)]
struct Named {
    stripes: Vec<StripeRef>,
    keks: Vec<KekName>,
    owner: KekOwner,
}

fn named(row: &RowChange) -> Result<Named, StateError> {
    let (Some(&family), Some(value)) = (Family::ALL.get(usize::from(row.family)), &row.value) else {
        return Ok(Named::default());
    };
    let (mut named, mut secrets) = (Named::default(), Vec::new());
    match (family, row.key.first().copied()) {
        (Family::Bodies, _) => named.stripes = rows::decode::<ObjectBody>(family, value)?.body.stripes().to_vec(),
        (Family::Parts, _) => named.stripes = rows::decode::<PartRow>(family, value)?.body.stripes().to_vec(),
        (Family::Registry, Some(registry::KEK_RING)) => {
            let KekRing { scope, versions, condemned, account, bucket, .. } = rows::decode(family, value)?;
            named.owner = KekOwner { account, bucket };
            let numbers = versions.iter().map(|version| version.number).filter(|number| Some(*number) >= condemned);
            named.keks = numbers.map(|number| KekName { scope, number }).collect();
        }
        (Family::Registry, Some(registry::DIRECTORY_ROW)) => {
            secrets = rows::decode::<DirectoryRow>(family, value)?.entity.map(|it| it.secrets()).unwrap_or_default();
        }
        (Family::Registry, Some(registry::ACCESS_KEY)) => {
            secrets.push(rows::decode::<AccessKeyRow>(family, value)?.wrapped_secret);
        }
        _ => {}
    }
    // No ring has version 0.
    if secrets.iter().any(|secret| split_version(secret).0 == 0) {
        named.keks.push(KekName { scope: KekScope::Secrets, number: 0 });
    }
    Ok(named)
}

/// Returns whether waiting would not help a read that has failed so: every disk has answered, or was given up.
fn is_lost(map: &ClusterMap, stripe: &StripeRef, failure: &Failure) -> bool {
    let is_settled = |disk| {
        map.disk(disk).is_none_or(|disk| match disk.state {
            State::Failed | State::Retired => true,
            state => state == State::Up && map.node(disk.node).is_some_and(|node| node.state == State::Up),
        })
    };
    let Some(pg) = map.pg(stripe.pg) else { return false };
    let mut disks = pg.disks.iter().copied().chain(pg.moved.iter().filter_map(|moved| moved.from));
    matches!(failure.kind, FailureKind::NotFound | FailureKind::Corrupt) && disks.all(is_settled)
}

/// Returns the payload of a stripe; nothing if it is lost.
async fn read(client: Client, stripe: StripeRef) -> Result<Option<Bytes>, Failure> {
    let (deadline, mut was_lost) = (Instant::now() + RETRY_TIME_MAX, false);
    // The reference may be old: what was owed or away then may be in its place by now.
    let healed = StripeRef { missing: None, away: None, ..stripe.clone() };
    loop {
        let failure = match client.read_stripe(&stripe).await {
            Ok(payload) => return Ok(Some(payload)),
            Err(_) if stripe.has_work() => match client.read_stripe(&healed).await {
                Ok(payload) => return Ok(Some(payload)),
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };
        let is_lost = client.refresh_map().await.is_ok() && is_lost(&client.map(), &stripe, &failure);
        if is_lost && was_lost {
            return Ok(None);
        }
        if Instant::now() >= deadline || failure.kind == FailureKind::Denied {
            return Err(Failure::new(
                failure.kind,
                format!("stripe {} can't be read: {}", stripe.stripe, failure.text),
            ));
        }
        was_lost = is_lost;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Fills one backup.
pub(super) struct Copier<'a> {
    client: &'a Client,
    pub(super) writer: Writer,
    /// The end of the backup that this one extends.
    pub(super) sealed: Option<HybridTime>,
    progress: &'a watch::Sender<Progress>,
    /// Each with what it counts as.
    reads: JoinSet<(StripeId, u64, Result<Option<Bytes>, Failure>)>,
    under_way: BTreeSet<StripeId>,
    bytes_under_way: u64,
    keks: BTreeSet<KekName>,
    /// The KEKs that this run has asked the cluster for.
    fetched: BTreeSet<KekName>,
    unreadable: BTreeSet<StripeId>,
    bytes_per_s: Option<u64>,
    /// When the rate limit has paid for all that was read.
    paid: Instant,
}

impl<'a> Copier<'a> {
    /// `parent` is the backup that this one extends.
    pub(super) fn new(
        client: &'a Client,
        writer: Writer,
        parent: Option<&Manifest>,
        bytes_per_s: Option<u64>,
        progress: &'a watch::Sender<Progress>,
    ) -> Self {
        Copier {
            client,
            writer,
            sealed: parent.map(|parent| parent.contents.latest),
            fetched: BTreeSet::new(),
            progress,
            reads: JoinSet::new(),
            under_way: BTreeSet::new(),
            bytes_under_way: 0,
            keks: parent.iter().flat_map(|parent| &parent.contents.keks).copied().collect(),
            unreadable: parent.iter().flat_map(|parent| &parent.contents.unreadable).copied().collect(),
            bytes_per_s,
            paid: Instant::now(),
        }
    }

    /// Copies the KEKs that a row names, and begins to copy its stripes.
    pub(super) async fn copy_named(&mut self, row: &RowChange) -> Result<(), PullError> {
        let unreadable =
            |error| Failure::new(FailureKind::Corrupt, format!("{error}; is this program older than the cluster?"));
        let Named { stripes, keks, owner } = named(row).map_err(unreadable)?;
        self.progress
            .send_modify(|done| (done.rows, done.row_bytes) = (done.rows + 1, done.row_bytes + row_bytes(row)));
        self.pace(row_bytes(row)).await;
        for name in keks {
            self.copy_kek(name, &owner).await?;
        }
        for stripe in stripes {
            self.copy_stripe(stripe).await?;
        }
        Ok(())
    }

    async fn pace(&mut self, bytes: u64) {
        let Some(rate) = self.bytes_per_s else { return };
        let now = Instant::now();
        if self.paid > now + PACE_SLACK {
            tokio::time::sleep_until(self.paid).await;
        } else if self.paid + PACE_SLACK < now {
            self.paid = now;
        }
        self.paid += Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
    }

    /// Fetches a KEK even if the repository has one of its name, and fails if they differ: the source may have been hostile
    /// once, and have claimed the name in advance.
    async fn copy_kek(&mut self, name: KekName, owner: &KekOwner) -> Result<(), PullError> {
        let deadline = Instant::now() + RETRY_TIME_MAX;
        while !self.fetched.contains(&name) && !self.writer.has_forgotten(name) {
            match self.client.kek(name.scope, Some(name.number)).await {
                Ok(kek) => {
                    self.writer.put_kek(name, owner, &kek.key).await?;
                    self.fetched.insert(name);
                }
                // It was destroyed after its row was written.
                Err(failure) if failure.text == KEK_DESTROYED || failure.kind == FailureKind::NotFound => break,
                Err(failure) if failure.kind == FailureKind::Denied || Instant::now() >= deadline => {
                    return Err(failure.into());
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        if self.writer.has_kek(name) {
            self.keks.insert(name);
        }
        Ok(())
    }

    async fn copy_stripe(&mut self, stripe: StripeRef) -> Result<(), PullError> {
        let id = stripe.stripe;
        if self.under_way.contains(&id) {
            return Ok(());
        }
        if self.writer.has(BlobId::Stripe(id)) {
            self.progress.send_modify(|done| done.kept_bytes = done.kept_bytes.saturating_add(stripe.payload_bytes));
            self.unreadable.remove(&id);
            return Ok(self.writer.keep(BlobId::Stripe(id))?);
        }
        let weight = stripe.payload_bytes.clamp(STRIPE_BYTES_MIN, BYTES_UNDER_WAY_MAX);
        while self.bytes_under_way + weight > BYTES_UNDER_WAY_MAX {
            self.store_next().await?;
        }
        stripe.check().map_err(Failure::from)?;
        self.pace(stripe.payload_bytes).await;
        self.under_way.insert(id);
        self.bytes_under_way += weight;
        let client = self.client.clone();
        self.reads.spawn(async move { (id, weight, read(client, stripe).await) });
        Ok(())
    }

    /// Waits for a read, and stores its stripe.
    async fn store_next(&mut self) -> Result<(), PullError> {
        let Some(ended) = self.reads.join_next().await else { return Ok(()) };
        let (id, weight, payload) = ended.map_err(|error| Failure::new(FailureKind::Internal, error.to_string()))?;
        if let Some(payload) = payload? {
            let bytes = payload.len() as u64;
            self.writer.put_stripe(id, payload).await?;
            self.unreadable.remove(&id);
            self.progress
                .send_modify(|done| (done.stripes, done.stripe_bytes) = (done.stripes + 1, done.stripe_bytes + bytes));
        } else if self.unreadable.len() < UNREADABLE_MAX {
            tracing::error!(event = "backup_lacks_stripe", stripe = %id, "the cluster has lost a stripe that a row names");
            self.unreadable.insert(id);
        } else {
            let text = format!("the cluster has lost more than {UNREADABLE_MAX} stripes; see plinth status");
            return Err(Failure::new(FailureKind::Corrupt, text).into());
        }
        self.under_way.remove(&id);
        self.bytes_under_way -= weight;
        Ok(())
    }

    /// Stores all stripes that are under way.
    pub(super) async fn drain(&mut self) -> Result<(), PullError> {
        while !self.reads.is_empty() {
            self.store_next().await?;
        }
        Ok(())
    }

    /// Commits the backup, with its KEKs and the stripes that it lacks.
    pub(super) async fn commit(mut self, contents: Contents) -> Result<Manifest, PullError> {
        self.drain().await?;
        let (keks, unreadable) = (self.keks.into_iter().collect(), self.unreadable.into_iter().collect());
        Ok(self.writer.commit(Contents { keks, unreadable, ..contents }).await?)
    }
}
