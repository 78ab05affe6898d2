"""The console's overview follows a cluster by itself: traffic, backups, and a cluster that stops."""

import pytest
from playwright.sync_api import expect

from backups import Domain
from cluster import Cluster
from consoles import done, s3_of
from polling import until

BODY = bytes(100_000)


@pytest.fixture
def cluster(plinth):
    with Cluster(plinth, single=True) as cluster:
        yield cluster


@pytest.mark.seconds(50)
def test_traffic_and_backups_appear_without_a_click(cluster, console, tab, tmp_path):
    s3 = s3_of(cluster)
    s3.make_bucket("lake")
    console.start()
    _, api = console.session("technical", "kim")
    tab.enter("technical")
    tab.go("/")
    tab.follow("Auto-refresh")
    assert "no backup agent" in tab.text

    def has_only_uploads():
        s3.put("lake", "k", BODY)
        samples = done(api.get("/traffic"))["samples"]
        return any(it["requests"] and it["received_bytes"] / it["requests"] == pytest.approx(len(BODY), rel=0.05) for it in samples)

    until(has_only_uploads, "a sample has the uploads", 90)
    Domain(cluster, tmp_path / "vault").create("--full")
    # Only the drill is missing.
    expect(tab.row("vault").get_by_text("never")).to_have_count(1)
    tab.follow("Stop refreshing")
    assert "refresh" not in tab.go("/").headers
    assert tab.page.locator("figcaption strong").all_inner_texts() == ["Requests", "Throughput", "Latency", "Capacity"]
    assert all(graph.locator("polyline").count() for graph in tab.page.locator("figure").all())
    tab.look("overview-traffic")

    cluster.stop_all()
    answer = tab.go("/refresh/on")
    assert "OK" not in tab.text and "refresh" in answer.headers, "it tries again while the cluster is away"
