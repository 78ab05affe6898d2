//! Finding one's way in the command line: commands by task, one flag for one meaning, and suggestions for wrong words.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;

/// The heading of the options that every command has.
pub const GLOBAL: &str = "Global options";

const TASKS: &[(&str, &str)] = &[
    ("Try it", "demo, connect, console"),
    ("Plan and set up", "size, bench, init, join, server, config, profile, move-in"),
    ("Watch", "status, doctor, top, events, slow, request, durability"),
    ("Buckets", "bucket, table, quota, usage, event"),
    ("S3 identities", "account, user, group, role, service-account, provider, policy"),
    ("S3 credentials", "key, session-key, lockout"),
    ("Sharing and privacy", "label, share, open-data, erasure"),
    ("Machines and disks", "node, disk, pool, layout, cluster, upgrade"),
    ("Metadata", "raft, shard, clock"),
    ("Background work", "job, repair, census, gc, pack"),
    ("Copies", "backup, replication, site"),
    ("Operators", "access, login, audit, compliance"),
    ("Certificates", "cert, ca"),
    ("Encryption keys", "kms, rekey, shred"),
    ("When it is broken", "explain, placement, diag, fsck, recover"),
    ("This program", "help, completion, version"),
];

const AFTER_TASKS: &str = "
Easily confused:
  access                operators and their roles; `role` is an IAM role for S3 clients
  key                   access keys; `kms` and `rekey` are about encryption keys
  events                the nodes' logs; `event` is about notifications of buckets
  recover               after all metadata is lost; see also `bucket recover` and `raft recover`
  profile               how you reach a cluster; the security profile is under `compliance`

Global options:
  --profile FILE, --cluster NAME, --demo    which cluster is meant
  --output FORMAT                           how answers are printed, such as json
  --because TEXT                            why, for the audit trail and the second person

`plinth help --all` describes each command, and `plinth COMMAND --help` its options.{after-help}";

/// Words that people try, and what they look for.
const SYNONYMS: &[(&str, &str)] = &[
    ("health info", "status"),
    ("log logs", "events"),
    ("operator operators", "access"),
    ("mb", "bucket create"),
    ("rb", "bucket delete"),
    ("ls", "bucket list"),
    ("cp get put rm object s3", "connect aws"),
    ("heal scrub", "repair queue"),
    ("ui web dashboard", "console"),
    ("drive drives", "disk"),
    ("tenant", "account"),
    ("notify notification", "event"),
];
const VERBS: [&str; 4] =
    ["list ls", "show get describe info status", "delete revoke remove rm drop clear", "create add new make"];

/// The commands that name the place of their output, each with the flag of earlier releases.
const OUTPUTS: &[(&str, &str, &str)] = &[
    ("audit", "export", "to"),
    ("ca", "request", "to"),
    ("ca", "sign", "to"),
    ("cert", "s3", "to"),
    ("diag", "bundle", "to"),
    ("diag", "offline", "to"),
    ("erasure", "certificate", "to"),
    ("recover", "scan", "to"),
    ("shred", "certificate", "to"),
    ("access", "add", "dir"),
    ("access", "recover", "dir"),
    ("access", "request", "dir"),
    ("backup", "grant", "dir"),
    ("cert", "operator", "dir"),
    ("console", "init", "dir"),
    ("init", "cluster", "dir"),
];

/// Has every command take the place of its output as `--out`.
pub fn with_one_output_flag(root: Command) -> Command {
    // `mut_subcommand` and `mut_arg` would move what they change to the end of the help.
    root.mut_subcommands(|group| {
        let own = Vec::from_iter(OUTPUTS.iter().filter(|it| it.0 == group.get_name()));
        group.mut_subcommands(|command| match own.iter().find(|it| it.1 == command.get_name()) {
            Some((.., flag)) => command
                .mut_args(|arg| if arg.get_long() == Some(flag) { arg.long("out").visible_alias(*flag) } else { arg }),
            None => command,
        })
    })
}

/// Gives the program the short help, with the commands by task.
pub fn by_task(root: Command) -> Command {
    let tasks = String::from_iter(TASKS.iter().map(|(task, names)| format!("  {task:<22}{names}\n")));
    root.help_template(format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands by task:\n{tasks}{AFTER_TASKS}"))
}

/// Makes `--because` and `--reason` stand for each other. Only some commands have a `--reason` of their own.
pub fn with_one_reason(root: impl Fn() -> Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let place = |flag| words[..end].iter().position(|word| word.to_string_lossy().split('=').next() == Some(flag));
    let (reason, because) = (place("--reason"), place("--because"));
    let Some(root) = (reason.is_some() != because.is_some()).then(root) else { return words };
    let Ok(all) = root.clone().ignore_errors(true).try_get_matches_from(&words) else { return words };
    let (mut command, mut matches) = (&root, &all);
    while let Some(below) = matches.subcommand().and_then(|(name, it)| Some((command.find_subcommand(name)?, it))) {
        (command, matches) = below;
    }
    let has_own = command.get_arguments().any(|arg| arg.get_long() == Some("reason"));
    match (reason, all.get_one::<String>("because")) {
        (None, Some(text)) if has_own => words.insert(end, format!("--reason={text}").into()),
        // A line that parses has the word as a value.
        (Some(at), _) if !has_own && root.try_get_matches_from(&words).is_err() => {
            words[at] = words[at].to_string_lossy().replacen("--reason", "--because", 1).into()
        }
        _ => {}
    }
    words
}

/// Replaces the suggestion for an unknown command, if its meaning says more than its spelling.
pub fn suggest(root: &Command, words: &[OsString], mut error: clap::Error) -> clap::Error {
    let (ErrorKind::InvalidSubcommand, Some(ContextValue::String(wrong))) =
        (error.kind(), error.get(ContextKind::InvalidSubcommand))
    else {
        return error;
    };
    let group =
        words.iter().take_while(|word| *word != &**wrong).fold(root, |at, word| at.find_subcommand(word).unwrap_or(at));
    let has_it = |list: &str| list.split(' ').any(|word| word == wrong);
    let meant =
        SYNONYMS.iter().filter(|(tried, _)| has_it(tried) && std::ptr::eq(group, root)).map(|(_, meant)| *meant);
    let verbs = VERBS
        .iter()
        .filter(|all| has_it(all))
        .flat_map(|all| all.split(' '))
        .filter_map(|verb| group.find_subcommand(verb));
    let below = group.get_subcommands().filter(|it| it.find_subcommand(wrong).is_some());
    let first = meant.chain(verbs.map(Command::get_name)).next();
    let found =
        first.map_or_else(|| below.map(|it| format!("{} {wrong}", it.get_name())).collect(), |it| vec![it.to_owned()]);
    if !found.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(found));
    }
    error
}
