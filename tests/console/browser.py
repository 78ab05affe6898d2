"""Debian's headless Chromium under Playwright: how it starts, what its pages did, and what axe-core finds in them."""

import contextlib
import functools
import importlib.resources
import os

from playwright.sync_api import sync_playwright

from daemons import debian_files, libraries_of

PROGRAM = "usr/lib/chromium/chromium-headless-shell"
FONTS = "usr/share/fonts/truetype/dejavu"
# The same fonts on every machine, also on one that has none.
FONTCONFIG = """<fontconfig>
  <dir>{fonts}</dir>
  <cachedir>{cache}</cachedir>
  <alias><family>monospace</family><prefer><family>DejaVu Sans Mono</family></prefer></alias>
  <alias><family>sans-serif</family><prefer><family>DejaVu Sans</family></prefer></alias>
  <alias><family>sans</family><prefer><family>DejaVu Sans</family></prefer></alias>
</fontconfig>
"""


@contextlib.contextmanager
def chromium(tools, folder):
    """Runs the browser for the time of a `with` block."""
    root, config = debian_files(tools, "chromium", PROGRAM), folder / "fonts.conf"
    config.write_text(FONTCONFIG.format(fonts=debian_files(tools, "chromium", FONTS) / FONTS, cache=folder / "fonts"))
    environment = {**os.environ, **libraries_of(root), "FONTCONFIG_FILE": str(config)}
    with sync_playwright() as playwright:
        # Chromium's sandbox refuses to run as root.
        browser = playwright.chromium.launch(executable_path=root / PROGRAM, env=environment, chromium_sandbox=False)
        with contextlib.closing(browser):
            yield browser


class Recorder:
    """What the pages of a test did."""

    def __init__(self):
        # Of every request, each step of a redirect too.
        self.urls = []
        # Uncaught exceptions and the errors in the browser's log: CSP violations, and answers of status 400 and above.
        self.errors = []

    def watch(self, context):
        context.on("request", lambda request: self.urls.append(request.url))
        context.on("weberror", lambda error: self.errors.append(str(error.error)))
        context.on("console", self.note)

    def note(self, message):
        if message.type == "error":
            self.errors.append(f"{message.location['url']}: {message.text}")

    @property
    def csp_errors(self):
        return [error for error in self.errors if "Content Security Policy" in error.replace("-", " ")]


@functools.cache
def axe_source():
    return (importlib.resources.files("axe_playwright_python") / "axe.min.js").read_text()


def axe(page, impacts=("serious", "critical")):
    """The page's violations of accessibility rules, a line for each element. The page's CSP stays in force."""
    page.evaluate(f"() => {{ {axe_source()} }}")
    # With `preload` axe fetches style sheets itself, which a strict CSP reports as a violation.
    violations = page.evaluate("async () => (await axe.run({preload: false, resultTypes: ['violations']})).violations")
    return [
        f"{rule['id']} ({node['impact']}): {rule['help']}: {node['html']}"
        for rule in violations
        for node in rule["nodes"]
        if node["impact"] in impacts
    ]
