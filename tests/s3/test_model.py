"""The support matrix of docs/s3.md against AWS's own description of S3: the service model of the newest botocore."""

import gzip
import json
import pathlib
import re

import pytest

from clients import ClientTest

TESTS = pathlib.Path(__file__).parent.parent
PLACES = {"/": "/", "/{Bucket}": "/bucket", "/{Bucket}/{Key+}": "/bucket/key", "/WriteGetObjectResponse": "/bucket"}
# Required members that tell two operations with the same method and path apart.
SELECTORS = {"uploadId", "x-amz-copy-source", "x-amz-request-route"}
# What SDKs add by themselves to an operation whose body has a checksum.
CHECKSUM_HEADERS = ["x-amz-checksum-crc32", "x-amz-checksum-crc64nvme", "x-amz-trailer", "x-amz-decoded-content-length"]


def spans(cell):
    return re.findall("`([^`]+)`", cell)


def request_of(cell):
    """Method, path and the words that select an operation, of a cell such as "`PUT /bucket/key?uploadId` with `header`"."""
    line, *headers = spans(cell)
    method, _, target = line.partition(" ")
    path, _, query = target.partition("?")
    return method, path, frozenset([word.removesuffix("=") for word in query.split("&") if word] + headers)


class Matrix:
    """The tables of the page, by section and by the first word of their head."""

    def __init__(self, page):
        self.tables, section, rows = {}, None, None
        for line in page.split("<!-- support matrix: begin")[1].split("<!-- support matrix: end")[0].splitlines():
            cells = [cell.strip() for cell in line.split("|")[1:-1]]
            if line.startswith("### "):
                section = line.split()[1]
            elif not cells:
                rows = None
            elif rows is None:
                rows = self.tables[section, cells[0]] = []
            elif cells[0] != "---":
                rows.append(cells)
        self.supported = {request_of(row[1]): row[0] for row in self.tables["Operations", "supported"]}
        self.refused = {request_of(row[1]): row[0] for row in self.tables["Operations", "refused"]}

    def has_header(self, name, operation):
        """The last row, for any other name, does not count. Nor does a row that is only about other operations."""
        def named(kind):
            rows = [(row[0].strip("`"), row) for row in self.tables["Headers", kind]]
            return [row for known, row in rows if known == name or known.endswith("*") and name.startswith(known[:-1])]

        meant = [row for row in named("supported") if names(row[1], operation) or row[3].startswith("harmless")]
        return bool(meant or named("harmless") or named("refused"))

    def has_parameter(self, name, operation):
        rows = [row for row in self.tables["Query", "parameter"] if row[0] == f"`{name}`"]
        return any(names(row[1], operation) or row[1].startswith(("harmless", "refused")) for row in rows)

    def has_element(self, root, path):
        """What lies below a refused element is refused with it."""
        rows = [row for row in self.tables["Elements", "document"] if row[0] == f"`{root}`"]
        return any(path in spans(row[1]) or any(f"{path}/".startswith(f"{refused}/") for refused in spans(row[2])) for row in rows)


def names(cell, operation):
    return cell == "every operation" or operation in cell.split(", ")


def elements(shapes, structure, above=""):
    """The paths of all XML elements below a structure."""
    for name, member in structure.get("members", {}).items():
        if member.get("xmlAttribute") or "location" in member:
            continue
        shape, path = shapes[member["shape"]], above + member.get("locationName", name)
        if shape["type"] == "list":
            if not (shape.get("flattened") or member.get("flattened")):
                yield path
                path += "/" + shape["member"].get("locationName", "member")
            shape = shapes[shape["member"]["shape"]]
        yield path
        yield from elements(shapes, shape, path + "/")


def unclassified(model, matrix):
    """Every operation and member of a request that the matrix is silent about."""
    shapes = model["shapes"]
    for name, operation in model["operations"].items():
        given = shapes[operation["input"]["shape"]]
        members = given["members"]
        path, _, query = operation["http"]["requestUri"].partition("?")
        selectors = SELECTORS & {members[member].get("locationName") for member in given.get("required", [])}
        # `select-type=2` is the only value that there is.
        words = {word for word in query.split("&") if word and word != "select-type=2"}
        request = (operation["http"]["method"], PLACES[path], frozenset(words | selectors))
        if request not in matrix.supported:
            yield from [] if request in matrix.refused else [name]
            continue
        # Some requests have several names, such as an old and a new one.
        row = matrix.supported[request]
        located = [(member.get("location", ""), member.get("locationName")) for member in members.values()]
        headers = [word.lower() for place, word in located if place.startswith("header") and word != "Content-Length"]
        headers += CHECKSUM_HEADERS if "requestAlgorithmMember" in operation.get("httpChecksum", {}) else []
        yield from (f"{name}: header {word}" for word in headers if not matrix.has_header(word, row))
        parameters = [word for place, word in located if place == "querystring"]
        yield from (f"{name}: parameter {word}" for word in parameters if not matrix.has_parameter(word, row))
        if payload := members.get(given.get("payload")):
            root = payload.get("locationName", given["payload"])
            paths = elements(shapes, shapes[payload["shape"]])
            yield from (f"{name}: element {root}/{path}" for path in paths if not matrix.has_element(root, path))


class TestServiceModel(ClientTest):
    client = "botocore " + re.search(r"botocore==(\S+)", (TESTS / "requirements/model.txt").read_text())[1] + ", service model"

    @pytest.fixture
    def matrix(self):
        return Matrix((TESTS.parent / "docs/s3.md").read_text())

    @pytest.fixture
    def model(self):
        path = pathlib.Path(self.tools or "", "model/botocore/data/s3/2006-03-01/service-2.json.gz")
        if not path.exists():
            pytest.skip("tests/requirements/model.txt: not unpacked; `make clients` does that")
        return json.loads(gzip.decompress(path.read_bytes()))

    def test_the_matrix_classifies_every_member_of_every_request(self, model, matrix):
        assert len(model["operations"]) > 100
        missing = list(unclassified(model, matrix))
        assert not missing, "crates/gateway/src/support/table.rs has no row for:\n" + "\n".join(missing)

    def test_every_refusal_has_a_reason(self, matrix):
        assert dict(matrix.tables["Why", "reason"]).get("no reason given") is None, "see REASONS in the gateway's support/manual_page.rs"

    def test_a_new_member_of_any_kind_is_noticed(self, model, matrix):
        known, operations, shapes = set(unclassified(model, matrix)), model["operations"], model["shapes"]
        operations["GetObjectColour"] = {**operations["GetObject"], "http": {"method": "GET", "requestUri": "/{Bucket}/{Key+}?colour"}}
        for location, name in (("header", "x-amz-colour"), ("header", "x-amz-max-parts"), ("querystring", "colour")):
            shapes["PutObjectRequest"]["members"][name] = {"shape": "ETag", "location": location, "locationName": name}
        shapes["CompletedPart"]["members"]["Colour"] = {"shape": "ETag"}
        assert set(unclassified(model, matrix)) - known == {
            "GetObjectColour", "PutObject: header x-amz-colour", "PutObject: header x-amz-max-parts", "PutObject: parameter colour",
            "CompleteMultipartUpload: element CompleteMultipartUpload/Part/Colour",
        }

    def test_no_refused_operation_is_taken_for_another(self, matrix):
        bucket, s3 = self.bucket("refused"), self.s3()
        s3.put(bucket, "key", b"kept")
        assert len(matrix.refused) > 20
        for (method, path, words), name in matrix.refused.items():
            headers = {word: "1" for word in words if word.startswith("x-amz-")}
            query = "&".join(f"{word}=" for word in sorted(words - set(headers)))
            status, _, body = s3.once(method, path.replace("bucket", bucket), query, b"", headers)
            assert (status, name.encode() in body) == (501, True), f"{name}: {body}"
        assert s3.get(bucket, "key") == b"kept"
