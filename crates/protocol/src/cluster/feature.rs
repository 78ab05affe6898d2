//! Feature levels: the table of the features that older versions lack, and of the level that brings each.
//!
//! A cluster is at the level that its map names. An operator raises the level once every node knows the next one. Until
//! then no node sends a message that an older node could not read, or would apply differently. Level 1 is version 0.1.0
//! of November 2026 (02a86df). All levels stay in the table, because old clusters must open.
//!
//! The manual's table of levels is generated from the comments that begin with "Brings" (`tests/tooling/test_manual.py`).

/// The highest feature level that this version supports.
pub const FEATURE_LEVEL: u32 = 22;

macro_rules! features {
    ($($level:literal => { $($(#[$doc:meta])* $name:ident,)* })*) => {
        /// A feature that a cluster has from a certain level on. Features of higher levels compare as greater.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Feature {
            $($($(#[$doc])* $name,)*)*
        }

        impl Feature {
            /// Returns the lowest level that has the feature.
            pub const fn level(self) -> u32 {
                match self {
                    $($(Feature::$name)|* => $level,)*
                }
            }
        }
    };
}

features! {
    // Brings buckets, objects, multipart uploads.
    1 => {
        /// All that the first release has.
        Base,
    }
    // Since bc286d7.
    // Brings the renewal and revocation of certificates, nodes that change their address.
    2 => {
        /// Numbered changes of buckets.
        NumberedBucketChanges,
        /// The list of each account's buckets.
        BucketsByAccount,
        /// Mutations carry the time at which they were issued.
        IssueTimes,
        /// The strict rules of the state machine.
        StrictRules,
        /// Nodes announce their addresses.
        AnnouncedAddresses,
        /// Recorded certificates, admission in one commit, and the deny list.
        RecordedCertificates,
        /// Disks report the usage at which their writes stop.
        WriteStop,
    }
    // Since 0d47c52.
    // Brings jobs, the census, declaring disks lost, draining.
    3 => {
        /// Slots of placement groups move to other disks: from lost or leaving disks, and to rebalance.
        SlotMoves,
        /// Background jobs.
        Jobs,
        /// Records of each disk's last start and last change of state.
        DiskHistory,
        /// Shards refuse the stripes of old writers.
        WriterFences,
        /// Disks list their damaged fragments.
        DamagedLists,
        /// Recovery of a cluster from one voter.
        SurvivorRecovery,
    }
    // Since 7590b5a.
    // Brings layout plans, repair by storage nodes, holds for slow reads.
    4 => {
        /// Storage nodes repair under repair tokens.
        RepairTokens,
        /// The queue of repairs in order of urgency, which also takes damaged fragments.
        RepairQueue,
        /// Layout plans, with their jobs that repack and rebalance.
        LayoutPlans,
        /// The safe point of garbage collection, and the holds of readers.
        SafePoint,
        /// Deletes are parked while their disk is away.
        ParkedDeletes,
        /// Gateways report slow disks.
        SlowDisks,
        /// Readers fetch only the changes of the map.
        MapChanges,
        /// Cordons, and recorded reasons for the states of nodes and disks.
        StateNotes,
        /// Records of each disk's last restart.
        DiskRestarts,
        /// Single slots are settled while others still move.
        EarlySettling,
        /// A slot that loses its next disk returns to its source.
        SlotReturns,
        /// The standing job for unfinished changes of buckets.
        BucketsJob,
        /// Only an operator lifts the limit on the orphans that a census condemns.
        OrphanLimit,
    }
    // Since 0425011.
    // Brings users, roles, policies, ACLs, quotas.
    5 => {
        /// The IAM directory, and ACLs of objects.
        Iam,
        /// Quotas of accounts and buckets.
        Quotas,
        /// The levels up to this one are reached as soon as all voters know them, whatever other nodes run.
        UpgradeByVoters,
    }
    // Since cea1ced.
    // Brings versions, tags, all configurations of buckets.
    6 => {
        /// Versions of objects; with them came object lock, tags, appends, transactions and configurations of buckets.
        Versions,
        /// Event notifications.
        Events,
        /// The daily jobs: lifecycle rules and inventories.
        DailyJobs,
    }
    // Since ccd0506.
    // Brings encryption.
    7 => {
        /// Envelopes, KEKs with their leases, rotation and destruction, and compression.
        Encryption,
    }
    // Since 824b60b.
    // Brings backups, replication, snapshots.
    8 => {
        /// The archive for backups, and restored versions.
        Backups,
        /// Bucket replication.
        Replication,
        /// Snapshots and clones of buckets, and point-in-time recovery.
        Snapshots,
    }
    // Since 61702a0.
    // Brings cordons and denials with `--for`.
    9 => {
        /// Cordons and denials that end by themselves.
        TimedRestrictions,
    }
    // Since 8861f64b.
    // Brings `upgrade start`, traces.
    10 => {
        /// Upgrades as jobs: nodes report their programs and levels, and restart on request.
        ManagedUpgrades,
        /// Trace contexts in calls.
        Traces,
        /// Nodes report the facts about their machines.
        MachineFacts,
    }
    // Brings records of damage, failing disks, named senders of replicas.
    11 => {
        /// Records of damaged fragments, and marks of damaged disks.
        DamageRecords,
        /// The latest repack job is kept.
        KeptRepack,
        /// KEKs that an HSM encrypts by AES-GCM.
        HsmGcm,
        /// Named senders of replicas.
        NamedSenders,
        /// A change of a bucket's configuration names the revision that it replaces.
        BucketRevisions,
    }
    // Brings the audit trail, operators' roles, four eyes, the enforced profile.
    12 => {
        /// The audit trail.
        Audit,
        /// Operators with roles, four eyes, and a profile that the cluster enforces.
        Operators,
    }
    // Brings pools, storage classes, transitions.
    13 => {
        /// Classes of devices, pools, storage classes and transitions.
        Pools,
    }
    // Brings the index of stripes, jobs that several gateways share.
    14 => {
        /// Each shard's index of stripes by placement group.
        StripeIndex,
        /// Jobs in parts, which several gateways work on.
        JobParts,
    }
    // Brings shards that split.
    15 => {
        /// Shards know their ranges, and split.
        Splits,
    }
    // Brings sets of metadata nodes.
    16 => {
        /// Further sets of metadata nodes, and moves of shards between sets.
        Sets,
        /// Closed placement groups leave the map once they are empty.
        GroupRemoval,
        /// Parts of a lifecycle job that begin and end inside a bucket.
        RangeParts,
    }
    // Brings repacks and inventories that several gateways share.
    17 => {
        /// Parts of a repack, each for a range of shards.
        RepackParts,
        /// Parts of an inventory job that each write a piece of one report.
        ReportPieces,
        /// Steps of a trim whose length the shard's leader chooses.
        ShortTrims,
    }
    // Brings labels, shares, open data, usage, erasures.
    18 => {
        /// Labels of buckets, shares, and open data.
        Sharing,
        /// Usage by hour, for which shards count bytes by storage class.
        Metering,
        /// Erasures of object keys.
        Erasures,
    }
    // Brings restores that preserve erasures and vetoes, alarms for the audit trail, more checksums and storage
    // classes, changing an object's metadata without rewriting its data, consistent tables in replicas, standby sites,
    // the Iceberg catalog.
    19 => {
        /// Shards follow [`RULES_SPLIT_SAFE`](crate::meta::RULES_SPLIT_SAFE).
        SplitSafeRules,
        /// The deletion of a bucket pauses its writes in all its shards before it closes any.
        PausedDeletions,
        /// A replay of events waits for the shards that its shard was split from.
        OrderedReplays,
        /// Restores bring erasures and vetoes back, and certificates name the copies that restores have made.
        RestoredControls,
        /// Old KEK versions wait for the backup agents, and the cluster watches their grants over all shards.
        WatchedGrants,
        /// A wrong index of stripes is recorded, and can be rebuilt.
        IndexRebuilds,
        /// A running job records why its steps fail.
        JobFailures,
        /// The limit on the shards of one set.
        SetLimit,
        /// Second factors bind earlier certificates, four eyes are never waived silently, and they cover shares.
        StrictAccess,
        /// Erasures count each entry, close publications, and bind recoveries, clones and shares of snapshots.
        CountedErasures,
        /// Audit records have whole policies and the sources of snapshots, flaws of the trail raise an alarm, and consoles list
        /// their accounts and end the links of withdrawn ones. Exports and searches of the trail are recorded.
        CheckedTrail,
        /// Voters confirm the leadership of many groups in one message.
        SharedRounds,
        /// The checksums SHA-512 and MD5, and the classes `REDUCED_REDUNDANCY`, `INTELLIGENT_TIERING` and `ONEZONE_IA`.
        MoreChecksumsAndClasses,
        /// Operators create buckets.
        OperatorBuckets,
        /// The Iceberg catalog, its bearer tokens, and sessions that are narrowed to a folder.
        Tables,
        /// A copy of an object onto itself with new metadata keeps its stripes.
        CopiesInPlace,
        /// A pair of sites, of which one follows the other's accounts.
        Sites,
    }
    // Brings standby sites that compare their object keys, site drills that read object data, consistent Hudi, Paimon
    // and Lance tables in replicas, uploads with SSE-KMS and SSE-C without an MD5, writes while a rack is down,
    // changes of racks, several backup agents, a census that gateways share.
    20 => {
        /// Shards follow [`RULES_SITE_CHECKS`](crate::meta::RULES_SITE_CHECKS). The sites of a pair compare their keys, claims
        /// have deadlines, and a standby adopts the buckets of an earlier pair.
        SiteChecks,
        /// An erasure names the tables that it touches as remaining copies, and no quota refuses the clean-up of a warehouse.
        TableChecks,
        /// New stripes skip unreachable disks, shards queue the narrow ones for widening, and backup agents report their level.
        NarrowStripes,
        /// One command records the rebuilt fragments of many stripes.
        SharedFillIns,
        /// An operator changes a node's failure domain.
        DomainChanges,
        /// Backup agents have ranges of shards and report on their repositories, and a cluster may have 256 grants.
        BackupRanges,
        /// Parts of a census, each for a range of stripe ids.
        CensusParts,
        /// A job's row says whether the job left something undone.
        PartialResults,
        /// An officer can be recovered when approvers are in office but have no valid certificate.
        LockedOutApprovers,
        /// The ETags of SSE-KMS and SSE-C are made from a keyed digest instead of the MD5. All gateways must do so, or a repeated
        /// part would get a different ETag.
        EtagsWithoutMd5,
    }
    // Brings packs of small objects.
    21 => {
        /// Packs of small objects.
        Packs,
    }
    // Brings checked recoveries, corrections of the time, urgent jobs, the routine of backup agents, restores that
    // spare newer changes, an identity for automation, the rewind of a site that returns.
    22 => {
        /// A recovery from one voter skips generations of placement groups, and revisions of buckets' rules. With several sets,
        /// no split takes a shard's id until it is confirmed.
        SkippedCounters,
        /// Shards tell the rules of their buckets, so that an operator can bring back those that a recovery has lost.
        Rediscovery,
        /// An erasure also covers the clones that were made after its operator had listed the buckets.
        LateClones,
        /// An agent that comes too late to join a joint restore does not begin another one.
        LateJoins,
        /// Shards follow [`RULES_REWRITES`](crate::meta::RULES_REWRITES), and a census checks what a recovery has missed.
        CheckedRecoveries,
        /// An operator can make a job urgent, so that it does not wait for backups or garbage collection, and can throttle
        /// re-encryption.
        UrgentJobs,
        /// If no other disk is free, a lost slot is rebuilt where another slot of its group is still leaving.
        RebuildsOnSources,
        /// A disk that may be an older copy of itself counts as incomplete until a census has checked it.
        DoubtedDisks,
        /// Groups remember the gaps in their logs, and an operator can take a jump of the cluster's time out of its dates.
        CorrectedTime,
        /// The record of a voter names the session of its boot.
        VoterSessions,
        /// Enforcing a profile records its edition, an officer can't revoke the only other one, a cluster can be founded with
        /// operators, a join token can name several nodes, scripts have a role, and wipes and erased drives are recorded.
        ProfileEditions,
        /// A backup agent reports the failed steps of its routine.
        BackupRoutine,
        /// Shards tell the present keys of renamed objects, so that reports of lost objects name those.
        PresentKeys,
        /// The system group knows whether a node has signed the end of its audit stream.
        OpenStreams,
        /// The record of a restore says which changes are newer than the restore, and which buckets it has left incomplete.
        /// A restore announces its start, and buckets record when their settings change.
        GuardedRestores,
        /// A bucket that returns to its pair rewinds before it follows, and a drill reads tables.
        Rewinds,
    }
}
