//! Calls the other site of a pair, through its S3 endpoint.

use crate::replication::{Limits, Target};
use plinth_client::{Client, WrappingKey};
use plinth_env::WallClock;
use plinth_protocol::replication::BucketGrants;
use plinth_protocol::sharing::is_within_any;
use plinth_protocol::site::calls::{Likeness, SITE_PATH, SiteCall, VersionFacts};
use plinth_protocol::site::{SITE_ACCESS_KEY, SiteRow};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind};
use plinth_remote::{Dialer, Method, Remote, Request, Settings};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a call may stall before it fails. The limit is short, because the revocation of a key may wait for the next
/// call.
const CALL_STALL_MAX: Duration = Duration::from_secs(15);
/// How many times [`with_retries`] tries a step.
const TRIES_MAX: u32 = 30;
/// The pause between two tries.
const TRY_PAUSE: Duration = Duration::from_secs(2);

/// Retries a step that fails, so that long work such as a drill survives a short outage of the network.
pub(super) async fn with_retries<T, F: Future<Output = Result<T, Failure>>>(
    step: impl Fn() -> F,
) -> Result<T, Failure> {
    for _ in 1..TRIES_MAX {
        if let Ok(done) = step().await {
            return Ok(done);
        }
        tokio::time::sleep(TRY_PAUSE).await;
    }
    step().await
}

/// What a gateway's own settings add to the pair's row.
pub struct SiteSettings {
    /// The name of this location, which its replicas carry.
    pub location: String,
    /// The places to which data may go; any if there is no list.
    pub allowed_places: Option<Vec<String>>,
    /// Version 0 of the KEK of the secrets, if the gateway has it in a file.
    pub wrapping_key: Option<WrappingKey>,
    /// The clock by which requests are signed.
    pub clock: WallClock,
    /// Makes the connections to a peer in the same process. Without it, the peer's URL is dialled.
    pub dialer: Option<Dialer>,
}

impl SiteSettings {
    fn open(&self, settings: &Settings) -> Result<Remote, String> {
        let opened = match &self.dialer {
            Some(dialer) => Remote::with_dialer(settings, self.clock.clone(), dialer.clone()),
            None => Remote::open(settings, self.clock.clone()),
        };
        opened.map_err(|error| error.to_string())
    }
}

/// The connection to the other site, with this site's client and row. It is replaced whenever the row changes.
pub(super) struct Peer<'a> {
    pub client: &'a Client,
    pub site: &'a SiteRow,
    pub own_key: Option<&'a WrappingKey>,
    pub target: Arc<Target>,
    remote: Remote,
    /// Whether both sites have feature level 20, and so compare keys. Absent until the peer has answered.
    pub checks_keys: watch::Sender<Option<bool>>,
}

impl<'a> Peer<'a> {
    /// Prepares the calls, without connecting yet. The error is a message for operators.
    pub async fn open(client: &'a Client, site: &'a SiteRow, own: &'a SiteSettings) -> Result<Peer<'a>, String> {
        if let Some(allowed) = &own.allowed_places
            && !site.place.as_deref().is_some_and(|place| is_within_any(place, allowed))
        {
            return Err(format!("location.allowed_places does not allow the place of {}", site.peer));
        }
        let own_key = own.wrapping_key.as_ref();
        let secret = client.site_secret(site, own_key).await.map_err(|failure| failure.text)?;
        let settings = Settings { ca_pem: site.ca_pem.clone(), ..Settings::new(&site.url, SITE_ACCESS_KEY, &secret) };
        let buckets = BucketGrants(site.accounts.iter().map(|name| (name.clone(), vec!["*".to_owned()])).collect());
        let target = Target::new(&site.target(), own.open(&settings)?, buckets, Limits::default())?;
        let target = target.at(site.place.clone());
        let remote = own.open(&Settings { stall: CALL_STALL_MAX, ..settings })?;
        Ok(Peer { client, site, own_key, target: Arc::new(target), remote, checks_keys: watch::Sender::new(None) })
    }

    /// Returns whether this gateway is the cluster's first, which runs the rounds and the drills.
    pub fn is_first_gateway(&self) -> bool {
        self.client.map().first_gateway() == Some(self.client.config().node)
    }

    /// Returns whether the sites are known to compare keys.
    pub fn is_checking_keys(&self) -> bool {
        *self.checks_keys.borrow() == Some(true)
    }

    /// Makes one call, without retries.
    pub async fn call<T: Wire>(&self, call: SiteCall) -> Result<T, Failure> {
        // Each site has its own stamps, so they exchange dates.
        let calendar = self.client.calendar();
        let request = Request::new(Method::PUT, SITE_PATH, "").body(calendar.dated(call).to_bytes());
        let failed = |error| Failure::new(FailureKind::Unavailable, format!("{}: {error}", self.site.peer));
        Ok(calendar.stamped(T::decode(&self.remote.call_once(request).await.map_err(failed)?.body)?))
    }

    /// Calls once with a question about each of `count` items, and returns one answer for each.
    pub async fn call_for_each<T: Wire>(&self, count: usize, call: SiteCall) -> Result<Vec<T>, Failure> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let answers: Vec<T> = self.call(call).await?;
        if answers.len() != count {
            return Err(Failure::new(FailureKind::Invalid, "the peer's response is incomplete"));
        }
        Ok(answers)
    }

    /// Asks the peer, for each version, whether it has the same version, a different one, or none.
    pub async fn compare(&self, bucket: &str, versions: Vec<VersionFacts>) -> Result<Vec<Likeness>, Failure> {
        self.call_for_each(versions.len(), SiteCall::Compare((bucket.into(), versions))).await
    }

    /// Returns the standby's latest version of each of some keys that has one.
    pub async fn latest(&self, bucket: &str, keys: &[String]) -> Result<BTreeMap<String, VersionFacts>, Failure> {
        let found: Vec<VersionFacts> = self.call(SiteCall::Latest((bucket.into(), keys.to_vec()))).await?;
        Ok(found.into_iter().map(|facts| (facts.key.clone(), facts)).collect())
    }
}
