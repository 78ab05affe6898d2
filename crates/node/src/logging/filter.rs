//! Validates the setting `log.level`, and turns it into a log filter.

use tracing_subscriber::EnvFilter;

/// Words for how much is said.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// A directive for the first target also covers the second, a crate that does part of its work. Later rows win.
const COVERED: [(&str, &str); 4] = [
    ("plinth_meta", "plinth_state"),
    ("plinth_meta::state", "plinth_state"),
    ("plinth_node", "plinth_keys"),
    ("plinth_node", "plinth_local"),
];

/// Checks a level or filter.
pub fn check(level: &str) -> Result<(), String> {
    filter(level).map(drop)
}

/// Returns the filter that a setting asks for.
pub fn filter(level: &str) -> Result<EnvFilter, String> {
    for part in level.split(',') {
        check_part(part)?;
    }
    let level = with_covered_crates(level);
    // openraft tells at info what only its developers read; who wants it names it. Its `management` logs an error when
    // the leader changes during a change of voters, which the next leader ends. Its callers get every error, and tell the others.
    // Its `heartbeat` logs an error when a replica is closed in the middle of a round.
    let quiet = "openraft=warn,openraft::raft::api::management=off,openraft::core::heartbeat=off";
    let level = if level.contains("openraft") { level } else { format!("{level},{quiet}") };
    // What rustls tells is in our own lines; anybody who reaches a socket could make it speak.
    let level = if level.contains("rustls") { level } else { format!("{level},rustls=off") };
    EnvFilter::try_new(&level).map_err(|error| format!("log.level: {error}"))
}

/// Adds the directives that follow from [`COVERED`]. They come first, so a directive that names such a crate wins.
fn with_covered_crates(level: &str) -> String {
    let mut parts = Vec::new();
    for (named, covered) in COVERED {
        let rests = level.split(',').filter_map(|part| part.strip_prefix(named));
        parts.extend(rests.filter(|rest| rest.starts_with(['=', '['])).map(|rest| format!("{covered}{rest}")));
    }
    parts.push(level.to_string());
    parts.join(",")
}

/// Refuses what the filter would take for the name of a module that never speaks: `inof` turns all logs off.
fn check_part(part: &str) -> Result<(), String> {
    let is_level = |word: &str| LEVELS.iter().any(|level| level.eq_ignore_ascii_case(word));
    // Spans, `[request{id=7}]=debug`, are the filter's own to judge, their levels apart.
    let (target, level) = match part.rsplit_once(']') {
        Some((span, rest)) => (span, if rest.is_empty() { Some("trace") } else { rest.strip_prefix('=') }),
        None => match part.split_once('=') {
            Some((target, level)) => (target, Some(level)),
            None => ("all", Some(part)),
        },
    };
    if !target.is_empty() && !target.starts_with(' ') && level.is_some_and(is_level) {
        return Ok(());
    }
    let levels = LEVELS.join(", ");
    Err(format!("log.level: \"{part}\" is neither a level ({levels}) nor <module>=<level>"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directive_covers_the_crates_that_work_for_its_crate() {
        let shown = |level| filter(level).unwrap().to_string();
        assert!(shown("info,plinth_meta=debug").contains("plinth_state=debug"));
        assert!(shown("info,plinth_node=trace").contains("plinth_keys=trace"));
        assert!(!shown("info,plinth_meta::raft=debug").contains("plinth_state"));
        let both = shown("plinth_state=warn,plinth_meta=debug");
        assert!(both.contains("plinth_state=warn") && !both.contains("plinth_state=debug"), "{both}");
    }

    #[test]
    fn a_level_that_would_turn_logging_off_unseen_is_refused() {
        for good in [
            "info",
            "OFF",
            "warn,plinth_meta=debug",
            "info,openraft::core=trace",
            "error,[put]",
            "error,[put{id=7}]=debug",
        ] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in ["", "inof", "warning", "info,", "info, plinth_meta=debug", "info,plinth_meta", "plinth_meta=inof"]
            .into_iter()
            .chain(["=info", "a=b=c", "[put]=inof", "[put]x", "[put", "3"])
        {
            assert!(check(bad).is_err_and(|text| text.starts_with("log.level")), "{bad}");
        }
    }
}
