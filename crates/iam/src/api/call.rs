//! The context that an IAM API handler receives: an authorised call with its caller, parameters and resource. A handler
//! gets exactly the entity that the caller was authorised for.

use data_encoding::BASE32_NOPAD;
use plinth_protocol::iam::{AccountState, Edit, Label, Subject};
use plinth_protocol::{Failure, FailureKind};
use std::collections::BTreeMap;

use super::error::{ApiError, ApiResult};
use super::named::{Kind, Named};
use super::params::Params;
use super::value::Value;
use crate::arn::{self, Arn};
use crate::authorisation::{Resource, authorise};
use crate::directory::{Account, Directory};
use crate::managed::{BUILT_IN_ACCOUNT, managed_policy};
use crate::policy::{Action, ConditionKey, Context, Values};
use crate::principal::Principal;
use crate::secret::WrappingKey;

/// Items of a page unless `MaxItems` says otherwise.
const PAGE_ITEMS: u64 = 100;
/// Most items of a page.
const PAGE_ITEMS_MAX: u64 = 1000;
/// A page ends with the item that takes it over so many bytes.
const PAGE_BYTES_MAX: usize = 512 << 10;
/// Longest description, in characters.
const DESCRIPTION_CHARS_MAX: usize = 1000;
/// Longest ARN, in bytes.
pub(super) const ARN_BYTES_MAX: usize = 2048;

/// Who makes a call.
#[derive(Clone, Copy)]
pub enum Caller<'a> {
    /// An operator of the cluster, to whom no policy applies.
    Operator {
        /// The name of the account that is managed.
        account: &'a str,
    },
    /// The sender of a request, who manages its own account.
    Principal {
        /// Whom the signature proves.
        principal: &'a Principal,
        /// The condition keys that every request has.
        context: &'a dyn Context,
    },
}

/// What a call needs from outside the directory.
pub struct Inputs<'a> {
    /// Milliseconds since 1970.
    pub now_ms: u64,
    /// Bytes from a cryptographic generator, drawn for this call. They become its unique id and its secret.
    pub random: [u8; 64],
    /// The key that wraps new secrets. Only CreateAccessKey needs it.
    pub wrapping_key: Option<&'a WrappingKey>,
    /// The region that answers name.
    pub region: &'a str,
}

impl Inputs<'_> {
    /// Returns an id with 85 random bits.
    pub(super) fn id(&self, prefix: &str) -> String {
        format!("{prefix}{}", &BASE32_NOPAD.encode(&self.random[..11])[..17])
    }

    /// Returns 240 random bits that no id shows.
    pub(super) fn secret(&self) -> &[u8] {
        &self.random[32..62]
    }
}

/// What an action's resource is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum On {
    /// `*`
    Account,
    /// The entity that the kind's parameter names.
    The(Kind),
    /// The entity that the call creates.
    New(Kind),
    /// The user of `UserName`, or else `*`.
    UserOrAccount,
    /// The user or the service account that is named, or else the caller.
    UserOrCaller,
    /// The holder of `AccessKeyId`.
    KeyHolder,
    /// The user, group or role of `PolicySourceArn`.
    Source,
}

/// The resource of a call.
enum Target<'a> {
    Account,
    Root,
    Found(Named<'a>),
    BuiltIn(Named<'a>),
    New(Kind, Label),
    /// The ARN that it would have, and the error for a caller who may know.
    Missing(String, ApiError),
}

/// What an action that changes something and has a result returns.
pub(super) type Made = ApiResult<(Vec<Edit>, Value)>;

pub(super) struct Call<'a> {
    pub directory: &'a Directory,
    pub account: &'a Account,
    pub caller: Caller<'a>,
    pub params: &'a Params,
    pub inputs: &'a Inputs<'a>,
    /// The parameter `Tags`.
    pub tags: BTreeMap<String, String>,
    /// The parameter `TagKeys`.
    pub tag_keys: Vec<&'a str>,
    action: Action,
    target: Target<'a>,
}

fn account_of<'a>(directory: &'a Directory, caller: Caller<'_>) -> ApiResult<&'a Account> {
    let name: &str = match caller {
        Caller::Operator { account } => account,
        Caller::Principal { principal, .. } => principal.account().ok_or_else(ApiError::unsigned)?,
    };
    if !directory.is_adopted() {
        return Err(Failure::new(FailureKind::Conflict, "some metadata nodes run a version without accounts").into());
    }
    let account = directory.account(name).filter(|account| account.row.state != AccountState::Closed);
    account.ok_or_else(|| ApiError::no_such("account", name))
}

impl<'a> Call<'a> {
    pub(super) fn authorised(
        directory: &'a Directory,
        caller: Caller<'a>,
        (action, on): (Action, On),
        params: &'a Params,
        inputs: &'a Inputs<'a>,
    ) -> ApiResult<Self> {
        let account = account_of(directory, caller)?;
        let (tags, tag_keys) = (params.tags()?, params.tag_keys("TagKeys")?);
        let mut call =
            Call { directory, account, caller, params, inputs, tags, tag_keys, action, target: Target::Account };
        call.target = call.locate(on)?;
        let arn = call.resource_arn();
        call.require(action, &arn)?;
        let tagging = match on {
            On::New(Kind::User) => Some(Action::TagUser),
            On::New(Kind::Role) => Some(Action::TagRole),
            On::New(Kind::Policy) => Some(Action::TagPolicy),
            On::New(Kind::Provider) => Some(Action::TagOpenIDConnectProvider),
            _ => None,
        };
        if let Some(tagging) = tagging.filter(|_| !call.tags.is_empty()) {
            call.require(tagging, &arn)?;
        }
        match call.target {
            Target::Missing(_, error) => Err(error),
            _ => Ok(call),
        }
    }

    fn locate(&self, on: On) -> ApiResult<Target<'a>> {
        let has = |kind: Kind| self.params.get(kind.parameter()).is_some();
        match on {
            On::The(kind @ (Kind::Policy | Kind::Provider)) => self.by_arn(kind.parameter(), &[kind]),
            On::Source => self.by_arn("PolicySourceArn", &[Kind::User, Kind::Group, Kind::Role]),
            On::The(kind) => self.by_name(kind),
            On::New(kind) => Ok(Target::New(kind, self.requested_label(kind)?)),
            On::UserOrAccount if has(Kind::User) => self.by_name(Kind::User),
            On::Account | On::UserOrAccount => Ok(Target::Account),
            On::UserOrCaller => match (has(Kind::User), has(Kind::ServiceAccount), self.caller) {
                (true, true, _) => Err(ApiError::validation("Specify either UserName or ServiceAccountName.")),
                (true, _, _) => self.by_name(Kind::User),
                (_, true, _) => self.by_name(Kind::ServiceAccount),
                (_, _, Caller::Operator { .. }) => Ok(Target::Root),
                (_, _, Caller::Principal { principal, .. }) => {
                    let own = principal.identity().and_then(|identity| self.by_subject(&identity.subject));
                    own.ok_or_else(|| {
                        ApiError::validation("Must specify userName when calling with non-User credentials")
                    })
                }
            },
            On::KeyHolder => {
                let id = self.params.required("AccessKeyId")?;
                let holder = self.account.keys.get(id).and_then(|key| self.by_subject(&key.row.subject));
                Ok(holder.unwrap_or_else(|| Target::Missing("*".into(), ApiError::no_such("access key", id))))
            }
        }
    }

    fn by_name(&self, kind: Kind) -> ApiResult<Target<'a>> {
        let name = kind.checked_name(self.params.required(kind.parameter())?)?;
        Ok(kind.find(self.account, name).map(Target::Found).unwrap_or_else(|| {
            let label = Label { name: name.into(), path: "/".into(), ..Label::default() };
            Target::Missing(kind.arn(&self.account.id, &label), ApiError::no_such(kind.words().in_arn, name))
        }))
    }

    fn by_subject(&self, subject: &Subject) -> Option<Target<'a>> {
        Some(match subject {
            Subject::Root => Target::Root,
            Subject::User(id) => Target::Found(Named::User(&self.account.users.by_id(id)?.row)),
            Subject::ServiceAccount(id) => {
                Target::Found(Named::ServiceAccount(&self.account.service_accounts.by_id(id)?.row))
            }
            Subject::Role(_) => return None,
        })
    }

    /// Finds an entity by its exact ARN. That of another account is refused without a look at that account.
    fn by_arn(&self, parameter: &str, kinds: &[Kind]) -> ApiResult<Target<'a>> {
        let text = self.params.required(parameter)?;
        let invalid = || ApiError::invalid_input(format!("ARN {text} is not valid."));
        let arn =
            Arn::parse(text).filter(|arn| arn.service == "iam" && text.len() <= ARN_BYTES_MAX).ok_or_else(invalid)?;
        let (word, rest) = arn.resource.split_once('/').ok_or_else(invalid)?;
        let kind = *kinds.iter().find(|kind| kind.words().in_arn == word).ok_or_else(invalid)?;
        let found = if kind == Kind::Policy && arn.account == BUILT_IN_ACCOUNT {
            managed_policy(self.account, text).map(|policy| Target::BuiltIn(Named::Policy(&policy.row)))
        } else if *arn.account == *self.account.id {
            let found = kind.find(self.account, if kind == Kind::Provider { rest } else { arn.name() });
            found.filter(|named| arn.is(word, named.label())).map(Target::Found)
        } else {
            return Err(ApiError::access_denied(format!("{parameter} is outside your own account.")));
        };
        Ok(found.unwrap_or_else(|| Target::Missing(text.into(), ApiError::no_such(word, text))))
    }

    /// Returns the entity whose ARN, tags and boundary policies see. For a service account that is its parent.
    fn resource(&self) -> Option<Named<'a>> {
        match self.target {
            Target::Found(Named::ServiceAccount(own)) => Some(Named::User(&self.account.users.by_id(&own.parent)?.row)),
            Target::Found(named) => Some(named),
            _ => None,
        }
    }

    pub(super) fn resource_arn(&self) -> String {
        match &self.target {
            Target::Account => "*".into(),
            Target::Root => arn::root(&self.account.id),
            Target::Found(named) => self.arn(self.resource().unwrap_or(*named)),
            Target::BuiltIn(named) => Kind::Policy.arn(BUILT_IN_ACCOUNT, named.label()),
            Target::New(kind, label) => kind.arn(&self.account.id, label),
            Target::Missing(arn, _) => arn.clone(),
        }
    }

    pub(super) fn arn(&self, named: Named<'_>) -> String {
        named.kind().arn(&self.account.id, named.label())
    }

    /// The refusal names neither the resource nor the reason: both depend on what exists.
    fn require(&self, action: Action, arn: &str) -> ApiResult<()> {
        let Caller::Principal { principal, .. } = self.caller else { return Ok(()) };
        let resource = Resource::Account { account: &self.account.name, arn };
        authorise(self.directory, principal, action, resource, self).map(drop).map_err(|_| {
            let caller = principal.arn(self.directory);
            ApiError::access_denied(format!("User: {caller} is not authorized to perform: {action} on this resource"))
        })
    }

    /// Authorises the call's action on a second ARN.
    pub(super) fn require_also(&self, arn: &str) -> ApiResult<()> {
        self.require(self.action, arn)
    }

    /// Returns the entity that the call is about, unless that is the account.
    pub(super) fn entity(&self) -> Option<Named<'a>> {
        if let Target::Found(named) | Target::BuiltIn(named) = self.target { Some(named) } else { None }
    }

    /// Returns the entity of an action that always has one.
    pub(super) fn named(&self) -> Named<'a> {
        self.entity().expect("the table gives this action an existing entity")
    }

    /// As [`Call::named`], for a change of what may be a built-in policy.
    pub(super) fn changeable(&self) -> ApiResult<Named<'a>> {
        match self.target {
            Target::BuiltIn(_) => Err(ApiError::access_denied("Built-in policies cannot be changed.")),
            _ => Ok(self.named()),
        }
    }

    /// Returns a parameter that is the ARN of a policy which the account can use.
    pub(super) fn policy_arn(&self, parameter: &str) -> ApiResult<String> {
        match self.by_arn(parameter, &[Kind::Policy])? {
            Target::Missing(_, error) => Err(error),
            _ => self.params.required(parameter).map(str::to_owned),
        }
    }

    fn requested_label(&self, kind: Kind) -> ApiResult<Label> {
        Ok(Label {
            name: kind.checked_name(self.params.required(kind.words().name)?)?.into(),
            id: self.inputs.id(kind.words().id_prefix),
            path: kind.checked_path(self.params.get("Path").unwrap_or("/"))?.into(),
            created_ms: self.inputs.now_ms,
            tags: self.tags.clone(),
            description: self.description(None)?,
        })
    }

    /// Returns the label of the entity to create, if its name is free.
    pub(super) fn new_label(&self, kind: Kind) -> ApiResult<Label> {
        let label = self.requested_label(kind)?;
        match kind.find(self.account, &label.name) {
            Some(_) => Err(ApiError::exists(kind.words().in_arn, &label.name)),
            None => Ok(label),
        }
    }

    /// Returns the description after the call. An empty parameter removes it.
    pub(super) fn description(&self, before: Option<&str>) -> ApiResult<Option<String>> {
        let text = self.params.get("Description").or(before).filter(|text| !text.is_empty());
        if text.is_some_and(|text| text.chars().count() > DESCRIPTION_CHARS_MAX) {
            return Err(ApiError::validation(format!(
                "Description is longer than {DESCRIPTION_CHARS_MAX} characters."
            )));
        }
        Ok(text.map(str::to_owned))
    }

    /// Returns whether `Status` is `Inactive` rather than `Active`.
    pub(super) fn deactivates(&self) -> ApiResult<bool> {
        self.params.required("Status")?;
        Ok(self.params.choice("Status", &["Active", "Inactive"])? == Some("Inactive"))
    }

    pub(super) fn path_prefix(&self) -> ApiResult<&'a str> {
        let prefix = Some(self.params.get("PathPrefix").unwrap_or("/")).filter(|prefix| prefix.starts_with('/'));
        prefix.ok_or_else(|| ApiError::validation("PathPrefix must begin with /."))
    }

    /// Returns the key of the last item of the page before.
    pub(super) fn marker(&self) -> &'a str {
        self.params.get("Marker").unwrap_or_default()
    }

    /// Answers with a page of items, which come in ascending order of their keys.
    pub(super) fn page<K: AsRef<str>, T>(
        &self,
        element: &'static str,
        items: impl IntoIterator<Item = (K, T)>,
        show: impl Fn(T) -> Value,
    ) -> ApiResult<Value> {
        let (shown, answer) = self.page_within(|_| false, items, show)?;
        Ok(answer.with(element, Value::List(shown)))
    }

    /// Returns a page, which `is_full` can end after any number of items, and an answer that says whether more follow.
    pub(super) fn page_within<K: AsRef<str>, T>(
        &self,
        is_full: impl Fn(usize) -> bool,
        items: impl IntoIterator<Item = (K, T)>,
        show: impl Fn(T) -> Value,
    ) -> ApiResult<(Vec<Value>, Value)> {
        let wanted = self.params.number("MaxItems", 1..=PAGE_ITEMS_MAX)?.unwrap_or(PAGE_ITEMS);
        let mut items = items.into_iter().skip_while(|(key, _)| key.as_ref() <= self.marker());
        let (mut shown, mut bytes, mut marker) = (Vec::new(), 0, None);
        while let Some((key, item)) = items.next() {
            let value = show(item);
            bytes += value.bytes();
            shown.push(value);
            if shown.len() as u64 == wanted || bytes > PAGE_BYTES_MAX || is_full(shown.len()) {
                marker = items.next().map(|_| key.as_ref().to_owned());
                break;
            }
        }
        Ok((shown, Value::record().with("IsTruncated", marker.is_some()).with("Marker", marker)))
    }
}

impl Context for Call<'_> {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        match (key, &self.target) {
            (ConditionKey::RequestTag(tag), _)
            | (ConditionKey::ResourceTag(tag) | ConditionKey::IamResourceTag(tag), Target::New(..)) => {
                Values::of_tag(&self.tags, tag)
            }
            (ConditionKey::ResourceTag(tag) | ConditionKey::IamResourceTag(tag), _) => {
                Values::of_tag(&self.resource()?.label().tags, tag)
            }
            (ConditionKey::TagKeys, _) => {
                Some(self.tags.keys().map(String::as_str).chain(self.tag_keys.iter().copied()).collect())
            }
            (ConditionKey::PolicyArn, _) => {
                let is_attachment =
                    ["iam:Attach", "iam:Detach"].iter().any(|verb| self.action.name().starts_with(verb));
                self.params.get("PolicyArn").filter(|_| is_attachment).map(Values::from)
            }
            (ConditionKey::PermissionsBoundary, _) => {
                let stored = || self.resource()?.permissions().boundary.as_deref();
                self.params.get("PermissionsBoundary").or_else(stored).map(Values::from)
            }
            _ => match self.caller {
                Caller::Principal { context, .. } => context.get(key),
                Caller::Operator { .. } => None,
            },
        }
    }
}
