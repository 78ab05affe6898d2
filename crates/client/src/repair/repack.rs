//! Repacks one object or part: rewrites it through the ordinary writer, with the erasure code that new stripes get.
//!
//! Sealed blocks are copied unchanged. That needs no key, which matters because the cluster does not have the keys of
//! SSE-C.

use crate::client::{Client, unexpected};
use crate::config::piece_frames;
use crate::geometry::pieces;
use crate::read::check_stripe;
use crate::read::fetch::Rows;
use crate::read::opening::blocks;
use crate::rewrites::Permit;
use crate::write::send::Label;
use crate::write::{ObjectWriter, Storing};
use plinth_protocol::bucket::lifecycle::Transition;
use plinth_protocol::frame::FRAME_PAYLOAD_BYTES;
use plinth_protocol::meta::{JobCommand, ObjectView, Outcome, Repack, StripesRow};
use plinth_protocol::object::{Body, Content, Etag, ObjectBody, ObjectRow, StoredHeaders};
use plinth_protocol::stripe::{Owner, Sealing, StripeRef};
use plinth_protocol::{Failure, FailureKind, GroupId, HybridTime, RequestId};
use std::time::Duration;
use tokio::time::Instant;

/// How long the commit may take: longer than an election, since giving up leaves orphans.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns stripes as an object that can be read.
fn as_object(stripes: &[StripeRef], size_bytes: u64) -> ObjectView {
    let etag = Etag { md5: [0; 16], parts: None };
    let row = ObjectRow::new(size_bytes, etag, HybridTime(0), RequestId(0));
    let headers = StoredHeaders { standard: Vec::new(), user: Vec::new() };
    ObjectView { row, body: Some(ObjectBody::new(headers, Body::Stripes(stripes.to_vec()).into())) }
}

impl Client {
    /// Writes the bytes of a row anew, and has the row refer to them. `row` has all of its stripes.
    ///
    /// Fails with `Conflict` where the row has changed meanwhile, or would lose redundancy.
    pub async fn repack(&self, permit: Permit<'_>, row: &StripesRow) -> Result<(), Failure> {
        let outcome = self.rewrite_stripes(&permit, (row.owner(), &row.stripes), None).await;
        permit.conclude(outcome)
    }

    /// As [`Client::repack`], which may be part of a transition.
    pub(super) async fn rewrite_stripes(
        &self,
        permit: &Permit<'_>,
        (owner, stripes): (Owner, &[StripeRef]),
        transition: Option<&Transition>,
    ) -> Result<(), Failure> {
        let size_bytes = stripes.iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add);
        let mut writer = self.write(owner.clone(), Some(size_bytes), Storing::default());
        writer.keep_out_of_row();
        permit.direct(&mut writer);
        writer.label = self.label_of(stripes).await;
        match stripes.first().and_then(|stripe| stripe.sealing) {
            Some(sealing) => self.move_blocks(stripes, sealing, &mut writer, permit).await?,
            None => {
                let mut reader =
                    self.open(owner.bucket, &owner.key, &as_object(stripes, size_bytes), 0..size_bytes, None);
                while let Some(bytes) = reader.next().await.transpose()? {
                    writer.write(&bytes).await?;
                    permit.pace(bytes.len() as u64).await;
                }
            }
        }
        self.commit_rewrite(permit.group(), (owner, stripes), writer, transition).await
    }

    /// Finishes a write of the bytes that some stripes have, and has the owner's row refer to the new stripes.
    pub(crate) async fn commit_rewrite(
        &self,
        group: GroupId,
        (owner, stripes): (Owner, &[StripeRef]),
        writer: ObjectWriter,
        transition: Option<&Transition>,
    ) -> Result<(), Failure> {
        let size_bytes = stripes.iter().map(StripeRef::object_bytes).fold(0, u64::saturating_add);
        let body = self.finish_whole(writer).await?.body;
        let old = stripes.iter().map(|stripe| stripe.stripe).collect();
        let command =
            JobCommand::Repack(Repack { owner, old, size_bytes, body, transition: transition.cloned().map(Box::new) });
        match self.mutate(group, command.into(), None, Instant::now() + COMMIT_TIMEOUT).await? {
            Outcome::Changed(0) => {
                Err(Failure::new(FailureKind::Conflict, "it has changed, or a disk did not take its new fragment"))
            }
            Outcome::Changed(_) => Ok(()),
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Err(unexpected("Repack")),
        }
    }

    /// Returns the label and the time that the fragments of the last stripe have. One that was rebuilt has the time of its
    /// repair, and may have no label.
    pub(crate) async fn label_of(&self, stripes: &[StripeRef]) -> Option<Label> {
        let (view, stripe, mut label) = (self.view(), stripes.last()?, Label::default());
        for index in stripe.indexes().filter(|index| !stripe.is_missing(*index)) {
            let Some(place) = view.fragment_location(stripe, index).filter(|place| place.readable) else { continue };
            let Ok(Some(header)) = self.fragment_header(place, stripe.fragment(index)).await else { continue };
            label.made = Some(label.made.map_or(header.made, |made| made.min(header.made)));
            if header.envelope.is_some() || header.is_compressed {
                // It is one of the write itself, so no other is older.
                return Some(Label {
                    envelope: header.envelope,
                    kek: header.kek,
                    is_compressed: header.is_compressed,
                    ..label
                });
            }
        }
        Some(label)
    }

    async fn move_blocks(
        &self,
        stripes: &[StripeRef],
        sealing: Sealing,
        writer: &mut ObjectWriter,
        permit: &Permit<'_>,
    ) -> Result<(), Failure> {
        stripes.iter().try_for_each(check_stripe)?;
        for run in stripes.split_inclusive(|stripe| !stripe.payload_bytes.is_multiple_of(FRAME_PAYLOAD_BYTES as u64)) {
            let mut left: u64 = run.iter().map(|stripe| stripe.payload_bytes).sum();
            for stripe in run {
                for piece in pieces(stripe, 0..stripe.payload_bytes, piece_frames(self.view().class_of(stripe))) {
                    let rows = Rows::new(stripe, piece.index, piece.first, piece.count);
                    let frames = self.fetch_in_turn(rows).await?;
                    for block in blocks(rows, &frames) {
                        writer.write_sealed(sealing, block, left).await?;
                        left -= block.0.len() as u64;
                    }
                    permit.pace(piece.wanted.len() as u64).await;
                }
            }
        }
        Ok(())
    }

    /// Finishes a write whose stripes are to replace others. The caller must send their commit next.
    pub(crate) async fn finish_whole(&self, writer: ObjectWriter) -> Result<Content, Failure> {
        let attempts = writer.attempts.clone();
        let mut content = writer.finish().await?;
        if let Body::Stripes(stripes) = &mut content.body {
            for stripe in stripes {
                self.make_whole(stripe).await;
            }
        }
        attempts.iter().for_each(|attempts| attempts.hand_over(&content.body));
        Ok(content)
    }

    /// Tries to write the fragment that a write has not waited for. The shard takes only whole stripes, and deletes others.
    async fn make_whole(&self, stripe: &mut StripeRef) {
        let view = self.view();
        for index in stripe.indexes() {
            let Some(location) = view.fragment_location(stripe, index).filter(|_| stripe.is_missing(index)) else {
                continue;
            };
            // The put that the writer gave up may have arrived after all.
            if self.mend_fragment(stripe, index).await.is_ok()
                || self.has_fragment(location, stripe.fragment(index)).await.unwrap_or(false)
            {
                stripe.missing = stripe.missing.map(|bits| bits & !(1 << index)).filter(|bits| *bits != 0);
            }
        }
    }
}
