//! The state of the backup agents as the cluster records it, for `plinth status`, `plinth gc status` and the
//! metrics.

use crate::answer::Time;
use crate::metrics::gauge;
use crate::wording::{bytes_text, time_text};
use plinth_client::Client;
use plinth_protocol::backup::archive::{Attempts, BACKUP_INCOMPLETE, GrantRow, Grants, Setback};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::{Failure, GROUP_SYSTEM, HybridTime, Role};
use prometheus::proto::MetricFamily;
use schemars::JsonSchema;
use serde::Serialize;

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
}

/// Asks all groups at once. Fails if the system group does not answer.
pub async fn ask(client: &Client, deadline: Instant) -> Result<Vec<Agent>, Failure> {
    if !client.map().has(Feature::Backups) {
        return Ok(Vec::new());
    }
    let system = client.grants(GROUP_SYSTEM, deadline).await?;
    let shards = client.all_groups().into_iter().skip(1).filter(|_| !system.rows.is_empty());
    let answers = futures_util::future::join_all(shards.map(|group| client.grants(group, deadline))).await;
    let groups: Vec<Grants> = std::iter::once(system).chain(answers.into_iter().flatten()).collect();
    Ok(join(&groups, client.group_time(GROUP_SYSTEM).unwrap_or_else(|| client.now())))
}

/// Joins the answers of groups, of which the system group's is the first.
fn join(groups: &[Grants], now: HybridTime) -> Vec<Agent> {
    let of = |row: &GrantRow| {
        let (mut watermarks, mut saved, mut dropped, mut archive_bytes) = (Vec::new(), Vec::new(), None, 0u64);
        for group in groups {
            let known = group.rows.iter().find(|known| known.grant.domain == row.grant.domain);
            let following = known.and_then(|known| known.following);
            dropped = dropped.or_else(|| known?.dropped.clone());
            watermarks.extend(following.map(|it| it.copied));
            // A first full backup that is under way has saved nothing yet.
            saved.push(following.filter(|it| it.copied > it.since).map(|it| it.copied));
            let waiting =
                following.map(|it| group.archive.totals.archived_bytes.saturating_sub(it.totals.archived_bytes));
            archive_bytes = archive_bytes.saturating_add(waiting.unwrap_or(0));
        }
        let saved = saved.into_iter().min().flatten().or(row.backups.succeeded).unwrap_or(row.granted);
        Agent { row: row.clone(), watermark: watermarks.into_iter().min(), saved, dropped, archive_bytes, now }
    };
    let mut agents: Vec<Agent> = groups.iter().take(1).flat_map(|system| &system.rows).map(of).collect();
    agents.sort_by(|a, b| a.name().cmp(b.name()));
    agents
}

fn date(time: HybridTime) -> String {
    time_text(time.millis())
}

impl Agent {
    /// Returns the name of its backup domain.
    pub fn name(&self) -> &str {
        &self.row.grant.name
    }

    /// Returns whether gateways write no narrow stripes because its program may be too old to read them.
    pub fn prevents_narrow_stripes(&self) -> bool {
        self.row.prevents_narrow_stripes()
    }

    fn is_backup(&self) -> bool {
        self.row.grant.role == Role::Backup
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
        format!("BACKUP     {name} may read all data   last backup {backup}   lag {lag_s} s   last drill {drill}\n")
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
            let command = if reason.starts_with(BACKUP_INCOMPLETE) { "create --full" } else { "create" };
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
        found
    }
}

/// Writes agents as scripts read them.
pub(crate) fn serialize<S: serde::Serializer>(agents: &[Agent], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(agents.iter().map(Agent::view))
}

/// Exports the backup agents.
pub fn families(agents: &[Agent]) -> [MetricFamily; 4] {
    let each = |name, help, of: fn(&Agent) -> u64| {
        let value = |agent: &Agent| (vec![("domain", agent.name().to_owned())], of(agent) as f64);
        gauge(name, help, agents.iter().filter(|agent| agent.is_backup()).map(value).collect())
    };
    fn seconds(attempts: &Attempts) -> u64 {
        attempts.succeeded.map_or(0, |time| time.millis() / 1000)
    }
    [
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
    use plinth_protocol::NodeId;
    use plinth_protocol::backup::archive::{ArchiveState, ArchiveTotals, Following, Grant, GrantLimits};

    fn at(seconds: u64) -> HybridTime {
        HybridTime::from_millis(seconds * 1000)
    }

    /// A group that an agent, granted at second 0, has followed from second 90 to `copied`.
    fn group(copied: u64, change: impl FnOnce(&mut GrantRow)) -> Grants {
        let limits = GrantLimits { lag_ms: 60_000, drill_ms: 600_000, ..GrantLimits::default() };
        let following =
            Following { since: at(90), next_entry: 0, totals: ArchiveTotals::default(), copied: at(copied) };
        let mut row = GrantRow {
            grant: Grant { domain: NodeId(7), name: "vault".into(), role: Role::Backup, limits, recipient: None },
            granted: at(0),
            following: Some(following),
            marked: None,
            dropped: None,
            backups: Attempts::default(),
            drills: Attempts::default(),
            level: None,
        };
        change(&mut row);
        Grants { rows: vec![row], archive: ArchiveState::default() }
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
    fn failures_and_a_drop_by_any_group_are_warned_of() {
        let setback = || Some(Setback { at: at(95), reason: "why".into() });
        assert_eq!(codes(&[group(100, |row| row.backups.failed = setback())], 101), ["B802"]);
        assert_eq!(codes(&[group(100, |_| ()), group(100, |row| row.dropped = setback())], 101), ["B803"]);
        assert_eq!(codes(&[group(100, |row| row.drills.failed = setback())], 101), ["B804"]);
        assert!(codes(&[group(100, |row| row.grant.role = Role::Restore)], 9_000).is_empty());
    }
}
