//! `plinth backup abandon`: ends the record of a restore that nobody will resume.

use super::answers;
use crate::operate::Session;
use crate::output::OutputFormat;
use clap::Args;
use plinth_admin::operator::{Operator, deadline};
use plinth_admin::report::Report;
use plinth_diagnostics::backup::restores::{id_text, unfinished};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::meta::ImportCommand;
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
    operator.look_confirmed().await?;
    let found = unfinished(&operator.client, deadline()).await?.into_iter().find(|row| id_text(row) == id);
    let absent = || Error::new(ErrorCode::NotFound, format!("there is no unfinished restore {id}; see plinth status"));
    let restore = found.ok_or_else(absent)?;
    operator.change(ImportCommand::EndRestore(restore.id).into()).await?;
    let text = format!(
        "The restore of {} is abandoned, and can't be resumed. What it has written stays, also its open uploads.\n",
        restore.subject.escape_debug()
    );
    Ok(Report::of(answers::RestoreAbandoned { id: id.into(), subject: restore.subject }, text))
}
