//! Tests that run the model checker on each protocol model. Every promise of a model must hold, and every rule must be
//! needed: without it a promise breaks.

#![allow(clippy::disallowed_methods)]

use plinth_models::bucket_saga::{self, BucketSaga};
use plinth_models::explorer::{Claim, Explored, Property, Protocol, explore};
use plinth_models::garbage::{self, Garbage};
use plinth_models::late_retry::{self, LateRetry};
use plinth_models::old_copies::{self, OldCopies};
use plinth_models::packs::{self, Packs};
use plinth_models::shard_split::{self, ShardSplit};
use plinth_models::slot_move::{self, SlotMove};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io::Write;
use std::time::Instant;

/// Explores, and tells how much there was to see.
fn explore_timed<P: Protocol>(what: &str, protocol: &P, properties: &[Property<P::State>]) -> (Explored, String) {
    let start = Instant::now();
    let explored = explore(protocol, properties);
    let volume = format!("{what}: {} states, {} steps, {:.1?}", explored.states, explored.steps, start.elapsed());
    (explored, volume)
}

/// Proves a protocol's promises; then, for each rule, that its promise breaks without it.
fn prove<P: Protocol, G: Copy + Debug>(without: impl Fn(Option<G>) -> P, needed: &[(G, &str)]) -> Explored {
    let protocol = without(None);
    let properties = protocol.properties();
    let name = std::any::type_name::<P>();
    let (explored, volume) = explore_timed(name, &protocol, &properties);
    // Past the test harness, which shows the output of failed tests only.
    writeln!(std::io::stderr(), "{volume}").expect("there is a standard error");
    if let Some(broken) = &explored.broken {
        panic!("{name}\n{broken}");
    }
    let breakable: BTreeSet<&str> = needed.iter().map(|(_, promise)| *promise).collect();
    for property in &properties {
        match property.claim {
            Claim::Sometimes => {
                assert!(!(property.holds)(&protocol.start()), "a model that does nothing has: {}", property.name)
            }
            _ => assert!(breakable.contains(property.name), "no rule is there for: {}", property.name),
        }
    }
    for (rule, promise) in needed {
        let flawed = without(Some(*rule));
        let properties: Vec<_> = flawed.properties().into_iter().filter(|known| known.name == *promise).collect();
        assert_eq!(properties.len(), 1, "{name} does not promise: {promise}");
        let (explored, volume) = explore_timed(&format!("without {rule:?}"), &flawed, &properties);
        let broken = explored.broken.unwrap_or_else(|| panic!("{name} keeps its promise without {rule:?}: {promise}"));
        println!("{volume}\n{broken}");
    }
    explored
}

#[test]
fn late_retries_never_take_effect_twice() {
    use late_retry::Guard::*;
    let once = "a request takes effect at most once";
    let gone = "a replaced or deleted version never returns";
    let same = "a retry gets the first answer or none";
    let needed = [
        (Watermark, once),
        (Watermark, gone),
        (Watermark, same),
        (CountsUntilRemoved, once),
        (EveryRemovalCounts, once),
        (NoFuture, "the watermark never passes the group's time"),
    ];
    prove(|without| LateRetry { without }, &needed);
}

#[test]
fn packs_keep_their_members_and_go_without_them() {
    use packs::Guard::*;
    let bytes = "a row finds its bytes";
    let released = "no row names a released entry";
    let goes = "no pack without members stays";
    let needed = [
        (RepeatIsNotLost, released),
        (RepeatIsNotLost, bytes),
        (ComparesPlaces, released),
        (LostIsReleased, goes),
        (RangeChecked, released),
        (WaitsForReaders, "a reader finds its bytes"),
        (BitBeforeFinish, goes),
        (AllReleased, bytes),
    ];
    prove(|without| Packs { without }, &needed);
}

#[test]
fn buckets_come_and_go_whole() {
    use bucket_saga::Guard::*;
    let everywhere = "an active bucket is open in every shard";
    let nowhere = "a removed bucket is open in no shard";
    let needed = [
        (LateOpenRefused, nowhere),
        (LateCloseRefused, everywhere),
        (LateFinishRefused, nowhere),
        (EmptyFirst, "an acknowledged object can be read"),
        (ClosedEverywhere, "a removed bucket has no acknowledged object"),
        (OpenEverywhere, everywhere),
        (TurningIsNew, everywhere),
        (JobResumes, "a change that was begun can be finished"),
    ];
    prove(|without| BucketSaga { creations: 3, deletions: 4, without }, &needed);
}

#[test]
fn old_copies_are_not_deleted_after_their_slot_has_returned() {
    use old_copies::Guard::*;
    let rules = [MinGeneration, MinGenerationIsCurrent, HiddenMeanwhile, LaterSourceKept];
    let mut needed = Vec::from(rules.map(|rule| (rule, "a disk has the fragment that a row counts on")));
    needed.push((NextDiskConfirms, "no delete is under way for the only copy"));
    prove(|without| OldCopies { without }, &needed);
}

#[test]
fn slots_move_without_losing_a_fragment() {
    use slot_move::Guard::*;
    let somewhere = "a fragment that a row counts on is on some disk, unless that was lost";
    let read = "a stripe can be read while one fragment is gone";
    let needed = [
        (MarksAtCommit, read),
        (SearchesRows, read),
        (SearchesRows, "a stripe can become whole on the disks that its group has"),
        (FillInNamesGeneration, somewhere),
        (UnknownCountsAsMoved, somewhere),
        (CopiedFirst, somewhere),
        (RebuiltFirst, somewhere),
        (OwnDisk, read),
        (KeepsSource, somewhere),
        (SparesAtCommit, read),
        (SettleWaits, read),
        (SettlesFirst, "a shard counts on no disk that the map has forgotten"),
        (SettlesFirst, read),
        (EndNamesMoves, read),
        (RebuiltAfterSearch, "a settled slot has its fragment, or the row says that it is owed"),
    ];
    prove(|without| SlotMove { changes: 2, requests: 2, without }, &needed);
}

#[test]
fn only_garbage_is_destroyed() {
    use garbage::Guard::*;
    let referred = "no row refers to a destroyed stripe";
    let read = "a read that goes on has its stripe";
    let needed = [
        (Fence, referred),
        (FenceFirst, referred),
        (SecondAudit, referred),
        (LooksAhead, referred),
        (RepackCompares, "a deleted or replaced version never returns"),
        (SafePoint, read),
        (HoldCounts, read),
        (ShortReadsEndEarly, read),
        (HoldByShardTime, read),
        (HoldChecked, read),
        (LeaseChecked, read),
        (RenewalTells, read),
        (OrphansAudited, "every stripe can end with a row or destroyed"),
        (SplitInherits, referred),
    ];
    let explored = prove(|without| Garbage { without }, &needed);
    // Each state is reached by an interleaving of its own.
    assert!(explored.states >= 1_000_000, "only {} states", explored.states);
}

#[test]
fn a_shard_splits_without_losing_or_repeating_anything() {
    use shard_split::Guard::*;
    let whole = "the owner of a key has all its objects";
    let fenced = "a writer commits nothing once all shards have fenced it";
    let held = "a stripe that is held is not destroyed";
    let usage = "the usage of the halves adds up to the objects";
    let needed = [
        (RangeChecked, whole),
        (InstallsFirst, whole),
        (InheritsOutcomes, "a request takes effect at most once"),
        (InheritsFence, fenced),
        (AsksForCover, fenced),
        (InheritsHolds, held),
        (HidesForeignRows, held),
        (AddsTrimmedBack, usage),
        (SubtractsTotal, usage),
        (DividesRoom, "the quota holds"),
        (KeepsChild, "a replica votes once in a term"),
        (OpensForVote, "a late replica can take part in the child"),
    ];
    prove(|without| ShardSplit { without }, &needed);
}
