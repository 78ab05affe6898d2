//! Lists the current objects in a location page by page, with the caller's right to list.

use plinth_protocol::meta::ListQuery;
use plinth_protocol::object::ObjectRow;

use super::error::CatalogResult;
use super::warehouse::Warehouse;
use crate::granted_store::GRANTED_BUCKET;

/// A listing that is under way.
pub(super) struct Walk {
    /// Absent after the last page.
    query: Option<ListQuery>,
}

impl Walk {
    /// Begins with the first key that has a prefix. A page has at most `limit` keys.
    pub fn new(prefix: &str, limit: u32) -> Self {
        let prefix = prefix.into();
        Walk {
            query: Some(ListQuery {
                bucket: GRANTED_BUCKET,
                prefix,
                delimiter: None,
                after: None,
                after_prefix: false,
                limit,
            }),
        }
    }

    /// Returns the next page. The caller's rights are read anew for each.
    pub async fn next(&mut self, warehouse: &mut Warehouse<'_>) -> CatalogResult<Option<Vec<(String, ObjectRow)>>> {
        let Some(mut query) = self.query.take() else { return Ok(None) };
        warehouse.access.refresh().await?;
        let grant = warehouse.access.may_list(&query.prefix)?;
        let page = warehouse.store.list(&grant, query.clone()).await?;
        query.after = page.entries.last().map(|(key, _)| key.clone()).or(query.after);
        self.query = page.more.then_some(query);
        Ok(Some(page.entries))
    }
}
