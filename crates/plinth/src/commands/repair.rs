//! The commands for the repair queue and the census.

use super::invocation::commands;
use super::local::CompareCensusFiles;
use plinth_admin::repair::requests::{RunCensus, ShowCensus, ShowRepairQueue};

commands! {
    /// Repair commands.
    pub enum RepairCommand {
        /// Lists objects that lack fragments, the worst first. Reads all rows of the metadata; exits 8 if any object is lost.
        ///
        /// Example: plinth repair queue --below 0
        Queue(ShowRepairQueue),
    }

    /// Census commands.
    pub enum CensusCommand {
        /// Compares every fragment on the disks with the metadata, and rebuilds the missing ones.
        ///
        /// Example: plinth census run --wait
        Run(RunCensus),
        /// Shows the report of the last census that has ended; exits 8 unless everything was where it should be.
        Show(ShowCensus),
        /// Takes a census of a stopped cluster, from the files that `plinth fsck` has written for a metadata node and
        /// for each disk.
        ///
        /// Names what is missing, doubled, misplaced or orphaned, and changes nothing. Exits 8 unless every stripe is whole.
        ///
        /// Example: plinth census compare --stripes m1.stripes *.fragments
        Compare(CompareCensusFiles),
    }
}
