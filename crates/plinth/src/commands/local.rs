//! The operators' commands that read or write the files of this machine, with or without a cluster.

use super::invocation::{Invocation, Run};
use crate::certificates::servers::{self, CertifyServer};
use crate::diag::BundleArgs;
use crate::prepare::PrepareArgs;
use crate::process::{self, runtime, workers_of};
use crate::settings::load;
use crate::{census_files, certificates, diag, doctor, env, prepare, recover};
use clap::Args;
use plinth_admin::inspection::requests::CheckMachines;
use plinth_admin::report::Report;
use plinth_diagnostics::error::Error;
use plinth_local::quantities::Unit;
use std::path::PathBuf;

/// The options of `plinth cert operator`.
#[derive(Debug, Args)]
pub struct CertifyOperator {
    /// The operator's name: letters, digits, dots, dashes, underlines, @.
    pub name: String,
    /// Folder for profile, certificate and key; must be empty or absent.
    #[arg(long)]
    pub dir: PathBuf,
    /// Days until the certificate expires: 1 to 400.
    #[arg(long, default_value_t = 365, value_parser = Unit::Days.within::<u64>(1..=400))]
    pub days: u64,
    /// Copies the file wrapping.key too, which `key create` needs while nodes of a version before encryption run.
    #[arg(long)]
    pub with_wrapping_key: bool,
}

/// The options of `plinth cert reissue`.
#[derive(Debug, Args)]
pub struct ReissueCertificates {
    /// Configuration file of a metadata node, whose folder holds the CA's key.
    #[arg(long)]
    pub config: PathBuf,
    /// Folder of a node (its plinth.toml) or of an operator (its profile.toml); repeatable. Without any, the
    /// metadata node's own.
    #[arg(long)]
    pub node: Vec<PathBuf>,
    /// How long the certificates are valid, in days: 1 to 400; by default, as the metadata node is configured.
    #[arg(long, value_parser = Unit::Days.within::<u64>(1..=400))]
    pub days: Option<u64>,
    /// Signs with the root CA in this folder: for a cluster whose signers have expired.
    #[arg(long, value_name = "FOLDER")]
    pub root: Option<PathBuf>,
}

/// The options of `plinth raft recover`.
#[derive(Debug, Args)]
pub struct RecoverCluster {
    /// The node's configuration file.
    #[arg(long)]
    pub config: PathBuf,
    /// The cluster's name: makes this node the only voter. The others are never accepted again as they are.
    #[arg(long, value_name = "CLUSTER_NAME")]
    pub confirm: Option<String>,
    /// A shard that was moving between sets, and that the other set no longer serves: it goes on from this node's copy.
    #[arg(long, value_name = "SHARD", value_parser = plinth_admin::cluster::requests::shard_number, requires = "confirm")]
    pub take: Vec<u64>,
}

/// The options of `plinth doctor`.
#[derive(Debug, Args)]
pub struct Doctor {
    /// Checks only this machine, for the node of this configuration, which need not run. As root it reads SMART too.
    #[arg(long)]
    pub config: Option<PathBuf>,
}

/// The options of `plinth diag offline`.
#[derive(Debug, Args)]
pub struct CollectOffline {
    /// The node's configuration file.
    #[arg(long)]
    pub config: PathBuf,
    #[command(flatten)]
    pub bundle: BundleArgs,
}

/// The options of `plinth census compare`.
#[derive(Debug, Args)]
pub struct CompareCensusFiles {
    /// What `plinth fsck --stripes` has written; once for each set of metadata nodes.
    #[arg(long, value_name = "FILE", required = true)]
    pub stripes: Vec<PathBuf>,
    /// What `plinth fsck --fragments` has written, one file for each disk.
    #[arg(required = true)]
    pub fragments: Vec<PathBuf>,
    /// Refuses files that `plinth fsck` has not signed with the secret in this file.
    #[arg(long, value_name = "SECRET")]
    pub key_file: Option<PathBuf>,
}

impl Run for CertifyOperator {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let CertifyOperator { name, dir, days, with_wrapping_key } = self;
            certificates::operator(&session.operator, &session.profile, name, dir, *days, *with_wrapping_key).await
        })
    }
}

impl Run for CertifyServer {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        runtime(process::processors())?.block_on(servers::certify(self, &invocation.choice)).map(Report::untyped)
    }
}

impl Run for ReissueCertificates {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        certificates::reissue(&self.config, &self.node, self.days, self.root.as_deref())
    }
}

impl Run for RecoverCluster {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        let config = load(&self.config)?;
        process::keep_files_private();
        let env = env::system(&config);
        let taken = Vec::from_iter(self.take.iter().copied().map(plinth_protocol::GroupId));
        runtime(workers_of(&config))?.block_on(recover::run(
            &self.config,
            &config,
            env,
            self.confirm.as_deref(),
            &taken,
        ))
    }
}

impl Run for PrepareArgs {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        prepare::run(self)
    }
}

impl Run for prepare::erase::EraseArgs {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        crate::process::runtime(1)?.block_on(prepare::erase::run(self))
    }
}

impl Run for CompareCensusFiles {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        census_files::compare(&self.stripes, &self.fragments, self.key_file.as_deref())
    }
}

impl Run for Doctor {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        match &self.config {
            Some(file) => Ok(doctor::of_machine(&load(file)?)),
            None => CheckMachines.run(invocation),
        }
    }
}

impl Run for BundleArgs {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| diag::bundle(&session.operator, self).await)
    }
}

impl Run for CollectOffline {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        diag::offline(&load(&self.config)?, &self.bundle)
    }
}
