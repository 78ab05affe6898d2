//! `plinth move-in`: copies a bucket from another S3 store, with its versions, times, tags and locks.
//!
//! It is an S3 client of both sides, and only reads the source. It writes replicas, which keep their id and time, may
//! arrive in any order, and are stored once. So it keeps no state: after a crash it is run again. `listing` merges the
//! two listings, `run` decides what each version needs, `transfer` does that, and `tally` tells. Before a copy is removed,
//! `absence` asks the source whether its version is really gone.

mod absence;
mod listing;
mod page;
mod properties;
mod removals;
mod request;
mod run;
mod side;
mod tally;
mod transfer;
mod version;

pub use request::MoveInArgs;

use crate::answers::MoveIn;
use crate::output::OutputFormat;
use crate::process::{processors, runtime};
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_protocol::replication::{PEER_HEADER, Peer};
use plinth_remote::Method;
use run::Run;
use side::{SOURCE, Side, TARGET};
use std::cell::RefCell;
use std::io::{IsTerminal, Write};
use std::sync::atomic::Ordering;
use tally::Tally;
use tokio::time::Instant;
use transfer::{Meter, Route};

/// The least `--rate`. Below it, endpoints would give up on the bodies.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

/// Carries the command out.
pub fn start(args: &MoveInArgs, output: OutputFormat) -> Result<Report, Error> {
    let wrong = |text: &str| Err(Error::new(ErrorCode::CommandLine, text));
    if args.confirm.as_ref().is_some_and(|name| *name != args.bucket) {
        return wrong("--confirm must be the bucket's name");
    }
    if args.rate.is_some_and(|rate| rate < BYTES_PER_SECOND_MIN) {
        return wrong("--rate is at least 64KiB");
    }
    let (source, target) = (Side::open(SOURCE, &args.from, &args.bucket)?, Side::open(TARGET, &args.to, &args.bucket)?);
    if source.url == target.url {
        return wrong("--from and --to name the same endpoint");
    }
    let runtime = runtime(processors())?;
    let Some(path) = &args.report else { return runtime.block_on(move_in(args, source, target, output, None)) };
    // The lines of a run that has failed are kept too.
    let mut result = None;
    let written = plinth_local::files::write_secret_by(path, |file| {
        result = Some(runtime.block_on(move_in(args, source, target, output, Some(file))));
        Ok(())
    });
    written.map_err(|error| file_error(path, error))?;
    result.expect("the file was written by the run")
}

/// Checks that the target can take the versions, and returns its failover generation.
async fn generation_of(target: &Side, bucket: &str) -> Result<u64, Error> {
    let answer = target.call(target.request(Method::GET, "").query("versioning", "")).await?;
    let Some(peer) = answer.header(PEER_HEADER).and_then(Peer::parse) else {
        let text =
            format!("--to is not a Plinth cluster that takes replicas, or a proxy drops its header {PEER_HEADER}");
        return Err(Error::new(ErrorCode::Conflict, text));
    };
    let document = answer.document("VersioningConfiguration").map_err(|error| target.fault(error))?;
    if document.text_of("Status") != Some("Enabled") {
        return Err(Error::new(ErrorCode::Conflict, format!("enable versioning on {bucket} in Plinth first")));
    }
    Ok(peer.generation)
}

async fn move_in(
    args: &MoveInArgs,
    source: Side,
    target: Side,
    output: OutputFormat,
    report: Option<&mut dyn Write>,
) -> Result<Report, Error> {
    let began = Instant::now();
    let has_acls = properties::may_have_acls(&source, &args.prefix).await?;
    let generation = generation_of(&target, &args.bucket).await?;
    let route = Route { source, target, generation, meter: Meter::new(args.rate) };
    if !args.check {
        route.check_sender(&args.prefix).await?;
    }
    let answer = MoveIn { bucket: args.bucket.clone(), check: args.check, ..MoveIn::default() };
    let is_for_people = output.is_for_people();
    let has_bar = is_for_people && std::io::stderr().is_terminal();
    let tally = RefCell::new(Tally { answer, weight_bytes: 0, report, is_for_people, has_bar });
    let run = Run { args, route, tally, has_acls, has_locks: Default::default(), removals: Default::default() };
    let ended = tokio::select! {
        ended = run.go() => ended,
        () = run.show_progress(began), if has_bar => Ok(()),
    };
    if has_bar {
        let _ = write!(std::io::stderr(), "\r\x1b[K");
    }
    ended?;
    let (read_bytes, seconds) = (run.route.meter.bytes.load(Ordering::Relaxed), began.elapsed().as_secs_f64());
    let answer = MoveIn { read_bytes, seconds, ..run.tally.into_inner().answer };
    let exit = match answer.problem_count + answer.to_remove {
        0 => Exit::Done,
        _ if args.check => Exit::Problem,
        _ => Exit::Partial,
    };
    let text = tally::text(&answer);
    Ok(Report { exit, ..Report::of(answer, text) })
}
