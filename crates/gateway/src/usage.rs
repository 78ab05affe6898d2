//! Counts each request for the owner of its bucket.
//!
//! The counters stand on a [`Sheet`], whose memory the node maps from a file. So a count outlives a killed process, and costs
//! no system call. The node exchanges the sheet every few seconds, and reports the old one. A sheet is a run of slots:
//!
//! | bytes | content, little-endian                                                        |
//! |-------|-------------------------------------------------------------------------------|
//! | 4     | length of the name; 0 after the last slot                                     |
//! | 4     | CRC-32 of the name                                                            |
//! | 32    | four counters: reads, writes, bytes in, bytes out                             |
//! | n     | the name: hour 8, class 1, account, 00, bucket, 00, share; zeros up to 8 bytes |

use plinth_protocol::object::BucketRow;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::usage::{HOUR_MS, TrafficLine, Usage, UsageKey};
use std::collections::HashMap;
use std::ops::DerefMut;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const COUNTERS_AT: usize = 8;
const NAME_AT: usize = 40;
/// Most bytes of slots beyond a sheet's memory. They grow only while the cluster takes no report.
const OVERFLOW_BYTES_MAX: usize = 32 << 20;

/// The counters of some seconds.
pub struct Sheet {
    memory: Box<dyn DerefMut<Target = [u8]> + Send>,
    used: usize,
    /// The slots after the first one that the memory has had no room for.
    overflow: Vec<u8>,
    /// The offset of each slot, by its name. The overflow continues the used memory.
    slots: HashMap<Box<[u8]>, usize>,
    /// Counts that have found no room at all.
    pub dropped: u64,
}

fn crc(name: &[u8]) -> [u8; 4] {
    (crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, name) as u32).to_le_bytes()
}

impl Sheet {
    /// Makes an empty sheet in memory that is all zeros.
    pub fn new(memory: impl DerefMut<Target = [u8]> + Send + 'static) -> Sheet {
        Sheet { memory: Box::new(memory), used: 0, overflow: Vec::new(), slots: HashMap::new(), dropped: 0 }
    }

    fn open_slot(&mut self, name: &[u8]) -> Option<usize> {
        let mut slot = [&(name.len() as u32).to_le_bytes()[..], &crc(name), &[0; NAME_AT - COUNTERS_AT], name].concat();
        slot.resize(slot.len().next_multiple_of(8), 0);
        let at = self.used + self.overflow.len();
        match self.memory.get_mut(at..at + slot.len()) {
            Some(room) => {
                room.copy_from_slice(&slot);
                self.used += slot.len();
            }
            None if self.overflow.len() < OVERFLOW_BYTES_MAX => self.overflow.extend(slot),
            None => return None,
        }
        self.slots.insert(name.into(), at);
        Some(at)
    }

    fn add(&mut self, name: &[u8], counts: [u64; 4]) {
        let Some(at) = self.slots.get(name).copied().or_else(|| self.open_slot(name)) else {
            return self.dropped += 1;
        };
        let slot = if at < self.used { &mut self.memory[at..] } else { &mut self.overflow[at - self.used..] };
        for (counter, count) in slot[COUNTERS_AT..NAME_AT].as_chunks_mut().0.iter_mut().zip(counts) {
            *counter = u64::from_le_bytes(*counter).saturating_add(count).to_le_bytes();
        }
    }

    /// Returns its lines. Those of its memory come first, as [`lines_of`] finds them after a crash.
    pub fn lines(&self) -> Vec<TrafficLine> {
        [lines_of(&self.memory), lines_of(&self.overflow)].concat()
    }
}

/// Reads the slots of a sheet, up to the first one that is not whole.
pub fn lines_of(mut sheet: &[u8]) -> Vec<TrafficLine> {
    let next = || {
        let end = NAME_AT + u32::from_le_bytes(*sheet.first_chunk()?) as usize;
        let name = sheet.get(NAME_AT..end).filter(|name| crc(name) == sheet[4..COUNTERS_AT])?;
        let counters: [[u8; 8]; 4] = sheet[COUNTERS_AT..NAME_AT].as_chunks().0.try_into().ok()?;
        let [reads, writes, bytes_in, bytes_out] = counters.map(u64::from_le_bytes);
        let (hour, [class, texts @ ..]) = name.split_first_chunk()? else { return None };
        let class = StorageClass::ALL.into_iter().find(|known| *known as u8 == *class)?;
        let mut texts = str::from_utf8(texts).ok()?.split('\0').map(str::to_owned);
        sheet = sheet.get(end.next_multiple_of(8)..)?;
        Some(TrafficLine {
            hour: u64::from_le_bytes(*hour),
            key: UsageKey { account: texts.next()?, bucket: texts.next()?, class },
            share: texts.next().filter(|share| !share.is_empty()),
            usage: Usage { reads, writes, bytes_in, bytes_out, byte_ms: 0 },
        })
    };
    std::iter::from_fn(next).collect()
}

/// A gateway's present sheet, and a buffer for the names of its slots.
pub struct Counters(Mutex<(Sheet, Vec<u8>)>);

impl Counters {
    /// Begins with a sheet.
    pub fn new(sheet: Sheet) -> Arc<Counters> {
        Arc::new(Counters(Mutex::new((sheet, Vec::new()))))
    }

    fn lock(&self) -> MutexGuard<'_, (Sheet, Vec<u8>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the present sheet has no count.
    pub fn is_empty(&self) -> bool {
        self.lock().0.slots.is_empty()
    }

    /// Goes on with another sheet, and returns the old one.
    pub fn exchange(&self, next: Sheet) -> Sheet {
        std::mem::replace(&mut self.lock().0, next)
    }
}

/// Whose usage a request is.
pub(crate) enum Payer {
    /// The owner of its bucket.
    Bucket(Arc<BucketRow>),
    /// Its sender, since it has no bucket.
    Account(Arc<str>),
}

/// The part of one request in the usage. All of it counts in the hour in which it has begun.
pub(crate) struct Bill {
    counters: Arc<Counters>,
    payer: Payer,
    hour: u64,
    is_read: bool,
    pub share: Option<Box<str>>,
    pub class: StorageClass,
    /// The bytes of the answer that are counted; none before the request itself is.
    pub counted_out: Option<u64>,
}

impl Bill {
    /// Begins the bill of a request. Nothing is counted yet.
    pub fn new(counters: &Arc<Counters>, payer: Payer, now_ms: u64, is_read: bool) -> Bill {
        let (counters, hour) = (counters.clone(), now_ms / HOUR_MS);
        Bill { counters, payer, hour, is_read, share: None, class: StorageClass::Standard, counted_out: None }
    }

    /// Counts the request, given its bytes so far. A further call adds only the bytes that were sent since.
    pub fn count(&mut self, received: u64, sent: u64) {
        let counts = match self.counted_out.replace(sent) {
            None => [self.is_read.into(), (!self.is_read).into(), received, sent],
            Some(before) => [0, 0, 0, sent - before],
        };
        let (account, bucket) = match &self.payer {
            Payer::Bucket(row) => (&*row.owner, &*row.name),
            Payer::Account(account) => (&**account, ""),
        };
        let (sheet, name) = &mut *self.counters.lock();
        name.clear();
        name.extend_from_slice(&self.hour.to_le_bytes());
        for (before, text) in [(self.class as u8, account), (0, bucket), (0, self.share.as_deref().unwrap_or_default())]
        {
            name.push(before);
            name.extend_from_slice(text.as_bytes());
        }
        sheet.add(name, counts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts two downloads of each of three accounts, in a sheet that has room for two slots.
    fn filled() -> Sheet {
        let counters = Counters::new(Sheet::new(vec![0; 180]));
        for account in ["a", "b", "an account with a long name"].repeat(2) {
            let mut bill = Bill::new(&counters, Payer::Account(account.into()), 300 * HOUR_MS, true);
            (bill.class, bill.share) = (StorageClass::InfrequentAccess, Some("s".into()));
            bill.count(1, 10);
            bill.count(1, 25);
        }
        counters.exchange(Sheet::new(Vec::new()))
    }

    #[test]
    fn a_request_counts_once_also_in_steps_and_beyond_the_memory() {
        let sheet = filled();
        let (lines, twice) = (sheet.lines(), Usage { reads: 2, bytes_in: 2, bytes_out: 50, ..Usage::default() });
        assert_eq!(Vec::from_iter(lines.iter().map(|line| (line.hour, line.usage))), [(300, twice); 3]);
        assert_eq!(lines_of(&sheet.memory), lines[..2]);
    }

    #[test]
    fn a_torn_slot_ends_its_sheet() {
        let whole = filled().memory.to_vec();
        for end in 0..109 {
            let torn = [&whole[..end], &vec![0; whole.len() - end]].concat();
            assert_eq!(lines_of(&torn), lines_of(&whole)[..usize::from(end >= 53)], "{end}");
        }
    }

    #[test]
    fn a_sheet_has_the_bytes_of_its_golden_file() {
        crate::xml::samples::assert_stored_as("usage_sheet.hex", &bytes::Bytes::from(filled().memory.to_vec()));
    }
}
