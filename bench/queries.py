"""DuckDB as a client of the bench: `WORKLOAD PREFIX write` stores Parquet files, and `WORKLOAD PREFIX SECONDS` queries them.

The workload is `scan` or `tpch`. All its queries run once, and again until the seconds have passed. The script prints the number of
queries and their seconds. The endpoint, the keys and the bucket come from the environment.
"""

import importlib.resources
import os
import pathlib
import subprocess
import sys
import tempfile
import time
import urllib.parse

import duckdb

SCAN_ROWS = 2_000_000
# One of the scale factors for which DuckDB's extension has the answers.
TPCH_SCALE = "0.1"
TPCH_TABLES = ("customer", "lineitem", "nation", "orders", "part", "partsupp", "region", "supplier")


def load(database: duckdb.DuckDBPyConnection, name: str) -> None:
    """Loads an extension from its Python package."""
    package = pathlib.Path(str(importlib.resources.files(f"duckdb_extension_{name}")))
    database.execute(f"LOAD '{next(package.rglob(f'{name}.duckdb_extension'))}'")


def connect(folder: str) -> duckdb.DuckDBPyConnection:
    database = duckdb.connect(config={"threads": 2, "temp_directory": folder, "autoinstall_known_extensions": False})
    load(database, "httpfs")
    database.execute("SET enable_progress_bar = false")
    # Every query is to reach the server, and every error the table.
    database.execute("SET enable_external_file_cache = false; SET http_retries = 0")
    database.execute(
        "CREATE SECRET (TYPE s3, KEY_ID ?, SECRET ?, ENDPOINT ?, REGION 'us-east-1', URL_STYLE 'path', USE_SSL false)",
        [os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"], urllib.parse.urlsplit(os.environ["ENDPOINT"]).netloc],
    )
    return database


def tables(workload: str, folder: str) -> dict[str, str]:
    """Returns the name of each table, and the query that makes its rows."""
    if workload == "scan":
        return {"scan": f"SELECT i AS id, md5(i::VARCHAR) AS note, hash(i) % 100000 AS price FROM range({SCAN_ROWS}) t(i)"}
    subprocess.run(["tpchgen-cli", "parquet", "--quiet", "--scale-factor", TPCH_SCALE, "--output-dir", folder], check=True)
    return {table: f"FROM '{folder}/{table}.parquet'" for table in TPCH_TABLES}


def queries(database: duckdb.DuckDBPyConnection, workload: str, place: str) -> list[tuple[str, int]]:
    """Returns each query, and the number of rows in its right answer."""
    if workload == "scan":
        sums = f"sum(id) = {SCAN_ROWS * (SCAN_ROWS - 1) // 2} AND sum(strlen(note)) = {SCAN_ROWS * 32}"
        return [(f"SELECT max(price) FROM '{place}scan.parquet' HAVING {sums}", 1)]
    load(database, "tpch")
    for table in TPCH_TABLES:
        database.execute(f"CREATE VIEW {table} AS FROM '{place}{table}.parquet'")
    known = f"SELECT query, answer FROM tpch_queries() JOIN tpch_answers() USING (query_nr) WHERE scale_factor = {TPCH_SCALE}"
    # An answer has a line of column names.
    return [(query, len(answer.splitlines()) - 1) for query, answer in database.execute(f"{known} ORDER BY query_nr").fetchall()]


def main(folder: str, workload: str, prefix: str, action: str) -> None:
    database, place = connect(folder), f"s3://{os.environ['BUCKET']}/{prefix}"
    if action == "write":
        for table, rows in tables(workload, folder).items():
            database.execute(f"COPY ({rows}) TO '{place}{table}.parquet' (FORMAT parquet)")
        print(0, 0)
        return
    each = queries(database, workload, place)
    if not each:
        sys.exit(f"no queries for {workload}")
    count, began = 0, time.monotonic()
    while count == 0 or time.monotonic() - began < float(action):
        for query, wanted in each:
            if len(database.execute(query).fetchall()) != wanted:
                sys.exit(f"wrong answer: {' '.join(query.split())}")
        count += len(each)
    print(count, time.monotonic() - began)


with tempfile.TemporaryDirectory() as scratch:
    main(scratch, *sys.argv[1:])
