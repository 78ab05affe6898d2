"""A standby that says that it is complete answers as the active site does, or lists a gap, however the bucket was changed."""

import datetime

import pytest

import combined
from agencies import client_of, status_of
from backups import Domain
from moving import Mover, listed, write_side
from paired_sites import BUCKET, assert_equal_once_caught_up, assert_equal_or_listed, gaps_of
from polling import until
from site_mishaps import QUOTA_BODY, erase_rewrite_and_accept, fill_the_standbys_quota

pytestmark = pytest.mark.seconds(20)


class TestChanges:
    client = "changes that are no plain write"

    def test_an_undelete_reaches_the_standby(self, new_pair):
        hanoi, saigon = new_pair().begin({"report": b"needed"})
        marker = hanoi.delete("report")
        saigon.catch_up()
        assert saigon.get("report") == 404
        hanoi.delete("report", VersionId=marker)
        status = saigon.catch_up()
        assert saigon.get("report") == b"needed", status
        assert status["gaps"] == status["changes"] == []

    def test_a_restore_over_a_damaged_bucket_reaches_the_standby(self, new_pair, tmp_path):
        good = {"overwritten": b"good" * 5000, "marked": b"good", "destroyed": b"good", "untouched": b"good"}
        hanoi, saigon = new_pair().begin(good)
        domain = Domain(hanoi.cluster, tmp_path / "backups")
        domain.create()
        then = combined.moment()
        hanoi.put("overwritten", b"damage")
        hanoi.put("ransom-note", b"damage")
        hanoi.delete("marked")
        hanoi.delete("destroyed", VersionId=hanoi.s3.head_object(Bucket=BUCKET, Key="destroyed")["VersionId"])
        saigon.catch_up()
        domain.create()
        domain.restore(hanoi.cluster, "bucket", BUCKET, "--at", then, "--confirm", BUCKET)
        assert hanoi.contents() == good
        assert_equal_once_caught_up(hanoi, saigon)
        saigon.comes_to_list_no_loss()

    def test_versions_that_move_in_reach_the_standby_with_their_ids_and_times(self, new_pair, new_cluster):
        pair, store = new_pair(), new_cluster(single=True)
        hanoi, saigon = pair.begin({})
        store.start(store.nodes)
        old = client_of(store, (store.access_key, store.secret_key))
        combined.make_bucket(old, BUCKET, {f"object-{number}": b"%d" % number for number in range(10)})
        old.delete_object(Bucket=BUCKET, Key="object-0")
        hanoi.command("replication", "accept", BUCKET, "--from", f"arn:aws:iam::{pair.sales.id}:root")
        mover = Mover(hanoi.cluster, hanoi.s3, store.endpoint, store.access_key, store.secret_key)
        mover.new = write_side(pair.folder, "sales", hanoi.cluster.endpoint, *hanoi.key)
        assert mover.run(BUCKET)["moved"] == 11
        assert_equal_once_caught_up(hanoi, saigon)
        here, there = ([(it["Key"], it["VersionId"], it["LastModified"]) for it in listed(site.s3, BUCKET)] for site in pair.sites)
        assert there == here and len(here) == 11
        tags = [{"Key": "class", "Value": "secret"}]
        old.put_object_tagging(Bucket=BUCKET, Key="object-1", Tagging={"TagSet": tags})
        assert mover.run(BUCKET, "--properties")["updated"] == 1
        saigon.catch_up()
        assert saigon.s3.get_object_tagging(Bucket=BUCKET, Key="object-1")["TagSet"] == tags

    def test_an_accepted_erasure_spares_what_was_written_after_it(self, new_pair):
        pair = new_pair()
        erased = erase_rewrite_and_accept(pair)
        assert_equal_once_caught_up(*pair.sites)
        assert (pair.saigon.get("person"), pair.saigon.get("person", VersionId=erased)) == (b"written again", 404)
        pair.saigon.comes_to_list_no_loss()

    def test_a_recovery_reaches_the_standby(self, new_pair):
        good = {"overwritten": b"good" * 5000, "marked": b"good"}
        hanoi, saigon = new_pair().begin(good)
        then = combined.moment()
        hanoi.put("overwritten", b"a mistake")
        hanoi.put("added", b"a mistake")
        hanoi.delete("marked")
        saigon.catch_up()
        combined.run_job(hanoi.cluster, "bucket", "recover", BUCKET, "--at", then)
        assert hanoi.contents().items() >= good.items()
        assert_equal_once_caught_up(hanoi, saigon)

    def test_the_delete_markers_of_lifecycle_rules_reach_the_standby(self, new_pair):
        hanoi, saigon = new_pair({"PLINTH__TEST__LIFECYCLE_DAY_SECONDS": "1"}).begin({"logs/old": b"expires", "kept": b"kept"})
        combined.set_rule(hanoi.s3, BUCKET, Filter={"Prefix": "logs/"}, Expiration={"Days": 1})
        until(lambda: hanoi.get("logs/old") == 404, "the rule has set a delete marker")
        assert_equal_once_caught_up(hanoi, saigon)
        assert [it["Key"] for it in saigon.s3.list_object_versions(Bucket=BUCKET)["Versions"]] == ["kept", "logs/old"]


class TestRemovals:
    client = "a current version that is deleted by its id"

    def test_it_is_a_gap_until_the_standbys_operator_accepts_it(self, new_pair):
        hanoi, saigon = new_pair().begin({"report": b"first"})
        removed = {key: hanoi.put(key, b"a mistake") for key in ("report", "only")}
        saigon.catch_up()
        for key, version in removed.items():
            hanoi.delete(key, VersionId=version)
        assert_equal_or_listed(hanoi, saigon)
        assert saigon.contents() == dict.fromkeys(removed, b"a mistake") and saigon.gap("removed")["is_loss"]
        assert "the failback would leave something behind" in saigon.command("site", "failback", wanted=6)["message"]
        code, report = hanoi.drill()
        assert code == 8 and report["reasons"], report
        saigon.command("site", "accept", saigon.change("removal")["id"], "--confirm", "another", wanted=2)
        saigon.accept("removal")
        saigon.comes_to_serve({"report": b"first"})
        saigon.sees(lambda it: it["gaps"] == it["changes"] == [], "the gap and the change have ended")
        assert hanoi.drill()[0] == 0

    def test_an_acceptance_does_not_cover_a_later_one(self, new_pair):
        hanoi, saigon = new_pair().begin({})
        first, second = (hanoi.put(key, b"stays") for key in ("first", "second"))
        saigon.catch_up()
        hanoi.delete("first", VersionId=first)
        assert_equal_or_listed(hanoi, saigon)
        saigon.accept("removal")
        saigon.comes_to_serve({"second": b"stays"})
        hanoi.delete("second", VersionId=second)
        assert_equal_or_listed(hanoi, saigon)
        saigon.change("removal")
        assert saigon.get("second") == b"stays"

    def test_its_gap_ends_when_the_key_is_written_again(self, new_pair):
        hanoi, saigon = new_pair().begin({})
        version = hanoi.put("report", b"a mistake")
        saigon.catch_up()
        hanoi.delete("report", VersionId=version)
        assert_equal_or_listed(hanoi, saigon)
        hanoi.put("report", b"corrected")
        assert_equal_once_caught_up(hanoi, saigon)
        saigon.sees(lambda it: it["gaps"] == it["changes"] == [], "the gap and the change have ended")
        assert saigon.get("report", VersionId=version) == b"a mistake"

    def test_the_standbys_lock_outlasts_the_acceptance(self, new_pair):
        hanoi, saigon = new_pair().begin({}, ObjectLockEnabledForBucket=True)
        end = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=2)
        locked = hanoi.put("locked", b"locked", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=end)
        free = hanoi.put("free", b"free")
        saigon.catch_up()
        hanoi.delete("locked", VersionId=locked, BypassGovernanceRetention=True)
        hanoi.delete("free", VersionId=free)
        assert_equal_or_listed(hanoi, saigon)
        saigon.accept("removal")
        until(lambda: saigon.get("free") == 404, "the version without a lock is removed")
        assert_equal_or_listed(hanoi, saigon)
        assert saigon.get("locked", VersionId=locked) == b"locked"

    def test_a_failover_undoes_it(self, new_pair):
        hanoi, saigon = new_pair().begin({})
        version = hanoi.put("report", b"rescued")
        saigon.catch_up()
        hanoi.delete("report", VersionId=version)
        saigon.catch_up()
        saigon.fail_over()
        hanoi.follow()
        # A standby's own deletion is a gap, and not lag, until the active site has sent the version again.
        assert_equal_or_listed(saigon, hanoi)
        hanoi.comes_to_list_no_loss()
        assert hanoi.get("report") == saigon.get("report") == b"rescued"


class TestDefaultsAndQuotas:
    client = "a bucket's defaults and quota at the standby"

    def test_a_replica_gets_no_default_lock(self, new_pair):
        pair = new_pair()
        pair.sales.bucket(BUCKET, {"free": b"free"}, ObjectLockEnabledForBucket=True)
        lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Years": 10}}}
        pair.hanoi.s3.put_object_lock_configuration(Bucket=BUCKET, ObjectLockConfiguration=lock)
        pair.hanoi.put("locked", b"locked")
        pair.join()
        pair.saigon.catch_up()
        here, there = (
            {key: site.s3.head_object(Bucket=BUCKET, Key=key).get("ObjectLockRetainUntilDate") for key in ("free", "locked")}
            for site in pair.sites
        )
        assert there == here and here["locked"] and not here["free"]

    def test_a_replica_gets_no_default_encryption(self, new_pair):
        pair = new_pair()
        pair.sales.bucket(BUCKET, {"earlier": b"earlier"})
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}
        pair.hanoi.s3.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": [rule]})
        pair.hanoi.put("later", b"later")
        pair.join()
        pair.saigon.catch_up()
        here, there = (site.s3.head_object(Bucket=BUCKET, Key="earlier") for site in pair.sites)
        assert (there["ETag"], there["ServerSideEncryption"]) == (here["ETag"], "AES256")
        assert pair.saigon.s3.head_object(Bucket=BUCKET, Key="later")["ServerSideEncryption"] == "aws:kms"

    def test_no_quota_refuses_a_replica(self, new_pair):
        pair = new_pair()
        fill_the_standbys_quota(pair)
        until(lambda: pair.saigon.get("report") == QUOTA_BODY + b"last", pair.saigon.status, 30)
        pair.saigon.comes_to_list_no_loss()


class TestRecreatedBucket:
    client = "a bucket that is deleted and made again"

    def test_it_follows_soon_after_the_deletion_is_accepted(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({f"old-{number}": b"old" for number in range(3)})
        combined.empty(hanoi.s3, BUCKET)
        hanoi.s3.delete_bucket(Bucket=BUCKET)
        saigon.change("deletion")
        until(lambda: status_of(hanoi.s3.create_bucket, Bucket=BUCKET) == 200, "the name is free")
        hanoi.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        hanoi.put("new", b"new")
        before = saigon.catch_up()
        saigon.accept("deletion")
        saigon.comes_to_serve({"new": b"new"})
        assert [gap["count"] for gap in gaps_of(before, "deleted")] == [3], before
        saigon.sees(lambda it: it["gaps"] == it["changes"] == [], "the gap and the change have ended")

    def test_versions_that_a_lock_keeps_after_the_acceptance_are_counted(self, new_pair):
        hanoi, saigon = new_pair().begin({"free": b"free"}, ObjectLockEnabledForBucket=True)
        end = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=2)
        locked = hanoi.put("locked", b"locked", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=end)
        saigon.catch_up()
        hanoi.delete("locked", VersionId=locked, BypassGovernanceRetention=True)
        combined.empty(hanoi.s3, BUCKET)
        hanoi.s3.delete_bucket(Bucket=BUCKET)
        saigon.accept("deletion")
        until(lambda: saigon.get("free") == 404, "what is not locked is deleted", 45)
        saigon.sees(lambda it: [gap["count"] for gap in gaps_of(it, "deleted")] == [1], "the locked object is counted")
        assert saigon.get("locked", VersionId=locked) == b"locked"
