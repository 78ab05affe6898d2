//! Files that an operator has signed: manifests of exports, attestations and compliance reports.
//!
//! A file is `{"document":DOCUMENT,"signature":"BASE64","certificate":"BASE64"}`. The signature covers the document's bytes.

use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_protocol::Role;
use plinth_protocol::access::FIRST_OPERATOR;
use plinth_transport::authority::NodeCertificate;
use plinth_transport::certificate::CertificateFacts;
use plinth_transport::signature::Signature;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::Path;

const START: &str = "{\"document\":";

/// Writes a signed file.
pub fn write(file: &Path, document: &impl Serialize, signer: &NodeCertificate) -> Result<(), Error> {
    let failed = |text: String| Error::new(ErrorCode::Internal, text);
    let json = serde_json::to_string_pretty(document).map_err(|error| failed(error.to_string()))?;
    let Signature { value, certificate } = signer.sign_document(&json).map_err(|error| failed(error.to_string()))?;
    let text = format!("{START}{json},\"signature\":\"{value}\",\"certificate\":\"{certificate}\"}}\n");
    files::write_public(file, text.as_bytes()).map_err(|error| file_error(file, error))
}

/// Returns the document of a file, and the operator who has signed it under one of the CAs in a PEM text.
pub fn read<T: DeserializeOwned>(file: &Path, authorities: &str) -> Result<(T, String), Error> {
    read_with_certificate(file, authorities).map(|(document, by, _)| (document, by))
}

/// As [`read`], with the signer's certificate, which may have been revoked since.
pub fn read_with_certificate<T: DeserializeOwned>(
    file: &Path,
    authorities: &str,
) -> Result<(T, String, CertificateFacts), Error> {
    let text = files::read_verbatim(file).map_err(|error| file_error(file, error))?;
    let unsound = |why: &dyn std::fmt::Display| Error::new(ErrorCode::Unsound, format!("{}: {why}", file.display()));
    let parts = || {
        let (rest, certificate) =
            text.trim_end().strip_prefix(START)?.strip_suffix("\"}")?.rsplit_once("\",\"certificate\":\"")?;
        let (json, value) = rest.rsplit_once(",\"signature\":\"")?;
        Some((json, Signature { value: value.into(), certificate: certificate.into() }))
    };
    let (json, signature) = parts().ok_or_else(|| unsound(&"it is not a signed file as Plinth writes them"))?;
    let (signer, facts) = signature.verify(json, authorities).map_err(|error| unsound(&error))?;
    if !signer.roles.contains(&Role::Admin) {
        return Err(unsound(&"its signer is not an operator"));
    }
    let by = facts.operator.clone().unwrap_or(FIRST_OPERATOR.into());
    Ok((serde_json::from_str(json).map_err(|error| unsound(&error))?, by, facts))
}
