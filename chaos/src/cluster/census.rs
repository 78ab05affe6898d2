//! Runs a census, a count of the fragments on the cluster's disks, online or offline. That a GET works proves no
//! redundancy.

use crate::clock::poll;
use crate::cluster::operator::{Operator, each, text};
use crate::cluster::{Cluster, Role};
use crate::driver::Driver;
use crate::error::{Error, Result};
use crate::fault::Fault;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

/// How long the nodes may stay stopped for a count.
const STOPPED_MAX: Duration = Duration::from_secs(3600);

const ANSWER_WITHIN: Duration = Duration::from_secs(120);

/// The result of a census.
#[derive(Debug)]
pub(crate) struct Count {
    pub(crate) text: String,
    /// Fragments are gone that the metadata counts on.
    pub(crate) is_damaged: bool,
    /// Everything was counted, and is where it should be.
    pub(crate) is_whole: bool,
}

impl Count {
    fn of(census: &Value) -> Result<Count> {
        let count = |group: &str, name: &str| {
            census[group][name].as_u64().ok_or_else(|| Error::Tool(format!("the census has no {group}.{name}")))
        };
        let [whole, owing, short, lost, unknown] =
            ["whole", "owing", "short", "lost", "unknown"].map(|name| count("stripes", name));
        let (whole, owing, short, lost, unknown) = (whole?, owing?, short?, lost?, unknown?);
        let (missing, uncounted) = (count("fragments", "missing")?, each(&census["disks_not_counted"]).count());
        // A PUT whose condition fails has written its fragments too. They are destroyed after many days.
        let unowned = [&census["orphans"]["fragments"], &census["unpublished"]["fragments"], &census["orphaned"]];
        let unowned: u64 = unowned.into_iter().filter_map(Value::as_u64).sum();
        let is_damaged = short + lost + missing > 0;
        let is_whole = !is_damaged && owing + unknown == 0 && uncounted == 0;
        let mut text = format!("{whole} stripes whole, {owing} owing, {short} short, {lost} lost");
        text += &format!("; {unowned} fragments left by failed or refused writes");
        if missing + unknown > 0 || uncounted > 0 {
            text += &format!("; {missing} fragments missing, {unknown} stripes and {uncounted} disks not counted");
        }
        Ok(Count { text, is_damaged, is_whole })
    }
}

/// Has the cluster count itself. It also rebuilds what is missing.
pub(crate) fn online(operator: &Operator) -> Result<Count> {
    Count::of(&operator.ask(&["census", "run", "--wait"])?)
}

/// Stops a local cluster, has `plinth fsck` read every byte of it, and compares the disks with the metadata. The nodes
/// stay stopped until the driver heals. On the disks `with_gaps`, a gap in the journal counts only if a fragment is missing.
pub(crate) fn offline(cluster: &Cluster, driver: &mut dyn Driver, with_gaps: &[PathBuf]) -> Result<Count> {
    let operator = Operator::of(cluster);
    let meta = cluster.of_role(Role::Meta);
    let stores: Vec<PathBuf> = meta.iter().map(|node| cluster.store(node)).collect::<Result<_>>()?;
    let mut disks = Vec::new();
    // A disk that was declared lost is not counted. One that is down for a moment must be.
    let is = |disk: &Value, states: &[&str]| states.iter().any(|state| disk["state"] == *state);
    let list = || operator.insist(&["disk", "list"]);
    let all_there = || list().ok().filter(|all| !each(&all["items"]).any(|disk| is(disk, &["DOWN", "NODE DOWN"])));
    let listed = poll(ANSWER_WITHIN, all_there).map_or_else(list, Ok)?;
    for disk in each(&listed["items"]).filter(|disk| !is(disk, &["DOWN", "NODE DOWN", "FAILED", "RETIRED"])) {
        // Only its node knows the path.
        let name = text(&disk["name"]);
        let path =
            poll(ANSWER_WITHIN, || Some(operator.ask(&["disk", "show", &name]).ok()?["path"].as_str()?.to_string()));
        disks.push(path.ok_or_else(|| Error::Unproved(format!("the cluster does not tell where {name} is")))?);
    }
    // Older programs know no sets.
    let shards = operator.ask(&["shard", "list"]).unwrap_or_default();
    let set_of = |node: &String| each(&shards["sets"]).position(|set| each(&set["nodes"]).any(|it| it == node));
    let sets: Vec<usize> = meta.iter().map(|node| set_of(node).unwrap_or(0)).collect();
    for nodes in [cluster.of_role(Role::Gateway), cluster.of_role(Role::Storage), meta] {
        driver.inject(&Fault::Stop(nodes), STOPPED_MAX)?;
    }
    let (mut problems, mut lists, mut newest) = (Vec::new(), Vec::new(), std::collections::BTreeMap::new());
    let mut damaged = 0;
    let stores = stores.iter().map(|store| (store.to_string_lossy().into_owned(), "--stripes"));
    for (index, (path, option)) in stores.chain(disks.into_iter().map(|path| (path, "--fragments"))).enumerate() {
        let list = cluster.folder.join(format!("census-{index}")).to_string_lossy().into_owned();
        crate::footprint::absent_is_fine(std::fs::remove_file(&list))?;
        let checked = operator.ask(&["fsck", &path, option, &list])?;
        // The comparison judges fragments: one that no object owns is never repaired, and need not be.
        damaged += checked["damaged_fragments"].as_u64().unwrap_or(0);
        let has_gaps = with_gaps.contains(&PathBuf::from(&path));
        let is_judged = |problem: &Value| problem["part"] == "fragment" || has_gaps && problem["part"] == "journal";
        let others = each(&checked["problems"]).filter(|problem| !is_judged(problem));
        problems.extend(others.map(|problem| format!("fsck {path}: {problem}")));
        match option {
            "--fragments" => lists.push(list),
            // Of each set, the node that has applied the most.
            _ => {
                let applied: u64 = each(&checked["groups"]).filter_map(|row| row["applied"].as_u64()).sum();
                let best = newest.entry(sets[index]).or_insert((0, String::new()));
                *best = best.clone().max((applied, list));
            }
        }
    }
    if let Some(first) = problems.first() {
        return Ok(Count { text: format!("{} problems: {first}", problems.len()), is_damaged: true, is_whole: false });
    }
    let mut words = vec!["census", "compare"];
    words.extend(newest.values().flat_map(|(_, list)| ["--stripes", list]));
    words.extend(lists.iter().map(String::as_str));
    let count = Count::of(&operator.ask(&words)?)?;
    Ok(Count { text: format!("fsck finds {damaged} damaged fragments; {}", count.text), ..count })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_census_is_whole_only_if_it_has_counted_everything() {
        let whole = json!({
            "stripes": {"whole": 9, "owing": 0, "short": 0, "lost": 0, "unknown": 0},
            "fragments": {"missing": 0},
            "disks_not_counted": [],
        });
        let with = |pointer: &str, value: Value| {
            let mut census = whole.clone();
            *census.pointer_mut(pointer).unwrap() = value;
            Count::of(&census).ok().map(|count| (count.is_whole, count.is_damaged))
        };
        assert_eq!(with("/stripes/whole", json!(9)), Some((true, false)));
        assert_eq!(with("/stripes/owing", json!(1)), Some((false, false)));
        assert_eq!(with("/disks_not_counted", json!(["s1/d0"])), Some((false, false)));
        assert_eq!(with("/fragments/missing", json!(1)), Some((false, true)));
        assert_eq!(with("/stripes", Value::Null), None);
    }
}
