"""A thousand clients that stop sending or reading in the middle of the largest requests."""

import base64
import concurrent.futures
import contextlib
import datetime
import hashlib
import pathlib
import re
import resource
import socket

import pytest

import wire
from polling import until

MIB = 1 << 20
CONNECTIONS = 1000
BODY_BUDGET = 128 * MIB
# With the stripe buffers, their reserve and the read buffers that a gateway chooses for this memory (docs/operations/hardware.md).
MEMORY = "2GiB"
BUDGETS = BODY_BUDGET + (288 + 48 + 128) * MIB


def memory(node, name):
    return int(re.search(rf"{name}:\s+(\d+) kB", pathlib.Path(f"/proc/{node.pid}/status").read_text())[1]) << 10


def stall(s3, method, path, query, length, body):
    """Sends the start of a request, or all of it, and reads nothing. Returns the open socket."""
    now = datetime.datetime.now(datetime.UTC).strftime("%Y%m%dT%H%M%SZ")
    headers = {"host": s3.host, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": now, "content-length": str(length)}
    if method == "POST":
        headers["content-md5"] = base64.b64encode(hashlib.md5(body if length == len(body) else b"").digest()).decode()
    headers["authorization"] = s3.authorization(method, path, query, headers, "UNSIGNED-PAYLOAD", now)
    head = f"{method} {path}?{query} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items()) + "\r\n"
    connection = socket.socket(socket.AF_INET6 if ":" in s3.socket_address[0] else socket.AF_INET)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.settimeout(1)
    # The gateway may refuse the request, or take no more of it.
    with contextlib.suppress(OSError):
        connection.connect(s3.socket_address)
        connection.sendall(head.encode())
        connection.sendall(body)
    return connection


@pytest.mark.alone
class TestStalled:
    client = "Stalled connections"

    def test_a_thousand_of_them_keep_a_gateway_within_its_budgets(self, new_cluster):
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 4096)), hard))
        cluster = new_cluster(meta=1, storage=3, options=["--segment-mib", 64, "--code", "1+2"])
        (gateway,) = cluster.of_role("gateway")
        gateway.settings["PLINTH__GATEWAY__BODY_BYTES_MAX"] = str(BODY_BUDGET)
        gateway.settings["PLINTH__TEST__MEMORY_BYTES"] = MEMORY
        cluster.start(cluster.nodes)
        s3 = wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key)
        s3.make_bucket("stalled")
        s3.put("stalled", "large", bytes(16 * MIB))
        for number in range(50):
            s3.put("stalled", f"{number:02}" + '"' * 1022, b"")
        s3.close()
        # Each quote comes back as six bytes.
        entry = "<Object><Key>{0}</Key><VersionId>{0}</VersionId></Object>".format('"' * 1024)
        echoed, unfinished = f"<Delete>{entry * 1000}</Delete>".encode(), bytes(8 * MIB - 1)
        kinds = [
            ("POST", "/stalled", "delete=", len(echoed), echoed),
            ("GET", "/stalled", "list-type=2", 0, b""),
            ("GET", "/stalled/large", "", 0, b""),
            ("PUT", "/stalled/upload", "", 5 << 30, bytes(MIB)),
            ("POST", "/stalled", "delete=", 8 * MIB, unfinished),
        ]
        idle = memory(gateway, "VmRSS")
        with contextlib.ExitStack() as sockets, concurrent.futures.ThreadPoolExecutor(4) as pool:
            for kind in kinds:
                for connection in pool.map(lambda _, kind=kind: stall(s3, *kind), range(CONNECTIONS // len(kinds) - 1)):
                    sockets.enter_context(connection)
                assert memory(gateway, "VmHWM") - idle <= BUDGETS * 1.1, kind[:3]
            for kind in kinds:
                sockets.enter_context(stall(s3, *kind))
            assert 0 < gateway.metric("plinth_s3_in_flight_bytes")[0] <= BODY_BUDGET
        until(lambda: s3.get_or_none("stalled", "none") is None and gateway.metric("plinth_s3_in_flight_bytes") == [0], "all is given back")
        grown = memory(gateway, "VmHWM") - idle
        print(f"grew by {grown // MIB} MiB at most; the budgets are {BUDGETS // MIB} MiB")
        assert grown <= BUDGETS * 1.1
