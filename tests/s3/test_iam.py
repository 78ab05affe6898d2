"""The IAM API under boto3 and Terraform, under malformed forms, and with a large account."""

import concurrent.futures
import http.client
import json
import math
import os
import pathlib
import random
import re
import select
import shutil
import socket
import time
import urllib.parse
import urllib.request
from xml.etree import ElementTree

import pytest

import loopback
from clients import FULL, OfOurOwn
from cluster import Cluster
from daemons import needs_address
from polling import polls

try:
    import boto3
    from botocore.auth import SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.config import Config
    from botocore.credentials import Credentials
    from botocore.exceptions import ClientError
except ImportError:
    boto3 = None

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
FORM_BYTES_MAX = 128 << 10
SMALL_FORM_BYTES_MAX = 16 << 10
VISIBLE_SECONDS_MAX = 5
GATEWAY_MIB_MAX = 768
BUILT_IN = "arn:aws:iam::aws:policy/"


def policy(action, effect="Allow", **more):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": effect, "Action": action, **(more or {"Resource": "*"})}]})


def outcome(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return "ok"


def seconds_until(code, call, **arguments):
    """Polls. Only a request that began after the bound can fail the test, so a slow answer does not."""
    began = time.monotonic()
    for _ in polls(math.inf, every=0.02):
        asked = time.monotonic() - began
        if (found := outcome(call, **arguments)) == code:
            return time.monotonic() - began
        assert asked <= VISIBLE_SECONDS_MAX, f"still {found}, not {code}"


def key_of(iam, user):
    key = iam.create_access_key(UserName=user)["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


class IamTest(OfOurOwn):
    @classmethod
    def prepare(cls):
        super().prepare()
        if boto3 is None:
            pytest.skip("boto3: not installed")
        cls.root = cls.server.access_key, cls.server.secret_key
        cls.iam = cls.api("iam", cls.root)

    @classmethod
    def api(cls, service, key, endpoint=None):
        return boto3.client(
            service, endpoint_url=endpoint or cls.server.endpoint, region_name=cls.server.region, verify=str(cls.server.tls_authority),
            aws_access_key_id=key[0], aws_secret_access_key=key[1], config=Config(retries={"mode": "standard", "max_attempts": 5}),
        )

    def signed(self, body, key=None, service="iam"):
        request = AWSRequest("POST", self.server.endpoint + "/", FORM, body)
        SigV4Auth(Credentials(*(key or self.root)), service, self.server.region).add_auth(request)
        return dict(request.headers)

    def post(self, body, headers=None):
        """The status, and the texts of the answer's elements by their names."""
        connection = http.client.HTTPConnection(urllib.parse.urlsplit(self.server.endpoint).netloc, timeout=60)
        connection.request("POST", "/", body, headers or self.signed(body))
        answer = connection.getresponse()
        texts = {element.tag.split("}")[1]: element.text for element in ElementTree.fromstring(answer.read()).iter()}
        connection.close()
        return answer.status, texts


class TestIam(IamTest):
    client = "boto3 IAM"

    @pytest.mark.alone
    def test_a_user_is_created_attached_simulated_rotated_and_deleted(self):
        iam, bucket, ann, team = self.iam, self.bucket("day"), {"UserName": "day-ann"}, {"GroupName": "day-team"}
        user = iam.create_user(**ann, Path="/day/", Tags=[{"Key": "büro", "Value": "a+b c"}])["User"]
        assert self.api("iam", self.root, self.server.tls_endpoint).get_user(**ann)["User"] == user, "at once, at another gateway"
        assert outcome(iam.create_user, UserName="DAY-ann") == "EntityAlreadyExists"
        old = key_of(iam, "day-ann")
        s3, where = self.api("s3", old), {"Bucket": bucket, "Key": "a+b %41&<"}
        assert outcome(s3.put_object, **where) == "AccessDenied"

        resource = f"arn:aws:s3:::{bucket}/{where['Key']}"
        writes, reads = policy("s3:PutObject", Resource=resource), policy("s3:GetObject", Resource=resource)
        managed = {"PolicyArn": iam.create_policy(PolicyName="day-lake", PolicyDocument=writes)["Policy"]["Arn"]}
        iam.create_group(**team)
        iam.add_user_to_group(**team, **ann)
        iam.attach_group_policy(**team, **managed)
        seconds_until("ok", s3.put_object, **where)
        iam.create_policy_version(**managed, PolicyDocument=reads, SetAsDefault=True)
        seconds_until("AccessDenied", s3.put_object, **where)
        assert iam.get_policy_version(**managed, VersionId="v2")["PolicyVersion"]["Document"] == json.loads(reads)
        assert iam.get_policy(**managed)["Policy"]["AttachmentCount"] == 1
        assert [group["GroupName"] for group in iam.list_entities_for_policy(**managed)["PolicyGroups"]] == ["day-team"]

        asked = {"PolicySourceArn": user["Arn"], "ActionNames": ["s3:GetObject", "s3:PutObject"], "ResourceArns": [resource]}
        get, put = iam.simulate_principal_policy(**asked)["EvaluationResults"]
        assert (get["EvalDecision"], put["EvalDecision"]) == ("allowed", "implicitDeny")
        assert get["MatchedStatements"] == [{"SourcePolicyId": "day-lake", "SourcePolicyType": "user-managed"}]

        from_here = {"IpAddress": {"aws:SourceIp": "::/64" if loopback.IPV6 else "127.0.0.0/8"}}
        rotates = policy("iam:*AccessKey*", Resource="arn:aws:iam::*:user/day/${aws:username}", Condition=from_here)
        iam.put_user_policy(**ann, PolicyName="rotates", PolicyDocument=rotates)
        new = key_of(self.api("iam", old), "day-ann")
        assert iam.get_access_key_last_used(AccessKeyId=new[0])["AccessKeyLastUsed"] == {"ServiceName": "N/A", "Region": "N/A"}
        own = self.api("iam", new)
        assert (outcome(own.create_access_key), outcome(own.list_users)) == ("LimitExceeded", "AccessDenied")
        own.update_access_key(AccessKeyId=old[0], Status="Inactive")
        seconds_until("InvalidAccessKeyId", s3.get_object, **where)
        self.api("s3", new).get_object(**where)
        own.delete_access_key(AccessKeyId=old[0])

        assert outcome(iam.delete_user, **ann) == outcome(iam.delete_policy, **managed) == "DeleteConflict"
        iam.delete_access_key(**ann, AccessKeyId=new[0])
        iam.delete_user_policy(**ann, PolicyName="rotates")
        iam.remove_user_from_group(**team, **ann)
        iam.detach_group_policy(**team, **managed)
        iam.delete_policy_version(**managed, VersionId="v1")
        for kind, name in [("user", ann), ("group", team), ("policy", managed)]:
            getattr(iam, f"delete_{kind}")(**name)
            assert outcome(getattr(iam, f"get_{kind}"), **name) == "NoSuchEntity"
        seconds_until("InvalidClientTokenId", own.list_access_keys)

    def test_roles_and_providers_read_back_as_they_were_changed(self):
        iam, role = self.iam, {"RoleName": "day-builds"}
        made = iam.create_open_id_connect_provider(Url="https://day.example/x", ClientIDList=["a"], ThumbprintList=[])
        arn = made["OpenIDConnectProviderArn"]
        provider = {"OpenIDConnectProviderArn": arn}
        iam.add_client_id_to_open_id_connect_provider(**provider, ClientID="b")
        iam.remove_client_id_from_open_id_connect_provider(**provider, ClientID="a")
        found = iam.get_open_id_connect_provider(**provider)
        assert (found["Url"], found["ClientIDList"]) == ("day.example/x", ["b"])
        of_root = policy("sts:AssumeRole", Principal={"AWS": iam.get_user()["User"]["Arn"]})
        federated = policy("sts:AssumeRoleWithWebIdentity", Principal={"Federated": arn})
        iam.create_role(**role, AssumeRolePolicyDocument=of_root, Description="<kept>", Tags=[{"Key": key, "Value": ""} for key in "ab"])
        iam.update_assume_role_policy(**role, PolicyDocument=federated)
        iam.update_role(**role, MaxSessionDuration=7200)
        iam.tag_role(**role, Tags=[{"Key": "A", "Value": "new"}])
        iam.untag_role(**role, TagKeys=["B"])
        iam.put_role_permissions_boundary(**role, PermissionsBoundary=BUILT_IN + "AmazonS3FullAccess")
        found = iam.get_role(**role)["Role"]
        assert (found["Description"], found["MaxSessionDuration"], found["Tags"]) == ("<kept>", 7200, [{"Key": "A", "Value": "new"}])
        assert found["AssumeRolePolicyDocument"] == json.loads(federated)
        assert found["PermissionsBoundary"]["PermissionsBoundaryArn"] == BUILT_IN + "AmazonS3FullAccess"
        with urllib.request.urlopen(iam.generate_presigned_url("get_role", role, HttpMethod="GET")) as answer:
            assert found["RoleId"].encode() in answer.read()
        assert iam.list_instance_profiles_for_role(**role)["InstanceProfiles"] == []
        iam.delete_role(**role)
        iam.delete_open_id_connect_provider(**provider)
        assert {"Arn": arn} not in iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]

    @pytest.mark.alone
    def test_a_service_account_has_no_more_than_its_user_has_now(self):
        attachment = {"UserName": "day-parent", "PolicyArn": BUILT_IN + "AdministratorAccess"}
        self.iam.create_user(UserName="day-parent")
        self.iam.attach_user_policy(**attachment)
        assert self.post(b"Action=CreateServiceAccount&UserName=day-parent&ServiceAccountName=day-job")[0] == 200
        _, made = self.post(b"Action=CreateAccessKey&ServiceAccountName=day-job")
        key = made["AccessKeyId"], made["SecretAccessKey"]
        s3 = self.api("s3", key)
        s3.list_buckets()
        assert outcome(self.api("iam", key).create_access_key, UserName="day-parent") == "AccessDenied"
        self.iam.detach_user_policy(**attachment)
        seconds_until("AccessDenied", s3.list_buckets)
        assert not any(key[1] in node.log.read_text() for node in self.server.cluster.nodes)

    def test_two_gateways_at_once_give_a_user_two_keys(self):
        self.iam.create_user(UserName="day-raced")
        both = [self.iam, self.api("iam", self.root, self.server.tls_endpoint)]
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            codes = sorted(pool.map(lambda iam: outcome(iam.create_access_key, UserName="day-raced"), both * 4))
        assert codes == ["LimitExceeded"] * 6 + ["ok"] * 2


class TestForms(IamTest):
    client = "IAM forms"

    def test_only_a_whole_and_signed_form_is_obeyed(self):
        body = b"Action=CreateUser&UserName=form-never"
        for sent, headers, wanted in [
            (body, FORM, (403, "MissingAuthenticationToken")),
            (body, self.signed(b"Action=ListUsers"), (403, "SignatureDoesNotMatch")),
            (body, self.signed(body, service="sts"), (403, "SignatureDoesNotMatch")),
            (body, self.signed(body, service="s3"), (400, "IncompleteSignature")),
            (body, self.signed(body, key=("PLKNOSUCHKEY00000000", "x")), (403, "InvalidClientTokenId")),
            (body + b"&UserName=other", None, (400, "ValidationError")),
            (body + b"&%00%EF%BF%BF<=", None, (400, "ValidationError")),
            (body + b"&Path=%ff", None, (400, "MalformedInput")),
            (body + b"&" * FORM_BYTES_MAX, None, (400, "ValidationError")),
            (b"", None, (400, "MissingAction")),
        ]:
            status, texts = self.post(sent, headers)
            assert (status, texts.get("Code")) == wanted, sent[:100]
        assert outcome(self.iam.get_user, UserName="form-never") == "NoSuchEntity"

    def test_mutated_forms_are_stored_exactly_or_not_at_all(self):
        rng, statuses = random.Random(os.environ.get("PLINTH_SEED", "1")), set()
        stored, name = policy("s3:GetObject", Resource="arn:aws:s3:::lake/${aws:username}/*"), {"UserName": "form-fuzz", "PolicyName": "p"}
        self.iam.create_user(UserName="form-fuzz")
        self.iam.put_user_policy(**name, PolicyDocument=stored)
        valid = urllib.parse.urlencode({"PolicyDocument": stored}).encode()
        for _ in range(3000 if FULL else 200):
            at = rng.randrange(len(valid))
            piece = rng.choice([b"", b"a", b"%", b"&", b"=", b"+", b"%00", b"%22", b"[" * 9000, rng.randbytes(3)])
            body = b"Action=PutUserPolicy&UserName=form-fuzz&PolicyName=p&" + valid[:at] + piece + valid[at + rng.randrange(3):]
            status, _ = self.post(body)
            statuses.add(status)
            if status == 200:
                [stored] = urllib.parse.parse_qs(body.decode())["PolicyDocument"]
            assert self.iam.get_user_policy(**name)["PolicyDocument"] == json.loads(stored), body
        assert statuses == {200, 400}

    def test_senders_that_stall_are_cut_off_and_leave_room_for_others(self):
        needs_address(loopback.other(3), "other senders connect from it")
        url, large = urllib.parse.urlsplit(self.server.endpoint), b"Action=GetUser".ljust(FORM_BYTES_MAX, b"&")
        head = f"POST /?Action=ListUsers HTTP/1.1\r\nHost: x\r\nContent-Length: {FORM_BYTES_MAX}\r\n\r\n".encode()

        def stall(source, sent):
            one = self.at_the_end.enter_context(socket.create_connection((url.hostname, url.port), 60, (source, 0)))
            one.sendall(head + b"&" * sent)
            return one

        def codes(stalled):
            return {re.search(b"<Code>(.*)</Code>", one.makefile("rb").read())[1] for one in stalled}

        silent = [stall(loopback.HOST, 0) for _ in range(130)]
        greedy = [stall(loopback.other(3), SMALL_FORM_BYTES_MAX + 1) for _ in range(20)]
        assert all(self.post(large)[0] == 200 for _ in range(20))
        many = [stall(loopback.other(10 + number // 10), SMALL_FORM_BYTES_MAX + 1) for number in range(270)]
        assert select.select(many, [], [], 60)[0], "one of them is refused"
        assert self.post(large[:SMALL_FORM_BYTES_MAX])[0] == 200
        assert codes(silent) == {b"RequestTimeout"}
        assert codes(greedy) == codes(many) == {b"RequestTimeout", b"Throttling"}


class TestDirectory(IamTest):
    client = "IAM directory"

    def test_a_change_is_logged_with_its_actor_and_reads_and_refusals_are_not(self):
        with Cluster(self.plinth, meta=1) as cluster:
            root, arns = self.api("iam", (cluster.access_key, cluster.secret_key), cluster.endpoint), []
            for name, code in [("IAMReadOnlyAccess", "AccessDenied"), ("IAMFullAccess", "ok")]:
                arns.append(root.create_user(UserName=name)["User"]["Arn"].encode())
                root.attach_user_policy(UserName=name, PolicyArn=BUILT_IN + name)
                iam = self.api("iam", key_of(root, name), cluster.endpoint)
                assert (outcome(iam.list_users), outcome(iam.create_group, GroupName="g")) == ("ok", code)
            cluster.kill_all()
            files = [file for file in cluster.node("m1").folder.rglob("*") if file.is_file()]
            assert [any(arn in file.read_bytes() for file in files) for arn in arns] == [False, True]

    @pytest.mark.alone
    def test_a_change_of_a_large_account_reaches_another_gateway_in_time(self):
        users, policies = (10_000, 1000) if FULL else (120, 20)
        with Cluster(self.plinth, gateway=2) as cluster:
            near, far = cluster.of_role("gateway")
            iam, began = self.api("iam", (cluster.access_key, cluster.secret_key), near.endpoint), time.monotonic()
            arns = [iam.create_policy(PolicyName=f"p{n}", PolicyDocument=large_policy(n))["Policy"]["Arn"] for n in range(policies)]
            with concurrent.futures.ThreadPoolExecutor(4) as pool:
                list(pool.map(lambda n: iam.create_user(UserName=f"u{n}", PermissionsBoundary=arns[n % policies]), range(users)))
            for arn in arns[:10]:
                iam.attach_user_policy(UserName="u0", PolicyArn=arn)
            filled = time.monotonic() - began
            summary = iam.get_account_summary()["SummaryMap"]
            assert (summary["Users"], summary["Policies"]) == (users, policies)
            assert len(set(iam.get_paginator("list_users").paginate().search("Users[].UserId"))) == users
            # One gateway has followed every change, and the other loads the whole directory.
            far.stop()
            cluster.start([far])
            s3, delays = self.api("s3", key_of(iam, "u0"), far.endpoint), []
            assert outcome(s3.list_buckets) == "AccessDenied"
            iam.create_policy_version(PolicyArn=arns[0], PolicyDocument=policy("s3:ListAllMyBuckets"))
            for version, code in [("v2", "ok"), ("v1", "AccessDenied")] * 3:
                iam.set_default_policy_version(PolicyArn=arns[0], VersionId=version)
                delays.append(seconds_until(code, s3.list_buckets))
            statuses = [pathlib.Path(f"/proc/{node.pid}/status").read_text() for node in (near, far)]
            mib = max(int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10 for status in statuses)
            print(f"       {users} users, {policies} policies in {filled:.0f} s; visible after {max(delays):.2f} s; gateway {mib} MiB")
            assert mib <= GATEWAY_MIB_MAX


def large_policy(number):
    """A document of exactly 20 KiB."""
    resources = [f"arn:aws:s3:::lake-{number:04}/team-{team:03}/*" for team in range(212)]
    statements = [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": resource} for resource in resources]
    return json.dumps({"Version": "2012-10-17", "Statement": statements}).ljust(20 << 10)


class TestTerraform(IamTest):
    client = "Terraform"

    def test_identities_are_created_changed_without_drift_and_destroyed(self):
        program, plugins = os.environ.get("PLINTH_TERRAFORM"), os.environ.get("PLINTH_TERRAFORM_PLUGINS")
        if not program or not plugins:
            pytest.skip("PLINTH_TERRAFORM must name the program, and PLINTH_TERRAFORM_PLUGINS a folder with the AWS provider")

        def terraform(verb, *words):
            more = {"AWS_ENDPOINT_URL": self.server.endpoint, "CHECKPOINT_DISABLE": "1"}
            return self.program(program, verb, "-no-color", *words, more=more)

        before = self.iam.get_account_summary()["SummaryMap"]
        shutil.copy(pathlib.Path(__file__).with_name("iam.tf"), self.folder)
        terraform("init", f"-plugin-dir={plugins}")
        assert "reads_the_first_generation = true" in terraform("apply", "-auto-approve", "-var=generation=1").split("Outputs:")[-1]
        assert "reads_the_first_generation = false" in terraform("apply", "-auto-approve", "-var=generation=2").split("Outputs:")[-1]
        terraform("plan", "-detailed-exitcode", "-var=generation=2")
        keys = self.iam.list_access_keys(UserName="tf-loader")["AccessKeyMetadata"]
        assert sorted(key["Status"] for key in keys) == ["Active", "Inactive"]
        terraform("destroy", "-auto-approve", "-var=generation=2")
        assert self.iam.get_account_summary()["SummaryMap"] == before
