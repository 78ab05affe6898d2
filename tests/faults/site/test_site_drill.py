"""A drill does not pass for a standby that clients could not use."""

import os

import pytest

import combined
from paired_sites import BUCKET, gaps_of
from polling import until
from site_mishaps import hold_back
from test_damage import flip, is_flipped
from test_sites import warnings

pytestmark = pytest.mark.seconds(25)

STRIPED = {f"o/{number:05}": os.urandom(20_000) for number in range(4)}


def failed_drill(site, *options):
    code, report = site.drill(*options)
    assert (code, report.get("passed")) == (8, False), report
    assert report["reasons"], report
    return report


def assert_drill_passes(site, *options):
    code, report = site.drill(*options)
    assert (code, report.get("passed"), report.get("reasons")) == (0, True, []), report
    return report


def damage(site):
    """Flips a bit in every other object's fragments, while the node is stopped."""
    site.cluster.stop_all()
    for folder in site.cluster.disk_folders():
        flip(folder)
    site.start()


def read_damaged(site):
    """Has the site find its losses."""
    assert {key for key in STRIPED if site.get_lost(key) == 500} == set(filter(is_flipped, STRIPED))
    until(lambda: site.command("status")["lost_stripes"] == 2 and "R303" in warnings(site.cluster), "the standby knows of its losses")


class TestDrill:
    client = "a drill"

    def test_it_fails_while_a_backlog_is_stuck(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin({"sent": b"sent"})
        hold_back(pair, {"stuck": b"stuck"})
        assert saigon.get("stuck") == 404
        failed_drill(hanoi)
        gap = saigon.gap("stuck")
        assert (gap["count"], gap["is_loss"]) == (1, False)
        pair.heal()
        saigon.catch_up()
        assert_drill_passes(hanoi)

    def test_it_fails_while_a_bucket_is_half_copied(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.sites
        combined.make_bucket(hanoi.s3, BUCKET, {"first": b"1", "second": b"2"}, has_versions=False)
        pair.join()
        saigon.catch_up()
        saigon.link.refused_bucket = BUCKET
        hanoi.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        saigon.sees(lambda it: it["pending_versions"] == 2, "the existing versions are on their way")
        assert saigon.contents() == {}
        failed_drill(hanoi)
        assert "NOT READY" in saigon.text_of("site", "status")
        pair.heal()
        saigon.catch_up()
        assert_drill_passes(hanoi)

    def test_it_fails_until_versions_that_were_given_up_are_deleted(self, new_pair):
        hanoi, saigon = new_pair().begin({"plain": b"plain"})
        hanoi.put_with_customer_key("sealed")
        [gap] = hanoi.sees(lambda it: it["gaps"], "the version has failed")["gaps"]
        assert [it["key"] for it in hanoi.paste(gap["text"], "replication show")["failed"]] == ["sealed"]
        hanoi.command("replication", "retry", BUCKET, "--give-up")
        status = saigon.catch_up()
        assert saigon.get("sealed") == 404
        failed_drill(hanoi)
        assert [(it["count"], it["is_loss"]) for it in gaps_of(status, "abandoned")] == [(1, True)], status
        assert "R734" in warnings(hanoi.cluster) & warnings(saigon.cluster)
        [version] = hanoi.s3.list_object_versions(Bucket=BUCKET, Prefix="sealed")["Versions"]
        hanoi.delete("sealed", VersionId=version["VersionId"])
        hanoi.sees(lambda it: it["gaps"] == [], "the gap has ended")
        assert_drill_passes(hanoi)

    def test_it_fails_while_the_standby_has_lost_stripes(self, new_pair):
        hanoi, saigon = new_pair().begin(STRIPED)
        damage(saigon)
        read_damaged(saigon)
        saigon.catch_up()
        assert failed_drill(hanoi)["lost_stripes"] == 2
        hanoi.sees(lambda it: "damage" in [gap["kind"] for gap in it["gaps"]], "the damage is a gap")

    def test_it_passes_once_a_resync_has_replaced_damaged_replicas(self, new_pair):
        hanoi, saigon = new_pair().begin(STRIPED)
        damage(saigon)
        read_damaged(saigon)
        hanoi.command("replication", "resync", BUCKET)
        until(lambda: {key: saigon.get_lost(key) for key in STRIPED} == STRIPED, "the standby serves all objects", 45, every=0.5)
        assert saigon.contents() == STRIPED
        saigon.comes_to_list_no_loss()
        report = assert_drill_passes(hanoi, "--all-bytes")
        assert (report["read_versions"], report["read_bytes"]) == (len(STRIPED), sum(map(len, STRIPED.values())))

    def test_with_all_bytes_it_finds_damage_that_nobody_has_read(self, new_pair):
        hanoi, saigon = new_pair().begin(STRIPED)
        damage(saigon)
        saigon.catch_up()
        assert failed_drill(hanoi, "--all-bytes")["unreadable"] == 2
