//! The entrance of a demo's console: a link that signs in once, over plain HTTP on loopback.
//!
//! No setting reaches it. Only `Server::of_demo` makes one, so no other cluster can be entered this way.

use data_encoding::BASE64URL_NOPAD;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use plinth_iam::secret::{draw, sha256};

/// The person whom the link signs in.
pub const PERSON: &str = "demo";

/// The digest of the one secret that works.
#[derive(PartialEq)]
pub enum Entrance {
    /// That of the link.
    Open([u8; 32]),
    /// That of the session, which lasts as long as the demo.
    Entered([u8; 32]),
    /// The session was ended.
    Left,
    /// Every other console.
    Closed,
}

impl Entrance {
    /// Returns one, and the secret of its link.
    pub fn open() -> (Entrance, String) {
        let secret = BASE64URL_NOPAD.encode(&draw::<32>());
        (Entrance::Open(sha256(secret.as_bytes())), secret)
    }

    /// Trades the link's secret for the token of a session.
    pub fn enter(&mut self, secret: &str) -> Option<String> {
        let token =
            (*self == Entrance::Open(sha256(secret.as_bytes()))).then(|| BASE64URL_NOPAD.encode(&draw::<32>()))?;
        *self = Entrance::Entered(sha256(token.as_bytes()));
        Some(token)
    }

    /// Ends the session of a demo.
    pub fn leave(&mut self) {
        if *self != Entrance::Closed {
            *self = Entrance::Left;
        }
    }

    /// Returns whether a token is that of the session.
    pub fn admits(&self, token: &str) -> bool {
        *self == Entrance::Entered(sha256(token.as_bytes()))
    }
}

fn rewrite(headers: &mut HeaderMap, name: HeaderName, change: fn(&str) -> String) {
    for (_, value) in headers.iter_mut().filter(|(known, _)| **known == name) {
        if let Some(changed) = value.to_str().ok().and_then(|text| HeaderValue::try_from(change(text)).ok()) {
            *value = changed;
        }
    }
}

/// Gives the cookies names and attributes that all browsers take without TLS.
pub async fn plain_cookies(
    mut request: axum::extract::Request,
    next: axum::middleware::Next,
) -> axum::response::Response {
    rewrite(request.headers_mut(), header::COOKIE, |text| text.replace("plinth-demo-", "__Host-"));
    let mut response = next.run(request).await;
    rewrite(response.headers_mut(), header::SET_COOKIE, |text| {
        text.replacen("__Host-", "plinth-demo-", 1).replace(" Secure;", "").replace("=Strict", "=Lax")
    });
    response
}
