//! The warning about access keys that expire soon and have no successor. Gateways find these keys, since they have the
//! IAM directory in memory.

use crate::metrics::export::gauge;
use plinth_client::Client;
use plinth_diagnostics::wording::{count_text, time_text};
use plinth_iam::directory::Directory;
use plinth_iam::keys::locks_out_ms;
use plinth_protocol::cluster::map::{ClusterMap, State};
use plinth_protocol::meta::NodeReason;
use plinth_protocol::{NodeId, Role};
use prometheus::proto::MetricFamily;

/// The code of the warning.
pub(crate) const CODE: &str = "A901";
/// How many days before a key's end the warning begins.
const WARN_DAYS: u64 = 14;

/// The keys that end within [`WARN_DAYS`].
#[derive(Default)]
pub(crate) struct EndingKeys {
    pub count: u64,
    /// The one that ends first: when, its id, and its account.
    first: Option<(u64, String, String)>,
}

impl EndingKeys {
    /// Looks at the gateway's copy of the directory.
    pub fn of(client: &Client) -> Self {
        Self::find(&client.directory_known(), client.now().millis())
    }

    fn find(directory: &Directory, now_ms: u64) -> Self {
        let (mut found, until_ms) = (EndingKeys::default(), now_ms + WARN_DAYS * 86_400_000);
        for account in directory.accounts() {
            for key in account.keys.iter() {
                let Some(ends_ms) = locks_out_ms(account, &key.row, now_ms, until_ms) else { continue };
                found.count += 1;
                if found.first.as_ref().is_none_or(|(first_ms, ..)| ends_ms < *first_ms) {
                    found.first = Some((ends_ms, key.row.id.clone(), account.name.to_string()));
                }
            }
        }
        found
    }

    /// Returns the warning, if this node is the first gateway that is up: `plinth status` shows it once.
    pub fn reason(&self, map: &ClusterMap, own: NodeId) -> Option<NodeReason> {
        let speaker = map.nodes.iter().find(|node| node.roles.contains(&Role::Gateway) && node.state == State::Up);
        let (ends_ms, id, account) = self.first.as_ref().filter(|_| speaker.is_some_and(|node| node.node == own))?;
        let text = format!(
            "{} without a successor will expire within {WARN_DAYS} days; the first is {id} of the account {account}, at {}",
            count_text(self.count, "access key"),
            time_text(*ends_ms)
        );
        Some(NodeReason { code: CODE.into(), text, next: format!("plinth key rotate {id} --grace 7d") })
    }

    /// Exports their number.
    pub fn family(&self) -> MetricFamily {
        let help = "Access keys without a successor that expire or become idle within 14 days.";
        gauge("plinth_access_keys_ending", help, vec![(vec![], self.count as f64)])
    }
}
