//! Gaps: the exceptions to the promise that the standby answers as the active site did.

use crate::record;
use crate::wire::Wire;

/// Most bytes of the gaps in one report. Further gaps are only counted.
pub const GAPS_BYTES_MAX: usize = 64 << 10;

/// The reasons for gaps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GapKind {
    /// A whole bucket does not follow.
    Bucket,
    /// An account, or one of its identities, does not follow.
    Account,
    /// A setting does not follow.
    Setting,
    /// One site is below feature level 20, so the sites compare no keys.
    Release,
    /// Versions have failed.
    Failed,
    /// Versions were given up.
    Abandoned,
    /// The standby keeps stricter locks.
    Lock,
    /// Versions are deferred. They also count as lag.
    Stuck,
    /// The standby serves versions that the active site has deleted by their ids.
    Removed,
    /// An erasure at the standby has deleted versions that the active site serves.
    Erased,
    /// Keys may differ, and the sites are finding out.
    Comparing,
    /// Only the standby has some versions, or a bucket.
    Unsent,
    /// An unsent commit hides one of the active site, and can't be moved.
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
    /// Something that does not follow.
    #[derive(PartialOrd, Ord)]
    pub struct Gap {
        /// A bucket's name, or a text with a space, which no bucket has for its name.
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

    /// Makes one because of which the standby lacks an account, or one of its identities.
    pub fn of_account(name: &str, text: impl Into<String>) -> Self {
        Gap::new(GapKind::Account, &Gap::account_subject(name), text)
    }

    /// Returns the subject for an account. It differs from the subject for a bucket with the account's name.
    pub fn account_subject(name: &str) -> String {
        format!("account {name}")
    }

    /// Makes one because of which the standby lacks a setting.
    pub fn setting(subject: &str, text: impl Into<String>) -> Self {
        Gap::new(GapKind::Setting, subject, text)
    }

    /// Returns the name of its kind. The gaps of older releases name none.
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

/// Keeps the gaps that fit into half a report, losses first, and counts the others.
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
