//! Ends the record of a restore that nobody will resume.

use crate::operator::{Operator, deadline};
use plinth_diagnostics::backup::restores::{id_text, unfinished};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::meta::ImportCommand;
use plinth_protocol::object::BucketRow;

/// A restore that was abandoned.
pub struct Abandoned {
    /// What it was a restore of.
    pub subject: String,
    /// Its buckets that have no lifecycle rules. A restore removes those first, and sets them last.
    pub without_lifecycle: Vec<String>,
    /// Whether it has lifted the limits of accounts.
    pub has_accounts: bool,
}

/// Abandons the unfinished restore with the id that `plinth status` shows.
pub async fn abandon(operator: &Operator, id: &str) -> Result<Abandoned, Error> {
    operator.look_confirmed().await?;
    let found = unfinished(&operator.client, deadline()).await?.into_iter().find(|row| id_text(row) == id);
    let absent = || Error::new(ErrorCode::NotFound, format!("there is no unfinished restore {id}; see plinth status"));
    let restore = found.ok_or_else(absent)?;
    let lacks_rules = |row: &BucketRow| {
        let is_tenants = !row.name.starts_with('_') && !row.rules().is_snapshot();
        is_tenants && restore.may_write(&row.owner, &row.name) && !row.documents.contains(&DocumentKind::Lifecycle)
    };
    let buckets = operator.client.all_buckets(None).filter(lacks_rules).await?;
    operator.change(ImportCommand::EndRestore(restore.id).into()).await?;
    Ok(Abandoned {
        without_lifecycle: buckets.into_iter().map(|row| row.name).collect(),
        has_accounts: restore.bucket_names().is_none() && !restore.is_announcement,
        subject: restore.subject,
    })
}
