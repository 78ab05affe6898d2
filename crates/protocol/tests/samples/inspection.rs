//! Samples for the golden files: operators' queries about one node, and the requests of an upgrade.

use super::Samples;
use plinth_protocol::JobId;
use plinth_protocol::cluster::inspection::*;
use plinth_protocol::meta::*;

pub fn samples(samples: &mut Samples) {
    let query = LinesQuery { kinds: vec![LineKind::Slow], after: 7, containing: "AB12".into(), limit: 50 };
    samples.numbered(LineKind::ALL);
    samples.record([query.clone()]);
    samples.choice([
        Inspection::Lines(query),
        Inspection::Traffic(2_000),
        Inspection::Metrics,
        Inspection::Settings,
        Inspection::Machine,
        Inspection::Program,
    ]);
    samples.choice([
        AdminRequest::Inspect(Inspection::Program),
        AdminRequest::NoteCommand("mai: node cordon s1".into()),
        AdminRequest::Restart,
        AdminRequest::FinalizeUpgrade,
    ]);
    let report = ReportJob {
        job: JobId(100),
        fence: 7,
        lease_ms: 30_000,
        progress: None,
        cursor: None,
        end: None,
        part: None,
        failure: None,
        is_partial: false,
    };
    samples.families([Command::Job(JobCommand::ReportUpgrade(report))]);
}
