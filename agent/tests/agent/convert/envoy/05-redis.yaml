# Redis, asked for a key that marks it as out of use.
static_resources:
  clusters:
  - name: sessions
    connect_timeout: 1s
    load_assignment:
      cluster_name: sessions
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${REDIS} } } }
    health_checks:
    - timeout: 1s
      interval: 5s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      custom_health_check:
        name: envoy.health_checkers.redis
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.health_checkers.redis.v3.Redis
          key: maintenance
