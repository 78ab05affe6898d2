//! `plinth backup init`: sets up a backup agent's key, its settings file and a repository.

use super::agent::{Agent, AgentArgs, read_key};
use super::answers;
use super::settings::{RepositorySection, S3Section, Settings, invalid};
use clap::Args;
use plinth_admin::report::Report;
use plinth_backup::repository::{PublicKey, Repository, RepositoryError, recipient_of};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_iam::kms::SecretKey;
use plinth_local::files;
use plinth_local::quantities::Unit;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// What `plinth backup init` is told.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// The repository is this folder.
    #[arg(long, required_unless_present = "url", conflicts_with = "url")]
    folder: Option<PathBuf>,
    /// The repository is in a bucket of this S3 endpoint: https, or http on loopback.
    #[arg(long, requires_all = ["bucket", "key"])]
    url: Option<String>,
    /// The bucket, which must exist.
    #[arg(long, conflicts_with = "folder")]
    bucket: Option<String>,
    /// What the names of the repository's files begin with.
    #[arg(long, conflicts_with = "folder")]
    prefix: Option<String>,
    /// The region that signatures name [default: us-east-1].
    #[arg(long, conflicts_with = "folder")]
    region: Option<String>,
    /// The CAs that may sign the endpoint's certificate, PEM.
    #[arg(long, conflicts_with = "folder", value_name = "FILE")]
    ca_certificate: Option<PathBuf>,
    /// Accept TLS 1.2 too, with ECDHE and AES-GCM.
    #[arg(long, conflicts_with = "folder", requires = "ca_certificate")]
    allow_tls12: bool,
    /// Name the bucket in the host, as in BUCKET.s3.example.com, instead of the path.
    #[arg(long, conflicts_with = "folder")]
    virtual_hosted: bool,
    /// The id of the access key.
    #[arg(long, conflicts_with = "folder", group = "key", requires = "secret_key_file", value_name = "ID")]
    access_key: Option<String>,
    /// A file with its secret.
    #[arg(long, conflicts_with = "folder", value_name = "FILE")]
    secret_key_file: Option<PathBuf>,
    /// Instead of these two: a file with a temporary key, as `aws configure export-credentials` prints it.
    #[arg(long, conflicts_with_all = ["folder", "secret_key_file"], group = "key", value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Nobody can delete a backup for this many days. The bucket must have object lock.
    #[arg(long, conflicts_with = "folder", value_name = "DAYS", value_parser = Unit::Days.within::<u32>(0..=u32::MAX.into()))]
    lock_days: Option<u32>,
    /// The size of new packs, from 1MiB to 256MiB [default: 16MiB]. A repository holds 4 million packs.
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
}

fn absolute(path: &Option<PathBuf>) -> Result<Option<PathBuf>, Error> {
    path.as_ref().map(|path| std::path::absolute(path).map_err(|error| file_error(path, error))).transpose()
}

fn toml_text(value: &impl serde::Serialize) -> Result<String, Error> {
    toml::to_string(value).map_err(|error| invalid(format!("the settings can't be written: {error}")))
}

impl InitArgs {
    fn section(&self, name: Option<&str>) -> Result<RepositorySection, Error> {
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
            folder: absolute(&self.folder)?,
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

pub(super) async fn run(named: &AgentArgs, args: &InitArgs, environment: &[(String, String)]) -> Result<Report, Error> {
    let (file, section) = (named.file(environment), args.section(named.repository.as_deref())?);
    let added = toml_text(&BTreeMap::from([("repository", [&section])]))?;
    let text = format!("{}\n{added}", args.text_before(&file)?);
    let settings = Settings::parse(&file, &text)?;
    let key_file = settings.key_file.clone();
    // Settings that have lost their key get no new one: their backups need the old one.
    let is_key_new = !files::exists(&file) && !files::exists(&key_file);
    let key = if is_key_new { SecretKey::draw() } else { read_key(&key_file)? };
    let mut agent = Agent { settings, section: section.clone(), key, skip_damaged: named.skip_damaged };
    let (target, options) = (section.target()?, agent.options(&section));
    let is_new = match Repository::open_with(target.clone(), &agent.key, options.clone()).await {
        Ok(_) => false,
        // Who brings a key and no source looks for backups, and has mistyped their place.
        Err(RepositoryError::NotFound(_)) if args.key_file.is_some() && args.source.is_none() => {
            let text = format!("there is no repository at {}; to make one, give --source too", section.location());
            return Err(Error::new(ErrorCode::NoBackup, text));
        }
        Err(RepositoryError::NotFound(_)) => true,
        Err(error) => return Err(agent.opening_error(&section, error)),
    };
    if let Some(folder) = file.parent() {
        files::make_folder(folder).map_err(|error| file_error(folder, error))?;
    }
    if is_key_new {
        // The key comes first: there must be no repository whose key nobody has.
        write_key(&key_file, &agent.key)?;
        agent.key = read_key(&key_file)?;
    }
    if is_new {
        let made = Repository::create_with(target, &agent.key, options).await;
        made.map_err(|error| agent.opening_error(&section, error))?;
    }
    files::write_secret(&file, text.as_bytes()).map_err(|error| file_error(&file, error))?;
    let (public_key, location) = (PublicKey::of(&agent.key).to_string(), section.location());
    let recipient = plinth_sigv4::hex(&recipient_of(&agent.key));
    let text = format!(
        "repository  {} at {location} ({})\nsettings    {}\nbackup key  {}\npublic key  {public_key}\nrecipient   {recipient}\n\n\
         Keep a copy of the backup key somewhere else, such as on paper in a safe. Without it no backup can be read.",
        section.name,
        if is_new { "new" } else { "it was there" },
        file.display(),
        key_file.display(),
    );
    let answer = answers::BackupInit {
        repository: section.name.clone(),
        location,
        created: is_new,
        settings: file.to_owned(),
        key_file,
        public_key,
        recipient,
    };
    Ok(Report::of(answer, text))
}
