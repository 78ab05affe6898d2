//! The policy compiler: checks a JSON document against the policy grammar, and builds its compiled form.

use super::action::{Action, ActionSet};
use super::compiled::{Compiled, Condition, Effect, Extent, Selection, Statement};
use super::condition_operator::Operator;
use super::context::{ConditionKey, SESSION_CLAIMS};
use super::json::{Json, quoted};
use super::pattern::{self, Budget};
use crate::arn::{self, Arn};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Longest policy document, in bytes, with its white space.
pub const POLICY_BYTES_MAX: usize = 20 << 10;

/// Steps for the action patterns of a document, for each of its bytes. So the size of the directory bounds the time that a
/// gateway takes to load it. Lowering this would make stored documents unreadable.
const ACTION_STEPS_PER_BYTE: usize = 64;

/// Marks the name of an account among principals.
pub(crate) const CANONICAL_USER: &str = "user:";

/// What a policy is attached to, which decides the elements that it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyKind {
    /// A user, a group, a role, a service account or a session: resources, but no principals.
    Identity,
    /// A bucket: principals, resources, and actions of S3.
    Bucket,
    /// A role, to say who may assume it: principals and actions of STS, but no resources.
    Trust,
}

/// Why a document is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// It is longer than [`POLICY_BYTES_MAX`].
    #[error("The policy exceeds the maximum size of {POLICY_BYTES_MAX} bytes")]
    TooLarge,
    /// It is not a policy, or has something that Plinth cannot evaluate.
    #[error("{0}")]
    Malformed(String),
}

impl PolicyError {
    pub(crate) fn about(what: &str, text: &str) -> Self {
        PolicyError::Malformed(format!("{what}: {}", quoted(text)))
    }
}

type Checked<T> = Result<T, PolicyError>;
type Members = BTreeMap<String, Json>;

fn require(holds: bool, what: &str, text: &str) -> Checked<()> {
    if holds { Ok(()) } else { Err(PolicyError::about(what, text)) }
}

fn missing(name: &str) -> PolicyError {
    PolicyError::about("Missing required field", name)
}

fn object(json: Json, name: &str) -> Checked<Members> {
    if let Json::Object(members) = json { Ok(members) } else { Err(PolicyError::about("Must be an object", name)) }
}

fn text(json: Json, name: &str) -> Checked<String> {
    if let Json::Text(text) = json { Ok(text) } else { Err(PolicyError::about("Must be a string", name)) }
}

fn optional_text(members: &mut Members, name: &str) -> Checked<Option<String>> {
    members.remove(name).map(|json| text(json, name)).transpose()
}

fn one_or_more(json: Json, name: &str) -> Checked<Vec<Json>> {
    let items = if let Json::List(items) = json { items } else { vec![json] };
    require(!items.is_empty(), "Must not be empty", name).map(|()| items)
}

fn texts(json: Json, name: &str) -> Checked<Vec<String>> {
    one_or_more(json, name)?.into_iter().map(|item| text(item, name)).collect()
}

/// Takes an element or its `Not` form, and says whether it was the latter.
fn either(members: &mut Members, negation: &str) -> Checked<(Json, bool)> {
    let name = &negation["Not".len()..];
    match (members.remove(name), members.remove(negation)) {
        (Some(json), None) => Ok((json, false)),
        (None, Some(json)) => Ok((json, true)),
        (None, None) => Err(missing(name)),
        (Some(_), Some(_)) => Err(PolicyError::Malformed(format!("A statement has both {name} and {negation}"))),
    }
}

fn nothing_else(members: &Members) -> Checked<()> {
    members.keys().try_for_each(|name| require(false, "Unknown or prohibited field", name))
}

/// Says whether a word can name a service of AWS that Plinth is not.
fn is_foreign(service: &str) -> bool {
    !service.is_empty()
        && service.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && !["s3", "iam", "sts"].iter().any(|ours| ours.eq_ignore_ascii_case(service))
}

fn index(length: usize) -> Checked<u16> {
    u16::try_from(length).map_err(|_| PolicyError::TooLarge)
}

pub(super) fn compile(document: &str, kind: PolicyKind) -> Checked<Compiled> {
    if document.len() > POLICY_BYTES_MAX {
        return Err(PolicyError::TooLarge);
    }
    if document.starts_with('\u{feff}') {
        return Err(PolicyError::Malformed("Policies must be valid JSON, without a byte order mark".into()));
    }
    let json = serde_json::from_str(document)
        .map_err(|error| PolicyError::Malformed(format!("Policies must be valid JSON: {error}")))?;
    let mut members = object(json, "Policy")?;
    let variables = match optional_text(&mut members, "Version")?.as_deref() {
        Some("2012-10-17") => true,
        Some("2008-10-17") | None => false,
        Some(other) => return Err(PolicyError::about("The policy must contain a valid version string", other)),
    };
    optional_text(&mut members, "Id")?;
    let statements = members.remove("Statement").ok_or_else(|| missing("Statement"))?;
    nothing_else(&members)?;
    let (output, sids, wildcards) = Default::default();
    let mut compiler = Compiler {
        kind,
        variables,
        output,
        sids,
        wildcards,
        budget: Budget::of(ACTION_STEPS_PER_BYTE * document.len()),
    };
    for (number, statement) in (1..).zip(one_or_more(statements, "Statement")?) {
        object(statement, "Statement").and_then(|it| compiler.statement(it)).map_err(|error| match error {
            PolicyError::Malformed(why) => PolicyError::Malformed(format!("{why} (statement {number})")),
            other => other,
        })?;
    }
    let mut output = compiler.output;
    output.public = output.is_public();
    output.prefix = output.shared_prefix().unwrap_or_default().into();
    output.statements.shrink_to_fit();
    output.conditions.shrink_to_fit();
    output.strings.shrink_to_fit();
    output.bytes.shrink_to_fit();
    Ok(output)
}

struct Compiler {
    kind: PolicyKind,
    /// In the older version of the language, `${…}` is ordinary text.
    variables: bool,
    output: Compiled,
    sids: BTreeSet<String>,
    /// The actions of the patterns that the document has had so far.
    wildcards: BTreeMap<String, ActionSet>,
    budget: Budget,
}

impl Compiler {
    fn statement(&mut self, mut members: Members) -> Checked<()> {
        let sid = optional_text(&mut members, "Sid")?.unwrap_or_default();
        let is_valid = self.kind == PolicyKind::Bucket || sid.bytes().all(|byte| byte.is_ascii_alphanumeric());
        require(is_valid, "Statement IDs (SID) must be alpha-numeric", &sid)?;
        require(sid.is_empty() || self.sids.insert(sid.clone()), "Statement IDs (SID) must be unique", &sid)?;
        let sid = self.push(sid.as_bytes())?;
        let effect = match optional_text(&mut members, "Effect")?.ok_or_else(|| missing("Effect"))?.as_str() {
            "Allow" => Effect::Allow,
            "Deny" => Effect::Deny,
            other => return Err(PolicyError::about("Invalid effect", other)),
        };
        let actions = self.actions(either(&mut members, "NotAction")?, effect)?;
        let principals = match self.kind {
            PolicyKind::Identity => Selection::ALL,
            _ => self.principals(either(&mut members, "NotPrincipal")?, effect)?,
        };
        let resources = match self.kind {
            PolicyKind::Trust => Selection::ALL,
            _ => self.resources(either(&mut members, "NotResource")?, effect)?,
        };
        let conditions = members.remove("Condition").map_or(Ok(0..0), |json| self.conditions(json))?;
        nothing_else(&members)?;
        let statement = Statement { actions, effect, sid, principals, resources, conditions };
        self.output.actions.add(&actions);
        self.output.statements.push(statement);
        Ok(())
    }

    fn push(&mut self, string: &[u8]) -> Checked<u16> {
        let Compiled { bytes, strings, .. } = &mut self.output;
        bytes.extend_from_slice(string);
        strings.push(Extent { end: index(bytes.len())?, literal: index(pattern::literal_bytes(string))? });
        index(strings.len() - 1)
    }

    fn next_string(&self) -> Checked<u16> {
        index(self.output.strings.len())
    }

    /// Compiles `Action` or `NotAction`. A name that matches nothing is accepted only where that allows less than its
    /// author meant.
    fn actions(&mut self, (json, negated): (Json, bool), effect: Effect) -> Checked<ActionSet> {
        let services: &[&str] = match self.kind {
            PolicyKind::Identity => &["s3:", "iam:", "sts:"],
            PolicyKind::Bucket => &["s3:"],
            PolicyKind::Trust => &["sts:"],
        };
        let (mut all, grants) = (ActionSet::default(), effect == Effect::Allow && !negated);
        for name in texts(json, "Action")? {
            let lower = name.to_ascii_lowercase();
            let is_ours = name == "*" || services.iter().any(|service| lower.starts_with(service));
            if grants && name.split_once(':').is_some_and(|(service, rest)| is_foreign(service) && !rest.is_empty()) {
                continue;
            }
            require(is_ours, "Policy has invalid action", &name)?;
            if let Some(action) = Action::of_alias(&name) {
                require(grants, &format!("Policy has invalid action, in place of {action}"), &name)?;
                continue;
            }
            if let Some(action) = Action::parse(&name) {
                all.insert(action);
                continue;
            }
            let set = self.wildcards.entry(lower).or_insert_with_key(|lower| {
                let (wanted, mut set) = (Vec::from_iter(lower.bytes().map(pattern::wildcard)), ActionSet::default());
                let (prefix, wanted) = wanted.split_at(pattern::literal_bytes(&wanted));
                let word = lower.split(['*', '?']).skip(1).max_by_key(|word| word.len()).unwrap_or_default();
                let found = Action::with_prefix(prefix).filter(|(_, rest)| {
                    self.budget.spend(2)
                        && rest.contains(word)
                        && pattern::matches(wanted, rest.as_bytes(), &self.budget)
                });
                found.for_each(|(action, _)| set.insert(action));
                set
            });
            require(!self.budget.is_spent(), "Policy has too many wildcards in actions", &name)?;
            // AWS checks the names in the policies of resources only.
            let may_be_unknown = grants && self.kind == PolicyKind::Identity;
            require(may_be_unknown || *set != ActionSet::default(), "Policy has invalid action", &name)?;
            all.add(set);
        }
        Ok(if negated { all.complement() } else { all })
    }

    fn principals(&mut self, (json, negated): (Json, bool), effect: Effect) -> Checked<Selection> {
        let may_negate = self.kind == PolicyKind::Bucket && effect == Effect::Deny;
        require(!negated || may_negate, "Only a Deny statement of a bucket policy can have", "NotPrincipal")?;
        let members = match json {
            Json::Text(ref star) if star == "*" => Members::from([("AWS".to_owned(), json)]),
            other => object(other, "Principal")?,
        };
        require(!members.is_empty(), "Must not be empty", "Principal")?;
        let start = self.next_string()?;
        for (class, names) in members {
            for name in texts(names, "Principal")? {
                let is_fixed = !name.is_empty() && !name.contains(['*', '?']);
                let entity = Arn::parse(&name).filter(|_| is_fixed).and_then(|arn| arn.entity());
                match (class.as_str(), entity.map(|(kind, _)| kind)) {
                    ("AWS", None) if name == "*" || arn::is_account_id(&name) => self.push(name.as_bytes())?,
                    ("AWS", Some("root" | "user" | "role" | "assumed-role")) => self.push(name.as_bytes())?,
                    ("Federated", Some("oidc-provider")) if self.kind == PolicyKind::Trust => {
                        self.push(name.as_bytes())?
                    }
                    ("CanonicalUser", None) if is_fixed && self.kind == PolicyKind::Bucket => {
                        self.push(format!("{CANONICAL_USER}{name}").as_bytes())?
                    }
                    // No service of AWS ever calls, so this names nobody.
                    ("Service", None) if is_fixed && name.ends_with(".amazonaws.com") => continue,
                    _ => return Err(PolicyError::about("Invalid principal in policy", &format!("{class}: {name}"))),
                };
            }
        }
        Ok(Selection { strings: start..self.next_string()?, negated })
    }

    fn resources(&mut self, (json, negated): (Json, bool), effect: Effect) -> Checked<Selection> {
        let start = self.next_string()?;
        for resource in texts(json, "Resource")? {
            let is_valid = match resource.splitn(6, ':').collect::<Vec<_>>()[..] {
                ["*"] | ["arn", "aws" | "*", "s3" | "iam" | "sts", "*"] => true,
                ["arn", "aws" | "*", "s3", "" | "*", "" | "*", rest] => !rest.is_empty(),
                ["arn", "aws" | "*", "iam" | "sts" | "*", "" | "*", account, rest] => {
                    !rest.is_empty() && (arn::is_account_id(account) || matches!(account, "*" | "aws"))
                }
                // It goes with the actions of that service, and matches nothing.
                ["arn", "aws" | "*", service, _, _, _] => is_foreign(service) && effect == Effect::Allow && !negated,
                _ => false,
            };
            require(is_valid, "Policy has invalid resource", &resource)?;
            self.pattern(&resource, true)?;
        }
        Ok(Selection { strings: start..self.next_string()?, negated })
    }

    fn conditions(&mut self, json: Json) -> Checked<Range<u16>> {
        let start = index(self.output.conditions.len())?;
        for (name, keys) in object(json, "Condition")? {
            let operator = Operator::parse(&name).ok_or_else(|| PolicyError::about("Invalid Condition type", &name))?;
            let (keys, mut seen) = (object(keys, &name)?, BTreeSet::new());
            require(!keys.is_empty(), "Must not be empty", &name)?;
            for (key_name, values) in keys {
                require(seen.insert(key_name.to_lowercase()), "Duplicate condition key", &key_name)?;
                let (key, suffix) = self.key(&key_name)?;
                let suffix = self.push(suffix.as_bytes())?;
                let first = self.next_string()?;
                for value in one_or_more(values, &key_name)? {
                    let value = if let Json::Scalar(value) = value { value } else { text(value, &key_name)? };
                    require(operator.comparison.accepts(&value), "Invalid value for its condition operator", &value)?;
                    self.pattern(&value, operator.comparison.has_wildcards())?;
                }
                let values = first..self.next_string()?;
                self.output.conditions.push(Condition { operator, key, suffix, values });
            }
        }
        Ok(start..index(self.output.conditions.len())?)
    }

    fn key<'a>(&self, name: &'a str) -> Checked<(u8, &'a str)> {
        let is_supplied = |(number, _): &(u8, &str)| match ConditionKey::decode(*number, &[]) {
            ConditionKey::Claim(_) if self.kind != PolicyKind::Trust => {
                name.rsplit(':').next().is_some_and(|claim| SESSION_CLAIMS.contains(&claim))
            }
            _ => true,
        };
        let key = ConditionKey::encode(name).filter(is_supplied);
        key.ok_or_else(|| PolicyError::about("Policy has an invalid condition key", name))
    }

    fn pattern(&mut self, whole: &str, wildcards: bool) -> Checked<u16> {
        let invalid = || PolicyError::about("Policy has an invalid variable", whole);
        let convert = |byte| if wildcards { pattern::wildcard(byte) } else { byte };
        let (mut bytes, mut rest) = (Vec::with_capacity(whole.len()), whole);
        while let Some((before, opened)) = rest.split_once("${").filter(|_| self.variables) {
            bytes.extend(before.bytes().map(convert));
            let variable;
            (variable, rest) = opened.split_once('}').ok_or_else(invalid)?;
            if matches!(variable, "*" | "?" | "$") {
                bytes.extend(variable.bytes());
                continue;
            }
            let (name, default) = variable.split_once(',').map_or((variable, None), |(name, text)| (name, Some(text)));
            let (key, suffix) = self.key(name.trim())?;
            bytes.extend([pattern::VARIABLE, key].into_iter().chain(suffix.bytes()));
            if let Some(default) = default {
                let default = default.trim().strip_prefix('\'').and_then(|text| text.strip_suffix('\''));
                bytes.push(pattern::DEFAULT);
                bytes.extend(default.ok_or_else(invalid)?.bytes());
            }
            bytes.push(pattern::VARIABLE);
        }
        bytes.extend(rest.bytes().map(convert));
        self.push(&bytes)
    }
}
