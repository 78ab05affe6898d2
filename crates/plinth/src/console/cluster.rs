//! `Cluster`: runs the console's requests under its profile, each for the person who has signed in, and passes the
//! console's events on to the audit trail.

use crate::operate::Session;
use crate::output::OutputFormat;
use plinth_admin::error::Error;
use plinth_admin::inspection::lines;
use plinth_admin::operations::AnyOperation;
use plinth_admin::operator::Operator;
use plinth_console::Commands;
use plinth_node::clock::wall_clock_ms;
use plinth_protocol::audit::ConsoleEvent;
use plinth_transport::BoxFuture;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;

/// After how long the profile is read anew: its certificate is renewed then, and its voters may have moved.
const PROFILE_AGE_MAX: Duration = Duration::from_secs(600);
/// How often an idle console looks whether the CA is being replaced.
const FOLLOW_EVERY: Duration = Duration::from_secs(10);
/// The user of the console's own work.
const ITSELF: &str = "console";
/// Events that wait for the cluster; each has less than 1 KiB. People can sign in while the cluster is down.
const WAITING_MAX: usize = 16_384;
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
    events: mpsc::Sender<ConsoleEvent>,
}

impl Turn {
    fn begin(profile: &std::path::Path) -> Result<Turn, Error> {
        Ok(Turn {
            began: Instant::now(),
            session: Session::open(profile, false, OutputFormat::Json)?,
            users: BTreeMap::new(),
        })
    }
}

impl Cluster {
    /// Reads the profile. The events are for [`Cluster::relay`].
    pub fn open(profile: PathBuf) -> Result<(Cluster, mpsc::Receiver<ConsoleEvent>), Error> {
        let (turn, (events, waiting)) = (Mutex::new(Turn::begin(&profile)?), mpsc::channel(WAITING_MAX));
        Ok((Cluster { profile, turn, has_roles: AtomicBool::new(false), events }, waiting))
    }

    async fn operator(&self, user: &str) -> Result<Operator, Error> {
        let mut turn = self.turn.lock().await;
        if turn.began.elapsed() > PROFILE_AGE_MAX || turn.session.is_behind() {
            let newest = turn.users.values().chain([&turn.session.operator]).max_by_key(|it| it.client.map().epoch);
            turn.session.close_with(&newest.unwrap_or(&turn.session.operator).client).await;
            *turn = Turn::begin(&self.profile)?;
        }
        let Turn { session, users, .. } = &mut *turn;
        let operator = if user == ITSELF {
            &session.operator
        } else {
            users.entry(user.into()).or_insert_with(|| session.operator.acting_for(user))
        };
        Ok(Operator { now_ms: wall_clock_ms(), ..operator.clone() })
    }

    fn learn_from(&self, operator: &Operator) {
        self.has_roles.fetch_or(operator.client.map().security().has_roles, Ordering::Relaxed);
    }

    /// Reports the console's events, and follows the cluster's CAs, for ever.
    pub async fn relay(&self, waiting: mpsc::Receiver<ConsoleEvent>) {
        tokio::join!(self.report(waiting), self.follow());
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
    async fn report(&self, mut waiting: mpsc::Receiver<ConsoleEvent>) {
        let mut events = Vec::new();
        while waiting.recv_many(&mut events, REPORTED_MAX).await > 0 {
            let report = async || {
                let operator = self.operator(ITSELF).await?;
                plinth_admin::security::audit::control::report(&operator, events.clone())
                    .await
                    .inspect(|()| self.learn_from(&operator))
            };
            while report().await.is_err() {
                tokio::time::sleep(RETRY_AFTER).await;
            }
            events.clear();
        }
    }
}

impl Commands for Cluster {
    fn run<'a>(
        &'a self,
        user: &'a str,
        request: &'a dyn AnyOperation,
        change: Option<String>,
    ) -> BoxFuture<'a, Result<Value, Error>> {
        Box::pin(async move {
            let operator = self.operator(user).await?;
            let report = request.run_untyped(&operator).await?;
            self.learn_from(&operator);
            if let Some(words) = change {
                lines::note(&operator, format!("{}: plinth {words}", operator.name())).await;
            }
            Ok(report.answer.0)
        })
    }

    fn has_roles(&self) -> bool {
        self.has_roles.load(Ordering::Relaxed)
    }

    fn record(&self, event: ConsoleEvent) -> bool {
        self.events.try_send(event).is_ok()
    }
}
