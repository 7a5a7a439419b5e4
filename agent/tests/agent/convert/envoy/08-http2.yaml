# A request over HTTP/2, known beforehand.
static_resources:
  clusters:
  - name: modern
    connect_timeout: 1s
    load_assignment:
      cluster_name: modern
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${H2C} } } }
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${REDIS} } } }
    health_checks:
    - timeout: 1s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 2
      healthy_threshold: 1
      http_health_check: { path: /, codec_client_type: HTTP2 }
