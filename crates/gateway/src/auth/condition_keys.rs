//! The policy condition keys that every request has, whether for S3, IAM or STS. A value is computed only when a policy
//! uses it.

use plinth_iam::policy::{ConditionKey, Context, Values};
use std::net::IpAddr;

use crate::http::dates::Seconds;
use crate::http::head::Head;

/// Where a request comes from, and when.
#[derive(Clone, Copy)]
pub(crate) struct RequestContext<'a> {
    pub head: &'a Head,
    /// The peer of the connection, or the client that a trusted proxy names.
    pub address: IpAddr,
    pub now_ms: u64,
    /// The gateway's own region, not the one that the caller has chosen to sign with.
    pub region: &'a str,
}

impl RequestContext<'_> {
    /// Returns a header as operations read it. One that they can't read has no value, and they refuse the request.
    pub fn header(&self, name: &str) -> Option<Values<'_>> {
        self.head.header(name).ok().flatten().map(Values::One)
    }
}

impl Context for RequestContext<'_> {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        match key {
            ConditionKey::CurrentTime => {
                Some(String::from_utf8_lossy(&Seconds::from_millis(self.now_ms).xml()).replace(".000", "").into())
            }
            ConditionKey::EpochTime => Some((self.now_ms / 1000).into()),
            ConditionKey::Referer => self.header("referer"),
            ConditionKey::RequestedRegion => Some(self.region.into()),
            ConditionKey::SecureTransport => Some(self.head.encrypted.into()),
            ConditionKey::SourceIp => Some(self.address.to_canonical().to_string().into()),
            ConditionKey::UserAgent => self.header("user-agent"),
            _ => None,
        }
    }
}

/// A request that configures deliveries, as the policies of their destination see it: with the ACL that they will have.
pub(crate) struct DeliveryRequest<'a>(pub RequestContext<'a>);

impl Context for DeliveryRequest<'_> {
    fn get(&self, key: &ConditionKey<'_>) -> Option<Values<'_>> {
        if matches!(key, ConditionKey::Acl) { Some("bucket-owner-full-control".into()) } else { self.0.get(key) }
    }
}
