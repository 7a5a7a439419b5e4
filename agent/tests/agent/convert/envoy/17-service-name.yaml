# The origin must report the expected cluster name.
static_resources:
  clusters:
  - name: expected
    load_assignment:
      cluster_name: expected
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: /health, service_name_matcher: { exact: SHOP, ignore_case: true } }
  - name: other
    load_assignment:
      cluster_name: other
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: /health, service_name_matcher: { safe_regex: { regex: "sh." } } }
