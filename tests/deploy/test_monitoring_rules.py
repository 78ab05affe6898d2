"""Every alert rule under `promtool test rules`, with its real durations: silent, then firing on time, then resolved."""

import dataclasses

import monitoring

DAY = 86400


@dataclasses.dataclass
class Case:
    """Series have a value while all is well and one during the fault. `+N` grows by N a minute; `_` is absent."""

    rule: str
    # Minutes from the fault to the alert; None if it must stay silent.
    after: int | None
    series: dict
    labels: dict = dataclasses.field(default_factory=dict)
    # Minutes of each of the three phases: well, faulty, well again.
    minutes: int = 70


def health(code, severity, instance="m1"):
    return f'plinth_health_check{{code="{code}", severity="{severity}", instance="{instance}"}}'


def leaderless(*during):
    return {f'plinth_raft_groups{{state="leaderless", instance="m{n}"}}': (0, value) for n, value in enumerate(during, start=1)}


def unanswered(*during):
    return {health("S202", "critical", f"n{n}"): (0, value) for n, value in enumerate(during)}


def requests(good, failing):
    return {'plinth_s3_requests_total{status_class="2xx"}': good, 'plinth_s3_requests_total{status_class="5xx"}': failing}


def first_bytes(api, count, fast):
    name = "plinth_s3_first_byte_seconds"
    return {f'{name}_count{{api="{api}"}}': (count, count), f'{name}_bucket{{api="{api}", le="0.5"}}': fast}


def disks(nodes, used):
    return {
        f'plinth_disk_{name}_bytes{{instance="s{node}"}}': values
        for node in range(nodes) for name, values in [("used", used), ("write_stop", (10_000, 10_000))]
    }


def commits(**bounds):
    return {f'plinth_raft_commit_duration_seconds_bucket{{le="{bounds[name][0]}"}}': bounds[name][1:] for name in bounds}


S1, DISK = {"instance": "s1"}, {"instance": "s1", "disk": "s1/d0"}
QUEUE, REPAIRED = 'plinth_repair_queue_stripes{priority="degraded"}', "plinth_repair_stripes_total"
LEADER, CENSUS = 'plinth_cluster_health{state="ok", instance="m1"}', "plinth_census_last_success_timestamp_seconds"
OVER_RATE = 'plinth_s3_rejected_requests_total{reason="rate"}'
STARTED = 'process_start_time_seconds{instance="m1"}'

# Where a rule has a threshold, the value while all is well is at it, or just below.
CASES = [
    Case("DataUnrecoverable", 0, {'plinth_stripes{remaining="lost"}': (0, 1), 'plinth_stripes{remaining="0"}': (5, 5)}),
    Case("MetadataQuorumLost", 1, leaderless(1, 1, 1)),
    Case("MetadataQuorumLost", None, leaderless(2, 0, 0) | unanswered(1, 0, 0)),
    Case("MetadataQuorumLost", 1, leaderless(0) | unanswered(1, 1, 0)),
    Case("MetadataQuorumAtRisk", 2, {'plinth_raft_groups{state="at_risk"}': (0, 1), 'plinth_raft_groups{state="led"}': (2, 2)}),
    Case("RedundancyCritical", 2, {'plinth_stripes{remaining="0"}': (0, 1), 'plinth_stripes{remaining="1"}': (5, 5)}),
    Case("RepairStalled queue", 15, {QUEUE: (0, 9), REPAIRED: (7, 7)}),
    Case("RepairStalled queue", None, {QUEUE: (0, 9), REPAIRED: ("+0", "+1")}),
    Case("RepairStalled queue", None, {QUEUE.replace("degraded", "moving"): (0, 9), REPAIRED: (7, 7)}),
    Case("RepairStalled mass_failure", 15, {health("R305", "warning"): (0, 1)}),
    Case("S3ErrorsHigh", 5, requests(("+1000", "+1000"), ("+10", "+11"))),
    Case("S3ErrorsHigh", None, requests(("+2", "+2"), ("+0", "+2"))),
    # An account exceeds its rate. That does not page, nor does it hide the errors of others.
    Case("S3ErrorsHigh", None, requests(("+1000", "+1000"), ("+0", "+9000")) | {OVER_RATE: ("+0", "+9000")}),
    Case("S3ErrorsHigh", 5, requests(("+1000", "+1000"), ("+9010", "+9011")) | {OVER_RATE: ("+9000", "+9000")}),
    # Half of the reads are slow: the hour's window passes 6 % in the second minute.
    Case("S3LatencyHigh", 11, first_bytes("GetObject", "+100", ("+95", "+50"))),
    Case("S3LatencyHigh", None, first_bytes("GetObject", "+2", ("+2", "+0"))),
    Case("S3LatencyHigh", None, first_bytes("PutObject", "+100", ("+100", "+0"))),
    Case("NodeDown", 3, {'plinth_node_state{node="s1", state="down", instance="m1"}': (0, 1)}, S1),
    Case("DomainDown", 3, {'plinth_domain_down{domain="rack2", instance="m1"}': (0, 1)}, {"domain": "rack2"}),
    Case("NodeDown", None, {'plinth_node_state{node="s1", state="retired", instance="m1"}': (0, 1)}),
    Case("DiskFailed fenced", 3, {'plinth_disk_state{state="fenced", instance="s1", disk="s1/d0"}': (0, 1)}, DISK),
    Case("DiskFailed missing", 3, {'plinth_disks{state="down"}': (0, 1), 'plinth_disks{state="node_down"}': (1, 1)}),
    Case("CapacityLow filling", 15, disks(2, (8000, 8001))),
    Case("CapacityLow full", 15, disks(2, (9000, 9001))),
    # Steady growth would fill the disk in a week. The fitted slope reaches half of it after three hours.
    Case("CapacityLow forecast", 192, disks(1, ("+0", "+1")), minutes=370),
    Case("CapacityLow forecast", None, disks(1, ("+0", "+100"))),
    Case("CapacityLow reserve", 15, disks(4, (7500, 7501))),
    Case("CapacityLow reserve", None, disks(1, (0, 7501))),
    Case("IntegrityErrors damage", 5, {'plinth_scrub_corruptions_total{result="found", instance="s1", disk="s1/d0"}': ("+0", "+1")}, DISK),
    Case("IntegrityErrors checksum", 5, {'plinth_disk_errors_total{kind="checksum", instance="s1"}': ("+0", "+1")}, S1),
    Case("IntegrityErrors checksum", 5, {'plinth_fragments_corrupt_total{instance="s1"}': ("+0", "+1")}, S1),
    Case("IntegrityErrors checksum", None, {'plinth_disk_errors_total{kind="timeout", instance="s1"}': ("+0", "+1")}),
    Case("IntegrityErrors seal", 5, {'plinth_seals_broken_total{instance="s1"}': ("+0", "+1")}, S1),
    Case(
        "IntegrityErrors scrub_late", 5,
        {'plinth_scrub_oldest_unverified_seconds{instance="s1", disk="s1/d0"}': (30 * DAY, 30 * DAY + 1)}, DISK,
    ),
    Case("MetadataSlow commits", 10, commits(fast=(0.064, "+995", "+500"), slow=(0.256, "+1000", "+1000"), all=("+Inf", "+1000", "+1000"))),
    Case("MetadataSlow elections", 13, {'plinth_raft_leader_changes_total{kind="system"}': ("+0", "+1")}),
    Case("MetadataSlow elections", None, {'plinth_raft_leader_changes_total{kind="shards"}': ("+0", "+1")}),
    Case("MetadataSlow clock", 10, {'plinth_clock_offset_seconds{instance="s1"}': (0.5, -0.6)}, S1),
    Case("SafetyNetStale backup", 5, {health("B802", "warning"): (0, 1)}, {"code": "B802"}),
    Case("SafetyNetStale standby", 5, {health("R733", "warning"): (0, 1)}),
    Case("SafetyNetStale routine", 5, {health("B810", "warning"): (0, 1)}),
    Case("SafetyNetStale drill", 5, {health("B804", "warning"): (0, 1)}),
    # The tests' time begins at 0.
    Case("SafetyNetStale census", 5, {CENSUS: (-14 * DAY, -15 * DAY), LEADER: (1, 1), STARTED: (-99 * DAY, -99 * DAY)}),
    Case("SafetyNetStale census", 5, {LEADER: (1, 1), STARTED: (-14 * DAY, -15 * DAY)}),
    Case("SafetyNetStale node_certificate", 5, {'plinth_certificate_life_ratio{purpose="node", instance="s1"}': (0.83, 0.84)}, S1),
    Case(
        "SafetyNetStale s3_certificate", 5,
        {'plinth_certificate_expiry_timestamp_seconds{purpose="s3", instance="s1"}': (15 * DAY, 14 * DAY)}, S1,
    ),
    Case("SafetyNetStale s3_certificate", None, {'plinth_certificate_expiry_timestamp_seconds{purpose="node"}': (DAY, DAY)}),
    Case("SafetyNetStale kms", 5, {'plinth_kms_up{instance="s1"}': (1, 0)}, S1),
    Case("SafetyNetStale gc", 5, {"plinth_gc_stopped{}": (0, 1)}),
    Case("ScrapeAbsent node", 4, {'up{instance="s1"}': (1, 0), 'up{instance="s2"}': (1, 1)}, S1),
    Case("ScrapeAbsent leader", 2, {'up{instance="s1"}': (1, 1), LEADER: (1, "_")}),
    Case("ScrapeAbsent cluster", 2, {'up{instance="s1"}': (1, 0), 'up{instance="s2"}': (0, 0)}),
    Case("ScrapeAbsent cluster", 2, {'up{instance="s1"}': (1, "_")}, {"cluster": "", "job": "plinth"}),
    Case("HealthCheck critical", 2, {health("S203", "critical", node): (0, 1) for node in ("g1", "s1")}, {"code": "S203"}),
    Case("HealthCheck critical", 2, {health("S206", "critical", "s1"): (0, 1)}, S1 | {"code": "S206"}),
    Case("HealthCheck critical", None, {health("R303", "critical"): (0, 1)}),
    Case("HealthCheck warning", 10, {health("R731", "warning"): (0, 1)}, {"code": "R731"}),
    Case("HealthCheck warning", None, {health("N201", "warning"): (0, 1)}),
]


def samples(well, faulty, minutes):
    count, words = 0, []
    for value in [well] * minutes + [faulty] * minutes + [well] * minutes:
        if str(value).startswith("+"):
            count += int(value)
            value = count
        words.append("stale" if value == "_" else str(value))
    return " ".join(words)


def promtool_test(case, rule):
    def at(minute, is_firing):
        labels = {"alertname": rule["alert"], "alertstate": "firing", "cluster": "c"} | rule["labels"] | case.labels
        text = ", ".join(f'{name}="{value}"' for name, value in labels.items() if value)
        return {
            "expr": 'ALERTS{alertstate="firing"}', "eval_time": f"{minute}m",
            "exp_samples": [{"labels": f"ALERTS{{{text}}}", "value": 1}] * is_firing,
        }

    def scraped(series):
        name, _, labels = series.removesuffix("}").partition("{")
        return f'{name}{{job="plinth", cluster="c", {labels}}}'

    fault, fires = case.minutes, case.after is not None
    checks = [at(fault - 1, False), at(2 * fault - 1, fires), at(3 * fault - 1, False)]
    if fires:
        checks += [at(fault + case.after - 1, False), at(fault + case.after, True)]
    series = [{"series": scraped(name), "values": samples(*values, case.minutes)} for name, values in case.series.items()]
    return {"interval": "1m", "input_series": series, "promql_expr_test": checks}


class TestRules(monitoring.WithPrograms):
    client = "alert rules"

    def test_each_is_silent_then_fires_on_time_then_resolves(self, subtests):
        rules = monitoring.rules()
        assert {case.rule for case in CASES if case.after is not None} == set(rules)
        for name, rule in rules.items():
            with subtests.test(name):
                file = self.programs.write("rule.yml", {"groups": [{"name": "plinth", "rules": [rule]}]})
                tests = [promtool_test(case, rule) for case in CASES if case.rule == name]
                self.programs.run("promtool", "test", "rules", self.programs.write("test.yml", {"rule_files": [str(file)], "tests": tests}))

    def test_estimates_count_each_bucket_once_and_come_to_what_was_computed_by_hand(self):
        given = {
            'repair_queue_stripes{cluster="c", priority="degraded"}': 7, 'job_progress_ratio{cluster="c", kind="repack"}': 0.25,
            'job_progress_ratio{cluster="c", kind="census"}': 0.5,
            'disk_used_bytes{cluster="c", disk="a"}': 1000, 'disk_used_bytes{cluster="c", disk="b"}': 5000,
            'disk_fragments{cluster="c", disk="a"}': 10, 'disk_fragments{cluster="c", disk="b"}': 20,
            'bucket_bytes{cluster="c", bucket="x", instance="m1"}': 300, 'bucket_bytes{cluster="c", bucket="x", instance="m2"}': 300,
            'bucket_bytes{cluster="c", bucket="y", instance="m1"}': 100,
        }
        expected = {
            'cluster:repair_queue_bytes:estimate{cluster="c", priority="degraded"}': 1400,
            'cluster:job_remaining_bytes:estimate{cluster="c", kind="repack"}': 300,
        }
        samples = [{"labels": labels, "value": value} for labels, value in expected.items()]
        test = {
            "interval": "1m", "input_series": [{"series": f"plinth_{name}", "values": str(value)} for name, value in given.items()],
            "promql_expr_test": [{"expr": '{__name__=~".+:estimate"}', "eval_time": "1m", "exp_samples": samples}],
        }
        file = self.programs.write("rule.yml", {"groups": [{"name": "plinth", "rules": monitoring.records()}]})
        self.programs.run("promtool", "test", "rules", self.programs.write("test.yml", {"rule_files": [str(file)], "tests": [test]}))
