//! Tests that forged session tokens are refused.

use super::*;
use crate::keys::Service;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use plinth_protocol::iam::{ACCOUNT_NONE, AccountRow, AccountState, KeyRow, Label, RoleRow};
use serde_json::{Value, json};

const WRAPPING_KEY: &[u8] = &[7; 32];
const NOW_S: u64 = 1_800_000_000;
const NOW_MS: u64 = NOW_S * 1000;

fn role(id: &str, revoke_before_ms: Option<u64>) -> Edit {
    let label = Label { name: "loader".into(), id: id.into(), path: "/".into(), ..Label::default() };
    Edit::Put(Entity::Role(RoleRow { label, revoke_before_ms, ..RoleRow::default() }))
}

fn draw(now_ms: u64) -> SessionKeyRow {
    draw_session_key(&WrappingKey::new(3, WRAPPING_KEY), now_ms).unwrap()
}

fn session() -> (Directory, SessionKeyRow, SessionClaims) {
    let (mut directory, key) = (Directory::default(), draw(0));
    directory.edit(ACCOUNT_NONE, rotate(&directory, key.clone()).unwrap());
    directory.edit("a", vec![Edit::Put(Entity::Account(AccountRow::new(0))), role("R1", None)]);
    (
        directory,
        key,
        SessionClaims { jti: "S".into(), ..SessionClaims::new("a", Parent::Role("R1".into()), NOW_MS, 900) },
    )
}

fn credential(directory: &Directory, token: &SessionToken) -> Result<Credential, KeyError> {
    let attempt = Attempt { access_key: "S", token: None, source: [0; 4].into(), service: Service::S3, now_ms: NOW_MS };
    token.credential(directory, &attempt, WRAPPING_KEY)
}

fn is_accepted(directory: &Directory, text: &str) -> bool {
    SessionToken::verify(directory, text).is_ok_and(|token| credential(directory, &token).is_ok())
}

#[test]
fn c12_tokens_that_the_named_key_has_not_signed_are_refused() {
    let (mut directory, key, claims) = session();
    let (second, text) = (draw(1), claims.sign(&key, WRAPPING_KEY).unwrap());
    directory.edit(ACCOUNT_NONE, rotate(&directory, second.clone()).unwrap());
    assert!(is_accepted(&directory, &text));
    let message = |alg: &str| {
        let header = URL_SAFE_NO_PAD.encode(json!({"alg": alg, "kid": key.id}).to_string());
        format!("{header}.{}", text.split('.').nth(1).unwrap())
    };
    let mut corpus = ["none", "None", "ES256"].map(|alg| message(alg) + ".").to_vec();
    corpus.push(format!("{}.{}", message("ES256"), URL_SAFE_NO_PAD.encode([0; 64])));
    let (of_session, of_user) = (claims.secret(&key, WRAPPING_KEY).unwrap(), secret::draw_access_key().secret);
    for known in [&key.public_key[..], of_session.as_bytes(), of_user.as_bytes()] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, known), message("HS256").as_bytes());
        corpus.push(format!("{}.{}", message("HS256"), URL_SAFE_NO_PAD.encode(tag)));
    }
    for (id, signer) in [(&key.id[..], &draw(0)), (&second.id, &key), ("unknown", &key), ("", &key)] {
        corpus.push(claims.sign(&SessionKeyRow { id: id.into(), ..signer.clone() }, WRAPPING_KEY).unwrap());
    }
    for (at, byte) in text.bytes().enumerate() {
        corpus.extend([text[..at].to_owned(), format!("{}{}{}", &text[..at], char::from(byte ^ 1), &text[at + 1..])]);
    }
    for forged in corpus {
        assert!(!is_accepted(&directory, &forged), "{forged}");
    }
}

#[test]
fn c12_signed_tokens_with_wrong_claims_are_refused() {
    let (directory, key, claims) = session();
    let private = EncodingKey::from_ec_der(&unwrap_bytes(WRAPPING_KEY, &key.wrapped_private_key).unwrap());
    let header = Header { kid: Some(key.id), ..Header::new(ALGORITHM) };
    let accepts = |change: &Value| {
        let mut changed = json!(claims);
        changed.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        is_accepted(&directory, &jsonwebtoken::encode(&header, &changed, &private).unwrap())
    };
    assert!(accepts(&json!({"exp": NOW_S + 1})));
    for change in [
        json!({"iss": "other"}),
        json!({"aud": "other"}),
        json!({"jti": "OTHER"}),
        json!({"exp": NOW_S}),
        json!({"exp": NOW_S + SESSION_S_MAX + 1}),
        json!({"nbf": NOW_S + 901, "exp": NOW_S + 3600}),
        json!({"account": "other"}),
        json!({"epoch": [0, directory.epoch().number + 1]}),
        json!({"parent": null}),
        json!({"parent": {"key": "GONE"}}),
        json!({"policy": "{}"}),
        json!({"name": "n".repeat(TOKEN_BYTES_MAX)}),
        json!({"unknown": 1}),
    ] {
        assert!(!accepts(&change), "{change}");
    }
}

#[test]
fn c12_a_verified_token_is_refused_after_each_kind_of_revocation() {
    let (directory, key, claims) = session();
    let token = SessionToken::verify(&directory, &claims.sign(&key, WRAPPING_KEY).unwrap()).unwrap();
    let account = |row| Edit::Put(Entity::Account(row));
    for (owner, edit, survives) in [
        ("a", role("R1", None), true),
        // By a clock that is behind, or decided before the session and committed after it.
        ("a", role("R1", Some(1)), false),
        ("a", account(AccountRow { revoke_before_ms: Some(1), ..AccountRow::new(0) }), false),
        ("a", role("R1", Some(NOW_MS + 1)), false),
        ("a", role("R2", None), false),
        ("a", account(AccountRow { revoke_before_ms: Some(NOW_MS + 1), ..AccountRow::new(0) }), false),
        ("a", account(AccountRow { state: AccountState::Suspended, ..AccountRow::new(0) }), false),
        (ACCOUNT_NONE, Edit::Remove((EntityKind::SessionKey, key.id.clone())), false),
        (ACCOUNT_NONE, Edit::Put(Entity::SessionKey(SessionKeyRow { id: key.id.clone(), ..draw(0) })), false),
    ] {
        let mut changed = directory.clone();
        changed.edit(owner, vec![edit.clone()]);
        assert_eq!(credential(&changed, &token).is_ok(), survives, "{edit:?}");
    }
}

#[test]
fn exchanges_keep_a_bearer_token_alive_for_no_longer_than_the_longest_session() {
    use catalog::{Bearer, CATALOG_SESSION_S_MAX};
    let (mut directory, key, _) = session();
    let access_key = KeyRow {
        id: "K".into(),
        wrapped_secret: WrappingKey::new(3, WRAPPING_KEY).wrap("secret").unwrap().into(),
        subject: Subject::Root,
        created_ms: NOW_MS,
        description: None,
        inactive: false,
        expires_ms: None,
        activated_ms: None,
    };
    directory.edit("a", vec![Edit::Put(Entity::Key(access_key))]);
    let attempt = Attempt { access_key: "K", token: None, source: [0; 4].into(), service: Service::S3, now_ms: NOW_MS };
    let holder = Credential::of_key(&directory, &attempt, WRAPPING_KEY).unwrap();
    let (mut now_ms, mut end_ms) = (NOW_MS, 0);
    let mut next = Bearer::sign_in(&directory, &holder, now_ms, CATALOG_SESSION_S_MAX);
    while let Some(claims) = next.filter(|_| now_ms < NOW_MS + 2 * SESSION_S_MAX * 1000) {
        (now_ms, end_ms) = (now_ms + CATALOG_SESSION_S_MAX * 500, claims.expires_ms());
        let bearer = Bearer::verify(&directory, &claims.sign(&key, WRAPPING_KEY).unwrap(), now_ms).unwrap();
        next = bearer.renew(now_ms, CATALOG_SESSION_S_MAX);
    }
    assert_eq!(end_ms, NOW_MS + SESSION_S_MAX * 1000);
}

#[test]
fn a_secret_depends_on_the_seed_and_the_session() {
    let (_, key, claims) = session();
    let secret = claims.secret(&key, WRAPPING_KEY);
    assert_ne!(
        secret,
        claims.secret(&SessionKeyRow { wrapped_seed: draw(0).wrapped_seed, ..key.clone() }, WRAPPING_KEY)
    );
    assert_ne!(secret, SessionClaims { jti: "T".into(), ..claims }.secret(&key, WRAPPING_KEY));
}

#[test]
fn rotation_removes_only_keys_without_sessions() {
    let (mut directory, ..) = session();
    for _ in 1..SESSION_KEYS_MAX {
        let key = draw(NOW_MS);
        directory.edit(ACCOUNT_NONE, rotate(&directory, key.clone()).unwrap());
        assert_eq!(signing_key(&directory).unwrap().id, key.id);
    }
    assert_eq!(rotate(&directory, draw(NOW_MS + SESSION_S_MAX * 1000)), None);
    directory.edit(ACCOUNT_NONE, rotate(&directory, draw(2 * NOW_MS)).unwrap());
    assert_eq!(directory.session_keys().len(), 2);
}

#[test]
fn a_session_in_use_ends_with_its_time_and_its_signing_key() {
    let (mut directory, key, claims) = session();
    let token = SessionToken::verify(&directory, &claims.sign(&key, WRAPPING_KEY).unwrap()).unwrap();
    let in_use = credential(&directory, &token).unwrap();
    assert!(matches!(in_use.check(&directory, claims.exp * 1000), Err(KeyError::ExpiredToken)));
    directory.edit(ACCOUNT_NONE, vec![Edit::Remove((EntityKind::SessionKey, key.id))]);
    assert!(matches!(in_use.check(&directory, NOW_MS), Err(KeyError::RevokedToken)));
}
