"""What scripts for the first release do: commands in their earlier forms, and plain HTTP to a port that now speaks HTTPS."""

import http.client
import json
import socket

import boto3
import botocore.config
import botocore.exceptions
import pytest

import loopback
from cluster import Cluster
from daemons import listens, running


@pytest.fixture(scope="module")
def cluster(plinth):
    """One node, whose gateway speaks HTTPS."""
    with Cluster(plinth, single=True) as cluster:
        (node,) = cluster.nodes
        made = cluster.command("cert", "s3", "--name", loopback.HOST, "--to", cluster.folder / "https")
        node.stop()
        node.settings |= {"PLINTH__GATEWAY__TLS_CERTIFICATE": made["certificate"], "PLINTH__GATEWAY__TLS_PRIVATE_KEY": made["private_key"]}
        cluster.start([node])
        cluster.authority = made["s3_ca"]
        yield cluster


def s3_at(cluster, scheme):
    return boto3.client(
        "s3", endpoint_url=cluster.endpoint.replace("http", scheme, 1), verify=cluster.authority, region_name="us-east-1",
        aws_access_key_id=cluster.access_key, aws_secret_access_key=cluster.secret_key,
        config=botocore.config.Config(retries={"total_max_attempts": 1}),
    )


def assert_helps(message):
    assert all(words in message for words in ("https://", "s3-ca.crt", "--plain-http")), message


class TestPlainHttp:
    client = "plain HTTP on an HTTPS port"

    def test_boto3_prints_what_to_do_and_https_still_works(self, cluster):
        plain = s3_at(cluster, "http")
        for request in (plain.list_buckets, lambda: plain.put_object(Bucket="bucket", Key="key", Body=bytes(8 << 20))):
            with pytest.raises(botocore.exceptions.ClientError, match="InvalidRequest") as refused:
                request()
            assert_helps(str(refused.value))
        assert s3_at(cluster, "https").list_buckets()["Buckets"] == []

    def test_head_is_answered_without_a_body(self, cluster):
        with socket.create_connection((loopback.HOST, cluster.base_port), timeout=30) as connection:
            connection.sendall(b"HEAD / HTTP/1.1\r\nhost: a\r\n\r\n")
            answer = connection.makefile("rb").read()
        assert answer.startswith(b"HTTP/1.1 400 ") and answer.endswith(b"\r\n\r\n"), answer

    def test_a_request_without_an_end_is_cut_off(self, cluster):
        with socket.create_connection((loopback.HOST, cluster.base_port), timeout=30) as connection, pytest.raises(ConnectionError):
            connection.sendall(b"PUT /bucket/key HTTP/1.1\r\n" + bytes(128 << 20))

    def test_the_console_tells_what_to_do(self, cluster, tmp_path):
        port = cluster.free_port()
        made = cluster.command("console", "init", "--dir", tmp_path / "console", "--url", f"https://{loopback.address(port)}")
        with running([cluster.plinth, "console", "serve", "--config", made["config"]], tmp_path / "log", lambda: listens(port)):
            connection = http.client.HTTPConnection(loopback.HOST, port, timeout=30)
            connection.request("GET", "/")
            answer = connection.getresponse()
            assert answer.status == 400
            assert_helps(json.load(answer)["message"])


class TestEarlierForms:
    client = "commands of the first release"

    def test_key_create_needs_no_account(self, cluster):
        assert cluster.command("key", "create")["account"] == "root"

    def test_layout_apply_needs_no_plan(self, cluster):
        disk = cluster.folder / "second"
        disk.mkdir()
        cluster.command("disk", "add", "n1", disk)
        answers = [cluster.command("layout", "apply") for _ in range(2)]
        assert [(answer["kind"], answer["changed"]) for answer in answers] == [("LayoutChange", True), ("LayoutChange", False)]
        assert all(answer["message"] for answer in answers) and answers[0]["version"] == answers[1]["version"]
        assert len([disk for disk in cluster.command("layout", "show")["disks"] if disk["open_groups"]]) == 2
