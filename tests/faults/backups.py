"""A backup domain beside a cluster: its grants, its settings, its repository, and its commands as processes."""

import datetime
import itertools
import pathlib
import subprocess

from cluster import answer_of

COMMAND_SECONDS_MAX = 3600


class Domain:
    """Backs one cluster up into a folder. Nothing of it lies in the cluster's folder, so it outlives that."""

    def __init__(self, source, folder, init=None, grant=(), name="vault"):
        """`init`: the options of `plinth backup init` that name another repository; `grant`: more options of the grant."""
        self.plinth = source.plinth
        self.folder = pathlib.Path(folder)
        self.folder.mkdir(parents=True, exist_ok=True)
        self.settings = self.folder / "backup.toml"
        self.repository = self.folder / "repository"
        self.targets = {}
        self.numbers = itertools.count()
        self.source = source.command("backup", "grant", name, "--dir", self.folder / "grant", *grant)["profile"]
        self.run("init", *(init or ["--folder", self.repository]), "--source", self.source)

    def start(self, *words):
        """Starts `plinth backup WORDS`; the process prints JSON."""
        line = [self.plinth, "--output", "json", "backup", "--settings", self.settings, *words]
        return subprocess.Popen([str(word) for word in line], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def run(self, *words, wanted=0):
        """Runs `plinth backup WORDS` and returns its report, or its error. Any other exit code than `wanted` fails."""
        process = self.start(*words)
        try:
            out, err = process.communicate(timeout=COMMAND_SECONDS_MAX)
        finally:
            process.kill()
        assert process.returncode == wanted, f"plinth backup {words}: exit {process.returncode}: {out}{err}"
        return answer_of(self.plinth, out or err.splitlines()[-1])

    def text(self, *words: object) -> str:
        """Runs `plinth backup WORDS`, and returns what it tells a person."""
        line = [self.plinth, "--output", "table", "backup", "--settings", self.settings, *words]
        return subprocess.check_output([str(word) for word in line], text=True, timeout=COMMAND_SECONDS_MAX)

    def create(self, *options):
        return self.run("create", *options)

    def to(self, target):
        """The options that have a restore write into a cluster."""
        if target not in self.targets:
            folder = self.folder / f"target-{next(self.numbers)}"
            self.targets[target] = target.command("backup", "grant", "restorer", "--restore", "--dir", folder)["profile"]
        return ["--to", self.targets[target]]

    def restore(self, target, *words, wanted=0):
        """For example `restore(cluster, "bucket", "photos", "--at", time_text(seconds))`."""
        return self.run("restore", *words, *self.to(target), wanted=wanted)


def restore_from(agents: list[Domain], target: object, *words: object, wanted: int = 0) -> dict:
    """Restores with one command, which gets the settings of all agents."""
    others = [word for agent in agents[1:] for word in ("--settings", agent.settings)]
    return agents[0].run(*others, "restore", *words, *agents[0].to(target), wanted=wanted)


def time_text(seconds):
    """Seconds since 1970 as `--at` takes them."""
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).isoformat(timespec="milliseconds")
