"""One bucket that answers reads as Ceph RGW 16.2 does, with small pages and with faults that a test can switch on.

RGW encodes the keys of a listing but sends `NextKeyMarker` raw. After a `null` delete marker it skips the key's older versions.
Its ids are no UUIDs, it answers for a delete marker as if it did not exist, and only a GET has the code of an error.
"""

import contextlib
import dataclasses
import datetime
import hashlib
import http.server
import itertools
import threading
import urllib.parse
from collections.abc import Callable, Iterator
from xml.sax.saxutils import escape

PAGE_ENTRIES = 10
FIRST_SECOND = 1_700_000_000
OWNER = "<Owner><ID>ann</ID></Owner>"
PRIVATE = f"{OWNER}<AccessControlList><Grant><Grantee><ID>ann</ID></Grantee></Grant></AccessControlList>"

# A status and a body.
Reply = tuple[int, str]


def error(status: int, code: str) -> Reply:
    return status, f"<Error><Code>{code}</Code></Error>"


def proxy_page(status: int) -> Reply:
    return status, f"<html><head><title>{status}</title></head><body><hr><center>nginx</center></body></html>"


@dataclasses.dataclass
class Version:
    id: str
    second: int
    # A delete marker has none.
    body: str | None
    is_etag_listed: bool = True

    @property
    def etag(self) -> str:
        return f'"{hashlib.md5((self.body or "").encode()).hexdigest()}"'

    def entry(self, key: str) -> str:
        kind = "DeleteMarker" if self.body is None else "Version"
        time = datetime.datetime.fromtimestamp(self.second, datetime.UTC).isoformat()
        fields = f"<Key>{urllib.parse.quote(key, safe='')}</Key><VersionId>{self.id}</VersionId><LastModified>{time}</LastModified>"
        etag = self.etag if self.is_etag_listed else '""'
        content = "" if self.body is None else f"<ETag>{etag}</ETag><Size>{len(self.body.encode())}</Size>"
        return f"<{kind}>{fields}{content}{OWNER}</{kind}>"


class Bucket:
    def __init__(self) -> None:
        self.url = ""
        # The versions of each key, newest first.
        self.keys: dict[str, list[Version]] = {}
        self.seconds = itertools.count(FIRST_SECOND)
        self.acl = PRIVATE
        self.has_raw_folders = False
        # Further headers of every object.
        self.headers: dict[str, str] = {}
        # Given a key and the listing's prefix, says whether the listing leaves the key out.
        self.hides: Callable[[str, str], bool] = lambda key, prefix: False
        # Given a request's key and query, returns the reply that replaces the bucket's own.
        self.intercept: Callable[[str, dict[str, str]], Reply | None] = lambda key, query: None

    def put(self, key: str, body: str | None = "1", null: bool = False) -> None:
        second = next(self.seconds)
        version = Version("null" if null else f"fuyWhi-UQT.{second}", second, body)
        self.keys[key] = [version, *(older for older in self.keys.get(key, []) if older.id != version.id)]

    def entries(self, prefix: str, delimiter: str) -> list[tuple[str, Version | None]]:
        """Returns a whole listing. A folder has no version."""
        entries: list[tuple[str, Version | None]] = []
        for key in sorted(key for key in self.keys if key.startswith(prefix) and not self.hides(key, prefix)):
            end = key.find(delimiter, len(prefix)) if delimiter else -1
            if end < 0:
                entries += [(key, version) for version in self.keys[key]]
            elif (key[: end + 1], None) not in entries:
                entries.append((key[: end + 1], None))
        return entries

    def listing(self, query: dict[str, str]) -> str:
        entries = self.entries(query.get("prefix", ""), query.get("delimiter", ""))
        key_marker = query.get("key-marker", "")
        start = sum(name <= key_marker for name, _ in entries)
        for place, (name, version) in enumerate(entries):
            is_marked = version and (name, version.id) == (key_marker, query.get("version-id-marker"))
            if version and is_marked and (version.id, version.body) != ("null", None):
                start = place + 1
        end = start + min(int(query.get("max-keys", PAGE_ENTRIES)), PAGE_ENTRIES)
        text = f"<EncodingType>url</EncodingType><IsTruncated>{str(end < len(entries)).lower()}</IsTruncated>"
        if end < len(entries):
            name, version = entries[end - 1]
            text += f"<NextKeyMarker>{escape(name)}</NextKeyMarker>"
            text += f"<NextVersionIdMarker>{version.id if version else 'null'}</NextVersionIdMarker>"
        for name, version in entries[start:end]:
            folder = escape(name) if self.has_raw_folders else urllib.parse.quote(name)
            text += version.entry(name) if version else f"<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>"
        return f"<ListVersionsResult>{text}</ListVersionsResult>"

    def answer(self, key: str, query: dict[str, str]) -> tuple[Reply, dict[str, str]]:
        """Returns the reply to a GET, and its headers."""
        if reply := self.intercept(key, query):
            return reply, {}
        if not key:
            return (200, self.listing(query)), {}
        version = next((version for version in self.keys.get(key, []) if query.get("versionId") in (None, version.id)), None)
        if version is None or version.body is None:
            return error(404, "NoSuchKey"), {}
        if "acl" in query:
            return (200, f"<AccessControlPolicy>{self.acl}</AccessControlPolicy>"), {}
        if "tagging" in query:
            return (200, "<Tagging><TagSet/></Tagging>"), {}
        if "retention" in query or "legal-hold" in query:
            return error(400, "InvalidRequest"), {}
        return (200, version.body), {"etag": version.etag, "x-amz-version-id": version.id, **self.headers}


@contextlib.contextmanager
def serving() -> Iterator[Bucket]:
    """Serves an empty bucket on the loopback, under every name and to every key."""
    bucket = Bucket()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urllib.parse.urlsplit(self.path)
            key = urllib.parse.unquote(url.path[1:].partition("/")[2])
            (status, text), headers = bucket.answer(key, dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True)))
            if "etag" in headers and self.headers.get("if-match", headers["etag"]) != headers["etag"]:
                status, text = error(412, "PreconditionFailed")
            body = text.encode()
            self.send_response(status)
            for name, value in {**headers, "content-length": str(len(body)), "connection": "close"}.items():
                self.send_header(name, value)
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body)

        do_HEAD = do_GET

        def log_message(self, *_: object) -> None:
            pass

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 128

    with Server(("127.0.0.1", 0), Handler) as server:
        bucket.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield bucket
        finally:
            server.shutdown()
