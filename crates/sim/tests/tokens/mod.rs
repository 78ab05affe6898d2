//! Tests of the rights that a repair token gives a storage node, and of their limits.

use crate::objects::{bucket, content, deadline, get, put};
use plinth_client::Client;
use plinth_protocol::meta::{Command, JobCommand, ObjectQuery, Outcome, Query, Reply};
use plinth_protocol::object::Body;
use plinth_protocol::repair::{RepairRequest, RequestWithToken, TOKEN_MS, TokenAction, TokenScope};
use plinth_protocol::storage::{IoClass, ReadFrames, StorageAction, StorageRequest};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, FailureKind, GROUP_SYSTEM, Incarnation, Method, NodeId, Role};
use plinth_sim::{Shape, Speed, Trace, World};
use plinth_transport::{Call, Identity, Link, LocalNetwork, Peer};
use std::sync::Arc;
use std::time::Duration;

async fn stored(client: &Client, bucket: BucketId, key: &str) -> StripeRef {
    put(client, bucket, key, &content(1, 10_000)).await;
    let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: true, version: None });
    let reply = client.query(client.group_of(bucket, key), query, deadline()).await;
    let Ok(Reply::Object(view)) = reply else { panic!("{reply:?}") };
    let Body::Stripes(stripes) = view.body.unwrap().body else { panic!("no stripes") };
    stripes[0].clone()
}

fn identity(client: &Client, node: NodeId, role: Role) -> Identity {
    Identity { cluster: client.map().cluster, node, roles: vec![role], incarnation: Incarnation(1) }
}

async fn client_of(like: &Client, network: &LocalNetwork, node: NodeId, role: Role) -> Client {
    let config = plinth_client::ClientConfig { node, seed: [node.0 as u8; 32], ..like.config().clone() };
    Client::connect(config, Arc::new(network.link(identity(like, node, role)))).await.unwrap()
}

/// Returns the fencing number of a new repair token, or why there is none.
async fn issue(client: &Client, worker: NodeId, stripe: &StripeRef) -> Result<u64, String> {
    let stripes = [(stripe.pg, vec![stripe.stripe])].into();
    let scope = TokenScope { gateway: client.config().node, worker, action: TokenAction::Read, stripes };
    match client.mutate(GROUP_SYSTEM, Command::Job(JobCommand::IssueToken(scope)), None, deadline()).await {
        Ok(Outcome::Token(fence)) => Ok(fence),
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn a_repair_token_lets_one_worker_read_its_stripes_until_it_ends() {
    let mut world = World::start(5, Shape::default(), Speed::FLASH, Trace::default());
    let network = world.network.clone();
    world.client(async move |client| {
        let bucket = bucket(&client).await;
        let (stripe, other) = (stored(&client, bucket, "a").await, stored(&client, bucket, "b").await);
        let map = client.map();
        let disks = &map.pg(stripe.pg).unwrap().disks;
        let [source, worker] = [0, 3].map(|index| map.disk(disks[stripe.slot(index)]).unwrap());
        let (worker, outsider) = (worker.node, map.disks.iter().find(|disk| !disks.contains(&disk.disk)).unwrap().node);
        // Returns why it was denied.
        let ask = async |caller, fence, action| {
            let request =
                StorageRequest { disk: source.disk, incarnation: Incarnation(1), class: IoClass::Repair, action };
            let header = RepairRequest::WithToken(RequestWithToken { fence, request }).to_bytes();
            let call = Call { method: Method::Repair, header, payload: vec![], deadline: Duration::from_secs(5) };
            let peer = Peer { node: source.node, incarnation: None, address: String::new() };
            let failure = network.link(identity(&client, caller, Role::Storage)).call(&peer, call).await.err()?;
            assert_eq!(failure.kind, FailureKind::Denied, "{failure}");
            Some(failure.text)
        };
        let read = |of: &StripeRef| StorageAction::Read(ReadFrames { fragment: of.fragment(0), first: 0, count: 1 });

        let itself = client_of(&client, &network, worker, Role::Storage).await;
        assert!(issue(&itself, worker, &stripe).await.unwrap_err().contains("Denied"));
        assert!(issue(&client, outsider, &stripe).await.unwrap_err().contains("has no disk in"));
        let first = issue(&client, worker, &stripe).await.unwrap();
        assert_eq!(ask(worker, first, read(&stripe)).await, None);
        assert!(ask(outsider, first, read(&stripe)).await.unwrap().contains("never issued"));
        assert!(ask(worker, first + 1, read(&stripe)).await.unwrap().contains("never issued"));
        assert!(ask(worker, first, read(&other)).await.unwrap().contains("does not name this stripe"));
        assert!(
            ask(worker, first, StorageAction::Stat(stripe.fragment(0))).await.unwrap().contains("reads for repair")
        );

        let second = issue(&client, worker, &stripe).await.unwrap();
        assert_eq!(ask(worker, second, read(&stripe)).await, None);
        assert!(ask(worker, first, read(&stripe)).await.unwrap().contains("replaced"));
        let rival = client_of(&client, &network, NodeId(200), Role::Gateway).await;
        assert!(issue(&rival, worker, &stripe).await.unwrap_err().contains("works for"));
        tokio::time::sleep(Duration::from_millis(TOKEN_MS + 500)).await;
        assert!(ask(worker, second, read(&stripe)).await.unwrap().contains("expired"));
        assert_eq!(issue(&rival, worker, &stripe).await, Ok(second + 1));
    });
    assert!(world.run(Duration::from_secs(60)));
}

#[test]
fn a_gateway_rebuilds_what_a_worker_can_not() {
    let mut world = World::start(6, Shape { storages: 5, ..Shape::default() }, Speed::FLASH, Trace::default());
    let storages = world.nodes_with(Role::Storage);
    world.kill(storages[0]);
    world.client(async |client| {
        put(&client, bucket(&client).await, "a", &content(1, 900_000)).await;
        assert_eq!(crate::world::shard_stat(&client).await.fill_ins, 1);
    });
    assert!(world.run(Duration::from_secs(60)));
    storages[1..].iter().for_each(|other| world.network.cut(storages[0], *other));
    world.restart(storages[0]);
    world.wait(Duration::from_secs(30));
    storages[1..3].iter().for_each(|other| world.kill(*other));
    world.client(async |client| {
        let bucket = client.bucket_now("warehouse").await.unwrap().unwrap().bucket;
        assert!(get(&client, bucket, "a").await.unwrap() == content(1, 900_000));
    });
    assert!(world.run(Duration::from_secs(60)));
}
