//! Formats sizes, times and states for people and scripts, in the same way in tables, reasons and metrics.

use plinth_protocol::cluster::map::{DiskMark, DiskRecord, State};

pub use plinth_local::quantities::time_text;

/// Returns bytes for people: `812 TiB`.
pub fn bytes_text(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let mut unit = 0;
    let mut value = bytes as f64;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

/// Returns a time for people, in the unit that fits.
pub fn span_text(seconds: u64) -> String {
    const UNITS: [(u64, &str); 3] = [(24 * 3_600, "days"), (3_600, "h"), (60, "min")];
    let unit = UNITS.iter().find(|(length, _)| seconds >= 2 * length);
    unit.map_or_else(|| format!("{seconds} s"), |(length, name)| format!("{} {name}", (seconds + length / 2) / length))
}

/// Returns a count with its noun, whose plural ends in s: `1 bucket`, `2 buckets`.
pub fn count_text(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns a text as one word of a shell's command line.
pub fn shell_word(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|it| it.is_alphanumeric() || "._-/:".contains(it));
    if is_plain { text.into() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Returns the option that names a failure domain in a command.
pub fn domain_option(domain: &str) -> String {
    format!("--domain{}{}", if domain.starts_with('-') { '=' } else { ' ' }, shell_word(domain))
}

/// Returns the first few of some names, with commas.
pub fn names_text<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    const NAMES_MAX: usize = 5;
    let mut shown = Vec::from_iter(names.by_ref().take(NAMES_MAX));
    shown.extend(names.next().map(|_| "…"));
    shown.join(", ")
}

/// Returns a state as people read it.
pub fn state_text(state: State) -> &'static str {
    match state {
        State::Up => "UP",
        State::Suspect => "SUSPECT",
        State::Down => "DOWN",
        State::Failed => "FAILED",
        State::Draining => "DRAINING",
        State::Retired => "RETIRED",
    }
}

/// Returns the state of a disk; of one that is up, what keeps new stripes off it.
pub fn disk_state_text(disk: &DiskRecord) -> &'static str {
    match (disk.state, disk.marks.first()) {
        (State::Up, Some(DiskMark::Slow)) => "SLOW",
        (State::Up, Some(DiskMark::Suspect)) => state_text(State::Suspect),
        (State::Up, _) if disk.leaving => state_text(State::Draining),
        (State::Up, Some(DiskMark::Cordoned)) => "CORDONED",
        (state, _) => state_text(state),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_read_well() {
        assert_eq!((bytes_text(1023), bytes_text(1536)), ("1023 B".into(), "1.5 KiB".into()));
        assert_eq!(time_text(0), "1970-01-01T00:00:00Z");
    }
}
