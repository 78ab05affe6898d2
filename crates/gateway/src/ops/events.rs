//! The operations on a bucket's event notification configuration. A destination must be a target that operators have
//! allowed for the account.

use http::{Response, StatusCode};
use percent_encoding::percent_decode_str;
use plinth_iam::directory::account_id;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::events::{EVENT_RULES_MAX, EventKind, EventRule, NOTIFICATIONS_BYTES_MAX, Notifications};
use std::collections::BTreeSet;

use super::bucket::configuration::configure;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::reply::{self, Body};
use crate::request_trace::Stage;
use crate::support::{NOTIFICATION, check_document};
use crate::xml::{Element, Writer, XmlLimits, parse};

/// Longest id of a rule in bytes (S3).
const ID_BYTES_MAX: usize = 255;
/// Longest prefix or suffix in bytes (S3).
const FILTER_BYTES_MAX: usize = 1024;
/// For each kind of destination: the element of its rules, that of its ARN, and the service in the ARN.
const DESTINATIONS: [(&str, &str, &str); 2] =
    [("TopicConfiguration", "Topic", "sns"), ("QueueConfiguration", "Queue", "sqs")];
/// What the names of S3's events begin with that nothing here can cause.
const LACKING: [&str; 6] = [
    "s3:ObjectRestore:",
    "s3:Replication:",
    "s3:ObjectAnnotation:",
    "s3:LifecycleTransition",
    "s3:IntelligentTiering",
    "s3:ReducedRedundancyLostObject",
];

/// GetBucketNotificationConfiguration.
pub(super) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let notifications = call.store.rules(call.grant()?).await?.notifications;
    call.trace.end(Stage::Row);
    Ok(reply::xml(write(notifications.as_ref().map_or(&[], |all| &all.rules))))
}

/// PutBucketNotificationConfiguration. Each target gets a test event, as in S3, but the answer does not wait for it.
pub(super) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let skips_test =
        call.head.header("x-amz-skip-destination-validation")?.is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let body = call.small_document().await?;
    let (grant, bucket, config) = (call.grant()?, call.bucket()?, &call.inner.config);
    let rules = read(&body, || call.store.draw_upload().to_string())?;
    for rule in &rules {
        let parts: Vec<&str> = rule.arn.split(':').collect();
        if !["", &config.region, bucket.location.as_deref().unwrap_or_default()].contains(&parts[3]) {
            return Code::InvalidArgument.fail("The region of the destination is not that of the bucket.");
        }
        // Another account's target is refused as one that does not exist is.
        let accounts = config.event_targets.get(rule.target()).map_or(&[][..], Vec::as_slice);
        let is_own = ["", &bucket.owner, &account_id(&bucket.owner)].contains(&parts[4]);
        if !is_own || !accounts.iter().any(|name| name == "*" || *name == bucket.owner) {
            let text = "Unable to validate the following destination configurations";
            return Err(S3Error::argument(&rule.arn, "The account has no such target.", text));
        }
        call.access.check_place(rule.target(), config.event_places.get(rule.target()))?;
    }
    let notifications = Notifications { bucket: bucket.name.clone(), account: bucket.owner.clone(), rules };
    if notifications.check().is_err() {
        return Code::InvalidArgument.fail(format!("The rules take more than {NOTIFICATIONS_BYTES_MAX} bytes."));
    }
    let targets: BTreeSet<&str> = notifications.rules.iter().filter(|_| !skips_test).map(EventRule::target).collect();
    for target in targets {
        call.store.test_target(grant, target).await?;
    }
    configure(call, StatusCode::OK, BucketChange::Notifications(notifications)).await
}

/// Reads a configuration. Each ARN of the result has six parts.
fn read(body: &[u8], draw_id: impl Fn() -> String) -> S3Result<Vec<EventRule>> {
    let root = parse(body, XmlLimits::SMALL)?;
    check_document(&root, &NOTIFICATION)?;
    if root.children.len() > EVENT_RULES_MAX {
        return Code::InvalidArgument.fail(format!("A bucket has at most {EVENT_RULES_MAX} notification rules."));
    }
    let mut rules: Vec<EventRule> = Vec::new();
    for element in children(&root)? {
        let rule = read_rule(element, &draw_id)?;
        rules.iter().try_for_each(|earlier| check_apart(earlier, &rule))?;
        rules.push(rule);
    }
    Ok(rules)
}

/// Returns the children of an element that must have no text.
fn children(element: &Element) -> S3Result<&[Element]> {
    if element.text.trim().is_empty() { Ok(&element.children) } else { Err(S3Error::wrong_element(&element.name)) }
}

fn read_rule(element: &Element, draw_id: impl Fn() -> String) -> S3Result<EventRule> {
    let (_, name, service) =
        DESTINATIONS.iter().find(|kind| kind.0 == element.name).ok_or_else(|| S3Error::wrong_element(&element.name))?;
    let arn = element.child_text(name)?.ok_or_else(|| S3Error::wrong_element(name))?;
    if !matches!(arn.split(':').collect::<Vec<_>>()[..], ["arn", "aws", stated, _, _, _] if stated == *service) {
        return Err(S3Error::argument(name, arn, "The ARN could not be parsed"));
    }
    let id = element.child_text("Id")?.filter(|id| !id.is_empty()).map_or_else(draw_id, str::to_owned);
    if id.len() > ID_BYTES_MAX {
        return Code::InvalidArgument.fail(format!("The ID of a rule has at most {ID_BYTES_MAX} bytes."));
    }
    let mut kinds = Vec::new();
    for event in element.children.iter().filter(|child| child.name == "Event") {
        let kind = read_kind(&event.text)?;
        kinds.extend(Some(kind).filter(|kind| !kinds.contains(kind)));
    }
    if kinds.is_empty() {
        return Err(S3Error::wrong_element("Event"));
    }
    let (prefix, suffix, filters) = Default::default();
    let mut rule = EventRule { id, arn: arn.to_owned(), kinds, prefix, suffix, filters };
    if let Some(filter) = element.child("Filter")? {
        children(filter)?;
        let stated = filter.child("S3Key")?.map(children).transpose()?.unwrap_or_default();
        stated.iter().try_for_each(|filter| read_filter(filter, &mut rule))?;
    }
    Ok(rule)
}

fn read_kind(name: &str) -> S3Result<EventKind> {
    match EventKind::ALL.iter().find(|kind| name.strip_prefix("s3:") == Some(kind.name())) {
        Some(kind) if *kind != EventKind::Test => Ok(*kind),
        _ if LACKING.iter().any(|lacking| name.starts_with(lacking)) => {
            Err(S3Error::not_implemented(&format!("The event {name}")))
        }
        _ => Err(S3Error::argument("Event", name, "The event is not supported for notifications")),
    }
}

fn read_filter(filter: &Element, rule: &mut EventRule) -> S3Result<()> {
    let (name, value) = filter
        .child_text("Name")?
        .zip(filter.child_text("Value")?)
        .ok_or_else(|| S3Error::wrong_element("Name or Value"))?;
    let (name, place) = match name.to_ascii_lowercase().as_str() {
        "prefix" => ("Prefix", &mut rule.prefix),
        "suffix" => ("Suffix", &mut rule.suffix),
        _ => {
            return Err(S3Error::argument("FilterRule.Name", name, "filter rule name must be either prefix or suffix"));
        }
    };
    if rule.filters.iter().any(|(earlier, _)| earlier == name) {
        return Err(S3Error::argument("FilterRule.Name", name, "A filter has at most one prefix and one suffix."));
    }
    // S3 compares filters with the key as events spell it.
    let spaced = value.replace('+', " ");
    let decoded = percent_decode_str(&spaced).decode_utf8().ok().filter(|_| value.len() <= FILTER_BYTES_MAX);
    let text = "The value of a filter is URL-encoded UTF-8 of at most 1024 bytes.";
    *place = decoded.ok_or_else(|| S3Error::argument("FilterRule.Value", value, text))?.into_owned();
    rule.filters.push((name.to_owned(), value.to_owned()));
    Ok(())
}

/// Refuses two rules that have one id, or that one change of one key could both match.
fn check_apart(one: &EventRule, other: &EventRule) -> S3Result<()> {
    if one.id == other.id {
        return Err(S3Error::argument("Id", &one.id, "Two rules have the same ID."));
    }
    let share_kind = one.kinds.iter().any(|a| other.kinds.iter().any(|b| a.covers(*b) || b.covers(*a)));
    let share_prefix = one.prefix.starts_with(&other.prefix) || other.prefix.starts_with(&one.prefix);
    let share_suffix = one.suffix.ends_with(&other.suffix) || other.suffix.ends_with(&one.suffix);
    if share_kind && share_prefix && share_suffix {
        let text = format!("Configurations overlap: {} and {} can match the same event.", one.id, other.id);
        return Code::InvalidArgument.fail(text);
    }
    Ok(())
}

fn write(rules: &[EventRule]) -> Writer {
    let mut xml = Writer::document(400);
    xml.root(NOTIFICATION.root);
    for (element, destination, service) in DESTINATIONS {
        for rule in rules.iter().filter(|rule| rule.arn.split(':').nth(2) == Some(service)) {
            xml.open(element);
            xml.text("Id", &rule.id);
            xml.text(destination, &rule.arn);
            rule.kinds.iter().for_each(|kind| xml.text("Event", &format!("s3:{}", kind.name())));
            if !rule.filters.is_empty() {
                xml.open("Filter");
                xml.open("S3Key");
                for (name, value) in &rule.filters {
                    xml.open("FilterRule");
                    xml.text("Name", name);
                    xml.text("Value", value);
                    xml.close("FilterRule");
                }
                xml.close("S3Key");
                xml.close("Filter");
            }
            xml.close(element);
        }
    }
    xml.close(NOTIFICATION.root);
    xml
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn rule(id: &str, event: &str, prefix: &str, suffix: &str) -> String {
        format!(
            "<QueueConfiguration><Id>{id}</Id><Queue>arn:aws:sqs:::t</Queue><Event>s3:{event}</Event><Filter><S3Key>\
             <FilterRule><Name>prefix</Name><Value>{prefix}</Value></FilterRule>\
             <FilterRule><Name>Suffix</Name><Value>{suffix}</Value></FilterRule></S3Key></Filter></QueueConfiguration>"
        )
    }

    fn document(rules: &str) -> Vec<u8> {
        format!("<NotificationConfiguration>{rules}</NotificationConfiguration>").into()
    }

    fn outcome(rules: &str) -> Result<Vec<EventRule>, Code> {
        read(&document(rules), || "drawn".into()).map_err(|error| error.code())
    }

    #[test]
    fn rules_that_one_change_could_both_match_are_refused() {
        let first = rule("1", "ObjectCreated:*", "images/", ".jpg");
        for (event, prefix, suffix, overlaps) in [
            ("ObjectCreated:Put", "", "", true),
            ("ObjectCreated:*", "images/a", "jpg", true),
            ("ObjectCreated:Copy", "images%2F", "a.jpg", true),
            ("ObjectCreated:Put", "logs/", ".jpg", false),
            ("ObjectCreated:Put", "images/", ".png", false),
            ("ObjectRemoved:*", "images/", ".jpg", false),
        ] {
            let refusal = outcome(&(first.clone() + &rule("2", event, prefix, suffix))).err();
            assert_eq!(refusal, overlaps.then_some(Code::InvalidArgument), "{event} {prefix} {suffix}");
        }
    }

    #[test]
    fn wrong_rules_get_the_codes_of_s3() {
        let good = rule("1", "ObjectCreated:Put", "a+b%3D", "");
        assert_eq!(outcome(&good).unwrap()[0].prefix, "a b=");
        for (old, new, code) in [
            ("ObjectCreated:Put", "ObjectCreated:Get", Code::InvalidArgument),
            ("ObjectCreated:Put", "TestEvent", Code::InvalidArgument),
            ("ObjectCreated:Put", "ObjectRestore:*", Code::NotImplemented),
            ("<Event>s3:ObjectCreated:Put</Event>", "", Code::MalformedXML),
            ("<Queue>arn:aws:sqs:::t</Queue>", "", Code::MalformedXML),
            ("arn:aws:sqs:::t", "http://10.0.0.1/", Code::InvalidArgument),
            (":sqs:", ":sns:", Code::InvalidArgument),
            ("Suffix", "prefix", Code::InvalidArgument),
            ("Suffix", "infix", Code::InvalidArgument),
            ("%3D", "%FF", Code::InvalidArgument),
            ("QueueConfiguration", "CloudFunctionConfiguration", Code::NotImplemented),
            (&good, "<EventBridgeConfiguration/>", Code::NotImplemented),
            (&good, "text", Code::MalformedXML),
        ] {
            assert_eq!(outcome(&good.replace(old, new)).err(), Some(code), "{new}");
        }
    }

    #[test]
    fn limits_hold_exactly() {
        let many = |count: usize| (0..count).map(|at| rule(&at.to_string(), "ObjectAcl:Put", &format!("{at}/"), ""));
        for (beyond, wanted) in [(0, None), (1, Some(Code::InvalidArgument))] {
            assert_eq!(outcome(&many(EVENT_RULES_MAX + beyond).collect::<String>()).err(), wanted);
            assert_eq!(outcome(&rule(&"i".repeat(ID_BYTES_MAX + beyond), "ObjectAcl:Put", "", "")).err(), wanted);
            assert_eq!(outcome(&rule("", "ObjectAcl:Put", &"p".repeat(FILTER_BYTES_MAX + beyond), "")).err(), wanted);
        }
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(512))]

        #[test]
        fn a_mutated_document_is_refused_or_reads_back(at: usize, cut in 0..40usize, put in "[<>/:%+&a-zA-Z]{0,3}") {
            let mut body = document(&(rule("1", "ObjectCreated:*", "a/", ".b") + &rule("", "ObjectRemoved:*", "", "c")));
            let at = at % body.len();
            body.splice(at..(at + cut).min(body.len()), put.bytes());
            match read(&body, || "drawn".into()) {
                Ok(rules) => prop_assert_eq!(read(&write(&rules).into_vec(), String::new).unwrap(), rules),
                Err(error) => prop_assert!(matches!(error.status().as_u16(), 400 | 501)),
            }
        }
    }
}
