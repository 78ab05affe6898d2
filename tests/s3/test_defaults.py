"""What clients send with their defaults, or spell in their own way, is taken as AWS takes it."""

import base64
import datetime
import hashlib
import io
import json
import ssl
import urllib.error
import urllib.request

import boto3
import botocore.config
import pytest
from botocore.exceptions import ClientError

import wire
from clients import MIB, OfOurOwn


def status_of(url, context=None, **options):
    try:
        with urllib.request.urlopen(urllib.request.Request(url, **options), timeout=30, context=context) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return wire.code_of(error.read())


def digest(name, content):
    return base64.b64encode(hashlib.new(name, content).digest()).decode()


class TestDefaults(OfOurOwn):
    client = "defaults"

    def api(self, **config):
        return boto3.client(
            "s3", endpoint_url=self.server.tls_endpoint, verify=str(self.server.tls_authority), region_name=self.server.region,
            aws_access_key_id=self.server.access_key, aws_secret_access_key=self.server.secret_key, config=botocore.config.Config(**config),
        )

    def test_k3_only_a_link_may_have_the_checksum_of_no_bytes(self):
        s3, bucket = self.s3(), self.bucket("link")
        for value, wanted in (("AAAAAA%3D%3D", 200), ("AAAAAQ%3D%3D", "BadDigest")):
            link = s3.presigned("PUT", f"/{bucket}/k", **{"x-amz-checksum-crc32": value, "x-amz-sdk-checksum-algorithm": "CRC32"})
            assert status_of(self.server.endpoint + link, method="PUT", data=b"hello") == wanted
        assert self.api().head_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")["ChecksumCRC32"] == "NhCmhg=="
        with pytest.raises(wire.Refused, match="BadDigest"):
            s3.put(bucket, "k", b"hello", {"x-amz-checksum-crc32": "AAAAAA=="})

    def test_headers_are_spelled_as_at_aws(self):
        s3, bucket = self.s3(), self.bucket("spelling")
        written = s3.put(bucket, "k", b"hello", {"x-amz-meta-a": "b", "cache-control": "no-cache"})
        others = [s3.once(method, f"/{bucket}/{key}", "", b"", {})[1] for method in ("GET", "HEAD") for key in ("k", "absent")]
        names = {name for headers in (written, *others, s3.request("GET", f"/{bucket}")[1]) for name in headers}
        assert {"ETag", "Content-Length", "Last-Modified", "Date", "x-amz-meta-a", "x-amz-request-id"} <= names
        assert {name for name in names if name != (name.lower() if name[0] in "xX" else name.title())} == {"ETag"}

    def test_r2_the_tail_of_an_empty_object_is_empty(self):
        s3, bucket = self.s3(), self.bucket("tail")
        s3.put(bucket, "k", b"")
        assert s3.request("GET", f"/{bucket}/k", headers={"range": "bytes=-8"})[::2] == (200, b"")
        with pytest.raises(wire.Refused, match="416"):
            s3.get(bucket, "k", {"range": "bytes=0-7"})

    def test_s12_version_2_signs_the_newer_listing(self):
        bucket = self.bucket("listing")
        self.s3().put(bucket, "k", b"")
        assert self.api(signature_version="s3").list_objects_v2(Bucket=bucket)["KeyCount"] == 1

    def test_s2_the_payload_hash_counts_without_being_a_signed_header(self):
        s3, path = self.s3(), f"/{self.bucket('hash')}/k"
        now, payload = datetime.datetime.now(datetime.UTC).strftime("%Y%m%dT%H%M%SZ"), hashlib.sha256(b"hello").hexdigest()
        headers = {"host": s3.host, "x-amz-date": now}
        headers["authorization"] = s3.authorization("PUT", path, "", headers, payload, now)
        cases = [
            (payload, b"hello", 200),
            (payload, b"other", "XAmzContentSHA256Mismatch"),
            ("UNSIGNED-PAYLOAD", b"a", "SignatureDoesNotMatch"),
        ]
        for sent, body, wanted in cases:
            assert (
                status_of(self.server.endpoint + path, method="PUT", data=body, headers=headers | {"x-amz-content-sha256": sent}) == wanted
            )

    def test_s1_a_tab_is_signed_as_it_is_or_as_a_space_but_not_in_a_link(self):
        api, place = self.api(signature_version="s3v4"), {"Bucket": self.bucket("tabs"), "Key": "k"}
        self.s3().put(*place.values(), b"", {"x-amz-meta-a": "b\tc"})
        api.put_object(**place, Metadata={"a": "b \td"})
        assert api.head_object(**place)["Metadata"] == {"a": "b \td"}
        link = api.generate_presigned_url("put_object", place | {"Metadata": {"a": "b c"}})
        trusted = ssl.create_default_context(cafile=self.server.tls_authority)
        for sent, wanted in (("b c", 200), ("b\tc", "SignatureDoesNotMatch")):
            assert status_of(link, trusted, method="PUT", data=b"", headers={"x-amz-meta-a": sent}) == wanted

    def test_further_classes_work_once_they_are_mapped(self):
        api, bucket = self.api(), self.bucket("classes")
        for name in ("REDUCED_REDUNDANCY", "ONEZONE_IA", "INTELLIGENT_TIERING"):
            with pytest.raises(ClientError, match=r"InvalidStorageClass.*STANDARD"):
                api.put_object(Bucket=bucket, Key=name, StorageClass=name)
            self.server.cluster.restrain("pool", "map", name, "default")
            api.put_object(Bucket=bucket, Key=name, Body=bytes(MIB), StorageClass=name)
            got = api.get_object(Bucket=bucket, Key=name)
            assert (got["StorageClass"], got["Body"].read()) == (name, bytes(MIB))
        assert all(row["Key"] == row["StorageClass"] for row in api.list_objects_v2(Bucket=bucket)["Contents"])

    @pytest.mark.parametrize("name", ["SHA512", "MD5"])
    def test_k1_the_newer_checksums_are_verified_and_kept(self, name):
        api, place, field = self.api(), {"Bucket": self.bucket("sums"), "Key": "k"}, f"Checksum{name}"
        right = {field: digest(name, b"hello")}
        with pytest.raises(wire.Refused, match="BadDigest"):
            self.s3().put(*place.values(), b"other", {f"x-amz-checksum-{name}": right[field]})
        api.put_object(**place, Body=io.BytesIO(b"hello"), **right)
        assert api.head_object(**place, ChecksumMode="ENABLED")[field] == right[field]
        upload = place | {"UploadId": api.create_multipart_upload(**place, ChecksumAlgorithm=name)["UploadId"]}
        tag = api.upload_part(**upload, PartNumber=1, Body=b"hello", **right)["ETag"]
        api.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tag, **right}]})
        assert api.head_object(**place, ChecksumMode="ENABLED")[field] == digest(name, base64.b64decode(right[field])) + "-1"

    def test_a_refused_document_names_the_place_at_fault(self):
        api, bucket = self.api(), self.bucket("documents")
        with pytest.raises(ClientError, match=r"MalformedXML.*Status"):
            api.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "On"})
        good = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
        with pytest.raises(ClientError, match=r"(?i)MalformedPolicy.*statement 2"):
            api.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [good, good | {"Effect": "No"}]}))

    def test_each_value_in_the_sdks_model_of_a_configuration_is_read_or_its_refusal_says_why(self):
        api, bucket = self.api(), self.bucket("values")

        def values(shape):
            return api.meta.service_model.shape_for(shape).enum

        def check(call, value, *harmless, **request):
            try:
                call(Bucket=bucket, **request)
            except ClientError as error:
                code, message = error.response["Error"]["Code"], error.response["Error"]["Message"]
                assert (code == "NotImplemented" and value in message) or any(text in message for text in harmless), (value, error)

        for event in values("Event"):
            rule = {"QueueArn": "arn:aws:sqs:::nowhere", "Events": [event]}
            # The destination is looked up only after the whole document was read.
            rules = {"QueueConfigurations": [rule]}
            check(api.put_bucket_notification_configuration, event, "Unable to validate", NotificationConfiguration=rules)

        for name in values("StorageClass"):
            rule = {"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::copy", "StorageClass": name}}
            rules = {"Role": "arn:aws:iam::a:role/nowhere", "Rules": [rule]}
            check(api.put_bucket_replication, name, "no such target", "can only be STANDARD", ReplicationConfiguration=rules)

        usual = {"InventoryFormat": "CSV", "InventoryFrequency": "Daily", "InventoryIncludedObjectVersions": "All",
                 "InventoryOptionalField": "Size"}
        for shape, value in [(name, value) for name in usual for value in values(name)]:
            form, frequency, versions, field = (usual | {shape: value}).values()
            inventory = {
                "Id": "i", "IsEnabled": False, "IncludedObjectVersions": versions, "Schedule": {"Frequency": frequency},
                "OptionalFields": [field], "Destination": {"S3BucketDestination": {"Bucket": f"arn:aws:s3:::{bucket}", "Format": form}},
            }
            check(api.put_bucket_inventory_configuration, value, Id="i", InventoryConfiguration=inventory)

        for protocol in values("Protocol"):
            website = {"RedirectAllRequestsTo": {"HostName": "example.org", "Protocol": protocol}}
            api.put_bucket_website(Bucket=bucket, WebsiteConfiguration=website)
