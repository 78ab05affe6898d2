//! The client's side of SCRAM (RFC 5802, RFC 7677), without channel binding. As in Kafka, the password is not normalised.

use super::endpoint::demand;
use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use plinth_jobs::events::SinkError;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use zeroize::Zeroizing;

/// The iterations that a server may ask for. Fewer make the password cheap to guess, and more hold up a thread.
const ITERATIONS: RangeInclusive<u32> = 4096..=65_536;
/// Says that the client binds no channel, and acts for nobody else.
const HEADER: &str = "n,,";

/// A hash function, in its two uses.
pub(super) type Hash = (hmac::Algorithm, pbkdf2::Algorithm);

/// An exchange that the client has begun.
pub(super) struct Scram {
    hash: Hash,
    nonce: String,
    /// The first message without its header.
    first: String,
}

/// The key and the text of the signature that the server must send.
pub(super) struct Expected(hmac::Key, String);

impl Scram {
    /// Returns the exchange and its first message. The nonce is random, and has no comma.
    pub(super) fn begin(hash: Hash, user: &str, nonce: String) -> (Scram, String) {
        let first = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let message = format!("{HEADER}{first}");
        (Scram { hash, nonce, first }, message)
    }

    /// Answers the server's challenge with the proof that the client has the password.
    pub(super) fn prove(self, password: &str, challenge: &[u8]) -> Result<(Expected, String), SinkError> {
        let challenge = std::str::from_utf8(challenge)?;
        let (nonce, salt, iterations) = parse(challenge).ok_or("the broker's SCRAM challenge is malformed")?;
        demand(nonce.starts_with(&self.nonce), "the broker's SCRAM challenge is for another exchange")?;
        if !ITERATIONS.contains(&iterations.get()) {
            let (least, most) = ITERATIONS.into_inner();
            return Err(format!("the broker asks for {iterations} iterations of SCRAM, not {least} to {most}").into());
        }
        let (mac, derivation) = self.hash;
        let mut salted = Zeroizing::new(vec![0; mac.digest_algorithm().output_len()]);
        pbkdf2::derive(derivation, iterations, &salt, password.as_bytes(), &mut salted);
        let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(mac, key), text.as_bytes());
        let (client_key, server_key) = (sign(&salted, "Client Key"), sign(&salted, "Server Key"));
        let last = format!("c={},r={nonce}", STANDARD.encode(HEADER));
        let signed = format!("{},{challenge},{last}", self.first);
        let signature = sign(digest::digest(mac.digest_algorithm(), client_key.as_ref()).as_ref(), &signed);
        let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        Ok((Expected(hmac::Key::new(mac, server_key.as_ref()), signed), format!("{last},p={}", STANDARD.encode(proof))))
    }
}

/// Returns the nonce, the salt and the iterations of a challenge.
fn parse(challenge: &str) -> Option<(&str, Vec<u8>, NonZeroU32)> {
    let mut fields = challenge.split(',');
    let mut next = |name: &str| fields.next()?.strip_prefix(name);
    Some((next("r=")?, STANDARD.decode(next("s=")?).ok()?, next("i=")?.parse().ok()?))
}

impl Expected {
    /// Checks by the server's last message that it knows the password too.
    pub(super) fn verify(self, message: &[u8]) -> Result<(), SinkError> {
        let field = message.split(|byte| *byte == b',').next().and_then(|field| field.strip_prefix(b"v="));
        let signature = field.and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default();
        let is_right = hmac::verify(&self.0, self.1.as_bytes(), &signature).is_ok();
        demand(is_right, "the broker has not proved that it knows the password")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The example of RFC 7677, section 3.
    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "s=W22ZaJ0SNY7soEsUEjb6gQ==";

    fn prove(challenge: &str) -> Result<(Expected, String), SinkError> {
        let (scram, first) = Scram::begin((hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256), "user", NONCE[..20].into());
        assert_eq!(first, "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        scram.prove("pencil", challenge.as_bytes())
    }

    #[test]
    fn the_proof_is_that_of_the_standard_and_only_the_right_signature_ends_the_exchange() {
        for (last, is_right) in [
            ("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=", true),
            ("v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=", false),
            ("v=", false),
            ("e=invalid-proof", false),
        ] {
            let (expected, proof) = prove(&format!("r={NONCE},{SALT},i=4096")).unwrap();
            assert_eq!(proof, format!("c=biws,r={NONCE},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
            assert_eq!(expected.verify(last.as_bytes()).is_ok(), is_right, "{last}");
        }
    }

    #[test]
    fn a_foreign_weak_or_costly_challenge_gets_no_proof() {
        for (nonce, iterations) in [("other", "4096"), (NONCE, "0"), (NONCE, "4095"), (NONCE, "65537"), (NONCE, "")] {
            assert!(prove(&format!("r={nonce},{SALT},i={iterations}")).is_err(), "{nonce} {iterations}");
        }
    }
}
