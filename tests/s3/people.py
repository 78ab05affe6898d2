"""Operators with names and roles, for the tests of roles, of the audit trail and of compliance."""

import copy
import pathlib
from typing import Any

from cluster import Cluster, ClusterError
from polling import until


def by(cluster: Cluster, profile: str | pathlib.Path) -> Cluster:
    """The same cluster, whose commands run under another profile."""
    other = copy.copy(cluster)
    other.profile = str(profile)
    return other


def attempt(operator: Cluster, *words: object) -> Any:
    """Returns the exit code and the JSON of a command."""
    return operator.offline("--profile", operator.profile, *words)


def is_admitted(operator: Cluster) -> bool:
    return bool(attempt(operator, "job", "list")[0] == 0)


def add(officer: Cluster, name: str, role: str, *options: object) -> Cluster:
    folder = officer.folder / "people" / name
    return by(officer, officer.command("access", "add", name, "--role", role, "--dir", folder, *options)["profile"])


def enforce_roles(cluster: Cluster, **roles: str) -> dict[str, Cluster]:
    """Adds the officers `an` and `binh`, and persons with these roles; then enforces roles. Returns all by name."""
    everybody = {"an": "security-officer", "binh": "security-officer"} | roles
    people = {name: add(cluster, name, role) for name, role in everybody.items()}
    cluster.command("access", "enforce", "--confirm", cluster.command("status")["cluster"])
    until(lambda: not is_admitted(cluster), "the founder's certificate is refused", 5)
    return people


def approved(proposer: Cluster, approver: Cluster, *words: object) -> Any:
    """Runs a command that needs a second person: a refused try, the approval, and the repetition."""
    refusal = proposer.command(*words, "--because", "the test needs it", wanted=4)["message"]
    if not refusal.startswith("proposal "):
        raise ClusterError(refusal)
    approver.command("access", "approve", refusal.split()[1])
    return proposer.command(*words)


def records(operator: Cluster, **wanted: str) -> Any:
    """The records that match, the oldest first."""
    options = [f"--{name.replace('_', '-')}={value}" for name, value in wanted.items()]
    return operator.command("audit", "search", "--limit", 10_000, *options)["items"]


def archive(operator: Cluster) -> Any:
    """Archives all records so far. A node signs only once it knows the cluster, a moment after it is ready."""
    until(lambda: attempt(operator, "audit", "archive")[0] == 0, "every node has signed")
    return operator.command("audit", "status")
