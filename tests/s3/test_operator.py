"""The operator's side: the demo and its lines to paste, commands with JSON and exit codes, health and metrics."""

import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import time
import urllib.request

import pytest

import loopback
import wire
from clients import PROGRAM_SECONDS_MAX, PROGRAMS, OfOurOwn
from cluster import Cluster, ClusterError, answer_of, url_of
from daemons import debian_files
from polling import polls, until
from ports import turn_at

PROJECT = pathlib.Path(__file__).resolve().parents[2]


@pytest.mark.seconds(20)
class TestDemo(OfOurOwn):
    client = "plinth demo"

    @pytest.fixture(autouse=True)
    def only_demo(self):
        # A folder of its own for the demo's profile: the usual one is shared by all users of the machine.
        self.environment["XDG_RUNTIME_DIR"] = str(self.folder)
        with turn_at("the demo"):
            yield

    def test_it_proves_itself_and_exits_0(self):
        text = self.program(self.plinth, "demo", "--exit-after-selftest")
        assert text.count("✔") == 5, text

    def test_it_removes_its_folder_when_its_reader_has_gone(self):
        reader, writer = os.pipe()
        os.close(reader)
        with open(writer, "wb") as output:
            demo = subprocess.run(
                [self.plinth, "demo", "--exit-after-selftest"], env=self.environment | {"TMPDIR": str(self.folder)},
                stdout=output, stderr=subprocess.PIPE, timeout=PROGRAM_SECONDS_MAX,
            )
        assert demo.returncode == 0, demo.stderr
        assert not list(self.folder.glob("plinth-demo-[0-9]*"))

    def test_a_kept_demo_is_started_again_with_its_data(self):
        folder = self.folder / "kept"
        first = answer_of(self.plinth, self.program(self.plinth, "--output", "json", "demo", "--keep", folder, "--exit-after-selftest"))
        again = subprocess.Popen(
            [self.plinth, "--output", "json", "demo", "--keep", folder], env=self.environment, stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE, text=True,
        )
        self.at_the_end.callback(again.kill)
        second = answer_of(self.plinth, again.stdout.readline())
        assert second["s3"] == first["s3"]
        assert second["access_key"] != first["access_key"], "secrets are shown once"
        for keys in (first, second):
            s3 = wire.S3(keys["s3"], keys["access_key"], keys["secret_key"])
            assert len(s3.get("demo", "selftest/first")) == 8 << 20
        again.send_signal(signal.SIGTERM)
        assert again.wait(30) == 0
        # A cluster of real nodes is not taken for a demo.
        real = self.folder / "real"
        self.program(self.plinth, "init", "cluster", "--dir", real, "--name", "demo", "--base-port", 31000)
        refused = self.program(self.plinth, "demo", "--keep", real, ok=False)
        assert refused.returncode == 6, refused.stderr

    def test_the_pasted_lines_work_as_they_stand(self):
        environment = {**self.environment, "PATH": f"{PROGRAMS}:{os.environ['PATH']}"}
        # Only what a person has who pastes: no credentials from elsewhere.
        environment = {name: value for name, value in environment.items() if not name.startswith("AWS_")}
        demo = subprocess.Popen(
            [self.plinth, "demo"], env=environment, cwd=PROJECT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True,
        )
        self.at_the_end.callback(demo.kill)
        lines = []
        for line in demo.stdout:
            lines.append(line.rstrip("\n"))
            if "Break it:" in line:
                break
        pasted = [line.strip() for line in lines if line.strip().startswith("export ")]
        readme, page = (
            re.search(r"(?s)\$ make duckdb.*?\n(.*?)```", (PROJECT / name).read_text())[1] for name in ("README.md", "docs/demo.md")
        )
        assert readme == page and lines[-1].split("Break it:")[1].strip() in readme
        # `make duckdb` has run, also if another build is tested.
        tables = re.search(r"(?s)\$ lake\(\).*?\n(?=```)", (PROJECT / "README.md").read_text())[0]
        typed = re.sub(r"(?m)^\$ ", "", readme + tables)
        script = "\n".join(["set -e", f"PATH={self.tools}/../debug:$PATH", *pasted, typed, "aws s3 ls s3://demo"])
        done = subprocess.run(
            ["bash", "-c", script], env=environment, cwd=PROJECT, capture_output=True, text=True, timeout=PROGRAM_SECONDS_MAX,
        )
        assert done.returncode == 0, f"{script}\n{done.stdout}\n{done.stderr}"
        assert done.stdout.count("499999500000") == 2 and "numbers.parquet" in done.stdout, done.stdout
        assert "49995000" in done.stdout and re.search(r"sales\.orders +false +10000 ", done.stdout), done.stdout
        demo.send_signal(signal.SIGTERM)
        assert demo.wait(30) == 0, "SIGTERM ends a demo gracefully"


    @pytest.mark.alone
    def test_stopped_nodes_start_again_without_a_majority(self):
        environment = self.environment
        demo = subprocess.Popen(
            [self.plinth, "--output", "json", "demo"], env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True,
        )
        self.at_the_end.callback(demo.kill)
        assert "selftest" in answer_of(self.plinth, demo.stdout.readline())

        def asked(*words):
            began = time.monotonic()
            words = [self.plinth, "--demo", "--output", "json", *words]
            done = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=60)
            return done.returncode, answer_of(self.plinth, done.stdout or done.stderr), time.monotonic() - began

        # A graceful stop is known at once.
        assert asked("node", "stop", "s1")[0] == 0
        status = asked("status")[1]
        assert (status["health"], status["storage_up"]) == ("WARN", 5), status["reasons"]
        assert status["reasons"][0]["next"] == "plinth --demo node start s1"
        for name in ("m1", "m2"):
            assert asked("node", "stop", name)[0] == 0
        code, status, seconds = asked("status")
        assert (code, status["health"], status["authoritative"]) == (0, "CRITICAL", False), status
        assert seconds < 4
        code, refused, seconds = asked("key", "list")
        assert (code, refused["code"]) == (3, "E1014"), refused
        assert seconds < 4
        for name in ("m1", "m2", "s1"):
            code, answer, _ = asked("node", "start", name)
            assert code == 0, answer
        deadline = time.monotonic() + 20
        while asked("status")[1]["health"] != "OK":
            assert time.monotonic() < deadline, asked("status")[1]
        demo.send_signal(signal.SIGTERM)
        assert demo.wait(30) == 0


class TestCommands(OfOurOwn):
    client = "operator's commands"

    def run_plinth(self, *words):
        return self.program(self.plinth, *words, ok=False)

    def test_lists_show_the_cluster_as_it_is(self):
        cluster = self.server.cluster
        nodes = cluster.command("node", "list")["items"]
        assert {node["name"] for node in nodes} == {node.name for node in cluster.nodes}
        assert {node["state"] for node in nodes} == {"UP"}
        disks = cluster.command("disk", "list")["items"]
        assert len(disks) == len(cluster.of_role("storage"))
        for disk in disks:
            shown = cluster.command("disk", "show", disk["name"])
            assert (shown["id"], shown["node"], shown["state"]) == (disk["id"], disk["node"], "UP"), shown
            assert shown["boot"] >= 1 and shown["path"] and shown["reason"] is None, shown
            assert shown["fragments"] is not None and shown["owed_complete"], shown
        assert "no disk is named s9/d9" in str(cluster.command("disk", "show", "s9/d9", wanted=5))
        bucket = self.bucket("listed")
        self.s3().put(bucket, "k", b"12345")
        row = next(row for row in cluster.command("bucket", "list")["items"] if row["name"] == bucket)
        assert row["name"] == bucket
        status = cluster.command("status")
        assert (status["voters_up"], status["storage_up"], status["code"]) == (3, 6, "3+2")

    def test_keys_are_created_shown_once_and_revoked(self):
        cluster = self.server.cluster
        fresh = cluster.command("key", "create", "--account", "root", "--description", "for a test")
        bucket = self.bucket("key")
        s3 = wire.S3(self.server.endpoint, fresh["access_key"], fresh["secret_key"])
        s3.put(bucket, "mine", b"x")
        listed = cluster.command("key", "list")
        assert fresh["access_key"] in [row["access_key"] for row in listed["items"]]
        assert fresh["secret_key"] not in json.dumps(listed), "a secret is shown once"
        cluster.command("key", "revoke", fresh["access_key"])
        for _ in polls(10):
            try:
                s3.get(bucket, "mine")
            except wire.Refused as refused:
                assert (refused.status, refused.code) == (403, "InvalidAccessKeyId")
                break
        else:
            pytest.fail("a revoked key still reads after 10 s")

    def test_exit_codes_are_an_interface(self):
        assert self.run_plinth("version").returncode == 0
        assert answer_of(self.plinth, self.program(self.plinth, "--output", "json", "version"))["apiVersion"] == "plinth/v1"
        assert self.run_plinth("no-such-command").returncode == 2
        assert self.run_plinth("status", "--no-such-flag").returncode == 2
        with pytest.raises(ClusterError, match="exit 5"):
            self.server.cluster.command("key", "revoke", "PLKDOESNOTEXIST00000")
        # Nobody there: 3. The state is another one: 6. A check found a problem: 8.
        nowhere = {**self.environment, "XDG_RUNTIME_DIR": str(self.folder)}
        asked = subprocess.run([self.plinth, "--demo", "status"], env=nowhere, capture_output=True, text=True, timeout=60)
        assert asked.returncode == 3, asked.stderr
        node = self.server.cluster.node("s1")
        assert self.run_plinth("init", "single", "--data", node.folder).returncode == 6
        copy = self.folder / "copied"
        shutil.copytree(node.folder, copy, ignore=shutil.ignore_patterns("d0", "data"))
        (copy / "d0").mkdir()
        assert self.run_plinth("config", "check", "--config", copy / "plinth.toml").returncode == 0
        (copy / "node.key").chmod(0o644)
        assert self.run_plinth("config", "check", "--config", copy / "plinth.toml").returncode == 8
        # Errors are JSON too where JSON is asked for.
        refused = self.run_plinth("--output", "json", "server", "--config", copy / "plinth.toml")
        assert (refused.returncode, answer_of(self.plinth, refused.stderr)["code"]) == (2, "E2004")

    def test_a_token_admits_only_for_its_roles_and_is_not_guessed(self):
        cluster = self.server.cluster
        token = cluster.command("cluster", "token", "create", "--roles", "storage")
        file = self.folder / "token"
        file.write_text(token["token"])

        def join(name, role, data, address=None):
            return self.run_plinth(
                "join", "--token-file", file, "--meta", token["meta"], "--roles", role, "--name", name,
                "--data", self.folder / data, "--listen", address or loopback.address(9), "--health", loopback.address(11),
                *(["--s3", loopback.address(10)] if role == "gateway" else []),
            )

        assert join("odd", "gateway", "odd").returncode == 4, "a token for storage admits no gateway"
        assert not (self.folder / "odd").exists(), "nothing is left of a refused node"
        file.write_text("plj1.AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA." + token["token"].rsplit(".", 1)[1])
        assert join("odd", "storage", "odd").returncode == 4, "a made-up token"
        file.write_text(token["token"].rsplit(".", 1)[0] + "." + "A" * 43)
        assert join("odd", "storage", "odd").returncode == 3, "a token of another cluster's CA reaches nobody"
        assert "odd" not in [node["name"] for node in cluster.command("node", "list")["items"]]

    def test_an_unknown_key_is_refused_with_line_and_nearest(self):
        config = pathlib.Path(self.server.cluster.node("g1").config)
        text = config.read_text()
        assert self.run_plinth("config", "check", "--config", config).returncode == 0
        wrong = self.folder / "wrong.toml"
        wrong.write_text(text.replace("[gateway]", '[gateway]\nregoin = "us-east-1"'))
        line = wrong.read_text().splitlines().index('regoin = "us-east-1"') + 1
        for words in [("config", "check"), ("server",)]:
            done = self.run_plinth(*words, "--config", wrong)
            assert done.returncode == 2, done.stderr
            assert f"wrong.toml:{line}" in done.stderr
            assert "region" in done.stderr

    def test_no_process_leaves_an_image_of_its_memory(self):
        for node in self.server.cluster.nodes:
            lines = pathlib.Path(f"/proc/{node.pid}/limits").read_text().splitlines()
            bounds = [line.split()[4:6] for line in lines if line.startswith("Max core file size")]
            assert bounds == [["0", "0"]], node.name

    def test_health_and_metrics_answer_without_login(self):
        for node in self.server.cluster.nodes:
            for path in ["/health/live", "/health/ready", "/metrics"]:
                with urllib.request.urlopen(url_of(node.health) + path, timeout=5) as answer:
                    assert answer.status == 200, f"{node.name} {path}"
                    content = answer.read().decode()
            assert "plinth_build_info" in content, node.name
            names = [line.split()[2] for line in content.splitlines() if line.startswith("# TYPE")]
            assert all(name.startswith(("plinth_", "process_")) for name in names), names


def metric_lines(text):
    """The names of a page of metrics with their types."""
    return {line.split()[2]: line.split()[3] for line in text.splitlines() if line.startswith("# TYPE")}


class TestMetrics(OfOurOwn):
    client = "metrics"

    # What a cluster that serves must export, by the table in the operators' documentation, and on which nodes.
    EVERYWHERE = """build_info node_ready health_check rpc_duration_seconds rpc_connections_total rpc_bytes_total
        certificate_expiry_timestamp_seconds certificate_life_ratio fragment_reads_total""".split()
    OF_ROLE = {
        "gateway": "s3_received_bytes_total s3_sent_bytes_total s3_in_flight_requests s3_in_flight_bytes".split(),
        "meta": """raft_groups raft_leader_changes_total raft_failed_proposals_total raft_commit_duration_seconds
            meta_database_bytes meta_free_bytes""".split(),
        "storage": """journal_sync_duration_seconds journal_batch_records disk_state disk_size_bytes disk_used_bytes
            disk_operation_duration_seconds disk_errors_total disk_info disk_write_stop_bytes""".split(),
    }
    # There once something has been asked.
    OF_THE_GATEWAY_IN_USE = "s3_requests_total s3_request_duration_seconds s3_first_byte_seconds".split()
    OF_THE_LEADER = """raft_peer_lag_seconds cluster_health node_state pool_usable_bytes pool_used_bytes fill_in_fragments
        gc_pending_bytes gc_condemned_stripes gc_safe_point_timestamp_seconds gc_stopped
        gc_pending_stripes bucket_objects bucket_bytes""".split()

    def page(self, node):
        with urllib.request.urlopen(url_of(node.health) + "/metrics", timeout=5) as answer:
            return answer.read().decode()

    def test_every_node_exports_what_the_documentation_names(self):
        self.s3().put(self.bucket("measured"), "k", b"12345")
        for node in self.server.cluster.nodes:
            names = metric_lines(self.page(node))
            wanted = self.EVERYWHERE + self.OF_ROLE[node.role]
            if node.endpoint == self.server.endpoint:
                wanted = wanted + self.OF_THE_GATEWAY_IN_USE
            missing = {f"plinth_{name}" for name in wanted} - names.keys()
            assert missing == set(), node.name
            for name, kind in names.items():
                assert name.startswith(("plinth_", "process_")), name
                assert name.endswith("_total") == (kind == "counter"), f"{name} is a {kind}"

    def test_the_leader_exports_the_whole_cluster(self):
        wanted = {f"plinth_{name}" for name in self.OF_THE_LEADER}
        # A write of an earlier test may have left a fragment out, which is a warning until it is written.
        healthy = 'plinth_cluster_health{state="ok"} 1'
        for _ in polls(30, every=0.2):
            pages = [self.page(node) for node in self.server.cluster.of_role("meta")]
            leading = [page for page in pages if "plinth_node_state" in metric_lines(page)]
            if leading and wanted <= metric_lines(leading[0]).keys() and healthy in leading[0]:
                break
        else:
            pytest.fail(f"not healthy, or missing: {[sorted(wanted - metric_lines(page).keys()) for page in pages]}")
        # Every code that `status` may show can be alerted on before it has been seen.
        for code in "M101 M102 M103 M104 M105 M106 M107 N201 D201 D202 D203 D204 R301 L401 G501 S203".split():
            assert re.search(f'plinth_health_check{{code="{code}",severity="(warning|critical)"}} [01]', leading[0])
        assert "process_resident_memory_bytes " in leading[0]
        storage = self.page(self.server.cluster.node("s1"))
        assert 'plinth_disk_state{disk="s1/d0",state="up"} 1' in storage
        up = [line for line in leading[0].splitlines() if line.startswith("plinth_node_state") and line.endswith(" 1")]
        assert len(up) == len(self.server.cluster.nodes), up

    @pytest.mark.system
    def test_prometheus_own_linter_finds_nothing(self):
        promtool = debian_files(self.tools, "prometheus", "usr/bin/promtool") / "usr/bin/promtool"
        for node in self.server.cluster.nodes:
            checked = subprocess.run(
                [promtool, "check", "metrics"], input=self.page(node), capture_output=True, text=True, timeout=30,
            )
            assert (checked.returncode, checked.stderr) == (0, ""), f"{node.name}: {checked.stdout}"

    def test_the_text_format_holds(self):
        """A strict reader of the exposition format: types before samples, numbers, cumulative buckets."""
        for node in self.server.cluster.nodes:
            kinds, last = {}, {}
            for line in self.page(node).splitlines():
                if line.startswith("# TYPE"):
                    _, _, name, kind = line.split()
                    assert name not in kinds, f"{node.name}: {name} is declared twice"
                    kinds[name] = kind
                elif not line.startswith("#"):
                    sample = re.fullmatch(r'([a-z_0-9]+)(\{(?:[a-z_]+="(?:[^"\\]|\\.)*",?)*\})? (\S+)', line)
                    assert sample is not None, f"{node.name}: {line}"
                    name, labels, value = sample.group(1), sample.group(2) or "", float(sample.group(3))
                    family = re.sub(r"_(bucket|sum|count)$", "", name) if name not in kinds else name
                    assert family in kinds, f"{node.name}: {line}"
                    if name.endswith("_bucket"):
                        series = name + re.sub(r'le="[^"]*",?', "", labels)
                        assert value >= last.get(series, 0), f"{node.name}: {line}"
                        last[series] = value


def wait_for_disks(cluster, count):
    """A storage node tells the cluster of its disks with its next heartbeat."""

    def disks():
        return cluster.command("disk", "list")["items"]

    until(lambda: sum(disk["state"] == "UP" for disk in disks()) >= count, lambda: f"{count} disks are up: {disks()}", 30)


class TestGrowth(OfOurOwn):
    client = "growth in place"

    def test_nodes_disks_and_voters_are_added_and_used(self):
        with Cluster(self.server.plinth, meta=3, storage=6, gateway=1) as cluster:
            s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
            s3.make_bucket("growth")
            content = bytes(range(256)) * 8192
            for index in range(8):
                s3.put("growth", f"before/{index}", content)
            cluster.join("s7", "storage")
            self.assert_token_is_used_up(cluster)
            cluster.command("disk", "add", "--create", "s1", cluster.folder / "nodes" / "s1" / "extra")
            wait_for_disks(cluster, 8)
            cluster.command("layout", "plan", "--apply")
            shares = cluster.command("layout", "show")["disks"]
            assert len({row["disk"] for row in shares}) == 8, f"eight disks, eight names: {shares}"
            assert all(row["open_groups"] > 0 for row in shares), f"a disk is in no group: {shares}"
            cluster.join("m4", "meta")
            cluster.command("raft", "add", "m4")
            after = self.write_until_used(cluster, s3, content)
            # Four voters bear one loss; the new one must carry its weight when an old one is gone.
            cluster.command("raft", "remove", "m1")
            cluster.node("m1").kill()
            for prefix, count in [("before", 8), ("after", after)]:
                for index in range(count):
                    assert s3.get("growth", f"{prefix}/{index}") == content
            s3.put("growth", "last", b"written with the new voter")

    def assert_token_is_used_up(self, cluster):
        again = self.program(
            self.plinth, "join", "--token-file", cluster.folder / "s7.token", "--roles", "storage", "--name", "s8",
            "--meta", cluster.command("cluster", "token", "create", "--roles", "storage")["meta"],
            "--data", self.folder / "s8", "--listen", loopback.address(9), "--health", loopback.address(11), ok=False,
        )
        assert again.returncode == 4, again.stderr

    def write_until_used(self, cluster, s3, content):
        """Writes until every disk holds something; returns how many objects that took. Gateways learn of a new
        placement within seconds."""
        deadline, count = time.monotonic() + 30, 0
        while True:
            s3.put("growth", f"after/{count}", content)
            count += 1
            used = {node.name: node.metric("plinth_disk_used_bytes") for node in cluster.of_role("storage")}
            assert (len(used["s1"]), len(used["s7"])) == (2, 1), used
            if all(value > 0 for values in used.values() for value in values):
                return count
            assert time.monotonic() < deadline, f"after {count} objects a disk holds nothing: {used}"

    def test_a_disk_that_was_added_is_there_after_a_restart(self):
        with Cluster(self.server.plinth, meta=1, storage=3, gateway=1) as cluster:
            s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
            s3.make_bucket("disks")
            content = bytes(range(256)) * 8192
            node = cluster.node("s1")
            told = cluster.command("disk", "add", "--create", "s1", node.folder / "extra")
            assert "registered" in told["message"]
            # Registered before the command returns: it is planned for at once.
            cluster.command("layout", "plan", "--apply")
            shares = {row["disk"]: row["open_groups"] for row in cluster.command("layout", "show")["disks"]}
            assert (len(shares), min(shares.values()) > 0) == (4, True), shares
            for index in range(20):
                s3.put("disks", f"o/{index}", content)
            node.kill()
            node.start()
            cluster.wait_ready([node])
            assert len(node.metric("plinth_disk_used_bytes")) == 2, "both disks serve again"
            until(lambda: cluster.command("status")["owed_stripes"] == 0, "owed fragments are filled in", 60)
            for other in cluster.of_role("storage")[1:]:
                other.kill()
            # Now everything comes from the node with the added disk, or is rebuilt from it.
            for index in range(20):
                assert s3.get("disks", f"o/{index}") == content
            with pytest.raises(ClusterError, match="exit 6"):
                cluster.command("disk", "add", "--create", "s1", node.folder / "extra")
            with pytest.raises(ClusterError, match="exit 5"):
                cluster.command("disk", "add", "s9", "/nowhere")
            with pytest.raises(ClusterError, match="exit 2"):
                cluster.command("disk", "add", "s1", "relative/path")


class TestGrowthOfOne(OfOurOwn):
    client = "growth of a single node"

    def test_one_node_becomes_a_cluster_that_no_longer_needs_it_to_vote(self):
        with Cluster(self.server.plinth, single=True) as cluster:
            s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
            s3.make_bucket("growth")
            content = bytes(range(256)) * 8192
            s3.put("growth", "one", content)
            first = cluster.node("n1")
            for end in (first.kill, first.stop):
                end()
                cluster.start([first])
                assert s3.get("growth", "one") == content
            assert cluster.command("status")["code"] == "1+0"

            for name in ("s2", "s3"):
                cluster.join(name, "storage")
            wait_for_disks(cluster, 3)
            cluster.command("layout", "plan", "--apply")
            assert cluster.command("status")["code"] == "1+2"
            assert s3.get("growth", "one") == content, "written as 1+0"
            s3.put("growth", "three", content)

            for name in ("m2", "m3"):
                cluster.join(name, "meta")
                cluster.command("raft", "add", name)
            s3.put("growth", "voters", content)
            # The founder leads, or may lead: it gives leadership away first.
            cluster.command("raft", "remove", "n1")
            assert cluster.command("status")["voters"] == 2
            # It still is a gateway and a storage node, and finds the new voters although its configuration does not name them.
            first.kill()
            cluster.start([first])
            for key in ("one", "three", "voters"):
                assert s3.get("growth", key) == content, key
            s3.put("growth", "last", content)
