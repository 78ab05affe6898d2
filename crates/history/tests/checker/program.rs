//! Tests of the command `plinth-history check`: its exit codes, which scripts read, and its report, which people read.

use crate::store::{self, Shape};
use plinth_history::{History, Operation};
use std::path::PathBuf;
use std::process::Command;

const SHAPE: Shape = Shape { clients: 4, keys: 8, requests: 4_000, unanswered_percent: 1, lists: true };

/// A file in the folder that cargo gives to integration tests.
fn file(name: &str, text: &str) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::write(&path, text).unwrap();
    path
}

fn run(arguments: &[&str], files: &[&PathBuf]) -> (i32, String) {
    let program = env!("CARGO_BIN_EXE_plinth-history");
    let output = Command::new(program).arg("check").args(arguments).args(files).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

#[test]
fn exit_codes_tell_pass_broken_not_meaningful_and_unreadable() {
    let operations = store::run(1, SHAPE);
    let history = |operations: Vec<Operation>| History::new(operations).unwrap().to_lines();
    let good = file("good.jsonl", &history(operations.clone()));
    let mut changed = operations;
    let last = changed.last_mut().unwrap();
    last.output.etag = Some("foreign".into());
    last.output.status = Some(200);
    (last.output.size, last.output.sha) = (Some(1), Some("s".into()));
    let bad = file("bad.jsonl", &history(changed));
    let short = file("short.jsonl", &history(store::run(1, Shape { requests: 100, ..SHAPE })));
    let torn = file("torn.jsonl", "{\"format\":");

    let (code, text) = run(&[], &[&good]);
    assert!(code == 0 && text.contains("PASS: "), "{code}: {text}");
    let (code, text) = run(&[], &[&short, &bad, &good]);
    assert!(code == 1 && text.contains("an object was read that nobody wrote"), "{code}: {text}");
    let (code, text) = run(&[], &[&short, &good]);
    assert!(code == 2 && text.contains("NOT MEANINGFUL"), "{code}: {text}");
    assert_eq!(run(&["--answered-min=50"], &[&short]).0, 0);
    let (code, text) = run(&[], &[&good, &torn]);
    assert!(code == 4 && text.contains("torn.jsonl: line 1: EOF"), "{code}: {text}");

    let (code, text) = run(&["--json"], &[&bad]);
    let json: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((code, &json["report"]["verdict"]), (1, &"broken".into()));
    assert_eq!(json["report"]["violations"][0]["breach"], "never-written");
}
