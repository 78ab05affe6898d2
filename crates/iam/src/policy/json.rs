//! A JSON reader for policy documents. `serde_json::Value` is not used, because it silently drops the first of two
//! members with the same name.

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess};
use std::collections::BTreeMap;
use std::fmt;

pub(super) enum Json {
    Text(String),
    /// A number or a boolean, as text.
    Scalar(String),
    List(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonReader)
    }
}

struct JsonReader;

impl<'de> serde::de::Visitor<'de> for JsonReader {
    type Value = Json;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value")
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Text(value.to_owned()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Scalar(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Scalar(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Scalar(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        // Written out, 1e300 would be sixty times as long as in the document.
        let (plain, scientific) = (format!("{value:?}"), format!("{value:e}"));
        Ok(Json::Scalar(if plain.len() <= scientific.len() + 3 { plain } else { scientific }))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Json, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).collect::<Result<_, _>>().map(Json::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Json, A::Error> {
        let mut members = BTreeMap::new();
        while let Some(name) = entries.next_key::<String>()? {
            if members.contains_key(&name) {
                return Err(A::Error::custom(format_args!("duplicate element {}", quoted(&name))));
            }
            members.insert(name, entries.next_value()?);
        }
        Ok(Json::Object(members))
    }
}

/// Quotes a part of a document for a message: short, and without control characters.
pub(super) fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(128)])
}
