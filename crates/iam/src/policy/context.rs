//! The condition keys of policies, and the request context from which an evaluation gets their values.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

macro_rules! keys {
    (plain { $($plain:ident $name:literal)* } tags { $($tag:ident $prefix:literal)* }) => {
        /// A fact about a request that a policy can test. docs/policies.md says when each has a value.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ConditionKey<'a> {
            $(#[doc = concat!("`", $name, "`")] $plain,)*
            $(#[doc = concat!("`", $prefix, "KEY`, with the tag's key as the policy writes it.")] $tag(&'a str),)*
            /// `ISSUER:CLAIM` of an OpenID Connect token, whole.
            Claim(&'a str),
        }

        /// The names of all keys but claims. A tag's key follows a name that ends with `/`.
        pub const CONDITION_KEYS: &[&str] = &[$($name,)* $($prefix,)*];

        const CONSTRUCTORS: &[fn(&str) -> ConditionKey<'_>] =
            &[$(|_| ConditionKey::$plain,)* $(|tag| ConditionKey::$tag(tag),)* |claim| ConditionKey::Claim(claim)];

        impl fmt::Display for ConditionKey<'_> {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(ConditionKey::$plain => formatter.write_str($name),)*
                    $(ConditionKey::$tag(tag) => write!(formatter, "{}{tag}", $prefix),)*
                    ConditionKey::Claim(claim) => formatter.write_str(claim),
                }
            }
        }
    };
}

keys! {
    plain {
        // `authorise` supplies these, and also principal tags, claims, and the tags of a role that is being assumed.
        FederatedProvider "aws:FederatedProvider"
        MultiFactorAuthAge "aws:MultiFactorAuthAge"
        MultiFactorAuthPresent "aws:MultiFactorAuthPresent"
        PrincipalAccount "aws:PrincipalAccount"
        PrincipalArn "aws:PrincipalArn"
        PrincipalIsAwsService "aws:PrincipalIsAWSService"
        PrincipalType "aws:PrincipalType"
        ResourceAccount "aws:ResourceAccount"
        S3ResourceAccount "s3:ResourceAccount"
        SourceIdentity "aws:SourceIdentity"
        TokenIssueTime "aws:TokenIssueTime"
        UserId "aws:userid"
        Username "aws:username"
        ViaAwsService "aws:ViaAWSService"
        // Of every request.
        CurrentTime "aws:CurrentTime"
        EpochTime "aws:EpochTime"
        Referer "aws:Referer"
        RequestedRegion "aws:RequestedRegion"
        SecureTransport "aws:SecureTransport"
        SourceIp "aws:SourceIp"
        UserAgent "aws:UserAgent"
        // Of S3 requests.
        AuthType "s3:authType"
        Delimiter "s3:delimiter"
        IfMatch "s3:if-match"
        IfNoneMatch "s3:if-none-match"
        LocationConstraint "s3:LocationConstraint"
        MaxKeys "s3:max-keys"
        ObjectCreationOperation "s3:ObjectCreationOperation"
        ObjectLockLegalHold "s3:object-lock-legal-hold"
        ObjectLockMode "s3:object-lock-mode"
        ObjectLockRemainingRetentionDays "s3:object-lock-remaining-retention-days"
        ObjectLockRetainUntilDate "s3:object-lock-retain-until-date"
        Prefix "s3:prefix"
        RequestObjectTagKeys "s3:RequestObjectTagKeys"
        SignatureAge "s3:signatureAge"
        SignatureVersion "s3:signatureversion"
        TlsVersion "s3:TlsVersion"
        VersionId "s3:VersionId"
        Acl "s3:x-amz-acl"
        ContentSha256 "s3:x-amz-content-sha256"
        CopySource "s3:x-amz-copy-source"
        GrantFullControl "s3:x-amz-grant-full-control"
        GrantRead "s3:x-amz-grant-read"
        GrantReadAcp "s3:x-amz-grant-read-acp"
        GrantWrite "s3:x-amz-grant-write"
        GrantWriteAcp "s3:x-amz-grant-write-acp"
        MetadataDirective "s3:x-amz-metadata-directive"
        ObjectOwnership "s3:x-amz-object-ownership"
        ServerSideEncryption "s3:x-amz-server-side-encryption"
        ServerSideEncryptionKmsKeyId "s3:x-amz-server-side-encryption-aws-kms-key-id"
        ServerSideEncryptionCustomerAlgorithm "s3:x-amz-server-side-encryption-customer-algorithm"
        StorageClass "s3:x-amz-storage-class"
        WebsiteRedirectLocation "s3:x-amz-website-redirect-location"
        // Of IAM and STS requests.
        TagKeys "aws:TagKeys"
        PermissionsBoundary "iam:PermissionsBoundary"
        PolicyArn "iam:PolicyARN"
        ExternalId "sts:ExternalId"
        RoleSessionName "sts:RoleSessionName"
        StsSourceIdentity "sts:SourceIdentity"
        TransitiveTagKeys "sts:TransitiveTagKeys"
        // Of AWS's own services, networks and organizations. No request has a value.
        CalledVia "aws:CalledVia"
        PrincipalServiceName "aws:PrincipalServiceName"
        SourceAccount "aws:SourceAccount"
        SourceArn "aws:SourceArn"
        SourceOwner "aws:SourceOwner"
        SourceVpc "aws:SourceVpc"
        SourceVpce "aws:SourceVpce"
        VpcSourceIp "aws:VpcSourceIp"
        PrincipalOrgId "aws:PrincipalOrgID"
        PrincipalOrgPaths "aws:PrincipalOrgPaths"
        ResourceOrgId "aws:ResourceOrgID"
        SourceOrgId "aws:SourceOrgID"
        KmsCallerAccount "kms:CallerAccount"
        KmsContextArn "kms:EncryptionContext:aws:s3:arn"
        KmsViaService "kms:ViaService"
        AccessPointNetworkOrigin "s3:AccessPointNetworkOrigin"
        DataAccessPointAccount "s3:DataAccessPointAccount"
        DataAccessPointArn "s3:DataAccessPointArn"
    }
    tags {
        PrincipalTag "aws:PrincipalTag/"
        RequestTag "aws:RequestTag/"
        ResourceTag "aws:ResourceTag/"
        IamResourceTag "iam:ResourceTag/"
        ExistingObjectTag "s3:ExistingObjectTag/"
        RequestObjectTag "s3:RequestObjectTag/"
    }
}

/// The claims that a session keeps of its OpenID Connect token. Only a trust policy can test others.
pub const SESSION_CLAIMS: [&str; 3] = ["amr", "aud", "sub"];

impl<'a> ConditionKey<'a> {
    /// Finds a key by its name, in any case.
    pub fn parse(name: &'a str) -> Option<Self> {
        Self::encode(name).map(|(number, suffix)| Self::decode(number, suffix.as_bytes()))
    }

    /// Returns the key's number, which is an ASCII byte, and the part of its name that the number does not imply.
    pub(super) fn encode(name: &'a str) -> Option<(u8, &'a str)> {
        const { assert!(CONSTRUCTORS.len() < 128) };
        let listed = (0..).zip(CONDITION_KEYS).find_map(|(number, known)| {
            let (head, suffix) = name.split_at_checked(known.len())?;
            (known.ends_with('/') != suffix.is_empty() && head.eq_ignore_ascii_case(known)).then_some((number, suffix))
        });
        listed.or_else(|| {
            // The host has to look like one, or a misspelt service would pass for an issuer.
            let (issuer, claim) = name.rsplit_once(':')?;
            let host = issuer.split('/').next()?;
            let is_host = match host.rsplit_once(':') {
                Some((_, port)) => port.parse::<u16>().is_ok(),
                None => host.contains('.') || host == "localhost" || host != issuer,
            };
            (is_host && !claim.is_empty()).then_some((CONDITION_KEYS.len() as u8, name))
        })
    }

    pub(super) fn decode(number: u8, suffix: &'a [u8]) -> Self {
        CONSTRUCTORS[usize::from(number)](str::from_utf8(suffix).unwrap_or_default())
    }
}

/// The values of a key, as text. A time is in RFC 3339 or in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Values<'a> {
    /// A single value.
    One(Cow<'a, str>),
    /// A set of values. An empty one counts as an absent key.
    Many(Vec<Cow<'a, str>>),
}

impl<'a> Values<'a> {
    /// Returns the value of the tag with this key, in any case.
    pub fn of_tag(tags: &'a BTreeMap<String, String>, key: &str) -> Option<Self> {
        tags.iter().find(|(name, _)| equal_ignoring_case(name, key)).map(|(_, value)| value.as_str().into())
    }

    /// Returns all values.
    pub fn as_slice(&self) -> &[Cow<'a, str>] {
        match self {
            Values::One(value) => std::slice::from_ref(value),
            Values::Many(values) => values,
        }
    }
}

pub(super) fn equal_ignoring_case(left: &str, right: &str) -> bool {
    if left.is_ascii() && right.is_ascii() {
        return left.eq_ignore_ascii_case(right);
    }
    left.chars().flat_map(char::to_lowercase).eq(right.chars().flat_map(char::to_lowercase))
}

impl<'a> From<&'a str> for Values<'a> {
    fn from(value: &'a str) -> Self {
        Values::One(value.into())
    }
}

impl From<String> for Values<'_> {
    fn from(value: String) -> Self {
        Values::One(value.into())
    }
}

impl From<u64> for Values<'_> {
    fn from(value: u64) -> Self {
        value.to_string().into()
    }
}

impl From<bool> for Values<'_> {
    fn from(value: bool) -> Self {
        if value { "true" } else { "false" }.into()
    }
}

impl<'a, T: Into<Cow<'a, str>>> FromIterator<T> for Values<'a> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        Values::Many(values.into_iter().map(Into::into).collect())
    }
}

/// The facts of a request. An evaluation asks only for those that a statement needs.
pub trait Context {
    /// Returns the key's values, or nothing if the request has none.
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>>;
}

/// Facts that are given by name, as in a simulation.
#[derive(Debug, Clone, Default)]
pub struct MapContext(BTreeMap<String, Vec<String>>);

impl MapContext {
    /// Adds a value to those of a key.
    pub fn add(&mut self, key: ConditionKey<'_>, value: impl Into<String>) {
        self.0.entry(key.to_string().to_lowercase()).or_default().push(value.into());
    }
}

impl Context for MapContext {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        self.0.get(&key.to_string().to_lowercase()).map(|values| values.iter().collect())
    }
}
