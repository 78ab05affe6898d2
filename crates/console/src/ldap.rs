//! Has an LDAP directory check a password and name a person's groups, over TLS only. The console has no account there.

use crate::settings::{self, Role};
use ldap3::{LdapConnAsync, LdapConnSettings, Scope, dn_escape, ldap_escape};
use plinth_remote::connection::AnyError;
use std::sync::Arc;
use std::time::Duration;

/// How long the directory may take for all of it.
const TIME_MAX: Duration = Duration::from_secs(10);
/// Results of a bind that mean that the directory can't tell now: busy, unavailable (RFC 4511, appendix A).
const TRY_LATER: [u32; 2] = [51, 52];

/// A directory.
pub struct Directory {
    /// Its settings.
    pub settings: settings::Ldap,
    /// Whom its connections trust.
    pub tls: Arc<rustls::ClientConfig>,
}

impl Directory {
    /// Returns a person's role; none if the password is wrong or no group gives one.
    pub async fn role_of(&self, name: &str, password: &str) -> Result<Option<Role>, AnyError> {
        // Directories take a bind without a password for an anonymous one, and let it succeed (RFC 4513, 5.1.2).
        if password.is_empty() || password.contains('\0') {
            return Ok(None);
        }
        tokio::time::timeout(TIME_MAX, self.ask(name, password)).await?
    }

    async fn ask(&self, name: &str, password: &str) -> Result<Option<Role>, AnyError> {
        let options = LdapConnSettings::new().set_config(self.tls.clone());
        let (connection, mut ldap) = LdapConnAsync::with_settings(options, &self.settings.url).await?;
        // Dropping the set closes the connection.
        let mut driver = tokio::task::JoinSet::new();
        driver.spawn(connection.drive());
        let person = self.settings.user_dn.replace("{name}", &dn_escape(name));
        match ldap.simple_bind(&person, password).await? {
            bound if bound.rc == 0 => {}
            bound if TRY_LATER.contains(&bound.rc) => return Err(bound.to_string().into()),
            _ => return Ok(None),
        }
        let filter = format!("(member={})", ldap_escape(&person));
        // 1.1 asks for no attributes.
        let (found, _) = ldap.search(&self.settings.group_base, Scope::Subtree, &filter, ["1.1"]).await?.success()?;
        // The library's own reader of entries panics on a malformed one.
        let name_of = |entry: ldap3::ResultEntry| entry.0.expect_constructed()?.into_iter().next()?.expect_primitive();
        let groups: Vec<Vec<u8>> = found.into_iter().filter(|entry| !entry.is_ref()).filter_map(name_of).collect();
        Ok(self.settings.roles.role(|wanted| groups.iter().any(|group| group.eq_ignore_ascii_case(wanted.as_bytes()))))
    }
}
