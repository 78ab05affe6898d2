//! The signed policy of a PostObject form: its expiry, and its conditions on the form's fields.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use std::ops::RangeInclusive;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::fields::Fields;
use crate::error::{Code, S3Error, S3Result, holds_a_key};
use crate::http::dates::Seconds;

/// A policy whose signature has been verified.
#[derive(Debug)]
pub(crate) struct Policy {
    pub expiration: Seconds,
    conditions: Vec<Condition>,
    /// The sizes of the file that all `content-length-range` conditions allow.
    pub file_bytes: RangeInclusive<u64>,
}

#[derive(Debug)]
struct Condition {
    /// `starts-with`, else `eq`.
    is_prefix: bool,
    /// As written: a dollar sign and the field's name.
    subject: String,
    value: String,
}

fn invalid(why: &str) -> S3Error {
    Code::InvalidPolicyDocument.with(format!("Invalid Policy: {why}"))
}

fn denied(why: &str) -> S3Error {
    Code::AccessDenied.with(format!("Invalid according to Policy: {why}"))
}

/// Removes what AWS allows in a policy beyond JSON: a comma before a closing bracket, and the backslash of `\$`.
fn as_json(policy: &[u8]) -> Vec<u8> {
    let (mut json, mut in_string, mut rest) = (Vec::with_capacity(policy.len()), false, policy);
    while let [byte, after @ ..] = rest {
        rest = after;
        match (byte, after) {
            (b'\\', [b'$', ..]) if in_string => {}
            (b'\\', [escaped, after @ ..]) if in_string => {
                json.extend([*byte, *escaped]);
                rest = after;
            }
            (b',', _) if !in_string && matches!(after.trim_ascii_start(), [b']' | b'}', ..]) => {}
            _ => {
                in_string ^= *byte == b'"';
                json.push(*byte);
            }
        }
    }
    json
}

impl Policy {
    /// Reads the field `policy`.
    ///
    /// # Errors
    /// `InvalidPolicyDocument` for anything that is not understood.
    pub fn read(encoded: &str) -> S3Result<Self> {
        let encoded: Vec<u8> = encoded.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
        let json = BASE64.decode(encoded).map_err(|_| invalid("it is not base64."))?;
        let Ok(Value::Object(members)) = serde_json::from_slice(&as_json(&json)) else {
            return Err(invalid("it is not a JSON object."));
        };
        if let Some(name) = members.keys().find(|name| !matches!(name.as_str(), "expiration" | "conditions")) {
            return Err(invalid(&format!("it has the unknown member '{name}'.")));
        }
        let expiration = members.get("expiration").and_then(Value::as_str).filter(|text| text.contains('T'));
        let expiration = expiration.and_then(|text| OffsetDateTime::parse(text, &Rfc3339).ok());
        let expiration = expiration.ok_or_else(|| invalid("it needs an expiration such as 2030-01-01T12:00:00Z."))?;
        let conditions = members.get("conditions").and_then(Value::as_array);
        let mut policy = Policy {
            expiration: Seconds(expiration.unix_timestamp()),
            conditions: Vec::new(),
            file_bytes: 0..=u64::MAX,
        };
        for condition in conditions.ok_or_else(|| invalid("it needs a list of conditions."))? {
            policy.add(condition).ok_or_else(|| invalid(&format!("{condition} is not a condition.")))?;
        }
        Ok(policy)
    }

    fn add(&mut self, condition: &Value) -> Option<()> {
        let (is_prefix, subject, value) = match condition {
            Value::Object(members) if members.len() == 1 => {
                members.iter().next().map(|(name, value)| (false, format!("${name}"), value))?
            }
            Value::Array(items) => {
                let [operator, first, second] = items.as_slice() else { return None };
                match operator.as_str()?.to_ascii_lowercase().as_str() {
                    "eq" => (false, first.as_str()?.to_owned(), second),
                    "starts-with" => (true, first.as_str()?.to_owned(), second),
                    "content-length-range" => {
                        let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
                        let (least, most) = self.file_bytes.clone().into_inner();
                        self.file_bytes = least.max(number(first)?)..=most.min(number(second)?);
                        return Some(());
                    }
                    _ => return None,
                }
            }
            _ => return None,
        };
        self.conditions.push(Condition { is_prefix, subject, value: value.as_str()?.to_owned() });
        Some(())
    }

    /// Checks a form that was sent to a bucket: every condition holds, and every field has one (F1).
    ///
    /// # Errors
    /// `AccessDenied`.
    pub(super) fn check(&self, fields: &Fields, bucket: &str, now: Seconds) -> S3Result<()> {
        if now > self.expiration {
            return Err(denied("Policy expired."));
        }
        let mut covered = ["policy", "x-amz-signature", "awsaccesskeyid", "signature"].map(str::to_owned).to_vec();
        for Condition { is_prefix, subject, value } in &self.conditions {
            let name = subject.strip_prefix('$').map(str::to_ascii_lowercase);
            let holds = |name: &String| match if name == "bucket" { Some(bucket) } else { fields.get(name) } {
                None => name.starts_with("x-ignore-"),
                Some(sent) if !is_prefix => sent == value,
                // Of several media types a browser takes the last.
                Some(sent) if name == "content-type" => sent.split(',').all(|one| one.trim().starts_with(value)),
                Some(sent) => sent.starts_with(value),
            };
            let Some(name) = name.filter(holds) else {
                let operator = if *is_prefix { "starts-with" } else { "eq" };
                let value = if holds_a_key(subject) { "" } else { value };
                return Err(denied(&format!("Policy Condition failed: [\"{operator}\", \"{subject}\", \"{value}\"]")));
            };
            covered.push(name);
        }
        let mut names = std::iter::once("bucket").chain(fields.pairs().map(|(name, _)| name));
        match names.find(|name| !covered.iter().any(|known| known == name)) {
            Some(name) => Err(denied(&format!("Extra input fields: {name}"))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const VALID: &str = r#"{"expiration": "2030-01-01T00:00:00.000Z", "conditions": [{"Bucket": "b"},
        ["StArTs-WiTh", "$KEY", "a/"], ["content-length-range", 1, "9"], ["content-length-range", 0, 7]]}"#;

    fn read(json: &[u8]) -> S3Result<Policy> {
        Policy::read(&BASE64.encode(json))
    }

    #[test]
    fn a_policy_that_is_not_understood_whole_is_refused() {
        assert_eq!(read(VALID.as_bytes()).expect("valid").file_bytes, 1..=7);
        assert_eq!(Policy::read("!").expect_err("no base64").code(), Code::InvalidPolicyDocument);
        for (from, to) in [
            ("expiration", "EXPIRATION"),
            ("conditions", "Conditions"),
            ("{\"exp", "{\"more\": 1, \"exp"),
            ("01T00", "01 00"),
            ("{\"Bucket\": \"b\"}", "{}"),
            ("\"b\"}", "\"b\", \"acl\": \"\"}"),
            ("\"b\"}", "true}"),
            ("StArTs-WiTh", "ends-with"),
            (", \"a/\"", ""),
            (", 1,", ", -1,"),
            ("\"9\"", "\"nine\""),
            ("]]}", "]]"),
        ] {
            let error = read(VALID.replace(from, to).as_bytes()).expect_err(to);
            assert_eq!(error.code(), Code::InvalidPolicyDocument, "{to}");
        }
        read("[".repeat(15_000).as_bytes()).expect_err("too deep, and no overflow of the stack");
    }

    #[test]
    fn f1_a_policy_may_have_trailing_commas_and_escaped_dollars() {
        let json = br#"{"expiration": "2030-01-01T00:00:00Z", "conditions": [["eq", "$key", "\$\\$\",]",] , ],}"#;
        assert_eq!(read(json).expect("as AWS reads it").conditions[0].value, r#"$\$",]"#);
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(512))]

        #[test]
        fn no_change_of_a_byte_opens_another_bucket(at in 0..VALID.len(), byte in any::<u8>()) {
            let mut json = VALID.as_bytes().to_vec();
            json[at] = byte;
            let fields = Fields::new(vec![("key".into(), b"a/k".to_vec())], "").unwrap();
            prop_assert!(read(&json).and_then(|policy| policy.check(&fields, "other", Seconds(0))).is_err());
        }
    }
}
