//! Runs an operator's command: loads the profile, connects a client, executes the command, and keeps the profile up to
//! date.

use crate::output::OutputFormat;
use crate::output::Terminal;
use crate::profile::Profile;
use plinth_admin::inspection::lines;
use plinth_admin::operator::Operator;
use plinth_admin::report::Report;
use plinth_client::Client;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_iam::secret::WrappingKey;
use plinth_local::files;
use plinth_node::certificates::identity::{self, SecretsError};
use plinth_node::certificates::renewal;
use plinth_node::cluster::voters::Voters;
use plinth_protocol::Incarnation;
use plinth_protocol::access::Behalf;
use plinth_protocol::meta::CertifyRequest;
use plinth_protocol::wire::Wire;
use plinth_transport::authority::{NodeCertificate, NodeKey};
use plinth_transport::{Credentials, Fingerprint, Link};
use std::path::Path;
use std::sync::{Arc, OnceLock};

/// The reason that the command line gives. Every session of the process sends it.
pub static BECAUSE: OnceLock<Option<String>> = OnceLock::new();

/// Carries out an operator's command; `demo` says that the cluster is a demo. If it succeeds, the voters are told its `words`.
pub async fn run<A>(
    file: &Path,
    demo: bool,
    output: OutputFormat,
    words: Option<String>,
    work: impl AsyncFnOnce(&Session) -> Result<Report<A>, Error>,
) -> Result<Report<A>, Error> {
    let session = Session::open(file, demo, output)?;
    let operator = &session.operator;
    let done = work(&session).await;
    if let Some(words) =
        words.filter(|_| done.as_ref().is_ok_and(|report| matches!(report.exit, Exit::Done | Exit::Partial)))
    {
        lines::note(operator, format!("{}: plinth {words}", operator.name())).await;
    }
    session.close().await;
    done
}

/// The use of a profile for one command. The profile follows the voters: where they are now is kept beside it, and those that
/// it names are asked too.
pub struct Session {
    /// Its client, which knows no map yet.
    pub operator: Operator,
    /// The profile.
    pub profile: Profile,
    certificate: Arc<NodeCertificate>,
    voters: Voters,
}

impl Session {
    /// Reads a profile and its files.
    pub fn open(file: &Path, demo: bool, output: OutputFormat) -> Result<Session, Error> {
        let profile = Profile::load(file)?;
        let usage = |text: String| Error::new(ErrorCode::Secrets, text);
        let secrets = |error: SecretsError| usage(error.to_string());
        if !files::exists(&profile.certificate) && files::exists(&profile.private_key) {
            return Err(usage(format!(
                "{}: there is no such file; if you sign in, run `plinth login`",
                profile.certificate.display()
            )));
        }
        let (certificate, identity) =
            identity::load_certificate(&profile.certificate, &profile.private_key, Incarnation(1)).map_err(secrets)?;
        if plinth_node::clock::wall_clock() > certificate.valid_until() {
            let ended = identity::moment_text(certificate.valid_until());
            let text = "run `plinth login`, ask another operator for `plinth cert operator`, or on a metadata node run \
                 `plinth cert reissue`";
            return Err(usage(format!("{}: it expired on {ended}; {text}", profile.certificate.display())));
        }
        let (ca_pem, ca_fingerprint) = (certificate.roots_pem(), Fingerprint::of(certificate.root()).0);
        let wrapping_key = match &profile.wrapping_key {
            Some(path) => Some(WrappingKey::new(0, &identity::load_wrapping_key(path).map_err(secrets)?)),
            None => None,
        };
        let credentials = Credentials::new(&certificate, &ca_pem, identity.incarnation)
            .map_err(|error| Error::new(ErrorCode::NotLaidOut, error.to_string()))?;
        let voters = Voters::of_profile(file);
        let known = voters.bootstrap(&profile.meta);
        let link: Arc<dyn Link> = Arc::new(plinth_node::cluster::connect::wire_link(
            Arc::new(credentials),
            None,
            known.iter().chain(&profile.meta),
        ));
        let link = plinth_admin::operator::behalf::link(
            link,
            &Behalf { person: None, reason: BECAUSE.get().cloned().flatten() },
        );
        let config = plinth_node::cluster::connect::client_config(identity.node, &known, None);
        let bootstrap = config.peers.clone();
        // The map is learned by the commands: they say more than that nobody answers.
        let client = Client::unconnected(config, link.clone()).in_dates();
        let now_ms = plinth_node::clock::wall_clock_ms();
        let (serial, certificate) = (certificate.facts().serial, Arc::new(certificate));
        let (acts_for, observer) = (None, Arc::new(Terminal::new(output)));
        let operator = Operator {
            client,
            link,
            bootstrap,
            demo,
            wrapping_key,
            ca_fingerprint,
            serial,
            certificate: Some(certificate.clone()),
            acts_for,
            now_ms,
            observer,
        };
        Ok(Session { operator, profile, certificate, voters })
    }

    /// Returns the roles of its certificate.
    pub fn roles(&self) -> &[plinth_protocol::Role] {
        self.certificate.roles()
    }

    /// Returns whether a replacement of the CA asks for another certificate or other roots, by the map that is known.
    pub fn is_behind(&self) -> bool {
        let map = self.operator.client.map();
        let all = map.security().authorities.as_ref();
        all.is_some_and(|all| all.is_due(self.certificate.signer(), false))
            || identity::with_trusted_roots(&self.certificate, all).is_ok_and(|changed| changed.is_some())
    }

    /// Keeps the profile up to date, now that the map is known.
    pub async fn close(&self) {
        self.close_with(&self.operator.client).await;
    }

    /// As [`Session::close`], by the map of another client.
    pub async fn close_with(&self, client: &Client) {
        renew(&self.certificate, &self.profile, client, &*self.operator.link).await;
        // Advice for the next command: a profile that can't be written to, on a medium that is read-only say, works as well.
        let _ = self.voters.keep_once(&client.map());
    }
}

/// Renews the operator's own certificate past two thirds of its life or when its CA is replaced, and keeps its roots up to
/// date. What fails is tried again with the next command.
async fn renew(certificate: &NodeCertificate, profile: &Profile, client: &Client, link: &dyn Link) {
    let write = |chain: &str| {
        // Another command may have put a newer one there meanwhile.
        let is_unchanged = files::read_text(&profile.certificate).is_ok_and(|text| text == certificate.chain_pem());
        if is_unchanged && let Err(error) = files::write_public(&profile.certificate, chain.as_bytes()) {
            let file = profile.certificate.display();
            eprintln!("note: the renewed certificate can't be written to {file}: {error}");
        }
    };
    let map = client.map();
    let all = map.security().authorities.as_ref();
    let is_old = plinth_node::clock::wall_clock() >= renewal::due_at(certificate.facts(), certificate.node());
    if !is_old && !all.is_some_and(|all| all.is_due(certificate.signer(), false)) {
        if let Ok(Some(changed)) = identity::with_trusted_roots(certificate, all) {
            write(changed.chain_pem());
        }
        return;
    }
    // The cluster would take a certificate that can't be kept for one in use, and stop waiting for its holder.
    if !is_old && !files::is_writable(&profile.certificate.with_file_name(".")) {
        eprintln!("note: the CA is being replaced, and {} can't be written", profile.certificate.display());
        return;
    }
    let Ok(csr) = NodeKey::load(certificate.key_pem()).and_then(|key| key.request_pem()) else { return };
    let header = CertifyRequest { csr: Some(csr) }.to_bytes();
    for peer in renewal::signers(&client.map(), certificate.node()) {
        let Ok(reply) = renewal::call_signer(link, &peer, header.clone()).await else { continue };
        let Some(chain) = reply.certificate else { return };
        let fits =
            NodeCertificate::load(&chain, certificate.key_pem()).is_ok_and(|new| new.node() == certificate.node());
        if fits {
            write(&chain);
        }
        return;
    }
}
