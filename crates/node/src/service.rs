//! A node's request dispatcher: checks the caller's rights, and passes each method to the component that implements it.

mod audit_calls;
mod disk_reports;
#[cfg(test)]
pub mod fake;
mod inspection;
mod key_leases;
mod old_copies;
mod operators;
mod repair;
#[cfg(test)]
mod tests;
pub mod trespass;

use crate::certificates::membership::Admission;
use crate::certificates::peers::PeerCheck;
use bytes::Bytes;
use disk_reports::DiskReports;
use plinth_audit::Entry;
use plinth_iam::secret::WrappingKey;
use plinth_keys::kms::KmsHealth;
use plinth_keys::requests;
use plinth_keys::requests::Certified;
use plinth_keys::service::KeyService;
use plinth_meta::MetaNode;
use plinth_protocol::backup::archive::Location;
use plinth_protocol::cluster::map::FEATURE_LEVEL;
use plinth_protocol::frame::FRAME_BYTES;
use plinth_protocol::iam::Actor;
use plinth_protocol::meta::{AdminReply, AdminRequest, GroupQuery, MetaRequest, NodeReport, Query, Reply};
use plinth_protocol::repair::RepairRequest;
use plinth_protocol::storage::{StorageAction, StorageRequest};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Epoch, Failure, FailureKind, Method, NodeId};
use plinth_storage::StorageNode;
use plinth_transport::trace::{self, Side, Span};
use plinth_transport::{BoxFuture, Request, Response, Service};
use repair::RepairService;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use tokio::time::Instant;

/// Answers operators' requests that concern the process rather than the cluster.
pub trait ProcessControl: Send + Sync + 'static {
    /// Stops or starts a node of a demo, or opens, describes or wipes a disk. Fails with `Invalid` where the request
    /// is not for the process.
    fn control(&self, request: AdminRequest) -> BoxFuture<'static, Result<AdminReply, Failure>>;
}

/// A node's parts, each there once it has started.
#[derive(Default)]
pub struct Parts {
    /// The meta role.
    pub meta: OnceLock<MetaNode>,
    /// The KMS of the meta role.
    pub keys: OnceLock<KeyService>,
    /// Version 0 of the KEK of the secrets, on a metadata node that has it.
    pub wrapping_key: OnceLock<WrappingKey>,
    /// How the calls to the KMS have ended.
    pub kms_health: Arc<KmsHealth>,
    /// What its probes have found.
    pub(crate) kms_probe: plinth_keys::kms::probe::KmsProbe,
    /// Where the cluster stands, by the settings of a metadata node.
    pub location: OnceLock<Location>,
    /// The storage role.
    pub storage: OnceLock<StorageNode>,
    /// Admission of nodes that join, renewal of certificates.
    pub admission: OnceLock<Admission>,
    /// How far the node has followed the cluster's CAs.
    pub trust: OnceLock<tokio::sync::watch::Receiver<plinth_protocol::cluster::authorities::NodeTrust>>,
    /// Who may speak with the node.
    pub peers: OnceLock<PeerCheck>,
    /// Its audit trail.
    pub audit: OnceLock<Arc<crate::audit::Audit>>,
    /// The client of the gateway role, which reaches objects.
    pub gateway: OnceLock<plinth_client::Client>,
    /// The process around the node.
    pub control: OnceLock<Arc<dyn ProcessControl>>,
    /// What the node says of itself.
    pub own: OnceLock<Weak<dyn SelfReport>>,
    /// Whether the node has said that it stops: it answers no ping any more, so that nobody takes it for up again.
    pub leaving: AtomicBool,
    /// Where the registry has the node, where that is another process under the same certificate.
    pub elsewhere: Mutex<Option<String>>,
    /// What it knows of copies of itself.
    pub twins: crate::cluster::twins::Twins,
    /// The configuration that the node runs with.
    pub config: OnceLock<crate::config::Config>,
    /// Its metrics.
    pub registry: OnceLock<WeakRegistry>,
    /// How its process was started, if it has one of its own.
    pub launch: OnceLock<crate::program::Launch>,
    /// Tells the process of a request to restart.
    pub restart: tokio::sync::Notify,
    disk_reports: DiskReports,
    repair: RepairService,
    old_copies: old_copies::OldCopyGuard,
    key_leases: plinth_keys::pending_leases::PendingLeases,
}

/// A node's metrics. They refer to its parts, which therefore must not keep them alive.
pub type WeakRegistry = Weak<prometheus::Registry>;

/// Says what a node knows of itself and of the cluster.
pub trait SelfReport: Send + Sync + 'static {
    /// Makes the report, at once and from memory; with the cluster map where that is newer than `known`.
    fn report(&self, known: Epoch) -> NodeReport;
}

/// The service of one node.
#[derive(Clone, Default)]
pub struct NodeService {
    /// The node's parts.
    pub parts: Arc<Parts>,
}

impl Service for NodeService {
    fn serve(&self, request: Request) -> BoxFuture<'static, Result<Response, Failure>> {
        let parts = self.parts.clone();
        let span = trace::current().map(|parent| Span::begin(parent, Side::Callee, name_of(&request)));
        let work = Box::pin(async move {
            let (method, caller, source) = (request.method, request.caller.node, request.source);
            let is_operator = request.caller.roles.contains(&plinth_protocol::Role::Admin);
            let done = parts.dispatch(request).await;
            if let Some(audit) = parts.audit.get().filter(|_| !is_operator) {
                let refusal = done.as_ref().err().filter(|failure| failure.kind == FailureKind::Denied);
                if refusal.is_some() || (method == Method::Join && done.is_ok()) {
                    record_call(audit, method, (caller, source), refusal);
                }
            }
            done
        });
        match span {
            Some(span) => Box::pin(span.run(work)),
            None => work,
        }
    }

    fn reply_bytes(&self, method: Method, header: &[u8]) -> usize {
        let of_disk = |request: StorageRequest| match request.action {
            StorageAction::Read(read) => usize::from(read.count) * FRAME_BYTES,
            _ => 0,
        };
        match method {
            Method::Storage => StorageRequest::decode(header).map_or(0, of_disk),
            Method::Repair => match RepairRequest::decode(header) {
                Ok(RepairRequest::WithToken(asked)) => of_disk(asked.request),
                _ => 0,
            },
            _ => 0,
        }
    }
}

impl Parts {
    async fn certify_destruction(&self, of: Certified, deadline: Instant) -> Result<AdminReply, Failure> {
        Box::pin(started(&self.admission, "admission")?.certify_destruction(of, deadline)).await.map(AdminReply::Signed)
    }

    /// Returns the cluster's place, and the places that both its settings and all labels allow.
    async fn locate(&self, meta: &MetaNode, deadline: Instant) -> Result<Reply, Failure> {
        let query = GroupQuery { group: plinth_protocol::GROUP_SYSTEM, query: Query::Location, seen: None };
        let mut location = self.location.get().cloned().unwrap_or_default();
        if let Reply::Location(of_labels) = meta.handle_meta(MetaRequest::Query(query), deadline).await?
            && of_labels.is_restricted
        {
            location.narrow(&of_labels.allowed_places);
        }
        Ok(Reply::Location(location))
    }

    /// Returns what the node's scrubs have found.
    pub fn scrubs(&self) -> plinth_diagnostics::repair::scrub::Scrubs {
        plinth_diagnostics::repair::scrub::collect(self.storage.get(), self.meta.get())
    }

    fn answer_ping(&self, request: &Request) -> Result<Response, Failure> {
        if self.leaving.load(Ordering::Acquire) {
            return Err(Failure::new(FailureKind::Unavailable, "the node is stopping"));
        }
        self.twins.handle_ping(request.caller.node, &request.header)?;
        Ok(header_only(&FEATURE_LEVEL))
    }

    async fn dispatch(&self, request: Request) -> Result<Response, Failure> {
        match request.method {
            Method::Ping => self.answer_ping(&request),
            Method::Meta => {
                let meta = started(&self.meta, "metadata")?;
                let mut asked = MetaRequest::decode(&request.header)?;
                plinth_meta::check_caller(&asked, request.caller.node, &request.caller.roles)?;
                plinth_meta::record_actor(&mut asked, request.caller.node, &request.caller.roles, request.source);
                if crate::certificates::peers::is_outside(&request.caller.roles) {
                    Box::pin(self.vouch(&mut asked, &request)).await?;
                }
                if let MetaRequest::Query(GroupQuery { query: Query::Kek(query), .. }) = asked {
                    Box::pin(self.record_lending(&request, plinth_state::audit::requests::kek(&query))).await?;
                    if request.caller.roles.contains(&plinth_protocol::Role::Admin) {
                        let (operator, version) = (request.caller.node, query.version);
                        tracing::info!(event = "kek_lent", %operator, version, "an operator asks for the KEK of the secrets");
                    }
                    return Ok(header_only(&Box::pin(self.lend(query, request.deadline)).await?));
                }
                if let MetaRequest::Query(GroupQuery { query: Query::SealedKek(query), .. }) = asked {
                    Box::pin(self.record_lending(&request, plinth_state::audit::requests::kek(&query))).await?;
                    let sealed = self.lend_sealed(request.caller.node, query, request.deadline);
                    return Ok(header_only(&Box::pin(sealed).await?));
                }
                if let MetaRequest::Query(GroupQuery { query: Query::Location, .. }) = asked {
                    return Ok(header_only(&Box::pin(self.locate(meta, request.deadline)).await?));
                }
                let _turn = self.disk_reports.check(meta, &asked, request.caller.node, request.deadline).await?;
                let header = meta.handle_meta_encoded(asked, request.deadline).await?;
                Ok(Response { header, payload: Vec::new() })
            }
            Method::Raft => {
                let meta = started(&self.meta, "metadata")?;
                meta.handle_raft(request.caller.node, request.header, request.payload).await
            }
            Method::Storage => {
                let header = StorageRequest::decode(&request.header)?;
                header.check_caller(request.caller.node, &request.caller.roles)?;
                let peers = started(&self.peers, "storage")?;
                peers.check_data(&request.caller, request.certificate.as_deref(), request.deadline).await?;
                let storage = started(&self.storage, "storage")?;
                let (reply, payload) = match self.old_copies.admit(&header)? {
                    None => storage.handle(header, request.payload, request.deadline).await?,
                    Some(copies) => Box::pin(copies.delete(storage, peers.client(), header, request.deadline)).await?,
                };
                Ok(Response { header: reply.to_bytes(), payload })
            }
            Method::Admin => Box::pin(self.serve_admin(request)).await,
            Method::Audit => Box::pin(self.serve_audit(request)).await,
            Method::Repair => {
                let (peers, storage) = (started(&self.peers, "storage")?, started(&self.storage, "storage")?);
                peers.check_data(&request.caller, request.certificate.as_deref(), request.deadline).await?;
                let client = peers.client().expect("a peer is checked by the client's map");
                // Boxed, so that the futures of all other requests stay small.
                Box::pin(self.repair.serve(client, storage, request)).await
            }
            Method::Join => {
                let admission = started(&self.admission, "admission")?;
                Ok(header_only(&admission.admit(&request.header, request.deadline).await?))
            }
            Method::Certify => {
                let admission = started(&self.admission, "admission")?;
                let Request { caller, certificate, header, deadline, .. } = request;
                Ok(header_only(&admission.renew(&caller, certificate.as_deref(), &header, deadline).await?))
            }
        }
    }

    async fn operate(&self, request: AdminRequest, asker: &Actor, deadline: Instant) -> Result<Response, Failure> {
        let reply = match request {
            AdminRequest::CertifyOperator(request) => {
                let admission = started(&self.admission, "admission")?;
                AdminReply::Certificate(admission.certify_operator(&request, asker, deadline).await?)
            }
            AdminRequest::Inspect(question) => return Box::pin(self.inspect(question)).await,
            AdminRequest::NoteCommand(command) => {
                Self::note_command(&command);
                AdminReply::Done(String::new())
            }
            AdminRequest::Restart => AdminReply::Done(Box::pin(self.restart()).await?),
            AdminRequest::ProbeKms => {
                let (keys, meta) = (started(&self.keys, "KMS")?, started(&self.meta, "metadata")?);
                let client = self.peers.get().and_then(|peers| peers.client());
                AdminReply::Kms(Box::pin(self.kms_probe.run(keys, meta, client)).await)
            }
            AdminRequest::AddKekVersion(scope) => {
                let (keys, meta) = (started(&self.keys, "KMS")?, started(&self.meta, "metadata")?);
                AdminReply::KekVersion(Box::pin(requests::add_version(keys, meta, scope, deadline)).await?)
            }
            AdminRequest::CertifyShred(job) => self.certify_destruction(Certified::Shred(job), deadline).await?,
            AdminRequest::CertifyErasure(id) => self.certify_destruction(Certified::Erasure(id), deadline).await?,
            AdminRequest::RequestSigner => {
                AdminReply::Done(Box::pin(started(&self.admission, "admission")?.request_signer(deadline)).await?)
            }
            AdminRequest::ShowTrust => AdminReply::Trust(started(&self.trust, "certificate")?.borrow().clone()),
            AdminRequest::RewrapSecrets => AdminReply::Rewrapped(Box::pin(self.secret_keys()?.rewrap(deadline)).await?),
            AdminRequest::Scrub => AdminReply::Scrub(self.scrubs().into_values().collect()),
            AdminRequest::ScrubOfDemo
            | AdminRequest::Corrupt(_)
            | AdminRequest::StopNode(_)
            | AdminRequest::StartNode(_)
            | AdminRequest::AddDisk(_)
            | AdminRequest::AddDiskFolder(_)
            | AdminRequest::DescribeDisk(_)
            | AdminRequest::LocateDisk(_)
            | AdminRequest::WipeDisk(_) => match self.control.get() {
                Some(control) => control.control(request).await?,
                None => return Err(Failure::new(FailureKind::Invalid, "this node's process does not take that order")),
            },
            AdminRequest::Report(known) => {
                let own = self.own.get().and_then(Weak::upgrade);
                let own = own.ok_or_else(|| Failure::new(FailureKind::Unavailable, "the node is starting"))?;
                AdminReply::Report(Box::new(own.report(known)))
            }
            other => started(&self.meta, "metadata")?.handle_admin(other).await?,
        };
        Ok(header_only(&reply))
    }
}

/// Records a node's refused call, or an admission.
fn record_call(
    audit: &crate::audit::Audit,
    method: Method,
    (caller, source): (NodeId, Option<IpAddr>),
    refusal: Option<&Failure>,
) {
    let actor = &if method == Method::Join { "anonymous".into() } else { format!("node/{}", caller.0) };
    let (address, action) = (&source.map(|it| it.to_string()).unwrap_or_default(), &format!("Call{method:?}"));
    let entry = Entry { time_ms: crate::clock::wall_clock_ms(), actor, address, action, ..Entry::default() };
    match refusal {
        Some(failure) => audit.record_refusal(Entry { error: &failure.text, ..entry }, source, caller),
        None => audit.spool.add(&entry),
    }
}

/// Names the span of a request.
fn name_of(request: &Request) -> String {
    let action = || StorageRequest::decode(&request.header).map(|asked| asked.action);
    match request.method {
        Method::Meta if matches!(MetaRequest::decode(&request.header), Ok(MetaRequest::Mutate(_))) => "commit".into(),
        Method::Meta => "query".into(),
        Method::Storage if matches!(action(), Ok(StorageAction::Put(_))) => "write fragment".into(),
        Method::Storage if matches!(action(), Ok(StorageAction::Read(_))) => "read fragment".into(),
        other => format!("{other:?}").to_lowercase(),
    }
}

fn started<'a, T>(part: &'a OnceLock<T>, role: &str) -> Result<&'a T, Failure> {
    part.get()
        .ok_or_else(|| Failure::new(FailureKind::Unavailable, format!("the {role} part of this node does not serve")))
}

fn header_only(reply: &impl Wire) -> Response {
    Response { header: reply.to_bytes(), payload: Vec::<Bytes>::new() }
}
