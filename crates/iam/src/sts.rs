//! The actions of the Security Token Service (STS): decides whether a caller gets a temporary session, and which one.
//! docs/sts.md states the rules.

use crate::api::{ApiError, ApiResult, Params, Value};
use crate::arn::{self, Arn};
use crate::authorisation::{Resource, authorise};
use crate::directory::{Account, Directory, account_id};
use crate::keys::KeyError;
use crate::oidc::{WEB_TOKEN_BYTES_MAX, WebIdentity, WebTokenError, strings};
use crate::policy::{Action, ConditionKey, Context, Policy, PolicyKind, SESSION_CLAIMS, Values};
use crate::principal::{Principal, Resolved, Session, managed_policy};
use crate::secret::SecretError;
use crate::session::{Parent, SESSION_S_MAX, SessionClaims, TOKEN_BYTES_MAX};
use plinth_protocol::iam::{RoleRow, SessionKeyRow};
use plinth_protocol::{Failure, Hidden};
use std::collections::BTreeMap;

/// Shortest session, in seconds.
const SESSION_S_MIN: u64 = 900;
/// The default duration of a role's session, and the longest that a role or GetSessionToken with a root key gets.
const HOUR_S: u64 = 3600;
/// Longest inline session policy, in characters.
const POLICY_CHARS_MAX: usize = 2048;
/// Most managed session policies.
const POLICY_ARNS_MAX: usize = 10;
/// Longest session name or source identity, and longest external id, in bytes.
const NAME_BYTES_MAX: usize = 64;
const EXTERNAL_ID_BYTES_MAX: usize = 1224;
const ROLE_PARAMETERS: &[&str] = &["RoleArn", "RoleSessionName", "DurationSeconds", "Policy", "PolicyArns[].arn"];
const TAGS_CLAIM: &str = "https://aws.amazon.com/tags";
const SOURCE_IDENTITY_CLAIM: &str = "https://aws.amazon.com/source_identity";

impl From<WebTokenError> for ApiError {
    fn from(error: WebTokenError) -> Self {
        let code = match error {
            WebTokenError::Invalid(_) => "InvalidIdentityToken",
            WebTokenError::Expired => "ExpiredTokenException",
            WebTokenError::Unreachable => "IDPCommunicationError",
        };
        ApiError::new(400, code, error.to_string())
    }
}

impl From<KeyError> for ApiError {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Failed(failure) => failure.into(),
            KeyError::ExpiredToken => ApiError::new(403, "ExpiredToken", "The provided token has expired."),
            _ => ApiError::new(403, "InvalidClientTokenId", "The security token included in the request is invalid."),
        }
    }
}

/// Answers GetCallerIdentity, which needs no permission.
pub fn caller_identity(directory: &Directory, caller: &Principal, params: &Params) -> ApiResult<Value> {
    params.check_known(&[])?;
    let account = caller.account().ok_or_else(ApiError::unsigned)?;
    let answer = Value::record().with("Arn", caller.arn(directory)).with("UserId", caller.user_id(directory));
    Ok(answer.with("Account", account_id(account)))
}

/// Returns the token of an AssumeRoleWithWebIdentity call.
pub fn web_token(params: &Params) -> ApiResult<&str> {
    params.check_known(&[ROLE_PARAMETERS, &["WebIdentityToken"]].concat())?;
    // SDKs send a token's file as it is, with its last line feed.
    let token = Some(params.required("WebIdentityToken")?.trim()).filter(|token| token.len() <= WEB_TOKEN_BYTES_MAX);
    token
        .ok_or_else(|| ApiError::validation(format!("WebIdentityToken must have at most {WEB_TOKEN_BYTES_MAX} bytes.")))
}

/// A request for a session.
pub struct SessionRequest<'a> {
    /// The directory with every change that was acknowledged before the request.
    pub directory: &'a Directory,
    /// The parameters.
    pub params: &'a Params,
    /// The condition keys that every request has.
    pub context: &'a dyn Context,
    /// The wall clock.
    pub now_ms: u64,
}

/// A session that is allowed, but not signed yet.
pub struct NewSession {
    claims: SessionClaims,
    answer: Value,
}

impl NewSession {
    /// Signs the session, and returns the action's answer.
    pub fn sign(self, key: &SessionKeyRow, wrapping_key: &[u8]) -> ApiResult<Value> {
        let NewSession { claims, answer } = self;
        let hidden = |text: Result<String, SecretError>| text.map(Hidden).map_err(Failure::from);
        let token = hidden(claims.sign(key, wrapping_key))?;
        let percent = (token.len() * 100).div_ceil(TOKEN_BYTES_MAX) as u64;
        if percent > 100 {
            let text = format!("Packed size of session policies and tags consumes {percent}% of allotted space.");
            return Err(ApiError::new(400, "PackedPolicyTooLarge", text));
        }
        let credentials = Value::record()
            .with("AccessKeyId", &claims.jti)
            .with("SecretAccessKey", Value::Secret(hidden(claims.secret(key, wrapping_key))?))
            .with("SessionToken", Value::Secret(token))
            .with("Expiration", Value::Time(claims.exp * 1000));
        let is_packed = claims.policy.is_some() || !claims.policy_arns.is_empty() || !claims.tags.is_empty();
        Ok(answer.with("Credentials", credentials).with("PackedPolicySize", is_packed.then_some(percent)))
    }
}

impl SessionRequest<'_> {
    /// Decides GetSessionToken for the holder of an access key.
    pub fn get_session_token(&self, caller: &Principal, access_key: &str) -> ApiResult<NewSession> {
        self.params.check_known(&["DurationSeconds"])?;
        let duration_s = self.duration_s()?.unwrap_or(SESSION_S_MAX);
        let denied = || ApiError::access_denied("GetSessionToken needs an access key, not session credentials.");
        let resolved = Resolved::find(self.directory, caller).ok_or_else(denied)?;
        let account = resolved.account.ok_or_else(denied)?;
        let resource = Resource::Account { account: &account.name, arn: "*" };
        authorise(self.directory, caller, Action::GetSessionToken, resource, self.context).map_err(|_| denied())?;
        let duration_s = if resolved.is_root() { duration_s.min(HOUR_S) } else { duration_s };
        let revoked_ms = resolved.user.and_then(|user| user.row.revoke_before_ms);
        let claims = self.begin(account, Parent::Key(access_key.to_owned()), revoked_ms, duration_s);
        Ok(NewSession { claims, answer: Value::record() })
    }

    /// Decides AssumeRole.
    pub fn assume_role(&self, caller: &Principal) -> ApiResult<NewSession> {
        let own = ["ExternalId", "SourceIdentity", "Tags[].Key", "Tags[].Value", "TransitiveTagKeys[]"];
        self.params.check_known(&[ROLE_PARAMETERS, &own].concat())?;
        let mut terms = Terms::read(self, self.params)?;
        let chained = Resolved::find(self.directory, caller).and_then(|caller| caller.role.and(caller.session));
        if let Some(session) = chained {
            terms.inherit(session)?;
        }
        self.assume(caller, Action::AssumeRole, terms)
    }

    /// Decides AssumeRoleWithWebIdentity for the holder of a verified token.
    pub fn assume_role_with_web_identity(&self, identity: &WebIdentity) -> ApiResult<NewSession> {
        let terms = Terms::read(self, &claimed_params(identity)?)?;
        let mut claims = identity.claims();
        // The party that a token was given to is its audience, whoever else it names.
        let audiences = claims.get("azp").or(claims.get("aud"));
        let trusted = self.directory.account_by_id(terms.role.account).and_then(|account| {
            let provider = &account.providers.get(identity.issuer().split_once("://")?.1)?.row;
            let audience = audiences?.iter().find(|audience| provider.audiences.contains(audience))?;
            (provider.url == identity.issuer()).then(|| (&provider.label, audience.clone()))
        });
        let untrusted = WebTokenError::Invalid("the account has no provider for its issuer and audience");
        let (provider, audience) = trusted.ok_or(untrusted)?;
        let original = claims.insert("aud".into(), vec![audience.clone()]);
        claims.insert("oaud".into(), original.unwrap_or_default());
        let provider_arn = arn::provider(terms.role.account, &provider.name);
        let caller = Principal::Federated { provider_arn: provider_arn.clone(), claims: claims.clone() };
        let mut session = self.assume(&caller, Action::AssumeRoleWithWebIdentity, terms)?;
        claims.retain(|name, _| SESSION_CLAIMS.contains(&name.as_str()));
        (session.claims.provider, session.claims.claims) = (Some((provider_arn, provider.id.clone())), claims);
        let answer = session.answer.with("SubjectFromWebIdentityToken", identity.subject()).with("Audience", audience);
        Ok(NewSession { answer: answer.with("Provider", identity.issuer()), ..session })
    }

    fn duration_s(&self) -> ApiResult<Option<u64>> {
        self.params.number("DurationSeconds", SESSION_S_MIN..=SESSION_S_MAX)
    }

    fn begin(&self, account: &Account, parent: Parent, revoked_ms: Option<u64>, duration_s: u64) -> SessionClaims {
        let claims = SessionClaims::new(&account.name, parent, self.now_ms, duration_s);
        claims.allowed_by(self.directory, account, revoked_ms)
    }

    /// Returns the role if the caller may assume it. The refusal tells nothing about the role or its account.
    fn allowed_role(&self, caller: &Principal, action: Action, terms: &Terms<'_>) -> ApiResult<(&Account, &RoleRow)> {
        let denied = |action: Action| {
            let (user, role) = (caller.arn(self.directory), self.params.get("RoleArn").unwrap_or_default());
            let action = action.name();
            ApiError::access_denied(format!("User: {user} is not authorized to perform: {action} on resource: {role}"))
        };
        let account = self.directory.account_by_id(terms.role.account).ok_or_else(|| denied(action))?;
        let role = account.roles.get(terms.role.name()).filter(|role| terms.role.is("role", &role.row.label));
        let role = &role.ok_or_else(|| denied(action))?.row;
        let tagging = (!terms.tags.is_empty()).then_some(Action::TagSession);
        let naming = terms.source.is_some().then_some(Action::SetSourceIdentity);
        for action in [Some(action), tagging, naming].into_iter().flatten() {
            let resource = Resource::Role { account: &account.name, role: &role.label.name };
            authorise(self.directory, caller, action, resource, terms).map_err(|_| denied(action))?;
        }
        Ok((account, role))
    }

    fn assume(&self, caller: &Principal, action: Action, terms: Terms<'_>) -> ApiResult<NewSession> {
        let policy = self.params.get("Policy").map(session_policy).transpose()?;
        let policy_arns = self.params.fields("PolicyArns", "arn")?;
        if policy_arns.len() > POLICY_ARNS_MAX {
            return Err(ApiError::validation(format!("PolicyArns must have at most {POLICY_ARNS_MAX} members.")));
        }
        let (account, role) = self.allowed_role(caller, action, &terms)?;
        if terms.duration_s > u64::from(role.session_s_max) {
            let text = "The requested DurationSeconds exceeds the MaxSessionDuration set for this role.";
            return Err(ApiError::validation(text));
        }
        if let Some(absent) = policy_arns.iter().find(|arn| managed_policy(account, arn).is_none()) {
            return Err(ApiError::malformed_policy(format!("The role's account has no policy {absent}.")));
        }
        let user = Value::record()
            .with("AssumedRoleId", format!("{}:{}", role.label.id, terms.name))
            .with("Arn", arn::assumed_role(&account.id, &role.label.name, terms.name));
        let answer = Value::record().with("AssumedRoleUser", user).with("SourceIdentity", terms.source.as_ref());
        let mut claims =
            self.begin(account, Parent::Role(role.label.id.clone()), role.revoke_before_ms, terms.duration_s);
        (claims.name, claims.source) = (terms.name.to_owned(), terms.source);
        (claims.policy, claims.policy_arns) = (policy, policy_arns.into_iter().map(str::to_owned).collect());
        (claims.tags, claims.transitive) = (terms.tags, terms.transitive);
        Ok(NewSession { claims, answer })
    }
}

/// Checks a session policy, and returns it without indentation. JSON has no line break within a string.
fn session_policy(document: &str) -> ApiResult<String> {
    if document.chars().count() > POLICY_CHARS_MAX {
        return Err(ApiError::validation(format!("Policy must have at most {POLICY_CHARS_MAX} characters.")));
    }
    Policy::parse(document, PolicyKind::Identity).map_err(ApiError::malformed_policy)?;
    Ok(document.lines().map(str::trim_ascii).collect())
}

/// Returns the tags and the source identity that an issuer has set, as the parameters that AssumeRole has for them.
fn claimed_params(identity: &WebIdentity) -> Result<Params, WebTokenError> {
    let malformed = WebTokenError::Invalid("its tags or its source identity are malformed");
    let only = |value| <[String; 1]>::try_from(strings(value)).map(|[only]| only).map_err(|_| malformed);
    let source = identity.claim(SOURCE_IDENTITY_CLAIM).map(only).transpose()?;
    let params = Params::default().with_some("SourceIdentity", source);
    let Some(claim) = identity.claim(TAGS_CLAIM) else { return Ok(params) };
    let tags = claim["principal_tags"].as_object().ok_or(malformed)?;
    let tags = tags.iter().map(|(key, value)| Ok((key, only(value)?))).collect::<Result<Vec<_>, WebTokenError>>()?;
    Ok(params.with_tags(tags).with_list("TransitiveTagKeys", strings(&claim["transitive_tag_keys"])))
}

/// What a caller asks of a role. Policies see it as condition keys.
struct Terms<'a> {
    context: &'a dyn Context,
    role: Arn<'a>,
    name: &'a str,
    duration_s: u64,
    external_id: Option<&'a str>,
    source: Option<String>,
    tags: BTreeMap<String, String>,
    /// Keys of `tags`.
    transitive: Vec<String>,
}

impl<'a> Terms<'a> {
    /// Reads a request, with tags and source identity from `attributes`.
    fn read(request: &SessionRequest<'a>, attributes: &Params) -> ApiResult<Self> {
        let (params, tags) = (request.params, attributes.tags()?);
        let role = Arn::parse(params.required("RoleArn")?).filter(|arn| matches!(arn.entity(), Some(("role", _))));
        let of_tags = |key| tag_key(&tags, key).ok_or_else(|| bad_tag(key, "is transitive, but not among the tags"));
        word(params, "RoleSessionName", NAME_BYTES_MAX, "")?;
        Ok(Terms {
            context: request.context,
            role: role.ok_or_else(|| ApiError::validation("RoleArn is not the ARN of a role."))?,
            name: params.required("RoleSessionName")?,
            duration_s: request.duration_s()?.unwrap_or(HOUR_S),
            external_id: word(params, "ExternalId", EXTERNAL_ID_BYTES_MAX, ":/")?,
            source: word(attributes, "SourceIdentity", NAME_BYTES_MAX, "")?.map(str::to_owned),
            transitive: attributes.tag_keys("TransitiveTagKeys")?.into_iter().map(of_tags).collect::<ApiResult<_>>()?,
            tags,
        })
    }

    /// Adds what passes from one role's session to the next.
    fn inherit(&mut self, session: &Session) -> ApiResult<()> {
        if self.duration_s > HOUR_S {
            let text =
                "The requested DurationSeconds exceeds the 1 hour session limit for roles assumed by role chaining.";
            return Err(ApiError::validation(text));
        }
        if let Some(source) = &session.source_identity
            && self.source.replace(source.clone()).is_some_and(|asked| asked != *source)
        {
            return Err(ApiError::validation("The source identity is already set for this assume role session."));
        }
        for (key, value) in session.tags.iter().filter(|(key, _)| session.transitive_tags.contains(key)) {
            if tag_key(&self.tags, key).is_some() {
                return Err(bad_tag(key, "is inherited from the calling session, and cannot be replaced"));
            }
            self.tags.insert(key.clone(), value.clone());
            self.transitive.push(key.clone());
        }
        Ok(())
    }
}

impl Context for Terms<'_> {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        match key {
            ConditionKey::ExternalId => self.external_id.map(Into::into),
            ConditionKey::RoleSessionName => Some(self.name.into()),
            ConditionKey::StsSourceIdentity => self.source.as_deref().map(Into::into),
            ConditionKey::TransitiveTagKeys => Some(self.transitive.iter().collect()),
            ConditionKey::TagKeys => Some(self.tags.keys().collect()),
            ConditionKey::RequestTag(tag) => Values::of_tag(&self.tags, tag),
            _ => self.context.get(key),
        }
    }
}

fn tag_key(tags: &BTreeMap<String, String>, key: &str) -> Option<String> {
    tags.keys().find(|known| known.to_lowercase() == key.to_lowercase()).cloned()
}

fn bad_tag(key: &str, reason: &str) -> ApiError {
    ApiError::new(400, "InvalidParameterValue", format!("The tag {key} {reason}."))
}

/// Returns a parameter that consists of the characters of IAM's names, and of `more`.
fn word<'a>(params: &'a Params, name: &str, bytes_max: usize, more: &str) -> ApiResult<Option<&'a str>> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_+=,.@-".contains(c) || more.contains(c);
    match params.get(name) {
        Some(text) if !(2..=bytes_max).contains(&text.len()) || !text.chars().all(is_allowed) => {
            Err(ApiError::validation(format!("{name} must have 2 to {bytes_max} letters, digits and _+=,.@-{more}.")))
        }
        text => Ok(text),
    }
}
