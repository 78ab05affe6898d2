//! Data residency: the cluster's location, and the places to which its data may be replicated or backed up.
//!
//! A place is a path such as `VN` or `VN/hanoi`. Operators declare the place of each target; Plinth cannot verify it.

use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::backup::archive::Location;
use plinth_protocol::sharing::{check_place, is_place_name, is_within_any};
use serde::{Deserialize, Serialize};

/// The cluster's location. Give all nodes the same.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LocationSection {
    /// What other clusters call this one: up to 64 letters, digits, `-` and `_`. Replication needs it.
    pub name: Option<String>,
    /// Where it stands, such as `VN/hanoi`.
    pub place: Option<String>,
    /// The places to which data may go, each with all places within it. Without the setting it may go anywhere.
    pub allowed_places: Option<Vec<String>>,
}

impl LocationSection {
    /// Returns a location that has every setting.
    pub(crate) fn example() -> Self {
        let (name, place) = (Some("hanoi".into()), Some("VN/hanoi".into()));
        LocationSection { name, place, allowed_places: Some(vec!["VN".into()]) }
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == LocationSection::default()
    }

    /// Checks the settings. The cluster itself must stand in an allowed place.
    pub fn check(&self) -> Result<(), String> {
        if self.name.as_deref().is_some_and(|name| !is_place_name(name)) {
            return Err("location.name has 1 to 64 letters, digits, - and _".into());
        }
        let mut allowed = self.allowed_places.iter().flatten();
        allowed.try_for_each(|place| check_place(place).map_err(|why| format!("location.allowed_places: {why}")))?;
        self.judge(self.place.as_deref()).map_err(|why| format!("location.place: {why}"))
    }

    /// Refuses a place to which data may not go. If any places are named as allowed, so is an unknown one.
    pub fn judge(&self, place: Option<&str>) -> Result<(), String> {
        place.map_or(Ok(()), check_place)?;
        let Some(allowed) = &self.allowed_places else { return Ok(()) };
        let list = allowed.join(", ");
        match place {
            None => Err(format!("its place is not stated, and data may go only to [{list}]")),
            Some(place) if is_within_any(place, allowed) => Ok(()),
            Some(place) => Err(format!("{place} is outside the places to which data may go, [{list}]")),
        }
    }
}

impl From<LocationSection> for Location {
    fn from(LocationSection { place, allowed_places, .. }: LocationSection) -> Self {
        Location { place, is_restricted: allowed_places.is_some(), allowed_places: allowed_places.unwrap_or_default() }
    }
}

/// Refuses to take data from a cluster at `source` to `target`, a repository or another cluster, which stands at `place`.
pub fn check_egress(source: &Location, target: &str, place: Option<&str>) -> Result<(), Error> {
    let allowed_places = source.is_restricted.then(|| source.allowed_places.clone());
    let judged = LocationSection { allowed_places, ..LocationSection::default() }.judge(place);
    judged.map_err(|why| Error::new(ErrorCode::Denied, format!("the data may not go to {target}: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_goes_only_to_the_allowed_places_and_those_within_them() {
        let location = LocationSection::example();
        for place in ["VN", "VN/danang", "VN/hanoi/room-2"] {
            assert_eq!(location.judge(Some(place)), Ok(()));
        }
        for place in [None, Some("SG"), Some("VNX"), Some("SG/VN"), Some("vn"), Some("VN/../SG"), Some("")] {
            assert!(location.judge(place).is_err(), "{place:?}");
        }
        assert_eq!(LocationSection::default().judge(None), Ok(()));
        assert!(LocationSection { allowed_places: Some(vec![]), ..location }.judge(Some("VN")).is_err());
    }

    #[test]
    fn a_cluster_outside_its_own_places_does_not_start() {
        assert_eq!(LocationSection::example().check(), Ok(()));
        assert!(LocationSection { place: Some("SG".into()), ..LocationSection::example() }.check().is_err());
    }
}
