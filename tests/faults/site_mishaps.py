"""Steps that bring a pair of sites into a state that is hard to leave. The tests of upgrades let an earlier release run them."""

import subprocess

import combined
from agencies import status_of
from paired_sites import BUCKET, Pair, Site
from polling import until, watch

# A week of waiting for the destruction of keys lasts seven seconds.
FAST_KEYS = {"PLINTH__TEST__KEY_DAY_SECONDS": "1", "PLINTH__KMS__CACHE_SECONDS": "4"}
RESCUED = {"inline": b"small", "striped": b"s" * 70_000}
CLAIM_SECONDS = 8
QUOTA_BODY = b"q" * (300 << 10)


def erase_rewrite_and_accept(pair: Pair) -> str:
    """Hanoi erases a key and writes it again, and then Saigon accepts the erasure. Returns the id of the erased version."""
    hanoi, saigon = pair.begin({"other": b"other"})
    erased = hanoi.put("person", b"erased")
    saigon.catch_up()
    combined.erase(hanoi.cluster, BUCKET, "person")
    hanoi.put("person", b"written again")
    until(lambda: saigon.get("person") == b"written again", "the new version arrives")
    saigon.accept("erasure")
    until(lambda: [it for it in saigon.command("erasure", "list")["items"] if it["deleted"]], "Saigon has erased", every=0.3)
    return erased


def delete_bucket_and_fail_over(pair: Pair) -> None:
    """Hanoi deletes the bucket. Saigon does not accept that, and takes over."""
    hanoi, saigon = pair.begin(RESCUED)
    combined.empty(hanoi.s3, BUCKET)
    hanoi.s3.delete_bucket(Bucket=BUCKET)
    saigon.change("deletion")
    saigon.fail_over()
    assert saigon.contents() == RESCUED


def await_bucket(site: Site) -> None:
    until(lambda: status_of(site.s3.head_bucket, Bucket=BUCKET) == 200, f"{site.name} has the bucket again", 60, every=0.3)


def hold_back(pair: Pair, objects: dict[str, bytes]) -> None:
    """Hanoi acknowledges objects that the link does not let through."""
    pair.saigon.link.refused_bucket = BUCKET
    for key, body in objects.items():
        pair.hanoi.put(key, body)
    pair.saigon.sees(lambda it: it["pending_versions"] >= len(objects), "Saigon knows of the backlog")


def interrupt_claim(pair: Pair) -> None:
    """Saigon claims the writes behind a backlog that is stuck. Once Hanoi yields, the command is killed."""
    hanoi, saigon = pair.begin({})
    hold_back(pair, {"stuck": b"stuck"})
    line = saigon.line("site", "failback", "--wait", f"{CLAIM_SECONDS}s")
    with subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as command:
        try:
            watch(hanoi.write_status, lambda it: it == 409, "Hanoi stops its writes", CLAIM_SECONDS, every=0.2)
        finally:
            command.kill()


def fill_the_standbys_quota(pair: Pair) -> None:
    """Saigon keeps three versions that Hanoi has deleted. A fourth fits only into Hanoi's quota."""
    hanoi, saigon = pair.begin({})
    hanoi.command("quota", "set", "--bucket", BUCKET, "--bytes", "1MiB")
    for _ in range(3):
        version = hanoi.put("report", QUOTA_BODY)
        saigon.catch_up()
        hanoi.delete("report", VersionId=version)
    saigon.catch_up()
    hanoi.put("report", QUOTA_BODY + b"last")


def unpair_and_write(pair: Pair, writer: Site) -> None:
    pair.hanoi.command("site", "unpair", "saigon")
    pair.saigon.command("site", "unpair", "hanoi")
    writer.comes_to_take_writes()
    writer.put("changed", b"while unpaired")
    writer.delete("deleted")


def fail_over_twice(pair: Pair) -> None:
    """Saigon takes over without Hanoi's backlog. Hanoi returns, and takes over as soon as it is the standby."""
    hanoi, saigon = pair.begin({"sent": b"sent"})
    hold_back(pair, {"unsent": b"unsent"})
    hanoi.cluster.kill_all()
    saigon.fail_over()
    pair.heal()
    hanoi.start()
    hanoi.sees(lambda it: it["role"] == "standby", "Hanoi follows")
    pair.cut()
    hanoi.fail_over("--incomplete")
    pair.heal()
    saigon.sees(lambda it: it["role"] == "standby", "Saigon follows")
