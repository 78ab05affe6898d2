//! The way to the other site of a pair.

use crate::replication::{Limits, Target};
use plinth_client::{Client, WrappingKey};
use plinth_env::WallClock;
use plinth_protocol::replication::BucketGrants;
use plinth_protocol::sharing::is_within_any;
use plinth_protocol::site::calls::{Likeness, SITE_PATH, SiteCall, VersionFacts};
use plinth_protocol::site::{SITE_ACCESS_KEY, SiteRow};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind};
use plinth_remote::{Method, Remote, Request, Settings};
use std::sync::Arc;
use std::time::Duration;

/// How long a call may make no progress. A revocation may wait behind it.
const CALL_STALL_MAX: Duration = Duration::from_secs(15);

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
}

/// The other site, as seen from one position.
pub(super) struct Peer<'a> {
    pub client: &'a Client,
    pub site: &'a SiteRow,
    pub own_key: Option<&'a WrappingKey>,
    pub target: Arc<Target>,
    remote: Remote,
}

impl<'a> Peer<'a> {
    /// Fails with a text for operators. Nothing is connected yet.
    pub async fn open(client: &'a Client, site: &'a SiteRow, own: &'a SiteSettings) -> Result<Peer<'a>, String> {
        if let Some(allowed) = &own.allowed_places
            && !site.place.as_deref().is_some_and(|place| is_within_any(place, allowed))
        {
            return Err(format!("location.allowed_places does not allow the place of {}", site.peer));
        }
        let own_key = own.wrapping_key.as_ref();
        let secret = client.site_secret(site, own_key).await.map_err(|failure| failure.text)?;
        let settings = Settings { ca_pem: site.ca_pem.clone(), ..Settings::new(&site.url, SITE_ACCESS_KEY, &secret) };
        let open = |settings: &Settings| Remote::open(settings, own.clock.clone()).map_err(|error| error.to_string());
        let buckets = BucketGrants(site.accounts.iter().map(|name| (name.clone(), vec!["*".to_owned()])).collect());
        let target = Target::new(&site.target(), open(&settings)?, buckets, Limits::default())?.at(site.place.clone());
        let remote = open(&Settings { stall: CALL_STALL_MAX, ..settings })?;
        Ok(Peer { client, site, own_key, target: Arc::new(target), remote })
    }

    /// Returns whether this gateway is the one that calls.
    pub fn is_first_gateway(&self) -> bool {
        self.client.map().first_gateway() == Some(self.client.config().node)
    }

    /// Calls once.
    pub async fn call<T: Wire>(&self, call: SiteCall) -> Result<T, Failure> {
        let request = Request::new(Method::PUT, SITE_PATH, "").body(call.to_bytes());
        let failed = |error| Failure::new(FailureKind::Unavailable, format!("{}: {error}", self.site.peer));
        Ok(T::decode(&self.remote.call_once(request).await.map_err(failed)?.body)?)
    }

    /// Asks how the peer has each of some versions.
    pub async fn compare(&self, bucket: &str, versions: Vec<VersionFacts>) -> Result<Vec<Likeness>, Failure> {
        let count = versions.len();
        if count == 0 {
            return Ok(Vec::new());
        }
        let found: Vec<Likeness> = self.call(SiteCall::Compare((bucket.into(), versions))).await?;
        if found.len() == count {
            Ok(found)
        } else {
            Err(Failure::new(FailureKind::Invalid, "the peer has left versions out"))
        }
    }
}
