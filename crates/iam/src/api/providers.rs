//! IAM API handlers for the OpenID Connect issuers that an account trusts. The operator, not the account, chooses which
//! issuers a gateway contacts.

use plinth_protocol::iam::{Edit, Entity, ProviderRow};

use super::call::{Call, Made};
use super::error::{ApiError, ApiResult};
use super::named::{Kind, Named};
use super::tags;
use super::value::Value;

/// Most providers of an account. Their list has no pages.
const PROVIDERS_MAX: usize = 100;
/// Most client ids of a provider.
const AUDIENCES_MAX: usize = 100;
/// Longest client id, in bytes.
const AUDIENCE_BYTES_MAX: usize = 255;
/// Most thumbprints of a provider.
const THUMBPRINTS_MAX: usize = 5;

fn row<'a>(call: &Call<'a>) -> &'a ProviderRow {
    let Named::Provider(row) = call.named() else { unreachable!("the table gives this action a provider") };
    row
}

fn add_audience(row: &mut ProviderRow, audience: &str) -> ApiResult<()> {
    if !(1..=AUDIENCE_BYTES_MAX).contains(&audience.len()) {
        return Err(ApiError::validation(format!("A client ID has 1 to {AUDIENCE_BYTES_MAX} bytes.")));
    }
    if !row.audiences.iter().any(|known| known == audience) {
        row.audiences.push(audience.into());
    }
    if row.audiences.len() > AUDIENCES_MAX {
        return Err(ApiError::limit("ClientIdsPerOpenIdConnectProvider", AUDIENCES_MAX));
    }
    Ok(())
}

fn thumbprints(call: &Call<'_>) -> ApiResult<Vec<String>> {
    let all = call.params.list("ThumbprintList");
    if all.len() > THUMBPRINTS_MAX || all.iter().any(|one| one.len() != 40) {
        return Err(ApiError::invalid_input(format!("There may be {THUMBPRINTS_MAX} thumbprints of 40 characters.")));
    }
    Ok(all.into_iter().map(str::to_owned).collect())
}

pub(super) fn create(call: &Call<'_>) -> Made {
    let (label, url) = (call.new_label(Kind::Provider)?, call.params.required("Url")?.to_owned());
    if call.account.providers.len() >= PROVIDERS_MAX {
        return Err(ApiError::limit("OpenIdConnectProvidersPerAccount", PROVIDERS_MAX));
    }
    let answer = Value::record().with("OpenIDConnectProviderArn", call.resource_arn()).with("Tags", tags::of(&label));
    let mut row = ProviderRow { label, url, thumbprints: thumbprints(call)?, ..ProviderRow::default() };
    call.params.list("ClientIDList").into_iter().try_for_each(|audience| add_audience(&mut row, audience))?;
    Ok((vec![Edit::Put(Entity::Provider(row))], answer))
}

pub(super) fn get(call: &Call<'_>) -> ApiResult<Value> {
    let row = row(call);
    Ok(Value::record()
        .with("Url", row.url.strip_prefix("https://").unwrap_or(&row.url))
        .with("ClientIDList", Value::list(&row.audiences))
        .with("ThumbprintList", Value::list(&row.thumbprints))
        .with("CreateDate", Value::Time(row.label.created_ms))
        .with("Tags", tags::of(&row.label)))
}

pub(super) fn list(call: &Call<'_>) -> ApiResult<Value> {
    let all = call.account.providers.iter().map(|one| Value::record().with("Arn", call.arn(Named::Provider(&one.row))));
    Ok(Value::record().with("OpenIDConnectProviderList", Value::list(all)))
}

pub(super) fn delete(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    Ok(vec![call.named().remove()])
}

pub(super) fn add_client(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let mut row = row(call).clone();
    add_audience(&mut row, call.params.required("ClientID")?)?;
    Ok(call.named().replace(Entity::Provider(row)))
}

pub(super) fn remove_client(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let (mut row, audience) = (row(call).clone(), call.params.required("ClientID")?);
    row.audiences.retain(|known| known != audience);
    Ok(call.named().replace(Entity::Provider(row)))
}

pub(super) fn update_thumbprints(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    Ok(call.named().replace(Entity::Provider(ProviderRow { thumbprints: thumbprints(call)?, ..row(call).clone() })))
}
