"""Nodes size their budgets and threads by their machine, keep within them, and are not held up by the reader of their log."""

import asyncio
import base64
import contextlib
import hashlib
import json
import os
import pathlib
import socket
import subprocess
import threading
import tomllib
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

import wire
from load import MIB
from polling import let_pass, polls, until
from test_overload import peak_mib

CROWD = 500
PIECE_BYTES = 32 << 10
PIECES_PER_SECOND = 8


def connect(cluster, key=None):
    """A client that never retries, so that each refusal shows."""
    key = key or {"access_key": cluster.access_key, "secret_key": cluster.secret_key}
    return wire.S3(cluster.endpoint, key["access_key"], key["secret_key"], attempts=1)


def new_account(cluster, name):
    """The client of a new account, which has a bucket of its own name."""
    cluster.command("account", "create", name)
    s3 = connect(cluster, cluster.command("key", "create", "--account", name))
    s3.make_bucket(name)
    return s3


@contextlib.contextmanager
def uploading(s3, path, first, piece, pause):
    """An upload that never ends: `first`, and then `piece` again and again."""
    head = f"PUT {s3.presigned('PUT', path, 600)} HTTP/1.1\r\nhost: {s3.host}\r\ncontent-length: {4096 * MIB}\r\n\r\n"

    def send():
        with contextlib.suppress(OSError):
            connection.sendall(head.encode() + first)
            while True:
                connection.sendall(piece)
                let_pass(pause, "the client is slow")

    with socket.create_connection(s3.socket_address) as connection:
        sender = threading.Thread(target=send)
        sender.start()
        try:
            yield
        finally:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            sender.join()


def shown(node, *options):
    words = [*node.launcher, node.plinth, "config", "show", "--config", node.config, *options]
    return subprocess.run(words, env=os.environ | node.settings, capture_output=True, text=True, check=True).stdout


def chosen(node):
    return json.loads(shown(node, "--effective", "--output", "json"))["chosen"]


def seeing_memory_max(folder, limit, name="memory.max"):
    """A launcher whose process finds this limit on its control group. Nothing enforces it."""
    (folder / "groups").mkdir()
    (folder / "groups" / name).write_text(f"{limit}\n")
    return ["unshare", "--mount", "sh", "-c", f'mount --bind {folder}/groups /sys/fs/cgroup && exec "$@"', "sh"]


def threads_of(node, name):
    """The CPU ticks of each thread whose name begins so."""
    stats = [task.joinpath("stat").read_text() for task in pathlib.Path(f"/proc/{node.pid}/task").iterdir()]
    return [sum(map(int, stat.rpartition(")")[2].split()[11:13])) for stat in stats if f"({name}" in stat]


def queued_bytes(port):
    """What the kernel holds in the sockets with this local port, in both directions."""
    rows = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return sum(int(queue, 16) for row in rows if int(row[1].split(":")[1], 16) == port for queue in row[4].split(":"))


async def crawl(s3, method, path, source):
    """Sends or receives a large object slowly, and begins again after each refusal."""
    head = f"{method} {s3.presigned(method, path, 600)} HTTP/1.1\r\nhost: {s3.host}\r\n"
    head += f"content-length: {64 * MIB}\r\n\r\n" if method == "PUT" else "\r\n"
    while True:
        reader, writer = await asyncio.open_connection(*s3.socket_address, local_addr=(source, 0))
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            writer.write(head.encode())
            while True:
                await asyncio.sleep(1 / PIECES_PER_SECOND)
                if method == "PUT":
                    writer.write(bytes(PIECE_BYTES))
                    await writer.drain()
                else:
                    await reader.readexactly(PIECE_BYTES)


class TestBudgets:
    client = "budgets and threads"

    @pytest.mark.system
    @pytest.mark.alone
    def test_a_gateway_stays_within_its_control_group_and_a_crowd_starves_no_other_account(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=1, cache=True)
        gateway = cluster.node("g1")
        gateway.launcher = seeing_memory_max(tmp_path, 2048 * MIB)
        cluster.start(cluster.nodes)
        stated = chosen(gateway)
        assert stated["memory_bytes"] == 2048 * MIB > stated["values"]["gateway_total_bytes"]
        light = new_account(cluster, "light")
        busy = connect(cluster)
        busy.make_bucket("busy")
        large = os.urandom(64 * MIB)
        for number in range(9):
            busy.put("busy", str(number), large)
            assert busy.get("busy", str(number)) == busy.get("busy", str(number)) == large
        assert gateway.metric("plinth_cache_bytes")[0] > 400 * MIB

        def work_beside_the_crowd():
            until(lambda: gateway.metric("plinth_client_gathered_bytes_held")[0] > 50 * MIB, "uploads gather their bytes")
            for number in range(12):
                light.put("light", str(number), large[: 16 * MIB])
                assert light.get("light", str(number)) == large[: 16 * MIB]
            before = gateway.metric("plinth_stripes_written_total")[0]
            until(lambda: gateway.metric("plinth_stripes_written_total")[0] >= before + 10, "the crowd has filled stripes", 120)
            return queued_bytes(busy.socket_address[1])

        async def both():
            crowd = [crawl(busy, "PUT", f"/busy/new{number}", "127.0.0.2") for number in range(CROWD)]
            crowd += [crawl(busy, "GET", f"/busy/{number % 9}", "127.0.0.3") for number in range(CROWD)]
            tasks = [asyncio.create_task(one) for one in crowd]
            queued = await asyncio.to_thread(work_beside_the_crowd)
            assert not any(task.done() for task in tasks)
            return queued

        queued_mib = asyncio.run(both()) // MIB
        print(f"    the gateway's peak: {peak_mib(gateway)} MiB, and {queued_mib} MiB in its sockets", flush=True)
        assert peak_mib(gateway) + queued_mib < 2048
        assert peak_mib(gateway) * MIB < stated["values"]["gateway_total_bytes"]

    @pytest.mark.system
    @pytest.mark.parametrize(("code", "warns"), [("3+2", False), ("5+2", True)])
    def test_a_gateway_warns_if_the_stripes_of_its_code_dont_fit_its_memory(self, new_cluster, tmp_path, code, warns):
        cluster = new_cluster(meta=1, storage=7, cache=True, options=["--segment-mib", 16, "--code", code])
        gateway = cluster.node("g1")
        gateway.launcher = seeing_memory_max(tmp_path, 1024 * MIB, "memory.high")
        cluster.start(cluster.nodes)
        assert chosen(gateway)["memory_bytes"] == 1024 * MIB
        connect(cluster).make_bucket("served")
        cluster.stop_all()
        assert ("budgets_too_large" in gateway.log.read_text()) == warns

    def test_throttled_uploads_of_a_compressed_bucket_give_way_to_another_account(self, new_cluster):
        cluster = new_cluster(meta=1)
        gateway = cluster.node("g1")
        gateway.settings = {"PLINTH__TEST__MEMORY_BYTES": "768MiB"}
        cluster.start(cluster.nodes)
        heavy, light = (new_account(cluster, name) for name in ("heavy", "light"))
        tags = b"<Tagging><TagSet><Tag><Key>plinth:compression</Key><Value>zstd</Value></Tag></TagSet></Tagging>"
        heavy.request("PUT", "/heavy", {"tagging": ""}, tags, {"content-md5": base64.b64encode(hashlib.md5(tags).digest()).decode()})
        cluster.command("quota", "set", "--account", "heavy", "--bytes-per-second", "24MiB")
        # The zeros take so little room that the stripe stays open.
        text = base64.b64encode(os.urandom(8 * MIB))

        def held():
            return gateway.metric("plinth_client_write_bytes_held")[0]

        with contextlib.ExitStack() as uploads:
            for number in range(10):
                uploads.enter_context(uploading(heavy, f"/heavy/{number}", text, bytes(MIB), 0))
            until(lambda: held() >= 80 * MIB, "they hold all stripes")
            uploads.enter_context(uploading(light, "/light/slow", bytes(5 * MIB), bytes(PIECE_BYTES), 0.1))
            until(lambda: held() != 80 * MIB, "the other account's slow upload has its stripe")
            for number in range(3):
                light.put("light", str(number), text)
                assert light.get("light", str(number)) == text

    def test_a_download_that_stalls_holds_little_in_its_socket(self, new_cluster):
        cluster = new_cluster(meta=1, storage=1, options=["--segment-mib", 16])
        cluster.start(cluster.nodes)
        s3 = connect(cluster)
        s3.make_bucket("kept")
        s3.put("kept", "large", bytes(48 * MIB))
        with urllib.request.urlopen(cluster.endpoint + s3.presigned("GET", "/kept/large")) as download:
            download.read(16 * MIB)
            queued = [queued_bytes(s3.socket_address[1]) for _ in polls(2, 0.1)]
        # At first there are also bytes on their way to the client.
        assert 0 < queued[-1] < MIB

    def test_threads_follow_the_processors_as_config_show_says_and_sse_kms_needs_no_md5(self, new_cluster):
        cluster = new_cluster(meta=1, storage=1, options=["--segment-mib", 16])
        gateway, meta = cluster.node("g1"), cluster.node("m1")
        gateway.settings = {"PLINTH__TEST__PROCESSORS": "32"}
        meta.settings = {"PLINTH__TEST__PROCESSORS": "8"}
        cluster.start(cluster.nodes)
        assert len(threads_of(meta, "rocksdb:low")) == chosen(meta)["values"]["meta_compaction_threads"] == 2
        assert len(threads_of(gateway, "md5-")) == chosen(gateway)["values"]["gateway_md5_threads"] == 8
        text = shown(gateway, "--output", "table")
        assert "gateway_stripe_bytes" in text and tomllib.loads(text)["gateway"]["body_bytes_max"] == 0

        s3 = connect(cluster)
        s3.make_bucket("kept")
        body = os.urandom(48 * MIB)
        s3.put("kept", "keyed", body, {"x-amz-server-side-encryption": "aws:kms"})
        assert sum(threads_of(gateway, "md5-")) == 0 and s3.get("kept", "keyed") == body
        s3.put("kept", "plain", body)
        assert sum(threads_of(gateway, "md5-")) > 0

    def test_a_blocked_log_delays_no_request_and_each_lost_line_is_counted(self, new_cluster, tmp_path):
        cluster = new_cluster(meta=1, storage=1, options=["--segment-mib", 16])
        gateway, pipe = cluster.node("g1"), tmp_path / "log"
        os.mkfifo(pipe)
        gateway.launcher = ["sh", "-c", f'exec "$@" 2<>{pipe}', "sh"]
        cluster.start(cluster.nodes)
        connect(cluster).make_bucket("kept")
        connect(cluster).put("kept", "key", b"bytes")

        def dropped():
            return gateway.metric("plinth_log_lines_dropped_total")[0]

        def ask(count):
            s3 = connect(cluster)
            for _ in range(count):
                s3.request("HEAD", "/kept/key")
            return count

        asked = 0
        with ThreadPoolExecutor(4) as pool:
            while asked == 0 or not dropped():
                assert asked < 100_000, "the lines that wait have no bound"
                asked += sum(pool.map(ask, [500] * 4))
        lines = []
        with pipe.open() as log:
            reader = threading.Thread(target=lambda: lines.extend(map(json.loads, log)))
            reader.start()
            until(lambda: any(line.get("event") == "log_lines_dropped" for line in lines), "the log tells of its gap")
            lost = dropped()
            gateway.stop()
            reader.join()
        assert [line["lines"] for line in lines if line.get("event") == "log_lines_dropped"] == [lost]
        assert sum("HeadObject" in line.values() for line in lines) + lost == asked
