"""Splits the busiest shard of a cluster again and again, while tests do something else with it."""

import json
import subprocess
import threading
from typing import Any, Self

# Each shard costs every metadata node a database and some threads.
SPLITS_MAX = 40


class Splitter(threading.Thread):
    """A split that fails, because nodes are down or the shard has one key, is tried at the next turn."""

    def __init__(self, plinth: str, profile: str, seconds: float) -> None:
        super().__init__(daemon=True)
        self.command = [plinth, "--profile", profile, "--output", "json", "shard"]
        self.seconds, self.splits, self.ends = seconds, 0, threading.Event()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self.ends.set()
        self.join()

    def ask(self, *words: object) -> Any:
        done = subprocess.run([*self.command, *map(str, words)], capture_output=True, text=True, timeout=120)
        return json.loads(done.stdout) if done.returncode == 0 else None

    def run(self) -> None:
        before: dict[int, int] = {}
        while not self.ends.wait(self.seconds) and self.splits < SPLITS_MAX:
            now = {shard["group"]: shard["objects"] or 0 for shard in (self.ask("list") or {}).get("items", [])}
            # Those that have grown come first: the largest may hold only what an earlier test has left.
            ranked = sorted(((max(0, count - before.get(group, count)), count, group) for group, count in now.items()), reverse=True)
            self.splits += any(self.ask("split", group) for _, count, group in ranked[:3] if count > 1)
            before = now
