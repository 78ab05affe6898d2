//! `plinth replication accept`: the principals from which a bucket takes replicas.

use crate::cluster::feature::require;
use crate::operator::Operator;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::arn;
use plinth_iam::directory::{Directory, account_id};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::SENDERS_MAX;

/// Returns the ARNs of the senders that an operator has named, if they all exist.
pub(super) async fn find(operator: &Operator, row: &BucketRow, from: &[String]) -> Result<Vec<String>, Error> {
    require(&operator.client.map(), Feature::NamedSenders)?;
    if from.len() > SENDERS_MAX {
        return Err(Error::new(ErrorCode::Invalid, format!("a bucket has at most {SENDERS_MAX} senders")));
    }
    let directory = operator.client.directory_now().await?;
    let spelled = |name: &String| if name == "root" { arn::root(&account_id(&row.owner)) } else { name.clone() };
    let principals: Vec<String> = from.iter().map(spelled).collect();
    if let Some(unknown) = principals.iter().find(|arn| !exists(&directory, arn)) {
        let text = format!("no user, role or root has the ARN {unknown}; see plinth user list");
        return Err(Error::new(ErrorCode::NotFound, text));
    }
    Ok(principals)
}

fn exists(directory: &Directory, arn: &str) -> bool {
    arn.split(':').nth(4).and_then(|id| directory.account_by_id(id)).is_some_and(|account| {
        let users = account.users.iter().map(|user| arn::entity(&account.id, "user", &user.row.label));
        let roles = account.roles.iter().map(|role| arn::entity(&account.id, "role", &role.row.label));
        users.chain(roles).chain([arn::root(&account.id)]).any(|known| known == arn)
    })
}

/// Returns the senders of a bucket; nothing if it takes replicas from all whom policies allow.
pub(super) fn of<'a>(operator: &Operator, row: &'a BucketRow) -> Option<&'a [String]> {
    match &row.rules().senders {
        Some(senders) => Some(&senders.principals),
        None => operator.client.map().guards_replicas.then_some(&[]),
    }
}

/// Says the same in a sentence.
pub(super) fn text(senders: Option<&[String]>) -> String {
    match senders {
        None => "Replicas are taken from all who have s3:ReplicateObject.".into(),
        Some([]) => "Replicas are taken from nobody.".into(),
        Some(senders) => format!("Replicas are taken from {}.", senders.join(", ")),
    }
}
