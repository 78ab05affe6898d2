"""A year's tasks in the cluster of the level-3 page, under enforced roles, while a client reads and writes."""

import collections
import contextlib
import hashlib
import os
import shutil
import subprocess
import threading

import boto3
import botocore.config
import botocore.exceptions
import pytest

import loopback
from cluster import SEGMENT_MIB, Node
from people import approved, archive, attempt, records
from polling import until, watch
from test_level3 import codes, service  # noqa: F401
from test_signed_upgrade import sign

BUCKET = "lake"
LABEL = ["--class", "important", "--agency", "Bộ Tài chính", "--personal", "no"]
# Too large to be stored with the metadata.
COPIES = 5000
# What the test's machine or the page's last paragraph leaves undone: for example the second factor, and a user other than root.
LEFT_FOR_LATER = {"C04", "C05", "C38", "C44", "C56"}


def body_of(name):
    return name.encode() * COPIES


class Year:
    def __init__(self, cluster):
        self.cluster, self.folder = cluster, cluster.folder
        self.an, self.binh, self.long, self.mai = map(cluster.of, ("an", "binh", "long", "mai"))
        self.written, self.errors, self.clients = [], [], {}

    def s3(self, call, **options):
        """Tries the gateways in turn, as a load balancer would."""
        for gateway in self.cluster.of_role("gateway"):
            known = gateway.name, self.cluster.key
            if known not in self.clients:
                config = botocore.config.Config(retries={"mode": "standard", "total_max_attempts": 3}, proxies={})
                self.clients[known] = boto3.Session(*self.cluster.key, region_name="us-east-1").client(
                    "s3", endpoint_url=gateway.endpoint, verify=str(self.cluster.authority), config=config
                )
            try:
                return getattr(self.clients[known], call)(**{"Bucket": BUCKET} | options)
            except (botocore.exceptions.ConnectionError, botocore.exceptions.ConnectionClosedError) as error:
                # A certificate that the client does not trust is the cluster's fault.
                assert "CERTIFICATE_VERIFY_FAILED" not in str(error)
        raise AssertionError("no gateway answers")

    def is_intact(self, name):
        return self.s3("get_object", Key=name)["Body"].read() == body_of(name)

    @contextlib.contextmanager
    def load(self):
        done = threading.Event()

        def work():
            while not done.wait(0.2):
                name = os.urandom(8).hex()
                try:
                    self.s3("put_object", Key=name, Body=body_of(name))
                    self.written.append(name)
                    assert self.is_intact(name) and self.is_intact(self.written[len(self.written) // 2])
                except Exception as error:
                    self.errors.append(error)

        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def agent(self, line):
        code, answer = self.cluster.type("agent", line)
        assert code == 0, (line, answer)

    def report(self):
        return {it["id"]: it for it in attempt(self.an, "compliance", "report", "--out", self.folder / "report")[1]["items"]}

    def check(self, *failing):
        """Waits until the report fails exactly these controls, and the client has gone on without an error. Returns the report."""

        def surprises(report):
            failed = {name for name, it in report.items() if it["result"] == "fail"} - LEFT_FOR_LATER
            return {name: report[name]["evidence"] for name in failed ^ set(failing)}

        count, last = len(self.written), {}
        watch(lambda: last.update(self.report()) or surprises(last), lambda it: not it, f"only {failing} fail", 120, every=1)
        until(lambda: len(self.written) > count or self.errors, "the client writes", 30)
        assert self.errors == []
        return last

    def finish_the_first_day(self):
        self.check("C02", "C15", "C43", "C45", "C50")
        self.mai.command("quota", "set", "--account", "root", "--requests-per-second", 1000)
        self.mai.command("label", "set", BUCKET, *LABEL)
        self.an.command("access", "review", "--confirm", self.an.command("access", "review")["digest"])
        self.agent("backup drill")
        self.check("C02")

    def renew_every_certificate(self):
        before = {it["serial"] for it in self.an.command("cert", "list")["items"]}
        rotate = ["ca", "rotate", "--root", self.folder / "root", "--patience", "5s"]
        refusal = self.an.command(*rotate, "--new-root", "--because", "the first root", wanted=4)["message"]
        self.binh.command("access", "approve", refusal.split()[1])
        with (self.cluster.siem.folder / "clients.crt").open("a") as trusted:
            trusted.write((self.folder / "root/root.crt").read_text())
        self.cluster.restart_siem()
        assert attempt(self.an, *rotate)[0] == 9
        for person in self.binh, self.long, self.mai, self.cluster.of("an", "sealed"), self.cluster.of("binh", "sealed"):
            person.command("access", "list")
        self.agent("backup create")
        assert self.an.command("ca", "rotate", "--patience", "50s")["step"] == "DONE"
        assert not before & {it["serial"] for it in self.an.command("cert", "list")["items"] if it["state"] == "VALID"}
        assert codes(self.an).count("A904") <= 3

        approved(self.an, self.binh, "access", "add", "long", "--role", "operator", "--out", self.cluster.home("long") / "plinth")
        for node in self.cluster.nodes:
            address = node.health.split("//")[1].rsplit(":", 1)[0]
            self.long.command("cert", "s3", "--name", address, "--out", node.folder, "--ca-dir", self.cluster.authority.parent)
        until(lambda: all("for HTTPS is in use" in node.log.read_text() for node in self.cluster.nodes), "all nodes take theirs", 30)
        self.cluster.wait_ready()
        self.check()

    def replace_a_drive(self):
        node, old = self.cluster.node("s1"), self.folder / "srv/plinth/s1/d0"
        node.stop()
        away = old.rename(self.folder / "away")
        node.start()
        until(lambda: "D201" in codes(self.long), "the status names the disk", 30)
        self.check("C41", "C46")
        self.long.command("disk", "replace", "s1/d0")
        (self.folder / "new-drive").mkdir()
        self.long.command("disk", "add", "s1", self.folder / "new-drive")
        until(lambda: attempt(self.long, "disk", "retire", "s1/d0")[0] == 0, "the check finds the data rebuilt", 120, every=1)
        self.long.command("disk", "retire", "s1/d0", "--confirm", "s1/d0")
        away.rename(old)
        approved(self.long, self.an, "disk", "wipe", "s1/d0", "--confirm", "s1/d0")
        assert not list(old.iterdir())
        drives = self.check()["C23"]
        assert drives["result"] == "not-checked" and "s1/d0 is retired" in str(drives["evidence"])

    def add_a_machine(self):
        token = approved(self.long, self.an, "cluster", "token", "create", "--roles", "storage", "--names", "s4")
        (self.folder / "token").write_text(token["token"])
        ca = ["--ca-dir", self.cluster.authority.parent]
        made = self.long.command("cert", "s3", "--name", loopback.HOST, "--out", self.folder / "new", *ca)
        health = self.cluster.free_address()
        join = ["join", "--token-file", self.folder / "token", "--meta", token["meta"], "--roles", "storage", "--name", "s4"]
        join += ["--data", self.folder / "s4", "--listen", self.cluster.free_address(), "--health", health, "--domain", "rack3"]
        join += ["--health-certificate", made["certificate"], "--health-private-key", made["private_key"]]
        joined = self.long.command(*join, "--segment-mib", SEGMENT_MIB, "--self-encrypting-drives")
        node = Node(str(self.cluster.installed), self.folder, joined | {"name": "s4", "health": f"https://{health}"})
        self.cluster.nodes.append(node)
        self.cluster.start([node])
        until(lambda: "s4/d0" in str(self.long.command("disk", "list")), "the disk is listed", 30)
        self.long.command("layout", "plan", "--rebalance", "--apply")
        until(lambda: self.long.command("disk", "show", "s4/d0")["fragments"], "the disk has data", 60)
        self.check()

    def lose_a_rack(self):
        rack = [self.cluster.node(name) for name in ("m2", "s2", "g2")]
        for node in rack:
            node.kill()
        until(lambda: "N204" in codes(self.long), "the status names the rack", 60)
        report = self.check("C41", "C46")
        assert {report[name]["result"] for name in ("C07", "C16", "C17", "C24", "C35")} == {"not-checked"}
        self.cluster.start(rack)
        self.check()

    def rotate_keys(self):
        def versions():
            return {it.get("bucket"): it["versions"][-1]["number"] for it in self.an.command("kms", "show")["keks"]}

        before, old = versions(), self.cluster.key[0]
        self.an.command("rekey", "--bucket", BUCKET, "--reason", "a year has passed")
        self.an.command("kms", "rekey-secrets")
        approved(self.an, self.binh, "session-key", "rotate")
        new = approved(self.mai, self.an, "key", "rotate", old)
        self.cluster.key = new["access_key"], new["secret_key"]
        self.check()
        self.mai.command("key", "revoke", old)
        until(lambda: versions()[BUCKET] > before[BUCKET], "the bucket has a new KEK", 30)
        self.check()

    def restart_in_turn(self, *options):
        # A write leaves out a node that stalls for half a second, and a restart is refused until repair has made up for that.
        until(lambda: "R301" not in codes(self.long), "nothing is left to repair", 120)
        starts = [node.log.read_text().count('"node_started"') for node in self.cluster.nodes]
        code, answer = attempt(self.long, "upgrade", "start", "--settle", "0s", *options)
        assert code == 0, str(answer)
        assert [node.log.read_text().count('"node_started"') - 1 for node in self.cluster.nodes] == starts
        self.check()

    def change_a_setting(self):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.folder / "release"], check=True)
        key = (self.folder / "release.pub").read_text().strip()
        for node in self.cluster.nodes:
            (node.folder / "conf.d").mkdir()
            text = f'[security]\nrelease_key = "{key}"\nrelease_checksums = "{self.folder}/SHA256SUMS"\n'
            (node.folder / "conf.d/release.toml").write_text(text)
        self.restart_in_turn("--settings")

    def replace_an_officer(self):
        evidence, folder = self.folder / "plan.pdf", self.folder / "attestations"
        evidence.write_text("the plan")

        def attested_by(officer):
            if officer:
                officer.command("compliance", "attest", "C40", "--file", evidence, "--until", "300d", "--out", folder)
            items = attempt(self.an, "compliance", "report", "--out", self.folder / "report", "--attestations", folder)[1]["items"]
            return next(it["result"] for it in items if it["id"] == "C40")

        assert attested_by(self.binh) == "attested"
        approved(self.an, self.binh, "access", "add", "chi", "--role", "security-officer", "--out", self.cluster.home("chi") / "plinth")
        self.an.command("access", "revoke", "binh")
        self.binh = self.cluster.of("chi")
        assert [attested_by(None), attested_by(self.binh)] == ["fail", "attested"]
        self.check()

    def restore_a_bucket(self):
        self.s3("create_bucket", Bucket="photos")
        version = self.s3("put_object", Bucket="photos", Key="cat", Body=body_of("cat"))["VersionId"]
        self.check("C50")
        self.agent("backup create")
        self.s3("delete_object", Bucket="photos", Key="cat", VersionId=version)
        self.s3("delete_bucket", Bucket="photos")
        approved(self.an, self.binh, "backup", "grant", "restorer", "--restore", "--out", self.folder / "restore-grant")
        self.agent("backup create")
        self.agent("backup restore bucket photos --to restore-grant/profile.toml")
        self.an.command("backup", "revoke", "restorer")
        assert self.s3("get_object", Bucket="photos", Key="cat")["Body"].read() == body_of("cat")
        self.mai.command("label", "set", "photos", *LABEL)
        self.check()

    def upgrade(self):
        installed = self.cluster.installed
        installed.unlink()
        shutil.copy(self.cluster.plinth, installed)
        with installed.open("ab") as program:
            program.write(b"another build")
        assert "not signed" in str(self.long.command("upgrade", "check", wanted=8))
        (self.folder / "SHA256SUMS").write_text(f"{hashlib.sha256(installed.read_bytes()).hexdigest()}  plinth\n")
        sign(self.folder / "release", self.folder / "SHA256SUMS")
        self.restart_in_turn()


@pytest.mark.seconds(400)
def test_the_report_is_true_and_the_client_goes_on_after_each_task(service):  # noqa: F811
    year = Year(service)
    year.s3("create_bucket")
    with year.load():
        year.finish_the_first_day()
        year.renew_every_certificate()
        year.replace_a_drive()
        year.add_a_machine()
        year.lose_a_rack()
        year.rotate_keys()
        year.change_a_setting()
        year.replace_an_officer()
        year.restore_a_bucket()
        year.upgrade()
    assert year.errors == [] and all(map(year.is_intact, year.written))
    assert [it["approved_by"] for it in records(year.an, action="AllowWipe") if it["outcome"] == "done"] == ["an"]
    archive(year.an)
    report = year.report()
    assert report["C34"]["result"] == "pass"
    print(f"       {len(year.written)} objects; the last report: {dict(collections.Counter(it['result'] for it in report.values()))}")
