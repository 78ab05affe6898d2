//! Successful S3 responses: `Response` streams its body, and `Answer` holds the whole body.

use crate::error::RemoteError;
use crate::xml::{self, Element};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::Body;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Bytes a second that a body must average once the time for a stall is used up: a trickle does not hold a caller for ever.
const BYTES_PER_SECOND_MIN: u64 = 4 << 10;

/// A success whose body is still to be read. Dropping it before the end closes the connection.
pub struct Response {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    body: Incoming,
    stall: Duration,
    waited: Duration,
    received: u64,
    /// Gives the connection back to its pool.
    release: Option<Box<dyn FnOnce() + Send + Sync>>,
}

/// A success with its whole body.
#[derive(Debug, Clone)]
pub struct Answer {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

/// Returns an error with its causes: hyper's own text says little.
pub(crate) fn broken(error: &hyper::Error) -> RemoteError {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    RemoteError::Broken(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}

impl Response {
    pub(crate) fn new(
        response: http::Response<Incoming>,
        stall: Duration,
        release: Box<dyn FnOnce() + Send + Sync>,
    ) -> Self {
        let (http::response::Parts { status, headers, .. }, body) = response.into_parts();
        let release = if body.is_end_stream() {
            release();
            None
        } else {
            Some(release)
        };
        Response { status, headers, body, stall, waited: Duration::ZERO, received: 0, release }
    }

    /// Returns a header, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the next piece of the body; nothing at its end.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, RemoteError> {
        loop {
            let earned = self.stall + Duration::from_secs(self.received / BYTES_PER_SECOND_MIN);
            let began = Instant::now();
            let frame = timeout(self.stall.min(earned.saturating_sub(self.waited)), self.body.frame()).await;
            self.waited += began.elapsed();
            let Some(frame) = frame.map_err(|_| RemoteError::Broken("the answer stalls".into()))? else {
                if let Some(release) = self.release.take() {
                    release();
                }
                return Ok(None);
            };
            if let Ok(piece) = frame.map_err(|error| broken(&error))?.into_data() {
                self.received += piece.len() as u64;
                return Ok(Some(piece));
            }
        }
    }

    /// Reads the whole body, which may have at most so many bytes.
    pub async fn whole(mut self, bytes_max: usize) -> Result<Answer, RemoteError> {
        let too_long = || RemoteError::Malformed(format!("it has more than {bytes_max} bytes"));
        let announced = usize::try_from(self.body.size_hint().lower()).ok().filter(|bytes| *bytes <= bytes_max);
        let mut body = Vec::with_capacity(announced.ok_or_else(too_long)?);
        while let Some(piece) = self.piece().await? {
            if piece.len() > bytes_max - body.len() {
                return Err(too_long());
            }
            body.extend_from_slice(&piece);
        }
        Ok(Answer { status: self.status, headers: self.headers, body: body.into() })
    }
}

impl Answer {
    /// Returns a header, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the body as a document whose root has this name.
    pub fn document(&self, root: &str) -> Result<Element, RemoteError> {
        let document = xml::parse(&self.body).filter(|document| document.name == root);
        document.ok_or_else(|| RemoteError::Malformed(format!("it is no {root}")))
    }
}
