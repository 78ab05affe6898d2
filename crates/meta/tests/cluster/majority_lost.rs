//! Tests of a cluster's recovery from one surviving voter, after the majority was lost for good.

use crate::harness::*;
use plinth_meta::survivor::{self, Survivor};
use plinth_meta::{Files, MetaError, SystemFiles};
use plinth_protocol::cluster::map::State;
use plinth_protocol::meta::*;
use plinth_protocol::*;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LEFT: NodeId = NodeId(3);
const KEYS: usize = 20;

/// Makes three voters with data in both groups, and stops them once the last one has all of it.
async fn filled_and_killed() -> Arc<Cluster> {
    let cluster = Cluster::started(3).await;
    cluster.open_bucket().await;
    cluster.await_records(3).await;
    let outcome = cluster.run(GROUP_SYSTEM, cluster.register(NodeId(4))).await;
    assert!(matches!(outcome, Outcome::Node(_)), "{outcome:?}");
    for number in 0..KEYS {
        cluster.put(&format!("k{number}"), 100).await;
    }
    cluster.run(SHARD, put_stripes("deleted", vec![stripe(1)])).await;
    assert_eq!(cluster.run(SHARD, delete("deleted")).await, Outcome::Deleted(true));
    await_all_entries(&cluster).await;
    for node in cluster.running() {
        cluster.kill(node);
    }
    for node in 1..=3 {
        cluster.wait_unlocked(NodeId(node)).await;
    }
    cluster
}

/// Waits until the last voter has every entry. An acknowledged write may be on the other two only.
async fn await_all_entries(cluster: &Cluster) {
    for group in [GROUP_SYSTEM, SHARD] {
        let caught_up = until(|| async {
            let leader = cluster.leader(group).await?;
            let (ahead, left) = (cluster.status(leader, group).await?, cluster.status(LEFT, group).await?);
            (left.last_log >= ahead.last_log).then_some(())
        });
        caught_up.await.expect("the last one has every entry");
    }
}

fn delete(key: &str) -> Command {
    Command::Object(ObjectCommand::DeleteObject(DeleteObject {
        bucket: BUCKET,
        key: key.into(),
        expectation: None,
        bypass: false,
        version: None,
        replica: None,
    }))
}

async fn recover(cluster: &Cluster) -> Survivor {
    survivor::recover(&cluster.config(LEFT), "test").await.unwrap()
}

/// Whatever the voter had is there, and it takes more.
async fn assert_serves(cluster: &Cluster) {
    for number in 0..KEYS {
        assert!(cluster.has(&format!("k{number}")).await, "k{number} was acknowledged");
    }
    cluster.put("after", 100).await;
    assert!(cluster.has("after").await);
}

async fn due_deletes(cluster: &Cluster) -> usize {
    let query = DueQuery { before: HybridTime(u64::MAX), after: None, limit: 10, age_ms: Some(0), lane: None };
    match cluster.query(SHARD, Query::DueDeletes(query)).await {
        Reply::DueDeletes(page) => page.rows.len(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn one_voter_goes_on_with_all_that_it_had_and_grows_again() {
    on_virtual_time(async {
        let cluster = filled_and_killed().await;
        std::fs::remove_dir_all(cluster.folder(NodeId(1))).unwrap();
        std::fs::remove_dir_all(cluster.folder(NodeId(2))).unwrap();
        let found = survivor::look(&cluster.config(LEFT)).await.unwrap();
        assert_eq!((found.cluster.as_str(), found.is_alone, found.is_interrupted), ("test", false, false));
        assert_eq!(found.groups.iter().map(|held| held.group).collect::<Vec<_>>(), [GROUP_SYSTEM, SHARD]);
        assert!(found.groups.iter().all(|held| held.voters.len() == 3 && held.last > 0 && held.time > HybridTime(0)));
        assert_eq!(found.others.iter().map(|other| other.name.as_str()).collect::<Vec<_>>(), ["meta1", "meta2"]);

        assert_eq!(recover(&cluster).await.groups, found.groups, "a look changes nothing");
        cluster.start(LEFT).await.unwrap();
        assert_serves(&cluster).await;
        let map = cluster.map().await;
        assert_eq!((map.voters.clone(), map.shards[0].voters.clone()), (vec![LEFT], vec![LEFT]));
        let states: Vec<State> = map.nodes.iter().take(3).map(|node| node.state).collect();
        assert_eq!(states, [State::Retired, State::Retired, State::Up]);
        assert!(map.epoch.0 > 1_000_000, "higher than any that the lost ones may have given out: {}", map.epoch);

        assert_eq!(due_deletes(&cluster).await, 0, "nothing is destroyed yet");
        assert_eq!(cluster.run(SHARD, Command::Cluster(ClusterCommand::ConfirmTime)).await, Outcome::Done);
        until(|| async { (due_deletes(&cluster).await == 1).then_some(()) }).await.expect("the safe point moves again");

        let Outcome::Node(new) = cluster.run(GROUP_SYSTEM, cluster.register(NodeId(5))).await else { panic!() };
        assert!(new.node.0 > 1_000, "an id that the lost ones can't have given out: {}", new.node);
        cluster.start(new.node).await.unwrap();
        cluster.admin(AdminRequest::AddVoter(new.node)).await.unwrap();
        assert_eq!(cluster.map().await.voters, [LEFT, new.node]);
        // The new one has everything: it counts in the majority of two.
        assert_serves(&cluster).await;
        for node in [LEFT, new.node] {
            cluster.stop(node).await;
            cluster.wait_unlocked(node).await;
        }
        let again = survivor::recover(&cluster.config(new.node), "test").await.unwrap();
        assert_eq!(again.others.iter().map(|other| other.node).collect::<Vec<_>>(), [LEFT]);
        cluster.start(new.node).await.unwrap();
        assert_serves(&cluster).await;
    });
}

#[test]
fn an_old_majority_that_comes_back_is_not_heard() {
    on_virtual_time(async {
        let cluster = filled_and_killed().await;
        recover(&cluster).await;
        // They lead each other again, in a later term, before the recovered one has applied anything.
        for node in [NodeId(1), NodeId(2)] {
            cluster.start(node).await.unwrap();
        }
        cluster.put("theirs", 100).await;
        cluster.start(LEFT).await.unwrap();
        let refused = until(|| async {
            let refused_by = |node| cluster.node(node).report().refused_by;
            let (_, reason) =
                refused_by(NodeId(1)).into_iter().chain(refused_by(NodeId(2))).find(|(by, _)| *by == LEFT)?;
            Some(reason)
        });
        let reason = refused.await.expect("they are told");
        assert!(reason.contains("the cluster was recovered without it"), "{reason}");
        for group in [GROUP_SYSTEM, SHARD] {
            let leads = until(|| async {
                let status = cluster.status(LEFT, group).await?;
                (status.leader == Some(LEFT) && status.voters == [LEFT]).then_some(())
            });
            leads.await.unwrap_or_else(|| panic!("{group} is not led by the voter that is left"));
        }
        for node in [NodeId(1), NodeId(2)] {
            cluster.kill(node);
        }
        assert!(!cluster.has("theirs").await, "what they decided since is not part of the cluster");
        assert_serves(&cluster).await;
        // Neither is it after everything has been applied, and the file is not all that remembers.
        cluster.start(NodeId(1)).await.unwrap();
        let refused = until(|| async { cluster.node(NodeId(1)).report().refused_by.first().cloned() });
        assert_eq!(refused.await.expect("refused again").0, LEFT);
        let deadline = Duration::from_secs(2);
        let request = MetaRequest::Mutate(cluster.mutation(SHARD, put_command("last", 10)));
        cluster.ask(LEFT, request, deadline).await.unwrap();
    });
}

/// Files that fail from some operation on, as if the machine had stopped there.
struct Failing {
    left: AtomicU64,
}

impl Failing {
    fn turn(&self) -> io::Result<()> {
        let next = |left: u64| left.checked_sub(1);
        let took = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
        took.map(drop).map_err(|_| io::Error::other("the machine has stopped"))
    }
}

impl Files for Failing {
    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        self.turn()?;
        SystemFiles.list(folder)
    }
    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        self.turn()?;
        SystemFiles.create_folder(folder)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.turn()?;
        SystemFiles.remove(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.turn()?;
        SystemFiles.rename(from, to)
    }
    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.turn()?;
        SystemFiles.sync_folder(folder)
    }
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        self.turn()?;
        SystemFiles.read(path)
    }
    fn read_at(&self, path: &Path, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.turn()?;
        SystemFiles.read_at(path, offset, length)
    }
    fn write_at(&self, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.turn()?;
        SystemFiles.write_at(path, offset, bytes)
    }
    fn sync_file(&self, path: &Path) -> io::Result<()> {
        self.turn()?;
        SystemFiles.sync_file(path)
    }
    fn file_bytes(&self, path: &Path) -> io::Result<u64> {
        self.turn()?;
        SystemFiles.file_bytes(path)
    }
    fn size_bytes(&self, folder: &Path) -> io::Result<u64> {
        self.turn()?;
        SystemFiles.size_bytes(folder)
    }
    fn free_bytes(&self, folder: &Path) -> io::Result<u64> {
        self.turn()?;
        SystemFiles.free_bytes(folder)
    }
}

#[test]
fn a_recovery_that_breaks_off_anywhere_can_be_repeated() {
    on_virtual_time(async {
        let cluster = filled_and_killed().await;
        let voter_file = || std::fs::read(cluster.folder(LEFT).join("voter")).unwrap();
        let (before, mut failures, mut was_interrupted) = (voter_file(), 0, false);
        loop {
            let mut config = cluster.config(LEFT);
            config.env.files = Arc::new(Failing { left: AtomicU64::new(failures) });
            match survivor::recover(&config, "test").await {
                Ok(_) => break,
                Err(error) => assert!(error.to_string().contains("the machine has stopped"), "{error}"),
            }
            failures += 1;
            if !was_interrupted && voter_file() != before {
                was_interrupted = true;
                assert!(survivor::look(&cluster.config(LEFT)).await.unwrap().is_interrupted);
                let error = cluster.start(LEFT).await.unwrap_err();
                assert!(error.to_string().contains("repeat `plinth raft recover`"), "half a recovery: {error}");
            }
        }
        assert!(was_interrupted && failures > 10, "it breaks off at {failures} places");
        assert!(survivor::look(&cluster.config(LEFT)).await.unwrap().is_alone);
        assert!(recover(&cluster).await.is_alone, "there is nothing left to do");
        cluster.start(LEFT).await.unwrap();
        assert_serves(&cluster).await;
        assert_eq!(cluster.map().await.voters, [LEFT]);
    });
}

#[test]
fn what_must_not_be_recovered_is_refused_and_stays_as_it_is() {
    on_virtual_time(async {
        let cluster = Cluster::started(3).await;
        cluster.open_bucket().await;
        cluster.await_records(3).await;
        // Each write reaches the last voter before the next, so that its log holds whole records behind the damaged one.
        for number in 0..KEYS {
            cluster.put(&format!("k{number}"), 3000).await;
            await_all_entries(&cluster).await;
        }
        let config = cluster.config(LEFT);
        let running = survivor::recover(&config, "test").await.unwrap_err();
        assert!(matches!(running, MetaError::Locked(_)), "{running}");
        cluster.stop(LEFT).await;
        cluster.wait_unlocked(LEFT).await;
        let misnamed = survivor::recover(&config, "other").await.unwrap_err();
        assert!(matches!(&misnamed, MetaError::Refused(text) if text.contains("name is test")), "{misnamed}");
        let nobody = survivor::look(&cluster.config(NodeId(9))).await.unwrap_err();
        assert!(matches!(nobody, MetaError::Refused(_)), "{nobody}");
        // It is a voter among others, as before.
        cluster.start(LEFT).await.unwrap();
        let follows = until(|| async {
            let status = cluster.status(LEFT, SHARD).await?;
            (status.voters.len() == 3 && status.leader.is_some()).then_some(())
        });
        follows.await.expect("it takes part again");

        cluster.stop(LEFT).await;
        cluster.wait_unlocked(LEFT).await;
        rot_log(&cluster.folder(LEFT).join("log"), b"k7");
        for damaged in [survivor::look(&config).await, survivor::recover(&config, "test").await] {
            assert!(matches!(damaged, Err(MetaError::Damaged { node: LEFT, .. })), "{damaged:?}");
        }
    });
}
