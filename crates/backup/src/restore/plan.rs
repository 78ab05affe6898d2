//! Plans a restore: its point in time, its accounts and buckets, and the existing data that it overwrites.

use super::choice::{backup_at, time_in};
use super::deletion::{History, before_deletion};
use super::joint::{has_ranges, only_finishes, shared_places, time_not_named, with_advice, with_other_agents};
use super::left_out::deleted_before;
use super::places::homes;
use super::prepared::{BucketPlan, Restore, Rights};
use super::request::{Company, Forecast, Progress, RestoreRequest, Scope, When, recorded_subject, request_id};
use super::source::{Selection, Source};
use super::start::Start;
use super::target_cluster::restores;
use crate::contents::Contents;
use crate::coverage::last_whole_ms;
use crate::replay::{Keys, Replayed, Scratch};
use crate::repository::calendar_of;
use crate::repository::{Manifest, Repository, Summary};
use crate::restore_error::{RestoreError, Result, failed};
use plinth_client::Client;
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::backup::joint::{JointRestore, Places};
use plinth_protocol::backup::restored_ids::has_made;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::{ACCOUNT_ROOT, AccountState};
use plinth_protocol::meta::{BucketsQuery, RestoreRow};
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::OPEN_DATA_BUCKET;
use plinth_protocol::{BucketId, ClusterId, Epoch, FailureKind, HybridTime};
use plinth_remote::date_text;
use std::sync::{Arc, OnceLock};

/// Returns what the backups say about the last write to a scope's keys, and the deletions after it.
async fn history_of(repository: &Repository, backups: &[Summary], scope: &Scope) -> Result<History> {
    let Scope::Bucket { name, keys, .. } = scope else {
        return Err(failed(FailureKind::Invalid, "before-deletes is for a bucket or its keys"));
    };
    let found = before_deletion(repository, backups, name, &keys.clone().unwrap_or_default()).await?;
    found.ok_or_else(|| failed(FailureKind::NotFound, format!("no backup has a bucket {name}")))
}

/// Extends the error which says that other agents have a scope's keys, if this repository has deletions of those keys.
async fn with_own_deletions(
    error: RestoreError,
    repository: &Repository,
    backups: &[Summary],
    scope: &Scope,
) -> RestoreError {
    match history_of(repository, backups, scope).await {
        Ok(History { deleted: Some(at), .. }) => {
            let at = date_text(calendar_of(backups).date_ms(at));
            with_advice(
                error,
                &format!("This repository has deletions from {at}: to undo them, add --at before-deletes"),
            )
        }
        _ => error,
    }
}

/// Returns whether the rows lack the bucket that is asked for, or all the objects that are.
pub(super) fn is_gone(rows: &Replayed, scope: &Scope) -> Result<bool> {
    let Scope::Bucket { name, keys, .. } = scope else { return Ok(false) };
    let Some(bucket) = rows.buckets()?.into_iter().find(|row| row.name == *name) else { return Ok(true) };
    let mut versions = rows.versions(bucket.bucket, &keys.clone().unwrap_or_default());
    while let Some(version) = versions.take()? {
        if version.is_latest && !version.row.marker {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the keys of a bucket whose rows a scope needs.
pub(super) fn needed_keys(scope: &Scope, bucket: &BucketRow) -> Option<Keys> {
    match scope {
        Scope::Cluster { .. } => Some(Keys::default()),
        Scope::Account(name) => (bucket.owner == *name).then(Keys::default),
        Scope::Bucket { name, keys, .. } => (bucket.name == *name).then(|| keys.clone().unwrap_or_default()),
    }
}

/// A backup at the time that a request means.
struct Chosen {
    backup: Manifest,
    at: HybridTime,
    source: Arc<Source>,
    /// The places that the request needs, if the backup has only some of them.
    shared: Option<Places>,
    /// The newest backup of the repository lacks some of those places.
    is_handed_over: bool,
}

/// Returns the error for a joint restore whose time is not named, with the times that this repository knows.
async fn advise_times(
    repository: &Repository,
    backups: &[Summary],
    request: &RestoreRequest,
    contents: &Contents,
    places: &Places,
) -> Result<RestoreError> {
    let mut history = None;
    let mut earlier = None;
    if let (Scope::Bucket { keys, .. }, false) = (&request.scope, request.when == When::Latest) {
        let found = history.insert(history_of(repository, backups, &request.scope).await?);
        let keys = keys.clone().unwrap_or_default();
        earlier = deleted_before(repository, backups, found.bucket, &keys, found.time).await?.left_out();
    }
    Ok(time_not_named(contents, places, time_in(backups, None)?, history, earlier, &calendar_of(backups)))
}

/// Replays the time that a request means. Without `needs_objects`, the rows of objects are left out.
async fn replay(
    repository: &Repository,
    backups: &[Summary],
    scratch: &Scratch,
    request: &RestoreRequest,
    needs_objects: bool,
) -> Result<Chosen> {
    let RestoreRequest { when, scope, .. } = request;
    let mut history = None;
    let mut latest: Option<Contents> = None;
    // With ranges, the latest time is looked at first: other agents may have later writes to the same bucket.
    if *when == When::BeforeDeletes && !has_ranges(backups) {
        history = Some(history_of(repository, backups, scope).await?);
    }
    loop {
        let asked = if let When::At(at) = when { Some(*at) } else { history.map(|it| it.time) };
        let at = time_in(backups, asked)?;
        let backup = backup_at(repository, backups, at).await?;
        let reader = repository.reader(&backup).await?;
        // The system group tells whether other agents are needed. The shards take much longer to replay.
        let system = Replayed::of_system(&reader, &backup, at, scratch).await?;
        // The agent that has the shards now may know later writes than those from which this time was found.
        let present = latest.as_ref().filter(|_| *when == When::Unsaid && request.is_joint_if_shared());
        let shared = match present.map(|contents| shared_places(contents, &system, scope)) {
            None | Some(Ok(None)) => shared_places(&backup.contents, &system, scope),
            Some(with_others) => with_others,
        };
        let contents = latest.get_or_insert_with(|| backup.contents.clone());
        let is_joint = matches!(shared, Ok(Some(_))) && request.is_joint_if_shared();
        if *when == When::BeforeDeletes && history.is_none() && !is_joint {
            history = Some(history_of(repository, backups, scope).await?);
            continue;
        }
        let shared = match shared {
            Err(elsewhere) if *when == When::Unsaid => {
                return Err(with_own_deletions(elsewhere, repository, backups, scope).await);
            }
            shared => shared?,
        };
        if let Some(places) = shared.as_ref().filter(|_| is_joint && !matches!(when, When::At(_))) {
            return Err(advise_times(repository, backups, request, contents, places).await?);
        }
        let is_handed_over = !matches!(shared_places(contents, &system, scope), Ok(None));
        let needed = |row: &BucketRow| needed_keys(scope, row).filter(|_| needs_objects);
        let rows = system.with_shards(&reader, &backup, at, scratch, &needed).await?;
        if matches!(when, When::Unsaid | When::BeforeDeletes) && is_gone(&rows, scope)? {
            match history {
                None => {
                    history = Some(history_of(repository, backups, scope).await?);
                    continue;
                }
                // The keys may have been deleted while another agent had their shards.
                Some(history) if !history.was_used() && has_ranges(backups) && !request.only_lost => {
                    let text = format!(
                        "these backups have no such objects, and no write or deletion of them. To restore the empty \
                         state, add --at {}",
                        date_text(last_whole_ms(calendar_of(backups).date(at)))
                    );
                    return Err(failed(FailureKind::NotFound, text));
                }
                Some(_) => {}
            }
        }
        let source = Arc::new(Source::new(rows, reader, request.bytes_per_s));
        return Ok(Chosen { backup, at, source, shared, is_handed_over });
    }
}

/// Returns the backups that a request may use, and the cluster that they are of.
async fn usable_backups(repository: &Repository, request: &RestoreRequest) -> Result<(Vec<Summary>, ClusterId)> {
    let state = repository.state().await?;
    let backups = match request.backup {
        Some(id) => vec![Summary { calendar: calendar_of(&state.backups), ..state.backup(id)?.clone() }],
        None => repository.summaries().await?,
    };
    let latest = time_in(&backups, None)?;
    let cluster = match state.cluster {
        Some(cluster) => cluster,
        None => backup_at(repository, &backups, latest).await?.contents.cluster,
    };
    Ok((backups, cluster))
}

/// Returns the record of a restore that begins now.
fn new_record(id: u128, chosen: &Chosen, request: &RestoreRequest) -> RestoreRow {
    let scope = &request.scope;
    let contents = &chosen.backup.contents;
    RestoreRow {
        id,
        source: contents.cluster,
        source_name: contents.cluster_name.clone(),
        subject: recorded_subject(scope),
        at: request.recorded_time(chosen.at),
        began: HybridTime(0),
        ended: None,
        succeeds: (*scope == Scope::Cluster { is_beside: false }).then_some(contents.epoch.unwrap_or(Epoch(0))),
        erased_until: None,
        unsettled: Vec::new(),
        joint: None,
        directory: None,
        is_opened: false,
        is_announcement: false,
    }
}

/// Returns the record with which a restore begins, resumes, or joins the other agents.
fn record_of(id: u128, chosen: &Chosen, request: &RestoreRequest, resumed: Option<&RestoreRow>) -> RestoreRow {
    let mut record = resumed.cloned().unwrap_or_else(|| new_record(id, chosen, request));
    if let Some(needed) = chosen.shared.clone().filter(|_| record.joint.is_none() && request.is_joint_if_shared()) {
        let agents = chosen.backup.contents.agents.clone();
        record.joint = Some(Box::new(JointRestore { needed, agents, ..JointRestore::default() }));
    }
    record
}

/// Returns a client of the target that speaks in the source's stamps.
pub(super) fn in_source_stamps(target: &Client, source: ClusterId, calendar: &Calendar) -> Client {
    if target.map().cluster == source { target.in_stamps() } else { target.in_stamps_of(calendar.clone()) }
}

/// Returns what is known of a restore before its contents are planned.
fn first_forecast(chosen: &Chosen, record: &RestoreRow, resumes: bool) -> Forecast {
    let shards = chosen.backup.contents.shards.clone();
    let joint = record.joint.as_deref().cloned();
    Forecast { resumes, shards, joint, ..Forecast::default() }
}

/// Returns the time of an unfinished restore if the request, which has this id, means to resume it. Otherwise it is the asked one.
fn resumed_time(unfinished: Option<&RestoreRow>, asked: When, id: u128) -> When {
    match (unfinished, asked) {
        (Some(row), When::Unsaid) => When::At(row.at),
        (Some(row), When::Latest | When::BeforeDeletes) if row.id == id => When::At(row.at),
        _ => asked,
    }
}

pub(super) async fn plan(
    repository: &Repository,
    target: &Client,
    scratch: &Scratch,
    mut request: RestoreRequest,
    start: &Arc<Start>,
    progress: Arc<Progress>,
) -> Result<Restore> {
    require(target, Feature::Backups)?;
    let (backups, cluster) = usable_backups(repository, &request).await?;
    let calendar = calendar_of(&backups);
    let target = &in_source_stamps(target, cluster, &calendar);
    if let When::At(date) = request.when {
        request.when = When::At(calendar.stamp(date));
    }
    let asked = request.when;
    let id = request_id(cluster, &request.scope, asked);
    let ids = [When::Unsaid, When::Latest, When::BeforeDeletes].map(|when| request_id(cluster, &request.scope, when));
    let may_resume = !request.only_lost;
    let find_unfinished = |known: &[RestoreRow]| unfinished_among(known, &ids).filter(|_| may_resume);
    let mut known = restores(target).await?;
    let mut unfinished = find_unfinished(&known);
    request.when = resumed_time(unfinished.as_ref(), asked, id);
    let only_finishes = only_finishes(unfinished.as_ref(), &request);
    let chosen = replay(repository, &backups, scratch, &request, !only_finishes).await;
    let chosen = chosen.map_err(|error| with_other_agents(error, &backups))?;
    let at = request.recorded_time(chosen.at);
    loop {
        let resumed = unfinished.as_ref().filter(|row| row.at == at);
        let record = record_of(id, &chosen, &request, resumed);
        let forecast = first_forecast(&chosen, &record, resumed.is_some());
        let mut restore = Restore {
            backup: chosen.backup.clone(),
            at: chosen.at,
            calendar: calendar.clone(),
            forecast,
            source: chosen.source.clone(),
            buckets: Vec::new(),
            accounts: Vec::new(),
            request: request.clone(),
            erasures: Vec::new(),
            older: Vec::new(),
            superseded: unfinished.as_ref().filter(|row| row.at != at).map(|row| row.id),
            last_ended: known.iter().find(|row| row.id == record.id).and_then(|row| row.ended),
            is_repeated: known.iter().any(|row| is_finished_twin(row, &record)),
            start: start.clone(),
            newer_from: OnceLock::new(),
            only_finishes,
            record,
            repository: repository.clone(),
            target: target.clone(),
            progress: progress.clone(),
        };
        let planned = restore.plan_contents(scratch, &known).await;
        if restore.record.joint.is_some() && unfinished.is_none() {
            // If another agent has begun meanwhile, this plan has taken its accounts and buckets for those of clients.
            known = restores(target).await?;
            unfinished = find_unfinished(&known);
            if unfinished.is_some() {
                continue;
            }
            restore.check_joint(&known)?;
        }
        planned?;
        restore.plan_warning_of_missing_keys();
        restore.note_other_repairs(chosen.shared.as_ref());
        restore.note_times(&backups, asked, chosen.is_handed_over).await?;
        return Ok(restore);
    }
}

/// Returns the unfinished restore that has one of these ids.
fn unfinished_among(known: &[RestoreRow], ids: &[u128]) -> Option<RestoreRow> {
    known.iter().find(|row| ids.contains(&row.id) && row.ended.is_none()).cloned()
}

/// Returns whether a row records a complete joint restore of the same things to the same time.
fn is_finished_twin(row: &RestoreRow, new: &RestoreRow) -> bool {
    let is_complete = row.ended.is_some() && row.joint.as_ref().is_some_and(|joint| joint.missing().is_empty());
    is_complete && new.joint.is_some() && (row.id, row.at) == (new.id, new.at)
}

fn require(target: &Client, feature: Feature) -> Result<()> {
    match target.map().has(feature) {
        true => Ok(()),
        false => Err(failed(FailureKind::Conflict, "the target is at an older version: see plinth upgrade status")),
    }
}

impl Restore {
    async fn plan_contents(&mut self, scratch: &Scratch, known: &[RestoreRow]) -> Result<()> {
        if self.record.joint.is_some() {
            require(&self.target, Feature::BackupRanges)?;
        }
        self.check_joint(known)?;
        if self.request.only_lost {
            return self.plan_buckets(Default::default()).await;
        }
        self.note_earlier_start();
        if matches!(self.request.scope, Scope::Cluster { .. }) && !self.forecast.resumes {
            self.check_empty(known.iter().find(|row| row.succeeds.is_some()).cloned()).await?;
        }
        let accesses = if self.request.is_follower() { Default::default() } else { self.plan_accounts().await? };
        self.plan_buckets(accesses).await?;
        self.plan_controls(scratch).await
    }

    /// Returns the date that it goes back to.
    pub fn date(&self) -> HybridTime {
        self.calendar.date(self.at)
    }

    pub(super) fn date_text(&self, stamp: HybridTime) -> String {
        date_text(self.calendar.date_ms(stamp))
    }

    pub(super) fn absent(&self, what: String) -> RestoreError {
        failed(FailureKind::NotFound, format!("there was no {what} at {}; see --at", self.date_text(self.at)))
    }

    async fn check_empty(&self, succession: Option<RestoreRow>) -> Result<()> {
        let buckets = self.target.buckets(BucketsQuery { prefix: String::new(), after: None, limit: 2, account: None });
        let (buckets, directory, map) = (buckets.await?, self.target.directory_now().await?, self.target.map());
        let has_accounts = directory.accounts().any(|account| &*account.name != ACCOUNT_ROOT);
        // A new cluster makes the bucket of its audit trail by itself.
        let has_buckets = buckets.buckets.iter().any(|row| ![AUDIT_BUCKET, OPEN_DATA_BUCKET].contains(&&*row.name));
        let has_succeeded = succession.is_some();
        if map.cluster == self.backup.contents.cluster || has_succeeded || has_accounts || has_buckets {
            let advice = match succession {
                Some(RestoreRow { source_name, ended: Some(ended), .. }) => {
                    format!("the restore of the cluster {source_name} into it has ended on {}", self.date_text(ended))
                }
                Some(RestoreRow { source_name, at, .. }) => format!(
                    "the restore of the cluster {source_name} to {} is unfinished. It resumes with the same --at or none",
                    self.date_text(at)
                ),
                None => "a cluster is restored into one that was just created".into(),
            };
            return Err(failed(FailureKind::Conflict, format!("{} is in use: {advice}", map.name)));
        }
        Ok(())
    }

    async fn plan_buckets(&mut self, mut accesses: std::collections::BTreeMap<BucketId, Rights>) -> Result<()> {
        let (scope, mut rows) = (self.request.scope.clone(), self.source.rows.buckets()?);
        let homes = homes(&rows);
        let (mut keys, mut new_name, mut new_owner) = (None, None, None);
        match &scope {
            Scope::Cluster { .. } => {}
            Scope::Account(name) => rows.retain(|row| row.owner == *name),
            Scope::Bucket { name, keys: some, new_name: other_name, new_owner: other_owner } => {
                rows.retain(|row| row.name == *name);
                rows.first().ok_or_else(|| self.absent(format!("bucket {name}")))?;
                (keys, new_name, new_owner) = (some.clone(), other_name.clone(), other_owner.clone());
            }
        }
        if let Some(Company::Follower { buckets, .. }) = &self.request.company {
            rows.retain(|row| buckets.contains(&row.bucket));
        }
        for source in rows {
            let home = homes[&source.bucket];
            if let Some(why) = self.why_left_out(&source, home)? {
                let text = format!("the bucket {} is not restored: {why}", source.name);
                if matches!(scope, Scope::Bucket { .. }) {
                    return Err(failed(FailureKind::NotFound, text));
                }
                self.forecast.notes.push(text);
                continue;
            }
            let mut plan = BucketPlan {
                selection: Selection {
                    bucket: source.bucket,
                    keys: keys.clone().unwrap_or_default(),
                    sample: None,
                    erased: Arc::default(),
                },
                name: new_name.clone().unwrap_or_else(|| source.name.clone()),
                owner: new_owner.clone().unwrap_or_else(|| source.owner.clone()),
                rights: self.within_profile(&source.name, accesses.remove(&source.bucket).unwrap_or_default()),
                home,
                is_incomplete: self.record.joint.is_some() && self.is_incomplete(&source, home)?,
                source,
                living: None,
                is_over: false,
                has_snapshots: false,
                is_deleted_since: false,
                lost: OnceLock::new(),
            };
            if self.request.only_lost {
                plan.living = self.target.bucket_now(&plan.name).await?.as_deref().cloned();
                self.buckets.extend(plan.living.is_some().then_some(plan));
                continue;
            }
            if plan.name == AUDIT_BUCKET && matches!(scope, Scope::Cluster { .. }) {
                // The target has a trail of its own.
                plan.name = format!("{AUDIT_BUCKET}-{}", self.backup.contents.cluster);
            }
            self.look_at_target(&mut plan).await?;
            if !plan.is_copy() && plan.source.documents.contains(&DocumentKind::Lifecycle) {
                let text =
                    "has lifecycle rules: unless they are changed, they expire what is old enough at their next run";
                self.forecast.notes.push(format!("{} {text}", plan.name));
            }
            self.buckets.push(plan);
        }
        if self.request.only_lost && self.buckets.is_empty() {
            let text = format!("{} has none of these buckets, so there is nothing to repair", self.target.map().name);
            return Err(failed(FailureKind::NotFound, text));
        }
        self.forecast.buckets = self.buckets.len() as u64;
        Ok(())
    }

    /// Returns whether a bucket is a clone that had not been filled in this backup's range.
    fn is_incomplete(&self, bucket: &BucketRow, home: BucketId) -> Result<bool> {
        Ok(self.backup.contents.span().meets(home) && self.source.rows.is_incomplete(bucket.bucket)?)
    }

    fn why_left_out(&self, bucket: &BucketRow, home: BucketId) -> Result<Option<&'static str>> {
        Ok(match () {
            () if bucket.rules().is_snapshot() => Some("it is a snapshot, whose objects are versions of its source"),
            () if bucket.name == OPEN_DATA_BUCKET => {
                Some("it is the catalogue of open data, which must be published again")
            }
            // All agents of a joint restore must create the same buckets. They report incomplete clones instead.
            () if self.record.joint.is_none() && self.is_incomplete(bucket, home)? => {
                Some("it is a clone that was not complete")
            }
            () => self.source.rows.is_shredded(bucket.bucket)?.then_some("it had been shredded"),
        })
    }

    async fn has_snapshots(&self, bucket: &BucketRow) -> Result<bool> {
        let is_of_it = |row: &BucketRow| row.rules().origin.is_some_and(|origin| origin.parent == bucket.bucket);
        let buckets = self.target.all_buckets(Some(bucket.owner.clone()));
        Ok(buckets.find(|row| row.rules().is_snapshot() && is_of_it(row)).await?.is_some())
    }

    async fn look_at_target(&mut self, plan: &mut BucketPlan) -> Result<()> {
        let conflict = |text: String| Err(failed(FailureKind::Conflict, text));
        let (name, owner) = (&plan.name, &plan.owner);
        if matches!(self.request.scope, Scope::Bucket { .. }) {
            let directory = self.target.directory_now().await?;
            if directory.account(owner).is_none_or(|account| account.row.state == AccountState::Closed) {
                return conflict(format!(
                    "the target has no account {owner}: restore that, or name another with --owner"
                ));
            }
        }
        // The creation of the bucket finishes a deletion that has stopped half-way.
        let living =
            self.target.bucket_now(name).await?.filter(|row| row.state == plinth_protocol::object::BucketState::Active);
        let Some(living) = living else { return self.check_bucket_quota(owner).await };
        // Anybody can take the name of a deleted bucket.
        if living.owner != *owner {
            return conflict(format!("the bucket {name} belongs to {} now, not to {owner}: use --as", living.owner));
        }
        if living.rules().is_snapshot() {
            return conflict(format!("the existing bucket {name} is a snapshot: use --as"));
        }
        if plan.source.rules().lock.is_some() && living.rules().lock.is_none() {
            return conflict(format!("the existing bucket {name} has no object lock, and the backup's has: use --as"));
        }
        plan.is_over = !(self.forecast.resumes && has_made(&self.record, &living));
        if plan.is_over {
            self.forecast.over = Some(match &self.request.scope {
                Scope::Account(account) => account.clone(),
                // Clients have made it between two tries, and there may be several.
                Scope::Cluster { .. } => self.target.map().name.clone(),
                Scope::Bucket { .. } => name.clone(),
            });
        }
        if plan.is_over && living.rules().standing().is_standby {
            return conflict(format!(
                "the existing bucket {name} is a standby, and takes only replicas: use --as, or --only-lost"
            ));
        }
        plan.has_snapshots = plan.is_over && self.has_snapshots(&living).await?;
        if plan.has_snapshots {
            self.forecast
                .notes
                .push(format!("the existing bucket {name} has snapshots: only current objects come back"));
        }
        plan.living = Some(BucketRow::clone(&living));
        Ok(())
    }
}
