"""`plinth upgrade` from this program to a copy of it. From an earlier version: tests/faults/whole/test_upgrade.py."""

import concurrent.futures
import contextlib
import functools
import itertools
import os
import pathlib
import random
import re
import shutil
import signal
import threading

import pytest

import wire
from clients import FULL
from cluster import Cluster, answer_of
from commands import Shell, eventually, findings
from polling import until

QUICK = ["--settle", "0s", "--patience", "100s"]


def install(node, program):
    """As a package does it: by a rename."""
    new = pathlib.Path(node.plinth).with_suffix(".new")
    os.link(program, new)
    new.rename(node.plinth)


def runs(node, program):
    with contextlib.suppress(FileNotFoundError):
        return os.path.samefile(f"/proc/{node.pid}/exe", program)


@contextlib.contextmanager
def writing(cluster, sizes):
    """Writes through the gateways in turn, as behind a load balancer. Every write must succeed at some try, and stay."""
    clients = [wire.S3(node.endpoint, cluster.access_key, cluster.secret_key, attempts=1) for node in cluster.of_role("gateway")]
    written, ends = {}, threading.Event()
    reader = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
    reader.make_bucket("load")
    turns = itertools.cycle(clients)

    def put(key, content):
        with contextlib.suppress(wire.Unknown, wire.Refused):
            return next(turns).request("PUT", f"/load/{key}", body=content)

    def write():
        while not ends.wait(0.05):
            key, content = str(len(written)), random.randbytes(random.choice(sizes()))
            until(functools.partial(put, key, content), f"write {key} is acknowledged", 60)
            written[key] = content

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield written
        finally:
            ends.set()
        writer.result()
    assert [key for key, content in written.items() if reader.get("load", key) != content] == []


# Only root may see which program a node runs.
@pytest.mark.seconds(20)
@pytest.mark.system
class TestRollingUpgrade:
    client = "plinth upgrade"

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def cluster_of_copies(cls, plinth):
        cls.cluster = Cluster(plinth, meta=3, storage=3, gateway=2, options=["--segment-mib", 16, "--code", "1+2"])
        cls.shell = Shell(plinth, cls.cluster.folder, PLINTH_PROFILE=cls.cluster.profile)
        cls.old, cls.new = (shutil.copy(plinth, cls.cluster.folder / name) for name in ("old", "new"))
        for node in cls.cluster.nodes:
            node.plinth = str(cls.cluster.folder / f"plinth-{node.name}")
            install(node, cls.old)
        with cls.cluster:
            yield
            cls.cluster.kill_all()

    def refused(self, words, nodes, why):
        """The command names one problem of programs, with these nodes."""

        @eventually
        def names_it():
            found = findings(self.shell.json("upgrade", *words, wanted=8)).get("programs", [])
            assert [(item["nodes"], why in item["text"]) for item in found] == [([node.name for node in nodes], True)], found

    def script(self, name, text):
        file = self.cluster.folder / name
        file.write_text(f"#!/bin/sh\n{text}\n")
        file.chmod(0o755)
        return file

    def test_the_check_refuses_what_would_not_work(self):
        self.refused(["check"], [], "every node runs the program that is installed")
        staged, [last] = self.cluster.nodes[:-1], self.cluster.nodes[-1:]
        try:
            answer = """echo '{"version": "9.9.9", "feature_level": %d}'"""
            later = self.script("later", answer % 99)
            for node in staged:
                install(node, later)
            self.refused(["check"], [last], "another version elsewhere")
            for name, text, why in (("broken", "exit 3", "exit status: 3"), ("earlier", answer % 9, "is final")):
                install(last, self.script(name, text))
                self.refused(["check"], [last], why)
                self.refused(["start", *QUICK], [last], why)
            install(last, self.script("hung", "exec sleep 600"))
            self.refused(["check"], [last], "does not answer within")
            # The settings are well-formed, and the running node does not miss the file.
            install(last, self.new)
            (key := last.folder / "node.key").rename(aside := last.folder / "aside")
            try:
                self.refused(["check"], [last], "node.key")
            finally:
                aside.rename(key)
            install(last, later)
            self.refused(["check", "9.9.8"], self.cluster.nodes, "9.9.9 (level 99) is installed")
            until(lambda: self.shell.run("upgrade", "check", "9.9.9", wanted=None).returncode == 0, "the check passes")
            until(lambda: self.shell.text("upgrade", "status").count("9.9.9") == len(self.cluster.nodes), "the status shows it")
        finally:
            for node in self.cluster.nodes:
                install(node, self.old)
        assert all(runs(node, self.old) for node in self.cluster.nodes)

    def test_all_nodes_restart_under_load_with_a_pause(self):
        cluster, shell = self.cluster, self.shell
        for node in cluster.nodes:
            install(node, self.new)

        def sizes():
            """Each storage node that misses fragments costs ten seconds of repair. So only the first does, unless PLINTH_FULL=1."""
            is_back = cluster.node("s1").log.read_text().count('"node_started"') > 1
            return [100] if is_back and not FULL else [100, 9000, 70_000]

        with writing(cluster, sizes) as written:

            @eventually
            def the_first_step_is_interrupted():
                with shell.started("upgrade", "start", "--settle", "1h", "--reason", "a test") as first:
                    while first.line() != "restarts m1\n":
                        pass
                    until(lambda: runs(cluster.node("m1"), self.new), "m1 runs the new program")
                    first.send_signal(signal.SIGINT)
                    if first.wait(60) != 130:
                        pytest.fail(f"exit {first.returncode} after Ctrl-C")

            # While a node is away, no other is restarted.
            (away := cluster.node("g2")).stop()
            with shell.started("upgrade", "start", *QUICK) as second:
                assert second.line().startswith("waits")
                until(lambda: shell.json("upgrade", "status")["job"]["driven"], "it has the job")
                assert "another plinth upgrade start" in shell.json("upgrade", "start", *QUICK, wanted=6)["message"]
                # Nor does another run lift a pause that this one has not seen yet.
                second.send_signal(signal.SIGSTOP)
                try:
                    assert "to go on: plinth upgrade start" in shell.text("upgrade", "pause", "--reason", "lunch")
                    assert "restarts" not in shell.text("upgrade", "start", *QUICK, wanted=6)
                finally:
                    second.send_signal(signal.SIGCONT)
                cluster.start([away])
                assert second.wait(100) == 9

            @eventually
            def paused():
                status = shell.json("upgrade", "status")
                assert (status["job"]["state"], status["job"]["reason"], status["job"]["driven"]) == ("paused", "lunch", False)
                left = {node.name for node in cluster.nodes if runs(node, self.old)}
                assert left == {row["name"] for row in status["items"] if row["staged"]} == {"m2", "m3", "s1", "s2", "s3", "g1"}
                return status["job"]["id"]

            count = len(written)
            done = shell.json("upgrade", "start", *QUICK)
            assert (done["job"]["id"], done["job"]["state"]) == (paused, "done")
            assert len(written) > count > 0
        assert all(node.is_running() and runs(node, self.new) for node in cluster.nodes), "the processes are the same"
        assert [node.log.read_text().count('"node_started"') for node in cluster.nodes] == [2] * len(cluster.nodes)
        name = cluster.command("status")["cluster"]
        assert shell.json("upgrade", "finalize", "--confirm", name)["changed"] is False
        shell.json("upgrade", "finalize", "--confirm", "another", wanted=6)

    def test_a_node_of_a_later_level_does_not_start(self):
        node = self.cluster.node("s1")
        file = node.folder / "data/disks.toml"
        level = self.shell.json("version")["feature_level"]
        until(lambda: file.exists() and f"needs_feature_level = {level}\n" in file.read_text(), "the level is written down")
        node.stop()
        text = file.read_text()
        file.write_text(re.sub(r"needs_feature_level = \d+", f"needs_feature_level = {level + 1}", text))
        try:
            done = self.shell.run("--output", "json", "server", "--config", node.config, wanted=2)
            assert answer_of(self.shell.plinth, done.stderr.splitlines()[-1])["code"] == "E2026"
        finally:
            file.write_text(text)
            self.cluster.start([node])
