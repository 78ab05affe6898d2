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
use crate::names::{Kind, Name, Namespace, are_twins, ascii_folder_of, check_name, folder_of, share_a_path};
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
/// A namespace at the top may use so many times what is still free of each limit: three quarters, if it is alone.
const SHARE_TIMES_FREE: usize = 3;
/// Longest location that a namespace gets for a name that is not ASCII, in bytes.
const ASCII_LOCATION_BYTES_MAX: usize = 360;
/// The property of a namespace that says where its new tables are.
pub const LOCATION_PROPERTY: &str = "location";
const SAME_PATH: &str = "Another name differs from this one only in spaces and plus signs, which clients send alike.";
const TWIN: &str = "Another name looks the same, and differs from this one only in how its accents are encoded.";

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
        let mut index = Index::parse_of_any_bucket(document)?;
        ensure!(
            index.bucket.get_or_insert_with(|| bucket.into()) == bucket,
            "{bucket} is a copy of a warehouse with another name. Its tables would use the files of that bucket."
        );
        Ok(index)
    }

    /// Reads an index only for its names and locations.
    ///
    /// # Errors
    /// `Invalid` if it is malformed or beyond a limit.
    pub fn parse_of_any_bucket(document: &[u8]) -> Result<Self> {
        ensure!(document.len() <= INDEX_BYTES_MAX, "{INDEX_KEY} has more than {INDEX_BYTES_MAX} bytes.");
        // The parser's message would quote the index to callers who may not read it.
        let index: Index =
            json::parse(document).map_err(|_| Error::Invalid(format!("{INDEX_KEY} is not the index of a catalog.")))?;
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

    /// Checks that the namespace at the top of this one leaves room for the others. `document_bytes` is the index's length.
    ///
    /// # Errors
    /// `Invalid` if it has more than its share of a limit.
    pub fn check_share(&self, namespace: &Namespace, document_bytes: usize) -> Result<()> {
        let top = namespace.top();
        let family = || self.namespaces.range(&top..).take_while(|(member, _)| member.is_within(&top));
        let exceeds = |own: usize, used: usize, limit: usize| own > SHARE_TIMES_FREE * limit.saturating_sub(used);
        let own_bytes = || family().map(|member| serde_json::to_vec(&member).map_or(0, |json| json.len())).sum();
        let is_over = exceeds(family().count(), self.namespaces.len(), NAMES_MAX)
            || exceeds(family().map(|(_, it)| it.entries.len()).sum(), self.all().count(), NAMES_MAX)
            || exceeds(own_bytes(), document_bytes, INDEX_BYTES_MAX);
        ensure!(
            !is_over,
            "The namespace {top} has used up its share of the warehouse's index. Drop some of its names."
        );
        Ok(())
    }

    /// Returns all tables and views with their names.
    pub fn named(&self) -> impl Iterator<Item = (Name, &Entry)> {
        self.namespaces.iter().flat_map(|(namespace, contents)| {
            contents
                .entries
                .iter()
                .map(|(name, entry)| (Name { namespace: namespace.clone(), name: name.clone() }, entry))
        })
    }

    /// Returns the prefix of a namespace's new tables: its location, or else its name below the prefix of its parent.
    ///
    /// # Errors
    /// `Invalid` if such a location is no folder of the bucket. Releases before 0.5.0 stored any text there.
    pub fn folder(&self, namespace: &Namespace) -> Result<String> {
        let Some(url) = self.namespaces.get(namespace).and_then(|it| it.properties.get(LOCATION_PROPERTY)) else {
            return Ok(format!("{}{}/", self.folder_of_parent(namespace)?, folder_of(namespace.last_level())));
        };
        let location = Location::from_url(self.bucket.as_deref().unwrap_or_default(), url).map_err(|error| {
            Error::Invalid(format!(
                "The property {LOCATION_PROPERTY} of the namespace {namespace} can't be used. {error}"
            ))
        })?;
        Ok(location.prefix())
    }

    fn folder_of_parent(&self, namespace: &Namespace) -> Result<String> {
        namespace.parent().map_or(Ok(String::new()), |parent| self.folder(&parent))
    }

    /// Returns the location in ASCII that a new namespace needs, if its own name has other letters.
    pub fn ascii_location(&self, namespace: &Namespace) -> Option<Location> {
        let name =
            Some(ascii_folder_of(namespace.last_level())).filter(|it| *it != folder_of(namespace.last_level()))?;
        let location = Location::try_from(self.folder_of_parent(namespace).ok()? + &name).ok()?;
        // A very long name keeps its letters, which leaves room for the names of tables.
        Some(location).filter(|it| it.prefix().len() <= ASCII_LOCATION_BYTES_MAX)
    }

    /// Returns whether a table or a view lies outside the folder of its namespace, so that policies for that do not cover it.
    pub fn is_outside_its_namespace(&self, name: &Name, entry: &Entry) -> bool {
        self.folder(&name.namespace).is_ok_and(|folder| !entry.location.prefix().starts_with(&folder))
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

    /// Returns whether keys with a prefix can be files of its tables. The empty prefix also covers those that come later.
    pub fn is_reached_by(&self, prefix: &str) -> bool {
        let mut folders = self.named().map(|(_, entry)| entry.location.prefix());
        prefix.is_empty() || folders.any(|folder| folder.starts_with(prefix) || prefix.starts_with(&folder))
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
            let is_new = !self.namespaces.contains_key(&missing);
            ensure!(!is_new || !self.namespaces().any(|it| it.shares_a_path_with(&missing)), "{SAME_PATH}");
            ensure!(!is_new || !self.namespaces().any(|it| it.is_twin_of(&missing)), "{TWIN}");
            self.namespaces.entry(missing).or_default();
        }
        self.set_properties(namespace, properties)
    }

    /// Replaces the properties of a namespace.
    ///
    /// # Errors
    /// `NoNamespace`; `Invalid` if they are too large, or have a new location that is no folder of the bucket.
    pub fn set_properties(&mut self, namespace: &Namespace, properties: Properties) -> Result<()> {
        let bytes: usize = properties.iter().map(|(name, value)| name.len() + value.len()).sum();
        ensure!(bytes <= PROPERTIES_BYTES_MAX, "A namespace has at most {PROPERTIES_BYTES_MAX} bytes of properties.");
        let old = std::mem::replace(&mut self.contents_mut(namespace)?.properties, properties);
        let has_moved = old.get(LOCATION_PROPERTY) != self.properties(namespace)?.get(LOCATION_PROPERTY);
        if has_moved { self.folder(namespace).map(drop) } else { Ok(()) }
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
        self.check_name_free(name)?;
        ensure!(self.all().count() < NAMES_MAX, "A warehouse has at most {NAMES_MAX} tables and views.");
        ensure!(
            !self.all().any(|entry| entry.location.overlaps(location)),
            "The location overlaps that of another table."
        );
        let prefix = location.prefix();
        let is_within = |namespace: &Namespace| self.folder(namespace).is_ok_and(|folder| folder.starts_with(&prefix));
        ensure!(!self.namespaces().any(is_within), "The location contains a namespace.");
        Ok(())
    }

    fn check_name_free(&self, name: &Name) -> Result<()> {
        if let Some(entry) = self.entries(&name.namespace)?.get(&name.name) {
            let kind = if entry.kind == Kind::Table { "table" } else { "view" };
            return Err(Error::Exists(format!("The {kind} {name}")));
        }
        ensure!(!self.entries(&name.namespace)?.keys().any(|known| share_a_path(known, &name.name)), "{SAME_PATH}");
        ensure!(!self.entries(&name.namespace)?.keys().any(|known| are_twins(known, &name.name)), "{TWIN}");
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

    /// Enters a table or a view that has just been removed under another name. Its location needs no check.
    ///
    /// # Errors
    /// `NoNamespace`, `Exists`; `Invalid` if clients could not tell the name from another.
    pub fn add_renamed(&mut self, name: &Name, entry: Entry) -> Result<()> {
        self.check_name_free(name)?;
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
