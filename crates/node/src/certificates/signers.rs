//! `Signers`: the CA keys of a metadata node. The key of a signer is made here, and never leaves the node's folder.

use crate::clock::wall_clock;
use crate::config::SecuritySection;
use plinth_diagnostics::wording::time_text;
use plinth_local::files;
use plinth_protocol::cluster::authorities::{Authorities, Generation, RotationStep};
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, State};
use plinth_protocol::meta::NodeReason;
use plinth_protocol::{NodeId, Role};
use plinth_transport::authority::{Authority, NodeKey, key_of_request};
use plinth_transport::{CertificateFacts, Fingerprint};
use std::path::PathBuf;
use std::sync::Arc;

/// The folder of the keys, beside the node's certificate.
const FOLDER: &str = "signers";
/// How many days before a signer's end the warning begins: time to fetch the root, and for every operator to follow.
const WARN_DAYS: u64 = 60;

/// The keys with which a metadata node signs certificates. The methods block.
#[derive(Clone)]
pub struct Signers {
    node: NodeId,
    folder: PathBuf,
    founding: Option<Arc<Authority>>,
}

impl Signers {
    /// Takes the founding CA, if the node has its key.
    pub fn new(node: NodeId, security: &SecuritySection, founding: Option<Authority>) -> Self {
        Signers { node, folder: security.certificate.with_file_name(FOLDER), founding: founding.map(Arc::new) }
    }

    /// Returns the founding CA, if the node has its key.
    pub fn founding(&self) -> Option<&Authority> {
        self.founding.as_deref()
    }

    fn file_of(&self, key: Fingerprint) -> PathBuf {
        self.folder.join(format!("{key}.key"))
    }

    /// Returns this node's CA of a generation, or else the founding one.
    pub fn authority(&self, generation: Option<&Generation>) -> Result<Arc<Authority>, String> {
        let Some(generation) = generation.filter(|it| !it.signers.is_empty()) else {
            return self
                .founding
                .clone()
                .ok_or_else(|| "this node lacks the CA's key (security.ca_private_key)".into());
        };
        let row = generation.signers.iter().find(|row| row.node == self.node).ok_or("this node has no signer")?;
        let file =
            self.file_of(CertificateFacts::from_der(&row.certificate).map_err(|error| error.to_string())?.public_key);
        let key = files::read_secret_text(&file)
            .map_err(|error| format!("the key of its signer, {}: {error}", file.display()))?;
        let loaded = Authority::load_signer(&row.certificate, &generation.root.certificate, &key, wall_clock());
        loaded.map(Arc::new).map_err(|error| format!("its signer can't be used: {error}"))
    }

    /// Makes a key for a new signer, and returns its certificate request. Erases the keys that the cluster has no use for.
    pub fn request(&self, authorities: Option<&Authorities>) -> Result<String, String> {
        let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", self.folder.display());
        let rows = authorities.into_iter().flat_map(Authorities::generations).flat_map(|it| &it.signers);
        let facts = rows.filter_map(|row| CertificateFacts::from_der(&row.certificate).ok());
        let used: Vec<PathBuf> = facts.map(|it| self.file_of(it.public_key)).collect();
        let known = files::make_folder(&self.folder).and_then(|()| files::list(&self.folder));
        for file in known.map_err(|error| failed(&error))?.iter().filter(|file| !used.contains(file)) {
            files::erase(file).map_err(|error| failed(&error))?;
        }
        let key = NodeKey::generate().map_err(|error| failed(&error))?;
        let request = key.request_pem().map_err(|error| failed(&error))?;
        let file = self.file_of(key_of_request(&request).map_err(|error| failed(&error))?);
        files::write_secret(&file, key.key_pem().as_bytes()).map_err(|error| failed(&error))?;
        Ok(request)
    }
}

/// Returns the warning about the CAs, if this is the first metadata node that is up: `plinth status` shows it once.
pub fn reason(map: &ClusterMap, own: NodeId, now_ms: u64) -> Option<NodeReason> {
    let speaker = map.nodes.iter().find(|node| node.roles.contains(&Role::Meta) && node.state == State::Up);
    let all = map.security().authorities.as_ref().filter(|_| speaker.is_some_and(|node| node.node == own))?;
    let ends_ms = all.generations().flat_map(|it| &it.signers).map(|row| row.ends_s.saturating_mul(1000)).min()?;
    let text = if now_ms + WARN_DAYS * 86_400_000 >= ends_ms {
        format!("a signer of the CA expires at {}, and with it all certificates that it has signed", time_text(ends_ms))
    } else if all.current.signers.iter().all(|row| map.removed_signers().any(|node| node.node == row.node)) {
        "only removed nodes have signers, so no certificate is renewed and no node can join: plinth ca rotate --root FOLDER".into()
    } else if let Some(NodeRecord { name, .. }) = map.removed_signers().next() {
        format!("{name} is removed, but its signer is still trusted: plinth ca deny {name}")
    } else if all.step == RotationStep::Done {
        return None;
    } else {
        "the replacement of the CA is not finished".into()
    };
    // Operators are shown no node's advice that changes the whole cluster.
    Some(NodeReason { code: "A906".into(), text, next: "plinth explain A906".into() })
}
