"""TLS and SASL in front of the mock brokers of librdkafka, which have neither. It follows Kafka's protocol guide and RFC 5802."""

import base64
import contextlib
import hashlib
import hmac
import os
import re
import socket
import ssl
from collections.abc import Callable, Generator, Sequence
from typing import BinaryIO

from fronts import Front

HANDSHAKE, AUTHENTICATE = 17, 36
UNSUPPORTED_MECHANISM, AUTHENTICATION_FAILED = 33, 58
USER = "a,b=c"
Exchange = Generator[str, str, str]


def sized(data: bytes, width: int = 4) -> bytes:
    return len(data).to_bytes(width) + data


def read(stream: BinaryIO) -> bytes:
    length = stream.read(4)
    if not length:
        raise ConnectionError
    return stream.read(int.from_bytes(length))


class Refused(Exception):
    pass


def plain(password: str) -> Exchange:
    if (yield "") != f"\0{USER}\0{password}":
        raise Refused
    return ""


def scram(password: str, digest: str) -> Exchange:
    """Gets each message of the client, and yields or returns the answer."""
    first = re.fullmatch(r"n,,(n=a=2Cb=3Dc,r=([^,]+))", (yield ""))
    if not first:
        raise Refused
    nonce, salt = first[2] + os.urandom(8).hex(), os.urandom(16)
    challenge = f"r={nonce},s={base64.b64encode(salt).decode()},i=4096"
    last, _, proof = (yield challenge).partition(",p=")
    salted, signed = hashlib.pbkdf2_hmac(digest, password.encode(), salt, 4096), f"{first[1]},{challenge},{last}".encode()
    stored = hashlib.new(digest, hmac.digest(salted, b"Client Key", digest)).digest()
    key = bytes(a ^ b for a, b in zip(base64.b64decode(proof), hmac.digest(stored, signed, digest), strict=True))
    if last != f"c=biws,r={nonce}" or hashlib.new(digest, key).digest() != stored:
        raise Refused
    return "v=" + base64.b64encode(hmac.digest(hmac.digest(salted, b"Server Key", digest), signed, digest)).decode()


class Guarded(contextlib.ExitStack):
    """A front for each broker. Their answers name the fronts as the brokers."""

    def __init__(self, ports: Sequence[int], context: ssl.SSLContext, password: str, mechanisms: Sequence[str]) -> None:
        super().__init__()
        self.password, self.mechanisms = password, mechanisms
        self.ports = {port: self.enter_context(Front(context, port, self.serve)).port for port in ports}

    def serve(self, near: socket.socket, far: socket.socket) -> None:
        requests, answers = near.makefile("rb"), far.makefile("rb")
        self.authenticate(requests, near)
        while True:
            far.sendall(sized(read(requests)))
            answer = re.sub(rb"(?s)(?<=127\.0\.0\.1)....", lambda port: self.ports[int.from_bytes(port[0])].to_bytes(4), read(answers))
            near.sendall(sized(answer))

    def authenticate(self, requests: BinaryIO, near: socket.socket) -> None:
        def receive(key: int) -> tuple[bytes, Callable[[int, bytes], None]]:
            """Returns the body, and what answers it with an error code and more."""
            request = read(requests)
            assert int.from_bytes(request[:2]) == key
            body = request[10 + int.from_bytes(request[8:10]):]
            return body, lambda code, rest: near.sendall(sized(request[4:8] + code.to_bytes(2) + rest))

        body, answer = receive(HANDSHAKE)
        mechanism, offered = body[2:].decode(), b"".join(sized(name.encode(), 2) for name in self.mechanisms)
        answer(0 if mechanism in self.mechanisms else UNSUPPORTED_MECHANISM, len(self.mechanisms).to_bytes(4) + offered)
        assert mechanism in self.mechanisms
        exchange = plain(self.password) if mechanism == "PLAIN" else scram(self.password, "sha" + mechanism[-3:])
        next(exchange)
        while True:
            body, answer = receive(AUTHENTICATE)
            try:
                answer(0, sized(b"", 2) + sized(exchange.send(body[4:].decode()).encode()))
            except StopIteration as end:
                return answer(0, sized(b"", 2) + sized(end.value.encode()))
            except Refused:
                answer(AUTHENTICATION_FAILED, sized(b"", 2) + sized(b""))
                raise
