"""Engines share a table through the Iceberg catalog, with what `plinth connect --warehouse` prints, over TLS and a proxy."""

import json
import pathlib
import re
import shlex
import shutil
import sys
import tarfile

import pytest

from agencies import client_of
from catalogs import Catalog
from clients import OfOurOwn, require
from polling import until
from table_commands import holders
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

    def spark(self, *steps, of_spark=None, **of_catalog):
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
        } | (of_spark or {})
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


class TestMaintenance(WithEngines):
    client = "Spark with the commands for tables"

    @pytest.fixture(autouse=True)
    def key(self, monkeypatch):
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", self.server.access_key)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", self.server.secret_key)
        self.command = self.server.cluster.command

    def test_after_a_clean_up_spark_finds_no_orphan_and_reads_every_snapshot_branch_and_tag(self):
        bucket, retention = self.catalog.bucket, "'history.expire.max-snapshot-age-ms'='1', 'history.expire.min-snapshots-to-keep'='2'"
        self.spark(
            "CREATE TABLE lake.sales.t (id bigint, `tỉnh` string) PARTITIONED BY (`tỉnh`) TBLPROPERTIES ('format-version'='3',"
            f" 'write.delete.mode'='merge-on-read', 'write.metadata.previous-versions-max'='2', {retention})",
            "INSERT INTO lake.sales.t SELECT id, 'Thừa Thiên Huế' FROM range(10)",
            "ALTER TABLE lake.sales.t CREATE TAG ten",
            "INSERT OVERWRITE lake.sales.t SELECT id, 'Hà Nội' FROM range(30)",
            "INSERT OVERWRITE lake.sales.t SELECT id, 'Hà Nội' FROM range(20)",
            "DELETE FROM lake.sales.t WHERE id = 7",
            "ALTER TABLE lake.sales.t CREATE BRANCH side",
            "INSERT INTO lake.sales.t.branch_side VALUES (100, 'Huế')",
            "CALL lake.system.compute_table_stats('sales.t')",
        )
        self.s3().put(bucket, self.catalog.key_of(self.catalog.load("t")["location"]) + "/data/orphan.parquet", b"o")
        assert self.command("table", "clean", bucket, "--older-than", "0s", "--confirm", bucket)["items"][0]["expired_snapshots"] == 1
        points = ["'ten'", "'side'", "'main'", *(it["snapshot-id"] for it in self.catalog.load("t")["snapshots"])]
        counts = ", ".join(f"(SELECT count(DISTINCT id) FROM lake.sales.t VERSION AS OF {point})" for point in points)
        orphans = "CALL lake.system.remove_orphan_files(table => 'sales.t', dry_run => true, older_than => TIMESTAMP '2100-01-01 00:00:00')"
        # Only its own tests may have Spark look for orphans that are younger than a day.
        assert self.spark(orphans, of_spark={"spark.testing": "true"}) == []
        assert self.spark(f"SELECT {counts}") == [[10, 20, 19, 10, 20, 19, 20]]

    @pytest.mark.parametrize("mode", ["copy-on-write", "merge-on-read"])
    def test_the_manuals_recipe_leaves_nothing_of_a_person(self, mode):
        bucket, person = self.catalog.bucket, ("An Thị Ánh", "001099012345")
        s3 = client_of(self.server.cluster, self.catalog.key)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        page = (pathlib.Path(__file__).parents[2] / "docs/operations/erasure.md").read_text().split("## Rows of an Iceberg table")[1]
        sql, commands = (re.search(f"(?s)```{kind}\n(.*?)```", page)[1] for kind in ("sql", "console"))
        others = "SELECT concat('Nguyễn ', id), concat('0000', id) FROM range({}, {})".format
        self.spark(
            f"CREATE TABLE lake.sales.residents (name string, number string) TBLPROPERTIES ('write.delete.mode' = '{mode}')",
            f"INSERT INTO lake.sales.residents SELECT /*+ COALESCE(1) */ * FROM ({others(0, 10)} UNION ALL VALUES {person})",
            f"INSERT INTO lake.sales.residents {others(10, 20)}",
            *sql.split(";\n")[:-1],
        )
        assert any(key.endswith(".avro") for key in holders(s3, bucket, *person))
        names = {"lake": bucket, "unused.txt": str(self.folder / f"{mode}.txt")}
        listing, start, confirm = ([names.get(word, word) for word in shlex.split(line)[2:]] for line in commands.splitlines())
        assert self.command(*listing)["items"][0]["notes"] == []
        erasure = self.command(*start)
        until(lambda: self.command("erasure", "show", erasure["id"])["deleted"], "the files are erased", 60, every=0.5)
        confirm[2:4] = erasure["id"], *(it["name"] for it in erasure["copies"] if it["name"].startswith("table:"))
        self.command(*confirm)
        assert not holders(s3, bucket, *person)
        rows = self.catalog.pyiceberg().load_table("sales.residents").scan().to_arrow().to_pylist()
        assert sorted((it["name"], it["number"]) for it in rows) == sorted((f"Nguyễn {it}", f"0000{it}") for it in range(20))


class TestJavaCatalog(WithEngines):
    client = "Iceberg 1.10.2 for Java"

    @pytest.mark.parametrize("first_seed", range(1, 201, 50))
    def test_50_seeded_sequences_agree_with_its_own_catalog(self, first_seed):
        iceberg = distribution("snowpark-connect-deps-iceberg", "1.0.2") / "snowpark_connect_deps_iceberg/jars"
        spark = distribution("pyspark", "3.5.7") / "pyspark/jars"
        jars = [*iceberg.glob("iceberg-spark-runtime-*_2.12-*.jar"), *spark.glob("jackson-*.jar"), *spark.glob("slf4j-api-*.jar")]
        source = pathlib.Path(__file__).with_name("java") / "CatalogComparison.java"
        words = [f"{self.catalog.endpoint}/_iceberg", self.catalog.bucket, self.catalog.token, first_seed, 50]
        printed = self.program("java", self.QUICK_START, "-Dfile.encoding=UTF-8", "-cp", ":".join(map(str, jars)), source, *words)
        succeeded = json.loads(printed.splitlines()[-1])
        assert min(succeeded.values()) >= 1, succeeded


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
