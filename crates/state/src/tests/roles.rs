//! Every command, query and request of the protocol's golden file, tried with every role.

use super::forged::read_hex;
use crate::access::roles::{self, Permitted};
use crate::golden::file::assert_golden;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::access::{ActorDetails, OperatorRole, OperatorRow, Security};
use plinth_protocol::audit::AuditRequest;
use plinth_protocol::meta::*;
use plinth_protocol::wire::Wire;
use std::collections::BTreeSet;

const MESSAGES: &str = include_str!("../../../../tests/format/protocol_messages.hex");

/// Returns who may send a sample, and whether it changes something. `None` if it is no request.
fn permitted(title: &str, bytes: &[u8]) -> Option<(Permitted, bool)> {
    Some(match title.split_once("::")?.0 {
        "Command" => (roles::of_command(&Command::decode(bytes).unwrap()), true),
        "Query" => {
            let query = GroupQuery { group: GROUP_SYSTEM, query: Query::decode(bytes).unwrap(), seen: None };
            (roles::of_meta(&MetaRequest::Query(query)), false)
        }
        "AdminRequest" => roles::of_request(&AdminRequest::decode(bytes).unwrap()),
        "AuditRequest" => (roles::of_audit(&AuditRequest::decode(bytes).unwrap()), false),
        _ => return None,
    })
}

#[test]
fn each_role_may_send_what_the_table_says_and_an_auditor_changes_nothing() {
    let row = |role: &OperatorRole| OperatorRow {
        name: role.name().into(),
        role: *role,
        key: [0; 32],
        ends_ms: 9,
        needs_login: false,
        is_revoked: false,
    };
    let security =
        Security { operators: OperatorRole::ALL.iter().map(row).collect(), has_roles: true, ..Security::NONE };
    let mut table = BTreeSet::new();
    for sample in MESSAGES.split("# ").skip(1) {
        let (title, bytes) =
            (sample.split([',', ' ']).next().unwrap().trim_end_matches(':'), read_hex(&format!("# {sample}")));
        let Some((permitted, changes)) = bytes.first().and_then(|bytes| permitted(title, bytes)) else { continue };
        let may = |name: &&str| {
            let sender = ActorDetails { certified: Some((*name).into()), is_operator: true, ..ActorDetails::default() };
            roles::check(&security, &sender, permitted, 1).is_ok()
        };
        let names: Vec<&str> = OperatorRole::ALL.iter().map(|role| role.name()).filter(may).collect();
        // Each gets a certificate only for its own key.
        let is_own = title == "AdminRequest::CertifyOperator";
        // An auditor raises the alarm of a flaw, and a console lists its own accounts.
        let is_report =
            title == "Command::NoteFlaw" && !may(&"console") || title == "Command::ReportConsole" && !may(&"auditor");
        let is_harmless = !changes || is_own || is_report;
        assert!(!may(&"nobody") && (is_harmless || !(may(&"auditor") || may(&"console"))), "{title}: {names:?}");
        table.insert(format!("{title}: {}\n", if names.is_empty() { "-".into() } else { names.join(" ") }));
    }
    assert!(table.len() > 200);
    assert_golden("roles.txt", &table.into_iter().collect::<String>());
}

#[test]
fn of_a_buckets_documents_every_role_reads_only_the_inventories() {
    use plinth_protocol::bucket::{DocumentKind, DocumentName, DocumentsQuery};
    let readers = |kind| {
        let from = DocumentName { kind, id: String::new() };
        let query = Query::Documents(DocumentsQuery { bucket: plinth_protocol::BucketId(1), from, limit: 1 });
        roles::of_meta(&MetaRequest::Query(GroupQuery { group: GROUP_SYSTEM, query, seen: None }))
    };
    assert!(readers(DocumentKind::Inventory).contains(&OperatorRole::Console));
    assert_eq!(readers(DocumentKind::Tags), [OperatorRole::AccountAdministrator]);
}
