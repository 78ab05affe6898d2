//! Samples for the golden files: feature level 7: encryption and compression.

use super::Samples;
use super::fragment::stripe;
use super::object::*;
use bytes::Bytes;
use plinth_protocol::VersionId;
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::keys::encryption::*;
use plinth_protocol::keys::reseal::*;
use plinth_protocol::meta::*;
use plinth_protocol::object::*;

const LEVEL: &str = "level 7";
const SCOPE: KekScope = KekScope::Bucket(BUCKET);

fn kms() -> KmsChoice {
    KmsChoice { key_id: "alias/sales".into(), context: r#"{"a":"b"}"#.into(), bucket_key: true }
}

fn bare_envelope() -> Envelope {
    let wrapped = std::array::from_fn(|at| at as u8 + 1);
    Envelope { kek: 2, wrapped, key: 0x0123_4567, kms: None, customer: None, hides_digests: false }
}

pub fn envelope() -> Option<Box<Envelope>> {
    Some(Box::new(bare_envelope()))
}

fn compression() -> Option<Box<Compression>> {
    Some(Box::new(Compression { frames: vec![30_000, 90] }))
}

pub fn kek_version() -> KekVersion {
    let kms_key = KmsKey { provider: "pkcs11".into(), name: "plinth-1-2".into(), is_own: true };
    KekVersion { number: 2, kms_key, wrapped: Bytes::from_static(b"wrapped by the KMS"), created: TIME }
}

pub fn samples(samples: &mut Samples) {
    rows(samples);
    keks(samples);
    job(samples);
}

fn rows(samples: &mut Samples) {
    let sealed = SealedBytes { key: 0x0123_4567, block: Bytes::from_static(b"ciphertext, nonce and tag") };
    let full = Envelope { kms: Some(Box::new(kms())), customer: Some([7; 32]), hides_digests: true, ..bare_envelope() };
    samples.numbered(Encryption::ALL);
    samples.record([kms()]);
    samples.record([full, bare_envelope()]);
    samples.record([sealed.clone()]);
    samples.record(compression().map(|compression| *compression));
    samples.choice([Body::Sealed(sealed)]);
    samples.choice([ObjectChange::Envelope(Box::new(bare_envelope()))]);
    samples.grown(LEVEL, ObjectRow { encryption: Some(Encryption::Kms), ..bare_object_row() });
    samples.grown(LEVEL, ObjectBody { envelope: envelope(), compression: compression(), ..object_body() });
    samples.grown(LEVEL, UploadRow { envelope: envelope(), ..upload_row() });
    samples.grown(LEVEL, PartRow { envelope: envelope(), compression: compression(), ..part_row() });
    let create = CreateUpload {
        bucket: BUCKET,
        key: key(),
        upload: UPLOAD,
        headers: headers(),
        algorithm: None,
        kind: None,
        acl: None,
        initiator: None,
        tags: Vec::new(),
        lock: None,
        envelope: envelope(),
        replica: None,
        class: Default::default(),
    };
    samples.grown(LEVEL, create);
    let copy = CopyStep {
        source: StepSource { key: "from".into(), request: REQUEST, modified: TIME },
        key: key(),
        expectation: None,
        version: VersionId(9),
        body: Some(inline()),
        etag: etag(),
        checksum: None,
        acl: None,
        envelope: envelope(),
        compression: compression(),
    };
    samples.grown(LEVEL, copy);
}

fn keks(samples: &mut Samples) {
    let ring = KekRing { versions: vec![kek_version()], ..KekRing::new(SCOPE, "sales".into(), "orders".into()) };
    let (add, min_version) =
        (AddKek { scope: SCOPE, version: kek_version() }, MinKekVersion { bucket: BUCKET, version: 2 });
    let query = KekQuery { scope: SCOPE, version: Some(2) };
    let key_lease = KekLease { version: 2, key: [9; KEY_BYTES].into(), keep_ms: 300_000, stored: Some(kek_version()) };
    samples.choice([SCOPE, KekScope::Secrets]);
    samples.record([kek_version().kms_key]);
    samples.record([kek_version()]);
    samples.record([ring.clone()]);
    samples.record([add.clone()]);
    samples.record([min_version.clone()]);
    samples.record([query.clone()]);
    samples.record([key_lease.clone()]);
    samples.families([KeyCommand::AddKek(add), KeyCommand::RaiseMinKekVersion(min_version)].map(Command::Key));
    samples.family::<KeyCommand>();
    samples.choice([Query::KekRing(SCOPE), Query::Kek(query)]);
    samples.choice([Reply::KekRing(ring), Reply::Kek(key_lease)]);
}

fn job(samples: &mut Samples) {
    let content = Content { body: Body::Stripes(vec![stripe()]), envelope: envelope(), compression: compression() };
    let reseal = Reseal {
        bucket: BUCKET,
        key: key(),
        target: ResealTarget::Object(VersionId::NULL),
        request: REQUEST,
        old: Some(5),
        size_bytes: 140_000,
        content: content.clone(),
        checksum: Some(checksum()),
    };
    let place = EncryptPlace {
        is_at_versions: true,
        key: Some(key()),
        upload: Some(UPLOAD),
        modified: Some(TIME),
        tries: 1,
        is_dense: true,
    };
    let (bucket_scan, prefix) = (BucketScanCursor::default(), "2026/".into());
    samples.record([content]);
    samples.record([reseal.clone()]);
    samples.choice([reseal.target.clone(), ResealTarget::Part((UPLOAD, 3))]);
    samples.families([Command::Job(JobCommand::Reseal(Box::new(reseal)))]);
    samples.record([place.clone()]);
    samples.record([EncryptCursor {
        bucket_scan,
        prefix,
        is_for_all: true,
        place,
        sealed: 4,
        of_customers: 2,
        failed: 1,
    }]);
}
