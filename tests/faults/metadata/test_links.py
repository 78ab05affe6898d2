"""Voters behind slow or distant links, and a gateway without a majority."""

import concurrent.futures
import contextlib
import os
import pathlib
import time
import tomllib

import pytest

import wire
from polling import until
from relay import Relay

PUTS, PUT_BYTES, WRITERS = 4000, 4000, 16
BITS_PER_SECOND = 20e6


@pytest.fixture
def relayed(new_cluster):
    """A cluster that is not started, and the relay through which each voter is reached."""
    cluster = new_cluster(storage=1)
    with contextlib.ExitStack() as stack:
        relays = {}
        for node in cluster.of_role("meta"):
            address, hidden = tomllib.loads(pathlib.Path(node.config).read_text())["transport"]["listen"], cluster.free_address()
            node.settings |= {"PLINTH__TRANSPORT__LISTEN": hidden, "PLINTH__TRANSPORT__ADVERTISE": address}
            relays[node.name] = stack.enter_context(Relay(cluster.host, *(int(it.rsplit(":", 1)[1]) for it in (address, hidden))))
        yield cluster, relays
        cluster.kill_all()


def client_of(cluster, **options):
    return wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key, **options)


def codes(cluster):
    return [reason["code"] for reason in cluster.command("status")["reasons"]]


def applied(cluster, node):
    rows = cluster.command("raft", "status")["items"]
    return sum(row["applied"] for row in rows if (row["node"], row["group"]) == (node.name, 1))


@pytest.mark.alone
class TestLinks:
    client = "slow links between voters"

    def test_a_voter_that_lags_is_not_counted_on_and_catches_up(self, relayed):
        cluster, relays = relayed
        cluster.start(cluster.nodes)
        client_of(cluster).make_bucket("lag")
        leaders = {cluster.leader_of_group(group) for group in (0, 1)}
        away = next(node for node in cluster.of_role("meta") if node not in leaders)
        away.kill()

        def write(first):
            s3 = client_of(cluster)
            for number in range(first, PUTS, WRITERS):
                s3.put("lag", f"k{number}", os.urandom(PUT_BYTES))

        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(write, range(WRITERS)))
        leader = cluster.leader_of_group(1)
        goal, relay = applied(cluster, leader), relays[away.name]
        assert goal > 0
        relay.round_trip, relay.bits_per_second = 0.08, BITS_PER_SECOND
        away.start()
        until(lambda: away.readiness() is not None, "the voter runs")
        began, least = time.monotonic(), PUTS * PUT_BYTES * 8 / BITS_PER_SECOND
        until(lambda: "M115" in codes(cluster), "status names the lag", seconds=3 * least)
        assert "writes" in cluster.command("node", "stop-check", leader.name, wanted=8)["stops"]
        until(lambda: applied(cluster, away) >= goal, "the voter has caught up", seconds=began + 3 * least - time.monotonic())
        print(f"    caught up in {time.monotonic() - began:.1f} s; the bytes take {least:.1f} s", flush=True)
        until(lambda: not codes(cluster), "status is OK")
        cluster.command("node", "stop-check", leader.name)

    def test_distant_voters_serve_and_a_gateway_without_their_majority_refuses(self, relayed):
        cluster, relays = relayed
        for relay in relays.values():
            relay.round_trip = 0.15
        cluster.start(cluster.nodes)
        s3, content = client_of(cluster), os.urandom(100_000)
        s3.make_bucket("far")
        s3.put("far", "key", content)
        assert s3.get("far", "key") == content

        leader, gateway = cluster.leader_of_group(0), cluster.node("g1")
        others = [node for node in cluster.of_role("meta") if node is not leader]
        for node in others:
            node.pause()
        for _ in range(2):
            began = time.monotonic()
            status, _, _ = s3.once("PUT", "/far/key", "", content, {})
            assert (status, time.monotonic() - began < 3) == (503, True)
            s3.close()
        until(lambda: not gateway.is_ready(), "the gateway is not ready", seconds=3)
        for node in others:
            node.resume()
        cluster.wait_ready([gateway])
        s3.put("far", "key", content)
