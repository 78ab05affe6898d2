"""Eight writers commit, create and rename through the Iceberg catalog while nodes die. Its tables read in every copy."""

import concurrent.futures
import contextlib
import copy
import http.client
import itertools
import random
import threading

import pytest

import wire
from backups import Domain
from catalogs import SCHEMA, Catalog, append_of, ask_token, table
from locations import BUCKET, two_ways
from polling import let_pass, until

WRITERS = 8
SHARED = ["shared-0", "shared-1"]


def catalog_of(cluster, key=None):
    key = key or (cluster.access_key, cluster.secret_key)
    until(lambda: ask_token(cluster.endpoint, client_id=key[0], client_secret=key[1])[0] == 200, "the gateway knows the key", every=0.5)
    return Catalog(cluster.endpoint, BUCKET, key)


class Writers:
    """Notes the status of every change. One without an answer counts as 503."""

    def __init__(self, cluster):
        self.catalog, self.gateways = catalog_of(cluster), [node.endpoint for node in cluster.nodes if node.endpoint]
        self.catalog.begin()
        for name in SHARED:
            self.catalog.create(name)
        # By the commit's file; and by the table's first name, all names that it was to get.
        self.commits, self.names, self.ends = {}, {}, threading.Event()

    def attempt(self, call, *arguments):
        try:
            status = call(*arguments)
        except (OSError, http.client.HTTPException):
            status = 503
        assert status in (200, 204, 409, 503), (arguments, status)
        if status == 503:
            let_pass(0.1, "a writer backs off")
        return status

    def commit(self, catalog, name, word):
        status, loaded = catalog.call("GET", table(name))
        if status != 200:
            return status
        file = f"{loaded['metadata']['location']}/data/{word}"
        try:
            with contextlib.closing(wire.S3(catalog.endpoint, *catalog.key, attempts=1)) as s3:
                s3.put(BUCKET, catalog.key_of(file), word.encode() * 10_000)
        except (wire.Unknown, wire.Refused):
            return 503
        self.commits[file] = 503
        self.commits[file] = catalog.status("POST", table(name), append_of(loaded["metadata"], file))
        return self.commits[file]

    def write(self, writer):
        draw, catalog = random.Random(writer), copy.copy(self.catalog)
        for word in (f"w{writer}-{number}" for number in itertools.takewhile(lambda _: not self.ends.is_set(), itertools.count())):
            catalog.endpoint = draw.choice(self.gateways)
            if draw.random() < 0.85:
                self.attempt(self.commit, catalog, draw.choice(SHARED), word)
                continue
            steps = self.names[word] = [(word, self.attempt(catalog.status, "POST", table(), {"name": word, "schema": SCHEMA}))]
            if steps[0][1] == 200:
                new = draw.choice([f"{word}-renamed", f"{word}-renamed", SHARED[0]])
                steps.append((new, self.attempt(catalog.rename, word, new)))

    @contextlib.contextmanager
    def running(self):
        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(self.write, number) for number in range(WRITERS)]
            try:
                yield
            finally:
                self.ends.set()
                for writer in writers:
                    writer.result()

    def acknowledged(self):
        return {file for file, status in dict(self.commits).items() if status == 200}

    def go_on(self):
        before = len(self.acknowledged())
        until(lambda: len(self.acknowledged()) >= before + 10, "commits are acknowledged")

    def read_all(self, catalog):
        """Checks that every listed table reads, and that nothing has appeared that was refused. Returns the commits' files."""
        files, s3 = set(), wire.S3(catalog.endpoint, *catalog.key)
        for name in catalog.names():
            snapshots = catalog.load(name)["snapshots"]
            assert [it.get("parent-snapshot-id") for it in snapshots[1:]] == [it["snapshot-id"] for it in snapshots[:-1]], name
            files |= {it["manifest-list"] for it in snapshots}
        for file in files:
            assert self.commits[file] != 409 and s3.get(BUCKET, catalog.key_of(file)) == file.rsplit("/", 1)[1].encode() * 10_000, file
        return files


@pytest.mark.seconds(60)
class TestCatalogUnderFaults:
    client = "the catalog under faults"

    def test_nothing_acknowledged_is_lost_nothing_refused_appears_and_a_restore_reads(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=3, storage=3, gateway=2)
        cluster.start(cluster.nodes)
        wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key).make_bucket(BUCKET)
        # The index lies in another shard than the tables.
        cluster.command("shard", "split", "--bucket", BUCKET, "--key", "t")
        writers, domain = Writers(cluster), Domain(cluster, tmp_path)
        with writers.running():
            for gateway in cluster.of_role("gateway") * 2:
                shard = random.choice(cluster.command("shard", "list")["items"])["group"]
                for node in gateway, cluster.leader_of_group(shard):
                    writers.go_on()
                    node.kill()
                    writers.go_on()
                    cluster.start([node])
            backed_up = writers.acknowledged()
            domain.create()
        assert writers.read_all(writers.catalog) >= writers.acknowledged() and 409 in writers.commits.values()
        listed = set(writers.catalog.names()) - set(SHARED)
        for first, steps in writers.names.items():
            certain = [None, *(name for name, status in steps if status < 300)][-1]
            found = [name for name in (first, f"{first}-renamed") if name in listed] or [None]
            assert len(found) == 1 and found[0] in [certain, *(name for name, status in steps if status == 503)], (steps, found)

        cluster.kill_all()
        new = new_cluster(single=True)
        new.start(new.nodes)
        domain.restore(new, "cluster", "--beside")
        assert writers.read_all(catalog_of(new, writers.catalog.key)) >= backed_up

    def test_every_listed_table_reads_after_a_failover_and_takes_commits(self, new_cluster):
        north, south = two_ways(new_cluster, single=True)
        north.replicate_to(south)
        writers, standby = Writers(north.cluster), catalog_of(south.cluster)

        def has_commits():
            status, answer = standby.call("GET", table(SHARED[0]))
            return status == 200 and answer["metadata"]["snapshots"]

        with writers.running():
            until(has_commits, "commits reach the standby")
            writers.go_on()
            north.cluster.kill_all()
        south.cluster.command("replication", "failover", BUCKET)
        assert writers.read_all(standby)
        until(lambda: writers.commit(standby, SHARED[0], "after") == 200, "the new primary takes commits")
