//! `Answer`: a value that an operation returns to programs, under the name of its kind. Also the types that many answers
//! share.
//!
//! Byte counts are integers, times are RFC 3339 in UTC, and ids are whole.

use crate::schema::Schemas;
use plinth_local::quantities::{moment, time_text};
use plinth_protocol::meta::JobChange;
use plinth_protocol::{HybridTime, Role};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::fmt;

/// The field `apiVersion` of every answer.
pub const API_VERSION: &str = "plinth/v1";

/// A value that an operation returns. [`kinds!`](crate::kinds) implements it.
pub trait Answer: Serialize {
    /// Returns the name of its kind, such as `NodeList`.
    fn kind(&self) -> &'static str;

    /// Adds the schema of each kind that it can have.
    fn describe(schemas: &mut Schemas);
}

/// Makes types answers. The kind has the type's name, unless `as` gives another one.
#[macro_export]
macro_rules! kinds {
    ($($name:ident),* $(,)?) => { $($crate::kinds!($name as $name);)* };
    ($name:ty as $kind:ident) => {
        impl $crate::answer::Answer for $name {
            fn kind(&self) -> &'static str {
                stringify!($kind)
            }

            fn describe(schemas: &mut $crate::schema::Schemas) {
                schemas.add(stringify!($kind), <Self as schemars::JsonSchema>::json_schema);
            }
        }
    };
}

/// An answer of one of two kinds.
#[derive(Serialize)]
#[serde(untagged)]
pub enum Either<A, B> {
    /// Of the first kind.
    First(A),
    /// Of the second kind.
    Second(B),
}

impl<A: Answer, B: Answer> Answer for Either<A, B> {
    fn kind(&self) -> &'static str {
        match self {
            Either::First(answer) => answer.kind(),
            Either::Second(answer) => answer.kind(),
        }
    }

    fn describe(schemas: &mut Schemas) {
        A::describe(schemas);
        B::describe(schemas);
    }
}

/// An answer as JSON, with `apiVersion` and `kind`.
#[derive(Default)]
pub struct Document(pub Value);

impl Document {
    /// Turns an answer into JSON.
    pub fn of(answer: &impl Answer) -> Self {
        Document::new(answer.kind(), serde_json::to_value(answer).expect("an answer has a JSON form"))
    }

    /// Adds `apiVersion` and `kind` to the fields of an answer.
    pub fn new(kind: &str, mut fields: Value) -> Self {
        (fields["apiVersion"], fields["kind"]) = (API_VERSION.into(), kind.into());
        Document(fields)
    }
}

/// Milliseconds since 1970, written as RFC 3339 in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time(pub u64);

impl From<HybridTime> for Time {
    fn from(time: HybridTime) -> Self {
        Time(time.millis())
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&time_text(self.0))
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        moment(&String::deserialize(deserializer)?, 0).map(Time).map_err(serde::de::Error::custom)
    }
}

impl JsonSchema for Time {
    fn schema_name() -> Cow<'static, str> {
        "Time".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "string", "pattern": r"^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]+)?Z$"})
    }
}

/// Who has changed something, when, and why.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// The operator, or the part of the cluster.
    pub by: String,
    /// When.
    pub at: Time,
    /// Why; it may be empty.
    pub reason: String,
}

impl From<&JobChange> for Change {
    fn from(change: &JobChange) -> Self {
        Change { by: change.by.clone(), at: change.at.into(), reason: change.reason.clone() }
    }
}

/// The pattern of an erasure code, such as `4+2`.
pub const CODE: &str = r"^[0-9]+\+[0-9]+$";
/// The pattern of an error's code.
pub const ERROR_CODE: &str = "^E[0-9]{4}$";
/// The pattern of a certificate's serial number.
pub const SERIAL: &str = "^[0-9a-f]{32}$";
/// The pattern of a SHA-256 hash.
pub const SHA256: &str = "^[0-9a-f]{64}$";

/// Returns the schema of a role's name.
pub fn role_name() -> Value {
    json!({"type": "string", "enum": Vec::from_iter(Role::ALL.iter().map(Role::to_string))})
}
