//! Parses, validates and writes the XML of replication rules. A client reads its rules back in the form in which it
//! sent them.

use plinth_protocol::bucket::lifecycle::FilterForm;
use plinth_protocol::bucket::names::is_bucket_name;
use plinth_protocol::object::{KEY_BYTES_MAX, OBJECT_TAGS_MAX, Tags};
use plinth_protocol::replication::{Destination, Exclusion, Replication, ReplicationFilter, ReplicationRule};

use crate::error::{Code, S3Error, S3Result};
use crate::object::tags;
use crate::support::REPLICATION;
use crate::xml::{Element, Writer};

/// S3's limits.
const RULES_MAX: usize = 1000;
const ID_CHARACTERS_MAX: usize = 255;

/// Reads the role and the rules of a document whose elements are all known. Rules without an id get one that begins with
/// `unique`.
pub(super) fn read(root: &Element, unique: &str) -> S3Result<(String, Vec<ReplicationRule>)> {
    let role = root.child_text("Role")?.ok_or_else(|| S3Error::wrong_element("Role"))?;
    let target = match role.split(':').collect::<Vec<_>>()[..] {
        ["arn", "aws", "iam", "", _, name] if name.starts_with("role/") => name.rsplit('/').next().unwrap_or_default(),
        _ => return Err(S3Error::argument("Role", role, "The role is arn:aws:iam::ACCOUNT:role/TARGET.")),
    };
    let mut rules: Vec<ReplicationRule> = Vec::new();
    for element in named(root, "Rule") {
        let rule = read_rule(element, target, || format!("{unique}-{}", rules.len()))?;
        rules.iter().try_for_each(|earlier| check_apart(earlier, &rule))?;
        rules.push(rule);
        if rules.len() > RULES_MAX {
            return Code::InvalidRequest.fail("A replication configuration has at most 1000 rules.");
        }
    }
    if rules.is_empty() { Err(S3Error::wrong_element("Rule")) } else { Ok((role.to_owned(), rules)) }
}

fn named<'a>(parent: &'a Element, name: &'a str) -> impl Iterator<Item = &'a Element> {
    parent.children.iter().filter(move |child| child.name == name)
}

fn status(element: &Element) -> S3Result<bool> {
    match element.child_text("Status")?.map(str::trim) {
        Some("Enabled") => Ok(true),
        Some("Disabled") => Ok(false),
        _ => Err(S3Error::wrong_element("Status")),
    }
}

fn switch(parent: Option<&Element>, name: &str) -> S3Result<Option<bool>> {
    parent.map(|parent| parent.child(name)).transpose()?.flatten().map(status).transpose()
}

fn read_rule(element: &Element, target: &str, new_id: impl FnOnce() -> String) -> S3Result<ReplicationRule> {
    let id = element.child_text("ID")?.filter(|id| !id.is_empty()).map_or_else(new_id, str::to_owned);
    if id.chars().count() > ID_CHARACTERS_MAX {
        return Err(S3Error::argument("ID", &id, "ID length should not exceed allowed limit of 255"));
    }
    let (to, criteria) = (
        element.child("Destination")?.ok_or_else(|| S3Error::wrong_element("Destination"))?,
        element.child("SourceSelectionCriteria")?,
    );
    let arn = to.child_text("Bucket")?.ok_or_else(|| S3Error::wrong_element("Bucket"))?;
    let destination = match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", "aws", "s3", own, "", bucket] if is_bucket_name(bucket) => {
            Destination { target: if own.is_empty() { target } else { own }.into(), bucket: bucket.into() }
        }
        _ => return Err(S3Error::argument("Bucket", arn, "Invalid bucket ARN.")),
    };
    let class = to.child_text("StorageClass")?;
    if class.is_some_and(|class| class.trim() != "STANDARD") {
        return Code::InvalidStorageClass.fail("The StorageClass of a replication rule can only be STANDARD.");
    }
    let kms_key = to.child("EncryptionConfiguration")?.map(|keys| keys.child_text("ReplicaKmsKeyID")).transpose()?;
    let priority =
        element.child_text("Priority")?.map(|text| text.trim().parse().map_err(|_| S3Error::wrong_element("Priority")));
    let rule = ReplicationRule {
        id,
        enabled: status(element)?,
        priority: priority.transpose()?,
        filter: read_filter(element)?,
        destination,
        arn: arn.to_owned(),
        markers: switch(Some(element), "DeleteMarkerReplication")?,
        existing: switch(Some(element), "ExistingObjectReplication")?,
        replica_changes: switch(criteria, "ReplicaModifications")?,
        kms_objects: switch(criteria, "SseKmsEncryptedObjects")?,
        kms_key: kms_key.flatten().filter(|key| !key.is_empty()).map(str::to_owned),
        names_class: class.is_some(),
    };
    check_rule(&rule).map(|()| rule)
}

fn check_rule(rule: &ReplicationRule) -> S3Result<()> {
    let is_first_form = rule.filter.form == FilterForm::RulePrefix;
    let has_tags = !rule.filter.tags.is_empty() || rule.filter.not.as_ref().is_some_and(|not| !not.tags.is_empty());
    Code::InvalidRequest.fail(if is_first_form && (rule.priority.is_some() || rule.markers.is_some()) {
        "Priority and DeleteMarkerReplication can only be used in a rule with a Filter."
    } else if !is_first_form && rule.markers.is_none() {
        "DeleteMarkerReplication must be specified in a rule with a Filter."
    } else if has_tags && rule.markers == Some(true) {
        "Delete marker replication is not supported if any Tag filter is specified."
    } else if (rule.kms_objects == Some(true)) != rule.kms_key.is_some() {
        "SseKmsEncryptedObjects and ReplicaKmsKeyID must be specified together."
    } else {
        return Ok(());
    })
}

/// Refuses two rules of which neither could be said to decide.
fn check_apart(one: &ReplicationRule, other: &ReplicationRule) -> S3Result<()> {
    if one.id == other.id {
        return Err(S3Error::argument("ID", &one.id, "Rule ID must be unique."));
    }
    let [a, b] = [one, other].map(|rule| rule.filter.prefix.as_deref().unwrap_or_default());
    Code::InvalidRequest.fail(match [one, other].map(|rule| rule.filter.form == FilterForm::RulePrefix) {
        [true, true] if a.starts_with(b) || b.starts_with(a) => {
            "The prefixes of rules without a Filter must not overlap."
        }
        [false, false] if one.priority.unwrap_or(0) == other.priority.unwrap_or(0) => {
            "Two rules have the same priority."
        }
        [true, false] | [false, true] => "Either all rules have a Filter, or all have a Prefix of their own.",
        _ => return Ok(()),
    })
}

fn read_filter(rule: &Element) -> S3Result<ReplicationFilter> {
    let (form, conditions) = match (rule.child("Prefix")?, rule.child("Filter")?) {
        (_, None) => (FilterForm::RulePrefix, rule),
        (None, Some(filter)) if filter.children.len() <= 1 && filter.text.trim().is_empty() => {
            filter.child("And")?.map_or((FilterForm::Single, filter), |and| (FilterForm::And, and))
        }
        _ => return Err(S3Error::wrong_element("Filter")),
    };
    let filter = ReplicationFilter {
        form,
        prefix: conditions.child("Prefix")?.map(read_prefix).transpose()?,
        tags: tags::from_xml(conditions, OBJECT_TAGS_MAX)?,
        not: conditions.child("Not")?.map(read_not).transpose()?,
    };
    if conditions.children.is_empty() && form == FilterForm::And {
        Err(S3Error::wrong_element("And"))
    } else {
        Ok(filter)
    }
}

fn read_not(not: &Element) -> S3Result<Exclusion> {
    let list = not.child("Or")?;
    let conditions = list.unwrap_or(not);
    if not.children.len() != 1 || conditions.children.is_empty() {
        return Err(S3Error::wrong_element("Not"));
    }
    // Several values of one key make sense here.
    let tags = named(conditions, "Tag").map(tags::read_tag).collect::<S3Result<Tags>>()?;
    tags.iter().try_for_each(|(key, value)| tags::check(key, value))?;
    let prefixes = named(conditions, "Prefix").map(read_prefix).collect::<S3Result<_>>()?;
    Ok(Exclusion { is_list: list.is_some(), prefixes, tags })
}

fn read_prefix(prefix: &Element) -> S3Result<String> {
    match prefix.text.len() <= KEY_BYTES_MAX {
        true => Ok(prefix.text.clone()),
        false => Code::InvalidRequest.fail("The maximum size of a prefix is 1024 bytes."),
    }
}

/// Writes the document of a configuration.
pub(super) fn write(replication: &Replication) -> Writer {
    let mut xml = Writer::document(200 + 500 * replication.rules.len());
    xml.root(REPLICATION.root);
    xml.text("Role", &replication.role);
    for rule in &replication.rules {
        xml.open("Rule");
        xml.text("ID", &rule.id);
        rule.priority.iter().for_each(|priority| xml.number("Priority", (*priority).into()));
        write_filter(&mut xml, &rule.filter);
        write_status(&mut xml, rule.enabled);
        if rule.kms_objects.or(rule.replica_changes).is_some() {
            xml.open("SourceSelectionCriteria");
            write_switch(&mut xml, "SseKmsEncryptedObjects", rule.kms_objects);
            write_switch(&mut xml, "ReplicaModifications", rule.replica_changes);
            xml.close("SourceSelectionCriteria");
        }
        write_switch(&mut xml, "ExistingObjectReplication", rule.existing);
        xml.open("Destination");
        xml.text("Bucket", &rule.arn);
        if rule.names_class {
            xml.text("StorageClass", "STANDARD");
        }
        if let Some(key) = &rule.kms_key {
            xml.open("EncryptionConfiguration");
            xml.text("ReplicaKmsKeyID", key);
            xml.close("EncryptionConfiguration");
        }
        xml.close("Destination");
        write_switch(&mut xml, "DeleteMarkerReplication", rule.markers);
        xml.close("Rule");
    }
    xml.close(REPLICATION.root);
    xml
}

fn write_status(xml: &mut Writer, enabled: bool) {
    xml.text("Status", if enabled { "Enabled" } else { "Disabled" });
}

fn write_switch(xml: &mut Writer, name: &'static str, enabled: Option<bool>) {
    if let Some(enabled) = enabled {
        xml.open(name);
        write_status(xml, enabled);
        xml.close(name);
    }
}

fn write_filter(xml: &mut Writer, filter: &ReplicationFilter) {
    let around: &[&str] = match filter.form {
        FilterForm::RulePrefix => &[],
        FilterForm::Single => &["Filter"],
        FilterForm::And => &["Filter", "And"],
    };
    around.iter().for_each(|name| xml.open(name));
    write_conditions(xml, filter.prefix.as_slice(), &filter.tags);
    if let Some(not) = &filter.not {
        let around: &[&str] = if not.is_list { &["Not", "Or"] } else { &["Not"] };
        around.iter().for_each(|name| xml.open(name));
        write_conditions(xml, &not.prefixes, &not.tags);
        around.iter().rev().for_each(|name| xml.close(name));
    }
    around.iter().rev().for_each(|name| xml.close(name));
}

fn write_conditions(xml: &mut Writer, prefixes: &[String], tags: &Tags) {
    prefixes.iter().for_each(|prefix| xml.text("Prefix", prefix));
    for (key, value) in tags {
        xml.open("Tag");
        xml.text("Key", key);
        xml.text("Value", value);
        xml.close("Tag");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::check_document;
    use crate::xml::samples::mutated;
    use crate::xml::{XmlLimits, parse};
    use proptest::prelude::*;

    const RULES: &str = "<ReplicationConfiguration><Role>arn:aws:iam::a:role/south</Role><Rule><ID>a</ID>\
        <Priority>2</Priority><Filter><And><Prefix>p</Prefix><Tag><Key>k</Key><Value>v</Value></Tag><Not><Or>\
        <Prefix>p1</Prefix><Prefix>p2</Prefix></Or></Not></And></Filter><Status>Enabled</Status><Destination>\
        <Bucket>arn:aws:s3:::copy</Bucket></Destination><DeleteMarkerReplication><Status>Disabled</Status>\
        </DeleteMarkerReplication></Rule><Rule><Priority>1</Priority><Filter></Filter><Status>Disabled</Status>\
        <Destination><Bucket>arn:aws:s3:west::other</Bucket><StorageClass>STANDARD</StorageClass></Destination>\
        <DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication></Rule></ReplicationConfiguration>";

    fn understood(body: &[u8]) -> S3Result<Replication> {
        let root = parse(body, XmlLimits::SMALL)?;
        check_document(&root, &REPLICATION)?;
        let (role, rules) = read(&root, "new")?;
        Ok(Replication { bucket: String::new(), account: String::new(), role, rules, is_checked: false })
    }

    #[test]
    fn the_role_names_the_target_unless_a_destination_does() {
        let all = understood(RULES.as_bytes()).unwrap();
        let named: Vec<String> = all.rules.iter().map(|rule| rule.destination.to_string()).collect();
        assert_eq!(named, ["south/copy", "west/other"]);
    }

    #[test]
    fn wrong_rules_get_the_codes_of_s3() {
        let no_markers = "<DeleteMarkerReplication><Status>Disabled</Status></DeleteMarkerReplication>";
        for (old, new, code) in [
            ("arn:aws:iam::a:role/south", "http://10.0.0.1/", Code::InvalidArgument),
            (":::copy", ":::copy/../other", Code::InvalidArgument),
            ("<Priority>2", "<Priority>1", Code::InvalidRequest),
            (no_markers, "", Code::InvalidRequest),
            (no_markers, &no_markers.replace("Disabled", "Enabled"), Code::InvalidRequest),
            ("STANDARD", "GLACIER", Code::InvalidStorageClass),
            ("<StorageClass>STANDARD</StorageClass>", "<ReplicationTime/>", Code::NotImplemented),
            ("<Prefix>p1</Prefix><Prefix>p2</Prefix>", "", Code::MalformedXML),
            ("<Filter></Filter>", "<Filter><Prefix/><Not/></Filter>", Code::MalformedXML),
        ] {
            assert_eq!(
                understood(RULES.replace(old, new).as_bytes()).map_err(|error| error.code()),
                Err(code),
                "{new}"
            );
        }
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(1024))]

        #[test]
        fn a_changed_document_is_refused_or_reads_back_as_it_was_understood(body in mutated(RULES)) {
            match understood(&body) {
                Ok(read) => prop_assert_eq!(understood(&write(&read).into_vec()).unwrap(), read),
                Err(error) => prop_assert!(matches!(error.code().status(), 400 | 501)),
            }
        }
    }
}
