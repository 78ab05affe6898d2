//! The pack job's visit of the packs: it switches those that need it, and rewrites the sparse ones.

use super::conditions;
use super::filling::Batch;
use super::phase::Visit;
use super::run::Run;
use crate::bucket_scan::time_ms;
use futures_util::future::BoxFuture;
use plinth_client::PackPlan;
use plinth_protocol::packs::{PACKS, PackFacts, PackTable, PackView, REWRITE_AFTER_DAYS, SmallObject};
use plinth_protocol::{Failure, FailureKind, HybridTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// Packs that one step asks for.
const PACKS_AT_A_TIME: u32 = 64;
/// A pack is sparse once one part in so many of its bytes is released.
const SPARSE_PARTS: u64 = 4;

const LESS_PARITY: &str =
    "it has more parity than the code of its pool. To rewrite it with less: plinth job start pack --rewrite";

/// The members of consecutive sparse packs of one bucket and pool, which go into one new pack.
struct Survivors {
    first: PackView,
    tables: BTreeMap<String, PackTable>,
    batch: Batch,
    /// The sparse packs whose last members are among them.
    emptied: u64,
}

fn name(pack: &PackView) -> String {
    format!("the pack {}", pack.key)
}

impl Run<'_> {
    /// Visits the next packs, until it has switched one or written a new one.
    pub(super) async fn visit_packs(&mut self) -> Result<Visit, Failure> {
        let from = self.cursor.packs_from.clone();
        let page = self.client.packs(&from, PACKS_AT_A_TIME).await?;
        self.retention_ms = page.retention_ms;
        let now = HybridTime::from_millis(time_ms(self.client, self.client.group_of(PACKS, &from))?);
        let mut survivors = None;
        let mut visit = None;
        for pack in &page.packs {
            let needs_switch = self.needs_switch(pack);
            // The wait gives every replica of the pack's shard time to store the row, before objects depend on it.
            let due = pack.row.created.after(page.retention_ms);
            if needs_switch && survivors.is_none() && now < due {
                return Ok(Visit::TooYoung(Duration::from_millis(due.millis().saturating_sub(now.millis()))));
            }
            if needs_switch && survivors.is_some() {
                visit = Some(Visit::Worked);
                break;
            }
            let is_sound = !needs_switch || self.switch(pack).await?;
            if is_sound && self.may_be_sparse(pack, now) && !self.gather(pack, &mut survivors).await? {
                visit = Some(Visit::Worked);
                break;
            }
            self.cursor.packs_from = pack.next_key();
            if needs_switch {
                visit = Some(Visit::Worked);
                break;
            }
        }
        let has_written = survivors.is_some();
        self.rewrite(survivors).await?;
        Ok(match (visit, page.next) {
            (Some(visit), _) => visit,
            (None, Some(next)) => {
                self.cursor.packs_from = next;
                Visit::Worked
            }
            (None, None) if has_written => Visit::Worked,
            (None, None) => Visit::AllDone,
        })
    }

    /// Returns whether a pack is new, was repacked, or may have lost switches in a recovery.
    fn needs_switch(&self, pack: &PackView) -> bool {
        let stripe = pack.stripes.first().map(|stripe| stripe.stripe);
        pack.row.switched.is_none_or(|done| Some(done.stripe) != stripe || Some(done.since) < self.cursor.since)
    }

    /// Returns whether an operator wants a pack rewritten if any of its objects is deleted. That leaves out the job's own
    /// packs, or it would never end while clients delete objects.
    fn is_ordered(&self, pack: &PackView) -> bool {
        self.cursor.rewrites_all && pack.key < format!("{:012x}", self.cursor.began_ms + 1)
    }

    fn may_be_sparse(&self, pack: &PackView, now: HybridTime) -> bool {
        let is_due = |first_release: HybridTime| {
            pack.row.released_bytes.saturating_mul(SPARSE_PARTS) >= pack.entry_bytes()
                || first_release.after(self.day_ms.saturating_mul(REWRITE_AFTER_DAYS)) <= now
        };
        self.cursor.postponed.is_none()
            && !self.has_given_up(pack.row.facts.pool)
            && self.cursor.only.is_none_or(|bucket| bucket == pack.row.facts.bucket)
            && (self.is_ordered(pack) || pack.row.first_release.is_some_and(is_due))
    }

    /// Checks a pack and switches its entries. Returns false if the pack has to stay as it is.
    async fn switch(&mut self, pack: &PackView) -> Result<bool, Failure> {
        let since = self.cursor.since.unwrap_or(HybridTime(0));
        let permits = conditions::admit_switch(self.client, self.switching, pack).await?;
        let switched = match self.client.check_pack(pack).await {
            Ok(table) => self.client.switch_pack(&permits, pack, &table, since).await,
            Err(_) if self.client.abandon_if_lost(pack, since).await? => Err(Failure::new(
                FailureKind::Conflict,
                "it is lost. Any objects that were switched to it are in: plinth repair queue --below 0",
            )),
            Err(failure) => Err(Failure::new(FailureKind::Conflict, failure.text)),
        };
        self.bytes += pack.entry_bytes();
        match switched {
            Ok(count) => self.cursor.switched += count,
            Err(failure) if failure.kind == FailureKind::Conflict => {
                self.leave(&name(pack), &failure);
                return Ok(false);
            }
            Err(failure) => return Err(failure),
        }
        Ok(true)
    }

    /// Adds the members of a sparse pack to the survivors. Returns false if they belong into another new pack.
    async fn gather(&mut self, pack: &PackView, survivors: &mut Option<Survivors>) -> Result<bool, Failure> {
        let facts = &pack.row.facts;
        let is_alike = |other: &PackView| (other.row.facts.bucket, other.row.facts.pool) == (facts.bucket, facts.pool);
        if survivors.as_ref().is_some_and(|known| !is_alike(&known.first)) {
            return Ok(false);
        }
        let striping = self.client.map().striping(facts.pool);
        if pack.stripes.iter().any(|stripe| stripe.code.m > striping.code.m) && !self.is_ordered(pack) {
            self.leave(&name(pack), &Failure::new(FailureKind::Conflict, LESS_PARITY));
            return Ok(true);
        }
        let Some((table, members)) = self.members_of(pack).await? else { return Ok(true) };
        // A pack without members goes with the releases of its last entries.
        if members.is_empty() || members.len() == usize::from(facts.entries) {
            return Ok(true);
        }
        if survivors.as_ref().is_some_and(|known| members.iter().try_fold(known.batch.plan, PackPlan::with).is_none()) {
            return Ok(false);
        }
        let plan = self.new_plan(facts.pool).await?;
        let new = || Survivors {
            first: pack.clone(),
            tables: BTreeMap::from([(pack.key.clone(), table.clone())]),
            batch: Batch { plan, objects: Vec::new() },
            emptied: 0,
        };
        survivors.get_or_insert_with(new).tables.insert(pack.key.clone(), table.clone());
        for member in members {
            // The members of one pack need several new ones if the pool's stripes have become smaller.
            if let Err(member) = survivors.get_or_insert_with(new).batch.add(member) {
                self.rewrite(survivors.take()).await?;
                assert!(survivors.insert(new()).batch.add(member).is_ok(), "the first object always fits");
            }
        }
        survivors.get_or_insert_with(new).emptied += 1;
        Ok(true)
    }

    /// Returns the table and the members of a pack; nothing if the pack has to stay as it is.
    async fn members_of(&mut self, pack: &PackView) -> Result<Option<(PackTable, Vec<SmallObject>)>, Failure> {
        match self.client.read_table(pack).await {
            Ok(table) => Ok(Some((table.clone(), self.client.members_in_table(&pack.key, &table).await?))),
            // The members in the surviving fragments of a lost pack can still be saved, though without their labels.
            Err(_) if self.is_ordered(pack) || self.client.is_pack_lost(pack).await? => {
                let PackFacts { bucket, home, .. } = pack.row.facts;
                let table = PackTable { bucket, home, keks: Vec::new(), entries: Vec::new() };
                Ok(Some((table, self.client.members_in_range(pack).await?)))
            }
            Err(failure) => {
                self.leave(&name(pack), &failure);
                Ok(None)
            }
        }
    }

    async fn rewrite(&mut self, survivors: Option<Survivors>) -> Result<(), Failure> {
        let Some(Survivors { first, tables, batch, emptied }) = survivors else { return Ok(()) };
        let facts = &first.row.facts;
        let Some(permit) = self.admit_pack(facts.pool, batch.plan.bytes(), &first.key).await? else { return Ok(()) };
        self.cursor.rewritten += emptied;
        let client = self.client;
        let copy = |object: SmallObject| {
            let table = &tables[&object.body.member().expect("the query selects members").at.pack];
            Box::pin(client.copy_member(object, table)) as BoxFuture<'_, _>
        };
        self.write_pack(permit, (facts.bucket, facts.home), batch.objects, copy).await
    }
}
