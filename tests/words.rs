//! Tests that keep retired words out of names, comments and messages, so that each thing has one term.

use plinth_tests::tree::Tree;

/// Retired words, each with the term to use instead.
const RETIRED: [(&str, &str); 24] = [
    ("belief", "cache TTL, or what is assumed"),
    ("chart", "cluster view"),
    ("desk", "join service"),
    ("duties", "failure detector, maintenance"),
    ("duty", "failure detector, maintenance"),
    ("graves", "tombstones"),
    ("holdings", "live records, usage"),
    ("housekeeping", "maintenance, garbage collection"),
    ("journey", "request trace"),
    ("ledger", "voter registry"),
    ("loan", "key lease"),
    ("loans", "key leases"),
    ("planted", "injected (a fault)"),
    ("pulse", "heartbeat"),
    ("recall", "deduplication table"),
    ("stranger", "unauthenticated peer"),
    ("strangers", "unauthenticated peers"),
    ("sweep", "expiry, garbage collection"),
    ("sweeps", "expiry, garbage collection"),
    ("tour", "bucket scan"),
    ("tours", "bucket scans"),
    ("trouble", "error"),
    ("visitor", "join request"),
    ("visitors", "join requests"),
];

/// Where retired words may stand: in the list above.
const EXEMPT: [&str; 1] = ["tests/words.rs"];

/// Names that a library and a standard have chosen.
const FOREIGN_NAMES: [&str; 1] = ["serde::de::Visitor"];

/// Names in golden files, texts that users see, and the glossary's entry for those texts.
const PUBLISHED: [&str; 4] = ["BucketTour", "KekLoan", "every loan of those", "key lease (loan)"];

/// The words of a line, in lower case: `PulseTimer`, `pulse_timer` and `PULSE_TIMER` are two each.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut before = ' ';
    for character in line.chars() {
        let begins = character.is_uppercase() && before.is_lowercase();
        if begins || !character.is_alphabetic() {
            words.push(String::new());
        }
        if character.is_alphabetic() {
            words.last_mut().expect("starts with one word").extend(character.to_lowercase());
        }
        before = character;
    }
    words.retain(|word| !word.is_empty());
    words
}

fn instead_of(word: &str) -> Option<&'static str> {
    RETIRED.iter().find(|(retired, _)| *retired == word).map(|(_, instead)| *instead)
}

#[test]
fn retired_words_stay_retired() {
    let tree = Tree::read();
    let checked = tree.files.iter().filter(|file| !EXEMPT.iter().any(|exempt| file.path.starts_with(exempt)));
    let (mut broken, mut files) = (Vec::new(), 0);
    for file in checked {
        files += 1;
        for word in words(&file.path) {
            broken.extend(instead_of(&word).map(|instead| format!("{}: its name has `{word}`: {instead}", file.path)));
        }
        for (index, line) in file.text.lines().enumerate() {
            let line =
                FOREIGN_NAMES.iter().chain(&PUBLISHED).fold(line.to_owned(), |line, name| line.replace(name, ""));
            let retired = words(&line).into_iter().filter_map(|word| Some((instead_of(&word)?, word)));
            broken.extend(retired.map(|(instead, word)| format!("{}:{}: `{word}`: {instead}", file.path, index + 1)));
        }
    }
    assert!(files > 100, "the files are where they are looked for");
    assert!(broken.is_empty(), "Retired words, with the terms that replace them:\n  {}", broken.join("\n  "));
}

#[test]
fn words_are_found_in_names_of_every_style() {
    assert_eq!(
        words("struct PulseTimer { pulse_ms: u64 } // A pulse's"),
        ["struct", "pulse", "timer", "pulse", "ms", "u", "a", "pulse", "s"]
    );
    assert_eq!(words("const PULSE_MS: Composite"), ["const", "pulse", "ms", "composite"]);
    assert!(instead_of("pulse").is_some() && instead_of("composite").is_none());
}
