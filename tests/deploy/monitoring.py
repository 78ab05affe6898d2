"""The files of deploy/monitoring, the runbooks, and a real Prometheus and Alertmanager that run with them."""

import contextlib
import json
import pathlib
import re
import shlex
import subprocess
import urllib.error
import urllib.parse
import urllib.request

import pytest
import yaml

import daemons
from ports import free_port

ROOT = pathlib.Path(__file__).resolve().parents[2]
FOLDER = ROOT / "deploy" / "monitoring"
RUNBOOKS = ROOT / "docs" / "operations" / "runbooks.md"
CLUSTER = "plinth"


def read(name):
    return yaml.safe_load((FOLDER / name).read_text())


def rules():
    """Every alert rule by its name: the alert without `Plinth`, and the cause if it has one."""
    listed = [rule for group in read("prometheus-rules.yml")["groups"] for rule in group["rules"] if "alert" in rule]
    named = {name_of(rule["alert"], rule["labels"]): rule for rule in listed}
    assert len(named) == len(listed), "rules of one alert have different causes"
    return named


def records():
    """The recording rules."""
    return [rule for group in read("prometheus-rules.yml")["groups"] for rule in group["rules"] if "record" in rule]


def name_of(alert, labels):
    return " ".join([alert.removeprefix("Plinth"), labels.get("cause", "")]).strip()


def queries():
    """The title of its panel, the expression and the legend of each query of the dashboards."""
    for file in sorted(FOLDER.glob("dashboards/*.json")):
        for panel in json.loads(file.read_text())["panels"]:
            for target in panel.get("targets", []):
                yield f"{file.stem}: {panel['title']}", target["expr"], target["legendFormat"]


def without_variables(expression):
    return expression.replace("$cluster", CLUSTER).replace("$__rate_interval", "1m")


def metrics_in(expressions):
    """The families that expressions name."""
    names = re.findall(r"\b(?:plinth|process)_\w+", " ".join(expressions))
    return {re.sub(r"_(bucket|count|sum)$", "", name) for name in names}


def runbooks():
    """The text of each section by its title."""
    return dict(section.split("\n", 1) for section in RUNBOOKS.read_text().split("\n## ")[1:])


def first_commands(alert):
    """The commands with which a runbook begins: they only look."""
    block = runbooks()[alert].split("```")[1]
    return [shlex.split(line) for line in re.findall(r"(?m)^\$ plinth (.*)", block)]


def look(cluster, alert, codes=(0, 8)):
    for words in first_commands(alert):
        done = subprocess.run([cluster.plinth, "--profile", cluster.profile, *words], capture_output=True, text=True, timeout=600)
        assert done.returncode in codes, f"{alert}: {done}"


def fetch(url, body=None):
    request = urllib.request.Request(url, body and json.dumps(body).encode(), {"content-type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=300) as answer:
            return answer.read().decode()
    except urllib.error.HTTPError as error:
        raise OSError(f"{urllib.parse.unquote_plus(url)}: {error.read().decode()}") from None


def answers(url):
    with contextlib.suppress(OSError):
        return bool(fetch(url))
    return False


class Programs:
    """Prometheus, Alertmanager and their tools; all that they write goes into one folder."""

    def __init__(self, tools, folder):
        self.root, self.folder = daemons.debian_files(tools, "prometheus", "usr/bin/promtool"), folder

    def run(self, program, *words, text=None):
        done = subprocess.run([self.root / "usr/bin" / program, *words], input=text, capture_output=True, text=True, timeout=600)
        assert done.returncode == 0, f"{program} {words}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def write(self, name, content):
        (self.folder / name).write_text(yaml.safe_dump(content))
        return self.folder / name

    @contextlib.contextmanager
    def serve(self, program, *words, launcher=()):
        address = f"127.0.0.1:{free_port()}"
        command = [*launcher, self.root / "usr/bin" / program, *words, f"--web.listen-address={address}"]
        with daemons.running(command, self.folder / f"{program}.log", lambda: answers(f"http://{address}/-/ready"), seconds=600):
            yield address

    def alertmanager(self, config):
        # Debian's build looks for its templates at a fixed path. It finds them there in a mount namespace of its own.
        script = 'mount --bind "$0" /usr/share && exec "$@"'
        launcher = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, self.root / "usr/share"]
        return self.serve(
            "prometheus-alertmanager", f"--config.file={self.write('alertmanager.yml', config)}",
            f"--storage.path={self.folder / 'alerts'}", "--cluster.listen-address=", launcher=launcher,
        )

    @contextlib.contextmanager
    def prometheus(self, targets, rules, alertmanager=None, **job):
        """The configuration that ships, with these addresses by node, these rules, and a scrape every second."""
        config = read("prometheus.yml")
        config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config["scrape_configs"][0]["static_configs"] = [
            {"targets": [address], "labels": {"cluster": CLUSTER, "instance": name}} for name, address in targets.items()
        ]
        config["scrape_configs"][0] |= job
        config["alerting"]["alertmanagers"][0]["static_configs"][0]["targets"] = [alertmanager] if alertmanager else []
        self.write(config["rule_files"][0], {"groups": [{"name": "plinth", "rules": rules}]})
        words = [f"--config.file={self.write('prometheus.yml', config)}", f"--storage.tsdb.path={self.folder / 'series'}"]
        with self.serve("prometheus", *words) as address:
            yield Prometheus(address)


class WithPrograms:
    """Tests that have `self.programs`."""

    @pytest.fixture(autouse=True)
    def programs_of_its_own(self, request, tmp_path):
        self.programs = Programs(request.config.getoption("tools"), tmp_path)


class Prometheus:
    def __init__(self, address):
        self.address = address

    def ask(self, path, **query):
        return json.loads(fetch(f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(query)}"))["data"]

    def query(self, expression):
        return self.ask("query", query=expression)["result"]

    def firing(self):
        """The alerts that fire, by the names of their rules."""
        alerts = [alert for alert in self.ask("alerts")["alerts"] if alert["state"] == "firing"]
        return {name_of(alert["labels"]["alertname"], alert["labels"]): alert for alert in alerts}

    def errors(self):
        return [rule["lastError"] for group in self.ask("rules")["groups"] for rule in group["rules"] if rule.get("lastError")]


def targets_of(cluster):
    return {node.name: node.health.removeprefix("http://").rstrip("/") for node in cluster.nodes}


def give_certificate(node, days):
    """Has a gateway speak HTTPS, with a certificate that ends after so many days."""
    certificate, key = node.folder / "s3.crt", node.folder / "s3.key"
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", str(days),
         "-subj", "/CN=127.0.0.1", "-keyout", key, "-out", certificate],
        check=True, capture_output=True,
    )
    node.settings |= {"PLINTH__GATEWAY__TLS_CERTIFICATE": str(certificate), "PLINTH__GATEWAY__TLS_PRIVATE_KEY": str(key)}
