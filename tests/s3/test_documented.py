"""The command lines of README.md, docs/ and the examples of `--help`; and the commands that need no cluster."""

import concurrent.futures
import pathlib
import re
import shlex

import pytest

import ran
from commands import Shell

ROOT = pathlib.Path(__file__).resolve().parents[2]
# These two are found to conflict only after the whole line has been understood, and before anything is done.
BRAKE, BRAKED = ["--cluster", "a", "--profile", "b"], "give --cluster or --profile"
# A sentence may name a command or an option, and leave out the rest.
INCOMPLETE = "required arguments were not provided|a value is required|requires a subcommand|invalid value '[A-Z_:]+'"


def commands_in(line):
    """The words of each call of `plinth` in a line of a shell, without the choice of a cluster."""
    for call in re.findall(r"(?:^|[;&|(] *|sudo (?:-u \S+ )?)plinth ([a-z-](?:\"[^\"]*\"|'[^']*'|[^;&|<>)#])*)", line):
        call = re.sub(r"\]\.\.\.|[][]", "", re.sub(r"\$\w+", "1024", call)).replace(" PLAN", " p1-9b1f03c2a7d45e68")
        yield tuple(shlex.split(re.sub(r"--demo\b|--(profile|cluster) \S+", "", call)))


def commands_of_page(text):
    """Each command, and whether it must be complete."""
    for index, part in enumerate(re.split(r"(?m)^ *```.*$", text.replace("\\\n", ""))):
        if index % 2 == 0:
            lines = [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", part)]
        elif not (lines := re.findall(r"(?m)^ *\$ (.*)", part)):
            lines = [line.strip() for line in part.splitlines()]
        yield from ((words, index % 2 == 1) for line in lines for words in commands_in(line))


@pytest.fixture(scope="module")
def shell(plinth, tmp_path_factory):
    return Shell(plinth, tmp_path_factory.mktemp("home"))


@pytest.fixture(scope="module")
def helps(plinth):
    return ran.helps(plinth)


class TestDocumented:
    client = "documented commands"

    def refusals(self, shell, commands):
        def refusal(command):
            words, is_complete = command
            done = shell.run(*BRAKE, *words, wanted=None)
            is_help = "Usage:" in done.stdout or "error:" not in done.stderr and not is_complete
            is_fine = BRAKED in done.stderr or is_help or not is_complete and re.search(INCOMPLETE, done.stderr)
            return None if is_fine else f"{commands[command]}: plinth {shlex.join(words)}: {done.stderr.splitlines()[:2]}"

        assert BRAKED in shell.run(*BRAKE, "version", wanted=2).stderr, "the commands would be carried out"
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            return list(filter(None, pool.map(refusal, commands)))

    def test_wrong_lines_are_found(self, shell):
        page = "`plinth dsik list`, `plinth disk list --every`\n```\n$ plinth top --by colour\n$ true && plinth disk \\\n replace\n```\n"
        assert len(self.refusals(shell, dict.fromkeys(commands_of_page(page + "`plinth disk replace`, `plinth disk`")))) == 4

    def test_every_line_of_the_pages_parses(self, shell):
        pages = [str(page.relative_to(ROOT)) for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]]
        commands = {command: page for page in pages for command in commands_of_page((ROOT / page).read_text())}
        assert len(commands) > 300
        assert not (refused := self.refusals(shell, commands)), "\n".join(refused)

    def test_every_example_of_the_help_parses(self, shell, helps):
        paragraphs = {one: words for words, text in helps.items() for one in re.findall(r"Example: (.+(?:\n.*\S.*)*)", text)}
        examples = {" ".join(paragraph.split()).strip("`"): words for paragraph, words in paragraphs.items()}
        commands = {(call, True): " ".join(words) for line, words in examples.items() for call in commands_in(line)}
        assert len(commands) > 40
        assert not (refused := self.refusals(shell, commands)), "\n".join(refused)

    def test_every_command_has_a_manual_page(self, shell, helps):
        shell.run("manual", "man")
        pages = {page.name for page in (shell.home / "man").iterdir()}
        assert {"-".join(["plinth", *words]) + ".1" for words in helps} <= pages
        assert r"\-\-allow\-outage" in (shell.home / "man/plinth-upgrade-start.1").read_text()

    def test_codes_are_explained(self, shell):
        assert {"D201", "E2026", "M113"} <= set(shell.text("explain", "--output", "name").split())
        refused = shell.json("explain", "X999", wanted=5)
        assert 5 in shell.json("explain", refused["code"].lower())["exits"]
        assert shell.json("explain", "D201")["exits"] == []
        assert "What to do:" in shell.text("explain", "D201")

    def test_size_computes_a_planned_cluster(self, shell):
        def size(*more, nodes=12, **options):
            return shell.json("size", "--nodes", nodes, "--disks", 10, "--disk-size", "16TB", *more, **options)

        plain = size("--code", "4+2")
        assert plain["raw_bytes"] == 120 * 16 * 10**12 and 0.8 < plain["usable_bytes"] / (plain["raw_bytes"] * 4 / 6) < 1
        assert plain["disk_rebuild_seconds"] == pytest.approx(plain["usable_bytes"] * 6 / 4 / 120 / (200 << 20), rel=0.01)
        assert size("--code", "4+2", "--repair-rate", "20MiB")["nines"] < plain["nines"] < size("--code", "4+3")["nines"]
        assert size("--code", "4+2", nodes=6)["node_rebuild_seconds"] is None
        assert size("--code", "4+2", nodes=5, wanted=2)["code"] == "E2007"
        assert shell.text("size", "--nodes", 1, "--disks", 1, "--disk-size", "1TiB").startswith("CAPACITY")
