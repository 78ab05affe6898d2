//! The table of all operations that operators can ask of a cluster. Each row names a request type, its answer type, and
//! the call that does the work.
//!
//! A new operation is a type in its feature's `requests`, one in its `answers`, a function, and a row here. To offer it, add
//! a variant to the command line's tree in `plinth/commands`, or a route to `console/operations.rs`.

use crate::bucket::{answers::*, forgotten, list as buckets, quotas, requests::*, single, snapshots};
use crate::cluster::feature::require;
use crate::cluster::{
    answers::*, certificates, clock, disks, layout, nodes, packs, placement, pools, racks, requests::*, shards,
    upgrade, voters,
};
use crate::events::{answers::*, queues, requests::*};
use crate::gc::{answers::*, condemned, requests::*, status as gc};
use crate::health::{answers::*, estimate, requests::*, status};
use crate::iam::identities::{self, PolicyHolder, groups, policies, providers, roles, service_accounts, users};
use crate::iam::usage::{self, ShowUsage, Usage};
use crate::iam::{accounts, answers::*, entities, keys, lockouts, requests::*, session_keys, simulation};
use crate::inspection::{answers::*, doctor, lines, metrics, requests::*, top};
use crate::jobs::{answers::*, control as jobs, requests::*};
use crate::keys::{answers::*, erasures, keks, requests::*, secrets, shreds};
use crate::operator::Operator;
use crate::repair::{answers::*, census, corrupt, requests::*, stripes};
use crate::replication::{answers::*, control as replication, requests::*};
use crate::report::Report;
use crate::security::access::{answers::*, operators, requests::*, review};
use crate::security::audit::{self, answers::*, requests::*};
use crate::security::authorities::{answers::*, requests::*, rotation};
use crate::security::compliance::{self, answers::*, requests::*};
use crate::sharing::{answers::*, labels, open_data, requests::*, shares};
use crate::site::{self, answers::*, requests::*};
use futures_util::FutureExt;
use plinth_diagnostics::answer::{Answer, Either};
use plinth_diagnostics::error::Error;
use plinth_diagnostics::schema::Schemas;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::AccountState;
use plinth_protocol::meta::{AdminRequest, JobRequest};
use plinth_transport::BoxFuture;
use std::fmt::Debug;

/// A request that an operator can send to a cluster.
pub trait Operation: AnyOperation {
    /// Its answer.
    type Answer: Answer;

    /// Carries it out.
    fn run<'a>(&'a self, operator: &'a Operator) -> BoxFuture<'a, Result<Report<Self::Answer>, Error>>;
}

/// Any request, for callers that want the answer as JSON.
pub trait AnyOperation: Debug + Send + Sync {
    /// Carries it out.
    fn run_untyped<'a>(&'a self, operator: &'a Operator) -> BoxFuture<'a, Result<Report, Error>>;
}

macro_rules! operations {
    ($operator:ident, $it:ident: $($prepare:path => { $($request:ty => $answer:ty, $call:expr;)* })*) => {
        $($(
            impl Operation for $request {
                type Answer = $answer;

                #[allow(unused_variables)]
                fn run<'a>(&'a self, $operator: &'a Operator) -> BoxFuture<'a, Result<Report<$answer>, Error>> {
                    let $it = self;
                    Box::pin(async move {
                        $prepare($operator).await?;
                        $call.await
                    })
                }
            }

            // Not generic, so that it is compiled here once, and not in each crate that calls it.
            impl AnyOperation for $request {
                fn run_untyped<'a>(&'a self, operator: &'a Operator) -> BoxFuture<'a, Result<Report, Error>> {
                    Box::pin(self.run(operator).map(|done| done.map(Report::untyped)))
                }
            }
        )*)*

        /// Returns the type names of all requests, with their modules.
        pub fn names() -> Vec<&'static str> {
            vec![$($(std::any::type_name::<$request>(),)*)*]
        }

        /// Adds the schemas of all answers.
        pub fn describe(schemas: &mut Schemas) {
            $($(<$answer>::describe(schemas);)*)*
            // No row returns these: an error, a catalogue of codes, lines that are shown one by one, and a file.
            <Either<plinth_diagnostics::error::Failed, Either<crate::explain::Code, crate::explain::CodeList>>>::describe(schemas);
            AuditRecord::describe(schemas);
            ErasureCertificate::describe(schemas);
            <Either<LogLine, plinth_keys::certificate::ShredCertificate>>::describe(schemas);
        }
    };
}

/// Checks nothing: the operation looks at the cluster itself, and some work without a majority.
async fn at_once(_: &Operator) -> Result<(), Error> {
    Ok(())
}

/// Fails within seconds, and says why, where the metadata nodes have no majority.
async fn with_majority(operator: &Operator) -> Result<(), Error> {
    operator.look_confirmed().await.map(drop)
}

/// The same for operations that find their shards by the client's own map.
async fn with_map(operator: &Operator) -> Result<(), Error> {
    with_majority(operator).await?;
    Ok(operator.client.refresh_map().await?)
}

/// The same for the operations of feature level 18.
async fn with_sharing(operator: &Operator) -> Result<(), Error> {
    require(&operator.map().await?, Feature::Sharing)?;
    Ok(operator.client.refresh_map().await?)
}

// Each block begins with the check that runs before its operations.
operations! { operator, it:
    at_once => {
        ShowStatus => Status, status::run(operator, it.exit_status);
        EstimateDurability => Durability, estimate::run(operator, it);

        ListNodes => NodeList, nodes::list(operator);
        ShowNode => Node, nodes::show(operator, &it.name);
        CordonNode => NodeChange, nodes::cordon(operator, &it.name, Some(&it.reason), it.lasts);
        UncordonNode => NodeChange, nodes::cordon(operator, &it.name, None, None);
        SetDomain => DomainChange, racks::set_domain(operator, it);
        StopNode => NodeChange, nodes::demo_node(operator, AdminRequest::StopNode(it.name.clone()));
        StartNode => NodeChange, nodes::demo_node(operator, AdminRequest::StartNode(it.name.clone()));
        CheckStop => StopCheck, stripes::stop_check(operator, &it.names);
        RemoveNode => NodeChange, disks::node_remove(operator, it);
        DenyNode => NodeChange, certificates::node_deny(operator, &it.name, true, it.lasts);
        UndenyNode => NodeChange, certificates::node_deny(operator, &it.name, false, None);

        ListDisks => DiskList, disks::list(operator);
        ShowDisk => Disk, disks::show(operator, &it.name);
        CorruptDisk => DiskChange, corrupt::corrupt(operator, &it.name, it.part, it.count);
        AddDisk => DiskChange, disks::add(operator, &it.node, &it.path, it.create);
        ReplaceDisk => DiskChange, disks::replace(operator, it);
        Drain => DiskChange, disks::drain(operator, it);
        RetireDisk => DiskChange, disks::retire(operator, it);
        LocateDisk => DiskPlace, disks::locate(operator, &it.name);
        WipeDisk => DiskChange, disks::wipe(operator, &it.name, it.confirm.as_deref());
        ReturnDisk => DiskChange, disks::take_back(operator, it.name.as_deref(), it.domain.as_deref());

        ListShards => ShardList, shards::list(operator);
        SplitShard => ShardSplit, shards::split(operator, it);
        MoveShard => ShardMove, shards::move_to(operator, it);
        ReindexShard => ShardReindex, shards::reindex(operator, it);

        ListPools => PoolList, pools::list(operator);
        CreatePool => PoolChange, pools::create(operator, it);
        AddToPool => PoolChange, pools::add(operator, it);
        RemovePool => PoolChange, pools::remove(operator, &it.name);
        MapClass => PoolChange, pools::map_class(operator, it);
        UnmapClass => PoolChange, pools::unmap_class(operator, it.class);
        ShowPacks => PackStatus, packs::status(operator);
        SetDailyPacking => PoolChange, packs::set_daily(operator, it.setting);

        ShowLayout => Either<Layout, LayoutPlan>, layout::show(operator, it.plan);
        PlanLayout => Either<LayoutPlan, LayoutChange>, layout::plan(operator, it);
        ApplyLayout => LayoutChange, layout::apply(operator, it.plan, &it.reason);
        ListPlans => LayoutHistory, layout::history(operator);
        ShowPlacement => Placement, placement::show(operator, &it.target, it.limit);

        ShowRaft => RaftStatus, voters::raft_status(operator);
        AddVoter => VoterChange, voters::add(operator, &it.name, it.set);
        RemoveVoter => VoterChange, voters::voter(operator, &it.name, AdminRequest::RemoveVoter);
        ConfirmClock => ClockChange, clock::confirm(operator, it.accept_ahead);
        CorrectClock => ClockCorrection, clock::correct(operator, it.dry_run);

        ListCertificates => CertificateList, certificates::list(operator);
        RevokeCertificate => CertificateChange, certificates::revoke(operator, &it.serial);
        CreateToken => JoinToken, certificates::token_create(operator, it);
        ListTokens => JoinTokenList, certificates::token_list(operator);
        RevokeToken => JoinTokenChange, certificates::token_revoke(operator, &it.id);

        CheckUpgrade => UpgradeCheck, upgrade::check(operator, &it.conditions);
        StartUpgrade => Either<UpgradeCheck, UpgradeStatus>, upgrade::start(operator, it);
        ShowUpgrade => UpgradeStatus, upgrade::show(operator);
        PauseUpgrade => JobChange, upgrade::pause(operator, &it.reason);
        FinalizeUpgrade => UpgradeChange, upgrade::finalize(operator, it.confirm.as_deref());

        ListJobs => JobList, jobs::list(operator);
        StartJob => JobChange, jobs::start(operator, it);
        ShowJob => Job, jobs::show(operator, it.job);
        WatchJob => Job, jobs::watch(operator, it.job);
        PauseJob => JobChange, jobs::steer(operator, it.job, JobRequest::Pause, &it.reason);
        ResumeJob => JobChange, jobs::steer(operator, it.job, if it.urgent { JobRequest::Urge } else { JobRequest::Resume }, &it.reason);
        CancelJob => JobChange, jobs::steer(operator, it.job, JobRequest::Cancel, &it.reason);
        ThrottleJob => JobChange, jobs::steer(operator, it.job, JobRequest::Throttle(it.rate.0), &it.reason);

        ShowGarbage => Job, gc::show(operator);
        PauseGarbage => JobChange, gc::steer(operator, JobRequest::Pause, &it.reason);
        ResumeGarbage => JobChange, gc::steer(operator, JobRequest::Resume, &it.reason);
        ListCondemned => CondemnedList, condemned::list(operator);
        RestoreCondemned => CondemnedChange, condemned::restore(operator, it);

        ShowRepairQueue => RepairQueue, stripes::queue(operator, it.below, it.limit);
        RunCensus => Either<JobChange, Census>, census::run(operator, it);
        ShowCensus => Census, census::show(operator);

        ListBuckets => BucketList, buckets::list(operator);
        ShowBucket => Bucket, single::show(operator, &it.bucket);
        SetQuota => Quota, quotas::set(operator, &it.target, &it.limits);
        ShowQuota => Quota, quotas::show(operator, &it.target);
        ListQuotas => QuotaList, quotas::list(operator);
        ClearQuota => Quota, quotas::clear(operator, &it.target);

        CheckMachines => Doctor, async { Ok(doctor::of_cluster(operator, &operator.look().await?).await) };
        ShowTop => Top, top::run(operator, it);
        ReadTotals => NodeTotalsList, metrics::totals(operator);
        ListDrives => DriveList, metrics::drives(operator, &it.name);
        ListSlowRequests => SlowList, lines::slow(operator, it.limit);
        ShowRequest => Request, lines::request(operator, &it.id);
        ShowEvents => LogLines, lines::events(operator, it);

        ShowAudit => AuditStatus, audit::control::status(operator);
        TailAudit => AuditRecords, audit::search::tail(operator, it);
        SearchAudit => AuditRecords, audit::search::search(operator, &it.wanted, it.limit);
        VerifyAudit => AuditVerification, audit::verify::of_cluster(operator);
        ExportAudit => AuditExport, audit::export::run(operator, it);
        ArchiveAudit => AuditStatus, audit::control::archive(operator);
        AcknowledgeFlaws => AuditStatus, audit::control::acknowledge(operator, &it.reason);
    ExemptReads => AuditStatus, audit::control::exempt(operator, it);

        ListOperators => OperatorList, operators::list(operator);
        RevokeOperator => OperatorList, operators::revoke(operator, &it.name);
        EnforceRoles => OperatorList, operators::enforce(operator, it.confirm.as_deref());
        ListProposals => ProposalList, operators::proposals(operator, None);
        ApproveProposal => ProposalList, operators::proposals(operator, Some((it.id, true)));
        RejectProposal => ProposalList, operators::proposals(operator, Some((it.id, false)));
        ReviewAccess => AccessReview, review::run(operator, it.confirm.as_deref());
        ShowAuthorities => AuthorityStatus, rotation::show(operator, it.export.as_deref());
        CertifySignIn => SignInCertificate, operators::certify_sign_in(operator, &it.request);

        EnforceProfile => OperatorList, compliance::profile::enforce(operator, &it.name);
        MakeReport => ComplianceReport, compliance::report::make(operator, it);
        CheckControls => ComplianceReport, compliance::report::check(operator);
        AttestControl => Attestation, compliance::report::attest(operator, it);
    }
    snapshots::check_level => {
        CreateSnapshot => Snapshot, snapshots::create(operator, &it.bucket, &it.name);
        ListSnapshots => SnapshotList, snapshots::list(operator, it.bucket.as_deref());
        DeleteSnapshot => Snapshot, snapshots::delete(operator, &it.name);
        RediscoverBuckets => RediscoveredList, forgotten::rediscover(operator);
        CloneSnapshot => JobChange, snapshots::clone(operator, it);
        CreateBucket => Bucket, single::create(operator, it);
        DeleteBucket => Bucket, single::delete(operator, &it.bucket);
        RecoverBucket => JobChange, snapshots::recover(operator, it);
    }
    with_map => {
        ListBacklogs => EventList, queues::list(operator);
        TestTarget => EventTest, queues::test(operator, &it.target);
        ReplayEvents => EventReplay, queues::replay(operator, it);
        DropEvents => EventDrop, queues::drop(operator, it);

        ListReplication => ReplicationList, replication::list(operator);
        ShowReplication => Replication, replication::show(operator, &it.bucket);
        AcceptSenders => ReplicationAccept, replication::accept(operator, &it.bucket, &it.from);
        RetryReplication => ReplicationRetry, replication::retry(operator, &it.bucket, it.give_up);
        ResyncBucket => ReplicationResync, replication::resync(operator, &it.bucket);
        FailOver => ReplicationFailover, replication::failover(operator, &it.bucket);
        FailBack => ReplicationFailback, replication::failback(operator, it);

        PairSite => SiteStatus, site::pairing::pair(operator, it);
        UnpairSite => SiteUnpair, site::pairing::unpair(operator, &it.peer);
        ShowSite => SiteStatus, site::status::show(operator, it.keys);
        AcceptSiteChange => SiteAcceptance, site::changes::accept(operator, it);
        FailOverSite => SiteFailover, site::moves::failover(operator, it.incomplete);
        FailBackSite => SiteStatus, site::moves::failback(operator, it);
        DrillSite => SiteDrill, site::drill::run(operator, it);
        VerifySiteDrill => SiteDrill, site::drill::verify(operator, &it.file);
    }
    keks::check_level => {
        ShowKms => Kms, keks::show(operator, it.account.clone());
        RekeySecrets => SecretsRekey, secrets::rekey(operator);
        PlaceVeto => VetoChange, keks::veto(operator, &it.name, &it.target, it.lasts, &it.secret_file, &it.reason);
        LiftVeto => VetoChange, keks::lift(operator, &it.name, &it.secret_file);
        RotateKeks => Either<Rekey, JobChange>, keks::rekey(operator, it);
        ShredBucket => Either<ShredCheck, Shred>, shreds::request(operator, &it.shred, false);
        ShredAccount => Either<ShredCheck, Shred>, shreds::request(operator, &it.shred, true);
        ListShreds => ShredList, shreds::list(operator);
        ShowShred => Shred, shreds::show(operator, it.id);
        CancelShred => Shred, shreds::cancel(operator, it.id, &it.reason);
        CertifyShred => ShredCertificateFiles, shreds::certificate(operator, AdminRequest::CertifyShred(it.id), &it.to);
    }
    with_sharing => {
        SetLabel => LabelledBucket, labels::set(operator, it);
        ListLabels => LabelList, labels::list(operator, it.account.as_deref());
        ShowLabel => LabelledBucket, labels::show(operator, &it.bucket);
        ClearLabel => LabelledBucket, labels::clear(operator, &it.bucket);
        CreateShare => Share, shares::create(operator, it);
        ListShares => ShareList, shares::list(operator, it.account.as_deref());
        ShowShare => Share, shares::show_one(operator, &it.id);
        EndShare => Share, shares::end(operator, &it.id);
        Publish => Publication, open_data::publish(operator, it);
        ListPublications => PublicationList, open_data::list(operator);
        Withdraw => Publication, open_data::withdraw(operator, &it.snapshot);

        ShowUsage => Usage, usage::run(operator, it);

        StartErasure => Either<ErasureCheck, Erasure>, erasures::start(operator, it);
        ListErasures => ErasureList, erasures::list(operator);
        ShowErasure => Erasure, erasures::show(operator, it.id);
        ConfirmErasure => Erasure, erasures::confirm(operator, it);
        VerifyErasure => ErasureCheck, erasures::verify(operator, it.id);
    CertifyErasure => ErasureCertificateFiles, erasures::certificate(operator, it);
    }
    with_majority => {
        CreateAccount => Account, accounts::create(operator, &it.settings);
        ListAccounts => AccountList, accounts::list(operator);
        ShowAccount => Account, accounts::show(operator, &it.account.name);
        SetAccount => Account, accounts::configure(operator, &it.settings);
        SuspendAccount => Account, accounts::set_state(operator, &it.account.name, AccountState::Suspended);
        ResumeAccount => Account, accounts::set_state(operator, &it.account.name, AccountState::Active);
        RevokeAccountSessions => Account, accounts::revoke_sessions(operator, &it.account.name);
        DeleteAccount => Account, accounts::delete(operator, &it.name, &it.confirm);

        CreateUser => User, users(operator).create(&it.new, &it.attributes, &[]);
        SetUser => User, users(operator).set(&it.changes, Vec::new());
        DisableUser => User, identities::set_user_status(operator, &it.name, "Inactive");
        EnableUser => User, identities::set_user_status(operator, &it.name, "Active");
        RevokeUserSessions => User, users(operator).call("RevokeUserSessions", &it.name, &[]);
        ListUsers => UserList, identities::list(operator, &it.account, entities::users);
        ShowUser => User, users(operator).show(&it.name);
        DeleteUser => Deletion, users(operator).delete(&it.name);

        CreateGroup => Group, identities::create_group(operator, &it.new);
        AddMembers => Group, identities::change_members(operator, &it.members, "AddUserToGroup");
        RemoveMembers => Group, identities::change_members(operator, &it.members, "RemoveUserFromGroup");
        ListGroups => GroupList, identities::list(operator, &it.account, entities::groups);
        ShowGroup => Group, groups(operator).show(&it.name);
        DeleteGroup => Deletion, groups(operator).delete(&it.name);

        CreateRole => Role, identities::create_role(operator, it);
        SetRole => Role, identities::set_role(operator, it);
        RevokeRoleSessions => Role, roles(operator).call("RevokeRoleSessions", &it.name, &[]);
        ListRoles => RoleList, identities::list(operator, &it.account, entities::roles);
        ShowRole => Role, roles(operator).show(&it.name);
        DeleteRole => Deletion, roles(operator).delete(&it.name);

        CreateServiceAccount => ServiceAccount, identities::create_service_account(operator, it);
        SetServiceAccount => ServiceAccount, identities::set_service_account(operator, it);
        ListServiceAccounts => ServiceAccountList, identities::list(operator, &it.account, entities::service_accounts);
        ShowServiceAccount => ServiceAccount, service_accounts(operator).show(&it.name);
        DeleteServiceAccount => Deletion, service_accounts(operator).delete(&it.name);

        CreateProvider => OpenIDConnectProvider, identities::create_provider(operator, &it.audiences);
        SetProvider => OpenIDConnectProvider, identities::set_provider(operator, &it.audiences);
        ListProviders => OpenIDConnectProviderList, identities::list(operator, &it.account, entities::providers);
        ShowProvider => OpenIDConnectProvider, providers(operator).show(&it.name);
        DeleteProvider => Deletion, providers(operator).delete(&it.name);

        CreatePolicy => Policy, identities::create_policy(operator, it);
        UpdatePolicy => Policy, identities::update_policy(operator, it);
        WritePolicy => Policy, identities::write_policy(operator, it);
        AttachPolicy => PolicyHolder, identities::attach(operator, it);
        DetachPolicy => PolicyHolder, identities::detach(operator, it);
        SimulatePolicy => Simulation, simulation::run(operator, it);
        ListPolicies => PolicyList, identities::list(operator, &it.account, entities::policies);
        ShowPolicy => Policy, policies(operator).show(&it.name);
        DeletePolicy => Deletion, policies(operator).delete(&it.name);

        CreateKey => AccessKey, keys::create(operator, it);
        ImportKey => AccessKeyChange, keys::import(operator, it);
        ListKeys => AccessKeyList, keys::list(operator, it.account.as_deref());
        RotateKey => AccessKey, keys::rotate(operator, &it.id, it.grace);
        DisableKey => AccessKeyChange, keys::set_status(operator, &it.key.id, "Inactive");
        EnableKey => AccessKeyChange, keys::set_status(operator, &it.key.id, "Active");
        RevokeKey => AccessKeyChange, keys::revoke(operator, &it.key.id);

        ListSessionKeys => SessionKeyList, session_keys::list(operator);
        RotateSessionKey => SessionKeyChange, session_keys::rotate(operator);
        RevokeSessionKey => SessionKeyChange, session_keys::revoke(operator, &it.id);
        ListLockouts => LockoutList, lockouts::list(operator);
        ClearLockout => LockoutChange, lockouts::clear(operator, it);
    }
}
