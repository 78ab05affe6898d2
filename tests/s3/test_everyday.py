"""What clients send with their default settings, and AWS accepts."""

import base64
import concurrent.futures
import hashlib
import json
import os
import time
import urllib.parse

import boto3
import pytest
import urllib3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError

import wire
from clients import ClientTest, OfOurOwn
from cluster import Cluster

WEEK_SECONDS = 7 * 24 * 3600
KEYS = ["k", "a b+c", "ü/日本", "q?x=1&y", "~t(1)", "//double"]


def fetch(method, url, **more):
    return urllib3.request(method, url, retries=False, timeout=60, **more)


def code_of(call, **arguments):
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    return caught.value.response["Error"]["Code"]


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


class Everyday(ClientTest):
    client = "boto3 1.44.5"

    @classmethod
    def prepare(cls):
        cls.api = cls.connect("s3")
        cls.account = cls.connect("sts").get_caller_identity()["Account"]

    @classmethod
    def connect(cls, service, keys=None, **options):
        session = boto3.Session(*(keys or (cls.server.access_key, cls.server.secret_key)), region_name="us-east-1")
        return session.client(service, endpoint_url=cls.server.endpoint, config=Config(**options))

    def user(self, name, *statements):
        """The keys of a new user with these statements."""
        iam = self.connect("iam")
        iam.create_user(UserName=name)
        iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(*statements))
        key = iam.create_access_key(UserName=name)["AccessKey"]
        return key["AccessKeyId"], key["SecretAccessKey"]


class TestVersion2(Everyday):
    def link(self, operation, bucket, key, seconds=600, api=None, **more):
        url = (api or self.api).generate_presigned_url(operation, {"Bucket": bucket, "Key": key, **more}, seconds)
        assert "AWSAccessKeyId=" in url
        return url

    def post(self, form, **more):
        return fetch("POST", form["url"], fields=[*(form["fields"] | more).items(), ("file", ("a.txt", b"sent"))])

    def test_s10_default_links_write_and_read(self):
        bucket = self.bucket("links")
        for key in KEYS:
            put = self.link("put_object", bucket, key, ContentType="text/plain", Metadata={"a": "b c"})
            assert fetch("PUT", put, body=b"v", headers={"Content-Type": "text/html"}).status == 403
            assert fetch("PUT", put, body=key.encode(), headers={"Content-Type": "text/plain"}).status == 200
            got = fetch("GET", self.link("get_object", bucket, key, ResponseContentDisposition='inline; filename="a&b"'))
            assert (got.data, got.headers["x-amz-meta-a"]) == (key.encode(), "b c")
            assert got.headers["Content-Disposition"] == 'inline; filename="a&b"'

    def test_s11_s12_a_link_does_only_what_was_signed_and_for_a_week(self):
        bucket = self.bucket("bounds")
        self.api.put_object(Bucket=bucket, Key="k", Body=b"v")
        statuses = [fetch("GET", self.link("get_object", bucket, "k", seconds)).status for seconds in (-5, WEEK_SECONDS, 2 * WEEK_SECONDS)]
        assert statuses == [403, 200, 403]
        put = self.link("put_object", bucket, "k")
        for added in ["legal-hold", "tagging", "renameObject", "x-amz-acl=private", f"x-amz-copy-source={bucket}/k"]:
            assert fetch("PUT", f"{put}&{added}", body=b"other").status == 403, added
        assert self.s3().get(bucket, "k") == b"v"

    def test_s13_only_a_digest_binds_the_body_and_nothing_binds_a_prefix(self):
        bucket = self.bucket("unsigned")
        digest = base64.b64encode(hashlib.md5(b"meant").digest()).decode()
        bound = self.link("put_object", bucket, "bound", ContentMD5=digest)
        assert b"BadDigest" in fetch("PUT", bound, body=b"other", headers={"Content-MD5": digest}).data
        assert fetch("PUT", bound, body=b"meant", headers={"Content-MD5": digest}).status == 200
        assert fetch("PUT", self.link("put_object", bucket, "free"), body=b"other").status == 200
        listing = self.api.generate_presigned_url("list_objects", {"Bucket": bucket, "Prefix": "bound"})
        assert b"<Key>free</Key>" in fetch("GET", listing.replace("prefix=bound", "prefix=free")).data

    def test_s10_a_default_form_stores_its_file_with_the_fields_of_a_web_framework(self):
        bucket = self.bucket("forms")
        form = self.api.generate_presigned_post(bucket, "up/${filename}", Conditions=[["starts-with", "$utf8", ""]])
        assert "AWSAccessKeyId" in form["fields"]
        assert b"Extra input fields: token" in self.post(form, utf8="✓", token="t").data
        assert b"SignatureDoesNotMatch" in self.post(form, utf8="✓", signature="AAAA").data
        assert b"7 days" in self.post(self.api.generate_presigned_post(bucket, "late", ExpiresIn=2 * WEEK_SECONDS)).data
        assert self.s3().keys(bucket) == []
        assert self.post(form, utf8="✓").status == 204
        assert self.s3().get(bucket, "up/a.txt") == b"sent"

    def test_s11_policies_see_the_version_and_sessions_sign_with_it(self):
        bucket = self.bucket("version")
        self.api.put_object(Bucket=bucket, Key="k", Body=b"v")
        keys = self.connect("sts").get_session_token()["Credentials"]
        session = self.connect("s3", (keys["AccessKeyId"], keys["SecretAccessKey"], keys["SessionToken"]))
        link = self.link("get_object", bucket, "k", api=session)
        assert (fetch("GET", link).data, self.post(session.generate_presigned_post(bucket, "form")).status) == (b"v", 204)
        for condition in {"StringEquals": {"s3:signatureversion": "AWS"}}, {"NumericGreaterThan": {"s3:signatureAge": 600_000}}:
            denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}/*", "Condition": condition}
            self.api.put_bucket_policy(Bucket=bucket, Policy=policy(denial))
            assert (fetch("GET", link).status, self.s3().get(bucket, "k")) == (403, b"v")


class TestSettingOfVersion2(OfOurOwn):
    client = "plinth"

    def test_s10_a_gateway_that_joins_inherits_it_and_one_without_it_refuses(self):
        def status(endpoint):
            keys = {"aws_access_key_id": cluster.access_key, "aws_secret_access_key": cluster.secret_key}
            link = boto3.client("s3", "us-east-1", endpoint_url=endpoint, **keys).generate_presigned_url("list_buckets")
            return fetch("GET", link).status

        with Cluster(self.plinth, single=True) as cluster:
            address = cluster.free_address()
            gateway = cluster.admit("g2", "gateway", options=["--s3", address])
            cluster.start([gateway])
            assert status(f"http://{address}") == 200
            gateway.stop()
            # As in a cluster that an earlier version has founded.
            config = gateway.folder / "plinth.toml"
            config.write_text(config.read_text().replace("signature_v2 = true\n", ""))
            cluster.start([gateway])
            assert (status(f"http://{address}"), status(cluster.endpoint)) == (400, 200)


class TestS3cmd(Everyday):
    client = "s3cmd (Debian)"

    def s3cmd(self, *words):
        host = urllib.parse.urlsplit(self.server.endpoint).netloc
        keys = [f"--access_key={self.server.access_key}", f"--secret_key={self.server.secret_key}"]
        place = [f"--host={host}", f"--host-bucket={host}", "--no-ssl", f"--config={os.devnull}"]
        return self.program("/usr/bin/s3cmd", *place, *keys, *words, more={"LC_ALL": "C.UTF-8"})

    @pytest.mark.parametrize("signing", [[], ["--signature-v2"]], ids=["version 4", "version 2"])
    def test_links_websites_and_access_logs(self, signing):
        bucket, logs, file = self.bucket("pages"), self.bucket("logs"), self.file("page", 5000)
        self.s3cmd(*signing, "put", file, f"s3://{bucket}/a b+é")
        assert "a b+é" in self.s3cmd(*signing, "ls", f"s3://{bucket}/")
        link = self.s3cmd("signurl", f"s3://{bucket}/a b+é", int(time.time()) + 600).strip()
        assert fetch("GET", link).data == file.read_bytes()
        self.s3cmd(*signing, "ws-create", f"s3://{bucket}")
        assert self.api.get_bucket_website(Bucket=bucket)["IndexDocument"] == {"Suffix": "index.html"}
        self.s3cmd(*signing, "accesslog", f"--access-logging-target-prefix=s3://{logs}/pages-", f"s3://{bucket}")
        assert self.api.get_bucket_logging(Bucket=bucket)["LoggingEnabled"] == {"TargetBucket": logs, "TargetPrefix": "pages-"}


class TestS3Control(Everyday):
    def control(self, keys=None):
        # The SDK puts the account's id before the host, a name that nothing here resolves. A proxy takes any name.
        return self.connect("s3control", keys, proxies={"http": self.server.endpoint})

    def test_tags_are_added_and_removed_and_none_is_lost_in_a_race(self):
        bucket, control = self.bucket("control"), self.control()
        resource = {"AccountId": self.account, "ResourceArn": f"arn:aws:s3:::{bucket}"}
        assert control.list_tags_for_resource(**resource)["Tags"] == []
        tags = [{"Key": f"key {number}", "Value": str(number)} for number in range(8)]
        with concurrent.futures.ThreadPoolExecutor(len(tags)) as pool:
            list(pool.map(lambda tag: control.tag_resource(**resource, Tags=[tag]), tags))
        assert self.api.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags
        control.untag_resource(**resource, TagKeys=[tag["Key"] for tag in tags[2:]] + ["absent"])
        control.tag_resource(**resource, Tags=[{"Key": "key 1", "Value": ""}])
        assert control.list_tags_for_resource(**resource)["Tags"] == [tags[0], {"Key": "key 1", "Value": ""}]

    def test_refusals_have_codes_that_the_sdk_reads(self):
        bucket, control = self.bucket("refusals"), self.control()
        resource = {"AccountId": self.account, "ResourceArn": f"arn:aws:s3:::{bucket}"}
        assert code_of(control.list_tags_for_resource, **resource | {"AccountId": "111122223333"}) == "AccessDenied"
        assert code_of(control.list_tags_for_resource, **resource | {"ResourceArn": "arn:aws:s3:::no-such-bucket"}) == "NoSuchBucket"
        assert code_of(control.get_public_access_block, AccountId=self.account) == "NotImplemented"
        only_cost = {"ForAllValues:StringEquals": {"aws:TagKeys": "cost"}}
        user = self.control(self.user(bucket, {"Effect": "Allow", "Action": "s3:TagResource", "Resource": "*", "Condition": only_cost}))
        user.tag_resource(**resource, Tags=[{"Key": "cost", "Value": "1"}])
        assert code_of(user.tag_resource, **resource, Tags=[{"Key": "owner", "Value": "1"}]) == "AccessDenied"
        assert code_of(user.untag_resource, **resource, TagKeys=["cost"]) == "AccessDenied"
        assert code_of(user.list_tags_for_resource, **resource) == "AccessDenied"


class TestAsAwsAnswers(Everyday):
    def test_a_locked_bucket_keeps_its_versioning_in_the_words_that_terraform_compares(self):
        bucket = f"{self.bucket('lock')}-2"
        self.api.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        words = "InvalidBucketState.*An Object Lock configuration is present on this bucket, so the versioning state cannot be changed."
        with pytest.raises(ClientError, match=words):
            self.api.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})

    def test_the_headers_of_a_customer_key_are_ignored_where_no_bytes_are_touched(self):
        bucket, s3, name = self.bucket("sse-c"), self.s3(), "x-amz-server-side-encryption-customer"
        key = {f"{name}-algorithm": "AES256", f"{name}-key": base64.b64encode(bytes(32)).decode()}
        key[f"{name}-key-md5"] = "cLyPS3KoaSFGi/joRB3OUQ=="
        s3.put(bucket, "k", b"v")
        upload = self.api.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
        assert b"<Key>k</Key>" in s3.request("GET", f"/{bucket}", {"list-type": 2}, headers=key)[2]
        s3.request("DELETE", f"/{bucket}/k", {"uploadId": upload}, headers=key)
        s3.request("DELETE", f"/{bucket}/k", headers=key)
        assert s3.keys(bucket) == []

    def test_an_ignored_header_satisfies_no_condition(self):
        bucket, private = self.bucket("ignored"), {"x-amz-acl": "private"}
        allowed = {"Effect": "Allow", "Action": "s3:*", "Resource": "*", "Condition": {"StringEquals": {"s3:x-amz-acl": "private"}}}
        user = wire.S3(self.server.endpoint, *self.user(bucket, allowed))
        user.put(bucket, "k", b"v", private)
        assert self.s3().get(bucket, "k", private) == b"v"
        with pytest.raises(wire.Refused, match="403"):
            user.get(bucket, "k", private)

    def test_documents_need_no_checksum_and_empty_headers_count_as_none(self):
        bucket, s3 = self.bucket("plain"), self.s3()
        empty = dict.fromkeys(["x-amz-acl", "x-amz-storage-class", "x-amz-server-side-encryption", "x-amz-security-token"], "")
        s3.put(bucket, "k", b"v", empty | {"content-encoding": "deflate, gzip, aws-chunked"})
        assert self.api.head_object(Bucket=bucket, Key="k")["ContentEncoding"] == "deflate, gzip"
        s3.request("PUT", f"/{bucket}/k", {"tagging": ""}, b"<Tagging><TagSet><Tag><Key>a</Key><Value/></Tag></TagSet></Tagging>")
        s3.request("PUT", f"/{bucket}", {"versioning": ""}, b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
        assert self.api.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == [{"Key": "a", "Value": ""}]
        upload = self.api.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]
        etag = self.api.upload_part(Bucket=bucket, Key="parts", UploadId=upload, PartNumber=1, Body=b"v")["ETag"]
        part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag><Size>1</Size><ChecksumCRC32/></Part>"
        document = f"<CompletedMultipartUpload>{part}</CompletedMultipartUpload>".encode()
        s3.request("POST", f"/{bucket}/parts", {"uploadId": upload}, document)
        assert s3.get(bucket, "parts") == b"v"

    def test_d2_each_key_of_a_deletion_has_one_entry(self):
        bucket = self.bucket("delete")
        self.api.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        thrice = {"Bucket": bucket, "Delete": {"Objects": [{"Key": "k"}] * 3}}
        # What Polaris and Velero put beside the actions of S3.
        foreign = {"Effect": "Allow", "Action": ["kms:DescribeKey", "ec2:DescribeVolumes", "s3:HeadBucket"], "Resource": "*"}
        answer = self.connect("s3", self.user(bucket, foreign)).delete_objects(**thrice)
        assert [(error["Key"], error["Code"]) for error in answer["Errors"]] == [("k", "AccessDenied")]
        assert len(self.api.delete_objects(**thrice)["Deleted"]) == 1
        assert len(self.api.list_object_versions(Bucket=bucket)["DeleteMarkers"]) == 1

    def test_p1_a_refused_head_names_the_region(self):
        bucket = f"{self.bucket('region')}-2"
        self.api.create_bucket(Bucket=bucket, CreateBucketConfiguration={"LocationConstraint": "ap-southeast-1"})
        with pytest.raises(ClientError, match="403") as caught:
            self.connect("s3", signature_version=UNSIGNED).head_bucket(Bucket=bucket)
        assert caught.value.response["ResponseMetadata"]["HTTPHeaders"]["x-amz-bucket-region"] == "ap-southeast-1"
