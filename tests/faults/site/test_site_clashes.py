"""What two sites have written apart from each other must add up to whole tables once they meet again."""

import datetime

import pytest

from agencies import label, status_of
from paired_sites import BUCKET, assert_equal_once_caught_up, gaps_of
from polling import until
from test_site_return import assert_still_stored, listed_as_unsent, stored_versions

pytestmark = pytest.mark.seconds(30)


def part(pair):
    """Saigon takes over, and Hanoi does not hear of it."""
    pair.saigon.catch_up()
    pair.cut()
    pair.saigon.fail_over()
    pair.saigon.comes_to_take_writes()


def reunite(pair):
    """Hanoi returns and takes the writes back. It loses no version, and the sites end up alike."""
    hanoi, saigon = pair.sites
    acknowledged = stored_versions(hanoi)
    pair.heal()
    hanoi.follow()
    hanoi.comes_to_list_no_loss()
    hanoi.fail_back()
    assert_equal_once_caught_up(hanoi, saigon)
    assert_still_stored(hanoi, acknowledged)


def unpair(pair):
    pair.saigon.catch_up()
    pair.hanoi.command("site", "unpair", "saigon")
    pair.saigon.command("site", "unpair", "hanoi")
    (pair.folder / "pair.secret").unlink()
    pair.saigon.comes_to_take_writes()


def begin_with_fast_hanoi(pair):
    pair.hanoi.cluster.stop_all()
    pair.hanoi.cluster.nodes[0].settings["PLINTH__TEST__CLOCK_OFFSET_MS"] = "240000"
    pair.hanoi.start()
    return pair.begin({})


def shred_at_both(hanoi, saigon):
    hanoi.command("shred", "bucket", BUCKET, "--confirm", BUCKET, "--reason", "a request")
    saigon.command("site", "accept", saigon.change("shred")["id"], "--confirm", BUCKET, "--reason", "it is confirmed")
    # The gap of a shred that waits is reported a round after the change itself, and may still be on its way.
    saigon.catch_up()
    saigon.sees(lambda it: not it["gaps"], "both sites shred the bucket")


def overwrite_and_vacuum(site):
    """Returns the key and the id of the marker over the table's first file."""
    site.delta().write(1, mode="overwrite")
    site.delta().vacuum()
    [marker] = site.s3.list_object_versions(Bucket=BUCKET, Prefix="delta/")["DeleteMarkers"]
    return marker["Key"], marker["VersionId"]


class TestTables:
    client = "tables that both sites have changed"

    def test_a_table_that_was_made_again_is_not_mixed_with_the_old_one(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({})
        for number in range(3):
            hanoi.delta().write(number)
        part(pair)
        for key in hanoi.delta().keys():
            hanoi.delete(key)
        hanoi.delta().write(100)
        reunite(pair)
        assert hanoi.delta().numbers() == saigon.delta().numbers() == [0, 1, 2]
        assert [key for key, _ in listed_as_unsent(hanoi, "commit")] == [f"delta/_delta_log/{0:020}.json"]

    @pytest.mark.parametrize(("committed_to", "wanted"), [("iceberg", [0, 10]), ("other", [100])])
    def test_an_unsent_drop_loses_only_if_the_active_site_uses_the_table(self, new_pair, committed_to, wanted):
        pair = new_pair()
        hanoi, saigon = pair.begin({})
        hanoi.catalog().begin()
        for name in "iceberg", "other":
            hanoi.append_to_iceberg(0, name)
        part(pair)
        hanoi.catalog().pyiceberg().drop_table("sales.iceberg")
        hanoi.append_to_iceberg(100)
        saigon.append_to_iceberg(10, committed_to)
        reunite(pair)
        assert hanoi.iceberg_numbers() == saigon.iceberg_numbers() == wanted
        assert 10 in hanoi.iceberg_numbers(committed_to)

    def test_an_unsent_commit_loses_if_the_active_site_lacks_its_file(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({})
        hanoi.delta().write(0)
        key, marker = overwrite_and_vacuum(hanoi)
        part(pair)
        hanoi.delete(key, VersionId=marker)
        hanoi.delta().open().restore(0)
        assert hanoi.delta().numbers() == [0]
        reunite(pair)
        assert hanoi.delta().numbers() == saigon.delta().numbers() == [1]

    def test_an_unsent_commit_loses_if_the_active_site_has_taken_its_file_for_an_orphan(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({"t/data/new.parquet": b"rows", "t/metadata/version-hint.text": b"1"})
        part(pair)
        hanoi.put("t/metadata/version-hint.text", b"2")
        saigon.delete("t/data/new.parquet")
        reunite(pair)
        assert hanoi.get("t/metadata/version-hint.text") == b"1"

    def test_an_unsent_commit_loses_if_the_active_site_has_deleted_its_file_by_its_id(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({"t/metadata/version-hint.text": b"1"})
        version = hanoi.put("t/data/new.parquet", b"rows")
        part(pair)
        hanoi.put("t/metadata/version-hint.text", b"2")
        saigon.delete("t/data/new.parquet", VersionId=version)
        pair.heal()
        hanoi.accept("removal")
        hanoi.comes_to_list_no_loss()
        hanoi.fail_back()
        assert hanoi.get("t/metadata/version-hint.text") == b"1"

    def test_a_commit_does_not_overtake_the_undelete_of_its_file(self, new_pair):
        hanoi, saigon = new_pair().begin({})
        hanoi.delta().write(0)
        key, marker = overwrite_and_vacuum(hanoi)
        saigon.catch_up()
        hanoi.delete(key, VersionId=marker)
        hanoi.delta().open().restore(0)
        commit = max(hanoi.delta().keys("_delta_log/0"))
        until(lambda: saigon.get(commit) != 404, "the commit has arrived", every=0.01)
        assert saigon.get(key) == hanoi.get(key)

    def test_a_commit_that_replaces_a_deleted_one_does_not_wait_for_itself(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({})
        commit = f"delta/_delta_log/{0:020}.json"
        first = hanoi.put(commit, b"first")
        saigon.catch_up()
        pair.cut()
        hanoi.delete(commit, VersionId=first)
        hanoi.put(commit, b"second")
        pair.heal()
        saigon.comes_to_serve({commit: b"second"})
        saigon.sees(lambda it: it["can_take_over"] and not it["gaps"], "no gap is left")

    def test_pairing_again_removes_the_standbys_markers_over_the_sources_files(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({"plain": b"plain"})
        hanoi.delta().write(0)
        unpair(pair)
        saigon.delete("plain")
        overwrite_and_vacuum(saigon)
        hanoi.delta().write(2)
        pair.join()
        saigon.catch_up()
        saigon.comes_to_list_no_loss()
        saigon.fail_back()
        assert_equal_once_caught_up(saigon, hanoi)
        assert (hanoi.get("plain"), hanoi.delta().numbers()) == (b"plain", [0, 2])


class TestBuckets:
    client = "a bucket that both sites have created"

    @pytest.mark.parametrize("has_versions", [True, False], ids=["with versions", "without"])
    def test_it_becomes_one_with_the_objects_of_both(self, new_pair, has_versions):
        pair = new_pair()
        hanoi, saigon = pair.sites
        pair.sales.bucket("earlier", {})
        pair.join()
        saigon.catch_up()
        pair.cut()
        saigon.fail_over()
        hanoi.s3.create_bucket(Bucket=BUCKET)
        # The gateway learns the new role after the system group, which `site status` asks.
        until(lambda: status_of(saigon.s3.create_bucket, Bucket=BUCKET) == 200, "Saigon takes writes")
        for site in hanoi, saigon:
            if has_versions or site is saigon:
                site.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
            for key in site.name, "both":
                site.s3.put_object(Bucket=BUCKET, Key=key, Body=site.name.encode())
        reunite(pair)
        assert hanoi.contents() == {"hanoi": b"hanoi", "saigon": b"saigon", "both": b"saigon"}
        assert hanoi.drill()[0] == 0

    def test_one_with_a_label_stays_apart(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.sites
        pair.sales.bucket("earlier", {})
        pair.join()
        saigon.catch_up()
        pair.cut()
        saigon.fail_over()
        pair.sales.bucket(BUCKET, {"secret": b"secret"})
        hanoi.command(*label(BUCKET, "important"))
        until(lambda: status_of(saigon.s3.create_bucket, Bucket=BUCKET) == 200, "Saigon takes writes")
        saigon.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        pair.heal()
        hanoi.follow()
        assert "another bucket has the name" in hanoi.gap("bucket")["text"]
        assert saigon.get("secret") == 404

    def test_it_follows_again_although_the_standby_had_suspended_its_versioning(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({"before": b"before"})
        unpair(pair)
        saigon.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Suspended"})
        hanoi.put("meanwhile", b"meanwhile")
        pair.join()
        saigon.comes_to_list_no_loss()
        assert saigon.get("meanwhile") == b"meanwhile"


class TestAcceptedChanges:
    client = "what a standby has accepted"

    @pytest.mark.parametrize("words", [["failover"], ["unpair", "hanoi"]], ids=["failover", "unpair"])
    def test_the_emptying_of_a_bucket_ends_when_clients_can_write_to_it(self, new_pair, words):
        # Without a pair, only the daily pass of the rules removes them.
        settings = {"PLINTH__TEST__LIFECYCLE_DAY_SECONDS": "2"} if "unpair" in words else {}
        hanoi, saigon = new_pair(settings).begin({}, ObjectLockEnabledForBucket=True)
        version = hanoi.put("held", b"held", ObjectLockLegalHoldStatus="ON")
        saigon.catch_up()
        hanoi.s3.put_object_legal_hold(Bucket=BUCKET, Key="held", LegalHold={"Status": "OFF"})
        hanoi.delete("held", VersionId=version)
        hanoi.s3.delete_bucket(Bucket=BUCKET)
        saigon.accept("deletion")

        def rules():
            return status_of(saigon.s3.get_bucket_lifecycle_configuration, Bucket=BUCKET)

        until(lambda: rules() == 200, "rules empty the bucket", 30)
        saigon.gap("deleted")
        hanoi.cluster.kill_all()
        saigon.command("site", *words)
        until(lambda: rules() == 404, "the rules are gone", 15)
        assert not gaps_of(saigon.status() or {"gaps": []}, "deleted")

    def test_a_default_retention_that_only_the_returning_site_has_waits_to_be_removed(self, new_pair):
        pair = new_pair()
        hanoi, _ = pair.begin({})
        part(pair)
        rule = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Years": 5}}}
        hanoi.s3.put_object_lock_configuration(Bucket=BUCKET, ObjectLockConfiguration=rule)
        pair.heal()
        hanoi.accept("lock")
        until(lambda: "Rule" not in hanoi.s3.get_object_lock_configuration(Bucket=BUCKET)["ObjectLockConfiguration"], "it is gone", 30)

    def test_an_erasure_covers_what_the_standby_wrote_with_a_fast_clock(self, new_pair):
        hanoi, saigon = begin_with_fast_hanoi(new_pair())
        version = hanoi.put("person", b"person")
        saigon.comes_to_serve({"person": b"person"})
        saigon.fail_back()
        saigon.command("erasure", "start", BUCKET, "--key", "person", "--confirm", BUCKET, "--reason", "a request")
        hanoi.accept("erasure")
        until(lambda: hanoi.get("person", VersionId=version) == 404, "the version is erased", 20)

    def test_an_erasure_with_a_fast_clock_spares_what_was_written_after_a_failover(self, new_pair):
        hanoi, saigon = begin_with_fast_hanoi(new_pair())
        erased = hanoi.put("person", b"erased")
        saigon.comes_to_serve({"person": b"erased"})
        hanoi.command("erasure", "start", BUCKET, "--key", "person", "--confirm", BUCKET, "--reason", "a request")
        saigon.change("erasure")
        hanoi.cluster.kill_all()
        saigon.fail_over()
        saigon.comes_to_take_writes()
        saigon.put("person", b"new")
        saigon.accept("erasure")
        until(lambda: all(it["deleted"] for it in saigon.command("erasure", "list")["items"]), "the erasure has deleted", 30)
        assert (saigon.get("person", VersionId=erased), saigon.get("person")) == (404, b"new")

    def test_an_erasure_lists_a_version_that_it_spares_for_the_clocks_sake(self, new_pair):
        hanoi, saigon = new_pair().begin({})
        saigon.fail_back()
        saigon.comes_to_take_writes()
        version = saigon.put("person", b"person")
        hanoi.catch_up()
        hanoi.fail_back()
        hanoi.command("erasure", "start", BUCKET, "--key", "person", "--confirm", BUCKET, "--reason", "a request")
        saigon.change("erasure")
        saigon.command("site", "failback", "--leave-gaps", "--wait", "50s")
        saigon.accept("erasure")
        until(lambda: all(it["deleted"] for it in saigon.command("erasure", "list")["items"]), "the erasure has deleted", 30)
        [erasure] = saigon.command("erasure", "list")["items"]
        copies = [copy["name"] for copy in saigon.command("erasure", "show", str(erasure["id"]))["copies"]]
        assert saigon.get("person") == b"person"
        assert [name for name in copies if name.startswith("version:") and version in name]

    def test_an_erasure_still_waits_after_pairing_again(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({})
        version = hanoi.put("person", b"person")
        hanoi.delete("person")
        saigon.catch_up()
        hanoi.command("erasure", "start", BUCKET, "--key", "person", "--confirm", BUCKET, "--reason", "a request")
        saigon.change("erasure")
        unpair(pair)
        pair.join()
        saigon.accept("erasure")
        until(lambda: saigon.get("person", VersionId=version) == 404, "the version is erased", 30)

    def test_a_shred_that_both_sites_have_is_no_gap_after_a_failover(self, new_pair):
        hanoi, saigon = new_pair().begin({"report": b"report"})
        shred_at_both(hanoi, saigon)
        saigon.fail_over()
        hanoi.follow()
        assert (hanoi.status()["gaps"], hanoi.status()["changes"]) == ([], [])


class TestLocksAndHistories:
    client = "what differs between the sites for good"

    def test_tags_follow_although_a_hold_is_not_lifted(self, new_pair):
        hanoi, saigon = new_pair().begin({}, ObjectLockEnabledForBucket=True)
        where = {"Bucket": BUCKET, "Key": "held"}
        hanoi.put("held", b"held", ObjectLockLegalHoldStatus="ON", Tagging="class=public")
        saigon.catch_up()
        hanoi.s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
        saigon.gap("failed")
        tags = [{"Key": "class", "Value": "secret"}]
        hanoi.s3.put_object_tagging(**where, Tagging={"TagSet": tags})
        saigon.catch_up()
        assert saigon.s3.get_object_tagging(**where)["TagSet"] == tags
        assert saigon.s3.get_object_legal_hold(**where)["LegalHold"] == {"Status": "ON"}
        hanoi.command("replication", "retry", BUCKET, "--give-up")
        assert saigon.gap("lock")["count"] == 1
        assert hanoi.drill()[0] == 0

        saigon.comes_to_list_no_loss()
        saigon.fail_back()
        hanoi.follow()
        assert gaps_of(hanoi.status(), "lock")
        saigon.s3.put_object_legal_hold(**where, LegalHold={"Status": "ON"})
        hanoi.sees(lambda it: it["can_take_over"] and not it["gaps"], "the locks are equal again")

    def test_new_tags_beside_an_old_hold_are_a_gap_at_once(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({}, ObjectLockEnabledForBucket=True)
        where = {"Bucket": BUCKET, "Key": "held"}
        hanoi.put("held", b"held", ObjectLockLegalHoldStatus="ON")
        saigon.catch_up()
        pair.cut()
        hanoi.s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
        hanoi.s3.put_object_tagging(**where, Tagging={"TagSet": [{"Key": "class", "Value": "secret"}]})
        pair.heal()
        until(lambda: saigon.s3.get_object_tagging(**where)["TagSet"], "the tags arrive", 60, every=0.01)
        pair.cut()
        for site in pair.sites:
            assert [gap["subject"] for gap in site.status()["gaps"]][:1] == [BUCKET]

    @pytest.mark.parametrize("weakening", ["hold", "retention"])
    def test_a_weaker_lock_is_a_gap_at_every_moment_while_the_tags_go_on_changing(self, new_pair, weakening):
        pair = new_pair()
        hanoi, saigon = pair.begin({}, ObjectLockEnabledForBucket=True)
        where = {"Bucket": BUCKET, "Key": "held"}
        tomorrow = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
        hanoi.put("held", b"held", ObjectLockLegalHoldStatus="ON", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=tomorrow)
        saigon.catch_up()
        if weakening == "hold":
            hanoi.s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
        else:
            hanoi.s3.put_object_retention(**where, Retention={}, BypassGovernanceRetention=True)

        def assert_listed(site):
            assert BUCKET in [gap["subject"] for gap in site.status()["gaps"]], site.name

        assert_listed(hanoi)
        for number in range(6):
            tags = [{"Key": "round", "Value": str(number)}]
            hanoi.s3.put_object_tagging(**where, Tagging={"TagSet": tags})
            assert_listed(hanoi)
            until(lambda: saigon.s3.get_object_tagging(**where)["TagSet"] == tags, "the tags arrive", 60, every=0.01)  # noqa: B023
            for site in pair.sites * 3:
                assert_listed(site)
        for site in pair.sites:
            site.sees(lambda it: [gap["kind"] for gap in it["gaps"]] == ["failed"], "the comparison has ended")

    def test_a_hold_that_is_lifted_on_a_replica_leaves_no_version_abandoned(self, new_pair):
        hanoi, saigon = new_pair().begin({}, ObjectLockEnabledForBucket=True)
        hanoi.put("held", b"held", ObjectLockLegalHoldStatus="ON")
        saigon.fail_back()
        saigon.comes_to_take_writes()
        saigon.s3.put_object_legal_hold(Bucket=BUCKET, Key="held", LegalHold={"Status": "OFF"})
        hanoi.gap("failed")
        saigon.command("replication", "retry", BUCKET, "--give-up")
        hanoi.comes_to_list_no_loss()
        assert hanoi.gap("lock")["count"] == 1

    def test_holds_and_tags_that_either_site_has_set_while_unpaired_follow(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({}, ObjectLockEnabledForBucket=True)
        versions = [
            (site, {"Bucket": BUCKET, "Key": site.name, "VersionId": hanoi.put(site.name, body)})
            for site in pair.sites for body in (b"noncurrent", b"current")
        ]
        unpair(pair)
        tags = [{"Key": "case", "Value": "12"}]
        for site, where in versions:
            site.s3.put_object_legal_hold(**where, LegalHold={"Status": "ON"})
            site.s3.put_object_tagging(**where, Tagging={"TagSet": tags})
        pair.join()
        saigon.catch_up()
        saigon.comes_to_list_no_loss()
        saigon.fail_back()
        hanoi.catch_up()
        for site in pair.sites:
            for _, where in versions:
                assert site.s3.get_object_tagging(**where)["TagSet"] == tags
                assert site.s3.head_object(**where).get("ObjectLockLegalHoldStatus") == "ON"
        assert saigon.drill()[0] == 0

    @pytest.mark.parametrize("canceller", ["hanoi", "saigon"])
    def test_a_shred_that_one_site_cancels_is_a_gap(self, new_pair, canceller):
        pair = new_pair()
        hanoi, saigon = pair.begin({"report": b"report"})
        shred_at_both(hanoi, saigon)
        site = getattr(pair, canceller)
        [shred] = site.command("shred", "list")["items"]
        site.command("shred", "cancel", shred["id"], "--reason", "a mistake")
        assert saigon.gap("shred")["is_loss"] == (site is hanoi)
        if site is saigon:
            assert saigon.change("shred")["bucket"] == BUCKET

    def test_a_drill_passes_over_noncurrent_versions_that_the_standby_deleted_while_it_was_active(self, new_pair):
        hanoi, saigon = new_pair().begin({})
        older = hanoi.put("report", b"older")
        hanoi.put("report", b"newer")
        saigon.catch_up()
        hanoi.delete("report", VersionId=older)
        saigon.fail_back()
        hanoi.catch_up()
        code, report = saigon.drill()
        assert (code, report["missing"], report["surplus_here"]) == (0, 0, 1)
