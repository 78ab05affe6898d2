//! Renewal of the node's own certificate while the node serves.
//!
//! At two thirds of the certificate's life, the node asks a metadata node for a new one for the same key, and
//! overwrites the old file. New connections present the new certificate, and old connections are replaced one by one as
//! calls arrive. The file is watched, so that a certificate from `plinth cert reissue` is used without a restart.
//!
//! While the CA is replaced, the node puts the trusted roots into its chain, and renews when its turn comes.

use crate::certificates::identity::{self, ended_text, with_trusted_roots};
use crate::certificates::peers::PeerCheck;
use crate::certificates::signers::Signers;
use crate::clock::wall_clock;
use crate::config::Config;
use crate::metrics::measure::Measures;
use crate::stopping::unless_stopped;
use bytes::Bytes;
use plinth_local::files;
use plinth_protocol::cluster::authorities::{Authorities, NodeTrust};
use plinth_protocol::cluster::map::{ClusterMap, Feature, State};
use plinth_protocol::meta::{CertifyReply, CertifyRequest};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, Incarnation, Method, NodeId, Role};
use plinth_transport::authority::{NodeCertificate, NodeKey};
use plinth_transport::certificate::CertificateFacts;
use plinth_transport::{Call, Credentials, Fingerprint, Link, Peer, TlsLink};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::Instant;

/// How often the node looks at its certificate and its file.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// How long one metadata node may take to sign.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// Shortest and longest pause after a renewal that failed.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(3600);
/// How often a node says in its log that its certificate has ended.
const REMIND_EVERY: Duration = Duration::from_secs(60);
/// Nodes of one founding spread their renewals over this part of a certificate's life, before two thirds of it.
const SPREAD_PART: u32 = 20;

/// Returns when a certificate is to be renewed: at two thirds of its life, up to a twentieth of it earlier so that the
/// founders of a cluster do not all come at once.
pub fn due_at(certificate: &CertificateFacts, node: NodeId) -> SystemTime {
    let issued = SystemTime::UNIX_EPOCH + Duration::from_secs(certificate.issued_s());
    let life = Duration::from_secs(certificate.valid_until_s.saturating_sub(certificate.issued_s()));
    // Neighbouring ids end up far apart: the golden ratio's fraction, in 1024ths.
    let share = (node.0.wrapping_mul(633) % 1024) as u32;
    issued + life * 2 / 3 - life / SPREAD_PART * share / 1024
}

/// Returns how long to wait after a renewal failed: a sixtieth of the certificate's life, within bounds.
pub fn retry_after(certificate: &CertificateFacts) -> Duration {
    let life = Duration::from_secs(certificate.valid_until_s.saturating_sub(certificate.issued_s()));
    (life / 60).clamp(RETRY_MIN, RETRY_MAX)
}

/// Uses other credentials from now on.
pub type UseCredentials = Arc<dyn Fn(Arc<Credentials>) + Send + Sync>;

/// The node's certificate and everything that shows it.
pub struct Renewal {
    chain_file: PathBuf,
    key_file: PathBuf,
    incarnation: Incarnation,
    certificate: NodeCertificate,
    link: Arc<TlsLink>,
    serving: Option<UseCredentials>,
    peers: PeerCheck,
    measures: Arc<Measures>,
    /// Serial number of the certificate that group 0 has written down.
    recorded: Option<u128>,
    retry: Option<Instant>,
    reminded: Option<Instant>,
    /// What the file held when it was last looked at: only another content is somebody's request.
    seen: String,
    /// A certificate in use that could not be written to its file yet.
    unwritten: Option<String>,
    signers: Signers,
    trust: watch::Sender<NodeTrust>,
}

impl Renewal {
    /// Takes over the certificate that the node has started with.
    pub fn new(
        config: &Config,
        certificate: NodeCertificate,
        link: Arc<TlsLink>,
        serving: Option<UseCredentials>,
        peers: PeerCheck,
        measures: Arc<Measures>,
    ) -> Self {
        Renewal {
            seen: certificate.chain_pem().to_owned(),
            chain_file: config.security.certificate.clone(),
            key_file: config.security.private_key.clone(),
            signers: Signers::new(certificate.node(), &config.security, None),
            trust: watch::Sender::default(),
            incarnation: Incarnation(config.node.incarnation),
            certificate,
            link,
            serving,
            peers,
            measures,
            recorded: None,
            retry: None,
            reminded: None,
            unwritten: None,
        }
    }

    /// Returns how far the node has followed the cluster's CAs.
    pub fn trust(&self) -> watch::Receiver<NodeTrust> {
        self.trust.subscribe()
    }

    /// Keeps the certificate alive until the node stops.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) {
        let looking = async {
            loop {
                self.look().await;
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        unless_stopped(&mut stop, looking).await;
    }

    async fn look(&mut self) {
        self.take_file().await;
        self.take_back_early_renewal().await;
        self.write().await;
        self.remind();
        let map = self.peers.client().map(plinth_client::Client::map);
        if let Some(all) = map.as_ref().and_then(|map| map.security().authorities.as_ref())
            && all.number > self.trust.borrow().number
        {
            let followed = self.follow(all).await;
            self.trust.send_modify(|trust| match followed {
                Ok(()) => *trust = NodeTrust { number: all.number, obstacle: None },
                Err(why) => trust.obstacle = Some(why),
            });
        }
        // Voters of an older version know of no certificates.
        let is_known = self.peers.client().is_some_and(|client| client.map().has(Feature::RecordedCertificates));
        if !is_known || self.retry.is_some_and(|at| Instant::now() < at) {
            return;
        }
        let facts = self.certificate.facts();
        let life = super::membership::life_of(facts);
        let outlasts_profile = map.is_some_and(|map| map.security().node_certificate_life(life) < life);
        let due = outlasts_profile || wall_clock() >= due_at(facts, self.certificate.node());
        if !due && self.recorded == Some(facts.serial) {
            return;
        }
        let pause = retry_after(facts);
        if let Err(failure) = self.ask(due).await {
            let ends = crate::certificates::identity::moment_text(self.certificate.valid_until());
            tracing::warn!(event = "certificate_not_renewed", %failure, ends, due, "no metadata node signs");
            self.retry = Some(Instant::now() + pause);
        }
    }

    /// Returns to the previous certificate if the present one is not valid yet. It was renewed while the clocks were ahead, and
    /// since their correction no other node accepts it.
    async fn take_back_early_renewal(&mut self) {
        if wall_clock() >= self.certificate.valid_from() {
            return;
        }
        let file = self.previous_file();
        let Ok(Ok(chain)) = tokio::task::spawn_blocking(move || files::read_text(&file)).await else { return };
        // If that one is not valid either, the node's readiness says what is wrong.
        if self.take(chain).await.is_ok() {
            // Under the wrong clocks, the cluster may have dropped it from its list as ended.
            self.recorded = None;
            tracing::warn!(event = "renewal_taken_back", "the certificate is not valid yet; the one before it is used");
        }
    }

    fn previous_file(&self) -> PathBuf {
        self.chain_file.with_extension("previous.pem")
    }

    /// Saves the chain in use before it is replaced. A renewal does not depend on that.
    async fn keep_previous(&self) {
        let file = self.previous_file();
        let chain = self.certificate.chain_pem().to_owned();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || files::write_public(&file, chain.as_bytes())).await
        {
            tracing::warn!(%error, "the certificate before the renewal can't be kept");
        }
    }

    /// Does what a change of the CAs asks of this node.
    async fn follow(&mut self, all: &Authorities) -> Result<(), String> {
        if all.is_due(self.certificate.signer(), true) {
            // A node that was away may not know the new root yet.
            self.trust_roots(all).await?;
            self.ask(true).await.map_err(|failure| format!("no metadata node signs: {}", failure.text))?;
        }
        if all.is_due(self.certificate.signer(), true) {
            return Err("an old signer has signed".into());
        }
        if !self.trust_roots(all).await? {
            // Connections still stand on the certificates of their beginning, which the last step refuses.
            self.show(&self.certificate).map_err(|failure| failure.to_string())?;
        }
        if self.unwritten.is_some() {
            return Err(format!("{} can't be written", self.chain_file.display()));
        }
        if all.current.signers.iter().any(|row| row.node == self.certificate.node()) {
            let (signers, generation) = (self.signers.clone(), all.current.clone());
            let loading = tokio::task::spawn_blocking(move || signers.authority(Some(&generation)));
            loading.await.map_err(|error| error.to_string())??;
        }
        Ok(())
    }

    /// Puts the trusted roots into the chain. Returns whether that has changed it.
    async fn trust_roots(&mut self, all: &Authorities) -> Result<bool, String> {
        let changed = with_trusted_roots(&self.certificate, Some(all)).map_err(|error| error.to_string())?;
        let Some(changed) = changed else { return Ok(false) };
        self.unwritten = Some(changed.chain_pem().into());
        self.write().await;
        self.adopt(changed).map(|()| true).map_err(|failure| failure.to_string())
    }

    /// Asks the metadata nodes one by one to renew the certificate, or to write it down as it is.
    async fn ask(&mut self, renew: bool) -> Result<(), Failure> {
        let map = self.peers.client().map(plinth_client::Client::map);
        let signers = map.map(|map| signers(&map, self.certificate.node())).unwrap_or_default();
        let csr = match renew {
            true => Some(NodeKey::load(self.certificate.key_pem())?.request_pem()?),
            false => None,
        };
        let header = CertifyRequest { csr }.to_bytes();
        let mut last = Failure::new(FailureKind::Unavailable, "the map has no metadata node");
        for peer in signers {
            match call_signer(&*self.link, &peer, header.clone()).await {
                Ok(CertifyReply { certificate: Some(chain) }) => match self.take(chain).await {
                    Ok(()) => return Ok(()),
                    // Another signer's clock may be right.
                    Err(failure) => last = failure,
                },
                Ok(_) => {
                    self.recorded = Some(self.certificate.facts().serial);
                    return Ok(());
                }
                Err(failure) => last = failure,
            }
        }
        Err(last)
    }

    /// Checks a new certificate, writes it over the old one, and uses it.
    async fn take(&mut self, chain: String) -> Result<(), Failure> {
        let renewed = NodeCertificate::load(&chain, self.certificate.key_pem())?;
        let fits = self.check(&renewed).and_then(|()| identity::check_validity(&renewed, wall_clock()));
        fits.map_err(|text| Failure::new(FailureKind::Internal, text))?;
        // The signer's map may be older or newer than this node's, and only `follow` changes whom the node trusts.
        let renewed = renewed.trusting(self.certificate.roots())?;
        let chain = renewed.chain_pem().to_owned();
        // What is signed is used even where it cannot be kept yet: a start before it can then finds the old one.
        self.keep_previous().await;
        self.unwritten = Some(chain);
        self.write().await;
        self.recorded = Some(renewed.facts().serial);
        self.adopt(renewed)
    }

    /// Writes the certificate in use to its file where that has not been possible so far.
    async fn write(&mut self) {
        let Some(chain) = self.unwritten.clone() else { return };
        let (file, content) = (self.chain_file.clone(), chain.clone());
        let writing = tokio::task::spawn_blocking(move || files::write_public(&file, content.as_bytes()));
        match writing.await.unwrap_or_else(|error| Err(std::io::Error::other(error))) {
            Ok(()) => (self.seen, self.unwritten) = (chain, None),
            Err(error) => {
                tracing::error!(%error, file = %self.chain_file.display(), "the renewed certificate can't be written");
            }
        }
    }

    fn check(&self, renewed: &NodeCertificate) -> Result<(), String> {
        let same = renewed.node() == self.certificate.node()
            && renewed.cluster() == self.certificate.cluster()
            && renewed.roles() == self.certificate.roles();
        if !same || !self.certificate.roots().any(|root| renewed.check_chain(Fingerprint::of(root)).is_ok()) {
            return Err("the certificate is for another node, for other roles or of another CA".into());
        }
        Ok(())
    }

    /// Has new connections show a certificate and trust its roots.
    fn show(&self, certificate: &NodeCertificate) -> Result<(), Failure> {
        let credentials = Arc::new(Credentials::new(certificate, &certificate.roots_pem(), self.incarnation)?);
        if let Some(serving) = &self.serving {
            serving(credentials.clone());
        }
        self.link.set_credentials(credentials);
        Ok(())
    }

    /// Uses another certificate from now on.
    fn adopt(&mut self, renewed: NodeCertificate) -> Result<(), Failure> {
        self.show(&renewed)?;
        self.measures.set_certificate("node", renewed.valid_from(), renewed.valid_until());
        let ends = identity::moment_text(renewed.valid_until());
        let serial = format!("{:032x}", renewed.facts().serial);
        tracing::info!(event = "certificate_taken", ends, serial, "a new certificate is in use");
        self.certificate = renewed;
        (self.retry, self.reminded) = (None, None);
        Ok(())
    }

    /// Takes a certificate that somebody has put in place of the old one.
    async fn take_file(&mut self) {
        let file = self.chain_file.clone();
        let Ok(Ok(chain)) = tokio::task::spawn_blocking(move || files::read_text(&file)).await else { return };
        if chain == self.seen {
            return;
        }
        self.seen.clone_from(&chain);
        if chain == self.certificate.chain_pem() {
            return;
        }
        let loaded = identity::load_certificate(&self.chain_file, &self.key_file, self.incarnation);
        let taken = loaded.map_err(|error| error.to_string()).and_then(|(renewed, _)| {
            self.check(&renewed)?;
            self.adopt(renewed).map_err(|failure| failure.to_string())
        });
        match taken {
            // What is in the file now is newer than what waits to be written there.
            Ok(()) => self.unwritten = None,
            Err(reason) => {
                tracing::error!(file = %self.chain_file.display(), reason, "the certificate's file can't be used");
            }
        }
    }

    fn remind(&mut self) {
        let ended = wall_clock() > self.certificate.valid_until();
        if ended && self.reminded.is_none_or(|at| at.elapsed() >= REMIND_EVERY) {
            self.reminded = Some(Instant::now());
            tracing::error!(event = "certificate_ended", "{}", ended_text(self.certificate.valid_until()));
        }
    }
}

/// Returns the metadata nodes that may sign: voters that are up first, each node beginning with another.
pub fn signers(map: &ClusterMap, asker: NodeId) -> Vec<Peer> {
    let mut metas: Vec<_> = map.nodes.iter().filter(|node| node.roles.contains(&Role::Meta)).collect();
    if !metas.is_empty() {
        let turn = (asker.0 % metas.len() as u64) as usize;
        metas.rotate_left(turn);
    }
    metas.retain(|node| node.state != State::Retired && !map.denied_nodes.contains(&node.node));
    metas.sort_by_key(|node| node.state != State::Up || !map.voters.contains(&node.node));
    let peer = |node: &plinth_protocol::cluster::map::NodeRecord| Peer {
        node: node.node,
        incarnation: Some(node.incarnation),
        address: node.address.clone(),
    };
    metas.into_iter().map(peer).collect()
}

/// Asks one metadata node.
pub async fn call_signer(link: &dyn Link, peer: &Peer, header: Bytes) -> Result<CertifyReply, Failure> {
    let call = Call { method: Method::Certify, header, payload: Vec::new(), deadline: ANSWER_TIME_MAX };
    Ok(CertifyReply::decode(&link.call(peer, call).await?.header)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::ClusterId;
    use plinth_transport::certificate::CLOCK_SKEW_MAX;
    use plinth_transport::{Authority, Identity};

    const ISSUED_S: u64 = 1_800_000_000;

    fn certificate(life_s: u64) -> CertificateFacts {
        CertificateFacts {
            serial: 1,
            public_key: Fingerprint([0; 32]),
            valid_from_s: ISSUED_S - CLOCK_SKEW_MAX.as_secs(),
            valid_until_s: ISSUED_S + life_s,
            incarnation: None,
            operator: None,
            issuers: Default::default(),
        }
    }

    fn due_after_s(life_s: u64, node: u64) -> f64 {
        let due = due_at(&certificate(life_s), NodeId(node)).duration_since(SystemTime::UNIX_EPOCH).unwrap();
        due.as_secs_f64() - ISSUED_S as f64
    }

    #[test]
    fn certificates_are_renewed_shortly_before_two_thirds_of_their_life() {
        for life_s in [20, 300, 24 * 3600, 90 * 24 * 3600, 365 * 24 * 3600] {
            for node in 0..2000 {
                let part = due_after_s(life_s, node) / life_s as f64;
                assert!((0.6166..=0.66667).contains(&part), "node {node}, {life_s} s: {part}");
            }
        }
    }

    #[test]
    fn founders_of_one_moment_renew_at_different_ones() {
        let day = 24 * 3600;
        let mut dues: Vec<f64> = (1..=15).map(|node| due_after_s(90 * day, node)).collect();
        dues.sort_by(f64::total_cmp);
        let least = dues.windows(2).map(|pair| pair[1] - pair[0]).fold(f64::MAX, f64::min);
        assert!(least > 3600.0, "two of fifteen founders come within {least} s of each other");
    }

    #[test]
    fn a_failed_renewal_is_tried_often_enough_to_succeed_before_the_end() {
        for life_s in [20, 300, 24 * 3600, 90 * 24 * 3600, 365 * 24 * 3600] {
            let pause = retry_after(&certificate(life_s)).as_secs();
            assert!((1..=3600).contains(&pause));
            assert!(life_s / 3 / pause >= 6, "{life_s} s: tries of {pause} s");
        }
    }

    /// A renewal whose file can't be written: on a full disk, say.
    #[tokio::test]
    async fn a_certificate_that_can_not_be_written_stays_in_use_and_is_written_later() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(ClusterId(7), wall_clock()).unwrap();
        let roles = vec![Role::Storage];
        let identity = Identity { cluster: ClusterId(7), node: NodeId(3), roles, incarnation: Incarnation(1) };
        let issued = authority.issue(&identity, Duration::from_secs(3600), wall_clock()).unwrap();
        let mut config: Config = toml::from_str(&crate::config::default_text()).unwrap();
        config.security.certificate = folder.path().join("node.crt");
        config.security.private_key = folder.path().join("node.key");
        files::write_public(&config.security.certificate, issued.chain_pem().as_bytes()).unwrap();
        files::write_secret(&config.security.private_key, issued.key_pem().as_bytes()).unwrap();
        let credentials = Credentials::new(&issued, authority.certificate_pem(), Incarnation(1)).unwrap();
        let link = Arc::new(TlsLink::new(Arc::new(credentials)));
        let measures = Measures::new(&config, NodeId(3), crate::service::NodeService::default()).unwrap();
        let chain_in_file = || files::read_text(&config.security.certificate).unwrap();
        let first = chain_in_file();
        let renewed =
            |seconds| authority.reissue(&issued, Incarnation(1), Duration::from_secs(seconds), wall_clock()).unwrap();
        let loaded = NodeCertificate::load(&first, issued.key_pem()).unwrap();
        let mut renewal =
            Renewal::new(&config, loaded, link, None, PeerCheck::of_node(folder.path()), Arc::new(measures));

        // As a full file system: the draft can't be made.
        let draft = config.security.certificate.with_extension("draft");
        files::make_folder(&draft).unwrap();
        let second = renewed(7200);
        renewal.take(second.clone()).await.unwrap();
        renewal.look().await;
        assert_eq!(
            (renewal.certificate.chain_pem(), chain_in_file()),
            (second.as_str(), first),
            "the new one is in use"
        );
        files::remove_tree(&draft).unwrap();
        renewal.look().await;
        assert_eq!((renewal.certificate.chain_pem(), chain_in_file()), (second.as_str(), second.clone()));
        // What somebody else writes there is taken.
        let third = renewed(9000);
        files::write_public(&config.security.certificate, third.as_bytes()).unwrap();
        renewal.look().await;
        assert_eq!(renewal.certificate.chain_pem(), third);
    }
}
