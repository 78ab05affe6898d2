//! Samples of repair requests and repair tokens.

use super::Samples;
use super::fragment::{header, owner, stripe};
use super::object::TIME;
use bytes::Bytes;
use plinth_protocol::repair::*;
use plinth_protocol::storage::{ReadFrames, StorageAction};
use plinth_protocol::{DiskId, Incarnation, NodeId, PgId};

pub fn scope() -> TokenScope {
    let stripes = [(PgId(3), vec![stripe().stripe])].into();
    TokenScope { gateway: NodeId(9), worker: NodeId(4), action: TokenAction::Read, stripes }
}

pub fn token() -> RepairToken {
    RepairToken { fence: 300, until: TIME, scope: scope() }
}

pub fn damaged() -> MarkMissing {
    MarkMissing { owner: owner(), stripe: stripe(), index: 0 }
}

pub fn query() -> RepairsQuery {
    RepairsQuery { before: TIME, after: Some(Bytes::from_static(b"row 1")), spare: 1, parked: [(PgId(3), 4)].into() }
}

pub fn page() -> RepairsPage {
    RepairsPage { stripes: vec![(owner(), stripe())], next: Some(Bytes::from_static(b"row 2")), next_spare: Some(2) }
}

pub fn samples(samples: &mut Samples) {
    let (disk, incarnation) = (DiskId(7), Incarnation(2));
    let rebuild = RebuildFragment { fence: 300, disk, incarnation, generation: 5, stripe: stripe(), header: header() };
    let read = StorageAction::Read(ReadFrames { fragment: stripe().fragment(0), first: 0, count: 1 });
    let ticketed = RequestWithToken { fence: 300, request: super::storage::request(read) };
    let foreground = Foreground { requests: 300, sum_us: 90_000 };
    samples.numbered(TokenAction::ALL);
    samples.record([scope()]);
    samples.record([token()]);
    samples.record([rebuild.clone()]);
    samples.record([ticketed.clone()]);
    samples.choice([RepairRequest::Rebuild(rebuild), RepairRequest::WithToken(ticketed)]);
    samples.record([foreground.clone()]);
    samples.record([Rebuilt { damaged: 4, foreground }]);
    samples.record([damaged()]);
    samples.record([query()]);
    samples.record([page(), RepairsPage::EMPTY]);
}

pub fn add_present_keys(samples: &mut Samples) {
    use plinth_protocol::repair::renamed::{BodyName, PresentKeysPage, PresentKeysQuery};
    let body = BodyName { key: "staged".into(), id: Some(plinth_protocol::VersionId(9)) };
    let bucket = plinth_protocol::BucketId(7);
    let query = PresentKeysQuery { bucket, bodies: vec![body.clone()], after: Some("a".into()) };
    let page = PresentKeysPage { found: vec![(0, "b".into())], next: Some("c".into()) };
    samples.record([body]);
    samples.record([query.clone()]);
    samples.record([page.clone()]);
    samples.choice([plinth_protocol::meta::Query::PresentKeys(query)]);
    samples.choice([plinth_protocol::meta::Reply::PresentKeys(page)]);
}
