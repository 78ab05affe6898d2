//! Checks a label's places against where the bucket's data goes already, so that no label is false from its beginning.

use crate::inspection::questions::INSPECTION_TIME_MAX;
use crate::operator::{Operator, deadline};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::cluster::inspection::Inspection;
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::BucketLabel;
use plinth_protocol::{GROUP_SYSTEM, Role};
use serde_json::Value;

/// Returns each setting of a node that takes data or names of these buckets somewhere, with its place.
fn destinations<'a>(settings: &'a Value, buckets: &[BucketRow]) -> Vec<(String, &'a Value)> {
    let mut all = vec![("location".to_owned(), &settings["location"]["place"])];
    for (section, sink) in [("audit", "syslog"), ("tracing", "otlp_url")] {
        let is_set = settings[section][sink].is_string();
        all.extend(is_set.then(|| (format!("{section}.{sink}"), &settings[section]["place"])));
    }
    for rules in buckets.iter().map(BucketRow::rules) {
        let replicas =
            rules.replication.iter().flat_map(|it| it.destinations()).map(|to| ("replication_targets", &*to.target));
        let events = rules.notifications.iter().flat_map(|it| &it.rules).map(|rule| ("event_targets", rule.target()));
        for (list, name) in replicas.chain(events) {
            let targets = settings["gateway"][list].as_array().into_iter().flatten().filter(|it| it["name"] == name);
            all.extend(targets.map(|it| (format!("the target {name}"), &it["place"])));
        }
    }
    all
}

/// Refuses a label whose data is outside its places already, or that could stop the backups without consent.
pub(super) async fn check(
    operator: &Operator,
    label: &BucketLabel,
    buckets: &[BucketRow],
    restricts_backups: bool,
) -> Result<(), Error> {
    let (look, places, mut is_narrower) = (operator.look().await?, label.places.join(", "), false);
    let refuse = |why: String| Error::new(ErrorCode::Conflict, format!("the data can't be kept in {places}: {why}"));
    for (node, settings) in operator.inspect_all::<Value>(&look, INSPECTION_TIME_MAX, |_| Inspection::Settings).await {
        let settings =
            settings.map_err(|error| refuse(format!("{} has not shown its settings: {}", node.name, error.text)))?;
        if let Some((what, place)) =
            destinations(&settings, buckets).iter().find(|it| !label.allows_place(it.1.as_str()))
        {
            let stands = place.as_str().map_or("has no place".into(), |place| format!("has the place {place}"));
            return Err(refuse(format!("in the settings of {}, {what} {stands}", node.name)));
        }
        let allowed = settings["location"]["allowed_places"].as_array();
        is_narrower |= allowed.is_none_or(|all| all.iter().any(|place| !label.allows_place(place.as_str())));
    }
    let grants = operator.client.grants(GROUP_SYSTEM, deadline()).await?.rows;
    match grants.iter().find(|row| row.grant.role == Role::Backup && is_narrower && !restricts_backups) {
        Some(row) => Err(refuse(format!(
            "the backup agent {} takes every bucket, and would stop unless its repositories state a place there. Check them, and \
             add --restrict-backups",
            row.grant.name
        ))),
        None => Ok(()),
    }
}
