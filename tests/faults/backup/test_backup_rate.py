"""Backups and restores keep up with a copy of the same objects by S3. Meant for a release build: RELEASE=1 PLINTH_FULL=1."""

import concurrent.futures
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import time

import pytest

import wire
from backups import Domain
from faults import takes_minutes
from test_point_in_time import CLIENTS, at_rest

RCLONE = pathlib.Path(sys.executable).parent / "rclone"
# rclone at its fastest: a GET and a PUT for each object and no other request, without hashes.
RCLONE_OPTIONS = [
    "--transfers=32", "--fast-list", "--no-check-dest", "--ignore-checksum", "--use-server-modtime", "--s3-no-head",
    "--s3-no-head-object", "--s3-no-check-bucket", "--s3-disable-checksum", "--s3-use-unsigned-payload=true",
]
SHAPES = {"mixed": (15_000, at_rest), "large": (80, lambda _: os.urandom(4 << 20))}
ROUNDS = 5
SHARE_MIN = 0.6


def connect(cluster):
    return wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)


def seconds_of(work):
    began = time.monotonic()
    work()
    return time.monotonic() - began


@takes_minutes
@pytest.mark.alone
class TestBackupRate:
    client = "the rate of backups"

    @pytest.mark.parametrize("shape", SHAPES)
    def test_backup_and_restore_reach_60_percent_of_a_copy_by_s3(self, new_cluster, tmp_path, shape):
        source, target = (new_cluster(meta=3, storage=5, options=["--segment-mib", 64]) for _ in range(2))
        remotes = tmp_path / "rclone.conf"
        with remotes.open("w") as file:
            for name, cluster in [("source", source), ("target", target)]:
                cluster.start(cluster.nodes)
                print(f"[{name}]\ntype = s3\nprovider = Other\nendpoint = {cluster.endpoint}\nregion = us-east-1", file=file)
                print(f"access_key_id = {cluster.access_key}\nsecret_access_key = {cluster.secret_key}", file=file)
        objects = self.fill(source, *SHAPES[shape])
        domain, shares = Domain(source, tmp_path / "domain"), {"backup": [], "restore": []}
        domain.to(target)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        for number in range(ROUNDS):
            connect(target).make_bucket(f"copied-{number}")
            line = [RCLONE, "--config", remotes, "copy", *RCLONE_OPTIONS, "source:rest", f"target:copied-{number}"]
            copy = seconds_of(lambda line=line: subprocess.run(line, check=True, env=environment))
            folder, repository = tmp_path / f"repository-{number}", ["--repository", f"round-{number}"]
            domain.run("init", *repository, "--folder", folder)
            backup = seconds_of(lambda words=repository: domain.create(*words))
            words = ["bucket", "rest", "--as", f"restored-{number}", "--owner", "root", *repository]
            restore = seconds_of(lambda words=words: domain.restore(target, *words))
            shutil.rmtree(folder / "packs")
            print(f"    {shape}: copy {copy:.1f} s, backup {backup:.1f} s, restore {restore:.1f} s", flush=True)
            shares["backup"].append(copy / backup)
            shares["restore"].append(copy / restore)
        for bucket in ("copied-0", "restored-0"):
            assert len(connect(target).keys(bucket)) == objects
        medians = {work: round(statistics.median(ratios), 2) for work, ratios in shares.items()}
        print(f"    {shape}: times the rate of the copy: {medians}", flush=True)
        assert min(medians.values()) >= SHARE_MIN

    def fill(self, cluster, objects, content_of):
        def share(first):
            s3 = connect(cluster)
            for number in range(first, objects, CLIENTS):
                s3.put("rest", f"{number:07}", content_of(number))

        connect(cluster).make_bucket("rest")
        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(share, range(CLIENTS)))
        return objects
