//! The model of network faults, such as packet loss, delay and corruption, that the router applies to each packet. No
//! I/O: time and the seed are arguments.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Bytes of all packets that wait. More are dropped, as by a full switch.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// How long a packet may wait for a link with a rate.
const BACKLOG_MAX: Duration = Duration::from_millis(500);

/// How much later than its successors a reordered packet arrives.
const REORDER_DELAY: Duration = Duration::from_millis(10);

const DELAY_MAX: Duration = Duration::from_secs(60);

/// What happens to the packets of a link. Probabilities are from 0 to 1, and the default does nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Impairment {
    /// Added to every packet.
    pub delay: Duration,
    /// Up to this much more, drawn for each packet. It does not change their order.
    pub jitter: Duration,
    /// The probability that a packet is dropped.
    pub loss: f64,
    /// The probability that a packet arrives twice.
    pub duplication: f64,
    /// The probability that a packet is overtaken by those of the next 10 ms.
    pub reordering: f64,
    /// The probability that a bit of a TCP payload is flipped. The TCP checksum is made to fit.
    pub corruption: f64,
    /// The rate of each link.
    pub bits_per_second: Option<u64>,
}

impl Impairment {
    pub(super) fn check(&self) -> Result<(), &'static str> {
        if ![self.loss, self.duplication, self.reordering, self.corruption].iter().all(|p| (0.0..=1.0).contains(p)) {
            return Err("a probability is from 0 to 1");
        }
        if self.delay.max(self.jitter) > DELAY_MAX {
            return Err("delay and jitter are at most 60 s");
        }
        if self.bits_per_second == Some(0) { Err("a rate is above 0") } else { Ok(()) }
    }
}

/// Packets that the router has handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterCounters {
    /// All that it received.
    pub packets: u64,
    /// Dropped by chance.
    pub lost: u64,
    /// Dropped for want of room.
    pub overflowed: u64,
    /// Sent twice.
    pub duplicated: u64,
    /// Held back behind later ones.
    pub reordered: u64,
    /// Changed.
    pub corrupted: u64,
}

/// Each link draws on its own, so the fate of its n-th packet does not depend on the traffic of other links.
struct LinkState {
    impairment: Impairment,
    rng: StdRng,
    busy_until: Duration,
    last_arrival: Duration,
}

/// The packets in flight. Times are from any origin.
#[derive(Default)]
pub(super) struct Wires {
    links: BTreeMap<(Ipv4Addr, Ipv4Addr), LinkState>,
    queue: BTreeMap<(Duration, u64), Vec<u8>>,
    queue_bytes: usize,
    serial: u64,
    pub(super) counters: RouterCounters,
}

impl Wires {
    pub(super) fn impair(&mut self, link: (Ipv4Addr, Ipv4Addr), impairment: Impairment, seed: u64) {
        let rng = StdRng::seed_from_u64(seed ^ (u64::from(link.0.to_bits()) << 32 | u64::from(link.1.to_bits())));
        self.links
            .insert(link, LinkState { impairment, rng, busy_until: Duration::ZERO, last_arrival: Duration::ZERO });
    }

    pub(super) fn handle_packet(&mut self, now: Duration, mut packet: Vec<u8>) {
        // The kernel also sends IPv6 solicitations to a new interface.
        let Some(addresses) = addresses(&packet) else { return };
        self.counters.packets += 1;
        let Some(link) = self.links.get_mut(&addresses) else { return self.enqueue(now, packet) };
        let rule = link.impairment;
        let [lost, duplicated, reordered, corrupted] =
            [rule.loss, rule.duplication, rule.reordering, rule.corruption].map(|p| link.rng.random::<f64>() < p);
        let (jitter, bit) = (rule.jitter.mul_f64(link.rng.random()), link.rng.random::<u32>());
        if lost {
            self.counters.lost += 1;
            return;
        }
        if link.busy_until > now + BACKLOG_MAX {
            self.counters.overflowed += 1;
            return;
        }
        let sending = rule.bits_per_second.map_or(0, |rate| packet.len() as u64 * 8_000_000_000 / rate);
        link.busy_until = link.busy_until.max(now) + Duration::from_nanos(sending);
        link.last_arrival = link.last_arrival.max(link.busy_until + rule.delay + jitter);
        let arrival = link.last_arrival + if reordered { REORDER_DELAY } else { Duration::ZERO };
        self.counters.reordered += u64::from(reordered);
        self.counters.corrupted += u64::from(corrupted && corrupt(&mut packet, bit as usize).is_some());
        if duplicated {
            self.counters.duplicated += 1;
            self.enqueue(arrival, packet.clone());
        }
        self.enqueue(arrival, packet);
    }

    /// Returns the next packet whose time has come.
    pub(super) fn poll_packet(&mut self, now: Duration) -> Option<Vec<u8>> {
        let packet = self.queue.first_entry().filter(|first| first.key().0 <= now)?.remove();
        self.queue_bytes -= packet.len();
        Some(packet)
    }

    pub(super) fn next_arrival(&self) -> Option<Duration> {
        self.queue.first_key_value().map(|((arrival, _), _)| *arrival)
    }

    fn enqueue(&mut self, arrival: Duration, packet: Vec<u8>) {
        if self.queue_bytes + packet.len() > QUEUE_BYTES_MAX {
            self.counters.overflowed += 1;
            return;
        }
        self.queue_bytes += packet.len();
        self.serial += 1;
        self.queue.insert((arrival, self.serial), packet);
    }
}

fn addresses(packet: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let header: &[u8; 20] = packet.first_chunk().filter(|header: &&[u8; 20]| header[0] >> 4 == 4)?;
    let address = |at: usize| Ipv4Addr::new(header[at], header[at + 1], header[at + 2], header[at + 3]);
    Some((address(12), address(16)))
}

/// Flips one bit of a TCP payload, if there is one, and updates the checksum as in RFC 1624.
fn corrupt(packet: &mut [u8], bit: usize) -> Option<()> {
    const TCP: u8 = 6;
    let is_fragment = packet[6] & 0x3f != 0 || packet[7] != 0;
    let tcp = usize::from(packet[0] & 0xf) * 4;
    let payload = tcp + usize::from(packet.get(tcp + 12)? >> 4) * 4;
    if packet[9] != TCP || is_fragment || payload < tcp + 20 || payload >= packet.len() {
        return None;
    }
    let at = payload + bit / 8 % (packet.len() - payload);
    let word = |byte: u8| if at.is_multiple_of(2) { u16::from(byte) << 8 } else { u16::from(byte) };
    let before = word(packet[at]);
    packet[at] ^= 1 << (bit % 8);
    let checksum = u16::from_be_bytes([packet[tcp + 16], packet[tcp + 17]]);
    let sum = fold(u32::from(!checksum) + u32::from(!before) + u32::from(word(packet[at])));
    packet[tcp + 16..tcp + 18].copy_from_slice(&(!sum).to_be_bytes());
    Some(())
}

fn fold(sum: u32) -> u16 {
    let sum = (sum & 0xffff) + (sum >> 16);
    ((sum & 0xffff) + (sum >> 16)) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 2);
    const B: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 3);
    const MS: Duration = Duration::from_millis(1);

    /// A TCP packet whose sequence number is `serial`.
    fn packet(from: Ipv4Addr, to: Ipv4Addr, serial: u32, payload_bytes: usize) -> Vec<u8> {
        let mut packet = vec![0; 40];
        (packet[0], packet[9], packet[32]) = (0x45, 6, 0x50);
        packet[12..16].copy_from_slice(&from.octets());
        packet[16..20].copy_from_slice(&to.octets());
        packet[24..28].copy_from_slice(&serial.to_be_bytes());
        packet.extend((0..payload_bytes).map(|at| (at * 37) as u8));
        packet
    }

    /// Sends packets of 125 bytes from A to B, one a millisecond, and returns their arrivals and serials.
    fn send(wires: &mut Wires, count: u32) -> Vec<(Duration, u32)> {
        (0..count).for_each(|serial| wires.handle_packet(MS * serial, packet(A, B, serial, 85)));
        let mut arrived = Vec::new();
        while let Some(now) = wires.next_arrival() {
            assert!(now.is_zero() || wires.poll_packet(now - Duration::from_nanos(1)).is_none());
            arrived.push((now, u32::from_be_bytes(wires.poll_packet(now).unwrap()[24..28].try_into().unwrap())));
        }
        assert_eq!(wires.queue_bytes, 0);
        arrived
    }

    fn wires(impairment: Impairment, seed: u64) -> Wires {
        let mut wires = Wires::default();
        wires.impair((A, B), impairment, seed);
        wires
    }

    #[test]
    fn delay_and_jitter_keep_the_order() {
        let arrived = send(&mut wires(Impairment { delay: MS * 20, jitter: MS * 5, ..Default::default() }, 1), 500);
        assert!(arrived.iter().map(|(_, serial)| *serial).eq(0..500));
        assert!(arrived.iter().all(|(at, serial)| (MS * 20..=MS * 25).contains(&(*at - MS * *serial))));
        assert!(arrived.iter().any(|(at, serial)| *at - MS * *serial > MS * 24));
    }

    #[test]
    fn losses_duplicates_and_reorderings_are_as_frequent_as_asked_and_counted() {
        let mut wires = wires(Impairment { loss: 0.2, duplication: 0.1, reordering: 0.05, ..Default::default() }, 1);
        let (arrived, counters) = (send(&mut wires, 10_000), wires.counters);
        assert!((1800..2200).contains(&counters.lost) && (650..950).contains(&counters.duplicated), "{counters:?}");
        assert_eq!(arrived.len() as u64, 10_000 - counters.lost + counters.duplicated);
        let overtaken = arrived.windows(2).filter(|pair| pair[0].1 > pair[1].1).count() as u64;
        assert!((300..=counters.reordered).contains(&overtaken), "{overtaken} {counters:?}");
    }

    #[test]
    fn the_seed_alone_decides_for_a_link() {
        let lossy = Impairment { loss: 0.5, jitter: MS, ..Default::default() };
        let mut busy = wires(lossy, 7);
        busy.impair((B, A), Impairment { loss: 1.0, ..lossy }, 7);
        busy.handle_packet(MS, packet(B, A, 0, 0));
        assert_eq!(send(&mut busy, 100), send(&mut wires(lossy, 7), 100));
        assert_ne!(send(&mut wires(lossy, 8), 100), send(&mut wires(lossy, 7), 100));
    }

    #[test]
    fn a_slow_link_keeps_its_rate_and_drops_what_waits_too_long() {
        let mut wires = wires(Impairment { bits_per_second: Some(100_000), ..Default::default() }, 1);
        let arrived = send(&mut wires, 1000);
        assert!(arrived.windows(2).all(|pair| pair[1].0 - pair[0].0 == MS * 10));
        assert_eq!((arrived.len(), wires.counters.overflowed), (150, 850));
    }

    #[test]
    fn the_queue_is_bounded() {
        let mut wires = wires(Impairment { delay: MS, ..Default::default() }, 1);
        let large = packet(A, B, 0, (1 << 15) - 40);
        (0..1030).for_each(|_| wires.handle_packet(MS, large.clone()));
        assert_eq!((wires.queue_bytes, wires.counters.overflowed), (QUEUE_BYTES_MAX, 6));
    }

    #[test]
    fn corruption_flips_one_bit_of_the_payload_and_keeps_the_checksum_valid() {
        let sum = |packet: &[u8]| {
            let words =
                packet[12..].chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(*pair.get(1).unwrap_or(&0)));
            fold(words.sum())
        };
        let original = packet(A, B, 1, 33);
        for bit in 0..33 * 8 {
            let mut changed = original.clone();
            corrupt(&mut changed, bit).unwrap();
            let flipped: u32 = original[40..].iter().zip(&changed[40..]).map(|(a, b)| (a ^ b).count_ones()).sum();
            assert_eq!((flipped, sum(&changed), &changed[..36]), (1, sum(&original), &original[..36]));
        }
        assert_eq!(corrupt(&mut packet(A, B, 1, 0), 3), None);
    }

    #[test]
    fn packets_that_are_cut_short_do_no_harm() {
        let mut wires = wires(Impairment { corruption: 1.0, ..Default::default() }, 1);
        (0..=41).for_each(|length| wires.handle_packet(MS, packet(A, B, 0, 1)[..length].to_vec()));
        assert_eq!((wires.counters.packets, wires.counters.corrupted), (22, 1));
    }
}
