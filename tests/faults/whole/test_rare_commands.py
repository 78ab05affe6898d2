"""Commands that a sound cluster can only refuse, each on the day that it is meant for."""

import os

import wire
from backups import Domain
from polling import until

SECONDS_MAX = 120


def connect(cluster, key=None):
    secrets = (key["access_key"], key["secret_key"]) if key else (cluster.access_key, cluster.secret_key)
    return wire.S3(cluster.endpoint, *secrets, attempts=wire.ATTEMPTS_MAX)


def fill(s3):
    objects = {f"o{index}": os.urandom(30_000) for index in range(8)}
    s3.make_bucket("kept")
    for key, content in objects.items():
        s3.put("kept", key, content)
    return objects


def contents(s3):
    return {key: s3.get("kept", key) for key in s3.keys("kept")}


class TestRareCommands:
    client = "rare commands"

    def test_a_drain_and_a_repack_are_called_off(self, new_cluster):
        cluster = new_cluster(meta=1, storage=4, options=["--segment-mib", 16, "--code", "2+1"])
        cluster.start(cluster.nodes)
        command, s3, gateway = cluster.command, connect(cluster), cluster.node("g1")
        objects = fill(s3)
        # Gateways do the work, so none of it can end before it is called off.
        gateway.stop()
        command("layout", "plan", "--code", "1+2", "--repack", "--apply")
        assert command("job", "cancel", "repack", "--reason", "a test")["state"] == "cancelled"
        for noun, name, disk in (("node", "s4", "s4/d0"), ("disk", "s1/d0", "s1/d0")):
            command(noun, "drain", name)
            assert command("disk", "show", disk)["state"] == "DRAINING"
            command("disk", "return", disk)
            assert command("disk", "show", disk)["state"] == "UP"
        cluster.start([gateway])
        assert contents(s3) == objects

    def test_the_log_keeps_a_word_of_a_command_that_looks_like_the_id_of_a_node(self, new_cluster):
        cluster = new_cluster(meta=1, storage=1)
        cluster.start(cluster.nodes)
        connect(cluster).make_bucket("kept")
        cluster.command("shard", "split", "--bucket", "kept", "--key", "n002")
        log = cluster.node("m1").log_tail
        until(lambda: "plinth shard split" in log(200), "the command is logged")
        assert "--key n002" in log(200)

    def test_one_voter_of_three_goes_on_alone(self, new_cluster):
        cluster = new_cluster(meta=3, storage=1)
        cluster.start(cluster.nodes)
        s3, left = connect(cluster), cluster.node("m3")
        objects = fill(s3)
        written = cluster.command("raft", "status")["items"]

        def has_all():
            own = {row["group"]: row["applied"] for row in cluster.command("raft", "status")["items"] if row["node"] == left.name}
            return all(own.get(row["group"], 0) >= row["applied"] for row in written)

        until(has_all, "the voter that will be left has every write", SECONDS_MAX)
        for node in cluster.of_role("meta"):
            node.kill()
        code, answer = cluster.offline("raft", "recover", "--config", left.config, "--confirm", "plinth")
        assert code == 0, answer
        cluster.start([left])
        until(cluster.node("g1").is_ready, "the gateway finds it", SECONDS_MAX)
        assert contents(s3) == objects

    def test_an_account_is_restored_and_then_forgotten(self, new_cluster, tmp_path):
        cluster = new_cluster(single=True)
        cluster.start(cluster.nodes)
        cluster.command("account", "create", "sales")
        s3, domain = connect(cluster, cluster.command("key", "create", "--account", "sales")), Domain(cluster, tmp_path)
        objects = fill(s3)
        domain.create()
        s3.put("kept", "o0", b"ransom")
        domain.restore(cluster, "account", "sales", "--at", "now", "--confirm", "sales")
        assert contents(s3) == objects
        [bucket] = domain.run("forget", "account", "sales")["buckets"]
        assert list((domain.repository / "keks").glob(f"{bucket['id']}-*"))
        domain.run("forget", "account", "sales", "--confirm", "sales")
        assert not list((domain.repository / "keks").glob(f"{bucket['id']}-*"))
