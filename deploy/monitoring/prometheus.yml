# A Prometheus for one cluster. Put in your nodes and your Alertmanager (docs/operations/monitoring.md).
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [prometheus-rules.yml]

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  # Rules and dashboards expect this name. More clusters go into the same job.
  - job_name: plinth
    # With `observability.tls_certificate`, add `scheme: https` and `tls_config: { ca_file: s3-ca.crt }`.
    # Every node's `observability.listen`, with the names that `plinth status` and `plinth node list` print.
    static_configs:
      - { targets: ["10.0.0.1:9102"], labels: { cluster: plinth, instance: g1 } }
      - { targets: ["10.0.0.2:9105"], labels: { cluster: plinth, instance: g2 } }
      - { targets: ["10.0.0.3:9108"], labels: { cluster: plinth, instance: g3 } }
      - { targets: ["10.0.0.1:9110"], labels: { cluster: plinth, instance: m1 } }
      - { targets: ["10.0.0.2:9112"], labels: { cluster: plinth, instance: m2 } }
      - { targets: ["10.0.0.3:9114"], labels: { cluster: plinth, instance: m3 } }
      - { targets: ["10.0.0.1:9116"], labels: { cluster: plinth, instance: s1 } }
      - { targets: ["10.0.0.2:9118"], labels: { cluster: plinth, instance: s2 } }
      - { targets: ["10.0.0.3:9120"], labels: { cluster: plinth, instance: s3 } }
