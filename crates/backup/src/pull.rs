//! The pull: one run of a backup agent, which copies a cluster into a repository as a full or an incremental backup.
//!
//! ```text
//! full         mark ─▶ rows ─▶ mark (earliest) ─▶ mark (latest) ─▶ archive ─▶ manifest ─▶ confirm
//! incremental                                     mark (latest) ─▶ archive ─▶ manifest ─▶ confirm
//! ```
//!
//! The stripes and KEKs to which a row refers are copied when the row is read. Until the confirmation, the cluster
//! keeps its archive of changes and all deleted data, so a pull may be interrupted at any step. `start` chooses between
//! full and incremental, `rows` decides which rows must be sent, `times` checks the source's timestamps, and `copier`
//! moves the bytes.
//!
//! An agent whose grant has a range follows only the system group and the shards of that range. If the range has
//! shrunk, the next backup is incremental and has fewer shards. If it has grown, the next backup is a full one.

mod copier;
mod groups;
mod outcome;
mod periods;
mod range;
mod rows;
mod start;
mod times;

pub use outcome::{Progress, PullError, Pulled};

use crate::contents::{Changes, Contents, Controls, GroupContents};
use crate::repository::{Limit, Manifest, Repository, RepositoryError, Summary};
use copier::{Copier, Origin};
use futures_util::future::try_join_all;
use outcome::unexpected;
use plinth_client::Client;
use plinth_env::Backoff;
use plinth_iam::recipient::RecipientKey;
use plinth_protocol::backup::archive::{
    ArchiveCommand, ArchiveMark, ArchiveQuery, BACKUP_INCOMPLETE, BindGrant, ConfirmCopy, RepositoryReport, SavedPeriod,
};
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, Feature};
use plinth_protocol::meta::{Outcome, Query, Reply};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId, HybridTime, NodeId};
pub(crate) use rows::QUERY_TIME_MAX;
use rows::{RowCopy, ask};
use start::{Standing, Start};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

/// Bytes of rows after which a blob of changes ends.
const CHANGES_BYTES_MAX: u64 = 1 << 20;
/// Blobs of changes after which the next backup is a full one, unless the rows have more. A restore replays them all.
const CHANGE_BLOBS_MAX: usize = 1_000;
/// Blobs of rows that several shards may share, beyond one sharer each, before the next backup is a full one.
const SHARED_BLOBS_MAX: usize = 1_000;
/// Pauses before the groups are marked again, while the time of one is behind that of another.
const MARK_BACKOFF: Backoff = Backoff::unbounded(2);
/// How often one call starts again because the agent's range has changed under it.
const RESTARTS_MAX: usize = 3;

/// How to back up.
#[derive(Debug, Clone, Copy, Default)]
pub struct PullOptions {
    /// Take all rows, even if the changes would do.
    pub is_full: bool,
    /// Make a full backup even if the cluster does not know of the last one: an operator has found that one forged.
    pub is_anew: bool,
    /// Make a full backup without extending the last one, which gives up the times between them. It needs no room for deleted data.
    pub skips_changes: bool,
    /// Most bytes a second that are read from the cluster.
    pub bytes_per_s: Option<u64>,
    /// Whether the agent's keys are on an encrypted drive, for the cluster's compliance report.
    pub is_encrypted: Option<bool>,
    /// Trust the listing of packs from the last backup through the same [`Repository`], as a schedule does.
    pub keeps_listing: bool,
}

/// Makes one backup, and tells the cluster how that has ended. `client` needs a grant of the role `backup`.
///
/// After a failure, the next call keeps what this one has stored.
pub async fn pull(client: &Client, repository: &Repository, options: PullOptions) -> Result<Pulled, PullError> {
    pull_with_progress(client, repository, options, &watch::Sender::default()).await
}

/// As [`pull`], and shows how far it has come.
pub async fn pull_with_progress(
    client: &Client,
    repository: &Repository,
    options: PullOptions,
    progress: &watch::Sender<Progress>,
) -> Result<Pulled, PullError> {
    if !options.keeps_listing {
        repository.forget_listing();
    }
    let pulled = Box::pin(pull_own_range(client, repository, options, progress)).await;
    // The listing may be what is wrong, and it lacks the packs whose uploads were not answered.
    if matches!(pulled, Err(PullError::Repository(_))) {
        repository.forget_listing();
    }
    let is_full = matches!(pulled, Err(PullError::Repository(RepositoryError::Full(_))));
    // After another failure, the repository may be unreachable, or hold another cluster.
    if (pulled.is_ok() || is_full)
        && let Err(error) = report_repository(client, repository, is_full, options.is_encrypted).await
    {
        tracing::warn!(%error, "the cluster was not told what the repository has");
    }
    let failure = match &pulled {
        Ok(pulled) => match pulled.manifest.contents.unreadable.len() {
            0 => pulled.progress.alterations().map(|altered| format!("it is complete, but {altered}")),
            count => {
                let altered = pulled.progress.alterations().map_or(String::new(), |altered| format!(", and {altered}"));
                Some(format!("{BACKUP_INCOMPLETE} {count} stripes that the cluster could not read{altered}"))
            }
        },
        Err(_) if is_full => Some("its repository is full".into()),
        // The source is not to learn where the repository is.
        Err(PullError::Repository(_)) => Some("its repository has failed, or has refused it".into()),
        Err(error) => Some(error.to_string()),
    };
    let told = match (&pulled, &failure) {
        (Err(_), Some(failure)) => report_failure(client, failure).await,
        _ => client.report_backup(failure.as_deref()).await,
    };
    if let Err(failure) = told {
        tracing::warn!(%failure, "the cluster was not told how the backup has ended");
    }
    pulled
}

/// Backs up the agent's range. The end of a handover takes shards away from a running backup, which then starts again.
async fn pull_own_range(
    client: &Client,
    repository: &Repository,
    options: PullOptions,
    progress: &watch::Sender<Progress>,
) -> Result<Pulled, PullError> {
    let mut restarts = 0;
    loop {
        // In this order, the groups know the marks of that backup, even if another process has just made it.
        let last = repository.latest().await?;
        let saved = last.as_ref().map(|last| last.contents.span());
        let span = range::choose(client, saved).await?;
        client.refresh_map().await?;
        let calendar = client.calendar();
        let recipient = repository.recipient_key();
        if calendar != last.as_ref().map(|last| last.contents.calendar.clone()).unwrap_or_default() {
            times::check_calendar(&calendar, &repository.state().await?.backups, repository.now_ms())?;
        }
        let pull = Pull { client, repository, options, progress, recipient, span, calendar };
        let pulled = pull.run(last.as_ref()).await;
        let may_restart = restarts < RESTARTS_MAX && matches!(pulled, Err(PullError::Cluster(_)));
        if !may_restart || !range::choose(client, saved).await.is_ok_and(|span| span != pull.span) {
            return pulled;
        }
        restarts += 1;
    }
}

/// Tells the cluster which shards and times the repository can restore, and how full it is.
async fn report_repository(
    client: &Client,
    repository: &Repository,
    is_full: bool,
    is_encrypted: Option<bool>,
) -> Result<(), PullError> {
    if !client.map().has(Feature::BackupRanges) {
        return Ok(());
    }
    let periods = periods_of(&repository.undamaged(&repository.state().await?).await?);
    let used_percent = if is_full { Some(100) } else { repository.fullness().map(|fullness| fullness.percent()) };
    let is_encrypted = is_encrypted.filter(|_| client.map().has(Feature::ProfileEditions));
    send_report(client, RepositoryReport { periods, used_percent, is_encrypted, routine_failure: None }).await
}

/// Tells the cluster which times a repository can still restore after a prune. Only a backup measures how full it is.
///
/// A repository that lacks the agent's newest reported backup is a copy, or another cluster's, and is not reported.
pub async fn report_prune(client: &Client, repository: &Repository) -> Result<(), PullError> {
    let Some(reported) = range::own_row(client, GROUP_SYSTEM).await?.and_then(|row| row.repository) else {
        return Ok(());
    };
    let state = repository.state().await?;
    let end = |periods: &[SavedPeriod]| periods.last().map(|period| period.latest);
    if state.cluster != Some(client.map().cluster) || end(&periods_of(&state.backups)) < end(&reported.periods) {
        return Ok(());
    }
    let periods = periods_of(&repository.undamaged(&state).await?);
    send_report(client, RepositoryReport { periods, routine_failure: None, ..reported }).await
}

/// Tells the cluster why there is no new backup. If the last one lacks stripes, the status goes on saying so.
pub async fn report_failure(client: &Client, why: &str) -> Result<(), Failure> {
    const AFTERWARDS: &str = "; afterwards, ";
    let earlier = range::own_row(client, GROUP_SYSTEM).await?.and_then(|row| row.backups.failed);
    let lack = earlier.as_ref().and_then(|failed| failed.reason.split(AFTERWARDS).next());
    match lack.filter(|lack| lack.starts_with(BACKUP_INCOMPLETE)) {
        Some(lack) => client.report_backup(Some(&format!("{lack}{AFTERWARDS}{why}"))).await,
        None => client.report_backup(Some(why)).await,
    }
}

/// Tells the cluster that a verification has found backups of the agent's first repository damaged.
pub async fn report_quarantine(client: &Client, repository: &Repository) -> Result<(), PullError> {
    let state = repository.state().await?;
    let is_newest_sound = repository.undamaged(&state).await?.last() == state.backups.last();
    if state.cluster == Some(client.map().cluster) && !is_newest_sound {
        report_failure(client, "a verification has found it damaged").await?;
    }
    report_prune(client, repository).await
}

/// Tells the cluster which steps of the agent's routine have failed, unless it knows. An empty text says that none has.
pub async fn report_routine(client: &Client, failure: &str) -> Result<(), PullError> {
    if !client.map().has(Feature::BackupRoutine) {
        return Ok(());
    }
    let failure = &failure[..failure.floor_char_boundary(plinth_protocol::text::REASON_BYTES_MAX)];
    match range::own_row(client, GROUP_SYSTEM).await?.and_then(|row| row.repository) {
        Some(reported) if reported.routine_failure.as_deref().unwrap_or_default() != failure => {
            send_report(client, RepositoryReport { routine_failure: Some(failure.into()), ..reported }).await
        }
        _ => Ok(()),
    }
}

fn periods_of(backups: &[Summary]) -> Vec<SavedPeriod> {
    periods::merged(backups.iter().map(|backup| SavedPeriod {
        shards: backup.shards.unwrap_or_default(),
        earliest: backup.earliest,
        latest: backup.latest,
    }))
}

async fn send_report(client: &Client, report: RepositoryReport) -> Result<(), PullError> {
    client.change_archive(GROUP_SYSTEM, ArchiveCommand::ReportRepository((client.config().node, report))).await?;
    Ok(())
}

/// One run.
struct Pull<'a> {
    client: &'a Client,
    repository: &'a Repository,
    options: PullOptions,
    progress: &'a watch::Sender<Progress>,
    recipient: RecipientKey,
    /// The shards that it copies.
    span: ShardSpan,
    /// The source's calendar when the run began.
    calendar: Calendar,
}

/// A backup that the archive continues.
#[derive(Clone, Copy)]
struct Parent<'a> {
    manifest: &'a Manifest,
    /// Those of its shards that the agent still has.
    kept: &'a ShardSpan,
}

/// A mark of each group, all made while the shards had the ranges of one map.
struct Marks {
    map: Arc<ClusterMap>,
    marks: BTreeMap<GroupId, ArchiveMark>,
}

impl Marks {
    /// Returns the contents of each group of a range, with those that were split off since some contents were read.
    fn continued(&self, known: &[GroupContents], span: &ShardSpan) -> Result<Vec<GroupContents>, PullError> {
        groups::continued(known, &self.map.shards, &groups::within(&self.map.shards, span))
            .ok_or_else(|| unexpected("Map, with an unknown shard"))
    }

    /// Returns the end of the last whole millisecond that no group has a later entry of. Within a millisecond, the times of two
    /// groups have no order.
    fn complete_to(&self) -> HybridTime {
        let earliest = self.marks.values().map(|mark| mark.time.millis()).min().unwrap_or(0);
        HybridTime(HybridTime::from_millis(earliest).0.saturating_sub(1))
    }

    /// Returns a time after all of them.
    fn all_passed(&self) -> HybridTime {
        HybridTime::from_millis(self.marks.values().map(|mark| mark.time.millis()).max().unwrap_or(0) + 1)
    }
}

impl Pull<'_> {
    fn domain(&self) -> NodeId {
        self.client.config().node
    }

    async fn run(&self, last: Option<&Manifest>) -> Result<Pulled, PullError> {
        let standings = self.standings(&self.span).await?;
        self.repository.admit(self.client.map().cluster).await?;
        self.check_is_own_repository(last, &standings)?;
        self.bind(&standings).await?;
        self.report_level(&standings).await?;
        // Without a report, the cluster takes a confirmed backup for one of all shards.
        if !self.span.is_whole() && standings.iter().all(|(_, row)| row.repository.is_none()) {
            report_repository(self.client, self.repository, false, self.options.is_encrypted).await?;
        }
        let (manifest, why_full) = match last {
            None => (self.full(None).await?, Some("it is the first backup".into())),
            Some(last) => match start::decide(&last.contents, &self.span, &standings, &self.client.map().shards) {
                Start::Refuse(_) if self.options.is_anew => {
                    (self.full(None).await?, Some("the cluster does not know of the last backup".into()))
                }
                Start::Refuse(why) => return Err(PullError::Refused(why)),
                Start::Anew(why) => (self.full(None).await?, Some(why)),
                Start::Continue(_) if self.options.skips_changes => {
                    (self.full(None).await?, Some("that was asked for".into()))
                }
                Start::Continue(kept) => self.go_on(Parent { manifest: last, kept: &kept }).await?,
            },
        };
        self.confirm(&manifest.contents, &self.span).await?;
        let gap_from = if why_full.is_some() { self.gap_before(&manifest.contents).await? } else { None };
        Ok(Pulled { manifest, why_full, gap_from, progress: *self.progress.borrow() })
    }

    /// Returns the end of the earlier backups, if they don't reach the start of this full one.
    async fn gap_before(&self, full: &Contents) -> Result<Option<HybridTime>, PullError> {
        let backups = self.repository.state().await?.backups;
        let ends = backups.iter().filter(|backup| backup.earliest < full.earliest).map(|backup| backup.latest);
        Ok(ends.max().filter(|end| *end < full.earliest))
    }

    /// Refuses the first backup of a grant if the repository's last backup has other shards. Another agent is probably using
    /// that repository, and would be locked out of it.
    fn check_is_own_repository(&self, last: Option<&Manifest>, standings: &[Standing]) -> Result<(), Failure> {
        let is_first = standings.iter().all(|(_, row)| row.marked.is_none());
        let Some(saved) = last.map(|last| last.contents.span()) else { return Ok(()) };
        if !is_first || *saved == self.span || self.options.is_anew {
            return Ok(());
        }
        let text = format!(
            "this grant has the shards {}, and the repository's last backup has {saved}. Each agent needs its own \
             repository. If no other agent uses this one any more: plinth backup create --anew",
            self.span
        );
        Err(Failure::new(FailureKind::Conflict, text))
    }

    /// Has the cluster seal KEKs to this backup key, unless it does.
    async fn bind(&self, standings: &[Standing]) -> Result<(), Failure> {
        let own = self.recipient.public;
        match standings.iter().find(|(group, _)| *group == GROUP_SYSTEM).and_then(|(_, row)| row.grant.recipient) {
            Some(bound) if bound == own => Ok(()),
            Some(_) => {
                let text = "the grant is bound to another backup key. Unless this agent has changed its key, somebody \
                    else has used the grant: revoke it. Otherwise an operator repeats it with --recipient, which \
                    plinth backup init prints";
                Err(Failure::new(FailureKind::Denied, text))
            }
            None => {
                let bind = ArchiveCommand::BindGrant(BindGrant { domain: self.domain(), recipient: own });
                self.client.change_archive(GROUP_SYSTEM, bind).await.map(drop)
            }
        }
    }

    /// Tells the cluster which formats this program reads, unless it knows.
    async fn report_level(&self, standings: &[Standing]) -> Result<(), Failure> {
        let is_known = standings.iter().any(|(group, row)| *group == GROUP_SYSTEM && row.level == Some(FEATURE_LEVEL));
        if is_known || !self.client.map().has(Feature::NarrowStripes) {
            return Ok(());
        }
        let report = ArchiveCommand::ReportLevel((self.domain(), FEATURE_LEVEL));
        self.client.change_archive(GROUP_SYSTEM, report).await.map(drop)
    }

    /// Makes the backup after one that the archive continues, and says why if it is a full one.
    async fn go_on(&self, parent: Parent<'_>) -> Result<(Manifest, Option<String>), PullError> {
        let last = &parent.manifest.contents;
        // The run that made it may have been killed before it could.
        self.confirm(last, parent.kept).await?;
        let why = match self.why_full(parent) {
            Some(why) => why,
            None => match self.incremental(parent, &self.marks_after(last.latest).await?).await? {
                Ok(manifest) => return Ok((manifest, None)),
                Err(why) => why,
            },
        };
        Ok((self.full(Some(parent)).await?, Some(why.into())))
    }

    fn why_full(&self, parent: Parent<'_>) -> Option<&'static str> {
        let last = &parent.manifest.contents;
        let count = |of: fn(&GroupContents) -> usize| last.groups.iter().map(of).sum::<usize>();
        let distinct = BTreeSet::from_iter(last.groups.iter().flat_map(|group| &group.rows)).len();
        match count(|group| group.changes.len()) >= count(|group| group.rows.len()).max(CHANGE_BLOBS_MAX) {
            _ if !parent.kept.includes(&self.span) => Some("the agent has more shards now"),
            _ if self.options.is_full || self.options.is_anew => Some("that was asked for"),
            true => Some("there are many changes since the last full backup"),
            // A restore replays the rows of a parent once for each of its halves.
            false if count(|group| group.rows.len()) > SHARED_BLOBS_MAX + 2 * distinct => Some("shards have split"),
            false => None,
        }
    }

    async fn standings(&self, span: &ShardSpan) -> Result<Vec<Standing>, Failure> {
        let standing = async |group| {
            let row = range::own_row(self.client, group).await?;
            Ok((group, row.ok_or_else(|| range::no_grant(group))?))
        };
        try_join_all(groups::within(&self.client.map().shards, span).into_iter().map(standing)).await
    }

    /// Marks the archive of each group. The agent has followed the system group and the shards of `followed` so far,
    /// and begins to follow the other shards. Without `followed`, it begins to follow all groups.
    async fn marks(&self, followed: Option<&ShardSpan>) -> Result<Marks, PullError> {
        loop {
            let map = self.client.map();
            let followed = followed.map(|span| groups::within(&map.shards, span)).unwrap_or_default();
            let mark = async |group| {
                let command = match followed.contains(&group) {
                    true => ArchiveCommand::MarkArchive(self.domain()),
                    false => ArchiveCommand::FollowArchive(self.domain()),
                };
                match self.client.change_archive(group, command).await? {
                    Outcome::Marked(mark) => Ok((group, mark)),
                    _ => Err(unexpected("MarkArchive")),
                }
            };
            let marks = try_join_all(groups::within(&map.shards, &self.span).into_iter().map(mark)).await?;
            let now_ms = self.repository.now_ms();
            marks.iter().try_for_each(|(_, mark)| times::check_mark(self.calendar.date(mark.time), now_ms))?;
            // By now the client knows of every split before these marks.
            if self.client.map().shards.len() == map.shards.len() {
                return Ok(Marks { map, marks: BTreeMap::from_iter(marks) });
            }
        }
    }

    /// Returns marks up to which the archive is complete beyond this time.
    async fn marks_after(&self, time: HybridTime) -> Result<Marks, PullError> {
        let (deadline, mut pauses) = (Instant::now() + QUERY_TIME_MAX, 0);
        loop {
            let marks = self.marks(Some(&self.span)).await?;
            if marks.complete_to() > time {
                return Ok(marks);
            }
            if Instant::now() >= deadline {
                let text = "the times of the cluster's groups are far apart; see plinth status";
                return Err(Failure::new(FailureKind::Unavailable, text).into());
            }
            tokio::time::sleep(MARK_BACKOFF.pause(pauses)).await;
            pauses += 1;
        }
    }

    async fn confirm(&self, contents: &Contents, span: &ShardSpan) -> Result<(), Failure> {
        let confirm = |of: &GroupContents| {
            let mark = ArchiveMark { next_entry: of.next_entry, time: contents.latest };
            self.client
                .change_archive(of.group, ArchiveCommand::ConfirmCopy(ConfirmCopy { domain: self.domain(), mark }))
        };
        let own = groups::within(&self.client.map().shards, span);
        try_join_all(contents.groups.iter().filter(|of| own.contains(&of.group)).map(confirm)).await.map(drop)
    }

    /// Copies all rows. A backup that the archive continues is extended too, so that no second lies between the two.
    async fn full(&self, continued: Option<Parent<'_>>) -> Result<Manifest, PullError> {
        range::await_trims(self.client, &self.span, self.progress).await?;
        let began_ms = self.repository.now_ms();
        let begin = self.marks(continued.map(|parent| parent.kept)).await?;
        // An honest cluster with a wrong clock hears of it before all is copied.
        times::check_earliest(self.calendar.date(begin.all_passed()), began_ms)?;
        self.repository.forget_listing();
        let mut copier = self.copier(None).await?;
        let (groups, earliest) = self.copy_rows(&mut copier, begin).await?;
        times::check_earliest(self.calendar.date(earliest), began_ms)?;
        let end = self.marks_after(earliest).await?;
        let (map, latest) = (self.client.map(), end.complete_to());
        let (cluster, cluster_name, keks, unreadable) = (map.cluster, map.name.clone(), Vec::new(), Vec::new());
        let location = Some(self.client.location().await?);
        let mut contents = Contents {
            cluster,
            cluster_name,
            earliest,
            latest,
            groups,
            keks,
            unreadable,
            location,
            epoch: Some(map.epoch),
            controls: None,
            shards: self.span.clone().if_partial(),
            agents: Vec::new(),
            calendar: self.calendar.clone(),
        };
        self.finish(&mut copier, &mut contents, &end).await?;
        if let Some(parent) = continued
            && let Err(why) = self.incremental(parent, &end).await?
        {
            tracing::warn!(why, "the times between the last backup and this one can't be restored");
        }
        copier.commit(contents).await
    }

    /// Copies the rows of every group. Returns them with a time after the last page.
    async fn copy_rows(
        &self,
        copier: &mut Copier<'_>,
        mut marks: Marks,
    ) -> Result<(Vec<GroupContents>, HybridTime), PullError> {
        let begun = |(group, mark): (&GroupId, &ArchiveMark)| GroupContents {
            group: *group,
            rows: Vec::new(),
            changes: Vec::new(),
            next_entry: mark.next_entry,
            range: None,
        };
        let mut groups = Vec::from_iter(marks.marks.iter().map(begun));
        let mut read = BTreeSet::new();
        // A shard that has split while it was read has left the other half out.
        while groups.len() > read.len() {
            for of in groups.iter_mut().filter(|of| read.insert(of.group)) {
                let (client, progress, group) = (self.client, self.progress, of.group);
                of.rows.clear();
                RowCopy { client, progress, copier, group, blobs: &mut of.rows }.run().await?;
            }
            marks = self.marks(Some(&self.span)).await?;
            groups = marks.continued(&groups, &self.span)?;
        }
        Ok((groups, marks.all_passed()))
    }

    /// Extends a backup up to the marks, or returns why only a full backup can follow it.
    async fn incremental(&self, parent: Parent<'_>, end: &Marks) -> Result<Result<Manifest, &'static str>, PullError> {
        let Parent { manifest: parent, kept } = parent;
        let mut copier = self.copier(Some(parent)).await?;
        if !copier.writer.inherit().await? || !parent.contents.keks.iter().all(|name| copier.writer.has_kek(*name)) {
            return Ok(Err("the last backup is damaged"));
        }
        let location = Some(self.client.location().await?);
        let mut contents = Contents {
            latest: end.complete_to(),
            location,
            epoch: Some(self.client.map().epoch),
            shards: kept.clone().if_partial(),
            calendar: self.calendar.clone(),
            ..parent.contents.clone()
        };
        self.finish(&mut copier, &mut contents, end).await?;
        match copier.commit(contents).await {
            Err(PullError::Repository(RepositoryError::Full(Limit::ManifestBytes(_)))) => {
                Ok(Err("the manifest has no room for more changes"))
            }
            committed => committed.map(Ok),
        }
    }

    async fn controls(&self) -> Result<Option<Controls>, PullError> {
        self.client.refresh_map().await?;
        let map = self.client.map();
        if !map.has(Feature::RestoredControls) {
            return Ok(None);
        }
        let Reply::Destructions(mut all) = ask(self.client, GROUP_SYSTEM, Query::Destructions).await? else {
            return Err(unexpected("Destructions"));
        };
        all.vetoes
            .iter_mut()
            .flat_map(|veto| &mut veto.until_ms)
            .for_each(|ms| *ms = ms.saturating_sub(all.clock.run_ms));
        Ok(Some(Controls { has_roles: map.security().has_roles, profile: map.security().profile, vetoes: all.vetoes }))
    }

    async fn copier(&self, parent: Option<&Manifest>) -> Result<Copier<'_>, PullError> {
        let writer = self.repository.writer_keeping_listing(parent).await?;
        Ok(Copier::new(self.client, &self.recipient, writer, parent, self.options.bytes_per_s, self.progress))
    }

    /// Copies the archive up to the marks, and makes all that was copied durable.
    async fn finish(&self, copier: &mut Copier<'_>, contents: &mut Contents, end: &Marks) -> Result<(), PullError> {
        contents.controls = self.controls().await?;
        contents.agents = range::of_all_agents(self.client).await?;
        contents.groups = end.continued(&contents.groups, contents.span())?;
        for of in &mut contents.groups {
            let mark = end.marks.get(&of.group).ok_or_else(|| unexpected("Map, with a shard that was not marked"))?;
            self.copy_changes(copier, of, mark.next_entry).await?;
        }
        copier.drain().await?;
        // After a drop, changes may be missing without a gap in the numbers, and destroyed stripes would pass for lost.
        let has_followed = |(_, row): &Standing| row.following.is_some_and(|it| it.since <= contents.earliest);
        if !self.standings(contents.span()).await?.iter().all(has_followed) {
            let text = "the cluster has dropped this agent meanwhile: the next backup is a full one; see plinth status";
            return Err(Failure::new(FailureKind::Conflict, text).into());
        }
        Ok(copier.writer.flush().await?)
    }

    async fn copy_changes(&self, copier: &mut Copier<'_>, of: &mut GroupContents, to: u64) -> Result<(), PullError> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while of.next_entry < to {
            let Reply::Archive(page) =
                ask(self.client, of.group, Query::Archive(ArchiveQuery { from: of.next_entry, to })).await?
            else {
                return Err(unexpected("Archive"));
            };
            if page.entries.is_empty() {
                let text = format!("{} has removed its archive meanwhile: the next backup is a full one", of.group);
                return Err(Failure::new(FailureKind::Conflict, text).into());
            }
            for entry in page.entries {
                if entry.number != of.next_entry || entry.number >= to {
                    return Err(unexpected("Archive, with a gap"));
                }
                times::check_entry(entry.time, copier.sealed)?;
                for change in &entry.changes {
                    copier.copy_named(change, Origin::Cluster).await?;
                    bytes += change.bytes();
                }
                entries.push(entry);
                of.next_entry += 1;
                if bytes >= CHANGES_BYTES_MAX || of.next_entry == to {
                    let changes = Changes { entries: std::mem::take(&mut entries) };
                    of.changes.push(copier.writer.put_content(changes.to_bytes()).await?);
                    bytes = 0;
                }
            }
        }
        Ok(())
    }
}
