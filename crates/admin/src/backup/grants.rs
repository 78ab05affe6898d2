//! Makes, changes and revokes the grants for backups and restores in all groups. The command line adds their certificates.

use crate::cluster::{certificates, feature};
use crate::operator::{Operator, deadline};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::backup::archive::{ArchiveCommand, Grant, GrantLimits, GrantRow};
use plinth_protocol::backup::span::{ShardSpan, SpanName};
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::meta::ClusterCommand;
use plinth_protocol::{GROUP_SYSTEM, NodeId, Role};
use std::time::Duration;

/// How long a revocation waits for the shards.
const TELL_TIME_MAX: Duration = Duration::from_secs(3);

/// A new grant, or a change of one. What is absent stays as it is, or gets its default.
#[derive(Debug, Clone)]
pub struct GrantRequest {
    /// The grant's name.
    pub name: String,
    /// The node id of its holder.
    pub domain: NodeId,
    /// [`Role::Backup`] or [`Role::Restore`].
    pub role: Role,
    /// The public key to which KEKs are sealed.
    pub recipient: Option<[u8; 32]>,
    /// The shards that the agent backs up.
    pub shards: Option<SpanName>,
    /// Whether the agent gives up its other shards at once.
    pub skips_handover: bool,
    /// See [`GrantLimits::hold_ms`].
    pub hold_ms: Option<u64>,
    /// See [`GrantLimits::hold_bytes`].
    pub hold_bytes: Option<u64>,
    /// See [`GrantLimits::archive_bytes`].
    pub archive_bytes: Option<u64>,
    /// See [`GrantLimits::lag_ms`].
    pub lag_ms: Option<u64>,
    /// See [`GrantLimits::drill_ms`].
    pub drill_ms: Option<u64>,
}

/// A grant that all its groups have.
#[derive(Debug, Clone)]
pub struct Granted {
    /// The grant as it was sent.
    pub grant: Grant,
    /// The recipient that it is bound to, by this request or an earlier one.
    pub recipient: Option<[u8; 32]>,
    /// The shards that the agent goes on backing up beside its range.
    pub handing_over: Vec<ShardSpan>,
}

impl GrantRequest {
    /// Returns the request that names no range and no limit.
    pub fn new(name: &str, domain: NodeId, role: Role) -> GrantRequest {
        GrantRequest {
            name: name.into(),
            domain,
            role,
            recipient: None,
            shards: None,
            skips_handover: false,
            hold_ms: None,
            hold_bytes: None,
            archive_bytes: None,
            lag_ms: None,
            drill_ms: None,
        }
    }

    /// Returns the limits that were named, and the others as they are.
    fn limits(&self, known: GrantLimits) -> GrantLimits {
        GrantLimits {
            hold_ms: self.hold_ms.unwrap_or(known.hold_ms),
            hold_bytes: self.hold_bytes.unwrap_or(known.hold_bytes),
            archive_bytes: self.archive_bytes.unwrap_or(known.archive_bytes),
            lag_ms: self.lag_ms.unwrap_or(known.lag_ms),
            drill_ms: self.drill_ms.unwrap_or(known.drill_ms),
            is_hold_chosen: known.is_hold_chosen || self.hold_bytes.is_some(),
        }
    }

    /// Returns the grant with what was named and the rest as it is, and the shards of its range.
    fn grant(&self, known: Option<&Grant>, map: &ClusterMap) -> Result<(Grant, ShardSpan), Error> {
        let mut limits = self.limits(known.map_or_else(|| default_limits(map), |grant| grant.limits));
        limits.is_hold_chosen &= map.has(Feature::WatchedGrants);
        let (range, skips_handover) = match known.filter(|_| self.shards.is_none() && self.role != Role::Restore) {
            Some(known) => (known.shards, known.skips_handover),
            None => (self.shards, self.skips_handover),
        };
        let span = range.unwrap_or_default().resolve(&map.shards).map_err(|why| Error::new(ErrorCode::Invalid, why))?;
        let shards = (!span.is_whole()).then(|| span.name());
        if shards.is_some() {
            feature::require(map, Feature::BackupRanges)?;
        }
        let grant = Grant {
            domain: self.domain,
            name: self.name.clone(),
            role: self.role,
            limits,
            recipient: self.recipient,
            shards,
            skips_handover: skips_handover && shards.is_some(),
        };
        Ok((grant, span))
    }
}

fn default_limits(map: &ClusterMap) -> GrantLimits {
    GrantLimits {
        hold_bytes: GrantLimits::default_hold_bytes(map) / map.shards.len().max(1) as u64,
        ..GrantLimits::default()
    }
}

/// Returns the shards that an agent with a changed grant goes on backing up beside its range.
///
/// Fails if it could not: a backup has consecutive shards, so the new range must overlap or adjoin the old one.
fn handover(
    changed: &GrantRow,
    span: &ShardSpan,
    rows: &[GrantRow],
    map: &ClusterMap,
) -> Result<Vec<ShardSpan>, Error> {
    let pending = changed.handing_over(rows, &map.shards).unwrap_or_default();
    let saved = changed.periods().pop().and_then(|period| period.shards.resolve(&map.shards).ok());
    if let Some(saved) = saved.filter(|saved| !pending.is_empty() && ShardSpan::union([saved, span]).len() > 1) {
        let text = format!(
            "{} can't back up {span} while it hands {saved} over, because other shards lie between them. First let \
             another agent back up {saved}, or add --no-handover. Nothing was changed",
            changed.grant.name
        );
        return Err(Error::new(ErrorCode::Invalid, text));
    }
    Ok(pending)
}

/// Makes or changes a grant. `check` is told whether the grant exists, and can refuse before anything is changed.
pub async fn grant(
    operator: &Operator,
    request: &GrantRequest,
    check: impl FnOnce(bool) -> Result<(), Error>,
) -> Result<Granted, Error> {
    let rows = operator.client.grants(GROUP_SYSTEM, deadline()).await?.rows;
    let map = operator.map().await?;
    let row = rows.iter().find(|row| row.grant.domain == request.domain);
    let known = row.map(|row| &row.grant);
    check(known.is_some())?;
    let (grant, span) = request.grant(known, &map)?;
    let changed = row.map(|row| GrantRow { grant: grant.clone(), ..row.clone() });
    let handing_over = changed.map(|row| handover(&row, &span, &rows, &map)).transpose()?.unwrap_or_default();
    let command = ArchiveCommand::Grant(grant.clone());
    let misnamed = "a grant's name is 1 to 40 letters, digits, dots, dashes, underlines and @";
    command.check().map_err(|_| Error::new(ErrorCode::CommandLine, misnamed))?;
    // The shards that are being handed over enforce the grant's limits too.
    for span in ShardSpan::union(handing_over.iter().chain([&span])) {
        operator.client.tell_groups_in(&span, command.clone()).await?;
    }
    Ok(Granted { grant, recipient: request.recipient.or(known.and_then(|grant| grant.recipient)), handing_over })
}

/// Ends a grant, and revokes its certificates.
pub async fn revoke(operator: &Operator, name: &str, domain: NodeId) -> Result<(), Error> {
    operator.look_confirmed().await?;
    let client = &operator.client;
    let grants = client.grants(GROUP_SYSTEM, deadline()).await?;
    // First, so that no certificate is renewed after the list below.
    client.change_archive(GROUP_SYSTEM, ArchiveCommand::RevokeGrant(domain)).await?;
    let mut list = certificates::listed(operator).await?;
    list.certificates.retain(|row| row.node == domain);
    for row in &list.certificates {
        operator.change(ClusterCommand::RevokeCertificate(row.serial).into()).await?;
    }
    let told = client.tell_all_groups(ArchiveCommand::RevokeGrant(domain));
    match client.map().has(Feature::WatchedGrants) {
        // The leader of the system group tells the shards that this misses.
        true => drop(tokio::time::timeout(TELL_TIME_MAX, told).await),
        false => told.await?,
    }
    if list.certificates.is_empty() && grants.rows.iter().all(|row| row.grant.domain != domain) {
        return Err(Error::new(ErrorCode::NotFound, format!("there is no grant {name}; see plinth status")));
    }
    Ok(())
}
