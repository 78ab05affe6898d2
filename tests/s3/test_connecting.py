"""Clients connect over HTTPS with what `plinth connect` prints, and a key. test_engines.py has the engines that need large installs."""

import os
import pathlib
import re
import sys

import duckdb_extension_httpfs

from clients import PROGRAMS, OfOurOwn

PAGE = pathlib.Path(__file__).resolve().parents[2] / "docs/connecting.md"
HTTPFS = next(pathlib.Path(duckdb_extension_httpfs.__file__).parent.rglob("httpfs.duckdb_extension"))


class TestConnecting(OfOurOwn):
    client = "connecting"

    def test_the_page_has_the_blocks_that_the_command_prints(self):
        values = ["--endpoint", "https://s3.example.org:9000", "--region", "us-east-1", "--ca", "/etc/plinth/s3-ca.crt"]
        clients = ["spark", "trino", "duckdb", "clickhouse", "pyiceberg", "boto3", "aws", "rclone"]
        blocks = re.findall(r"(?ms)^```\w+\n(.*?)^```", PAGE.read_text())[1:]
        assert blocks == [self.program(self.plinth, "connect", client, *values) for client in clients]

    def test_the_cluster_names_its_endpoint_and_odd_values_are_refused(self):
        answer = self.server.cluster.command("connect", "aws")
        assert (answer["endpoint"], answer["region"], answer["ca"]) == (self.server.endpoint, self.server.region, None)
        self.server.cluster.command("connect", "aws", "--region", "a'; id", wanted=2)

    def duckdb_counts(self, settings):
        table = f"s3://{self.bucket('duckdb')}/t"
        sql = f"LOAD '{HTTPFS}'; {settings} COPY (FROM range(7)) TO '{table}/a.parquet'; SELECT count(*) FROM '{table}/*.parquet'"
        script = "import duckdb, sys; print(duckdb.execute(sys.argv[1]).fetchone()[0])"
        return self.program("env", "-u", "AWS_REGION", "-u", "AWS_DEFAULT_REGION", sys.executable, "-c", script, sql) == "7\n"

    def test_duckdb(self):
        assert self.duckdb_counts(self.settings_of("duckdb"))

    def test_s6_duckdb_without_a_region(self):
        keys, host = f"KEY_ID '{self.server.access_key}', SECRET '{self.server.secret_key}'", self.server.endpoint.removeprefix("http://")
        assert self.duckdb_counts(f"CREATE SECRET (TYPE s3, {keys}, ENDPOINT '{host}', URL_STYLE 'path', USE_SSL false);")

    def test_boto3_the_aws_cli_and_rclone(self):
        bucket, path = self.bucket("tools"), {"PATH": f"{PROGRAMS}:{os.environ['PATH']}"}
        self.program(sys.executable, "-c", self.settings_of("boto3") + f"s3.put_object(Bucket='{bucket}', Key='a', Body=b'hello')")
        self.program("bash", "-ec", self.settings_of("aws") + f"aws s3 cp s3://{bucket}/a s3://{bucket}/b", more=path)
        assert self.program("bash", "-ec", self.settings_of("rclone") + f"rclone cat plinth:{bucket}/b", more=path).endswith("hello")
