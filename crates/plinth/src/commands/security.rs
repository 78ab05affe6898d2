//! The commands for the audit trail, operators, and compliance.

use super::access::{AddOperator, RequestAccess};
use super::invocation::{Invocation, Run, commands};
use super::recover_officer::RecoverOfficer;
use clap::Args;
use plinth_admin::report::Report;
use plinth_admin::security::access::requests::*;
use plinth_admin::security::audit::requests::*;
use plinth_admin::security::compliance::requests::*;
use plinth_diagnostics::error::Error;
use std::path::PathBuf;

commands! {
    /// Commands for the audit trail.
    pub enum AuditCommand {
        /// Shows how far each stream of records is signed and archived.
        Status(ShowAudit),
        /// Shows the latest records.
        ///
        /// Example: plinth audit tail --follow --outcome denied
        Tail(TailAudit),
        /// Finds records. Exit 9: a part of the trail could not be read.
        ///
        /// Example: plinth audit search --resource lake/2031/a.parquet --action GetObject --since "7d ago"
        Search(SearchAudit),
        /// Names each record that was edited, dropped, reordered or cut off.
        ///
        /// Exit 0: the trail is whole. Exit 8: it is not. Exit 9: not everything could be checked.
        Verify(VerifyTrail),
        /// Writes the trail, or some of its records, to a file.
        ///
        /// Example: plinth audit export --format csv --account lake --since "30d ago" --out lake.csv
        Export(ExportAudit),
        /// Signs all audit records so far, and archives them under lock. Run it before a backup or the removal of a node.
        Archive(ArchiveAudit),
        /// Stops recording the successful reads of a bucket. Changes and refusals are always recorded.
        Exempt(ExemptReads),
        /// Ends the alarm about the known flaws of the trail (A909). Verification still names them.
        Acknowledge(AcknowledgeFlaws),
    }

    /// Commands for operators and proposals.
    pub enum AccessCommand {
        /// Lists the operators and their roles.
        List(ListOperators),
        /// Creates your key, and the request with which a security officer adds you. It needs no cluster.
        Request(RequestAccess),
        /// Gives a person a role, or another role or term.
        ///
        /// Example: plinth access add mai --role security-officer --out mai
        Add(AddOperator),
        /// On a metadata node, while fewer than two persons can approve: appoints a security officer. It raises an alarm.
        ///
        /// Example: plinth access recover mai --config /var/lib/plinth/m1/plinth.toml --out mai
        Recover(RecoverOfficer),
        /// Revokes an operator and all their certificates, for ever.
        Revoke(RevokeOperator),
        /// Switches roles and four eyes on. It can't be undone.
        Enforce(EnforceRoles),
        /// Lists the actions that need a second person.
        Proposals(ListProposals),
        /// Approves a proposal as its second person. The proposer can then repeat the command once.
        ///
        /// Example: plinth access approve 7
        Approve(ApproveProposal),
        /// Rejects a proposal, or withdraws your own.
        Reject(RejectProposal),
        /// Lists the people, keys and trusts that have access, and records who has checked the list.
        Review(ReviewAccess),
    }

    /// Commands for the profile and the compliance report.
    pub enum ComplianceCommand {
        /// Enforces a security profile on every node and every change, or names what prevents that.
        Enforce(EnforceProfile),
        /// Writes a signed report on each control, and a page in Vietnamese and English.
        ///
        /// Exit 8: a control fails. Exit 9: none fails, and some were not checked.
        Report(MakeReport),
        /// Attests a control that the cluster can't check itself.
        Attest(AttestControl),
        /// Checks the signature of a report. It needs no cluster.
        Verify(VerifyReport),
    }
}

/// The options of `plinth audit verify`.
#[derive(Debug, Args)]
pub struct VerifyTrail {
    /// Checks these files instead, without a cluster: an export, or a syslog server's files from the oldest on.
    #[arg(requires = "ca")]
    files: Vec<PathBuf>,
    /// A file with the cluster's CA, such as an operator's admin.crt.
    #[arg(long, value_name = "FILE", requires = "files")]
    ca: Option<PathBuf>,
}

impl Run for VerifyTrail {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        match &self.ca {
            Some(authority) => {
                plinth_admin::security::audit::verify::of_files(&self.files, authority).map(Report::untyped)
            }
            None => VerifyAudit.run(invocation),
        }
    }
}

/// The options of `plinth compliance verify`.
#[derive(Debug, Args)]
pub struct VerifyReport {
    /// The file report.json.
    file: PathBuf,
    /// A file with the cluster's CA, such as an operator's admin.crt.
    #[arg(long, value_name = "FILE")]
    ca: PathBuf,
}

impl Run for VerifyReport {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        plinth_admin::security::compliance::report::verify(&self.file, &self.ca).map(Report::untyped)
    }
}

impl Run for RequestAccess {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        super::access::request(self)
    }
}

impl Run for AddOperator {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| super::access::add(session, self).await)
    }
}

impl Run for super::access::SignIn {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        crate::process::runtime(1)?.block_on(super::access::sign_in(self, &invocation.choice.file()?))
    }
}
