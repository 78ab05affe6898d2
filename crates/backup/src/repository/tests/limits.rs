//! Tests of a repository at and beyond its limits, which are lowered here.

use super::*;

/// Stripes that fill one pack of a test's repository, about.
const PACK_STRIPES: u32 = 8;

impl World {
    async fn limited(&self, limits: Limits) -> Repository {
        let options = Options { limits, ..self.options.clone() };
        Repository::open_with(self.target.clone(), &key(0), options).await.unwrap()
    }

    fn packs(&self) -> usize {
        self.target.files("packs/").len()
    }
}

fn packs_max(packs_max: u64) -> Limits {
    Limits { packs_max, ..Limits::default() }
}

fn keep_newest() -> Keep {
    Keep { unfinished: Duration::ZERO, ..Keep::default() }
}

#[tokio::test]
async fn backups_warn_from_three_quarters_of_the_packs_and_stop_at_the_limit() {
    let world = World::new(None).await;
    let repository = world.limited(packs_max(20)).await;
    assert_eq!(repository.fullness(), None);
    for mark in 1..=20 {
        back_up(&repository, mark.into(), [mark]).await.unwrap();
        let fullness = repository.fullness().unwrap();
        assert_eq!((fullness.packs, fullness.percent()), (mark.into(), 5 * mark as u8));
        assert_eq!(fullness.warning().is_some(), mark >= 15, "{fullness:?}");
    }
    let refusal = back_up(&repository, 21, [21]).await.unwrap_err();
    assert_eq!(refusal, RepositoryError::Full(Limit::Packs(20)));
    assert_eq!((world.packs(), repository.fullness().unwrap().percent()), (20, 100));
    assert_sound(&repository, 20).await;

    // The advice works.
    assert!(refusal.to_string().contains("plinth backup prune"));
    repository.prune(&Keep::default(), false).await.unwrap();
    let manifest = back_up(&repository, 21, [21]).await.unwrap();
    restore(&repository, &manifest, [21]).await.unwrap();
    assert_eq!(repository.fullness().unwrap().warning(), None);
}

#[tokio::test]
async fn a_writer_that_was_refused_a_pack_can_not_commit() {
    let world = World::new(None).await;
    let repository = world.limited(packs_max(3)).await;
    let writer = repository.writer(None).await.unwrap();
    let contents = fill(&writer, 1, []).await.unwrap();
    let full = Err(RepositoryError::Full(Limit::Packs(3)));
    assert_eq!(fill(&writer, 1, 0..10 * PACK_STRIPES).await.map(drop), full);
    assert_eq!(writer.commit(contents).await.map(drop), full);
    assert_eq!((world.packs(), repository.backups().await.unwrap().len()), (3, 0));
}

#[tokio::test]
async fn only_a_purge_removes_one_dropped_stripe_from_a_pack_that_is_mostly_live() {
    let world = World::new(None).await;
    let repository = world.open().await;
    back_up(&repository, 1, 0..2 * PACK_STRIPES).await.unwrap();
    let kept = back_up(&repository, 2, 1..2 * PACK_STRIPES).await.unwrap();
    let has_first = async || world.open().await.writer(None).await.unwrap().has(stripe_id(0)).unwrap();
    repository.prune(&keep_newest(), false).await.unwrap();
    assert!(has_first().await);
    let purge = Keep { purges: true, ..keep_newest() };
    assert!(repository.prune(&purge, false).await.unwrap().repacked > 0);
    assert!(!has_first().await);
    restore(&repository, &kept, 1..2 * PACK_STRIPES).await.unwrap();
    let again = repository.prune(&purge, false).await.unwrap();
    assert_eq!((again.repacked, again.unpurged), (0, 0));
}

#[tokio::test]
async fn a_purge_moves_no_live_blob_onto_an_unused_pack_that_has_dropped_ones() {
    let world = World::new(None).await;
    let repository = world.open().await;
    // Like an interrupted prune, this writer leaves a second copy of the stripes.
    let interrupted = repository.writer(None).await.unwrap();
    back_up(&repository, 1, 0..4).await.unwrap();
    let kept = back_up(&repository, 2, 1..4).await.unwrap();
    fill(&interrupted, 3, 0..4).await.unwrap();
    interrupted.flush().await.unwrap();
    let pruned = repository.prune(&Keep { purges: true, ..Keep::default() }, false).await.unwrap();
    assert!(!world.open().await.writer(None).await.unwrap().has(stripe_id(0)).unwrap());
    assert_eq!(pruned.unpurged, 0);
    restore(&repository, &kept, 1..4).await.unwrap();
}

const NEXT_KEK: KekName = KekName { number: 2, ..KEK };

/// Makes a backup that needs only the second version of the KEK.
async fn back_up_after_rotation(repository: &Repository, mark: u64) {
    let writer = repository.writer(None).await.unwrap();
    writer.put_kek(NEXT_KEK, &owner(), &key(101)).await.unwrap();
    let rows = writer.put_content(rows(mark)).await.unwrap();
    writer.commit(Contents { keks: vec![NEXT_KEK], ..contents(mark, rows) }).await.unwrap();
}

#[tokio::test]
async fn only_a_purge_removes_the_kek_versions_that_no_kept_backup_needs() {
    let world = World::new(None).await;
    let repository = world.open().await;
    back_up(&repository, 1, 0..4).await.unwrap();
    back_up_after_rotation(&repository, 2).await;
    let purge = Keep { purges: true, ..Keep::default() };
    for keep in [Keep { last: 2, ..purge }, Keep::default()] {
        repository.prune(&keep, false).await.unwrap();
        assert_eq!(world.target.files("keks/").len(), 2);
    }
    assert_eq!(repository.prune(&purge, false).await.unwrap().unpurged_keks, 0);
    assert_eq!(Vec::from_iter(repository.keks(&[]).await.unwrap().into_keys()), [NEXT_KEK]);
    assert_sound(&repository, 1).await;
}

#[tokio::test]
async fn no_backup_rests_on_a_kek_file_that_a_purge_has_condemned_and_a_lock_keeps() {
    let world = World::new(Some(3)).await;
    let repository = world.open().await;
    back_up_after_rotation(&repository, 1).await;
    let running = repository.writer(None).await.unwrap();
    let contents = fill(&running, 2, []).await.unwrap();
    let purge = Keep { purges: true, ..Keep::default() };
    assert_eq!(repository.prune(&purge, false).await.unwrap().unpurged_keks, 1);
    assert!(matches!(running.commit(contents).await, Err(RepositoryError::Conflict(_))));

    let repeated = back_up(&repository, 2, []).await.unwrap();
    world.pass_days(30);
    assert_eq!(repository.prune(&purge, false).await.unwrap().unpurged_keks, 0);
    assert_eq!(world.target.files("keks/").len(), 1);
    restore(&repository, &repeated, []).await.unwrap();
}

#[tokio::test]
async fn backups_warn_of_a_long_list_of_backups_and_a_prune_makes_room() {
    let world = World::new(None).await;
    let repository = world.limited(Limits { list_bytes_max: 2_000, ..Limits::default() }).await;
    let mut warnings = Vec::new();
    let refusal = loop {
        match back_up(&repository, warnings.len() as u64 + 1, [1]).await {
            Ok(_) => warnings.push(repository.fullness().unwrap().warning()),
            Err(refusal) => break refusal,
        }
    };
    assert_eq!(refusal, RepositoryError::Full(Limit::ListBytes(2_000)));
    assert!(warnings[0].is_none() && warnings[warnings.len() - 2].as_ref().unwrap().contains("plinth backup prune"));
    assert_eq!(repository.fullness().unwrap().percent(), 100);
    repository.prune(&Keep::default(), false).await.unwrap();
    back_up(&repository, 100, [1]).await.unwrap();
    assert_eq!(repository.fullness().unwrap().warning(), None);
}

#[tokio::test]
async fn the_packs_that_a_prune_condemns_leave_room_in_a_link_for_further_backups() {
    use plinth_protocol::wire::Wire;
    let world = World::new(None).await;
    let repository = world.limited(Limits { list_bytes_max: 2_000, ..Limits::default() }).await;
    back_up(&repository, 1, 0..200 * PACK_STRIPES).await.unwrap();
    back_up(&repository, 2, [50_000]).await.unwrap();
    repository.prune(&keep_newest(), false).await.unwrap();
    assert_eq!(world.packs(), 1);
    for mark in 3..100 {
        if let Err(refusal) = back_up(&repository, mark, [50_000]).await {
            assert!(mark > 3 && refusal == RepositoryError::Full(Limit::ListBytes(2_000)), "{refusal}");
            break;
        }
    }
    // The backup that reaches the limit may pass it by its own entry.
    assert!(repository.state().await.unwrap().to_wire().len() < 2_300);
}

#[tokio::test]
async fn a_prune_rewrites_packs_although_the_repository_is_full() {
    let world = World::new(None).await;
    let few = || (0..20 * PACK_STRIPES).step_by(4);
    back_up(&world.open().await, 1, 0..20 * PACK_STRIPES).await.unwrap();
    let kept = back_up(&world.open().await, 2, few()).await.unwrap();
    let before = world.packs();
    let repository = world.limited(packs_max(before as u64)).await;
    world.target.limit_listings(before);
    assert!(repository.prune(&keep_newest(), false).await.unwrap().repacked > 0);
    assert!(world.packs() < before / 2, "{} of {before} packs are left", world.packs());
    restore(&repository, &kept, few()).await.unwrap();
}

#[tokio::test]
async fn a_repository_that_was_filled_beyond_one_listing_restores_verifies_and_prunes() {
    let world = World::new(None).await;
    let stripes = || 0..10 * PACK_STRIPES;
    let manifest = back_up(&world.open().await, 1, stripes()).await.unwrap();
    let needed = world.packs();
    // A writer without a limit leaves packs that no backup uses.
    let writer = world.open().await.writer(None).await.unwrap();
    fill(&writer, 2, 1_000..1_000 + 200 * PACK_STRIPES).await.unwrap();
    writer.flush().await.unwrap();
    world.target.limit_listings(20);
    assert_eq!(world.target.list("packs/").await, Err(RepositoryError::LongListing("packs/".into())));

    let repository = world.limited(packs_max(20)).await;
    restore(&repository, &manifest, stripes()).await.unwrap();
    assert_sound(&repository, 1).await;
    assert_eq!(repository.complete_backups().await.unwrap().len(), 1);
    let copy = World::new(None).await.open().await;
    assert_eq!(repository.copy(manifest.id, &copy).await.unwrap().manifest.root, manifest.root);
    assert_eq!(back_up(&repository, 3, [5_000]).await.unwrap_err(), RepositoryError::Full(Limit::Packs(20)));

    // No link has room for all the unused packs, so the prune adds several.
    repository.prune(&keep_newest(), false).await.unwrap();
    assert!(repository.state().await.unwrap().condemned.len() <= 15);
    assert_eq!(world.packs(), needed);
    restore(&repository, &manifest, stripes()).await.unwrap();
    back_up(&repository, 3, [5_000]).await.unwrap();
}

#[tokio::test]
async fn backups_warn_of_a_large_manifest_and_refuse_one_beyond_the_limit() {
    let world = World::new(None).await;
    let repository = world.limited(Limits { manifest_bytes_max: 1_200, ..Limits::default() }).await;
    let mut percents = Vec::new();
    let refusal = loop {
        let mark = percents.len() as u32 + 1;
        match back_up(&repository, mark.into(), 0..mark * 2 * PACK_STRIPES).await {
            Ok(_) => percents.push(repository.fullness().unwrap().percent()),
            Err(refusal) => break refusal,
        }
    };
    assert_eq!(refusal, RepositoryError::Full(Limit::ManifestBytes(1_200)));
    assert!(percents[0] < 75 && percents[percents.len() - 2] >= 75, "{percents:?}");
    assert!(repository.fullness().unwrap().warning().unwrap().contains("100 % full: its newest manifest"));
    assert_sound(&repository, percents.len()).await;
}

#[tokio::test]
async fn a_backup_whose_manifest_can_not_be_rewritten_keeps_its_packs_in_a_prune() {
    let world = World::new(None).await;
    let few = || (0..10 * PACK_STRIPES).step_by(4);
    back_up(&world.open().await, 1, 0..10 * PACK_STRIPES).await.unwrap();
    let kept = back_up(&world.open().await, 2, few()).await.unwrap();
    let repository = world.limited(Limits { manifest_bytes_max: 100, ..Limits::default() }).await;
    repository.prune(&keep_newest(), false).await.unwrap();
    assert!(repository.prune(&Keep { purges: true, ..keep_newest() }, false).await.unwrap().unpurged > 0);
    assert_sound(&repository, 1).await;
    restore(&repository, &kept, few()).await.unwrap();
}

#[tokio::test]
async fn a_copy_is_refused_by_a_full_repository_and_fits_into_one_with_larger_packs() {
    let source = World::new(None).await.open().await;
    let manifest = back_up(&source, 1, 0..20 * PACK_STRIPES).await.unwrap();
    let small = World::new(None).await.limited(packs_max(10)).await;
    assert_eq!(source.copy(manifest.id, &small).await, Err(RepositoryError::Full(Limit::Packs(10))));

    let mut world = World::new(None).await;
    world.options.pack_bytes *= 4;
    let large = world.limited(packs_max(10)).await;
    let copied = source.copy(manifest.id, &large).await.unwrap();
    restore(&large, &copied.manifest, 0..20 * PACK_STRIPES).await.unwrap();
}

#[tokio::test]
async fn raising_the_size_of_packs_does_not_have_a_prune_rewrite_the_older_ones() {
    let mut world = World::new(None).await;
    world.options.pack_bytes = 1 << 20;
    let writer = world.open().await.writer(None).await.unwrap();
    for number in 0..17 {
        writer.put_stripe(StripeName(number), vec![0; 1 << 20].into()).await.unwrap();
    }
    writer.commit(fill(&writer, 1, []).await.unwrap()).await.unwrap();
    world.options.pack_bytes = PACK_BYTES_MAX;
    assert_eq!(world.open().await.prune(&Keep::default(), true).await.unwrap().repacked, 0);
}

#[tokio::test]
async fn a_prune_frees_a_disk_that_has_no_room_for_one_pack() {
    let world = World::new(None).await;
    let repository = world.open().await;
    back_up(&repository, 1, 0..440).await.unwrap();
    // Only a few packs become unused, so the others can't be rewritten at once.
    let kept = back_up(&repository, 2, (0..400).step_by(3)).await.unwrap();
    let before = world.bytes("");
    world.target.limit_bytes(before as u64 + 2000);
    repository.prune(&keep_newest(), false).await.unwrap();
    assert!(world.bytes("") < before * 2 / 5, "{} of {before}", world.bytes(""));
    restore(&repository, &kept, (0..400).step_by(3)).await.unwrap();
    assert_sound(&repository, 1).await;
}

#[tokio::test]
async fn backups_warn_of_a_filling_disk_and_leave_room_for_a_prune() {
    let world = World::new(None).await;
    world.target.limit_bytes(400_000);
    let repository = world.open().await;
    back_up(&repository, 1, 0..150).await.unwrap();
    assert_eq!(repository.fullness().unwrap().warning(), None);
    back_up(&repository, 2, 150..300).await.unwrap();
    assert!(repository.fullness().unwrap().warning().unwrap().contains("file system"));
    assert_eq!(back_up(&repository, 3, 300..450).await.unwrap_err(), RepositoryError::Full(Limit::Space));
    assert!(world.bytes("") < 390_000);
    repository.prune(&keep_newest(), false).await.unwrap();
    back_up(&repository, 3, 300..450).await.unwrap();
}

#[tokio::test]
async fn a_purge_is_incomplete_while_a_lock_keeps_a_backup_that_no_rule_wants() {
    let world = World::new(Some(3)).await;
    let repository = world.open().await;
    back_up(&repository, 1, 0..PACK_STRIPES).await.unwrap();
    back_up(&repository, 2, 100..100 + PACK_STRIPES).await.unwrap();
    let purge = Keep { purges: true, ..keep_newest() };
    assert!(repository.prune(&purge, false).await.unwrap().unpurged > 0);
    assert_eq!(repository.prune(&Keep { last: 2, ..purge }, false).await.unwrap().unpurged, 0);
    world.pass_days(5);
    assert_eq!(repository.prune(&purge, false).await.unwrap().unpurged, 0);
}

#[tokio::test]
async fn a_schedule_with_a_retention_makes_full_backups_sooner_when_the_disk_fills() {
    let world = World::over(Memory::default(), None, 2 * DAY_MS);
    world.target.limit_bytes(400_000);
    let repository = Repository::create_with(world.target.clone(), &key(0), world.options.clone()).await.unwrap();
    let day = Duration::from_millis(DAY_MS);
    let is_full = async |prune_every| {
        let schedule = crate::schedule::Schedule { every: day, full_every: 7 * day, prune_every, bytes_per_s: None };
        schedule.next_backup(&repository).await.is_full
    };
    back_up(&repository, 1, 0..150).await.unwrap();
    assert!(!is_full(Some(day)).await);
    back_up(&repository, 2, 0..300).await.unwrap();
    assert_eq!([is_full(Some(day)).await, is_full(Some(3 * day)).await, is_full(None).await], [true, false, false]);
}

#[tokio::test]
async fn a_prune_works_after_other_files_have_taken_the_last_byte() {
    let world = World::new(None).await;
    world.target.limit_bytes(1 << 20);
    let repository = world.open().await;
    back_up(&repository, 1, 0..100).await.unwrap();
    let kept = back_up(&repository, 2, 100..110).await.unwrap();
    world.target.limit_bytes(world.bytes("") as u64);
    // Neither a prune that drops nothing nor a backup without changes takes that room.
    repository.prune(&Keep { last: 2, ..Keep::default() }, false).await.unwrap();
    assert_eq!(back_up(&repository, 2, 100..109).await.unwrap_err(), RepositoryError::Full(Limit::Space));
    assert!(repository.prune(&keep_newest(), false).await.unwrap().freed_bytes > 90_000);
    assert_eq!(world.target.files("reserve/").len(), 1);
    restore(&repository, &kept, 100..110).await.unwrap();
}
