//! IAM API handlers for the tags of users, roles, policies and providers. Tag keys keep their case, but are compared
//! case-insensitively.

use plinth_protocol::iam::{Edit, Label};
use std::collections::BTreeSet;

use super::call::Call;
use super::error::{ApiError, ApiResult};
use super::params::TAGS_MAX;
use super::value::Value;

fn show((key, value): (&String, &String)) -> Value {
    Value::record().with("Key", key).with("Value", value)
}

/// Returns the element `Tags` of an entity that has some.
pub(super) fn of(label: &Label) -> Option<Value> {
    (!label.tags.is_empty()).then(|| Value::list(label.tags.iter().map(show)))
}

pub(super) fn list(call: &Call<'_>) -> ApiResult<Value> {
    call.page("Tags", call.named().label().tags.iter().map(|tag| (tag.0, tag)), show)
}

/// Sets `Tags` or removes `TagKeys`, whichever the action takes.
pub(super) fn change(call: &Call<'_>) -> ApiResult<Vec<Edit>> {
    let named = call.changeable()?;
    let keys = call.tags.keys().map(String::as_str).chain(call.tag_keys.iter().copied());
    let keys: BTreeSet<_> = keys.map(str::to_lowercase).collect();
    if keys.is_empty() {
        return Err(ApiError::invalid_input("The provided tag list must not be empty."));
    }
    let mut label = named.label().clone();
    label.tags.retain(|key, _| !keys.contains(&key.to_lowercase()));
    label.tags.extend(call.tags.clone());
    if label.tags.len() > TAGS_MAX {
        return Err(ApiError::limit("TagsPerEntity", TAGS_MAX));
    }
    Ok(named.relabel(label))
}
