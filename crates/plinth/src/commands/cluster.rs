//! The commands for nodes, disks, pools, layout plans, voters, certificates and upgrades.

use super::invocation::commands;
use super::local::{CertifyOperator, RecoverCluster, ReissueCertificates};
use crate::certificates::servers::CertifyServer;
use crate::prepare::PrepareArgs;
use crate::prepare::erase::EraseArgs;
use plinth_admin::cluster::requests::{
    AddDisk, AddToPool, AddVoter, ApplyLayout, CheckStop, CheckUpgrade, ConfirmClock, CordonNode, CorrectClock,
    CorruptDisk, CreatePool, CreateToken, DenyNode, Drain, FinalizeUpgrade, ListCertificates, ListDisks, ListNodes,
    ListPlans, ListPools, ListShards, ListTokens, LocateDisk, MapClass, MoveShard, PauseUpgrade, PlanLayout,
    ReindexShard, RemoveNode, RemovePool, RemoveVoter, ReplaceDisk, RetireDisk, ReturnDisk, RevokeCertificate,
    RevokeToken, SetDailyPacking, SetDomain, ShowDisk, ShowLayout, ShowNode, ShowPacks, ShowPlacement, ShowRaft,
    ShowUpgrade, SplitShard, StartNode, StartUpgrade, StopNode, UncordonNode, UndenyNode, UnmapClass, WipeDisk,
};

commands! {
    /// Node commands.
    pub enum NodeCommand {
        /// Lists nodes with role, state and whether they may stop.
        ///
        /// Example: plinth node list
        List(ListNodes),
        /// Shows one node: its state with reason and time, its disks, and whether it may stop.
        ///
        /// Example: plinth node show s1
        Show(ShowNode),
        /// Keeps new data off a node's disks, as long as other disks can take it. Its stored data stays readable.
        ///
        /// Example: plinth node cordon s4 --reason "new fans"
        Cordon(CordonNode),
        /// Lets a cordoned node take new data again.
        Uncordon(UncordonNode),
        /// Moves a machine, with all its nodes, to another failure domain (rack), and shows what that does to redundancy.
        ///
        /// The nodes at one address are one machine. They keep running, and their files stay as they are. No data moves until
        /// you apply a plan: `layout plan --rebalance`.
        ///
        /// Example: plinth node set-domain s7 rack1 && plinth layout plan --rebalance
        SetDomain(SetDomain),
        /// Stops a node of a demo.
        ///
        /// Example: plinth --demo node stop s1
        Stop(StopNode),
        /// Starts a stopped node of a demo.
        Start(StartNode),
        /// Says whether nodes may stop at the same time; exits 8 if that would stop reads, writes or service.
        ///
        /// Example: plinth node stop-check s1 s2 && echo safe
        StopCheck(CheckStop),
        /// Drains all disks of nodes, so that the nodes can be removed. Their data is copied to other disks.
        ///
        /// Example: plinth node drain s4 --dry-run
        Drain(Drain),
        /// Permanently removes nodes that are stopped, hold no data and do not vote.
        Remove(RemoveNode),
        /// Cuts an untrusted node off: all other nodes refuse it within seconds.
        Deny(DenyNode),
        /// Admits a denied node again.
        Undeny(UndenyNode),
    }

    /// Certificate commands.
    pub enum CertCommand {
        /// Lists certificates that have not expired: whose they are, how long they last, and which are revoked.
        List(ListCertificates),
        /// Refuses a certificate from now on, everywhere within seconds. To cut off a node, use `node deny` instead.
        Revoke(RevokeCertificate),
        /// Creates a certificate and a profile for an operator of that name.
        ///
        /// Example: plinth cert operator mai --out mai && plinth --profile mai/profile.toml status
        Operator(CertifyOperator),
        /// Creates a certificate for HTTPS, for a gateway or the console. The CA's key is beside the profile, or in
        /// --ca-dir. In a cluster without such a CA, the first call creates it.
        ///
        /// Example: plinth cert s3 --name s3.example.com --name 10.0.0.4 --out g4
        S3(CertifyServer),
        /// Reissues expired certificates offline, for a cluster whose nodes refuse each other. Run it on a machine with
        /// a metadata node's folder. Running nodes load their new certificates automatically.
        ///
        /// Example: plinth cert reissue --config m1/plinth.toml --node m1 --node m2 --node admin
        Reissue(ReissueCertificates),
    }

    /// Disk commands.
    pub enum DiskCommand {
        /// Lists disks with state, size and fill.
        ///
        /// Example: plinth disk list
        List(ListDisks),
        /// Shows all that is known of one disk: state and reason, capacity, slots, missing fragments, errors, scrub.
        ///
        /// Example: plinth disk show s1/d0
        Show(ShowDisk),
        /// Damages what a disk or a metadata node of a demo stores, so that you can watch the scrub. Refused elsewhere.
        ///
        /// Example: plinth --demo disk corrupt s1/d0 --part superblock && plinth --demo status
        Corrupt(CorruptDisk),
        /// Makes a blank drive of this machine ready to be a disk: XFS, mounted by its UUID. Without --drive it checks a folder
        /// where one is mounted. Run it as root.
        ///
        /// Refused for a drive that is in use or holds anything. Without --confirm it only checks the drive.
        ///
        /// Example: plinth disk prepare /srv/plinth/s1/d0 --drive /dev/disk/by-id/wwn-0x5000c500a1
        Prepare(PrepareArgs),
        /// Opens one more disk folder on a running storage node; run `layout plan` to use it.
        ///
        /// Example: plinth disk add s1 /srv/plinth/s1/d4
        Add(AddDisk),
        /// Declares that a disk which is down is lost. Its data is rebuilt on other disks.
        ///
        /// Refused if too few other disks are in service to rebuild from. A disk that has been down for an hour is
        /// declared lost automatically, if another disk can take its place. If it works again later, use `disk return`.
        ///
        /// Example: plinth disk replace s1/d0 && plinth status
        Replace(ReplaceDisk),
        /// Drains a disk that is still in service: its data is copied to other disks, and then it is retired.
        ///
        /// No redundancy is lost meanwhile: each fragment stays readable until its copy is durable. Refused if the
        /// other disks can't take its data.
        ///
        /// Example: plinth disk drain s4/d0 && plinth status
        Drain(Drain),
        /// Permanently retires a disk that was declared lost and rebuilt elsewhere, or was never used.
        ///
        /// For any other disk, it refuses and shows what would be lost. Without --confirm it only checks.
        ///
        /// Example: plinth disk retire s4/d0 --confirm s4/d0
        Retire(RetireDisk),
        /// Tells which drive a disk is: node, folder, device, model and serial number.
        Locate(LocateDisk),
        /// Erases a disk that is retired, or was declared lost and rebuilt elsewhere.
        ///
        /// For any other disk, it refuses and shows what would be lost. Without --confirm it only tells what would be
        /// destroyed.
        ///
        /// Example: plinth disk wipe s4/d0 --confirm s4/d0
        Wipe(WipeDisk),
        /// Destroys the keys of an encrypted drive of this machine whose disk is wiped, and records that. Run it as root.
        ///
        /// Refused for any other drive. Without --confirm it only tells which drive it is.
        ///
        /// Example: plinth disk erase /srv/plinth/s4/d0 --node s4
        Erase(EraseArgs),
        /// Puts a disk back in service that was declared lost and works again, or is being drained.
        ///
        /// Example: plinth disk return --domain rack1
        Return(ReturnDisk),
    }

    /// Shard commands.
    pub enum ShardCommand {
        /// Lists the object shards with their ranges, leaders, sets and sizes, and the progress of their splits, moves
        /// and index rebuilds.
        List(ListShards),
        /// Splits a shard in two while it serves. Shards split automatically as they grow; a split can't be undone.
        Split(SplitShard),
        /// Moves a shard to another set of metadata nodes while it serves. Shards also move automatically, to even out
        /// the sets.
        Move(MoveShard),
        /// Rebuilds a shard's index of stripes from its rows, while it serves.
        Reindex(ReindexShard),
    }

    /// Pack commands. To pack now: plinth job start pack
    pub enum PackCommand {
        /// Shows what packs save, what waits to be packed, and how much of the packs is deleted.
        Status(ShowPacks),
        /// Sets whether the daily job packs the small objects that are older than a day. It is off by default.
        ///
        /// Example: plinth pack daily on
        Daily(SetDailyPacking),
    }

    /// Pool commands.
    pub enum PoolCommand {
        /// Lists pools with their code, their capacity, and the storage classes that use them.
        List(ListPools),
        /// Creates a pool, without disks yet.
        ///
        /// Example: plinth pool create cold --code 16+4
        Create(CreatePool),
        /// Moves disks into a pool. Refused for disks that are in placement groups.
        ///
        /// Example: plinth pool add cold s21 s22 s23/d0
        Add(AddToPool),
        /// Removes a pool that has no placement groups.
        #[command(name = "delete", visible_alias = "remove")]
        Remove(RemovePool),
        /// Offers a storage class, and sets where its new objects go.
        ///
        /// Example: plinth pool map STANDARD default --small nvme
        Map(MapClass),
        /// Withdraws a storage class: new objects can't have it. STANDARD returns to the default pool.
        Unmap(UnmapClass),
    }

    /// Cluster commands.
    pub enum ClusterCommand {
        /// Join tokens.
        #[command(subcommand)]
        Token(TokenCommand),
    }

    /// Token commands.
    pub enum TokenCommand {
        /// Creates a token that admits one node, once.
        ///
        /// Example: plinth cluster token create --roles storage
        Create(CreateToken),
        /// Lists tokens that have not expired, without their secrets.
        List(ListTokens),
        /// Withdraws a token: it admits nobody from now on.
        Revoke(RevokeToken),
    }

    /// Raft commands.
    pub enum RaftCommand {
        /// Shows every Raft group as every metadata node sees it.
        Status(ShowRaft),
        /// Makes a registered metadata node a voter of every group of a set. It catches up as a learner first.
        Add(AddVoter),
        /// Removes a metadata node from the voters of every Raft group.
        Remove(RemoveVoter),
        /// Recovers the cluster from one metadata node after the majority was permanently lost. Run it on that node's
        /// machine, as the node's user, while the node is stopped.
        ///
        /// Without --confirm it only tells what the node holds, and what would be lost.
        ///
        /// Example: plinth raft recover --config m3/plinth.toml
        Recover(RecoverCluster),
    }

    /// Clock commands.
    pub enum ClockCommand {
        /// Confirms a jump of time by more than a day, or a recovery, so that deleted data is destroyed on schedule
        /// again.
        ///
        /// Run it after all metadata nodes were down for a long time, but never while their clocks are wrong. After
        /// `raft recover`, run it once you have checked that the data you need is there.
        Confirm(ConfirmClock),
        /// Sets the cluster's time back after the metadata nodes have started with clocks that were ahead.
        ///
        /// Correct their clocks first, without restarting them. The dates since the jump go back too. No lock ends
        /// earlier, and versions keep their order. It can't be undone.
        Correct(CorrectClock),
    }

    /// Placement commands.
    pub enum LayoutCommand {
        /// Shows each disk's share of the placement groups, or a plan.
        Show(ShowLayout),
        /// Plans a change of the data's layout, and prints its consequences. Without options it uses all disks for new objects.
        ///
        /// Disks that are down keep their place. The code stays, unless failure domains were added: a code with less
        /// redundancy or over fewer domains must be named. A plan that does not fit is refused.
        ///
        /// Example: plinth layout plan --code 4+2 --repack
        Plan(PlanLayout),
        /// Applies a layout plan. Applying it again changes nothing. Exits 6 if the plan is stale.
        ///
        /// Example: plinth layout apply p42-9b1f03c2a7d45e68
        Apply(ApplyLayout),
        /// Lists the plans that were made: by whom, why, and what became of them.
        History(ListPlans),
    }

    /// Placement commands.
    pub enum PlacementCommand {
        /// Shows the disk of each fragment of an object, or of each slot of a placement group, and what may still fail.
        ///
        /// Example: plinth placement show sales/2026/q1.parquet
        Show(ShowPlacement),
    }

    /// The steps of an upgrade. Install the new package on all machines first: that restarts nothing.
    pub enum UpgradeCommand {
        /// Checks that the cluster is healthy and that every node has the new program installed. Exits 8 if not.
        ///
        /// Example: plinth upgrade check 0.2.0
        Check(CheckUpgrade),
        /// Restarts the nodes with the program that is installed, one failure domain at a time. Also resumes an earlier
        /// upgrade.
        ///
        /// It runs until the last node is back. Before each step it waits until the cluster is healthy and has nothing to repair.
        ///
        /// Example: plinth upgrade start --reason "release 0.2"
        Start(StartUpgrade),
        /// Shows what each node runs and has installed, and how far the upgrade is.
        Status(ShowUpgrade),
        /// Pauses the upgrade after its present step. `upgrade start` resumes it.
        Pause(PauseUpgrade),
        /// Raises the feature level. Until then the older program can be started again; afterwards it is refused.
        ///
        /// Without --confirm it only checks.
        ///
        /// Example: plinth upgrade finalize --confirm warehouse
        Finalize(FinalizeUpgrade),
    }
}
