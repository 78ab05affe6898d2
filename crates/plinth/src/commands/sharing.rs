//! The commands for labels, shares, open data and erasures.

use super::invocation::commands;
use super::tables::{ConfirmOrCheckCopy, SharePrefixOrTable, StartErasureInTables};
use plinth_admin::keys::requests::{CertifyErasure, ListErasures, ShowErasure, VerifyErasure};
use plinth_admin::sharing::requests::{
    ClearLabel, EndShare, ListLabels, ListPublications, ListShares, Publish, SetLabel, ShowLabel, ShowShare, Withdraw,
};

commands! {
    /// Label commands.
    pub enum LabelCommand {
        /// Labels a bucket, or changes the parts of its label that are given. Then only a share admits another account.
        ///
        /// Example: plinth label set residents --class important --agency "Bộ Công an" --personal yes
        Set(SetLabel),
        /// Lists the buckets with their labels, and those without one.
        ///
        /// Example: plinth label list --account police
        List(ListLabels),
        /// Shows a bucket's label.
        ///
        /// Example: plinth label show residents
        Show(ShowLabel),
        /// Removes a bucket's label, so that its policy and ACLs admit other accounts again.
        ///
        /// Example: plinth label delete scratch
        #[command(name = "delete", visible_alias = "clear")]
        Clear(ClearLabel),
    }

    /// Share commands.
    pub enum ShareCommand {
        /// Lets another account list and read the current objects below a prefix, or one table, until a date.
        ///
        /// Example: plinth share create residents --prefix 2026/ --to tax --purpose "Check tax codes" --legal-basis "Agreement 12" --until 90d
        Create(SharePrefixOrTable),
        /// Lists the shares with their use, including those that have ended.
        ///
        /// Example: plinth share list --account tax
        List(ListShares),
        /// Shows a share with its purpose, legal basis and use.
        ///
        /// Example: plinth share show ID
        Show(ShowShare),
        /// Ends a share. Every gateway refuses it within 3 seconds.
        ///
        /// Example: plinth share revoke sh-5c1f0a9e27b3d846
        #[command(name = "revoke", visible_alias = "end")]
        End(EndShare),
    }

    /// Open data commands.
    pub enum OpenDataCommand {
        /// Lets anybody read a snapshot, and puts it into the catalogue. It takes two persons, so roles must be enforced.
        ///
        /// Example: `plinth open-data publish rain-2026 --title "Rainfall 2026" --publisher "Weather Office" --licence https://example.org/by/4.0`
        Publish(Publish),
        /// Lists the published snapshots.
        ///
        /// Example: plinth open-data list
        List(ListPublications),
        /// Takes a snapshot out of the catalogue, and ends anonymous reads of it.
        ///
        /// Example: plinth open-data revoke rain-2026
        #[command(name = "revoke", visible_alias = "withdraw")]
        Withdraw(Withdraw),
    }

    /// Erasure commands.
    pub enum ErasureCommand {
        /// Permanently deletes all versions of keys, and destroys the old KEK versions. Without --confirm it only tells
        /// what it would do.
        ///
        /// Example: plinth erasure start residents --prefix people/7f3a/ --confirm residents --reason "request 2027/114"
        Start(StartErasureInTables),
        /// Lists all erasures.
        ///
        /// Example: plinth erasure list
        List(ListErasures),
        /// Shows how far an erasure is, and what still holds a copy.
        ///
        /// Example: plinth erasure show 1
        Show(ShowErasure),
        /// Looks again for the keys of an erasure, and their other spellings. Exit 8: objects remain.
        ///
        /// Example: plinth erasure verify 1
        Verify(VerifyErasure),
        /// Records your statement that a replica, a backup or old disks no longer hold the data.
        ///
        /// Example: plinth erasure confirm 1 backup:vault --reason "pruned on 3 May"
        Confirm(ConfirmOrCheckCopy),
        /// Writes a signed certificate that names whatever still holds a copy, and its signature beside it.
        ///
        /// Example: plinth erasure certificate 1 --out erasure-1.json
        Certificate(CertifyErasure),
    }
}
