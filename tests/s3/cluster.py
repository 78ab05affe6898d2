"""A real cluster of separate processes on this machine: 3 metadata nodes, 6 storage nodes, 1 gateway, TLS between them.

`plinth init cluster` writes the configuration, keys and certificates of all nodes; each node is one `plinth server`.
Nodes can be killed, stopped, paused and started one by one; leaving the `with` block ends them and removes their folder
(kept when PLINTH_KEEP is set or when the block ended with an error).
"""

import functools
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

import loopback
from polling import let_pass, polls
from ports import PORTS_MAX, free_ports, release
from splitter import Splitter

READY_SECONDS_MAX = 60
STOP_SECONDS_MAX = 20
# How old the orders may be that a gateway goes by (crates/jobs/src/controls.rs).
ORDERS_AGE_SECONDS = 3
# Small segments: founding a cluster writes them, and these clusters live for minutes.
SEGMENT_MIB = 64
# By program, what checks its answers. tests/conftest.py enters the program under test; other versions are not checked.
ANSWER_CHECKS = {}


class ClusterError(Exception):
    """The cluster cannot be founded, started or reached."""


class Node:
    """One process of the cluster."""

    def __init__(self, plinth, folder, facts):
        self.plinth = plinth
        self.name = facts["name"]
        self.config = facts["config"]
        self.health = facts["health"]
        self.endpoint = facts.get("s3")
        self.folder = pathlib.Path(self.config).parent
        self.log = folder / f"{self.name}.log"
        self.process = None
        # Settings on top of the configuration file, from the next start on: PLINTH__SECTION__KEY.
        self.settings = {}
        # A command that the server is run by, from the next start on.
        self.launcher = []

    @property
    def role(self):
        return {"m": "meta", "s": "storage", "g": "gateway", "n": "all"}[self.name[0]]

    @property
    def meta_folder(self):
        return next(self.folder.glob("**/meta/voter")).parent

    @property
    def pid(self):
        return self.process.pid

    def remove_cache(self):
        config = pathlib.Path(self.config)
        config.write_text(re.sub(r"(?m)^(\[gateway\]\n(?:[^\[\n].*\n)*?)cache_bytes = .*\n", r"\1", config.read_text()))

    def start(self):
        assert not self.is_running(), f"{self.name} runs already"
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                [*self.launcher, self.plinth, "server", "--config", self.config],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
                env={**os.environ, **self.settings},
            )

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def kill(self):
        """kill -9: the process gets no chance to tidy up."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def stop(self):
        """A graceful stop; kills, and complains, when it takes too long."""
        self.process.terminate()
        try:
            return self.process.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self.kill()
            raise ClusterError(f"{self.name} did not stop within {STOP_SECONDS_MAX} s of SIGTERM") from None

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def is_ready(self):
        try:
            with urllib.request.urlopen(url_of(self.health) + "/health/ready", timeout=2) as answer:
                return answer.status == 200
        except (OSError, urllib.error.URLError):
            return False

    def readiness(self, mode=None):
        """Status and page of the node's readiness; None where the node does not answer."""
        query = f"?mode={mode}" if mode else ""
        try:
            with urllib.request.urlopen(url_of(self.health) + "/health/ready" + query, timeout=2) as answer:
                return answer.status, json.loads(answer.read())
        except urllib.error.HTTPError as error:
            return error.code, json.loads(error.read())
        except (OSError, urllib.error.URLError):
            return None

    def metric(self, name, **labels):
        """The values of a metric, one for each set of labels that includes these; none when the node does not export it."""
        try:
            with urllib.request.urlopen(url_of(self.health) + "/metrics", timeout=2) as answer:
                text = answer.read().decode()
        except (OSError, urllib.error.URLError):
            return []
        rows = [line for line in text.splitlines() if line.split("{")[0].split(" ")[0] == name]
        return [float(row.rsplit(" ", 1)[1]) for row in rows if all(f'{key}="{value}"' in row for key, value in labels.items())]

    def log_tail(self, lines=15):
        try:
            return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])
        except OSError:
            return "(no log)"


class Cluster:
    """All nodes, and how to reach them."""

    # Object shards of new clusters; the option --shards of the tests sets it.
    shards = 1
    # Seconds between splits of the busiest shard; the option --split-every of the tests sets it.
    split_every = 0
    splitter = None
    # For subclasses that claim no ports.
    base_port = 0

    def __init__(
        self, plinth, meta=3, storage=6, gateway=1, single=False, options=(), certificate_lifetime=None, kms=None, host=None, cache=False,
    ):
        """`kms`: the options of `plinth init` about keys; without any, a shared folder, so that keys can be shredded.

        `cache`: whether the gateways keep the cache that `plinth init` gives them. It would hide what the disks have lost.
        """
        self.plinth = str(pathlib.Path(plinth).resolve())
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="plinth-cluster-"))
        self.host = host or loopback.HOST
        self.base_port = free_ports(self.host)
        self.ports_given = 0
        self.keep = bool(os.environ.get("PLINTH_KEEP"))
        if single:
            arguments = ["single", "--data", self.folder / "nodes" / "n1", "--port", self.base_port]
        else:
            arguments = ["cluster", "--dir", self.folder / "nodes", "--base-port", self.base_port]
            arguments += ["--meta", meta, "--storage", storage, "--gateway", gateway]
            arguments += options or ["--segment-mib", SEGMENT_MIB]
        arguments += ["--host", self.host, "--observability-host", self.host] if ":" in self.host else []
        # Early versions, from which upgrades are tested, don't know the option.
        arguments += ["--shards", self.shards] if self.shards > 1 else []
        if kms is None and knows_kms(self.plinth):
            kms = ["--kms-folder", self.folder / "kms"]
        arguments += kms or []
        if certificate_lifetime:
            arguments += ["--certificate-lifetime", certificate_lifetime]
        command = [self.plinth, "init", *arguments, "--output", "json"]
        # A variable, since earlier versions know no such option.
        environment = os.environ | {"PLINTH_PLAIN_HTTP": "true"}
        founded = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=60, env=environment)
        if founded.returncode != 0:
            shutil.rmtree(self.folder, ignore_errors=True)
            raise ClusterError(f"plinth init: exit {founded.returncode}: {founded.stderr.strip()}")
        facts = answer_of(self.plinth, founded.stdout)
        self.endpoint = facts["s3"]
        self.access_key = facts["access_key"]
        self.secret_key = facts["secret_key"]
        self.profile = facts.get("profile", "")
        self.nodes = [Node(self.plinth, self.folder, node) for node in facts["nodes"]]
        for node in [] if cache else self.nodes:
            node.remove_cache()

    def __enter__(self):
        try:
            self.start(self.nodes)
        except BaseException:
            self.close(failed=True)
            raise
        return self

    def __exit__(self, kind, error, trace):
        self.close(failed=kind is not None)

    def node(self, name):
        return next(node for node in self.nodes if node.name == name)

    def of_role(self, role):
        return [node for node in self.nodes if node.role == role]

    def start(self, nodes):
        """Starts nodes all at once and waits until they say that they are ready."""
        for node in nodes:
            node.start()
        self.wait_ready(nodes)
        if self.split_every and not self.splitter:
            self.splitter = Splitter(self.plinth, self.profile, self.split_every)
            self.splitter.start()

    def set_retention(self, seconds):
        """Has deleted data kept for so long. Metadata nodes and gateways that run are restarted."""
        for node in self.of_role("meta") + self.of_role("gateway"):
            node.settings["PLINTH__META__RETENTION_SECONDS"] = str(seconds)
            node.settings["PLINTH__GATEWAY__DEFERRED_DELETE_SECONDS"] = str(seconds)
            if node.is_running():
                node.stop()
                self.start([node])

    def wait_ready(self, nodes=None, seconds=READY_SECONDS_MAX):
        deadline = time.monotonic() + seconds
        for node in nodes or self.nodes:
            for _ in polls(deadline - time.monotonic(), every=0.05):
                if node.is_ready():
                    break
                if not node.is_running():
                    raise ClusterError(f"{node.name} ended with {node.process.returncode}:\n{node.log_tail()}")
            else:
                raise ClusterError(f"{node.name} is not ready after {seconds} s:\n{node.log_tail()}")

    def command(self, *words, wanted=0):
        """Runs an operator's command and returns its JSON; any other exit code than `wanted` is an error."""
        command = [self.plinth, "--profile", self.profile, "--output", "json", *map(str, words)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        if done.returncode != wanted:
            raise ClusterError(f"plinth {' '.join(map(str, words))}: exit {done.returncode}, wanted {wanted}: {done.stderr}{done.stdout}")
        return answer_of(self.plinth, done.stdout if wanted in (0, 8) else done.stderr)

    def restrain(self, *words):
        """Runs a command that pauses or throttles standing work, and returns once it holds for every gateway."""
        self.command(*words)
        let_pass(ORDERS_AGE_SECONDS, "no gateway tells which orders it knows")

    def leader_of(self, bucket, seconds=30):
        """The metadata node that leads the bucket's shard, once all that answer agree on it."""
        shard = next(row["shard"] for row in self.command("bucket", "list")["items"] if row["name"] == bucket)
        return self.leader_of_group(shard, seconds)

    def leader_of_group(self, shard, seconds=30):
        """The same for a group by its number; 0 is the system group."""
        for _ in polls(seconds):
            names = {row["leader"] for row in self.command("raft", "status")["items"] if row["group"] == shard}
            if len(names) == 1 and names != {"-"}:
                return self.node(names.pop())
        raise ClusterError(f"group {shard} has no leader after {seconds} s: {names}")

    def free_port(self):
        """A port of this cluster's range that no node has; handed out from its end."""
        self.ports_given += 1
        return self.base_port + PORTS_MAX - self.ports_given

    def free_address(self):
        return loopback.address(self.free_port(), self.host)

    def join(self, name, *roles):
        """Makes a new node of the running cluster: token, `plinth join`, start, ready."""
        node = self.admit(name, *roles)
        self.start([node])
        return node

    def admit(self, name, *roles, options=()):
        """Token and `plinth join` of a new node, which is not started."""
        token = self.command("cluster", "token", "create", "--roles", ",".join(roles))
        file = self.folder / f"{name}.token"
        file.write_text(token["token"])
        health = self.free_address()
        joined = self.command(
            "join", "--token-file", file, "--meta", token["meta"], "--roles", ",".join(roles), "--name", name,
            "--data", self.folder / "nodes" / name, "--listen", self.free_address(), "--health", health,
            "--segment-mib", SEGMENT_MIB, *options,
        )
        node = Node(self.plinth, self.folder, {"name": name, "config": joined["config"], "health": f"http://{health}"})
        self.nodes.append(node)
        return node

    def offline(self, *words):
        """Runs a command that needs no cluster; returns its exit code and its JSON."""
        done = subprocess.run([self.plinth, "--output", "json", *map(str, words)], capture_output=True, text=True, timeout=600)
        return done.returncode, answer_of(self.plinth, done.stdout or done.stderr)

    def stop_all(self):
        """Stops all nodes gracefully, metadata nodes last; returns those that ran."""
        running = sorted((node for node in self.nodes if node.is_running()), key=lambda node: "gsmn".index(node.name[0]))
        for node in running:
            node.stop()
        return running

    def disk_folders(self):
        return [file.parent for node in self.nodes for file in sorted(node.folder.glob("*/superblock"))]

    def census_files(self, meta, *options):
        """What `plinth fsck` writes of a stopped cluster: the stripes of a metadata node, and a list for each disk."""
        folder = pathlib.Path(tempfile.mkdtemp(prefix="census-", dir=self.folder))
        lists = {folder / f"{disk.parent.name}-{disk.name}.fragments": disk for disk in self.disk_folders()}
        orders = [(disk, "--fragments", file) for file, disk in lists.items()]
        for path, option, file in [(meta.meta_folder, "--stripes", folder / "stripes"), *orders]:
            _, answer = self.offline("fsck", path, option, file, *options)
            if not file.exists():
                raise ClusterError(f"plinth fsck {path}: {answer}")
        return folder / "stripes", list(lists)

    def offline_census(self, restart=True):
        """Stops the cluster, compares what its disks hold with the rows, and starts the nodes again that ran.

        Returns the report of `plinth census compare`: `whole` is true if every stripe is, `stripes` has the counts, and
        `named` what is wrong.
        """
        running = self.stop_all()
        # The last one to stop had no majority any more: it has applied all that it knows as committed.
        stripes, lists = self.census_files(running[-1])
        code, report = self.offline("census", "compare", "--stripes", stripes, *lists)
        if code not in (0, 8):
            raise ClusterError(f"plinth census compare: {report}")
        if restart:
            for node in running:
                node.start()
            # A storage node without a disk in service never says that it is ready.
            counted = {disk.parent for disk in self.disk_folders()}
            retired = {name.split("/")[0] for name in report["disks_given_up"]}
            self.wait_ready([n for n in running if n.role != "storage" or (n.folder in counted and n.name not in retired)])
        return report

    def kill_all(self):
        """kill -9 of every process, as close to one moment as a loop can be."""
        running = [node for node in self.nodes if node.is_running()]
        for node in running:
            os.kill(node.pid, signal.SIGKILL)
        for node in running:
            node.process.wait()

    def close(self, failed=False):
        if self.splitter:
            self.splitter.stop()
            print(f"Shards were split {self.splitter.splits} times")
        for node in self.nodes:
            if node.is_running():
                node.resume()
                node.process.terminate()
        deadline = time.monotonic() + STOP_SECONDS_MAX
        for node in self.nodes:
            if node.process is None:
                continue
            try:
                node.process.wait(max(0.1, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                node.kill()
        release(self.base_port)
        if failed or self.keep:
            print(f"The cluster's folder and logs are kept: {self.folder}", file=sys.stderr)
        else:
            shutil.rmtree(self.folder, ignore_errors=True)


def answer_of(plinth, text):
    """What a program has printed with `--output json`, parsed and checked."""
    answer = json.loads(text)
    if check := ANSWER_CHECKS.get(plinth):
        check(answer)
    return answer


@functools.cache
def knows_kms(plinth):
    return "--kms-folder" in subprocess.run([plinth, "init", "cluster", "--help"], capture_output=True, text=True).stdout


def url_of(address):
    return address.rstrip("/") if address.startswith("http") else "http://" + address


def level_of(program):
    return json.loads(subprocess.run([program, "--output", "json", "version"], capture_output=True).stdout)["feature_level"]
