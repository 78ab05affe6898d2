//! A prepared restore: the plan for each account and bucket, fixed before anything is written.

use super::announcement::Mark;
use super::erased::Known;
use super::request::{Forecast, Progress, RestoreRequest};
use super::source::{Selection, Source};
use super::start::Start;
use crate::repository::{Manifest, Repository};
use plinth_client::Client;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::iam::{AccountRow, BucketAccess, Edit, Entity};
use plinth_protocol::meta::RestoreRow;
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::{BucketLabel, Share};
use plinth_protocol::{BucketId, HybridTime};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

/// A restore that has been checked.
pub struct Restore {
    /// The backup that it uses.
    pub backup: Manifest,
    /// The source's stamp that it goes back to. See [`Restore::date`].
    pub at: HybridTime,
    /// Gives the dates of the source's stamps.
    pub calendar: Calendar,
    /// What it is going to do.
    pub forecast: Forecast,
    pub(crate) source: Arc<Source>,
    pub(crate) buckets: Vec<BucketPlan>,
    pub(super) accounts: Vec<AccountPlan>,
    /// The erasures that the backups or the target know, in their order.
    pub(super) erasures: Vec<Arc<Known>>,
    /// Repairs from older backups, which have data that this one lacks.
    pub(super) older: Vec<Restore>,
    pub(super) request: RestoreRequest,
    pub(super) record: RestoreRow,
    /// An unfinished restore of the same things to another time.
    pub(super) superseded: Option<u128>,
    /// When the last restore with the same id had ended, as of the planning.
    pub(super) last_ended: Option<HybridTime>,
    /// The target has finished the same joint restore before.
    pub(super) is_repeated: bool,
    pub(super) start: Arc<Start>,
    /// See [`Restore::newer_from`]. It is known once the target has recorded the restore.
    pub(super) newer_from: OnceLock<HybridTime>,
    /// It writes no objects, and only finishes a joint restore.
    pub(super) only_finishes: bool,
    pub(super) repository: Repository,
    /// Its times are the source's stamps.
    pub(crate) target: Client,
    pub(super) progress: Arc<Progress>,
}

impl Restore {
    /// Returns a mark of the target with its time as a stamp of the source.
    fn in_source_stamps(&self, mark: Mark) -> Mark {
        let map = self.target.map();
        match map.cluster == self.backup.contents.cluster {
            true => mark,
            false => Mark { time: self.calendar.stamp(map.calendar.date(mark.time)), ..mark },
        }
    }

    /// Returns the start of an earlier command that this one continues. A restore to a time after that start is another one.
    fn earlier_start(&self) -> Option<Mark> {
        let earlier = self.in_source_stamps(self.start.announcement.as_ref()?.earlier?);
        (self.record.at < earlier.time).then_some(earlier)
    }

    /// Returns when the restore has started, in the source's stamps.
    pub(super) fn started(&self) -> Mark {
        let own = self.start.own.unwrap_or(Mark { time: HybridTime(0), directory: 0 });
        self.earlier_start().unwrap_or_else(|| self.in_source_stamps(own))
    }

    /// Tells the operator if the restore counts from an earlier command.
    pub(super) fn note_earlier_start(&mut self) {
        if let Some(earlier) = self.earlier_start().filter(|_| !self.forecast.resumes) {
            self.forecast.notes.push(format!(
                "an earlier command has started this restore on {}, so what has changed since then stays. To roll that back \
                 too, have the target's operator abandon it first (see plinth status)",
                self.date_text(earlier.time)
            ));
        }
    }

    /// Takes its announcement back, for a caller that refuses it instead of running it.
    pub async fn withdraw(&self) {
        if let Some(announcement) = &self.start.announcement {
            announcement.withdraw(&self.target).await;
        }
    }
}

/// What happens to one account.
pub(super) struct AccountPlan {
    pub(super) name: String,
    pub(super) row: AccountRow,
    /// Its identities, policies, issuers and keys. The secrets are still under the source's KEK.
    pub(super) entities: Vec<Entity>,
    /// What the living account has and the backup lacks.
    pub(super) newer: Vec<Edit>,
    /// An earlier run has written its row.
    pub(super) is_written: bool,
}

/// Who may use a bucket of the backup.
#[derive(Default)]
pub(super) struct Rights {
    pub(super) access: Option<BucketAccess>,
    pub(super) label: Option<BucketLabel>,
    pub(super) shares: Vec<Share>,
}

/// What happens to one bucket.
pub(crate) struct BucketPlan {
    pub(crate) source: BucketRow,
    pub(crate) selection: Selection,
    /// The bucket's home in the source. The home and a key decide the source's shard, whatever id the target gives.
    pub(super) home: BucketId,
    /// In a joint restore: a clone that had not been filled in this agent's range. Its keys there are left alone.
    pub(super) is_incomplete: bool,
    /// The repository's newest backup no longer has the bucket.
    pub(super) is_deleted_since: bool,
    /// Name and owner in the target.
    pub(crate) name: String,
    pub(super) owner: String,
    pub(super) rights: Rights,
    /// The bucket of that name that the target has.
    pub(super) living: Option<BucketRow>,
    /// This restore has not made that one.
    pub(super) is_over: bool,
    /// That one has snapshots, so its history stays as it is.
    pub(super) has_snapshots: bool,
    /// The versions that can't be restored, by key and time.
    pub(super) lost: OnceLock<Arc<BTreeSet<(String, HybridTime)>>>,
}

impl BucketPlan {
    /// Returns whether it is another bucket than its source, whose policy and rules name that one.
    pub(super) fn is_copy(&self) -> bool {
        (&self.name, &self.owner) != (&self.source.name, &self.source.owner)
    }
}
