"""Further SDKs with their defaults: JavaScript, AWS's CRT, minio-py and libs3. `make warehouse` fetches and runs them."""

import pathlib
import shutil
import sys
import urllib.parse

import pytest

from clients import MIB, ClientTest
from daemons import debian_files, libraries_of

pytestmark = pytest.mark.warehouse

CRT = """
import sys, botocore.session
from s3transfer import crt
endpoint, bucket = sys.argv[1:]
session = botocore.session.Session()
keys = crt.BotocoreCRTCredentialsWrapper(session.get_credentials()).to_crt_credentials_provider()
client = crt.create_s3_crt_client("us-east-1", keys, use_ssl=False, target_throughput=10**8)
with crt.CRTTransferManager(client, crt.BotocoreCRTRequestSerializer(session, {"endpoint_url": endpoint})) as manager:
    for name in ("empty", "small", "large"):
        manager.upload(f"up/{name}", bucket, name).result()
        manager.download(bucket, name, f"down/{name}").result()
"""
SNOWBALL = """
import io, sys, minio, minio.commonconfig, minio.credentials
client = minio.Minio(sys.argv[1], secure=False, credentials=minio.credentials.EnvAWSProvider())
client.put_object(sys.argv[2], "plain", io.BytesIO(b"hello"), 5)
client.upload_snowball_objects(sys.argv[2], [minio.commonconfig.SnowballObject("packed", data=io.BytesIO(b"hello"), length=5)])
"""


class TestSdks(ClientTest):
    client = "SDKs"

    def python(self, *words, **options):
        return self.program(sys.executable, "-c", *words, more={"PYTHONPATH": f"{self.tools}/sdks"}, **options)

    def host(self):
        return urllib.parse.urlsplit(self.server.endpoint).netloc

    def test_javascript_uploads_directly_and_through_its_links(self):
        shutil.copytree(pathlib.Path(__file__).parent / "javascript", self.folder, dirs_exist_ok=True)
        (self.folder / "node_modules").symlink_to(f"{self.tools}/javascript/node_modules")
        assert self.program("node", "defaults.js", self.server.endpoint, self.bucket("js")) == "5\n"

    def test_the_crt_moves_files_of_every_size(self):
        for name, size in {"empty": 0, "small": 1000, "large": 20 * MIB}.items():
            self.file(f"up/{name}", size)
        (self.folder / "down").mkdir()
        self.python(CRT, self.server.endpoint, self.bucket("crt"))
        self.assert_same_tree(self.folder / "up", self.folder / "down")

    def test_a_snowball_of_minio_py_is_refused(self):
        bucket = self.bucket("snowball")
        error = self.python(SNOWBALL, self.host(), bucket, ok=False).stderr
        assert "NotImplemented" in error and "x-amz-meta-snowball-auto-extract" in error, error
        assert self.s3().keys(bucket) == ["plain"]

    def test_libs3_finds_the_headers(self):
        root, bucket = debian_files(self.tools, "libs3", "usr/bin/s3"), self.bucket("libs3")
        tag = self.s3().put(bucket, "k", b"hello")["etag"]
        place = {"S3_HOSTNAME": self.host(), "S3_ACCESS_KEY_ID": self.server.access_key, "S3_SECRET_ACCESS_KEY": self.server.secret_key}
        place["LD_LIBRARY_PATH"] = f"{root}/usr/lib:{libraries_of(root)['LD_LIBRARY_PATH']}"
        text = self.program(root / "usr/bin/s3", "--unencrypted", "head", f"{bucket}/k", more=place)
        assert f"ETag: {tag}" in text and "Content-Length: 5" in text, text
