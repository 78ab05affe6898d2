//! The checks of the compliance report that reach beyond the running nodes: their certificates, retired drives, the drives of
//! consoles and backup agents, the standby, and the room for the audit trail.

use super::observation::{Observation, Observations, none_of};
use crate::cluster::certificates;
use crate::operator::Operator;
use crate::operator::look::Look;
use crate::security::access::operators::consoles;
use crate::security::audit::forecast;
use plinth_diagnostics::error::Error;
use plinth_diagnostics::health::view::StatusView;
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::access::NODE_CERTIFICATE_LIFE_MAX;
use plinth_protocol::cluster::map::{ClusterMap, DiskMark, State};
use plinth_protocol::meta::CertificateRow;
use plinth_state::access::roles::BACKDATED_SECONDS_MAX;

/// Turns a failure into a lack of proof, for which an officer can sign.
fn unproved((holds, text): Observation) -> Observation {
    (holds.filter(|holds| *holds), text)
}

fn of_certificates(map: &ClusterMap, rows: &[CertificateRow], now_ms: u64) -> Observation {
    let life_s_max = NODE_CERTIFICATE_LIFE_MAX.as_secs() + BACKDATED_SECONDS_MAX;
    let valid =
        rows.iter().filter(|it| it.valid_until_s > now_ms / 1000 && !map.revoked_certificates.contains(&it.serial));
    let valid = valid.filter(|it| !certificates::is_revoked_with_its_signer(map, it));
    let lasting = valid.filter(|it| it.valid_until_s.saturating_sub(it.valid_from_s) > life_s_max);
    let describe = |row: &CertificateRow| {
        let name = &map.node(row.node)?.name;
        Some(format!(
            "a certificate of {name} lasts beyond 90 days: once it is renewed, plinth cert revoke {:032x}",
            row.serial
        ))
    };
    none_of(lasting.filter_map(describe).collect(), "no node has a certificate for more than 90 days")
}

/// A dead drive can't be erased, so its destruction must be attested.
fn of_retired_drives(map: &ClusterMap) -> Observation {
    let left = map.disks.iter().filter(|disk| disk.state == State::Retired && !disk.marks.contains(&DiskMark::Erased));
    let left = left.map(|disk| format!("{} is retired, and plinth disk erase has not erased its drive", disk.name));
    unproved(none_of(left.collect(), "the drive of every retired disk in the list is erased"))
}

/// Judges the drives of consoles and agents, each with what it has reported. Neither has a setting that attests its drive.
fn of_other_drives(reported: &[(String, Option<bool>)], are_nodes_attested: bool) -> Observation {
    let named = |wanted, text: &str| {
        Vec::from_iter(reported.iter().filter(|(_, it)| *it == wanted).map(|(name, _)| format!("{name} {text}")))
    };
    let plain = none_of(named(Some(false), "has keys on a drive without dm-crypt"), "");
    match plain.0 {
        Some(false) if are_nodes_attested => unproved(plain),
        Some(false) => plain,
        _ => unproved(none_of(
            named(None, "has not reported its drive"),
            "no console or backup agent reports a plain drive",
        )),
    }
}

async fn of_standby(operator: &Operator, own: Option<u8>) -> Result<Observation, Error> {
    let view = operator.client.site(false).await?;
    let Some((site, own)) = view.site.filter(|site| site.position.role.leads()).zip(own) else {
        return Ok((Some(true), "no data goes from an enforced profile to a standby".into()));
    };
    Ok(match view.state.progress.standby_profile {
        None => (None, format!("{} has not told its profile", site.peer)),
        Some(0) => (Some(false), format!("the standby {} enforces no profile", site.peer)),
        Some(level) => (Some(level >= own), format!("the standby {} says that it enforces vn-l{level}", site.peer)),
    })
}

async fn of_trail_room(operator: &Operator, map: &ClusterMap, status: &StatusView) -> Result<Observation, Error> {
    let Some(forecast) = forecast::of_archive(operator).await? else {
        return Ok((None, "there is no forecast yet".into()));
    };
    let without_parity = status.used_bytes / map.code.width() as u64 * u64::from(map.code.k);
    let free_bytes = status.usable_bytes.saturating_sub(without_parity);
    let fits = forecast.retained_bytes.saturating_sub(forecast.archived_bytes) <= free_bytes;
    Ok((Some(fits), format!("{}; {} are free", forecast.text(), bytes_text(free_bytes))))
}

/// Runs the checks, up to the first answer that fails to come.
pub(super) async fn observe(
    operator: &Operator,
    (look, status): (&Look, &StatusView),
    are_nodes_attested: bool,
    seen: &mut Observations,
) -> Result<(), Error> {
    let map = &look.map;
    seen.insert("erased", of_retired_drives(map));
    let rows = certificates::listed(operator).await?.certificates;
    seen.insert("node-certificates", of_certificates(map, &rows, operator.cluster_ms()));
    let agents = look.backups.iter().filter_map(|it| Some((format!("the agent {}", it.name()), it.is_encrypted()?)));
    let consoles = consoles(operator).await?.into_iter().map(|it| (format!("the console {}", it.url), it.is_encrypted));
    seen.insert("other-drives", of_other_drives(&Vec::from_iter(agents.chain(consoles)), are_nodes_attested));
    seen.insert("standby-profile", of_standby(operator, map.security().profile).await?);
    seen.insert("trail-room", of_trail_room(operator, map, status).await?);
    Ok(())
}
