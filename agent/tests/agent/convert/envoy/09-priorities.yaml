# Localities and priorities: all of them are checked.
static_resources:
  clusters:
  - name: everywhere
    connect_timeout: 1s
    load_assignment:
      cluster_name: everywhere
      endpoints:
      - locality: { region: here, zone: a }
        priority: 0
        lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
      - locality: { region: there }
        priority: 1
        lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${H2C} } } }
          load_balancing_weight: 3
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${CLOSED} } } }
          health_status: DRAINING
    health_checks:
    - { timeout: 1s, interval: 1s, no_traffic_interval: 1s, unhealthy_threshold: 2, healthy_threshold: 1, tcp_health_check: {} }
