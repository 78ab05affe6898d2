//! The server side of the network transport: the listener, and the authentication of callers.
//!
//! A caller presents a certificate of the cluster's authority, and sends a hello as the node that the certificate
//! names. It may then call the methods that the role table allows its roles. A caller without a certificate is admitted
//! as [`plinth_wire::Role::Joining`], with small limits and for a short time. All other callers are rejected before
//! any request is read.

use crate::bare::BareKey;
use crate::certificate::CertificateFacts;
use crate::channel::Channel;
use crate::counters::{Counters, Snapshot};
use crate::credentials::{Credentials, lifetime, peer_name};
use crate::error::TransportError;
use crate::framing::{Bounds, FrameKind, HELLO_VERSION, Hello, Lane, OutFrame};
use crate::gate::{HandshakeGate, Pass};
use crate::rpc::{Allowed, Identity, Service};
use crate::serving::{Serving, Shared, Terms};
use crate::tls_session::Session;
use plinth_memory::budget::Budget;
use plinth_memory::pool::BufferPool;
use plinth_wire::wire::Wire;
use plinth_wire::{ClusterId, Failure, FailureCause, Incarnation, NodeId};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

/// Connections that a server keeps at once; further ones are closed unread.
pub const CONNECTIONS_MAX: usize = 8192;
/// Longest time for a handshake, hellos included.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Connections without certificate that a server keeps at once; one address has three quarters of them at most.
pub const UNAUTHENTICATED_MAX: u32 = 64;
/// As many a second as the gate lets through: their handshakes are counted already.
const UNAUTHENTICATED_PER_SECOND_MAX: u32 = 1 << 20;
/// Bytes in flight of all connections without certificate beyond which none of them reads on.
pub const UNAUTHENTICATED_BYTES_IN_FLIGHT_MAX: usize = 1 << 20;
/// Longest life of a connection without certificate.
pub const UNAUTHENTICATED_LIFETIME_MAX: Duration = Duration::from_secs(60);
/// Default of [`ServerConfig::bytes_in_flight_max`].
pub const BYTES_IN_FLIGHT_MAX: usize = 128 << 20;
/// Pause after a failed accept: no descriptors left, as a rule.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How a server serves.
#[derive(Clone)]
pub struct ServerConfig {
    /// What the node shows and trusts.
    pub credentials: Arc<Credentials>,
    /// Asked at each handshake and every few seconds of a connection's life.
    pub allowed: Allowed,
    /// Bytes of requests and answers in flight over all bulk connections beyond which none reads on;
    /// small connections share a quarter of it beside that.
    pub bytes_in_flight_max: usize,
    /// Whether encrypted fragments travel [bare](crate::bare) from and to the callers that offer it.
    pub sealed_once: bool,
}

impl ServerConfig {
    /// Returns a configuration that allows every node of the cluster.
    pub fn new(credentials: Arc<Credentials>) -> Self {
        let allowed: Allowed = Arc::new(|_, _| Ok(()));
        ServerConfig { credentials, allowed, bytes_in_flight_max: BYTES_IN_FLIGHT_MAX, sealed_once: false }
    }
}

/// A listener that serves one service. Dropping it ends all its connections at once.
pub struct Server {
    endpoint: Arc<Endpoint>,
    address: SocketAddr,
    stop: watch::Sender<Option<Duration>>,
    listening: JoinHandle<()>,
}

/// What all connections of a server share.
struct Endpoint {
    service: Arc<dyn Service>,
    credentials: RwLock<Arc<Credentials>>,
    allowed: Allowed,
    sealed_once: bool,
    small: Arc<Budget>,
    bulk: Arc<Budget>,
    /// For connections without certificate, a budget of its own: unauthenticated peers must not keep nodes waiting.
    unauthenticated_budget: Arc<Budget>,
    counters: Arc<Counters>,
    pool: Arc<BufferPool>,
    gate: Arc<HandshakeGate>,
    /// Places of connections without certificate; one address gets a part of them.
    unauthenticated_gate: Arc<HandshakeGate>,
    /// The connections that a shutdown closes; `None` once it has begun.
    connections: Mutex<Option<Vec<Weak<Shared>>>>,
}

impl Server {
    /// Listens on `address` (host and port; port 0 takes any) and serves what comes.
    pub async fn bind(address: &str, config: ServerConfig, service: Arc<dyn Service>) -> Result<Self, TransportError> {
        Server::serve(TcpListener::bind(address).await?, config, service)
    }

    /// Serves what comes to a socket that listens already. Must be called inside a tokio runtime.
    pub fn serve(
        listener: TcpListener,
        config: ServerConfig,
        service: Arc<dyn Service>,
    ) -> Result<Self, TransportError> {
        let address = listener.local_addr()?;
        let endpoint = Arc::new(Endpoint {
            service,
            credentials: RwLock::new(config.credentials),
            allowed: config.allowed,
            sealed_once: config.sealed_once,
            small: Arc::new(Budget::new(config.bytes_in_flight_max / 4)),
            bulk: Arc::new(Budget::new(config.bytes_in_flight_max)),
            unauthenticated_budget: Arc::new(Budget::new(UNAUTHENTICATED_BYTES_IN_FLIGHT_MAX)),
            counters: Arc::default(),
            pool: BufferPool::for_bytes_in_flight(config.bytes_in_flight_max),
            gate: HandshakeGate::new(),
            unauthenticated_gate: HandshakeGate::with_bounds(UNAUTHENTICATED_PER_SECOND_MAX, UNAUTHENTICATED_MAX),
            connections: Mutex::new(Some(Vec::new())),
        });
        let (stop, stopped) = watch::channel(None);
        let listening = tokio::spawn(listen(listener, endpoint.clone(), stopped));
        Ok(Server { endpoint, address, stop, listening })
    }

    /// Returns the address that the server listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns what has been counted.
    pub fn counters(&self) -> Snapshot {
        self.endpoint.counters.snapshot()
    }

    /// Returns what reads the counters, also once the server is gone.
    pub fn meter(&self) -> Arc<dyn Fn() -> Snapshot + Send + Sync> {
        let counters = self.endpoint.counters.clone();
        Arc::new(move || counters.snapshot())
    }

    /// Returns the bytes of requests and answers in flight.
    pub fn bytes_in_flight(&self) -> usize {
        self.endpoint.small.used_bytes()
            + self.endpoint.bulk.used_bytes()
            + self.endpoint.unauthenticated_budget.used_bytes()
    }

    /// Uses other credentials for connections accepted from now on. The node must be the same.
    pub fn set_credentials(&self, credentials: Arc<Credentials>) {
        self.endpoint.set_credentials(credentials);
    }

    /// Returns what does [`Server::set_credentials`], for whoever renews certificates.
    pub fn credentials_setter(&self) -> Arc<dyn Fn(Arc<Credentials>) + Send + Sync> {
        let endpoint = self.endpoint.clone();
        Arc::new(move |credentials| endpoint.set_credentials(credentials))
    }

    /// Stops listening, tells all callers, answers what is in flight for at most `grace`, then ends
    /// what is left.
    pub async fn shutdown(mut self, grace: Duration) {
        self.stop.send_replace(Some(grace));
        // The task fails only where its runtime ends first, which is a shutdown as well.
        let _ = (&mut self.listening).await;
    }

    /// Returns a function that closes the socket and all connections at once.
    pub fn closer(&self) -> impl FnOnce() + Send + use<> {
        let stop = self.stop.clone();
        move || _ = stop.send_replace(Some(Duration::ZERO))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

async fn listen(listener: TcpListener, endpoint: Arc<Endpoint>, mut stopped: watch::Receiver<Option<Duration>>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((socket, address)) => endpoint.accept(socket, address.ip(), &mut connections),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = connections.join_next() => {}
            changed = stopped.changed() => {
                if changed.is_err() {
                    return;
                }
                break;
            }
        }
    }
    drop(listener);
    let grace = stopped.borrow().unwrap_or_default();
    for connection in endpoint.lock_connections().take().into_iter().flatten() {
        connection.upgrade().inspect(|connection| connection.close());
    }
    let all = async { while connections.join_next().await.is_some() {} };
    // What is not done by now is aborted with the set.
    if tokio::time::timeout(grace, all).await.is_err() {
        tracing::warn!(connections = connections.len(), "aborting calls of other nodes that are still in flight");
    }
}

/// A caller that has been let in.
struct Accepted {
    channel: Channel,
    caller: Identity,
    certificate: Option<Arc<CertificateFacts>>,
    lane: Lane,
    expires: Instant,
    /// Held by connections without certificate.
    unauthenticated: Option<Pass>,
}

impl Endpoint {
    fn set_credentials(&self, credentials: Arc<Credentials>) {
        *self.credentials.write().unwrap_or_else(PoisonError::into_inner) = credentials;
    }

    fn lock_connections(&self) -> std::sync::MutexGuard<'_, Option<Vec<Weak<Shared>>>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn accept(self: &Arc<Self>, socket: TcpStream, source: IpAddr, connections: &mut JoinSet<()>) {
        let pass = match self.gate.admit(source, Instant::now()) {
            Some(pass) if connections.len() < CONNECTIONS_MAX => pass,
            _ => {
                self.counters.handshakes_throttled.fetch_add(1, Relaxed);
                return;
            }
        };
        let endpoint = self.clone();
        connections.spawn(async move {
            let handshake = tokio::time::timeout(HANDSHAKE_MAX, endpoint.handshake(socket, source)).await;
            drop(pass);
            match handshake.unwrap_or(Err(TransportError::Silent("handshake took more than 5 s"))) {
                Ok(accepted) => endpoint.serve_connection(accepted, source).await,
                Err(error) => {
                    endpoint.counters.handshakes_refused.fetch_add(1, Relaxed);
                    tracing::info!(%error, "connection refused");
                }
            }
        });
    }

    async fn serve_connection(&self, accepted: Accepted, source: IpAddr) {
        let Accepted { channel, caller, certificate, lane, expires, unauthenticated } = accepted;
        let terms = Terms {
            service: self.service.clone(),
            allowed: self.allowed.clone(),
            caller,
            certificate,
            source,
            lane,
            expires,
            budget: match lane {
                _ if unauthenticated.is_some() => self.unauthenticated_budget.clone(),
                Lane::Bulk => self.bulk.clone(),
                Lane::Small => self.small.clone(),
            },
            counters: self.counters.clone(),
        };
        let (serving, shared) = Serving::new(channel, terms);
        match &mut *self.lock_connections() {
            Some(connections) => {
                connections.retain(|connection| connection.strong_count() > 0);
                connections.push(Arc::downgrade(&shared));
            }
            // The shutdown began during the handshake. An open connection would hold it up for all its grace.
            None => shared.close(),
        }
        serving.await;
        drop(unauthenticated);
    }

    /// Shakes hands and decides who the caller is.
    async fn handshake(&self, socket: TcpStream, source: IpAddr) -> Result<Accepted, TransportError> {
        let credentials = self.credentials.read().unwrap_or_else(PoisonError::into_inner).clone();
        let own = credentials.identity();
        let session = Session::server(credentials.server.clone())?;
        let mut channel = Channel::new(socket, session, Bounds::UNAUTHENTICATED, self.pool.clone())?;
        channel.handshake().await?;
        let name = peer_name(channel.peer_certificates())?;
        let certificate = credentials.facts_of(channel.peer_certificates())?;
        let proved = certificate.as_ref().and_then(|certificate| certificate.incarnation);
        let frame = channel.receive().await?;
        let hello = match frame.head.kind {
            FrameKind::Hello => Hello::decode(&frame.header).map_err(|error| refuse(format!("hello: {error}")))?,
            _ => return Err(refuse("the first frame is not a hello".to_string())),
        };
        let checked = check_hello(&hello, own).and_then(|()| match name {
            Some(name) if name.cluster != own.cluster => {
                Err(refuse(format!("certificate of cluster {}", name.cluster)))
            }
            Some(name) if name.node != hello.node => {
                Err(refuse(format!("certificate is {}'s, hello is {}'s", name.node, hello.node)))
            }
            Some(_) if proved.is_some_and(|proved| proved != hello.incarnation) => {
                Err(refuse(format!("hello is of incarnation {}, the certificate of another", hello.incarnation)))
            }
            Some(name) => {
                let Hello { cluster, node, incarnation, .. } = hello;
                Ok((Identity { cluster, node, roles: name.roles, incarnation }, None))
            }
            None if hello.node != NodeId(0) || hello.incarnation != Incarnation(0) || hello.lane != Lane::Small => {
                Err(refuse("a node needs a certificate".to_string()))
            }
            None => match self.unauthenticated_gate.admit(source, Instant::now()) {
                Some(pass) => Ok((Identity::anonymous(own.cluster), Some(pass))),
                None => Err(refuse("too many nodes join at once".to_string())),
            },
        });
        let checked =
            checked.and_then(|(caller, unauthenticated)| match (self.allowed)(&caller, certificate.as_ref()) {
                Ok(()) => Ok((caller, unauthenticated)),
                Err(why) => {
                    let text = format!("{} is not allowed: {}", caller.node, why.text);
                    Err(TransportError::NotAdmitted(Failure { text, ..why }))
                }
            });
        let (caller, unauthenticated) = match checked {
            Ok(checked) => checked,
            Err(error) => {
                let cause = error.cause().unwrap_or(FailureCause::NotAdmitted);
                channel.send(OutFrame::goodbye(&Failure::denied(cause, error.to_string()))).await?;
                channel.close();
                return Err(error);
            }
        };
        let life = certificate.as_ref().map_or(UNAUTHENTICATED_LIFETIME_MAX, lifetime);
        if unauthenticated.is_none() {
            channel.set_bounds(Bounds::NODE);
        }
        let bare_key =
            (self.sealed_once && unauthenticated.is_none() && hello.bare_key.is_some()).then(BareKey::random);
        channel.agree_on_bare(bare_key.as_ref(), hello.bare_key.as_ref());
        let answer = answer_of(own, hello.lane, bare_key);
        channel.agree_on_crc(&answer);
        channel.send(OutFrame::hello(&answer)).await?;
        let (certificate, expires) = (certificate.map(Arc::new), Instant::now() + life);
        Ok(Accepted { channel, caller, certificate, lane: hello.lane, expires, unauthenticated })
    }
}

fn answer_of(own: &Identity, lane: Lane, bare_key: Option<BareKey>) -> Hello {
    Hello {
        version: HELLO_VERSION,
        cluster: own.cluster,
        node: own.node,
        incarnation: own.incarnation,
        lane,
        peer_incarnation: None,
        bare_key,
        takes_puts_without_crc: true,
    }
}

fn check_hello(hello: &Hello, own: &Identity) -> Result<(), TransportError> {
    if hello.version != HELLO_VERSION {
        return Err(refuse(format!("caller speaks version {}", hello.version)));
    }
    // A joining node may not know the cluster's id yet; it knows the authority's fingerprint.
    let unnamed = hello.cluster == ClusterId(0) && hello.node == NodeId(0);
    if hello.cluster != own.cluster && !unnamed {
        return Err(refuse(format!("caller means cluster {}", hello.cluster)));
    }
    if hello.peer_incarnation.is_some_and(|meant| meant != own.incarnation) {
        return Err(refuse(format!("caller means another incarnation than {}", own.incarnation)));
    }
    Ok(())
}

fn refuse(text: String) -> TransportError {
    TransportError::Identity(text)
}
