//! The table of all metadata commands. Each row names the groups that decide the command, the roles that may send it,
//! the feature level that it needs, and its handler.
//!
//! A command without a row does not compile. A new command is a variant in `plinth_protocol`, a row here, and the
//! function that the row names.

use super::apply::Apply;
use crate::StateError;
use crate::store::View;
use plinth_protocol::backup::archive::ArchiveCommand;
use plinth_protocol::bucket::{BucketChange, BucketDocument, BucketRules, DocumentKind};
use plinth_protocol::cluster::map::{DiskMark, State};
use plinth_protocol::events::{ChangeQueue, QueueChange};
use plinth_protocol::meta::*;
use plinth_protocol::object::PartRow;
use plinth_protocol::repair::damage::MarkDisk;
use plinth_protocol::replication::{ChangeCopies, CopyChange, Replica, ReplicationChange};
use plinth_protocol::{GROUP_SYSTEM, GroupId, NodeId, RequestId, Role};

/// Which groups decide a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Served {
    /// Object shards.
    Shards,
    /// The system group.
    System,
    /// Every group, for itself.
    All,
}

impl Served {
    /// Returns whether the group is one of them.
    pub fn is(self, group: GroupId) -> bool {
        match self {
            Served::Shards => group != GROUP_SYSTEM,
            Served::System => group == GROUP_SYSTEM,
            Served::All => true,
        }
    }
}

/// What holds for a command, whatever the state.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    /// The groups that decide it.
    pub group: Served,
    /// The roles that may send it.
    pub callers: &'static [Role],
    /// The feature level from which on it may stand in a log: voters below it can't read it, or would apply it otherwise
    /// ([`Feature`](plinth_protocol::cluster::map::Feature)).
    pub level: u32,
}

const GATEWAYS: &[Role] = &[Role::Gateway];
const STORAGE: &[Role] = &[Role::Storage];
const METADATA: &[Role] = &[Role::Meta];
const OPERATORS: &[Role] = &[Role::Admin];
const GATEWAYS_AND_OPERATORS: &[Role] = &[Role::Gateway, Role::Admin];
const BACKUPS: &[Role] = &[Role::Backup];
const OPERATORS_AND_BACKUPS: &[Role] = &[Role::Admin, Role::Backup];
const NODES: &[Role] = &[Role::Gateway, Role::Meta, Role::Storage];
/// Sent by voters to their own groups, never over the wire.
const NOBODY: &[Role] = &[];

macro_rules! commands {
    ($apply:ident, $request:ident: $($family:ident($commands:ident) {
        $($command:ident $(($record:pat))? => $group:ident, $callers:expr, $level:expr, $handle:expr;)*
    })*) => {
        /// Returns what holds for a command.
        #[allow(unused_variables)]
        pub fn rule(command: &Command) -> Rule {
            match command {
                $($(Command::$family($commands::$command $(($record))?) =>
                    Rule { group: Served::$group, callers: $callers, level: $level },)*)*
            }
        }

        impl<V: View> Apply<'_, V> {
            /// Applies a command that has passed all checks that hold for every command.
            #[allow(unused_variables)]
            pub(crate) fn execute(&mut self, $request: RequestId, command: &Command) -> Result<Outcome, StateError> {
                let $apply = self;
                match command {
                    $($(Command::$family($commands::$command $(($record))?) => $handle,)*)*
                }
            }
        }
    };
}

commands! { apply, request:
    Object(ObjectCommand) {
        PutObject(put) => Shards, GATEWAYS, put_level(put), apply.put_object(request, put);
        DeleteObject(delete) => Shards, GATEWAYS, if let Some(replica) = &delete.replica { replica_level(replica) } else if delete.version.is_some() || delete.bypass { 6 } else { 1 }, apply.delete_object(request, delete);
        CreateUpload(create) => Shards, GATEWAYS, upload_level(create), apply.create_upload(request, create);
        PutPart(put) => Shards, GATEWAYS, part_level(&put.part, 1), apply.put_part(request, put);
        CompleteUpload(complete) => Shards, GATEWAYS, 1, apply.complete_upload(request, complete);
        AbortUpload(abort) => Shards, GATEWAYS, 1, apply.abort_upload(abort);
        SetObjectAcl(set) => Shards, GATEWAYS, if set.version_id.is_some() { 6 } else { 5 }, apply.set_object_acl(set);
        ChangeObject(change) => Shards, GATEWAYS, match &change.change { ObjectChange::Replica(state) => replica_level(&state.replica), ObjectChange::Envelope(_) => 7, _ => 6 }, apply.change_object(change);
        AppendObject(append) => Shards, GATEWAYS, append.head.iter().fold(part_level(&append.part, 6), |level, head| part_level(head, level)), apply.append_object(request, append);
        Transact(transaction) => Shards, GATEWAYS, transaction_level(transaction), apply.transact(request, transaction);
    }
    Bucket(BucketCommand) {
        OpenBucket(bucket) => Shards, GATEWAYS, 1, apply.open_bucket(*bucket, 0);
        CloseBucket(bucket) => Shards, GATEWAYS, 1, apply.close_bucket(*bucket, 0);
        OpenAttempt(change) => Shards, GATEWAYS, 2, apply.open_bucket(change.bucket, change.attempt);
        CloseAttempt(change) => Shards, GATEWAYS_AND_OPERATORS, 2, apply.close_bucket(change.bucket, change.attempt);
        CreateBucket(create) => System, if is_derived(create) { OPERATORS } else { GATEWAYS }, bucket_level(create), apply.create_bucket(create);
        ActivateBucket(bucket) => System, GATEWAYS, 1, apply.activate_bucket(*bucket);
        BeginDeleteBucket(bucket) => System, GATEWAYS, 1, apply.begin_delete_bucket(*bucket);
        KeepBucket(bucket) => System, GATEWAYS, 1, apply.keep_bucket(*bucket);
        RemoveBucket(bucket) => System, GATEWAYS, 1, apply.remove_bucket(*bucket);
        ActivateAttempt(change) => System, GATEWAYS_AND_OPERATORS, 2, apply.activate_attempt(change);
        BeginDeleteAttempt(bucket) => System, GATEWAYS_AND_OPERATORS, 2, apply.begin_delete_attempt(*bucket);
        ReopenBucket(change) => System, GATEWAYS, 2, apply.reopen_bucket(change);
        ConfigureBucket(configure) => System, configurers(&configure.change), configure_level(configure), apply.configure_bucket(configure);
        RemoveAttempt(change) => System, GATEWAYS_AND_OPERATORS, 2, apply.remove_attempt(change);
        LearnRules(learn) => Shards, carriers(&learn.rules), rules_level(&learn.rules), apply.learn_rules(learn.bucket, &learn.rules);
        SettleRules(settle) => System, GATEWAYS_AND_OPERATORS, 6, apply.settle_rules(settle);
        OpenWithRules(open) => Shards, carriers(&open.rules), rules_level(&open.rules), apply.open_with_rules(open);
        AttachBucket(bucket) => Shards, OPERATORS, 8, apply.attach_bucket(*bucket);
        ReleaseSnapshot(bucket) => Shards, OPERATORS, 8, apply.release_snapshot(*bucket);
    }
    Cluster(ClusterCommand) {
        RaiseFence(writer) => Shards, NOBODY, 1, Ok(apply.raise_fence(*writer));
        RaiseRules(rules) => Shards, NOBODY, 2, Ok(apply.raise_rules(*rules));
        ConfirmTime => All, OPERATORS, 2, Ok(apply.confirm_time());
        Recover(recovery) => All, NOBODY, 3, apply.recover(recovery);
        RegisterWriter(node) => System, GATEWAYS, 1, apply.register_writer(*node);
        Found(founding) => System, NOBODY, 1, apply.found(founding);
        RegisterNode(register) => System, METADATA, 1, apply.register_node(register);
        // Voters of level 1 pass over the field, and their epochs would move differently.
        RegisterDisk(disk) => System, STORAGE, if disk.write_stop_bytes.is_some() { 2 } else { 1 }, apply.register_disk(disk);
        // A node says of itself that it stops.
        SetNodeState(set) => System, NODES, 1, apply.set_node_state(set);
        SetDiskState(set) => System, STORAGE, 1, apply.set_disk_state(set);
        ChangePlacement(change) => System, NOBODY, if moves_slots(change) { 3 } else { 1 }, apply.change_placement(change);
        DecideState(decide) => System, NOBODY, 4, apply.decide_state(decide);
        HintDisk(hint) => System, GATEWAYS, 4, apply.hint_disk(hint);
        MarkDisk(mark) => System, markers(mark), 11, apply.mark_disk(mark);
        EndEjection(disk) => System, NOBODY, 4, apply.end_ejection(*disk);
        Cordon(order) => System, OPERATORS, 4, apply.cordon(order);
        Restrict(order) => System, OPERATORS, 9, apply.restrict(order);
        EndRestrictions(node) => System, NOBODY, 9, apply.end_restrictions(*node);
        SetVoters(set) => System, NOBODY, 1, apply.set_voters(set);
        CreatePlan(plan) => System, NOBODY, 4, apply.create_plan(plan);
        CommitPlan(commit) => System, NOBODY, 4, apply.commit_plan(commit);
        RecordVoter(voter) => System, NOBODY, 1, apply.record_voter(voter);
        AnnounceAddress(announced) => System, NODES, 2, apply.announce_address(announced);
        CreateJoinToken(token) => System, OPERATORS, 1, apply.create_join_token(token);
        ConsumeJoinToken(consume) => System, METADATA, 1, apply.consume_join_token(consume);
        AdmitNode(admit) => System, METADATA, 2, apply.admit_node(admit);
        RevokeJoinToken(hash) => System, OPERATORS, 2, apply.revoke_join_token(hash);
        RecordCertificate(certificate) => System, METADATA, if certificate.roles.iter().any(|role| role.is_granted()) { 8 } else { 2 }, apply.record_certificate(certificate);
        RevokeCertificate(serial) => System, OPERATORS, 2, apply.revoke_certificate(*serial);
        DenyNode(deny) => System, OPERATORS, 2, apply.deny_node(deny);
        // Who sends it has made sure that every voter can read it.
        RaiseFeatureLevel(level) => System, NOBODY, 1, apply.raise_feature_level(*level);
        SetLeaving(set) => System, NOBODY, 3, apply.set_leaving(set);
        SettleRebuilt(groups) => System, NOBODY, 4, apply.settle_rebuilt(groups);
        // Whoever copies the last fragment sees that it was the last. The leader checks it (`meta/node/cluster/settling.rs`).
        EndMoves(moves) => System, GATEWAYS, 3, apply.end_moves(*moves);
        RecordDisk(boot) => System, STORAGE, 3, apply.record_disk(boot);
    }
    Iam(IamCommand) {
        CreateAccessKey(key) => System, OPERATORS, 1, apply.create_access_key(key);
        RevokeAccessKey(id) => System, OPERATORS, 1, apply.revoke_access_key(id);
        ChangeDirectory(change) => System, if change.needs_operator() { &[Role::Admin, Role::Restore] } else { GATEWAYS_AND_OPERATORS }, 5, apply.change_directory(change);
        ReportKeys(report) => System, GATEWAYS, 5, apply.report_keys(report);
        ClearLockout(clear) => System, OPERATORS, 5, apply.clear_lockout(clear);
        RewrapSecrets(changes) => System, NOBODY, 7, apply.rewrap_secrets(changes);
    }
    Archive(ArchiveCommand) {
        Grant(grant) => All, OPERATORS, 8, apply.grant(grant);
        RevokeGrant(domain) => All, OPERATORS, 8, apply.revoke_grant(*domain);
        BindGrant(bind) => System, BACKUPS, 8, apply.bind_grant(bind);
        FollowArchive(domain) => All, BACKUPS, 8, apply.follow_archive(*domain);
        MarkArchive(domain) => All, BACKUPS, 8, apply.mark_archive(*domain);
        ConfirmCopy(confirm) => All, BACKUPS, 8, apply.confirm_copy(confirm);
        ReportBackup(report) => System, &[Role::Backup, Role::Restore], 8, apply.report_backup(report);
        TrimArchive => All, NOBODY, 8, apply.trim_archive();
    }
    Import(ImportCommand) {
        Import(import) => Shards, &[Role::Restore], 8, apply.import(import);
        ImportPart(import) => Shards, &[Role::Restore], 8, apply.import_part(request, import);
        ReplaceLost(repack) => Shards, &[Role::Restore], 8, apply.replace_lost(repack);
        ImportTombstones(import) => Shards, &[Role::Restore], 8, apply.import_tombstones(import);
        BeginRestore(row) => System, &[Role::Restore], 8, apply.begin_restore(row);
        EndRestore(id) => System, &[Role::Admin, Role::Restore], 8, apply.end_restore(*id);
    }
    Job(JobCommand) {
        FillIn(filled) => Shards, GATEWAYS, 1, apply.fill_in(filled);
        IssueTicket(scope) => System, GATEWAYS, 4, apply.issue_ticket(scope);
        OweDamaged(damaged) => Shards, GATEWAYS, 4, apply.owe_damaged(damaged);
        RecordDamage(found) => Shards, GATEWAYS, 11, apply.record_damage(found);
        FinishDeletes(finish) => Shards, GATEWAYS, 1, apply.finish_deletes(finish);
        ParkDeletes(park) => Shards, GATEWAYS, 4, apply.park_deletes(park);
        AdvanceSafePoint(periods) => Shards, NOBODY, 4, apply.advance_safe_point(periods);
        HoldRead(hold) => Shards, GATEWAYS, 4, apply.hold_read(hold);
        ReleaseRead(hold) => Shards, GATEWAYS, 4, apply.release_read(hold);
        Expire(expire) => Shards, GATEWAYS, 6, apply.expire(request, expire);
        FillClone(bucket) => Shards, GATEWAYS, 8, apply.fill_clone(*bucket);
        RecoverKeys(recover) => Shards, if recover.began.is_some() { GATEWAYS } else { OPERATORS }, 8, apply.recover_keys(request, recover);
        TakeApart => Shards, NOBODY, 2, apply.take_apart();
        Repack(repack) => Shards, GATEWAYS, 4, apply.repack(repack);
        LearnMoves(moves) => Shards, NOBODY, 3, apply.learn_moves(moves);
        LearnQuotas(learn) => Shards, NOBODY, 5, apply.learn_quotas(learn);
        OweMoved => Shards, NOBODY, 3, apply.owe_moved();
        SettleMoves(moves) => Shards, GATEWAYS, 3, Ok(apply.settle_moves(*moves));
        Condemn(condemn) => Shards, GATEWAYS, 3, apply.condemn(condemn);
        // A census takes back what it finds needed after all. Keeping garbage harms nobody.
        Restore(restore) => Shards, GATEWAYS_AND_OPERATORS, 3, apply.restore(restore);
        ChangeQueue(order) => Shards, queue_callers(&order.change), 6, apply.change_queue(request, order);
        ChangeCopies(order) => Shards, if matches!(order.change, CopyChange::Retry(_) | CopyChange::GiveUp(_)) { OPERATORS } else { GATEWAYS }, 8, apply.change_copies(order);
        QueueCopies(order) => Shards, GATEWAYS, 8, apply.queue_copies(order);
        CreateJob(create) => System, creators(create), job_level(create.kind), apply.create_job(create);
        LeaseJob(take) => System, GATEWAYS, 3, apply.lease_job(take);
        ReportJob(report) => System, GATEWAYS, 3, apply.report_job(report);
        ReportUpgrade(report) => System, OPERATORS, 10, apply.report_upgrade(report);
        ControlJob(control) => System, OPERATORS, 3, apply.control_job(control);
        Reseal(reseal) => Shards, GATEWAYS, 7, apply.reseal(reseal);
    }
    Key(KeyCommand) {
        AddKek(add) => System, NOBODY, 7, apply.add_kek(add);
        RaiseKekFloor(floor) => Shards, METADATA, 7, apply.raise_kek_floor(floor);
        Rewrap(rewrap) => Shards, METADATA, 7, apply.rewrap(rewrap);
        ReportRekey(report) => System, NOBODY, 7, apply.report_rekey(report);
        TickKeys(tick) => System, NOBODY, 7, apply.tick_keys(tick);
        // The operator who has wrapped the secrets anew knows that the old versions are not needed.
        RetireKeks(old) => System, NOBODY, 7, apply.retire_keks(old);
        CondemnKeks(old) => System, NOBODY, 7, apply.condemn_keks(old);
        ForgetKeks(old) => System, NOBODY, 7, apply.forget_keks(old);
        PlaceVeto(veto) => System, OPERATORS_AND_BACKUPS, 7, apply.place_veto(veto);
        LiftVeto(lift) => System, OPERATORS_AND_BACKUPS, 7, apply.lift_veto(lift);
        OrderShred(order) => System, OPERATORS, 7, apply.order_shred(order);
        CancelShred(cancel) => System, OPERATORS, 7, apply.cancel_shred(cancel);
        StepShred(step) => System, NOBODY, 7, apply.step_shred(step);
        SetGate(set) => Shards, METADATA, 7, apply.set_gate(set);
    }
}

/// Returns who may change a mark of damage. A failing disk is emptied, so only its own node may call it that.
fn markers(order: &MarkDisk) -> &'static [Role] {
    match (order.node, order.mark) {
        (Some(_), _) if order.is_set => STORAGE,
        (None, DiskMark::Damaged | DiskMark::Incomplete) => GATEWAYS,
        _ => NOBODY,
    }
}

/// Returns who may make a job: gateways only one that is due by itself.
fn creators(create: &CreateJob) -> &'static [Role] {
    match create.kind {
        // Only a layout plan makes these.
        JobKind::Repack | JobKind::Rebalance => NOBODY,
        JobKind::Shred => NOBODY,
        JobKind::Rekey | JobKind::Clone | JobKind::Recover | JobKind::Upgrade => OPERATORS,
        _ if create.idle_ms.is_some() => GATEWAYS,
        _ => OPERATORS,
    }
}

/// Returns who may change a queue: only operators give events up or have them sent again.
fn queue_callers(change: &QueueChange) -> &'static [Role] {
    match change {
        QueueChange::Lease(_) | QueueChange::Report(_) | QueueChange::Trim => GATEWAYS,
        QueueChange::Test(_) => GATEWAYS_AND_OPERATORS,
        QueueChange::Replay(_) | QueueChange::Drop => OPERATORS,
    }
}

/// Returns who may configure a bucket. Gateways follow the failovers of other locations.
fn configurers(change: &BucketChange) -> &'static [Role] {
    match change {
        BucketChange::Replication(ReplicationChange::Resync(_) | ReplicationChange::Accept(_)) => OPERATORS,
        BucketChange::Replication(ReplicationChange::Stand(_)) => GATEWAYS_AND_OPERATORS,
        _ => GATEWAYS,
    }
}

fn is_replicated(rules: &BucketRules) -> bool {
    rules.replication.is_some() || rules.standing.is_some() || rules.resync.is_some() || rules.senders.is_some()
}

fn is_derived(create: &CreateBucket) -> bool {
    create.changes.iter().any(|change| matches!(change, BucketChange::Origin(_)))
}

/// Returns who may tell a shard the rules of a bucket: operators create snapshots and clones, and their failover needs no
/// gateway.
fn carriers(rules: &BucketRules) -> &'static [Role] {
    if rules.origin.is_some() || is_replicated(rules) { GATEWAYS_AND_OPERATORS } else { GATEWAYS }
}

fn rules_level(rules: &BucketRules) -> u32 {
    match &rules.replication {
        _ if rules.senders.is_some() => 11,
        Some(replication) if replication.is_checked => 11,
        _ if rules.origin.is_some() || is_replicated(rules) => 8,
        _ => 6,
    }
}

fn replica_level(replica: &Replica) -> u32 {
    if replica.announces { 11 } else { 8 }
}

fn bucket_level(create: &CreateBucket) -> u32 {
    match (&create.access, create.numbered) {
        _ if !create.changes.is_empty() => create.changes.iter().map(change_level).fold(6, u32::max),
        (Some(_), _) => 5,
        (None, true) => 2,
        (None, false) => 1,
    }
}

fn configure_level(configure: &ConfigureBucket) -> u32 {
    if configure.revision.is_some() { 11 } else { change_level(&configure.change) }
}

fn change_level(change: &BucketChange) -> u32 {
    match change {
        BucketChange::Origin(_) => 8,
        BucketChange::PutDocument(BucketDocument { name, .. }) | BucketChange::DeleteDocument(name)
            if name.kind == DocumentKind::Encryption =>
        {
            7
        }
        BucketChange::Replication(ReplicationChange::Accept(_)) => 11,
        BucketChange::Replication(ReplicationChange::Configure(replication)) if replication.is_checked => 11,
        BucketChange::Replication(_) => 8,
        _ => 6,
    }
}

fn job_level(kind: JobKind) -> u32 {
    match kind {
        JobKind::Encrypt | JobKind::Rekey | JobKind::Shred => 7,
        JobKind::Resync | JobKind::Clone | JobKind::Recover => 8,
        JobKind::Upgrade => 10,
        _ if kind.is_daily() => 6,
        _ => 3,
    }
}

/// Returns the level of a command with this part, which is `plain` unless it is sealed or compressed.
fn part_level(part: &PartRow, plain: u32) -> u32 {
    if part.envelope.is_none() && part.compression.is_none() && part.body.is_sealed_with(None) { plain } else { 7 }
}

fn transaction_level(transaction: &Transaction) -> u32 {
    let is_coded =
        |step: &Step| matches!(step, Step::Copy(copy) if copy.envelope.is_some() || copy.compression.is_some());
    if transaction.steps.iter().any(is_coded) { 7 } else { 6 }
}

fn put_level(put: &PutObject) -> u32 {
    if let Some(replica) = &put.replica {
        return replica_level(replica);
    }
    match put.acl {
        _ if put.body.envelope.is_some() || put.body.compression.is_some() => 7,
        _ if put.version.is_some() || !put.tags.is_empty() || put.lock.is_some() => 6,
        Some(_) => 5,
        None => 1,
    }
}

fn upload_level(create: &CreateUpload) -> u32 {
    if let Some(replica) = &create.replica {
        return replica_level(replica);
    }
    match (&create.acl, &create.initiator) {
        _ if create.envelope.is_some() => 7,
        _ if !create.tags.is_empty() || create.lock.is_some() => 6,
        (None, None) => 1,
        _ => 5,
    }
}

fn moves_slots(change: &ChangePlacement) -> bool {
    change.add.iter().any(|pg| !pg.moved.is_empty())
}

/// Returns whether a command adds rows on behalf of a client: what is refused where voters have little room. Deletes,
/// background work and what operators order to help pass.
pub fn grows(command: &Command) -> bool {
    match command {
        Command::Object(ObjectCommand::Transact(transaction)) => {
            transaction.steps.iter().any(|step| matches!(step, Step::Complete(_) | Step::Copy(_)))
        }
        Command::Object(ObjectCommand::ChangeObject(ChangeObject { change: ObjectChange::Tags(tags), .. })) => {
            !tags.is_empty()
        }
        Command::Job(JobCommand::ChangeQueue(ChangeQueue { queue, change: QueueChange::Test(_) })) => {
            !queue.account.is_empty()
        }
        Command::Import(ImportCommand::Import(_) | ImportCommand::ImportPart(_)) => true,
        // Lifecycle rules are a way to make room.
        Command::Bucket(BucketCommand::ConfigureBucket(ConfigureBucket {
            change: BucketChange::PutDocument(document),
            ..
        })) => document.name.kind != DocumentKind::Lifecycle,
        Command::Object(
            ObjectCommand::PutObject(_)
            | ObjectCommand::AppendObject(_)
            | ObjectCommand::CreateUpload(_)
            | ObjectCommand::PutPart(_)
            | ObjectCommand::CompleteUpload(_),
        )
        | Command::Job(JobCommand::QueueCopies(_))
        | Command::Job(JobCommand::FillClone(_) | JobCommand::RecoverKeys(_))
        | Command::Bucket(BucketCommand::CreateBucket(_)) => true,
        _ => false,
    }
}

/// Returns the node that alone may send the command, where it speaks of one.
pub(crate) const fn speaks_of(command: &Command) -> Option<NodeId> {
    let command = match command {
        Command::Job(JobCommand::HoldRead(hold) | JobCommand::ReleaseRead(hold)) => return Some(hold.node),
        Command::Cluster(command) => command,
        Command::Archive(command) => return command.sender(),
        Command::Job(JobCommand::IssueTicket(scope)) => return Some(scope.gateway),
        Command::Job(JobCommand::ChangeCopies(ChangeCopies { change: CopyChange::Lease(node), .. })) => {
            return Some(*node);
        }
        Command::Job(JobCommand::LeaseJob(take)) => return Some(take.node),
        Command::Job(JobCommand::ChangeQueue(ChangeQueue { change: QueueChange::Lease(take), .. })) => {
            return Some(take.node);
        }
        _ => return None,
    };
    match command {
        ClusterCommand::RegisterWriter(node) => Some(*node),
        ClusterCommand::RegisterDisk(disk) => Some(disk.node),
        ClusterCommand::RecordDisk(boot) => Some(boot.node),
        ClusterCommand::AnnounceAddress(announced) => Some(announced.node),
        ClusterCommand::HintDisk(hint) => Some(hint.node),
        ClusterCommand::MarkDisk(mark) => mark.node,
        ClusterCommand::SetNodeState(set) => Some(set.node),
        _ => None,
    }
}

/// Returns whether the command claims a state that no node may claim of itself: all but that it stops.
pub(crate) fn claims_state(command: &Command) -> bool {
    matches!(command, Command::Cluster(ClusterCommand::SetNodeState(set)) if set.state != State::Down)
}
