//! The option that says how long `plinth bench` measures.

use plinth_local::quantities::duration;
use std::time::Duration;

/// Reads how long one measurement takes.
pub fn parse(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(60);
    Some(duration(text)?).filter(|time| allowed.contains(time)).ok_or_else(|| "expected a time from 1s to 60s".into())
}
