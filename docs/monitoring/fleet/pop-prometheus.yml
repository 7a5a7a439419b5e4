# The Prometheus of one POP. It needs alerts.yml and pop-rules.yml beside it.
global:
  scrape_interval: 30s
  evaluation_interval: 30s
  external_labels:
    fleet: production # All POPs of a fleet must check the same origins.

rule_files: [alerts.yml, pop-rules.yml]

scrape_configs:
  - job_name: watchfire
    static_configs:
      - targets: ["192.0.2.1:9946", "192.0.2.2:9946"]
        labels: { pop: "ams1" }

remote_write:
  # Thanos Receive uses the path /api/v1/receive, and Mimir uses /api/v1/push.
  - url: http://fleet.example.net:9090/api/v1/write
    write_relabel_configs:
      - { source_labels: [__name__], regex: "pop:watchfire_.*", action: keep }

alerting:
  # WatchfireFleetOriginDown replaces this alert.
  alert_relabel_configs:
    - { source_labels: [alertname], regex: WatchfireOriginDown, action: drop }
  alertmanagers:
    - static_configs: [{ targets: [] }] # Add your Alertmanagers.
