//! A node's logging: JSON lines for programs, and text for a terminal.
//!
//! A line is one object: `ts` (RFC 3339, UTC), `level`, `msg`, `target`, `node`, `role`, then the event's own fields.
//! Among those are `event`, a stable name, and `request_id` if the line is about a request. Nodes appear under the
//! names that the commands' tables show. Repeated lines are suppressed and counted (`repeats.rs`): `repeated` is the
//! number of suppressed lines.

pub mod filter;
pub mod names;
mod output;
pub mod recent;
mod repeats;
pub mod traces;
pub mod traffic;

pub use output::{dropped_lines, flush};

use crate::config::{Config, LogFormat, RoleName};
use filter::filter;
use plinth_gateway::KeyLogging;
use plinth_protocol::cluster::inspection::LineKind;
use repeats::{Kind, Repeats};
use serde_json::Value;
use std::borrow::Cow;
use std::fmt;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;
use time::format_description::well_known::Rfc3339;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::{FmtContext, layer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

/// Starts the logs of a node on standard error; the first call in a process wins.
pub fn start_node(config: &Config) -> Result<(), String> {
    let mut roles: Vec<String> =
        config.node.roles.iter().map(|&role| plinth_protocol::Role::from(role).to_string()).collect();
    roles.sort();
    let form = match config.log.format {
        LogFormat::Json => Form::Json { node: config.node.name.clone(), role: roles.join("+") },
        LogFormat::Text => Form::Text,
    };
    if config.has_role(RoleName::Gateway) {
        output::start_gathering().map_err(|error| format!("logging: {error}"))?;
    }
    start(&config.log.level, Lines { form, keys: config.log.keys.into(), written: Level::TRACE })
}

/// Starts the logs of a console on standard error.
pub fn start_console() -> Result<(), String> {
    let form = Form::Json { node: "console".into(), role: "console".into() };
    start("info", Lines { form, keys: KeyLogging::Hash, written: Level::TRACE })
}

/// Starts the logs of a demo: errors go to standard error, and operators' commands find the other lines in memory.
pub fn start_demo() -> Result<(), String> {
    start("info,openraft=off", Lines { form: Form::Text, keys: KeyLogging::Hash, written: Level::ERROR })
}

fn start(level: &str, lines: Lines) -> Result<(), String> {
    let registry = tracing_subscriber::registry().with(filter(level)?);
    let lines = layer().with_writer(output::StandardError::default()).event_format(lines);
    registry.with(lines).try_init().map_err(|error| format!("logging: {error}"))
}

/// Ends the process when any task panics: a half-dead node is worse than a restarted one.
pub fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        output::flush();
        std::process::abort();
    }));
}

/// How often windows of repeated lines are looked at.
const REPEATS_LOOKED_AT_EVERY: Duration = Duration::from_secs(1);

/// What this process has said lately.
static REPEATS: LazyLock<Mutex<Repeats>> = LazyLock::new(Mutex::default);

/// Tells of lines that were held, for as long as the process lives.
pub async fn tell_repeats() {
    loop {
        tokio::time::sleep(REPEATS_LOOKED_AT_EVERY).await;
        tell_due(false);
    }
}

/// Tells of all lines that are held: before a process ends.
pub fn tell_last_repeats() {
    tell_due(true);
    output::flush();
}

fn tell_due(all: bool) {
    let due = REPEATS.lock().unwrap_or_else(PoisonError::into_inner).take_due(tokio::time::Instant::now(), all);
    for (line, held) in due {
        output::write(&with_count(&line, held));
    }
}

/// Adds to a line how many like it were held.
fn with_count(line: &str, held: u64) -> String {
    match line.trim_end().strip_suffix('}').filter(|line| line.starts_with('{')) {
        Some(object) => format!("{object},\"repeated\":{held}}}\n"),
        None => format!("{} repeated={held}\n", line.trim_end()),
    }
}

/// How a line looks.
enum Form {
    /// One JSON object, with the name and roles of the node that speaks.
    Json { node: String, role: String },
    /// For people.
    Text,
}

/// Makes lines of events, and holds those that repeat others.
struct Lines {
    form: Form,
    /// How the field `key` is shown. The gateway does that itself in the lines of requests.
    keys: KeyLogging,
    /// The least severe level that is written. Lines below it are only kept in memory.
    written: Level,
}

/// An event's fields, in the order in which they were given.
struct Fields {
    message: Option<Value>,
    others: Vec<(Cow<'static, str>, Value)>,
}

/// Bytes that most lines fit into.
const LINE_BYTES: usize = 512;

/// Fields that say what a line is about.
const SUBJECTS: [&str; 8] = ["peer", "of_node", "voter", "disk", "group", "path", "bucket", "source"];

/// Fields that hold what clients or operators chose.
const OF_CLIENTS: [&str; 4] = ["key", "bucket", "access_key", "command"];

impl Fields {
    fn add(&mut self, field: &Field, value: Value) {
        match field.name() {
            "message" => self.message = Some(value),
            // The line's own `node` and `role` say who speaks.
            name @ ("ts" | "level" | "msg" | "target" | "node" | "role") => {
                self.others.push((format!("of_{name}").into(), value));
            }
            name => self.others.push((name.into(), value)),
        }
    }

    fn kind(&self) -> LineKind {
        let event = self.others.iter().find(|(name, _)| name == "event").and_then(|(_, value)| value.as_str());
        recent::kind_of(event.unwrap_or_default())
    }

    /// Names nodes as tables do. What clients chose, as the keys of objects, is left alone.
    fn name_nodes(&mut self) {
        let others = self.others.iter_mut().filter(|(name, _)| !OF_CLIENTS.contains(&&**name));
        for value in self.message.iter_mut().chain(others.map(|(_, value)| value)) {
            if let Value::String(text) = value {
                *text = names::in_place_of_ids(std::mem::take(text));
            }
        }
    }

    fn name_keys(&mut self, keys: KeyLogging) {
        for (_, value) in self.others.iter_mut().filter(|(name, _)| name == "key") {
            *value = keys.name(value.as_str().unwrap_or_default()).into();
        }
    }

    fn subject(&self) -> String {
        let about = self.others.iter().filter(|(name, _)| SUBJECTS.contains(&&**name));
        about.map(|(_, value)| value.to_string()).collect::<Vec<_>>().join(" ")
    }

    /// What makes the line the same as another one.
    fn text(&self) -> String {
        format!("{:?} {:?}", self.message, self.others)
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, Value::String(format!("{value:?}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value.into());
    }
}

/// Adds a member to a JSON object, or begins the object with it. Names are words of the code, and need no escape.
fn add_member(line: &mut Vec<u8>, name: &str, value: &(impl serde::Serialize + ?Sized)) {
    line.extend_from_slice(if line.is_empty() { b"{\"" } else { b",\"" });
    line.extend_from_slice(name.as_bytes());
    line.extend_from_slice(b"\":");
    serde_json::to_writer(line, value).expect("texts and numbers are written to memory");
}

impl Form {
    fn line(&self, event: &Event<'_>, fields: &Fields) -> String {
        let now = time::OffsetDateTime::from(crate::clock::wall_clock()).format(&Rfc3339).unwrap_or_default();
        let (level, target) = (event.metadata().level().as_str(), event.metadata().target());
        let message = fields.message.as_ref().unwrap_or(&Value::Null);
        match self {
            Form::Json { node, role } => {
                let mut line = Vec::with_capacity(LINE_BYTES);
                add_member(&mut line, "ts", &now);
                add_member(&mut line, "level", level);
                // The level is the last word so far.
                let from = line.len() - level.len() - 1;
                line[from..].make_ascii_lowercase();
                add_member(&mut line, "msg", message);
                add_member(&mut line, "target", target);
                add_member(&mut line, "node", node);
                add_member(&mut line, "role", role);
                fields.others.iter().for_each(|(name, value)| add_member(&mut line, name, value));
                line.extend_from_slice(b"}\n");
                let line = String::from_utf8(line).expect("JSON is UTF-8");
                match plinth_protocol::text::escape_json(&line) {
                    std::borrow::Cow::Owned(escaped) => escaped,
                    std::borrow::Cow::Borrowed(_) => line,
                }
            }
            Form::Text => {
                let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_string);
                let fields: String = fields.others.iter().map(|(name, value)| format!(" {name}={value}")).collect();
                let text = plain(message) + &fields;
                format!("{now} {level:>5} {target}: {}\n", plinth_protocol::text::escape_json(&text))
            }
        }
    }
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = Fields { message: None, others: Vec::with_capacity(event.fields().count()) };
        event.record(&mut fields);
        let (kind, level) = (fields.kind(), *event.metadata().level());
        let is_of_a_request = matches!(kind, LineKind::Request | LineKind::Slow);
        // These come with every request, and name no nodes.
        if !is_of_a_request || level != Level::INFO {
            fields.name_nodes();
        }
        if !is_of_a_request {
            fields.name_keys(self.keys);
        }
        let line = self.form.line(event, &fields);
        // Each request and each change is told.
        if kind == LineKind::Event {
            let like = Kind { callsite: event.metadata().callsite(), subject: fields.subject() };
            let now = tokio::time::Instant::now();
            if !REPEATS.lock().unwrap_or_else(PoisonError::into_inner).judge(now, like, fields.text(), &line) {
                return Ok(());
            }
        }
        let written = if level <= self.written { writer.write_str(&line) } else { Ok(()) };
        let unnamed = || Form::Json { node: String::new(), role: String::new() }.line(event, &fields);
        recent::keep(kind, if matches!(self.form, Form::Text) { unnamed() } else { line });
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::sync::Arc;

    #[derive(Clone, Default)]
    struct Page(Arc<Mutex<Vec<u8>>>);

    impl Write for Page {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_says_when_who_and_what() {
        let page = Page::default();
        let form = Form::Json { node: "g1".into(), role: "gateway".into() };
        let (lines, writer) = (Lines { form, keys: KeyLogging::Hash, written: Level::TRACE }, page.clone());
        let subscriber =
            tracing_subscriber::registry().with(layer().with_writer(move || writer.clone()).event_format(lines));
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(event = "s3_request", request_id = "AB12", status = 200, node = %7, "a \"quoted\"\nline");
        });
        let text = String::from_utf8(page.0.lock().unwrap().clone()).unwrap();
        assert_eq!(text.lines().count(), 1, "{text}");
        assert!(text.starts_with("{\"ts\":\"20"), "{text}");
        let line: Value = serde_json::from_str(&text).unwrap();
        for (key, value) in [("level", "warn"), ("node", "g1"), ("role", "gateway"), ("request_id", "AB12")] {
            assert_eq!(line[key], value, "{text}");
        }
        assert_eq!((&line["msg"], &line["status"]), (&Value::from("a \"quoted\"\nline"), &Value::from(200)));
        assert_eq!(line["of_node"], "7");
    }

    fn page_of(form: Form, say: impl FnOnce()) -> Vec<String> {
        let page = Page::default();
        let writer = page.clone();
        let layer = layer().with_writer(move || writer.clone()).event_format(Lines {
            form,
            keys: KeyLogging::Hash,
            written: Level::TRACE,
        });
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), say);
        let text = String::from_utf8(page.0.lock().unwrap().clone()).unwrap();
        text.lines().map(str::to_string).collect()
    }

    fn json() -> Form {
        Form::Json { node: "m1".into(), role: "meta".into() }
    }

    #[test]
    fn a_voter_that_is_down_fills_no_log_and_requests_are_all_told() {
        let lines = page_of(json(), || {
            for number in 0..400 {
                tracing::error!(peer = "n777", failure = "cannot connect", "a voter of this test is not heard");
                tracing::info!(event = "s3_request", request_id = number, "request");
            }
        });
        let about = |word: &str| lines.iter().filter(|line| line.contains(word)).count();
        assert_eq!((about("not heard"), about("s3_request")), (1, 400));
        let counted = with_count(lines[0].as_str(), 399);
        assert_eq!(serde_json::from_str::<Value>(&counted).unwrap()["repeated"], 399, "{counted}");
        assert_eq!(with_count("text\n", 3), "text repeated=3\n");
    }

    #[test]
    fn keys_of_objects_are_shown_as_the_setting_says_in_every_line() {
        let lines = page_of(json(), || tracing::warn!(event = "read_cut", key = "abc", "a line with a key"));
        assert_eq!(serde_json::from_str::<Value>(&lines[0]).unwrap()["key"], "ba7816bf8f01cfea");
    }

    #[test]
    fn nodes_are_named_as_in_tables() {
        names::learn_one(778, "m3");
        let say = || {
            tracing::warn!(voter = %plinth_protocol::NodeId(778), reason = "n778 was wiped", "voter {} refused", "n778");
            tracing::info!(event = "s3_request", key = "n778", "request");
        };
        let lines = page_of(json(), say);
        let line: Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!((&line["voter"], &line["reason"]), (&Value::from("m3"), &Value::from("m3 was wiped")));
        assert_eq!(line["msg"], "voter m3 refused");
        assert!(lines[1].contains("\"key\":\"n778\""), "an object's key is the client's: {}", lines[1]);
        let text = page_of(Form::Text, || tracing::warn!(voter = %plinth_protocol::NodeId(778), "another line"));
        assert!(text[0].ends_with("plinth_node::logging::tests: another line voter=\"m3\""), "{text:?}");
    }
}
