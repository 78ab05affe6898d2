"""docs/operations/accounts.md, run from top to bottom, and the operator's other commands for identities."""

import json
import os
import re
import shlex
import subprocess
import sys

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from cluster import Cluster
from issuers import Realms
from manual import topic
from polling import until
from skips import OTHER_SERVER

LAKE, LANDING, DENIED = "sales-lake", "sales-landing", "AccessDenied"


def code(call, **arguments):
    """The error code of a call, or None."""
    try:
        call(**arguments)
    except ClientError as failed:
        return failed.response["Error"]["Code"]
    return None


def becomes(wanted, call, **arguments):
    until(lambda: code(call, **arguments) == wanted, f"{call.__name__} ends with {wanted}", 30)


class Reader:
    """Types the commands of the page. Each line of output that the page shows must appear."""

    def __init__(self, cluster):
        self.cluster = cluster
        # Real keys by the ids that the page shows.
        self.keys = {}
        self.environment = {
            "PATH": os.environ["PATH"], "HOME": str(cluster.folder), "PLINTH_PROFILE": cluster.profile,
            "AWS_DEFAULT_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true",
        }

    def follow(self, page):
        for name, document in re.findall(r"`(\w+\.json)`:\n\n```json\n(.*?)```", page, re.S):
            (self.cluster.folder / name).write_text(document)
        for step in "".join(re.findall(r"```console(\n.*?)\n```", page, re.S)).split("\n$ ")[1:]:
            line, *shown = step.splitlines()
            for example, key in self.keys.items():
                if example in line:
                    line = line.replace(example, key["access_key"]).replace("…", key["secret_key"])
            program, *words = shlex.split(line)
            if program == "export":
                self.environment.update(word.split("=", 1) for word in words)
            elif program == "unset":
                self.environment = {name: value for name, value in self.environment.items() if name not in words}
            else:
                self.run({"plinth": [self.cluster.plinth], "aws": [sys.executable, "-m", "awscli"]}[program] + words, shown)

    def run(self, words, shown):
        if "awscli" in words:
            catch_up(self.cluster)
        done = subprocess.run(words, env=self.environment, cwd=self.cluster.folder, capture_output=True, text=True, timeout=60)
        assert done.returncode == (8 if "DENIED" in "".join(shown) else 0), f"{words}: {done.stdout}{done.stderr}"
        for line in shown:
            if line.startswith("Access key"):
                self.keys[line.split()[-1]] = dict(zip(["access_key", "secret_key"], re.findall(r"key  (\S+)", done.stdout), strict=True))
            else:
                assert re.search("^" + re.escape(line).replace("…", ".*") + "$", done.stdout, re.M), f"{line}\n{done.stdout}"


def connect(cluster, key, service="s3"):
    return boto3.client(
        service, endpoint_url=cluster.endpoint, region_name="us-east-1", aws_access_key_id=key["access_key"],
        aws_secret_access_key=key["secret_key"], aws_session_token=key.get("token"), config=Config(retries={"mode": "standard"}),
    )


def catch_up(cluster):
    """Waits until the gateway knows all changes so far. It learns them in order, so a new key that works shows that."""
    becomes(None, connect(cluster, cluster.command("key", "create", "--account", "root")).list_buckets)


class TestAccounts:
    client = "accounts guide"

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def cluster_of_the_page(cls, request):
        if request.config.getoption("endpoint"):
            pytest.skip(OTHER_SERVER)
        cls.cluster = cluster = Cluster(request.getfixturevalue("plinth"), single=True)
        with Realms(cluster.folder) as cls.realms:
            page = topic("accounts.md").replace("id.example.com", cls.realms.url.removeprefix("https://") + "/staff")
            page = page.replace("issuer-ca.crt", str(cls.realms.certificate)).replace("http://127.0.0.1:9000", cluster.endpoint)
            with open(cluster.nodes[0].config, "a") as config:
                config.write(re.search(r"```toml(.*?)```", page, re.S)[1])
            (cluster.folder / "token.jwt").write_text(cls.realms.token("staff", sub="nightly-load"))
            (cluster.folder / "orders.csv").write_text("orders")
            with cluster:
                reader = Reader(cluster)
                reader.follow(page)
                cls.admin, cls.old_ann, cls.ann, cls.reports, cls.bob = (connect(cluster, key) for key in reader.keys.values())
                for key in ["teams/emea/a", "teams/emea2/a", "teams/apac/a", "published/a"]:
                    cls.admin.put_object(Bucket=LAKE, Key=key, Body=b"rows")
                yield

    def plinth(self, line, wanted=0):
        words = [self.cluster.folder / word if word.endswith(".json") else word for word in line.split()]
        return self.cluster.command(*words, wanted=wanted)

    def session(self, answer):
        key = answer["Credentials"]
        return connect(self.cluster, {"access_key": key["AccessKeyId"], "secret_key": key["SecretAccessKey"], "token": key["SessionToken"]})

    def test_a_team_has_its_prefix_and_no_other(self):
        for prefix, wanted in [("teams/emea/", None), ("teams/emea2/", DENIED), ("teams/apac/", DENIED), ("", DENIED)]:
            assert code(self.ann.list_objects_v2, Bucket=LAKE, Prefix=prefix) == wanted
            for call in [self.ann.put_object, self.ann.get_object, self.ann.delete_object]:
                assert code(call, Bucket=LAKE, Key=f"{prefix}new") == wanted
            assert code(self.ann.copy_object, Bucket=LAKE, Key="teams/emea/copy", CopySource=f"{LAKE}/{prefix}a") == wanted
        assert code(self.old_ann.get_object, Bucket=LAKE, Key="teams/emea/a") == "InvalidAccessKeyId"

    def test_a_service_account_has_what_both_policies_allow(self):
        assert code(self.reports.get_object, Bucket=LAKE, Key="teams/emea/a") is None
        assert code(self.reports.put_object, Bucket=LAKE, Key="teams/emea/a") == DENIED
        assert code(self.reports.get_object, Bucket=LAKE, Key="teams/apac/a") == DENIED

    def test_a_share_is_read_only(self):
        assert self.bob.get_object(Bucket=LAKE, Key="published/a")["Body"].read() == b"rows"
        assert self.bob.list_objects_v2(Bucket=LAKE, Prefix="published/")["KeyCount"] == 1
        assert code(self.bob.list_objects_v2, Bucket=LAKE) == code(self.bob.get_object, Bucket=LAKE, Key="teams/emea/a") == DENIED
        for call in [self.bob.put_object, self.bob.delete_object]:
            assert code(call, Bucket=LAKE, Key="published/a") == DENIED

    def test_nothing_in_the_landing_zone_is_replaced_or_deleted(self):
        s3, place = self.admin, {"Bucket": LANDING, "Key": "day-1"}

        def in_parts(**condition):
            upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
            parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"first")["ETag"]}]
            return code(s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": parts}, **condition)

        assert [in_parts(IfNoneMatch="*"), in_parts(IfNoneMatch="*"), in_parts()] == [None, "PreconditionFailed", DENIED]
        s3.put_object(Bucket=LANDING, Key="day-2", IfNoneMatch="*")
        assert code(s3.put_object, **place) == code(s3.copy_object, **place, CopySource=f"{LANDING}/day-2") == DENIED
        for value in ["*", '"other"', ""]:
            assert code(s3.put_object, **place, IfNoneMatch=value)
            assert code(s3.copy_object, **place, IfNoneMatch=value, CopySource=f"{LANDING}/day-2")
        for version in [{}, {"VersionId": "null"}]:
            assert code(s3.delete_object, **place, **version) == DENIED
            many = s3.delete_objects(Bucket=LANDING, Delete={"Objects": [{"Key": "day-1", **version}]})
            assert ([error["Code"] for error in many["Errors"]], many.get("Deleted")) == ([DENIED], None)
        assert s3.get_object(**place)["Body"].read() == b"first"

    def test_the_federated_role_serves_its_subject_until_it_is_revoked(self):
        orders = {"Bucket": LAKE, "Key": "teams/emea/orders.csv"}
        assume = connect(self.cluster, {"access_key": "-", "secret_key": "-"}, "sts").assume_role_with_web_identity
        role = {"RoleArn": self.plinth("role show loader --account sales")["arn"], "RoleSessionName": "test"}
        assert code(assume, **role, WebIdentityToken=self.realms.token("staff", sub="ann")) == DENIED
        s3 = self.session(assume(**role, WebIdentityToken=self.realms.token("staff", sub="nightly-load")))
        assert s3.get_object(**orders)["Body"].read() == b"orders"
        self.plinth("role revoke-sessions loader --account sales")
        becomes("InvalidToken", s3.get_object, **orders)

    def test_access_is_taken_away_and_given_back(self):
        self.plinth("account create short")
        self.plinth("user create eve --account short")
        self.plinth("policy attach AdministratorAccess --account short --user eve")
        key = self.plinth("key create --account short --user eve")
        s3 = connect(self.cluster, key)
        becomes(None, s3.create_bucket, Bucket="short")
        for command, away, back, state in [
            ("key {} " + key["access_key"], "disable", "enable", "INACTIVE"),
            ("user {} eve --account short", "disable", "enable", "DISABLED"),
            ("account {} short", "suspend", "resume", "SUSPENDED"),
        ]:
            assert self.plinth(command.format(away))["state"] == state
            becomes("InvalidAccessKeyId", s3.list_buckets)
            assert self.plinth(command.format(back))["state"] == "ACTIVE"
            becomes(None, s3.list_buckets)
        for command in ["user revoke-sessions eve --account short", "account revoke-sessions short"]:
            session = self.session(connect(self.cluster, key, "sts").get_session_token())
            session.list_buckets()
            self.plinth(command)
            becomes("InvalidToken", session.list_buckets)
        self.plinth("account delete short --confirm short", wanted=6)
        s3.delete_bucket(Bucket="short")
        self.plinth("account delete short --confirm other", wanted=2)
        deleted = self.plinth("account delete short --confirm short")
        assert (deleted["state"], deleted["users"], deleted["keys"]) == ("DELETED", 0, 0)
        becomes("InvalidAccessKeyId", s3.list_buckets)
        self.plinth("account create short", wanted=6)
        self.plinth("key create --account short", wanted=5)

    def test_a_rotation_keeps_two_keys(self):
        self.plinth("key create --account *any", wanted=2)
        self.plinth("key create --account rotating")
        self.plinth("user create max --account rotating")
        key = self.plinth("key create --account rotating --user max")
        for option, states in [("--grace 0s", ["ACTIVE", "EXPIRED"]), ("", ["ACTIVE", "ACTIVE"])]:
            key = self.plinth(f"key rotate {key['access_key']} {option}")
            listed = self.plinth("key list --account rotating")["items"]
            assert sorted(row["state"] for row in listed if row["holder"] == "user/max") == states
            assert key["secret_key"] not in json.dumps(listed)
        self.plinth(f"key rotate {key['access_key']}", wanted=6)

    def test_entities_are_changed_listed_and_deleted(self):
        self.plinth("policy create p --file landing.json", wanted=2)
        arn = self.plinth("policy create p --file teams.json --path /x/")["arn"]
        assert [self.plinth("policy update p --file read.json") for _ in range(5)][-1]["versions"] == [2, 3, 4, 5, 6]
        assert self.plinth("user create u --boundary p --tag a=1")["boundary"] == arn
        self.plinth("policy delete p", wanted=6)
        self.plinth("group create g")
        self.plinth("group add g --user u --user nobody", wanted=5)
        read = (self.cluster.folder / "read.json").read_text()
        root = {"access_key": self.cluster.access_key, "secret_key": self.cluster.secret_key}
        becomes(None, connect(self.cluster, root, "iam").put_user_policy, UserName="u", PolicyName="i", PolicyDocument=read)
        for line, wanted in [
            ("policy show p", {"versions": [2, 3, 4, 5, 6], "document": json.loads(read)}),
            ("user show u", {"groups": [], "inline_policies": {"i": json.loads(read)}}),
            ("policy detach i --user u --inline", {"inline_policies": {}}),
            ("user set u --no-boundary --untag a --tag b=2", {"boundary": None, "tags": {"b": "2"}}),
            ("group add g --user u", {"users": ["u"]}),
            ("group remove g --user u", {"users": []}),
            (f"policy attach {arn} --group g", {"policies": [arn]}),
            ("policy detach p --group g", {"policies": []}),
            ("role create r --trust trust.json", {"max_session_seconds": 3600}),
            ("role set r --trust trust.json --max-session 2h --boundary p", {"max_session_seconds": 7200, "boundary": arn}),
            ("service-account create s --user u", {"user": "u", "policy": None}),
            ("service-account set s --policy read.json", {"policy": json.loads(read)}),
            ("provider create https://id.test --audience a --audience b", {"name": "id.test"}),
            ("provider set id.test --audience b --audience c", {"audiences": ["b", "c"]}),
            ("account set sales --directory-mib 8", {"directory_bytes_max": 8 << 20, "key_lifetime_days": 30}),
        ]:
            found = self.plinth(line)
            assert {name: found[name] for name in wanted} == wanted, line
        for kind, name in {"service-account": "s", "user": "u", "group": "g", "role": "r", "provider": "id.test", "policy": "p"}.items():
            assert self.plinth(f"{kind} list")["items"][0]["name"] == name
            self.plinth(f"{kind} delete {name}")
            self.plinth(f"{kind} show {name}", wanted=5)
        assert {"audit", "root", "sales"} <= {row["name"] for row in self.plinth("account list")["items"]}
