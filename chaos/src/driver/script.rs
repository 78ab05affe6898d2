//! The fault drivers `ssh` and `admin`. With `ssh`, shell scripts inject and undo each fault. With `admin` there is no
//! login, and no fault.
//!
//! Before the fault begins, the script that undoes it is stored on the machine that it acts on, and a timer is started
//! there that runs it. The stored scripts are the only record, so any process can list and heal the faults. Scripts run
//! under a lock on their folder, so that none is undone while it begins.

use super::Driver;
use crate::clock::unix_ms;
use crate::cluster::operator::{Operator, text};
use crate::cluster::{Cluster, DriverName, Node};
use crate::error::{Doing, Error, Result};
use crate::fault::{Fault, Healed};
use crate::footprint;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, ToSocketAddrs};
use std::process::Command;
use std::time::Duration;

/// On the machine of a node. A restart empties it, and ends every fault of this driver.
const REMOTE_FOLDER: &str = "/run/plinth-chaos";
const SSH: [&str; 5] = ["ssh", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10"];
const SCRIPT_SECONDS_MAX: &str = "180";

/// Runs the script `$0` if it is there, and removes it.
const UNDO: &str = r#"flock -o . sh -c '[ ! -e "$0" ] || { sh -e "$0" && rm -f "$0"; }'"#;

/// Waits `$2` seconds or until the script `$1` is gone. Then has `$3` run it until it succeeds, for an hour at most.
const TIMER: &str = r#"left=$2
while [ -e "$1" ] && [ "$left" -gt 0 ]; do sleep 1; left=$((left - 1)); done
left=720
while [ -e "$1" ] && [ "$left" -gt 0 ]; do eval "$3 $1" || sleep 5; left=$((left - 1)); done"#;

/// One part of a fault.
#[derive(Debug, PartialEq)]
struct Step {
    login: String,
    begin: String,
    /// It may run twice. If it prints a number, that counts the fault's hits.
    undo: String,
}

pub(super) struct Scripts {
    cluster: Cluster,
    /// Where the scripts lie on each machine.
    folder: String,
    /// For each fault of this process, where its steps are and what they are called.
    begun: BTreeMap<u64, Vec<(String, String)>>,
    number: u64,
}

/// Returns a text as one word of the shell.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

impl Scripts {
    pub(super) fn new(cluster: &Cluster) -> Scripts {
        let folder = format!("{REMOTE_FOLDER}/{}", cluster.name);
        Scripts { cluster: cluster.clone(), folder, begun: BTreeMap::new(), number: unix_ms() }
    }

    fn run(&self, login: &str, script: &str) -> Result<String> {
        let mut command = Command::new("timeout");
        command.arg(SCRIPT_SECONDS_MAX).args(self.cluster.ssh.clone().unwrap_or(SSH.map(String::from).to_vec()));
        let folder = quoted(&self.folder);
        // In braces, so that the shell has read all of it before a command can take its input.
        let script = format!("{{\numask 077\nmkdir -p {folder}\ncd {folder}\n{script}\n}} </dev/null\n");
        footprint::run(command.args([login, "sh", "-e"]), &script).doing(format!("act on {login}"))
    }

    /// Every place that may have faults.
    fn logins(&self) -> BTreeSet<String> {
        let remote = self.cluster.nodes.iter().filter(|_| self.cluster.driver == DriverName::Ssh);
        remote.filter_map(|node| node.login.clone()).collect()
    }

    fn login(&self, node: &str) -> Result<String> {
        Ok(self.cluster.node(node)?.login.clone().unwrap_or_default())
    }

    /// Returns the mount point of a node's disk, as a word of the shell, if it may be made read-only.
    fn writable_mount(&self, node: &str) -> Result<String> {
        let refusal = |why: &str| Error::Refused(format!("the `mount` of {node} {why}"));
        let mount =
            self.cluster.node(node)?.mount.as_ref().filter(|mount| mount.is_absolute() && mount.parent().is_some());
        let mount = quoted(&mount.ok_or_else(|| refusal("must name a mount point other than /"))?.to_string_lossy());
        let options = self.run(&self.login(node)?, &format!("findmnt -n -o VFS-OPTIONS -M {mount} | tail -n 1"))?;
        if options.starts_with("rw") { Ok(mount) } else { Err(refusal("is not mounted for writing")) }
    }

    fn steps(&self, fault: &Fault, name: &str) -> Result<Vec<Step>> {
        let systemctl = |nodes: &[String], begin: &str, undo: &str| {
            let step = |node: &Node| {
                let unit = quoted(&node.unit());
                let [begin, undo] = [begin, undo].map(|script| format!("unit={unit}\n{script}"));
                Step { login: node.login.clone().unwrap_or_default(), begin, undo }
            };
            nodes.iter().map(|node| self.cluster.node(node).map(step)).collect()
        };
        let (start, stop) = (r#"systemctl start "$unit""#, r#"systemctl stop "$unit""#);
        match fault {
            _ if self.cluster.driver != DriverName::Ssh => {
                Err(Error::Refused(format!("the driver admin can't {fault}")))
            }
            Fault::Kill(nodes) => systemctl(nodes, &format!("systemctl kill -s KILL \"$unit\"\n{stop}"), start),
            Fault::Stop(nodes) => systemctl(nodes, stop, start),
            Fault::Pause(node) => {
                let undo = format!("systemctl kill -s CONT \"$unit\" || {start}");
                systemctl(std::slice::from_ref(node), r#"systemctl kill -s STOP "$unit""#, &undo)
            }
            Fault::ReadOnly(node) => {
                let mount = self.writable_mount(node)?;
                // The kernel refuses while anything else writes there.
                let [begin, undo] =
                    ["ro", "rw"].map(|how| format!("{stop}\nmount -o remount,bind,{how} {mount}\n{start}"));
                systemctl(std::slice::from_ref(node), &begin, &undo)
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
                login: self.login(receiver)?,
                begin: format!("printf '%s\\n' {} | nft -f -", quoted(&ruleset)),
                undo: format!("{count}\nnft 'add table {table}; delete table {table}'"),
            });
        }
        Ok(steps)
    }

    fn begin(&self, step: &Step, file: &str, what: &str, lasts: Duration) -> Result<()> {
        let store = format!("printf '%s\\n' {} {} > {file}", quoted(&format!("# {what}")), quoted(&step.undo));
        let (timer, seconds, undo) = (quoted(TIMER), lasts.as_secs().max(1), quoted(UNDO));
        let timer = format!("setsid -f sh -c {timer} timer {file} {seconds} {undo} >/dev/null 2>&1");
        let begin = format!("flock -o . sh -ec {}", quoted(&format!("[ -e {file} ]\n{}", step.begin)));
        self.run(&step.login, &format!("{store}\n{timer}\n{begin}")).map(drop)
    }

    /// Runs the stored scripts that match a pattern, and returns what they print.
    fn undo(&self, login: &str, pattern: &str) -> Result<String> {
        self.run(
            login,
            &format!("failed=0\nfor file in {pattern}; do {UNDO} \"$file\" || failed=1; done\nexit $failed"),
        )
    }
}

impl Driver for Scripts {
    /// A machine must have the address under which the cluster knows its node.
    fn check_machines(&self) -> Result<()> {
        const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
        for node in self.cluster.nodes.iter().filter(|_| self.cluster.driver == DriverName::Ssh) {
            let (name, login) = (&node.name, self.login(&node.name)?);
            let listed = Operator::of(&self.cluster).row("node", name).map(|row| text(&row["address"]));
            let listed = listed.ok_or_else(|| Error::Refused(format!("the cluster has no node {name}")))?;
            let said = self.run(&login, &format!("cat {BOOT_ID}\nip -o address"))?;
            let is_here = said.starts_with(&std::fs::read_to_string(BOOT_ID)?);
            let own = said.lines().filter_map(|line| line.split_whitespace().nth(3)?.split('/').next()?.parse().ok());
            let own: Vec<IpAddr> = own.collect();
            let is_there = |ip: IpAddr| if ip.is_loopback() { is_here } else { own.contains(&ip) };
            if !listed.to_socket_addrs().doing(format!("find {listed}"))?.any(|socket| is_there(socket.ip())) {
                return Err(Error::Refused(format!("{login} is not the machine of {name}, which is at {listed}")));
            }
        }
        Ok(())
    }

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
        let results: Vec<_> = self.logins().iter().map(|login| self.undo(login, "*.undo")).collect();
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
        // In place of a login, a shell on this machine.
        let head = format!("name='c'\ndriver='{driver}'\nplinth='plinth'\nprofile='p'\nssh=['sh','-c','\"$@\"']\n");
        let cluster = Cluster::parse(&(head + &node("a", "10.0.0.1") + &node("b", second_address)), folder).unwrap();
        Scripts { folder: folder.join("scripts").to_string_lossy().into(), ..Scripts::new(&cluster) }
    }

    /// Begins a fault that is a file with a quote in its name.
    fn begin(folder: &Path, lasts: Duration) -> std::path::PathBuf {
        let file = folder.join("it's $broken");
        let word = quoted(&file.to_string_lossy());
        let step = Step { login: "a".into(), begin: format!("touch {word}.began"), undo: format!("touch {word}") };
        scripts("ssh", "10.0.0.2", folder).begin(&step, "1.undo", "it's a fault", lasts).unwrap();
        assert!(folder.join("it's $broken.began").exists());
        file
    }

    #[test]
    fn a_fault_ends_without_the_driver_that_began_it() {
        let folder = tempfile::tempdir().unwrap();
        let undone = begin(folder.path(), Duration::from_secs(10));
        assert!(poll(Duration::from_secs(120), || undone.exists().then_some(())).is_some());
    }

    #[test]
    fn another_process_can_list_and_heal_a_fault() {
        let folder = tempfile::tempdir().unwrap();
        let undone = begin(folder.path(), Duration::from_secs(600));
        let mut other = scripts("ssh", "10.0.0.2", folder.path());
        assert_eq!((other.faults().unwrap(), undone.exists()), (vec!["it's a fault".to_string()], false));
        other.heal_all().unwrap();
        assert_eq!((other.faults().unwrap(), undone.exists()), (Vec::new(), true));
    }

    #[test]
    fn a_partition_is_refused_where_it_would_hit_other_nodes() {
        let fault = Fault::Partition(vec!["a".into()], vec!["b".into()], false);
        let steps = |driver, address| scripts(driver, address, Path::new("/")).steps(&fault, "t");
        let [step] = &steps("ssh", "10.0.0.2").unwrap()[..] else { panic!("one machine receives") };
        assert!(step.login == "b" && step.begin.contains("ip saddr 10.0.0.1 ip daddr 10.0.0.2"));
        assert!(matches!(steps("ssh", "10.0.0.1"), Err(Error::Refused(_))));
        assert!(matches!(steps("admin", "10.0.0.2"), Err(Error::Refused(_))));
    }
}
