# The central Prometheus. Start it with --web.enable-remote-write-receiver.
global:
  evaluation_interval: 1m

rule_files: [central-rules.yml]

alerting:
  alertmanagers:
    - static_configs: [{ targets: [] }] # Add your Alertmanagers.
