//! Puts an operator's request to one node into words, for that node's audit record.

use super::details::{self, clause, clauses, flag, list, variant};
use plinth_protocol::cluster::ranges::SplitRequest;
use plinth_protocol::keys::encryption::{KekQuery, KekScope};
use plinth_protocol::meta::{AdminRequest, DiskFolder, RetireRequest, WipeRequest};

/// Names a KEK.
pub fn kek(query: &KekQuery) -> String {
    let scope =
        if let KekScope::Bucket(id) = query.scope { format!("of the bucket {id}") } else { "of the secrets".into() };
    clauses([Some(scope), clause("version", query.version)])
}

/// Returns the action and the detail of a request.
pub fn describe(request: &AdminRequest) -> (String, String) {
    use AdminRequest::*;
    let detail = match request {
        AddVoter(node) | RemoveVoter(node) => format!("node {}", node.0),
        AddDisk(path) | AddDiskFolder(DiskFolder { path, .. }) => path.clone(),
        StopNode(name) | StartNode(name) | ReplaceDisk(name) | ReturnDisk(name) | RemoveNode(name) => name.clone(),
        ApplyLayout(it) => clauses([clause("code", it.code), flag(it.less_redundancy, "less redundancy")]),
        Drain(it) => list(&it.names),
        CertifyOperator(it) => format!("{} for {} days", it.name, it.days),
        WipeDisk(WipeRequest { disk, .. }) | RetireDisk(RetireRequest { disk, .. }) => format!("disk {disk}"),
        ReplaceUnneeded(it) => format!("disk {}", it.disk),
        MakePlan(it) => details::plan(it),
        ApplyPlan(it) => it.name.to_string(),
        Corrupt(it) => format!("{} times in {}", it.count, it.name),
        AddKekVersion(scope) => kek(&KekQuery { scope: *scope, version: None }),
        SplitShard(SplitRequest::Middle(group)) => format!("group {}", group.0),
        SplitShard(SplitRequest::At(at)) => format!("the bucket {} at {}", at.bucket, at.key),
        AddToSet(it) => format!("node {} to set {}", it.node.0, it.set),
        MoveShard(it) => format!("group {} to set {}", it.group.0, it.set),
        RebuildPlacement | Rebalance(_) | RewrapSecrets | Restart | FinalizeUpgrade | RequestSigner => String::new(),
        // These change nothing, so only their refusal is recorded.
        RaftStatus | Report(_) | DescribeDisk(_) | LocateDisk(_) | Scrub | ScrubOfDemo | ProbeKms | CertifyShred(_)
        | Inspect(_) | NoteCommand(_) | ShowTrust | CertifyErasure(_) => String::new(),
    };
    (variant(request), detail)
}
