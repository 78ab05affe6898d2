//! Tests of operators' commands against a fake metadata node whose replies the test supplies.

use crate::cluster::requests::{CreateToken, RoleChoice};
use crate::iam::requests::CreateKey;
use crate::operations::Operation;
use crate::operator::Operator;
use bytes::Bytes;
use plinth_client::{Client, ClientConfig};
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, State};
use plinth_protocol::iam::{DirectoryEpoch, DirectoryPage};
use plinth_protocol::meta::{AdminReply, Outcome, Query, Reply};
use plinth_protocol::meta::{
    ClusterCommand as ClusterChange, Command as Change, GroupQuery, IamCommand as IamChange, MetaRequest, NodeReport,
    TimedReply,
};
use plinth_protocol::stripe::Code;
use plinth_protocol::wire::Wire;
use plinth_protocol::{ClusterId, Epoch, Failure, Incarnation, Method, NodeId};
use plinth_protocol::{HybridTime, Role};
use plinth_transport::{BoxFuture, Identity, Link, LocalNetwork, Peer, Request, Response, Service};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const VOTER: NodeId = NodeId(9);
const MINUTE_MS: u64 = 60_000;
/// The group's time in these tests, years away from any machine's clock.
const GROUP_MS: u64 = 4_000_000_000_000;
/// How much of it may go by in a test.
const TEST_MS_MAX: u64 = 60_000;

pub(crate) fn map() -> ClusterMap {
    let voter = NodeRecord {
        node: VOTER,
        name: "m1".into(),
        roles: vec![Role::Meta],
        address: "127.0.0.1:1".into(),
        incarnation: Incarnation(1),
        state: State::Up,
        domain: "m1".into(),
        version: None,
        public_key: None,
    };
    ClusterMap {
        cluster: ClusterId(7),
        epoch: Epoch(1),
        nodes: vec![voter],
        code: Code::new(1, 0),
        fragment_bytes_max: 1 << 20,
        name: "fake".into(),
        voters: vec![VOTER],
        feature_level: plinth_protocol::cluster::map::FEATURE_LEVEL,
        ..ClusterMap::empty()
    }
}

/// Keeps what it is asked to commit; tells [`GROUP_MS`] as its group's time.
#[derive(Default)]
struct Voter {
    commits: Arc<Mutex<Vec<Change>>>,
}

impl Voter {
    fn answer(&self, request: &Request) -> Result<Bytes, Failure> {
        if request.method == Method::Admin {
            let (voters, refused_by, reasons) = (vec![], vec![], vec![]);
            let report = NodeReport {
                node: VOTER,
                map: None,
                raft: None,
                voters,
                refused_by,
                reasons,
                repaired: None,
                pace: None,
                kms: None,
                stalled_disks: vec![],
            };
            return Ok(AdminReply::Report(Box::new(report)).to_bytes());
        }
        let (reply, is_timed) = match MetaRequest::decode(&request.header)? {
            MetaRequest::Mutate(mutation) => {
                self.commits.lock().unwrap().push(mutation.command);
                (Reply::Outcome(Outcome::Done), mutation.seen.is_some())
            }
            MetaRequest::Query(GroupQuery { query: Query::Map(_) | Query::MapChanges(_), seen, .. }) => {
                (Reply::Map(map()), seen.is_some())
            }
            MetaRequest::Query(GroupQuery { query: Query::Kek(_), .. }) => {
                let key = plinth_iam::secret::draw().into();
                (
                    Reply::Kek(plinth_protocol::keys::encryption::KekLease {
                        version: 1,
                        key,
                        keep_ms: 1000,
                        stored: None,
                    }),
                    false,
                )
            }
            MetaRequest::Query(GroupQuery { query: Query::Directory(_), seen, .. }) => {
                let epoch = DirectoryEpoch { history: 0, number: 1 };
                (Reply::Directory(DirectoryPage { epoch, horizon: 0, rows: vec![], more: false }), seen.is_some())
            }
            MetaRequest::Query(GroupQuery { query, .. }) => panic!("nobody asks {query:?} here"),
        };
        if !is_timed {
            return Ok(reply.to_bytes());
        }
        let timed = TimedReply {
            time: HybridTime::from_millis(GROUP_MS),
            reply: reply.to_bytes(),
            no_room: None,
            child: None,
            wall_ms: None,
        };
        Ok(Reply::Timed(timed).to_bytes())
    }
}

impl Service for Voter {
    fn serve(&self, request: Request) -> BoxFuture<'static, Result<Response, Failure>> {
        let answer = self.answer(&request);
        Box::pin(async move { Ok(Response { header: answer?, payload: Vec::new() }) })
    }
}

/// Returns an operator whose own clock says `now_ms`, and what the cluster is asked to commit.
async fn operator(now_ms: u64) -> (Operator, Arc<Mutex<Vec<Change>>>) {
    let identity =
        |node, role| Identity { cluster: ClusterId(7), node, roles: vec![role], incarnation: Incarnation(1) };
    let (network, voter) = (LocalNetwork::new(), Voter::default());
    let commits = voter.commits.clone();
    network.attach(identity(VOTER, Role::Meta), Arc::new(voter));
    let link: Arc<dyn Link> = Arc::new(network.link(identity(NodeId(77), Role::Admin)));
    let peer = Peer { node: VOTER, incarnation: None, address: "127.0.0.1:1".into() };
    let clock = Arc::new(move || now_ms);
    let config = ClientConfig::new(NodeId(77), vec![peer.clone()], clock, [3; 32]);
    let client = Client::connect(config, link.clone()).await.unwrap();
    let operator = Operator {
        client,
        link,
        bootstrap: vec![peer],
        demo: false,
        wrapping_key: None,
        ca_fingerprint: [1; 32],
        serial: 1,
        certificate: None,
        acts_for: None,
        now_ms,
        observer: Arc::new(()),
    };
    (operator, commits)
}

#[tokio::test]
async fn what_an_operator_makes_is_dated_by_the_clusters_time_not_by_a_clock_here() {
    let years_ms = Duration::from_secs(20 * 365 * 24 * 3600).as_millis() as u64;
    for own_ms in [0, GROUP_MS - years_ms, GROUP_MS + years_ms] {
        let (operator, commits) = operator(own_ms).await;
        CreateToken { roles: vec![RoleChoice::Storage], minutes: 10, names: Vec::new() }.run(&operator).await.unwrap();
        let new = CreateKey { account: "a".into(), yes: true, ..CreateKey::default() };
        new.run(&operator).await.unwrap();
        let commits = std::mem::take(&mut *commits.lock().unwrap());
        let [Change::Cluster(ClusterChange::CreateJoinToken(token)), Change::Iam(IamChange::CreateAccessKey(key))] =
            &commits[..]
        else {
            panic!("{commits:?}")
        };
        let went_by =
            |time: HybridTime, since: u64| time.millis().checked_sub(since).is_some_and(|ms| ms < TEST_MS_MAX);
        assert!(went_by(token.expires, GROUP_MS + 10 * MINUTE_MS), "{:?} under a clock at {own_ms}", token.expires);
        assert!(went_by(key.created, GROUP_MS), "{:?} under a clock at {own_ms}", key.created);
    }
}
