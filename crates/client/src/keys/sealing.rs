//! Encryption of object data with data keys (DEKs): creating, wrapping and deriving keys, and sealing (encrypting) and
//! opening (decrypting) blocks.
//!
//! A block is sealed by AES-256-GCM under a random nonce. Its associated data name its position, so that it opens at no
//! other position:
//!
//! | offset | bytes | content                                                                                  |
//! |--------|-------|------------------------------------------------------------------------------------------|
//! | 0      | 1     | algorithm: 1                                                                             |
//! | 1      | 1     | what it is: 1 a frame, 2 the bytes in a row, 3 a checksum                                |
//! | 2      | 8     | the DEK's name                                                                           |
//! | 10     | 2     | the number of its part; 0 if it is of none                                               |
//! | 12     | 16    | of a frame: the id of the write                                                          |
//! | 28     | 8     | of a frame: the offset of its first byte among the stored bytes of its object or part    |
//!
//! Integers are little-endian. No stripe, bucket or cluster is named, so blocks can be moved without a key.
//!
//! Other keys are derived by HMAC-SHA-256 over a label and fields, each after its length in 4 bytes:
//!
//! | key                        | HMAC key       | label          | fields           |
//! |----------------------------|----------------|----------------|------------------|
//! | wraps the DEK of SSE-KMS   | the KEK        | `kms`          | key id, context  |
//! | seals the blocks of SSE-C  | the customer's | `blocks`       | the DEK          |
//! | recognises the customer's  | the customer's | `check`        | salt             |
//! | makes ETags                | the blocks'    | `etag`         | MD5              |
//! | makes keyed digests        | the blocks'    | `digest`       |                  |
//!
//! From feature level 20 on, a gateway may use a keyed digest in place of that MD5 (`gateway/src/hashing/keyed.rs`).

use super::cipher::{Cipher, Kernel, Seal};
use aws_lc_rs::{constant_time, hmac};
use bytes::Bytes;
use plinth_iam::kms::SecretKey;
use plinth_iam::secret::draw;
use plinth_protocol::frame::SEAL_BYTES;
use plinth_protocol::keys::encryption::{ALGORITHM_AES_256_GCM, Envelope, KEY_BYTES, KekVersion, KmsChoice};
use plinth_protocol::object::SealedBytes;
use plinth_protocol::stripe::Sealing;
use plinth_protocol::{Failure, FailureKind};
use std::sync::Arc;
use zeroize::Zeroizing;

/// Bytes of the salt in an envelope of SSE-C, and of the MAC after it.
const SALT_BYTES: usize = 16;

/// The key that a customer sends with each request of SSE-C. Any 32 bytes are one.
#[derive(Clone)]
pub struct CustomerKey(Zeroizing<[u8; KEY_BYTES]>);

impl CustomerKey {
    /// Takes a key; none unless it has 32 bytes.
    pub fn new(bytes: &[u8]) -> Option<Self> {
        Some(CustomerKey(Zeroizing::new(bytes.try_into().ok()?)))
    }

    /// Returns whether an envelope was made with this key.
    pub fn fits(&self, envelope: &Envelope) -> bool {
        let Some(check) = &envelope.customer else { return false };
        constant_time::verify_slices_are_equal(check, &self.check(&check[..SALT_BYTES])).is_ok()
    }

    fn check(&self, salt: &[u8]) -> [u8; 2 * SALT_BYTES] {
        let mut check = [0; 2 * SALT_BYTES];
        check[..SALT_BYTES].copy_from_slice(salt);
        check[SALT_BYTES..].copy_from_slice(&mac(&*self.0, "check", &[salt]).as_ref()[..SALT_BYTES]);
        check
    }
}

/// How a new object is encrypted.
#[derive(Clone)]
pub enum Protection {
    /// SSE-S3.
    Bucket,
    /// SSE-KMS.
    Kms(KmsChoice),
    /// SSE-C.
    Customer(CustomerKey),
}

fn mac(key: &[u8], label: &str, fields: &[&[u8]]) -> hmac::Tag {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    for field in [label.as_bytes()].iter().chain(fields) {
        context.update(&(field.len() as u32).to_le_bytes());
        context.update(field);
    }
    context.sign()
}

fn derive(key: &[u8], label: &str, fields: &[&[u8]]) -> SecretKey {
    SecretKey::new(mac(key, label, fields).as_ref()).expect("a MAC is as good as random")
}

/// One version of a KEK.
pub struct Kek {
    /// Its number.
    pub version: u32,
    /// The key itself.
    pub key: SecretKey,
    /// As the KMS has wrapped it. Fragments repeat that, so that the disks and the KMS are enough for a rescue.
    pub stored: Option<Arc<KekVersion>>,
}

impl Kek {
    fn with_key_for<T>(&self, kms: Option<&KmsChoice>, work: impl FnOnce(&SecretKey) -> T) -> T {
        match kms {
            None => work(&self.key),
            Some(kms) => work(&derive(self.key.expose(), "kms", &[kms.key_id.as_bytes(), kms.context.as_bytes()])),
        }
    }

    fn unwrap_dek(&self, envelope: &Envelope) -> Result<SecretKey, Failure> {
        let dek = self.with_key_for(envelope.kms.as_deref(), |kek| kek.unwrap_key(&envelope.wrapped));
        dek.map_err(|error| Failure::new(FailureKind::Corrupt, format!("the object's DEK: {error}")))
    }

    /// Returns an envelope of `old` with the same DEK under this version, for this choice of SSE-KMS.
    pub fn rewrap(&self, old: &Kek, envelope: &Envelope, kms: Option<Box<KmsChoice>>) -> Result<Envelope, Failure> {
        let dek = old.unwrap_dek(envelope)?;
        let wrapped = self.with_key_for(kms.as_deref(), |kek| kek.wrap(&dek));
        Ok(Envelope { kek: self.version, wrapped, kms, ..*envelope })
    }

    /// Draws a DEK, which is given this name.
    pub fn new_key(&self, name: u64, protection: &Protection) -> DataKey {
        let (kms, customer) = match protection {
            Protection::Bucket => (None, None),
            Protection::Kms(kms) => (Some(Box::new(kms.clone())), None),
            Protection::Customer(customer) => (None, Some(customer)),
        };
        let dek = SecretKey::draw();
        let envelope = Envelope {
            kek: self.version,
            wrapped: self.with_key_for(kms.as_deref(), |kek| kek.wrap(&dek)),
            key: name,
            hides_digests: kms.is_some() || customer.is_some(),
            kms,
            customer: customer.map(|customer| customer.check(&draw::<SALT_BYTES>())),
        };
        DataKey::new(self, envelope, dek, customer)
    }

    /// Opens an envelope of this version. Fails with `Invalid` if it needs a customer's key and this is not it.
    pub fn open(&self, envelope: &Envelope, customer: Option<&CustomerKey>) -> Result<DataKey, Failure> {
        let customer = customer.filter(|_| envelope.customer.is_some());
        if envelope.customer.is_some() && !customer.is_some_and(|customer| customer.fits(envelope)) {
            return Err(Failure::new(FailureKind::Invalid, "the object is encrypted with a key of its customer"));
        }
        Ok(DataKey::new(self, envelope.clone(), self.unwrap_dek(envelope)?, customer))
    }
}

/// What a block is.
#[derive(Clone, Copy)]
enum Kind {
    Frame = 1,
    Row = 2,
    Checksum = 3,
}

/// Where a frame belongs.
#[derive(Clone, Copy)]
pub(crate) struct FramePlace {
    pub(crate) sealing: Sealing,
    pub(crate) part: Option<u16>,
    pub(crate) offset: u64,
}

/// The key of an object's blocks, with its envelope. Clones are cheap; the last one wipes it.
#[derive(Clone)]
pub struct DataKey(Arc<Keys>);

struct Keys {
    envelope: Envelope,
    kek: Option<Arc<KekVersion>>,
    blocks: Cipher,
    /// For parts that have envelopes of their own.
    customer: Option<CustomerKey>,
}

fn not_authentic() -> Failure {
    Failure::new(FailureKind::Corrupt, "a sealed block does not open: it was changed, or belongs elsewhere")
}

impl DataKey {
    fn new(kek: &Kek, envelope: Envelope, dek: SecretKey, customer: Option<&CustomerKey>) -> Self {
        let blocks = match customer {
            Some(customer) => derive(&*customer.0, "blocks", &[dek.expose()]),
            None => dek,
        };
        let (blocks, customer) = (Cipher::new(blocks), customer.cloned());
        DataKey(Arc::new(Keys { envelope, kek: kek.stored.clone(), blocks, customer }))
    }

    /// Returns what a row keeps of it.
    pub fn envelope(&self) -> &Envelope {
        &self.0.envelope
    }

    /// Returns its KEK as the KMS has wrapped it.
    pub(crate) fn kek(&self) -> Option<&KekVersion> {
        self.0.kek.as_deref()
    }

    /// Returns the customer's key that it was made or opened with.
    pub fn customer(&self) -> Option<&CustomerKey> {
        self.0.customer.as_ref()
    }

    /// Returns how the stripes of one write name it.
    pub(crate) fn sealing(&self, id: u128) -> Sealing {
        Sealing { algorithm: ALGORITHM_AES_256_GCM, key: self.0.envelope.key, id }
    }

    fn associated(&self, kind: Kind, part: Option<u16>, id: u128, offset: u64) -> [u8; 36] {
        let mut data = [0; 36];
        data[..2].copy_from_slice(&[ALGORITHM_AES_256_GCM, kind as u8]);
        data[2..10].copy_from_slice(&self.0.envelope.key.to_le_bytes());
        data[10..12].copy_from_slice(&part.unwrap_or(0).to_le_bytes());
        data[12..28].copy_from_slice(&id.to_le_bytes());
        data[28..].copy_from_slice(&offset.to_le_bytes());
        data
    }

    fn seal(&self, associated: [u8; 36], bytes: &mut [u8]) -> Seal {
        self.0.blocks.seal(Kernel::for_block(bytes.len()), &associated, bytes)
    }

    fn open(&self, associated: [u8; 36], bytes: &[u8], seal: &[u8], out: &mut [u8]) -> Result<(), Failure> {
        self.0.blocks.open(Kernel::for_block(bytes.len()), &associated, bytes, seal, out).ok_or_else(not_authentic)
    }

    /// Encrypts the payload of a frame where it stands; returns nonce and tag.
    pub(crate) fn seal_frame(&self, place: FramePlace, payload: &mut [u8]) -> [u8; SEAL_BYTES] {
        self.seal(self.associated(Kind::Frame, place.part, place.sealing.id, place.offset), payload)
    }

    /// Decrypts the payload of a frame into `out`, which is as long.
    pub(crate) fn open_frame(
        &self,
        place: FramePlace,
        payload: &[u8],
        seal: &[u8],
        out: &mut [u8],
    ) -> Result<(), Failure> {
        if place.sealing != self.sealing(place.sealing.id) {
            return Err(not_authentic());
        }
        self.open(self.associated(Kind::Frame, place.part, place.sealing.id, place.offset), payload, seal, out)
    }

    fn seal_small(&self, kind: Kind, part: Option<u16>, mut bytes: Vec<u8>) -> Bytes {
        let seal = self.seal(self.associated(kind, part, 0, 0), &mut bytes);
        bytes.extend_from_slice(&seal);
        bytes.into()
    }

    fn open_small(&self, kind: Kind, part: Option<u16>, block: &[u8]) -> Result<Bytes, Failure> {
        let (bytes, seal) = block.split_last_chunk::<SEAL_BYTES>().ok_or_else(not_authentic)?;
        let mut out = vec![0; bytes.len()];
        self.open(self.associated(kind, part, 0, 0), bytes, seal, &mut out)?;
        Ok(out.into())
    }

    /// Seals the bytes of an object or part that stand in its row.
    pub(crate) fn seal_row(&self, part: Option<u16>, bytes: Vec<u8>) -> SealedBytes {
        SealedBytes { key: self.0.envelope.key, block: self.seal_small(Kind::Row, part, bytes) }
    }

    /// Opens the bytes that stand in the row of an object or part. Fails with `Corrupt`.
    pub fn open_row(&self, part: Option<u16>, sealed: &SealedBytes) -> Result<Bytes, Failure> {
        self.open_small(Kind::Row, part, &sealed.block)
    }

    /// Returns what a row keeps in the place of an MD5: the MD5 itself, unless the envelope hides digests. A part that is
    /// uploaded twice gets the same one.
    pub fn etag(&self, md5: [u8; 16]) -> [u8; 16] {
        if !self.0.envelope.hides_digests {
            return md5;
        }
        *mac(self.0.blocks.key.expose(), "etag", &[&md5]).as_ref().first_chunk().expect("SHA-256 is longer")
    }

    /// Returns the key of a digest that may take the place of the MD5 in [`DataKey::etag`], if the envelope hides digests.
    pub fn digest_key(&self) -> Option<SecretKey> {
        self.0.envelope.hides_digests.then(|| derive(self.0.blocks.key.expose(), "digest", &[]))
    }

    /// Returns what a row keeps of a checksum's value: the value itself, unless the envelope hides digests.
    pub fn seal_checksum(&self, value: Bytes) -> Bytes {
        if self.0.envelope.hides_digests { self.seal_small(Kind::Checksum, None, value.into()) } else { value }
    }

    /// Returns the value of a checksum that a row keeps. Fails with `Corrupt`.
    pub fn open_checksum(&self, kept: &Bytes) -> Result<Bytes, Failure> {
        if self.0.envelope.hides_digests { self.open_small(Kind::Checksum, None, kept) } else { Ok(kept.clone()) }
    }
}
