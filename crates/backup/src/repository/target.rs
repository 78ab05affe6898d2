//! The `Target` trait: the storage that holds a repository's files, such as a folder or an S3 bucket.

use super::error::{Damage, RepositoryError, Result, judged};
use super::limits::{MANIFEST_BYTES_MAX, Room};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::ops::Range;

/// Small requests to a target that one task has under way.
pub(super) const REQUESTS_MAX: usize = 16;
/// Bytes of a link, a manifest or a KEK file.
pub(super) const SMALL_FILE_BYTES_MAX: u64 = MANIFEST_BYTES_MAX;
/// Most digits by which a listing that is too long is divided, into 16 listings for each digit.
const LISTING_DIGITS_MAX: usize = 2;
/// What a killed process has left of files that it was writing.
pub(super) const DRAFTS: &str = "drafts/";
/// The files whose bytes must not outlive them.
pub(super) const KEKS: &str = "keks/";

/// One version of a file.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Stored {
    /// A folder, a slash and a name.
    pub name: String,
    /// Absent if the target has no versions.
    pub version: Option<String>,
    /// Its length.
    pub bytes: u64,
}

/// What has become of a file that was to be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// It is not there any more.
    Gone,
    /// Object lock keeps it until this time, in milliseconds since 1970.
    Locked(u64),
}

/// Keeps files. It never changes one, but whoever else has access to it may.
pub trait Target: Send + Sync + 'static {
    /// Writes a file, whole and durably or not at all, and locks it until a time. Returns false if the name is taken.
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes, lock_ms: Option<u64>) -> BoxFuture<'a, Result<bool>>;

    /// Lists every version of the files whose names begin with a prefix, which includes their folder. Of one name the oldest
    /// version comes first. Delete markers hide nothing. Fails with `LongListing` if there are too many.
    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Stored>>>;

    /// Looks up a file that this process has just written, without the cost of listing its folder.
    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<Stored>>> {
        self.list(name)
    }

    /// Reads exactly a range, which is not empty.
    fn read<'a>(&'a self, file: &'a Stored, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>>;

    /// Removes a version for good.
    fn remove<'a>(&'a self, file: &'a Stored) -> BoxFuture<'a, Result<Removal>>;

    /// Locks a version at least until a time.
    fn lock<'a>(&'a self, file: &'a Stored, until_ms: u64) -> BoxFuture<'a, Result<()>>;

    /// Returns its room, if it can tell. S3 has no request for that.
    fn room(&self) -> BoxFuture<'_, Result<Option<Room>>> {
        Box::pin(async { Ok(None) })
    }
}

/// The versions of each name, oldest first.
pub(super) type Listing = BTreeMap<String, Vec<Stored>>;

impl dyn Target {
    pub(super) async fn listing(&self, prefix: &str) -> Result<Listing> {
        let mut listing = Listing::new();
        for file in self.list(prefix).await? {
            listing.entry(file.name.clone()).or_default().push(file);
        }
        Ok(listing)
    }

    /// Lists the wanted files of a folder whose names are random hexadecimal digits.
    ///
    /// If the folder has too many files for one listing, it is listed digit by digit. Release 0.4.0 wrote packs without a
    /// limit, and a prune may pass the limit for a while.
    pub(super) async fn listing_of(&self, folder: &str, is_wanted: impl Fn(&str) -> bool) -> Result<Listing> {
        let mut listing = Listing::new();
        let mut prefixes = vec![folder.to_owned()];
        while let Some(prefix) = prefixes.pop() {
            let files = match self.list(&prefix).await {
                Err(RepositoryError::LongListing(_)) if prefix.len() < folder.len() + LISTING_DIGITS_MAX => {
                    prefixes.extend((0..16).map(|digit| format!("{prefix}{digit:x}")));
                    continue;
                }
                other => other?,
            };
            for file in files.into_iter().filter(|file| is_wanted(&file.name)) {
                listing.entry(file.name.clone()).or_default().push(file);
            }
        }
        Ok(listing)
    }

    /// Reads a link, a manifest or a KEK file.
    pub(super) async fn read_small(&self, file: &Stored) -> Result<Bytes> {
        if !(1..=SMALL_FILE_BYTES_MAX).contains(&file.bytes) {
            return Err(Damage::Truncated.of(&file.name));
        }
        self.read(file, 0..file.bytes).await
    }

    /// Writes one, unless it is too large to be read again.
    pub(super) async fn create_small(&self, name: &str, bytes: Vec<u8>, lock_ms: Option<u64>) -> Result<bool> {
        if bytes.len() as u64 > SMALL_FILE_BYTES_MAX {
            let text = format!("{name} would have more than {SMALL_FILE_BYTES_MAX} bytes");
            return Err(RepositoryError::Invalid(text));
        }
        self.create(name, bytes.into(), lock_ms).await
    }
}

/// Returns what the oldest version that opens holds, so an overwrite changes nothing. Else returns the oldest one's damage.
pub(super) async fn first_sound<T, F>(name: &str, versions: Vec<Stored>, open: impl Fn(Stored) -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let mut first = None;
    for file in versions {
        match judged(open(file).await)? {
            Ok(sound) => return Ok(sound),
            Err(problem) => first = first.or(Some(problem)),
        }
    }
    Err(first.map_or_else(|| Damage::Missing.of(name), Into::into))
}

/// Runs futures, so many at a time, and returns their results in order. The first error ends all.
pub(super) async fn gather<T>(futures: Vec<impl Future<Output = Result<T>>>, at_once: usize) -> Result<Vec<T>> {
    use futures_util::{StreamExt, TryStreamExt};
    futures_util::stream::iter(futures).buffered(at_once).try_collect().await
}
