//! `plinth compliance enforce`: has the cluster demand a profile of every node and every change.

use crate::inspection::questions::INSPECTION_TIME_MAX;
use crate::operator::Operator;
use crate::report::Report;
use crate::security::access::answers::OperatorList;
use crate::security::access::operators;
use crate::security::audit::control::map_with_trail;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::inspection::facts::{Breach, Machine};
use plinth_protocol::access::AccessCommand;
use plinth_protocol::cluster::inspection::Inspection;

/// Enforces a profile unless a node would refuse to start under it, or has a plain drive that no enforced profile has accepted.
pub(crate) async fn enforce(operator: &Operator, name: &str) -> Result<Report<OperatorList>, Error> {
    let is_first = map_with_trail(operator).await?.security().profile.is_none();
    let level = name.strip_prefix("vn-l").and_then(|level| level.parse::<u8>().ok());
    let mut obstacles = Vec::new();
    let mut plain_drives = Vec::new();
    if let Some(level) = level {
        let look = operator.look_confirmed().await?;
        for (node, machine) in
            operator.inspect_all::<Machine>(&look, INSPECTION_TIME_MAX, |_| Inspection::Machine).await
        {
            for breach in breaches_of(machine, level) {
                let text = format!("{}: {}", node.name, breach.text);
                if breach.stops_start() || (is_first && breach.is_of_drive()) {
                    obstacles.push(text);
                } else if breach.is_of_drive() {
                    plain_drives.push(text);
                }
            }
        }
    }
    if !obstacles.is_empty() {
        return Err(Error::new(ErrorCode::Conflict, format!("nothing was changed: {}", obstacles.join("; "))));
    }
    operator.change(AccessCommand::SetProfile(level).into()).await?;
    let mut report = operators::list(operator).await?;
    let effect = match operator.map().await?.security().has_second_edition() {
        true => "It takes no more data: plinth explain D213",
        false => "It takes data until the upgrade is final and the profile is enforced again",
    };
    report.text.extend(plain_drives.iter().map(|text| format!("WARNING: {text}. {effect}\n")));
    Ok(report)
}

/// Returns what the profile of a level forbids of a node. One that has not told counts as a breach.
fn breaches_of(machine: Result<Machine, Error>, level: u8) -> Vec<Breach> {
    let of_profile = |text: String| Breach { topic: "profile".into(), text };
    match machine {
        Ok(Machine { breaches: Some(breaches), profile, .. }) => {
            let too_low = (profile < level).then(|| of_profile(format!("security.profile must be vn-l{level}")));
            too_low.into_iter().chain(breaches.into_iter().filter(|it| it.topic != "profile")).collect()
        }
        Ok(_) => vec![of_profile("its program is too old".into())],
        Err(error) => vec![of_profile(error.text)],
    }
}
