"""A cluster under `vn-l3`, brought into service with the commands of the manual's page, and its routine under enforced roles."""

import contextlib
import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess

import pytest
import yaml

import loopback
import monitoring
from cluster import SEGMENT_MIB, Cluster, Node, answer_of
from daemons import needs_address
from people import approved, attempt, by
from polling import let_pass, until
from ports import free_ports
from siem import Siem
from test_kms import SoftHsm, configured

PAGE = (pathlib.Path(__file__).parents[3] / "docs/operations/level-3.md").read_text()
COMMANDS = re.findall(r"(?m)^(\w+)\$ plinth (.*)$", PAGE)
COMMANDS_MAX = 40
PEOPLE = ["an", "binh", "long", "mai"]
MACHINES = [loopback.other(number) for number in (51, 52, 53)]

pytestmark = pytest.mark.seconds(60)


class Service(Cluster):
    """The cluster of the page. Each person has a home of their own, and all share one working folder."""

    def __init__(self, plinth, folder, tools):
        self.plinth, self.folder, self.keep, self.nodes = str(plinth), folder, False, []
        self.host, self.ports_given = loopback.HOST, 0
        self.base_port = free_ports(MACHINES[0])
        self.siem = Siem(tools, self)
        self.siem_process = contextlib.ExitStack()
        self.proposal = None
        self.authority = folder / "cluster/admin/s3-ca.crt"
        # The nodes run a link to the program, which an upgrade can replace.
        self.installed = folder / "plinth"
        subprocess.run(["cp", "--link", plinth, self.installed], capture_output=True)
        if not self.installed.exists():
            shutil.copy(plinth, self.installed)

    def home(self, person):
        return self.folder / "homes" / person

    def of(self, person, folder="plinth"):
        return by(self, self.home(person) / folder / "profile.toml")

    def describe(self):
        text = PAGE.split("```toml\n")[1].split("```")[0].replace("siem.example.net:6514", self.siem.settings["PLINTH__AUDIT__SYSLOG"])
        for number, address in enumerate(MACHINES, 1):
            text = text.replace(f"10.0.0.{number}", address)
            (self.folder / f"srv/plinth/s{number}/d0").mkdir(parents=True)
        text = text.replace("/srv/plinth", f"{self.folder}/srv/plinth")
        (self.folder / "cluster.toml").write_text(f"port = {self.base_port}\nself_encrypting_drives = true\n{text}")
        shutil.copy(self.siem.settings["PLINTH__AUDIT__CA_CERTIFICATE"], self.folder / "siem-ca.crt")
        for name, folder in self.key_folders():
            shutil.copy(folder / "request.pem", self.folder / f"{name}.pem")

    def key_folders(self):
        yield from ((name, self.home(name) / "plinth") for name in PEOPLE)
        yield from ((f"sealed-{name}", self.home(name) / "sealed") for name in PEOPLE[:2])

    def begin(self, facts):
        assert facts["lacking"] == [] and not list((self.folder / "cluster/operators").rglob("*.key"))
        self.access_key, self.profile = facts["access_key"], facts["profile"]
        for name, folder in self.key_folders():
            shutil.copytree(self.folder / "cluster/operators" / name, folder, dirs_exist_ok=True)
        self.nodes = [Node(str(self.installed), self.folder, node) for node in facts["nodes"]]
        for node in self.nodes:
            node.settings = {"PLINTH__STORAGE__SEGMENT_BYTES": str(SEGMENT_MIB << 20)}
            node.start()
        until(lambda: len(attempt(self.of("long"), "disk", "list")[1].get("items", [])) == 3, "all disks are listed", 60)

    def restart_siem(self):
        self.siem_process.close()
        self.siem_process.enter_context(self.siem.running())

    def type(self, person, line):
        """Runs a command of the page, and returns its exit code and its JSON."""
        home = self.home(person)
        home.mkdir(parents=True, exist_ok=True)
        line = line.replace("~", str(home)).replace("NUMBER", str(self.proposal)).replace("FIRST_KEY", getattr(self, "access_key", ""))
        environment = os.environ | {"HOME": str(home), "PLINTH_PROFILE": str(home / "plinth/profile.toml")}
        command = [self.plinth, "--output", "json", *shlex.split(line)]
        done = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, timeout=120)
        return done.returncode, answer_of(self.plinth, done.stdout or done.stderr)

    def follow_page(self, stack):
        for person, line in COMMANDS:
            if line.startswith("init "):
                self.describe()
            for each in PEOPLE if person == "everybody" else [person]:
                code, answer = self.type(each, line)
            if "--because" in line:
                self.proposal = answer["message"].split()[1]
            if line == "doctor":
                # The file system of the test's machine may be nearly full.
                assert {it["check"] for it in answer["items"] if it["severity"] == "problem"} <= {"file systems"}, answer
                continue
            # The report fails what the page leaves for later, such as the second factor.
            assert code == (4 if "--because" in line else 8 if line.startswith("compliance report") else 0), (line, answer)
            if line.startswith("init "):
                self.begin(answer)
            elif line.startswith("key create") and code == 0:
                self.key = answer["access_key"], answer["secret_key"]
            elif line.startswith("layout plan"):
                self.wait_ready()
            elif line.startswith("ca status"):
                shutil.copy(self.folder / "clients.crt", self.siem.folder)
                stack.enter_context(self.siem_process)
                self.restart_siem()


@pytest.fixture
def service(plinth, request, tmp_path, monkeypatch):
    needs_address(MACHINES[0], "machines need addresses of their own")
    with configured(SoftHsm(tmp_path, monkeypatch), tmp_path), contextlib.ExitStack() as stack:
        cluster = Service(plinth, tmp_path, request.config.getoption("tools"))
        monkeypatch.setenv("SSL_CERT_FILE", str(cluster.authority))
        stack.callback(cluster.kill_all)
        cluster.follow_page(stack)
        yield cluster


def codes(operator):
    return [it["code"] for it in attempt(operator, "status")[1]["reasons"]]


def test_the_page_leads_to_a_signed_report_without_a_restart(service):
    assert len({line for _, line in COMMANDS}) <= COMMANDS_MAX
    assert all(node.log.read_text().count('"node_started"') == 1 for node in service.nodes)
    officer = service.of("an")
    assert officer.command("access", "list")["profile"] == "vn-l3"
    officer.command("compliance", "verify", service.folder / "report/report.json", "--ca", service.home("an") / "plinth/admin.crt")
    owners = str([it["owner"] for it in officer.command("cert", "list")["items"]])
    assert all(name in owners for name, _ in service.key_folders())
    until(lambda: "SetProfile" in json.dumps(service.siem.messages()), "the SIEM has the records", 30)


def test_prometheus_scrapes_every_node_as_the_page_says(service, request):
    folder = service.folder / "prometheus"
    folder.mkdir()
    shutil.copy(service.authority, folder)
    job = yaml.safe_load(PAGE.split("```yaml\n")[1].split("```")[0])
    targets = {node.name: node.health.removeprefix("https://") for node in service.nodes}
    programs = monitoring.Programs(request.config.getoption("tools"), folder)
    with programs.prometheus(targets, list(monitoring.rules().values()), **job) as prometheus:
        until(lambda: len(prometheus.query("up == 1")) == len(targets), "all nodes are scraped", 30)
        until(lambda: len(prometheus.query("plinth_domain_down == 0")) == len(MACHINES), "all racks are up", 30)
        for name in "m2", "s2", "g2":
            service.node(name).kill()
        until(lambda: "rack2 is down" in json.dumps(prometheus.ask("alerts")), "an alert about the rack is pending", 90)


def test_a_gateway_joins_with_the_first_ca_and_the_shared_settings(service):
    long, folder = service.of("long"), service.folder
    names = ["--name", loopback.HOST, "--out", folder / "new"]
    own_ca = service.home("long") / "plinth/s3-ca.crt"
    assert own_ca.read_bytes() == (folder / "cluster/admin/s3-ca.crt").read_bytes()
    assert "--ca-dir" in long.command("cert", "s3", *names, wanted=6)["message"]
    # Operators of earlier releases lack that file.
    own_ca.unlink()
    assert "the cluster has one" in long.command("cert", "s3", *names, wanted=6)["message"]
    made = long.command("cert", "s3", *names, "--ca-dir", folder / "cluster/admin")

    token = approved(long, service.of("an"), "cluster", "token", "create", "--roles", "gateway")
    (folder / "token").write_text(token["token"])
    health = service.free_address()
    join = ["join", "--token-file", folder / "token", "--meta", token["meta"], "--roles", "gateway", "--name", "g4", "--domain", "rack1"]
    join += ["--data", folder / "g4", "--listen", service.free_address(), "--health", health, "--s3", service.free_address()]
    refusal = long.command(*join, wanted=6)["message"]
    assert all(text in refusal for text in ("--s3-certificate", "must be on dm-crypt", "The token is still good"))
    join += ["--s3-certificate", made["certificate"], "--s3-private-key", made["private_key"], "--self-encrypting-drives"]
    config = pathlib.Path(long.command(*join)["config"])
    sound = config.read_text()
    assert 'allowed_places = ["VN"]' in sound
    config.write_text(re.sub(r"(?m)^(syslog|ca_certificate) = .*\n", "", sound))
    assert "audit.syslog" in service.offline("config", "check", "--config", config)[1]["message"]
    config.write_text(sound)
    node = Node(service.plinth, folder, {"name": "g4", "config": str(config), "health": f"http://{health}"})
    service.nodes.append(node)
    service.start([node])
    let_pass(3, "a node that breaks the profile would end")
    assert node.is_ready() and "another CA" not in str(attempt(long, "doctor")[1]["items"])

    long.command("cert", "s3", "--name", loopback.HOST, "--out", node.folder, "--new-ca")
    problems = [it for it in attempt(long, "doctor")[1]["items"] if "another CA" in it["text"]]
    assert [(it["severity"], it["nodes"]) for it in problems] == [("problem", ["g4"])]


def test_an_officer_is_replaced_and_somebody_can_act_without_a_majority(service):
    an, binh, sealed = service.of("an"), service.of("binh"), service.of("an", "sealed")
    assert "add a successor first" in an.command("access", "revoke", "binh", wanted=4)["message"]
    approved(an, binh, "access", "add", "chi", "--role", "security-officer", "--out", service.home("chi") / "plinth")
    assert (service.home("chi") / "plinth/s3-ca.crt").exists()
    an.command("access", "revoke", "binh")
    assert "A907" not in codes(an)
    sealed.command("access", "revoke", "chi")
    service.of("binh", "sealed").command("access", "list")
    until(lambda: "A907" in codes(an), "the status says that an officer is lacking", 10)
    until(lambda: re.search("sealed-an, .*sealed-binh were used", str(attempt(an, "status")[1]["reasons"])), "both are named", 10)

    for name in "m2", "m3":
        service.node(name).kill()
    login = [service.plinth, "--profile", an.profile, "login", "an", "--console", f"https://{service.free_address()}"]
    done = subprocess.run([*login, "--ca", service.folder / "cluster/admin/s3-ca.crt"], input="a\n1\n", capture_output=True, text=True)
    assert done.returncode == 3 and "emergency certificate" in done.stderr
    until(lambda: "M106" in str(attempt(sealed, "status")[1]), "the emergency certificate gets the status", 30)


def test_init_says_what_the_profile_lacks_and_refuses_racks_that_look_alike(plinth, tmp_path, monkeypatch):
    def init(*domains):
        text = 'name = "w"\ndir = "c"\nsecurity_profile = "vn-l3"\nkms = "kms.toml"\nplain_http = true\n'
        for number, domain in enumerate(domains, 1):
            text += f'[[machine]]\naddress = "10.0.0.{number}"\ndomain = "{domain}"\n'
            text += 'roles = ["meta", "storage", "gateway"]\ndisks = ["/srv/d0"]\n'
        (tmp_path / "cluster.toml").write_text(text)
        return subprocess.run([plinth, "init", "--file", tmp_path / "cluster.toml"], capture_output=True, text=True)

    with configured(SoftHsm(tmp_path, monkeypatch), tmp_path):
        twins = init("T\u1ee7 1", "Tu\u0309 1", "T\u1ee7 2")
        assert twins.returncode == 2 and "would count as two racks" in twins.stderr
        printed = init("T\u1ee7 1", "T\u1ee7 2", "T\u1ee7 3").stdout
    assert all(text in printed for text in ("siem and", "need HTTPS", "allowed_places", "two security officers", "--encrypt"))


def test_twenty_nodes_join_with_one_approval(service):
    long, names = service.of("long"), [f"s{number}" for number in range(4, 24)]
    token = approved(long, service.of("an"), "cluster", "token", "create", "--roles", "storage", "--names", ",".join(names))
    assert " ".join(names) in service.of("an").command("access", "proposals")["items"][-1]["statement"]
    (service.folder / "token").write_text(token["token"])

    def join(name, folder, wanted=0):
        health = service.free_address()
        words = ["join", "--token-file", service.folder / "token", "--meta", token["meta"], "--roles", "storage", "--name", name]
        words += ["--data", service.folder / folder, "--listen", service.free_address(), "--health", health, "--domain", "rack1"]
        answer = long.command(*words, "--segment-mib", SEGMENT_MIB, "--self-encrypting-drives", wanted=wanted)
        return answer | {"name": name, "health": f"http://{health}"}

    joined = [Node(service.plinth, service.folder, join(name, name)) for name in names]
    assert "other names" in join("s99", "unnamed", wanted=4)["message"]
    assert "has admitted another node" in join("s4", "again", wanted=4)["message"]
    service.nodes += joined
    service.start(joined)
    assert long.command("cluster", "token", "list")["items"][0]["admitted"] == ",".join(names)


def test_changed_settings_are_taken_by_a_restart_in_turn(service):
    long, restart = service.of("long"), ["upgrade", "start", "--settings", "--settle", "0s", "--accept", "B804"]
    # The page starts the nodes before the syslog server trusts them, and they try again after a pause.
    until(lambda: "A903" not in codes(long), "the nodes reach the syslog server", 60)
    assert "nothing to restart" in str(long.command(*restart, wanted=8)["items"])
    changed = [node for node in service.nodes if node.name != "g3"]
    for node in changed:
        (node.folder / "conf.d").mkdir()
        (node.folder / "conf.d/scrub.toml").write_text("[scrub]\nevery_seconds = 100000\n")
    forbidden = service.node("g2").folder / "conf.d/lockout.toml"
    forbidden.write_text("[gateway]\nlockout_failures = 0\n")
    assert "enforces the profile" in str(long.command(*restart, wanted=8)["items"])
    forbidden.unlink()
    long.command(*restart)
    assert [node for node in service.nodes if node.log.read_text().count('"node_started"') == 2] == changed
    assert "nothing to restart" in str(long.command(*restart, wanted=8)["items"])
