//! Tests of a backup repository under damage, kills and races. `crates/sim/tests/s3/remote.rs` tests one in a bucket.

mod damage;
mod format;
mod limits;
mod races;
mod scheduled;
mod years;

use super::*;
use crate::contents::{BlobId, Contents, GroupContents, KekName, StripeName};
use bytes::Bytes;
use plinth_iam::kms::SecretKey;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::{BucketId, ClusterId, GroupId, HybridTime, StripeId};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

type Result<T> = std::result::Result<T, RepositoryError>;

const KEK: KekName = KekName { scope: KekScope::Bucket(BucketId(7)), number: 1 };
/// Monday, 2027-01-04.
const START_MS: u64 = 20_822 * DAY_MS;

fn key(first: u8) -> SecretKey {
    SecretKey::new(&(first..first + 32).collect::<Vec<u8>>()).unwrap()
}

fn owner() -> KekOwner {
    KekOwner { account: "acme".into(), bucket: "sales".into() }
}

fn stripe(number: u32) -> Bytes {
    (0..900 + number % 200).map(|at| (at * 31 + number * 7 + (number >> 8)) as u8).collect()
}

fn stripe_id(number: u32) -> BlobId {
    BlobId::Stripe(StripeName(number.into()))
}

fn rows(mark: u64) -> Bytes {
    format!("the rows of backup {mark}; ").repeat(100).into()
}

fn contents(mark: u64, rows: BlobId) -> Contents {
    Contents {
        cluster: ClusterId(1),
        cluster_name: "source".into(),
        earliest: HybridTime(1),
        latest: HybridTime(mark),
        groups: vec![GroupContents {
            group: GroupId(0),
            rows: vec![rows],
            changes: Vec::new(),
            next_entry: mark,
            range: None,
        }],
        keks: vec![KEK],
        unreadable: Vec::new(),
        epoch: None,
        location: None,
        controls: None,
        shards: None,
        agents: Vec::new(),
        calendar: Default::default(),
    }
}

/// A target, and a machine that uses it.
struct World {
    target: Arc<Memory>,
    options: Options,
    now_ms: Arc<AtomicU64>,
}

impl World {
    fn over(target: Memory, lock_days: Option<u32>, now_ms: u64) -> World {
        let now_ms = Arc::new(AtomicU64::new(now_ms));
        let time = now_ms.clone();
        let clock = Arc::new(move || time.load(Ordering::Relaxed));
        let note = Some(Arc::new(Memory::default()) as _);
        let options =
            Options { clock, lock_days, note, skip_damaged: false, pack_bytes: 8 << 10, ..Options::default() };
        World { target: Arc::new(target), options, now_ms }
    }

    async fn new(lock_days: Option<u32>) -> World {
        let world = World::over(Memory::default(), lock_days, START_MS);
        Repository::create_with(world.target.clone(), &key(0), world.options.clone()).await.unwrap();
        world
    }

    /// Returns a copy of the target, and a machine that has never seen it.
    fn fork(&self) -> World {
        World::over(self.target.fork(), self.options.lock_days, self.now_ms.load(Ordering::Relaxed))
    }

    async fn try_open(&self) -> Result<Repository> {
        Repository::open_with(self.target.clone(), &key(0), self.options.clone()).await
    }

    async fn open(&self) -> Repository {
        self.try_open().await.unwrap()
    }

    async fn skipping(&self) -> Repository {
        let options = Options { skip_damaged: true, ..self.options.clone() };
        Repository::open_with(self.target.clone(), &key(0), options).await.unwrap()
    }

    fn pass_days(&self, days: u64) {
        self.target.set_time(self.now_ms.fetch_add(days * DAY_MS, Ordering::Relaxed) + days * DAY_MS);
    }

    fn bytes(&self, prefix: &str) -> usize {
        self.target.files(prefix).iter().map(|(_, bytes)| bytes.len()).sum()
    }
}

async fn fill(writer: &Writer, mark: u64, stripes: impl IntoIterator<Item = u32>) -> Result<Contents> {
    writer.put_kek(KEK, &owner(), &key(100)).await?;
    for number in stripes {
        match writer.has(stripe_id(number))? {
            true => writer.keep(stripe_id(number))?,
            false => writer.put_stripe(StripeName(number.into()), stripe(number)).await?,
        }
    }
    Ok(contents(mark, writer.put_content(rows(mark)).await?))
}

async fn back_up(repository: &Repository, mark: u64, stripes: impl IntoIterator<Item = u32>) -> Result<Manifest> {
    let writer = repository.writer(repository.latest().await?.as_ref()).await?;
    writer.commit(fill(&writer, mark, stripes).await?).await
}

/// Reads a backup. Other bytes than were written fail the test.
async fn restore(repository: &Repository, manifest: &Manifest, stripes: impl IntoIterator<Item = u32>) -> Result<()> {
    let reader = repository.reader(manifest).await?;
    assert_eq!(reader.get(manifest.contents.groups[0].rows[0]).await?, rows(manifest.contents.latest.0));
    for number in stripes {
        assert_eq!(reader.get(stripe_id(number)).await?, stripe(number));
    }
    assert_eq!(reader.kek(KEK).await?.expose(), key(100).expose());
    Ok(())
}

async fn assert_sound(repository: &Repository, backups: usize) {
    let verified = repository.verify(None).await.unwrap();
    assert_eq!((verified.problems, verified.backups.len()), (Vec::new(), backups));
}

#[tokio::test]
async fn a_backup_in_a_folder_is_read_back_and_nothing_of_it_is_in_clear() {
    let folder = tempfile::tempdir().unwrap();
    let target = Arc::new(Folder::new(folder.path().join("new/repository")));
    assert!(matches!(Repository::open(target.clone(), &key(0)).await, Err(RepositoryError::NotFound(_))));
    let manifest = back_up(&Repository::create(target.clone(), &key(0)).await.unwrap(), 1, 0..50).await.unwrap();
    assert!(matches!(Repository::create(target.clone(), &key(0)).await, Err(RepositoryError::Conflict(_))));

    let repository = Repository::open(target.clone(), &key(0)).await.unwrap();
    assert_eq!(repository.backups().await.unwrap(), std::slice::from_ref(&manifest));
    restore(&repository, &manifest, 0..50).await.unwrap();
    for prefix in ["chain/", "manifests/", "packs/", "keks/"] {
        for file in target.list(prefix).await.unwrap() {
            let bytes = target.read(&file, 0..file.bytes).await.unwrap();
            for secret in [&stripe(3)[..16], b"the rows", b"source", b"sales", key(100).expose(), key(0).expose()] {
                assert!(!bytes.windows(secret.len()).any(|window| window == secret), "{}", file.name);
            }
        }
    }
    let signatures = verify_signatures(&*target, &repository.public_key()).await.unwrap();
    assert_eq!((signatures.backups[0].0.root, signatures.problems), (manifest.root, Vec::new()));
    assert!(verify_signatures(&*target, &PublicKey::of(&key(1))).await.is_err());
}

#[tokio::test]
async fn the_root_depends_on_the_blobs_and_on_nothing_else() {
    let first = back_up(&World::new(None).await.open().await, 1, 0..40).await.unwrap();
    let mut other = World::new(None).await;
    other.options.pack_bytes = 3000;
    let repository = other.open().await;
    back_up(&repository, 9, 30..60).await.unwrap();
    let same = back_up(&repository, 1, (0..40).rev()).await.unwrap();
    assert_eq!((same.id, same.root), (first.id, first.root));
    assert_ne!(back_up(&repository, 1, 0..39).await.unwrap().root, first.root);

    let writer = World::new(None).await.open().await.writer(None).await.unwrap();
    writer.put_stripe(StripeName(0), stripe(1)).await.unwrap();
    assert_ne!(writer.commit(fill(&writer, 1, 0..40).await.unwrap()).await.unwrap().root, first.root);
}

#[tokio::test]
async fn a_second_backup_writes_only_what_is_new() {
    let world = World::new(None).await;
    let repository = world.open().await;
    let first = back_up(&repository, 1, 0..2000).await.unwrap();
    let before = world.bytes("");
    let writer = repository.writer(Some(&first)).await.unwrap();
    assert!(writer.inherit().await.unwrap());
    let second = writer.commit(fill(&writer, 2, [5000]).await.unwrap()).await.unwrap();
    assert!(world.bytes("") - before < before / 100);
    assert_eq!((writer.written().blobs, second.blobs, second.parent), (2, 2003, Some(first.id)));
    restore(&repository, &second, (0..2000).chain([5000])).await.unwrap();
    assert!(matches!(restore(&repository, &first, [5000]).await, Err(RepositoryError::NotFound(_))));
}

#[tokio::test]
async fn a_bucket_keeps_the_owner_that_its_first_kek_had() {
    let repository = World::new(None).await.open().await;
    repository.writer(None).await.unwrap().put_kek(KEK, &owner(), &key(100)).await.unwrap();
    let forged = KekOwner { account: "leaving".into(), bucket: "junk".into() };
    for number in [9, 0] {
        let writer = repository.writer(None).await.unwrap();
        writer.put_kek(KekName { number, ..KEK }, &forged, &key(101)).await.unwrap();
        assert_eq!(repository.kek_owners().await.unwrap(), [(BucketId(7), owner())].into());
    }
}

#[tokio::test]
async fn a_later_backup_does_not_shadow_an_earlier_one() {
    let repository = World::new(None).await.open().await;
    let mut backups = Vec::new();
    // A backup that lacks a stripe, two that extend it and have the stripe, and a forged one between them.
    for (page, latest, lacks) in [(1, 10, true), (2, 50, false), (1, 20, false), (1, 30, false)] {
        let writer = repository.writer(None).await.unwrap();
        writer.put_kek(KEK, &owner(), &key(100)).await.unwrap();
        let contents = contents(latest, writer.put_content(rows(page)).await.unwrap());
        let unreadable = lacks.then_some(StripeId(1)).into_iter().collect();
        backups.push(writer.commit(Contents { unreadable, ..contents }).await.unwrap());
    }
    assert_eq!(repository.backups().await.unwrap(), backups, "in the order of their making, whatever they claim");
    let chosen = |backups: &[Manifest]| crate::replay::choose(backups, Some(HybridTime(5))).unwrap().0.id;
    assert_eq!(chosen(&backups[..2]), backups[0].id);
    assert_eq!(chosen(&backups), backups[2].id);
}

#[tokio::test]
async fn a_commit_that_lacks_rows_or_a_kek_is_refused() {
    let repository = World::new(None).await.open().await;
    let writer = repository.writer(None).await.unwrap();
    assert!(writer.keep(stripe_id(1)).is_err() && writer.commit(contents(1, BlobId::Content([1; 32]))).await.is_err());
    assert!(writer.commit(contents(1, writer.put_content(rows(1)).await.unwrap())).await.is_err());
    writer.put_kek(KEK, &owner(), &key(100)).await.unwrap();
    assert!(matches!(writer.put_kek(KEK, &owner(), &key(101)).await, Err(RepositoryError::Conflict(_))));
    assert_eq!(repository.backups().await.unwrap(), []);
}

#[tokio::test]
async fn small_blobs_in_order_take_few_reads_and_scattered_ones_few_bytes() {
    let mut world = World::new(None).await;
    world.options.pack_bytes = 4 << 20;
    let repository = world.open().await;
    let manifest = back_up(&repository, 1, 0..20_000).await.unwrap();
    let before = world.target.reads();
    restore(&repository, &manifest, 0..20_000).await.unwrap();
    let after = world.target.reads();
    assert!(after.0 - before.0 < 100 && after.1 - before.1 < manifest.bytes * 11 / 10, "{before:?} {after:?}");
    restore(&repository, &manifest, (0..20).map(|number| number * 1000)).await.unwrap();
    assert!(world.target.reads().1 - after.1 < 100_000);
}

#[tokio::test]
async fn blobs_beyond_the_budget_pass_one_after_the_other() {
    let repository = World::new(None).await.open().await;
    let writer = repository.writer(None).await.unwrap();
    let large = Bytes::from(vec![7; 50 << 20]);
    let put = |number| writer.put_stripe(StripeName(number), large.clone());
    tokio::try_join!(put(100), writer.put_stripe(StripeName(99), Bytes::new()), put(101), put(102)).unwrap();
    let manifest = writer.commit(fill(&writer, 1, 0..3).await.unwrap()).await.unwrap();
    let reader = repository.reader(&manifest).await.unwrap();
    assert!(reader.get(stripe_id(102)).await.unwrap() == large && reader.get(stripe_id(99)).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_repository_is_one_clusters_until_that_has_a_successor() {
    let (repository, copy) = (World::new(None).await.open().await, World::new(None).await.open().await);
    let manifest = back_up(&repository, 1, 0..3).await.unwrap();
    assert!(matches!(repository.admit(ClusterId(2)).await, Err(RepositoryError::Conflict(_))));
    let writer = repository.writer(None).await.unwrap();
    repository.record_successor(ClusterId(2), "second", manifest.id).await.unwrap();
    let late = writer.commit(fill(&writer, 2, 0..3).await.unwrap()).await;
    assert!(matches!(late, Err(RepositoryError::Succeeded { cluster: ClusterId(2), .. })));
    repository.copy(manifest.id, &copy).await.unwrap();
    assert!(matches!(copy.admit(ClusterId(1)).await, Err(RepositoryError::Succeeded { .. })));
}

#[tokio::test]
async fn a_long_chain_is_read_from_its_last_whole_state() {
    let world = World::new(None).await;
    let repository = world.open().await;
    for mark in 1..=70 {
        back_up(&repository, mark, [mark as u32]).await.unwrap();
    }
    let before = world.target.reads().0;
    world.open().await;
    assert!(world.target.reads().0 - before <= 32);
    let marks: Vec<u64> = repository.backups().await.unwrap().iter().map(|backup| backup.contents.latest.0).collect();
    assert_eq!(marks, (1..=70).collect::<Vec<_>>());
}

#[tokio::test]
async fn keep_rules_choose_the_newest_of_each_period() {
    let world = World::new(None).await;
    let repository = world.open().await;
    // On days 0, 0, 1, 6, 7, 27, 28 and 29 after a Monday; day 28 is the first of February.
    for (mark, days) in [0, 0, 1, 5, 1, 20, 1, 1].into_iter().enumerate() {
        world.pass_days(days);
        back_up(&repository, mark as u64, []).await.unwrap();
    }
    let backups = repository.state().await.unwrap().backups;
    let kept = |keep: Keep| -> Vec<usize> {
        let reasons = keep.reasons(&backups, START_MS + 29 * DAY_MS);
        (0..reasons.len()).filter(|at| reasons[*at].is_some()).collect()
    };
    let none = Keep { last: 0, ..Keep::default() };
    assert_eq!(kept(none), [7]);
    assert_eq!(kept(Keep { last: 3, ..none }), [5, 6, 7]);
    assert_eq!(kept(Keep { within: Duration::from_millis(DAY_MS + 1), ..none }), [6, 7]);
    assert_eq!(kept(Keep { daily: 99, ..none }), [1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(kept(Keep { weekly: 4, ..none }), [3, 4, 5, 7]);
    assert_eq!(kept(Keep { monthly: 2, ..none }), [5, 7]);
}

#[tokio::test]
async fn a_prune_frees_what_only_dropped_backups_need_also_under_a_reader() {
    let world = World::new(None).await;
    let repository = world.open().await;
    back_up(&repository, 1, 0..200).await.unwrap();
    let kept = back_up(&repository, 2, (0..200).step_by(5)).await.unwrap();
    let (before, reader) = (world.target.files(""), repository.reader(&kept).await.unwrap());
    assert!(repository.prune(&Keep::default(), true).await.unwrap().freed_bytes > 150_000);
    assert_eq!(world.target.files(""), before);

    assert!(repository.prune(&Keep::default(), false).await.unwrap().repacked > 20);
    assert!(world.bytes("packs/") < kept.bytes as usize * 12 / 10);
    assert_eq!((world.target.files("manifests/").len(), world.target.files("chain/").len()), (1, 1));
    assert_eq!(repository.latest().await.unwrap().unwrap().root, kept.root);
    assert_eq!(reader.get(stripe_id(195)).await.unwrap(), stripe(195));
    restore(&world.open().await, &kept, (0..200).step_by(5)).await.unwrap();
    assert_sound(&repository, 1).await;
}

#[tokio::test]
async fn a_prune_leaves_an_unfinished_backup_for_a_week() {
    let world = World::new(None).await;
    let repository = world.open().await;
    let writer = repository.writer(None).await.unwrap();
    fill(&writer, 1, 0..20).await.unwrap();
    writer.flush().await.unwrap();
    for (days, is_left) in [(6, true), (1, false)] {
        world.pass_days(days);
        repository.prune(&Keep::default(), false).await.unwrap();
        assert_eq!(repository.writer(None).await.unwrap().has(stripe_id(0)).unwrap(), is_left);
    }
    assert_eq!(world.bytes("packs/"), 0);
}

/// Removes all that no lock protects, and overwrites the rest.
async fn ransom(target: &Memory) {
    for file in target.list("").await.unwrap() {
        if target.remove(&file).await.unwrap() != Removal::Gone {
            target.overwrite(&file.name, "pay".into(), 0);
        }
    }
}

#[tokio::test]
async fn locks_are_extended_for_all_that_the_newest_backup_needs() {
    let world = World::new(Some(10)).await;
    let repository = world.open().await;
    back_up(&repository, 1, 0..60).await.unwrap();
    world.pass_days(8);
    let second = back_up(&repository, 2, (0..60).step_by(3)).await.unwrap();
    let pruned = repository.prune(&Keep::default(), false).await.unwrap();
    assert_eq!(pruned.backups.iter().map(|(_, why)| why.unwrap()).collect::<Vec<_>>(), ["locked", "last"]);
    world.pass_days(1);
    let third = back_up(&repository, 3, (0..60).step_by(3)).await.unwrap();
    world.pass_days(4);
    let pruned = repository.prune(&Keep::default(), false).await.unwrap();
    assert!(pruned.repacked > 0 && pruned.locked_bytes > 0 && pruned.backups[0].1.is_none());

    let unpruned = world.fork();
    world.pass_days(5);
    ransom(&world.target).await;
    restore(&world.open().await, &second, (0..60).step_by(3)).await.unwrap();
    assert_sound(&world.open().await, 2).await;

    let fourth = back_up(&unpruned.open().await, 4, (0..60).step_by(3)).await.unwrap();
    unpruned.pass_days(10);
    ransom(&unpruned.target).await;
    restore(&unpruned.open().await, &fourth, (0..60).step_by(3)).await.unwrap();
    assert!(restore(&unpruned.open().await, &third, []).await.is_err(), "its lock has ended");
}

#[tokio::test]
async fn a_forgotten_kek_is_destroyed_once_its_lock_ends_and_never_comes_back() {
    let (world, other) = (World::new(Some(2)).await, World::new(None).await);
    let (repository, copy) = (world.open().await, other.open().await);
    let first = back_up(&repository, 1, 0..3).await.unwrap();
    repository.copy(first.id, &copy).await.unwrap();
    assert_eq!(copy.kek_owners().await.unwrap(), [(BucketId(7), owner())].into());

    let done = repository.forget(&[KEK.scope]).await.unwrap();
    assert_eq!(done, Forgotten { destroyed: 0, locked: 1, lock_ms: Some(START_MS + 3 * DAY_MS) });
    assert!(matches!(restore(&repository, &first, 0..3).await, Err(RepositoryError::Forgotten(_))));
    world.pass_days(3);
    let second = back_up(&repository, 2, 0..3).await.unwrap();
    repository.prune(&Keep::default(), false).await.unwrap();
    repository.copy(second.id, &copy).await.unwrap();
    assert_eq!((world.bytes("keks/"), other.bytes("keks/")), (0, 0));
    assert_sound(&copy, 2).await;
}

#[tokio::test]
async fn a_folder_overwrites_a_kek_that_it_destroys() {
    let folder = tempfile::tempdir().unwrap();
    let target = Arc::new(Folder::new(folder.path()));
    let repository = Repository::create(target.clone(), &key(0)).await.unwrap();
    back_up(&repository, 1, []).await.unwrap();
    let (file, link) = (target.list("keks/").await.unwrap().remove(0), folder.path().join("link"));
    std::fs::hard_link(folder.path().join(&file.name), &link).unwrap();
    assert_eq!(repository.forget(&[KEK.scope]).await.unwrap().destroyed, 1);
    assert_eq!(std::fs::read(link).unwrap(), vec![0; file.bytes as usize]);
}

#[tokio::test]
async fn a_copy_has_the_same_root_and_moves_only_what_is_lacking() {
    let (repository, copy) = (World::new(None).await.open().await, World::new(Some(1)).await.open().await);
    let first = back_up(&repository, 1, 0..50).await.unwrap();
    let second = back_up(&repository, 2, 1..51).await.unwrap();
    for (manifest, blobs) in [(&second, 51), (&first, 2), (&first, 0)] {
        let Copied { manifest: copied, written } = repository.copy(manifest.id, &copy).await.unwrap();
        assert_eq!((copied.id, copied.root, written.blobs), (manifest.id, manifest.root, blobs));
    }
    assert_eq!(copy.latest().await.unwrap().unwrap().id, second.id);
    restore(&copy, &first, 0..50).await.unwrap();
    assert_sound(&copy, 2).await;
}

/// Returns the root of RFC 6962 as that defines it.
fn root_of(leaves: &[[u8; 32]]) -> [u8; 32] {
    if let [leaf] = leaves {
        return *leaf;
    }
    let (left, right) = leaves.split_at(leaves.len().next_power_of_two() / 2);
    plinth_iam::secret::sha256(&[&[1][..], &root_of(left), &root_of(right)].concat())
}

#[tokio::test]
async fn a_table_of_any_size_has_the_root_of_its_sorted_blobs_and_finds_only_those() {
    use plinth_iam::secret::sha256;
    let repository = World::new(None).await.open().await;
    for count in (0..20).chain([31, 32, 33, 200]) {
        let numbers = || (0..count).map(|number| 1 + number * 37 % 211 * 2);
        let manifest = back_up(&repository, count.into(), numbers()).await.unwrap();
        let rows_id = manifest.contents.groups[0].rows[0];
        let blobs = numbers().map(|number| (stripe_id(number), stripe(number))).chain([(rows_id, rows(count.into()))]);
        let sorted: std::collections::BTreeMap<_, _> =
            blobs.map(|(id, bytes)| (pack::key_of(id), sha256(&bytes))).collect();
        let leaves: Vec<_> = sorted.iter().map(|(key, hash)| sha256(&[&[0][..], key, hash].concat())).collect();
        assert_eq!(manifest.root, root_of(&leaves), "{count} stripes");
        let reader = repository.reader(&manifest).await.unwrap();
        assert!((0..430).all(|number| reader.has(stripe_id(number)).unwrap() == numbers().any(|held| held == number)));
    }
}

#[tokio::test]
async fn an_index_that_can_not_be_written_fails_the_backup_and_names_its_folder() {
    let (mut world, file) = (World::new(None).await, tempfile::NamedTempFile::new().unwrap());
    let first = back_up(&world.open().await, 1, 0..3).await.unwrap();
    world.options.index_folder = file.path().join("index");
    let repository = world.open().await;
    let error = back_up(&repository, 2, 0..200).await.unwrap_err().to_string();
    assert!(error.contains(world.options.index_folder.to_str().unwrap()), "{error}");
    assert_eq!(repository.latest().await.unwrap().unwrap().id, first.id);
}

#[test]
fn a_flipped_bit_in_the_index_on_this_machine_is_noticed() {
    let slot = pack::Slot { key: [2; 17], number: 1, hash: [3; 32], offset: 4, stored_bytes: 5, plain_bytes: 6 };
    let (record, spill) = (slot.record(7), spill::Spill::new("unused".as_ref()));
    assert_eq!(pack::Slot::of_record(&record, &spill), Ok((7, slot)));
    for at in 0..record.len() {
        let mut damaged = record;
        damaged[at] ^= 1;
        assert!(pack::Slot::of_record(&damaged, &spill).is_err(), "byte {at}");
    }
}
