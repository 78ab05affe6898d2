//! Lets a clone of the client speak in dates, or in another cluster's stamps, instead of its own cluster's stamps.
//!
//! Such a clone converts every time in its commands and queries, and in their answers. So the code that uses it needs no
//! [`Calendar`]. Times inside opaque bytes, such as a job's cursor, and those in the map stay stamps.

use super::axis::{Axis, Conversion};
use crate::Client;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::{GroupId, HybridTime};
use std::sync::Arc;

impl Client {
    /// Returns a clone whose times are dates.
    pub fn in_dates(&self) -> Client {
        Client { axis: Axis::Dates, ..self.clone() }
    }

    /// Returns a clone whose times are the stamps of a cluster with another calendar.
    pub fn in_stamps_of(&self, other: Calendar) -> Client {
        Client { axis: Axis::Foreign(Arc::new(Conversion { own: self.map().calendar.clone(), other })), ..self.clone() }
    }

    /// Returns a clone whose times are the cluster's stamps.
    pub fn in_stamps(&self) -> Client {
        Client { axis: Axis::Stamps, ..self.clone() }
    }

    /// Returns the calendar that gives the dates of this clone's times.
    pub fn calendar(&self) -> Calendar {
        match &self.axis {
            Axis::Stamps => self.view().map.calendar.clone(),
            Axis::Dates => Calendar::default(),
            Axis::Foreign(conversion) => conversion.other.clone(),
        }
    }

    /// Returns a group's time as last seen and gone on since; nothing before its first answer.
    pub fn group_time(&self, group: GroupId) -> Option<HybridTime> {
        let stamp = self.inner.times.now(group)?;
        Some(self.conversion().map_or(stamp, |conversion| conversion.outward(stamp)))
    }

    /// Returns the date of a group's time, in milliseconds since 1970.
    pub fn group_date_ms(&self, group: GroupId) -> Option<u64> {
        self.group_time(group).map(|time| self.calendar().date_ms(time))
    }

    /// Returns how this clone's times are converted, unless they are the cluster's stamps.
    pub(super) fn conversion(&self) -> Option<Conversion> {
        let conversion = match &self.axis {
            Axis::Stamps => return None,
            Axis::Dates => Conversion { own: self.view().map.calendar.clone(), other: Calendar::default() },
            Axis::Foreign(conversion) => Conversion::clone(conversion),
        };
        (conversion.own != conversion.other).then_some(conversion)
    }
}
