//! Decides which peers a node accepts: those whose certificate matches their entry in the registry, and that are not on
//! the operators' deny list.
//!
//! The registry and the deny list come with the cluster map, which a starting node does not have yet. Until then it
//! uses the list that it last saved in the file `denied` of its data folder, and requests to its disks wait for the
//! map.

use base64::prelude::{BASE64_STANDARD, Engine};
use plinth_client::Client;
use plinth_local::files;
use plinth_protocol::access::{FIRST_OPERATOR, Security};
use plinth_protocol::cluster::map::{ClusterMap, State};
use plinth_protocol::meta::OPERATOR_NODE_MIN;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureCause, FailureKind, NodeId, Role};
use plinth_state::access::roles::check_certificate;
use plinth_transport::certificate::{CertificateFacts, Issuers};
use plinth_transport::{Allowed, Identity};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{SetOnce, watch};
use tokio::time::Instant;

/// Name of the file in the node's data folder: one `node <id>`, `certificate <serial, hexadecimal>` or
/// `security <wire form, Base64>` a line.
const FILE: &str = "denied";
/// How often the file is compared with the map.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long a request for a disk waits for the map of a node that starts: what such a node needs where the metadata
/// answers, and less than a caller takes for silence.
const MAP_WAIT_MAX: Duration = Duration::from_secs(2);

/// Judges peers by the map, once the node knows it. Until then a valid certificate of nobody who was denied is enough:
/// the first connections fetch the map, and every connection is judged again within seconds.
#[derive(Clone)]
pub struct PeerCheck {
    client: Arc<SetOnce<Client>>,
    file: Arc<Path>,
    last: Arc<Denied>,
}

/// Whom the cluster speaks with no more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Denied {
    nodes: BTreeSet<u64>,
    certificates: BTreeSet<u128>,
    /// The operators and their roles, which hold without a majority too.
    security: Security,
}

impl Denied {
    fn of(map: &ClusterMap) -> Denied {
        let retired = map.nodes.iter().filter(|node| node.state == State::Retired).map(|node| node.node);
        let nodes = map.denied_nodes.iter().copied().chain(retired).map(|node| node.0).collect();
        Denied {
            nodes,
            certificates: map.revoked_certificates.iter().copied().collect(),
            security: map.security().clone(),
        }
    }

    /// Reads a list; lines that it does not understand say nothing.
    fn parse(text: &str) -> Denied {
        let mut denied = Denied::default();
        for line in text.lines() {
            match line.split_once(' ') {
                Some(("node", id)) => denied.nodes.extend(id.parse::<u64>()),
                Some(("certificate", serial)) => denied.certificates.extend(u128::from_str_radix(serial, 16)),
                Some(("security", text)) => {
                    let decoded = BASE64_STANDARD.decode(text).ok().and_then(|bytes| Security::decode(&bytes).ok());
                    denied.security = decoded.unwrap_or_default();
                }
                _ => {}
            }
        }
        denied
    }

    fn text(&self) -> String {
        let nodes = self.nodes.iter().map(|id| format!("node {id}\n"));
        let security = (self.security != Security::NONE)
            .then(|| format!("security {}\n", BASE64_STANDARD.encode(self.security.to_bytes())));
        nodes
            .chain(self.certificates.iter().map(|serial| format!("certificate {serial:032x}\n")))
            .chain(security)
            .collect()
    }

    fn judge(&self, peer: &Identity, certificate: Option<&CertificateFacts>) -> Result<(), Failure> {
        let Some(certificate) = certificate else { return Ok(()) };
        if self.certificates.contains(&certificate.serial) {
            return Err(revoked());
        }
        judge_issuers(&self.security, certificate)?;
        judge_operator(&self.security, peer, certificate)?;
        if self.nodes.contains(&peer.node.0) { Err(denied_node()) } else { Ok(()) }
    }
}

impl PeerCheck {
    /// Reads whom the node with this data folder last knew as denied.
    pub fn of_node(data: &Path) -> PeerCheck {
        let file: PathBuf = data.join(FILE);
        let last = Denied::parse(&files::read_verbatim(&file).unwrap_or_default());
        PeerCheck { client: Arc::default(), file: file.into(), last: Arc::new(last) }
    }

    /// Writes the file of a node that has just joined, so that its first start and `plinth config check` know the profile.
    pub fn found(data: &Path, map: &ClusterMap) -> std::io::Result<()> {
        files::make_folder(data)?;
        files::write_public(&data.join(FILE), Denied::of(map).text().as_bytes())
    }

    /// Keeps the file up to date until the node stops.
    pub async fn keep(&self, client: Client, mut stop: watch::Receiver<bool>) {
        let mut written = (*self.last).clone();
        loop {
            let denied = Denied::of(&client.map());
            if denied != written {
                let (file, text) = (self.file.clone(), denied.text());
                match tokio::task::spawn_blocking(move || files::write_public(&file, text.as_bytes())).await {
                    Ok(Ok(())) => written = denied,
                    Ok(Err(error)) => tracing::warn!(%error, "the list of denied nodes could not be kept"),
                    // The runtime ends.
                    Err(_) => return,
                }
            }
            tokio::select! {
                () = tokio::time::sleep(LOOK_EVERY) => {}
                _ = stop.wait_for(|stop| *stop) => return,
            }
        }
    }

    /// Judges who requests something of a disk: by the map of this moment, not by the one that was known when the
    /// connection began. Before the node knows any it waits for one: where all nodes start at once, callers know the
    /// cluster before its disks do. Fails with `Unavailable` where none comes until `MAP_WAIT_MAX` or the deadline.
    pub async fn check_data(
        &self,
        peer: &Identity,
        certificate: Option<&CertificateFacts>,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let client = match self.client.get() {
            Some(client) => client,
            None => {
                let last = deadline.min(Instant::now() + MAP_WAIT_MAX);
                tokio::time::timeout_at(last, self.client.wait()).await.map_err(|_| {
                    Failure::new(FailureKind::Unavailable, "the node does not know the cluster's map yet")
                })?
            }
        };
        judge(&client.map(), peer, certificate)
    }

    /// Takes the client that keeps the map fresh.
    pub fn set_client(&self, client: Client) {
        let _ = self.client.set(client);
    }

    /// Waits until the node knows the cluster.
    pub async fn connected(&self) {
        self.client.wait().await;
    }

    /// Returns the client, once the node knows the cluster.
    pub fn client(&self) -> Option<&Client> {
        self.client.get()
    }

    /// Returns the cluster's security settings, as far as the node knows them.
    pub fn security(&self) -> Security {
        self.client.get().map_or_else(|| self.last.security.clone(), |client| client.map().security().clone())
    }

    /// Returns the check for servers and links.
    pub fn allowed(&self) -> Allowed {
        let check = self.clone();
        Arc::new(move |peer, certificate| match check.client.get() {
            Some(client) => judge(&client.map(), peer, certificate),
            None => check.last.judge(peer, certificate),
        })
    }
}

/// Returns whether these are the roles of an operator or of a grant, which the registry does not have as a node.
pub(crate) fn is_outside(roles: &[Role]) -> bool {
    matches!(roles, [Role::Admin | Role::Backup | Role::Restore])
}

fn revoked() -> Failure {
    Failure::denied(FailureCause::CertificateRevoked, "its certificate is revoked")
}

fn denied_node() -> Failure {
    Failure::denied(FailureCause::NodeDenied, "denied by an operator")
}

fn not_admitted(text: impl Into<String>) -> Failure {
    Failure::denied(FailureCause::NotAdmitted, text)
}

/// Says why the CAs of a certificate are not believed.
fn judge_issuers(security: &Security, certificate: &CertificateFacts) -> Result<(), Failure> {
    let Issuers { root, serials } = &certificate.issuers;
    match security.authorities.as_ref().is_some_and(|all| all.refuses(root.map(|root| root.0), serials)) {
        true => Err(Failure::denied(
            FailureCause::CertificateRevoked,
            "its certificate is revoked with the CA that has signed it",
        )),
        false => Ok(()),
    }
}

/// Says why the holder of an operator's certificate is not spoken with.
fn judge_operator(security: &Security, peer: &Identity, certificate: &CertificateFacts) -> Result<(), Failure> {
    let name = certificate.operator.as_deref().unwrap_or(FIRST_OPERATOR);
    if !peer.roles.contains(&Role::Admin) {
        return Ok(());
    }
    check_certificate(security, name, &certificate.public_key.0, certificate.valid_from_s, certificate.valid_until_s)
}

/// Says why a peer is not spoken with.
fn judge(map: &ClusterMap, peer: &Identity, certificate: Option<&CertificateFacts>) -> Result<(), Failure> {
    // Without certificate it may ask for admission and nothing else.
    let Some(certificate) = certificate else { return Ok(()) };
    if map.revoked_certificates.contains(&certificate.serial) {
        return Err(revoked());
    }
    judge_issuers(map.security(), certificate)?;
    if peer.node >= NodeId(OPERATOR_NODE_MIN) || is_outside(&peer.roles) {
        let is_operator = peer.node >= NodeId(OPERATOR_NODE_MIN) && is_outside(&peer.roles);
        return if is_operator {
            judge_operator(map.security(), peer, certificate)
        } else {
            Err(not_admitted("an operator is not a node"))
        };
    }
    if map.denied_nodes.contains(&peer.node) {
        return Err(denied_node());
    }
    // A node that joined after this map was taken: the authority wrote its certificate down.
    let Some(record) = map.node(peer.node) else { return Ok(()) };
    if record.state == State::Retired {
        return Err(not_admitted("it is retired"));
    }
    if record.public_key.is_some_and(|known| known != certificate.public_key.0) {
        return Err(not_admitted("the registry knows it by another key"));
    }
    if let Some(role) = peer.roles.iter().find(|role| !record.roles.contains(role)) {
        return Err(not_admitted(format!("the registry does not have it as {role}")));
    }
    // A certificate may prove an incarnation that this map does not have yet.
    let newer = peer.incarnation > record.incarnation && certificate.incarnation.is_some();
    if peer.incarnation != record.incarnation && !newer {
        return Err(not_admitted(format!("the registry has it as {}, not {}", record.incarnation, peer.incarnation)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fake;
    use plinth_protocol::cluster::map::NodeRecord;
    use plinth_protocol::{ClusterId, Incarnation};
    use plinth_transport::Fingerprint;

    const KEY: [u8; 32] = [4; 32];

    fn map() -> ClusterMap {
        let node = NodeRecord {
            node: NodeId(3),
            name: "s3".into(),
            roles: vec![Role::Storage, Role::Gateway],
            address: "127.0.0.1:1".into(),
            incarnation: Incarnation(2),
            state: State::Up,
            domain: "s3".into(),
            version: None,
            public_key: Some(KEY),
        };
        ClusterMap { nodes: vec![node], ..fake::map(vec![]) }
    }

    fn peer(node: u64, roles: &[Role]) -> Identity {
        Identity { cluster: ClusterId(7), node: NodeId(node), roles: roles.to_vec(), incarnation: Incarnation(2) }
    }

    fn certificate() -> CertificateFacts {
        CertificateFacts {
            serial: 9,
            public_key: Fingerprint(KEY),
            valid_from_s: 1,
            valid_until_s: 2,
            incarnation: Some(Incarnation(2)),
            operator: None,
            issuers: Issuers::default(),
        }
    }

    #[test]
    fn a_peer_is_what_the_registry_has_of_it() {
        let good = peer(3, &[Role::Storage]);
        let judged = |map: &ClusterMap, peer: &Identity, certificate: &CertificateFacts| {
            judge(map, peer, Some(certificate)).err().map(|why| why.text).unwrap_or_default()
        };
        assert_eq!(judged(&map(), &good, &certificate()), "");
        assert_eq!(judge(&map(), &Identity::anonymous(ClusterId(7)), None), Ok(()));
        assert_eq!(judged(&map(), &peer(4, &[Role::Meta]), &certificate()), "", "newer than the map");
        let denied = ClusterMap { denied_nodes: vec![NodeId(3)], ..map() };
        assert_eq!(judged(&denied, &good, &certificate()), "denied by an operator");
        let revoked = ClusterMap { revoked_certificates: vec![9], ..map() };
        assert!(judged(&revoked, &good, &certificate()).contains("revoked"));
        let other_key = CertificateFacts { public_key: Fingerprint([5; 32]), ..certificate() };
        assert!(judged(&map(), &good, &other_key).contains("another key"));
        assert!(judged(&map(), &peer(3, &[Role::Meta]), &certificate()).contains("as meta"));
        let mut retired = map();
        retired.nodes[0].state = State::Retired;
        assert!(judged(&retired, &good, &certificate()).contains("retired"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_starts_goes_by_the_list_that_it_wrote_down() {
        let folder = tempfile::tempdir().unwrap();
        let map = ClusterMap { denied_nodes: vec![NodeId(3)], revoked_certificates: vec![7 << 100], ..map() };
        files::write_public(&folder.path().join(FILE), Denied::of(&map).text().as_bytes()).unwrap();
        let check = PeerCheck::of_node(folder.path());
        let (allowed, revoked) = (check.allowed(), CertificateFacts { serial: 7 << 100, ..certificate() });
        let (denied, other) = (peer(3, &[Role::Gateway]), peer(4, &[Role::Gateway]));
        assert_eq!(allowed(&denied, Some(&certificate())), Err(denied_node()));
        assert!(allowed(&other, Some(&revoked)).is_err_and(|why| why == super::revoked()));
        assert_eq!(allowed(&other, Some(&certificate())), Ok(()));
        // Of those that were denied meanwhile it knows nothing: so nobody requests anything of its disks yet.
        let came = Instant::now();
        let refused = check.check_data(&other, Some(&certificate()), came + 2 * MAP_WAIT_MAX).await.unwrap_err();
        assert_eq!((refused.kind, came.elapsed()), (FailureKind::Unavailable, MAP_WAIT_MAX));
        let soon = Instant::now() + Duration::from_millis(10);
        assert!(check.check_data(&other, Some(&certificate()), soon).await.is_err());
        assert_eq!(Instant::now(), soon, "no longer than the caller waits");
        let mut retired = self::map();
        retired.nodes[0].state = State::Retired;
        assert_eq!(Denied::parse(&Denied::of(&retired).text()), Denied::of(&retired));
        assert!(Denied::of(&retired).nodes.contains(&3));
        assert_eq!(
            Denied::parse("node x\ncertificate zz\n\u{0}\nnode 5"),
            Denied { nodes: [5].into(), ..Denied::default() }
        );
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_the_map_of_a_node_that_starts() {
        let folder = tempfile::tempdir().unwrap();
        let check = PeerCheck::of_node(folder.path());
        let (learning, came) = (check.clone(), Instant::now());
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(700)).await;
            learning.set_client(fake::client(vec![], |_| unreachable!("nothing is decided")).await);
        });
        let (unknown, deadline) = (peer(9, &[Role::Gateway]), came + Duration::from_secs(30));
        assert_eq!(check.check_data(&peer(4, &[Role::Gateway]), Some(&certificate()), deadline).await, Ok(()));
        assert_eq!(came.elapsed(), Duration::from_millis(700), "as soon as there is one");
        let refused = check.check_data(&unknown, Some(&certificate()), deadline).await.unwrap_err();
        assert_eq!(refused.kind, FailureKind::Denied, "by that map");
    }

    #[test]
    fn an_incarnation_is_the_registrys_or_a_newer_one_that_the_certificate_proves() {
        let of = |number| Identity { incarnation: Incarnation(number), ..peer(3, &[Role::Storage]) };
        let unnamed = CertificateFacts { incarnation: None, ..certificate() };
        assert_eq!(judge(&map(), &of(2), Some(&unnamed)), Ok(()));
        assert!(judge(&map(), &of(3), Some(&unnamed)).is_err(), "claimed, not proved");
        assert!(judge(&map(), &of(1), Some(&unnamed)).is_err());
        let proved = |number| CertificateFacts { incarnation: Some(Incarnation(number)), ..certificate() };
        assert!(judge(&map(), &of(1), Some(&proved(1))).is_err(), "an incarnation that is gone");
        assert_eq!(judge(&map(), &of(3), Some(&proved(3))), Ok(()), "the map is behind");
    }

    #[test]
    fn a_peer_is_refused_with_its_root_or_its_signer_wherever_its_chain_has_that() {
        use plinth_protocol::cluster::authorities::{Authorities, Generation, RootRow, RotationStep};
        let root = |byte| RootRow { certificate: Default::default(), fingerprint: [byte; 32] };
        let (step, current) = (RotationStep::Done, Generation { root: root(2), signers: vec![] });
        let all =
            Authorities { number: 5, step, current, outgoing: vec![], former: vec![root(1)], denied: vec![(7, 9)] };
        let map =
            ClusterMap { security: Some(Box::new(Security { authorities: Some(all), ..Security::NONE })), ..map() };
        let (kept, node) = (Denied::parse(&Denied::of(&map).text()), peer(3, &[Role::Storage]));
        for (root, serials, is_admitted) in [(2, vec![8], true), (1, vec![8], false), (2, vec![8, 7], false)] {
            let issuers = Issuers { root: Some(Fingerprint([root; 32])), serials };
            let facts = CertificateFacts { issuers, ..certificate() };
            assert_eq!(
                [judge(&map, &node, Some(&facts)).is_ok(), kept.judge(&node, Some(&facts)).is_ok()],
                [is_admitted; 2]
            );
        }
    }

    #[test]
    fn operators_are_judged_by_their_serial_number() {
        let operator = peer(OPERATOR_NODE_MIN + 5, &[Role::Admin]);
        assert_eq!(judge(&map(), &operator, Some(&certificate())), Ok(()));
        let revoked = ClusterMap { revoked_certificates: vec![9], ..map() };
        assert!(judge(&revoked, &operator, Some(&certificate())).is_err());
        assert!(judge(&map(), &peer(OPERATOR_NODE_MIN + 5, &[Role::Meta]), Some(&certificate())).is_err());
        assert!(judge(&map(), &peer(3, &[Role::Admin]), Some(&certificate())).is_err());
    }
}
