//! Stateless validation of a mutation before the leader proposes it, which keeps malformed commands out of the log.
//! Apply checks its own preconditions again, since an entry may come from an older leader, and never trusts a size.

use super::commands::rule;
use crate::object::discards::TAKE_APART_ROWS_MAX;
use plinth_protocol::access::{self, AccessCommand, is_operator_name};
use plinth_protocol::audit::{AuditCommand, CHECKPOINT_BYTES_MAX, Checkpoint, Writer};
use plinth_protocol::bucket::quotas::QUOTA_BUCKETS_MAX;
use plinth_protocol::bucket::snapshots::STEP_KEYS_MAX;
use plinth_protocol::bucket::{
    BucketChange, DOCUMENT_BYTES_MAX, DOCUMENT_ID_BYTES_MAX, DOCUMENTS_MAX, DocumentKind, NAMED_DOCUMENT_BYTES_MAX,
};
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, GROUP_MOVES_MAX, PlacementGroup};
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::iam::secrets::NEW_SECRETS_MAX;
use plinth_protocol::iam::{ACTOR_BYTES_MAX, Acl, ENTITY_BYTES_MAX, ENTITY_NAME_BYTES_MAX};
use plinth_protocol::keys::destruction::SHRED_BUCKETS_MAX;
use plinth_protocol::keys::rotation::ENVELOPES_MAX;
use plinth_protocol::meta::are_token_names;
use plinth_protocol::meta::{
    ADDRESS_BYTES_MAX, BucketCommand, CONDEMNED_AT_A_TIME_MAX, ChangePlacement, ClusterCommand, Command,
    CompleteUpload, Condemn, CopyStep, CreateBucket, ErasureCommand, FILL_INS_MAX, FINISHED_DELETES_MAX, FilledIn,
    Founding, IMPORTS_MAX, IamCommand, ImportCommand, ImportedVersion, JOB_CURSOR_BYTES_MAX, JOB_TEXT_BYTES_MAX,
    JobCommand, KeyCommand, LEAVING_DISKS_MAX, MOVED_GROUPS_MAX, Mutation, OPERATOR_NAME_BYTES_MAX, ObjectChange,
    ObjectCommand, REASON_BYTES_MAX, RESTORE_TEXT_BYTES_MAX, RESTRICTION_MS_MAX, RegisterNode, RenameStep, STEPS_MAX,
    SetDiskState, Step,
};
use plinth_protocol::object::KEY_BYTES_MAX;
use plinth_protocol::object::versions::EXPIRIES_MAX;
use plinth_protocol::object::{
    ACL_BYTES_MAX, ACL_GRANTS_MAX, Body, Compression, INITIATOR_BYTES_MAX, OBJECT_TAGS_MAX, PART_NUMBER_MAX, PartRow,
    TAG_BYTES_MAX, Tags, check_key,
};
use plinth_protocol::packs::{PACKS, PackCommand};
use plinth_protocol::repair::damage::WriteOff;
use plinth_protocol::replication::{COPIES_MAX, ChangeCopies, CopyChange, Replica};
use plinth_protocol::stripe::{Code, Owner, WIDTH_MAX};
use plinth_protocol::usage::USAGE_LINES_MAX;
use plinth_protocol::wire::{Wire, WireError};
use plinth_protocol::{Failure, FailureKind, GroupId};

/// Largest disk in bytes: a sum over all disks of a cluster stays far below 2^64.
const DISK_BYTES_MAX: u64 = 1 << 52;
/// Ids, epochs and incarnations that are counted up stay below this: a cluster gets nowhere near it
/// by counting, so that a larger one is not one of ours.
const COUNT_MAX: u64 = 1 << 48;
/// Most changes of its configuration that a bucket is created with.
const FIRST_CHANGES_MAX: usize = 8;
/// Bytes of the key of a row that maintenance names.
const ROW_KEY_BYTES_MAX: usize = 64;

/// Most row operations that one entry's mutations may take together, as [`row_operations`] estimates them; with what
/// they displace (`object/discards.rs`) at most 25,000, some 50 ms of apply. A mutation that takes more has an entry of
/// its own.
pub const ENTRY_ROWS_MAX: usize = 15_000;

/// The rows that any command may change.
const EACH: usize = 10;

/// Returns about how many rows applying a command reads and writes, beyond what it displaces: that is bounded in apply,
/// where it is known.
pub fn row_operations(command: &Command) -> usize {
    let of_stripes = |body: &Body| match body {
        // Each has an entry in the index, and a further row if it lacks fragments.
        Body::Stripes(stripes) => stripes.len() + stripes.iter().filter(|stripe| stripe.missing.is_some()).count(),
        _ => 0,
    };
    const UNLISTED_PARTS_USUAL: usize = 1_000;
    match command {
        Command::Object(ObjectCommand::PutObject(put)) => EACH + of_stripes(&put.body.body),
        Command::Object(ObjectCommand::PutPart(put)) => EACH + 2 * of_stripes(&put.part.body),
        Command::Import(ImportCommand::ImportPart(import)) => EACH + 2 * of_stripes(&import.part.body),
        Command::Import(ImportCommand::Import(import)) => {
            let rows = |body: &Body| if let Body::Parts(spans) = body { spans.len() } else { of_stripes(body) };
            import.versions.iter().map(|it| 2 * EACH + it.body.as_ref().map_or(0, |body| rows(&body.body))).sum()
        }
        Command::Import(ImportCommand::ImportTombstones(import)) => EACH + 3 * import.tombstones.len(),
        Command::Import(ImportCommand::ReplaceLost(repack)) | Command::Job(JobCommand::Repack(repack)) => {
            EACH + 6 * repack.old.len()
        }
        Command::Job(JobCommand::Reseal(reseal)) => EACH + 6 * reseal.content.body.stripes().len(),
        // More parts may be there than are listed: those are passed over.
        Command::Object(ObjectCommand::CompleteUpload(complete)) => EACH + UNLISTED_PARTS_USUAL + complete.parts.len(),
        Command::Object(ObjectCommand::AppendObject(append)) => {
            2 * EACH
                + usize::from(append.number)
                + append.head.iter().chain([&append.part]).map(|part| of_stripes(&part.body)).sum::<usize>()
        }
        Command::Object(ObjectCommand::Transact(transaction)) => match &transaction.steps[..] {
            [Step::Rename(_) | Step::Delete(_)] => 2 * EACH,
            // It copies the changes of its entry, which is cheap only in an entry of its own.
            _ => ENTRY_ROWS_MAX,
        },
        Command::Job(JobCommand::Expire(expire)) => EACH + 2 * EACH * expire.expiries.len(),
        Command::Job(JobCommand::FillClone(_) | JobCommand::RecoverKeys(_)) => 2 * EACH * STEP_KEYS_MAX as usize,
        Command::Bucket(BucketCommand::ConfigureBucket(_) | BucketCommand::RemoveAttempt(_)) => EACH + DOCUMENTS_MAX,
        Command::Job(JobCommand::FillInMany(all)) => EACH * all.len().max(1),
        Command::Job(JobCommand::Pack(command)) => pack_operations(command),
        Command::Job(JobCommand::FinishDeletes(finish)) => EACH + 2 * finish.rows.len(),
        Command::Job(JobCommand::ParkDeletes(park)) => EACH + 4 * park.rows.len(),
        Command::Job(JobCommand::AdvanceSafePoint(_)) => EACH + 4 * crate::KEPT_ROWS_MAX,
        Command::Audit(_) => EACH + crate::audit::TRIM_ROWS_MAX,
        Command::Archive(_) => EACH + crate::backup::grants::TRIM_ENTRIES_MAX,
        Command::Job(JobCommand::ChangeQueue(_)) => EACH + 2 * crate::events::TRIM_ROWS_MAX,
        Command::Job(JobCommand::ChangeCopies(ChangeCopies { change, .. })) => copy_operations(change),
        Command::Job(JobCommand::QueueCopies(asked)) => EACH + 4 * EACH * asked.versions.len(),
        Command::Job(JobCommand::SettleKeys(asked)) => {
            EACH + 4 * EACH * asked.steps.len() + 2 * EACH * crate::replication::key_steps::MOVES_MAX
        }
        Command::Job(JobCommand::Condemn(condemn)) => EACH + 5 * condemn.orphans.len(),
        Command::Job(JobCommand::IssueToken(scope)) => EACH + WIDTH_MAX * scope.stripes.len(),
        Command::Job(JobCommand::Restore(restore)) => EACH + 3 * restore.stripes.len(),
        Command::Job(
            JobCommand::TakeApart | JobCommand::ScanMoved | JobCommand::IndexStripes | JobCommand::SettleMoves(_),
        ) => EACH + TAKE_APART_ROWS_MAX,
        Command::Cluster(ClusterCommand::SettleRebuilt(groups)) => EACH + 6 * groups.len(),
        Command::Cluster(ClusterCommand::ChangePlacement(change)) => EACH + 6 * (change.add.len() + change.close.len()),
        Command::Cluster(ClusterCommand::SetDomain(set)) => EACH + 6 * set.nodes.len(),
        // It reads all placement groups.
        Command::Cluster(ClusterCommand::ChangePools(_)) => ENTRY_ROWS_MAX,
        Command::Shard(command) => shard_operations(command),
        Command::Usage(_) | Command::Erasure(ErasureCommand::AdvanceErasure(_)) => EACH * USAGE_LINES_MAX,
        Command::Job(JobCommand::LearnMoves(moves)) => EACH + 2 * moves.groups.len(),
        Command::Iam(IamCommand::ChangeDirectory(change)) => EACH + 2 * EACH * change.edits.len(),
        Command::Iam(IamCommand::FollowAccount(follow)) => EACH + 2 * EACH * follow.change.edits.len(),
        Command::Iam(IamCommand::RewrapSecrets(changes)) => EACH + 2 * EACH * changes.len(),
        Command::Iam(IamCommand::ReportKeys(report)) => EACH + EACH * report.uses.len(),
        Command::Job(JobCommand::LearnQuotas(learn)) => EACH + 4 * (learn.counted.len() + learn.released.len()),
        Command::Key(KeyCommand::Rewrap(rewrap)) => EACH + 2 * rewrap.rows.len(),
        Command::Key(KeyCommand::StartShred(_) | KeyCommand::CancelShred(_) | KeyCommand::StepShred(_)) => {
            EACH + 6 * SHRED_BUCKETS_MAX
        }
        _ => EACH,
    }
}

fn pack_operations(command: &PackCommand) -> usize {
    EACH + match command {
        PackCommand::Create(create) => create.body.stripes().len(),
        PackCommand::Switch(switch) => EACH * switch.members.len(),
        PackCommand::Release(all) => EACH * all.len(),
        PackCommand::Count => 2 * crate::packs::counts::ROWS_MAX,
        PackCommand::NoteSwitched(_) => 0,
    }
}

fn copy_operations(change: &CopyChange) -> usize {
    match change {
        CopyChange::Lease(_) => EACH,
        CopyChange::Report(report) => EACH + EACH * report.results.len(),
        _ => EACH + EACH * COPIES_MAX,
    }
}

type Checked = Result<(), WireError>;

/// Checks what can be checked of a mutation without any state.
///
/// Fails with `Invalid`, which names the field.
pub fn check(group: GroupId, mutation: &Mutation) -> Result<(), Failure> {
    let refuse = |text: &str| Err(Failure::new(FailureKind::Invalid, text));
    if mutation.group != group {
        return refuse("the mutation is for another group");
    }
    if !rule(&mutation.command).group.is(group) {
        return refuse("the command is for another kind of group");
    }
    let mut told = mutation.actor.iter().flat_map(|actor| [&actor.principal, &actor.source]).flatten();
    check_that(told.all(|text| text.len() <= ACTOR_BYTES_MAX), "actor")?;
    Ok(check_command(&mutation.command)?)
}

fn check_reason(reason: &str) -> Checked {
    check_that(reason.len() <= REASON_BYTES_MAX, "reason")
}

fn shard_operations(command: &ShardCommand) -> usize {
    match command {
        ShardCommand::Split(_) | ShardCommand::SetNodes(_) | ShardCommand::RecoverSet(_) => ENTRY_ROWS_MAX,
        ShardCommand::SealGroups(ids) | ShardCommand::RemoveGroups(ids) => EACH + 6 * ids.len(),
        ShardCommand::Trim | ShardCommand::TrimRows(_) => EACH + 3 * crate::ranges::trim::ROWS_MAX,
        _ => EACH,
    }
}

fn check_shard(command: &ShardCommand) -> Checked {
    match command {
        ShardCommand::Plan(plan) => {
            check_that(plan.at.key.len() <= KEY_BYTES_MAX, "key").and(check_reason(&plan.reason))
        }
        ShardCommand::Split(split) | ShardCommand::Publish(split) => {
            check_count(split.child.0, "group").and(check_that(split.child > split.parent, "group"))
        }
        ShardCommand::SealGroups(ids) | ShardCommand::RemoveGroups(ids) => {
            check_that(ids.len() <= plinth_protocol::meta::MOVED_GROUPS_MAX, "groups")
        }
        ShardCommand::SetNodes(set) => check_that(set.is_valid(), "set"),
        ShardCommand::PlanMove(plan) => check_reason(&plan.reason),
        ShardCommand::TrimRows(rows) => check_that(*rows > 0, "rows"),
        ShardCommand::LearnRange(_) | ShardCommand::Trim | ShardCommand::EndMove(_) | ShardCommand::RecoverSet(_) => {
            Ok(())
        }
    }
}

fn check_erasure(command: &ErasureCommand) -> Checked {
    match command {
        ErasureCommand::StartErasure(start) => start.check(),
        ErasureCommand::EraseVersion(it) => {
            check_key(&it.key).and(check_that(it.version.is_some() && it.replica.is_none() && !it.bypass, "version"))
        }
        ErasureCommand::ReportErasure(report) => report.check(),
        ErasureCommand::AdvanceErasure(_) => Ok(()),
        ErasureCommand::ConfirmErasure(confirm) => check_that(confirm.reason.len() <= JOB_TEXT_BYTES_MAX, "reason"),
    }
}

fn check_command(command: &Command) -> Checked {
    let mut envelopes = Ok(());
    command.each_envelope(|_, envelope| envelopes = envelope.check().and(envelopes.clone()));
    envelopes?;
    match command {
        Command::Key(command) => check_keks(command),
        Command::Shard(command) => check_shard(command),
        Command::Usage(command) => command.check(),
        Command::Erasure(command) => check_erasure(command),
        Command::Object(command) => check_object(command),
        Command::Job(command) => check_job(command),
        Command::Iam(command) => check_iam(command),
        Command::Archive(command) => command.check(),
        Command::Audit(command) => check_audit(command),
        Command::Access(command) => check_access(command),
        Command::Import(command) => check_import(command),
        Command::Bucket(command) => check_bucket(command),
        // The id of a grant is not counted up. Apply takes only a node or a grant that it knows.
        Command::Cluster(ClusterCommand::RegisterWriter(_)) => Ok(()),
        Command::Cluster(ClusterCommand::Found(founding)) => check_founding(founding),
        Command::Cluster(ClusterCommand::CreateJoinToken(token)) => check_that(are_token_names(&token.names), "names"),
        Command::Cluster(ClusterCommand::RegisterNode(register)) => check_node(register),
        Command::Cluster(ClusterCommand::AdmitNode(admit)) => check_node(&admit.register),
        Command::Cluster(ClusterCommand::RecordCertificate(row)) => {
            check_that(row.operator.as_ref().is_none_or(|name| name.len() <= OPERATOR_NAME_BYTES_MAX), "operator")
        }
        Command::Cluster(ClusterCommand::DecideState(set)) => check_reason(&set.reason),
        Command::Cluster(ClusterCommand::Cordon(asked)) => asked.reason.as_deref().map_or(Ok(()), check_reason),
        Command::Cluster(ClusterCommand::Restrict(asked)) => {
            check_that((1..=RESTRICTION_MS_MAX).contains(&asked.lasts_ms), "lasts_ms")?;
            asked.cordon.as_deref().map_or(Ok(()), check_reason)
        }
        Command::Cluster(ClusterCommand::EndRestrictions(_)) => Ok(()),
        Command::Cluster(ClusterCommand::HintDisk(_) | ClusterCommand::EndEjection(_)) => Ok(()),
        Command::Cluster(ClusterCommand::MarkDisk(asked)) => {
            check_that(asked.mark >= plinth_protocol::cluster::map::DiskMark::Damaged, "mark")
                .and(check_reason(&asked.reason))
        }
        Command::Cluster(ClusterCommand::RegisterDisk(disk)) => check_disk(disk),
        Command::Cluster(ClusterCommand::SetDiskState(set)) => check_report(set),
        Command::Cluster(ClusterCommand::SetLeaving(set)) => check_that(set.disks.len() <= LEAVING_DISKS_MAX, "disks"),
        Command::Cluster(ClusterCommand::ChangePlacement(change)) => check_placement(change),
        Command::Cluster(ClusterCommand::ChangePools(change)) => change.check(),
        Command::Cluster(ClusterCommand::SetDomain(set)) => set.check(),
        Command::Cluster(ClusterCommand::CreatePlan(plan)) => plan.request.check(),
        Command::Cluster(ClusterCommand::CommitPlan(commit)) => {
            commit.check().and(commit.steps.placement.iter().try_for_each(check_placement))
        }
        Command::Cluster(ClusterCommand::SettleRebuilt(pgs)) => check_that(pgs.len() <= MOVED_GROUPS_MAX, "groups"),
        Command::Cluster(ClusterCommand::RecordVoter(voter)) => check_count(voter.node.0, "node"),
        Command::Cluster(ClusterCommand::RecordDisk(boot)) => check_count(boot.node.0, "node"),
        Command::Cluster(ClusterCommand::Recover(recovery)) => check_count(recovery.node.0, "node"),
        Command::Cluster(ClusterCommand::AnnounceAddress(announced)) => {
            check_that(announced.address.len() <= ADDRESS_BYTES_MAX, "address")
        }
        // A calendar is checked when it is decoded.
        Command::Cluster(ClusterCommand::NoteClock(_) | ClusterCommand::CorrectTime(_))
        | Command::Cluster(ClusterCommand::ConfirmTime | ClusterCommand::EndMoves(_))
        | Command::Cluster(ClusterCommand::RaiseFence(_))
        | Command::Cluster(ClusterCommand::RaiseRules(_))
        | Command::Cluster(ClusterCommand::SetNodeState(_))
        | Command::Cluster(ClusterCommand::SetVoters(_))
        | Command::Cluster(ClusterCommand::ConsumeJoinToken(_))
        | Command::Cluster(ClusterCommand::RevokeJoinToken(_))
        | Command::Cluster(ClusterCommand::RevokeCertificate(_))
        | Command::Cluster(ClusterCommand::DenyNode(_))
        | Command::Cluster(ClusterCommand::RaiseFeatureLevel(_)) => Ok(()),
    }
}

fn check_audit(command: &AuditCommand) -> Checked {
    match command {
        AuditCommand::AddCheckpoint(Checkpoint { stream, line, .. }) => {
            check_that(Writer::of(stream).is_some(), "stream")?;
            check_that(line.len() <= CHECKPOINT_BYTES_MAX && !line.contains('\n'), "line")
        }
        AuditCommand::NoteArchived(place) | AuditCommand::NoteExpired(place) => {
            check_that(Writer::of(&place.stream).is_some(), "stream")
        }
        AuditCommand::NoteChecked((stream, _)) => check_that(Writer::of(stream).is_some(), "stream"),
        AuditCommand::NoteFlaw(it) => check_that(Writer::of(&it.stream).is_some() && it.first <= it.last, "records"),
        AuditCommand::TrimRecords(_) => Ok(()),
    }
}

fn check_access(command: &AccessCommand) -> Checked {
    match command {
        AccessCommand::PutOperator(row) => check_that(is_operator_name(&row.name) && !row.is_revoked, "name"),
        AccessCommand::RecoverOfficer(row) => {
            let is_officer = row.role == plinth_protocol::access::OperatorRole::SecurityOfficer;
            check_that(is_operator_name(&row.name) && !row.is_revoked && is_officer, "officer")
        }
        AccessCommand::AcknowledgeFlaws(reason) => {
            check_that(reason.len() <= plinth_protocol::meta::JOB_TEXT_BYTES_MAX, "reason")
        }
        AccessCommand::ReportConsole(it) => {
            check_that(it.url.len() <= access::CONSOLE_URL_BYTES_MAX, "url")?;
            let are_names = it.ended_links.iter().all(|(_, name)| name.len() <= access::PERSON_BYTES_MAX);
            check_that(are_names && it.ended_links.len() <= access::ENDED_LINKS_MAX, "ended links")?;
            let are_short = it.accounts.iter().all(|(name, role)| name.len() + role.len() <= access::PERSON_BYTES_MAX);
            check_that(are_short && it.accounts.len() <= access::CONSOLE_ACCOUNTS_MAX, "accounts")
        }
        AccessCommand::RevokeOperator(name) => check_that(is_operator_name(name), "name"),
        AccessCommand::SetProfile(level) => check_that(level.is_none_or(|level| (3..=5).contains(&level)), "profile"),
        AccessCommand::ExemptReads((bucket, _)) => check_that(bucket.len() <= ENTITY_NAME_BYTES_MAX, "bucket"),
        AccessCommand::EnforceRoles | AccessCommand::Approve(_) | AccessCommand::Reject(_) => Ok(()),
        AccessCommand::AllowWipe(_) => Ok(()),
        AccessCommand::ConfirmReview(_) | AccessCommand::AdvanceRotation(_) | AccessCommand::DenySigner(_) => Ok(()),
        AccessCommand::BeginRotation(begin) => {
            use aws_lc_rs::digest::{SHA256, digest};
            use plinth_protocol::cluster::authorities::{AUTHORITY_BYTES_MAX, SIGNERS_MAX};
            // An approver sees only the fingerprint.
            for root in begin.founding.iter().chain([&begin.next.root]) {
                let is_its_own = digest(&SHA256, &root.certificate).as_ref() == root.fingerprint;
                check_that(root.certificate.len() <= AUTHORITY_BYTES_MAX && is_its_own, "root")?;
            }
            let signers = &begin.next.signers;
            let are_small = signers.iter().all(|row| row.certificate.len() <= AUTHORITY_BYTES_MAX);
            check_that((1..=SIGNERS_MAX).contains(&signers.len()) && are_small, "signers")
        }
    }
}

fn check_keks(command: &KeyCommand) -> Checked {
    match command {
        KeyCommand::AddKek(add) => add.check(),
        KeyCommand::Rewrap(rewrap) => check_that(rewrap.rows.len() <= ENVELOPES_MAX, "rows"),
        KeyCommand::ReportRekey(report) => check_that(report.cursor.len() <= JOB_CURSOR_BYTES_MAX, "cursor"),
        KeyCommand::PlaceVeto(veto) => veto.check(),
        KeyCommand::StartShred(asked) => asked.check(),
        KeyCommand::CancelShred(cancel) => cancel.check(),
        KeyCommand::RaiseMinKekVersion(_)
        | KeyCommand::TickKeys(_)
        | KeyCommand::RetireKeks(_)
        | KeyCommand::CondemnKeks(_)
        | KeyCommand::ForgetKeks(_)
        | KeyCommand::LiftVeto(_)
        | KeyCommand::StepShred(_)
        | KeyCommand::SetGate(_) => Ok(()),
    }
}

fn check_bucket(command: &BucketCommand) -> Checked {
    // No command for objects reaches the rows of packs, as long as their id is never open as a bucket.
    let opened = match command {
        BucketCommand::CreateBucket(create) => Some(create.bucket),
        BucketCommand::OpenBucket(bucket) => Some(*bucket),
        BucketCommand::OpenAttempt(change) => Some(change.bucket),
        BucketCommand::OpenWithRules(open) => Some(open.change.bucket),
        _ => None,
    };
    check_that(opened != Some(PACKS), "bucket")?;
    match command {
        BucketCommand::OpenAttempt(change)
        | BucketCommand::CloseAttempt(change)
        | BucketCommand::ActivateAttempt(change)
        | BucketCommand::ReopenBucket(change)
        | BucketCommand::PauseAttempt(change)
        | BucketCommand::RemoveAttempt(change) => check_that(change.attempt < u64::MAX, "attempt"),
        BucketCommand::CreateBucket(create) => {
            check_that(create.changes.len() <= FIRST_CHANGES_MAX, "changes")?;
            let is_derived = create.changes.iter().any(|change| matches!(change, BucketChange::Origin(_)));
            check_that(!is_derived || create.changes.len() == 1, "origin")?;
            create.changes.iter().try_for_each(check_change)?;
            let bare = CreateBucket { changes: Vec::new(), ..create.clone() };
            check_that(bare.to_wire().len() <= ENTITY_BYTES_MAX, "access")
        }
        BucketCommand::ConfigureBucket(configure) => check_change(&configure.change),
        BucketCommand::LearnRules(learn) => check_count(learn.rules.revision, "revision"),
        BucketCommand::OpenWithRules(open) => {
            check_count(open.rules.revision, "revision").and(check_that(open.change.attempt < u64::MAX, "attempt"))
        }
        BucketCommand::SettleRules(_) | BucketCommand::AttachBucket(_) | BucketCommand::ReleaseSnapshot(_) => Ok(()),
        BucketCommand::PrepareSnapshot(_) | BucketCommand::TakeSnapshot(_) => Ok(()),
        BucketCommand::ReturnRoom(_) | BucketCommand::GrantRoom(_) => Ok(()),
        BucketCommand::OpenBucket(_)
        | BucketCommand::CloseBucket(_)
        | BucketCommand::BeginDeleteAttempt(_)
        | BucketCommand::ActivateBucket(_)
        | BucketCommand::BeginDeleteBucket(_)
        | BucketCommand::KeepBucket(_)
        | BucketCommand::RemoveBucket(_) => Ok(()),
    }
}

fn check_change(change: &BucketChange) -> Checked {
    let (name, bytes) = match change {
        BucketChange::PutDocument(document) => (&document.name, document.content.len()),
        BucketChange::DeleteDocument(name) => (name, 0),
        BucketChange::Notifications(notifications) => return notifications.check(),
        BucketChange::Replication(change) => return change.check(),
        BucketChange::Versioning(_) | BucketChange::Lock(_) | BucketChange::Atomic | BucketChange::Origin(_) => {
            return Ok(());
        }
    };
    let (id_bytes, bytes_max) = match name.kind {
        DocumentKind::Inventory => (1..=DOCUMENT_ID_BYTES_MAX, NAMED_DOCUMENT_BYTES_MAX),
        _ => (0..=0, DOCUMENT_BYTES_MAX),
    };
    check_that(id_bytes.contains(&name.id.len()), "id").and(check_that(bytes <= bytes_max, "content"))
}

fn check_iam(command: &IamCommand) -> Checked {
    match command {
        IamCommand::CreateAccessKey(key) => {
            check_that((1..=ENTITY_NAME_BYTES_MAX).contains(&key.account.len()), "account")?;
            check_that(key.to_wire().len() <= ENTITY_BYTES_MAX, "description")
        }
        IamCommand::RevokeAccessKey(_) | IamCommand::ClearLockout(_) => Ok(()),
        IamCommand::ReportKeys(report) => report.check(),
        IamCommand::RewrapSecrets(changes) => check_that(changes.len() <= NEW_SECRETS_MAX, "secrets"),
        IamCommand::ChangeDirectory(change) => change.check(),
        IamCommand::PairSite(site) => site.check(),
        IamCommand::FollowAccount(follow) => follow.change.check(),
        IamCommand::ReportSite(report) => report.check(),
        IamCommand::MoveSite(_) | IamCommand::FollowSite(_) => Ok(()),
        IamCommand::UnpairSite | IamCommand::AcceptChange(_) | IamCommand::StartDrill | IamCommand::StartFullDrill => {
            Ok(())
        }
    }
}

fn check_object(command: &ObjectCommand) -> Checked {
    match command {
        ObjectCommand::PutObject(put) => {
            check_key(&put.key).and(check_replica(&put.replica))?;
            check_acl(put.acl.as_deref()).and(check_tags(&put.tags))?;
            check_body(&put.body.body, put.body.compression.as_deref(), put.size_bytes)
        }
        ObjectCommand::DeleteObject(delete) => check_key(&delete.key).and(check_replica(&delete.replica)),
        ObjectCommand::CreateUpload(create) => {
            check_key(&create.key).and(check_replica(&create.replica))?;
            check_that(create.replica.as_ref().is_none_or(|replica| replica.version.0 == create.upload.0), "upload")?;
            check_acl(create.acl.as_deref()).and(check_tags(&create.tags))?;
            check_that(create.initiator.as_ref().is_none_or(|name| name.len() <= INITIATOR_BYTES_MAX), "initiator")
        }
        ObjectCommand::PutPart(put) => {
            check_key(&put.key)?;
            check_part_number(put.number)?;
            check_part(&put.part)
        }
        ObjectCommand::CompleteUpload(complete) => check_complete(complete),
        ObjectCommand::AbortUpload(abort) => check_key(&abort.key),
        ObjectCommand::SetObjectAcl(set) => {
            check_key(&set.key)?;
            check_acl(set.old.as_deref()).and(check_acl(set.new.as_deref()))
        }
        ObjectCommand::ChangeObject(change) => match &change.change {
            ObjectChange::Tags(tags) => check_key(&change.key).and(check_tags(tags)),
            ObjectChange::Replica(state) => {
                check_key(&change.key).and(check_tags(&state.tags)).and(state.replica.check())
            }
            ObjectChange::Retention(_) | ObjectChange::LegalHold(_) | ObjectChange::Envelope(_) => {
                check_key(&change.key)
            }
        },
        ObjectCommand::AppendObject(append) => {
            check_key(&append.key).and(check_part_number(append.number))?;
            check_acl(append.acl.as_deref()).and(check_tags(&append.tags))?;
            append.head.iter().chain([&append.part]).try_for_each(check_part)
        }
        ObjectCommand::ReplaceMetadata(replace) => {
            check_key(&replace.key).and(check_acl(replace.acl.as_deref())).and(check_tags(&replace.tags))
        }
        ObjectCommand::Transact(transaction) => {
            check_that((1..=STEPS_MAX).contains(&transaction.steps.len()), "steps")?;
            transaction.steps.iter().try_for_each(check_step)
        }
    }
}

fn check_import(command: &ImportCommand) -> Checked {
    match command {
        ImportCommand::Import(import) => {
            check_that(import.versions.len() <= IMPORTS_MAX, "versions")?;
            let mut parts = 0;
            for ImportedVersion { key, row, body, .. } in &import.versions {
                check_key(key).and(check_acl(row.acl.as_deref())).and(check_tags(&row.tags))?;
                match body.as_ref().map(|body| (&body.body, body.compression.as_deref())) {
                    Some((Body::Parts(spans), _)) => parts += spans.len(),
                    Some((body, compression)) => check_body(body, compression, row.size_bytes)?,
                    None => {}
                }
            }
            check_that(parts <= usize::from(PART_NUMBER_MAX), "parts")
        }
        ImportCommand::ImportPart(import) => {
            check_key(&import.key).and(check_part_number(import.number)).and(check_part(&import.part))
        }
        ImportCommand::ReplaceLost(repack) => check_owner(&repack.owner).and(repack.body.check(repack.size_bytes)),
        ImportCommand::ImportTombstones(import) => {
            check_that(import.tombstones.len() <= IMPORTS_MAX, "tombstones")?;
            import.tombstones.iter().try_for_each(|tombstone| check_key(&tombstone.key))
        }
        ImportCommand::SettleRestore((_, reason)) => check_that(reason.len() <= RESTORE_TEXT_BYTES_MAX, "reason"),
        ImportCommand::ImportErasure(row) => row.check(),
        ImportCommand::BeginRestore(row) | ImportCommand::ImportRestore(row) => {
            check_that(row.unsettled.len() <= plinth_protocol::meta::UNSETTLED_MAX, "controls")?;
            check_that(row.source_name.len().max(row.subject.len()) <= RESTORE_TEXT_BYTES_MAX, "subject")?;
            check_that(row.joint.as_ref().is_none_or(|joint| joint.is_within_limits()), "joint restore")?;
            row.succeeds.map_or(Ok(()), |epoch| check_count(epoch.0, "epoch"))
        }
        ImportCommand::ReportRange(report) => check_that(report.is_within_limits(), "range"),
        ImportCommand::EndRestore(_) => Ok(()),
    }
}

fn check_body(body: &Body, compression: Option<&Compression>, size_bytes: u64) -> Checked {
    body.check(compression.map_or(Ok(size_bytes), |compression| compression.stored_bytes(size_bytes))?)
}

fn check_part(part: &PartRow) -> Checked {
    check_body(&part.body, part.compression.as_deref(), part.size_bytes)
}

fn check_step(step: &Step) -> Checked {
    match step {
        Step::Complete(complete) => check_complete(complete),
        Step::Delete(delete) => check_key(&delete.key),
        Step::Copy(CopyStep { source, key, acl, .. }) | Step::Rename(RenameStep { source, key, acl, .. }) => {
            check_key(&source.key).and(check_key(key)).and(check_acl(acl.as_deref()))
        }
    }
}

fn check_replica(replica: &Option<Box<Replica>>) -> Checked {
    replica.as_deref().map_or(Ok(()), Replica::check)
}

fn check_tags(tags: &Tags) -> Checked {
    let fits = |(key, value): &(String, String)| key.len() + value.len() <= TAG_BYTES_MAX;
    check_that(tags.len() <= OBJECT_TAGS_MAX && tags.iter().all(fits), "tags")
}

fn check_acl(acl: Option<&Acl>) -> Checked {
    check_that(acl.is_none_or(|acl| acl.grants.len() <= ACL_GRANTS_MAX && acl.to_wire().len() <= ACL_BYTES_MAX), "acl")
}

fn check_job(command: &JobCommand) -> Checked {
    match command {
        JobCommand::FillIn(filled) => check_filled(filled),
        JobCommand::Pack(command) => command.check(),
        JobCommand::FillInMany(all) => {
            check_that((1..=FILL_INS_MAX).contains(&all.len()), "stripes")?;
            all.iter().try_for_each(check_filled)
        }
        JobCommand::ChangeQueue(asked) => asked.check(),
        JobCommand::ChangeCopies(asked) => asked.check(),
        JobCommand::SettleKeys(asked) => asked.check(),
        JobCommand::QueueCopies(asked) => {
            check_that(asked.versions.len() <= COPIES_MAX, "versions")?;
            asked.versions.iter().try_for_each(|(key, _)| check_key(key))
        }
        JobCommand::FinishDeletes(finish) => check_deletes(&finish.rows),
        JobCommand::ParkDeletes(park) => check_deletes(&park.rows),
        JobCommand::AdvanceSafePoint(periods) => {
            check_that(periods.condemned_ms <= crate::CONDEMNED_MS, "condemned_ms")
        }
        JobCommand::HoldRead(hold) | JobCommand::ReleaseRead(hold) => check_key(&hold.key),
        JobCommand::LearnMoves(moves) => {
            check_that(moves.groups.len() <= MOVED_GROUPS_MAX, "groups")?;
            check_that(moves.groups.iter().all(|group| group.slots.len() <= GROUP_MOVES_MAX), "slots")
        }
        JobCommand::LearnQuotas(learn) => {
            check_that(learn.counted.len() + learn.released.len() <= QUOTA_BUCKETS_MAX, "buckets")
        }
        JobCommand::Condemn(condemn) => check_condemned(condemn),
        JobCommand::Restore(restore) => check_that(restore.stripes.len() <= CONDEMNED_AT_A_TIME_MAX, "stripes"),
        JobCommand::Expire(expire) => {
            check_that(expire.expiries.len() <= EXPIRIES_MAX, "expiries")?;
            expire.expiries.iter().try_for_each(|expiry| check_key(&expiry.key))
        }
        JobCommand::FillClone(_) => Ok(()),
        JobCommand::RecoverKeys(recover) => recover
            .after
            .iter()
            .chain(Some(&recover.prefix).filter(|it| !it.is_empty()))
            .try_for_each(|key| check_key(key)),
        JobCommand::CreateJob(create) => create.check(),
        JobCommand::IssueToken(scope) => scope.check(),
        JobCommand::MarkMissing(damaged) => check_owner(&damaged.owner).and(damaged.stripe.check()),
        JobCommand::RecordDamage(found) | JobCommand::WriteOff(WriteOff { found, .. }) => {
            check_owner(&found.owner).and(found.stripe.check())?;
            let is_stored = |index| found.stripe.indexes().any(|stored| stored == index);
            let is_sorted = found.bad.is_sorted_by(|one, next| one.index < next.index);
            check_that(is_sorted && found.bad.iter().all(|bad| is_stored(bad.index)), "bad")
        }
        JobCommand::Repack(repack) => {
            repack.transition.iter().try_for_each(|transition| check_key(&transition.version.key))?;
            check_owner(&repack.owner).and(repack.body.check(repack.size_bytes))
        }
        JobCommand::Transition(transition) => check_key(&transition.version.key),
        JobCommand::Reseal(reseal) => check_key(&reseal.key).and(match &reseal.content.body {
            Body::Parts(spans) => check_that(spans.is_empty(), "parts"),
            body => check_body(body, reseal.content.compression.as_deref(), reseal.size_bytes),
        }),
        JobCommand::LeaseJob(take) => take.check(),
        JobCommand::DivideJob(divide) => divide.check(),
        JobCommand::ReportJob(report) | JobCommand::ReportUpgrade(report) => report.check(),
        JobCommand::ControlJob(control) => control.check(),
        JobCommand::TakeApart | JobCommand::ScanMoved | JobCommand::IndexStripes | JobCommand::SettleMoves(_) => Ok(()),
        JobCommand::SettleRecovery(_) => Ok(()),
        JobCommand::DistrustIndex | JobCommand::RebuildIndex => Ok(()),
    }
}

fn check_that(holds: bool, field: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(WireError::OutOfRange(field)) }
}

fn check_count(value: u64, field: &'static str) -> Checked {
    check_that(value < COUNT_MAX, field)
}

fn check_part_number(number: u16) -> Checked {
    check_that((1..=PART_NUMBER_MAX).contains(&number), "part number")
}

fn check_complete(complete: &CompleteUpload) -> Checked {
    check_key(&complete.key)?;
    check_that(complete.parts.len() <= usize::from(PART_NUMBER_MAX), "parts")
}

fn check_owner(owner: &Owner) -> Checked {
    check_key(&owner.key)?;
    owner.part.map_or(Ok(()), check_part_number)?;
    check_that(owner.upload.is_some() == owner.part.is_some(), "owner")
}

fn check_filled(filled: &FilledIn) -> Checked {
    check_owner(&filled.owner)
}

fn check_condemned(condemn: &Condemn) -> Checked {
    check_that(condemn.orphans.len() <= CONDEMNED_AT_A_TIME_MAX, "orphans")?;
    for orphan in &condemn.orphans {
        check_owner(&orphan.owner)?;
        orphan.stripe.check()?;
    }
    Ok(())
}

fn check_deletes(rows: &[bytes::Bytes]) -> Checked {
    check_that(rows.len() <= FINISHED_DELETES_MAX, "rows")?;
    check_that(rows.iter().all(|row| row.len() <= ROW_KEY_BYTES_MAX), "rows")
}

fn check_founding(founding: &Founding) -> Checked {
    let ClusterMap { epoch, nodes, disks, pgs, shards, voters, .. } = &founding.map;
    check_count(epoch.0, "epoch")?;
    for node in nodes {
        check_count(node.node.0, "node")?;
        check_count(node.incarnation.0, "incarnation")?;
    }
    disks.iter().try_for_each(check_disk)?;
    pgs.iter().try_for_each(check_group)?;
    voters.iter().chain(shards.iter().flat_map(|shard| &shard.voters)).try_for_each(|id| check_count(id.0, "voter"))
}

fn check_node(register: &RegisterNode) -> Checked {
    check_count(register.node.node.0, "node")?;
    check_count(register.node.incarnation.0, "incarnation")
}

fn check_disk(disk: &DiskRecord) -> Checked {
    check_count(disk.node.0, "node")?;
    check_count(disk.incarnation.0, "incarnation")?;
    check_that(disk.size_bytes <= DISK_BYTES_MAX, "size_bytes")?;
    check_that(disk.used_bytes.is_none_or(|used| used <= DISK_BYTES_MAX), "used_bytes")
}

/// A storage node's report of a disk.
fn check_report(set: &SetDiskState) -> Checked {
    check_that(set.used_bytes.is_none_or(|used| used <= DISK_BYTES_MAX), "used_bytes")
}

fn check_code(code: Code) -> Checked {
    check_that(code.k > 0 && code.width() <= WIDTH_MAX, "code")
}

fn check_group(pg: &PlacementGroup) -> Checked {
    check_code(pg.code)?;
    check_that(pg.moved.len() <= GROUP_MOVES_MAX, "moved")?;
    check_that(pg.pg.0 < u32::MAX, "pg")
}

fn check_placement(change: &ChangePlacement) -> Checked {
    change.add.iter().try_for_each(check_group)?;
    change.code.map_or(Ok(()), check_code)
}
