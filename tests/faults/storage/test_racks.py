"""Machines that share a rack: no layout loses data with one of them unnoticed. And a rebalance says what it waits for."""

import os
import subprocess

import pytest

import loopback
import wire
from backups import Domain
from cluster import Cluster, Node, answer_of
from daemons import needs_address
from polling import until
from ports import free_ports

MACHINES = [loopback.other(number) for number in (41, 42, 43)]
OBJECTS = 20


class Rack(Cluster):
    """Machines of three disks in one rack, as `plinth init --file` founds them."""

    def __init__(self, plinth, folder, machines, code):
        self.plinth, self.folder, self.keep = str(plinth), folder, False
        self.base_port = free_ports(machines[0])
        text = f'name = "rack"\ndir = "nodes"\nplain_http = true\nport = {self.base_port}\ncode = "{code}"\n'
        for number, address in enumerate(machines):
            disks = [folder / f"disk{number}-{disk}" for disk in range(3)]
            for disk in disks:
                disk.mkdir(parents=True)
            roles = ["storage"] if number else ["storage", "meta", "gateway"]
            text += f'[[machine]]\naddress = "{address}"\nobservability_address = "{address}"\ndomain = "rack1"\n'
            text += f"roles = {roles}\ndisks = {[str(disk) for disk in disks]}\n"
        (folder / "cluster.toml").write_text(text)
        done = subprocess.run([self.plinth, "--output", "json", "init", "--file", folder / "cluster.toml"], capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        self.facts = answer_of(self.plinth, done.stdout)
        self.profile, self.nodes = self.facts["profile"], [Node(self.plinth, folder, node) for node in self.facts["nodes"]]
        for node in self.nodes:
            node.settings = {"PLINTH__STORAGE__SEGMENT_BYTES": str(16 << 20), "PLINTH__META__RETENTION_SECONDS": "1"}
            node.settings["PLINTH__GATEWAY__DEFERRED_DELETE_SECONDS"] = "1"

    def __enter__(self):
        for node in self.nodes:
            node.start()
        return self

    def plan(self):
        """Applies the first plan, and writes some objects. Returns the plan's answer."""
        until(lambda: self.node("m1").readiness("read") and self.node("m1").readiness("read")[0] == 200, "the cluster is founded")
        until(lambda: len(self.command("disk", "list")["items"]) == 3 * len(self.of_role("storage")), "all disks are listed")
        answer = self.command("layout", "plan", "--apply")
        self.wait_ready()
        self.s3 = wire.S3(self.facts["s3"], self.facts["access_key"], self.facts["secret_key"])
        self.s3.make_bucket("rack")
        self.objects = {f"k{number}": os.urandom(300_000) for number in range(OBJECTS)}
        for key, content in self.objects.items():
            self.s3.put("rack", key, content)
        return answer

    def reasons(self):
        return {reason["code"]: reason for reason in self.command("status")["reasons"]}

    def assert_readable_without(self, name):
        self.node(name).kill()
        assert all(self.s3.get("rack", key) == content for key, content in self.objects.items())


@pytest.fixture(autouse=True)
def addresses():
    needs_address(MACHINES[0], "it stands for a machine")


class TestRacks:
    client = "machines in one rack"

    def test_three_machines_survive_the_loss_of_one(self, plinth, tmp_path):
        with Rack(plinth, tmp_path, MACHINES, "4+2") as rack:
            answer = rack.plan()
            rack.assert_readable_without("s3")
            assert rack.facts["warning"] is None and answer["warning"] is None and "L402" not in rack.reasons()

    def test_a_code_that_is_too_wide_is_warned_of_until_the_named_plan_has_mended_it(self, plinth, tmp_path):
        with Rack(plinth, tmp_path, MACHINES[:2], "4+2") as rack:
            warnings = [rack.facts["warning"], rack.plan()["warning"], rack.command("durability")["warning"]]
            warnings.append(rack.reasons()["L402"]["text"])
            warnings += [item["text"] for item in rack.command("doctor", wanted=8)["items"] if item["check"] == "layout"]
            assert len(warnings) == 5 and all("the loss of one machine would lose data" in warning for warning in warnings)
            assert rack.command(*rack.reasons()["L402"]["next"].split()[1:], "--apply")["warning"] is None
            until(lambda: "L402" not in rack.reasons(), "the repack ends the warning")
            rack.assert_readable_without("s2")


class TestWaiting:
    client = "jobs that wait"

    def test_a_rebalance_says_that_it_waits_for_a_backup(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=1, storage=3)
        cluster.set_retention(1)
        cluster.start(cluster.nodes)
        s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
        s3.make_bucket("moved")
        for number in range(OBJECTS):
            s3.put("moved", f"k{number}", os.urandom(100_000))
        domain = Domain(cluster, tmp_path)
        domain.create()
        cluster.join("s4", "storage")
        until(lambda: "plinth layout plan" in str(cluster.command("status")["layout_notes"]), "status names the unused disk")
        plan = cluster.command("layout", "plan", "--rebalance")
        assert "backup agent vault" in str(plan["forecast"]["waits_for"])
        cluster.command("layout", "apply", plan["plan"])
        until(lambda: "backup agent vault" in str(cluster.command("job", "show", "rebalance")["waits_for"]), "the job says so")
        assert any(line.startswith("rebalance") and "backup agent vault" in line for line in cluster.command("status")["waiting"])
        until(lambda: domain.create() and cluster.command("job", "show", "rebalance")["state"] == "done", "backups let it end")
