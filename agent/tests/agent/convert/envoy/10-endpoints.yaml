# Endpoints that are checked elsewhere, or by another name.
static_resources:
  clusters:
  - name: helpers
    connect_timeout: 1s
    load_assignment:
      cluster_name: helpers
      endpoints:
      - lb_endpoints:
        - endpoint:
            address: { socket_address: { address: 127.0.0.1, port_value: ${CLOSED} } }
            health_check_config: { port_value: ${HTTP}, hostname: shop.example }
        - endpoint:
            address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } }
            health_check_config: { port_value: ${CLOSED} }
    health_checks:
    - timeout: 1s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_interval: 5s
      unhealthy_threshold: 2
      healthy_threshold: 1
      http_health_check:
        path: /host
        request_headers_to_add:
        - header: { key: x-check, value: "yes # no comment" }
