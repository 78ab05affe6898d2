//! The integer arithmetic that all placement planners share, so that every node computes the same result.

/// One slot, in the fixed-point units of shares.
pub(crate) const SLOT: i64 = 1 << 32;

/// Mixes three numbers into one (SplitMix64's finish): breaks ties without favouring anyone.
pub(crate) fn mix(a: u64, b: usize, c: usize) -> u64 {
    let mut z = a.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (b as u64).wrapping_mul(0xbf58_476d_1ce4_e5b9) ^ (c as u64);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
