//! The rules for the names of buckets (S3 User Guide, "General purpose bucket naming rules").
//!
//! Some well-formed names are reserved, because clients give them other meanings. No new bucket may have such a name,
//! but existing buckets keep theirs.

const RESERVED_PREFIXES: [&str; 3] = ["xn--", "sthree-", "amzn-s3-demo-"];
const RESERVED_SUFFIXES: [&str; 5] = ["-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3"];
/// Digits of an account's id.
const ACCOUNT_ID_DIGITS: usize = 12;

/// Checks a bucket name: 3 to 63 characters, DNS form, no IP address.
pub fn is_bucket_name(name: &str) -> bool {
    let label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    (3..=63).contains(&name.len()) && name.split('.').all(label) && name.parse::<std::net::Ipv4Addr>().is_err()
}

/// Returns whether any account could create a bucket of this name.
pub fn is_name_for_new_bucket(name: &str) -> bool {
    is_bucket_name(name) && !has_reserved_affix(name) && !is_account_regional(name)
}

/// Returns whether a name has a reserved prefix or suffix.
pub fn has_reserved_affix(name: &str) -> bool {
    RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || RESERVED_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Returns whether a name belongs to the namespace of one account and region.
///
/// AWS reserves every name that ends with `-an`. Many Vietnamese names do, so only those with an account id count here.
pub fn is_account_regional(name: &str) -> bool {
    let is_id = |word: &str| word.len() == ACCOUNT_ID_DIGITS && word.bytes().all(|byte| byte.is_ascii_digit());
    name.strip_suffix("-an").is_some_and(|front| front.split('-').skip(1).any(is_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_names_are_dns_names() {
        for good in ["abc", "a.b-c.d", "0ab", &"a".repeat(63)] {
            assert!(is_bucket_name(good), "{good}");
        }
        for bad in ["ab", "Abc", "a_b", "-ab", "ab-", "a..b", "a.-b", "192.168.0.1", "", &"a".repeat(64)] {
            assert!(!is_bucket_name(bad), "{bad}");
        }
    }
}
