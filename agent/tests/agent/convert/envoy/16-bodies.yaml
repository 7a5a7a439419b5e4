# A request body, and payloads that the response body must contain in order.
static_resources:
  clusters:
  - name: posts
    load_assignment:
      cluster_name: posts
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: /, method: POST, send: { text: "70696e67" } }
  - name: puts
    load_assignment:
      cluster_name: puts
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: /, method: PUT, send: { binary: cGluZw== } }
  - name: in-order
    load_assignment:
      cluster_name: in-order
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: /health, receive: [{ text: "6f6b" }, { binary: d2VsbC4= }] }
  - name: out-of-order
    load_assignment:
      cluster_name: out-of-order
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: /health, receive: [{ binary: d2VsbC4= }, { text: "6f6b" }] }
