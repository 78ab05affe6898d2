//! The settings of a backup agent: one TOML file. Relative paths start at its folder. Secrets are in separate files.

use plinth_backup::repository::{Bucket, Folder, PACK_BYTES_MAX, Target};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_node::clock;
use plinth_node::config::parse_strictly;
use plinth_node::config::residency::{LocationSection, check_egress};
use plinth_node::config::temporary_keys;
use plinth_protocol::backup::archive::Location;
use plinth_remote::Remote;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The longest lock, in days. Nobody can shorten one, so a slip of the finger must not make it a century.
const LOCK_DAYS_MAX: u32 = 3660;
/// The longest period of a routine.
const PERIOD_SECONDS_MAX: u64 = 366 * 24 * 3600;
/// The smallest value of `pack_bytes`.
const PACK_BYTES_MIN: usize = 1 << 20;

/// The settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The backup key: 64 hexadecimal digits.
    pub key_file: PathBuf,
    /// The profile that `plinth backup grant` has written at the source.
    pub source: Option<PathBuf>,
    /// A folder for what this machine remembers of its repositories.
    pub state: PathBuf,
    /// The places where repositories may be, each with all places within it. Without the setting they may be anywhere.
    pub allowed_places: Option<Vec<String>>,
    /// What `plinth backup schedule` does beside backups and drills. Without it, nothing is copied, pruned or verified.
    pub routine: Option<RoutineSection>,
    /// The first one is used unless another is named.
    #[serde(default, rename = "repository", skip_serializing_if = "Vec::is_empty")]
    pub repositories: Vec<RepositorySection>,
}

/// The routine of a schedule. Without a rule that keeps backups, nothing is pruned.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoutineSection {
    /// Keeps the backups that are younger than this, such as `7d`.
    #[serde(default, deserialize_with = "plinth_local::quantities::seconds")]
    pub keep_within: Option<u64>,
    /// Keeps a backup for each of this many days.
    pub keep_daily: Option<usize>,
    /// Keeps a backup for each of this many weeks.
    pub keep_weekly: Option<usize>,
    /// Keeps a backup for each of this many months.
    pub keep_monthly: Option<usize>,
    /// The names of the repositories that get copies.
    #[serde(default)]
    pub copy_to: Vec<String>,
    /// How often backups are copied and pruned, instead of `1d`. Give all agents of a cluster the same value.
    #[serde(default, deserialize_with = "plinth_local::quantities::seconds")]
    pub every: Option<u64>,
    /// How often each of these repositories is read in full, instead of `7d`.
    #[serde(default, deserialize_with = "plinth_local::quantities::seconds")]
    pub verify_every: Option<u64>,
}

impl RoutineSection {
    fn check(&self, repositories: &[RepositorySection]) -> Result<(), String> {
        let counts = [self.keep_daily, self.keep_weekly, self.keep_monthly];
        if self.keep_within == Some(0) || counts.contains(&Some(0)) {
            return Err("a rule that keeps nothing would drop all but the newest backup: leave it out".into());
        }
        if [self.every, self.verify_every].iter().flatten().any(|seconds| !(1..=PERIOD_SECONDS_MAX).contains(seconds)) {
            return Err("every and verify_every must be 1s to 366d".into());
        }
        match self.copy_to.iter().find(|name| repositories.iter().all(|section| section.name != **name)) {
            Some(name) => Err(format!("copy_to names {name:?}, and there is no such repository")),
            None => Ok(()),
        }
    }
}

/// A repository: a folder, or a bucket.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RepositorySection {
    /// What commands call it.
    pub name: String,
    /// What it is stored on, in the operator's words. The catalogue counts the different ones.
    pub medium: String,
    /// Where it is, as residency rules name places.
    pub place: Option<String>,
    /// The repository would survive the loss of the cluster's building.
    #[serde(default)]
    pub offsite: bool,
    /// For how many days object lock protects each backup. The bucket must have object lock.
    #[serde(default, deserialize_with = "plinth_local::quantities::days")]
    pub lock_days: Option<u32>,
    /// The size of new volumes, from 1MiB to 256MiB, instead of 16MiB. Larger volumes let it hold more, and need more memory.
    #[serde(default, deserialize_with = "plinth_local::quantities::bytes")]
    pub pack_bytes: Option<usize>,
    /// Its folder.
    pub folder: Option<PathBuf>,
    /// Its bucket.
    pub s3: Option<S3Section>,
}

/// A bucket of another Plinth cluster or of any S3 endpoint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct S3Section {
    /// The endpoint: `https`, or `http` on loopback.
    pub url: String,
    /// The bucket, which must exist.
    pub bucket: String,
    /// What the names of all files begin with.
    pub prefix: Option<String>,
    /// The region that signatures name, instead of `us-east-1`.
    pub region: Option<String>,
    /// The certificates of the CAs that may sign the endpoint's, PEM. Required for `https`.
    pub ca_certificate: Option<PathBuf>,
    /// Whether TLS 1.2 will do, with ECDHE and AES-GCM.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_tls12: bool,
    /// Whether the host names the bucket, as in `bucket.s3.example.com`, instead of the path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub virtual_hosted: bool,
    /// The id of the access key.
    pub access_key: Option<String>,
    /// Its secret, as one line.
    pub secret_key_file: Option<PathBuf>,
    /// Instead of these two: a file with a temporary key as AWS's JSON. A new key in it takes effect within a second.
    pub credentials_file: Option<PathBuf>,
}

/// Returns the error for settings that can't be used.
pub fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::Configuration, text)
}

/// Reads the value of an option `--pack-bytes`.
pub fn pack_bytes(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(plinth_local::quantities::size(text)?).ok();
    let allowed = bytes.filter(|bytes| (PACK_BYTES_MIN..=PACK_BYTES_MAX).contains(bytes));
    allowed.ok_or_else(|| "expected a size from 1MiB to 256MiB".into())
}

impl Settings {
    /// Reads the text of a settings file, and makes its paths start at that file's folder.
    pub fn parse(file: &Path, text: &str) -> Result<Settings, Error> {
        let mut settings: Settings = parse_strictly(file, text).map_err(|error| invalid(error.to_string()))?;
        let base = file.parent().unwrap_or(Path::new(""));
        let mut paths = vec![&mut settings.key_file, &mut settings.state];
        paths.extend(&mut settings.source);
        for RepositorySection { folder, s3, .. } in &mut settings.repositories {
            paths.extend(folder);
            if let Some(S3Section { ca_certificate, secret_key_file, credentials_file, .. }) = s3 {
                paths.extend([ca_certificate, secret_key_file, credentials_file].into_iter().flatten());
            }
        }
        paths.into_iter().for_each(|path| *path = base.join(&*path));
        let rule = LocationSection { allowed_places: settings.allowed_places.clone(), ..LocationSection::default() };
        for (at, section) in settings.repositories.iter().enumerate() {
            let refuse = |text| invalid(format!("{}: the repository {}: {text}", file.display(), section.name));
            section
                .check(&settings.repositories[..at])
                .and_then(|()| rule.judge(section.place.as_deref()))
                .map_err(refuse)?;
        }
        if let Some(routine) = &settings.routine {
            routine
                .check(&settings.repositories)
                .map_err(|text| invalid(format!("{}: routine: {text}", file.display())))?;
        }
        Ok(settings)
    }

    /// Returns a repository by its name, or the first one.
    pub fn repository(&self, name: Option<&str>) -> Result<&RepositorySection, Error> {
        let found = self.repositories.iter().find(|section| name.is_none_or(|name| section.name == name));
        found.ok_or_else(|| {
            let names: Vec<&str> = self.repositories.iter().map(|section| section.name.as_str()).collect();
            invalid(format!(
                "the settings have no repository {}; they have [{}]",
                name.unwrap_or("at all"),
                names.join(", ")
            ))
        })
    }
}

impl RepositorySection {
    /// Refuses the repository if data of a cluster at `source` may not go to its place.
    pub fn check_place(&self, source: Option<&Location>) -> Result<(), Error> {
        let target = format!("the repository {}", self.name);
        source.map_or(Ok(()), |source| check_egress(source, &target, self.place.as_deref()))
    }

    fn check(&self, others: &[RepositorySection]) -> Result<(), String> {
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
        let rules = [
            (
                !self.name.is_empty() && self.name.chars().all(is_plain),
                "a name has letters, digits, dashes and underlines",
            ),
            (others.iter().all(|other| other.name != self.name), "another one has this name"),
            (self.folder.is_some() != self.s3.is_some(), "it must have either folder or s3"),
            (others.iter().all(|other| other.location() != self.location()), "another one is at the same location"),
            (!self.medium.is_empty(), "medium is empty"),
            (self.lock_days.is_none() || self.s3.is_some(), "a folder has no object lock"),
            (self.lock_days.is_none_or(|days| (1..=LOCK_DAYS_MAX).contains(&days)), "lock_days must be 1 to 3660"),
            (
                self.pack_bytes.is_none_or(|bytes| (PACK_BYTES_MIN..=PACK_BYTES_MAX).contains(&bytes)),
                "pack_bytes must be 1MiB to 256MiB",
            ),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, text)| Err(text.into()))
    }

    /// Returns its folder or its URL.
    pub fn location(&self) -> String {
        match (&self.folder, &self.s3) {
            (_, Some(S3Section { url, bucket, prefix, .. })) => {
                let whole = format!("{}/{bucket}/{}", url.trim_end_matches('/'), prefix.as_deref().unwrap_or_default());
                whole.trim_end_matches('/').into()
            }
            (folder, None) => folder.iter().flatten().collect::<PathBuf>().display().to_string(),
        }
    }

    /// Reads its secrets, and returns where its files lie.
    pub fn target(&self) -> Result<Arc<dyn Target>, Error> {
        let Some(s3) = &self.s3 else { return Ok(Arc::new(Folder::new(self.folder.clone().unwrap_or_default()))) };
        let mut settings = match (&s3.access_key, &s3.secret_key_file, &s3.credentials_file) {
            (Some(id), Some(file), None) => {
                let secret = files::read_access_secret(file).map_err(|error| secret_error(file, error))?;
                plinth_remote::Settings::new(&s3.url, id, &secret)
            }
            (None, None, Some(file)) => {
                temporary_keys::settings(&s3.url, file).map_err(|error| secret_error(file, error))?
            }
            _ => {
                let text = "it must have either access_key and secret_key_file, or credentials_file";
                return Err(invalid(format!("the repository {}: {text}", self.name)));
            }
        };
        (settings.allow_tls12, settings.virtual_hosted) = (s3.allow_tls12, s3.virtual_hosted);
        if let Some(file) = &s3.ca_certificate {
            settings.ca_pem = Some(files::read_text(file).map_err(|error| file_error(file, error))?);
        }
        settings.region = s3.region.clone().unwrap_or(settings.region);
        let remote = Remote::open(&settings, Arc::new(clock::wall_clock_ms));
        let remote = remote.map_err(|error| invalid(format!("the repository {}: {error}", self.name)))?;
        Ok(Arc::new(Bucket::new(remote, &s3.bucket, s3.prefix.as_deref().unwrap_or_default())))
    }
}

/// Returns the error for a file with a secret.
pub fn secret_error(file: &Path, error: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Secrets, format!("{}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "key_file = 'backup.key'\nstate = 'state'\n[[repository]]\nname = 'a'\nmedium = 'disk'\n";

    #[test]
    fn paths_start_at_the_folder_of_the_settings() {
        let settings = Settings::parse(Path::new("/etc/b/backup.toml"), &format!("{HEAD}folder = 'x/'")).unwrap();
        assert_eq!(settings.key_file, Path::new("/etc/b/backup.key"));
        assert_eq!(settings.repository(None).unwrap().location(), "/etc/b/x");
        assert!(settings.repository(Some("b")).is_err());
    }

    #[test]
    fn a_repository_outside_the_allowed_places_is_refused() {
        for (place, is_allowed) in [("place = 'VN/hcm'", true), ("place = 'SG'", false), ("", false)] {
            let text = format!("allowed_places = ['VN']\n{HEAD}folder = 'x'\n{place}");
            assert_eq!(Settings::parse(Path::new("backup.toml"), &text).is_ok(), is_allowed, "{place}");
        }
    }

    #[test]
    fn unknown_keys_and_impossible_repositories_are_refused() {
        let second = "folder = 'x'\n[[repository]]\nmedium = 'tape'\n";
        for (rest, reason) in [
            ("folder = 'x'\nsecret_key = 'canary'".to_owned(), "backup.toml:7: unknown key `secret_key`"),
            ("folder = 'x'\n[routine]\nkeep_daily = 0".into(), "keeps nothing"),
            ("folder = 'x'\n[routine]\nevery = '0s'".into(), "1s to 366d"),
            ("folder = 'x'\n[routine]\ncopy_to = ['tape']".into(), "no such repository"),
            (String::new(), "either folder or s3"),
            ("folder = 'x'\nlock_days = 3".into(), "no object lock"),
            ("folder = 'x'\npack_bytes = '257MiB'".into(), "pack_bytes must be 1MiB to 256MiB"),
            ("folder = 'x'\npack_bytes = 64".into(), "pack_bytes must be 1MiB to 256MiB"),
            (format!("{second}name = 'a'\nfolder = 'y'"), "this name"),
            (format!("{second}name = 'b'\nfolder = 'x/'"), "same location"),
            (format!("{second}name = '../b'\nfolder = 'y'"), "letters"),
        ] {
            let text = Settings::parse(Path::new("backup.toml"), &format!("{HEAD}{rest}")).unwrap_err().text;
            assert!(text.contains(reason) && !text.contains("canary"), "{text}");
        }
    }
}
