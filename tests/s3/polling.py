"""All waiting of the tests: for a state, with a deadline, or for a time, with a reason. ruff bans `time.sleep` elsewhere."""

import time
from collections.abc import Callable, Iterator
from typing import TypeVar

Seen = TypeVar("Seen")


def polls(seconds: float, every: float = 0.1) -> Iterator[None]:
    """Paces a loop: yields at once, and again after each pause until `seconds` have passed."""
    deadline = time.monotonic() + seconds
    yield
    while time.monotonic() <= deadline:
        time.sleep(every)
        yield


def until(holds: Callable[[], object], what: str | Callable[[], object], seconds: float = 90, every: float = 0.1) -> None:
    """Fails the test unless `holds` returns a true value in time. A function as `what` is called only for the failure."""
    if not any(holds() for _ in polls(seconds, every)):
        raise AssertionError(f"not within {seconds} s: {what() if callable(what) else what}")


def watch(look: Callable[[], Seen], holds: Callable[[Seen], object], what: str, seconds: float, every: float = 0.1) -> Seen:
    """As `until`, for a state that `look` reads. Returns the state that holds; a failure shows the last one."""
    for _ in polls(seconds, every):
        if holds(seen := look()):
            return seen
    raise AssertionError(f"not within {seconds} s: {what}; last seen: {seen}")


def let_pass(seconds: float, why: str) -> None:
    """For time that is itself part of a test, such as the length of a fault. To wait for a state, use `until`."""
    assert why
    time.sleep(max(0, seconds))
