//! Parses and verifies X.509 certificates, and extracts the serial number, key, validity and incarnation.
//!
//! The incarnation is an organizational unit of the subject, `incarnation 2`, which older versions of Plinth ignore;
//! certificates that they signed have none. An operator's name is the common name, `Plinth operator <name>`.

use crate::cryptography::provider;
use crate::error::TransportError;
use data_encoding::{BASE64, HEXLOWER, HEXLOWER_PERMISSIVE};
use plinth_wire::Incarnation;
use plinth_wire::rpc::OPERATOR_NAME_BYTES_MAX;
use rcgen::{DistinguishedName, DnType};
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};

/// A certificate is valid from this long before it was made, for clocks that are behind.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);
/// Most certificates in one PEM text: a leaf, its signer, and the roots of a rotation.
pub const CHAIN_CERTIFICATES_MAX: usize = 8;

const INCARNATION_PREFIX: &str = "incarnation ";
const OPERATOR_PREFIX: &str = "Plinth operator ";
/// Longest serial number in bytes (RFC 5280, 4.1.2.2, has 20; the cluster's authority draws 16).
const SERIAL_BYTES_MAX: usize = 16;

/// SHA-256 of a certificate or a public key, spelled as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// Returns the fingerprint of DER bytes.
    pub fn of(der: &[u8]) -> Self {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, der);
        Fingerprint(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, f)
    }
}
impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
impl FromStr for Fingerprint {
    type Err = TransportError;
    fn from_str(text: &str) -> Result<Self, TransportError> {
        let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Fingerprint).ok_or_else(|| refuse("fingerprint is not 64 hexadecimal digits"))
    }
}

/// What a peer's certificate proves beside its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFacts {
    /// The serial number, drawn by the authority: what a revocation names.
    pub serial: u128,
    /// SHA-256 of the public key, by which group 0 knows the node.
    pub public_key: Fingerprint,
    /// First second of validity since 1970, a clock's skew before the certificate was made.
    pub valid_from_s: u64,
    /// Last second of validity since 1970.
    pub valid_until_s: u64,
    /// The node's incarnation, where the certificate names one.
    pub incarnation: Option<Incarnation>,
    /// The operator's name, where the certificate is a named operator's.
    pub operator: Option<String>,
    /// Who has vouched for it.
    pub issuers: Issuers,
}

/// The CAs behind a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Issuers {
    /// The root under which a handshake has verified the chain.
    pub root: Option<Fingerprint>,
    /// The serial numbers of all that follows the leaf in its chain. A chain can't be valid without its signer.
    pub serials: Vec<u128>,
}

impl CertificateFacts {
    /// Reads a chain, PEM. Whether it verifies is decided elsewhere.
    pub fn from_pem(pem: &str) -> Result<Self, TransportError> {
        let chain = parse_certificates(pem)?;
        Self::from_chain(&chain[0], &chain[1..])
    }

    pub(crate) fn from_chain(leaf: &[u8], above: &[CertificateDer<'_>]) -> Result<Self, TransportError> {
        let serial =
            |der: &CertificateDer<'_>| serial_of(X509Certificate::from_der(der).map_err(refuse_x509)?.1.raw_serial());
        let serials = above.iter().map(serial).collect::<Result<_, _>>()?;
        Ok(CertificateFacts { issuers: Issuers { root: None, serials }, ..Self::from_der(leaf)? })
    }

    /// Returns the second since 1970 in which the certificate was made, as the cluster's authority dates them.
    pub fn issued_s(&self) -> u64 {
        let issued = self.valid_from_s.saturating_add(CLOCK_SKEW_MAX.as_secs());
        if issued < self.valid_until_s { issued } else { self.valid_from_s }
    }

    /// Reads a certificate, DER. Whether it verifies is decided elsewhere.
    pub fn from_der(der: &[u8]) -> Result<Self, TransportError> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(refuse_x509)?;
        let (valid_from_s, valid_until_s) = validity_of(&certificate);
        Ok(CertificateFacts {
            serial: serial_of(certificate.raw_serial())?,
            public_key: Fingerprint::of(certificate.public_key().raw),
            valid_from_s,
            valid_until_s,
            incarnation: if certificate.is_ca() { None } else { incarnation_of(&certificate)? },
            operator: operator_of(&certificate),
            issuers: Issuers::default(),
        })
    }
}

/// Reads the certificates of a PEM text, at least one and at most [`CHAIN_CERTIFICATES_MAX`].
pub(crate) fn parse_certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, TransportError> {
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes())
        .take(CHAIN_CERTIFICATES_MAX + 1)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| refuse(&format!("not PEM: {error}")))?;
    match certificates.len() {
        0 => Err(refuse("no certificate in the text")),
        count if count > CHAIN_CERTIFICATES_MAX => Err(refuse("more than 8 certificates in the text")),
        _ => Ok(certificates),
    }
}

/// Returns the first and the last moment of the first certificate of a PEM text, whoever signed it.
pub fn validity(pem: &str) -> Result<(SystemTime, SystemTime), TransportError> {
    let certificates = parse_certificates(pem)?;
    let (_, leaf) = X509Certificate::from_der(&certificates[0]).map_err(refuse_x509)?;
    let (from, until) = validity_of(&leaf);
    Ok((SystemTime::UNIX_EPOCH + Duration::from_secs(from), SystemTime::UNIX_EPOCH + Duration::from_secs(until)))
}

/// Returns the name of the CA that has signed the first certificate of a PEM text, and the id of its key if that is stated.
pub fn issuer_of(pem: &str) -> Result<(String, String), TransportError> {
    let certificates = parse_certificates(pem)?;
    let (_, leaf) = X509Certificate::from_der(&certificates[0]).map_err(refuse_x509)?;
    let key = leaf.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
        _ => None,
    });
    Ok((leaf.issuer().to_string(), key.map(|key| HEXLOWER.encode(key.0)).unwrap_or_default()))
}

fn validity_of(certificate: &X509Certificate<'_>) -> (u64, u64) {
    let seconds = |timestamp: i64| u64::try_from(timestamp).unwrap_or(0);
    let validity = certificate.validity();
    (seconds(validity.not_before.timestamp()), seconds(validity.not_after.timestamp()))
}

/// Returns a certificate as PEM.
pub fn pem_of(der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Returns the first certificate of a PEM text.
pub fn der_of(pem: &str) -> Result<Vec<u8>, TransportError> {
    Ok(parse_certificates(pem)?[0].to_vec())
}

/// Returns whether a certificate is that of a CA, and names itself as its issuer.
pub(crate) fn is_root(der: &[u8]) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, it)| it.is_ca() && it.subject().as_raw() == it.issuer().as_raw())
}

/// Returns whether a CA's certificate is that of `plinth init`.
pub(crate) fn is_founding(der: &[u8]) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, it)| it.subject().iter_organizational_unit().next().is_none())
}

/// Fails unless this authority signed the certificate, by itself or through one of `signers`, looked at in a second
/// since 1970.
pub(crate) fn verify_signed_by(
    certificate: &CertificateDer<'_>,
    signers: &[CertificateDer<'_>],
    authority: &CertificateDer<'_>,
    second: u64,
) -> Result<(), TransportError> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone().into_owned())?;
    let at = UnixTime::since_unix_epoch(Duration::from_secs(second));
    let parsed = ParsedCertificate::try_from(certificate)?;
    let algorithms = provider().signature_verification_algorithms;
    Ok(verify_server_cert_signed_by_trust_anchor(&parsed, &roots, signers, at, algorithms.all)?)
}

fn serial_of(raw: &[u8]) -> Result<u128, TransportError> {
    let digits = raw.iter().position(|byte| *byte != 0).map_or(&[][..], |at| &raw[at..]);
    if digits.len() > SERIAL_BYTES_MAX {
        return Err(refuse("a serial number has at most 16 bytes"));
    }
    Ok(digits.iter().fold(0, |serial, byte| serial << 8 | u128::from(*byte)))
}

fn incarnation_of(certificate: &X509Certificate<'_>) -> Result<Option<Incarnation>, TransportError> {
    let mut units = certificate.subject().iter_organizational_unit();
    let Some(unit) = units.next() else { return Ok(None) };
    let invalid = || refuse("the subject's unit is not `incarnation <number>`");
    let number = unit.as_str().ok().and_then(|text| text.strip_prefix(INCARNATION_PREFIX)).ok_or_else(invalid)?;
    let incarnation: u64 = number.parse().map_err(|_| invalid())?;
    // One spelling only, and one unit.
    if incarnation.to_string() != number || units.next().is_some() {
        return Err(invalid());
    }
    Ok(Some(Incarnation(incarnation)))
}

fn operator_of(certificate: &X509Certificate<'_>) -> Option<String> {
    let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
    name.strip_prefix(OPERATOR_PREFIX).map(str::to_string)
}

/// Returns the subject of a certificate: a common name for people, and the incarnation.
pub(crate) fn subject(common_name: String, incarnation: Incarnation) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, common_name);
    subject.push(DnType::OrganizationalUnitName, format!("{INCARNATION_PREFIX}{}", incarnation.0));
    subject
}

/// Returns the common name of an operator's certificate.
pub(crate) fn operator_common_name(name: &str) -> Result<String, TransportError> {
    let sign = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'@');
    if !(1..=OPERATOR_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(sign) {
        return Err(refuse("an operator's name is 1 to 40 letters, digits, dots, dashes, underlines and @"));
    }
    Ok(format!("{OPERATOR_PREFIX}{name}"))
}

pub(crate) fn refuse(text: &str) -> TransportError {
    TransportError::Certificate(text.to_string())
}

pub(crate) fn refuse_x509(error: impl fmt::Display) -> TransportError {
    TransportError::Certificate(format!("not X.509: {error}"))
}
