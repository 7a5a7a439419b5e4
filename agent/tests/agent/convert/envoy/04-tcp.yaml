# A connection, and a talk in hexadecimal: PING, +PONG.
static_resources:
  clusters:
  - name: connects
    connect_timeout: 1s
    load_assignment:
      cluster_name: connects
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${REDIS} } } }
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${CLOSED} } } }
    health_checks:
    - { timeout: 1s, interval: 1s, no_traffic_interval: 1s, unhealthy_threshold: 2, healthy_threshold: 1, tcp_health_check: {} }
  - name: talks
    connect_timeout: 1s
    load_assignment:
      cluster_name: talks
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${REDIS} } } }
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 1s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 2
      healthy_threshold: 1
      tcp_health_check:
        send: { text: "50494e470d0a" }
        receive:
        - { text: "2b504f4e47" }
