//! Coverage counters for rare code paths, which run only after a fault or a race and which tests must still reach.
//!
//! A simulation that never cuts a torn tail says nothing about torn tails. [`reached`] counts each visit on the
//! calling thread, and the simulator fails if a long run has never reached one. Only builds with debug assertions count.

macro_rules! paths {
    ($($(#[doc = $text:literal])+ $name:ident,)+) => {
        /// A path that code takes only after a fault or a race.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum RarePath {
            $($(#[doc = $text])+ $name,)+
        }

        impl RarePath {
            /// All rare paths.
            pub const ALL: &[RarePath] = &[$(RarePath::$name),+];
        }
    };
}

paths! {
    /// A write is acknowledged although some of its fragments are not durable yet.
    WriteHedged,
    /// A fragment that a write left out is written later.
    FragmentFilledIn,
    /// A storage node rebuilds a fragment by a repair token.
    RebuiltByWorker,
    /// A stripe is read although one of its data fragments is not there.
    StripeRebuilt,
    /// The fragments of a deleted stripe are deleted.
    StripeDeleted,
    /// A start cuts a record that a crash left torn.
    TornTailCut,
    /// A replica gets a snapshot because the log no longer has what it lacks.
    SnapshotInstalled,
    /// A leader is elected.
    LeaderElected,
    /// A repeated request is answered as at the first time.
    RequestRepeated,
    /// A step of a bucket change is refused because a later change has begun.
    BucketChangeOvertaken,
    /// A commit is refused because its writer is fenced.
    WriterFenced,
    /// A stripe that no row refers to is condemned.
    OrphanCondemned,
    /// A damaged or missing fragment is rebuilt on its disk.
    FragmentMended,
    /// A replica of a shard makes one of the shard that is split off.
    ShardSplit,
    /// A node has copied a shard that moves to it.
    ShardCopied,
    /// A node drops its replica of a shard that has moved away.
    ReplicaDropped,
    /// A stripe is split into narrow ones, because several disks of its group are unreachable.
    StripeNarrowed,
    /// An object or part with narrow stripes is rewritten.
    RowWidened,
}

#[cfg(debug_assertions)]
mod count {
    use super::RarePath;
    use std::cell::Cell;

    thread_local! {
        static VISITS: [Cell<u64>; RarePath::ALL.len()] = const { [const { Cell::new(0) }; RarePath::ALL.len()] };
    }

    /// Counts a visit of a rare path.
    pub fn reached(path: RarePath) {
        VISITS.with(|visits| visits[path as usize].update(|count| count + 1));
    }

    impl RarePath {
        /// Returns how often this thread has taken the path.
        pub fn visits(self) -> u64 {
            VISITS.with(|visits| visits[self as usize].get())
        }
    }
}

#[cfg(debug_assertions)]
pub use count::reached;

/// Counts a visit of a rare path: not in this build.
#[cfg(not(debug_assertions))]
pub const fn reached(_: RarePath) {}

#[cfg(not(debug_assertions))]
impl RarePath {
    /// Returns how often this thread has taken the path: builds without debug assertions do not count.
    pub fn visits(self) -> u64 {
        0
    }
}
