//! The rules for buckets: names, configurations, quotas, snapshots and point-in-time recovery.

pub(crate) mod configuration;
pub(crate) mod cut_snapshots;
pub(crate) mod names_and_tokens;
pub(crate) mod open_buckets;
pub(crate) mod point_in_time;
pub(crate) mod point_in_time_recovery;
pub mod quota_plan;
pub(crate) mod quota_room;
pub(crate) mod quotas;
pub(crate) mod snapshots;
