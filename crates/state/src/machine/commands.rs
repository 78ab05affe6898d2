//! The table of all metadata commands. Each row names the groups that decide the command, the roles that may send it,
//! the feature that it needs, and its handler.
//!
//! A command without a row does not compile. A new command is a variant in `plinth_protocol`, a row here, the function
//! that the row names, and its decision in `audit/acts.rs`.

use super::apply::Apply;
use crate::StateError;
use crate::store::View;
use plinth_protocol::access::{AccessCommand, OperatorRole};
use plinth_protocol::audit::{AuditCommand, Writer};
use plinth_protocol::backup::archive::ArchiveCommand;
use plinth_protocol::bucket::{BucketChange, BucketDocument, BucketRules, DocumentKind};
use plinth_protocol::cluster::map::{DiskMark, Feature, State};
use plinth_protocol::cluster::pools::{ClassRecord, PoolChange};
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::events::{ChangeQueue, QueueChange};
use plinth_protocol::keys::erasure::StartErasure;
use plinth_protocol::meta::WriteKind;
use plinth_protocol::meta::*;
use plinth_protocol::object::PartRow;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::repair::damage::MarkDisk;
use plinth_protocol::replication::{ChangeCopies, CopyChange, Replica, ReplicationChange};
use plinth_protocol::site::MoveSite;
use plinth_protocol::site::keys::{KeyAction, KeyStep, SettleKeys};
use plinth_protocol::site::state::SiteReport;
use plinth_protocol::usage::UsageCommand;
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
    /// The feature level from which on it may stand in a log: voters below it can't read it, or would apply it
    /// otherwise.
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
    ($apply:ident, $request:ident, $whole:ident: $($family:ident($commands:ident) {
        $($command:ident $(($record:pat))? => $group:ident, $callers:expr, $feature:expr, $handle:expr;)*
    })*) => {
        /// Returns what holds for a command.
        #[allow(unused_variables)]
        pub fn rule(command: &Command) -> Rule {
            use Feature::*;
            match command {
                $($(Command::$family($commands::$command $(($record))?) =>
                    Rule { group: Served::$group, callers: $callers, level: $feature.level() },)*)*
            }
        }

        impl<V: View> Apply<'_, V> {
            /// Applies a command that has passed all checks that hold for every command.
            #[allow(unused_variables)]
            pub(crate) fn execute(&mut self, $request: RequestId, $whole: &Command) -> Result<Outcome, StateError> {
                let $apply = self;
                match $whole {
                    $($(Command::$family($commands::$command $(($record))?) => $handle,)*)*
                }
            }
        }
    };
}

commands! { apply, request, whole:
    Object(ObjectCommand) {
        PutObject(put) => Shards, GATEWAYS, put_feature(put), apply.put_object(request, put);
        DeleteObject(delete) => Shards, GATEWAYS, if let Some(replica) = &delete.replica { replica_feature(replica) } else if delete.version.is_some() || delete.bypass { Versions } else { Base }, apply.delete_object(request, delete);
        CreateUpload(create) => Shards, GATEWAYS, upload_feature(create), apply.create_upload(request, create);
        PutPart(put) => Shards, GATEWAYS, part_feature(&put.part, Base), apply.put_part(request, put);
        CompleteUpload(complete) => Shards, GATEWAYS, Base, apply.complete_upload(request, complete);
        AbortUpload(abort) => Shards, GATEWAYS, Base, apply.abort_upload(abort);
        SetObjectAcl(set) => Shards, GATEWAYS, if set.version_id.is_some() { Versions } else { Iam }, apply.set_object_acl(set);
        ChangeObject(change) => Shards, GATEWAYS, match &change.change { ObjectChange::Replica(state) => replica_feature(&state.replica), ObjectChange::Envelope(_) => Encryption, _ => Versions }, apply.change_object(change);
        AppendObject(append) => Shards, GATEWAYS, append.head.iter().fold(part_feature(&append.part, Versions), |feature, head| part_feature(head, feature)), apply.append_object(request, append);
        Transact(transaction) => Shards, GATEWAYS, transaction_feature(transaction), apply.transact(request, transaction);
        ReplaceMetadata(replace) => Shards, GATEWAYS, CopiesInPlace, apply.replace_metadata(request, replace);
    }
    Bucket(BucketCommand) {
        OpenBucket(bucket) => Shards, GATEWAYS, Base, apply.open_bucket(*bucket, 0);
        CloseBucket(bucket) => Shards, GATEWAYS, Base, apply.close_bucket(*bucket, 0);
        OpenAttempt(change) => Shards, GATEWAYS_AND_OPERATORS, NumberedBucketChanges, apply.open_bucket(change.bucket, change.attempt);
        CloseAttempt(change) => Shards, GATEWAYS_AND_OPERATORS, NumberedBucketChanges, apply.close_bucket(change.bucket, change.attempt);
        CreateBucket(create) => System, bucket_creators(create), bucket_feature(create), apply.create_bucket(create);
        ActivateBucket(bucket) => System, GATEWAYS, Base, apply.activate_bucket(*bucket);
        BeginDeleteBucket(bucket) => System, GATEWAYS, Base, apply.begin_delete_bucket(*bucket);
        KeepBucket(bucket) => System, GATEWAYS, Base, apply.keep_bucket(*bucket);
        RemoveBucket(bucket) => System, GATEWAYS, Base, apply.remove_bucket(*bucket);
        ActivateAttempt(change) => System, GATEWAYS_AND_OPERATORS, NumberedBucketChanges, apply.activate_attempt(change);
        BeginDeleteAttempt(bucket) => System, GATEWAYS_AND_OPERATORS, NumberedBucketChanges, apply.begin_delete_attempt(*bucket);
        PauseAttempt(change) => Shards, GATEWAYS_AND_OPERATORS, PausedDeletions, apply.pause_attempt(change);
        ReopenBucket(change) => System, GATEWAYS_AND_OPERATORS, NumberedBucketChanges, apply.reopen_bucket(change);
        ConfigureBucket(configure) => System, configurers(&configure.change), configure_feature(configure), apply.configure_bucket(configure);
        RemoveAttempt(change) => System, GATEWAYS_AND_OPERATORS, NumberedBucketChanges, apply.remove_attempt(change);
        LearnRules(learn) => Shards, carriers(&learn.rules), rules_feature(&learn.rules), apply.learn_rules(learn.bucket, &learn.rules);
        SettleRules(settle) => System, GATEWAYS_AND_OPERATORS, Versions, apply.settle_rules(settle);
        // An operator's refused deletion opens the bucket again, with whatever rules it has.
        OpenWithRules(open) => Shards, GATEWAYS_AND_OPERATORS, rules_feature(&open.rules), apply.open_with_rules(open);
        AttachBucket(bucket) => Shards, OPERATORS, Snapshots, apply.attach_bucket(*bucket);
        ReleaseSnapshot(bucket) => Shards, OPERATORS, Snapshots, apply.release_snapshot(*bucket);
        PrepareSnapshot(round) => Shards, OPERATORS, Splits, apply.prepare_snapshot(round);
        TakeSnapshot(round) => Shards, OPERATORS, Splits, apply.take_snapshot(round);
        ReturnRoom(command) => Shards, GATEWAYS, Splits, apply.return_room(command);
        GrantRoom(grant) => Shards, GATEWAYS, Splits, apply.grant_room(grant);
    }
    Cluster(ClusterCommand) {
        RaiseFence(writer) => Shards, NOBODY, Base, Ok(apply.raise_fence(*writer));
        RaiseRules(rules) => Shards, NOBODY, match *rules { ..=RULES_STRICT => StrictRules, RULES_METERED => Metering, RULES_SPLIT_SAFE => SplitSafeRules, _ => SiteChecks }, Ok(apply.raise_rules(*rules));
        ConfirmTime => All, OPERATORS, StrictRules, Ok(apply.confirm_time());
        NoteClock(note) => All, NOBODY, CorrectedTime, Ok(apply.note_clock(note));
        CorrectTime(calendar) => System, OPERATORS, CorrectedTime, apply.correct_time(calendar);
        Recover(recovery) => All, NOBODY, SurvivorRecovery, apply.recover(recovery);
        RegisterWriter(node) => System, GATEWAYS, Base, apply.register_writer(*node);
        Found(founding) => System, NOBODY, Base, apply.found(founding);
        RegisterNode(register) => System, METADATA, Base, apply.register_node(register);
        RegisterDisk(disk) => System, STORAGE, disk_feature(disk), apply.register_disk(disk);
        // A node says of itself that it stops.
        SetNodeState(set) => System, NODES, Base, apply.set_node_state(set);
        SetDiskState(set) => System, STORAGE, Base, apply.set_disk_state(set);
        ChangePlacement(change) => System, NOBODY, if moves_slots(change) { SlotMoves } else { Base }, apply.change_placement(change);
        ChangePools(change) => System, OPERATORS, pool_feature(change), apply.change_pools(change);
        DecideState(decide) => System, NOBODY, StateNotes, apply.decide_state(decide);
        HintDisk(hint) => System, GATEWAYS, SlowDisks, apply.hint_disk(hint);
        MarkDisk(mark) => System, markers(mark), if mark.mark == DiskMark::Erased { ProfileEditions } else { DamageRecords }, apply.mark_disk(mark);
        EndEjection(disk) => System, NOBODY, SlowDisks, apply.end_ejection(*disk);
        Cordon(command) => System, OPERATORS, StateNotes, apply.cordon(command);
        SetDomain(set) => System, OPERATORS, DomainChanges, apply.set_domain(set);
        Restrict(command) => System, OPERATORS, TimedRestrictions, apply.restrict(command);
        EndRestrictions(node) => System, NOBODY, TimedRestrictions, apply.end_restrictions(*node);
        SetVoters(set) => System, NOBODY, Base, apply.set_voters(set);
        CreatePlan(plan) => System, NOBODY, LayoutPlans, apply.create_plan(plan);
        CommitPlan(commit) => System, NOBODY, LayoutPlans, apply.commit_plan(commit);
        RecordVoter(voter) => System, NOBODY, Base, apply.record_voter(voter);
        AnnounceAddress(announced) => System, NODES, AnnouncedAddresses, apply.announce_address(announced);
        CreateJoinToken(token) => System, OPERATORS, if token.names.is_empty() { Base } else { ProfileEditions }, apply.create_join_token(token);
        ConsumeJoinToken(consume) => System, METADATA, Base, apply.consume_join_token(consume);
        AdmitNode(admit) => System, METADATA, RecordedCertificates, apply.admit_node(admit);
        RevokeJoinToken(hash) => System, OPERATORS, RecordedCertificates, apply.revoke_join_token(hash);
        RecordCertificate(certificate) => System, METADATA, if certificate.roles.iter().any(|role| role.is_granted()) { Backups } else { RecordedCertificates }, apply.record_certificate(certificate);
        RevokeCertificate(serial) => System, OPERATORS, RecordedCertificates, apply.revoke_certificate(*serial);
        DenyNode(deny) => System, OPERATORS, RecordedCertificates, apply.deny_node(deny);
        // Who sends it has made sure that every voter can read it.
        RaiseFeatureLevel(level) => System, NOBODY, Base, apply.raise_feature_level(*level);
        SetLeaving(set) => System, NOBODY, SlotMoves, apply.set_leaving(set);
        SettleRebuilt(groups) => System, NOBODY, EarlySettling, apply.settle_rebuilt(groups);
        // Whoever copies the last fragment sees that it was the last. The leader checks it (`meta/node/cluster/settling.rs`).
        EndMoves(moves) => System, GATEWAYS, SlotMoves, apply.end_moves(*moves);
        RecordDisk(boot) => System, STORAGE, DiskHistory, apply.record_disk(boot);
    }
    Iam(IamCommand) {
        CreateAccessKey(key) => System, OPERATORS, Base, apply.create_access_key(key);
        RevokeAccessKey(id) => System, OPERATORS, Base, apply.revoke_access_key(id);
        ChangeDirectory(change) => System, if change.needs_operator() { &[Role::Admin, Role::Restore] } else { GATEWAYS_AND_OPERATORS }, if change.is_of_sharing() { Sharing } else { Iam }, apply.change_directory(change);
        ReportKeys(report) => System, GATEWAYS, Iam, apply.report_keys(report);
        ClearLockout(clear) => System, OPERATORS, Iam, apply.clear_lockout(clear);
        RewrapSecrets(changes) => System, NOBODY, Encryption, apply.rewrap_secrets(changes);
        PairSite(site) => System, OPERATORS, Sites, apply.pair_site(site);
        UnpairSite => System, OPERATORS, Sites, apply.unpair_site();
        MoveSite(it) => System, OPERATORS, move_feature(it), apply.move_site(it, true);
        FollowSite(it) => System, GATEWAYS, move_feature(it), apply.move_site(it, false);
        FollowAccount(follow) => System, GATEWAYS, Sites, apply.follow_account(follow);
        ReportSite(report) => System, GATEWAYS, if matches!(**report, SiteReport::Own(_)) { SiteChecks } else { Sites }, apply.report_site(report);
        AcceptChange(id) => System, OPERATORS, Sites, apply.accept_change(*id);
        StartDrill => System, OPERATORS, Sites, apply.start_drill(false);
        StartFullDrill => System, OPERATORS, SiteChecks, apply.start_drill(true);
    }
    Archive(ArchiveCommand) {
        Grant(grant) => All, OPERATORS, if grant.shards.is_some() { BackupRanges } else if grant.limits.is_hold_chosen { WatchedGrants } else { Backups }, apply.grant(grant);
        DropAgent(it) => Shards, METADATA, WatchedGrants, apply.drop_agent(*it);
        RevokeGrant(domain) => All, &[Role::Admin, Role::Meta], Backups, apply.revoke_grant(*domain);
        BindGrant(bind) => System, BACKUPS, Backups, apply.bind_grant(bind);
        FollowArchive(domain) => All, BACKUPS, Backups, apply.follow_archive(*domain);
        MarkArchive(domain) => All, BACKUPS, Backups, apply.mark_archive(*domain);
        ConfirmCopy(confirm) => All, BACKUPS, Backups, apply.confirm_copy(confirm);
        ReportBackup(report) => System, &[Role::Backup, Role::Restore], Backups, apply.report_backup(report);
        ReportLevel(report) => System, BACKUPS, NarrowStripes, apply.report_level(*report);
        ReportRepository((domain, report)) => System, BACKUPS, BackupRanges, apply.report_repository(*domain, report);
        TrimArchive => All, NOBODY, Backups, apply.trim_archive();
    }
    Import(ImportCommand) {
        Import(import) => Shards, &[Role::Restore], Backups, apply.import(import);
        ImportPart(import) => Shards, &[Role::Restore], Backups, apply.import_part(request, import);
        ReplaceLost(repack) => Shards, &[Role::Restore], Backups, apply.replace_lost(repack);
        ImportTombstones(import) => Shards, &[Role::Restore], Backups, apply.import_tombstones(import);
        ImportErasure(row) => System, &[Role::Restore], RestoredControls, apply.import_erasure(row);
        ImportRestore(row) => System, &[Role::Restore], RestoredControls, apply.import_restore(row);
        SettleRestore(it) => System, OPERATORS, RestoredControls, apply.settle_restore(it.0);
        ReportRange(report) => System, &[Role::Restore], BackupRanges, apply.report_range(report);
        BeginRestore(row) => System, &[Role::Restore],
            if row.is_announcement { GuardedRestores } else if row.joint.is_some() { BackupRanges } else if row.erased_until.is_some() || !row.unsettled.is_empty() { RestoredControls } else { Backups }, apply.begin_restore(row);
        EndRestore(id) => System, &[Role::Admin, Role::Restore], Backups, apply.end_restore(*id);
    }
    Job(JobCommand) {
        FillIn(filled) => Shards, GATEWAYS, Base, apply.fill_in(filled);
        FillInMany(all) => Shards, GATEWAYS, SharedFillIns, all.iter().try_fold(Outcome::Done, |_, filled| apply.fill_in(filled));
        IssueToken(scope) => System, GATEWAYS, RepairTokens, apply.issue_token(scope);
        MarkMissing(damaged) => Shards, GATEWAYS, RepairQueue, apply.mark_missing(damaged);
        RecordDamage(found) => Shards, GATEWAYS, DamageRecords, apply.record_damage(found);
        WriteOff(lost) => Shards, GATEWAYS, CheckedRecoveries, apply.write_off(lost);
        FinishDeletes(finish) => Shards, GATEWAYS, Base, apply.finish_deletes(finish);
        ParkDeletes(park) => Shards, GATEWAYS, ParkedDeletes, apply.park_deletes(park);
        AdvanceSafePoint(periods) => Shards, NOBODY, SafePoint, apply.advance_safe_point(periods);
        HoldRead(hold) => Shards, GATEWAYS, SafePoint, apply.hold_read(hold);
        ReleaseRead(hold) => Shards, GATEWAYS, SafePoint, apply.release_read(hold);
        Expire(expire) => Shards, GATEWAYS, DailyJobs, apply.expire(request, expire);
        FillClone(bucket) => Shards, GATEWAYS, Snapshots, apply.fill_clone(*bucket);
        RecoverKeys(recover) => Shards, if recover.began.is_some() { GATEWAYS } else { OPERATORS },
            if recover.erased.is_empty() { Snapshots } else { CountedErasures }, apply.recover_keys(request, recover);
        TakeApart => Shards, NOBODY, StrictRules, apply.take_apart();
        Repack(repack) => Shards, GATEWAYS, if repack.transition.is_some() { Pools } else { LayoutPlans }, apply.repack(repack);
        Transition(transition) => Shards, GATEWAYS, Pools, apply.change_class(transition);
        LearnMoves(moves) => Shards, NOBODY, SlotMoves, apply.learn_moves(moves);
        LearnQuotas(learn) => Shards, NOBODY, Quotas, apply.learn_quotas(learn);
        ScanMoved => Shards, NOBODY, SlotMoves, apply.scan_moved();
        IndexStripes => Shards, NOBODY, StripeIndex, apply.fill_index();
        DistrustIndex => Shards, NOBODY, IndexRebuilds, Ok(apply.distrust_index());
        RebuildIndex => Shards, OPERATORS, IndexRebuilds, Ok(apply.rebuild_index());
        SettleRecovery(checked_ms) => Shards, GATEWAYS, CheckedRecoveries, Ok(apply.settle_recovery(*checked_ms));
        SettleMoves(moves) => Shards, GATEWAYS, SlotMoves, Ok(apply.settle_moves(*moves));
        Condemn(condemn) => Shards, GATEWAYS, Jobs, apply.condemn(condemn);
        // A census takes back what it finds needed after all. Keeping garbage harms nobody.
        Restore(restore) => Shards, GATEWAYS_AND_OPERATORS, Jobs, apply.restore(restore);
        ChangeQueue(command) => Shards, queue_callers(&command.change),
            if matches!(command.change, QueueChange::ReplayAfter(_)) { OrderedReplays } else { Events }, apply.change_queue(request, command);
        ChangeCopies(command) => Shards, if matches!(command.change, CopyChange::Retry(_) | CopyChange::GiveUp(_)) { OPERATORS } else { GATEWAYS }, Replication, apply.change_copies(command);
        QueueCopies(command) => Shards, GATEWAYS, Replication, apply.queue_copies(command);
        SettleKeys(command) => Shards, GATEWAYS, steps_feature(command), apply.settle_keys(command);
        CreateJob(create) => System, creators(create), job_feature(create.kind), apply.create_job(create);
        LeaseJob(take) => System, GATEWAYS, if take.part.is_some() { JobParts } else { Jobs }, apply.lease_job(take);
        DivideJob(divide) => System, GATEWAYS, JobParts, apply.divide_job(divide);
        ReportJob(report) => System, GATEWAYS, report_feature(report, Jobs), apply.report_job(report);
        ReportUpgrade(report) => System, OPERATORS, report_feature(report, ManagedUpgrades), apply.report_upgrade(report);
        ControlJob(control) => System, OPERATORS, if control.request == plinth_protocol::meta::JobRequest::Urge { UrgentJobs } else { Jobs }, apply.control_job(control);
        Reseal(reseal) => Shards, GATEWAYS, Encryption, apply.reseal(reseal);
        Pack(command) => Shards, GATEWAYS, Packs, apply.pack_command(command);
    }
    Key(KeyCommand) {
        AddKek(add) => System, NOBODY, Encryption, apply.add_kek(add);
        RaiseMinKekVersion(minimum) => Shards, METADATA, Encryption, apply.raise_min_kek_version(minimum);
        Rewrap(rewrap) => Shards, METADATA, Encryption, apply.rewrap(rewrap);
        ReportRekey(report) => System, NOBODY, Encryption, apply.report_rekey(report);
        TickKeys(tick) => System, NOBODY, Encryption, apply.tick_keys(tick);
        // The operator who has wrapped the secrets anew knows that the old versions are not needed.
        RetireKeks(old) => System, NOBODY, Encryption, apply.retire_keks(old);
        CondemnKeks(old) => System, NOBODY, Encryption, apply.condemn_keks(old);
        ForgetKeks(old) => System, NOBODY, Encryption, apply.forget_keks(old);
        PlaceVeto(veto) => System, &[Role::Admin, Role::Backup, Role::Restore], Encryption, apply.place_veto(veto);
        LiftVeto(lift) => System, OPERATORS_AND_BACKUPS, Encryption, apply.lift_veto(lift);
        StartShred(command) => System, OPERATORS, Encryption, apply.start_shred(command);
        CancelShred(cancel) => System, OPERATORS, Encryption, apply.cancel_shred(cancel);
        StepShred(step) => System, NOBODY, Encryption, apply.step_shred(step);
        SetGate(set) => Shards, METADATA, Encryption, apply.set_gate(set);
    }
    Shard(ShardCommand) {
        LearnRange(range) => Shards, NOBODY, Splits, Ok(apply.learn_range(range));
        Plan(plan) => System, NOBODY, Splits, apply.plan_split(plan);
        // `Machine` applies one that has an entry of its own.
        Split(split) => Shards, NOBODY, Splits, Ok(super::apply::refuse(RefusalKind::Invalid, "a split needs an entry of its own"));
        Publish(split) => System, NOBODY, Splits, apply.publish_split(split);
        Trim => Shards, NOBODY, Splits, apply.trim_range(u32::MAX);
        TrimRows(rows) => Shards, NOBODY, ShortTrims, apply.trim_range(*rows);
        SetNodes(set) => System, NOBODY, Sets, apply.set_nodes(set);
        PlanMove(plan) => System, NOBODY, Sets, apply.plan_move(plan);
        EndMove(end) => System, NOBODY, Sets, apply.end_move(end);
        RecoverSet(recovery) => System, NOBODY, Sets, apply.recover_set(recovery);
        SealGroups(groups) => Shards, NOBODY, GroupRemoval, apply.seal_groups(groups);
        RemoveGroups(groups) => System, NOBODY, GroupRemoval, apply.remove_groups(groups);
    }
    Usage(UsageCommand) {
        ReportTraffic(report) => System, GATEWAYS, Metering, apply.report_traffic(report);
        SampleStorage(sizes) => System, GATEWAYS, Metering, apply.sample_storage(sizes);
    }
    Erasure(ErasureCommand) {
        StartErasure(start) => System, OPERATORS, erasure_feature(start), apply.start_erasure(start);
        EraseVersion(delete) => Shards, GATEWAYS, Erasures, apply.delete_object(request, delete);
        ReportErasure(report) => System, GATEWAYS, Erasures, apply.report_erasure(report);
        AdvanceErasure(id) => System, GATEWAYS, Erasures, apply.advance_erasure(*id);
        ConfirmErasure(confirm) => System, OPERATORS, Erasures, apply.confirm_erasure(confirm);
    }
    Audit(AuditCommand) {
        AddCheckpoint(checkpoint) => System, if matches!(Writer::of(&checkpoint.stream), Some(Writer::Node(_))) { NODES } else { METADATA }, Audit, apply.add_checkpoint(checkpoint);
        NoteArchived(place) => System, GATEWAYS, Audit, apply.note_segments(place, false);
        NoteExpired(place) => System, GATEWAYS, Audit, apply.note_segments(place, true);
        NoteChecked(checked) => System, GATEWAYS, CheckedTrail, apply.note_checked(&checked.0, checked.1);
        NoteFlaw(flaw) => System, &[Role::Gateway, Role::Meta, Role::Storage, Role::Admin], CheckedTrail, apply.note_flaw(flaw);
        TrimRecords(number) => All, NOBODY, Audit, apply.trim_records(*number);
    }
    Access(AccessCommand) {
        PutOperator(it) => System, OPERATORS, if it.role == OperatorRole::Automation { ProfileEditions } else { Operators }, apply.access_command(whole);
        RecoverOfficer(it) => System, METADATA, StrictAccess, apply.access_command(whole);
        RevokeOperator(it) => System, OPERATORS, Operators, apply.access_command(whole);
        EnforceRoles => System, OPERATORS, Operators, apply.access_command(whole);
        SetProfile(it) => System, OPERATORS, Operators, apply.access_command(whole);
        ExemptReads(it) => System, OPERATORS, Operators, apply.access_command(whole);
        Approve(it) => System, OPERATORS, Operators, apply.access_command(whole);
        Reject(it) => System, OPERATORS, Operators, apply.access_command(whole);
        ConfirmReview(it) => System, OPERATORS, Operators, apply.access_command(whole);
        BeginRotation(it) => System, OPERATORS, Operators, apply.access_command(whole);
        AdvanceRotation(it) => System, OPERATORS, Operators, apply.access_command(whole);
        AcknowledgeFlaws(it) => System, OPERATORS, CheckedTrail, apply.access_command(whole);
        ReportConsole(it) => System, OPERATORS, CheckedTrail, apply.access_command(whole);
        AllowWipe(it) => System, OPERATORS, ProfileEditions, apply.access_command(whole);
        DenySigner(it) => System, OPERATORS, Operators, apply.access_command(whole);
    }
}

/// Returns the rules that shards follow at a feature level.
pub fn rules_at(level: u32) -> u32 {
    match level {
        _ if level >= Feature::CheckedRecoveries.level() => plinth_protocol::meta::RULES_REWRITES,
        _ if level >= Feature::SiteChecks.level() => RULES_SITE_CHECKS,
        _ if level >= Feature::SplitSafeRules.level() => RULES_SPLIT_SAFE,
        _ if level >= Feature::Metering.level() => RULES_METERED,
        _ => RULES_STRICT,
    }
}

/// Returns who may change a mark of damage. A failing disk is emptied, so only its own node may call it that.
fn markers(command: &MarkDisk) -> &'static [Role] {
    match (command.node, command.mark) {
        (Some(_), _) if command.is_set => STORAGE,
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
        QueueChange::Replay(_) | QueueChange::ReplayAfter(_) | QueueChange::Drop => OPERATORS,
    }
}

/// Returns who may configure a bucket. Gateways follow the failovers of other locations.
fn configurers(change: &BucketChange) -> &'static [Role] {
    match change {
        BucketChange::Replication(ReplicationChange::Resync(_) | ReplicationChange::Accept(_)) => OPERATORS,
        BucketChange::Replication(
            ReplicationChange::Stand(_) | ReplicationChange::Join(_) | ReplicationChange::Leave,
        ) => GATEWAYS_AND_OPERATORS,
        _ => GATEWAYS,
    }
}

fn is_replicated(rules: &BucketRules) -> bool {
    rules.replication.is_some() || rules.standing.is_some() || rules.resync.is_some() || rules.senders.is_some()
}

fn is_derived(create: &CreateBucket) -> bool {
    create.changes.iter().any(|change| matches!(change, BucketChange::Origin(_)))
}

/// Returns who may tell a shard the rules of a bucket: operators create buckets, snapshots and clones, and their failover
/// needs no gateway.
fn carriers(rules: &BucketRules) -> &'static [Role] {
    if rules.notifications.is_none() || rules.origin.is_some() || is_replicated(rules) {
        GATEWAYS_AND_OPERATORS
    } else {
        GATEWAYS
    }
}

fn rules_feature(rules: &BucketRules) -> Feature {
    match &rules.replication {
        _ if rules.rewind.is_some() || rules.earlier_twin.is_some() => Feature::Rewinds,
        _ if rules.twin.is_some() => Feature::SiteChecks,
        _ if rules.site_rule().is_some() => Feature::Sites,
        _ if rules.senders.is_some() => Feature::NamedSenders,
        Some(replication) if replication.is_checked => Feature::NamedSenders,
        _ if rules.origin.is_some() => Feature::Snapshots,
        _ if is_replicated(rules) => Feature::Replication,
        _ => Feature::Versions,
    }
}

fn replica_feature(replica: &Replica) -> Feature {
    match replica {
        Replica { offset_ms: Some(_), .. } => Feature::CorrectedTime,
        Replica { is_from_outside: true, .. } => Feature::SiteChecks,
        Replica { announces: true, .. } => Feature::NamedSenders,
        _ => Feature::Replication,
    }
}

fn steps_feature(command: &SettleKeys) -> Feature {
    let is_of_rewind = |step: &KeyStep| matches!(step.action, KeyAction::RemoveMarker(_) | KeyAction::StoreBase(_));
    if command.steps.iter().any(is_of_rewind) { Feature::Rewinds } else { Feature::SiteChecks }
}

fn move_feature(command: &MoveSite) -> Feature {
    if command.from.until_ms.or(command.to.until_ms).is_some() { Feature::SiteChecks } else { Feature::Sites }
}

fn pool_feature(change: &PoolChange) -> Feature {
    match change {
        PoolChange::Map(ClassRecord { class, .. }) | PoolChange::Unmap(class) => class.feature(),
        PoolChange::StartDailyPacking | PoolChange::StopDailyPacking => Feature::Packs,
        _ => Feature::Pools,
    }
}

/// Returns who may create a bucket. An operator's is private, and has no rule that sends or deletes objects.
fn bucket_creators(create: &CreateBucket) -> &'static [Role] {
    let is_plain = create.changes.iter().all(|it| matches!(it, BucketChange::Versioning(_) | BucketChange::Lock(_)))
        && create.access.is_none()
        && !create.name.starts_with('_')
        && !create.owner.starts_with('_');
    match (is_derived(create), is_plain) {
        (true, _) => OPERATORS,
        (false, true) => GATEWAYS_AND_OPERATORS,
        (false, false) => GATEWAYS,
    }
}

fn bucket_feature(create: &CreateBucket) -> Feature {
    match (&create.access, create.numbered) {
        _ if !create.changes.is_empty() => {
            create.changes.iter().map(change_feature).fold(Feature::Versions, Feature::max)
        }
        (Some(_), _) => Feature::Iam,
        (None, true) => Feature::NumberedBucketChanges,
        (None, false) => Feature::Base,
    }
}

fn configure_feature(configure: &ConfigureBucket) -> Feature {
    let least = match configure {
        ConfigureBucket { over: Some(_), .. } => Feature::GuardedRestores,
        ConfigureBucket { revision: Some(_), .. } => Feature::BucketRevisions,
        _ => Feature::Base,
    };
    least.max(change_feature(&configure.change))
}

fn change_feature(change: &BucketChange) -> Feature {
    match change {
        BucketChange::Origin(_) => Feature::Snapshots,
        BucketChange::PutDocument(BucketDocument { name, .. }) | BucketChange::DeleteDocument(name)
            if name.kind == DocumentKind::Encryption =>
        {
            Feature::Encryption
        }
        BucketChange::Replication(ReplicationChange::Join(_) | ReplicationChange::Leave) => Feature::Sites,
        BucketChange::Replication(ReplicationChange::Twin(_) | ReplicationChange::NewTwin(_)) => Feature::SiteChecks,
        BucketChange::Replication(ReplicationChange::Mark(_)) => Feature::Rewinds,
        BucketChange::Replication(ReplicationChange::Accept(_)) => Feature::NamedSenders,
        BucketChange::Replication(ReplicationChange::Configure(replication)) if replication.is_checked => {
            Feature::NamedSenders
        }
        BucketChange::Replication(_) => Feature::Replication,
        _ => Feature::Versions,
    }
}

fn report_feature(report: &ReportJob, plain: Feature) -> Feature {
    match (&report.failure, report.part) {
        _ if report.is_partial => Feature::PartialResults,
        (Some(_), _) => Feature::JobFailures,
        (None, Some(_)) => Feature::JobParts,
        (None, None) => plain,
    }
}

fn job_feature(kind: JobKind) -> Feature {
    match kind {
        JobKind::Encrypt | JobKind::Rekey | JobKind::Shred => Feature::Encryption,
        JobKind::Resync => Feature::Replication,
        JobKind::Clone | JobKind::Recover => Feature::Snapshots,
        JobKind::Upgrade => Feature::ManagedUpgrades,
        JobKind::Pack => Feature::Packs,
        _ if kind.is_daily() => Feature::DailyJobs,
        _ => Feature::Jobs,
    }
}

/// Returns the feature that a command with this part needs, which is `plain` unless it is sealed or compressed.
fn part_feature(part: &PartRow, plain: Feature) -> Feature {
    if part.envelope.is_none() && part.compression.is_none() && part.body.is_sealed_with(None) {
        plain
    } else {
        Feature::Encryption
    }
}

fn transaction_feature(transaction: &Transaction) -> Feature {
    let is_coded =
        |step: &Step| matches!(step, Step::Copy(copy) if copy.envelope.is_some() || copy.compression.is_some());
    if transaction.steps.iter().any(is_coded) { Feature::Encryption } else { Feature::Versions }
}

/// Older voters pass over the newer fields, and their epochs would move differently.
fn disk_feature(disk: &plinth_protocol::cluster::map::DiskRecord) -> Feature {
    match disk.write_stop_bytes {
        _ if disk.class.is_some() || disk.pool != Default::default() => Feature::Pools,
        Some(_) => Feature::WriteStop,
        None => Feature::Base,
    }
}

fn erasure_feature(start: &StartErasure) -> Feature {
    match () {
        () if !start.tables.is_empty() => Feature::TableChecks,
        () if start.until.is_some() => Feature::SiteChecks,
        () if !start.found.is_empty() => Feature::CountedErasures,
        () => Feature::Erasures,
    }
}

fn put_feature(put: &PutObject) -> Feature {
    if put.via == Some(WriteKind::CatalogCleanup) {
        return Feature::TableChecks;
    }
    if put.class != StorageClass::Standard {
        return Feature::Pools;
    }
    if let Some(replica) = &put.replica {
        return replica_feature(replica);
    }
    match put.acl {
        _ if put.body.envelope.is_some() || put.body.compression.is_some() => Feature::Encryption,
        _ if put.version.is_some() || !put.tags.is_empty() || put.lock.is_some() => Feature::Versions,
        Some(_) => Feature::Iam,
        None => Feature::Base,
    }
}

fn upload_feature(create: &CreateUpload) -> Feature {
    if create.class != StorageClass::Standard {
        return Feature::Pools;
    }
    if let Some(replica) = &create.replica {
        return replica_feature(replica);
    }
    match (&create.acl, &create.initiator) {
        _ if create.envelope.is_some() => Feature::Encryption,
        _ if !create.tags.is_empty() || create.lock.is_some() => Feature::Versions,
        (None, None) => Feature::Base,
        _ => Feature::Iam,
    }
}

fn moves_slots(change: &ChangePlacement) -> bool {
    change.add.iter().any(|pg| !pg.moved.is_empty())
}

/// Returns whether a command adds rows on behalf of a client: what is refused where voters have little room. So is the
/// filling of the index. Deletes, other background work and what operators request to help pass.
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
            | ObjectCommand::ReplaceMetadata(_)
            | ObjectCommand::CreateUpload(_)
            | ObjectCommand::PutPart(_)
            | ObjectCommand::CompleteUpload(_),
        )
        | Command::Job(JobCommand::QueueCopies(_) | JobCommand::IndexStripes)
        | Command::Job(JobCommand::FillClone(_) | JobCommand::RecoverKeys(_))
        | Command::Shard(ShardCommand::Plan(_))
        | Command::Usage(_)
        | Command::Bucket(BucketCommand::CreateBucket(_)) => true,
        _ => false,
    }
}

/// Returns the node that alone may send the command, where it speaks of one.
pub(crate) fn speaks_of(command: &Command) -> Option<NodeId> {
    let command = match command {
        Command::Job(JobCommand::HoldRead(hold) | JobCommand::ReleaseRead(hold)) => return Some(hold.node),
        Command::Cluster(command) => command,
        Command::Archive(command) => return command.sender(),
        Command::Audit(AuditCommand::AddCheckpoint(checkpoint)) => {
            return if let Some(Writer::Node(node)) = Writer::of(&checkpoint.stream) { Some(node) } else { None };
        }
        Command::Job(JobCommand::IssueToken(scope)) => return Some(scope.gateway),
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
