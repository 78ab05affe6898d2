//! Re-encrypts an object or an open upload under new data keys (DEKs), because it is stored in clear or its DEK has
//! leaked.
//!
//! Each part gets its own DEK in its own commit, so an object of any size stays readable throughout.

use crate::client::{Client, unexpected};
use crate::keys::sealing::{DataKey, Protection};
use crate::rewrites::{Permit, Rewriter, stored_bytes_of};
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
pub struct Resealing<'a> {
    /// It admits each object and part. Resealing waits for that, and repeats what fails, since a second try of its
    /// step would seal the earlier objects and parts again.
    pub rewriter: &'a Rewriter<'a>,
    /// The bucket.
    pub bucket: BucketId,
    /// What is encrypted already is written again too. Objects of SSE-C can't be.
    pub is_for_all: bool,
}

/// Returns the protection that an envelope has; SSE-S3 without one.
fn protection(envelope: Option<&Envelope>) -> Protection {
    envelope.and_then(|envelope| envelope.kms.as_deref().cloned()).map_or(Protection::Bucket, Protection::Kms)
}

impl Resealing<'_> {
    /// Seals a version of an object anew; returns whether it was there and needed that.
    pub async fn object(&self, key: &str, version: VersionId) -> Result<bool, Failure> {
        let query = ObjectQuery { bucket: self.bucket, key: key.into(), body: true, version: Some(version) };
        loop {
            let Reply::Object(view) = self.ask(key, Query::Object(query.clone())).await? else { return Ok(false) };
            let body = view.body.as_ref().ok_or_else(|| unexpected("Object"))?;
            let is_left = |envelope: &Envelope| !self.is_for_all || envelope.customer.is_some();
            // The version that a link names is sealed anew in its own turn.
            if view.row.link.is_some() || body.envelope.as_deref().is_some_and(is_left) {
                return Ok(false);
            }
            if let Some(permit) = self.admit(key, &body.body).await {
                let outcome = self.body((key, version), (&view, body), &permit).await;
                if self.rewriter.is_done_or_pause(permit.conclude(outcome)).await? {
                    return Ok(true);
                }
            }
        }
    }

    /// Returns the permit to rewrite a body, or nothing after a wait.
    async fn admit(&self, key: &str, body: &Body) -> Option<Permit<'_>> {
        let client = self.client();
        let pool = client.map().pool_of_body(body).unwrap_or_default();
        self.rewriter
            .admit_or_pause(client.group_of(self.bucket, key), pool, stored_bytes_of(body.stored_stripes()))
            .await
    }

    fn client(&self) -> &Client {
        self.rewriter.client()
    }

    async fn body(
        &self,
        (key, version): (&str, VersionId),
        (view, body): (&ObjectView, &ObjectBody),
        permit: &Permit<'_>,
    ) -> Result<(), Failure> {
        let row = &view.row;
        let envelope = body.envelope.as_deref();
        let home = row.home_key(key);
        let old = self.client().key_of(self.bucket, view, None).await?;
        let new = self.client().new_key(self.bucket, &protection(envelope)).await?;
        let (content, checksum) = match (row.upload, &body.body) {
            (Some(upload), Body::Parts(spans)) => {
                self.parts(home, upload, Some(spans), old.as_ref()).await?;
                // Its DEK opens none of its parts any more.
                if old.is_some() {
                    return Ok(());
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
                (self.rewrite(key, (view, permit), old, owner, storing).await?, checksum.transpose()?)
            }
        };
        let (bucket, target, old) = (self.bucket, ResealTarget::Object(version), envelope.map(|it| it.key));
        let (request, size_bytes) = (row.request, row.size_bytes);
        self.commit(Reseal { bucket, key: key.into(), target, request, old, size_bytes, content, checksum }).await
    }

    /// Seals the parts of an open upload anew.
    pub async fn upload(&self, open: &UploadEntry) -> Result<(), Failure> {
        let shared = match open.row.envelope.as_deref() {
            Some(envelope) if !self.is_for_all || envelope.customer.is_some() => return Ok(()),
            Some(envelope) => Some(self.client().open_key(self.bucket, envelope, None).await?),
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
        'pages: loop {
            let Reply::Parts(page) = self.ask(key, Query::Parts(query.clone())).await? else { return Err(changed()) };
            for (number, part) in &page.parts {
                let is_listed = only.is_none_or(|spans| spans.binary_search_by_key(number, |it| it.number).is_ok());
                if is_listed && (self.is_for_all || part.envelope.is_none()) {
                    let Some(permit) = self.admit(key, &part.body).await else { continue 'pages };
                    let outcome = self.part(key, (upload, *number), (part, &permit), shared).await;
                    if !self.rewriter.is_done_or_pause(permit.conclude(outcome)).await? {
                        continue 'pages;
                    }
                }
                query.from = number.saturating_add(1);
            }
            if !page.more || page.parts.is_empty() {
                return Ok(());
            }
        }
    }

    async fn part(
        &self,
        key: &str,
        (upload, number): (UploadId, u16),
        (part, permit): (&PartRow, &Permit<'_>),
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
        let new = self.client().new_key(self.bucket, &protection(envelope)).await?;
        let storing = Storing { key: Some(new), compresses: part.compression.is_some() };
        let owner = Owner { upload: Some(upload), part: Some(number), ..self.owner(key) };
        let content =
            self.rewrite(key, (&ObjectView { row, body: Some(body) }, permit), shared.cloned(), owner, storing).await?;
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
        (view, permit): (&ObjectView, &Permit<'_>),
        old: Option<DataKey>,
        owner: Owner,
        storing: Storing,
    ) -> Result<Content, Failure> {
        let mut reader = self.client().open(self.bucket, key, view, 0..view.row.size_bytes, old);
        let label = Label { made: Some(view.row.made().0), ..Label::new(storing.key.as_ref(), storing.compresses) };
        let mut writer = self.client().write(owner, Some(view.row.size_bytes), storing);
        writer.label = Some(label);
        permit.direct(&mut writer);
        while let Some(bytes) = reader.next().await.transpose()? {
            writer.write(&bytes).await?;
            permit.pace(bytes.len() as u64).await;
        }
        self.client().finish_whole(writer).await
    }

    async fn ask(&self, key: &str, query: Query) -> Result<Reply, Failure> {
        self.client().query(self.client().group_of(self.bucket, key), query, Instant::now() + META_TIMEOUT).await
    }

    async fn commit(&self, reseal: Reseal) -> Result<(), Failure> {
        let (group, command) = (self.client().group_of(self.bucket, &reseal.key), JobCommand::Reseal(Box::new(reseal)));
        match self.client().mutate(group, command.into(), None, Instant::now() + META_TIMEOUT).await? {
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
