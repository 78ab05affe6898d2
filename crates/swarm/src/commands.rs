//! Runs the operator's real operations from command lines, so that a trace shows what a person would type, and the advice of
//! `plinth status` can be pasted.

use crate::site::Site;
use clap::Args;
use plinth_admin::bucket::requests::*;
use plinth_admin::cluster::requests::*;
use plinth_admin::gc::requests::*;
use plinth_admin::health::requests::ShowStatus;
use plinth_admin::iam::requests::CreateKey;
use plinth_admin::jobs::requests::*;
use plinth_admin::keys::requests::*;
use plinth_admin::operations::AnyOperation;
use plinth_admin::repair::requests::*;
use plinth_admin::replication::requests::RetryReplication;
use plinth_admin::site::requests::*;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use serde_json::Value;
use std::time::Duration;

/// How often a command is given while the cluster does not answer, and the pause between two tries.
const TRIES_MAX: usize = 40;
const TRY_PAUSE: Duration = Duration::from_secs(2);

type Parse = fn(&[&str]) -> Result<Box<dyn AnyOperation>, clap::Error>;

fn parse<T: Args + AnyOperation + 'static>(words: &[&str]) -> Result<Box<dyn AnyOperation>, clap::Error> {
    let command = T::augment_args(clap::Command::new("plinth").no_binary_name(true));
    Ok(Box::new(T::from_arg_matches(&command.try_get_matches_from(words)?)?))
}

macro_rules! commands {
    ($($words:literal => $request:ty,)*) => {
        /// The commands that runs give.
        const COMMANDS: &[(&str, Parse)] = &[$(($words, parse::<$request>),)*];

        /// Returns the type names of their requests.
        pub fn drawn_operations() -> Vec<&'static str> {
            vec![$(std::any::type_name::<$request>(),)*]
        }
    };
}

commands! {
    "status" => ShowStatus,
    "key create" => CreateKey,
    "node cordon" => CordonNode,
    "node uncordon" => UncordonNode,
    "node stop-check" => CheckStop,
    "node remove" => RemoveNode,
    "disk list" => ListDisks,
    "disk add" => AddDisk,
    "disk replace" => ReplaceDisk,
    "disk drain" => Drain,
    "disk retire" => RetireDisk,
    "disk return" => ReturnDisk,
    "shard split" => SplitShard,
    "shard move" => MoveShard,
    "shard reindex" => ReindexShard,
    "pool add" => AddToPool,
    "pack status" => ShowPacks,
    "pack daily" => SetDailyPacking,
    "layout plan" => PlanLayout,
    "raft add" => AddVoter,
    "raft remove" => RemoveVoter,
    "clock confirm" => ConfirmClock,
    "clock correct" => CorrectClock,
    "job list" => ListJobs,
    "job start" => StartJob,
    "job show" => ShowJob,
    "job pause" => PauseJob,
    "job resume" => ResumeJob,
    "job cancel" => CancelJob,
    "job throttle" => ThrottleJob,
    "gc status" => ShowGarbage,
    "gc pause" => PauseGarbage,
    "gc resume" => ResumeGarbage,
    "gc condemned restore" => RestoreCondemned,
    "repair queue" => ShowRepairQueue,
    "census run" => RunCensus,
    "bucket list" => ListBuckets,
    "bucket snapshot create" => CreateSnapshot,
    "bucket snapshot list" => ListSnapshots,
    "bucket snapshot delete" => DeleteSnapshot,
    "bucket rediscover" => RediscoverBuckets,
    "bucket clone" => CloneSnapshot,
    "bucket recover" => RecoverBucket,
    "quota set" => SetQuota,
    "quota clear" => ClearQuota,
    "rekey" => RotateKeks,
    "kms rekey-secrets" => RekeySecrets,
    "kms veto" => PlaceVeto,
    "kms lift" => LiftVeto,
    "shred bucket" => ShredBucket,
    "shred list" => ListShreds,
    "shred cancel" => CancelShred,
    "erasure start" => StartErasure,
    "erasure list" => ListErasures,
    "erasure show" => ShowErasure,
    "erasure verify" => VerifyErasure,
    "erasure confirm" => ConfirmErasure,
    "replication retry" => RetryReplication,
    "site pair" => PairSite,
    "site unpair" => UnpairSite,
    "site status" => ShowSite,
    "site accept" => AcceptSiteChange,
    "site failover" => FailOverSite,
    "site failback" => FailBackSite,
}

/// Returns the operation of a command line without its `plinth`, or why it is none of the table's.
pub(crate) fn operation(line: &str) -> Result<Box<dyn AnyOperation>, String> {
    let words = Vec::from_iter(line.split_whitespace());
    let (rest, parse) = COMMANDS
        .iter()
        .find_map(|(name, parse)| Some((words.strip_prefix(&Vec::from_iter(name.split(' '))[..])?, parse)))
        .ok_or_else(|| format!("the simulator has no command {line}"))?;
    parse(rest).map_err(|error| format!("{line}: {error}"))
}

/// What a command has answered.
pub(crate) struct Printed {
    /// The answer that `--output json` prints.
    pub(crate) json: Value,
    pub(crate) exit: Exit,
}

impl Printed {
    /// Returns the elements of a list in the answer.
    pub(crate) fn list(&self, field: &str) -> &[Value] {
        self.json[field].as_array().map_or(&[], Vec::as_slice)
    }
}

/// Returns a field's text; empty if it has none.
pub(crate) fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

/// Returns whether a command has failed for want of an answer, so that it may have had its effect.
pub(crate) fn is_unanswered(error: &Error) -> bool {
    error.exit() == Exit::Unreachable || error.code == ErrorCode::Interrupted
}

impl Site {
    /// Gives a command once.
    pub(crate) async fn plinth(&self, line: &str) -> Result<Printed, Error> {
        let operation = operation(line).expect("runs give only commands of the table");
        // The name of a temporary folder differs from run to run, and must not reach the trace.
        let line = line.split(" --secret-file").next().unwrap_or(line);
        self.trace.note(format_args!("$ plinth {line}"));
        let report = operation.run_untyped(&self.operator()).await;
        match &report {
            Ok(report) => {
                self.trace.note(format_args!("plinth {line} → exit {}", report.exit as u8));
                self.trace.explain(format_args!("    {}", report.text.trim_end().replace('\n', "\n             ")));
            }
            Err(error) => {
                self.trace.note(format_args!("plinth {line} → {}", error.code.text()));
                self.trace.explain(format_args!("    {}", error.text));
            }
        }
        report.map(|report| Printed { json: report.answer.0, exit: report.exit })
    }

    /// Gives a command until the cluster answers.
    pub(crate) async fn insist(&self, line: &str) -> Result<Printed, Error> {
        for _ in 1..TRIES_MAX {
            match self.plinth(line).await {
                Err(error) if is_unanswered(&error) => tokio::time::sleep(TRY_PAUSE).await,
                answered => return answered,
            }
        }
        self.plinth(line).await
    }
}
