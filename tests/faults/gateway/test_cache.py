"""The gateway's cache of frames: it saves reads, and changes no answer."""

import hashlib
import os

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from load import MIB
from polling import until, watch
from test_erasure import reached, start
from test_rekey import started

SIZES = {"small": 20_000, "large": 3 * MIB}
CUSTOMER = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": bytes(range(32))}
WRONG = CUSTOMER | {"SSECustomerKey": bytes(32)}


def client(endpoint, access_key, secret_key):
    """A client that seems to be behind a proxy with TLS, which SSE-C needs."""
    s3 = boto3.client(
        "s3", endpoint_url=endpoint, region_name="us-east-1", config=Config(retries={"total_max_attempts": 1}),
        aws_access_key_id=access_key, aws_secret_access_key=secret_key,
    )
    forwarded = {"X-Forwarded-Proto": "https", "X-Forwarded-For": "127.0.0.2"}
    s3.meta.events.register("before-send.s3", lambda request, **_: request.headers.update(forwarded))
    return s3


def answer(s3, **request):
    try:
        return hashlib.sha256(s3.get_object(**request)["Body"].read()).hexdigest()
    except ClientError as error:
        return error.response["Error"]["Code"]


def read_bytes(cluster):
    nodes = [node for node in cluster.of_role("storage") if node.is_running()]
    return sum(sum(node.metric("plinth_disk_bytes_total", direction="read")) for node in nodes)


@pytest.mark.seconds(25)
def test_a_warm_cache_changes_no_answer(new_cluster):
    cluster = new_cluster(meta=1, storage=3, gateway=2, cache=True)
    cached, plain = gateways = cluster.of_role("gateway")
    plain.remove_cache()
    for node in gateways:
        node.settings["PLINTH__GATEWAY__TRUSTED_PROXIES"] = '["127.0.0.1"]'
    started(cluster)
    # The exit code of `doctor` depends on the machine of the tests, such as on its free space.
    _, doctor = cluster.offline("--profile", cluster.profile, "doctor")
    advice = [it["nodes"] for it in doctor["items"] if "gateway.cache_bytes" in it["fix"]]
    assert advice == [[plain.name]]
    cluster.command("account", "create", "agency")
    keys = [cluster.command("key", "create", "--account", "agency") for _ in range(2)]
    owner, leaver = ([client(node.endpoint, key["access_key"], key["secret_key"]) for node in gateways] for key in keys)
    s3 = owner[1]

    def warm(bucket, folder, **options):
        """Stores objects, reads them until the cache serves them, and returns their digests."""
        digests = {}
        for name, size in SIZES.items():
            body, place = os.urandom(size), {"Bucket": bucket, "Key": f"{folder}/{name}", **options}
            s3.put_object(Body=body, **place)
            digests[name] = hashlib.sha256(body).hexdigest()
            assert [answer(owner[0], **place) for _ in range(2)] == [digests[name]] * 2
            misses = cached.metric("plinth_cache_misses_total")
            assert answer(owner[0], **place) == digests[name] and cached.metric("plinth_cache_misses_total") == misses
        return digests

    def both(clients, bucket, folder, **options):
        """What the gateway with the cache answers, once that is what the other one answers."""
        def ask():
            return [{name: answer(it, Bucket=bucket, Key=f"{folder}/{name}", **options) for name in SIZES} for it in clients]

        return watch(ask, lambda got: got[0] == got[1], "both gateways agree", 5)[0]

    until(lambda: {answer(it, Bucket="lake", Key="k") for it in owner + leaver} == {"NoSuchBucket"}, "the keys are known")
    for bucket in "lake", "doomed":
        s3.create_bucket(Bucket=bucket)
    first = warm("lake", "a")
    assert both(leaver, "lake", "a") == first
    cluster.command("key", "revoke", keys[1]["access_key"])
    until(lambda: set(both(leaver, "lake", "a").values()) == {"InvalidAccessKeyId"}, "the key is refused", seconds=5)

    for name, size in SIZES.items():
        s3.put_object(Bucket="lake", Key=f"a/{name}", Body=bytes(size))
        assert answer(owner[0], Bucket="lake", Key=f"a/{name}") == hashlib.sha256(bytes(size)).hexdigest()
    warm("lake", "a")
    for name in SIZES:
        s3.delete_object(Bucket="lake", Key=f"a/{name}")
        assert answer(owner[0], Bucket="lake", Key=f"a/{name}") == "NoSuchKey"

    secret = warm("lake", "customer", **CUSTOMER)
    assert set(both(owner, "lake", "customer", **WRONG).values()) == {"AccessDenied"}
    assert set(both(owner, "lake", "customer").values()) == {"InvalidRequest"}
    assert both(owner, "lake", "customer", **CUSTOMER) == secret

    warm("lake", "person")
    reached(cluster, cluster.command(*start("lake", "--prefix", "person/")), "deleted")
    assert set(both(owner, "lake", "person").values()) == {"NoSuchKey"}

    doomed = warm("doomed", "a")
    shred = cluster.command("shred", "bucket", "doomed", "--confirm", "doomed", "--reason", "a drill")["id"]
    until(lambda: cluster.command("shred", "show", shred)["state"] == "done", "the shred is done", every=0.2)
    assert not set(both(owner, "doomed", "a").values()) & set(doomed.values())
    assert cached.metric("plinth_cache_bytes")[0] > 4 * SIZES["large"] and plain.metric("plinth_cache_bytes") == [0]


# A slow read is hedged by a rebuild, which fetches more bytes. So other tests must not take the processors.
@pytest.mark.alone
@pytest.mark.seconds(15)
def test_a_read_without_a_node_fetches_each_range_once(new_cluster):
    cluster = new_cluster(meta=1)
    s3 = started(cluster)
    s3.make_bucket("lake")
    bodies = {f"k{number}": os.urandom(size) for number, size in enumerate([MIB] * 12 + [30 * MIB] * 2)}
    for key, body in bodies.items():
        s3.put("lake", key, body)
    cluster.node("s1").kill()
    # The gateway learns of the dead node from this pass.
    assert all(s3.get("lake", key) == body for key, body in bodies.items())
    before, rebuilt = read_bytes(cluster), cluster.node("g1").metric("plinth_fragment_reads_total", kind="degraded")
    assert all(s3.get("lake", key) == body for key, body in bodies.items())
    assert cluster.node("g1").metric("plinth_fragment_reads_total", kind="degraded") > rebuilt
    assert 1 <= (read_bytes(cluster) - before) / sum(map(len, bodies.values())) <= 1.1
