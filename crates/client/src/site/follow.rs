//! Applies the source's copy of the accounts at a standby.
//!
//! The source sends its whole state, and the standby works out the difference to its own. A change that could destroy
//! versions is not applied, but listed until an operator accepts it. If the standby refuses an account or a bucket,
//! that becomes a gap, and the rest of the copy is still applied.
//!
//! The copy is not trusted. The system group checks each change again, so a mistake here can't widen what the source may do.

use super::entities::{FOLLOWED_DOCUMENTS, documents_of, entities_of};
use super::ids::{self, bucket_of};
use super::read::own_shreds;
use crate::bucket::saga;
use crate::client::Client;
use futures_util::future::join_all;
use plinth_iam::secret::WrappingKey;
use plinth_protocol::bucket::lifecycle::Lifecycle;
use plinth_protocol::bucket::{BucketChange, BucketDocument, DocumentKind, Versioning};
use plinth_protocol::events::Notifications;
use plinth_protocol::iam::{BucketAccess, DirectoryChange, Edit, Entity, EntityKind, breach_of_profile, in_batches};
use plinth_protocol::meta::{CreateBucket, FollowAccount, IamCommand, Outcome, RefusalKind};
use plinth_protocol::object::lock::LockRule;
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::{ReplicationChange, SiteBucket, Twin};
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::calls::{AccountCopy, BucketCopy, CopyTaken, SiteCopy};
use plinth_protocol::site::gaps::{Gap, GapKind};
use plinth_protocol::site::state::{CHANGES_BYTES_MAX, CopyStamp, Destruction, SiteReport, WaitingChange};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, FailureKind};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Around a failover, both sites may create a bucket with the same name and owner. The two are merged if this site
/// created its bucket at most this long before the failover. An older bucket was left unreplicated for a reason, and
/// keeps its own policy.
const TWICE_CREATED_AGE_MAX: Duration = Duration::from_secs(15 * 60);
/// How long one call may spend on changing buckets. The next copy may revoke an access key, and must not wait long.
const BUCKETS_TIME_MAX: Duration = Duration::from_secs(5);
/// Buckets that are changed at a time.
const BUCKETS_AT_A_TIME: usize = 16;

/// A standby, with the copy that it is to apply.
pub struct Standby<'a> {
    /// The gateway's own client.
    pub client: &'a Client,
    /// The pair.
    pub site: &'a SiteRow,
    /// As for [`Client::wrapping_key`].
    pub own_key: Option<&'a WrappingKey>,
    /// The targets of events here, each with the accounts that may use it; `*` stands for all.
    pub event_targets: &'a BTreeMap<String, Vec<String>>,
    /// The copy.
    pub copy: &'a SiteCopy,
}

/// The standby's own state, which is read once for each copy.
struct LocalState {
    /// Maps each bucket's id at this site to its pair id.
    pair_ids: BTreeMap<BucketId, BucketId>,
    /// The changes that waited before this copy.
    changes: Vec<WaitingChange>,
    /// The buckets that this site shreds or has shredded, also deleted ones.
    shredded: BTreeSet<BucketId>,
}

impl LocalState {
    fn is_accepted(&self, bucket: BucketId, what: &Destruction) -> bool {
        self.changes.iter().any(|it| it.is_accepted && it.bucket == bucket && it.what == *what)
    }
}

/// What has to be done about one bucket.
#[derive(Default)]
struct Plan {
    changes: Vec<BucketChange>,
    waiting: Vec<WaitingChange>,
    gaps: Vec<Gap>,
}

/// Returns whether an edit belongs in the first commit. Revocations of keys do. So does the account's row, because it
/// can suspend the account, and sets the limits that the other edits must respect.
fn goes_first(edit: &Edit) -> bool {
    match edit {
        Edit::Put(Entity::Key(key)) => key.inactive,
        _ => matches!(edit, Edit::Remove((EntityKind::Key, _)) | Edit::Put(Entity::Account(_))),
    }
}

/// Returns the bucket's row from the outcome of a change. A refusal becomes a `Conflict`.
fn row_of(outcome: Outcome) -> Result<BucketRow, Failure> {
    let text = match outcome {
        Outcome::Bucket(row) => return Ok(row),
        Outcome::Refused(refusal) if refusal.kind == RefusalKind::BucketOwnedByYou => {
            "another bucket has the name there. If that belongs to an account of the pair, end the pair to delete it"
                .into()
        }
        Outcome::Refused(refusal) => refusal.text,
        _ => "the response is not a bucket".into(),
    };
    Err(Failure::new(FailureKind::Conflict, text))
}

/// Turns a refusal into a gap, so that one account or bucket does not hold up the others.
fn or_gap<T>(
    result: Result<T, Failure>,
    as_gap: impl FnOnce(String) -> Gap,
    gaps: &mut Vec<Gap>,
) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if matches!(failure.kind, FailureKind::Conflict | FailureKind::Invalid) => {
            gaps.push(as_gap(format!("the standby refuses it: {}", failure.text)));
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Returns the gap of a bucket that only one of the sites shreds.
fn shred_gap(row: &BucketRow, waiting: &[WaitingChange], local: &LocalState) -> Option<Gap> {
    let order = waiting.iter().find(|it| it.bucket == row.bucket && matches!(it.what, Destruction::Shred(_)));
    match (order, local.shredded.contains(&row.bucket)) {
        (None, true) => {
            Some(Gap::new(GapKind::Shred, &row.name, "the standby shreds it, and the active site does not"))
        }
        // This is no loss: the standby still has the data, and the shred will still wait for acceptance after a
        // failover.
        (Some(_), false) => {
            let text =
                "the active site shreds it, and the standby's operator has not accepted that, or has cancelled it";
            Some(Gap { is_loss: false, ..Gap::new(GapKind::Shred, &row.name, text) })
        }
        _ => None,
    }
}

impl Standby<'_> {
    fn stamp(&self) -> CopyStamp {
        CopyStamp { generation: self.copy.position.generation, read_ms: self.copy.read_ms }
    }

    /// Applies the copy: the identities of all accounts first, then their buckets.
    ///
    /// # Errors
    /// `Conflict` if this site does not follow the copy's sender, or has begun to apply a later copy.
    pub async fn take(&self) -> Result<CopyTaken, Failure> {
        if !self.site.position.follows(self.copy.position) {
            return Err(Failure::new(FailureKind::Conflict, "this site does not follow the sender"));
        }
        if !self.copy.is_trial {
            self.client.report_site(SiteReport::BeginCopy(self.stamp())).await?;
        }

        // Map each pair id to the id of the bucket here, starting with the buckets that this site already has.
        let rows = self.client.all_buckets(None).filter(|row| self.site.has(&row.owner)).await?;
        let mut own_ids: BTreeMap<BucketId, BucketId> = rows.iter().map(|row| (row.pair_id(), row.bucket)).collect();
        let directory = self.client.directory_now().await?;
        // Merge the buckets that both sites have created around a failover. A bucket with a label is not merged,
        // because the label may be the reason why it was not replicated.
        let has_label =
            |row: &BucketRow| directory.account(&row.owner).is_some_and(|it| it.label(row.bucket).is_some());
        for row in rows.iter().filter(|row| !has_label(row)) {
            if let Some(pair_id) = self.created_twice(row) {
                own_ids.remove(&row.pair_id());
                own_ids.entry(pair_id).or_insert(row.bucket);
            }
        }

        // Choose ids for the buckets that this site has yet to create.
        for bucket in self.copy.accounts.iter().flat_map(|account| &account.buckets) {
            let new_id =
                if self.client.checks_site_keys() { ids::own_id(self.site, bucket.bucket) } else { bucket.bucket };
            own_ids.entry(bucket.bucket).or_insert(new_id);
        }

        // From here on, work with a copy that has this site's ids.
        let mut copy = self.copy.clone();
        ids::translate(&mut copy, &own_ids);
        let shreds = own_shreds(self.client, self.site).await?;
        let local = LocalState {
            pair_ids: own_ids.into_iter().map(|(pair_id, own_id)| (own_id, pair_id)).collect(),
            changes: self.client.site(false).await?.state.changes,
            shredded: shreds.iter().flat_map(|row| &row.buckets).map(|of| of.bucket).collect(),
        };
        let rows = rows.into_iter().map(|row| (row.bucket, row)).collect();
        let mut taken = Standby { copy: &copy, ..*self }.take_translated(rows, &local).await?;
        taken.gaps.sort();
        taken.gaps.dedup();
        Ok(taken)
    }

    /// Returns the pair id of the active site's bucket with the same name and owner, if each site has created such a
    /// bucket around a failover. The two are merged into one bucket of the pair, in which this site's versions count as
    /// unsent.
    fn created_twice(&self, row: &BucketRow) -> Option<BucketId> {
        let rules = row.rules();
        let is_local = !rules.may_have_been_paired() && !rules.is_snapshot() && row.state == BucketState::Active;
        // The fence is the time of the last failover, in seconds since 1970.
        let fence = self.site.position.fence;
        let is_new =
            fence > 0 && self.client.calendar().date_ms(row.created) / 1000 + TWICE_CREATED_AGE_MAX.as_secs() >= fence;
        if !is_local || !is_new || !self.client.checks_site_keys() {
            return None;
        }
        let account = self.copy.accounts.iter().find(|account| account.name == row.owner)?;
        account.buckets.iter().find(|it| it.name == row.name).map(|it| it.bucket)
    }

    /// Applies a copy whose bucket ids have been translated to this site's ids.
    async fn take_translated(
        &self,
        mut rows: BTreeMap<BucketId, BucketRow>,
        local: &LocalState,
    ) -> Result<CopyTaken, Failure> {
        let mut taken = CopyTaken::default();
        let accounts = self.follow_accounts(&rows, &mut taken).await?;

        // Create and configure the buckets. Once the time is up, the remaining buckets are only compared, and the
        // response asks for the copy again if any of them differs.
        let end = Instant::now() + BUCKETS_TIME_MAX;
        let mut waiting = Vec::new();
        for account in accounts {
            let count_before = rows.len();
            for some in account.buckets.chunks(BUCKETS_AT_A_TIME) {
                let has_time = Instant::now() < end;
                let each = some.iter().map(|it| self.follow_bucket(account, it, rows.get(&it.bucket), local, has_time));
                let results = join_all(each).await;
                for (bucket, result) in some.iter().zip(results) {
                    let as_gap = |text| Gap::new(GapKind::Bucket, &bucket.name, text);
                    let Some((row, plan)) = or_gap(result, as_gap, &mut taken.gaps)? else { continue };
                    let differences = plan.changes.len() + usize::from(row.is_none());
                    taken.is_partial |= differences > 0 && !has_time;
                    taken.differences += differences as u64;
                    if let Some(row) = row.as_ref().filter(|row| row.rules().is_site_standby()) {
                        taken.held.push(row.pair_id());
                        taken.own_ids.extend(self.client.checks_site_keys().then_some((row.pair_id(), row.bucket)));
                    }
                    rows.extend(row.map(|row| (row.bucket, row)));
                    taken.gaps.extend(plan.gaps);
                    waiting.extend(plan.waiting);
                }
            }
            // Give new buckets their policies and labels now, before the source learns that they accept replicas.
            if rows.len() > count_before {
                self.follow_entities(account, &rows, &mut taken).await?;
            }
        }
        if !self.copy.is_trial {
            self.report_waiting(waiting, &rows, local, &mut taken.gaps).await?;
        }
        Ok(taken)
    }

    /// Applies the identities of the accounts that both operators have named. Returns the accounts whose buckets may be
    /// copied.
    async fn follow_accounts(
        &self,
        rows: &BTreeMap<BucketId, BucketRow>,
        taken: &mut CopyTaken,
    ) -> Result<Vec<&AccountCopy>, Failure> {
        for name in self.site.accounts.iter().filter(|name| self.copy.accounts.iter().all(|it| it.name != **name)) {
            taken.gaps.push(Gap::of_account(name, "the active site's operator has not named this account"));
        }
        let mut accounts = Vec::new();
        for account in &self.copy.accounts {
            let as_gap = |text: String| Gap::of_account(&account.name, text);
            if !self.site.has(&account.name) {
                taken.gaps.push(as_gap("the standby's operator has not named this account".into()));
            } else if self.is_namesake(account, rows) {
                let text =
                    "the standby has buckets of this account from an earlier pair, and the source has none of them";
                taken.gaps.push(as_gap(text.into()));
            } else {
                let followed = self.follow_entities(account, rows, taken).await;
                match or_gap(followed, as_gap, &mut taken.gaps)? {
                    Some(()) => accounts.push(account),
                    None => taken.is_partial = true,
                }
            }
        }
        Ok(accounts)
    }

    /// Returns whether a new source's account merely has the same name as an account here from an earlier pair. The
    /// source's access keys must not reach the buckets of that account.
    fn is_namesake(&self, account: &AccountCopy, rows: &BTreeMap<BucketId, BucketRow>) -> bool {
        let mut own = rows.values().filter(|row| row.owner == account.name);
        let is_shared = |row: &BucketRow| {
            row.rules().site_rule().is_some() || account.buckets.iter().any(|it| it.bucket == row.bucket)
        };
        let is_new_standby = !self.site.is_home && self.site.position.generation == 0;
        is_new_standby && own.clone().any(|row| row.rules().may_have_been_paired()) && !own.any(is_shared)
    }

    /// Makes an account's IAM entities equal to those of the copy. Entities of buckets that don't exist here yet are
    /// skipped.
    async fn follow_entities(
        &self,
        account: &AccountCopy,
        rows: &BTreeMap<BucketId, BucketRow>,
        taken: &mut CopyTaken,
    ) -> Result<(), Failure> {
        let client = self.client;
        let name = &account.name;

        // Read this site's entities in the same form as the source has sent its own.
        let is_here = |id: &BucketId| rows.get(id).is_some_and(|row| row.owner == *name);
        let ids: BTreeSet<BucketId> = account.buckets.iter().map(|it| it.bucket).filter(is_here).collect();
        let directory = client.directory_now().await?;
        let own = match directory.account(name) {
            Some(own) => entities_of(client, own, &ids, self.own_key).await?,
            None => Vec::new(),
        };
        let key_of = |entity: &Entity| {
            let key = entity.key(name);
            (key.kind, key.name)
        };
        let mut own: BTreeMap<_, _> = own.into_iter().map(|entity| (key_of(&entity), entity)).collect();

        // Work out the edits. Whatever remains in `own` afterwards no longer exists at the source, and is removed.
        let mut edits = Vec::new();
        for sent in &account.entities {
            let old = own.remove(&key_of(sent));
            let Some(entity) = self.within_profile(account, sent, &mut taken.gaps) else {
                edits.extend(old.map(|old| Edit::Remove(key_of(&old))));
                continue;
            };
            let entity = &*entity;
            match (entity, old) {
                (new, Some(old)) if *new == old => {}
                _ if bucket_of(entity).is_some_and(|id| !ids.contains(&id)) => {}
                // A share that has ended here stays ended.
                (_, Some(Entity::Share(old))) if old.ended_ms.is_some() => {}
                (Entity::Key(key), _) if directory.key(&key.id).is_some_and(|(owner, _)| *owner.name != **name) => {
                    let text = format!("the id of its key {} is taken at the standby", key.id);
                    taken.gaps.push(Gap::of_account(name, text));
                }
                _ => edits.push(Edit::Put(entity.clone())),
            }
        }
        edits.extend(own.into_keys().filter(|(kind, _)| *kind != EntityKind::Account).map(Edit::Remove));
        taken.differences += edits.len() as u64;
        if self.copy.is_trial {
            return Ok(());
        }
        // Revocations are committed first and separately, so that the refusal of another edit can't delay them.
        let (first, others): (Vec<_>, Vec<_>) = edits.into_iter().partition(goes_first);
        for batch in [in_batches(first), in_batches(others)].concat() {
            self.commit(name, batch).await?;
        }
        Ok(())
    }

    /// Returns an entity in the form that this cluster's enforced security profile allows, or `None` if it must be left
    /// out. Adds a gap if the profile forbids the entity as it was sent.
    fn within_profile<'e>(
        &self,
        account: &AccountCopy,
        entity: &'e Entity,
        gaps: &mut Vec<Gap>,
    ) -> Option<Cow<'e, Entity>> {
        let map = self.client.map();
        let breach = breach_of_profile(map.security(), entity, self.client.now().millis());
        let Some((level, why)) = map.security().profile.zip(breach) else {
            return Some(Cow::Borrowed(entity));
        };
        let text = format!("the standby enforces the profile vn-l{level}: {why}");
        let Entity::Bucket(access) = entity else {
            gaps.push(Gap::of_account(&account.name, text));
            return None;
        };
        // Only public access is blocked. The bucket's policy is still copied, because it may take rights away.
        let bucket = account.buckets.iter().find(|it| it.bucket == access.bucket);
        gaps.extend(bucket.map(|it| Gap::setting(&it.name, text)));
        let public_access = BucketAccess::private(access.bucket).public_access;
        Some(Cow::Owned(Entity::Bucket(BucketAccess { public_access, ..access.clone() })))
    }

    /// Commits edits of one account, after wrapping their secrets under this cluster's own KEK.
    async fn commit(&self, account: &str, mut edits: Vec<Edit>) -> Result<(), Failure> {
        for edit in &mut edits {
            if let Edit::Put(Entity::Key(key)) = edit {
                let kek = self.client.wrapping_key(None, self.own_key).await?;
                key.wrapped_secret.0 = kek.rewrap(&WrappingKey::in_transit(), &key.wrapped_secret)?;
            }
        }
        let seen = self.client.directory_now().await?.epoch();
        let change = DirectoryChange { account: account.into(), seen, edits, has_priority: false };
        self.client.change_site(IamCommand::FollowAccount(FollowAccount { copy: self.stamp(), change })).await
    }

    /// Creates and configures a bucket. In a trial, or without `has_time`, it only plans the changes. Returns the
    /// bucket's row, if the bucket exists, and the plan.
    async fn follow_bucket(
        &self,
        account: &AccountCopy,
        copy: &BucketCopy,
        row: Option<&BucketRow>,
        local: &LocalState,
        has_time: bool,
    ) -> Result<(Option<BucketRow>, Plan), Failure> {
        let may_change = has_time && !self.copy.is_trial;
        let pair_id = local.pair_ids.get(&copy.bucket).copied().unwrap_or(copy.bucket);
        let mut row = match row.filter(|row| row.state != BucketState::Opening) {
            Some(row) => row.clone(),
            None if local.shredded.contains(&pair_id) => {
                return Err(Failure::new(FailureKind::Conflict, "it has shredded and deleted this bucket"));
            }
            None if may_change => self.create(&account.name, copy, pair_id).await?,
            None => return Ok((None, Plan::default())),
        };
        if (row.bucket, &row.name, &row.owner) != (copy.bucket, &copy.name, &account.name) {
            return Err(Failure::new(FailureKind::Conflict, "its name or its id is taken"));
        }
        let plan = self.plan(&row, &documents_of(self.client, &row).await?, copy, local);
        if may_change {
            for change in plan.changes.clone() {
                row = row_of(self.client.configure_bucket(&row, change).await?)?;
            }
        }
        Ok((Some(row), plan))
    }

    async fn create(&self, owner: &str, copy: &BucketCopy, pair_id: BucketId) -> Result<BucketRow, Failure> {
        let join = SiteBucket { is_empty: true, ..self.site.bucket(&copy.name, owner) };
        let mut changes = vec![BucketChange::Versioning(Versioning::Enabled)];
        changes.extend(copy.lock.map(BucketChange::Lock));
        changes.push(BucketChange::Replication(ReplicationChange::Join(join)));
        if self.client.checks_site_keys() {
            let twin = Twin { pair_id, peer_id: copy.sender_id, is_compared: false };
            changes.push(BucketChange::Replication(ReplicationChange::Twin(twin)));
        }
        let bucket = copy.bucket;
        let name = copy.name.clone();
        let location = copy.location.clone();
        let create =
            CreateBucket { bucket, name, owner: owner.into(), location, numbered: true, access: None, changes };
        row_of(saga::create(&self.client.groups(), create).await?)
    }

    /// Works out the changes that make a bucket's settings equal to those in the copy.
    fn plan(&self, row: &BucketRow, documents: &[BucketDocument], copy: &BucketCopy, local: &LocalState) -> Plan {
        let mut plan = Plan::default();
        let rules = row.rules();
        // Lists a destructive change as waiting, and returns whether an operator has accepted it. An accepted change
        // stays in the list until it is applied, because the system group looks for the acceptance there.
        let mut ask_operator = |what: Destruction| {
            let is_accepted = local.is_accepted(row.bucket, &what);
            plan.waiting.push(WaitingChange::new(row.bucket, &row.name, what));
            is_accepted
        };
        let mut changes = Vec::new();
        if rules.versioning != Some(Versioning::Enabled) {
            changes.push(BucketChange::Versioning(Versioning::Enabled));
        }
        let pair_id = local.pair_ids.get(&row.bucket).copied().unwrap_or(row.pair_id());
        changes.extend(self.plan_pairing(row, copy, pair_id).into_iter().map(BucketChange::Replication));
        // Object lock can't be switched off, but its default retention can.
        let wanted_lock = copy.lock.or(rules.lock.map(|_| LockRule::default()));
        if let Some(lock) = wanted_lock.filter(|lock| Some(*lock) != rules.lock)
            && (!lock.is_weaker_than(rules.lock) || ask_operator(Destruction::Lock(lock)))
        {
            changes.push(BucketChange::Lock(lock));
        }
        for kind in FOLLOWED_DOCUMENTS {
            let own = documents.iter().find(|it| it.name.kind == kind);
            let new = copy.documents.iter().find(|it| it.name.kind == kind);
            match new {
                _ if own == new => {}
                Some(new) if !new.expires() || ask_operator(Destruction::Expiry(new.content.clone())) => {
                    changes.push(BucketChange::PutDocument(new.clone()));
                }
                // The source has removed the document, or its new lifecycle rules are not accepted yet. The old rules
                // must go in that case too, because they could delete what the source now keeps.
                _ => changes.extend(own.map(|own| BucketChange::DeleteDocument(own.name.clone()))),
            }
        }
        plan.gaps.extend(self.lacking_classes(copy));
        changes.extend(self.plan_events(row, copy, &mut plan.gaps));
        Plan { changes, ..plan }
    }

    /// Returns the changes that make a bucket a part of the pair, and that record whether the active site has compared
    /// it. With that record, this site need not compare the bucket again after a failover.
    fn plan_pairing(&self, row: &BucketRow, copy: &BucketCopy, pair_id: BucketId) -> Vec<ReplicationChange> {
        let rules = row.rules();
        let join = self.site.bucket(&row.name, &row.owner);
        // A bucket that does not replicate to this peer yet joins the pair now, and its twin at the peer is not known.
        let is_adopted = rules.site_rule().is_none_or(|rule| rule.destination != join.destination);
        let alone = Twin { pair_id, peer_id: None, is_compared: false };
        let mut changes = Vec::new();
        if is_adopted && self.client.checks_site_keys() {
            changes.push(ReplicationChange::Twin(alone));
        }
        if is_adopted || !self.site.is_obeyed_by(rules) {
            changes.push(ReplicationChange::Join(join));
        }
        if copy.sender_id.is_some() && self.client.checks_site_keys() {
            let old = rules.twin.filter(|old| !is_adopted && old.peer_id.is_some());
            let new = Twin { peer_id: copy.sender_id, is_compared: copy.compared_with == Some(row.bucket), ..alone };
            match old {
                None => changes.push(ReplicationChange::NewTwin(new)),
                Some(old) if old != new => changes.push(ReplicationChange::Twin(new)),
                Some(_) => {}
            }
        }
        changes
    }

    /// Returns a gap for each storage class that the bucket's lifecycle rules use and this site lacks.
    fn lacking_classes(&self, copy: &BucketCopy) -> Vec<Gap> {
        let document = copy.documents.iter().find(|it| it.name.kind == DocumentKind::Lifecycle);
        let map = self.client.map();
        let mut classes = Vec::new();
        for rule in document.and_then(|it| Lifecycle::decode(&it.content).ok()).iter().flat_map(Lifecycle::enabled) {
            classes.extend(rule.transitions.iter().map(|it| it.class));
            classes.extend(rule.noncurrent_transitions.iter().map(|it| it.class));
        }
        classes.retain(|class| map.pools().mapping(*class).is_none());
        classes
            .iter()
            .map(|it| Gap::setting(&copy.name, format!("the standby lacks the class {}", it.name())))
            .collect()
    }

    /// Returns the change of a bucket's event rules, if one is needed. Rules whose target this site lacks are left out:
    /// nobody would deliver their events, and their full queue would make the bucket refuse writes.
    fn plan_events(&self, row: &BucketRow, copy: &BucketCopy, gaps: &mut Vec<Gap>) -> Option<BucketChange> {
        let mut rules = copy.notifications.as_ref().map(|it| it.rules.clone()).unwrap_or_default();
        rules.retain(|rule| {
            let accounts = self.event_targets.get(rule.target());
            let is_served = accounts.is_some_and(|all| all.iter().any(|it| it == "*" || *it == row.owner));
            let text = format!("the standby lacks the event target {}", rule.target());
            gaps.extend((!is_served).then(|| Gap::setting(&row.name, text)));
            is_served
        });
        let own = row.rules().notifications.as_ref().map_or(&[][..], |it| &it.rules[..]);
        // The other site may lack an event target, and so have left out some of the home site's rules. When the home
        // site follows after a failover, it must keep those rules.
        let stays = rules == own || (self.site.is_home && rules.iter().all(|rule| own.contains(rule)));
        let bucket = row.name.clone();
        let account = row.owner.clone();
        (!stays).then_some(BucketChange::Notifications(Notifications { bucket, account, rules }))
    }

    /// Adds the source's erasures, shreds and deletions of buckets to the waiting changes, and stores the list. Also
    /// continues the deletions that an operator has accepted.
    async fn report_waiting(
        &self,
        mut waiting: Vec<WaitingChange>,
        rows: &BTreeMap<BucketId, BucketRow>,
        local: &LocalState,
        gaps: &mut Vec<Gap>,
    ) -> Result<(), Failure> {
        let sent: BTreeSet<BucketId> =
            self.copy.accounts.iter().flat_map(|it| &it.buckets).map(|it| it.bucket).collect();

        // List the source's erasures and shreds.
        for order in self.copy.orders.iter().filter(|order| order.what.is_order()) {
            // If the source has deleted the bucket since, it no longer knows the pair id. The bucket is then found by
            // its name.
            let deleted = || rows.values().find(|row| row.name == order.name && !sent.contains(&row.bucket));
            let row = rows.get(&order.bucket).or_else(deleted).filter(|row| row.rules().site_rule().is_some());
            let Some(row) = row else { continue };
            waiting.push(WaitingChange {
                until: order.until,
                ..WaitingChange::new(row.bucket, &row.name, order.what.clone())
            });
        }
        gaps.extend(rows.values().filter_map(|row| shred_gap(row, &waiting, local)));
        // A shred is removed from the waiting changes once it has begun here and its acceptance is recorded. If an
        // operator cancels it here later, it is listed again, and must be accepted again.
        waiting.retain(|change| {
            let is_open =
                |old: &WaitingChange| !old.is_accepted && old.bucket == change.bucket && old.what == change.what;
            let has_begun = matches!(change.what, Destruction::Shred(_)) && local.shredded.contains(&change.bucket);
            !has_begun || local.changes.iter().any(is_open)
        });

        // A paired bucket that is missing from the copy was deleted at the source.
        for row in rows.values() {
            if row.rules().site_rule().is_none() || sent.contains(&row.bucket) {
                continue;
            }
            waiting.push(WaitingChange::new(row.bucket, &row.name, Destruction::Deletion));
            if local.is_accepted(row.bucket, &Destruction::Deletion) {
                let deleted = self.delete(row).await;
                or_gap(deleted, |text| Gap::new(GapKind::Deleted, &row.name, text), gaps)?;
            }
        }

        // Cut the list to the size that the system group stores.
        let count = waiting.len();
        let mut bytes = 0;
        waiting.retain(|change| {
            bytes += change.to_wire().len();
            bytes <= CHANGES_BYTES_MAX
        });
        if waiting.len() < count {
            gaps.push(Gap::setting(
                "other changes",
                format!("{} more changes wait, which the standby has no room to list", count - waiting.len()),
            ));
        }
        self.client.report_site(SiteReport::Changes((self.stamp(), waiting))).await
    }

    /// Deletes a bucket. If that is refused, it adds the lifecycle rules that empty the bucket.
    async fn delete(&self, row: &BucketRow) -> Result<(), Failure> {
        let emptying = BucketDocument::emptying();
        if self.client.delete_bucket(&row.name, row.bucket).await? != Outcome::Done
            && !documents_of(self.client, row).await?.contains(&emptying)
        {
            row_of(self.client.configure_bucket(row, BucketChange::PutDocument(emptying)).await?)?;
        }
        Ok(())
    }
}
