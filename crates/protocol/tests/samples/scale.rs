//! Samples of the index of stripes, the lanes of garbage collection, and jobs in parts.

use super::object::TIME;
use super::{Samples, jobs, lifecycle};
use bytes::Bytes;
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::meta::*;
use plinth_protocol::{DiskId, JobId, PgId, StripeId};

const LEVEL: &str = "level 14";

pub fn samples(samples: &mut Samples) {
    let (lane, row) = (DeleteLane { index: 2, count: 8 }, Bytes::from_static(b"\x00row 1"));
    let divide = DivideJob { job: JobId(101), fence: 300, parts: vec![(row.clone(), jobs::progress())] };
    samples.record([lane]);
    samples.record([IndexState { is_complete: true, rows: 300 }]);
    samples.grown(
        LEVEL,
        ShardStat { index: Some(IndexState { is_complete: false, rows: 300 }), ..super::queries::shard_stat() },
    );
    samples.record([divide.clone()]);
    samples.families([Command::Job(JobCommand::IndexStripes), Command::Job(JobCommand::DivideJob(divide))]);
    samples.grown(LEVEL, DueQuery { before: TIME, after: None, limit: 256, age_ms: None, lane: Some(lane) });
    samples.grown(LEVEL, ParkedQuery { disk: DiskId(9), after: None, limit: 256, lane: Some(lane) });
    samples.grown(LEVEL, StripesPlace { holder: StripeHolder::Object, row, is_in_index: true });
    samples.grown(LEVEL, StripesQuery { after: None, from: StripeId(0), to: None, groups: vec![PgId(3), PgId(300)] });
    samples.grown(LEVEL, JobRow { is_divided: true, ..jobs::job() });
    samples.grown(LEVEL, JobsQuery { finished: false, level: Some(14), parts_of: Some(JobId(101)) });
    samples.grown(LEVEL, LeaseJob { part: Some(3), ..jobs::take() });
    samples.grown(LEVEL, ReportJob { part: Some(3), ..jobs::report() });
    samples.grown(LEVEL, BucketScanCursor { last: Some("tables".into()), ..lifecycle::bucket_scan() });
}
