//! The HTTPS certificates for S3 and the console: either supplied by the operator, or issued by a CA that Plinth
//! creates for the cluster.
//!
//! That CA is separate from the one for traffic between nodes. Clients trust it, and its key stays with the operator.

use clap::Args;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use std::path::{Path, PathBuf};
use time::{Duration, OffsetDateTime};
use zeroize::Zeroizing;

/// The certificate of the CA, in the operator's folder.
pub const AUTHORITY_FILE: &str = "s3-ca.crt";
/// Its key.
pub const AUTHORITY_KEY_FILE: &str = "s3-ca.key";
/// How the name of the CA of S3 begins. The cluster's name follows.
pub const AUTHORITY_NAME: &str = "Plinth S3 CA of";
/// The files of a server.
pub const CERTIFICATE_FILE: &str = "s3.crt";
/// Its key.
pub const KEY_FILE: &str = "s3.key";
/// Both files of a server.
pub const FILES: [&str; 2] = [CERTIFICATE_FILE, KEY_FILE];
const AUTHORITY_LIFE: Duration = Duration::days(3650);
/// The longest life that browsers accept.
pub const CERTIFICATE_LIFE: Duration = Duration::days(397);

/// How the gateways of a new cluster are reached.
#[derive(Debug, Clone, Default)]
pub enum Https {
    /// By plain HTTP.
    #[default]
    Off,
    /// With certificates of a new CA, for each gateway's address and for these names.
    Own(Vec<String>),
    /// With this chain and key, PEM.
    Given(String, Zeroizing<String>),
}

/// Options of `init` about HTTPS. Without any, a CA of the cluster's own signs certificates for the gateways.
#[derive(Debug, Default, Args)]
pub struct HttpsArgs {
    /// A name under which clients reach the gateways, beside their addresses; repeatable. It may begin with `*.`.
    #[arg(long, value_name = "NAME")]
    pub s3_name: Vec<String>,
    /// A certificate chain for the gateways that you have, PEM.
    #[arg(long, value_name = "FILE")]
    pub s3_certificate: Option<PathBuf>,
    /// Its private key, PEM.
    #[arg(long, value_name = "FILE")]
    pub s3_private_key: Option<PathBuf>,
    /// Makes the gateways use plain HTTP: for trials, and behind a proxy that terminates TLS.
    #[arg(long, env = "PLINTH_PLAIN_HTTP")]
    pub plain_http: bool,
}

fn failed(error: impl ToString) -> Error {
    Error::new(ErrorCode::Plan, error.to_string())
}

fn read(file: &Path) -> Result<String, Error> {
    files::read_text(file).map_err(|error| file_error(file, error))
}

impl HttpsArgs {
    /// Returns what the options ask for.
    pub fn settings(&self) -> Result<Https, Error> {
        match (self.plain_http, &self.s3_certificate, &self.s3_private_key, self.s3_name.is_empty()) {
            (true, None, None, true) => Ok(Https::Off),
            (false, None, None, _) => check_names(&self.s3_name).map(|()| Https::Own(self.s3_name.clone())),
            (false, Some(chain), Some(key), true) => given(chain, key),
            _ => Err(failed("choose one: plain HTTP, names for the cluster's own CA, or a certificate with its key")),
        }
    }
}

/// Reads a certificate chain and its key, and checks that they go together.
pub fn given(chain: &Path, key: &Path) -> Result<Https, Error> {
    let chain_pem = read(chain)?;
    let key_pem = Zeroizing::new(read(key)?);
    let checked = plinth_node::certificates::https::check(&chain_pem, key_pem.as_bytes());
    checked.map_err(|text| failed(format!("{}: {text}", chain.display())))?;
    Ok(Https::Given(chain_pem, key_pem))
}

/// Refuses what is neither an address nor the name of a host.
pub fn check_names(names: &[String]) -> Result<(), Error> {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
    let is_name =
        |name: &str| name.parse::<std::net::IpAddr>().is_ok() || name.trim_start_matches("*.").split('.').all(is_label);
    match names.iter().find(|name| !is_name(name)) {
        Some(bad) => Err(failed(format!("\"{bad}\" is not a host name or address: leave out scheme and port"))),
        None => Ok(()),
    }
}

fn parameters(names: Vec<String>, subject: &str, life: Duration) -> Result<CertificateParams, Error> {
    let (mut parameters, now) = (CertificateParams::new(names).map_err(failed)?, plinth_node::clock::wall_clock());
    parameters.not_before = OffsetDateTime::from(now) - Duration::HOUR;
    parameters.not_after = parameters.not_before + life;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, subject);
    Ok(parameters)
}

/// Writes a certificate and its key. A server that reads one new and one old file goes on with the old pair.
pub fn write(folder: &Path, [chain_file, key_file]: [&str; 2], chain: &str, key: &str) -> Result<(), Error> {
    let written = files::make_folder(folder)
        .and_then(|()| files::write_secret(&folder.join(key_file), key.as_bytes()))
        .and_then(|()| files::write_public(&folder.join(chain_file), chain.as_bytes()));
    written.map_err(|error| file_error(folder, error))
}

/// Makes a CA in a folder.
pub fn create_authority(folder: &Path, name: &str) -> Result<(), Error> {
    let mut parameters = parameters(Vec::new(), name, AUTHORITY_LIFE)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = parameters.self_signed(&key).map_err(failed)?;
    write(folder, [AUTHORITY_FILE, AUTHORITY_KEY_FILE], &certificate.pem(), &Zeroizing::new(key.serialize_pem()))
}

/// Has the CA in one folder sign a server's certificate into another.
pub fn issue(authority: &Path, names: Vec<String>, to: &Path) -> Result<(), Error> {
    let signer = KeyPair::from_pem(&Zeroizing::new(read(&authority.join(AUTHORITY_KEY_FILE))?)).map_err(failed)?;
    let issuer = Issuer::from_ca_cert_pem(&read(&authority.join(AUTHORITY_FILE))?, signer).map_err(failed)?;
    let mut parameters = parameters(names, "Plinth", CERTIFICATE_LIFE)?;
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.use_authority_key_identifier_extension = true;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = parameters.signed_by(&key, &issuer).map_err(failed)?;
    write(to, [CERTIFICATE_FILE, KEY_FILE], &certificate.pem(), &Zeroizing::new(key.serialize_pem()))
}

/// Returns the line by which clients trust the CA in a folder.
pub fn trust_line(authority: &Path) -> String {
    format!("export AWS_CA_BUNDLE={}", authority.join(AUTHORITY_FILE).display())
}

/// Gives a new operator's folder the certificate of the CA that lies beside the certificate of another, if any does.
pub fn pass_on(own_certificate: &Path, to: &Path) -> Result<(), Error> {
    let own = own_certificate.with_file_name(AUTHORITY_FILE);
    // A folder with the key of a CA keeps that CA's certificate.
    if !files::exists(&own) || files::exists(&to.join(AUTHORITY_KEY_FILE)) {
        return Ok(());
    }
    let file = to.join(AUTHORITY_FILE);
    files::write_public(&file, read(&own)?.as_bytes()).map_err(|error| file_error(&file, error))
}
