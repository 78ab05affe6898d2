groups:
  - name: plinth
    rules:
      - alert: PlinthCritical
        expr: max by (code) (plinth_health_check{severity="critical"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.code }}: run plinth status" }
      - alert: PlinthWarning
        expr: max by (code) (plinth_health_check{severity="warning"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.code }}: run plinth status" }
      - alert: PlinthDataUnreadable
        expr: max(plinth_stripes{remaining="lost"}) > 0
        labels: { severity: critical }
        annotations: { summary: "Objects can't be read: run plinth repair queue --below 0" }
      - alert: PlinthRedundancyCritical
        expr: max(plinth_stripes{remaining="0"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations: { summary: "One more lost disk loses objects: run plinth status" }
      - alert: PlinthRepairStalled
        expr: >
          (max(plinth_repair_queue_stripes{priority!="moving"}) > 0 unless sum(increase(plinth_repair_stripes_total[15m])) > 0)
          or max(plinth_health_check{code="R305"}) == 1
        for: 15m
        labels: { severity: critical }
        annotations: { summary: "Stripes lack fragments, and nothing rebuilds them: run plinth status" }
      - alert: PlinthCensusOld
        expr: time() - max(plinth_census_last_success_timestamp_seconds) > 15 * 86400
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "No census has ended for 15 days: run plinth job list" }
      - alert: PlinthReplicationBehind
        expr: max(plinth_health_check{code=~"R731|R732"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Versions are not replicated: run plinth replication list" }
      - alert: PlinthArchiveLag
        expr: max(plinth_health_check{code=~"B801|B802|B803"}) == 1
        for: 5m
        labels: { severity: critical }
        annotations: { summary: "Changes are not backed up, or backups fail: run plinth status" }
      - alert: PlinthDrillOverdue
        expr: max(plinth_health_check{code="B804"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "A drill has failed, or is overdue: run plinth status" }
      - alert: PlinthNoLeader
        expr: absent(plinth_cluster_health)
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "No metadata node leads the cluster: neither reads nor writes work" }
      - alert: PlinthNodeDown
        expr: up{job="plinth"} == 0
        for: 3m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} does not answer" }
      - alert: PlinthServerErrors
        expr: >
          sum(rate(plinth_s3_requests_total{status_class="5xx"}[5m]))
          / sum(rate(plinth_s3_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations: { summary: "More than 1 % of S3 requests fail" }
      - alert: PlinthDiskFilling
        expr: plinth_disk_used_bytes / plinth_disk_write_stop_bytes > 0.8
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "Disk {{ $labels.disk }} is filled to 80 % of its write stop" }
      - alert: PlinthDataDamaged
        expr: sum(increase(plinth_fragments_corrupt_total[1h])) > 0
        labels: { severity: warning }
        annotations: { summary: "Damaged fragments were read and served from parity: see plinth disk list" }
      - alert: PlinthKmsDown
        expr: plinth_kms_up == 0
        for: 1m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} does not reach its KMS: requests fail once gateways' keys have expired" }
      - alert: PlinthScrubFoundDamage
        expr: increase(plinth_scrub_corruptions_total{result="found"}[1h]) > 0
        labels: { severity: warning }
        annotations: { summary: "Damage was found on {{ $labels.disk }} of {{ $labels.instance }}" }
      - alert: PlinthScrubLate
        expr: plinth_scrub_oldest_unverified_seconds > 30 * 24 * 3600
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.disk }} of {{ $labels.instance }} has not been verified for 30 days" }
      - alert: PlinthCertificateOld
        expr: plinth_certificate_life_ratio{purpose="node"} > 0.8
        for: 1h
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} has not renewed its certificate" }
