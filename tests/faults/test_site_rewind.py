"""A site that returns, and an erasure that the standby accepts, leave the tables of PyIceberg and delta-rs whole."""

import pyarrow
import pytest

from paired_sites import BUCKET, assert_equal_once_caught_up, gaps_of
from polling import let_pass, until
from table_commands import expire_noncurrent, holders, run, versions
from test_site_clashes import part, unpair

pytestmark = pytest.mark.seconds(40)

TABLE = "sales.iceberg"
CLEAN = ["table", "clean", BUCKET, TABLE, "--keep-snapshots", 1, "--older-than", "0s", "--confirm", BUCKET]
REASON = ["--confirm", BUCKET, "--reason", "a request"]
PERSON = "person-042"


@pytest.fixture
def begin(new_pair, monkeypatch):
    """Pairs two sites with a warehouse. Commands find the tenant's key in their environment."""

    def paired(settings=None):
        pair = new_pair(settings)
        hanoi, _ = pair.begin({})
        hanoi.catalog().begin()
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", hanoi.key[0])
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", hanoi.key[1])
        return pair

    return paired


def iceberg(site):
    return site.catalog().pyiceberg().load_table(TABLE)


def append_to_both(site, *numbers):
    for number in numbers:
        site.append_to_iceberg(number)
        site.delta().write(number)


def compact(site):
    """Rewrites the Iceberg table, and deletes its old files."""
    table = iceberg(site)
    table.overwrite(table.scan().to_arrow())
    assert site.command(*CLEAN)["items"][0]["files"] > 0


def compact_both(site):
    compact(site)
    site.delta().open().optimize.compact()
    site.delta().vacuum()


def assert_tables(site, numbers):
    assert (site.iceberg_numbers(), site.delta().numbers()) == (numbers, numbers)


def add_residents(site):
    for first in 0, 50:
        rows = pyarrow.table({"name": [f"person-{number:03}" for number in range(first, first + 50)]})
        site.catalog().pyiceberg().create_table_if_not_exists(TABLE, rows.schema).append(rows)


def residents(site):
    return set(iceberg(site).scan().to_arrow()["name"].to_pylist())


def erase_unused(site):
    """Erases what the table does not use, as the manual says. Returns the erasure."""
    listing = site.cluster.folder / "unused.txt"
    listing.unlink(missing_ok=True)
    site.command(*CLEAN, "--erasure-list", listing)
    site.command("erasure", "start", BUCKET, "--file", listing, *REASON)
    return last_erasure(site)


def last_erasure(site):
    until(lambda: all(it["deleted"] for it in site.command("erasure", "list")["items"]), f"{site.name} has erased the files", 30)
    return site.command("erasure", "show", max(it["id"] for it in site.command("erasure", "list")["items"]))


def remove_person(site):
    table = iceberg(site)
    rows = table.scan(f"name != '{PERSON}'").to_arrow()
    table.overwrite(rows)
    table.append(rows.slice(0, 0))


def check_copy(site, erasure):
    [copy] = [it["name"] for it in erasure["copies"] if it["name"].startswith("table:")]
    return run(site.cluster, "erasure", "confirm", erasure["id"], copy, "--check")


class TestReturn:
    client = "tables at a site that returns"

    def test_a_lifecycle_rule_at_the_old_site_costs_no_table_its_files(self, begin):
        pair = begin({"PLINTH__TEST__LIFECYCLE_DAY_SECONDS": "1"})
        hanoi, saigon = pair.sites
        append_to_both(hanoi, 0, 1)
        expiring = hanoi.put("log", b"older")
        hanoi.put("log", b"newer")
        part(pair)
        compact_both(hanoi)
        append_to_both(saigon, 2)
        let_pass(3, "the deleted files are noncurrent for more than a day")
        rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
        hanoi.s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})
        until(lambda: hanoi.get("log", VersionId=expiring) == 404, "the rule has run", 30)

        pair.heal()
        hanoi.follow()
        hanoi.comes_to_list_no_loss()
        hanoi.fail_back()
        assert_equal_once_caught_up(hanoi, saigon)
        for site in pair.sites:
            assert_tables(site, [0, 1, 2])
        code, report = hanoi.drill()
        assert (code, report["checked_tables"], report["broken_tables"], report["unchecked_tables"]) == (0, 1, 0, 1), report

    def test_a_second_failover_leaves_the_tables_whole(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        append_to_both(hanoi, 0, 1)
        part(pair)
        compact_both(hanoi)
        append_to_both(saigon, 2)
        saigon.link.heal()
        hanoi.sees(lambda it: it["role"] == "standby", "Hanoi has heard of the failover")
        saigon.link.is_cut = True
        hanoi.link.heal()
        let_pass(8, "Saigon sends what Hanoi accepts")
        saigon.cluster.kill_all()

        hanoi.fail_over("--incomplete")
        hanoi.comes_to_take_writes()
        found = {"iceberg": hanoi.iceberg_numbers(), "delta": hanoi.delta().numbers()}
        assert all(numbers in ([0, 1], [0, 1, 2]) for numbers in found.values()), found
        append_to_both(hanoi, 3)
        assert (hanoi.iceberg_numbers(), hanoi.delta().numbers()) == (found["iceberg"] + [3], found["delta"] + [3])

    def test_unsent_commits_of_an_untouched_table_come_back(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        append_to_both(hanoi, 0)
        part(pair)
        append_to_both(hanoi, 1)
        compact_both(hanoi)
        hanoi.put("unsent", b"unsent")
        saigon.put("other", b"other")

        pair.heal()
        hanoi.follow()
        hanoi.comes_to_list_no_loss()
        hanoi.fail_back()
        assert_equal_once_caught_up(hanoi, saigon)
        assert_tables(saigon, [0, 1])
        assert (saigon.get("unsent"), hanoi.get("other")) == (b"unsent", b"other")

    def test_pairing_again_brings_back_nothing_that_the_source_has_removed(self, new_pair):
        pair = new_pair()
        hanoi, saigon = pair.begin(dict.fromkeys(["expired", "deleted", "erased", "kept"], b"shared"))
        part(pair)
        pair.heal()
        hanoi.follow()
        unpair(pair)
        saigon.delete("expired")
        for version in versions(saigon.s3, BUCKET, "expired") + versions(saigon.s3, BUCKET, "deleted"):
            saigon.delete(version["Key"], VersionId=version["VersionId"])
        saigon.command("erasure", "start", BUCKET, "--key", "erased", *REASON)
        last_erasure(saigon)

        pair.join(standby=hanoi)
        hanoi.catch_up()
        hanoi.sees(lambda it: sum(gap["count"] for gap in gaps_of(it, "removed")) >= 2, "the removed objects are a gap")
        assert "--leave-gaps" in hanoi.command("site", "failback", "--wait", "10s", wanted=6)["message"]
        hanoi.accept("erasure")
        hanoi.accept("removal")
        hanoi.comes_to_list_no_loss()
        hanoi.fail_back()
        assert_equal_once_caught_up(hanoi, saigon)
        assert hanoi.contents() == {"kept": b"shared"}


class TestErasures:
    client = "erasures of rows at a standby"

    def test_an_erasure_that_has_overtaken_the_rewritten_files_is_refused(self, begin, monkeypatch):
        pair = begin()
        hanoi, saigon = pair.sites
        add_residents(hanoi)
        saigon.catch_up()
        saigon.link.refused_bucket = BUCKET
        remove_person(hanoi)
        erase_unused(hanoi)
        accept = ["site", "accept", saigon.change("erasure")["id"], *REASON]
        assert "it uses" in saigon.command(*accept, wanted=6)["message"]

        hanoi.cluster.kill_all()
        saigon.fail_over()
        saigon.comes_to_take_writes()
        assert "it uses" in saigon.command(*accept, wanted=6)["message"]
        with monkeypatch.context() as keyless:
            keyless.delenv("AWS_SECRET_ACCESS_KEY")
            assert "--allow-in-use" in saigon.command(*accept, wanted=6)["message"]
        assert len(residents(saigon)) == 100

        remove_person(saigon)
        erase_unused(saigon)
        saigon.command(*accept)
        last_erasure(saigon)
        assert len(residents(saigon)) == 99 and not holders(saigon.s3, BUCKET, PERSON)

    def test_the_standbys_copy_is_confirmed_only_once_its_older_files_are_erased(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        add_residents(hanoi)
        compact(hanoi)
        saigon.catch_up()
        expire_noncurrent(hanoi.s3, BUCKET)
        remove_person(hanoi)
        assert check_copy(hanoi, erase_unused(hanoi))[0] == 0 and not holders(hanoi.s3, BUCKET, PERSON)

        saigon.accept("erasure")
        accepted = last_erasure(saigon)
        code, text = check_copy(saigon, accepted)
        assert holders(saigon.s3, BUCKET, PERSON) and code == 8 and "--erasure-list" in text, text
        erase_unused(saigon)
        assert check_copy(saigon, accepted)[0] == 0 and not holders(saigon.s3, BUCKET, PERSON)
        assert len(residents(saigon)) == len(residents(hanoi)) == 99


class TestLifecycle:
    client = "lifecycle rules in a warehouse"

    def test_a_rule_that_expires_tables_is_named_and_spares_the_catalog(self, begin):
        hanoi = begin({"PLINTH__TEST__LIFECYCLE_DAY_SECONDS": "1"}).hanoi
        hanoi.append_to_iceberg(0)

        def expire(prefix):
            rule = {"ID": "all of it", "Status": "Enabled", "Filter": {"Prefix": prefix}, "Expiration": {"Days": 1}}
            hanoi.s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})

        expire("logs/")
        assert "all of it" not in run(hanoi.cluster, "table", "check", BUCKET)[1]
        expire("")
        for command in "enable", "check":
            assert '"all of it"' in run(hanoi.cluster, "table", command, BUCKET)[1]
        until(lambda: list(hanoi.contents()) == ["~catalog"], "all other objects expire", 30)
        until(lambda: "J604" in run(hanoi.cluster, "status")[1], "the status warns", 30)
        assert hanoi.catalog().names() == ["iceberg"]


class TestDrill:
    client = "drills of tables"

    def test_a_table_that_lacks_a_file_at_both_sites_fails_it(self, begin):
        hanoi, saigon = begin().sites
        append_to_both(hanoi, 0, 1)
        hanoi.delete(hanoi.catalog().key_of(iceberg(hanoi).scan().plan_files()[0].file.file_path))
        assert_equal_once_caught_up(hanoi, saigon)
        code, report = hanoi.drill()
        assert (code, report["broken_tables"], report["unchecked_tables"]) == (8, 1, 1), report
        assert report["broken_tables_in"] == [f"{BUCKET}: 1 table at the {site}" for site in ("active site", "standby")]
        assert report["unchecked_tables_in"] == [f"{BUCKET}: 1 table of Delta"]

    def test_a_snapshot_is_listed_and_stops_neither_a_drill_nor_a_failback(self, new_pair):
        hanoi, saigon = new_pair().begin({"report": b"report"})
        hanoi.command("bucket", "snapshot", "create", BUCKET, "orders-then")
        [gap] = saigon.sees(lambda it: it["gaps"], "the snapshot is listed")["gaps"]
        assert (gap["subject"], gap["is_loss"]) == ("orders-then", False)
        assert hanoi.drill()[0] == 0
        saigon.fail_back()
