//! Operators and security settings in the system group, and the demands of an enforced profile on the IAM directory.
//!
//! The settings stand in the map's header, so they reach every node with the map. [`roles`] says which role may send
//! what, `proposals` has the four eyes, and `authorities` the replacement of the CA.

mod authorities;
mod proposals;
pub mod roles;

use crate::StateError;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::store::row_keys::{self, registry};
use crate::store::{Family, KeyRange, View, rows};
use plinth_protocol::Role;
use plinth_protocol::access::*;
use plinth_protocol::bucket::{BucketChange, Versioning};
use plinth_protocol::cluster::authorities::RotationStep;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::{DirectoryRow, Edit, Entity, breach_of_profile};
use plinth_protocol::meta::{
    BucketCommand, CertificateRow, Command, IamCommand, Outcome, Refusal, RefusalKind, RevokedCertificate,
};
use plinth_protocol::object::BucketRow;
use plinth_protocol::object::lock::DAY_MS;

fn forbidden(text: impl Into<String>) -> Refusal {
    refusal(RefusalKind::Forbidden, text)
}

const LAST_OFFICERS: &str = "fewer than two persons could approve: add a successor first. Until then: plinth cert revoke SERIAL. \
    If nobody can approve the successor: plinth explain A907";

impl<V: View> Apply<'_, V> {
    /// Returns the security settings. Only the system group has any.
    pub(crate) fn security(&self) -> Result<Security, StateError> {
        Ok(self.header()?.ok().and_then(|header| header.record.security).map(|it| *it).unwrap_or_default())
    }

    /// Refuses what the enforced profile forbids.
    pub(crate) fn check_profile(&self, security: &Security, command: &Command) -> Result<(), Refusal> {
        let Some(level) = security.profile else { return Ok(()) };
        let breach = |entity: &Entity| breach_of_profile(security, entity, self.date_ms());
        let found = match command {
            Command::Iam(IamCommand::CreateAccessKey(_)) => Some("a root key must end: add --expires-in 90d".into()),
            Command::Iam(IamCommand::ChangeDirectory(change)) => {
                change.edits.iter().filter_map(Edit::entity).find_map(breach)
            }
            Command::Iam(IamCommand::PairSite(site)) => breach(&Entity::Site((**site).clone())),
            Command::Bucket(BucketCommand::ConfigureBucket(it)) if security.is_strict => (it.change
                == BucketChange::Versioning(Versioning::Suspended))
            .then(|| "versioning stays enabled".into()),
            Command::Bucket(BucketCommand::CreateBucket(create)) => {
                create.access.clone().and_then(|access| breach(&Entity::Bucket(access)))
            }
            _ => None,
        };
        found.map_or(Ok(()), |why| Err(forbidden(format!("the cluster enforces the profile vn-l{level}: {why}"))))
    }

    /// Applies a command. `person` has sent it.
    fn change_access(&mut self, command: &AccessCommand, person: &str) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        let mut security = self.security()?;
        let now_ms = self.date_ms();
        security.is_strict = self.has_feature(Feature::StrictAccess)?;
        let approvers = match command {
            AccessCommand::RecoverOfficer(_) if self.has_feature(Feature::LockedOutApprovers)? => {
                self.certified_approvers(&security, &header.record.revoked)?
            }
            _ => security.approvers(now_ms),
        };
        let has_editions = self.has_feature(Feature::ProfileEditions)?;
        let lacks_approvers = security.has_roles && approvers < 2;
        let changed = match command {
            AccessCommand::Approve(id) => return self.decide_proposal(*id, person, ProposalState::Approved),
            AccessCommand::Reject(id) => return self.decide_proposal(*id, person, ProposalState::Rejected),
            AccessCommand::ReportConsole(row) => return self.keep_console(row, person),
            AccessCommand::AcknowledgeFlaws(_) => {
                security.flaws.iter_mut().for_each(|flaw| flaw.is_acknowledged = true);
                Ok(())
            }
            AccessCommand::AllowWipe(disk) => {
                security.wipes.retain(|(known, until_ms)| known != disk && now_ms < *until_ms);
                security.wipes.push((*disk, now_ms + WIPE_WITHIN_MS));
                Ok(())
            }
            AccessCommand::RecoverOfficer(_) if !lacks_approvers => Err(forbidden(
                "no approver is lacking: use plinth access add. If one has lost the key: plinth explain A907",
            )),
            AccessCommand::PutOperator(row) | AccessCommand::RecoverOfficer(row) => {
                if security.is_strict && lacks_approvers && !security.unapproved.contains(&row.name) {
                    security.unapproved.push(row.name.clone());
                }
                header.record.revoked.extend(self.outdated_certificates(&security, row)?);
                put_operator(&mut security, row.clone(), now_ms)
            }
            AccessCommand::RevokeOperator(name) => {
                revoke_operator(&mut security, has_editions.then_some(person), name, now_ms)
            }
            AccessCommand::EnforceRoles => enforce_roles(&mut security, now_ms),
            AccessCommand::SetProfile(level) => {
                security.profile = *level;
                security.edition = level.filter(|_| has_editions).map(|_| PROFILE_EDITION);
                if level.is_some() { self.check_ready_for_profile(&security)? } else { Ok(()) }
            }
            AccessCommand::ExemptReads((name, is_exempt)) => self.exempt_reads(&mut security, name, *is_exempt)?,
            AccessCommand::ConfirmReview(digest) => {
                // Nobody vouches for their own appointment.
                security.unapproved.retain(|name| name == person);
                security.review = Some(Review { by: person.into(), at: self.now, digest: *digest });
                Ok(())
            }
            AccessCommand::BeginRotation(begin) => {
                authorities::begin(security.authorities.take(), begin).map(|it| security.authorities = Some(it))
            }
            AccessCommand::AdvanceRotation(number) => {
                authorities::advance(security.authorities.take(), *number, now_ms / 1000)
                    .map(|it| security.authorities = Some(it))
            }
            AccessCommand::DenySigner(node) => {
                authorities::deny(security.authorities.take(), *node).map(|it| security.authorities = Some(it))
            }
        };
        if let Err(refusal) = changed {
            return Ok(Outcome::Refused(refusal));
        }
        header.record.security = Some(Box::new(security));
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    /// Counts the approvers in office who have a valid certificate. One who has lost the key is in office too, but can't
    /// approve a successor.
    fn certified_approvers(&self, security: &Security, revoked: &[RevokedCertificate]) -> Result<usize, StateError> {
        let now_ms = self.date_ms();
        let mut valid: Vec<CertificateRow> = self.registered(registry::CERTIFICATE)?;
        valid.retain(|it| it.valid_until_s >= now_ms / 1000 && revoked.iter().all(|other| other.serial != it.serial));
        let asks_closely = self.has_feature(Feature::ProfileEditions)?;
        let rotated = security.authorities.as_ref().filter(|all| all.step == RotationStep::Done);
        // A certificate also ends with its signer, and a long one once its holder must sign in.
        let is_refused = |row: &OperatorRow, it: &CertificateRow| {
            rotated.is_some_and(|all| !all.current.has(it.signer))
                || roles::check_certificate(security, &row.name, &it.public_key, it.valid_from_s, it.valid_until_s)
                    .is_err()
        };
        let admits = |row: &OperatorRow, it: &CertificateRow| {
            it.operator.as_ref() == Some(&row.name)
                && it.public_key == row.key
                && !(asks_closely && is_refused(row, it))
        };
        let is_certified = |row: &&OperatorRow| {
            // Earlier releases did not put the certificate of a recovered officer into the registry.
            (!asks_closely && security.unapproved.contains(&row.name)) || valid.iter().any(|it| admits(row, it))
        };
        let in_office = security.operators.iter().filter(|row| row.role.approves() && row.is_active(now_ms));
        Ok(in_office.filter(is_certified).count())
    }

    fn keep_console(&mut self, row: &ConsoleRow, operator: &str) -> Result<Outcome, StateError> {
        let (mut header, mut security) = (decided!(self.header()), self.security()?);
        let before = security.ended_links.clone();
        add_ended_links(&mut security.ended_links, &row.ended_links, self.date_ms());
        if security.ended_links != before {
            security.is_strict = self.has_feature(Feature::StrictAccess)?;
            header.record.security = Some(Box::new(security));
            self.bump_epoch(header);
        }
        let mut state = self.access_state()?;
        state.consoles.retain(|known| known.url != row.url || known.operator != operator);
        state.consoles.push(ConsoleRow {
            operator: operator.into(),
            reported_ms: self.date_ms(),
            ended_links: Vec::new(),
            ..row.clone()
        });
        state.consoles.drain(..state.consoles.len().saturating_sub(CONSOLES_MAX));
        self.put(Family::Registry, row_keys::ACCESS.to_vec(), &state);
        Ok(Outcome::Done)
    }

    /// If a row first demands a sign-in, returns the person's valid certificates that would pass for those of one.
    fn outdated_certificates(
        &self,
        security: &Security,
        row: &OperatorRow,
    ) -> Result<Vec<RevokedCertificate>, StateError> {
        let name = row.name.as_str();
        if !security.is_strict || !row.needs_login || security.operator(name).is_some_and(|it| it.needs_login) {
            return Ok(Vec::new());
        }
        let mut all: Vec<CertificateRow> = self.registered(registry::CERTIFICATE)?;
        all.retain(|it| it.operator.as_deref() == Some(name) && it.roles.contains(&Role::Admin));
        all.retain(|it| {
            it.valid_until_s >= self.date_ms() / 1000 && roles::lasts_as_a_sign_in(it.valid_from_s, it.valid_until_s)
        });
        Ok(all.iter().map(|it| RevokedCertificate { serial: it.serial, valid_until_s: it.valid_until_s }).collect())
    }

    fn check_ready_for_profile(&self, security: &Security) -> Decided<()> {
        let mut found = (!security.has_roles).then(|| "roles must be enforced: plinth access enforce".to_owned());
        self.each(Family::Registry, &KeyRange::of_prefix(&[registry::DIRECTORY_ROW]), |_, row| {
            let DirectoryRow { key, entity, .. } = rows::decode(Family::Registry, row)?;
            let breach = entity.and_then(|entity| breach_of_profile(security, &entity, self.date_ms()));
            found = found.take().or(breach.map(|why| format!("in the account {}, {why}", key.account)));
            Ok(found.is_none())
        })?;
        Ok(found.map_or(Ok(()), |why| Err(forbidden(why))))
    }

    fn exempt_reads(&self, security: &mut Security, name: &str, is_exempt: bool) -> Decided<()> {
        let was = security.exempt_buckets.len();
        security.exempt_buckets.retain(|(known, _)| known != name);
        Ok(match self.read::<BucketRow>(Family::Registry, &row_keys::bucket_name(name))? {
            _ if !is_exempt && was > security.exempt_buckets.len() => Ok(()),
            None => Err(refusal(RefusalKind::NoSuchAccess, format!("there is no bucket {name}"))),
            Some(_) if is_exempt && security.exempt_buckets.len() >= EXEMPT_BUCKETS_MAX => {
                Err(refusal(RefusalKind::LimitExceeded, format!("{EXEMPT_BUCKETS_MAX} buckets are exempt already")))
            }
            Some(row) => {
                security.exempt_buckets.extend(is_exempt.then_some((row.name, row.bucket)));
                Ok(())
            }
        })
    }

    /// Applies a command of this family for the operator who has sent it.
    pub(crate) fn access_command(&mut self, command: &Command) -> Result<Outcome, StateError> {
        match (command, self.person.clone()) {
            (Command::Access(command @ AccessCommand::RecoverOfficer(_)), _) => self.change_access(command, ""),
            (Command::Access(command), Some(person)) => self.change_access(command, &person),
            _ => Ok(refuse(RefusalKind::Invalid, "the command names no operator")),
        }
    }
}

fn enforce_roles(security: &mut Security, now_ms: u64) -> Result<(), Refusal> {
    security.has_roles = true;
    let has_two = security.officers(now_ms) >= 2;
    if has_two { Ok(()) } else { Err(forbidden("four eyes need two security officers: plinth access add")) }
}

/// Returns whether an officer's revocation of a name would leave fewer than two officers. Only an emergency certificate, whose
/// use raises an alarm, may do that.
fn leaves_one_officer(security: &Security, by: &str, name: &str, now_ms: u64) -> bool {
    let is_officer = |name| {
        security.operator(name).is_some_and(|row| row.role == OperatorRole::SecurityOfficer && row.is_active(now_ms))
    };
    security.has_roles && is_officer(by) && is_officer(name) && security.officers(now_ms) <= 2
}

/// Revokes a name. `by` is absent below the feature level at which it matters.
fn revoke_operator(security: &mut Security, by: Option<&str>, name: &str, now_ms: u64) -> Result<(), Refusal> {
    if by.is_some_and(|by| leaves_one_officer(security, by, name, now_ms)) {
        return Err(forbidden(LAST_OFFICERS));
    }
    // A name without a row may be in certificates from before the roles.
    let (name, role) = (name.into(), OperatorRole::Operator);
    let unknown = OperatorRow { name, role, key: [0; 32], ends_ms: 0, needs_login: false, is_revoked: true };
    match security.operator(&unknown.name).cloned() {
        Some(row) if row.is_revoked => Ok(()),
        row => put_operator(security, OperatorRow { is_revoked: true, ..row.unwrap_or(unknown) }, now_ms),
    }
}

/// Adds or replaces an operator. Under roles, two who can approve must remain: one could never add another.
fn put_operator(security: &mut Security, row: OperatorRow, now_ms: u64) -> Result<(), Refusal> {
    let (before, name) = (security.approvers(now_ms), row.name.clone());
    let outlasts_scripts = row.ends_ms > now_ms + AUTOMATION_DAYS_MAX * DAY_MS + END_SLACK_MS;
    if row.role == OperatorRole::Automation && !row.is_revoked && outlasts_scripts {
        return Err(forbidden(format!("the role automation is given for at most {AUTOMATION_DAYS_MAX} days")));
    }
    if !row.is_revoked && security.operators.iter().any(|other| other.key == row.key && other.name != name) {
        return Err(refusal(RefusalKind::AlreadyExists, "another operator has this key"));
    }
    match security.operators.binary_search_by(|known| known.name.cmp(&name)) {
        Ok(at) if security.operators[at].is_revoked => {
            return Err(refusal(
                RefusalKind::AlreadyExists,
                format!("{name} is revoked, and a name is not used again"),
            ));
        }
        Ok(at) => security.operators[at] = row,
        Err(_) if security.operators.len() >= OPERATORS_MAX => {
            return Err(refusal(RefusalKind::LimitExceeded, format!("there are {OPERATORS_MAX} operators already")));
        }
        Err(at) => security.operators.insert(at, row),
    }
    if security.has_roles && security.approvers(now_ms) < before.min(2) {
        return Err(forbidden(LAST_OFFICERS));
    }
    Ok(())
}
