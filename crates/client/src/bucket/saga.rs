//! The sagas that create, delete and configure a bucket: sequences of commits in the system group (group 0) and in
//! every shard. This file has the steps; the caller supplies the network.
//!
//! Group 0 numbers each change (a creation, a deletion, or the rollback of a deletion), and each step carries that
//! number. Groups refuse a step of a change that a later change has overtaken, so a request that was delayed for
//! minutes, or a gateway that was suspended, undoes nothing. Every step is idempotent, so any number of gateways may
//! work on one change, or resume an interrupted one.
//!
//! | step   | create                          | delete                                            |
//! |--------|---------------------------------|---------------------------------------------------|
//! | 1      | row appears as `Opening`        | row becomes `Closing`                             |
//! | 2      | every shard opens the bucket    | every shard closes it, which proves it empty there |
//! | 3      | row becomes `Active`            | row goes; or, not empty: a new change, in which all shards open again and the row becomes `Active` |
//!
//! Closing drops uploads. So a bucket with keys in several shards is first paused in each of them, which proves it empty.
//! The shards with its keys come last, so that it goes on serving while the deletion waits for any other.
//!
//! Two invariants hold wherever a saga stops: an active bucket is open in every shard, and a bucket whose row was
//! removed is open in none and never opens again.
//!
//! A change of configuration has three steps too: the row gets the new rules and becomes unsettled, every shard learns
//! the rules, and the row becomes settled. A shard that opens a bucket learns its rules in the same commit.

use plinth_protocol::meta::{
    BucketAttempt, BucketCommand, Command, ConfigureBucket, CreateBucket, LearnRules, OpenWithRules, Outcome, Refusal,
    RefusalKind, SettleRules,
};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, GroupId};
use std::iter::repeat;

/// The groups as a saga sees them.
pub trait Groups: Sync {
    /// Has a group decide a command; fails where it is not known whether it has, too.
    fn mutate(&self, group: GroupId, command: Command) -> impl Future<Output = Result<Outcome, Failure>> + Send;

    /// Returns a bucket's row in group 0 by its name.
    fn bucket_row(&self, name: &str) -> impl Future<Output = Result<Option<BucketRow>, Failure>> + Send;

    /// Returns the object shards' groups.
    fn shard_groups(&self) -> Vec<GroupId>;

    /// Returns the shards with keys of a bucket, if they can pause it for a deletion.
    fn parts(&self, _row: &BucketRow) -> impl Future<Output = Result<Vec<GroupId>, Failure>> + Send {
        async { Ok(Vec::new()) }
    }
}

/// Goes through the shards as they are known after each step, so that those are among them which the last one has split off.
fn each_shard(groups: &impl Groups, mut except: Vec<GroupId>) -> impl Iterator<Item = GroupId> {
    except.sort_unstable();
    let mut last = None;
    std::iter::from_fn(move || {
        last = groups
            .shard_groups()
            .into_iter()
            .filter(|group| Some(*group) > last && except.binary_search(group).is_err())
            .min();
        last
    })
}

/// Creates a bucket. The outcome is the active row, or the refusal `BucketExists` or `BucketOwnedByYou`. Fails with
/// `Conflict` where somebody deleted the bucket meanwhile.
pub async fn create(groups: &impl Groups, create: CreateBucket) -> Result<Outcome, Failure> {
    let begin = || Command::Bucket(BucketCommand::CreateBucket(CreateBucket { numbered: true, ..create.clone() }));
    let mut outcome = groups.mutate(GROUP_SYSTEM, begin()).await?;
    if taken(&outcome) {
        // The row may stand there because somebody crashed half-way: then finish that first.
        let Some(row) = groups.bucket_row(&create.name).await? else { return Ok(outcome) };
        match row.state {
            BucketState::Active => return Ok(outcome),
            BucketState::Opening if row.owner == create.owner => outcome = Outcome::Bucket(row),
            BucketState::Opening => return Ok(outcome),
            BucketState::Closing => {
                if finish(groups, row).await? != Outcome::Done {
                    return Ok(outcome);
                }
                outcome = groups.mutate(GROUP_SYSTEM, begin()).await?;
            }
        }
    }
    match outcome {
        Outcome::Bucket(row) => open(groups, row).await,
        refused => Ok(refused),
    }
}

/// Deletes an empty bucket. The outcome is `Done`, or the refusal `NoSuchBucket`, also where another bucket has the
/// name by now, or `BucketNotEmpty`.
pub async fn delete(groups: &impl Groups, name: &str, bucket: BucketId) -> Result<Outcome, Failure> {
    let row = groups.bucket_row(name).await?.filter(|row| row.bucket == bucket);
    let Some(row) = row else { return Ok(no_such_bucket(name)) };
    match row.state {
        BucketState::Opening => Ok(no_such_bucket(name)),
        BucketState::Closing if row.reopening => {
            open(groups, row).await?;
            Ok(not_empty("another deletion has just found objects"))
        }
        BucketState::Closing | BucketState::Active => begin_delete(groups, row.bucket).await,
    }
}

/// Takes a bucket that stands half-way to where it was going.
pub async fn finish(groups: &impl Groups, row: BucketRow) -> Result<Outcome, Failure> {
    match row.state {
        BucketState::Active => settle(groups, row).await,
        BucketState::Opening => open(groups, row).await,
        BucketState::Closing if row.reopening => open(groups, row).await,
        BucketState::Closing => begin_delete(groups, row.bucket).await,
    }
}

/// Changes the configuration of a bucket. The outcome is its row, or a refusal.
pub async fn configure(groups: &impl Groups, configure: ConfigureBucket) -> Result<Outcome, Failure> {
    match groups.mutate(GROUP_SYSTEM, BucketCommand::ConfigureBucket(configure).into()).await? {
        Outcome::Bucket(row) => settle(groups, row).await,
        refused => Ok(refused),
    }
}

/// Tells every shard the rules of a row that is unsettled.
async fn settle(groups: &impl Groups, row: BucketRow) -> Result<Outcome, Failure> {
    if !row.unsettled {
        return Ok(Outcome::Bucket(row));
    }
    let (bucket, rules) = (row.bucket, row.rules());
    for group in each_shard(groups, Vec::new()) {
        let learn = BucketCommand::LearnRules(LearnRules { bucket, rules: rules.clone() });
        if let Outcome::Refused(refusal) = groups.mutate(group, learn.into()).await? {
            // The bucket is being deleted. If it is kept after all, it has the change.
            return Err(Failure::new(
                FailureKind::Unknown,
                format!("{group} does not take the rules: {}", refusal.text),
            ));
        }
    }
    groups
        .mutate(GROUP_SYSTEM, BucketCommand::SettleRules(SettleRules { bucket, revision: rules.revision }).into())
        .await
}

async fn begin_delete(groups: &impl Groups, bucket: BucketId) -> Result<Outcome, Failure> {
    match groups.mutate(GROUP_SYSTEM, Command::Bucket(BucketCommand::BeginDeleteAttempt(bucket))).await? {
        Outcome::Bucket(row) if row.reopening => {
            open(groups, row).await?;
            Ok(not_empty("another deletion has just found objects"))
        }
        Outcome::Bucket(row) => close(groups, row).await,
        refused => Ok(refused),
    }
}

fn attempt(row: &BucketRow) -> BucketAttempt {
    BucketAttempt { bucket: row.bucket, attempt: row.attempt.unwrap_or(0) }
}

/// Opens the bucket in every shard, then shows it.
pub(super) async fn open(groups: &impl Groups, row: BucketRow) -> Result<Outcome, Failure> {
    for group in each_shard(groups, Vec::new()) {
        let open = match row.rules.as_deref().cloned() {
            Some(rules) => BucketCommand::OpenWithRules(OpenWithRules { change: attempt(&row), rules }),
            None => BucketCommand::OpenAttempt(attempt(&row)),
        };
        match groups.mutate(group, Command::Bucket(open)).await? {
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::StaleAttempt => {
                return overtaken(groups, &row).await;
            }
            Outcome::Refused(refusal) => {
                return Err(Failure::new(FailureKind::Internal, format!("{group} does not open: {}", refusal.text)));
            }
            _ => {}
        }
    }
    match groups.mutate(GROUP_SYSTEM, Command::Bucket(BucketCommand::ActivateAttempt(attempt(&row)))).await? {
        Outcome::Refused(_) => overtaken(groups, &row).await,
        Outcome::Bucket(active) => settle(groups, active).await,
        other => Ok(other),
    }
}

/// Answers for an opening that a later change has overtaken: the bucket is there, or has been deleted.
async fn overtaken(groups: &impl Groups, row: &BucketRow) -> Result<Outcome, Failure> {
    match groups.bucket_row(&row.name).await? {
        Some(now) if now.bucket == row.bucket && now.state == BucketState::Active => Ok(Outcome::Bucket(now)),
        _ => Err(Failure::new(FailureKind::Conflict, "another request deleted the bucket meanwhile")),
    }
}

/// Closes the bucket in every shard, then removes its row; or opens and keeps it where a shard
/// still has objects.
async fn close(groups: &impl Groups, row: BucketRow) -> Result<Outcome, Failure> {
    let (change, parts) = (attempt(&row), groups.parts(&row).await?);
    let others: Vec<GroupId> = each_shard(groups, parts.clone()).collect();
    let parts = if parts.len() > 1 { parts } else { Vec::new() };
    let pauses = parts.into_iter().zip(repeat(BucketCommand::PauseAttempt(change.clone())));
    let closes = repeat(BucketCommand::CloseAttempt(change));
    let first = others.clone().into_iter().zip(closes.clone());
    for (group, step) in first.chain(pauses).chain(each_shard(groups, others).zip(closes)) {
        let refusal = match groups.mutate(group, step.into()).await {
            Ok(Outcome::Refused(refusal)) => refusal,
            Ok(_) => continue,
            Err(failure) if failure.kind == FailureKind::Conflict => {
                Refusal { kind: RefusalKind::BucketNotEmpty, text: failure.text }
            }
            Err(failure) => return Err(failure),
        };
        return match refusal.kind {
            RefusalKind::BucketNotEmpty => reopen(groups, row, refusal).await,
            RefusalKind::StaleAttempt => gone_or_kept(groups, &row).await,
            _ => Ok(Outcome::Refused(refusal)),
        };
    }
    match groups.mutate(GROUP_SYSTEM, Command::Bucket(BucketCommand::RemoveAttempt(attempt(&row)))).await? {
        // Somebody else took the same way and was faster.
        Outcome::Refused(refusal) if refusal.kind == RefusalKind::NoSuchBucket => Ok(Outcome::Done),
        Outcome::Refused(_) => gone_or_kept(groups, &row).await,
        _ => Ok(Outcome::Done),
    }
}

/// Turns a deletion round. Others that still close under its number are refused from here on.
async fn reopen(groups: &impl Groups, row: BucketRow, refusal: Refusal) -> Result<Outcome, Failure> {
    match groups.mutate(GROUP_SYSTEM, Command::Bucket(BucketCommand::ReopenBucket(attempt(&row)))).await? {
        Outcome::Bucket(row) => {
            // Overtaken by another deletion: that one has the last word, this one's answer stands.
            match open(groups, row).await {
                Err(failure) if failure.kind != FailureKind::Conflict => Err(failure),
                _ => Ok(Outcome::Refused(refusal)),
            }
        }
        // The last object went, and another deleter of the same change found the shards empty.
        Outcome::Refused(gone) if gone.kind == RefusalKind::NoSuchBucket => Ok(Outcome::Done),
        _ => Ok(Outcome::Refused(refusal)),
    }
}

/// Answers for a deletion that a later change has overtaken.
async fn gone_or_kept(groups: &impl Groups, row: &BucketRow) -> Result<Outcome, Failure> {
    match groups.bucket_row(&row.name).await? {
        Some(now) if now.bucket == row.bucket => Ok(not_empty("another deletion has found objects meanwhile")),
        _ => Ok(Outcome::Done),
    }
}

fn taken(outcome: &Outcome) -> bool {
    let kinds = [RefusalKind::BucketExists, RefusalKind::BucketOwnedByYou, RefusalKind::AlreadyExists];
    matches!(outcome, Outcome::Refused(refusal) if kinds.contains(&refusal.kind))
}

pub(super) fn not_empty(text: &str) -> Outcome {
    Outcome::Refused(Refusal { kind: RefusalKind::BucketNotEmpty, text: text.into() })
}

fn no_such_bucket(name: &str) -> Outcome {
    Outcome::Refused(Refusal { kind: RefusalKind::NoSuchBucket, text: format!("no bucket {name}") })
}
