//! The commands for the KMS, key rotation and shreds.

use super::invocation::commands;
use plinth_admin::keys::requests::{
    CancelShred, CertifyShred, LiftVeto, ListShreds, PlaceVeto, RekeySecrets, RotateKeks, ShowKms, ShowShred,
    ShredAccount, ShredBucket,
};

commands! {
    /// Commands for the keys that data is encrypted under.
    pub enum KekCommand {
        /// The KMS and the keys of buckets: show them, veto their destruction.
        #[command(subcommand)]
        Kms(KmsCommand),
        /// Gives the KEKs of buckets a new version, and wraps the keys of their objects under it. No object is read or written.
        ///
        /// Example: plinth rekey --bucket sales --wait
        Rekey(RotateKeks),
        /// Makes a bucket or an account permanently unreadable, by destroying its keys.
        #[command(subcommand)]
        Shred(ShredCommand),
    }

    /// Commands for the KMS.
    pub enum KmsCommand {
        /// Tests the KMS from each metadata node, and lists KEKs and vetoes. Exits 8 if a KMS is down.
        ///
        /// Example: plinth kms show --account sales
        Show(ShowKms),
        /// Gives the KEK of the secrets of access keys a new version, and wraps them all under it. The keys stay the same.
        ///
        /// Example: plinth kms rekey-secrets
        RekeySecrets(RekeySecrets),
        /// Keeps keys from being destroyed, by a shred or after a rotation, until the veto is lifted with its secret.
        ///
        /// Example: plinth kms veto weekly-backup --all --for 30d --secret-file veto.secret --reason "restore test"
        Veto(PlaceVeto),
        /// Revokes a veto against the destruction of keys.
        #[command(name = "revoke", visible_alias = "lift")]
        Lift(LiftVeto),
    }

    /// Commands for shreds.
    pub enum ShredCommand {
        /// Destroys the keys of a bucket in 7 days. Without --confirm it only checks, and tells what would be lost.
        ///
        /// Example: plinth shred bucket old-hr --confirm old-hr --reason "ticket 4711"
        Bucket(ShredBucket),
        /// Destroys the keys of all buckets of an account in 7 days, also those of its deleted buckets.
        Account(ShredAccount),
        /// Lists all shreds.
        List(ListShreds),
        /// Shows a shred with its buckets, and what it waits for.
        Show(ShowShred),
        /// Cancels a shred that has destroyed nothing yet.
        Cancel(CancelShred),
        /// Writes the certificate of a shred that is done, and beside it, as FILE.sig, the signature of the cluster's CA.
        ///
        /// Example: plinth shred certificate j104 --out old-hr.json
        Certificate(CertifyShred),
    }
}
