//! The drivers `ssh` and `admin`: a fault is a shell script, and so is its undoing.
//!
//! Before the fault begins, the script that undoes it is stored on the machine that it acts on, and a timer is started
//! there that runs it. The stored scripts are the only record, so any process can list and heal the faults.

use super::Driver;
use crate::clock::unix_ms;
use crate::cluster::{Cluster, DriverName, Node};
use crate::error::{Doing, Error, Result};
use crate::fault::{Fault, Healed};
use crate::footprint;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

/// On the machine of a node. A restart empties it, and ends every fault of this driver.
const REMOTE_FOLDER: &str = "/run/plinth-chaos";
const SSH: [&str; 5] = ["ssh", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10"];
const SCRIPT_SECONDS_MAX: &str = "180";

/// Waits `$2` seconds or until the script `$1` is gone. Then runs it until it succeeds, for an hour at most.
const TIMER: &str = r#"left=$2
while [ -e "$1" ] && [ "$left" -gt 0 ]; do sleep 1; left=$((left - 1)); done
left=720
while [ -e "$1" ] && [ "$left" -gt 0 ]; do sh -e "$1" && rm -f "$1" || sleep 5; left=$((left - 1)); done"#;

/// One part of a fault.
#[derive(Debug, PartialEq)]
struct Step {
    /// Where to log in; `None` is this machine.
    login: Option<String>,
    begin: String,
    /// It may run twice. If it prints a number, that counts the fault's hits.
    undo: String,
}

pub(super) struct Scripts {
    cluster: Cluster,
    /// For each fault of this process, where its steps are and what they are called.
    begun: BTreeMap<u64, Vec<(Option<String>, String)>>,
    number: u64,
}

/// Returns a text as one word of the shell.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

impl Scripts {
    pub(super) fn new(cluster: &Cluster) -> Scripts {
        Scripts { cluster: cluster.clone(), begun: BTreeMap::new(), number: unix_ms() }
    }

    fn run(&self, login: &Option<String>, script: &str) -> Result<String> {
        let mut command = Command::new("timeout");
        command.arg(SCRIPT_SECONDS_MAX);
        let mut folder = self.cluster.folder.join(".plinth-chaos").to_string_lossy().into_owned();
        if let Some(login) = login {
            command.args(self.cluster.ssh.clone().unwrap_or(SSH.map(String::from).to_vec())).arg(login);
            folder = REMOTE_FOLDER.into();
        }
        let folder = quoted(&format!("{folder}/{}", self.cluster.name));
        // In braces, so that the shell has read all of it before a command can take its input.
        let script = format!("{{\numask 077\nmkdir -p {folder}\ncd {folder}\n{script}\n}} </dev/null\n");
        let place = login.as_deref().unwrap_or("this machine");
        footprint::run(command.args(["sh", "-e"]), &script).doing(format!("act on {place}"))
    }

    /// Every place that may have faults.
    fn logins(&self) -> BTreeSet<Option<String>> {
        let remote = self.cluster.nodes.iter().filter(|_| self.cluster.driver == DriverName::Ssh);
        remote.map(|node| node.login.clone()).chain([None]).collect()
    }

    fn steps(&self, fault: &Fault, name: &str) -> Result<Vec<Step>> {
        let order = |begin: &str, undo: &str, node: &str| {
            let [plinth, profile] = [&self.cluster.plinth, &self.cluster.profile].map(|path| path.to_string_lossy());
            let line =
                |verb| format!("{} --profile {} node {verb} {} >&2", quoted(&plinth), quoted(&profile), quoted(node));
            Ok(vec![Step { login: None, begin: line(begin), undo: line(undo) }])
        };
        let systemctl = |nodes: &[String], begin: &str, undo: &str| {
            let step = |node: &Node| {
                let unit = quoted(node.unit.as_deref().unwrap_or("plinth"));
                let [begin, undo] = [begin, undo].map(|script| script.replace("UNIT", &unit));
                Step { login: node.login.clone(), begin, undo }
            };
            nodes.iter().map(|node| self.cluster.node(node).map(step)).collect()
        };
        let (start, stop) = ("systemctl start UNIT", "systemctl stop UNIT");
        match fault {
            Fault::Cordon(node) => order("cordon", "uncordon", node),
            Fault::Deny(node) => order("deny", "undeny", node),
            _ if self.cluster.driver != DriverName::Ssh => {
                Err(Error::Refused(format!("the driver admin can't {fault}")))
            }
            Fault::Kill(nodes) => systemctl(nodes, &format!("systemctl kill -s KILL UNIT\n{stop}"), start),
            Fault::Stop(nodes) => systemctl(nodes, stop, start),
            Fault::Pause(node) => {
                let undo = format!("systemctl kill -s CONT UNIT || {start}");
                systemctl(std::slice::from_ref(node), "systemctl kill -s STOP UNIT", &undo)
            }
            Fault::Partition(from, to, is_mutual) => {
                let back = if *is_mutual { self.drop_packets(to, from, &format!("{name}_back"))? } else { Vec::new() };
                Ok(self.drop_packets(from, to, name)?.into_iter().chain(back).collect())
            }
            _ => Err(Error::Refused(format!("the driver ssh has no such fault: {fault}"))),
        }
    }

    /// A table of its own on each machine that receives. Logins stay possible.
    fn drop_packets(&self, from: &[String], to: &[String], table: &str) -> Result<Vec<Step>> {
        let address = |name: &String| {
            let address = self.cluster.node(name)?.address;
            let is_own = self.cluster.nodes.iter().filter(|node| node.address == address).count() == 1;
            let refusal = || Error::Refused(format!("a partition needs an `address` of {name} that no other node has"));
            address.filter(|_| is_own).ok_or_else(refusal)
        };
        let mut steps = Vec::new();
        for (index, receiver) in to.iter().enumerate() {
            let (table, target, mut rules) = (format!("inet {table}_{index}"), address(receiver)?, String::new());
            let family = if target.is_ipv4() { "ip" } else { "ip6" };
            for sender in from {
                rules +=
                    &format!("{family} saddr {} {family} daddr {target} counter name hits drop\n", address(sender)?);
            }
            let chain = "type filter hook input priority -10\ntcp dport 22 accept\ntcp sport 22 accept";
            let ruleset = format!("table {table} {{\ncounter hits {{}}\nchain input {{\n{chain}\n{rules}}}\n}}");
            let count = format!(r"nft list counter {table} hits | sed -n 's/.*packets \([0-9]*\).*/\1/p'");
            steps.push(Step {
                login: self.cluster.node(receiver)?.login.clone(),
                begin: format!("printf '%s\\n' {} | nft -f -", quoted(&ruleset)),
                undo: format!("{count}\nnft 'add table {table}; delete table {table}'"),
            });
        }
        Ok(steps)
    }

    fn begin(&self, step: &Step, file: &str, what: &str, lasts: Duration) -> Result<()> {
        let store = format!("printf '%s\\n' {} {} > {file}", quoted(&format!("# {what}")), quoted(&step.undo));
        let timer =
            format!("setsid -f sh -c {} timer {file} {} >/dev/null 2>&1", quoted(TIMER), lasts.as_secs().max(1));
        self.run(&step.login, &format!("{store}\n{timer}\n{}", step.begin)).map(drop)
    }

    /// Runs the stored scripts that match a pattern, and returns what they print.
    fn undo(&self, login: &Option<String>, pattern: &str) -> Result<String> {
        let one = r#"[ ! -e "$file" ] || { sh -e "$file" && rm -f "$file"; } || failed=1"#;
        self.run(login, &format!("failed=0\nfor file in {pattern}; do {one}; done\nexit $failed"))
    }
}

impl Driver for Scripts {
    fn inject(&mut self, fault: &Fault, lasts: Duration) -> Result<u64> {
        self.number += 1;
        let name = format!("plinth_chaos_{}", self.number);
        for (index, step) in self.steps(fault, &name)?.into_iter().enumerate() {
            let file = format!("{name}_{index}.undo");
            self.begun.entry(self.number).or_default().push((step.login.clone(), file.clone()));
            self.begin(&step, &file, &fault.to_string().replace('\n', " "), lasts)?;
        }
        Ok(self.number)
    }

    fn heal(&mut self, number: u64) -> Result<Healed> {
        let mut hits = None;
        for (login, file) in self.begun.remove(&number).unwrap_or_default() {
            if let Ok(count) = self.undo(&login, &file)?.trim().parse::<u64>() {
                *hits.get_or_insert(0) += count;
            }
        }
        Ok(Healed { hits, proofs: Vec::new() })
    }

    fn heal_all(&mut self) -> Result<()> {
        // This machine last: operator's commands need the cluster.
        let results: Vec<_> = self.logins().iter().rev().map(|login| self.undo(login, "*.undo")).collect();
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    fn faults(&mut self) -> Result<Vec<String>> {
        let mut faults = BTreeSet::new();
        for login in self.logins() {
            let firsts = self.run(&login, r#"for file in *.undo; do head -n 1 "$file" 2>/dev/null || :; done"#)?;
            faults.extend(firsts.lines().map(|line| line.trim_start_matches("# ").to_string()));
        }
        Ok(faults.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::poll;
    use std::path::Path;

    fn scripts(driver: &str, second_address: &str, folder: &Path) -> Scripts {
        let node = |name, address| {
            format!(
                "[[node]]\nname='{name}'\nroles=['gateway']\nhealth='h'\ns3='s'\nlogin='{name}'\naddress='{address}'\n"
            )
        };
        let head = format!("name='c'\ndriver='{driver}'\nplinth='plinth'\nprofile='p'\n");
        Scripts::new(&Cluster::parse(&(head + &node("a", "10.0.0.1") + &node("b", second_address)), folder).unwrap())
    }

    /// Begins a fault that is a file with a quote in its name.
    fn begin(folder: &Path, lasts: Duration) -> std::path::PathBuf {
        let file = folder.join("it's $broken");
        let word = quoted(&file.to_string_lossy());
        let step = Step { login: None, begin: format!("touch {word}.began"), undo: format!("touch {word}") };
        scripts("admin", "10.0.0.2", folder).begin(&step, "1.undo", "it's a fault", lasts).unwrap();
        assert!(folder.join("it's $broken.began").exists());
        file
    }

    #[test]
    fn a_fault_ends_without_the_driver_that_began_it() {
        let folder = tempfile::tempdir().unwrap();
        let undone = begin(folder.path(), Duration::from_secs(1));
        assert!(poll(Duration::from_secs(120), || undone.exists().then_some(())).is_some());
    }

    #[test]
    fn another_process_can_list_and_heal_a_fault() {
        let folder = tempfile::tempdir().unwrap();
        let undone = begin(folder.path(), Duration::from_secs(600));
        let mut other = scripts("admin", "10.0.0.2", folder.path());
        assert_eq!((other.faults().unwrap(), undone.exists()), (vec!["it's a fault".to_string()], false));
        other.heal_all().unwrap();
        assert_eq!((other.faults().unwrap(), undone.exists()), (Vec::new(), true));
    }

    #[test]
    fn a_partition_is_refused_where_it_would_hit_other_nodes() {
        let fault = Fault::Partition(vec!["a".into()], vec!["b".into()], false);
        let steps = |driver, address| scripts(driver, address, Path::new("/")).steps(&fault, "t");
        let [step] = &steps("ssh", "10.0.0.2").unwrap()[..] else { panic!("one machine receives") };
        assert!(step.login.as_deref() == Some("b") && step.begin.contains("ip saddr 10.0.0.1 ip daddr 10.0.0.2"));
        assert!(matches!(steps("ssh", "10.0.0.1"), Err(Error::Refused(_))));
        assert!(matches!(steps("admin", "10.0.0.2"), Err(Error::Refused(_))));
    }
}
