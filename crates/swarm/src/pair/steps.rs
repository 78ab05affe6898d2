//! The steps of which a plan of two sites consists.

use super::line::Condition;
use std::time::Duration;

/// What a client does to a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TableWork {
    Append,
    /// Replaces all files by one.
    Compact,
    /// Puts delete markers over the files that the table does not use.
    Vacuum,
    /// Deletes the noncurrent versions of files by their ids.
    Purge,
    /// Deletes all commits but the newest.
    TrimLog,
    /// Deletes the table, and makes another one in its place.
    Recreate,
    /// Undeletes a file, and commits it again.
    Restore,
    /// Commits, and deletes that commit again.
    RollBack,
    /// Overwrites a file that the table uses, and commits that.
    Reload,
    /// Compacts the table, and erases the files that it does not use.
    Erase,
}

/// What a client does to a plain object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObjectWork {
    /// Writes a key that was never used.
    Create,
    Overwrite,
    Delete,
    /// Deletes the latest version or delete marker by its id.
    DeleteLatest,
    /// Overwrites a key twice with a pause between, and deletes the first of the two versions by its id.
    DeleteEarlier,
    Erase,
    /// Writes a new key, erases it, and writes it again.
    EraseAndRewrite,
    /// Changes the tags of the tagged object.
    Tag,
    /// Places or lifts the legal hold of the tagged object.
    ToggleHold,
    /// Creates a table in the toy catalog.
    CreateListed,
    /// Drops and purges the table of the toy catalog.
    PurgeListed,
}

/// One step. Sites and tables are named by their places in the plan's lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Table {
        site: usize,
        table: usize,
        work: TableWork,
    },
    Object {
        site: usize,
        work: ObjectWork,
    },
    Wait(Duration),
    /// Waits a while until the standby has everything.
    CatchUp,
    /// Sets the line by which a site calls the other.
    Line {
        from: usize,
        condition: Condition,
    },
    /// Cuts the power of a whole site.
    Lose(usize),
    /// Starts a site that is lost.
    Start(usize),
    /// Cuts the power of a site's gateway or voter, and starts it again.
    Crash {
        site: usize,
        is_gateway: bool,
    },
    /// Waits a while until a site calls itself the standby.
    AwaitFollowing(usize),
    /// Waits a while until a site has the other one's latest versions, and no longer.
    AwaitReplicas(usize),
    FailOver(usize),
    FailBack {
        site: usize,
        may_leave_gaps: bool,
    },
    /// Fails back without `--leave-gaps`, while a client writes at the other site.
    BusyFailBack(usize),
    /// Tries a failover, or the end of the pair, at once: it deletes no snapshot, and accepts a refusal.
    Rush {
        site: usize,
        unpairs: bool,
    },
    /// Runs `replication retry`.
    Retry(usize),
    /// Pastes the `site accept` of each waiting change.
    Accept(usize),
    Unpair(usize),
    Pair {
        source: usize,
    },
    Split(usize),
    Snapshot(usize),
}
