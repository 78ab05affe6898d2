"""The console's pages in Chromium, over a real cluster."""

import concurrent.futures
import json
import os
import re
import shlex
import ssl
import time

import httpx
import pytest

from cluster import Cluster
from consoles import SMALL, disk_state, s3_of
from monitoring import Programs
from polling import until
from proxies import certificates
from tab import Tab
from wire import S3, Refused

DAY_MS = 86_400_000
HOSTILE = ['<img src=x onerror=alert(1)>"\'.txt', "a b+c&d=e?f#g%2F%.txt", "Báo cáo quý ${filename}.txt"]


def status_of(s3):
    """What a gateway says to a key."""
    try:
        return s3.request("GET", "/")[0]
    except Refused as refused:
        return refused.status


def in_vietnamese(tab, path):
    tab.set_cookie("language", "vi")
    tab.go(path)
    tab.set_cookie("language", "en")
    return tab.text


class TestPages:
    client = "pages"

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, plinth):
        """Browsers get the second gateway, which speaks HTTPS under another host name than the console."""
        cluster = Cluster(plinth, meta=1, gateway=2, **SMALL)
        authority, own = certificates(cluster.folder)
        own.chmod(0o600)
        gateway = cluster.node("g2")
        gateway.settings = {"PLINTH__GATEWAY__TLS_CERTIFICATE": str(own), "PLINTH__GATEWAY__TLS_PRIVATE_KEY": str(own)}
        cls.gateway = {"url": gateway.endpoint.replace("http://127.0.0.1", "https://localhost"), "ca_certificate": authority}
        with cluster:
            yield cluster

    def test_the_overview_shows_the_cluster(self, cluster, console, tab):
        console.start(grafana_url="https://grafana.example.org/d/plinth")
        tab.enter("technical")
        until(lambda: tab.go("/") and tab.fact("Health") == "OK", "the cluster is OK")
        shown = [tab.fact(name) for name in ("Writes work", "Storage nodes", "Gateways", "Erasure code")]
        assert shown == ["yes", "5 / 5", "2 / 2", "2+1"]
        assert tab.page.get_by_role("link", name="Grafana").get_attribute("href") == "https://grafana.example.org/d/plinth"
        tab.look("overview")
        tab.page.set_viewport_size({"width": 360, "height": 720})
        tab.look_once("overview-narrow")
        assert tab.page.evaluate("document.documentElement.scrollWidth") <= 360

    def test_the_overview_lists_the_pools_of_a_cluster_that_has_several(self, cluster, console, tab):
        console.start()
        tab.enter("technical")
        cluster.command("pool", "create", "cold", "--code", "16+4")
        try:
            until(lambda: tab.go("/") and "16+4" in tab.text and "STANDARD" in tab.text, "the pools are shown")
            tab.look("overview-pools")
        finally:
            cluster.command("pool", "remove", "cold")

    def test_a_stopped_node_is_on_the_map_and_the_overview_tells_what_changed(self, cluster, console, tab):
        console.start()
        tab.enter("operator")
        until(lambda: cluster.command("status")["health"] == "OK", "the cluster is OK")
        cluster.command("account", "create", "before-the-fault")
        node = cluster.node("s3")
        node.stop()
        try:
            until(lambda: tab.go("/nodes") and tab.page.get_by_role("img", name="s3/d0 NODE DOWN").count(), "the map shows it")
            assert tab.page.locator("summary").first.inner_text().startswith("s3 0/1 nodes, 0/1 disks")
            tab.look("map")
            tab.follow("s3")
            assert tab.fact("State") == "DOWN"
            assert "Next steps for s3" in tab.text and "serial numbers and health are not known" in tab.text
            tab.look("node-down")
            tab.press("Replace")
            assert tab.title == "Confirm: s3/d0"
            until(lambda: tab.go("/") and "What changed before" in tab.text, "the overview has the changes")
            assert tab.fact("Storage nodes") == "4 / 5" and "4 / 5" in tab.page.locator(".marked").all_inner_texts()
            assert tab.page.locator("h2").first.inner_text() == "Warnings"
            assert "before-the-fault" in tab.page.get_by_role("region", name="What changed before").inner_text()
            tab.look("overview-warning")
            code = tab.page.get_by_role("region", name="Warnings").get_by_role("link").first.inner_text()
            assert "Một nút đã ngừng hoạt động" in in_vietnamese(tab, "/")
            assert tab.fact("Tình trạng") == "Cảnh báo" and "DOWN" not in in_vietnamese(tab, "/nodes")
            assert tab.page.get_by_title("DOWN", exact=True).inner_text() == "Đã ngừng"
            tab.go(f"/codes/{code}")
            assert cluster.offline("explain", code)[1]["title"] in tab.text
            tab.look("code")
        finally:
            cluster.start([node])
            until(lambda: disk_state(cluster, "s3/d0") == "UP", "s3 is back")

    def test_a_node_is_cordoned_and_uncordoned(self, cluster, console, tab):
        console.start()
        tab.enter("operator")
        tab.go("/nodes")
        tab.follow("s2")
        tab.press("Cordon", {"Reason": "--new <b>fans</b>"})
        until(lambda: tab.go("/nodes/s2") and "CORDONED" in tab.row("s2/d0").inner_text(), "the page shows the cordon")
        assert disk_state(cluster, "s2/d0") == "CORDONED"
        assert cluster.command("node", "show", "s2")["cordon"]["reason"] == "by mai (console): --new <b>fans</b>"
        tab.look("node")
        tab.press("Uncordon")
        until(lambda: disk_state(cluster, "s2/d0") == "UP", "the cordon has ended")
        assert tab.go("/nodes/s99").status == 404
        tab.look("not-found")

    def test_repair_is_paused_and_resumed(self, cluster, console, tab):
        def repair():
            return next(job for job in cluster.command("job", "list")["items"] if job["job"] == "repair")

        console.start()
        tab.enter("operator")
        tab.go("/jobs")
        assert tab.fact("Lost stripes") == "0"
        tab.press("Pause", {"Reason": "switch change"}, tab.row("repair"))
        assert (repair()["state"], repair()["changed"]["reason"]) == ("paused", "switch change")
        assert re.search(r"PAUSED.*mai", tab.row("repair").inner_text(), re.DOTALL)
        tab.look("jobs")
        tab.press("Resume", within=tab.row("repair"))
        assert repair()["state"] != "paused"

    def test_the_ranges_of_the_shards_are_shown_with_their_sizes(self, cluster, console, tab):
        s3, hostile = s3_of(cluster), "m<script>alert(1)</script>"
        s3.make_bucket("cut")
        for key in ("a", "x", "y", "z"):
            s3.put("cut", key, b"bytes")
        cluster.command("shard", "split", "--bucket", "cut", "--key", hostile, "--wait")
        cluster.command("shard", "split", "--bucket", "cut", "--key", "zz", "--wait")
        console.start()
        tab.enter("technical")
        tab.go("/")
        tab.follow("Shards")
        assert tab.row(f"cut/{hostile}").locator("td").all_inner_texts()[-5:-1] == ["3", "15 B", "1", "m1"]
        tab.look("shards")

    def test_capacity_has_a_forecast(self, cluster, console, tab):
        # Ten days, with 100 MiB more on each. The last sample is not followed by one of the empty cluster for an hour.
        now_ms, file = int(time.time() * 1000), console.folder / "data/capacity.json"
        console.user("list")
        file.touch(0o600)
        file.write_text(json.dumps([[now_ms - (10 - day) * DAY_MS, day * 100 << 20] for day in range(11)]))
        console.start()
        tab.enter("technical")
        tab.go("/capacity")
        assert tab.fact("Growth per day") == "100.0 MiB"
        days = cluster.command("status")["usable_bytes"] / (100 << 20)
        assert 10 < days and days - 3 < int(tab.fact("Full in").removesuffix(" days")) <= days
        assert len(tab.page.locator("polyline").get_attribute("points").split()) == 11
        tab.look("capacity")

    def test_objects_are_downloaded_and_uploaded_whatever_their_names(self, cluster, console, tab, new_page):
        s3, folder = s3_of(cluster), "<b>&%41 ư/"
        s3.make_bucket("reports")
        bodies = {name: os.urandom(200_000) for name in HOSTILE}
        for name, body in bodies.items():
            s3.put("reports", folder + name, body, {"content-type": "text/html"})
        console.start(s3=console.s3_settings(**self.gateway))
        tab.elsewhere.append(self.gateway["url"])
        tab.enter()
        tab.go("/buckets")
        tab.look("buckets")
        tab.follow("reports")
        tab.follow(folder)
        tab.look("bucket")
        listing = tab.page.url
        for name, body in bodies.items():
            with tab.page.expect_download() as download:
                tab.row(name).get_by_role("link", name="Download").click()
            assert download.value.path().read_bytes() == body, name

        plain = Tab(console, new_page(java_script_enabled=False), tab.screenshot)
        plain.page.context.add_cookies(tab.page.context.cookies())
        plain.page.goto(listing)
        plain.press("Upload a file")
        assert f"reports/{folder}" in plain.text
        name, body = "<ảnh> & 100%.bin", os.urandom(300_000)
        plain.page.get_by_label("File", exact=True).set_input_files({"name": name, "mimeType": "application/octet-stream", "buffer": body})
        plain.press("Upload")
        assert plain.title == "The file is stored"
        assert s3.get("reports", folder + name) == body
        tab.page.goto(plain.page.url)
        tab.look("uploaded")
        tab.follow("Back to the bucket")
        assert tab.title == "reports/"

        tab.press("Upload link", {"Key of a new object": "it's $(new).txt"})
        url = shlex.split(tab.page.locator("code").inner_text())[-1]
        trust = ssl.create_default_context(cafile=self.gateway["ca_certificate"])
        httpx.put(url, content=b"by a link", verify=trust, trust_env=False, timeout=60).raise_for_status()
        assert s3.get("reports", "it's $(new).txt") == b"by a link"

    def test_a_key_is_made_and_revoked_after_a_confirmation(self, cluster, console, tab):
        console.start()
        user = tab.enter()
        tab.go("/accounts")
        tab.press("Create an account", {"Name of the account": "sales", "Description": "<i>Hà Nội</i>"})
        assert "<i>Hà Nội</i>" in tab.row("sales").inner_text()
        tab.look("accounts")
        tab.follow("sales")
        tab.press("Create a key")
        assert tab.submit("Confirm", {"Type sales": "sale"}) == 400
        tab.look("confirm")
        assert cluster.command("key", "list", "--account", "sales")["items"] == []
        tab.page.get_by_label("One-time code").fill(user.code())
        tab.confirm("sales")
        key, secret = tab.fact("Access key"), tab.fact("Secret key")
        tab.look_once("new-key")
        s3 = S3(cluster.endpoint, key, secret)
        until(lambda: status_of(s3) == 200, "the key works")
        tab.follow("Back")
        assert secret not in tab.page.content()
        tab.look("keys")
        for button, status in [("Disable", 403), ("Enable", 200)]:
            tab.press(button, within=tab.row(key))
            until(lambda status=status: status_of(s3) == status, f"{button} has taken effect")
        tab.press("Revoke", within=tab.row(key))
        assert status_of(s3) == 200
        tab.confirm(key)
        until(lambda: status_of(s3) == 403, "the key is refused")

    def test_alerts_come_from_alertmanager(self, request, tmp_path, console, tab):
        routes = {"route": {"receiver": "nobody"}, "receivers": [{"name": "nobody"}]}
        alerts = [
            {"labels": {"alertname": name, "severity": "critical"}, "annotations": {"summary": "<b>s1</b> does not answer"},
             "endsAt": "2999-01-01T00:00:00Z"}
            for name in ("PlinthNodeDown", "OfAnotherSystem")
        ]
        with Programs(request.config.getoption("tools"), tmp_path).alertmanager(routes) as address:
            httpx.post(f"http://{address}/api/v2/alerts", json=alerts, trust_env=False, timeout=60).raise_for_status()
            console.start(alertmanager={"url": f"http://{address}"})
            tab.enter("technical")
            until(lambda: tab.go("/alerts") and "PlinthNodeDown" in tab.text, "the alert is shown")
            assert "<b>s1</b> does not answer" in tab.row("PlinthNodeDown").inner_text()
            assert "OfAnotherSystem" not in tab.text
            tab.look("alerts")
        assert tab.go("/alerts").status == 200
        assert "Alertmanager" in tab.page.get_by_role("alert").inner_text()

    def test_vietnamese_is_chosen_and_kept(self, cluster, console, tab, new_page):
        console.start()
        assert 'lang="vi">\n<head>' in new_page(locale="vi-VN").goto(console.url).text()
        tab.enter()
        cluster.command("account", "create", "ke-toan")
        tab.go("/accounts/ke-toan")
        english = tab.sections
        tab.follow("Tiếng Việt")
        assert tab.title == "Khóa truy cập: ke-toan"
        tab.press("Tạo khóa")
        assert "Khóa bí mật chỉ hiển thị một lần." in tab.text
        tab.follow("Quay lại")
        assert len(tab.sections) == 16 and not set(tab.sections) & set(english)
        tab.press("Tạo khóa")
        tab.press("Xác nhận", {"Hãy gõ ke-toan": "ke-toan"})
        assert len(tab.fact("Khóa bí mật")) == 40
        tab.look_once("new-key", "vi")
        tab.follow("English")
        assert tab.sections == english

    def test_the_keyboard_is_enough(self, cluster, console, tab):
        keys = tab.page.keyboard

        def reach(text):
            """Tabs to an element. Each one on the way shows that it has the focus."""
            for _ in range(60):
                keys.press("Tab")
                name, outline = tab.page.evaluate("""() => {
                    const it = document.activeElement;
                    return [(it.labels?.[0] ?? it).innerText.trim(), it === document.body || getComputedStyle(it).outlineStyle];
                }""")
                assert outline != "none", name
                if name == text:
                    return
            pytest.fail(f"no Tab leads to {text}")

        def enter():
            with tab.page.expect_navigation():
                keys.press("Enter")

        console.start()
        user, _ = console.session("operator")
        tab.go("/")
        for label, text in [("Name", user.name), ("Password", user.password), ("One-time code", user.code())]:
            reach(label)
            keys.type(text)
        enter()
        reach("Map")
        enter()
        reach("Skip to the content")
        tab.look_once("keyboard")
        keys.press("Enter")
        keys.press("Tab")
        assert tab.page.evaluate("document.activeElement.closest('main') !== null")
        for text in ("s1", "Cordon"):
            reach(text)
            enter()
        until(lambda: tab.go("/nodes/s1") and "CORDONED" in tab.text, "s1 is cordoned")
        for text in ("Uncordon", "Sign out"):
            reach(text)
            enter()
        assert tab.title == "Sign in"
        until(lambda: disk_state(cluster, "s1/d0") == "UP", "the cordon has ended")

    def test_a_role_is_shown_and_allowed_only_its_own(self, cluster, console, tab):
        def forge(operation, **form):
            return tab.page.request.post(f"{console.url}/do/{operation}", form=form, headers={"origin": console.url}).status

        console.start(s3=console.s3_settings())
        tab.enter("technical", "tam")
        for path in ("/nodes/s1", "/jobs", "/plans"):
            assert tab.go(path).status == 200
            assert tab.page.locator("main button").count() == 0, path
        assert forge("cordon", name="s1") == 403
        tab.enter("operator", "oanh")
        tab.go("/nodes/s1")
        assert tab.page.locator("main button").all_inner_texts() == ["Cordon"]
        assert "Accounts and keys" not in tab.sections
        assert forge("create_key", account="root", confirm="root") == 403
        assert [tab.go(path).status for path in ("/buckets/reports", "/accounts")] == [403, 403]
        assert "this needs the role administrator" in tab.text
        tab.look("refused")

    # The last one: the node stays empty.
    def test_a_plan_is_made_and_applied(self, cluster, console, tab):
        console.start()
        tab.enter("operator")
        tab.go("/plans")
        tab.press("Make a plan", {"Node or disk to empty": "s5", "Reason": "it is sold"})
        plan = tab.title.removeprefix("Plan ")
        assert (tab.fact("State"), disk_state(cluster, "s5/d0")) == ("PLANNED", "UP")
        tab.look("plan")
        tab.press("Apply")
        tab.confirm(plan)
        assert tab.fact("State") != "PLANNED"
        until(lambda: disk_state(cluster, "s5/d0") in ("DRAINING", "RETIRED"), "s5 is being emptied")
        tab.follow("Plans")
        assert "mai" in tab.row(plan).inner_text()
        tab.look("plans")


class TestLargeCluster:
    """The nodes have joined and were never started, so they have no disks."""

    client = "a large cluster"
    BUCKETS, NODES = (10_000, 300) if os.environ.get("PLINTH_FULL") else (250, 45)
    # Far above what a page takes, which is printed.
    SECONDS_MAX = 30

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, plinth):
        with Cluster(plinth, single=True) as cluster:
            yield cluster

    def load(self, tab, path):
        began = time.monotonic()
        answer = tab.go(path)
        seconds, size = time.monotonic() - began, len(answer.body())
        print(f"       {path}: {seconds:.2f} s, {size // 1000} kB")
        assert answer.status == 200 and tab.sections, tab.text
        assert seconds < self.SECONDS_MAX and size < 100_000

    def test_buckets_are_paged_and_searched(self, cluster, console, tab):
        def make(first):
            s3 = s3_of(cluster)
            for number in range(first, self.BUCKETS, 16):
                s3.make_bucket(f"bucket-{number:05}")

        def names():
            return tab.page.locator("td:first-child").all_inner_texts()

        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            list(pool.map(make, range(16)))
        console.start()
        tab.enter()
        self.load(tab, "/buckets")
        assert f"1–100 / {self.BUCKETS}" in tab.text
        tab.follow("Next")
        assert names() == [f"bucket-{number:05}" for number in range(100, 200)]
        last = f"bucket-{self.BUCKETS - 1:05}"
        tab.press("Search", {"Name contains": last})
        assert names() == [last]
        tab.look("many-buckets")

    def test_the_map_has_every_node(self, cluster, console, tab, tmp_path):
        for number in range(1, self.NODES):
            token = cluster.command("cluster", "token", "create", "--roles", "storage")
            (tmp_path / "token").write_text(token["token"])
            host = f"127.1.{number // 250}.{number % 250 + 1}"
            cluster.command(
                "join", "--token-file", tmp_path / "token", "--meta", token["meta"], "--roles", "storage", "--name", f"s{number}",
                "--domain", f"rack-{number % 10}", "--data", tmp_path / f"s{number}",
                "--listen", f"{host}:9021", "--health", f"{host}:9022",
            )
        console.start()
        tab.enter()
        self.load(tab, "/")
        self.load(tab, "/nodes")
        assert tab.page.locator("details li").count() == self.NODES
        # Zones in which all is up are folded, and come last.
        assert [zone.get_attribute("open") is not None for zone in tab.page.locator("details").all()] == [True] * 10 + [False]
        tab.look("many-nodes")
        tab.press("Search", {"Node or rack": f"s{self.NODES - 1}"})
        assert tab.page.locator("details[open] li a").all_inner_texts() == [f"s{self.NODES - 1}"]
        self.load(tab, f"/nodes/s{self.NODES - 1}")
