//! Four eyes: acts that are irreversible or widen access need the approval of a second person.
//!
//! The first try of such an act is refused, and leaves a proposal that states the act in words. Once a security officer
//! has approved it, the same person may repeat an act with the same statement, once. The statement stands in for the
//! command, whose drawn tokens and secrets differ at each try. Statements are replicated state: a change needs a level.

use super::forbidden;
use crate::StateError;
use crate::audit::hex;
use crate::machine::apply::{Apply, Decided, refusal, refuse};
use crate::store::row_keys;
use crate::store::{Family, View};
use plinth_protocol::DiskId;
use plinth_protocol::access::*;
use plinth_protocol::backup::archive::{ArchiveCommand, Grant};
use plinth_protocol::cluster::map::DiskRecord;
use plinth_protocol::cluster::pools::{PoolChange, PoolId, Pools};
use plinth_protocol::iam::{DirectoryChange, Edit, Entity, KeyRow, Subject};
use plinth_protocol::meta::{
    ClusterCommand, Command, ErasureCommand, IamCommand, JoinTokenRow, KeyCommand, Outcome, RefusalKind,
};
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::stripe::Code;

/// How long after an approved grant its certificate may be made.
const CERTIFICATE_WITHIN_MS: u64 = 10 * 60_000;

/// Bytes that are kept of a statement: all proposals share one row, and one reply.
const STATEMENT_BYTES_MAX: usize = 1500;

/// Cuts a long statement. The hash of the whole takes the place of its end, so an approval still holds for one act alone.
fn bounded(statement: String) -> String {
    if statement.len() <= STATEMENT_BYTES_MAX {
        return statement;
    }
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, statement.as_bytes());
    let shown = &statement[..statement.floor_char_boundary(STATEMENT_BYTES_MAX)];
    format!("{shown}… and {} bytes more (SHA-256 {})", statement.len() - shown.len(), hex(hash.as_ref()))
}

/// Joins the statements of several acts. Their count and the short ones come first, so that a long text can't hide one from
/// the second person.
fn joined(mut all: Vec<String>) -> Option<String> {
    all.sort_by_key(String::len);
    if all.len() > 1 { Some(format!("do {} acts at once: {}", all.len(), all.join("; "))) } else { all.pop() }
}

/// Words a pairing for the second person.
fn pairing(site: &plinth_protocol::site::SiteRow, security: &Security) -> String {
    let (accounts, peer, url) = (site.accounts.join(", "), &site.peer, &site.url);
    let how = if site.is_home { "send the keys and data of" } else { "take the keys and data of" };
    let pem = site.ca_pem.as_deref().unwrap_or_default();
    let ca = hex(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, pem.as_bytes()).as_ref());
    let place = site.place.as_deref().unwrap_or("no stated place");
    let caution = match security.has_second_edition() {
        true => {
            ". That site may enforce no profile and no roles, and keep its keys in files: ask for its compliance report"
        }
        false => "",
    };
    format!(
        "pair with {peer} at {url} in {place}, under the CA file with the SHA-256 {ca}, and {how} {accounts}{caution}"
    )
}

fn token_statement(token: &JoinTokenRow, minutes: u64) -> String {
    let roles = Vec::from_iter(token.roles.iter().map(ToString::to_string)).join(",");
    let names = if token.names.is_empty() { String::new() } else { format!(", that admits {}", token.names.join(" ")) };
    format!("make a join token for {roles}, valid {minutes} minutes{names}")
}

fn certificate_statement(grant: &str) -> String {
    format!("make a certificate for the grant {grant}")
}

impl<V: View> Apply<'_, V> {
    pub(super) fn access_state(&self) -> Result<AccessState, StateError> {
        Ok(self.read(Family::Registry, row_keys::ACCESS)?.unwrap_or_default())
    }

    /// Returns what a command does, if it needs a second person.
    fn statement(&self, security: &Security, command: &Command) -> Result<Option<String>, StateError> {
        let rounded =
            |until_ms: u64, unit_ms: u64| until_ms.saturating_sub(self.date_ms()).saturating_add(unit_ms / 2) / unit_ms;
        Ok(Some(match command {
            Command::Access(AccessCommand::PutOperator(row)) => {
                let (days, how) = (rounded(row.ends_ms, DAY_MS), if row.needs_login { "with" } else { "without" });
                let (name, role, key) = (&row.name, row.role.name(), hex(&row.key));
                format!("give {name} the role {role} for {days} days, {how} a second factor, under the key {key}")
            }
            Command::Access(AccessCommand::SetProfile(level)) if *level < security.profile => {
                format!("lower the enforced profile to {}", level.map_or("none".into(), |level| format!("vn-l{level}")))
            }
            Command::Access(AccessCommand::ExemptReads((bucket, true))) => {
                format!("stop recording the reads of {bucket}")
            }
            Command::Access(AccessCommand::AllowWipe(disk)) => self.wipe_statement(*disk)?,
            // Whoever has the root's key can make any signer, so the root is all that matters.
            Command::Access(AccessCommand::BeginRotation(begin)) => {
                format!("trust new signers under the root CA {}", hex(&begin.next.root.fingerprint))
            }
            Command::Cluster(ClusterCommand::CreateJoinToken(token)) => {
                token_statement(token, rounded(self.calendar().date_ms(token.expires), 60_000))
            }
            Command::Cluster(ClusterCommand::RecordCertificate(row))
                if row.roles.iter().any(|role| role.is_granted()) =>
            {
                certificate_statement(row.operator.as_deref().unwrap_or_default())
            }
            Command::Cluster(ClusterCommand::ChangePlacement(change)) => {
                return self.lowers(change.pool(), change.code);
            }
            Command::Cluster(ClusterCommand::CommitPlan(plan)) => {
                let (pool, placed) = (plan.steps.pool, plan.steps.placement.as_ref().and_then(|change| change.code));
                return Ok(self.lowers(pool, placed)?.or(self.lowers(pool, plan.steps.repack)?));
            }
            Command::Cluster(ClusterCommand::ChangePools(change)) => return self.weakens(change),
            Command::Archive(ArchiveCommand::Grant(grant)) => {
                let recipient =
                    grant.recipient.map(|key| format!(", for the recipient {}", hex(&key))).unwrap_or_default();
                let at_once = if grant.skips_handover { " and give up all others at once" } else { "" };
                let shards =
                    grant.shards.map(|it| format!(", to back up the shards {it}{at_once}")).unwrap_or_default();
                let Grant { name, role, .. } = grant;
                format!("grant {name} the role {role} over all data, with a certificate{recipient}{shards}")
            }
            Command::Iam(IamCommand::CreateAccessKey(key)) if self.account(&key.account)?.is_some() => {
                format!("make a root key of the account {} that never ends", key.account)
            }
            Command::Iam(IamCommand::ChangeDirectory(change)) => return self.change_statement(change),
            Command::Iam(IamCommand::PairSite(site)) => pairing(site, security),
            Command::Iam(IamCommand::UnpairSite) => {
                "end the pair of sites, so that its accounts take writes here".into()
            }
            Command::Erasure(ErasureCommand::StartErasure(start)) => self.erasure_statement(start)?,
            Command::Key(KeyCommand::StartShred(shred)) => {
                let what = shred.bucket.as_ref().map_or("all buckets".into(), |name| format!("the bucket {name}"));
                let haste = if shred.is_erasure { ", as an erasure request" } else { "" };
                format!("destroy the keys of {what} of the account {}{haste}", shred.account)
            }
            _ => return Ok(None),
        }))
    }

    fn wipe_statement(&self, disk: DiskId) -> Result<String, StateError> {
        let row = self.read::<DiskRecord>(Family::Registry, &row_keys::disk(disk))?;
        Ok(format!("destroy all data on the disk {} ({disk})", row.map(|row| row.name).unwrap_or_default()))
    }

    /// Words a lifetime. It is rounded, since each try of a command counts it from its own time.
    pub(crate) fn days_until(&self, end_ms: u64) -> String {
        format!("up to {} days", end_ms.saturating_sub(self.date_ms() + END_SLACK_MS).div_ceil(DAY_MS))
    }

    /// Returns the pools, and the code of the default one.
    fn pools_and_code(&self) -> Result<Option<(Box<Pools>, Code)>, StateError> {
        Ok(self.header()?.ok().map(|header| (header.record.pools.unwrap_or_default(), header.record.code)))
    }

    /// Says what a new code does, if it has less parity than a pool's present one.
    fn lowers(&self, pool: PoolId, new: Option<Code>) -> Result<Option<String>, StateError> {
        let Some((new, (pools, default))) = new.zip(self.pools_and_code()?) else { return Ok(None) };
        let now = pools.get(pool).map_or(default, |record| record.striping.code);
        let of = pools.get(pool).map(|record| format!(" of the pool {}", record.name)).unwrap_or_default();
        Ok((new.m < now.m).then(|| format!("lower the code{of} from {now} to {new}")))
    }

    /// Says what a change does, if it sends a class to a pool with less parity than its objects get now.
    fn weakens(&self, change: &PoolChange) -> Result<Option<String>, StateError> {
        let mapping = match change {
            PoolChange::Map(mapping) => Some(*mapping),
            PoolChange::Unmap(class) => Pools::NONE.mapping(*class),
            _ => None,
        };
        let Some((mapping, (pools, default))) = mapping.zip(self.pools_and_code()?) else { return Ok(None) };
        let code = |pool| pools.get(pool).map_or(default, |record| record.striping.code);
        let now = code(pools.mapping_or_standard(mapping.class).pool);
        let describe = |pool| format!("the pool {} with code {}", pools.name(pool), code(pool));
        let small =
            mapping.small.map(|it| format!(", and those up to {} bytes to {}", it.bytes_max, describe(it.pool)));
        let (class, small) = (mapping.class.name(), small.unwrap_or_default());
        let is_weaker = mapping.pools().any(|pool| code(pool).m < now.m);
        Ok(is_weaker
            .then(|| format!("send {class} objects to {}{small}, instead of code {now}", describe(mapping.pool))))
    }

    /// Joins all statements about a change, so that no edit passes under the approval of another.
    fn change_statement(&self, change: &DirectoryChange) -> Result<Option<String>, StateError> {
        let mut all = self.sharing_statements(change)?;
        all.extend(self.directory_statement(change)?);
        Ok(joined(all))
    }

    /// Counts the root keys that a change makes usable, and the keys that sign sessions: their maker knows them.
    fn directory_statement(&self, change: &DirectoryChange) -> Result<Option<String>, StateError> {
        let (mut count, mut last_end_ms) = (0, 0);
        for entity in change.edits.iter().filter_map(Edit::entity) {
            match (entity, self.entity(&entity.key(&change.account))?) {
                (Entity::SessionKey(_), _) => return Ok(Some("make a key that signs session tokens".into())),
                (Entity::Key(key), known) if key.subject == Subject::Root && !key.inactive => {
                    let end = |key: &KeyRow| key.expires_ms.unwrap_or(u64::MAX);
                    let only_ends_sooner = matches!(known, Some(Entity::Key(known))
                        if end(key) <= end(&known) && KeyRow { expires_ms: key.expires_ms, ..known.clone() } == *key);
                    count += u32::from(!only_ends_sooner);
                    last_end_ms = last_end_ms.max(end(key));
                }
                _ => {}
            }
        }
        let exists = self.account(&change.account)?.is_some();
        let life = match last_end_ms {
            _ if !self.security()?.is_strict => String::new(),
            u64::MAX => " that never ends".into(),
            end_ms => format!(" for {}", self.days_until(end_ms)),
        };
        Ok((count > 0 && exists)
            .then(|| format!("make or enable {count} root key of the account {}{life}", change.account)))
    }

    /// Returns the approved proposal for an operator's command, if it needs one. Without one it makes the proposal, and
    /// refuses.
    pub(crate) fn check_approval(
        &mut self,
        security: &Security,
        command: &Command,
        (person, reason): (&str, &str),
    ) -> Decided<Option<Proposal>> {
        if !security.has_roles {
            return Ok(Ok(None));
        }
        // Terms have ended, and nobody is left to approve.
        if let Command::Access(AccessCommand::PutOperator(row)) = command
            && security.approvers(self.date_ms()) < 2
        {
            let is_emergency = security.operator(person).is_some_and(|it| it.role == OperatorRole::Emergency);
            if !security.is_strict || (is_emergency && row.role == OperatorRole::SecurityOfficer) {
                return Ok(Ok(None));
            }
            let text = "nobody is left to approve: appoint a security officer with an emergency certificate, or on a metadata \
                        node with plinth access recover";
            return Ok(Err(forbidden(text)));
        }
        let Some(statement) = self.statement(security, command)?.map(bounded) else { return Ok(Ok(None)) };
        let mut state = self.access_state()?;
        let now = self.now;
        let date_ms = self.date_ms();
        let is_live = |it: &&Proposal| it.by == person && it.ends > now && it.state <= ProposalState::Approved;
        // An approval ends with the office of the approver.
        let holds_office = |row: &OperatorRow| row.is_active(date_ms) && (row.role.approves() || !security.is_strict);
        let counts = |name: &String| security.operator(name).is_some_and(holds_office);
        let own = state
            .proposals
            .iter()
            .filter(is_live)
            .find(|it| it.statement == statement && it.decided_by.iter().all(counts));
        let id = match own {
            Some(proposal) if proposal.state == ProposalState::Approved => return Ok(Ok(Some(proposal.clone()))),
            Some(proposal) => proposal.id,
            None if reason.is_empty() => {
                let text = format!("to {statement} takes a second person, and a reason for them: add --because TEXT");
                return Ok(Err(refusal(RefusalKind::NeedsApproval, text)));
            }
            None if state.proposals.iter().filter(is_live).count() >= OWN_PROPOSALS_MAX => {
                return Ok(Err(forbidden(format!(
                    "{person} has {OWN_PROPOSALS_MAX} open proposals: reject some first"
                ))));
            }
            None => {
                let (by, reason, ends) = (person.into(), reason.into(), now.after(PROPOSAL_MS));
                let (statement, open) = (statement.clone(), ProposalState::Open);
                let findings = match command {
                    Command::Erasure(ErasureCommand::StartErasure(start)) => {
                        crate::keys::erasures::findings_text(start)
                    }
                    _ => None,
                };
                self.add_proposal(
                    &mut state,
                    Proposal { id: 0, statement, by, reason, ends, state: open, decided_by: None, findings },
                )
            }
        };
        let text = format!(
            "proposal {id} waits for a security officer: plinth access approve {id}. Then repeat this command. It would {statement}"
        );
        Ok(Err(refusal(RefusalKind::NeedsApproval, text)))
    }

    fn add_proposal(&mut self, state: &mut AccessState, proposal: Proposal) -> u64 {
        if state.proposals.len() >= PROPOSALS_MAX {
            let is_over = |it: &Proposal| it.ends <= self.now || it.state > ProposalState::Approved;
            state.proposals.remove(state.proposals.iter().position(is_over).unwrap_or(0));
        }
        state.last_proposal += 1;
        state.proposals.push(Proposal { id: state.last_proposal, ..proposal });
        self.put(Family::Registry, row_keys::ACCESS.to_vec(), state);
        state.last_proposal
    }

    /// Notes an operator's act that has taken effect, and uses its approval up.
    pub(crate) fn note_act(
        &mut self,
        person: &str,
        command: &Command,
        used: Option<&Proposal>,
    ) -> Result<(), StateError> {
        let mut state = self.access_state()?;
        state.last_acts.insert(person.into(), self.now);
        if let Some(used) = used {
            state.proposals.iter_mut().filter(|it| it.id == used.id).for_each(|it| it.state = ProposalState::Used);
            if let Command::Archive(ArchiveCommand::Grant(grant)) = command {
                let (statement, ends) = (certificate_statement(&grant.name), self.now.after(CERTIFICATE_WITHIN_MS));
                self.add_proposal(&mut state, Proposal { statement, ends, ..used.clone() });
            }
        }
        self.put(Family::Registry, row_keys::ACCESS.to_vec(), &state);
        Ok(())
    }

    /// Approves or rejects a proposal. Anybody may withdraw their own.
    pub(super) fn decide_proposal(
        &mut self,
        id: u64,
        person: &str,
        verdict: ProposalState,
    ) -> Result<Outcome, StateError> {
        let (mut state, security, now) = (self.access_state()?, self.security()?, self.now);
        let Some(proposal) = state.proposals.iter_mut().find(|it| it.id == id) else {
            return Ok(refuse(RefusalKind::NoSuchAccess, format!("there is no proposal {id}")));
        };
        let may_approve =
            security.operator(person).is_some_and(|row| row.role.approves() && row.is_active(self.date_ms()));
        let why_not = match (proposal.by == person, verdict) {
            _ if proposal.ends <= now => "it has ended",
            _ if proposal.state >= verdict || proposal.state == ProposalState::Used => "it is decided already",
            (true, ProposalState::Approved) => "it needs another person than the one who has made it",
            (false, _) if !may_approve => "only a security officer decides on it",
            _ => "",
        };
        if !why_not.is_empty() {
            return Ok(Outcome::Refused(forbidden(format!("proposal {id}: {why_not}"))));
        }
        (proposal.state, proposal.decided_by) = (verdict, Some(person.into()));
        self.put(Family::Registry, row_keys::ACCESS.to_vec(), &state);
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_hides_no_other_act_and_its_end_still_counts() {
        let shown =
            |end| joined(vec!["ệ".repeat(STATEMENT_BYTES_MAX) + end, "make a key".into()]).map(bounded).unwrap();
        assert!(shown("a").starts_with("do 2 acts at once: make a key; ệ"));
        assert!(shown("a") != shown("b") && shown("a").len() < STATEMENT_BYTES_MAX + 120);
    }
}
