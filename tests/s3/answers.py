"""Checks what `plinth --output json` prints against docs/output.schema.json."""

import functools
import json
import pathlib

import jsonschema

SCHEMA = json.loads((pathlib.Path(__file__).parents[2] / "docs/output.schema.json").read_text())
KINDS = {name for name in SCHEMA["$defs"] if name[0].isupper()}


@functools.cache
def validator(kind):
    """Of one kind: the whole schema would try them all."""
    return jsonschema.Draft202012Validator({"$defs": SCHEMA["$defs"], "$ref": f"#/$defs/{kind}"})


def told(errors):
    """A line for each error, and for why each alternative does not fit."""
    for error in errors:
        yield from told(error.context) if error.context else [f"{error.json_path}: {error.message}"]


def check(answer):
    kind = answer.get("kind")
    if kind not in KINDS:
        raise AssertionError(f"docs/output.schema.json has no kind {kind}")
    if errors := list(told(validator(kind).iter_errors(answer))):
        raise AssertionError(f"{kind} does not fit docs/output.schema.json: {'; '.join(errors)}\n{json.dumps(answer)}")
