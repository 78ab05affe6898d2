//! `plinth diag`: collects diagnostic data for finding a fault into one archive, with a manifest of its contents.
//!
//! Redaction uses an allow list, so that a new field of a log line is left out until somebody has reviewed it.

use crate::answers;
use crate::doctor::of_machine;
use plinth_admin::cluster::requests::{ListDisks, ListNodes, ShowLayout, ShowRaft, ShowUpgrade};
use plinth_admin::gc::requests::ShowGarbage;
use plinth_admin::health::requests::ShowStatus;
use plinth_admin::inspection::doctor;
use plinth_admin::inspection::lines;
use plinth_admin::inspection::questions::INSPECTION_TIME_MAX;
use plinth_admin::jobs::requests::ListJobs;
use plinth_admin::operations::AnyOperation;
use plinth_admin::operator::Operator;
use plinth_admin::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_diagnostics::inspection::facts::Version;
use plinth_diagnostics::wording::bytes_text;
use plinth_local::files;
use plinth_node::config::{Config, RoleName};
use plinth_node::{clock, fsck};
use plinth_protocol::cluster::inspection::{Inspection, LineKind};
use serde_json::{Value, json};
use std::io;
use std::path::PathBuf;

/// The requests whose answers are collected, each with the name of its file.
const REQUESTS: [(&str, &dyn AnyOperation); 8] = [
    ("status.json", &ShowStatus { exit_status: false }),
    ("node-list.json", &ListNodes),
    ("disk-list.json", &ListDisks),
    ("raft-status.json", &ShowRaft),
    ("job-list.json", &ListJobs),
    ("layout-show.json", &ShowLayout { plan: None }),
    ("gc-status.json", &ShowGarbage),
    ("upgrade-status.json", &ShowUpgrade),
];
/// Fields whose text is kept: they name machines, or are words of the program. Numbers are always kept.
const KEPT: &str = "address apiVersion at began by changed check cluster code commit created device disk domain ended event \
    failure fix from group health id job kernel kind leader learners level msg name next node nodes numbers of_node \
    operation options path peer point purpose request_id role roles severity stages state stops target to ts unit version \
    voter voters";
/// Documents that name only machines. They are kept whole.
const OF_MACHINES: [&str; 9] = [
    "node-list.json",
    "disk-list.json",
    "raft-status.json",
    "layout-show.json",
    "upgrade-status.json",
    "doctor.json",
    "machine.json",
    "program.json",
    "files.json",
];
/// Labels of metrics that tenants choose.
const TENANTS_LABELS: [&str; 2] = ["bucket=", "account="];
const REDACTED: &str = "(redacted)";

/// Where a diagnostic file goes.
#[derive(Debug, clap::Args)]
pub struct BundleArgs {
    /// The file to write, a tar archive in gzip. It must not exist.
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// Keeps what is left out by default: names of buckets, objects and accounts, access key ids, addresses of clients.
    #[arg(long)]
    pub no_redact: bool,
}

/// An archive that is being collected.
struct Bundle<'a> {
    args: &'a BundleArgs,
    entries: Vec<(String, Vec<u8>)>,
    /// What could not be collected, and why.
    missing: Vec<answers::MissingEntry>,
}

/// Replaces all text but that of the fields in [`KEPT`].
fn redact(value: &mut Value, is_kept: bool) {
    match value {
        Value::String(text) if !is_kept && !text.is_empty() => *text = REDACTED.into(),
        Value::Array(items) => items.iter_mut().for_each(|item| redact(item, is_kept)),
        Value::Object(fields) => {
            for (name, field) in fields {
                redact(field, KEPT.split_whitespace().any(|kept| kept == name));
            }
        }
        _ => {}
    }
}

/// Removes the settings that name tenants or may carry credentials in a URL.
fn redact_settings(settings: &mut Value) {
    for setting in ["/gateway/event_targets", "/gateway/replication_targets", "/tracing/otlp_url"] {
        if let Some(value) = settings.pointer_mut(setting) {
            redact(value, false);
        }
    }
}

impl<'a> Bundle<'a> {
    fn begin(args: &'a BundleArgs) -> Result<Self, Error> {
        if files::exists(&args.to) {
            return Err(Error::new(ErrorCode::Occupied, format!("{} exists: name another file", args.to.display())));
        }
        Ok(Bundle { args, entries: Vec::new(), missing: Vec::new() })
    }

    fn add(&mut self, path: String, found: Result<Value, Error>) {
        let mut value = match found {
            Ok(value) => value,
            Err(error) => return self.missing.push(answers::MissingEntry { path, error: error.to_string() }),
        };
        let name = path.rsplit('/').next().unwrap_or_default();
        match name {
            _ if self.args.no_redact || OF_MACHINES.contains(&name) => {}
            "settings.json" => redact_settings(&mut value),
            "metrics.txt" => {
                let is_general = |line: &&str| TENANTS_LABELS.iter().all(|label| !line.contains(label));
                value = Vec::from_iter(value.as_str().unwrap_or_default().lines().filter(is_general)).join("\n").into();
            }
            _ => redact(&mut value, false),
        }
        let text = match value {
            Value::String(text) => text,
            Value::Array(lines) if name.ends_with(".jsonl") => lines.iter().map(|line| format!("{line}\n")).collect(),
            other => format!("{other:#}\n"),
        };
        self.entries.push((path, text.into()));
    }

    fn write(mut self) -> Result<Report, Error> {
        let now_ms = clock::wall_clock_ms();
        let entry = |(path, bytes): &(String, Vec<u8>)| answers::BundleEntry {
            path: path.clone(),
            bytes: bytes.len(),
            sha256: plinth_sigv4::sha256_hex(bytes),
        };
        let manifest = answers::DiagBundle {
            file: self.args.to.clone(),
            created: Time(now_ms),
            by_version: Version::own().to_string(),
            redacted: !self.args.no_redact,
            items: self.entries.iter().map(entry).collect(),
            missing: self.missing.clone(),
        };
        self.entries.insert(0, ("manifest.json".into(), format!("{:#}\n", json!(manifest)).into()));
        let pack = |file: &mut dyn io::Write| {
            let mut archive = tar::Builder::new(flate2::write::GzEncoder::new(file, flate2::Compression::default()));
            for (path, bytes) in &self.entries {
                let mut header = tar::Header::new_gnu();
                header.set_size(bytes.len() as u64);
                header.set_mode(0o600);
                header.set_mtime(now_ms / 1000);
                archive.append_data(&mut header, format!("plinth-diag/{path}"), &bytes[..])?;
            }
            archive.into_inner()?.finish().map(drop)
        };
        files::write_secret_by(&self.args.to, pack).map_err(|error| file_error(&self.args.to, error))?;
        let bytes = bytes_text(self.entries.iter().map(|(_, bytes)| bytes.len() as u64).sum());
        let names = if self.args.no_redact {
            "It names buckets, accounts and clients"
        } else {
            "It names machines, not tenants"
        };
        let mut text = format!(
            "{}: {} files, {bytes}. {names}; see its manifest.json\n",
            self.args.to.display(),
            self.entries.len()
        );
        text.extend(self.missing.iter().map(|it| format!("MISSING {}: {}\n", json!(it.path), json!(it.error))));
        let exit = if self.missing.is_empty() { Exit::Done } else { Exit::Partial };
        Ok(Report { exit, ..Report::of(manifest, text) })
    }
}

/// Carries out `plinth diag bundle`. Exits 9 if something could not be collected.
pub async fn bundle(operator: &Operator, args: &BundleArgs) -> Result<Report, Error> {
    let (mut bundle, look) = (Bundle::begin(args)?, operator.look().await?);
    for (name, request) in REQUESTS {
        bundle.add(name.into(), request.run_untyped(operator).await.map(|report| report.answer.0));
    }
    bundle.add("doctor.json".into(), Ok(doctor::of_cluster(operator, &look).await.untyped().answer.0));
    let log = lines::query(&[LineKind::Change, LineKind::Event, LineKind::Slow], "", lines::LINES_MAX);
    for (name, question) in [
        ("settings.json", Inspection::Settings),
        ("machine.json", Inspection::Machine),
        ("program.json", Inspection::Program),
        ("metrics.txt", Inspection::Metrics),
        ("log.jsonl", Inspection::Lines(log)),
    ] {
        for (node, answer) in operator.inspect_all::<Value>(&look, INSPECTION_TIME_MAX, |_| question.clone()).await {
            let answer = answer.map(|mut answer| answer.get_mut("lines").map(Value::take).unwrap_or(answer));
            bundle.add(format!("nodes/{}/{name}", node.name), answer);
        }
    }
    bundle.write()
}

/// Carries out `plinth diag offline`. Writes nothing in the node's folders.
pub fn offline(config: &Config, args: &BundleArgs) -> Result<Report, Error> {
    let mut bundle = Bundle::begin(args)?;
    let disks = if config.has_role(RoleName::Storage) { &config.storage.disks[..] } else { &[] };
    bundle.add("settings.json".into(), Ok(json!(config)));
    bundle.add("machine.json".into(), Ok(json!(plinth_node::machine_facts::look(config, disks))));
    bundle.add("doctor.json".into(), Ok(of_machine(config).answer.0));
    let data = config.has_role(RoleName::Meta).then_some(&config.node.data).map(|data| ("meta".to_owned(), data));
    let disks = disks.iter().enumerate().map(|(index, disk)| (format!("disk-{index}"), disk));
    for (name, folder) in data.into_iter().chain(disks) {
        let size = |file: &std::path::PathBuf| json!({"path": file, "bytes": file.metadata().ok().map(|it| it.len())});
        let listed = files::list(folder).map(|entries| entries.iter().map(size).collect());
        bundle.add(format!("{name}/files.json"), listed.map_err(|error| file_error(folder, error)));
        bundle
            .add(format!("{name}/fsck.json"), fsck::check(folder, None, &crate::fsck::env()).map(|found| found.value));
    }
    bundle.write()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_collector_may_hold_a_token() {
        let mut settings = json!({"tracing": {"otlp_url": "https://otel/v1/traces?key=secret", "ratio": 0.5}});
        redact_settings(&mut settings);
        assert_eq!(settings, json!({"tracing": {"otlp_url": REDACTED, "ratio": 0.5}}));
    }

    #[test]
    fn text_of_a_field_that_nobody_has_judged_is_left_out() {
        let mut line =
            json!({"msg": "slow", "status": 200, "bucket": "salaries", "novel": ["x", {"node": "s1", "key": "k"}]});
        redact(&mut line, false);
        let novel = json!([REDACTED, {"node": "s1", "key": REDACTED}]);
        assert_eq!(line, json!({"msg": "slow", "status": 200, "bucket": REDACTED, "novel": novel}));
    }
}
