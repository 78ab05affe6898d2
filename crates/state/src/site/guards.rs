//! Keeps a standby's accounts equal to the source's, and keeps the source from destroying the standby's data.
//!
//! The system group refuses changes of the followed accounts by clients and operators. It also refuses any change of
//! their buckets that could destroy a version, until an operator has accepted that change.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, refusal};
use crate::store::View;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::meta::{BucketCommand, Command, CreateBucket, IamCommand, Mutation, RefusalKind};
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::{ReplicationChange, SiteBucket};
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::state::Destruction;
use plinth_protocol::{BucketId, GROUP_SYSTEM};

fn is_join(change: &BucketChange) -> bool {
    matches!(change, BucketChange::Replication(ReplicationChange::Join(_)))
}

/// Returns whether the settings with which a bucket joins the pair are those that the site's position requires.
fn matches_position(site: &SiteRow, join: &SiteBucket, name: &str, owner: &str) -> bool {
    site.has(owner) && *join == SiteBucket { is_empty: join.is_empty, ..site.bucket(name, owner) }
}

/// Returns whether a bucket may be created. In a followed account, a standby allows only snapshots, and the buckets
/// that its gateways create for the source.
fn may_create(site: &SiteRow, create: &CreateBucket, is_client_or_operator: bool) -> bool {
    let is_harmless = |change: &BucketChange| match change {
        BucketChange::Replication(ReplicationChange::Join(join)) => {
            matches_position(site, join, &create.name, &create.owner)
        }
        // This only records the bucket's id at the other site.
        BucketChange::Replication(ReplicationChange::Twin(_)) => true,
        other => matches!(other, BucketChange::Versioning(_) | BucketChange::Lock(_)),
    };
    match &create.changes[..] {
        // A bucket that has only an origin is a snapshot. It destroys nothing, so it is always allowed.
        [BucketChange::Origin(_)] => true,
        changes if changes.iter().any(is_join) => {
            !is_client_or_operator && site.freezes(&create.owner) && changes.iter().all(is_harmless)
        }
        _ => !site.freezes(&create.owner),
    }
}

impl<V: View> Apply<'_, V> {
    /// Refuses what the cluster's pair does not allow.
    pub(crate) fn check_site(&self, mutation: &Mutation) -> Decided<()> {
        if self.group != GROUP_SYSTEM || !matches!(mutation.command, Command::Iam(_) | Command::Bucket(_)) {
            return Ok(Ok(()));
        }
        // Without a pair, the only rule is that no bucket can join one.
        let Some(site) = self.site()? else {
            let joins = match &mutation.command {
                Command::Bucket(BucketCommand::ConfigureBucket(it)) => is_join(&it.change),
                Command::Bucket(BucketCommand::CreateBucket(it)) => it.changes.iter().any(is_join),
                _ => false,
            };
            return Ok(if joins { Err(refusal(RefusalKind::Forbidden, "the cluster is not paired")) } else { Ok(()) });
        };
        let is_client_or_operator = mutation.actor.as_ref().is_some_and(|actor| {
            actor.principal.is_some() || actor.details.as_ref().is_some_and(|details| details.is_operator)
        });
        let is_allowed = match &mutation.command {
            Command::Iam(IamCommand::ChangeDirectory(change)) => !site.freezes(&change.account),
            Command::Iam(IamCommand::CreateAccessKey(key)) => !site.freezes(&key.account),
            Command::Iam(IamCommand::RevokeAccessKey(id)) => self.key_owner(id)?.is_none_or(|it| !site.freezes(&it)),
            Command::Bucket(BucketCommand::CreateBucket(create)) => may_create(&site, create, is_client_or_operator),
            Command::Bucket(BucketCommand::ConfigureBucket(it)) => match self.bucket_with_id(it.bucket)? {
                Some(row) => self.may_configure(&site, &row, &it.change, is_client_or_operator)?,
                None => true,
            },
            Command::Bucket(BucketCommand::BeginDeleteAttempt(id) | BucketCommand::BeginDeleteBucket(id)) => {
                let is_followed = |row: BucketRow| site.freezes(&row.owner) && row.rules().site_rule().is_some();
                !self.bucket_with_id(*id)?.is_some_and(is_followed) || self.is_accepted(*id, &Destruction::Deletion)?
            }
            _ => true,
        };
        let role = site.position.role.name();
        let peer = &site.peer;
        let text =
            || format!("the account belongs to the pair with {peer}, and this site is {role}: see plinth site status");
        Ok(if is_allowed { Ok(()) } else { Err(refusal(RefusalKind::Forbidden, text())) })
    }

    fn is_accepted(&self, bucket: BucketId, what: &Destruction) -> Result<bool, StateError> {
        Ok(self.site_state()?.changes.iter().any(|it| it.is_accepted && it.bucket == bucket && it.what == *what))
    }

    /// Returns whether a bucket's settings may be changed. At a standby only gateways may change a followed bucket, and
    /// they need an operator's acceptance to weaken its lock or to add rules that expire versions.
    fn may_configure(
        &self,
        site: &SiteRow,
        row: &BucketRow,
        change: &BucketChange,
        is_client_or_operator: bool,
    ) -> Result<bool, StateError> {
        Ok(match change {
            BucketChange::Replication(ReplicationChange::Join(join)) => {
                matches_position(site, join, &row.name, &row.owner)
            }
            BucketChange::Replication(ReplicationChange::Leave) => !site.has(&row.owner),
            BucketChange::Replication(ReplicationChange::Resync(_)) => true,
            _ if !site.freezes(&row.owner) => true,
            _ if is_client_or_operator => false,
            BucketChange::Lock(new) if new.is_weaker_than(row.rules().lock) => {
                self.is_accepted(row.bucket, &Destruction::Lock(*new))?
            }
            BucketChange::PutDocument(document) if document.expires() => {
                self.is_accepted(row.bucket, &Destruction::Expiry(document.content.clone()))?
                    || self.is_accepted(row.bucket, &Destruction::Deletion)?
            }
            _ => true,
        })
    }
}
