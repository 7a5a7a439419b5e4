# The usual: one request, and a Host of its own.
static_resources:
  clusters:
  - name: shop
    type: STRICT_DNS
    connect_timeout: 1s
    lb_policy: ROUND_ROBIN
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: ${HTTP} }
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: ${CLOSED} }
    health_checks:
    - timeout: 1s
      interval: 2s
      no_traffic_interval: 1s
      unhealthy_threshold: 2
      healthy_threshold: 2
      http_health_check:
        host: shop.example
        path: /health
