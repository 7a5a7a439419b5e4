# Envoy accepts a single value where a list is expected.
static_resources:
  clusters:
    name: single
    load_assignment:
      cluster_name: single
      endpoints:
        lb_endpoints:
          endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
    health_checks:
      timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check:
        path: /418
        expected_statuses: { start: 400, end: 500 }
        request_headers_to_add: { header: { key: x-shop, value: a } }
        receive: { text: "77656c6c" }
