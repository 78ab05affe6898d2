//! Updates the client's copy of the cluster map: by fetching only the changes where the cluster offers them, otherwise
//! the whole map.

use crate::client::{Client, unexpected};
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::cluster::map_changes::MapCursor;
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Most pages for one map: 1 GiB.
const PAGES_MAX: usize = 2_048;
/// How long each page after the first may take at least, so that a map of any size can arrive.
const PAGE_TIME: Duration = Duration::from_secs(3);

impl Client {
    /// Returns the map with everything that was committed before the call. Only what has changed is transferred.
    pub async fn current_map(&self, deadline: Instant) -> Result<Arc<ClusterMap>, Failure> {
        self.fetch_map(deadline).await?;
        Ok(self.map())
    }

    pub(crate) async fn fetch_map(&self, mut deadline: Instant) -> Result<(), Failure> {
        let view = self.view();
        let (mut query, mut partial) = (view.map_query(), None);
        for _ in 0..PAGES_MAX {
            let is_guess = !view.map.has(Feature::MapChanges) && matches!(query, Query::MapChanges(_));
            let (map, next) = match self.query(GROUP_SYSTEM, query, deadline).await.inspect(|_| self.note_majority()) {
                // Before the first map nobody knows whether the voters can read the question.
                Err(failure) if is_guess && failure.kind == FailureKind::Invalid => {
                    query = Query::Map(Some(view.map.epoch));
                    continue;
                }
                Err(failure) => return Err(failure),
                Ok(Reply::MapUnchanged) if partial.is_none() => return Ok(()),
                Ok(Reply::Map(map)) => (map, MapCursor::default()),
                Ok(Reply::MapChanges(page)) => {
                    let next = page.next.clone();
                    (page.apply_to(partial.take().unwrap_or_else(|| ClusterMap::clone(&view.map))), next)
                }
                Ok(_) => return Err(unexpected("Map")),
            };
            if next.after.is_none() {
                self.take_map(map, next.revision);
                // Before the first map it was not known whether the group may be asked for its time.
                return self.learn_time(GROUP_SYSTEM, deadline).await;
            }
            (query, partial) = (Query::MapChanges(next), Some(map));
            deadline = deadline.max(Instant::now() + PAGE_TIME);
        }
        Err(Failure::new(FailureKind::Unavailable, format!("the map has more than {PAGES_MAX} pages")))
    }
}
