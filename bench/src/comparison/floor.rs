//! The floor of a row: the CPU time of the passes over the bytes that Plinth's design needs, at the machine's own speeds.
//!
//! It leaves out everything else, such as disks, wake-ups, metadata and the copies in the TLS library.

use super::rows::{Row, Setting, Work};
use crate::cluster::Scheme;
use crate::machine::Yardstick;

/// Only objects from this size on have a floor, since the cost of a smaller one is mostly that of its request.
const OBJECT_BYTES_MIN: u64 = 8 << 20;
/// The bytes of fragments for each byte of an object, under the code 3+2.
const STORED: f64 = 5.0 / 3.0;
/// Bodies that one core hashes at once.
const MD5_LANES: usize = 8;

/// Returns the seconds for a GiB, or `None` if the row has no floor.
pub fn of(row: &Row, speeds: &Yardstick) -> Option<f64> {
    if row.size < OBJECT_BYTES_MIN || row.setting == Setting::NodeKilled {
        return None;
    }
    let in_tls = row.scheme() == Scheme::AllInTls;
    let https = if row.scheme() == Scheme::Http { 0.0 } else { speeds.aes_256 };
    // The client's end of its socket is not the servers' work.
    let at_gateway = speeds.tcp / 2.0 + https + speeds.aes_256;
    match row.work {
        Work::Get if row.is_first => {
            let tls = if in_tls { 2.0 * speeds.aes_128 } else { 0.0 };
            Some(at_gateway + speeds.tcp + speeds.crc + tls)
        }
        Work::Get => Some(at_gateway),
        Work::Put | Work::PutParts(_) | Work::PutSlowly(_) | Work::PutWithKms | Work::Boto3 => {
            let protection = if in_tls { speeds.aes_128 } else { speeds.gmac };
            let fragments = STORED * (speeds.tcp + 2.0 * protection + 2.0 * speeds.crc);
            let md5 = if row.work == Work::PutWithKms { 0.0 } else { speeds.md5 / row.clients.min(MD5_LANES) as f64 };
            Some(at_gateway + speeds.crc + speeds.memcpy + speeds.parity + md5 + fragments)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::rows::ROWS;
    use super::*;

    #[test]
    fn each_pass_counts_as_often_as_it_is_made() {
        let passes = |name, speeds| {
            of(ROWS.iter().find(|row| row.name == name).unwrap(), &speeds).map(|it| (it * 100.0).round())
        };
        let none = Yardstick::default();
        assert_eq!(passes("PUT 64 MiB", Yardstick { tcp: 1.0, ..none }), Some(217.0));
        assert_eq!(passes("PUT 64 MiB", Yardstick { md5: 1.0, ..none }), Some(25.0));
        assert_eq!(passes("PUT 64 MiB, SSE-KMS", Yardstick { md5: 1.0, ..none }), Some(0.0));
        assert_eq!(
            passes("PUT 64 MiB, as vn-l3", Yardstick { aes_256: 1.0, aes_128: 1.0, gmac: 1.0, ..none }),
            Some(533.0)
        );
        assert_eq!(passes("GET 64 MiB, first", Yardstick { tcp: 1.0, ..none }), Some(150.0));
        assert_eq!(passes("PUT 4 KiB", none), None);
    }
}
