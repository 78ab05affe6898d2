//! Event sinks: the configuration of the webhooks and brokers that receive event notifications, and the connections to
//! them.
//!
//! A tenant's request cannot make a gateway connect anywhere else. Each protocol has a file that only publishes: it
//! sends messages, and waits until the receiver has confirmed them. Retries, ordering and time limits are in
//! `plinth_jobs::events`.

mod amqp;
mod endpoint;
mod kafka;
mod nats;
mod scram;
mod webhook;

pub use endpoint::SaslMechanism;

use endpoint::{Endpoint, demand};
use http::Uri;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_jobs::events::{Sink, SinkError, Target};
use plinth_local::files;
use plinth_local::tls::target_connector;
use plinth_protocol::events::{BACKLOG_BYTES_DEFAULT, QueueName};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use zeroize::Zeroizing;

/// Smallest bound of a backlog in bytes.
const BACKLOG_BYTES_MIN: u64 = 4 << 10;
/// Longest subject, exchange, routing key, topic, user name or secret of a broker, in bytes.
const NAME_BYTES_MAX: usize = 249;
/// Brokers in one URL. Each may cost a second of a round's ten.
const BROKERS_MAX: usize = 8;

type NewSink = fn(Arc<Endpoint>) -> Box<dyn Sink>;

/// A place to which buckets may have their events sent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TargetSection {
    /// The last part of its ARN: up to 80 letters, digits, `-` and `_`.
    pub name: String,
    /// The accounts whose buckets may use it; `*` stands for all.
    pub accounts: Vec<String>,
    /// `http://` or `https://` for a webhook; `nats://`, `amqp://` or `kafka://` for brokers, with commas between them.
    pub url: String,
    /// Where it stands; `location.allowed_places` must allow that.
    pub place: Option<String>,
    /// NATS: the subject, which a JetStream stream must store. AMQP: the routing key. Kafka: the topic.
    pub topic: Option<String>,
    /// AMQP: the exchange, unless it is the default one.
    pub exchange: Option<String>,
    /// The user name that goes with the secret.
    pub user: Option<String>,
    /// A file with the user's password, or without a user with a token.
    pub secret_file: Option<PathBuf>,
    /// Kafka: how the user proves its password, unless it is by `PLAIN`.
    pub sasl_mechanism: Option<SaslMechanism>,
    /// The certificates of the CAs that may sign the target's certificate, PEM. It turns TLS on; `https` needs it.
    pub ca_certificate: Option<PathBuf>,
    /// Whether TLS 1.2 is accepted, with ECDHE and AES-GCM.
    #[serde(default)]
    pub allow_tls12: bool,
    /// NATS: whether TLS begins before the server greets, as its `handshake_first` demands.
    #[serde(default)]
    pub tls_first: bool,
    /// Bytes of one account's events that may wait in one shard, from 4 KiB on. Beyond it changes are refused.
    #[serde(default, deserialize_with = "plinth_local::quantities::bytes")]
    pub backlog_bytes_max: Option<u64>,
}

impl TargetSection {
    /// Returns a target that has every setting.
    pub(crate) fn example() -> Self {
        TargetSection {
            name: "search-index".into(),
            accounts: vec!["sales".into()],
            url: "amqp://broker.example.com:5671".into(),
            place: Some("VN/danang".into()),
            topic: Some("changes".into()),
            exchange: Some("s3".into()),
            user: Some("plinth".into()),
            secret_file: Some("broker.password".into()),
            sasl_mechanism: Some(SaslMechanism::Plain),
            ca_certificate: Some("broker-ca.crt".into()),
            allow_tls12: false,
            tls_first: false,
            backlog_bytes_max: Some(BACKLOG_BYTES_DEFAULT),
        }
    }
}

/// Checks the settings, and reads secrets and certificates. Nothing is connected before it has an event.
pub fn open(sections: &[TargetSection]) -> Result<Vec<Target>, Error> {
    let open = |section: &TargetSection| {
        let is_twice = sections.iter().filter(|other| other.name == section.name).count() > 1;
        let target = if is_twice { Err("it is named twice".into()) } else { target(section) };
        let text = |error| format!("gateway.event_targets: {}: {error}", section.name);
        target.map_err(|error| Error::new(ErrorCode::Configuration, text(error)))
    };
    sections.iter().map(open).collect()
}

fn target(section: &TargetSection) -> Result<Target, SinkError> {
    let name = QueueName { target: section.name.clone(), account: String::new() };
    demand(name.check().is_ok(), "a name has 1 to 80 letters, digits, - and _")?;
    demand(!section.accounts.is_empty(), "accounts must name who may use it")?;
    let backlog_bytes_max = section.backlog_bytes_max.unwrap_or(BACKLOG_BYTES_DEFAULT);
    demand(backlog_bytes_max >= BACKLOG_BYTES_MIN, "backlog_bytes_max must be at least 4096")?;
    let uris = split(&section.url)?;
    let uri = uris[0].clone();
    let scheme = uri.scheme_str().unwrap_or_default();
    let (port, sink): (u16, NewSink) = match scheme {
        "http" => (80, webhook::sink),
        "https" => (443, webhook::sink),
        "nats" => (4222, nats::sink),
        "amqp" => (5672, amqp::sink),
        "kafka" => (9092, kafka::sink),
        _ => return Err("the URL must begin with http, https, nats, amqp or kafka".into()),
    };
    uris.iter().try_for_each(|uri| check_protocol(section, uri))?;
    let address = |uri: &Uri| {
        (uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned(), uri.port_u16().unwrap_or(port))
    };
    let tls = section.ca_certificate.as_deref().map(|file| target_connector(file, section.allow_tls12));
    let endpoint = Arc::new(Endpoint {
        addresses: uris.iter().map(address).collect(),
        uri,
        topic: section.topic.clone().unwrap_or_default(),
        exchange: section.exchange.clone().unwrap_or_default(),
        user: section.user.clone(),
        secret: section.secret_file.as_deref().map(secret).transpose()?,
        mechanism: section.sasl_mechanism.unwrap_or_default(),
        tls: tls.transpose()?,
        is_tls_first: section.tls_first,
        blocked: Default::default(),
    });
    let sink = Box::new(move || sink(endpoint.clone()));
    Ok(Target { name: name.target, accounts: section.accounts.clone(), backlog_bytes_max, sink })
}

/// Returns a URL for each broker of `nats://a,b` or `nats://a,nats://b`: at least one. A webhook's is left whole.
fn split(url: &str) -> Result<Vec<Uri>, SinkError> {
    let of_brokers = url.split_once("://").filter(|(scheme, _)| !scheme.to_lowercase().starts_with("http"));
    let Some((scheme, rest)) = of_brokers else { return Ok(vec![url.parse()?]) };
    let mut uris: Vec<Uri> = Vec::new();
    for part in rest.replace(", ", ",").split(&format!(",{scheme}://")) {
        demand(!part.contains("://"), "all brokers must have the same scheme")?;
        let (hosts, path) = part.split_at(part.find(['/', '?']).unwrap_or(part.len()));
        demand(!hosts.contains('@'), "credentials belong in user and secret_file")?;
        for host in hosts.split(',') {
            demand(!host.is_empty(), "the URL lacks a host")?;
            uris.push(format!("{scheme}://{host}{path}").parse()?);
        }
    }
    demand(uris.iter().all(|uri| uri.path() == uris[0].path()), "all brokers must have the same virtual host")?;
    demand(uris.len() <= BROKERS_MAX, "the URL may name at most 8 brokers")?;
    Ok(uris)
}

/// Refuses settings that the protocol needs and lacks, or has no use for.
fn check_protocol(section: &TargetSection, uri: &Uri) -> Result<(), SinkError> {
    let (scheme, authority) = (uri.scheme_str().unwrap_or_default(), uri.authority().map_or("", |all| all.as_str()));
    demand(!authority.contains('@'), "credentials belong in user and secret_file")?;
    demand(uri.port().is_some() || uri.host() == Some(authority), "the port must be a number below 65536")?;
    let mut names = [&section.topic, &section.exchange, &section.user].into_iter().flatten();
    let is_name = |name: &str| name.len() <= NAME_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic());
    demand(
        names.all(|name| !name.is_empty() && is_name(name)),
        "topic, exchange and user have 1 to 249 visible bytes",
    )?;
    demand(section.exchange.is_none() || scheme == "amqp", "only amqp has an exchange")?;
    demand(section.user.is_none() || section.secret_file.is_some(), "user needs secret_file")?;
    demand(section.ca_certificate.is_some() || !section.allow_tls12, "allow_tls12 needs ca_certificate")?;
    demand(section.ca_certificate.is_some() || !section.tls_first, "tls_first needs ca_certificate")?;
    demand(!section.tls_first || scheme == "nats", "only nats has tls_first")?;
    if let Some(mechanism) = section.sasl_mechanism {
        let is_spoken = scheme == "kafka" || (scheme == "amqp" && mechanism == SaslMechanism::Plain);
        demand(is_spoken, "only kafka has a choice of sasl_mechanism")?;
        demand(section.user.is_some(), "sasl_mechanism needs user and secret_file")?;
    }
    if scheme.starts_with("http") {
        demand(section.topic.is_none(), "a webhook has no topic")?;
        return demand(
            section.ca_certificate.is_some() == (scheme == "https"),
            "https, and only it, has ca_certificate",
        );
    }
    demand(section.topic.is_some(), "a broker needs a topic")?;
    demand(uri.query().is_none() && (uri.path().len() <= 1 || scheme == "amqp"), "the URL has more than a broker")?;
    demand(is_name(uri.path()), "the virtual host is too long")?;
    demand(section.user.is_some() || scheme != "amqp", "amqp needs user and secret_file")?;
    demand(section.user.is_some() == section.secret_file.is_some() || scheme == "nats", "secret_file needs user")
}

fn secret(file: &std::path::Path) -> Result<Zeroizing<String>, SinkError> {
    Ok(files::read_secret_line(file).map_err(|error| format!("{}: {error}", file.display()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_without_a_meaning_are_refused() {
        let opens = |lines: &str| {
            let section: TargetSection = toml::from_str(&format!("name = 't'\naccounts = ['a']\n{lines}")).unwrap();
            open(&[section]).is_ok()
        };
        assert!(opens("url = 'http://[::1]/events?x=1'") && opens("url = 'nats://n:1'\ntopic = 's3.events'"));
        for lines in [
            "url = 'ftp://h'",
            "url = 'https://h'",
            "url = 'http://h:99999'",
            "url = 'http://mai:secret@h'",
            "url = 'http://h'\ntopic = 't'",
            "url = 'http://h'\nuser = 'mai'",
            "url = 'http://h'\nbacklog_bytes_max = 1",
            "url = 'nats://h'",
            "url = 'nats://h'\ntopic = 'a b'",
            "url = 'nats://h'\ntopic = 't'\nexchange = 'e'",
            "url = 'amqp://h'\ntopic = 't'",
            "url = 'kafka://h/path'\ntopic = 't'",
            "url = 'kafka://h,i:99999'\ntopic = 't'",
            "url = 'kafka://h'\ntopic = 't'\nsasl_mechanism = 'SCRAM-SHA-512'",
            "url = 'nats://h'\ntopic = 't'\nsasl_mechanism = 'PLAIN'",
            "url = 'nats://h'\ntopic = 't'\ntls_first = true",
            "url = 'http://h'\nallow_tls12 = true",
        ] {
            assert!(!opens(lines), "{lines}");
        }
    }

    #[test]
    fn brokers_are_listed_with_commas() {
        let urls = |url| split(url).ok().map(|uris| Vec::from_iter(uris.iter().map(Uri::to_string)).join(" "));
        for url in ["amqp://a:1,[::1]/v,w", "amqp://a:1, [::1]/v,w", "amqp://a:1/v,w,amqp://[::1]/v,w"] {
            assert_eq!(urls(url).as_deref(), Some("amqp://a:1/v,w amqp://[::1]/v,w"), "{url}");
        }
        assert_eq!(urls("https://h/a,https://b").as_deref(), Some("https://h/a,https://b"));
        for url in
            ["nats://a,", "nats://a,amqp://b", "amqp://a/v,amqp://b/w", "nats://u:p,q@h", "nats://a,b,c,d,e,f,g,h,i"]
        {
            assert_eq!(urls(url), None, "{url}");
        }
    }
}
