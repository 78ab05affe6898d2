# Alerts for Prometheus 2.42 or later. Each has a runbook in docs/operations/runbooks.md.
#
# Labels: `cause` tells the rules of one alert apart, `code` is the code of `plinth status` where there is one, and
# `instance` is a node's name. Values of the whole cluster come from whichever node leads the system group: hence `max`,
# and `keep_firing_for` to bridge an election.
groups:
  - name: plinth
    rules:
      - alert: PlinthDataUnrecoverable
        expr: max by (cluster) (plinth_stripes{remaining="lost"}) > 0
        keep_firing_for: 1m
        labels: { severity: critical, code: R303 }
        annotations:
          summary: "Some objects can't be read: {{ $value }} stripes have too few fragments"
          runbook_url: docs/operations/runbooks.md#plinthdataunrecoverable

      # `min`, since one voter that is cut off sees no leader either. The second line is for when no voter is
      # left to tell: it asks whether the metadata answers most nodes.
      - alert: PlinthMetadataQuorumLost
        expr: |
          min by (cluster) (plinth_raft_groups{state="leaderless"}) > 0
          or avg by (cluster) (max by (cluster, instance) (plinth_health_check{code=~"S201|S202"})) > 0.5
        for: 30s
        labels: { severity: critical, code: M106 }
        annotations:
          summary: "Reads and writes fail: the metadata has no leader with a majority"
          runbook_url: docs/operations/runbooks.md#plinthmetadataquorumlost

      - alert: PlinthMetadataQuorumAtRisk
        expr: max by (cluster) (plinth_raft_groups{state="at_risk"}) > 0
        for: 2m
        keep_firing_for: 1m
        labels: { severity: critical, code: M102 }
        annotations:
          summary: "Reads and writes stop if one more metadata node fails"
          runbook_url: docs/operations/runbooks.md#plinthmetadataquorumatrisk

      - alert: PlinthRedundancyCritical
        expr: max by (cluster) (plinth_stripes{remaining="0"}) > 0
        for: 2m
        keep_firing_for: 1m
        labels: { severity: critical, code: R302 }
        annotations:
          summary: "Objects are lost if one more disk fails: {{ $value }} stripes have no spare fragment"
          runbook_url: docs/operations/runbooks.md#plinthredundancycritical

      - alert: PlinthRepairStalled
        expr: |
          max by (cluster) (plinth_repair_queue_stripes{priority!="moving"}) > 0
          unless sum by (cluster) (increase(plinth_repair_stripes_total[15m])) > 0
        for: 15m
        keep_firing_for: 1m
        labels: { severity: critical, cause: queue, code: R301 }
        annotations:
          summary: "Objects stay short of redundancy: nothing rebuilds their fragments"
          runbook_url: docs/operations/runbooks.md#plinthrepairstalled

      - alert: PlinthRepairStalled
        expr: max by (cluster) (plinth_health_check{code="R305"}) == 1
        for: 15m
        keep_firing_for: 1m
        labels: { severity: critical, cause: mass_failure, code: R305 }
        annotations:
          summary: "Objects stay short of redundancy: disks of several failure domains are down, and repair waits for an order"
          runbook_url: docs/operations/runbooks.md#plinthrepairstalled

      # More than 1 %, and more than three a minute.
      # An account that exceeds its own rates gets 503 too. Those requests count neither as errors nor as requests.
      - alert: PlinthS3ErrorsHigh
        expr: |
          (sum by (cluster) (
            rate(plinth_s3_requests_total{status_class="5xx"}[5m]) or -rate(plinth_s3_rejected_requests_total{reason="rate"}[5m])
          ) > 0.05)
          / sum by (cluster) (rate(plinth_s3_requests_total[5m]) or -rate(plinth_s3_rejected_requests_total{reason="rate"}[5m]))
          > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of S3 requests fail"
          runbook_url: docs/operations/runbooks.md#plinths3errorshigh

      # The objective: 99 % of reads begin within 0.5 s. Fires when both windows miss it six times as often as allowed.
      # Writes are left out, since their time depends on their size and on the client.
      - alert: PlinthS3LatencyHigh
        expr: |
          1 - sum by (cluster) (rate(plinth_s3_first_byte_seconds_bucket{api=~"GetObject|HeadObject", le="0.5"}[1h]))
            / sum by (cluster) (rate(plinth_s3_first_byte_seconds_count{api=~"GetObject|HeadObject"}[1h])) > 6 * 0.01
          and
          1 - sum by (cluster) (rate(plinth_s3_first_byte_seconds_bucket{api=~"GetObject|HeadObject", le="0.5"}[5m]))
            / sum by (cluster) (rate(plinth_s3_first_byte_seconds_count{api=~"GetObject|HeadObject"}[5m])) > 6 * 0.01
          and sum by (cluster) (rate(plinth_s3_first_byte_seconds_count{api=~"GetObject|HeadObject"}[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of reads wait more than 0.5 s for their first byte"
          runbook_url: docs/operations/runbooks.md#plinths3latencyhigh

      - alert: PlinthNodeDown
        expr: |
          max by (cluster, instance) (
            label_replace(plinth_node_state{state=~"down|failed"}, "instance", "$1", "node", "(.*)")
          ) == 1
        for: 3m
        keep_firing_for: 1m
        labels: { severity: warning, code: N201 }
        annotations:
          summary: "{{ $labels.instance }} is down: the cluster tolerates fewer further failures"
          runbook_url: docs/operations/runbooks.md#plinthnodedown

      - alert: PlinthDomainDown
        expr: max by (cluster, domain) (plinth_domain_down) == 1
        for: 3m
        keep_firing_for: 1m
        labels: { severity: warning, code: N204 }
        annotations:
          summary: "The failure domain {{ $labels.domain }} is down: the loss of another one may stop reads and writes"
          runbook_url: docs/operations/runbooks.md#plinthdomaindown

      - alert: PlinthDiskFailed
        expr: max by (cluster, instance, disk) (plinth_disk_state{state="fenced"}) == 1
        for: 3m
        labels: { severity: warning, cause: fenced, code: D201 }
        annotations:
          summary: "{{ $labels.disk }} has failed a write: objects have less redundancy until it is rebuilt"
          runbook_url: docs/operations/runbooks.md#plinthdiskfailed

      # Disks that their node can't open have no metrics of their own. Those of a node that is down are `node_down`.
      - alert: PlinthDiskFailed
        expr: max by (cluster) (plinth_disks{state=~"down|failed"}) > 0
        for: 3m
        keep_firing_for: 1m
        labels: { severity: warning, cause: missing, code: D201 }
        annotations:
          summary: "Disks are missing or declared lost: objects have less redundancy until they are rebuilt"
          runbook_url: docs/operations/runbooks.md#plinthdiskfailed

      # Not the two `plinth_pool_*` gauges: one counts parity and the other does not.
      - alert: PlinthCapacityLow
        expr: sum by (cluster) (plinth_disk_used_bytes) / sum by (cluster) (plinth_disk_write_stop_bytes) > 0.8
        for: 15m
        labels: { severity: warning, cause: filling }
        annotations:
          summary: "Uploads will be refused when the disks are full: {{ $value | humanizePercentage }} is used"
          runbook_url: docs/operations/runbooks.md#plinthcapacitylow

      - alert: PlinthCapacityLow
        expr: sum by (cluster) (plinth_disk_used_bytes) / sum by (cluster) (plinth_disk_write_stop_bytes) > 0.9
        for: 15m
        labels: { severity: critical, cause: full }
        annotations:
          summary: "Uploads will soon be refused: {{ $value | humanizePercentage }} of the disks is used"
          runbook_url: docs/operations/runbooks.md#plinthcapacitylow

      # A disk has a forecast once it has been watched for the whole range.
      - alert: PlinthCapacityLow
        expr: |
          sum by (cluster) (predict_linear(plinth_disk_used_bytes[6h], 14 * 86400) and plinth_disk_used_bytes offset 6h)
          > sum by (cluster) (plinth_disk_write_stop_bytes)
        for: 15m
        labels: { severity: warning, cause: forecast }
        annotations:
          summary: "Uploads will be refused within 14 days if the disks go on filling as they do"
          runbook_url: docs/operations/runbooks.md#plinthcapacitylow

      # No metric names failure domains, so each node counts as one. A single node is exempt.
      - alert: PlinthCapacityLow
        expr: |
          sum by (cluster) (plinth_disk_used_bytes)
          > (
            sum by (cluster) (plinth_disk_write_stop_bytes)
            - max by (cluster) (sum by (cluster, instance) (plinth_disk_write_stop_bytes)) > 0
          )
        for: 15m
        labels: { severity: warning, cause: reserve }
        annotations:
          summary: "If the largest storage node is lost, the others have no room for its data"
          runbook_url: docs/operations/runbooks.md#plinthcapacitylow

      - alert: PlinthIntegrityErrors
        expr: sum by (cluster, instance, disk) (increase(plinth_scrub_corruptions_total{result="found"}[1h])) > 0
        for: 5m
        labels: { severity: warning, cause: damage }
        annotations:
          summary: "Stored data is damaged on {{ $labels.disk }} of {{ $labels.instance }}: reads use other copies"
          runbook_url: docs/operations/runbooks.md#plinthintegrityerrors

      - alert: PlinthIntegrityErrors
        expr: |
          sum by (cluster, instance) (
            increase(plinth_disk_errors_total{kind="checksum"}[1h]) > 0
            or increase(plinth_fragments_corrupt_total[1h]) > 0
          ) > 0
        for: 5m
        labels: { severity: warning, cause: checksum }
        annotations:
          summary: "Reads on {{ $labels.instance }} have met wrong checksums: they use other fragments"
          runbook_url: docs/operations/runbooks.md#plinthintegrityerrors

      - alert: PlinthIntegrityErrors
        expr: sum by (cluster, instance) (increase(plinth_seals_broken_total[1h])) > 0
        for: 5m
        labels: { severity: warning, cause: seal }
        annotations:
          summary: "Reads on {{ $labels.instance }} have met data that was altered along with its checksums"
          runbook_url: docs/operations/runbooks.md#plinthintegrityerrors

      - alert: PlinthIntegrityErrors
        expr: max by (cluster, instance, disk) (plinth_scrub_oldest_unverified_seconds) > 30 * 86400
        for: 5m
        labels: { severity: warning, cause: scrub_late }
        annotations:
          summary: "Damage may go unnoticed: {{ $labels.disk }} of {{ $labels.instance }} has not been verified for 30 days"
          runbook_url: docs/operations/runbooks.md#plinthintegrityerrors

      # Metadata nodes don't export the time of a sync. That of a commit includes it.
      - alert: PlinthMetadataSlow
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(plinth_raft_commit_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning, cause: commits }
        annotations:
          summary: "Writes are slow: 1 % of commits take more than {{ $value | humanizeDuration }}"
          runbook_url: docs/operations/runbooks.md#plinthmetadataslow

      - alert: PlinthMetadataSlow
        expr: max by (cluster) (increase(plinth_raft_leader_changes_total{kind="system"}[1h])) > 3
        for: 10m
        labels: { severity: warning, cause: elections }
        annotations:
          summary: "Requests stall again and again: the leader has changed more than three times in an hour"
          runbook_url: docs/operations/runbooks.md#plinthmetadataslow

      - alert: PlinthMetadataSlow
        expr: max by (cluster, instance) (abs(plinth_clock_offset_seconds)) > 0.5
        for: 10m
        labels: { severity: warning, cause: clock, code: S212 }
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}: far more would make it refuse signatures"
          runbook_url: docs/operations/runbooks.md#plinthmetadataslow

      # The limits are those of each grant: `plinth backup grant --warn-lag` and `--warn-drill`.
      - alert: PlinthSafetyNetStale
        expr: max by (cluster, code) (plinth_health_check{code=~"B801|B802|B803|B808"}) == 1
        for: 5m
        keep_firing_for: 1m
        labels: { severity: warning, cause: backup }
        annotations:
          summary: "Recent changes can't be restored: backups are late, fail, or leave shards out"
          runbook_url: docs/operations/runbooks.md#plinthsafetynetstale

      - alert: PlinthSafetyNetStale
        expr: max by (cluster) (plinth_health_check{code="B810"}) == 1
        for: 5m
        keep_firing_for: 1m
        labels: { severity: warning, cause: routine, code: B810 }
        annotations:
          summary: "Backups could not be copied or pruned, or have not passed their verification"
          runbook_url: docs/operations/runbooks.md#plinthsafetynetstale

      - alert: PlinthSafetyNetStale
        expr: max by (cluster) (plinth_health_check{code="B804"}) == 1
        for: 5m
        keep_firing_for: 1m
        labels: { severity: warning, cause: drill, code: B804 }
        annotations:
          summary: "A restore may not work: the last drill has failed, or is overdue"
          runbook_url: docs/operations/runbooks.md#plinthsafetynetstale

      - alert: PlinthSafetyNetStale
        expr: max by (cluster) (plinth_health_check{code="R733"}) == 1
        for: 5m
        keep_firing_for: 1m
        labels: { severity: warning, cause: standby, code: R733 }
        annotations:
          summary: "A failover would lose recent writes and revocations: the standby site is out of touch, or behind"
          runbook_url: docs/operations/runbooks.md#plinthsafetynetstale

      # Before the first census, the leader's start counts.
      - alert: PlinthSafetyNetStale
        expr: |
          time() - (
            max by (cluster) (plinth_census_last_success_timestamp_seconds)
            or min by (cluster) (process_start_time_seconds and on (cluster, instance) plinth_cluster_health)
          ) > 15 * 86400
        for: 5m
        keep_firing_for: 1m
        labels: { severity: warning, cause: census }
        annotations:
          summary: "Missing fragments may go unnoticed: no census has ended for 15 days"
          runbook_url: docs/operations/runbooks.md#plinthsafetynetstale

      - alert: PlinthSafetyNetStale
        expr: max by (cluster, instance) (plinth_certificate_life_ratio{purpose="node"}) > 5 / 6
        for: 5m
        labels: { severity: warning, cause: node_certificate }
        annotations:
          summary: "{{ $labels.instance }} has not renewed its certificate: the others refuse it when that ends"
          runbook_url: docs/operations/runbooks.md#plinthsafetynetstale

      - alert: PlinthSafetyNetStale
        expr: min by (cluster, instance) (plinth_certificate_expiry_timestamp_seconds{purpose!="node"}) - time() < 14 * 86400
        for: 5m
        labels: { severity: warning, cause: s3_certificate }
        annotations:
          summary: "Clients will refuse {{ $labels.instance }}: its certificate for HTTPS ends within 14 days"
          runbook_url: docs/operations/runbooks.md#plinthsafetynetstale

      - alert: PlinthSafetyNetStale
        expr: min by (cluster, instance) (plinth_kms_up) == 0
        for: 5m
        labels: { severity: warning, cause: kms, code: K701 }
        annotations:
          summary: "{{ $labels.instance }} does not reach the KMS, or stored keys do not open: requests fail once the gateways' keys have expired"
          runbook_url: docs/operations/runbooks.md#plinthsafetynetstale

      - alert: PlinthSafetyNetStale
        expr: max by (cluster) (plinth_gc_stopped) == 1
        for: 5m
        keep_firing_for: 1m
        labels: { severity: warning, cause: gc }
        annotations:
          summary: "Deleted objects free no space: garbage collection is stopped"
          runbook_url: docs/operations/runbooks.md#plinthsafetynetstale

      # Later than PlinthNodeDown, which hides it.
      - alert: PlinthScrapeAbsent
        expr: max by (cluster, instance) (up{job="plinth"}) == 0
        for: 4m
        labels: { severity: warning, cause: node }
        annotations:
          summary: "Problems of {{ $labels.instance }} go unnoticed: Prometheus does not reach it"
          runbook_url: docs/operations/runbooks.md#plinthscrapeabsent

      - alert: PlinthScrapeAbsent
        expr: max by (cluster) (up{job="plinth"}) == 1 unless max by (cluster) (plinth_cluster_health)
        for: 2m
        labels: { severity: critical, cause: leader }
        annotations:
          summary: "Lost data goes unnoticed: Prometheus does not reach the node that leads the cluster"
          runbook_url: docs/operations/runbooks.md#plinthscrapeabsent

      - alert: PlinthScrapeAbsent
        expr: max by (cluster) (up{job="plinth"}) == 0 or absent(up{job="plinth"})
        for: 2m
        labels: { severity: critical, cause: cluster }
        annotations:
          summary: "The cluster is down, or Prometheus reaches none of its nodes"
          runbook_url: docs/operations/runbooks.md#plinthscrapeabsent

      # Every code that no rule above stands for. Codes from S201 on, but for S203, are about one node.
      - alert: PlinthHealthCheck
        expr: |
          max by (cluster, code) (plinth_health_check{severity="critical", code!~"S20[^3]|S21.|M102|M106|R302|R303"}) == 1
          or max by (cluster, code, instance) (plinth_health_check{severity="critical", code=~"S20[^3]|S21."}) == 1
        for: 2m
        keep_firing_for: 1m
        labels: { severity: critical, cause: critical }
        annotations:
          summary: "Requests fail, or soon will: plinth status explains {{ $labels.code }}"
          runbook_url: docs/operations/runbooks.md#plinthhealthcheck

      - alert: PlinthHealthCheck
        expr: |
          max by (cluster, code) (plinth_health_check{severity="warning", code!~"S2..|B80[1-48]|D201|K701|N201|R305|R733"}) == 1
          or max by (cluster, code, instance) (plinth_health_check{severity="warning", code=~"S2..", code!="S212"}) == 1
        for: 10m
        keep_firing_for: 1m
        labels: { severity: warning, cause: warning }
        annotations:
          summary: "The cluster needs attention: plinth status explains {{ $labels.code }}"
          runbook_url: docs/operations/runbooks.md#plinthhealthcheck

  # Plinth exports these as stripes and as a ratio. The bytes are estimates, for dashboards: no alert uses them.
  - name: plinth-estimates
    rules:
      # What repair has still to write, if each stripe owes one fragment, and that is as large as the stored ones on average.
      - record: cluster:repair_queue_bytes:estimate
        expr: |
          max by (cluster, priority) (plinth_repair_queue_stripes)
          * on (cluster) group_left () (sum by (cluster) (plinth_disk_used_bytes) / (sum by (cluster) (plinth_disk_fragments) > 0))

      # What a repack has still to go through, if it covers all buckets. Other jobs don't count their progress in bytes.
      - record: cluster:job_remaining_bytes:estimate
        expr: |
          (1 - max by (cluster, kind) (plinth_job_progress_ratio{kind="repack"}))
          * on (cluster) group_left () sum by (cluster) (max by (cluster, bucket) (plinth_bucket_bytes))
