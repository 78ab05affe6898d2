//! The chain: a repository's log of signed records (links), which say what backups exist. Each link has the hash of the
//! previous one. Links are not encrypted, so the public key suffices to read them.
//!
//! `chain/NUMBER`, with 16 hexadecimal digits, is a signed file with a `Link`. A link adds a backup, or holds the whole
//! [`State`]. A reader goes back to the newest whole state, and needs no link before that one.

use super::error::{Damage, Problem, RepositoryError, Result, judged};
use super::keys::{PublicKey, from_hex};
use super::signed;
use super::target::{Listing, REQUESTS_MAX, Stored, Target, first_sound, gather};
use plinth_iam::secret::sha256;
use plinth_protocol::backup::span::SpanName;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::wire::{Wire, WireError};
use plinth_protocol::{ClusterId, HybridTime, choice, record};
use std::fmt;

pub(super) const CHAIN: &str = "chain/";

/// The name of a backup: a hash of its root and its contents. Its copies have the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackupId(pub [u8; 8]);

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&plinth_sigv4::hex(&self.0))
    }
}

impl std::str::FromStr for BackupId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        from_hex(text).map(BackupId).ok_or("the id of a backup has 16 hexadecimal digits")
    }
}

impl Wire for BackupId {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(input: &[u8]) -> Result<Self, WireError> {
        Wire::decode(input).map(BackupId)
    }
}

record! {
    /// What the chain says about a backup.
    pub struct Summary {
        1 => id: BackupId,
        /// The Merkle root of its blobs.
        2 => root: [u8; 32],
        /// When it was made, by the backup agent's clock. The source has no say in it.
        3 => created_ms: u64,
        /// It restores any time from this one to `latest`.
        4 => earliest: HybridTime,
        5 => latest: HybridTime,
        6 => blobs: u64,
        /// Of its blobs, before compression.
        7 => bytes: u64,
        /// The name of its manifest, and the SHA-256 of that file.
        8 => manifest: String,
        9 => manifest_hash: [u8; 32],
        /// Until when object lock protects all that it needs.
        10 => lock_ms: Option<u64>,
        /// The range of shards that it has. Absent if it has all of them.
        11 => shards: Option<SpanName>,
        /// The cluster's calendar when the backup was made. See [`calendar_of`].
        12 => calendar: Calendar,
    }
}

record! {
    /// The cluster that the repository's cluster was restored as.
    pub struct Successor {
        1 => cluster: ClusterId,
        2 => name: String,
        /// What it was restored from.
        3 => backup: BackupId,
        4 => time_ms: u64,
    }
}

record! {
    /// What a repository holds.
    #[derive(Default)]
    pub struct State {
        /// Whose backups they are: the ids of stripes are unique only within a cluster.
        1 => cluster: Option<ClusterId>,
        /// Oldest first.
        2 => backups: Vec<Summary>,
        /// Packs that are to be removed. No later backup uses them.
        3 => condemned: Vec<[u8; 16]>,
        /// Packs in which damage was found. No later backup uses them.
        4 => quarantined: Vec<[u8; 16]>,
        /// KEKs that are destroyed, and are never stored again.
        5 => forgotten: Vec<KekScope>,
        6 => successor: Option<Successor>,
        /// Names in the chain's folder that an operator has accepted not to be links.
        7 => dismissed: Vec<u64>,
        /// Names of the KEK files that a purge removes. No later backup uses them.
        8 -> condemned_keks: Vec<String>,
        /// Backups of which a verification has refused a file. They do not count until they are repaired.
        9 -> refused: Vec<BackupId>,
    }
}

choice! {
    /// What a link does.
    pub enum Step {
        1 => Add(Summary),
        2 => Whole(State),
    }
}

record! {
    /// A link.
    pub struct Link {
        /// Drawn when the repository is made.
        1 => repository: [u8; 16],
        /// SHA-256 of the link before; zeros in the first one.
        2 => previous: [u8; 32],
        3 => time_ms: u64,
        4 => step: Step,
    }
}

/// Returns the calendar that gives the dates of some backups. A later correction can concern the times of earlier backups.
pub fn calendar_of(backups: &[Summary]) -> Calendar {
    backups
        .iter()
        .map(|backup| &backup.calendar)
        .max_by_key(|calendar| calendar.offset_ms())
        .cloned()
        .unwrap_or_default()
}

impl Summary {
    /// Returns the last backup of each wider range that this one continues, newest first. Only they have the shards that the
    /// agent has handed over since the full backup.
    pub fn before_handovers<'a>(&self, backups: &'a [Summary]) -> Vec<&'a Summary> {
        let mut wider: Vec<&Summary> = Vec::new();
        for other in backups.iter().rev().filter(|other| other.earliest == self.earliest && other.latest < self.latest)
        {
            if other.shards != self.shards && wider.iter().all(|known| known.shards != other.shards) {
                wider.push(other);
            }
        }
        wider
    }
}

impl Step {
    /// Returns the format that its link needs.
    pub(super) fn format(&self) -> u16 {
        let summaries = match self {
            Step::Add(summary) => std::slice::from_ref(summary),
            Step::Whole(state) => &state.backups,
        };
        let formats = summaries.iter().map(|summary| signed::format_of(summary.shards.is_some(), &summary.calendar));
        formats.max().unwrap_or(signed::FORMAT)
    }
}

impl State {
    /// Adds a backup, or replaces the one with its id.
    pub(super) fn add(&mut self, summary: Summary) {
        self.backups.retain(|other| other.id != summary.id);
        self.refused.retain(|id| *id != summary.id);
        let at = self.backups.partition_point(|other| other.created_ms <= summary.created_ms);
        self.backups.insert(at, summary);
    }

    /// Returns a backup.
    pub fn backup(&self, id: BackupId) -> Result<&Summary> {
        let found = self.backups.iter().find(|backup| backup.id == id);
        found.ok_or_else(|| RepositoryError::NotFound(format!("the repository has no backup {id}")))
    }

    /// Fails if the repository is another cluster's.
    pub(super) fn check_cluster(&self, cluster: ClusterId) -> Result<()> {
        let Some(own) = self.cluster.filter(|own| *own != cluster) else { return Ok(()) };
        let text = format!("the repository holds backups of the cluster {own}; the cluster {cluster} needs a new one");
        Err(RepositoryError::Conflict(text))
    }

    /// Fails unless new backups of this cluster may be added.
    pub(super) fn check_source(&self, source: ClusterId) -> Result<()> {
        self.check_cluster(source)?;
        let Some(Successor { cluster, name, time_ms, .. }) = self.successor.clone() else { return Ok(()) };
        Err(RepositoryError::Succeeded { cluster, name, time_ms })
    }
}

pub(super) fn name_of(number: u64) -> String {
    format!("{CHAIN}{number:016x}")
}

pub(super) fn number_of(name: &str) -> Option<u64> {
    from_hex(name.strip_prefix(CHAIN)?).map(u64::from_be_bytes)
}

/// A link that has been verified.
#[derive(Clone)]
pub(super) struct Seen {
    pub number: u64,
    pub hash: [u8; 32],
    pub file: Stored,
}

/// The chain as a target has shown it.
pub(super) struct Chain {
    pub repository: [u8; 16],
    pub state: State,
    /// From the newest whole state to the head. There is at least one.
    pub links: Vec<Seen>,
    pub listing: Listing,
    /// Why the state may be older than it should be, or incomplete.
    pub problems: Vec<Problem>,
    /// The number of a link that is withheld, or 0. The link that repairs the chain comes after it.
    pub seen: u64,
}

async fn open_link(target: &dyn Target, key: &PublicKey, number: u64, file: Stored) -> Result<(Seen, Link)> {
    let bytes = target.read_small(&file).await?;
    let link = signed::open(key, &file.name, &bytes)?;
    Ok((Seen { number, hash: sha256(&bytes), file }, link))
}

impl Chain {
    /// Reads the chain from a listing of its folder. Links of another repository than the expected one are refused.
    pub async fn load(
        target: &dyn Target,
        key: &PublicKey,
        listing: Listing,
        mut repository: Option<[u8; 16]>,
    ) -> Result<Chain> {
        let numbers: Vec<u64> = listing.keys().rev().filter_map(|name| number_of(name)).collect();
        let (mut sound, mut refused) = (Vec::new(), Vec::new());
        'back: for numbers in numbers.chunks(REQUESTS_MAX) {
            let mut reads = Vec::new();
            for &number in numbers {
                let (name, versions) = (name_of(number), listing[&name_of(number)].clone());
                let open = move |file| open_link(target, key, number, file);
                reads.push(async move { judged(first_sound(&name, versions, open).await) });
            }
            for (&number, read) in numbers.iter().zip(gather(reads, REQUESTS_MAX).await?) {
                match read {
                    Ok((seen, link)) if *repository.get_or_insert(link.repository) != link.repository => {
                        let damage = Damage::Foreign("it is of another repository");
                        refused.push((number, Problem { file: seen.file.name, damage }));
                    }
                    Ok((seen, link)) => {
                        let is_whole = matches!(link.step, Step::Whole(_));
                        sound.push((seen, link));
                        if is_whole {
                            break 'back;
                        }
                    }
                    Err(problem) => refused.push((number, problem)),
                }
            }
        }
        let Some(repository) = repository.filter(|_| !sound.is_empty()) else {
            let absent =
                || RepositoryError::NotFound("there is no repository; make one with plinth backup init".into());
            return Err(refused.pop().map_or_else(absent, |(_, problem)| problem.into()));
        };
        let (state, links, problems) = Default::default();
        let mut chain = Chain { repository, state, links, listing, problems, seen: 0 };
        for (seen, link) in sound.into_iter().rev() {
            chain.follow(seen, link, &refused);
        }
        // What is refused between links that follow each other is no link. Above the head it may be the newest one.
        refused.retain(|(number, _)| *number > chain.head().number && !chain.state.dismissed.contains(number));
        chain.problems.extend(refused.into_iter().rev().map(|(_, problem)| problem));
        Ok(chain)
    }

    fn follow(&mut self, seen: Seen, link: Link, refused: &[(u64, Problem)]) {
        match link.step {
            Step::Whole(state) => self.state = state,
            Step::Add(summary) => {
                let before = self.links.last();
                if before.is_none_or(|before| before.hash != link.previous) {
                    let between = before.map_or(0, |before| before.number)..seen.number;
                    let cause = refused.iter().find(|(number, _)| between.contains(number));
                    let unchained = || Problem { file: seen.file.name.clone(), damage: Damage::Unchained };
                    self.problems.push(cause.map_or_else(unchained, |(_, problem)| problem.clone()));
                }
                self.state.add(summary);
            }
        }
        self.links.push(seen);
    }

    pub(super) fn head(&self) -> &Seen {
        self.links.last().expect("a chain has a link")
    }

    /// Returns the number of the next link: the first after the head that nobody has taken.
    pub fn next_number(&self) -> u64 {
        let is_free = |number: &u64| !self.listing.contains_key(&name_of(*number));
        (self.head().number.max(self.seen) + 1..).find(is_free).expect("a listing has an end")
    }
}
