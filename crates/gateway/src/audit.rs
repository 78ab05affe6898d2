//! The gateway's audit records: one for each S3, IAM and STS request, and one for each further object that it names.
//!
//! A record is queued when the head of the answer is ready, so a long download is on record before its last byte.

use http::{HeaderMap, StatusCode};
use plinth_audit::{Entry, Outcome, Spool, TEXT_BYTES_MAX, Tally, shortened};
use plinth_client::Client;
use plinth_iam::Grant;
use plinth_protocol::cluster::map::Feature;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use crate::auth::signature::Verified;
use crate::error::S3Error;
use crate::http::head::Head;

/// Where a gateway's records go.
pub struct Trail {
    spool: Spool,
    client: Client,
    /// The refusals of senders that have proved no identity.
    refusals: Mutex<Tally>,
}

impl Trail {
    /// Makes the trail of a gateway.
    pub fn new(spool: Spool, client: Client) -> Arc<Trail> {
        Arc::new(Trail { spool, client, refusals: Mutex::default() })
    }

    /// Returns whether a request may begin. A cluster below feature level 12 keeps no trail.
    pub(crate) fn has_room(&self) -> bool {
        self.spool.has_room() || !self.client.map().has(Feature::Audit)
    }

    /// Waits for the records so far, and returns whether they are durable.
    pub(crate) async fn flush(&self) -> bool {
        self.spool.flush().await;
        self.spool.state().failure.is_none()
    }

    /// Records the refusals that were only counted, once their minute is over or the gateway stops.
    pub fn record_counts(&self, is_last: bool) {
        let time_ms = self.client.now().millis();
        let counts = self.refusals.lock().unwrap_or_else(PoisonError::into_inner).poll_counts(if is_last {
            u64::MAX
        } else {
            time_ms
        });
        for (address, count) in counts {
            let address = &address.map_or("others".into(), |address| address.to_string());
            let (actor, action, outcome) = ("anonymous", "FurtherRefusals", Outcome::Denied);
            self.spool.add(&Entry { time_ms, actor, address, action, outcome, count, ..Entry::default() });
        }
    }
}

/// The record of a request that has not been answered yet.
pub(crate) struct Pending {
    trail: Arc<Trail>,
    /// The proved sender, and its account.
    actor: Option<(Arc<str>, Arc<str>)>,
    /// The access key that has obtained the sender's session.
    parent_key: String,
    /// The bucket's id and owner.
    bucket: Option<(plinth_protocol::BucketId, String)>,
    resource: String,
    version: String,
    detail: String,
    error: String,
    is_read: bool,
    /// The id of the share that covers it.
    share: String,
    /// Whether it reads personal data.
    is_personal: bool,
    others: Vec<Other>,
    on_behalf_of: String,
    /// What the bucket that it reads descends from.
    ancestors: Option<Arc<str>>,
}

/// A further object of a request: the source of a copy, or a key in its body.
struct Other {
    action: &'static str,
    resource: String,
    version: String,
    /// Its own error and status. Without them, it has ended as the request has.
    failure: Option<(&'static str, u16)>,
    /// Of a source that was granted: its owner, and the id of its share.
    source: Option<(String, String)>,
}

/// The fields that a request's trace knows anyway.
pub(crate) struct Known<'a> {
    pub request_id: &'a str,
    pub operation: &'a str,
    pub access_key: &'a str,
    pub address: Option<IpAddr>,
}

fn share_id(grant: &Grant) -> String {
    grant.share().and_then(|name| name.rsplit('/').next()).unwrap_or_default().into()
}

fn outcome_of(status: u16) -> Outcome {
    match status {
        0 => Outcome::Unknown,
        1..400 => Outcome::Done,
        403 => Outcome::Denied,
        _ => Outcome::Failed,
    }
}

impl Pending {
    /// Begins an empty record.
    pub fn new(trail: Arc<Trail>) -> Box<Self> {
        let [resource, version, detail, error] = Default::default();
        Box::new(Pending {
            trail,
            actor: None,
            bucket: None,
            resource,
            version,
            detail,
            error,
            is_read: false,
            share: String::new(),
            is_personal: false,
            others: Vec::new(),
            parent_key: String::new(),
            on_behalf_of: String::new(),
            ancestors: None,
        })
    }

    /// Takes note of what a request names.
    pub fn handle_head(&mut self, head: &Head) {
        let (bucket, key) = (head.target.bucket.as_deref().unwrap_or_default(), head.target.key.as_deref());
        self.resource = key.map_or_else(|| bucket.into(), |key| [bucket, key].join("/"));
        self.is_read = matches!(head.method, http::Method::GET | http::Method::HEAD);
        self.version = head.query.get("versionId").unwrap_or_default().into();
        let range = || head.headers.get(http::header::RANGE)?.to_str().ok();
        self.detail = shortened(head.query.get("prefix").or_else(range).unwrap_or_default(), TEXT_BYTES_MAX);
    }

    /// Takes note of the entity of an IAM or STS request, and of its other names.
    pub fn handle_form(&mut self, params: &plinth_iam::api::Params) {
        const KINDS: [(&str, &str); 9] = [
            ("UserName", "user"),
            ("RoleName", "role"),
            ("RoleArn", "role"),
            ("GroupName", "group"),
            ("ServiceAccountName", "serviceaccount"),
            ("PolicyName", "policy"),
            ("PolicyArn", "policy"),
            ("AccessKeyId", "key"),
            ("RoleSessionName", "session"),
        ];
        let mut named = KINDS.into_iter().filter_map(|(parameter, kind)| {
            let name = params.get(parameter)?.rsplit('/').next()?;
            // As the directory's own records spell them.
            Some(format!("{kind}:{}", if kind == "key" { name.into() } else { name.to_ascii_lowercase() }))
        });
        self.resource = named.next().unwrap_or_default();
        self.detail = shortened(&named.collect::<Vec<_>>().join(" "), TEXT_BYTES_MAX);
    }

    /// Takes note of the proved sender.
    pub fn handle_sender(&mut self, verified: &Verified) {
        self.actor = verified.principal.account().map(|account| (verified.arn.clone(), account.clone()));
        self.parent_key = verified.credential.as_ref().and_then(|it| it.parent_key()).unwrap_or_default().into();
    }

    /// Takes note of the person that the sender names.
    pub fn handle_person(&mut self, person: &str) {
        self.on_behalf_of = person.into();
    }

    /// Takes note of what the snapshot or the clone that is read or copied from descends from.
    pub fn handle_ancestors(&mut self, names: Option<Arc<str>>) {
        self.ancestors = names;
    }

    /// Takes note of the bucket and its owner.
    pub fn handle_bucket(&mut self, bucket: &plinth_protocol::object::BucketRow) {
        self.bucket = Some((bucket.bucket, bucket.owner.clone()));
    }

    /// Takes note of what has admitted the request, and of whether its bucket holds personal data.
    pub fn handle_grant(&mut self, grant: &Grant, is_personal: bool) {
        (self.share, self.is_personal) = (share_id(grant), is_personal && self.is_read);
    }

    /// The same for the source of a copy, which is the last further object.
    pub fn handle_source(&mut self, grant: &Grant, is_personal: bool) {
        self.is_personal |= is_personal;
        if let Some((other, bucket)) = self.others.last_mut().zip(grant.bucket()) {
            other.source = Some((bucket.owner.clone(), share_id(grant)));
        }
    }

    /// Returns the trail, if the answer must wait until its record is durable.
    pub fn awaited(&self) -> Option<Arc<Trail>> {
        self.is_personal.then(|| self.trail.clone())
    }

    /// Takes note of the error that the request is answered with, and of the policy layer that has denied it.
    pub fn handle_error(&mut self, code: &str, denial: Option<&str>) {
        self.error = denial.map_or_else(|| code.into(), |denial| format!("{code}: {denial}"));
    }

    /// Adds a further object.
    pub fn handle_other(
        &mut self,
        action: &'static str,
        (bucket, key): (&str, &str),
        version: Option<&str>,
        error: Option<&S3Error>,
    ) {
        let failure = error.map(|error| (error.code().name(), error.status().as_u16()));
        self.others.push(Other {
            action,
            resource: [bucket, key].join("/"),
            version: version.unwrap_or_default().into(),
            failure,
            source: None,
        });
    }

    /// Queues the record of an act on a further object of the request's bucket at once.
    pub fn record_other(&self, known: Known<'_>, action: &str, (bucket, key): (&str, &str), error: Option<&S3Error>) {
        let address = known.address.map(|address| address.to_string()).unwrap_or_default();
        self.trail.spool.add(&Entry {
            action,
            resource: &[bucket, key].join("/"),
            outcome: error.map_or(Outcome::Done, |error| outcome_of(error.status().as_u16())),
            error: error.map_or("", |error| error.code().name()),
            detail: known.operation,
            ..self.shared_fields(&known, &address, self.trail.client.now().millis())
        });
    }

    /// Returns what all records of the request have in common.
    fn shared_fields<'a>(&'a self, known: &Known<'a>, address: &'a str, time_ms: u64) -> Entry<'a> {
        let (actor, account) = self.actor.as_ref().map_or(("anonymous", ""), |(arn, account)| (arn, account));
        Entry {
            on_behalf_of: &self.on_behalf_of,
            time_ms,
            actor,
            account,
            access_key: known.access_key,
            parent_key: if self.parent_key == known.access_key { "" } else { &self.parent_key },
            address,
            owner: self.bucket.as_ref().map_or("", |(_, owner)| owner),
            request_id: known.request_id,
            ..Entry::default()
        }
    }

    /// Queues the records. Without an answer, the client has gone.
    pub fn finish(self, known: Known<'_>, answer: Option<(StatusCode, &HeaderMap)>) {
        let Trail { spool, client, refusals } = &*self.trail;
        let (map, status) = (client.map(), answer.map_or(0, |(status, _)| status.as_u16()));
        let (outcome, time_ms) = (outcome_of(status), client.now().millis());
        let is_exempt = |(id, _): &(_, _)| map.security().exempt_buckets.iter().any(|(_, exempt)| exempt == id);
        let is_plain_read = self.is_read && self.share.is_empty() && !self.is_personal;
        if !map.has(Feature::Audit)
            || (is_plain_read && outcome == Outcome::Done && self.bucket.as_ref().is_some_and(is_exempt))
        {
            return;
        }
        // An anonymous request that was broken off in a bucket may have changed something, and is not merely counted.
        let is_futile =
            outcome != Outcome::Done && (outcome != Outcome::Unknown || self.is_read || self.bucket.is_none());
        if let Some(address) = known.address.filter(|_| self.actor.is_none() && is_futile)
            && !refusals
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .handle_refusal(time_ms, plinth_transport::source_of(address))
        {
            return;
        }
        let version = answer.and_then(|(_, headers)| headers.get("x-amz-version-id")?.to_str().ok());
        let ancestors = self.ancestors.as_deref().unwrap_or_default();
        let address = known.address.map(|address| address.to_string()).unwrap_or_default();
        let entry = Entry {
            source: if self.is_read { ancestors } else { "" },
            action: known.operation,
            resource: &self.resource,
            version: version.unwrap_or(&self.version),
            share: &self.share,
            outcome,
            error: &self.error,
            status,
            detail: &self.detail,
            ..self.shared_fields(&known, &address, time_ms)
        };
        spool.add(&entry);
        let own_bucket = self.resource.split('/').next();
        for Other { action, resource, version, failure, source } in &self.others {
            let (error, outcome) =
                failure.map_or((entry.error, outcome), |(error, status)| (error, outcome_of(status)));
            let owner = if resource.split('/').next() == own_bucket { entry.owner } else { "" };
            let (owner, share) = source.as_ref().map_or((owner, ""), |(owner, share)| (owner, share));
            spool.add(&Entry {
                share,
                source: ancestors,
                action,
                resource,
                version,
                owner,
                outcome,
                error,
                status: 0,
                detail: known.operation,
                ..entry
            });
        }
    }
}
