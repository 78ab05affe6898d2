//! The commands for bucket notifications.

use super::invocation::commands;
use plinth_admin::events::requests::{DropEvents, ListBacklogs, ReplayEvents, TestTarget};

commands! {
    /// Commands for bucket notifications.
    pub enum EventCommand {
        /// Lists the backlog of each target and account, and why it is not delivered.
        ///
        /// Example: plinth event list
        List(ListBacklogs),
        /// Sends a test event from a gateway to a target, and waits for the confirmation. Exits 8 without it.
        ///
        /// Example: plinth event test search-index
        Test(TestTarget),
        /// Sends delivered or dropped events again, in their order. They are kept for up to 24 hours.
        ///
        /// Example: plinth event replay search-index --since 2h
        Replay(ReplayEvents),
        /// Discards the events that wait for a target, so that its buckets accept changes again.
        ///
        /// Example: plinth event delete search-index --account sales
        #[command(name = "delete", visible_alias = "drop")]
        Drop(DropEvents),
    }
}
