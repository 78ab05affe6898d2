"""Servers on loopback that end TLS in front of another server, to give it a handshake that it does not have."""

import select
import socket
import socketserver
import ssl
import threading
from collections.abc import Callable
from pathlib import Path

import loopback

# Suites of TLS 1.2, in OpenSSL's words.
GCM, CBC = "ECDHE+AESGCM", "ECDHE+AES:!AESGCM:!AESCCM"

Serve = Callable[[socket.socket, socket.socket], None]


def context_of(files: tuple[Path, Path], tls12_suites: str | None = None) -> ssl.SSLContext:
    """With suites it speaks TLS 1.2 only."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    if tls12_suites:
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(tls12_suites)
    return context


def relay(near: socket.socket, far: socket.socket) -> None:
    """Until one side closes. Each read is larger than a record of TLS, so no bytes wait where `select` can't see them."""
    while True:
        for source in select.select([near, far], [], [])[0]:
            # A record may hold no data, but a session ticket.
            source.setblocking(False)
            try:
                data = source.recv(1 << 16)
            except ssl.SSLWantReadError:
                continue
            finally:
                source.setblocking(True)
            if not data:
                return
            (far if source is near else near).sendall(data)


class Front(socketserver.ThreadingTCPServer):
    """Calls `serve` with each client's connection after its handshake, and with a new connection to `port`."""

    address_family, daemon_threads = loopback.FAMILY, True

    def __init__(self, context: ssl.SSLContext, port: int, serve: Serve = relay) -> None:
        super().__init__((loopback.HOST, 0), socketserver.BaseRequestHandler)
        self.context, self.behind, self.serve, self.port = context, port, serve, self.server_address[1]
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def finish_request(self, request: object, address: object) -> None:
        assert isinstance(request, socket.socket)
        with self.context.wrap_socket(request, server_side=True) as near, socket.create_connection((loopback.HOST, self.behind)) as far:
            self.serve(near, far)

    def handle_error(self, request: object, address: object) -> None:
        """Clients hang up, and some handshakes are meant to fail."""

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()
