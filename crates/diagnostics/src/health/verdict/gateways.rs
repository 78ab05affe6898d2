//! Which gateways the health verdict counts as serving: a running one may refuse every request.

use super::*;

/// A gateway's own reasons with which clients get nothing: an ended certificate, a wrong clock, a full audit spool.
const REFUSING: [&str; 3] = ["S210", "S211", "S216"];

impl Collected<'_> {
    fn refusal_of(&self, gateway: &NodeRecord) -> Option<&NodeReason> {
        self.report(gateway.node)?.reasons.iter().find(|reason| REFUSING.contains(&&*reason.code))
    }

    pub(super) fn serves_s3(&self, gateway: &NodeRecord) -> bool {
        self.serves(gateway) && self.refusal_of(gateway).is_none()
    }

    /// Returns how to have a gateway serve again.
    pub(super) fn remedy_of_gateway(&self, gateway: &NodeRecord) -> String {
        self.refusal_of(gateway)
            .map_or_else(|| self.remedy_of(gateway), |reason| format!("plinth explain {}", reason.code))
    }
}
