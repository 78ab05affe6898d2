//! Test support for configuration documents: comparison with golden files, and mutated samples.

#[allow(clippy::disallowed_methods)] // Golden files are files of this repository, not data of a node.
#[path = "../../../../tests/format/golden.rs"]
mod golden;

use plinth_protocol::wire::Wire;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::auth::signature::hex;

/// Compares the stored form of a configuration with its golden file.
pub fn assert_stored_as<T: Wire + PartialEq + std::fmt::Debug>(file: &str, configuration: &T) {
    let bytes = configuration.to_bytes();
    golden::assert_golden(file, &(hex(&bytes) + "\n"));
    assert_eq!(&T::decode(&bytes).expect("what was encoded"), configuration);
}

/// Makes documents from a valid one, by dropping, repeating and moving its elements and changing its text.
pub fn mutated(document: &str) -> impl Strategy<Value = Vec<u8>> + use<> {
    let tokens: Vec<String> = document
        .replace('<', "\0<")
        .replace('>', ">\0")
        .split('\0')
        .filter(|t| !t.is_empty())
        .map(Into::into)
        .collect();
    let change = (0..5, any::<Index>(), any::<Index>(), "[ *<&/#;0-9a-cé\\r\\n-]{0,6}");
    proptest::collection::vec(change, 1..4).prop_map(move |changes| {
        let mut tokens = tokens.clone();
        for (kind, at, to, text) in changes {
            let start = at.index(tokens.len());
            let closing = tokens[start].replace('<', "</");
            let length = tokens[start..].iter().position(|token| *token == closing).unwrap_or(0) + 1;
            let element = start..start + length;
            let (from, to) = (tokens[element.clone()].to_vec(), to.index(tokens.len()));
            match kind {
                0 => tokens[element].fill(String::new()),
                1 => drop(tokens.splice(start..start, from)),
                2 => drop(tokens.splice(to..to, from)),
                3 => tokens[start].push_str(&text),
                _ => tokens[start] = text,
            }
        }
        tokens.concat().into_bytes()
    })
}
