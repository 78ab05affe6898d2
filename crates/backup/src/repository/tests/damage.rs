//! Tests of a backup repository whose target fails or returns forged files.

use super::*;

/// Returns a repository with two backups, which are on links 2 and 3.
async fn two_backups() -> World {
    let world = World::new(None).await;
    let repository = world.open().await;
    back_up(&repository, 1, 0..12).await.unwrap();
    back_up(&repository, 2, 6..18).await.unwrap();
    world
}

/// Restores both backups, and verifies them. Returns the damage, on which the two must agree, and must change nothing.
async fn refusal(world: &World) -> Damage {
    let before = world.target.files("");
    let restored = async {
        let repository = world.try_open().await?;
        let backups = repository.backups().await?;
        restore(&repository, &backups[0], 0..12).await?;
        restore(&repository, &backups[1], 6..18).await
    };
    let Err(RepositoryError::Damaged(problem)) = restored.await else { panic!("it is not refused as damaged") };
    match async { world.try_open().await?.verify(None).await }.await {
        Ok(verified) => {
            assert!(verified.problems.contains(&problem) && verified.backups.iter().any(|(_, sound)| !sound))
        }
        Err(error) => assert_eq!(error, problem.clone().into()),
    }
    assert_eq!(world.target.files(""), before);
    problem.damage
}

fn changed(world: &World, name: &str, change: impl FnOnce(&mut Vec<u8>)) -> World {
    let (fork, mut bytes) = (world.fork(), world.target.files(name)[0].1.to_vec());
    change(&mut bytes);
    fork.target.damage(name, Some(bytes.into()));
    fork
}

/// Returns the files that are needed: the first link is not.
fn needed(world: &World) -> Vec<(String, Bytes)> {
    world.target.files("").into_iter().filter(|(name, _)| *name != chain::name_of(0)).collect()
}

#[tokio::test]
async fn a_flipped_bit_or_a_cut_anywhere_is_refused() {
    let world = two_backups().await;
    for (name, bytes) in needed(&world) {
        let step = bytes.len() / 12;
        for at in (0..bytes.len()).step_by(step).chain([9, 75, bytes.len() - 35, bytes.len() - 1]) {
            refusal(&changed(&world, &name, |bytes| bytes[at] ^= 4)).await;
        }
        for length in [0, 5, bytes.len() / 2, bytes.len() - 1, bytes.len() + 1] {
            assert_eq!(refusal(&changed(&world, &name, |bytes| bytes.resize(length, 0))).await, Damage::Truncated);
        }
    }
}

#[tokio::test]
async fn a_missing_file_is_refused() {
    let world = two_backups().await;
    for (name, _) in needed(&world) {
        // The machine keeps its note.
        let fork = World { options: world.options.clone(), ..world.fork() };
        fork.target.damage(&name, None);
        let wanted = match chain::number_of(&name) {
            Some(3) => Damage::Withheld,
            Some(_) => Damage::Unchained,
            None => Damage::Missing,
        };
        assert_eq!(refusal(&fork).await, wanted, "{name}");
    }
}

#[tokio::test]
async fn swapped_files_and_reordered_blobs_are_refused() {
    let world = two_backups().await;
    for folder in ["chain/", "manifests/", "packs/"] {
        let (fork, files) = (world.fork(), world.target.files(folder));
        let [.., (one, first), (other, second)] = &files[..] else { panic!("{folder} has two files") };
        fork.target.damage(one, Some(second.clone()));
        fork.target.damage(other, Some(first.clone()));
        assert_eq!(refusal(&fork).await, Damage::Swapped);
    }
    let (name, _) = world.target.files("packs/").into_iter().max_by_key(|(_, bytes)| bytes.len()).unwrap();
    let reordered = changed(&world, &name, |bytes| bytes[..1833].rotate_left(916));
    assert!(matches!(refusal(&reordered).await, Damage::Corrupt(_)));
}

#[tokio::test]
async fn files_of_another_key_or_format_are_refused() {
    let world = two_backups().await;
    let foreign = Arc::new(Memory::default());
    back_up(&Repository::create(foreign.clone(), &key(1)).await.unwrap(), 1, 0..3).await.unwrap();
    for (name, bytes) in needed(&world) {
        let (fork, folder) = (world.fork(), name.split_inclusive('/').next().unwrap());
        fork.target.damage(&name, Some(foreign.files(folder)[0].1.clone()));
        assert!(matches!(refusal(&fork).await, Damage::Foreign(_)), "{name}");
        let at = if folder == "packs/" { bytes.len() - 10 } else { 8 };
        assert_eq!(refusal(&changed(&world, &name, |bytes| bytes[at] = 0)).await, Damage::OlderFormat(0));
        assert_eq!(refusal(&changed(&world, &name, |bytes| bytes[at] = 4)).await, Damage::NewerFormat(4));
    }
}

#[tokio::test]
async fn an_older_an_empty_a_forked_or_another_repository_is_refused_by_the_note() {
    let world = World::new(None).await;
    back_up(&world.open().await, 1, 0..12).await.unwrap();
    let (older, forked) = (world.fork(), world.fork());
    back_up(&world.open().await, 2, 6..18).await.unwrap();
    for mark in [7, 8] {
        back_up(&forked.open().await, mark, []).await.unwrap();
    }
    let shown = |target: Arc<Memory>| World { target, options: world.options.clone(), now_ms: world.now_ms.clone() };
    for target in [older.target.clone(), Arc::default(), forked.target] {
        assert_eq!(refusal(&shown(target)).await, Damage::Withheld);
    }
    assert!(matches!(refusal(&shown(two_backups().await.target)).await, Damage::Foreign(_)));

    // An operator accepts the older state, and the next backup ends the refusals.
    let older = shown(older.target);
    back_up(&older.skipping().await, 3, 0..3).await.unwrap();
    assert_sound(&older.open().await, 2).await;
}

#[tokio::test]
async fn skipping_damage_finds_the_backups_of_lost_links() {
    let world = two_backups().await;
    for lost in 1..=3 {
        let fork = changed(&world, &chain::name_of(lost), |bytes| bytes[90] ^= 1);
        let repository = fork.skipping().await;
        let backups = repository.backups().await.unwrap();
        restore(&repository, &backups[1], 6..18).await.unwrap();
        repository.prune(&Keep { last: 2, ..Keep::default() }, false).await.unwrap();
        assert_sound(&fork.open().await, 2).await;
    }
}

#[tokio::test]
async fn locked_rubbish_under_new_names_stops_no_restore_and_no_later_backup() {
    let world = two_backups().await;
    let names =
        [chain::name_of(4), chain::name_of(u64::MAX), pack::name_of(&[0; 16]), format!("{}0", keks::prefix_of(KEK))];
    for name in names.into_iter().chain(["chain/x".into(), manifest::name_of(1, [0; 16])]) {
        world.target.overwrite(&name, "pay".into(), u64::MAX);
    }
    assert!(world.try_open().await.is_err(), "it may be a newer link that is damaged");
    let repository = world.skipping().await;
    restore(&repository, &repository.latest().await.unwrap().unwrap(), 6..18).await.unwrap();
    back_up(&repository, 3, 0..3).await.unwrap();
    back_up(&world.open().await, 4, 0..3).await.unwrap();
    world.open().await.prune(&Keep { last: 3, ..Keep::default() }, false).await.unwrap();
    assert_sound(&world.open().await, 3).await;
}

#[tokio::test]
async fn a_prune_removes_nothing_while_it_cannot_tell_what_a_kept_backup_needs() {
    let world = two_backups().await;
    let world = changed(&world, &world.target.files("manifests/")[1].0, |bytes| bytes[90] ^= 1);
    let before = world.target.files("");
    assert!(matches!(world.open().await.prune(&Keep::default(), false).await, Err(RepositoryError::Damaged(_))));
    assert_eq!(world.target.files(""), before);
    let repository = world.skipping().await;
    repository.prune(&Keep::default(), false).await.unwrap();
    restore(&repository, &world.open().await.latest().await.unwrap().unwrap(), 0..12).await.unwrap();
}

#[tokio::test]
async fn damage_is_not_copied_or_inherited_and_a_copy_repairs_it() {
    let (sound, spare) = (World::new(None).await, World::new(None).await.open().await);
    let manifest = back_up(&sound.open().await, 1, 0..12).await.unwrap();
    let world = changed(&sound, &sound.target.files("packs/")[0].0, |bytes| bytes[0] ^= 1);
    let repository = world.open().await;
    assert!(matches!(repository.copy(manifest.id, &spare).await, Err(RepositoryError::Damaged(_))));
    assert_eq!(spare.backups().await.unwrap(), []);

    assert_eq!(repository.quarantine(&repository.verify(None).await.unwrap().problems).await.unwrap(), 1);
    assert!(!repository.writer(Some(&manifest)).await.unwrap().inherit().await.unwrap());
    assert_eq!(repository.complete_backups().await.unwrap(), []);
    sound.open().await.copy(manifest.id, &repository).await.unwrap();
    assert_sound(&repository, 1).await;
    repository.prune(&Keep::default(), false).await.unwrap();
    assert!(repository.state().await.unwrap().quarantined.is_empty());
    assert_eq!(repository.complete_backups().await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_copy_repairs_a_manifest_and_a_kek_file() {
    let sound = World::new(None).await;
    let manifest = back_up(&sound.open().await, 1, 0..3).await.unwrap();
    for folder in ["manifests/", "keks/"] {
        let repository = changed(&sound, &sound.target.files(folder)[0].0, |bytes| bytes[90] ^= 1).open().await;
        assert_eq!(repository.verify(None).await.unwrap().problems.len(), 1);
        sound.open().await.copy(manifest.id, &repository).await.unwrap();
        assert_sound(&repository, 1).await;
    }
}

#[tokio::test]
async fn a_copy_also_repairs_the_later_backups_that_share_its_packs() {
    let world = World::new(None).await;
    let first = back_up(&world.open().await, 1, 0..12).await.unwrap();
    let (copy, packs) = (world.fork().open().await, world.target.files("packs/"));
    let repository = world.open().await;
    for (mark, stripes) in [(2, 12..15), (3, 15..18)] {
        let writer = repository.writer(repository.latest().await.unwrap().as_ref()).await.unwrap();
        assert!(writer.inherit().await.unwrap());
        writer.commit(fill(&writer, mark, stripes).await.unwrap()).await.unwrap();
    }
    let lost = world.fork();
    lost.target.damage(&packs[0].0, None);
    for damaged in [changed(&world, &packs[0].0, |bytes| bytes[0] ^= 1), lost] {
        let repository = damaged.open().await;
        let verified = repository.verify(None).await.unwrap();
        repository.record_verdicts(&verified.backups).await.unwrap();
        repository.quarantine(&verified.problems).await.unwrap();
        assert_eq!(repository.mend().await.unwrap(), [], "the data is nowhere yet");
        copy.copy(first.id, &repository).await.unwrap();
        assert_eq!(repository.mend().await.unwrap().len(), 2);
        assert_sound(&repository, 3).await;
        assert_eq!(repository.complete_backups().await.unwrap().len(), 3);
        restore(&repository, &repository.latest().await.unwrap().unwrap(), 0..18).await.unwrap();
    }
}

#[tokio::test]
async fn a_rotten_pack_does_not_stop_a_prune() {
    let mut world = World::new(None).await;
    back_up(&world.open().await, 1, 0..36).await.unwrap();
    let packs = world.target.files("packs/");
    back_up(&world.open().await, 2, (0..36).step_by(3)).await.unwrap();
    let (rotten, _) = packs.iter().max_by_key(|(_, bytes)| bytes.len()).unwrap();
    world = changed(&world, rotten, |bytes| bytes.iter_mut().take(6000).step_by(500).for_each(|byte| *byte ^= 1));
    let repository = world.open().await;
    let pruned = repository.prune(&Keep::default(), false).await.unwrap();
    assert_eq!(Vec::from_iter(pruned.damaged.iter().map(|problem| &problem.file)), [rotten]);
    assert!(pruned.freed_bytes > 16_000, "{pruned:?}");
    assert_eq!(repository.complete_backups().await.unwrap(), []);
    assert_eq!(repository.prune(&Keep::default(), false).await.unwrap().damaged, []);
}

#[tokio::test]
async fn a_pack_that_cannot_be_read_is_damaged_once_a_verification_says_so() {
    let world = World::new(None).await;
    let manifest = back_up(&world.open().await, 1, 0..12).await.unwrap();
    let (copy, name) = (world.fork().open().await, world.target.files("packs/").remove(0).0);
    world.target.make_unreadable(&name);
    let repository = world.open().await;
    let failure = restore(&repository, &manifest, 0..12).await;
    assert!(matches!(failure, Err(RepositoryError::Unavailable(why)) if why.contains(&name)));
    assert_eq!(repository.record_damage().await.unwrap(), []);

    let problems = repository.verify(None).await.unwrap().problems;
    assert_eq!(problems, [Problem { file: name, damage: Damage::Unreadable }]);
    repository.quarantine(&problems).await.unwrap();
    assert_eq!(restore(&world.open().await, &manifest, 0..12).await, Err(problems[0].clone().into()));
    assert_eq!(repository.mend().await.unwrap(), []);
    copy.copy(manifest.id, &repository).await.unwrap();
    restore(&world.open().await, &manifest, 0..12).await.unwrap();
}
