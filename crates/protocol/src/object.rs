//! The metadata rows of objects, multipart uploads, parts and buckets.

pub mod checksum;
pub mod class;
pub mod lock;
pub mod versions;

use crate::bucket::{BucketRules, DocumentKind};
use crate::frame::SEAL_BYTES;
use crate::iam::Acl;
use crate::ids::{BucketId, HybridTime, RequestId, UploadId, VersionId};
use crate::keys::encryption::{Encryption, Envelope};
use crate::packs::Member;
use crate::record;
use crate::stripe::StripeRef;
use crate::{choice, numbered, wire};
use bytes::Bytes;
use class::StorageClass;
use lock::ObjectLock;
use std::fmt;

/// Longest key in bytes (S3).
pub const KEY_BYTES_MAX: usize = 1024;
/// Largest part number (S3).
pub const PART_NUMBER_MAX: u16 = 10_000;
/// Default of `inline_bytes_max`: up to here the bytes live in the metadata row.
pub const INLINE_BYTES_MAX: usize = 4096;
/// Most bytes of an object that may stand in its row, whatever the default.
pub const INLINE_ROW_BYTES_MAX: usize = 64 << 10;
/// Bytes of an object that are compressed together, and so the smallest unit that a read decompresses.
pub const COMPRESSED_CHUNK_BYTES: usize = 128 << 10;
/// Largest object in bytes (S3: 10,000 parts of 5 GiB).
pub const OBJECT_BYTES_MAX: u64 = PART_NUMBER_MAX as u64 * (5 << 30);
/// Most grants of an ACL (S3).
pub const ACL_GRANTS_MAX: usize = 100;
/// Largest encoded ACL of an object, in bytes.
pub const ACL_BYTES_MAX: usize = 8 << 10;
/// Longest name of an upload's initiator, in bytes.
pub const INITIATOR_BYTES_MAX: usize = 2048;
/// Most tags of an object (S3).
pub const OBJECT_TAGS_MAX: usize = 10;
/// Most bytes of one tag: 128 and 256 characters (S3).
pub const TAG_BYTES_MAX: usize = 4 * (128 + 256);

/// Tags as key and value; no key stands twice.
pub type Tags = Vec<(String, String)>;

record! {
    /// An object's ETag: an MD5, and for multipart objects the number of parts.
    pub struct Etag {
        1 => md5: [u8; 16],
        2 => parts: Option<u16>,
    }
}

impl fmt::Display for Etag {
    /// Writes the tag without quotes, `-N` after it for multipart objects.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.md5))?;
        match self.parts {
            Some(parts) => write!(f, "-{parts}"),
            None => Ok(()),
        }
    }
}

numbered! {
    /// The checksum algorithms of S3.
    pub enum ChecksumAlgorithm {
        /// CRC-32, IEEE polynomial.
        Crc32 = 1,
        /// CRC-32C, Castagnoli polynomial.
        Crc32c = 2,
        /// CRC-64/NVME.
        Crc64Nvme = 3,
        /// SHA-1.
        Sha1 = 4,
        /// SHA-256.
        Sha256 = 5,
        Sha512 = 6,
        Md5 = 7,
    }
}

numbered! {
    /// The input over which the checksum of a multipart object is computed.
    pub enum ChecksumKind {
        /// Over the object's bytes.
        FullObject = 1,
        /// Over the parts' binary checksums.
        Composite = 2,
    }
}

record! {
    /// A checksum as stored: big-endian as S3 shows it in base64.
    pub struct Checksum {
        1 => algorithm: ChecksumAlgorithm,
        2 => kind: ChecksumKind,
        3 => value: Bytes,
        /// Number of parts that a composite checksum covers.
        4 => parts: Option<u16>,
    }
}

record! {
    /// The row of an object's version, or of a delete marker, with the fields that LIST and HEAD need.
    pub struct ObjectRow {
        1 => size_bytes: u64,
        2 => etag: Etag,
        /// Commit time, stamped by the leader.
        3 => modified: HybridTime,
        4 => checksum: Option<Checksum>,
        /// The upload that made it, where it was multipart: its part rows hold the stripes.
        5 => upload: Option<UploadId>,
        /// The request that made the version, by which a retry recognises its own write.
        6 => request: RequestId,
        /// Absent: the bucket's owner owns the object, and has granted nothing.
        50 -> acl: Option<Box<Acl>>,
        /// Absent: the `null` version.
        70 => version: Option<VersionId>,
        /// A delete marker has no bytes, and its ETag means nothing.
        71 => marker: bool,
        72 -> tags: Tags,
        73 => lock: Option<Box<ObjectLock>>,
        /// Present in atomic buckets.
        74 => home: Option<Box<Home>>,
        /// When it was first committed, if it has been renamed, appended to or given new metadata since.
        75 -> made: Option<HybridTime>,
        /// From feature level 22 on: when its tags or its ACL were last changed. A restore that began earlier leaves them alone.
        76 -> amended: Option<HybridTime>,
        /// The kind of its body's envelope; absent if that has none.
        100 => encryption: Option<Encryption>,
        /// Present if it is a replica, or a rule of replication has selected it.
        130 => replicated: Option<Box<crate::replication::Replicated>>,
        /// Present if another version owns its bytes: then it has no body and no parts. A query for the object answers with
        /// the body, `upload` and `made` of that version.
        140 => link: Option<Box<crate::bucket::snapshots::Link>>,
        /// The arrival time, which snapshots go by. Present for a replica, for a version that arrived after a snapshot
        /// with a time from before the snapshot, and for one whose time was in the future.
        141 => arrived: Option<HybridTime>,
        150 -> class: StorageClass,
    }
}

impl ObjectRow {
    /// Returns the row of a `null` version that has nothing optional.
    pub fn new(size_bytes: u64, etag: Etag, modified: HybridTime, request: RequestId) -> Self {
        ObjectRow {
            size_bytes,
            etag,
            modified,
            checksum: None,
            upload: None,
            request,
            acl: None,
            version: None,
            marker: false,
            tags: Tags::new(),
            lock: None,
            home: None,
            made: None,
            amended: None,
            encryption: None,
            replicated: None,
            link: None,
            arrived: None,
            class: StorageClass::Standard,
        }
    }

    /// Returns its version, which may be [`VersionId::NULL`].
    pub fn version_id(&self) -> VersionId {
        self.version.unwrap_or(VersionId::NULL)
    }

    /// Returns the time by which holds and deferred deletes identify the version.
    pub fn made(&self) -> HybridTime {
        self.made.unwrap_or(self.modified)
    }

    /// Returns the earliest time at which a snapshot may show the version.
    pub fn shown_from(&self) -> HybridTime {
        self.arrived.unwrap_or(self.modified)
    }

    /// Returns the bucket that has the bytes and the KEK of this row, given the row's `own` bucket.
    pub fn home_bucket(&self, own: BucketId) -> BucketId {
        self.link.as_ref().map_or(own, |link| link.bucket)
    }

    /// Returns the key under which the body and the parts of the object at `key` are stored.
    pub fn home_key<'a>(&'a self, key: &'a str) -> &'a str {
        self.home.as_ref().and_then(|home| home.key.as_deref()).unwrap_or(key)
    }

    /// Returns the id under which the version's body is stored; none for the one body that a key has without an id.
    pub fn body_id(&self) -> Option<VersionId> {
        self.home.as_ref().map(|home| home.id).or(self.version)
    }
}

record! {
    /// The location of a renamable object's body. The body stays there after a rename, because fragments name their
    /// owner.
    pub struct Home {
        /// The key that it was written to; absent until it is renamed.
        1 => key: Option<String>,
        2 => id: VersionId,
    }
}

record! {
    /// Headers stored with an object and returned verbatim: lower-case name, value.
    pub struct StoredHeaders {
        /// Content-Type, Cache-Control and their kin.
        1 => standard: Vec<(String, String)>,
        /// User metadata, without the `x-amz-meta-` prefix.
        2 => user: Vec<(String, String)>,
    }
}

choice! {
    /// Where an object's bytes are.
    pub enum Body {
        /// In the row itself.
        1 => Inline(Bytes),
        /// In stripes, one after the other.
        2 => Stripes(Vec<StripeRef>),
        /// In the stripes of these parts, in order; ask for the part rows by upload.
        3 => Parts(Vec<PartSpan>),
        /// In the row itself, as one sealed block.
        4 => Sealed(SealedBytes),
        /// In an entry of a pack. Only a switch creates it.
        5 => Packed(Box<Member>),
    }
}

record! {
    /// A sealed block that is stored in a row.
    pub struct SealedBytes {
        /// The DEK's name in its envelope.
        1 => key: u64,
        /// The ciphertext, then nonce and tag.
        2 => block: Bytes,
    }
}

record! {
    /// How the bytes of an object or part are compressed: each chunk of [`COMPRESSED_CHUNK_BYTES`] is one zstd frame
    /// (RFC 8878). The body holds these frames, one after the other.
    pub struct Compression {
        /// The bytes of each frame.
        1 => frames: Vec<u32>,
    }
}

impl Compression {
    /// Returns the bytes of all frames, if they can be those of an object or part of `size_bytes`.
    pub fn stored_bytes(&self, size_bytes: u64) -> Result<u64, wire::WireError> {
        let is_possible = self.frames.len() as u64 == size_bytes.div_ceil(COMPRESSED_CHUNK_BYTES as u64)
            && self.frames.iter().all(|bytes| (1..=2 * COMPRESSED_CHUNK_BYTES).contains(&(*bytes as usize)));
        let sum = || self.frames.iter().copied().map(u64::from).sum();
        is_possible.then(sum).ok_or(wire::WireError::OutOfRange("compression"))
    }
}

record! {
    /// The bytes of an object or part as a writer has stored them.
    pub struct Content {
        1 => body: Body,
        2 => envelope: Option<Box<Envelope>>,
        3 => compression: Option<Box<Compression>>,
    }
}

impl Body {
    /// Returns the stripes that the body owns: its row tracks them, and they are deleted with it. A member of a pack has
    /// none, and neither has an object of parts.
    pub fn stripes(&self) -> &[StripeRef] {
        match self {
            Body::Stripes(stripes) => stripes,
            Body::Inline(_) | Body::Sealed(_) | Body::Parts(_) | Body::Packed(_) => &[],
        }
    }

    /// Returns the stripes that give the sizes, the sealing and the identity of the body's blocks. That of a member is its
    /// original one, which can't be read any more.
    pub fn stored_stripes(&self) -> &[StripeRef] {
        self.member().map_or(self.stripes(), |member| std::slice::from_ref(&member.original))
    }

    /// Returns the member of a pack that the body is.
    pub fn member(&self) -> Option<&Member> {
        match self {
            Body::Packed(member) => Some(member),
            Body::Inline(_) | Body::Sealed(_) | Body::Parts(_) | Body::Stripes(_) => None,
        }
    }

    /// Returns the most parity fragments that any of its blocks has. No rewrite lowers that.
    pub fn parity(&self) -> u8 {
        let stripes = self.member().map_or(self.stripes(), |member| &member.hint);
        stripes.iter().map(|stripe| stripe.code.m).max().unwrap_or(0)
    }

    /// Returns whether all bytes that it holds are sealed with this DEK, or without one, whether none are sealed.
    pub fn is_sealed_with(&self, key: Option<u64>) -> bool {
        match self {
            Body::Inline(bytes) => key.is_none() || bytes.is_empty(),
            Body::Sealed(sealed) => key == Some(sealed.key),
            Body::Stripes(stripes) => stripes.iter().all(|stripe| stripe.sealing.as_ref().map(|it| it.key) == key),
            Body::Packed(member) => member.original.sealing.map(|it| it.key) == key,
            Body::Parts(_) => true,
        }
    }

    /// Checks that a body without parts is valid for an object or part of `size_bytes`: each stripe is valid, none is
    /// listed twice, and their sizes add up.
    ///
    /// Fails with `OutOfRange`, which names the invalid field.
    pub fn check(&self, size_bytes: u64) -> Result<(), wire::WireError> {
        let refuse = |field: &'static str| Err(wire::WireError::OutOfRange(field));
        if size_bytes > OBJECT_BYTES_MAX {
            return refuse("size_bytes");
        }
        let stripes = match self {
            Body::Inline(bytes) if bytes.len() > INLINE_ROW_BYTES_MAX => return refuse("inline bytes"),
            Body::Inline(bytes) if bytes.len() as u64 != size_bytes => return refuse("size_bytes"),
            Body::Inline(_) => return Ok(()),
            Body::Sealed(sealed) if sealed.block.len() > INLINE_ROW_BYTES_MAX => return refuse("inline bytes"),
            Body::Sealed(sealed) if sealed.block.len() as u64 == size_bytes + SEAL_BYTES as u64 => return Ok(()),
            Body::Sealed(_) => return refuse("size_bytes"),
            Body::Parts(_) | Body::Packed(_) => return refuse("body"),
            Body::Stripes(stripes) => stripes,
        };
        stripes.iter().try_for_each(StripeRef::check)?;
        let held = match &stripes[..] {
            [packed] if packed.pack_offset.is_some() => {
                // The object is a slot of the pack: the slot must lie inside.
                let end = packed.pack_offset.unwrap_or(0).checked_add(size_bytes);
                let inside = end.is_some_and(|end| end <= packed.object_bytes());
                return if inside { Ok(()) } else { refuse("pack_offset") };
            }
            _ if stripes.iter().any(|stripe| stripe.pack_offset.is_some()) => return refuse("pack_offset"),
            _ => stripes.iter().try_fold(0u64, |held, stripe| held.checked_add(stripe.object_bytes())),
        };
        if held != Some(size_bytes) {
            return refuse("size_bytes");
        }
        if stripes.len() > 1 {
            let mut ids: Vec<_> = stripes.iter().map(|stripe| stripe.stripe).collect();
            ids.sort_unstable();
            if ids.windows(2).any(|pair| pair[0] == pair[1]) {
                return refuse("stripe");
            }
        }
        Ok(())
    }
}

record! {
    /// One part in a finished object's manifest.
    pub struct PartSpan {
        1 => number: u16,
        2 => size_bytes: u64,
        3 => checksum: Option<Bytes>,
        /// Kept once the object has been appended to.
        70 -> md5: Option<[u8; 16]>,
    }
}

record! {
    /// The part of an object's metadata that only its readers need. It is stored apart from the row, in its own column
    /// family.
    pub struct ObjectBody {
        1 => headers: StoredHeaders,
        2 => body: Body,
        /// The DEK of the body, and of those parts that have none of their own.
        100 => envelope: Option<Box<Envelope>>,
        101 => compression: Option<Box<Compression>>,
    }
}

impl ObjectBody {
    /// Joins headers and bytes.
    pub fn new(headers: StoredHeaders, Content { body, envelope, compression }: Content) -> Self {
        ObjectBody { headers, body, envelope, compression }
    }
}

impl From<Body> for Content {
    /// Returns bytes that are neither sealed nor compressed, or the parts of an object without a DEK.
    fn from(body: Body) -> Self {
        Content { body, envelope: None, compression: None }
    }
}

record! {
    /// An open multipart upload.
    pub struct UploadRow {
        1 => initiated: HybridTime,
        2 => headers: StoredHeaders,
        3 => algorithm: Option<ChecksumAlgorithm>,
        4 => kind: Option<ChecksumKind>,
        5 => request: RequestId,
        /// The ACL that the object will have as [`ObjectRow::acl`].
        50 -> acl: Option<Box<Acl>>,
        /// An account's name, or the ARN of one of its identities. Absent: the account that owns the bucket.
        51 -> initiator: Option<String>,
        /// The usage that the upload's parts count against quotas.
        60 -> counted: Option<crate::bucket::quotas::CountedParts>,
        72 -> tags: Tags,
        73 => lock: Option<Box<ObjectLock>>,
        /// The DEK of its parts.
        100 => envelope: Option<Box<Envelope>>,
        /// Present if it becomes a replica.
        130 => replica: Option<Box<crate::replication::Replica>>,
        150 -> class: StorageClass,
    }
}

record! {
    /// One uploaded part.
    pub struct PartRow {
        1 => size_bytes: u64,
        2 => md5: [u8; 16],
        3 => modified: HybridTime,
        4 => checksum: Option<Checksum>,
        5 => body: Body,
        6 => request: RequestId,
        /// The part's own DEK, instead of its upload's: the part was appended or re-encrypted, or the upload has no
        /// DEK.
        100 => envelope: Option<Box<Envelope>>,
        101 => compression: Option<Box<Compression>>,
    }
}

numbered! {
    /// The stage of a bucket's creation or deletion.
    pub enum BucketState {
        /// Being opened in its shards: not visible yet.
        Opening = 1,
        /// Serves.
        Active = 2,
        /// Being closed in its shards: the shard decides whether it is empty.
        Closing = 3,
    }
}

record! {
    /// A bucket in the system group.
    pub struct BucketRow {
        1 => bucket: BucketId,
        2 => name: String,
        3 => created: HybridTime,
        4 => state: BucketState,
        /// The account that owns the bucket.
        5 => owner: String,
        6 => location: Option<String>,
        /// The number of the bucket's latest change; none = 0, from before changes were numbered.
        7 -> attempt: Option<u64>,
        /// While closing: a shard was not empty, all are being opened again.
        8 -> reopening: bool,
        /// Absent until something is configured.
        70 -> rules: Option<Box<BucketRules>>,
        /// The kinds of which it has documents, in ascending order.
        71 -> documents: Vec<DocumentKind>,
        /// Some shard may not know these rules yet.
        72 -> unsettled: bool,
        /// From feature level 22 on: when each setting was last put or deleted, other than by a restore.
        73 -> changed: Vec<(crate::bucket::Setting, HybridTime)>,
    }
}

impl BucketRow {
    /// Returns the bucket whose label holds for this one: of a snapshot, its source.
    pub fn labelled_id(&self) -> BucketId {
        self.rules().origin.filter(|_| self.rules().is_snapshot()).map_or(self.bucket, |origin| origin.parent)
    }

    /// Returns its rules; those of a new bucket if nothing is configured.
    pub fn rules(&self) -> &BucketRules {
        static NONE: std::sync::LazyLock<BucketRules> = std::sync::LazyLock::new(BucketRules::default);
        self.rules.as_deref().unwrap_or(&NONE)
    }
}

/// Checks an object key against S3's only rule: 1 to 1,024 bytes of UTF-8.
pub fn check_key(key: &str) -> Result<(), wire::WireError> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Err(wire::WireError::OutOfRange("key"));
    }
    Ok(())
}

impl BucketRow {
    /// Returns whether clients see the bucket: from the end of its creation until the end of its deletion.
    pub fn exists(&self) -> bool {
        self.state != BucketState::Opening
    }
}
