"""From blank machines to a cluster: `plinth init` by questions and by a file, HTTPS, drives, and the service manager."""

import contextlib
import http.client
import os
import pathlib
import re
import shlex
import shutil
import socket
import ssl
import struct
import subprocess
import time
import tomllib

import boto3
import botocore.config
import botocore.exceptions
import pytest

import loopback
from clients import FULL
from cluster import Cluster, Node
from commands import Shell
from daemons import debian_files, libraries_of, needs_address
from polling import until
from ports import free_ports

MACHINES = [loopback.other(number) for number in (31, 32, 33)]
GIB = 1 << 30


@pytest.fixture
def shell(plinth, tmp_path):
    yield Shell(plinth, tmp_path)
    shutil.rmtree(tmp_path)


@contextlib.contextmanager
def serving(nodes):
    try:
        for node in nodes:
            node.start()
        yield
    finally:
        for node in nodes:
            if node.is_running():
                node.kill()


def certificate_at(host, port, authority, name=None):
    """The certificate of a server, verified as strictly as Python 3.13 does by default."""
    context = ssl.create_default_context(cafile=authority)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    with socket.create_connection((host, port), timeout=30) as plain, context.wrap_socket(plain, server_hostname=name or host) as tls:
        return tls.getpeercert()


def listens(host, port):
    with contextlib.suppress(OSError), socket.create_connection((host, port), timeout=5):
        return True
    return False


class TestInit:
    client = "plinth init"

    def test_answers_lead_to_a_cluster_that_speaks_https(self, shell, monkeypatch):
        needs_address(MACHINES[0], "it stands for a machine")
        answers = ["shop", "10.0.0", " ".join(MACHINES), "0", "", "https://s3.shop.test", "s3.shop.test", str(shell.home), "asked"]
        asked = shell.run("init", typed="\n".join(answers) + "\n")
        assert all(why in asked.stderr for why in ("expected addresses", "expected 1 to", "leave out scheme", "that exists")), asked.stderr
        assert re.search(f"{MACHINES[1]} +g2 m2 s2 +/srv/plinth/s2/d0\n", asked.stdout), asked.stdout
        assert tomllib.loads((shell.home / "asked/s2/plinth.toml").read_text())["storage"]["disks"] == ["/srv/plinth/s2/d0"]
        # The same answers as a file, with ports and disks that a test may use.
        port, text = free_ports(MACHINES[0]), (shell.home / "asked/admin/cluster.toml").read_text()
        text = text.replace('"asked"', '"cluster"').replace("/srv/plinth", str(shell.home))
        # These machines share one loopback address.
        text = re.sub(r"(?m)^address = .*", r"\g<0>\nobservability_\g<0>", text)
        (shell.home / "cluster.toml").write_text(f"port = {port}\n{text}")
        printed = shell.text("init", "--file", "cluster.toml")
        told = dict(re.findall(r"(?m)^(Access key|Secret key|Trust|Operator) +(.*?)(?:   \(shown once\))?$", printed))
        variable, authority = shlex.split(told["Trust"])[1].split("=")
        shell.environment["PLINTH_PROFILE"] = told["Operator"].split()[2]
        configs = sorted(shell.home.glob("cluster/*/plinth.toml"))
        assert len(configs) == 9 and [file.parent.name for file in shell.home.glob("cluster/*/s3-ca.key")] == ["admin"]
        nodes = [Node(shell.plinth, shell.home, {"name": file.parent.name, "config": str(file), "health": None}) for file in configs]
        for node in nodes:
            node.settings["PLINTH__STORAGE__SEGMENT_BYTES"] = str(16 << 20)
            if node.role == "storage":
                (shell.home / node.name / "d0").mkdir(parents=True)
        with serving(nodes):
            until(lambda: len(shell.text("disk", "list", "--output", "name", wanted=None).split()) == 3, "all disks are listed")
            until(lambda: shell.run("layout", "plan", "--apply", wanted=None).returncode == 0, "the plan is applied")
            assert {row["domain"] for row in shell.json("node", "list")["items"]} == {"machine1", "machine2", "machine3"}
            until(lambda: all(listens(machine, port) for machine in MACHINES), "the gateways listen")

            def s3(machine, attempts=10):
                return boto3.Session(told["Access key"], told["Secret key"], region_name="us-east-1").client(
                    "s3", endpoint_url=f"https://{loopback.address(port, machine)}",
                    config=botocore.config.Config(retries={"mode": "standard", "total_max_attempts": attempts}),
                )

            monkeypatch.delenv(variable, raising=False)
            with pytest.raises(botocore.exceptions.SSLError):
                s3(MACHINES[0], attempts=1).list_buckets()
            monkeypatch.setenv(variable, authority)
            s3(MACHINES[0]).create_bucket(Bucket="first")
            s3(MACHINES[1]).put_object(Bucket="first", Key="key", Body=(content := os.urandom(100_000)))
            assert s3(MACHINES[2]).get_object(Bucket="first", Key="key")["Body"].read() == content
            for name in (MACHINES[0], "s3.shop.test"):
                certificate_at(MACHINES[0], port, authority, name)
            with pytest.raises(ssl.SSLCertVerificationError):
                certificate_at(MACHINES[0], port, authority, "new.shop.test")
            renewed = shell.json("cert", "s3", "--name", "new.shop.test", "--to", "cluster/g1")
            assert renewed["s3_ca"] == authority and (shell.home / renewed["private_key"]).stat().st_mode & 0o077 == 0
            # A running gateway looks at the files only every ten seconds.
            if not FULL:
                nodes[0].stop()
                nodes[0].start()

            def is_renewed():
                with contextlib.suppress(OSError):
                    return certificate_at(MACHINES[0], port, authority, "new.shop.test")

            until(is_renewed, "the gateway takes the new certificate")
            shell.json("cert", "s3", "--name", "host:9000", "--to", "other", wanted=2)

    def test_init_cluster_speaks_https_unless_told(self, shell):
        def init(folder, *more, **options):
            shape = ["--meta", 1, "--storage", 1, "--segment-mib", 16, "--host", loopback.HOST, "--observability-host", loopback.HOST]
            return shell.json("init", "cluster", "--dir", folder, "--base-port", port, *shape, *more, **options)

        port = free_ports()
        own, plain = init("own"), init("plain", "--plain-http")
        assert (own["s3"].split(":")[0], plain["s3"].split(":")[0], plain["s3_ca"]) == ("https", "http", None)
        # For the next cluster, these are certificates that the operator has.
        chain, key = ["--s3-certificate", "own/g1/s3.crt"], ["--s3-private-key", "own/g1/s3.key"]
        for wrong in (chain, [*chain, *key, "--plain-http"], [*chain, "--s3-private-key", "own/admin/s3-ca.key"]):
            assert init("given", *wrong, wanted=2)["code"] == "E2007" and not (shell.home / "given").exists()
        given = init("given", *chain, *key)
        assert given["s3_ca"] is None
        with serving(nodes := [Node(shell.plinth, shell.home, facts) for facts in given["nodes"]]):
            until(lambda: all(node.is_ready() for node in nodes), "the nodes are ready")
            assert ("DNS", "localhost") in certificate_at(loopback.HOST, port, own["s3_ca"])["subjectAltName"]
            secure = http.client.HTTPSConnection(loopback.HOST, port, timeout=60, context=ssl.create_default_context(cafile=own["s3_ca"]))
            secure.request("GET", "/")
            assert secure.getresponse().status == 403

    def test_mistakes_are_named_and_leave_nothing(self, shell):
        sound = 'name = "a"\ndir = "c"\n[[machine]]\naddress = "10.0.0.1"\nroles = ["meta", "storage", "gateway"]\ndisks = ["/d0"]\n'
        for text, words in (
            (sound.replace("disks", "dsiks"), ["cluster.toml:6", "`dsiks`", "nearest is `disks`"]),
            ("shrads = 2\n" + sound, ["cluster.toml:1", "nearest is `shards`"]),
            (sound.replace("10.0.0.1", "10.0.0"), ["cluster.toml:4"]),
            (sound.replace('"meta", ', ""), ["1, 3 or 5"]),
            (sound.replace("/d0", "d0"), ["does not begin with /"]),
            ('code = "4+2"\n' + sound, ["needs 6 disks"]),
        ):
            (shell.home / "cluster.toml").write_text(text)
            message = shell.json("init", "--file", "cluster.toml", wanted=2)["message"]
            assert all(word in message for word in words), message
        assert "init --file" in shell.run("init", typed="shop\n", wanted=2).stderr
        assert os.listdir(shell.home) == ["cluster.toml"]
        (shell.home / "cluster.toml").write_text(sound)
        assert {node["health"].rsplit(":", 1)[0] for node in shell.json("init", "--file", "cluster.toml")["nodes"]} == {"http://127.0.0.1"}
        shell.json("init", "--file", "cluster.toml", wanted=6)


class TestServiceManager:
    client = "a node under systemd"

    def test_it_tells_that_it_is_ready_lives_and_stops(self, plinth):
        cluster = Cluster(plinth, single=True)
        [node] = cluster.nodes
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, contextlib.closing(cluster):
            manager.bind(path := str(cluster.folder / "notify"))
            manager.settimeout(60)
            node.settings = {"NOTIFY_SOCKET": path, "WATCHDOG_USEC": "400000"}
            # As systemd does, for the process that is to answer.
            node.launcher = ["sh", "-c", 'export WATCHDOG_PID=$$; exec "$@"', "sh"]
            node.start()

            def next_but_watchdog():
                deadline = time.monotonic() + 60
                while (told := manager.recv(100).strip()) == b"WATCHDOG=1" and time.monotonic() < deadline:
                    pass
                return told

            assert next_but_watchdog() == b"READY=1"
            assert listens(cluster.host, cluster.base_port + 1), "other nodes can reach it"
            assert [manager.recv(100).strip() for _ in range(3)] == [b"WATCHDOG=1"] * 3
            node.process.terminate()
            assert next_but_watchdog() == b"STOPPING=1"
            manager.close()
            assert node.process.wait(60) == 0


@pytest.mark.system
class TestPrepare:
    client = "plinth disk prepare"

    @pytest.fixture(autouse=True)
    def machine(self, shell, request):
        """Loop devices, and a mount namespace in which all commands run."""
        if os.geteuid() != 0 or not os.path.exists("/dev/loop-control") or subprocess.run(["unshare", "--mount", "true"]).returncode:
            pytest.skip("needs root, loop devices and a mount namespace")
        root = debian_files(request.config.getoption("tools"), "xfs", "sbin/mkfs.xfs")
        shell.environment |= {"PATH": f"{root}/sbin:{os.environ['PATH']}:/usr/sbin:/sbin", **libraries_of(root)}
        self.shell, self.fstab, self.folder = shell, shell.home / "fstab", shell.home / "s1/d0"
        self.fstab.write_text(self.TABLE)
        with contextlib.ExitStack() as self.at_the_end:
            holder = subprocess.Popen(["unshare", "--mount", "sh", "-c", "echo; read line"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            self.at_the_end.enter_context(holder)
            assert holder.stdout.readline()
            shell.launcher = ["nsenter", f"--mount=/proc/{holder.pid}/ns/mnt"]
            yield

    TABLE = "# the system's\nUUID=1 / ext4 defaults 0 1"

    def do(self, *words):
        words = [*self.shell.launcher, *map(str, words)]
        return subprocess.run(words, env=self.shell.environment, check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout.strip()

    def drive(self, *options, size=2 * GIB, start=b""):
        file = self.shell.home / f"drive-{os.urandom(4).hex()}"
        file.write_bytes(start)
        os.truncate(file, size)
        device = self.do("losetup", "--find", "--show", *options, file)
        self.at_the_end.callback(self.do, "losetup", "--detach", device)
        return device

    def prepare(self, *more, folder=None, owner="nobody", wanted=0):
        return self.shell.json("disk", "prepare", folder or self.folder, "--fstab", self.fstab, "--owner", owner, *more, wanted=wanted)

    def refused(self, why, drive=None, serial=None, **options):
        """Even with the right confirmation, and without a change."""

        def state():
            with open(drive or os.devnull, "rb") as device:
                return device.read(1 << 20), self.fstab.read_text(), self.folder.exists()

        before, more = state(), ["--drive", drive, "--confirm", serial or os.path.basename(drive)] if drive else []
        answer = self.prepare(*more, wanted=6, **options)
        assert answer["code"] == "E2027" and why in answer["message"], answer
        assert state() == before

    def test_each_guard_refuses(self):
        blank, other = self.drive(), self.shell.home / "other"
        self.refused("not loop999", blank, "loop999")
        self.refused("there is no user", blank, owner="no-such-user")
        self.refused("is not empty", blank, folder=self.shell.home)
        self.refused("a folder's name", blank, folder=self.shell.home / "a b")
        (self.shell.home / "link").symlink_to(self.shell.home)
        self.refused("is a symbolic link", blank, folder=self.shell.home / "link/d0")
        self.refused("is not a block device", self.fstab)
        self.refused("is smaller than", self.drive(size=GIB))
        self.refused("is read-only", self.drive("--read-only"))
        self.refused("data of an unknown kind", self.drive(start=bytes(70_000) + b"precious"))
        table = bytes(446) + struct.pack("<4xB3xII", 0x83, 2048, 4096) + bytes(48) + b"\x55\xaa"
        self.refused("has a signature", self.drive(start=table))
        self.do("addpart", parted := self.drive("--partscan"), 1, 2048, 4096)
        self.refused("has partitions", parted)
        numbers = pathlib.Path(f"/sys/class/block/{os.path.basename(parted)}p1/dev").read_text()
        self.do("mount", "--types", "tmpfs", "--mkdir", "none", other)
        self.do("mknod", other / "part", "b", *numbers.strip().split(":"))
        assert "is a partition" in self.prepare("--drive", other / "part", "--confirm", "part", wanted=6)["message"]
        self.do("rm", other / "part")
        self.refused("is mounted at", blank, folder=other)
        self.refused("not on XFS", folder=other)
        self.do("mkswap", "--quiet", swap := self.drive())
        self.refused("has a signature", swap)
        held = os.open(blank, os.O_RDONLY | os.O_EXCL)
        self.refused("is mounted or in use", blank)
        os.close(held)
        self.do("mount", "--bind", "--read-only", self.fstab.parent, self.fstab.parent)
        self.refused("can't be written", blank)
        self.do("umount", self.fstab.parent)
        self.fstab.write_text(f"{self.TABLE}\nUUID=2 {self.folder} xfs noatime 0 0\n")
        self.refused("has a line for this folder", blank)
        self.folder.mkdir(parents=True)
        self.refused("nothing is mounted at")

    def test_a_blank_drive_gets_xfs_and_a_line_in_fstab(self):
        if "xfs" not in pathlib.Path("/proc/filesystems").read_text():
            pytest.skip("the kernel has not loaded XFS")
        drive = self.drive()
        checked = self.prepare("--drive", drive)
        assert checked["prepared"] is False and not self.folder.exists()
        self.fstab.chmod(0o640)
        uuid = self.prepare("--drive", drive, "--confirm", checked["serial"], owner=self.do("id", "--user", "nobody"))["uuid"]
        assert self.fstab.stat().st_mode & 0o777 == 0o640
        assert uuid == self.do("blkid", "--probe", "--match-tag", "UUID", "--output", "value", drive)
        assert self.fstab.read_text() == f"{self.TABLE}\nUUID={uuid} {self.folder} xfs noatime,nodev,nosuid,noexec,nofail 0 0\n"
        mounted = self.do("findmnt", "--noheadings", "-o", "SOURCE,FSTYPE,OPTIONS", self.folder)
        assert re.fullmatch(f"{drive} +xfs +rw,nosuid,nodev,noexec,noatime.*", mounted)
        assert self.do("stat", "--format", "%U %a", self.folder) == "nobody 700"
        assert self.prepare()["prepared"] is True
        assert "in use" in self.prepare("--drive", drive, folder=self.shell.home / "again", wanted=6)["message"]
        self.do("mount", "--bind", "--mkdir", self.folder, self.shell.home / "twice")
        self.refused("is also mounted at")
