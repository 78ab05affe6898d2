"""Server-side encryption with boto3 over TLS."""

import base64
import hashlib
import io
import random
import ssl

import boto3
import pytest
import urllib3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import ClientError

from clients import MIB, ClientTest
from skips import OTHER_SERVER

ARN = "arn:aws:kms:us-east-1:111122223333:key/1234abcd"
KEY = bytes(range(32))
KEY_MD5 = base64.b64encode(hashlib.md5(KEY).digest()).decode()
CUSTOMER = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": KEY}
# What a write names, what a read needs, and what answers tell.
MODES = {
    "SSE-S3": ({"ServerSideEncryption": "AES256"}, {}, ("AES256", None, None)),
    "SSE-KMS": ({"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": ARN}, {}, ("aws:kms", ARN, None)),
    "SSE-C": (CUSTOMER, CUSTOMER, (None, None, KEY_MD5)),
}


def told(answer):
    return tuple(answer.get(name) for name in ["ServerSideEncryption", "SSEKMSKeyId", "SSECustomerKeyMD5"])


def status_of(call, **arguments):
    with pytest.raises(ClientError) as refused:
        call(**arguments)
    return refused.value.response["ResponseMetadata"]["HTTPStatusCode"]


class TestEncryption(ClientTest):
    client = "boto3 1.44.5, encryption"

    @classmethod
    def prepare(cls):
        if cls.server.tls_endpoint is None:
            pytest.skip(OTHER_SERVER)
        cls.api = cls.connect(cls.server.tls_endpoint)
        cls.http = urllib3.PoolManager(ssl_context=ssl.create_default_context(cafile=cls.server.tls_authority))

    @classmethod
    def connect(cls, endpoint):
        return boto3.client(
            "s3", endpoint_url=endpoint, verify=str(cls.server.tls_authority), region_name=cls.server.region,
            aws_access_key_id=cls.server.access_key, aws_secret_access_key=cls.server.secret_key,
            config=Config(signature_version="s3v4"),
        )

    @pytest.mark.parametrize("mode", MODES)
    def test_managed_transfers_and_copies_keep_bytes_and_checksums(self, mode):
        bucket, (write, read, tells) = self.bucket("sse"), MODES[mode]
        in_parts = TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB)
        for size in [0, 13, 5 * MIB + 1]:
            content = random.Random(size).randbytes(size)
            self.api.upload_fileobj(io.BytesIO(content), bucket, "k", write, Config=in_parts)
            got = self.api.get_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED", **read)
            assert (told(got), got["Body"].read(), "ChecksumCRC32" in got) == (tells, content, True)
            source = {f"CopySource{name}": value for name, value in read.items()}
            for other, needs, shown in MODES.values():
                self.api.copy({"Bucket": bucket, "Key": "k"}, bucket, "copy", {**other, **source}, Config=in_parts)
                got = self.api.get_object(Bucket=bucket, Key="copy", **needs)
                assert (told(got), got["Body"].read()) == (shown, content)

    def test_a_key_of_sse_c_is_needed_must_be_right_and_must_come_over_tls(self):
        place = {"Bucket": self.bucket("sse"), "Key": "k"}
        assert status_of(self.connect(self.server.endpoint).put_object, Body=b"v", **place, **CUSTOMER) == 400
        self.api.put_object(Body=b"v", **place, **CUSTOMER)
        for call in [self.api.get_object, self.api.head_object]:
            assert status_of(call, **place) == 400
            assert status_of(call, **place, SSECustomerAlgorithm="AES256", SSECustomerKey=bytes(32)) == 403

    def test_forms_and_presigned_urls_take_a_key_of_sse_c(self):
        bucket, name = self.bucket("sse"), "x-amz-server-side-encryption-customer"
        headers = {f"{name}-algorithm": "AES256", f"{name}-key": base64.b64encode(KEY).decode(), f"{name}-key-md5": KEY_MD5}
        form = self.api.generate_presigned_post(bucket, "k", dict(headers), [{field: value} for field, value in headers.items()])
        posted = self.http.request("POST", form["url"], fields={**form["fields"], "file": ("f", b"secret")})
        assert (posted.status, posted.headers[f"{name}-key-md5"]) == (204, KEY_MD5)
        wrong = self.http.request("POST", form["url"], fields={**form["fields"], f"{name}-key": "x", "file": ("f", b"")})
        assert wrong.status == 403 and headers[f"{name}-key"].encode() not in wrong.data
        url = self.api.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k", **CUSTOMER})
        assert self.http.request("GET", url, headers=headers).data == b"secret"

    def test_a_default_is_configured_and_an_object_is_updated_to_another_key(self):
        bucket = self.bucket("sse")
        before = self.api.put_object(Bucket=bucket, Key="old", Body=b"v")
        assert told(before) == MODES["SSE-S3"][2]
        rule = {
            "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": ARN},
            "BucketKeyEnabled": True, "BlockedEncryptionTypes": {"EncryptionType": ["SSE-C"]},
        }
        self.api.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
        assert self.api.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"] == [rule]
        assert told(self.api.put_object(Bucket=bucket, Key="new", Body=b"v")) == MODES["SSE-KMS"][2]
        assert status_of(self.api.put_object, Bucket=bucket, Key="new", Body=b"v", **CUSTOMER) == 403
        self.api.update_object_encryption(Bucket=bucket, Key="old", ObjectEncryption={"SSEKMS": {"KMSKeyArn": ARN}})
        after = self.api.get_object(Bucket=bucket, Key="old")
        assert (told(after), after["ETag"], after["Body"].read()) == (MODES["SSE-KMS"][2], before["ETag"], b"v")

    def moved_by_new_metadata(self, bucket, old, new):
        """Writes an object in one mode and copies it onto itself in another. Returns the fragments read and the stripes written."""
        (write, read, _), (other, needs, shown) = MODES[old], MODES[new]
        where, content = {"Bucket": bucket, "Key": "k"}, random.Random(0).randbytes(MIB)
        put = self.api.put_object(**where, Body=content, Metadata={"owner": "an"}, ChecksumAlgorithm="CRC32", **write)

        def counts():
            gateways = self.server.cluster.of_role("gateway")
            names = ["plinth_fragment_reads_total", "plinth_stripes_written_total"]
            return [sum(value for node in gateways for value in node.metric(name)) for name in names]

        before, source = counts(), {f"CopySource{name}": value for name, value in read.items()}
        copied = self.api.copy_object(**where, CopySource=where, MetadataDirective="REPLACE", Metadata={"mode": "644"}, **other, **source)
        moved = [now - then for now, then in zip(counts(), before, strict=True)]
        got, result = self.api.get_object(**where, ChecksumMode="ENABLED", **needs), copied["CopyObjectResult"]
        assert (told(copied), told(got), got["Metadata"], got["Body"].read()) == (shown, shown, {"mode": "644"}, content)
        assert result["ChecksumCRC32"] == got["ChecksumCRC32"] == put["ChecksumCRC32"]
        assert result["ETag"] == got["ETag"]
        return moved

    @pytest.mark.parametrize("mode", MODES)
    def test_new_metadata_moves_no_fragment_unless_the_key_changes_or_versions_are_kept(self, mode):
        bucket = self.bucket("sse")
        # The gateways' own work, such as the audit trail, may move fragments during one try.
        assert any(self.moved_by_new_metadata(bucket, mode, mode) == [0, 0] for _ in range(5))
        for other in MODES.keys() - {mode}:
            assert min(self.moved_by_new_metadata(bucket, mode, other)) > 0, other
        self.api.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
        assert min(self.moved_by_new_metadata(bucket, mode, mode)) > 0
