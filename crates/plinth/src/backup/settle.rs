//! `plinth backup settle`: ends the warning about the controls that the restore of a cluster has left out.

use super::answers;
use crate::operate::Session;
use crate::output::OutputFormat;
use clap::Args;
use plinth_admin::operator::{Operator, deadline};
use plinth_admin::report::Report;
use plinth_diagnostics::backup::restores::{id_text, open};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::meta::ImportCommand;
use std::path::Path;

/// What `plinth backup settle` is told.
#[derive(Debug, Args)]
pub struct SettleArgs {
    /// The id of the restore, as plinth status shows it.
    id: String,
    /// Why the cluster does without them, for the audit trail.
    #[arg(long, value_parser = plinth_admin::reason::required)]
    reason: String,
}

/// Settles a restore under the operator's profile in `file`.
pub async fn run(file: &Path, args: &SettleArgs) -> Result<Report, Error> {
    let session = Session::open(file, false, OutputFormat::Table)?;
    let done = settle(&session.operator, args).await;
    session.close().await;
    done
}

async fn settle(operator: &Operator, SettleArgs { id, reason }: &SettleArgs) -> Result<Report, Error> {
    operator.look_confirmed().await?;
    let found =
        open(&operator.client, deadline()).await?.into_iter().find(|row| id_text(row) == *id && row.ended.is_some());
    let absent =
        || Error::new(ErrorCode::NotFound, format!("no finished restore {id} has open controls; see plinth status"));
    let restore = found.ok_or_else(absent)?;
    operator.change(ImportCommand::SettleRestore((restore.id, reason.clone())).into()).await?;
    let controls = Vec::from_iter(restore.unsettled.iter().map(ToString::to_string));
    let text = format!("The cluster does without:\n  {}\n", controls.join("\n  "));
    Ok(Report::of(answers::RestoreSettled { id: id.clone(), controls }, text))
}
