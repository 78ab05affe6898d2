//! The operator's operations and the pairs of features that no run needs to reach, each with its reason.

use crate::feature::Feature;

/// Operations that runs don't give.
pub struct ExemptOperations {
    /// Their module of `plinth_admin`.
    pub group: &'static str,
    /// The names of their requests, with spaces between them. `*` stands for all others of the group, also future ones.
    pub names: &'static str,
    /// Why.
    pub reason: &'static str,
}

const fn exempt(group: &'static str, names: &'static str, reason: &'static str) -> ExemptOperations {
    ExemptOperations { group, names, reason }
}

const ONLY_SHOWS: &str = "it changes nothing, and makes no claim that an oracle could try";
const NO_DATA: &str = "it does not touch stored objects";

/// Every operation that is not in the table of `commands.rs`. A test demands that.
pub const EXEMPT_OPERATIONS: &[ExemptOperations] = &[
    exempt("iam", "*", NO_DATA),
    exempt("security", "*", NO_DATA),
    exempt("sharing", "*", NO_DATA),
    exempt("events", "*", NO_DATA),
    exempt("inspection", "*", ONLY_SHOWS),
    exempt("site", "DrillSite VerifySiteDrill", "simulated operators have no key to sign with"),
    exempt("replication", "*", "simulated gateways have no target but the other site of a pair"),
    exempt("health", "EstimateDurability", ONLY_SHOWS),
    exempt("bucket", "ShowBucket ListQuotas ShowQuota", ONLY_SHOWS),
    exempt("bucket", "CreateBucket DeleteBucket", "runs send the same commands through S3"),
    exempt("gc", "ListCondemned", ONLY_SHOWS),
    exempt("jobs", "WatchJob", ONLY_SHOWS),
    exempt("repair", "ShowCensus", ONLY_SHOWS),
    exempt("keys", "ShowKms ShowShred", ONLY_SHOWS),
    exempt("keys", "CertifyShred CertifyErasure", "simulated nodes have no key to sign with"),
    exempt("keys", "ShredAccount", "a run has one account; the steps are those of a bucket's shred"),
    exempt(
        "cluster",
        "ListNodes ShowNode ShowDisk ListShards ListPools ShowLayout ListPlans ShowPlacement ShowRaft",
        ONLY_SHOWS,
    ),
    exempt("cluster", "ApplyLayout", "runs apply their plans by `layout plan --apply`"),
    exempt(
        "cluster",
        "CreatePool RemovePool MapClass UnmapClass SetDomain",
        "the founding map has the pools and racks",
    ),
    exempt("cluster", "StopNode StartNode CorruptDisk", "the simulator stops and damages its machines itself"),
    exempt("cluster", "LocateDisk WipeDisk", "simulated disks are no devices"),
    exempt(
        "cluster",
        "CreateToken ListTokens RevokeToken ListCertificates RevokeCertificate DenyNode UndenyNode",
        "simulated nodes are all in the founding map, and have no certificates",
    ),
    exempt(
        "cluster",
        "CheckUpgrade StartUpgrade PauseUpgrade ShowUpgrade FinalizeUpgrade",
        "upgrades need two programs, and are tested on real processes",
    ),
];

/// The pairs of features that need not overlap, each with its reason.
pub const EXEMPT_PAIRS: &[(Feature, Feature, &str)] = &[];
