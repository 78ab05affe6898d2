//! The commands for a pair of sites.

#![allow(rustdoc::bare_urls, reason = "the comments are the help of the command line")]

use super::invocation::commands;
use super::tables::AcceptInTables;
use plinth_admin::site::requests::{
    DrillSite, FailBackSite, FailOverSite, PairSite, ShowSite, UnpairSite, VerifySiteDrill,
};

commands! {
    /// Commands for a pair of sites.
    pub enum SiteCommand {
        /// Makes this cluster the source or the standby of some accounts. Run it at the standby first.
        ///
        /// Example: plinth site pair hanoi --as standby --url https://s3.hanoi.example.com --ca-certificate hanoi-ca.crt --account sales --secret-file pair.secret
        Pair(PairSite),
        /// Says whether the standby could take over now, what would be lost, and which changes wait.
        ///
        /// Example: plinth site status
        Status(ShowSite),
        /// Allows this standby to apply a waiting change of the source: an expiry rule, a weaker lock, a deletion, an
        /// erasure or a shred.
        ///
        /// Example: plinth site accept 3 --confirm orders
        Accept(AcceptInTables),
        /// Makes this site take the writes of all accounts of the pair. It needs nothing from the other site.
        ///
        /// Example: plinth site failover
        Failover(FailOverSite),
        /// Moves the writes to this site, without losing any write that the other site has acknowledged.
        ///
        /// Example: plinth site failback
        Failback(FailBackSite),
        /// Compares both sites while they work, and writes a signed report. Run it at the active site.
        ///
        /// Example: plinth site drill --to drill.json
        Drill(DrillSite),
        /// Checks the signature of a drill's report, and shows it.
        ///
        /// Example: plinth site verify drill.json
        Verify(VerifySiteDrill),
        /// Ends this cluster's side of the pair. Its buckets keep their versions, and take writes.
        ///
        /// Example: plinth site unpair saigon
        Unpair(UnpairSite),
    }
}
