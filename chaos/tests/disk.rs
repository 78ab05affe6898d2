//! Tests of the simulated disks, with real FUSE, loop devices and ext4. They need root: `make chaos-tool` runs them.

use plinth_chaos::disk::{Disks, Fault, Grade, Proof, Rule, Survivors};
use plinth_chaos::footprint::{self, Lifetime};
use plinth_chaos::net::Network;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const PROGRAM: &str = env!("CARGO_BIN_EXE_plinth-chaos");
const LONG: Duration = Duration::from_secs(600);
const NO_PROCESS: &[u32] = &[];

#[repr(align(4096))]
struct Block([u8; 4096]);

/// One disk, `d`, with a flushed file of four blocks of ones.
struct Rig {
    disks: Disks,
    path: PathBuf,
    _folder: tempfile::TempDir,
}

impl Rig {
    fn new() -> Rig {
        let folder = tempfile::tempdir().unwrap();
        let disks = [("d", 128 << 20)];
        let disks = Disks::create(&folder.path().join("the disks"), &disks, Lifetime::Process, Path::new(PROGRAM));
        let disks = disks.unwrap();
        let path = disks.path("d").unwrap().join("file");
        fs::write(&path, [1; 4 * 4096]).unwrap();
        File::open(&path).unwrap().sync_all().unwrap();
        Rig { disks, path, _folder: folder }
    }

    fn open(&self, flags: i32) -> io::Result<File> {
        OpenOptions::new().read(true).write(true).custom_flags(flags).open(&self.path)
    }

    fn write(&self, flags: i32, block: u64, byte: u8) -> io::Result<()> {
        self.open(flags)?.write_all_at(&Block([byte; 4096]).0, block * 4096)
    }

    fn read(&self, block: u64) -> io::Result<u8> {
        let mut buffer = Block([0; 4096]);
        self.open(libc::O_DIRECT)?.read_exact_at(&mut buffer.0, block * 4096).map(|()| buffer.0[4095])
    }

    fn blocks(&self) -> [u8; 4] {
        [0, 1, 2, 3].map(|block| self.read(block).unwrap())
    }

    fn cycle(&self, grade: Grade) -> Proof {
        self.disks.power_cut(&["d"], NO_PROCESS, grade, 1).unwrap();
        self.disks.power_on(&["d"]).unwrap().remove(0)
    }

    fn inject_in_block(&self, block: u64, fault: Fault, duration: Duration) {
        let sectors = self.disks.regions_of(&self.path).unwrap().into_iter().flat_map(|region| region.step_by(4096));
        let regions = Some(sectors.skip(block as usize).take(1).map(|start| start..start + 4096).collect());
        self.disks.inject("d", Rule { regions, ..Rule::new(fault, duration) }).unwrap();
    }
}

fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(60), "{what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
#[ignore = "needs root"]
fn each_grade_of_power_cut_takes_what_it_says_and_no_more() {
    // Blocks: flushed, written directly, written through the page cache, untouched.
    let table = [
        (Grade::PageCache, [2, 2, 1, 1], true),
        (Grade::DriveCache(Survivors::None), [2, 1, 1, 1], true),
        (Grade::DriveCache(Survivors::All), [2, 2, 1, 1], false),
    ];
    for (grade, expected, vanishes) in table {
        let rig = Rig::new();
        rig.write(libc::O_DIRECT | libc::O_DSYNC, 0, 2).unwrap();
        rig.write(libc::O_DIRECT, 1, 2).unwrap();
        rig.write(0, 2, 2).unwrap();
        let proof = rig.cycle(grade);
        assert_eq!((rig.blocks(), proof.flushed_survived, proof.unflushed_vanished), (expected, true, vanishes));
        assert!(proof.writes_volatile > 0 && !proof.repaired, "{proof:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn unmounting_first_would_be_a_false_pass() {
    let rig = Rig::new();
    rig.write(libc::O_DIRECT, 1, 2).unwrap();
    rig.disks.power_off("d").unwrap();
    assert_eq!(rig.disks.power_on(&["d"]).unwrap(), []);
    assert_eq!(rig.blocks(), [1, 2, 1, 1]);
}

#[test]
#[ignore = "needs root"]
fn what_a_running_process_saw_flushed_survives_every_cut() {
    let rig = Rig::new();
    let script = r#"mkdir "$0"; n=0; while n=$((n+1)); do echo $n >"$0/new" && mv "$0/new" "$0/$n" &&
        sync "$0/$n" "$0" || { echo error; exit; }; echo $n; done"#;
    for seed in 0..12 {
        let folder = rig.path.with_file_name(format!("round{seed}"));
        let mut writer = Command::new("sh");
        let mut writer =
            writer.args(["-c", script]).arg(&folder).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        eventually("it writes", || folder.join("4").exists());
        let grade = if seed % 3 == 0 { Grade::PageCache } else { Grade::DriveCache(Survivors::Sectors) };
        rig.disks.power_cut(&["d"], &[writer.id()], grade, seed).unwrap();
        assert!(writer.try_wait().unwrap().is_some_and(|status| !status.success()));
        assert!(rig.disks.power_on(&["d"]).unwrap()[0].flushed_survived);
        let acknowledged = String::from_utf8(writer.wait_with_output().unwrap().stdout).unwrap();
        assert!(acknowledged.lines().count() >= 3);
        for number in acknowledged.lines() {
            assert_eq!(fs::read_to_string(folder.join(number)).unwrap().trim(), number, "seed {seed}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_lying_flush_shows_only_after_a_cut() {
    let rig = Rig::new();
    rig.disks.inject("d", Rule::new(Fault::LyingFlush, LONG)).unwrap();
    rig.write(libc::O_DIRECT | libc::O_DSYNC, 0, 2).unwrap();
    assert_eq!(rig.blocks(), [2, 1, 1, 1]);
    rig.cycle(Grade::DriveCache(Survivors::None));
    assert_eq!(rig.blocks(), [1; 4]);
}

#[test]
#[ignore = "needs root"]
fn faults_hit_their_region_and_expire() {
    let rig = Rig::new();
    rig.inject_in_block(0, Fault::LostWrite, LONG);
    rig.inject_in_block(1, Fault::TornWrite, LONG);
    rig.inject_in_block(2, Fault::WriteError, LONG);
    assert_eq!([0, 1, 2, 3].map(|block| rig.write(libc::O_DIRECT, block, 2).is_ok()), [true, true, false, true]);
    assert_eq!(rig.blocks(), [1, 1, 1, 2]);
    rig.inject_in_block(1, Fault::ReadError, LONG);
    assert_eq!([0, 1, 2].map(|block| rig.read(block).is_ok()), [true, false, true]);
    rig.disks.heal().unwrap();
    rig.inject_in_block(1, Fault::ReadError, Duration::from_millis(300));
    eventually("the fault ends", || rig.read(1).is_ok());
    rig.disks.inject("d", Rule::new(Fault::FlushError, LONG)).unwrap();
    assert_eq!(rig.write(libc::O_DIRECT | libc::O_DSYNC, 0, 3).unwrap_err().raw_os_error(), Some(libc::EIO));
    assert!(rig.disks.counters("d").unwrap().flush_errors > 0);
}

#[test]
#[ignore = "needs root"]
fn a_slow_region_holds_up_nothing_else_and_healing_releases_it() {
    let rig = Rig::new();
    rig.inject_in_block(0, Fault::Slow(Duration::from_secs(30)), LONG);
    let began = Instant::now();
    std::thread::scope(|scope| {
        let slow = scope.spawn(|| rig.read(0).unwrap());
        eventually("the read waits", || rig.disks.counters("d").unwrap().delayed == 1);
        assert!(rig.read(1).is_ok() && !slow.is_finished());
        rig.disks.heal().unwrap();
    });
    assert!(began.elapsed() < Duration::from_secs(30));
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_has_room_again_when_its_time_is_over() {
    let rig = Rig::new();
    let write = || fs::write(rig.path.with_file_name("large"), vec![1; 8 << 20]);
    assert!(rig.disks.fill("d", 1 << 20, LONG).unwrap() > 64 << 20);
    assert_eq!(write().unwrap_err().kind(), ErrorKind::StorageFull);
    assert!(rig.cycle(Grade::PageCache).flushed_survived);
    rig.disks.fill("d", 0, Duration::from_millis(300)).unwrap();
    eventually("there is room", || write().is_ok());
}

#[test]
#[ignore = "needs root"]
fn a_disk_returns_as_it_was_saved_or_empty() {
    let rig = Rig::new();
    let without_power = |work: &dyn Fn() -> io::Result<()>| {
        assert!(work().is_err());
        rig.disks.power_off("d").and_then(|()| work()).and_then(|()| rig.disks.power_on(&["d"])).unwrap();
    };
    without_power(&|| rig.disks.save("d", "old"));
    rig.write(libc::O_DIRECT | libc::O_DSYNC, 0, 2).unwrap();
    rig.disks.shut_down("d").unwrap();
    assert!(rig.read(0).is_err());
    without_power(&|| rig.disks.restore("d", "old"));
    assert_eq!(rig.blocks(), [1; 4]);
    without_power(&|| rig.disks.wipe("d"));
    assert_eq!(fs::read_dir(rig.disks.path("d").unwrap()).unwrap().count(), 0);
}

/// The processes whose command line has all of `words`.
fn processes_with(words: &[&str]) -> Vec<String> {
    let processes = fs::read_dir("/proc").unwrap().flatten().filter(|entry| {
        let line = fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
        words.iter().all(|word| line.contains(word))
    });
    processes.map(|entry| entry.file_name().into_string().unwrap()).collect()
}

fn loop_devices() -> Vec<String> {
    let devices = fs::read_dir("/sys/block").unwrap().flatten();
    devices.filter_map(|device| fs::read_to_string(device.path().join("loop/backing_file")).ok()).collect()
}

/// Stands in for the tool: a node, and this process too, wait for a disk that takes 30 s for each request.
fn be_the_tool(folder: &Path) {
    let program = Path::new(PROGRAM);
    let network = Network::create(&folder.join("net"), &["a"], Lifetime::Process, program).unwrap();
    let disks = Disks::create(&folder.join("disks"), &[("d", 128 << 20)], Lifetime::Process, program).unwrap();
    let data = disks.path("d").unwrap();
    disks.fill("d", 32 << 20, LONG).unwrap();
    disks.inject("d", Rule::new(Fault::SlowFlush(Duration::from_secs(30)), LONG)).unwrap();
    let mut node = network.command("a", "sh").unwrap();
    let mut node =
        node.args(["-c", r#"exec 3>"$0"; while :; do echo >&3; sync "$0"; done"#]).arg(data.join("a")).spawn();
    eventually("the node waits", || disks.counters("d").unwrap().delayed > 0);
    let file = File::create(data.join("b")).unwrap();
    fs::write(folder.join("ready"), "").unwrap();
    let _ = file.sync_all();
    node.as_mut().unwrap().wait().unwrap();
}

#[test]
#[ignore = "needs root"]
fn nothing_is_left_after_kill_9() {
    const VARIABLE: &str = "PLINTH_CHAOS_TEST_FOLDER";
    if let Some(folder) = std::env::var_os(VARIABLE) {
        return be_the_tool(Path::new(&folder));
    }
    // The tool alone; with its disk's server; with its guards, which leaves the work to the next run.
    for others in [None, Some("internal-disk"), Some("internal-guard")] {
        let folder = tempfile::tempdir().unwrap();
        let name = folder.path().to_str().unwrap();
        let mut tool = Command::new(std::env::current_exe().unwrap());
        tool.args(["--ignored", "--exact", "nothing_is_left_after_kill_9"]).env(VARIABLE, name);
        let mut tool = tool.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        eventually("the tool is ready", || folder.path().join("ready").exists());
        let device = fs::read_to_string("/proc/self/mounts").unwrap();
        let device = device.lines().find(|line| line.contains(name) && line.contains(" ext4 ")).unwrap();
        let device = device.split(' ').next().unwrap().replace("/dev/", "/sys/block/");
        let attachment = || fs::read_to_string(format!("{device}/diskseq")).unwrap();
        let attached = attachment();
        assert!(loop_devices().iter().any(|file| file.contains(name)));
        if let Some(role) = others {
            let killing = format!("kill -9 {}", processes_with(&[role, name]).join(" "));
            assert!(Command::new("sh").args(["-c", &killing]).status().unwrap().success());
        }
        tool.kill().unwrap();
        if others == Some("internal-guard") {
            // The tool would end with its request, a minute from now.
            Disks::open(&folder.path().join("disks"), Path::new(PROGRAM)).unwrap().heal().unwrap();
        }
        let killed = Instant::now();
        eventually("the tool has ended", || tool.try_wait().unwrap().is_some());
        assert!(killed.elapsed() < Duration::from_secs(30));
        if others == Some("internal-guard") {
            footprint::remove_abandoned().unwrap();
        }
        eventually("the folders are gone", || fs::read_dir(name).unwrap().count() == 1);
        eventually("the processes are gone", || processes_with(&[name]).is_empty());
        eventually("the loop device is free", || attachment() != attached);
        assert!(!fs::read_to_string("/proc/self/mounts").unwrap().contains(name));
    }
}
