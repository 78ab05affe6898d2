//! Lists the keys, versions and open uploads of a bucket across shards. Each shard owns a key range, so reading the
//! shards one after the other gives key order.

use crate::client::{Client, unexpected};
use plinth_protocol::cluster::ranges::holding;
use plinth_protocol::meta::{ListPage, ListQuery, Query, RefusalKind, Reply, UploadsPage, UploadsQuery};
use plinth_protocol::object::versions::{VersionsPage, VersionsQuery};
use plinth_protocol::{BucketId, Failure, FailureKind, GroupId};
use std::time::Duration;
use tokio::time::Instant;

/// The text of the failure for a snapshot or clone that is not complete. Jobs pass over it as over one that has gone.
pub const BUCKET_NOT_READY: &str = "the snapshot or clone is not complete";
/// How long one page may take.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Most shards that one page is put together from, once it has a line.
const PAGE_SHARDS_MAX: usize = 8;

/// The way of one page through the shards of a bucket, in the order of keys.
pub(crate) struct ShardWalk<'a> {
    client: &'a Client,
    bucket: BucketId,
    asked: Vec<GroupId>,
    deadline: Instant,
}

impl<'a> ShardWalk<'a> {
    pub(crate) fn new(client: &'a Client, bucket: BucketId, timeout: Duration) -> Self {
        ShardWalk { client, bucket, asked: Vec::new(), deadline: Instant::now() + timeout }
    }

    /// Returns the first shard not yet asked that may have keys with a prefix from `after` on. The map has the splits of all that
    /// have answered, so none is missed.
    pub(super) async fn next(&self, prefix: &str, after: Option<&str>) -> Result<Option<GroupId>, Failure> {
        let (home, from) = (self.client.home(self.bucket).await?, after.map_or(prefix, |after| after.max(prefix)));
        let map = self.client.map();
        let shards = holding(&map.shards, home);
        let first = shards.partition_point(|shard| shard.start.place() <= (home, from)).saturating_sub(1);
        let later = shards.iter().skip(first + 1).take_while(|shard| shard.start.key.starts_with(prefix));
        Ok(shards
            .get(first)
            .into_iter()
            .chain(later)
            .map(|shard| shard.group)
            .find(|group| !self.asked.contains(group)))
    }

    /// Asks the next shard; returns nothing after the last one.
    pub(crate) async fn ask(
        &mut self,
        prefix: &str,
        after: Option<&str>,
        query: Query,
    ) -> Result<Option<Reply>, Failure> {
        while let Some(group) = self.next(prefix, after).await? {
            self.asked.push(group);
            match self.client.query(group, query.clone(), self.deadline).await? {
                Reply::Absent(RefusalKind::WrongShard) => {}
                Reply::Absent(kind) => return Err(absent(kind)),
                reply => return Ok(Some(reply)),
            }
        }
        Ok(None)
    }

    /// Has the last shard asked once more.
    pub(super) fn repeat(&mut self) {
        self.asked.pop();
    }
}

impl Client {
    /// Returns a page of a bucket's keys and common prefixes in order, from as many shards as it
    /// takes. Fails with `NotFound` where a shard does not know the bucket.
    pub async fn list(&self, mut query: ListQuery) -> Result<ListPage, Failure> {
        let mut walk = ShardWalk::new(self, query.bucket, LIST_TIMEOUT);
        let (mut whole, mut shards) = (ListPage { entries: Vec::new(), prefixes: Vec::new(), more: false }, 0);
        loop {
            // The shards after a full page may or may not have more: one key decides.
            let is_full = shards >= PAGE_SHARDS_MAX || (shards > 0 && query.limit == 0);
            let asked = Query::List(ListQuery { limit: if is_full { 1 } else { query.limit }, ..query.clone() });
            let page = match walk.ask(&query.prefix, query.after.as_deref(), asked).await? {
                Some(Reply::List(page)) => page,
                Some(_) => return Err(unexpected("List")),
                None => return Ok(whole),
            };
            let Some((after, is_prefix)) = last_shown(&page) else {
                if page.more {
                    return Ok(ListPage { more: true, ..whole });
                }
                continue;
            };
            if is_full {
                return Ok(ListPage { more: true, ..whole });
            }
            query.limit = query.limit.saturating_sub((page.entries.len() + page.prefixes.len()) as u32);
            (query.after, query.after_prefix, shards) = (Some(after), is_prefix, shards + 1);
            if shards == 1 {
                whole = page;
            } else {
                whole.entries.extend(page.entries);
                whole.prefixes.extend(page.prefixes);
                whole.more = page.more;
            }
            if whole.more {
                return Ok(whole);
            }
        }
    }

    /// Returns a page of a bucket's open uploads by key, then upload id, from as many shards as it takes.
    pub async fn uploads(&self, mut query: UploadsQuery) -> Result<UploadsPage, Failure> {
        let mut walk = ShardWalk::new(self, query.bucket, LIST_TIMEOUT);
        let mut whole = UploadsPage { uploads: Vec::new(), prefixes: Vec::new(), more: false };
        let limit = query.limit as usize;
        loop {
            let is_full = limit > 0 && whole.uploads.len() + whole.prefixes.len() >= limit;
            let asked = Query::Uploads(UploadsQuery { limit: if is_full { 1 } else { query.limit }, ..query.clone() });
            let page = match walk.ask(&query.prefix, query.after_key.as_deref(), asked).await? {
                Some(Reply::Uploads(page)) => page,
                Some(_) => return Err(unexpected("Uploads")),
                None => return Ok(whole),
            };
            let upload = page.uploads.last().map(|last| (last.key.clone(), Some(last.upload)));
            let last = upload.max(page.prefixes.last().map(|last| (last.clone(), None)));
            if is_full && last.is_some() {
                return Ok(UploadsPage { more: true, ..whole });
            }
            if let Some((key, upload)) = last {
                (query.after_key, query.after_upload) = (Some(key), upload);
            }
            query.limit = query.limit.saturating_sub((page.uploads.len() + page.prefixes.len()) as u32);
            whole.uploads.extend(page.uploads);
            whole.prefixes.extend(page.prefixes);
            if page.more {
                return Ok(UploadsPage { more: true, ..whole });
            }
        }
    }

    /// Returns a page of a bucket's versions, from as many shards as it takes.
    /// Fails with `NotFound` where a shard does not know the bucket.
    pub async fn versions(&self, mut query: VersionsQuery) -> Result<VersionsPage, Failure> {
        let mut walk = ShardWalk::new(self, query.bucket, LIST_TIMEOUT);
        let (mut whole, mut shards) = (VersionsPage::default(), 0);
        loop {
            let is_full = shards >= PAGE_SHARDS_MAX || (shards > 0 && query.limit == 0);
            let asked =
                Query::Versions(VersionsQuery { limit: if is_full { 1 } else { query.limit }, ..query.clone() });
            let page = match walk.ask(&query.prefix, query.after.as_deref(), asked).await? {
                Some(Reply::Versions(page)) => page,
                Some(_) => return Err(unexpected("Versions")),
                None => return Ok(whole),
            };
            let Some(last) = page.entries.last().map(|last| &last.key).max(page.prefixes.last()).cloned() else {
                continue;
            };
            if is_full {
                return Ok(VersionsPage { more: true, ..whole });
            }
            let limit = query.limit.saturating_sub((page.entries.len() + page.prefixes.len()) as u32);
            query = VersionsQuery { after: Some(last), after_version: None, after_modified: None, limit, ..query };
            whole.entries.extend(page.entries);
            whole.prefixes.extend(page.prefixes);
            if page.more {
                return Ok(VersionsPage { more: true, ..whole });
            }
            shards += 1;
        }
    }
}

/// Returns the greatest of what a page shows, and whether it is a common prefix.
pub(super) fn last_shown(page: &ListPage) -> Option<(String, bool)> {
    let entry = page.entries.last().map(|(key, _)| (key.clone(), false));
    let prefix = page.prefixes.last().map(|prefix| (prefix.clone(), true));
    entry.max(prefix)
}

pub(crate) fn absent(kind: RefusalKind) -> Failure {
    let text = if kind == RefusalKind::BucketNotReady { BUCKET_NOT_READY.into() } else { format!("{kind:?}") };
    Failure::new(FailureKind::NotFound, text)
}
