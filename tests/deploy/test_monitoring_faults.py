"""Each alert provoked by its fault: silent in a real Prometheus before, firing during it, and resolved by the runbook's remedy.

Prometheus gets a copy of the rules in which waiting times and ranges are seconds. Thresholds stay, but for two ages.
"""

import contextlib
import copy
import http.server
import json
import os
import re
import resource
import threading

import pytest

import monitoring
import wire
from backups import Domain
from cluster import Cluster
from commands import eventually
from polling import let_pass, until, watch
from test_rot import BLOCK, FRAGMENT, flip_in_record

BUCKET = "rot"
MIB = 1 << 20
# The leader counts the cluster every 10 s, and the machine may be busy.
SECONDS_MAX = 180
NOT_PROVOKED = {"IntegrityErrors seal": "needs a fragment that is forged along with its checksums"}
PROVOKED = set()

slow = pytest.mark.skipif(os.environ.get("PLINTH_FULL") != "1", reason="takes minutes: make monitoring PLINTH_FULL=1")


def provokes(*names):
    """Marks a test, which fails unless it sees each of these rules fire and resolve."""
    PROVOKED.update(names)

    def mark(test):
        test.provokes = set(names)
        return slow(test)

    return mark


def shortened(name, rule):
    rule = copy.deepcopy(rule)
    rule |= {key: "2s" for key in ("for", "keep_firing_for") if key in rule}
    ranges = {"5m": "10s", "15m": "25s", "1h": "90s" if name == "MetadataSlow elections" else "30s", "6h": "15s"}
    rule["expr"] = re.sub(r"(?<=\[)\w+(?=\])|(?<=offset )\w+", lambda found: ranges[found[0]], rule["expr"])
    if name in ("IntegrityErrors scrub_late", "SafetyNetStale census"):
        rule["expr"] = rule["expr"].replace("* 86400", "* 2")
    return rule


@contextlib.contextmanager
def repeating(*actions):
    """Does each action again and again, in a thread of its own."""
    done = threading.Event()

    def repeat(action):
        while not done.wait(0.05):
            with contextlib.suppress(wire.Refused, wire.Unknown):
                action()

    threads = [threading.Thread(target=repeat, args=[action]) for action in actions]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        done.set()
        for thread in threads:
            thread.join()


class Receiver(http.server.BaseHTTPRequestHandler):
    """Notes what Alertmanager sends."""

    def do_POST(self):
        for alert in json.loads(self.rfile.read(int(self.headers["content-length"])))["alerts"]:
            self.server.received.add((self.path, alert["labels"]["alertname"], alert["status"]))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


class TestProvoked(monitoring.WithPrograms):
    client = "alerts provoked"

    @pytest.fixture(autouse=True)
    def watched(self, request, plinth):
        self.plinth, self.seen, self.ended = plinth, set(), set()
        self.wanted = getattr(request.function, "provokes", set())
        failed_before = request.session.testsfailed
        with contextlib.ExitStack() as self.stack:
            yield
            has_failed = request.session.testsfailed > failed_before
            if has_failed and hasattr(self, "cluster"):
                self.cluster.keep = True
        assert has_failed or self.wanted == self.seen == self.ended

    def found(self, meta=1, storage=3, **shape):
        self.cluster = Cluster(self.plinth, meta=meta, storage=storage, **shape)
        self.stack.callback(self.cluster.close)
        return self.cluster

    def start(self, alertmanager=None):
        """Starts cluster and Prometheus, and writes some objects. None of the test's alerts fires then."""
        self.cluster.start(self.cluster.nodes)
        self.s3 = self.connect(wire.ATTEMPTS_MAX)
        self.s3.make_bucket(BUCKET)
        self.write("before")
        rules = [shortened(name, rule) for name, rule in monitoring.rules().items()]
        self.prometheus = self.stack.enter_context(
            self.programs.prometheus(monitoring.targets_of(self.cluster), rules, alertmanager)
        )
        until(lambda: self.prometheus.query("plinth_stripes"), "the leader has counted the cluster", SECONDS_MAX)
        self.silent(*self.wanted)

    def connect(self, attempts=1):
        return wire.S3(self.cluster.endpoint, self.cluster.access_key, self.cluster.secret_key, attempts=attempts)

    def write(self, prefix):
        for index in range(20):
            self.s3.put(BUCKET, f"{prefix}{index}", os.urandom(20_000))

    def wait(self, holds, what):
        return watch(self.prometheus.firing, holds, what, SECONDS_MAX, every=0.5)

    def silent(self, *names):
        """Waits until these are neither firing nor about to."""
        def is_quiet():
            alerts = self.prometheus.ask("alerts")["alerts"]
            return not {monitoring.name_of(alert["labels"]["alertname"], alert["labels"]) for alert in alerts} & set(names)

        self.wait(lambda _: is_quiet(), f"{names} are not silent")

    def fires(self, *names, look=(0, 8), **labels):
        """Waits for alerts, and then runs the commands with which their runbooks begin."""
        def has(firing, name):
            return name in firing and labels.items() <= firing[name]["labels"].items()

        firing = self.wait(lambda firing: all(has(firing, name) for name in names), f"{names} {labels} do not fire")
        assert self.prometheus.errors() == []
        for name in names:
            summary = firing[name]["annotations"]["summary"]
            print(f"    {name}: {summary}", flush=True)
            assert not re.search(r"<|^ |  | $", summary), "every label in the summary exists"
            monitoring.look(self.cluster, firing[name]["labels"]["alertname"], look)
        self.seen.update(names)

    def resolves(self, *names):
        self.silent(*names)
        # Not just for want of the leader's metrics.
        until(lambda: self.prometheus.query("plinth_stripes"), "the leader is scraped", SECONDS_MAX)
        self.silent(*names)
        self.ended.update(names)

    def nodes(self, *names):
        return [self.cluster.node(name) for name in names]

    def restart(self, name, **settings):
        node = self.cluster.node(name)
        node.stop()
        node.settings = settings
        self.cluster.start([node])

    def test_every_rule_has_a_fault_or_a_reason(self):
        assert sorted([*PROVOKED, *NOT_PROVOKED]) == sorted(monitoring.rules())

    @provokes("NodeDown", "ScrapeAbsent node", "RedundancyCritical", "RepairStalled mass_failure", "DataUnrecoverable", "S3ErrorsHigh")
    def test_storage_nodes_die_one_by_one(self):
        self.found()
        self.start()
        self.cluster.node("s1").kill()
        self.fires("NodeDown", "ScrapeAbsent node", instance="s1")
        self.silent("RedundancyCritical", "DiskFailed missing")
        self.cluster.node("s2").kill()
        self.fires("RedundancyCritical", "RepairStalled mass_failure")
        self.silent("DataUnrecoverable")
        self.cluster.node("s3").kill()
        client = self.connect()
        with repeating(lambda: client.put(BUCKET, "refused", bytes(20_000))):
            self.fires("DataUnrecoverable", "S3ErrorsHigh")
            self.cluster.start(self.nodes("s1", "s2", "s3"))
            self.resolves(*self.wanted)

    @provokes("DomainDown")
    def test_a_rack_goes_down(self):
        self.found(storage=4)
        self.start()
        for name in "s3", "s4":
            self.cluster.command("node", "set-domain", name, "rack2")
        for node in self.nodes("s3", "s4"):
            node.kill()
        self.fires("DomainDown", domain="rack2")
        self.cluster.start(self.nodes("s3", "s4"))
        self.resolves("DomainDown")

    @provokes("MetadataQuorumAtRisk", "MetadataQuorumLost")
    @pytest.mark.parametrize("survivor", ["leader", "follower"])
    def test_voters_die_and_somebody_is_paged(self, survivor):
        receiver = self.stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver))
        receiver.received = set()
        threading.Thread(target=receiver.serve_forever, daemon=True).start()
        self.stack.callback(receiver.shutdown)
        config = json.dumps(monitoring.read("alertmanager.yml")).replace(":5001/", f":{receiver.server_port}/")
        self.found(meta=3, storage=1)
        self.start(self.stack.enter_context(self.programs.alertmanager(json.loads(config))))
        leader = self.cluster.leader_of_group(0)
        first, second = (node for node in self.cluster.of_role("meta") if node is not leader)
        first.kill()
        self.fires("MetadataQuorumAtRisk")
        self.silent("MetadataQuorumLost")
        second = second if survivor == "leader" else leader
        second.kill()
        self.fires("MetadataQuorumLost", look=(0, 3, 8))
        until(lambda: ("/page", "PlinthMetadataQuorumLost", "firing") in receiver.received, "the page arrives", SECONDS_MAX)
        self.cluster.start([first, second])
        self.resolves(*self.wanted)

    @provokes("RepairStalled queue", "HealthCheck warning", "SafetyNetStale gc", "HealthCheck critical")
    def test_jobs_are_paused_and_the_gateway_stops(self):
        cluster = self.found()
        self.start()
        cluster.command("job", "pause", "repair", "--reason", "a test")
        cluster.command("gc", "pause", "--reason", "a test")
        self.fires("HealthCheck warning", code="J601")
        self.fires("SafetyNetStale gc")
        cluster.node("s1").stop()
        self.write("owing")
        cluster.start(self.nodes("s1"))
        self.fires("RepairStalled queue")
        cluster.node("g1").stop()
        self.fires("HealthCheck critical", code="G501")
        cluster.start(self.nodes("g1"))
        cluster.command("job", "resume", "repair")
        cluster.command("gc", "resume")
        self.resolves(*self.wanted)

    @provokes("S3LatencyHigh", "MetadataSlow commits", "MetadataSlow elections")
    def test_voters_stall_and_leaders_restart(self):
        cluster = self.found(meta=3, storage=1)
        self.start()
        reader, writer = self.connect(), self.connect()

        def stall():
            # Not the leader: a write that waits in its socket has not begun to commit.
            leader = cluster.leader_of_group(1)
            voters = [node for node in cluster.of_role("meta") if node is not leader]
            for node in voters:
                node.pause()
            let_pass(0.8, "commits stall")
            for node in voters:
                node.resume()

        with repeating(lambda: reader.get(BUCKET, "before0"), lambda: writer.put(BUCKET, "small", b"x")):
            with repeating(stall):
                self.fires("S3LatencyHigh", "MetadataSlow commits")
        for _ in range(5):
            self.restart(cluster.leader_of_group(0).name)
        self.fires("MetadataSlow elections")
        self.resolves(*self.wanted)

    @provokes("DiskFailed missing", "DiskFailed fenced")
    def test_a_disk_is_not_mounted_and_one_fails_a_write(self):
        cluster = self.found(storage=4, options=["--segment-mib", 16, "--code", "1+2"])
        s1, s2 = self.nodes("s1", "s2")
        s2.launcher = ["env", "--ignore-signal=XFSZ"]
        self.start()
        s1.stop()
        (s1.folder / "d0").rename(s1.folder / "away")
        (s1.folder / "d0").mkdir()
        s1.start()
        self.fires("DiskFailed missing")
        s1.stop()
        (s1.folder / "away").replace(s1.folder / "d0")
        cluster.start([s1])
        self.resolves("DiskFailed missing")
        # The kernel fails every write beyond this offset of a file.
        resource.prlimit(s2.pid, resource.RLIMIT_FSIZE, (65536, 65536))
        self.write("failing")
        self.fires("DiskFailed fenced", instance="s2", disk="s2/d0")
        self.fires("DiskFailed missing")
        until(lambda: cluster.command("status")["owed_stripes"] == 0, "the disk is rebuilt", SECONDS_MAX)
        eventually(lambda: cluster.command("disk", "retire", "s2/d0", "--confirm", "s2/d0"))
        s2.stop()
        s2.start()
        until(lambda: s2.metric("plinth_build_info"), "s2 runs")
        self.resolves(*self.wanted)

    @provokes("CapacityLow forecast", "CapacityLow reserve", "CapacityLow filling", "CapacityLow full")
    def test_disks_fill(self):
        cluster = self.found(options=["--segment-mib", 16, "--capacity-mib", 256])
        self.start()
        node, keys = cluster.node("s1"), iter(range(10_000))

        def fill(ratio):
            while node.metric("plinth_disk_used_bytes")[0] < ratio * node.metric("plinth_disk_write_stop_bytes")[0]:
                self.s3.put(BUCKET, f"fill{next(keys)}", os.urandom(MIB))

        with repeating(lambda: self.s3.put(BUCKET, f"grow{next(keys)}", os.urandom(20_000))):
            self.fires("CapacityLow forecast")
        for ratio, name in [(0.70, "reserve"), (0.82, "filling"), (0.91, "full")]:
            self.silent(f"CapacityLow {name}")
            fill(ratio)
            self.fires(f"CapacityLow {name}")
        for one in cluster.of_role("storage"):
            cluster.command("disk", "add", "--create", one.name, one.folder / "d1")
        self.resolves(*self.wanted)

    @provokes("IntegrityErrors damage", "IntegrityErrors checksum")
    def test_a_bit_flips(self):
        cluster = self.found(storage=3, options=["--segment-mib", 16, "--code", "1+2"])
        self.start()
        # With the third copy out of reach, a read must meet the damage.
        for folder in cluster.disk_folders()[:2]:
            flip_in_record(folder, FRAGMENT, BLOCK + 9)
        cluster.node("s3").pause()
        for index in range(20):
            with contextlib.suppress(wire.Refused, wire.Unknown):
                self.connect().get(BUCKET, f"before{index}")
        cluster.node("s3").resume()
        self.fires(*self.wanted)
        self.resolves(*self.wanted)

    @provokes("IntegrityErrors scrub_late", "SafetyNetStale census")
    def test_scrub_and_census_are_late(self):
        """Here a day has two seconds."""
        cluster = self.found(storage=1)
        for node in cluster.nodes:
            node.settings = {"PLINTH__SCRUB__EVERY_SECONDS": "5"}
        with repeating(lambda: cluster.offline("--profile", cluster.profile, "census", "run", "--wait")):
            self.start()
        self.restart("s1")
        self.fires("SafetyNetStale census")
        self.fires("IntegrityErrors scrub_late", instance="s1")
        self.restart("s1", PLINTH__SCRUB__EVERY_SECONDS="5")
        cluster.command("census", "run", "--wait")
        self.resolves(*self.wanted)

    @provokes("SafetyNetStale backup", "SafetyNetStale drill", "SafetyNetStale kms", "SafetyNetStale s3_certificate", "MetadataSlow clock")
    def test_backups_kms_certificate_and_clock_are_neglected(self, tmp_path):
        cluster = self.found(storage=1, gateway=2)
        g2, kms = cluster.node("g2"), cluster.folder / "kms"
        monitoring.give_certificate(g2, days=15)
        self.start()
        domain = Domain(cluster, tmp_path / "domain", grant=["--warn-lag", "40s", "--warn-drill", "40s"])
        domain.create()
        monitoring.give_certificate(g2, days=13)
        self.restart("s1", PLINTH__TEST__CLOCK_OFFSET_MS="3000")
        kms.rename(cluster.folder / "away")
        # Otherwise the probe would make the folder anew.
        kms.touch()
        self.fires("SafetyNetStale kms", instance="m1")
        kms.unlink()
        (cluster.folder / "away").rename(kms)
        self.fires("SafetyNetStale s3_certificate", instance="g2")
        self.fires("MetadataSlow clock", instance="s1")
        self.fires("SafetyNetStale backup", code="B801")
        self.fires("SafetyNetStale drill")
        monitoring.give_certificate(g2, days=90)
        self.restart("s1")
        self.resolves("SafetyNetStale kms", "SafetyNetStale s3_certificate", "MetadataSlow clock")
        domain.create()
        self.resolves("SafetyNetStale backup")
        domain.run("drill")
        self.resolves("SafetyNetStale drill")

    @provokes("SafetyNetStale routine")
    def test_the_repository_of_the_copies_is_not_mounted(self, tmp_path):
        cluster = self.found(storage=1)
        self.start()
        domain = Domain(cluster, tmp_path / "domain")
        domain.run("init", "--repository", "far", "--folder", tmp_path / "far")
        domain.settings.write_text(domain.settings.read_text() + '[routine]\ncopy_to = ["far"]\nevery = "2s"\nverify_every = "2s"\n')
        (tmp_path / "far").rename(tmp_path / "away")
        with domain.start("schedule", "--every", "2s", "--no-drills") as schedule:
            try:
                self.fires("SafetyNetStale routine")
                (tmp_path / "away").rename(tmp_path / "far")
                self.resolves("SafetyNetStale routine")
            finally:
                schedule.kill()

    @provokes("SafetyNetStale standby")
    def test_a_standby_never_hears_of_its_source(self, tmp_path):
        cluster = self.found(storage=1)
        self.start()
        nobody, secret = f"http://{cluster.free_address()}", tmp_path / "secret"
        cluster.command("site", "pair", "north", "--as", "standby", "--url", nobody, "--account", "sales", "--secret-file", secret)
        self.fires(*self.wanted)
        cluster.command("site", "unpair", "north")
        self.resolves(*self.wanted)

    @provokes("SafetyNetStale node_certificate", "ScrapeAbsent leader", "ScrapeAbsent cluster")
    def test_nobody_renews_certificates_and_then_all_nodes_die(self):
        cluster = self.found(storage=1, certificate_lifetime="90s")
        self.start()
        cluster.node("m1").kill()
        self.fires("ScrapeAbsent leader", "SafetyNetStale node_certificate", look=(0, 3, 8))
        cluster.kill_all()
        self.fires("ScrapeAbsent cluster", look=(3,))
        folders = [word for node in cluster.nodes for word in ("--node", node.folder)]
        code, answer = cluster.offline("cert", "reissue", "--config", cluster.node("m1").config, *folders)
        assert code == 0, answer
        cluster.start(cluster.nodes)
        self.resolves(*self.wanted)
