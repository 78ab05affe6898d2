//! The console's settings, as `console.toml` holds them. Relative paths start at that file's folder.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// What somebody may do. Of the staff's roles, each may do all that those before it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "ConsoleRole")]
pub enum Role {
    /// Not of the staff: reaches buckets and objects with an own access key, and sees nothing else.
    Agency,
    /// Looks at the cluster.
    Technical,
    /// Changes nodes, disks, jobs and plans.
    Operator,
    /// Keeps accounts and keys, and reaches objects.
    Administrator,
}

impl Role {
    /// All roles.
    pub const ALL: [Role; 4] = [Role::Agency, Role::Technical, Role::Operator, Role::Administrator];

    /// Returns its name in the settings and the API.
    pub fn name(self) -> &'static str {
        match self {
            Role::Agency => "agency",
            Role::Technical => "technical",
            Role::Operator => "operator",
            Role::Administrator => "administrator",
        }
    }
}

/// The groups of a directory that give each role.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Groups(BTreeMap<Role, Vec<String>>);

impl Groups {
    /// Returns the highest role of somebody who is a member of the groups for which `is_member` holds.
    pub(crate) fn role(&self, is_member: impl Fn(&str) -> bool) -> Option<Role> {
        self.highest_first().find(|(_, group)| is_member(group)).map(|(role, _)| role)
    }

    /// Returns each group with its role.
    pub(crate) fn highest_first(&self) -> std::vec::IntoIter<(Role, &str)> {
        Vec::from_iter(self.0.iter().rev().flat_map(|(role, groups)| groups.iter().map(|group| (*role, &**group))))
            .into_iter()
    }
}

/// All settings.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Address and port to listen on.
    pub listen: String,
    /// Where browsers reach it: `https://HOST[:PORT]`. Forms from any other origin are refused.
    pub url: String,
    /// The operator's profile that it acts under.
    pub profile: PathBuf,
    /// The folder for its accounts and for the history of capacity.
    pub data: PathBuf,
    /// Its certificate chain, PEM.
    pub tls_certificate: PathBuf,
    /// Its private key, PEM.
    pub tls_private_key: PathBuf,
    /// The CAs that sign the certificates of services, PEM.
    pub client_ca: Option<PathBuf>,
    /// The services that may use the API.
    #[serde(default)]
    pub service: Vec<Service>,
    /// Words that no password may contain, one a line.
    pub password_blocklist: Option<PathBuf>,
    /// The directory that checks passwords.
    pub ldap: Option<Ldap>,
    /// The OpenID Connect provider.
    pub oidc: Option<Oidc>,
    /// The gateway and the key with which objects are listed and links are signed.
    pub s3: Option<S3>,
    /// The Alertmanager whose alerts are shown.
    pub alertmanager: Option<Endpoint>,
    /// What the overview links to.
    pub grafana_url: Option<String>,
}

/// A program that uses the API.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// Its name in the log.
    pub name: String,
    /// The SHA-256 fingerprint of its certificate, with or without colons.
    pub sha256: String,
    /// What it may do.
    pub role: Role,
}

/// An LDAP directory.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ldap {
    /// `ldaps://HOST[:PORT]`.
    pub url: String,
    /// The CAs that may sign its certificate, PEM.
    pub ca_certificate: PathBuf,
    /// Whether TLS 1.2 is accepted, with ECDHE and AES-GCM.
    #[serde(default)]
    pub allow_tls12: bool,
    /// A person's entry, with `{name}` for the name.
    pub user_dn: Option<String>,
    /// Instead: how that entry is found.
    pub search: Option<LdapSearch>,
    /// Where groups are searched.
    pub group_base: String,
    /// Which groups are a person's, with `{dn}` for the person's entry; `(member={dn})` without it.
    pub group_filter: Option<String>,
    /// Groups by their distinguished names.
    pub roles: Groups,
}

/// How a person's entry is found whose distinguished name does not follow from the name, as in Active Directory.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LdapSearch {
    /// The console's own account, which may read people and groups.
    pub bind_dn: String,
    /// The file with its password.
    pub password_file: PathBuf,
    /// Where people are searched.
    pub base: String,
    /// Which entry is a person's, with `{name}` for the name.
    pub filter: String,
}

impl Ldap {
    fn check(&self) -> Result<(), &'static str> {
        let is_filter = |filter: &str, blank: &str| {
            filter.contains(blank) && ldap3::parse_filter(filter.replace(blank, "x")).is_ok()
        };
        let obstacles = [
            (!self.url.starts_with("ldaps://"), "ldap.url must begin with ldaps://"),
            (self.user_dn.is_some() == self.search.is_some(), "ldap must have either user_dn or search"),
            (self.user_dn.as_ref().is_some_and(|dn| !dn.contains("{name}")), "ldap.user_dn lacks {name}"),
            (self.search.as_ref().is_some_and(|it| it.bind_dn.is_empty()), "ldap.search.bind_dn is empty"),
            (
                self.search.as_ref().is_some_and(|it| !is_filter(&it.filter, "{name}")),
                "ldap.search.filter must be a filter with {name}, such as (sAMAccountName={name})",
            ),
            (
                self.group_filter.as_ref().is_some_and(|it| !is_filter(it, "{dn}")),
                "ldap.group_filter must be a filter with {dn}, such as (member={dn})",
            ),
        ];
        obstacles.into_iter().find(|(holds, _)| *holds).map_or(Ok(()), |(_, why)| Err(why))
    }
}

/// An OpenID Connect provider.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Oidc {
    /// The issuer, exactly as its tokens name it.
    pub issuer: String,
    /// The algorithms that its tokens may be signed with.
    pub algorithms: Vec<String>,
    /// The CAs that may sign its certificate, PEM. Required for `https`.
    pub ca_certificate: Option<PathBuf>,
    /// The console's name there.
    pub client_id: String,
    /// The file with its secret.
    pub client_secret_file: PathBuf,
    /// The scopes to ask for; `openid profile` without it.
    pub scope: Option<String>,
    /// The claim with a person's name; `preferred_username` without it.
    pub name_claim: Option<String>,
    /// The claim with a person's groups; `groups` without it.
    pub groups_claim: Option<String>,
    /// Groups as that claim names them.
    pub roles: Groups,
}

/// A gateway, and an access key whose rights bound what the console can do with objects.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct S3 {
    /// Where the console and browsers reach the gateway.
    pub url: String,
    /// The CAs that may sign its certificate, PEM. Required for `https`.
    pub ca_certificate: Option<PathBuf>,
    /// The key's id.
    pub access_key: String,
    /// The file with its secret.
    pub secret_file: PathBuf,
}

/// A server that the console asks.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    /// `https`, or `http` on loopback.
    pub url: String,
    /// The CAs that may sign its certificate, PEM. Required for `https`.
    pub ca_certificate: Option<PathBuf>,
}

/// Returns a URL as browsers name its origin, and fails if it is more than that.
pub fn origin_of(url: &str) -> Result<String, String> {
    let wrong = || format!("\"{url}\" is not SCHEME://HOST[:PORT]");
    let uri: http::Uri = url.parse().map_err(|_| wrong())?;
    let (scheme, authority) = uri.scheme_str().zip(uri.authority()).ok_or_else(wrong)?;
    let is_plain = |one: char| one.is_ascii_alphanumeric() || ".-:[]".contains(one);
    if uri.path_and_query().is_some_and(|rest| rest != "/") || !authority.as_str().chars().all(is_plain) {
        return Err(wrong());
    }
    let usual = if scheme == "https" { ":443" } else { ":80" };
    Ok(format!("{scheme}://{}", authority.as_str().strip_suffix(usual).unwrap_or(authority.as_str())).to_lowercase())
}

impl Settings {
    /// Checks what needs no file, and has the paths start at a folder.
    pub fn checked(mut self, base: &Path) -> Result<Settings, String> {
        self.url = origin_of(&self.url).map_err(|why| format!("url: {why}"))?;
        let mut paths = vec![&mut self.profile, &mut self.data, &mut self.tls_certificate, &mut self.tls_private_key];
        paths.extend(self.client_ca.iter_mut().chain(&mut self.password_blocklist));
        if let Some(ldap) = &mut self.ldap {
            ldap.check()?;
            paths.push(&mut ldap.ca_certificate);
            paths.extend(ldap.search.iter_mut().map(|search| &mut search.password_file));
        }
        paths.extend(
            self.oidc.iter_mut().flat_map(|it| it.ca_certificate.iter_mut().chain([&mut it.client_secret_file])),
        );
        paths.extend(self.s3.iter_mut().flat_map(|s3| s3.ca_certificate.iter_mut().chain([&mut s3.secret_file])));
        paths.extend(self.alertmanager.iter_mut().flat_map(|it| &mut it.ca_certificate));
        paths.into_iter().for_each(|path| *path = base.join(&*path));
        self.service.iter_mut().for_each(|service| service.sha256 = service.sha256.replace(':', "").to_lowercase());
        let is_digest = |text: &str| text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_web = |url: &String| url.starts_with("https://") || url.starts_with("http://");
        let obstacles = [
            (!self.url.starts_with("https://"), "url must begin with https://"),
            (self.service.is_empty() != self.client_ca.is_none(), "service and client_ca go together"),
            (self.service.iter().any(|it| !is_digest(&it.sha256)), "service.sha256 has 64 hexadecimal digits"),
            (!self.grafana_url.as_ref().is_none_or(is_web), "grafana_url must begin with https:// or http://"),
        ];
        obstacles.into_iter().find(|(holds, _)| *holds).map_or(Ok(self), |(_, why)| Err(why.into()))
    }
}
