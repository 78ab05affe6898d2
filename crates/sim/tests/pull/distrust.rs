//! Tests of backups against a stolen grant, a compromised storage node, and a source cluster that was once hostile.

use super::*;
use plinth_backup::contents::StripeName;
use plinth_backup::repository::recipient_of;
use plinth_backup::seals::{Opened, verify_seals};
use plinth_client::{CustomerKey, Protection};
use plinth_protocol::backup::archive::{ArchiveCommand, BindGrant, Grant};
use plinth_protocol::object::{Content, PartRow, StoredHeaders};
use plinth_protocol::stripe::{Sealing, StripeRef};

/// Two stripes, of which the second has a short data fragment.
const BYTES: usize = 850_000;

impl Test {
    /// Stores bytes in stripes that lack no fragment.
    async fn whole(&self, owner: Owner, storing: impl Fn() -> Storing) -> Content {
        loop {
            let mut writer = self.gateway.write(owner.clone(), Some(BYTES as u64), storing());
            writer.write(&content(1, BYTES)).await.unwrap();
            let stored = writer.finish().await.unwrap();
            if !stored.body.stripes().iter().any(StripeRef::has_work) {
                return stored;
            }
        }
    }

    /// Writes an object, in clear if it has no protection, and returns its stripes.
    async fn object(&self, bucket: BucketId, key: &str, protection: Option<Protection>) -> Vec<StripeRef> {
        let dek = match protection {
            Some(protection) => Some(self.gateway.new_key(bucket, &protection).await.unwrap()),
            None => None,
        };
        let stored = self.whole(Owner { bucket, ..owner(key) }, || dek.clone().into()).await;
        commit(&self.gateway, bucket, key, BYTES as u64, stored.clone()).await;
        stored.body.stripes().to_vec()
    }

    /// Writes a part that is sealed with the DEK of its upload, and returns its stripes.
    async fn part(&self, bucket: BucketId) -> Vec<StripeRef> {
        let (dek, upload) = (self.gateway.new_key(bucket, &Protection::Bucket).await.unwrap(), UploadId(5));
        let create = CreateUpload {
            bucket,
            key: "parts".into(),
            upload,
            headers: StoredHeaders { standard: vec![], user: vec![] },
            algorithm: None,
            kind: None,
            acl: None,
            initiator: None,
            tags: vec![],
            lock: None,
            envelope: Some(Box::new(dek.envelope().clone())),
            replica: None,
            class: Default::default(),
        };
        let owner = Owner { bucket, upload: Some(upload), part: Some(3), ..owner("parts") };
        let body = self.whole(owner, || Some(dek.clone()).into()).await.body;
        let part = PartRow {
            size_bytes: BYTES as u64,
            md5: [7; 16],
            modified: HybridTime(0),
            checksum: None,
            body: body.clone(),
            request: RequestId(1),
            envelope: None,
            compression: None,
        };
        let put = PutPart { bucket, key: "parts".into(), upload, number: 3, part };
        for command in [ObjectCommand::CreateUpload(create), ObjectCommand::PutPart(put)] {
            let done = self.gateway.mutate(self.gateway.group_of(bucket, "parts"), command.into(), None, deadline());
            assert!(!matches!(done.await.unwrap(), Outcome::Refused(_)));
        }
        body.stripes().to_vec()
    }

    /// Stores other bytes for a stripe, as a backup of a hostile source would have.
    async fn plant(&self, stripe: &StripeRef, bytes: usize) {
        let writer = self.repository.writer(None).await.unwrap();
        writer.put_stripe(StripeName::of(stripe), content(9, bytes).into()).await.unwrap();
        writer.flush().await.unwrap();
    }

    /// Returns the files that a verification refuses.
    async fn verify(&self) -> (Vec<String>, Opened) {
        let mut verified = self.repository.verify(None).await.unwrap();
        assert_eq!(verified.problems, []);
        let opened = verify_seals(&self.repository, &mut verified).await.unwrap();
        assert_eq!(verified.backups.last().unwrap().1, verified.problems.is_empty());
        (verified.problems.into_iter().map(|problem| problem.file).collect(), opened)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thief_of_a_grant_gets_no_kek() {
    let test = Test::start(GrantLimits::default()).await;
    let (bucket, thief) = (bucket(&test.gateway).await, &test.domain);
    objects::put(&test.gateway, bucket, "k", b"secret").await;
    test.gateway.kek(KekScope::Secrets, None).await.unwrap();
    let unbound = thief.sealed_kek(KekScope::Secrets, 1).await;
    assert_eq!(unbound.unwrap_err().kind, FailureKind::Denied);
    test.pull().await;
    for (scope, version) in [(KekScope::Secrets, 0), (KekScope::Secrets, 1), (KekScope::Bucket(bucket), 1)] {
        assert_eq!(thief.kek(scope, Some(version)).await.err().unwrap().kind, FailureKind::Denied);
    }
    let (key, domain) = (SecretKey::draw(), thief.config().node);
    let bind = ArchiveCommand::BindGrant(BindGrant { domain, recipient: recipient_of(&key) });
    assert_eq!(thief.change_archive(GROUP_SYSTEM, bind).await.unwrap_err().kind, FailureKind::Conflict);

    let (own, operator) = (Arc::new(Memory::default()), test.cluster.operator_over(|link| link).await);
    let (own, grant) = (Repository::create(own, &key).await.unwrap(), test.grants(0).await.rows.remove(0).grant);
    let regrant = |recipient| operator.tell_all_groups(ArchiveCommand::Grant(Grant { recipient, ..grant.clone() }));
    regrant(None).await.unwrap();
    let error = pull(thief, &own, FULL).await.unwrap_err();
    assert!(error.to_string().contains("bound to another backup key"), "{error}");
    regrant(Some(recipient_of(&key))).await.unwrap();
    assert_eq!(pull(thief, &own, FULL).await.unwrap().manifest.contents.keks.len(), 2);
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn altered_fragments_are_rebuilt_from_the_others_or_their_stripe_is_noted_as_lost() {
    let test = Test::start(GrantLimits::default()).await;
    let bucket = bucket(&test.gateway).await;
    let sealed = [test.object(bucket, "sealed", Some(Protection::Bucket)).await, test.part(bucket).await].concat();
    let customer = Protection::Customer(CustomerKey::new(&[5; 32]).unwrap());
    let keyless = [test.object(bucket, "customer", Some(customer)).await, test.object(bucket, "clear", None).await];
    let keyless: Vec<_> = keyless.iter().flatten().map(|stripe| stripe.stripe).collect();
    let honest = test.pull().await;
    assert_eq!((honest.progress.stripes, honest.progress.altered_stripes), (8, 0));
    assert_eq!(test.verify().await, (vec![], Opened { stripes: sealed.len() as u64, unopened: keyless.len() as u64 }));
    // Either data fragment, and the parity that is read first.
    for index in 0..3 {
        test.tap.alter(&[index]);
        let pulled = test.pull_elsewhere().await;
        assert_eq!(pulled.manifest.root, honest.manifest.root, "fragment {index}");
        assert!(pulled.progress.altered_stripes > 0 && pulled.progress.altered_on.is_some(), "fragment {index}");
        assert!(test.grants(0).await.rows[0].backups.failed.as_ref().unwrap().reason.contains("altered"));
    }
    // Two sound fragments are enough for a stripe whose seals tell that they are.
    test.tap.alter(&[0, 2]);
    let lost = test.pull_elsewhere().await.manifest.contents.unreadable;
    assert!(lost.len() == keyless.len() && lost.iter().all(|id| keyless.contains(id)), "{lost:?}");
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_that_lies_only_once_gets_no_other_disk_blamed() {
    let test = Test::start(GrantLimits::default()).await;
    test.object(bucket(&test.gateway).await, "sealed", Some(Protection::Bucket)).await;
    test.tap.alter(&[1]);
    test.tap.relent();
    let progress = test.pull().await.progress;
    assert!(progress.altered_stripes > 0 && progress.altered_on.is_none(), "{progress:?}");
    assert_eq!(test.verify().await, (vec![], Opened { stripes: 2, unopened: 0 }));
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stripe_whose_id_was_claimed_in_advance_does_not_stand_in() {
    let test = Test::start(GrantLimits::default()).await;
    let bucket = bucket(&test.gateway).await;
    test.pull().await;
    let real = test.object(bucket, "sealed", Some(Protection::Bucket)).await.remove(0);
    let guessed = real.sealing.map(|sealing| Sealing { id: sealing.id ^ 1, ..sealing });
    for sealing in [guessed, None] {
        test.plant(&StripeRef { sealing, ..real.clone() }, real.payload_bytes as usize).await;
    }
    assert_eq!(test.pull().await.progress.stripes, 2);
    assert_eq!(test.verify().await, (vec![], Opened { stripes: 2, unopened: 0 }));

    let clear = test.object(bucket, "clear", None).await.remove(0);
    test.plant(&clear, clear.payload_bytes as usize).await;
    for options in [PullOptions::default(), FULL] {
        let error = pull(&test.domain, &test.repository, options).await.unwrap_err();
        assert!(error.to_string().contains(&format!("other bytes for the stripe {}", clear.stripe)), "{error}");
    }
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verification_finds_a_stripe_that_does_not_open_under_its_row() {
    let test = Test::start(GrantLimits::default()).await;
    let bucket = bucket(&test.gateway).await;
    let object = test.object(bucket, "sealed", Some(Protection::Bucket)).await;
    test.plant(&object[1], test.gateway.read_stripe(&object[1]).await.unwrap().len()).await;
    test.pull().await;
    let part = test.part(bucket).await;
    test.plant(&part[0], test.gateway.read_stripe(&part[0]).await.unwrap().len()).await;
    test.pull().await;
    assert_eq!(test.verify().await.0, [&object[1], &part[0]].map(|it| format!("stripe {}", it.stripe)));
    test.stop().await;
}

/// A backup believes the stripes of the rows that it finds in the repository, so a failed one must not leave such rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_backup_leaves_no_rows_that_vouch_for_a_forged_stripe() {
    let mut test = Test::start(GrantLimits::default()).await;
    // Every blob closes its pack, so it is stored at once.
    let options = Options { pack_bytes: 1, ..Options::default() };
    test.repository = Repository::open_with(test.target.clone(), &test.key, options).await.unwrap();
    let clear = test.object(bucket(&test.gateway).await, "clear", None).await.remove(0);
    test.plant(&clear, clear.payload_bytes as usize).await;
    for _ in 0..3 {
        let error = pull(&test.domain, &test.repository, FULL).await.unwrap_err();
        assert!(error.to_string().contains(&format!("other bytes for the stripe {}", clear.stripe)), "{error}");
    }
    test.stop().await;
}
