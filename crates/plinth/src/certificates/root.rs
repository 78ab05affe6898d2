//! The folder of a root CA, and the files that travel to and from the machine that keeps it.

use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_node::clock::wall_clock;
use plinth_protocol::cluster::authorities::{Generation, RootRow, SignerRow};
use plinth_protocol::{ClusterId, NodeId};
use plinth_transport::certificate::{der_of, pem_of};
use plinth_transport::{Authority, CertificateFacts, Fingerprint};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

const CERTIFICATE_FILE: &str = "root.crt";
const KEY_FILE: &str = "root.key";

/// The certificate requests of the metadata nodes, or the certificates for them. Neither holds a secret.
#[derive(Serialize, Deserialize)]
pub struct Signing {
    /// The cluster's id, hexadecimal.
    pub cluster: String,
    /// The certificate of the root that has signed, PEM. Absent in the requests.
    pub root: Option<String>,
    /// Each node's id and name, and its request or certificate, PEM.
    pub signers: Vec<(u64, String, String)>,
}

fn usage(text: String) -> Error {
    Error::new(ErrorCode::Secrets, text)
}

/// Reads requests or certificates.
pub fn read(file: &Path) -> Result<Signing, Error> {
    let text = files::read_text(file).map_err(|error| file_error(file, error))?;
    serde_json::from_str(&text)
        .map_err(|error| usage(format!("{} is not a file of plinth ca: {error}", file.display())))
}

/// Loads the root of a cluster. With `may_create`, an empty folder gets a new one.
pub fn open(folder: &Path, cluster: ClusterId, may_create: bool) -> Result<Authority, Error> {
    let (certificate, key) = (folder.join(CERTIFICATE_FILE), folder.join(KEY_FILE));
    let unusable = |error: &dyn std::fmt::Display| usage(format!("{}: {error}", folder.display()));
    if !files::exists(&certificate) {
        if !may_create {
            return Err(unusable(&"it has no root.crt; for a new root, add --new-root"));
        }
        if files::list(folder).is_ok_and(|entries| !files::is_blank(&entries)) {
            return Err(Error::new(
                ErrorCode::Occupied,
                format!("{} is not empty: name a new folder", folder.display()),
            ));
        }
        let root = Authority::create_root(cluster, wall_clock()).map_err(|error| unusable(&error))?;
        let written = files::make_folder(folder).and_then(|()| files::write_secret(&key, root.key_pem().as_bytes()));
        let written = written.and_then(|()| files::write_public(&certificate, root.certificate_pem().as_bytes()));
        written.map_err(|error| file_error(folder, error))?;
    }
    let pem = files::read_text(&certificate).map_err(|error| file_error(&certificate, error))?;
    let key = files::read_secret_text(&key).map_err(|error| file_error(&key, error))?;
    let root = Authority::load(&pem, &key).map_err(|error| unusable(&error))?;
    if root.cluster() == cluster { Ok(root) } else { Err(unusable(&"it is the root of another cluster")) }
}

impl Signing {
    /// Returns the cluster of the requests.
    pub fn cluster(&self) -> Result<ClusterId, Error> {
        u128::from_str_radix(&self.cluster, 16).map(ClusterId).map_err(|_| usage("the file names no cluster".into()))
    }

    /// Certifies the requests.
    pub fn sign(mut self, root: &Authority, days: u64) -> Result<Signing, Error> {
        if self.root.is_some() {
            return Err(usage("the file is signed already: give it to plinth ca rotate --signed".into()));
        }
        for (node, name, pem) in &mut self.signers {
            let signed = root.certify_signer(NodeId(*node), pem, Duration::from_secs(days * 24 * 3600), wall_clock());
            *pem = pem_of(&signed.map_err(|error| usage(format!("the signer of {name}: {error}")))?);
        }
        Ok(Signing { root: Some(root.certificate_pem().into()), ..self })
    }

    /// Returns the certificates as the cluster keeps them. Each node checks its own before it is used.
    pub fn generation(&self, cluster: ClusterId) -> Result<Generation, Error> {
        if self.cluster()? != cluster {
            return Err(Error::new(ErrorCode::Conflict, "the file is for another cluster"));
        }
        let unusable = |error| usage(format!("the file can't be used: {error}"));
        let root = self.root.as_deref().ok_or_else(|| usage("the file is not signed yet: plinth ca sign".into()))?;
        let (root, mut signers) = (der_of(root).map_err(unusable)?, Vec::new());
        for (node, _, pem) in &self.signers {
            let certificate = der_of(pem).map_err(unusable)?;
            let CertificateFacts { serial, valid_until_s, .. } =
                CertificateFacts::from_der(&certificate).map_err(unusable)?;
            signers.push(SignerRow {
                node: NodeId(*node),
                certificate: certificate.into(),
                serial,
                ends_s: valid_until_s,
            });
        }
        Ok(Generation { root: RootRow { fingerprint: Fingerprint::of(&root).0, certificate: root.into() }, signers })
    }
}
