"""Checks that the tests have carried out every command of the program: not its help, a dry run or a refusal.

Usage: ran.py PROGRAM FILE... The tests with real processes write the files, through `record`.
"""

import concurrent.futures
import fileinput
import functools
import json
import os
import re
import subprocess
import sys

# Done, done with findings, and done in part.
EXITS_OF_SUCCESS = (0, 8, 9)
# Only root can, and without root their tests are skipped.
OF_ROOT = {("disk", "prepare"), ("disk", "erase")}


def record(program, file):
    """From now on, appends to the file the words of each process of the program that is seen to succeed."""

    class Recorded(subprocess.Popen):
        def wait(self, timeout=None):
            is_done = super().wait(timeout) in EXITS_OF_SUCCESS
            words = [self.args] if isinstance(self.args, str) else list(map(str, self.args))
            if is_done and program in words:
                with open(file, "a") as lines:
                    lines.write(json.dumps(words[words.index(program) + 1 :]) + "\n")
            return self.returncode

    subprocess.Popen = Recorded


def helps(program):
    """The help of every command and group of commands, by its words."""

    def help_of(words):
        asked = [*words, "--help"] if words else ["help", "--all"]
        return subprocess.run([program, *asked], check=True, capture_output=True, text=True).stdout

    found, level = {}, [()]
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        while level:
            found |= zip(level, pool.map(help_of, level), strict=True)
            lists = {words: found[words].partition("\nCommands:\n")[2].partition("\n\n")[0] for words in level}
            level = [(*words, name) for words in level for name in re.findall(r"(?m)^  (\S+)", lists[words]) if name != "help"]
    return found


@functools.cache
def aliases_in(text: str) -> dict[str, str]:
    """The command that each alias in a help text stands for. It is cached because the tests record over 80,000 calls."""
    return {alias: name for name, alias in re.findall(r"(?m)^  ([a-z]\S*) .*(?:\n {5}.*)*\[alias(?:es)?:\s+([^]]+)\]", text)}


def command_in(words, known):
    command = ()
    for word in words:
        if (below := (*command, aliases_in(known[command]).get(word, word))) in known:
            command = below
    return command


def main():
    program, *files = sys.argv[1:]
    known = helps(program)
    commands = set(known) - {words[:-1] for words in known} - (OF_ROOT if os.geteuid() else set())
    with fileinput.input(files) as lines:
        calls = [words for words in map(json.loads, lines) if not {"--help", "-h", "help", "--dry-run"} & set(words)]
    missing = sorted(commands - {command_in(words, known) for words in calls})
    for words in missing:
        print(f"  no test has carried out: plinth {' '.join(words)}")
    print(f"Commands: {len(commands) - len(missing)} of {len(commands)} carried out")
    return 1 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
