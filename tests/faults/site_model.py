"""What the clients of a pair of sites have been told, and the checks of the pair's two promises against that.

1. Whenever `site status` names a `complete_until`, each key's answer at the standby is one that the active site gave at that time or
   later, unless the gaps of its bucket count enough keys.
2. A version stays readable by its id until a client, a rule, an erasure or an accepted change deletes it. A hidden one is listed,
   and a table keeps the rows that the active site has acknowledged.

The checks read objects and tables. A status only tells them what has been promised.
"""

import collections
import dataclasses
import json
import math
import time
from collections.abc import Iterable
from typing import Any

from cluster import level_of
from site_access import Answer, Bucket, Site, seconds_of

# How far a cluster's time may be ahead of this process's clock.
CLOCK_SECONDS_MAX = 0.1
# From this feature level on, a standby's own unsent versions are a gap, and a drill can read all bytes.
EXACT_LEVEL = 20
POINTERS = ("iceberg/metadata/version-hint.text", "~catalog")
# Lifecycle rules cover only this prefix.
EXPIRING = "logs/"

Name = tuple[Bucket, str]


@dataclasses.dataclass
class Period:
    """An answer of the active site."""

    answer: Answer | None
    # The latest time at which the site may have given it: the response to the write that replaced it, or when the change was seen.
    end: float = math.inf


@dataclasses.dataclass
class Version:
    digest: str
    # The site that has acknowledged it.
    home: Site
    # The sites that must have it: each that had it once, until it is deleted there.
    holders: set[Site]
    # It has been deleted at one site, so the other one's operator may accept that.
    is_deleted: bool = False


@dataclasses.dataclass
class Table:
    """The Delta table of a bucket."""

    # The rows that the active site must have, each with the time from which it must.
    rows: dict[int, float] = dataclasses.field(default_factory=dict)
    # The rows of the site that has lost the writes. They come back with it, unless the active site commits first.
    left: set[int] = dataclasses.field(default_factory=set)
    has_commit_since_failover: bool = False
    # A failover with `--incomplete` has left a part that does not open. Nobody uses it until the writes move again.
    is_partial: bool = False


def promised_time(status: Any) -> float | None:
    return seconds_of(status["complete_until"]) if status and status["complete_until"] else None


def excused_keys(status: Any, bucket: Bucket) -> float:
    """Returns how many keys of a bucket may differ by the gaps of a status."""
    def count(gap: Any) -> float:
        # Releases before the counts, and a comparison that has not counted yet, warn of the whole bucket.
        if "count" not in gap or (gap["count"] is None and gap["kind"] == "comparing"):
            return math.inf if gap["is_loss"] else 0
        return float(gap["count"] or 0)

    # The standby has no bucket of an account that is a gap.
    if any(gap["subject"] == f"account {bucket.account}" and gap["is_loss"] for gap in status["gaps"]):
        return math.inf
    return sum(count(gap) for gap in status["gaps"] if gap["subject"] == bucket.name)


def is_commit(key: str) -> bool:
    return "_delta_log/" in key and key.endswith(".json")


def text_of(name: Name) -> str:
    return f"{name[0].name}/{name[1]}"


def require(holds: object, promise: str, lines: Iterable[object] = ()) -> None:
    if not holds:
        raise AssertionError("\n  ".join([promise, *map(str, lines)]))


class Model:
    def __init__(self, active: Site, standby: Site) -> None:
        self.active, self.standby = active, standby
        self.level: int = level_of(active.cluster.plinth)
        # The access keys of the accounts that the pair covers.
        self.paired: set[tuple[str, str]] = set()
        self.periods: dict[Name, list[Period]] = {}
        # When each key was last written, and by which step.
        self.written: dict[Name, tuple[float, str]] = {}
        self.step = "the start"
        # By key and id, in the order of their acknowledgement.
        self.versions: dict[Name, dict[str, Version]] = collections.defaultdict(dict)
        self.tables: dict[Bucket, Table] = {}
        # By site, the keys of which it may have writes that the other one lacks.
        self.unsent: dict[Site, set[Name]] = {active: set(), standby: set()}
        # The pointers that the active site has written since the last failover.
        self.repointed: set[Name] = set()
        # The versions whose legal hold was lifted at one site. The other one keeps it.
        self.lifted: dict[Name, set[str]] = collections.defaultdict(set)
        # All that each site has listed as hidden. A later failover begins a new list.
        self.listed: dict[Site, set[str]] = {active: set(), standby: set()}

    def current(self, name: Name) -> Answer | None:
        return self.periods[name][-1].answer

    def observe(self, name: Name, passing: Iterable[Answer | None] = ()) -> None:
        """Notes the active site's answer. `passing` are those that it may have given since the last one."""
        answer, periods = self.active.answer(*name), self.periods.setdefault(name, [Period(None)])
        now, between = time.time(), list(passing)
        if between or answer != periods[-1].answer:
            periods[-1].end = now
            periods += [*(Period(it, now) for it in between), Period(answer)]
        periods[-1].answer = answer

    def note_write(self, site: Site, name: Name, passing: Iterable[Answer | None] = ()) -> None:
        """Follows the response to any request that may have changed a key."""
        self.written[name] = time.time(), f"{self.step} at {site}"
        self.periods.setdefault(name, [Period(None)])
        if site is not self.active:
            self.unsent[site].add(name)
            return
        self.observe(name, passing)
        if name[1] in POINTERS:
            self.repointed.add(name)

    def note_version(self, site: Site, name: Name, version: str, digest: str) -> None:
        if not name[1].startswith(EXPIRING):
            self.versions[name].setdefault(version, Version(digest, site, set())).holders.add(site)

    def note_listing(self, site: Site, bucket: Bucket, before: list[Any], prefix: str = "") -> None:
        """Follows work whose single writes the test does not see. `before` is the site's listing from before the work.

        While the work ran, a key that it has changed may have answered with any of its new versions, or as deleted by a new marker.
        """
        known = {(it["Key"], it["VersionId"]) for it in before}
        passing: dict[str, list[Answer | None]] = collections.defaultdict(list)
        for row in site.listed(bucket, prefix):
            key, version = row["Key"], row["VersionId"]
            if (key, version) not in known:
                answer = site.answer(bucket, key, version) if "ETag" in row else None
                passing[key].append(answer)
                if answer:
                    self.note_version(site, (bucket, key), version, answer.digest)
        for key, answers in passing.items():
            self.note_write(site, (bucket, key), answers if len(answers) > 1 else [])

    def note_deletion(self, site: Site, name: Name, version: str | None = None) -> None:
        """Follows the deletion of one version by its id, or of all of a key."""
        versions = self.versions[name]
        twin = versions["null"].digest if "null" in versions else None
        # The replica of a `null` version has another id.
        is_null = version in versions and versions[version].digest == twin
        for other, it in versions.items():
            if version in (None, other) or (is_null and it.digest == twin):
                it.is_deleted = True
                it.holders.discard(site)

    def note_acceptance(self, site: Site, bucket: Bucket) -> None:
        """Lets a site lose the versions of a bucket that were deleted at the other one, and only those."""
        for (owner, _), versions in self.versions.items():
            for it in versions.values():
                if owner == bucket and it.is_deleted:
                    it.holders.discard(site)

    def note_commit(self, site: Site, bucket: Bucket, row: int) -> None:
        table = self.tables.setdefault(bucket, Table())
        if site is self.active:
            table.rows[row], table.left, table.has_commit_since_failover = time.time(), set(), True
        elif not table.has_commit_since_failover:
            table.left.add(row)

    def has_deleted_version(self, name: Name) -> bool:
        return any(it.is_deleted for it in self.versions[name].values())

    def note_failover(self, before: Any) -> None:
        """Follows a failover. `before` is the status on which the command has relied."""
        self.check_answers(before, self.standby_answers(), before, "the failover")
        promised = promised_time(before)
        for name, (at, _) in self.written.items():
            if promised is None or at >= promised - CLOCK_SECONDS_MAX or excused_keys(before, name[0]):
                self.unsent[self.active].add(name)
        for bucket, table in self.tables.items():
            found = self.standby.rows(bucket)
            self.check_promised_rows(bucket, found, before, before)
            taken = found if isinstance(found, set) else set()
            if not table.is_partial:
                require(promised is None or excused_keys(before, bucket) or isinstance(found, set), f"{bucket} has a broken table", [found])
            # If each site has rows that the other lacks, the table of the one that takes over wins.
            table.left = set(table.rows) if taken <= set(table.rows) else set()
            table.rows = dict.fromkeys(taken, time.time())
            table.is_partial, table.has_commit_since_failover = isinstance(found, str), False
        self.repointed.clear()
        self.swap()

    def note_failback(self, leaves_gaps: bool) -> None:
        """Follows an orderly move of the writes, and checks that clients find what they have left."""
        differing = []
        for name, answer in self.standby_answers().items():
            was = self.current(name)
            # Unsent versions take their place by their time, but they hide no object, and no pointer of the active site.
            has_own = name in self.unsent[self.standby] and name not in self.repointed and answer is not None
            has_gap = self.lifted[name] or (leaves_gaps and self.has_deleted_version(name))
            has_expired = name[1].startswith(EXPIRING) and answer is None
            if answer != was and not (has_own or has_gap or has_expired):
                differing.append(f"{text_of(name)}, last written by {self.written[name][1]}: {answer}, and before {was}")
        require(not differing, f"after the failback, {self.standby} answers otherwise than {self.active} did", differing)
        for table in self.tables.values():
            table.rows = dict.fromkeys(table.left, time.time()) | table.rows
            table.left, table.is_partial = set(), False
        self.swap()
        self.check_active_tables()

    def swap(self) -> None:
        self.active, self.standby = self.standby, self.active
        for name in self.periods:
            self.observe(name)

    def check(self) -> None:
        """Checks both promises at the sites that run."""
        self.check_standby()
        self.check_versions()
        self.check_hidden()
        self.check_active_tables()

    def standby_answers(self) -> dict[Name, Answer | None]:
        return {name: self.standby.answer(*name) for name in self.periods if name[0].key in self.paired}

    def statuses(self) -> dict[Site, Any]:
        """Leaves out a site that takes itself for the active one, because it has not heard of a failover."""
        found = {site: site.status() for site in (self.active, self.standby) if site.is_running()}
        return {site: it for site, it in found.items() if it and (site is self.active or it["role"] in ("standby", "claiming"))}

    def check_standby(self) -> None:
        if not self.standby.is_running():
            self.check_active()
            return
        before = self.statuses()
        answers = self.standby_answers()
        rows = {bucket: self.standby.rows(bucket) for bucket in self.tables if bucket.key in self.paired}
        after = self.statuses()
        self.check_active()
        for site in before.keys() & after.keys():
            self.check_answers(before[site], answers, after[site], f"the status at {site}")
            for bucket, found in rows.items():
                self.check_promised_rows(bucket, found, before[site], after[site])

    def check_active(self) -> None:
        """Without a write, the active site's answer changes only by a rule, or by a deletion that was accepted there."""
        for name in self.periods if self.active.is_running() else []:
            was = self.current(name)
            self.observe(name)
            known = self.versions[name].get(was.version) if was else None
            is_expected = name[1].startswith(EXPIRING) or (known and known.is_deleted)
            lines = [f"{text_of(name)}: {self.current(name)}, and before {was}"]
            require(self.current(name) == was or is_expected, f"the active site {self.active} has changed an answer by itself", lines)

    def check_answers(self, before: Any, answers: dict[Name, Answer | None], after: Any, teller: str) -> None:
        """Checks the first promise. The standby has given the answers between the two statuses."""
        first, last = promised_time(before), promised_time(after)
        if first is None or last is None:
            return
        since, differing = min(first, last) - CLOCK_SECONDS_MAX, collections.defaultdict(list)
        for name, answer in answers.items():
            allowed = [it.answer for it in self.periods[name] if it.end >= since]
            if answer not in allowed and (self.level >= EXACT_LEVEL or name not in self.unsent[self.standby]):
                differing[name[0]].append(f"{text_of(name)}, last written by {self.written[name][1]}: {answer}, not one of {allowed}")
        for bucket, lines in differing.items():
            excused = max(excused_keys(before, bucket), excused_keys(after, bucket))
            promise = f"{teller} says that {self.standby} is complete, but {len(lines)} keys differ, and gaps count {excused:.0f}"
            require(len(lines) <= excused, promise, [*lines, f"before: {json.dumps(before)}", f"after: {json.dumps(after)}"])

    def check_promised_rows(self, bucket: Bucket, found: set[int] | str, before: Any, after: Any) -> None:
        first, last = promised_time(before), promised_time(after)
        if first is None or last is None or excused_keys(before, bucket) or excused_keys(after, bucket):
            return
        wanted = {row for row, at in self.tables[bucket].rows.items() if at < min(first, last) - CLOCK_SECONDS_MAX}
        lines = [f"found: {found}", f"acknowledged: {wanted}", f"status: {json.dumps(before)}"]
        holds = not wanted or (isinstance(found, set) and wanted <= found)
        require(holds, f"{self.standby} is said to be complete, but its table in {bucket.name} lacks rows", lines)

    def check_active_tables(self) -> None:
        for bucket, table in self.tables.items():
            if self.active.is_running() and not table.is_partial:
                found = self.active.rows(bucket)
                holds, lines = isinstance(found, set) and table.rows.keys() <= found, [f"found: {found}", f"acknowledged: {[*table.rows]}"]
                require(holds, f"at the active site {self.active}, the table in {bucket.name} lacks rows", lines)

    def check_versions(self) -> None:
        lost, sites = [], [site for site in (self.active, self.standby) if site.is_running()]
        for name, versions in self.versions.items():
            for version, it in versions.items():
                for site in [site for site in sites if site in it.holders or not it.is_deleted]:
                    found = site.digest(*name, version)
                    if found == it.digest:
                        it.holders.add(site)
                    elif found or site in it.holders:
                        lost.append(f"{text_of(name)}?versionId={version} of {it.home}, at {site}: {found}, not {it.digest}")
        require(not lost, "acknowledged versions are destroyed", lost)

    def hidden(self, site: Site) -> list[str]:
        """Returns the commits and pointers that a site has acknowledged, and in whose place it serves nothing, or no later pointer."""
        found = []
        for name, versions in self.versions.items():
            own = [version for version, it in versions.items() if it.home is site]
            if own and (is_commit(name[1]) or name[1] in POINTERS):
                answer, order = site.answer(*name), list(versions)
                if answer and name[1] in POINTERS:
                    own = [it for it in own if answer.version in order[:order.index(it)]]
                found += [f"{text_of(name)}?versionId={it}" for it in own if not answer or it != answer.version]
        return found

    def check_hidden(self) -> None:
        for site in (self.active, self.standby):
            if not site.is_running():
                continue
            hidden, status = self.hidden(site), site.status()
            if status:
                self.listed[site] |= {line.partition(": ")[2] for line in status["unsent"]}
            # The list is complete only when the site has settled, and it shows only its first lines.
            if promised_time(status) and status["unsent_count"] <= len(status["unsent"]):
                # A version is counted as unsent until the site has asked the other one about it.
                counted = {gap["subject"] for gap in status["gaps"] if gap.get("kind") == "unsent"}
                unlisted = [it for it in hidden if it not in self.listed[site] and it.partition("/")[0] not in counted]
                require(not unlisted, f"{site} hides versions that it does not list as unsent", [*unlisted, json.dumps(status)])

    def check_alike(self) -> None:
        pairs = {name: (self.active.answer(*name), answer) for name, answer in self.standby_answers().items()}
        differing = [f"{text_of(name)}: {one} and {other}" for name, (one, other) in pairs.items() if one != other]
        require(not differing, f"in the end, {self.active} and {self.standby} answer differently", differing)
        for bucket in self.tables:
            one, other = self.active.rows(bucket), self.standby.rows(bucket)
            require(isinstance(one, set) and one == other, f"in the end, the tables in {bucket.name} differ", [one, other])
