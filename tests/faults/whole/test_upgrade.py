"""A cluster of an earlier version is upgraded node by node under load, and then heals. PLINTH_OLD is that version's program."""

import os
import subprocess

import pytest

import wire
from backups import Domain
from cluster import Cluster, ClusterError, level_of
from load import Load
from polling import let_pass, until
from test_heal import HEALED_SECONDS_MAX, TOLD_SECONDS_MAX, HealTest, codes, is_whole
from test_versions import ENABLED, put_version, send_document, versions

OLD = os.environ.get("PLINTH_OLD")
SSE = "x-amz-server-side-encryption"


@pytest.mark.skipif(not OLD, reason="needs an earlier version: make faults PLINTH_OLD=PROGRAM")
class TestUpgrade(HealTest):
    client = "a cluster of an earlier version"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self):
        with Cluster(OLD) as self.cluster:
            yield

    def restart(self, program, nodes):
        for node in nodes:
            node.stop()
            node.plinth = program
            self.cluster.start([node])

    def test_there_is_a_way_back_until_it_is_finalized(self, plinth):
        cluster, old, new = self.cluster, level_of(OLD), level_of(plinth)
        if old == new or old < 9:
            pytest.skip("needs an earlier version of a lower feature level, from 9 on")
        cluster.plinth, written = plinth, []
        confirm = ["upgrade", "finalize", "--confirm", cluster.command("status")["cluster"]]

        def write_and_read():
            s3 = self.connect()
            s3.attempts = 20
            s3.make_bucket(bucket := f"round-{len(written)}")
            s3.put(bucket, "key", content := os.urandom(100_000))
            written.append((bucket, content))
            assert all(s3.get(bucket, "key") == content for bucket, content in written)

        def put_with_token():
            s3 = self.connect()
            s3.attempts = 20
            headers = {SSE: "aws:kms", "x-amz-client-token": "once"}
            return s3.request("PUT", "/round-0/repeated", body=written[0][1], headers=headers)[1]["etag"]

        write_and_read()
        if old >= 10:
            # Such nodes tell their level, so there is nothing to refuse until one of them is newer.
            unchanged = cluster.command(*confirm)
            assert (unchanged["feature_level"], unchanged["changed"]) == (old, False)
            self.restart(plinth, [cluster.node("s1")])
        assert "older version" in cluster.command(*confirm, wanted=6)["message"]
        self.restart(plinth, cluster.nodes)
        write_and_read()
        until(lambda: cluster.command("upgrade", "status")["can_finalize"], "all nodes answer")
        assert cluster.command("upgrade", "finalize")["changed"] is False
        if old < 10:
            assert "by hand" in cluster.command("upgrade", "start", wanted=6)["message"]
        let_pass(5, "earlier leaders raised the level within seconds")
        assert cluster.command("upgrade", "status")["feature_level"] == old
        self.restart(OLD, cluster.nodes)
        write_and_read()
        self.restart(plinth, cluster.nodes)
        self.wait_for(lambda status: set(codes(status)) <= {"M113"}, HEALED_SECONDS_MAX, "all nodes are back")
        etag = put_with_token()
        finalized = cluster.command(*confirm)
        assert all("needs_feature_level" in (node.folder / "data/disks.toml").read_text() for node in cluster.nodes), "at once"
        for node in map(cluster.node, ["m1", "s1", "g1"]):
            node.stop()
            refused = subprocess.run([OLD, "server", "--config", node.config], capture_output=True, text=True, timeout=60)
            assert refused.returncode != 0 and "feature_level" in refused.stderr.replace(" ", "_"), refused
            cluster.start([node])
        cluster.plinth = OLD
        with pytest.raises(ClusterError, match="plinth join .*too old"):
            cluster.admit("s7", "storage")
        cluster.plinth = plinth
        cluster.join("s7", "storage")
        write_and_read()
        assert put_with_token() == etag, "a request that is repeated across the finalization is recognised"
        assert (finalized["feature_level"], finalized["changed"]) == (new, True)

    def test_it_opens_heals_and_keeps_every_object(self, plinth, tmp_path):
        self.put_objects()
        tenant = self.caller("--account", "tenant")
        tenant.make_bucket("tenants")
        tenant.put("tenants", "key", b"theirs")
        self.cluster.plinth = plinth
        load = Load(self.cluster, clients=2)
        for client in load.clients:
            # They outlast an election and the start of the only gateway.
            client.s3.attempts = 20
        with load:
            # Old gateways meet new storage nodes, and new gateways old ones.
            for node in map(self.cluster.node, ["m1", "m2", "m3", "s1", "s2", "s3", "g1", "s4", "s5", "s6"]):
                if node.name == "s6":
                    # Its connection was to the old gateway.
                    tenant.close()
                    # s6 would store fragments without their keys, or their version ids.
                    if level_of(OLD) < 7:
                        with pytest.raises(wire.Refused, match="NotImplemented"):
                            tenant.request("PUT", "/tenants/early", body=b"secret", headers={SSE: "AES256"})
                    if level_of(OLD) < 6:
                        with pytest.raises(wire.Refused, match="OperationAborted"):
                            send_document(tenant, "PUT", "/tenants", "versioning", ENABLED)
                node.kill()
                node.plinth = plinth
                self.cluster.start([node])
                load.wait_for_answers()
            self.cluster.plinth = plinth
            self.cluster.command("upgrade", "finalize", "--confirm", self.cluster.command("status")["cluster"])
            self.wait_for(lambda status: "M113" not in codes(status), HEALED_SECONDS_MAX, "the level is raised")
            self.check_accounts(tenant)
            self.check_versions(tenant)
            self.check_backup(tenant, tmp_path)
            if level_of(OLD) < 7:
                self.check_encryption(tenant)
            self.lose_disk("s1")
            self.wait_for(lambda status: "D201" in codes(status), TOLD_SECONDS_MAX, "the loss is told")
            self.cluster.command("disk", "replace", "s1/d0")
        self.wait_for(is_whole, HEALED_SECONDS_MAX, "everything is rebuilt")
        stripes = self.cluster.command("census", "run", "--wait")["stripes"]
        assert stripes.pop("whole") and not any(stripes.values()), stripes
        self.read_without(["s2", "s3"], load)

    def caller(self, *holder):
        key = self.cluster.command("key", "create", *holder)
        return wire.S3(self.cluster.endpoint, key["access_key"], key["secret_key"])

    def check_accounts(self, tenant):
        """An old key opens its own account's buckets, which stay closed to others, and that account can have users."""
        tenant.attempts = 20
        assert tenant.get("tenants", "key") == b"theirs"
        self.cluster.command("user", "create", "new", "--account", "tenant")
        for other in [self.caller("--account", "root"), self.caller("--account", "tenant", "--user", "new")]:
            with pytest.raises(wire.Refused, match="AccessDenied"):
                other.get("tenants", "key")

    def check_versions(self, tenant):
        """An old object becomes its key's null version."""
        send_document(tenant, "PUT", "/tenants", "versioning", ENABLED)
        new = put_version(tenant, "tenants", "key", b"new")
        assert versions(tenant, "tenants") == [("key", new), ("key", "null")]
        assert tenant.request("GET", "/tenants/key", {"versionId": "null"})[2] == b"theirs"

    def check_backup(self, tenant, folder):
        """What the earlier version has written is backed up and restored."""
        domain = Domain(self.cluster, folder)
        domain.create()
        domain.restore(self.cluster, "bucket", "tenants", "--as", "restored")
        assert tenant.request("GET", "/restored/key", {"versionId": "null"})[2] == b"theirs"
        self.cluster.command("backup", "revoke", "vault")

    def check_encryption(self, tenant):
        """New objects are encrypted at once, and old ones by a job."""

        def encryption(**query):
            return tenant.request("HEAD", "/tenants/key", query)[1].get(SSE)

        assert (encryption(), encryption(versionId="null")) == ("AES256", None)
        job = self.cluster.command("job", "start", "encrypt")["id"]
        until(lambda: self.cluster.command("job", "show", job)["result"], "the job ends", HEALED_SECONDS_MAX)
        assert self.cluster.command("job", "show", job)["state"] == "done"
        assert encryption(versionId="null") == "AES256"
        assert tenant.request("GET", "/tenants/key", {"versionId": "null"})[2] == b"theirs"
