//! IAM API handlers by which an account sees its shares and its usage. The figures are not in the directory: the gateway adds them.

use super::call::Call;
use super::error::ApiResult;
use super::value::Value;
use plinth_protocol::sharing::Share;

/// Lists the shares that the account has given or got.
pub(super) fn list_shares(call: &Call<'_>) -> ApiResult<Value> {
    let own = &*call.account.name;
    let mut shares = Vec::from_iter(call.directory.shares().filter(|(owner, it)| *owner == own || it.receiver == own));
    shares.sort_by_key(|(_, share)| &share.id);
    call.page("Shares", shares.into_iter().map(|it| (&it.1.id, it)), |(owner, share): (&str, &Share)| {
        Value::record()
            .with("ShareId", &share.id)
            .with("State", share.state(call.inputs.now_ms))
            .with("Owner", owner)
            .with("Bucket", &share.bucket_name)
            .with("Prefix", &share.prefix)
            .with("Receiver", &share.receiver)
            .with("Purpose", &share.purpose)
            .with("LegalBasis", &share.legal_basis)
            .with("CreateDate", Value::Time(share.created_ms))
            .with("Until", Value::Time(share.until_ms))
            .with("EndDate", share.ended_ms.map(Value::Time))
    })
}

pub(super) fn usage(call: &Call<'_>) -> ApiResult<Value> {
    Ok(Value::record().with("Account", &*call.account.name))
}
