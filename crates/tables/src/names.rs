//! The names of namespaces, tables and views, and the folders that stand for them.

use crate::error::{Error, Result, ensure};
use serde::{Deserialize, Serialize};
use std::fmt::{self, Write};
use unicode_normalization::UnicodeNormalization;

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
    spell(name, char::is_alphanumeric)
}

/// As [`folder_of`], in ASCII alone. DuckDB can't delete or update rows in a folder with other letters.
pub(crate) fn ascii_folder_of(name: &str) -> String {
    spell(name, |letter| letter.is_ascii_alphanumeric())
}

/// Returns whether two different names can have the same path: older Java clients write a space as `+`, and others a plus sign.
pub(crate) fn share_a_path(one: &str, other: &str) -> bool {
    let as_space = |byte: u8| if byte == b'+' { b' ' } else { byte };
    one != other && one.bytes().map(as_space).eq(other.bytes().map(as_space))
}

/// Returns whether two different names are the same text: keyboards write a Vietnamese accent in two ways.
pub(crate) fn are_twins(one: &str, other: &str) -> bool {
    one != other && !(one.is_ascii() && other.is_ascii()) && one.nfc().eq(other.nfc())
}

fn spell(name: &str, is_plain: fn(char) -> bool) -> String {
    let mut folder = String::new();
    for (at, letter) in name.char_indices() {
        if is_plain(letter) || matches!(letter, '_' | '-') || (letter == '.' && at > 0) {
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

    /// Returns the namespace at the top that it is in, which may be itself.
    pub fn top(&self) -> Namespace {
        Namespace(self.levels()[0].into())
    }

    /// Returns its last level.
    pub(crate) fn last_level(&self) -> &str {
        self.0.rsplit_once(SEPARATOR).map_or(&self.0, |(_, last)| last)
    }

    pub(crate) fn shares_a_path_with(&self, other: &Namespace) -> bool {
        share_a_path(&self.0, &other.0)
    }

    pub(crate) fn is_twin_of(&self, other: &Namespace) -> bool {
        are_twins(&self.0, &other.0)
    }

    /// Returns the key that stands for it in policies, with a slash at the end. Its new tables are below that, unless it has a
    /// location.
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
