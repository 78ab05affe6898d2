//! Reads untrusted JSON: bounds its memory before it is parsed, and checks the types of its fields.

use crate::error::{Error, Result, ensure};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Most memory that one parsed document may take, in bytes.
pub const PARSED_BYTES_MAX: u64 = 256 << 20;
/// Deepest nesting of a document. An answer wraps it, and clients' parsers have limits too.
const DEPTH_MAX: u32 = 100;
/// What the first node of a map, the first slots of a list, and a further member take, in bytes.
const OBJECT_BYTES: u64 = 704;
const LIST_BYTES: u64 = 128;
const MEMBER_BYTES: u64 = 128;

/// Returns the memory that a document and its parsed form take, in bytes. That can be a hundred times its length.
///
/// # Errors
/// `Invalid` beyond [`PARSED_BYTES_MAX`], or if it is nested too deeply.
pub fn parsed_bytes(document: &[u8]) -> Result<u64> {
    let (mut bytes, mut depth, mut is_text, mut is_escaped) = (2 * document.len() as u64, 0u32, false, false);
    for byte in document {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_text = !is_text,
            _ if is_text => {}
            b'{' => (bytes, depth) = (bytes + OBJECT_BYTES, depth + 1),
            b'[' => (bytes, depth) = (bytes + LIST_BYTES, depth + 1),
            b'}' | b']' => depth = depth.saturating_sub(1),
            b',' => bytes += MEMBER_BYTES,
            _ => {}
        }
        ensure!(depth <= DEPTH_MAX, "The JSON is nested more than {DEPTH_MAX} levels deep.");
    }
    ensure!(bytes <= PARSED_BYTES_MAX, "The JSON has too many values.");
    Ok(bytes)
}

/// Parses a document.
///
/// # Errors
/// `Invalid` if it is malformed, and as [`parsed_bytes`].
pub fn parse<T: DeserializeOwned>(document: &[u8]) -> Result<T> {
    parsed_bytes(document)?;
    serde_json::from_slice(document).map_err(|error| Error::Invalid(format!("The JSON is not valid: {error}.")))
}

/// Reads a field as a type. An absent field counts as null.
///
/// # Errors
/// `Invalid`, with the field's name.
pub fn field<'a, T: serde::Deserialize<'a>>(object: &'a Value, name: &str) -> Result<T> {
    T::deserialize(&object[name]).map_err(|_| wrong(name))
}

fn wrong(name: &str) -> Error {
    Error::Invalid(format!("The field {name} is missing or not valid."))
}

/// Returns a field that must be an object.
pub(crate) fn object<'a>(parent: &'a Value, name: &str) -> Result<&'a Value> {
    parent.get(name).filter(|value| value.is_object()).ok_or_else(|| wrong(name))
}

/// Returns a field that must be a list of objects.
pub(crate) fn objects<'a>(parent: &'a Value, name: &str) -> Result<&'a [Value]> {
    let list = parent[name].as_array().filter(|list| list.iter().all(Value::is_object));
    list.map(Vec::as_slice).ok_or_else(|| wrong(name))
}

/// Returns a field that must be an id: an integer of 32 bits that is not negative.
pub(crate) fn id(object: &Value, name: &str) -> Result<i64> {
    object[name].as_i64().filter(|id| (0..=i64::from(i32::MAX)).contains(id)).ok_or_else(|| wrong(name))
}

/// Returns a field that must be one of some words.
pub(crate) fn word<'a>(object: &'a Value, name: &str, words: &[&str]) -> Result<&'a str> {
    object[name].as_str().filter(|word| words.contains(word)).ok_or_else(|| wrong(name))
}

/// Returns the members of a list, or none.
pub(crate) fn members(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Copies an object without its null fields, which Java's parsers refuse.
pub(crate) fn without_nulls(object: &Value) -> Value {
    let fields = object.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    Value::Object(fields.map(|(name, value)| (name.clone(), value.clone())).collect())
}
