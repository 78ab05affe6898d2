//! Builds the TLS connectors for other systems, such as a KMS or an event sink, from a file of CA certificates.

use crate::files;
use plinth_remote::connection::{self, AnyError};
use std::path::Path;
use tokio_rustls::TlsConnector;

/// Returns what makes connections of TLS 1.3 that trust only the CAs in a file.
pub fn connector(file: &Path) -> Result<TlsConnector, AnyError> {
    target_connector(file, false)
}

/// As [`connector`], for a target whose settings may allow TLS 1.2.
pub fn target_connector(file: &Path, allow_tls12: bool) -> Result<TlsConnector, AnyError> {
    let pem = files::read_text(file).map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(connection::connector(&pem, allow_tls12).map_err(|error| format!("{} {error}", file.display()))?)
}
