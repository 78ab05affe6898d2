//! Asks the system group for erasures, and the shards for what their selectors match.

use crate::bucket::list::ShardWalk;
use crate::client::{Client, unexpected};
use futures_util::{StreamExt, TryStreamExt, stream};
use plinth_protocol::keys::erasure::{ErasureRow, ErasuresQuery, Matches, RemnantKind, Selector};
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::object::check_key;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, HybridTime};
use plinth_tables::{POINTER_PATH, folders_above};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use unicode_normalization::UnicodeNormalization;

/// How long one page may take.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// What keys in a table's folder begin with: Iceberg's pointer, its manifest lists under any catalog, and Delta's log.
const SIGNS_OF_A_TABLE: [&str; 3] = [POINTER_PATH, "metadata/snap-", "_delta_log/"];
/// Folders that are searched for those at a time.
const FOLDERS_AT_A_TIME: usize = 16;

impl Client {
    async fn erasures_page(&self, from: u64, is_open: bool) -> Result<Vec<ErasureRow>, Failure> {
        let query = Query::Erasures(ErasuresQuery { from, is_open });
        match self.query(GROUP_SYSTEM, query, Instant::now() + PAGE_TIMEOUT).await? {
            Reply::Erasures(rows) => Ok(rows),
            _ => Err(unexpected("Erasures")),
        }
    }

    /// Returns all erasures, or those that are not done.
    pub async fn erasures(&self, is_open: bool) -> Result<Vec<ErasureRow>, Failure> {
        let mut all: Vec<ErasureRow> = Vec::new();
        loop {
            match self.erasures_page(all.last().map_or(0, |last| last.id + 1), is_open).await? {
                page if page.is_empty() => return Ok(all),
                page => all.extend(page),
            }
        }
    }

    /// Returns the selectors with a prefix under which an erasure may have had to leave versions, each with that erasure's end.
    /// No recovery brings back such a version from before that time.
    pub async fn erased_but_kept(
        &self,
        bucket: BucketId,
        prefix: &str,
    ) -> Result<Vec<(Selector, HybridTime)>, Failure> {
        let mut all = Vec::new();
        for row in self.erasures(false).await? {
            let has_kept =
                row.deleted.is_none() || row.findings.remnants.iter().any(|it| it.kind == RemnantKind::Version);
            if has_kept && row.buckets.iter().any(|of| of.bucket == bucket) {
                let meeting = row.selectors.into_iter().filter(|it| it.key.starts_with(prefix) || it.selects(prefix));
                all.extend(meeting.map(|it| (it, row.deleted.unwrap_or(HybridTime(u64::MAX)))));
            }
        }
        Ok(all)
    }

    /// Counts what a selector matches in some buckets.
    pub async fn matches(&self, buckets: &[BucketId], selector: &Selector) -> Result<Matches, Failure> {
        let mut sum = Matches::default();
        for &bucket in buckets {
            let mut walk = ShardWalk::new(self, bucket, PAGE_TIMEOUT);
            while let Some(reply) = walk.ask(&selector.key, None, Query::Matches((bucket, selector.clone()))).await? {
                let Reply::Matches(part) = reply else { return Err(unexpected("Matches")) };
                sum.add(part);
            }
        }
        Ok(sum)
    }

    /// Returns the other spellings of a selector that match something and that `all` do not cover, each with its difference.
    pub async fn other_spellings(
        &self,
        buckets: &[BucketId],
        of: &Selector,
        all: &[Selector],
    ) -> Result<Vec<(String, &'static str)>, Failure> {
        let (plain, mut found) = (of.key.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}'), Vec::new());
        for (key, difference) in [
            (plain.to_owned(), "without the blanks or the line end around it"),
            (plain.nfc().collect(), "with composed accents (Unicode NFC)"),
            (plain.nfd().collect(), "with combining accents (Unicode NFD)"),
        ] {
            let is_covered = all.iter().any(|it| it.is_prefix >= of.is_prefix && it.selects(&key));
            let is_new = !is_covered && check_key(&key).is_ok() && found.iter().all(|(known, _)| *known != key);
            let other = Selector { key, is_prefix: of.is_prefix };
            if is_new && !self.matches(buckets, &other).await?.is_empty() {
                found.push((other.key, difference));
            }
        }
        Ok(found)
    }

    /// Returns the folders of the Iceberg and Delta tables in a bucket that have selected keys among their files. Names suffice to
    /// tell. A table that is selected as a whole is left out.
    pub async fn tables_around(&self, bucket: BucketId, selectors: &[Selector]) -> Result<Vec<String>, Failure> {
        let is_whole = |folder: &str| selectors.iter().any(|it| it.is_prefix && it.selects(folder));
        let above = selectors.iter().flat_map(|it| folders_above(&it.key));
        let folders = BTreeSet::from_iter(above.filter(|folder| !is_whole(folder)).map(String::from));
        let looks = folders.into_iter().map(|folder| self.table_at(bucket, folder));
        let found: Vec<_> = stream::iter(Vec::from_iter(looks)).buffered(FOLDERS_AT_A_TIME).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Returns the folder if it has a table's metadata, also in versions that are no longer current.
    async fn table_at(&self, bucket: BucketId, folder: String) -> Result<Option<String>, Failure> {
        for sign in SIGNS_OF_A_TABLE {
            let selector = Selector { key: format!("{folder}{sign}"), is_prefix: true };
            if check_key(&selector.key).is_ok() && !self.matches(&[bucket], &selector).await?.is_empty() {
                return Ok(Some(folder));
            }
        }
        Ok(None)
    }

    /// Returns one erasure. Fails with `NotFound`.
    pub async fn erasure(&self, id: u64) -> Result<ErasureRow, Failure> {
        let found = self.erasures_page(id, false).await?.into_iter().find(|row| row.id == id);
        found.ok_or_else(|| {
            Failure::new(FailureKind::NotFound, format!("there is no erasure {id}; see plinth erasure list"))
        })
    }
}
