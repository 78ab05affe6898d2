//! Tests of HTTP forwarding headers, which a gateway trusts only from the proxies that its configuration names.

use crate::s3::client::{Request, Server, request};
use crate::s3::cluster::Asked;
use plinth_protocol::iam::Subject;
use serde_json::json;

/// A gateway that trusts one network, with a bucket and an object.
async fn trusting(network: &str, connections_per_source_max: usize) -> Server {
    let server = Server::start_with(|config| {
        config.trusted_proxies = vec![network.parse().unwrap()];
        config.connections_per_source_max = connections_per_source_max;
    })
    .await;
    server.send(request("PUT", "/bucket")).await.expect_status(200);
    server.send(request("PUT", "/bucket/k").body("v")).await.expect_status(200);
    server
}

fn get_from(address: &str) -> Request {
    request("GET", "/bucket/k").unsigned("x-forwarded-for", address)
}

#[tokio::test]
async fn a3_only_a_named_proxy_decides_source_ip_and_secure_transport() {
    for (network, is_trusted) in [("127.0.0.0/8", true), ("127.0.0.2", false)] {
        let server = trusting(network, 1000).await;
        let condition = json!({"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}, "Bool": {"aws:SecureTransport": "true"}});
        let allow = json!({"Effect": "Allow", "Action": "*", "Resource": "*", "Condition": condition});
        let user = server.user_with("account-1", "u", allow).await;
        let standard = |value| request("GET", "/bucket/k").unsigned("forwarded", value);
        for (ask, status) in [
            (get_from("192.0.2.1").unsigned("x-forwarded-proto", "https"), 200),
            (standard("for=192.0.2.1;proto=https"), 200),
            (get_from("192.0.2.1").unsigned("x-forwarded-proto", "http"), 403),
            (get_from("192.0.2.1"), 403),
            (get_from("192.0.2.1, 198.51.100.1").unsigned("x-forwarded-proto", "https"), 403),
            (standard("for=192.0.2.1;proto=https").unsigned("x-forwarded-for", "198.51.100.1"), 400),
            (get_from("unknown"), 400),
        ] {
            let case = format!("{network}: {:?}", ask.unsigned);
            assert_eq!(server.send_as(&user, ask).await.status, if is_trusted { status } else { 403 }, "{case}");
        }
        server.wire.take_actors();
        server.send(request("PUT", "/bucket/k").unsigned("x-forwarded-for", "192.0.2.1")).await.expect_status(200);
        let source = server.wire.take_actors().remove(0).unwrap().source.unwrap();
        assert_eq!(source, if is_trusted { "192.0.2.1" } else { "127.0.0.1" });
    }
}

#[tokio::test]
async fn a3_wrong_signatures_lock_a_key_for_their_sender_and_not_for_the_proxy() {
    for (network, other_status) in [("127.0.0.1", 200), ("127.0.0.2", 403)] {
        let server = trusting(network, 1000).await;
        let key = server.add_key("account-1", Subject::Root).await;
        let is_locked = async {
            let wrong = Request { secret: "wrong".into(), ..get_from("192.0.2.1") };
            while server.send_as(&key, wrong.clone()).await.element("Code").unwrap() == "SignatureDoesNotMatch" {}
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), is_locked).await.expect("a lock");
        server.send_as(&key, get_from("192.0.2.1")).await.expect_error(403, "AccessDenied");
        server.send_as(&key, get_from("192.0.2.2")).await.expect_status(other_status);
    }
}

#[tokio::test]
async fn a3_the_limit_of_one_address_holds_for_each_client_and_not_for_the_proxy() {
    let server = trusting("127.0.0.1", 1).await;
    server.wire.hold(Asked::is_commit);
    let mut first = server.connect().await;
    first.write(&request("PUT", "/bucket/new").unsigned("x-forwarded-for", "192.0.2.1").sign(&server)).await;
    server.wire.holds().await;
    server.send(get_from("192.0.2.1")).await.expect_error(503, "SlowDown");
    server.send(get_from("192.0.2.2")).await.expect_status(200);
    server.wire.heal();
    first.answer(false).await.expect_status(200);
    first.exchange(&get_from("192.0.2.1").sign(&server), false).await.expect_status(200);
}
