//! Finds the present keys of objects from the names under which their bodies are stored.
//!
//! In an atomic bucket, a body keeps the key that it was written to when its object is renamed. Another object may have that key
//! by now, so a report about stripes must not show it to an operator who is about to delete what is lost.

use crate::ids::{BucketId, VersionId};
use crate::record;
use crate::stripe::Owner;

/// Most bodies in one query. With the longest keys, they fill a quarter of a message.
pub const BODIES_MAX: usize = 256;

record! {
    /// The name under which the bytes of an object are stored.
    #[derive(PartialOrd, Ord)]
    pub struct BodyName {
        /// The key that they were written to.
        1 => key: String,
        /// The id of the body, or of the upload if the bytes are those of a part. A body without an id was never renamed.
        2 => id: Option<VersionId>,
    }
}

impl BodyName {
    /// Returns the name of the body that fragments with this owner belong to.
    pub fn of(owner: &Owner) -> BodyName {
        BodyName { key: owner.key.clone(), id: owner.upload.map(|upload| VersionId(upload.0)).or(owner.version) }
    }
}

record! {
    /// Asks which keys of an atomic bucket have some bodies now.
    pub struct PresentKeysQuery {
        1 => bucket: BucketId,
        /// At most [`BODIES_MAX`].
        2 => bodies: Vec<BodyName>,
        /// The key after which the search goes on.
        3 => after: Option<String>,
    }
}

record! {
    /// The keys that one step of the search has found.
    pub struct PresentKeysPage {
        /// Each key, after the position of its body in the query.
        1 => found: Vec<(u32, String)>,
        /// The last key that was read, if more follow.
        2 => next: Option<String>,
    }
}
