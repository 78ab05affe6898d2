//! Checks a backup before a restore changes the target cluster.
//!
//! The manifest, the indexes of its packs and all rows are already verified. This step checks every version that is to
//! be restored: its parts, the presence of its stripes, and that its DEK unwraps. Unless the request says otherwise,
//! its stripes are read and verified too. The check cannot rule out that the repository is damaged, or fails,
//! afterwards.

use super::objects::is_public;
use super::prepared::{BucketPlan, Restore};
use super::request::Count;
use super::source::{Sample, Selection, Source, as_loss};
use super::tables::Sightings;
use crate::contents::BlobId;
use crate::replay::Version;
use crate::restore_error::{RestoreError, Result};
use plinth_protocol::HybridTime;
use plinth_protocol::keys::encryption::{Envelope, KekScope};
use plinth_protocol::object::Body;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

/// Lost versions and keys that are named.
pub(super) const LOST_NAMES_MAX: usize = 10;
/// A drill restores at least so many objects, and at least one in `SAMPLE_ONE_IN`.
const SAMPLE_MIN: u64 = 1000;
const SAMPLE_ONE_IN: u64 = 1000;

/// What the versions of a bucket have come to.
#[derive(Default)]
struct Tally {
    versions: Count,
    objects: Count,
    erased: Count,
    /// Versions that the existing bucket can't take.
    dropped: Count,
    /// Versions with a public ACL that go into an existing bucket.
    public: Count,
    /// Versions that an erasure had to leave.
    hidden: Count,
    /// Versions of a storage class that the target has no pool for.
    unmapped: Count,
    bytes: Count,
    stripe_bytes: Count,
    tables: Mutex<Sightings>,
    /// The lost ones, and the reasons of the first few.
    lost: Mutex<(LostVersions, Vec<String>)>,
}

/// Versions by key and time.
type LostVersions = BTreeSet<(String, HybridTime)>;

impl Source {
    /// Returns the bytes that the version has in stripes of its own.
    async fn check_version(&self, version: &Version, reads: bool) -> Result<u64> {
        let Some(body) = &version.body else { return Ok(0) };
        let own_bytes = |body: &Body| body.stripes().iter().map(|stripe| stripe.payload_bytes).sum::<u64>();
        self.check_stored(version, &body.body, body.envelope.as_deref(), reads).await?;
        let mut bytes = own_bytes(&body.body);
        for part in self.parts(version) {
            let (_, part) = part?;
            self.check_stored(version, &part.body, part.envelope.as_deref(), reads).await?;
            bytes += own_bytes(&part.body);
        }
        Ok(bytes)
    }

    async fn check_stored(
        &self,
        version: &Version,
        body: &Body,
        envelope: Option<&Envelope>,
        reads: bool,
    ) -> Result<()> {
        if let Some(envelope) = envelope {
            let kek = self.kek(KekScope::Bucket(version.home), envelope.kek).await?;
            let unwrapped = kek.rewrap(&kek, envelope, None);
            unwrapped.map_err(|_| RestoreError::Damaged("its DEK is not under the KEK that the backup has".into()))?;
        }
        let _room = if reads { Some(self.room_for(body.stored_stripes()).await) } else { None };
        for stripe in body.stored_stripes() {
            if !self.reader.has(BlobId::of_stripe(stripe))? {
                return Err(RestoreError::Damaged(format!("the source could not read the stripe {}", stripe.stripe)));
            }
            if reads {
                self.stripe(stripe).await?;
            }
        }
        Ok(())
    }
}

impl Restore {
    pub(super) async fn check(&mut self) -> Result<()> {
        let mut objects = Vec::new();
        for plan in &self.buckets {
            let tally = self.check_bucket(plan).await?;
            let (lost, reasons) = std::mem::take(&mut *tally.lost.lock().unwrap_or_else(PoisonError::into_inner));
            if plan.selection.keys.is_exact && tally.versions.get() + tally.erased.get() + tally.dropped.get() == 0 {
                return Err(self.absent(format!("object {}/{}", plan.source.name, plan.selection.keys.prefix)));
            }
            let seen = std::mem::take(&mut *tally.tables.lock().unwrap_or_else(PoisonError::into_inner));
            for (table, is_in_doubt) in self.judge_tables(plan, &seen).await? {
                self.forecast.tables_in_doubt.extend(is_in_doubt.then(|| table.clone()));
                self.forecast.tables.push(table);
            }
            self.forecast.versions += tally.versions.get();
            self.forecast.erased += tally.erased.get();
            self.forecast.dropped += tally.dropped.get();
            for (count, what) in [
                (
                    tally.dropped.get(),
                    "are old or delete markers, and are LEFT OUT because the existing bucket has no versioning: enable \
                     that first, or use --as",
                ),
                (
                    tally.public.get(),
                    "have a public ACL: those that were deleted or overwritten since are PUBLIC AGAIN",
                ),
                (tally.erased.get(), "were erased since, and are left out; see --include-erased"),
                (tally.hidden.get(), "were erased since but had to stay, and are hidden by a delete marker"),
                (
                    tally.unmapped.get(),
                    "have a class that the target has no pool for: their bytes go to that of STANDARD",
                ),
            ] {
                self.forecast
                    .notes
                    .extend((count > 0).then(|| format!("{count} versions of {} {what}", plan.source.name)));
            }
            // A table's pointer and its erased files may be in the ranges of two agents, so that neither sees both.
            let spans_agents = self.forecast.joint.is_some() && !self.backup.contents.span().has_home(plan.home);
            if spans_agents && tally.erased.get() + tally.hidden.get() > 0 {
                let advice = "has Iceberg tables, check them after the restore: plinth table check";
                self.forecast.notes.push(format!("if {0} {advice} {0}", plan.name));
            }
            self.forecast.bytes += tally.bytes.get();
            self.forecast.new_stripe_bytes += if plan.living.is_none() { tally.stripe_bytes.get() } else { 0 };
            self.forecast.lost += lost.len() as u64;
            self.forecast.lost_names.extend(reasons.iter().map(|reason| format!("{}/{reason}", plan.source.name)));
            self.forecast.lost_names.truncate(LOST_NAMES_MAX);
            plan.lost.get_or_init(|| Arc::new(lost));
            objects.push(tally.objects.get());
        }
        if let Some(seed) = self.request.sample_seed {
            let of = objects.iter().sum::<u64>().max(1);
            let (wanted, mut first) = (SAMPLE_MIN.max(of.div_ceil(SAMPLE_ONE_IN)).min(of), seed % of);
            for (plan, count) in self.buckets.iter_mut().zip(objects) {
                plan.selection.sample = Some(Sample { wanted, of, first });
                first += count;
            }
        }
        Ok(())
    }

    async fn check_bucket(&self, plan: &BucketPlan) -> Result<Arc<Tally>> {
        let selection = &plan.selection;
        let lacks_versioning = plan.is_over && plan.living.as_ref().is_some_and(|it| it.rules().versioning.is_none());
        let (tally, reads) = (Arc::<Tally>::default(), self.request.reads_first && !self.request.only_lost);
        let map = self.target.map();
        let check = |mut batch: Vec<Version>| {
            let mut tables = tally.tables.lock().unwrap_or_else(PoisonError::into_inner);
            batch.retain(|version| {
                let is_erased = selection.erased.contains(&version.key, &version.row);
                let is_selected = selection.erased.selects(&version.key, &version.row);
                tables.handle_version(version, is_selected);
                tally.hidden.add((is_selected && !is_erased && !version.row.marker).into());
                tally.erased.add(is_erased.into());
                let is_dropped = !is_erased && lacks_versioning && (!version.is_latest || version.row.marker);
                tally.dropped.add(is_dropped.into());
                !is_erased && !is_dropped
            });
            let has_public_acl =
                |it: &&Version| it.row.acl.as_ref().is_some_and(|acl| acl.grants.iter().any(is_public));
            tally.public.add(batch.iter().filter(|_| plan.is_over).filter(has_public_acl).count() as u64);
            tally.unmapped.add(batch.iter().filter(|it| map.pools().mapping(it.row.class).is_none()).count() as u64);
            let (source, tally, progress) = (self.source.clone(), tally.clone(), self.progress.clone());
            async move {
                let checks: Vec<_> = batch.iter().map(|version| source.check_version(version, reads)).collect();
                for (Version { key, row, .. }, result) in batch.iter().zip(futures_util::future::join_all(checks).await)
                {
                    tally.objects.add((!row.marker).into());
                    tally.bytes.add(row.size_bytes);
                    if let Err(reason) = as_loss(result)?.map(|bytes| tally.stripe_bytes.add(bytes)) {
                        let (lost, reasons) = &mut *tally.lost.lock().unwrap_or_else(PoisonError::into_inner);
                        lost.insert((key.clone(), row.modified));
                        reasons.extend((reasons.len() < LOST_NAMES_MAX).then(|| format!("{key}: {reason}")));
                    }
                }
                tally.versions.add(batch.len() as u64);
                progress.checked.add(batch.len() as u64);
                Ok(())
            }
        };
        self.source.each_batch(&Selection { erased: Arc::default(), ..selection.clone() }, check).await?;
        Ok(tally)
    }
}
