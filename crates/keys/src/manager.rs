//! The key manager: rotates and destroys key-encryption keys (KEKs), and carries out shreds, which make data
//! unreadable by destroying its keys.
//!
//! Every metadata node runs a [`KeyManager`], which is idle unless that node leads the system group. It keeps no state that
//! the next leader needs. Each step may be done twice, even by a former leader that does not yet know that it was
//! replaced.

mod key_clock;
mod retired;
mod rotation;
mod shred;
mod steps;

use crate::service::KeyService;
use plinth_client::Client;
use plinth_meta::MetaNode;
use plinth_transport::BoxFuture;
use steps::Steps;

pub use retired::KEK_AGE_MS_MAX;

/// Rotates and destroys KEKs.
pub struct KeyManager {
    /// The node's voter.
    pub meta: MetaNode,
    /// Its KMS.
    pub keys: KeyService,
    /// Its client, by which it reaches the leaders of the shards.
    pub client: Client,
    /// How many times as fast waiting times pass: 1, but in tests.
    pub speed: u64,
}

impl KeyManager {
    /// Works until it is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        let KeyManager { meta, keys, client, speed } = self;
        let steps = Steps { meta, keys, client, speed: speed.max(1) };
        // Side by side: a pass through a large bucket delays no other kind of work.
        Box::pin(async move {
            tokio::join!(key_clock::run(&steps), rotation::run(&steps), retired::run(&steps), shred::run(&steps));
        })
    }
}
