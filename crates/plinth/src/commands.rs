//! The tree of the operators' commands, such as `plinth status` and `plinth node list`, with the help of each.
//!
//! A leaf of the tree is a request of `plinth_admin`, or one of the commands in `local` that work on this machine's files.

mod access;
mod authorities;
mod bucket;
mod cluster;
pub mod connect;
mod events;
mod gc;
pub mod help;
mod iam;
mod inspection;
pub mod invocation;
mod jobs;
mod keys;
pub mod local;
mod recover_officer;
mod repair;
mod replication;
mod security;
mod sharing;
mod site;
mod tables;

use invocation::commands;
use plinth_admin::health::requests::{EstimateDurability, ShowStatus};
use plinth_admin::iam::usage::ShowUsage;

commands! {
    /// What an operator can ask of a cluster.
    pub enum Command {
        /// Shows the cluster on one screen: verdict, metadata, storage, redundancy, capacity.
        ///
        /// Example: plinth status --exit-status && echo healthy
        Status(ShowStatus),
        /// Estimates how long a lost disk takes to rebuild, and how durable the data is as a result.
        ///
        /// The estimate uses the repair speed measured since the gateways started, and assumes that disks fail
        /// independently.
        ///
        /// Example: plinth durability --failure-rate 2.5
        Durability(EstimateDurability),
        /// Nodes: list them, drain and remove one, deny one that is no longer trusted; in a demo stop and start them.
        #[command(subcommand)]
        Node(cluster::NodeCommand),
        /// Disks: list and show them, add one to a running storage node, drain one, declare one lost.
        #[command(subcommand)]
        Disk(cluster::DiskCommand),
        /// Pools: sets of disks with a code of their own, and the storage classes that use them.
        #[command(subcommand)]
        Pool(cluster::PoolCommand),
        /// Packs of small objects: what they save, and whether objects are packed every day.
        #[command(subcommand)]
        Pack(cluster::PackCommand),
        /// Object shards: the Raft groups that hold the metadata of objects.
        #[command(subcommand)]
        Shard(cluster::ShardCommand),
        /// Repair: which objects lack fragments, and which are lost.
        #[command(subcommand)]
        Repair(repair::RepairCommand),
        /// Buckets: create, list and delete them, make snapshots and clones, recover one to a time.
        #[command(subcommand)]
        Bucket(bucket::BucketCommand),
        /// Iceberg tables: make a bucket a warehouse, list and show its tables, recover one to a time.
        #[command(subcommand)]
        Table(tables::TableCommand),
        /// Accounts, and all that is in them.
        #[command(flatten)]
        Identity(iam::IdentityCommand),
        /// The cluster itself: tokens for nodes that join.
        #[command(subcommand)]
        Cluster(cluster::ClusterCommand),
        /// Certificates of nodes and operators: list, revoke, create.
        #[command(subcommand)]
        Cert(cluster::CertCommand),
        /// The cluster's CA: replace it, keep its root offline, renew its signers.
        #[command(subcommand)]
        Ca(authorities::CaCommand),
        /// Operators as persons: their roles, proposals that need a second person, and reviews.
        #[command(subcommand)]
        Access(security::AccessCommand),
        /// Exchanges your console password and one-time code for a certificate that is valid for 8 hours. It reads both
        /// from standard input.
        ///
        /// Example: plinth login mai --console https://10.0.0.1:9003 --ca s3-ca.crt
        Login(access::SignIn),
        /// The audit trail: who has done what. Search, verify and export it.
        #[command(subcommand)]
        Audit(security::AuditCommand),
        /// The security profile, and the report for an assessor.
        #[command(subcommand)]
        Compliance(security::ComplianceCommand),
        /// The keys that data is encrypted under.
        #[command(flatten)]
        Kek(keys::KekCommand),
        /// The keys that sign session tokens: list, rotate, revoke.
        #[command(subcommand)]
        SessionKey(iam::SessionKeyCommand),
        /// Addresses that wrong signatures have locked out: list them, clear the locks of an access key.
        #[command(subcommand)]
        Lockout(iam::LockoutCommand),
        /// Quotas of accounts and buckets, and rates of accounts: set, show, list, clear.
        #[command(subcommand)]
        Quota(bucket::QuotaCommand),
        /// Shows what each account, bucket and storage class has stored and served in a month.
        ///
        /// Example: plinth usage --month 2027-01 --output csv
        Usage(ShowUsage),
        /// Labels of buckets: class, owning agency, personal data, allowed places.
        #[command(subcommand)]
        Label(sharing::LabelCommand),
        /// Shares: another account reads a prefix for a purpose, on a legal basis, until a date.
        #[command(subcommand)]
        Share(sharing::ShareCommand),
        /// Open data: snapshots that anybody may read, and their catalogue.
        #[command(subcommand)]
        OpenData(sharing::OpenDataCommand),
        /// Erasure of a person's keys or of a prefix, with a signed certificate.
        #[command(subcommand)]
        Erasure(sharing::ErasureCommand),
        /// Bucket notifications: list backlogs, test a target, replay or drop its events.
        #[command(subcommand)]
        Event(events::EventCommand),
        /// Replication of buckets: lag and backlogs, failed versions, failover and failback.
        #[command(subcommand)]
        Replication(replication::ReplicationCommand),
        /// A standby site that follows accounts: pairing, status, failover, failback and drills.
        #[command(subcommand)]
        Site(site::SiteCommand),
        /// Raft groups and their voters.
        #[command(subcommand)]
        Raft(cluster::RaftCommand),
        /// Placement groups: show them, and plan a new layout over the disks that are up.
        #[command(subcommand)]
        Layout(cluster::LayoutCommand),
        /// The cluster's time.
        #[command(subcommand)]
        Clock(cluster::ClockCommand),
        /// Background work: show its progress; pause, resume, slow down, cancel it.
        #[command(subcommand)]
        Job(jobs::JobCommand),
        /// Garbage collection: whether deleted objects are destroyed; stop that at once.
        #[command(subcommand)]
        Gc(gc::GcCommand),
        /// The census: count what disks really hold, and compare it with the metadata.
        #[command(subcommand)]
        Census(repair::CensusCommand),
        /// Upgrades: restart the nodes with a new program while the cluster serves, and make that final.
        #[command(subcommand)]
        Upgrade(cluster::UpgradeCommand),
        /// Looks into the cluster.
        #[command(flatten)]
        Inspect(inspection::InspectCommand),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, Parser};

    #[derive(Parser, Debug)]
    struct Line {
        #[command(subcommand)]
        command: Command,
    }

    #[test]
    fn a_key_belongs_to_the_root_account_unless_another_is_named() {
        let parse = |line: &str| format!("{:?}", Line::try_parse_from(line.split(' ')).expect("complete").command);
        assert_eq!(parse("plinth key create"), parse("plinth key create --account root"));
        assert_ne!(parse("plinth key create"), parse("plinth key create --account a"));
    }

    fn count_checked(command: &clap::Command) -> usize {
        let own = command.get_arguments().filter(|argument| argument.get_id() == "reason").inspect(|argument| {
            let alone = clap::Arg::new("reason").long("reason").value_parser(argument.get_value_parser().clone());
            let parse = |text| clap::Command::new("c").arg(alone.clone()).try_get_matches_from(["c", "--reason", text]);
            assert!(parse("một lý do").is_ok() && parse("a\nb").is_err(), "{}", command.get_name());
        });
        own.count() + command.get_subcommands().map(count_checked).sum::<usize>()
    }

    #[test]
    fn no_command_takes_a_reason_of_two_lines() {
        assert!(count_checked(&crate::Cli::command()) >= 19);
    }
}
