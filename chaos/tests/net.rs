//! Tests of the chaos tool's network, with real namespaces. They need root: `make chaos-tool` runs them.

use plinth_chaos::footprint::{self, Lifetime};
use plinth_chaos::net::{CLIENT, Impairment, Link, Network};
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

const PROGRAM: &str = env!("CARGO_BIN_EXE_plinth-chaos");
const DEADLINE: Duration = Duration::from_secs(60);
const LONG: Duration = Duration::from_secs(600);

fn network(folder: &Path, lifetime: Lifetime) -> Network {
    Network::create(&folder.join("a net"), &["a", "b", "c"], lifetime, Path::new(PROGRAM)).unwrap()
}

fn udp(network: &Network, host: &str) -> UdpSocket {
    let socket = network.within(host, || UdpSocket::bind((network.address(host)?, 0))).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket
}

fn tcp(network: &Network, from: &str, to: &str) -> (TcpStream, TcpStream) {
    let listener = network.within(to, || TcpListener::bind((network.address(to)?, 0))).unwrap();
    let near = network.within(from, || TcpStream::connect_timeout(&listener.local_addr()?, DEADLINE)).unwrap();
    let far = listener.accept().unwrap().0;
    [&near, &far].iter().for_each(|stream| stream.set_read_timeout(Some(DEADLINE)).unwrap());
    (near, far)
}

/// Sends one datagram, and waits until it has arrived or the partition has counted it.
fn arrives(network: &Network, from: &str, to: &str) -> bool {
    let (sender, receiver, dropped) = (udp(network, from), udp(network, to), network.counters().unwrap().dropped);
    receiver.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    sender.send_to(b"x", receiver.local_addr().unwrap()).unwrap();
    let mut arrived = false;
    eventually(|| {
        arrived = receiver.recv(&mut [0]).is_ok();
        arrived || network.counters().unwrap().dropped > dropped
    });
    arrived
}

fn eventually(mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < DEADLINE);
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
#[ignore = "needs root"]
fn a_partition_cuts_its_links_only_and_ends_without_the_process_that_made_it() {
    let folder = tempfile::tempdir().unwrap();
    let network = network(folder.path(), Lifetime::Process);
    let link = Link::one_way(&["a"], &["b"]);
    network.partition(&link, LONG).unwrap();
    let pairs = [("a", "b"), ("b", "a"), ("a", "c"), (CLIENT, "b")];
    assert_eq!(pairs.map(|(from, to)| arrives(&network, from, to)), [false, true, true, true]);
    network.heal().unwrap();
    assert!(arrives(&network, "a", "b"));
    network.partition(&link, LONG).unwrap();
    Network::open(&folder.path().join("a net")).unwrap().partition(&link, Duration::from_millis(300)).unwrap();
    eventually(|| arrives(&network, "a", "b"));
    network.partition(&link, LONG).unwrap();
    assert!(!arrives(&network, "a", "b"));
}

#[test]
#[ignore = "needs root"]
fn a_reset_ends_a_connection() {
    let folder = tempfile::tempdir().unwrap();
    let network = network(folder.path(), Lifetime::Process);
    let (mut near, _far) = tcp(&network, "a", "b");
    network.reset(&Link::one_way(&["a"], &["b"]), LONG).unwrap();
    let result = near.write_all(b"x").and_then(|()| near.read(&mut [0]));
    assert_eq!(result.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert!(network.counters().unwrap().reset > 0);
}

#[test]
#[ignore = "needs root"]
fn the_router_delays_and_duplicates_until_its_process_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let network = network(folder.path(), Lifetime::Process);
    let (other, link) = (Network::open(&folder.path().join("a net")).unwrap(), Link::one_way(&["a"], &["b"]));
    let delay = Duration::from_millis(200);
    other.impair(&link, Impairment { delay, duplication: 1.0, ..Default::default() }, 1, LONG).unwrap();
    let (sender, receiver, began) = (udp(&network, "a"), udp(&network, "b"), Instant::now());
    sender.send_to(b"x", receiver.local_addr().unwrap()).unwrap();
    assert_eq!([(); 2].map(|()| receiver.recv(&mut [0]).unwrap()), [1, 1]);
    assert!(began.elapsed() >= delay);
    other.impair(&link, Impairment { loss: 1.0, ..Default::default() }, 1, LONG).unwrap();
    sender.send_to(b"x", receiver.local_addr().unwrap()).unwrap();
    eventually(|| other.counters().unwrap().router.lost == 1);
    drop(other);
    receiver.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    eventually(|| sender.send_to(b"y", receiver.local_addr().unwrap()).is_ok() && receiver.recv(&mut [0]).is_ok());
}

#[test]
#[ignore = "needs root"]
fn tcp_mends_a_bad_link_and_does_not_notice_corruption() {
    let folder = tempfile::tempdir().unwrap();
    let network = network(folder.path(), Lifetime::Process);
    let transfer = |impairment| {
        network.impair(&Link::both_ways(&["a"], &["b"]), impairment, 1, LONG).unwrap();
        let (mut near, mut far) = tcp(&network, "a", "b");
        let sender = std::thread::spawn(move || near.write_all(&vec![7; 2 << 20]).unwrap());
        let mut received = Vec::new();
        assert_eq!(far.read_to_end(&mut received).unwrap(), 2 << 20);
        sender.join().unwrap();
        received.iter().filter(|byte| **byte != 7).count()
    };
    assert_eq!(transfer(Impairment { loss: 0.05, duplication: 0.1, reordering: 0.1, ..Default::default() }), 0);
    let counters = network.counters().unwrap().router;
    assert!(counters.lost > 0 && counters.duplicated > 0 && counters.reordered > 0, "{counters:?}");
    assert!(transfer(Impairment { corruption: 1.0, ..Default::default() }) >= 200);
}

#[test]
#[ignore = "needs root"]
fn a_network_that_was_to_stay_does_until_it_is_removed_and_the_host_never_sees_it() {
    let host =
        || ["route", "fib_trie"].map(|it| std::fs::read_to_string(format!("/proc/thread-self/net/{it}")).unwrap());
    let (folder, before) = (tempfile::tempdir().unwrap(), host());
    drop(network(folder.path(), Lifetime::UntilRemoved));
    footprint::remove_abandoned().unwrap();
    let network = Network::open(&folder.path().join("a net")).unwrap();
    let mut node = network.command("a", "sh").unwrap();
    let mut node = node.args(["-c", "echo; exec sleep 600"]).stdout(std::process::Stdio::piped()).spawn().unwrap();
    node.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    let (during, works) = (host(), arrives(&network, CLIENT, "a"));
    network.remove().unwrap();
    assert!(works && during == before && !node.wait().unwrap().success());
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}
