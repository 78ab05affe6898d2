//! Handles operators' requests to inspect a node, and to restart it.

use super::Parts;
use crate::disks::Memory;
use crate::logging::recent;
use plinth_diagnostics::inspection::facts::Machine;
use plinth_diagnostics::inspection::facts::SettingsState;
use plinth_diagnostics::inspection::facts::{Programs, Version};
use plinth_protocol::cluster::inspection::Inspection;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::AdminReply;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind};
use plinth_transport::{PAYLOAD_BYTES_MAX, Response};
use serde::Serialize;

/// Characters of a command that the log takes.
const COMMAND_CHARACTERS_MAX: usize = 512;

/// Makes a document where blocking is allowed.
async fn document<T: Serialize>(make: impl FnOnce() -> T + Send + 'static) -> Result<String, Failure> {
    blocking(move || serde_json::to_string(&make())).await?.map_err(internal)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(internal)
}

fn internal(error: impl ToString) -> Failure {
    Failure::new(FailureKind::Internal, error.to_string())
}

impl Parts {
    /// Logs what an operator's program says that it has done.
    pub(super) fn note_command(command: &str) {
        let command: String = command.chars().take(COMMAND_CHARACTERS_MAX).collect();
        tracing::info!(event = "operator_command", command, "an operator has run a command");
    }

    pub(super) async fn inspect(&self, question: Inspection) -> Result<Response, Failure> {
        let config = super::started(&self.config, "configuration")?.clone();
        let text = match question {
            Inspection::Lines(query) => {
                let (lines, last) = blocking(move || recent::find(&query)).await?;
                format!("{{\"last\":{last},\"lines\":[{}]}}", lines.join(","))
            }
            Inspection::Traffic(window_ms) => document(move || crate::logging::traffic::latest(window_ms)).await?,
            Inspection::Metrics => {
                let registry = super::started(&self.registry, "metrics")?.upgrade().unwrap_or_default();
                document(move || prometheus::TextEncoder::new().encode_to_string(&registry.gather()).ok()).await?
            }
            Inspection::Settings => document(move || config).await?,
            Inspection::Machine => {
                let disks = self.storage.get().into_iter().flat_map(|storage| storage.metrics());
                let disks: Vec<_> = disks.map(|disk| disk.path).collect();
                let clock_offset_ms = self.peers.get().and_then(|peers| peers.client()?.clock_offset_ms());
                document(move || Machine { clock_offset_ms, ..crate::machine_facts::look(&config, &disks) }).await?
            }
            Inspection::Program => {
                let programs = match self.launch.get() {
                    Some(launch) => launch.look(self.release_demand()).await,
                    None => Programs {
                        running: Version::own(),
                        start: 0,
                        staged: None,
                        obstacle: None,
                        written_level: 0,
                        settings: None,
                    },
                };
                let written = move || Memory::load(&config.node.data).map_or(0, |memory| memory.level());
                document(move || Programs { written_level: written(), ..programs }).await?
            }
        };
        if text.len() > PAYLOAD_BYTES_MAX {
            return Err(Failure::new(FailureKind::Invalid, "the answer is too large"));
        }
        Ok(Response { header: AdminReply::Done(String::new()).to_bytes(), payload: vec![text.into()] })
    }

    fn release_demand(&self) -> Option<crate::release::Demand> {
        let is_enforced = self.peers.get().is_some_and(|peers| peers.security().profile.is_some());
        let security = &self.config.get()?.security;
        crate::release::Demand::of(security.release_key.clone(), security.release_checksums.clone(), is_enforced)
    }

    /// Has the process go on with the program that is installed, unless that would not serve this cluster.
    pub(super) async fn restart(&self) -> Result<String, Failure> {
        let refuse = |text: String| Err(Failure::new(FailureKind::Conflict, text));
        let Some(launch) = self.launch.get() else { return refuse("a demo is not upgraded".into()) };
        let Programs { running, staged, obstacle, settings, .. } = launch.look(self.release_demand()).await;
        if let (Some(why), _) | (_, Some(SettingsState::Unsound(why))) = (obstacle, settings) {
            return refuse(why);
        }
        let next = staged.unwrap_or(running);
        let level = self.peers.get().and_then(|peers| Some(peers.client()?.map().feature_level));
        let level = level.unwrap_or(Feature::ManagedUpgrades.level());
        if next.feature_level < level {
            return refuse(format!("{next} is installed, and the cluster is at feature level {level}"));
        }
        self.restart.notify_one();
        Ok(format!("restarts with {next}"))
    }
}
