//! The state of the backup agents as the cluster records it, for `plinth status`, `plinth gc status` and the
//! metrics.

use crate::answer::Time;
use crate::metrics::gauge;
use crate::wording::{bytes_text, time_text};
use plinth_client::Client;
use plinth_protocol::backup::archive::{
    Attempts, BACKUP_INCOMPLETE, GrantRow, Grants, REPOSITORY_WARNING_PERCENT, SavedPeriod, Setback,
};
use plinth_protocol::backup::backlog::Backlogs;
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::map::{Feature, ShardRecord};
use plinth_protocol::{Failure, GROUP_SYSTEM, GroupId, HybridTime, Role};
use prometheus::proto::MetricFamily;
use schemars::JsonSchema;
use serde::Serialize;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::time::Instant;

/// A grant for backups or restores.
#[derive(Serialize, JsonSchema)]
#[allow(missing_docs)]
pub struct GrantView {
    pub name: String,
    #[schemars(extend("enum" = ["backup", "restore"]))]
    pub role: String,
    pub granted: Time,
    pub last_backup: Option<Time>,
    pub backup_failure: Option<String>,
    pub last_drill: Option<Time>,
    pub drill_failure: Option<String>,
    pub archive_lag_seconds: Option<u64>,
    pub archive_bytes: u64,
    /// Why it must begin anew.
    pub dropped: Option<String>,
    /// The range of shards that it backs up, such as `g3..g7`. Null for all shards.
    pub shards: Option<String>,
    /// Ranges outside its own that it still backs up, until other agents have taken them over.
    pub handing_over: Vec<String>,
    /// How near its repository was to a limit at its last backup.
    pub repository_used_percent: Option<u8>,
}

/// Shards, and the times to which an agent's repository can restore them.
#[derive(Debug, Clone)]
pub(super) struct Period {
    pub(super) span: ShardSpan,
    pub(super) times: RangeInclusive<HybridTime>,
}

/// A grant over all groups that have answered.
#[derive(Debug, Clone)]
pub struct Agent {
    /// As the system group has it.
    row: GrantRow,
    /// The earliest copy watermark; none where it follows no group.
    watermark: Option<HybridTime>,
    /// Up to when it has a backup; before its first one, when it was granted.
    saved: HybridTime,
    dropped: Option<Setback>,
    archive_bytes: u64,
    now: HybridTime,
    /// The range of its grant. Absent if the range names a shard that the map lacks.
    span: Option<ShardSpan>,
    handing_over: Vec<ShardSpan>,
    /// What its repository can restore, with the newest backup last.
    periods: Vec<Period>,
    /// The answers of all groups, which the agents share.
    groups: Arc<[(GroupId, Grants)]>,
}

/// Asks all groups at once. Fails if the system group does not answer.
pub async fn ask(client: &Client, deadline: Instant) -> Result<Vec<Agent>, Failure> {
    if !client.map().has(Feature::Backups) {
        return Ok(Vec::new());
    }
    let system = client.grants(GROUP_SYSTEM, deadline).await?;
    let is_known = |row: &GrantRow| row.handing_over(&system.rows, &client.map().shards).is_some();
    if !system.rows.iter().all(is_known) {
        // A range begins at a shard that has just been split off.
        client.refresh_map().await?;
    }
    let map = client.map();
    let shards = map.shards.iter().map(|shard| shard.group).filter(|_| !system.rows.is_empty());
    let ask = |group| async move { Some((group, client.grants(group, deadline).await.ok()?)) };
    let answers = futures_util::future::join_all(Vec::from_iter(shards.map(ask))).await;
    let groups = Vec::from_iter(std::iter::once((GROUP_SYSTEM, system)).chain(answers.into_iter().flatten()));
    Ok(join(&groups, &map.shards, client.group_time(GROUP_SYSTEM).unwrap_or_else(|| client.now())))
}

/// Joins the answers of groups, of which the system group's is the first. `shards` are those of the map.
fn join(groups: &[(GroupId, Grants)], shards: &[ShardRecord], now: HybridTime) -> Vec<Agent> {
    let rows = groups.first().map_or(&[][..], |(_, system)| &system.rows);
    let shared = Arc::from(groups);
    let mut agents = Vec::from_iter(rows.iter().map(|row| agent_of(row, &shared, shards, now)));
    agents.sort_by(|a, b| a.name().cmp(b.name()));
    agents
}

fn agent_of(row: &GrantRow, groups: &Arc<[(GroupId, Grants)]>, shards: &[ShardRecord], now: HybridTime) -> Agent {
    let span = row.span(shards);
    let mut handing_over = row.handing_over(&groups[0].1.rows, shards).unwrap_or_default();
    let mut watermarks = Vec::new();
    let mut saved = Vec::new();
    let mut dropped = None;
    let mut archive_bytes = 0u64;
    for (id, group) in groups.iter() {
        let known = group.rows.iter().find(|known| known.grant.domain == row.grant.domain);
        let following = known.and_then(|known| known.following);
        watermarks.extend(following.map(|it| it.copied));
        let waiting = following.map(|it| group.archive.totals.archived_bytes.saturating_sub(it.totals.archived_bytes));
        archive_bytes = archive_bytes.saturating_add(waiting.unwrap_or(0));
        if let Some(shard) = shards.iter().find(|shard| shard.group == *id)
            && span.as_ref().is_some_and(|span| !span.has_shard(shard))
        {
            if !handing_over.iter().any(|span| span.has_shard(shard)) {
                continue;
            }
            // Without its grant in one of these shards, the agent gives all of them up.
            if known.is_none() {
                handing_over.clear();
                continue;
            }
        }
        dropped = dropped.or_else(|| known?.dropped.clone());
        // A first full backup that is under way has saved nothing yet.
        saved.push(following.filter(|it| it.copied > it.since).map(|it| it.copied));
    }
    let period =
        |it: SavedPeriod| Some(Period { span: it.shards.resolve(shards).ok()?, times: it.earliest..=it.latest });
    Agent {
        row: row.clone(),
        watermark: watermarks.into_iter().min(),
        saved: saved.into_iter().min().flatten().or(row.backups.succeeded).unwrap_or(row.granted),
        dropped,
        archive_bytes,
        now,
        span,
        handing_over,
        periods: row.periods().into_iter().filter_map(period).collect(),
        groups: groups.clone(),
    }
}

fn date(time: HybridTime) -> String {
    time_text(time.millis())
}

impl Agent {
    /// Returns the name of its backup domain.
    pub fn name(&self) -> &str {
        &self.row.grant.name
    }

    /// Returns the backlogs of all agents.
    pub(crate) fn backlogs(&self, map: &plinth_protocol::cluster::map::ClusterMap) -> Backlogs {
        let shared_bytes_max = plinth_protocol::backup::archive::GrantLimits::default_hold_bytes(map);
        Backlogs { system: self.groups[0].1.clone(), shards: self.groups[1..].to_vec(), shared_bytes_max }
    }

    /// Returns whether its keys were on dm-crypt at its last backup. Absent before the first one, and none if it has not said so.
    pub fn is_encrypted(&self) -> Option<Option<bool>> {
        self.row.repository.as_ref().map(|report| report.is_encrypted)
    }

    /// Returns whether gateways write no narrow stripes because its program may be too old to read them.
    pub fn prevents_narrow_stripes(&self) -> bool {
        self.row.prevents_narrow_stripes()
    }

    pub(super) fn is_backup(&self) -> bool {
        self.row.grant.role == Role::Backup
    }

    pub(super) fn span(&self) -> Option<&ShardSpan> {
        self.span.as_ref()
    }

    pub(super) fn periods(&self) -> &[Period] {
        &self.periods
    }

    /// Returns the shards that its newest backup has, and that it goes on backing up.
    pub(super) fn covered(&self) -> Vec<ShardSpan> {
        // An agent that sends no reports makes only whole backups. After a drop, the time of its last one is not known.
        let is_whole = self.row.repository.is_none() && self.row.backups.succeeded.is_some();
        let saved = self.periods.last().map(|period| period.span.clone()).or(is_whole.then_some(ShardSpan::WHOLE));
        self.span.iter().chain(&self.handing_over).filter_map(|span| span.intersection(saved.as_ref()?)).collect()
    }

    /// Returns the shards of its range that its last passed drill is known to have covered.
    pub(super) fn drilled(&self) -> Option<ShardSpan> {
        let at = self.row.drills.succeeded?;
        // An agent reports a passed drill only if it had the whole range of that time.
        if self.row.range_changed < Some(at) {
            return self.span.clone();
        }
        let period = self.periods.iter().rfind(|period| *period.times.start() <= at)?;
        period.span.intersection(self.span.as_ref()?)
    }

    /// Returns whether its grant or its newest backup lacks some shards.
    pub(super) fn is_partial(&self) -> bool {
        self.span().into_iter().chain(self.periods.last().map(|period| &period.span)).any(|span| !span.is_whole())
            || self.span.is_none()
    }

    fn used_percent(&self) -> Option<u8> {
        self.row.repository.as_ref()?.used_percent
    }

    fn age_ms(&self, time: HybridTime) -> u64 {
        self.now.millis().saturating_sub(time.millis())
    }

    /// Returns how it holds back a safe point that would otherwise be this far behind the present, if it does.
    pub fn holds_back(&self, retention_ms: u64) -> Option<String> {
        let watermark = self.watermark.filter(|watermark| self.age_ms(*watermark) > retention_ms)?;
        let (name, limits) = (self.name(), self.row.grant.limits);
        let (until, bytes) = (date(watermark.after(limits.hold_ms)), bytes_text(limits.hold_bytes));
        Some(format!(
            "backup agent {name} has copied up to {}; it is dropped on {until}, or when {bytes} wait in a shard",
            date(watermark)
        ))
    }

    /// Returns whether its last backup lacks stripes that the cluster could not read.
    pub fn lacks_stripes(&self) -> bool {
        self.row.backups.failed.as_ref().is_some_and(|failed| failed.reason.starts_with(BACKUP_INCOMPLETE))
    }

    /// Names its next backup, if deleted fragments are kept until then.
    pub fn next_backup(&self) -> Option<String> {
        Some(format!(
            "backup agent {} to make its next backup (it has copied up to {})",
            self.name(),
            date(self.watermark?)
        ))
    }

    /// Returns its line of `plinth status`.
    pub fn line(&self) -> String {
        let (name, last) = (self.name(), |attempts: &Attempts| attempts.succeeded.map_or("never".into(), date));
        if !self.is_backup() {
            return format!("RESTORE    {name} may read and write all data, since {}\n", date(self.row.granted));
        }
        let (backup, drill, lag_s) = (last(&self.row.backups), last(&self.row.drills), self.age_ms(self.saved) / 1000);
        let mut line =
            format!("BACKUP     {name} may read all data   last backup {backup}   lag {lag_s} s   last drill {drill}");
        line.extend(self.row.grant.shards.map(|shards| format!("   shards {shards}")));
        line.extend(self.handing_over.iter().map(|span| format!("   handing over {span}")));
        line + "\n"
    }

    /// Returns the same for scripts.
    pub fn view(&self) -> GrantView {
        let (row, why) = (&self.row, |setback: &Option<Setback>| setback.as_ref().map(|it| it.reason.clone()));
        GrantView {
            name: self.name().into(),
            role: row.grant.role.to_string(),
            granted: row.granted.into(),
            last_backup: row.backups.succeeded.map(Time::from),
            backup_failure: why(&row.backups.failed),
            last_drill: row.drills.succeeded.map(Time::from),
            drill_failure: why(&row.drills.failed),
            archive_lag_seconds: self.is_backup().then(|| self.age_ms(self.saved) / 1000),
            archive_bytes: self.archive_bytes,
            dropped: why(&self.dropped),
            shards: row.grant.shards.map(|shards| shards.to_string()),
            handing_over: self.handing_over.iter().map(ToString::to_string).collect(),
            repository_used_percent: self.used_percent(),
        }
    }

    /// Returns the code, the text and the remedy of each warning.
    pub fn warnings(&self) -> Vec<(&'static str, String, String)> {
        let (name, row, mut found) = (self.name(), &self.row, Vec::new());
        let mut warn = |code, text, command: &str| {
            let next =
                format!("on {name}: plinth backup {command}; if it is permanently gone: plinth backup revoke {name}");
            found.push((code, text, next));
        };
        if self.is_backup() && self.age_ms(self.saved) > row.grant.limits.lag_ms {
            warn("B801", format!("backup agent {name} has saved nothing since {}", date(self.saved)), "create");
        }
        if let Some(Setback { at, reason }) = &row.backups.failed {
            // An incremental backup lacks what the one before it does, also after a repair.
            let command = match reason.starts_with(BACKUP_INCOMPLETE) {
                true => "create --full",
                false if row.grant.shards.is_some() && row.level.is_none() => "create, with release 0.5.0 or later",
                false => "create",
            };
            warn("B802", format!("the last backup of {name} has failed on {}: {reason}", date(*at)), command);
        }
        if let Some(Setback { at, reason }) = &self.dropped {
            let text = format!(
                "backup agent {name} was dropped on {}, and must start again with a full backup: {reason}",
                date(*at)
            );
            warn("B803", text, "create");
        }
        let drilled = row.drills.succeeded.unwrap_or(row.granted);
        if let Some(Setback { at, reason }) = &row.drills.failed {
            warn("B804", format!("the last drill of {name} has failed on {}: {reason}", date(*at)), "drill");
        } else if self.is_backup() && self.age_ms(drilled) > row.grant.limits.drill_ms {
            warn("B804", format!("no drill of {name} has passed since {}", date(drilled)), "drill");
        }
        found.extend(self.fullness_warning());
        if let Some(steps) = row.repository.as_ref().and_then(|report| report.routine_failure.as_ref()) {
            let text = format!("the routine of backup agent {name} has failed: {}", steps.escape_debug());
            found.push(("B810", text, format!("on {name}: read the output of plinth backup schedule")));
        }
        found
    }

    fn fullness_warning(&self) -> Option<(&'static str, String, String)> {
        let name = self.name();
        let text = match self.used_percent()? {
            ..REPOSITORY_WARNING_PERCENT => return None,
            100.. => format!("the repository of backup agent {name} is full, and refuses further backups"),
            percent => format!("the repository of backup agent {name} has reached {percent} % of a limit"),
        };
        let next = format!("on {name}: prune, use larger volumes, or add an agent; see plinth explain B809");
        Some(("B809", text, next))
    }
}

/// Writes agents as scripts read them.
pub(crate) fn serialize<S: serde::Serializer>(agents: &[Agent], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(agents.iter().map(Agent::view))
}

/// Exports the backup agents.
pub fn families(agents: &[Agent]) -> [MetricFamily; 5] {
    let each = |name, help, of: fn(&Agent) -> u64| {
        let value = |agent: &Agent| (vec![("domain", agent.name().to_owned())], of(agent) as f64);
        gauge(name, help, agents.iter().filter(|agent| agent.is_backup()).map(value).collect())
    };
    fn seconds(attempts: &Attempts) -> u64 {
        attempts.succeeded.map_or(0, |time| time.millis() / 1000)
    }
    let used =
        |agent: &Agent| Some((vec![("domain", agent.name().to_owned())], f64::from(agent.used_percent()?) / 100.0));
    [
        gauge(
            "plinth_backup_repository_used_ratio",
            "How near a backup agent's repository is to a limit; 1 if it is full.",
            agents.iter().filter_map(used).collect(),
        ),
        each("plinth_backup_last_success_timestamp_seconds", "When a backup last succeeded; 0 if none has.", |it| {
            seconds(&it.row.backups)
        }),
        each("plinth_backup_last_verified_timestamp_seconds", "When a drill last passed; 0 if none has.", |it| {
            seconds(&it.row.drills)
        }),
        each("plinth_backup_archive_lag_seconds", "Age of the oldest change that is not backed up.", |it| {
            it.age_ms(it.saved) / 1000
        }),
        each("plinth_backup_archive_bytes", "Bytes of the archive that wait for a backup agent.", |it| {
            it.archive_bytes
        }),
    ]
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use plinth_protocol::backup::archive::{
        ArchiveState, ArchiveTotals, Following, Grant, GrantLimits, RepositoryReport,
    };
    use plinth_protocol::cluster::map::ShardStart;
    use plinth_protocol::{BucketId, NodeId};

    fn at(seconds: u64) -> HybridTime {
        HybridTime::from_millis(seconds * 1000)
    }

    /// A group that an agent, granted at second 0, has followed from second 90 to `copied`.
    fn group(copied: u64, change: impl FnOnce(&mut GrantRow)) -> Grants {
        let limits = GrantLimits { lag_ms: 60_000, drill_ms: 600_000, ..GrantLimits::default() };
        let following =
            Following { since: at(90), next_entry: 0, totals: ArchiveTotals::default(), copied: at(copied) };
        let mut row = GrantRow {
            grant: Grant {
                domain: NodeId(7),
                name: "vault".into(),
                role: Role::Backup,
                limits,
                recipient: None,
                shards: None,
                skips_handover: false,
            },
            granted: at(0),
            following: Some(following),
            marked: None,
            dropped: None,
            backups: Attempts::default(),
            drills: Attempts::default(),
            level: None,
            repository: None,
            range_changed: None,
        };
        change(&mut row);
        Grants { rows: vec![row], archive: ArchiveState::default() }
    }

    /// Joins the answers of the system group and of the shards g1, g2 and g3, as far as they are given.
    fn join(groups: &[Grants], now: HybridTime) -> Vec<Agent> {
        let shards = [1, 2, 3].map(|number| ShardRecord {
            group: GroupId(number),
            start: ShardStart { bucket: BucketId(number - 1), key: String::new() },
            voters: Vec::new(),
            parent: None,
            split: None,
            set: None,
            moving: None,
        });
        super::join(&Vec::from_iter((0..).map(GroupId).zip(groups.iter().cloned())), &shards, now)
    }

    impl Agent {
        /// The agent has got its range in second 40, and has passed a drill in this second.
        pub(crate) fn with_drill(mut self, second: u64) -> Agent {
            self.row.range_changed = Some(at(40));
            self.row.drills.succeeded = Some(at(second));
            self
        }
    }

    /// An agent's range, the ranges and seconds that its backups have, and the shards that have its grant.
    pub(crate) type Ranged<'a> = (&'a str, &'a [(&'a str, u64, u64)], &'a [u64]);

    /// Returns agents with ranges in a cluster of three shards.
    pub(crate) fn with_ranges(agents: &[Ranged<'_>]) -> Vec<Agent> {
        let period = |&(shards, earliest, latest): &(&str, u64, u64)| SavedPeriod {
            shards: shards.parse().unwrap(),
            earliest: at(earliest),
            latest: at(latest),
        };
        let row = |(domain, (range, saved, _)): (u64, &Ranged<'_>)| {
            let mut row = group(100, |_| ()).rows.remove(0);
            row.grant.domain = NodeId(domain);
            row.grant.shards = Some(range.parse().unwrap());
            row.repository =
                Some(RepositoryReport { periods: saved.iter().map(period).collect(), ..Default::default() });
            row
        };
        let answer = |id: u64| {
            let known = (0..).zip(agents).filter(|(_, (.., copies))| id == 0 || copies.contains(&id));
            Grants { rows: known.map(row).collect(), archive: ArchiveState::default() }
        };
        join(&[0, 1, 2, 3].map(answer), at(101))
    }

    /// The agent vault, which has just made a backup with a program of this feature level.
    pub(crate) fn agents_of_level(level: Option<u32>) -> Vec<Agent> {
        join(&[group(100, |row| row.level = level)], at(101))
    }

    fn codes(groups: &[Grants], now: u64) -> Vec<&'static str> {
        join(groups, at(now))[0].warnings().into_iter().map(|(code, ..)| code).collect()
    }

    #[test]
    fn lag_is_that_of_the_group_that_is_furthest_behind() {
        let groups = [group(130, |_| ()), group(100, |_| ())];
        assert_eq!((codes(&groups, 160), codes(&groups, 161)), (vec![], vec!["B801"]));
        assert_eq!(codes(&groups, 601), ["B801", "B804"]);
        assert_eq!(codes(&[group(90, |_| ())], 91), ["B801"], "a first backup that has only begun");
        let agent = &join(&groups, at(160))[0];
        assert!(agent.holds_back(60_000).is_none() && agent.holds_back(59_000).is_some());
    }

    #[test]
    fn shards_outside_the_range_do_not_make_an_agent_late() {
        let agents = with_ranges(&[("g2..g3", &[("g2..g3", 95, 100)], &[2])]);
        assert_eq!(agents[0].view().archive_lag_seconds, Some(1));
        assert!(agents[0].warnings().is_empty() && agents[0].line().ends_with("shards g2..g3\n"));
    }

    #[test]
    fn a_repository_is_warned_of_from_three_quarters_of_a_limit() {
        let texts = |percent| {
            let report = RepositoryReport { used_percent: Some(percent), ..Default::default() };
            let agents = join(&[group(100, |row| row.repository = Some(report))], at(101));
            Vec::from_iter(agents[0].warnings().into_iter().map(|(code, text, _)| format!("{code} {text}")))
        };
        assert!(texts(74).is_empty());
        assert_eq!(texts(75), ["B809 the repository of backup agent vault has reached 75 % of a limit"]);
        assert!(texts(100)[0].contains("is full"));
    }

    #[test]
    fn failures_and_a_drop_by_any_group_are_warned_of() {
        let setback = || Some(Setback { at: at(95), reason: "why".into() });
        assert_eq!(codes(&[group(100, |row| row.backups.failed = setback())], 101), ["B802"]);
        assert_eq!(codes(&[group(100, |_| ()), group(100, |row| row.dropped = setback())], 101), ["B803"]);
        assert_eq!(codes(&[group(100, |row| row.drills.failed = setback())], 101), ["B804"]);
        assert!(codes(&[group(100, |row| row.grant.role = Role::Restore)], 9_000).is_empty());
    }
}
