"""Query engines keep their tables in the store, over TLS and through a proxy. `make warehouse` fetches and runs them."""

import concurrent.futures
import contextlib
import importlib.metadata
import json
import os
import pathlib
import shutil
import sys
import time
import urllib.request

import pytest

import wire
from clients import AUTHORITY_VARIABLES, ClientTest, require
from daemons import running
from polling import until
from ports import free_port

pytestmark = pytest.mark.warehouse

TRINO_SECONDS_MAX = 600


def distribution(name, wanted):
    """The folder in which a Python package was unpacked; skips when it is missing or another version."""
    try:
        found = importlib.metadata.distribution(name)
    except importlib.metadata.PackageNotFoundError:
        pytest.skip(f"{name}: not installed")
    if found.version != wanted:
        pytest.skip(f"{name}: wanted {wanted}, found {found.version}")
    return pathlib.Path(found.locate_file(""))


def in_new_python(test, script):
    """Runs a script that has the key among its variables, but not the CA."""
    return test.program(
        "env", *(f"--unset={name}" for name in AUTHORITY_VARIABLES), f"PYTHONPATH={test.tools}/engines", sys.executable, "-c", script
    )


class TestClickHouse(ClientTest):
    client, proxy = "chdb 26.11.1 (ClickHouse), nginx", "nginx"

    @classmethod
    def prepare(cls):
        distribution("chdb-core", "26.11.1")

    def test_a_merge_tree_on_an_s3_disk_is_merged_backed_up_and_restored(self):
        from chdb import session

        place, config = f"{self.server.endpoint}/{self.bucket('clickhouse')}", self.folder / "config.xml"
        keys = f"'{self.server.access_key}', '{self.server.secret_key}'"
        config.write_text(
            f"<clickhouse><openSSL><client><caConfig>{self.server.tls_authority}</caConfig><verificationMode>strict</verificationMode>"
            f"</client></openSSL><storage_configuration><disks><lake><type>s3</type><endpoint>{place}/disk/</endpoint>"
            f"<access_key_id>{self.server.access_key}</access_key_id><secret_access_key>{self.server.secret_key}</secret_access_key>"
            "</lake></disks></storage_configuration></clickhouse>"
        )
        database = self.at_the_end.enter_context(session.Session(f"{self.folder}/data?config-file={config}"))

        def sql(text):
            return str(database.query(text, "CSV")).strip()

        rows = "SELECT number AS id, number % 2 AS day, toString(SHA256(toString(number))) AS note FROM numbers({}, {})".format
        summary = "SELECT count(), sum(id), groupBitXor(cityHash64(note)) FROM {}".format
        sql("CREATE DATABASE d")
        sql("CREATE TABLE d.t (id UInt64, day UInt8, note String) ENGINE MergeTree PARTITION BY day ORDER BY id SETTINGS disk = 'lake'")
        for batch in range(4):
            sql(f"INSERT INTO d.t {rows(batch * 600_000, 600_000)}")
        sql("OPTIMIZE TABLE d.t FINAL")
        expected = sql(summary(f"({rows(0, 2_400_000)})"))
        assert sql(summary("d.t")) == expected
        assert sql("SELECT disk_name, count() FROM system.parts WHERE active AND table = 't' GROUP BY 1") == '"lake",2'
        assert "BACKUP_CREATED" in sql(f"BACKUP TABLE d.t TO S3('{place}/backup', {keys})")
        sql("DROP TABLE d.t SYNC")
        assert "RESTORED" in sql(f"RESTORE TABLE d.t AS d.restored FROM S3('{place}/backup', {keys})")
        assert sql(summary("d.restored")) == expected
        assert any("uploadId" in request.target for request in self.proxied()), "no file was large enough for parts"

    def test_the_printed_settings_suffice(self):
        (self.folder / "printed.xml").write_text(self.settings_of("clickhouse"))
        table = f"s3('{self.server.endpoint}/{self.bucket('printed')}/a.parquet')"
        sql = f"INSERT INTO FUNCTION {table} SELECT * FROM numbers(7); SELECT count() FROM {table}"
        script = f"from chdb import session; print(session.Session('printed?config-file=printed.xml').query({sql!r}, 'CSV'))"
        assert in_new_python(self, script).strip() == "7"

    def test_drop_leaves_no_object_of_a_disk_with_a_customer_key(self):
        from chdb import session

        bucket, config = self.bucket("sse-c"), self.folder / "sse-c.xml"
        config.write_text(
            f"<clickhouse><openSSL><client><caConfig>{self.server.tls_authority}</caConfig></client></openSSL>"
            f"<storage_configuration><disks><lake><type>s3</type><endpoint>{self.server.endpoint}/{bucket}/disk/</endpoint>"
            f"<access_key_id>{self.server.access_key}</access_key_id><secret_access_key>{self.server.secret_key}</secret_access_key>"
            f"<server_side_encryption_customer_key_base64>{'A' * 43}=</server_side_encryption_customer_key_base64>"
            "</lake></disks></storage_configuration></clickhouse>"
        )
        database = self.at_the_end.enter_context(session.Session(f"{self.folder}/sse-c?config-file={config}"))
        database.query("CREATE DATABASE d")
        database.query("CREATE TABLE d.t (id UInt64) ENGINE MergeTree ORDER BY id SETTINGS disk = 'lake'")
        database.query("INSERT INTO d.t SELECT number FROM numbers(100000)")
        with pytest.raises(wire.Refused, match="400"):
            self.s3().get(bucket, self.s3().keys(bucket)[0])
        database.query("DROP TABLE d.t SYNC")
        until(lambda: not self.s3().keys(bucket), lambda: self.s3().keys(bucket), seconds=30)


class TestIceberg(ClientTest):
    client, proxy = "pyiceberg 0.12.0, HAProxy", "haproxy"

    @classmethod
    def prepare(cls):
        distribution("pyiceberg", "0.12.0")

    def test_the_printed_settings_suffice(self):
        script = f"""
import pyarrow, pyiceberg.catalog
catalog = pyiceberg.catalog.load_catalog("lake", uri="sqlite:///printed.db", warehouse="s3://{self.bucket("printed")}", **plinth)
catalog.create_namespace("d")
rows = pyarrow.table(dict(id=range(7)))
catalog.create_table("d.t", rows.schema).append(rows)
print(len(catalog.load_table("d.t").scan().to_arrow()))
"""
        assert in_new_python(self, self.settings_of("pyiceberg") + script) == "7\n"

    def test_concurrent_appends_a_delete_time_travel_and_a_purge(self):
        import pyarrow
        from pyiceberg.catalog.sql import SqlCatalog
        from pyiceberg.exceptions import CommitFailedException

        bucket = self.bucket("iceberg")
        store = {
            "s3.endpoint": self.server.endpoint, "s3.region": self.server.region,
            "s3.access-key-id": self.server.access_key, "s3.secret-access-key": self.server.secret_key,
        }
        catalog = SqlCatalog("lake", uri=f"sqlite:///{self.folder}/catalog.db", warehouse=f"s3://{bucket}/lake", **store)
        catalog.create_namespace("d")
        with catalog.create_table("d.t", pyarrow.schema({"id": pyarrow.int64(), "day": pyarrow.string()})).update_spec() as layout:
            layout.add_identity("day")

        def append(writer):
            ids = range(writer * 1000, (writer + 1) * 1000)
            for _ in range(20):
                try:
                    return catalog.load_table("d.t").append(pyarrow.table({"id": ids, "day": [f"day {i % 2}+é" for i in ids]}))
                except CommitFailedException:
                    continue
            pytest.fail("a writer lost every race")

        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(append, range(4)))
        table = catalog.load_table("d.t")
        before = table.current_snapshot().snapshot_id
        table.delete("id >= 2500")
        assert sorted(table.scan().to_arrow()["id"].to_pylist()) == list(range(2500))
        assert sorted(table.scan(snapshot_id=before).to_arrow()["id"].to_pylist()) == list(range(4000))
        files = {task.file.file_path.removeprefix(f"s3://{bucket}/") for task in table.scan().plan_files()}
        assert files <= set(self.s3().keys(bucket))
        catalog.purge_table("d.t")
        assert not files & set(self.s3().keys(bucket))


class OnTheJvm(ClientTest):
    # These programs live for a minute: the optimising compiler would cost more than it saves.
    QUICK_START = "-XX:TieredStopAtLevel=1"

    @classmethod
    def configure(cls, client, *options):
        """Runs what `plinth connect` prints. All that the engine knows of the store comes from there, and from the key."""
        require(shutil.which("java"), ["-version"], r'version "17\.')
        cls().program("bash", "-ec", cls.settings_of(client, *options))


class TestSpark(OnTheJvm):
    client, proxy = "Spark 3.5.7 with Hadoop S3A 3.3.1, nginx", "nginx"

    @pytest.fixture(scope="class")
    @classmethod
    def spark(cls):
        distribution("pyspark", "3.5.7")
        jars = distribution("sagemaker-pyspark", "1.4.5") / "sagemaker_pyspark/jars"
        from pyspark.sql import SparkSession

        (cls.folder / "conf").mkdir()
        cls.configure("spark")
        s3a = {"multipart.size": "5M", "multipart.threshold": "8M", "buffer.dir": cls.folder / "buffers"}
        settings = {f"spark.hadoop.fs.s3a.{name}": str(value) for name, value in s3a.items()} | {
            "spark.driver.extraClassPath": f"{jars}/hadoop-aws-3.3.1.jar:{jars}/aws-java-sdk-bundle-1.11.901.jar",
            "spark.driver.extraJavaOptions": cls.QUICK_START, "spark.driver.host": "127.0.0.1",
            "spark.ui.enabled": "false", "spark.ui.showConsoleProgress": "false", "spark.log.level": "ERROR",
            "spark.local.dir": str(cls.folder), "spark.sql.warehouse.dir": str(cls.folder / "tables"), "spark.sql.shuffle.partitions": "2",
        }
        with pytest.MonkeyPatch.context() as own:
            for name, value in (cls.environment | {"SPARK_LOCAL_IP": "127.0.0.1", "SPARK_CONF_DIR": f"{cls.folder}/conf"}).items():
                own.setenv(name, value)
            with SparkSession.builder.master("local[2]").config(map=settings).getOrCreate() as session:
                yield session

    def test_a_table_is_committed_by_renames_and_overwritten(self, spark):
        bucket = self.bucket("renames")
        table, summary = f"s3a://{bucket}/t", ["count(*)", "sum(id)", "max(note)"]
        for rows in (1000, 800_000):
            frame = spark.range(rows, numPartitions=2).selectExpr("id", "id % 2 AS day", "sha2(string(id), 256) AS note")
            frame.write.mode("overwrite").partitionBy("day").parquet(table)
            assert spark.read.parquet(table).selectExpr(*summary).collect() == frame.selectExpr(*summary).collect()
        assert self.s3().keys(bucket, "t/_") == ["t/_SUCCESS"]

    def test_m7_the_magic_committer_completes_uploads_only_when_the_job_ends(self, spark):
        bucket = self.bucket("magic")
        pairs = spark.sparkContext.parallelize([(str(i), "row") for i in range(4000)], 4)
        pairs.saveAsNewAPIHadoopFile(f"s3a://{bucket}/t", "org.apache.hadoop.mapreduce.lib.output.TextOutputFormat")
        success = json.loads(self.s3().get(bucket, "t/_SUCCESS"))
        assert (success["committer"], len(success["filenames"])) == ("magic", 4)
        assert sorted(spark.sparkContext.textFile(f"s3a://{bucket}/t").collect()) == sorted(f"{i}\trow" for i in range(4000))
        assert b"<Upload>" not in self.s3().request("GET", f"/{bucket}", {"uploads": ""})[2]
        steps = [request.method for request in self.proxied() if "uploadId" in request.target]
        assert steps == ["PUT"] * 4 + ["POST"] * 4


class WithTrino(OnTheJvm):
    @classmethod
    def prepare(cls):
        cls.installed = pathlib.Path(cls.tools or "", "trino/opt/trino-server")
        if not cls.installed.exists():
            pytest.skip("trino-server: not installed; `make warehouse` takes it from conda-forge where micromamba is installed")

    @contextlib.contextmanager
    def start(self, lake, *options):
        """`lake`: settings of the catalog of that name; `options`: those of `plinth connect`."""
        self.port = free_port()
        for folder in ("plugin", "etc/catalog"):
            (self.folder / folder).mkdir(parents=True)
        for plugin in ("iceberg", "tpch"):
            os.symlink(self.installed / "plugin" / plugin, self.folder / "plugin" / plugin)
        files = {
            "config": {
                "node.environment": "test", "node.bind-ip": "127.0.0.1", "node.internal-address": "127.0.0.1", "coordinator": "true",
                "http-server.http.port": self.port, "discovery.uri": f"http://127.0.0.1:{self.port}",
            },
            "catalog/tpch": {"connector.name": "tpch"},
            "catalog/lake": lake,
        }
        for name, settings in files.items():
            (self.folder / f"etc/{name}.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        self.configure("trino", *options)
        log = self.folder / "trino.log"
        java = [*(self.folder / "etc/jvm.config").read_text().splitlines(), "-Dfile.encoding=UTF-8", self.QUICK_START]
        command = ["java", *java, "-Xmx2G", "-XX:+UseG1GC", "-XX:ReservedCodeCacheSize=256M", "-Djdk.attach.allowAttachSelf=true"]
        command += ["-Dconfig=etc/config.properties", "-cp", f"{self.installed}/lib/*", "io.trino.server.TrinoServer"]
        with running(
            command, log, lambda: b"SERVER STARTED" in log.read_bytes(), TRINO_SECONDS_MAX, cwd=self.folder, env=self.environment
        ):
            until(self.has_a_worker, "Trino has discovered its own worker", TRINO_SECONDS_MAX, every=1)
            yield

    def has_a_worker(self):
        """A server that has just started fails queries until its discovery lists it as a worker. This query does not use Plinth."""
        with contextlib.suppress(AssertionError):
            return self.sql("SELECT count(*) FROM tpch.tiny.orders") == [[15000]]
        return False

    def sql(self, text):
        ask = urllib.request.Request(f"http://127.0.0.1:{self.port}/v1/statement", text.encode(), {"X-Trino-User": "test"})
        rows, deadline = [], time.monotonic() + TRINO_SECONDS_MAX
        while ask:
            assert time.monotonic() < deadline, text
            with urllib.request.urlopen(ask, timeout=TRINO_SECONDS_MAX) as answer:
                page = json.load(answer)
            assert "error" not in page, f"{text}: {page['error']}"
            rows, ask = rows + page.get("data", []), page.get("nextUri")
        return rows


class TestTrino(WithTrino):
    client, proxy = "Trino 434 with Iceberg and the Java SDK 2, HAProxy", "haproxy"

    def test_a_table_is_written_changed_compacted_and_dropped(self):
        bucket, summary = self.bucket("trino"), "SELECT count(*), sum(orderkey), max(comment) FROM {}".format
        lake = {
            "connector.name": "iceberg", "iceberg.catalog.type": "TESTING_FILE_METASTORE",
            "hive.metastore.catalog.dir": f"s3://{bucket}/lake", "iceberg.expire_snapshots.min-retention": "0s",
        }
        with self.start(lake):
            self.sql("CREATE SCHEMA lake.d")
            self.sql("CREATE TABLE lake.d.t WITH (partitioning = ARRAY['orderpriority']) AS SELECT * FROM tpch.tiny.orders")
            self.sql("DELETE FROM lake.d.t WHERE orderkey % 3 = 0")
            self.sql("ALTER TABLE lake.d.t EXECUTE optimize")
            self.sql("ALTER TABLE lake.d.t EXECUTE expire_snapshots(retention_threshold => '0s')")
            assert self.sql(summary("lake.d.t")) == self.sql(summary("tpch.tiny.orders WHERE orderkey % 3 <> 0"))
            assert any(key.endswith(".parquet") for key in self.s3().keys(bucket))
            self.sql("DROP TABLE lake.d.t")
        assert not any(key.endswith(".parquet") for key in self.s3().keys(bucket))
