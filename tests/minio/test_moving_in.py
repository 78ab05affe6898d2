"""docs/operations/moving-in.md, run from top to bottom between a real MinIO and a cluster."""

import datetime
import json
import os
import pathlib
import re
import subprocess
import sys
import types
import urllib.request

import pytest
from test_minio import MANUAL, SECRET, Minio, programs_of

from cluster import Cluster
from test_accounts import DENIED, catch_up, code, connect

UNKNOWN = "InvalidAccessKeyId"
SECRETS = {
    "ann": "8 chars!", "bob@example.com": ' "Hà Nội" $x ', "left": "of-a-disabled-user", "retired": "of-a-disabled-group",
    "reports": "of-a-narrow-key", "nightly": "of-a-key-that-ends", "paused": "of-a-disabled-key", "of-root": "of-minios-root",
}
BODIES = {"pub/logo": b"logo", "ann/Hà Nội +%&?#": b"", "ann/large": os.urandom(20 << 20), "secret/plan": b"plan", "gone": b"x"}
END = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=200)


def policy(effect, action, resource):
    return {"Version": "2012-10-17", "Statement": [{"Effect": effect, "Action": [action], "Resource": [f"arn:aws:s3:::{resource}"]}]}


def fill(minio):
    def file(name, document):
        (minio.folder / name).write_text(json.dumps(document))
        return minio.folder / name

    for bucket in "photos", "empty":
        minio.s3.create_bucket(Bucket=bucket)
    for key, body in BODIES.items():
        minio.s3.put_object(Bucket="photos", Key=key, Body=body, ContentType="image/png", Metadata={"by": "ann"}, Tagging="k=v")
    minio.mc("anonymous", "set", "download", "own/photos/pub")
    minio.mc("ilm", "rule", "add", "own/photos", "--prefix", "tmp/", "--expire-days", "30")
    minio.mc("admin", "policy", "create", "own", "home", file("home", policy("Allow", "s3:*", "photos/${aws:username}/*")))
    minio.mc("admin", "policy", "create", "own", "no-secrets", file("no-secrets", policy("Deny", "s3:GetObject", "photos/secret/*")))
    users = ["ann", "bob@example.com", "left", "retired"]
    for user in users:
        minio.mc("admin", "user", "add", "own", user, SECRETS[user])
    minio.mc("admin", "policy", "attach", "own", "home", "no-secrets", "--user", "ann")
    for group, name, members in ("staff", "readonly", users), ("former", "readwrite", ["retired"]):
        minio.mc("admin", "group", "add", "own", group, *members)
        minio.mc("admin", "policy", "attach", "own", name, "--group", group)
    for user, key, *options in [
        ("ann", "reports", "--policy", file("narrow", policy("Allow", "s3:GetObject", "photos/ann/*"))),
        ("ann", "nightly", "--expiry", END.isoformat()), ("ann", "paused"), ("admin", "of-root"),
    ]:
        minio.mc("admin", "user", "svcacct", "add", "own", user, "--access-key", key, "--secret-key", SECRETS[key], *options)
    minio.mc("admin", "user", "svcacct", "disable", "own", "paused")
    minio.mc("admin", "user", "disable", "own", "left")
    minio.mc("admin", "group", "disable", "own", "former")


def follow(minio, cluster):
    """Runs the page's blocks. Any command that fails ends the test. Returns all that was printed after the first key."""
    account, *middle, switch = re.findall(r"```sh\n(.*?)```", (MANUAL / "moving-in.md").read_text(), re.S)
    programs = cluster.folder / "bin"
    programs.mkdir()
    (programs / "plinth").symlink_to(cluster.plinth)
    environment = minio.environment | {
        "PATH": f"{programs}:{minio.programs}:{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}",
        "PLINTH_PROFILE": cluster.profile, "MC_HOST_old": f"http://admin:{SECRET}@{minio.address}", "AWS_EC2_METADATA_DISABLED": "true",
    }

    def run(script):
        done = subprocess.run(["bash", "-euo", "pipefail", "-c", script], env=environment, cwd=programs, capture_output=True, timeout=300)
        assert (done.returncode, done.stderr) == (0, b""), (done.stdout + done.stderr).decode()
        return done.stdout.decode()

    key, secret = re.findall(r"key  (\S+)", run(account))
    environment |= {
        "MC_HOST_new": cluster.endpoint.replace("//", f"//{key}:{secret}@"), "AWS_ENDPOINT_URL": cluster.endpoint,
        "AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret, "AWS_DEFAULT_REGION": "us-east-1",
    }
    printed = run("".join(middle))
    minio.s3.delete_object(Bucket="photos", Key="gone")
    minio.s3.put_object(Bucket="photos", Key="late", Body=b"late", Tagging="k=late")
    minio.s3.put_object(Bucket="photos", Key="pub/logo", Body=b"LOGO")
    printed += run(switch)
    return printed, connect(cluster, {"access_key": key, "secret_key": secret})


@pytest.fixture(scope="module")
def moved(request, plinth, tmp_path_factory):
    minio = Minio(programs_of(request), tmp_path_factory.mktemp("old"))
    with minio.running(), Cluster(plinth, single=True) as cluster:
        fill(minio)
        printed, s3 = follow(minio, cluster)
        catch_up(cluster)
        yield types.SimpleNamespace(old=minio, cluster=cluster, printed=printed, s3=s3)


def rights(endpoint, key):
    s3 = connect(types.SimpleNamespace(endpoint=endpoint), {"access_key": key, "secret_key": SECRETS[key]})
    reads = [code(s3.get_object, Bucket="photos", Key=name, Range="bytes=0-0") for name in ("ann/large", "late", "secret/plan")]
    writes = [code(s3.delete_object, Bucket="photos", Key=name) for name in ("ann/absent", "absent")]
    return [*reads, *writes, code(s3.list_objects_v2, Bucket="photos")]


class TestMovingIn:
    client = "moving in"

    def test_objects_arrive_with_their_type_metadata_and_tags(self, moved):
        def objects(s3):
            for key in (item["Key"] for item in s3.list_objects_v2(Bucket="photos")["Contents"]):
                got, tags = s3.get_object(Bucket="photos", Key=key), s3.get_object_tagging(Bucket="photos", Key=key)["TagSet"]
                yield key, hash(got["Body"].read()), got["ContentType"], got["Metadata"].get("by"), tags

        assert list(objects(moved.s3)) == list(objects(moved.old.s3))
        assert [bucket["Name"] for bucket in moved.s3.list_buckets()["Buckets"]] == ["empty", "photos"]

    def test_the_settings_of_a_bucket_arrive(self, moved):
        [rule] = moved.s3.get_bucket_lifecycle_configuration(Bucket="photos")["Rules"]
        assert (rule["Filter"], rule["Expiration"]) == ({"Prefix": "tmp/"}, {"Days": 30})
        with urllib.request.urlopen(f"{moved.cluster.endpoint}/photos/pub/logo", timeout=30) as answer:
            assert answer.read() == b"LOGO"

    def test_each_key_may_do_what_it_could_before(self, moved):
        assert rights(moved.cluster.endpoint, "ann") == [None, None, DENIED, None, DENIED, DENIED]
        for key in "ann", "bob@example.com", "reports", "nightly":
            assert rights(moved.cluster.endpoint, key) == rights(moved.old.url, key), key

    def test_disabled_keys_stay_behind_and_only_an_expiring_one_expires(self, moved):
        assert set(rights(moved.old.url, "retired")) == {DENIED}
        for key in "left", "retired", "paused", "of-root":
            assert set(rights(moved.cluster.endpoint, key)) == {UNKNOWN}, key
        assert "of-root of admin stays behind" in moved.printed
        keys = moved.cluster.command("key", "list", "--account", "lake")["items"]
        [(key, end)] = [(key["access_key"], key["expires"]) for key in keys if key["expires"]]
        assert key == "nightly" and abs(datetime.datetime.fromisoformat(end) - END) < datetime.timedelta(minutes=5)

    def test_no_secret_is_printed_logged_or_left_in_a_file(self, moved):
        texts = [moved.printed, *(node.log.read_text() for node in moved.cluster.nodes)]
        assert [secret for secret in SECRETS.values() for text in texts if secret in text] == []
        assert sorted(os.listdir(moved.cluster.folder / "bin")) == ["photos.json", "plinth"]
