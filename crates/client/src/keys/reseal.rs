//! Re-encrypts an object or an open upload under new data keys (DEKs), because it is stored in clear or its DEK has
//! leaked.
//!
//! Each part gets its own DEK in its own commit, so an object of any size stays readable throughout.

use crate::client::{Client, unexpected};
use crate::keys::sealing::{DataKey, Protection};
use crate::write::Storing;
use crate::write::send::Label;
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::keys::reseal::{Reseal, ResealTarget};
use plinth_protocol::meta::{JobCommand, ObjectQuery, ObjectView, Outcome, PartsQuery, Query, Reply, UploadEntry};
use plinth_protocol::object::{Body, Checksum, Content, Etag, ObjectBody, ObjectRow, PartRow, PartSpan, StoredHeaders};
use plinth_protocol::stripe::Owner;
use plinth_protocol::{BucketId, Failure, FailureKind, UploadId, VersionId};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request to the shard may take: longer than an election, since giving up leaves orphans.
const META_TIMEOUT: Duration = Duration::from_secs(30);
/// Part rows that are asked for at a time. Those of the largest parts fit into one reply.
const PARTS_AT_A_TIME: u32 = 2;

/// Gives objects of one bucket new DEKs. Each method fails with `Conflict` if its object has changed meanwhile.
pub struct Resealing<'a, P> {
    /// Who reads and writes.
    pub client: &'a Client,
    /// The bucket.
    pub bucket: BucketId,
    /// What is encrypted already is written again too. Objects of SSE-C can't be.
    pub is_for_all: bool,
    /// Awaited after each piece, with its bytes.
    pub pace: P,
}

/// Returns the protection that an envelope has; SSE-S3 without one.
fn protection(envelope: Option<&Envelope>) -> Protection {
    envelope.and_then(|envelope| envelope.kms.as_deref().cloned()).map_or(Protection::Bucket, Protection::Kms)
}

impl<P: Fn(u64) -> F, F: Future<Output = ()>> Resealing<'_, P> {
    /// Seals a version of an object anew; returns whether it was there and needed that.
    pub async fn object(&self, key: &str, version: VersionId) -> Result<bool, Failure> {
        let query = ObjectQuery { bucket: self.bucket, key: key.into(), body: true, version: Some(version) };
        let Reply::Object(view) = self.ask(key, Query::Object(query)).await? else { return Ok(false) };
        let (row, body) = (&view.row, view.body.as_ref().ok_or_else(|| unexpected("Object"))?);
        let (envelope, home) = (body.envelope.as_deref(), row.home_key(key));
        // The version that a link names is sealed anew in its own turn.
        if row.link.is_some() || envelope.is_some_and(|envelope| !self.is_for_all || envelope.customer.is_some()) {
            return Ok(false);
        }
        let old = self.client.key_of(self.bucket, &view, None).await?;
        let new = self.client.new_key(self.bucket, &protection(envelope)).await?;
        let (content, checksum) = match (row.upload, &body.body) {
            (Some(upload), Body::Parts(spans)) => {
                self.parts(home, upload, Some(spans), old.as_ref()).await?;
                // Its DEK opens none of its parts any more.
                if old.is_some() {
                    return Ok(true);
                }
                let envelope = Some(Box::new(new.envelope().clone()));
                (Content { body: Body::Parts(Vec::new()), envelope, compression: None }, None)
            }
            _ => {
                let owner = Owner { version: row.body_id(), ..self.owner(home) };
                let checksum = old.as_ref().zip(row.checksum.as_ref()).map(|(old, checksum)| {
                    let value = new.seal_checksum(old.open_checksum(&checksum.value)?);
                    Ok::<_, Failure>(Checksum { value, ..checksum.clone() })
                });
                let storing = Storing { key: Some(new), compresses: body.compression.is_some() };
                (self.rewrite(key, (&view, &body.body), old, owner, storing).await?, checksum.transpose()?)
            }
        };
        let (bucket, target, old) = (self.bucket, ResealTarget::Object(version), envelope.map(|it| it.key));
        let (request, size_bytes) = (row.request, row.size_bytes);
        self.commit(Reseal { bucket, key: key.into(), target, request, old, size_bytes, content, checksum }).await?;
        Ok(true)
    }

    /// Seals the parts of an open upload anew.
    pub async fn upload(&self, open: &UploadEntry) -> Result<(), Failure> {
        let shared = match open.row.envelope.as_deref() {
            Some(envelope) if !self.is_for_all || envelope.customer.is_some() => return Ok(()),
            Some(envelope) => Some(self.client.open_key(self.bucket, envelope, None).await?),
            None => None,
        };
        self.parts(&open.key, open.upload, None, shared.as_ref()).await
    }

    /// Seals the parts of an upload anew: all, or those that an object has.
    async fn parts(
        &self,
        key: &str,
        upload: UploadId,
        only: Option<&[PartSpan]>,
        shared: Option<&DataKey>,
    ) -> Result<(), Failure> {
        let mut query = PartsQuery { bucket: self.bucket, key: key.into(), upload, from: 0, limit: PARTS_AT_A_TIME };
        loop {
            let Reply::Parts(page) = self.ask(key, Query::Parts(query.clone())).await? else { return Err(changed()) };
            for (number, part) in &page.parts {
                let is_listed = only.is_none_or(|spans| spans.binary_search_by_key(number, |it| it.number).is_ok());
                if is_listed && (self.is_for_all || part.envelope.is_none()) {
                    self.part(key, (upload, *number), part, shared).await?;
                }
            }
            match page.parts.last().filter(|_| page.more) {
                Some((last, _)) => query.from = last.saturating_add(1),
                None => return Ok(()),
            }
        }
    }

    async fn part(
        &self,
        key: &str,
        (upload, number): (UploadId, u16),
        part: &PartRow,
        shared: Option<&DataKey>,
    ) -> Result<(), Failure> {
        let (size_bytes, request, envelope) = (part.size_bytes, part.request, shared.map(DataKey::envelope));
        // The part as an object of its own.
        let etag = Etag { md5: part.md5, parts: None };
        let row = ObjectRow { upload: Some(upload), ..ObjectRow::new(size_bytes, etag, part.modified, request) };
        let body = ObjectBody {
            headers: StoredHeaders { standard: Vec::new(), user: Vec::new() },
            body: Body::Parts(vec![PartSpan { number, size_bytes, checksum: None, md5: None }]),
            envelope: envelope.cloned().map(Box::new),
            compression: None,
        };
        let new = self.client.new_key(self.bucket, &protection(envelope)).await?;
        let storing = Storing { key: Some(new), compresses: part.compression.is_some() };
        let owner = Owner { upload: Some(upload), part: Some(number), ..self.owner(key) };
        let content = self
            .rewrite(key, (&ObjectView { row, body: Some(body) }, &part.body), shared.cloned(), owner, storing)
            .await?;
        let (target, old) = (ResealTarget::Part((upload, number)), part.envelope.as_ref().map(|own| own.key));
        let (bucket, key) = (self.bucket, key.into());
        self.commit(Reseal { bucket, key, target, request, old, size_bytes, content, checksum: None }).await
    }

    fn owner(&self, key: &str) -> Owner {
        Owner { bucket: self.bucket, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None }
    }

    async fn rewrite(
        &self,
        key: &str,
        (view, stored): (&ObjectView, &Body),
        old: Option<DataKey>,
        owner: Owner,
        storing: Storing,
    ) -> Result<Content, Failure> {
        let mut reader = self.client.open(self.bucket, key, view, 0..view.row.size_bytes, old);
        let label = Label { made: Some(view.row.made().0), ..Label::new(storing.key.as_ref(), storing.compresses) };
        let mut writer = self.client.write(owner, Some(view.row.size_bytes), storing);
        (writer.label, writer.pool) = (Some(label), self.client.map().pool_of_body(stored));
        writer.may_narrow = false;
        while let Some(bytes) = reader.next().await.transpose()? {
            writer.write(&bytes).await?;
            (self.pace)(bytes.len() as u64).await;
        }
        self.client.finish_whole(writer).await
    }

    async fn ask(&self, key: &str, query: Query) -> Result<Reply, Failure> {
        self.client.query(self.client.group_of(self.bucket, key), query, Instant::now() + META_TIMEOUT).await
    }

    async fn commit(&self, reseal: Reseal) -> Result<(), Failure> {
        let (group, command) = (self.client.group_of(self.bucket, &reseal.key), JobCommand::Reseal(Box::new(reseal)));
        match self.client.mutate(group, command.into(), None, Instant::now() + META_TIMEOUT).await? {
            Outcome::Changed(0) => Err(changed()),
            Outcome::Changed(_) => Ok(()),
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Err(unexpected("Reseal")),
        }
    }
}

fn changed() -> Failure {
    Failure::new(FailureKind::Conflict, "it has changed, or a disk did not take its new fragment")
}
