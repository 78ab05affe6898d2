"""A request that a gateway has not admitted costs the metadata nodes nothing."""

import base64
import concurrent.futures
import contextlib
import hashlib

import wire
from polling import until

CORS = b"<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin></CORSRule></CORSConfiguration>"
CLIENTS = 12


class TestAdmission:
    client = "admission"

    def test_the_cors_rules_are_not_looked_up_for_a_request_over_its_rate(self, new_cluster):
        cluster = new_cluster(single=True)
        cluster.start(cluster.nodes)

        def connect():
            return contextlib.closing(wire.S3(cluster.endpoint, cluster.access_key, cluster.secret_key))

        def ask(_):
            with connect() as s3:
                status, headers, _ = s3.once("GET", "/shared", "", b"", {"origin": "https://example.com"})
            return status, "access-control-allow-origin" in headers

        with connect() as s3:
            s3.make_bucket("shared")
            s3.request("PUT", "/shared", {"cors": ""}, CORS, {"content-md5": base64.b64encode(hashlib.md5(CORS).digest()).decode()})
        until(lambda: ask(0) == (200, True), "the rules hold")
        cluster.command("quota", "set", "--account", "root", "--requests-per-second", 1)
        answers = set()

        def is_one_refused():
            answers.update(pool.map(ask, range(CLIENTS)))
            return any(status == 503 for status, _ in answers)

        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
            until(is_one_refused, "a request exceeds the rate")
        assert answers - {(200, True)} == {(503, False)}
