//! The response to an IAM or STS call, as a tree that the gateway writes as XML and the command line as a table or
//! JSON.

use plinth_protocol::Hidden;

/// An answer, or a part of one. Fields have the names of AWS's service model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// The answer of an action without a result, or a field that is left out.
    Absent,
    /// Text.
    Text(String),
    /// Text that no log may show.
    Secret(Hidden<String>),
    /// A policy document, which is percent-encoded in XML.
    Document(String),
    /// A number.
    Number(u64),
    /// `true` or `false`.
    Flag(bool),
    /// Milliseconds since 1970.
    Time(u64),
    /// A list.
    List(Vec<Value>),
    /// A structure.
    Record(Vec<(&'static str, Value)>),
    /// A map.
    Map(Vec<(&'static str, Value)>),
}

impl Value {
    /// Makes a structure without fields, for [`Value::with`].
    pub fn record() -> Self {
        Value::Record(Vec::new())
    }

    /// Adds a field to a structure, unless its value is absent.
    pub fn with(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        let Value::Record(fields) = &mut self else { panic!("only a structure has fields") };
        fields.extend(Some((name, value.into())).filter(|(_, value)| *value != Value::Absent));
        self
    }

    /// Makes a list.
    pub fn list<T: Into<Value>>(items: impl IntoIterator<Item = T>) -> Self {
        Value::List(items.into_iter().map(Into::into).collect())
    }

    /// Returns a field of a structure or a map, or [`Value::Absent`].
    pub fn get(&self, name: &str) -> &Value {
        let (Value::Record(fields) | Value::Map(fields)) = self else { return &Value::Absent };
        fields.iter().find(|(known, _)| *known == name).map_or(&Value::Absent, |(_, value)| value)
    }

    /// Returns the text, the secret or the document that this is.
    pub fn text(&self) -> Option<&str> {
        match self {
            Value::Text(text) | Value::Secret(Hidden(text)) | Value::Document(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the members of a list. Other values have none.
    pub fn items(&self) -> &[Value] {
        match self {
            Value::List(items) => items,
            _ => &[],
        }
    }

    /// Returns about how many bytes the value takes.
    pub(super) fn bytes(&self) -> usize {
        let within = match self {
            Value::List(items) => items.iter().map(Value::bytes).sum(),
            Value::Record(fields) | Value::Map(fields) => fields.iter().map(|(_, value)| value.bytes()).sum(),
            other => other.text().map_or(0, str::len),
        };
        size_of::<Value>() + within
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Value::Text(text)
    }
}

impl From<&String> for Value {
    fn from(text: &String) -> Self {
        Value::Text(text.clone())
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Value::Text(text.to_owned())
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Value::Number(number)
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Value::Flag(flag)
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Value::Absent, Into::into)
    }
}
