//! The part of the oracle of restores that restores into the running cluster. It runs last, when nothing else changes the
//! buckets, so it compares what it reads before and after.

use super::erasure::Forbidden;
use super::{data, restores};
use crate::agents::{Agents, Coverage};
use crate::clients::Writer;
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::names::{KEPT, PLAIN, is_ballast};
use crate::objects::Seen;
use crate::plan::ACTIVE;
use crate::s3::Request;
use crate::scene::Scene;
use crate::shadow::key::{CLOCK_SLACK_MS, Content, Stack, current};
use crate::shadow::{Bucket, Entry, Kind};
use plinth_backup::pull::PullOptions;
use plinth_backup::replay::Keys;
use plinth_backup::repository::Repository;
use plinth_backup::restore::{RestoreError, RestoreRequest, Scope, When};
use plinth_node::certificates::membership::grant_id;
use plinth_protocol::meta::{ObjectQuery, Query, Reply};
use plinth_protocol::{FailureKind, RequestId, Role};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// How often it looks whether a restore has begun.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// How long the query for an object's row may take.
const ROW_TIME_MAX: Duration = Duration::from_secs(10);

/// Most buckets that are restored beside themselves.
const BESIDE_MAX: usize = 4;

/// About how many seconds a restore takes that lifecycle jobs shall meet, and its lowest rate.
const SLOW_RESTORE_S: u64 = 6;
const BYTES_PER_S_MIN: u64 = 1_000;

/// How often a restore is resumed whose writer was fenced.
const RESUMPTIONS_MAX: usize = 4;

/// A key, and its versions before the restore.
struct Before {
    entry: Rc<Entry>,
    seen: Vec<Seen>,
    /// Whether the restore must leave it alone.
    must_stay: bool,
}

fn top(seen: &[Seen]) -> Option<Content> {
    seen.last()?.content
}

/// Reads the keys of a bucket that nothing but a restore can change.
async fn read(scene: &Scene, bucket: &Bucket, prefix: &str) -> Vec<Before> {
    let is_steady = |it: &Rc<Entry>| !is_ballast(&it.key) && !it.key.starts_with("tmp/") && !it.is_given_up.get();
    let mut all = Vec::new();
    for entry in bucket.entries("").into_iter().filter(is_steady) {
        if let Ok(seen) = scene.site.fetch(&entry.bucket, &entry.key, entry.is_versioned).await {
            all.push(Before { must_stay: !entry.key.starts_with(prefix), entry, seen });
        }
    }
    all
}

fn request(bucket: &Bucket, prefix: &str) -> RestoreRequest {
    let keys = (!prefix.is_empty()).then(|| Keys { prefix: prefix.into(), is_exact: false });
    let scope = Scope::Bucket { name: bucket.name.clone(), keys, new_name: None, new_owner: None };
    RestoreRequest { confirm: Some(bucket.name.clone()), ..RestoreRequest::new(scope) }
}

/// Runs a restore to its end. Returns whether that has succeeded.
async fn finish(scene: &Scene, repositories: &[Repository], request: &RestoreRequest) -> bool {
    let mut restored = restores::restore(&scene.site, repositories, request).await;
    for _ in 0..RESUMPTIONS_MAX {
        // A run fences writers after seconds, so a slow restore outlives its writer id. A real one renews that in time.
        if matches!(&restored, Err(RestoreError::Failed(failure)) if failure.kind == FailureKind::Fenced) {
            restored = restores::restore(&scene.site, repositories, request).await;
        }
    }
    match restored {
        Ok(lost) if lost.is_empty() || scene.has_had_disaster() => return lost.is_empty(),
        Ok(lost) if lost.iter().all(|line| line.contains("--backup") || scene.excuse_struck_stripe(line)) => {}
        Ok(lost) => scene.find(Oracle::Restores, format!("the backups have lost {lost:?}")),
        // The status has warned of that, if the disks were fuller than the advice leaves them.
        Err(RestoreError::Failed(failure)) if failure.kind == FailureKind::Full => {}
        Err(error) => scene.find(Oracle::Restores, format!("the restore of {:?} fails: {error}", request.scope)),
    }
    false
}

/// Restores a drawn time over a drawn bucket, and then undoes deletions or a wrong lifecycle rule.
pub(crate) async fn restore(scene: &Scene, agents: &Agents, dice: &Dice, coverage: &Coverage, erased: &Forbidden) {
    let is_source = |it: &Rc<Bucket>| it.kind != Kind::Snapshot && (it.kind != Kind::Clone || it.source.is_some());
    let sources = Vec::from_iter(scene.shadow.open().into_iter().filter(is_source));
    let kept = sources.iter().find(|it| it.name == KEPT && dice.one_in(2)).cloned();
    let Some(bucket) = kept.or_else(|| dice.choose(&sources)) else { return };
    trespass(scene, dice, coverage).await;
    let others = sources.iter().filter(|it| it.source.is_some() || dice.one_in(2));
    for (source, number) in others.zip(0..BESIDE_MAX) {
        restore_beside(scene, dice, coverage, source, &format!("last-{number}")).await;
    }
    let has_people = !bucket.entries("people/").is_empty();
    let prefix = dice.pick(if bucket.name == PLAIN { ["k/", "people/"] } else { ["", "k/"] });
    let prefix = if prefix == "people/" && !has_people { "k/" } else { prefix };
    if let Some((at_ms, repositories)) = draw_time(scene, dice, coverage, &bucket) {
        let request =
            RestoreRequest { when: restores::at(at_ms), keeps_new: dice.one_in(3), ..request(&bucket, prefix) };
        let keys = read(scene, &bucket, prefix).await;
        roll_back(scene, dice, &repositories, &request, at_ms, keys).await;
        for banned in erased.iter().filter(|banned| banned.entry.bucket == bucket.name) {
            if banned.is_yielded(&scene.site).await {
                scene.find(
                    Oracle::Erasure,
                    format!("a restore over its bucket yields the erased {}", banned.entry.path()),
                );
            }
        }
        let derived = scene.shadow.open().into_iter().filter(|it| it.source.as_ref() == Some(&bucket.name));
        let entries = derived.flat_map(|it| it.entries("")).filter(|entry| !entry.is_given_up.get());
        data::demand(scene, entries.collect(), Oracle::Restores, "only its source was restored").await;
    }
    match (agents.all().len(), dice.one_in(2)) {
        (1, true) => undelete(scene, agents, &bucket).await,
        (1, false) => undo_wrong_rule(scene, agents, &bucket).await,
        _ => {}
    }
}

/// Draws a time to which a bucket can be restored, and returns the repositories for it too.
fn draw_time(scene: &Scene, dice: &Dice, coverage: &Coverage, bucket: &Bucket) -> Option<(u64, Vec<Repository>)> {
    let from_ms = coverage.earliest_ms()?.max(bucket.made_ms.get().1) + CLOCK_SLACK_MS;
    let until_ms = dice.pick([from_ms + ACTIVE.as_millis() as u64, scene.now_ms()]).max(from_ms + 1);
    let at_ms = coverage.latest_ms(dice.within(from_ms..until_ms)).filter(|it| *it >= from_ms)?;
    let id = scene.logs.applied().bucket_id(bucket.source.as_ref().unwrap_or(&bucket.name))?;
    Some((at_ms, coverage.at(at_ms, |shards| shards.meets(id))))
}

/// Restores the keys that clients change into a new bucket. That is cheap, so it samples more times than new clusters can.
async fn restore_beside(scene: &Scene, dice: &Dice, coverage: &Coverage, source: &Bucket, name: &str) {
    let Some((at_ms, repositories)) = draw_time(scene, dice, coverage, source) else { return };
    let keys = Some(Keys { prefix: "k/".into(), is_exact: false });
    let scope = Scope::Bucket { name: source.name.clone(), keys, new_name: Some(name.into()), new_owner: None };
    if finish(scene, &repositories, &RestoreRequest { when: restores::at(at_ms), ..RestoreRequest::new(scope) }).await {
        for entry in source.entries("k/") {
            restores::judge_key(scene, scene.site.fetch(name, &entry.key, entry.is_versioned).await, &entry, at_ms);
        }
    }
}

/// Tries restores that must be refused: of a cluster into one that is in use, and of a time that no backup has.
async fn trespass(scene: &Scene, dice: &Dice, coverage: &Coverage) {
    let Some((from_ms, to_ms)) = coverage.earliest_ms().zip(coverage.latest_ms(u64::MAX)) else { return };
    let at_ms = dice.within(from_ms - 2 * CLOCK_SLACK_MS..scene.now_ms());
    let has_time = |time_ms| !coverage.at(time_ms, |_| true).is_empty();
    let scope = match (at_ms - 1..=at_ms + 1).any(has_time) {
        true => Scope::Cluster { is_beside: true },
        false => {
            let keys = Some(Keys { prefix: "k/".into(), is_exact: false });
            Scope::Bucket { name: PLAIN.into(), keys, new_name: Some("uncovered".into()), new_owner: None }
        }
    };
    let request = RestoreRequest { when: restores::at(at_ms), ..RestoreRequest::new(scope) };
    let repositories = coverage.at(if has_time(at_ms) { at_ms } else { to_ms }, |_| true);
    if restores::restore(&scene.site, &repositories, &request).await.is_ok() {
        scene.find(Oracle::Restores, format!("{:?} is restored to {:.3} s", request.scope, scene.seconds(at_ms)));
    }
}

async fn roll_back(
    scene: &Scene,
    dice: &Dice,
    repositories: &[Repository],
    request: &RestoreRequest,
    at_ms: u64,
    mut keys: Vec<Before>,
) {
    let unconfirmed = RestoreRequest { confirm: None, ..request.clone() };
    if dice.one_in(3) && restores::restore(&scene.site, repositories, &unconfirmed).await.is_ok() {
        return scene.find(Oracle::Restores, format!("{:?} is restored over without a confirmation", request.scope));
    }
    let mut amended = Vec::new();
    let mut without_rules = None;
    if repositories.len() == 1 && dice.one_in(2) && is_interrupted(scene, dice, repositories, request).await {
        // What clients write before it is resumed must stay.
        for key in keys.iter_mut().filter(|it| it.entry.erased_ms.get().is_none() && dice.one_in(2)) {
            let entry = &key.entry;
            let writer = Writer { scene, dice, entry };
            if writer.put(writer.draw_size()).await.is_done() {
                let seen = scene.site.fetch(&entry.bucket, &entry.key, entry.is_versioned).await;
                (key.seen, key.must_stay) = (seen.unwrap_or_default(), true);
            }
        }
        amended = Amended::make(scene, keys.iter().filter(|_| dice.one_in(2))).await;
        if let Some(bucket) = request.confirm.as_ref().filter(|_| dice.one_in(2)) {
            let rules = format!("/{bucket}?lifecycle");
            without_rules = scene.site.s3(&Request::new("DELETE", &rules)).await.is_done().then_some(rules);
        }
    }
    if finish(scene, repositories, request).await {
        compare(scene, request, at_ms, keys).await;
        for object in amended {
            object.judge(scene).await;
        }
        if let Some(rules) = without_rules
            && scene.site.s3(&Request::new("GET", &rules)).await.is_done()
        {
            scene.find(Oracle::Restores, format!("a restore has undone the newer deletion of {rules}"));
        }
    }
}

/// An object that has got another tag during a restore.
struct Amended {
    entry: Rc<Entry>,
    /// The request that has written it. Headers don't tell: a recovery to a time writes a new version with the same ones.
    write: RequestId,
}

impl Amended {
    const VALUE: &str = "during-the-restore";

    async fn make(scene: &Scene, keys: impl Iterator<Item = &Before>) -> Vec<Amended> {
        let tags =
            format!("<Tagging><TagSet><Tag><Key>drawn</Key><Value>{}</Value></Tag></TagSet></Tagging>", Self::VALUE);
        let mut all = Vec::new();
        for entry in keys.map(|key| key.entry.clone()) {
            let Some(write) = Amended::write_of(scene, &entry).await else { continue };
            let put = Request::new("PUT", format!("/{}?tagging", entry.path())).body(tags.clone()).with_md5();
            all.extend(scene.site.s3(&put).await.is_done().then_some(Amended { entry, write }));
        }
        all
    }

    async fn write_of(scene: &Scene, entry: &Entry) -> Option<RequestId> {
        // An operator may not read the rows of objects.
        let client = scene.site.connect(grant_id(restores::RESTORER), Role::Restore).await.ok()?;
        let bucket = client.bucket_now(&entry.bucket).await.ok()??.bucket;
        let query = Query::Object(ObjectQuery { bucket, key: entry.key.clone(), body: false, version: None });
        match client.query(client.group_of(bucket, &entry.key), query, Instant::now() + ROW_TIME_MAX).await {
            Ok(Reply::Object(view)) => Some(view.row.request),
            _ => None,
        }
    }

    /// Demands the tag, unless the restore has replaced the object by another write.
    async fn judge(self, scene: &Scene) {
        let path = self.entry.path();
        let tags = scene.site.s3(&Request::new("GET", format!("/{path}?tagging"))).await;
        let is_same = Amended::write_of(scene, &self.entry).await == Some(self.write);
        scene.site.trace.note(format_args!("the tagged {path} is the same write: {is_same}"));
        if is_same && tags.is_done() && !tags.text().contains(Self::VALUE) {
            scene.find(Oracle::Restores, format!("a restore has undone the newer tags of {path}"));
        }
    }
}

/// Judges what a restore has made of some keys.
async fn compare(scene: &Scene, request: &RestoreRequest, at_ms: u64, keys: Vec<Before>) {
    for key in keys {
        let entry = &key.entry;
        let flaw = match scene.site.fetch(&entry.bucket, &entry.key, entry.is_versioned).await {
            Ok(after) => flaw(scene, &key, &after, request, at_ms).map(|flaw| format!("{flaw}: {after:?}")),
            Err(answer) => Some(format!("gets {}", answer.summary())),
        };
        if let Some(flaw) = flaw.filter(|_| !data::excuse_loss(scene, entry)) {
            let text = format!("restored in place to {:.3} s, {} {flaw}", scene.seconds(at_ms), entry.path());
            scene.find(Oracle::Restores, text);
        }
    }
}

/// Returns once the cluster has recorded more restores than so many.
async fn await_restore(scene: &Scene, before: u64) {
    while scene.logs.applied().restores == before {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Begins a restore, and kills it soon after the cluster has recorded it or its announcement. Returns whether it was unfinished then.
async fn is_interrupted(scene: &Scene, dice: &Dice, repositories: &[Repository], request: &RestoreRequest) -> bool {
    let counts_announcements = dice.one_in(2);
    let recorded = || {
        let applied = scene.logs.applied();
        applied.restores + if counts_announcements { applied.announcements } else { 0 }
    };
    let before = recorded();
    let begun = async {
        while recorded() == before {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        tokio::time::sleep(Duration::from_millis(dice.below(40))).await;
    };
    tokio::select! {
        biased;
        () = begun => true,
        _ = restores::restore(&scene.site, repositories, request) => false,
    }
}

/// Says what is wrong with the versions that a key has after a restore.
fn flaw(scene: &Scene, key: &Before, after: &[Seen], request: &RestoreRequest, at_ms: u64) -> Option<&'static str> {
    let Before { entry, seen, must_stay } = key;
    if entry.is_versioned && !seen.iter().all(|version| after.contains(version)) {
        return Some("has lost a version");
    }
    if *must_stay {
        return (top(after) != top(seen)).then_some("has changed, although it was to stay");
    }
    let stacks = entry.history.borrow_mut().stacks_at(at_ms, scene.now_ms());
    let wanted = |then: Option<Content>| if request.keeps_new { then.or(top(seen)) } else { then };
    let is_restored = stacks.iter().any(|stack| wanted(current(stack)) == top(after));
    let has_all = |stack: &Stack| {
        let is_left_alone =
            request.keeps_new && current(stack).is_none() && top(seen).is_some() && top(after) == top(seen);
        is_left_alone
            || stack.iter().all(|old| old.content.is_none() || after.iter().any(|it| it.content == old.content))
    };
    let has_snapshots = scene.shadow.all().iter().any(|it| it.source.as_ref() == Some(&entry.bucket));
    let is_restored = is_restored && (!entry.is_versioned || has_snapshots || stacks.iter().any(has_all));
    let is_erased = !is_restored && entry.erased_ms.get().is_some();
    if is_erased {
        scene.excuse(crate::findings::Exemption::ErasedSince, &entry.path());
    }
    (!is_restored && !is_erased).then_some("is not what it was then")
}

/// Returns the keys that clients change and that have an object, unless some key can't be read.
async fn present_keys(scene: &Scene, bucket: &Bucket) -> Option<Vec<Before>> {
    let mut keys = read(scene, bucket, "k/").await;
    keys.retain(|key| !key.must_stay);
    let is_readable = keys.len() == bucket.entries("k/").len();
    keys.retain(|key| top(&key.seen).is_some());
    (is_readable && !keys.is_empty()).then_some(keys)
}

/// Demands that each key has the object again that it had before.
async fn demand_back(scene: &Scene, keys: Vec<Before>, undone: &str) {
    for Before { entry, seen, .. } in keys {
        let after = scene.site.fetch(&entry.bucket, &entry.key, false).await.unwrap_or_default();
        if top(&after) != top(&seen) {
            scene.find(Oracle::Restores, format!("a restore has not undone {undone} of {}", entry.path()));
        }
    }
}

/// Deletes some keys, backs up, and restores without a time. That must bring each of them back.
async fn undelete(scene: &Scene, agents: &Agents, bucket: &Bucket) {
    let Some(keys) = present_keys(scene, bucket).await else { return };
    agents.back_up_all(scene, PullOptions::default()).await;
    for Before { entry, .. } in &keys {
        scene.site.s3_insisting(&Request::new("DELETE", format!("/{}", entry.path()))).await;
    }
    agents.back_up_all(scene, PullOptions::default()).await;
    if finish(scene, &agents.fork(0).await, &request(bucket, "k/")).await {
        demand_back(scene, keys, "the deletion").await;
    }
}

/// Backs up, deletes all keys but one, and gives the bucket a rule that expires that too. Lifecycle jobs run while a slow restore
/// brings the deleted keys back, and afterwards all must be there.
async fn undo_wrong_rule(scene: &Scene, agents: &Agents, bucket: &Bucket) {
    let Some(keys) = present_keys(scene, bucket).await else { return };
    agents.back_up_all(scene, PullOptions::default()).await;
    let repositories = agents.fork(0).await;
    let mut deleted_bytes = 0;
    for Before { entry, seen, .. } in &keys[1..] {
        scene.site.s3_insisting(&Request::new("DELETE", format!("/{}", entry.path()))).await;
        deleted_bytes += top(seen).map_or(0, |content| content.bytes);
    }
    let rule = "<Status>Enabled</Status><Filter><Prefix>k/</Prefix></Filter><Expiration><Days>1</Days></Expiration>";
    let rules = format!("<LifecycleConfiguration><Rule><ID>wrong</ID>{rule}</Rule></LifecycleConfiguration>");
    scene.site.s3(&Request::new("PUT", format!("/{}?lifecycle", bucket.name)).body(rules).with_md5()).await;
    let bytes_per_s = Some((deleted_bytes / SLOW_RESTORE_S).max(BYTES_PER_S_MIN));
    let request = RestoreRequest { when: When::Latest, bytes_per_s, reads_first: false, ..request(bucket, "") };
    let before = scene.logs.applied().restores;
    let expire = async {
        await_restore(scene, before).await;
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let _ = scene.site.plinth("job start lifecycle").await;
        }
    };
    let is_done = tokio::select! {
        biased;
        is_done = finish(scene, &repositories, &request) => is_done,
        _ = expire => false,
    };
    if is_done {
        demand_back(scene, keys, "the expiry").await;
    }
}
