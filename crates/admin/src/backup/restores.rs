//! Ends the record of a restore that nobody will resume.

use crate::operator::{Operator, deadline};
use plinth_diagnostics::backup::restores::{id_text, unfinished};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::meta::ImportCommand;

/// Abandons the unfinished restore with the id that `plinth status` shows. Returns what it was a restore of.
pub async fn abandon(operator: &Operator, id: &str) -> Result<String, Error> {
    operator.look_confirmed().await?;
    let found = unfinished(&operator.client, deadline()).await?.into_iter().find(|row| id_text(row) == id);
    let absent = || Error::new(ErrorCode::NotFound, format!("there is no unfinished restore {id}; see plinth status"));
    let restore = found.ok_or_else(absent)?;
    operator.change(ImportCommand::EndRestore(restore.id).into()).await?;
    Ok(restore.subject)
}
