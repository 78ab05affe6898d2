//! Verification of request signatures: one verifier for every form of SigV4, and for version 2 where it is switched on.
//!
//! Header and query credentials, plain and chunked payloads, with and without trailers: all of them
//! pass [`Verifier::verify`], which returns who asked and how the body must be checked. Reference:
//! "Authenticating Requests (AWS Signature Version 4)" of the S3 API.

mod canonical;
mod v2;
mod validity;

use aws_lc_rs::{constant_time, digest, hmac};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use http::header;
use plinth_protocol::meta::is_access_key_id;
use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use crate::error::{Code, S3Error, S3Result};
use crate::http::dates::Seconds;
use crate::http::head::Head;
use canonical::{canonical_request, check_headers_are_signed, has_credentials_in_query, without_keys};
use plinth_iam::Directory;
use plinth_iam::keys::{Attempt, DerivedKeys, KeyError, Service};
use plinth_iam::principal::Principal;
pub use plinth_iam::{Credential, KeyRing, StaticKeys};
pub use v2::check_expiry as check_v2_expiry;
use validity::{PRESIGNED_S_MAX, SKEW_S_MAX, expired, iso, skewed};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const TOKEN: &str = "x-amz-security-token";
const PAYLOAD_HASH: &str = "x-amz-content-sha256";

/// How the body is proved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadProof {
    /// Not at all by the signature.
    Unsigned,
    /// The SHA-256 of the whole body is in the signature.
    Hash([u8; 32]),
    /// `aws-chunked`; chunks carry signatures or not, trailers follow or not.
    Chunked {
        /// Every chunk and the trailer are signed.
        signed: bool,
        /// Trailers follow the last chunk.
        trailer: bool,
    },
}

impl PayloadProof {
    fn parse(text: &str) -> S3Result<Self> {
        let chunked = |signed, trailer| Ok(PayloadProof::Chunked { signed, trailer });
        match text {
            "UNSIGNED-PAYLOAD" => Ok(PayloadProof::Unsigned),
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => chunked(false, true),
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" => chunked(true, false),
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => chunked(true, true),
            "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD" | "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD-TRAILER" => {
                Err(S3Error::not_implemented("The signature algorithm AWS4-ECDSA-P256-SHA256"))
            }
            _ => match hex_32(text) {
                Some(hash) => Ok(PayloadProof::Hash(hash)),
                None => Err(S3Error::argument(
                    "x-amz-content-sha256",
                    text,
                    "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, one of the STREAMING forms, or a SHA-256 in hexadecimal.",
                )),
            },
        }
    }
}

fn hex_32(text: &str) -> Option<[u8; 32]> {
    let mut out = [0; 32];
    (text.len() == 64 && HEXLOWER_PERMISSIVE.decode_mut(text.as_bytes(), &mut out).is_ok()).then_some(out)
}

/// Who sent a request, and what remains to be proved about its body.
pub struct Verified {
    /// Who sent it: anonymous if the request has no credentials.
    pub principal: Arc<Principal>,
    /// The principal's ARN, or `anonymous`.
    pub arn: Arc<str>,
    /// The service that it is signed for.
    pub service: Service,
    /// The time that it is signed with.
    pub signed_at: Option<Seconds>,
    /// What it is signed with.
    pub credential: Option<Arc<Credential>>,
    /// How the body is proved.
    pub payload: PayloadProof,
    /// Whether it was signed for later use by somebody else: in its query, or as a form.
    pub presigned: bool,
    /// Whether it is signed with version 2.
    pub is_v2: bool,
    /// Signs the chunks of a signed chunked body.
    pub chunks: Option<ChunkSigner>,
    signed_headers: String,
}

impl Verified {
    fn anonymous(head: &Head, service: Service) -> S3Result<Self> {
        if token(head)?.is_some() {
            return Err(Code::InvalidToken.into());
        }
        Verified::without_signed_body(head, service)
    }

    /// Returns an anonymous request with the proof of its body that needs no signing key.
    fn without_signed_body(head: &Head, service: Service) -> S3Result<Self> {
        let payload =
            head.header(PAYLOAD_HASH)?.map_or(Ok(PayloadProof::Unsigned), |text| PayloadProof::parse(&text))?;
        if matches!(payload, PayloadProof::Chunked { signed: true, .. }) {
            return Code::AccessDenied.fail("Signed chunks need a request that is signed with version 4.");
        }
        Ok(Verified { service, payload, ..Verified::unsigned(None) })
    }

    /// Makes the sender of an unsigned request: the holder of a credential that is proved otherwise, or nobody.
    pub fn unsigned(credential: Option<Arc<Credential>>) -> Self {
        Verified {
            principal: credential.as_ref().map_or_else(|| Arc::new(Principal::Anonymous), |it| it.principal.clone()),
            arn: credential.as_ref().map_or_else(|| "anonymous".into(), |it| it.arn.clone()),
            service: Service::S3,
            signed_at: None,
            credential,
            payload: PayloadProof::Unsigned,
            presigned: false,
            is_v2: false,
            chunks: None,
            signed_headers: String::new(),
        }
    }

    fn signed_by(self, credential: Arc<Credential>, at: Seconds) -> Self {
        let (principal, arn) = (credential.principal.clone(), credential.arn.clone());
        Verified { principal, arn, signed_at: Some(at), credential: Some(credential), ..self }
    }

    /// Checks that the credentials still work by a newer directory.
    pub fn check(&self, directory: &Directory, now_ms: u64) -> Result<(), KeyError> {
        self.credential.as_ref().map_or(Ok(()), |credential| credential.check(directory, now_ms))
    }

    /// Returns the access key id; that of an anonymous request is empty.
    pub fn access_key(&self) -> &str {
        self.credential.as_ref().map_or("", |credential| &credential.access_key)
    }

    /// Returns whether a header was covered by the signature.
    pub fn is_signed(&self, name: &str) -> bool {
        self.signed_headers.split(';').any(|signed| signed == name)
    }
}

/// The chain of chunk signatures: each covers the one before it.
pub struct ChunkSigner {
    key: Arc<hmac::Key>,
    date: String,
    scope: String,
    previous: String,
}

impl ChunkSigner {
    /// Makes a signer that accepts nothing.
    #[cfg(test)]
    pub fn for_tests() -> Self {
        let key = Arc::new(hmac::Key::new(hmac::HMAC_SHA256, b"key"));
        ChunkSigner { key, date: String::new(), scope: String::new(), previous: String::new() }
    }

    /// Returns whether `signature` is the next one of the chain, for a chunk with this SHA-256; moves
    /// on where it is.
    pub fn accepts_chunk(&mut self, hash: &[u8], signature: &str) -> bool {
        let empty = hex(digest::digest(&digest::SHA256, b"").as_ref());
        let to_sign = format!(
            "AWS4-HMAC-SHA256-PAYLOAD\n{}\n{}\n{}\n{}\n{}",
            self.date,
            self.scope,
            self.previous,
            empty,
            hex(hash)
        );
        self.advance(&to_sign, signature)
    }

    /// Returns whether `signature` covers the trailer's canonical text.
    pub fn accepts_trailer(&mut self, canonical: &[u8], signature: &str) -> bool {
        let hash = hex(digest::digest(&digest::SHA256, canonical).as_ref());
        let to_sign = format!("AWS4-HMAC-SHA256-TRAILER\n{}\n{}\n{}\n{hash}", self.date, self.scope, self.previous);
        self.advance(&to_sign, signature)
    }

    fn advance(&mut self, to_sign: &str, signature: &str) -> bool {
        let computed = hex(hmac::sign(&self.key, to_sign.as_bytes()).as_ref());
        let same = constant_time::verify_slices_are_equal(computed.as_bytes(), signature.as_bytes()).is_ok();
        self.previous = computed;
        same
    }
}

/// Writes bytes as lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// What a request claims about its signature, from the header or the query.
struct Claim<'a> {
    /// `access-key/date/region/service/aws4_request`.
    credential: &'a str,
    signed_headers: &'a str,
    signature: &'a str,
    date: Seconds,
    /// Seconds that a presigned URL lives; absent for header credentials.
    expires: Option<i64>,
}

/// What the fields of a PostObject claim about its signature.
pub struct PolicyClaim<'a> {
    pub signer: PolicySigner<'a>,
    pub signature: &'a str,
    /// What is signed: the policy in base64.
    pub policy: &'a str,
    pub token: Option<&'a str>,
}

/// The fields of a PostObject that differ between the versions of signatures.
pub enum PolicySigner<'a> {
    V2 { access_key: &'a str },
    V4 { algorithm: &'a str, credential: &'a str, date: &'a str },
}

struct Scope<'a> {
    access_key: &'a str,
    service: Service,
    date: &'a str,
    region: &'a str,
    /// `date/region/service/aws4_request`.
    text: &'a str,
}

/// Verifies requests against a key ring.
pub struct Verifier {
    region: String,
    region_is_strict: bool,
    accepts_v2: bool,
    keys: Arc<dyn KeyRing>,
    derived: DerivedKeys,
}

impl Verifier {
    /// Makes a verifier. With `region_is_strict` only the configured region is accepted.
    pub fn new(region: String, region_is_strict: bool, keys: Arc<dyn KeyRing>) -> Self {
        Verifier { region, region_is_strict, accepts_v2: false, keys, derived: DerivedKeys::default() }
    }

    /// Says whether S3 requests may be signed with version 2.
    pub fn accepting_v2(self, accepts_v2: bool) -> Self {
        Verifier { accepts_v2, ..self }
    }

    /// Proves the signature of an S3 request at the time `now`. A request without credentials is anonymous.
    ///
    /// # Errors
    /// The code that docs/s3.md names for each fault.
    pub async fn verify(&self, head: &Head, source: IpAddr, now: Seconds) -> S3Result<Verified> {
        if self.accepts_v2 && v2::is_used(head) {
            return Box::pin(self.verify_v2(head, source, now)).await;
        }
        self.verify_request(head, None, source, now).await
    }

    async fn verify_v2(&self, head: &Head, source: IpAddr, now: Seconds) -> S3Result<Verified> {
        let claim = v2::Claim::read(head)?;
        let (signed_at, texts, token) = (claim.check_time(head, now)?, claim.strings_to_sign(head)?, token(head)?);
        let unsigned = Verified::without_signed_body(head, Service::S3)?;
        let attempt = attempt(claim.access_key, token.as_deref(), Service::S3, source, now);
        let (credential, ()) = self.prove(&attempt, |key| v2::check(key, &texts, claim.signature)).await?;
        Ok(Verified { is_v2: true, presigned: claim.expires.is_some(), ..unsigned }.signed_by(credential, signed_at))
    }

    /// Proves the signature of an IAM or STS request, which always covers the body.
    ///
    /// # Errors
    /// As [`Verifier::verify`].
    pub async fn verify_form(&self, head: &Head, body: &[u8], source: IpAddr, now: Seconds) -> S3Result<Verified> {
        self.verify_request(head, Some(body), source, now).await
    }

    /// Proves an access key by its secret itself, as OAuth2 sends it. A wrong one counts as a wrong signature.
    ///
    /// # Errors
    /// As [`Verifier::verify`].
    pub async fn verify_secret(
        &self,
        access_key: &str,
        secret: &str,
        source: IpAddr,
        now: Seconds,
    ) -> S3Result<Arc<Credential>> {
        let check = |key: &Arc<Credential>| {
            let wrong =
                || Code::SignatureDoesNotMatch.with("The secret is wrong.").element("AWSAccessKeyId", access_key);
            if key.has_secret(secret) { Ok(()) } else { Err(wrong()) }
        };
        Ok(self.prove(&attempt(access_key, None, Service::Sts, source, now), check).await?.0)
    }

    /// Proves the signature of a form's policy. A form without one is anonymous.
    ///
    /// # Errors
    /// As [`Verifier::verify`], but `InvalidArgument` for a field that can't be read.
    pub async fn verify_policy(
        &self,
        head: &Head,
        form: Option<PolicyClaim<'_>>,
        source: IpAddr,
        now: Seconds,
    ) -> S3Result<Verified> {
        let unsigned = Verified { presigned: true, ..Verified::anonymous(head, Service::S3)? };
        let Some(form) = form else { return Ok(unsigned) };
        let (algorithm, credential, date) = match form.signer {
            PolicySigner::V4 { algorithm, credential, date } => (algorithm, credential, date),
            PolicySigner::V2 { .. } if !self.accepts_v2 => return Err(outdated()),
            PolicySigner::V2 { access_key } => {
                let (attempt, texts) =
                    (attempt(access_key, form.token, Service::S3, source, now), [form.policy.into()]);
                let (credential, ()) = self.prove(&attempt, |key| v2::check(key, &texts, form.signature)).await?;
                return Ok(Verified { is_v2: true, ..unsigned }.signed_by(credential, v2::earliest_signing(now)));
            }
        };
        if algorithm != ALGORITHM {
            let text = format!("X-Amz-Algorithm only supports \"{ALGORITHM}\"");
            return Err(S3Error::argument("X-Amz-Algorithm", algorithm, text));
        }
        let date = Seconds::parse_amz(date)
            .ok_or_else(|| S3Error::argument("X-Amz-Date", date, "The date is not yyyyMMddTHHmmssZ."))?;
        // The policy has its own expiration. Beyond a week, a derived key that has leaked must be of no use.
        let expires = Some(PRESIGNED_S_MAX);
        let claim = Claim { credential, signed_headers: "", signature: form.signature, date, expires };
        let in_a_field = |error: S3Error| match error.code() {
            Code::AccessDenied => error,
            _ => S3Error::argument("X-Amz-Credential", credential, error.message().to_owned()),
        };
        let scope = self.scope(&claim, &[Service::S3]).map_err(in_a_field)?;
        check_times(&claim, &scope, now).map_err(in_a_field)?;
        let check = |credential: &Arc<Credential>| {
            let key = self.signing_key(credential, &claim, &scope);
            let computed = hex(hmac::sign(&key, form.policy.as_bytes()).as_ref());
            constant_time::verify_slices_are_equal(computed.as_bytes(), form.signature.as_bytes()).map_err(|_| {
                S3Error::from(Code::SignatureDoesNotMatch)
                    .element("AWSAccessKeyId", scope.access_key)
                    .element("StringToSign", form.policy)
                    .element("SignatureProvided", form.signature)
            })
        };
        let (credential, ()) =
            self.prove(&attempt(scope.access_key, form.token, scope.service, source, now), check).await?;
        Ok(unsigned.signed_by(credential, date))
    }

    fn signing_key(&self, credential: &Arc<Credential>, claim: &Claim<'_>, scope: &Scope<'_>) -> Arc<hmac::Key> {
        self.derived.get(credential, claim.credential, scope.date, scope.region, scope.service)
    }

    /// Finds the key that a claim names, has `check` compare the signature, and records the result for the lockout.
    async fn prove<T>(
        &self,
        attempt: &Attempt<'_>,
        check: impl FnOnce(&Arc<Credential>) -> S3Result<T>,
    ) -> S3Result<(Arc<Credential>, T)> {
        let &Attempt { access_key, source, .. } = attempt;
        // No key has such an id: nobody need be asked, and nothing remembered.
        if !is_access_key_id(access_key) {
            return Err(Code::InvalidAccessKeyId.into());
        }
        // A lock is found before the signature is looked at: neither the answer nor its time tells whether it was right.
        let credential = match self.keys.find(attempt).await {
            Ok(credential) => credential,
            Err(KeyError::UnknownKey) => {
                // Key ids are public: only a right signature earns the reason.
                let proved = self.keys.find_ended(attempt).await.filter(|(key, _)| check(key).is_ok());
                return Err(proved.map_or_else(|| refusal(KeyError::UnknownKey, access_key, source), ended));
            }
            Err(error) => return Err(refusal(error, access_key, source)),
        };
        let checked = check(&credential);
        self.keys.record(&credential, attempt, checked.is_ok());
        checked.map(|found| (credential, found))
    }

    async fn verify_request(
        &self,
        head: &Head,
        form: Option<&[u8]>,
        source: IpAddr,
        now: Seconds,
    ) -> S3Result<Verified> {
        let services: &[Service] = if form.is_some() { &[Service::Sts, Service::Iam] } else { &[Service::S3] };
        let Some(claim) = claim(head)? else { return Verified::anonymous(head, services[0]) };
        let presigned = claim.expires.is_some();
        let scope = self.scope(&claim, services)?;
        check_times(&claim, &scope, now)?;
        check_headers_are_signed(head, claim.signed_headers)?;
        let payload_text = match (form, head.header(PAYLOAD_HASH)?) {
            (Some(body), _) => hex(digest::digest(&digest::SHA256, body).as_ref()).into(),
            (None, Some(text)) => text,
            (None, None) if presigned => "UNSIGNED-PAYLOAD".into(),
            (None, None) => {
                return Code::InvalidRequest.fail("Missing required header for this request: x-amz-content-sha256");
            }
        };
        let payload = PayloadProof::parse(&payload_text)?;
        let token = token(head)?;
        let check = |credential: &Arc<Credential>| {
            let key = self.signing_key(credential, &claim, &scope);
            check_signature(head, &claim, &scope, &payload_text, &key).map(|()| key)
        };
        let (credential, key) =
            self.prove(&attempt(scope.access_key, token.as_deref(), scope.service, source, now), check).await?;
        let chunks = matches!(payload, PayloadProof::Chunked { signed: true, .. }).then(|| ChunkSigner {
            key,
            date: claim.date.amz(),
            scope: scope.text.to_owned(),
            previous: claim.signature.to_owned(),
        });
        Ok(Verified {
            principal: credential.principal.clone(),
            arn: credential.arn.clone(),
            service: scope.service,
            signed_at: Some(claim.date),
            credential: Some(credential),
            payload,
            presigned,
            is_v2: false,
            chunks,
            signed_headers: claim.signed_headers.to_owned(),
        })
    }

    fn scope<'a>(&self, claim: &Claim<'a>, services: &[Service]) -> S3Result<Scope<'a>> {
        let malformed = |text: &str| {
            let code = match claim.expires {
                Some(_) => Code::AuthorizationQueryParametersError,
                None => Code::AuthorizationHeaderMalformed,
            };
            S3Error::new(code, text.to_owned())
        };
        // From the right: an access key may hold anything but what follows it.
        let mut fields = claim.credential.rsplitn(5, '/');
        let mut field = || {
            fields.next().ok_or_else(|| malformed("The Credential is malformed; expecting \"<your-access-key>/YYYYMMDD/REGION/SERVICE/aws4_request\"."))
        };
        let (terminator, service, region, date, access_key) = (field()?, field()?, field()?, field()?, field()?);
        if terminator != "aws4_request" {
            return Err(malformed("The Credential must end with \"aws4_request\"."));
        }
        let Some(&service) = services.iter().find(|known| known.name() == service) else {
            let names: Vec<&str> = services.iter().map(|known| known.name()).collect();
            return Err(malformed(&format!("The Credential names a service other than {}.", names.join(" or "))));
        };
        // IAM and STS have global endpoints, for which clients sign with this region whatever their own is.
        let is_global = service != Service::S3 && region == "us-east-1";
        // DuckDB signs for the empty region if its secret names none.
        let region_is_well_formed = region.len() <= 64
            && region.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'));
        if !region_is_well_formed || self.region_is_strict && region != self.region && !is_global {
            let text = format!("The region '{region}' is wrong; expecting '{}'.", self.region);
            return Err(malformed(&text).element("Region", self.region.clone()));
        }
        if date.len() != 8 || !date.bytes().all(|byte| byte.is_ascii_digit()) || access_key.is_empty() {
            return Err(malformed("The Credential is malformed: access key or date."));
        }
        let text = &claim.credential[access_key.len() + 1..];
        Ok(Scope { access_key, service, date, region, text })
    }
}

fn attempt<'a>(key: &'a str, token: Option<&'a str>, service: Service, source: IpAddr, now: Seconds) -> Attempt<'a> {
    Attempt { access_key: key, token, source, service, now_ms: now.0.unsigned_abs().saturating_mul(1000) }
}

/// Returns the session token. Clients send an empty one if their setting is empty.
fn token(head: &Head) -> S3Result<Option<Cow<'_, str>>> {
    Ok(head.header(TOKEN)?.filter(|token| !token.is_empty()))
}

/// Returns the answer to credentials that do not work.
pub fn refusal(error: KeyError, access_key: &str, source: IpAddr) -> S3Error {
    let error: S3Error = match error {
        KeyError::UnknownKey => Code::InvalidAccessKeyId.into(),
        KeyError::InvalidToken | KeyError::RevokedToken => Code::InvalidToken.into(),
        KeyError::ExpiredToken => Code::ExpiredToken.into(),
        KeyError::Locked => {
            tracing::warn!(event = "key_locked", access_key, %source, "request from a locked source");
            Code::AccessDenied.with("The access key is locked for your address after too many wrong signatures.")
        }
        KeyError::Failed(failure) => return failure.into(),
    };
    error.element("AWSAccessKeyId", access_key)
}

/// Tells the holder of a key that it has ended. The code is that of an unknown key, which clients know.
fn ended((key, state): plinth_iam::keys::EndedKey) -> S3Error {
    let at = iso(Seconds::from_millis(key.ends_ms));
    let text = match state {
        plinth_iam::keys::KeyState::Idle => {
            format!("The access key was switched off at {at}: it was unused for too long.")
        }
        _ => format!("The access key expired at {at}."),
    };
    Code::InvalidAccessKeyId.with(text).element("AWSAccessKeyId", &*key.access_key)
}

fn check_times(claim: &Claim<'_>, scope: &Scope<'_>, now: Seconds) -> S3Result<()> {
    let amz = claim.date.amz();
    if scope.date != &amz[..8] {
        let text =
            format!("Invalid credential date \"{}\": it differs from the request's, \"{}\".", scope.date, &amz[..8]);
        return Err(S3Error::new(
            if claim.expires.is_some() {
                Code::AuthorizationQueryParametersError
            } else {
                Code::AuthorizationHeaderMalformed
            },
            text,
        ));
    }
    let age = now.0 - claim.date.0;
    match claim.expires {
        Some(expires) if age > expires => Err(expired(Seconds(claim.date.0 + expires), now)),
        Some(_) if age < -SKEW_S_MAX => {
            Err(Code::AccessDenied.with("Request is not yet valid").element("ServerTime", iso(now)))
        }
        None if age.abs() > SKEW_S_MAX => Err(skewed(claim.date, now)),
        _ => Ok(()),
    }
}

fn check_signature(head: &Head, claim: &Claim<'_>, scope: &Scope<'_>, payload: &str, key: &hmac::Key) -> S3Result<()> {
    let mut shown = None;
    // botocore, the JavaScript SDK and the CRT sign a tab as a space; the SDKs of Go and Rust keep it. A link has only the
    // latter form, so that its holder can't put a tab where a space was signed.
    let may_fold = || claim.expires.is_none() && head.headers.values().any(|value| value.as_bytes().contains(&b'\t'));
    let tabs = b"\t ".iter().copied().filter(|&tab| tab == b'\t' || may_fold());
    for ((path, query), tab) in tabs.flat_map(|tab| forms(head).map(move |form| (form, tab))) {
        let request = canonical_request(head, &path, &query, claim.signed_headers, payload, tab);
        let hash = hex(digest::digest(&digest::SHA256, &request).as_ref());
        let to_sign = [ALGORITHM, &claim.date.amz(), scope.text, &hash].join("\n");
        let computed = hex(hmac::sign(key, to_sign.as_bytes()).as_ref());
        if constant_time::verify_slices_are_equal(computed.as_bytes(), claim.signature.as_bytes()).is_ok() {
            return Ok(());
        }
        shown.get_or_insert((request, to_sign));
    }
    let (request, to_sign) = shown.expect("there is always the canonical form");
    Err(S3Error::from(Code::SignatureDoesNotMatch)
        .element("AWSAccessKeyId", scope.access_key)
        .element("StringToSign", to_sign)
        .element("SignatureProvided", claim.signature)
        .element("CanonicalRequest", without_keys(&String::from_utf8_lossy(&request))))
}

/// Returns the forms of path and query that a signature may cover: the canonical one; and, where it differs, the path
/// as sent, because some clients sign what they send. Both name one object.
fn forms(head: &Head) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    let (path, query) = (canonical::path(&head.raw_path), canonical::query(&head.raw_query));
    let as_sent = (path != head.raw_path).then(|| (Cow::Borrowed(head.raw_path.as_str()), Cow::Owned(query.clone())));
    std::iter::once((path, Cow::Owned(query))).chain(as_sent)
}

fn claim(head: &Head) -> S3Result<Option<Claim<'_>>> {
    let mut authorizations = head.headers.get_all(header::AUTHORIZATION).iter();
    let authorization = authorizations.next();
    if authorizations.next().is_some() {
        return Code::InvalidArgument.fail("Only one Authorization header is allowed.");
    }
    match (authorization, has_credentials_in_query(head)) {
        (Some(value), true) => {
            let text = String::from_utf8_lossy(value.as_bytes());
            let scheme = text.split(' ').next().unwrap_or_default();
            Err(S3Error::argument(
                "Authorization",
                scheme,
                "Only one auth mechanism allowed; use either the Authorization header or the X-Amz-Algorithm query parameter.",
            ))
        }
        (Some(value), false) => {
            let text = value.to_str().map_err(|_| S3Error::from(Code::AuthorizationHeaderMalformed))?;
            header_claim(head, text).map(Some)
        }
        (None, true) => query_claim(head).map(Some),
        (None, false) if head.query.has("AWSAccessKeyId") || head.query.has("Signature") => Err(outdated()),
        (None, false) => Ok(None),
    }
}

/// Returns the answer to signature version 2 where it is not accepted. Clients that know these words switch to version 4.
fn outdated() -> S3Error {
    Code::InvalidRequest
        .with("The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256.")
}

fn header_claim<'a>(head: &'a Head, text: &'a str) -> S3Result<Claim<'a>> {
    let malformed = |text: &'static str| Code::AuthorizationHeaderMalformed.with(text);
    let Some(rest) = text.strip_prefix(ALGORITHM).filter(|rest| rest.starts_with(' ')) else {
        return Err(match text.split_once(' ') {
            Some(("AWS", _)) => outdated(),
            None if text.is_empty() => Code::AccessDenied.into(),
            _ => S3Error::argument("Authorization", "", "The type of authorization is not supported."),
        });
    };
    let (mut credential, mut signed_headers, mut signature) = (None, None, None);
    for field in rest.split(',') {
        let (name, value) = field.trim().split_once('=').ok_or_else(|| malformed("A field has no '='."))?;
        let slot = match name {
            "Credential" => &mut credential,
            "SignedHeaders" => &mut signed_headers,
            "Signature" => &mut signature,
            _ => return Err(malformed("A field is unknown.")),
        };
        if slot.replace(value).is_some() {
            return Err(malformed("A field stands twice."));
        }
    }
    let (Some(credential), Some(signed_headers), Some(signature)) = (credential, signed_headers, signature) else {
        return Err(malformed("Credential, SignedHeaders and Signature are all required."));
    };
    let date = match head.headers.get("x-amz-date") {
        Some(value) => {
            value.to_str().ok().and_then(|text| Seconds::parse_amz(text).or_else(|| Seconds::parse_http(text)))
        }
        None => head
            .headers
            .get(header::DATE)
            .and_then(|value| value.to_str().ok())
            .and_then(|text| Seconds::parse_http(text).or_else(|| Seconds::parse_amz(text))),
    };
    let date =
        date.ok_or_else(|| Code::AccessDenied.with("AWS authentication requires a valid Date or x-amz-date header"))?;
    Ok(Claim { credential, signed_headers, signature, date, expires: None })
}

fn query_claim(head: &Head) -> S3Result<Claim<'_>> {
    let malformed = |text: String| Code::AuthorizationQueryParametersError.with(text);
    let parameter = |name: &str| {
        let mut found = head.query.pairs().filter(|(known, _)| *known == name);
        match (found.next(), found.next()) {
            (Some((_, value)), None) => Ok(value),
            _ => Err(malformed(format!("Query-string authentication version 4 requires {name} once."))),
        }
    };
    if parameter("X-Amz-Algorithm")? != ALGORITHM {
        return Err(malformed(format!("X-Amz-Algorithm only supports \"{ALGORITHM}\".")));
    }
    let date = Seconds::parse_amz(parameter("X-Amz-Date")?)
        .ok_or_else(|| malformed("X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"".into()))?;
    let expires = parameter("X-Amz-Expires")?;
    let expires = match expires.parse::<i64>() {
        Ok(seconds) if (1..=PRESIGNED_S_MAX).contains(&seconds) => seconds,
        Ok(seconds) if seconds > PRESIGNED_S_MAX => {
            return Err(malformed("X-Amz-Expires must be less than a week (in seconds); that is, the given X-Amz-Expires must be less than 604800 seconds".into()));
        }
        _ => return Err(malformed("X-Amz-Expires should be a positive number".into())),
    };
    Ok(Claim {
        credential: parameter("X-Amz-Credential")?,
        signed_headers: parameter("X-Amz-SignedHeaders")?,
        signature: parameter("X-Amz-Signature")?,
        date,
        expires: Some(expires),
    })
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
