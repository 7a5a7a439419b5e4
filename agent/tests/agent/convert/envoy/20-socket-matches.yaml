# The metadata of an endpoint, of its locality or of the check selects the transport socket.
static_resources:
  clusters:
  - name: by-endpoint
    load_assignment:
      cluster_name: by-endpoint
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTPS} } } }
          metadata: { filter_metadata: { envoy.transport_socket_match: { tls: true } } }
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTP} } } }
          metadata: { filter_metadata: { envoy.transport_socket_match: { tls: "true" } } }
      - priority: 1
        metadata: { filter_metadata: { envoy.transport_socket_match: { tls: true } } }
        lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTPS} } } }
    transport_socket_matches:
    - name: secure
      match: { tls: true }
      transport_socket:
        name: tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
          sni: origin.test
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: / }
  - name: by-check
    load_assignment:
      cluster_name: by-check
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTPS} } } }
    transport_socket_matches:
    - name: secure
      match: { tls: true }
      transport_socket:
        name: tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
          sni: origin.test
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: / }
      transport_socket_match_criteria: { tls: true }
