//! Makes CAs: the founding one, a root whose key is kept outside the cluster, and the signers of metadata nodes below it.

use super::{Authority, authority_name, draw_serial, read_request, refuse_rcgen};
use crate::certificate::{CLOCK_SKEW_MAX, CertificateFacts, pem_of, refuse, verify_signed_by};
use crate::error::TransportError;
use plinth_wire::{ClusterId, NodeId};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyUsagePurpose};
use rustls::pki_types::CertificateDer;
use std::time::{Duration, SystemTime};

/// Returns the parameters of a CA, below which `depth` further CAs may stand. The founding CA has no `unit`.
fn authority_params(
    cluster: ClusterId,
    unit: Option<&str>,
    depth: u8,
    validity: Duration,
    now: SystemTime,
) -> Result<CertificateParams, TransportError> {
    let (mut params, serial) = (CertificateParams::default(), draw_serial()?);
    params.distinguished_name = authority_name(cluster);
    if let Some(unit) = unit {
        // Verifiers find an issuer by its name, so each has another.
        let tag = data_encoding::HEXLOWER.encode(&serial.to_bytes()[..8]);
        params.distinguished_name.push(DnType::OrganizationalUnitName, format!("{unit} {tag}"));
    }
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(depth));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(serial);
    params.not_before = (now - CLOCK_SKEW_MAX).into();
    params.not_after = (now + validity).into();
    Ok(params)
}

impl Authority {
    /// Makes a founding CA, valid for [`AUTHORITY_VALIDITY`](super::AUTHORITY_VALIDITY) from `now`.
    pub fn create(cluster: ClusterId, now: SystemTime) -> Result<Self, TransportError> {
        Self::create_from(cluster, authority_params(cluster, None, 0, super::AUTHORITY_VALIDITY, now)?)
    }

    /// Makes a root for signers, valid for [`AUTHORITY_VALIDITY`](super::AUTHORITY_VALIDITY) from `now`.
    pub fn create_root(cluster: ClusterId, now: SystemTime) -> Result<Self, TransportError> {
        Self::create_from(cluster, authority_params(cluster, Some("root"), 1, super::AUTHORITY_VALIDITY, now)?)
    }

    /// Certifies the key of a PEM certificate request as the signer of a metadata node. Returns DER.
    pub fn certify_signer(
        &self,
        node: NodeId,
        request_pem: &str,
        validity: Duration,
        now: SystemTime,
    ) -> Result<Vec<u8>, TransportError> {
        if self.root.is_some() || crate::certificate::is_founding(&self.certificate) {
            return Err(refuse("only a root that was made for signers certifies one"));
        }
        if now + validity > crate::certificate::validity(&self.certificate_pem)?.1 {
            return Err(refuse("the root would end before the signer: make a new root"));
        }
        let mut params = authority_params(self.cluster, Some(&format!("signer {}", node.0)), 0, validity, now)?;
        params.use_authority_key_identifier_extension = true;
        let signed = params.signed_by(&read_request(request_pem)?.public_key, &self.issuer).map_err(refuse_rcgen)?;
        Ok(signed.der().to_vec())
    }

    /// Loads a signer from its certificate and its root's, both DER, and its key, PEM. Fails unless what it signs at
    /// `now` is valid under the root.
    pub fn load_signer(
        certificate: &[u8],
        root: &[u8],
        key_pem: &str,
        now: SystemTime,
    ) -> Result<Self, TransportError> {
        let root = CertificateDer::from(root.to_vec());
        let signer = Authority { root: Some(root.clone()), ..Authority::load(&pem_of(certificate), key_pem)? };
        let (cluster, roles) = (signer.cluster, vec![plinth_wire::Role::Gateway]);
        let nobody = crate::Identity { cluster, node: NodeId(1), roles, incarnation: plinth_wire::Incarnation(1) };
        let trial = signer.issue(&nobody, Duration::from_secs(1), now)?;
        verify_signed_by(
            &trial.chain[0],
            &trial.chain[1..2],
            &root,
            CertificateFacts::from_der(&trial.chain[0])?.issued_s(),
        )?;
        Ok(signer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Identity, NodeCertificate, NodeKey};
    use plinth_wire::{Incarnation, Role};

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn signer_of(root: &Authority, now: SystemTime) -> (Vec<u8>, NodeKey) {
        let key = NodeKey::generate().unwrap();
        (root.certify_signer(NodeId(2), &key.request_pem().unwrap(), DAY, now).unwrap(), key)
    }

    fn issue(authority: &Authority, now: SystemTime) -> NodeCertificate {
        let (cluster, roles) = (ClusterId(1), vec![Role::Storage]);
        authority
            .issue(&Identity { cluster, node: NodeId(4), roles, incarnation: Incarnation(1) }, 9 * DAY, now)
            .unwrap()
    }

    #[test]
    fn a_signer_works_under_its_own_root_and_in_its_own_time() {
        let now = SystemTime::now();
        let [root, other] = [(); 2].map(|()| Authority::create_root(ClusterId(1), now).unwrap());
        let (certificate, key) = signer_of(&root, now);
        let load = |root: &Authority, now| Authority::load_signer(&certificate, root.root_der(), &key.key_pem(), now);
        assert!(load(&other, now).is_err() && load(&root, now + 2 * DAY).is_err());
        let signer = load(&root, now).unwrap();
        let node = issue(&signer, now);
        assert_eq!(node.signer(), Some(CertificateFacts::from_der(&certificate).unwrap().serial));
        assert!(node.check_chain(root.fingerprint()).is_ok() && node.check_chain(other.fingerprint()).is_err());
        let signature = node.sign_document("{}").unwrap();
        assert!(signature.verify("{}", root.certificate_pem()).is_ok(), "although the signer ends first");
        assert!(signature.verify("{}", other.certificate_pem()).is_err());
        let request = key.request_pem().unwrap();
        for no_root in [signer, Authority::create(ClusterId(1), now).unwrap()] {
            assert!(no_root.certify_signer(NodeId(3), &request, DAY / 2, now).is_err());
        }
        assert!(root.certify_signer(NodeId(3), &request, 4000 * DAY, now).is_err());
    }

    #[test]
    fn a_chain_carries_the_trusted_roots_and_keeps_its_own() {
        let now = SystemTime::now();
        let (old, new) =
            (Authority::create(ClusterId(1), now).unwrap(), Authority::create_root(ClusterId(1), now).unwrap());
        let node = issue(&old, now);
        assert!(node.is_of_founding_authority() && !issue(&new, now).is_of_founding_authority());
        let both = node.trusting([new.root_der(), old.root_der(), new.root_der()]).unwrap();
        assert_eq!(both.roots().collect::<Vec<_>>(), [old.root_der(), new.root_der()]);
        assert_eq!(both.trusting([]).unwrap().chain_pem(), node.chain_pem());
        assert!(node.trusting([&b"no certificate"[..]]).is_err());
    }
}
