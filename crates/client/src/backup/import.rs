//! Writes an object's bytes in the form in which another cluster stored them, for a restore.
//!
//! Sealed blocks and compressed chunks pass through the ordinary writer unchanged, as in a repack. Nothing is
//! decrypted.

use crate::bucket::saga;
use crate::client::Client;
use crate::keys::sealing::DataKey;
use crate::write::send::Label;
use crate::write::{ObjectWriter, Storing};
use plinth_protocol::frame::{FRAME_PAYLOAD_BYTES, SEAL_BYTES};
use plinth_protocol::meta::{CreateBucket, Outcome};
use plinth_protocol::object::Body;
use plinth_protocol::stripe::{Owner, Sealing, StripeRef};
use plinth_protocol::{Failure, FailureKind};
use std::collections::VecDeque;

/// Takes the payloads of the stripes of one object or part, and makes new stripes of them.
pub struct StoredWriter {
    pub(crate) writer: ObjectWriter,
    /// Of each stripe that is yet to come: its seals, its bytes, and those up to the end of the next block that is not full.
    coming: VecDeque<(Option<Sealing>, u64, u64)>,
}

fn corrupt(text: &str) -> Failure {
    Failure::new(FailureKind::Corrupt, text)
}

impl Client {
    /// Starts an object or part that has had these stripes. `key` only labels the fragments for a scan of the disks.
    pub fn write_stored(
        &self,
        owner: Owner,
        stripes: &[StripeRef],
        key: Option<&DataKey>,
        is_compressed: bool,
    ) -> Result<StoredWriter, Failure> {
        let (mut coming, mut run_bytes, mut all_bytes) = (VecDeque::new(), 0, 0);
        for stripe in stripes.iter().rev() {
            if stripe.check().is_err() || stripe.pack_offset.is_some() || stripe.plain_bytes.is_some() {
                return Err(corrupt("a row names a stripe that no writer makes"));
            }
            let is_full = stripe.payload_bytes.is_multiple_of(FRAME_PAYLOAD_BYTES as u64);
            run_bytes = stripe.payload_bytes + if is_full { run_bytes } else { 0 };
            all_bytes += stripe.payload_bytes;
            coming.push_front((stripe.sealing, stripe.payload_bytes, run_bytes));
        }
        let mut writer = self.write(owner, Some(all_bytes), Storing::default());
        writer.keep_out_of_row();
        writer.label = Some(Label::new(key, is_compressed));
        Ok(StoredWriter { writer, coming })
    }

    /// As [`Client::create_bucket`], under an id that the caller has chosen. Refused as `AlreadyExists` if that was used.
    pub async fn create_bucket_as(&self, create: CreateBucket) -> Result<Outcome, Failure> {
        saga::create(&self.groups(), create).await
    }
}

impl StoredWriter {
    /// Has the bytes go to the pool of a storage class, or to that of `STANDARD` if the cluster does not offer it.
    pub fn store_as(&mut self, class: plinth_protocol::object::class::StorageClass) {
        self.writer.store_as(class);
    }

    /// Takes the payload of the next stripe: its blocks in order, each followed by its seal if the stripe is sealed.
    pub async fn write(&mut self, payload: &[u8]) -> Result<(), Failure> {
        let (sealing, bytes, mut run_bytes) = self.coming.pop_front().ok_or_else(|| corrupt("a stripe too many"))?;
        let seals = sealing.map_or(0, |_| bytes.div_ceil(FRAME_PAYLOAD_BYTES as u64));
        if payload.len() as u64 != bytes + seals * SEAL_BYTES as u64 {
            return Err(corrupt("a stripe is not as long as its row says"));
        }
        let Some(sealing) = sealing else { return self.writer.write(payload).await };
        for sealed in payload.chunks(FRAME_PAYLOAD_BYTES + SEAL_BYTES) {
            let (block, seal) = sealed.split_last_chunk().expect("the length was checked");
            self.writer.write_sealed(sealing, (block, *seal), run_bytes).await?;
            run_bytes -= block.len() as u64;
        }
        Ok(())
    }

    /// Makes the rest durable; returns where the bytes are.
    pub async fn finish(self) -> Result<Body, Failure> {
        if !self.coming.is_empty() {
            return Err(corrupt("a stripe is missing"));
        }
        Ok(self.writer.finish().await?.body)
    }
}
