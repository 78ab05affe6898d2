//! The state of one step of the pack job.

use crate::runner::Progress;
use plinth_client::Client;
use plinth_client::rewrites::Rewriter;
use plinth_protocol::Failure;
use plinth_protocol::packs::PackCursor;

/// Longest description of an obstacle in bytes: the cursor holds it.
const OBSTACLE_BYTES_MAX: usize = 500;

/// One step of the job.
pub(super) struct Run<'a> {
    pub(super) client: &'a Client,
    pub(super) progress: &'a Progress,
    /// Admit the writing of packs, and their switches.
    pub(super) writing: &'a Rewriter<'a>,
    pub(super) switching: &'a Rewriter<'a>,
    pub(super) day_ms: u64,
    pub(super) cursor: PackCursor,
    /// The bytes that the step has read.
    pub(super) bytes: u64,
    /// The retention period, once the step has asked for packs.
    pub(super) retention_ms: u64,
}

impl Run<'_> {
    /// Counts an object or a pack that stays as it is.
    pub(super) fn leave(&mut self, what: &str, failure: &Failure) {
        tracing::warn!(event = "pack_skipped", what, %failure, "left for the next pack job");
        self.count_left(what, &failure.text);
    }

    /// The same without a line in the log.
    pub(super) fn count_left(&mut self, what: &str, why: &str) {
        let mut text = format!("{what}: {why}");
        text.truncate(text.floor_char_boundary(OBSTACLE_BYTES_MAX));
        self.cursor.left += 1;
        self.cursor.obstacle = Some(text);
    }
}
