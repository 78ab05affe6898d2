//! Resolves the names of buckets and accounts in a command to the KEKs that it applies to.

use super::requests::Target;
use crate::bucket::list;
use crate::operator::Operator;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::time_text;
use plinth_keys::queries;
use plinth_protocol::keys::destruction::Destructions;
use plinth_protocol::keys::rotation::KeyTarget;
use plinth_protocol::object::BucketRow;

/// Returns when the key clock shows a time, at the earliest.
pub(super) fn date_of(state: &Destructions, due_ms: u64) -> String {
    state.clock.date_of(due_ms).map_or_else(|| "its waiting time".into(), time_text)
}

pub(super) async fn buckets_of(operator: &Operator, account: &str) -> Result<Vec<BucketRow>, Error> {
    Ok(operator.client.all_buckets(Some(account.into())).filter(|row| row.owner == account).await?)
}

/// Fails for an account without buckets and KEKs: its name may be mistyped.
pub(super) async fn find(operator: &Operator, target: &Target) -> Result<KeyTarget, Error> {
    match (&target.bucket, &target.account) {
        (Some(name), _) => Ok(KeyTarget::Bucket(list::find(operator, name).await?.bucket)),
        (None, Some(account)) => {
            let target = KeyTarget::Account(account.clone());
            let has_none = buckets_of(operator, account).await?.is_empty()
                && queries::rings(&operator.client, &target).await?.is_empty();
            match has_none {
                true => Err(Error::new(ErrorCode::NotFound, format!("no bucket belongs to an account {account}"))),
                false => Ok(target),
            }
        }
        (None, None) => Ok(KeyTarget::All),
    }
}
