"""Each control of the compliance report that can pass is seen to pass in a real cluster, and to fail in the same one."""

import datetime
import json
import pathlib
import tomllib

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

import loopback
import wire
from agencies import Agency
from backups import Domain
from combined import connect, erase, make_bucket
from fronts import Front, context_of
from people import add, archive, attempt, is_admitted
from polling import until, watch
from siem import Siem
from test_evidence import restart, spool_of
from test_kms import seeing_swap, write_secret

CATALOGUE = tomllib.loads((pathlib.Path(__file__).parents[3] / "crates/admin/src/security/compliance/controls.toml").read_text())
# By the test that breaks them.
PEOPLE, NODES, REQUESTS, AGES = "C01 C02 C03 C05 C08 C15 C45", "C07 C24 C29 C34 C41 C43", "C09 C10 C11 C17 C28 C47 C51", "C12 C21"
# test_profile_demands.py breaks these.
DEMANDS = "C23 C36"


def report(operator, *options):
    return {it["id"]: it for it in attempt(operator, "compliance", "report", "--out", operator.folder / "report", *options)[1]["items"]}


def expect(operator, result, controls, *options):
    def others():
        return [it for name, it in report(operator, *options).items() if name in controls.split() and it["result"] != result]

    watch(others, lambda it: not it, f"{controls}: {result}", 30, every=1)


def test_no_control_passes_without_a_test_that_breaks_it():
    can_pass = {name for name, it in CATALOGUE.items() if "checks" in it and "lacks" not in it}
    assert can_pass == set(f"{PEOPLE} {NODES} {REQUESTS} {AGES} {DEMANDS}".split())


@pytest.mark.seconds(30)
def test_the_controls_of_people_and_keys(new_cluster, tmp_path):
    cluster = new_cluster(single=True)
    cluster.start(cluster.nodes)
    expect(cluster, "fail", f"{PEOPLE} C04 C44 C49")
    cluster.command("ca", "rotate", "--root", tmp_path / "root", "--new-root", "--patience", "40s")
    cluster.command("key", "create", "--expires-in", "30d")
    for name in "an", "binh":
        add(cluster, name, "security-officer", "--with-login")
    sealed = add(cluster, "sealed", "emergency")
    add(cluster, "long", "operator")
    cluster.command("access", "enforce", "--confirm", cluster.command("status")["cluster"])
    until(lambda: not is_admitted(cluster), "roles are enforced")
    expect(sealed, "fail", "C01 C05 C08")
    sealed.command("access", "revoke", "long")
    sealed.command("key", "revoke", cluster.access_key)
    sealed.command("quota", "set", "--account", "root", "--requests-per-second", 100)
    sealed.command("access", "review", "--confirm", sealed.command("access", "review")["digest"])
    expect(sealed, "pass", PEOPLE)


@pytest.mark.system
@pytest.mark.seconds(60)
def test_the_controls_of_nodes(new_cluster, request, tmp_path):
    cluster = new_cluster(storage=4, gateway=2, options=["--segment-mib", 16, "--code", "1+2"])
    siem, gateway = Siem(request.config.getoption("tools"), cluster), cluster.node("g1")
    sound = siem.settings | {"PLINTH__GATEWAY__LOCKOUT_SECONDS": "43200"}
    for node in cluster.nodes:
        node.settings = sound
    with siem.running():
        cluster.start(cluster.nodes)
        make_bucket(connect(cluster), "lake", {"a": b"1"})
        domain = Domain(cluster, tmp_path)
        domain.create()
        expect(cluster, "fail", "C43")
        domain.run("drill")
        archive(cluster)
        expect(cluster, "pass", NODES)
        expect(cluster, "pass", "C36")
        expect(cluster, "partial", "C35 C37")
    expect(cluster, "fail", "C35")
    connect(cluster).put_object(Bucket="lake", Key="true")
    gateway.stop()
    expect(cluster, "fail", "C41")
    spool_of(gateway).write_text(spool_of(gateway).read_text().replace("lake/true", "lake/fake"))
    gateway.settings, gateway.launcher = {"PLINTH__LOG__KEYS": "full"}, seeing_swap(tmp_path, "--map-root-user")
    cluster.start([gateway])
    expect(cluster, "fail", "C07 C24 C34 C36 C37 C56")
    gateway.stop()
    gateway.settings = {"PLINTH__TEST__CLOCK_OFFSET_MS": "3600000"}
    gateway.start()
    expect(cluster, "fail", "C29")


@pytest.mark.seconds(20)
def test_the_controls_of_requests(new_cluster, tmp_path):
    cluster = new_cluster(single=True)
    node, url = cluster.nodes[0], cluster.endpoint.replace("http:", "https:")
    cluster.start([node])
    s3, later = connect(cluster, attempts=3), datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
    s3.create_bucket(Bucket="canary", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="canary", Key="a", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=later)
    write_secret(tmp_path / "owner", f"{cluster.access_key}:{cluster.secret_key}")
    write_secret(tmp_path / "other", ":".join(Agency(cluster, "other").key))
    authority = cluster.command("cert", "s3", "--name", cluster.host, "--to", tmp_path / "s3")["s3_ca"]
    files = tmp_path / "s3/s3.crt", tmp_path / "s3/s3.key"
    probes = ["--owner-key", tmp_path / "owner", "--other-key", tmp_path / "other", "--canary", "canary/a", "--s3"]
    restart(cluster, node, {"PLINTH__GATEWAY__TLS_CERTIFICATE": str(files[0]), "PLINTH__GATEWAY__TLS_PRIVATE_KEY": str(files[1])})
    archive(cluster)
    expect(cluster, "pass", REQUESTS, *probes, url, "--s3-ca", authority)
    unchecked = [it for it in report(cluster, *probes, url, "--s3-ca", authority).values() if it["result"] == "not-checked"]
    assert len(unchecked) <= 10 and all(it["evidence"] for it in unchecked)

    def sign_anew(near, far):
        """A proxy that lends the owner's key to everybody."""
        method, path = near.recv(65536).decode().split()[:2]
        asked = AWSRequest(method, cluster.endpoint + path, {"Host": cluster.endpoint.removeprefix("http://")})
        S3SigV4Auth(Credentials(cluster.access_key, cluster.secret_key), "s3", "us-east-1").add_auth(asked)
        head = [f"{method} {path} HTTP/1.1", *map(": ".join, asked.headers.items()), "Connection: close", "\r\n"]
        far.sendall("\r\n".join(head).encode())
        near.sendall(far.makefile("rb").read())

    restart(cluster, node, {})
    with Front(context_of(files), int(url.rsplit(":", 1)[1]), sign_anew) as front:
        expect(cluster, "fail", "C09", *probes, f"https://{loopback.address(front.server_address[1])}", "--s3-ca", authority)
    s3.delete_public_access_block(Bucket="canary")
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::canary/*"}
    s3.put_bucket_policy(Bucket="canary", Policy=json.dumps({"Version": "2012-10-17", "Statement": [allow]}))
    expect(cluster, "fail", "C10 C11 C17 C47 C51 C52", *probes, cluster.endpoint)
    restart(cluster, node, {"PLINTH__TEST__INJECT": "IgnoreObjectLock"})
    expect(cluster, "fail", "C28", *probes, cluster.endpoint)


@pytest.mark.seconds(30)
def test_the_controls_of_ages(new_cluster):
    cluster = new_cluster(single=True)
    cluster.nodes[0].settings = {"PLINTH__TEST__CLOCK_OFFSET_MS": str(-370 * 86_400_000)}
    cluster.start(cluster.nodes)
    then = {"x-amz-date": f"{datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=370):%Y%m%dT%H%M%SZ}"}
    s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
    for name in "lake", "pond":
        s3.request("PUT", f"/{name}", headers=then)
        enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
        s3.request("PUT", f"/{name}", {"versioning": ""}, enabled, then)
        s3.put(name, "a", b"1", then)
    cluster.command("session-key", "rotate")
    cluster.command("bucket", "snapshot", "create", "lake", "monday")
    erase(cluster, "lake", "a")
    cluster.command("shred", "bucket", "pond", "--reason", "a test", "--confirm", "pond")
    expect(cluster, "pass", AGES)
    expect(cluster, "partial", "C22 C53")
    restart(cluster, cluster.nodes[0], {})
    expect(cluster, "fail", f"{AGES} C22 C53")
