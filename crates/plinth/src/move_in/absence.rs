//! Asks the source whether a version that its listing lacks is really gone.
//!
//! A listing proves no absence. MinIO, for example, serves `a/b` but does not list it while there is an object `a`. So the
//! source is asked for the version by its id. Plinth keeps only a hash of some ids, and Ceph RGW answers for a delete marker
//! as if it did not exist. So the source is also asked for the key's current version, its `null` version, and a listing of
//! that key alone. A version is gone only if each answer is definite, and all that the source serves is in that listing.

use super::listing::Listing;
use super::side::{Fault, Side};
use super::version::{NULL_ID, Version, id_in_plinth};
use plinth_protocol::VersionId;
use plinth_remote::{HeaderMap, RemoteError};
use std::collections::BTreeSet;

/// What the source says about a version that only Plinth lists.
pub(super) enum Verdict {
    Gone,
    /// The source still has the version.
    Served,
    /// The source hides another version of the key from its listing, so it may hide this one too.
    KeyIsHidden,
}

/// A version or a delete marker that the source has answered for.
struct Served {
    /// Its id at the source, if the response names one.
    id: Option<String>,
    etag: String,
    is_marker: bool,
}

impl Served {
    fn read(headers: &HeaderMap) -> Served {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let id = text("x-amz-version-id").filter(|id| !id.is_empty()).map(str::to_owned);
        let etag = text("etag").unwrap_or_default().trim_matches('"').to_owned();
        let is_marker = text("x-amz-delete-marker") == Some("true");
        Served { id, etag, is_marker }
    }

    /// Returns whether it is the version whose copy this is.
    fn is_source_of(&self, copy: &Version) -> bool {
        match self.id.as_deref() {
            None | Some(NULL_ID) => self.is_marker == copy.is_marker && self.etag == copy.etag,
            Some(id) => id_in_plinth(id) == Some(copy.id),
        }
    }
}

/// Asks for a version of a key, or for its current version. Returns nothing if the source says that there is none.
async fn ask(source: &Side, key: &str, id: Option<&str>) -> Result<Option<Served>, Fault> {
    let fault = match source.head(key, id).await {
        Ok(headers) => return Ok(Some(Served::read(&headers))),
        Err(fault) => fault,
    };
    // A delete marker comes as a refusal.
    if let RemoteError::Refused { headers, .. } = &fault.error {
        let served = Served::read(headers);
        if served.is_marker && matches!(fault.error.status(), Some(404 | 405)) {
            return Ok(Some(served));
        }
    }
    // A store has no version with an id that it can't parse. Every store must parse `null`.
    let is_foreign_id = id.is_some_and(|id| id != NULL_ID) && fault.error.code() == Some("InvalidArgument");
    if fault.is_absence() || is_foreign_id { Ok(None) } else { Err(fault) }
}

/// Returns the ids at a source that become this id in Plinth without a hash: a UUID, and its digits alone.
fn spellings(id: VersionId) -> [String; 2] {
    let digits = id.to_string();
    let uuid = [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-");
    [uuid, digits]
}

/// What the source has under one key. All copies of the key share it.
pub(super) struct KeyAtSource {
    /// The versions in the key's own listing, by their ids in Plinth.
    listed: BTreeSet<VersionId>,
    lists_null: bool,
    lists_marker: bool,
    /// The current version and the `null` version, as far as they exist.
    served: Vec<Served>,
}

impl KeyAtSource {
    /// Asks the source about a key.
    pub async fn ask(source: &Side, key: &str) -> Result<KeyAtSource, Fault> {
        let current = ask(source, key, None).await?;
        let null = ask(source, key, Some(NULL_ID)).await?;
        // The listing comes last, so that it has a version that a client has just written.
        let versions = Listing::of_key(source, key).take(key).await?;
        Ok(KeyAtSource {
            listed: versions.iter().map(|version| version.id).collect(),
            lists_null: versions.iter().any(|version| version.listed_id == NULL_ID),
            lists_marker: versions.iter().any(|version| version.is_marker),
            served: current.into_iter().chain(null).collect(),
        })
    }

    fn lists(&self, served: &Served) -> bool {
        match served.id.as_deref() {
            None if served.is_marker => self.lists_marker,
            None | Some(NULL_ID) => self.lists_null,
            Some(id) => id_in_plinth(id).is_some_and(|id| self.listed.contains(&id)),
        }
    }

    /// Decides whether the source of a copy under this key is gone. An answer that is not definite is an error.
    pub async fn verdict(&self, source: &Side, copy: &Version) -> Result<Verdict, Fault> {
        if self.listed.contains(&copy.id) {
            return Ok(Verdict::Served);
        }
        let mut by_id = Vec::new();
        for id in spellings(copy.id) {
            by_id.extend(ask(source, &copy.key, Some(&id)).await?);
        }
        let mut verdict = Verdict::Gone;
        for hidden in by_id.iter().chain(&self.served).filter(|served| !self.lists(served)) {
            if hidden.is_source_of(copy) {
                return Ok(Verdict::Served);
            }
            verdict = Verdict::KeyIsHidden;
        }
        Ok(verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_copy_gives_its_uuid_back() {
        let uuid = "0928459b-d2f0-41b3-9ab1-c381a43edee5";
        assert_eq!(spellings(id_in_plinth(uuid).unwrap()), [uuid.to_owned(), uuid.replace('-', "")]);
    }
}
