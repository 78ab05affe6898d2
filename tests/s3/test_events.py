"""Bucket notifications from real gateways to a webhook and to real brokers, and `plinth event`."""

import contextlib
import itertools
import json
import os
import pathlib
import threading
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import boto3
import pytest

import sinks
import wire
from cluster import Cluster
from polling import let_pass, until

OUTAGE_SECONDS = 600 if os.environ.get("PLINTH_FULL") else 2
EVENTS = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]


@contextlib.contextmanager
def cluster_with(plinth, folder, targets, **shape):
    """A running cluster whose gateways have these targets, and one bucket for each, of the same name."""
    cluster, secret = Cluster(plinth, **(shape or {"single": True})), folder / "secret"
    secret.touch(mode=0o600)
    secret.write_text(sinks.SECRET + "\n")
    for node in cluster.of_role("gateway") + cluster.of_role("all"):
        with pathlib.Path(node.config).open("a") as config:
            for name, settings in targets.items():
                lines = {"name": name, "accounts": ["*"], "secret_file": str(secret), **settings}
                config.write("\n[[gateway.event_targets]]\n")
                config.writelines(f"{key} = {json.dumps(value)}\n" for key, value in lines.items() if value)
    with cluster:
        cluster.s3 = lambda **more: wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key, **more)
        keys = {"aws_access_key_id": cluster.access_key, "aws_secret_access_key": cluster.secret_key}
        client = boto3.client("s3", "us-east-1", endpoint_url=cluster.endpoint, **keys)
        for name in targets:
            rules = [{"Id": "all", "QueueArn": f"arn:aws:sqs:::{name}", "Events": EVENTS}]
            client.create_bucket(Bucket=name)
            client.put_bucket_notification_configuration(Bucket=name, NotificationConfiguration={"QueueConfigurations": rules})
            assert client.get_bucket_notification_configuration(Bucket=name)["QueueConfigurations"] == rules
        yield cluster


def backlog(cluster, target):
    return next(row for row in cluster.command("event", "list")["items"] if row["target"] == target and row["account"])


def drain(cluster, target):
    until(lambda: backlog(cluster, target)["events"] == 0, f"{target} has all events", 120)


def objects(messages):
    return [record["s3"]["object"] for message in messages for record in message.get("Records", [])]


def assert_whole_and_in_order(messages, written):
    """Each key was written with the sizes 1, 2, 3 and so on. Copies may come at any time."""
    firsts = {}
    for told in objects(messages):
        firsts.setdefault(urllib.parse.unquote_plus(told["key"]), {}).setdefault(told["sequencer"], told["size"])
    assert {key: list(sizes.values()) for key, sizes in firsts.items()} == {key: [*range(1, n + 1)] for key, n in written.items()}
    assert all(list(sizes) == sorted(sizes) for sizes in firsts.values())


@pytest.mark.seconds(20)
class TestWebhooks:
    client = "notifications"

    def test_an_outage_under_load_and_killed_gateways_lose_and_reorder_nothing(self, plinth, tmp_path):
        with contextlib.ExitStack() as stack:
            hook = stack.enter_context(contextlib.closing(sinks.Webhook()))
            cluster = stack.enter_context(cluster_with(plinth, tmp_path, {"hook": hook.settings}, meta=1, storage=3, gateway=2))
            first, second = cluster.of_role("gateway")
            early, written, stop = [], {}, threading.Event()

            def read_at_once(message):
                for told in objects([message]):
                    with contextlib.closing(cluster.s3()) as s3:
                        if len(s3.get_or_none("hook", urllib.parse.unquote_plus(told["key"])) or b"") < told["size"]:
                            early.append(told)

            def write(writer):
                s3 = cluster.s3()
                for key in itertools.takewhile(lambda _: not stop.is_set(), itertools.cycle(f"{writer} é/{n}" for n in "abc")):
                    s3.put("hook", key, b"x" * (written.get(key, 0) + 1))
                    written[key] = written.get(key, 0) + 1
                    stop.wait(0.03)

            hook.inspect = read_at_once
            with ThreadPoolExecutor(4) as pool:
                writers = [pool.submit(write, writer) for writer in range(4)]
                try:
                    until(lambda: len(hook.received) > 30, "events arrive")
                    hook.status, end = 503, time.monotonic() + OUTAGE_SECONDS
                    until(lambda: "503" in (backlog(cluster, "hook")["error"] or ""), "operators see why")
                    stop.wait(end - time.monotonic())
                finally:
                    stop.set()
                [writer.result() for writer in writers]
            meta = cluster.of_role("meta")[0]
            until(lambda: sum(meta.metric("plinth_event_backlog_age_seconds")) > 0, "the metrics show the backlog")
            # The webhook is back, but slow: the second gateway dies with the lease, in the middle of the backlog.
            first.kill()
            hook.inspect, hook.status, before = lambda _: let_pass(1, "the webhook is slow"), 200, len(hook.received)
            until(lambda: len(hook.received) > before, "the other gateway delivers")
            second.kill()
            cluster.start([first])
            assert backlog(cluster, "hook")["events"] > 0
            hook.inspect = read_at_once
            drain(cluster, "hook")
            assert_whole_and_in_order(hook.received, written)
            assert not early

    def test_operators_test_drop_and_replay_and_a_full_queue_refuses_only_its_own(self, plinth, tmp_path):
        with contextlib.ExitStack() as stack:
            good, dead = (stack.enter_context(contextlib.closing(sinks.Webhook(tls))) for tls in (sinks.certify(tmp_path), None))
            (tmp_path / "other").mkdir()
            forged = {**good.settings, "ca_certificate": str(sinks.certify(tmp_path / "other")[0])}
            targets = {"good": good.settings, "dead": {**dead.settings, "backlog_bytes_max": 4096}, "forged": forged}
            dead.status = 500
            cluster = stack.enter_context(cluster_with(plinth, tmp_path, targets))
            s3 = cluster.s3()
            assert cluster.command("event", "test", "good")["delivered"]
            assert "500" in cluster.command("event", "test", "dead", wanted=8)["error"]
            assert "certificate" in cluster.command("event", "test", "forged", wanted=8)["error"]
            assert all(row["account"] for row in cluster.command("event", "list")["items"]), "tests leave no row"
            until(lambda: backlog(cluster, "dead")["error"], "a gateway has tried")
            taken = next(n for n in range(99) if s3.once("PUT", "/dead/k", "", b"x" * (n + 1), {})[0] == 503)
            assert len(s3.get("dead", "k")) == taken and backlog(cluster, "dead")["used_ratio"] >= 1
            assert "E701" in json.dumps(cluster.command("status"))
            s3.put("good", "k", b"x")
            drain(cluster, "good")
            assert_whole_and_in_order(good.received, {"k": 1})
            assert {message["Bucket"] for message in good.received if message.get("Event") == "s3:TestEvent"} == {"good", ""}
            for options in (["--dry-run"], []):
                assert cluster.command("event", "drop", "dead", *options)["events"] == taken + 1
            assert "E701" not in json.dumps(cluster.command("status"))
            dead.status = 200
            s3.put("dead", "later", b"x")
            drain(cluster, "dead")
            assert_whole_and_in_order(dead.received, {"later": 1})
            account = backlog(cluster, "dead")["account"]
            assert cluster.command("event", "replay", "dead", "--account", account, "--since", "1h")["events"] == taken + 2
            drain(cluster, "dead")
            assert_whole_and_in_order(dead.received, {"k": taken, "later": 1})
            cluster.command("event", "drop", "unknown", wanted=5)


class TestBrokers:
    client = "notifications"

    def check(self, plinth, request, folder, kind, nowhere):
        with contextlib.closing(kind(folder, request.config.getoption("tools"), sinks.certify(folder))) as broker:
            broker.start()
            targets = {"broker": broker.settings, "denied": {**broker.settings, "user": "nobody"}}
            with cluster_with(plinth, folder, targets) as cluster:
                s3, written = cluster.s3(), {}

                def write(rounds):
                    for key in [f"k {n}" for n in range(10)] * rounds + ["é" * 512]:
                        written[key] = written.get(key, 0) + 1
                        s3.put("broker", key, b"x" * written[key])

                write(2)
                until(lambda: nowhere in (backlog(cluster, "broker")["error"] or ""), "what nothing stores is not confirmed")
                broker.prepare()
                drain(cluster, "broker")
                assert backlog(cluster, "denied")["events"] == 1
                write(1)
                broker.kill()
                write(2)
                until(lambda: backlog(cluster, "broker")["error"], "the outage shows")
                broker.start()
                drain(cluster, "broker")
                assert_whole_and_in_order(broker.messages(), written)

    @pytest.mark.system
    def test_nats_stores_every_event_in_order_across_its_crash(self, plinth, request, tmp_path):
        self.check(plinth, request, tmp_path, sinks.Nats, "no JetStream stream")

    @pytest.mark.system
    @pytest.mark.seconds(30)
    def test_rabbitmq_stores_every_event_in_order_across_its_crash(self, plinth, request, tmp_path):
        self.check(plinth, request, tmp_path, sinks.Amqp, "NO_ROUTE")

    def test_a_mock_of_kafka_gets_each_key_in_one_partition_in_order(self, plinth, tmp_path):
        kafka, written = sinks.MockKafka(), {f"k{n}": 3 for n in range(20)}
        with cluster_with(plinth, tmp_path, {"broker": kafka.settings}) as cluster, ThreadPoolExecutor(10) as pool:
            list(pool.map(lambda key: [cluster.s3().put("broker", key, b"x" * size) for size in (1, 2, 3)], written))
            drain(cluster, "broker")
        records = kafka.records(61)
        assert_whole_and_in_order([json.loads(record.value()) for record in records], written)
        places = {(record.key().decode(), record.partition()) for record in records}
        assert sorted(key for key, _ in places) == sorted(f"broker/{key}" for key in ["", *written])
        assert len({partition for _, partition in places}) > 1
