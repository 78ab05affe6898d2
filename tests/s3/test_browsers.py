"""boto3 and a plain HTTP client: CORS, uploads from forms, and websites."""

import json
import os
import pathlib

import pytest

from clients import ClientTest
from cluster import Cluster
from skips import OTHER_SERVER

try:
    import boto3
    import urllib3
    from botocore.config import Config
except ImportError:
    boto3 = None


class TestBrowsers(ClientTest):
    client = "boto3 1.44.5"

    @classmethod
    def prepare(cls):
        if boto3 is None:
            pytest.skip("boto3 is not installed")
        server = cls.server
        cls.session = boto3.Session(server.access_key, server.secret_key, region_name=server.region)
        cls.owner = cls.signer(cls.session)

    @classmethod
    def signer(cls, session):
        return session.client("s3", endpoint_url=cls.server.endpoint, config=Config(signature_version="s3v4"))

    def post(self, form, content):
        fields = [*form["fields"].items(), ("file", ("a b.bin", content))]
        return urllib3.request("POST", form["url"], fields=fields, retries=False, timeout=120)

    def test_a_page_uploads_by_a_presigned_url_after_its_preflight(self):
        bucket, page = self.bucket("cors"), "https://app.example.com"
        rule = {"ID": "app", "AllowedOrigins": ["https://*.example.com"], "AllowedMethods": ["PUT"]}
        rule |= {"AllowedHeaders": ["*"], "ExposeHeaders": ["ETag"], "MaxAgeSeconds": 60}
        self.owner.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
        assert self.owner.get_bucket_cors(Bucket=bucket)["CORSRules"] == [rule]
        url = self.owner.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "k"})
        for method, more in [("OPTIONS", {"Access-Control-Request-Method": "PUT"}), ("PUT", {})]:
            answer = urllib3.request(method, url, headers={"Origin": page} | more)
            assert (answer.status, answer.headers["Access-Control-Allow-Origin"]) == (200, page)

    def test_f3_a_presigned_form_stores_its_file(self):
        bucket, content = self.bucket("form"), os.urandom(20 << 20)
        conditions = [{"x-amz-meta-a": "b"}, ["content-length-range", 2, len(content)]]
        form = self.owner.generate_presigned_post(bucket, "up/${filename}", {"x-amz-meta-a": "b"}, conditions)
        assert self.post(form, content).status == 204
        assert b"EntityTooSmall" in self.post(form, b"v").data
        stored = self.owner.get_object(Bucket=bucket, Key="up/a b.bin")
        assert stored["Metadata"] == {"a": "b"} and stored["Body"].read() == content

    def test_f5_a_session_signs_forms_for_what_it_may_write(self):
        bucket = self.bucket("session-form")
        iam, sts = (self.session.client(name, endpoint_url=self.server.endpoint) for name in ["iam", "sts"])

        def policy(**statement):
            return json.dumps({"Version": "2012-10-17", "Statement": {"Effect": "Allow"} | statement})

        trust = policy(Action="sts:AssumeRole", Principal={"AWS": sts.get_caller_identity()["Account"]})
        role = iam.create_role(RoleName=bucket, AssumeRolePolicyDocument=trust)["Role"]["Arn"]
        writes = policy(Action="s3:PutObject", Resource=f"arn:aws:s3:::{bucket}/mine")
        iam.put_role_policy(RoleName=bucket, PolicyName="p", PolicyDocument=writes)
        keys = sts.assume_role(RoleArn=role, RoleSessionName="page")["Credentials"]
        names = ["AccessKeyId", "SecretAccessKey", "SessionToken"]
        s3 = self.signer(boto3.Session(*(keys[name] for name in names), region_name=self.server.region))
        statuses = [self.post(s3.generate_presigned_post(bucket, key), b"v").status for key in ["mine", "other"]]
        iam.delete_role_policy(RoleName=bucket, PolicyName="p")
        iam.delete_role(RoleName=bucket)
        assert statuses == [204, 403]

    def test_w1_a_website_configuration_comes_back_as_it_was_put(self):
        bucket = self.bucket("website")
        redirect = {"HostName": "h", "HttpRedirectCode": "302", "Protocol": "https", "ReplaceKeyPrefixWith": ""}
        rule = {"Condition": {"KeyPrefixEquals": "a/", "HttpErrorCodeReturnedEquals": "404"}, "Redirect": redirect}
        for website in [
            {"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "e"}, "RoutingRules": [rule]},
            {"RedirectAllRequestsTo": {"HostName": "h"}},
        ]:
            self.owner.put_bucket_website(Bucket=bucket, WebsiteConfiguration=website)
            found = self.owner.get_bucket_website(Bucket=bucket)
            assert {name: value for name, value in found.items() if name != "ResponseMetadata"} == website

    def test_w3_a3_a_node_serves_websites_on_its_domain_to_the_addresses_that_the_policy_names(self):
        if self.server.plinth is None:
            pytest.skip(OTHER_SERVER)
        cluster = Cluster(self.server.plinth, single=True)
        config = pathlib.Path(cluster.nodes[0].config)
        settings = '[gateway]\nwebsite_domains = ["web.test"]\ntrusted_proxies = ["127.0.0.0/8", "::/64"]'
        config.write_text(config.read_text().replace("[gateway]", settings))
        with cluster:
            s3 = boto3.Session(cluster.access_key, cluster.secret_key).client("s3", endpoint_url=cluster.endpoint)
            s3.create_bucket(Bucket="docs")
            s3.put_object(Bucket="docs", Key="a/index.html", Body=b"page")
            s3.put_bucket_website(Bucket="docs", WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
            reads = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::docs/*"}
            reads["Condition"] = {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}
            s3.put_bucket_policy(Bucket="docs", Policy=json.dumps({"Version": "2012-10-17", "Statement": reads}))
            inside, outside = (
                urllib3.request("GET", f"{cluster.endpoint}/a", headers={"Host": "docs.web.test", "X-Forwarded-For": address})
                for address in ["192.0.2.1", "198.51.100.1"]
            )
            assert (inside.status, inside.data, outside.status) == (200, b"page", 403)
