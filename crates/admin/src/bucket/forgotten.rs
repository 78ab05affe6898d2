//! `plinth bucket rediscover`: brings back the buckets, snapshots and clones that only some shards remember after a recovery.

use super::answers::{RediscoveredItem, RediscoveredList};
use crate::cluster::feature::require;
use crate::columns::table;
use crate::operator::Operator;
use crate::report::Report;
use plinth_client::Forgotten;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::cluster::map::Feature;

pub(crate) async fn rediscover(operator: &Operator) -> Result<Report<RediscoveredList>, Error> {
    require(&operator.map().await?, Feature::Rediscovery)?;
    let (mut items, mut refusals) = (Vec::new(), Vec::new());
    for Forgotten { name, parent, refusal } in operator.client.rediscover_buckets().await? {
        match refusal {
            None => items.push(RediscoveredItem { name, source: parent }),
            Some(why) => refusals.push(format!("{name}: {why}")),
        }
    }
    if !refusals.is_empty() {
        let mut text = format!("these have not come back; remove the cause, and repeat: {}", refusals.join("; "));
        if !items.is_empty() {
            text += &format!(". These are back: {}", Vec::from_iter(items.iter().map(|it| &*it.name)).join(", "));
        }
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    let rows = Vec::from_iter(items.iter().map(|it| vec![it.name.clone(), it.source.clone().unwrap_or("-".into())]));
    let text = if rows.is_empty() {
        "No bucket, snapshot or clone had to be brought back.".into()
    } else {
        format!("{}\nThese are back. Delete those that you don't need.", table(&["NAME", "SOURCE"], &rows))
    };
    Ok(Report::done(RediscoveredList { items }, text))
}
