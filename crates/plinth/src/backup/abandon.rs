//! `plinth backup abandon`: ends the record of a restore that nobody will resume.

use crate::operate::Session;
use crate::operator::client::{Operator, deadline};
use crate::operator::{OutputFormat, Report};
use clap::Args;
use plinth_node::admin::error::{Error, ErrorCode};
use plinth_node::admin::restores::{id_text, unfinished};
use plinth_protocol::meta::ImportCommand;
use serde_json::json;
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
        "The restore of {} is given up, and can't be resumed. What it has written stays, also its open uploads.\n",
        restore.subject.escape_debug()
    );
    Ok(Report::done("RestoreAbandoned", json!({"id": id, "subject": restore.subject}), text))
}
