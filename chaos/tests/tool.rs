//! End-to-end tests of `plinth-chaos`, with real clusters. They need root, `plinth` in `PLINTH`, and one of them
//! OpenSSH's server in `PLINTH_SSHD`: `make chaos-tool` runs them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const PROGRAM: &str = env!("CARGO_BIN_EXE_plinth-chaos");
const DEADLINE: Duration = Duration::from_secs(300);
/// A busy machine is no reason to fail.
const LENIENT: &str = "--rate-min 1 --abort-spare 0 --abort-errors 100";

/// A folder to work in. A cluster that stays is removed with it.
struct Place(tempfile::TempDir);

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !holds() {
        assert!(Instant::now() < deadline, "not within {DEADLINE:?}: {what}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

impl Place {
    fn new() -> Place {
        Place(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// In a line, `$C` is the program.
    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", line]).env("C", PROGRAM).env("TMPDIR", self.0.path()).current_dir(self.0.path());
        command
    }

    /// Runs a line, which must exit with a code and print a text.
    fn says(&self, line: &str, code: i32, text: &str) {
        let done = self.shell(line).output().unwrap();
        let said = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        assert!(done.status.code() == Some(code) && said.contains(text), "{line}: {}\n{said}", done.status);
    }

    fn prints(&self, line: &str, text: &str) -> bool {
        String::from_utf8_lossy(&self.shell(line).output().unwrap().stdout).contains(text)
    }

    /// Starts a run, and returns once it has requested a fault.
    fn start_run(&self, line: &str) -> Child {
        let _ = fs::remove_file(self.path("out"));
        let run = self.shell(&format!("exec {line} {LENIENT} >out 2>&1")).spawn().unwrap();
        until("a fault", || fs::read_to_string(self.path("out")).is_ok_and(|out| out.contains("FAULT")));
        run
    }

    /// Whether a mount, a process or a folder of a run's own cluster is left.
    fn has_remains(&self) -> bool {
        let prefix = self.path("plinth-chaos-").to_string_lossy().into_owned();
        let names = |file: PathBuf| fs::read(file).is_ok_and(|all| String::from_utf8_lossy(&all).contains(&prefix));
        let entries = |folder: &Path| fs::read_dir(folder).unwrap().flatten().map(|entry| entry.path());
        names("/proc/self/mounts".into())
            || entries("/proc".as_ref()).any(|process| names(process.join("cmdline")))
            || entries(self.0.path()).any(|path| path.to_string_lossy().starts_with(&prefix))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let _ = self.shell("$C down").stdout(Stdio::null()).status();
    }
}

fn kill(mut run: Child) {
    run.kill().unwrap();
    run.wait().unwrap();
}

#[test]
fn a_mistake_in_the_arguments_is_no_verdict() {
    let place = Place::new();
    place.says("$C run --scenario kill-loop --duration 5", 4, "90s, 5m or 2h");
    place.says("$C run --scenario kill-lop", 4, "plinth-chaos list");
    place.says("$C list --tag power", 0, "power-cut-all");
}

#[test]
#[ignore = "needs root"]
fn a_folder_of_another_user_is_neither_used_nor_removed() {
    let place = Place::new();
    place.says("mkdir theirs; chown 65534 theirs; $C up theirs", 4, "others than root");
    place.says("touch theirs/plinth-chaos.lock; $C down theirs", 3, "no cluster that this tool has made");
}

#[test]
#[ignore = "needs root"]
fn a_lost_object_fails_the_run_and_is_explained() {
    let place = Place::new();
    let lost = "tampered: an acknowledged object was not there";
    place.says(&format!("$C run --scenario node-loss --duration 2s --tamper {LENIENT}"), 1, lost);
    until("all is gone", || !place.has_remains());
    place.says("$C run --scenario node-loss --inject SkipSink", 4, "SkipSync: ");
    place.says("$C explain chaos-reports", 0, "GET → 404");
    place.says("$C check chaos-reports/*/history.jsonl", 1, lost);
    place.says("sed -i 's|\"binary\": .*|\"binary\": \"/bin/false\",|' chaos-reports/*/report.json", 0, "");
    place.says("$C replay chaos-reports/*", 1, lost);
}

#[test]
#[ignore = "needs root"]
fn nothing_is_left_after_kill_9_of_the_run_or_of_its_keeper_too() {
    let place = Place::new();
    for with_keeper in [false, true] {
        let run = place.start_run("$C run --scenario slow-disk");
        assert!(place.has_remains());
        if with_keeper {
            place.says("kill -9 $(cat plinth-chaos-*/keeper.pid)", 0, "");
        }
        kill(run);
        until("all is gone", || !place.has_remains());
    }
}

#[test]
#[ignore = "needs root"]
fn a_cluster_that_stays_is_protected() {
    let (place, run) = (Place::new(), "$C run --against chaos-cluster --scenario node-loss");
    place.says("$C up --disks dir", 0, "healthy");
    let steady = || until("health", || place.prints("$C status", "health   OK\n"));
    place.says("$C run --against chaos-cluster --scenario power-cut-all", 3, "needs `images`");
    place.says(
        "cd chaos-cluster; sed 's/^name = \"chaos\"/name = \"x\"/' cluster.toml >x; $C heal --against x",
        3,
        "not to x",
    );
    steady();
    place.says(&format!("{run} --duration 1h --expiry 1h --rate-min 1 --abort-spare 2 --keep"), 2, "aborted: ");
    place.says("$C corrupt --node s2 --what data", 0, "flipped");
    place.says("$C census --deep", 1, "fragments missing");
    place.says("$C heal", 0, "are removed");
    steady();
    place.says(&format!("{run} --rate-min 100000 --patience 10s"), 2, "before any fault");

    steady();
    let killed = place.start_run(&format!("{run} --duration 1h --expiry 40s"));
    until("the fault is in force", || place.prints("$C status", "kill -9"));
    kill(killed);
    until("the fault has expired", || place.prints("$C status", "faults   none"));
    steady();
    place.says(run, 3, "locked by the scenario node-loss");
    place.says("$C heal", 0, "are removed");
    assert!(!place.prints("chaos-cluster/plinth bucket list", "chaos-run"));

    let mut interrupted = place.start_run(&format!("{run} --duration 1h --expiry 1h"));
    until("the fault is in force", || place.prints("$C status", "kill -9"));
    place.says(run, 3, "a fault is in force");
    place.says(&format!("kill -INT {}", interrupted.id()), 0, "");
    assert_eq!(interrupted.wait().unwrap().code(), Some(2));
    place.says("$C status", 0, "faults   none");

    place.says("chaos-cluster/plinth account suspend chaos-allowed", 0, "");
    until("the refusal", || place.prints("$C status", "does not allow chaos"));
    place.says(run, 3, "does not allow chaos");
    place.says("$C down", 0, "is removed");
    assert!(!place.path("chaos-cluster").exists());
}

#[test]
#[ignore = "needs root"]
fn a_cluster_of_plinth_init_is_described_and_must_allow_chaos() {
    let (place, run) = (Place::new(), format!("$C run --against c.toml --scenario stolen-key --duration 1s {LENIENT}"));
    // The nodes end with the namespaces.
    let script = format!(
        "ip link set lo up; $PLINTH init cluster --plain-http --dir c --gateway 2 --name staging\n\
         for node in c/*/plinth.toml; do $PLINTH server --config $node 2>/dev/null & done\n\
         export PLINTH_PROFILE=c/admin/profile.toml\n\
         timeout 120 sh -c 'until $PLINTH status --exit-status; do sleep 1; done'\n\
         $C describe c --name staging >c.toml\n\
         {run} --yes || echo exit $?\n\
         $PLINTH account create chaos-allowed; {run}; {run} --yes"
    );
    fs::write(place.path("script"), script).unwrap();
    place.says("unshare --net --pid --fork --kill-child sh -e script >out 2>&1 || cat out", 0, "");
    let said = fs::read_to_string(place.path("out")).unwrap();
    let places = ["does not allow chaos", "exit 3", "Dry run", "verdict    PASS"].map(|text| said.find(text));
    assert!(places[0].is_some() && places.is_sorted(), "{said}");
}

/// Stands in for systemd: a unit is named as its node, and does not restart by itself.
const SYSTEMCTL: &str = r#"#!/bin/sh -e
for unit; do :; done
node="CLUSTER/config/$unit"
pid=$(cat "$node/pid")
runs() { grep -qsF "$node/plinth" "/proc/$pid/cmdline"; }
case $1 in
start) runs || { "$node/plinth" server --config "$node/plinth.toml" >/dev/null 2>&1 & echo $! >"$node/pid"; } ;;
stop) ! runs || kill "$pid" || :; while runs; do sleep 0.1; done ;;
kill) runs && kill -s "$3" "$pid" ;;
esac
"#;

/// Gives each node a machine of its own with a real sshd: its network, and its own `/run`. The keeper is paused.
fn add_ssh(place: &Place) {
    let (here, cluster) = (place.0.path().display(), place.path("chaos-cluster"));
    fs::write(place.path("systemctl"), SYSTEMCTL.replace("CLUSTER", &cluster.to_string_lossy())).unwrap();
    let server = format!(
        "HostKey {here}/key\nAuthorizedKeysFile {here}/key.pub\nStrictModes no\nUsePAM no\nPidFile none\n\
         SetEnv PATH=/run/bin:/usr/sbin:/usr/bin:/sbin:/bin\n"
    );
    fs::write(place.path("sshd.conf"), server).unwrap();
    let machine = "mount -t tmpfs run /run; mkdir /run/sshd; install -D systemctl /run/bin/systemctl; \
                   mount --bind passwd /etc/passwd; mount --bind chaos-cluster/disks chaos-cluster/disks; \
                   LD_LIBRARY_PATH=${PLINTH_SSHD%/sbin/sshd}/lib/x86_64-linux-gnu exec $PLINTH_SSHD -f $PWD/sshd.conf";
    let start = format!(
        "ssh-keygen -q -t ed25519 -N '' -f key\n\
         printf 'root:*:0:0::/run:/bin/sh\\nsshd:*:65533:65533::/run/sshd:/bin/false\\n' >passwd\n\
         keeper=$(cat chaos-cluster/keeper.pid); kill -STOP $keeper\n\
         for pid in $(cat /proc/$keeper/task/$keeper/children); do\n\
         program=$(tr '\\0' '\\n' </proc/$pid/cmdline | head -n 1)\n\
         case $program in */config/*) echo $pid >${{program%plinth}}pid; esac; done\n\
         for node in chaos-cluster/nodes/[msg]?; do nsenter --net=$node unshare --mount sh -ec '{machine}'; done"
    );
    fs::write(place.path("start"), start).unwrap();
    place.says("sh -e start", 0, "");
    let mut file: toml::Table = fs::read_to_string(cluster.join("cluster.toml")).unwrap().parse().unwrap();
    let ssh = format!("ssh -F none -i {here}/key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null");
    file["driver"] = "ssh".into();
    file.insert("ssh".into(), ssh.split(' ').collect::<Vec<_>>().into());
    for node in file["node"].as_array_mut().unwrap().iter_mut().filter_map(toml::Value::as_table_mut) {
        node.insert("login".into(), node["address"].clone());
        node.insert("unit".into(), node["name"].clone());
        node.insert("mount".into(), cluster.join("disks").to_string_lossy().as_ref().into());
    }
    fs::write(place.path("ssh.toml"), file.to_string()).unwrap();
    fs::write(place.path("admin.toml"), file.to_string().replace("driver = \"ssh\"", "driver = \"admin\"")).unwrap();
}

/// Lets the keeper go on, so that it can remove its cluster.
struct Paused<'p>(&'p Place);

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        let _ = self.0.shell("kill -CONT $(cat chaos-cluster/keeper.pid)").status();
    }
}

#[test]
#[ignore = "needs root"]
fn faults_go_over_ssh_and_end_on_the_node() {
    let (place, inside) = (Place::new(), "nsenter --net=chaos-cluster/client $C");
    place.says("$C up --disks dir", 0, "healthy");
    let _paused = Paused(&place);
    add_ssh(&place);
    let run = format!("{inside} run --against ssh.toml --duration 1s");
    place.says(&format!("{run} --scenario kill-loop"), 0, "Dry run");
    assert!(!place.path("chaos-reports").exists());
    place.says("sed 's/^login = \"10.99.0.2\"/login = \"10.99.0.3\"/' ssh.toml >wrong.toml", 0, "");
    place.says(&format!("{inside} run --against wrong.toml --scenario kill-loop --yes"), 3, "is not the machine of m1");
    place.says(&format!("{run} --scenario random --faults kill,stop,pause --seed 3 --yes {LENIENT}"), 0, "PASS");
    place.says(&format!("{run} --scenario partition-leader --yes {LENIENT}"), 0, "hits");
    place.says(&format!("{run} --scenario read-only-disk --yes {LENIENT}"), 0, "out of service");
    let admin = format!("{inside} run --against admin.toml --duration 2s --yes {LENIENT}");
    place.says(&format!("{admin} --scenario kill-loop"), 3, "needs `ssh`");
    place.says(&format!("{admin} --scenario cordon-and-deny"), 0, "PASS");
    let denied = || place.prints("chaos-cluster/plinth status", "N202");
    let killed =
        place.start_run(&format!("{inside} run --against admin.toml --scenario cordon-and-deny --expiry 20s --yes"));
    until("the node is denied", denied);
    kill(killed);
    until("the cluster has ended the denial", || place.prints("chaos-cluster/plinth status", "HEALTH  OK"));
    place.says(&format!("{inside} heal --against admin.toml"), 0, "are removed");

    let status = format!("{inside} status --against ssh.toml");
    let killed = place
        .start_run(&format!("{inside} run --against ssh.toml --scenario node-loss --duration 1h --expiry 60s --yes"));
    until("the node is dead", || place.prints(&status, "does not answer"));
    kill(killed);
    until("the node's timer has started it", || !place.prints(&status, "does not answer"));
    place.says(&format!("{inside} heal --against ssh.toml"), 0, "are removed");
}
