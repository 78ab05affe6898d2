//! Makes races likely. Some requests of jobs, agents and the operator are held back for a moment, between their look at the
//! rows and their commit. Meanwhile a client changes the keys that they name, and the steps begin that wait for their feature.

use crate::clients::{self, Writer};
use crate::dice::Dice;
use crate::feature::Feature;
use crate::reached::{Logs, kind};
use crate::scene::Scene;
use crate::shadow::Kind;
use plinth_protocol::meta::{BucketCommand, Command, MetaRequest, OPERATOR_NODE_MIN};
use plinth_protocol::{BucketId, GROUP_SYSTEM, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;

/// For how long a request is held, in milliseconds. A client needs about 100.
const HELD_MS: std::ops::Range<u64> = 200..900;
/// How many requests of each kind are held in a run, so that the rare kinds get their share.
const HELD_PER_KIND_MAX: u64 = 12;
/// How many keys of one request are changed.
const KEYS_MAX: usize = 3;

/// Decides which requests are held.
struct Ambush {
    logs: Logs,
    dice: Dice,
    /// How many requests of each kind were held.
    counts: BTreeMap<&'static str, u64>,
    /// It takes at most `KEYS_MAX` keys for each held request.
    keys: mpsc::UnboundedSender<(BucketId, String)>,
}

impl Ambush {
    /// Returns the feature of a request that may be held, and its kind.
    fn classify(&self, from: NodeId, request: &MetaRequest) -> Option<(Feature, &'static str)> {
        match request {
            MetaRequest::Query(query) if query.group != GROUP_SYSTEM && is_agent(from) => Some((Feature::Backups, "")),
            MetaRequest::Query(_) => None,
            MetaRequest::Mutate(mutation) => match &mutation.command {
                Command::Object(_) => None,
                it @ Command::Bucket(BucketCommand::PrepareSnapshot(_)) => Some((Feature::Snapshots, kind(it))),
                it => Some((self.logs.applied().feature_of(it)?, kind(it))),
            },
        }
    }

    fn hold(&mut self, from: NodeId, request: &MetaRequest) -> Duration {
        let Some((feature, kind)) = self.classify(from, request) else { return Duration::ZERO };
        let count = self.counts.entry(kind).or_default();
        if *count == HELD_PER_KIND_MAX || !self.dice.one_in(2 + *count) {
            return Duration::ZERO;
        }
        *count += 1;
        self.logs.applied().note_stir(feature);
        if let MetaRequest::Mutate(mutation) = request {
            let mut keys = Vec::new();
            mutation.command.each_key(|bucket, key| keys.push((bucket, key.to_owned())));
            for key in (0..KEYS_MAX.min(keys.len())).filter_map(|_| self.dice.choose(&keys)) {
                let _ = self.keys.send(key);
            }
        }
        Duration::from_millis(self.dice.within(HELD_MS))
    }
}

fn is_agent(node: NodeId) -> bool {
    node.0 > OPERATOR_NODE_MIN
}

/// Holds requests back and races them, until the active part ends.
pub(crate) async fn lie_in_wait(scene: &Scene, dice: Dice) {
    let (keys, mut named) = mpsc::unbounded_channel();
    let mut ambush =
        Ambush { logs: scene.logs.clone(), dice: Dice::new(dice.draw(), 0), counts: BTreeMap::new(), keys };
    scene.site.with_world(|world| world.hold_requests(Some(Box::new(move |from, it| ambush.hold(from, it))))).await;
    let end = async {
        scene.until_healing().await;
        scene.site.with_world(|world| world.hold_requests(None)).await;
    };
    let named = futures_util::stream::poll_fn(|context| named.poll_recv(context));
    let races = futures_util::StreamExt::for_each_concurrent(named, None, |(id, key)| race(scene, &dice, id, key));
    tokio::join!(end, races);
}

/// Changes a key. An overwrite with as many bytes is the change that is hardest to notice.
async fn race(scene: &Scene, dice: &Dice, id: BucketId, key: String) {
    let is_meant = |name: &str| scene.logs.applied().bucket_id(name) == Some(id);
    let Some(bucket) = scene.shadow.open().into_iter().find(|it| is_meant(&it.name) && it.kind != Kind::Snapshot)
    else {
        return;
    };
    let Some(entry) = bucket.entry(&key).filter(|entry| clients::may_change(entry)) else { return };
    let Ok(_turn) = entry.turn.try_lock() else { return };
    let writer = Writer { scene, dice, entry: &entry };
    match writer.certain_content(&entry).filter(|_| dice.one_in(2)) {
        Some(content) => drop(writer.put(content.bytes as usize).await),
        None => clients::change(&writer, &bucket).await,
    }
}
