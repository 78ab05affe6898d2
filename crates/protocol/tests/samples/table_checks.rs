//! Samples of what feature level 20 adds for Iceberg tables.

use super::Samples;
use plinth_protocol::BucketId;
use plinth_protocol::bucket::snapshots::RecoveryState;
use plinth_protocol::keys::erasure::{RemnantKind, StartErasure};
use plinth_protocol::meta::WriteKind;

const WHEN: &str = "with checks of tables";

pub fn samples(samples: &mut Samples) {
    let start = StartErasure {
        buckets: vec![BucketId(0xb0)],
        selectors: Vec::new(),
        reason: "r".into(),
        found: Vec::new(),
        until: None,
        tables: vec!["b/t/".into()],
    };
    samples.grown(WHEN, start);
    samples.numbered(RemnantKind::ALL);
    samples.numbered(WriteKind::ALL);
    samples.grown(WHEN, RecoveryState { next: None, counts: Default::default(), are_tables_checked: true });
}
