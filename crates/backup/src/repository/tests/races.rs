//! Tests of a backup repository whose process is killed at every step, or that several processes use at once.

use super::*;

/// Runs work on copies of a world and cuts each off one change later, until the work ends. Returns the copies.
async fn killed(world: &World, work: impl AsyncFn(Repository) -> Result<()>) -> Vec<World> {
    let mut forks = Vec::new();
    loop {
        let fork = world.fork();
        let repository = fork.open().await;
        fork.target.fail_after(Some(forks.len() as u64 + 1));
        if work(repository).await.is_ok() {
            assert!(forks.len() > 5, "the work has steps");
            return forks;
        }
        fork.target.fail_after(None);
        forks.push(fork);
    }
}

#[tokio::test]
async fn a_writer_that_is_killed_at_any_step_resumes_and_arrives_at_the_same_root() {
    let world = World::new(Some(3)).await;
    let first = back_up(&world.open().await, 1, 0..10).await.unwrap();
    world.pass_days(1);
    let whole = world.fork();
    let wanted = back_up(&whole.open().await, 2, 5..50).await.unwrap();
    for fork in killed(&world, async |repository| back_up(&repository, 2, 5..50).await.map(drop)).await {
        let repository = fork.open().await;
        restore(&repository, &first, 0..10).await.unwrap();
        let resumed = back_up(&repository, 2, 5..50).await.unwrap();
        assert_eq!((resumed.id, resumed.root), (wanted.id, wanted.root));
        assert_eq!(fork.bytes("packs/"), whole.bytes("packs/"), "nothing is written twice");
        assert_sound(&repository, 2).await;
        fork.pass_days(3);
        ransom(&fork.target).await;
        restore(&fork.open().await, &resumed, 5..50).await.unwrap();
    }
}

#[tokio::test]
async fn a_prune_that_is_killed_at_any_step_loses_nothing_and_the_next_one_ends_its_work() {
    let world = World::new(None).await;
    back_up(&world.open().await, 1, 0..60).await.unwrap();
    let kept = back_up(&world.open().await, 2, (0..60).step_by(4)).await.unwrap();
    for fork in killed(&world, async |repository| repository.prune(&Keep::default(), false).await.map(drop)).await {
        let repository = fork.open().await;
        restore(&repository, &kept, (0..60).step_by(4)).await.unwrap();
        assert_eq!(repository.verify(None).await.unwrap().problems, []);
        repository.prune(&Keep::default(), false).await.unwrap();
        assert_sound(&repository, 1).await;
        assert!(fork.bytes("packs/") < 20_000 && fork.target.files("manifests/").len() == 1);
    }
}

#[tokio::test]
async fn a_copy_that_is_killed_at_any_step_resumes() {
    let from = World::new(None).await.open().await;
    let manifest = back_up(&from, 1, 0..40).await.unwrap();
    for fork in killed(&World::new(None).await, async |to| from.copy(manifest.id, &to).await.map(drop)).await {
        assert_eq!(from.copy(manifest.id, &fork.open().await).await.unwrap().manifest.root, manifest.root);
        assert_sound(&fork.open().await, 1).await;
    }
}

#[tokio::test]
async fn a_writer_whose_blobs_a_prune_has_taken_commits_nothing() {
    let repository = World::new(None).await.open().await;
    back_up(&repository, 1, 0..20).await.unwrap();
    back_up(&repository, 2, []).await.unwrap();
    let writer = repository.writer(None).await.unwrap();
    let contents = fill(&writer, 3, 0..20).await.unwrap();
    repository.prune(&Keep::default(), false).await.unwrap();
    assert!(matches!(writer.commit(contents).await, Err(RepositoryError::Conflict(_))));
    restore(&repository, &back_up(&repository, 3, 0..20).await.unwrap(), 0..20).await.unwrap();
}

async fn after<T>(turns: u32, work: impl Future<Output = T>) -> T {
    for _ in 0..turns {
        tokio::task::yield_now().await;
    }
    work.await
}

#[tokio::test]
async fn two_writers_and_two_prunes_at_once_lose_nothing() {
    let world = World::new(None).await;
    back_up(&world.open().await, 1, 0..40).await.unwrap();
    world.pass_days(2);
    let kept = back_up(&world.open().await, 2, (0..40).step_by(4)).await.unwrap();
    // Even what the writers have just written may be taken.
    let keep = Keep { within: Duration::from_millis(DAY_MS), unfinished: Duration::ZERO, ..Keep::default() };
    let (mut committed, mut refused) = (0, 0);
    for turns in 0..150 {
        let fork = world.fork();
        let processes = [fork.open().await, fork.open().await, fork.open().await, fork.open().await];
        let (one, other, pruned, too) = tokio::join!(
            after(turns % 7 * 3, back_up(&processes[0], 3, 0..50)),
            after(40, back_up(&processes[1], 4, 30..60)),
            after(turns, processes[2].prune(&keep, false)),
            after(turns * 37 % 150, processes[3].prune(&keep, false)),
        );
        assert_eq!((pruned.err(), too.err()), (None, None), "{turns}");
        let repository = fork.open().await;
        restore(&repository, &kept, (0..40).step_by(4)).await.unwrap();
        for (result, stripes) in [(one, 0..50), (other, 30..60)] {
            match result {
                Ok(manifest) => committed += restore(&repository, &manifest, stripes).await.map(|()| 1).unwrap(),
                Err(RepositoryError::Conflict(_)) => refused += 1,
                Err(error) => panic!("{turns}: {error}"),
            }
        }
        assert_eq!(repository.verify(None).await.unwrap().problems, [], "{turns}");
    }
    assert!(committed > 20 && refused > 20, "{committed} {refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writers_that_race_in_a_folder_all_commit() {
    let folder = tempfile::tempdir().unwrap();
    let target = Arc::new(Folder::new(folder.path()));
    let repository = Repository::create(target.clone(), &key(0)).await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for mark in 0..6 {
        let repository = Repository::open(target.clone(), &key(0)).await.unwrap();
        tasks.spawn(async move {
            let manifest = back_up(&repository, mark, 0..20).await?;
            // These are `Send` too.
            repository.verify(None).await?;
            repository.prune(&Keep { last: 6, ..Keep::default() }, false).await?;
            repository.copy(manifest.id, &Repository::create(Arc::new(Memory::default()), &key(0)).await?).await?;
            restore(&repository, &manifest, 0..20).await
        });
    }
    assert_eq!(tasks.join_all().await, vec![Ok(()); 6]);
    assert_sound(&repository, 6).await;
}
