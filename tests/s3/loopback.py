"""The addresses of the tests: 127.0.0.1 and its neighbours, or with PLINTH_IPV6=1 their likes of IPv6."""

import os
import socket

IPV6 = os.environ.get("PLINTH_IPV6") == "1"
HOST = "::1" if IPV6 else "127.0.0.1"
FAMILY = socket.AF_INET6 if IPV6 else socket.AF_INET


def address(port, host=HOST):
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def other(number):
    """The address of another client, from 2 to 40. Those of IPv6 have a /64 each, and only tests/ipv6-only makes them."""
    return f"fd00:0:0:{number}::1" if IPV6 else f"127.0.0.{number}"


def can_bind(host, port=0):
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host, port))
        return True
    except OSError:
        return False
