//! Copies the stripes and KEK versions to which rows refer into a repository. Many stripes are copied at a time, within
//! a budget of bytes.

use super::outcome::{Progress, PullError};
use crate::contents::{BlobId, Contents, KekName, StripeName};
use crate::referenced::{Named, RowReader, WrappedDek};
use crate::repository::{KekOwner, KeySet, Manifest, RepositoryError, Writer};
use plinth_client::{CheckedStripe, Client, DataKey, StripeKey};
use plinth_iam::kms::SecretKey;
use plinth_iam::recipient::RecipientKey;
use plinth_iam::secret::sha256;
use plinth_protocol::backup::archive::RowChange;
use plinth_protocol::cluster::map::{ClusterMap, State};
use plinth_protocol::packs::Member;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{Failure, FailureKind, HybridTime, StripeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

/// The stripes that are being read, or wait for the repository, have a budget of one pack's size, but at least these bytes.
/// One stripe may be larger.
const BUDGET_BYTES_MIN: u64 = 32 << 20;
/// Most stripes that are read at a time, however small they are.
const READS_MAX: u64 = 128;
/// Most stripes that a backup notes as unreadable. With more, it fails.
const UNREADABLE_MAX: usize = 100_000;
/// How long a stripe or a KEK is tried again: longer than the restart of a node.
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// Pause between two tries.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How far the rate limit may be ahead or behind before it matters: timers are coarse.
const PACE_SLACK: Duration = Duration::from_millis(20);

/// Where a row has come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Cluster,
    /// The cluster has sent its digest.
    Repository,
}

/// A read that has ended.
struct Read {
    id: StripeId,
    name: StripeName,
    /// What it has counted as.
    weight: u64,
    /// Nothing if the stripe is lost.
    stripe: Result<Option<CheckedStripe>, Failure>,
}

/// Returns whether waiting would not help a read that has failed so: every disk has answered, or was declared lost.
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

/// Where the payload of a stripe is read.
enum Source {
    /// In its own fragments, which this key checks.
    Fragments(Option<StripeKey>),
    /// In the pack of which its object has become a member.
    Pack(Box<Member>),
}

impl Source {
    async fn read(&self, client: &Client, stripe: &StripeRef) -> Result<CheckedStripe, Failure> {
        match self {
            Source::Fragments(key) => match client.read_stripe_checked(stripe, key.as_ref()).await {
                // The reference may be old: a fragment that was missing or away then may be in its place by now.
                Err(_) if stripe.has_work() => {
                    let healed = StripeRef { missing: None, away: None, ..stripe.clone() };
                    client.read_stripe_checked(&healed, key.as_ref()).await
                }
                read => read,
            },
            Source::Pack(member) => {
                let payload = client.read_member(member).await?;
                let read_bytes = payload.len() as u64;
                Ok(CheckedStripe { payload, is_checked: true, was_altered: false, altered_on: None, read_bytes })
            }
        }
    }

    /// Returns the stripes whose disks a read has asked.
    async fn stripes(&self, client: &Client, stripe: &StripeRef) -> Result<Vec<StripeRef>, Failure> {
        Ok(match self {
            Source::Fragments(_) => vec![stripe.clone()],
            Source::Pack(member) => client.pack(&member.at.pack).await?.map_or(member.hint.clone(), |it| it.stripes),
        })
    }
}

/// Returns the payload of a stripe; nothing if it is lost.
async fn read(client: Client, stripe: StripeRef, source: Source) -> Result<Option<CheckedStripe>, Failure> {
    let (deadline, mut was_lost) = (Instant::now() + RETRY_TIME_MAX, false);
    loop {
        let failure = match source.read(&client, &stripe).await {
            Ok(read) => return Ok(Some(read)),
            Err(failure) => failure,
        };
        let are_lost = |asked: Vec<StripeRef>| asked.iter().all(|it| is_lost(&client.map(), it, &failure));
        let is_lost = client.refresh_map().await.is_ok() && source.stripes(&client, &stripe).await.is_ok_and(are_lost);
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
    recipient: &'a RecipientKey,
    rows: RowReader,
    reads: JoinSet<Read>,
    /// Each with whether it is read to be compared.
    under_way: BTreeMap<StripeName, bool>,
    /// The stripes in clear that this run has read again.
    compared: KeySet,
    bytes_under_way: u64,
    keks: BTreeSet<KekName>,
    /// The KEKs that this run has asked the cluster for; nothing for one that was destroyed.
    fetched: BTreeMap<KekName, Option<SecretKey>>,
    unreadable: BTreeSet<StripeId>,
    /// Those of them that this run has tried to read.
    found_unreadable: BTreeSet<StripeId>,
    bytes_per_s: Option<u64>,
    /// When the rate limit has paid for all that was read.
    paid: Instant,
}

impl<'a> Copier<'a> {
    /// `parent` is the backup that this one extends.
    pub(super) fn new(
        client: &'a Client,
        recipient: &'a RecipientKey,
        writer: Writer,
        parent: Option<&Manifest>,
        bytes_per_s: Option<u64>,
        progress: &'a watch::Sender<Progress>,
    ) -> Self {
        Copier {
            client,
            compared: writer.key_set(),
            writer,
            sealed: parent.map(|parent| parent.contents.latest),
            fetched: BTreeMap::new(),
            recipient,
            rows: RowReader::default(),
            progress,
            reads: JoinSet::new(),
            under_way: BTreeMap::new(),
            bytes_under_way: 0,
            keks: parent.iter().flat_map(|parent| &parent.contents.keks).copied().collect(),
            unreadable: parent.iter().flat_map(|parent| &parent.contents.unreadable).copied().collect(),
            found_unreadable: BTreeSet::new(),
            bytes_per_s,
            paid: Instant::now(),
        }
    }

    /// Copies the KEKs that a row names, and begins to copy its stripes.
    pub(super) async fn copy_named(&mut self, row: &RowChange, origin: Origin) -> Result<(), PullError> {
        let Named { stripes, mut member, dek, keks, owner, .. } = self.rows.read(row)?;
        self.progress.send_modify(|done| match origin {
            Origin::Cluster => {
                done.rows += 1;
                done.row_bytes += row.bytes();
                done.read_bytes += row.bytes();
            }
            Origin::Repository => done.kept_row_bytes += row.bytes(),
        });
        // The cluster has read the row for its digest too.
        self.pace(row.bytes()).await;
        for name in keks {
            self.copy_kek(name, &owner).await?;
        }
        let mut key = None;
        for (stripe, offset) in stripes {
            let name = StripeName::of(&stripe);
            if self.needs_read(&stripe, name, origin)? {
                if let (None, Some(dek)) = (&key, &dek) {
                    key = self.open_dek(dek).await?;
                }
                let key = dek.as_ref().zip(key.as_ref()).map(|(dek, key)| dek.at(key, offset));
                self.begin_read(stripe, name, member.take().map_or(Source::Fragments(key), Source::Pack)).await?;
            }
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

    /// Returns a KEK as the cluster has it; nothing if it was destroyed after its row was written.
    async fn fetch_kek(&mut self, name: KekName) -> Result<Option<SecretKey>, Failure> {
        let deadline = Instant::now() + RETRY_TIME_MAX;
        while !self.fetched.contains_key(&name) {
            match self.client.sealed_kek(name.scope, name.number).await {
                Ok(sealed) => {
                    let text = "the cluster has sealed a KEK to another backup key: its grant was changed meanwhile";
                    let key = sealed.map(|sealed| self.recipient.open(&sealed)).transpose();
                    self.fetched.insert(name, key.map_err(|_| Failure::new(FailureKind::Conflict, text))?);
                }
                Err(failure) if failure.kind == FailureKind::Denied || Instant::now() >= deadline => {
                    return Err(failure);
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        Ok(self.fetched[&name].clone())
    }

    /// Fetches a KEK even if the repository has one of its name, and fails if they differ: the source may have been hostile
    /// once, and have claimed the name in advance.
    async fn copy_kek(&mut self, name: KekName, owner: &KekOwner) -> Result<(), PullError> {
        if !self.writer.has_forgotten(name)
            && let Some(key) = self.fetch_kek(name).await?
        {
            self.writer.put_kek(name, owner, &key).await?;
        }
        if self.writer.has_kek(name) {
            self.keks.insert(name);
        }
        Ok(())
    }

    /// Returns a DEK; nothing if its KEK is gone, or does not open it.
    async fn open_dek(&mut self, dek: &WrappedDek) -> Result<Option<DataKey>, Failure> {
        let kek = match self.writer.kek(dek.kek) {
            _ if self.writer.has_forgotten(dek.kek) => None,
            // Its row is among changes that are yet to be copied.
            None => self.fetch_kek(dek.kek).await?,
            known => known,
        };
        Ok(kek.and_then(|kek| dek.open(kek)))
    }

    /// Keeps a stripe that the repository has, and returns whether it must be read.
    fn needs_read(&mut self, stripe: &StripeRef, name: StripeName, origin: Origin) -> Result<bool, PullError> {
        let id = BlobId::Stripe(name);
        if self.under_way.contains_key(&name) {
            return Ok(false);
        }
        if !self.writer.has(id)? {
            return Ok(true);
        }
        self.progress.send_modify(|done| done.kept_bytes = done.kept_bytes.saturating_add(stripe.payload_bytes));
        self.unreadable.remove(&stripe.stripe);
        self.writer.keep(id)?;
        // The name of a stripe in clear can be foreseen, so another row may have brought the one that is there.
        let is_in_doubt =
            stripe.sealing.is_none() && origin == Origin::Cluster && self.writer.found_hash(id)?.is_some();
        Ok(is_in_doubt && self.compared.insert_id(id)?)
    }

    async fn begin_read(&mut self, stripe: StripeRef, name: StripeName, source: Source) -> Result<(), PullError> {
        let budget_bytes = BUDGET_BYTES_MIN.max(self.writer.pack_bytes() as u64);
        let weight = stripe.payload_bytes.clamp(budget_bytes / READS_MAX, budget_bytes);
        // Under a rate limit, reads end long before the budget does. What waits here is lost by a kill.
        while let Some(ended) = self.reads.try_join_next() {
            self.handle_read(ended).await?;
        }
        while self.bytes_under_way + weight > budget_bytes {
            self.store_next().await?;
        }
        stripe.check().map_err(Failure::from)?;
        self.pace(stripe.payload_bytes).await;
        self.under_way.insert(name, self.writer.found_hash(BlobId::Stripe(name))?.is_some());
        self.bytes_under_way += weight;
        let (client, id) = (self.client.clone(), stripe.stripe);
        self.reads.spawn(async move { Read { id, name, weight, stripe: read(client, stripe, source).await } });
        Ok(())
    }

    /// Waits until the stripes that were in doubt have been compared.
    pub(super) async fn end_comparisons(&mut self) -> Result<(), PullError> {
        while self.under_way.values().any(|is_compared| *is_compared) {
            self.store_next().await?;
        }
        Ok(())
    }

    /// Waits for a read, and stores its stripe.
    async fn store_next(&mut self) -> Result<(), PullError> {
        let Some(ended) = self.reads.join_next().await else { return Ok(()) };
        self.handle_read(ended).await
    }

    async fn handle_read(&mut self, ended: Result<Read, JoinError>) -> Result<(), PullError> {
        let Read { id, name, weight, stripe } =
            ended.map_err(|error| Failure::new(FailureKind::Internal, error.to_string()))?;
        match stripe? {
            Some(stripe) => self.store(id, name, stripe).await?,
            None if self.writer.has(BlobId::Stripe(name))? => {}
            None if self.unreadable.len() < UNREADABLE_MAX => {
                self.unreadable.insert(id);
                self.found_unreadable.insert(id);
            }
            None => {
                let text = format!("the cluster has lost more than {UNREADABLE_MAX} stripes; see plinth status");
                return Err(Failure::new(FailureKind::Corrupt, text).into());
            }
        }
        self.under_way.remove(&name);
        self.bytes_under_way -= weight;
        Ok(())
    }

    async fn store(&mut self, id: StripeId, name: StripeName, read: CheckedStripe) -> Result<(), RepositoryError> {
        let CheckedStripe { payload, is_checked, was_altered, altered_on, read_bytes } = read;
        self.progress.send_modify(|done| {
            done.read_bytes += read_bytes;
            done.altered_stripes += u64::from(was_altered);
            done.altered_on = altered_on.or(done.altered_on);
        });
        if let Some(hash) = self.writer.found_hash(BlobId::Stripe(name))? {
            let text = format!(
                "the repository holds other bytes for the stripe {id} than the cluster has now: one of them is forged. \
                 Back up into a new repository"
            );
            return if hash == sha256(&payload) { Ok(()) } else { Err(RepositoryError::Conflict(text)) };
        }
        let bytes = payload.len() as u64;
        self.writer.put_stripe(name, payload).await?;
        self.unreadable.remove(&id);
        self.progress.send_modify(|done| {
            done.stripes += 1;
            done.stripe_bytes += bytes;
            done.unchecked_stripes += u64::from(!is_checked);
        });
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
        // Only now is it certain that the cluster was keeping them for this agent, which may have been dropped or narrowed.
        for id in self.found_unreadable.intersection(&self.unreadable) {
            tracing::error!(event = "backup_lacks_stripe", stripe = %id, "the cluster has lost a stripe that a row names");
        }
        let (keks, unreadable) = (self.keks.into_iter().collect(), self.unreadable.into_iter().collect());
        let manifest = self.writer.commit(Contents { keks, unreadable, ..contents }).await?;
        self.progress.send_modify(|done| done.written_bytes += self.writer.written().stored_bytes);
        Ok(manifest)
    }
}
