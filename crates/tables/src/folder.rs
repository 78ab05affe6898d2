//! Tells from the objects in a location whether it held other data before its table.
//!
//! The catalog gives a table a UUID other than its location's if the folder is not empty. Release 0.4.0 did not, so its tables may
//! claim such folders. Whatever acts on a whole location therefore looks at its objects first.

/// The folders that Iceberg's writers make in a location.
pub const TABLE_FOLDERS: [&str; 2] = ["data/", "metadata/"];

/// The oldest objects of a location.
#[derive(Debug, Default)]
pub struct FolderAges {
    metadata_ms: Option<u64>,
    /// The time and the path of the oldest one that is in none of [`TABLE_FOLDERS`].
    other: Option<(u64, String)>,
}

impl FolderAges {
    /// Takes note of an object, by its path within the location.
    pub fn handle_object(&mut self, path: &str, bytes: u64, modified_ms: u64) {
        if path.starts_with(TABLE_FOLDERS[1]) {
            self.metadata_ms = Some(self.metadata_ms.map_or(modified_ms, |oldest_ms| oldest_ms.min(modified_ms)));
        }
        // Hadoop marks folders with empty objects.
        let is_other = bytes > 0 && !TABLE_FOLDERS.iter().any(|folder| path.starts_with(folder));
        if is_other && self.other.as_ref().is_none_or(|(oldest_ms, _)| modified_ms < *oldest_ms) {
            self.other = Some((modified_ms, path.into()));
        }
    }

    /// Returns the path of an object outside the table's folders that is older than all its metadata.
    pub fn foreign(&self) -> Option<&str> {
        let is_older = |modified_ms: &u64| self.metadata_ms.is_none_or(|metadata_ms| *modified_ms < metadata_ms);
        self.other.as_ref().filter(|(modified_ms, _)| is_older(modified_ms)).map(|(_, path)| path.as_str())
    }
}
