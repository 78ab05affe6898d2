"""Open data: two persons publish, rdflib reads the catalogue, and anonymous callers get what it lists."""

import hashlib
import os
import time

import pytest
import rdflib

from agencies import Agency, anonymously, label
from people import approved, enforce_roles
from polling import until

LICENCE = "https://licences.example/by/4.0/"
TITLE = 'Lượng mưa <script>alert("x")</script>'
RATE = 40
DOWNLOADS = """
    PREFIX dcat: <http://www.w3.org/ns/dcat#> PREFIX dct: <http://purl.org/dc/terms/> PREFIX spdx: <http://spdx.org/rdf/terms#>
    SELECT ?title ?publisher ?licence ?url ?size ?sum WHERE {
        [] a dcat:Catalog; dcat:dataset ?set .
        ?set a dcat:Dataset; dct:title ?title; dct:publisher/<http://xmlns.com/foaf/0.1/name> ?publisher; dcat:distribution ?file .
        ?file dct:license ?licence; dcat:downloadURL ?url; dcat:byteSize ?size;
            spdx:checksum [spdx:algorithm spdx:checksumAlgorithm_sha256; spdx:checksumValue ?sum] .
        FILTER isIRI(?file)  # CKAN recognises a file by its id.
    }"""


def publish(cluster, snapshot):
    return ["open-data", "publish", snapshot, "--title", TITLE, "--publisher", "KTTV", "--licence", LICENCE, "--endpoint", cluster.endpoint]


def catalogue(cluster):
    status, text = anonymously(f"{cluster.endpoint}/_open-data/catalog.jsonld")
    return rdflib.Graph().parse(data=text if status == 200 else "{}", format="json-ld")


@pytest.mark.seconds(25)
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
class TestOpenData:
    client = "open data"

    def test_anonymous_callers_read_what_two_persons_have_put_into_the_catalogue(self, new_cluster):
        cluster = new_cluster(single=True)
        cluster.nodes[0].settings["PLINTH__GATEWAY__OPEN_DATA_REQUESTS_PER_SECOND"] = str(RATE)
        cluster.start(cluster.nodes)
        files = {"a": b"first", "năm 2026/<b>+&#?.csv": os.urandom(3 << 20), "x/../empty": b""}
        weather = Agency(cluster, "weather")
        weather.bucket("rain", files)
        for name in "rain-1", "rain-2":
            cluster.command("bucket", "snapshot", "create", "rain", name)
        for words, why in [(None, "needs a label"), (label("rain", "public", "yes"), "personal"), (label("rain", "public"), "two persons")]:
            if words:
                cluster.command(*words)
            assert why in cluster.command(*publish(cluster, "rain-1"), wanted=6)["message"]
        people = enforce_roles(cluster, chi="account-administrator")
        chi, an = people["chi"], people["an"]
        assert "only a snapshot" in chi.command(*publish(cluster, "rain"), wanted=6)["message"]

        def status(path, method="GET"):
            return anonymously(f"{cluster.endpoint}/{path}", method)[0]

        def await_open(*names):
            def seen():
                listed = sorted(map(str, catalogue(cluster).objects(None, rdflib.DCTERMS.identifier)))
                return listed, [name for name in ("rain", "rain-1", "rain-2") if status(f"{name}/a") == 200]

            until(lambda: seen() == ([*names], [*names]), seen)

        await_open()
        page = approved(chi, an, *publish(cluster, "rain-1"))["page"]
        for key in "a", "later":
            weather.s3.put_object(Bucket="rain", Key=key, Body=b"private")
        await_open("rain-1")
        until(lambda: len(catalogue(cluster).query(DOWNLOADS)) == len(files) + 1, "the checksums are there")
        bodies = {}
        for row in catalogue(cluster).query(DOWNLOADS):
            body = bodies[str(row.url)] = anonymously(row.url)[1]
            assert (len(body), hashlib.sha256(body).digest()) == (row.size.value, row.sum.value), row.url
            assert [str(it) for it in row[:3]] == [TITLE, "KTTV", LICENCE]
        sums = "".join(f"{hashlib.sha256(body).hexdigest()}  {key}\n" for key, body in files.items()).encode()
        assert set(bodies.values()) == {*files.values(), sums}
        html = anonymously(page)[1].decode()
        assert "Lượng mưa &lt;script&gt;" in html and "<script" not in html and "<b>" not in html
        assert [status(it) for it in ("rain-1?list-type=2", "rain-1/later", "rain-1?policy", "_open-data")] == [200, 404, 403, 403]
        assert {status(path, method) for path in ("rain-1/a", "_open-data/index.html") for method in ("PUT", "DELETE")} == {403}

        began = time.monotonic()
        answered = [status("rain-1/a") for _ in range(4 * RATE)].count(200)
        assert 0 < answered <= RATE * (time.monotonic() - began + 2)

        # The catalogue follows after a crash, a stricter label, a withdrawal and the deletion of a snapshot.
        approved(chi, an, *publish(cluster, "rain-2"))
        cluster.kill_all()
        cluster.start(cluster.nodes)
        await_open("rain-1", "rain-2")
        chi.command("label", "set", "rain", "--personal", "yes")
        await_open()
        assert [it["state"] for it in chi.command("open-data", "list")["items"]] == ["CLOSED", "CLOSED"]
        assert "second person" in chi.command("label", "clear", "rain", wanted=4)["message"]
        an.command("open-data", "withdraw", "rain-1")
        approved(chi, an, "label", "set", "rain", "--personal", "no")
        await_open("rain-2")
        until(lambda: {anonymously(url)[0] for url in bodies} == {403}, "nothing of the first is left")
        chi.command("bucket", "snapshot", "delete", "rain-2")
        chi.command("bucket", "snapshot", "create", "rain", "rain-2")
        await_open()
