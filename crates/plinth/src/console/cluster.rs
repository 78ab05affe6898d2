//! `Cluster`: runs the console's requests under its profile, each for the person who has signed in, and passes the
//! console's events on to the audit trail.

use super::outbox::Outbox;
use crate::operate::Session;
use crate::output::OutputFormat;
use plinth_admin::inspection::lines;
use plinth_admin::operations::AnyOperation;
use plinth_admin::operator::Operator;
use plinth_console::accounts::Accounts;
use plinth_console::settings::Role;
use plinth_console::{Commands, Standing};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_node::clock::wall_clock_ms;
use plinth_protocol::access::{AccessCommand, CONSOLE_ACCOUNTS_MAX, ConsoleRow};
use plinth_protocol::audit::ConsoleEvent;
use plinth_protocol::cluster::map::Feature;
use plinth_transport::BoxFuture;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

/// After how long the profile is read anew: its certificate is renewed then, and its voters may have moved.
const PROFILE_AGE_MAX: Duration = Duration::from_secs(600);
/// How often an idle console looks whether the CA is being replaced.
const FOLLOW_EVERY: Duration = Duration::from_secs(10);
/// How long a page waits for a map that has the roles.
const MAP_TIME_MAX: Duration = Duration::from_secs(1);
/// The user of the console's own work.
const ITSELF: &str = "console";
/// How often unchanged accounts are reported, which shows that the console still runs.
const LIST_EVERY: Duration = Duration::from_secs(24 * 3600);
/// How often the accounts are read. The links of a withdrawn one must end within 5 s.
const ACCOUNTS_EVERY: Duration = Duration::from_secs(1);
/// Events in one report.
const REPORTED_MAX: usize = 32;
/// Pause before a report is sent again.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// One use of the profile.
struct Turn {
    began: Instant,
    session: Session,
    /// A client for each user, which names that user in its calls.
    users: BTreeMap<String, Operator>,
}

/// The cluster, under the console's profile.
pub struct Cluster {
    profile: PathBuf,
    turn: Mutex<Turn>,
    has_roles: AtomicBool,
    outbox: Outbox,
    has_events: Notify,
}

impl Turn {
    fn begin(profile: &std::path::Path, is_demo: bool) -> Result<Turn, Error> {
        Ok(Turn {
            began: Instant::now(),
            session: Session::open(profile, is_demo, OutputFormat::Json)?,
            users: BTreeMap::new(),
        })
    }
}

impl Cluster {
    /// Reads the profile.
    pub fn open(profile: PathBuf, is_demo: bool, outbox: Outbox) -> Result<Cluster, Error> {
        let turn = Mutex::new(Turn::begin(&profile, is_demo)?);
        Ok(Cluster { profile, turn, has_roles: AtomicBool::new(false), outbox, has_events: Notify::new() })
    }

    async fn operator(&self, user: &str) -> Result<Operator, Error> {
        let mut turn = self.turn.lock().await;
        if turn.began.elapsed() > PROFILE_AGE_MAX || turn.session.is_behind() {
            let newest = turn.users.values().chain([&turn.session.operator]).max_by_key(|it| it.client.map().epoch);
            turn.session.close_with(&newest.unwrap_or(&turn.session.operator).client).await;
            *turn = Turn::begin(&self.profile, turn.session.operator.demo)?;
        }
        let Turn { session, users, .. } = &mut *turn;
        let operator = if user == ITSELF {
            &session.operator
        } else {
            users.entry(user.into()).or_insert_with(|| session.operator.acting_for(user, None))
        };
        Ok(Operator { now_ms: wall_clock_ms(), ..operator.clone() })
    }

    fn learn_from(&self, operator: &Operator) {
        self.has_roles.fetch_or(operator.client.map().security().has_roles, Ordering::Relaxed);
    }

    /// Reports the console's events and accounts, and follows the cluster's CAs, for ever.
    pub async fn relay(&self, url: &str, accounts: Accounts, is_encrypted: bool) {
        tokio::join!(self.report(), self.follow(), self.list_accounts(url, accounts, is_encrypted));
    }

    /// Keeps the cluster's list of the console's accounts current, for `plinth access review` and to end links.
    async fn list_accounts(&self, url: &str, accounts: Accounts, is_encrypted: bool) {
        let mut last: Option<(Instant, ConsoleRow)> = None;
        loop {
            tokio::time::sleep(ACCOUNTS_EVERY).await;
            let (Ok(mut all), Ok(operator)) = (accounts.list(0), self.operator(ITSELF).await) else { continue };
            // Of too many, the agencies are left out: they have no right without an access key.
            all.sort_by_key(|it| it.role == Some(Role::Agency));
            let unlisted = all.split_off(all.len().min(CONSOLE_ACCOUNTS_MAX)).len() as u64;
            let ended_links = accounts.ended_links(wall_clock_ms()).unwrap_or_default();
            let accounts = all.into_iter().map(|it| (it.name, it.role.map_or(it.source, Role::name).into())).collect();
            let is_encrypted = operator.client.map().has(Feature::ProfileEditions).then_some(is_encrypted);
            let row =
                ConsoleRow { url: url.into(), accounts, unlisted, ended_links, is_encrypted, ..ConsoleRow::default() };
            let is_known = last.as_ref().is_some_and(|(at, known)| *known == row && at.elapsed() < LIST_EVERY);
            if !is_known && operator.client.map().has(Feature::CheckedTrail) {
                match operator.change(AccessCommand::ReportConsole(row.clone()).into()).await {
                    Ok(_) => last = Some((Instant::now(), row)),
                    Err(_) => tokio::time::sleep(FOLLOW_EVERY).await,
                }
            }
        }
    }

    async fn follow(&self) {
        loop {
            tokio::time::sleep(FOLLOW_EVERY).await;
            if let Ok(operator) = self.operator(ITSELF).await
                && operator.client.refresh_map().await.is_ok()
            {
                // Renews the certificate, if the new map asks for that.
                let _ = self.operator(ITSELF).await;
            }
        }
    }

    /// Reports each event until the cluster has it.
    async fn report(&self) {
        loop {
            match self.empty_outbox().await {
                // `plinth console user` adds events too.
                Ok(()) => drop(tokio::time::timeout(FOLLOW_EVERY, self.has_events.notified()).await),
                Err(_) => tokio::time::sleep(RETRY_AFTER).await,
            }
        }
    }

    async fn empty_outbox(&self) -> Result<(), Error> {
        for some in self.outbox.list().chunks(REPORTED_MAX) {
            let (operator, events) = (self.operator(ITSELF).await?, some.iter().map(|file| Outbox::read(file)));
            plinth_admin::security::audit::control::report(&operator, events.collect()).await?;
            self.learn_from(&operator);
            for file in some {
                plinth_local::files::remove(file)
                    .map_err(|error| plinth_diagnostics::error::file_error(file, error))?;
            }
        }
        Ok(())
    }
}

impl Commands for Cluster {
    fn run<'a>(
        &'a self,
        user: &'a str,
        request: &'a dyn AnyOperation,
        change: Option<String>,
        because: Option<String>,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        Box::pin(async move {
            let operator = match because {
                Some(_) => self.operator(ITSELF).await?.acting_for(user, because),
                None => self.operator(user).await?,
            };
            let report = request.run_untyped(&operator).await?;
            self.learn_from(&operator);
            if let Some(words) = change {
                lines::note(&operator, format!("{}: plinth {words}", operator.name())).await;
            }
            Ok(report.answer.0)
        })
    }

    fn check_user<'a>(&'a self, user: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let operator = self.operator(user).await?;
            operator.client.refresh_map().await?;
            let checked = operator.client.map().security().check_console_key(user, operator.cluster_ms());
            checked.map_err(|why| Error::new(ErrorCode::Denied, why))
        })
    }

    fn has_roles(&self) -> bool {
        self.has_roles.load(Ordering::Relaxed)
    }

    fn standing<'a>(&'a self, user: &'a str) -> BoxFuture<'a, Standing> {
        Box::pin(async move {
            let Ok(operator) = self.operator(ITSELF).await else { return Standing::Unchecked };
            let knows_roles = operator.client.map().security().has_roles;
            // A profile that was just read anew may know no map yet.
            if self.has_roles() && !knows_roles {
                let _ = tokio::time::timeout(MAP_TIME_MAX, operator.client.refresh_map()).await;
            }
            self.learn_from(&operator);
            let map = operator.client.map();
            let security = map.security();
            match security.operator(user).filter(|row| row.is_active(operator.cluster_ms())) {
                _ if !security.has_roles => Standing::Unchecked,
                Some(row) => Standing::Holds(row.role),
                None => Standing::Outsider,
            }
        })
    }

    fn record(&self, event: ConsoleEvent) -> std::io::Result<()> {
        self.outbox.add(&event).inspect(|()| self.has_events.notify_one())
    }
}
