//! The fault driver `local`: starts the keeper, the process that runs a local cluster, and sends it requests.

use super::Driver;
use super::founding::Shape;
use super::keeper::{Request, socket_in};
use super::script::quoted;
use crate::clock::poll;
use crate::cluster::Cluster;
use crate::cluster::operator::Operator;
use crate::error::{Doing, Error, Result};
use crate::fault::{Fault, Healed};
use crate::footprint;
use crate::net::{CLIENT, Network};
use crate::run::safety::{ACCOUNT, unsteady};
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The keeper of the cluster in a folder.
pub(crate) struct Local(pub(crate) PathBuf);

impl Local {
    pub(super) fn enter(folder: &Path) -> Result<Local> {
        Network::open(folder).and_then(|network| network.enter()).doing("enter the cluster's network")?;
        Ok(Local(folder.to_path_buf()))
    }

    pub(crate) fn request<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        let what = format!("reach the keeper of {}", self.0.display());
        let mut stream = UnixStream::connect(socket_in(&File::open(&self.0).doing(&what)?)).doing(&what)?;
        stream.write_all(&serde_json::to_vec(request).doing(&what)?)?;
        stream.shutdown(std::net::Shutdown::Write)?;
        serde_json::from_reader::<_, Result<T>>(BufReader::new(stream)).doing(&what)?
    }

    /// Removes the cluster, whatever has become of its keeper. It leaves any other folder alone.
    pub(crate) fn down(&self) -> Result<()> {
        self.request(&Request::Down).or_else(|_| footprint::remove(&self.0).doing("remove the cluster"))
    }
}

impl Driver for Local {
    fn inject(&mut self, fault: &Fault, lasts: Duration) -> Result<u64> {
        self.request(&Request::Inject(fault.clone(), lasts))
    }

    fn hits(&self, number: u64) -> Option<u64> {
        self.request(&Request::Hits(number)).ok()?
    }

    fn heal(&mut self, number: u64) -> Result<Healed> {
        self.request(&Request::Heal(number))
    }

    fn heal_all(&mut self) -> Result<()> {
        self.request(&Request::HealAll)
    }

    fn faults(&mut self) -> Result<Vec<String>> {
        self.request(&Request::Faults)
    }
}

/// A cluster that this process has made. Dropping it removes the cluster, unless that is to stay.
pub(crate) struct Made {
    pub(crate) cluster: Cluster,
    keeper: Option<Child>,
}

impl Made {
    /// Makes a cluster that is healthy and allows chaos. The calling thread moves into its network for good.
    pub(crate) fn up(folder: &Path, shape: &Shape, stays: bool, within: Duration) -> Result<Made> {
        // In a group of its own, so that Ctrl-C does not reach it.
        let mut command = Command::new(std::env::current_exe()?);
        command.process_group(0).arg("keep").arg(folder);
        command.arg(serde_json::to_string(shape).doing("describe the cluster")?).args(stays.then_some("--stays"));
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut keeper = piped.spawn().doing("start the keeper")?;
        let mut said = String::new();
        BufReader::new(keeper.stdout.take().expect("it is piped")).read_line(&mut said)?;
        let mut complaints = keeper.stderr.take().expect("it is piped");
        if said.is_empty() {
            complaints.read_to_string(&mut said)?;
            keeper.wait()?;
            return Err(Error::Tool(said.trim().trim_start_matches("plinth-chaos: ").to_string()));
        }
        drop(complaints);
        let mut made = Made { cluster: Cluster::read(folder)?, keeper: Some(keeper) };
        Local::enter(&made.cluster.folder)?;
        made.prepare(within)?;
        made.keeper.take_if(|_| stays);
        Ok(made)
    }

    fn prepare(&self, within: Duration) -> Result<()> {
        let (cluster, operator, mut last) = (&self.cluster, Operator::of(&self.cluster), String::new());
        let steady = poll(within, || {
            if crate::run::abort::is_interrupted() {
                return Some(());
            }
            let late = cluster.nodes.iter().find(|node| node.readiness() != Some(true));
            last = match late {
                Some(node) => {
                    let log = fs::read_to_string(cluster.log(&node.name)).unwrap_or_default();
                    format!("{} is not ready: {}", node.name, log.lines().last().unwrap_or_default())
                }
                None => match operator.status() {
                    Ok(status) => unsteady(&status, &[]).unwrap_or_default(),
                    Err(error) => error.to_string(),
                },
            };
            (last.is_empty() && operator.ask(&["account", "create", ACCOUNT]).is_ok()).then_some(())
        });
        crate::run::abort::check(None)?;
        steady.ok_or_else(|| Error::Refused(format!("the new cluster is not healthy after {within:?}: {last}")))?;
        // The host has no route to the nodes.
        let [namespace, plinth, profile] = [&cluster.folder.join(CLIENT), &cluster.plinth, &cluster.profile]
            .map(|path| quoted(&path.to_string_lossy()));
        let script = cluster.folder.join("plinth");
        fs::write(&script, format!("#!/bin/sh\nexec nsenter --net={namespace} {plinth} --profile {profile} \"$@\"\n"))?;
        Ok(fs::set_permissions(script, fs::Permissions::from_mode(0o700))?)
    }
}

impl Drop for Made {
    fn drop(&mut self) {
        if let Some(mut keeper) = self.keeper.take() {
            if let Err(error) = Local(self.cluster.folder.clone()).down() {
                eprintln!("plinth-chaos: {error}");
            }
            let _ = keeper.wait();
        }
    }
}
