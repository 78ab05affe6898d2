//! The chain of a [`NodeCertificate`]: the leaf, its signer if it has one, its root, and further trusted roots.
//!
//! The holder trusts exactly the roots of its chain. So one file, which is replaced at once, has identity and trust.

use super::NodeCertificate;
use crate::certificate::{Fingerprint, is_founding, is_root, pem_of, refuse, verify_signed_by};
use crate::error::TransportError;
use rustls::pki_types::CertificateDer;

impl NodeCertificate {
    /// Returns the certificates before the root.
    pub(crate) fn path(&self) -> &[CertificateDer<'static>] {
        &self.chain[..self.root_at]
    }

    /// Returns the serial number of the signer, unless a root has signed the leaf.
    pub fn signer(&self) -> Option<u128> {
        self.facts.issuers.serials.first().copied().filter(|_| self.root_at > 1)
    }

    /// Returns the root that the chain ends in, DER.
    pub fn root(&self) -> &[u8] {
        &self.chain[self.root_at]
    }

    /// Returns the trusted roots, DER, the own one first.
    pub fn roots(&self) -> impl Iterator<Item = &[u8]> {
        self.chain[self.root_at..].iter().map(|it| &**it).filter(|it| is_root(it))
    }

    /// Returns the trusted roots as PEM.
    pub fn roots_pem(&self) -> String {
        self.roots().map(pem_of).collect()
    }

    /// Returns whether the CA of `plinth init` has signed the leaf.
    pub fn is_of_founding_authority(&self) -> bool {
        is_founding(self.root())
    }

    /// Returns the same certificate, which trusts its own root and these, DER.
    pub fn trusting<'a>(&self, roots: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, TransportError> {
        let mut chain: Vec<String> = self.chain[..=self.root_at].iter().map(|it| pem_of(it)).collect();
        for root in roots {
            if !is_root(root) {
                return Err(refuse("not the certificate of a root"));
            }
            chain.extend(Some(pem_of(root)).filter(|pem| !chain.contains(pem)));
        }
        NodeCertificate::load(&chain.concat(), self.key_pem())
    }

    /// Fails unless the chain ends in the root with this fingerprint, and was valid when the leaf was made.
    pub fn check_chain(&self, authority: Fingerprint) -> Result<(), TransportError> {
        if Fingerprint::of(self.root()) != authority {
            return Err(refuse("the chain ends in another authority"));
        }
        verify_signed_by(&self.chain[0], &self.path()[1..], &self.chain[self.root_at], self.facts.issued_s())
    }
}
