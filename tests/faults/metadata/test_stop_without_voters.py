"""A graceful stop does not wait for a node's background requests to metadata nodes that are gone."""

import time

import pytest

from combined import connect, second_set, split
from polling import let_pass

# Above the 2 s in which a node tries to say goodbye and to sign its trail, and below the 10 s of a background request.
STOP_SECONDS_MAX = 6


@pytest.mark.alone
@pytest.mark.parametrize(("stopping", "gone"), [("m1", "m2"), ("s1", "m1")])
def test_a_node_stops_while_its_background_request_has_no_answer(new_cluster, stopping, gone):
    cluster = new_cluster(meta=1, storage=1)
    cluster.start(cluster.nodes)
    connect(cluster).create_bucket(Bucket="lake")
    second_set(cluster)
    cluster.command("shard", "move", split(cluster, "lake", "m"), "--to", 2, "--wait")
    node = cluster.node(stopping)
    node.stop()
    cluster.start([node])
    cluster.node(gone).kill()
    let_pass(11, "the leader counts the shards, and a storage node reports its disks, every 10 s from the start")
    began = time.monotonic()
    assert node.stop() == 0
    assert time.monotonic() - began < STOP_SECONDS_MAX
