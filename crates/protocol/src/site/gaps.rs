//! Gaps: the known differences between the two sites of a pair.
//!
//! A pair promises that the standby responds as the active site did at the reported time. Whatever breaks that promise
//! must be listed as a gap, so that operators know what a failover would lose.

use crate::record;
use crate::wire::Wire;

/// Most bytes of the gaps in one report. Further gaps are only counted.
pub const GAPS_BYTES_MAX: usize = 64 << 10;

/// The reasons for gaps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GapKind {
    /// A whole bucket is not replicated.
    Bucket,
    /// An account, or one of its identities, is not replicated.
    Account,
    /// A setting is not replicated.
    Setting,
    /// One site is below feature level 20, so the sites compare no keys.
    Release,
    /// Versions have failed to replicate.
    Failed,
    /// An operator has given up on failed versions, and the standby lacks them.
    Abandoned,
    /// The standby keeps stricter locks.
    Lock,
    /// An error is holding versions back. They also count as lag.
    Stuck,
    /// The standby serves versions that the active site has deleted by their ids.
    Removed,
    /// An erasure at the standby has deleted versions that the active site serves.
    Erased,
    /// Keys may differ, and the sites are finding out.
    Comparing,
    /// Only the standby has some versions, or a bucket.
    Unsent,
    /// The sites have different table commits under one key. The standby serves its own, and can't make the active
    /// site's commit the current version.
    Conflict,
    /// The active site has deleted the bucket.
    Deleted,
    /// The standby has lost stripes.
    Damage,
    /// Only one site shreds the bucket.
    Shred,
}

impl GapKind {
    /// Returns the name by which operators and the other site know it.
    pub fn name(self) -> &'static str {
        match self {
            GapKind::Bucket => "bucket",
            GapKind::Account => "account",
            GapKind::Setting => "setting",
            GapKind::Release => "release",
            GapKind::Failed => "failed",
            GapKind::Abandoned => "abandoned",
            GapKind::Lock => "lock",
            GapKind::Stuck => "stuck",
            GapKind::Removed => "removed",
            GapKind::Erased => "erased",
            GapKind::Comparing => "comparing",
            GapKind::Unsent => "unsent",
            GapKind::Conflict => "conflict",
            GapKind::Deleted => "deleted",
            GapKind::Damage => "damage",
            GapKind::Shred => "shred",
        }
    }

    /// Returns whether clients would miss data, or get other data, if the standby took over.
    fn is_loss(self) -> bool {
        !matches!(self, GapKind::Setting | GapKind::Release | GapKind::Lock | GapKind::Stuck | GapKind::Unsent)
    }
}

record! {
    /// Something that is not replicated.
    #[derive(PartialOrd, Ord)]
    pub struct Gap {
        /// A bucket's name, or a phrase such as `account sales`. A phrase contains a space, so it is never a bucket's
        /// name.
        1 => subject: String,
        2 => text: String,
        /// The standby lacks data or identities because of it, or serves other data.
        3 => is_loss: bool,
        /// The name of a [`GapKind`]. It is a text so that a site can show the kinds of a newer one. From feature level 20 on.
        4 -> kind: Option<String>,
        /// How many keys or versions it concerns at most.
        5 -> count: Option<u64>,
    }
}

impl Gap {
    /// Makes one without a count.
    pub fn new(kind: GapKind, subject: &str, text: impl Into<String>) -> Self {
        let is_loss = kind.is_loss();
        Gap { subject: subject.into(), text: text.into(), is_loss, kind: Some(kind.name().into()), count: None }
    }

    /// Makes one for a number of keys or versions.
    pub fn counted(kind: GapKind, subject: &str, count: u64, text: impl Into<String>) -> Self {
        Gap { count: Some(count), ..Gap::new(kind, subject, text) }
    }

    /// Makes a gap for an account, or one of its identities, that the standby lacks.
    pub fn of_account(name: &str, text: impl Into<String>) -> Self {
        Gap::new(GapKind::Account, &Gap::account_subject(name), text)
    }

    /// Returns the subject for an account. It differs from the subject for a bucket with the account's name.
    pub fn account_subject(name: &str) -> String {
        format!("account {name}")
    }

    /// Makes a gap for a setting that the standby lacks.
    pub fn setting(subject: &str, text: impl Into<String>) -> Self {
        Gap::new(GapKind::Setting, subject, text)
    }

    /// Returns the name of the gap's kind. Older releases send no kind, so theirs is inferred from the other fields.
    pub fn kind_name(&self) -> &str {
        let guessed = match self.is_loss {
            false => GapKind::Setting,
            true if self.subject.contains(' ') => GapKind::Account,
            true => GapKind::Bucket,
        };
        self.kind.as_deref().unwrap_or(guessed.name())
    }

    /// Returns whether it is of a kind.
    pub fn is(&self, kind: GapKind) -> bool {
        self.kind_name() == kind.name()
    }
}

/// Keeps as many gaps as fit into [`GAPS_BYTES_MAX`], losses first. One more gap says how many were left out.
pub fn bounded(mut gaps: Vec<Gap>) -> Vec<Gap> {
    gaps.sort_by_key(|gap| !gap.is_loss);
    let mut bytes = 0;
    let fitting = gaps.iter().take_while(|gap| {
        bytes += gap.to_wire().len();
        bytes <= GAPS_BYTES_MAX
    });
    let count = fitting.count();
    let rest = gaps.split_off(count);
    if let Some(first) = rest.first() {
        let kind = if first.is_loss { GapKind::Bucket } else { GapKind::Setting };
        gaps.push(Gap::new(kind, "other gaps", format!("{} more", rest.len())));
    }
    gaps
}
