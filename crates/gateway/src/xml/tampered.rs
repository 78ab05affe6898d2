//! Changed documents, for the property tests of their parsers.

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::read::{Element, XmlLimits, parse};

const TEXTS: [&str; 12] = [
    "",
    " ",
    "0",
    "-1",
    "true",
    "x",
    "2147483648",
    "9223372036854775807",
    "1969-12-31T00:00:00Z",
    "&lt;",
    "<",
    "\u{1}",
];

/// Returns a document in which some elements are missing, doubled, empty, renamed or have another text.
pub fn tampered(document: &'static str) -> impl Strategy<Value = String> {
    proptest::collection::vec((any::<Index>(), 0..5u8, select(&TEXTS[..])), 0..3).prop_map(move |changes| {
        let root = parse(document.as_bytes(), XmlLimits::SMALL).expect("well-formed");
        let count = document.matches("</").count();
        let changes: Vec<_> = changes.iter().map(|(at, how, text)| (at.index(count), *how, *text)).collect();
        write(&root, "Root", &changes, &mut 0)
    })
}

fn write(element: &Element, parent: &str, changes: &[(usize, u8, &str)], next: &mut usize) -> String {
    let change = changes.iter().find(|(at, ..)| at == next);
    *next += 1;
    let Element { name, text, children } = element;
    let inner = children.iter().fold(text.clone(), |inner, child| inner + &write(child, name, changes, next));
    match change {
        None => format!("<{name}>{inner}</{name}>"),
        Some((_, 0, _)) => String::new(),
        Some((_, 1, _)) => format!("<{name}>{inner}</{name}>").repeat(2),
        Some((_, 2, _)) => format!("<{parent}>{inner}</{parent}>"),
        Some((_, _, text)) => format!("<{name}>{text}</{name}>"),
    }
}
