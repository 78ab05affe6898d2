//! `Warehouse`: a bucket as one request to the catalog reaches it. Every object but the index needs the caller's grant.

use plinth_client::Tenant;
use plinth_iam::session::catalog::Bearer;
use plinth_iam::{Action, Grant};
use plinth_protocol::meta::{Expectation, ExpectationKind, ObjectView};
use plinth_protocol::object::Etag;
use plinth_tables::{Entry, INDEX_BYTES_MAX, INDEX_KEY, Index, Kind, Location, METADATA_BYTES_MAX, Metadata, Name};
use plinth_tables::{Namespace, POINTER_BYTES_MAX, Pointer, json};
use std::sync::Arc;
use std::time::Duration;

use super::error::{CatalogError, CatalogResult};
use super::index_cache::StoredIndex;
use super::turns::Turn;
use crate::auth::access::Access;
use crate::call::Inner;
use crate::error::{Code, S3Error, S3Result};
use crate::fairness::body_budget::Reservation;
use crate::granted_store::Store;
use crate::http::head::Head;
use crate::ops::object::whole::{self, Purpose};
use crate::request_trace::RequestTrace;
use crate::usage::Bill;

/// How often a change of the index is tried while other gateways win the race. Each gateway has one request in that race.
const INDEX_TRIES_MAX: u32 = 200;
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
    pub kind: Kind,
    pub url: String,
    /// The length of the unpacked file.
    pub bytes: usize,
    /// Covers the parsed metadata in the budget for bodies.
    pub _reservation: Reservation,
}

impl Loaded {
    /// Returns whether it has the UUID of an entry.
    pub fn is_of(&self, entry: &Entry) -> bool {
        self.metadata.uuid().eq_ignore_ascii_case(&entry.uuid)
    }
}

/// The present state of a table or a view.
pub(super) struct Current {
    pub pointer: Pointer,
    /// The ETag of the object that a commit replaces, if the pointer's key has one.
    pub etag: Option<Etag>,
    pub loaded: Loaded,
}

/// An index with a change that is not written yet.
pub(super) struct ChangedIndex<T> {
    outcome: T,
    content: Vec<u8>,
    purpose: Purpose,
    before: Arc<StoredIndex>,
    _reservation: Reservation,
}

/// Clients would read a 409 as a name that is taken.
pub(super) fn too_many_changes() -> CatalogError {
    CatalogError::unavailable("Too many others are making changes. Nothing was changed; try again.")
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

    /// Reads a granted object, unless it is larger than `bytes_max`.
    pub async fn content(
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
            if self.store.key_of(&grant, &stored.view, None).await.is_ok() {
                return Ok(stored);
            }
            // After a rotation the row has another envelope. After a shred it can't be read.
            self.inner.indexes.forget(bucket);
        }
        let view = self.store.current(&grant, true).await?.ok_or_else(CatalogError::no_warehouse)?;
        let (content, mut reservation) = self.content(&grant, &view, INDEX_BYTES_MAX).await?;
        let bytes = json::parsed_bytes(&content)?;
        reservation.grow_to(0, bytes)?;
        let stored = Arc::new(StoredIndex { index: Index::parse(self.bucket, &content)?, view, bytes });
        self.inner.indexes.keep(bucket, &stored);
        Ok(stored)
    }

    /// Waits until this gateway's earlier changes of a key are done.
    pub async fn turn(&mut self, key: &str) -> CatalogResult<Turn> {
        let bucket = self.access.bucket().ok_or_else(CatalogError::no_warehouse)?.bucket;
        let turn = self.inner.turns.wait(bucket, key).await.ok_or_else(too_many_changes)?;
        self.access.refresh().await?;
        Ok(turn)
    }

    /// Makes a change in a namespace on a copy of the index, and writes nothing.
    pub async fn try_change<T: Send>(
        &mut self,
        namespace: &Namespace,
        change: impl Fn(&mut Index) -> plinth_tables::Result<T> + Send,
    ) -> CatalogResult<ChangedIndex<T>> {
        let before = self.index().await?;
        let reservation = self.reserve(before.bytes)?;
        let mut index = before.index.clone();
        let outcome = change(&mut index)?;
        let content = index.to_bytes()?;
        let shrinks = (content.len() as u64) < before.view.row.size_bytes;
        // Whoever may make further namespaces at the top could get any number of shares.
        if !shrinks
            && let Err(over) = index.check_share(namespace, content.len())
            && !self.allows(Action::PutObject, &format!("{INDEX_KEY}/")).await?
        {
            return Err(over.into());
        }
        let purpose = if shrinks { Purpose::Cleanup } else { Purpose::Other };
        Ok(ChangedIndex { outcome, content, purpose, before, _reservation: reservation })
    }

    /// Replaces the index. The caller has authorised the change in this namespace, which is made anew after each lost race.
    pub async fn change_index<T: Send>(
        &mut self,
        namespace: &Namespace,
        change: impl Fn(&mut Index) -> plinth_tables::Result<T> + Send + Sync,
    ) -> CatalogResult<T> {
        let turn = self.turn(INDEX_KEY).await?;
        self.change_index_in(&turn, namespace, change).await
    }

    /// As [`Warehouse::change_index`], for a caller that has the turn.
    pub async fn change_index_in<T: Send>(
        &mut self,
        _turn: &Turn,
        namespace: &Namespace,
        change: impl Fn(&mut Index) -> plinth_tables::Result<T> + Send + Sync,
    ) -> CatalogResult<T> {
        for lost in 0..INDEX_TRIES_MAX {
            self.pause(lost.min(1)).await?;
            let ChangedIndex { outcome, content, purpose, before, _reservation } =
                self.try_change(namespace, &change).await?;
            let grant = self.access.index_grant(true)?;
            let expectation = unchanged(Some(&before.view.row.etag));
            let write = whole::write(&self.store, &grant, content.into(), expectation, purpose);
            if Box::pin(write).await.map_err(CatalogError::of_write)? {
                return Ok(outcome);
            }
        }
        Err(too_many_changes())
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

    /// Reads the pointer of a location, if it has one.
    pub async fn pointer_at(&mut self, location: &Location) -> CatalogResult<Option<(Pointer, Etag)>> {
        let Some((grant, view)) = self.row(&location.pointer_key()).await? else { return Ok(None) };
        let (content, _) = self.content(&grant, &view, POINTER_BYTES_MAX).await?;
        Ok(Some((Pointer::parse(&content)?, view.row.etag)))
    }

    /// Reads a metadata file, which must be at home in its location.
    pub async fn metadata(&mut self, kind: Kind, location: &Location, pointer: &Pointer) -> CatalogResult<Loaded> {
        let key = location.file_key(pointer);
        let (grant, view) =
            self.row(&key).await?.ok_or_else(|| CatalogError::invalid(&format!("{key} is missing.")))?;
        let (content, mut reservation) = self.content(&grant, &view, METADATA_BYTES_MAX).await?;
        let content = plinth_tables::unpacked(&content)?;
        reservation.grow_to(0, json::parsed_bytes(&content)?)?;
        let metadata = Metadata::parse(kind, &content)?;
        if metadata.location(self.bucket)? != *location {
            return Err(CatalogError::invalid(&format!("{key} names another location than its own.")));
        }
        Ok(Loaded { metadata, kind, url: self.url(&key), bytes: content.len(), _reservation: reservation })
    }

    /// Reads the metadata file that the pointer of an entry names.
    pub async fn metadata_of(&mut self, entry: &Entry, pointer: &Pointer) -> CatalogResult<Loaded> {
        let loaded = self.metadata(entry.kind, &entry.location, pointer).await?;
        if !loaded.is_of(entry) {
            return Err(CatalogError::invalid(&format!("{} has another UUID than the index.", loaded.url)));
        }
        Ok(loaded)
    }

    /// Writes a key if it still has this ETag, or still no object. Returns false if nothing was written, for certain.
    pub async fn put(
        &mut self,
        key: &str,
        content: Vec<u8>,
        etag: Option<&Etag>,
        purpose: Purpose,
    ) -> CatalogResult<bool> {
        let expectation = unchanged(etag);
        let grant = self.authorise(Action::PutObject, key, Some(&expectation)).await?;
        let write = whole::write(&self.store, &grant, content.into(), expectation, purpose);
        Box::pin(write).await.map_err(CatalogError::of_write)
    }

    /// Deletes a file that nothing names any more, if the caller may. Otherwise it stays until a clean-up.
    pub async fn discard(&mut self, key: &str) {
        self.discard_if(key, None).await;
    }

    /// As [`Warehouse::discard`], if the key still has this ETag. Returns whether it was deleted.
    pub async fn discard_if(&mut self, key: &str, etag: Option<&Etag>) -> bool {
        let Ok(grant) = self.authorise(Action::DeleteObject, key, None).await else { return false };
        let deleted = Box::pin(whole::delete(&self.store, &grant, etag.map(|it| unchanged(Some(it))))).await;
        self.record_deletion(key, deleted.as_ref().err());
        deleted.is_ok()
    }

    /// Writes the audit record of a deletion at once: a purge has too many to keep until its answer.
    pub fn record_deletion(&self, key: &str, error: Option<&S3Error>) {
        self.trace.record_other("DeleteObject", (self.bucket, key), error);
    }
}
