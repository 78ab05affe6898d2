//! Collects the cluster's state for operators' commands (`Look`): the cluster map, confirmed by a majority if there is
//! one, and each node's report.
//!
//! All nodes are asked at the same time with a short time-out, so that this takes about two seconds at most, however
//! many nodes are silent. Without a majority, the newest map that any node has seen is shown, marked as unconfirmed.

use crate::operator::Operator;
use plinth_diagnostics::backup::{agents, restores};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::events::backlog::{self, Backlog};
use plinth_diagnostics::health::verdict::{Answers, Collected};
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord};
use plinth_protocol::meta::{AdminReply, AdminRequest, JobRow, NodeReport, Query, Reply, RestoreRow, ShardStat};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Epoch, Failure, FailureCause, FailureKind, GroupId, Method, NodeId, Role};
use plinth_transport::{Call, Peer};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long the metadata may take to confirm the map before a look goes on without.
const CONFIRM_TIME_MAX: Duration = Duration::from_millis(1_700);
/// How long one node may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(1_000);
/// How long a shard may take to tell its counts.
const SHARD_TIME_MAX: Duration = Duration::from_millis(1_700);
/// How long is waited for a leader while a majority of the voters answers: an election lies within.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(10);

/// What was collected.
pub struct Look {
    /// The newest map.
    pub map: ClusterMap,
    /// Whether a majority confirmed it.
    pub confirmed: bool,
    /// What each node answered.
    pub answers: Answers,
    /// Jobs, finished ones too, where they were asked for.
    pub jobs: Vec<JobRow>,
    /// Events that wait for their targets, where they were asked for.
    pub backlogs: Vec<Backlog>,
    /// Grants for backups and restores, where they were asked for.
    pub backups: Vec<agents::Agent>,
    /// Restores that have not ended, likewise.
    pub restores: Vec<RestoreRow>,
    /// Versions that wait to be replicated, likewise.
    pub replication: Vec<plinth_diagnostics::replication::backlog::Backlog>,
    /// The pair of sites, likewise.
    pub site: Option<plinth_diagnostics::site::SitePair>,
    /// Stripes by what they lack, where they were counted.
    pub stripes: Option<plinth_diagnostics::repair::redundancy::Redundancy>,
    /// What was asked for, and gave no answer.
    pub unchecked: Mutex<Vec<&'static str>>,
    demo: bool,
}

impl Look {
    /// Returns a list, or notes that it is not known.
    fn or_unchecked<T, E>(&self, what: &'static str, answer: Result<Vec<T>, E>) -> Vec<T> {
        self.unchecked.lock().unwrap_or_else(PoisonError::into_inner).extend(answer.is_err().then_some(what));
        answer.unwrap_or_default()
    }

    fn new(map: ClusterMap, confirmed: bool, answers: Answers, demo: bool) -> Look {
        let (jobs, backlogs, backups, restores, replication, stripes) = Default::default();
        Look {
            map,
            confirmed,
            answers,
            jobs,
            backlogs,
            backups,
            restores,
            replication,
            site: None,
            stripes,
            unchecked: Mutex::default(),
            demo,
        }
    }

    /// Returns what is known, for the verdict.
    pub fn collected<'a>(&'a self, shards: Option<&'a [ShardStat]>) -> Collected<'a> {
        let Look { map, confirmed, answers, jobs, backlogs, backups, restores, replication, stripes, demo, .. } = self;
        Collected {
            map,
            confirmed: *confirmed,
            answers,
            shards,
            jobs,
            backlogs,
            backups,
            restores,
            replication,
            site: self.site.as_ref(),
            stripes: stripes.as_ref(),
            demo: *demo,
        }
    }

    /// Returns the reports of metadata nodes, in the order of the map.
    pub fn voters_reports(&self) -> impl Iterator<Item = (&NodeRecord, &NodeReport)> {
        self.map.nodes.iter().filter_map(|node| {
            let report = self.answers.get(&node.node)?.as_ref().ok()?;
            report.raft.is_some().then_some((node, report))
        })
    }

    /// Puts a warning before a text, unless a majority has confirmed what it shows.
    pub fn marked(&self, text: String) -> String {
        let epoch = self.map.epoch.0;
        match self.confirmed {
            true => text,
            false => format!("NOT CONFIRMED by a majority: the map as of epoch {epoch}; see plinth status\n{text}"),
        }
    }

    /// Says that nothing can be decided, and what each voter answered.
    pub fn no_majority(&self) -> Error {
        let voters = self.map.voters.iter().map(|voter| {
            let name = self.map.node(*voter).map_or_else(|| voter.to_string(), |node| node.name.clone());
            match self.answers.get(voter) {
                Some(Ok(report)) if report.refused_by.is_empty() => format!("{name} answers"),
                Some(Ok(_)) => format!("{name} is refused by the others"),
                Some(Err(why)) => format!("{name} does not answer ({why})"),
                None => format!("{name} was not asked"),
            }
        });
        let voters: Vec<String> = voters.collect();
        let text = format!(
            "the metadata nodes have no leader with a majority, so nothing was read or changed: {}. Start those that are \
             missing; plinth status shows what is known",
            voters.join("; ")
        );
        Error::new(ErrorCode::NoMajority, text)
    }
}

impl Operator {
    /// Looks at the cluster. Fails where no node answers at all.
    pub async fn look(&self) -> Result<Look, Error> {
        let until = Instant::now() + ELECTION_TIME_MAX;
        loop {
            let (confirmed, seen) = tokio::join!(self.confirmed_map(), self.ask_around());
            if let Some(map) = confirmed {
                let mut answers = seen.answers;
                self.ask_missing(&map, &mut answers).await;
                return Ok(Look::new(map, true, answers, self.demo));
            }
            let Some(map) = seen.map else { return Err(nobody(&self.bootstrap, &seen.failures)) };
            let look = Look::new(map, false, seen.answers, self.demo);
            // A majority that answers will have a leader in a moment.
            if !majority_answers(&look) || Instant::now() >= until {
                return Ok(look);
            }
        }
    }

    /// Looks at the cluster and fails where no majority confirms what is seen.
    pub async fn look_confirmed(&self) -> Result<Look, Error> {
        let look = self.look().await?;
        if look.confirmed { Ok(look) } else { Err(look.no_majority()) }
    }

    /// Asks all object shards for their counts at the same time; those that don't answer are left out.
    pub async fn shard_stats(&self, look: &Look) -> Vec<ShardStat> {
        let mut stats: Vec<ShardStat> = self.stat_of_each_shard(look).await.into_iter().flatten().collect();
        // Those that have been split off since the look hold stripes that the answers so far leave out.
        let is_new = |group: &GroupId| look.map.shards.iter().all(|shard| shard.group != *group);
        let (is_whole, until) = (stats.len() == look.map.shards.len(), Instant::now() + SHARD_TIME_MAX);
        for group in self.client.each_shard().filter(|group| is_whole && is_new(group)) {
            match self.client.query(group, Query::ShardStat, until).await {
                Ok(Reply::ShardStat(stat)) => stats.push(stat),
                // Its parent's answer counts as none.
                _ => return stats.into_iter().take(look.map.shards.len() - 1).collect(),
            }
        }
        stats
    }

    /// The same in the order of the map, with nothing for a shard that does not answer.
    pub(crate) async fn stat_of_each_shard(&self, look: &Look) -> Vec<Option<ShardStat>> {
        if !look.confirmed {
            return vec![None; look.map.shards.len()];
        }
        let until = Instant::now() + SHARD_TIME_MAX;
        let asked = look.map.shards.iter().map(|shard| self.client.query(shard.group, Query::ShardStat, until));
        let answers = futures_util::future::join_all(asked).await;
        let stats = answers.into_iter().map(|answer| match answer {
            Ok(Reply::ShardStat(stat)) => Some(stat),
            _ => None,
        });
        stats.collect()
    }

    /// Asks the object shards for the events that wait.
    pub async fn backlogs(&self, look: &Look) -> Vec<Backlog> {
        if !look.confirmed {
            return Vec::new();
        }
        look.or_unchecked("events", backlog::ask(&self.client, Instant::now() + SHARD_TIME_MAX).await)
    }

    /// Asks all groups for the grants for backups and restores.
    pub async fn backups(&self, look: &Look) -> Vec<agents::Agent> {
        if !look.confirmed {
            return Vec::new();
        }
        look.or_unchecked("backups", agents::ask(&self.client, Instant::now() + SHARD_TIME_MAX).await)
    }

    /// Asks for the restores that have not ended, or have left controls out.
    pub async fn restores(&self, look: &Look) -> Vec<RestoreRow> {
        if !look.confirmed {
            return Vec::new();
        }
        look.or_unchecked("restores", restores::open(&self.client, Instant::now() + SHARD_TIME_MAX).await)
    }

    /// Asks all groups for the versions that wait to be replicated.
    pub async fn replication(&self, look: &Look) -> Vec<plinth_diagnostics::replication::backlog::Backlog> {
        if !look.confirmed {
            return Vec::new();
        }
        let asked = plinth_diagnostics::replication::backlog::ask(&self.client, Instant::now() + SHARD_TIME_MAX);
        look.or_unchecked("replication", asked.await)
    }

    /// Asks for the pair of sites.
    pub async fn site(&self, look: &Look) -> Option<plinth_diagnostics::site::SitePair> {
        if !look.confirmed {
            return None;
        }
        let asked = plinth_diagnostics::site::ask(&self.client, false).await;
        look.or_unchecked("site", asked.map(Vec::from_iter)).pop()
    }

    async fn confirmed_map(&self) -> Option<ClusterMap> {
        match tokio::time::timeout(CONFIRM_TIME_MAX, self.client.refresh_map()).await {
            Ok(Ok(())) => Some(self.client.map().as_ref().clone()),
            _ => None,
        }
    }

    /// Asks the configured metadata nodes, and then all nodes of the newest map that they know.
    async fn ask_around(&self) -> Seen {
        let asked = self.bootstrap.iter().map(|peer| self.report(peer.clone(), Epoch(0)));
        let reports = futures_util::future::join_all(asked).await;
        let failures =
            reports.iter().filter_map(|(node, report)| Some((*node, report.as_ref().err()?.clone()))).collect();
        let mut answers: Answers = reports.into_iter().map(as_answer).collect();
        let maps = answers.values_mut().flatten().filter_map(|report| report.map.take());
        let map = maps.max_by_key(|map| map.epoch);
        if let Some(map) = &map {
            self.ask_missing(map, &mut answers).await;
        }
        Seen { map, answers, failures }
    }

    /// Asks the nodes of a map that have not been asked yet. Nodes of a demo have no sockets, but for the metadata's.
    async fn ask_missing(&self, map: &ClusterMap, answers: &mut Answers) {
        let has_socket = |node: &&NodeRecord| !node.address.ends_with(":0");
        let missing = map.nodes.iter().filter(has_socket).filter(|node| !answers.contains_key(&node.node));
        let asked = missing.map(|node| {
            let peer = Peer { node: node.node, incarnation: Some(node.incarnation), address: node.address.clone() };
            self.report(peer, map.epoch)
        });
        answers.extend(futures_util::future::join_all(asked).await.into_iter().map(as_answer));
    }

    async fn report(&self, peer: Peer, known: Epoch) -> (NodeId, Result<NodeReport, Failure>) {
        let answer = match self.ask_peer(&peer, &AdminRequest::Report(known), ANSWER_TIME_MAX).await {
            Ok(AdminReply::Report(report)) => Ok(*report),
            Ok(_) => Err(Failure::new(FailureKind::Internal, "unexpected answer")),
            // A node of an older version knows its groups and no more.
            Err(failure) if failure.kind == FailureKind::Invalid => self.old_report(&peer).await,
            Err(failure) => Err(failure),
        };
        (peer.node, answer.map_err(|failure| Failure { text: plainly(&failure.text, &peer), ..failure }))
    }

    async fn old_report(&self, peer: &Peer) -> Result<NodeReport, Failure> {
        let raft = match self.ask_peer(peer, &AdminRequest::RaftStatus, ANSWER_TIME_MAX).await {
            Ok(AdminReply::RaftStatus(raft)) => Some(raft),
            // It answers, and is no metadata node.
            Ok(_) | Err(Failure { kind: FailureKind::Unavailable, .. }) => None,
            Err(failure) => return Err(failure),
        };
        let (voters, refused_by, reasons) = (vec![], vec![], vec![]);
        Ok(NodeReport {
            node: peer.node,
            map: None,
            raft,
            voters,
            refused_by,
            reasons,
            repaired: None,
            pace: None,
            kms: None,
            stalled_disks: vec![],
        })
    }

    async fn ask_peer(&self, peer: &Peer, request: &AdminRequest, time: Duration) -> Result<AdminReply, Failure> {
        let call = Call { method: Method::Admin, header: request.to_bytes(), payload: Vec::new(), deadline: time };
        let reply = self.link.call(peer, call).await?;
        Ok(AdminReply::decode(&reply.header)?)
    }
}

struct Seen {
    map: Option<ClusterMap>,
    answers: Answers,
    /// Why metadata nodes of the profile gave no report.
    failures: BTreeMap<NodeId, Failure>,
}

/// Keeps only the text of a failure, which is all that the verdict shows.
fn as_answer((node, report): (NodeId, Result<NodeReport, Failure>)) -> (NodeId, Result<NodeReport, String>) {
    (node, report.map_err(|failure| failure.text))
}

fn majority_answers(look: &Look) -> bool {
    let voters = &look.map.voters;
    let sound = |voter: &&NodeId| {
        let report = look.answers.get(voter).and_then(|answer| answer.as_ref().ok());
        report.is_some_and(|report| report.raft.is_some() && report.refused_by.is_empty())
    };
    voters.iter().filter(sound).count() > voters.len() / 2
}

/// Says why a node was not reached without the node's id: people know it by its name, which stands before.
fn plainly(text: &str, peer: &Peer) -> String {
    let dialled = format!("cannot connect to {} at {}: ", peer.node, peer.address);
    match text.strip_prefix(&dialled) {
        Some(why) => {
            let why = why.strip_prefix("connection: ").unwrap_or(why);
            format!("cannot connect to {}: {why}", peer.address)
        }
        None => text.to_owned(),
    }
}

/// Says why no map was found: what each node of the profile answered, and what helps.
fn nobody(bootstrap: &[Peer], failures: &BTreeMap<NodeId, Failure>) -> Error {
    if bootstrap.is_empty() {
        return Error::new(ErrorCode::NoNodeNamed, "the profile names no metadata node");
    }
    let said = |peer: &Peer| match failures.get(&peer.node) {
        Some(failure) => failure.text.clone(),
        None => format!("{} answers, but knows no cluster yet", peer.address),
    };
    let said: Vec<String> = bootstrap.iter().map(said).collect();
    let any_has = |cause| failures.values().any(|failure| failure.cause() == Some(cause));
    let all_have = |cause| !failures.is_empty() && failures.values().all(|failure| failure.cause() == Some(cause));
    for (cause, text) in [
        (
            FailureCause::OperatorRevoked,
            "you are revoked as an operator. A security officer can add you under a new name: plinth access add",
        ),
        (FailureCause::SecondFactorNeeded, "you need a second factor now: plinth login NAME --console URL --ca FILE"),
    ] {
        if any_has(cause) {
            return Error::new(ErrorCode::CertificateRefused, text);
        }
    }
    let (code, remedy) = if any_has(FailureCause::CertificateRevoked) {
        let remedy = "This profile's certificate is revoked. If you sign in, run plinth login again. Otherwise have another operator run plinth cert operator NAME --dir DIR, \
             or with roles plinth access add";
        (ErrorCode::CertificateRefused, remedy)
    } else if any_has(FailureCause::OperatorRefused) {
        (ErrorCode::CertificateRefused, "A security officer gives roles and terms: plinth access add")
    } else if all_have(FailureCause::CallerExpired) {
        let remedy = "This profile's certificate has expired. If you sign in, run plinth login again. Otherwise, on a metadata node: plinth cert reissue --config \
                      ITS_PLINTH_TOML --node FOLDER_OF_THE_PROFILE";
        (ErrorCode::CertificateRefused, remedy)
    } else if all_have(FailureCause::CalleeExpired) {
        let remedy = "The metadata nodes' certificates have expired. On one of them: plinth cert reissue --config \
                      ITS_PLINTH_TOML --node FOLDER [--node FOLDER]..., with each node's folder";
        (ErrorCode::CertificatesEnded, remedy)
    } else if any_has(FailureCause::UnknownAuthority) {
        let remedy = "What answers there is of another cluster than this profile, or its CA was replaced: then sign in again, \
                      or run plinth cert reissue on a metadata node";
        (ErrorCode::CertificateRefused, remedy)
    } else if failures.is_empty() {
        (ErrorCode::Unreachable, "The cluster has never started: start a majority of its metadata nodes")
    } else if failures.len() < bootstrap.len() {
        (ErrorCode::Unreachable, "A majority of the metadata nodes must run: start those that are missing")
    } else {
        (
            ErrorCode::Unreachable,
            "If they have been replaced, name the new ones as `meta` in the profile. Are their processes running?",
        )
    };
    let text = format!("no metadata node of the profile knows the cluster: {}. {remedy}", said.join("; "));
    Error::new(code, text)
}

/// Returns a metadata node to join through: a voter that takes part, where there is one.
pub fn admitting(look: &Look) -> Option<&NodeRecord> {
    let signers = look.map.security().authorities.as_ref().map_or(&[][..], |all| &all.signing(true).signers);
    let signs = |node: &&NodeRecord| signers.is_empty() || signers.iter().any(|row| row.node == node.node);
    let metas = || look.map.nodes.iter().filter(|node| node.roles.contains(&Role::Meta)).filter(signs);
    let verdict = plinth_diagnostics::health::verdict::judge(&look.collected(None));
    let collected = look.collected(None);
    let votes = |node: &&NodeRecord| {
        let sound = collected.serves(node) && !verdict.states.contains_key(&node.node);
        sound && look.map.voters.contains(&node.node)
    };
    metas().find(votes).or_else(|| metas().next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_diagnostics::error::Exit;

    fn peer(id: u64) -> Peer {
        Peer { node: NodeId(id), incarnation: None, address: format!("host{id}:1") }
    }

    fn refused(id: u64, why: &str, cause: Option<FailureCause>) -> (NodeId, Failure) {
        let text = plainly(&format!("cannot connect to n{id} at host{id}:1: {why}"), &peer(id));
        (NodeId(id), Failure::new(FailureKind::Unavailable, text).with_cause(cause))
    }

    fn told(why: &str, cause: Option<FailureCause>) -> Error {
        nobody(&[peer(3), peer(4)], &BTreeMap::from([refused(3, why, cause), refused(4, why, cause)]))
    }

    #[test]
    fn an_operator_who_reaches_nobody_is_told_why_and_what_helps() {
        let gone = "connection: Connection refused (os error 111)";
        let first = nobody(&[peer(3), peer(4)], &BTreeMap::from([refused(4, gone, None)]));
        assert_eq!(first.code, ErrorCode::Unreachable);
        assert_eq!(
            first.text,
            "no metadata node of the profile knows the cluster: host3:1 answers, but knows no cluster yet; cannot connect to \
             host4:1: Connection refused (os error 111). A majority of the metadata nodes must run: start those that are \
             missing"
        );
        assert!(told(gone, None).text.ends_with("Are their processes running?"));
    }

    #[test]
    fn the_exit_code_and_the_remedy_follow_the_cause_and_not_the_wording() {
        for (cause, exit, remedy) in [
            (FailureCause::OperatorRevoked, Exit::Denied, "under a new name"),
            (FailureCause::SecondFactorNeeded, Exit::Denied, "plinth login"),
            (FailureCause::CertificateRevoked, Exit::Denied, "plinth cert operator"),
            (FailureCause::OperatorRefused, Exit::Denied, "plinth access add"),
            (FailureCause::CallerExpired, Exit::Denied, "--node FOLDER_OF_THE_PROFILE"),
            (FailureCause::CalleeExpired, Exit::Unreachable, "plinth cert reissue --config"),
            (FailureCause::UnknownAuthority, Exit::Denied, "another cluster"),
        ] {
            let error = told("any words", Some(cause));
            assert_eq!(error.exit(), exit, "{error}");
            assert!(error.text.contains(remedy) && !error.text.contains("running?"), "{error}");
        }
        assert_eq!(told("the operator may be asleep", None).exit(), Exit::Unreachable);
    }
}
