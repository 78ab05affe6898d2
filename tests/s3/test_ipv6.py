"""A small cluster on ::1. `make clients-ipv6` runs all client tests where there is no IPv4 at all."""

import os

import boto3

from cluster import Cluster
from daemons import needs_address


class TestIpv6:
    client = "IPv6"

    def test_a_cluster_serves_objects_and_admits_a_node(self, plinth):
        needs_address("::1", "the cluster is to use it")
        with Cluster(plinth, meta=1, storage=1, host="::1") as cluster:
            assert cluster.endpoint.startswith("http://[::1]:")
            s3 = boto3.Session(cluster.access_key, cluster.secret_key).client("s3", endpoint_url=cluster.endpoint)
            content = os.urandom(1 << 20)
            s3.create_bucket(Bucket="six")
            s3.put_object(Bucket="six", Key="k", Body=content)
            assert s3.get_object(Bucket="six", Key="k")["Body"].read() == content
            cluster.join("s2", "storage")
            status = cluster.command("status")
            assert (status["authoritative"], status["storage"], status["objects"]) == (True, 2, 1), status
            assert [node["address"].rpartition(":")[0] for node in cluster.command("node", "list")["items"]] == ["[::1]"] * 4
            assert all(node.health.startswith("http://[::1]:") for node in cluster.nodes)
