//! Scans the rows of stripes for operators' commands: finds the objects that are in danger now, or would be without a
//! disk or a node.

use super::answers;
use crate::cluster::answers::StopCheck;
use crate::columns::table;
use crate::operator::look::Look;
use crate::operator::{Operator, bucket_names, find_node};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::health::verdict;
use plinth_diagnostics::health::view;
use plinth_diagnostics::repair::redundancy::{HurtObject, Question, Redundancy, Survey};
use plinth_diagnostics::wording::count_text;
use plinth_protocol::DiskId;
use plinth_protocol::cluster::map::{DiskRecord, State};
use plinth_protocol::meta::ShardStat;
use plinth_protocol::packs::PACKS;
use plinth_protocol::repair::renamed::BodyName;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long `status` reads rows.
const STATUS_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a guard reads rows to name what is at stake. What it has not read, the slots decide.
const GUARD_TIME_MAX: Duration = Duration::from_secs(10);
/// Objects that a refusal names.
const EXAMPLES_MAX: usize = 3;

/// Counts the stripes for `status`. Shards that were silent a moment ago are not waited for again.
pub(crate) async fn count(operator: &Operator, look: &Look, shards: &[ShardStat]) -> Option<Redundancy> {
    let question = Question::new(&look.map, look.collected(None).gone_disks());
    match shards.len() {
        0 => None,
        answered if answered < look.map.shards.len() => Redundancy::of_counters(&look.map, &question.gone, shards),
        _ => Some(question.count(&operator.client, shards, STATUS_TIME_MAX).await),
    }
}

/// Replaces the packs among the worst objects by their members, until `names_max` objects are worse than the next pack. A
/// pack keeps its own line if it has no members, or if their shards do not answer.
async fn with_members(operator: &Operator, mut survey: Survey, names_max: usize) -> Survey {
    for pack in Vec::from_iter(survey.worst.iter().filter(|object| object.bucket == PACKS).cloned()) {
        if !survey.worst.contains(&pack) {
            continue;
        }
        let Ok(Some(view)) = operator.client.pack(&pack.body.key).await else { continue };
        let members = operator.client.members_in_range(&view).await.unwrap_or_default();
        if members.is_empty() {
            continue;
        }
        survey.worst.remove(&pack);
        survey.hurt_packs -= 1;
        survey.hurt += members.len() as u64 - 1;
        let bucket = view.row.facts.bucket;
        let bodies = members.into_iter().map(|member| BodyName { key: member.key, id: member.id });
        survey.worst.extend(bodies.map(|body| HurtObject { bucket, body, ..pack.clone() }));
        while survey.worst.len() > names_max {
            survey.worst.pop_last();
        }
    }
    survey
}

/// Returns `bucket/key` for each of the worst objects. The search for renamed ones takes at most `time`.
async fn names(operator: &Operator, survey: &Survey, time: Option<Duration>) -> Result<Vec<String>, Error> {
    let buckets = if survey.worst.is_empty() { HashMap::new() } else { bucket_names(operator).await? };
    let bodies = Vec::from_iter(survey.worst.iter().map(|object| (object.bucket, object.body.clone())));
    let keys = operator.client.present_keys(&bodies, time.map(|time| Instant::now() + time)).await?;
    let named = survey.worst.iter().zip(keys).map(|(object, key)| match buckets.get(&object.bucket) {
        Some(bucket) => format!("{bucket}/{key}"),
        None => format!("{}/{key}", object.bucket),
    });
    Ok(named.collect())
}

/// Lists the objects that lack fragments, the worst first. Exits 8 if any are lost.
pub(crate) async fn queue(
    operator: &Operator,
    below: Option<u8>,
    limit: u32,
) -> Result<Report<answers::RepairQueue>, Error> {
    let look = operator.look_confirmed().await?;
    let all = Question::new(&look.map, look.collected(None).gone_disks());
    let question = Question { below: below.map_or(all.below, i16::from), names_max: limit as usize, ..all };
    let survey = with_members(operator, question.ask(&operator.client, None).await, question.names_max).await;
    let (mut rows, mut items) = (Vec::new(), Vec::new());
    let mut listed = BTreeSet::new();
    for (object, name) in survey.worst.iter().zip(names(operator, &survey, None).await?) {
        // Versions of one key that are equally badly off share a line.
        if !listed.insert((object.remaining, object.part, name.clone())) {
            continue;
        }
        let is_lost = object.remaining < 0;
        items.push(answers::Endangered {
            object: name.clone(),
            part: object.part,
            remaining: object.remaining,
            lost: is_lost,
        });
        let remaining = if is_lost { "lost".into() } else { object.remaining.to_string() };
        rows.push(vec![remaining, object.part.map_or("-".into(), |part| part.to_string()), name]);
    }
    let more = survey.hurt - survey.worst.len() as u64;
    let more_packs = survey.hurt_packs - survey.worst.iter().filter(|object| object.bucket == PACKS).count() as u64;
    let figures = Redundancy { complete: true, ..survey.counts.clone() }.text();
    let mut text = format!("STRIPES  {figures}\n{}", table(&["REMAINING", "PART", "OBJECT"], &rows));
    if more > 0 {
        let packs = match more_packs {
            0 => String::new(),
            count => format!(", including {} of many objects", count_text(count, "pack")),
        };
        text.push_str(&format!("and {more} more{packs}: raise --limit\n"));
    }
    if !survey.counts.complete {
        text.push_str("NOT COMPLETE: a shard did not answer, or slots moved meanwhile. Try again\n");
    }
    let exit = if survey.counts.lost > 0 || !survey.counts.complete { Exit::Problem } else { Exit::Done };
    Ok(Report { exit, ..Report::done(answers::RepairQueue { stripes: survey.counts, items, more, more_packs }, text) })
}

/// Counts the stripes that have fragments on these disks, as they would be without them; all stripes if there are none.
async fn without(operator: &Operator, look: &Look, disks: BTreeSet<DiskId>, below: i16) -> Survey {
    let gone = &look.collected(None).gone_disks() | &disks;
    let question = Question { map: &look.map, gone, touching: disks, below, names_max: EXAMPLES_MAX };
    question.ask(&operator.client, Some(GUARD_TIME_MAX)).await
}

/// Refuses to let go of a disk that stripes need, and names them. The cluster checks the slots once more itself.
pub(crate) async fn guard(operator: &Operator, look: &Look, disk: &DiskRecord) -> Result<(), Error> {
    if disk.state == State::Retired {
        return Ok(());
    }
    let name = &disk.name;
    let (survey, text) = if look.map.groups_of(disk.disk) > 0 {
        let survey = without(operator, look, BTreeSet::from([disk.disk]), i16::MAX).await;
        if survey.hurt == 0 || disk.leaving {
            return Ok(());
        }
        let (lost, least) = (survey.counts.lost, if survey.counts.complete { "" } else { "at least " });
        let all = survey.counts.lacking.values().sum::<u64>() + lost;
        let remedy = if look.collected(None).disk_serves(disk) { "drain" } else { "replace" };
        let text = format!(
            "{least}{all} stripes would lose a fragment permanently, and {lost} of them can't be read without {name}: \
             plinth disk {remedy} {name} first"
        );
        (survey, text)
    } else {
        let shards = operator.shard_stats(look).await;
        if shards.len() < look.map.shards.len() {
            let text = format!("some object shards don't tell whether {name} is needed. Nothing was changed");
            return Err(Error::new(ErrorCode::Unreachable, text));
        }
        let stripes = count(operator, look, &shards).await;
        let (_, lost) = verdict::Collected { stripes: stripes.as_ref(), ..look.collected(Some(&shards)) }.endangered();
        if lost == 0 {
            return Ok(());
        }
        let text = format!(
            "{lost} stripes are lost, and {name} may hold their last fragments: plinth repair queue --below 0. To give those up: \
             plinth disk retire {name} --accept-losses"
        );
        (without(operator, look, BTreeSet::new(), 0).await, text)
    };
    let examples = names(operator, &survey, Some(GUARD_TIME_MAX)).await?;
    Err(Error::new(ErrorCode::Conflict, format!("{text}. Worst off: {examples:?}. Nothing was changed")))
}

/// Reads all rows, and refuses to declare a disk lost if a stripe with a fragment there would have too few, unless the
/// operator accepts that. Returns the other disks that were not counted on.
pub(crate) async fn require_unneeded(
    operator: &Operator,
    look: &Look,
    disk: &DiskRecord,
    accepts_losses: bool,
) -> Result<Vec<DiskId>, Error> {
    let (collected, name) = (look.collected(None), &disk.name);
    let refuse = |text: String| Err(Error::new(ErrorCode::Conflict, format!("{text}. Nothing was changed")));
    let is_uncounted =
        |other: &&DiskRecord| other.disk != disk.disk && other.has_uncounted_damage() && collected.disk_serves(other);
    if let Some(other) = look.map.disks.iter().find(is_uncounted) {
        return refuse(format!("the damage on {} is not counted yet, so {name} may be needed: try again", other.name));
    }
    let touching = BTreeSet::from([disk.disk]);
    let gone = &collected.gone_disks() | &touching;
    let question = Question { map: &look.map, gone, touching, below: 0, names_max: EXAMPLES_MAX };
    let survey = question.ask(&operator.client, None).await;
    if let lost @ 1.. = survey.counts.lost
        && !accepts_losses
    {
        let examples = names(operator, &survey, Some(GUARD_TIME_MAX)).await?;
        return refuse(format!(
            "{lost} stripes have too few other disks to rebuild {name} from, such as those of {examples:?}: bring disks \
             back (plinth disk list), or restore or delete the objects (plinth repair queue --below 0). If a lock forbids \
             that: plinth disk replace {name} --accept-losses"
        ));
    }
    if !survey.counts.complete {
        return refuse(format!("some object shards don't tell whether {name} is needed: try again"));
    }
    Ok(question.gone.into_iter().collect())
}

/// Says whether nodes may stop at the same time; exits 8 where something would stop with them.
pub(crate) async fn stop_check(operator: &Operator, named: &[String]) -> Result<Report<StopCheck>, Error> {
    let mut look = operator.look_confirmed().await?;
    // An old backup agent prevents narrow stripes, with which writes would go on.
    let (shards, backups) = tokio::join!(operator.shard_stats(&look), operator.backups(&look));
    look.backups = backups;
    let nodes = named.iter().map(|name| find_node(&look.map, name).map(|node| node.node));
    let nodes: BTreeSet<_> = nodes.collect::<Result<_, Error>>()?;
    let collected = look.collected(Some(&shards));
    let mut answer = verdict::stop_together(&collected, &nodes);
    let disks = look.map.disks.iter().filter(|disk| nodes.contains(&disk.node) && collected.disk_serves(disk));
    let disks: BTreeSet<DiskId> = disks.map(|disk| disk.disk).collect();
    // Slots and counters assume the worst of stripes that lack fragments. Their rows know.
    let is_silent = shards.len() < look.map.shards.len();
    let can_rows_tell = !disks.is_empty() && !collected.has_unchecked_recovery();
    if can_rows_tell && (is_silent || answer.stops.iter().any(|(what, _)| *what == "reads")) {
        let survey = without(operator, &look, disks, 0).await;
        if survey.counts.complete {
            answer = verdict::stop_together(&look.collected(None), &nodes);
        } else if is_silent {
            answer.stops.push(("reads", "some object shards don't tell what their stripes lack".into()));
        }
        if let lost @ 1.. = survey.counts.lost {
            let examples = names(operator, &survey, Some(GUARD_TIME_MAX)).await?;
            answer
                .stops
                .push(("reads", format!("{lost} stripes would have too few fragments, such as those of {examples:?}")));
        }
    }
    let is_safe = answer.stops.is_empty();
    let stops: BTreeSet<&str> = answer.stops.iter().map(|(what, _)| *what).collect();
    let list = named.join(", ");
    let together = if named.len() > 1 { " together" } else { "" };
    let now = verdict::judge(&collected);
    let text = match is_safe {
        true if now.reads() && now.writes() && collected.has_unchecked_recovery() => {
            format!(
                "{list} may stop{together}: nothing more stops, but some reads may have stopped already; see plinth status\n"
            )
        }
        true if now.reads() && now.writes() => format!("{list} may stop{together}: reads, writes and service go on\n"),
        true => {
            let stopped = if now.reads() { "writes" } else { "reads" };
            format!(
                "{list} may stop{together}: nothing more stops, but {stopped} have stopped already; see plinth status\n"
            )
        }
        false => format!("{list} must not stop{together}: {}\n", view::reason_text(&answer)),
    };
    let answer = StopCheck { nodes: named.to_vec(), safe_to_stop: is_safe, stops, reason: text.trim_end().into() };
    let exit = if is_safe { Exit::Done } else { Exit::Problem };
    Ok(Report { exit, ..Report::done(answer, text) })
}
