"""boto3: bucket policies, public access block, ownership controls and ACLs."""

import json

import pytest

from clients import ClientTest
from polling import until
from skips import OTHER_SERVER

try:
    import boto3
    from botocore import UNSIGNED
    from botocore.config import Config
    from botocore.exceptions import ClientError
except ImportError:
    boto3 = None

EVERYBODY = {"Type": "Group", "URI": "http://acs.amazonaws.com/groups/global/AllUsers"}
SETTINGS = ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"]


def code(call, **arguments):
    """The code of the call's error, or None."""
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


def public_read(bucket, **more):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | more]})


class TestBucketAccess(ClientTest):
    client = "boto3 1.44.5"

    @classmethod
    def prepare(cls):
        if boto3 is None:
            pytest.skip("boto3 is not installed")
        server = cls.server
        cls.session = boto3.Session(server.access_key, server.secret_key, region_name=server.region)
        cls.owner = cls.session.client("s3", endpoint_url=server.endpoint)
        cls.anybody = cls.session.client("s3", endpoint_url=server.endpoint, config=Config(signature_version=UNSIGNED))

    def test_a_bucket_is_published_by_its_policy_and_closed_again(self):
        s3, bucket = self.owner, self.bucket("policy")
        s3.put_object(Bucket=bucket, Key="k", Body=b"v")
        assert s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"] == dict.fromkeys(SETTINGS, True)
        assert code(s3.put_bucket_policy, Bucket=bucket, Policy=public_read(bucket)) == "AccessDenied"
        s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=dict.fromkeys(SETTINGS, False))
        s3.put_bucket_policy(Bucket=bucket, Policy=public_read(bucket))
        for bad in [public_read("another"), public_read(bucket, Condition={"Bool": {"aws:Unheard": "true"}})]:
            assert code(s3.put_bucket_policy, Bucket=bucket, Policy=bad) == "MalformedPolicy"
        assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == public_read(bucket)
        assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"] == {"IsPublic": True}
        assert self.anybody.get_object(Bucket=bucket, Key="k")["Body"].read() == b"v"
        assert code(self.anybody.put_object, Bucket=bucket, Key="k") == "AccessDenied"
        s3.delete_bucket_policy(Bucket=bucket)
        assert code(s3.get_bucket_policy, Bucket=bucket) == "NoSuchBucketPolicy"
        assert code(self.anybody.get_object, Bucket=bucket, Key="k") == "AccessDenied"

    @pytest.mark.alone
    def test_a_policy_insists_on_tls_at_another_gateway(self):
        if not self.server.tls_endpoint:
            pytest.skip(OTHER_SERVER)
        s3, bucket = self.owner, self.bucket("tls")
        s3.put_object(Bucket=bucket, Key="k")
        s3.delete_public_access_block(Bucket=bucket)
        secure = self.session.client(
            "s3", endpoint_url=self.server.tls_endpoint, verify=str(self.server.tls_authority),
            config=Config(signature_version=UNSIGNED),
        )
        assert code(secure.get_object, Bucket=bucket, Key="k") == "AccessDenied"
        condition = {"Bool": {"aws:SecureTransport": "true"}, "NumericGreaterThanEquals": {"s3:TlsVersion": 1.2}}
        s3.put_bucket_policy(Bucket=bucket, Policy=public_read(bucket, Condition=condition))
        until(lambda: code(secure.get_object, Bucket=bucket, Key="k") is None, "the other gateway knows the policy", 5)
        assert code(self.anybody.get_object, Bucket=bucket, Key="k") == "AccessDenied"

    def test_acls_work_once_ownership_controls_allow_them(self):
        s3, bucket = self.owner, self.bucket("acl")
        assert code(s3.put_object, Bucket=bucket, Key="k", ACL="public-read") == "AccessControlListNotSupported"
        controls = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
        s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=controls)
        assert s3.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"] == controls
        s3.delete_public_access_block(Bucket=bucket)
        assert code(s3.get_public_access_block, Bucket=bucket) == "NoSuchPublicAccessBlockConfiguration"

        s3.put_object(Bucket=bucket, Key="canned", ACL="public-read")
        s3.copy_object(Bucket=bucket, Key="header", CopySource=f"{bucket}/canned", GrantRead=f'uri="{EVERYBODY["URI"]}"')
        upload = {"Bucket": bucket, "Key": "parts"}
        upload["UploadId"] = s3.create_multipart_upload(**upload, ACL="public-read")["UploadId"]
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"v")["ETag"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        s3.copy_object(Bucket=bucket, Key="document", CopySource=f"{bucket}/canned")
        assert code(self.anybody.get_object, Bucket=bucket, Key="document") == "AccessDenied"
        private = s3.get_object_acl(Bucket=bucket, Key="document")
        acl = {"Owner": private["Owner"], "Grants": [*private["Grants"], {"Grantee": EVERYBODY, "Permission": "READ"}]}
        s3.put_object_acl(Bucket=bucket, Key="document", AccessControlPolicy=acl)
        s3.put_bucket_acl(Bucket=bucket, AccessControlPolicy=acl)
        assert s3.get_bucket_acl(Bucket=bucket)["Grants"] == acl["Grants"]

        listed = self.anybody.list_objects(Bucket=bucket)["Contents"]
        assert [entry["Owner"] for entry in listed] == [private["Owner"]] * 4
        for entry in listed:
            assert code(self.anybody.get_object, Bucket=bucket, Key=entry["Key"]) is None
            s3.put_object_acl(Bucket=bucket, Key=entry["Key"], ACL="private")
            assert code(self.anybody.get_object, Bucket=bucket, Key=entry["Key"]) == "AccessDenied"
        assert s3.list_objects(Bucket=bucket)["Contents"] == listed
        s3.delete_bucket_ownership_controls(Bucket=bucket)
        assert code(s3.get_bucket_ownership_controls, Bucket=bucket) == "OwnershipControlsNotFoundError"
