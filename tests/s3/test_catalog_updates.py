"""Random sequences of updates give the same metadata in the catalog as in PyIceberg's `update_table_metadata`."""

import collections
import json
import random
import time

import pydantic
import pytest
from pyiceberg.exceptions import ValidationError
from pyiceberg.table.metadata import TableMetadataUtil
from pyiceberg.table.update import TableUpdate, update_table_metadata

from catalogs import Catalog, table
from clients import OfOurOwn

SEQUENCES_OF_A_TABLE = 25
UPDATE = pydantic.TypeAdapter(TableUpdate)
# All that PyIceberg can apply to a table.
ACTIONS = 21
# An id that nothing has.
ABSENT = 9999


def candidates(draw, now):
    """Updates of every kind for some metadata. A few of them are wrong."""

    def any_id(items, name, absent=()):
        return draw.choice([getattr(it, name) for it in items] * 4 + [*absent] or [ABSENT])

    def next_id(items, name):
        return max(getattr(it, name) for it in items) + 1

    column, snapshot = draw.choice(now.schema().fields).field_id, any_id(now.snapshots, "snapshot_id")
    kept = [it.model_dump() for it in now.schema().fields if draw.random() < 0.9]
    added = {"id": now.last_column_id + 1, "name": f"c{now.last_column_id + 1}", "type": "long", "required": False}
    part = {"source-id": column, "field-id": now.last_partition_id + 1, "name": "p", "transform": draw.choice(["identity", "bucket[4]"])}
    sorting = {"source-id": column, "transform": "identity", "direction": draw.choice(["asc", "desc"]), "null-order": "nulls-last"}
    new = {
        "snapshot-id": draw.getrandbits(62), "parent-snapshot-id": now.current_snapshot_id, "timestamp-ms": int(time.time() * 1000),
        "sequence-number": now.next_sequence_number(), "manifest-list": "s3://lake/list", "summary": {"operation": "append"},
    }
    file = {"snapshot-id": snapshot, "statistics-path": f"s3://lake/{draw.random()}", "file-size-in-bytes": 1}
    reference = draw.choice([{"ref-name": "main", "type": "branch"}, {"ref-name": draw.choice("ab"), "type": "tag", "max-ref-age-ms": 5}])
    always = {
        "assign-uuid": {"uuid": str(now.table_uuid)},
        "set-location": {"location": now.location},
        "upgrade-format-version": {"format-version": draw.choice([now.format_version] * 6 + [1, 2])},
        "set-properties": {"updates": {draw.choice("abc"): str(draw.random())}},
        "remove-properties": {"removals": [*now.properties][:1]},
        "add-schema": {"schema": {"type": "struct", "schema-id": next_id(now.schemas, "schema_id"), "fields": [*kept, added]}},
        "set-current-schema": {"schema-id": any_id(now.schemas, "schema_id", [-1, ABSENT])},
        "remove-schemas": {"schema-ids": [any_id(now.schemas, "schema_id")]},
        "add-spec": {"spec": {"spec-id": next_id(now.partition_specs, "spec_id"), "fields": [part]}},
        "set-default-spec": {"spec-id": any_id(now.partition_specs, "spec_id", [-1, ABSENT])},
        "remove-partition-specs": {"spec-ids": [any_id(now.partition_specs, "spec_id")]},
        "add-sort-order": {"sort-order": {"order-id": next_id(now.sort_orders, "order_id"), "fields": [sorting]}},
        "set-default-sort-order": {"sort-order-id": any_id(now.sort_orders, "order_id", [-1, ABSENT])},
        "add-snapshot": {"snapshot": new},
        "set-snapshot-ref": reference | {"snapshot-id": snapshot},
        "remove-snapshot-ref": {"ref-name": reference["ref-name"]},
        "set-statistics": {"statistics": file | {"file-footer-size-in-bytes": 1, "blob-metadata": []}},
        "set-partition-statistics": {"partition-statistics": file},
    }
    # PyIceberg refuses to remove what is absent. Java and the catalog don't.
    if now.snapshots:
        always["remove-snapshots"] = {"snapshot-ids": [snapshot]}
    for action, files in ("remove-statistics", now.statistics), ("remove-partition-statistics", now.partition_statistics):
        if files:
            always[action] = {"snapshot-id": any_id(files, "snapshot_id")}
    return [{"action": action} | fields for action, fields in always.items()] + [{"action": "add-snapshot", "snapshot": new}]


def parsed(fields):
    """PyIceberg's parser of format 1 would compute the last partition id anew, from the specs that remain."""
    return TableMetadataUtil.parse_obj(dict(fields)).model_copy(update={"last_partition_id": fields["last-partition-id"]})


def applied(base, updates, location=None):
    """What PyIceberg makes of some updates; None if it refuses them."""
    try:
        return update_table_metadata(base, tuple(UPDATE.validate_json(json.dumps(it)) for it in updates), metadata_location=location)
    except (ValueError, ValidationError):
        return None


def sequence(draw, base):
    """Up to six updates. Only the last may be wrong."""
    updates, now = [], base
    while now and len(updates) < draw.randint(1, 6):
        updates.append(draw.choice(candidates(draw, now)))
        now = applied(base, updates)
    return updates


def comparable(metadata):
    """Leaves out times, and what PyIceberg does unlike Java: it forgets expired parents, and keeps their partition statistics."""
    fields = json.loads(metadata.model_dump_json())
    alive = {it["snapshot-id"] for it in fields["snapshots"]}
    for snapshot in fields["snapshots"]:
        if snapshot.get("parent-snapshot-id") not in alive:
            snapshot.pop("parent-snapshot-id", None)
    fields["partition-statistics"] = [it for it in fields["partition-statistics"] if it["snapshot-id"] in alive]
    # Format 1 repeats the current schema and spec, which PyIceberg does not keep up to date.
    for name in "last-updated-ms", "metadata-log", "schema", "partition-spec":
        fields.pop(name, None)
    return fields, [it["snapshot-id"] for it in fields.pop("snapshot-log")]


def compare(catalog, sequences):
    seen, refused = collections.Counter(), 0
    for seed in range(sequences):
        draw, name = random.Random(seed), f"t{seed // SEQUENCES_OF_A_TABLE}"
        if seed % SEQUENCES_OF_A_TABLE == 0:
            catalog.create(name, properties={"format-version": draw.choice("12")})
        base = parsed(catalog.load(name))
        updates = sequence(draw, base)
        wanted, (status, answer) = applied(base, updates), catalog.call("POST", table(name), {"requirements": [], "updates": updates})
        assert status == (200 if wanted else 400), (seed, updates, answer)
        refused += not wanted
        if wanted:
            seen.update(it["action"] for it in updates)
            (ours, our_log), (theirs, their_log) = comparable(parsed(answer["metadata"])), comparable(wanted)
            assert ours == theirs, (seed, updates)
            # PyIceberg also logs the snapshots that `main` has only passed within the commit. Java and the catalog don't.
            added = {it["snapshot"]["snapshot-id"] for it in updates if it["action"] == "add-snapshot"}
            their_log = [it for it in their_log if it not in added or it == wanted.current_snapshot_id]
            # The specification has the log begin after the last expired snapshot.
            expires = any(it["action"] == "remove-snapshots" for it in updates)
            assert our_log == (their_log[len(their_log) - len(our_log):] if expires else their_log), (seed, updates)
    assert len(seen) == ACTIONS and 0 < refused < sequences / 2, (seen, refused)


class TestUpdates(OfOurOwn):
    client = "PyIceberg's updates"

    @pytest.mark.parametrize("sequences", [200, 1000])
    def test_they_agree(self, sequences):
        catalog = Catalog(self.server.endpoint, self.bucket("updates"), (self.server.access_key, self.server.secret_key))
        catalog.begin()
        compare(catalog, sequences)
