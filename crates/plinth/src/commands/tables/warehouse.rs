//! Reaches a warehouse over S3 with a tenant's key. An operator's certificate reads no objects.

use crate::commands::connect::{first_gateway, own_ca};
use crate::commands::invocation::Invocation;
use crate::operate::Session;
use bytes::Bytes;
use plinth_console::settings::origin_of;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_remote::xml::Element;
use plinth_remote::{Answer, Method, Remote, RemoteError, Request, Settings, encode};
use plinth_tables::{Entry, INDEX_BYTES_MAX, INDEX_KEY, Index, METADATA_BYTES_MAX, Name};
use serde_json::{Value, json};
use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::time::Instant;

/// Time between two lines of progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// How often a request is tried: a person waits for it.
const TRIES: u32 = 4;

/// How a command reaches S3.
#[derive(Debug, clap::Args)]
pub struct S3Options {
    /// The S3 endpoint [default: that of the first gateway].
    #[arg(long, value_name = "URL", value_parser = origin_of)]
    endpoint: Option<String>,
    /// The file of the endpoint's CA [default: s3-ca.crt beside the profile, if it is there].
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
}

/// An object, or one version of it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Stored {
    pub bytes: u64,
    /// S3 rounds it down to a whole second.
    pub modified_ms: u64,
    /// Absent for the current object.
    pub version: Option<String>,
}

/// A bucket, and a client with a key for it.
pub(super) struct Warehouse {
    pub bucket: String,
    pub endpoint: String,
    pub remote: Remote,
    last_progress: Cell<Instant>,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn key() -> Option<(String, String)> {
    variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"))
}

impl Warehouse {
    /// Takes the key from the variables that S3 clients use.
    pub async fn open(
        bucket: &str,
        options: &S3Options,
        invocation: &Invocation,
        session: &Session,
    ) -> Result<Self, Error> {
        let Some((id, secret)) = key() else {
            let text = format!(
                "tables are objects, so this needs a key of the account that owns {bucket}: set AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY"
            );
            return Err(Error::new(ErrorCode::CommandLine, text));
        };
        let (first, region) = first_gateway(invocation, session).await?;
        let endpoint = options.endpoint.clone().unwrap_or(first);
        let ca = options.ca.clone().or_else(|| own_ca(invocation)).filter(|_| endpoint.starts_with("https:"));
        let read = |file: PathBuf| plinth_local::files::read_text(&file).map_err(|error| file_error(&file, error));
        let ca_pem = ca.map(read).transpose()?;
        let mut settings = Settings { ca_pem, region, tries: TRIES, ..Settings::new(&endpoint, &id, &secret) };
        settings.credentials.session_token = variable("AWS_SESSION_TOKEN").map(Into::into);
        let remote = Remote::open(&settings, Arc::new(plinth_node::clock::wall_clock_ms)).map_err(|_| {
            let text = format!("{endpoint} can't be used: give an https --endpoint with its --ca, or http on loopback");
            Error::new(ErrorCode::CommandLine, text)
        })?;
        Ok(Warehouse { bucket: bucket.into(), endpoint, remote, last_progress: Cell::new(Instant::now()) })
    }

    /// Returns whether the variables that S3 clients use have a key.
    pub fn has_key() -> bool {
        key().is_some()
    }

    /// Prints a line on stderr, unless the last one is recent.
    pub fn progress(&self, line: impl FnOnce() -> String) {
        if self.last_progress.get().elapsed() >= PROGRESS_EVERY {
            eprintln!("{}", line());
            self.last_progress.set(Instant::now());
        }
    }

    /// Returns the error of a request for a key.
    pub fn failure(&self, key: &str, error: &RemoteError) -> Error {
        let code = match error.status() {
            Some(401 | 403) => ErrorCode::Denied,
            Some(404) => ErrorCode::NotFound,
            Some(400..500) => ErrorCode::Refused,
            _ if matches!(error, RemoteError::Malformed(_)) => ErrorCode::Invalid,
            _ => ErrorCode::Unreachable,
        };
        let text = format!("s3://{}/{}: {error}", self.bucket, key.replace(char::is_control, "\u{fffd}"));
        Error::new(code, text.trim_end_matches('.'))
    }

    /// Sends a request about a key.
    pub async fn call(&self, key: &str, request: Request) -> Result<Answer, Error> {
        self.remote.call(request).await.map_err(|error| self.failure(key, &error))
    }

    /// Reads the current object of a key, or the one that a listing has shown.
    pub async fn read(&self, key: &str, stored: Option<&Stored>, bytes_max: usize) -> Result<Bytes, Error> {
        if stored.is_some_and(|stored| stored.bytes > bytes_max as u64) {
            return Err(Error::new(ErrorCode::Invalid, format!("{key:?} has more than {bytes_max} bytes")));
        }
        let mut request = Request::new(Method::GET, &self.bucket, key).answer_bytes_max(bytes_max);
        if let Some(version) = stored.and_then(|stored| stored.version.as_ref()) {
            request = request.query("versionId", version);
        }
        Ok(self.call(key, request).await?.body)
    }

    /// Deletes an object. A bucket with versioning keeps its versions.
    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        self.call(key, Request::new(Method::DELETE, &self.bucket, key)).await.map(drop)
    }

    /// Returns a warning for each lifecycle rule that expires current objects where the tables are.
    pub async fn lifecycle_warnings(&self, index: &Index) -> Vec<String> {
        let request = Request::new(Method::GET, &self.bucket, "").query("lifecycle", "");
        let document = match self.remote.call(request).await.and_then(|it| it.document("LifecycleConfiguration")) {
            Ok(document) => document,
            Err(error) if error.code() == Some("NoSuchLifecycleConfiguration") => return Vec::new(),
            Err(error) => {
                return vec![format!("The lifecycle rules are not checked: {}.", self.failure("", &error).text)];
            }
        };
        let warning = |rule: &Element| {
            let expiration = rule.all("Expiration").next().filter(|_| rule.text_of("Status") == Some("Enabled"))?;
            expiration.text_of("Days").or(expiration.text_of("Date"))?;
            // A rule has its conditions in itself, in its filter, or in the filter's `And`.
            let filter = rule.all("Filter").next().unwrap_or(rule);
            let filter = filter.all("And").next().unwrap_or(filter);
            let reaches =
                filter.all("Tag").next().is_none() && index.is_reached_by(filter.text_of("Prefix").unwrap_or(""));
            let id = rule.text_of("ID").filter(|_| reaches)?;
            Some(format!(
                "WARNING: the lifecycle rule {id:?} expires current objects where the tables are, whether or not a table uses them. \
                 Give it another prefix, or let it expire only noncurrent versions."
            ))
        };
        document.all("Rule").filter_map(warning).collect()
    }

    /// Returns the present second by the endpoint's clock. This machine's clock may be wrong, and the age of files must not be.
    pub async fn second(&self) -> Result<Second, Error> {
        let answer = self.call(INDEX_KEY, Request::new(Method::HEAD, &self.bucket, INDEX_KEY)).await?;
        let date = answer.header("date").and_then(|text| OffsetDateTime::parse(text, &Rfc2822).ok());
        let seconds = date.and_then(|date| date.unix_timestamp().try_into().ok());
        seconds.map(Second).ok_or_else(|| Error::new(ErrorCode::UnexpectedAnswer, "the endpoint's answer has no date"))
    }

    /// Makes a commit of one update through the catalog. It must be one that can be repeated.
    pub async fn commit(&self, name: &Name, entry: &Entry, update: Value) -> Result<(), Error> {
        let (id, secret) = key().expect("the warehouse was opened with it");
        let form = format!("grant_type=client_credentials&client_id={}&client_secret={}", encode(&id), encode(&secret));
        let sign_in =
            Request::to_catalog(&["oauth", "tokens"]).header("content-type", "application/x-www-form-urlencoded");
        let key = entry.location.pointer_key();
        let answer: Value =
            serde_json::from_slice(&self.call(&key, sign_in.body(form)).await?.body).unwrap_or_default();
        let namespace = name.namespace.levels().join("\u{1f}");
        let commit =
            json!({ "requirements": [{ "type": "assert-table-uuid", "uuid": entry.uuid }], "updates": [update] });
        let request = Request::to_catalog(&[&self.bucket, "namespaces", &namespace, "tables", &name.name])
            .header("authorization", format!("Bearer {}", answer["access_token"].as_str().unwrap_or_default()))
            .header("content-type", "application/json")
            .answer_bytes_max(2 * METADATA_BYTES_MAX);
        self.call(&key, request.body(commit.to_string())).await.map(drop)
    }

    /// Reads the index.
    pub async fn index(&self) -> Result<Index, Error> {
        self.index_in(None).await
    }

    /// Reads the current index, or a version of it.
    pub async fn index_in(&self, stored: Option<&Stored>) -> Result<Index, Error> {
        let bucket = &self.bucket;
        let document = self.read(INDEX_KEY, stored, INDEX_BYTES_MAX).await.map_err(|error| match error.code {
            ErrorCode::NotFound if error.text.contains("NoSuchKey") => Error::new(
                ErrorCode::NotFound,
                format!("{bucket} is not a warehouse: `plinth table enable` makes it one"),
            ),
            _ => error,
        })?;
        Index::parse(bucket, &document).map_err(|error| Error::new(ErrorCode::Invalid, error.to_string()))
    }

    /// Finds a table or a view by its whole name.
    pub fn find(&self, index: &Index, name: &str) -> Result<(Name, Entry), Error> {
        let mut found = index.named().filter(|(known, _)| known.to_string() == name);
        match (found.next(), found.next()) {
            (Some((name, entry)), None) => Ok((name, entry.clone())),
            (Some(_), Some(_)) => Err(Error::new(ErrorCode::Conflict, format!("several names are spelled {name}"))),
            (None, _) => Err(Error::new(ErrorCode::NotFound, format!("{} has no table {name}", self.bucket))),
        }
    }

    /// Returns the table or the view with a name, or without one all of them.
    pub fn choose(&self, index: &Index, name: Option<&str>) -> Result<Vec<(Name, Entry)>, Error> {
        match name {
            Some(name) => Ok(vec![self.find(index, name)?]),
            None => Ok(index.named().map(|(name, entry)| (name, entry.clone())).collect()),
        }
    }

    /// Warns of a table that was renamed or placed outside the folder of its namespace.
    pub fn namespace_warning(&self, index: &Index, name: &Name, entry: &Entry) -> Option<String> {
        let folder = index.folder(&name.namespace).ok().filter(|_| index.is_outside_its_namespace(name, entry))?;
        Some(format!("it lies in {}, so policies for {folder}* do not cover it", entry.location.url(&self.bucket)))
    }
}

/// A second since 1970.
#[derive(Clone, Copy)]
pub(super) struct Second(u64);

impl Second {
    /// Returns its last millisecond.
    pub fn last_ms(self) -> i64 {
        (self.0 * 1000 + 999) as i64
    }

    /// Returns whether all of it is more than `span` after all of the second in which a file was written.
    pub fn is_after(self, modified_ms: u64, span: Duration) -> bool {
        (modified_ms / 1000).saturating_add(span.as_secs()) < self.0
    }
}
