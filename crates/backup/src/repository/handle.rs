//! An open repository (`Repository`): reads and extends its chain, keeps a local note of the newest link seen, and
//! manages its packs.

use super::blob_table::Table;
use super::chain::{self, BackupId, CHAIN, Chain, Link, State, Step, Successor, Summary};
use super::error::{Damage, Problem, RepositoryError, Result, judged};
use super::keys::{Keys, PublicKey, from_hex};
use super::limits::{Fullness, Limits, PACK_BYTES_DEFAULT, PACK_BYTES_MAX, Space};
use super::manifest::{self, MANIFESTS, Manifest};
use super::pack::{self, Indexes, PACKS, Pack, PackId, RECORD_BYTES};
use super::signed;
use super::target::{Listing, REQUESTS_MAX, Stored, Target, first_sound, gather};
use bytes::Bytes;
use plinth_env::WallClock;
use plinth_iam::kms::SecretKey;
use plinth_iam::recipient::RecipientKey;
use plinth_iam::secret::{draw, sha256};
use plinth_protocol::ClusterId;
use plinth_sigv4::hex;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

/// Links after which the whole state is written again.
const LINKS_MAX: usize = 32;
/// How often something is tried while other processes change the repository.
pub(super) const TRIES_MAX: usize = 32;
/// The indexes of packs that are gone may take so many bytes, and as many as the others. Then all are read anew.
const DEAD_INDEX_BYTES: u64 = 64 << 20;
/// The folder of the note. Its files are named `REPOSITORY-NUMBER-HASH` after the newest link that has been seen.
const SEEN: &str = "seen/";

/// How a repository is used.
#[derive(Clone)]
pub struct Options {
    /// The backup agent's clock.
    pub clock: WallClock,
    /// For how many days object lock protects a backup. Locks end at midnight UTC, so they are extended once a day.
    pub lock_days: Option<u32>,
    /// A place on this machine for the note of the newest link. Without it a target can withhold the newest backups.
    pub note: Option<Arc<dyn Target>>,
    /// Goes on with what is sound if links or manifests are refused. The newest backups may then be missing.
    pub skip_damaged: bool,
    /// Bytes at which a pack is closed; at most [`PACK_BYTES_MAX`].
    pub pack_bytes: usize,
    /// How far backups and copies may fill the repository.
    pub limits: Limits,
    /// The folder on this machine for the index of a large repository. Its files have no names, and go with the process.
    pub index_folder: PathBuf,
}

impl Default for Options {
    // The seam for callers that have no clock of their own.
    #[allow(clippy::disallowed_methods)]
    fn default() -> Self {
        let clock = Arc::new(|| SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as u64));
        Options {
            clock,
            lock_days: None,
            note: None,
            skip_damaged: false,
            pack_bytes: PACK_BYTES_DEFAULT,
            limits: Limits::default(),
            index_folder: std::env::temp_dir(),
        }
    }
}

/// The packs whose indexes have been read, and these indexes.
struct Loaded {
    packs: HashMap<PackId, Arc<Pack>>,
    indexes: Arc<Indexes>,
}

impl Loaded {
    fn new(folder: &Path) -> Loaded {
        Loaded { packs: HashMap::new(), indexes: Indexes::new(folder) }
    }
}

/// Says by the names of manifests whether their backups need one of some packs. A schedule asks after every backup.
#[derive(Default)]
pub(super) struct Rotten {
    pub quarantined: Vec<PackId>,
    pub verdicts: HashMap<String, bool>,
}

/// The packs as of one link.
pub(super) struct KeptListing {
    /// The hash of that link.
    pub head: [u8; 32],
    pub listed_ms: u64,
    pub listing: Arc<Listing>,
    /// The packs that this process has written since, and has not looked up yet.
    pub written: Vec<PackId>,
}

/// What this process knows of locks.
#[derive(Default)]
pub(super) struct Locks {
    /// Until when each file is locked at least.
    pub until_ms: HashMap<Stored, u64>,
    /// The files of the last backup, which the next one probably needs too.
    pub needed: Arc<Vec<Stored>>,
}

pub(super) struct Shared {
    pub target: Arc<dyn Target>,
    pub keys: Keys,
    pub options: Options,
    /// The indexes that have been read.
    packs: Mutex<Loaded>,
    pub kept_listing: Mutex<Option<KeptListing>>,
    pub locks: Mutex<Locks>,
    /// What a writer saw at its last commit or refusal.
    fullness: Mutex<Option<Fullness>>,
    /// Which backups need a pack in quarantine.
    pub rotten: Mutex<Rotten>,
    /// The damaged files that readers have met, by their names.
    pub met: Mutex<BTreeMap<String, Problem>>,
    /// The packs that were in quarantine when the chain was last read.
    quarantined: Mutex<Vec<PackId>>,
}

/// A repository. Clones share what has been read. Any number of processes may use one at once.
#[derive(Clone)]
pub struct Repository(pub(super) Arc<Shared>);

pub(super) fn held<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn contended() -> RepositoryError {
    RepositoryError::Conflict("other processes keep changing the repository; try again".into())
}

/// A link that this machine has seen.
struct Note {
    repository: [u8; 16],
    number: u64,
    hash: [u8; 32],
}

impl Note {
    fn parse(name: &str) -> Option<Note> {
        let mut parts = name.strip_prefix(SEEN)?.split('-');
        let repository = from_hex(parts.next()?)?;
        Some(Note { repository, number: u64::from_be_bytes(from_hex(parts.next()?)?), hash: from_hex(parts.next()?)? })
    }

    fn is_honoured_by(&self, chain: &Chain) -> bool {
        self.number < chain.links[0].number || chain.links.iter().any(|link| link.hash == self.hash)
    }

    fn withheld(&self) -> Problem {
        Problem { file: chain::name_of(self.number), damage: Damage::Withheld }
    }
}

impl Repository {
    fn new(target: Arc<dyn Target>, key: &SecretKey, options: Options) -> Repository {
        let packs = Mutex::new(Loaded::new(&options.index_folder));
        Repository(Arc::new(Shared {
            target,
            keys: Keys::new(key),
            options,
            packs,
            kept_listing: Mutex::default(),
            locks: Mutex::default(),
            fullness: Mutex::default(),
            rotten: Mutex::default(),
            met: Mutex::default(),
            quarantined: Mutex::default(),
        }))
    }

    /// Makes a repository on a target that holds none, with the default options.
    pub async fn create(target: Arc<dyn Target>, key: &SecretKey) -> Result<Repository> {
        Repository::create_with(target, key, Options::default()).await
    }

    /// Makes a repository on a target that holds none. It checks that the target refuses overwrites, and locks if it is to.
    pub async fn create_with(target: Arc<dyn Target>, key: &SecretKey, options: Options) -> Result<Repository> {
        let this = Repository::new(target, key, options);
        let (target, taken) = (this.target(), || RepositoryError::Conflict("there is a repository already".into()));
        for folder in [CHAIN, MANIFESTS, PACKS] {
            if !target.list(folder).await?.is_empty() {
                return Err(taken());
            }
        }
        if let (Some(note), _) = this.note().await? {
            return Err(note.withheld().into());
        }
        let probe = format!("{}{}", super::target::DRAFTS, hex(&draw::<16>()));
        target.create(&probe, Bytes::from("first"), None).await?;
        let overwrites = target.create(&probe, Bytes::from("second"), None).await?;
        for file in target.list(&probe).await? {
            target.remove(&file).await?;
        }
        if overwrites {
            return Err(RepositoryError::Invalid("the target ignores If-None-Match, which a repository needs".into()));
        }
        let link =
            Link { repository: draw(), previous: [0; 32], time_ms: this.now_ms(), step: Step::Whole(State::default()) };
        let name = chain::name_of(0);
        target.create_small(&name, signed::sign(&this.0.keys, &name, &link, signed::FORMAT), this.lock_ms()).await?;
        let chain = this.chain().await?;
        if chain.repository != link.repository {
            return Err(taken());
        }
        this.lock(std::slice::from_ref(&chain.head().file), this.lock_ms()).await?;
        Ok(this)
    }

    /// Opens a repository with the default options.
    pub async fn open(target: Arc<dyn Target>, key: &SecretKey) -> Result<Repository> {
        Repository::open_with(target, key, Options::default()).await
    }

    /// Opens a repository, and verifies its chain.
    pub async fn open_with(target: Arc<dyn Target>, key: &SecretKey, options: Options) -> Result<Repository> {
        let this = Repository::new(target, key, options);
        this.chain().await?;
        Ok(this)
    }

    /// Returns what verifies its signatures.
    pub fn public_key(&self) -> PublicKey {
        self.0.keys.public
    }

    /// Returns what opens the KEKs that the source sends.
    pub(crate) fn recipient_key(&self) -> RecipientKey {
        self.0.keys.recipient()
    }

    /// Returns what it holds now. This reads no manifest.
    pub async fn state(&self) -> Result<State> {
        Ok(self.chain().await?.state)
    }

    /// Returns all backups, oldest first.
    pub async fn backups(&self) -> Result<Vec<Manifest>> {
        self.chosen(|state| Ok(state.backups.clone()), self.0.options.skip_damaged).await
    }

    /// Returns the summaries of the backups that [`Repository::backups`] returns. This reads no manifest, unless the
    /// options skip the damaged ones.
    pub async fn summaries(&self) -> Result<Vec<Summary>> {
        let mut summaries = self.state().await?.backups;
        if self.0.options.skip_damaged {
            let sound: HashSet<BackupId> = self.backups().await?.iter().map(|backup| backup.id).collect();
            summaries.retain(|summary| sound.contains(&summary.id));
        }
        Ok(summaries)
    }

    /// Returns the newest backup.
    pub async fn latest(&self) -> Result<Option<Manifest>> {
        if self.0.options.skip_damaged {
            return Ok(self.backups().await?.pop());
        }
        Ok(self.chosen(|state| Ok(state.backups.last().cloned().into_iter().collect()), false).await?.pop())
    }

    /// Returns a backup.
    pub async fn backup(&self, id: BackupId) -> Result<Manifest> {
        Ok(self.chosen(|state| Ok(vec![state.backup(id)?.clone()]), false).await?.remove(0))
    }

    /// Fails if the repository is another cluster's, or if this one has a successor. Else it is this cluster's from now on.
    ///
    /// A pull calls this before it writes.
    pub async fn admit(&self, cluster: ClusterId) -> Result<()> {
        self.change(|state| state.check_source(cluster).map(|()| state.cluster = Some(cluster))).await.map(drop)
    }

    /// Records that the repository's cluster was restored as another one. No more backups of it are accepted.
    pub async fn record_successor(&self, cluster: ClusterId, name: &str, backup: BackupId) -> Result<()> {
        let successor = Successor { cluster, name: name.into(), backup, time_ms: self.now_ms() };
        let record = |state: &mut State| {
            if state.cluster == Some(cluster) {
                return Err(RepositoryError::Invalid("a cluster is not its own successor".into()));
            }
            if state.successor.as_ref().is_none_or(|known| known.cluster != cluster) {
                state.successor = Some(successor.clone());
            }
            Ok(())
        };
        self.change(record).await.map(drop)
    }

    /// Removes the record of a successor, so that this cluster is backed up again.
    pub async fn forget_successor(&self, source: ClusterId) -> Result<()> {
        self.change(|state| state.check_cluster(source).map(|()| state.successor = None)).await.map(drop)
    }

    /// Returns how full the repository was when this process last committed a backup or a copy, or was refused one.
    pub fn fullness(&self) -> Option<Fullness> {
        *held(&self.0.fullness)
    }

    pub(super) fn note_fullness(&self, packs: u64, manifest_bytes: u64, list_bytes: u64, space: Option<Space>) {
        let limits = self.0.options.limits;
        *held(&self.0.fullness) = Some(Fullness { packs, manifest_bytes, list_bytes, limits, space });
    }

    /// Returns the size at which packs are closed.
    pub(super) fn pack_bytes(&self) -> usize {
        self.0.options.pack_bytes.min(PACK_BYTES_MAX)
    }

    pub(super) fn target(&self) -> &dyn Target {
        &*self.0.target
    }

    pub(super) fn index_folder(&self) -> &Path {
        &self.0.options.index_folder
    }

    /// Forgets the indexes that have been read.
    pub(super) fn forget_packs(&self) {
        *held(&self.0.packs) = Loaded::new(self.index_folder());
    }

    /// Returns whether the index of a pack has been read.
    pub(super) fn has_read_pack(&self, id: &PackId) -> bool {
        held(&self.0.packs).packs.contains_key(id)
    }

    /// Forgets those of packs that are not listed.
    fn forget_packs_but(&self, listing: &Listing) {
        let mut loaded = held(&self.0.packs);
        loaded.packs.retain(|_, pack| listing.get(&pack.file.name).is_some_and(|all| all.contains(&pack.file)));
        let live_bytes: u64 = loaded.packs.values().map(|pack| (pack.count * RECORD_BYTES) as u64).sum();
        if loaded.indexes.records().bytes() > 2 * live_bytes + DEAD_INDEX_BYTES {
            *loaded = Loaded::new(self.index_folder());
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.0.options.clock)()
    }

    async fn note(&self) -> Result<(Option<Note>, Vec<Stored>)> {
        let Some(place) = &self.0.options.note else { return Ok((None, Vec::new())) };
        let files = place.list(SEEN).await?;
        Ok((files.iter().filter_map(|file| Note::parse(&file.name)).max_by_key(|note| note.number), files))
    }

    /// Reads the chain. Its problems are errors, unless the options skip them.
    pub(super) async fn chain(&self) -> Result<Chain> {
        // The note first: another process may move it on.
        let (note, older) = self.note().await?;
        let mut chain = match (read_chain(self.target(), &self.0.keys.public, note.as_ref()).await, &note) {
            (Err(RepositoryError::NotFound(_)), Some(note)) => return Err(note.withheld().into()),
            (chain, _) => chain?,
        };
        if let Some(problem) = chain.problems.first() {
            if !self.0.options.skip_damaged {
                return Err(problem.clone().into());
            }
            self.salvage(&mut chain.state).await?;
            chain.seen = note.map_or(0, |note| note.number);
        } else if let Some(place) = &self.0.options.note
            && note.is_none_or(|note| note.number < chain.head().number)
        {
            let name =
                format!("{SEEN}{}-{:016x}-{}", hex(&chain.repository), chain.head().number, hex(&chain.head().hash));
            place.create(&name, Bytes::new(), None).await?;
            for file in &older {
                place.remove(file).await?;
            }
        }
        held(&self.0.quarantined).clone_from(&chain.state.quarantined);
        Ok(chain)
    }

    /// Returns the result of a read of a pack. A failure names the file, and counts as damage once the pack is in quarantine.
    pub(super) fn of_pack<T>(&self, id: &PackId, read: Result<T>) -> Result<T> {
        let Err(RepositoryError::Unavailable(why)) = read else { return read };
        let name = pack::name_of(id);
        if held(&self.0.quarantined).contains(id) {
            return Err(Damage::Unreadable.of(&name));
        }
        Err(RepositoryError::Unavailable(if why.contains(&name) { why } else { format!("{name}: {why}") }))
    }

    /// Adds the backups whose manifests are sound and whose links are lost.
    async fn salvage(&self, state: &mut State) -> Result<()> {
        let known: HashSet<BackupId> = state.backups.iter().map(|backup| backup.id).collect();
        for (name, versions) in self.target().listing(MANIFESTS).await? {
            let (name, keys) = (&name, &self.0.keys);
            let open = |file: Stored| async move {
                let bytes = self.target().read_small(&file).await?;
                let manifest = Manifest::open(keys, name, signed::open(&keys.public, name, &bytes)?)?;
                Ok((manifest.contents.cluster, manifest.summary(name.clone(), &bytes, None)))
            };
            if let Ok((cluster, summary)) = judged(first_sound(name, versions, open).await)?
                && *state.cluster.get_or_insert(cluster) == cluster
                && !known.contains(&summary.id)
            {
                state.add(summary);
            }
        }
        Ok(())
    }

    /// Tries to add the next link. Returns the chain after it, or nothing if it is not known to have won.
    pub(super) async fn append(&self, chain: &Chain, step: Step) -> Result<Option<Chain>> {
        let number = chain.next_number();
        let mut state = chain.state.clone();
        match &step {
            Step::Add(summary) => state.add(summary.clone()),
            Step::Whole(whole) => state = whole.clone(),
        }
        let taken = chain.listing.keys().filter_map(|name| chain::number_of(name));
        state.dismissed = taken.filter(|taken| *taken > number).collect();
        let longest = state.backups.iter().filter_map(|backup| backup.lock_ms).max();
        let lock_ms = longest.filter(|until_ms| *until_ms > self.now_ms()).max(self.lock_ms());
        let is_short = chain.links.len() < LINKS_MAX && chain.problems.is_empty();
        let step = if is_short && matches!(step, Step::Add(_)) { step } else { Step::Whole(state) };
        let link = Link { repository: chain.repository, previous: chain.head().hash, time_ms: self.now_ms(), step };
        let name = chain::name_of(number);
        let file = signed::sign(&self.0.keys, &name, &link, link.step.format());
        let hash = sha256(&file);
        // The answer proves nothing: a repeated request finds its own file, and a name may have been pruned or hidden.
        self.target().create_small(&name, file, lock_ms).await?;
        let after = self.chain().await?;
        Ok(after.links.iter().any(|link| link.hash == hash).then_some(after))
    }

    /// Changes the state. The change may be applied again to its own result.
    pub(super) async fn change(&self, change: impl Fn(&mut State) -> Result<()>) -> Result<Chain> {
        for _ in 0..TRIES_MAX {
            let chain = self.chain().await?;
            let mut state = chain.state.clone();
            change(&mut state)?;
            if state == chain.state {
                return Ok(chain);
            }
            if let Some(after) = self.append(&chain, Step::Whole(state)).await? {
                return Ok(after);
            }
        }
        Err(contended())
    }

    /// Returns whether the chain has moved on: a file may then be missing because a prune has replaced it.
    pub(super) async fn has_moved(&self, chain: &Chain) -> Result<bool> {
        Ok(self.chain().await?.head().hash != chain.head().hash)
    }

    /// Remembers the file that a read has failed on, and returns its result. Readers may lack the right to write.
    pub(super) fn noting_damage<T>(&self, read: Result<T>) -> Result<T> {
        if let Err(RepositoryError::Damaged(problem)) = &read
            && [PACKS, MANIFESTS, super::target::KEKS].iter().any(|folder| problem.file.starts_with(folder))
            && !matches!(problem.damage, Damage::NewerFormat(_))
        {
            held(&self.0.met).insert(problem.file.clone(), problem.clone());
        }
        read
    }

    pub(super) async fn manifest(&self, listing: &Listing, summary: &Summary) -> Result<(Manifest, Stored)> {
        let read = manifest::read(self.target(), &self.0.keys.public, listing, summary).await;
        let (manifest, file) = self.noting_damage(read)?;
        Ok((Manifest::open(&self.0.keys, &file.name, manifest)?, file))
    }

    pub(super) async fn one_manifest(&self, summary: &Summary) -> Result<(Manifest, Stored)> {
        self.manifest(&self.target().listing(&summary.manifest).await?, summary).await
    }

    /// Reads manifests, each with its own result.
    pub(super) async fn manifests(
        &self,
        listing: &Listing,
        summaries: &[Summary],
    ) -> Result<Vec<Result<Manifest, Problem>>> {
        let mut reads = Vec::new();
        for summary in summaries {
            reads.push(async move { judged(self.manifest(listing, summary).await.map(|(manifest, _)| manifest)) });
        }
        gather(reads, REQUESTS_MAX).await
    }

    async fn chosen(&self, choose: impl Fn(&State) -> Result<Vec<Summary>>, skips: bool) -> Result<Vec<Manifest>> {
        for _ in 0..TRIES_MAX {
            let chain = self.chain().await?;
            let summaries = choose(&chain.state)?;
            let prefix = if let [only] = summaries.as_slice() { &only.manifest } else { MANIFESTS };
            let read = self.manifests(&self.target().listing(prefix).await?, &summaries).await?;
            let problem = read.iter().find_map(|read| read.as_ref().err()).cloned();
            if problem.is_some() && self.has_moved(&chain).await? {
                continue;
            }
            return problem
                .filter(|_| !skips)
                .map_or_else(|| Ok(read.into_iter().flatten().collect()), |problem| Err(problem.into()));
        }
        Err(contended())
    }

    /// Reads the indexes of packs, each with its own result.
    pub(super) async fn packs(&self, listing: &Listing, ids: Vec<PackId>) -> Result<Vec<Result<Arc<Pack>, Problem>>> {
        self.forget_packs_but(listing);
        let mut reads = Vec::new();
        for id in ids {
            reads.push(async move { judged(self.pack(listing, id).await) });
        }
        gather(reads, REQUESTS_MAX).await
    }

    pub(super) async fn pack(&self, listing: &Listing, id: PackId) -> Result<Arc<Pack>> {
        if let Some(pack) = held(&self.0.packs).packs.get(&id) {
            return Ok(pack.clone());
        }
        let name = pack::name_of(&id);
        let indexes = held(&self.0.packs).indexes.clone();
        let open = |file| Pack::load(self.target(), &self.0.keys, id, file, &indexes);
        let loaded = first_sound(&name, listing.get(&name).cloned().unwrap_or_default(), open).await;
        let pack = Arc::new(self.of_pack(&id, loaded)?);
        held(&self.0.packs).packs.insert(id, pack.clone());
        Ok(pack)
    }

    /// Lists all packs, however many there are.
    pub(super) async fn pack_listing(&self) -> Result<Listing> {
        self.target().listing_of(PACKS, |_| true).await
    }

    /// Returns the packs that a new backup may use. They are listed after the state was read: what it has not condemned
    /// stays until a later link does.
    pub(super) async fn usable_packs(&self, state: &State) -> Result<Vec<Arc<Pack>>> {
        Ok(self.usable_in(&self.pack_listing().await?, state).await?.0)
    }

    /// As [`Repository::usable_packs`], for a listing. It also returns how many files count against the limit on packs.
    pub(super) async fn usable_in(&self, listing: &Listing, state: &State) -> Result<(Vec<Arc<Pack>>, u64)> {
        let files = listing.values().map(|versions| versions.len() as u64).sum();
        let barred: HashSet<&PackId> = state.condemned.iter().chain(&state.quarantined).collect();
        let ids = listing.keys().filter_map(|name| pack::id_of(name)).filter(|id| !barred.contains(id)).collect();
        Ok((self.packs(listing, ids).await?.into_iter().flatten().collect(), files))
    }

    /// Returns the blobs of a backup, whose root it recomputes from the indexes.
    pub(super) async fn table(&self, listing: &Listing, manifest: &Manifest) -> Result<Table> {
        let packs = self.packs(listing, manifest.selection.0.keys().copied().collect()).await?;
        let table =
            Table::new(packs.into_iter().collect::<Result<_, _>>()?, Some(&manifest.selection), self.index_folder())?;
        if table.root()? != manifest.root {
            return Err(Damage::Corrupt("its blobs have another Merkle root").of(&format!("backup {}", manifest.id)));
        }
        Ok(table)
    }
}

/// Reads a chain, and again while it has problems and its files change: a listing is of no single moment.
async fn read_chain(target: &dyn Target, key: &PublicKey, note: Option<&Note>) -> Result<Chain> {
    let mut listing = target.listing(CHAIN).await?;
    for _ in 0..TRIES_MAX {
        let mut chain = Chain::load(target, key, listing.clone(), note.map(|note| note.repository)).await;
        if let (Ok(chain), Some(note)) = (&mut chain, note)
            && !note.is_honoured_by(chain)
        {
            chain.problems.push(note.withheld());
        }
        if chain.as_ref().is_ok_and(|chain| chain.problems.is_empty()) {
            return chain;
        }
        let before = std::mem::replace(&mut listing, target.listing(CHAIN).await?);
        if before == listing {
            return chain;
        }
    }
    Err(contended())
}

/// Reads a chain without a note.
pub(super) async fn read_unnoted_chain(target: &dyn Target, key: &PublicKey) -> Result<Chain> {
    read_chain(target, key, None).await
}
