"""What a program offers, asked of the program itself. Each function returns the lines of one list."""

import concurrent.futures
import json
import os
import pathlib
import re
import subprocess
import tempfile
import tomllib
from collections.abc import Callable, Iterable, Iterator
from typing import Any

# The command that reads each kind of settings file. A file with one key is incomplete, so none of them starts any work.
READERS = {
    "plinth.toml": ["config", "show", "--config"],
    "console.toml": ["console", "serve", "--config"],
    "backup.toml": ["backup", "list", "--settings"],
    "init-file": ["init", "--file"],
}
# Tables whose keys the operator chooses.
FREE_TABLES = {"gateway.replication_targets[].buckets"}
SMALLEST_CONFIG = """
node = {name = "s1", roles = ["storage"], data = "data"}
transport = {listen = "127.0.0.1:7000"}
security = {certificate = "node.crt", private_key = "node.key"}
cluster = {meta = ["1@127.0.0.1:7001"]}
storage = {disks = ["d0"]}
"""
# `config show` hides some sections while they have only defaults. Each of these texts reveals the rest of them.
REVEALING = [
    'kms = {cache_seconds = 5}\ns3 = {default_block_public_access = false}\ntracing = {ratio = 0.5}',
    'kms = {provider = "file", root_key = "root", file = {folder = "kms"}}\ns3 = {default_object_ownership = "ObjectWriter"}\n'
    'tracing = {follow_clients = true}',
]


def run(program: str, *words: str) -> subprocess.CompletedProcess[str]:
    """Without the caller's variables, which would show in the help and override settings."""
    return subprocess.run([program, *words], env={"PATH": os.environ["PATH"]}, input="", capture_output=True, text=True, timeout=60)


def answer(program: str, *words: str) -> Any:
    done = run(program, "--output", "json", *words)
    assert done.returncode == 0, f"plinth {' '.join(words)}: {done.stderr}"
    return json.loads(done.stdout)


def each(work: Callable[[str], Any], items: Iterable[str]) -> dict[str, Any]:
    items = list(items)
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        return dict(zip(items, pool.map(work, items), strict=True))


def aliases(text: str) -> list[str]:
    return [name for names in re.findall(r"\[alias(?:es)?:\s+([^]]*)\]", text) for name in re.split(r",\s+", names)]


def helps(program: str) -> dict[str, str]:
    """The help of every command, also under its visible aliases."""
    found: dict[str, str] = {}
    level = ["plinth"]
    while level:
        found |= each(
            lambda command: run(program, *([*command.split()[1:], "--help"] if " " in command else ["help", "--all"])).stdout, level
        )
        lists = {command: found[command].partition("\nCommands:\n")[2].partition("\n\n")[0] for command in level}
        names = {command: re.findall(r"(?m)^  (\S+)", text) + aliases(text) for command, text in lists.items()}
        level = [f"{command} {name}" for command in level for name in names[command] if name != "help"]
    return found


def paragraphs(text: str) -> list[tuple[str, str]]:
    """The first line and the description of each argument in one help."""
    return re.findall(r"(?m)^(  [-<\[].*| {6}--.*)((?:\n(?: {10}.*)?$)*)", text.partition("\nUsage: ")[2])


def names_of(head: str, body: str) -> list[str]:
    return re.findall(r"(?<!\S)--?[\w-]+", head) + aliases(body)


def arguments(text: str) -> Iterator[str]:
    """The flags and positional arguments (#1, #2) of one help, with their values, defaults and variables."""
    position = 0
    for head, body in paragraphs(text):
        if names := names_of(head, body):
            yield from (f"{name} VALUE" if "<" in head else name for name in names)
        else:
            position += 1
            names = [f"#{position}"]
            yield names[0]
            if head.endswith("..."):
                yield f"{names[0]} repeats"
        # A default in brackets at the end of a sentence is a description, which may be reworded.
        facts = "\n".join(re.findall(r"(?m)^ *\n((?: {10}\[.*\n?)+)", body.lstrip("\n")))
        values = re.findall(r"(?m)^ {10}- ([\w-]+)(?::|$)", body.partition("Possible values:")[2])
        values += [value for listed in re.findall(r"\[possible values: (.*)\]", facts) for value in listed.split(", ")]
        for name in names:
            yield from (f"{name} accepts {value}" for value in values)
            yield from (f"{name} defaults to {value}" for value in re.findall(r"\[default: (.*)\]", facts))
            yield from (f"{name} reads ${variable}" for variable in re.findall(r"\[env: (\w+)", facts))


def required(text: str) -> list[set[str]]:
    """What a command line must have: one word of each set. A choice such as <--all|--bucket <NAME>> is one set."""
    usage = re.sub(r"\[[^]]*\]", "", re.findall(r"(?m)^Usage: (.*)", text)[0])
    words = re.sub(r"(--[\w-]+) <[^>]*>", r"\1", usage).split()
    flags = {name: names for names in (names_of(*paragraph) for paragraph in paragraphs(text)) for name in names}
    positions = [word for word in words if word.startswith("<") and "--" not in word]
    needed = [{name for flag in re.findall(r"--[\w-]+", word) for name in flags[flag]} for word in words if "--" in word]
    return needed + [{f"#{position + 1}"} for position in range(len(positions))]


def suffices(given: str, needed: list[set[str]]) -> bool:
    choices = [set(word.split("|")) for word in given.split()]
    return all(any(choice <= names for choice in choices) for names in needed)


def commands(program: str, listed: set[str]) -> set[str]:
    """A line `COMMAND: needs only …` also holds when the command needs less today."""
    texts = helps(program)
    facts = {command: set(arguments(text)) for command, text in texts.items()}
    everywhere = set.intersection(*facts.values())
    lines = {f"plinth *: {fact}" for fact in everywhere}
    for command, text in texts.items():
        lines |= {f"{command}: {fact}" for fact in facts[command] - everywhere}
        if "<COMMAND>" not in text.partition("\nUsage: ")[2].partition("\n")[0]:
            start, needed = f"{command}: needs only ", required(text)
            lines.add(start + (" ".join(sorted("|".join(sorted(names)) for names in needed)) or "its name"))
            lines |= {line for line in listed if line.startswith(start) and suffices(line.removeprefix(start), needed)}
    return lines


def keys_of(table: dict[str, Any], above: str = "") -> Iterator[str]:
    for name, value in table.items():
        if isinstance(value, dict) and above + name not in FREE_TABLES:
            yield from keys_of(value, f"{above}{name}.")
        elif isinstance(value, list) and value and isinstance(value[0], dict):
            yield from keys_of(value[0], f"{above}{name}[].")
        else:
            yield above + name


def knows_setting(program: str, line: str) -> bool:
    """Gives the program a file with only this key. It may refuse the value, but not the name."""
    kind, key = line.split(": ")
    text = ""
    for name in reversed(key.split(".")):
        text = f"{name[:-2]} = [{{{text}}}]" if name.endswith("[]") else f"{name} = {{{text}}}" if text else f"{name} = 0"
    with tempfile.TemporaryDirectory() as folder:
        file = pathlib.Path(folder, "settings.toml")
        file.write_text(text)
        # A node looks at the keys of nested tables only when it has those that it requires.
        if kind == "plinth.toml":
            file.with_name("conf.d").mkdir()
            file.rename(file.with_name("conf.d") / file.name)
            file.write_text(SMALLEST_CONFIG)
        done = run(program, *READERS[kind], str(file))
    return done.returncode == 0 or (done.stderr.startswith("E2002") and not re.search("unknown (key|field)", done.stderr))


def settings(program: str, candidates: set[str]) -> set[str]:
    """Those of the candidates, and of the keys in `plinth config default`, that the program knows."""
    example = tomllib.loads(answer(program, "config", "default")["toml"])
    # The section `test` is no interface.
    own = {f"plinth.toml: {key}" for key in keys_of(example) if not key.startswith("test.")}
    return {line for line, is_known in each(lambda line: knows_setting(program, line), own | candidates).items() if is_known}


def defaults(program: str) -> set[str]:
    """The values that a node takes for the settings that its file leaves out."""
    lines = set()
    with tempfile.TemporaryDirectory() as folder:
        file = pathlib.Path(folder, "plinth.toml")
        for more in REVEALING:
            file.write_text(SMALLEST_CONFIG + more)
            items = answer(program, "config", "show", "--effective", "--config", str(file))["items"]
            taken = [item for item in items if item["source"] == "default" and item["value"] is not None]
            lines |= {f"{item['key']} = {json.dumps(item['value'])}".replace(f"{folder}/", "") for item in taken}
    return lines


def codes(program: str) -> set[str]:
    """The codes of errors and warnings, and the exit codes that go with each error."""
    names = {item["code"] for item in answer(program, "explain")["items"]}
    exits = each(lambda code: answer(program, "explain", code)["exits"], (name for name in names if name.startswith("E")))
    return names | {f"{code} exits with {number}" for code, numbers in exits.items() for number in numbers}


def exported_metrics(page: str) -> set[str]:
    """The type and the labels of each metric on a node's page /metrics."""
    types = dict(re.findall(r"(?m)^# TYPE (\S+) (\S+)", page))
    lines = {f"{name} is a {kind}" for name, kind in types.items()}
    for name, labels in re.findall(r"(?m)^(\w+)\{(.*)\} ", page):
        if name in types or name.endswith("_count"):
            family = name if name in types else name.removesuffix("_count")
            lines |= {f"{family} has the label {label}" for label in re.findall(r'(\w+)="[^"]*"', labels)}
    return lines
