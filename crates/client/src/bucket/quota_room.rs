//! Finds room for a write in the quota of a bucket that several shards hold. `state/bucket/quota_room.rs` has the shards' side, and
//! why the quota stays a hard bound.

use super::free_room::{Free, FullRound};
use crate::client::Client;
use plinth_protocol::bucket::quotas::{GrantRoom, ReturnRoom, RoomWanted};
use plinth_protocol::meta::{BucketCommand, Command, Outcome};
use plinth_protocol::{Failure, FailureKind, GroupId};
use std::time::Duration;
use tokio::time::Instant;

/// Usual pause after a round that another gateway has disturbed, or whose shards know different quotas.
const PAUSE: Duration = Duration::from_millis(30);

impl Client {
    /// Tries to give a shard the room that a write lacks. Returns true if the bucket has none, and false if the write is to be
    /// tried again.
    pub(crate) async fn seek_room(
        &self,
        group: GroupId,
        wanted: RoomWanted,
        deadline: Instant,
    ) -> Result<bool, Failure> {
        let came = Instant::now();
        let late = |_| {
            Failure::new(FailureKind::Unavailable, "the shards of the bucket have not shared out its quota in time")
        };
        // One round at a time, since each voids the one before. Writes that wait here use its result.
        let (mut last, has_waited) = match self.inner.room_rounds.try_lock() {
            Ok(last) => (last, false),
            Err(_) => (tokio::time::timeout_at(deadline, self.inner.room_rounds.lock()).await.map_err(late)?, true),
        };
        match last.as_ref().filter(|last| last.bucket == wanted.bucket && !last.free.fits(wanted.growth)) {
            Some(last) if last.began > came => return Ok(true),
            None if has_waited => return Ok(false),
            _ => {}
        }
        let undecided = |failure: Failure| Failure::new(FailureKind::Unavailable, failure.text);
        for keeps_half in [true, false] {
            let (began, round) = (Instant::now(), ReturnRoom { bucket: wanted.bucket, round: self.draw(), keeps_half });
            let Some(free) = self.return_room(group, &round, deadline).await.map_err(undecided)? else { break };
            if free.fits(wanted.growth) {
                last.take_if(|last| last.bucket == wanted.bucket);
                let grant = GrantRoom { bucket: wanted.bucket, round: round.round, room: free.share(wanted.growth) };
                let granted = self.mutate(group, BucketCommand::GrantRoom(grant).into(), None, deadline).await;
                if granted.map_err(undecided)? == Outcome::Changed(1) {
                    return Ok(false);
                }
                break;
            }
            if !keeps_half {
                *last = Some(FullRound { began, bucket: wanted.bucket, free });
                return Ok(true);
            }
        }
        tokio::time::sleep(self.jitter(PAUSE)).await;
        Ok(false)
    }

    /// Has all shards of a bucket return room, the one that wants some first. Returns nothing if that tells nothing.
    async fn return_room(&self, own: GroupId, round: &ReturnRoom, deadline: Instant) -> Result<Option<Free>, Failure> {
        let command: Command = BucketCommand::ReturnRoom(round.clone()).into();
        let first = self.mutate(own, command.clone(), None, deadline).await?;
        let others = self.mutate_each_part(round.bucket, &command, Some(own), deadline).await?;
        let report = |outcome| if let Outcome::Room(report) = outcome { Some(*report) } else { None };
        let reports: Option<Vec<_>> = [first].into_iter().chain(others).map(report).collect();
        Ok(reports.as_deref().and_then(Free::of))
    }
}
