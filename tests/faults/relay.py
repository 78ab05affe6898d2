"""A TCP relay on loopback that delays and throttles what passes, like a distant link."""

import asyncio
import contextlib
import threading
import time

CHUNK_BYTES = 16 << 10
# Chunks under way in one direction of one connection.
CHUNKS_MAX = 64


class Relay:
    """Passes connections from one port to another. `round_trip` (seconds) and `bits_per_second` may be changed while it runs."""

    def __init__(self, host: str, port: int, target_port: int) -> None:
        self.host, self.port, self.target_port = host, port, target_port
        self.round_trip = 0.0
        self.bits_per_second = float("inf")
        # For each direction, shared by all connections.
        self.busy_until = [0.0, 0.0]
        self.listening = threading.Event()
        self.thread = threading.Thread(target=lambda: asyncio.run(self.serve()), daemon=True)

    def __enter__(self) -> "Relay":
        self.thread.start()
        assert self.listening.wait(10), f"the relay does not listen on port {self.port}"
        return self

    def __exit__(self, *_: object) -> None:
        self.loop.call_soon_threadsafe(self.ended.set)
        self.thread.join(10)

    async def serve(self) -> None:
        self.loop, self.ended = asyncio.get_running_loop(), asyncio.Event()
        server = await asyncio.start_server(self.connect, self.host, self.port)
        self.listening.set()
        await self.ended.wait()
        server.close()

    async def connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            target_reader, target_writer = await asyncio.open_connection(self.host, self.target_port)
            inward, outward = asyncio.Queue(CHUNKS_MAX), asyncio.Queue(CHUNKS_MAX)
            parts = [self.take(reader, inward, 0), self.take(target_reader, outward, 1)]
            takers = [asyncio.create_task(part) for part in parts]
            givers = [asyncio.create_task(part) for part in (self.give(inward, target_writer), self.give(outward, writer))]
            with contextlib.closing(target_writer):
                await asyncio.wait(givers, return_when=asyncio.FIRST_COMPLETED)
            for task in takers + givers:
                task.cancel()

    async def take(self, reader: asyncio.StreamReader, queue: asyncio.Queue, direction: int) -> None:
        with contextlib.suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                sent = max(self.busy_until[direction], time.monotonic()) + len(chunk) * 8 / self.bits_per_second
                self.busy_until[direction] = sent
                await queue.put((sent + self.round_trip / 2, chunk))
        await queue.put(None)

    async def give(self, queue: asyncio.Queue, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while item := await queue.get():
                await asyncio.sleep(item[0] - time.monotonic())
                writer.write(item[1])
                await writer.drain()
