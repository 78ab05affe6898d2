"""Configuration, routes, dashboards and runbooks: against the source, and against a cluster that a real Prometheus scrapes."""

import base64
import functools
import hashlib
import itertools
import json
import os
import re
import runpy
import shlex
import subprocess
import time

import monitoring
import polling
import wire
from backups import Domain
from cluster import Cluster, url_of
from monitoring import FOLDER, ROOT, fetch, metrics_in, queries, without_variables

ALERTS = (
    "DataUnrecoverable MetadataQuorumLost MetadataQuorumAtRisk RedundancyCritical RepairStalled S3ErrorsHigh S3LatencyHigh NodeDown "
    "DomainDown DiskFailed CapacityLow IntegrityErrors MetadataSlow SafetyNetStale ScrapeAbsent HealthCheck"
)
# The machine may be busy with other tests. Alertmanager forgets an alert after 300 s.
until = functools.partial(polling.until, seconds=280)
PAGE = ROOT / "docs" / "reference" / "monitoring.md"


def metrics_of_the_source():
    files = [*ROOT.glob("crates/node/src/**/*.rs"), *ROOT.glob("crates/diagnostics/src/**/*.rs"), ROOT / "crates/gateway/src/metrics.rs"]
    # A name, and then its help.
    return {name for file in files for name in re.findall(r'"((?:plinth|process)_\w+)",\s+(?:"[A-Z1]|help,)', file.read_text())}


def labels_of(rule, **more):
    rule = monitoring.rules()[rule]
    return {"alertname": rule["alert"], "cluster": "a"} | rule["labels"] | more


class TestFiles(monitoring.WithPrograms):
    client = "monitoring"

    def test_promtool_accepts_configuration_and_rules(self):
        count = len(monitoring.rules()) + len(monitoring.records())
        assert f"{count} rules found" in self.programs.run("promtool", "check", "config", FOLDER / "prometheus.yml")

    def test_rules_name_only_metrics_that_exist(self):
        assert metrics_in(rule["expr"] for rule in [*monitoring.rules().values(), *monitoring.records()]) - metrics_of_the_source() == set()

    def test_each_code_that_the_health_check_leaves_out_has_a_rule(self):
        rules = monitoring.rules()
        others = " ".join(f"{rule['expr']} {rule['labels']}" for name, rule in rules.items() if not name.startswith("HealthCheck"))
        rows = re.findall(r"(?m)^\| (warning|critical|warning or critical) \| (.*) \|$", PAGE.read_text())
        assert len(rows) == 3 and sum(len(codes.split(", ")) for _, codes in rows) > 40
        for severities, codes in rows:
            for code, severity in itertools.product(codes.split(", "), severities.split(" or ")):
                lines = [re.findall(r'code(!~|=~|!=)"(.*?)"', line) for line in rules[f"HealthCheck {severity}"]["expr"].splitlines()]
                taken = any(all(bool(re.fullmatch(text, code)) == (sign == "=~") for sign, text in line) for line in lines)
                assert taken or code in others, f"nothing alerts on {code}"

    def test_dashboards_are_what_their_script_writes(self):
        script = runpy.run_path(str(FOLDER / "dashboards.py"))
        files = {file.stem: file.read_text() for file in FOLDER.glob("dashboards/*")}
        assert files == {name: script["text_of"](name) for name in script["DASHBOARDS"]}, "run deploy/monitoring/dashboards.py"

    def test_dashboards_show_every_metric_and_no_other(self):
        assert metrics_in(expression for _, expression, _ in queries()) == metrics_of_the_source()

    def test_every_alert_has_its_runbook(self):
        runbooks, rules = monitoring.runbooks(), monitoring.rules().values()
        assert list(runbooks) == list(dict.fromkeys(rule["alert"] for rule in rules)) == [f"Plinth{name}" for name in ALERTS.split()]
        for rule in rules:
            alert, labels = rule["alert"], rule["labels"]
            assert rule["annotations"]["runbook_url"] == f"{monitoring.RUNBOOKS.relative_to(ROOT)}#{alert.lower()}"
            assert f"(../operations/runbooks.md#{alert.lower()})" in PAGE.read_text()
            assert labels["severity"] in ("warning", "critical")
            assert labels.get("cause") in (None, labels["severity"]) or f"`{labels['cause']}`" in runbooks[alert]

    def test_links_of_runbooks_lead_somewhere(self):
        for file, anchor in re.findall(r"\]\(([^)#]*)#?([^)]*)\)", monitoring.RUNBOOKS.read_text()):
            titles = re.findall(r"(?m)^#+ (.*)", (monitoring.RUNBOOKS.parent / (file or "runbooks.md")).read_text())
            assert not anchor or anchor in [title.lower().replace(" ", "-") for title in titles], f"{file}#{anchor}"

    def test_commands_of_runbooks_parse(self, plinth, tmp_path):
        def parses(line):
            """In an empty folder and without a profile, a command ends as soon as it has been understood."""
            environment = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
            done = subprocess.run([plinth, *shlex.split(line)], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600)
            assert done.returncode != 0, done
            return "--help" not in done.stderr

        assert not any(map(parses, ["dsik list", "disk replace", "disk list --all-of-them", "job throttle repair fast"]))
        lines = set(re.findall(r"(?m)(?:^\$ |`)plinth ([^`\n]*)", monitoring.RUNBOOKS.read_text()))
        assert len(lines) > 30
        assert [line for line in lines if not parses(line)] == []


class TestAlertmanager(monitoring.WithPrograms):
    client = "Alertmanager"

    def test_critical_alerts_page_and_warnings_make_tickets(self):
        file = FOLDER / "alertmanager.yml"
        self.programs.run("amtool", "check-config", file)
        for rule in ("DataUnrecoverable", "CapacityLow full", "CapacityLow filling", "NodeDown"):
            labels = labels_of(rule)
            words = [f"{name}={value}" for name, value in labels.items()]
            receiver = self.programs.run("amtool", "config", "routes", "test", f"--config.file={file}", *words).strip()
            assert receiver == {"critical": "page", "warning": "ticket"}[labels["severity"]], rule

    def test_causes_hide_their_consequences_and_nothing_else(self):
        # A cause, what it hides, and what it must not hide.
        table = [
            (
                labels_of("NodeDown", instance="s1"),
                [labels_of("DiskFailed fenced", instance="s1"), labels_of("ScrapeAbsent node", instance="s1"),
                 labels_of("HealthCheck warning", code="M108")],
                [labels_of("DiskFailed fenced", instance="s2"), labels_of("DiskFailed missing"), labels_of("RedundancyCritical"),
                 labels_of("NodeDown", instance="s3"), labels_of("HealthCheck critical", code="G501")],
            ),
            (
                labels_of("MetadataQuorumLost"),
                [labels_of("S3ErrorsHigh"), labels_of("S3LatencyHigh"), labels_of("MetadataQuorumAtRisk"), labels_of("ScrapeAbsent leader"),
                 labels_of("HealthCheck critical", code="S202", instance="g1")],
                [labels_of("DataUnrecoverable"), labels_of("HealthCheck critical", code="S210", instance="m1")],
            ),
            (labels_of("ScrapeAbsent cluster"), [labels_of("ScrapeAbsent node", instance="s1")], []),
            (labels_of("CapacityLow full"), [labels_of("CapacityLow filling"), labels_of("CapacityLow forecast")], []),
        ]
        expected = {}
        for number, (cause, hidden, shown) in enumerate(table):
            groups = [([cause, *shown], number, "active"), (hidden, number, "suppressed"), (hidden, "other", "active")]
            for alerts, cluster, state in groups:
                expected |= {json.dumps(labels | {"cluster": str(cluster)}, sort_keys=True): state for labels in alerts}
        with self.programs.alertmanager(monitoring.read("alertmanager.yml")) as address:
            url = f"http://{address}/api/v2/alerts"
            fetch(url, [{"labels": json.loads(labels)} for labels in expected])

            def states():
                return {json.dumps(alert["labels"], sort_keys=True): alert["status"]["state"] for alert in json.loads(fetch(url))}

            until(lambda: states() == expected, "the alerts are hidden as the table says")


# Nothing listens there, so events and versions wait.
TARGETS = """
[location]
name = "north"

[[gateway.event_targets]]
name = "index"
accounts = ["*"]
url = "http://127.0.0.1:1/"

[[gateway.replication_targets]]
name = "south"
url = "http://127.0.0.1:1"
access_key = "nobody"
secret_file = "south.secret"
buckets = { root = ["*"] }
"""
CONFIGURATIONS = {
    "versioning": "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    "notification": "<NotificationConfiguration><QueueConfiguration><Queue>arn:aws:sqs:::index</Queue>"
    "<Event>s3:ObjectCreated:*</Event></QueueConfiguration></NotificationConfiguration>",
    "replication": "<ReplicationConfiguration><Role>arn:aws:iam::000000000000:role/south</Role><Rule><Status>Enabled</Status>"
    "<Prefix></Prefix><Destination><Bucket>arn:aws:s3:::copy</Bucket></Destination></Rule></ReplicationConfiguration>",
}
# A sound drive that tells all that drives of any kind do.
SMART = {
    "serial_number": "ZX21", "smart_status": {"passed": True}, "temperature": {"current": 41}, "power_on_time": {"hours": 9},
    "local_time": {"time_t": 1_800_000_000}, "ata_smart_attributes": {"table": [{"id": 197, "raw": {"value": 0}}]},
    "nvme_smart_health_information_log": {"media_errors": 0, "percentage_used": 1},
}


class TestScraped(monitoring.WithPrograms):
    client = "a scraped cluster"

    def test_every_metric_is_exported_and_every_panel_has_data(self, plinth, tmp_path):
        cluster = Cluster(plinth, storage=3, gateway=2)
        for node in cluster.of_role("gateway"):
            (node.folder / "south.secret").touch(mode=0o600)
            (node.folder / "south.secret").write_text("unknown")
            with open(node.config, "a") as config:
                config.write(TARGETS)
        monitoring.give_certificate(cluster.node("g2"), days=90)
        for drive in os.listdir("/sys/block"):
            (tmp_path / f"{drive}.json").write_text(json.dumps(SMART))
        cluster.node("s1").settings["PLINTH__STORAGE__DRIVE_REPORTS"] = str(tmp_path)
        # One rule that always fires, for the panel of alerts.
        always = {"alert": "Always", "expr": 'up{instance="g1"}', "labels": {"cause": "test"}}
        began = time.time()
        rules = [*monitoring.rules().values(), *monitoring.records(), always]
        with cluster, self.programs.prometheus(monitoring.targets_of(cluster), rules) as prometheus:
            until(lambda: prometheus.query("plinth_stripes") and prometheus.firing(), "the leader is scraped")
            # A busy machine makes commits slow, and leaders change.
            pending = 'ALERTS{alertname=~"Plinth.+", cause!~"commits|elections|clock"}'
            until(lambda: not prometheus.query(pending), "no alert is even pending in a sound cluster")
            for alert in monitoring.runbooks():
                monitoring.look(cluster, alert)
            self.use_everything(cluster, prometheus, tmp_path)
            for node in cluster.nodes:
                self.programs.run("promtool", "check", "metrics", text=fetch(url_of(node.health) + "/metrics"))
            assert prometheus.errors() == []
            assert metrics_in(prometheus.ask("label/__name__/values")) == metrics_of_the_source()
            self.assert_rules_select_something(prometheus)
            self.assert_panels_have_data(prometheus, began)

    def use_everything(self, cluster, prometheus, folder):
        """Many metrics have no series until their feature is used."""
        s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
        s3.make_bucket("busy")
        for name, document in CONFIGURATIONS.items():
            digest = base64.b64encode(hashlib.md5(document.encode()).digest()).decode()
            s3.request("PUT", "/busy", {name: ""}, document.encode(), {"content-md5": digest})
        cluster.command("quota", "set", "--bucket", "busy", "--bytes", "1GiB")
        s3.put("busy", "first", os.urandom(20_000))
        cluster.command("census", "run", "--wait")
        domain = Domain(cluster, folder / "domain")
        domain.create()
        domain.run("drill")
        once = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key, attempts=1)
        # Refusals, and a slow request: its body comes late.
        assert wire.S3(cluster.endpoint, cluster.access_key, "wrong").once("GET", "/busy", "", b"", {})[0] == 403
        once.once("PUT", "/busy/slow", "", (polling.let_pass(1.2, "the body is late") or b"x" for _ in "x"), {"content-length": "1"})
        # A slow repair, and a job that has an end.
        cluster.node("s3").stop()
        for index in range(60):
            s3.put("busy", f"owing{index}", os.urandom(100_000))
            s3.get("busy", f"owing{index}")
        cluster.restrain("job", "throttle", "repair", "100KiB")
        cluster.start([cluster.node("s3")])
        until(lambda: prometheus.query("plinth_repair_remaining_seconds"), "the repair has a pace")
        cluster.command("job", "throttle", "repair", "none")
        cluster.join("s4", "storage")
        # Otherwise a gateway may have finished the job before it is throttled.
        for node in cluster.of_role("gateway"):
            node.pause()
        cluster.command("layout", "plan", "--code", "2+2", "--repack", "--apply")
        cluster.command("job", "throttle", "repack", "100KiB")
        for node in cluster.of_role("gateway"):
            node.resume()
        until(lambda: prometheus.query("cluster:job_remaining_bytes:estimate"), "the repack has begun")

    def assert_rules_select_something(self, prometheus):
        expressions = " ".join(rule["expr"] for rule in monitoring.rules().values())
        selectors = set(re.findall(r"\w+\{.*?\}", expressions))
        # The provocations have requests fail.
        selectors.remove('plinth_s3_requests_total{status_class="5xx"}')
        assert [selector for selector in selectors if not prometheus.ask("series", **{"match[]": selector})] == []

    def assert_panels_have_data(self, prometheus, began):
        wrong = []
        for title, expression, legend in queries():
            expression = without_variables(expression)
            prometheus.query(expression)
            # Without the filter that hides what is 0.
            unfiltered = re.sub(r" (> 0|== 1)$", "", expression)
            series = prometheus.ask("query_range", query=unfiltered, start=began, end=time.time(), step=1)["result"]
            labels = set(re.findall(r"\{\{(\w+)\}\}", legend))
            if not any(labels == set(one["metric"]) for one in series):
                wrong.append(f"{title}: {expression}: {[one['metric'] for one in series]}")
        assert wrong == []
