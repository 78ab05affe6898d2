"""Debian machines for tests: a root made by debootstrap, booted with systemd in namespaces, with loop devices as drives.

They are 10.0.0.1 and up, on a bridge in a network namespace of its own. Nothing of them is in the host's network.
"""

import contextlib
import ctypes
import os
import pathlib
import shutil
import subprocess

from polling import until

PACKAGES = "systemd,systemd-sysv,dbus,udev,python3,python3-apt,iproute2,procps,openssh-server,xfsprogs"
DRIVE_BYTES = 8 << 30
CLONE_NEWNET = 0x40000000
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"


def run(*command, code=0, **options):
    """Runs a command, which must exit with `code` unless that is None; returns all that it has printed."""
    options.setdefault("input", "")
    done = subprocess.run(
        [str(word) for word in command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=3000, check=False, **options
    )
    assert code in (None, done.returncode), f"{command} exits with {done.returncode}:\n{done.stdout[-8000:]}"
    return done.stdout.strip()


def wait(is_done, what, seconds=180):
    until(is_done, what, seconds, every=0.5)


def debian_root(folder, more=()):
    """Makes the root once."""
    if not (folder / "ready").exists():
        shutil.rmtree(folder, ignore_errors=True)
        run("unshare", "--mount", "debootstrap", "--variant=minbase", f"--include={','.join([PACKAGES, *more])}", "bookworm", folder)
        (folder / "ready").touch()
    return folder


@contextlib.contextmanager
def network():
    """Moves this thread, and so all that it starts, into a new network with a bridge."""
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as before:
        assert libc.unshare(CLONE_NEWNET) == 0
        try:
            run("ip", "-batch", "-", input="link add lan type bridge\naddress add 10.0.0.254/24 dev lan\nlink set lan up\nlink set lo up\n")
            yield
        finally:
            assert libc.setns(before.fileno(), CLONE_NEWNET) == 0


def control_groups():
    """The folder of this process's group in the second version of control groups."""
    mount = run("findmnt", "--noheadings", "--first-only", "--types", "cgroup2", "--output", "TARGET")
    return pathlib.Path(mount + pathlib.Path("/proc/self/cgroup").read_text().split("0::")[1].strip())


class Machine:
    """One machine. All machines and the tests log in to each other as root with `key`."""

    def __init__(self, root, folder, number, key):
        self.root, self.number, self.key, self.address = root, number, key, f"10.0.0.{number}"
        self.folder = folder / f"machine{number}"
        self.group = control_groups() / f"plinth-test-{os.getpid()}-{number}"
        self.loops, self.holder, self.pid, self.boots = [], None, None, 0
        self.folder.mkdir()

    def boot(self):
        self.group.mkdir()
        enter = 'echo $$ >"$0/cgroup.procs" && exec "$@"'
        unshare = ["unshare", "--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup", "--fork", "--kill-child"]
        with open(self.folder / "log", "a") as log:
            self.holder = subprocess.Popen(
                ["sh", "-c", enter, self.group, *unshare, pathlib.Path(__file__).with_name("boot"), self.root, self.folder],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )
        first = self.group / "init.scope/cgroup.procs"
        wait(lambda: self.holder.poll() is not None or first.exists(), "systemd")
        assert self.holder.poll() is None, (self.folder / "log").read_text()
        self.pid = run("pgrep", "--parent", self.holder.pid)
        self.boots += 1
        # The same hardware address at every boot: the others remember it.
        far_end = f"eth0 address 02:00:00:00:00:{self.number:02} netns {self.pid}"
        run(*f"ip link add to{self.number}-{self.boots} up master lan type veth peer {far_end}".split())
        self.sh(f"ip address add {self.address}/24 dev eth0; ip link set eth0 up")
        wait(lambda: self.sh("systemctl is-system-running", code=None) in ("running", "degraded"), "end of the boot")
        self.sh(
            """mkdir -p ~/.ssh; cd ~/.ssh; (umask 077; cat >id_ed25519); ssh-keygen -y -f id_ed25519 >authorized_keys
            printf 'StrictHostKeyChecking no\\nLogLevel error\\n' >config""",
            input=self.key.read_text(),
        )

    def sh(self, script, **options):
        """Runs a script on the machine, as root."""
        home = os.path.expanduser("~root")
        return run("nsenter", "--target", self.pid, "--mount", "--pid", "--net", "--uts", "--ipc", "bash", "-eo", "pipefail", "-c", script,
                   env={"PATH": PATH, "HOME": home, "DEBIAN_FRONTEND": "noninteractive"}, **options)

    def put(self, file, name):
        shutil.copy(file, f"/proc/{self.pid}/root{name}")

    def plug(self, name):
        """Gives the machine a blank drive; returns its path there."""
        image = self.folder / name
        with open(image, "wb") as file:
            file.truncate(DRIVE_BYTES)
        loop = run("losetup", "--find", "--show", image)
        self.loops.append(loop)
        numbers = os.stat(loop).st_rdev
        self.sh(f"mknod {loop} b {os.major(numbers)} {os.minor(numbers)}; mkdir -p /dev/disk/by-id; ln -s {loop} /dev/disk/by-id/{name}")
        return f"/dev/disk/by-id/{name}"

    def halt(self):
        if self.holder:
            self.holder.kill()
            self.holder.wait()
        if self.group.exists():
            wait(lambda: "populated 0" in (self.group / "cgroup.events").read_text(), "end of all processes")
            for folder, _, _ in os.walk(self.group, topdown=False):
                os.rmdir(folder)

    def remove(self):
        self.halt()
        for loop in self.loops:
            run("losetup", "--detach", loop)
        shutil.rmtree(self.folder)
