"""Fills an archive with a warehouse whose table `plinth table clean` has cleaned."""

import os
from unittest import mock

import warehouses
from archives import Callers, Json
from cluster import Cluster
from contents import Contents
from warehouses import OWNER

WAREHOUSE, TABLE = "lake-cleaned", "visits"
ONLY_THE_LAST = ["--keep-snapshots", "1", "--older-than", "0s", "--confirm", WAREHOUSE]


def table_command(cluster: Cluster, callers: Callers, verb: str, *options: str) -> Json:
    """Runs `plinth table VERB` with the owner's key. Returns the line of the warehouse's only table."""
    key = callers.credentials[OWNER]
    with mock.patch.dict(os.environ, AWS_ACCESS_KEY_ID=key["access_key"], AWS_SECRET_ACCESS_KEY=key["secret_key"]):
        lines: list[Json] = cluster.command("table", verb, WAREHOUSE, f"sales.{TABLE}", "--endpoint", callers.endpoint, *options)["items"]
    [line] = lines
    return line


def describe(cluster: Cluster, callers: Callers) -> Json:
    """Returns the table's metadata, and what `plinth table check` says of it."""
    loaded = warehouses.loaded(warehouses.catalog_of(callers, WAREHOUSE, OWNER))
    return {"loaded": loaded, "checked": table_command(cluster, callers, "check")}


def add_cleaned_table(contents: Contents) -> None:
    """The clean-up expires snapshots, and deletes their files and an orphan. The bucket keeps those as noncurrent versions."""
    cluster, callers = contents.cluster, contents.callers
    contents.versioned_bucket(WAREHOUSE, OWNER)
    catalog = warehouses.catalog_of(callers, WAREHOUSE, OWNER)
    catalog.begin()
    warehouses.append(catalog, TABLE, range(5))
    catalog.pyiceberg().load_table(f"sales.{TABLE}").delete()
    warehouses.append(catalog, TABLE, range(5, 8))
    orphan = f"{catalog.key_of(catalog.load(TABLE)['location'])}/data/orphan.parquet"
    contents.send("PUT", f"/{WAREHOUSE}/{orphan}", body=b"of a failed write", who=OWNER)
    done = table_command(cluster, callers, "clean", *ONLY_THE_LAST)
    assert (done["state"], done["expired_snapshots"]) == ("CLEANED", 2), done
    listing = callers.answer({"method": "GET", "path": f"/{WAREHOUSE}", "query": {"versions": ""}, "who": OWNER})
    deleted = listing["document"]["DeleteMarker/Key"]
    assert orphan in deleted and len(deleted) == done["files"] > 1, (done, deleted)
    checked = table_command(cluster, callers, "check")
    assert (checked["state"], checked["snapshots"], checked["unused_files"]) == ("WHOLE", 1, 0), checked
    for key in deleted:
        contents.read(f"/{WAREHOUSE}/{key}", who=OWNER)
    warehouses.read_files(contents, WAREHOUSE, OWNER)
