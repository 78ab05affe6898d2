//! The condition operators of policies, and the types of the values that they compare.

use super::context::equal_ignoring_case;
use super::pattern::{self, Budget};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::cmp::Ordering;
use std::net::IpAddr;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equals,
    EqualsIgnoreCase,
    Like,
    Arn,
    Numeric(Order),
    Date(Order),
    Bool,
    Binary,
    Address,
    Null,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Less,
    AtMost,
    Equal,
    AtLeast,
    Greater,
}

/// An operator with `Not` in its name negates its comparison.
const OPERATORS: [(&str, Comparison); 27] = [
    ("StringEquals", Comparison::Equals),
    ("StringNotEquals", Comparison::Equals),
    ("StringEqualsIgnoreCase", Comparison::EqualsIgnoreCase),
    ("StringNotEqualsIgnoreCase", Comparison::EqualsIgnoreCase),
    ("StringLike", Comparison::Like),
    ("StringNotLike", Comparison::Like),
    ("NumericEquals", Comparison::Numeric(Order::Equal)),
    ("NumericNotEquals", Comparison::Numeric(Order::Equal)),
    ("NumericLessThan", Comparison::Numeric(Order::Less)),
    ("NumericLessThanEquals", Comparison::Numeric(Order::AtMost)),
    ("NumericGreaterThan", Comparison::Numeric(Order::Greater)),
    ("NumericGreaterThanEquals", Comparison::Numeric(Order::AtLeast)),
    ("DateEquals", Comparison::Date(Order::Equal)),
    ("DateNotEquals", Comparison::Date(Order::Equal)),
    ("DateLessThan", Comparison::Date(Order::Less)),
    ("DateLessThanEquals", Comparison::Date(Order::AtMost)),
    ("DateGreaterThan", Comparison::Date(Order::Greater)),
    ("DateGreaterThanEquals", Comparison::Date(Order::AtLeast)),
    ("Bool", Comparison::Bool),
    ("BinaryEquals", Comparison::Binary),
    ("IpAddress", Comparison::Address),
    ("NotIpAddress", Comparison::Address),
    ("ArnEquals", Comparison::Arn),
    ("ArnNotEquals", Comparison::Arn),
    ("ArnLike", Comparison::Arn),
    ("ArnNotLike", Comparison::Arn),
    ("Null", Comparison::Null),
];

/// Returns the names of all operators, without `IfExists` and the prefixes for sets.
pub fn condition_operators() -> impl Iterator<Item = &'static str> {
    OPERATORS.iter().map(|(name, _)| *name)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Operator {
    pub(super) comparison: Comparison,
    pub(super) negated: bool,
    /// All values of the request must pass, not just one.
    pub(super) for_all: bool,
    /// The result if the request has no value.
    pub(super) if_absent: bool,
}

impl Operator {
    pub(super) fn parse(whole: &str) -> Option<Operator> {
        let (for_all, name) = match whole.split_once(':') {
            Some(("ForAllValues", name)) => (Some(true), name),
            Some(("ForAnyValue", name)) => (Some(false), name),
            _ => (None, whole),
        };
        let (name, if_exists) = name.strip_suffix("IfExists").map_or((name, false), |name| (name, true));
        let comparison = OPERATORS.iter().find(|(known, _)| *known == name)?.1;
        let negated = name.contains("Not");
        let for_all = for_all.unwrap_or(negated);
        let operator = Operator { comparison, negated, for_all, if_absent: if_exists || for_all };
        (comparison != Comparison::Null || name == whole).then_some(operator)
    }
}

impl Comparison {
    pub(super) fn has_wildcards(self) -> bool {
        matches!(self, Comparison::Like | Comparison::Arn)
    }

    pub(super) fn has_variables(self) -> bool {
        self.has_wildcards() || matches!(self, Comparison::Equals | Comparison::EqualsIgnoreCase)
    }

    /// Says whether a policy's value is of this comparison's type.
    pub(super) fn accepts(self, value: &str) -> bool {
        match self {
            Comparison::Equals | Comparison::EqualsIgnoreCase | Comparison::Like => true,
            Comparison::Arn => value.starts_with("arn:") || value.starts_with("${") || value == "*",
            Comparison::Numeric(_) => number(value).is_some(),
            Comparison::Date(_) => date(value).is_some(),
            Comparison::Bool | Comparison::Null => {
                ["true", "false"].iter().any(|word| value.eq_ignore_ascii_case(word))
            }
            Comparison::Binary => STANDARD.decode(value).is_ok(),
            Comparison::Address => network(value).is_some(),
        }
    }

    /// Compares a value of the request with one of the policy. A value of another type matches nothing.
    pub(super) fn holds(self, found: &str, wanted: &[u8], budget: &Budget) -> bool {
        let text = || str::from_utf8(wanted).unwrap_or_default();
        budget.spend(8 + found.len() + wanted.len())
            && match self {
                // Both sides of a binary comparison are in base64, of which only the canonical form is accepted.
                Comparison::Equals | Comparison::Binary => found.as_bytes() == wanted,
                Comparison::EqualsIgnoreCase | Comparison::Bool | Comparison::Null => {
                    equal_ignoring_case(found, text())
                }
                Comparison::Like => pattern::matches(wanted, found.as_bytes(), budget),
                Comparison::Arn => pattern::matches_arn(wanted, found.as_bytes(), budget),
                Comparison::Numeric(order) => order.holds(number(found), number(text())),
                Comparison::Date(order) => order.holds(date(found), date(text())),
                Comparison::Address => found.parse().ok().zip(network(text())).is_some_and(is_in_network),
            }
    }
}

impl Order {
    fn holds<T: PartialOrd>(self, found: Option<T>, wanted: Option<T>) -> bool {
        found.zip(wanted).and_then(|(found, wanted)| found.partial_cmp(&wanted)).is_some_and(match self {
            Order::Less => Ordering::is_lt,
            Order::AtMost => Ordering::is_le,
            Order::Equal => Ordering::is_eq,
            Order::AtLeast => Ordering::is_ge,
            Order::Greater => Ordering::is_gt,
        })
    }
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Reads seconds since 1970, or the W3C profile of ISO 8601 from a month on. Returns nanoseconds since 1970.
fn date(text: &str) -> Option<i128> {
    if let Ok(seconds) = text.parse::<i64>() {
        return Some(i128::from(seconds) * 1_000_000_000);
    }
    // `date +%z` writes the zone without its colon.
    if let Some((start, zone)) = text.len().checked_sub("+0000".len()).and_then(|at| text.split_at_checked(at))
        && start.contains('T')
        && zone.strip_prefix(['+', '-']).is_some_and(|digits| digits.bytes().all(|it| it.is_ascii_digit()))
    {
        return date(&format!("{start}{}:{}", &zone[..3], &zone[3..]));
    }
    let time = match text.split_at_checked("2000-01-01T00:00".len()) {
        Some((_, rest)) if rest.starts_with(':') => OffsetDateTime::parse(text, &Rfc3339),
        Some((minute, zone)) => OffsetDateTime::parse(&format!("{minute}:00{zone}"), &Rfc3339),
        None if text.len() == "2000-01".len() => OffsetDateTime::parse(&format!("{text}-01T00:00:00Z"), &Rfc3339),
        None => OffsetDateTime::parse(&format!("{text}T00:00:00Z"), &Rfc3339),
    };
    time.ok().map(OffsetDateTime::unix_timestamp_nanos)
}

/// Reads an address and the length of its prefix. IPv4 has to be written as IPv4.
pub fn network(text: &str) -> Option<(IpAddr, u32)> {
    let (address, prefix) = text.split_once('/').map_or((text, None), |(address, prefix)| (address, Some(prefix)));
    let address: IpAddr = address.parse().ok()?;
    let bits = if address.is_ipv4() { 32 } else { 128 };
    let prefix = prefix.map_or(Ok(bits), str::parse).ok()?;
    (prefix <= bits && address == address.to_canonical()).then_some((address, prefix))
}

/// Returns whether an address lies in a network.
pub fn is_in_network((address, (network, prefix)): (IpAddr, (IpAddr, u32))) -> bool {
    match (address.to_canonical(), network) {
        (IpAddr::V4(left), IpAddr::V4(right)) => (left.to_bits() ^ right.to_bits()).leading_zeros() >= prefix,
        (IpAddr::V6(left), IpAddr::V6(right)) => (left.to_bits() ^ right.to_bits()).leading_zeros() >= prefix,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zone_of_a_date_needs_no_colon() {
        assert_eq!(date("2031-05-04T07:00:00+0700"), date("2031-05-04T00:00:00Z"));
        assert!(date("2031-05-04T00:00-0130").is_some() && date("2031-05-04T00:00+07x0").is_none());
    }
}
