//! Tests of bare payloads on the wire: what leaves TLS, and that no change to it gets through.

use crate::rig::*;
use bytes::Bytes;
use futures_util::future::join_all;
use plinth_transport::{Link, Peer, Request, Response, Server, ServerConfig, Service, TlsLink};
use plinth_wire::frame::{FRAME_BYTES, SEAL_BYTES, TRAILER_BYTES};
use plinth_wire::{FailureKind, Method, Role};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const PAYLOAD_BYTES: usize = 2 * FRAME_BYTES;
/// The first byte of every payload. No TLS record begins so, which lets the relay tell them apart.
const PAYLOAD_MARK: u8 = 0xf0;
const NAME: &str = "the name of an object";

/// Frames whose seals are not zero.
fn sealed(number: u8, bytes: usize) -> Bytes {
    [&[PAYLOAD_MARK], &pattern(2 * u64::from(number), bytes - 1)[..]].concat().into()
}

fn without_seal(frames: &[u8], frame: usize) -> Bytes {
    let mut frames = frames.to_vec();
    frames[(frame + 1) * FRAME_BYTES - TRAILER_BYTES - SEAL_BYTES..][..SEAL_BYTES].fill(0);
    frames.into()
}

async fn pair(caller_agrees: bool, callee_agrees: bool, service: Arc<dyn Service>) -> (TlsLink, Server) {
    let cluster = Cluster::new();
    let credentials = cluster.credentials(&identity(1, &[Role::Meta, Role::Storage]));
    let config = ServerConfig { sealed_once: callee_agrees, ..ServerConfig::new(credentials) };
    (cluster.link(2).with_sealed_once(caller_agrees), Server::bind("127.0.0.1:0", config, service).await.unwrap())
}

/// Two bare payloads of one connection, with the records before each. `before` has been passed on already.
struct Held {
    before: Vec<u8>,
    first: Vec<u8>,
    between: Vec<u8>,
    second: Vec<u8>,
}

type Edit = fn(&mut Held);

/// What has passed the relay.
#[derive(Default)]
struct Capture {
    records: Vec<u8>,
    payloads: Vec<Vec<u8>>,
}

/// Passes on one direction of a connection, and edits its first two bare payloads.
async fn pipe(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut edit: Option<Edit>,
    capture: Arc<Mutex<Capture>>,
) -> std::io::Result<()> {
    let mut held = Held { before: Vec::new(), first: Vec::new(), between: Vec::new(), second: Vec::new() };
    loop {
        let mut unit = vec![0; 5];
        from.read_exact(&mut unit).await?;
        let is_payload = unit[0] == PAYLOAD_MARK;
        unit.resize(if is_payload { PAYLOAD_BYTES } else { 5 + usize::from(unit[3]) * 256 + usize::from(unit[4]) }, 0);
        from.read_exact(&mut unit[5..]).await?;
        match is_payload {
            true => capture.lock().unwrap().payloads.push(unit.clone()),
            false => capture.lock().unwrap().records.extend(&unit),
        }
        match (edit, is_payload, held.first.is_empty()) {
            (None, ..) => to.write_all(&unit).await?,
            (Some(_), false, true) => {
                to.write_all(&unit).await?;
                held.before = unit;
            }
            (Some(_), true, true) => held.first = unit,
            (Some(_), false, false) => held.between.extend(unit),
            (Some(change), true, false) => {
                (edit, held.second) = (None, unit);
                change(&mut held);
                to.write_all(&[&held.first[..], &held.between, &held.second].concat()).await?;
                if held.second.is_empty() {
                    return Ok(());
                }
            }
        }
    }
}

/// A relay in front of a server. It edits the requests and the answers of the first two connections: the bulk ones.
async fn relay(server: &Server, edits: [Option<Edit>; 2]) -> (Peer, Arc<Mutex<Capture>>, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = Peer { address: listener.local_addr().unwrap().to_string(), ..peer(1, server) };
    let (capture, target, mut task) = (Arc::<Mutex<Capture>>::default(), server.address(), JoinSet::new());
    let shared = capture.clone();
    task.spawn(async move {
        let mut pipes = JoinSet::new();
        for number in 0..=u32::MAX {
            let (from_caller, to_caller) = listener.accept().await.unwrap().0.into_split();
            let (from_callee, to_callee) = TcpStream::connect(target).await.unwrap().into_split();
            let [of_requests, of_answers] = if number < 2 { edits } else { [None; 2] };
            pipes.spawn(pipe(from_caller, to_callee, of_requests, shared.clone()));
            pipes.spawn(pipe(from_callee, to_caller, of_answers, shared.clone()));
        }
    });
    (peer, capture, task)
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_sealed_frames_between_nodes_that_agree_leave_tls() {
    let frames = sealed(1, PAYLOAD_BYTES);
    let cases = [
        ("sealed frames", (true, true), Method::Storage, frames.clone(), 2),
        ("sealed frames of a repair", (true, true), Method::Repair, frames.clone(), 2),
        ("the caller does not agree", (false, true), Method::Storage, frames.clone(), 0),
        ("the callee does not agree", (true, false), Method::Storage, frames.clone(), 0),
        ("the first frame has no seal", (true, true), Method::Storage, without_seal(&frames, 0), 0),
        ("the last frame has no seal", (true, true), Method::Storage, without_seal(&frames, 1), 0),
        ("no whole blocks", (true, true), Method::Storage, frames.slice(..PAYLOAD_BYTES - 1), 0),
        ("a snapshot that looks like frames", (true, true), Method::Raft, frames.clone(), 0),
    ];
    for (what, (caller_agrees, callee_agrees), method, payload, bare_count) in cases {
        let (link, server) = pair(caller_agrees, callee_agrees, echo()).await;
        let (peer, capture, _relay) = relay(&server, [None; 2]).await;
        let reply = link.call(&peer, call(method, NAME, vec![payload.clone()])).await.unwrap();
        assert!(reply.header == NAME && reply.payload == payload, "{what}");
        let Capture { records, payloads } = &*capture.lock().unwrap();
        assert!(*payloads == vec![payload.to_vec(); bare_count], "{what}: {} bare payloads", payloads.len());
        assert!(!contains(records, NAME.as_bytes()) && !contains(records, &payload[100..132]), "{what}");
        assert_eq!(records.len() < PAYLOAD_BYTES, bare_count > 0, "{what}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_to_bare_payloads_gets_through() {
    // Each with whether it is a tag that shows it, and not TLS or the end of the connection.
    let edits: [(&str, Edit, bool); 9] = [
        ("a bit flipped at the start", |held| held.first[0] ^= 1, true),
        ("a bit flipped at the end", |held| held.second[PAYLOAD_BYTES - 1] ^= 0x80, true),
        ("payloads swapped", |held| std::mem::swap(&mut held.first, &mut held.second), true),
        ("a payload replayed", |held| held.second.clone_from(&held.first), true),
        ("frames reordered", |held| held.first.rotate_left(FRAME_BYTES), true),
        ("a byte cut out", |held| _ = held.first.remove(1000), true),
        ("a byte put in", |held| held.first.insert(1000, 0), true),
        ("a call replayed", |held| (held.between, held.second) = (held.before.clone(), held.first.clone()), false),
        ("cut off", |held| (held.first, held.between, held.second) = (held.first[..9].into(), vec![], vec![]), false),
    ];
    for (what, edit, is_of_tag) in edits {
        for direction in 0..2 {
            let served = Arc::new(Mutex::new(Vec::new()));
            let log = served.clone();
            let service = Run(move |request: Request| {
                log.lock().unwrap().push((request.header[0], request.payload.clone()));
                async move { Ok(Response { header: request.header, payload: vec![request.payload] }) }
            });
            let (link, server) = pair(true, true, Arc::new(service)).await;
            let (peer, _, _relay) = relay(&server, std::array::from_fn(|at| (at == direction).then_some(edit))).await;
            let ask = async |number: u8| {
                let payload = sealed(number, PAYLOAD_BYTES);
                let outcome = link.call(&peer, call(Method::Storage, vec![number], vec![payload.clone()])).await;
                outcome.map(|reply| assert!(reply.payload == payload, "{what}: a changed answer was taken"))
            };
            let failures = Vec::from_iter(join_all((0..8).map(&ask)).await.into_iter().filter_map(Result::err));
            // `Corrupt` would blame a disk for the network.
            let is_of_link = |kind| matches!(kind, FailureKind::Unknown | FailureKind::Unavailable);
            assert!(!failures.is_empty() && failures.iter().all(|one| is_of_link(one.kind)), "{what}: {failures:?}");
            ask(8).await.unwrap();

            let mut served = served.lock().unwrap().clone();
            served.sort();
            assert!(served.iter().all(|(number, payload)| *payload == sealed(*number, PAYLOAD_BYTES)), "{what}");
            assert!(served.windows(2).all(|pair| pair[0].0 != pair[1].0), "{what}: a call was served twice");
            let mismatches = [server.counters(), link.counters()][direction].checksum_mismatches;
            assert_eq!(mismatches > 0, is_of_tag, "{what}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bare_payloads_and_records_share_full_sockets() {
    let (link, server) = pair(true, true, slow_echo()).await;
    let peer = peer(1, &server);
    let ask = async |number: u8| {
        let bytes = [16 << 10, 4 << 20, 100, FRAME_BYTES, 4096, (1 << 20) + 1, 1 << 20][usize::from(number) % 7];
        let (header, payload) = (pattern(number.into(), usize::from(number) * 97), sealed(number, bytes));
        let reply = link.call(&peer, call(Method::Storage, header.clone(), vec![payload.clone()])).await.unwrap();
        assert!(reply.header == header && reply.payload == payload, "call {number}");
    };
    join_all((0..105).map(ask)).await;
    assert_eq!(link.counters().connections_closed, 0);
    eventually("nothing is in flight", || server.bytes_in_flight() == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unchecked_answers_mix_with_checked_ones_and_keep_plaintext_in_tls() {
    for agree in [true, false] {
        let (link, server) = pair(agree, agree, slow_echo()).await;
        let (peer, capture, _relay) = relay(&server, [None; 2]).await;
        let plain = without_seal(&sealed(0, PAYLOAD_BYTES), 1);
        let ask = async |number: u8| {
            let payload = if number < 4 { plain.clone() } else { sealed(number, PAYLOAD_BYTES) };
            let call = call(Method::Storage, NAME, vec![payload.clone()]);
            let reply =
                if number.is_multiple_of(3) { link.call(&peer, call) } else { link.call_unchecked(&peer, call) };
            assert!(reply.await.unwrap().payload == payload, "call {number}");
        };
        join_all((0..24).map(ask)).await;
        let Capture { records, payloads } = &*capture.lock().unwrap();
        assert_eq!((payloads.len(), link.counters().connections_closed), (if agree { 40 } else { 0 }, 0));
        assert!(!payloads.contains(&plain.to_vec()) && !contains(records, NAME.as_bytes()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_payload_of_an_unchecked_answer_is_left_to_its_caller() {
    let (link, server) = pair(true, true, echo()).await;
    let (peer, _, _relay) = relay(&server, [None, Some(|held| held.first[9] ^= 1)]).await;
    let ask = async |number: u8| {
        let payload = sealed(number, PAYLOAD_BYTES);
        let reply = link.call_unchecked(&peer, call(Method::Storage, NAME, vec![payload.clone()])).await;
        reply.unwrap().payload == payload
    };
    assert!(join_all((0..8).map(ask)).await.contains(&false));
    assert_eq!(link.counters().connections_closed, 0);
}

/// Returns the cipher suite of the first ServerHello among TLS records.
fn chosen_suite(mut records: &[u8]) -> [u8; 2] {
    const SERVER_HELLO: u8 = 2;
    const SESSION_ID_AT: usize = 43;
    while records[5] != SERVER_HELLO {
        records = &records[5 + usize::from(u16::from_be_bytes([records[3], records[4]]))..];
    }
    *records[SESSION_ID_AT + 1 + usize::from(records[SESSION_ID_AT])..].first_chunk().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fragments_in_tls_get_aes_128_and_small_calls_aes_256() {
    for (method, bytes, suite) in [(Method::Storage, PAYLOAD_BYTES, [0x13, 1]), (Method::Raft, 100, [0x13, 2])] {
        let (link, server) = pair(false, false, echo()).await;
        let (peer, capture, _relay) = relay(&server, [None; 2]).await;
        link.call(&peer, call(method, NAME, vec![sealed(1, bytes)])).await.unwrap();
        assert_eq!(chosen_suite(&capture.lock().unwrap().records), suite, "{method:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_in_tls_with_a_flipped_byte_reaches_no_disk() {
    for flipped in [10_000, 16_384, 70_001, PAYLOAD_BYTES] {
        let served = Arc::new(Mutex::new(0));
        let counted = served.clone();
        let service = Run(move |_: Request| {
            *counted.lock().unwrap() += 1;
            std::future::ready(Ok(Response::default()))
        });
        let (link, server) = pair(false, false, Arc::new(service)).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = Peer { address: listener.local_addr().unwrap().to_string(), ..peer(1, &server) };
        let relay = async {
            let (mut from_caller, mut to_caller) = listener.accept().await?.0.into_split();
            let (mut from_callee, mut to_callee) = TcpStream::connect(server.address()).await?.into_split();
            let requests = async {
                tokio::io::copy(&mut (&mut from_caller).take(flipped as u64), &mut to_callee).await?;
                to_callee.write_u8(from_caller.read_u8().await? ^ 1).await?;
                tokio::io::copy(&mut from_caller, &mut to_callee).await
            };
            tokio::select! {
                copied = requests => copied,
                copied = tokio::io::copy(&mut from_callee, &mut to_caller) => copied,
            }
        };
        let (reply, _) =
            tokio::join!(link.call(&peer, call(Method::Storage, NAME, vec![sealed(1, PAYLOAD_BYTES)])), relay);
        assert_eq!(reply.unwrap_err().kind, FailureKind::Unknown, "byte {flipped}");
        assert_eq!(*served.lock().unwrap(), 0, "byte {flipped}");
    }
}
