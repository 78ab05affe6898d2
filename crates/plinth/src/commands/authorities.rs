//! The commands that replace the cluster's CA and its signers.

use super::invocation::{Invocation, Run, commands};
use crate::answers::SignerFile;
use crate::certificates::root::{self, Signing};
use crate::operate::Session;
use clap::Args;
use plinth_admin::operator::{Operator, find_node};
use plinth_admin::report::Report;
use plinth_admin::security::authorities::requests::ShowAuthorities;
use plinth_admin::security::authorities::rotation;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_local::files;
use plinth_local::quantities::{Unit, duration};
use plinth_protocol::access::AccessCommand;
use plinth_protocol::cluster::authorities::{Authorities, BeginRotation, RotationStep};
use plinth_protocol::cluster::map::ClusterMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks at who is behind.
const LOOK_EVERY: Duration = Duration::from_millis(500);

commands! {
    /// Commands for the cluster's CA.
    pub enum CaCommand {
        /// Shows the root, the signers with their expiry dates, and whose certificates a replacement is waiting for.
        Status(ShowAuthorities),
        /// Gives each metadata node a new signer, renews all certificates, and removes the old CA. Requests are served
        /// meanwhile.
        ///
        /// Without --root and --signed, it continues a replacement that has begun. Exit 9: somebody still has an old
        /// certificate.
        ///
        /// Example: plinth ca rotate --root /media/safe/plinth-root --new-root
        Rotate(Rotate),
        /// Creates a key on each metadata node, and writes the signing requests for a root on another machine.
        Request(RequestSigners),
        /// Signs the requests of `plinth ca request` with the root CA. It needs no cluster.
        ///
        /// Example: plinth ca sign requests.json --root plinth-root --out signed.json
        Sign(SignRequests),
        /// Removes the signer of one metadata node, after all that it has signed is renewed. It needs no root.
        Deny(DenySigner),
    }
}

/// What a root signs.
#[derive(Debug, Args)]
struct Terms {
    /// Creates a new root if the folder is empty or absent.
    #[arg(long, requires = "root")]
    new_root: bool,
    /// Days until the signers expire: 1 to 3000.
    #[arg(long, default_value_t = 365, requires = "root", value_parser = Unit::Days.within::<u64>(1..=3000))]
    days: u64,
}

/// How a replacement waits.
#[derive(Debug, Args)]
struct Waiting {
    /// Continues without waiting for other operators, grants and unresponsive nodes. They are refused afterwards, until
    /// plinth cert reissue.
    #[arg(long)]
    force: bool,
    /// How long one step waits for those who still have an old certificate.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    patience: Duration,
}

/// The options of `plinth ca rotate`.
#[derive(Debug, Args)]
pub struct Rotate {
    /// The folder of the root. Keep it away from the cluster at other times.
    #[arg(long, value_name = "FOLDER", conflicts_with = "signed")]
    root: Option<PathBuf>,
    #[command(flatten)]
    terms: Terms,
    /// The file that plinth ca sign has written.
    #[arg(long, value_name = "FILE")]
    signed: Option<PathBuf>,
    #[command(flatten)]
    waiting: Waiting,
}

/// The options of `plinth ca request`.
#[derive(Debug, Args)]
pub struct RequestSigners {
    /// The file to write. Earlier requests can't be used any more.
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Continues without metadata nodes that don't answer.
    #[arg(long)]
    force: bool,
}

/// The options of `plinth ca sign`.
#[derive(Debug, Args)]
pub struct SignRequests {
    /// The file that plinth ca request has written.
    file: PathBuf,
    /// The folder of the root.
    #[arg(long, value_name = "FOLDER")]
    root: PathBuf,
    #[command(flatten)]
    terms: Terms,
    /// The file to write.
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
}

/// The options of `plinth ca deny`.
#[derive(Debug, Args)]
pub struct DenySigner {
    /// The metadata node.
    node: String,
    #[command(flatten)]
    waiting: Waiting,
}

async fn request(operator: &Operator, map: &ClusterMap, force: bool) -> Result<Signing, Error> {
    let (requests, silent) = rotation::request_signers(operator, map).await?;
    if requests.is_empty() || !(force || silent.is_empty()) {
        let text = format!("{}. Bring it back, or go on without it by --force", silent.join("; "));
        return Err(Error::new(ErrorCode::Unreachable, text));
    }
    let signers = requests.into_iter().map(|(node, request)| (node.node.0, node.name, request)).collect();
    Ok(Signing { cluster: map.cluster.to_string(), root: None, signers })
}

fn write(file: &Path, signing: Signing, next: &str) -> Result<Report, Error> {
    let json =
        serde_json::to_vec_pretty(&signing).map_err(|error| Error::new(ErrorCode::Internal, error.to_string()))?;
    files::write_public(file, &json).map_err(|error| file_error(file, error))?;
    let nodes: Vec<String> = signing.signers.into_iter().map(|(_, name, _)| name).collect();
    let text = format!("{} is for {}. {next}", file.display(), nodes.join(", "));
    Ok(Report::of(SignerFile { file: file.into(), nodes }, text))
}

fn unfinished(map: &ClusterMap) -> Option<&Authorities> {
    map.security().authorities.as_ref().filter(|all| all.step != RotationStep::Done)
}

impl Rotate {
    /// Begins a replacement, unless the command is repeated to go on with one.
    async fn begin(&self, operator: &Operator) -> Result<(), Error> {
        let map = rotation::map(operator).await?;
        let signing: Signing = match (&self.root, &self.signed) {
            (Some(folder), _) => {
                let root = root::open(folder, map.cluster, self.terms.new_root)?;
                if unfinished(&map).is_some_and(|all| all.current.root.fingerprint == root.fingerprint().0) {
                    return Ok(());
                }
                request(operator, &map, self.waiting.force).await?.sign(&root, self.terms.days)?
            }
            (None, Some(file)) => root::read(file)?,
            (None, None) if unfinished(&map).is_some() => return Ok(()),
            (None, None) => {
                return Err(Error::new(ErrorCode::Conflict, "no replacement has begun: add --root or --signed"));
            }
        };
        let next = signing.generation(map.cluster)?;
        if map.security().authorities.as_ref().is_none_or(|all| all.current != next) {
            operator.change(AccessCommand::BeginRotation(BeginRotation { next, founding: None }).into()).await?;
        }
        Ok(())
    }
}

impl Waiting {
    /// Takes the steps that are left. Each look reads the profile anew, since its own certificate is replaced on the way.
    async fn finish(&self, invocation: &Invocation) -> Result<Report, Error> {
        let (mut since, mut left) = (Instant::now(), std::collections::BTreeSet::new());
        loop {
            let session = Session::open(&invocation.choice.file()?, invocation.choice.demo, invocation.output)?;
            let (mut report, is_taken) = rotation::advance(&session.operator, self.force).await?;
            session.close().await;
            let (step, waiting) = (report.answer.step, &report.answer.waiting);
            if is_taken {
                left.extend(waiting.iter().map(|it| it.holder.clone()));
                session.operator.observer.step(&format!("{step} is done"));
                since = Instant::now();
                continue;
            }
            let is_late = since.elapsed() >= self.patience;
            if step == "DONE" && (is_late || waiting.iter().all(|it| it.can_be_left)) {
                report
                    .text
                    .extend(left.iter().map(|holder| format!("{holder} is refused now: plinth cert reissue --help\n")));
                return Ok(report.untyped());
            }
            if is_late {
                report.text += "Requests are served meanwhile. To continue: plinth ca rotate\n";
                return Ok(Report { exit: Exit::Partial, ..report.untyped() });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn run(
        &self,
        invocation: &Invocation,
        begin: impl AsyncFnOnce(&Operator) -> Result<(), Error>,
    ) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            plinth_admin::cluster::certificates::record_own(
                &session.operator,
                &rotation::map(&session.operator).await?,
            )
            .await;
            begin(&session.operator).await?;
            Ok(Report::printed(Exit::Done))
        })?;
        crate::process::runtime(1)?.block_on(self.finish(invocation))
    }
}

impl Run for Rotate {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        self.waiting.run(invocation, async |operator| self.begin(operator).await)
    }
}

impl Run for DenySigner {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        self.waiting.run(invocation, async |operator| {
            let map = rotation::map(operator).await?;
            let node = find_node(&map, &self.node)?.node;
            if unfinished(&map).is_none_or(|all| all.current.signers.iter().any(|row| row.node == node)) {
                operator.change(AccessCommand::DenySigner(node).into()).await?;
            }
            Ok(())
        })
    }
}

impl Run for RequestSigners {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let requests = request(&session.operator, &rotation::map(&session.operator).await?, self.force).await?;
            write(&self.to, requests, "Where the root is: plinth ca sign FILE --root FOLDER --to SIGNED")
        })
    }
}

impl Run for SignRequests {
    fn run(&self, _: &Invocation) -> Result<Report, Error> {
        let requests: Signing = root::read(&self.file)?;
        let root = root::open(&self.root, requests.cluster()?, self.terms.new_root)?;
        let next = format!("The root is {}. At the cluster: plinth ca rotate --signed FILE", root.fingerprint());
        write(&self.to, requests.sign(&root, self.terms.days)?, &next)
    }
}
