//! A reference policy evaluator that shares no code with the real one. It interprets the JSON, without regard to speed.

use serde_json::Value;

#[derive(Debug)]
pub struct Request<'a> {
    pub action: &'a str,
    pub resource: String,
    pub facts: Vec<(&'a str, &'a str)>,
}

pub fn list(value: &Value) -> Vec<&Value> {
    match value {
        Value::Null => vec![],
        Value::Array(items) => items.iter().collect(),
        one => vec![one],
    }
}

fn any(value: &Value, test: impl Fn(&str) -> bool) -> bool {
    list(value).iter().any(|item| test(item.as_str().unwrap()))
}

/// Reads a number, or a time on 1 January 1970 in its first minute.
fn number(text: &str) -> f64 {
    text.trim_start_matches("1970-01-01T00:00:").trim_end_matches('Z').parse().unwrap()
}

fn bits(address: &str) -> String {
    match address.parse().unwrap() {
        std::net::IpAddr::V4(address) => format!("4{:032b}", u32::from(address)),
        std::net::IpAddr::V6(address) => format!("6{:0128b}", u128::from(address)),
    }
}

impl Request<'_> {
    fn values(&self, key: &str) -> Vec<&str> {
        self.facts.iter().filter(|fact| fact.0.eq_ignore_ascii_case(key)).map(|fact| fact.1).collect()
    }

    fn like(&self, pattern: &str, text: &str, wild: bool) -> bool {
        let then = |pattern, text: Option<&str>| text.is_some_and(|text| self.like(pattern, text, wild));
        if let Some((variable, rest)) = pattern.strip_prefix("${").and_then(|rest| rest.split_once('}')) {
            let mut parts = variable.trim_end_matches('\'').split(", '");
            let value = match self.values(parts.next().unwrap())[..] {
                _ if variable.len() == 1 => Some(variable),
                [value] => Some(value),
                _ => parts.next(),
            };
            return then(rest, value.and_then(|value| text.strip_prefix(value)));
        }
        let mut rest = pattern.chars();
        match rest.next() {
            None => text.is_empty(),
            Some('*') if wild => (0..=text.len()).any(|at| then(rest.as_str(), text.get(at..))),
            Some(first) => then(rest.as_str(), text.strip_prefix(|found| found == first || (wild && first == '?'))),
        }
    }

    fn compare(&self, operator: &str, found: &str, wanted: &str) -> bool {
        match operator.trim_start_matches("Numeric").trim_start_matches("Date") {
            "StringEquals" | "BinaryEquals" | "Bool" => self.like(wanted, found, false),
            "StringEqualsIgnoreCase" => wanted.to_uppercase() == found.to_uppercase(),
            "StringLike" => self.like(wanted, found, true),
            "ArnLike" | "ArnEquals" => {
                wanted.splitn(6, ':').zip(found.splitn(6, ':')).all(|(a, b)| self.like(a, b, true))
            }
            "Equals" => number(found) == number(wanted),
            "LessThan" => number(found) < number(wanted),
            "LessThanEquals" => number(found) <= number(wanted),
            "GreaterThan" => number(found) > number(wanted),
            "GreaterThanEquals" => number(found) >= number(wanted),
            "IpAddress" => match wanted.split_once('/') {
                Some((network, length)) => bits(found).starts_with(&bits(network)[..=length.parse().unwrap()]),
                None => found == wanted,
            },
            other => panic!("{other}"),
        }
    }

    fn holds(&self, operator: &str, key: &str, wanted: &Value) -> bool {
        let (values, negated) = (self.values(key), operator.contains("Not"));
        let base = operator.rsplit(':').next().unwrap().replace("Not", "").replace("IfExists", "");
        let is_listed = |found: &&str| any(wanted, |wanted| self.compare(&base, found, wanted));
        match operator.split(':').next().unwrap() {
            "Null" => any(wanted, |wanted| wanted == values.is_empty().to_string()),
            _ if operator.ends_with("IfExists") && values.is_empty() => true,
            "ForAllValues" => values.iter().all(|found| is_listed(found) != negated),
            "ForAnyValue" => values.iter().any(|found| is_listed(found) != negated),
            _ => values.iter().any(is_listed) != negated,
        }
    }

    /// Says whether a statement with this effect matches. `Principal` has to have one of `names`, and `NotPrincipal` none
    /// of `own_names`.
    pub fn finds(&self, statements: &Value, effect: &str, names: &[String], own_names: &[String]) -> bool {
        let is_action = |pattern: &str| self.like(&pattern.to_lowercase(), &self.action.to_lowercase(), true);
        let is_resource = |pattern: &str| self.like(pattern, &self.resource, true);
        let has = |value: &Value, names: &[String]| any(&value["AWS"], |name| names.contains(&name.to_owned()));
        list(statements).iter().any(|statement| {
            statement.as_object().unwrap().iter().all(|(element, value)| match element.as_str() {
                "Effect" => value == effect,
                "Action" => any(value, is_action),
                "NotAction" => !any(value, is_action),
                "Resource" => any(value, is_resource),
                "NotResource" => !any(value, is_resource),
                "Principal" => has(value, names),
                "NotPrincipal" => !has(value, own_names),
                _ => value.as_object().unwrap().iter().all(|(operator, keys)| {
                    keys.as_object().unwrap().iter().all(|(key, wanted)| self.holds(operator, key, wanted))
                }),
            })
        })
    }
}

/// A caller, and the statements of all policies that bear on it.
#[derive(Debug, Default)]
pub struct Caller {
    pub is_root: bool,
    pub account: Option<&'static str>,
    pub own_names: Vec<String>,
    pub account_names: Vec<String>,
    pub identity: Vec<Value>,
    /// The boundary, the service account's policy, and the session's policies as one.
    pub limits: Vec<Value>,
    pub bucket: Value,
}

pub fn decide(caller: &Caller, request: &Request<'_>) -> &'static str {
    let Caller { own_names, identity, limits, bucket, .. } = caller;
    let all_names = [own_names.clone(), caller.account_names.clone()].concat();
    let finds = |policy, effect| request.finds(policy, effect, &all_names, own_names);
    if identity.iter().chain(limits).chain([bucket]).any(|policy| finds(policy, "Deny")) {
        return "explicit";
    }
    let by_identity = caller.is_root || identity.iter().any(|policy| finds(policy, "Allow"));
    let allowed = match caller.account {
        None => finds(bucket, "Allow"),
        Some("own") => by_identity || request.finds(bucket, "Allow", own_names, own_names),
        Some(_) => by_identity && finds(bucket, "Allow"),
    };
    if allowed && limits.iter().all(|policy| finds(policy, "Allow")) { "allowed" } else { "implicit" }
}
