# Headers are appended, overwritten or skipped.
static_resources:
  clusters:
  - name: appended
    load_assignment:
      cluster_name: appended
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check:
        path: /health?full=1
        request_headers_to_add:
        - header: { key: User-Agent, value: mine }
        - header: { key: x-list, value: one }
        - header: { key: X-List, value: two }
        - header: { key: x-share, value: "5%%" }
        - header: { key: x-empty, value: "" }
        - { header: { key: x-absent, value: a }, append_action: OVERWRITE_IF_EXISTS }
  - name: replaced
    load_assignment:
      cluster_name: replaced
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check:
        path: /health
        request_headers_to_add:
        - { header: { key: user-agent, value: mine }, append_action: OVERWRITE_IF_EXISTS_OR_ADD }
        - { header: { key: x-kept }, keep_empty_value: true }
        request_headers_to_remove: [x-kept]
