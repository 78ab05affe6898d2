//! The certificate commands that write files: creating a new operator's folder, and reissuing expired certificates.

pub mod root;
pub mod servers;

use crate::answers;
use crate::profile::{PROFILE_FILE, Profile};
use plinth_admin::operator::Operator;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_node::certificates::identity::{self, Secrets, load_certificate, moment_text};
use plinth_node::certificates::peers::PeerCheck;
use plinth_node::certificates::signers::Signers;
use plinth_node::clock::wall_clock;
use plinth_node::cluster::voters::Voters;
use plinth_node::config::Config;
use plinth_protocol::cluster::authorities::Authorities;
use plinth_protocol::meta::CertifyOperator;
use plinth_protocol::{Incarnation, Role};
use plinth_transport::authority::{Authority, NodeCertificate, NodeKey};
use plinth_transport::{Fingerprint, TransportError};
use std::path::{Path, PathBuf};
use std::time::Duration;

fn failed(error: impl ToString) -> Error {
    Error::new(ErrorCode::NotLaidOut, error.to_string())
}

fn usage(text: String) -> Error {
    Error::new(ErrorCode::Secrets, text)
}

/// Makes a folder for an operator: certificate, key and profile.
pub async fn operator(
    operator: &Operator,
    own: &Profile,
    name: &str,
    folder: &Path,
    days: u64,
    with_wrapping_key: bool,
) -> Result<Report, Error> {
    check_empty(folder)?;
    let wrapping_key = match (with_wrapping_key, &operator.wrapping_key) {
        (true, None) => {
            return Err(usage("your own profile has no wrapping key to copy; an upgraded cluster needs none".into()));
        }
        (true, Some(key)) => Some(key.expose()),
        (false, _) => None,
    };
    let (file, ends, serial) = issue(operator, own, name, Role::Admin, folder, days, wrapping_key).await?;
    crate::init::https::pass_on(&own.certificate, folder)?;
    let text = format!(
        "Operator {name}, until {ends}. Hand over {}:\n  plinth --profile {} status\n",
        folder.display(),
        file.display()
    );
    Ok(Report::of(answers::OperatorProfile { operator: name.into(), profile: file, ends, serial }, text))
}

/// Fails if a folder that is to be new holds something.
pub fn check_empty(folder: &Path) -> Result<(), Error> {
    match files::list(folder).is_ok_and(|entries| !entries.is_empty()) {
        true => Err(Error::new(ErrorCode::Occupied, format!("{} is not empty: name a new folder", folder.display()))),
        false => Ok(()),
    }
}

/// Writes key, certificate and profile of an operator or a grant. Returns the profile's file, when the certificate ends, and its
/// serial number.
pub async fn issue(
    operator: &Operator,
    own: &Profile,
    name: &str,
    role: Role,
    folder: &Path,
    days: u64,
    wrapping_key: Option<&[u8]>,
) -> Result<(PathBuf, String, String), Error> {
    let map = operator.map().await?;
    let key = NodeKey::generate().map_err(failed)?;
    let (key_file, chain_file) = (format!("{role}.key"), format!("{role}.crt"));
    let role = Some(role).filter(|role| role.is_granted());
    let request = CertifyOperator { name: name.to_string(), csr: key.request_pem().map_err(failed)?, days, role };
    let chain = plinth_admin::cluster::certificates::certify_operator(operator, request).await?;
    let certificate = NodeCertificate::load(&chain, &key.key_pem()).map_err(failed)?;
    files::make_folder(folder).map_err(|error| file_error(folder, error))?;
    let write = |file: &str, content: &[u8], secret: bool| {
        let path = folder.join(file);
        let written = if secret { files::write_secret(&path, content) } else { files::write_public(&path, content) };
        written.map_err(|error| file_error(&path, error)).map(|()| path)
    };
    write(&key_file, key.key_pem().as_bytes(), true)?;
    write(&chain_file, chain.as_bytes(), false)?;
    if let Some(wrapping_key) = wrapping_key {
        write("wrapping.key", wrapping_key, true)?;
    }
    let profile = Profile {
        cluster: own.cluster.clone(),
        meta: Voters::for_new_profile(&map, &own.meta),
        certificate: chain_file.into(),
        private_key: key_file.into(),
        wrapping_key: wrapping_key.map(|_| "wrapping.key".into()),
    };
    let text = toml::to_string_pretty(&profile).map_err(failed)?;
    let file = write(PROFILE_FILE, text.as_bytes(), false)?;
    Ok((file, moment_text(certificate.valid_until()), format!("{:032x}", certificate.facts().serial)))
}

/// What a certificate is made anew for.
struct Target {
    chain: PathBuf,
    key: PathBuf,
    incarnation: Incarnation,
    is_of_node: bool,
}

/// Makes certificates anew that have ended, with the CA's key in a metadata node's folder. Asks no other node.
pub fn reissue(config_file: &Path, nodes: &[PathBuf], days: Option<u64>, root: Option<&Path>) -> Result<Report, Error> {
    let config = Config::load(config_file, &[]).map_err(|error| usage(error.to_string()))?;
    let secrets = Secrets::load(&config).map_err(|error| usage(error.to_string()))?;
    let security = PeerCheck::of_node(&config.node.data).security();
    let all = security.authorities.clone();
    let (node, cluster) = (secrets.identity.node, secrets.identity.cluster);
    let authority = match root {
        Some(folder) => root::open(folder, cluster, false)?.into(),
        None => Signers::new(node, &config.security, secrets.authority)
            .authority(all.as_ref().map(|all| all.signing(true)))
            .map_err(|why| {
                let others = if all.is_some() { "; name another, or add --root" } else { "" };
                usage(format!("{} is not a metadata node with the CA's key: {why}{others}", config_file.display()))
            })?,
    };
    if root.is_some() && !all.iter().flat_map(|all| all.trusted()).any(|it| it.fingerprint == authority.fingerprint().0)
    {
        return Err(usage("the cluster does not trust this root".into()));
    }
    let seconds = days.map_or(config.security.certificate_lifetime_seconds, |days| days * 24 * 3600);
    let own = [config_file.to_path_buf()];
    let targets = if nodes.is_empty() { &own[..] } else { nodes };
    let (mut text, mut items) = (String::new(), Vec::new());
    for path in targets {
        let target = target_of(path)?;
        let wanted = Duration::from_secs(seconds);
        let life = if target.is_of_node { security.node_certificate_life(wanted) } else { wanted };
        let renewed = reissue_one(&authority, all.as_ref(), &target, life)?;
        let ends = moment_text(renewed.valid_until());
        text.push_str(&format!("{}: until {ends}\n", target.chain.display()));
        items.push(answers::ReissuedCertificate {
            certificate: target.chain.clone(),
            node: renewed.node().0,
            ends,
            serial: format!("{:032x}", renewed.facts().serial),
        });
    }
    text.push_str(
        "Nodes that run take theirs within seconds; restart one that has missed a replacement of the CA. Copy the files of folders that live on other machines.\n",
    );
    Ok(Report::of(answers::CertificatesReissued { items }, text))
}

/// Finds the files of a node's or an operator's folder, or of its configuration file.
fn target_of(path: &Path) -> Result<Target, Error> {
    let is_folder = files::list(path).is_ok();
    let in_folder = |name: &str| if is_folder { path.join(name) } else { path.to_path_buf() };
    let profile = in_folder(PROFILE_FILE);
    if profile.file_name().is_some_and(|name| name == PROFILE_FILE) && files::exists(&profile) {
        let profile = Profile::load(&profile)?;
        let incarnation = Incarnation(1);
        return Ok(Target { chain: profile.certificate, key: profile.private_key, incarnation, is_of_node: false });
    }
    let config = Config::load(&in_folder("plinth.toml"), &[]).map_err(|error| usage(error.to_string()))?;
    let security = config.security;
    Ok(Target {
        chain: security.certificate,
        key: security.private_key,
        incarnation: Incarnation(config.node.incarnation),
        is_of_node: true,
    })
}

fn reissue_one(
    authority: &Authority,
    all: Option<&Authorities>,
    target: &Target,
    lifetime: Duration,
) -> Result<NodeCertificate, Error> {
    let (certificate, _) = load_certificate(&target.chain, &target.key, target.incarnation)
        .map_err(|error: identity::SecretsError| usage(error.to_string()))?;
    let sign = || -> Result<NodeCertificate, TransportError> {
        // Its holder may have missed a replacement of the CA.
        let former =
            all.into_iter().flat_map(Authorities::all_roots).find(|root| root.certificate == certificate.root());
        certificate.check_chain(former.map_or(authority.fingerprint(), |root| Fingerprint(root.fingerprint)))?;
        let chain = authority.take_over(&certificate, target.incarnation, lifetime, wall_clock())?;
        let renewed = NodeCertificate::load(&chain, certificate.key_pem())?;
        Ok(identity::with_trusted_roots(&renewed, all)?.unwrap_or(renewed))
    };
    let renewed = sign().map_err(|error| failed(format!("{}: {error}", target.chain.display())))?;
    files::write_public(&target.chain, renewed.chain_pem().as_bytes())
        .map_err(|error| file_error(&target.chain, error))?;
    Ok(renewed)
}

#[cfg(test)]
mod tests;
