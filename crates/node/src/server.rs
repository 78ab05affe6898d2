//! Runs a node as a process: handles signals, systemd's notifications and watchdog, and requests to restart.

use crate::config::Config;
use crate::node::{Network, Node};
use crate::program::Launch;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_meta::Env;
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};

/// Why a node has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// By a signal: the process ends.
    Signal,
    /// By an operator's request: the process goes on with the program that is installed.
    Restart,
}

/// Tells systemd, if that has started the process. Nothing here depends on whether it hears.
fn notify(state: NotifyState<'_>) {
    let _ = sd_notify::notify(&[state]);
}

/// Shows the watchdog of systemd that the runtime still runs tasks.
async fn feed_watchdog() {
    let Some(period) = sd_notify::watchdog_enabled() else { return };
    loop {
        notify(NotifyState::Watchdog);
        tokio::time::sleep(period / 4).await;
    }
}

/// Runs a node until SIGTERM, Ctrl-C or a request to restart.
pub async fn run(config: Config, env: Env, launch: Launch) -> Result<Ending, Error> {
    let listen = |kind| signal(kind).map_err(|error| Error::new(ErrorCode::Start, error.to_string()));
    let (mut terminate, mut interrupt) = (listen(SignalKind::terminate())?, listen(SignalKind::interrupt())?);
    let repeats = tokio::spawn(crate::logging::tell_repeats());
    tokio::spawn(feed_watchdog());
    crate::logging::traces::start(&config.tracing, &config.node.name)?;
    let mut signalled = async || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    // A first signal during the start stops the node in order once its disks are open. A second one ends a start that hangs.
    let (mut start, mut is_ending) = (Node::start(config, Network::Tls, None, env), false);
    let mut node = loop {
        tokio::select! {
            node = &mut start => break node?,
            () = signalled() => if std::mem::replace(&mut is_ending, true) {
                return Err(Error::new(ErrorCode::Interrupted, "the node has not finished its start"));
            }
        }
    };
    launch.log_start(&node.config);
    crate::budgets::log_choices(&node.config);
    let parts = node.service.parts.clone();
    let _ = parts.launch.set(launch);
    // A gateway does not wait for its cluster first: that may start after it.
    notify(NotifyState::Ready);
    let serve = async {
        node.start_gateway().await?;
        tracing::info!(node = %node.identity.node, name = %node.name, "node serves");
        parts.restart.notified().await;
        Ok::<_, Error>(Ending::Restart)
    };
    let ending = tokio::select! {
        () = std::future::ready(()), if is_ending => Ending::Signal,
        () = signalled() => Ending::Signal,
        ending = serve, if !is_ending => ending?,
    };
    tracing::info!(event = "node_stopping", restarts = ending == Ending::Restart, "stopping");
    if ending == Ending::Signal {
        notify(NotifyState::Stopping);
    }
    let mut stop = node.stop();
    // A signal during the stop for a restart ends the process: its next program would not hear of it.
    let ending = tokio::select! {
        () = &mut stop => ending,
        () = signalled() => {
            stop.await;
            Ending::Signal
        }
    };
    repeats.abort();
    crate::logging::tell_last_repeats();
    Ok(ending)
}
