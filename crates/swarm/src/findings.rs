//! What the oracles find, the one table of what they excuse, and the list of known failures.

use serde::{Deserialize, Serialize};
use std::fmt;

/// What judges a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Oracle {
    /// Every acknowledged version reads as the shadow history says.
    Data,
    /// Every time that is called restorable restores to that history.
    Restores,
    /// What `status` and `stop-check` say is true.
    Claims,
    /// After an erasure or a shred, no restore and no surviving key yields the bytes.
    Erasure,
    /// Following the product's advice leads to a healthy cluster, and background work harms neither clients nor backups.
    WayOut,
    /// At a site that accepts writes, every table's newest commit has all its files, and follows the commit before it.
    Tables,
    /// A failback changes no answer, except by versions that only the returning site has had. Those come back.
    Return,
    /// The invariants that hold for every simulated cluster.
    Invariants,
}

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The oracle that has found it.
    pub oracle: Oracle,
    /// When, in seconds since the start of the run.
    pub at_s: u64,
    /// What is wrong.
    pub text: String,
    /// The known failure whose cause was present.
    pub known: Option<KnownFailure>,
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let verdict = self.known.map_or("BROKEN".into(), |known| format!("KNOWN {known:?}"));
        write!(out, "{verdict} {:?} at {} s: {}", self.oracle, self.at_s, self.text)
    }
}

/// Declares an enum whose variants each have a sentence.
macro_rules! table {
    ($(#[$about:meta])* $name:ident { $($variant:ident => $text:literal,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum $name {
            $(#[doc = $text] $variant,)*
        }

        impl $name {
            /// All lines of the table.
            pub const ALL: &[$name] = &[$($name::$variant,)*];

            /// Returns its sentence.
            pub fn text(self) -> &'static str {
                match self {
                    $($name::$variant => $text,)*
                }
            }
        }
    };
}

table! {
    /// Everything that an oracle excuses. Each line names a limit that the manual states, and holds for one key or one time.
    Exemption {
        LostWithDisks => "A key that `repair queue --below 0` has named after more disks died than the code tolerates, or after a recovery, may be unreadable, and missing from backups (backup-restore.md, Lost disks).",
        DeletedAndLost => "A backup may lack a stripe that had a fragment on the drives that died in such a disaster, although its version was deleted and so was never named (backup-restore.md, Lost disks).",
        ForgottenByRecovery => "After `raft recover`, a key may be as it was at any time since the surviving voter went down, and agents begin anew (repair.md).",
        RevivedByRecovery => "A version that `raft recover` has brought back may be unreadable, because its data was collected after its deletion (limits.md, After a recovery).",
        NotRescuedYet => "A restore to a time between `raft recover` and the rescue of a key from its pack may lack that key (limits.md, After a recovery).",
        KekLostByRecovery => "A bucket may be unusable if its KEK was destroyed while the surviving voter was down or, with several sets, rotated (limits.md, After a recovery).",
        ErasedSince => "A restore leaves out the versions of a key that was erased since (backup-restore.md, Erased versions).",
        UndetectedDamage => "After a stop that `stop-check` has allowed, a key may be unreadable whose damage nothing had found by then, and writes may stop if that damage makes a disk fail (repair.md, Data on a disk is damaged).",
        DisksFull => "A PUT may get 507 when what clients have written comes near the write stop, or while a disk is out of service (limits.md).",
        AgentBehind => "An agent may be dropped when clients have deleted half of its limit since its last backup (backup-source.md).",
        TakenOverWithGaps => "A table may lack a file that was erased, undeleted or deleted by its id, or have a commit that the gap `removed` counts, if a site has taken the writes although its status listed a gap of data or called it not ready (standby.md, Fail over).",
        FirstCopy => "A table may lack a file that either site has deleted, if the standby has taken the writes before its first copy was complete (standby.md, Fail over).",
        DatedAfterErasure => "An accepted erasure may spare a version that the accepting site wrote before it, if that site's fast clock has dated it later (standby.md, Accept changes).",
        ArrivedAfterErasure => "A site may get a version of a key that it has erased, if only the other site had that version then. `erasure verify` must report it (standby.md, Accept changes).",
        ErasedBetweenPairs => "An erasure between two pairs does not reach the other site unless it has deleted a version that both had (standby.md, End a pair).",
        ArrivalUnrecorded => "A version that the active site has deleted may come back with a failback, if its writer had never recorded its arrival there (standby.md, When the old site returns).",
    }
}

table! {
    /// Faults of the product that wait for their fix. A finding is one of them only if the log shows its cause.
    KnownFailure {}
}
