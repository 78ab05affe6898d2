"""The demands of the profile's second edition, and the checks of the compliance report that go with them."""

import http.client
import json
import os
import ssl
import subprocess
import urllib.request

import pytest

from backups import Domain
from cluster import SEGMENT_MIB
from combined import connect, make_bucket
from daemons import listens, running
from people import add, approved, archive, attempt, enforce_roles, records
from polling import until
from test_controls import expect, report
from test_evidence import restart
from test_kms import SoftHsm, configured
from test_profile_drives import as_encrypted

pytestmark = pytest.mark.seconds(20)

DAY_SECONDS = 86_400


def evidence(operator, control):
    return "; ".join(report(operator)[control]["evidence"])


def started(new_cluster, **shape):
    cluster = new_cluster(**{"single": True} | shape)
    cluster.start(cluster.nodes)
    return cluster


@pytest.fixture
def new_profiled(new_cluster, tmp_path, monkeypatch):
    """Makes clusters of one node whose settings meet the profile. Their root keys end, and nothing is enforced yet."""

    def make(**shape):
        cluster = new_cluster(single=True, kms=["--kms", kms.file, "--security-profile", "vn-l3"], **shape)
        made = cluster.command("cert", "s3", "--name", cluster.host, "--out", cluster.folder / "s3", "--new-ca")
        cluster.authority = made["s3_ca"]
        cluster.nodes[0].settings = {
            "PLINTH__AUDIT__SYSLOG": cluster.free_address(),
            "PLINTH__AUDIT__CA_CERTIFICATE": made["s3_ca"],
            "PLINTH__GATEWAY__TLS_CERTIFICATE": made["certificate"],
            "PLINTH__GATEWAY__TLS_PRIVATE_KEY": made["private_key"],
            "PLINTH__SECURITY__SELF_ENCRYPTING_DRIVES": "true",
        }
        cluster.start(cluster.nodes)
        cluster.command("key", "create", "--expires-in", "30d")
        cluster.command("key", "revoke", cluster.access_key)
        return cluster

    with configured(SoftHsm(tmp_path, monkeypatch), tmp_path) as kms:
        yield make


def test_every_access_key_ends_within_90_days(new_profiled):
    cluster = new_profiled()
    cluster.command("account", "set", "root", "--key-lifetime-days", 0)
    cluster.command("user", "create", "spark")
    endless = cluster.command("key", "create", "--user", "spark")["access_key"]
    people = enforce_roles(cluster, mai="account-administrator")
    an, mai = people["an"], people["mai"]
    expect(an, "fail", "C08")
    assert endless in an.command("compliance", "enforce", "vn-l3", wanted=4)["message"]
    mai.command("key", "disable", endless)
    an.command("compliance", "enforce", "vn-l3")
    assert "must end within 90 days" in mai.command("key", "enable", endless, wanted=4)["message"]
    assert "--key-lifetime-days 90" in mai.command("key", "create", "--user", "spark", wanted=4)["message"]
    mai.command("account", "set", "root", "--key-lifetime-days", 90)
    mai.command("key", "create", "--user", "spark")
    expect(an, "pass", "C08")


def test_a_long_certificate_of_a_node_fails_the_report_and_is_replaced(new_profiled):
    cluster = new_profiled(certificate_lifetime="200d")
    an = enforce_roles(cluster)["an"]
    until(lambda: "lasts beyond 90 days" in evidence(an, "C02"), "the report names the certificate", 30)
    an.command("compliance", "enforce", "vn-l3")
    node = cluster.nodes[0]

    def outlasts_90_days():
        check = ["openssl", "x509", "-in", node.folder / "node.crt", "-noout", "-checkend", str(91 * DAY_SECONDS)]
        return subprocess.run(check, capture_output=True).returncode == 0

    until(lambda: not outlasts_90_days(), "the node has a shorter certificate", 30)
    an.command("cert", "revoke", evidence(an, "C02").split("plinth cert revoke ")[1].split(";")[0])
    until(lambda: "no node has a certificate for more than 90 days" in evidence(an, "C02"), "the report is content", 30)
    assert cluster.offline("cert", "reissue", "--config", node.config, "--days", 300)[0] == 0 and not outlasts_90_days()


def test_a_wipe_needs_a_second_person_once_the_profile_is_enforced(new_profiled):
    cluster = new_profiled()
    people = enforce_roles(cluster, long="operator")
    an, long = people["an"], people["long"]
    expect(an, "fail", "C13")
    an.command("compliance", "enforce", "vn-l3")
    expect(an, "partial", "C13")
    folder = cluster.folder / "spare"
    folder.mkdir()
    long.command("disk", "add", "n1", folder)
    spare = next(it["name"] for it in long.command("disk", "list")["items"] if not it["groups"])
    wipe = ["disk", "wipe", spare, "--confirm", spare]
    assert attempt(long, *wipe, "--because", "too early")[0] != 0 and an.command("access", "proposals")["items"] == []
    long.command("disk", "retire", spare, "--confirm", spare)
    assert "takes a second person" in long.command(*wipe, wanted=4)["message"]
    if old := os.environ.get("PLINTH_OLD"):
        # An older program asks the node at once.
        assert subprocess.run([old, "--profile", long.profile, *wipe], capture_output=True).returncode != 0
    assert list(folder.iterdir())
    approved(long, an, *wipe)
    assert not list(folder.iterdir())
    assert f"the disk {spare} " in an.command("access", "proposals")["items"][0]["statement"]


def test_a_script_has_narrow_rights_and_a_short_life(new_cluster):
    cluster = started(new_cluster)
    _, refusal = attempt(cluster, "access", "add", "ansible", "--role", "automation", "--out", cluster.folder / "a")
    assert "1 to 7 days" in refusal["message"]
    script = add(cluster, "ansible", "automation", "--days", 1)
    sealed = add(cluster, "sealed", "emergency")
    for name in "an", "binh":
        add(cluster, name, "security-officer", "--with-login")
    cluster.command("access", "enforce", "--confirm", cluster.command("status")["cluster"])
    expect(sealed, "pass", "C05")
    assert "ansible is an identity for automation until" in evidence(sealed, "C05")
    script.command("status")
    approved(script, sealed, "cluster", "token", "create", "--roles", "storage", "--names", "s7,s8")
    (cluster.folder / "spare").mkdir()
    script.command("disk", "add", "n1", cluster.folder / "spare")
    for words in "disk drain n1/d0", "disk retire n1/d1 --confirm n1/d1", "node deny n1", "key list", "audit tail", "clock confirm":
        assert attempt(script, *words.split())[0] in (4, 9), words
    assert "ansible" in str(records(sealed, action="CreateJoinToken"))


def test_the_health_port_speaks_https(new_cluster, tmp_path):
    cluster = started(new_cluster)
    node = cluster.nodes[0]
    expect(cluster, "partial", "C16")
    made = cluster.command("cert", "s3", "--name", cluster.host, "--out", tmp_path / "s3")
    port = node.health.rsplit(":", 1)[1]
    # Linux takes this name for a loopback address, and Plinth can't know that.
    listen = {"PLINTH__OBSERVABILITY__LISTEN": f"0x7f000001:{port}"}
    restart(cluster, node, listen)
    assert "its health port is plain HTTP" in evidence(cluster, "C16")
    node.stop()
    node.settings = listen | {
        "PLINTH__OBSERVABILITY__TLS_CERTIFICATE": made["certificate"],
        "PLINTH__OBSERVABILITY__TLS_PRIVATE_KEY": made["private_key"],
    }
    node.start()
    until(lambda: attempt(cluster, "status")[0] == 0, "the node serves", 30)
    trust = ssl.create_default_context(cafile=made["s3_ca"])
    with urllib.request.urlopen(node.health.replace("http:", "https:") + "/metrics", context=trust) as answer:
        assert 'plinth_certificate_expiry_timestamp_seconds{purpose="health"}' in answer.read().decode()
    with pytest.raises((OSError, http.client.HTTPException)):
        urllib.request.urlopen(node.health + "/metrics")
    assert "every health port has TLS" in evidence(cluster, "C16")


@pytest.mark.parametrize(("state", "result"), [(0, "partial"), (5, "fail"), (-1, "fail")], ids=["synchronised", "not", "refused"])
def test_the_report_has_what_the_kernel_says_of_its_clock(new_cluster, tmp_path, state, result):
    """A library stands in for the kernel, whose clock a test must not touch."""
    source = f"int adjtimex(void *times) {{ return {state}; }}"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", tmp_path / "clock.so", "-x", "c", "-"], input=source, text=True, check=True)
    cluster = new_cluster(single=True)
    cluster.nodes[0].settings = {"LD_PRELOAD": str(tmp_path / "clock.so")}
    cluster.start(cluster.nodes)
    expect(cluster, result, "C38")


def test_a_trail_that_will_not_fit_fails_the_report(new_cluster):
    cluster = started(new_cluster, single=False, meta=1, storage=1, options=["--segment-mib", 16, "--capacity-mib", 256])
    s3 = connect(cluster)
    make_bucket(s3, "lake", {"a": b"1"})
    archive(cluster)
    expect(cluster, "pass", "C36")
    for _ in range(1500):
        s3.put_object(Bucket="lake", Key=os.urandom(450).hex())
    forecast = archive(cluster)["forecast"]
    assert forecast["retained_bytes"] == 400 * forecast["archived_bytes"] > 256 << 20
    expect(cluster, "fail", "C36")


@pytest.mark.system
def test_a_plain_drive_of_an_agent_or_a_console_fails_the_report(new_cluster, tmp_path):
    cluster = new_cluster(meta=1, storage=1, options=["--segment-mib", SEGMENT_MIB])
    launcher = as_encrypted(cluster, cluster.folder, tmp_path)
    for node in cluster.nodes:
        node.launcher = launcher
    cluster.start(cluster.nodes)
    expect(cluster, "pass", "C23")
    port = cluster.free_port()
    config = cluster.command("console", "init", "--dir", tmp_path / "console", "--url", f"https://{cluster.host}:{port}")["config"]
    serve = [cluster.plinth, "console", "serve", "--config", config]
    for way, result in ([], "fail"), (launcher, "pass"):
        with running([*way, *serve], tmp_path / "console.log", lambda: listens(port)):
            expect(cluster, result, "C23")
    Domain(cluster, tmp_path).create()
    expect(cluster, "fail", "C23")
    assert "the agent " in evidence(cluster, "C23")


def test_a_standby_without_the_profile_fails_the_report(new_profiled, tmp_path):
    hanoi, saigon = new_profiled(), new_profiled()
    hanoi.command("account", "create", "sales")
    for key in hanoi.command("key", "list", "--account", "sales")["items"]:
        hanoi.command("key", "revoke", key["access_key"])
    people = enforce_roles(hanoi, mai="account-administrator")
    people["an"].command("compliance", "enforce", "vn-l3")

    def pairing(name, other, side):
        url = other.endpoint.replace("http:", "https:")
        words = ["site", "pair", name, "--as", side, "--url", url, "--ca-certificate", other.authority]
        return [*words, "--secret-file", tmp_path / "secret", "--account", "sales"]

    saigon.command(*pairing("hanoi", hanoi, "standby"))
    approved(people["mai"], people["an"], *pairing("saigon", saigon, "source"))
    assert "may enforce no profile" in json.dumps(people["an"].command("access", "proposals"))
    until(lambda: "the standby saigon enforces no profile" in evidence(people["an"], "C44"), "the report knows", 30)
    enforce_roles(saigon)["an"].command("compliance", "enforce", "vn-l3")
    until(lambda: "says that it enforces vn-l3" in evidence(people["an"], "C44"), "the report knows", 30)
