//! The types into which clap parses the operators' commands. Their help shows examples first.

use crate::operator::buckets::command::{CloneArgs, RecoverArgs, SnapshotCommand};
use crate::operator::durability::command::{FailureRate, bytes_a_second};
use crate::operator::identities::command::IdentityCommand;
use crate::operator::jobs::command::{CensusCommand, GcCommand, JobCommand};
use crate::operator::reason;
use clap::{Args, Subcommand, ValueEnum};
use plinth_local::quantities::{Unit, duration};
use plinth_protocol::meta::PlanName;
use plinth_protocol::repair::scrub::ScrubPart;
use plinth_protocol::stripe::Code;
use std::path::PathBuf;
use std::time::Duration;

/// How answers are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Columns for people.
    Table,
    /// As table, but lists have a column for every field.
    Wide,
    /// As table, but lists have only the names, one a line.
    Name,
    /// JSON for scripts; errors too, on standard error.
    Json,
    /// As json, but each item of a list on a line of its own.
    Jsonl,
    /// The same values as json, in YAML.
    Yaml,
}

impl OutputFormat {
    /// Returns whether what is no list, and each error, is printed as text.
    pub fn is_for_people(self) -> bool {
        matches!(self, OutputFormat::Table | OutputFormat::Wide | OutputFormat::Name)
    }
}

/// A role that a joining node may ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RoleChoice {
    /// Speaks S3.
    Gateway,
    /// Votes and keeps the namespace.
    Meta,
    /// Keeps fragments.
    Storage,
}

impl From<RoleChoice> for plinth_protocol::Role {
    fn from(choice: RoleChoice) -> Self {
        match choice {
            RoleChoice::Gateway => plinth_protocol::Role::Gateway,
            RoleChoice::Meta => plinth_protocol::Role::Meta,
            RoleChoice::Storage => plinth_protocol::Role::Storage,
        }
    }
}

/// What an operator can ask of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum Command {
    /// Shows the cluster on one screen: verdict, metadata, storage, redundancy, capacity.
    ///
    /// Example: plinth status --exit-status && echo healthy
    Status(StatusArgs),
    /// Tells how long a lost disk takes to rebuild, and how seldom data is lost with that.
    ///
    /// It goes by the speed that repair has had since the gateways' start, and by independent failures of disks.
    ///
    /// Example: plinth durability --failure-rate 2.5
    Durability(DurabilityArgs),
    /// Nodes: list them, empty and remove one, deny one that is not to be trusted any more; in a demo stop and start them.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Disks: list and show them, add one to a running storage node, empty one, give up one that is lost.
    #[command(subcommand)]
    Disk(DiskCommand),
    /// Repair: which objects lack fragments, and which are lost.
    #[command(subcommand)]
    Repair(RepairCommand),
    /// Buckets: list them, make snapshots and clones, recover one to a time.
    #[command(subcommand)]
    Bucket(BucketCommand),
    /// Accounts, and all that is in them.
    #[command(flatten)]
    Identity(IdentityCommand),
    /// The cluster itself: tokens for nodes that join.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Certificates of nodes and operators: list, revoke, make.
    #[command(subcommand)]
    Cert(CertCommand),
    /// The keys that data is encrypted under.
    #[command(flatten)]
    Kek(crate::operator::keks::command::KekCommand),
    /// The keys that sign session tokens: list, rotate, revoke.
    #[command(subcommand)]
    SessionKey(SessionKeyCommand),
    /// Addresses that wrong signatures have locked out: list them, clear the locks of an access key.
    #[command(subcommand)]
    Lockout(LockoutCommand),
    /// Quotas of accounts and buckets, and rates of accounts: set, show, list, clear.
    #[command(subcommand)]
    Quota(crate::operator::quota::command::QuotaCommand),
    /// Bucket notifications: list backlogs, test a target, replay or drop its events.
    #[command(subcommand)]
    Event(crate::operator::events::command::EventCommand),
    /// Replication of buckets: lag and backlogs, failed versions, failover and failback.
    #[command(subcommand)]
    Replication(crate::operator::replication::command::ReplicationCommand),
    /// Raft groups and their voters.
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Placement groups: show them, plan them anew over the disks that are up.
    #[command(subcommand)]
    Layout(LayoutCommand),
    /// The cluster's time.
    #[command(subcommand)]
    Clock(ClockCommand),
    /// Background work: how far it is; pause, resume, slow down, cancel it.
    #[command(subcommand)]
    Job(JobCommand),
    /// Garbage collection: whether deleted objects are destroyed; stop that at once.
    #[command(subcommand)]
    Gc(GcCommand),
    /// The census: count what disks really hold, and compare it with the metadata.
    #[command(subcommand)]
    Census(CensusCommand),
    /// Upgrades: restart the nodes with a new program while the cluster serves, and make that final.
    #[command(subcommand)]
    Upgrade(crate::operator::upgrade::command::UpgradeCommand),
    /// Looks into the cluster.
    #[command(flatten)]
    Inspect(crate::operator::inspect::command::InspectCommand),
}

impl Command {
    /// Reads the words of a command, without the program's name.
    pub fn parse(words: impl IntoIterator<Item = impl Into<String>>) -> Result<Command, clap::Error> {
        let line = Command::augment_subcommands(clap::Command::new("plinth").no_binary_name(true));
        <Command as clap::FromArgMatches>::from_arg_matches(
            &line.try_get_matches_from(words.into_iter().map(Into::into))?,
        )
    }
}

/// Options of `status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct StatusArgs {
    /// Exits 8 where the verdict is not OK.
    #[arg(long)]
    pub exit_status: bool,
}

/// Options of `durability`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DurabilityArgs {
    /// Disks of 100 that fail in a year: 0.01 to 100. In 2024, 1.57 % of about 300,000 disks at Backblaze did.
    #[arg(long, value_name = "PERCENT", default_value = "1.6")]
    pub failure_rate: FailureRate,
    /// Time until a lost disk is given up, such as 30m or 2h; by default what the cluster waits for a silent disk.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub notice: Option<Duration>,
    /// Time until there is a new disk for a lost one. It counts only if the other disks can't take over.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration)]
    pub new_disk: Duration,
    /// Bytes a second that repair writes in the whole cluster, such as 200MiB, instead of what was measured.
    #[arg(long, value_name = "BYTES", value_parser = bytes_a_second)]
    pub repair_rate: Option<u64>,
}

/// Commands for the keys that sign session tokens.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum SessionKeyCommand {
    /// Lists the keys. The first session creates one.
    List,
    /// Creates the key that signs from now on, and removes keys that were replaced more than a day ago.
    Rotate,
    /// Removes a key, and so ends all sessions that it has signed.
    Revoke {
        /// The key's id, from `plinth session-key list`.
        id: String,
    },
}

/// Commands for lockouts.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum LockoutCommand {
    /// Lists which access keys are locked for which addresses, and until when.
    List,
    /// Ends the locks of an access key, and forgets its failures.
    ///
    /// Example: plinth lockout clear PLKAOFL3UJ5HXT37EKYU --source 192.0.2.7
    Clear {
        /// The access key id.
        key: String,
        /// Only for this address.
        #[arg(long, value_name = "ADDRESS")]
        source: Option<std::net::IpAddr>,
    },
}

/// Repair commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum RepairCommand {
    /// Lists objects that lack fragments, the worst first. Reads all rows of the metadata; exits 8 if any object is lost.
    ///
    /// Example: plinth repair queue --below 0
    Queue {
        /// Only objects that bear fewer further losses than this; 0 lists the lost ones.
        #[arg(long, value_name = "LOSSES")]
        below: Option<u8>,
        /// Most objects that are listed.
        #[arg(long, default_value_t = 1_000)]
        limit: u32,
    },
}

/// Node commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum NodeCommand {
    /// Lists nodes with role, state and whether they may stop.
    List,
    /// Shows one node: its state with reason and time, its disks, and whether it may stop.
    Show {
        /// The node's name.
        name: String,
    },
    /// Keeps new stripes off a node's disks while the others can take them. What it holds stays and is read.
    ///
    /// Example: plinth node cordon s4 --reason "new fans"
    Cordon {
        /// The node's name.
        name: String,
        /// Why; `node show` tells it.
        #[arg(long, default_value = "", value_parser = reason::any)]
        reason: String,
        /// The cluster ends the cordon by itself after this time, such as 90s or 2h; at most 30d.
        #[arg(long = "for", value_name = "TIME", value_parser = restriction_time)]
        lasts: Option<Duration>,
    },
    /// Has a cordoned node take new stripes again.
    Uncordon {
        /// The node's name.
        name: String,
    },
    /// Stops a node of a demo.
    Stop {
        /// The node's name.
        name: String,
    },
    /// Starts a stopped node of a demo.
    Start {
        /// The node's name.
        name: String,
    },
    /// Says whether nodes may stop at the same time; exits 8 where reads, writes or service would stop with them.
    ///
    /// Example: plinth node stop-check s1 s2 && echo safe
    StopCheck {
        /// The nodes' names.
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Empties all disks of nodes, so that the nodes can be removed: other disks take over what they hold.
    ///
    /// Example: plinth node drain s4 --dry-run
    Drain(DrainArgs),
    /// Removes a node for good that is stopped, holds no data and does not vote.
    Remove {
        /// The node's name.
        name: String,
    },
    /// Has every other node refuse a node and close its connections, within seconds.
    Deny {
        /// The node's name.
        name: String,
        /// The cluster admits the node again by itself after this time, such as 90s or 2h: for drills.
        #[arg(long = "for", value_name = "TIME", value_parser = restriction_time)]
        lasts: Option<Duration>,
    },
    /// Admits a denied node again.
    Undeny {
        /// The node's name.
        name: String,
    },
}

/// Certificate commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum CertCommand {
    /// Lists certificates that have not ended: whose they are, how long they last, and which are revoked.
    List,
    /// Refuses a certificate from now on, everywhere within seconds. A node is better denied: `node deny`.
    Revoke {
        /// The serial number, as `cert list` shows it.
        serial: String,
    },
    /// Makes a certificate and a profile for an operator of that name.
    ///
    /// Example: plinth cert operator mai --dir mai && plinth --profile mai/profile.toml status
    Operator {
        /// The operator's name: letters, digits, dots, dashes, underlines, @.
        name: String,
        /// Folder for profile, certificate and key; must be empty or absent.
        #[arg(long)]
        dir: PathBuf,
        /// Days until the certificate ends: 1 to 400.
        #[arg(long, default_value_t = 365, value_parser = Unit::Days.within::<u64>(1..=400))]
        days: u64,
        /// Copies the file wrapping.key too, which `key create` needs while nodes of a version before encryption run.
        #[arg(long)]
        with_wrapping_key: bool,
    },
    /// Makes a certificate for HTTPS, for a gateway or the console. The CA's key is beside the profile; the first call makes it.
    ///
    /// Example: plinth cert s3 --name s3.example.com --name 10.0.0.4 --to g4
    S3 {
        /// A host name or address under which clients reach the server; repeatable.
        #[arg(long, required = true)]
        name: Vec<String>,
        /// The folder for s3.crt and s3.key. Files of these names are replaced.
        #[arg(long, value_name = "FOLDER")]
        to: PathBuf,
    },
    /// Makes certificates anew that have ended, offline: for a cluster whose nodes refuse each other. Runs where a
    /// metadata node's folder is; nodes that run take their new certificate by themselves.
    ///
    /// Example: plinth cert reissue --config m1/plinth.toml --node m1 --node m2 --node admin
    Reissue {
        /// Configuration file of a metadata node, whose folder holds the CA's key.
        #[arg(long)]
        config: PathBuf,
        /// Folder of a node (its plinth.toml) or of an operator (its profile.toml); repeatable. Without any, the
        /// metadata node's own.
        #[arg(long)]
        node: Vec<PathBuf>,
        /// How long the certificates are valid, in days: 1 to 400; unless told, as the metadata node is configured.
        #[arg(long, value_parser = Unit::Days.within::<u64>(1..=400))]
        days: Option<u64>,
    },
}

/// Disk commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum DiskCommand {
    /// Lists disks with state, size and fill.
    List,
    /// Shows all that is known of one disk: state and reason, capacity, slots, what is owed to it, errors, scrub.
    ///
    /// Example: plinth disk show s1/d0
    Show {
        /// The disk's name or id, as `disk list` shows them.
        name: String,
    },
    /// Damages what a disk or a metadata node of a demo stores, so that you can watch the scrub. Refused elsewhere.
    ///
    /// Example: plinth --demo disk corrupt s1/d0 --part superblock && plinth --demo status
    Corrupt {
        /// A disk, or a metadata node.
        name: String,
        /// Of a disk: fragment, index or superblock. Of a metadata node: database, log or superblock.
        #[arg(long, default_value = "fragment", value_parser = scrub_part)]
        part: ScrubPart,
        /// How many fragments, from the newest one on.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=100))]
        count: u16,
    },
    /// Makes a blank drive of this machine ready to be a disk: XFS, mounted by its UUID. Without --drive it checks a folder
    /// where one is mounted. Run it as root.
    ///
    /// Refused for a drive that is in use or holds anything. Without --confirm it only checks the drive.
    ///
    /// Example: plinth disk prepare /srv/plinth/s1/d0 --drive /dev/disk/by-id/wwn-0x5000c500a1
    Prepare(PrepareArgs),
    /// Opens one more disk folder on a running storage node; run `layout plan` to use it.
    Add {
        /// The node's name.
        node: String,
        /// The folder on that node, where the disk is mounted; empty, or a disk of this cluster.
        path: String,
        /// Makes the folder where it does not exist: on whatever file system is there.
        #[arg(long)]
        create: bool,
    },
    /// Gives up a disk that is down: other disks take its place, and what it held is rebuilt on them.
    ///
    /// Refused where too few other disks serve to rebuild from. A disk that has been down for an hour is given up without an
    /// order. One that works again after all can be taken back: `disk return`.
    ///
    /// Example: plinth disk replace s1/d0 && plinth status
    Replace {
        /// The disk's name, as `disk list` shows it.
        name: String,
    },
    /// Empties a disk that still serves: other disks take over what it holds, and then it is retired.
    ///
    /// No redundancy is lost meanwhile: each fragment stays readable until its copy is durable. Refused where the others
    /// can't take what it holds.
    ///
    /// Example: plinth disk drain s4/d0 && plinth status
    Drain(DrainArgs),
    /// Lets go of a disk for good that was given up and rebuilt elsewhere, or was never used.
    ///
    /// Refused for any other disk, with what would be lost. Without --confirm it only checks.
    ///
    /// Example: plinth disk retire s4/d0 --confirm s4/d0
    Retire {
        /// The disk's name, as `disk list` shows it.
        name: String,
        /// The disk's name once more: it can't be taken back then.
        #[arg(long, value_name = "NAME")]
        confirm: Option<String>,
    },
    /// Tells which drive a disk is: node, folder, device, model and serial number.
    Locate {
        /// The disk's name or id, as `disk list` shows them.
        name: String,
    },
    /// Destroys what is on a disk that the cluster needs no more: one that is retired, or was given up and rebuilt
    /// elsewhere.
    ///
    /// Refused for any other disk, with what would be lost. Without --confirm it only tells what would be destroyed.
    ///
    /// Example: plinth disk wipe s4/d0 --confirm s4/d0
    Wipe {
        /// The disk's name, as `disk list` shows it.
        name: String,
        /// The disk's name once more: destroys its data.
        #[arg(long, value_name = "NAME")]
        confirm: Option<String>,
    },
    /// Takes a disk back that was given up and works again, or that is being emptied.
    Return {
        /// The disk's name, as `disk list` shows it.
        name: String,
    },
}

fn restriction_time(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_millis(plinth_protocol::meta::RESTRICTION_MS_MAX);
    Some(duration(text)?).filter(|time| allowed.contains(time)).ok_or_else(|| "wanted a time from 1s to 30d".into())
}

fn scrub_part(text: &str) -> Result<ScrubPart, &'static str> {
    let part = ScrubPart::ALL.iter().find(|part| part.name() == text);
    part.copied().ok_or("wanted fragment, index, superblock, database or log")
}

/// Options of `disk prepare`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PrepareArgs {
    /// The disk's folder.
    pub folder: PathBuf,
    /// The block device to format and to mount there.
    #[arg(long, value_name = "DEVICE")]
    pub drive: Option<PathBuf>,
    /// The drive's serial number, as the check prints it.
    #[arg(long, value_name = "SERIAL", requires = "drive")]
    pub confirm: Option<String>,
    /// The user that the node runs as.
    #[arg(long, default_value = "plinth")]
    pub owner: String,
    /// The table of file systems that gets the drive's line.
    #[arg(long, value_name = "FILE", default_value = "/etc/fstab")]
    pub fstab: PathBuf,
}

/// What is to be emptied.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DrainArgs {
    /// Names of disks, or of nodes for all disks that they have.
    #[arg(required = true)]
    pub names: Vec<String>,
    /// Says what would be done and changes nothing.
    #[arg(long)]
    pub dry_run: bool,
}

/// Bucket commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum BucketCommand {
    /// Lists buckets with objects and bytes.
    List,
    /// Snapshots: read-only buckets that show another one as it was.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Makes a writable bucket with the objects of a snapshot. No data is copied.
    ///
    /// Example: plinth bucket clone sales-2026-03 sales-test --wait
    Clone(CloneArgs),
    /// Gives the keys of a bucket the state that they had at a time, by new versions. Nothing is destroyed.
    ///
    /// Example: plinth bucket recover sales --at 2026-03-01T12:00:00Z --dry-run
    Recover(RecoverArgs),
}

/// Cluster commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum ClusterCommand {
    /// Join tokens.
    #[command(subcommand)]
    Token(TokenCommand),
}

/// Token commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum TokenCommand {
    /// Creates a token that admits one node, once.
    Create {
        /// Roles that the node may take.
        #[arg(long, value_enum, required = true, value_delimiter = ',')]
        roles: Vec<RoleChoice>,
        /// Minutes until the token expires: 1 to 1440.
        #[arg(long, default_value_t = 60, value_parser = Unit::Minutes.within::<u64>(1..=1440))]
        minutes: u64,
    },
    /// Lists tokens that have not expired, without their secrets.
    List,
    /// Withdraws a token: it admits nobody from now on.
    Revoke {
        /// The token's id, as `token list` shows it.
        id: String,
    },
}

/// Raft commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum RaftCommand {
    /// Shows every group as every metadata node sees it.
    Status,
    /// Makes a registered metadata node a voter of every group: learner first.
    Add {
        /// The node's name.
        name: String,
    },
    /// Takes a voter out of every group.
    Remove {
        /// The node's name.
        name: String,
    },
    /// Has the cluster go on from one metadata node after the majority was lost for good. Offline: on the machine of a
    /// node that is left, while its process is stopped, and as the user that it runs as.
    ///
    /// Without --confirm it only tells what the node holds, and what would be lost.
    ///
    /// Example: plinth raft recover --config m3/plinth.toml
    Recover {
        /// The node's configuration file.
        #[arg(long)]
        config: PathBuf,
        /// The cluster's name: makes this node the only voter. The others are never accepted again as they are.
        #[arg(long, value_name = "CLUSTER_NAME")]
        confirm: Option<String>,
    },
}

/// Clock commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum ClockCommand {
    /// Confirms a jump of time by more than a day, or a recovery: deleted data is destroyed on time again.
    ///
    /// Right after all metadata nodes were down for long; wrong while their clocks are. After `raft recover`, once you have
    /// seen that what you need is there.
    Confirm,
}

/// Placement commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum LayoutCommand {
    /// Shows each disk's share of the placement groups, or a plan.
    Show {
        /// A plan, as `layout plan` and `layout history` print it.
        plan: Option<PlanName>,
    },
    /// Makes a plan and prints its consequences. Without options it uses all disks for new objects.
    ///
    /// Disks that are down keep their place. The code stays, unless failure domains were added: a code with less
    /// redundancy or over fewer domains must be named. A plan that does not fit is refused.
    ///
    /// Example: plinth layout plan --code 4+2 --repack
    Plan(LayoutArgs),
    /// Applies a plan. A second time changes nothing; a plan that is stale exits with 6.
    ///
    /// Example: plinth layout apply p42-9b1f03c2a7d45e68
    Apply {
        /// The plan's number and hash, as `layout plan` prints them. Without it, the same as `layout plan --apply`.
        plan: Option<PlanName>,
        /// Why; it is kept with the plan.
        #[arg(long, default_value = "", value_parser = reason::any)]
        reason: String,
    },
    /// Lists the plans that were made: by whom, why, and what became of them.
    History,
}

/// Options of `layout plan`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args)]
pub struct LayoutArgs {
    /// Code of new stripes as K+M; without it the cluster's own, which grows with the failure domains.
    #[arg(long)]
    pub code: Option<Code>,
    /// Leaves out disks that are down or on nodes that are down.
    #[arg(long)]
    pub skip_down: bool,
    /// Allows a code that bears fewer losses than the present one.
    #[arg(long)]
    pub less_redundancy: bool,
    /// Empties a disk, or all disks of a node.
    #[arg(long, value_name = "NAME")]
    pub drain: Vec<String>,
    /// Gives up a disk that is down, or all disks of a node: what they held is rebuilt on others.
    #[arg(long, value_name = "NAME")]
    pub replace: Vec<String>,
    /// Moves stored data until each disk has its share.
    #[arg(long)]
    pub rebalance: bool,
    /// Rewrites stored data with the code of new objects.
    #[arg(long)]
    pub repack: bool,
    /// Applies the plan at once, unread: for scripts.
    #[arg(long)]
    pub apply: bool,
    /// Why; it is kept with the plan.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser, Debug)]
    struct Line {
        #[command(subcommand)]
        command: Command,
    }

    #[test]
    fn a_key_belongs_to_the_root_account_unless_another_is_named() {
        let parse = |line: &str| Line::try_parse_from(line.split(' ')).expect("complete").command;
        assert_eq!(parse("plinth key create"), parse("plinth key create --account root"));
        assert_ne!(parse("plinth key create"), parse("plinth key create --account a"));
    }
}
