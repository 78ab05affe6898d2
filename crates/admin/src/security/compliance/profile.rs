//! `plinth compliance enforce`: has the cluster demand a profile of every node and every change.

use crate::inspection::questions::INSPECTION_TIME_MAX;
use crate::operator::Operator;
use crate::report::Report;
use crate::security::access::answers::OperatorList;
use crate::security::access::operators;
use crate::security::audit::control::map_with_trail;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::inspection::facts::Machine;
use plinth_protocol::access::AccessCommand;
use plinth_protocol::cluster::inspection::Inspection;

/// Enforces a profile unless a node would refuse to start under it.
pub(crate) async fn enforce(operator: &Operator, name: &str) -> Result<Report<OperatorList>, Error> {
    map_with_trail(operator).await?;
    let level = name.strip_prefix("vn-l").and_then(|level| level.parse::<u8>().ok());
    if let Some(level) = level {
        let (look, mut found) = (operator.look_confirmed().await?, Vec::new());
        for (node, machine) in
            operator.inspect_all::<Machine>(&look, INSPECTION_TIME_MAX, |_| Inspection::Machine).await
        {
            let texts = match machine {
                Ok(Machine { breaches: Some(breaches), profile, .. }) => {
                    let others =
                        breaches.into_iter().filter(|it| it.topic != "profile" && it.stops_start()).map(|it| it.text);
                    (profile < level)
                        .then(|| format!("security.profile must be {name}"))
                        .into_iter()
                        .chain(others)
                        .collect()
                }
                Ok(_) => vec!["its program is too old".into()],
                Err(error) => vec![error.text],
            };
            found.extend(texts.into_iter().map(|text| format!("{}: {text}", node.name)));
        }
        if !found.is_empty() {
            return Err(Error::new(ErrorCode::Conflict, format!("nothing was changed: {}", found.join("; "))));
        }
    }
    operator.change(AccessCommand::SetProfile(level).into()).await?;
    operators::list(operator).await
}
