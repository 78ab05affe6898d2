//! The live probes of the compliance report: five misdeeds at the S3 address, each of which must be refused.
//!
//! A refusal counts only if the same request is granted to the canary's owner, so that a wrong address passes nothing.

use super::observation::{Observation, Observations};
use super::requests::ProbeTarget;
use crate::operator::Operator;
use http::{Method, Uri};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::{files, quantities};
use plinth_remote::connection::{self, AnyError};
use plinth_remote::{Remote, Request, Settings, encode};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

/// The names of the probes.
pub const NAMES: [&str; 5] = ["old-tls", "anonymous", "signature", "tenant", "lock"];
/// How long one probe may take.
const PROBE_TIME_MAX: Duration = Duration::from_secs(10);
/// The canary's lock must last at least this much longer before its deletion is tried, in milliseconds.
const LOCK_LEFT_MS_MIN: u64 = 3_600_000;
/// Words of the message with which a lock refuses a deletion.
const LOCK_REFUSAL: &str = "protected by object lock";
/// The types of TLS records.
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;

/// Returns a ClientHello that offers TLS 1.1 at most, with the usual suites of its time.
fn old_hello() -> Vec<u8> {
    let suites = [0, 8, 0xc0, 0x09, 0xc0, 0x13, 0x00, 0x2f, 0x00, 0x35];
    // The curve P-256, and uncompressed points.
    let extensions = [0, 14, 0, 10, 0, 4, 0, 2, 0, 23, 0, 11, 0, 2, 1, 0];
    let hello = [&[3, 2][..], &[7; 32], &[0], &suites, &[1, 0], &extensions].concat();
    [&[HANDSHAKE, 3, 1, 0, hello.len() as u8 + 4, 1, 0, 0, hello.len() as u8][..], &hello].concat()
}

async fn old_tls(uri: &Uri) -> Result<Observation, AnyError> {
    if uri.scheme_str() != Some("https") {
        return Ok((Some(false), "the S3 address has no TLS".into()));
    }
    let (host, port) = connection::address(uri, true)?;
    let mut server = connection::connect(host, port, None).await?;
    server.write_all(&old_hello()).await?;
    Ok(match server.read_u8().await? {
        ALERT => (Some(true), "TLS 1.1 was refused".into()),
        HANDSHAKE => (Some(false), "TLS 1.1 was accepted".into()),
        _ => (None, "the answer to TLS 1.1 was not understood".into()),
    })
}

/// Judges the status of a misdeed's answer.
fn refused(what: &str, status: Result<u16, String>) -> Observation {
    match status {
        Ok(status) => {
            (matches!(status, 403 | 200..300).then_some(status == 403), format!("{what} got status {status}"))
        }
        Err(why) => (None, format!("{what}: {why}")),
    }
}

struct Prober<'a> {
    url: &'a str,
    authority: Option<String>,
    now_ms: u64,
    canary: (&'a str, &'a str),
    /// The ids of the accounts' root keys.
    root_keys: Vec<String>,
}

impl Prober<'_> {
    fn remote(&self, file: &Path, spoils_secret: bool) -> Result<Remote, Error> {
        let line = files::read_secret_line(file).map_err(|error| file_error(file, error))?;
        let wrong = |text: String| Error::new(ErrorCode::CommandLine, text);
        let (id, secret) =
            line.split_once(':').ok_or_else(|| wrong(format!("{}: expected ACCESS_KEY:SECRET", file.display())))?;
        let settings = Settings::new(self.url, id, if spoils_secret { "a-wrong-secret" } else { secret });
        let (settings, now_ms, began) = (
            Settings { ca_pem: self.authority.clone(), stall: PROBE_TIME_MAX, ..settings },
            self.now_ms,
            Instant::now(),
        );
        Remote::open(&settings, Arc::new(move || now_ms + began.elapsed().as_millis() as u64))
            .map_err(|error| wrong(error.to_string()))
    }

    fn is_root_key(&self, file: Option<&Path>) -> bool {
        let line = file.and_then(|file| files::read_secret_line(file).ok());
        line.is_some_and(|line| self.root_keys.iter().any(|id| line.starts_with(&format!("{id}:"))))
    }

    fn request(&self, method: Method) -> Request {
        Request::new(method, self.canary.0, self.canary.1)
    }

    async fn status(remote: &Remote, request: Request) -> Result<u16, String> {
        match remote.call_once(request).await {
            Ok(answer) => Ok(answer.status.as_u16()),
            Err(error) => error.status().ok_or_else(|| error.to_string()),
        }
    }

    /// Tries to delete a locked version. A refusal says something about locks only if the lock is its reason.
    async fn try_deletion(owner: &Remote, request: Request) -> Observation {
        let status = match owner.call_once(request).await {
            Ok(answer) => Ok(answer.status.as_u16()),
            Err(error) if error.status() == Some(403) && !error.to_string().contains(LOCK_REFUSAL) => {
                Err(format!("--owner-key may not delete versions: {error}"))
            }
            Err(error) => error.status().ok_or_else(|| error.to_string()),
        };
        refused("the deletion of a locked version", status)
    }

    async fn anonymous(&self, uri: &Uri) -> Result<u16, AnyError> {
        let tls = self.authority.as_deref().map(|pem| connection::connector(pem, false)).transpose()?;
        let (host, port) = connection::address(uri, tls.is_some())?;
        let mut server = connection::connect(host, port, tls.as_ref()).await?;
        let (bucket, key, name) = (encode(self.canary.0), encode(self.canary.1), uri.authority().ok_or("no host")?);
        server
            .write_all(format!("GET /{bucket}/{key} HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n").as_bytes())
            .await?;
        let mut start = *b"HTTP/1.1 000";
        server.read_exact(&mut start).await?;
        Ok(str::from_utf8(&start[9..])?.parse()?)
    }

    async fn run(
        &self,
        uri: &Uri,
        owner_key: &Path,
        other_key: Option<&Path>,
        seen: &mut Observations,
    ) -> Result<(), Error> {
        let (owner, forger) = (self.remote(owner_key, false)?, self.remote(owner_key, true)?);
        let other = other_key.map(|file| self.remote(file, false)).transpose()?;
        let own = match owner.call_once(self.request(Method::HEAD)).await {
            Ok(answer) => answer.headers,
            Err(error) => {
                let why = (None, format!("the owner can't read the canary: {error}"));
                seen.extend(["anonymous", "signature", "tenant", "lock"].map(|probe| (probe, why.clone())));
                return Ok(());
            }
        };
        let anonymous = timeout(PROBE_TIME_MAX, self.anonymous(uri)).await.unwrap_or_else(|late| Err(late.into()));
        seen.insert("anonymous", refused("an anonymous read", anonymous.map_err(|error| error.to_string())));
        seen.insert("signature", refused("a wrong signature", Self::status(&forger, self.request(Method::HEAD)).await));
        if let Some(other) = other {
            let listed = format!("<Name>{}</Name>", self.canary.0);
            let observed = match other.call_once(Request::new(Method::GET, "", "")).await {
                Ok(buckets) if String::from_utf8_lossy(&buckets.body).contains(&listed) => {
                    (None, "--other-key is of the canary's own account".into())
                }
                // A user's own policy may be all that refuses the read.
                Ok(_) if !self.is_root_key(other_key) => (None, "--other-key is not a root key of this cluster".into()),
                Ok(_) => refused("another account's read", Self::status(&other, self.request(Method::HEAD)).await),
                Err(error) => (None, format!("the other account can't list its own buckets: {error}")),
            };
            seen.insert("tenant", observed);
        }
        let header = |name: &str| own.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let until_ms = quantities::moment(header("x-amz-object-lock-retain-until-date"), 0).unwrap_or(0);
        let is_locked = header("x-amz-object-lock-mode") == "COMPLIANCE" && until_ms > self.now_ms + LOCK_LEFT_MS_MIN;
        let delete = self
            .request(Method::DELETE)
            .query("versionId", header("x-amz-version-id"))
            .header("x-amz-bypass-governance-retention", "true");
        seen.insert(
            "lock",
            match is_locked {
                true => Self::try_deletion(&owner, delete).await,
                false => {
                    (None, "the canary has no compliance lock for another hour, so its deletion was not tried".into())
                }
            },
        );
        Ok(())
    }
}

/// Runs the probes that the options allow.
pub async fn run(operator: &Operator, target: &ProbeTarget, seen: &mut Observations) -> Result<(), Error> {
    let Some(url) = target.s3.as_deref() else { return Ok(()) };
    let wrong = |text: &str| Error::new(ErrorCode::CommandLine, text);
    let uri: Uri = url
        .parse()
        .ok()
        .filter(|uri: &Uri| uri.scheme().is_some())
        .ok_or_else(|| wrong("--s3 is https://HOST:PORT"))?;
    let authority = target
        .s3_ca
        .as_deref()
        .map(|file| files::read_text(file).map_err(|error| file_error(file, error)))
        .transpose()?;
    let observed = timeout(PROBE_TIME_MAX, old_tls(&uri)).await.unwrap_or_else(|late| Err(late.into()));
    seen.insert("old-tls", observed.unwrap_or_else(|error| (None, format!("TLS 1.1: {error}"))));
    let Some((canary, owner_key)) = target.canary.as_deref().zip(target.owner_key.as_deref()) else { return Ok(()) };
    let canary = canary
        .split_once('/')
        .filter(|(bucket, key)| !bucket.is_empty() && !key.is_empty())
        .ok_or_else(|| wrong("--canary is BUCKET/KEY"))?;
    let keys = crate::iam::keys::list(operator, None).await?.answer.items.into_iter();
    let root_keys = keys.filter(|key| key.holder == "root").map(|key| key.access_key).collect();
    Prober { url, authority, now_ms: operator.cluster_ms(), canary, root_keys }
        .run(&uri, owner_key, target.other_key.as_deref(), seen)
        .await
}
