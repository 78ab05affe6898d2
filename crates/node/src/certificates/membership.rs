//! The cluster's certificate authority (CA): admits new nodes by join token, renews certificates, and certifies
//! operators. It runs on the metadata nodes.
//!
//! A token admits one node, once, before it expires. It carries the fingerprint of the cluster's CA, so that the new
//! node trusts no other. The new node generates its own key and sends only a certificate request. One commit uses up
//! the token and registers the node. Only a request that can succeed causes that commit, so a guessed token costs only
//! a read. Every certificate is recorded in the system group before it is handed out, so that all of them can be listed
//! and revoked.
//!
//! A renewed certificate keeps its key, because the registry identifies the node by that key.

use crate::certificates::identity::load_certificate;
use crate::certificates::peers::is_outside;
use crate::certificates::signers::Signers;
use crate::clock::wall_clock;
use crate::cluster::registry::address_holder;
use crate::config::SecuritySection;
use crate::config::inheritance::Inheritance;
use bytes::Bytes;
use plinth_client::Client;
use plinth_iam::secret::JoinToken;
use plinth_protocol::access::{FIRST_OPERATOR, LOGIN_SECONDS, OperatorRole};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, State};
use plinth_protocol::iam::Actor;
use plinth_protocol::keys::destruction;
use plinth_protocol::meta::is_node_name;
use plinth_protocol::meta::*;
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_state::cluster::racks;
use plinth_transport::authority::{Authority, NODE_VALIDITY_MAX, key_of_request};
use plinth_transport::certificate::{CertificateFacts, pem_of};
use plinth_transport::{Fingerprint, Identity, TransportError};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use zeroize::Zeroizing;

/// Requests that a node works on at once; more wait for their turn.
const DECISIONS_MAX: usize = 4;
/// Join requests at once, those that wait for their refusal among them; more are answered `Busy`.
const JOINS_MAX: usize = 64;
/// How late a refused join request is answered.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// Bytes of a certificate request, PEM, that is looked at.
const CSR_BYTES_MAX: usize = 8 << 10;

/// Signs certificates for those who may have them.
pub struct Admission {
    signers: Signers,
    /// The files of the node's own certificate and key.
    own: (std::path::PathBuf, std::path::PathBuf),
    client: Client,
    /// Handed to joining metadata nodes, and to gateways that can't borrow it yet.
    wrapping_key: Option<Zeroizing<Vec<u8>>>,
    inheritance: Inheritance,
    /// How long nodes' certificates are valid.
    lifetime: Duration,
    /// Bounds what unauthenticated peers can make the cluster do at once.
    decisions: Semaphore,
    /// Bounds what they can make it do in a second.
    joins: Semaphore,
}

impl Admission {
    /// Makes the service of a metadata node.
    pub fn new(
        signers: Signers,
        client: Client,
        wrapping_key: Option<Zeroizing<Vec<u8>>>,
        security: &SecuritySection,
    ) -> Self {
        let lifetime = Duration::from_secs(security.certificate_lifetime_seconds);
        let (decisions, joins) = (Semaphore::new(DECISIONS_MAX), Semaphore::new(JOINS_MAX));
        let own = (security.certificate.clone(), security.private_key.clone());
        Admission {
            signers,
            own,
            client,
            wrapping_key,
            inheritance: Inheritance::default(),
            lifetime,
            decisions,
            joins,
        }
    }

    /// Has joining nodes take over these settings.
    pub fn passing_on(self, inheritance: Inheritance) -> Self {
        Admission { inheritance, ..self }
    }

    /// Returns the certificate of a shred or an erasure. The founding CA signs it, and after its replacement this node.
    pub async fn certify_destruction(
        &self,
        of: plinth_keys::requests::Certified,
        deadline: Instant,
    ) -> Result<destruction::SignedDocument, Failure> {
        let document = |root| plinth_keys::requests::certificate(&self.client, Fingerprint::of(root).to_string(), of);
        if self.map(deadline).await?.security().authorities.is_none() {
            let authority = self.signers.authority(None).map_err(unavailable)?;
            let text = document(authority.root_der()).await?;
            return Ok(destruction::SignedDocument {
                signature: authority.sign_document(&text)?.into(),
                text,
                signer: None,
            });
        }
        let own = self.own_certificate().await?;
        let (text, signer) = (document(own.root()).await?, Some(own.chain_pem().into()));
        Ok(destruction::SignedDocument { signature: own.sign_detached(&text)?.into(), text, signer })
    }

    /// Returns the certificate that this node's file has now.
    pub async fn own_certificate(&self) -> Result<plinth_transport::NodeCertificate, Failure> {
        let (chain, key) = self.own.clone();
        let loaded =
            blocking(move || load_certificate(&chain, &key, Incarnation(1)).map_err(|error| error.to_string()));
        Ok(loaded.await?.0)
    }

    /// Makes the key of a new signer, and returns its certificate request.
    pub async fn request_signer(&self, deadline: Instant) -> Result<String, Failure> {
        let (signers, map) = (self.signers.clone(), self.map(deadline).await?);
        blocking(move || signers.request(map.security().authorities.as_ref())).await
    }

    /// Returns the CA that signs now for a node, or for an operator or a grant.
    async fn authority(&self, map: &ClusterMap, is_node: bool) -> Result<Arc<Authority>, Failure> {
        let (signers, all) = (self.signers.clone(), map.security().authorities.as_ref());
        let Some(generation) = all.map(|all| all.signing(is_node).clone()) else {
            return signers.authority(None).map_err(unavailable);
        };
        blocking(move || signers.authority(Some(&generation))).await
    }

    /// Checks the token, registers the node, signs its certificate. A refusal comes late, and its request is counted
    /// meanwhile: guessing is slow whatever the number of connections, and keeps no node from its turn.
    pub async fn admit(&self, header: &[u8], deadline: Instant) -> Result<JoinReply, Failure> {
        let _join = self.joins.try_acquire().map_err(|_| busy())?;
        let decision = tokio::time::timeout_at(deadline, self.decisions.acquire()).await.map_err(|_| busy())?;
        let admitted = self.decide(header, deadline).await;
        drop(decision);
        if admitted.is_err() {
            tokio::time::sleep(REFUSAL_DELAY).await;
        }
        admitted
    }

    async fn decide(&self, header: &[u8], deadline: Instant) -> Result<JoinReply, Failure> {
        let request = JoinRequest::decode(header)?;
        check_request(&request)?;
        let public_key = key_of(&request.csr)?;
        let token = JoinToken::parse(&request.token).ok_or_else(|| denied("the token can't be read"))?;
        let known = self.client.map();
        let root = known.security().authorities.as_ref().map(|all| all.signing(true).root.fingerprint);
        if root.or(self.signers.founding().map(|it| it.fingerprint().0)).is_some_and(|it| it != token.ca_fingerprint) {
            return Err(denied("the token is for another cluster, or for a CA that is replaced"));
        }
        self.check_token(&token, &request, public_key, deadline).await?;
        let level = self.client.map().feature_level;
        if request.level.unwrap_or(Feature::ManagedUpgrades.level() - 1) < level {
            let text = format!("the cluster is at feature level {level}, which this program is too old for");
            return Err(Failure::new(FailureKind::Conflict, text));
        }
        self.check_address(&request, public_key, deadline).await?;
        self.check_domain(&request, deadline).await?;
        check_profile(&request, &self.map(deadline).await?)?;
        // Before the token is used up.
        let authority = self.authority(&known, true).await?;
        let packed = self.inheritance.pack(request.roles.contains(&Role::Meta), request.level.unwrap_or(0));
        let (settings, key_files) = packed.map_err(|error| Failure::new(FailureKind::Internal, error.text))?;
        let node = NodeRecord {
            node: NodeId(0),
            name: request.name.clone(),
            roles: request.roles.clone(),
            address: request.address.clone(),
            incarnation: Incarnation(1),
            state: State::Down,
            domain: request.domain.clone().unwrap_or_else(|| request.name.clone()),
            version: Some(env!("CARGO_PKG_VERSION").into()),
            public_key: None,
        };
        let register = RegisterNode { node, public_key: Some(public_key) };
        let admit = Command::Cluster(ClusterCommand::AdmitNode(Box::new(AdmitNode { token: token.hash(), register })));
        let node = match self.client.mutate(GROUP_SYSTEM, admit, None, deadline).await? {
            Outcome::Node(node) => node,
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::AlreadyExists => {
                let text = format!("{}; the token is still good", refusal.text);
                return Err(Failure::new(FailureKind::Conflict, text));
            }
            other => return Err(refused(other)),
        };
        let certificate =
            self.certify(&self.client, &self.identity_of(&node), None, &request.csr, self.lifetime, deadline).await?;
        let map = self.map(deadline).await?;
        tracing::info!(node = %node.node, name = %node.name, "node admitted");
        Ok(JoinReply { settings: Some(settings), key_files, ..self.reply(&authority, node, certificate, map) })
    }

    fn reply(&self, authority: &Authority, node: NodeRecord, certificate: String, map: ClusterMap) -> JoinReply {
        let is_lent = map.has(Feature::Encryption);
        let wraps = node.roles.contains(&Role::Meta) || (node.roles.contains(&Role::Gateway) && !is_lent);
        let wrapping_key = self.wrapping_key.as_ref().filter(|_| wraps).map(|key| Bytes::copy_from_slice(key).into());
        let admits = node.roles.contains(&Role::Meta);
        let founding = self.signers.founding().filter(|it| it.fingerprint() == authority.fingerprint());
        let ca_private_key =
            founding.filter(|_| admits).map(|it| Bytes::copy_from_slice(it.key_pem().as_bytes()).into());
        let certificate_lifetime_s = admits.then_some(self.lifetime.as_secs());
        let ca = pem_of(authority.root_der());
        JoinReply {
            node,
            certificate,
            ca,
            map,
            wrapping_key,
            ca_private_key,
            certificate_lifetime_s,
            settings: None,
            key_files: Vec::new(),
        }
    }

    /// Fails unless the commit that is to use the token can succeed, as far as a read tells.
    async fn check_token(
        &self,
        token: &JoinToken,
        request: &JoinRequest,
        public_key: [u8; 32],
        deadline: Instant,
    ) -> Result<(), Failure> {
        let row = match self.client.query(GROUP_SYSTEM, Query::JoinToken(token.hash()), deadline).await? {
            Reply::JoinToken(row) => row,
            Reply::Absent(_) => return Err(denied("the token is unknown, withdrawn or expired")),
            other => return Err(unexpected(&other)),
        };
        row.earlier_use(&request.name, public_key).map_err(denied)?;
        if !request.roles.iter().all(|role| row.roles.contains(role)) {
            let names: Vec<String> = row.roles.iter().map(Role::to_string).collect();
            return Err(denied(&format!("the token is for the roles {}", names.join(", "))));
        }
        Ok(())
    }

    /// Refuses an address that another node has.
    async fn check_address(&self, request: &JoinRequest, key: [u8; 32], deadline: Instant) -> Result<(), Failure> {
        let map = self.map(deadline).await?;
        let address = &request.address;
        match address_holder(&map, address, None) {
            // The node itself, whose answer was lost.
            Some(other) if other.public_key != Some(key) => {
                let text = format!("{address} is the address of node {}: choose another --listen", other.name);
                Err(Failure::new(FailureKind::Conflict, text))
            }
            _ => Ok(()),
        }
    }

    /// Refuses a failure domain that is no valid name, or nearly that of another: it would count as a rack of its own.
    async fn check_domain(&self, request: &JoinRequest, deadline: Instant) -> Result<(), Failure> {
        let Some(domain) = &request.domain else { return Ok(()) };
        let map = self.map(deadline).await?;
        racks::check_name(domain, &racks::names(&map))
            .map_err(|why| Failure::new(FailureKind::Invalid, format!("{why}. The token is still good")))
    }

    /// Renews the certificate of a node or an operator, or writes the one in use down. The caller has proved the
    /// certificate that it has.
    pub async fn renew(
        &self,
        caller: &Identity,
        certificate: Option<&CertificateFacts>,
        header: &[u8],
        deadline: Instant,
    ) -> Result<CertifyReply, Failure> {
        let request = CertifyRequest::decode(header)?;
        let certificate =
            certificate.ok_or_else(|| Failure::new(FailureKind::Invalid, "certificates are renewed over TLS alone"))?;
        let _decision = tokio::time::timeout_at(deadline, self.decisions.acquire()).await.map_err(|_| busy())?;
        let Some(csr) = request.csr else {
            write_down(&self.client, caller, certificate, deadline).await?;
            return Ok(CertifyReply { certificate: None });
        };
        if key_of(&csr)? != certificate.public_key.0 {
            return Err(denied("a certificate is renewed for the key that it has"));
        }
        let operator = is_outside(&caller.roles);
        let (identity, lifetime) = match operator {
            true => (caller.clone(), life_of(certificate)),
            false => (self.identity_of(&self.registered(caller, deadline).await?), self.lifetime),
        };
        let name = certificate.operator.as_deref();
        let lifetime = match caller.roles.contains(&Role::Admin) {
            true => self.allow_life(name.unwrap_or(FIRST_OPERATOR), &csr, lifetime, None, deadline).await?,
            false => lifetime,
        };
        let renewed = self.certify(&self.client, &identity, name, &csr, lifetime, deadline).await?;
        tracing::info!(event = "certificate_renewed", node = %caller.node, "certificate renewed");
        Ok(CertifyReply { certificate: Some(renewed) })
    }

    /// Returns what the registry has of a node that may go on being one.
    async fn registered(&self, caller: &Identity, deadline: Instant) -> Result<NodeRecord, Failure> {
        let map = self.map(deadline).await?;
        let node = map.node(caller.node).ok_or_else(|| denied("the node is not registered"))?;
        if map.denied_nodes.contains(&caller.node) || node.state == State::Retired {
            return Err(denied("the node is denied or retired"));
        }
        if node.incarnation != caller.incarnation {
            return Err(denied(&format!("the registry knows the node as {}", node.incarnation)));
        }
        Ok(node.clone())
    }

    /// Returns for how long a key is certified under an operator's name. `asker` is absent for a renewal.
    async fn allow_life(
        &self,
        name: &str,
        csr: &str,
        wanted: Duration,
        asker: Option<&Actor>,
        deadline: Instant,
    ) -> Result<Duration, Failure> {
        let (map, now_ms) = (self.map(deadline).await?, self.client.now().millis());
        let security = map.security();
        plinth_state::access::roles::check_holder(security, name, &key_of(csr)?)?;
        let Some(row) = security.operator(name) else { return Ok(wanted) };
        let asker = asker.and_then(|actor| actor.details.as_deref());
        let holder = asker.and_then(|it| security.operator(it.certified.as_deref()?));
        let is_console = holder.is_some_and(|it| it.role == OperatorRole::Console);
        let has_signed_in = is_console && asker.is_some_and(|it| it.behalf.person.as_deref() == Some(name));
        match (row.is_active(now_ms), row.needs_login) {
            (false, _) => Err(denied(&format!("the term of the operator {name} has ended"))),
            (true, true) if !has_signed_in => {
                Err(denied(&format!("{name} gets certificates by a sign-in only: plinth login")))
            }
            (true, _) => {
                let left = Duration::from_millis(row.ends_ms - now_ms);
                Ok(left.min(if has_signed_in { Duration::from_secs(LOGIN_SECONDS) } else { wanted }))
            }
        }
    }

    /// Certifies an operator, or the holder of a grant, under a name.
    pub async fn certify_operator(
        &self,
        request: &CertifyOperator,
        asker: &Actor,
        deadline: Instant,
    ) -> Result<String, Failure> {
        key_of(&request.csr)?;
        let lifetime = Duration::from_secs(request.days.saturating_mul(24 * 3600)).min(NODE_VALIDITY_MAX);
        let (node, role) = match request.role {
            None => (operator_id(&request.name), Role::Admin),
            Some(role) if role.is_granted() => (grant_id(&request.name), role),
            Some(role) => return Err(Failure::new(FailureKind::Invalid, format!("the role {role} is not granted"))),
        };
        let identity =
            Identity { cluster: self.client.map().cluster, node, roles: vec![role], incarnation: Incarnation(1) };
        let lifetime = match role {
            Role::Admin => self.allow_life(&request.name, &request.csr, lifetime, Some(asker), deadline).await?,
            _ => lifetime,
        };
        let client = self.client.for_operator(asker.clone());
        let certificate =
            self.certify(&client, &identity, Some(&request.name), &request.csr, lifetime, deadline).await?;
        tracing::info!(event = "operator_certified", operator = request.name, %role, "operator certified");
        Ok(certificate)
    }

    /// Signs a request and writes the certificate down before anyone gets it.
    async fn certify(
        &self,
        client: &Client,
        identity: &Identity,
        operator: Option<&str>,
        csr: &str,
        lifetime: Duration,
        deadline: Instant,
    ) -> Result<String, Failure> {
        let map = self.map(deadline).await?;
        let (authority, now) = (self.authority(&map, !is_outside(&identity.roles)).await?, wall_clock());
        let invalid = |error: TransportError| Failure::new(FailureKind::Invalid, error.to_string());
        let chain = match operator {
            Some(name) => authority.issue_for_operator(identity, name, csr, lifetime, now),
            None if is_outside(&identity.roles) => authority.issue_for_request(identity, csr, lifetime, now),
            None => authority.issue_for_request(identity, csr, map.security().node_certificate_life(lifetime), now),
        };
        let mut chain = chain.map_err(invalid)?;
        for root in map.security().authorities.iter().flat_map(|all| all.trusted()).map(|it| pem_of(&it.certificate)) {
            chain.extend(Some(root).filter(|root| !chain.contains(root)));
        }
        let facts = CertificateFacts::from_pem(&chain).map_err(invalid)?;
        write_down(client, identity, &facts, deadline).await?;
        Ok(chain)
    }

    fn identity_of(&self, node: &NodeRecord) -> Identity {
        Identity {
            cluster: self.client.map().cluster,
            node: node.node,
            roles: node.roles.clone(),
            incarnation: node.incarnation,
        }
    }

    /// Returns the map without disks and placement groups: admission needs neither, and they may not fit into a reply.
    async fn map(&self, deadline: Instant) -> Result<ClusterMap, Failure> {
        let map = self.client.current_map(deadline).await?;
        Ok(ClusterMap { disks: Vec::new(), pgs: Vec::new(), ..ClusterMap::clone(&map) })
    }
}

/// Refuses a node that says that it could not start under the enforced profile.
fn check_profile(request: &JoinRequest, map: &ClusterMap) -> Result<(), Failure> {
    let Some(level) = map.security().profile.filter(|_| !request.breaches.is_empty()) else { return Ok(()) };
    let breaches = request.breaches.join("; ");
    let text = format!("the cluster enforces the profile vn-l{level}: {breaches}. The token is still good");
    Err(Failure::new(FailureKind::Conflict, text))
}

/// Returns the registry's row for a certificate that the founding CA has signed.
pub fn certificate_row(owner: &Identity, facts: &CertificateFacts) -> CertificateRow {
    CertificateRow {
        signer: None,
        serial: facts.serial,
        node: owner.node,
        roles: owner.roles.clone(),
        valid_from_s: facts.valid_from_s,
        valid_until_s: facts.valid_until_s,
        public_key: facts.public_key.0,
        operator: facts.operator.clone(),
    }
}

/// Has the cluster list a certificate that this metadata node has signed.
pub async fn write_down(
    client: &Client,
    owner: &Identity,
    facts: &CertificateFacts,
    deadline: Instant,
) -> Result<(), Failure> {
    let (map, first) = (client.map(), facts.issuers.serials.first().copied());
    let is_signer = map.security().authorities.iter().flat_map(|all| all.generations()).any(|it| it.has(first));
    let row = CertificateRow { signer: first.filter(|_| is_signer), ..certificate_row(owner, facts) };
    match client.mutate(GROUP_SYSTEM, Command::Cluster(ClusterCommand::RecordCertificate(row)), None, deadline).await? {
        Outcome::Done => Ok(()),
        other => Err(refused(other)),
    }
}

/// Returns the node id of an operator: the same for each certificate of the same name.
pub fn operator_id(name: &str) -> NodeId {
    let hash = plinth_iam::secret::sha256(name.as_bytes());
    let number = hash[..8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    NodeId(OPERATOR_NODE_MIN | number >> 2)
}

/// Returns the node id of the grant of this name. No operator has it: their names have no slash.
pub fn grant_id(name: &str) -> NodeId {
    operator_id(&format!("grant/{name}"))
}

/// Returns for how long a certificate was made valid.
pub(super) fn life_of(certificate: &CertificateFacts) -> Duration {
    let seconds = certificate.valid_until_s.saturating_sub(certificate.issued_s());
    Duration::from_secs(seconds).min(NODE_VALIDITY_MAX)
}

/// Returns the SHA-256 of the public key that a certificate request is for.
fn key_of(csr: &str) -> Result<[u8; 32], Failure> {
    if csr.len() > CSR_BYTES_MAX {
        return Err(Failure::new(FailureKind::Invalid, "a certificate request has at most 8 KiB"));
    }
    key_of_request(csr).map(|key| key.0).map_err(|error| Failure::new(FailureKind::Invalid, error.to_string()))
}

/// Checks what an unauthenticated peer sends before anything is asked of the cluster.
fn check_request(request: &JoinRequest) -> Result<(), Failure> {
    if !is_node_name(&request.name) {
        return Err(Failure::new(FailureKind::Invalid, "a node's name is 1 to 63 letters, digits and dashes"));
    }
    if request.domain.as_ref().is_some_and(|domain| domain.len() > DOMAIN_BYTES_MAX) {
        return Err(Failure::new(FailureKind::Invalid, "the failure domain's name is too long"));
    }
    let roles_ok = !request.roles.is_empty()
        && request.roles.iter().all(|role| matches!(role, Role::Gateway | Role::Meta | Role::Storage));
    if !roles_ok {
        return Err(denied("a node may be gateway, meta or storage"));
    }
    if request.address.parse::<SocketAddr>().is_err() {
        return Err(Failure::new(FailureKind::Invalid, "the address is not HOST:PORT"));
    }
    Ok(())
}

fn denied(text: &str) -> Failure {
    Failure::new(FailureKind::Denied, text)
}

/// The failure of a node that can't sign: another one may.
fn unavailable(text: String) -> Failure {
    Failure::new(FailureKind::Unavailable, text)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.to_string())).map_err(unavailable)
}

fn busy() -> Failure {
    Failure::new(FailureKind::Busy, "other nodes are being admitted; try again")
}

/// Returns the failure of an outcome that is not the wanted one.
fn refused(outcome: Outcome) -> Failure {
    match outcome {
        Outcome::Refused(refusal) => denied(&refusal.text),
        other => Failure::new(FailureKind::Internal, format!("unexpected outcome {other:?}")),
    }
}

fn unexpected(reply: &Reply) -> Failure {
    Failure::new(FailureKind::Internal, format!("unexpected reply {reply:?}"))
}

#[cfg(test)]
mod tests;
