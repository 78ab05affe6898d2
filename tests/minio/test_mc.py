"""A day's work with MinIO's client, with its default settings."""

import json
import os
import pathlib
import shlex
import subprocess

import urllib3

from cluster import Cluster


def test_a_days_work_with_mc(request, plinth, tmp_path):
    program = pathlib.Path(request.config.getoption("tools")) / "minio" / "bin" / "mc"
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "MC_UPDATE": "off"}

    def mc(line):
        done = subprocess.run([program, *shlex.split(line)], env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, f"mc {line}: {done.stdout} {done.stderr}"
        return done.stdout

    files = {"a b+é.txt": b"text", "deep/empty": b"", "deep/parts": os.urandom(20 << 20)}
    for name, content in files.items():
        (tmp_path / "up" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "up" / name).write_bytes(content)
    with Cluster(plinth, single=True) as cluster:
        mc(f"alias set p {cluster.endpoint} {cluster.access_key} {cluster.secret_key}")
        for line in [
            "mb p/day", "mb --with-lock p/locked", "mirror up p/day", "cp -r p/day/ p/locked/copy/", "version enable p/day",
            "cp --attr a=b --tags c=d up/deep/empty p/day/k", "mv p/day/k p/day/moved", "undo p/day/k", "stat p/day/k", "stat p/day",
            "tag set p/day team=one", "tag set p/day/k e=f", "tag remove p/day/k", "encrypt set sse-s3 p/day", "encrypt info p/day",
            "ilm rule add --prefix tmp/ --expire-days 3 --noncurrent-expire-days 1 p/day", "ilm rule ls p/day",
            "retention set governance 1d p/locked/copy/deep/empty", "retention clear p/locked/copy/deep/empty",
            "legalhold set p/locked/copy/deep/empty", "legalhold clear p/locked/copy/deep/empty",
            "retention set --default governance 1d p/locked", "ls --versions -r p/day", "ls --incomplete p/day", "du p/day", "tree p/day",
            "find p/day --name '*.txt'", "anonymous get p/day", "mirror p/day/deep down",
        ]:
            mc(line)
        assert (tmp_path / "down" / "parts").read_bytes() == files["deep/parts"]
        assert mc("diff up p/locked/copy") == ""
        link = json.loads(mc("share download --json 'p/day/a b+é.txt'"))["share"]
        assert urllib3.request("GET", link).data == b"text"
        mc("rm -r --force --versions --bypass p/locked")
        mc("rb --force p/day p/locked")
        assert mc("ls p") == ""
