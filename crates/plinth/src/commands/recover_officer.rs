//! `plinth access recover`: appoints a security officer with a metadata node's files, when nobody is left to approve one.

use super::access::{CERTIFICATE_FILE, KEY_FILE, REQUEST_FILE, request_for, unusable, write_public};
use super::invocation::{Invocation, Run};
use crate::answers::OperatorAccess;
use crate::profile::{PROFILE_FILE, Profile};
use clap::Args;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_node::certificates::identity::Secrets;
use plinth_node::certificates::membership::{operator_id, write_down};
use plinth_node::certificates::signers::Signers;
use plinth_node::cluster::registry::connect_as_node;
use plinth_node::cluster::voters::Voters;
use plinth_node::config::Config;
use plinth_protocol::access::{AccessCommand, OperatorRole, OperatorRow};
use plinth_protocol::meta::Outcome;
use plinth_protocol::{GROUP_SYSTEM, Incarnation, Role};
use plinth_transport::Identity;
use plinth_transport::authority::key_of_request;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

/// The officer's term. A longer one takes two persons.
const TERM: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long the cluster may take.
const TIME_MAX: Duration = Duration::from_secs(15);

/// The options of `plinth access recover`.
#[derive(Debug, Args)]
pub struct RecoverOfficer {
    /// The person's name, new or known.
    name: String,
    /// The settings of a metadata node on this machine.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// The folder with the person's request.pem or key. An empty one gets a new key.
    #[arg(long)]
    dir: PathBuf,
}

impl Run for RecoverOfficer {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        crate::process::runtime(1)?.block_on(recover(self))
    }
}

async fn recover(RecoverOfficer { name, config: settings, dir }: &RecoverOfficer) -> Result<Report, Error> {
    let config = Config::load(settings, &[]).map_err(|error| unusable(settings, error))?;
    let secrets = Secrets::load(&config).map_err(|error| unusable(settings, error))?;
    let client = connect_as_node(&config, &secrets).await.map_err(|why| Error::new(ErrorCode::Unreachable, why))?;
    let (map, asked, file) = (client.map(), dir.join(REQUEST_FILE), dir.join(PROFILE_FILE));
    let authority = Signers::new(secrets.identity.node, &config.security, secrets.authority)
        .authority(map.security().authorities.as_ref().map(|all| all.signing(false)))
        .map_err(|why| unusable(settings, format!("this is not a metadata node with the CA's key: {why}")))?;
    let csr = match files::exists(&asked) {
        true => files::read_text(&asked).map_err(|error| file_error(&asked, error))?,
        false => request_for(&dir.join(KEY_FILE))?,
    };
    let identity = Identity {
        cluster: map.cluster,
        node: operator_id(name),
        roles: vec![Role::Admin],
        incarnation: Incarnation(1),
    };
    let chain = authority.issue_for_operator(&identity, name, &csr, TERM, plinth_node::clock::wall_clock());
    let chain = chain.map_err(|error| Error::new(ErrorCode::Invalid, error.to_string()))?;

    let key = key_of_request(&csr).map_err(|error| unusable(&asked, error))?.0;
    let (role, ends_ms) = (OperatorRole::SecurityOfficer, client.now().millis() + TERM.as_millis() as u64);
    let row = OperatorRow { name: name.clone(), role, key, ends_ms, needs_login: false, is_revoked: false };
    let command = AccessCommand::RecoverOfficer(row).into();
    if let Outcome::Refused(refusal) = client.mutate(GROUP_SYSTEM, command, None, Instant::now() + TIME_MAX).await? {
        return Err(Error::new(ErrorCode::Denied, refusal.text));
    }
    // A replacement of the CA waits only for the certificates that the cluster knows.
    let facts =
        plinth_transport::certificate::CertificateFacts::from_pem(&chain).map_err(|error| unusable(settings, error))?;
    write_down(&client, &identity, &facts, Instant::now() + TIME_MAX).await?;
    write_public(&dir.join(CERTIFICATE_FILE), &chain)?;
    let profile = Profile {
        cluster: map.name.clone(),
        meta: Voters::of_node(&config.node.data).bootstrap(&config.cluster.meta),
        certificate: CERTIFICATE_FILE.into(),
        private_key: KEY_FILE.into(),
        wrapping_key: None,
    };
    write_public(&file, &toml::to_string_pretty(&profile).map_err(|error| unusable(&file, error))?)?;
    let ends = plinth_diagnostics::wording::time_text(ends_ms);
    let text = format!(
        "{name} is a security officer until {ends}, with the files in {}. Give the full term with plinth access add.",
        dir.display()
    );
    Ok(Report::of(OperatorAccess { operator: name.clone(), profile: file, ends }, text))
}
