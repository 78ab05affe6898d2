"""The file browser in Chromium: uploads, previews, selections and tables, held against what the gateway stores."""

import base64
import concurrent.futures
import csv
import datetime
import hashlib
import io
import json
import os
import statistics
import time

import pytest
from playwright.sync_api import expect

from agencies import Agency, client_of, label
from catalogs import Catalog, append_of, table
from cluster import Cluster
from consoles import SMALL, s3_of
from uploading import choose, expect_stored, hold, wait_for

FULL = bool(os.environ.get("PLINTH_FULL"))
MIB = 1 << 20
PNG = base64.b64decode("iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8DwHwAFBQIAX8jx0gAAAABJRU5ErkJggg==")
MARKUP = "<img src=x onerror=alert(1)>\"'"


def digest_of(stream):
    digest = hashlib.sha256()
    while piece := stream.read(MIB):
        digest.update(piece)
    return digest.hexdigest()


class TestFiles:
    client = "file browser"

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, plinth):
        options = ["--code", "2+1", "--segment-mib", 16, "--capacity-mib", 4096] if FULL else SMALL["options"]
        with Cluster(plinth, meta=1, storage=3, options=options) as cluster:
            yield cluster

    @pytest.fixture
    def s3(self, cluster, console, tab):
        """A client with the console's key. An administrator has signed in."""
        console.start(s3=console.s3_settings())
        tab.elsewhere.append(cluster.endpoint)
        tab.enter()
        return client_of(cluster, (cluster.access_key, cluster.secret_key))

    def test_a_folder_with_vietnamese_names_and_a_large_file_is_uploaded_while_the_gateway_restarts(self, cluster, tab, s3, tmp_path):
        folder = tmp_path / "Hồ sơ"
        (folder / "Quý 1").mkdir(parents=True)
        for number in range(200):
            (folder / "Quý 1" / f"Báo cáo số {number} + Đà Nẵng.txt").write_bytes(os.urandom(number * 50))
        with (folder / "Dữ liệu lớn.bin").open("wb") as large:
            large.writelines(os.urandom(MIB) for _ in range(1024 if FULL else 33))
        s3.create_bucket(Bucket="restart")
        tab.go("/buckets/restart?prefix=2026%2F")
        held = hold(tab, "**/files/put_part?*&part=3")
        tab.page.locator("#chosen-folder").set_input_files(folder)
        wait_for(tab, lambda: held, "the large file is half sent")
        gateway = next(node for node in cluster.nodes if node.name.startswith("g"))
        gateway.kill()
        try:
            held[0].continue_()
            expect(tab.page.locator("#upload-list")).to_contain_text("Trying again")
            tab.look_once("files-uploading")
        finally:
            cluster.start([gateway])
        expect_stored(tab, 201, 900 if FULL else 120)
        files = {f"2026/{file.relative_to(tmp_path)}": file for file in folder.rglob("*") if file.is_file()}
        assert sorted(s3_of(cluster).keys("restart")) == sorted(files)
        reader = client_of(cluster, (cluster.access_key, cluster.secret_key))
        for key, file in files.items():
            with file.open("rb") as local:
                assert digest_of(reader.get_object(Bucket="restart", Key=key)["Body"]) == digest_of(local), key
        tab.follow("Hồ sơ/")
        tab.follow("Quý 1/")
        tab.follow("Hồ sơ")
        assert tab.title == "restart/2026/Hồ sơ/"

    def test_cancel_aborts_the_upload_and_a_file_is_replaced_only_on_request(self, tab, s3):
        s3.create_bucket(Bucket="cancel")
        tab.go("/buckets/cancel")
        held = hold(tab, "**/files/put_part?*&part=2")
        choose(tab, {"large": bytes(9 * MIB)})
        wait_for(tab, lambda: held, "the upload is open")
        assert len(s3.list_multipart_uploads(Bucket="cancel")["Uploads"]) == 1
        tab.page.get_by_role("button", name="Cancel large").press("Enter")
        expect(tab.page.locator("#upload-list .note")).to_have_text("Cancelled")
        assert not s3.list_multipart_uploads(Bucket="cancel").get("Uploads") and s3.list_objects_v2(Bucket="cancel")["KeyCount"] == 0

        s3.put_object(Bucket="cancel", Key=MARKUP, Body=b"old")
        tab.page.reload()
        choose(tab, {MARKUP: b"new"})
        expect(tab.page.locator("#upload-list .note")).to_have_text("A file of this name is already there.")
        assert tab.page.locator("#upload-list .name").inner_text() == MARKUP
        assert s3.get_object(Bucket="cancel", Key=MARKUP)["Body"].read() == b"old"
        tab.page.get_by_role("button", name="Replace all").click()
        expect_stored(tab, 1)
        assert s3.get_object(Bucket="cancel", Key=MARKUP)["Body"].read() == b"new"

    def test_a_dropped_file_whose_response_is_lost_does_not_conflict_with_itself(self, tab, s3):
        def lose(route):
            statuses.append(route.fetch(post_data=b"dropped", headers={**route.request.headers, "origin": tab.console.url}).status)
            route.abort()

        statuses = []
        s3.create_bucket(Bucket="lost")
        tab.go("/buckets/lost")
        tab.page.route("**/files/put_object?*", lose, times=1)
        tab.page.evaluate("""() => {
            const dataTransfer = new DataTransfer();
            dataTransfer.items.add(new File(["dropped"], "thả.txt"));
            document.querySelector(".drop").dispatchEvent(new DragEvent("drop", {dataTransfer, bubbles: true}));
        }""")
        expect_stored(tab, 1)
        assert statuses == [200] and s3.get_object(Bucket="lost", Key="thả.txt")["Body"].read() == b"dropped"

    def test_a_dropped_folder_is_uploaded_with_all_its_levels(self, cluster, tab, s3, tmp_path):
        # Chromium lists a folder in batches of 100.
        keys = ["Hồ sơ/mục lục.txt", *(f"Hồ sơ/Quý 1/{number:03}" for number in range(101)), "rời.txt"]
        (tmp_path / "Hồ sơ" / "Quý 1").mkdir(parents=True)
        for key in keys:
            (tmp_path / key).write_text(key)
        s3.create_bucket(Bucket="dropped")
        tab.go("/buckets/dropped")
        area, devtools = tab.page.locator(".drop").bounding_box(), tab.page.context.new_cdp_session(tab.page)
        data = {"items": [], "files": [str(tmp_path / "Hồ sơ"), str(tmp_path / "rời.txt")], "dragOperationsMask": 1}
        for kind in "dragEnter", "dragOver", "drop":
            devtools.send("Input.dispatchDragEvent", {"type": kind, "x": area["x"] + 10, "y": area["y"] + 10, "data": data})
        expect_stored(tab, len(keys))
        assert sorted(s3_of(cluster).keys("dropped")) == sorted(keys)
        assert s3.get_object(Bucket="dropped", Key=keys[-2])["Body"].read().decode() == keys[-2]

    def test_a_file_that_is_saved_again_during_its_upload_is_not_taken_for_an_outage(self, cluster, tab, s3, tmp_path):
        file = tmp_path / "sổ.xlsx"
        file.write_bytes(bytes(9 * MIB))
        os.utime(file, (1e9, 1e9))
        s3.create_bucket(Bucket="changed")
        tab.go("/buckets/changed")
        held = hold(tab, "**/files/begin_upload?*")
        tab.page.locator("#chosen-files").set_input_files(file)
        wait_for(tab, lambda: held, "the upload begins")
        file.write_bytes(os.urandom(9 * MIB))
        held[0].continue_()
        note = tab.page.locator("#upload-list .note")
        expect(note).not_to_have_text("Uploading")
        assert note.inner_text() == "The file has changed or can't be read. Choose it again."
        assert s3_of(cluster).keys("changed") == []

    @pytest.mark.parametrize(
        ("bucket", "above", "separator", "line_end", "encoding"),
        [
            ("unicode-text", "", "\t", "\r\n", "utf-16"),
            ("semicolons", "", ";", "\r\n", "utf-8-sig"),
            ("title", "Dân số 2026\n\n", ";", "\n", "utf-8"),
            ("macintosh", "", ",", "\r", "utf-8"),
        ],
        ids=["unicode text", "semicolons", "title", "macintosh"],
    )
    def test_a_table_is_previewed_as_spreadsheets_save_it(self, tab, s3, bucket, above, separator, line_end, encoding):
        rows = [["Tỉnh, thành", "Triệu người"], ["Huế", "1,4"]]
        text = io.StringIO()
        csv.writer(text, delimiter=separator, lineterminator=line_end).writerows(rows)
        s3.create_bucket(Bucket=bucket)
        s3.put_object(Bucket=bucket, Key="a.csv", Body=(above + text.getvalue()).encode(encoding))
        tab.go(f"/buckets/{bucket}?key=a.csv")
        assert [row.locator("th, td").all_text_contents() for row in tab.page.locator("#panel tr").all()[-2:]] == rows

    def test_a_quota_is_told_in_a_sentence_and_a_retry_succeeds_once_it_is_raised(self, cluster, tab, s3):
        s3.create_bucket(Bucket="quota")
        cluster.command("quota", "set", "--bucket", "quota", "--bytes", "1MiB")
        tab.go("/buckets/quota")
        choose(tab, {"small": bytes(2 * MIB), "in parts": bytes(9 * MIB)})
        sentence = "This file would exceed the quota. Delete files, or ask an administrator for more room."
        expect(tab.page.locator("#upload-list .note")).to_have_text([sentence] * 2)
        tab.look_once("files-quota")
        cluster.command("quota", "set", "--bucket", "quota", "--bytes", "1GiB")
        tab.page.get_by_role("button", name="Retry all").click()
        expect_stored(tab, 2)
        assert s3.head_object(Bucket="quota", Key="in parts")["ContentLength"] == 9 * MIB

    def test_the_panel_shows_an_object_and_stored_markup_stays_text(self, console, tab, s3):
        page, svg = "<script>alert(1)</script><h1>x</h1>", '<svg xmlns="http://www.w3.org/2000/svg" onload="alert(1)"/>'
        dialogs, panel = [], tab.page.locator("#panel")
        tab.page.on("dialog", lambda dialog: dialogs.append(dialog.message) or dialog.dismiss())
        s3.create_bucket(Bucket="panel", ObjectLockEnabledForBucket=True)
        for key, body, kind in [(MARKUP, page, "text/html"), ("svg.png", svg, "image/png"), ("số.csv", "older", "text/csv")]:
            s3.put_object(Bucket="panel", Key=key, Body=body.encode(), ContentType=kind)
        s3.put_object(Bucket="panel", Key="ảnh", Body=PNG, ContentType="text/html")
        s3.put_object(
            Bucket="panel", Key="số.csv", Body='tỉnh,số\n"Huế, <b>",7\n'.encode(), Tagging="owner=lan", Metadata={"note": "<i>"},
            ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=datetime.datetime.now(datetime.UTC) + datetime.timedelta(1),
        )
        tab.go("/buckets/panel")
        for key, body in [(MARKUP, page), ("svg.png", svg)]:
            tab.follow(key)
            assert (panel.locator("h2").inner_text(), panel.locator("pre").inner_text()) == (key, body)
            assert panel.locator("img, svg, script").count() == 0
        assert tab.page.request.get(f"{console.url}/files/image?bucket=panel&key=svg.png").status == 400
        tab.follow("ảnh")
        expect(panel.locator("img")).to_have_js_property("naturalWidth", 1)
        image = tab.page.request.get(console.url + panel.locator("img").get_attribute("src"))
        assert image.headers["content-type"] == "image/png" and "sandbox" in image.headers["content-security-policy"]
        tab.follow("số.csv")
        assert panel.locator("th, td").all_text_contents() == ["tỉnh", "số", "Huế, <b>", "7"]
        assert [tab.fact(name) for name in ("owner", "note", "Mode")] == ["lan", "<i>", "GOVERNANCE"]
        tab.look("files-panel")
        tab.follow("old")
        assert panel.locator("th").all_text_contents() == ["older"] and dialogs == []

    def test_a_selection_is_downloaded_and_deleted_by_keyboard(self, cluster, tab, s3):
        s3.create_bucket(Bucket="selection")
        for key in ("kept", "một", "two\nlines"):
            s3.put_object(Bucket="selection", Key=key, Body=key.encode())
        downloads = []
        tab.page.on("download", lambda download: downloads.append(download))
        tab.go("/buckets/selection")
        for name in ("Select all files of this page", "Select kept"):
            tab.page.get_by_role("checkbox", name=name).press("Space")
        tab.page.get_by_role("button", name="Download the selection").press("Enter")
        wait_for(tab, lambda: len(downloads) == 2, "both are downloaded")
        assert sorted(it.path().read_bytes().decode() for it in downloads) == ["một", "two\nlines"]
        expect(tab.page.locator("#selection-status")).to_have_text("Selected: 2")
        tab.page.get_by_role("button", name="Delete the selection").press("Enter")
        tab.look_once("files-deletion")
        tab.page.keyboard.type("selection\n")
        expect(tab.page.locator("#selection-status")).to_have_text("Deleted: 2 / 2")
        assert s3_of(cluster).keys("selection") == ["kept"]

    def test_a_folder_is_deleted_with_all_its_levels_and_pages_but_only_as_it_was_listed(self, cluster, tab, s3):
        keys = ["Hồ sơ/", "Hồ sơ//x", "Hồ sơ/../y", f"Hồ sơ/a+b %41/{MARKUP}", *(f"Hồ sơ/Quý 1/{number}" for number in range(201))]
        s3.create_bucket(Bucket="folders")
        for key in [*keys, "Hồ sơ", "Hồ sơ 2/kept", "y"]:
            s3.put_object(Bucket="folders", Key=key, Body=b"")
        tab.go("/buckets/folders")
        tab.page.get_by_role("checkbox", name="Select Hồ sơ/").press("Space")
        tab.page.get_by_role("button", name="Download the selection").press("Enter")
        expect(tab.page.locator("#selection-problem")).to_contain_text("A folder can't be downloaded.")
        tab.page.get_by_role("button", name="Delete the selection").press("Enter")
        expect(tab.page.locator("#deletion-count")).to_have_text(f"Files found: {len(keys)}")
        assert sorted(tab.page.locator("#deletion li").all_text_contents()) == sorted(keys)
        s3.put_object(Bucket="folders", Key="Hồ sơ/later", Body=b"")
        tab.page.keyboard.type("folders\n")
        expect(tab.page.locator("#selection-status")).to_have_text(f"Deleted: {len(keys)} / {len(keys)}")
        assert s3_of(cluster).keys("folders") == ["Hồ sơ", "Hồ sơ 2/kept", "Hồ sơ/later", "y"]

    def test_the_deletion_of_a_folder_stops_at_a_refusal_and_does_not_begin_above_its_limit(self, cluster, tab, s3):
        s3.create_bucket(Bucket="refusal")
        denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::refusal/a/2"}
        s3.put_bucket_policy(Bucket="refusal", Policy=json.dumps({"Version": "2012-10-17", "Statement": [denial]}))
        for key in ("a/1", "a/2", "a/3"):
            s3.put_object(Bucket="refusal", Key=key, Body=b"")
        tab.go("/buckets/refusal")
        tab.page.get_by_role("checkbox", name="Select a/").check()
        too_many = {"folders": [], "objects": [{"key": f"a/{number}"} for number in range(10_001)], "next": None}
        tab.page.route("**/files/objects?*", lambda route: route.fulfill(json=too_many), times=1)
        tab.page.get_by_role("button", name="Delete the selection").click()
        expect(tab.page.locator("#selection-problem")).to_contain_text("so nothing was deleted")
        tab.page.get_by_role("button", name="Delete the selection").click()
        expect(tab.page.locator("#deletion-count")).to_have_text("Files found: 3")
        tab.page.keyboard.type("refusal\n")
        expect(tab.page.locator("#selection-problem")).to_have_text("a/2: The access key may not do this here.")
        assert tab.page.locator("#selection-status").inner_text() == "Deleted: 1 / 3" and tab.row("a/").is_visible()
        assert s3_of(cluster).keys("refusal") == ["a/2", "a/3"]

    def test_a_warehouse_shows_its_tables_with_schema_and_snapshots(self, cluster, tab, s3):
        s3.create_bucket(Bucket="lake")
        tab.go("/buckets/lake/tables")
        assert "plinth table enable lake" in tab.text
        catalog = Catalog(cluster.endpoint, "lake", (cluster.access_key, cluster.secret_key))
        catalog.begin()
        names = {"type": "list", "element-id": 2, "element": "string", "element-required": False}
        made = catalog.create("orders", schema={"type": "struct", "fields": [{"id": 1, "name": MARKUP, "type": names, "required": True}]})
        s3.put_object(Bucket="lake", Key=catalog.key_of(manifests := f"{made['location']}/metadata/list.avro"), Body=b"")
        snapshot = catalog.ok("POST", table("orders"), append_of(made, manifests))["metadata"]["current-snapshot-id"]
        tab.page.reload()
        tab.follow("sales.orders")
        assert "list<string>" in tab.row(MARKUP).inner_text() and "append" in tab.row(str(snapshot)).inner_text()
        assert all(f"plinth table {verb} lake sales.orders" in tab.text for verb in ("check", "clean", "recover"))
        tab.look("files-table")

    def test_the_list_of_buckets_has_labels_and_snapshots_and_no_link_that_is_refused(self, cluster, tab, s3):
        Agency(cluster, "weather").bucket("rain", {"a": b"a"})
        cluster.command(*label("rain"))
        cluster.command("bucket", "snapshot", "create", "rain", "rain-2026")
        s3.create_bucket(Bucket="rain-of-root")
        tab.go("/buckets?contains=rain")
        assert "internal" in tab.row("rain").inner_text() and "snapshots: 1" in tab.row("rain").inner_text()
        assert "snapshot of rain" in tab.row("rain-2026").inner_text() and "0 B" not in tab.row("rain-2026").inner_text()
        assert tab.page.locator("td a").all_inner_texts() == ["rain-of-root"]
        tab.look("files-buckets")

    def test_an_agency_reads_and_writes_nothing_of_another(self, cluster, console, tab, s3):
        own, other = Agency(cluster, "own"), Agency(cluster, "other")
        own.bucket("of-own", {"a": PNG})
        other.bucket("of-other", {"a": PNG, "~catalog": b"{}"})
        upload = other.s3.create_multipart_upload(Bucket="of-other", Key="b")["UploadId"]
        tab.enter("agency", "lan")
        tab.go("/key")
        tab.press("Use the key", {"Access key": own.key[0], "Secret key": own.key[1]})
        reads = ["/files/image?bucket={}&key=a", "/files/download?bucket={}&key=a", "/buckets/{}?key=a", "/buckets/{}/tables"]
        for bucket, statuses in [("of-own", [200, 303, 200, 200]), ("of-other", [403] * 4)]:
            assert [tab.page.request.get(console.url + path.format(bucket), max_redirects=0).status for path in reads] == statuses
        for write in [
            "put_object?invocation=1", "begin_upload?replace=true", f"put_part?upload={upload}&part=1", f"abort_upload?upload={upload}",
            f"complete_upload?upload={upload}&invocation=1", "delete_object?confirm=of-other",
        ]:
            answer = tab.page.request.post(f"{console.url}/files/{write}&bucket=of-other&key=b", data="x", headers={"origin": console.url})
            assert answer.status == 403, f"{write}: {answer.text()}"
        assert tab.page.request.post(f"{console.url}/files/objects?bucket=of-other", headers={"origin": console.url}).status == 403
        assert {line["user"] for line in console.lines("admin_request") if line["operation"] == "put_part"} == {"lan"}

    def test_the_first_page_of_a_large_folder_costs_at_most_twice_that_of_a_small_one(self, cluster, console, tab, s3):
        counts = {"large": 100_000 if FULL else 5_000, "small": 1_000 if FULL else 250}
        keys = [f"{folder}/{number:06}" for folder, count in counts.items() for number in range(count)]

        def fill(first):
            client = s3_of(cluster)
            for key in keys[first::32]:
                client.put("many", key, b"")

        s3.create_bucket(Bucket="many")
        with concurrent.futures.ThreadPoolExecutor(32) as pool:
            list(pool.map(fill, range(32)))
        seconds = {folder: [] for folder in counts}
        # In turn, so that other load on the machine slows both.
        for folder in [*counts] * 15:
            began = time.monotonic()
            text = tab.page.request.get(f"{console.url}/buckets/many?prefix={folder}%2F").text()
            seconds[folder].append(time.monotonic() - began)
            assert ">000199<" in text and ">000200<" not in text
        assert statistics.median(seconds["large"]) <= 2 * statistics.median(seconds["small"]), seconds
        tab.go("/buckets/many?prefix=large%2F")
        tab.follow("Next")
        assert tab.page.locator("td.name").first.inner_text() == "000200"
