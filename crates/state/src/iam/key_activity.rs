//! Records the last use and the lockouts of access keys, in one bounded entity of the IAM directory for each key.

use crate::StateError;
use crate::machine::apply::{Apply, refuse};
use crate::store::View;
use plinth_protocol::iam::key_activity::{ClearLockout, KeyReport};
use plinth_protocol::iam::{Entity, EntityKey, EntityKind, KeyActivity};
use plinth_protocol::meta::{Outcome, RefusalKind};

impl<V: View> Apply<'_, V> {
    pub(crate) fn report_keys(&mut self, report: &KeyReport) -> Result<Outcome, StateError> {
        if let Err(error) = report.check() {
            return Ok(refuse(RefusalKind::Invalid, error.to_string()));
        }
        let now_ms = self.date_ms();
        for one in &report.uses {
            self.change_activity(&one.key, |row| {
                if one.service.is_some() {
                    (row.used_ms, row.service) = (Some(now_ms), one.service.clone());
                }
                one.add_to(&mut row.sources, &report.rules, now_ms);
            })?;
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn clear_lockout(&mut self, clear: &ClearLockout) -> Result<Outcome, StateError> {
        let exists = self.change_activity(&clear.key, |row| {
            for row in row.sources.iter_mut().filter(|row| clear.source.as_ref().is_none_or(|one| *one == row.source)) {
                (row.failures, row.locked) = (0, false);
            }
        })?;
        Ok(if exists { Outcome::Done } else { refuse(RefusalKind::NoSuchAccessKey, "there is no such access key") })
    }

    /// Changes the activity of a key, and returns whether the key exists.
    fn change_activity(&mut self, id: &str, change: impl FnOnce(&mut KeyActivity)) -> Result<bool, StateError> {
        let Some(account) = self.key_owner(id)? else { return Ok(false) };
        let key = EntityKey { account, kind: EntityKind::KeyActivity, name: id.to_owned() };
        let before = match self.entity(&key)? {
            Some(Entity::KeyActivity(row)) => row,
            _ => KeyActivity { id: id.to_owned(), ..KeyActivity::default() },
        };
        let mut after = before.clone();
        change(&mut after);
        if after != before {
            self.write_entity(key, Some(Entity::KeyActivity(after)))?;
        }
        Ok(true)
    }
}
