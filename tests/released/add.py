#!/usr/bin/env python3
"""Adds the archive of a release: add.py PROGRAM NAME. PROGRAM is the release's own, NAME its commit or version."""

import json
import os
import pathlib
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time

TESTS = pathlib.Path(__file__).parents[1]
sys.path[1:1] = [str(folder) for folder in [TESTS, TESTS / "tiers", TESTS / "s3", TESTS / "faults", *TESTS.glob("faults/*/")]]

import agents  # noqa: E402
import archives  # noqa: E402
import cleaned  # noqa: E402
import controls  # noqa: E402
import metering  # noqa: E402
import moved  # noqa: E402
import outage  # noqa: E402
import packs  # noqa: E402
import pairs  # noqa: E402
import spread  # noqa: E402
import trails  # noqa: E402
import warehouses  # noqa: E402
from archives import AUDITOR, ArchivedCluster, Callers, Json, stripped  # noqa: E402
from backups import Domain  # noqa: E402
from contents import Contents  # noqa: E402

# Each archive has 100 ports from here on, below those that other tests draw.
FIRST_PORT = 10100
HOST_NAME = "localhost"
ARCHIVE_BYTES_MAX = 4 << 20
# Making an archive and testing it must fall into one month of usage.
MONTH_LEFT_SECONDS_MIN = 3600


def level_of(program: str) -> int:
    """The first release does not tell its feature level."""
    done = subprocess.run([program, "--output", "json", "version"], capture_output=True)
    return json.loads(done.stdout).get("feature_level", 1) if done.returncode == 0 else 1


def found(program: str, root: pathlib.Path, level: int, port: int) -> Json:
    words = ["init", "cluster", "--dir", root / "nodes", "--base-port", port, "--meta", 3, "--storage", 3, "--gateway", 1]
    words += ["--segment-mib", 16, "--capacity-mib", 1024, "--output", "json"]
    words += ["--shards", 2, "--kms-folder", root / "kms"] if level >= 10 else []
    words += ["--nvme-disks", 1] if level >= 18 else []
    return json.loads(subprocess.run([program, *map(str, words)], stdout=subprocess.PIPE, check=True).stdout)


def fill(contents: Contents, level: int, standby: pairs.Standby | None) -> list[Domain]:
    """Writes all that a feature level can store. Returns the backup domains, if the level has backups."""
    cluster = contents.cluster
    domain = Domain(cluster, cluster.folder / "backup") if level >= 10 else None
    domains = [domain] if domain else []
    if level >= 18:
        spread.add_pools(contents)
        controls.add_complete_erasure(contents)
    if level >= 20:
        outage.add_pool(contents)
    if level >= 21:
        packs.add_packs(contents)
    contents.add_objects(level)
    if domain:
        # Once as rows of a full backup, the rest as changes.
        domain.create()
        contents.add_encrypted()
        contents.add_versions()
        contents.add_locks()
        contents.add_users()
    if level >= 18:
        metering.add_usage(contents)
        controls.add_labels_and_shares(contents)
        spread.add_shards(contents)
    if standby:
        warehouses.add_warehouse(contents)
        contents.moved = moved.move_in(contents, moved.MOVED, "root")
        pairs.add_pair(contents, standby)
    if level >= 20:
        domains.append(agents.hand_over(cluster, domain))
        cleaned.add_cleaned_table(contents)
        outage.add_narrow_stripes(contents)
    if level >= 18:
        controls.add_roles(contents)
        controls.add_open_data(contents)
        trails.add_segments_and_export(cluster)
    # An orderly stop writes the databases' tables and the disks' checkpoints.
    cluster.start(cluster.stop_all())
    if level >= 18:
        spread.add_last_split(contents)
        controls.add_open_acts(contents)
    if standby:
        pairs.add_tail(contents)
    contents.add_tail()
    return domains


def make(program: str, root: pathlib.Path, port: int) -> Json:
    """Founds and fills a cluster, kills it, and returns the description."""
    level = level_of(program)
    facts = found(program, root, level, port)
    cluster = ArchivedCluster(program, root, facts["nodes"])
    cluster.give_ports_from(port)
    callers = Callers(cluster.endpoint, {"root": {name: facts[name] for name in ["access_key", "secret_key"]}})
    cluster.node("g1").settings = archives.BEHIND_PROXY if level >= 10 else {}
    contents, more = Contents(cluster, callers), {}
    if level >= 19:
        more["standby"] = pairs.found_standby(program, root, port)
    standby = pairs.Standby(program, root, more["standby"]) if more else None
    try:
        cluster.start(cluster.nodes)
        domains = fill(contents, level, standby)
        reads = [{**read, "answer": callers.answer(read["request"])} for read in contents.reads]
        ask = cluster.by(AUDITOR).command
        commands = [{"words": words, "answer": stripped(ask(*words), without)} for words, without in contents.commands]
        if level >= 19:
            catalog = warehouses.catalog_of(callers, warehouses.WAREHOUSE, warehouses.OWNER)
            more |= {"warehouse": warehouses.loaded(catalog), "moved": contents.moved}
        if level >= 21:
            more["packs"] = packs.add_unswitched_pack(cluster)
        for domain in domains:
            domain.create()
        if level >= 20:
            more |= {"cleaned": cleaned.describe(cluster, callers), "agents": agents.describe(cluster, domains)}
            more["narrow"] = outage.describe(cluster)
            outage.assert_narrow(more["narrow"])
        if level >= 18:
            more |= {"trail": trails.describe(cluster), "usage": metering.add_unreported_read(contents)}
    finally:
        for running in filter(None, [cluster, standby]):
            running.kill_all()
    (root / archives.CREDENTIALS).write_text(json.dumps(callers.credentials, indent=1) + "\n")
    nodes = [{"name": node.name, "health": node.health, "s3": node.endpoint} for node in cluster.nodes]
    facts = {"level": level, "made": int(time.time()), "port": port, "nodes": nodes}
    return {**facts, **more, "uploads": contents.uploads, "commands": commands, "reads": reads}


def pack(root: pathlib.Path, name: str, private_words: list[str]) -> None:
    """Moves the keys apart, and packs the rest. Fails if a file tells of this machine."""
    keys = root.with_name("keys")
    for file in [file for file in root.rglob("*") if file.is_file()]:
        # Logs for people: the nodes' and RocksDB's. Join tokens are used up.
        if file.parent == root and file.suffix in (".log", ".token") or file.name.startswith("LOG"):
            file.unlink()
            continue
        if file.suffix == ".toml":
            file.write_text(file.read_text().replace(str(root), archives.ROOT))
        if file.name == "drives.toml":
            file.write_text(re.sub(r"(?m)^(model|serial) = .*", r'\1 = "unknown"', file.read_text()))
        content = file.read_bytes()
        is_key = file.suffix == ".key" or file.name == archives.CREDENTIALS
        for word in private_words + ([] if is_key else ["PRIVATE KEY"]):
            if word.encode() in content:
                sys.exit(f"{file.relative_to(root)} holds {word!r}: nothing was added")
        if file.suffix == ".seg":
            # Segments are mostly zeros, which the test then need not unpack.
            subprocess.run(["fallocate", "--dig-holes", file], check=True)
        if is_key:
            moved = keys / file.relative_to(root)
            moved.parent.mkdir(parents=True, exist_ok=True)
            file.rename(moved)
    packed = root.with_name("packed")
    options = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0", "--use-compress-program=xz -9"]
    subprocess.run(["tar", "--create", *options, "--file", packed, "."], cwd=root, check=True)
    if packed.stat().st_size > ARCHIVE_BYTES_MAX:
        sys.exit(f"the archive has {packed.stat().st_size} bytes: nothing was added")
    shutil.copytree(keys, archives.KEYS / name)
    shutil.copyfile(packed, archives.FOLDER / f"{name}.tar.xz")


def text_of(description: Json) -> str:
    """JSON with a line for each item of a list."""

    def field(value: object) -> str:
        is_list = isinstance(value, list) and value
        return "[\n" + ",\n".join(f"  {json.dumps(item)}" for item in value) + "\n ]" if is_list else json.dumps(value)

    return "{\n" + ",\n".join(f' "{name}": {field(value)}' for name, value in description.items()) + "\n}\n"


def main() -> None:
    if len(sys.argv) != 3 or sys.argv[2] in archives.names():
        sys.exit(f"{__doc__}\nAn archive is never made again. There are: {', '.join(archives.names())}")
    if time.gmtime().tm_mon != time.gmtime(time.time() + MONTH_LEFT_SECONDS_MIN).tm_mon:
        sys.exit("the month ends within an hour, which would cut the usage in two: try again then")
    if "PLINTH_MACHINE" not in os.environ:
        # RocksDB writes the host's name into its tables, and commands record their user's.
        os.environ |= {"PLINTH_MACHINE": socket.gethostname(), "USER": "operator", "LOGNAME": "operator", "SUDO_USER": "operator"}
        os.execvp("unshare", ["unshare", "--map-root-user", "--uts", sys.executable, *sys.argv])
    socket.sethostname(HOST_NAME)
    os.environ["PLINTH_PLAIN_HTTP"] = "true"
    program, name = str(pathlib.Path(sys.argv[1]).resolve()), sys.argv[2]
    port = max((archives.description(known)["port"] + 100 for known in archives.names()), default=FIRST_PORT)
    with tempfile.TemporaryDirectory() as scratch:
        root = pathlib.Path(scratch) / "archive"
        root.mkdir()
        description = make(program, root, port)
        # A short name would be found by chance.
        private_words = [scratch, program, os.environ["PLINTH_MACHINE"]]
        pack(root, name, [word for word in private_words if len(word) >= 6 and word != HOST_NAME])
    (archives.FOLDER / f"{name}.json").write_text(text_of(description))


if __name__ == "__main__":
    main()
