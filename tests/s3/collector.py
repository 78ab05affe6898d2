"""A collector of traces: OTLP over HTTP. It decodes protobuf by the field numbers of opentelemetry-proto's trace.proto."""

import collections
import http.server
import threading

import loopback

Span = collections.namedtuple("Span", "node trace id parent name kind start end attributes failed")
SERVER, CLIENT = 2, 3
AUTHORIZATION = "Bearer canary-of-the-collector"


def fields(message):
    """The values of a protobuf message by their field numbers."""
    found, at = collections.defaultdict(list), 0

    def take(count):
        nonlocal at
        at += count
        assert at <= len(message), "the message is cut short"
        return message[at - count:at]

    def varint():
        byte = take(1)[0]
        return byte if byte < 128 else byte - 128 + (varint() << 7)

    readers = {
        0: varint, 1: lambda: int.from_bytes(take(8), "little"), 2: lambda: take(varint()), 5: lambda: int.from_bytes(take(4), "little"),
    }
    while at < len(message):
        number, form = divmod(varint(), 8)
        found[number].append(readers[form]())
    return found


def attributes(pairs):
    return {pair[1][0].decode(): b"".join(fields(pair[2][0])[1]).decode() for pair in map(fields, pairs)}


def spans_of(request):
    for group in map(fields, fields(request)[1]):
        resource = attributes(fields(group[1][0])[1])
        assert resource["service.name"] == "plinth"
        for span in (fields(span) for scope in group[2] for span in fields(scope)[2]):
            trace, own, parent = (b"".join(span[number]).hex() for number in (1, 2, 4))
            failed = any(fields(status)[3] == [2] for status in span[15])
            name, kind, start, end = span[5][0].decode(), span[6][0], span[7][0], span[8][0]
            yield Span(resource["service.instance.id"], trace, own, parent, name, kind, start, end, attributes(span[9]), failed)


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        assert (self.path, self.headers["content-type"]) == ("/v1/traces", "application/x-protobuf")
        assert self.headers["authorization"] == AUTHORIZATION
        if not self.server.answers.is_set():
            self.server.held.update(span.node for span in spans_of(body))
            self.server.answers.wait()
            return
        spans = list(spans_of(body))
        self.server.spans.extend(spans)
        answer = b""
        if rejected := sum(span.trace == self.server.unwanted and span.name == "HeadBucket" for span in spans):
            # A partial_success with its count and its reason.
            answer = bytes([0x0A, 11, 0x08, rejected, 0x12, 7]) + b"too old"
        self.send_response(200)
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_):
        pass


class Collector(http.server.ThreadingHTTPServer):
    """While `answers` is not set it holds requests, and names their nodes in `held`. It drops them afterwards.

    It rejects the HeadBucket spans of the trace `unwanted`.
    """

    address_family = loopback.FAMILY

    def __init__(self):
        super().__init__((loopback.HOST, 0), Handler)
        self.url = f"http://{loopback.address(self.server_address[1])}/v1/traces"
        self.spans, self.answers, self.held, self.unwanted = [], threading.Event(), set(), None
        self.answers.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def of(self, trace):
        return [span for span in list(self.spans) if span.trace == trace]
