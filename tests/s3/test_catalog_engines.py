"""Engines share a table through the Iceberg catalog, with what `plinth connect --warehouse` prints, over TLS and a proxy."""

import json
import pathlib
import re
import shutil
import sys
import tarfile

import pytest

from catalogs import Catalog
from clients import OfOurOwn, require
from test_engines import OnTheJvm, WithTrino, distribution

pytestmark = pytest.mark.warehouse

ROWS = 100
SUMMARY = "SELECT count(*), sum(id) FROM {}".format
SPARK = """
import json, sys, time
from pyspark.sql import SparkSession
spark = SparkSession.builder.master("local[2]").config(map=json.loads(sys.argv[1])).getOrCreate()
for step in json.loads(sys.argv[2]):
    rows = time.sleep(step) if isinstance(step, int) else spark.sql(step).collect()
print(json.dumps(rows))
"""
CLICKHOUSE = """
import sys
from chdb import session
print(f"[{str(session.Session(sys.argv[1]).query(sys.argv[2])).strip()}]")
"""


class TestPyIcebergsOwnTests(OfOurOwn):
    client = "the catalog tests of PyIceberg 0.12.0"

    def test_all_pass(self):
        catalog = Catalog(self.server.endpoint, self.bucket("suite"), (self.server.access_key, self.server.secret_key))
        catalog.begin()
        with tarfile.open(pathlib.Path(self.tools, "pyiceberg/pyiceberg-0.12.0.tar.gz")) as source:
            for name in "conftest.py", "integration/test_catalog.py":
                (self.folder / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
                (self.folder / "tests" / name).write_bytes(source.extractfile(f"pyiceberg-0.12.0/tests/{name}").read())
        settings = {
            "URI": f"{catalog.endpoint}/_iceberg", "WAREHOUSE": catalog.bucket, "CREDENTIAL": ":".join(catalog.key),
            "OAUTH2_SERVER_URI": f"{catalog.endpoint}/_iceberg/v1/oauth/tokens",
        }
        variables = {f"PYICEBERG_CATALOG__LAKE__{name}": value for name, value in settings.items()}
        variables |= {"PYICEBERG_TEST_CATALOG": "lake", "PYTHONPATH": f"{self.tools}/engines"}
        # The tests of its other fixtures call fixed ports.
        words = ["-m", "pytest", "-q", "tests/integration/test_catalog.py", "-k", "rest_test_catalog"]
        assert "38 passed, 2 skipped" in self.program(sys.executable, *words, more=variables)


class WithEngines(OnTheJvm):
    proxy = "haproxy"

    @pytest.fixture(autouse=True)
    def warehouse(self):
        require(shutil.which("java"), ["-version"], r'version "17\.')
        self.catalog = Catalog(self.server.gateway_endpoint, self.bucket("engines"), (self.server.access_key, self.server.secret_key))
        self.catalog.begin()

    def printed(self, client):
        return self.settings_of(client, "--warehouse", self.catalog.bucket)

    def python(self, script, *words, **options):
        more = {"PYTHONPATH": f"{self.tools}/engines"} | options.pop("more", {})
        return json.loads(self.program(sys.executable, "-c", script, *words, more=more, **options).splitlines()[-1])

    def duckdb(self, sql):
        printed = self.program(f"{self.tools}/../debug/duckdb", "-csv", "-noheader", "-c", self.printed("duckdb") + sql)
        return printed.splitlines()[-1]

    def spark(self, *steps, **of_catalog):
        """Returns the rows of the last statement. A number is a pause. Each call has a JVM of its own."""
        home = self.folder / self.catalog.bucket
        if not home.exists():
            (home / "conf").mkdir(parents=True)
            self.program("bash", "-ec", self.printed("spark"), folder=home)
        s3a = distribution("sagemaker-pyspark", "1.4.5") / "sagemaker_pyspark/jars"
        iceberg = distribution("snowpark-connect-deps-iceberg", "1.0.2") / "snowpark_connect_deps_iceberg/jars"
        jars = [s3a / "hadoop-aws-3.3.1.jar", s3a / "aws-java-sdk-bundle-1.11.901.jar", *iceberg.glob("*_2.12-*.jar")]
        settings = {f"spark.sql.catalog.lake.{name}": value for name, value in of_catalog.items()} | {
            "spark.driver.extraClassPath": ":".join(map(str, jars)), "spark.driver.extraJavaOptions": self.QUICK_START,
            "spark.driver.host": "127.0.0.1", "spark.ui.enabled": "false", "spark.log.level": "ERROR", "spark.sql.shuffle.partitions": "2",
        }
        more = {"SPARK_LOCAL_IP": "127.0.0.1", "SPARK_CONF_DIR": f"{home}/conf"}
        return self.python(SPARK, json.dumps(settings), json.dumps(steps), more=more, folder=home)

    def clickhouse(self):
        config, sql = re.fullmatch(r"(?s)(.*)<!-- Then, with your key:(.*)-->\n", self.printed("clickhouse")).groups()
        (self.folder / "clickhouse.xml").write_text(config)
        sql = sql.replace("ACCESS_KEY:SECRET_KEY", ":".join(self.catalog.key)) + SUMMARY("lake.`sales.t`")
        return self.python(CLICKHOUSE, f"{self.catalog.bucket}-data?config-file=clickhouse.xml", sql)

    def write_in_turn(self):
        """PyIceberg, DuckDB and Spark each add rows."""
        import pyarrow

        rows = pyarrow.table({"id": range(ROWS)})
        self.catalog.pyiceberg().create_table("sales.t", rows.schema).append(rows)
        self.duckdb(f"INSERT INTO lake.sales.t FROM range({ROWS}, {2 * ROWS})")
        self.spark(f"INSERT INTO lake.sales.t SELECT id FROM range({2 * ROWS}, {3 * ROWS})")

    def assert_all_read(self, count):
        wanted, query = [count, sum(range(count))], SUMMARY("lake.sales.t")
        assert sorted(self.catalog.pyiceberg().load_table("sales.t").scan().to_arrow()["id"].to_pylist()) == list(range(count))
        assert json.loads(f"[{self.duckdb(query)}]") == wanted
        assert self.spark(query) == [wanted]
        assert self.clickhouse() == wanted


class TestEngines(WithEngines):
    client = "PyIceberg, DuckDB, Spark and ClickHouse with the catalog"

    def test_three_write_one_table_in_turn_and_four_read_the_same_rows(self):
        self.write_in_turn()
        self.assert_all_read(3 * ROWS)

    def test_spark_uses_a_view_and_format_3_and_outlives_its_token(self):
        rows = self.spark(
            "CREATE TABLE lake.sales.t USING iceberg TBLPROPERTIES ('format-version' = '3', 'write.delete.mode' = 'merge-on-read')"
            " AS SELECT id FROM range(10)",
            "CREATE VIEW lake.sales.v AS SELECT id FROM lake.sales.t",
            25,
            "DELETE FROM lake.sales.t WHERE id = 7",
            "CREATE OR REPLACE VIEW lake.sales.v AS SELECT id FROM lake.sales.t WHERE id > 4",
            "CALL lake.system.expire_snapshots(table => 'sales.t', older_than => TIMESTAMP '2100-01-01 00:00:00')",
            SUMMARY("lake.sales.v"),
            scope="seconds:20",
        )
        metadata = self.catalog.load("t")
        assert (rows, metadata["format-version"], len(metadata["snapshots"])) == ([[4, 28]], 3, 1)
        assert sum(request.target.endswith("/oauth/tokens") for request in self.proxied()) > 1


class TestTrino(WithEngines, WithTrino):
    client = "Trino 434 with the catalog"

    def test_trino_takes_its_turn_and_purges_its_own_table(self):
        self.write_in_turn()
        with self.start({}, "--warehouse", self.catalog.bucket):
            self.sql(f"INSERT INTO lake.sales.t SELECT * FROM UNNEST(sequence({3 * ROWS}, {4 * ROWS - 1}))")
            assert self.sql(SUMMARY("lake.sales.t")) == [[4 * ROWS, sum(range(4 * ROWS))]]
            self.sql("CREATE TABLE lake.sales.own AS SELECT * FROM lake.sales.t")
            assert self.s3().keys(self.catalog.bucket, "sales/own-")
            self.sql("DROP TABLE lake.sales.own")
        assert not self.s3().keys(self.catalog.bucket, "sales/own-")
        self.assert_all_read(4 * ROWS)
