# The Redis checker without a key sends PING.
static_resources:
  clusters:
  - name: ping
    load_assignment:
      cluster_name: ping
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${REDIS} } } }
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${CLOSED} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      custom_health_check:
        name: cache
        typed_config: { "@type": type.googleapis.com/envoy.extensions.health_checkers.redis.v3.Redis }
