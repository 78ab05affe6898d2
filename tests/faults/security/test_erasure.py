"""Erasures: what the certificate says, held against what can still be read."""

import json
import time

import pytest

from agencies import Agency, status_of
from backups import Domain, time_text
from locations import BUCKET, two_ways
from people import approved, enforce_roles
from polling import until, watch
from test_rekey import is_signed, started, versions


def start(bucket, *what):
    return ["erasure", "start", bucket, *what, "--confirm", bucket, "--reason", "request 114"]


def reached(cluster, erasure, field):
    return watch(lambda: cluster.command("erasure", "show", erasure["id"]), lambda it: it[field], field, 120)


def copies(erasure):
    return sorted(it["name"].split("?")[0] for it in erasure["copies"] if not it["confirmed"])


def keys_of(s3, bucket, kind="Versions"):
    return [it["Key"] for it in s3.list_object_versions(Bucket=bucket).get(kind, [])]


@pytest.mark.seconds(30)
class TestErasure:
    client = "erasures"

    def test_the_certificate_names_every_copy_until_none_is_left(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=1, storage=3)
        started(cluster)
        police, stays = Agency(cluster, "police"), {"index/7.bak": b"b", "people/70/a": bytes(20_000)}
        s3, bucket = police.s3, police.bucket("residents", {"people/7/shown": b"s", **stays}, ObjectLockEnabledForBucket=True)
        cluster.command("bucket", "snapshot", "create", bucket, "then")
        cluster.command("bucket", "clone", "then", "clone")
        until(lambda: police.reads("clone", "index/7.bak") == 200, "the clone is ready")
        held = {"Bucket": bucket, "Key": "people/7/held"}
        held["VersionId"] = s3.put_object(Body=b"h", ObjectLockLegalHoldStatus="ON", **held)["VersionId"]
        for key in ["people/7/held", *["index/7"] * 70, *(f"people/7/{number}" for number in range(70))]:
            s3.put_object(Bucket=bucket, Key=key, Body=b"personal")
        s3.delete_object(Bucket=bucket, Key="index/7")
        s3.create_multipart_upload(Bucket=bucket, Key="people/7/open")
        domain = Domain(cluster, tmp_path)
        domain.create()
        what, file = ["--prefix", "people/7/", "--key", "index/7"], tmp_path / "certificate.json"
        assert cluster.command("erasure", "start", bucket, *what)["buckets"] == [bucket, "clone"]
        for words in start(bucket, "--prefix", ""), start(bucket, "--prefix", "people/*"), start("then", *what):
            cluster.command(*words, wanted=2)
        assert cluster.command("erasure", "list")["items"] == []

        first = reached(cluster, cluster.command(*start(bucket, *what)), "keys_destroyed")
        assert (first["state"], first["versions"], first["uploads"]) == ("INCOMPLETE", 142, 1)
        assert copies(first) == ["backup:vault", "snapshot:then", *(f"version:residents/people/7/{it}" for it in ("held", "shown"))]
        assert keys_of(s3, bucket) == sorted([*stays, "people/7/held", "people/7/shown"]) and keys_of(s3, "clone") == [*stays]
        assert [police.reads(bucket, "people/7/held"), status_of(s3.get_object, **held)] == [404, 200]
        assert police.reads("then", "people/7/shown") == 200 and [it["number"] for it in versions(cluster, bucket)] == [2]
        cluster.command("erasure", "confirm", 1, "snapshot:then", "--reason", "not true", wanted=6)
        cluster.command("erasure", "certificate", 1, "--to", file)
        assert is_signed(cluster, file) and json.loads(file.read_text())["erasure"]["copies"] == first["copies"]

        s3.put_object_legal_hold(LegalHold={"Status": "OFF"}, **held)
        for key in stays:
            assert s3.get_object(Bucket="clone", Key=key)["Body"].read() == stays[key]
            s3.delete_object(Bucket="clone", Key=key)
        s3.delete_bucket(Bucket="clone")
        cluster.command("bucket", "snapshot", "delete", "then")
        # The second erasure destroys the KEK that the first one has made, once a backup has it.
        domain.create()
        people = enforce_roles(cluster, chi="account-administrator")
        an = people["an"]
        people["chi"].command(*start(bucket, *what), "--because", "I may not", wanted=4)
        cluster.node("g1").kill()
        second = approved(an, people["binh"], *start(bucket, *what))
        an.command("erasure", "certificate", 2, "--to", file, wanted=6)
        cluster.kill_all()
        cluster.start(cluster.nodes)
        assert copies(reached(an, second, "keys_destroyed")) == ["backup:vault"]
        assert (keys_of(s3, bucket), keys_of(s3, bucket, "DeleteMarkers")) == ([*stays], [])
        assert {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in stays} == stays
        an.command("erasure", "confirm", 2, "backup:vault", "--reason", "pruned")
        an.command("erasure", "certificate", 2, "--to", file)
        certified = json.loads(file.read_text())["erasure"]
        assert (certified["state"], certified["copies"][0]["confirmed"]["by"]) == ("COMPLETE", "an") and is_signed(cluster, file)

    def test_a_full_backup_and_a_prune_leave_nothing_to_restore(self, new_cluster, tmp_path):
        cluster = new_cluster(single=True)
        cluster.start(cluster.nodes)
        police, domain = Agency(cluster, "police"), Domain(cluster, tmp_path)
        bucket = police.bucket("residents", {"other": b"o" * 20_000, "person/small": b"p", "person/large": b"p" * 20_000})
        domain.create()
        before = ["--at", time_text(time.time())]
        reached(cluster, cluster.command(*start(bucket, "--prefix", "person/")), "deleted")
        domain.create("--full")
        assert domain.restore(cluster, "bucket", bucket, "--as", "early", "--dry-run", "--include-erased", *before)["versions"] == 3
        domain.run("prune", "--keep-last", 1, "--confirm", "local")
        assert "can restore" in domain.restore(cluster, "bucket", bucket, "--as", "early", *before, wanted=5)["message"]
        domain.restore(cluster, "bucket", bucket, "--as", "again")
        assert keys_of(police.s3, "again") == ["other"]

    def test_a_purge_removes_the_destroyed_kek_version(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=1, storage=3)
        started(cluster)
        police, domain = Agency(cluster, "police"), Domain(cluster, tmp_path)
        bucket = police.bucket("residents", {"other": b"o" * 20_000, "person": b"p" * 20_000})
        domain.create()
        cluster.command(*start(bucket, "--key", "person"))
        # The old version is destroyed only after a backup has fetched the new one.
        until(lambda: domain.create() and cluster.command("erasure", "show", 1)["keys_destroyed"], "the keys are destroyed", 120)
        domain.create("--full")
        purged = domain.run("prune", "--keep-last", 1, "--purge", "--confirm", "local")
        files = [file.name.split("-") for file in (domain.repository / "keks").iterdir()]
        assert [number for scope, number, _ in files if scope != "secrets"] == ["2"]
        assert purged["unpurged_keys"] == 0
        assert domain.restore(cluster, "bucket", bucket, "--as", "again")["versions"] == 1

    def test_a_restore_hides_the_versions_that_an_erasure_had_to_leave(self, new_cluster, tmp_path):
        cluster = new_cluster(single=True)
        cluster.start(cluster.nodes)
        police, domain = Agency(cluster, "police"), Domain(cluster, tmp_path)
        s3, bucket = police.s3, police.bucket("residents", {"other": b"o"}, ObjectLockEnabledForBucket=True)
        keys = ["person/current", "person/overwritten"]
        held = {key: s3.put_object(Bucket=bucket, Key=key, Body=b"h", ObjectLockLegalHoldStatus="ON")["VersionId"] for key in keys}
        s3.put_object(Bucket=bucket, Key=keys[1], Body=b"not held")
        before = ["--at", time_text(domain.create()["latest_ms"] / 1000)]
        reached(cluster, cluster.command(*start(bucket, "--prefix", "person/")), "deleted")
        domain.create()
        for name, options in ("copy", ["--as", "copy"]), (bucket, []), ("copy", ["--as", "copy"]):
            domain.restore(cluster, "bucket", bucket, *options, "--confirm", name, *before)
            assert [it["Key"] for it in s3.list_objects_v2(Bucket=name)["Contents"]] == ["other"]
            assert [status_of(s3.get_object, Bucket=name, Key=key, VersionId=version) for key, version in held.items()] == [200, 200]
        assert keys_of(s3, "copy", "DeleteMarkers") == keys, "a repeated restore adds no further markers"

    def test_each_location_names_the_other_and_a_standby_is_erased_too(self, new_cluster):
        north, south = two_ways(new_cluster, single=True)
        north.replicate_to(south)
        south.replicate_to(north)
        north.put("person", b"personal")
        north.settle()
        south.cluster.command("replication", "failover", BUCKET)
        until(lambda: not north.takes_writes(), "north is a standby")
        south.s3.delete_bucket_replication(Bucket=BUCKET)
        for location, other in (north, "south/orders"), (south, "north"):
            assert "person" in keys_of(location.s3, BUCKET)
            erasure = reached(location.cluster, location.cluster.command(*start(BUCKET, "--key", "person")), "deleted")
            assert (erasure["state"], copies(erasure)) == ("DESTROYING KEYS", ["kek:orders", f"replica:{other}"])
            assert "person" not in keys_of(location.s3, BUCKET)
