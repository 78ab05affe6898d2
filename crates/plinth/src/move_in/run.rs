//! One run over a bucket: decides what each version needs, does many at a time, and removes what is gone at the end.

use super::absence::{KeyAtSource, Verdict};
use super::listing::{Listing, Pair, pairs};
use super::properties::{Properties, check_lock_rights, check_rights, has_acl, request_for};
use super::removals::{Hindrance, Removals};
use super::request::MoveInArgs;
use super::side::Fault;
use super::tally::{End, Tally, VERSION_WEIGHT_BYTES};
use super::transfer::Route;
use super::version::Version;
use futures_util::{StreamExt, TryStreamExt, stream};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_remote::{Method, RemoteError};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::Write;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

/// Versions that are under way.
const VERSIONS_AT_A_TIME: u64 = 32;
/// The share of `--rate` that each of them needs, so that no endpoint gives up on its body.
const BYTES_PER_SECOND_EACH: u64 = 1 << 20;
/// How often a version is tried, with a pause between the tries.
const TRIES_MAX: u32 = 3;
const TRY_PAUSE: Duration = Duration::from_secs(1);
const PROGRESS_EVERY: Duration = Duration::from_millis(250);
/// A run that has read so many bytes, or moved so many versions, is long enough to count the source for its bar.
const LONG_RUN: (u64, u64) = (16 << 20, 200);

/// A version, and where it is.
enum Task {
    Missing(Version),
    Both {
        source: Version,
        copy: Version,
        is_in_order: bool,
    },
    /// The tasks of one key share what the source says about that key.
    OnlyInPlinth {
        copy: Version,
        key: Rc<OnceCell<KeyAtSource>>,
    },
}

fn tasks(Pair { source, target, .. }: Pair) -> Vec<Task> {
    let mut copies = BTreeMap::from_iter(target.into_iter().enumerate().map(|(place, copy)| (copy.id, (place, copy))));
    let (mut tasks, mut last) = (Vec::new(), None);
    for source in source {
        tasks.push(match copies.remove(&source.id) {
            Some((place, copy)) => Task::Both { source, copy, is_in_order: last.replace(place) < Some(place) },
            None => Task::Missing(source),
        });
    }
    // Oldest first, so that readers in Plinth seldom see a key go back.
    tasks.reverse();
    let key = Rc::new(OnceCell::new());
    tasks.extend(copies.into_values().map(|(_, copy)| Task::OnlyInPlinth { copy, key: key.clone() }));
    tasks
}

/// A run, whose tasks share one thread.
pub(super) struct Run<'a, 'w> {
    pub args: &'a MoveInArgs,
    pub route: Route,
    pub tally: RefCell<Tally<'w>>,
    /// Whether the source may have ACLs. MinIO has none.
    pub has_acls: bool,
    /// Whether the source may have locks. It is known once the rights have been checked on a first version.
    pub has_locks: OnceCell<bool>,
    pub removals: RefCell<Removals>,
}

impl Run<'_, '_> {
    /// Goes through both listings, and then removes what was confirmed.
    pub async fn go(&self) -> Result<(), Error> {
        let at_a_time = self.args.rate.map_or(VERSIONS_AT_A_TIME, |rate| rate / BYTES_PER_SECOND_EACH);
        let at_a_time = at_a_time.clamp(1, VERSIONS_AT_A_TIME) as usize;
        let keys = pairs([&self.route.source, &self.route.target], &self.args.prefix).map_err(Error::from);
        let all = keys.map_ok(|pair| stream::iter(tasks(pair)).map(Ok::<Task, Error>)).try_flatten();
        all.try_for_each_concurrent(at_a_time, |task| self.finish(task)).await?;
        let is_empty = self.tally.borrow().answer.source_versions == 0;
        if is_empty && (!self.removals.borrow().is_empty() || self.tally.borrow().answer.to_remove > 0) {
            return Err(Error::new(ErrorCode::Conflict, "the source has no version there, so nothing is removed"));
        }
        let batches = self.removals.borrow_mut().take();
        for batch in batches {
            let all = stream::iter(batch).map(Ok::<Version, Error>);
            all.try_for_each_concurrent(at_a_time, |version| self.remove(version)).await?;
        }
        Ok(())
    }

    /// Deletes a version by its id. A lock refuses that.
    async fn remove(&self, version: Version) -> Result<(), Error> {
        let target = &self.route.target;
        let reason_to_keep = self.removals.borrow().reason_to_keep(&version);
        if let Some(reason) = reason_to_keep {
            return self.note(&version, false, &End::Problem(format!("not removed: {reason}")));
        }
        let end = match target.call(request_for(target, Method::DELETE, &version)).await {
            Ok(_) => End::Removed,
            Err(fault) if fault.is_fatal() => return Err(fault.into()),
            Err(fault) => {
                self.removals.borrow_mut().hinder(&version.key, Hindrance::ObjectStays);
                End::Problem(format!("not removed: {}", fault.text()))
            }
        };
        self.note(&version, false, &end)
    }

    fn note(&self, version: &Version, is_of_source: bool, end: &End) -> Result<(), Error> {
        let noted = self.tally.borrow_mut().note(version, is_of_source, end);
        noted.map_err(|error| Error::new(ErrorCode::File, format!("the report can't be written: {error}")))
    }

    async fn finish(&self, task: Task) -> Result<(), Error> {
        let (Task::Missing(version) | Task::Both { source: version, .. } | Task::OnlyInPlinth { copy: version, .. }) =
            &task;
        let is_of_source = !matches!(task, Task::OnlyInPlinth { .. });
        let is_read = matches!(task, Task::Missing(_)) || self.args.check || self.args.properties;
        if is_of_source && is_read && !version.is_marker {
            let checked = self.has_locks.get_or_try_init(|| check_rights(&self.route.source, version)).await;
            checked.map_err(|fault| {
                let Error { code, text } = fault.into();
                Error::new(code, format!("tags and locks can't be read: {text}"))
            })?;
        }
        let mut tries = 1;
        let mut has_failed = false;
        let end = loop {
            let fault = match self.attempt(&task).await {
                Ok(end) => break end,
                Err(fault) => fault,
            };
            let is_transient = fault.error.is_transient() || matches!(fault.error, RemoteError::Source(_));
            match fault {
                _ if is_transient && tries < TRIES_MAX => sleep(TRY_PAUSE * tries).await,
                fault if fault.is_fatal() => return Err(fault.into()),
                fault if fault.is_gone() && is_of_source && !self.args.check => break End::Changed,
                fault => {
                    has_failed = true;
                    break End::Problem(fault.text());
                }
            }
            tries += 1;
        };
        if self.args.confirm.is_some() {
            let mut removals = self.removals.borrow_mut();
            match (&task, &end) {
                (_, End::Removable) if removals.add(version) => return Ok(()),
                (Task::Missing(_), _) if has_failed || matches!(end, End::Changed) => {
                    removals.hinder(&version.key, Hindrance::NotMoved)
                }
                (Task::OnlyInPlinth { .. }, End::Removable | End::Problem(_)) if !version.is_marker => {
                    removals.hinder(&version.key, Hindrance::ObjectStays);
                }
                _ => {}
            }
        }
        self.note(version, is_of_source, &end)
    }

    async fn attempt(&self, task: &Task) -> Result<End, Fault> {
        let (args, problem) = (self.args, |text: &str| End::Problem(text.into()));
        Ok(match task {
            Task::Missing(_) if args.check => problem("it is missing in Plinth"),
            Task::Missing(version) => {
                self.check_lock_rights(version).await?;
                if !self.route.copy(version).await? && !self.route.has_same_bytes(version).await? {
                    return Ok(problem("its copy has other bytes"));
                }
                self.unless_acl(version, End::Moved).await?
            }
            Task::OnlyInPlinth { copy, key } if args.check || args.remove => self.examine_unlisted(copy, key).await?,
            Task::OnlyInPlinth { .. } => End::Kept,
            Task::Both { source, copy, is_in_order } => {
                // A source may give a version a later time when its tags or headers change.
                let is_in_time = source.time.millis() / 1000 >= copy.time.millis() / 1000;
                if (source.is_marker, source.size_bytes) != (copy.is_marker, copy.size_bytes) {
                    problem("its copy has another size")
                } else if args.check && !(*is_in_order && is_in_time) {
                    problem("its copy has another time, or another place among the key's versions")
                } else if source.is_marker || !args.check && !args.properties {
                    End::Present
                } else {
                    self.compare(source, copy).await?
                }
            }
        })
    }

    /// Fails if the source would hide a version's lock. A policy can do that for some keys only.
    async fn check_lock_rights(&self, version: &Version) -> Result<(), Fault> {
        if self.has_locks.get() == Some(&true) && !version.is_marker {
            check_lock_rights(&self.route.source, version).await?;
        }
        Ok(())
    }

    /// Decides about a version that only Plinth lists. It is removable only if it was moved in and the source denies having it.
    async fn examine_unlisted(&self, copy: &Version, key: &OnceCell<KeyAtSource>) -> Result<End, Fault> {
        let source = &self.route.source;
        let problem = |text: &str| End::Problem(text.into());
        let unless_checking = |end: End| if self.args.check { problem("it is only in Plinth") } else { end };
        if !self.route.was_moved(copy).await? {
            return Ok(unless_checking(End::Kept));
        }
        let key = key.get_or_try_init(|| KeyAtSource::ask(source, &copy.key)).await?;
        Ok(match key.verdict(source, copy).await? {
            Verdict::Gone => unless_checking(End::Removable),
            Verdict::Served => problem("the source has it but does not list it"),
            Verdict::KeyIsHidden => problem("the source has a version of its key that it does not list"),
        })
    }

    /// Compares a version with its copy. Unless the run only checks, the copy gets the source's tags and lock.
    async fn compare(&self, source: &Version, copy: &Version) -> Result<End, Fault> {
        let route = &self.route;
        self.check_lock_rights(source).await?;
        let (old, new) =
            tokio::try_join!(Properties::ask(&route.source, source), Properties::ask(&route.target, copy))?;
        let differs = [old.tags != new.tags, old.retention() != new.retention(), old.is_held != new.is_held];
        let mut names = Vec::new();
        if self.args.check {
            let all = ["tags", "retention", "legal hold"].into_iter().zip(differs);
            names.extend(all.filter_map(|(name, differs)| differs.then_some(name)));
            let reads = self.args.bytes || source.etag != copy.etag;
            names.extend((reads && !route.has_same_bytes(source).await?).then_some("bytes"));
        } else if differs.contains(&true) {
            route.update(source, &old, differs).await?;
        }
        names.extend((old.plain_headers() != new.plain_headers()).then_some("headers"));
        if !names.is_empty() {
            return Ok(End::Problem(format!("its copy differs in {}", names.join(", "))));
        }
        self.unless_acl(source, if differs.contains(&true) { End::Updated } else { End::Present }).await
    }

    async fn unless_acl(&self, version: &Version, end: End) -> Result<End, Fault> {
        let is_lost = self.has_acls && !version.is_marker && has_acl(&self.route.source, version).await?;
        Ok(if is_lost { End::Problem("it is moved without its ACL".into()) } else { end })
    }

    /// Returns the weight of the source. That takes another listing, so only a run that has much to move asks.
    async fn weigh(&self) -> Result<u64, Fault> {
        while self.route.meter.bytes.load(Ordering::Relaxed) < LONG_RUN.0 && self.moved() < LONG_RUN.1 {
            sleep(PROGRESS_EVERY).await;
        }
        let (mut listing, mut weight) = (Listing::new(&self.route.source, &self.args.prefix, false), 0u64);
        while let Some(key) = listing.peek().await? {
            for version in listing.take(&key).await? {
                weight = weight.saturating_add(version.size_bytes).saturating_add(VERSION_WEIGHT_BYTES);
            }
        }
        Ok(weight)
    }

    fn moved(&self) -> u64 {
        self.tally.borrow().answer.moved
    }

    /// Draws the progress on standard error until the future is dropped.
    pub async fn show_progress(&self, began: Instant) {
        let total = Cell::new(None);
        let draw = async {
            loop {
                sleep(PROGRESS_EVERY).await;
                let read_bytes = self.route.meter.bytes.load(Ordering::Relaxed);
                let line = self.tally.borrow().progress(read_bytes, total.get(), began.elapsed().as_secs_f64());
                if write!(std::io::stderr(), "\r\x1b[K{line}").is_err() {
                    break;
                }
            }
        };
        tokio::join!(draw, async { total.set(self.weigh().await.ok()) });
        std::future::pending::<()>().await;
    }
}
