//! Decides which fragments of one storage node are in flight.
//!
//! If a node got its fragments in batches, all its disks would wait for the slowest fragment of each batch. Here a
//! fragment begins as soon as another has ended. Each rotating disk has a queue of its own, with the node's [`Effort`].
//! All flash drives share one queue, since the processor is their limit.
//!
//! A node answers `Busy` beyond its limit, which depends on its version, its memory and the sizes of the fragments. The
//! window then shrinks to what the node has admitted. Each page of work begins with a new window.

use super::pace::Effort;
use plinth_client::Unfilled;
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{DiskId, GroupId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// Most fragments that one node has in flight.
const FRAGMENTS_MAX: usize = 32;
/// Pause before a node is asked again that has admitted nothing.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// One fragment to be written.
pub(super) struct Task<'a> {
    pub group: GroupId,
    pub of: &'a (Owner, StripeRef),
    pub index: u8,
    pub disk: DiskId,
    pub rotates: bool,
    /// Whether the worker has answered `Busy`. The task then counts against the rate of repair already.
    pub was_refused: bool,
}

/// The tasks of one node.
pub(super) struct Window<'a> {
    /// By rotating disk; the queue of the flash drives has none.
    queues: BTreeMap<Option<DiskId>, Queue<'a>>,
    in_flight: usize,
    in_flight_max: usize,
}

struct Queue<'a> {
    waiting: VecDeque<Task<'a>>,
    in_flight: usize,
    rests_until: Instant,
}

impl Queue<'_> {
    fn has_room(&self, effort: Effort) -> bool {
        !self.waiting.is_empty() && self.in_flight < effort.at_a_time()
    }
}

impl<'a> Window<'a> {
    pub(super) fn new(tasks: VecDeque<Task<'a>>, now: Instant) -> Window<'a> {
        let mut queues = BTreeMap::new();
        for task in tasks {
            let empty = Queue { waiting: VecDeque::new(), in_flight: 0, rests_until: now };
            queues.entry(task.rotates.then_some(task.disk)).or_insert(empty).waiting.push_back(task);
        }
        Window { queues, in_flight: 0, in_flight_max: FRAGMENTS_MAX }
    }

    /// Returns whether no task waits.
    pub(super) fn is_empty(&self) -> bool {
        self.queues.values().all(|queue| queue.waiting.is_empty())
    }

    /// Returns when the next task may begin; none if a task must end first, or if none waits.
    pub(super) fn next_begin(&self, effort: Effort) -> Option<Instant> {
        let first = self.queues.values().filter(|queue| queue.has_room(effort)).map(|queue| queue.rests_until).min();
        first.filter(|_| self.in_flight < self.in_flight_max)
    }

    /// Takes a task that may begin now, from the disk that has the fewest in flight and has waited longest.
    pub(super) fn begin(&mut self, now: Instant, effort: Effort) -> Option<Task<'a>> {
        if self.in_flight >= self.in_flight_max {
            return None;
        }
        let ready = self.queues.values_mut().filter(|queue| queue.has_room(effort) && queue.rests_until <= now);
        let queue = ready.min_by_key(|queue| (queue.in_flight, queue.rests_until))?;
        queue.in_flight += 1;
        self.in_flight += 1;
        queue.waiting.pop_front()
    }

    /// Takes note that a task has ended, after which its disk rests for so long.
    pub(super) fn end(&mut self, task: Task<'a>, now: Instant, rest: Duration, unfilled: Option<&Unfilled>) {
        let queue = self.queues.get_mut(&task.rotates.then_some(task.disk)).expect("the task came from its queue");
        queue.in_flight -= 1;
        queue.rests_until = queue.rests_until.max(now + rest);
        self.in_flight -= 1;
        match unfilled {
            Some(Unfilled::Busy) => {
                queue.waiting.push_back(Task { was_refused: true, ..task });
                self.in_flight_max = self.in_flight.max(1);
                if self.in_flight == 0 {
                    self.queues.values_mut().for_each(|it| it.rests_until = it.rests_until.max(now + BUSY_PAUSE));
                }
            }
            Some(Unfilled::Disk(_)) => queue.waiting.retain(|other| other.disk != task.disk),
            Some(Unfilled::Stripe(_)) | None => {}
        }
    }
}
