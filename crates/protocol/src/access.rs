//! Operators as persons with roles, proposals that need a second person, and the cluster's other security settings.
//!
//! The settings stand in the cluster map, so every node can judge an operator without asking the metadata.

use crate::cluster::authorities::{Authorities, BeginRotation};
use crate::ids::{DiskId, HybridTime, NodeId};
use crate::object::lock::DAY_MS;
use crate::{choice, numbered, record};
use std::time::Duration;

/// Most operators, revoked ones included.
pub const OPERATORS_MAX: usize = 500;
/// Most buckets whose reads are not recorded.
pub const EXEMPT_BUCKETS_MAX: usize = 200;
/// Most proposals that are kept, and most open ones of one person.
pub const PROPOSALS_MAX: usize = 200;
/// See [`PROPOSALS_MAX`].
pub const OWN_PROPOSALS_MAX: usize = 20;
/// How long a proposal can be approved and used.
pub const PROPOSAL_MS: u64 = DAY_MS;
/// How long the certificate of a sign-in is valid.
pub const LOGIN_SECONDS: u64 = 8 * 3600;
/// Longest life of an access key under a profile.
pub const KEY_MS_MAX: u64 = 90 * DAY_MS;
/// Longest life of a node's certificate under a profile.
pub const NODE_CERTIFICATE_LIFE_MAX: Duration = Duration::from_millis(90 * DAY_MS);
/// Longest term of an identity for automation, in days.
pub const AUTOMATION_DAYS_MAX: u64 = 7;
/// For how long an approved disk may be wiped.
pub const WIPE_WITHIN_MS: u64 = 3_600_000;
/// By how much the end of a key may exceed its limit: its sender's clock is a little off.
pub const END_SLACK_MS: u64 = 60_000;
/// Longest name of a console's user, in bytes.
pub const PERSON_BYTES_MAX: usize = 80;
/// Most consoles whose accounts are kept, and most accounts of each.
pub const CONSOLES_MAX: usize = 6;
/// See [`CONSOLES_MAX`].
pub const CONSOLE_ACCOUNTS_MAX: usize = 500;
/// Longest URL of a console, in bytes.
pub const CONSOLE_URL_BYTES_MAX: usize = 300;
/// Most withdrawals of consoles' accounts that are kept, to end their links.
pub const ENDED_LINKS_MAX: usize = 200;
/// How long each is kept: the 15 minutes of a link, and as many by which a console's clock may differ.
const ENDED_LINKS_MS: u64 = 30 * 60_000;
/// The edition of a profile's demands. An upgrade must not stop a cluster, so later demands only fail the compliance report until
/// an officer enforces the profile again. The second edition covers the disks that were added by command, bounds the
/// lives of all access keys and of nodes' certificates, and has a second person approve each wipe.
pub const PROFILE_EDITION: u8 = 2;
/// The name under which the certificate of `plinth init` acts, which carries none.
pub const FIRST_OPERATOR: &str = "admin";

numbered! {
    /// What an operator may do.
    pub enum OperatorRole {
        /// Reads state, records and reports; changes nothing.
        Auditor = 1,
        /// Keeps nodes, disks, jobs and upgrades; reaches no keys, identities or data.
        Operator = 2,
        /// Keeps accounts, quotas and access keys.
        AccountAdministrator = 3,
        /// Keeps operators, the KMS, grants and audit settings, and approves proposals.
        SecurityOfficer = 4,
        /// A sealed certificate with all four roles. Each use raises an alarm.
        Emergency = 5,
        /// A console: acts with the role of the person that it names, and approves nothing.
        Console = 6,
        /// A script that adds nodes and replaces drives, as the playbooks do. Its term is at most [`AUTOMATION_DAYS_MAX`].
        Automation = 7,
    }
}

impl OperatorRole {
    /// Returns whether the role approves proposals.
    pub const fn approves(self) -> bool {
        matches!(self, OperatorRole::SecurityOfficer | OperatorRole::Emergency)
    }

    /// Returns whether the role's holder is a person, who can sign in with a second factor.
    pub const fn is_personal(self) -> bool {
        !matches!(self, OperatorRole::Emergency | OperatorRole::Console | OperatorRole::Automation)
    }

    /// Returns the role as people type it.
    pub const fn name(self) -> &'static str {
        match self {
            OperatorRole::Auditor => "auditor",
            OperatorRole::Operator => "operator",
            OperatorRole::AccountAdministrator => "account-administrator",
            OperatorRole::SecurityOfficer => "security-officer",
            OperatorRole::Emergency => "emergency",
            OperatorRole::Console => "console",
            OperatorRole::Automation => "automation",
        }
    }
}

record! {
    /// An operator.
    pub struct OperatorRow {
        /// Unique for ever, so that the audit trail is unambiguous.
        1 => name: String,
        2 => role: OperatorRole,
        /// SHA-256 of the only public key that is certified under the name.
        3 => key: [u8; 32],
        /// No certificate is valid beyond this time, in milliseconds since 1970.
        4 => ends_ms: u64,
        /// Certificates come only from a sign-in with a second factor, and last [`LOGIN_SECONDS`].
        5 => needs_login: bool,
        6 => is_revoked: bool,
    }
}

impl OperatorRow {
    /// Returns whether the operator may act at a time.
    pub fn is_active(&self, now_ms: u64) -> bool {
        !self.is_revoked && now_ms < self.ends_ms
    }
}

record! {
    /// The security settings of a cluster.
    #[derive(Default)]
    pub struct Security {
        /// By name.
        1 => operators: Vec<OperatorRow>,
        /// Roles and four eyes are enforced, and only the operators above are admitted. It is never switched off.
        2 => has_roles: bool,
        /// The level of the enforced profile: 3 to 5.
        3 => profile: Option<u8>,
        /// Buckets whose successful reads are not recorded, by name and id.
        4 => exempt_buckets: Vec<(String, crate::ids::BucketId)>,
        5 => review: Option<Review>,
        /// Absent while the founding CA is the only one.
        6 -> authorities: Option<Authorities>,
        /// The cluster has `Feature::StrictAccess`. A node that knows no map judges by these settings alone.
        7 -> is_strict: bool,
        /// The officers who were appointed without a second person, since the last review.
        8 -> unapproved: Vec<String>,
        /// The known flaws of the audit trail, oldest first.
        9 -> flaws: Vec<crate::audit::TrailFlaw>,
        /// The latest [`ConsoleRow::ended_links`] of all consoles.
        10 -> ended_links: Vec<(u64, String)>,
        /// The [`PROFILE_EDITION`] at the time when an officer last enforced the profile. Absent for the first edition.
        11 -> edition: Option<u8>,
        /// The disks that a second person has allowed to be wiped, each with the date until which that holds.
        12 -> wipes: Vec<(DiskId, u64)>,
    }
}

impl Security {
    /// The settings of a cluster that has made none.
    pub const NONE: Security = Security {
        operators: Vec::new(),
        has_roles: false,
        profile: None,
        exempt_buckets: Vec::new(),
        review: None,
        authorities: None,
        is_strict: false,
        unapproved: Vec::new(),
        flaws: Vec::new(),
        ended_links: Vec::new(),
        edition: None,
        wipes: Vec::new(),
    };

    /// Returns whether a profile is enforced with the demands of the second [`PROFILE_EDITION`].
    pub fn has_second_edition(&self) -> bool {
        self.profile.is_some() && self.edition.is_some()
    }

    /// Returns for how long a node's certificate is made valid, if its signer's settings ask for `wanted`.
    pub fn node_certificate_life(&self, wanted: Duration) -> Duration {
        if self.has_second_edition() { wanted.min(NODE_CERTIFICATE_LIFE_MAX) } else { wanted }
    }

    /// Returns whether wiping a disk still needs the approval of a second person.
    pub fn holds_back_wipe(&self, disk: DiskId, now_ms: u64) -> bool {
        self.has_second_edition()
            && !self.wipes.iter().any(|(allowed, until_ms)| *allowed == disk && now_ms < *until_ms)
    }

    /// Returns how many security officers are in office at a time. Unlike emergency certificates, they are persons.
    pub fn officers(&self, now_ms: u64) -> usize {
        self.operators.iter().filter(|row| row.role == OperatorRole::SecurityOfficer && row.is_active(now_ms)).count()
    }

    /// Returns whether a security officer has acknowledged a flaw that covers these records of the audit trail.
    pub fn has_acknowledged(&self, stream: &str, first: u64, last: u64) -> bool {
        self.flaws.iter().any(|flaw| flaw.is_acknowledged && flaw.covers(stream, first) && last <= flaw.last)
    }

    /// Returns how many operators can approve a proposal at a time.
    pub fn approvers(&self, now_ms: u64) -> usize {
        self.operators.iter().filter(|row| row.role.approves() && row.is_active(now_ms)).count()
    }

    /// Says why a console's own access key does not serve a person.
    pub fn check_console_key(&self, person: &str, now_ms: u64) -> Result<(), String> {
        let row = self.operator(person);
        let has_role = !self.has_roles || row.is_some_and(|row| row.role == OperatorRole::AccountAdministrator);
        if has_role && row.is_none_or(|row| row.is_active(now_ms)) {
            return Ok(());
        }
        Err(format!("the console's access key serves only account administrators in office, and {person} is none"))
    }

    /// Returns the operator of a name.
    pub fn operator(&self, name: &str) -> Option<&OperatorRow> {
        self.operators.iter().find(|row| row.name == name)
    }
}

record! {
    /// The last confirmation of the list of people, keys and trusts.
    pub struct Review {
        1 => by: String,
        2 => at: HybridTime,
        /// SHA-256 of the list.
        3 => digest: [u8; 32],
    }
}

choice! {
    /// A change of operators, proposals or security settings.
    pub enum AccessCommand {
        /// Adds an operator, or replaces one that is not revoked.
        620 => PutOperator(OperatorRow),
        /// Refuses every certificate of a name for ever.
        621 => RevokeOperator(String),
        /// Refused unless two security officers can act.
        622 => EnforceRoles,
        /// Enforces a profile, or none.
        623 => SetProfile(Option<u8>),
        /// Has the reads of a bucket go unrecorded (`true`), or recorded again.
        624 => ExemptReads((String, bool)),
        625 => Approve(u64),
        626 => Reject(u64),
        627 => ConfirmReview([u8; 32]),
        628 => BeginRotation(BeginRotation),
        /// Takes the step after the change of this number.
        629 => AdvanceRotation(u64),
        /// Begins a replacement by the present signers without that of a node.
        630 => DenySigner(NodeId),
        /// Appoints a security officer with a metadata node's files. Refused while two persons can approve.
        827 => RecoverOfficer(OperatorRow),
        /// Ends the alarm about the known flaws of the audit trail, for this reason.
        830 => AcknowledgeFlaws(String),
        /// Replaces the list of the sending console's accounts.
        831 => ReportConsole(ConsoleRow),
        /// Lets a disk's node wipe it within [`WIPE_WITHIN_MS`].
        832 => AllowWipe(DiskId),
    }
}

numbered! {
    /// How far a proposal is.
    pub enum ProposalState {
        Open = 1,
        Approved = 2,
        Used = 3,
        Rejected = 4,
    }
}

record! {
    /// An act that waits for a second person. The system group makes the row when it refuses the act, and lets the
    /// proposer repeat the act once after the approval.
    pub struct Proposal {
        1 => id: u64,
        /// What the act does, in words. It has all that matters of the command, but no drawn secret.
        2 => statement: String,
        3 => by: String,
        4 => reason: String,
        5 => ends: HybridTime,
        6 => state: ProposalState,
        /// Who has approved or rejected it.
        7 => decided_by: Option<String>,
        /// What the cluster had found at the first try. It may change, so the approval does not depend on it.
        8 -> findings: Option<String>,
    }
}

record! {
    /// The proposals, and the last act or sign-in of each operator.
    #[derive(Default)]
    pub struct AccessState {
        1 => proposals: Vec<Proposal>,
        2 => last_proposal: u64,
        3 => last_acts: std::collections::BTreeMap<String, HybridTime>,
        /// What the consoles have reported, the latest last.
        4 -> consoles: Vec<ConsoleRow>,
    }
}

record! {
    /// The accounts of a console, for reviews. The console alone decides who signs in.
    #[derive(Default)]
    pub struct ConsoleRow {
        1 => url: String,
        /// Each name with its role, or with `ldap` or `oidc` where a directory gives the role.
        2 => accounts: Vec<(String, String)>,
        /// Further accounts, beyond [`CONSOLE_ACCOUNTS_MAX`].
        3 => unlisted: u64,
        /// The name in its certificate. The system group sets it, and the time.
        4 => operator: String,
        5 => reported_ms: u64,
        /// When accounts were deleted or reset, in milliseconds by the console's clock, each with the name. What was signed
        /// for the name until then is refused. The system group moves them into [`Security`].
        6 -> ended_links: Vec<(u64, String)>,
        /// Whether its folders are on dm-crypt. Absent below feature level 22.
        7 -> is_encrypted: Option<bool>,
    }
}

/// Adds to a list of [`ConsoleRow::ended_links`], and drops the entries whose links have expired, or the oldest of too many.
pub fn add_ended_links(all: &mut Vec<(u64, String)>, new: &[(u64, String)], now_ms: u64) {
    all.extend_from_slice(new);
    all.retain(|(ended_ms, _)| ended_ms.abs_diff(now_ms) <= ENDED_LINKS_MS);
    all.sort();
    all.dedup();
    all.drain(..all.len().saturating_sub(ENDED_LINKS_MAX));
}

record! {
    /// The payload of an operator's call: what the certificate can't say.
    #[derive(Default)]
    pub struct Behalf {
        /// The person for whom a console acts.
        1 => person: Option<String>,
        /// Why, for commands that have no reason of their own.
        2 => reason: Option<String>,
    }
}

record! {
    /// The part of a mutation's [`Actor`](crate::iam::Actor) that its audit record needs. From feature level 12 on.
    #[derive(Default)]
    pub struct ActorDetails {
        /// The id and the operation of the S3 or IAM request.
        1 => request: Option<(u64, String)>,
        /// The name in the certificate of an operator or a grant. The metadata node sets it, and the next two.
        2 => certified: Option<String>,
        3 => behalf: Behalf,
        /// The certificate is an operator's.
        4 => is_operator: bool,
        /// The leader sets it.
        5 => act: Act,
    }
}

record! {
    /// A command in the words of its audit record.
    #[derive(Default)]
    pub struct Act {
        1 => action: String,
        2 => resource: String,
        3 => version: String,
        4 => owner: String,
        5 => detail: String,
        6 => reason: String,
    }
}

impl ActorDetails {
    /// Returns the operator who is responsible: the console's user, or else the holder of the certificate.
    pub fn person(&self) -> Option<&str> {
        self.behalf.person.as_deref().or(self.certified.as_deref()).filter(|_| self.is_operator)
    }

    /// Returns the operator as histories name them: `mai`, or `mai (console)`.
    pub fn author(&self) -> Option<String> {
        let certified = self.certified.as_ref().filter(|_| self.is_operator)?;
        Some(self.behalf.person.as_ref().map_or_else(|| certified.clone(), |person| format!("{person} ({certified})")))
    }
}

/// Returns whether a certificate can carry a name.
pub fn is_operator_name(name: &str) -> bool {
    (1..=crate::rpc::OPERATOR_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte))
}
