"""The console of a demo: its link signs in once, and opens no other console."""

import json

import httpx

from cluster import Cluster
from commands import Shell
from consoles import Console
from polling import until
from ports import turn_at


def test_the_link_signs_in_once_and_the_console_shows_a_stopped_node(plinth, tmp_path, new_page, screenshot):
    shell = Shell(plinth, tmp_path)
    with turn_at("the demo"), shell.started("--output", "json", "demo", "--keep", "kept") as demo:
        link, first, second = json.loads(demo.line())["console"], new_page(), new_page()
        origin = link.split("/demo?")[0]
        assert origin.startswith("http://127.0.0.1:")
        assert [second.goto(wrong).status for wrong in (f"{origin}/demo", f"{link}x")] == [403, 403]
        assert (first.goto(link).status, first.url) == (200, f"{origin}/")
        assert second.goto(link).status == 403
        # Safari discards secure cookies on loopback without TLS. Nobody could sign in again after signing out.
        assert [cookie["secure"] for cookie in first.context.cookies()] == [False]
        assert "Sign out" not in first.inner_text("body")
        shell.run("--demo", "node", "stop", "s1")
        until(lambda: first.reload() and "node start s1" in first.inner_text("main"), lambda: first.inner_text("main"), seconds=30)
        screenshot("demo", first)
        second.goto(origin)
        assert "s1" not in second.inner_text("body") and "A demo has no passwords" in second.inner_text("main")
        first.goto(f"{origin}/audit")
        assert "s1: the node does not answer" in first.inner_text("main")


def test_no_other_console_has_that_entrance(plinth, tmp_path):
    with Cluster(plinth, single=True) as cluster, Console(cluster, tmp_path) as console:
        console.start()
        assert [httpx.get(f"{console.url}/demo{query}", verify=False).status_code for query in ("", "?" + "A" * 43)] == [403, 403]
