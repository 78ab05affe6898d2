"""Pairs of sites with an earlier release from feature level 19 on, whose program PLINTH_OLD is."""

import os

import pytest

from cluster import level_of
from paired_sites import BUCKET, assert_equal_once_caught_up, assert_equal_or_listed, gaps_of
from polling import let_pass, until, watch
from site_mishaps import (
    CLAIM_SECONDS,
    FAST_KEYS,
    QUOTA_BODY,
    RESCUED,
    await_bucket,
    delete_bucket_and_fail_over,
    erase_rewrite_and_accept,
    fail_over_twice,
    fill_the_standbys_quota,
    interrupt_claim,
    unpair_and_write,
)

OLD = os.environ.get("PLINTH_OLD")
pytestmark = [
    pytest.mark.seconds(45),
    pytest.mark.skipif(not OLD or level_of(OLD) < 19, reason="needs an earlier version from level 19 on: make faults PLINTH_OLD=PROGRAM"),
]


def release_gaps(status):
    return [gap for gap in status["gaps"] if gap.get("kind") == "release"]


def upgrade(pair, program):
    """Returns once the sites know that both are upgraded."""
    for site in reversed(pair.sites):
        site.upgrade(program)
    for site in pair.sites:
        site.sees(lambda it: not release_gaps(it), f"{site.name} knows of the other's upgrade")


def write_and_compare(active, standby, number):
    active.comes_to_take_writes()
    active.put(f"file-{number}", b"f" * 70_000, Tagging="state=new")
    active.put(f"deleted-{number}", b"d")
    active.delete(f"deleted-{number}")
    active.delta().write(number)
    assert_equal_once_caught_up(active, standby)
    assert standby.delta().numbers() == list(range(number + 1)) and standby.write_status() == 409


class TestMixedPair:
    client = "a pair of two releases"

    @pytest.mark.parametrize("first", ["hanoi", "saigon"])
    def test_it_replicates_across_a_failover_and_a_failback_while_one_site_is_upgraded(self, new_pair, plinth, first):
        pair = new_pair(hanoi=OLD, saigon=OLD)
        hanoi, saigon = pair.begin({"before": b"before"})
        old, new = sorted(pair.sites, key=lambda site: site.name == first)
        new.upgrade(plinth)
        write_and_compare(hanoi, saigon, 0)
        if level_of(OLD) == 19:
            assert [gap["is_loss"] for gap in release_gaps(new.sees(release_gaps, "the other's release is a gap"))] == [False]
        hanoi.cluster.kill_all()
        saigon.fail_over()
        hanoi.start()
        hanoi.follow()
        write_and_compare(saigon, hanoi, 1)
        hanoi.fail_back()
        write_and_compare(hanoi, saigon, 2)
        old.upgrade(plinth)
        write_and_compare(hanoi, saigon, 3)
        hanoi.sees(lambda it: it["can_take_over"] and it["gaps"] == [], "no gap is left")
        assert hanoi.drill()[0] == 0

    @pytest.mark.parametrize("old", ["hanoi", "saigon"])
    def test_a_new_cluster_pairs_with_one_of_the_earlier_release(self, new_pair, old):
        write_and_compare(*new_pair(**{old: OLD}).begin({"before": b"before"}), 0)


@pytest.mark.skipif(bool(OLD) and level_of(OLD) != 19, reason="needs an earlier version of level 19: make faults PLINTH_OLD=PROGRAM")
class TestUpgradedPair:
    client = "a pair that the earlier release has left stuck"

    @pytest.fixture
    def pair(self, new_pair):
        return new_pair(FAST_KEYS, hanoi=OLD, saigon=OLD)

    def test_a_version_that_the_standby_has_wrongly_erased_is_sent_or_listed(self, pair, plinth):
        hanoi, saigon = pair.sites
        erased = erase_rewrite_and_accept(pair)
        assert (hanoi.get("person"), saigon.get("person")) == (b"written again", 404)
        upgrade(pair, plinth)
        until(lambda: saigon.get("person") == b"written again" or gaps_of(saigon.status(), "erased"), saigon.status, 45, every=0.3)
        assert_equal_or_listed(hanoi, saigon)
        hanoi.put("person", b"once more")
        assert_equal_once_caught_up(hanoi, saigon)
        saigon.comes_to_list_no_loss()
        assert saigon.get("person", VersionId=erased) == 404

    def recreate_empty(self, pair):
        delete_bucket_and_fail_over(pair)
        await_bucket(pair.hanoi)
        pair.hanoi.follow()
        pair.hanoi.comes_to_list_no_loss()
        assert pair.hanoi.contents() == {}

    def test_a_rescued_bucket_that_came_home_empty_is_filled(self, pair, plinth):
        hanoi, saigon = pair.sites
        self.recreate_empty(pair)
        upgrade(pair, plinth)
        hanoi.comes_to_serve(RESCUED)
        hanoi.follow()
        hanoi.fail_back()
        hanoi.comes_to_take_writes()
        assert_equal_once_caught_up(hanoi, saigon)

    def test_a_rescued_bucket_that_refuses_writes_after_the_failback_takes_them(self, pair, plinth):
        hanoi, saigon = pair.sites
        self.recreate_empty(pair)
        hanoi.fail_back()
        watch(hanoi.write_status, lambda it: it == 503, "Hanoi fails to write", 10)
        upgrade(pair, plinth)
        hanoi.comes_to_take_writes()
        hanoi.put("home", b"h" * 70_000)
        saigon.comes_to_serve(RESCUED | {"probe": b"probe", "home": b"h" * 70_000})
        assert_equal_or_listed(hanoi, saigon)

    def test_a_claim_that_nobody_has_withdrawn_lapses(self, pair, plinth):
        hanoi, saigon = pair.sites
        interrupt_claim(pair)
        let_pass(CLAIM_SECONDS, "the command would have withdrawn its claim by then")
        assert (hanoi.write_status(), saigon.write_status()) == (409, 409)
        upgrade(pair, plinth)
        # The claim has no recorded end, so it may last for the default of --wait.
        hanoi.comes_to_take_writes(150)
        pair.heal()
        saigon.follow()
        assert_equal_once_caught_up(hanoi, saigon)

    def test_a_replica_that_the_quota_has_refused_arrives(self, pair, plinth):
        hanoi, saigon = pair.sites
        fill_the_standbys_quota(pair)
        saigon.sees(lambda it: it["pending_versions"] and it["lag_seconds"] > 8, "the replica is stuck")
        upgrade(pair, plinth)
        until(lambda: saigon.get("report") == QUOTA_BODY + b"last", saigon.status)
        saigon.comes_to_list_no_loss()

    def test_sites_that_could_not_pair_again_do_so(self, pair, plinth):
        hanoi, saigon = pair.begin({"changed": b"before", "deleted": b"before"})
        unpair_and_write(pair, hanoi)
        assert "has buckets" in saigon.command(*pair.pairing(saigon, "standby"), wanted=6)["message"]
        for site in pair.sites:
            site.upgrade(plinth)
        pair.join()
        assert_equal_once_caught_up(hanoi, saigon)
        saigon.comes_to_list_no_loss()

    def test_versions_that_a_second_failover_has_failed_are_sent(self, pair, plinth):
        hanoi, saigon = pair.sites
        fail_over_twice(pair)
        until(lambda: hanoi.command("replication", "show", BUCKET)["failed"], "the unsent version has failed", 30)
        upgrade(pair, plinth)
        saigon.comes_to_serve({"sent": b"sent", "unsent": b"unsent"})
        saigon.comes_to_list_no_loss()
