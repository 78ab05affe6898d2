//! The cluster's CAs once the founding one is replaced: the trusted roots, the metadata nodes' signers, and how far a
//! replacement is. They stand in the map, and every holder of a certificate follows them by itself.

use crate::ids::NodeId;
use crate::{numbered, record};
use bytes::Bytes;

/// Longest certificate of a root or a signer, in bytes.
pub const AUTHORITY_BYTES_MAX: usize = 2 << 10;
/// Most signers of one generation.
pub const SIGNERS_MAX: usize = 32;
/// Most generations that wait for their removal. A chain of certificates has room for their roots.
pub const OUTGOING_MAX: usize = 4;
/// Most removed roots that are remembered.
pub const FORMER_MAX: usize = 16;

record! {
    /// A root CA.
    pub struct RootRow {
        /// DER.
        1 => certificate: Bytes,
        /// Its SHA-256.
        2 => fingerprint: [u8; 32],
    }
}

record! {
    /// An intermediate CA, whose key only one metadata node has.
    pub struct SignerRow {
        1 => node: NodeId,
        /// DER.
        2 => certificate: Bytes,
        3 => serial: u128,
        /// Its last second since 1970. What it has signed is refused from then on.
        4 => ends_s: u64,
    }
}

record! {
    /// A root with its signers. The founding CA has none: it signs by itself.
    pub struct Generation {
        1 => root: RootRow,
        2 => signers: Vec<SignerRow>,
    }
}

impl Generation {
    /// Returns whether one of the signers has this serial number.
    pub fn has(&self, signer: Option<u128>) -> bool {
        self.signers.iter().any(|row| Some(row.serial) == signer)
    }
}

numbered! {
    /// How far a replacement is. No step shows anybody a certificate that they don't trust yet.
    pub enum RotationStep {
        /// Nodes learn to trust the new root.
        Trusting = 1,
        /// Operators and grants get new certificates, and with them the new root.
        Operators = 2,
        /// Nodes get new certificates.
        Nodes = 3,
        /// Nodes stop trusting the old roots, and replace their connections.
        Leaving = 4,
        /// Old roots and signers are refused, also on open connections.
        Done = 5,
    }
}

record! {
    /// The CAs of a cluster.
    pub struct Authorities {
        /// Rises with each change.
        1 => number: u64,
        2 => step: RotationStep,
        3 => current: Generation,
        /// What `current` replaces, the newest last. Empty at [`RotationStep::Done`].
        4 => outgoing: Vec<Generation>,
        /// Removed roots. They still vouch for what was signed in their time.
        5 => former: Vec<RootRow>,
        /// The serial numbers of removed signers, each with its end.
        6 => denied: Vec<(u128, u64)>,
    }
}

impl Authorities {
    /// Returns the generation that signs for nodes, or for operators and grants.
    pub fn signing(&self, is_node: bool) -> &Generation {
        let from = if is_node { RotationStep::Nodes } else { RotationStep::Operators };
        self.outgoing.last().filter(|_| self.step < from).unwrap_or(&self.current)
    }

    /// Returns whether the holder of a certificate from this signer must get another now.
    pub fn is_due(&self, signer: Option<u128>, is_node: bool) -> bool {
        *self.signing(is_node) == self.current && !self.current.has(signer)
    }

    /// Returns the roots that are trusted. One may stand twice.
    pub fn trusted(&self) -> impl Iterator<Item = &RootRow> {
        let outgoing = self.outgoing.iter().filter(|_| self.step < RotationStep::Leaving);
        outgoing.chain([&self.current]).map(|it| &it.root)
    }

    /// Returns all generations that may still be in use.
    pub fn generations(&self) -> impl Iterator<Item = &Generation> {
        self.outgoing.iter().chain([&self.current])
    }

    /// Returns every known root, also the removed ones.
    pub fn all_roots(&self) -> impl Iterator<Item = &RootRow> {
        self.former.iter().chain(self.generations().map(|it| &it.root))
    }

    /// Returns whether a chain is refused that ends in a root and has CAs with these serial numbers.
    pub fn refuses(&self, root: Option<[u8; 32]>, serials: &[u128]) -> bool {
        self.former.iter().any(|row| Some(row.fingerprint) == root)
            || self.denied.iter().any(|(serial, _)| serials.contains(serial))
    }
}

record! {
    /// The start of a replacement.
    pub struct BeginRotation {
        1 => next: Generation,
        /// The founding CA, at the first replacement. The metadata node sets it.
        2 => founding: Option<RootRow>,
    }
}

record! {
    /// How far a node has followed the [`Authorities`].
    #[derive(Default)]
    pub struct NodeTrust {
        /// The number of the last change that it has carried out, and written to its disk.
        1 => number: u64,
        /// What keeps it from the next one.
        2 => obstacle: Option<String>,
    }
}
