"""Clusters whose keys are in files and in SoftHSM; and what their processes let out of their memory."""

import concurrent.futures
import contextlib
import os
import pathlib
import resource
import shutil
import signal
import subprocess
import threading
import time

import boto3
import pytest

import wire
from cluster import Cluster, ClusterError
from polling import until

LEASE_SECONDS = 6
MARK = b"marked-for-the-kms-test"
# One inline, one in stripes.
BODIES = {"small": MARK * 10, "large": MARK * 10_000}


def connect(cluster, attempts=wire.ATTEMPTS_MAX):
    return wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key, attempts=attempts)


def status_of(s3, method, path, body=b""):
    try:
        return s3.request(method, path, body=body)[0]
    except wire.Refused as refused:
        return refused.status
    except wire.Unknown as unknown:
        return int(str(unknown).split(": ")[1].split()[0])


def fill(cluster, bucket):
    s3 = connect(cluster)
    s3.make_bucket(bucket)
    for key, body in BODIES.items():
        s3.put(bucket, key, body)


def assert_reads(cluster, bucket, attempts=wire.ATTEMPTS_MAX):
    for key, body in BODIES.items():
        assert connect(cluster, attempts).request("GET", f"/{bucket}/{key}")[2] == body


def restart(cluster, nodes):
    for node in nodes:
        node.stop()
    cluster.start(nodes)


def files_with(folder, *marks):
    done = subprocess.run(["grep", "-rlaF", *(b"-e" + mark for mark in marks), folder], capture_output=True, text=True)
    return done.stdout.split()


def write_secret(file, text):
    file.write_text(text + "\n")
    file.chmod(0o600)


def codes(cluster):
    return {reason["code"] for reason in cluster.command("status")["reasons"]}


def small_cluster(new_cluster, **shape):
    return new_cluster(storage=1, options=["--segment-mib", 16], **shape)


class SoftHsm:
    """A token, which an outage takes away from under the module."""

    name, profile, secret = "pkcs11", "vn-l5", "pin-of-the-test"

    def __init__(self, folder, monkeypatch):
        self.tokens = folder / "tokens"
        self.tokens.mkdir()
        (folder / "softhsm2.conf").write_text(f"directories.tokendir = {self.tokens}\n")
        monkeypatch.setenv("SOFTHSM2_CONF", str(folder / "softhsm2.conf"))
        words = ["--init-token", "--free", "--label", "plinth", "--so-pin", "87654321", "--pin", self.secret]
        subprocess.run(["softhsm2-util", *words], check=True, capture_output=True)
        write_secret(folder / "pin", self.secret)
        places = ["/usr/lib/softhsm", "/usr/lib64/pkcs11", "/usr/local/lib/softhsm"]
        module = next(filter(os.path.exists, (f"{place}/libsofthsm2.so" for place in places)))
        self.table = f'module = "{module}"\ntoken = "plinth"\npin_file = "pin"'

    def go_down(self):
        self.tokens.rename(self.tokens.with_name("away"))

    def come_back(self):
        self.tokens.with_name("away").rename(self.tokens)

    def close(self):
        pass


@contextlib.contextmanager
def configured(kms, folder):
    """Writes the file for `plinth init --kms`, and closes the KMS at the end."""
    with contextlib.closing(kms):
        kms.file = folder / "kms.toml"
        kms.file.write_text(f'[kms]\nprovider = "{kms.name}"\ncache_seconds = {LEASE_SECONDS}\n[kms.{kms.name}]\n{kms.table}\n')
        yield kms


@pytest.fixture
def kms(tmp_path, monkeypatch):
    with configured(SoftHsm(tmp_path, monkeypatch), tmp_path) as kms:
        yield kms


def assert_keys_do_not_open(cluster, says):
    """`kms show` has every metadata node probe its KMS."""
    nodes = cluster.command("kms", "show", wanted=8)["nodes"]
    assert all(node["up"] is False and says in node["error"] for node in nodes), nodes
    status = cluster.command("status", "--exit-status", wanted=8)
    assert status["health"] == "CRITICAL"
    assert any(reason["code"] == "K703" and says in reason["text"] for reason in status["reasons"]), status["reasons"]
    assert all(node.metric("plinth_kms_up") == [0] for node in cluster.of_role("meta"))


def assert_keys_open(cluster):
    cluster.command("kms", "show")
    assert not {"K701", "K703"} & codes(cluster)
    assert all(node.metric("plinth_kms_up") == [1] for node in cluster.of_role("meta"))


class OutageTest:
    """What holds for every provider that the fixture `kms` gives."""

    @pytest.mark.alone
    def test_an_outage_stops_requests_when_the_lease_ends_and_leaves_nothing_in_clear(self, new_cluster, kms):
        cluster = small_cluster(new_cluster, kms=["--kms", kms.file, "--security-profile", kms.profile])
        cluster.start(cluster.nodes)
        status = cluster.command("status")
        assert (status["kms"], status["kms_for_trials"]) == ([kms.name], False)
        once = connect(cluster, attempts=1)
        once.make_bucket("unused")
        fill(cluster, "kept")

        kms.go_down()
        went = time.monotonic()
        assert_reads(cluster, "kept", attempts=1)
        once.put("kept", "meanwhile", MARK)
        assert status_of(once, "PUT", "/unused/first", MARK) == 503, "it has no key yet"
        until(lambda: status_of(once, "GET", "/kept/small") == 503, "the lease ends", seconds=LEASE_SECONDS + 10)
        assert time.monotonic() - went > LEASE_SECONDS / 3
        assert status_of(once, "PUT", "/kept/late", BODIES["large"]) == 503
        assert "K701" in codes(cluster)
        restart(cluster, cluster.of_role("meta"))

        kms.come_back()
        until(lambda: status_of(once, "GET", "/kept/meanwhile") == 200, "reads go on")
        assert_reads(cluster, "kept")
        assert status_of(connect(cluster), "GET", "/kept/late") == 404
        fill(cluster, "unused")
        # It has every metadata node call the KMS. While one process logs in to a token of SoftHSM, another may not see it.
        show = [cluster.plinth, "--profile", cluster.profile, "kms", "show"]
        until(lambda: subprocess.run(show, capture_output=True).returncode == 0, "the KMS answers every node", seconds=30)
        until(lambda: "K701" not in codes(cluster), "each node has probed its KMS again", seconds=30)
        cluster.stop_all()
        assert files_with(cluster.folder, b"meanwhile"), "names are in clear: the search sees rows"
        assert not files_with(cluster.folder, MARK, kms.secret.encode())


class TestKms(OutageTest):
    client = "a KMS"

    def test_it_is_up_only_while_the_stored_key_of_every_bucket_opens(self, new_cluster):
        cluster = small_cluster(new_cluster, meta=1)
        cluster.start(cluster.nodes)
        s3 = connect(cluster)
        # More than one probe tries.
        for number in range(20):
            s3.make_bucket(f"bucket-{number}")
            s3.put(f"bucket-{number}", "key", MARK)
        assert_keys_open(cluster)
        last = max((ring for ring in cluster.command("kms", "show")["keks"] if ring["id"]), key=lambda ring: ring["id"])
        file = cluster.folder / "kms" / f"{last['versions'][0]['key']}.key"
        file.rename(cluster.folder / "away")
        restart(cluster, cluster.of_role("meta"))
        show = [cluster.plinth, "--profile", cluster.profile, "kms", "show"]
        until(lambda: subprocess.run(show, capture_output=True).returncode == 8, "its turn comes", seconds=20)
        for _ in range(3):
            assert_keys_do_not_open(cluster, f"the bucket {last['bucket']} ")
        (cluster.folder / "away").rename(file)
        assert_keys_open(cluster)

    @pytest.mark.skipif(not os.environ.get("PLINTH_OLD"), reason="needs an earlier version: make faults PLINTH_OLD=PROGRAM")
    def test_an_earlier_version_opens_what_an_hsm_has_wrapped_before_the_upgrade_is_final(self, new_cluster, plinth, kms):
        old = os.environ["PLINTH_OLD"]
        cluster, buckets = small_cluster(new_cluster, program=old, meta=1, kms=["--kms", kms.file]), []

        def run(program):
            cluster.stop_all()
            for node in cluster.nodes:
                cluster.plinth = node.plinth = program
            cluster.start(cluster.nodes)
            buckets.append(f"round-{len(buckets)}")
            fill(cluster, buckets[-1])
            for bucket in buckets:
                assert_reads(cluster, bucket)

        for program in [old, plinth, old, plinth]:
            run(program)
        until(lambda: cluster.command("upgrade", "status")["can_finalize"], "all nodes answer")
        cluster.command("upgrade", "finalize", "--confirm", cluster.command("status")["cluster"])
        run(plinth)

    def test_only_metadata_nodes_get_the_root_key_also_by_joining(self, new_cluster):
        cluster = small_cluster(new_cluster, meta=1, kms=[])
        cluster.start(cluster.nodes)
        fill(cluster, "kept")
        assert cluster.command("status")["kms_for_trials"]
        cluster.admit("s2", "storage")
        cluster.join("m2", "meta")
        assert sorted(file.parent.parent.name for file in cluster.folder.rglob("root.key")) == ["m1", "m2"]
        cluster.command("raft", "add", "m2")
        remembered = cluster.node("g1").folder / "data" / "voters"
        until(lambda: remembered.read_text().count("@") == 2, "the gateway remembers the new voter")
        for words in ["backup", "grant", "vault"], ["access", "add", "mai", "--role", "operator"]:
            profile = cluster.command(*words, "--out", cluster.folder / words[2])["profile"]
            assert pathlib.Path(profile).read_text().count("@") == 2, "a new profile has the new voter too"
        cluster.command("raft", "remove", "m1")
        cluster.node("m1").kill()
        shutil.rmtree(cluster.node("m1").folder)
        restart(cluster, cluster.of_role("gateway"))
        assert_reads(cluster, "kept")

    def test_a_security_profile_refuses_keys_in_files(self, new_cluster):
        with pytest.raises(ClusterError, match="exit 2.*vn-l3 forbids keys in files"):
            new_cluster(single=True, kms=["--security-profile", "vn-l3"])
        cluster = small_cluster(new_cluster, meta=1)
        cluster.node("m1").settings = {"PLINTH__SECURITY__PROFILE": "vn-l4"}
        with pytest.raises(ClusterError, match="(?s)ended with 2.*vn-l4 forbids keys in files"):
            cluster.start([cluster.node("m1")])


def client_of(cluster, service, key):
    return boto3.client(
        service, endpoint_url=cluster.endpoint, region_name="us-east-1", aws_access_key_id=key["AccessKeyId"],
        aws_secret_access_key=key["SecretAccessKey"], aws_session_token=key.get("SessionToken"),
    )


def some_credentials(cluster, name):
    """The first key, one that the gateway makes for a new user, one that an operator makes, and a session."""
    first = {"AccessKeyId": cluster.access_key, "SecretAccessKey": cluster.secret_key}
    iam = client_of(cluster, "iam", first)
    iam.create_user(UserName=name)
    of_user, made = iam.create_access_key(UserName=name)["AccessKey"], cluster.command("key", "create", "--account", name)
    session = client_of(cluster, "sts", of_user).get_session_token()["Credentials"]
    return [first, of_user, {"AccessKeyId": made["access_key"], "SecretAccessKey": made["secret_key"]}, session]


def assert_all_work(cluster, credentials):
    for key in credentials:
        client_of(cluster, "sts", key).get_caller_identity()


def drop_wrapping_key(file):
    file = pathlib.Path(file)
    file.write_text(file.read_text().replace('wrapping_key = "wrapping.key"\n', ""))
    file.with_name("wrapping.key").unlink()


class TestSecrets:
    client = "secrets under a KEK"

    def test_a_rotation_fails_no_request_and_leaves_nothing_under_older_keys(self, new_cluster):
        cluster = small_cluster(new_cluster, meta=1)
        cluster.start(cluster.nodes)
        credentials, done = some_credentials(cluster, "before"), threading.Event()

        def ask(key):
            once = wire.S3(cluster.endpoint, key["AccessKeyId"], key["SecretAccessKey"], attempts=1)
            while not done.is_set():
                once.request("GET", "/")

        with concurrent.futures.ThreadPoolExecutor() as pool:
            asking = [pool.submit(ask, credentials[at]) for at in (0, 2)]
            try:
                rotations = [cluster.command("kms", "rekey-secrets") for _ in range(2)]
            finally:
                done.set()
            for task in asking:
                task.result()
        assert [(rotation["version"], rotation["keys"]) for rotation in rotations] == [(2, 4), (3, 4)]
        # The gateway still takes version 1 for the newest.
        credentials += some_credentials(cluster, "after")

        old = list((cluster.folder / "kms").glob("*-secrets-[12].key"))
        assert len(old) == 2
        for file in old:
            file.unlink()
        drop_wrapping_key(cluster.node("m1").config)
        restart(cluster, cluster.of_role("gateway") + cluster.of_role("meta"))
        assert_all_work(cluster, credentials)

    @pytest.mark.skipif(not os.environ.get("PLINTH_OLD"), reason="needs an earlier version: make faults PLINTH_OLD=PROGRAM")
    def test_an_upgraded_cluster_moves_from_its_wrapping_key_to_a_kms(self, plinth):
        with Cluster(os.environ["PLINTH_OLD"], meta=1, storage=1, kms=[]) as cluster:
            credentials, (gateway, meta, storage) = some_credentials(cluster, "old"), cluster.nodes
            if not (gateway.folder / "wrapping.key").exists():
                pytest.skip("needs an earlier version that gives gateways a wrapping key")
            cluster.plinth = plinth
            for node in (gateway, meta, storage):
                node.plinth = plinth
                restart(cluster, [node])
                credentials += some_credentials(cluster, node.name)
            cluster.command("upgrade", "finalize", "--confirm", cluster.command("status")["cluster"])
            until(lambda: "M113" not in codes(cluster), "the level is raised")
            for file in (gateway.config, cluster.profile):
                drop_wrapping_key(file)
            restart(cluster, [gateway])
            credentials += some_credentials(cluster, "upgraded")
            assert_all_work(cluster, credentials)
            fill(cluster, "kept")
            assert cluster.command("status")["kms"] == ["wrapping-key"]

            (meta.folder / "kms").mkdir(0o700)
            with open(meta.config, "a") as config:
                config.write('[kms]\nprovider = "file"\n[kms.file]\nfolder = "kms"\nshared = true\n')
            restart(cluster, [gateway, meta])
            assert_reads(cluster, "kept")
            cluster.command("kms", "rekey-secrets")
            subprocess.run([plinth, "--profile", cluster.profile, "rekey", "--all", "--wait"], check=True, capture_output=True)
            drop_wrapping_key(meta.config)
            restart(cluster, [gateway, meta])
            assert_all_work(cluster, credentials)
            assert_reads(cluster, "kept")

    @pytest.mark.alone
    def test_a_key_that_is_cached_goes_on_when_the_kms_fails_and_the_directory_changes(self, new_cluster):
        cluster = small_cluster(new_cluster, meta=1)
        cluster.node("m1").settings = {"PLINTH__KMS__CACHE_SECONDS": str(LEASE_SECONDS)}
        cluster.start(cluster.nodes)
        assert [file.parent.name for file in cluster.folder.rglob("wrapping.key")] == ["m1"]
        used, other = (cluster.command("key", "create", "--account", "root") for _ in range(2))
        s3, began = wire.S3(cluster.endpoint, used["access_key"], used["secret_key"], attempts=1), time.monotonic()
        until(lambda: s3.request("GET", "/") and time.monotonic() - began > LEASE_SECONDS + 1, "the first lease has ended")
        (cluster.folder / "kms").rename(cluster.folder / "away")
        cluster.command("key", "revoke", other["access_key"])
        # The gateway has the change once it refuses that key.
        revoked = wire.S3(cluster.endpoint, other["access_key"], other["secret_key"], attempts=1)
        until(lambda: status_of(revoked, "GET", "/") == 403, "the key is revoked")
        assert status_of(s3, "GET", "/") == 200


def locked_bytes(node):
    rows = pathlib.Path(f"/proc/{node.pid}/status").read_text().splitlines()
    return next(int(row.split()[1]) << 10 for row in rows if row.startswith("VmLck"))


def seeing_swap(folder, *unshare):
    """A launcher whose process finds a swap area in clear. The machine's own swap is left alone."""
    (folder / "swaps").write_text("Filename Type Size Used Priority\n/dev/clear partition 1 0 -2\n")
    script = f'mount --bind {folder}/swaps /proc/swaps && mount -t tmpfs none /sys/fs/cgroup && exec "$@"'
    launcher = ["unshare", "--mount", *unshare, "sh", "-c", script, "sh"]
    if subprocess.run([*launcher, "true"], capture_output=True).returncode != 0:
        pytest.skip(f"this user may not: unshare --mount {' '.join(unshare)}")
    return launcher


class TestMemory:
    client = "keys in memory"

    def test_an_aborted_gateway_leaves_no_core(self, new_cluster, tmp_path):
        def dumps(process):
            os.kill(process.pid, signal.SIGABRT)
            return os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT).si_code == os.CLD_DUMPED

        if resource.getrlimit(resource.RLIMIT_CORE)[1] == 0:
            pytest.skip("no process may dump core here")
        launcher = ["sh", "-c", f'ulimit -c "$(ulimit -Hc)" && cd {tmp_path} && exec "$@"', "sh"]
        with subprocess.Popen([*launcher, "sh", "-c", "echo; read -r _"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
            other.stdout.readline()
            if not dumps(other):
                pytest.skip("no process may dump core here: a shell left none")
        cluster = small_cluster(new_cluster, meta=1)
        cluster.node("g1").launcher = launcher
        cluster.start(cluster.nodes)
        fill(cluster, "kept")
        assert not dumps(cluster.node("g1").process)
        assert not files_with(tmp_path, MARK)

    @pytest.mark.system
    def test_memory_is_locked_where_there_is_swap_in_clear(self, new_cluster, tmp_path):
        launcher, cluster = seeing_swap(tmp_path), small_cluster(new_cluster, meta=1)
        for node in cluster.nodes:
            node.launcher = launcher
        cluster.start(cluster.nodes)
        if "swap_in_clear" in cluster.node("g1").log.read_text():
            pytest.skip("this user may not lock memory")
        # Far more than the usual limit of locked memory.
        s3, body = connect(cluster), os.urandom(48 << 20)
        s3.make_bucket("kept")
        s3.put("kept", "large", body)
        assert s3.request("GET", "/kept/large")[2] == body
        assert [locked_bytes(cluster.node(name)) > 16 << 20 for name in ("g1", "m1", "s1")] == [True, True, False]

    @pytest.mark.system
    def test_swap_in_clear_is_a_warning_or_a_refusal_where_memory_cannot_be_locked(self, new_cluster, tmp_path):
        launcher, cluster = seeing_swap(tmp_path, "--map-root-user"), small_cluster(new_cluster, meta=1)
        gateway = cluster.node("g1")
        gateway.launcher = ["prlimit", "--memlock=65536", *launcher]
        cluster.start(cluster.nodes)
        assert "swap_in_clear" in gateway.log.read_text() and locked_bytes(gateway) == 0
        gateway.settings = {"PLINTH__SECURITY__PROFILE": "vn-l3", "PLINTH__GATEWAY__SIGNATURE_V2": "false"}
        gateway.settings["PLINTH__TRANSPORT__SEALED_ONCE"] = "false"
        with pytest.raises(ClusterError, match="(?s)ended with 1.*vn-l3 forbids unencrypted swap"):
            restart(cluster, [gateway])
