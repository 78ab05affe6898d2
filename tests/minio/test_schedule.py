"""Schedules whose repositories are in a real MinIO: how few commands they need, and what their backups cost."""

import collections
import contextlib
import json
import os
import random
import shlex
import shutil
import subprocess

import pytest
from test_minio import SECRET, Minio, policy_of, programs_of

import combined
from backups import Domain
from cluster import answer_of
from polling import until
from test_joint_restore import BUCKET, connect, versions

COMMANDS_MAX = 12


@pytest.fixture
def minio(request, tmp_path):
    (tmp_path / "minio").mkdir()
    server = Minio(programs_of(request), tmp_path / "minio")
    with server.running():
        server.s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
        server.add_user("keeper", policy_of("backup-repository.md"))
        (tmp_path / "secret").touch(0o600)
        (tmp_path / "secret").write_text(SECRET)
        yield server


def bucket_options(minio, prefix, user="keeper"):
    secret = minio.folder.parent / "secret"
    return ["--url", minio.url, "--bucket", "vault", "--prefix", prefix, "--access-key", user, "--secret-key-file", secret]


@contextlib.contextmanager
def running(line, log, **options):
    with log.open("w") as out, subprocess.Popen([str(word) for word in line], stdout=out, stderr=out, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.seconds(60)
def test_three_agents_need_few_commands_and_one_restores_everything_from_their_copies(new_cluster, minio, tmp_path):
    old = new_cluster(single=True)
    old.start(old.nodes)
    s3 = connect(old, old)
    s3.create_bucket(Bucket=BUCKET)
    s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    for number in range(90):
        s3.put_object(Bucket=BUCKET, Key=f"k/{number % 60:02}", Body=random.randbytes(random.choice([100, 70_000])))
    s3.delete_object(Bucket=BUCKET, Key="k/07")
    work = tmp_path / "agents"
    work.mkdir()

    def plinth(*words, cluster=old, folder=work):
        line = [cluster.plinth, "--output", "json", "--profile", cluster.profile, *words]
        done = subprocess.run([str(word) for word in line], cwd=folder, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return answer_of(cluster.plinth, done.stdout)

    # The operator pastes what the first command prints, and adds the retention and the copy to each `init`.
    proposed = plinth("backup", "ranges", 3, "--split")["items"]
    lines = [shlex.split(line)[1:] for item in proposed for line in item["cluster_commands"] + item["agent_commands"]]
    assert 1 + len(lines) <= COMMANDS_MAX
    settings = [words[words.index("--settings") + 1] for words in lines if words[1] == "schedule"]
    with contextlib.ExitStack() as stack:
        for number, words in enumerate(sorted(lines, key=lambda words: ["grant", "init", "schedule"].index(words[1]))):
            if words[1] == "grant":
                plinth(*words)
            elif words[1] == "init":
                file = words[words.index("--settings") + 1]
                plinth(*words, "--keep-daily", 7, "--offsite", "--lock-days", 1, *bucket_options(minio, file))
                # The test's days are short.
                with (work / file).open("a") as text:
                    text.write('every = "3s"\n')
            else:
                stack.enter_context(running([old.plinth, *words, "--every", "1s"], tmp_path / f"{number}.log", cwd=work))
        s3.put_object(Bucket=BUCKET, Key="k/last", Body=b"while the schedules run")
        wanted = versions(s3)
        written = s3.head_object(Bucket=BUCKET, Key="k/last")["LastModified"]
        named = [word for file in settings for word in ("--settings", work / file)]

        def are_copied():
            latest = old.offline("backup", "coverage", *named, "--repository", "remote")[1].get("latest")
            return latest and latest[:19] > written.isoformat()[:19]

        until(are_copied, "the copies have a time in common after the last write", 90, every=1)
        assert not [reason for reason in old.command("status")["reasons"] if reason["code"].startswith("B8")]

    spare = tmp_path / "spare"
    spare.mkdir()
    for number, file in enumerate(settings):
        shutil.copy((work / file).with_name("backup.key"), spare / f"{number}.key")
    old.kill_all()
    shutil.rmtree(work)
    reading = policy_of("backup-repository.md")
    reading["Statement"][0]["Action"] = ["s3:ListBucketVersions", "s3:GetObject", "s3:GetObjectVersion"]
    minio.add_user("reader", reading)
    new = new_cluster(single=True)
    new.start(new.nodes)
    named = []
    for number, file in enumerate(settings):
        named += ["--settings", f"{number}.toml"]
        bucket = bucket_options(minio, file, "reader")
        plinth("backup", "init", *named[-2:], "--key-file", f"{number}.key", *bucket, cluster=new, folder=spare)
    plinth("backup", "grant", "restorer", "--restore", "--out", "to", cluster=new, folder=spare)
    assert plinth("backup", "restore", "cluster", *named, "--to", "to/profile.toml", cluster=new, folder=spare)["joint"]["complete"]
    assert versions(connect(new, old)) == wanted


def requests_of_backups(trace, prefix):
    """Returns the requests of each backup by their kind, without those about the locks of packs, and how many of those each has met."""
    backups = [collections.Counter()]
    for line in trace.read_text().splitlines()[:-1]:
        call = json.loads(line)
        if prefix not in call["path"] + call.get("query", ""):
            continue
        is_renewal = "Retention" in call["api"] and "/packs/" in call["path"]
        backups[-1]["renewals" if is_renewal else call["api"]] += 1
        if call["api"] == "s3.PutObject" and "/chain/" in call["path"]:
            backups.append(collections.Counter())
    return backups[:-1]


@pytest.mark.seconds(240)
def test_an_incremental_backup_makes_the_same_requests_with_200_and_with_20000_packs(new_cluster, minio, tmp_path):
    cluster = new_cluster(single=True)
    cluster.start(cluster.nodes)
    combined.make_bucket(combined.connect(cluster), BUCKET, {"k": b"v"})

    def count_requests(packs):
        prefix = f"packs-{packs}-of"
        domain = Domain(cluster, tmp_path / prefix, bucket_options(minio, prefix), name=f"agent-{packs}")
        domain.create()
        key = (domain.folder / "backup.key").read_text()
        keys = {"AWS_ACCESS_KEY_ID": "keeper", "AWS_SECRET_ACCESS_KEY": SECRET, "BACKUP_KEY": key}
        filler = [os.environ["PLINTH_SMALL_PACKS"], minio.url, "vault", prefix, str(packs)]
        assert int(subprocess.check_output(filler, env=keys, timeout=900)) >= packs
        domain.settings.write_text(domain.settings.read_text().replace("offsite = false", "offsite = false\nlock_days = 1"))
        trace = tmp_path / f"{prefix}.json"
        log = tmp_path / f"{prefix}.log"
        schedule = ["backup", "--settings", domain.settings, "schedule", "--every", "2s", "--no-drills"]
        with running([cluster.plinth, "--output", "json", *schedule], log):
            # The first backup of a process reads every pack's index and lock.
            until(lambda: "latest_ms" in log.read_text(), "the first backup has ended", 900, every=0.2)
            with running([minio.programs / "mc", "admin", "trace", "--json", "own"], trace, env=minio.environment):
                until(lambda: len(requests_of_backups(trace, prefix)) > 4, "more backups have ended", 300, every=1)
        return requests_of_backups(trace, prefix)[1:5]

    counts = {packs: count_requests(packs) for packs in (200, 20_000)}
    print(f"    {counts}", flush=True)
    assert all(backup["renewals"] > 100 for backup in counts[20_000]), "the locks are being renewed meanwhile"
    few, many = (sum(backup.total() - backup["renewals"] for backup in counts[packs]) for packs in (200, 20_000))
    assert abs(many - few) <= few / 10
