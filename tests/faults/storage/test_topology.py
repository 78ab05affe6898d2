"""The racks of a cluster are visible, a forgotten rack is warned of, and a wrong one can be corrected."""

import os
import pathlib
import re
import shlex
import subprocess

import pytest

import loopback
import wire
from cluster import SEGMENT_MIB, Cluster, Node, answer_of
from daemons import needs_address
from manual import topic
from polling import let_pass, until
from ports import free_ports

PAGES = pathlib.Path(__file__).parents[3] / "docs" / "operations"
MACHINES = [loopback.other(number) for number in range(51, 58)]
RACKS = ["rack1", "rack1", "rack2", "rack2", "rack3", "rack3"]
BUCKET = "topology"
OBJECTS = 80
UNNAMED = "L405"
MAP_AGE_SECONDS = 3
SETTINGS = {
    "PLINTH__STORAGE__SEGMENT_BYTES": str(16 << 20),
    "PLINTH__META__RETENTION_SECONDS": "1",
    "PLINTH__GATEWAY__DEFERRED_DELETE_SECONDS": "1",
}

pytestmark = pytest.mark.seconds(120)


def run(plinth, *words):
    return subprocess.run([str(word) for word in (plinth, *words)], capture_output=True, text=True, timeout=60, check=False)


def describe(folder, racks=RACKS, voters=(1, 3, 5), code=None, disks=2, port=9000, gateways=()):
    """Writes a cluster file. The last machine has a gateway, and so have those in `gateways`."""
    text = f'name = "racks"\ndir = "nodes"\nplain_http = true\nport = {port}\n' + (f'code = "{code}"\n' if code else "")
    for number, rack in enumerate(racks, 1):
        address = MACHINES[number - 1]
        roles = ["storage"] + ["meta"] * (number in voters) + ["gateway"] * (number in (*gateways, len(racks)))
        text += f'[[machine]]\naddress = "{address}"\nobservability_address = "{address}"\nroles = {roles}\n'
        text += f"disks = {make_disks(folder, number, disks)}\n" + ("" if rack is None else f'domain = "{rack}"\n')
    (folder / "cluster.toml").write_text(text)
    return folder / "cluster.toml"


def make_disks(folder, machine, count):
    disks = [folder / f"s{machine}" / f"d{disk}" for disk in range(count)]
    for disk in disks:
        disk.mkdir(parents=True, exist_ok=True)
    return [str(disk) for disk in disks]


class Racks(Cluster):
    """Machines in racks, as `plinth init --file` creates them. The options are those of `describe`."""

    def __init__(self, plinth, folder, **options):
        needs_address(MACHINES[0], "it stands for a machine")
        self.plinth, self.folder, self.keep = str(plinth), folder, False
        self.base_port = free_ports(MACHINES[0])
        done = run(plinth, "--output", "json", "init", "--file", describe(folder, port=self.base_port, **options))
        assert done.returncode == 0, done.stderr
        self.facts = answer_of(self.plinth, done.stdout)
        self.profile = self.facts["profile"]
        self.nodes = [Node(self.plinth, folder, node) for node in self.facts["nodes"]]

    def __enter__(self):
        for node in self.nodes:
            node.remove_cache()
            node.settings = dict(SETTINGS)
            node.start()
        return self

    def text(self, *words):
        done = run(self.plinth, "--profile", self.profile, *words)
        assert done.returncode == 0, done
        return done.stdout

    def wait_for_disks(self, count):
        listed = ["--profile", self.profile, "disk", "list", "--output", "name"]
        until(lambda: len(run(self.plinth, *listed).stdout.split()) == count, f"{count} disks are listed")

    def open(self):
        self.wait_for_disks(12)
        self.command("layout", "plan", "--apply")
        self.wait_ready()
        self.s3 = wire.S3(self.facts["s3"], self.facts["access_key"], self.facts["secret_key"])
        self.s3.make_bucket(BUCKET)

    def join_words(self, name, disks=2):
        """A token, and the words that join a node of the seventh machine with it."""
        role, offset = {"s": ("storage", 21), "g": ("gateway", 1)}[name[0]]
        token = self.command("cluster", "token", "create", "--roles", role)
        (self.folder / "token").write_text(token["token"])
        s3, listen, health = (loopback.address(self.base_port + port, MACHINES[6]) for port in (0, offset, offset + 1))
        words = ["join", "--token-file", self.folder / "token", "--meta", token["meta"], "--roles", role, "--name", name]
        words += ["--data", self.folder / "nodes" / name, "--listen", listen, "--health", health]
        more = [word for disk in make_disks(self.folder, 7, disks) for word in ("--disk", disk)]
        return words + (more if role == "storage" else ["--s3", s3])

    def join_with(self, words):
        joined = self.command(*words)
        health = words[words.index("--health") + 1]
        node = Node(self.plinth, self.folder, {"name": joined["node"], "config": joined["config"], "health": health})
        node.settings = dict(SETTINGS)
        self.nodes.append(node)
        node.start()
        return joined

    def domains(self):
        return {node["name"]: node["domain"] for node in self.command("node", "list")["items"]}

    def reasons(self):
        return {reason["code"]: reason for reason in self.command("status")["reasons"]}


class TestTopology:
    client = "racks"

    def test_a_machine_that_joined_without_its_rack_is_corrected_in_three_commands(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, code="3+2") as cluster:
            cluster.open()
            assert " --domain RACK " in cluster.command("cluster", "token", "create", "--roles", "storage")["join"]
            assert UNNAMED not in cluster.reasons()
            remedy = "plinth node set-domain s7 RACK"
            assert cluster.join_with(cluster.join_words("s7"))["warning"].endswith(remedy)
            cluster.join_with(cluster.join_words("g7"))
            cluster.wait_for_disks(14)
            assert remedy in cluster.text("layout", "plan") and remedy in cluster.text("layout", "plan", "--apply")
            assert cluster.reasons()[UNNAMED]["next"] == remedy
            let_pass(MAP_AGE_SECONDS, "no gateway tells which map it knows")
            objects = {f"k{number}": os.urandom(400_000) for number in range(OBJECTS)}
            for key, content in objects.items():
                cluster.s3.put(BUCKET, key, content)

            for wrong in ("RACK", "Rack1", "rack1 ", ""):
                cluster.command("node", "set-domain", "s7", wrong, wanted=2)
            foreseen = cluster.command("node", "set-domain", "g7", "rack1", "--dry-run")
            assert (foreseen["nodes"], foreseen["changed"], cluster.domains()["s7"]) == (["s7", "g7"], False, "s7")
            assert "can lose data" in foreseen["redundancy"] and "survives" in foreseen["redundancy_planned"]

            # Each command is the end of what the one before has printed.
            printed = cluster.text("node", "set-domain", "s7", "rack1")
            for _ in range(2):
                printed = cluster.text(*shlex.split(printed.rsplit(": plinth ", 1)[1]))
            assert "is applied" in printed and "WARNING" not in printed
            until(lambda: cluster.command("job", "show", "rebalance")["state"] == "done", "the data has moved", 400, every=1)
            assert cluster.command("node", "set-domain", "s7", "rack1")["redundancy"] == foreseen["redundancy_planned"]

            cluster.stop_all()
            cluster.start(cluster.nodes)
            assert [cluster.domains()[name] for name in ("s7", "g7")] == ["rack1", "rack1"]
            assert UNNAMED not in cluster.reasons()
            for name in ("m1", "s1", "s2", "s7", "g7"):
                cluster.node(name).kill()
            assert [key for key, content in objects.items() if cluster.s3.get(BUCKET, key) != content] == []

    def test_an_unnamed_machine_keeps_the_code_and_can_be_drained_once_it_is_named(self, plinth, tmp_path):
        with Racks(plinth, tmp_path) as cluster:
            cluster.open()
            words = cluster.join_words("s7")
            for wrong, why in (("Rack1", "case or blanks"), ("RACK", "placeholder")):
                assert why in cluster.command(*words, "--domain", wrong, wanted=2)["message"]
            cluster.join_with(words)
            cluster.wait_for_disks(14)
            assert cluster.command("layout", "plan")["groups"]["code"] == "1+2"

            cluster.command("layout", "plan", "--code", "2+2", "--apply")
            assert "plinth node set-domain s7 RACK" in cluster.command("node", "drain", "s7", "--dry-run", wanted=6)["message"]
            alone = cluster.command("node", "set-domain", "s7", "s7")
            assert (alone["domain"], alone["warnings"]) == ("rack-s7", [])
            assert UNNAMED not in cluster.reasons() and cluster.command("layout", "plan")["warning"] is None
            cluster.command("node", "set-domain", "s7", "rack1")
            assert "can be emptied" in cluster.command("node", "drain", "s7", "--dry-run")["message"]

            moved_voter = cluster.command("node", "set-domain", "s3", "rack1", "--dry-run")
            assert moved_voter["nodes"] == ["m3", "s3"] and "rack1 has 2 of 3 voters" in str(moved_voter["warnings"])

    def test_a_machine_joins_a_rack_whose_name_only_a_cluster_file_allows(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, racks=["Hall A", "Hall A", "Hall B"], voters=[1]) as cluster:
            cluster.wait_for_disks(6)
            assert "'Hall A', 'Hall B'" in cluster.text("cluster", "token", "create", "--roles", "storage")
            joined = cluster.join_with([*cluster.join_words("s7"), "--domain", "Hall B"])
            assert (joined["domain"], joined["warning"]) == ("Hall B", None)

    def test_a_disk_of_another_node_is_not_added(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, racks=["rack1", "rack2"], voters=[1]) as cluster:
            cluster.wait_for_disks(4)
            cluster.node("s2").stop()
            assert "s2/d0, a disk of the node s2" in cluster.command("disk", "add", "s1", tmp_path / "s2" / "d0", wanted=6)["message"]

    def test_new_disks_are_named_in_the_order_of_their_folders(self, plinth, tmp_path):
        with Racks(plinth, tmp_path, racks=["rack1"], voters=[1], disks=5) as cluster:
            cluster.wait_for_disks(5)
            cluster.join_with(cluster.join_words("s7", disks=5))
            cluster.wait_for_disks(10)
            names = [disk["name"] for disk in cluster.command("disk", "list")["items"]]
            assert [cluster.command("disk", "locate", name)["path"] for name in names] == [str(tmp_path / name) for name in names]


class TestPlanning:
    client = "racks"

    def test_init_lists_the_racks_and_names_a_cheaper_code(self, plinth, tmp_path):
        printed = run(plinth, "init", "--file", describe(tmp_path, gateways=[1])).stdout
        assert re.search(f"(?m)^rack2 +m3 +{MACHINES[2]} {MACHINES[3]}$", printed), printed
        assert "plinth layout plan --code 5+4 --apply" in printed and "WARNING" not in printed

    @pytest.mark.parametrize("name", ["Rack1", "rack1 ", ""])
    def test_init_refuses_a_name_that_would_make_another_rack(self, plinth, tmp_path, name):
        done = run(plinth, "init", "--file", describe(tmp_path, racks=[name, *RACKS[1:]]))
        assert done.returncode == 2 and re.search("case or blanks|empty domain", done.stderr), done
        assert not (tmp_path / "nodes").exists()

    def test_init_warns_of_a_forgotten_rack_and_of_a_majority_of_voters(self, plinth, tmp_path):
        printed = run(plinth, "init", "--file", describe(tmp_path, racks=[*RACKS[:5], None], voters=(1, 2, 3))).stdout
        assert "plinth node set-domain s6 RACK" in printed and "rack1 has 2 of 3 voters, so reads and writes stop" in printed

    def test_init_warns_if_one_rack_has_all_gateways(self, plinth, tmp_path):
        printed = run(plinth, "init", "--file", describe(tmp_path, gateways=[5])).stdout
        assert "all gateways are in rack3, so S3 stops without it" in printed

    def test_a_trial_cluster_is_dealt_to_racks(self, plinth, tmp_path):
        shape = ["--storage", 9, "--domains", 3, "--code", "5+4", "--segment-mib", SEGMENT_MIB]
        facts = answer_of(str(plinth), run(plinth, "--output", "json", "init", "cluster", "--dir", tmp_path / "c", *shape).stdout)
        assert facts["domains"][0] == {"name": "rack1", "machines": ["g1", "m1", "s1", "s4", "s7"], "voters": ["m1"]}
        assert (facts["warning"], facts["domain_warnings"]) == (None, [])

    def test_the_manual_has_the_figures_of_plinth_size(self, plinth):
        examples = re.findall(r"(?s)\$ plinth (size .*?)\n(.*?)```", topic("sizing.md"))
        (plain, printed_whole), (with_racks, printed_short) = examples
        assert run(plinth, *plain.split()).stdout == printed_whole
        # The page shows the table of budgets only once.
        assert run(plinth, *with_racks.split()).stdout.split("\nChosen for ")[0] == printed_short
        table = (PAGES / "first-cluster.md").read_text().split("## How many racks?")[1].split("\n## ")[0]
        rows = re.findall(r"(?m)^\| (\d+)[^|]*\| (\d+\+\d+)( \(default\))? \| (\d+) % \| (.*) \| (.*) \|$", table)
        assert len(rows) == table.count("\n|") - 2
        for racks, code, is_default, percent, survives, writes in rows:
            shape = ["size", "--nodes", 4 * int(racks), "--domains", racks, "--disks", 12, "--disk-size", "16TB"]
            printed = run(plinth, *shape).stdout
            assert re.search(f"(?m)^{re.escape(code)} .*iB +{survives} +{writes}$", printed), (racks, code, printed)
            assert (f"code {code}," in printed) == bool(is_default)
            data, parity = map(int, code.split("+"))
            assert abs(int(percent) - 100 * data / (data + parity)) <= 0.5

    def test_the_manuals_file_with_racks_makes_a_cluster_without_warnings(self, plinth, tmp_path):
        (tmp_path / "cluster.toml").write_text(topic("first-cluster.md").split("```toml\n")[2].split("```")[0])
        done = run(plinth, "init", "--file", tmp_path / "cluster.toml")
        assert "rack3" in done.stdout and "WARNING" not in done.stdout, done
