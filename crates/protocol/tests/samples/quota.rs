//! Samples for the golden files: quotas.

use super::Samples;
use super::object::TIME;
use plinth_protocol::bucket::quotas::*;
use plinth_protocol::meta::*;
use plinth_protocol::{BucketId, UploadId};

pub fn samples(samples: &mut Samples) {
    let (bucket, account) = (BucketId(9), || "sales".to_owned());
    let (quota, used) = (Quota { bytes: Some(300), objects: Some(0) }, QuotaUsage { bytes: 200, objects: 2 });
    let learn = LearnQuotas {
        account: account(),
        quota,
        elsewhere: used,
        counted: vec![(bucket, quota)],
        released: vec![BucketId(8)],
        as_of: TIME,
    };
    let parts = CountedParts { since: TIME, bytes: 300 };
    let fit = FitQuery { bucket, key: "k".into(), part: Some((UploadId(5), 2)), size_bytes: 300 };
    let counted = CountedBucket { bucket, quota: Quota::default(), used, account: account(), account_quota: quota };
    let page = QuotasPage { buckets: vec![counted.clone()], more: true };
    samples.record([quota]);
    samples.record([used]);
    samples.record([learn.clone()]);
    samples.record([parts]);
    samples.record([fit.clone()]);
    samples.record([counted]);
    samples.record([page.clone()]);
    samples.families([Command::Job(JobCommand::LearnQuotas(learn))]);
    samples.choice([Query::Fit(fit), Query::Quotas(bucket)]);
    samples.choice([Reply::Quotas(page)]);
}
