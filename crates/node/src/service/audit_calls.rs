//! Answers calls about the audit trail: records, segments, checkpoints, and what a console reports.

use super::operators::Sender;
use super::{Parts, header_only, started};
use crate::audit::keeper::Keeper;
use plinth_audit::{Entry, Outcome};
use plinth_protocol::audit::{AuditCall, AuditReply, AuditRequest, ConsoleEvent};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, Role};
use plinth_state::access::roles;
use plinth_transport::{Request, Response};

/// Events in one report of a console.
const EVENTS_MAX: usize = 256;

impl Parts {
    pub(super) async fn serve_audit(&self, request: Request) -> Result<Response, Failure> {
        let (call, sender, roles) = (AuditCall::decode(&request.header)?, Sender::of(&request)?, &request.caller.roles);
        match call.request {
            _ if roles.contains(&Role::Admin) => {
                self.check_role(&sender, roles::of_audit(&call.request), "ReadTrail")?
            }
            AuditRequest::Records(_) => {}
            AuditRequest::Segments(_) | AuditRequest::Read(_) | AuditRequest::Sign(_)
                if roles.contains(&Role::Meta) => {}
            _ => return Err(Failure::new(FailureKind::Denied, "only an operator may ask that of the audit trail")),
        }
        let (audit, no_map) = (started(&self.audit, "audit")?, || {
            Failure::new(FailureKind::Unavailable, "the node does not know the cluster's map yet")
        });
        let client = || self.peers.get().and_then(|peers| peers.client()).or(self.gateway.get()).ok_or_else(no_map);
        if let AuditRequest::Report(events) = &call.request {
            return self.record_console(&sender, events).await.map(|()| header_only(&AuditReply::Done));
        }
        if roles.contains(&Role::Admin) && self.meta.get().is_some_and(|meta| meta.node() != call.node) {
            let reply = client()?.call_audit(call.node, &call).await?;
            return Ok(Response { header: reply.header, payload: vec![reply.payload] });
        }
        let reply = match call.request {
            AuditRequest::Records(after) => {
                audit.spool.flush().await;
                AuditReply::Records(audit.read(after).await?)
            }
            AuditRequest::Segments(after) => {
                AuditReply::Segments(started(&self.gateway, "gateway")?.segments(&after).await?)
            }
            AuditRequest::Read((segment, offset)) => {
                let payload = started(&self.gateway, "gateway")?.read_segment(&segment, offset).await?;
                return Ok(Response { header: AuditReply::Done.to_bytes(), payload });
            }
            AuditRequest::Sign(closes) => {
                audit.spool.flush().await;
                Keeper { audit: audit.clone(), client: client()?.clone(), meta: self.meta.get().cloned() }
                    .sign(closes, true)
                    .await?;
                AuditReply::Done
            }
            AuditRequest::NoteExport(words) => {
                // A full spool has a reserve, and must not keep an auditor from the evidence.
                if !audit.spool.add_durably(&sender.entry("ExportTrail", &words)).await {
                    return Err(Failure::new(FailureKind::Full, "the export can't be recorded: plinth explain A902"));
                }
                AuditReply::Done
            }
            AuditRequest::NoteSearch(words) => {
                // Searches are many, and must not use up the reserve of the commands that repair.
                if !audit.spool.has_room() || !audit.spool.add_durably(&sender.entry("SearchTrail", &words)).await {
                    return Err(Failure::new(FailureKind::Full, "the search can't be recorded: plinth explain A902"));
                }
                AuditReply::Done
            }
            AuditRequest::Report(_) => AuditReply::Done,
        };
        Ok(header_only(&reply))
    }

    async fn record_console(&self, sender: &Sender, events: &[ConsoleEvent]) -> Result<(), Failure> {
        let audit = started(&self.audit, "audit")?;
        if events.len() > EVENTS_MAX || !audit.spool.has_room() {
            return Err(Failure::new(FailureKind::Full, "this node's audit spool does not take these records"));
        }
        for (at, event) in events.iter().enumerate() {
            let (own, actor) = (sender.entry(&event.action, &event.detail), &format!("operator/{}", event.person));
            let outcome = if event.refusal.is_empty() { Outcome::Done } else { Outcome::Denied };
            // A console can neither pass its words off as the cluster's own, nor date them ahead.
            let (action, via) = (&format!("Console:{}", event.action), own.actor.trim_start_matches("operator/"));
            let (time_ms, address) = (event.at_ms.min(own.time_ms), &event.address);
            let entry = Entry { time_ms, actor, via, address, action, outcome, error: &event.refusal, ..own };
            if at + 1 < events.len() { audit.spool.add(&entry) } else { audit.record_first(&entry).await? }
        }
        Ok(())
    }
}
