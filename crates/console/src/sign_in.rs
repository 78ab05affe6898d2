//! The console's authentication: signs users in, and identifies the caller of each request.
//!
//! A session becomes complete in one place only, after a one-time code. Every failed sign-in gets the same response;
//! the log has the reason.

mod remembered_key;

use crate::accounts::{self, Account, Source};
use crate::console::{Caller, Console, lock};
use crate::failures::{FAILURES_MAX, LOCK_MS};
use crate::password::{self, Hash};
use crate::refusal::Refusal;
use crate::sessions::{IDLE_MS_IN_BROWSER, IDLE_MS_OF_API, Session, Stage};
use crate::settings::Role;
use crate::totp;
use data_encoding::BASE32_NOPAD;
use std::sync::Arc;
use zeroize::Zeroizing;

/// How long every refusal of a sign-in takes, unless a directory takes longer.
const REFUSAL_TIME: std::time::Duration = std::time::Duration::from_millis(300);

const LOCKED_OUT: &str = "this address is locked out";

/// Tells the log what the console lacks. Its caller may be anybody.
fn broken(why: impl std::fmt::Display) -> Refusal {
    tracing::error!(event = "admin_sign_in_failed", %why, "nobody can be checked");
    Refusal::unavailable("signing in does not work now; the console's log says why")
}

/// The one text of every refused sign-in.
pub const SIGN_IN_REFUSED: &str = "the name, the password or the code is wrong, or there were too many tries";

impl Console {
    fn refused(&self, caller: &Caller, name: &str, why: &str) -> Refusal {
        // What is no account's name may be a password in the wrong field.
        tracing::warn!(event = "admin_sign_in_refused", user = name, source = %caller.source, why, "sign-in refused");
        // A locked address could otherwise fill the trail at no cost.
        if why != LOCKED_OUT {
            self.record(caller, name, ("SignIn", ""), why);
        }
        Refusal::denied(SIGN_IN_REFUSED)
    }

    /// Returns the session of a caller. A service has one for each request.
    pub(crate) fn identify(&self, caller: &Caller) -> Result<Session, Refusal> {
        let now_ms = self.now_ms();
        if caller.is_browser && lock(&self.entrance).admits(&caller.token) {
            return Ok(self.session(caller, crate::demo::PERSON, Role::Administrator, 0, Stage::Complete));
        }
        let service = self.settings.service.iter().find(|service| Some(&service.sha256) == caller.certificate.as_ref());
        if let Some(service) = service.filter(|_| caller.token.is_empty() && !caller.is_browser) {
            return Ok(self.session(caller, &format!("service/{}", service.name), service.role, 0, Stage::Complete));
        }
        if let Some(certificate) = caller.certificate.as_ref().filter(|_| caller.token.is_empty() && !caller.is_browser)
        {
            tracing::warn!(event = "certificate_unknown", certificate, source = %caller.source, "no service has this certificate");
        }
        let none = || Refusal::unknown_caller("sign in first: there is no session, or it has ended");
        let take = |session: &mut Session| {
            if !caller.is_unattended {
                session.used_ms = now_ms;
            }
            session.clone()
        };
        let mut session = lock(&self.sessions).find(&caller.token, now_ms).map(take).ok_or_else(none)?;
        // A browser's cookie that has leaked is no token of the API.
        if caller.is_browser != (session.idle_ms == IDLE_MS_IN_BROWSER) {
            return Err(none());
        }
        let account = self.accounts.get(&session.name).map_err(broken)?;
        let account = account.filter(|it| it.generation == session.generation && it.locked_until_ms <= now_ms);
        self.use_remembered_key(caller, &account.ok_or_else(none)?, &mut session);
        Ok(session)
    }

    fn session(&self, caller: &Caller, name: &str, role: Role, generation: u32, stage: Stage) -> Session {
        let (now_ms, idle_ms) = (self.now_ms(), if caller.is_browser { IDLE_MS_IN_BROWSER } else { IDLE_MS_OF_API });
        Session {
            name: name.into(),
            role,
            generation,
            subject: None,
            stage,
            idle_ms,
            begun_ms: now_ms,
            used_ms: now_ms,
            proved_ms: now_ms,
            key: None,
        }
    }

    fn begin(&self, caller: &Caller, session: Session) -> (String, Session) {
        let (user, stage) = (&session.name, session.stage);
        tracing::info!(event = "admin_sign_in", user, role = session.role.name(), source = %caller.source, ?stage, "signed in");
        self.record(caller, user, ("SignIn", &format!("{}, {stage:?}", session.role.name())), "");
        (lock(&self.sessions).begin(session.clone()), session)
    }

    async fn hash<T: Send + 'static>(
        &self,
        password: &str,
        work: impl FnOnce(&str) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let (_turn, password) = (self.hashes.acquire().await, Zeroizing::new(password.to_owned()));
        tokio::task::spawn_blocking(move || work(&password)).await.map_err(broken)
    }

    /// Checks a password, unless this address has tried too often. Returns the account and its role.
    async fn check_password(&self, caller: &Caller, name: &str, password: &str) -> Result<(Account, Role), Refusal> {
        let name = if accounts::is_name(name) { name } else { "?" };
        let account = self.accounts.get(name).map_err(broken)?;
        let (known, tried) = (if account.is_some() { name } else { "?" }, tried(name, account.as_ref()));
        if !lock(&self.failures).attempt(&tried, caller.source, self.now_ms()) {
            return Err(self.refused(caller, known, LOCKED_OUT));
        }
        // Every name costs one hash, so that the time tells nobody which accounts exist.
        let hash = account.as_ref().and_then(|it| it.passwords.first().cloned()).unwrap_or_else(Hash::of_nobody);
        let is_right = self.hash(password, move |password| hash.matches(password)).await?;
        let role = match (account.as_ref().map(|account| account.source), &self.directory) {
            (Some(Source::Local(role)), _) => is_right.then_some(role),
            (Some(Source::Ldap), Some(directory)) => directory.role_of(name, password).await.map_err(|error| {
                lock(&self.failures).forgive(&tried, caller.source, false);
                // Another answer would tell which names are the directory's.
                self.refused(caller, known, &format!("the directory does not answer: {error}"))
            })?,
            _ => None,
        };
        account.zip(role).ok_or_else(|| self.refused(caller, known, "no such account, a wrong password, or no role"))
    }

    /// Uses up a one-time code. Wrong ones lock the account for everybody: their sender has its password or a session.
    fn check_code(&self, caller: &Caller, name: &str, generation: u32, code: &str) -> Result<(), Refusal> {
        let now_ms = self.now_ms();
        let checked = self.accounts.update(|all| {
            let account =
                all.get_mut(name).filter(|it| it.generation == generation).ok_or("the account has changed")?;
            if account.locked_until_ms > now_ms {
                return Err("the account is locked");
            }
            let secret = BASE32_NOPAD.decode(account.factor.as_bytes()).ok().filter(|secret| secret.len() >= 16);
            if let Some(step) = secret.and_then(|secret| totp::verify(&secret, code, now_ms, account.last_step)) {
                (account.last_step, account.wrong_codes) = (step, 0);
                return Ok(());
            }
            account.wrong_codes = account.wrong_codes.saturating_add(1);
            if account.wrong_codes >= FAILURES_MAX {
                (account.wrong_codes, account.locked_until_ms) = (0, now_ms + LOCK_MS);
            }
            Err("a wrong or used code")
        });
        checked.map_err(broken)?.map_err(|why| self.refused(caller, name, why))
    }

    /// Signs a person in whose password the console or the directory checks. Returns the session and its token.
    pub(crate) async fn sign_in(
        &self,
        caller: &Caller,
        name: &str,
        password: &str,
        code: &str,
    ) -> Result<(String, Session), Refusal> {
        let name = &name.trim().to_ascii_lowercase();
        let not_before = tokio::time::Instant::now() + REFUSAL_TIME;
        let checked = self.check_password(caller, name, password).await;
        let checked = checked.and_then(|found| self.check_code(caller, name, found.0.generation, code).map(|()| found));
        if checked.is_err() {
            tokio::time::sleep_until(not_before).await;
        }
        let (account, role) = checked?;
        lock(&self.failures).forgive(&tried(name, Some(&account)), caller.source, true);
        let is_old =
            account.password_set_ms == 0 || self.now_ms().abs_diff(account.password_set_ms) > password::AGE_MS_MAX;
        let stage = if is_old && account.source != Source::Ldap { Stage::NeedsPassword } else { Stage::Complete };
        Ok(self.begin(caller, self.session(caller, name, role, account.generation, stage)))
    }

    /// Begins the session of a browser that is back from the identity provider. It needs its one-time code yet.
    pub(crate) async fn come_back(
        &self,
        caller: &Caller,
        secret: &str,
        state: &str,
        code: &str,
    ) -> Result<String, Refusal> {
        let provider =
            self.provider.as_ref().ok_or_else(|| Refusal::not_found("the console has no identity provider"))?;
        let found = provider.finish(&self.world, secret, state, code).await;
        let (name, subject, role) = found.map_err(|error| self.refused(caller, "?", &error.to_string()))?;
        let account = self.accounts.get(&name).map_err(broken)?.filter(|account| account.source == Source::Oidc);
        let account =
            account.ok_or_else(|| self.refused(caller, &name, "no account here: plinth console user add --oidc"))?;
        if account.subject.is_some_and(|known| known != subject) {
            return Err(self.refused(caller, &name, "somebody else has this name at the provider now"));
        }
        let session = self.session(caller, &name, role, account.generation, Stage::NeedsCode);
        Ok(self.begin(caller, Session { subject: Some(subject), ..session }).0)
    }

    /// Takes a one-time code for a session. Returns it as it is then, and its token: a session that was not complete gets a new one.
    pub(crate) fn prove(
        &self,
        caller: &Caller,
        mut session: Session,
        code: &str,
    ) -> Result<(String, Session), Refusal> {
        self.check_code(caller, &session.name, session.generation, code)?;
        session.proved_ms = self.now_ms();
        if session.stage == Stage::NeedsCode {
            let pin = |account: &mut Account| account.subject.clone_from(&session.subject);
            self.accounts.update(|all| all.get_mut(&session.name).map(pin)).map_err(broken)?;
            lock(&self.sessions).end(&caller.token);
            return Ok(self.begin(caller, Session { stage: Stage::Complete, ..session }));
        }
        if let Some(kept) = lock(&self.sessions).find(&caller.token, session.proved_ms) {
            kept.proved_ms = session.proved_ms;
        }
        Ok((caller.token.clone(), session))
    }

    /// Has a session use the person's own access key, once the gateway has accepted it. Returns the session and its token.
    pub(crate) async fn use_key(
        &self,
        caller: &Caller,
        mut session: Session,
        [id, secret]: [&str; 2],
    ) -> Result<(String, Session), Refusal> {
        let objects = self.gateway()?.with_key(id, secret, &self.world)?;
        // The gateway sees only the console's address, so guesses are bounded here.
        let tried = format!("{} {} key", session.name, session.generation);
        if !lock(&self.failures).attempt(&tried, caller.source, self.now_ms()) {
            return Err(Refusal::denied("there were too many wrong keys; try again in 12 hours"));
        }
        let checked = objects.buckets().await;
        if !checked.as_ref().is_err_and(|refusal| refusal.status == http::StatusCode::FORBIDDEN) {
            // A right key takes back no wrong one: that may have been a guess at somebody else's.
            lock(&self.failures).forgive(&tried, caller.source, false);
        }
        let account = checked?.account;
        session.key = Some(Arc::new(objects));
        let kept = lock(&self.sessions).find(&caller.token, self.now_ms()).map(|it| it.key.clone_from(&session.key));
        kept.ok_or_else(|| Refusal::invalid("only a person's session keeps a key"))?;
        self.record(caller, &session.name, ("UseKey", &format!("{} of {account}", id.trim())), "");
        Ok((caller.token.clone(), session))
    }

    /// Changes the password of a local account. All its sessions end, and the caller gets a new one.
    pub(crate) async fn change_password(
        &self,
        caller: &Caller,
        session: Session,
        old: &str,
        new: &str,
    ) -> Result<(String, Session), Refusal> {
        let name = &session.name;
        if !matches!(self.accounts.get(name).map_err(broken)?, Some(Account { source: Source::Local(_), .. })) {
            return Err(Refusal::invalid("the console does not keep your password: change it where it is kept"));
        }
        password::check(new, name, &self.blocklist).map_err(Refusal::invalid)?;
        let (account, _) = self.check_password(caller, name, old).await?;
        lock(&self.failures).forgive(&tried(name, Some(&account)), caller.source, false);
        let earlier = account.passwords;
        let hash = self.hash(new, move |new| earlier.iter().all(|it| !it.matches(new)).then(|| Hash::of(new))).await?;
        let hash = hash.ok_or_else(|| Refusal::invalid("that is one of your last 10 passwords"))?;
        let (generation, now_ms) = (accounts::new_generation(), self.now_ms());
        let changed = self.accounts.update(|all| {
            let account = all.get_mut(name).filter(|account| account.generation == session.generation)?;
            account.passwords.insert(0, hash);
            account.passwords.truncate(password::HISTORY_MAX);
            (account.generation, account.password_set_ms) = (generation, now_ms);
            Some(())
        });
        changed.map_err(broken)?.ok_or_else(|| self.refused(caller, name, "the account has changed"))?;
        Ok(self.begin(caller, Session { generation, stage: Stage::Complete, ..session }))
    }
}

/// Returns what failures are counted under.
fn tried(name: &str, account: Option<&Account>) -> String {
    format!("{name} {}", account.map_or(0, |account| account.generation))
}
