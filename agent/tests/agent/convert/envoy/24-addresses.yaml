# A source address, and a separate address for the check.
static_resources:
  clusters:
  - name: bound
    load_assignment:
      cluster_name: bound
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    upstream_bind_config: { source_address: { address: 127.0.0.7, port_value: 0 } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: / }
  - name: elsewhere
    load_assignment:
      cluster_name: elsewhere
      endpoints:
      - lb_endpoints:
        - endpoint:
            address: { socket_address: { address: 127.0.0.1, port_value: ${CLOSED} } }
            health_check_config:
              address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: / }
