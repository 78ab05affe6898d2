//! The mark of a bucket that returns to its pair after a failover, or is paired again.
//!
//! Such a bucket accepts no replica until its unsent deletions are undone. A table's unsent commits stay only while a stored
//! digest, its *base*, proves that the other site has not changed the table. The bucket takes no client's write until that
//! proof has been checked again. `docs/internals/standby.md` has the design.

use crate::{numbered, record};

numbered! {
    /// How far a returning bucket has come. Clients can't write while it has any mark.
    pub enum Rewind {
        /// The site has yet to ask its peer which versions have arrived. The bucket is as its clients left it.
        Asking = 1,
        /// The site stores the bases, and undoes the unsent deletions.
        Rewinding = 2,
        /// The bucket follows, and keeps unsent versions for the time when its site is active again.
        Waiting = 3,
    }
}

record! {
    /// Replaces a bucket's mark. It is refused as `PreconditionFailed` unless the bucket has the first one.
    #[derive(Copy)]
    pub struct MoveMark {
        1 => from: Option<Rewind>,
        2 => to: Option<Rewind>,
    }
}
