//! Fault injection: deliberately wrong behaviour that a test suite must catch.
//!
//! A suite that has never failed proves little. Each [`InjectedFault`] is a bug that Plinth or another store once had.
//! `plinth_tests::catches` runs a suite with the fault and requires that the suite fails.
//!
//! The faults exist only in builds with debug assertions, not in the release build. A fault is switched on for one
//! thread, so that parallel tests are not affected, or for a whole node of a real cluster.

macro_rules! faults {
    ($($(#[doc = $text:literal])+ $name:ident,)+) => {
        /// A bug that a test can switch on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum InjectedFault {
            $($(#[doc = $text])+ $name,)+
        }

        impl InjectedFault {
            /// All faults.
            pub const ALL: &[InjectedFault] = &[$(InjectedFault::$name),+];

            /// Says in a sentence what is wrong.
            pub fn sentence(self) -> &'static str {
                match self {
                    $(InjectedFault::$name => concat!($($text),+).trim_ascii(),)+
                }
            }
        }
    };
}

faults! {
    /// A batch counts as durable when its writes have completed.
    SkipSync,
    /// Bodies and payloads of records are not verified when they are read.
    IgnoreRecordChecksum,
    /// A batch is reported as soon as it is submitted.
    ReportBeforeDurable,
    /// Recovery accepts any record whose own head verifies.
    AcceptStaleRecord,
    /// Recovery takes the tail that it reads for durable.
    TrustUnsyncedTail,
    /// Recovery takes the segment heads that it reads for durable.
    TrustUnsyncedHeads,
    /// Recovery takes the superblock copies that it reads for durable.
    TrustUnsyncedSuperblock,
    /// Frames are not verified when they are read.
    IgnoreFrameChecksum,
    /// A fragment is acknowledged as soon as its record is queued.
    AckFragmentBeforeDurable,
    /// A delete is acknowledged as soon as its tombstone is queued.
    AckTombstoneBeforeDurable,
    /// Compaction forgets the tombstones of the segment that it empties.
    DropTombstoneEarly,
    /// A checkpoint claims to hold everything up to its end, not up to its beginning.
    CheckpointMarkLate,
    /// A vote counts as soon as it is queued.
    VoteBeforeDurable,
    /// Entries of the Raft log count as soon as they are queued.
    AckEntriesBeforeDurable,
    /// A segment of the Raft log goes although entries in it are live.
    ReleaseWithoutCarry,
    /// A snapshot counts before its bytes are durable.
    InstallBeforeSync,
    /// The file that names the database is renamed before it is durable.
    RenameBeforeSync,
    /// The applied position is not in the batch of its effects.
    ApplyWithoutIndex,
    /// A leader answers reads without asking whether it still leads.
    ReadWithoutConfirmation,
    /// The voter whose wall clock is furthest ahead sets the group's time.
    TrustWallClock,
    /// A shard's time follows the wall clocks of its own set, not the system group's time.
    SteerByOwnSet,
    /// A locked version is deleted like any other.
    IgnoreObjectLock,
    /// A write under an old version of its KEK is committed although the minimum version has risen.
    IgnoreMinKekVersion,
    /// The steps of a transaction before the one that is refused take effect.
    CommitPartly,
    /// A repeated request is decided anew.
    ForgetRequests,
    /// Deleted data is destroyed at once, also while it is being read.
    DeleteWithoutRetention,
    /// Garbage collection destroys what a slow reader holds.
    IgnoreHolds,
    /// A census takes the rows' word for what is on the disks.
    CensusFromRows,
    /// A shard follows a step of a bucket change that a later change has overtaken.
    FollowOvertakenChange,
    /// Counters of a shard overflow.
    OverflowInApply,
    /// A write counts fragments as durable that are still on their way.
    CountFragmentsUnderWay,
    /// No batch begins while reads wait for the disk.
    StarveBatches,
    /// A shard accepts commits of fenced writers.
    IgnoreFence,
    /// A shard reports orphans as condemned, and does not record them.
    ForgetOrphans,
    /// A shard does not record the damage that is reported to it.
    ForgetDamage,
    /// Garbage collection deletes a moved stripe instead of its old copies.
    DeleteMovedStripe,
    /// A gateway caches access keys for ever.
    CacheKeysForEver,
    /// A storage node does not give back all bytes that a request has counted as in flight.
    LeakBytesInFlight,
    /// A shard takes writes of keys that a split has given away.
    IgnoreRange,
    /// Both halves of a split work on all rows until they are trimmed.
    ShowForeignRows,
    /// A client that goes through all shards does not wait for those that they have split off.
    MissNewShards,
    /// The new shard of a split counts before its rows are durable.
    SplitBeforeSync,
    /// A repeated switch to a pack counts as lost.
    RepeatedSwitchLoses,
    /// A switch to a pack wins although its object was replaced.
    SwitchAnyPlace,
    /// The entry of a lost switch is never released.
    KeepLostEntries,
    /// A pack is deleted while one of its entries is not released.
    DeletePackEarly,
}

impl std::str::FromStr for InjectedFault {
    /// The list of all faults.
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::ALL.iter().copied().find(|fault| format!("{fault:?}") == name).ok_or_else(|| {
            let all: Vec<String> = Self::ALL.iter().map(|fault| format!("{fault:?}: {}", fault.sentence())).collect();
            format!("the faults are\n{}", all.join("\n"))
        })
    }
}

impl InjectedFault {
    /// Whether this build has the faults.
    pub const ARE_BUILT: bool = cfg!(debug_assertions);
}

#[cfg(debug_assertions)]
mod switch {
    use super::InjectedFault;
    use std::cell::Cell;
    use std::sync::OnceLock;

    static EVERYWHERE: OnceLock<InjectedFault> = OnceLock::new();

    thread_local! {
        static INJECTED: Cell<Option<InjectedFault>> = const { Cell::new(None) };
    }

    /// Returns whether this fault is switched on.
    pub fn injected(fault: InjectedFault) -> bool {
        INJECTED.get() == Some(fault) || EVERYWHERE.get() == Some(&fault)
    }

    impl InjectedFault {
        /// Switches the fault on for all threads, until the process ends. Only the first call counts.
        pub fn inject_everywhere(self) {
            EVERYWHERE.get_or_init(|| self);
        }

        /// Runs work on this thread with the fault switched on.
        pub fn inject<R>(self, work: impl FnOnce() -> R) -> R {
            struct Reset;
            impl Drop for Reset {
                fn drop(&mut self) {
                    INJECTED.set(None);
                }
            }
            INJECTED.set(Some(self));
            let _reset = Reset;
            work()
        }
    }
}

#[cfg(debug_assertions)]
pub use switch::injected;

/// Returns whether this fault is switched on: never, in this build.
#[cfg(not(debug_assertions))]
pub const fn injected(_: InjectedFault) -> bool {
    false
}

#[cfg(not(debug_assertions))]
impl InjectedFault {
    /// Builds without debug assertions have no faults to switch on.
    ///
    /// # Panics
    /// Always.
    pub fn inject<R>(self, _: impl FnOnce() -> R) -> R {
        panic!("this build cannot inject {self:?}: it has no debug assertions")
    }

    /// Panics, as [`InjectedFault::inject`] does.
    pub fn inject_everywhere(self) {
        self.inject(|| ());
    }
}
