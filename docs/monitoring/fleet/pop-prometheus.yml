# The Prometheus of one POP. It needs alerts.yml and pop-rules.yml beside it.
global:
  scrape_interval: 30s
  evaluation_interval: 30s
  external_labels:
    fleet: production # All POPs of a fleet must check the same origins.
    # replica: a # If the POP has several Prometheus servers, give each its own value.

rule_files: [alerts.yml, pop-rules.yml]

scrape_configs:
  - job_name: watchfire
    static_configs:
      - targets: ["192.0.2.1:9946", "192.0.2.2:9946"]
        labels: { pop: "ams1" }
  # This Prometheus itself, whose metrics show whether the remote write works.
  - job_name: watchfire-prometheus
    static_configs:
      - targets: ["localhost:9090"]
    metric_relabel_configs:
      - { source_labels: [remote_name], regex: watchfire-fleet, action: keep }

remote_write:
  # Thanos Receive uses the path /api/v1/receive, and Mimir uses /api/v1/push.
  - url: http://fleet.example.net:9090/api/v1/write
    name: watchfire-fleet
    write_relabel_configs:
      - { source_labels: [__name__], regex: "pop:watchfire_.*", action: keep }

alerting:
  alert_relabel_configs:
    # While the remote write works, WatchfireFleetOriginDown replaces this alert.
    - { source_labels: [alertname, remote_write], regex: "WatchfireOriginDown;", action: drop }
    - { regex: replica, action: labeldrop }
  alertmanagers:
    - static_configs: [{ targets: [] }] # Add your Alertmanagers.
