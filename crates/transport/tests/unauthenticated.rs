//! Tests of a listener's limits on unauthenticated peers, which must not exhaust a node that serves others.

use crate::rig::raw::{RawClient, hello};
use crate::rig::*;
use bytes::Bytes;
use plinth_transport::framing::{FrameHead, FrameKind, Hello, Lane, OutFrame};
use plinth_transport::{Call, Link, Request, Response, Server, ServerConfig, Service, UNAUTHENTICATED_MAX};
use plinth_wire::{Incarnation, Method, NodeId, Role};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;

/// Connects without a certificate and sends requests for admission that nobody answers.
fn crowd(address: SocketAddr, requests: u64) -> RawClient {
    let said = Hello { node: NodeId(0), incarnation: Incarnation(0), lane: Lane::Small, ..hello(0) };
    let mut client = RawClient::connect(address, None, None).unwrap();
    client.send(&OutFrame::hello(&said)).unwrap();
    assert_eq!(client.receive().unwrap().head.kind, FrameKind::Hello);
    (1..=requests).for_each(|id| client.send(&request(id)).unwrap());
    client
}

/// A request for admission.
fn request(id: u64) -> OutFrame {
    let head = FrameHead { kind: FrameKind::Request, method: Some(Method::Join), deadline_ms: 60_000, id };
    OutFrame::new(head, Bytes::from(vec![0; 60 << 10]), vec![])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_unauthenticated_peers_take_no_room_from_nodes() {
    let cluster = Cluster::new();
    let gate = Gate::new();
    let waiting = gate.clone();
    let service: Arc<dyn Service> = Arc::new(Run(move |request: Request| {
        let waiting = waiting.clone();
        async move {
            match request.method {
                Method::Join => waiting.serve(request).await,
                _ => Ok(Response::default()),
            }
        }
    }));
    let mut config = ServerConfig::new(cluster.credentials(&identity(1, &[Role::Meta])));
    // A quarter of it is for small connections.
    config.bytes_in_flight_max = 1 << 20;
    let server = Server::bind("127.0.0.1:0", config, service).await.unwrap();
    let address = server.address();
    let unauthenticated = tokio::task::spawn_blocking(move || (0..8).map(|_| crowd(address, 1)).collect::<Vec<_>>());
    let unauthenticated = unauthenticated.await.unwrap();
    eventually("more is in flight than nodes may have", || server.bytes_in_flight() > 256 << 10).await;
    let hurried = Call { deadline: Duration::from_secs(5), ..call(Method::Raft, "vote", vec![]) };
    cluster.link(2).call(&peer(1, &server), hurried).await.unwrap();
    drop(unauthenticated);
    eventually("nothing is in flight", || server.bytes_in_flight() == 0).await;
}

/// Connects from an address, without a certificate, and says hello; fails where it is refused.
async fn join_from(source: [u8; 4], address: SocketAddr) -> std::io::Result<RawClient> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((source, 0).into())?;
    let socket = socket.connect(address).await?.into_std()?;
    socket.set_nonblocking(false)?;
    let joining = tokio::task::spawn_blocking(move || {
        let mut client = RawClient::over(socket, None, None)?;
        client.send(&OutFrame::hello(&Hello {
            node: NodeId(0),
            incarnation: Incarnation(0),
            lane: Lane::Small,
            ..hello(0)
        }))?;
        match client.receive()?.head.kind {
            FrameKind::Hello => Ok(client),
            kind => Err(std::io::Error::other(format!("answered {kind:?}"))),
        }
    });
    joining.await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_peers_of_one_address_leave_places_to_those_of_others() {
    let cluster = Cluster::new();
    let server = cluster.server(1, Arc::new(Gate::new())).await;
    let (mut kept, mut refused) = (Vec::new(), 0);
    for _ in 0..UNAUTHENTICATED_MAX {
        match join_from([127, 0, 0, 1], server.address()).await {
            Ok(client) => kept.push(client),
            Err(_) => refused += 1,
        }
    }
    assert_eq!(refused, UNAUTHENTICATED_MAX / 4);
    let mut other = join_from([127, 0, 0, 2], server.address()).await.expect("another address finds a place");
    let second = tokio::task::spawn_blocking(move || {
        // Two requests at once: nobody answers the first, and the second is refused.
        other.send(&request(1)).unwrap();
        other.send(&request(2)).unwrap();
        other.receive().unwrap().head
    });
    let second = second.await.unwrap();
    assert_eq!((second.kind, second.id), (FrameKind::Failure, 2));
    drop(kept);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_half_open_connections_is_turned_away_and_nodes_get_in() {
    let cluster = Cluster::new();
    let server = cluster.server(1, echo()).await;
    let mut half_open = Vec::new();
    for _ in 0..400 {
        half_open.push(TcpStream::connect(server.address()).await.unwrap());
    }
    eventually("connections are closed unread", || server.counters().handshakes_throttled > 100).await;
    let link = cluster.link(2);
    let deadline = Instant::now() + Duration::from_secs(10);
    while let Err(failure) = link.call(&peer(1, &server), call(Method::Ping, "", vec![])).await {
        assert!(Instant::now() < deadline, "{failure}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop(half_open);
}
