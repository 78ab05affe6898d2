//! Asks the system group for erasures.

use crate::client::{Client, unexpected};
use plinth_protocol::keys::erasure::{ErasureRow, ErasuresQuery};
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
use std::time::Duration;
use tokio::time::Instant;

/// How long one page may take.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

impl Client {
    async fn erasures_page(&self, from: u64, is_open: bool) -> Result<Vec<ErasureRow>, Failure> {
        let query = Query::Erasures(ErasuresQuery { from, is_open });
        match self.query(GROUP_SYSTEM, query, Instant::now() + PAGE_TIMEOUT).await? {
            Reply::Erasures(rows) => Ok(rows),
            _ => Err(unexpected("Erasures")),
        }
    }

    /// Returns all erasures, or those that are not done.
    pub async fn erasures(&self, is_open: bool) -> Result<Vec<ErasureRow>, Failure> {
        let mut all: Vec<ErasureRow> = Vec::new();
        loop {
            match self.erasures_page(all.last().map_or(0, |last| last.id + 1), is_open).await? {
                page if page.is_empty() => return Ok(all),
                page => all.extend(page),
            }
        }
    }

    /// Returns one erasure. Fails with `NotFound`.
    pub async fn erasure(&self, id: u64) -> Result<ErasureRow, Failure> {
        let found = self.erasures_page(id, false).await?.into_iter().find(|row| row.id == id);
        found.ok_or_else(|| {
            Failure::new(FailureKind::NotFound, format!("there is no erasure {id}; see plinth erasure list"))
        })
    }
}
