//! Tests of Plinth's own S3 client (`plinth_remote`) against a gateway's signature checks, and of a backup repository
//! stored in a bucket.

use crate::s3::client::{ACCESS_KEY, SECRET, Server, request};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use plinth_backup::repository::{Bucket, Removal, Stored, Target};
use plinth_node::clock::wall_clock_ms;
use plinth_remote::{Method, Remote, Request, Settings};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

const ODD_KEY: &str = "a b+c/../ü//%2F&=?#~*'";

fn remote(server: &Server, secret: &str) -> Remote {
    Remote::open(&Settings::new(&format!("http://{}", server.address), ACCESS_KEY, secret), Arc::new(wall_clock_ms))
        .unwrap()
}

#[tokio::test]
async fn every_kind_of_body_of_our_client_passes_the_verifier() {
    let server = Server::with_bucket().await;
    let (remote, bucket) = (remote(&server, SECRET), server.own("bucket"));
    for length in [0, 5, 256 << 10, 700_001] {
        for kind in 0..4u8 {
            let body: Bytes = (0..length).map(|at| (at % 251) as u8 ^ kind).collect();
            let pieces: Vec<_> =
                body.chunks(100_000).map(|piece| Ok::<_, String>(Bytes::copy_from_slice(piece))).collect();
            let put = Request::new(Method::PUT, &bucket, ODD_KEY).header("X-Amz-Meta-Note", "two  blanks");
            let put = match kind {
                0 => put.body(body.clone()),
                1 => put.body_with_checksum(body.clone()),
                2 => put.stream(length, stream::iter(pieces)),
                _ => put.stream_with_checksum(length, stream::iter(pieces)),
            };
            remote.call_once(put.header("content-encoding", "gzip")).await.unwrap();
            let got = remote.call_once(Request::new(Method::GET, &bucket, ODD_KEY)).await.unwrap();
            assert!(got.body == body, "{length} {kind}");
            assert_eq!(
                (got.header("x-amz-meta-note"), got.header("content-encoding")),
                (Some("two  blanks"), Some("gzip"))
            );
        }
    }
    assert_eq!(server.keys().await, [ODD_KEY]);
    let listed =
        remote.call(Request::new(Method::GET, &bucket, "").query("prefix", ODD_KEY).query("list-type", "2")).await;
    assert_eq!(
        listed.unwrap().document("ListBucketResult").unwrap().child("Contents").unwrap().text_of("Key"),
        Some(ODD_KEY)
    );

    let forged = self::remote(&server, "wrong").call(Request::new(Method::GET, &bucket, ODD_KEY)).await.unwrap_err();
    assert_eq!((forged.code(), forged.is_transient()), (Some("SignatureDoesNotMatch"), false));
    assert_eq!(remote.call(Request::new(Method::HEAD, &bucket, "none")).await.unwrap_err().status(), Some(404));
}

#[tokio::test]
async fn our_client_trusts_only_its_own_ca() {
    let certified = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (own, other) = (certified(), certified());
    let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(plinth_transport::tls_provider())
        .with_safe_default_protocol_versions()
        .expect("TLS versions")
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key)
        .unwrap();
    let server = Server::start_over(Some(TlsAcceptor::from(Arc::new(config))), |_| ()).await;
    for (ca, is_trusted) in [(other, false), (own, true)] {
        let plain = Settings::new(&format!("https://{}", server.address), ACCESS_KEY, SECRET);
        let remote = Remote::open(&Settings { ca_pem: Some(ca.cert.pem()), ..plain }, Arc::new(wall_clock_ms)).unwrap();
        let made = remote.call_once(Request::new(Method::PUT, &server.own("bucket"), "")).await;
        assert_eq!(made.is_ok(), is_trusted, "{made:?}");
    }
}

#[tokio::test]
async fn a_target_in_a_bucket_reads_through_markers_and_overwrites_and_extends_locks() {
    let server = Server::start().await;
    server.send(request("PUT", "/bucket").header("x-amz-bucket-object-lock-enabled", "true")).await.expect_status(200);
    let target = Bucket::new(remote(&server, SECRET), &server.own("bucket"), "r");
    let until_ms = wall_clock_ms() + 3_600_000;
    assert!(target.create("packs/a", "genuine".into(), Some(until_ms)).await.unwrap());
    assert!(!target.create("packs/a", vec![0; 3 << 20].into(), None).await.unwrap());
    server.send(request("PUT", "/bucket/r/packs/a").body("pay")).await.expect_status(200);
    server.send(request("DELETE", "/bucket/r/packs/a")).await.expect_status(204);

    let [genuine, forged] = <[Stored; 2]>::try_from(target.list("packs/").await.unwrap()).unwrap();
    assert_eq!(target.read(&genuine, 1..7).await.unwrap(), "enuine");
    for (asked_ms, has_ms) in [(until_ms - 5000, until_ms), (until_ms + 5000, until_ms + 5000)] {
        target.lock(&genuine, asked_ms).await.unwrap();
        assert_eq!(target.remove(&genuine).await.unwrap(), Removal::Locked(has_ms));
    }
    for _ in 0..2 {
        assert_eq!(target.remove(&forged).await.unwrap(), Removal::Gone);
    }
    assert_eq!(target.read(&forged, 0..3).await.unwrap_err().to_string(), "packs/a is missing");
}

#[tokio::test]
async fn a_target_in_a_plain_bucket_lists_many_pages_and_refuses_to_lock() {
    let server = Server::with_bucket().await;
    let target = Bucket::new(remote(&server, SECRET), &server.own("bucket"), "a b+ü/");
    let names: Vec<String> = (0..1010).map(|number| format!("chain/{number:04}")).collect();
    let mut creations = stream::iter(&names).map(|name| target.create(name, "x".into(), None)).buffer_unordered(32);
    while let Some(created) = creations.next().await {
        assert!(created.unwrap());
    }
    let mut files = target.list("chain/").await.unwrap();
    files.sort_by(|one, other| one.name.cmp(&other.name));
    assert!(files.iter().map(|file| &file.name).eq(&names));
    assert_eq!(target.read(&files[0], 0..1).await.unwrap(), "x");
    assert_eq!(target.remove(&files[0]).await.unwrap(), Removal::Gone);
    assert_eq!(target.list("chain/000").await.unwrap().len(), 9);
    assert!(target.create("packs/a", "x".into(), Some(wall_clock_ms() + 60_000)).await.is_err());
    assert!(target.lock(&files[1], wall_clock_ms() + 60_000).await.is_err());
}
