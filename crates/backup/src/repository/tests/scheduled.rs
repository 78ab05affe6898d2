//! What a running schedule needs of a repository: backups that cost what has changed, and prunes that end beside them.

use super::*;
use futures_util::future::BoxFuture;
use std::ops::Range;

/// Counts the requests to a target as S3 would, and can let a backup happen during each listing of all packs.
struct Watched {
    files: Arc<Memory>,
    requests: AtomicU64,
    beside: Option<(Repository, AtomicU64)>,
}

impl Watched {
    async fn open(world: &World, beside: Option<Repository>) -> (Arc<Watched>, Repository) {
        let beside = beside.map(|repository| (repository, AtomicU64::new(100)));
        let target = Arc::new(Watched { files: world.target.clone(), requests: AtomicU64::new(0), beside });
        (target.clone(), Repository::open_with(target, &key(0), world.options.clone()).await.unwrap())
    }

    fn count(&self, requests: usize) -> &Memory {
        self.requests.fetch_add(requests as u64, Ordering::Relaxed);
        &self.files
    }
}

impl Target for Watched {
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes, lock_ms: Option<u64>) -> BoxFuture<'a, Result<bool>> {
        self.count(1).create(name, bytes, lock_ms)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Stored>>> {
        Box::pin(async move {
            let files = self.files.list(prefix).await?;
            // Pages are small here, so that a small repository shows what a large one costs.
            self.count(1 + files.len() / 20);
            if let Some((repository, mark)) = self.beside.as_ref().filter(|_| prefix == "packs/") {
                back_up(repository, mark.fetch_add(1, Ordering::Relaxed), (0..200).step_by(4)).await?;
            }
            Ok(files)
        })
    }

    fn read<'a>(&'a self, file: &'a Stored, range: Range<u64>) -> BoxFuture<'a, Result<Bytes>> {
        self.count(1).read(file, range)
    }

    fn remove<'a>(&'a self, file: &'a Stored) -> BoxFuture<'a, Result<Removal>> {
        self.count(1).remove(file)
    }

    fn lock<'a>(&'a self, file: &'a Stored, until_ms: u64) -> BoxFuture<'a, Result<()>> {
        self.count(1).lock(file, until_ms)
    }
}

/// Makes an incremental backup as a schedule does. Returns nothing if it has to be a full one.
async fn extend(repository: &Repository, mark: u64) -> Option<Manifest> {
    let writer = repository.writer_keeping_listing(repository.latest().await.unwrap().as_ref()).await.unwrap();
    writer.inherit().await.unwrap().then_some(())?;
    Some(writer.commit(fill(&writer, mark, [10_000 + mark as u32]).await.unwrap()).await.unwrap())
}

/// Returns the requests of a schedule's third backup, and of its first one after midnight.
async fn requests_with(stripes: u32) -> [u64; 2] {
    let world = World::new(Some(3)).await;
    let (target, repository) = Watched::open(&world, None).await;
    world.now_ms.fetch_add(DAY_MS - 1_000, Ordering::Relaxed);
    back_up(&repository, 1, 0..stripes).await.unwrap();
    extend(&repository, 2).await.unwrap();
    let mut counts = [0; 2];
    for (mark, count) in (3..).zip(&mut counts) {
        target.requests.store(0, Ordering::Relaxed);
        extend(&repository, mark).await.unwrap();
        *count = target.requests.load(Ordering::Relaxed);
        repository.renew_locks().await.unwrap();
        world.now_ms.fetch_add(2_000, Ordering::Relaxed);
    }
    let newest = repository.state().await.unwrap().backups.pop().unwrap();
    assert_eq!(newest.lock_ms, Some(START_MS + 5 * DAY_MS));
    world.target.set_time(START_MS + 5 * DAY_MS - 1);
    for file in world.target.list("packs/").await.unwrap() {
        assert_ne!(world.target.remove(&file).await.unwrap(), Removal::Gone);
    }
    counts
}

#[tokio::test]
async fn an_incremental_backup_makes_the_same_requests_with_many_packs_also_after_midnight() {
    assert_eq!(requests_with(2_000).await, requests_with(20).await);
}

#[tokio::test]
async fn a_schedule_notices_what_another_process_has_pruned_or_added() {
    let world = World::new(None).await;
    let [scheduled, other] = [world.open().await, world.open().await];
    back_up(&other, 1, 0..200).await.unwrap();
    extend(&scheduled, 2).await.unwrap();
    back_up(&other, 3, (0..400).step_by(4)).await.unwrap();
    extend(&scheduled, 4).await.unwrap();
    for _ in 0..2 {
        other.prune(&Keep { purges: true, ..Keep::default() }, false).await.unwrap();
    }
    let last = extend(&scheduled, 5).await.unwrap();
    restore(&world.open().await, &last, (0..400).step_by(4)).await.unwrap();
    assert_sound(&other, 2).await;
}

#[tokio::test]
async fn a_schedule_misses_a_vanished_pack_within_a_day() {
    let world = World::new(None).await;
    let repository = world.open().await;
    back_up(&repository, 1, 0..50).await.unwrap();
    extend(&repository, 2).await.unwrap();
    world.target.damage(&world.target.files("packs/")[0].0, None);
    world.pass_days(1);
    assert_eq!(extend(&repository, 3).await, None);
}

#[tokio::test]
async fn a_prune_ends_although_a_backup_is_added_during_each_of_its_listings() {
    let world = World::new(None).await;
    let scheduled = world.open().await;
    back_up(&scheduled, 1, 0..200).await.unwrap();
    back_up(&scheduled, 2, (0..200).step_by(4)).await.unwrap();
    let before = world.bytes("packs/");
    let (_, pruning) = Watched::open(&world, Some(scheduled.clone())).await;
    pruning.prune(&Keep::default(), false).await.unwrap();

    assert!(world.bytes("packs/") < before / 2, "{} of {before} bytes are left", world.bytes("packs/"));
    let backups = scheduled.backups().await.unwrap();
    assert!(backups.len() > 3 && backups[0].contents.latest == HybridTime(2));
    for backup in &backups {
        restore(&scheduled, backup, (0..200).step_by(4)).await.unwrap();
    }
    assert_sound(&scheduled, backups.len()).await;
    scheduled.prune(&Keep::default(), false).await.unwrap();
    assert_eq!(world.target.files("manifests/").len(), 1);
}

#[tokio::test]
async fn a_backup_with_a_refused_file_does_not_count_until_it_is_repaired() {
    for folder in ["manifests/", "keks/"] {
        let world = World::new(None).await;
        let repository = world.open().await;
        let backup = back_up(&repository, 1, 0..20).await.unwrap();
        let copy = world.fork().open().await;
        world.target.damage(&world.target.files(folder)[0].0, Some("rot".into()));
        let undamaged = async || repository.undamaged(&repository.state().await.unwrap()).await.unwrap().len();
        assert!(repository.record_verdicts(&repository.verify(None).await.unwrap().backups).await.unwrap());
        assert_eq!((undamaged().await, repository.complete_backups().await.unwrap().len()), (0, 0));
        copy.copy(backup.id, &repository).await.unwrap();
        assert_eq!(undamaged().await, 1);
    }
}

#[tokio::test]
async fn a_damaged_backup_does_not_take_the_place_of_a_sound_one_in_a_prune() {
    let world = World::new(None).await;
    let repository = world.open().await;
    let sound = back_up(&repository, 1, 0..20).await.unwrap();
    let old = world.target.files("packs/");
    back_up(&repository, 2, 20..40).await.unwrap();
    let (name, _) = world.target.files("packs/").into_iter().find(|file| !old.contains(file)).unwrap();
    world.target.damage(&name, None);
    repository.quarantine(&repository.verify(None).await.unwrap().problems).await.unwrap();
    repository.prune(&Keep::default(), false).await.unwrap();
    restore(&repository, &sound, 0..20).await.unwrap();
}
