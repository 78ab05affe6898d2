# Routes and inhibitions for Plinth's alerts. Put in your own receivers: nothing listens at these two addresses.
route:
  receiver: ticket
  group_by: [cluster, alertname]
  # Long enough for a cause to arrive and hide its consequences.
  group_wait: 1m
  repeat_interval: 24h
  routes:
    - matchers: ['severity="critical"']
      receiver: page
      group_wait: 10s
      repeat_interval: 1h

receivers:
  - name: page
    webhook_configs: [{ url: "http://127.0.0.1:5001/page" }]
  - name: ticket
    webhook_configs: [{ url: "http://127.0.0.1:5001/ticket" }]

inhibit_rules:
  # A node that is down hides its disks, and all else about itself.
  - source_matchers: ['alertname="PlinthNodeDown"']
    target_matchers: ['alertname=~"Plinth.+"', 'alertname!="PlinthNodeDown"']
    equal: [cluster, instance]
  # It also explains a silent voter, and fragments that wait for it.
  - source_matchers: ['alertname="PlinthNodeDown"']
    target_matchers: ['alertname="PlinthHealthCheck"', 'code=~"M108|R301"']
    equal: [cluster]
  - source_matchers: ['alertname="PlinthDomainDown"']
    target_matchers: ['alertname="PlinthHealthCheck"', 'code="N204"']
    equal: [cluster]
  # Without a quorum, gateways fail and nothing is repaired.
  - source_matchers: ['alertname="PlinthMetadataQuorumLost"']
    target_matchers: ['alertname=~"Plinth(S3ErrorsHigh|S3LatencyHigh|MetadataQuorumAtRisk|MetadataSlow|RepairStalled)"']
    equal: [cluster]
  - source_matchers: ['alertname="PlinthMetadataQuorumLost"']
    target_matchers: ['alertname="PlinthHealthCheck"', 'code=~"M101|M103|M108|M109|S201|S202"']
    equal: [cluster]
  - source_matchers: ['alertname="PlinthMetadataQuorumLost"']
    target_matchers: ['alertname="PlinthScrapeAbsent"', 'cause="leader"']
    equal: [cluster]
  # One alert for a cluster that is out of sight, not one for each node.
  - source_matchers: ['alertname="PlinthScrapeAbsent"', 'cause="cluster"']
    target_matchers: ['alertname="PlinthScrapeAbsent"', 'cause="node"']
    equal: [cluster]
  - source_matchers: ['alertname="PlinthCapacityLow"', 'severity="critical"']
    target_matchers: ['alertname="PlinthCapacityLow"', 'severity="warning"']
    equal: [cluster]
