"""docs/output.schema.json itself. The answers of real clusters are checked wherever tests read them: see `answer_of`."""

import json
import pathlib
import re
import subprocess

import jsonschema
import pytest

import answers
from cluster import answer_of

CRATES = pathlib.Path(__file__).parents[2] / "crates"


def kinds_in_source():
    """Those that `kinds!` declares."""
    text = "".join(file.read_text() for file in CRATES.glob("*/src/**/*.rs"))
    lists = re.findall(r"(?m)^(?:crate|plinth_diagnostics)::kinds!\(([^;]*)\);", text)
    return {one.split()[-1] for names in lists for one in names.split(",") if one.strip()}


class TestSchema:
    client = "JSON output"

    def test_the_schema_has_the_kinds_of_the_source_and_no_others(self):
        jsonschema.Draft202012Validator.check_schema(answers.SCHEMA)
        assert answers.KINDS == kinds_in_source()
        assert sorted(one["$ref"] for one in answers.SCHEMA["oneOf"]) == sorted(f"#/$defs/{kind}" for kind in answers.KINDS)
        assert set(re.findall(r'"\$ref": "(.*?)"', json.dumps(answers.SCHEMA))) == {f"#/$defs/{name}" for name in answers.SCHEMA["$defs"]}
        for kind in answers.KINDS:
            one = answers.SCHEMA["$defs"][kind]
            assert one["properties"]["kind"] == {"const": kind}
            assert False in (one.get("additionalProperties"), one.get("unevaluatedProperties")), f"{kind} allows any field"

    def test_wrong_answers_are_rejected(self, plinth):
        whole = jsonschema.Draft202012Validator(answers.SCHEMA)
        version = json.loads(subprocess.check_output([plinth, "--output", "json", "version"]))
        key = {"access_key": "A", "account": "a", "holder": "root", "state": "ACTIVE", "created": "2031-05-04T09:30:00Z"}
        key |= dict.fromkeys(["expires", "last_used", "description"])

        def keys(**changed):
            return {"apiVersion": "plinth/v1", "kind": "AccessKeyList", "items": [key | changed]}

        for right in (version, keys()):
            assert whole.is_valid(answer_of(plinth, json.dumps(right)))
        for wrong in (
            version | {"more": 1}, version | {"feature_level": "9"}, version | {"kind": "Unknown"}, version | {"kind": "count"},
            {"apiVersion": "plinth/v1", "kind": "Version"}, keys(secret_key="s"), keys(created="today"), keys(state="NEW"),
        ):
            assert not whole.is_valid(wrong), wrong
            with pytest.raises(AssertionError, match="output.schema.json"):
                answer_of(plinth, json.dumps(wrong))
            assert answer_of("another-version", json.dumps(wrong)) == wrong
