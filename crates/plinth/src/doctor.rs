//! `plinth doctor --config`: checks this machine for a node that need not run, and reads its drives' SMART data.

use plinth_admin::inspection::answers::Doctor;
use plinth_admin::inspection::doctor::judge;
use plinth_admin::inspection::findings::Findings;
use plinth_admin::inspection::findings::Severity::{Advice, Problem};
use plinth_admin::report::Report;
use plinth_diagnostics::inspection::facts::Mount;
use plinth_node::config::{Config, RoleName};
use plinth_node::disks::smart;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Command;

/// Checks this machine for a node, with the drives' own opinion of themselves.
pub fn of_machine(config: &Config) -> Report {
    let disks = if config.has_role(RoleName::Storage) { &config.storage.disks[..] } else { &[] };
    let (machine, name, mut found) =
        (plinth_node::machine_facts::look(config, disks), &config.node.name, Findings::default());
    judge(&mut found, name, &machine);
    if let Err(text) = plinth_node::machine_facts::check_io_uring(config) {
        found.add(Problem, "kernel", name, text, "allow io_uring: docs/operations/installing.md, What a machine needs");
    }
    found.ran("settings");
    if let Err(error) = plinth_node::node::check(config) {
        found.add(Problem, "settings", name, error.text, "plinth config check --config FILE");
    }
    // smartctl can't see through LUKS, LVM or md.
    let drives = |mount: &Mount| match &smart::drives_under(&mount.point)[..] {
        [] => Vec::from_iter(Some(mount.device.clone()).filter(|it| it.starts_with("/dev/"))),
        drives => drives.iter().filter_map(|drive| Some(format!("/dev/{}", drive.file_name()?.display()))).collect(),
    };
    let devices: BTreeSet<String> =
        machine.folders.iter().filter_map(|folder| folder.mount.as_ref()).flat_map(drives).collect();
    for device in &devices {
        let answer = Command::new("smartctl").args(smart::OPTIONS).arg(device).output();
        let answer = answer.ok().and_then(|answer| serde_json::from_slice(&answer.stdout).ok()).unwrap_or_default();
        judge_smart(&mut found, name, device, &answer);
    }
    found.report(|ok, items| Doctor { ok, items }).untyped()
}

fn judge_smart(found: &mut Findings, node: &str, device: &str, answer: &Value) {
    found.ran("smart");
    let health = smart::Health::parse(answer);
    let replace =
        "plinth disk drain DISK for the disk whose plinth disk locate shows this device, then replace the drive";
    match (health.passed, health.defects.unwrap_or(0).saturating_add(health.unreadable.unwrap_or(0))) {
        (Some(false), _) => found.add(Problem, "smart", node, format!("{device} says that it is failing"), replace),
        (Some(true), 0) => {
            if let Some(why) = health.complaint() {
                found.add(Advice, "smart", node, format!("{device} {why}"), replace);
            }
        }
        (Some(true), count) => found.add(Advice, "smart", node, format!("{device} has {count} bad sectors"), replace),
        (None, _) => {
            let fix = "install smartmontools and run this as root; a virtual drive has no SMART";
            found.add(Advice, "smart", node, format!("{device} was not checked"), fix);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_admin::inspection::findings::Severity;
    use serde_json::json;

    #[test]
    fn a_drive_that_was_not_asked_does_not_count_as_sound() {
        let severity = |answer: Value| {
            let mut found = Findings::default();
            judge_smart(&mut found, "s1", "/dev/sda", &answer);
            found.0[0].severity
        };
        let worn = json!({"smart_status": {"passed": true}, "ata_smart_attributes": {"table": [{"id": 197, "raw": {"value": 8}}]}});
        assert_eq!(severity(json!({"smart_status": {"passed": true}})), Severity::Ok);
        assert_eq!(severity(json!({"smart_status": {"passed": false}})), Problem);
        assert_eq!((severity(worn), severity(Value::Null)), (Advice, Advice));
    }
}
