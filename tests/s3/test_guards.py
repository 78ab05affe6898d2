"""Extensions obey the denials of their S3 counterparts; text can't forge output; keys that end, and accounts that begin, say so."""

import base64
import contextlib
import datetime
import hashlib
import json
import os
import pty
import subprocess
import time

import boto3
import pytest

import wire
from cluster import Cluster, level_of
from polling import until

ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"
LATER = "2099-01-01T00:00:00Z"
COMMIT = {"x-plinth-commit-version": "1"}


def send(s3, method, target, body="", headers=None):
    """Returns the status, the headers and the body of one attempt. `target` is encoded, with its parameters in order."""
    path, _, query = target.partition("?")
    query = "&".join(pair if "=" in pair else pair + "=" for pair in query.split("&") if pair)
    headers = dict(headers or {})
    if body:
        headers["content-md5"] = base64.b64encode(hashlib.md5(body.encode()).digest()).decode()
    if "plinth-commit" in query:
        headers |= COMMIT | {"x-amz-client-token": os.urandom(8).hex()}
    return s3.once(method, path, query, body.encode(), headers)


def is_denied(answer):
    """DeleteObjects denies key by key."""
    status, _, body = answer
    return status == 403 or b"<DeleteResult" in body and b"<Code>AccessDenied<" in body and b"<Deleted>" not in body


def tagging(value):
    return f"<Tagging><TagSet><Tag><Key>class</Key><Value>{value}</Value></Tag></TagSet></Tagging>"


def acl(*grants):
    def grant(who, permission):
        grantee = f"<URI>{who}</URI>" if "/" in who else f"<ID>{who}</ID>"
        return f"<Grant><Grantee>{grantee}</Grantee><Permission>{permission}</Permission></Grant>"

    listed = "".join(grant(*one) for one in [("root", "FULL_CONTROL"), *grants])
    return f"<AccessControlPolicy><Owner><ID>root</ID></Owner><AccessControlList>{listed}</AccessControlList></AccessControlPolicy>"


def replica(version, *changed, at=None):
    """The header of a replica whose `tags`, `retention` or `hold` have changed just now."""
    now = int(time.time() * 1000 + 1000) << 16
    times = ",".join(str(now) if name in changed else "" for name in ("tags", "retention", "hold"))
    return {"x-plinth-replica": f"1,{version},{at or now},north,0,{times}"}


def replication(bucket, selection=""):
    rule = (
        f"<Rule><Status>Enabled</Status><Priority>1</Priority><Filter>{selection}</Filter>"
        "<DeleteMarkerReplication><Status>Disabled</Status></DeleteMarkerReplication>"
        "<Destination><Bucket>arn:aws:s3:::copy</Bucket></Destination></Rule>"
    )
    role = "<Role>arn:aws:iam::000000000000:role/south</Role>"
    return "PUT", f"/{bucket}?replication", f"<ReplicationConfiguration>{role}{rule}</ReplicationConfiguration>"


def inventory(bucket, versions):
    return "PUT", f"/{bucket}?id=a&inventory", (
        "<InventoryConfiguration><Id>a</Id><IsEnabled>false</IsEnabled><Destination><S3BucketDestination><Format>CSV</Format>"
        f"<Bucket>arn:aws:s3:::{bucket}</Bucket></S3BucketDestination></Destination><Schedule><Frequency>Daily</Frequency></Schedule>"
        f"<IncludedObjectVersions>{versions}</IncludedObjectVersions></InventoryConfiguration>"
    )


def denials_in_versions(version):
    """Actions, a condition, and requests: first the S3 operation that the denial is written for, then its equivalents."""

    def changes(what, **headers):
        headers = replica(version, what) | {f"x-amz-{name.replace('_', '-')}": value for name, value in headers.items()}
        return [("PUT", "/held/k?plinth-replica", "", headers), ("PUT", "/held/k", "v", headers)]

    retag = [("PUT", f"/held/k?tagging&versionId={version}", tagging("open")), *changes("tags", tagging="class=open")]
    retention = f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{LATER}</RetainUntilDate></Retention>"
    retain = [
        ("PUT", f"/held/k?retention&versionId={version}", retention),
        *changes("retention", object_lock_mode="GOVERNANCE", object_lock_retain_until_date=LATER),
    ]
    release = [
        ("PUT", f"/held/k?retention&versionId={version}", "<Retention/>"),
        *changes("retention"),
        *changes("retention", object_lock_mode="GOVERNANCE", object_lock_retain_until_date="2001-01-01T00:00:00Z"),
    ]
    lift = [
        ("PUT", f"/held/k?legal-hold&versionId={version}", "<LegalHold><Status>OFF</Status></LegalHold>"),
        *changes("hold"), *changes("hold", object_lock_legal_hold="OFF"),
    ]
    read = [("GET", f"/held/k?versionId={version}"), replication("held")]
    of_version = [{"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}, {"StringEquals": {"s3:VersionId": version}}]
    by_action = [
        ("PutObjectTagging", retag), ("PutObjectVersionTagging", retag), ("PutObjectRetention", retain), ("PutObjectLegalHold", lift),
        ("GetObject", read), ("GetObjectVersion", read),
    ]
    return [(action, condition, requests) for action, requests in by_action for condition in of_version] + [
        ("PutObjectVersionTagging", {"StringEquals": {"s3:RequestObjectTag/class": "open"}}, retag),
        ("PutObjectVersionTagging", {"ForAnyValue:StringEquals": {"s3:RequestObjectTagKeys": "class"}}, retag),
        ("PutObjectLegalHold", {"StringEquals": {"s3:object-lock-legal-hold": "OFF"}}, lift),
        ("PutObjectRetention", {"StringEquals": {"s3:object-lock-mode": "GOVERNANCE"}}, retain),
        ("PutObjectRetention", {"DateGreaterThan": {"s3:object-lock-retain-until-date": "2090-01-01T00:00:00Z"}}, retain),
        ("PutObjectRetention", {"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": "30"}}, retain),
        ("PutObjectRetention", {"Null": {"s3:object-lock-mode": "true"}}, release),
        ("DeleteObject", {"Null": {"s3:if-match": "true"}}, [("DELETE", "/held/x"), ("DELETE", "/held/x", "", replica("cd" * 16))]),
        ("ListBucket", {"StringNotLike": {"s3:prefix": "own/*"}}, [("GET", "/held?list-type=2"), inventory("held", "Current")]),
        ("ListBucketVersions", {"StringNotLike": {"s3:prefix": "own/*"}}, [("GET", "/held?versions"), inventory("held", "All")]),
    ]


def denials_of_acls():
    cases = [
        ("x-amz-acl", "public-read", [(ALL_USERS, "READ")]),
        ("x-amz-acl", "public-read", [(ALL_USERS, "FULL_CONTROL"), ("guest", "READ")]),
        ("x-amz-acl", "public-read-write", [(ALL_USERS, "READ"), (ALL_USERS, "WRITE")]),
        ("x-amz-acl", "authenticated-read", [(ALL_USERS.replace("All", "Authenticated"), "READ")]),
        ("x-amz-acl", "private", []),
        *((f"x-amz-grant-{name.lower().replace('_', '-')}", "id=guest", [("guest", name)])
          for name in ("READ", "WRITE", "READ_ACP", "WRITE_ACP", "FULL_CONTROL")),
    ]
    return [
        (action, {"StringEquals": {f"s3:{header}": value}}, [("PUT", target, "", {header: value}), ("PUT", target, acl(*grants))])
        for header, value, grants in cases
        for action, target in [("PutObjectAcl", "/shared/k?acl"), ("PutBucketAcl", "/shared?acl")]
    ]


def denials_of_writes():
    def commit(kind, more=""):
        source = "" if kind == "Delete" else "<Source>k</Source>"
        return "POST", "/atomic?plinth-commit", f"<Commit><{kind}><Key>new</Key>{source}{more}</{kind}></Commit>"

    def writes(headers):
        return [
            ("PUT", "/atomic/new", "v", headers), ("PUT", "/atomic/new", "v", headers | {"x-amz-write-offset-bytes": "0"}),
            ("PUT", "/held/new", "v", headers | replica("ef" * 16)), ("POST", "/held/new?uploads", "", headers | replica("12" * 16)),
        ]

    takes = [
        ("PUT", "/atomic/new", "", {"x-amz-copy-source": "/atomic/k"}),
        ("PUT", "/atomic/new?renameObject", "", {"x-amz-rename-source": "k"}),
        commit("Copy"), commit("Rename"),
    ]
    deletes = [("DELETE", "/atomic/new"), ("POST", "/atomic?delete", "<Delete><Object><Key>new</Key></Object></Delete>"), commit("Delete")]
    headers = {
        "x-amz-acl": "private", "x-amz-storage-class": "STANDARD", "x-amz-website-redirect-location": "/a",
        "x-amz-server-side-encryption": "AES256",
    }
    demanded = [
        "if-match", "if-none-match", "x-amz-acl", "x-amz-grant-full-control", "x-amz-storage-class", "x-amz-metadata-directive",
        "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id", "object-lock-mode", "object-lock-legal-hold",
        "x-amz-server-side-encryption-customer-algorithm", "RequestObjectTag/owner",
    ]
    return [
        *(("PutObject", {"StringEquals": {f"s3:{name}": value}}, writes({name: value})) for name, value in headers.items()),
        *(("PutObject", {"Null": {f"s3:{name}": "true"}}, writes({}) + takes) for name in demanded),
        ("PutObject", {"Bool": {"s3:ObjectCreationOperation": "true"}}, writes({})[:3] + takes),
        ("PutObject", {"StringEquals": {"s3:RequestObjectTag/class": "secret"}}, writes({"x-amz-tagging": "class=secret"}) + takes),
        ("PutObject", {"ForAnyValue:StringEquals": {"s3:RequestObjectTagKeys": "class"}}, writes({"x-amz-tagging": "class=a"}) + takes),
        ("PutObject", {"StringEquals": {"s3:x-amz-copy-source": "atomic/k"}}, takes),
        ("GetObject", {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}},
         [*takes, ("PUT", "/atomic/k", "v", {"x-amz-write-offset-bytes": "1"})]),
        ("DeleteObject", {"Null": {"s3:if-match": "true"}}, [*deletes, takes[1], takes[3]]),
    ]


def add_target(cluster):
    """Names a target of replication at a port of the cluster's own range, where nothing listens."""
    node = cluster.nodes[0]
    (node.folder / "south.secret").touch(mode=0o600)
    (node.folder / "south.secret").write_text("unused")
    with open(node.config, "a") as config:
        config.write(f"""
            [location]
            name = "here"
            [[gateway.replication_targets]]
            name = "south"
            url = "http://{cluster.free_address()}"
            access_key = "PLUNUSED"
            secret_file = "south.secret"
            buckets = {{ root = ["copy"] }}
        """)
    return cluster


class TestGuards:
    client = "Guards"

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def shared_cluster(cls, plinth):
        with add_target(Cluster(plinth, single=True)) as cls.cluster:
            cls.root = wire.S3(cls.cluster.endpoint, cls.cluster.access_key, cls.cluster.secret_key)
            cls.iam = boto3.client(
                "iam", endpoint_url=cls.cluster.endpoint, region_name="us-east-1",
                aws_access_key_id=cls.cluster.access_key, aws_secret_access_key=cls.cluster.secret_key,
            )
            cls.arn = cls.iam.create_user(UserName="north")["User"]["Arn"]
            key = cls.iam.create_access_key(UserName="north")["AccessKey"]
            cls.user = wire.S3(cls.cluster.endpoint, key["AccessKeyId"], key["SecretAccessKey"])
            cls.cluster.command("account", "create", "guest")
            for bucket, header, value in [
                ("held", "x-amz-bucket-object-lock-enabled", "true"), ("shared", "x-amz-object-ownership", "ObjectWriter"),
                ("atomic", "x-plinth-bucket-scope", "atomic"),
            ]:
                cls.root.request("PUT", f"/{bucket}", headers={header: value})
            cls.root.request("DELETE", "/shared", {"publicAccessBlock": ""})
            if level_of(plinth) >= 11:
                cls.cluster.command("replication", "accept", "held", "--from", cls.arn)
            yield
            cls.root.close()
            cls.user.close()

    def allow_all_but(self, *denials):
        statements = [{"Effect": "Allow", "Action": "*", "Resource": "*"}]
        statements += [{"Effect": "Deny", "Resource": "*"} | denial for denial in denials]
        document = json.dumps({"Version": "2012-10-17", "Statement": statements})
        self.iam.put_user_policy(UserName="north", PolicyName="only", PolicyDocument=document)

    def put_secret(self, bucket):
        status, headers, _ = send(self.root, "PUT", f"/{bucket}/k", "v", {"x-amz-tagging": "class=secret"})
        assert status == 200
        return headers["x-amz-version-id"]

    def text(self, *words, **options):
        line = [self.cluster.plinth, "--profile", self.cluster.profile, *words]
        return subprocess.run(line, text=True, timeout=60, **options or {"capture_output": True})

    def test_no_extension_passes_a_denial_that_its_counterpart_obeys(self):
        version = self.put_secret("held")
        # The denials must meet the version that is named, not the current one.
        self.root.put("held", "k", b"newer")
        self.put_secret("shared")
        self.put_secret("atomic")
        cases, passed = denials_in_versions(version) + denials_of_acls() + denials_of_writes(), []
        for action, condition, requests in cases:
            self.allow_all_but({"Action": f"s3:{action}", "Condition": condition})
            passed += [(action, condition, *request) for request in requests if not is_denied(send(self.user, *request))]
            send(self.root, "PUT", f"/held/k?tagging&versionId={version}", tagging("secret"))
        assert not passed, "\n".join(map(str, passed))
        # Each was refused for the denial and nothing else.
        self.allow_all_but()
        for request in {json.dumps(request): request for _, _, requests in cases for request in requests}.values():
            if "/atomic" in request[1]:
                self.put_secret("atomic")
                self.root.delete("atomic", "new")
            status, _, body = send(self.user, *request)
            assert status < 300 or b"protected by object lock" in body, (request, body)

    def test_a_rule_of_replication_needs_to_read_what_it_selects_and_no_more(self):
        secrets = {"Action": "s3:GetObject", "Resource": "arn:aws:s3:::held/a/secret/*"}
        tagged = {"Action": "s3:GetObject", "Condition": {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}}
        for denial, selection, status in [
            (secrets, "", 403), (secrets, "<Prefix>a/</Prefix>", 403), (secrets, "<Prefix>a/secret/x</Prefix>", 403),
            (secrets, "<Prefix>a/open/</Prefix>", 200), (secrets, "<Not><Prefix>a/secret/</Prefix></Not>", 200),
            (secrets | {"Resource": "arn:aws:s3:::h*/*.key"}, "<Prefix>a/open/</Prefix>", 403),
            (secrets | {"Resource": "arn:aws:s3:::other/*"}, "", 200),
            (tagged, "<Prefix>a/</Prefix>", 403), (tagged, "<Tag><Key>class</Key><Value>open</Value></Tag>", 200),
        ]:
            self.allow_all_but(denial)
            assert send(self.user, *replication("held", selection))[0] == status, (denial, selection)
        reads = {"Effect": "Allow", "Action": "s3:GetObject*", "Resource": "arn:aws:s3:::held/a/*"}
        policy = {"Statement": [{"Effect": "Allow", "NotAction": "s3:GetObject*", "Resource": "*"}, reads]}
        self.iam.put_user_policy(UserName="north", PolicyName="only", PolicyDocument=json.dumps(policy))
        statuses = [send(self.user, *replication("held", f"<Prefix>{prefix}</Prefix>"))[0] for prefix in ("a", "a/", "a/b")]
        assert statuses == [403, 200, 200]
        self.root.request("DELETE", "/held", {"replication": ""})

    def test_only_a_sender_that_an_operator_has_named_can_backdate_a_version(self):
        self.allow_all_but()
        self.root.request("PUT", "/receiving", headers={"x-amz-bucket-object-lock-enabled": "true"})
        headers = replica("ab" * 16, at=int(datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC).timestamp() * 1000) << 16)

        def statuses(s3):
            asked = [("PUT", "/receiving/k", "v"), ("PUT", "/receiving/k?plinth-replica", ""), ("DELETE", "/receiving/gone", "")]
            return {send(s3, *request, headers)[0] for request in [*asked, ("POST", "/receiving/parts?uploads", "")]}

        assert statuses(self.user) == statuses(self.root) == {409}
        self.cluster.command("replication", "accept", "receiving", "--from", self.arn + "x", wanted=5)
        self.cluster.command("replication", "accept", "receiving", "--from", self.arn)
        assert (statuses(self.user), statuses(self.root)) == ({200, 204}, {409})
        part = "PUT", f"/receiving/parts?partNumber=1&uploadId={'ab' * 16}", "v"
        assert (send(self.user, *part)[0], send(self.root, *part)[0]) == (200, 409)
        assert self.cluster.command("replication", "show", "receiving")["senders"] == [self.arn]
        self.cluster.command("replication", "accept", "receiving", "--nobody")
        until(lambda: send(self.user, "PUT", "/receiving/k", "v", headers)[0] == 409, "the sender is refused again")
        assert self.findings(self.cluster) == []

    @staticmethod
    def findings(cluster):
        _, report = cluster.offline("--profile", cluster.profile, "doctor")
        return [item["text"] for item in report["items"] if item["check"] == "buckets" and item["severity"] != "ok"]

    @pytest.mark.skipif(not os.environ.get("PLINTH_OLD"), reason="needs an earlier version: make clients PLINTH_OLD=PROGRAM")
    def test_an_upgraded_cluster_keeps_taking_replicas_and_doctor_says_so(self, plinth):
        if not 8 <= level_of(os.environ["PLINTH_OLD"]) <= 10:
            pytest.skip("needs an earlier version of the feature levels 8 to 10")
        with add_target(Cluster(os.environ["PLINTH_OLD"], single=True)) as old:
            s3 = wire.S3(old.endpoint, old.access_key, old.secret_key)
            s3.request("PUT", "/old", headers={"x-amz-bucket-object-lock-enabled": "true"})
            configurations = [replication("old", "<Prefix>none</Prefix>"), inventory("old", "All")]
            assert all(send(s3, *request)[0] < 300 for request in configurations)
            s3.close()
            old.stop_all()
            old.plinth = old.nodes[0].plinth = plinth
            old.start(old.nodes)
            old.command("upgrade", "finalize", "--confirm", old.command("status")["cluster"])
            s3.put("old", "k", b"v", replica("ab" * 16))
            assert len(self.findings(old)) == 3
            old.command("replication", "accept", "old", "--from", "root")
            until(lambda: all(send(s3, *request)[0] < 300 for request in configurations) and not self.findings(old), "all is checked")

    def test_no_answer_repeats_more_than_a_kibibyte_of_a_text(self):
        long = '"' * 500_000
        for request, code in [
            (("POST", "/shared?delete", f"<Delete><Object><Key>{long}</Key></Object></Delete>"), "KeyTooLongError"),
            (("POST", "/shared?delete", f"<Delete><Object><Key>k</Key><VersionId>{long}</VersionId></Object></Delete>"), "NoSuchVersion"),
            (("PUT", "/shared?tagging", tagging(long)), "InvalidTag"),
            (("PUT", "/shared?tagging", f"<Tagging><{'a' * 500_000}/></Tagging>"), None),
        ]:
            body = send(self.root, *request)[2]
            assert len(body) < 8 << 10 and wire.code_of(body) and code in (None, wire.code_of(body)), (code, len(body))

    def test_a_new_bucket_is_found_at_once_after_it_was_absent(self):
        assert [send(self.root, "GET", "/late/k")[0] for _ in range(20)] == [404] * 20
        self.root.make_bucket("late")
        assert send(self.root, "PUT", "/late/k", "v")[0] == 200

    def test_text_can_neither_add_lines_nor_turn_around(self):
        refused = self.text("node", "cordon", "n1", "--reason", "x\n  CRITICAL D202  forged")
        assert refused.returncode == 2 and "U+000A" in refused.stderr
        self.cluster.command("account", "set", "guest", "--description", "a\u202eb\u009bc")
        for output in "table", "wide", "json", "jsonl", "yaml":
            shown = self.text("account", "list", "--output", output).stdout
            assert "guest" in shown and not {"\u202e", "\u009b"} & set(shown), output
        assert self.cluster.command("account", "show", "guest")["description"] == "a\u202eb\u009bc"
        assert send(self.root, "GET", "/a%E2%80%AEb%C2%9B/k")[0] == 400
        assert not {"\u202e", "\u009b"} & set(self.cluster.nodes[0].log.read_text())

    def test_a_key_that_ends_soon_is_a_warning_until_it_has_a_successor(self):
        def warnings():
            return [reason for reason in self.cluster.command("status")["reasons"] if reason["code"] == "A901"]

        self.cluster.command("user", "create", "brief", "--account", "guest")
        assert warnings() == []
        key = self.cluster.command("key", "create", "--account", "guest", "--user", "brief", "--expires-in", "1h")
        until(warnings, "status warns", 20)
        node, (warning,) = self.cluster.nodes[0], warnings()
        assert node.metric("plinth_access_keys_ending") == node.metric("plinth_health_check", code="A901") == [1]
        self.cluster.command(*warning["next"].split()[1:])
        until(lambda: not warnings(), "the warning ends", 20)
        assert key["access_key"] in warning["text"] and node.metric("plinth_access_keys_ending") == [0]

    def test_only_the_holder_of_a_key_learns_that_it_has_expired(self):
        def refusal(access_key, secret_key):
            with contextlib.closing(wire.S3(self.cluster.endpoint, access_key, secret_key)) as s3:
                body = send(s3, "GET", "/")[2]
            return wire.code_of(body), wire.find(body, "Message")

        self.cluster.command("user", "create", "late", "--account", "guest")
        key = self.cluster.command("key", "create", "--account", "guest", "--user", "late")
        self.cluster.command("key", "rotate", key["access_key"], "--grace", "0s")
        until(lambda: refusal(key["access_key"], key["secret_key"])[0] == "InvalidAccessKeyId", "the key is refused", 20)
        assert "expired at" in refusal(key["access_key"], key["secret_key"])[1]
        assert refusal(key["access_key"], "guessed") == refusal("PLKNOBODY23456723456", "guessed")

    def test_key_create_says_that_it_has_made_an_account_and_asks_first_on_a_terminal(self):
        assert "Created the account scripted" in self.text("key", "create", "--account", "scripted").stdout
        assert not self.cluster.command("key", "create", "--account", "scripted")["account_created"]
        for name, typed, options, wanted in [("slaes", "\n", [], 5), ("sales", "y\n", [], 0), ("sure", "", ["--yes"], 0)]:
            keyboard, terminal = pty.openpty()
            os.write(keyboard, typed.encode())
            done = self.text("key", "create", "--account", name, *options, stdin=terminal, stderr=terminal, stdout=subprocess.PIPE)
            os.close(keyboard)
            os.close(terminal)
            assert done.returncode == wanted
            self.cluster.command("account", "show", name, wanted=wanted)
