# Statuses that pass, that count towards the threshold, and that end it at once.
static_resources:
  clusters:
  - name: teapots
    connect_timeout: 1s
    load_assignment: &pot
      cluster_name: teapots
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 1s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 3
      healthy_threshold: 1
      http_health_check:
        path: /418
        expected_statuses:
        - { start: 200, end: 300 }
        - { start: 418, end: 419 }
        retriable_statuses:
        - { start: 503, end: 504 }
  - name: not-200
    connect_timeout: 1s
    load_assignment: *pot
    health_checks:
    - timeout: 1s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 3
      healthy_threshold: 1
      http_health_check: { path: /204 }
