"""Fills an archive with Iceberg warehouses of the built-in catalog. PyIceberg writes their tables."""

from typing import Any

from archives import Callers, Json
from catalogs import SCHEMA, Catalog, table
from contents import Contents

WAREHOUSE, OWNER = "lake", "statistics"
VIEWS = "namespaces/sales/views"


def catalog_of(callers: Callers, bucket: str, who: str) -> Catalog:
    known = callers.credentials[who]
    return Catalog(callers.endpoint, bucket, (known["access_key"], known["secret_key"]))


def append(catalog: Catalog, name: str, ids: range) -> None:
    """Creates the table if there is none."""
    # The quick tier reads archives without PyArrow.
    import pyarrow

    rows = pyarrow.table({"id": ids})
    catalog.pyiceberg().create_table_if_not_exists(f"sales.{name}", rows.schema).append(rows)


def read_files(contents: Contents, bucket: str, who: str) -> None:
    """Has every current object of a bucket read: the index, and the tables' pointers, metadata, manifests and data."""
    listing = contents.callers.answer({"method": "GET", "path": f"/{bucket}", "query": {"list-type": "2"}, "who": who})
    for key in listing["document"]["Contents/Key"]:
        contents.read(f"/{bucket}/{key}", who=who)


def loaded(catalog: Catalog) -> Json:
    """Returns the metadata of all tables and views, by their paths in the catalog."""
    paths = [f"{kind}/{it['name']}" for kind in (table(), VIEWS) for it in catalog.ok("GET", kind)["identifiers"]]
    return {path: catalog.ok("GET", path)["metadata"] for path in paths}


def add_warehouse(contents: Contents) -> None:
    """Leaves a table with two snapshots, a renamed one, one of format 3, a dropped one, and a view with two versions."""
    contents.add_key(OWNER, "--account", OWNER)
    contents.versioned_bucket(WAREHOUSE, OWNER)
    catalog = catalog_of(contents.callers, WAREHOUSE, OWNER)
    catalog.begin()
    for name, ids in [("orders", range(10)), ("orders", range(10, 15)), ("draft", range(3))]:
        append(catalog, name, ids)
    assert catalog.rename("draft", "returns") == 204
    catalog.create("third", properties={"format-version": "3"})
    catalog.create("dropped")
    catalog.ok("DELETE", table("dropped"))

    def version(sql: str) -> dict[str, Any]:
        query = {"type": "sql", "sql": sql, "dialect": "spark"}
        return {"version-id": 1, "timestamp-ms": 1, "schema-id": 0, "summary": {}, "default-namespace": [], "representations": [query]}

    first = version("SELECT id FROM sales.orders")
    catalog.ok("POST", VIEWS, {"name": "recent", "schema": SCHEMA, "view-version": first, "properties": {}})
    added = {"action": "add-view-version", "view-version": version("SELECT id FROM sales.orders WHERE id >= 10")}
    catalog.ok("POST", f"{VIEWS}/recent", {"updates": [added, {"action": "set-current-view-version", "view-version-id": -1}]})
    read_files(contents, WAREHOUSE, OWNER)
