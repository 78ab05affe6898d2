"""Runs `plinth` as an operator does, in a home folder of its own, and reads its answers."""

import contextlib
import os
import queue
import subprocess
import tempfile
import threading

from cluster import ClusterError, answer_of
from polling import polls

SECONDS_MAX = 120


class Shell:
    """A home folder and variables, in which commands run."""

    def __init__(self, plinth, home, **variables):
        self.plinth, self.home = plinth, home
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(home), "XDG_RUNTIME_DIR": str(home)}
        self.environment |= {name: str(value) for name, value in variables.items()}
        # A command that the program is run by.
        self.launcher = []

    def run(self, *words, wanted=0, typed="", **variables):
        """Any other exit code than `wanted` fails the test, unless that is None."""
        done = subprocess.run(
            [*self.launcher, self.plinth, *map(str, words)], env=self.environment | variables, cwd=self.home, input=typed,
            capture_output=True, text=True, timeout=SECONDS_MAX,
        )
        if wanted not in (None, done.returncode):
            raise AssertionError(f"plinth {words}: exit {done.returncode}, wanted {wanted}: {done.stderr}{done.stdout}")
        return done

    def text(self, *words, **options):
        return self.run(*words, **options).stdout

    def json(self, *words, **options):
        done = self.run("--output", "json", *words, **options)
        return answer_of(self.plinth, done.stdout or done.stderr)

    @contextlib.contextmanager
    def started(self, *words):
        """A command that goes on while the block runs. The process has `line()`, which waits for its next line."""
        with tempfile.TemporaryFile("w+") as errors:
            process = subprocess.Popen(
                [self.plinth, *map(str, words)], env=self.environment, cwd=self.home, stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE, stderr=errors, text=True,
            )
            lines = queue.Queue()

            def read():
                with process.stdout:
                    for line in process.stdout:
                        lines.put(line)
                lines.put(None)

            def next_line():
                if (line := lines.get(timeout=SECONDS_MAX)) is None:
                    errors.seek(0)
                    raise AssertionError(f"plinth {words} has ended with {process.wait()}: {errors.read()}")
                return line

            process.line = next_line
            threading.Thread(target=read, daemon=True).start()
            try:
                yield process
            finally:
                process.kill()
                process.wait()


def findings(answer, severity="problem"):
    """The findings of `doctor` or `upgrade check`, by the names of their checks."""
    found = {}
    for item in answer["items"]:
        if item["severity"] == severity:
            found.setdefault(item["check"], []).append(item)
    return found


def eventually(check):
    """Runs a function at once, and again until it passes. On a busy machine, commands take a slow node for a silent one."""
    for _ in polls(60, every=0.2):
        try:
            return check()
        except (AssertionError, ClusterError) as error:
            last = error
    raise last
