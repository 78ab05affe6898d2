//! `plinth backup abandon`: ends the record of a restore that nobody will resume.

use super::answers;
use crate::operate::Session;
use crate::output::OutputFormat;
use clap::Args;
use plinth_admin::backup::restores::{self, Abandoned};
use plinth_admin::operator::Operator;
use plinth_admin::report::Report;
use plinth_diagnostics::error::Error;
use std::path::Path;

/// What `plinth backup abandon` is told.
#[derive(Debug, Args)]
pub struct AbandonArgs {
    /// The id of the restore, as plinth status shows it.
    id: String,
}

/// Abandons a restore under the operator's profile in `file`.
pub async fn run(file: &Path, args: &AbandonArgs) -> Result<Report, Error> {
    let session = Session::open(file, false, OutputFormat::Table)?;
    let done = abandon(&session.operator, &args.id).await;
    session.close().await;
    done
}

async fn abandon(operator: &Operator, id: &str) -> Result<Report, Error> {
    let Abandoned { subject, without_lifecycle, has_accounts } = restores::abandon(operator, id).await?;
    let mut text = format!(
        "The restore of {} is abandoned, and can't be resumed. What it has written stays, also its open uploads.\n",
        subject.escape_debug()
    );
    if !without_lifecycle.is_empty() {
        text += &format!(
            "A restore removes a bucket's lifecycle rules first, and sets them last. These buckets have none now: {}. Set \
             them again if they had any. New buckets also lack their notifications, replication and inventories.\n",
            without_lifecycle.join(", ")
        );
    }
    if has_accounts {
        text += "The restored accounts have no limit on buckets any more: see plinth account show.\n";
    }
    Ok(Report::of(answers::RestoreAbandoned { id: id.into(), subject, without_lifecycle }, text))
}
