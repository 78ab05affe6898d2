//! Ends a run early: on Ctrl-C, or if an existing cluster shows too many errors or too little redundancy.

use crate::clock::lock;
use crate::cluster::operator::Operator;
use crate::error::{Doing, Error, Result};
use crate::figures::Requests;
use crate::run::options::Options;
use crate::run::safety::{below_spare_min, too_many_errors};
use crate::workload::Recorder;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const WATCH_EVERY: Duration = Duration::from_secs(3);

/// How long one look at the status may take, and how many in a row may fail.
const STATUS_SECONDS_MAX: u32 = 10;
const BLIND_LOOKS_MAX: u32 = 5;

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

pub(crate) fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}

/// From now on SIGINT and SIGTERM ask runs to heal and end. A second one ends the process: faults then expire.
pub(crate) fn catch_signals() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate) = runtime.block_on(async {
        signal(SignalKind::interrupt()).and_then(|one| Ok((one, signal(SignalKind::terminate())?)))
    })?;
    let wait = async move {
        loop {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            if IS_INTERRUPTED.swap(true, Ordering::Relaxed) {
                std::process::exit(2);
            }
        }
    };
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || runtime.block_on(wait))
        .map(drop)
        .doing("wait for signals")
}

/// Looks at a cluster until it is dropped.
pub(crate) struct Watch {
    reason: Arc<OnceLock<String>>,
    _ends: Sender<()>,
}

impl Watch {
    pub(crate) fn start(operator: Operator, recorder: Arc<Recorder>, options: &Options) -> Result<Watch> {
        let (reason, (ends, ended)) = (Arc::new(OnceLock::new()), mpsc::channel());
        let (found, errors_max, spare_min) = (reason.clone(), options.abort_errors, options.abort_spare);
        std::thread::Builder::new().name("watch".into()).spawn(move || {
            let mut blind = 0;
            while ended.recv_timeout(WATCH_EVERY) == Err(RecvTimeoutError::Timeout) {
                let requests = Requests(lock(&recorder.samples).clone());
                let errors = too_many_errors(&requests, recorder.clock.seconds(), errors_max);
                let status = operator.ask_within(&["status"], STATUS_SECONDS_MAX).ok();
                let status = status.filter(|status| status["stripes"].is_object());
                blind = if status.is_some() { 0 } else { blind + 1 };
                let unknown =
                    (blind >= BLIND_LOOKS_MAX).then(|| "the cluster does not tell its redundancy".to_string());
                if let Some(reason) = errors.or(unknown).or_else(|| below_spare_min(&status?, spare_min)) {
                    let _ = found.set(reason);
                }
            }
        })?;
        Ok(Watch { reason, _ends: ends })
    }
}

/// Fails if the run must end.
pub(crate) fn check(watch: Option<&Watch>) -> Result<()> {
    match watch.and_then(|watch| watch.reason.get()) {
        _ if is_interrupted() => Err(Error::Unproved("aborted: interrupted".into())),
        Some(reason) => Err(Error::Unproved(format!("aborted: {reason}"))),
        None => Ok(()),
    }
}
