//! Chaos scenarios in which disks are lost, come back, are corrupted, fill up or move.

use super::metadata::replace_voter;
use crate::cluster::Role;
use crate::cluster::corrupt::{Part, corrupt};
use crate::cluster::operator::{each, summary};
use crate::driver::founding::{Shape, copy_folder};
use crate::error::{Error, Result};
use crate::fault::Fault;
use crate::run::Run;
use crate::workload::Client;
use std::fs;
use std::time::Duration;

/// Objects that a scenario follows through its faults.
const MARKED: usize = 24;
/// Large enough to be split over the disks.
const MARKED_BYTES: u32 = 400_000;
/// Longer than the retention period of a local cluster.
const DESTROYED_AFTER_SECONDS: f64 = 15.0;
const FILLER_BYTES: u32 = 6 << 20;
/// How long a gateway may take to learn of a throttle.
const ORDERS_AGE_MAX: Duration = Duration::from_secs(3);

fn write_marked(run: &mut Run, prefix: &str) -> Result<Client> {
    let mut client = run.client();
    for index in 0..MARKED {
        run.promise("an object is written", |_| client.put(&format!("{prefix}/{index}"), MARKED_BYTES))?;
    }
    Ok(client)
}

/// Deletes a third of the objects, and overwrites a third.
fn change_marked(run: &mut Run, client: &mut Client, prefix: &str) -> Result<()> {
    for index in (0..MARKED).step_by(3) {
        run.promise("an object is deleted", |_| client.delete(&format!("{prefix}/{index}")))?;
        run.promise("an object is overwritten", |_| client.put(&format!("{prefix}/{}", index + 1), MARKED_BYTES))?;
    }
    run.note(format!("objects below {prefix}/ are deleted and overwritten"));
    Ok(())
}

fn read_marked(run: &mut Run, client: &mut Client, prefix: &str) -> Result<()> {
    (0..MARKED)
        .try_for_each(|index| run.promise("an object is read", |_| client.get(&format!("{prefix}/{index}")).map(drop)))
}

/// The node runs on with an empty folder where its disk was.
fn lose_disk(run: &mut Run, node: &str) -> Result<()> {
    let (dead, store) = (run.inject(Fault::Kill(vec![node.to_string()]))?, run.cluster.store(node)?);
    fs::remove_dir_all(&store)?;
    fs::create_dir(&store)?;
    run.heal(dead)?;
    run.see(&format!("the disk of {node} is missing"), |run| run.reports("D201"))
}

/// Does what `docs/operations/repair.md` says.
pub(super) fn replace_disk(run: &mut Run, node: &str) -> Result<()> {
    add_disk(run, node)?;
    run.request(&["disk", "replace", &format!("{node}/d0")]).map(drop)
}

/// Gives a node a new disk if the cluster has declared its own lost for too much damage.
pub(super) fn exchange_if_failing(run: &mut Run, node: &str) -> Result<()> {
    if run.reports("D209") || run.state("disk", &format!("{node}/d0")).as_deref() == Some("FAILED") {
        add_disk(run, node)?;
    }
    Ok(())
}

fn add_disk(run: &mut Run, node: &str) -> Result<()> {
    let new = run.cluster.store(node)?.with_file_name("new");
    // An attempt whose answer came too late may have added it.
    run.expect(&format!("{node} has a new disk"), |run| {
        let added = run.operator.ask(&["disk", "add", "--create", node, &new.to_string_lossy()]);
        added.err().is_none_or(|refusal| refusal.to_string().contains("in service already"))
    })
    .map(drop)
}

pub(super) fn disk_replace(run: &mut Run) -> Result<()> {
    write_marked(run, "marked")?;
    run.hold(run.share(4))?;
    let node = run.pick(Role::Storage);
    lose_disk(run, &node)?;
    replace_disk(run, &node)?;
    let ordered = run.now();
    let healed = run.settle()? - ordered;
    run.measure_times("disk replaced, until nothing is owed", &[healed], Some(600.0));
    // Only a stripe that is whole bears two losses, and one that is being written may not be.
    run.pause_load();
    run.settle()?;
    let mut others = run.cluster.of_role(Role::Storage);
    others.retain(|other| *other != node);
    others.truncate(2);
    let dead = run.inject(Fault::Kill(others))?;
    let keys = run.read_back()?;
    run.note(format!("{keys} keys are read without two storage nodes"));
    run.heal(dead)?;
    run.start_load()
}

pub(super) fn repair_race(run: &mut Run) -> Result<()> {
    let mut client = write_marked(run, "marked")?;
    run.settle()?;
    run.request(&["job", "throttle", "repair", "64KiB"])?;
    // No gateway tells which orders it knows.
    std::thread::sleep(ORDERS_AGE_MAX);
    let node = run.pick(Role::Storage);
    lose_disk(run, &node)?;
    replace_disk(run, &node)?;
    let lacks = |run: &Run| run.operator.status().is_ok_and(|status| status["owed_stripes"].as_u64() > Some(0));
    run.see("the repair is under way", lacks)?;
    change_marked(run, &mut client, "marked")?;
    let victims = vec![run.pick_but(Role::Storage, &node), run.leader()?.0, run.pick(Role::Gateway)];
    run.suffer(Fault::Kill(victims), 2.0)?;
    run.all_ready()?;
    run.request(&["layout", "plan", "--code", "4+2", "--repack", "--apply"])?;
    run.see("the repair is still under way", lacks)?;
    run.request(&["job", "throttle", "repair", "none"])?;
    change_marked(run, &mut client, "marked")?;
    job_is_done(run, "repack")
}

fn job_is_done(run: &mut Run, job: &str) -> Result<()> {
    let shown = run.promise(&format!("the {job} ends"), |run| {
        run.operator.ask(&["job", "show", job]).ok().filter(|shown| !shown["result"].is_null())
    })?;
    if shown["state"] != "done" {
        return Err(Error::Broken(format!("the {job} has ended as {}: {}", shown["state"], shown["result"])));
    }
    run.note(format!("the {job} is done"));
    Ok(())
}

fn is_refused(run: &Run, node: &str, why: &str) -> bool {
    let row = run.operator.row("disk", &format!("{node}/d0"));
    row.is_some_and(|row| row["state"] != "UP" && row["reason"].as_str().is_some_and(|reason| reason.contains(why)))
}

pub(super) fn stale_disk_returns(run: &mut Run) -> Result<()> {
    let mut client = write_marked(run, "image")?;
    let node = run.pick(Role::Storage);
    let store = run.cluster.store(&node)?;
    let (old, newest) = (store.with_file_name("old"), store.with_file_name("newest"));
    run.while_stopped(&[&node], |_| copy_folder(&store, &old))?;
    run.settle()?;
    change_marked(run, &mut client, "image")?;
    run.while_stopped(&[&node], |_| Ok(fs::rename(&store, &newest).and_then(|()| fs::rename(&old, &store))?))?;
    run.expect("the old image is refused", |run| is_refused(run, &node, "old image"))?;
    read_marked(run, &mut client, "image")?;
    run.while_stopped(&[&node], |_| Ok(fs::remove_dir_all(&store).and_then(|()| fs::rename(&newest, &store))?))?;
    run.settle()?;

    let (mut client, disk) = (write_marked(run, "away")?, format!("{node}/d0"));
    let away = run.inject(Fault::Kill(vec![node.clone()]))?;
    change_marked(run, &mut client, "away")?;
    run.request(&["disk", "replace", &disk])?;
    run.hold(DESTROYED_AFTER_SECONDS)?;
    run.heal(away)?;
    run.request(&["disk", "return", &disk])?;
    run.settle()?;
    read_marked(run, &mut client, "away")
}

pub(super) fn disk_identity(run: &mut Run) -> Result<()> {
    let one = run.pick(Role::Storage);
    let other = run.pick_but(Role::Storage, &one);
    let (first, second) = (run.cluster.store(&one)?, run.cluster.store(&other)?);
    let aside = first.with_file_name("aside");
    let swap = |_: &mut Run| {
        [(&first, &aside), (&second, &first), (&aside, &second)]
            .iter()
            .try_for_each(|(from, to)| Ok(fs::rename(from, to)?))
    };
    let serves_not = |run: &Run, node: &str| {
        let said = run.operator.status().map(|status| summary(&status)).unwrap_or_default();
        let is_told =
            |reason: &str| reason.contains(&format!("{node} says")) && reason.contains("a disk of another node");
        said.split(';').any(is_told) && run.state("disk", &format!("{node}/d0")).as_deref() == Some("DOWN")
    };
    run.while_stopped(&[&one, &other], swap)?;
    run.expect("both disks are refused", |run| serves_not(run, &one) && serves_not(run, &other))?;
    run.hold(run.share(6))?;
    run.while_stopped(&[&one, &other], swap)?;
    run.settle()?;
    run.while_stopped(&[&one, &other], |_| {
        fs::rename(&second, &aside).map_err(Error::from).and_then(|()| copy_folder(&first, &second))
    })?;
    run.expect("the copy is refused, and the original serves", |run| {
        serves_not(run, &other) && run.state("disk", &format!("{one}/d0")).as_deref() == Some("UP")
    })?;
    run.hold(run.share(6))?;
    run.while_stopped(&[&other], |_| Ok(fs::remove_dir_all(&second).and_then(|()| fs::rename(&aside, &second))?))
}

fn damage(run: &mut Run, node: &str, part: Part) -> Result<()> {
    run.while_stopped(&[node], |run| {
        let done = corrupt(&run.cluster.store(node)?, part, run.seed())?;
        if !run.fsck_names(node, part.name_in_plinth())? {
            return Err(Error::Unproved(format!("plinth fsck does not name the damage on {node}: {done}")));
        }
        run.see(&format!("plinth fsck names the damage on {node}: {done}"), |_| true)
    })
}

pub(super) fn bitrot(run: &mut Run) -> Result<()> {
    write_marked(run, "marked")?;
    let (storage, mut times) = (run.cluster.of_role(Role::Storage), Vec::new());
    let voter = run.pick(Role::Meta);
    for (node, part) in
        [(&storage[0], Part::Data), (&storage[1], Part::Index), (&storage[2], Part::Superblock), (&voter, Part::Sst)]
    {
        run.settle()?;
        damage(run, node, part)?;
        let (name, since) = (part.name_in_plinth(), run.now());
        if part == Part::Data {
            run.all_ready()?;
            run.read_back()?;
        }
        let counts = |run: &Run, result: &str| {
            run.operator.status().is_ok_and(|status| status["scrub"][result][name].as_u64() > Some(0))
        };
        run.expect(&format!("the damaged {name} is found"), |run| counts(run, "found"))?;
        times.push(run.expect(&format!("the damaged {name} is repaired"), |run| counts(run, "repaired"))? - since);
    }
    run.measure_times("bit-rot, from the start of the node until it is repaired", &times, Some(60.0));
    run.settle()?;
    let voter = run.pick(Role::Meta);
    run.may_exit.insert(voter.clone());
    damage(run, &voter, Part::Raftlog)?;
    let log = run.cluster.log(&voter);
    let logged = fs::metadata(&log)?.len() as usize;
    run.expect(&format!("{voter} refuses to start with its damaged log"), |run| {
        let says_so = fs::read(&log).is_ok_and(|all| String::from_utf8_lossy(&all[logged..]).contains("damage"));
        says_so && run.cluster.node(&voter).is_ok_and(|node| node.readiness().is_none())
    })?;
    replace_voter(run, &voter)?;
    run.rebuild().map(drop)
}

pub(super) fn small_disks(shape: &mut Shape) {
    (shape.images, shape.segment_mib, shape.capacity_mib) = (true, 16, 144);
}

pub(super) fn disk_full(run: &mut Run) -> Result<()> {
    let (mut client, mut fillers) = (run.client(), 0);
    let key = |index: usize| format!("filler/{index}");
    run.see("the disks take no more objects", |run| {
        while client.put(&key(fillers), FILLER_BYTES).is_some() {
            fillers += 1;
        }
        run.reports("D204")
    })?;
    let disks = run.operator.insist(&["disk", "list"])?;
    let [used, stop] = ["used_bytes", "write_stop_bytes"].map(|field| {
        let shares =
            each(&disks["items"]).filter_map(|disk| Some(disk[field].as_f64()? / disk["size_bytes"].as_f64()?));
        100.0 * shares.fold(0.0, f64::max)
    });
    // A disk of few segments stops before 85 %.
    run.measure("writes stop, the fullest disk", format!("{used:.1} %"), &format!("≤ {stop:.1} %"), Some(used <= stop));
    run.promise("a full cluster reads", |_| client.get(&key(0)))?;
    (0..=fillers)
        .try_for_each(|index| run.promise("a full cluster deletes", |_| client.delete(&key(index)).map(drop)))?;
    // The load would fill the disks again.
    run.pause_load();
    let deleted = run.now();
    run.note(format!("{fillers} large objects are deleted"));
    let back = run.expect("a large object is taken again", |_| client.put("after", FILLER_BYTES).is_some())? - deleted;
    run.measure_times("objects deleted, until writes go on (10 s of that are retention)", &[back], None);
    run.settle()?;
    // From here on its objects stay with the metadata.
    run.options.load.object_size = Some(100);
    run.start_load()?;

    let full = run.inject(Fault::Full(run.cluster.of_role(Role::Meta), 64 << 20))?;
    run.see("the metadata nodes refuse uploads", |run| run.reports("M105") && client.put("refused", 100).is_none())?;
    run.promise("full metadata nodes read", |_| client.get("after"))?;
    run.promise("full metadata nodes delete", |_| client.delete("after"))?;
    let freed = run.heal(full)?;
    let back = run.writes_resume(freed)?;
    run.measure_times("space freed on the metadata nodes, until writes go on", &[back], None);
    Ok(())
}

pub(super) fn read_only_disk(run: &mut Run) -> Result<()> {
    let node = run.pick(Role::Storage);
    let held = run.inject(Fault::ReadOnly(node.clone()))?;
    run.see(&format!("{node} runs, and a disk of it is out of service"), |run| {
        let is_out = |disk: &serde_json::Value| disk["node"] == node.as_str() && disk["state"] == "DOWN";
        run.cluster.node(&node).is_ok_and(|node| node.readiness().is_some())
            && run.operator.ask(&["disk", "list"]).is_ok_and(|disks| each(&disks["items"]).any(is_out))
    })?;
    run.hold(run.share(2))?;
    run.writes_resume(run.now())?;
    run.heal(held).map(drop)
}

pub(super) fn rack_loss(run: &mut Run) -> Result<()> {
    write_marked(run, "marked")?;
    // More nodes than the code bears losses. A founded node's domain has its name.
    // The status warns that the other nodes' racks are unnamed.
    run.expected = vec!["L405"];
    let first = run.pick(Role::Storage);
    let elsewhere = run.pick_but(Role::Storage, &first);
    let rack = vec![run.join(Role::Storage, Some(&first))?, run.join(Role::Storage, Some(&first))?, first];
    run.settle()?;
    run.request(&["layout", "plan", "--rebalance", "--apply"])?;
    job_is_done(run, "rebalance")?;
    write_marked(run, "later")?;
    run.settle()?;
    let dark = run.inject(Fault::Kill(rack))?;
    let resumed = run.writes_resume(dark.since)?;
    run.measure_times("rack lost, until the next PUT succeeds", &[resumed], None);
    run.hold(run.share(3))?;
    let dead = run.inject(Fault::Kill(vec![elsewhere]))?;
    let keys = run.read_back()?;
    run.note(format!("{keys} keys are read without a rack and one more node"));
    run.heal(dead)?;
    run.heal(dark).map(drop)
}

pub(super) fn rebalance_storm(run: &mut Run) -> Result<()> {
    let mut client = write_marked(run, "marked")?;
    let mut old = run.cluster.of_role(Role::Storage);
    for _ in 0..3 {
        run.join(Role::Storage, None)?;
    }
    run.settle()?;
    run.request(&["layout", "plan", "--rebalance", "--apply"])?;
    change_marked(run, &mut client, "marked")?;
    run.suffer(Fault::Kill(old.split_off(old.len() - 1)), 3.0)?;
    job_is_done(run, "rebalance")?;
    for node in &old[..2] {
        run.request(&["node", "drain", node])?;
    }
    let leader = run.leader()?.0;
    run.suffer(Fault::Kill(vec![old[0].clone(), leader]), 3.0)?;
    for node in &old[..2] {
        let disk = format!("{node}/d0");
        run.expect(&format!("{disk} is empty"), |run| run.state("disk", &disk).as_deref() == Some("RETIRED"))?;
        run.abandon(node)?;
        run.request(&["node", "remove", node])?;
    }
    Ok(())
}
