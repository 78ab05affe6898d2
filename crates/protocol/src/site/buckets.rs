//! How a bucket takes part in a pair of sites.
//!
//! Versions reach the standby by ordinary replication, so each bucket of the pair gets a replication rule for the peer.
//! This file builds that rule. It also recognises the changes of a bucket's settings that could destroy versions, which
//! a standby applies only after its operator has accepted them.

use crate::bucket::lifecycle::{FilterForm, Lifecycle};
use crate::bucket::{BucketDocument, BucketRules, DocumentKind, DocumentName};
use crate::ids::BucketId;
use crate::object::BucketRow;
use crate::object::lock::LockRule;
use crate::replication::{Destination, ReplicationFilter, ReplicationRule, SiteBucket};
use crate::site::rewind::Rewind;
use crate::site::{SiteRole, SiteRow};
use crate::wire::Wire;

/// The prefix of the replication target that stands for the peer. No configured target may have a name with this
/// prefix.
pub const SITE_TARGET_PREFIX: &str = "_site-";

impl BucketRow {
    /// Returns the id by which the sites of a pair name the bucket to each other. Each site has its own id for the
    /// bucket, so both use the id at the site that created it.
    pub fn pair_id(&self) -> BucketId {
        self.rules().twin.map_or(self.bucket, |twin| twin.pair_id)
    }
}

impl SiteRow {
    /// Returns the name of the replication target that stands for the peer. The name includes the time of pairing, so
    /// that versions which an earlier pair has replicated do not count as sent.
    pub fn target(&self) -> String {
        format!("{SITE_TARGET_PREFIX}{}-{}", self.peer, self.paired_s)
    }

    /// Returns the replication settings that a bucket of the pair must have at the site's current position.
    pub fn bucket(&self, name: &str, account: &str) -> SiteBucket {
        SiteBucket {
            destination: Destination { target: self.target(), bucket: name.into() },
            account: account.into(),
            generation: self.position.fence,
            is_standby: self.position.role != SiteRole::Active,
            is_empty: false,
        }
    }

    /// Returns whether a bucket has caught up with the site's position: the bucket knows of the last failover, and
    /// refuses clients' writes exactly if the site is not active.
    pub fn is_obeyed_by(&self, rules: &BucketRules) -> bool {
        let standing = rules.standing();
        standing.generation >= self.position.fence && standing.is_standby == (self.position.role != SiteRole::Active)
    }
}

impl Destination {
    /// Returns whether the destination is a bucket at the other site of a pair.
    pub fn is_site(&self) -> bool {
        self.target.starts_with(SITE_TARGET_PREFIX)
    }
}

impl SiteBucket {
    /// Returns the rule that sends everything to the peer.
    pub fn rule(&self) -> ReplicationRule {
        ReplicationRule {
            id: self.destination.target.clone(),
            enabled: true,
            priority: None,
            filter: ReplicationFilter { form: FilterForm::RulePrefix, prefix: None, tags: Vec::new(), not: None },
            destination: self.destination.clone(),
            arn: String::new(),
            markers: Some(true),
            existing: Some(true),
            replica_changes: Some(true),
            kms_objects: Some(true),
            kms_key: None,
            names_class: false,
        }
    }
}

impl BucketRules {
    /// Returns the rule for the other site, if the bucket belongs to a pair.
    pub fn site_rule(&self) -> Option<&ReplicationRule> {
        self.replication.as_ref()?.rules.iter().find(|rule| rule.destination.is_site())
    }

    /// Returns whether the bucket may belong, or may once have belonged, to a pair. Below feature level 20 a pair
    /// records no twin. The only trace of the pair is then the bucket's failover state (`standing`). A pair leaves
    /// `since` and `heir` empty in that state, whereas the failover of a single bucket sets one of them.
    pub fn may_have_been_paired(&self) -> bool {
        self.twin.is_some() || self.standing.as_ref().is_some_and(|it| it.since.is_none() && it.heir.is_none())
    }

    /// Returns whether the bucket belongs to a pair, and takes no writes of clients here.
    pub fn is_site_standby(&self) -> bool {
        self.site_rule().is_some() && self.standing.as_ref().is_some_and(|standing| standing.is_standby)
    }

    /// Returns whether the bucket refuses the writes of clients, because it is a standby or has not finished its return.
    pub fn refuses_clients(&self) -> bool {
        self.rewind.is_some() || self.standing.as_ref().is_some_and(|standing| standing.is_standby)
    }

    /// Returns whether the bucket refuses replicas, because its unsent changes are being judged: before it follows, and once
    /// more before it takes writes.
    pub fn is_rewinding(&self) -> bool {
        self.rewind.is_some_and(|mark| mark != Rewind::Waiting || !self.is_site_standby())
    }
}

impl LockRule {
    /// Returns whether new versions would be locked for less time, or less firmly, than under an old rule.
    pub fn is_weaker_than(self, old: Option<LockRule>) -> bool {
        old.and_then(|old| old.default)
            .is_some_and(|old| self.default.is_none_or(|new| new.mode < old.mode || new.period_ms() < old.period_ms()))
    }
}

impl BucketDocument {
    /// Returns whether the document has lifecycle rules that delete versions. A lifecycle document that can't be
    /// decoded is assumed to have such rules.
    pub fn expires(&self) -> bool {
        let deletes = |all: Lifecycle| all.enabled().any(|rule| rule.expiration.is_some() || rule.noncurrent.is_some());
        self.name.kind == DocumentKind::Lifecycle && Lifecycle::decode(&self.content).ok().is_none_or(deletes)
    }

    /// Returns the document with the rules of [`Lifecycle::emptying`].
    pub fn emptying() -> Self {
        let name = DocumentName { kind: DocumentKind::Lifecycle, id: String::new() };
        BucketDocument { name, content: Lifecycle::emptying().to_bytes() }
    }
}
