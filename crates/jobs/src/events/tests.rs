//! Tests of the delivery rounds and the messages of event notifications.

use super::*;
use plinth_protocol::events::EventKind;
use plinth_protocol::{HybridTime, RequestId, VersionId};
use serde_json::{Value, json};

fn event(key: &str) -> Event {
    Event {
        offset: 0,
        kind: EventKind::Put,
        at: HybridTime::from_millis(1_700_000_000_007),
        ordinal: 26,
        bucket: "b".into(),
        rule: "new".into(),
        key: key.into(),
        version: Some(VersionId(255)),
        size_bytes: Some(3),
        etag: Some("01".repeat(16) + "-2"),
        request: RequestId(9),
        principal: Some("mai".into()),
        source: Some("10.0.0.1".into()),
    }
}

/// Confirms so many rounds, then never answers.
struct Stalling(usize, Vec<String>);

impl Sink for Stalling {
    fn messages_max(&self) -> usize {
        3
    }

    fn send<'a>(&'a mut self, messages: &'a [Message]) -> BoxFuture<'a, Result<(), SinkError>> {
        self.1.push(messages.iter().map(|message| &message.key[2..]).collect());
        if self.1.len() > self.0 { Box::pin(std::future::pending()) } else { Box::pin(async { Ok(()) }) }
    }
}

#[tokio::test(start_paused = true)]
async fn no_round_repeats_a_key_and_only_confirmed_rounds_count() {
    let page = EventsPage { first: 10, events: ["a", "b", "a", "c", "d", "e", "e"].map(event).into() };
    let mut sink = Stalling(9, Vec::new());
    assert_eq!(send(&mut sink, &page, &mut 8, &Default::default(), "sales", "r").await, (17, None));
    assert_eq!(sink.1, ["ab", "acd", "e", "e"]);
    let mut sink = Stalling(1, Vec::new());
    assert_eq!(
        send(&mut sink, &page, &mut 8, &Default::default(), "sales", "r").await,
        (12, Some("no confirmation within 10s".into()))
    );
    assert_eq!(sink.1, ["ab", "acd"]);
}

#[tokio::test(start_paused = true)]
async fn rounds_grow_from_one_event_after_a_failure() {
    let page = EventsPage { first: 0, events: ["a", "b", "c", "d", "e", "f", "g"].map(event).into() };
    let mut sink = Stalling(9, Vec::new());
    assert_eq!(send(&mut sink, &page, &mut 1, &Default::default(), "sales", "r").await, (7, None));
    assert_eq!(sink.1, ["a", "bc", "def", "g"]);
}

#[test]
fn a_target_takes_only_the_queues_of_its_accounts() {
    let sink = Box::new(|| Box::new(Stalling(0, Vec::new())) as Box<dyn Sink>);
    let target = Target { name: "t".into(), accounts: vec!["sales".into()], backlog_bytes_max: 1, sink };
    let takes = |name: &str, account: &str| target.takes(&QueueName { target: name.into(), account: account.into() });
    assert!(takes("t", "sales") && takes("t", "") && !takes("t", "other") && !takes("u", "sales"));
}

#[test]
fn a_message_has_the_form_of_s3() {
    let body: Value =
        serde_json::from_slice(&Message::new(&event("a b/ü+=.csv"), &Default::default(), "sales", "r").body).unwrap();
    let wanted = json!({ "Records": [{
        "eventVersion": "2.1", "eventSource": "aws:s3", "awsRegion": "r", "eventTime": "2023-11-14T22:13:20.007Z",
        "eventName": "ObjectCreated:Put",
        "userIdentity": { "principalId": "mai" },
        "requestParameters": { "sourceIPAddress": "10.0.0.1" },
        "responseElements": { "x-amz-request-id": "00000000000000000000000000000009", "x-amz-id-2": "" },
        "s3": {
            "s3SchemaVersion": "1.0", "configurationId": "new",
            "bucket": { "name": "b", "ownerIdentity": { "principalId": "sales" }, "arn": "arn:aws:s3:::b" },
            "object": {
                "key": "a+b/%C3%BC%2B%3D.csv", "size": 3, "eTag": "01010101010101010101010101010101-2",
                "versionId": "000000000000000000000000000000ff", "sequencer": "018BCFE5680700000000001A",
            },
        },
    }]});
    assert_eq!(body, wanted);
}
