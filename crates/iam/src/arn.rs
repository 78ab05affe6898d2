//! Amazon Resource Names: how policies and answers name accounts, identities, buckets and objects.

use plinth_protocol::iam::Label;

/// What precedes the name of a bucket.
pub const S3_PREFIX: &str = "arn:aws:s3:::";

/// An ARN of the partition `aws`, without a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arn<'a> {
    /// `s3`, `iam` or `sts`, if it is one of ours.
    pub service: &'a str,
    /// An account's id; `aws` for a built-in policy; empty for S3.
    pub account: &'a str,
    /// The rest, such as `user/path/name`.
    pub resource: &'a str,
}

impl<'a> Arn<'a> {
    /// Splits an ARN into its parts.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (service, rest) = text.strip_prefix("arn:aws:")?.split_once(':')?;
        let (account, resource) = rest.strip_prefix(':')?.split_once(':')?;
        Some(Arn { service, account, resource })
    }

    /// Returns the kind and the name of an account's entity, without its path: `("user", "ann")`, `("root", "")`,
    /// `("oidc-provider", "host/path")`, or `("assumed-role", ROLE)`.
    pub fn entity(&self) -> Option<(&'a str, &'a str)> {
        let (kind, name) = match (self.service, self.resource.split_once('/')) {
            _ if !is_account_id(self.account) => return None,
            ("iam", None) if self.resource == "root" => return Some(("root", "")),
            ("iam", Some(provider @ ("oidc-provider", _))) => provider,
            ("iam", Some((kind @ ("user" | "group" | "role" | "policy" | "service-account"), _))) => {
                (kind, self.name())
            }
            ("sts", Some((kind @ "assumed-role", rest))) => {
                (kind, rest.split_once('/').filter(|(_, session)| !session.is_empty() && !session.contains('/'))?.0)
            }
            _ => return None,
        };
        (!name.is_empty()).then_some((kind, name))
    }

    /// Returns what follows the last `/`.
    pub fn name(&self) -> &'a str {
        self.resource.rsplit_once('/').map_or(self.resource, |(_, name)| name)
    }

    /// Says whether the resource is of this kind, and has exactly this path and name.
    pub fn is(&self, kind: &str, label: &Label) -> bool {
        self.resource.strip_prefix(kind).and_then(|rest| rest.strip_prefix(&label.path)) == Some(&label.name)
    }
}

/// Says whether a text is twelve digits.
pub fn is_account_id(text: &str) -> bool {
    text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the ARN of an account.
pub fn root(account_id: &str) -> String {
    ["arn:aws:iam::", account_id, ":root"].concat()
}

/// Returns the ARN of a `user`, `group`, `role`, `policy` or `service-account`.
pub fn entity(account_id: &str, kind: &str, label: &Label) -> String {
    ["arn:aws:iam::", account_id, ":", kind, &label.path, &label.name].concat()
}

/// Returns the ARN of an OpenID Connect provider, whose name is its URL without the scheme.
pub fn provider(account_id: &str, name: &str) -> String {
    ["arn:aws:iam::", account_id, ":oidc-provider/", name].concat()
}

/// Returns the ARN of a role's session.
pub fn assumed_role(account_id: &str, role: &str, session: &str) -> String {
    ["arn:aws:sts::", account_id, ":assumed-role/", role, "/", session].concat()
}

/// Returns the ARN of a bucket.
pub fn bucket(name: &str) -> String {
    [S3_PREFIX, name].concat()
}

/// Returns the ARN of an object.
pub fn object(bucket: &str, key: &str) -> String {
    [S3_PREFIX, bucket, "/", key].concat()
}
