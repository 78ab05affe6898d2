"""Repeats one request on many connections: `flood.py HOST:PORT METHOD TARGET BODY_BYTES CONNECTIONS`.

For each line on standard input it prints the answers since the last one, by status. It ends with its input. It runs at
the lowest priority, because real clients don't share the cluster's processors.
"""

import asyncio
import collections
import json
import os
import re
import sys


async def repeat(host, request, answers):
    while True:
        reader, writer = await asyncio.open_connection(*host.split(":"), limit=1 << 20)
        try:
            while True:
                writer.write(request)
                head = await reader.readuntil(b"\r\n\r\n")
                await reader.readexactly(int(re.search(rb"Content-Length: (\d+)", head)[1]))
                answers[head.split()[1].decode()] += 1
        except (OSError, asyncio.IncompleteReadError):
            pass
        finally:
            writer.transport.abort()


async def main(host, method, target, size, connections):
    request = f"{method} {target} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {size}\r\n\r\n".encode() + os.urandom(int(size))
    answers = collections.Counter()
    tasks = [asyncio.create_task(repeat(host, request, answers)) for _ in range(int(connections))]
    while await asyncio.to_thread(sys.stdin.readline):
        assert not any(task.done() for task in tasks)
        print(json.dumps(answers), flush=True)
        answers.clear()


if __name__ == "__main__":
    os.nice(19)
    asyncio.run(main(*sys.argv[1:]))
