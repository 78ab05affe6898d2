//! Blocking access to a disk: each call waits for its operations to complete. Formatting and recovery use it before the
//! journal's engine exists.

use crate::disk::{Action, Area, Completion, Disk, DiskError, Done, Fill, OpId, Operation, SegmentIndex};
use crate::error::JournalError;
use bytes::Bytes;
use plinth_memory::buffer::AlignedBuf;

/// How often a read is tried. A start cuts or gives up for good what it can't read, so one passing error must not decide.
const READ_ATTEMPTS_MAX: usize = 3;

/// A disk whose operations are waited for.
pub(crate) struct Blocking<D> {
    pub disk: D,
}

impl<D: Disk> Blocking<D> {
    /// Runs the actions, several at a time; the results stand in the actions' order.
    pub fn run_all(&mut self, actions: Vec<Action>) -> Vec<Result<Done, DiskError>> {
        let mut results: Vec<Option<Result<Done, DiskError>>> = actions.iter().map(|_| None).collect();
        let mut waiting = actions.into_iter().enumerate();
        let mut left = results.len();
        let mut completions: Vec<Completion> = Vec::new();
        while left > 0 {
            while self.disk.room() > 0 {
                let Some((index, action)) = waiting.next() else { break };
                self.disk.submit(Operation { id: OpId(index as u64), action });
            }
            self.disk.reap(None, &mut completions);
            for completion in completions.drain(..) {
                results[completion.id.0 as usize] = Some(completion.result);
                left -= 1;
            }
        }
        results.into_iter().map(|result| result.expect("all have ended")).collect()
    }

    fn run(&mut self, action: Action) -> Result<Done, DiskError> {
        self.run_all(vec![action]).pop().expect("one action has one result")
    }

    /// Reads into a buffer of its own, and tries again after an error.
    pub fn read(&mut self, area: Area, offset: u64, buffer: AlignedBuf) -> Result<AlignedBuf, DiskError> {
        let bytes = buffer.len();
        let first = self.read_once(area, offset, buffer);
        self.read_again(first, area, offset, bytes)
    }

    /// Reads from several places at a time, each an area, an offset and a length in bytes. Failed reads are tried again.
    pub fn read_all(&mut self, places: &[(Area, u64, usize)]) -> Vec<Result<AlignedBuf, DiskError>> {
        let read = |&(area, offset, bytes)| Action::Read { area, offset, buffer: AlignedBuf::zeroed(bytes) };
        let results = self.run_all(places.iter().map(read).collect()).into_iter().zip(places);
        results.map(|(first, &(area, offset, bytes))| self.read_again(first.map(filled), area, offset, bytes)).collect()
    }

    fn read_again(
        &mut self,
        first: Result<AlignedBuf, DiskError>,
        area: Area,
        offset: u64,
        bytes: usize,
    ) -> Result<AlignedBuf, DiskError> {
        (1..READ_ATTEMPTS_MAX).fold(first, |result, _| match result {
            Err(DiskError::Errno(_)) => self.read_once(area, offset, AlignedBuf::zeroed(bytes)),
            other => other,
        })
    }

    /// Reads into a buffer of its own, for a caller that has another way after an error.
    pub fn read_once(&mut self, area: Area, offset: u64, buffer: AlignedBuf) -> Result<AlignedBuf, DiskError> {
        self.run(Action::Read { area, offset, buffer }).map(filled)
    }

    /// Writes blocks, not yet durable.
    pub fn write_all(&mut self, writes: Vec<(Area, u64, Bytes)>) -> Result<(), JournalError> {
        let areas: Vec<Area> = writes.iter().map(|(area, ..)| *area).collect();
        let actions = writes.into_iter().map(|(area, offset, bytes)| Action::Write {
            area,
            offset,
            parts: vec![bytes],
            durable: false,
        });
        first_error(&areas, self.run_all(actions.collect()))
    }

    /// Makes areas durable.
    pub fn sync_all(&mut self, areas: &[Area]) -> Result<(), JournalError> {
        let actions = areas.iter().map(|area| Action::Sync { area: *area });
        first_error(areas, self.run_all(actions.collect()))
    }

    /// Makes a segment.
    pub fn create(&mut self, segment: SegmentIndex, bytes: u64, fill: Fill) -> Result<(), JournalError> {
        let result = self.run(Action::Create { segment, bytes, fill });
        first_error(&[Area::Segment(segment)], vec![result])
    }
}

fn filled(done: Done) -> AlignedBuf {
    match done {
        Done::Read(buffer) => buffer,
        other => unreachable!("a read ends as a read, not as {other:?}"),
    }
}

fn first_error(areas: &[Area], results: Vec<Result<Done, DiskError>>) -> Result<(), JournalError> {
    for (area, result) in areas.iter().zip(results) {
        result.map_err(|source| JournalError::Disk { area: *area, source })?;
    }
    Ok(())
}
