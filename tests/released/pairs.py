"""Gives an archive's cluster a standby of one node, which lacks a backlog and what the release has never sent."""

import base64
import json
import os
import pathlib
import subprocess
import time
from datetime import datetime

import moved
import warehouses
from archives import ArchivedCluster, Callers, Json
from cluster import Cluster, Node
from contents import Contents, body
from polling import until, watch

ACCOUNT = "harbour"
# Its buckets: with a backlog and an undelete, with a table, with moved-in versions, and with versions that were given up.
FILES, TABLES, MOVED, SEALED = "cargo", "cargo-lake", "cargo-moved", "cargo-sealed"
GIVEN_UP = ["first", "second"]
# From the archive's first port. The source's founders lie below it, and the nodes that join above.
PORT_OFFSET = 30


class Standby(Cluster):
    """The standby in the folder of an archive."""

    def __init__(self, plinth: str, root: pathlib.Path, facts: Json) -> None:
        self.plinth, self.folder, self.keep = plinth, root, False
        self.nodes = [Node(plinth, root, {**facts["node"], "config": str(root / "standby/n1/plinth.toml")})]
        self.endpoint, self.profile = facts["node"]["s3"], str(root / facts["profile"])

    def close(self, failed: bool = False) -> None:
        """Leaves the folder, which is the whole archive's."""
        self.kill_all()


def found_standby(program: str, root: pathlib.Path, port: int) -> Json:
    words = ["init", "single", "--data", root / "standby/n1", "--port", port + PORT_OFFSET, "--kms-folder", root / "standby/kms"]
    facts = json.loads(subprocess.run([program, *map(str, words), "--output", "json"], stdout=subprocess.PIPE, check=True).stdout)
    node = {name: facts["nodes"][0][name] for name in ["name", "health", "s3"]}
    return {"node": node, "profile": str(pathlib.Path(facts["profile"]).relative_to(root))}


def await_copy(standby: Cluster, offset_seconds: int = 0) -> Json:
    """Returns the standby's status once it says that it has everything from before now."""
    now = time.time() + offset_seconds

    def is_complete(pair: Json) -> bool:
        return bool(pair["complete_until"]) and datetime.fromisoformat(pair["complete_until"]).timestamp() > now

    status: Json = watch(lambda: standby.command("site", "status")["pair"], is_complete, "the standby has caught up", 120, every=0.3)
    return status


def pair(cluster: ArchivedCluster, standby: Standby) -> None:
    secret = cluster.folder / "pair.secret"
    both = ["--account", ACCOUNT, "--secret-file", secret]
    standby.command("site", "pair", "hanoi", "--as", "standby", "--url", cluster.endpoint, "--place", "VN/hanoi", *both)
    cluster.command("site", "pair", "saigon", "--as", "source", "--url", standby.endpoint, "--place", "VN/saigon", *both)
    secret.unlink()


def give_up(contents: Contents) -> None:
    """Versions of SSE-C can't replicate."""
    command, credentials = contents.cluster.command, contents.callers.credentials
    credentials["shipper"] = {**credentials[ACCOUNT], "customer_key": base64.b64encode(os.urandom(32)).decode()}
    for key in GIVEN_UP:
        contents.put(f"/{SEALED}/{key}", 5000, who="shipper")
    until(lambda: len(command("replication", "show", SEALED)["failed"]) == len(GIVEN_UP), "the versions have failed")
    command("replication", "retry", SEALED, "--give-up")


def add_pair(contents: Contents, standby: Standby) -> None:
    """Ends with the standby killed, and a backlog of files, a table's commit and a delete marker."""
    cluster, there = contents.cluster, Callers(standby.endpoint, contents.callers.credentials)
    contents.add_key(ACCOUNT, "--account", ACCOUNT)
    for bucket in FILES, TABLES, SEALED:
        contents.versioned_bucket(bucket, ACCOUNT)
    for key in ["sent", "undeleted", "deleted"]:
        contents.put(f"/{FILES}/{key}", 5000, who=ACCOUNT)
    catalog = warehouses.catalog_of(contents.callers, TABLES, ACCOUNT)
    catalog.begin()
    warehouses.append(catalog, "ships", range(5))
    standby.start(standby.nodes)
    pair(cluster, standby)
    await_copy(standby)
    marker = contents.send("DELETE", f"/{FILES}/undeleted", who=ACCOUNT)[1]["x-amz-version-id"]
    await_copy(standby)
    contents.send("DELETE", f"/{FILES}/undeleted", {"versionId": marker}, who=ACCOUNT)
    give_up(contents)
    moved.move_in(contents, MOVED, ACCOUNT)
    await_copy(standby)
    wanted = {f"/{FILES}/sent": 200, f"/{FILES}/deleted": 200, f"/{SEALED}/{GIVEN_UP[0]}": 404}
    # Level 19 sends no undelete.
    wanted |= {f"/{FILES}/undeleted": 404} if cluster.command("upgrade", "status")["feature_level"] == 19 else {}
    assert {path: there.status(path, ACCOUNT) for path in wanted} == wanted
    standby.kill_all()

    for key, size in {"inline": 10, "striped": 70_000}.items():
        contents.put(f"/{FILES}/backlog/{key}", size, {"x-amz-tagging": "state=late"}, ACCOUNT)
    contents.send("DELETE", f"/{FILES}/deleted", who=ACCOUNT)
    warehouses.append(catalog, "ships", range(5, 8))
    for key in ["undeleted", "deleted"]:
        contents.read(f"/{FILES}/{key}", who=ACCOUNT)
    contents.read(f"/{FILES}", {"versions": ""}, who=ACCOUNT)
    warehouses.read_files(contents, TABLES, ACCOUNT)


def add_tail(contents: Contents) -> None:
    """Adds to the backlog a version that is only in the logs."""
    contents.send("PUT", f"/{FILES}/backlog/tail", body=body("tail", 5000), who=ACCOUNT)
    contents.read(f"/{FILES}/backlog/tail", who=ACCOUNT)
