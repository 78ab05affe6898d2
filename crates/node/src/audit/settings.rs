//! The section `[audit]` of a node's configuration.

use plinth_local::{files, quantities};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use tokio_rustls::TlsConnector;

/// The smallest spool, in bytes.
const SPOOL_BYTES_MIN: u64 = 1 << 20;

/// The node's audit records, and their copy for a SIEM.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSection {
    /// Bytes of records that the data folder keeps until they are archived and exported. A full spool refuses requests.
    #[serde(deserialize_with = "quantities::bytes")]
    pub spool_bytes: u64,
    /// `<host>:<port>` of a syslog server with TLS. Give all nodes the same.
    pub syslog: Option<String>,
    /// The CAs that may have signed the server's certificate, PEM.
    pub ca_certificate: Option<PathBuf>,
    /// The client certificate and its key, PEM. Without them, the node shows its own.
    pub certificate: Option<PathBuf>,
    /// See `certificate`.
    pub private_key: Option<PathBuf>,
    /// Also offers TLS 1.2.
    pub allow_tls12: bool,
    /// Where the server stands; `location.allowed_places` must allow that.
    pub place: Option<String>,
}

impl Default for AuditSection {
    fn default() -> Self {
        let (ca_certificate, certificate, private_key) = (None, None, None);
        let spool_bytes = 8 << 30;
        AuditSection {
            spool_bytes,
            syslog: None,
            ca_certificate,
            certificate,
            private_key,
            allow_tls12: false,
            place: None,
        }
    }
}

impl AuditSection {
    pub(crate) fn is_default(&self) -> bool {
        *self == AuditSection::default()
    }

    /// Returns a section with every key.
    pub(crate) fn example() -> Self {
        AuditSection {
            syslog: Some("siem.example.net:6514".into()),
            ca_certificate: Some("siem-ca.crt".into()),
            certificate: Some("siem-client.crt".into()),
            private_key: Some("siem-client.key".into()),
            place: crate::events::TargetSection::example().place,
            ..AuditSection::default()
        }
    }

    /// Returns the host and the port of the syslog server.
    pub(crate) fn server(&self) -> Option<(&str, u16)> {
        let (host, port) = self.syslog.as_ref()?.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']), port.parse().ok()?))
            .filter(|(host, _)| !host.is_empty() && !host.contains('/'))
    }

    /// Checks what no single key can tell.
    pub(crate) fn check(&self) -> Result<(), String> {
        let wrong = match self {
            _ if self.spool_bytes < SPOOL_BYTES_MIN => "audit.spool_bytes must be at least 1 MiB",
            AuditSection { syslog: Some(_), .. } if self.server().is_none() => "audit.syslog is <host>:<port>",
            _ if self.syslog.is_some() != self.ca_certificate.is_some() => {
                "audit.syslog and audit.ca_certificate go together"
            }
            _ if self.certificate.is_some() != self.private_key.is_some() => {
                "audit.certificate and audit.private_key go together"
            }
            _ => return Ok(()),
        };
        Err(wrong.into())
    }

    /// Reads the files of TLS, if there is a server. `own` are the node's certificate and key. Blocks.
    pub(crate) fn connector(&self, own: (&Path, &Path)) -> Result<Option<TlsConnector>, String> {
        let Some(authority) = &self.ca_certificate else { return Ok(None) };
        let (chain, key) = self.certificate.as_deref().zip(self.private_key.as_deref()).unwrap_or(own);
        let failed = |file: &Path, error: std::io::Error| format!("audit: {}: {error}", file.display());
        let read = |file: &Path| files::read_text(file).map_err(|error| failed(file, error));
        let key_pem = files::read_secret_text(key).map_err(|error| failed(key, error))?;
        let tls = plinth_remote::connection::connector(&read(authority)?, self.allow_tls12)
            .map_err(|error| failed(authority, error))?;
        plinth_remote::connection::with_certificate(&tls, &read(chain)?, &key_pem)
            .map(Some)
            .map_err(|error| failed(chain, error))
    }
}
