//! The lifecycle job: expires object versions, moves them to colder classes and aborts old uploads according to each
//! bucket's lifecycle rules.
//!
//! A step reads one page of versions or uploads, evaluates the rules, and commits the deletions that are due. The shard
//! deletes a version only if neither the version nor the rules have changed since the evaluation, so a step may be
//! repeated or arrive late.

mod judge;
mod parts;
mod transitions;
mod warehouses;

use crate::bucket_scan::{self, META_TIMEOUT, Stop};
use crate::runner::{Daily, Next, Parts, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use judge::Judge;
use plinth_client::Client;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::bucket::lifecycle::{BucketScanCursor, PartBound, UNMOVED_TEXT, WAREHOUSES_TEXT};
use plinth_protocol::bucket::lifecycle::{
    JudgedVersion, Lifecycle, LifecycleCursor, LifecyclePlace, LifecycleRule, Transition,
};
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    AbortUpload, Command, JobCommand, JobKind, LIST_ENTRIES_MAX, ObjectCommand, Outcome, RefusalKind, UploadsQuery,
};
use plinth_protocol::object::BucketRow;
use plinth_protocol::object::versions::{EXPIRIES_MAX, Expire, Expiry, VersionEntry, VersionsQuery};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GroupId, HybridTime};
use tokio::time::Instant;

/// Uploads of one step. Each abort is a commit of its own.
const UPLOADS_AT_A_TIME: u32 = 100;
/// Versions that are judged before other tasks get their turn: each may meet 1,000 rules.
const VERSIONS_AT_A_TIME: usize = 16;
/// For how long the count of a key's newer versions is relied on, in milliseconds. After a longer pause the key is judged
/// again from its newest version: some of them may have been deleted.
const COUNT_VALID_MS: u64 = 60_000;
/// Refusals in one bucket that a job bears, one for each change of its configuration. No tenant can keep the job to
/// itself.
const CHANGES_MAX: u32 = 20;

/// A page ends after the key with which so many bytes are due to move, so that the job's cursor keeps up.
const MOVED_BYTES_MAX: u64 = 256 << 20;
/// Stands for the time of the last version in a cursor once all versions of its key are done.
const KEY_DONE: HybridTime = HybridTime(0);

/// Expires and moves versions, and aborts uploads.
pub struct LifecycleWorker {
    /// The length of a day in milliseconds. Only tests have another than `DAY_MS`.
    pub day_ms: u64,
}

/// What a page has come to.
enum Page {
    /// The bucket has more.
    More,
    /// It has nothing more, or is gone.
    Last,
    /// The shard refuses it, as it does when it has later rules than those that judged it.
    Refused,
    /// The shard's time is in doubt.
    Held,
}

impl Worker for LifecycleWorker {
    fn kind(&self) -> JobKind {
        JobKind::Lifecycle
    }

    fn daily(&self) -> Option<Daily> {
        Some(Daily { needs: DocumentKind::Lifecycle, day_ms: self.day_ms })
    }

    fn divide<'a>(&'a self, client: &'a Client, cursor: Option<Bytes>) -> BoxFuture<'a, Result<Parts, Failure>> {
        Box::pin(async move {
            let whole = cursor.map_or(Ok(LifecycleCursor::default()), |bytes| LifecycleCursor::decode(&bytes))?;
            let (map, only) = (client.map(), &whole.bucket_scan.only);
            let is_new = whole.bucket_scan == BucketScanCursor { only: only.clone(), ..BucketScanCursor::default() };
            match is_new && (map.has(Feature::RangeParts) || !map.has_cuts()) {
                true => parts::divide(client, only.as_deref()).await,
                false => Ok(Vec::new()),
            }
        })
    }

    fn sum_up<'a>(&'a self, _client: &'a Client, cursors: &'a [Bytes]) -> BoxFuture<'a, Result<String, Failure>> {
        Box::pin(async move { Ok(result(&parts::sum(cursors)?)) })
    }

    fn have_parts_left_work(&self, cursors: &[Bytes]) -> bool {
        parts::sum(cursors).is_ok_and(|sum| sum.unmoved.is_some())
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let mut cursor = cursor.map_or(Ok(LifecycleCursor::default()), |bytes| LifecycleCursor::decode(&bytes))?;
            let page = match bucket_scan::bucket(client, Some(DocumentKind::Lifecycle), &mut cursor.bucket_scan).await?
            {
                Some(Stop::At(bucket)) => match self.page(client, &bucket, &mut cursor, progress).await {
                    Err(failure) if failure.kind == FailureKind::NotFound => Page::Last,
                    page => page?,
                },
                Some(Stop::Gone) => Page::Last,
                None => {
                    progress.tell(cursor.bucket_scan.done, Some(cursor.bucket_scan.done), "objects");
                    let end = if cursor.unmoved.is_some() { Next::Partial } else { Next::Done };
                    return Ok(Step { bytes: 0, next: end(result(&cursor)) });
                }
            };
            match page {
                Page::More => {}
                Page::Refused if cursor.place.changes < CHANGES_MAX => cursor.place.changes += 1,
                Page::Last | Page::Refused | Page::Held => {
                    cursor.held += u64::from(matches!(page, Page::Held));
                    cursor.unsteady += u64::from(matches!(page, Page::Refused));
                    cursor.place = LifecyclePlace::default();
                    bucket_scan::leave(&mut cursor.bucket_scan, progress);
                }
            }
            Ok(Step { bytes: 0, next: Next::GoOn(cursor.to_bytes()) })
        })
    }
}

impl LifecycleWorker {
    async fn page(
        &self,
        client: &Client,
        bucket: &BucketRow,
        cursor: &mut LifecycleCursor,
        progress: &Progress,
    ) -> Result<Page, Failure> {
        let Some(lifecycle) = client.cached_document::<Lifecycle>(bucket, DocumentKind::Lifecycle).await? else {
            return Ok(Page::Last);
        };
        // The rules that empty a standby's deleted bucket must not act once clients can write to it.
        if *lifecycle == Lifecycle::emptying() && !bucket.rules().is_site_standby() {
            return client.stop_emptying(bucket).await.map(|()| Page::Last);
        }
        let here = |bound: &Option<PartBound>| bound.clone().filter(|bound| bound.bucket == bucket.name);
        let (after, upto) = (here(&cursor.after).map(|bound| bound.key), here(&cursor.upto));
        let left = &mut cursor.bucket_scan.left;
        *left = upto.as_ref().map_or(*left, |upto| upto.objects.min(*left));
        let upto = upto.map(|bound| bound.key);
        let pass = Pass {
            client,
            bucket,
            lifecycle: &lifecycle,
            day_ms: self.day_ms,
            after,
            upto,
            calendar: client.calendar(),
        };
        let place = &mut cursor.place;
        match (next_prefix(&lifecycle, place), place.at_uploads) {
            (Some(prefix), false) => pass.versions(prefix, cursor, progress).await,
            (Some(prefix), true) => pass.uploads(prefix, cursor).await,
            (None, false) => {
                *place = LifecyclePlace { at_uploads: true, changes: place.changes, ..LifecyclePlace::default() };
                Ok(Page::More)
            }
            (None, true) => warehouses::note(client, bucket, &lifecycle, cursor).await.map(|()| Page::Last),
        }
    }
}

/// Returns the first prefix of a rule whose keys are not done. Keys that no rule can select are never read.
fn next_prefix<'a>(lifecycle: &'a Lifecycle, place: &LifecyclePlace) -> Option<&'a str> {
    let acts = |rule: &&LifecycleRule| match place.at_uploads {
        true => rule.abort_days.is_some(),
        false => rule.expiration.is_some() || rule.noncurrent.is_some() || rule.moves(),
    };
    let is_open =
        |prefix: &&str| place.prefix.as_deref().is_none_or(|done| *prefix > done && !prefix.starts_with(done));
    lifecycle.enabled().filter(acts).map(|rule| rule.filter.prefix()).filter(is_open).min()
}

fn result(cursor: &LifecycleCursor) -> String {
    let mut text = format!("{} versions expired, {} uploads aborted", cursor.expired, cursor.aborted);
    if let Some(moved) = cursor.moved {
        text += &format!(", {moved} versions with {} MiB moved", cursor.moved_bytes.unwrap_or(0) >> 20);
    }
    if let Some(unmoved) = cursor.unmoved {
        text += &format!("; {unmoved} {UNMOVED_TEXT}, see transition_failed in the log");
    }
    if let Some(what) = &cursor.awaited {
        text += &format!("; some of these wait for {what}");
    }
    if cursor.held > 0 {
        text += &format!("; {} buckets wait until their shard's time is confirmed, see plinth status", cursor.held);
    }
    if cursor.unsteady > 0 {
        text += &format!("; {} buckets wait for the next job: their shard kept refusing, see the log", cursor.unsteady);
    }
    if let Some(names) = &cursor.warehouses {
        text += &format!("; {WAREHOUSES_TEXT}{}", names.join(", "));
    }
    text
}

/// Judges versions until enough is due to move. Returns how many objects were among them, and whether some were left.
async fn judge_page(judge: &mut Judge<'_>, entries: Vec<VersionEntry>) -> (u64, bool) {
    let (mut objects, mut moved_bytes) = (0, 0u64);
    for (index, entry) in entries.into_iter().enumerate() {
        if entry.latest && moved_bytes >= MOVED_BYTES_MAX {
            return (objects, true);
        }
        let (moves, bytes) = (judge.moves.len(), entry.row.size_bytes);
        objects += u64::from(!entry.row.marker);
        judge.handle_version(entry);
        moved_bytes = moved_bytes.saturating_add(if judge.moves.len() > moves { bytes } else { 0 });
        if (index + 1) % VERSIONS_AT_A_TIME == 0 {
            tokio::task::yield_now().await;
        }
    }
    (objects, false)
}

/// One bucket under one revision of its rules.
struct Pass<'a> {
    client: &'a Client,
    bucket: &'a BucketRow,
    lifecycle: &'a Lifecycle,
    day_ms: u64,
    /// The keys up to the first of these, and those after the second, belong to other parts of the job.
    after: Option<String>,
    upto: Option<String>,
    /// Gives the dates that the rules go by.
    calendar: Calendar,
}

impl Pass<'_> {
    async fn versions(&self, prefix: &str, cursor: &mut LifecycleCursor, progress: &Progress) -> Result<Page, Failure> {
        let last = cursor.place.version.clone();
        let is_recent = |last: &JudgedVersion| {
            let now_ms = bucket_scan::expiry_date_ms(self.client, self.shard(&last.key), &self.calendar);
            now_ms.is_ok_and(|now_ms| now_ms.abs_diff(last.judged_ms) <= COUNT_VALID_MS)
        };
        let query = VersionsQuery {
            bucket: self.bucket.bucket,
            prefix: prefix.into(),
            delimiter: None,
            after: last.as_ref().map(|last| last.key.clone()).or_else(|| self.after.clone()),
            after_version: None,
            after_modified: last
                .as_ref()
                .filter(|last| last.modified != KEY_DONE)
                .map(|last| if is_recent(last) { last.modified } else { HybridTime(u64::MAX) }),
            limit: LIST_ENTRIES_MAX,
        };
        let mut page = self.client.versions(query).await?;
        page.more &= !self.drop_later(&mut page.entries, |entry| &entry.key);
        let shard = self.shard(page.entries.first().map_or(prefix, |entry| &entry.key));
        let in_shard = page.entries.partition_point(|entry| self.shard(&entry.key) == shard);
        let more = page.more || in_shard < page.entries.len();
        page.entries.truncate(in_shard);
        let mut judge = Judge::new(
            self.lifecycle,
            bucket_scan::expiry_date_ms(self.client, shard, &self.calendar)?,
            self.day_ms,
            last,
        );
        judge.calendar = self.calendar.clone();
        judge.has_versions = self.bucket.rules().versioning.is_some();
        judge.keeps_current = (self.bucket.rules().is_site_standby() || self.bucket.rules().rewind.is_some())
            && self.client.checks_site_keys()
            && *self.lifecycle != Lifecycle::emptying();
        let (objects, is_cut) = judge_page(&mut judge, page.entries).await;
        let (bucket, revision) = (self.bucket.bucket, self.bucket.rules().revision);
        let moves = judge.moves.drain(..);
        let moves = Vec::from_iter(
            moves.map(|(version, class, bytes)| (Transition { bucket, revision, version, class }, bytes)),
        );
        let late_expiries = std::mem::take(&mut judge.late_expiries);
        let ((last, expiries), more) = (judge.finish(), more || is_cut);
        let last = last.map(|last| if is_cut { JudgedVersion { modified: KEY_DONE, ..last } } else { last });
        if !(expiries.is_empty() && moves.is_empty())
            && let Some(stop) = self.check(shard).await?
        {
            return Ok(stop);
        }
        for (expiries, moves) in [(expiries, moves), (late_expiries, Vec::new())] {
            for expiries in expiries.chunks(EXPIRIES_MAX) {
                match self.expire(shard, expiries.to_vec()).await? {
                    Ok(count) => cursor.expired += count,
                    Err(stop) => return Ok(stop),
                }
            }
            transitions::run(self.client, &moves, cursor, progress).await;
        }
        bucket_scan::advance(&mut cursor.bucket_scan, objects, progress);
        cursor.place.version = last.filter(|_| more);
        if !more {
            cursor.place.prefix = Some(prefix.into());
        }
        Ok(Page::More)
    }

    async fn uploads(&self, prefix: &str, cursor: &mut LifecycleCursor) -> Result<Page, Failure> {
        let (bucket, (after_key, after_upload)) = (self.bucket.bucket, cursor.place.upload.clone().unzip());
        let (prefix, limit) = (prefix.to_owned(), UPLOADS_AT_A_TIME);
        let after_key = after_key.or_else(|| self.after.clone());
        let query = UploadsQuery { bucket, prefix: prefix.clone(), delimiter: None, after_key, after_upload, limit };
        let mut page = self.client.uploads(query).await?;
        page.more &= !self.drop_later(&mut page.uploads, |entry| &entry.key);
        // The shard that has been checked, and its time before that.
        let mut checked: Option<(GroupId, u64)> = None;
        for entry in &page.uploads {
            let shard = self.shard(&entry.key);
            let known = checked.filter(|(checked, _)| *checked == shard);
            let now_ms = known.map_or_else(
                || bucket_scan::expiry_date_ms(self.client, shard, &self.calendar),
                |(_, now_ms)| Ok(now_ms),
            )?;
            let initiated = self.calendar.date(entry.row.initiated);
            if self.lifecycle.abort(&entry.key, initiated, self.day_ms).is_none_or(|(at, _)| at > now_ms) {
                continue;
            }
            if known.is_none()
                && let Some(stop) = self.check(shard).await?
            {
                return Ok(stop);
            }
            checked = Some((shard, now_ms));
            let abort =
                ObjectCommand::AbortUpload(AbortUpload { bucket, key: entry.key.clone(), upload: entry.upload });
            let outcome =
                self.client.mutate(shard, Command::Object(abort), None, Instant::now() + META_TIMEOUT).await?;
            cursor.aborted += u64::from(!matches!(outcome, Outcome::Refused(_)));
        }
        cursor.place.upload = page.uploads.last().filter(|_| page.more).map(|entry| (entry.key.clone(), entry.upload));
        if cursor.place.upload.is_none() {
            cursor.place.prefix = Some(prefix);
        }
        Ok(Page::More)
    }

    /// Removes the entries of later parts from a page; returns whether it had any.
    fn drop_later<T>(&self, entries: &mut Vec<T>, key: fn(&T) -> &String) -> bool {
        let own = entries.partition_point(|entry| self.upto.as_ref().is_none_or(|upto| key(entry) <= upto));
        entries.drain(own..).next().is_some()
    }

    fn shard(&self, key: &str) -> GroupId {
        self.client.group_of(self.bucket.bucket, key)
    }

    /// Checks that the rules, and every time that the shard has told so far, can be relied on.
    ///
    /// A shard notices a jump of time with the first commit after it, so an empty one goes before the question.
    async fn check(&self, shard: GroupId) -> Result<Option<Page>, Failure> {
        if let Err(stop) = self.expire(shard, Vec::new()).await? {
            return Ok(Some(stop));
        }
        let stat = bucket_scan::shard_stat(self.client, shard).await?;
        // A correction ends the shard's hold, perhaps before this gateway's map has it.
        let lacks_correction = stat.offset_ms > Some(self.calendar.offset_ms().saturating_add(self.day_ms));
        Ok((stat.expiry_held_ms.is_some() || stat.recovered.is_some() || lacks_correction).then_some(Page::Held))
    }

    /// Commits expiries, and returns how many have taken effect, or why the page ends here.
    async fn expire(&self, shard: GroupId, expiries: Vec<Expiry>) -> Result<Result<u64, Page>, Failure> {
        let expire = Expire { bucket: self.bucket.bucket, revision: self.bucket.rules().revision, expiries };
        let command = Command::Job(JobCommand::Expire(expire));
        match self.client.mutate(shard, command, None, Instant::now() + META_TIMEOUT).await? {
            Outcome::Changed(count) => Ok(Ok(count)),
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::NoSuchBucket => Ok(Err(Page::Last)),
            Outcome::Refused(refusal) => {
                tracing::info!(bucket = self.bucket.name, why = refusal.text, "expiry refused");
                Ok(Err(Page::Refused))
            }
            _ => Err(Failure::new(FailureKind::Internal, "unexpected answer: Changed")),
        }
    }
}
