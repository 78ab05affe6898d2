"""The console's frame and its pages about hardware: the menu, times, periods, drives, and every section at both widths."""

import datetime
import json
import os
import re

import pytest
from playwright.sync_api import expect

from agencies import Agency
from cluster import Cluster
from consoles import done, s3_of
from people import enforce_roles
from polling import until
from tab import PHONE, Tab


@pytest.fixture
def cluster(plinth):
    with Cluster(plinth, single=True) as cluster:
        yield cluster


@pytest.mark.seconds(60)
def test_every_section_fits_a_laptop_and_a_phone(console, tab):
    console.start(s3=console.s3_settings())
    tab.enter()
    tab.go("/")
    for path in [link.get_attribute("href") for link in tab.page.locator("#menu a").all()]:
        assert tab.go(path).status == 200, tab.text
        assert tab.page.locator("#menu [aria-current]").get_attribute("href") == path
        tab.look(f"section-{path[1:] or 'overview'}")


def test_an_empty_list_says_what_to_do(cluster, console, tab):
    cluster.command("account", "create", "new")
    console.start(s3=console.s3_settings())
    tab.enter()
    accounts = [f"/accounts/new{page}" for page in ("", "/users", "/groups", "/quotas")]
    for path in ["/buckets", "/shares", "/shares/labels", "/shares/open-data", "/approvals", *accounts]:
        assert tab.go(path).status == 200, path
        notes = tab.page.locator(".none").all_inner_texts()
        assert notes and all(note.endswith(".") for note in notes), (path, notes)
    tab.go("/shares/open-data")
    tab.look("open-data")


@pytest.mark.seconds(30)
def test_the_page_of_a_standby_has_its_gaps_and_the_changes_that_wait(plinth, cluster, console, tab, tmp_path):
    with Cluster(plinth, single=True) as source:
        sales = Agency(source, "sales")
        sales.bucket("orders", {})
        sales.s3.create_bucket(Bucket="unversioned")
        both = ["--account", "sales", "--secret-file", tmp_path / "pair.secret"]
        cluster.command("site", "pair", "hanoi", "--as", "standby", "--url", source.endpoint, *both)
        source.command("site", "pair", "saigon", "--as", "source", "--url", cluster.endpoint, *both)
        console.start()
        tab.enter()
        until(lambda: tab.go("/site") and tab.fact("The standby could take over") == "yes", lambda: tab.text, 60)
        sales.s3.delete_bucket(Bucket="orders")
        # The change that waits is listed first, and its gap a round later.
        until(lambda: tab.go("/site") and tab.row("orders").count() == 2, lambda: tab.text, 60)
        assert "plinth site accept" in tab.text and "versioning" in tab.row("unversioned").inner_text()
        assert all("delet" in row for row in tab.row("orders").all_inner_texts())
        tab.look("site-paired")


def test_the_menu_of_a_phone_opens_without_scripts_and_times_follow_the_viewer(console, new_page, screenshot):
    console.start()
    _, cookie = console.cookie("technical")
    plain, hanoi = (
        Tab(console, new_page(**options), screenshot) for options in ({"java_script_enabled": False}, {"timezone_id": "Asia/Bangkok"})
    )
    for tab in (plain, hanoi):
        tab.set_cookie("session", cookie)
        tab.go("/")
    assert "all data is on one machine" in plain.text and "writes stop without the failure domain" in plain.text
    assert re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC", plain.page.locator("time").first.inner_text())
    time = hanoi.page.locator("time").first
    utc = time.get_attribute("datetime")
    assert time.inner_text()[11:] == f"{(int(utc[11:13]) + 7) % 24:02}{utc[13:19]}"
    expect(hanoi.page.locator("#zone")).to_contain_text("Asia/Bangkok")

    plain.page.set_viewport_size(PHONE)
    assert not plain.page.locator("#menu").is_visible()
    plain.page.get_by_role("button", name="Menu").press("Enter")
    plain.follow("Capacity")
    assert plain.title == "Capacity"


@pytest.mark.parametrize(("role", "path"), [("administrator", "/audit"), ("agency", "/my/trail")])
def test_the_trail_is_searched_by_the_times_that_it_shows(cluster, console, new_page, screenshot, role, path):
    sales = Agency(cluster, "sales")
    sales.bucket("orders", {"first": b"1"})
    console.start(s3=console.s3_settings())
    # A zone whose date is not that of UTC.
    zone = "Etc/GMT+12" if datetime.datetime.now(datetime.UTC).hour < 11 else "Etc/GMT-14"
    tab = Tab(console, new_page(timezone_id=zone), screenshot)
    tab.enter(role)
    tab.go("/key")
    tab.press("Use the key", {"Access key": sales.key[0], "Secret key": sales.key[1]})
    until(lambda: tab.go(f"{path}?action=PutObject") and "orders/first" in tab.text, lambda: tab.text)
    shown, since = tab.row("orders/first").locator("time").first.inner_text(), "Since, such as 2031-05-04"
    for bound in (shown[:10], shown[:16], shown):
        tab.press("Search", {since: bound, "Until": bound})
        assert "orders/first" in tab.text and tab.page.get_by_label("Until").input_value().startswith(bound), bound
    day_before = str(datetime.date.fromisoformat(shown[:10]) - datetime.timedelta(1))
    tab.press("Search", {since: day_before, "Until": day_before})
    assert "None of the records" in tab.text
    tab.press("Search", {since: "2026-02-30"})
    assert tab.page.get_by_role("alert").is_visible()


def test_the_menu_and_the_buttons_follow_the_role_in_the_cluster(cluster, console, tab):
    cluster.command("access", "add", "console", "--role", "console", "--dir", console.folder / "profile")
    enforce_roles(cluster, mai="account-administrator", kim="auditor")
    console.start()
    for name, offered in [("mai", [False, True]), ("kim", [True, False])]:
        tab.enter("administrator", name)
        until(
            lambda offered=offered: tab.go("/accounts") and ["Audit trail" in tab.sections, "Create an account" in tab.text] == offered,
            lambda: f"{tab.sections} {tab.text}",
            30,
        )
    assert tab.go("/audit").status == 200


@pytest.mark.seconds(50)
def test_a_node_has_graphs_with_p99_and_a_choice_of_period(cluster, console, tab):
    s3 = s3_of(cluster)
    s3.make_bucket("lake")
    console.start()
    _, api = console.session("technical", "kim")
    name = done(api.get("/nodes"))["items"][0]["name"]

    def history(**wanted):
        return done(api.get("/traffic", params=wanted))

    def has_p99():
        s3.put("lake", "k", bytes(100_000))
        own = history(node=name)
        return all(any(it["p99_seconds"] for it in samples) for samples in (own["samples"], own["disk_samples"], history()["samples"]))

    until(has_p99, lambda: history(node=name), 90)
    tab.enter("technical")
    tab.go(f"/nodes/{name}")
    assert tab.page.locator("figure .series2 polyline").count() >= 6 and "p99" in tab.text
    tab.look("node-traffic")
    tab.go("/")
    tab.follow("24 hours")
    assert tab.page.locator(".tabs [aria-current]").inner_text() == "24 hours" and "24 hours ago" in tab.text
    assert tab.page.locator("figure").first.locator("polyline").count()


def test_a_worn_drive_has_its_serial_number_and_a_next_step(cluster, console, tab, tmp_path):
    [node], reports = cluster.nodes, tmp_path / "drives"
    device = node.folder.stat().st_dev
    if not os.path.exists(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}"):
        pytest.skip("the temporary folder is on no block device")
    reports.mkdir()
    answer = {"serial_number": "<b>ZX21", "smart_status": {"passed": False}, "temperature": {"current": 41}}
    for name in os.listdir("/sys/block"):
        (reports / f"{name}.json").write_text(json.dumps(answer))
    node.stop()
    node.settings = {**node.settings, "PLINTH__STORAGE__DRIVE_REPORTS": str(reports)}
    cluster.start([node])
    console.start()
    tab.enter("technical")
    disk = cluster.command("disk", "list")["items"][0]
    until(lambda: tab.go(f"/nodes/{disk['node']}") and "self-check FAILED, 41 °C" in tab.text, lambda: tab.text, 40)
    assert "<b>ZX21" in tab.row(disk["name"]).inner_text()
    assert f"plinth disk drain {disk['name']}" in tab.text
    tab.look("node-worn")
