//! The console's passwords: the rules for new ones, and their hashes
//! (Argon2id, [RFC 9106](https://www.rfc-editor.org/rfc/rfc9106)).

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use data_encoding::{BASE32_NOPAD, HEXLOWER};
use plinth_iam::secret::draw;
use serde::{Deserialize, Serialize};

/// Characters that a password has at least, and at most.
pub const CHARACTERS: std::ops::RangeInclusive<usize> = 14..=256;
/// The latest passwords of an account, which it can't have again.
pub const HISTORY_MAX: usize = 10;
/// After how long a password must be changed, in milliseconds.
pub const AGE_MS_MAX: u64 = 60 * 24 * 3_600_000;
/// The cost of a hash: the first choice of OWASP's Password Storage Cheat Sheet.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;
/// What people begin with when they must make up a password.
const BLOCKED: &str = "password passw0rd p@ssw0rd p@ssword matkhau admin plinth qwerty asdfgh zxcvbn 1qaz2wsx abcdef 123456 \
                       654321 letmein welcome iloveyou changeme vietnam";
/// Different characters that a password has at least.
const DIFFERENT_MIN: usize = 7;

/// What is kept of a password.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hash {
    memory_kib: u32,
    passes: u32,
    salt: String,
    digest: String,
}

impl Hash {
    /// Hashes a password with a new salt. Takes tens of milliseconds of a processor.
    pub fn of(password: &str) -> Hash {
        let hash = Hash::of_nobody();
        Hash { digest: hash.digest_of(password).expect("the parameters are valid"), ..hash }
    }

    /// Returns a hash that no password matches, and that takes as long to check as any.
    pub fn of_nobody() -> Hash {
        Hash { memory_kib: MEMORY_KIB, passes: PASSES, salt: HEXLOWER.encode(&draw::<16>()), digest: String::new() }
    }

    fn digest_of(&self, password: &str) -> Option<String> {
        let (parameters, mut digest) = (Params::new(self.memory_kib, self.passes, 1, None).ok()?, [0; 32]);
        let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, parameters);
        argon2.hash_password_into(password.as_bytes(), self.salt.as_bytes(), &mut digest).ok()?;
        Some(HEXLOWER.encode(&digest))
    }

    /// Returns whether it is the hash of a password.
    pub fn matches(&self, password: &str) -> bool {
        self.digest_of(password)
            .is_some_and(|it| verify_slices_are_equal(it.as_bytes(), self.digest.as_bytes()).is_ok())
    }
}

/// Draws a password of 100 bits, which is good for one sign-in.
pub fn draw_first() -> String {
    BASE32_NOPAD.encode(&draw::<15>())[..20].to_lowercase()
}

/// Says why a new password is not good enough. `blocklist` has a word on each line.
pub fn check(password: &str, name: &str, blocklist: &str) -> Result<(), &'static str> {
    let classes: [fn(char) -> bool; 4] =
        [char::is_lowercase, char::is_uppercase, char::is_numeric, |it| !it.is_alphanumeric()];
    let (lower, own) = (password.to_lowercase(), Some(name).filter(|name| name.len() >= 3));
    let mut words = BLOCKED.split_whitespace().chain(own).chain(blocklist.lines().map(str::trim));
    if !CHARACTERS.contains(&password.chars().count()) {
        Err("a password has 14 to 256 characters")
    } else if !classes.iter().all(|class| password.chars().any(class)) {
        Err("a password has a small letter, a capital, a digit, and a character that is none of these")
    } else if std::collections::BTreeSet::from_iter(lower.chars()).len() < DIFFERENT_MIN
        || words.any(|word| !word.is_empty() && lower.contains(&word.to_lowercase()))
    {
        Err("this password is easy to guess: it repeats itself, or has your name or a common word in it")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_refuses_at_its_boundary() {
        let is_good = |password: &str| check(password, "linh", "\nHanoi\n").is_ok();
        assert!(is_good("Tr4m-xanh-bien") && is_good("Trạm-xanh-bi3n"));
        for bad in [
            "Tr4m-xanh-bie",
            "Trạm-xạnh-bi3",
            "tr4m-xanh-bien",
            "TR4M-XANH-BIEN",
            "Tram-xanh-bien",
            "Tr4mxxanhxbien",
            "Tr4m-LINH-bien",
            "Tr4m-hanoi-bien",
            "My-Password-2026",
            "Aa1!Aa1!Aa1!Aa1!",
        ] {
            assert!(!is_good(bad), "{bad}");
        }
    }
}
