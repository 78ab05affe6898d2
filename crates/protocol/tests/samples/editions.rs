//! Samples of what the second edition of the profiles has added.

use super::Samples;
use super::registry::{certificate, founding, join_token};
use plinth_protocol::access::Security;
use plinth_protocol::meta::{Founding, JoinRequest, JoinTokenRow};

pub fn add(samples: &mut Samples) {
    const WHEN: &str = "with editions of profiles";
    samples.grown(WHEN, Security { profile: Some(3), edition: Some(2), ..Security::NONE });
    samples.grown(WHEN, Founding { keys_end_ms: Some(900), certificates: vec![certificate()], ..founding() });
    let admitted = Vec::from_iter(join_token().used.map(|used| ("s7".into(), used)));
    samples.grown(WHEN, JoinTokenRow { used: None, names: vec!["s7".into()], admitted, ..join_token() });
    samples.grown(WHEN, JoinRequest { breaches: vec!["no TLS".into()], ..super::admin::join_request() });
}
