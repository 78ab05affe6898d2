"""Bucket notifications from real gateways to a webhook and to real brokers, and `plinth event`."""

import contextlib
import itertools
import json
import os
import pathlib
import socket
import threading
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import boto3
import pytest

import fronts
import kafka_sasl
import loopback
import sinks
import wire
from cluster import Cluster
from polling import let_pass, until
from ports import free_port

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


@contextlib.contextmanager
def behind_bad_brokers(settings):
    """The settings with two more brokers: one refuses connections, and one never answers."""
    with socket.create_server((loopback.HOST, 0), family=loopback.FAMILY) as silent:
        bad = f"{loopback.address(free_port())},{loopback.address(silent.getsockname()[1])}"
        yield {**settings, "url": settings["url"].replace("://", f"://{bad},")}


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
            tls = sinks.certify(tmp_path)
            good, dead = (stack.enter_context(contextlib.closing(sinks.Webhook(files))) for files in (tls, None))
            (tmp_path / "other").mkdir()
            forged = {**good.settings, "ca_certificate": str(sinks.certify(tmp_path / "other")[0])}
            targets = {"good": good.settings, "dead": {**dead.settings, "backlog_bytes_max": 4096}, "forged": forged}
            gcm, cbc = (stack.enter_context(contextlib.closing(sinks.Webhook(tls, suites))) for suites in (fronts.GCM, fronts.CBC))
            targets |= {"old": gcm.settings, "gcm": {**gcm.settings, "allow_tls12": True}, "cbc": {**cbc.settings, "allow_tls12": True}}
            dead.status = 500
            cluster = stack.enter_context(cluster_with(plinth, tmp_path, targets))
            s3 = cluster.s3()
            assert cluster.command("event", "test", "good")["delivered"]
            assert "500" in cluster.command("event", "test", "dead", wanted=8)["error"]
            assert "certificate" in cluster.command("event", "test", "forged", wanted=8)["error"]
            assert "only TLS 1.3 was offered" in cluster.command("event", "test", "old", wanted=8)["error"]
            assert cluster.command("event", "test", "gcm")["delivered"]
            assert "HandshakeFailure" in cluster.command("event", "test", "cbc", wanted=8)["error"]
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

    def check(self, plinth, folder, broker, nowhere, variants, last_fault=None):
        """`variants`: other targets that reach the same broker. `last_fault` gets the cluster and what writes."""
        with contextlib.closing(broker), behind_bad_brokers(broker.settings) as several:
            broker.start()
            variants = {"several": several, **{name: {**broker.settings, **changes} for name, changes in variants.items()}}
            targets = {"broker": broker.settings, "denied": {**broker.settings, "user": "nobody"}, **variants}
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
                for name in variants:
                    assert cluster.command("event", "test", name)["delivered"], name
                write(1)
                broker.kill()
                write(2)
                until(lambda: backlog(cluster, "broker")["error"], "the outage shows")
                broker.start()
                drain(cluster, "broker")
                if last_fault:
                    last_fault(cluster, write)
                    drain(cluster, "broker")
                assert_whole_and_in_order(broker.messages(), written)

    @pytest.mark.system
    def test_nats_stores_every_event_in_order_across_its_crash(self, plinth, request, tmp_path):
        nats = sinks.Nats(tmp_path, request.config.getoption("tools"), sinks.certify(tmp_path))
        with nats.tls_first() as front:
            first = {"url": f"nats://{loopback.address(front.port)}", "tls_first": True}
            self.check(plinth, tmp_path, nats, "no JetStream stream", {"first": first})

    @pytest.mark.system
    @pytest.mark.seconds(45)
    def test_rabbitmq_stores_every_event_in_order_across_its_crash_and_an_alarm(self, plinth, request, tmp_path):
        rabbit = sinks.Amqp(tmp_path, request.config.getoption("tools"), sinks.certify(tmp_path))

        def blocked_connections():
            return rabbit.call("rabbit_networking", "connection_info_all", "[state]").count("blocked")

        def fill_the_disk(cluster, write):
            def refusals():
                lines = cluster.nodes[0].log.read_text().splitlines()
                return sum('"name":"broker"' in line and "blocks publishers: low on disk" in line for line in lines)

            rabbit.call("rabbit_disk_monitor", "set_disk_free_limit", 1 << 60)
            until(lambda: "disk" in rabbit.call("rabbit_alarm", "get_alarms", ""), "the alarm is raised")
            write(1)
            until(lambda: "low on disk" in (backlog(cluster, "broker")["error"] or ""), "operators see the alarm")
            connections, tries = blocked_connections(), refusals()
            until(lambda: refusals() >= tries + 2, "the gateway tries again")
            assert 1 <= blocked_connections() <= connections
            rabbit.call("rabbit_disk_monitor", "set_disk_free_limit", 0)

        self.check(plinth, tmp_path, rabbit, "NO_ROUTE", {"encoded": {"url": rabbit.settings["url"] + "/%2F"}}, fill_the_disk)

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

    def test_kafka_is_reached_by_each_mechanism_of_sasl_and_past_bad_brokers(self, plinth, tmp_path):
        kafka, tls, mechanisms = sinks.MockKafka(), sinks.certify(tmp_path), ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
        with contextlib.ExitStack() as stack:

            def guarded(password, offered):
                ports = stack.enter_context(kafka_sasl.Guarded(kafka.ports, fronts.context_of(tls), password, offered)).ports
                url = "kafka://" + ",".join(map(loopback.address, ports.values()))
                return {"url": url, "topic": "events", "user": kafka_sasl.USER, "ca_certificate": str(tls[0])}

            good = {name.lower(): {**guarded(sinks.SECRET, [name]), "sasl_mechanism": name} for name in mechanisms}
            good["several"] = stack.enter_context(behind_bad_brokers(kafka.settings))
            other = guarded("another password", mechanisms[1:])
            bad = {"unoffered": other, "wrong": {**other, "sasl_mechanism": "SCRAM-SHA-512"}}
            cluster = stack.enter_context(cluster_with(plinth, tmp_path, good | bad))
            for name in good:
                assert cluster.command("event", "test", name)["delivered"], name
            assert "offers SCRAM-SHA-256, SCRAM-SHA-512" in cluster.command("event", "test", "unoffered", wanted=8)["error"]
            assert "SaslAuthenticationFailed" in cluster.command("event", "test", "wrong", wanted=8)["error"]
            assert sinks.SECRET not in cluster.nodes[0].log.read_text()
