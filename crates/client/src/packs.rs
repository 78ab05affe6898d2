//! The client's part in packs: it finds packs and their members, reads members, writes packs, and sends switches and
//! releases. docs/internals/packs.md explains the protocol.

mod read;
mod rescue;
mod write;

pub use rescue::{Listed, RowlessPack};
pub use write::{Copied, PackPlan};

use crate::client::{Client, unexpected};
use plinth_iam::secret::sha256;
use plinth_protocol::meta::{JobCommand, Outcome, Query, Reply};
use plinth_protocol::packs::{
    BodyPosition, PACKS, PackCommand, PackDigest, PackTable, PackView, PacksPage, PacksQuery, RELEASES_MAX, Release,
    SmallObject, SmallPage, SmallQuery, SmallSelection,
};
use plinth_protocol::{BucketId, Failure, FailureKind, GroupId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request to a shard may take: longer than an election.
const META_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a reader or the garbage collector waits for the shard of a pack. Both have other work to go on with.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the digest of a table, or of an entry.
fn digest(bytes: &[u8]) -> PackDigest {
    *sha256(bytes).first_chunk().expect("SHA-256 has 32 bytes")
}

impl Client {
    /// Returns the packs from a key on, as far as one shard has them.
    pub async fn packs(&self, from: &str, limit: u32) -> Result<PacksPage, Failure> {
        self.packs_until(from, limit, Instant::now() + META_TIMEOUT).await
    }

    /// Returns the pack with a key; nothing if it has no row.
    pub async fn pack(&self, key: &str) -> Result<Option<PackView>, Failure> {
        let mut page = self.packs_until(key, 1, Instant::now() + SHORT_TIMEOUT).await?;
        Ok(page.packs.pop().filter(|pack| pack.key == key))
    }

    async fn packs_until(&self, from: &str, limit: u32, deadline: Instant) -> Result<PacksPage, Failure> {
        let query = Query::Packs(PacksQuery { from: from.into(), limit });
        match self.query(self.group_of(PACKS, from), query, deadline).await? {
            Reply::Packs(page) => Ok(page),
            _ => Err(unexpected("Packs")),
        }
    }

    /// Returns a page of a bucket's small objects.
    pub async fn small_objects(&self, query: SmallQuery) -> Result<SmallPage, Failure> {
        let group = self.group_of(query.home, &query.from.key);
        match self.query(group, Query::SmallObjects(query), Instant::now() + META_TIMEOUT).await? {
            Reply::SmallObjects(page) => Ok(page),
            _ => Err(unexpected("SmallObjects")),
        }
    }

    /// Returns the objects whose rows name a pack now. It scans the pack's whole range of keys, so it needs no table.
    pub async fn members_in_range(&self, pack: &PackView) -> Result<Vec<SmallObject>, Failure> {
        let facts = &pack.row.facts;
        let selection = SmallSelection::Members((pack.key.clone(), facts.last_key.clone()));
        self.find_small((facts.bucket, facts.home), &facts.first_key, selection, Some).await
    }

    /// As [`Client::members_in_range`], but it skips the keys that the pack's table does not have.
    pub async fn members_in_table(&self, pack: &str, table: &PackTable) -> Result<Vec<SmallObject>, Failure> {
        self.find_in_table(table, |last| SmallSelection::Members((pack.into(), last))).await
    }

    /// Returns small objects among which are all that have a key of a table. `selection` gets the table's last key.
    async fn find_in_table(
        &self,
        table: &PackTable,
        selection: impl FnOnce(String) -> SmallSelection,
    ) -> Result<Vec<SmallObject>, Failure> {
        let keys = BTreeSet::from_iter(table.entries.iter().map(|entry| &*entry.key));
        let Some((first, last)) = keys.first().zip(keys.last()) else { return Ok(Vec::new()) };
        let skip = |next: BodyPosition| {
            let key = *keys.iter().find(|key| **key >= next.key.as_str())?;
            Some(if key == next.key { next } else { BodyPosition { key: key.into(), after: None } })
        };
        self.find_small((table.bucket, table.home), first, selection((*last).into()), skip).await
    }

    /// Scans a bucket from a key on. `skip` returns the position that is worth reading next, from a given one on.
    async fn find_small(
        &self,
        (bucket, home): (BucketId, BucketId),
        first: &str,
        selection: SmallSelection,
        skip: impl Fn(BodyPosition) -> Option<BodyPosition>,
    ) -> Result<Vec<SmallObject>, Failure> {
        let mut found = Vec::new();
        let mut next = Some(BodyPosition { key: first.into(), after: None });
        while let Some(from) = next {
            let page = self.small_objects(SmallQuery { bucket, home, from, selection: selection.clone() }).await?;
            found.extend(page.objects);
            next = page.next.and_then(&skip);
        }
        Ok(found)
    }

    /// Releases entries of packs. Returns the keys of the packs whose shards have not confirmed that.
    pub(crate) async fn release_entries(&self, releases: Vec<Release>) -> BTreeSet<String> {
        let mut by_shard: BTreeMap<GroupId, Vec<Release>> = BTreeMap::new();
        for release in releases {
            by_shard.entry(self.group_of(PACKS, &release.at.pack)).or_default().push(release);
        }
        let mut unconfirmed = BTreeSet::new();
        for (group, releases) in by_shard {
            for some in releases.chunks(RELEASES_MAX) {
                if let Err(failure) = self.change_packs(group, PackCommand::Release(some.to_vec()), SHORT_TIMEOUT).await
                {
                    tracing::info!(%group, %failure, "entries of packs are released later");
                    unconfirmed.extend(some.iter().map(|release| release.at.pack.clone()));
                }
            }
        }
        unconfirmed
    }

    /// Has a shard count some more of its small objects. Returns whether more are left.
    pub async fn count_small_objects(&self, group: GroupId) -> Result<bool, Failure> {
        Ok(self.change_packs(group, PackCommand::Count, META_TIMEOUT).await? > 0)
    }

    /// Commits a command, and returns the number in its outcome. Fails with `Conflict` if it is refused.
    async fn change_packs(&self, group: GroupId, command: PackCommand, timeout: Duration) -> Result<u64, Failure> {
        match self.mutate(group, JobCommand::Pack(command).into(), None, Instant::now() + timeout).await? {
            Outcome::Done => Ok(0),
            Outcome::Changed(count) => Ok(count),
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Err(unexpected("a command for packs")),
        }
    }
}
