//! Tests of a group's audit records, of operators, and of four eyes.

use super::system::{map, system};
use super::*;
use crate::access::roles;
use crate::audit::acts;
use plinth_protocol::access::*;
use plinth_protocol::audit::*;
use plinth_protocol::iam::Actor;
use plinth_protocol::object::lock::DAY_MS;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

type System = Replica<MemoryStore>;

/// Returns an operator's mutation as the leader puts it into the log.
fn act_of(system: &mut System, person: &str, command: impl Into<Command>) -> Mutation {
    let command = command.into();
    let act = acts::describe(&command, true, &|_| None).unwrap();
    let behalf = Behalf { person: None, reason: Some("why".into()) };
    let details = ActorDetails { request: None, certified: Some(person.into()), behalf, is_operator: true, act };
    Mutation { actor: Some(Actor { details: Some(Box::new(details)), ..Actor::default() }), ..system.mutation(command) }
}

fn run(system: &mut System, person: &str, command: impl Into<Command>) -> Outcome {
    let mutation = act_of(system, person, command);
    system.apply_one(mutation)
}

fn put(name: &str, role: OperatorRole) -> AccessCommand {
    let (key, ends_ms) = ([name.as_bytes()[0]; 32], START_MS + 100 * DAY_MS);
    AccessCommand::PutOperator(OperatorRow {
        name: name.into(),
        role,
        key,
        ends_ms,
        needs_login: false,
        is_revoked: false,
    })
}

/// Returns a cluster with roles, whose officers are `an` and `binh`.
fn with_roles() -> System {
    let mut system = system();
    assert_eq!(run(&mut system, "admin", put("an", OperatorRole::SecurityOfficer)), Outcome::Done);
    assert_refused(run(&mut system, "admin", AccessCommand::EnforceRoles), RefusalKind::Forbidden);
    assert_eq!(run(&mut system, "admin", put("binh", OperatorRole::SecurityOfficer)), Outcome::Done);
    assert_eq!(run(&mut system, "admin", AccessCommand::EnforceRoles), Outcome::Done);
    system
}

fn page(system: &System, after: u64) -> RecordsPage {
    let Reply::AuditRecords(page) = system.query(Query::AuditRecords(after)) else { panic!("no page") };
    page
}

#[test]
fn an_act_has_one_record_however_often_it_is_sent() {
    let mut system = system();
    let mutation = act_of(&mut system, "admin", put("an", OperatorRole::Auditor));
    assert_eq!(system.apply(vec![mutation.clone(), mutation.clone()]), [Outcome::Done, Outcome::Done]);
    assert_eq!(system.apply_one(mutation), Outcome::Done);
    assert_eq!(page(&system, 0).head.number, 1);
}

#[test]
fn an_approval_is_of_another_person_for_one_act_once_and_within_a_day() {
    let (mut system, chi) = (with_roles(), put("chi", OperatorRole::Auditor));
    assert_refused(run(&mut system, "an", chi.clone()), RefusalKind::NeedsApproval);
    assert_refused(run(&mut system, "an", AccessCommand::Approve(1)), RefusalKind::Forbidden);
    assert_refused(run(&mut system, "an", chi.clone()), RefusalKind::NeedsApproval);
    assert_eq!(run(&mut system, "binh", AccessCommand::Approve(1)), Outcome::Done);
    assert_refused(run(&mut system, "an", put("chi", OperatorRole::SecurityOfficer)), RefusalKind::NeedsApproval);
    assert_refused(run(&mut system, "binh", chi.clone()), RefusalKind::NeedsApproval);
    assert!(map(&system).security().operator("chi").is_none());
    assert_eq!(run(&mut system, "an", chi.clone()), Outcome::Done);
    assert_refused(run(&mut system, "an", chi), RefusalKind::NeedsApproval);
    system.now_ms += PROPOSAL_MS + 1;
    assert_refused(run(&mut system, "binh", AccessCommand::Approve(2)), RefusalKind::Forbidden);
}

#[test]
fn a_revoked_name_stays_revoked_and_two_officers_remain() {
    let mut system = with_roles();
    assert_refused(run(&mut system, "an", AccessCommand::RevokeOperator("binh".into())), RefusalKind::Forbidden);
    assert_eq!(run(&mut system, "an", AccessCommand::RevokeOperator("chi".into())), Outcome::Done);
    assert_refused(run(&mut system, "an", put("chi", OperatorRole::Auditor)), RefusalKind::NeedsApproval);
    assert_eq!(run(&mut system, "binh", AccessCommand::Approve(1)), Outcome::Done);
    assert_refused(run(&mut system, "an", put("chi", OperatorRole::Auditor)), RefusalKind::AlreadyExists);
}

/// Plays random commands of the officer `an` while terms end. Returns the first act of two persons that takes effect.
fn act_of_one_person(level: u32, seed: u64) -> Option<AccessCommand> {
    let (mut system, mut rng) = (super::states::system(level, 1), StdRng::seed_from_u64(seed));
    let names = ["an", "binh", "chi", "dung", "giang"];
    let row = |name: &str, role, ends_ms| {
        let key = [name.as_bytes()[0]; 32];
        AccessCommand::PutOperator(OperatorRow {
            name: name.into(),
            role,
            key,
            ends_ms,
            needs_login: false,
            is_revoked: false,
        })
    };
    for (name, role) in
        names.into_iter().zip([[OperatorRole::SecurityOfficer; 3].as_slice(), &[OperatorRole::Emergency]].concat())
    {
        run(&mut system, "admin", row(name, role, START_MS + rng.random_range(1..10) * DAY_MS));
    }
    assert_eq!(run(&mut system, "admin", AccessCommand::EnforceRoles), Outcome::Done);
    for _ in 0..60 {
        system.now_ms += rng.random_range(0..DAY_MS / 3);
        let (name, role) = (*names.choose(&mut rng).unwrap(), *OperatorRole::ALL.choose(&mut rng).unwrap());
        let (command, needs_two) = match rng.random_range(0..5) {
            0 => (AccessCommand::RevokeOperator(name.into()), false),
            1 => (AccessCommand::Approve(rng.random_range(1..10)), true),
            2 => (AccessCommand::Reject(rng.random_range(1..10)), false),
            _ => (row(name, role, system.now_ms + rng.random_range(1..3) * DAY_MS), true),
        };
        let mutation = act_of(&mut system, "an", command.clone());
        let (sender, permitted) = (mutation.actor.clone()?.details?, roles::of_command(&mutation.command));
        let is_admitted = roles::check(map(&system).security(), &sender, permitted, system.now_ms).is_ok();
        if is_admitted && system.apply_one(mutation) == Outcome::Done && needs_two {
            return Some(command);
        }
    }
    None
}

#[test]
fn one_officer_never_reaches_an_act_of_two_persons_although_the_older_rules_allow_it() {
    let (level, first) = (plinth_protocol::cluster::map::Feature::StrictAccess.level(), plinth_tests::seed::seed());
    let search = |level| (0..200).find_map(|number| act_of_one_person(level, first.wrapping_add(number)));
    assert!(matches!(search(level - 1), Some(AccessCommand::PutOperator(_))));
    assert_eq!(search(level), None);
}

#[test]
fn an_approval_ends_when_its_approver_gets_a_narrower_role() {
    let (mut system, dung) = (with_roles(), put("dung", OperatorRole::Auditor));
    let changes = [put("chi", OperatorRole::SecurityOfficer), put("binh", OperatorRole::Auditor)];
    for (id, act) in (1..).zip(changes.iter().chain([&dung])) {
        run(&mut system, "an", act.clone());
        assert_eq!(run(&mut system, "binh", AccessCommand::Approve(id)), Outcome::Done);
    }
    changes.into_iter().for_each(|act| assert_eq!(run(&mut system, "an", act), Outcome::Done));
    assert_refused(run(&mut system, "an", dung), RefusalKind::NeedsApproval);
}

#[test]
fn marks_of_a_stream_never_pass_each_other_and_removed_records_keep_their_numbers() {
    let mut system = with_roles();
    let (head, stream) = (page(&system, 0).head, group_stream(GROUP_SYSTEM));
    let place = |number| StreamPlace { stream: stream.clone(), number };
    assert_refused(system.run(AuditCommand::NoteArchived(place(1)).into()), RefusalKind::Invalid);
    let checkpoint = Checkpoint { stream: stream.clone(), head, line: "{}".into(), closes: false, is_open: false };
    assert_eq!(system.run(AuditCommand::AddCheckpoint(checkpoint).into()), Outcome::Done);
    assert_refused(system.run(AuditCommand::NoteArchived(place(head.number + 1)).into()), RefusalKind::Invalid);
    assert_refused(system.run(AuditCommand::NoteExpired(place(1)).into()), RefusalKind::Invalid);
    assert_eq!(system.run(AuditCommand::NoteArchived(place(head.number)).into()), Outcome::Done);
    assert_eq!(system.query(Query::Checkpoints(place(0))), Reply::Checkpoints(Vec::new()));
    assert_eq!(system.run(AuditCommand::TrimRecords(head.number).into()), Outcome::Changed(4));
    let left = page(&system, 0);
    assert_eq!((left.head, left.trimmed, left.held_bytes, left.lines.len()), (head, head.number, 0, 0));
}

#[test]
fn rows_are_those_of_the_golden_file() {
    let (before, mut system) = (dump(&system().machine.store().view()).unwrap(), with_roles());
    run(&mut system, "an", put("ch\u{ed}", OperatorRole::Auditor));
    run(&mut system, "an", put("chi", OperatorRole::Auditor));
    let checkpoint = Checkpoint {
        stream: group_stream(GROUP_SYSTEM),
        head: page(&system, 0).head,
        line: "{}".into(),
        closes: true,
        is_open: false,
    };
    system.run(AuditCommand::AddCheckpoint(checkpoint).into());
    let mut rows = dump(&system.machine.store().view()).unwrap();
    rows.retain(|row| {
        matches!(row.0, Family::Outbox | Family::Registry | Family::State) && before.iter().all(|old| old.1 != row.1)
    });
    rows.iter().for_each(|(family, key, row)| assert_eq!(crate::check_row(*family, key, row), Ok(())));
    let rows: Vec<_> = rows.into_iter().flat_map(|(_, key, row)| [("key", key), ("row", row)]).collect();
    crate::golden::assert_golden("meta_audit_rows.hex", &rows);
}
