//! What a node's folder still holds when the node is removed: audit records that are not archived, and a signer of the CA.

use crate::operator::Operator;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::{count_text, time_text};
use plinth_protocol::Role;
use plinth_protocol::audit::Writer;
use plinth_protocol::cluster::map::{ClusterMap, Feature, NodeRecord, State};

/// Returns the warnings for nodes that are about to be removed. An enforced profile refuses to lose records unasked.
pub(super) async fn of_nodes(
    operator: &Operator,
    map: &ClusterMap,
    nodes: &[&NodeRecord],
    may_lose_records: bool,
) -> Result<Vec<String>, Error> {
    let streams = if map.has(Feature::Audit) { operator.client.audit_streams().await? } else { Vec::new() };
    let security = map.security();
    let mut warnings = Vec::new();
    for NodeRecord { node, name, roles, .. } in nodes.iter().filter(|node| node.state != State::Retired) {
        let own = || streams.iter().filter(|row| Writer::of(&row.stream) == Some(Writer::Node(*node)));
        let at_stake = own().filter(|row| !security.has_acknowledged(&row.stream, row.archived + 1, row.signed.number));
        let count = at_stake.map(|row| row.signed.number.saturating_sub(row.archived)).sum();
        let records = count_text(count, "audit record");
        let is_open = own().any(|row| row.is_open);
        if (count > 0 || is_open) && security.has_second_edition() && !may_lose_records {
            let has =
                if count > 0 { format!("has {records}") } else { "was killed, and may have audit records".into() };
            let text = format!(
                "{name} {has} that the archive lacks. Run plinth audit archive while it runs, and then stop it. \
                 If it is lost for good, add --lose-records. Nothing was changed"
            );
            return Err(Error::new(ErrorCode::Conflict, text));
        }
        if count > 0 {
            warnings.push(format!("The trail lacks {records} of {name} from now on: see plinth audit verify"));
        }
        // The cluster can't count the records after the last checkpoint, because it has never heard of them.
        if let Some(signed_at) = own().filter_map(|row| row.signed_at).max() {
            let since = time_text(map.calendar.date_ms(signed_at));
            warnings.push(format!("What {name} has recorded since {since} is only in its folder and at the SIEM"));
        }
        if map.has_signer(*node) {
            warnings.push(format!("The folder of {name} can still create certificates: plinth ca deny {name}"));
        } else if security.authorities.is_none() && roles.contains(&Role::Meta) {
            warnings.push(format!(
                "The folder of {name} has the key of the founding CA: plinth ca rotate --root FOLDER --new-root"
            ));
        }
    }
    Ok(warnings)
}
