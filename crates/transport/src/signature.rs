//! Signatures of nodes and operators under JSON documents, such as audit checkpoints and compliance reports.
//!
//! A signature is ECDSA with SHA-256, and travels with the signer's certificate. So the cluster's CA is all that a
//! reader needs.

use crate::authority::{NodeCertificate, refuse_rcgen};
use crate::certificate::{CertificateFacts, refuse, refuse_x509, verify_signed_by};
use crate::error::TransportError;
use crate::name::NodeName;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use data_encoding::BASE64;
use rcgen::{KeyPair, SigningKey};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

/// A signature and the certificate of its signer, both DER in Base64.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signature {
    /// The signature.
    pub value: String,
    /// The signer's certificate and, directly behind it, that of the intermediate CA if there is one.
    pub certificate: String,
}

impl NodeCertificate {
    /// Signs a JSON object. Nothing that TLS or X.509 signs begins with a brace, so the signature serves for nothing else.
    pub fn sign_document(&self, json: &str) -> Result<Signature, TransportError> {
        let path: Vec<u8> = self.path().iter().flat_map(|it| it.iter().copied()).collect();
        Ok(Signature { value: BASE64.encode(&self.sign_detached(json)?), certificate: BASE64.encode(&path) })
    }

    /// The same, and returns only the signature, DER.
    pub fn sign_detached(&self, json: &str) -> Result<Vec<u8>, TransportError> {
        if !json.starts_with('{') {
            return Err(refuse("only JSON objects are signed"));
        }
        KeyPair::from_pem(self.key_pem()).and_then(|key| key.sign(json.as_bytes())).map_err(refuse_rcgen)
    }
}

impl Signature {
    /// Returns who has signed a document, if one of the CAs in a PEM text has certified the signer. The certificate may
    /// have ended since.
    pub fn verify(&self, json: &str, authorities_pem: &str) -> Result<(NodeName, CertificateFacts), TransportError> {
        let decode = |text: &str| BASE64.decode(text.as_bytes()).map_err(|_| refuse("not Base64"));
        let (value, path) = (decode(&self.value)?, decode(&self.certificate)?);
        let (rest, parsed) = X509Certificate::from_der(&path).map_err(refuse_x509)?;
        let leaf = CertificateDer::from(&path[..path.len() - rest.len()]);
        let signer = Some(CertificateDer::from(rest)).filter(|it| !it.is_empty());
        let facts = CertificateFacts::from_der(&leaf)?;
        let is_issuer = |authority: &CertificateDer<'_>| {
            // A profile's chain also holds its leaf, whose key must certify nobody.
            X509Certificate::from_der(authority).is_ok_and(|(_, parsed)| parsed.is_ca())
                && verify_signed_by(&leaf, signer.as_slice(), authority, facts.issued_s()).is_ok()
        };
        if !CertificateDer::pem_slice_iter(authorities_pem.as_bytes()).flatten().any(|it| is_issuer(&it)) {
            return Err(refuse("the signer's certificate is of another CA"));
        }
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &parsed.public_key().subject_public_key.data);
        key.verify(json.as_bytes(), &value).map_err(|_| refuse("the signature does not match"))?;
        Ok((NodeName::from_certificate(&leaf)?, facts))
    }
}

#[cfg(test)]
mod tests {
    use crate::{Authority, Identity};
    use plinth_wire::{ClusterId, Incarnation, NodeId, Role};
    use std::time::{Duration, SystemTime};

    #[test]
    fn a_signature_holds_for_one_document_and_one_authority() {
        let [own, other] = [(); 2].map(|()| Authority::create(ClusterId(1), SystemTime::now()).unwrap());
        let identity =
            Identity { cluster: ClusterId(1), node: NodeId(4), roles: vec![Role::Meta], incarnation: Incarnation(1) };
        let node = own.issue(&identity, Duration::from_secs(60), SystemTime::now()).unwrap();
        let signature = node.sign_document("{1}").unwrap();
        assert_eq!(signature.verify("{1}", own.certificate_pem()).unwrap().0.node, NodeId(4));
        assert!(signature.verify("{2}", own.certificate_pem()).is_err());
        assert!(signature.verify("{1}", other.certificate_pem()).is_err());
        assert!(node.sign_document("0").is_err());
    }
}
