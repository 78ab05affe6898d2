"""A browser for all tests; consoles, pages and identity providers that end with their test."""

import contextlib
import os
import pathlib

import pytest

from browser import Recorder, chromium
from consoles import Console
from providers import Ldap, Oidc
from tab import Tab


@pytest.fixture(scope="session")
def browser(request, tmp_path_factory):
    with chromium(request.config.getoption("tools"), tmp_path_factory.mktemp("chromium")) as started:
        yield started


@pytest.fixture
def recorder():
    return Recorder()


@pytest.fixture
def new_page(browser, recorder):
    """Makes pages that share no cookies and accept any server certificate. Takes the options of Playwright's `new_context`."""
    with contextlib.ExitStack() as stack:

        def make(**options):
            context = stack.enter_context(browser.new_context(**{"ignore_https_errors": True, "locale": "en-US", **options}))
            recorder.watch(context)
            return context.new_page()

        yield make


@pytest.fixture
def page(new_page):
    return new_page()


@pytest.fixture
def screenshot(request, tmp_path):
    """Saves a picture of the whole of `page`, or of another page, as console-screenshots/NAME.png in the build folder."""
    folder = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", tmp_path)) / "console-screenshots"

    def save(name, page=None):
        path = folder / f"{name}.png"
        # Hiding the caret takes an inline style, which a strict CSP reports as a violation.
        (page or request.getfixturevalue("page")).screenshot(path=path, full_page=True, caret="initial")
        return path

    return save


@pytest.fixture
def new_ldap(request, tmp_path_factory):
    """Starts an `Ldap` with these people."""
    tools = request.config.getoption("tools")
    with contextlib.ExitStack() as stack:
        yield lambda people, kind=Ldap: stack.enter_context(kind(tools, tmp_path_factory.mktemp("ldap"), people))


@pytest.fixture
def new_oidc(request, tmp_path_factory):
    """Starts an `Oidc` with these people and a client's redirect URI."""
    tools = request.config.getoption("tools")
    with contextlib.ExitStack() as stack:
        yield lambda *arguments, **options: stack.enter_context(Oidc(tools, tmp_path_factory.mktemp("oidc"), *arguments, **options))


@pytest.fixture
def console(cluster, tmp_path):
    """A console of the class's cluster, which the test starts."""
    with Console(cluster, tmp_path) as laid_out:
        yield laid_out


@pytest.fixture
def tab(console, page, screenshot, recorder):
    """Its pages must break no rule of the CSP, and ask nobody but the console."""
    opened = Tab(console, page, screenshot)
    yield opened
    origins = tuple(f"{origin}/" for origin in (console.url, *opened.elsewhere))
    assert [url for url in recorder.urls if not url.startswith(origins)] == []
    assert recorder.urls and recorder.csp_errors == []
