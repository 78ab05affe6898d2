//! The system group's record of certificates, and the deny list.
//!
//! Nodes and serial numbers on the deny list stand in the map's header: they reach every node with the map. A serial
//! number leaves it once its certificate would have ended.

use crate::StateError;
use crate::machine::TIME_GAP_MS_MAX;
use crate::machine::apply::{Apply, decided, refuse};
use crate::store::row_keys;
use crate::store::rows::{self, NodeRow};
use crate::store::{Family, KeyRange, View};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    CertificateRow, DenyNode, OPERATOR_NODE_MIN, Outcome, REVOKED_CERTIFICATES_MAX, RefusalKind, RevokedCertificate,
};

/// Most certificates that have ended removed by one command.
const ENDED_AT_ONCE: usize = 100;

impl<V: View> Apply<'_, V> {
    /// Returns the time before which certificates have surely ended. A false jump of the time must not undo a revocation, and one
    /// of up to a day is not held.
    fn ended_before_s(&self) -> Result<u64, StateError> {
        Ok(match self.has_feature(Feature::CorrectedTime)? {
            true => self.earliest_date_ms().saturating_sub(TIME_GAP_MS_MAX) / 1000,
            false => self.date_ms() / 1000,
        })
    }

    /// Writes a certificate down. The first one of a node also tells its key; one of another key is refused.
    pub(crate) fn record_certificate(&mut self, certificate: &CertificateRow) -> Result<Outcome, StateError> {
        let header = decided!(self.header());
        if certificate.node.0 < OPERATOR_NODE_MIN {
            let key = row_keys::node(certificate.node);
            let Some(mut row) = self.read_kept::<NodeRow>(Family::Registry, &key)? else {
                return Ok(refuse(RefusalKind::NoSuchNode, format!("{} is not registered", certificate.node)));
            };
            match row.record.public_key {
                Some(known) if known != certificate.public_key => {
                    let text = format!("{} is known by another key", certificate.node);
                    return Ok(refuse(RefusalKind::AlreadyExists, text));
                }
                Some(_) => {}
                None => {
                    row.record.public_key = Some(certificate.public_key);
                    self.rewrite(key, &row);
                    self.bump_epoch(header);
                }
            }
        }
        // So a grant that is revoked gets no new certificate while its old ones are being revoked.
        if certificate.roles.iter().any(|role| role.is_granted()) {
            decided!(self.grant_of(certificate.node, &certificate.roles));
        }
        self.drop_ended_certificates()?;
        self.put(Family::Registry, row_keys::certificate(certificate.serial), certificate);
        Ok(Outcome::Done)
    }

    fn drop_ended_certificates(&mut self) -> Result<(), StateError> {
        let range = KeyRange::of_prefix(&[row_keys::registry::CERTIFICATE]);
        let ended_before_s = self.ended_before_s()?;
        for (place, row) in self.scan(Family::Registry, &range, ENDED_AT_ONCE)? {
            let certificate: CertificateRow = rows::decode(Family::Registry, &row)?;
            if certificate.valid_until_s < ended_before_s {
                self.batch.delete(Family::Registry, place);
            }
        }
        Ok(())
    }

    pub(crate) fn revoke_certificate(&mut self, serial: u128) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        let Some(row) = self.read::<CertificateRow>(Family::Registry, &row_keys::certificate(serial))? else {
            return Ok(refuse(RefusalKind::NoSuchCertificate, format!("there is no certificate {serial:032x}")));
        };
        let ended_before_s = self.ended_before_s()?;
        let revoked = &mut header.record.revoked;
        if revoked.iter().any(|known| known.serial == serial) {
            return Ok(Outcome::Done);
        }
        revoked.retain(|known| known.valid_until_s >= ended_before_s);
        if revoked.len() >= REVOKED_CERTIFICATES_MAX {
            return Ok(refuse(RefusalKind::Invalid, "4,096 certificates are revoked already; deny their nodes"));
        }
        revoked.push(RevokedCertificate { serial, valid_until_s: row.valid_until_s });
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    /// Puts a node on the deny list or takes it off. Voters are denied only as far as the others can decide alone.
    pub(crate) fn deny_node(&mut self, deny: &DenyNode) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        let row = self.read::<NodeRow>(Family::Registry, &row_keys::node(deny.node))?;
        let Some(row) = row else {
            return Ok(refuse(RefusalKind::NoSuchNode, format!("{} is not registered", deny.node)));
        };
        let denied = &mut header.record.denied;
        let was = denied.len();
        denied.retain(|node| *node != deny.node);
        if deny.denied {
            denied.push(deny.node);
            denied.sort();
            let sets = plinth_protocol::cluster::sets::all_sets(&header.record.voters, &header.record.sets);
            let left = |voters: &[_]| voters.iter().filter(|voter| !header.record.denied.contains(voter)).count();
            if sets.iter().any(|set| set.nodes.contains(&deny.node) && left(&set.nodes) * 2 <= set.nodes.len()) {
                let text = format!("without {} no majority of the voters is left", row.node.name);
                return Ok(refuse(RefusalKind::Invalid, text));
            }
        }
        self.forget_end_of_denial(deny.node)?;
        if header.record.denied.len() != was {
            self.bump_epoch(header);
        }
        Ok(Outcome::Node(row.node))
    }
}
