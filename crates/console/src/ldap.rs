//! Sign-in by LDAP: a directory checks a user's password and the user's groups, over TLS only.
//!
//! The user's entry is either derived from the name, or found by a search under the console's own LDAP account.

use crate::settings::{self, LdapSearch, Role};
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchResult, dn_escape, ldap_escape};
use plinth_remote::connection::{AnyError, with_versions};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// How long the directory may take for all of it.
const TIME_MAX: Duration = Duration::from_secs(10);
/// Results of a bind that mean that the directory can't tell now: busy, unavailable (RFC 4511, appendix A).
const TRY_LATER: [u32; 2] = [51, 52];
/// Results of a search for a group that is not there: referral, no such object, invalid name.
const NO_SUCH_GROUP: [u32; 3] = [10, 32, 34];

/// A directory.
pub struct Directory {
    settings: settings::Ldap,
    /// Whom its connections trust.
    tls: Arc<rustls::ClientConfig>,
    /// The password of the console's own account; empty without one.
    own_password: Zeroizing<String>,
}

impl Directory {
    /// Takes checked settings, and the text of the file with the console's own password, if they name one.
    pub fn new(settings: settings::Ldap, tls: Arc<rustls::ClientConfig>, text: Option<&str>) -> Result<Self, String> {
        let line = text.map(|text| text.trim_end_matches(['\r', '\n']));
        if line.is_some_and(|line| line.is_empty() || line.contains(char::is_control)) {
            return Err("ldap.search.password_file must hold one line".into());
        }
        Ok(Directory { settings, tls, own_password: line.unwrap_or_default().to_owned().into() })
    }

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
        let (connection, mut ldap) = match LdapConnAsync::with_settings(options, &self.settings.url).await {
            Err(LdapError::Io { source }) => return Err(with_versions(source, &self.tls).into()),
            connected => connected?,
        };
        // Dropping the set closes the connection.
        let mut driver = tokio::task::JoinSet::new();
        driver.spawn(connection.drive());
        let person = match &self.settings.search {
            Some(search) => self.find_person(&mut ldap, search, name).await?,
            None => self.settings.user_dn.as_ref().map(|dn| dn.replace("{name}", &dn_escape(name))),
        };
        let Some(person) = person else { return Ok(None) };
        match ldap.simple_bind(&person, password).await? {
            bound if bound.rc == 0 => {}
            bound if TRY_LATER.contains(&bound.rc) => return Err(bound.to_string().into()),
            _ => return Ok(None),
        }
        // People may not be allowed to read their own groups.
        if let Some(search) = &self.settings.search {
            self.bind_own(&mut ldap, search).await?;
        }
        let filter = self.settings.group_filter.as_deref().unwrap_or("(member={dn})");
        let (filter, base) = (filter.replace("{dn}", &ldap_escape(&person)), self.settings.group_base.to_lowercase());
        // Only the groups with a role are asked about: following all nested groups of a large domain takes too long.
        let is_below_base = |group: &str| group.to_lowercase().replace(", ", ",").ends_with(&base.replace(", ", ","));
        for (role, group) in self.settings.roles.highest_first() {
            if !is_below_base(group) {
                continue;
            }
            let SearchResult(found, result) = ldap.search(group, Scope::Base, &filter, ["1.1"]).await?;
            if !NO_SUCH_GROUP.contains(&result.rc) {
                result.success()?;
            }
            if found.iter().any(|entry| !entry.is_ref()) {
                return Ok(Some(role));
            }
        }
        Ok(None)
    }

    async fn bind_own(&self, ldap: &mut Ldap, search: &LdapSearch) -> Result<(), AnyError> {
        match ldap.simple_bind(&search.bind_dn, &self.own_password).await? {
            bound if bound.rc == 0 => Ok(()),
            bound => Err(format!("it refuses ldap.search.bind_dn: {bound}").into()),
        }
    }

    async fn find_person(&self, ldap: &mut Ldap, search: &LdapSearch, name: &str) -> Result<Option<String>, AnyError> {
        self.bind_own(ldap, search).await?;
        let mut people = find(ldap, &search.base, &search.filter.replace("{name}", &ldap_escape(name))).await?;
        if people.len() > 1 {
            return Err(format!("ldap.search.filter finds {} people of this name", people.len()).into());
        }
        // A bind with an empty name may succeed as an anonymous one.
        Ok(people.pop().filter(|person| !person.is_empty()))
    }
}

/// Returns the distinguished names of the entries below `base` that match. Referrals are not followed.
async fn find(ldap: &mut Ldap, base: &str, filter: &str) -> Result<Vec<String>, AnyError> {
    // 1.1 asks for no attributes.
    let (found, _) = ldap.search(base, Scope::Subtree, filter, ["1.1"]).await?.success()?;
    // The library's own reader of entries panics on a malformed one.
    let name_of = |entry: ldap3::ResultEntry| {
        String::from_utf8(entry.0.expect_constructed()?.into_iter().next()?.expect_primitive()?).ok()
    };
    Ok(found.into_iter().filter(|entry| !entry.is_ref()).filter_map(name_of).collect())
}
