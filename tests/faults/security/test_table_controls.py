"""Iceberg tables under erasures, restores, shreds and creations through several gateways."""

import concurrent.futures
import copy
import json

import pyarrow
import pytest

from agencies import Agency
from backups import Domain
from catalogs import SCHEMA, Catalog, table
from people import attempt, enforce_roles
from polling import until
from table_commands import holders, moment, run
from test_erasure import copies, reached, start
from test_rekey import started

BUCKET = "lake"
# She has the least name and the greatest number of her file.
NAME, NUMBER = "An Thị Ánh", "099999999999"
OTHERS = [{"name": f"Nguyễn {number}", "number": f"0010{number:08}"} for number in range(20)]


def warehouse(cluster, monkeypatch):
    owner = Agency(cluster, "police")
    owner.bucket(BUCKET, {})
    for name, value in zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), owner.key, strict=True):
        monkeypatch.setenv(name, value)
    catalog = Catalog(cluster.endpoint, BUCKET, owner.key)
    catalog.begin()
    return owner, catalog


def residents(catalog):
    """Returns a table, and the key of the file that has the person."""
    first = pyarrow.Table.from_pylist([*OTHERS[:10], {"name": NAME, "number": NUMBER}])
    made = catalog.pyiceberg().create_table("sales.residents", first.schema)
    made.append(first)
    file = catalog.key_of(made.scan().plan_files()[0].file.file_path)
    made.append(pyarrow.Table.from_pylist(OTHERS[10:]))
    return made, file


def rows_of(catalog):
    return sorted(catalog.pyiceberg().load_table("sales.residents").scan().to_arrow().to_pylist(), key=lambda it: it["number"])


@pytest.mark.seconds(40)
class TestTableControls:
    client = "tables under the cluster's controls"

    def test_an_erasure_spares_files_in_use_and_is_complete_only_without_the_manifests(self, new_cluster, monkeypatch, tmp_path):
        cluster = new_cluster(meta=1, storage=3)
        started(cluster)
        owner, catalog = warehouse(cluster, monkeypatch)
        made, file = residents(catalog)
        name = f"{BUCKET}/{catalog.key_of(made.location())}/"
        assert "it uses" in cluster.command(*start(BUCKET, "--key", file), wanted=6)["message"]
        with monkeypatch.context() as keyless:
            keyless.delenv("AWS_SECRET_ACCESS_KEY")
            assert cluster.command("erasure", "start", BUCKET, "--key", file)["tables"] == [name]
            assert "--allow-in-use" in cluster.command(*start(BUCKET, "--key", file), wanted=6)["message"]

        made.delete(f"number = '{NUMBER}'")
        listing = ["table", "clean", BUCKET, "sales.residents", "--keep-snapshots", 1, "--older-than", "0s", "--confirm", BUCKET]
        listing += ["--erasure-list", tmp_path / "unused"]
        assert "rewrite the manifests" in str(cluster.command(*listing)["items"][0]["notes"])
        first = reached(cluster, cluster.command(*start(BUCKET, "--file", tmp_path / "unused")), "keys_destroyed")
        assert (first["state"], copies(first)) == ("INCOMPLETE", [f"table:{name}"]) and holders(owner.s3, BUCKET, NAME, NUMBER)
        code, text = run(cluster, "erasure", "confirm", 1, f"table:{name}", "--check")
        assert code == 8 and file in text, text

        # PyIceberg drops the manifest with the removed file at its next commit.
        made.refresh().append(made.schema().as_arrow().empty_table())
        assert cluster.command(*listing)["items"][0]["notes"] == []
        reached(cluster, cluster.command(*start(BUCKET, "--file", tmp_path / "unused")), "deleted")
        assert cluster.command("erasure", "confirm", 1, f"table:{name}", "--check")["state"] == "COMPLETE"
        cluster.command("erasure", "certificate", 1, "--out", tmp_path / "certificate")
        (certified,) = json.loads((tmp_path / "certificate").read_text())["erasure"]["copies"]
        assert "none names an erased file" in certified["confirmed"]["reason"]
        assert not holders(owner.s3, BUCKET, NAME, NUMBER) and rows_of(catalog) == OTHERS

        officer = enforce_roles(cluster)["an"]
        assert attempt(officer, *start(BUCKET, "--key", file), "--because", "again")[0] != 0
        assert name in str(officer.command("access", "proposals"))

    def test_no_restore_or_recovery_reports_success_and_leaves_a_table_unreadable(self, new_cluster, monkeypatch, tmp_path):
        cluster = new_cluster(single=True)
        cluster.start(cluster.nodes)
        _, catalog = warehouse(cluster, monkeypatch)
        domain = Domain(cluster, tmp_path)
        domain.create()
        before_creation = moment()
        made, file = residents(catalog)
        before_erasure = moment()
        made.delete(f"number = '{NUMBER}'")
        domain.create()
        cluster.command("table", "clean", BUCKET, "sales.residents", "--keep-snapshots", 1, "--confirm", BUCKET)
        reached(cluster, cluster.command(*start(BUCKET, "--key", file)), "deleted")
        after_erasure = moment()
        made.refresh().append(pyarrow.Table.from_pylist(OTHERS[:1]))
        domain.create()
        code, text = run(cluster, "table", "recover", BUCKET, "sales.residents", "--at", before_erasure, "--wait")
        assert code == 6 and file in text, text

        folder = f"{BUCKET}/{catalog.key_of(made.location())}/"

        def restore(path, at, wanted):
            return domain.restore(cluster, "prefix", path, "--at", at, "--confirm", BUCKET, wanted=wanted)

        for path, at in (folder, before_erasure), (folder, before_creation), (f"{folder}data/", before_erasure):
            assert restore(path, at, 9)["tables_in_doubt"] == [folder]
            cluster.command("table", "check", BUCKET, wanted=8)
            done = restore(folder, after_erasure, 0)
            assert (done["tables"], done["tables_in_doubt"], rows_of(catalog)) == ([folder], [], OTHERS)

    def test_erased_versions_that_had_to_stay_and_manifests_elsewhere_fail_the_checks(self, new_cluster, monkeypatch):
        cluster = new_cluster(single=True)
        cluster.start(cluster.nodes)
        _, catalog = warehouse(cluster, monkeypatch)
        made, file = residents(catalog)
        then = moment()
        cluster.command("bucket", "snapshot", "create", BUCKET, "keeper")
        made.delete(f"number = '{NUMBER}'")
        cluster.command("table", "clean", BUCKET, "sales.residents", "--keep-snapshots", 1, "--confirm", BUCKET)
        reached(cluster, cluster.command(*start(BUCKET, "--key", file)), "deleted")
        assert run(cluster, "table", "recover", BUCKET, "sales.residents", "--at", then, "--wait")[0] == 6 and rows_of(catalog) == OTHERS

        rows = pyarrow.Table.from_pylist(OTHERS)
        other = catalog.pyiceberg(own_key=True).create_table("sales.other", rows.schema, properties={"write.metadata.path": f"s3://{BUCKET}/meta"})
        other.append(rows)
        erasure = cluster.command(*start(BUCKET, "--key", catalog.key_of(other.scan().plan_files()[0].file.file_path)), "--allow-in-use")
        (name,) = (it for it in copies(reached(cluster, erasure, "deleted")) if it.startswith("table:"))
        assert run(cluster, "erasure", "confirm", erasure["id"], name, "--check")[0] == 8

    def test_a_gateway_forgets_the_names_of_a_shredded_warehouse(self, new_cluster, monkeypatch):
        cluster = new_cluster(meta=1, storage=3)
        started(cluster)
        _, catalog = warehouse(cluster, monkeypatch)
        catalog.ok("GET", "namespaces/sales")
        shred = cluster.command("shred", "bucket", BUCKET, "--confirm", BUCKET, "--reason", "a drill")["id"]
        until(lambda: cluster.command("shred", "show", shred)["state"] == "done", "the shred is done", 120, every=0.2)
        assert catalog.status("GET", "namespaces/sales") == 403

    def test_creations_through_three_gateways_give_each_location_to_one_table(self, new_cluster, monkeypatch):
        cluster = new_cluster(meta=1, storage=3, gateway=3)
        cluster.start(cluster.nodes)
        _, catalog = warehouse(cluster, monkeypatch)
        gateways = [copy.copy(catalog) for _ in range(3)]
        for gateway, node in zip(gateways, cluster.of_role("gateway"), strict=True):
            gateway.endpoint = node.endpoint
            until(lambda gateway=gateway: gateway.status("GET", table()) == 200, "the gateway knows the key")

        def create(number, **more):
            return gateways[number % 3].status("POST", table(), {"name": f"t{number}", "schema": SCHEMA} | more)

        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            assert set(pool.map(create, range(160))) == {200}
            for first in range(1000, 1300, 3):
                statuses = list(pool.map(lambda number: create(number, location=f"s3://{BUCKET}/placed"), range(first, first + 3)))
                assert statuses.count(200) == 1, statuses
                winner = f"t{first + statuses.index(200)}"
                catalog.load(winner)
                catalog.ok("DELETE", table(winner))
