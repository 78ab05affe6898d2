//! A toy catalog, whose object names one table or none. Its tables are created, dropped and purged in the order of the real one.

use super::history::Listing;
use super::objects::content;
use super::sides::Pair;
use super::tables::Flaw;
use crate::dice::Dice;

const CATALOG_KEY: &str = "~catalog";
const POINTER_PATH: &str = "metadata/version-hint.text";
/// How the folder of a table begins whose creator has chosen it. The other folders end in a UUID.
const CHOSEN_FOLDER: &str = "listed-at-";

/// Returns the keys of a table, in the order in which they are written, and in which a purge lists them.
fn table_keys(folder: &str) -> [String; 3] {
    let metadata = format!("metadata/0-{:032x}.metadata.json", 0);
    ["data/0.parquet", &metadata, POINTER_PATH].map(|path| format!("{folder}{path}"))
}

impl Pair {
    /// Creates a table in a new folder, and lists it in the place of any other.
    pub(super) async fn create_listed(&self, dice: &Dice, site: usize) -> Option<()> {
        let serial = self.history.borrow_mut().next_serial();
        let is_chosen = serial.is_multiple_of(2);
        let folder = if is_chosen { format!("{CHOSEN_FOLDER}{serial}/") } else { format!("listed-{serial:032x}/") };
        for key in table_keys(&folder) {
            self.write(site, &key, content(dice)).await?;
        }
        self.write(site, CATALOG_KEY, Some(folder.into())).await
    }

    /// Drops the listed table, and deletes its files.
    pub(super) async fn purge_listed(&self, site: usize) -> Option<()> {
        let (folder, _) = self.listed_table(&self.list(site).await?)?;
        self.write(site, CATALOG_KEY, Some("".into())).await?;
        for key in table_keys(&folder) {
            self.write(site, &key, None).await?;
        }
        Some(())
    }

    /// Returns the folder of the table that a site's catalog lists, and the id of that catalog.
    fn listed_table(&self, listing: &Listing) -> Option<(String, String)> {
        let id = listing.served(CATALOG_KEY)?;
        let body = self.history.borrow().written.get(id)?.body.clone().filter(|body| !body.is_empty())?;
        Some((String::from_utf8_lossy(&body).into(), id.into()))
    }

    /// Returns the keys that the listed table lacks.
    pub(super) fn catalog_flaws(&self, listing: &Listing) -> Vec<Flaw> {
        let Some((folder, id)) = self.listed_table(listing) else { return Vec::new() };
        let history = self.history.borrow();
        // In a chosen folder the pointer's deletion may arrive early. The real catalog then reads the version below it.
        let is_needed = |key: &String| !(folder.starts_with(CHOSEN_FOLDER) && key.ends_with(POINTER_PATH));
        let keys = table_keys(&folder).into_iter().filter(is_needed);
        let missing = keys.filter(|key| listing.served(key).is_none() && !history.excused_files.contains(key));
        missing
            .map(|key| Flaw { lacked_by: Some(id.clone()), ..Flaw::new(&key, "is missing from a listed table") })
            .collect()
    }
}
