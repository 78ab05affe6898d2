"""Two clusters of one node as a pair of sites: what their clients read, what their operators see, and the links between them."""

import contextlib
import pathlib
import re
import shlex
import socket
import subprocess
from collections.abc import Callable, Collection
from typing import Any

from botocore.exceptions import ClientError

import combined
import wire
from agencies import Agency, client_of, status_of
from archives import BEHIND_PROXY, Callers
from catalogs import Catalog
from clients import MIB
from cluster import Cluster, level_of
from locations import Link
from people import attempt
from polling import until, watch
from replicated_tables import Table, options_of
from test_sites import caught_up, sees, site

Json = dict[str, Any]

BUCKET = "orders"
# How long a site may take to act on what it knows. Its rounds take two seconds.
SETTLE_SECONDS_MAX = 45
REFUSAL = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
CUSTOMER_KEY = "a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s="


class Valve(Link):
    """A link that can refuse the replicas of one bucket, while the calls of the pair pass."""

    refused_bucket: str | None = None

    def forward(self, source: socket.socket, sink: socket.socket) -> None:
        with source, contextlib.suppress(OSError):
            while (data := source.recv(MIB)) and not self.is_cut:
                if (bucket := self.refused_bucket) and re.match(f"(PUT|POST|DELETE) /{bucket}/".encode(), data):
                    source.sendall(REFUSAL)
                    while source.recv(MIB):
                        pass
                    break
                sink.sendall(data)
        self.sockets.discard(source)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Site:
    """A cluster, a client of one of the pair's accounts, and the link by which the other site reaches it."""

    def __init__(self, name: str, cluster: Cluster) -> None:
        self.name, self.cluster, self.command, self.link = name, cluster, cluster.command, Valve(cluster.endpoint)
        self.use((cluster.access_key, cluster.secret_key))

    def use(self, key: tuple[str, str]) -> None:
        self.key, self.s3 = key, client_of(self.cluster, key)

    def start(self) -> None:
        self.cluster.start(self.cluster.nodes)

    def upgrade(self, program: str) -> None:
        self.cluster.stop_all()
        self.cluster.plinth = self.cluster.nodes[0].plinth = program
        self.start()
        until(lambda: self.command("upgrade", "status")["can_finalize"], "the node answers")
        assert self.command("upgrade", "finalize", "--confirm", self.command("status")["cluster"])["feature_level"] == level_of(program)

    def put(self, key: str, body: bytes, **more: object) -> str:
        """Returns the id of the version."""
        return str(self.s3.put_object(Bucket=BUCKET, Key=key, Body=body, **more)["VersionId"])

    def put_with_customer_key(self, key: str) -> None:
        """Such a version can't replicate."""
        known = {"access_key": self.key[0], "secret_key": self.key[1], "customer_key": CUSTOMER_KEY}
        Callers(self.cluster.endpoint, {"root": known}).send("PUT", f"/{BUCKET}/{key}", body=b"sealed")

    def delete(self, key: str, **more: object) -> str:
        """Returns the id of the delete marker, or of what was deleted."""
        return str(self.s3.delete_object(Bucket=BUCKET, Key=key, **more)["VersionId"])

    def get(self, key: str, **more: object) -> bytes | int:
        """Returns the bytes, or the status of a refusal."""
        try:
            return bytes(self.s3.get_object(Bucket=BUCKET, Key=key, **more)["Body"].read())
        except ClientError as error:
            return int(error.response["ResponseMetadata"]["HTTPStatusCode"])

    def get_lost(self, key: str) -> bytes | int:
        """As `get`, for an object whose data the test may have destroyed. Status 500 is then a right answer."""
        try:
            return bytes(wire.S3(self.cluster.endpoint, *self.key, attempts=1, reads_lost_data=True).get(BUCKET, key))
        except wire.Refused as refusal:
            return int(refusal.status)

    def contents(self) -> dict[str, bytes | int] | None:
        """What a GET of each listed key answers. None stands for a bucket that can't be listed."""
        try:
            return {key: self.get(key) for key in combined.keys_of(self.s3, BUCKET)}
        except ClientError:
            return None

    def comes_to_serve(self, wanted: object, seconds: float = SETTLE_SECONDS_MAX) -> None:
        watch(self.contents, lambda it: it == wanted, f"{self.name} serves {str(wanted)[:200]}", seconds, every=0.3)

    def write_status(self) -> int:
        return status_of(self.s3.put_object, Bucket=BUCKET, Key="probe", Body=b"probe")

    def comes_to_take_writes(self, seconds: float = SETTLE_SECONDS_MAX) -> None:
        watch(self.write_status, lambda it: it == 200, f"{self.name} takes writes", seconds, every=0.3)

    def delta(self, name: str = "delta") -> Table:
        return Table(self.s3, options_of(self.cluster.endpoint, *self.key), name)

    def catalog(self) -> Catalog:
        return Catalog(self.cluster.endpoint, BUCKET, self.key)

    def append_to_iceberg(self, number: int, name: str = "iceberg") -> None:
        """Creates the table if there is none."""
        import pyarrow

        row = pyarrow.table({"number": [number]})
        self.catalog().pyiceberg().create_table_if_not_exists(f"sales.{name}", row.schema).append(row)

    def iceberg_numbers(self, name: str = "iceberg") -> list[int]:
        return sorted(self.catalog().pyiceberg().load_table(f"sales.{name}").scan().to_arrow()["number"].to_pylist())

    def status(self, *options: str) -> Any:
        return site(self.cluster, *options)

    def sees(self, holds: Callable[[Json], object], what: str) -> Any:
        return sees(self.cluster, holds, what, SETTLE_SECONDS_MAX)

    def catch_up(self) -> Any:
        """Waits until this site, the standby, says that it has everything from before now."""
        return caught_up(self.cluster)

    def gap(self, kind: str) -> Any:
        """Waits for the bucket's gap of this kind, and returns it."""
        return gaps_of(self.sees(lambda it: gaps_of(it, kind), f"{self.name} lists a gap of the kind {kind}"), kind)[0]

    def comes_to_list_no_loss(self) -> None:
        self.sees(lambda it: it["can_take_over"] and not any(gap["is_loss"] for gap in it["gaps"]), f"{self.name} lists no loss")

    def change(self, kind: str) -> Any:
        """Waits for the change of this kind, and returns it."""
        waiting = self.sees(lambda it: kind in [change["kind"] for change in it["changes"]], f"a change of the kind {kind} waits")
        [change] = [change for change in waiting["changes"] if change["kind"] == kind]
        return change

    def accept(self, kind: str) -> None:
        reason = ["--reason", "the other site has confirmed it"] if kind == "erasure" else []
        self.command("site", "accept", self.change(kind)["id"], "--confirm", BUCKET, *reason)

    def fail_over(self, *options: str) -> None:
        self.command("site", "failover", *options)

    def follow(self) -> None:
        """Waits until this site, which has returned, is a standby with all that the active one has."""
        self.sees(lambda it: it["role"] == "standby", f"{self.name} follows")
        self.catch_up()

    def fail_back(self) -> None:
        assert self.command("site", "failback", "--wait", "50s")["pair"]["role"] == "active"

    def drill(self, *options: str) -> tuple[int, Json]:
        """Returns the exit code and the report."""
        report = self.cluster.folder / "drill.json"
        report.unlink(missing_ok=True)
        code, answer = attempt(self.cluster, "site", "drill", "--to", report, "--wait", "90s", *options)
        return code, answer

    def text_of(self, *words: str) -> str:
        """What a command prints for people."""
        return subprocess.run(self.line(*words), capture_output=True, text=True, timeout=60, check=True).stdout

    def line(self, *words: str) -> list[str]:
        return [self.cluster.plinth, "--profile", self.cluster.profile, *words]

    def paste(self, advice: str, start: str) -> Any:
        """Runs the command in a text that begins with these words, as it stands there up to the end of its clause."""
        found = re.search(rf"plinth ({start}\b.*?)(?:[,;:)`\n]|\.(?:\s|$)| (?:at|here|there|and|or|to)\b|$)", advice)
        assert found, f"{advice!r} names no plinth {start}"
        return self.command(*shlex.split(found[1]))


def gaps_of(status: Json, kind: str) -> list[Json]:
    return [gap for gap in status["gaps"] if (gap["subject"], gap.get("kind")) == (BUCKET, kind)]


class Pair:
    """Hanoi has the account `sales`. After `join`, Saigon is its standby."""

    def __init__(
        self, new_cluster: Callable[..., Cluster], folder: pathlib.Path, settings: Json | None = None, **programs: str,
    ) -> None:
        """`settings` hold at both sites. `programs` names, by site, another program than the one under test."""
        self.folder = folder
        self.hanoi, self.saigon = self.sites = [
            Site(name, new_cluster(single=True, **({"program": programs[name]} if name in programs else {})))
            for name in ("hanoi", "saigon")
        ]
        for one in self.sites:
            one.cluster.nodes[0].settings |= BEHIND_PROXY | (settings or {})
            one.cluster.nodes[0].start()
        for one in self.sites:
            one.cluster.wait_ready()
        self.sales = self.add_account("sales")

    def add_account(self, name: str) -> Agency:
        """Makes an account in Hanoi. From now on the clients of both sites are its."""
        agency = Agency(self.hanoi.cluster, name)
        for one in self.sites:
            one.use(agency.key)
        return agency

    def pairing(self, own: Site, side: str, accounts: Collection[str] = ("sales",)) -> list[str]:
        """The words of the command that pairs a site."""
        [other] = [one for one in self.sites if one is not own]
        words = ["site", "pair", other.name, "--as", side, "--url", other.link.url, "--secret-file", str(self.folder / "pair.secret")]
        return words + [word for account in accounts for word in ("--account", account)]

    def join(self, accounts: Collection[str] = ("sales",), standby: Site | None = None) -> None:
        standby = standby or self.saigon
        [source] = [one for one in self.sites if one is not standby]
        standby.command(*self.pairing(standby, "standby", accounts))
        source.command(*self.pairing(source, "source", accounts))

    def begin(self, objects: dict[str, bytes], **options: object) -> tuple[Site, Site]:
        """Makes the bucket, pairs the sites and waits for the copy. Returns Hanoi and Saigon."""
        self.sales.bucket(BUCKET, objects, **options)
        self.join()
        self.saigon.catch_up()
        return self.hanoi, self.saigon

    def cut(self) -> None:
        for one in self.sites:
            one.link.is_cut = True

    def heal(self) -> None:
        for one in self.sites:
            one.link.refused_bucket = None
            one.link.heal()


def assert_equal_once_caught_up(active: Site, standby: Site) -> None:
    """The promise of `complete_until`, where no gap is to be expected."""
    status = standby.catch_up()
    assert (there := standby.contents()) == (here := active.contents()), f"{standby.name} serves {there} and not {here}; it says {status}"


def assert_equal_or_listed(active: Site, standby: Site) -> None:
    """The same promise, where a gap may stand for the keys that differ."""
    status, here, there = standby.catch_up(), active.contents() or {}, standby.contents() or {}
    differing = [key for key in here | there if here.get(key) != there.get(key)]
    counted = sum(gap.get("count") or 0 for gap in status["gaps"] if gap["subject"] == BUCKET)
    assert len(differing) <= counted, f"{differing} differ; {standby.name} says {status}"
