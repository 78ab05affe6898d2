//! Access control for metadata requests: the commands and queries that each node role may send. The default is to deny.
//!
//! [`Method::callers`](plinth_protocol::Method::callers) lists the roles that may call the metadata service at all. The
//! table of commands (`commands.rs`) and the table of queries here narrow that down. A storage node reports on its
//! own disks and reads the map; it cannot create an access key, a join token or a voter. Commands without callers come
//! from the metadata nodes themselves and never over the wire.

use crate::machine::commands::{claims_state, rule, speaks_of};
use plinth_protocol::access::ActorDetails;
use plinth_protocol::iam::Actor;
use plinth_protocol::keys::encryption::{KekQuery, KekScope};
use plinth_protocol::meta::{Command, IamCommand, MetaRequest, Query};
use plinth_protocol::{Failure, FailureKind, NodeId, Role};
use std::net::IpAddr;

/// The words with which a request is denied because of the caller's roles. The self-test looks for them.
pub const ROLES_DENIED: &str = "roles may not ask the metadata for this";

/// Returns the roles that may ask a query. A query without a row does not compile.
const fn askers(query: &Query) -> &'static [Role] {
    match query {
        Query::Object(_)
        | Query::Versions(_)
        | Query::UnsharedObject(_)
        | Query::Body(_)
        | Query::Parts(_)
        | Query::Upload(_)
        | Query::KeptParts(_)
        | Query::ParkedDeletes(_)
        | Query::List(_)
        | Query::Uploads(_)
        | Query::DueDeletes(_)
        | Query::Exposed(_)
        | Query::Repairs(_)
        | Query::DamagedStripes(_)
        | Query::NarrowRows(_)
        | Query::Snapshot(_)
        | Query::AccessKey(_) => &[Role::Gateway],
        Query::Stripes(_) | Query::FillIns(_) => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::Buckets(_) | Query::Jobs(_) => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::ShardStat => &[Role::Gateway, Role::Meta, Role::Admin, Role::Backup],
        // A backup agent reads members, and `repair queue` names those of a damaged pack.
        Query::Packs(_) => &[Role::Gateway, Role::Admin, Role::Backup],
        Query::SmallObjects(_) | Query::PresentKeys(_) => &[Role::Gateway, Role::Admin],
        Query::Token(_) => &[Role::Storage],
        Query::Bucket(_) | Query::Derivation(_) | Query::Documents(_) => &[Role::Gateway, Role::Admin],
        Query::State(_) | Query::Rules(_) => &[Role::Admin],
        Query::AccessKeys | Query::Voters | Query::JoinTokens | Query::Certificates => &[Role::Admin],
        Query::Disk(_) | Query::Directory(_) => &[Role::Gateway, Role::Admin],
        Query::JoinToken(_) => &[Role::Meta],
        Query::Plans(_) => &[Role::Admin],
        Query::Restores => &[Role::Meta, Role::Admin, Role::Restore],
        Query::Fit(_) => &[Role::Gateway],
        Query::Quotas(_) => &[Role::Meta, Role::Admin],
        Query::Queues(_) => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::CopyQueues(_) => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::Copies(_) => &[Role::Gateway, Role::Admin],
        Query::Events(_) => &[Role::Gateway],
        // Operators make access keys. Version 0 may be a root key.
        Query::Kek(KekQuery { scope: KekScope::Secrets, version: None | Some(1..) }) => {
            &[Role::Gateway, Role::Meta, Role::Admin]
        }
        Query::Kek(_) => &[Role::Gateway, Role::Meta],
        Query::SealedKek(KekQuery { version: Some(_), .. }) => &[Role::Backup],
        // The question for no particular version would make the first one.
        Query::SealedKek(_) => &[],
        // Gateways write narrow stripes only if every backup agent can read them.
        Query::Grants => &[Role::Gateway, Role::Meta, Role::Admin, Role::Backup],
        Query::Rows(_) | Query::RowDigests(_) | Query::Archive(_) => &[Role::Backup],
        Query::Location => &[Role::Backup, Role::Restore],
        Query::KekRing(_) | Query::KekRings(_) | Query::Destructions => &[Role::Meta, Role::Admin, Role::Backup],
        // Gateways tell a standby of them.
        Query::Shreds(_) => &[Role::Gateway, Role::Meta, Role::Admin, Role::Backup],
        Query::Site(_) => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::Envelopes(_) => &[Role::Meta],
        Query::Matches(_) => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::Survey(_) => &[Role::Meta, Role::Admin],
        Query::AuditRecords(_) | Query::Checkpoints(_) => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::AuditStreams => &[Role::Gateway, Role::Meta, Role::Storage, Role::Admin],
        Query::Access => &[Role::Admin],
        Query::BucketById(_) => &[Role::Gateway],
        Query::Usage(_) | Query::ShareUses(_) => &[Role::Gateway, Role::Admin],
        Query::StoredKeys(_) | Query::ClassBytes => &[Role::Gateway],
        Query::Erasures(_) => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::Garbage => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::Home(_) => &[Role::Gateway, Role::Meta, Role::Admin],
        Query::Map(_) | Query::MapChanges(_) => &[Role::Gateway, Role::Meta, Role::Storage, Role::Admin, Role::Backup],
    }
}

/// Fails with `Denied` unless the caller's roles may ask for this, and for the node that it speaks of.
pub fn check_caller(request: &MetaRequest, caller: NodeId, roles: &[Role]) -> Result<(), Failure> {
    let denied = |text: String| Err(Failure::new(FailureKind::Denied, text));
    let callers = match request {
        MetaRequest::Mutate(mutation) => rule(&mutation.command).callers,
        MetaRequest::Query(query) => askers(&query.query),
    };
    if !roles.iter().any(|role| role.is_among(callers)) {
        return denied(format!("{caller}'s {ROLES_DENIED}"));
    }
    let MetaRequest::Mutate(mutation) = request else { return Ok(()) };
    if claims_state(&mutation.command) {
        return denied("a node may only say of itself that it stops".into());
    }
    match speaks_of(&mutation.command) {
        Some(node) if node != caller => denied(format!("{caller} may not speak for {node}")),
        _ => Ok(()),
    }
}

/// Records in a mutation who has sent it. The node is the caller that the transport has proved, whatever the request says,
/// and only a gateway may name a principal: it has verified that principal's signature. Only a metadata node may name
/// an operator, for whom it certifies.
pub fn record_actor(request: &mut MetaRequest, caller: NodeId, roles: &[Role], address: Option<IpAddr>) {
    if let MetaRequest::Mutate(mutation) = request {
        let is_meta = roles.contains(&Role::Meta);
        let names_operator = |told: &Actor| is_meta && told.details.as_ref().is_some_and(|it| it.is_operator);
        let told = mutation.actor.take().filter(|told| roles.contains(&Role::Gateway) || names_operator(told));
        let told = told.map(|told| match names_operator(&told) {
            true => told,
            false => {
                let request =
                    |it: Box<ActorDetails>| Box::new(ActorDetails { request: it.request, ..Default::default() });
                Actor { details: told.details.map(request), ..told }
            }
        });
        let own = || Actor { source: address.map(|address| address.to_string()), ..Actor::default() };
        mutation.actor = Some(Actor { node: Some(caller), ..told.unwrap_or_else(own) });
        if let Command::Iam(IamCommand::ChangeDirectory(change)) = &mut mutation.command {
            change.has_priority = roles.contains(&Role::Admin);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::cluster::map::{DiskRecord, State};
    use plinth_protocol::meta::{
        AccessKeyRow, ClusterCommand, Command, Condemn, ControlJob, CreateJob, GroupQuery, IamCommand, JOB_ID_FIRST,
        JOB_IDLE_MS_MIN, JobCommand, JobKind, JobRequest, JoinTokenRow, LeaseJob, Mutation, NodeAddress, Restore,
        SetNodeState,
    };
    use plinth_protocol::{DiskId, GROUP_SYSTEM, HybridTime, Incarnation, JobId, RequestId, WriterId};

    use bytes::Bytes;

    fn mutation(command: Command) -> MetaRequest {
        MetaRequest::Mutate(Mutation {
            group: GROUP_SYSTEM,
            request: RequestId(1),
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        })
    }

    fn is_denied(request: &MetaRequest, role: Role) -> bool {
        check_caller(request, NodeId(5), &[role]).is_err_and(|failure| failure.kind == FailureKind::Denied)
    }

    #[test]
    fn actor_is_the_proved_caller_and_only_gateways_name_principals() {
        let claim = Actor {
            principal: Some("arn".into()),
            source: Some("10.0.0.1".into()),
            node: Some(NodeId(9)),
            details: None,
        };
        let proved = Actor { source: Some("10.0.0.2".into()), ..Actor::default() };
        for (role, kept) in [(Role::Gateway, claim.clone()), (Role::Admin, proved)] {
            let MetaRequest::Mutate(sent) = disk(5) else { unreachable!() };
            let with = |actor| MetaRequest::Mutate(Mutation { actor: Some(actor), ..sent.clone() });
            let mut request = with(claim.clone());
            record_actor(&mut request, NodeId(5), &[role], Some([10, 0, 0, 2].into()));
            assert_eq!(request, with(Actor { node: Some(NodeId(5)), ..kept }));
        }
    }

    #[test]
    fn only_operators_change_accounts_and_make_root_keys() {
        use plinth_protocol::iam::{AccountRow, DirectoryChange, Edit, Entity, KeyRow, Subject, UserRow};
        let put = |entity| {
            let change = DirectoryChange {
                account: "a".into(),
                seen: Default::default(),
                edits: vec![Edit::Put(entity)],
                has_priority: false,
            };
            mutation(IamCommand::ChangeDirectory(change).into())
        };
        let (account, user) = (put(Entity::Account(AccountRow::new(0))), put(Entity::User(UserRow::default())));
        assert!(is_denied(&account, Role::Gateway) && !is_denied(&account, Role::Admin));
        let key = KeyRow {
            id: "K".into(),
            wrapped_secret: Bytes::new().into(),
            subject: Subject::Root,
            created_ms: 0,
            description: None,
            inactive: false,
            expires_ms: None,
            activated_ms: None,
        };
        assert!(is_denied(&put(Entity::Key(key)), Role::Gateway));
        assert!(is_denied(&user, Role::Storage) && !is_denied(&user, Role::Gateway));
    }

    fn disk(node: u64) -> MetaRequest {
        mutation(Command::Cluster(ClusterCommand::RegisterDisk(DiskRecord {
            disk: DiskId(1),
            node: NodeId(node),
            incarnation: Incarnation(1),
            state: State::Up,
            name: "s/d0".into(),
            size_bytes: 1,
            used_bytes: None,
            quarantined: None,
            write_stop_bytes: None,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        })))
    }

    #[test]
    fn keys_and_tokens_are_made_by_operators_alone() {
        let key = AccessKeyRow {
            id: "PLK".into(),
            wrapped_secret: Bytes::new().into(),
            account: "root".into(),
            created: HybridTime::from_millis(1),
            description: None,
        };
        let token = JoinTokenRow {
            hash: [0; 32],
            expires: HybridTime::from_millis(1),
            roles: vec![Role::Gateway],
            used: None,
            names: Vec::new(),
            admitted: Vec::new(),
        };
        for command in [
            Command::Iam(IamCommand::CreateAccessKey(key)),
            Command::Cluster(ClusterCommand::CreateJoinToken(token)),
            Command::Iam(IamCommand::RevokeAccessKey("x".into())),
        ] {
            let request = mutation(command);
            assert!(!is_denied(&request, Role::Admin));
            for role in [Role::Gateway, Role::Meta, Role::Storage, Role::Joining] {
                assert!(is_denied(&request, role), "{role:?} {request:?}");
            }
        }
    }

    #[test]
    fn operators_borrow_only_the_kek_of_the_secrets_and_never_the_wrapping_key() {
        let may = |role, scope, version| askers(&Query::Kek(KekQuery { scope, version })).contains(&role);
        assert!(may(Role::Admin, KekScope::Secrets, None) && may(Role::Admin, KekScope::Secrets, Some(1)));
        assert!(!may(Role::Admin, KekScope::Secrets, Some(0)) && may(Role::Gateway, KekScope::Secrets, Some(0)));
        assert!(!may(Role::Admin, KekScope::Bucket(plinth_protocol::BucketId(1)), None));
        assert!(!may(Role::Storage, KekScope::Secrets, None));
        for scope in [KekScope::Secrets, KekScope::Bucket(plinth_protocol::BucketId(1))] {
            assert!([None, Some(0), Some(1)].into_iter().all(|version| !may(Role::Backup, scope, version)));
        }
    }

    #[test]
    fn a_backup_domain_speaks_for_itself_and_changes_no_object() {
        use plinth_protocol::backup::archive::{ArchiveCommand, RowsQuery};
        let follow = |domain| mutation(ArchiveCommand::FollowArchive(NodeId(domain)).into());
        assert!(!is_denied(&follow(5), Role::Backup) && is_denied(&follow(6), Role::Backup));
        assert!(is_denied(&mutation(ArchiveCommand::RevokeGrant(NodeId(6)).into()), Role::Backup));
        let writer = mutation(ClusterCommand::RegisterWriter(NodeId(5)).into());
        assert!(is_denied(&writer, Role::Backup) && !is_denied(&writer, Role::Restore));
        let query = Query::Rows(RowsQuery { after: None, last: None });
        let rows = MetaRequest::Query(GroupQuery { group: GROUP_SYSTEM, query, seen: None });
        for &role in Role::ALL {
            assert_eq!(is_denied(&rows, role), role != Role::Backup, "{role}");
        }
    }

    #[test]
    fn nobody_sends_what_metadata_nodes_decide_themselves() {
        for role in [Role::Gateway, Role::Meta, Role::Storage, Role::Admin, Role::Joining] {
            assert!(is_denied(&mutation(Command::Cluster(ClusterCommand::RaiseFence(WriterId(9)))), role));
        }
    }

    #[test]
    fn a_node_speaks_for_itself_alone() {
        assert!(!is_denied(&disk(5), Role::Storage));
        assert!(is_denied(&disk(6), Role::Storage));
        assert!(is_denied(&disk(5), Role::Gateway));
        let hint = |node| plinth_protocol::meta::DiskHint { node: NodeId(node), disk: DiskId(1), fails: false };
        let [own, other] = [5, 6].map(|node| mutation(ClusterCommand::HintDisk(hint(node)).into()));
        assert!(!is_denied(&own, Role::Gateway) && is_denied(&other, Role::Gateway) && is_denied(&own, Role::Storage));
        assert!(!is_denied(&mutation(Command::Cluster(ClusterCommand::RegisterWriter(NodeId(5)))), Role::Gateway));
        assert!(is_denied(&mutation(Command::Cluster(ClusterCommand::RegisterWriter(NodeId(6)))), Role::Gateway));
        for role in [Role::Gateway, Role::Meta, Role::Storage] {
            let moved = |node| {
                mutation(Command::Cluster(ClusterCommand::AnnounceAddress(NodeAddress {
                    node: NodeId(node),
                    address: "10.0.0.9:7000".into(),
                })))
            };
            assert!(!is_denied(&moved(5), role));
            assert!(is_denied(&moved(6), role));
        }
        let moved = NodeAddress { node: NodeId(5), address: "10.0.0.9:7000".into() };
        assert!(is_denied(&mutation(Command::Cluster(ClusterCommand::AnnounceAddress(moved))), Role::Admin));
    }

    #[test]
    fn a_node_may_say_that_it_stops_and_nothing_else_of_a_state() {
        let set = |node, state| {
            mutation(Command::Cluster(ClusterCommand::SetNodeState(SetNodeState { node: NodeId(node), state })))
        };
        for role in [Role::Gateway, Role::Meta, Role::Storage] {
            assert!(!is_denied(&set(5, State::Down), role));
            assert!(is_denied(&set(6, State::Down), role), "of another one");
            for state in [State::Up, State::Suspect, State::Failed, State::Draining, State::Retired] {
                assert!(is_denied(&set(5, state), role), "{state:?}");
            }
        }
        assert!(is_denied(&set(5, State::Down), Role::Admin) && is_denied(&set(5, State::Down), Role::Joining));
    }

    #[test]
    fn gateways_do_jobs_and_operators_steer_them() {
        let take = |node| {
            let take = LeaseJob { job: JobId(JOB_ID_FIRST), node: NodeId(node), lease_ms: 1, part: None };
            mutation(Command::Job(JobCommand::LeaseJob(take)))
        };
        assert!(!is_denied(&take(5), Role::Gateway));
        assert!(is_denied(&take(6), Role::Gateway), "for another node");
        let pause = ControlJob { job: JobId(1), request: JobRequest::Pause, by: "mai".into(), reason: "a test".into() };
        let pause = mutation(Command::Job(JobCommand::ControlJob(pause)));
        assert!(!is_denied(&pause, Role::Admin));
        for role in [Role::Gateway, Role::Meta, Role::Storage, Role::Joining] {
            assert!(is_denied(&pause, role), "{role:?}");
        }
        assert!(is_denied(&take(5), Role::Storage));
    }

    #[test]
    fn gateways_condemn_stripes_and_make_only_jobs_that_are_due() {
        let create = |idle_ms| {
            let (by, reason) = (String::new(), String::new());
            let create = CreateJob { kind: JobKind::Census, by, reason, idle_ms, cursor: None };
            mutation(Command::Job(JobCommand::CreateJob(create)))
        };
        assert!(is_denied(&create(None), Role::Gateway) && !is_denied(&create(None), Role::Admin));
        assert!(!is_denied(&create(Some(JOB_IDLE_MS_MIN)), Role::Gateway));
        let condemn = mutation(Command::Job(JobCommand::Condemn(Condemn { orphans: vec![] })));
        let restore = mutation(Command::Job(JobCommand::Restore(Restore { stripes: vec![] })));
        assert!(!is_denied(&condemn, Role::Gateway) && is_denied(&condemn, Role::Admin));
        assert!(!is_denied(&restore, Role::Gateway) && !is_denied(&restore, Role::Admin));
        assert!(is_denied(&condemn, Role::Storage) && is_denied(&restore, Role::Storage));
    }

    #[test]
    fn storage_nodes_read_the_map_and_nothing_else() {
        let ask = |query| MetaRequest::Query(GroupQuery { group: GROUP_SYSTEM, query, seen: None });
        assert!(!is_denied(&ask(Query::Map(None)), Role::Storage));
        for query in [Query::AccessKey("PLK".into()), Query::AccessKeys, Query::Voters, Query::Bucket("b".into())] {
            assert!(is_denied(&ask(query), Role::Storage));
        }
    }
}
