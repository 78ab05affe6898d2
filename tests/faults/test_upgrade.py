"""A cluster of an earlier version is upgraded node by node under load, and then heals. PLINTH_OLD is that version's program."""

import json
import os
import subprocess

import pytest

import wire
from backups import Domain
from cluster import Cluster
from load import Load
from polling import until
from test_heal import HEALED_SECONDS_MAX, TOLD_SECONDS_MAX, HealTest, codes, is_whole
from test_versions import ENABLED, put_version, send_document, versions

OLD = os.environ.get("PLINTH_OLD")
SSE = "x-amz-server-side-encryption"


def level_of(program):
    return json.loads(subprocess.run([program, "--output", "json", "version"], capture_output=True).stdout)["feature_level"]


@pytest.mark.skipif(not OLD, reason="needs an earlier version: make faults PLINTH_OLD=PROGRAM")
class TestUpgrade(HealTest):
    client = "a cluster of an earlier version"

    @pytest.fixture(autouse=True)
    def cluster_of_its_own(self):
        with Cluster(OLD) as self.cluster:
            yield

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
