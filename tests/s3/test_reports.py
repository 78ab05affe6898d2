"""What public bug reports say that other S3 servers got wrong, each with the answer that AWS gives."""

import base64
import concurrent.futures
import hashlib
import random
import time
import zlib

import pytest

import wire
from clients import MIB, ClientTest


def crc32(content):
    return base64.b64encode(zlib.crc32(content).to_bytes(4)).decode()


def shown(page, rows="Contents"):
    return [row["Key"] for row in page.get(rows, [])], [row["Prefix"] for row in page.get("CommonPrefixes", [])]


class TestReports(ClientTest):
    client = "boto3 1.44.5, cases of bug reports"

    @classmethod
    def prepare(cls):
        cls.api = pytest.importorskip("boto3").client(
            "s3", endpoint_url=cls.server.endpoint, region_name=cls.server.region,
            aws_access_key_id=cls.server.access_key, aws_secret_access_key=cls.server.secret_key,
        )

    @pytest.fixture(autouse=True)
    def place_of_the_test(self):
        self.name = self.bucket("report")
        self.object = {"Bucket": self.name, "Key": "k"}

    def fill(self, *keys):
        for key in keys:
            self.api.put_object(Bucket=self.name, Key=key)

    def upload(self, parts, **more):
        """Starts an upload and sends parts by their numbers; returns what names it, and its list of parts."""
        upload = {**self.object, "UploadId": self.api.create_multipart_upload(**self.object, **more)["UploadId"]}
        rows = [{"PartNumber": at, "ETag": self.api.upload_part(**upload, PartNumber=at, Body=part)["ETag"]} for at, part in parts.items()]
        return upload, {"MultipartUpload": {"Parts": rows}}

    def refusal(self, call, **arguments):
        with pytest.raises(self.api.exceptions.ClientError) as caught:
            call(**arguments)
        return caught.value.response["Error"]["Code"]

    def test_l4_the_next_marker_is_the_last_thing_shown_and_any_marker_is_a_place(self):
        # versitygw#1280, scality/Arsenal#147
        self.fill("a", "d/s.x", "d/s/1", "d/s/2", "d/s1", "d/s2", "z/1")

        def page(**more):
            return self.api.list_objects(Bucket=self.name, Prefix="d/", Delimiter="/", **more)

        first = page(MaxKeys=2)
        assert (shown(first), first["IsTruncated"], first["NextMarker"]) == ((["d/s.x"], ["d/s/"]), True, "d/s/")
        for marker, expected in {
            "d/s/": (["d/s1", "d/s2"], []), "a": (["d/s.x", "d/s1", "d/s2"], ["d/s/"]), "d/s.x": (["d/s1", "d/s2"], ["d/s/"]),
            "d/s/1": (["d/s1", "d/s2"], ["d/s/"]), "z": ([], []),
        }.items():
            found = page(Marker=marker)
            assert (shown(found), found["IsTruncated"]) == (expected, False), marker

    def test_m8_uploads_are_grouped_by_a_delimiter_also_page_by_page(self):
        # versitygw#1747
        for key in ("a/1", "a/2", "b/1", "c"):
            self.api.create_multipart_upload(Bucket=self.name, Key=key)
        ask = {"Bucket": self.name, "Delimiter": "/"}
        assert shown(self.api.list_multipart_uploads(**ask), "Uploads") == (["c"], ["a/", "b/"])
        assert shown(self.api.list_multipart_uploads(**ask, Prefix="a/"), "Uploads") == (["a/1", "a/2"], [])
        pages = self.api.get_paginator("list_multipart_uploads").paginate(**ask, PaginationConfig={"PageSize": 1})
        assert [shown(page, "Uploads") for page in pages] == [([], ["a/"]), ([], ["b/"]), (["c"], [])]

    def test_parts_with_gaps_are_listed_in_small_pages(self):
        # rclone#9460
        upload, _ = self.upload({number: b"x" * number for number in (1, 2, 3, 5, 8, 13, 21)})
        pages = list(self.api.get_paginator("list_parts").paginate(**upload, PaginationConfig={"PageSize": 3}))
        assert [[row["Size"] for row in page["Parts"]] for page in pages] == [[1, 2, 3], [5, 8, 13], [21]]
        assert [page["NextPartNumberMarker"] for page in pages[:2]] == [3, 13]
        behind = self.api.list_parts(**upload, PartNumberMarker=9999)
        assert (behind.get("Parts"), behind["IsTruncated"]) == (None, False)

    def test_k2_a_full_object_crc_needs_no_checksums_of_parts_and_each_part_can_be_read(self):
        # minio#11989, seaweedfs#7622
        parts = {1: random.randbytes(5 * MIB), 2: random.randbytes(5 * MIB + 11), 3: b"end"}
        whole = b"".join(parts.values())
        upload, rows = self.upload(parts, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
        assert self.refusal(self.api.complete_multipart_upload, **upload, **rows, ChecksumCRC32=crc32(b"")) == "BadDigest"
        done = self.api.complete_multipart_upload(**upload, **rows, ChecksumCRC32=crc32(whole))
        assert (done["ChecksumCRC32"], done["ChecksumType"]) == (crc32(whole), "FULL_OBJECT")
        first = 0
        for number, part in parts.items():
            expected = (206, len(part), f"bytes {first}-{first + len(part) - 1}/{len(whole)}", done["ETag"], 3)
            for read in (self.api.head_object, self.api.get_object):
                found = read(**self.object, PartNumber=number)
                status = found["ResponseMetadata"]["HTTPStatusCode"]
                assert (status, found["ContentLength"], found["ContentRange"], found["ETag"], found["PartsCount"]) == expected
            assert found["Body"].read() == part
            first += len(part)
        assert self.refusal(self.api.get_object, **self.object, PartNumber=4) == "InvalidPartNumber"

    def test_one_empty_part_makes_an_empty_object_and_a_wrong_part_number_nothing(self):
        # tus-node-server#824, seaweedfs#1909
        upload, rows = self.upload({1: b""})
        for number in ("2aaa", "0", "10001", "-1", "", "1.0", "9" * 20):
            with pytest.raises(wire.Refused, match="400"):
                self.s3().request("PUT", f"/{self.name}/k", {"partNumber": number, "uploadId": upload["UploadId"]}, b"body")
        assert (self.s3().keys(self.name), len(self.api.list_parts(**upload)["Parts"])) == ([], 1)
        assert self.refusal(self.api.complete_multipart_upload, **upload, MultipartUpload={"Parts": []}) == "MalformedXML"
        self.api.complete_multipart_upload(**upload, **rows)
        found = self.api.get_object(**self.object)
        assert (found["Body"].read(), found["ETag"]) == (b"", f'"{hashlib.md5(hashlib.md5().digest()).hexdigest()}-1"')

    def test_y3_a_copy_in_place_that_names_its_storage_class_keeps_metadata_with_runs_of_spaces(self):
        # minio#9357, minio#3158
        self.api.put_object(**self.object, Body=b"v", Metadata={"note": '{"a":  "b   c"}'}, ContentType="text/plain")
        assert self.refusal(self.api.copy_object, **self.object, CopySource=self.object) == "InvalidRequest"
        for more in ({}, {"ChecksumAlgorithm": "SHA256"}):
            self.api.copy_object(**self.object, CopySource=self.object, StorageClass="STANDARD", **more)
        found = self.api.get_object(**self.object)
        assert (found["Body"].read(), found["Metadata"], found["ContentType"]) == (b"v", {"note": '{"a":  "b   c"}'}, "text/plain")

    def test_r1_a_range_may_end_at_the_largest_number_of_java(self):
        # scality/cloudserver#270
        self.api.put_object(**self.object, Body=b"0123456789")
        for asked, first in ((f"8-{2**31 - 1}", 8), (f"8-{2**63 - 1}", 8), (f"-{2**63 - 1}", 0)):
            found = self.api.get_object(**self.object, Range=f"bytes={asked}")
            assert (found["ContentRange"], found["Body"].read()) == (f"bytes {first}-9/10", b"0123456789"[first:])

    @pytest.mark.alone
    def test_an_emptied_bucket_lists_at_once_and_can_be_deleted(self):
        # minio#10288, pgbackrest#1881
        keys = [f"d/{at % 50}/{at}" for at in range(1000)]
        with concurrent.futures.ThreadPoolExecutor(20) as pool:
            list(pool.map(lambda at, s3: [s3.put(self.name, key, b"") for key in keys[at::20]], range(20), (self.s3() for _ in range(20))))
        for _ in range(2):
            answer = self.api.delete_objects(Bucket=self.name, Delete={"Objects": [{"Key": key} for key in keys]})
            assert (len(answer["Deleted"]), answer.get("Errors")) == (1000, None)
        for more in ({}, {"Delimiter": "/"}, {"StartAfter": "d/25"}):
            began = time.monotonic()
            assert shown(self.api.list_objects_v2(Bucket=self.name, **more)) == ([], [])
            assert time.monotonic() - began < 2
        self.api.delete_bucket(Bucket=self.name)

    def test_tags_come_with_the_object(self):
        # Iceberg's s3.write.tags, barman's --tags
        self.api.put_object(**self.object, Tagging="env=test&project=a%20b")
        assert self.api.get_object_tagging(**self.object)["TagSet"] == [{"Key": "env", "Value": "test"}, {"Key": "project", "Value": "a b"}]
