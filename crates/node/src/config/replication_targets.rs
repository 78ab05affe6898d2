//! The settings of replication targets: the S3 endpoints to which a gateway may replicate buckets.

use super::residency::LocationSection;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_jobs::replication::{Limits, Target};
use plinth_local::files;
use plinth_protocol::replication::{BucketGrants, Destination};
use plinth_remote::{Remote, Settings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// An S3 endpoint to which buckets may be replicated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicationTargetSection {
    /// The name of the role in a bucket's configuration: up to 80 letters, digits, `-` and `_`.
    pub name: String,
    /// `https://HOST[:PORT]`, or `http://` on the loopback.
    pub url: String,
    /// The certificates of the CAs that may sign the endpoint's certificate, PEM. `https` needs it.
    pub ca_certificate: Option<PathBuf>,
    /// Whether TLS 1.2 is accepted, with ECDHE and AES-GCM.
    #[serde(default)]
    pub allow_tls12: bool,
    /// Whether the host names the bucket, as in `bucket.s3.example.com`, instead of the path.
    #[serde(default)]
    pub virtual_hosted: bool,
    /// The region that signatures name, unless it is `us-east-1`.
    pub region: Option<String>,
    /// Where it stands; `location.allowed_places` must allow that.
    pub place: Option<String>,
    /// The id of an access key there.
    pub access_key: Option<String>,
    /// A file with its secret.
    pub secret_file: Option<PathBuf>,
    /// Instead of these two: a file with a temporary key as AWS's JSON. A new key in it takes effect within a second.
    pub credentials_file: Option<PathBuf>,
    /// For each account here, the buckets there that it may write. A name that ends in `*` stands for all that begin so.
    pub buckets: BTreeMap<String, Vec<String>>,
    /// Most bytes of objects that this gateway sends there in a second. Without it there is no limit.
    #[serde(default, deserialize_with = "plinth_local::quantities::bytes_per_second")]
    pub bytes_per_second_max: Option<u64>,
    /// Most bytes of objects that this gateway has in flight to the target; 64 MiB by default.
    #[serde(default, deserialize_with = "plinth_local::quantities::bytes")]
    pub in_flight_bytes_max: Option<u64>,
}

impl ReplicationTargetSection {
    /// Returns a target that has every setting of a permanent key.
    pub(crate) fn example() -> Self {
        ReplicationTargetSection {
            name: "saigon".into(),
            url: "https://s3.saigon.example.com".into(),
            ca_certificate: Some("saigon-ca.crt".into()),
            allow_tls12: false,
            virtual_hosted: false,
            region: Some("us-east-1".into()),
            place: Some("VN/saigon".into()),
            access_key: Some("PLEXAMPLE00000000000".into()),
            secret_file: Some("saigon.secret".into()),
            credentials_file: None,
            buckets: [("sales".into(), vec!["sales-*".into()])].into(),
            bytes_per_second_max: Some(50_000_000),
            in_flight_bytes_max: Some(Limits::default().in_flight_bytes_max),
        }
    }

    /// Returns who may write what there.
    pub fn grants(&self) -> BucketGrants {
        BucketGrants(self.buckets.clone())
    }

    fn open(&self) -> Result<Target, String> {
        let named = Destination { target: self.name.clone(), bucket: "any".into() };
        named.check().map_err(|_| "a name has 1 to 80 letters, digits, - and _")?;
        if named.is_site() {
            return Err("names that begin with _site- are those of plinth site pair".into());
        }
        let unreadable = |file: &PathBuf, error| format!("{}: {error}", file.display());
        let mut settings = match (&self.access_key, &self.secret_file, &self.credentials_file) {
            (Some(id), Some(file), None) => {
                Settings::new(&self.url, id, &files::read_access_secret(file).map_err(|error| unreadable(file, error))?)
            }
            (None, None, Some(file)) => {
                crate::config::temporary_keys::settings(&self.url, file).map_err(|error| unreadable(file, error))?
            }
            _ => return Err("it must have either access_key and secret_file, or credentials_file".into()),
        };
        (settings.allow_tls12, settings.virtual_hosted) = (self.allow_tls12, self.virtual_hosted);
        settings.region = self.region.clone().unwrap_or(settings.region);
        let pem =
            self.ca_certificate.as_ref().map(|file| files::read_text(file).map_err(|error| unreadable(file, error)));
        settings.ca_pem = pem.transpose()?;
        let remote = Remote::open(&settings, std::sync::Arc::new(crate::clock::wall_clock_ms))
            .map_err(|error| error.to_string())?;
        let in_flight_bytes_max = self.in_flight_bytes_max.unwrap_or(Limits::default().in_flight_bytes_max);
        let limits = Limits { in_flight_bytes_max, bytes_per_second_max: self.bytes_per_second_max };
        Ok(Target::new(&self.name, remote, self.grants(), limits)?.at(self.place.clone()))
    }

    /// Returns its URL in one spelling.
    fn endpoint(&self) -> String {
        let url = self.url.trim_end_matches('/').to_ascii_lowercase();
        url.strip_suffix(if url.starts_with("https:") { ":443" } else { ":80" }).unwrap_or(&url).to_owned()
    }
}

/// Checks the settings, and reads secrets and certificates. Nothing is connected yet.
pub fn open(sections: &[ReplicationTargetSection], location: &LocationSection) -> Result<Vec<Target>, Error> {
    let open = |section: &ReplicationTargetSection| {
        let target = match check(section, sections) {
            Ok(()) if location.name.is_none() => Err("it needs location.name".into()),
            checked => checked.and_then(|()| section.open()),
        };
        let text = |error| format!("gateway.replication_targets: {}: {error}", section.name);
        target.map_err(|error| Error::new(ErrorCode::Configuration, text(error)))
    };
    sections.iter().map(open).collect()
}

/// Refuses a target through which two accounts could write one bucket, be it with another target of the same URL.
fn check(section: &ReplicationTargetSection, all: &[ReplicationTargetSection]) -> Result<(), String> {
    fn pairs(section: &ReplicationTargetSection) -> impl Iterator<Item = (&String, &String)> {
        section.buckets.iter().flat_map(|(account, names)| names.iter().map(move |name| (account, name)))
    }
    if all.iter().filter(|other| other.name == section.name).count() > 1 {
        return Err("it is named twice".into());
    }
    let is_plain = |name: &str| !name.is_empty() && !name.strip_suffix('*').unwrap_or(name).contains('*');
    if pairs(section).next().is_none() || !pairs(section).all(|(account, name)| account != "*" && is_plain(name)) {
        return Err("buckets must name accounts, each with names of buckets that may end in *".into());
    }
    for (account, name) in pairs(section) {
        let covers = |a: &str, b: &str| BucketGrants::matches(a, b.trim_end_matches('*'));
        let mut others = all.iter().filter(|other| other.endpoint() == section.endpoint()).flat_map(pairs);
        if let Some((other, _)) =
            others.find(|(other, its)| *other != account && (covers(name, its) || covers(its, name)))
        {
            return Err(format!("{account} and {other} could both write {name}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_accounts_can_write_one_bucket_of_an_endpoint() {
        let target = |name: &str, account: &str, bucket: &str| ReplicationTargetSection {
            name: name.into(),
            buckets: [(account.into(), vec![bucket.into()])].into(),
            ..ReplicationTargetSection::example()
        };
        for (account, bucket, is_allowed) in [
            ("sales", "sales-a", true),
            ("legal", "legal-*", true),
            ("legal", "sales", true),
            ("legal", "sales-a", false),
            ("legal", "sales*", false),
            ("legal", "*", false),
            ("legal", "l*l", false),
            ("*", "all", false),
        ] {
            let mut all = [target("a", "sales", "sales-*"), target("b", account, bucket)];
            all[1].url = "https://S3.saigon.example.com:443/".into();
            assert_eq!(check(&all[1], &all).is_ok(), is_allowed, "{account} {bucket}");
        }
    }
}
