"""A site that returns, and an erasure that the standby accepts, leave the tables of PyIceberg and delta-rs whole."""

import io
import json
import uuid

import pyarrow
import pyarrow.parquet
import pytest
from pyiceberg.exceptions import BadRequestError

from paired_sites import BUCKET, assert_equal_once_caught_up, gaps_of
from polling import let_pass, polls, until
from table_commands import expire_noncurrent, holders, run, versions
from test_site_clashes import part, reunite, unpair

pytestmark = pytest.mark.seconds(40)

TABLE = "sales.iceberg"
CLEAN = ["table", "clean", BUCKET, TABLE, "--keep-snapshots", 1, "--older-than", "0s", "--confirm", BUCKET]
REASON = ["--confirm", BUCKET, "--reason", "a request"]
PERSON = "person-042"
FIXED_POINTER = "fixed/metadata/version-hint.text"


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


def expire_by_rule(site, older_log):
    """Returns once a rule for noncurrent versions has run, and has deleted this version of the key `log`."""
    let_pass(3, "all noncurrent versions are so for more than a day")
    rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    site.s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})
    until(lambda: site.get("log", VersionId=older_log) == 404, "the rule has run", 30)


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
        expire_by_rule(hanoi, expiring)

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

    @pytest.mark.parametrize("change", ["commit", "other table", "none", "folder deleted"])
    def test_the_catalog_and_a_table_in_a_reused_location_stay_or_lose_together(self, begin, change):
        pair = begin()
        hanoi, saigon = pair.sites

        def create(number):
            row = pyarrow.table({"number": [number]})
            hanoi.catalog().pyiceberg().create_table(TABLE, row.schema, location=f"s3://{BUCKET}/fixed").append(row)

        create(0)
        part(pair)
        hanoi.catalog().pyiceberg().drop_table(TABLE)
        if change == "folder deleted":
            for key in [key for key in hanoi.contents() if key.startswith("fixed/")]:
                hanoi.delete(key)
        create(100)
        if change in ("commit", "other table"):
            saigon.append_to_iceberg(1, "iceberg" if change == "commit" else "other")
        reunite(pair)
        wanted = {"commit": [0, 1], "none": [100]}.get(change, [0])
        assert hanoi.iceberg_numbers() == saigon.iceberg_numbers() == wanted

    # With two unsent commits, the return leaves a hole between the shared commit and the checkpoint.
    @pytest.mark.parametrize("unsent", [1, 2])
    def test_the_clean_up_of_a_log_costs_an_untouched_table_no_commit(self, begin, unsent):
        pair = begin()
        hanoi, saigon = pair.sites
        hanoi.delta().write(0)
        part(pair)
        for number in range(1, unsent + 1):
            hanoi.delta().write(number)
        hanoi.delta().open().create_checkpoint()
        for number in range(unsent):
            hanoi.delete(f"delta/_delta_log/{number:020}.json")
        reunite(pair)
        hanoi.delta().write(unsent + 1)
        saigon.catch_up()
        assert hanoi.delta().numbers() == saigon.delta().numbers() == list(range(unsent + 2))

    def test_a_snapshot_over_unsent_commits_stops_a_takeover_before_it_is_a_conflict(self, begin):
        pair = begin()
        hanoi, _ = pair.sites
        hanoi.delta().write(0)
        part(pair)
        hanoi.delta().write(1)
        hanoi.command("bucket", "snapshot", "create", BUCKET, "nightly")
        pair.heal()
        hanoi.follow()
        assert not gaps_of(hanoi.catch_up(), "conflict")
        for words in ["failover"], ["unpair", "saigon"]:
            assert "snapshots" in hanoi.command("site", *words, wanted=6)["message"]
        hanoi.fail_over("--incomplete")
        assert hanoi.delta().numbers() == [0, 1]

    def test_a_catalog_loses_with_a_table_that_it_adds(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        row = pyarrow.table({"number": [0]})
        catalog = hanoi.catalog().pyiceberg()
        catalog.create_table(TABLE, row.schema, location=f"s3://{BUCKET}/fixed").append(row)
        catalog.drop_table(TABLE)
        part(pair)
        saigon.delete(next(key for key in saigon.contents() if key.startswith("fixed/data/")))
        catalog.create_table(TABLE, row.schema, location=f"s3://{BUCKET}/fixed").append(row)
        reunite(pair)
        assert [site.catalog().pyiceberg().list_tables("sales") for site in pair.sites] == [[], []]

    def test_objects_that_are_named_like_metadata_files_make_no_table(self, new_pair):
        pair = new_pair()
        keys = ["report.csv", "metadata/a.pdf.metadata.json", "a.pdf.metadata.json.gz"]
        hanoi, saigon = pair.begin(dict.fromkeys([*keys, "scratch"], b"old"))
        part(pair)
        for key in keys:
            hanoi.put(key, b"new")
        saigon.delete("scratch")
        reunite(pair)
        assert [saigon.get(key) for key in keys] == [b"new"] * 3

    def test_no_delete_marker_of_a_new_pairing_overtakes_a_commit(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        hanoi.delta().write(0)
        unpair(pair)
        [file] = [key for key in hanoi.contents() if key.endswith(".parquet")]
        # This file can't be replicated, and so holds the next commit back.
        hanoi.put_with_customer_key("delta/held")
        hanoi.delta().write(1, mode="overwrite")
        for _ in range(2):
            hanoi.delete(file)
        pair.join()
        hanoi.gap("failed")
        for _ in polls(5, 0.5):
            assert saigon.delta().numbers() == [0]
        hanoi.command("replication", "retry", BUCKET, "--give-up")
        until(lambda: saigon.get(file) == 404, "the markers have followed the commit", 30)
        assert saigon.delta().numbers() == [1]

    def hold_the_catalog(self, hanoi, saigon):
        """A file that can't be replicated holds a commit back, and the catalog waits for that commit."""
        saigon.catch_up()
        hanoi.put_with_customer_key("delta/held")
        hanoi.delta().write(0)
        hanoi.gap("failed")

    def test_a_purge_does_not_overtake_the_drop_of_its_table(self, begin):
        hanoi, saigon = begin().sites
        hanoi.append_to_iceberg(0)
        self.hold_the_catalog(hanoi, saigon)
        hanoi.catalog().pyiceberg().purge_table(TABLE)
        for _ in polls(5, 0.5):
            assert saigon.iceberg_numbers() == [0]
        hanoi.command("replication", "retry", BUCKET, "--give-up")
        until(lambda: not [key for key in saigon.contents() if key.startswith("sales/")], "the purge has arrived", 30)
        assert saigon.catalog().pyiceberg().list_tables("sales") == []

    def create_in_a_fixed_location(self, site, number):
        row = pyarrow.table({"number": [number]})
        site.catalog().pyiceberg().create_table(TABLE, row.schema, location=f"s3://{BUCKET}/fixed").append(row)

    def take_over_without_the_catalog(self, pair):
        pair.cut()
        pair.hanoi.delete("delta/held")
        pair.hanoi.command("replication", "retry", BUCKET, "--give-up")
        pair.saigon.fail_over()
        pair.saigon.comes_to_take_writes()

    def overtake_the_catalog(self, pair):
        """Hanoi replaces a table by another one in its location. Only the new pointer reaches Saigon, which then takes over."""
        hanoi, saigon = pair.sites
        self.create_in_a_fixed_location(hanoi, 0)
        self.hold_the_catalog(hanoi, saigon)
        hanoi.catalog().pyiceberg().drop_table(TABLE)
        self.create_in_a_fixed_location(hanoi, 1)
        until(lambda: saigon.get(FIXED_POINTER) == hanoi.get(FIXED_POINTER), "the new pointer has arrived", 30)
        self.take_over_without_the_catalog(pair)
        assert hanoi.iceberg_numbers() == [1]
        assert saigon.iceberg_numbers() == [0]

    def test_a_table_whose_successor_has_overtaken_the_catalog_is_read_and_written(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        self.overtake_the_catalog(pair)
        assert TABLE in str(saigon.command("table", "check", BUCKET, wanted=8))
        saigon.append_to_iceberg(2)
        saigon.command("table", "check", BUCKET)
        reunite(pair)
        assert hanoi.iceberg_numbers() == saigon.iceberg_numbers() == [0, 2]

    def test_a_table_outlasts_its_successor_at_both_sites_if_the_catalog_loses(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        self.overtake_the_catalog(pair)
        saigon.catalog().pyiceberg().create_namespace("other")
        reunite(pair)
        assert hanoi.iceberg_numbers() == saigon.iceberg_numbers() == [0]

    def test_a_table_whose_successor_has_overtaken_the_catalog_can_be_dropped_again(self, begin):
        pair = begin()
        _, saigon = pair.sites
        self.overtake_the_catalog(pair)
        saigon.catalog().pyiceberg().drop_table(TABLE)
        self.create_in_a_fixed_location(saigon, 2)
        assert saigon.iceberg_numbers() == [2]

    def test_a_table_is_found_below_a_view_but_not_below_a_hadoop_table(self, begin):
        hanoi, _ = begin().sites
        self.create_in_a_fixed_location(hanoi, 0)
        table = json.loads(hanoi.get(hanoi.catalog().key_of(iceberg(hanoi).metadata_location)))
        version = {"version-id": 1, "schema-id": 0, "timestamp-ms": 1, "summary": {}, "default-namespace": []}
        view = {
            "view-uuid": str(uuid.uuid4()),
            "format-version": 1,
            "location": table["location"],
            "schemas": table["schemas"],
            "current-version-id": 1,
            "versions": [version | {"representations": [{"type": "sql", "sql": "SELECT 1", "dialect": "spark"}]}],
            "version-log": [],
        }
        hanoi.put("fixed/metadata/00002-a.metadata.json", json.dumps(view).encode())
        hanoi.put(FIXED_POINTER, b"00002-a")
        assert hanoi.iceberg_numbers() == [0]
        hanoi.put("fixed/metadata/v1.metadata.json", json.dumps(table | {"table-uuid": str(uuid.uuid4())}).encode())
        hanoi.put(FIXED_POINTER, b"1")
        with pytest.raises(BadRequestError, match="another UUID"):
            iceberg(hanoi)

    def test_a_table_that_its_client_purges_is_whole_until_its_drop_arrives(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        self.create_in_a_fixed_location(hanoi, 0)
        self.hold_the_catalog(hanoi, saigon)
        hanoi.catalog().pyiceberg().drop_table(TABLE)
        for key in hanoi.contents():
            if key.startswith("fixed/"):
                hanoi.delete(key)
        until(lambda: saigon.get(FIXED_POINTER) == 404, "the pointer's deletion has arrived", 30)
        self.take_over_without_the_catalog(pair)
        assert saigon.iceberg_numbers() == [0]
        saigon.append_to_iceberg(1)
        assert saigon.iceberg_numbers() == [0, 1]

    def test_an_overwritten_file_loses_with_its_commits(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        hanoi.append_to_iceberg(0)
        url = f"{iceberg(hanoi).location()}/data/day.parquet"

        def load(*numbers):
            file = io.BytesIO()
            pyarrow.parquet.write_table(pyarrow.table({"number": list(numbers)}), file)
            hanoi.put(hanoi.catalog().key_of(url), file.getvalue())
            iceberg(hanoi).add_files([url])

        load(1, 2)
        part(pair)
        iceberg(hanoi).delete()
        load(100, 101, 102)
        saigon.append_to_iceberg(3)
        reunite(pair)
        assert hanoi.iceberg_numbers() == saigon.iceberg_numbers() == [0, 1, 2, 3]

    def test_a_commit_that_the_active_site_has_rolled_back_leaves_no_hole(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        hanoi.delta().write(0)
        part(pair)
        for number in 1, 2:
            hanoi.delta().write(number)
        saigon.delta().write(10)
        saigon.delete(f"delta/_delta_log/{1:020}.json")
        reunite(pair)
        assert hanoi.delta().numbers() == saigon.delta().numbers() == [0]

    def test_a_log_that_was_copied_over_a_table_is_not_mixed_with_its_checkpoint(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        table, rebuilt = hanoi.delta(), hanoi.delta("rebuilt")
        for number in range(3):
            table.write(number)
            rebuilt.write(100 + number)
            if number == 1:
                table.open().create_checkpoint()
        part(pair)
        copies = {key.replace("rebuilt/", "delta/"): hanoi.get(key) for key in rebuilt.keys()}
        for key, body in copies.items():
            hanoi.put(key, body)
        for key in table.keys() - copies.keys():
            hanoi.delete(key)
        reunite(pair)
        assert table.numbers() == saigon.delta().numbers() == [0, 1, 2]

    def cause_conflict(self, pair):
        hanoi, saigon = pair.sites
        hanoi.delta().write(0)
        part(pair)
        saigon.delta().write(10)
        for number in 1, 2:
            hanoi.delta().write(number)
        hanoi.command("bucket", "snapshot", "create", BUCKET, "nightly")
        pair.heal()
        hanoi.follow()
        for site in pair.sites:
            site.gap("conflict")
        return pair.sites

    def test_the_active_site_can_leave_a_standby_that_is_lost_during_a_conflict(self, begin):
        hanoi, saigon = self.cause_conflict(begin())
        hanoi.cluster.kill_all()
        saigon.command("site", "unpair", "hanoi")
        assert saigon.delta().numbers() == [0, 10]

    @pytest.mark.parametrize("peer", ["up", "lost"])
    def test_a_site_whose_snapshot_keeps_a_losing_commit_takes_no_writes(self, begin, peer):
        hanoi, saigon = self.cause_conflict(begin())
        if peer == "lost":
            hanoi.catch_up()
            saigon.cluster.kill_all()
        for words in ["failover"], ["unpair", "saigon"]:
            assert "snapshots" in hanoi.command("site", *words, wanted=6)["message"]
        hanoi.command("bucket", "snapshot", "delete", "nightly")
        hanoi.sees(lambda it: not gaps_of(it, "conflict"), "the conflict has ended")
        if peer == "up":
            hanoi.comes_to_list_no_loss()
        hanoi.command("site", "unpair", "saigon")
        assert hanoi.delta().numbers() == [0, 10]

    def test_a_drop_between_two_pairs_loses_although_a_rule_has_run(self, begin):
        pair = begin({"PLINTH__TEST__LIFECYCLE_DAY_SECONDS": "1"})
        hanoi, saigon = pair.sites
        hanoi.append_to_iceberg(0)
        expiring = hanoi.put("log", b"older")
        hanoi.put("log", b"newer")
        unpair(pair)
        saigon.catalog().pyiceberg().drop_table(TABLE)
        hanoi.append_to_iceberg(1)
        expire_by_rule(saigon, expiring)
        pair.join()
        saigon.catch_up()
        saigon.comes_to_list_no_loss()
        assert saigon.iceberg_numbers() == [0, 1]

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
        assert hanoi.contents() == {"kept": b"shared", "probe": b"probe"}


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

    def test_an_erasure_whose_commits_a_return_has_hidden_is_refused(self, begin):
        pair = begin()
        hanoi, saigon = pair.sites
        add_residents(hanoi)
        part(pair)
        iceberg(saigon).append(pyarrow.table({"name": ["newcomer"]}))
        remove_person(hanoi)
        erase_unused(hanoi)
        pair.heal()
        hanoi.follow()
        hanoi.command("site", "failback", "--leave-gaps", "--wait", "50s")
        saigon.catch_up()
        assert "it uses" in saigon.command("site", "accept", saigon.change("erasure")["id"], *REASON, wanted=6)["message"]
        assert len(residents(saigon)) == 101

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

    def test_a_pointer_to_another_table_fails_it(self, begin):
        hanoi, saigon = begin().sites
        for name in "iceberg", "other":
            hanoi.append_to_iceberg(0, name)
        lake = hanoi.catalog().pyiceberg()
        own, other = (hanoi.catalog().key_of(lake.load_table(name).metadata_location) for name in (TABLE, "sales.other"))
        hanoi.put(own, hanoi.get(other))
        saigon.catch_up()
        code, report = hanoi.drill()
        assert (code, report["broken_tables"]) == (8, 1), report

    def test_a_snapshot_is_listed_and_stops_neither_a_drill_nor_a_failback(self, new_pair):
        hanoi, saigon = new_pair().begin({"report": b"report"})
        hanoi.command("bucket", "snapshot", "create", BUCKET, "orders-then")
        [gap] = saigon.sees(lambda it: it["gaps"], "the snapshot is listed")["gaps"]
        assert (gap["subject"], gap["is_loss"]) == ("orders-then", False)
        assert hanoi.drill()[0] == 0
        saigon.fail_back()
