//! `Console`, the shared state of the admin API and the web console, and `Caller`, the facts about a request's sender.

use crate::accounts::Accounts;
use crate::capacity::{self, History};
use crate::demo::Entrance;
use crate::env::World;
use crate::failures::Failures;
use crate::ldap::Directory;
use crate::objects::{Objects, Transfers};
use crate::oidc::Provider;
use crate::refusal::Refusal;
use crate::sessions::Sessions;
use crate::settings::Settings;
use crate::traffic;
use plinth_admin::health::requests::ShowStatus;
use plinth_admin::inspection::requests::ReadTotals;
use plinth_diagnostics::answer::Document;
use plinth_protocol::audit::ConsoleEvent;
use plinth_remote::connection;
use serde_json::Value;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Semaphore;
use tokio_rustls::TlsConnector;

/// Passwords that are hashed at the same time; each takes a processor and 19 MiB.
const HASHES_AT_ONCE_MAX: usize = 2;

/// Bytes of a text in an audit record.
const RECORDED_BYTES_MAX: usize = 300;

/// The admin API and the web console.
pub struct Console {
    pub(crate) settings: Settings,
    pub(crate) world: World,
    pub(crate) accounts: Accounts,
    pub(crate) sessions: Mutex<Sessions>,
    pub(crate) entrance: Mutex<Entrance>,
    pub(crate) failures: Mutex<Failures>,
    pub(crate) traffic: Mutex<traffic::History>,
    pub(crate) hashes: Semaphore,
    /// Held while an agency's request is decided, so that two officers don't both carry it out.
    pub(crate) deciding: tokio::sync::Mutex<()>,
    pub(crate) blocklist: String,
    pub(crate) directory: Option<Directory>,
    pub(crate) provider: Option<Provider>,
    pub(crate) objects: Option<Objects>,
    pub(crate) transfers: Mutex<Transfers>,
    pub(crate) alertmanager: Option<TlsConnector>,
}

/// What a request shows of its sender.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// Its address; of IPv6, the network.
    pub source: IpAddr,
    /// The fingerprint of its certificate, which a trusted CA has signed.
    pub certificate: Option<String>,
    /// The token of its session; empty for none.
    pub token: String,
    /// The encrypted access key that its browser remembers; empty for none.
    pub sealed_key: String,
    /// Whether it asks for pages.
    pub is_browser: bool,
    /// Whether a page that refreshes itself has sent it. That is no sign of a person, and keeps no session alive.
    pub is_unattended: bool,
}

impl Caller {
    /// Returns what is known before a request is read.
    pub(crate) fn of_connection(source: IpAddr, certificate: Option<String>) -> Caller {
        Caller {
            source,
            certificate,
            token: String::new(),
            sealed_key: String::new(),
            is_browser: false,
            is_unattended: false,
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Names the file of an error.
pub(crate) fn in_file<T>(file: &Path, result: Result<T, impl std::fmt::Display>) -> Result<T, String> {
    result.map_err(|error| format!("{}: {error}", file.display()))
}

impl Console {
    /// Reads the files that checked settings name. Nothing else is asked yet.
    pub fn open(settings: Settings, world: World) -> Result<Console, String> {
        let read = |file: &Path| in_file(file, world.files.read(file));
        let secret = |file: &Path| in_file(file, world.files.read_secret(file));
        let trust = |file: &Path, allow_tls12| in_file(file, connection::connector(&read(file)?, allow_tls12));
        let trust_for = |url: &str, file: Option<&Path>| {
            let address =
                url.parse().map_err(Into::into).and_then(|uri| connection::address(&uri, file.is_some()).map(drop));
            address
                .map_err(|error| format!("{url}: {error}"))
                .and_then(|()| file.map(|file| trust(file, false)).transpose())
        };
        let directory = settings.ldap.as_ref().map(|ldap| {
            let tls = trust(&ldap.ca_certificate, ldap.allow_tls12)?.config().clone();
            let password = ldap.search.as_ref().map(|search| secret(&search.password_file)).transpose()?;
            Directory::new(ldap.clone(), tls, password.as_deref().map(String::as_str))
        });
        let provider = settings.oidc.as_ref().map(|oidc| {
            let tls = trust_for(&oidc.issuer, oidc.ca_certificate.as_deref())?;
            Ok::<_, String>(Provider::new(oidc.clone(), secret(&oidc.client_secret_file)?, tls, &settings.url))
        });
        let objects = settings.s3.as_ref().map(|s3| {
            Objects::open(s3, &secret(&s3.secret_file)?, s3.ca_certificate.as_deref().map(read).transpose()?, &world)
        });
        let alertmanager = settings.alertmanager.as_ref().map(|it| trust_for(&it.url, it.ca_certificate.as_deref()));
        let accounts = Accounts::of(&settings, world.files.clone());
        accounts.get("")?;
        Ok(Console {
            accounts,
            sessions: Mutex::default(),
            entrance: Mutex::new(Entrance::Closed),
            failures: Mutex::default(),
            traffic: Mutex::default(),
            hashes: Semaphore::new(HASHES_AT_ONCE_MAX),
            deciding: tokio::sync::Mutex::default(),
            blocklist: settings.password_blocklist.as_deref().map(read).transpose()?.unwrap_or_default(),
            directory: directory.transpose()?,
            provider: provider.transpose()?,
            objects: objects.transpose()?,
            transfers: Mutex::default(),
            alertmanager: alertmanager.transpose()?.flatten(),
            settings,
            world,
        })
    }

    /// Returns the gateway under the console's own access key.
    pub(crate) fn gateway(&self) -> Result<&Objects, Refusal> {
        let lack = "the console has no gateway yet. Add a section [s3] with its URL and an access key to console.toml, and \
                    restart the console: see \"Objects\" in docs/operations/console.md";
        self.objects.as_ref().ok_or_else(|| Refusal::not_found(lack))
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.world.clock)()
    }

    /// Puts something that has happened on the audit trail. `refusal` is empty unless it was refused.
    pub(crate) fn record(&self, caller: &Caller, person: &str, (action, detail): (&str, &str), refusal: &str) {
        let cut = |text: &str| plinth_audit::shortened(text, RECORDED_BYTES_MAX);
        let (at_ms, address, action) = (self.now_ms(), caller.source.to_string(), action.into());
        let event =
            ConsoleEvent { at_ms, person: cut(person), address, action, detail: cut(detail), refusal: cut(refusal) };
        if let Err(error) = self.world.commands.record(event) {
            tracing::error!(%error, "an audit record is lost");
        }
    }

    /// Asks the nodes for their traffic, and keeps it.
    pub(crate) async fn sample_traffic(&self) -> Result<(), Refusal> {
        let wants_totals = lock(&self.traffic).wants_totals(self.now_ms());
        if wants_totals {
            // Without totals, the graphs lack only p99 and the disks.
            let totals = self.world.commands.run("console", &ReadTotals, None, None).await.unwrap_or_default();
            lock(&self.traffic).note_totals(self.now_ms(), &totals);
        }
        let top =
            self.world.commands.run("console", &traffic::QUESTION, None, None).await.map_err(Refusal::of_command)?;
        lock(&self.traffic).note(self.now_ms(), &top);
        Ok(())
    }

    /// Asks the cluster how full it is, keeps that if a sample is due, and returns the forecast.
    pub(crate) async fn sample_capacity(&self) -> Result<Value, Refusal> {
        let status = self.world.commands.run("console", &ShowStatus { exit_status: false }, None, None).await;
        let status = status.map_err(Refusal::of_command)?;
        let (used, usable) =
            capacity::figures(&status).ok_or_else(|| Refusal::unavailable("the status has no capacity"))?;
        let (file, now_ms, mut forecast) = (self.settings.data.join("capacity.json"), self.now_ms(), Value::Null);
        let updated = self.world.files.update(&file, &mut |text| {
            // A history that can't be read begins anew.
            let mut history: History = serde_json::from_str(text).unwrap_or_default();
            let is_new = status["authoritative"] == true && history.note(now_ms, used);
            let packing = serde_json::from_value(status["packing"].clone()).ok();
            forecast = Document::of(&crate::answers::Capacity { packing, ..history.forecast(now_ms, used, usable) }).0;
            serde_json::to_string(&history).ok().filter(|_| is_new)
        });
        in_file(&file, updated).map(|()| forecast).map_err(Refusal::unavailable)
    }
}
