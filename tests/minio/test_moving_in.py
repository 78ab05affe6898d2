"""docs/operations/moving-in.md, run from top to bottom between a real MinIO and a cluster."""

import concurrent.futures
import contextlib
import datetime
import json
import os
import pathlib
import re
import subprocess
import sys
import threading
import types
import urllib.request

import pytest
from test_minio import MANUAL, SECRET, Minio, programs_of

import daemons
import loopback
import proxies
import wire
from clients import FULL
from cluster import Cluster
from moving import Mover, assert_equal_buckets, fill_versions, listed, reasons, write_side
from polling import let_pass, until
from ports import free_port
from replicated_tables import Table, options_of
from test_accounts import DENIED, catch_up, code, connect

BUCKETS = ["empty", "history", "locked", "photos"]
VERSIONS = 5000 if FULL else 200
UNKNOWN = "InvalidAccessKeyId"
SECRETS = {
    "ann": "8 chars!", "bob@example.com": ' "Hà Nội" $x ', "left": "of-a-disabled-user", "retired": "of-a-disabled-group",
    "reports": "of-a-narrow-key", "nightly": "of-a-key-that-ends", "paused": "of-a-disabled-key", "of-root": "of-minios-root",
}
BODIES = {"pub/logo": b"logo", "ann/Hà Nội +%&?#": b"", "ann/large": os.urandom(20 << 20), "secret/plan": b"plan", "gone": b"x"}
END = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=200)
# nginx replaces the header `Server`, as it does with MinIO's own sample.
NGINX_SITE = """
    server {{
        listen {listen};
        location / {{
            proxy_set_header Host $http_host;
            proxy_http_version 1.1;
            proxy_pass {minio};
        }}
    }}
"""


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
    fill_versions(minio.s3, "history", VERSIONS * 4 // 5)
    fill_versions(minio.s3, "locked", VERSIONS // 5, locked=True)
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
    account, *middle, switch, settings, end = re.findall(r"```sh\n(.*?)```", (MANUAL / "moving-in.md").read_text(), re.S)
    programs = cluster.folder / "bin"
    programs.mkdir()
    (programs / "plinth").symlink_to(cluster.plinth)
    environment = minio.environment | {
        "PATH": f"{programs}:{minio.programs}:{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}",
        "PLINTH_PROFILE": cluster.profile, "MC_HOST_old": f"http://admin:{SECRET}@{minio.address}", "AWS_EC2_METADATA_DISABLED": "true",
    }

    def run(script):
        words = ["bash", "-euo", "pipefail", "-c", script]
        done = subprocess.run(words, env=environment, cwd=programs, capture_output=True, timeout=1800 if FULL else 300)
        assert (done.returncode, done.stderr) == (0, b""), (done.stdout + done.stderr).decode()
        return done.stdout.decode()

    key, secret = re.findall(r"key  (\S+)", run(account))
    environment |= {
        "MC_HOST_new": cluster.endpoint.replace("//", f"//{key}:{secret}@"), "AWS_ENDPOINT_URL": cluster.endpoint,
        "AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret, "AWS_DEFAULT_REGION": "us-east-1",
    }
    write_side(programs, "old", minio.url, "admin", SECRET)
    write_side(programs, "new", cluster.endpoint, key, secret)
    printed = run("".join(middle))
    minio.s3.delete_object(Bucket="photos", Key="gone")
    minio.s3.put_object(Bucket="photos", Key="late", Body=b"late", Tagging="k=late")
    minio.s3.put_object(Bucket="photos", Key="pub/logo", Body=b"LOGO")
    printed += run(switch + settings + end)
    assert secret not in printed and SECRET not in printed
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
        assert [bucket["Name"] for bucket in moved.s3.list_buckets()["Buckets"]] == BUCKETS

    @pytest.mark.parametrize("bucket", ["history", "locked"])
    def test_versions_arrive_with_their_order_times_etags_tags_and_locks(self, moved, bucket):
        assert_equal_buckets(moved.old.s3, moved.s3, bucket, moved.cluster.folder / "bin" / f"{bucket}.jsonl")

    def test_the_settings_of_a_bucket_arrive(self, moved):
        rules = moved.s3.get_bucket_lifecycle_configuration(Bucket="photos")["Rules"]
        rule, noncurrent = sorted(rules, key=lambda rule: "NoncurrentVersionExpiration" in rule)
        assert noncurrent["NoncurrentVersionExpiration"]["NoncurrentDays"] == 1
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
        left = {"new.toml", "old.toml", "photos.json", "plinth", *(f"{bucket}.jsonl" for bucket in BUCKETS)}
        assert set(os.listdir(moved.cluster.folder / "bin")) == left


@pytest.fixture(scope="module")
def sides(request, plinth, tmp_path_factory):
    """A MinIO that can be killed, a cluster, and the command between them."""
    minio = Minio(programs_of(request), tmp_path_factory.mktemp("source"))
    with contextlib.ExitStack() as running, Cluster(plinth, single=True) as cluster:
        servers = [running.enter_context(minio.running())]

        def kill_minio():
            servers.pop().kill()
            running.close()
            servers.append(running.enter_context(minio.running()))

        new = connect(cluster, {"access_key": cluster.access_key, "secret_key": cluster.secret_key})
        mover = Mover(cluster, new, minio.url, "admin", SECRET)
        yield types.SimpleNamespace(minio=minio, old=minio.s3, new=new, cluster=cluster, mover=mover, kill_minio=kill_minio)


class TestMoveIn:
    client = "move-in from MinIO"

    def test_ten_kills_change_nothing_and_a_further_run_reads_no_object(self, sides):
        old, new, cluster, mover = sides.old, sides.new, sides.cluster, sides.mover
        fill_versions(old, "killed", VERSIONS, size=100_000)
        mover.prepare("killed")

        def kill_plinth():
            cluster.kill_all()
            cluster.start(cluster.nodes)

        for kill in [None, None, sides.kill_minio, None, kill_plinth] * 2:
            goal = len(listed(new, "killed")) + 3
            with subprocess.Popen(mover.words("killed", "--rate", "2MiB"), stdout=subprocess.DEVNULL) as command:
                try:
                    until(lambda goal=goal, command=command: command.poll() is not None or len(listed(new, "killed")) >= goal, "it moves")
                    if kill:
                        kill()
                finally:
                    command.kill()
        assert mover.run("killed")["present"] >= 20
        assert_equal_buckets(old, new, "killed", mover.report)
        again = mover.run("killed")
        assert (again["moved"], again["read_bytes"]) == (0, 0) and "Uploads" not in new.list_multipart_uploads(Bucket="killed")

    def test_a_delta_table_that_is_written_and_vacuumed_meanwhile_has_the_same_rows_and_history(self, sides):
        cluster, mover, stop = sides.cluster, sides.mover, threading.Event()
        sides.old.create_bucket(Bucket="delta")
        mover.prepare("delta")
        old = Table(sides.old, options_of(sides.minio.url, "admin", SECRET), "t", "delta")
        new = Table(sides.new, options_of(cluster.endpoint, cluster.access_key, cluster.secret_key), "t", "delta")
        old.write(0)

        def move():
            while not stop.is_set():
                mover.run("delta")

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            moving = pool.submit(move)
            try:
                for number in range(1, 5):
                    until(lambda: moving.done() or new.keys() >= old.keys(), "a run has caught up")
                    old.write(number, mode="overwrite")
                    old.vacuum()
                let_pass(1.1, "Plinth lists whole seconds")
                moment, version = datetime.datetime.now(datetime.UTC), old.open().version()
                let_pass(1.1, "the next commit is of a later second")
                old.write(5)
            finally:
                stop.set()
            moving.result()
        assert mover.run("delta", "--remove", "--confirm", "delta")["removed"] == 4
        mover.run("delta", "--check")
        assert new.numbers() == old.numbers() == [4, 5]
        for table in old.open(), new.open():
            table.load_as_version(moment)
            assert table.version() == version

    def test_a_check_finds_injected_differences_and_a_removal_spares_the_writes_of_clients(self, sides):
        old, new, mover, named = sides.old, sides.new, sides.mover, {"Bucket": "injected"}
        old.create_bucket(**named, ObjectLockEnabledForBucket=True)
        mover.prepare("injected", locked=True)
        keys = ["byte", "tag", "lock", "missing", "gone/a", "gone/held", "gone/stays", "other"]
        ids = {key: old.put_object(**named, Key=key, Body=b"abc")["VersionId"] for key in keys}
        marker = old.delete_object(**named, Key="gone/stays")["VersionId"]
        # A replica with the version's id and time, and one other byte.
        time = old.list_object_versions(**named, Prefix="byte")["Versions"][0]["LastModified"]
        replica = f"1,{ids['byte'].replace('-', '')},{int(time.timestamp()) * 1000 << 16},elsewhere,0,,,"
        with contextlib.closing(wire.S3(sides.cluster.endpoint, sides.cluster.access_key, sides.cluster.secret_key)) as s3:
            s3.put("injected", "byte", b"abd", {"x-plinth-replica": replica})
        mover.run("injected")
        old.put_object_tagging(**named, Key="tag", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        old.put_object_retention(**named, Key="lock", Retention={"Mode": "GOVERNANCE", "RetainUntilDate": END})
        new.delete_object(**named, Key="missing", VersionId=ids["missing"].replace("-", ""))
        old.put_object(**named, Key="late", Body=b"late")

        def problems(*options, wanted):
            return {row["key"]: row["reason"] for row in mover.run("injected", *options, wanted=wanted)["problems"]}

        before, differs, missing = listed(new, "injected"), "its copy differs in ", "it is missing in Plinth"
        injected = {"byte": differs + "bytes", "tag": differs + "tags", "lock": differs + "retention", "missing": missing, "late": missing}
        assert problems("--check", "--bytes", wanted=8) == injected and listed(new, "injected") == before
        assert set(problems("--properties", wanted=9)) == {"missing"}, "a deleted id is refused"
        assert set(problems("--check", wanted=8)) == {"byte", "missing"}

        new.put_object_legal_hold(**named, Key="gone/held", LegalHold={"Status": "ON"})
        for key, version in [*((key, ids[key]) for key in ("gone/a", "gone/held", "other")), ("gone/stays", marker)]:
            old.delete_object(**named, Key=key, VersionId=version)
        new.put_object(**named, Key="gone/own", Body=b"own")
        new.delete_object(**named, Key="gone/own")
        before, remove = listed(new, "injected"), ["--prefix", "gone/", "--remove"]
        assert mover.run("injected", *remove, wanted=9)["to_remove"] == 3
        mover.run("injected", *remove, "--confirm", "another", wanted=2)
        assert "nothing is removed" in mover.run("injected", "--prefix", "other", "--remove", "--confirm", "injected", wanted=6)["message"]
        assert listed(new, "injected") == before
        done = mover.run("injected", *remove, "--confirm", "injected", wanted=9)
        assert (done["removed"], done["only_in_plinth"], [row["key"] for row in done["problems"]]) == (2, 2, ["gone/held"])
        left = [row["Key"] for row in listed(new, "injected") if row["Key"].startswith(("gone/", "other"))]
        assert left == ["gone/held", "gone/own", "gone/stays", "other", "gone/own"]
        sides.cluster.command("replication", "accept", "injected", "--nobody")
        words = mover.words("injected", *remove)
        until(lambda: subprocess.run(words, capture_output=True, timeout=60).returncode == 6, "the bucket accepts nobody", 20, 0.5)


@pytest.fixture(scope="module", params=["direct", "nginx"])
def way(request, sides, tmp_path_factory):
    """The name and the URL of a way to MinIO."""
    if request.param == "direct":
        yield types.SimpleNamespace(name="direct", url=sides.minio.url)
        return
    root = daemons.debian_files(request.config.getoption("tools"), "proxies", "usr/sbin/nginx")
    folder = tmp_path_factory.mktemp("nginx")
    port = free_port()
    address = loopback.address(port, loopback.HOST)
    site = NGINX_SITE.format(listen=address, minio=sides.minio.url)
    (folder / "config").write_text(proxies.NGINX.format(folder=folder, source=loopback.HOST, sample=site))
    command = [root / "usr/sbin/nginx", "-e", "stderr", "-c", folder / "config"]
    with daemons.running(command, folder / "log", lambda: daemons.listens(port), env=os.environ | daemons.libraries_of(root)):
        yield types.SimpleNamespace(name="nginx", url=f"http://{address}")


class TestWithAndWithoutProxy:
    client = "move-in from MinIO"

    @pytest.mark.parametrize("user", ["admin", "reader"])
    def test_a_history_arrives_and_passes_the_check(self, sides, way, user):
        bucket = f"history-{way.name}-{user}"
        if user == "reader":
            actions = ["s3:ListBucket", "s3:ListBucketVersions", "s3:GetObject*"]
            statement = {"Effect": "Allow", "Action": actions, "Resource": ["arn:aws:s3:::*"]}
            user = f"reader-{way.name}"
            sides.minio.add_user(user, {"Version": "2012-10-17", "Statement": [statement]})
        mover = Mover(sides.cluster, sides.new, way.url, user, SECRET, name=way.name)
        fill_versions(sides.old, bucket, 30)
        mover.prepare(bucket)
        done = mover.run(bucket)
        assert done["moved"] == done["source_versions"]
        assert_equal_buckets(sides.old, sides.new, bucket, mover.report)
        assert mover.run(bucket, "--check")["present"] == done["moved"]

    @pytest.mark.parametrize("history", ["unversioned", "versioned"])
    def test_copies_stay_while_an_object_hides_their_folder(self, sides, way, history):
        old = sides.old
        bucket = f"hidden-{way.name}-{history}"
        mover = Mover(sides.cluster, sides.new, way.url, "admin", SECRET, name=way.name)
        old.create_bucket(Bucket=bucket)
        for key in "t/part-0", "t/part-1", "t/gone":
            old.put_object(Bucket=bucket, Key=key, Body=b"null")
        if history == "versioned":
            old.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
            for key in "t/part-1", "t/part-1", "t/deleted":
                old.put_object(Bucket=bucket, Key=key, Body=b"later")
            old.delete_object(Bucket=bucket, Key="t/deleted")
        mover.prepare(bucket)
        hidden_count = mover.run(bucket)["moved"] - 1
        old.delete_object(Bucket=bucket, Key="t/gone", VersionId="null")
        cover = old.put_object(Bucket=bucket, Key="t", Body=b"cover").get("VersionId", "null")
        assert [row["Key"] for row in listed(old, bucket)] == ["t"]

        removal = mover.run(bucket, "--remove", "--confirm", bucket, wanted=9)
        assert (removal["removed"], len(listed(sides.new, bucket))) == (1, hidden_count + 1)
        for answer in removal, mover.run(bucket, "--check", wanted=8):
            assert answer["problem_count"] == hidden_count
            assert set(reasons(answer).values()) == {"the source has it but does not list it"}

        # The manual's remedy.
        old.delete_object(Bucket=bucket, Key="t", VersionId=cover)
        assert mover.run(bucket, "--remove", "--confirm", bucket)["removed"] == 1
        assert mover.run(bucket, "--check")["present"] == hidden_count

    def test_headers_that_minio_has_changed_in_place_arrive_by_the_manuals_remedy(self, sides, way):
        old = sides.old
        bucket = f"in-place-{way.name}"
        where = {"Bucket": bucket, "Key": "report"}
        mover = Mover(sides.cluster, sides.new, way.url, "admin", SECRET, name=way.name)
        old.create_bucket(Bucket=bucket)
        old.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        old.put_object(**where, Body=b"rows", ContentType="text/plain")
        old.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
        old.put_object(**where, Body=b"more rows", ContentType="text/plain")
        mover.prepare(bucket)
        mover.run(bucket)
        old.copy_object(**where, CopySource=where, MetadataDirective="REPLACE", ContentType="text/csv")
        changed = old.head_object(**where).get("VersionId", "null")
        assert list(reasons(mover.run(bucket, "--check", wanted=8))) == ["report"]

        old.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        old.put_object(**where, Body=b"more rows", ContentType="text/csv")
        old.delete_object(**where, VersionId=changed)
        mover.run(bucket, "--remove", "--confirm", bucket)
        assert mover.run(bucket, "--check")["problem_count"] == 0
        assert sides.new.head_object(**where)["ContentType"] == "text/csv"
