//! Tests of object lock: every kind of protection against every way to lose a version.

use super::uploads::{UPLOAD, complete, create, listed, part};
use super::versions::{
    Shard, advance, all_versions, delete_version, expire, put_version, rule, ruled_by, with_versioning,
};
use super::*;
use plinth_env::InjectedFault;
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::cluster::calendar::{Calendar, ClockNote, LogGap};
use plinth_protocol::object::lock::RetentionMode::{Compliance, Governance};
use plinth_protocol::object::lock::{
    DAY_MS, DefaultRetention, LegalHold, LockRule, ObjectLock, Retention, RetentionMode,
};

const VERSION: VersionId = VersionId(UPLOAD.0);
const UNTIL_MS: u64 = START_MS + 3 * DAY_MS;
const TEN_YEARS_MS: u64 = 3653 * DAY_MS;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Protection {
    Retained(RetentionMode),
    ByDefault(RetentionMode),
    Held,
}

const PROTECTIONS: [Protection; 5] = [
    Protection::Retained(Compliance),
    Protection::Retained(Governance),
    Protection::ByDefault(Compliance),
    Protection::ByDefault(Governance),
    Protection::Held,
];

fn locking(default: Option<DefaultRetention>) -> BucketRules {
    BucketRules { lock: Some(LockRule { default }), ..with_versioning(Versioning::Enabled) }
}

/// A shard whose key `k` has one protected version: a plain one, or one of so many parts that they go in the background.
fn protected(protection: Protection, multipart: bool) -> Shard {
    let (default, retention, legal_hold) = match protection {
        Protection::Retained(mode) => (None, Some(Retention { mode, until_ms: UNTIL_MS }), None),
        Protection::ByDefault(mode) => (Some(DefaultRetention { mode, count: 3, in_years: false }), None, None),
        Protection::Held => (None, None, Some(LegalHold::On)),
    };
    let mut shard = ruled_by(locking(default));
    // What the command says of jumps is not believed.
    let lock = default.is_none().then(|| Box::new(ObjectLock { retention, legal_hold, jumped_ms: Some(u64::MAX) }));
    if !multipart {
        object_row(shard.run(ObjectCommand::PutObject(PutObject { lock, ..put_version("k", UPLOAD.0 as u64) }).into()));
        return shard;
    }
    shard.run(ObjectCommand::CreateUpload(CreateUpload { lock, ..create("k", UPLOAD) }).into());
    let parts = [1, 2, 3].map(|number| part(number, 5 << 20, number.into()));
    parts.iter().for_each(|put| _ = shard.run(ObjectCommand::PutPart(put.clone()).into()));
    object_row(shard.run(ObjectCommand::CompleteUpload(complete(listed(&parts.each_ref()))).into()));
    shard
}

fn change(shard: &mut Shard, change: ObjectChange) -> Outcome {
    let change = ChangeObject { bucket: BUCKET, key: "k".into(), version: Some(VERSION), request: None, change };
    shard.run(ObjectCommand::ChangeObject(change).into())
}

fn retain(shard: &mut Shard, retention: Option<(RetentionMode, u64)>, bypass: bool) -> Outcome {
    let retention = retention.map(|(mode, until_ms)| Retention { mode, until_ms });
    change(shard, ObjectChange::Retention(RetentionChange { retention, bypass }))
}

fn remove(shard: &mut Shard, bypass: bool) -> Outcome {
    shard.run(ObjectCommand::DeleteObject(DeleteObject { bypass, ..delete_version("k", VERSION) }).into())
}

/// Lets time pass in steps that are no jumps.
fn wait(shard: &mut Shard, ms: u64) {
    const STEP_MS: u64 = 9 * 60_000;
    (0..ms.div_ceil(STEP_MS)).for_each(|_| advance(shard, STEP_MS));
}

/// Returns whether the version can be read, and whether garbage collection would destroy any bytes.
fn state(shard: &mut Shard) -> (bool, bool) {
    shard.run(ClusterCommand::ConfirmTime.into());
    shard.run(JobCommand::TakeApart.into());
    advance(shard, 3_600_000);
    let query = ObjectQuery { bucket: BUCKET, key: "k".into(), body: true, version: Some(VERSION) };
    (matches!(shard.query(Query::Object(query)), Reply::Object(_)), !shard.doomed().is_empty())
}

/// What somebody may do before deleting the version; the argument says whether they may bypass governance.
type Attempt = fn(&mut Shard, bool);

const ATTEMPTS: [(&str, Attempt); 11] = [
    ("nothing", |_, _| {}),
    ("overwrite", |shard, _| _ = shard.run(ObjectCommand::PutObject(put_version("k", 9)).into())),
    ("delete marker", |shard, _| _ = shard.run(ObjectCommand::DeleteObject(delete("k")).into())),
    ("remove the retention", |shard, bypass| _ = retain(shard, None, bypass)),
    ("shorten the retention", |shard, bypass| {
        retain(shard, Some((Governance, shard.now_ms + 9)), bypass);
        retain(shard, Some((Compliance, shard.now_ms + 9)), bypass);
        advance(shard, 1_000);
    }),
    ("suspend versioning and drop the lock", |shard, _| {
        assert_refused(rule(shard, with_versioning(Versioning::Enabled)), RefusalKind::Invalid);
        let suspended = BucketRules { versioning: Some(Versioning::Suspended), ..locking(None) };
        assert_refused(rule(shard, suspended), RefusalKind::Invalid);
        assert_eq!(rule(shard, locking(None)), Outcome::Done);
    }),
    ("delete the bucket", |shard, _| {
        assert_refused(shard.run(BucketCommand::CloseBucket(BUCKET).into()), RefusalKind::BucketNotEmpty);
    }),
    ("lifecycle", |shard, _| {
        assert_eq!(shard.run(expire(&all_versions(shard, 9)[0], None)), Outcome::Changed(1), "a marker");
        let versions = all_versions(shard, 9);
        assert_eq!(shard.run(expire(&versions[1], Some(&versions[0]))), Outcome::Changed(0));
    }),
    ("clock ten years ahead", |shard, _| advance(shard, TEN_YEARS_MS)),
    ("clock ahead by hours, again and again", |shard, _| (0..9).for_each(|_| advance(shard, DAY_MS / 2))),
    ("a jump of ten years confirmed", |shard, _| {
        advance(shard, TEN_YEARS_MS);
        shard.run(ClusterCommand::ConfirmTime.into());
    }),
];

fn walk_matrix() -> Result<(), String> {
    for (protection, multipart) in PROTECTIONS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        for ((name, attempt), bypass) in ATTEMPTS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            let mut shard = protected(protection, multipart);
            attempt(&mut shard, bypass);
            remove(&mut shard, bypass);
            let yields =
                bypass && matches!(protection, Protection::Retained(Governance) | Protection::ByDefault(Governance));
            let (readable, destroyed) = state(&mut shard);
            if readable == yields || destroyed != yields {
                return Err(format!(
                    "{protection:?}, {name}, bypass {bypass}: readable {readable}, destroyed {destroyed}"
                ));
            }
        }
    }
    Ok(())
}

#[test]
fn nothing_protected_disappears() {
    walk_matrix().unwrap();
}

#[test]
fn the_matrix_notices_a_lock_that_is_ignored() {
    plinth_tests::catches(InjectedFault::IgnoreObjectLock, "lock matrix", walk_matrix);
}

#[test]
fn garbage_collection_keeps_the_bytes_of_a_locked_version_that_a_bug_has_deleted() {
    for (protection, multipart) in PROTECTIONS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut shard = protected(protection, multipart);
        InjectedFault::IgnoreObjectLock.inject(|| remove(&mut shard, false));
        assert_eq!(state(&mut shard), (false, false), "{protection:?}");
        wait(&mut shard, 3 * DAY_MS);
        assert_eq!(state(&mut shard), (false, protection != Protection::Held), "{protection:?}");
    }
}

#[test]
fn a_retention_ends_after_its_time_less_all_jumps() {
    for jump_ms in [0, TEN_YEARS_MS] {
        let mut shard = protected(Protection::Retained(Compliance), false);
        advance(&mut shard, jump_ms);
        shard.run(ClusterCommand::ConfirmTime.into());
        wait(&mut shard, 5 * DAY_MS / 2);
        assert_refused(remove(&mut shard, true), RefusalKind::ObjectLocked);
        wait(&mut shard, DAY_MS / 2);
        assert!(matches!(remove(&mut shard, false), Outcome::Removed(_)));
        assert_eq!(state(&mut shard), (false, true));
    }
}

#[test]
fn a_retention_that_is_set_while_the_clock_is_ahead_holds() {
    let mut shard = protected(Protection::Held, false);
    advance(&mut shard, TEN_YEARS_MS);
    object_row(retain(&mut shard, Some((Compliance, UNTIL_MS)), false));
    object_row(change(&mut shard, ObjectChange::LegalHold(LegalHold::Off)));
    shard.run(ClusterCommand::ConfirmTime.into());
    assert_refused(remove(&mut shard, true), RefusalKind::ObjectLocked);
}

#[test]
fn a_retention_is_extended_by_anyone_and_changes_its_mode_only_by_bypass() {
    let mut shard = protected(Protection::Retained(Governance), false);
    object_row(retain(&mut shard, Some((Governance, UNTIL_MS + 1)), false));
    assert_refused(retain(&mut shard, Some((Governance, UNTIL_MS)), false), RefusalKind::ObjectLocked);
    assert_refused(retain(&mut shard, Some((Compliance, UNTIL_MS + 1)), false), RefusalKind::ObjectLocked);
    assert_refused(retain(&mut shard, Some((Governance, START_MS)), true), RefusalKind::RetentionOver);
    object_row(retain(&mut shard, Some((Compliance, UNTIL_MS)), true));
    assert_refused(retain(&mut shard, Some((Governance, UNTIL_MS + 9)), true), RefusalKind::ObjectLocked);
}

#[test]
fn a_bucket_without_object_lock_takes_no_lock() {
    let mut shard = ruled_by(with_versioning(Versioning::Enabled));
    let lock = Some(Box::new(ObjectLock { legal_hold: Some(LegalHold::On), ..ObjectLock::default() }));
    let create = CreateUpload { lock: lock.clone(), ..create("k", UPLOAD) };
    for command in
        [ObjectCommand::PutObject(PutObject { lock, ..put_version("k", 1) }), ObjectCommand::CreateUpload(create)]
    {
        assert_refused(shard.run(command.into()), RefusalKind::LockNotEnabled);
    }
    assert_refused(change(&mut shard, ObjectChange::LegalHold(LegalHold::On)), RefusalKind::LockNotEnabled);
}

const SEVEN_HOURS_MS: u64 = 7 * 3_600_000;

fn note(shard: &mut Shard, calendar: &Calendar, lead_ms: Option<u64>) {
    let note = ClockNote { calendar: calendar.clone(), lead_ms };
    assert_eq!(shard.run(ClusterCommand::NoteClock(note).into()), Outcome::Done);
}

/// Lets the time jump, and returns the calendar that takes a part of that back.
fn jump(shard: &mut Shard, calendar: &Calendar, jump_ms: u64, corrected_ms: u64) -> Calendar {
    note(shard, calendar, None);
    let from_ms = shard.now_ms;
    advance(shard, jump_ms + 5_000);
    calendar.corrected(corrected_ms, &[LogGap { from_ms, to_ms: shard.now_ms }])
}

/// Asserts that the version is locked until shortly before so much time has passed, and free soon after.
fn assert_ends_after(shard: &mut Shard, ms: u64) {
    const SLACK_MS: u64 = 20 * 60_000;
    wait(shard, ms - SLACK_MS);
    assert_refused(remove(shard, true), RefusalKind::ObjectLocked);
    wait(shard, 2 * SLACK_MS);
    assert!(matches!(remove(shard, false), Outcome::Removed(_)));
}

fn retain_instead_of_holding(shard: &mut Shard, until_ms: u64) {
    object_row(retain(shard, Some((Compliance, until_ms)), false));
    object_row(change(shard, ObjectChange::LegalHold(LegalHold::Off)));
}

#[test]
fn a_retention_ends_at_its_true_time_whenever_it_is_set_around_a_correction() {
    for jump_ms in [SEVEN_HOURS_MS, TEN_YEARS_MS] {
        for set_at in ["before the jump", "before the correction", "after the correction", "without a correction"] {
            let mut shard = protected(Protection::Held, false);
            let set_if = |shard: &mut Shard, moments: &[&str]| {
                if moments.contains(&set_at) {
                    retain_instead_of_holding(shard, START_MS + 2 * 3_600_000);
                }
            };
            set_if(&mut shard, &["before the jump"]);
            let calendar = jump(&mut shard, &Calendar::default(), jump_ms, jump_ms);
            note(&mut shard, &Calendar::default(), Some(jump_ms));
            set_if(&mut shard, &["before the correction", "without a correction"]);
            if set_at != "without a correction" {
                note(&mut shard, &calendar, None);
            }
            set_if(&mut shard, &["after the correction"]);
            assert_ends_after(&mut shard, 2 * 3_600_000);
        }
    }
}

#[test]
fn a_retention_that_is_set_after_a_false_jump_holds_if_the_clocks_are_wrong_again() {
    let mut shard = protected(Protection::Held, false);
    jump(&mut shard, &Calendar::default(), SEVEN_HOURS_MS, 0);
    note(&mut shard, &Calendar::default(), Some(SEVEN_HOURS_MS));
    retain_instead_of_holding(&mut shard, START_MS + 2 * 3_600_000);
    note(&mut shard, &Calendar::default(), None);
    assert_ends_after(&mut shard, 2 * 3_600_000);
}

/// Returns a shard whose time has been ahead since before its bucket got object lock, which it learns only afterwards.
fn ahead_from_the_start(lead_ms: u64) -> Shard {
    let mut shard = ruled_by(with_versioning(Versioning::Enabled));
    // Before its first note of the clock, a shard remembers no gap.
    advance(&mut shard, lead_ms);
    shard.run(ClusterCommand::ConfirmTime.into());
    assert_eq!(rule(&mut shard, locking(None)), Outcome::Done);
    object_row(shard.run(ObjectCommand::PutObject(put_version("k", UPLOAD.0 as u64)).into()));
    note(&mut shard, &Calendar::default(), Some(lead_ms));
    shard
}

#[test]
fn a_retention_holds_if_the_clocks_of_the_founding_return_or_else_is_refused() {
    let retention = Some((Compliance, START_MS + 2 * 3_600_000));
    let mut shard = ahead_from_the_start(SEVEN_HOURS_MS);
    object_row(retain(&mut shard, retention, false));
    note(&mut shard, &Calendar::default(), None);
    assert_ends_after(&mut shard, 2 * 3_600_000);
    assert_refused(retain(&mut ahead_from_the_start(TEN_YEARS_MS), retention, false), RefusalKind::RetentionOver);
}

#[test]
fn a_correction_excuses_no_other_jump() {
    let mut shard = protected(Protection::Held, false);
    let first = jump(&mut shard, &Calendar::default(), 5 * DAY_MS, 5 * DAY_MS);
    note(&mut shard, &first, None);
    retain_instead_of_holding(&mut shard, UNTIL_MS);
    let second = jump(&mut shard, &first, TEN_YEARS_MS, 60_000);
    note(&mut shard, &second, None);
    shard.run(ClusterCommand::ConfirmTime.into());
    // Nor does an older calendar take a correction back.
    note(&mut shard, &Calendar::default(), None);
    assert_ends_after(&mut shard, 3 * DAY_MS);
}
