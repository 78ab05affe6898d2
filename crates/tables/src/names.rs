//! The names of namespaces, tables and views, and the folders that stand for them.

use crate::error::{Error, Result, ensure};
use serde::{Deserialize, Serialize};
use std::fmt::{self, Write};

/// Longest name of a table or a view, and of a namespace with all its levels, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Separates the levels of a namespace, in URLs and in the index.
const SEPARATOR: &str = "\u{1f}";

/// What a name stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A table.
    Table,
    /// A view.
    View,
}

impl Kind {
    /// Returns the error for a name that nothing of this kind has.
    pub fn missing(self, name: &Name) -> Error {
        match self {
            Kind::Table => Error::NoTable(name.to_string()),
            Kind::View => Error::NoView(name.to_string()),
        }
    }
}

pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_sound = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    ensure!(is_sound, "A name has 1 to {NAME_BYTES_MAX} bytes, and no control characters.");
    Ok(())
}

/// Spells a name as a folder. Different names get different folders, since rights go by folder. The escape is not
/// `%` or `=`, because engines give those a meaning in paths.
pub(crate) fn folder_of(name: &str) -> String {
    let mut folder = String::new();
    for (at, letter) in name.char_indices() {
        if letter.is_alphanumeric() || matches!(letter, '_' | '-') || (letter == '.' && at > 0) {
            folder.push(letter);
        } else {
            for byte in letter.encode_utf8(&mut [0; 4]).bytes() {
                write!(folder, "!{byte:02X}").expect("a string takes any text");
            }
        }
    }
    folder
}

/// A namespace of one or more levels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Namespace(String);

impl TryFrom<String> for Namespace {
    type Error = Error;

    /// Reads levels that are separated by U+001F.
    fn try_from(joined: String) -> Result<Self> {
        ensure!(joined.len() <= NAME_BYTES_MAX, "A namespace has at most {NAME_BYTES_MAX} bytes.");
        joined.split(SEPARATOR).try_for_each(check_name)?;
        Ok(Namespace(joined))
    }
}

impl Namespace {
    /// Makes a namespace of its levels.
    ///
    /// # Errors
    /// `Invalid` for an empty or a long name, or one with control characters.
    pub fn of(levels: &[&str]) -> Result<Self> {
        levels.iter().copied().try_for_each(check_name)?;
        levels.join(SEPARATOR).try_into()
    }

    /// Returns its levels.
    pub fn levels(&self) -> Vec<&str> {
        self.0.split(SEPARATOR).collect()
    }

    /// Returns the namespace that it is directly in.
    pub fn parent(&self) -> Option<Namespace> {
        self.0.rsplit_once(SEPARATOR).map(|(parent, _)| Namespace(parent.into()))
    }

    /// Returns whether it is another namespace, or below it.
    pub fn is_within(&self, other: &Namespace) -> bool {
        self.0.strip_prefix(&other.0).is_some_and(|rest| rest.is_empty() || rest.starts_with(SEPARATOR))
    }

    /// Returns the prefix of its new tables, with a slash at the end.
    pub fn folder(&self) -> String {
        self.0.split(SEPARATOR).map(|level| folder_of(level) + "/").collect()
    }
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.replace(SEPARATOR, "."))
    }
}

/// The whole name of a table or a view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    /// Its namespace.
    pub namespace: Namespace,
    /// Its name there.
    pub name: String,
}

impl Name {
    /// Makes a name.
    ///
    /// # Errors
    /// As [`Namespace::of`].
    pub fn new(namespace: Namespace, name: &str) -> Result<Self> {
        check_name(name).map(|()| Name { namespace, name: name.into() })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.namespace, self.name)
    }
}
