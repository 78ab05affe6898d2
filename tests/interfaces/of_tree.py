"""What a source tree offers, where no program lists it. Each function returns the lines of one list."""

import json
import pathlib
import re
import subprocess
from collections.abc import Iterator
from typing import Any

# The settings files for which no command prints an example: the source file, and the struct of the whole file.
SETTINGS = {
    "console.toml": ("crates/console/src/settings.rs", "Settings"),
    "backup.toml": ("crates/plinth/src/backup/settings.rs", "Settings"),
    "init-file": ("crates/plinth/src/init/machines.rs", "Description"),
}


def keys_of(source: str, struct: str) -> Iterator[str]:
    structs = dict(re.findall(r"(?ms)^pub struct (\w+) \{(.*?)^\}", source))
    for renamed, name, kind in re.findall(r'(?m)(?:rename = "(\w+)".*\n)?^    (?:pub )?(\w+): (.*),$', structs[struct]):
        if inner := next((word for word in re.findall(r"\w+", kind) if word in structs), None):
            yield from (f"{renamed or name}{'[]' if 'Vec<' in kind else ''}.{key}" for key in keys_of(source, inner))
        else:
            yield renamed or name


def settings(root: pathlib.Path) -> set[str]:
    return {f"{kind}: {key}" for kind, (file, struct) in SETTINGS.items() for key in keys_of((root / file).read_text(), struct)}


def metrics(root: pathlib.Path) -> set[str]:
    """Many metrics are exported only once their feature is used. In the source, a metric's help follows its name."""
    sources = (file.read_text() for file in root.glob("crates/*/src/**/*.rs"))
    return {name for source in sources for name in re.findall(r'"((?:plinth|process)_\w+)",\s+(?:"[A-Z1]|help,)', source)}


def source_with(root: pathlib.Path, name: str, mark: str) -> str:
    """Finds a source file by its name and content, because its folder differs between releases."""
    (source,) = (text for file in root.glob(f"crates/*/src/**/{name}") if mark in (text := file.read_text()))
    return source


def exit_codes(root: pathlib.Path) -> set[str]:
    variants = source_with(root, "error.rs", "pub enum Exit {").partition("pub enum Exit {")[2].partition("\n}")[0]
    return {f"{number} {name}" for name, number in re.findall(r"(\w+) = (\d+),", variants)}


def s3_errors(root: pathlib.Path) -> set[str]:
    source = (root / "crates/gateway/src/error.rs").read_text()
    return {f"{code} {status}" for code, status in re.findall(r'(?m)^    (\w+) (\d{3})\s+"', source)}


def fields_of(schema: Any, path: str, shared: dict[str, Any]) -> Iterator[str]:
    """Each field with the types and the fixed values that it can have."""
    if not isinstance(schema, dict):
        return
    if "$ref" in schema:
        yield from fields_of(shared[schema["$ref"].rpartition("/")[2]], path, shared)
    for other in (other for word in ("anyOf", "oneOf", "allOf") for other in schema.get(word, [])):
        yield from fields_of(other, path, shared)
    types = schema.get("type", [])
    yield from (f"{path} {name}" for name in ([types] if isinstance(types, str) else types) if name != "null")
    yield from (f"{path} = {json.dumps(value)}" for value in schema.get("enum", [schema["const"]] if "const" in schema else []))
    for name, inner in schema.get("properties", {}).items():
        if "." in path or name not in ("apiVersion", "kind"):
            yield from list(fields_of(inner, f"{path}.{name}", shared)) or [f"{path}.{name}"]
    yield from fields_of(schema.get("items"), f"{path}[]", shared)
    yield from fields_of(schema.get("additionalProperties"), f"{path}.*", shared)


def json_fields(root: pathlib.Path) -> set[str]:
    """The other tests check each answer that they read against this schema."""
    shared = json.loads((root / "docs/output.schema.json").read_text())["$defs"]
    return {line for kind, schema in shared.items() if kind[0].isupper() for line in fields_of(schema, kind, shared)}


def admin_routes(root: pathlib.Path) -> set[str]:
    """A Rust test keeps docs/admin-api.json equal to the console's table of routes."""
    lines = {f"GET {path}" for path in re.findall(r'"(/[\w/]+)" =>', source_with(root, "observe.rs", "/health/live"))}
    for path, methods in json.loads((root / "docs/admin-api.json").read_text())["paths"].items():
        for method, operation in methods.items():
            route, media = f"{method.upper()} {path}", "application/json"
            body = operation["requestBody"]["content"][media]["schema"] if "requestBody" in operation else {}
            optional = {name for name in body.get("properties", {}) if name not in body.get("required", [])}
            optional |= {parameter["name"] for parameter in operation["parameters"] if not parameter["required"]}
            kind = operation["responses"]["200"]["content"][media]["schema"]["$ref"].rpartition("/")[2]
            lines |= {f"{route} answers {kind}", *(f"{route} works without {name}" for name in optional)}
            lines |= {f"{route} takes {name}" for name in optional.union(body.get("required", []))}
    return lines


def ansible(root: pathlib.Path) -> set[str]:
    """Variables without a default are named in the comments of the defaults and of the playbooks."""
    defaults = (root / "deploy/ansible/roles/plinth/defaults/main.yml").read_text()
    playbooks = {file.name: file.read_text() for file in root.glob("deploy/ansible/playbooks/*.yml")}
    names = re.findall(r"(?m)^(?:#   )?(plinth_\w+)", defaults) + re.findall(r"-e (plinth_\w+)=", "".join(playbooks.values()))
    values = re.findall(r"(?m)^(plinth_\w+): (.*)", defaults)
    return {*names, *(f"{name} defaults to {value}" for name, value in values), *(f"playbook {name}" for name in playbooks)}


def make_targets(root: pathlib.Path) -> set[str]:
    """Those that `make help` lists."""
    listed = subprocess.run(["make", "--no-print-directory", "help"], cwd=root, check=True, stdout=subprocess.PIPE, text=True).stdout
    return set(re.findall(r"(?m)^  ([a-z0-9-]+) ", listed))
