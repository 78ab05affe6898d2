//! Follows shards as they split. The map is only a hint: a shard refuses a key that is not its own, and each of its answers names
//! the last shard that was split from it.
//!
//! A request for keys goes on to their present shard. After any other answer of a shard, the client waits until its map has that
//! shard's splits. A new shard has a higher id than its parent. So whoever goes through the shards by [`Client::next_shard`] has
//! reached every key at the end, some perhaps twice.

use crate::client::{Client, unexpected};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use plinth_env::{InjectedFault, injected};
use plinth_protocol::cluster::ranges::holding;
use plinth_protocol::cluster::shard_usage::usage_of;
use plinth_protocol::meta::{BucketUsage, Command, Mutation, Outcome, Query, RefusalKind, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, GroupId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::Duration;
use tokio::time::Instant;

/// Most buckets whose homes are kept.
const HOMES_MAX: usize = 100_000;
/// Shards that are asked for their usage at a time. All of them share one deadline.
const SHARDS_AT_A_TIME: usize = 16;
/// Pause before the map or a shard is asked again while a split or a snapshot is under way.
const PAUSE: Duration = Duration::from_millis(20);
/// How long the question for a home may take.
const HOME_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns whether an outcome only says where, or when, to ask again.
pub(super) fn is_undecided(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Refused(refusal) => matches!(refusal.kind, RefusalKind::WrongShard | RefusalKind::TryAgain),
        outcome => matches!(outcome, Outcome::NeedsRoom(_)),
    }
}

impl Client {
    /// Returns the group that owns a key, as far as is known. Without any shard in the map it is the system group, which refuses
    /// objects.
    pub fn group_of(&self, bucket: BucketId, key: &str) -> GroupId {
        let map = &self.view().map;
        let home = if map.shards.len() > 1 { self.known_home(bucket).unwrap_or(bucket) } else { bucket };
        map.shard(home, key).map_or(GROUP_SYSTEM, |shard| shard.group)
    }

    /// Returns the shard that follows one, or the first. Ask for it only once the one before has answered.
    pub fn next_shard(&self, after: Option<GroupId>) -> Option<GroupId> {
        self.map().shards.iter().map(|shard| shard.group).filter(|group| Some(*group) > after).min()
    }

    /// Goes through the shards in that way.
    pub fn each_shard(&self) -> impl Iterator<Item = GroupId> {
        let mut last = None;
        std::iter::from_fn(move || {
            last = self.next_shard(last);
            last
        })
    }

    /// Returns what each bucket holds.
    pub async fn bucket_usage(&self, deadline: Instant) -> Result<BTreeMap<BucketId, BucketUsage>, Failure> {
        self.require_map().await?;
        loop {
            // A shard that splits meanwhile may have some buckets counted twice.
            let ask = |group| async move {
                match self.query(group, Query::ShardStat, deadline).await? {
                    Reply::ShardStat(stat) => Ok(stat),
                    _ => Err(unexpected("ShardStat")),
                }
            };
            let asked: Vec<_> = self.map().shards.iter().map(|shard| ask(shard.group)).collect();
            let stats: Vec<_> = stream::iter(asked).buffered(SHARDS_AT_A_TIME).try_collect().await?;
            if self.map().shards.len() == stats.len() {
                return Ok(usage_of(&stats));
            }
        }
    }

    /// As [`Client::next_shard`], among the shards that have keys of a bucket.
    pub async fn next_shard_of(&self, bucket: BucketId, after: Option<GroupId>) -> Result<Option<GroupId>, Failure> {
        Ok(self.shards_of(bucket).await?.into_iter().filter(|group| Some(*group) > after).min())
    }

    /// Returns the shards that have keys of a bucket, in the order of keys.
    pub async fn shards_of(&self, bucket: BucketId) -> Result<Vec<GroupId>, Failure> {
        let home = self.home(bucket).await?;
        Ok(holding(&self.map().shards, home).iter().map(|shard| shard.group).collect())
    }

    /// The same for a bucket's row, which spares most buckets a question.
    pub async fn shards_of_row(&self, row: &BucketRow) -> Result<Vec<GroupId>, Failure> {
        match row.rules().origin {
            Some(_) => self.shards_of(row.bucket).await,
            None => {
                self.require_map().await?;
                Ok(holding(&self.map().shards, row.bucket).iter().map(|shard| shard.group).collect())
            }
        }
    }

    /// Learns the map if the client has none yet. Without it, every bucket would seem to be in no shard.
    async fn require_map(&self) -> Result<(), Failure> {
        if self.view().map.shards.is_empty() {
            Box::pin(self.refresh_map()).await?;
        }
        Ok(())
    }

    /// Returns the bucket by whose id the keys of a bucket are placed. Until a shard splits, its own id leads to the same shard.
    pub async fn home(&self, bucket: BucketId) -> Result<BucketId, Failure> {
        self.require_map().await?;
        let map = self.map();
        match map.has_cuts() && map.has(plinth_protocol::cluster::map::Feature::Splits) {
            true => self.ask_home(GROUP_SYSTEM, bucket, Instant::now() + HOME_TIMEOUT).await,
            false => Ok(bucket),
        }
    }

    fn known_home(&self, bucket: BucketId) -> Option<BucketId> {
        self.inner.homes.read().unwrap_or_else(PoisonError::into_inner).get(&bucket).copied()
    }

    /// Forgets a home that a shard does not accept. A recovery of the metadata may have lost the clone that had it.
    fn forget_home(&self, bucket: BucketId) {
        self.inner.homes.write().unwrap_or_else(PoisonError::into_inner).remove(&bucket);
    }

    fn ask_home(
        &self,
        group: GroupId,
        bucket: BucketId,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<BucketId, Failure>> {
        Box::pin(async move {
            if let Some(home) = self.known_home(bucket) {
                return Ok(home);
            }
            let Reply::Home(home) = self.query(group, Query::Home(bucket), deadline).await? else { return Ok(bucket) };
            let mut homes = self.inner.homes.write().unwrap_or_else(PoisonError::into_inner);
            if homes.len() >= HOMES_MAX {
                homes.clear();
            }
            homes.insert(bucket, home);
            Ok(home)
        })
    }

    /// Returns whether the map lacks a shard that an answer has named.
    pub(super) fn lacks(&self, child: Option<GroupId>) -> bool {
        let child = child.filter(|_| !injected(InjectedFault::MissNewShards));
        child.is_some_and(|child| self.view().map.shards.iter().all(|shard| shard.group != child))
    }

    /// Refreshes the map until something holds.
    fn await_map<'a>(
        &'a self,
        holds: impl Fn() -> bool + Send + 'a,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let mut pause = Duration::ZERO;
            while !holds() {
                if Instant::now() >= deadline {
                    return Err(Failure::new(
                        FailureKind::Unavailable,
                        "a shard has split, and the new one is not ready",
                    ));
                }
                tokio::time::sleep(std::mem::replace(&mut pause, PAUSE)).await;
                if let Err(failure) = self.refresh_map().await {
                    tracing::debug!(%failure, "map not refreshed after a split; retrying");
                }
            }
            Ok(())
        })
    }

    /// Waits until the map has a shard that an answer has named.
    pub(super) async fn await_shard(&self, child: Option<GroupId>, deadline: Instant) -> Result<(), Failure> {
        self.await_map(move || !self.lacks(child), deadline).await
    }

    /// Returns the shard that has a key which another one has refused.
    pub(super) async fn reroute(
        &self,
        refuser: GroupId,
        (bucket, key): (BucketId, &str),
        deadline: Instant,
    ) -> Result<GroupId, Failure> {
        self.ask_home(refuser, bucket, deadline).await?;
        let moved = self.await_map(|| self.group_of(bucket, key) != refuser, deadline).await;
        moved.inspect_err(|_| self.forget_home(bucket))?;
        Ok(self.group_of(bucket, key))
    }

    /// Sends a mutation again until it is decided, where and when its outcomes say. `alone` is as in [`Client::ask_outcome`].
    pub(super) fn pursue<'a>(
        &'a self,
        mutation: &'a mut Mutation,
        (mut outcome, mut alone): (Outcome, bool),
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(Outcome, bool), Failure>> {
        Box::pin(async move {
            while is_undecided(&outcome) {
                // A copy that is still under way may be decided later, unless the shard has given the key away.
                let unsure =
                    |failure: Failure| if alone { failure } else { Failure::new(FailureKind::Unknown, failure.text) };
                match &outcome {
                    Outcome::NeedsRoom(wanted) => {
                        mutation.is_room_sought =
                            self.seek_room(mutation.group, *wanted, deadline).await.map_err(unsure)?;
                    }
                    Outcome::Refused(refusal) if refusal.kind == RefusalKind::TryAgain => {
                        tokio::time::sleep(PAUSE).await
                    }
                    _ => {
                        let groups = self.owners(mutation, deadline).await?;
                        match Vec::from_iter(BTreeSet::from_iter(&groups))[..] {
                            [] => break,
                            [&group] => mutation.group = group,
                            _ => return Ok((self.mutate_in_parts(&mutation.command, &groups, deadline).await?, true)),
                        }
                        (mutation.issued, mutation.is_room_sought) =
                            (self.issue_time(mutation.group, deadline).await?, false);
                        alone = true;
                    }
                }
                let (next, is_only) = self.ask_once(mutation, deadline).await.map_err(|failure| match alone {
                    true => failure,
                    false => Failure::new(FailureKind::Unknown, failure.text),
                })?;
                (outcome, alone) = (next, alone && is_only);
            }
            Ok((outcome, alone))
        })
    }

    /// Returns the shard of each key of a mutation that its shard has refused.
    async fn owners(&self, mutation: &Mutation, deadline: Instant) -> Result<Vec<GroupId>, Failure> {
        let mut keys = Vec::new();
        mutation.command.each_key(|bucket, key| keys.push((bucket, key)));
        for bucket in BTreeSet::from_iter(keys.iter().map(|(bucket, _)| *bucket)) {
            self.ask_home(mutation.group, bucket, deadline).await?;
        }
        let owners = || keys.iter().map(|(bucket, key)| self.group_of(*bucket, key));
        let moved = self.await_map(|| keys.is_empty() || owners().any(|group| group != mutation.group), deadline).await;
        moved.inspect_err(|_| keys.iter().for_each(|(bucket, _)| self.forget_home(*bucket)))?;
        Ok(owners().collect())
    }

    /// Has each shard decide its keys of a command, and joins the outcomes. Such commands decide each key by itself, and may be
    /// repeated.
    async fn mutate_in_parts(
        &self,
        command: &Command,
        groups: &[GroupId],
        deadline: Instant,
    ) -> Result<Outcome, Failure> {
        let (mut changed, mut imported) = (None, Vec::new());
        for &group in BTreeSet::from_iter(groups) {
            let part = command.with_keys(|position| groups[position] == group);
            match self.mutate(group, part, None, deadline).await? {
                Outcome::Changed(count) => changed = Some(changed.unwrap_or(0u64).saturating_add(count)),
                Outcome::Imported(results) => {
                    imported.extend((0..groups.len()).filter(|position| groups[*position] == group).zip(results));
                }
                Outcome::Done => {}
                refused @ Outcome::Refused(_) => return Ok(refused),
                _ => return Err(unexpected("a part of a command")),
            }
        }
        imported.sort_unstable();
        Ok(match changed {
            Some(count) => Outcome::Changed(count),
            None if imported.is_empty() => Outcome::Done,
            None => Outcome::Imported(imported.into_iter().map(|(_, result)| result).collect()),
        })
    }

    /// Has every shard of a bucket decide a command for its own part, at the same time, but for one that has already.
    /// Returns their outcomes.
    pub(crate) async fn mutate_each_part(
        &self,
        bucket: BucketId,
        command: &Command,
        done: Option<GroupId>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, Failure> {
        let (mut asked, mut outcomes) = (BTreeSet::from_iter(done), Vec::new());
        loop {
            let mut groups = self.shards_of(bucket).await?;
            groups.retain(|group| asked.insert(*group));
            if groups.is_empty() {
                outcomes.retain(|outcome| !is_undecided(outcome));
                return Ok(outcomes);
            }
            let calls = groups.into_iter().map(|group| self.mutate(group, command.clone(), None, deadline));
            outcomes.extend(futures_util::future::try_join_all(calls).await?);
        }
    }
}
