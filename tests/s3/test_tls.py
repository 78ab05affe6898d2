"""S3 over TLS: here, and only here, SDKs send their checksums in trailers of a chunked body."""

import io
import random
import socket
import ssl
import urllib.parse

import pytest

from clients import BIG_BYTES, FULL, MIB, PROGRAMS, SIZES, ClientTest, require
from skips import OTHER_SERVER


class OverTls(ClientTest):
    """What both kinds of client need."""

    @classmethod
    def prepare(cls):
        if cls.server.tls_endpoint is None:
            pytest.skip(OTHER_SERVER)

    def there_and_back(self, path):
        bucket = self.bucket("tls")
        for size in [*SIZES, BIG_BYTES if FULL else 20 * MIB]:
            self.file(f"up/{size}", size)
        # Debian's version refuses an IPv6 address in a URL.
        endpoint = self.server.tls_endpoint.replace("[::1]", "localhost")
        aws = [path, "--endpoint-url", endpoint, "--ca-bundle", self.server.tls_authority, "s3", "cp", "--recursive"]
        self.program(*aws, "--no-progress", self.folder / "up", f"s3://{bucket}/a")
        self.program(*aws, "--no-progress", f"s3://{bucket}/a", self.folder / "down")
        self.assert_same_tree(self.folder / "up", self.folder / "down")


class TestAwsCliOfPyPIOverTls(OverTls):
    client = "awscli 1.46.3 (PyPI), TLS"

    def test_every_size_comes_back_identical(self):
        require(PROGRAMS / "aws", ["--version"], r"aws-cli/1\.46\.3")
        self.there_and_back(PROGRAMS / "aws")


class TestAwsCliOfDebianOverTls(OverTls):
    client = "awscli 2.9.19 (Debian), TLS"

    def test_every_size_comes_back_identical(self):
        require("/usr/bin/aws", ["--version"], r"aws-cli/2\.9\.19")
        self.there_and_back("/usr/bin/aws")


class TestBoto3OverTls(OverTls):
    client = "boto3 1.44.5, TLS"

    def test_trailers_are_verified_stored_and_told(self):
        import boto3

        bucket, seen = self.bucket("tls"), []
        api = boto3.client(
            "s3", endpoint_url=self.server.tls_endpoint, verify=str(self.server.tls_authority), region_name=self.server.region,
            aws_access_key_id=self.server.access_key, aws_secret_access_key=self.server.secret_key,
        )
        api.meta.events.register("before-send.s3.PutObject", lambda request, **_: seen.append(dict(request.headers)))
        for size in SIZES:
            content = random.Random(size).randbytes(size)
            for algorithm in ["CRC32", "SHA1", "SHA256"]:
                put = api.put_object(Bucket=bucket, Key=algorithm, Body=io.BytesIO(content), ChecksumAlgorithm=algorithm)
                got = api.get_object(Bucket=bucket, Key=algorithm, ChecksumMode="ENABLED")
                assert got[f"Checksum{algorithm}"] == put[f"Checksum{algorithm}"]
                assert got["Body"].read() == content
        trailers = [headers for headers in seen if "x-amz-trailer" in {name.lower() for name in headers}]
        assert trailers, "boto3 sent no trailer: this test tests nothing"

    def test_the_gateway_speaks_no_tls_12(self):
        url, old = urllib.parse.urlsplit(self.server.tls_endpoint), ssl.create_default_context(cafile=self.server.tls_authority)
        old.maximum_version = ssl.TLSVersion.TLSv1_2
        with socket.create_connection((url.hostname, url.port), 30) as plain, pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
            old.wrap_socket(plain, server_hostname=url.hostname)
