"""Looking into a running cluster: traces, requests, events, placement, doctor, diag; and the ways to name and print things."""

import base64
import functools
import hashlib
import http.client
import json
import os
import pathlib
import random
import re
import shlex
import shutil
import socket
import subprocess
import tarfile
import time

import pytest
import yaml

import loopback
import wire
from cluster import Cluster, answer_of
from collector import AUTHORIZATION, CLIENT, SERVER, Collector
from commands import Shell, eventually, findings
from daemons import needs_address
from polling import let_pass, until

MIB = 1 << 20
NODES = ["g1", "g2", "m1", "s1", "s2", "s3", "s4"]
PARENT = "00f067aa0ba902b7"


@pytest.fixture(scope="module")
def collector():
    with Collector() as collector:
        yield collector


@pytest.fixture(scope="module")
def cluster(plinth, collector, tmp_path_factory):
    """g1 follows clients' traces, g2 has the defaults."""
    cluster = Cluster(plinth, meta=1, storage=4, gateway=2, options=["--segment-mib", 16, "--code", "2+2"])
    (headers := tmp_path_factory.mktemp("otlp") / "headers").touch(0o600)
    headers.write_text(f"Authorization: {AUTHORIZATION}\n")
    for node in cluster.nodes:
        node.settings |= {"PLINTH__TRACING__OTLP_URL": collector.url, "PLINTH__TRACING__HEADERS_FILE": str(headers)}
    cluster.node("g1").settings |= {"PLINTH__TRACING__FOLLOW_CLIENTS": "true", "PLINTH__LOG__KEYS": "full"}
    with cluster:
        yield cluster
        cluster.kill_all()


class WithCluster:
    @pytest.fixture(autouse=True)
    def place(self, plinth, cluster, tmp_path):
        self.cluster, self.shell = cluster, Shell(plinth, tmp_path, PLINTH_PROFILE=cluster.profile)
        self.s3 = self.connect("g1")
        yield
        self.s3.close()

    def connect(self, gateway):
        return wire.S3(self.cluster.node(gateway).endpoint, self.cluster.access_key, self.cluster.secret_key)

    def bucket(self):
        self.s3.make_bucket(name := f"look-{random.randrange(1 << 32):08x}")
        return name

    def noted_change(self):
        """Runs a command that changes something, and returns its words. Another one if the voter has not heard of it in time."""
        for _ in range(10):
            self.cluster.command(*(words := ["account", "create", f"canary-{random.randrange(1 << 32):08x}"]))
            if " ".join(words) in self.cluster.node("m1").log.read_text():
                return " ".join(words)
        pytest.fail("no command is noted")


def traced(flags="01"):
    trace = os.urandom(16).hex()
    return trace, {"traceparent": f"00-{trace}-{PARENT}-{flags}"}


def put_slowly(s3, path):
    """A PUT whose sender rests for more than a second, once the gateway has begun with it. Returns its request id."""

    def rest_first():
        # The gateway answers with 100 Continue when it asks for the body.
        s3.connection.sock.recv(1, socket.MSG_PEEK)
        let_pass(1.1, "the request counts as slow")
        yield b"ab"

    status, headers, _ = s3.once("PUT", path, "", rest_first(), {"content-length": "2"}, {"expect": "100-continue"})
    assert status == 200
    return headers["x-amz-request-id"]


class TestTracing(WithCluster):
    client = "traces"

    @pytest.fixture(autouse=True)
    def spans(self, collector):
        self.collector = collector

    def whole(self, trace, **least):
        """The spans of a trace, once each has its parent and there are so many of some names that have succeeded."""
        spans = []

        def is_whole():
            spans[:] = self.collector.of(trace)
            ids, names = {span.id for span in spans} | {PARENT}, [span.name.replace(" ", "_") for span in spans if not span.failed]
            return all(span.parent in ids for span in spans) and all(names.count(name) >= count for name, count in least.items())

        until(is_whole, f"the collector has the trace, with {least}")
        return spans

    def test_a_clients_trace_is_followed_to_the_commit_and_to_each_fragment(self):
        bucket, content, (put, of_put), (get, of_get) = self.bucket(), random.randbytes(17 * MIB), traced(), traced()
        began = time.time_ns()
        request = self.s3.request("PUT", f"/{bucket}/large", body=content, headers=of_put)[1]["x-amz-request-id"]
        assert self.s3.get(bucket, "large", of_get) == content
        stripes = len(self.cluster.command("placement", "show", f"{bucket}/large")["items"])
        assert stripes >= 3
        # A write may go on without its slowest fragment.
        written = self.whole(put, PutObject=1, commit=1, write_fragment=3 * stripes)
        read = self.whole(get, GetObject=1, query=1, read_fragment=2 * stripes)
        roles = {"commit": "m", "query": "m", "write fragment": "s", "read fragment": "s"}
        for spans, operation in ((written, "PutObject"), (read, "GetObject")):
            by_id = {span.id: span for span in spans}
            [root] = [span for span in spans if span.parent == PARENT]
            assert (root.name, root.node, root.kind) == (operation, "g1", SERVER)
            assert (root.attributes["aws.s3.bucket"], root.attributes["http.response.status_code"]) == (bucket, "200")
            for span in (span for span in spans if span.name in roles):
                call = by_id[span.parent]
                assert (span.node[0], span.kind, call.kind) == (roles[span.name], SERVER, CLIENT), span
                assert span.node[0] == "m" or (call.node, call.parent) == ("g1", root.id), call
            assert all(began - 10**9 < span.start <= span.end < time.time_ns() + 10**9 for span in spans)

        @eventually
        def request_show_draws_it():
            shown = self.cluster.command("request", "show", request.lower())["items"]
            assert [line["trace_id"] for line in shown if line["event"] == "s3_request"] == [put]
            assert {span.id for span in written} <= {line["span_id"] for line in shown if line["event"] == "span"}
            tree = self.shell.text("request", "show", request).partition(f"TRACE {put}\n")[2]
            for row in (r"PutObject +g1 ", r"  call Storage s\d +g1 ", r"    write fragment +s\d ", r"    commit +m1 "):
                assert re.search(f"(?m)^{row}", tree), tree

    def test_nothing_is_traced_unless_the_operator_and_the_client_ask(self):
        bucket, (by_default, asking), (unsampled, not_asking) = self.bucket(), traced(), traced("00")
        malformed = {"traceparent": "00-nonsense"}
        for gateway, headers in (("g2", asking), ("g1", not_asking), ("g1", malformed), ("g1", {})):
            request = self.connect(gateway).request("PUT", f"/{bucket}/key", body=bytes(9000), headers=headers)[1]["x-amz-request-id"]
            lines = eventually(functools.partial(self.cluster.command, "request", "show", request))["items"]
            assert {line["node"] for line in lines} == {gateway} and not any("trace_id" in line for line in lines), lines
        assert self.collector.of(by_default) == self.collector.of(unsampled) == []
        assert '"span"' not in self.cluster.node("g2").log.read_text()

    def test_a_name_that_no_bucket_can_have_is_cut_in_the_log(self):
        request = self.s3.once("GET", "/" + "x" * 5000, "", b"", {})[1]["x-amz-request-id"]
        [line] = eventually(functools.partial(self.cluster.command, "request", "show", request))["items"]
        assert line["bucket"] == "x" * 63

    def test_a_span_that_the_collector_rejects_counts_as_dropped(self):
        bucket, gateway, (self.collector.unwanted, headers) = self.bucket(), self.cluster.node("g1"), traced()

        def dropped():
            return sum(gateway.metric("plinth_trace_spans_total", result="dropped"))

        before = dropped()
        self.s3.request("HEAD", f"/{bucket}", headers=headers)
        until(lambda: dropped() > before and '"error":"too old"' in gateway.log.read_text(), "the span is counted, with its reason")
        assert AUTHORIZATION not in gateway.log.read_text()

    def test_a_dead_collector_costs_spans_and_no_request(self):
        bucket, gateway = self.bucket(), self.cluster.node("g1")
        self.collector.answers.clear()
        try:
            self.s3.put(bucket, "first", bytes(9000), traced()[1])
            until(lambda: "g1" in self.collector.held, "an export of the gateway hangs")
            for index in range(20):
                self.s3.put(bucket, "key", content := bytes([index]) * 9000, traced()[1])
                assert self.s3.get(bucket, "key", traced()[1]) == content
        finally:
            self.collector.answers.set()
        until(lambda: "otlp_failed" in gateway.log.read_text(), "the gateway tells of dropped spans")
        trace, headers = traced()
        self.s3.get(bucket, "key", headers)
        self.whole(trace, GetObject=1)


class TestLooking(WithCluster):
    client = "looking into a cluster"

    def test_top_tells_what_is_busy(self):
        bucket = self.bucket()
        for index in range(6):
            self.s3.put(bucket, str(index), bytes(6000))
        self.s3.get(bucket, "0")

        def rows(by):
            return {row["name"]: row for row in self.cluster.command("top", "--once", "--by", by, "--every", "10m")["items"]}

        @eventually
        def all_are_counted():
            # With the request that has made the bucket. Figures are those of a second.
            row = rows("bucket").get(bucket)
            assert row and round(row["requests"] * 600) >= 8
            figures = [round(row["requests"] * 600), row["errors"], row["received_bytes"], row["sent_bytes"]]
            assert self.s3.retries or figures == pytest.approx([8, 0, 60, 10], rel=0.11)
            assert {"PutObject", "GetObject"} <= set(rows("api")) and "g1" in rows("node")

        with self.shell.started("--output", "json", "top", "--by", "disk", "--every", "1s") as top:

            def shows_writes():
                for _ in range(5):
                    self.s3.put(bucket, "more", bytes(50_000))
                table = answer_of(self.shell.plinth, top.line())
                assert {row["name"] for row in table["items"]} <= {f"s{number}/d0" for number in range(1, 5)}
                return any(row["received_bytes"] and row["requests"] for row in table["items"])

            until(shows_writes, "a table shows the writes of disks")
        assert self.shell.text("top", "--once").startswith("API ")
        self.shell.run("top", "--every", "0s", wanted=2)

    def test_a_slow_request_is_listed_with_its_stages(self):
        bucket = self.bucket()
        request = put_slowly(self.s3, f"/{bucket}/slow")

        @eventually
        def it_is_listed():
            assert request in self.shell.text("slow", "list", "--output", "name").split()
            lines = [line for line in self.cluster.command("slow", "list")["items"] if line["request_id"] == request]
            assert [(line["node"], line["operation"], line["bucket"]) for line in lines] == [("g1", "PutObject", bucket)]
            assert lines[0]["duration_s"] >= 1 and lines[0]["stages"]
            assert re.search(f"g1 +{request} +PutObject +{bucket} +200 ", self.shell.text("slow", "list"))

        assert self.cluster.command("request", "show", "0" * 16, wanted=5)["code"] == "E1004"
        assert self.cluster.command("request", "show", "latest", wanted=2)["code"] == "E2000"

    def test_events_tell_each_change_once_and_follow(self):
        before = self.noted_change()
        self.cluster.command("account", "list")
        self.cluster.command(*before.split(), wanted=6)

        @eventually
        def they_are_listed():
            changes = self.cluster.command("events", "--changes", "--limit", 500)["items"]
            commands = [line["command"].split(": ", 1)[1] for line in changes if line["event"] == "operator_command"]
            assert [command for command in commands if before in command or "list" in command] == [f"plinth {before}"]
            assert {line["node"] for line in changes if line["event"] == "node_started"} == set(NODES)
            assert len(changes) < len(self.cluster.command("events", "--limit", 500)["items"])
            assert len(self.shell.text("events", "--limit", 3).splitlines()) == 3

        with self.shell.started("--output", "jsonl", "events", "--changes", "--follow", "--limit", 500) as events:

            def commands_until(last):
                found = []
                while not found or last not in found[-1]:
                    found.append(answer_of(self.shell.plinth, events.line())["line"].get("command", ""))
                return found

            commands_until(before)
            assert not any(before in command for command in commands_until(self.noted_change()))

    def test_doctor_finds_what_is_wrong_with_a_machine(self):

        @eventually
        def all_nodes_are_checked():
            # What it says of the machine of the tests is not known; that all disks are on one drive is.
            done = self.shell.run("--output", "json", "doctor", wanted=None)
            answer = answer_of(self.shell.plinth, done.stdout)
            assert (done.returncode, answer["ok"]) == ((8, False) if findings(answer) else (0, True))
            assert {"nodes", "versions", "certificates", "dns", "mtu"} <= set(findings(answer, "ok"))

        config, disks = self.cluster.node("s1").config, [str(self.shell.home / name) for name in ("one", "two", "absent")]
        for disk in disks[:2]:
            os.mkdir(disk)
        self.shell.launcher = ["prlimit", "--nofile=512:512"]
        wrong = {"PLINTH__STORAGE__DISKS": json.dumps(disks), "PLINTH__CLUSTER__META": '["3@no-such-host.invalid:1"]'}
        found = findings(self.shell.json("doctor", "--config", config, wanted=8, **wrong))
        assert "512 files" in found["limits"][0]["text"] and "no-such-host.invalid" in found["dns"][0]["text"]
        texts = "\n".join(item["text"] for item in found["file systems"])
        assert "two is on the same drive" in texts and "absent can't be read" in texts, texts
        assert "fix: set LimitNOFILE" in self.shell.text("doctor", "--config", config, wanted=8)

    def bundle(self, *options, without=()):
        def collect():
            (self.shell.home / "diag.tar.gz").unlink(missing_ok=True)
            answer = self.shell.json("diag", "bundle", "--to", "diag.tar.gz", *options, wanted=9 if without else 0)
            assert {item["path"].removeprefix("nodes/").split("/")[0] for item in answer["missing"]} == set(without)
            return answer

        return eventually(collect)

    def unpack(self, answer):
        """The files of a bundle, which must be those of its manifest."""
        file = self.shell.home / answer["file"]
        assert file.stat().st_mode & 0o077 == 0
        with tarfile.open(file) as archive:
            files = {entry.name.removeprefix("plinth-diag/"): archive.extractfile(entry).read() for entry in archive}
        manifest = json.loads(files["manifest.json"])
        assert manifest["items"] == answer["items"]
        found = {path: (len(content), hashlib.sha256(content).hexdigest()) for path, content in files.items() if path != "manifest.json"}
        assert found == {item["path"]: (item["bytes"], item["sha256"]) for item in manifest["items"]}
        return files

    def test_a_redacted_bundle_names_no_tenant(self):
        account, bucket, key, source = "canary-account", "canary-bucket", "canary-key", loopback.other(23)
        needs_address(source, "a client connects from it")
        self.cluster.command("account", "create", account)
        made = self.cluster.command("key", "create", "--account", account, "--description", "canary-words")
        tenant, thief = (wire.S3(self.cluster.endpoint, made["access_key"], secret) for secret in (made["secret_key"], "wrong"))
        tenant.make_bucket(bucket)
        enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
        digest = base64.b64encode(hashlib.md5(enabled).digest()).decode()
        tenant.request("PUT", f"/{bucket}", {"versioning": ""}, enabled, {"content-md5": digest})
        tenant.put(bucket, key, b"canary-data" * 1000)
        # The same object connects again, if it must.
        thief.connection = http.client.HTTPConnection(thief.host, timeout=60, source_address=(source, 0))
        thief.close = thief.connection.close
        request = put_slowly(tenant, f"/{bucket}/{key}-slow")

        def is_locked():
            assert thief.once("GET", f"/{bucket}/{key}", "", b"", {})[0] in (403, 503)
            return "key_locked" in self.cluster.node("g1").log.read_text()

        until(is_locked, "the gateway logs the key and the address")
        self.cluster.command("quota", "set", "--bucket", bucket, "--bytes", "1KiB")
        self.cluster.command("quota", "set", "--account", account, "--objects", 1)
        self.cluster.command("bucket", "snapshot", "create", bucket, "canary-snapshot")
        self.cluster.command("job", "start", "encrypt", "--bucket", bucket)
        until(lambda: request in self.shell.text("slow", "list"), "the slow request is logged")

        def holding(files, *canaries):
            return {(path, canary) for path, content in files.items() for canary in canaries if canary.encode() in content}

        secrets = [made["secret_key"], self.cluster.secret_key, "PRIVATE KEY", "canary-data"]
        # Of IPv6, the network is logged.
        names = [account, bucket, key, made["access_key"], source.removesuffix("::1")]
        whole = self.unpack(self.bundle("--no-redact"))
        assert holding(whole, *secrets) == set()
        assert {canary for _, canary in holding(whole, *names)} == set(names), "there is something to leave out"
        redacted = self.unpack(self.bundle())
        assert holding(redacted, "canary", *secrets, *names) == set()
        assert set(redacted) == set(whole) >= {"status.json", "doctor.json", *(f"nodes/{node}/metrics.txt" for node in NODES)}
        assert request.encode() in redacted["nodes/g1/log.jsonl"]
        assert self.shell.json("diag", "bundle", "--to", "diag.tar.gz", wanted=6)["code"] == "E2005"

    def test_all_tell_of_a_node_that_is_away_and_status_of_what_came_before(self):
        bucket, node = self.bucket(), self.cluster.node("s4")
        self.s3.put(bucket, "canary-key", bytes(2 * MIB))
        self.s3.put(bucket, "canary-key2", bytes(3 * MIB))
        self.s3.put(bucket, "small", b"in its row")

        def placed():
            [stripe] = self.cluster.command("placement", "show", f"{bucket}/canary-key")["items"]
            return stripe

        @eventually
        def all_fragments_are_written():
            stripe = placed()
            assert (stripe["code"], stripe["may_lose_disks"], stripe["may_lose_domains"]) == ("2+2", 2, 2)
            assert 2 * MIB <= stripe["bytes"] < 3 * MIB
            assert sorted(fragment["disk"] for fragment in stripe["fragments"]) == ["s1/d0", "s2/d0", "s3/d0", "s4/d0"]
            [group] = self.cluster.command("placement", "show", stripe["pg"])["items"]
            assert sorted(slot["domain"] for slot in group["fragments"]) == ["s1", "s2", "s3", "s4"]

        for target, code in ((f"{bucket}/small", 5), (f"{bucket}/canary", 5), ("absent/key", 5), (999_999, 5), (bucket, 2)):
            self.cluster.command("placement", "show", target, wanted=code)
        cause = self.noted_change()
        node.stop()
        try:

            @eventually
            def all_tell_of_it():
                assert placed()["may_lose_disks"] == 1
                assert [fragment["disk"] for fragment in placed()["fragments"] if fragment["state"] == "DOWN"] == ["s4/d0"]
                assert "may still lose disks: 1" in self.shell.text("placement", "show", f"{bucket}/canary-key")
                assert re.search(rf"(?s)BEGAN +\d.*{cause}", self.shell.text("status"))
                assert cause in json.dumps(self.cluster.command("status")["before"])
                assert self.cluster.command("explain", self.cluster.command("status")["reasons"][0]["code"])["action"]
                assert findings(self.cluster.command("doctor", wanted=8))["nodes"][0]["nodes"] == ["s4"]
                for words in (["events"], ["slow", "list"], ["top", "--once"]):
                    assert self.cluster.command(*words)["silent"] == ["s4"]
                assert "NOT COMPLETE: no answer from s4" in self.shell.text("events")

            partial = self.bundle(without=["s4"])
            offline = self.shell.json("diag", "offline", "--config", node.config, "--to", "s4.tar.gz")
            files = self.unpack(partial) | self.unpack(offline)
            assert "disk-0/fsck.json" in files
            assert [path for path, content in files.items() if b"canary" in content or bucket.encode() in content] == []
        finally:
            self.cluster.start([node])


class TestCommandLine(WithCluster):
    client = "command line"

    def test_every_output_has_the_same_values(self):
        def printed(output, *words, **options):
            return self.shell.run("--output", output, *words, **options)

        self.bucket()
        whole = self.shell.json("explain")
        assert yaml.safe_load(printed("yaml", "explain").stdout) == whole
        assert [json.loads(line) for line in printed("jsonl", "explain").stdout.splitlines()] == whole["items"]
        assert answer_of(self.shell.plinth, json.dumps(yaml.safe_load(printed("yaml", "status").stdout)))["kind"] == "Status"
        assert sorted(printed("name", "node", "list").stdout.split()) == NODES
        assert self.cluster.access_key in printed("name", "key", "list").stdout.split()
        header, *rows = printed("wide", "node", "list").stdout.splitlines()
        fields = {field.upper() for node in self.cluster.command("node", "list")["items"] for field in node}
        assert (header.split()[0], set(header.split()), len(rows)) == ("NAME", fields, len(NODES))
        for output in ("name", "wide"):
            assert printed(output, "version").stdout == self.shell.text("version")
        for output, read in (("yaml", yaml.safe_load), ("jsonl", json.loads)):
            for words, code in ((["node", "show", "s9"], 5), (["node", "shwo"], 2)):
                done = printed(output, *words, wanted=code)
                assert done.stdout == "" and answer_of(self.shell.plinth, json.dumps(read(done.stderr)))["kind"] == "Error"

    def test_profiles_choose_the_cluster(self):
        shell = Shell(self.shell.plinth, self.shell.home)
        # A profile that can be read, and whose certificate can't.
        broken = shutil.copy(self.cluster.profile, shell.home / "broken.toml")
        assert shell.json("status", wanted=2)["code"] == "E2001"
        assert shell.json("profile", "list")["items"] == []
        shell.json("profile", "add", "prod", self.cluster.profile)
        listed = shell.json("profile", "add", "lab", "broken.toml")["items"]
        assert [(row["name"], row["current"], row["file"]) for row in listed] == [
            ("lab", False, str(broken)), ("prod", True, self.cluster.profile),
        ]
        shell.run("node", "list")
        assert shell.run("--cluster", "lab", "node", "list", wanted=None).returncode != 0
        shell.json("profile", "use", "lab")
        assert shell.run("node", "list", wanted=None).returncode != 0
        shell.run("node", "list", PLINTH_PROFILE=self.cluster.profile)
        shell.run("node", "list", "--cluster", "prod", PLINTH_PROFILE=str(broken))
        shell.json("--cluster", "prod", "--profile", broken, "status", wanted=2)
        shell.json("profile", "add", "prod", broken, wanted=6)
        for words in (["profile", "add", "x", "absent"], ["profile", "use", "x"], ["profile", "remove", "x"], ["--cluster", "x", "top"]):
            assert shell.json(*words, wanted=2)["code"] == "E2001"
        assert [(row["name"], row["current"]) for row in shell.json("profile", "remove", "lab")["items"]] == [("prod", False)]
        assert os.path.exists(broken)

    def test_bash_completes_commands_and_live_names(self):
        (self.shell.home / "plinth").symlink_to(self.shell.plinth)
        environment = self.shell.environment | {"PATH": f"{self.shell.home}:{os.environ['PATH']}"}

        def completed(line, **more):
            words = line.split(" ")
            script = f"""source <(plinth completion bash); function=$(complete -p plinth | grep -oP '(?<=-F )\\S+')
                COMP_WORDS=({shlex.join(words)}) COMP_CWORD={len(words) - 1} COMP_TYPE=9
                $function plinth {shlex.quote(words[-1])}; printf '%s\\n' "${{COMPREPLY[@]}}" """
            done = subprocess.run(["bash", "-c", script], env=environment | more, capture_output=True, text=True, timeout=60)
            return sorted(done.stdout.split())

        bucket = self.bucket()
        self.shell.run("profile", "add", "prod", self.cluster.profile)
        assert completed("plinth upg") == ["upgrade"]
        assert completed("plinth --cluster pr") == ["prod"]
        assert "D201" in completed("plinth explain D2")
        # A key press waits only a moment for the cluster.
        for line, names in {
            "plinth node show s": ["s1", "s2", "s3", "s4"], "plinth --cluster prod disk drain s2": ["s2/d0"],
            f"plinth quota set --bucket {bucket[:-1]}": [bucket], "plinth key list --account ro": ["root"],
        }.items():
            until(lambda line=line, names=names: completed(line) == names, f"{line} is completed", 30)
        assert completed("plinth node show s", PLINTH_PROFILE="absent") == []
        for shell in ("zsh", "fish"):
            assert "PLINTH_COMPLETE" in self.shell.text("completion", shell)

    def test_settings_are_shown_with_their_sources_and_compared(self):
        running = self.cluster.node("g2").config
        config = pathlib.Path(shutil.copy(running, self.shell.home))
        extra = config.with_name("conf.d") / "10-traces.toml"
        extra.parent.mkdir()
        extra.write_text("[tracing]\nratio = 0.5\n")
        rows = self.shell.json("config", "show", "--config", config, "--effective", PLINTH__LOG__LEVEL="debug")["items"]
        rows = {row["key"]: (row["value"], row["source"]) for row in rows}
        assert [rows[key] for key in ("node.name", "tracing.ratio", "log.level", "tracing.follow_clients")] == [
            ("g2", str(config)), (0.5, str(extra)), ("debug", "PLINTH__LOG__LEVEL"), (False, "default"),
        ]
        assert self.shell.json("config", "diff", running, running)["items"] == self.shell.json("config", "diff", "g2", "g2")["items"] == []
        # The node was started with a variable.
        differing = {row["key"]: row for row in self.shell.json("config", "diff", "g2", running, wanted=8)["items"]}
        assert differing["tracing.otlp_url"]["other"] is None and all(key.startswith("tracing.") for key in differing), differing
        self.shell.json("config", "diff", "g9", running, wanted=5)
        extra.write_text("[tracing]\nratoi = 0.5\n")
        message = self.shell.json("config", "show", "--config", config, wanted=2)["message"]
        assert f"{extra}:2" in message and "ratio" in message, message

    def test_seldom_used_commands_do_what_they_say(self):
        def command(*words, **options):
            return self.cluster.command(*words, "--account", "seldom", **options)

        assert "[tracing]" in self.shell.json("config", "default")["toml"]
        self.cluster.command("account", "create", "seldom")
        trust = self.shell.home / "trust.json"
        statement = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}
        trust.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
        things = [
            ("user", "ann", []), ("group", "staff", []), ("role", "loader", ["--trust", trust]),
            ("service-account", "reports", ["--user", "ann"]), ("provider", "https://id.example.com", ["--audience", "plinth"]),
        ]
        for noun, name, options in things:
            command(noun, "create", name, *options)
            for words in (["list"], ["show", name]):
                assert name.removeprefix("https://") in json.dumps(command(noun, *words))
        assert command("user", "disable", "ann") != command("user", "enable", "ann")
        for noun, name, _ in reversed(things):
            command(noun, "delete", name)
            assert command(noun, "list")["items"] == []
        command("policy", "list")
        self.cluster.command("disk", "return", "s9/d0", wanted=5)
        # Each of the four nodes has a fragment of every stripe.
        self.shell.json("node", "drain", "s4", "--dry-run", wanted=6)

    def test_jobs_are_steered_and_nothing_is_condemned_in_a_sound_cluster(self):
        command = self.cluster.command
        assert command("job", "pause", "repair", "--reason", "a test")["state"] == "paused"
        assert command("job", "resume", "repair")["state"] != "paused"
        assert "paused" in command("job", "cancel", "repair", "--reason", "a test", wanted=1)["message"]
        for words in (["gc", "restore"], ["gc", "condemned", "restore"]):
            command(*words, "--all")
        assert command("gc", "condemned", "list")["items"] == []

    def test_a_recovery_is_refused_while_the_node_runs(self):
        code, answer = self.cluster.offline("raft", "recover", "--config", self.cluster.node("m1").config)
        assert (code, answer["code"]) == (6, "E2014"), answer
