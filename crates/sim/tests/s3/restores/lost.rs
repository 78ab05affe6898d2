//! Tests of restores that repair existing versions whose data is lost.

use super::*;
use crate::s3::snapshots::derive;
use plinth_client::Resealing;
use plinth_client::rewrites::{Purpose, Rewriter};
use plinth_protocol::meta::PartsQuery;
use plinth_protocol::storage::{DeleteFragments, IoClass, StorageAction, StorageRequest};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{BucketId, VersionId};

impl Server {
    /// Returns the last stripe of a version; nothing if its bytes stand in rows.
    async fn last_stripe(&self, bucket: BucketId, key: &str, version: VersionId) -> Option<StripeRef> {
        let group = self.client.group_of(bucket, key);
        let query = ObjectQuery { bucket, key: key.into(), body: true, version: Some(version) };
        let Ok(Reply::Object(view)) = self.client.query(group, Query::Object(query), soon()).await else { return None };
        let Some(upload) = view.row.upload else { return view.body?.body.stripes().last().cloned() };
        let query = PartsQuery { bucket, key: view.row.home_key(key).into(), upload, from: 0, limit: 10 };
        let Ok(Reply::Parts(page)) = self.client.query(group, Query::Parts(query), soon()).await else { panic!() };
        page.parts.iter().rev().find_map(|(_, part)| part.body.stripes().last().cloned())
    }

    /// Destroys one stripe of every version of some keys; returns how many there were.
    async fn lose(&self, bucket: &str, prefix: &str) -> u64 {
        let (mut stripes, id) = (Vec::new(), self.row(bucket).await.bucket);
        for entry in self.rows(bucket).await.into_iter().filter(|entry| entry.key.starts_with(prefix)) {
            stripes.extend(self.last_stripe(id, &entry.key, entry.row.version_id()).await);
        }
        let fragments: Vec<_> = stripes.iter().flat_map(|it| it.indexes().map(|index| it.fragment(index))).collect();
        let mut link = None;
        self.wire.granted(Role::Restore, |own| link.insert(own).clone()).await;
        for disk in &self.client.map().disks {
            let action = StorageAction::Delete(DeleteFragments { fragments: fragments.clone(), generations: vec![] });
            let delete =
                StorageRequest { disk: disk.disk, incarnation: disk.incarnation, class: IoClass::Write, action };
            let (header, deadline) = (delete.to_bytes(), Duration::from_secs(30));
            let peer = Peer { node: disk.node, incarnation: None, address: disk.node.0.to_string() };
            let call = Call { method: Method::Storage, header, payload: Vec::new(), deadline };
            link.as_ref().unwrap().call(&peer, call).await.unwrap();
        }
        stripes.len() as u64
    }
}

#[tokio::test]
async fn lost_data_of_every_kind_of_version_is_written_again_and_nothing_else_changes() {
    let old = Backed::start().await;
    let (s3, buckets) = (&old.s3, ["bucket", "history", "locked"]);
    fill(s3).await;
    old.back_up().await;
    s3.store("/bucket/later", 10).await;
    s3.store("/bucket/plain65476", 10).await;
    s3.set("/bucket/kms4097?tagging", TAG).await;
    let (mut wanted, mut lost) = (Vec::new(), 0);
    for bucket in buckets {
        wanted.push(s3.all_of(bucket).await);
        lost += s3.lose(bucket, "").await;
    }
    assert!(lost > 15 && s3.over_tls(request("GET", "/locked/k")).await.status >= 500, "{lost}");

    let request = RestoreRequest { only_lost: true, ..whole() };
    let done = old.restore(s3, request.clone()).await.unwrap();
    assert_eq!((done.repaired.get(), done.unrepaired.get(), done.written.get(), done.removed.get()), (lost, 0, 0, 0));
    for (bucket, wanted) in buckets.into_iter().zip(&wanted) {
        assert_same(&s3.all_of(bucket).await, wanted);
    }
    let again = old.restore(s3, request).await.unwrap();
    assert_eq!((again.repaired.get(), again.bytes.get()), (0, 0));
    old.back_up().await;
}

#[tokio::test]
async fn a_restore_over_a_bucket_repairs_its_versions_also_for_snapshots_and_clones() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    fill_history(s3).await;
    s3.keep_versions("history", "Enabled").await;
    s3.store("/history/plain", 9000).await;
    derive(s3, "history", OriginKind::Snapshot, "then").await;
    let (clone, _) = derive(s3, "then", OriginKind::Clone, "clone").await;
    assert!(s3.client.fill_clone(clone).await.unwrap().unwrap().is_ready);
    old.back_up().await;
    let (wanted, cloned) = (s3.objects("history").await, s3.objects("clone").await);

    // The clone shows only the current objects.
    for (lost, bucket, repaired) in [(4, "clone", 2), (0, "history", 2)] {
        assert!(lost == 0 || s3.lose("history", "").await == lost);
        assert_eq!(old.restore(s3, old.over(bucket)).await.unwrap().repaired.get(), repaired);
        assert_same(&s3.objects("clone").await, &cloned);
    }
    assert_same(&s3.objects("history").await, &wanted);

    // An earlier restore has made the current object, under another id.
    s3.store("/history/plain", 10).await;
    assert_eq!(old.restore(s3, old.over("history")).await.unwrap().written.get(), 1);
    assert_eq!(s3.lose("history", "plain").await, 2);
    assert_eq!(old.restore(s3, old.over("history")).await.unwrap().repaired.get(), 2);
    assert!(s3.done(request("GET", "/history/plain")).await.body == content(9000));
}

#[tokio::test]
async fn a_lost_version_that_was_encrypted_since_the_backup_is_named_and_stops_no_other() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    s3.done(request("PUT", "/bucket")).await;
    for key in ["a", "b"] {
        s3.store(&format!("/bucket/{key}"), 9000).await;
    }
    old.back_up().await;
    let bucket = s3.row("bucket").await.bucket;
    let rewriter = Rewriter::new(&s3.client, Purpose::Reseal, &None);
    let resealing = Resealing { rewriter: &rewriter, bucket, is_for_all: true };
    assert!(resealing.object("a", VersionId::NULL).await.unwrap());
    assert_eq!(s3.lose("bucket", "").await, 2);
    let done = old.restore(s3, RestoreRequest { only_lost: true, ..old.bucket("bucket", None, None) }).await.unwrap();
    assert_eq!((done.repaired.get(), done.unrepaired.get()), (1, 1));
    assert!(done.unrepaired_names.lock().unwrap()[0].contains("bucket/a: it was re-encrypted"));
    assert!(s3.done(request("GET", "/bucket/b")).await.body == content(9000));
}

#[tokio::test]
async fn a_lost_object_that_got_new_metadata_since_the_backup_is_repaired_and_keeps_it() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    s3.done(request("PUT", "/bucket")).await;
    s3.store("/bucket/k", 9000).await;
    old.back_up().await;
    assert_eq!(s3.lose("bucket", "").await, 1);
    let copy = request("PUT", "/bucket/k").header("x-amz-copy-source", "/bucket/k");
    s3.done(copy.header("x-amz-metadata-directive", "REPLACE").header("x-amz-meta-mode", "644")).await;
    let done = old.restore(s3, RestoreRequest { only_lost: true, ..old.bucket("bucket", None, None) }).await.unwrap();
    assert_eq!((done.repaired.get(), done.unrepaired.get()), (1, 0));
    let got = s3.done(request("GET", "/bucket/k")).await;
    assert!(got.body == content(9000) && got.header("x-amz-meta-mode") == Some("644"));
}
