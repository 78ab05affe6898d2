//! `plinth backup init`: sets up a backup agent's key, its settings file and a repository.

use super::agent::{Agent, AgentArgs, read_key};
use super::answers;
use super::settings::{RepositorySection, RoutineSection, S3Section, Settings, invalid};
use clap::Args;
use plinth_admin::report::Report;
use plinth_backup::repository::{PublicKey, Repository, RepositoryError, recipient_of};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_iam::kms::SecretKey;
use plinth_local::files;
use plinth_local::quantities::Unit;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use zeroize::Zeroizing;

/// What `plinth backup init` is told.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// The repository is this folder. With --url too, the bucket is a second repository, which gets copies.
    #[arg(long, required_unless_present = "url")]
    folder: Option<PathBuf>,
    /// The repository is in a bucket of this S3 endpoint: https, or http on loopback.
    #[arg(long, requires_all = ["bucket", "key"])]
    url: Option<String>,
    /// The bucket, which must exist.
    #[arg(long, requires = "url")]
    bucket: Option<String>,
    /// What the names of the repository's files begin with.
    #[arg(long, requires = "url")]
    prefix: Option<String>,
    /// The region that signatures name [default: us-east-1].
    #[arg(long, requires = "url")]
    region: Option<String>,
    /// The CAs that may sign the endpoint's certificate, PEM.
    #[arg(long, requires = "url", value_name = "FILE")]
    ca_certificate: Option<PathBuf>,
    /// Accept TLS 1.2 too, with ECDHE and AES-GCM.
    #[arg(long, requires = "ca_certificate")]
    allow_tls12: bool,
    /// Name the bucket in the host, as in BUCKET.s3.example.com, instead of the path.
    #[arg(long, requires = "url")]
    virtual_hosted: bool,
    /// The id of the access key.
    #[arg(long, group = "key", requires_all = ["url", "secret_key_file"], value_name = "ID")]
    access_key: Option<String>,
    /// A file with its secret.
    #[arg(long, requires = "url", value_name = "FILE")]
    secret_key_file: Option<PathBuf>,
    /// Instead of these two: a file with a temporary key, as `aws configure export-credentials` prints it.
    #[arg(long, requires = "url", conflicts_with = "secret_key_file", group = "key", value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Nobody can delete a backup for this many days. The bucket must have object lock.
    #[arg(long, requires = "url", value_name = "DAYS", value_parser = Unit::Days.within::<u32>(0..=u32::MAX.into()))]
    lock_days: Option<u32>,
    /// The size of new volumes, from 1MiB to 256MiB [default: 16MiB]. A repository holds 4 million volumes.
    #[arg(long, value_name = "SIZE", value_parser = super::settings::pack_bytes)]
    pack_bytes: Option<usize>,
    /// What the repository is stored on [default: disk for a folder, s3 for a bucket].
    #[arg(long)]
    medium: Option<String>,
    /// Where it is, as residency rules name places.
    #[arg(long)]
    place: Option<String>,
    /// The repository would survive the loss of the cluster's building.
    #[arg(long)]
    offsite: bool,
    /// The profile that `plinth backup grant` has written. Only for new settings.
    #[arg(long, value_name = "FILE")]
    source: Option<PathBuf>,
    /// The backup key; it is made if there is none [default: backup.key beside the settings]. Only for new settings.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    retention: Retention,
}

/// The retention of the schedule's routine. Only for settings that have no routine yet.
#[derive(Debug, Args)]
struct Retention {
    /// The schedule prunes, and keeps the backups that are younger than this, such as 7d.
    #[arg(long, value_name = "TIME", value_parser = plinth_local::quantities::duration)]
    keep_within: Option<Duration>,
    /// The schedule prunes, and keeps a backup for each of this many days.
    #[arg(long, value_name = "COUNT")]
    keep_daily: Option<usize>,
    /// The schedule prunes, and keeps a backup for each of this many weeks.
    #[arg(long, value_name = "COUNT")]
    keep_weekly: Option<usize>,
    /// The schedule prunes, and keeps a backup for each of this many months.
    #[arg(long, value_name = "COUNT")]
    keep_monthly: Option<usize>,
}

fn absolute(path: &Option<PathBuf>) -> Result<Option<PathBuf>, Error> {
    path.as_ref().map(|path| std::path::absolute(path).map_err(|error| file_error(path, error))).transpose()
}

fn toml_text(value: &impl serde::Serialize) -> Result<String, Error> {
    toml::to_string(value).map_err(|error| invalid(format!("the settings can't be written: {error}")))
}

impl InitArgs {
    /// Returns the repositories that are added. If there are two, the folder comes first, and has the name.
    fn sections(&self, name: Option<&str>) -> Result<Vec<RepositorySection>, Error> {
        let last = self.last_section(name.filter(|_| self.folder.is_none() || self.url.is_none()))?;
        let Some(folder) = absolute(&self.folder)?.filter(|_| self.url.is_some()) else { return Ok(vec![last]) };
        let first = RepositorySection {
            name: name.unwrap_or("local").into(),
            medium: "disk".into(),
            offsite: false,
            lock_days: None,
            folder: Some(folder),
            s3: None,
            ..last.clone()
        };
        Ok(vec![first, last])
    }

    /// Returns the routine that the options ask for.
    fn routine(&self, sections: &[RepositorySection]) -> Option<RoutineSection> {
        let Retention { keep_within, keep_daily, keep_weekly, keep_monthly } = self.retention;
        let keep_within = keep_within.map(|time| time.as_secs());
        let copy_to = Vec::from_iter(sections.iter().skip(1).map(|section| section.name.clone()));
        let routine =
            RoutineSection { keep_within, keep_daily, keep_weekly, keep_monthly, copy_to, ..Default::default() };
        (routine != RoutineSection::default()).then_some(routine)
    }

    /// Returns the bucket if there is one, and else the folder.
    fn last_section(&self, name: Option<&str>) -> Result<RepositorySection, Error> {
        let s3 = match &self.url {
            Some(url) => Some(S3Section {
                url: url.clone(),
                bucket: self.bucket.clone().unwrap_or_default(),
                prefix: self.prefix.clone(),
                region: self.region.clone(),
                ca_certificate: absolute(&self.ca_certificate)?,
                allow_tls12: self.allow_tls12,
                virtual_hosted: self.virtual_hosted,
                access_key: self.access_key.clone(),
                secret_key_file: absolute(&self.secret_key_file)?,
                credentials_file: absolute(&self.credentials_file)?,
            }),
            None => None,
        };
        let (usual_name, usual_medium) = if s3.is_some() { ("remote", "s3") } else { ("local", "disk") };
        Ok(RepositorySection {
            name: name.unwrap_or(usual_name).into(),
            medium: self.medium.as_deref().unwrap_or(usual_medium).into(),
            place: self.place.clone(),
            offsite: self.offsite,
            lock_days: self.lock_days,
            pack_bytes: self.pack_bytes,
            folder: absolute(&self.folder)?.filter(|_| s3.is_none()),
            s3,
        })
    }

    /// Returns the text of the settings before the repository is added. What an operator has written stays as it is.
    fn text_before(&self, file: &Path) -> Result<String, Error> {
        if !files::exists(file) {
            let key_file = absolute(&self.key_file)?.unwrap_or_else(|| "backup.key".into());
            let source = absolute(&self.source)?;
            source.as_deref().map(crate::grants::check_profile).transpose()?;
            // Two agents in one folder would take each other's notes of their repositories for signs of a rollback.
            let state = format!("{}-state", file.file_stem().unwrap_or_default().to_string_lossy()).into();
            let repositories = Vec::new();
            return toml_text(&Settings { key_file, source, state, allowed_places: None, routine: None, repositories });
        }
        if self.source.is_some() || self.key_file.is_some() {
            let advice = "change them there, or name new settings by --settings FILE, as another cluster needs";
            return Err(invalid(format!("{} has its source and key_file already: {advice}", file.display())));
        }
        files::read_text(file).map_err(|error| file_error(file, error))
    }
}

fn write_key(file: &Path, key: &SecretKey) -> Result<(), Error> {
    let digits = Zeroizing::new(plinth_sigv4::hex(key.expose()));
    let line = Zeroizing::new([digits.as_bytes(), b"\n"].concat());
    files::write_secret_once(file, &line).map_err(|error| file_error(file, error))
}

/// Returns the text of the settings with the new repositories and the routine.
fn settings_text(file: &Path, args: &InitArgs, sections: &[RepositorySection]) -> Result<String, Error> {
    let mut text = format!("{}\n{}", args.text_before(file)?, toml_text(&BTreeMap::from([("repository", sections)]))?);
    if let Some(routine) = args.routine(sections) {
        if Settings::parse(file, &text)?.routine.is_some() {
            return Err(invalid(format!("{} has a routine already: change it there", file.display())));
        }
        text += &format!("\n{}", toml_text(&BTreeMap::from([("routine", routine)]))?);
    }
    Ok(text)
}

/// Returns whether a repository has yet to be made.
async fn is_absent(agent: &Agent, section: &RepositorySection, args: &InitArgs) -> Result<bool, Error> {
    match Repository::open_with(section.target()?, &agent.key, agent.options(section)).await {
        Ok(_) => Ok(false),
        // Who brings a key and no source looks for backups, and has mistyped their place.
        Err(RepositoryError::NotFound(_)) if args.key_file.is_some() && args.source.is_none() => {
            let text = format!("there is no repository at {}; to make one, give --source too", section.location());
            Err(Error::new(ErrorCode::NoBackup, text))
        }
        Err(RepositoryError::NotFound(_)) => Ok(true),
        Err(error) => Err(agent.opening_error(section, error)),
    }
}

pub(super) async fn run(named: &AgentArgs, args: &InitArgs, environment: &[(String, String)]) -> Result<Report, Error> {
    let file = named.file(environment);
    let sections = args.sections(named.repository.as_deref())?;
    let text = settings_text(&file, args, &sections)?;
    let settings = Settings::parse(&file, &text)?;
    let key_file = settings.key_file.clone();
    // Settings that have lost their key get no new one: their backups need the old one.
    let is_key_new = !files::exists(&file) && !files::exists(&key_file);
    let key = if is_key_new { SecretKey::draw() } else { read_key(&key_file)? };
    let mut agent = Agent { settings, section: sections[0].clone(), key, skip_damaged: named.skip_damaged };
    let mut are_new = Vec::new();
    for section in &sections {
        are_new.push(is_absent(&agent, section, args).await?);
    }
    if let Some(folder) = file.parent() {
        files::make_folder(folder).map_err(|error| file_error(folder, error))?;
    }
    if is_key_new {
        // The key comes first: there must be no repository whose key nobody has.
        write_key(&key_file, &agent.key)?;
        agent.key = read_key(&key_file)?;
    }
    let mut lines = String::new();
    for (section, is_new) in sections.iter().zip(&are_new) {
        if *is_new {
            let made = Repository::create_with(section.target()?, &agent.key, agent.options(section)).await;
            made.map_err(|error| agent.opening_error(section, error))?;
        }
        let state = if *is_new { "new" } else { "it was there" };
        lines += &format!("repository  {} at {} ({state})\n", section.name, section.location());
    }
    files::write_secret(&file, text.as_bytes()).map_err(|error| file_error(&file, error))?;
    let public_key = PublicKey::of(&agent.key).to_string();
    let recipient = plinth_sigv4::hex(&recipient_of(&agent.key));
    let text = format!(
        "{lines}settings    {}\nbackup key  {}\npublic key  {public_key}\nrecipient   {recipient}\n\n\
         Keep a copy of the backup key somewhere else, such as on paper in a safe. Without it no backup can be read.",
        file.display(),
        key_file.display(),
    );
    let answer = answers::BackupInit {
        repository: sections[0].name.clone(),
        location: sections[0].location(),
        created: are_new[0],
        settings: file.to_owned(),
        key_file,
        public_key,
        recipient,
        copy: sections.get(1).map(|section| section.name.clone()),
    };
    Ok(Report::of(answer, text))
}
