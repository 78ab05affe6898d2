"""The file browser beside a split, a stopped node, an erasure, a restore and full disks."""

import os

import pytest
from playwright.sync_api import expect

from backups import Domain
from cluster import Cluster
from combined import MIB, SMALL_DISKS, connect, contents, erase, fill_disks, keys_of, make_bucket, reasons, split
from polling import until
from uploading import choose, expect_stored, hold, wait_for


@pytest.fixture
def cluster(plinth):
    with Cluster(plinth, meta=1, storage=4, options=["--code", "2+2", *SMALL_DISKS]) as cluster:
        yield cluster


@pytest.fixture
def s3(cluster, console, tab):
    console.start(s3=console.s3_settings())
    tab.elsewhere.append(cluster.endpoint)
    tab.enter()
    return connect(cluster)


def names(tab):
    return tab.page.locator("td.name").all_inner_texts()


def test_an_upload_outlasts_a_split_and_a_node_and_an_erased_file_stays_gone_after_a_restore(cluster, tab, s3, tmp_path):
    files = {"cá nhân.txt": b"personal", "lớn.bin": os.urandom(17 * MIB)}
    make_bucket(s3, "lake", {})
    tab.go("/buckets/lake")
    held = hold(tab, "**/files/put_part?*&part=3")
    choose(tab, files)
    wait_for(tab, lambda: held, "a part is stored")
    split(cluster, "lake", "k")
    stopped = cluster.of_role("storage")[0]
    stopped.kill()
    held[0].continue_()
    expect_stored(tab, 2)
    assert names(tab) == list(files) and contents(s3, "lake") == files
    until(lambda: tab.go("/") and tab.fact("Storage nodes") == "3 / 4", lambda: tab.text, 60)
    assert [tab.fact(name) for name in ("Reads work", "Writes work")] == ["yes", "yes"]

    cluster.start([stopped])
    domain = Domain(cluster, tmp_path / "backup")
    domain.create()
    erase(cluster, "lake", "cá nhân")
    domain.restore(cluster, "bucket", "lake", "--as", "restored")
    for bucket in ("lake", "restored"):
        tab.go(f"/buckets/{bucket}?key=cá nhân.txt")
        assert names(tab) == ["lớn.bin"] and "Not found." in tab.text and "personal" not in tab.text
        with tab.page.expect_download() as download:
            tab.page.get_by_role("link", name="Download lớn.bin").click()
        assert download.value.path().read_bytes() == files["lớn.bin"]


def test_full_disks_are_told_in_a_sentence_and_a_folder_can_still_be_deleted(cluster, tab, s3):
    s3.create_bucket(Bucket="lake")
    fill_disks(s3, "lake")
    until(lambda: not cluster.command("status")["writes"], lambda: reasons(cluster), 60)
    tab.go("/")
    assert [tab.fact(name) for name in ("Reads work", "Writes work")] == ["yes", "NO"]
    count = len(keys_of(s3, "lake"))
    tab.go("/buckets/lake")
    choose(tab, {"whole": os.urandom(8 * MIB), "in parts": os.urandom(17 * MIB)})
    expect(tab.page.locator("#upload-list .note")).to_have_text(["The cluster is full. Tell its operators."] * 2)
    tab.page.get_by_role("button", name="Cancel all").click()
    expect(tab.page.locator("#upload-list [data-state=cancelled]")).to_have_count(2)
    tab.page.get_by_role("checkbox", name="Select filler/").check()
    tab.page.get_by_role("button", name="Delete the selection").click()
    tab.page.get_by_label("Type lake").fill("lake")
    tab.page.keyboard.press("Enter")
    expect(tab.page.locator("#selection-status")).to_have_text(f"Deleted: {count} / {count}")
    assert keys_of(s3, "lake") == [] and not s3.list_multipart_uploads(Bucket="lake").get("Uploads")
