//! One of the two buckets of a move: its file of settings, its requests, and their failures.

use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_remote::{Answer, HeaderMap, Method, Remote, RemoteError, Request, Settings};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) const SOURCE: &str = "the source";
pub(super) const TARGET: &str = "Plinth";
/// How often a request is tried. That takes a few seconds; after a longer outage the command is run again.
const TRIES_MAX: u32 = 6;
/// Codes that every other version would get too.
const CODES_OF_KEY: [&str; 4] = ["InvalidAccessKeyId", "SignatureDoesNotMatch", "RequestTimeTooSkewed", "ExpiredToken"];
const CODES_OF_BUCKET: [&str; 3] = ["NoSuchBucket", "InvalidBucketState", "StaleGeneration"];

/// The file of `--from` or `--to`. Its keys are those of a replication target, and its paths begin at its folder.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    url: String,
    ca_certificate: Option<PathBuf>,
    access_key: String,
    secret_file: PathBuf,
    region: Option<String>,
    #[serde(default)]
    allow_tls12: bool,
    #[serde(default)]
    virtual_hosted: bool,
}

/// Why a step has failed, and on which side.
#[derive(Debug)]
pub(super) struct Fault {
    pub side: &'static str,
    pub error: RemoteError,
}

impl Fault {
    /// Returns whether it ends the run, because it does not concern one version alone.
    pub fn is_fatal(&self) -> bool {
        let code = self.error.code().unwrap_or_default();
        let is_full = code.contains("Quota") || self.error.status() == Some(507);
        let is_down = matches!(self.error, RemoteError::Unreachable(_));
        is_down || is_full || CODES_OF_KEY.contains(&code) || CODES_OF_BUCKET.contains(&code)
    }

    /// Returns whether the store itself says that the key or the version does not exist. A proxy's 404 has no such code.
    pub fn is_absence(&self) -> bool {
        self.error.status() == Some(404) && matches!(self.error.code(), Some("NoSuchKey" | "NoSuchVersion"))
    }

    /// Returns whether the source has deleted or replaced the version since its listing.
    pub fn is_gone(&self) -> bool {
        self.side == SOURCE && (self.is_absence() || self.error.code() == Some("PreconditionFailed"))
    }

    /// Returns it in words.
    pub fn text(&self) -> String {
        format!("{}: {}", self.side, self.error)
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Error {
        let code = match fault.error.status() {
            _ if fault.error.is_transient() => ErrorCode::Unreachable,
            Some(401 | 403) => ErrorCode::Denied,
            Some(404) => ErrorCode::NotFound,
            Some(409) => ErrorCode::Conflict,
            _ => ErrorCode::Refused,
        };
        Error::new(code, fault.text())
    }
}

/// The bucket at one endpoint.
pub(super) struct Side {
    pub name: &'static str,
    pub url: String,
    pub remote: Remote,
    bucket: String,
}

impl Side {
    /// Reads a file of settings. Nothing is connected yet.
    pub fn open(name: &'static str, path: &Path, bucket: &str) -> Result<Side, Error> {
        let wrong = |text: &str| Error::new(ErrorCode::Configuration, format!("{}: {text}", path.display()));
        let text = files::read_text(path).map_err(|error| file_error(path, error))?;
        // The error's full text would quote the line, which may hold a secret.
        let file: File = toml::from_str(&text).map_err(|error| match error.span().filter(|span| span.end > 0) {
            Some(span) => {
                let line = text.bytes().take(span.start).filter(|byte| *byte == b'\n').count() + 1;
                wrong(&format!("line {line}: {}", error.message()))
            }
            None => wrong(error.message()),
        })?;
        if file.secret_file.file_name().is_none() {
            return Err(wrong("secret_file must name the file that holds the secret key"));
        }
        if file.ca_certificate.as_ref().is_some_and(|path| path.file_name().is_none()) {
            return Err(wrong("ca_certificate must name a file, or be left out"));
        }
        let secret_file = path.with_file_name(&file.secret_file);
        let secret = files::read_access_secret(&secret_file).map_err(|error| file_error(&secret_file, error))?;
        let mut settings = Settings::new(&file.url, &file.access_key, &secret);
        if let Some(ca) = file.ca_certificate.map(|ca| path.with_file_name(ca)) {
            settings.ca_pem = Some(files::read_text(&ca).map_err(|error| file_error(&ca, error))?);
        }
        settings.region = file.region.unwrap_or(settings.region);
        (settings.allow_tls12, settings.virtual_hosted) = (file.allow_tls12, file.virtual_hosted);
        settings.tries = TRIES_MAX;
        let remote = Remote::open(&settings, Arc::new(plinth_node::clock::wall_clock_ms));
        let remote = remote.map_err(|error| wrong(&error.to_string()))?;
        Ok(Side { name, url: file.url, remote, bucket: bucket.into() })
    }

    /// Begins a request for a key; with an empty one, for the bucket.
    pub fn request(&self, method: Method, key: &str) -> Request {
        Request::new(method, &self.bucket, key)
    }

    /// Sends a request, again after a transient error, and reads its answer.
    pub async fn call(&self, request: Request) -> Result<Answer, Fault> {
        self.remote.call(request).await.map_err(|error| self.fault(error))
    }

    /// Returns the headers of a version, or of a key's current version. A refusal has S3's code if the store gives any.
    pub async fn head(&self, key: &str, version_id: Option<&str>) -> Result<HeaderMap, Fault> {
        let request = |method| match version_id {
            Some(id) => self.request(method, key).query("versionId", id),
            None => self.request(method, key),
        };
        match self.call(request(Method::HEAD)).await {
            Err(fault) if fault.error.code() == Some("") && !fault.error.is_transient() => {
                // The code is in the body, which only a GET has. If the GET succeeds, its body is not read.
                let response = self.remote.send(request(Method::GET)).await;
                response.map(|response| response.headers).map_err(|error| self.fault(error))
            }
            answer => answer.map(|answer| answer.headers),
        }
    }

    /// Attributes an error to this side.
    pub fn fault(&self, error: RemoteError) -> Fault {
        Fault { side: self.name, error }
    }

    /// Returns the fault of an answer that can't be used.
    pub fn malformed(&self, text: &str) -> Fault {
        self.fault(RemoteError::Malformed(text.into()))
    }
}
