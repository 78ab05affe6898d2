"""DuckDB as a client of the bench: `write` stores a Parquet file, and `scan SECONDS` queries it again and again.

It prints the number of scans and their seconds. The endpoint and the keys come from the environment.
"""

import os
import pathlib
import sys
import tempfile
import time
import urllib.parse

import duckdb
import duckdb_extension_httpfs

ROWS = 2_000_000


def connect(folder: str) -> duckdb.DuckDBPyConnection:
    extension = next(pathlib.Path(duckdb_extension_httpfs.__file__).parent.rglob("httpfs.duckdb_extension"))
    database = duckdb.connect(config={"threads": 2, "temp_directory": folder, "autoinstall_known_extensions": False})
    database.execute(f"LOAD '{extension}'")
    database.execute("SET enable_progress_bar = false")
    # Every scan is to reach the server, and every error the table.
    database.execute("SET enable_external_file_cache = false; SET http_retries = 0")
    database.execute(
        "CREATE SECRET (TYPE s3, KEY_ID ?, SECRET ?, ENDPOINT ?, REGION 'us-east-1', URL_STYLE 'path', USE_SSL false)",
        [os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"], urllib.parse.urlsplit(os.environ["ENDPOINT"]).netloc],
    )
    return database


def main(database: duckdb.DuckDBPyConnection, file: str, seconds: float | None) -> None:
    scans, began = 0, time.monotonic()
    if seconds is None:
        columns = "i AS id, md5(i::VARCHAR) AS note, hash(i) % 100000 AS price"
        database.execute(f"COPY (SELECT {columns} FROM range({ROWS}) t(i)) TO '{file}' (FORMAT parquet)")
    while time.monotonic() - began < (seconds or 0):
        found = database.execute(f"SELECT sum(id), sum(strlen(note)), max(price) FROM '{file}'").fetchone()
        if found is None or found[:2] != (ROWS * (ROWS - 1) // 2, ROWS * 32):
            sys.exit(f"wrong sums: {found}")
        scans += 1
    print(scans, time.monotonic() - began)


with tempfile.TemporaryDirectory() as spilled:
    main(connect(spilled), f"s3://{os.environ['BUCKET']}/table.parquet", float(sys.argv[2]) if sys.argv[1] == "scan" else None)
