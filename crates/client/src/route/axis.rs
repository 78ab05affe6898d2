//! The times in which a clone of the client speaks, and their conversion. `dates.rs` has the clones.

use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::wire::Wire;
use std::sync::Arc;

/// The times in which a clone of the client speaks.
#[derive(Clone, Default)]
pub(crate) enum Axis {
    #[default]
    Stamps,
    /// Dates, by the newest calendar.
    Dates,
    /// Another cluster's stamps. A correction that is made meanwhile must not move times that the caller already holds.
    Foreign(Arc<Conversion>),
}

/// Converts between the cluster's stamps and those of another calendar.
#[derive(Clone)]
pub(crate) struct Conversion {
    pub(super) own: Calendar,
    pub(super) other: Calendar,
}

impl Conversion {
    /// Converts what goes to the cluster.
    pub(super) fn inward<T: Wire>(&self, record: T) -> T {
        self.own.stamped(self.other.dated(record))
    }

    /// Converts what comes from the cluster.
    pub(super) fn outward<T: Wire>(&self, record: T) -> T {
        self.other.stamped(self.own.dated(record))
    }
}
