//! A toy catalog, whose object names one table or none. Its tables are created, dropped and purged in the order of the real one.

use super::history::Listing;
use super::objects::content;
use super::sides::Pair;
use super::tables::Flaw;
use crate::dice::Dice;

const CATALOG_KEY: &str = "~catalog";
/// The keys in a table's folder, in the order in which they are written, and in which a purge lists them.
const TABLE_KEYS: [&str; 3] = ["data/0.parquet", "metadata/0-a.metadata.json", "metadata/version-hint.text"];

impl Pair {
    /// Creates a table in a folder that ends in its UUID, and lists it in the place of any other.
    pub(super) async fn create_listed(&self, dice: &Dice, site: usize) -> Option<()> {
        let folder = format!("listed-{:032x}/", self.history.borrow_mut().next_serial());
        for key in TABLE_KEYS {
            self.write(site, &format!("{folder}{key}"), content(dice)).await?;
        }
        self.write(site, CATALOG_KEY, Some(folder.into())).await
    }

    /// Drops the listed table, and deletes its files.
    pub(super) async fn purge_listed(&self, site: usize) -> Option<()> {
        let (folder, _) = self.listed_table(&self.list(site).await?)?;
        self.write(site, CATALOG_KEY, Some("".into())).await?;
        for key in TABLE_KEYS {
            self.write(site, &format!("{folder}{key}"), None).await?;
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
        let keys = TABLE_KEYS.iter().map(|key| format!("{folder}{key}"));
        let missing = keys.filter(|key| listing.served(key).is_none() && !history.excused_files.contains(key));
        missing
            .map(|key| Flaw { lacked_by: Some(id.clone()), ..Flaw::new(&key, "is missing from a listed table") })
            .collect()
    }
}
