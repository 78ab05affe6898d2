//! Parses `--reason`. Other operators read the text in `plinth status`, so it must not be able to add lines there.

use plinth_protocol::text::is_deceptive;

/// Accepts one line of text.
pub fn any(text: &str) -> Result<String, String> {
    match text.chars().find(|one| is_deceptive(*one)) {
        Some(one) => Err(format!("a reason is one line of plain text, and this one has U+{:04X}", u32::from(one))),
        None => Ok(text.to_owned()),
    }
}

/// Accepts one line that is not empty.
pub fn required(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("a reason is required".into()) } else { any(text) }
}
