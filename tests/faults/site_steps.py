"""The steps that operators, clients and faults take with a pair of sites. Each public method of `Steps` is one."""

import contextlib
import itertools
import json
import random
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import combined
from agencies import Agency, status_of
from backups import Domain
from cluster import Cluster
from moving import write_side
from polling import polls, until, watch
from site_access import Bucket, Site
from site_model import EXACT_LEVEL, EXPIRING, POINTERS, Model, promised_time, require
from site_writes import KEYS, WRITES, Clients

CATCH_UP_SECONDS_MAX = 90
LIFECYCLE_DAY_SECONDS = 2
# A pack is switched only after this time.
RETENTION_SECONDS = 5
# The `--wait` of a failback that is interrupted, and how soon after that time a site must take writes.
CLAIM_SECONDS, LAPSE_SECONDS_MAX = 3, 20
# How long a gateway may go by a site's earlier role.
ROLE_SECONDS_MAX = 15


class Pair:
    """Two sites, their buckets, and what all steps do with them."""

    def __init__(self, new_cluster: Callable[..., Cluster], folder: Path, seed: int) -> None:
        self.new_cluster, self.folder, self.draw, self.numbers = new_cluster, folder, random.Random(seed), itertools.count(1)
        self.sites = [Site(name, new_cluster(single=True)) for name in ("hanoi", "saigon")]
        self.model = Model(*self.sites)
        self.clients, self.began = Clients(self.model, self.draw), time.monotonic()
        # The site that `site pair` was told is the source. Repeating the command must name the same sides.
        self.source = self.active
        self.accounts: dict[str, tuple[str, str]] = {}
        self.buckets: list[Bucket] = []
        # The buckets that the active site has.
        self.usable: list[Bucket] = []
        # The buckets whose deletion an operator has accepted. They may vanish at any time.
        self.abandoned: set[Bucket] = set()
        self.erasures: list[tuple[Bucket, str]] = []
        self.journal: list[str] = []

    @property
    def active(self) -> Site:
        return self.model.active

    @property
    def standby(self) -> Site:
        return self.model.standby

    def begin(self) -> None:
        for site in self.sites:
            site.cluster.nodes[0].settings["PLINTH__TEST__LIFECYCLE_DAY_SECONDS"] = str(LIFECYCLE_DAY_SECONDS)
            for name in "PLINTH__META__RETENTION_SECONDS", "PLINTH__GATEWAY__DEFERRED_DELETE_SECONDS":
                site.cluster.nodes[0].settings[name] = str(RETENTION_SECONDS)
            site.start()
        key = self.create_account()
        for kind in WRITES:
            self.fill(self.create_bucket(kind, key))
        self.pair()
        self.catch_up(self.active)

    def close(self) -> None:
        for site in self.sites:
            site.link.close()
            site.disconnect()

    def log(self, text: str) -> None:
        """Adds a line to the journal, after the requests since the last one."""
        self.journal += [f"{'':9}{it}" for it in self.clients.requests]
        self.journal.append(f"{time.monotonic() - self.began:5.1f} s  {text}")
        self.clients.requests.clear()

    def chance(self, share: float) -> bool:
        return self.draw.random() < share

    def create_account(self) -> tuple[str, str]:
        agency = Agency(self.active.cluster, f"account-{next(self.numbers)}")
        self.accounts[agency.name] = agency.key
        return agency.key

    def create_bucket(self, kind: str, key: tuple[str, str] | None = None, has_versions: bool = True) -> Bucket:
        account = next(name for name, own in self.accounts.items() if key in (None, own))
        bucket = Bucket(f"{kind}-{next(self.numbers)}", self.accounts[account], kind, account)
        self.log(f"create {bucket.name} at {self.active}")
        self.active.s3(bucket).create_bucket(Bucket=bucket.name, ObjectLockEnabledForBucket=kind == "locked")
        self.buckets.append(bucket)
        self.usable.append(bucket)
        if has_versions:
            self.enable_versions(bucket)
        return bucket

    def enable_versions(self, bucket: Bucket) -> None:
        self.active.s3(bucket).put_bucket_versioning(Bucket=bucket.name, VersioningConfiguration={"Status": "Enabled"})

    def fill(self, bucket: Bucket) -> None:
        """Writes no key twice, which would destroy an object in a bucket without versioning."""
        for key in self.draw.sample(KEYS, 2):
            self.clients.put(self.active, (bucket, key))
        if bucket.kind == "lake":
            for write in self.clients.commit, self.clients.commit, self.clients.point:
                write(self.active, (bucket, ""))

    def any_bucket(self, kind: str) -> Bucket:
        return self.draw.choice([it for it in self.usable if it.kind == kind] or [self.create_bucket(kind)])

    def any_key(self, kind: str = "files") -> tuple[Bucket, str]:
        return self.any_bucket(kind), self.draw.choice(KEYS)

    def write(self, count: int) -> None:
        for _ in range(count):
            self.clients.write(self.active, self.any_bucket(self.draw.choice([*WRITES])))

    def pair(self) -> None:
        self.log(f"pair, with {self.source} as the source")
        accounts = [word for name in self.accounts for word in ("--account", name)]
        for site in sorted(self.sites, key=lambda it: it is self.source):
            [other] = [it for it in self.sites if it is not site]
            side = ["--as", "source" if site is self.source else "standby", "--url", other.link.url]
            site.command("site", "pair", other.name, *side, *accounts, "--secret-file", self.folder / "pair.secret")
        self.model.paired = set(self.accounts.values())

    def set_link(self, state: str) -> None:
        self.log(f"the link is {state}")
        for site in self.sites:
            site.link.is_cut, site.link.is_choked = state == "cut", state == "choked"
            if state == "cut":
                site.link.break_connections()

    def is_link_up(self) -> bool:
        return not (self.active.link.is_cut or self.active.link.is_choked)

    def heal(self) -> None:
        for site in self.sites:
            site.start()
        if not self.is_link_up():
            self.set_link("up")

    def follow(self, holds: Callable[[Any], object], what: str, teller: Site | None = None) -> Any:
        """Waits for a status of a site, by default the standby, and checks each new promise on the way."""
        promise = None
        for _ in polls(CATCH_UP_SECONDS_MAX, every=0.25):
            status = (teller or self.standby).status()
            if promise != (promise := (status["complete_until"], status["gaps"])):
                self.model.check_standby()
            if holds(status):
                return status
        raise AssertionError(f"not within {CATCH_UP_SECONDS_MAX} s: {what}")

    def catch_up(self, teller: Site | None = None) -> Any:
        """Waits for a status that the standby has all that was written so far, and returns it. The active site says so a round sooner."""
        self.heal()
        self.log(f"{self.standby} catches up")
        now = time.time()

        def is_complete(status: Any) -> bool:
            is_comparing = any(gap.get("kind") == "comparing" for gap in status["gaps"])
            return status["role"] in ("active", "standby") and (promised_time(status) or 0) > now and not is_comparing

        status = self.follow(is_complete, f"{self.standby} has caught up", teller)
        self.model.unsent[self.active].clear()
        return status

    def may_catch_up(self, share: float) -> None:
        if self.chance(share) and self.is_link_up():
            self.catch_up(self.active)

    def await_writes(self) -> None:
        """Waits until the active site takes writes to every bucket that it has."""
        self.usable = [it for it in self.buckets if it not in self.abandoned and self.active.has(it)]
        for bucket in self.usable:
            await_write(self.active, bucket)

    def await_erasures(self, site: Site) -> None:
        watch(lambda: site.command("erasure", "list")["items"], all_deleted, f"{site} has erased", 60, every=0.25)

    def erase_at_active(self, bucket: Bucket, prefix: str) -> None:
        self.log(f"erase {bucket.name}/{prefix} at {self.active}")
        self.active.command("erasure", "start", bucket.name, "--prefix", prefix, "--confirm", bucket.name, "--reason", "a request")
        self.await_erasures(self.active)
        for name in [it for it in self.model.periods if it[0] == bucket and it[1].startswith(prefix)]:
            self.model.note_deletion(self.active, name)
            self.model.note_write(self.active, name)

    def accept_changes(self) -> bool:
        """Accepts all that waits at either site. Returns whether there was anything."""
        waiting = [(site, change) for site in self.sites for change in site.status()["changes"]]
        for site, change in waiting:
            self.log(f"accept at {site}: {change}")
            [bucket] = [it for it in self.buckets if it.name == change["bucket"]]
            self.model.note_acceptance(site, bucket)
            code, answer = site.attempt("site", "accept", change["id"], "--confirm", bucket.name, "--reason", "the other site confirms it")
            # A change ends by itself when its keys are written again, and an accepted one may end another.
            require(code == 0 or change["id"] not in [it["id"] for it in site.status()["changes"]], "a change is not accepted", [answer])
            if change["kind"] == "erasure":
                self.await_erasures(site)
            if change["kind"] == "deletion":
                self.abandoned.add(bucket)
        return bool(waiting)

    def close_gaps(self) -> Any:
        """Does what the manual advises until no change waits and no gap loses data. Returns the standby's status."""
        for _ in polls(CATCH_UP_SECONDS_MAX):
            status = self.catch_up()
            losses = [gap for gap in status["gaps"] if gap["is_loss"]]
            if not self.accept_changes() and not losses:
                return status
            for gap in losses:
                self.remedy(gap)
        raise AssertionError(f"not within {CATCH_UP_SECONDS_MAX} s: the gaps are closed")

    def remedy(self, gap: Any) -> None:
        """Acts only on gaps that an earlier step explains. Any other must end by itself."""
        has_lifted = any(versions and bucket.name == gap["subject"] for (bucket, _), versions in self.model.lifted.items())
        if has_lifted and gap.get("kind", "failed") == "failed":
            self.log(f"give up the lifted holds of {gap['subject']}")
            self.active.command("replication", "retry", gap["subject"], "--give-up")
        if gap.get("kind") == "erased":
            for bucket, prefix in self.erasures:
                if bucket.name == gap["subject"]:
                    self.erase_at_active(bucket, prefix)

    def take_over(self) -> None:
        self.log(f"fail over to {self.standby}")
        code, answer = self.standby.attempt("site", "failover")
        if code == 6 and "--incomplete" in answer["message"]:
            self.log("with --incomplete")
            code, answer = self.standby.attempt("site", "failover", "--incomplete")
        require(code == 0, "the failover is refused", [answer])
        self.model.note_failover(answer["before"])
        self.await_writes()

    def hand_back(self, leaves_gaps: bool) -> None:
        self.log(f"fail back to {self.standby}{', leaving gaps' * leaves_gaps}")
        self.standby.command("site", "failback", "--wait", f"{CATCH_UP_SECONDS_MAX}s", *["--leave-gaps"] * leaves_gaps)
        self.model.note_failback(leaves_gaps)
        self.await_writes()
        self.follow(lambda it: it["role"] == "standby", f"{self.standby} follows")

    def end(self) -> None:
        """Heals everything. Then the sites must be alike, and a drill must agree."""
        self.model.step = "the end"
        self.close_gaps()
        self.hand_back(False)
        for bucket in self.usable:
            if bucket.kind == "files":
                self.active.s3(bucket).delete_bucket_lifecycle(Bucket=bucket.name)
        for name, versions in self.model.lifted.items():
            for version in sorted(versions):
                if self.active.digest(*name, version):
                    self.clients.hold(self.active, name, version)
        if any(gap.get("kind") == "unsent" for gap in self.close_gaps()["gaps"]):
            self.hand_back(False)
            self.close_gaps()
        self.model.check()
        self.model.check_alike()
        self.log("drill")
        options = ["--all-bytes"] * (self.model.level >= EXACT_LEVEL)
        code, drill = self.active.attempt("site", "drill", "--to", self.folder / "drill.json", *options)
        require(code == 0, f"the drill fails: {drill.get('reasons')}", [*self.lacking(), drill | {"statement": "…"}])

    def lacking(self) -> list[str]:
        """Names the versions and delete markers that only the active site lists, which a drill only counts."""
        lines = []
        for bucket in [it for it in self.usable if self.standby.has(it)]:
            there = {(it["Key"], it["VersionId"]) for it in self.standby.listed(bucket)}
            only = [it for it in self.active.listed(bucket) if (it["Key"], it["VersionId"]) not in there and it["VersionId"] != "null"]
            lines += [f"{self.standby} lacks {bucket.name}/{it['Key']}?versionId={it['VersionId']}" for it in only]
        return lines

    def report(self) -> str:
        """Returns the journal, and what the sites say now."""
        self.log("the failure")
        statuses = [f"{site}: {json.dumps(site.attempt('site', 'status', '--keys')[1])}" for site in self.sites if site.is_running()]
        return "\n".join([*self.journal, *statuses])


def await_write(site: Site, bucket: Bucket) -> None:
    """Probes with an upload, which changes no answer."""
    s3, where = site.s3(bucket), {"Bucket": bucket.name, "Key": "probe"}
    until(lambda: status_of(s3.create_multipart_upload, **where) == 200, f"{site} takes writes to {bucket.name}", ROLE_SECONDS_MAX)
    for upload in s3.list_multipart_uploads(Bucket=bucket.name, Prefix=where["Key"]).get("Uploads", []):
        s3.abort_multipart_upload(**where, UploadId=upload["UploadId"])


def all_deleted(erasures: list[Any]) -> bool:
    return all(it["deleted"] for it in erasures)


class Steps(Pair):
    """Each step begins and ends with two running sites, of which one follows the other. The link may be in any state."""

    def __init__(self, new_cluster: Callable[..., Cluster], folder: Path, seed: int) -> None:
        super().__init__(new_cluster, folder, seed)
        self.domains: dict[Site, Domain] = {}
        self.old_store: Cluster | None = None

    def new_bucket(self) -> None:
        self.fill(self.create_bucket(self.draw.choice([*WRITES])))

    def enable_versioning(self) -> None:
        bucket = self.create_bucket(self.draw.choice(["lake", "lake", "files"]), has_versions=False)
        self.fill(bucket)
        self.may_catch_up(0.3)
        with self.first_copy(bucket):
            self.log(f"enable versioning of {bucket.name}")
            self.enable_versions(bucket)

    def add_account(self) -> None:
        bucket = self.create_bucket("lake", self.create_account())
        self.fill(bucket)
        self.may_catch_up(0.3)
        with self.first_copy(bucket):
            self.pair()

    @contextlib.contextmanager
    def first_copy(self, bucket: Bucket) -> Iterator[None]:
        """Keeps a bucket's existing versions from arriving, and may fail over meanwhile."""
        self.set_link("choked")
        yield
        what = f"the first copy of {bucket.name} has begun"
        self.follow(lambda it: (it["copying"] or not it["can_take_over"]) and self.standby.has(bucket), what)
        if self.chance(0.6):
            self.fail_over()

    def undelete(self) -> None:
        name = self.any_key(self.draw.choice(["files", "locked"]))
        self.clients.existing(self.active, name)
        marker = self.clients.delete(self.active, name)
        self.may_catch_up(0.8)
        self.clients.delete_by_id(self.active, name, marker)

    def delete_current(self) -> None:
        name = self.any_key()
        version = self.clients.existing(self.active, name)
        self.may_catch_up(0.5)
        self.clients.delete_by_id(self.active, name, version)

    def delete_noncurrent(self) -> None:
        """May delete the current version too, so that the key falls back past a version that the standby still has."""
        name = self.any_key()
        older, newer = self.clients.existing(self.active, name), self.clients.put(self.active, name)
        self.may_catch_up(0.5)
        for version in [older, newer][:self.draw.choice([1, 1, 2])]:
            self.clients.delete_by_id(self.active, name, version)

    def damage(self, bucket: Bucket) -> None:
        first, second, third = ((bucket, key) for key in self.draw.sample(KEYS, 3))
        self.clients.put(self.active, first)
        self.clients.delete(self.active, second)
        if answer := self.active.answer(*third):
            self.clients.delete_by_id(self.active, third, answer.version)
        self.may_catch_up(0.5)

    @contextlib.contextmanager
    def work_on(self, bucket: Bucket, what: str) -> Iterator[None]:
        self.log(f"{what} {bucket.name} at {self.active}")
        before = self.active.listed(bucket)
        yield
        self.model.note_listing(self.active, bucket, before)

    def restore(self) -> None:
        bucket, site = self.any_bucket("files"), self.active
        self.clients.existing(site, (bucket, KEYS[0]))
        if site not in self.domains:
            self.domains[site] = Domain(site.cluster, self.folder / f"backups-{site}")
        self.log(f"back up {site}")
        self.domains[site].create()
        self.damage(bucket)
        with self.work_on(bucket, "restore"):
            self.domains[site].restore(site.cluster, "bucket", bucket.name, "--at", "now", "--confirm", bucket.name)

    def recover(self) -> None:
        bucket, then = self.any_bucket("files"), combined.moment()
        self.damage(bucket)
        with self.work_on(bucket, "recover"):
            combined.run_job(self.active.cluster, "bucket", "recover", bucket.name, "--at", then)

    def pack(self) -> None:
        """Packs at both sites. The active one may not have sent its packed versions yet."""
        bucket = self.any_bucket("files")
        for key in self.draw.sample(KEYS, 3):
            self.clients.put(self.active, (bucket, key), self.draw.randbytes(5000))
        for site in (it for it in self.sites if it.is_running()):
            self.log(f"pack at {site}")
            combined.run_job(site.cluster, "job", "start", "pack")
        require(self.active.command("pack", "status")["packing"]["packed_objects"] >= 3, "the new versions are packed")

    def move_in(self) -> None:
        if not self.old_store:
            self.old_store = self.new_cluster(single=True)
            self.old_store.start(self.old_store.nodes)
        bucket, old, s3 = self.any_bucket("files"), self.old_store, combined.connect(self.old_store)
        if status_of(s3.head_bucket, Bucket=bucket.name) == 404:
            combined.make_bucket(s3, bucket.name, {})
        prefix = f"moved-{next(self.numbers)}/"
        for key in "one", "one", "two", "three":
            s3.put_object(Bucket=bucket.name, Key=prefix + key, Body=self.draw.randbytes(200))
        s3.delete_object(Bucket=bucket.name, Key=prefix + "two")
        sides = ["--from", write_side(self.folder, "old", old.endpoint, old.access_key, old.secret_key)]
        sides += ["--to", write_side(self.folder, "new", self.active.cluster.endpoint, *bucket.key)]
        self.active.command("replication", "accept", bucket.name, "--from", "root")
        with self.work_on(bucket, "move in"):
            self.active.command("move-in", bucket.name, "--prefix", prefix, *sides)

    def expire(self) -> None:
        """Sets a rule, which both sites may go on applying during later steps."""
        bucket = self.any_bucket("files")
        name = bucket, f"{EXPIRING}{self.draw.randrange(2)}"
        for _ in range(2):
            self.clients.put(self.active, name)
        # Rules leave a version alone while it is pending.
        self.heal()
        self.may_catch_up(0.5)
        self.log(f"expire {bucket.name}/{EXPIRING}")
        actions = {"Expiration": {"Days": 1}} | self.draw.choice([{}, {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}}])
        rules = {"Rules": [{"ID": "logs", "Status": "Enabled", "Filter": {"Prefix": EXPIRING}, **actions}]}
        self.active.s3(bucket).put_bucket_lifecycle_configuration(Bucket=bucket.name, LifecycleConfiguration=rules)
        until(lambda: not self.active.answer(*name), "the rule has expired the object", 60, every=0.25)
        self.model.note_write(self.active, name)

    def erase(self) -> None:
        bucket, key = name = self.any_key()
        self.clients.existing(self.active, name)
        self.may_catch_up(0.3)
        self.erasures.append((bucket, self.draw.choice([key, key[:2]])))
        self.erase_at_active(*self.erasures[-1])
        if self.chance(0.6):
            self.clients.put(self.active, name)
        if self.chance(0.5):
            self.accept()

    def accept(self) -> None:
        self.catch_up()
        self.accept_changes()

    def delete_bucket(self) -> None:
        bucket = self.create_bucket("files")
        self.fill(bucket)
        self.may_catch_up(1)
        for row in self.active.listed(bucket):
            self.clients.delete_by_id(self.active, (bucket, row["Key"]), row["VersionId"])
        self.log(f"delete {bucket.name}")
        self.active.s3(bucket).delete_bucket(Bucket=bucket.name)
        self.usable.remove(bucket)

    def fill_quota(self) -> None:
        """The standby keeps the deleted versions, so it holds more than the quota allows."""
        bucket = self.create_bucket("limited")
        self.active.command("quota", "set", "--bucket", bucket.name, "--bytes", "500KiB")
        name = bucket, KEYS[0]
        version = self.clients.put(self.active, name, self.draw.randbytes(300_000))
        self.may_catch_up(1)
        self.clients.delete_by_id(self.active, name, version)
        self.clients.put(self.active, name, self.draw.randbytes(300_000))

    def lock_by_default(self) -> None:
        """The default reaches the standby before a version that was written without it. It may be weaker than the last one."""
        bucket, _ = name = self.any_key("locked")
        self.set_link("cut")
        self.clients.put(self.active, name)
        days = self.draw.randrange(1, 30)
        self.log(f"lock {bucket.name} for {days} days by default")
        rule = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": days}}}
        self.active.s3(bucket).put_object_lock_configuration(Bucket=bucket.name, ObjectLockConfiguration=rule)
        self.set_link("choked")
        now = time.time()
        self.follow(lambda it: time.time() - it["silent_seconds"] > now, "the sites are in touch")
        self.set_link("up")

    def lift_hold(self) -> None:
        name = self.any_key("locked")
        version = self.clients.hold(self.active, name)
        self.may_catch_up(0.8)
        self.clients.lift_hold(self.active, name, version)

    def break_link(self) -> None:
        self.set_link(self.draw.choice(["cut", "choked"]))

    def kill(self) -> None:
        for site in self.draw.sample(self.sites, self.draw.choice([1, 1, 2])):
            self.log(f"kill {site}")
            site.kill()
        self.model.check()
        if self.active.is_running():
            self.write(3)
        for site in self.sites:
            site.start()

    def fail_over(self) -> None:
        """The old site is killed, or is cut off and goes on unaware, or hears of the failover at once."""
        old, fate = self.active, self.draw.choice(["killed", "unaware", "unaware", "unaware", "told"])
        # A standby that lacks an account would take its keys from the old site, whose versions nobody could read then.
        if not all(any(self.standby.has(it) for it in self.buckets if it.key == key) for key in self.accounts.values()):
            self.catch_up()
        if fate != "told":
            self.set_link("cut")
        self.write(self.draw.randrange(4))
        if fate == "killed":
            self.log(f"kill {old}")
            old.kill()
        had = self.usable
        self.take_over()
        self.model.check()
        if fate == "unaware":
            self.write_at_both(had)
        else:
            self.write(3)
        self.model.check()
        self.heal()
        self.follow(lambda it: it["role"] == "standby", f"{old} follows")
        if self.chance(0.2):
            self.kill()
        self.model.check()
        self.draw.choice([self.fail_back, self.fail_back, self.catch_up, self.fail_over_again, lambda: None])()

    def fail_over_again(self) -> None:
        self.may_catch_up(0.5)
        self.write(2)
        self.take_over()
        self.follow(lambda it: it["role"] == "standby", f"{self.standby} follows")

    def write_at_both(self, had: list[Bucket]) -> None:
        """Both sites write the same keys and one table, in any order. `had` are the buckets of the old site."""
        shared = [it for it in had if it in self.usable and it.kind in WRITES]
        lake = self.draw.choice([it for it in shared if it.kind == "lake"] or [None])
        pointer = self.draw.choice(POINTERS)
        for site in self.draw.choice([[self.active, self.standby], [self.active, self.standby, self.active], self.sites, [self.standby]]):
            if lake:
                self.clients.commit(site, (lake, ""))
                if self.chance(0.4):
                    self.clients.put(site, (lake, pointer), json.dumps({"file": next(self.numbers)}).encode())
            for bucket in self.draw.choices(shared, k=2) if shared else []:
                self.clients.write(site, bucket)

    def fail_back(self) -> None:
        leaves_gaps = self.chance(0.25)
        if leaves_gaps:
            self.heal()
        else:
            self.close_gaps()
        # These are still on their way when the command begins.
        self.clients.put(self.active, self.any_key())
        if self.chance(0.5):
            self.clients.commit(self.active, self.any_key("lake"))
        self.hand_back(leaves_gaps)

    def interrupt_failback(self) -> None:
        """Kills the command, and perhaps its site. One of the sites must take writes soon after the claim's time."""
        claimer, holder = self.standby, self.active
        self.catch_up()
        if self.chance(0.7):
            self.set_link("choked")
        self.clients.put(holder, self.any_key())
        self.log(f"fail back to {claimer}, and kill the command")
        words = claimer.words("site", "failback", "--leave-gaps", "--wait", f"{CLAIM_SECONDS}s")
        with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as command:
            try:
                until(lambda: holder.status()["role"] != "active" or command.poll() is not None, "the claim has arrived", 30)
            finally:
                command.kill()
        if self.chance(0.4):
            self.log(f"kill {claimer}")
            claimer.kill()
        seconds = CLAIM_SECONDS + LAPSE_SECONDS_MAX
        role = watch(holder.status, lambda it: it["role"] != "yielding", f"{holder} has stopped yielding", seconds, every=0.25)["role"]
        claimer.start()

        def roles() -> list[str]:
            return [holder.status()["role"], claimer.status()["role"]]

        self.log(f"{holder} is {role}")
        ended = watch(roles, lambda it: sorted(it) == ["active", "standby"], "one site takes the writes", seconds, every=0.25)
        if ended[1] == "active":
            self.model.note_failback(True)
        self.await_writes()

    def pair_again(self) -> None:
        """Either site may be the standby afterwards. Both take writes in between."""
        swaps = self.chance(0.4)
        if swaps:
            self.close_gaps()
        self.heal()
        self.model.check()
        self.log("unpair")
        for site, other in self.sites, self.sites[::-1]:
            site.command("site", "unpair", other.name)
        (self.folder / "pair.secret").unlink()
        if swaps:
            self.model.note_failback(False)
        self.await_writes()
        self.write(3)
        if self.chance(0.5):
            name = self.buckets[0], self.draw.choice(KEYS)
            await_write(self.standby, name[0])
            self.clients.put(self.standby, name)
        self.source = self.active
        self.pair()
        self.catch_up(self.active)
