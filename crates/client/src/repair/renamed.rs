//! Gives reports about stripes the keys that their objects have now. Rows of stripes name the key that an object was written to.

use crate::client::{Client, unexpected};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::repair::renamed::{BODIES_MAX, BodyName, PresentKeysQuery};
use plinth_protocol::{BucketId, Failure};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Longest wait for one step of a search.
const PAGE_TIME_MAX: Duration = Duration::from_secs(10);

impl Client {
    /// Returns the key of the object that has each of some bodies, searching until `until` if that is given. A key that is not
    /// found gets a remark, so that nobody deletes another object that has it now.
    pub async fn present_keys(
        &self,
        bodies: &[(BucketId, BodyName)],
        until: Option<Instant>,
    ) -> Result<Vec<String>, Failure> {
        let buckets = BTreeSet::from_iter(bodies.iter().filter(|(_, body)| body.id.is_some()).map(|it| it.0));
        let mut atomic = BTreeSet::new();
        if !buckets.is_empty() {
            let rows = self.all_buckets(None).filter(|row| row.rules().atomic && buckets.contains(&row.bucket)).await?;
            atomic.extend(rows.iter().map(|row| row.bucket));
        }
        let mut found = BTreeMap::new();
        for bucket in atomic.iter().copied().filter(|_| self.has_feature(Feature::PresentKeys)) {
            let own = BTreeSet::from_iter(bodies.iter().filter(|it| it.0 == bucket).map(|it| it.1.clone()));
            for some in Vec::from_iter(own).chunks(BODIES_MAX) {
                let query = PresentKeysQuery { bucket, bodies: some.to_vec(), after: None };
                if let Err(failure) = self.search_keys(query, until, &mut found).await {
                    tracing::info!(%bucket, %failure, "the present keys of some objects are not known");
                }
            }
        }
        let key_of = |named: &(BucketId, BodyName)| match found.get(named) {
            Some(key) => key.clone(),
            None if atomic.contains(&named.0) => format!("{} (unless it was renamed)", named.1.key),
            None => named.1.key.clone(),
        };
        Ok(bodies.iter().map(key_of).collect())
    }

    async fn search_keys(
        &self,
        mut query: PresentKeysQuery,
        until: Option<Instant>,
        found: &mut BTreeMap<(BucketId, BodyName), String>,
    ) -> Result<(), Failure> {
        let bucket = query.bucket;
        while let Some(first) = query.bodies.first() {
            let group = self.group_of(bucket, &first.key);
            let deadline = until.unwrap_or_else(|| Instant::now() + PAGE_TIME_MAX);
            let Reply::PresentKeys(page) = self.query(group, Query::PresentKeys(query.clone()), deadline).await? else {
                return Err(unexpected("PresentKeys"));
            };
            for (position, key) in page.found {
                found.extend(query.bodies.get(position as usize).map(|body| ((bucket, body.clone()), key)));
            }
            query.bodies.retain(|body| !found.contains_key(&(bucket, body.clone())));
            if page.next <= query.after {
                break;
            }
            query.after = page.next;
        }
        Ok(())
    }
}
