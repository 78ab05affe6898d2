//! Asks the system group for erasures, and the shards for what their selectors match.

use crate::bucket::list::ShardWalk;
use crate::client::{Client, unexpected};
use plinth_protocol::keys::erasure::{ErasureRow, ErasuresQuery, Matches, Selector};
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::object::check_key;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM};
use std::time::Duration;
use tokio::time::Instant;
use unicode_normalization::UnicodeNormalization;

/// How long one page may take.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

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

    /// Returns one erasure. Fails with `NotFound`.
    pub async fn erasure(&self, id: u64) -> Result<ErasureRow, Failure> {
        let found = self.erasures_page(id, false).await?.into_iter().find(|row| row.id == id);
        found.ok_or_else(|| {
            Failure::new(FailureKind::NotFound, format!("there is no erasure {id}; see plinth erasure list"))
        })
    }
}
