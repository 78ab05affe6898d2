"""The steps of an upload in the file browser."""

from collections.abc import Callable
from typing import Any

import pytest
from playwright.sync_api import expect  # type: ignore[import-not-found]  # It is unpacked outside the environment.

from polling import until
from tab import Tab


def choose(tab: Tab, files: dict[str, bytes]) -> None:
    """Chooses files for the upload, by their names and contents."""
    given = [{"name": name, "mimeType": "text/plain", "buffer": body} for name, body in files.items()]
    tab.page.locator("#chosen-files").set_input_files(given)


def expect_stored(tab: Tab, count: int, seconds: int = 90) -> None:
    """The folder is loaded again once all is stored, and has no list of uploads then."""
    try:
        expect(tab.page.locator("#uploads:not(:has(li)) #upload-status")).to_have_text(
            f"Files stored: {count} / {count}.", timeout=seconds * 1000
        )
    except AssertionError:
        pytest.fail("\n".join(tab.page.locator("#upload-list li:not([data-state=stored])").all_inner_texts()[:10]) or tab.text)


def hold(tab: Tab, pattern: str) -> list[Any]:
    """Keeps the page's first matching request from being sent. Returns the list that will have it."""
    held: list[Any] = []
    tab.page.route(pattern, lambda route: route.continue_() if held else held.append(route))
    return held


def wait_for(tab: Tab, holds: Callable[[], object], what: str) -> None:
    """Playwright runs handlers only during its own calls."""
    until(lambda: tab.page.evaluate("true") and holds(), what)
