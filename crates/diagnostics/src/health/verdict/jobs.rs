//! The health verdict's warnings about background work that an operator has paused, and about pending shreds.

use crate::wording::time_text;
use plinth_protocol::meta::{JobChange, JobKind, JobRow, JobState};

pub(super) fn is_repair_paused(jobs: &[JobRow]) -> bool {
    jobs.iter().any(|job| job.kind == JobKind::Repair && job.state == JobState::Paused)
}

/// Returns the code, the text and the next command of each warning about jobs.
pub(super) fn warnings(jobs: &[JobRow]) -> impl Iterator<Item = (&'static str, (String, String))> {
    let shreds = jobs.iter().filter(|job| job.kind == JobKind::Shred && !job.state.is_finished()).map(|job| {
        let JobChange { by, at, reason } = &job.created;
        let ordered = format!("ordered on {} by {by} ({reason})", time_text(at.millis()));
        let text = format!("shred {} is pending, {ordered}: it makes data unreadable for good", job.id);
        ("K702", (text, format!("shred show {}", job.id)))
    });
    paused(jobs).map(|warning| ("J601", warning)).chain(shreds)
}

/// Returns what it means that some standing work is paused, each with the command that has it go on.
fn paused(jobs: &[JobRow]) -> impl Iterator<Item = (String, String)> {
    let paused = jobs.iter().filter(|job| job.kind.is_standing() && job.state == JobState::Paused);
    paused.map(|job| {
        let (what, effect) = match job.kind {
            JobKind::Repair => ("repair", "stripes stay without the fragments that they owe"),
            JobKind::Garbage => ("garbage collection", "deleted objects keep their space"),
            JobKind::Buckets => ("work on buckets", "interrupted creations and deletions stay unfinished"),
            _ => (job.kind.name(), "it waits"),
        };
        let JobChange { by, at, reason } = &job.changed;
        let why = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        let text = format!("{what} is paused since {} by {by}{why}: {effect}", time_text(at.millis()));
        (text, format!("job resume {}", job.kind))
    })
}
