//! The model of a drive: a volatile cache in front of a medium, and faults. Time and seeds are arguments.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::Duration;

const SECTOR_BYTES: usize = 512;

/// Beyond this the oldest writes reach the medium without a flush.
const CACHE_BYTES_MAX: usize = 64 << 20;

/// ext4's superblock spans two sectors and has no journal. Tearing it would test ext4, not its user.
const UNTORN_BYTES: u64 = 4096;

/// How long a drive waits for the cut that was announced. After that it is off, and so stops answering flushes.
const FAILING_MAX: Duration = Duration::from_secs(60);

const DELAY_MAX: Duration = Duration::from_secs(30);

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// Reads fail with EIO.
    ReadError,
    /// Writes fail with EIO, and change nothing.
    WriteError,
    /// Flushes fail with EIO. The writes stay in the cache.
    FlushError,
    /// Everything fails with EIO.
    Dead,
    /// Flushes succeed and do nothing.
    LyingFlush,
    /// Writes succeed and do nothing.
    LostWrite,
    /// Writes succeed, and only their first half is written, in whole sectors.
    TornWrite,
    /// Writes succeed, and land this many sectors of 512 bytes away, or at the edge of the disk.
    MisdirectedWrite(i64),
    /// Reads return the data from this many sectors of 512 bytes away, or from the edge of the disk.
    MisdirectedRead(i64),
    /// Reads return one flipped bit. The medium does not change.
    CorruptRead,
    /// Reads, writes and flushes take this much longer.
    Slow(Duration),
    /// Flushes take this much longer, so that a power cut finds writes in the cache.
    SlowFlush(Duration),
}

/// A fault, and which requests it hits. Delays add up. Of other rules, the oldest that hits a request decides.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// What goes wrong.
    pub fault: Fault,
    /// When the rule ends.
    pub duration: Duration,
    /// Only reads and writes that touch these bytes of the disk, and no flush. `None` is every request.
    pub regions: Option<Vec<Range<u64>>>,
    /// The probability for each such request, from 0 to 1.
    pub probability: f64,
    /// The rule ends after it has hit so many requests.
    pub hits_max: u64,
    /// Decides which requests are hit.
    pub seed: u64,
}

impl Rule {
    /// Returns a rule that hits every request for `duration`.
    pub fn new(fault: Fault, duration: Duration) -> Rule {
        Rule { fault, duration, regions: None, probability: 1.0, hits_max: u64::MAX, seed: 0 }
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        match self.fault {
            _ if !(0.0..=1.0).contains(&self.probability) => Err("a probability is from 0 to 1"),
            _ if self.regions.as_ref().is_some_and(Vec::is_empty) => Err("a rule with no region would hit nothing"),
            Fault::Slow(delay) | Fault::SlowFlush(delay) if delay > DELAY_MAX => Err("a delay is at most 30 s"),
            Fault::FlushError | Fault::LyingFlush | Fault::SlowFlush(_) if self.regions.is_some() => {
                Err("a flush has no region")
            }
            _ => Ok(()),
        }
    }
}

/// Which of the writes since the last flush are on the medium after a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Survivors {
    /// No write.
    None,
    /// Every write.
    All,
    /// The seed decides for each write: whole, not at all, or some of its sectors of 512 bytes.
    Sectors,
    /// The same with blocks of 4 KiB.
    Blocks,
}

/// What a drive has seen. A fault whose counter did not grow has proved nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Reads.
    pub reads: u64,
    /// Writes.
    pub writes: u64,
    /// Flushes.
    pub flushes: u64,
    /// Requests that a rule has failed.
    pub errors: u64,
    /// Flushes among them.
    pub flush_errors: u64,
    /// Requests that succeeded and did something else than they should.
    pub lies: u64,
    /// Requests that were delayed.
    pub delayed: u64,
    /// Writes in the cache now.
    pub writes_volatile: u64,
}

/// What a power cut did to the writes in the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// Writes that reached the medium.
    pub kept: u64,
    /// Writes of which some parts did.
    pub torn: u64,
    /// Writes of which nothing did.
    pub dropped: u64,
}

/// Where durable bytes are.
pub(super) trait Medium {
    fn load(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    fn store(&mut self, offset: u64, data: &[u8]) -> io::Result<()>;
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Operation {
    Read { offset: u64, length: usize },
    Write { offset: u64, data: Vec<u8> },
    Flush,
}

impl Operation {
    fn region(&self) -> Option<Range<u64>> {
        match self {
            Operation::Read { offset, length } => Some(*offset..offset.saturating_add(*length as u64)),
            Operation::Write { offset, data } => Some(*offset..offset.saturating_add(data.len() as u64)),
            Operation::Flush => None,
        }
    }

    fn can_meet(&self, fault: Fault) -> bool {
        use Fault::*;
        match fault {
            Dead | Slow(_) => true,
            ReadError | MisdirectedRead(_) | CorruptRead => matches!(self, Operation::Read { .. }),
            WriteError | LostWrite | TornWrite | MisdirectedWrite(_) => matches!(self, Operation::Write { .. }),
            FlushError | LyingFlush | SlowFlush(_) => *self == Operation::Flush,
        }
    }
}

struct ActiveRule {
    rule: Rule,
    ends: Duration,
    rng: StdRng,
}

impl ActiveRule {
    fn hits(&mut self, operation: &Operation) -> bool {
        let touches = |regions: &Vec<Range<u64>>| {
            operation.region().is_some_and(|own| regions.iter().any(|it| it.start < own.end && own.start < it.end))
        };
        let hits = operation.can_meet(self.rule.fault)
            && self.rule.regions.as_ref().is_none_or(touches)
            && self.rng.random::<f64>() < self.rule.probability;
        self.rule.hits_max -= u64::from(hits);
        hits
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Power {
    On,
    /// The drive's users are stopped, and the cut is near. The next flush is the instant at which the power goes:
    /// it does nothing, and only the writes before it, so many, can survive.
    Failing {
        ends: Duration,
        writes_before_flush: Option<usize>,
    },
    Off,
}

/// A drive from power-on to power-off. Times are from any origin.
pub(super) struct Drive<M> {
    medium: M,
    bytes: u64,
    cache: VecDeque<(u64, Vec<u8>)>,
    cache_bytes: usize,
    rules: Vec<ActiveRule>,
    power: Power,
    counters: Counters,
}

impl<M: Medium> Drive<M> {
    pub(super) fn new(medium: M, bytes: u64) -> Drive<M> {
        let counters = Counters::default();
        Drive { medium, bytes, cache: VecDeque::new(), cache_bytes: 0, rules: Vec::new(), power: Power::On, counters }
    }

    pub(super) fn counters(&self) -> Counters {
        Counters { writes_volatile: self.cache.len() as u64, ..self.counters }
    }

    pub(super) fn inject(&mut self, now: Duration, rule: Rule) {
        let rng = StdRng::seed_from_u64(rule.seed);
        self.rules.push(ActiveRule { ends: now.saturating_add(rule.duration), rule, rng });
    }

    pub(super) fn heal(&mut self) {
        self.rules.clear();
    }

    /// Returns how long an operation waits before it is handed to [`Drive::handle`].
    pub(super) fn delay(&mut self, now: Duration, operation: &Operation) -> Duration {
        self.expire(now);
        let delays = self.rules.iter_mut().filter_map(|active| match active.rule.fault {
            Fault::Slow(delay) | Fault::SlowFlush(delay) => active.hits(operation).then_some(delay),
            _ => None,
        });
        let delay: Duration = delays.sum();
        self.counters.delayed += u64::from(!delay.is_zero());
        delay
    }

    /// Does an operation, and returns what it read.
    pub(super) fn handle(&mut self, now: Duration, operation: Operation) -> io::Result<Vec<u8>> {
        self.expire(now);
        if self.power == Power::Off || operation.region().is_some_and(|region| region.end > self.bytes) {
            return Err(io::ErrorKind::NotConnected.into());
        }
        *match operation {
            Operation::Read { .. } => &mut self.counters.reads,
            Operation::Write { .. } => &mut self.counters.writes,
            Operation::Flush => &mut self.counters.flushes,
        } += 1;
        let others = self.rules.iter_mut().filter(|it| !matches!(it.rule.fault, Fault::Slow(_) | Fault::SlowFlush(_)));
        let hit =
            others.into_iter().find_map(|it| it.hits(&operation).then(|| (it.rule.fault, it.rng.random::<u32>())));
        let (fault, bit) = (hit.map(|(fault, _)| fault), hit.map_or(0, |(_, bit)| bit as usize));
        if matches!(fault, Some(Fault::ReadError | Fault::WriteError | Fault::FlushError | Fault::Dead)) {
            self.counters.errors += 1;
            self.counters.flush_errors += u64::from(operation == Operation::Flush);
            return Err(io::ErrorKind::Other.into());
        }
        self.counters.lies += u64::from(fault.is_some());
        match (operation, fault) {
            (Operation::Read { offset, length }, _) => {
                let mut data = self.read(self.shifted(offset, length, fault), length)?;
                if fault == Some(Fault::CorruptRead) && length > 0 {
                    data[bit / 8 % length] ^= 1 << (bit % 8);
                }
                return Ok(data);
            }
            (_, Some(Fault::LostWrite | Fault::LyingFlush)) => {}
            (Operation::Write { offset, mut data }, _) => {
                if fault == Some(Fault::TornWrite) {
                    data.truncate(data.len() / 2 / SECTOR_BYTES * SECTOR_BYTES);
                }
                self.write(self.shifted(offset, data.len(), fault), data)?;
            }
            (Operation::Flush, _) => match &mut self.power {
                Power::Failing { writes_before_flush, .. } => _ = writes_before_flush.get_or_insert(self.cache.len()),
                _ => self.write_back(0)?,
            },
        }
        Ok(Vec::new())
    }

    /// Announces a cut: from now on nothing becomes durable. Whoever could act on a flush must be stopped already.
    pub(super) fn begin_to_fail(&mut self, now: Duration) {
        self.rules.clear();
        if self.power == Power::On {
            self.power = Power::Failing { ends: now + FAILING_MAX, writes_before_flush: None };
        }
    }

    /// Writes the survivors to the medium. Every operation fails from then on.
    pub(super) fn cut(&mut self, survivors: Survivors, seed: u64) -> io::Result<Loss> {
        let candidates = match std::mem::replace(&mut self.power, Power::Off) {
            Power::On => self.cache.len(),
            Power::Failing { writes_before_flush, .. } => writes_before_flush.unwrap_or(self.cache.len()),
            Power::Off => 0,
        };
        let (mut rng, mut loss) = (StdRng::seed_from_u64(seed), Loss::default());
        let unit = if survivors == Survivors::Sectors { SECTOR_BYTES } else { 4096 };
        self.cache_bytes = 0;
        for (index, (offset, data)) in std::mem::take(&mut self.cache).into_iter().enumerate() {
            let share = match survivors {
                _ if index >= candidates => 0.0,
                Survivors::None => 0.0,
                Survivors::All => 1.0,
                _ => [0.0, 1.0, 0.5][rng.random_range(0..if offset < UNTORN_BYTES { 2 } else { 3 })],
            };
            let (mut at, mut rest, mut written) = (offset, data.as_slice(), 0);
            while !rest.is_empty() {
                let (part, after) = rest.split_at((unit - at as usize % unit).min(rest.len()));
                if rng.random_bool(share) {
                    self.medium.store(at, part)?;
                    written += part.len();
                }
                (at, rest) = (at + part.len() as u64, after);
            }
            *match written {
                0 => &mut loss.dropped,
                _ if written == data.len() => &mut loss.kept,
                _ => &mut loss.torn,
            } += 1;
        }
        Ok(loss)
    }

    fn expire(&mut self, now: Duration) {
        self.rules.retain(|active| now < active.ends && active.rule.hits_max > 0);
        if matches!(self.power, Power::Failing { ends, .. } if now >= ends) {
            self.power = Power::Off;
        }
    }

    fn shifted(&self, offset: u64, length: usize, fault: Option<Fault>) -> u64 {
        let Some(Fault::MisdirectedRead(sectors) | Fault::MisdirectedWrite(sectors)) = fault else { return offset };
        offset.saturating_add_signed(sectors.saturating_mul(SECTOR_BYTES as i64)).min(self.bytes - length as u64)
    }

    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; length];
        self.medium.load(offset, &mut buffer)?;
        for (at, data) in &self.cache {
            let (start, end) = (offset.max(*at), (offset + length as u64).min(at + data.len() as u64));
            if start < end {
                let part = &data[(start - at) as usize..(end - at) as usize];
                buffer[(start - offset) as usize..][..part.len()].copy_from_slice(part);
            }
        }
        Ok(buffer)
    }

    fn write(&mut self, offset: u64, data: Vec<u8>) -> io::Result<()> {
        match self.power {
            Power::On => self.write_back(CACHE_BYTES_MAX.saturating_sub(data.len()))?,
            _ if self.cache_bytes > 2 * CACHE_BYTES_MAX => return Err(io::ErrorKind::OutOfMemory.into()),
            _ => {}
        }
        if !data.is_empty() {
            self.cache_bytes += data.len();
            self.cache.push_back((offset, data));
        }
        Ok(())
    }

    /// Writes the oldest writes to the medium until the cache holds at most `bytes_max`.
    fn write_back(&mut self, bytes_max: usize) -> io::Result<()> {
        while let Some((offset, data)) = self.cache.front().filter(|_| self.cache_bytes > bytes_max) {
            self.medium.store(*offset, data)?;
            self.cache_bytes -= data.len();
            self.cache.pop_front();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
