//! Time-based one-time codes ([RFC 6238](https://www.rfc-editor.org/rfc/rfc6238)), the console's second factor, as
//! authenticator apps make them: HMAC-SHA-1, six digits, 30 seconds.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac;

/// Milliseconds for which a code is shown.
pub const STEP_MS: u64 = 30_000;

/// Returns the code of a step.
pub fn code(secret: &[u8], step: u64) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret), &step.to_be_bytes());
    let at = usize::from(tag.as_ref()[19] & 0x0f);
    let number = tag.as_ref()[at..at + 4].iter().fold(0, |number, byte| number << 8 | u32::from(*byte));
    format!("{:06}", (number & 0x7fff_ffff) % 1_000_000)
}

/// Returns the step of a code that is the present one or one beside it, and later than the last one that was used.
pub fn verify(secret: &[u8], given: &str, now_ms: u64, last_step: u64) -> Option<u64> {
    let (now, given) = (now_ms / STEP_MS, given.replace(' ', ""));
    let is_it = |step: &u64| verify_slices_are_equal(code(secret, *step).as_bytes(), given.as_bytes()).is_ok();
    (now.saturating_sub(1)..=now + 1).filter(|step| *step > last_step).rev().find(is_it)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_of_the_standard_and_are_used_once() {
        let secret = b"12345678901234567890";
        assert_eq!((code(secret, 59 / 30), code(secret, 1_111_111_109 / 30)), ("287082".into(), "081804".into()));
        let at = |now_step: u64, last| verify(secret, &code(secret, 100), now_step * STEP_MS, last);
        assert_eq!([98, 99, 100, 101, 102].map(|now| at(now, 0)), [None, Some(100), Some(100), Some(100), None]);
        assert_eq!((at(100, 99), at(100, 100)), (Some(100), None));
    }
}
