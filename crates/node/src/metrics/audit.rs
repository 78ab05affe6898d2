//! The metrics of a node's audit trail.

use crate::audit::Audit;
use crate::metrics::export::{counter_of, gauge};
use prometheus::proto::MetricFamily;

/// Exports the figures of the spool.
pub(crate) fn families(audit: &Audit) -> Vec<MetricFamily> {
    let state = audit.spool.state();
    let of = |name, help, value: u64| gauge(name, help, vec![(vec![], value as f64)]);
    vec![
        counter_of(
            "plinth_audit_records_total",
            "Audit records that this node has made durable.",
            state.written.0 as f64,
        ),
        counter_of(
            "plinth_audit_lost_records_total",
            "Audit records that were dropped because the spool had no room.",
            audit.spool.lost() as f64,
        ),
        of("plinth_audit_spool_bytes", "Bytes in the audit spool.", state.held_bytes),
        of(
            "plinth_audit_spool_capacity_bytes",
            "Bytes at which the audit spool is full.",
            audit.spool.capacity_bytes(),
        ),
        of(
            "plinth_audit_unexported_records",
            "This node's audit records that the syslog server may lack.",
            audit.unexported().unwrap_or(0),
        ),
    ]
}
