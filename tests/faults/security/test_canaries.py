"""Marked bodies appear nowhere behind the gateway (C18, C19).

One gateway encrypts. Another is configured not to, and writes other marks into the same cluster: they show that each search finds
what is there. Marks are random, so compression leaves them as they are. The memory of a process stands for its core dump and its
swap. A snapshot is a set of the database's files.
"""

import base64
import collections
import concurrent.futures
import contextlib
import datetime
import hashlib
import hmac
import json
import os
import pathlib
import random
import re
import socket
import struct
import subprocess
import tempfile
import threading
import tomllib
import urllib.request

import pytest

import wire
from cluster import Cluster, ClusterError

BODIES = 1000
KINDS = ["plain", "parts", "copy", "append", "form", "compressed"]
SIZES = [48, 1000, 4096, 4097, 20_000, 65_492, 70_000]
MIB = 1 << 20
ZEROS = bytes(1 << 16)
# Linux has these numbers; Python has no names for them.
SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS, ETH_P_IP = 33, 263, 6, 0x800
# The test's address is a trusted proxy, which stands for TLS.
OVER_TLS = {"x-forwarded-for": "192.0.2.1", "x-forwarded-proto": "https"}
SSE = "x-amz-server-side-encryption"


def in_base64(data):
    return base64.b64encode(data).decode()


def draw(size):
    """Random bytes that can stand in a line of patterns."""
    return os.urandom(size).replace(b"\n", b"x").replace(b"\0", b"y")


KEY = draw(32)
CUSTOMER = {"algorithm": "AES256", "key": in_base64(KEY), "key-md5": in_base64(hashlib.md5(KEY).digest())}
MODES = {
    "SSE-S3": {},
    "SSE-KMS": {SSE: "aws:kms"},
    "SSE-C": {f"{SSE}-customer-{name}": value for name, value in CUSTOMER.items()},
}


class Writer:
    """Writes marked bodies through one gateway, and notes in `marks` what each mark stands for."""

    def __init__(self, cluster, gateway, marks, is_control):
        self.cluster, self.endpoint, self.marks, self.is_control = cluster, gateway.endpoint, marks, is_control
        self.s3 = wire.S3(self.endpoint, cluster.access_key, cluster.secret_key)
        self.sent_bytes = 0

    def body(self, kind, mode, size):
        mark, room = draw(16), (size - 48) // 2
        # Two thirds of a body that is to be compressed are zeros.
        body = mark + os.urandom(room) + mark + os.urandom(size - 48 - room) + mark + bytes(2 * size * (kind == "compressed"))
        self.marks[mark] = f"control: {kind}" if self.is_control else f"secret: a body, {kind}, {mode}, {size} bytes"
        self.sent_bytes += size
        if self.is_control or mode != "SSE-S3":
            for digest in hashlib.md5(body), hashlib.sha256(body):
                # The longest piece that can stand in a line of patterns, if it is too long to occur by chance.
                forms = [max(re.split(b"[\n\0]", digest.digest()), key=len), digest.hexdigest().encode()]
                for form in [*forms, base64.b64encode(digest.digest())]:
                    if len(form) >= 8:
                        self.marks[form] = f"control: {digest.name}" if self.is_control else f"secret: {digest.name}, {kind}, {mode}"
        return body

    def send(self, method, path, query=None, body=b"", headers=None):
        token = {"x-amz-client-token": os.urandom(16).hex()} if method != "GET" else {}
        return self.s3.request(method, path, query, body, {**OVER_TLS, **token, **(headers or {})})

    def write(self, serial, kind, mode, size):
        path, named = f"/{'packed' if kind == 'compressed' else 'canaries'}/{self.is_control}-{serial}", MODES[mode]
        key = named if mode == "SSE-C" else {}
        pieces = [self.body(kind, mode, size)]
        if kind == "parts":
            pieces += [self.body(kind, mode, 1000)] if size >= 5 * MIB else []
            self.write_parts(path, pieces, named, key)
        elif kind == "form":
            self.write_form(path, pieces[0], named)
        else:
            self.send("PUT", path, None, pieces[0], {**named, **checksum(pieces[0])})
        if kind == "append":
            pieces.append(self.body(kind, mode, size))
            self.send("PUT", path, None, pieces[1], {**key, **checksum(pieces[1]), "x-amz-write-offset-bytes": str(size)})
        if kind == "copy":
            source = {name.replace("x-amz-", "x-amz-copy-source-"): value for name, value in key.items()}
            self.send("PUT", f"{path}-copy", None, b"", {**named, **source, "x-amz-copy-source": path})
            path += "-copy"
        _, headers, read = self.send("GET", path, headers=key)
        assert read == b"".join(pieces), path
        assert any(name.startswith(SSE) for name in headers) != self.is_control, path

    def write_parts(self, path, parts, named, key):
        created = self.send("POST", path, {"uploads": ""}, b"", {**named, "x-amz-checksum-algorithm": "SHA256"})
        upload, rows = {"uploadId": wire.find(created[2], "UploadId")}, ""
        for number, part in enumerate(parts, start=1):
            told = self.send("PUT", path, {**upload, "partNumber": number}, part, {**key, **checksum(part)})[1]
            rows += f"<Part><PartNumber>{number}</PartNumber><ETag>{told['etag']}</ETag>"
            rows += f"<ChecksumSHA256>{told['x-amz-checksum-sha256']}</ChecksumSHA256></Part>"
        # A repetition takes another way.
        for _ in range(1 if self.is_control else 2):
            self.send("POST", path, upload, f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>".encode(), key)

    def write_form(self, path, body, named):
        _, bucket, key = path.split("/")
        now = datetime.datetime.now(datetime.UTC).strftime("%Y%m%dT%H%M%SZ")
        fields = {"bucket": bucket, "key": key, "x-amz-algorithm": "AWS4-HMAC-SHA256", "x-amz-date": now, **named}
        fields["x-amz-credential"] = f"{self.cluster.access_key}/{self.s3.scope(now)}"
        policy = {"expiration": "2200-01-01T00:00:00Z", "conditions": [{name: value} for name, value in fields.items()]}
        fields["policy"], signature = in_base64(json.dumps(policy).encode()), f"AWS4{self.cluster.secret_key}".encode()
        for word in [*self.s3.scope(now).split("/"), fields["policy"]]:
            signature = hmac.digest(signature, word.encode(), "sha256")
        fields["x-amz-signature"], cut = signature.hex(), os.urandom(16).hex()
        start = f"--{cut}\r\nContent-Disposition: form-data; name="
        front = "".join(f'{start}"{name}"\r\n\r\n{value}\r\n' for name, value in fields.items())
        form = f'{front}{start}"file"; filename="f"\r\n\r\n'.encode() + body + f"\r\n--{cut}--\r\n".encode()
        headers = {**OVER_TLS, "content-type": f"multipart/form-data; boundary={cut}"}
        urllib.request.urlopen(urllib.request.Request(f"{self.endpoint}/{bucket}", form, headers), timeout=60).close()


def checksum(body):
    return {"x-amz-checksum-sha256": in_base64(hashlib.sha256(body).digest())}


class Capture(threading.Thread):
    """The TCP payloads on loopback for some sets of ports, connection by connection."""

    def __init__(self, ports):
        super().__init__(daemon=True)
        self.names = {port: name for name, some in ports.items() for port in some}
        self.streams = {name: collections.defaultdict(bytearray) for name in ports}
        self.socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0)
        self.socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 512 * MIB)
        self.socket.bind(("lo", ETH_P_IP))
        self.last = draw(16)
        self.start()

    def run(self):
        while not (packet := self.socket.recv(1 << 17)).endswith(self.last):
            segment = packet[(packet[0] & 15) * 4:]
            if packet[9] == socket.IPPROTO_TCP:
                ends = struct.unpack_from("!HH", segment)
                if name := self.names.get(ends[0]) or self.names.get(ends[1]):
                    self.streams[name][ends] += segment[(segment[12] >> 4) * 4:]

    def finish(self):
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.sendto(self.last, ("127.0.0.1", 9))
        self.join(60)
        _, dropped = struct.unpack("II", self.socket.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
        self.socket.close()
        assert not self.is_alive() and dropped == 0, f"the capture has lost {dropped} packets"


def search(marks, pieces):
    """What the marks in a sequence of bytes stand for. grep looks for thousands at once; runs of zeros are left out."""
    with tempfile.NamedTemporaryFile() as patterns, tempfile.TemporaryFile() as found:
        patterns.write(b"\n".join(marks) + b"\n")
        patterns.flush()
        command = ["grep", "--text", "--only-matching", "--fixed-strings", "--file", patterns.name]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=found, env={**os.environ, "LC_ALL": "C"}) as grep:
            grep.stdin.writelines(piece for piece in pieces if piece != ZEROS)
        assert grep.returncode in (0, 1)
        found.seek(0)
        return {marks[line] for line in found.read().split(b"\n") if line}


def of_files(paths):
    for path in paths:
        # A running node may have deleted it.
        with contextlib.suppress(FileNotFoundError, IsADirectoryError), open(path, "rb") as file:
            while piece := file.read(len(ZEROS)):
                yield piece


def of_memory(nodes):
    """All that the processes can have written, if any of it is in memory or in swap."""
    for node in nodes:
        with open(f"/proc/{node.pid}/smaps") as smaps, open(f"/proc/{node.pid}/mem", "rb", buffering=0) as memory:
            regions = re.findall(r"(?ms)^([0-9a-f]+)-([0-9a-f]+) (\S+).*?^Rss: +(\d+).*?^Swap: +(\d+)", smaps.read())
            for start, end, rights, resident, swapped in regions:
                if "w" in rights and int(resident) + int(swapped) > 0:
                    for at in range(int(start, 16), int(end, 16), len(ZEROS)):
                        # It may have been unmapped since.
                        with contextlib.suppress(OSError):
                            yield os.pread(memory.fileno(), min(len(ZEROS), int(end, 16) - at), at)


def port_of(node):
    with open(node.config, "rb") as file:
        return int(tomllib.load(file)["transport"]["listen"].rsplit(":", 1)[1])


def write_all(cluster, marks):
    """Returns how many marked bytes have been sent."""
    sealing, control = cluster.of_role("gateway")
    s3 = wire.S3(sealing.endpoint, cluster.access_key, cluster.secret_key)
    s3.make_bucket("canaries")
    tag = "<Tags><Tag><Key>plinth:compression</Key><Value>zstd</Value></Tag></Tags>"
    s3.request("PUT", "/packed", body=f"<CreateBucketConfiguration>{tag}</CreateBucketConfiguration>".encode())
    cases = [(kind, mode, size) for kind in KINDS for mode in MODES for size in SIZES]
    cases = [(kind, mode, 5 * MIB) for kind in ["plain", "parts"] for mode in MODES] + cases * BODIES
    cases = list(enumerate(cases[:BODIES]))
    random.shuffle(cases)

    def write(gateway, some):
        writer = Writer(cluster, gateway, marks, gateway is control)
        for serial, case in some:
            writer.write(serial, *case)
        return writer.sent_bytes

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        sent_bytes = sum(pool.map(write, [sealing] * 8, [cases[at::8] for at in range(8)]))
    write(control, enumerate((kind, "SSE-S3", size) for kind in KINDS for size in [1000, 70_000]))
    # No gateway logs a body. Names are logged here, and this request fails with the key of SSE-C in its headers.
    name = os.urandom(16).hex()
    marks[name.encode()] = "control: a name"
    with pytest.raises(wire.Refused):
        s3.put("canaries", name, b"v", MODES["SSE-C"])
    return sent_bytes


@pytest.fixture(scope="module")
def found(plinth):
    """For each place, what the marks in it stand for; or why it could not be searched."""
    marks = dict.fromkeys([KEY, KEY.hex().encode(), CUSTOMER["key"].encode(), CUSTOMER["key-md5"].encode()], "secret: the key")
    cluster, found = Cluster(plinth, gateway=2), {}
    metas, storages, gateways = (cluster.of_role(role) for role in ["meta", "storage", "gateway"])
    for node in gateways:
        node.settings = {"PLINTH__GATEWAY__TRUSTED_PROXIES": '["127.0.0.1"]', "PLINTH__LOG__KEYS": "full", "PLINTH__LOG__LEVEL": "debug"}
    gateways[1].settings["PLINTH__GATEWAY__UNENCRYPTED"] = "true"
    try:
        capture = Capture({"links": [port_of(node) for node in cluster.nodes], "S3": [int(gateways[1].endpoint.rsplit(":", 1)[1])]})
    except PermissionError:
        capture, found["links"] = None, "capturing packets needs CAP_NET_RAW and CAP_NET_ADMIN"

    def files(nodes):
        return [path for node in nodes for path in node.folder.rglob("*") if path.is_file()]

    with cluster:
        sent_bytes = write_all(cluster, marks)
        if capture:
            capture.finish()
            assert sum(map(len, capture.streams["links"].values())) > 2 * sent_bytes, "written and read"
            # The links have TLS, so only the control's own requests can show that a capture is searched.
            found["links"] = search(marks, (piece for streams in capture.streams.values() for piece in streams.values()))
        for place, nodes in [("memory of storage nodes", storages), ("memory of metadata nodes", metas)]:
            try:
                found[place] = search(marks, of_memory(nodes))
            except PermissionError:
                found[place] = "reading the memory of a node needs CAP_SYS_PTRACE"
        tables = (".sst", ".blob")
        found["Raft logs"] = search(marks, of_files(path for path in files(metas) if path.suffix not in tables))
        # A stop writes the rows into the database's files.
        cluster.stop_all()
        found["databases and snapshots"] = search(marks, of_files(path for path in files(metas) if path.suffix in tables))
        found["disks"] = search(marks, of_files(files(storages)))
        found["logs"] = search(marks, of_files([*files(gateways), *(node.log for node in cluster.nodes)]))
    return found


IN_ROWS = [*(kind for kind in KINDS if kind != "parts"), "md5", "sha256"]
# What of the control each place must have. Any one will do in memory, where buffers are used again.
PLACES = {
    "disks": KINDS,
    "Raft logs": IN_ROWS,
    "databases and snapshots": IN_ROWS,
    "logs": ["a name"],
    "links": KINDS,
    "memory of storage nodes": [],
    "memory of metadata nodes": ["plain", "md5"],
}


class TestCanaries:
    client = "canaries"

    @pytest.mark.parametrize("place", PLACES)
    @pytest.mark.system
    @pytest.mark.seconds(20)
    def test_no_body_key_or_hidden_digest_is_found_where_the_control_is(self, found, place):
        if isinstance(found[place], str):
            pytest.skip(found[place])
        assert sorted(what for what in found[place] if what.startswith("secret")) == []
        assert found[place] and found[place] >= {f"control: {what}" for what in PLACES[place]}

    @pytest.mark.system
    def test_only_encrypted_fragments_between_nodes_that_agree_leave_tls(self, new_cluster):
        cluster = new_cluster(meta=1, gateway=3)
        new, in_clear, upgraded = gateways = cluster.of_role("gateway")
        in_clear.settings = {"PLINTH__GATEWAY__UNENCRYPTED": "true"}
        config = pathlib.Path(upgraded.config)
        config.write_text(config.read_text().replace("sealed_once = true\n", ""))
        cluster.start(cluster.nodes)
        wire.S3(new.endpoint, cluster.access_key, cluster.secret_key).make_bucket("canaries")
        samples = {}
        for gateway in gateways:
            s3, name, mark = wire.S3(gateway.endpoint, cluster.access_key, cluster.secret_key), os.urandom(16).hex(), draw(32)
            body = mark * (MIB // 32)
            capture = Capture({"links": [port_of(node) for node in cluster.nodes]})
            s3.put("canaries", name, body, {"x-amz-meta-note": name, "x-amz-tagging": f"note={name}"})
            assert s3.request("GET", f"/canaries/{name}")[2] == body
            capture.finish()
            streams = capture.streams["links"].values()
            assert sum(map(len, streams)) > 2 * len(body) and not search({name.encode(): "a name", mark: "a body"}, streams)
            pieces = (bytes(stream[at:at + 32]) for stream in streams for at in range(0, len(stream) - 32, 50_000))
            samples |= {piece: gateway.name for piece in pieces if b"\n" not in piece and b"\0" not in piece}
        # Bytes that are on a link as they are on a disk have not been in TLS.
        disks = [path for node in cluster.of_role("storage") for path in node.folder.rglob("*") if path.is_file()]
        assert search(samples, of_files(disks)) == {new.name}
        assert tomllib.loads(pathlib.Path(cluster.admit("s9", "storage").config).read_text())["transport"]["sealed_once"]

    def test_a_security_profile_refuses_the_gateway_of_the_control(self, new_cluster):
        cluster = new_cluster()
        gateway = cluster.of_role("gateway")[0]
        gateway.settings = {"PLINTH__GATEWAY__UNENCRYPTED": "true", "PLINTH__SECURITY__PROFILE": "vn-l3"}
        with pytest.raises(ClusterError, match="vn-l3 forbids gateway.unencrypted"):
            cluster.start([gateway])
        del gateway.settings["PLINTH__GATEWAY__UNENCRYPTED"]
        with pytest.raises(ClusterError, match="vn-l3 forbids gateway.signature_v2"):
            cluster.start([gateway])
        gateway.settings["PLINTH__GATEWAY__SIGNATURE_V2"] = "false"
        with pytest.raises(ClusterError, match="vn-l3 forbids transport.sealed_once"):
            cluster.start([gateway])
