//! Limits free text, and escapes its control and bidirectional characters in output for people and for programs.
//!
//! Names, keys and reasons are chosen by clients. A control character is a command for a terminal, and a bidirectional
//! one reverses the text after it.

use std::borrow::Cow;

/// Longest reason for a state or a failure, in bytes.
pub const REASON_BYTES_MAX: usize = 512;

/// Returns whether a character is a control character, a line separator, or changes the direction of text.
pub fn is_deceptive(one: char) -> bool {
    one.is_control()
        || matches!(one, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces deceptive characters, line feeds too, by U+FFFD.
pub fn one_line(text: &str) -> String {
    text.replace(is_deceptive, "\u{fffd}")
}

/// Returns a text as one line of HTML, for an element or an attribute in double quotes.
pub fn escape_html(text: &str) -> String {
    one_line(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Writes the deceptive characters that JSON allows in strings as `\uXXXX`. The document's value stays the same.
pub fn escape_json(document: &str) -> Cow<'_, str> {
    let is_escaped = |one: char| one >= '\u{7f}' && is_deceptive(one);
    if !document.contains(is_escaped) {
        return document.into();
    }
    let mut escaped = String::with_capacity(document.len() + 16);
    for one in document.chars() {
        match is_escaped(one) {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(one))),
            false => escaped.push(one),
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deceptive_characters_are_shown_and_letters_are_kept() {
        assert_eq!(one_line("Hà Nội\n\u{9b}\u{202e}x"), "Hà Nội\u{fffd}\u{fffd}\u{fffd}x");
        assert_eq!(escape_json("{\n\"ộ\u{9b}\u{202e}\"}"), "{\n\"ộ\\u009b\\u202e\"}");
    }
}
