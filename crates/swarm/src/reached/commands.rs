//! The table of all kinds of metadata command, each drawn or exempt, and the feature that a command is evidence of.
//!
//! A new command does not compile until it has a line here.

use crate::feature::Feature;
use plinth_protocol::StripeId;
use plinth_protocol::access::AccessCommand;
use plinth_protocol::audit::AuditCommand;
use plinth_protocol::backup::archive::ArchiveCommand;
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::meta::{
    BucketCommand, ClusterCommand, Command, ErasureCommand, IamCommand, ImportCommand, JobCommand, JobKind, KeyCommand,
    ObjectCommand,
};
use plinth_protocol::packs::PackCommand;
use plinth_protocol::usage::UsageCommand;
use std::collections::BTreeSet;

/// What the swarm does about a kind of command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// Some runs apply it. A long series of seeds fails if none does.
    Drawn,
    /// No run needs to, for this reason.
    Exempt(&'static str),
}

use Mark::{Drawn, Exempt};

const OLDER: Mark = Exempt("only clusters at an older feature level send it");
const UPGRADES: Mark = Exempt("upgrades need two programs, and are tested on real processes");
const MEMBERSHIP: Mark = Exempt("simulated nodes are all in the founding map, and have no certificates");
const SITES: Mark = Exempt("it needs a second cluster; the runs of two sites count what they reach by themselves");
const ACCESS: Mark = Exempt("access control and its audit trail do not touch stored objects");
const NO_DATA: Mark = Exempt("it does not touch stored objects");

macro_rules! kinds {
    ($($family:ident($commands:ident) { $($($kind:ident)|+ => $mark:expr,)* })*) => {
        /// Returns the name of a command's kind.
        pub(crate) fn kind(command: &Command) -> &'static str {
            match command {
                $($($(Command::$family($commands::$kind { .. }) => stringify!($kind),)+)*)*
            }
        }

        /// Returns all kinds of command.
        pub fn command_kinds() -> Vec<(&'static str, Mark)> {
            vec![$($($((stringify!($kind), $mark),)+)*)*]
        }
    };
}

kinds! {
    Object(ObjectCommand) {
        PutObject | DeleteObject | CreateUpload | PutPart | CompleteUpload | AbortUpload | SetObjectAcl |
        ChangeObject | AppendObject | Transact | ReplaceMetadata => Drawn,
    }
    Bucket(BucketCommand) {
        OpenBucket | CloseBucket | ActivateBucket | BeginDeleteBucket | KeepBucket | RemoveBucket => OLDER,
        OpenAttempt | CloseAttempt | CreateBucket | ActivateAttempt | BeginDeleteAttempt | ReopenBucket |
        RemoveAttempt | ConfigureBucket | LearnRules | SettleRules | OpenWithRules | AttachBucket | ReleaseSnapshot |
        PrepareSnapshot | TakeSnapshot | ReturnRoom | GrantRoom | PauseAttempt => Drawn,
    }
    Cluster(ClusterCommand) {
        RaiseFence | ConfirmTime | NoteClock | CorrectTime | Recover | RegisterWriter | Found | RegisterDisk |
        SetDiskState | ChangePlacement | CreatePlan | CommitPlan | SetVoters | RecordVoter | SetLeaving | EndMoves |
        RecordDisk | SettleRebuilt | DecideState | HintDisk | EndEjection | Cordon | Restrict | EndRestrictions |
        MarkDisk | ChangePools => Drawn,
        RaiseRules | RaiseFeatureLevel => UPGRADES,
        SetNodeState => Exempt("a node sends it when it stops in order, but simulated nodes are only killed"),
        RegisterNode | AnnounceAddress | CreateJoinToken | ConsumeJoinToken | AdmitNode | RevokeJoinToken | RecordCertificate |
        RevokeCertificate | DenyNode | SetDomain => MEMBERSHIP,
    }
    Iam(IamCommand) {
        CreateAccessKey | ChangeDirectory | ReportKeys | RewrapSecrets => Drawn,
        RevokeAccessKey | ClearLockout => ACCESS,
        PairSite | UnpairSite | MoveSite | FollowSite | FollowAccount | ReportSite | AcceptChange | StartDrill |
        StartFullDrill => SITES,
    }
    Archive(ArchiveCommand) {
        Grant | RevokeGrant | FollowArchive | MarkArchive | ConfirmCopy | ReportBackup | TrimArchive | BindGrant |
        DropAgent | ReportLevel | ReportRepository => Drawn,
    }
    Import(ImportCommand) {
        Import | ImportPart | BeginRestore | EndRestore | ReplaceLost | ImportErasure | ImportRestore | ReportRange => Drawn,
        SettleRestore => NO_DATA,
        ImportTombstones => SITES,
    }
    Job(JobCommand) {
        FillIn | FinishDeletes | TakeApart | Repack | LearnMoves | ScanMoved | Condemn | SettleMoves | SettleRecovery | Restore |
        CreateJob | LeaseJob | ReportJob | ControlJob | IssueToken | MarkMissing | RecordDamage | WriteOff | AdvanceSafePoint |
        HoldRead | ReleaseRead | ParkDeletes | LearnQuotas | Expire | Transition | Reseal | FillClone | RecoverKeys |
        IndexStripes | DivideJob | RebuildIndex | FillInMany | Pack => Drawn,
        DistrustIndex => Exempt("only a bug makes an index differ from its rows, and invariant V16 looks for that"),
        ChangeQueue => NO_DATA,
        ChangeCopies | QueueCopies | SettleKeys => SITES,
        ReportUpgrade => UPGRADES,
    }
    Key(KeyCommand) {
        AddKek | RaiseMinKekVersion | Rewrap | ReportRekey | TickKeys | RetireKeks | CondemnKeks | ForgetKeks |
        PlaceVeto | LiftVeto | StartShred | CancelShred | StepShred | SetGate => Drawn,
    }
    Audit(AuditCommand) {
        AddCheckpoint | NoteArchived | NoteExpired | TrimRecords | NoteChecked | NoteFlaw => ACCESS,
    }
    Access(AccessCommand) {
        PutOperator | RevokeOperator | EnforceRoles | SetProfile | ExemptReads | Approve | Reject | ConfirmReview |
        BeginRotation | AdvanceRotation | DenySigner | RecoverOfficer | AcknowledgeFlaws | ReportConsole |
        AllowWipe => ACCESS,
    }
    Shard(ShardCommand) {
        LearnRange | Plan | Split | Publish | SetNodes | PlanMove | EndMove | RecoverSet | TrimRows | SealGroups |
        RemoveGroups => Drawn,
        Trim => OLDER,
    }
    Usage(UsageCommand) {
        ReportTraffic => NO_DATA,
        SampleStorage => Drawn,
    }
    Erasure(ErasureCommand) {
        StartErasure | EraseVersion | ReportErasure | AdvanceErasure | ConfirmErasure => Drawn,
    }
}

/// Returns the narrow stripes that a command stores.
pub(super) fn narrow_stripes(command: &Command) -> impl Iterator<Item = StripeId> {
    let stripes = match command {
        Command::Object(ObjectCommand::PutObject(put)) => put.body.body.stripes(),
        _ => &[],
    };
    stripes.iter().filter(|stripe| stripe.is_narrow).map(|stripe| stripe.stripe)
}

/// Returns the feature that is at work where a command is applied. `narrow` has the narrow stripes that were stored so far.
pub(super) fn feature(command: &Command, narrow: &BTreeSet<StripeId>) -> Option<Feature> {
    use {ArchiveCommand as Archive, BucketCommand as Bucket, ClusterCommand as Cluster, KeyCommand as Key};
    Some(match command {
        _ if narrow_stripes(command).next().is_some() => Feature::NarrowStripes,
        Command::Object(ObjectCommand::ChangeObject(_)) => Feature::Versions,
        Command::Object(ObjectCommand::AppendObject(_) | ObjectCommand::Transact(_)) => Feature::Appends,
        Command::Bucket(Bucket::ReturnRoom(_) | Bucket::GrantRoom(_)) => Feature::Quotas,
        Command::Bucket(Bucket::AttachBucket(_) | Bucket::TakeSnapshot(_) | Bucket::ReleaseSnapshot(_)) => {
            Feature::Snapshots
        }
        Command::Cluster(Cluster::CommitPlan(plan)) if !plan.steps.replace.is_empty() => Feature::Replacements,
        Command::Cluster(Cluster::CommitPlan(plan)) if plan.steps.rebalance || !plan.steps.drain.is_empty() => {
            Feature::Drains
        }
        Command::Cluster(Cluster::SetLeaving(_)) => Feature::Drains,
        Command::Cluster(Cluster::SetVoters(_) | Cluster::SettleRebuilt(_)) => Feature::Replacements,
        Command::Cluster(Cluster::Recover(_) | Cluster::ConfirmTime) => Feature::RaftRecover,
        Command::Archive(Archive::Grant(grant)) if grant.shards.is_some() => Feature::SeveralAgents,
        Command::Archive(Archive::ReportRepository((_, report)))
            if report.periods.iter().any(|it| it.shards != Default::default()) =>
        {
            Feature::SeveralAgents
        }
        Command::Archive(Archive::ConfirmCopy(_)) => Feature::Backups,
        Command::Import(_) => Feature::Restores,
        Command::Job(command) => return feature_of_job(command, narrow),
        Command::Key(Key::StartShred(_) | Key::StepShred(_) | Key::CancelShred(_)) => Feature::Shreds,
        Command::Key(Key::RaiseMinKekVersion(_) | Key::Rewrap(_) | Key::RetireKeks(_) | Key::CondemnKeks(_)) => {
            Feature::KeyRotation
        }
        Command::Shard(ShardCommand::Split(_) | ShardCommand::Publish(_) | ShardCommand::EndMove(_)) => Feature::Splits,
        Command::Erasure(_) => Feature::Erasures,
        _ => return None,
    })
}

fn feature_of_job(command: &JobCommand, narrow: &BTreeSet<StripeId>) -> Option<Feature> {
    Some(match command {
        JobCommand::Repack(repack) if repack.transition.is_some() => Feature::Transitions,
        JobCommand::Repack(repack) if repack.old.iter().any(|old| narrow.contains(old)) => Feature::NarrowStripes,
        JobCommand::Repack(_) => Feature::Repacks,
        JobCommand::Transition(_) => Feature::Transitions,
        JobCommand::Reseal(_) => Feature::Reencryption,
        JobCommand::Pack(PackCommand::Create(_) | PackCommand::Switch(_) | PackCommand::Release(_)) => Feature::Packs,
        JobCommand::Expire(_) => Feature::Expiry,
        JobCommand::LearnQuotas(_) => Feature::Quotas,
        JobCommand::FillClone(_) => Feature::Snapshots,
        JobCommand::RecoverKeys(_) => Feature::RecoveryToTime,
        JobCommand::Condemn(_) | JobCommand::Restore(_) => Feature::Census,
        JobCommand::CreateJob(job) if job.kind == JobKind::Census => Feature::Census,
        _ => return None,
    })
}
