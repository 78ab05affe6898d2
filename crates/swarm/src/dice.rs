//! `Dice`: the seeded choices of a plan, or of one actor in a run.

use plinth_journal::sim::SeededRng;
use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

/// The length of a nonce of AES-GCM.
const NONCE_BYTES: usize = 12;

/// Lets a seed decide the secrets that this thread draws.
pub(crate) fn seed_secrets(seed: u64) {
    // Nonces have dice of their own, so that the number of sealed blocks changes no key and no name.
    let secrets = Dice::new(seed, 1);
    let nonces = Dice::new(seed, 8);
    plinth_env::seed_secrets(move |bytes| {
        let dice = if bytes.len() == NONCE_BYTES { &nonces } else { &secrets };
        bytes.fill_with(|| dice.draw() as u8);
    });
}

/// A seeded generator that tasks of one thread can share.
pub(crate) struct Dice(RefCell<SeededRng>);

impl Dice {
    /// Returns the dice of one part of a seed's run. Leaving another part out does not change what they draw.
    pub(crate) fn new(seed: u64, part: u64) -> Dice {
        Dice(RefCell::new(SeededRng::new(SeededRng::new(seed).draw() ^ SeededRng::new(!part).draw())))
    }

    pub(crate) fn draw(&self) -> u64 {
        self.0.borrow_mut().draw()
    }

    pub(crate) fn below(&self, bound: u64) -> u64 {
        self.0.borrow_mut().below(bound)
    }

    pub(crate) fn within(&self, range: Range<u64>) -> u64 {
        range.start + self.below(range.end - range.start)
    }

    pub(crate) fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Draws a time from a range of seconds, to the millisecond.
    pub(crate) fn seconds(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.within(range.start * 1000..range.end * 1000))
    }

    /// Draws one of several things; none if there are none.
    pub(crate) fn choose<T: Clone>(&self, all: &[T]) -> Option<T> {
        all.get(self.below(all.len().max(1) as u64) as usize).cloned()
    }

    /// Draws one of a fixed list.
    pub(crate) fn pick<T: Clone, const N: usize>(&self, all: [T; N]) -> T {
        all[self.below(N as u64) as usize].clone()
    }

    /// Draws bytes. Two draws of ten or more bytes differ.
    pub(crate) fn bytes(&self, count: usize) -> Vec<u8> {
        let mut bytes = plinth_sim::content(self.draw() as u32, self.draw() >> 32, count);
        bytes.truncate(count);
        bytes
    }
}
