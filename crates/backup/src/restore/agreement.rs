//! Chooses the time of a restore from several repositories, and the repositories that are needed at that time.

use super::choice::{backup_at, time_in};
use super::deletion::{History, before_deletion};
use super::places::Needed;
use super::plan::{in_source_stamps, is_gone, needed_keys};
use super::request::{RestoreRequest, Scope, When, request_id};
use super::target_cluster::restores;
use crate::coverage::{Window, latest_ms, shards_at, windows, windows_of};
use crate::replay::{Replayed, Scratch};
use crate::repository::{Repository, Summary, calendar_of};
use crate::restore_error::{RestoreError, failed};
use plinth_client::Client;
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::{ClusterId, FailureKind, HybridTime};
use plinth_remote::date_text;
use std::collections::BTreeSet;

/// Why a restore from several repositories has failed.
#[derive(Debug)]
pub struct PartError {
    /// The position of the repository, if the failure concerns one.
    pub repository: Option<usize>,
    /// The failure.
    pub error: RestoreError,
}

impl From<RestoreError> for PartError {
    fn from(error: RestoreError) -> PartError {
        PartError { repository: None, error }
    }
}

pub(super) fn in_repository(position: usize) -> impl Fn(RestoreError) -> PartError {
    move |error| PartError { repository: Some(position), error }
}

type Result<T> = std::result::Result<T, PartError>;

/// A repository, and the times that it restores.
pub(super) struct Member<'a> {
    /// Its position among those that were given.
    pub(super) position: usize,
    pub(super) repository: &'a Repository,
    pub(super) backups: Vec<Summary>,
    /// The times of all its backups, and those of the undamaged ones, from which a time is chosen.
    windows: Vec<Window>,
    undamaged: Vec<Window>,
}

/// The repositories that a restore uses, each with its date. The last one leads: it knows the most erasures.
pub(super) struct Agreement {
    pub(super) parts: Vec<(usize, When)>,
    /// The operator has not named the time: it is the one before the last deletions.
    pub(super) is_found: bool,
    /// The needed ranges that none of them has.
    pub(super) gaps: Vec<ShardSpan>,
}

/// The repositories of one cluster, in the order in which their backups end.
pub(super) struct Members<'a> {
    pub(super) all: Vec<Member<'a>>,
    cluster: ClusterId,
    calendar: Calendar,
    scratch: &'a Scratch,
    request: &'a RestoreRequest,
}

fn refused<T>(text: String) -> Result<T> {
    Err(RestoreError::Repository(crate::repository::RepositoryError::NotFound(text)).into())
}

fn names(gaps: &[ShardSpan]) -> String {
    Vec::from_iter(gaps.iter().map(ToString::to_string)).join(", ")
}

impl Member<'_> {
    /// Replays a time, or the latest one. Returns the places that a scope needs, and with `looks_at_objects` whether this
    /// repository has none of its objects then.
    async fn look(
        &self,
        date: Option<HybridTime>,
        scope: &Scope,
        scratch: &Scratch,
        looks_at_objects: bool,
    ) -> crate::restore_error::Result<(Option<Needed>, bool)> {
        let at = time_in(&self.backups, date.map(|date| calendar_of(&self.backups).stamp(date)))?;
        let backup = backup_at(self.repository, &self.backups, at).await?;
        let reader = self.repository.reader(&backup).await?;
        let system = Replayed::of_system(&reader, &backup, at, scratch).await?;
        let needed = Needed::of(&system, scope)?;
        if !looks_at_objects {
            return Ok((needed, false));
        }
        let rows = system.with_shards(&reader, &backup, at, scratch, &|row| needed_keys(scope, row)).await?;
        Ok((needed, is_gone(&rows, scope)?))
    }

    /// Returns its last undamaged time that is not after `until_ms`.
    fn last_ms(&self, until_ms: u64) -> Option<u64> {
        self.undamaged.iter().filter(|it| it.from_ms <= until_ms).map(|it| it.to_ms.min(until_ms)).max()
    }
}

fn date_of(when: When) -> Option<HybridTime> {
    if let When::At(date) = when { Some(date) } else { None }
}

impl<'a> Members<'a> {
    /// Reads what each repository has.
    pub(super) async fn read(
        repositories: &'a [Repository],
        scratch: &'a Scratch,
        request: &'a RestoreRequest,
    ) -> Result<Members<'a>> {
        let mut all = Vec::new();
        let mut clusters = BTreeSet::new();
        for (position, repository) in repositories.iter().enumerate() {
            let read = async {
                clusters.extend(repository.state().await?.cluster);
                let backups = repository.summaries().await?;
                let undamaged = windows(repository).await?;
                Ok(Member {
                    position,
                    repository,
                    backups,
                    windows: windows_of(repository, |_| true).await?,
                    undamaged,
                })
            };
            all.push(read.await.map_err(in_repository(position))?);
        }
        if clusters.len() > 1 {
            return Err(failed(FailureKind::Conflict, "these repositories are of different clusters").into());
        }
        all.retain(|member| !member.windows.is_empty());
        all.sort_by_key(|member| member.windows.iter().map(|window| window.to_ms).max());
        let Some((last, cluster)) = all.last().zip(clusters.pop_first()) else {
            return refused("these repositories have no backup".into());
        };
        Ok(Members { calendar: calendar_of(&last.backups), all, cluster, scratch, request })
    }

    /// Returns the places that the request needs at a date, or at the end of the backups. An account without buckets has none.
    async fn needed(&self, date: Option<HybridTime>) -> Result<Option<Needed>> {
        if matches!(self.request.scope, Scope::Cluster { .. }) {
            return Ok(Some(Needed::default()));
        }
        let has_date = |member: &&Member| date.is_none_or(|date| shards_at(&member.windows, date.millis()).is_some());
        let Some(member) = self.all.iter().rfind(has_date) else { return Ok(Some(Needed::default())) };
        let looked = member.look(date, &self.request.scope, self.scratch, false).await;
        Ok(looked.map_err(in_repository(member.position))?.0)
    }

    /// Returns the latest time at which undamaged backups have all that the newest backups have of some places.
    fn latest_ms(&self, needed: &Needed) -> Option<u64> {
        let newest = Vec::from_iter(self.all.iter().filter_map(|member| member.windows.last()));
        let suffice = |spans: &[&ShardSpan]| {
            newest.iter().all(|window| needed.outside(&window.shards, spans.iter().copied()).is_empty())
        };
        latest_ms(&Vec::from_iter(self.all.iter().map(|member| member.undamaged.clone())), suffice)
    }

    /// Returns the latest date of some places.
    fn latest(&self, needed: &Needed) -> Result<When> {
        let newest = self.all.iter().filter_map(|member| member.windows.last()).map(|window| &window.shards);
        // Without an agent, the latest common time would be an old one from before a handover.
        let gaps = needed.outside(&ShardSpan::WHOLE, newest);
        match self.latest_ms(needed) {
            _ if !gaps.is_empty() && !self.request.accepts_missing => refused(format!(
                "the newest backups lack the shards {}: name every agent, or if a repository is lost, add --accept-missing",
                names(&gaps)
            )),
            Some(latest_ms) => Ok(When::at_ms(latest_ms)),
            None => refused(
                "these repositories have no time in common: see plinth backup coverage, with the same --settings. With \
                 --mix-times, each range is restored to a time of its own"
                    .into(),
            ),
        }
    }

    /// Returns whether no repository has an object of the request at a date.
    async fn is_gone(&self, needed: &Needed, date: HybridTime) -> Result<bool> {
        for member in &self.all {
            if shards_at(&member.windows, date.millis()).is_some_and(|span| needed.meet(span)) {
                let looked = member.look(Some(date), &self.request.scope, self.scratch, true).await;
                if !looked.map_err(in_repository(member.position))?.1 {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns the date before the deletions that have followed the last write in any of the repositories.
    async fn before_deletions(&self) -> Result<When> {
        let Scope::Bucket { name, keys, .. } = &self.request.scope else {
            return Err(failed(FailureKind::Invalid, "before-deletes is for a bucket or its keys").into());
        };
        let keys = keys.clone().unwrap_or_default();
        let mut histories = Vec::new();
        for member in &self.all {
            let found = before_deletion(member.repository, &member.backups, name, &keys).await;
            histories.extend(found.map_err(in_repository(member.position))?);
        }
        let absent = || failed(FailureKind::NotFound, format!("no backup has a bucket {name}"));
        let date = self.calendar.date(History::of_all(&histories).ok_or_else(absent)?.time);
        // One agent may have seen a write for which another has no backup yet.
        let latest = self.latest(&self.needed(Some(date)).await?.unwrap_or_default())?;
        Ok(When::At(date_of(latest).map_or(date, |latest| latest.min(date))))
    }

    /// Returns the date that the request means, and whether it is that before the deletions.
    async fn date(&self, target: &Client) -> Result<(When, bool)> {
        let RestoreRequest { when, scope, .. } = self.request;
        if let When::At(_) = when {
            return Ok((*when, false));
        }
        let id = request_id(self.cluster, scope, When::Unsaid);
        let known = restores(&in_source_stamps(target, self.cluster, &self.calendar)).await?;
        let resumed = known.iter().find(|row| row.id == id && row.ended.is_none() && !self.request.only_lost);
        if let Some(row) = resumed.filter(|row| row.joint.is_some() || *when == When::Unsaid) {
            return Ok((When::At(self.calendar.date(row.at)), *when == When::BeforeDeletes));
        }
        let may_be_gone = *when == When::Unsaid && matches!(scope, Scope::Bucket { .. });
        if *when != When::BeforeDeletes {
            let needed = self.needed(None).await?;
            if needed.is_some() || !may_be_gone {
                let needed = needed.unwrap_or_default();
                let latest = self.latest(&needed)?;
                match date_of(latest).filter(|_| may_be_gone) {
                    Some(date) if self.is_gone(&needed, date).await? => {}
                    _ => return Ok((latest, false)),
                }
            }
        }
        Ok((self.before_deletions().await?, true))
    }

    /// Keeps those of some dated repositories that are needed. One that has everything restores alone.
    fn select(&self, needed: Option<&Needed>, dated: impl Fn(&Member) -> Option<When>) -> Agreement {
        let mut parts = Vec::new();
        for member in &self.all {
            let Some(when) = dated(member) else { continue };
            let span = date_of(when).and_then(|date| shards_at(&member.windows, date.millis()));
            let span = span.filter(|span| needed.is_none_or(|needed| needed.meet(span)));
            parts.extend(span.map(|span| (member.position, when, span)));
        }
        let everything = Needed::default();
        let lacked = |spans: &[(usize, When, &ShardSpan)]| match needed {
            None if !spans.is_empty() => Vec::new(),
            needed => needed.unwrap_or(&everything).outside(&ShardSpan::WHOLE, spans.iter().map(|(.., span)| *span)),
        };
        if let Some(alone) = parts.iter().rfind(|part| lacked(&[**part]).is_empty()) {
            parts = vec![*alone];
        }
        let gaps = lacked(&parts);
        Agreement { parts: parts.iter().map(|(position, when, _)| (*position, *when)).collect(), is_found: false, gaps }
    }

    /// Chooses one time for all ranges.
    pub(super) async fn agree(&self, target: &Client) -> Result<Agreement> {
        let (when, is_found) = self.date(target).await?;
        let needed = self.needed(date_of(when)).await?;
        let agreement = Agreement { is_found, ..self.select(needed.as_ref(), |_| Some(when)) };
        if agreement.gaps.is_empty() || self.request.accepts_missing && !agreement.parts.is_empty() {
            return Ok(agreement);
        }
        let advice = match self.latest(&needed.unwrap_or_default()).ok().and_then(date_of) {
            Some(latest) => format!("The latest time with all shards: --at {}", date_text(latest.millis())),
            None => "See plinth backup coverage, with the same --settings".into(),
        };
        refused(format!("at that time, these repositories lack the shards {}. {advice}", names(&agreement.gaps)))
    }

    /// Chooses for each range the last time that is not after the one in the request.
    pub(super) async fn mix(&self) -> Result<Agreement> {
        if self.request.when == When::BeforeDeletes {
            return Err(failed(FailureKind::Invalid, "--mix-times needs a time, or none").into());
        }
        let until_ms = date_of(self.request.when).map_or(u64::MAX, |date| date.millis());
        let own_time = |member: &Member| member.last_ms(until_ms).map(When::at_ms);
        let needed = self.needed(self.all.iter().rev().find_map(own_time).and_then(date_of)).await?;
        let agreement = self.select(needed.as_ref(), own_time);
        if agreement.gaps.is_empty() || self.request.accepts_missing && !agreement.parts.is_empty() {
            return Ok(agreement);
        }
        refused(format!("until that time, these repositories lack the shards {}", names(&agreement.gaps)))
    }

    /// Chooses each repository that has some of the request's places now. They repair their own shards from their own time.
    pub(super) async fn for_repairs(&self) -> Result<Agreement> {
        let needed = self.needed(date_of(self.request.when)).await?.unwrap_or_default();
        let span_of = |member: &'_ Member| match date_of(self.request.when) {
            Some(date) => shards_at(&member.windows, date.millis()).cloned(),
            None => member.windows.last().map(|window| window.shards.clone()),
        };
        let used = Vec::from_iter(
            self.all.iter().filter_map(|it| Some((it.position, span_of(it).filter(|span| needed.meet(span))?))),
        );
        let gaps = needed.outside(&ShardSpan::WHOLE, used.iter().map(|(_, span)| span));
        if !gaps.is_empty() {
            return refused(format!("these repositories lack the shards {}: name every agent", names(&gaps)));
        }
        Ok(Agreement {
            parts: used.iter().map(|(position, _)| (*position, self.request.when)).collect(),
            is_found: false,
            gaps,
        })
    }
}
