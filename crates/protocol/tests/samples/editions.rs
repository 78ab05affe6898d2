//! Samples of what the second edition of the profiles has added.

use super::Samples;
use super::registry::{certificate, founding};
use plinth_protocol::access::Security;
use plinth_protocol::meta::{Founding, JoinRequest};

pub fn add(samples: &mut Samples) {
    const WHEN: &str = "with editions of profiles";
    samples.grown(WHEN, Security { profile: Some(3), edition: Some(2), ..Security::NONE });
    samples.grown(WHEN, Founding { keys_end_ms: Some(900), certificates: vec![certificate()], ..founding() });
    samples.grown(WHEN, JoinRequest { breaches: vec!["no TLS".into()], ..super::admin::join_request() });
}
