"""Fills an archive with what decides who may do and read what: labels, shares, erasures, operators' roles and open data."""

from agencies import anonymously, label, share
from archives import ADMINISTRATOR, AUDITOR, OFFICER, OPERATOR, SECOND_OFFICER
from contents import Contents, policy
from people import approved, enforce_roles
from polling import until

# Of the first erasure, in the archive's folder.
CERTIFICATE = "erasure-1.json"
CATALOGUE = "/_open-data/catalog.jsonld"
PUBLISHED = "/rain-published/days.csv"
REVOKED_PERSON = "gone"


def erase(person: int) -> list[str]:
    return ["erasure", "start", "residents", "--prefix", f"people/{person}/", "--confirm", "residents", "--reason", f"request {person}"]


# Acts that are proposed, and left for the test to carry out.
APPROVED_ACT = erase(3)
WAITING_ACT = ["label", "clear", "labelled"]


def add_complete_erasure(contents: Contents) -> None:
    """Writes the data of three persons, and erases the first. Meanwhile a day of the wait for its keys lasts a second."""
    cluster = contents.cluster
    contents.add_key("police", "--account", "police")
    contents.versioned_bucket("residents", "police")
    for person in [1, 2, 3]:
        for size in [10, 5000]:
            contents.put(f"/residents/people/{person}/file", size, who="police")
        contents.read(f"/residents/people/{person}/file", who="police")
    contents.read("/residents", {"versions": ""}, who="police")
    cluster.restart_with({"PLINTH__TEST__KEY_DAY_SECONDS": "1", "PLINTH__KMS__CACHE_SECONDS": "4"})
    cluster.command(*erase(1))
    until(lambda: cluster.command("erasure", "show", 1)["keys_destroyed"], "the keys are destroyed")
    cluster.restart_with({})
    for copy in cluster.command("erasure", "show", 1)["copies"]:
        cluster.command("erasure", "confirm", 1, copy["name"], "--reason", "it has no backup yet")
    assert cluster.command("erasure", "show", 1)["state"] == "COMPLETE"
    cluster.command("erasure", "certificate", 1, "--to", cluster.folder / CERTIFICATE)


def add_labels_and_shares(contents: Contents) -> None:
    """`tax` has a share that holds. Of those of `customs`, one has ended and one has expired."""
    command = contents.cluster.command
    for who in ["tax", "customs"]:
        contents.add_key(who, "--account", who)
        for prefix in ["shared/", ""]:
            contents.read("/residents", {"list-type": "2", "prefix": prefix}, who=who)
        for key in ["shared/file", "expired/file"]:
            contents.read(f"/residents/{key}", who=who)
    older = contents.put("/residents/shared/file", 10, who="police")
    for key in ["shared/file", "expired/file"]:
        contents.put(f"/residents/{key}", 5000, who="police")
    contents.read("/residents/shared/file", {"versionId": older}, who="tax")
    contents.read("/residents/shared/file", method="DELETE", who="tax")
    command(*label("residents", "important", personal="yes"))
    command(*share("residents", "shared/", "tax"))
    command(*share("residents", "expired/", "customs", "3s"))
    ended = command(*share("residents", "shared/", "customs"))["id"]
    contents.await_status("/residents/shared/file", 200, "customs")
    command("share", "end", ended)
    of_customs = ["share", "list", "--account", "customs"]
    settled = {("ENDED", 1), ("EXPIRED", 0)}
    until(lambda: {(it["state"], it["requests"]) for it in command(*of_customs)["items"]} == settled, "both shares are over")
    contents.ask(*of_customs)
    contents.ask("share", "list", "--account", "tax", without=["requests", "bytes", "last_used"])

    # Only the label keeps `tax` out of this bucket.
    contents.bucket("labelled", who="police")
    contents.put("/labelled/file", 10, who="police")
    contents.send("DELETE", "/labelled", {"publicAccessBlock": ""}, who="police")
    contents.configure("/labelled", "policy", policy(Effect="Allow", Principal="*", Resource="arn:aws:s3:::labelled/*"), "police")
    contents.await_status("/labelled/file", 200, "tax")
    command(*label("labelled"))
    contents.await_status("/labelled/file", 403, "tax")
    contents.read("/labelled/file", who="tax")
    contents.ask("label", "list", "--account", "police")


def add_roles(contents: Contents) -> None:
    """From here on, commands are the operator's unless another person gives them."""
    cluster = contents.cluster
    roles = {AUDITOR: "auditor", OPERATOR: "operator", ADMINISTRATOR: "account-administrator", REVOKED_PERSON: "operator"}
    cluster.profile = enforce_roles(cluster, **roles)[OPERATOR].profile
    cluster.by(OFFICER).command("access", "revoke", REVOKED_PERSON)
    contents.ask("access", "list", without=["last_used"])


def add_open_data(contents: Contents) -> None:
    cluster, administrator = contents.cluster, contents.cluster.by(ADMINISTRATOR)
    contents.versioned_bucket("rain")
    contents.put("/rain/days.csv", 5000)
    administrator.command(*label("rain", "public"))
    administrator.command("bucket", "snapshot", "create", "rain", "rain-published")
    texts = ["--title", "Lượng mưa", "--publisher", "KTTV", "--licence", "https://licences.example/by/4.0/"]
    approved(administrator, cluster.by(OFFICER), "open-data", "publish", "rain-published", *texts, "--endpoint", "https://data.example")
    contents.put("/rain/days.csv", 10)
    until(lambda: b"SHA256SUMS" in anonymously(cluster.endpoint + CATALOGUE)[1], "the catalogue has checksums")
    contents.read(PUBLISHED, restored=False)
    contents.ask("open-data", "list")


def add_open_acts(contents: Contents) -> None:
    """Leaves an erasure whose keys wait for their destruction, an approved proposal, and one that waits."""
    officer, second = contents.cluster.by(OFFICER), contents.cluster.by(SECOND_OFFICER)
    approved(officer, second, *erase(2))
    until(lambda: officer.command("erasure", "show", 2)["deleted"], "the versions are deleted")
    refusal = officer.command(*APPROVED_ACT, "--because", "the person has asked", wanted=4)["message"]
    second.command("access", "approve", refusal.split()[1])
    contents.cluster.by(ADMINISTRATOR).command(*WAITING_ACT, "--because", "it is public now", wanted=4)
    contents.ask("erasure", "list", without=["why"])
    contents.ask("access", "proposals")
