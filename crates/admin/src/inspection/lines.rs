//! Reads the nodes' recent log lines, for `plinth events`, `slow list` and `request show`, and to show the changes that
//! preceded a warning.

use super::answers::{self, Before, Line, RecentChange};
use crate::columns::table;
use crate::inspection::questions::{INSPECTION_TIME_MAX, silent, silent_line};
use crate::inspection::requests::ShowEvents;
use crate::operator::Operator;
use crate::operator::look::Look;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::health::view::Reason;
use plinth_protocol::NodeId;
use plinth_protocol::cluster::inspection::{Inspection, LineKind, LinesQuery};
use plinth_protocol::cluster::map::State;
use plinth_protocol::meta::AdminRequest;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Pause between two looks for new lines.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);
/// Lines of one node in one answer.
pub const LINES_MAX: u32 = 5_000;
/// How long `status` and changing commands wait for a node's history.
const HISTORY_TIME_MAX: Duration = Duration::from_millis(500);
/// How long before a warning a change is told.
const CHANGES_BEFORE: Duration = Duration::from_secs(30 * 60);
/// Changes that `status` tells.
const CHANGES_MAX: usize = 8;
/// Each voter notes a command: the same one within this time is one.
const SAME_COMMAND_WITHIN: Duration = Duration::from_secs(2);

/// The events that only voters log.
const OF_VOTERS: [&str; 5] = ["operator_command", "node_state", "feature_level", "reason_began", "reason_ended"];

#[derive(Deserialize)]
struct Answer {
    last: u64,
    lines: Vec<Map<String, Value>>,
}

/// The lines of all nodes in the order of their times, and the nodes that have not answered.
pub struct Lines {
    /// Each is an object.
    pub lines: Vec<Value>,
    /// Names of nodes.
    pub silent: Vec<String>,
}

/// Up to which line each node has been read.
type Places = BTreeMap<NodeId, u64>;

fn time_of(line: &Value) -> OffsetDateTime {
    OffsetDateTime::parse(text_of(line, "ts"), &Rfc3339).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

fn text_of<'a>(line: &'a Value, field: &str) -> &'a str {
    line[field].as_str().unwrap_or_default()
}

/// Returns a line's time to the millisecond.
fn stamp(line: &Value) -> String {
    let time = time_of(line);
    format!("{}T{:02}:{:02}:{:02}.{:03}Z", time.date(), time.hour(), time.minute(), time.second(), time.millisecond())
}

/// Returns a line for people.
fn line_text(line: &Value) -> String {
    let is_own = |name: &str| !["ts", "level", "msg", "target", "node", "role", "event"].contains(&name);
    let fields = line.as_object().into_iter().flatten().filter(|(name, value)| is_own(name) && **value != "");
    let fields: String = fields.map(|(name, value)| format!(" {name}={value}")).collect();
    let [node, level, message] = ["node", "level", "msg"].map(|field| text_of(line, field));
    format!("{} {node} {} {message}{fields}", stamp(line), level.to_uppercase()).replace('\n', " ") + "\n"
}

/// Asks for lines of some kinds.
pub fn query(kinds: &[LineKind], containing: &str, limit: u32) -> LinesQuery {
    LinesQuery { kinds: kinds.to_vec(), after: 0, containing: containing.into(), limit }
}

/// Reads all nodes' lines from their places on, and moves these.
async fn read_on(operator: &Operator, look: &Look, query: &LinesQuery, places: &mut Places, time: Duration) -> Lines {
    let after = |node| places.get(&node).copied().unwrap_or(0);
    let answers = operator
        .inspect_all::<Answer>(look, time, |node| {
            Inspection::Lines(LinesQuery { after: after(node.node), ..query.clone() })
        })
        .await;
    let (silent, mut all) = (silent(&answers), Vec::new());
    for (node, answer) in answers {
        let Ok(Answer { last, lines }) = answer else { continue };
        // All nodes of a demo number the same lines.
        let readers = look.map.nodes.iter().filter(|other| other.node == node.node || operator.demo);
        places.extend(readers.map(|reader| (reader.node, last)));
        // A node does not choose whose name its lines bear.
        let name = if operator.demo { "demo" } else { &node.name };
        // Nor does another node than a voter speak for the operators or the cluster.
        let is_voter = look.map.voters.contains(&node.node);
        let is_own =
            |line: &Map<_, _>| is_voter || OF_VOTERS.iter().all(|it| line.get("event").is_none_or(|event| event != it));
        all.extend(lines.into_iter().take(query.limit as usize).filter(is_own).map(|mut line| {
            line.insert("node".into(), name.into());
            Value::Object(line)
        }));
    }
    all.sort_by_cached_key(time_of);
    let mut last_command: Option<(Value, OffsetDateTime)> = None;
    all.retain(|line| {
        let is_copy = |(command, at): &(Value, OffsetDateTime)| {
            *command == line["command"] && time_of(line) - *at < SAME_COMMAND_WITHIN
        };
        match line["event"] == "operator_command" {
            true if last_command.as_ref().is_some_and(is_copy) => return false,
            true => last_command = Some((line["command"].clone(), time_of(line))),
            false => {}
        }
        true
    });
    Lines { lines: all, silent }
}

/// Reads the lines that a query asks for, of each node.
pub async fn read(operator: &Operator, look: &Look, query: &LinesQuery) -> Lines {
    read_on(operator, look, query, &mut Places::new(), INSPECTION_TIME_MAX).await
}

impl Lines {
    fn latest(mut self, limit: u32) -> Lines {
        self.lines.drain(..self.lines.len().saturating_sub(limit as usize));
        self
    }

    fn report<A>(self, answer: fn(Vec<Line>, Vec<String>) -> A, text: String) -> Report<A> {
        let text = text + &silent_line(&self.silent);
        Report::done(answer(self.lines.into_iter().map(Line).collect(), self.silent), text)
    }
}

/// Carries out `plinth events`.
pub(crate) async fn events(operator: &Operator, args: &ShowEvents) -> Result<Report<answers::LogLines>, Error> {
    let kinds: &[LineKind] = if args.changes { &[LineKind::Change] } else { &[LineKind::Change, LineKind::Event] };
    let (mut look, mut places) = (operator.look().await?, Places::new());
    let mut found = read_on(operator, &look, &query(kinds, "", args.limit), &mut places, INSPECTION_TIME_MAX).await;
    found = found.latest(args.limit);
    if !args.follow {
        let text = found.lines.iter().map(line_text).collect();
        return Ok(found.report(|items, silent| answers::LogLines { items, silent }, text));
    }
    loop {
        for line in found.lines {
            let text = line_text(&line);
            if !operator.observer.append(&Report::of(answers::LogLine { line: Line(line) }, text)) {
                let nothing = answers::LogLines { items: Vec::new(), silent: found.silent };
                return Ok(Report { is_shown: true, ..Report::done(nothing, "") });
            }
        }
        tokio::time::sleep(FOLLOW_EVERY).await;
        // While no node answers there is nothing new; they are asked again.
        look = operator.look().await.unwrap_or(look);
        found = read_on(operator, &look, &query(kinds, "", LINES_MAX), &mut places, INSPECTION_TIME_MAX).await;
    }
}

/// Carries out `plinth slow list`.
pub(crate) async fn slow(operator: &Operator, limit: u32) -> Result<Report<answers::SlowList>, Error> {
    let found = read(operator, &operator.look().await?, &query(&[LineKind::Slow], "", limit)).await.latest(limit);
    let cells = |line: &Value| {
        let [node, id, operation, bucket, stages] =
            ["node", "request_id", "operation", "bucket", "stages"].map(|field| text_of(line, field).to_owned());
        let seconds = format!("{:.2}", line["duration_s"].as_f64().unwrap_or_default());
        vec![stamp(line), node, id, operation, bucket, line["status"].to_string(), seconds, stages]
    };
    let rows: Vec<Vec<String>> = found.lines.iter().map(cells).collect();
    let text = table(&["TIME", "NODE", "REQUEST", "API", "BUCKET", "STATUS", "SECONDS", "STAGES"], &rows);
    Ok(found.report(|items, silent| answers::SlowList { items, silent }, text))
}

/// Carries out `plinth request show`.
pub(crate) async fn request(operator: &Operator, id: &str) -> Result<Report<answers::Request>, Error> {
    let look = operator.look().await?;
    let mut found = read(operator, &look, &query(LineKind::ALL, &format!("\"request_id\":\"{id}\""), LINES_MAX)).await;
    if found.lines.is_empty() {
        let text = format!("no node has request {id} in memory any more; search the gateways' logs for it");
        return Err(Error::new(ErrorCode::NotFound, format!("{text}\n{}", silent_line(&found.silent)).trim_end()));
    }
    let mut text: String = found.lines.iter().map(line_text).collect();
    if let Some(trace) = found.lines.iter().find_map(|line| line["trace_id"].as_str()) {
        let wanted = query(&[LineKind::Request], &format!("\"event\":\"span\",\"trace_id\":\"{trace}\""), LINES_MAX);
        let mut spans = read(operator, &look, &wanted).await.lines;
        spans.sort_by_cached_key(begin_of);
        text += &format!("\nTRACE {trace}\n{}", spans_text(&spans));
        found.lines.extend(spans);
    }
    Ok(found.report(|items, silent| answers::Request { items, silent }, text))
}

fn begin_of(span: &Value) -> OffsetDateTime {
    let duration = span["duration_s"].as_f64().and_then(time::Duration::checked_seconds_f64).unwrap_or_default();
    time_of(span).saturating_sub(duration)
}

/// Draws spans as a tree, each below its parent.
fn spans_text(spans: &[Value]) -> String {
    let is_root = |span: &&Value| spans.iter().all(|other| other["span_id"] != span["parent_id"]);
    let mut next: Vec<(usize, &Value)> = spans.iter().rev().filter(is_root).map(|span| (0, span)).collect();
    let mut rows = Vec::new();
    // Bounded by the count: spans come from other machines, and might refer to each other.
    while let Some((depth, span)) = next.pop().filter(|_| rows.len() < spans.len()) {
        let offset = (begin_of(span) - begin_of(&spans[0])).as_seconds_f64() * 1e3;
        let took = span["duration_s"].as_f64().unwrap_or_default() * 1e3;
        let name = format!("{}{} {}", "  ".repeat(depth), text_of(span, "name"), text_of(span, "peer"));
        let [node, error] = ["node", "error"].map(|field| text_of(span, field).to_owned());
        rows.push(vec![name, node, format!("{offset:.1}"), format!("{took:.1}"), error]);
        next.extend(spans.iter().rev().filter(|it| it["parent_id"] == span["span_id"]).map(|it| (depth + 1, it)));
    }
    table(&["SPAN", "NODE", "AT MS", "TOOK MS", "ERROR"], &rows)
}

/// Tells the voters of a command that has changed something, so that `status` and `events` can name it.
pub async fn note(operator: &Operator, command: String) {
    let (map, request) = (operator.client.map(), AdminRequest::NoteCommand(command));
    let voters = map.voters.iter().filter_map(|voter| map.node(*voter)).filter(|node| node.state == State::Up);
    // The command is done, whoever hears of it.
    futures_util::future::join_all(voters.map(|node| operator.ask(node, &request, HISTORY_TIME_MAX))).await;
}

/// Returns since when the newest reason has held, if the leader has noticed it, and what changed shortly before.
pub async fn changes_before(operator: &Operator, look: &Look, reasons: &[Reason]) -> (Option<Before>, String) {
    if reasons.is_empty() {
        return (None, String::new());
    }
    let wanted = query(&[LineKind::Change], "", 200);
    let lines = read_on(operator, look, &wanted, &mut Places::new(), HISTORY_TIME_MAX).await.lines;
    let codes: Vec<&str> = reasons.iter().map(|reason| reason.code.as_str()).collect();
    let now = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(operator.now_ms);
    let (began, changes) = choose_changes(&lines, &codes, now);
    let since = began.map_or("not known yet".into(), |line| format!("{}, {}", stamp(line), text_of(line, "code")));
    let mut text = format!("BEGAN      {since}; changes in the {} minutes before:", CHANGES_BEFORE.as_secs() / 60);
    text += if changes.is_empty() { " none that a running node knows of\n" } else { "\n" };
    let mut items = Vec::new();
    for (line, what) in changes {
        text += &format!("  {}  {}\n", stamp(line), what.replace('\n', " "));
        items.push(RecentChange { at: stamp(line), text: what });
    }
    (Some(Before { began: began.map(stamp), changes: items }), text)
}

fn choose_changes<'a>(
    lines: &'a [Value],
    codes: &[&str],
    now: OffsetDateTime,
) -> (Option<&'a Value>, Vec<(&'a Value, String)>) {
    // A new leader tells again what the last one has told: the first line after the last end counts.
    let began = |code: &&str| {
        let own = lines.iter().rev().filter(|line| line["code"] == *code);
        own.take_while(|line| line["event"] == "reason_began").last()
    };
    let newest = codes.iter().filter_map(began).max_by_key(|line| time_of(line));
    // A reason that the leader has not told may have begun a moment ago.
    let from = newest.map_or(now, time_of).saturating_sub(CHANGES_BEFORE.try_into().unwrap_or_default());
    let until = newest.filter(|_| codes.iter().all(|code| began(code).is_some())).map(time_of);
    let recent = lines.iter().filter(|line| time_of(line) >= from && until.is_none_or(|until| time_of(line) <= until));
    let mut changes: Vec<(&Value, String)> = recent.filter_map(|line| Some((line, change_text(line)?))).collect();
    changes.drain(..changes.len().saturating_sub(CHANGES_MAX));
    (newest, changes)
}

fn change_text(line: &Value) -> Option<String> {
    let [node, changed] = ["node", "changed"].map(|field| text_of(line, field));
    Some(match text_of(line, "event") {
        "operator_command" => text_of(line, "command").into(),
        "node_started" if changed.is_empty() => format!("{node} started"),
        "node_started" => format!("{node} started, version {}; changed: {changed}", text_of(line, "version")),
        "node_state" => format!("{} became {}", text_of(line, "of_node"), text_of(line, "to").to_uppercase()),
        "feature_level" => format!("the feature level rose to {}", line["of_level"]),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn changes_are_those_before_the_warning_began_not_before_a_new_leader_saw_it() {
        let line = |minute: u8, event: &str, text: &str| json!({"ts": format!("2026-01-01T10:{minute:02}:00Z"), "event": event, "code": text, "command": text});
        let lines = [
            line(0, "operator_command", "long ago"),
            line(1, "reason_began", "D201"),
            line(2, "reason_ended", "D201"),
            line(39, "operator_command", "the cause"),
            line(40, "reason_began", "D201"),
            line(45, "operator_command", "a remedy"),
            line(50, "reason_began", "D201"),
        ];
        let told = |codes: &[&str]| {
            let (began, changes) = choose_changes(&lines, codes, time_of(&line(55, "", "")));
            (began.map(|line| time_of(line).minute()), changes.into_iter().map(|(_, text)| text).collect::<Vec<_>>())
        };
        assert_eq!(told(&["D201"]), (Some(40), vec!["the cause".into()]));
        assert_eq!(told(&["N201"]), (None, vec!["the cause".into(), "a remedy".into()]));
    }
}
