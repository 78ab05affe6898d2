//! `plinth config`: checks a configuration, shows it with the source of each value, and compares two.

use crate::answers;
use clap::Subcommand;
use plinth_admin::columns::table;
use plinth_admin::inspection::questions::INSPECTION_TIME_MAX;
use plinth_admin::operator::{Operator, find_node};
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_node::certificates::identity;
use plinth_node::cluster::registry;
pub use plinth_node::config::environment;
use plinth_node::config::{self, Config};
use plinth_node::{budgets, clock, machine_facts, node};
use plinth_protocol::cluster::inspection::Inspection;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Commands for configurations.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Checks a configuration, what it points at, and, where the cluster answers, that the registry agrees.
    ///
    /// Exit 2: the configuration itself is wrong; file, line and key are named. Exit 8: the configuration is well-formed
    /// but something that it points at is missing or wrong, or the cluster knows the node otherwise.
    Check {
        /// The node's configuration file.
        #[arg(long)]
        config: PathBuf,
        /// Does not ask the cluster.
        #[arg(long)]
        offline: bool,
    },
    /// Prints every setting with its default.
    Default,
    /// Prints the effective configuration. It names the files of secrets, but contains no secret.
    ///
    /// It ends with the memory budgets and threads that the node would choose if it ran as this command does. A node whose
    /// control group has other limits chooses differently, and logs its choice when it starts.
    Show {
        /// The node's configuration file.
        #[arg(long)]
        config: PathBuf,
        /// Names the file or variable that each value comes from.
        #[arg(long)]
        effective: bool,
    },
    /// Lists the keys in which two configurations differ, and exits 8 if there are any.
    ///
    /// Each is a configuration file, whose name ends in .toml, or the name of a running node.
    ///
    /// Example: plinth config diff s1 /var/lib/plinth/s1/plinth.toml
    Diff {
        /// A file or a node.
        one: String,
        /// Another one.
        other: String,
    },
}

/// Makes the error of a configuration that can't be used.
pub fn unusable(error: impl ToString) -> Error {
    Error::new(ErrorCode::Configuration, error.to_string())
}

/// Loads a node's configuration with all its layers.
pub fn load(file: &Path) -> Result<Config, Error> {
    Config::load(file, &environment()).map_err(unusable)
}

/// Returns each value by its dotted key.
fn flatten(value: &Value) -> BTreeMap<String, Value> {
    let Value::Object(fields) = value else { return BTreeMap::new() };
    let entries = fields.iter().flat_map(|(name, field)| match field {
        Value::Object(_) => flatten(field).into_iter().map(|(key, it)| (format!("{name}.{key}"), it)).collect(),
        Value::Null => Vec::new(),
        _ => vec![(name.clone(), field.clone())],
    });
    entries.collect()
}

/// Carries out `plinth config default`.
pub fn default() -> Report {
    let text = config::default_text();
    Report::of(answers::Config::Defaults { toml: text.clone() }, text)
}

/// Carries out `plinth config show`.
pub fn show(file: &Path, effective: bool) -> Result<Report, Error> {
    let config = load(file)?;
    config.test.apply_processors();
    let server = budgets::Server::own(&config);
    let (chosen_text, chosen) = chosen_table(&budgets::choices_of(&config, server), server);
    if !effective {
        let text = toml::to_string_pretty(&config).expect("the configuration's types all have a TOML form");
        let comment: String = chosen_text.lines().flat_map(|line| ["# ", line, "\n"]).collect();
        return Ok(Report::of(answers::Config::Settings(Box::new(config)), format!("{text}\n{comment}")));
    }
    let mut sources = BTreeMap::new();
    for (source, layer) in config::layers(file, &environment()).map_err(unusable)? {
        sources.extend(flatten(&json!(layer)).into_keys().map(|key| (key, source.clone())));
    }
    let (mut rows, mut items) = (Vec::new(), Vec::new());
    for (key, value) in flatten(&json!(config)) {
        let source = sources.get(&key).map_or("default", String::as_str);
        rows.push(vec![key.clone(), source.into(), value.to_string()]);
        items.push(answers::SettingSource { key, value, source: source.into() });
    }
    let text = format!("{}\n{chosen_text}", table(&["KEY", "SOURCE", "VALUE"], &rows));
    Ok(Report::of(answers::ConfigSources { items, chosen }, text))
}

/// Returns the budgets and threads for a server, as a table and for an answer.
pub fn chosen_table(choices: &[budgets::Choice], server: budgets::Server) -> (String, answers::Chosen) {
    let rows = Vec::from_iter(choices.iter().map(|it| vec![it.name.into(), it.text(), it.purpose.into()]));
    let text = format!("Chosen for {server}:\n{}", table(&["NAME", "VALUE", "FOR"], &rows));
    let values = choices.iter().map(|it| (it.name.into(), it.value)).collect();
    (text, answers::Chosen { memory_bytes: server.memory_bytes, processors: server.processors as u64, values })
}

/// Returns whether one side of a comparison is a file.
pub fn is_file(side: &str) -> bool {
    side.ends_with(".toml")
}

/// Carries out `plinth config diff`. It needs an operator if a side is a node.
pub async fn diff(operator: Option<&Operator>, sides: [&str; 2]) -> Result<Report, Error> {
    let read = async |side: &str| match operator.filter(|_| !is_file(side)) {
        Some(operator) => {
            let look = operator.look().await?;
            operator.inspect::<Value>(find_node(&look.map, side)?, Inspection::Settings, INSPECTION_TIME_MAX).await
        }
        None => load(Path::new(side)).map(|config| json!(config)),
    };
    let (one, other) = (flatten(&read(sides[0]).await?), flatten(&read(sides[1]).await?));
    let keys: BTreeSet<&String> =
        one.keys().chain(other.keys()).filter(|key| one.get(*key) != other.get(*key)).collect();
    let cell = |value: Option<&Value>| value.map_or("-".into(), Value::to_string);
    let rows: Vec<_> = keys.iter().map(|&key| vec![key.clone(), cell(one.get(key)), cell(other.get(key))]).collect();
    let items: Vec<_> = keys
        .iter()
        .map(|&key| answers::SettingDifference {
            key: key.clone(),
            one: one.get(key).cloned().into(),
            other: other.get(key).cloned().into(),
        })
        .collect();
    let (text, exit) = match rows.is_empty() {
        true => ("They are the same.".into(), Exit::Done),
        false => (table(&["KEY", sides[0], sides[1]], &rows), Exit::Problem),
    };
    Ok(Report { exit, ..Report::of(answers::ConfigDiff { items }, text) })
}

/// Checks a configuration: its files first, then against the cluster's registry where that can be asked.
pub async fn check(file: &Path, is_offline: bool) -> Result<Report, Error> {
    let config = load(file)?;
    let problem = |error: String| Error::new(ErrorCode::Unsound, error);
    let secrets = identity::Secrets::load(&config).map_err(|error| problem(error.to_string()))?;
    identity::check_validity(&secrets.certificate, clock::wall_clock()).map_err(problem)?;
    node::check(&config).map_err(|error| problem(error.text))?;
    machine_facts::check_io_uring(&config).map_err(problem)?;
    let mut text = format!("{} is sound: node {}\n", file.display(), config.node.name);
    let asked = if is_offline { None } else { Some(registry::compare(&config, &secrets).await) };
    let not_asked = |reason| answers::RegistryCheck { asked: false, notes: None, reason: Some(reason) };
    let registry = match asked {
        None => not_asked("--offline".into()),
        Some(Ok(found)) if !found.problems.is_empty() => {
            return Err(problem(format!("{}: {}", file.display(), found.problems.join("; "))));
        }
        Some(Ok(found)) => {
            text.push_str("the cluster's registry agrees\n");
            found.notes.iter().for_each(|note| text.push_str(&format!("  note: {note}\n")));
            answers::RegistryCheck { asked: true, notes: Some(found.notes), reason: None }
        }
        Some(Err(reason)) => {
            text.push_str(&format!("not compared with the cluster, which does not answer: {reason}\n"));
            not_asked(reason.to_string())
        }
    };
    Ok(Report::of(answers::ConfigCheck { file: file.into(), node: config.node.name.clone(), ok: true, registry }, text))
}
