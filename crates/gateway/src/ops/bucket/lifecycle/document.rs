//! Parses, validates and writes the XML of lifecycle rules. A client reads its rules back in the form in which it sent
//! them.

use plinth_protocol::bucket::lifecycle::{
    CurrentTransition, Expiration, FilterForm, LIFECYCLE_RULES_MAX, LifecycleFilter, LifecycleRule,
    NoncurrentExpiration, NoncurrentTransition,
};
use plinth_protocol::object::class::StorageClass;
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

/// A rule with ten tags and every action has 59 elements.
pub(super) const LIMITS: XmlLimits = XmlLimits { elements_max: 1 + 59 * LIFECYCLE_RULES_MAX, ..XmlLimits::SMALL };
/// S3's limits, in characters.
const ID_CHARACTERS_MAX: usize = 255;
const TAG_CHARACTERS_MAX: (usize, usize) = (128, 256);
/// Largest bound of a size, in bytes (S3).
const SIZE_BYTES_MAX: u64 = 1000 << 40;

/// Reads the name of a storage class that the cluster offers.
type Classes<'a> = &'a dyn Fn(&str) -> S3Result<StorageClass>;

/// Reads the rules of a document whose elements are all known. Those without an id get one that begins with `unique`.
pub(super) fn read(root: &Element, unique: &str, classes: Classes<'_>) -> S3Result<Vec<LifecycleRule>> {
    if !(1..=LIFECYCLE_RULES_MAX).contains(&root.children.len()) {
        return Code::MalformedXML.fail("A lifecycle configuration must have from 1 to 1000 rules.");
    }
    let rules =
        root.children.iter().enumerate().map(|(index, rule)| read_rule(rule, classes, || format!("{unique}-{index}")));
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

fn read_rule(element: &Element, classes: Classes<'_>, new_id: impl FnOnce() -> String) -> S3Result<LifecycleRule> {
    let id = element.child_text("ID")?.filter(|id| !id.is_empty()).map_or_else(new_id, str::to_owned);
    if id.chars().count() > ID_CHARACTERS_MAX {
        return Err(S3Error::argument("ID", &id, "ID length should not exceed allowed limit of 255"));
    }
    let enabled = match element.child_text("Status")?.map(str::trim) {
        Some("Enabled") => true,
        Some("Disabled") => false,
        _ => return Err(S3Error::wrong_element("Status")),
    };
    let abort = element.child("AbortIncompleteMultipartUpload")?;
    let all = |name: &'static str| element.children.iter().filter(move |child| child.name == name);
    let rule = LifecycleRule {
        transitions: all("Transition").map(|it| read_transition(it, classes)).collect::<S3Result<_>>()?,
        noncurrent_transitions: (all("NoncurrentVersionTransition").map(|it| read_noncurrent_transition(it, classes)))
            .collect::<S3Result<_>>()?,
        id,
        enabled,
        filter: read_filter(element)?,
        expiration: element.child("Expiration")?.map(read_expiration).transpose()?,
        noncurrent: element.child("NoncurrentVersionExpiration")?.map(read_noncurrent).transpose()?,
        abort_days: abort.map(|abort| required(abort, "DaysAfterInitiation")).transpose()?,
    };
    check_actions(&rule)?;
    check_transitions(&rule)?;
    Ok(rule)
}

fn check_actions(rule: &LifecycleRule) -> S3Result<()> {
    let filter = &rule.filter;
    if rule.expiration.is_none() && rule.noncurrent.is_none() && rule.abort_days.is_none() && !rule.moves() {
        return Code::InvalidRequest.fail("At least one action needs to be specified in a rule");
    }
    let mut noncurrent = rule.noncurrent.into_iter().chain(rule.noncurrent_transitions.iter().map(|it| it.due));
    if filter.form == FilterForm::RulePrefix && noncurrent.any(|action| action.newer.is_some()) {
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

/// Refuses transitions that could never take effect: a second one to a class, or one that is not before the expiry.
fn check_transitions(rule: &LifecycleRule) -> S3Result<()> {
    let current = Vec::from_iter(rule.transitions.iter().map(|it| it.class));
    for classes in [current, rule.noncurrent_transitions.iter().map(|it| it.class).collect()] {
        if BTreeSet::from_iter(&classes).len() < classes.len() {
            return Code::InvalidRequest.fail("'StorageClass' must be different for the transitions of a rule.");
        }
    }
    let is_late = |transition: &CurrentTransition| match (&transition.due, &rule.expiration) {
        (Expiration::Days(moves), Some(Expiration::Days(expires))) => moves >= expires,
        (Expiration::Date(moves), Some(Expiration::Date(expires))) => moves >= expires,
        _ => false,
    };
    let noncurrent_is_late = |it: &NoncurrentTransition| {
        rule.noncurrent.is_some_and(|expires| it.due.days >= expires.days && it.due.newer >= expires.newer)
    };
    if rule.transitions.iter().any(is_late) || rule.noncurrent_transitions.iter().any(noncurrent_is_late) {
        return Code::InvalidArgument.fail("A rule's expiration must be later than its transitions.");
    }
    Ok(())
}

fn read_class(transition: &Element, classes: Classes<'_>) -> S3Result<StorageClass> {
    match classes(transition.child_text("StorageClass")?.ok_or_else(|| S3Error::wrong_element("StorageClass"))?.trim())?
    {
        StorageClass::Standard | StorageClass::ReducedRedundancy => {
            Code::InvalidStorageClass.fail("A transition leads to a colder class than STANDARD.")
        }
        class => Ok(class),
    }
}

/// Without days or a date it is due at once, as with 0 days.
fn read_transition(element: &Element, classes: Classes<'_>) -> S3Result<CurrentTransition> {
    let due = match (days_from_zero(element, "Days")?, element.child_text("Date")?) {
        (days, None) => Expiration::Days(days.unwrap_or(0)),
        (None, Some(text)) => read_date(text.trim())?,
        (Some(_), Some(_)) => return Err(S3Error::wrong_element("Days or Date")),
    };
    Ok(CurrentTransition { class: read_class(element, classes)?, due })
}

fn read_noncurrent_transition(element: &Element, classes: Classes<'_>) -> S3Result<NoncurrentTransition> {
    let days = days_from_zero(element, "NoncurrentDays")?.ok_or_else(|| S3Error::wrong_element("NoncurrentDays"))?;
    let due = NoncurrentExpiration { days, newer: positive(element, "NewerNoncurrentVersions")? };
    Ok(NoncurrentTransition { class: read_class(element, classes)?, due })
}

fn days_from_zero(parent: &Element, name: &str) -> S3Result<Option<u32>> {
    let negative = |days: i32| S3Error::argument(name, &days.to_string(), format!("'{name}' must not be negative"));
    number::<i32>(parent, name)?.map(|days| u32::try_from(days).map_err(|_| negative(days))).transpose()
}

/// A rule that says nothing about its objects is refused, and never taken to mean all of them.
fn read_filter(rule: &Element) -> S3Result<LifecycleFilter> {
    let (form, conditions) = match (rule.child("Prefix")?, rule.child("Filter")?) {
        (Some(_), None) => (FilterForm::RulePrefix, rule),
        (None, Some(filter)) if filter.children.len() <= 1 && filter.text.trim().is_empty() => {
            filter.child("And")?.map_or((FilterForm::Single, filter), |and| (FilterForm::And, and))
        }
        _ => return Err(S3Error::wrong_element("Filter")),
    };
    if form == FilterForm::And && conditions.children.is_empty() {
        return Err(S3Error::wrong_element("And"));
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
    let (key, value) = (
        tag.child_text("Key")?.ok_or_else(|| S3Error::wrong_element("Key"))?,
        tag.child_text("Value")?.unwrap_or_default(),
    );
    if !(1..=TAG_CHARACTERS_MAX.0).contains(&key.chars().count()) || value.chars().count() > TAG_CHARACTERS_MAX.1 {
        return Code::InvalidRequest.fail("The key of a tag has 1 to 128 characters, and its value at most 256.");
    }
    Ok((key.into(), value.into()))
}

fn read_expiration(element: &Element) -> S3Result<Expiration> {
    let [only] = &element.children[..] else { return Err(S3Error::wrong_element("Expiration")) };
    match (only.name.as_str(), only.text.trim()) {
        ("Days", _) => required(element, "Days").map(Expiration::Days),
        ("Date", text) => read_date(text),
        (_, text) => {
            Ok(Expiration::Markers(text.parse().map_err(|_| S3Error::wrong_element("ExpiredObjectDeleteMarker"))?))
        }
    }
}

fn read_date(text: &str) -> S3Result<Expiration> {
    let date = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| S3Error::wrong_element("Date"))?;
    let at_ms = u64::try_from(date.unix_timestamp()).map(|seconds| seconds * 1000).ok();
    let midnight = at_ms.filter(|at_ms| at_ms % DAY_MS == 0 && date.nanosecond() == 0);
    midnight.map(Expiration::Date).ok_or_else(|| S3Error::argument("Date", text, "'Date' must be at midnight GMT"))
}

fn read_noncurrent(element: &Element) -> S3Result<NoncurrentExpiration> {
    let days = required(element, "NoncurrentDays")?;
    Ok(NoncurrentExpiration { days, newer: positive(element, "NewerNoncurrentVersions")? })
}

fn number<T: FromStr>(parent: &Element, name: &str) -> S3Result<Option<T>> {
    parent.child_text(name)?.map(|text| text.trim().parse().map_err(|_| S3Error::wrong_element(name))).transpose()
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
    positive(parent, name)?.ok_or_else(|| S3Error::wrong_element(name))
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
        for CurrentTransition { class, due } in &rule.transitions {
            write_current(&mut xml, "Transition", due, Some(*class));
        }
        rule.expiration.iter().for_each(|due| write_current(&mut xml, "Expiration", due, None));
        for NoncurrentTransition { class, due } in &rule.noncurrent_transitions {
            write_noncurrent(&mut xml, "NoncurrentVersionTransition", due, Some(*class));
        }
        rule.noncurrent.iter().for_each(|due| write_noncurrent(&mut xml, "NoncurrentVersionExpiration", due, None));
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

fn write_current(xml: &mut Writer, action: &str, due: &Expiration, class: Option<StorageClass>) {
    xml.open(action);
    match *due {
        Expiration::Days(days) => xml.number("Days", days.into()),
        Expiration::Date(at_ms) => xml.plain("Date", &Seconds::from_millis(at_ms).xml()),
        Expiration::Markers(removes) => xml.flag("ExpiredObjectDeleteMarker", removes),
    }
    class.iter().for_each(|class| xml.text("StorageClass", class.name()));
    xml.close(action);
}

fn write_noncurrent(xml: &mut Writer, action: &str, due: &NoncurrentExpiration, class: Option<StorageClass>) {
    xml.open(action);
    xml.number("NoncurrentDays", due.days.into());
    due.newer.iter().for_each(|newer| xml.number("NewerNoncurrentVersions", (*newer).into()));
    class.iter().for_each(|class| xml.text("StorageClass", class.name()));
    xml.close(action);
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
        read(&root, "new", &|name| name.parse().or_else(|why| Code::InvalidStorageClass.fail(why)))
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
