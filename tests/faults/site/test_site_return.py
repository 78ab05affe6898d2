"""The return of a site after a failover: it destroys nothing that it has acknowledged, and the active site's tables win."""

import re

import pytest

from agencies import status_of
from paired_sites import BUCKET, assert_equal_once_caught_up
from people import attempt
from polling import until
from site_mishaps import FAST_KEYS, RESCUED, await_bucket, delete_bucket_and_fail_over, fail_over_twice, hold_back

pytestmark = pytest.mark.seconds(30)


def write_tables(site):
    site.catalog().begin()
    for number in range(2):
        site.delta().write(number)
        site.append_to_iceberg(number)


def stored_versions(site):
    """The bytes of every version, by key and id."""
    listed = site.s3.list_object_versions(Bucket=BUCKET)["Versions"]
    return {(it["Key"], it["VersionId"]): site.get(it["Key"], VersionId=it["VersionId"]) for it in listed}


def assert_still_stored(site, versions):
    assert [name for name, body in versions.items() if site.get(name[0], VersionId=name[1]) != body] == []


def listed_as_unsent(site, kind):
    return {found for line in site.status("--keys")["unsent"] for found in re.findall(rf"^{kind}: {BUCKET}/(.*)\?versionId=(.*)", line)}


class TestFirstCopy:
    client = "a failover during a bucket's first copy"

    def check(self, pair):
        """The bucket has begun to follow, and none of its versions has arrived."""
        hanoi, saigon = pair.sites
        acknowledged = stored_versions(hanoi)
        before = saigon.sees(lambda it: it["pending_versions"] >= len(acknowledged), "the existing versions are on their way")
        hanoi.cluster.kill_all()
        plain_failover = attempt(saigon.cluster, "site", "failover")
        saigon.fail_over("--incomplete")
        pair.heal()
        hanoi.start()
        hanoi.follow()
        hanoi.fail_back()
        assert_still_stored(hanoi, acknowledged)
        assert hanoi.delta().numbers() == hanoi.iceberg_numbers() == [0, 1]
        assert_equal_once_caught_up(hanoi, saigon)
        assert saigon.delta().numbers() == saigon.iceberg_numbers() == [0, 1]
        assert (before["can_take_over"], before["complete_until"]) == (False, None)
        assert plain_failover[0] == 6 and "--incomplete" in plain_failover[1]["message"]

    def test_the_tables_of_a_bucket_that_has_just_got_versioning_outlast_it(self, new_pair):
        pair = new_pair()
        pair.hanoi.s3.create_bucket(Bucket=BUCKET)
        write_tables(pair.hanoi)
        pair.join()
        pair.saigon.catch_up()
        pair.saigon.link.refused_bucket = BUCKET
        pair.hanoi.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        self.check(pair)

    def test_the_tables_of_an_account_that_has_just_been_added_outlast_it(self, new_pair):
        pair = new_pair()
        pair.add_account("tax").bucket(BUCKET, {})
        write_tables(pair.hanoi)
        pair.join(["sales"])
        pair.saigon.catch_up()
        pair.saigon.link.refused_bucket = BUCKET
        pair.join(["sales", "tax"])
        self.check(pair)


class TestTwoWriters:
    client = "a site that writes after the failover"

    def part(self, pair):
        """Saigon takes over, and Hanoi does not hear of it."""
        pair.saigon.catch_up()
        pair.cut()
        pair.saigon.fail_over()
        pair.saigon.comes_to_take_writes()

    def reunite(self, pair):
        acknowledged = stored_versions(pair.hanoi)
        pair.heal()
        pair.hanoi.follow()
        pair.hanoi.fail_back()
        pair.hanoi.comes_to_take_writes()
        return acknowledged

    @pytest.mark.parametrize("numbers", [[10], [10, 11]], ids=["one commit", "two commits"])
    def test_the_active_sites_delta_commits_beat_its_later_one(self, new_pair, numbers):
        pair = new_pair()
        hanoi, saigon = pair.begin({})
        hanoi.delta().write(0)
        self.part(pair)
        for number in numbers:
            saigon.delta().write(number)
        hanoi.delta().write(5)
        commit = f"delta/_delta_log/{1:020}.json"
        beaten = hanoi.s3.head_object(Bucket=BUCKET, Key=commit)["VersionId"]
        acknowledged = self.reunite(pair)
        hanoi.delta().write(20)
        assert hanoi.delta().numbers() == [0, *numbers, 20]
        assert_equal_once_caught_up(hanoi, saigon)
        assert saigon.delta().numbers() == [0, *numbers, 20]
        assert_still_stored(hanoi, acknowledged)
        assert listed_as_unsent(hanoi, "commit") == {(commit, beaten)}
        assert hanoi.drill()[0] == 0

    def test_a_second_failover_hides_its_commits_before_it_takes_writes(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({})
        hanoi.delta().write(0)
        self.part(pair)
        for number in 5, 6:
            hanoi.delta().write(number)
        pair.heal()
        hanoi.follow()
        # Saigon's commit still arrives, but Hanoi can't call Saigon, and so hides nothing while it is the standby.
        saigon.link.is_cut = True
        saigon.delta().write(10)
        until(lambda: 10 in hanoi.delta().numbers(), "Saigon's commit has arrived")
        hanoi.fail_over("--incomplete")
        assert status_of(hanoi.s3.head_object, Bucket=BUCKET, Key=f"delta/_delta_log/{2:020}.json") == 404
        hanoi.comes_to_take_writes()
        hanoi.delta().write(20)
        assert hanoi.delta().numbers() == [0, 10, 20]

    def test_the_active_sites_catalog_and_pointer_win_and_its_own_stay_stored(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({})
        hanoi.catalog().begin()
        hanoi.append_to_iceberg(0)
        self.part(pair)
        for site, number in (saigon, 10), (hanoi, 5):
            site.append_to_iceberg(number)
            site.append_to_iceberg(number, f"of-{site.name}")
        acknowledged = self.reunite(pair)
        hanoi.append_to_iceberg(20)
        assert_equal_once_caught_up(hanoi, saigon)
        for site in hanoi, saigon:
            assert sorted(site.catalog().names()) == ["iceberg", "of-saigon"]
            assert (site.iceberg_numbers(), site.iceberg_numbers("of-saigon")) == ([0, 10, 20], [10])
        assert_still_stored(hanoi, acknowledged)
        assert {key.rsplit("/", 1)[-1] for key, _ in listed_as_unsent(hanoi, "pointer")} == {"~catalog", "version-hint.text"}

    def test_its_commits_to_tables_that_the_active_site_has_left_alone_reach_both_sites(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({})
        write_tables(hanoi)
        self.part(pair)
        saigon.delta("another").write(10)
        hanoi.delta().write(5)
        hanoi.append_to_iceberg(5)
        self.reunite(pair)
        assert_equal_once_caught_up(hanoi, saigon)
        for site in hanoi, saigon:
            assert (site.delta().numbers(), site.iceberg_numbers(), site.delta("another").numbers()) == ([0, 1, 5], [0, 1, 5], [10])
        assert hanoi.status("--keys")["unsent"] == []


class TestRescuedBucket:
    client = "a deleted bucket that a failover has rescued"

    def check(self, pair, wanted):
        hanoi, saigon = pair.sites
        await_bucket(hanoi)
        hanoi.comes_to_serve(wanted)
        hanoi.follow()
        hanoi.fail_back()
        hanoi.comes_to_take_writes()
        hanoi.put("home", b"h" * 70_000)
        assert hanoi.contents() == wanted | {"probe": b"probe", "home": b"h" * 70_000}
        assert_equal_once_caught_up(hanoi, saigon)

    @pytest.mark.parametrize("settings", [{}, FAST_KEYS], ids=["before its keys are destroyed", "while its keys are destroyed"])
    def test_it_comes_home_with_its_versions_and_takes_writes(self, new_pair, settings):
        pair = new_pair(settings)
        delete_bucket_and_fail_over(pair)
        self.check(pair, RESCUED)

    def test_it_comes_home_with_what_was_written_since(self, new_pair):
        pair = new_pair(FAST_KEYS)
        delete_bucket_and_fail_over(pair)
        pair.saigon.comes_to_take_writes()
        pair.saigon.put("since", b"w" * 70_000)
        self.check(pair, RESCUED | {"probe": b"probe", "since": b"w" * 70_000})


class TestUnsentVersions:
    client = "versions that were not sent before a failover"

    def test_a_second_failover_sends_them(self, new_pair):
        pair = new_pair()
        fail_over_twice(pair)
        pair.saigon.comes_to_serve({"sent": b"sent", "unsent": b"unsent"})
        pair.saigon.comes_to_list_no_loss()

    def test_they_are_listed_until_the_failback_sends_them(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({"kept": b"kept"})
        hold_back(pair, {"unsent": b"unsent"})
        marker = hanoi.delete("kept")
        hanoi.cluster.kill_all()
        saigon.fail_over()
        pair.heal()
        hanoi.start()
        hanoi.follow()
        until(lambda: hanoi.get("kept") == b"kept", "the marker hides nothing that Saigon serves")
        assert listed_as_unsent(hanoi, "delete marker") == {("kept", marker)}
        gap = hanoi.gap("unsent")
        assert gap["count"] >= 1 and not gap["is_loss"] and saigon.get("unsent") == 404
        hanoi.fail_back()
        assert_equal_once_caught_up(hanoi, saigon)
        assert saigon.contents() == {"kept": b"kept", "unsent": b"unsent"}
        saigon.sees(lambda it: it["gaps"] == [], "the gap has ended")
