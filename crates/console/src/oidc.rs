//! Sign-in at an OpenID Connect provider: the authorization code flow with PKCE (RFC 7636).
//!
//! The console stores no state while a browser is at the provider. State, nonce and verifier are derived from a secret
//! in a cookie.

use crate::env::World;
use crate::settings::{self, Role};
use bytes::Bytes;
use data_encoding::{BASE64, BASE64URL_NOPAD};
use form_urlencoded::Serializer;
use http::{Request, header};
use plinth_iam::secret::sha256;
use plinth_remote::connection::{self, AnyError};
use serde_json::Value;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

/// Where the provider sends a browser back to.
pub const CALLBACK: &str = "/oidc/callback";
/// How long the provider may take for one answer.
const TIME_MAX: Duration = Duration::from_secs(10);

/// A provider.
pub struct Provider {
    settings: settings::Oidc,
    secret: Zeroizing<String>,
    tls: Option<TlsConnector>,
    callback: String,
    /// Its endpoints for authorization and for tokens, once it has told them.
    endpoints: OnceCell<[String; 2]>,
}

fn derive(secret: &str, purpose: &str) -> String {
    BASE64URL_NOPAD.encode(&sha256(format!("{purpose} {secret}").as_bytes()))
}

impl Provider {
    /// Names a provider for the console at an origin. It is not asked yet.
    pub fn new(settings: settings::Oidc, secret: Zeroizing<String>, tls: Option<TlsConnector>, origin: &str) -> Self {
        Provider { settings, secret, tls, callback: format!("{origin}{CALLBACK}"), endpoints: OnceCell::new() }
    }

    async fn ask(&self, request: Request<Bytes>) -> Result<Value, AnyError> {
        Ok(serde_json::from_slice(&connection::fetch(request, self.tls.as_ref(), TIME_MAX).await?)?)
    }

    async fn endpoints(&self) -> Result<&[String; 2], AnyError> {
        let discover = || async {
            let url = format!("{}/.well-known/openid-configuration", self.settings.issuer.trim_end_matches('/'));
            let found = self.ask(Request::get(url).body(Bytes::new())?).await?;
            if found["issuer"] != self.settings.issuer {
                return Err("the discovery document names another issuer".into());
            }
            let endpoints = ["authorization_endpoint", "token_endpoint"]
                .map(|it| found[it].as_str().unwrap_or_default().to_owned());
            for endpoint in &endpoints {
                connection::address(&endpoint.parse()?, self.tls.is_some())?;
            }
            Ok(endpoints)
        };
        self.endpoints.get_or_try_init(discover).await
    }

    /// Returns where a browser with this secret signs in.
    pub async fn begin(&self, secret: &str) -> Result<String, AnyError> {
        let [endpoint, _] = self.endpoints().await?;
        let challenge = BASE64URL_NOPAD.encode(&sha256(derive(secret, "verifier").as_bytes()));
        let query = Serializer::new(String::new())
            .extend_pairs([
                ("response_type", "code"),
                ("client_id", &self.settings.client_id),
                ("redirect_uri", &self.callback),
            ])
            .append_pair("scope", self.settings.scope.as_deref().unwrap_or("openid profile"))
            .extend_pairs(["state", "nonce"].map(|purpose| (purpose, derive(secret, purpose))))
            .extend_pairs([("code_challenge", &*challenge), ("code_challenge_method", "S256")])
            .finish();
        Ok(format!("{endpoint}{}{query}", if endpoint.contains('?') { '&' } else { '?' }))
    }

    /// Exchanges the code that a browser brings back, and returns the person's name, subject and role.
    pub async fn finish(
        &self,
        world: &World,
        secret: &str,
        state: &str,
        code: &str,
    ) -> Result<(String, String, Role), AnyError> {
        if secret.is_empty() || state != derive(secret, "state") {
            return Err("this browser has not begun this sign-in".into());
        }
        let body = Serializer::new(String::new())
            .extend_pairs([("grant_type", "authorization_code"), ("code", code), ("redirect_uri", &self.callback)])
            .append_pair("code_verifier", &derive(secret, "verifier"))
            .finish();
        let settings::Oidc { issuer, client_id, name_claim, groups_claim, roles, .. } = &self.settings;
        let [id, password] = [client_id, &*self.secret]
            .map(|it| form_urlencoded::byte_serialize(it.trim().as_bytes()).collect::<String>());
        let request = Request::post(&self.endpoints().await?[1])
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(header::AUTHORIZATION, format!("Basic {}", BASE64.encode(format!("{id}:{password}").as_bytes())));
        let answer = self.ask(request.body(body.into())?).await?;
        let token = answer["id_token"].as_str().ok_or("the provider has sent no ID token")?;
        let claims = plinth_iam::oidc::verify(&*world.issuers, token, (world.clock)()).await?.claims();
        let claim = |name: &str| claims.get(name).map_or(&[][..], Vec::as_slice);
        let is_ours = claim("aud").contains(client_id) && claim("azp").iter().all(|party| party == client_id);
        if claim("iss") != [issuer.clone()] || !is_ours || claim("nonce") != [derive(secret, "nonce")] {
            return Err("the ID token is not meant for this sign-in".into());
        }
        let [name] = claim(name_claim.as_deref().unwrap_or("preferred_username")) else {
            return Err("the ID token has no name".into());
        };
        let groups = claim(groups_claim.as_deref().unwrap_or("groups"));
        let role = roles.role(|wanted| groups.iter().any(|group| group == wanted));
        Ok((
            name.to_ascii_lowercase(),
            claim("sub").concat(),
            role.ok_or_else(|| format!("no group of {name} gives a role"))?,
        ))
    }
}
