"""Sessions, web identities and lockouts, with boto3 against three gateways."""

import contextlib
import datetime
import hmac
import http.client
import json
import logging
import os
import time
import urllib.parse
import uuid

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives import hashes, serialization

import loopback
from cluster import Cluster
from daemons import needs_address
from issuers import AUDIENCE, Key, Realms, certificate, encoded, log_in, real_issuer
from polling import until
from skips import OTHER_SERVER

CONFIG = Config(signature_version="v4", retries={"total_max_attempts": 1}, parameter_validation=False)
REVOKED_SECONDS_MAX = 5
# The issuer's libraries warn of each other.
pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


def allow(action, **more):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": action, **more}]})


def error(call, **arguments):
    """The code and message with which a call fails."""
    try:
        call(**arguments)
    except ClientError as failed:
        return failed.response["Error"]
    return {"Code": "none"}


def code(call, **arguments):
    return error(call, **arguments)["Code"]


def fetch(link, source=loopback.HOST):
    url = urllib.parse.urlsplit(link)
    with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=60, source_address=(source, 0))) as connection:
        connection.request("GET", f"{url.path}?{url.query}")
        return connection.getresponse().read().decode()


class TestSts:
    client = "boto3 STS"

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def cluster_and_issuers(cls, request):
        if request.config.getoption("endpoint"):
            pytest.skip(OTHER_SERVER)
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        cls.cluster = cluster = Cluster(request.getfixturevalue("plinth"), meta=1, gateway=3)
        with real_issuer() as real, Realms(cluster.folder) as cls.realms:
            cls.issuer = f"http://localhost:{real.server_port}"
            authorities = dict.fromkeys(["good", "other", "rotating", "claims", "huge", "renamed"], cls.realms.certificate)
            authorities["impostor"] = certificate(cluster.folder, "authority")[0]
            issuers = [f'url = "{cls.realms.url}/{realm}"\nca_certificate = "{file}"' for realm, file in authorities.items()]
            for node in cluster.of_role("gateway"):
                with open(node.config, "a") as config:
                    for issuer in [f'url = "{cls.issuer}"', *issuers]:
                        config.write(f'\n[[gateway.oidc_issuers]]\n{issuer}\nalgorithms = ["RS256"]\n')
            with cluster:
                cls.root = {"AccessKeyId": cluster.access_key, "SecretAccessKey": cluster.secret_key}
                cls.iam, s3 = cls.connect("iam", cls.root), cls.connect("s3", cls.root)
                cls.account = cls.connect("sts", cls.root).get_caller_identity()["Account"]
                s3.create_bucket(Bucket="lake")
                for key in ["ann", "bob"]:
                    s3.put_object(Bucket="lake", Key=key, Body=b"rows")
                yield

    @classmethod
    def connect(cls, service, key, gateway=0):
        return boto3.client(
            service, endpoint_url=cls.cluster.of_role("gateway")[gateway].endpoint, region_name="us-east-1",
            aws_access_key_id=key["AccessKeyId"], aws_secret_access_key=key["SecretAccessKey"],
            aws_session_token=key.get("SessionToken"),
            config=CONFIG.merge(Config(signature_version="s3v4")) if service == "s3" else CONFIG,
        )

    def user(self, action="sts:*", iam=None):
        iam, name = iam or self.iam, uuid.uuid4().hex
        iam.create_user(UserName=name)
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=allow(action, Resource="*"))
        return iam.create_access_key(UserName=name)["AccessKey"]

    def role(self, principal=None, action="sts:*", resource="*", name=None, **more):
        """The arguments with which a new role is assumed."""
        name, trust = name or uuid.uuid4().hex, allow(action, Principal=principal or {"AWS": self.account}, **more)
        arn = self.iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust, MaxSessionDuration=7200)["Role"]["Arn"]
        self.iam.put_role_policy(RoleName=name, PolicyName="own", PolicyDocument=allow(["s3:*", "sts:*"], Resource=resource))
        return {"RoleArn": arn, "RoleSessionName": "job"}

    def provider(self, url):
        created = self.iam.create_open_id_connect_provider(Url=url, ClientIDList=[AUDIENCE])
        return {"Federated": created["OpenIDConnectProviderArn"]}

    def link(self, key, gateway=0, name="ann"):
        return self.connect("s3", key, gateway).generate_presigned_url("get_object", {"Bucket": "lake", "Key": name})

    def readable(self, session):
        return [name for name in ["ann", "bob"] if fetch(self.link(session["Credentials"], name=name)) == "rows"]

    @contextlib.contextmanager
    def ends(self, key, refusal="InvalidToken"):
        """Credentials work at every gateway before the block, and at none soon after it."""
        links = [self.link(key, gateway) for gateway in range(3)]
        assert [fetch(link) for link in links] == ["rows"] * 3
        yield
        deadline = time.monotonic() + REVOKED_SECONDS_MAX

        def is_refused():
            is_late, answers = time.monotonic() > deadline, [fetch(link) for link in links]
            assert not (is_late and "rows" in answers)
            return all(refusal in answer for answer in answers)

        until(is_refused, refusal, 30)

    def test_a_new_key_and_a_new_session_work_at_once_at_other_gateways(self):
        role, user = self.role(), self.user()
        sts = self.connect("sts", user, 1)
        assert sts.get_caller_identity()["Arn"] == f"arn:aws:iam::{self.account}:user/{user['UserName']}"
        session = sts.assume_role(**role)
        assert abs(session["Credentials"]["Expiration"].timestamp() - time.time() - 3600) < 120
        self.connect("s3", session["Credentials"], 2).put_object(Bucket="lake", Key="new", Body=b"x")
        caller = self.connect("sts", session["Credentials"]).get_caller_identity()
        assert session["AssumedRoleUser"] == {"Arn": caller["Arn"], "AssumedRoleId": caller["UserId"]}
        assert caller["Arn"] == role["RoleArn"].replace(":iam:", ":sts:").replace(":role", ":assumed-role") + "/job"
        assert "InvalidAccessKeyId" in fetch(self.link({**session["Credentials"], "SessionToken": None}))
        assert "InvalidToken" in fetch(self.link({**session["Credentials"], **self.root}))
        last_use = self.iam.get_access_key_last_used
        until(lambda: last_use(AccessKeyId=user["AccessKeyId"])["AccessKeyLastUsed"]["ServiceName"] == "sts", "last use")

    def test_another_account_needs_trust_permission_and_the_external_id(self):
        self.cluster.command("account", "create", "partner")
        key = self.cluster.command("key", "create", "--account", "partner")
        iam = self.connect("iam", {"AccessKeyId": key["access_key"], "SecretAccessKey": key["secret_key"]})
        sts, unpermitted = (self.connect("sts", self.user(action, iam)) for action in ["sts:*", "s3:*"])
        role = self.role({"AWS": sts.get_caller_identity()["Account"]}, Condition={"StringEquals": {"sts:ExternalId": "deal"}})
        assert self.readable(sts.assume_role(**role, ExternalId="deal")) == ["ann", "bob"]
        assert code(unpermitted.assume_role, **role, ExternalId="deal") == "AccessDenied"
        absent = [{**role, "RoleArn": f"arn:aws:iam::{account}:role/absent"} for account in [self.account, "0" * 12]]
        refusals = {
            str(error(sts.assume_role, **asked, DurationSeconds=43200)).replace(asked["RoleArn"], "")
            for asked in [role, {**role, "ExternalId": "guess"}, self.role(), *absent]
        }
        assert len(refusals) == 1
        assert "AccessDenied" in refusals.pop()

    def test_session_policies_narrow_and_never_widen(self):
        sts, only_ann = self.connect("sts", self.user()), allow("s3:*", Resource="arn:aws:s3:::lake/ann")
        managed = [{"arn": self.iam.create_policy(PolicyName="ann", PolicyDocument=only_ann)["Policy"]["Arn"]}]
        for policy in [{"Policy": only_ann}, {"PolicyArns": managed}]:
            assert self.readable(sts.assume_role(**self.role(), **policy)) == ["ann"]
            assert self.readable(sts.assume_role(**self.role(resource="arn:aws:s3:::lake/bob"), **policy)) == []

    def test_wrong_parameters_are_refused(self):
        sts, role = self.connect("sts", self.user()), self.role()
        for wrong, wanted in [
            ({"DurationSeconds": 899}, "ValidationError"),
            ({"DurationSeconds": 7201}, "ValidationError"),
            ({"RoleSessionName": "a/b"}, "ValidationError"),
            ({"SerialNumber": "123456789", "TokenCode": "123456"}, "ValidationError"),
            ({"TransitiveTagKeys": ["absent"]}, "InvalidParameterValue"),
            ({"Policy": "{}"}, "MalformedPolicyDocument"),
            ({"PolicyArns": [{"arn": f"arn:aws:iam::{self.account}:policy/absent"}]}, "MalformedPolicyDocument"),
            ({"Tags": [{"Key": str(number), "Value": "v" * 256} for number in range(20)]}, "PackedPolicyTooLarge"),
        ]:
            assert code(sts.assume_role, **role | wrong) == wanted, wrong
        longest = allow("s3:*", Resource=[f"arn:aws:s3:::lake/{number:03}" for number in range(78)]).ljust(2048)
        assert sts.assume_role(**role, Policy=longest)["PackedPolicySize"] <= 100

    def test_a_chain_keeps_transitive_tags_and_source_identity_for_an_hour(self):
        sts, first = self.connect("sts", self.user()), self.role()
        second = self.role(resource="arn:aws:s3:::lake/${aws:PrincipalTag/team}")
        tags, source = {"Tags": [{"Key": "team", "Value": "bob"}]}, {"SourceIdentity": "mai"}
        for extra in [tags, source]:
            assert code(sts.assume_role, **self.role(action="sts:AssumeRole"), **extra) == "AccessDenied"
        plain = self.connect("sts", sts.assume_role(**first, **tags)["Credentials"])
        assert self.readable(plain.assume_role(**second)) == []
        chain = self.connect("sts", sts.assume_role(**first, **tags, **source, TransitiveTagKeys=["Team"])["Credentials"])
        session = chain.assume_role(**second)
        assert (self.readable(session), session["SourceIdentity"]) == (["bob"], "mai")
        assert code(chain.assume_role, **second, DurationSeconds=3601) == "ValidationError"
        assert code(chain.assume_role, **second, SourceIdentity="other") == "ValidationError"
        assert code(chain.assume_role, **second, Tags=[{"Key": "TEAM", "Value": "ann"}]) == "InvalidParameterValue"

    @pytest.mark.alone
    def test_a_session_of_a_user_ends_with_its_key_and_cannot_make_another(self):
        user = self.user("*")
        session = self.connect("sts", user).get_session_token()["Credentials"]
        assert code(self.connect("sts", session).get_session_token) == "AccessDenied"
        assert code(self.connect("iam", session).create_access_key, UserName=user["UserName"]) == "AccessDenied"
        with self.ends(user, "InvalidAccessKeyId"), self.ends(session):
            self.iam.update_access_key(UserName=user["UserName"], AccessKeyId=user["AccessKeyId"], Status="Inactive")

    def test_a_deactivated_key_changes_nothing_at_a_gateway_that_has_not_heard_of_it(self):
        user, role = self.user("*"), self.role()
        key = {"UserName": user["UserName"], "AccessKeyId": user["AccessKeyId"]}
        iam, sts, s3 = (self.connect(service, user, 1) for service in ["iam", "sts", "s3"])
        for call, arguments, refusal in [
            (iam.update_access_key, {**key, "Status": "Active"}, "InvalidClientTokenId"),
            (sts.assume_role, role, "InvalidClientTokenId"),
            (s3.delete_public_access_block, {"Bucket": "lake"}, "InvalidAccessKeyId"),
        ] * 3:
            self.iam.update_access_key(**key, Status="Active")
            sts.get_caller_identity()
            self.iam.update_access_key(**key, Status="Inactive")
            assert code(call, **arguments) == refusal

    @pytest.mark.alone
    def test_revocations_reach_every_gateway_within_five_seconds(self):
        sts, role = self.connect("sts", self.user()), self.role(name="loader")
        with self.ends(sts.assume_role(**role)["Credentials"]):
            self.cluster.command("role", "revoke-sessions", "loader")
        with self.ends(sts.assume_role(**role)["Credentials"]):
            self.iam.delete_role_policy(RoleName="loader", PolicyName="own")
            self.iam.delete_role(RoleName="loader")
            self.role(name="loader")
        before = sts.assume_role(**role)
        [old] = self.cluster.command("session-key", "list")["items"]
        self.cluster.command("session-key", "rotate")
        after = sts.assume_role(**role)
        with self.ends(before["Credentials"]):
            self.cluster.command("session-key", "revoke", old["id"])
        assert self.readable(after) == ["ann", "bob"]

    def test_six_failures_over_three_gateways_lock_one_source(self):
        user, source = self.user("s3:*"), loopback.other(2)
        needs_address(source, "the wrong signatures come from it")
        right, wrong = ([self.link(key, at) for at in range(3)] for key in [user, {**user, "SecretAccessKey": "guess"}])
        assert "SignatureDoesNotMatch" in [fetch(link, source) for link in wrong * 2][4]
        until(lambda: self.cluster.command("lockout", "list")["items"], "a lock")
        [lock] = self.cluster.command("lockout", "list")["items"]
        assert (lock["access_key"], lock["source"]) == (user["AccessKeyId"], source.replace("::1", "::")), "IPv6 is locked by its /64"
        for gateway in range(3):
            # A key that a gateway does not know makes it fetch the newest directory.
            fetch(self.link({**user, "AccessKeyId": "UNKNOWN"}, gateway))
        [answer] = {fetch(link, source).split("<RequestId>")[0] for link in right + wrong}
        assert "locked" in answer
        assert [fetch(link) for link in right] == ["rows"] * 3
        assert all("SignatureDoesNotMatch" in fetch(link) for link in wrong * 6), "a known source may fail more often"
        self.cluster.command("lockout", "clear", user["AccessKeyId"])
        until(lambda: [fetch(link, source) for link in right] == ["rows"] * 3, "the end of the lock", 30)

    def test_a_real_issuer_gives_a_session_that_is_used_and_refreshed(self, monkeypatch, tmp_path):
        subject = self.issuer.removeprefix("http://") + ":sub"
        role = self.role(self.provider(self.issuer), resource=f"arn:aws:s3:::lake/${{{subject}}}")
        file = tmp_path / "token"
        file.write_text(log_in(self.issuer, "ann"))
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("AWS_ENDPOINT_URL", self.cluster.endpoint)
        monkeypatch.setenv("AWS_ROLE_ARN", role["RoleArn"])
        monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(file))
        session = boto3.Session(region_name="us-east-1")
        s3 = session.client("s3")
        assert [code(s3.head_object, Bucket="lake", Key=key) for key in ["ann", "bob"]] == ["none", "403"]
        file.write_text(log_in(self.issuer, "bob"))
        # boto3 believes that the session ends in a minute.
        credentials = session.get_credentials()
        late = credentials._expiry_time - datetime.timedelta(minutes=1)
        monkeypatch.setattr(credentials, "_time_fetcher", lambda: late)
        monkeypatch.setattr("botocore.credentials._local_now", lambda: late)
        assert [code(s3.head_object, Bucket="lake", Key=key) for key in ["ann", "bob"]] == ["403", "none"]

    def test_forged_web_tokens_are_refused(self):
        realms, assume = self.realms, self.connect("sts", self.root).assume_role_with_web_identity
        token, own, thief, now = realms.token, realms.keys[0], Key("first"), int(time.time())
        subject = realms.url.removeprefix("https://") + "/good:sub"
        role = self.role(self.provider(f"{realms.url}/good"), Condition={"StringEquals": {subject: "ann"}})
        for realm in ["other", "unpinned"]:
            self.provider(f"{realms.url}/{realm}")
        session = assume(**role, WebIdentityToken=token("good"))
        assert (session["SubjectFromWebIdentityToken"], session["Audience"]) == ("ann", AUDIENCE)
        public = own.private.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
        corpus = {
            "InvalidIdentityToken": [
                token("good", {"alg": "none"}, lambda _: b""),
                token("good", sign=lambda _: b""),
                token("good", {"alg": "HS256"}, lambda message: hmac.digest(public, message, "sha256")),
                token("good", {"alg": "RS512"}, lambda message: own.sign(message, hashes.SHA512)),
                token("good", {"jwk": thief.jwk, "jku": f"{realms.url}/unpinned/keys"}, thief.sign),
                token("good", {"kid": "unknown"}),
                token("good", {"crit": ["b64"]}),
                token("good").rsplit(".", 1)[0] + "." + token("good", sub="bob").rsplit(".", 1)[1],
                token("good", aud="other"),
                token("good", azp="other", aud=[AUDIENCE, "other"]),
                token("good", nbf=now + 1800),
                token("good", iat=now + 1800),
                *(token("good", **{claim: None}) for claim in ["iss", "sub", "aud", "exp"]),
                token("unpinned"),
                session["Credentials"]["SessionToken"],
                f"{encoded({'alg': 'RS256'})}.{encoded(b'[' * 10_000)}.",
            ],
            "ExpiredTokenException": [token("good", exp=now - 1)],
            "AccessDenied": [token("other"), token("good", sub="bob"), token("good", sub="bob", SUB="ann", **{subject: "ann"})],
            "IDPCommunicationError": [token("impostor"), token("huge"), token("renamed")],
        }
        for wanted, tokens in corpus.items():
            assert [code(assume, **role, WebIdentityToken=forged) for forged in tokens] == [wanted] * len(tokens)
        assert not [path for path in realms.fetched if "unpinned" in path]

    @pytest.mark.alone
    def test_claims_are_conditions_and_tags(self):
        url, assume = f"{self.realms.url}/claims", self.connect("sts", self.root).assume_role_with_web_identity
        provider, member = self.provider(url), {"ForAnyValue:StringEquals": {url.removeprefix("https://") + ":groups": "etl"}}
        role = self.role(provider, resource="arn:aws:s3:::lake/${aws:PrincipalTag/team}", Condition=member)
        tags = {"https://aws.amazon.com/tags": {"principal_tags": {"team": ["bob"]}}}
        token = self.realms.token("claims", groups=["staff", "etl"], **tags)
        assert self.readable(assume(**role, WebIdentityToken=token)) == ["bob"]
        assert code(assume, **role, WebIdentityToken=self.realms.token("claims", groups=["staff"])) == "AccessDenied"
        assert code(assume, **self.role(provider, "sts:AssumeRoleWithWebIdentity"), WebIdentityToken=token) == "AccessDenied"
        with self.ends(assume(**self.role(provider), WebIdentityToken=token)["Credentials"]):
            self.iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=provider["Federated"])

    def test_a_new_key_of_an_issuer_is_fetched_but_not_for_every_request(self):
        realms, assume = self.realms, self.connect("sts", self.root).assume_role_with_web_identity
        role, new, began = self.role(self.provider(f"{realms.url}/rotating")), Key("second"), time.monotonic()
        token = realms.token("rotating", {"kid": "second"}, new.sign)
        assert code(assume, **role, WebIdentityToken=token) == "InvalidIdentityToken"
        realms.keys.append(new)
        until(lambda: code(assume, **role, WebIdentityToken=token) == "none", "the new key")
        assert realms.fetched.count("/rotating/keys") <= 1 + (time.monotonic() - began) / 5
