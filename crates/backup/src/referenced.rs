//! Finds the data to which a metadata row refers, and which a backup must hold too: stripes, their wrapped data keys
//! (DEKs), and versions of KEKs.

use crate::contents::KekName;
use crate::repository::KekOwner;
use plinth_client::{DataKey, Kek, StripeKey};
use plinth_iam::kms::SecretKey;
use plinth_protocol::backup::archive::RowChange;
use plinth_protocol::iam::DirectoryRow;
use plinth_protocol::iam::secrets::split_version;
use plinth_protocol::keys::destruction::ShredRow;
use plinth_protocol::keys::encryption::{Envelope, KekRing, KekScope};
use plinth_protocol::meta::AccessKeyRow;
use plinth_protocol::object::{Body, ObjectBody, PartRow, UploadRow};
use plinth_protocol::packs::Member;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{BucketId, Failure, FailureKind};
use plinth_state::store::row_keys::{self, registry};
use plinth_state::store::rows;
use plinth_state::{Family, StateError};
use std::collections::BTreeMap;

/// Bytes of the envelopes of uploads that are remembered for their parts.
const SHARED_BYTES_MAX: usize = 64 << 20;

/// What one row names.
#[derive(Default)]
pub(crate) struct Named {
    /// Each with the offset of its first byte in its object or part.
    pub(crate) stripes: Vec<(StripeRef, u64)>,
    /// Present if the one stripe is the original of a member, whose blocks are in a pack.
    pub(crate) member: Option<Box<Member>>,
    /// Absent if the stripes are in clear, are of SSE-C, or are those of a part whose upload has not been seen.
    pub(crate) dek: Option<WrappedDek>,
    /// The KEK without which the row can't be restored, also with SSE-C.
    pub(crate) needs: Option<KekName>,
    /// The buckets whose keys the row's shred has destroyed.
    pub(crate) shredded: Vec<BucketId>,
    pub(crate) keks: Vec<KekName>,
    pub(crate) owner: KekOwner,
}

/// The DEK of the stripes of one row.
pub(crate) struct WrappedDek {
    pub(crate) kek: KekName,
    pub(crate) envelope: Envelope,
    pub(crate) part: Option<u16>,
}

impl WrappedDek {
    /// Returns the DEK; nothing if this is not its KEK.
    pub(crate) fn open(&self, kek: SecretKey) -> Option<DataKey> {
        Kek { version: self.kek.number, key: kek, stored: None }.open(&self.envelope, None).ok()
    }

    /// Returns what opens the stripe at an offset.
    pub(crate) fn at(&self, key: &DataKey, offset: u64) -> StripeKey {
        StripeKey { key: key.clone(), part: self.part, offset }
    }
}

/// Reads rows in their order. A part is sealed with the DEK in the row of its upload or object, which comes before it.
#[derive(Default)]
pub(crate) struct RowReader {
    /// By the name of the DEK.
    shared: BTreeMap<(BucketId, u64), Envelope>,
    shared_bytes: usize,
}

impl RowReader {
    /// Returns what the next row names.
    pub(crate) fn read(&mut self, row: &RowChange) -> Result<Named, Failure> {
        let text = |error| format!("{error}; is this program older than the cluster?");
        self.decode(row).map_err(|error| Failure::new(FailureKind::Corrupt, text(error)))
    }

    fn decode(&mut self, row: &RowChange) -> Result<Named, StateError> {
        let (Some(&family), Some(value)) = (Family::ALL.get(usize::from(row.family)), &row.value) else {
            return Ok(Named::default());
        };
        let bucket = BucketId(row.key.first_chunk().map_or(0, |id| u64::from_be_bytes(*id)));
        match family {
            Family::Bodies => match rows::decode(family, value)? {
                ObjectBody { body: Body::Parts(_), envelope, .. } => self.remember(bucket, envelope),
                ObjectBody { body, envelope, .. } => return Ok(of_body(bucket, &body, envelope.map(|it| *it), None)),
            },
            Family::Uploads => self.remember(bucket, rows::decode::<UploadRow>(family, value)?.envelope),
            Family::Parts => {
                let PartRow { body, envelope, .. } = rows::decode(family, value)?;
                let shared = || self.shared.get(&(bucket, body.stripes().first()?.sealing?.key)).cloned();
                let envelope = envelope.map(|it| *it).or_else(shared);
                return Ok(of_body(bucket, &body, envelope, row_keys::parse_part_number(&row.key).ok()));
            }
            Family::Registry => return of_registry(&row.key, value),
            _ => {}
        }
        Ok(Named::default())
    }

    fn remember(&mut self, bucket: BucketId, envelope: Option<Box<Envelope>>) {
        let Some(envelope) = envelope.filter(|_| self.shared_bytes < SHARED_BYTES_MAX) else { return };
        let bytes = |envelope: &Envelope| {
            let choice = envelope.kms.as_ref().map(|kms| size_of_val(&**kms) + kms.key_id.len() + kms.context.len());
            2 * size_of::<Envelope>() + choice.unwrap_or(0)
        };
        self.shared_bytes += bytes(&envelope);
        self.shared_bytes -= self.shared.insert((bucket, envelope.key), *envelope).as_ref().map_or(0, bytes);
    }
}

fn of_body(bucket: BucketId, body: &Body, envelope: Option<Envelope>, part: Option<u16>) -> Named {
    let (mut stripes, mut offset) = (Vec::new(), 0u64);
    for stripe in body.stored_stripes() {
        stripes.push((stripe.clone(), offset));
        offset = offset.saturating_add(stripe.payload_bytes);
    }
    let needs = envelope.as_ref().map(|it| KekName { scope: KekScope::Bucket(bucket), number: it.kek });
    let dek = envelope.filter(|envelope| envelope.customer.is_none()).map(|envelope| WrappedDek {
        kek: KekName { scope: KekScope::Bucket(bucket), number: envelope.kek },
        envelope,
        part,
    });
    Named { stripes, member: body.member().cloned().map(Box::new), dek, needs, ..Named::default() }
}

fn of_registry(key: &[u8], value: &[u8]) -> Result<Named, StateError> {
    let (family, mut named, mut secrets) = (Family::Registry, Named::default(), Vec::new());
    match key.first().copied() {
        Some(registry::KEK_RING) => {
            let KekRing { scope, versions, condemned, account, bucket, .. } = rows::decode(family, value)?;
            named.owner = KekOwner { account, bucket };
            let numbers = versions.iter().map(|version| version.number).filter(|number| Some(*number) >= condemned);
            named.keks = numbers.map(|number| KekName { scope, number }).collect();
        }
        Some(registry::SHRED) => {
            let ShredRow { buckets, .. } = rows::decode(family, value)?;
            named.shredded = buckets.iter().filter(|of| !of.keys.is_empty()).map(|of| of.bucket).collect();
        }
        Some(registry::DIRECTORY_ROW) => {
            secrets = rows::decode::<DirectoryRow>(family, value)?.entity.map(|it| it.secrets()).unwrap_or_default();
        }
        Some(registry::ACCESS_KEY) => secrets.push(rows::decode::<AccessKeyRow>(family, value)?.wrapped_secret),
        _ => {}
    }
    // No ring has version 0.
    if secrets.iter().any(|secret| split_version(secret).0 == 0) {
        named.keks.push(KekName { scope: KekScope::Secrets, number: 0 });
    }
    Ok(named)
}
