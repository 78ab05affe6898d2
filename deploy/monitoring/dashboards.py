#!/usr/bin/env python3
"""Writes the Grafana dashboards into the folder `dashboards`. Change them here: a test compares the files with this."""

import json
import pathlib
import re

COLUMNS, WIDTH, HEIGHT = 3, 8, 7


def of(metric, labels=""):
    """The series of the chosen cluster."""
    name = metric if metric.startswith(("process_", "cluster:")) or metric in ("up", "ALERTS") else f"plinth_{metric}"
    return f'{name}{{cluster="$cluster"{labels and ", " + labels}}}'


def over(function, by, expression):
    return f"{function} by ({by}) ({expression})" if by else f"{function}({expression})"


def value(metric, by="", labels=""):
    """A gauge. `max` makes one line of a value that moves with the leader."""
    return over("max", by, of(metric, labels))


def total(metric, by=""):
    return over("sum", by, of(metric))


def rate(metric, by="", labels=""):
    return over("sum", by, f"rate({of(metric, labels)}[$__rate_interval])")


def p99(histogram, by, quantile=0.99):
    return f"histogram_quantile({quantile}, {rate(f'{histogram}_bucket', f'{by}, le')})"


def age(metric, by=""):
    """Time since a timestamp; no line for 0, which means never."""
    return f"time() - ({value(metric, by)} > 0)"


def panel(kind, title, unit, unnamed, named):
    """Lines are named by their keyword, and by the labels that their expression groups by."""
    targets = []
    for index, (name, expression) in enumerate([*(("", one) for one in unnamed), *named.items()]):
        outermost = re.search(r"(?:sum|max|min)(?: by \((.*?)\) )?\(", expression)
        labels = [label for label in re.findall(r"\w+", outermost[1] or "") if label != "le"]
        legend = " ".join([*name.split("_"), *(f"{{{{{label}}}}}" for label in labels)]).strip() or title
        targets.append({"refId": chr(ord("A") + index), "expr": expression, "legendFormat": legend, "instant": kind == "stat"})
    return {
        "type": kind, "title": title, "datasource": {"type": "prometheus", "uid": "${datasource}"},
        "fieldConfig": {"defaults": {"unit": unit}, "overrides": []}, "targets": targets,
    }


def graph(title, unit, *unnamed, **named):
    return panel("timeseries", title, unit, unnamed, named)


def now(title, unit, *unnamed, text="value_and_name", **named):
    return panel("stat", title, unit, unnamed, named) | {"options": {"textMode": text, "colorMode": "none", "graphMode": "none"}}


def names(title, expression, nothing):
    """The names of the series that exist now."""
    shown = now(title, "none", expression, text="name")
    shown["fieldConfig"]["defaults"]["noValue"] = nothing
    return shown


FAILING = rate("s3_requests_total", labels='status_class="5xx"')

OVERVIEW = {
    "Health": [
        names("Verdict", value("cluster_health", "state") + " == 1", "no leader"),
        names("Codes of plinth status", value("health_check", "code, severity") + " == 1", "none"),
        names("Alerts", value("ALERTS", "alertname, cause, instance", 'alertstate="firing"'), "none"),
        graph("Nodes", "short", f"sum by (state) ({value('node_state', 'node, state')}) > 0", scraped=total("up")),
        names("Failure domains that are down", value("domain_down", "domain") + " == 1", "none"),
        graph("Disks", "short", value("disks", "state") + " > 0"),
        graph("Nodes that are ready", "short", total("node_ready", "mode")),
    ],
    "Clients": [
        graph("Requests", "reqps", rate("s3_requests_total", "status_class")),
        graph("Requests that fail", "percentunit", f"({FAILING} or vector(0)) / {rate('s3_requests_total')}"),
        graph("Throughput", "Bps", received=rate("s3_received_bytes_total"), sent=rate("s3_sent_bytes_total")),
    ],
    "Data": [
        graph("Stripes that lack fragments, by the losses that they bear", "short", value("stripes", "remaining")),
        graph("Disks filled, of the write stop", "percentunit", f"{total('disk_used_bytes')} / {total('disk_write_stop_bytes')}"),
        graph(
            "Capacity", "bytes", objects=f"sum({value('bucket_bytes', 'bucket')})",
            room_for_objects=value("pool_usable_bytes", "pool"), on_disks_with_parity=value("pool_used_bytes", "pool"),
        ),
        now(
            "Time since the last", "s", census=age("census_last_success_timestamp_seconds"),
            backup=age("backup_last_success_timestamp_seconds", "domain"), drill=age("backup_last_verified_timestamp_seconds", "domain"),
        ),
        graph("Pools that take writes", "short", value("pool_writable", "pool")),
        graph("Raft groups in danger", "short", value("raft_groups", "state", 'state!="led"')),
        now("Versions", "short", total("build_info", "version, commit, feature_level, role")),
    ],
}

S3 = {
    "Requests": [
        graph("Requests", "reqps", rate("s3_requests_total", "api")),
        graph("Errors", "reqps", rate("s3_errors_total", "code")),
        graph("Refused before they began", "reqps", rate("s3_rejected_requests_total", "reason")),
        graph("First byte, p99", "s", p99("s3_first_byte_seconds", "api")),
        graph("Last byte, p99", "s", p99("s3_request_duration_seconds", "api")),
        graph("Sizes written and read, median", "bytes", p99("s3_object_size_bytes", "direction", quantile=0.5)),
        graph("Slow requests, by their longest stage", "reqps", rate("slow_operations_total", "operation, stage")),
    ],
    "Gateways": [
        graph("Requests in flight", "short", total("s3_in_flight_requests", "instance")),
        graph(
            "Buffers", "bytes", bodies=total("s3_in_flight_bytes", "instance"),
            writes=total("client_write_bytes_held", "instance") + " > 0", reads=total("client_read_bytes_held", "instance") + " > 0",
            gathered=total("client_gathered_bytes_held", "instance") + " > 0",
        ),
        graph("Calls to other nodes, p99", "s", p99("client_call_duration_seconds", "kind")),
        graph("Fragments read", "ops", rate("fragment_reads_total", "kind")),
        graph("Frames asked of the cache", "ops", hits=rate("cache_hits_total"), misses=rate("cache_misses_total")),
        graph("Memory of the cache", "bytes", total("cache_bytes", "instance")),
        graph(
            "Stripes", "ops", written=rate("stripes_written_total"), sent_again=rate("stripes_resent_total"),
            with_a_fragment_owed=rate("stripes_short_total"),
        ),
        graph(
            "Lines of access logs", "ops", delivered=rate("s3_access_log_delivered_lines_total"),
            dropped=rate("s3_access_log_dropped_lines_total"),
        ),
    ],
    "Buckets and accounts": [
        graph("Bytes", "bytes", value("bucket_bytes", "bucket")),
        graph("Objects", "short", value("bucket_objects", "bucket")),
        graph("Quotas used", "percentunit", value("quota_used_ratio", "account, bucket")),
        graph("Requests that wait for rate limits or a busy gateway", "short", rate("s3_throttled_seconds_total", "instance")),
        graph("Access keys that end within 14 days", "short", value("access_keys_ending", "instance")),
    ],
    "Audit trail": [
        graph("Audit records", "short", rate("audit_records_total", "instance")),
        graph("Audit records that were lost", "short", rate("audit_lost_records_total", "instance")),
        graph("Audit spools", "bytes", value("audit_spool_bytes", "instance")),
        graph("Capacity of the spools", "bytes", value("audit_spool_capacity_bytes", "instance")),
        graph("Records that the SIEM may lack", "short", value("audit_unexported_records", "instance")),
    ],
    "Events": [
        graph("Events that wait", "short", value("event_backlog_events", "target, account")),
        graph("Bytes that wait", "bytes", value("event_backlog_bytes", "target, account")),
        graph("Oldest event", "s", value("event_backlog_age_seconds", "target, account")),
        graph("Fullest queue", "percentunit", value("event_backlog_used_ratio", "target, account")),
    ],
    "Replication": [
        graph("Lag", "s", value("replication_lag_seconds", "bucket, destination")),
        graph(
            "Versions", "short", waiting=value("replication_backlog_versions", "bucket, destination"),
            failed=value("replication_failed_versions", "bucket, destination"),
        ),
        graph("Bytes that wait", "bytes", value("replication_backlog_bytes", "bucket, destination")),
    ],
    "Standby site": [
        graph("Role of this site", "none", value("site_role", "role"), ready=value("site_ready")),
        graph("Age of the standby's copy", "s", lag=value("site_lag_seconds")),
        graph("What the standby lacks", "short", gaps=value("site_gaps"), changes=value("site_waiting_changes")),
    ],
}

STORAGE = {
    "Disks": [
        graph("Filled, of the write stop", "percentunit", f"{value('disk_used_bytes', 'disk')} / {value('disk_write_stop_bytes', 'disk')}"),
        graph(
            "Space", "bytes", used=total("disk_used_bytes"), write_stop=total("disk_write_stop_bytes"), size=total("disk_size_bytes"),
        ),
        graph("Fragments", "short", value("disk_fragments", "disk")),
        graph("Throughput", "Bps", rate("disk_bytes_total", "direction")),
        graph("Operations, p99", "s", p99("disk_operation_duration_seconds", "class")),
        graph("Syncs, p99", "s", p99("journal_sync_duration_seconds", "disk")),
        graph("Records in a batch, p99", "short", p99("journal_batch_records", "disk")),
        graph(
            "Errors and refusals", "ops",
            rate("disk_errors_total", "disk, kind") + " > 0", rate("disk_refused_requests_total", "disk, reason") + " > 0",
        ),
        graph("Bytes in flight", "bytes", value("storage_in_flight_bytes", "instance")),
        names("Fenced after a failed write", value("disk_state", "disk", 'state="fenced"') + " == 1", "none"),
        names("Folders", value("disk_info", "disk, path"), "none"),
    ],
    "Repair": [
        graph(
            "Stripes", "short", owing=value("fill_in_fragments"), without_a_spare=value("exposed_stripes"), lost=value("lost_stripes"),
        ),
        graph("Queue", "short", value("repair_queue_stripes", "priority")),
        graph("Time left", "s", value("repair_remaining_seconds")),
        graph(
            "Bytes left, estimated", "bytes", value("cluster:repair_queue_bytes:estimate", "priority"),
            repack=value("cluster:job_remaining_bytes:estimate", labels='kind="repack"'),
        ),
        graph(
            "Rebuilt", "ops", stripes=rate("repair_stripes_total"), fragments=rate("fill_in_fragments_total"),
            fragments_by_storage_nodes=rate("fill_in_by_workers_total"), damaged_fragments=rate("mended_fragments_total"),
        ),
        graph(
            "Throughput", "Bps", written=rate("repair_bytes_total"),
            while_at_work=f"{rate('repair_bytes_total')} / {rate('fill_in_seconds_total')}",
        ),
        graph("Rebuilt by gateways instead of storage nodes", "ops", rate("fill_in_bypasses_total", "instance")),
        graph("Narrow objects and parts", "short", value("narrow_objects")),
        graph("Bytes that wait to be widened", "bytes", value("narrow_bytes")),
        graph(
            "Small objects and packs", "short", packed=value("packed_objects"), unpacked=value("unpacked_objects"),
            packs=value("packs"), packs_not_yet_in_use=value("packs_unswitched"),
        ),
        graph(
            "Space and packing", "bytes", saved=value("pack_saved_bytes"), can_be_freed=value("pack_freeable_bytes"),
            deleted_in_packs=value("pack_released_bytes"),
        ),
        graph("Jobs", "percentunit", done=value("job_progress_ratio", "kind"), paused=value("job_paused", "kind") + " == 1"),
    ],
    "Integrity": [
        graph("Verified", "Bps", rate("scrub_verified_bytes_total", "instance")),
        graph("Oldest unverified data", "s", value("scrub_oldest_unverified_seconds", "instance, disk")),
        graph("Damage since each node's start", "short", total("scrub_corruptions_total", "instance, part, result") + " > 0"),
        graph("Fragments in quarantine", "short", value("disk_quarantined_fragments", "disk")),
        graph("Met by reads", "ops", wrong_checksums=rate("fragments_corrupt_total"), broken_seals=rate("seals_broken_total")),
    ],
    "Drives, with smartmontools": [
        graph("Passing their own check", "short", value("drive_healthy", "disk, serial")),
        graph("Bad sectors", "short", unreadable=value("drive_unreadable_sectors", "disk"), replaced=value("drive_defects", "disk")),
        graph("Rated writes used", "percent", value("drive_wear_percent", "disk")),
        graph("Temperature", "celsius", value("drive_temperature_celsius", "disk")),
        graph("Time in service", "s", value("drive_power_on_seconds", "disk")),
        graph("Time since they were asked", "s", age("drive_report_timestamp_seconds", "disk")),
    ],
    "Garbage collection": [
        graph("Deleted, and still on disks", "bytes", value("gc_pending_bytes")),
        graph(
            "Waiting", "short", stripes=value("gc_pending_stripes"), condemned_stripes=value("gc_condemned_stripes"),
            deletes_for_a_disk=value("gc_parked_deletes"), slow_reads=value("gc_reader_holds"),
        ),
        graph("Fragments deleted", "ops", rate("fragments_deleted_total")),
        graph("Delay", "s", safe_point=age("gc_safe_point_timestamp_seconds"), after_a_jump_of_time=value("expiry_held_seconds")),
        graph("Stopped", "bool_yes_no", value("gc_stopped")),
    ],
    "Backups": [
        graph("Archive lag", "s", value("backup_archive_lag_seconds", "domain")),
        graph("Archive that waits", "bytes", value("backup_archive_bytes", "domain")),
        graph("Age of the latest time that all agents can restore", "s", age("backup_restorable_timestamp_seconds")),
        graph("Repository: share of its limit", "percentunit", value("backup_repository_used_ratio", "domain")),
    ],
}

METADATA = {
    "Raft": [
        graph("Groups", "short", value("raft_groups", "instance, state") + " > 0"),
        graph("Commits, p99", "s", p99("raft_commit_duration_seconds", "instance, kind")),
        graph("Lag of voters", "s", value("raft_peer_lag_seconds", "peer")),
        graph("Load of groups", "ops", mutations=rate("meta_mutations_total", "group"), reads=rate("meta_reads_total", "group")),
        graph("Shards", "short", value("shards", "state")),
        graph("Objects of the largest shard", "short", value("shard_objects_max")),
        graph(
            "Log", "ops", entries=rate("raft_entries_total"), records=rate("raft_log_records_total"),
            syncs=rate("raft_log_syncs_total"), read_rounds=rate("raft_read_rounds_total"),
        ),
        graph(
            "Failures", "ops", leader_changes=rate("raft_leader_changes_total", "instance"),
            failed_proposals=rate("raft_failed_proposals_total"), refused_messages=rate("raft_refused_messages_total"),
        ),
        graph("Databases", "bytes", value("meta_database_bytes", "instance")),
        graph("Free space", "bytes", value("meta_free_bytes", "instance")),
        graph("Damaged records of the log", "short", value("raft_log_damaged_records", "instance")),
    ],
    "Network": [
        graph("Calls, p99", "s", p99("rpc_duration_seconds", "method")),
        graph("Failed calls", "ops", rate("rpc_errors_total", "peer, kind") + " > 0"),
        graph("Sent", "Bps", rate("rpc_bytes_total", "instance", 'direction="sent"')),
        graph("Connections and events", "ops", rate("rpc_connections_total", "event"), rate("rpc_events_total", "event")),
    ],
    "Clocks, certificates and keys": [
        graph("Clocks", "s", value("clock_offset_seconds", "instance"), jump=value("raft_clock_jump_seconds", "group")),
        graph("Life of certificates that has passed", "percentunit", value("certificate_life_ratio", "instance, purpose")),
        now("First certificate ends in", "s", over("min", "purpose", of("certificate_expiry_timestamp_seconds")) + " - time()"),
        graph("KMS answers", "bool_yes_no", value("kms_up", "instance")),
        graph("KEKs borrowed", "ops", rate("keks_borrowed_total")),
    ],
    "Processes": [
        graph("Cores in use", "short", rate("process_cpu_seconds_total", "instance")),
        graph("Workers busy", "percentunit", value("runtime_busy_ratio", "instance")),
        graph("Resident memory", "bytes", value("process_resident_memory_bytes", "instance")),
        graph("Virtual memory", "bytes", value("process_virtual_memory_bytes", "instance")),
        graph("Open files", "short", value("process_open_fds", "instance"), lowest_limit=over("min", "", of("process_max_fds"))),
        graph("Threads", "short", value("process_threads", "instance")),
        graph("Uptime", "s", age("process_start_time_seconds", "instance")),
        graph("Spans for the collector", "ops", rate("trace_spans_total", "result")),
        graph("Dropped log lines", "ops", rate("log_lines_dropped_total", "instance")),
    ],
}

DASHBOARDS = {
    "overview": ("Plinth", OVERVIEW),
    "s3": ("Plinth: S3", S3),
    "storage": ("Plinth: storage", STORAGE),
    "metadata": ("Plinth: metadata and nodes", METADATA),
}


def placed(rows):
    """Rows and their panels, each with its place on the grid."""
    y = 0
    for title, panels in rows.items():
        yield {"type": "row", "title": title, "collapsed": False, "gridPos": {"x": 0, "y": y, "w": COLUMNS * WIDTH, "h": 1}}
        for index, one in enumerate(panels):
            yield one | {"gridPos": {"x": index % COLUMNS * WIDTH, "y": y + 1 + index // COLUMNS * HEIGHT, "w": WIDTH, "h": HEIGHT}}
        y += 1 + -(-len(panels) // COLUMNS) * HEIGHT


def text_of(name):
    """A dashboard as JSON, with a line for each panel."""
    title, rows = DASHBOARDS[name]
    cluster = {
        "name": "cluster", "type": "query", "datasource": {"type": "prometheus", "uid": "${datasource}"},
        "query": 'label_values(up{job="plinth"}, cluster)', "refresh": 2, "sort": 1,
    }
    head = {
        "uid": f"plinth-{name}", "title": title, "tags": ["plinth"], "schemaVersion": 39, "refresh": "30s", "graphTooltip": 1,
        "time": {"from": "now-6h", "to": "now"},
        "links": [{"type": "dashboards", "tags": ["plinth"], "includeVars": True, "keepTime": True}],
        "templating": {"list": [{"name": "datasource", "type": "datasource", "query": "prometheus"}, cluster]},
    }
    fields = "".join(f'  "{key}": {json.dumps(field)},\n' for key, field in head.items())
    panels = ",\n".join("    " + json.dumps({"id": number} | one) for number, one in enumerate(placed(rows), start=1))
    return f'{{\n{fields}  "panels": [\n{panels}\n  ]\n}}\n'


if __name__ == "__main__":
    for name in DASHBOARDS:
        (pathlib.Path(__file__).parent / "dashboards" / f"{name}.json").write_text(text_of(name))
