//! Operators' calls: names their author by the certificate, checks the author's role, and records acts on this node.

use super::Parts;
use crate::clock::wall_clock_ms;
use plinth_audit::{Entry, Outcome};
use plinth_meta::MetaNode;
use plinth_protocol::access::{AccessCommand, ActorDetails, Behalf, FIRST_OPERATOR, OperatorRole, PERSON_BYTES_MAX};
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::cluster::authorities::RootRow;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::Actor;
use plinth_protocol::iam::secrets::{VERSION_IN_TRANSIT, split_version};
use plinth_protocol::keys::erasure::StartErasure;
use plinth_protocol::meta::*;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureCause, FailureKind, Role};
use plinth_state::access::roles::{self, Permitted};
use plinth_transport::{Fingerprint, Request, Response};

/// The sender of a call, as records name it.
pub(super) struct Sender {
    pub actor: Actor,
    name: String,
    via: String,
}

impl Sender {
    /// Names the sender by its certificate. An operator's payload may add a console's user, and a reason.
    pub fn of(request: &Request) -> Result<Sender, Failure> {
        let is_operator = request.caller.roles.contains(&Role::Admin);
        let behalf = if is_operator && !request.payload.is_empty() {
            Behalf::decode(&request.payload)?
        } else {
            Behalf::default()
        };
        let is_bad =
            |text: &Option<String>, bytes_max| text.as_ref().is_some_and(|it| it.is_empty() || it.len() > bytes_max);
        if is_bad(&behalf.person, PERSON_BYTES_MAX) || is_bad(&behalf.reason, JOB_TEXT_BYTES_MAX) {
            return Err(Failure::new(
                FailureKind::Invalid,
                format!("a reason has 1 to {JOB_TEXT_BYTES_MAX} bytes, and a name 1 to {PERSON_BYTES_MAX}"),
            ));
        }
        let named = request.certificate.as_ref().and_then(|it| it.operator.clone());
        let certified = named.or_else(|| is_operator.then(|| FIRST_OPERATOR.into()));
        let details = ActorDetails { certified, behalf, is_operator, ..ActorDetails::default() };
        let (source, node) = (request.source.map(|it| it.to_string()), Some(request.caller.node));
        let actor = Actor { principal: None, source, node, details: None };
        let (name, via) = plinth_state::audit::name_actor(&actor, &details);
        Ok(Sender { actor: Actor { details: Some(Box::new(details)), ..actor }, name, via })
    }

    fn details(&self) -> &ActorDetails {
        self.actor.details.as_deref().expect("a sender has details")
    }

    fn author(&self) -> String {
        self.details().author().unwrap_or_default()
    }

    /// Returns the record of one of its acts.
    pub fn entry<'a>(&'a self, action: &'a str, detail: &'a str) -> Entry<'a> {
        let (address, reason) = (self.actor.source.as_deref(), self.details().behalf.reason.as_deref());
        let (address, reason) = (address.unwrap_or_default(), reason.unwrap_or_default());
        Entry {
            time_ms: wall_clock_ms(),
            actor: &self.name,
            via: &self.via,
            address,
            action,
            detail,
            reason,
            ..Entry::default()
        }
    }

    /// Has a text of the form `LEAD AUTHOR: WORDS` name the true author.
    fn sign(&self, lead: &str, text: &mut String) {
        let start = format!("{lead}{}", self.author());
        if *text != start && !text.starts_with(&format!("{start}: ")) {
            *text = format!("{start}: {text}");
            text.truncate(text.floor_char_boundary(JOB_TEXT_BYTES_MAX));
        }
    }

    /// Overwrites the author that the client has put into a command.
    fn sign_command(&self, command: &mut Command) {
        let by = match command {
            Command::Job(JobCommand::CreateJob(it)) => &mut it.by,
            Command::Job(JobCommand::ControlJob(it)) => &mut it.by,
            Command::Key(KeyCommand::StartShred(it)) => &mut it.by,
            Command::Key(KeyCommand::CancelShred(it)) => &mut it.by,
            Command::Key(KeyCommand::PlaceVeto(it)) => &mut it.placed.by,
            Command::Cluster(ClusterCommand::Cordon(Cordon { reason: Some(text), .. })) => {
                return self.sign("by ", text);
            }
            Command::Cluster(ClusterCommand::Restrict(Restrict { cordon: Some(text), .. })) => {
                return self.sign("by ", text);
            }
            _ => return,
        };
        *by = self.author();
    }
}

/// Returns the name of the variant that a value has, such as `Drain`.
fn variant(debug: &str) -> &str {
    debug.split(|one: char| !one.is_ascii_alphanumeric()).next().unwrap_or_default()
}

fn starting() -> Failure {
    Failure::new(FailureKind::Unavailable, "the node does not know the cluster's map yet")
}

impl Parts {
    /// Fails unless an operator's role is permitted, and records the refusal.
    pub(super) fn check_role(&self, sender: &Sender, permitted: Permitted, action: &str) -> Result<(), Failure> {
        let (Some(peers), details) = (self.peers.get(), sender.details()) else { return Ok(()) };
        let security = peers.security();
        let now_ms = peers.client().map_or_else(wall_clock_ms, |client| client.now().millis());
        let checked = roles::check(&security, details, permitted, now_ms);
        if let Some(audit) = self.audit.get() {
            let holder = details.certified.as_deref().and_then(|name| security.operator(name));
            if holder.is_some_and(|row| row.role == OperatorRole::Emergency) {
                audit.record_emergency(sender.entry("", action));
            }
            // With a full spool, a flood of refusals must not use up the reserve of the commands that repair.
            if let Some(error) = checked.as_ref().err().filter(|_| audit.spool.has_room()) {
                audit.spool.add(&Entry { outcome: Outcome::Denied, error, ..sender.entry(action, "") });
            }
        }
        checked.map_err(|why| Failure::denied(FailureCause::OperatorRefused, why))
    }

    /// Checks and completes a request to the metadata from an operator or a grant.
    pub(super) async fn vouch(&self, asked: &mut MetaRequest, request: &Request) -> Result<(), Failure> {
        let sender = Sender::of(request)?;
        let details = sender.details();
        if details.is_operator {
            // The text of a command may hold a secret, so only its name is taken.
            let text = zeroize::Zeroizing::new(match &*asked {
                MetaRequest::Mutate(mutation) => format!("{:?}", mutation.command),
                MetaRequest::Query(query) => format!("Query({:?}", query.query),
            });
            let (family, inner) = text.split_once('(').unwrap_or_default();
            let action = if family == "Query" { format!("Read{}", variant(inner)) } else { variant(inner).into() };
            self.check_role(&sender, roles::of_meta(asked), &action)?;
        }
        let MetaRequest::Mutate(mutation) = asked else { return Ok(()) };
        if needs_own_certificate(&mutation.command) && details.behalf.person.is_some() {
            return Err(Failure::new(FailureKind::Denied, "a console changes no operator and approves nothing"));
        }
        if details.is_operator && self.touches_archive(&mutation.command).await? {
            let error = "the bucket and the account _audit are the audit trail's own";
            self.audit.get().inspect(|it| {
                it.spool.add(&Entry { outcome: Outcome::Denied, error, ..sender.entry("ChangeTrail", "") })
            });
            return Err(Failure::new(FailureKind::Denied, error));
        }
        if request.certificate.is_some() && details.is_operator {
            sender.sign_command(&mut mutation.command);
        }
        // A node can lead before its own client is connected. It must not store a secret as it was handed over.
        if let Command::Iam(command) = &mut mutation.command
            && command.secrets_mut().iter().any(|secret| split_version(secret).0 == VERSION_IN_TRANSIT)
        {
            self.peers.get().and_then(|it| it.client()).ok_or_else(starting)?.wrap_handed_secrets(command).await?;
        }
        if let Command::Bucket(command) = &mutation.command
            && details.is_operator
        {
            self.check_rules(command).await?;
        }
        // The second person sees these counts, so the first one does not supply them.
        if let Command::Erasure(ErasureCommand::StartErasure(start)) = &mut mutation.command {
            self.count_matches(start).await?;
        }
        // The founding CA stays trusted for a while, and no approver sees it: so the client does not name it.
        if let Command::Access(AccessCommand::BeginRotation(begin)) = &mut mutation.command {
            let own = super::started(&self.admission, "admission")?.own_certificate().await?;
            let root = RootRow { certificate: own.root().to_vec().into(), fingerprint: Fingerprint::of(own.root()).0 };
            begin.founding = own.is_of_founding_authority().then_some(root);
        }
        mutation.actor = Some(sender.actor);
        Ok(())
    }

    async fn count_matches(&self, start: &mut StartErasure) -> Result<(), Failure> {
        start.found.clear();
        start.tables.clear();
        start.check()?;
        let client = self.peers.get().and_then(|it| it.client());
        if let Some(client) = client.filter(|it| it.map().has(Feature::CountedErasures)) {
            start.found =
                futures_util::future::try_join_all(start.selectors.iter().map(|it| client.matches(&start.buckets, it)))
                    .await?;
        }
        if let Some(client) = client.filter(|it| it.map().has(Feature::TableChecks)) {
            for bucket in client.all_buckets(None).filter(|row| start.buckets.contains(&row.bucket)).await? {
                let folders = client.tables_around(bucket.bucket, &start.selectors).await?;
                start.tables.extend(folders.iter().map(|folder| format!("{}/{folder}", bucket.name)));
            }
        }
        Ok(start.check()?)
    }

    /// Under roles, fails unless the system group has a command's rules for its bucket. An operator only carries them to the shards:
    /// rules of its own could expire or replicate every object.
    async fn check_rules(&self, command: &BucketCommand) -> Result<(), Failure> {
        let (bucket, rules) = match command {
            BucketCommand::LearnRules(it) => (it.bucket, &it.rules),
            BucketCommand::OpenWithRules(it) => (it.change.bucket, &it.rules),
            BucketCommand::OpenAttempt(it) => (it.bucket, &BucketRules::default()),
            _ => return Ok(()),
        };
        let Some(peers) = self.peers.get().filter(|peers| peers.security().has_roles) else { return Ok(()) };
        let client = peers.client().ok_or_else(starting)?;
        let mut query = BucketsQuery { prefix: String::new(), after: None, limit: LIST_ENTRIES_MAX, account: None };
        loop {
            let page = client.buckets(query.clone()).await?;
            match page.buckets.iter().find(|row| row.bucket == bucket) {
                Some(row) if row.rules() == rules => return Ok(()),
                None if page.more => query.after = page.buckets.last().map(|row| row.name.clone()),
                _ => return Err(Failure::new(FailureKind::Conflict, "the bucket has other rules, or is gone")),
            }
        }
    }

    /// Returns whether a command names the bucket of the audit trail or its owner. A quota, a recovery or a shred
    /// would stop or hide the archive.
    async fn touches_archive(&self, command: &Command) -> Result<bool, Failure> {
        let account = match command {
            Command::Iam(IamCommand::ChangeDirectory(change)) => &change.account,
            Command::Iam(IamCommand::CreateAccessKey(key)) => &key.account,
            Command::Key(KeyCommand::StartShred(shred)) => &shred.account,
            Command::Bucket(_)
            | Command::Erasure(_)
            | Command::Job(JobCommand::CreateJob(_) | JobCommand::RecoverKeys(_)) => "",
            _ => return Ok(false),
        };
        let Some(peers) = self.peers.get().filter(|_| self.audit.get().is_some()) else { return Ok(false) };
        let client = peers.client().ok_or_else(starting)?;
        let query = BucketsQuery { prefix: AUDIT_BUCKET.into(), after: None, limit: 1, account: None };
        // A job has its bucket inside an opaque cursor. An id is drawn, so its bytes stand nowhere by chance.
        let id = client.buckets(query).await?.buckets.first().map(|row| row.bucket.to_wire());
        Ok(account == AUDIT_BUCKET || id.is_some_and(|id| command.to_wire().windows(id.len()).any(|bytes| bytes == id)))
    }

    /// Records that a KEK is lent. An operator or a grant gets it only once the record is durable.
    pub(super) async fn record_lending(&self, request: &Request, what: String) -> Result<(), Failure> {
        let (Some(audit), sender) = (self.audit.get(), Sender::of(request)?) else { return Ok(()) };
        let entry = Entry { outcome: Outcome::Begun, ..sender.entry("LendKek", &what) };
        if sender.details().certified.is_some() {
            return audit.record_first(&entry).await;
        }
        audit.spool.add(&entry);
        Ok(())
    }

    /// Serves a request to this node. One that changes something has a record before, and one after.
    pub(super) async fn serve_admin(&self, request: Request) -> Result<Response, Failure> {
        let (mut asked, sender) = (AdminRequest::decode(&request.header)?, Sender::of(&request)?);
        if !sender.details().is_operator {
            return self.operate(asked, &sender.actor, request.deadline).await;
        }
        match &mut asked {
            _ if request.certificate.is_none() => {}
            AdminRequest::MakePlan(it) => it.by = sender.author(),
            AdminRequest::ApplyPlan(it) => it.by = sender.author(),
            AdminRequest::NoteCommand(text) => sender.sign("", text),
            _ => {}
        }
        let ((permitted, changes), (action, detail)) =
            (roles::of_request(&asked), plinth_state::audit::requests::describe(&asked));
        let (action, detail) = (&*action, &*detail);
        self.check_role(&sender, permitted, action)?;
        let work = MetaNode::for_operator(sender.actor.clone(), self.operate(asked, &sender.actor, request.deadline));
        // The simulator's nodes have no spool.
        let Some(audit) = self.audit.get().filter(|_| changes) else { return work.await };
        let recorded = audit.record_first(&Entry { outcome: Outcome::Begun, ..sender.entry(action, detail) }).await;
        recorded.or_else(|failure| if roles::is_of_operations(permitted) { Ok(()) } else { Err(failure) })?;
        let done = work.await;
        let (outcome, error) = match &done {
            Ok(_) => (Outcome::Done, ""),
            Err(failure) if failure.kind == FailureKind::Denied => (Outcome::Denied, &*failure.text),
            Err(failure) if failure.kind == FailureKind::Unknown => (Outcome::Unknown, &*failure.text),
            Err(failure) => (Outcome::Failed, &*failure.text),
        };
        audit.spool.add(&Entry { outcome, error, ..sender.entry(action, detail) });
        done
    }
}

/// Returns whether no console may send a command. A console can name any person, and so could be both persons of an
/// approval. A rejection grants nothing.
fn needs_own_certificate(command: &Command) -> bool {
    matches!(command, Command::Access(it) if !matches!(it, AccessCommand::Reject(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_console_rejects_proposals_and_approves_none() {
        let commands =
            [AccessCommand::Reject(1), AccessCommand::Approve(1), AccessCommand::RevokeOperator("an".into())];
        assert_eq!(commands.map(|it| needs_own_certificate(&it.into())), [false, true, true]);
    }
}
