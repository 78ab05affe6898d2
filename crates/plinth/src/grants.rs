//! `plinth backup grant` and `revoke`, which manage grants: the credentials for backing up or restoring a cluster. Also
//! the connection that a grant's holder makes to the cluster.

use crate::backup::answers::BackupGrant;
use crate::operate::Session;
use crate::output::OutputFormat;
use crate::profile::{PROFILE_FILE, Profile};
use clap::Args;
use plinth_admin::backup::grants::{self, GrantRequest, Granted};
use plinth_admin::bucket::requests::Limit;
use plinth_admin::bucket::requests::size;
use plinth_admin::operator::Operator;
use plinth_admin::report::Report;
use plinth_client::{Client, ClientConfig};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::bytes_text;
use plinth_local::quantities::{Unit, duration};
use plinth_node::certificates::membership::grant_id;
use plinth_protocol::backup::archive::Grant;
use plinth_protocol::backup::span::SpanName;
use plinth_protocol::{FailureCause, Role};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long the holder of a grant looks for the cluster: longer than an election.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);

/// What `plinth backup grant` is told.
#[derive(Debug, Clone, Args)]
pub struct GrantArgs {
    /// A name for the backup agent: letters, digits, dots, dashes, underlines and @.
    name: String,
    /// A new folder for certificate, key and profile. Without it, only the limits or the range of an existing grant change.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The grant is for a restore into this cluster: its holder can also write and delete everything.
    #[arg(long)]
    restore: bool,
    /// The recipient that `plinth backup init` has printed: only that backup key opens the KEKs [default: that of the first backup].
    #[arg(long, value_name = "HEX", value_parser = recipient, conflicts_with = "restore")]
    recipient: Option<[u8; 32]>,
    /// The shards that the agent backs up, in the order of plinth shard list: g3..g7 is from g3 up to, but without, g7.
    /// Also ..g3, g7.. or all. plinth backup ranges proposes them [default: all, or the range that the grant has].
    #[arg(long, value_name = "RANGE", conflicts_with = "restore")]
    shards: Option<SpanName>,
    /// The agent gives up the shards outside its new range at once, even if no other agent has a backup of them.
    #[arg(long, requires = "shards")]
    no_handover: bool,
    /// How long the certificate is valid. It is renewed when it is used in the last third of that.
    #[arg(long, default_value_t = 90, value_parser = Unit::Days.within::<u64>(1..=400))]
    days: u64,
    /// The agent must start again with a full backup if it confirms no backup for this long. The first backup must
    /// finish within this time [default: 72h].
    #[arg(long, value_parser = duration, conflicts_with = "restore")]
    hold: Option<Duration>,
    /// The agent must start again with a full backup if this much deleted data waits for it in one shard [default: a
    /// tenth of the disks, over all shards and agents].
    #[arg(long, value_parser = size, conflicts_with = "restore")]
    hold_bytes: Option<Limit>,
    /// The agent must start again with a full backup if this much of the archive waits for it in one group [default:
    /// 8GiB].
    #[arg(long, value_parser = size, conflicts_with = "restore")]
    archive_bytes: Option<Limit>,
    /// `plinth status` warns when changes have not been backed up for this long [default: 26h].
    #[arg(long, value_parser = duration, conflicts_with = "restore")]
    warn_lag: Option<Duration>,
    /// `plinth status` warns when no drill has passed for this long [default: 31d].
    #[arg(long, value_parser = duration, conflicts_with = "restore")]
    warn_drill: Option<Duration>,
}

/// What `plinth backup revoke` is told.
#[derive(Debug, Clone, Args)]
pub struct RevokeArgs {
    /// The name of the grant.
    name: String,
}

fn recipient(text: &str) -> Result<[u8; 32], String> {
    plinth_local::typed_text::hexadecimal(text).map(|key| *key)
}

impl GrantArgs {
    fn request(&self) -> GrantRequest {
        let ms = |span: Option<Duration>| span.map(|span| u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
        let bytes = |limit: Option<Limit>| limit.map(|limit| limit.0.unwrap_or(u64::MAX));
        GrantRequest {
            recipient: self.recipient,
            shards: self.shards,
            skips_handover: self.no_handover,
            hold_ms: ms(self.hold),
            hold_bytes: bytes(self.hold_bytes),
            archive_bytes: bytes(self.archive_bytes),
            lag_ms: ms(self.warn_lag),
            drill_ms: ms(self.warn_drill),
            ..GrantRequest::new(
                &self.name,
                grant_id(&self.name),
                if self.restore { Role::Restore } else { Role::Backup },
            )
        }
    }
}

/// Makes a grant under the operator's profile in `file`.
pub async fn grant(file: &Path, args: &GrantArgs) -> Result<Report, Error> {
    let session = Session::open(file, false, OutputFormat::Table)?;
    let done = make(&session.operator, &session.profile, args).await;
    session.close().await;
    done
}

fn range_text(grant: &Grant, handing_over: &[String]) -> String {
    let Some(shards) = grant.shards else { return String::new() };
    let mut text = format!("It backs up the shards {shards}, and plinth status says whether every shard is covered.\n");
    if grant.skips_handover {
        text += "If that range begins or ends at a shard that is newer than its last backup, its next backup is a full one. \
            The times between those two backups then can't be restored in ANY of its shards.\n";
    }
    if !handing_over.is_empty() {
        let ranges = handing_over.join(" and ");
        text +=
            &format!("It also keeps backing up {ranges}, until its backups overlap those of another agent there.\n");
    }
    text
}

async fn make(operator: &Operator, own: &Profile, args: &GrantArgs) -> Result<Report, Error> {
    let name = &args.name;
    let check = |is_known| match &args.dir {
        Some(folder) => crate::certificates::check_empty(folder),
        None if is_known => Ok(()),
        None => Err(Error::new(ErrorCode::CommandLine, "a new grant needs --out, a folder for its credential")),
    };
    let Granted { grant, recipient, handing_over } = grants::grant(operator, &args.request(), check).await?;
    let handing_over = Vec::from_iter(handing_over.iter().map(ToString::to_string));
    let bound = recipient.map(|key| plinth_sigv4::hex(&key));
    let Grant { role, limits, .. } = grant;
    let mut text = match role {
        Role::Restore => {
            format!("{name} may READ, WRITE AND DELETE ALL DATA. After the restore: plinth backup revoke {name}\n")
        }
        _ => format!(
            "{name} may READ ALL DATA. The keys that open it, and the secrets of access keys, go to {}.\n\
             It must start again with a full backup after {} without a backup, or when {} \
             of deleted data or {} of the archive wait for it in one group.\n",
            bound.as_ref().map_or("WHOEVER MAKES ITS FIRST BACKUP".into(), |key| format!("the recipient {key}")),
            plinth_diagnostics::wording::span_text(limits.hold_ms / 1000),
            bytes_text(limits.hold_bytes),
            bytes_text(limits.archive_bytes)
        ),
    };
    text += &range_text(&grant, &handing_over);
    if !plinth_protocol::timers::warns_before_drop(&limits) {
        text += "NO WARNING comes before it is dropped: choose a --warn-lag below its --hold.\n";
    }
    let (mut profile, mut valid_until) = (None, None);
    if let Some(folder) = &args.dir {
        let (file, ends, _) = crate::certificates::issue(operator, own, name, role, folder, args.days, None).await?;
        text.push_str(&format!("Its certificate is valid until {ends}. Move {} to its machine.\n", folder.display()));
        (profile, valid_until) = (Some(file), Some(ends));
    }
    let answer = BackupGrant::Granted {
        name: name.clone(),
        role: role.to_string(),
        hold_seconds: limits.hold_ms / 1000,
        hold_bytes: limits.hold_bytes,
        archive_bytes: limits.archive_bytes,
        recipient: bound,
        shards: grant.shards.map(|shards| shards.to_string()),
        handing_over,
        profile,
        ends: valid_until,
    };
    Ok(Report::of(answer, text))
}

/// Ends a grant, and revokes its certificates, under the operator's profile in `file`.
pub async fn revoke(file: &Path, args: &RevokeArgs) -> Result<Report, Error> {
    let session = Session::open(file, false, OutputFormat::Table)?;
    let done = end(&session.operator, &args.name).await;
    session.close().await;
    done
}

async fn end(operator: &Operator, name: &str) -> Result<Report, Error> {
    grants::revoke(operator, name, grant_id(name)).await?;
    let text = format!(
        "{name} is revoked: nodes refuse it within seconds. What it has copied, keys included, stays with it.\n\
         If it was stolen with its backup key, or before its first backup, the thief can still sign as any account: run plinth \
         kms rekey-secrets, replace all access keys, and revoke all session keys. See docs/operations/security.md."
    );
    Ok(Report::of(BackupGrant::Revoked { name: name.into(), revoked: true }, text))
}

/// Fails unless a grant's profile can be read.
pub fn check_profile(file: &Path) -> Result<(), Error> {
    let advice = format!("name the {PROFILE_FILE} in the folder that plinth backup grant has written");
    let unread = |error| Error::new(ErrorCode::NoProfile, format!("{}: {error}; {advice}", file.display()));
    plinth_local::files::read_text(file).map(drop).map_err(unread)
}

/// Connects with the profile that `plinth backup grant` has made for this role, and renews its certificate when that is due.
pub async fn connect(file: &Path, role: Role) -> Result<Client, Error> {
    check_profile(file)?;
    let session = Session::open(file, false, OutputFormat::Table)?;
    let flag = if role == Role::Restore { " --restore" } else { "" };
    let advice = format!("make one: plinth backup grant NAME{flag} --dir NEW_DIR");
    if session.roles() != [role] {
        return Err(Error::new(ErrorCode::Secrets, format!("{} is no {role} grant; {advice}", file.display())));
    }
    let Operator { client, link, .. } = &session.operator;
    let config = ClientConfig { connect_timeout: CONNECT_TIME_MAX, ..client.config().clone() };
    let client = Client::connect(config, link.clone()).await.map_err(|failure| {
        let revoked = format!("the grant of {} is revoked; {advice}", file.display());
        match failure.cause() == Some(FailureCause::CertificateRevoked) {
            true => Error::new(ErrorCode::CertificateRefused, revoked),
            false => failure.into(),
        }
    })?;
    session.close_with(&client).await;
    Ok(client)
}
