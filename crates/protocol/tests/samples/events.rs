//! Samples for the golden files: events and their queues.

use super::Samples;
use super::object::TIME;
use plinth_protocol::bucket::{BucketChange, BucketRules};
use plinth_protocol::events::*;
use plinth_protocol::meta::*;
use plinth_protocol::{NodeId, RequestId, VersionId};

pub fn samples(samples: &mut Samples) {
    let rule = EventRule {
        id: "new".into(),
        arn: "arn:aws:sqs:::index".into(),
        kinds: vec![EventKind::AnyCreated],
        prefix: "a b/".into(),
        suffix: ".csv".into(),
        filters: vec![("Prefix".into(), "a+b/".into()), ("Suffix".into(), ".csv".into())],
    };
    let notifications = Notifications { bucket: "logs".into(), account: "sales".into(), rules: vec![rule.clone()] };
    let name = notifications.queue(&rule);
    let event = Event {
        offset: 300,
        kind: EventKind::Put,
        at: TIME,
        ordinal: 2,
        bucket: "logs".into(),
        rule: "new".into(),
        key: "a b/k.csv".into(),
        version: Some(VersionId(5)),
        size_bytes: Some(9),
        etag: Some("07".repeat(16)),
        request: RequestId(6),
        principal: Some("arn:aws:iam::sales:root".into()),
        source: Some("10.0.0.1".into()),
    };
    let page = EventsPage { first: 3, events: vec![event.clone()] };
    samples.numbered(EventKind::ALL);
    samples.record([rule]);
    samples.record([notifications.clone()]);
    samples.grown(
        "with events",
        BucketRules { notifications: Some(Box::new(notifications.clone())), ..BucketRules::default() },
    );
    samples.choice([BucketChange::Notifications(notifications)]);
    samples.record([name.clone()]);
    samples.record([event]);
    samples.record([page.clone()]);
    samples.choice([Query::Events(name.clone())]);
    samples.choice([Reply::Events(page)]);
    queues(samples, name);
}

fn queues(samples: &mut Samples, name: QueueName) {
    let next = QueuePlace { number: 3, offset: 300, at: Some(TIME) };
    let lease = QueueLease { node: NodeId(4), fence: 77, until: TIME };
    let error = QueueError { reason: "503".into(), tries: 2, retry_at: TIME };
    let row = QueueRow { next, lease: Some(lease.clone()), error: Some(error.clone()), ..QueueRow::new(name.clone()) };
    let take = LeaseQueue { node: NodeId(4), backlog_bytes_max: 1 << 20 };
    let report = QueueReport { fence: 77, delivered: 4, error: Some("503".into()) };
    let change = ChangeQueue { queue: name.clone(), change: QueueChange::Drop };
    let (query, page) = (QueuesQuery { after: Some(name) }, QueuesPage { queues: vec![row.clone()], more: true });
    samples.record([next]);
    samples.record([lease]);
    samples.record([error]);
    samples.record([row.clone()]);
    samples.record([take.clone()]);
    samples.record([report.clone()]);
    samples.record([change.clone()]);
    samples.record([query.clone()]);
    samples.record([page.clone()]);
    samples.choice([QueueChange::Lease(take), QueueChange::Report(report), QueueChange::Trim]);
    samples.choice([QueueChange::Test("logs".into()), QueueChange::Replay(TIME), QueueChange::Drop]);
    samples.families([Command::Job(JobCommand::ChangeQueue(change))]);
    samples.choice([Outcome::Queue(Box::new(row))]);
    samples.choice([Query::Queues(query)]);
    samples.choice([Reply::Queues(page)]);
}
