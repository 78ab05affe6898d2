//! Security profiles: under a profile, a node refuses to start with settings that a security standard (TCVN 11930)
//! forbids.

use plinth_keys::kms::settings::{KmsSection, Provider};
use serde::{Deserialize, Serialize};

/// How long level 3 wants a lockout to last.
pub const LOCKOUT_SECONDS_MIN: u64 = 12 * 3600;

/// A level of TCVN 11930.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum SecurityProfile {
    /// Nothing is demanded.
    #[default]
    None,
    /// Level 3: a real KMS, nothing written in plaintext, no unencrypted swap.
    VnL3,
    /// Level 4: so far the same.
    VnL4,
    /// Level 5: the KMS is a hardware security module too.
    VnL5,
}

impl SecurityProfile {
    /// Returns its level; 0 for none.
    pub fn level(self) -> u8 {
        match self {
            SecurityProfile::None => 0,
            SecurityProfile::VnL3 => 3,
            SecurityProfile::VnL4 => 4,
            SecurityProfile::VnL5 => 5,
        }
    }

    /// Fails with what a profile forbids, unless there is none.
    pub fn forbid(self, what: &str) -> Result<(), String> {
        let name = match self {
            SecurityProfile::None => return Ok(()),
            SecurityProfile::VnL3 => "vn-l3",
            SecurityProfile::VnL4 => "vn-l4",
            SecurityProfile::VnL5 => "vn-l5",
        };
        Err(format!("security.profile {name} forbids {what}"))
    }

    /// Checks the KMS of a metadata node. A provider that only opens old KEKs counts too.
    pub fn check_kms(self, kms: &KmsSection) -> Result<(), String> {
        if kms.provider == Provider::WrappingKey || kms.file.is_some() {
            self.forbid("keys in files: configure [kms.pkcs11] or [kms.vault], and no [kms.file]")?;
        }
        if self == SecurityProfile::VnL5 && kms.vault.is_some() {
            self.forbid("[kms.vault]: configure [kms.pkcs11]")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::SecurityProfile::*;
    use super::*;

    #[test]
    fn profiles_accept_only_their_providers() {
        let all = KmsSection::example();
        let only = |provider| KmsSection { provider, ..KmsSection::default() };
        let hsm = KmsSection { pkcs11: all.pkcs11, ..only(Provider::Pkcs11) };
        for (kms, accepted) in [
            (KmsSection::default(), [true, false, false, false]),
            (KmsSection::of_root_file(), [true, false, false, false]),
            (KmsSection { file: all.file, ..hsm.clone() }, [true, false, false, false]),
            (KmsSection { vault: all.vault, ..only(Provider::Vault) }, [true, true, true, false]),
            (hsm, [true; 4]),
        ] {
            assert_eq!([None, VnL3, VnL4, VnL5].map(|profile| profile.check_kms(&kms).is_ok()), accepted, "{kms:?}");
        }
    }
}
