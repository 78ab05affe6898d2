//! `Warehouse`: a bucket as one request to the catalog reaches it. Every object but the index needs the caller's grant.

use bytes::Bytes;
use plinth_client::Tenant;
use plinth_iam::session::catalog::Bearer;
use plinth_iam::{Action, Grant};
use plinth_protocol::meta::{Expectation, ExpectationKind, ObjectView};
use plinth_protocol::object::Etag;
use plinth_tables::{Entry, INDEX_BYTES_MAX, Index, Kind, Location, METADATA_BYTES_MAX, Metadata, Name};
use plinth_tables::{POINTER_BYTES_MAX, Pointer, json};
use std::sync::Arc;
use std::time::Duration;

use super::error::{CatalogError, CatalogResult};
use super::index_cache::StoredIndex;
use crate::auth::access::Access;
use crate::call::Inner;
use crate::error::{Code, S3Result};
use crate::fairness::body_budget::Reservation;
use crate::granted_store::Store;
use crate::http::head::Head;
use crate::ops::object::whole;
use crate::request_trace::RequestTrace;
use crate::usage::Bill;

/// How often a change is tried while others win the race.
pub(super) const TRIES_MAX: u32 = 8;
/// The longest pause after the first lost race. It doubles with each further one.
const FIRST_PAUSE_MS: u64 = 20;

/// One request's access to a warehouse.
pub(super) struct Warehouse<'a> {
    pub inner: &'a Inner,
    /// The request as it was sent.
    pub head: &'a Head,
    pub bucket: &'a str,
    pub bearer: &'a Bearer,
    pub access: Access<'a>,
    pub store: Store,
    pub tenant: Tenant,
    pub trace: &'a mut RequestTrace,
    /// Whether the caller has got a grant.
    pub is_granted: bool,
}

/// A metadata file as it was read.
pub(super) struct Loaded {
    pub metadata: Metadata,
    pub url: String,
    /// Covers the parsed metadata in the budget for bodies.
    pub _reservation: Reservation,
}

/// Returns the condition that a key still has the object that was read, or still has none.
pub(super) fn unchanged(etag: Option<&Etag>) -> Expectation {
    let kind = if etag.is_some() { ExpectationKind::Matches } else { ExpectationKind::Absent };
    Expectation { kind, etag: etag.map(Etag::to_string) }
}

impl Warehouse<'_> {
    /// Returns the time, as metadata has it.
    pub fn now_ms(&self) -> i64 {
        self.inner.client.now().millis() as i64
    }

    /// Returns the URL of a key.
    pub fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.bucket)
    }

    /// Names the key that the request is about, for the log and the audit trail.
    pub fn name_subject(&mut self, key: String) {
        let mut subject = self.head.derived(self.head.method.clone(), key);
        subject.target.bucket = Some(self.bucket.to_owned());
        self.trace.set_target(&subject.target, self.inner.config.log_keys);
        self.trace.audit(|record| record.handle_head(&subject));
    }

    /// Has the request count in the usage of whoever pays for it.
    pub fn begin_bill(&mut self, share: Option<&str>) {
        let payer = self.inner.config.counters.as_ref().zip(self.access.payer(self.is_granted));
        self.trace.bill = payer.map(|(counters, payer)| {
            let mut bill = Bill::new(counters, payer, self.access.now_ms(), self.head.method.is_safe());
            bill.share = share.map(Into::into);
            bill
        });
    }

    /// Tells the audit record and the usage of the request's first grant.
    fn note(&mut self, grant: &Grant) {
        if !std::mem::replace(&mut self.is_granted, true) {
            let is_personal = grant.bucket().is_some_and(|bucket| self.access.is_personal(bucket));
            self.trace.audit(|record| record.handle_grant(grant, is_personal));
            self.begin_bill(grant.share());
        }
    }

    /// Authorises an action on a key.
    pub async fn authorise(&mut self, action: Action, key: &str, expectation: Option<&Expectation>) -> S3Result<Grant> {
        let grant = match action {
            Action::GetObject => self.access.may_read(key).await?,
            _ => self.access.each_key(action, key, None, expectation).await?,
        };
        self.note(&grant);
        Ok(grant)
    }

    /// Returns whether the caller may do an action on a key. A failure to find out is an error.
    pub async fn allows(&mut self, action: Action, key: &str) -> CatalogResult<bool> {
        // A listing asks this for thousands of names, and waits for nothing in between.
        tokio::task::coop::consume_budget().await;
        match self.authorise(action, key, None).await {
            Ok(_) => Ok(true),
            Err(error) if error.code() == Code::AccessDenied => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Takes memory from the budget for bodies.
    pub fn reserve(&self, bytes: u64) -> S3Result<Reservation> {
        self.inner.admission.admit_answer(bytes, &self.tenant)
    }

    async fn content(
        &self,
        grant: &Grant,
        view: &ObjectView,
        bytes_max: usize,
    ) -> CatalogResult<(Vec<u8>, Reservation)> {
        if view.row.size_bytes > bytes_max as u64 {
            let key = grant.key().unwrap_or_default();
            return Err(CatalogError::invalid(&format!("{key} has more than {bytes_max} bytes.")));
        }
        let reservation = self.reserve(view.row.size_bytes)?;
        Ok((Box::pin(whole::read(&self.store, grant, view)).await?, reservation))
    }

    /// Returns the index, with every change that any gateway has acknowledged.
    pub async fn index(&self) -> CatalogResult<Arc<StoredIndex>> {
        let grant = self.access.index_grant(false)?;
        let bucket = grant.bucket().ok_or_else(CatalogError::no_warehouse)?.bucket;
        let view = self.store.current(&grant, false).await?.ok_or_else(CatalogError::no_warehouse)?;
        if let Some(stored) = self.inner.indexes.get(bucket, &view.row.etag) {
            return Ok(stored);
        }
        let view = self.store.current(&grant, true).await?.ok_or_else(CatalogError::no_warehouse)?;
        let (content, mut reservation) = self.content(&grant, &view, INDEX_BYTES_MAX).await?;
        let bytes = json::parsed_bytes(&content)?;
        reservation.grow_to(0, bytes)?;
        let stored = Arc::new(StoredIndex { index: Index::parse(self.bucket, &content)?, etag: view.row.etag, bytes });
        self.inner.indexes.keep(bucket, &stored);
        Ok(stored)
    }

    /// Replaces the index. The caller has authorised the change, which is made anew after each lost race.
    pub async fn change_index<T: Send>(
        &mut self,
        change: impl Fn(&mut Index) -> plinth_tables::Result<T> + Send,
    ) -> CatalogResult<T> {
        for lost in 0..TRIES_MAX {
            self.pause(lost).await?;
            let stored = self.index().await?;
            let _reservation = self.reserve(stored.bytes)?;
            let mut index = stored.index.clone();
            let outcome = change(&mut index)?;
            let (grant, content) = (self.access.index_grant(true)?, Bytes::from(index.to_bytes()?));
            if Box::pin(whole::write(&self.store, &grant, content, unchanged(Some(&stored.etag)))).await? {
                return Ok(outcome);
            }
        }
        // Clients would read a 409 as a name that is taken.
        Err(CatalogError::unavailable("Too many others are changing names. Nothing was changed; try again."))
    }

    /// Waits after so many lost races, for a random time so that the losers do not meet again.
    pub async fn pause(&mut self, lost: u32) -> CatalogResult<()> {
        if lost > 0 {
            let pause_ms = self.inner.client.draw() as u64 % (FIRST_PAUSE_MS << (lost - 1));
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            self.access.refresh().await?;
        }
        Ok(())
    }

    /// Looks a name up, and makes it the request's subject.
    pub async fn find(&mut self, kind: Kind, name: &Name) -> CatalogResult<Entry> {
        let entry = self.index().await?.index.find(kind, name)?.clone();
        self.name_subject(entry.location.pointer_key());
        Ok(entry)
    }

    /// Authorises the reading of a key, and reads its row.
    pub async fn row(&mut self, key: &str) -> CatalogResult<Option<(Grant, ObjectView)>> {
        let found = self.access.readable(key).await?;
        if let Some((grant, _)) = &found {
            self.note(grant);
        }
        Ok(found)
    }

    /// Reads the pointer of a name that was found.
    pub async fn pointer(&mut self, name: &Name, entry: &Entry) -> CatalogResult<(Pointer, Etag)> {
        let key = entry.location.pointer_key();
        let Some((grant, view)) = self.row(&key).await? else {
            if self.index().await?.index.get(name) != Some(entry) {
                return Err(entry.kind.missing(name).into());
            }
            return Err(CatalogError::invalid(&format!("{key} is missing. Recover {name}, or drop it.")));
        };
        let (content, _) = self.content(&grant, &view, POINTER_BYTES_MAX).await?;
        Ok((Pointer::parse(&content)?, view.row.etag))
    }

    /// Reads a metadata file, which must be at home in its location.
    pub async fn metadata(&mut self, kind: Kind, location: &Location, pointer: &Pointer) -> CatalogResult<Loaded> {
        let key = location.file_key(pointer);
        let (grant, view) =
            self.row(&key).await?.ok_or_else(|| CatalogError::invalid(&format!("{key} is missing.")))?;
        let (content, mut reservation) = self.content(&grant, &view, METADATA_BYTES_MAX).await?;
        reservation.grow_to(0, json::parsed_bytes(&content)?)?;
        let metadata = Metadata::parse(kind, &content)?;
        if metadata.location(self.bucket)? != *location {
            return Err(CatalogError::invalid(&format!("{key} names another location than its own.")));
        }
        Ok(Loaded { metadata, url: self.url(&key), _reservation: reservation })
    }

    /// Reads the metadata file that the pointer of an entry names.
    pub async fn metadata_of(&mut self, entry: &Entry, pointer: &Pointer) -> CatalogResult<Loaded> {
        let loaded = self.metadata(entry.kind, &entry.location, pointer).await?;
        if !loaded.metadata.uuid().eq_ignore_ascii_case(&entry.uuid) {
            return Err(CatalogError::invalid(&format!("{} has another UUID than the index.", loaded.url)));
        }
        Ok(loaded)
    }

    /// Writes a key if it still has this ETag, or still no object. Returns false if nothing was written, for certain.
    pub async fn put(&mut self, key: &str, content: Vec<u8>, etag: Option<&Etag>) -> CatalogResult<bool> {
        let expectation = unchanged(etag);
        let grant = self.authorise(Action::PutObject, key, Some(&expectation)).await?;
        Ok(Box::pin(whole::write(&self.store, &grant, content.into(), expectation)).await?)
    }

    /// Deletes a key that a failed change has written, if the caller may. Otherwise it stays as an orphan.
    pub async fn discard(&mut self, key: &str) {
        if let Ok(grant) = self.authorise(Action::DeleteObject, key, None).await {
            let _ = Box::pin(whole::delete(&self.store, &grant)).await;
        }
    }
}
