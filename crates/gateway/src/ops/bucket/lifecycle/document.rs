//! Parses, validates and writes the XML of lifecycle rules. A client reads its rules back in the form in which it sent
//! them.

use plinth_protocol::bucket::lifecycle::{
    Expiration, FilterForm, LIFECYCLE_RULES_MAX, LifecycleFilter, LifecycleRule, NoncurrentExpiration,
};
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::object::{KEY_BYTES_MAX, OBJECT_TAGS_MAX};
use std::collections::BTreeSet;
use std::str::FromStr;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::error::{Code, S3Error, S3Result};
use crate::http::dates::Seconds;
use crate::support::LIFECYCLE;
use crate::xml::{Element, Writer, XmlLimits};

/// A rule with ten tags and every action has 45 elements.
pub(super) const LIMITS: XmlLimits = XmlLimits { elements_max: 1 + 45 * LIFECYCLE_RULES_MAX, ..XmlLimits::SMALL };
/// S3's limits, in characters.
const ID_CHARACTERS_MAX: usize = 255;
const TAG_CHARACTERS_MAX: (usize, usize) = (128, 256);
/// Largest bound of a size, in bytes (S3).
const SIZE_BYTES_MAX: u64 = 1000 << 40;

/// Reads the rules of a document whose elements are all known. Those without an id get one that begins with `unique`.
pub(super) fn read(root: &Element, unique: &str) -> S3Result<Vec<LifecycleRule>> {
    if !(1..=LIFECYCLE_RULES_MAX).contains(&root.children.len()) {
        return Code::MalformedXML.fail("A lifecycle configuration must have from 1 to 1000 rules.");
    }
    let rules = root.children.iter().enumerate().map(|(index, rule)| read_rule(rule, || format!("{unique}-{index}")));
    let rules = rules.collect::<S3Result<Vec<_>>>()?;
    let mut ids = BTreeSet::new();
    if let Some(rule) = rules.iter().find(|rule| !ids.insert(&rule.id)) {
        return Err(S3Error::argument("ID", &rule.id, "Rule ID must be unique. Found same ID for more than one rule"));
    }
    let has_prefix = |rule: &LifecycleRule| rule.filter.form == FilterForm::RulePrefix;
    if rules.iter().any(|rule| has_prefix(rule) != has_prefix(&rules[0])) {
        return Code::InvalidRequest.fail("Either all rules have a Filter, or all have a Prefix of their own.");
    }
    Ok(rules)
}

fn read_rule(element: &Element, new_id: impl FnOnce() -> String) -> S3Result<LifecycleRule> {
    let id = element.child_text("ID")?.filter(|id| !id.is_empty()).map_or_else(new_id, str::to_owned);
    if id.chars().count() > ID_CHARACTERS_MAX {
        return Err(S3Error::argument("ID", &id, "ID length should not exceed allowed limit of 255"));
    }
    let enabled = match element.child_text("Status")?.map(str::trim) {
        Some("Enabled") => true,
        Some("Disabled") => false,
        _ => return Err(Code::MalformedXML.into()),
    };
    let abort = element.child("AbortIncompleteMultipartUpload")?;
    let rule = LifecycleRule {
        id,
        enabled,
        filter: read_filter(element)?,
        expiration: element.child("Expiration")?.map(read_expiration).transpose()?,
        noncurrent: element.child("NoncurrentVersionExpiration")?.map(read_noncurrent).transpose()?,
        abort_days: abort.map(|abort| required(abort, "DaysAfterInitiation")).transpose()?,
    };
    check_actions(&rule)?;
    Ok(rule)
}

fn check_actions(rule: &LifecycleRule) -> S3Result<()> {
    let filter = &rule.filter;
    if rule.expiration.is_none() && rule.noncurrent.is_none() && rule.abort_days.is_none() {
        return Code::InvalidRequest.fail("At least one action needs to be specified in a rule");
    }
    if filter.form == FilterForm::RulePrefix && rule.noncurrent.is_some_and(|action| action.newer.is_some()) {
        return Code::InvalidRequest.fail("NewerNoncurrentVersions can only be used in a rule with a Filter.");
    }
    let action = match (&rule.expiration, rule.abort_days) {
        (_, Some(_)) => "AbortIncompleteMultipartUpload",
        (Some(Expiration::Markers(_)), _) => "ExpiredObjectDeleteMarker",
        _ => return Ok(()),
    };
    if !filter.tags.is_empty() {
        return Code::InvalidRequest.fail(format!("{action} cannot be specified with Tags."));
    }
    if filter.larger_than.or(filter.smaller_than).is_some() {
        return Code::InvalidRequest.fail(format!("{action} cannot be specified with Object Size."));
    }
    Ok(())
}

/// A rule that says nothing about its objects is refused, and never taken to mean all of them.
fn read_filter(rule: &Element) -> S3Result<LifecycleFilter> {
    let (form, conditions) = match (rule.child("Prefix")?, rule.child("Filter")?) {
        (Some(_), None) => (FilterForm::RulePrefix, rule),
        (None, Some(filter)) if filter.children.len() <= 1 && filter.text.trim().is_empty() => {
            filter.child("And")?.map_or((FilterForm::Single, filter), |and| (FilterForm::And, and))
        }
        _ => return Err(Code::MalformedXML.into()),
    };
    if form == FilterForm::And && conditions.children.is_empty() {
        return Err(Code::MalformedXML.into());
    }
    let tags = conditions.children.iter().filter(|child| child.name == "Tag");
    let filter = LifecycleFilter {
        form,
        prefix: conditions.child_text("Prefix")?.map(str::to_owned),
        tags: tags.map(read_tag).collect::<S3Result<_>>()?,
        larger_than: size(conditions, "ObjectSizeGreaterThan", 0)?,
        smaller_than: size(conditions, "ObjectSizeLessThan", 1)?,
    };
    if filter.prefix().len() > KEY_BYTES_MAX {
        return Code::InvalidRequest.fail("The maximum size of a prefix is 1024 bytes.");
    }
    if filter.tags.len() > OBJECT_TAGS_MAX {
        return Code::InvalidRequest.fail("A filter cannot have more than 10 tags.");
    }
    if filter.tags.iter().map(|(key, _)| key).collect::<BTreeSet<_>>().len() < filter.tags.len() {
        return Code::InvalidRequest.fail("Duplicate Tag Keys are not allowed.");
    }
    if filter.larger_than.zip(filter.smaller_than).is_some_and(|(low, high)| low >= high) {
        return Code::InvalidRequest.fail("ObjectSizeLessThan must be greater than ObjectSizeGreaterThan.");
    }
    Ok(filter)
}

fn read_tag(tag: &Element) -> S3Result<(String, String)> {
    let (key, value) =
        (tag.child_text("Key")?.ok_or(Code::MalformedXML)?, tag.child_text("Value")?.unwrap_or_default());
    if !(1..=TAG_CHARACTERS_MAX.0).contains(&key.chars().count()) || value.chars().count() > TAG_CHARACTERS_MAX.1 {
        return Code::InvalidRequest.fail("The key of a tag has 1 to 128 characters, and its value at most 256.");
    }
    Ok((key.into(), value.into()))
}

fn read_expiration(element: &Element) -> S3Result<Expiration> {
    let [only] = &element.children[..] else { return Err(Code::MalformedXML.into()) };
    match (only.name.as_str(), only.text.trim()) {
        ("Days", _) => required(element, "Days").map(Expiration::Days),
        ("Date", text) => {
            let date = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| Code::MalformedXML)?;
            let at_ms = u64::try_from(date.unix_timestamp()).map(|seconds| seconds * 1000).ok();
            let midnight = at_ms.filter(|at_ms| at_ms % DAY_MS == 0 && date.nanosecond() == 0);
            midnight
                .map(Expiration::Date)
                .ok_or_else(|| S3Error::argument("Date", text, "'Date' must be at midnight GMT"))
        }
        (_, text) => Ok(Expiration::Markers(text.parse().map_err(|_| Code::MalformedXML)?)),
    }
}

fn read_noncurrent(element: &Element) -> S3Result<NoncurrentExpiration> {
    let days = required(element, "NoncurrentDays")?;
    Ok(NoncurrentExpiration { days, newer: positive(element, "NewerNoncurrentVersions")? })
}

fn number<T: FromStr>(parent: &Element, name: &str) -> S3Result<Option<T>> {
    parent.child_text(name)?.map(|text| text.trim().parse().map_err(|_| Code::MalformedXML.into())).transpose()
}

fn positive(parent: &Element, name: &str) -> S3Result<Option<u32>> {
    match number::<i32>(parent, name)? {
        Some(count @ ..=0) => {
            let text = format!("'{name}' for {} action must be a positive integer", parent.name);
            Err(S3Error::argument(name, &count.to_string(), text))
        }
        count => Ok(count.map(i32::unsigned_abs)),
    }
}

fn required(parent: &Element, name: &str) -> S3Result<u32> {
    Ok(positive(parent, name)?.ok_or(Code::MalformedXML)?)
}

fn size(parent: &Element, name: &str, least: u64) -> S3Result<Option<u64>> {
    let Some(bytes) = number::<i64>(parent, name)? else { return Ok(None) };
    match u64::try_from(bytes) {
        Ok(bytes) if (least..=SIZE_BYTES_MAX).contains(&bytes) => Ok(Some(bytes)),
        _ => Code::InvalidRequest.fail(format!("'{name}' should be between {least} and {SIZE_BYTES_MAX}.")),
    }
}

/// Writes the document of some rules.
pub(super) fn write(rules: &[LifecycleRule]) -> Writer {
    let mut xml = Writer::document(200 + 300 * rules.len());
    xml.root(LIFECYCLE.root);
    for rule in rules {
        xml.open("Rule");
        xml.text("ID", &rule.id);
        write_filter(&mut xml, &rule.filter);
        xml.text("Status", if rule.enabled { "Enabled" } else { "Disabled" });
        if let Some(expiration) = &rule.expiration {
            xml.open("Expiration");
            match *expiration {
                Expiration::Days(days) => xml.number("Days", days.into()),
                Expiration::Date(at_ms) => xml.plain("Date", &Seconds::from_millis(at_ms).xml()),
                Expiration::Markers(removes) => xml.flag("ExpiredObjectDeleteMarker", removes),
            }
            xml.close("Expiration");
        }
        if let Some(action) = rule.noncurrent {
            xml.open("NoncurrentVersionExpiration");
            xml.number("NoncurrentDays", action.days.into());
            action.newer.iter().for_each(|newer| xml.number("NewerNoncurrentVersions", (*newer).into()));
            xml.close("NoncurrentVersionExpiration");
        }
        if let Some(days) = rule.abort_days {
            xml.open("AbortIncompleteMultipartUpload");
            xml.number("DaysAfterInitiation", days.into());
            xml.close("AbortIncompleteMultipartUpload");
        }
        xml.close("Rule");
    }
    xml.close(LIFECYCLE.root);
    xml
}

fn write_filter(xml: &mut Writer, filter: &LifecycleFilter) {
    let around: &[&str] = match filter.form {
        FilterForm::RulePrefix => &[],
        FilterForm::Single => &["Filter"],
        FilterForm::And => &["Filter", "And"],
    };
    around.iter().for_each(|name| xml.open(name));
    filter.prefix.iter().for_each(|prefix| xml.text("Prefix", prefix));
    for (key, value) in &filter.tags {
        xml.open("Tag");
        xml.text("Key", key);
        xml.text("Value", value);
        xml.close("Tag");
    }
    filter.larger_than.iter().for_each(|bytes| xml.number("ObjectSizeGreaterThan", *bytes));
    filter.smaller_than.iter().for_each(|bytes| xml.number("ObjectSizeLessThan", *bytes));
    around.iter().rev().for_each(|name| xml.close(name));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::check_document;
    use crate::xml::parse;
    use crate::xml::samples::mutated;
    use proptest::prelude::*;

    const RULES: &str = "<LifecycleConfiguration><Rule><ID>a</ID><Filter><And><Prefix>p</Prefix><Tag><Key>k</Key>\
        <Value>v</Value></Tag><ObjectSizeGreaterThan>1</ObjectSizeGreaterThan><ObjectSizeLessThan>9</ObjectSizeLessThan>\
        </And></Filter><Status>Enabled</Status><Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>\
        <NoncurrentVersionExpiration><NoncurrentDays>2</NoncurrentDays><NewerNoncurrentVersions>3\
        </NewerNoncurrentVersions></NoncurrentVersionExpiration></Rule><Rule><Filter></Filter><Status>Disabled</Status>\
        <Expiration><Days>4</Days></Expiration><AbortIncompleteMultipartUpload><DaysAfterInitiation>5\
        </DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule></LifecycleConfiguration>";

    fn rules(body: &[u8]) -> S3Result<Vec<LifecycleRule>> {
        let root = parse(body, LIMITS)?;
        check_document(&root, &LIFECYCLE)?;
        read(&root, "new")
    }

    #[test]
    fn a_thousand_rules_with_ten_tags_each_are_read_and_no_more() {
        let mut rule = rules(RULES.as_bytes()).unwrap().remove(0);
        rule.filter.tags = (0..10).map(|key| (key.to_string(), String::new())).collect();
        let many = |count| (0..count).map(|id: u32| LifecycleRule { id: id.to_string(), ..rule.clone() }).collect();
        let (most, more): (Vec<_>, Vec<_>) = (many(1000), many(1001));
        assert_eq!(rules(&write(&most).into_vec()).unwrap(), most);
        assert_eq!(rules(&write(&more).into_vec()).unwrap_err().code(), Code::MalformedXML);
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(1024))]

        #[test]
        fn a_changed_document_is_refused_or_reads_back_as_it_was_understood(body in mutated(RULES)) {
            match rules(&body) {
                Ok(read) => prop_assert_eq!(rules(&write(&read).into_vec()).unwrap(), read),
                Err(error) => prop_assert!(matches!(error.code().status(), 400 | 501)),
            }
        }
    }
}
