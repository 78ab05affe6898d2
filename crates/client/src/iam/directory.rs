//! Keeps the client's copy of the IAM directory up to date, and commits changes to the directory in the system group.
//!
//! A client that has used the directory once asks for its changes four times a second. A copy that the system group has
//! not confirmed for [`DIRECTORY_AGE_MAX`] is not used, so a gateway that is cut off grants nothing that was revoked.

use crate::client::{Client, Inner, unexpected};
use plinth_env::{InjectedFault, injected};
use plinth_iam::directory::{Directory, Follower};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::{DirectoryChange, ENTITY_BYTES_MAX, Edit};
use plinth_protocol::meta::{IamCommand, Outcome, Query, Refusal, RefusalKind, Reply};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
use plinth_transport::BoxFuture;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// How long a copy is used after the system group has confirmed it: every change is in force everywhere after this time.
pub const DIRECTORY_AGE_MAX: Duration = Duration::from_secs(3);
/// Pause between two questions for changes.
const FOLLOW_EVERY: Duration = Duration::from_millis(250);
/// How long the system group may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a change is tried while others change the same account.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(20);
/// Tries of a stale change between two pauses.
const TRIES_AT_ONCE: u32 = 3;
const TRIES_PAUSE: Duration = Duration::from_millis(50);

impl Client {
    /// Returns the directory as it was at most [`DIRECTORY_AGE_MAX`] ago. It is empty below feature level 5.
    ///
    /// # Errors
    /// `Unavailable` if the copy is older and the system group does not answer.
    pub async fn directory(&self) -> Result<Arc<Directory>, Failure> {
        match self.inner.directory.current() {
            (directory, Some(at)) if at.elapsed() < DIRECTORY_AGE_MAX => Ok(directory),
            (empty, None) if !self.has_feature(Feature::Iam) => Ok(empty),
            (directory, Some(_)) if injected(InjectedFault::CacheKeysForEver) => Ok(directory),
            _ => self.directory_now().await,
        }
    }

    /// Returns the copy as it is, however old: for reports, never for a decision. It is empty until the directory is used.
    pub fn directory_known(&self) -> Arc<Directory> {
        self.inner.directory.current().0
    }

    /// Returns the directory with every change that was acknowledged before the call. Concurrent calls share one query.
    ///
    /// # Errors
    /// `Unavailable` if the system group does not answer.
    pub fn directory_now(&self) -> BoxFuture<'static, Result<Arc<Directory>, Failure>> {
        // Others wait for this too: it must not queue behind one tenant's requests.
        let client = Client::own(self.inner.clone());
        Box::pin(async move {
            if !client.has_feature(Feature::Iam) {
                // It may have been raised just now. If nobody says so, the empty directory grants nothing.
                let _ = timeout_at(Instant::now() + DIRECTORY_AGE_MAX, client.refresh_old_map()).await;
            }
            if client.has_feature(Feature::Iam) {
                client.refresh_directory().await?;
            }
            Ok(client.inner.directory.current().0)
        })
    }

    async fn refresh_directory(&self) -> Result<(), Failure> {
        let copy = &self.inner.directory;
        if !copy.is_followed.swap(true, SeqCst) && !injected(InjectedFault::CacheKeysForEver) {
            tokio::spawn(follow(Arc::downgrade(&self.inner)));
        }
        let deadline = Instant::now() + ANSWER_TIME_MAX;
        // A refresh that is under way may have asked before this call.
        let needed = copy.begun.load(SeqCst) + 1;
        let late = |_| Failure::new(FailureKind::Unavailable, "the system group has not confirmed the IAM directory");
        let mut refresh = timeout_at(deadline, copy.refresh.lock()).await.map_err(late)?;
        if refresh.ended < needed {
            let number = copy.begun.fetch_add(1, SeqCst) + 1;
            refresh.failure = self.fetch_changes(&mut refresh.follower, deadline).await.err();
            refresh.ended = number;
        }
        refresh.failure.clone().map_or(Ok(()), Err)
    }

    async fn fetch_changes(&self, follower: &mut Follower, mut deadline: Instant) -> Result<(), Failure> {
        loop {
            let asked = Instant::now();
            let reply = self.query(GROUP_SYSTEM, Query::Directory(follower.after()), deadline).await?;
            let Reply::Directory(page) = reply else { return Err(unexpected("Directory")) };
            if let Some(directory) = follower.handle_page(page) {
                self.inner.directory.confirm(directory, asked);
                return Ok(());
            }
            deadline = Instant::now() + ANSWER_TIME_MAX;
        }
    }

    /// Commits the edits of one account that `decide` returns for the latest directory, and returns its other result. If
    /// the account changes in between, `decide` is called again. No edits cost no commit.
    ///
    /// # Errors
    /// Those of `decide`; the system group's refusal; `Busy` if others keep changing the account; `Conflict` below feature
    /// level 5; `Unknown` if the change may yet take effect.
    pub async fn change_directory<T, E: From<Failure> + From<Refusal>>(
        &self,
        account: &str,
        mut decide: impl FnMut(&Directory) -> Result<(Vec<Edit>, T), E>,
    ) -> Result<T, E> {
        let end = Instant::now() + CHANGE_TIME_MAX;
        let busy = || Failure::new(FailureKind::Busy, "too many changes of the account at a time");
        // One change of each principal waits for the account, however many it has sent.
        let own = self.actor.as_ref().map(|(principal, _)| self.inner.directory.lock_of(principal)).unwrap_or_default();
        let _waiting = timeout_at(end, own.lock()).await.map_err(|_| busy())?;
        let lock = self.inner.directory.lock_of(&format!("account {account}"));
        let _changing = timeout_at(end, lock.lock()).await.map_err(|_| busy())?;
        for tries in (1..).take_while(|_| Instant::now() < end) {
            let directory = self.directory_now().await?;
            if !directory.is_adopted() {
                let text =
                    "some metadata nodes run an older version: accounts and policies wait until all are upgraded";
                return Err(Failure::new(FailureKind::Conflict, text).into());
            }
            let (edits, result) = decide(&directory)?;
            if edits.is_empty() {
                return Ok(result);
            }
            let change =
                DirectoryChange { account: account.to_owned(), seen: directory.epoch(), edits, has_priority: false };
            match self.commit_change(change).await? {
                None => return Ok(result),
                Some(refusal) if refusal.kind != RefusalKind::StaleEpoch => return Err(refusal.into()),
                Some(_) if tries % TRIES_AT_ONCE == 0 => sleep(self.jitter(TRIES_PAUSE)).await,
                Some(_) => {}
            }
        }
        Err(busy().into())
    }

    fn commit_change(&self, change: DirectoryChange) -> BoxFuture<'_, Result<Option<Refusal>, Failure>> {
        Box::pin(async move {
            if change.edits.iter().any(Edit::is_too_large) {
                let text = format!("an identity or a policy with all its documents may take {ENTITY_BYTES_MAX} bytes");
                return Ok(Some(Refusal { kind: RefusalKind::LimitExceeded, text }));
            }
            let command = IamCommand::ChangeDirectory(change).into();
            match self.mutate(GROUP_SYSTEM, command, None, Instant::now() + ANSWER_TIME_MAX).await? {
                Outcome::Refused(refusal) => return Ok(Some(refusal)),
                Outcome::Done => self.learn_own_change().await,
                _ => return Err(unexpected("ChangeDirectory")),
            }
            Ok(None)
        })
    }

    /// Brings a committed change into this client's copy. If that fails, the change holds all the same.
    pub(crate) async fn learn_own_change(&self) {
        if let Err(failure) = self.directory_now().await {
            tracing::debug!(%failure, "IAM directory not refreshed after a change");
        }
    }
}

/// Asks for changes until the last clone of the client is gone.
async fn follow(inner: Weak<Inner>) {
    loop {
        sleep(FOLLOW_EVERY).await;
        let Some(inner) = inner.upgrade() else { return };
        if let Err(failure) = Client::own(inner).directory_now().await {
            tracing::debug!(%failure, "IAM directory not refreshed");
        }
    }
}
