//! Decides which bodies can be packed, and into which pool.

use super::{MEMBER_BYTES_MAX, Place};
use crate::cluster::map::ClusterMap;
use crate::cluster::pools::PoolId;
use crate::object::{Body, INLINE_BYTES_MAX};
use crate::stripe::StripeRef;

impl Body {
    /// Returns the one stripe of an object that can be packed.
    pub fn packable(&self) -> Option<&StripeRef> {
        let [stripe] = self.stripes() else { return None };
        let is_small = (INLINE_BYTES_MAX as u64 + 1..=MEMBER_BYTES_MAX).contains(&stripe.payload_bytes);
        let is_ordinary = stripe.plain_bytes.is_none() && stripe.pack_offset.is_none();
        (is_small && is_ordinary && stripe.sealing.is_some()).then_some(stripe)
    }

    /// Returns the place of an object that is packed or can be packed.
    pub fn place(&self) -> Option<Place> {
        match self {
            Body::Packed(member) => Some(Place::Entry(member.at.clone())),
            _ => self.packable().map(|stripe| Place::Stripe(stripe.stripe)),
        }
    }
}

impl ClusterMap {
    /// Returns the pool that holds a body's blocks.
    pub fn pool_of_body(&self, body: &Body) -> Option<PoolId> {
        body.member().map_or_else(|| self.pool_of(body.stripes()), |member| Some(member.pool))
    }
}
