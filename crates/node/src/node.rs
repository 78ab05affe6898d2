//! `Node`: starts a node's roles (metadata, storage, gateway) in order, supervises them, and stops them in reverse
//! order.

use crate::audit::Audit;
use crate::audit::archiver::Archiver;
use crate::audit::keeper::Keeper;
use crate::audit::syslog::Syslog;
use crate::background::{DiskWork, GatewayWork, NodeWork, RunningWork};
use crate::budgets::GatewayBudgets;
use crate::certificates::https;
use crate::certificates::identity::{Secrets, check_validity};
use crate::certificates::membership::Admission;
use crate::certificates::peers::PeerCheck;
use crate::certificates::renewal::Renewal;
use crate::certificates::signers::Signers;
use crate::clock::wall_clock;
use crate::cluster::announce::Announcer;
use crate::cluster::connect::{client_config, wire_link};
use crate::cluster::founding;
use crate::cluster::twins;
use crate::cluster::voters::Voters;
use crate::config::inheritance::Inheritance;
use crate::config::{Config, NODE_DISKS_MAX, RoleName, parse_meta_peer};
use crate::disks::{self, Memory, OwnControl, ReportRequest};
use crate::iam::issuers::PinnedIssuers;
use crate::iam::keyring::ClusterKeys;
use crate::metrics::measure::Measures;
use crate::metrics::observe::{self, Observed};
use crate::service::{NodeService, Parts, ProcessControl};
use plinth_audit::Entry;
use plinth_client::{Client, ClientConfig};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_gateway::{Gateway, GatewayConfig, Trail};
use plinth_iam::secret::{WrappingKey, draw};
use plinth_jobs::{Maintenance, Runner};
use plinth_meta::{Env, MetaConfig, MetaLimits, MetaNode};
use plinth_protocol::cluster::map::{FEATURE_LEVEL, Feature, State};
use plinth_protocol::meta::{ClusterCommand, Command, DiskDetails, SetNodeState};
use plinth_protocol::*;
use plinth_transport::{Allowed, BoxFuture, Credentials, Identity, Link, LocalNetwork, Server, ServerConfig, TlsLink};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// How long one try to learn the cluster's map may take; what it failed of is told then.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause before a registration that failed is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// How often a gateway records the refusals that it has only counted, and a node looks at the cluster's profile.
const COUNT_EVERY: Duration = Duration::from_secs(2);
/// Age of a missing fragment in a demo at which it is filled in: one wants to see it happen.
const EMBEDDED_FILL_IN_AFTER: Duration = Duration::from_millis(200);
/// Pause between two rounds of maintenance in a demo.
const EMBEDDED_MAINTENANCE_EVERY: Duration = Duration::from_millis(500);
/// How long a stopping node tries to tell the cluster.
const GOODBYE_TIME_MAX: Duration = Duration::from_secs(1);
/// How long each part of the node may take at a graceful stop; above the gateway's own bound for requests in flight
/// (25 s), so that it is the gateway that says which it cut off.
const STOP_TIME_MAX: Duration = Duration::from_secs(30);

/// How a node reaches the others.
#[derive(Clone)]
pub enum Network {
    /// Over TCP and mutual TLS.
    Tls,
    /// Inside this process; metadata nodes listen on TLS too, for operators.
    Local(LocalNetwork),
}

/// A running node.
pub struct Node {
    /// The node's name.
    pub name: String,
    /// Its identity.
    pub identity: Identity,
    /// Its configuration.
    pub config: Config,
    /// The parts that answer.
    pub service: NodeService,
    /// Its client of the cluster.
    pub client: Option<Client>,
    env: Env,
    maintenance: Option<Maintenance>,
    runner: Option<Runner>,
    trail: Option<Arc<Trail>>,
    link: Arc<dyn Link>,
    /// The same link where it is over TLS: its credentials are renewed.
    tls: Option<Arc<TlsLink>>,
    peers: PeerCheck,
    network: Network,
    server: Option<Server>,
    measures: Arc<Measures>,
    disks: Arc<Memory>,
    voters: Arc<Voters>,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

fn failed(error: impl ToString) -> Error {
    Error::new(ErrorCode::Start, error.to_string())
}

async fn bind(address: &str, what: &str) -> Result<TcpListener, Error> {
    TcpListener::bind(address)
        .await
        .map_err(|error| Error::new(ErrorCode::Listen, format!("{what}: can't listen on {address}: {error}")))
}

/// Checks what a node needs beside its secrets: disk folders, founding record, files of the KMS, certificate of S3.
/// Changes nothing.
pub fn check(config: &Config) -> Result<(), Error> {
    if config.has_role(RoleName::Storage) {
        if config.storage.disks.len() > NODE_DISKS_MAX {
            let text = format!(
                "storage.disks has {} folders, but a node has at most {NODE_DISKS_MAX} disks",
                config.storage.disks.len()
            );
            return Err(Error::new(ErrorCode::Configuration, text));
        }
        for disk in &config.storage.disks {
            plinth_local::files::list(disk).map_err(|error| file_error(disk, error))?;
        }
    }
    // The start makes the data folder, not what it is to be in.
    let data = &config.node.data;
    if let Some(parent) = data.parent().filter(|parent| !data.exists() && !parent.exists()) {
        return Err(file_error(parent, std::io::Error::from(std::io::ErrorKind::NotFound)));
    }
    if let Some(founding) = &config.cluster.founding {
        founding::read(founding)?;
    }
    config.tracing.collector()?;
    let unusable = |text| Error::new(ErrorCode::Configuration, text);
    config.audit.connector((&config.security.certificate, &config.security.private_key)).map_err(unusable)?;
    crate::compliance::check(config, PeerCheck::of_node(data).security().profile).map_err(unusable)?;
    if config.has_role(RoleName::Meta) {
        plinth_keys::kms::open(ClusterId(0), &config.kms, None, &Arc::default())?;
        for path in config.kms.clone().paths() {
            plinth_local::files::real_path(path).map_err(|error| file_error(path, error))?;
        }
    }
    https::open_for_health(config)?;
    if config.has_role(RoleName::Gateway) {
        https::open(config)?;
        PinnedIssuers::open(&config.gateway.oidc_issuers)?;
        crate::events::open(&config.gateway.event_targets)?;
        crate::config::replication_targets::open(&config.gateway.replication_targets, &config.location)?;
    }
    Ok(())
}

/// Returns how the voter of a metadata node is opened.
pub fn meta_config(config: &Config, identity: &Identity, voters: &Voters, env: Env) -> Result<MetaConfig, Error> {
    let known = voters.bootstrap(&config.cluster.meta);
    let known = known.iter().filter_map(|line| parse_meta_peer(line));
    Ok(MetaConfig {
        cluster: identity.cluster,
        node: identity.node,
        folder: config.node.data.join("meta"),
        found: config.cluster.founding.as_deref().map(founding::read).transpose()?,
        peers: known.map(|(node, address)| (NodeId(node), address)).collect(),
        env,
        seed: u64::from_le_bytes(draw()),
        limits: MetaLimits {
            retention_ms: config.meta.retention_seconds.saturating_mul(1000),
            split_bytes: config.meta.split_bytes,
            split_requests_per_s: config.meta.split_requests_per_second,
            move_bytes_per_s: config.meta.move_bytes_per_second,
            balance_bytes: config.meta.balance_bytes,
            scrub_ms: config.scrub.every_seconds.saturating_mul(1000),
            ..config.test.meta_limits()
        },
    })
}

impl Node {
    /// Starts a node's sockets and its meta and storage roles, which run on `env`; the gateway follows with [`Node::start_gateway`].
    pub fn start(
        config: Config,
        network: Network,
        control: Option<Arc<dyn ProcessControl>>,
        env: Env,
    ) -> BoxFuture<'static, Result<Node, Error>> {
        Box::pin(async move {
            config.test.apply();
            let secrets = Secrets::load(&config).map_err(|error| Error::new(ErrorCode::Secrets, error.to_string()))?;
            let identity = secrets.identity.clone();
            crate::logging::names::learn_one(identity.node.0, &config.node.name);
            plinth_local::files::make_folder(&config.node.data)
                .map_err(|error| file_error(&config.node.data, error))?;
            let service = NodeService::default();
            let _ = service.parts.config.set(config.clone());
            let credentials = Arc::new(
                Credentials::new(&secrets.certificate, &secrets.ca_pem, identity.incarnation).map_err(failed)?,
            );
            let measures = Arc::new(Measures::new(&config, identity.node, service.clone()).map_err(failed)?);
            if let Err(text) = check_validity(&secrets.certificate, wall_clock()) {
                tracing::error!(event = "certificate_ended", "{text}");
            }
            measures.set_certificate("node", secrets.certificate.valid_from(), secrets.certificate.valid_until());
            let voters = Arc::new(Voters::of_node(&config.node.data));
            let peers = PeerCheck::of_node(&config.node.data);
            let _ = service.parts.peers.set(peers.clone());
            let _ = service.parts.audit.set(open_audit(&config, identity.node, &peers)?);
            let (link, tls) = open_link(&network, &credentials, &config, &peers, &voters, &service, &measures);
            let (stop, _) = watch::channel(false);
            let disks = Arc::new(Memory::load(&config.node.data)?);
            measures.set_disks(disks.clone());
            let mut node = Node {
                name: config.node.name.clone(),
                identity,
                service,
                client: None,
                env,
                maintenance: None,
                runner: None,
                trail: None,
                link,
                tls,
                peers,
                server: None,
                measures,
                disks,
                voters,
                stop,
                tasks: Vec::new(),
                network,
                config,
            };
            let (reports, requests) = disks::report_requests();
            let control = |node: &Node| control.or_else(|| node.own_control(reports));
            if let Err(error) = node.open_parts(&credentials, &secrets, control).await {
                // The spool's thread would write to the folder after the caller has removed it, or opened it again.
                node.audit().record_stop().await;
                return Err(error);
            }
            node.start_background(secrets, requests);
            Ok(node)
        })
    }

    /// Opens disks and logs before the socket: nobody is answered from a half-open node.
    async fn open_parts(
        &mut self,
        credentials: &Arc<Credentials>,
        secrets: &Secrets,
        control: impl FnOnce(&Node) -> Option<Arc<dyn ProcessControl>>,
    ) -> Result<(), Error> {
        self.start_storage().await?;
        self.listen(credentials).await?;
        self.look_for_original(credentials).await;
        if self.service.parts.twins.is_copy() {
            self.server = None;
        }
        self.start_meta(secrets).await?;
        if let Some(control) = control(self) {
            let _ = self.service.parts.control.set(control);
        }
        self.watch().await
    }

    /// Finds out whether this process is a copy, as far as that is possible without waiting for the cluster. A voter must know it
    /// before its first message, or its peers refuse the original.
    async fn look_for_original(&self, credentials: &Arc<Credentials>) {
        let Some(own) = self.config.advertised().filter(|_| matches!(self.network, Network::Tls)) else { return };
        let twins = &self.service.parts.twins;
        twins.introduce(credentials.clone(), own.clone());
        twins.look_at(&own).await;
        if self.config.has_role(RoleName::Meta) {
            let voters = self.voters.bootstrap(&self.config.cluster.meta);
            let known = twins::address_of_voter(self.identity.node, &voters, &*self.link).await;
            if let Some(known) = known.filter(|known| *known != own) {
                twins.look_at(&known).await;
            }
        }
    }

    fn audit(&self) -> Arc<Audit> {
        self.service.parts.audit.get().expect("the trail is opened first").clone()
    }

    async fn listen(&mut self, credentials: &Arc<Credentials>) -> Result<(), Error> {
        let embedded = matches!(self.network, Network::Local(_));
        if embedded && !self.config.has_role(RoleName::Meta) {
            return Ok(());
        }
        let listener = bind(&self.config.transport.listen, "transport.listen").await?;
        let mut config = ServerConfig::new(credentials.clone());
        config.allowed = recording(self.peers.allowed(), self.audit());
        config.sealed_once = self.config.transport.sealed_once;
        // Puts wait in the transport's budget as long as in that of the disks.
        let raised =
            self.service.parts.storage.get().map(|it| it.bytes_in_flight_max() - plinth_storage::BYTES_IN_FLIGHT_MAX);
        config.bytes_in_flight_max += raised.unwrap_or(0) as usize;
        let server = Server::serve(listener, config, Arc::new(self.service.clone())).map_err(failed)?;
        self.measures.add_wire(("callee", server.meter()));
        self.server = Some(server);
        Ok(())
    }

    async fn start_meta(&mut self, secrets: &Secrets) -> Result<(), Error> {
        if !self.config.has_role(RoleName::Meta) || self.service.parts.twins.is_copy() {
            return Ok(());
        }
        let config = meta_config(&self.config, &self.identity, &self.voters, self.env.clone())?;
        let parts = &self.service.parts;
        let wrapping_key = secrets.wrapping_key.as_ref().map(|key| key.as_slice());
        let keys = plinth_keys::kms::open(self.identity.cluster, &self.config.kms, wrapping_key, &parts.kms_health)?;
        let _ = parts.keys.set(keys);
        let _ = parts.location.set(self.config.location.clone().into());
        if let Some(key) = wrapping_key {
            let _ = parts.wrapping_key.set(WrappingKey::new(0, key));
        }
        let meta = MetaNode::start(config, self.link.clone()).await.map_err(failed)?;
        let _ = self.service.parts.meta.set(meta);
        Ok(())
    }

    async fn start_storage(&mut self) -> Result<(), Error> {
        if !self.config.has_role(RoleName::Storage) {
            return Ok(());
        }
        let storage = disks::open(&self.env.host, &self.config, &self.identity, &self.disks).await?;
        let bars = disks::plain::bar(&storage, &self.config, &self.peers).await;
        let _ = self.service.parts.storage.set(storage.clone());
        let (memory, mut stop) = (self.disks.clone(), self.stop.subscribe());
        let reports = self.config.storage.drive_reports().to_path_buf();
        let config = self.config.clone();
        let peers = self.peers.clone();
        self.tasks.push(tokio::spawn(async move {
            tokio::select! {
                () = memory.drives.follow(&storage, &reports) => {}
                () = memory.crowding.follow(&storage) => {}
                () = disks::await_late(&storage, &memory, &config, &peers) => {}
                () = disks::plain::follow(&storage, &config, &peers, bars) => {}
                _ = stop.wait_for(|stop| *stop) => {}
            }
        }));
        Ok(())
    }

    /// A node outside a demo takes requests for itself: opening another disk.
    fn own_control(&self, reports: mpsc::Sender<ReportRequest>) -> Option<Arc<dyn ProcessControl>> {
        let storage = self.service.parts.storage.get()?.clone();
        let (config, identity, memory) = (self.config.clone(), self.identity.clone(), self.disks.clone());
        Some(Arc::new(OwnControl { storage, memory, config, identity, peers: self.peers.clone(), reports }))
    }

    /// Starts the observability socket.
    async fn watch(&mut self) -> Result<(), Error> {
        let listener = bind(&self.config.observability.listen, "observability.listen").await?;
        let observed: Arc<dyn Observed> = self.measures.clone();
        let tls = https::open_for_health(&self.config)?;
        let acceptor = tls.as_ref().map(https::Https::acceptor);
        self.tasks.extend(tls.map(|https| tokio::spawn(https.watch(self.measures.clone(), self.stop.subscribe()))));
        self.tasks.push(tokio::spawn(observe::serve(listener, acceptor, observed, self.stop.subscribe())));
        self.tasks.push(tokio::spawn(self.measures.clone().probe(self.stop.subscribe())));
        Ok(())
    }

    /// Starts what needs the cluster, which may not be there yet: registration, reports, admission.
    fn start_background(&mut self, secrets: Secrets, requests: mpsc::Receiver<ReportRequest>) {
        let config = client_config(self.identity.node, &self.voters.bootstrap(&self.config.cluster.meta), None);
        let (link, service, stop) = (self.link.clone(), self.service.clone(), self.stop.subscribe());
        let (measures, memory, voters) = (self.measures.clone(), self.disks.clone(), self.voters.clone());
        let (node, name) = (self.identity.node, self.config.node.name.clone());
        // Nodes of a demo are reached without sockets.
        let address = self.config.advertised().filter(|_| matches!(self.network, Network::Tls));
        let (peers, security) = (self.peers.clone(), self.config.security.clone());
        let inheritance = Inheritance::of(&self.config);
        let Secrets { certificate, authority, wrapping_key, .. } = secrets;
        let (key_speed, audit, own) = (self.config.test.key_speed(), self.audit(), self.config.clone());
        // A demo's nodes reach each other without certificates.
        if let Some(tls) = self.tls.clone() {
            let serving = self.server.as_ref().map(Server::credentials_setter);
            let renewal = Renewal::new(&self.config, certificate, tls, serving, peers.clone(), self.measures.clone());
            let _ = service.parts.trust.set(renewal.trust());
            self.tasks.push(tokio::spawn(renewal.run(self.stop.subscribe())));
        }
        let close_socket = self.server.as_ref().map(Server::closer);
        self.tasks.push(tokio::spawn(async move {
            let Some(client) = connect(config, link, &measures, stop.clone()).await else { return };
            if is_copy(&client, address.as_deref(), &service.parts, close_socket, stop.clone()).await {
                return;
            }
            if own.has_role(RoleName::Meta) {
                let signers = Signers::new(node, &security, authority);
                let admission =
                    Admission::new(signers, client.clone(), wrapping_key, &security).passing_on(inheritance);
                let _ = service.parts.admission.set(admission);
            }
            // Either of these two makes the node ready, so they come after its parts.
            peers.set_client(client.clone());
            measures.set_client(client.clone());
            let announcing = announce(client.clone(), node, address, service.parts.clone(), stop.clone());
            let keeping = voters.keep(client.clone(), stop.clone());
            let denying = peers.keep(client.clone(), stop.clone());
            let leveling = keep_level(client.clone(), memory.clone(), stop.clone());
            let keeper = Keeper { audit, client: client.clone(), meta: service.parts.meta.get().cloned() };
            let auditing = Box::pin(keep_trail(keeper, own, service.parts.clone(), stop.clone()));
            let disks = Some(DiskWork { name, memory, requests, has_folders: true });
            let working = NodeWork { client, parts: service.parts.clone(), key_speed, disks }.run(stop);
            tokio::join!(keeping, denying, announcing, leveling, auditing, working);
        }));
    }

    /// Starts the gateway role: waits for the cluster's map, then serves S3.
    pub fn start_gateway(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if !self.config.has_role(RoleName::Gateway) {
                return Ok(());
            }
            let listener = bind(&self.config.gateway.listen, "gateway.listen").await?;
            let wrapping_key =
                self.config.security.wrapping_key.as_deref().map(crate::certificates::identity::load_wrapping_key);
            let wrapping_key = wrapping_key.transpose().map_err(failed)?.map(|key| WrappingKey::new(0, &key));
            let deferred = Some(self.config.gateway.deferred_delete_seconds);
            let meta = self.voters.bootstrap(&self.config.cluster.meta);
            let mut config = client_config(self.identity.node, &meta, deferred);
            config.writes_in_clear = self.config.gateway.unencrypted;
            // A retention period that is shorter than a round of background work would have no effect.
            if matches!(self.network, Network::Local(_)) || config.deferred_delete_after < config.maintenance_every {
                (config.fill_in_after, config.maintenance_every) = (EMBEDDED_FILL_IN_AFTER, EMBEDDED_MAINTENANCE_EVERY);
            }
            // The gateway's client makes the node ready, so the node's other parts must serve before.
            self.peers.connected().await;
            let budgets =
                GatewayBudgets::choose(&self.config.gateway, crate::budgets::Server::own(&self.config).memory_bytes);
            budgets.apply(&mut config, self.peers.client().is_some_and(|client| client.map().has_rotating_disks()));
            let Some(client) = connect(config, self.link.clone(), &self.measures, self.stop.subscribe()).await else {
                return Ok(());
            };
            crate::compliance::check(&self.config, client.map().security().profile).map_err(failed)?;
            crate::budgets::check_gateway(&self.config, &client.map());
            client.fail_fast_without_majority();
            self.measures.set_gateway_client(client.clone());
            let mut settings = self.gateway_settings(&client, wrapping_key.clone())?;
            settings.in_flight_bytes_max = budgets.body;
            settings.trail = Some(self.start_archiver(&client));
            let usage = crate::usage::Reporter::open(&self.config.node.data, self.identity.node, client.clone());
            settings.counters = Some(usage.counters.clone());
            let metrics = plinth_gateway::Metrics::register(self.measures.registry()).map_err(failed)?;
            let tls = https::open(&self.config)?;
            let acceptor = tls.as_ref().map(https::Https::acceptor);
            if let Some(https) = tls {
                self.tasks.push(tokio::spawn(https.watch(self.measures.clone(), self.stop.subscribe())));
            }
            self.start_work(&client, wrapping_key)?;
            let gateway = Gateway::new(settings, client.clone(), metrics);
            let mut stop = self.stop.subscribe();
            let stopped = async move {
                let _ = stop.wait_for(|stop| *stop).await;
            };
            self.client = Some(client);
            self.tasks
                .push(tokio::spawn(usage.run_beside(plinth_gateway::serve(listener, acceptor, gateway, stopped))));
            Ok(())
        })
    }

    fn gateway_settings(&self, client: &Client, wrapping_key: Option<WrappingKey>) -> Result<GatewayConfig, Error> {
        let section = &self.config.gateway;
        let keys = ClusterKeys::start(client.clone(), wrapping_key.clone(), section.lockout());
        let mut settings = GatewayConfig::new(keys, wrapping_key);
        settings.issuers = Some(Arc::new(PinnedIssuers::open(&section.oidc_issuers)?));
        settings.event_targets =
            section.event_targets.iter().map(|target| (target.name.clone(), target.accounts.clone())).collect();
        settings.replication_targets =
            section.replication_targets.iter().map(|target| (target.name.clone(), target.grants())).collect();
        settings.location = self.config.location.name.clone().unwrap_or_default();
        settings.region = section.region.clone();
        settings.signature_v2 = section.signature_v2;
        settings.base_domains = section.base_domains.clone();
        settings.website_domains = section.website_domains.clone();
        settings.trusted_proxies = section.proxies().map_err(failed)?;
        settings.default_object_ownership = self.config.s3.default_object_ownership.into();
        settings.default_block_public_access = self.config.s3.default_block_public_access;
        settings.busy_keeps_percent = section.busy_keeps_percent;
        settings.open_data_requests_per_s =
            section.open_data_requests_per_second.unwrap_or(settings.open_data_requests_per_s);
        settings.open_data_bytes_per_s = section.open_data_bytes_per_second.unwrap_or(settings.open_data_bytes_per_s);
        settings.event_places =
            section.event_targets.iter().filter_map(|it| Some((it.name.clone(), it.place.clone()?))).collect();
        settings.replication_places =
            section.replication_targets.iter().filter_map(|it| Some((it.name.clone(), it.place.clone()?))).collect();
        settings.trace_ratio = self.config.tracing.ratio;
        settings.follows_client_traces = self.config.tracing.follow_clients;
        settings.log_keys = self.config.log.keys.into();
        Ok(settings)
    }

    /// Starts a gateway's work on the audit trail, and returns where its requests are recorded.
    fn start_archiver(&mut self, client: &Client) -> Arc<Trail> {
        let (archiver, mut stop) = (Archiver { audit: self.audit(), client: client.clone() }, self.stop.subscribe());
        let trail = Trail::new(archiver.audit.spool.clone(), client.clone());
        let _ = self.service.parts.gateway.set(client.clone());
        self.trail = Some(trail.clone());
        let counted = trail.clone();
        self.tasks.push(tokio::spawn(async move {
            let counting = async {
                loop {
                    tokio::time::sleep(COUNT_EVERY).await;
                    counted.record_counts(false);
                }
            };
            tokio::select! {
                () = archiver.run() => {}
                () = counting => {}
                _ = stop.wait_for(|stop| *stop) => {}
            }
        }));
        trail
    }

    /// Signs and records the stop. A gateway whose spool is in memory archives it, since the records end with the process.
    async fn close_trail(&self) {
        let audit = self.audit();
        self.trail.iter().for_each(|trail| trail.record_counts(true));
        // The record of the stop stays unsigned: a node that is removed after `audit archive` takes nothing signed with it.
        if let Some(client) = self.peers.client().cloned() {
            Keeper { audit: audit.clone(), client, meta: None }.sign_last().await;
        }
        audit.record_stop().await;
        let Some(client) = self.client.clone().filter(|_| !audit.spool.is_durable()) else { return };
        let (keeper, archiver) =
            (Keeper { audit: audit.clone(), client: client.clone(), meta: None }, Archiver { audit, client });
        let saving = async { keeper.sign(true, false).await.and(archiver.round(&mut Default::default(), false).await) };
        if !matches!(tokio::time::timeout(CONNECT_TIME_MAX, saving).await, Ok(Ok(()))) {
            tracing::error!("audit records are lost: they were in memory, and could not be archived");
        }
    }

    /// Starts the background work of the gateway.
    fn start_work(&mut self, client: &Client, wrapping_key: Option<WrappingKey>) -> Result<(), Error> {
        let (section, location) = (&self.config.gateway, &self.config.location);
        let work = GatewayWork {
            census: Default::default(),
            client: client.clone(),
            day_ms: self.config.test.lifecycle_day_ms(),
            region: section.region.clone(),
            event_targets: crate::events::open(&section.event_targets)?,
            replication_targets: crate::config::replication_targets::open(&section.replication_targets, location)?,
            location: location.name.clone().unwrap_or_default(),
            site: plinth_jobs::site::SiteSettings {
                location: location.name.clone().unwrap_or_else(|| "other-site".into()),
                allowed_places: location.allowed_places.clone(),
                wrapping_key,
                clock: Arc::new(crate::clock::wall_clock_ms),
                dialer: None,
            },
        };
        let RunningWork { maintenance, runner, delivery } = work.start(self.stop.subscribe());
        self.maintenance = Some(maintenance);
        self.runner = Some(runner);
        self.tasks.push(delivery);
        Ok(())
    }

    /// Returns what the node knows of a disk; none where it is not this node's.
    pub fn describe_disk(&self, disk: DiskId) -> Option<DiskDetails> {
        self.disks.describe(self.service.parts.storage.get()?, disk)
    }

    /// Gives leadership away and tells the cluster that this node stops, so that nobody waits for its silence.
    async fn say_goodbye(&self) {
        self.service.parts.leaving.store(true, Ordering::Release);
        if let Some(meta) = self.service.parts.meta.get() {
            meta.leave();
            meta.hand_over().await;
        }
        let Some(client) = self.measures.client() else { return };
        let map = client.map();
        let is_up = map.node(self.identity.node).is_some_and(|own| matches!(own.state, State::Up | State::Suspect));
        // Alone there is nobody to tell.
        if !is_up || map.nodes.len() == 1 {
            return;
        }
        let down = Command::Cluster(ClusterCommand::SetNodeState(SetNodeState {
            node: self.identity.node,
            state: State::Down,
        }));
        if let Err(failure) = client.mutate(GROUP_SYSTEM, down, None, Instant::now() + GOODBYE_TIME_MAX).await {
            tracing::info!(%failure, "the cluster was not told that this node stops");
        }
    }

    /// Stops the node: the cluster is told, no new requests, what is in flight ends, disks and logs close.
    pub fn stop(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.say_goodbye().await;
            let _ = self.stop.send(true);
            for task in self.tasks.drain(..) {
                let abort = task.abort_handle();
                if tokio::time::timeout(STOP_TIME_MAX, task).await.is_err() {
                    tracing::warn!("aborting a part of the node that did not stop in time");
                    abort.abort();
                }
            }
            drop(self.runner.take());
            self.close_trail().await;
            // The next process of a demo's node opens the same folder.
            self.audit().spool.close();
            if let Some(maintenance) = self.maintenance.take() {
                maintenance.stop().await;
            }
            if let Network::Local(network) = &self.network {
                network.detach(self.identity.node);
            }
            // Leadership goes before the socket does: writes go on while this node's last answers leave.
            if let Some(meta) = self.service.parts.meta.get() {
                meta.hand_over().await;
            }
            if let Some(server) = self.server.take() {
                server.shutdown(STOP_TIME_MAX).await;
            }
            if let Some(meta) = self.service.parts.meta.get() {
                meta.clone().shutdown().await;
            }
            if let Some(storage) = self.service.parts.storage.get() {
                storage.clone().shutdown().await;
            }
        })
    }
}

/// Opens the audit trail, unless the profile that the node last knew of forbids its settings.
fn open_audit(config: &Config, node: NodeId, peers: &PeerCheck) -> Result<Arc<Audit>, Error> {
    crate::compliance::check(config, peers.security().profile).map_err(failed)?;
    let signer = (config.security.certificate.clone(), config.security.private_key.clone());
    config.audit.connector((&signer.0, &signer.1)).map_err(failed)?;
    Audit::open(&config.node.data, node, config.audit.spool_bytes, signer).map(Arc::new).map_err(failed)
}

/// Has a check of peers record whom it refuses.
fn recording(allowed: Allowed, audit: Arc<Audit>) -> Allowed {
    Arc::new(move |peer, certificate| {
        allowed(peer, certificate).inspect_err(|failure| {
            let error = &failure.text;
            let actor = &match certificate.and_then(|it| it.operator.as_deref()) {
                name if peer.roles.contains(&Role::Admin) => {
                    format!("operator/{}", name.unwrap_or(access::FIRST_OPERATOR))
                }
                Some(grant) => format!("grant/{grant}"),
                None => format!("node/{}", peer.node.0),
            };
            let entry =
                Entry { time_ms: crate::clock::wall_clock_ms(), actor, action: "Connect", error, ..Entry::default() };
            audit.record_refusal(entry, None, peer.node);
        })
    })
}

/// Signs and exports the audit trail. Restarts the node if it learns of a profile that forbids its settings: the next
/// start is refused, with the reasons.
async fn keep_trail(keeper: Keeper, config: Config, parts: Arc<Parts>, mut stop: watch::Receiver<bool>) {
    let sender = Syslog::start(&keeper, &config.audit, &config.node.name);
    let watching = async {
        let mut known = None;
        loop {
            let profile = keeper.client.map().security().profile;
            // Meanwhile the profile reaches the file `denied`.
            tokio::time::sleep(COUNT_EVERY).await;
            if std::mem::replace(&mut known, profile) != profile
                && let Err(text) = crate::compliance::check(&config, profile)
            {
                tracing::error!("{text}");
                parts.restart.notify_one();
            }
        }
    };
    tokio::select! {
        () = keeper.run() => {}
        () = watching => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
    // In an orderly stop, the sender goes on until it has the last records.
    if let Some(sender) = sender.filter(|_| !*stop.borrow()) {
        sender.abort();
    }
}

fn open_link(
    network: &Network,
    credentials: &Arc<Credentials>,
    config: &Config,
    peers: &PeerCheck,
    voters: &Voters,
    service: &NodeService,
    measures: &Measures,
) -> (Arc<dyn Link>, Option<Arc<TlsLink>>) {
    let identity = credentials.identity();
    match network {
        Network::Tls => {
            let known = voters.bootstrap(&config.cluster.meta);
            let places = known.iter().chain(&config.cluster.meta);
            let link = wire_link(credentials.clone(), config.advertised(), places);
            let link = Arc::new(link.with_sealed_once(config.transport.sealed_once));
            link.set_allowed(peers.allowed());
            measures.add_wire(("caller", link.meter()));
            (link.clone(), Some(link))
        }
        Network::Local(network) => {
            network.attach(identity.clone(), Arc::new(service.clone()));
            (Arc::new(network.link(identity.clone())), None)
        }
    }
}

/// Asks the registered address whether the node runs there. Returns false at once if it does not; else true when this copy stops.
async fn is_copy(
    client: &Client,
    own_address: Option<&str>,
    parts: &Parts,
    close_socket: Option<impl FnOnce()>,
    mut stop: watch::Receiver<bool>,
) -> bool {
    let registered = client.map().node(client.config().node).map(|node| node.address.clone());
    if let Some(registered) = registered.filter(|registered| Some(registered.as_str()) != own_address) {
        parts.twins.look_at(&registered).await;
    }
    if !parts.twins.is_copy() {
        return false;
    }
    // Peers remember earlier addresses of a voter, and would stay connected to this one.
    close_socket.into_iter().for_each(|close| close());
    if let Some(meta) = parts.meta.get() {
        meta.clone().shutdown().await;
    }
    crate::stopping::unless_stopped(&mut stop, parts.twins.keep_telling()).await;
    true
}

/// Announces where the node is reached, where its configuration says that.
async fn announce(
    client: Client,
    node: NodeId,
    address: Option<String>,
    parts: Arc<Parts>,
    stop: watch::Receiver<bool>,
) {
    if let Some(address) = address {
        Announcer { client, node, address, parts }.run(stop).await;
    }
}

/// Writes down each feature level that the cluster reaches, so that no older program starts on this node's data.
async fn keep_level(client: Client, memory: Arc<Memory>, mut stop: watch::Receiver<bool>) {
    while memory.level() < FEATURE_LEVEL {
        let is_last = tokio::time::timeout(RETRY_AFTER, stop.wait_for(|stop| *stop)).await.is_ok();
        let (level, memory) = (client.map().feature_level, memory.clone());
        if level >= Feature::ManagedUpgrades.level()
            && level > memory.level()
            && let Ok(Err(error)) = tokio::task::spawn_blocking(move || memory.remember_level(level)).await
        {
            tracing::warn!(%error, "the feature level is not written down yet");
        }
        if is_last {
            return;
        }
    }
}

/// Connects to the cluster, however long it takes to come up; nothing where the node stops first.
async fn connect(
    mut config: ClientConfig,
    link: Arc<dyn Link>,
    measures: &Measures,
    mut stop: watch::Receiver<bool>,
) -> Option<Client> {
    config.connect_timeout = CONNECT_TIME_MAX;
    loop {
        let attempt = Client::connect(config.clone(), link.clone());
        tokio::select! {
            result = attempt => match result {
                Ok(client) => {
                    measures.set_outage(None);
                    return Some(client);
                }
                Err(failure) => {
                    tracing::warn!(%failure, "the cluster does not answer yet");
                    measures.set_outage(Some(failure));
                }
            },
            _ = stop.wait_for(|stop| *stop) => return None,
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}
