"""Ports for the servers of tests, safe between pytest workers and between runs on one machine.

A free port proves nothing: its node may be killed for a while. So a process claims a range first, by binding an abstract Unix
socket with the range's name. The kernel ends the claim with the process. All ranges lie below the ports that the kernel chooses
for clients and for a bind to port 0.
"""

import contextlib
import random
import socket
import threading
from collections.abc import Iterator

import loopback
from polling import until

# Ports of one range: every node of a cluster has a few (peers, S3, health).
PORTS_MAX = 60
RANGES = range(11000, 30000, PORTS_MAX)
TURN_SECONDS_MAX = 900

claims: dict[int, socket.socket] = {}
single_ports: list[int] = []
single_ports_lock = threading.Lock()


def claim(holder: socket.socket, name: str) -> bool:
    try:
        holder.bind(f"\0plinth-tests-{name}")
    except OSError:
        return False
    return True


def free_ports(host: str = loopback.HOST) -> int:
    """Claims a range of PORTS_MAX unused ports until `release` or the end of the process. Returns its first port."""
    for base in random.sample(RANGES, len(RANGES)):
        holder = socket.socket(socket.AF_UNIX)
        if claim(holder, f"ports-{base}") and all(loopback.can_bind(host, port) for port in range(base, base + PORTS_MAX)):
            claims[base] = holder
            return base
        holder.close()
    raise OSError("no free range of ports found")


def release(base: int) -> None:
    if holder := claims.pop(base, None):
        holder.close()


def free_port() -> int:
    """Returns one port, which no other test gets while this process lives."""
    with single_ports_lock:
        if not single_ports:
            base = free_ports()
            single_ports.extend(range(base, base + PORTS_MAX))
        return single_ports.pop()


@contextlib.contextmanager
def turn_at(name: str) -> Iterator[None]:
    """Lets tests take turns at ports that they can't choose, such as those of `plinth demo`."""
    with socket.socket(socket.AF_UNIX) as holder:
        until(lambda: claim(holder, name), f"no other test uses the ports of {name}", TURN_SECONDS_MAX)
        yield
