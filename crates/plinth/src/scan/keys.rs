//! Obtains the keys of encrypted stripes for a scan of disks. Their fragments carry the wrapped DEK and the wrapped
//! KEK, and the KMS unwraps the KEK.

use plinth_client::{DataKey, Kek};
use plinth_diagnostics::error::Error;
use plinth_keys::service::KeyService;
use plinth_node::config::Config;
use plinth_protocol::ClusterId;
use plinth_protocol::keys::encryption::{Envelope, KekVersion};
use plinth_protocol::wire::Wire;
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::runtime::Runtime;

/// A KMS, and what it has answered.
pub struct Unlocker {
    runtime: Runtime,
    service: KeyService,
    /// By the bytes of their `KekVersion`.
    keks: BTreeMap<Vec<u8>, Option<Rc<Kek>>>,
    /// Why it has not unwrapped some KEK.
    pub first_failure: Option<String>,
}

/// An envelope that is known to open.
#[derive(Clone)]
pub struct Unlocked(Rc<Kek>, Box<Envelope>);

impl Unlocked {
    /// Returns its key.
    pub fn key(&self) -> Option<DataKey> {
        self.0.open(&self.1, None).ok()
    }
}

impl Unlocker {
    /// Opens the KMS that the configuration of a metadata node names.
    pub fn open(config: &Config, runtime: Runtime) -> Result<Unlocker, Error> {
        // Only clusters from before there was a KMS need it, and it may have been lost with the node.
        let file = config.security.wrapping_key.as_deref();
        let old = file.and_then(|file| plinth_node::certificates::identity::load_wrapping_key(file).ok());
        let old = old.as_ref().map(|key| key.as_slice());
        let service =
            runtime.block_on(async { plinth_keys::kms::open(ClusterId(0), &config.kms, old, &Default::default()) })?;
        Ok(Unlocker { runtime, service, keks: BTreeMap::new(), first_failure: None })
    }

    /// Returns the envelope in the header of a fragment or in the table of a pack, if it opens.
    pub fn unlock(&mut self, envelope: Option<&Envelope>, kek: Option<&KekVersion>) -> Option<Unlocked> {
        let (envelope, stored) = envelope.cloned().map(Box::new).zip(kek)?;
        let kek = self.keks.entry(stored.to_wire()).or_insert_with(|| {
            let key = self.runtime.block_on(self.service.unwrap_kek(stored));
            let key = key.map_err(|error| self.first_failure.get_or_insert(error.to_string())).ok()?;
            Some(Rc::new(Kek { version: stored.number, key, stored: None }))
        });
        Some(Unlocked(kek.clone()?, envelope)).filter(|unlocked| unlocked.key().is_some())
    }
}
