//! The console's user accounts, stored in one file in the console's folder.
//!
//! They are not stored in the cluster, so that operators can sign in while it has no majority. Every user has an
//! account here, even if LDAP or OpenID Connect checks the password, because the account holds the second factor.

use crate::env::Files;
use crate::password::{self, Hash};
use crate::settings::{Role, Settings};
use data_encoding::BASE32_NOPAD;
use plinth_diagnostics::answer::Time;
use plinth_iam::secret::draw;
use plinth_protocol::access::add_ended_links;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// The version of the file.
const VERSION: u32 = 1;
/// Longest name of an account, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// An account of the console, without its secrets.
#[derive(Serialize, JsonSchema)]
pub struct AccountItem {
    /// The name to sign in with.
    pub name: String,
    /// Who checks the password.
    #[schemars(extend("enum" = ["local", "ldap", "oidc"]))]
    pub source: &'static str,
    /// The role of a local account.
    pub role: Option<Role>,
    /// When it last gave a one-time code.
    pub last_code: Option<Time>,
    /// Whether failures have locked it.
    pub locked: bool,
}

/// Who checks a person's password, and says their role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// The console itself.
    Local(Role),
    /// The directory.
    Ldap,
    /// The OpenID Connect provider.
    Oidc,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Account {
    pub source: Source,
    /// Differs after each reset and each change of the password: that ends sessions, and the locks of addresses.
    pub generation: u32,
    /// The secret of its one-time codes, in Base32.
    pub factor: String,
    /// The step of the last code that was used.
    pub last_step: u64,
    /// Wrong codes in a row from somebody who had the password or a session.
    pub wrong_codes: u32,
    pub locked_until_ms: u64,
    /// Who has given its first code, as the identity provider knows them. People may be able to change their names there.
    pub subject: Option<String>,
    /// The present password, then the earlier ones.
    pub passwords: Vec<Hash>,
    /// When the present one was chosen; 0 if an administrator has drawn it.
    pub password_set_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    version: u32,
    accounts: BTreeMap<String, Account>,
}

/// What a person needs for the first sign-in. It is shown once.
pub struct Enrolment {
    /// The first password of a local account.
    pub password: Option<String>,
    /// The secret of the one-time codes, in Base32.
    pub factor: String,
    /// The same as authenticator apps read it.
    pub uri: String,
}

impl Enrolment {
    /// Draws the URI as a QR code for a dark terminal.
    pub fn picture(&self) -> String {
        use qrcode::render::unicode::Dense1x2::{Dark, Light};
        let code = qrcode::QrCode::new(&self.uri).ok();
        code.map(|code| code.render().dark_color(Light).light_color(Dark).build()).unwrap_or_default()
    }
}

/// The file of accounts. Each call reads it anew, since commands change it beside the running console.
#[derive(Clone)]
pub struct Accounts {
    files: Arc<dyn Files>,
    file: PathBuf,
}

/// Returns whether a text can be the name of an account. It needs no escape in a distinguished name, a URL or a log.
pub(crate) fn is_name(name: &str) -> bool {
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-' | b'@');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain)
}

pub(crate) fn new_generation() -> u32 {
    u32::from_le_bytes(draw())
}

impl Accounts {
    /// Names the accounts of a console.
    pub fn of(settings: &Settings, files: Arc<dyn Files>) -> Accounts {
        Accounts { files, file: settings.data.join("accounts.json") }
    }

    /// Shows `change` all accounts, and returns its result once what it has changed is durable.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut BTreeMap<String, Account>) -> T) -> Result<T, String> {
        let (mut change, mut result) = (Some(change), Err("it is damaged, or of a newer version".to_owned()));
        let updated = self.files.update(&self.file, &mut |text| {
            let none = Content { version: VERSION, accounts: BTreeMap::new() };
            let mut content = if text.is_empty() { none } else { serde_json::from_str(text).ok()? };
            let before = (content.version == VERSION).then(|| content.accounts.clone())?;
            result = Ok(change.take()?(&mut content.accounts));
            (content.accounts != before).then(|| format!("{:#}\n", json!(content)))
        });
        updated.map_err(|error| error.to_string()).and(result).map_err(|why| format!("{}: {why}", self.file.display()))
    }

    pub(crate) fn get(&self, name: &str) -> Result<Option<Account>, String> {
        self.update(|all| all.get(name).cloned())
    }

    /// Makes an account.
    pub fn add(&self, name: &str, source: Source) -> Result<Enrolment, String> {
        if !is_name(name) {
            return Err(format!("a name has up to {NAME_BYTES_MAX} small letters, digits and . _ - @"));
        }
        self.update(|all| match all.contains_key(name) {
            true => Err(format!("there is an account {name}; for new secrets: plinth console user reset {name}")),
            false => Ok(enrol(all, name, source, Vec::new())),
        })?
    }

    /// Gives an account a new factor and a new first password. Its sessions and locks end.
    pub fn reset(&self, name: &str) -> Result<Enrolment, String> {
        let reset = self.update(|all| all.remove(name).map(|old| enrol(all, name, old.source, old.passwords)))?;
        reset.ok_or_else(|| format!("there is no account {name}"))
    }

    /// Removes an account. Its sessions end.
    pub fn remove(&self, name: &str) -> Result<(), String> {
        self.update(|all| all.remove(name).map(drop))?.ok_or_else(|| format!("there is no account {name}"))
    }

    /// Notes that the links and forms end which were signed for an account until now. The running console tells the cluster.
    pub fn end_links(&self, name: &str, now_ms: u64) -> Result<(), String> {
        self.update_ended_links(&[(now_ms, name.into())], now_ms).map(drop)
    }

    /// Returns the times and names of [`Accounts::end_links`], as long as such a link may be unexpired.
    pub fn ended_links(&self, now_ms: u64) -> Result<Vec<(u64, String)>, String> {
        self.update_ended_links(&[], now_ms)
    }

    fn update_ended_links(&self, new: &[(u64, String)], now_ms: u64) -> Result<Vec<(u64, String)>, String> {
        // A file of its own: older versions refuse a file of accounts with a field that they don't know.
        let (file, mut all) = (self.file.with_file_name("ended-links.json"), Vec::<(u64, String)>::new());
        let updated = self.files.update(&file, &mut |text| {
            all = serde_json::from_str(text).unwrap_or_default();
            add_ended_links(&mut all, new, now_ms);
            serde_json::to_string(&all).ok().filter(|_| !new.is_empty())
        });
        updated.map(|()| all).map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Lists the accounts, without their secrets.
    pub fn list(&self, now_ms: u64) -> Result<Vec<AccountItem>, String> {
        let item = |(name, account): (&String, &Account)| {
            let (source, role) = match account.source {
                Source::Local(role) => ("local", Some(role)),
                Source::Ldap => ("ldap", None),
                Source::Oidc => ("oidc", None),
            };
            let used = (account.last_step > 0).then(|| Time(account.last_step.saturating_mul(crate::totp::STEP_MS)));
            AccountItem { name: name.clone(), source, role, last_code: used, locked: account.locked_until_ms > now_ms }
        };
        self.update(|all| all.iter().map(item).collect())
    }
}

fn enrol(all: &mut BTreeMap<String, Account>, name: &str, source: Source, mut passwords: Vec<Hash>) -> Enrolment {
    let (factor, password) =
        (BASE32_NOPAD.encode(&draw::<20>()), matches!(source, Source::Local(_)).then(password::draw_first));
    passwords.splice(..0, password.as_deref().map(Hash::of));
    passwords.truncate(password::HISTORY_MAX);
    let uri = format!("otpauth://totp/Plinth:{name}?secret={factor}&issuer=Plinth");
    let account = Account {
        source,
        generation: new_generation(),
        factor: factor.clone(),
        last_step: 0,
        wrong_codes: 0,
        locked_until_ms: 0,
        subject: None,
        passwords,
        password_set_ms: 0,
    };
    all.insert(name.into(), account);
    Enrolment { password, factor, uri }
}
