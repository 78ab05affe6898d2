//! The cipher suites and signature schemes that certificates and connections may use.

use rustls::SignatureScheme;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use std::sync::Arc;

/// The only signatures in certificates and handshakes: ECDSA over P-256 with SHA-256.
pub(crate) const SCHEMES: [SignatureScheme; 1] = [SignatureScheme::ECDSA_NISTP256_SHA256];

/// Returns the cryptography in use: AES-GCM suites only (QCVN 15:2023 knows no ChaCha20).
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites =
        vec![aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384, aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256];
    Arc::new(provider)
}

/// Returns the same cryptography for a caller of the bulk lane, which prefers AES-128 for its fewer rounds. Callees follow the
/// caller's order. The objects in the fragments stay encrypted with AES-256.
pub(crate) fn bulk_provider() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(provider());
    provider.cipher_suites.sort_by_key(|suite| *suite != aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
