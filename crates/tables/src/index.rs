//! The index of a warehouse: its namespaces, and the kind, UUID and location of each name.
//!
//! | field | content |
//! | --- | --- |
//! | `bucket` | the bucket's name; absent until the first change |
//! | `namespaces` | by their levels, joined with U+001F: `properties`, and `entries` by name |
//! | an entry | `kind` (`table` or `view`), `uuid`, and `location` within the bucket |

use crate::error::{Error, Result, ensure};
use crate::json;
use crate::location::Location;
use crate::names::{Kind, Name, Namespace, check_name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The key of the index. A bucket that has it is a warehouse.
pub const INDEX_KEY: &str = "~catalog";
/// Largest index, in bytes.
pub const INDEX_BYTES_MAX: usize = 4 << 20;
/// Most tables and views of a warehouse, and most namespaces.
pub const NAMES_MAX: usize = 10_000;
/// Most bytes of one namespace's properties: the writers of one namespace must not fill the index with them.
const PROPERTIES_BYTES_MAX: usize = 16 << 10;

/// The properties of a namespace.
pub type Properties = BTreeMap<String, String>;

/// A table or a view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// Which of the two it is.
    pub kind: Kind,
    /// The UUID in its metadata.
    pub uuid: String,
    /// Where its files are.
    pub location: Location,
}

impl Entry {
    /// Returns whether its location ends in its UUID. Any other folder may hold other data too.
    pub fn has_own_folder(&self) -> bool {
        self.location.uuid().is_some_and(|uuid| uuid.eq_ignore_ascii_case(&self.uuid))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Contents {
    properties: Properties,
    entries: BTreeMap<String, Entry>,
}

/// The names of a warehouse. An unknown field is refused, since a change would lose it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Index {
    bucket: Option<String>,
    namespaces: BTreeMap<Namespace, Contents>,
}

impl Index {
    /// Reads the index of a bucket.
    ///
    /// # Errors
    /// `Invalid` if it is malformed, beyond a limit, or a copy of another bucket's.
    pub fn parse(bucket: &str, document: &[u8]) -> Result<Self> {
        ensure!(document.len() <= INDEX_BYTES_MAX, "{INDEX_KEY} has more than {INDEX_BYTES_MAX} bytes.");
        // The parser's message would quote the index to callers who may not read it.
        let mut index: Index =
            json::parse(document).map_err(|_| Error::Invalid(format!("{INDEX_KEY} is not the index of a catalog.")))?;
        ensure!(
            index.bucket.get_or_insert_with(|| bucket.into()) == bucket,
            "{bucket} is a copy of a warehouse with another name. Its tables would use the files of that bucket."
        );
        index.check_counts()?;
        index.namespaces.values().flat_map(|contents| contents.entries.keys()).try_for_each(|name| check_name(name))?;
        let mut prefixes = Vec::from_iter(index.all().map(|entry| entry.location.prefix()));
        prefixes.sort_unstable();
        ensure!(!prefixes.windows(2).any(|pair| pair[1].starts_with(&pair[0])), "Locations in {INDEX_KEY} overlap.");
        Ok(index)
    }

    /// Returns the document.
    ///
    /// # Errors
    /// `Invalid` beyond a limit.
    pub fn to_bytes(&self) -> Result<Vec<u8>> {
        self.check_counts()?;
        let document = serde_json::to_vec(self).expect("all keys are strings");
        ensure!(document.len() <= INDEX_BYTES_MAX, "The index of a warehouse has at most {INDEX_BYTES_MAX} bytes.");
        Ok(document)
    }

    fn check_counts(&self) -> Result<()> {
        ensure!(self.namespaces.len() <= NAMES_MAX, "A warehouse has at most {NAMES_MAX} namespaces.");
        ensure!(self.all().count() <= NAMES_MAX, "A warehouse has at most {NAMES_MAX} tables and views.");
        Ok(())
    }

    fn all(&self) -> impl Iterator<Item = &Entry> {
        self.namespaces.values().flat_map(|contents| contents.entries.values())
    }

    fn contents(&self, namespace: &Namespace) -> Result<&Contents> {
        self.namespaces.get(namespace).ok_or_else(|| Error::NoNamespace(namespace.to_string()))
    }

    fn contents_mut(&mut self, namespace: &Namespace) -> Result<&mut Contents> {
        self.namespaces.get_mut(namespace).ok_or_else(|| Error::NoNamespace(namespace.to_string()))
    }

    /// Returns all namespaces, each before those within it.
    pub fn namespaces(&self) -> impl Iterator<Item = &Namespace> {
        self.namespaces.keys()
    }

    /// Returns a namespace and all that are below it.
    pub fn within<'a>(&'a self, namespace: &'a Namespace) -> impl Iterator<Item = &'a Namespace> {
        self.namespaces.range(namespace..).map(|(found, _)| found).take_while(|found| found.is_within(namespace))
    }

    /// Returns the properties of a namespace, or `NoNamespace`.
    pub fn properties(&self, namespace: &Namespace) -> Result<&Properties> {
        Ok(&self.contents(namespace)?.properties)
    }

    /// Returns the tables and views of a namespace, or `NoNamespace`.
    pub fn entries(&self, namespace: &Namespace) -> Result<&BTreeMap<String, Entry>> {
        Ok(&self.contents(namespace)?.entries)
    }

    /// Returns what has a name, of either kind.
    pub fn get(&self, name: &Name) -> Option<&Entry> {
        self.namespaces.get(&name.namespace)?.entries.get(&name.name)
    }

    /// Returns whether a table or a view has this location.
    pub fn has_location(&self, location: &Location) -> bool {
        self.all().any(|entry| entry.location == *location)
    }

    /// Returns a table or a view, or `NoTable` or `NoView`.
    pub fn find(&self, kind: Kind, name: &Name) -> Result<&Entry> {
        self.get(name).filter(|entry| entry.kind == kind).ok_or_else(|| kind.missing(name))
    }

    /// Adds a namespace, and those above it that are missing.
    ///
    /// # Errors
    /// `Exists`, and as [`Index::set_properties`].
    pub fn add_namespace(&mut self, namespace: &Namespace, properties: Properties) -> Result<()> {
        if self.namespaces.contains_key(namespace) {
            return Err(Error::Exists(format!("The namespace {namespace}")));
        }
        for missing in std::iter::successors(Some(namespace.clone()), Namespace::parent) {
            self.namespaces.entry(missing).or_default();
        }
        self.set_properties(namespace, properties)
    }

    /// Replaces the properties of a namespace.
    ///
    /// # Errors
    /// `NoNamespace`; `Invalid` if they are too large.
    pub fn set_properties(&mut self, namespace: &Namespace, properties: Properties) -> Result<()> {
        let bytes: usize = properties.iter().map(|(name, value)| name.len() + value.len()).sum();
        ensure!(bytes <= PROPERTIES_BYTES_MAX, "A namespace has at most {PROPERTIES_BYTES_MAX} bytes of properties.");
        self.contents_mut(namespace)?.properties = properties;
        Ok(())
    }

    /// Removes a namespace.
    ///
    /// # Errors
    /// `NoNamespace`, `NotEmpty`.
    pub fn remove_namespace(&mut self, namespace: &Namespace) -> Result<()> {
        if !self.entries(namespace)?.is_empty() || self.within(namespace).nth(1).is_some() {
            return Err(Error::NotEmpty(namespace.to_string()));
        }
        self.namespaces.remove(namespace);
        Ok(())
    }

    /// Checks that a name and a location are free.
    ///
    /// # Errors
    /// `NoNamespace`, `Exists`; `Invalid` if the location overlaps another, or the warehouse is full.
    pub fn check_free(&self, name: &Name, location: &Location) -> Result<()> {
        if let Some(entry) = self.entries(&name.namespace)?.get(&name.name) {
            let kind = if entry.kind == Kind::Table { "table" } else { "view" };
            return Err(Error::Exists(format!("The {kind} {name}")));
        }
        ensure!(self.all().count() < NAMES_MAX, "A warehouse has at most {NAMES_MAX} tables and views.");
        ensure!(
            !self.all().any(|entry| entry.location.overlaps(location)),
            "The location overlaps that of another table."
        );
        let prefix = location.prefix();
        ensure!(!self.namespaces().any(|it| it.folder().starts_with(&prefix)), "The location contains a namespace.");
        Ok(())
    }

    /// Adds a table or a view.
    ///
    /// # Errors
    /// As [`Index::check_free`].
    pub fn add(&mut self, name: &Name, entry: Entry) -> Result<()> {
        self.check_free(name, &entry.location)?;
        self.contents_mut(&name.namespace)?.entries.insert(name.name.clone(), entry);
        Ok(())
    }

    /// Removes a table or a view, and returns it.
    ///
    /// # Errors
    /// `NoTable`, `NoView`.
    pub fn remove(&mut self, kind: Kind, name: &Name) -> Result<Entry> {
        self.find(kind, name)?;
        self.contents_mut(&name.namespace)?.entries.remove(&name.name).ok_or_else(|| kind.missing(name))
    }
}
