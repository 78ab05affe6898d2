"""Certificates that end: renewal under load, nodes that are denied, a cluster that is dark already.

PLINTH_CERTIFICATE_SECONDS: how long certificates are valid in the test under load (24 unless told);
PLINTH_CERTIFICATE_LOAD_SECONDS: how long the load lasts (two renewals and a bit unless told).
"""

import contextlib
import os
import ssl
import subprocess
import time
import tomllib
import urllib.error
import urllib.request

import pytest

import wire
from cluster import answer_of, url_of
from load import Load
from polling import let_pass, polls, until

LIFETIME = float(os.environ.get("PLINTH_CERTIFICATE_SECONDS", "24"))
# Renewal comes at 0.62 to 0.67 of a life, and once more after that.
LOAD_SECONDS = float(os.environ.get("PLINTH_CERTIFICATE_LOAD_SECONDS", str(LIFETIME * 1.6)))
# A denied node's connections end with the next look at the list, which comes with the map.
DENIED_WITHIN_SECONDS = 15
ACKS_MIN = 20


class CertificateTest:
    """A test with a cluster of its own, of as few processes as show the matter."""

    @pytest.fixture(autouse=True)
    def clusters_of_its_own(self, new_cluster):
        self.cluster_of = lambda lifetime, **nodes: new_cluster(certificate_lifetime=lifetime, **nodes)

    def renewals(self, node):
        return node.log.read_text(errors="replace").count('"certificate_taken"')


@pytest.mark.alone
class TestRenewal(CertificateTest):
    client = "certificates renewed"

    def test_no_request_fails_while_every_certificate_is_renewed_twice(self):
        cluster = self.cluster_of(f"{LIFETIME:.0f}s", meta=3, storage=5)
        cluster.start(cluster.nodes)
        with Load(cluster, clients=4) as load:
            assert load.wait_for_acks(ACKS_MIN), f"no load: {load.problems()}"
            for _ in polls(LOAD_SECONDS, every=0.5):
                assert load.wait_for_acks(1, seconds=10), f"writes stopped: {load.problems()}"
        for node in cluster.nodes:
            assert self.renewals(node) >= 2, f"{node.name} renewed too seldom:\n{node.log_tail()}"
            [ratio] = node.metric("plinth_certificate_life_ratio")
            assert ratio < 1.0, node.name
        refused = {reason: count for client in load.clients for reason, count in client.refusals.items()}
        unknown = [key for client in load.clients for key, state in client.keys.items() if state.maybe]
        problems, count = load.check_everything()
        print(f"    {len(load.acks())} writes over {LOAD_SECONDS:.0f} s, {count} keys, renewals a node "
              f"{[self.renewals(node) for node in cluster.nodes]}", flush=True)
        assert (refused, unknown, load.problems(), problems) == ({}, [], [], [])
        listed = [row for row in cluster.command("cert", "list")["items"] if row["state"] == "VALID"]
        assert {row["owner"] for row in listed} - {"operator (of plinth init)"} == {n.name for n in cluster.nodes}


@pytest.mark.seconds(25)
class TestDark(CertificateTest):
    client = "certificates ended"

    def test_a_cluster_whose_certificates_have_ended_comes_back_by_reissue(self):
        cluster = self.cluster_of("16s", meta=1, storage=2)
        cluster.start(cluster.nodes)
        s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
        s3.make_bucket("dark")
        s3.put("dark", "key", b"kept" * 5000)
        for node in cluster.nodes:
            node.stop()
        let_pass(17, "the certificates end")
        meta, gateway = cluster.of_role("meta")[0], cluster.of_role("gateway")[0]
        checked = subprocess.run(
            [cluster.plinth, "config", "check", "--config", meta.config], capture_output=True, text=True, timeout=30,
        )
        assert checked.returncode != 0
        assert "plinth cert reissue" in checked.stderr
        for node in cluster.nodes:
            node.start()
        until(lambda: "certificate expired" in self.readiness(gateway), "the gateway says why it is not ready", 20)
        assert "certificate_ended" in gateway.log.read_text(errors="replace")
        folders = [word for node in cluster.nodes for word in ("--node", node.folder)]
        words = [cluster.plinth, "cert", "reissue", "--config", meta.config, "--days", "1", *map(str, folders)]
        reissued = subprocess.run([*words, "--output", "json"], capture_output=True, text=True, timeout=30)
        assert reissued.returncode == 0, reissued.stderr
        assert len(answer_of(cluster.plinth, reissued.stdout)["items"]) == len(cluster.nodes)
        # Nobody starts again: running nodes take the new certificates.
        cluster.wait_ready()
        assert s3.get("dark", "key") == b"kept" * 5000
        s3.put("dark", "after", b"new")

    def readiness(self, node):
        try:
            with urllib.request.urlopen(url_of(node.health) + "/health/ready", timeout=2) as answer:
                return answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.read().decode()
        except (OSError, urllib.error.URLError):
            return ""


class TestDenied(CertificateTest):
    client = "denied nodes, revoked certificates"

    def test_a_denied_node_is_put_out_and_comes_back_and_a_revoked_operator_does_not(self):
        cluster = self.cluster_of("90d", meta=1, storage=3, gateway=2)
        cluster.start(cluster.nodes)
        s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
        s3.make_bucket("denied")
        s3.put("denied", "before", b"x" * 300_000)
        second = cluster.of_role("gateway")[1]
        other = wire.S3(second.endpoint, cluster.access_key, cluster.secret_key)
        other.put("denied", "other", b"y")

        cluster.command("node", "deny", "g2")
        until(lambda: not second.is_ready(), "the denied gateway is put out", DENIED_WITHIN_SECONDS)
        impatient = wire.S3(second.endpoint, cluster.access_key, cluster.secret_key, attempts=1)
        with pytest.raises((wire.Refused, wire.Unknown)):
            impatient.get("denied", "other")
        s3.put("denied", "meanwhile", b"z" * 300_000)
        cluster.command("node", "undeny", "g2")
        cluster.wait_ready([second])
        assert other.get("denied", "meanwhile") == b"z" * 300_000
        cluster.command("node", "deny", "m1", wanted=1)

        folder = cluster.folder / "mai"
        made = cluster.command("cert", "operator", "mai", "--dir", folder)
        owned = {row["serial"]: row for row in cluster.command("cert", "list")["items"]}
        assert (owned[made["serial"]]["owner"], owned[made["serial"]]["state"]) == ("operator mai", "VALID")
        mine = next(row["serial"] for row in owned.values() if row["own"])
        cluster.command("cert", "revoke", mine, wanted=6)

        def as_mai():
            words = [cluster.plinth, "--profile", str(folder / "profile.toml"), "--output", "json", "bucket", "list"]
            return subprocess.run(words, capture_output=True, text=True, timeout=90)

        asked = as_mai()
        assert asked.returncode == 0, asked.stderr
        cluster.command("cert", "revoke", made["serial"])
        deadline = time.monotonic() + DENIED_WITHIN_SECONDS
        while asked.returncode == 0 and time.monotonic() < deadline:
            asked = as_mai()
        assert asked.returncode != 0, f"the revoked operator is not refused: {asked.stdout}"

    def test_a_refused_join_leaves_its_token_good_and_a_withdrawn_one_admits_nobody(self):
        cluster = self.cluster_of("90d", meta=1, storage=1)
        cluster.start(cluster.nodes)
        token = cluster.command("cluster", "token", "create", "--roles", "storage")
        file = cluster.folder / "token"
        file.write_text(token["token"])

        def join(name, roles, folder, wanted):
            return cluster.command(
                "join", "--token-file", file, "--meta", token["meta"], "--roles", roles, "--name", name,
                "--data", cluster.folder / folder, "--listen", f"127.0.0.1:{cluster.free_port()}",
                "--health", f"127.0.0.1:{cluster.free_port()}", "--segment-mib", 64, wanted=wanted,
            )

        join("s1", "storage", "taken", 6)
        join("m2", "meta", "roles", 4)
        join("s2", "storage", "good", 0)
        [used] = cluster.command("cluster", "token", "list")["items"]
        assert (used["id"], used["admitted"]) == (token["id"], "s2")
        join("s3", "storage", "again", 4)
        token = cluster.command("cluster", "token", "create", "--roles", "storage")
        file.write_text(token["token"])
        cluster.command("cluster", "token", "revoke", token["id"])
        join("s3", "storage", "withdrawn", 4)


class TestFilesThatWouldNotStart:
    client = "a certificate that does not match its key; a disk with a relative path"

    def test_status_and_doctor_warn_until_the_pair_matches_again(self, new_cluster):
        cluster = new_cluster(meta=1, storage=1)
        gateway = cluster.node("g1")
        pairs = [(cluster.folder / f"{name}.crt", cluster.folder / f"{name}.key") for name in ("first", "second")]
        for certificate, key in pairs:
            new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
            subprocess.run([*new, "-subj", "/CN=s3", "-keyout", key, "-out", certificate], check=True, capture_output=True)
        gateway.settings |= {"PLINTH__GATEWAY__TLS_CERTIFICATE": str(pairs[0][0]), "PLINTH__GATEWAY__TLS_PRIVATE_KEY": str(pairs[0][1])}
        cluster.start(cluster.nodes)

        def is_told():
            return "S215" in {reason["code"] for reason in cluster.command("status")["reasons"]}

        def has_read_the_pair():
            with contextlib.suppress(OSError):
                return ssl.get_server_certificate(wire.S3(gateway.endpoint, "", "").socket_address[:2], timeout=10)
            return None

        until(has_read_the_pair, "the gateway shows its certificate")
        pairs[1][0].replace(pairs[0][0])
        until(is_told, "status warns", 30)
        assert gateway.is_ready() and gateway.metric("plinth_health_check", code="S215") == [1]
        assert "would not start again" in str(cluster.offline("--profile", cluster.profile, "doctor")[1])
        pairs[1][1].replace(pairs[0][1])
        until(lambda: not is_told(), "the warning ends", 30)

    def test_a_node_that_joined_with_a_relative_disk_starts(self, new_cluster):
        cluster = new_cluster(meta=1, storage=1)
        cluster.start(cluster.nodes)
        (cluster.folder / "drives" / "a").mkdir(parents=True)
        with contextlib.chdir(cluster.folder):
            node = cluster.admit("s2", "storage", options=["--disk", "drives/a"])
        cluster.start([node])
        assert (cluster.folder / "drives" / "a" / "superblock").exists()


class TestJoining:
    client = "plinth join"

    def test_a_node_that_is_ready_admits_others(self, new_cluster):
        """The gateway and the rest of a node find the cluster each by itself, after pauses of their own."""
        cluster = new_cluster(meta=1, storage=1)
        cluster.start(cluster.nodes)
        both = cluster.admit("both", "meta", "gateway", options=["--s3", cluster.free_address()])
        address = tomllib.loads((both.folder / "plinth.toml").read_text())["transport"]["listen"]
        for name in [f"s{number}" for number in range(2, 8)]:
            (token := cluster.folder / "token").write_text(cluster.command("cluster", "token", "create", "--roles", "storage")["token"])
            cluster.node("m1").stop()
            both.start()
            until(both.readiness, "the node runs")
            cluster.node("m1").start()
            until(both.is_ready, "the node is ready", every=0.002)
            own = ["--name", name, "--data", cluster.folder / name, "--listen", cluster.free_address(), "--health", cluster.free_address()]
            cluster.command("join", "--token-file", token, "--meta", address, "--roles", "storage", "--segment-mib", 64, *own)
            both.stop()
