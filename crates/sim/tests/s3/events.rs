//! Tests of S3 event notifications: their configuration, and the events that requests leave in the outbox.

use crate::s3::client::{Answer, Server, request};
use plinth_protocol::events::QueueName;
use std::time::Duration;
use tokio::time::Instant;

/// A server with a bucket, whose account may use the target `all` but not `theirs`.
async fn start() -> Server {
    let targets = [("all", "*"), ("theirs", "another")].map(|(name, account)| (name.into(), vec![account.into()]));
    let server = Server::start_with(|config| config.event_targets = targets.into()).await;
    server.send(request("PUT", "/bucket")).await.expect_status(200);
    server
}

fn rule(arn: &str) -> String {
    format!(
        "<QueueConfiguration><Id>r</Id><Queue>{arn}</Queue><Event>s3:ObjectCreated:*</Event>\
         <Event>s3:ObjectRemoved:Delete</Event><Filter><S3Key><FilterRule><Name>Prefix</Name><Value>in/</Value>\
         </FilterRule></S3Key></Filter></QueueConfiguration>"
    )
}

async fn configure(server: &Server, rules: &str) -> Answer {
    let body = format!("<NotificationConfiguration>{rules}</NotificationConfiguration>");
    server.send(request("PUT", "/bucket?notification").body(body)).await
}

async fn told(server: &Server, target: &str) -> Vec<String> {
    let bucket = server.client.bucket_now(&server.own("bucket")).await.unwrap().unwrap().bucket;
    let (group, end) = (server.client.group_of(bucket, ""), Instant::now() + Duration::from_secs(30));
    let queue = QueueName { target: target.into(), account: server.own("account-1") };
    let events = server.client.events(group, &queue, end).await.unwrap().events;
    events.iter().map(|event| format!("{:?} {}", event.kind, event.key)).collect()
}

#[tokio::test]
async fn a_configuration_reads_back_and_holds_from_its_answer_until_it_is_emptied() {
    let (server, rule) = (start().await, rule("arn:aws:sqs:us-east-1::all"));
    let stated = async || server.send(request("GET", "/bucket?notification")).await.expect_status(200).text();
    assert!(!stated().await.contains("<Queue"));
    configure(&server, &rule).await.expect_status(200);
    assert!(stated().await.contains(&rule));
    for path in ["/bucket/out", "/bucket/in/a"] {
        server.send(request("PUT", path).body("v")).await.expect_status(200);
    }
    server.send(request("PUT", "/bucket/in/b").header("x-amz-copy-source", "/bucket/out")).await.expect_status(200);
    let upload = server.send(request("POST", "/bucket/in/c?uploads")).await.element("UploadId").unwrap();
    let part = server.send(request("PUT", &format!("/bucket/in/c?partNumber=1&uploadId={upload}")).body("v")).await;
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag").unwrap());
    for _ in 0..2 {
        let list = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
        server.send(request("POST", &format!("/bucket/in/c?uploadId={upload}")).body(list)).await.expect_status(200);
        server.send(request("DELETE", "/bucket/in/a")).await.expect_status(204);
    }
    configure(&server, "").await.expect_status(200);
    server.send(request("DELETE", "/bucket/in/b")).await.expect_status(204);
    assert!(!stated().await.contains("<Queue"));
    assert_eq!(told(&server, "all").await, ["Test ", "Put in/a", "Copy in/b", "Complete in/c", "Deleted in/a"]);
}

#[tokio::test]
async fn a_tenant_can_name_no_destination_but_its_own_targets() {
    let server = start().await;
    let mut messages = Vec::new();
    for arn in ["sqs:::theirs", "sqs:::unknown", "sqs::another:theirs", "sqs::another:all", "sqs:mars::all", "sqs:::"] {
        let answer = configure(&server, &rule(&format!("arn:aws:{arn}"))).await.expect_error(400, "InvalidArgument");
        messages.push((answer.element("Message"), answer.element("ArgumentValue")));
    }
    assert_eq!(messages[0], messages[1], "a target of others looks like none");
    configure(&server, "<EventBridgeConfiguration/>").await.expect_error(501, "NotImplemented");
    assert!(!server.send(request("GET", "/bucket?notification")).await.text().contains("<Queue"));
    assert!(told(&server, "theirs").await.is_empty() && told(&server, "all").await.is_empty());
}
