//! Reads a warehouse over S3 with a tenant's key. An operator's certificate reads no objects.

use crate::answers::Table;
use crate::commands::connect::{first_gateway, own_ca};
use crate::commands::invocation::Invocation;
use crate::operate::Session;
use bytes::Bytes;
use plinth_console::settings::origin_of;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_remote::{Method, Remote, RemoteError, Request, Settings};
use plinth_tables::{Entry, INDEX_BYTES_MAX, INDEX_KEY, Index, Kind, METADATA_BYTES_MAX, Metadata};
use plinth_tables::{POINTER_BYTES_MAX, Pointer};
use std::path::PathBuf;
use std::sync::Arc;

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

/// A bucket, and a client with a key for it.
pub(super) struct Warehouse {
    pub bucket: String,
    pub endpoint: String,
    remote: Remote,
}

fn invalid(error: plinth_tables::Error) -> Error {
    Error::new(ErrorCode::Invalid, error.to_string())
}

impl Warehouse {
    /// Takes the key from the variables that S3 clients use.
    pub async fn open(
        bucket: &str,
        options: &S3Options,
        invocation: &Invocation,
        session: &Session,
    ) -> Result<Self, Error> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let Some((id, secret)) = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY")) else {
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
        Ok(Warehouse { bucket: bucket.into(), endpoint, remote })
    }

    fn failure(&self, key: &str, error: &RemoteError) -> Error {
        let code = match error.status() {
            Some(403) => ErrorCode::Denied,
            Some(404) => ErrorCode::NotFound,
            Some(400..500) => ErrorCode::Refused,
            _ if matches!(error, RemoteError::Malformed(_)) => ErrorCode::Invalid,
            _ => ErrorCode::Unreachable,
        };
        Error::new(code, format!("s3://{}/{key}: {error}", self.bucket))
    }

    async fn get(&self, key: &str, bytes_max: usize) -> Result<Bytes, RemoteError> {
        let request = Request::new(Method::GET, &self.bucket, key).answer_bytes_max(bytes_max);
        Ok(self.remote.call(request).await?.body)
    }

    /// Puts an empty index, unless there is one. Returns whether it has.
    pub async fn enable(&self) -> Result<bool, Error> {
        let request = Request::new(Method::PUT, &self.bucket, INDEX_KEY).header("if-none-match", "*");
        // A bucket with a default retention demands the checksum.
        match self.remote.call(request.body_with_checksum("{}")).await {
            Ok(_) => Ok(true),
            Err(error) if error.status() == Some(412) => self.entries().await.map(|_| false),
            Err(error) => Err(self.failure(INDEX_KEY, &error)),
        }
    }

    /// Returns all tables and views, by their whole names.
    pub async fn entries(&self) -> Result<Vec<(String, Entry)>, Error> {
        let bucket = &self.bucket;
        let document = self.get(INDEX_KEY, INDEX_BYTES_MAX).await.map_err(|error| match error.code() {
            Some("NoSuchKey") => {
                Error::new(ErrorCode::NotFound, format!("{bucket} is no warehouse: `plinth table enable` makes it one"))
            }
            _ => self.failure(INDEX_KEY, &error),
        })?;
        let index = Index::parse(bucket, &document).map_err(invalid)?;
        let mut all = Vec::new();
        for namespace in index.namespaces() {
            let entries = index.entries(namespace).map_err(invalid)?;
            all.extend(entries.iter().map(|(name, entry)| (format!("{namespace}.{name}"), entry.clone())));
        }
        Ok(all)
    }

    /// Finds a table or a view by its whole name.
    pub async fn find(&self, name: &str) -> Result<Entry, Error> {
        let mut found = self.entries().await?.into_iter().filter(|(known, _)| known == name);
        match (found.next(), found.next()) {
            (Some((_, entry)), None) => Ok(entry),
            (Some(_), Some(_)) => Err(Error::new(ErrorCode::Conflict, format!("several names are spelled {name}"))),
            (None, _) => Err(Error::new(ErrorCode::NotFound, format!("{} has no table {name}", self.bucket))),
        }
    }

    /// Reads the current metadata, with the URL of its file.
    async fn metadata(&self, entry: &Entry) -> Result<(String, Metadata), Error> {
        let key = entry.location.pointer_key();
        let pointer = self.get(&key, POINTER_BYTES_MAX).await.map_err(|error| self.failure(&key, &error))?;
        let key = entry.location.file_key(&Pointer::parse(&pointer).map_err(invalid)?);
        let document = self.get(&key, METADATA_BYTES_MAX).await.map_err(|error| self.failure(&key, &error))?;
        Ok((format!("s3://{}/{key}", self.bucket), Metadata::parse(entry.kind, &document).map_err(invalid)?))
    }

    /// Describes a table or a view, also one whose metadata is damaged.
    ///
    /// # Errors
    /// Only if the endpoint does not answer.
    pub async fn describe(&self, name: String, entry: Entry) -> Result<Table, Error> {
        let (read, problem) = match self.metadata(&entry).await {
            Ok(read) => (Some(read), None),
            Err(error) if error.code == ErrorCode::Unreachable => return Err(error),
            Err(error) => (None, Some(error.text)),
        };
        let (url, metadata) = read.unzip();
        let total = |name: &str| metadata.as_ref()?.total(name);
        Ok(Table {
            name,
            view: entry.kind == Kind::View,
            location: entry.location.url(&self.bucket),
            format: metadata.as_ref().map(Metadata::format),
            rows: total("total-records"),
            bytes: total("total-files-size"),
            files: total("total-data-files"),
            snapshots: metadata.as_ref().filter(|_| entry.kind == Kind::Table).map(Metadata::snapshots),
            uuid: entry.uuid,
            metadata: url,
            problem,
        })
    }
}
