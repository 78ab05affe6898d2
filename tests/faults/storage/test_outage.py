"""A rack that is down is told in one line, comes back with at most one command, and is replaced with at most eight."""

import pathlib
import random
import re
import shlex
import shutil

import pytest

import loopback
import wire
from cluster import Node
from polling import until, watch
from test_topology import BUCKET, SETTINGS, Racks, make_disks

PAGE = pathlib.Path(__file__).parents[3] / "docs" / "operations" / "racks.md"
RACK1 = ["m1", "s1", "s2"]
RACK1_DISKS = ["s1/d0", "s1/d1", "s2/d0", "s2/d1"]
COMMANDS_MAX = 8

pytestmark = pytest.mark.seconds(150)


def fill(cluster):
    cluster.open()
    objects = {f"before/{number}": random.randbytes(1_500_000) for number in range(12)}
    for key, content in objects.items():
        cluster.s3.put(BUCKET, key, content)
    wait_for_health(cluster)
    return objects


def wait_for_health(cluster):
    return watch(lambda: cluster.command("status"), lambda status: status["health"] == "OK", "the cluster is OK", 90, every=0.5)


def disk_states(cluster, names):
    return {disk["state"] for disk in cluster.command("disk", "list")["items"] if disk["name"] in names}


def kill_rack1(cluster):
    for name in RACK1:
        cluster.node(name).kill()

    def states():
        return {node["state"] for node in cluster.command("node", "list")["items"] if node["name"] in RACK1}

    watch(states, lambda found: found == {"DOWN"}, "the nodes of rack1 are down", 90, every=0.5)


def assert_readable(cluster, objects):
    assert [key for key, content in objects.items() if cluster.s3.get(BUCKET, key) != content] == []


def join_machine(cluster, token, roles, number):
    """What the operator does on a new machine of rack1."""
    name = f"n{number}"
    (cluster.folder / "token").write_text(token["token"])
    listen, health = (loopback.address(cluster.base_port + port, loopback.other(50 + number)) for port in (21, 22))
    words = ["join", "--token-file", cluster.folder / "token", "--meta", token["meta"], "--roles", roles, "--name", name]
    words += ["--domain", "rack1", "--data", cluster.folder / "nodes" / name, "--listen", listen, "--health", health]
    joined = cluster.command(*words, *(word for disk in make_disks(cluster.folder, number, 2) for word in ("--disk", disk)))
    node = Node(cluster.plinth, cluster.folder, {"name": name, "config": joined["config"], "health": health})
    node.settings = dict(SETTINGS)
    cluster.nodes.append(node)
    cluster.start([node])
    until(lambda: disk_states(cluster, [f"{name}/d1"]) == {"UP"}, f"the disks of {name} serve")


def commands_of_the_manual():
    section = PAGE.read_text().split("### Replace the rack")[1].split("\n## ")[0]
    return [shlex.split(line, comments=True) for line in re.findall(r"(?m)^\$ plinth (.*)", section)]


class TestOutage:
    client = "racks"

    def test_a_rack_that_is_down_is_one_line_and_returns_without_a_command(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, code="4+2") as cluster:
            objects = fill(cluster)
            assert "DOMAINS    writes go on without any one failure domain" in cluster.text("status")
            assert cluster.command("node", "stop-check", *RACK1)["safe_to_stop"]
            usable_bytes = cluster.command("status")["usable_bytes"]
            kill_rack1(cluster)
            objects["during"] = random.randbytes(6_000_000)
            cluster.s3.put(BUCKET, "during", objects["during"])

            text = cluster.text("status")
            print(text)
            assert "N204  rack1 is down, with 3 nodes and 4 disks" in text.splitlines()[1] and "node s1" not in text
            assert "reads yes, writes yes" in text and "2.0 bytes per byte instead of 1.5, on 8 of the 12 disks" in text
            assert re.search(r"WIDENING +1 .* wait for .*rack1 is down", text)
            status = cluster.command("status")
            assert {reason["code"] for reason in status["reasons"] if reason["down_domain"] == "rack1"} >= {"N204", "M108", "N201"}
            assert 0 < status["usable_bytes"] < usable_bytes
            assert (status["narrow_objects"], status["narrow_bytes"]) == (1, len(objects["during"]))

            cluster.start([cluster.node(name) for name in RACK1])
            wait_for_health(cluster)
            until(lambda: "WIDENING" not in cluster.text("status"), "the object is widened", every=1)
            assert_readable(cluster, objects)

    def test_repair_says_what_it_waits_for_and_one_command_takes_a_rack_back(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, code="1+2") as cluster:
            objects = fill(cluster)
            assert "is down" in cluster.command("disk", "replace", "--domain", "rack1", wanted=6)["message"]
            assert "rack9" in cluster.command("disk", "replace", "--domain", "rack9", wanted=5)["message"]
            kill_rack1(cluster)
            assert sorted(cluster.command("disk", "replace", "--domain", "rack1")["disks"]) == RACK1_DISKS

            print(cluster.text("status"), cluster.text("job", "show", "repair"))
            status = cluster.command("status")
            stripes = status["stripes"]["lacking"]["1"]
            (waiting,) = [line for line in status["waiting"] if line.startswith("repair")]
            assert "a machine in the failure domain rack1" in waiting and f"({stripes} stripes lack fragments)" in waiting
            assert cluster.command(*waiting.split(": plinth ")[1].split())["token"]
            assert f"{stripes} stripes left" in cluster.text("job", "show", "repair")
            assert [reason for reason in status["reasons"] if "start" in reason["next"]] == []
            assert "job show repair" in cluster.command("node", "remove", "s1", "s2", wanted=6)["message"]

            cluster.start([cluster.node("m1")])
            for name in ("s1", "s2"):
                cluster.node(name).start()
            remedy = "plinth disk return --domain rack1"
            until(lambda: f"next: {remedy}" in cluster.text("status"), lambda: cluster.text("status"), 30, every=0.5)
            assert sorted(cluster.command("disk", "return", "s1")["disks"]) == RACK1_DISKS[:2]
            assert sorted(cluster.command(*remedy.split()[1:])["disks"]) == RACK1_DISKS[2:]
            wait_for_health(cluster)
            assert cluster.command(*remedy.split()[1:])["disks"] == []
            assert_readable(cluster, objects)

    def test_the_manual_replaces_a_lost_rack_in_eight_commands(self, plinth, tmp_path):
        commands = commands_of_the_manual()
        assert len(commands) <= COMMANDS_MAX
        with Racks(plinth, tmp_path, code="5+4") as cluster:
            objects = fill(cluster)
            kill_rack1(cluster)
            objects["during"] = random.randbytes(6_000_000)
            cluster.s3.put(BUCKET, "during", objects["during"])
            assert "s9" in cluster.command("node", "remove", "m1", "s9", wanted=5)["message"]
            machines = iter([7, 8])
            for words in commands:
                if words[:3] == ["cluster", "token", "create"]:
                    join_machine(cluster, cluster.command(*words), words[-1], next(machines))
                else:
                    print("$ plinth", *words, "\n" + cluster.text(*words))
            status = wait_for_health(cluster)
            assert (status["voters_up"], status["disks_up"], status["needed_domain"], status["layout_notes"]) == (3, 12, None, [])
            until(lambda: cluster.command("status")["narrow_objects"] == 0, "the object is widened", every=1)
            for name in ("m3", "s3", "s4"):
                cluster.node(name).stop()
            assert_readable(cluster, objects)

    def test_reads_work_partly_while_stripes_are_unreadable(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, code="4+2") as cluster:
            fill(cluster)
            for name in ("s1", "s2", "s3", "s4"):
                cluster.node(name).stop()
            status = watch(lambda: cluster.command("status"), lambda status: status["lost_stripes"], "stripes are lost", 30)
            text = cluster.text("status")
            assert "reads PARTLY, writes NO" in text and "writes go on" not in text
            assert (status["reads"], status["reads_partly"]) == (True, True)

    def test_a_rack_with_most_voters_is_needed_for_reads_and_the_advice_moves_a_voter(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, voters=(1, 2, 3), gateways=[1]) as cluster:
            cluster.open()
            assert "reads and writes stop without the failure domain rack1" in cluster.text("status")
            _, doctor = cluster.offline("--profile", cluster.profile, "doctor")
            (finding,) = [item for item in doctor["items"] if item["check"] == "domains"]
            assert finding["fix"].endswith("plinth raft add NODE && plinth raft remove m2")

    def test_a_rack_with_all_gateways_is_named_by_status_and_doctor(self, plinth, tmp_path):
        with Racks(plinth, tmp_path) as cluster:
            cluster.open()
            assert cluster.command("status")["gateway_domain"] == "rack3"
            _, doctor = cluster.offline("--profile", cluster.profile, "doctor")
            (finding,) = [item for item in doctor["items"] if item["check"] == "domains"]
            assert "rack3" in str(finding) and finding["fix"].endswith("plinth cluster token create --roles gateway")

    def test_the_advice_puts_a_replacement_drive_into_the_pool_of_the_lost_one(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, code="1+2") as cluster:
            cluster.wait_for_disks(12)
            cluster.command("pool", "create", "cold", "--code", "1+2")
            cluster.command("pool", "add", "cold", "s1/d1", "s3/d1", "s5/d1")
            cluster.command("layout", "plan", "--pool", "cold", "--apply")
            cluster.command("pool", "map", "STANDARD", "cold")
            objects = fill(cluster)
            cluster.node("s1").stop()
            shutil.rmtree(tmp_path / "s1" / "d1")
            cluster.node("s1").start()
            until(lambda: disk_states(cluster, RACK1_DISKS[:2]) == {"UP", "DOWN"}, "s1 runs without its second disk")
            cluster.command("disk", "replace", "s1/d1")

            def advice():
                (waiting,) = [line for line in cluster.command("status")["waiting"] if "to take the place of s1/d1" in line]
                return waiting

            assert "plinth disk add s1 PATH && plinth pool add cold NEW-DISK" in advice()
            added = cluster.command("disk", "add", "--create", "s1", tmp_path / "s1" / "new")["message"]
            assert added.startswith("The new disk is s1/d2.") and added.endswith("plinth pool add cold s1/d2")
            commands = advice().split(": plinth ")[1].split(" && plinth ")
            assert commands[0] == "pool add cold s1/d2"
            for command in commands:
                cluster.command(*command.split())
            until(lambda: list(cluster.reasons()) == ["D208"], lambda: cluster.text("status"), 90, every=1)
            for name in ("s3", "s5"):
                cluster.node(name).stop()
            assert_readable(cluster, objects)

    def test_a_rack_that_returns_after_its_replacement_saves_the_objects_of_a_second_loss(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, code="4+2") as cluster:
            objects = fill(cluster)
            kill_rack1(cluster)
            cluster.start([cluster.node("m1")])
            for number in (7, 8):
                join_machine(cluster, cluster.command("cluster", "token", "create", "--roles", "storage"), "storage", number)
            cluster.command("job", "pause", "repair", "--reason", "it stands for a rebuild of hours")
            cluster.command("disk", "replace", "--domain", "rack1")
            for name in ("s3", "s4"):
                cluster.node(name).stop()
            until(lambda: "R303" in cluster.reasons(), "stripes are lost", 60, every=1)
            assert "may hold their last fragments" in cluster.command("node", "remove", "s2", wanted=6)["message"]

            for name in ("s1", "s2"):
                cluster.node(name).start()
            cluster.command("disk", "return", "--domain", "rack1")
            until(lambda: disk_states(cluster, RACK1_DISKS) == {"UP"}, "the old disks serve")
            assert cluster.reasons()["R303"]["text"].endswith("plinth census run")
            census = cluster.command("census", "run", "--wait", wanted=8)
            assert census["stripes"]["lost"] == 0 and "R303" not in cluster.reasons()
            for name in ("s1", "s2"):
                cluster.node(name).stop()
            assert_readable(cluster, objects)

    def test_racks_that_an_outage_has_filled_are_freed_by_widening(self, plinth, tmp_path, monkeypatch):
        monkeypatch.setitem(SETTINGS, "PLINTH__STORAGE__CAPACITY_BYTES", str(200 << 20))
        with Racks(plinth, tmp_path, code="5+4") as cluster:
            cluster.open()
            for name in ("s1", "s2"):
                cluster.node(name).stop()
            content, keys = random.randbytes(4 << 20), []
            with pytest.raises(wire.Refused, match="507"):
                while len(keys) < 200:
                    cluster.s3.put(BUCKET, key := f"during/{len(keys)}", content)
                    keys.append(key)
            for name in ("s1", "s2"):
                cluster.node(name).start()
            until(lambda: cluster.command("status")["narrow_objects"] == 0, lambda: cluster.text("status"), 240, every=2)
            until(lambda: cluster.command("status")["writes"], lambda: cluster.text("status"), every=1)
            cluster.s3.put(BUCKET, "after", content)
            assert_readable(cluster, dict.fromkeys([*keys, "after"], content))
