//! Which role may send which command, query and request, once roles are enforced.
//!
//! `machine::rights` has already decided that operators may send it at all. A command that is not named here is
//! refused to every role.

use plinth_protocol::access::OperatorRole::{
    self, AccountAdministrator, Auditor, Automation, Console, Emergency, Operator, SecurityOfficer,
};
use plinth_protocol::access::{AccessCommand, ActorDetails, LOGIN_SECONDS, Security};
use plinth_protocol::audit::{AuditCommand, AuditRequest};
use plinth_protocol::backup::archive::ArchiveCommand;
use plinth_protocol::bucket::{BucketChange, DocumentKind};
use plinth_protocol::iam::{ACCOUNT_NONE, DirectoryChange, Edit, Entity, EntityKind};
use plinth_protocol::meta::*;
use plinth_protocol::replication::ReplicationChange;
use plinth_protocol::{Failure, FailureCause};

/// The roles that may do something. An emergency certificate has each of the first four; a console stands for itself
/// only where it is named.
pub type Permitted = &'static [OperatorRole];

const ANYBODY: Permitted = &[Auditor, Operator, AccountAdministrator, SecurityOfficer, Console, Automation];
const ALL_BUT_AUDITORS: Permitted = &[Operator, AccountAdministrator, SecurityOfficer, Automation];
const OPERATORS: Permitted = &[Operator];
/// Those who add nodes and replace drives.
const INSTALLERS: Permitted = &[Operator, Automation];
const ADMINISTRATORS: Permitted = &[AccountAdministrator];
const OFFICERS: Permitted = &[SecurityOfficer];
const NOBODY: Permitted = &[];
/// By how much a certificate may begin before it was made.
pub const BACKDATED_SECONDS_MAX: u64 = 600;

/// Returns who may send a request to the metadata.
pub fn of_meta(request: &MetaRequest) -> Permitted {
    match request {
        MetaRequest::Mutate(mutation) => of_command(&mutation.command),
        MetaRequest::Query(GroupQuery { query, .. }) => of_query(query),
    }
}

/// Returns who may send a query. A query that is not named here does not compile.
fn of_query(query: &Query) -> Permitted {
    use Query::*;
    match query {
        // The metadata nodes wrap new secrets.
        Kek(_) => NOBODY,
        Directory(_) | AccessKeys | Usage(_) | ShareUses(_) => &[Auditor, AccountAdministrator, SecurityOfficer],
        // After the last record: only the figures of the stream.
        AuditRecords(u64::MAX) => ANYBODY,
        AuditRecords(_) | Checkpoints(_) | Erasures(_) | Matches(_) => &[Auditor, SecurityOfficer],
        Site(true) => &[Auditor, SecurityOfficer],
        Site(false) => ANYBODY,
        // It names object keys. Each person may run `replication show`; a console has no such page.
        Copies(_) => &[Auditor, Operator, AccountAdministrator, SecurityOfficer],
        // `doctor` checks inventories. No other command reads a bucket's tags, rules or other documents.
        Documents(query) if query.from.kind == DocumentKind::Inventory => ANYBODY,
        Documents(_) => ADMINISTRATORS,
        // It names object keys too, but `status` counts the stripes of a damaged cluster with it.
        Stripes(_) | Packs(_) | SmallObjects(_) | PresentKeys(_) => ANYBODY,
        FillIns(_) | ShardStat | Map(_) | Bucket(_) | Buckets(_) | Voters | JoinTokens | Certificates | Jobs(_)
        | Disk(_) | MapChanges(_) | Plans(_) | Garbage | State(_) | Quotas(_) | Queues(_) | KekRing(_)
        | KekRings(_) | Destructions | Shreds(_) | Survey(_) | Grants | Restores | CopyQueues(_) | Derivation(_)
        | AuditStreams | Access | Home(_) | Rules(_) => ANYBODY,
        // `machine::rights` refuses these to every operator. Choose their roles before you allow one there.
        Object(_) | UnsharedObject(_) | Parts(_) | Upload(_) | List(_) | Uploads(_) | DueDeletes(_) | Exposed(_)
        | AccessKey(_) | JoinToken(_) | Token(_) | Repairs(_) | DamagedStripes(_) | ParkedDeletes(_) | KeptParts(_)
        | Fit(_) | Versions(_) | Body(_) | Events(_) | Envelopes(_) | Rows(_) | Archive(_) | RowDigests(_)
        | SealedKek(_) | Location | Snapshot(_) | StoredKeys(_) | BucketById(_) | ClassBytes | NarrowRows(_) => ANYBODY,
    }
}

/// Returns who may send a command.
pub(crate) fn of_command(command: &Command) -> Permitted {
    match command {
        Command::Bucket(BucketCommand::ConfigureBucket(configure)) => match configure.change {
            BucketChange::Replication(ReplicationChange::Accept(_) | ReplicationChange::Leave) => ADMINISTRATORS,
            _ => OPERATORS,
        },
        // Steps of snapshots and of changes of replication.
        Command::Bucket(BucketCommand::LearnRules(_) | BucketCommand::SettleRules(_)) => {
            &[Operator, AccountAdministrator]
        }
        Command::Bucket(_) | Command::Job(JobCommand::RecoverKeys(_)) => ADMINISTRATORS,
        Command::Cluster(ClusterCommand::RevokeCertificate(_)) => OFFICERS,
        Command::Cluster(ClusterCommand::DenyNode(_) | ClusterCommand::Restrict(_)) => &[Operator, SecurityOfficer],
        Command::Cluster(ClusterCommand::RevokeJoinToken(_)) => &[Operator, SecurityOfficer, Automation],
        Command::Cluster(ClusterCommand::CreateJoinToken(_)) => INSTALLERS,
        Command::Cluster(
            ClusterCommand::ConfirmTime
            | ClusterCommand::CorrectTime(_)
            | ClusterCommand::Cordon(_)
            | ClusterCommand::SetDomain(_)
            | ClusterCommand::ChangePools(_),
        ) => OPERATORS,
        Command::Iam(IamCommand::ChangeDirectory(change)) if change.account == ACCOUNT_NONE => OFFICERS,
        Command::Iam(IamCommand::ChangeDirectory(change)) if only_ends_sharing(change) => {
            &[AccountAdministrator, SecurityOfficer]
        }
        Command::Iam(IamCommand::RevokeAccessKey(_)) => &[AccountAdministrator, SecurityOfficer],
        Command::Iam(IamCommand::MoveSite(_)) => OPERATORS,
        Command::Iam(IamCommand::StartDrill | IamCommand::StartFullDrill) => &[Operator, SecurityOfficer],
        Command::Iam(IamCommand::AcceptChange(_)) => &[AccountAdministrator, SecurityOfficer],
        Command::Iam(IamCommand::FollowSite(_) | IamCommand::FollowAccount(_) | IamCommand::ReportSite(_)) => NOBODY,
        Command::Iam(_) => ADMINISTRATORS,
        Command::Job(JobCommand::CreateJob(create)) => match create.kind {
            JobKind::Encrypt | JobKind::Rekey => OFFICERS,
            JobKind::Clone | JobKind::Recover => ADMINISTRATORS,
            // The end of a pair starts one.
            JobKind::Resync => &[Operator, AccountAdministrator],
            _ => OPERATORS,
        },
        Command::Job(JobCommand::ControlJob(_)) => &[Operator, SecurityOfficer],
        Command::Job(
            JobCommand::ReportUpgrade(_)
            | JobCommand::RebuildIndex
            | JobCommand::Restore(_)
            | JobCommand::ChangeQueue(_)
            | JobCommand::ChangeCopies(_),
        ) => OPERATORS,
        Command::Access(AccessCommand::Reject(_)) => ALL_BUT_AUDITORS,
        Command::Access(AccessCommand::AllowWipe(_)) => OPERATORS,
        Command::Access(AccessCommand::RecoverOfficer(_)) => NOBODY,
        Command::Access(AccessCommand::ReportConsole(_)) => &[Console],
        Command::Audit(AuditCommand::NoteFlaw(_)) => &[Auditor, SecurityOfficer],
        Command::Archive(ArchiveCommand::Grant(_) | ArchiveCommand::RevokeGrant(_))
        | Command::Import(ImportCommand::EndRestore(_) | ImportCommand::SettleRestore(_))
        | Command::Erasure(ErasureCommand::StartErasure(_) | ErasureCommand::ConfirmErasure(_))
        | Command::Key(_)
        | Command::Access(_) => OFFICERS,
        Command::Object(_) | Command::Cluster(_) | Command::Archive(_) | Command::Import(_) | Command::Job(_) => NOBODY,
        Command::Audit(_) | Command::Shard(_) | Command::Usage(_) | Command::Erasure(_) => NOBODY,
    }
}

fn only_ends_sharing(change: &DirectoryChange) -> bool {
    match &change.edits[..] {
        [Edit::Put(Entity::Share(share))] => share.ended_ms.is_some(),
        edits => matches!(edits, [Edit::Remove((EntityKind::Publication, _))]),
    }
}

/// Returns who may send a request to one node, and whether it changes something.
pub fn of_request(request: &AdminRequest) -> (Permitted, bool) {
    use AdminRequest::*;
    match request {
        RaftStatus | Report(_) | Inspect(_) | DescribeDisk(_) | LocateDisk(_) | Scrub | ScrubOfDemo | ProbeKms
        | CertifyShred(_) | ShowTrust => (ANYBODY, false),
        CertifyErasure(_) => (&[Auditor, SecurityOfficer], false),
        NoteCommand(_) => (ALL_BUT_AUDITORS, false),
        // Only an operator's own key is certified, so the one who asks gains nothing.
        CertifyOperator(request) if request.role.is_none() => (ANYBODY, true),
        CertifyOperator(_) | AddKekVersion(_) | RewrapSecrets | RequestSigner => (OFFICERS, true),
        ApplyLayout(LayoutRequest { dry_run, .. })
        | Drain(DrainRequest { dry_run, .. })
        | Rebalance(RebalanceRequest { dry_run })
        | WipeDisk(WipeRequest { dry_run, .. })
        | RetireDisk(RetireRequest { dry_run, .. }) => (OPERATORS, !dry_run),
        AddVoter(_) | AddDisk(_) | AddDiskFolder(_) | ReplaceDisk(_) => (INSTALLERS, true),
        RemoveVoter(_) | RebuildPlacement | StopNode(_) | StartNode(_) | ReturnDisk(_) | RemoveNode(_)
        | MakePlan(_) | ApplyPlan(_) | ReplaceUnneeded(_) | Corrupt(_) | Restart | FinalizeUpgrade | SplitShard(_)
        | AddToSet(_) | MoveShard(_) => (OPERATORS, true),
    }
}

/// Returns whether a request with these roles is one that repairs a cluster.
pub fn is_of_operations(permitted: Permitted) -> bool {
    [OPERATORS, INSTALLERS].contains(&permitted)
}

/// Returns who may send a request about the audit trail.
pub fn of_audit(request: &AuditRequest) -> Permitted {
    match request {
        // After the last record: only the figures of the stream.
        AuditRequest::Records(u64::MAX) | AuditRequest::Sign(false) => ANYBODY,
        AuditRequest::Records(_)
        | AuditRequest::Segments(_)
        | AuditRequest::Read(_)
        | AuditRequest::NoteExport(_)
        | AuditRequest::NoteSearch(_) => &[Auditor, SecurityOfficer],
        AuditRequest::Sign(true) => &[Operator, SecurityOfficer],
        AuditRequest::Report(_) => &[Console],
    }
}

/// Says why the holder of a certificate is no operator any more. `key` is the hash of its public key.
pub fn check_holder(security: &Security, name: &str, key: &[u8; 32]) -> Result<(), Failure> {
    let refused = |text: String| Err(Failure::denied(FailureCause::OperatorRefused, text));
    match security.operator(name) {
        Some(row) if row.is_revoked => {
            let text = format!("its certificate is revoked with the operator {name}");
            Err(Failure::denied(FailureCause::OperatorRevoked, text))
        }
        Some(row) if row.key != *key => refused(format!("the operator {name} has another key now")),
        None if security.has_roles => refused(format!("roles are enforced, and there is no operator {name}")),
        _ => Ok(()),
    }
}

/// Says why an operator's certificate is refused although it is valid: as [`check_holder`], or because its holder must sign in.
pub fn check_certificate(
    security: &Security,
    name: &str,
    key: &[u8; 32],
    valid_from_s: u64,
    valid_until_s: u64,
) -> Result<(), Failure> {
    check_holder(security, name, key)?;
    let signs_in = security.is_strict && security.operator(name).is_some_and(|row| row.needs_login);
    if signs_in && !lasts_as_a_sign_in(valid_from_s, valid_until_s) {
        let text = format!("the operator {name} needs a second factor now");
        return Err(Failure::denied(FailureCause::SecondFactorNeeded, text));
    }
    Ok(())
}

/// Returns whether a certificate is as short as that of a sign-in, which no other command hands to a person who signs in.
pub fn lasts_as_a_sign_in(valid_from_s: u64, valid_until_s: u64) -> bool {
    valid_until_s.saturating_sub(valid_from_s) <= LOGIN_SECONDS + BACKDATED_SECONDS_MAX
}

/// Says why an operator may not do something. Without roles, only the end of a term and a revocation count.
pub fn check(security: &Security, sender: &ActorDetails, permitted: Permitted, now_ms: u64) -> Result<(), String> {
    let role_of = |name: &str| match security.operator(name) {
        Some(row) if row.is_revoked => Err(format!("the operator {name} is revoked")),
        // Older feature levels have no other recovery: if nobody could approve, former officers appoint new ones.
        Some(row)
            if row.is_active(now_ms)
                || (!security.is_strict && row.role.approves() && security.approvers(now_ms) < 2) =>
        {
            Ok(Some(row.role))
        }
        Some(_) => Err(format!("the term of the operator {name} has ended")),
        None if security.has_roles => Err(format!("roles are enforced, and there is no operator {name}")),
        None => Ok(None),
    };
    let holder = sender.certified.as_deref().unwrap_or_default();
    let (own, person) = (role_of(holder)?, sender.behalf.person.as_deref());
    let named = person.map(role_of).transpose()?.flatten();
    let Some(own) = own.filter(|_| security.has_roles) else { return Ok(()) };
    let role = match (own, named) {
        (Console, Some(role)) if !role.is_personal() => return Err("a console acts only for persons".into()),
        (Console, Some(role)) | (role, None) => role,
        (_, Some(_)) => return Err(format!("{holder} is no console, and acts for nobody else")),
    };
    if permitted.contains(&role) || (role == Emergency && permitted.iter().any(|role| *role != Console)) {
        return Ok(());
    }
    let roles: Vec<&str> = permitted.iter().map(|role| role.name()).collect();
    let needed =
        if roles.is_empty() { "no role may do this".into() } else { format!("this needs {}", roles.join(" or ")) };
    Err(format!("{} has the role {}, and {needed}", person.unwrap_or(holder), role.name()))
}
