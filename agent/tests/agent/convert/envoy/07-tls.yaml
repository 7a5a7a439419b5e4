# Origins behind TLS: not verified, and verified by name.
static_resources:
  clusters:
  - name: not-verified
    connect_timeout: 1s
    load_assignment:
      cluster_name: not-verified
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTPS} } } }
    transport_socket:
      name: envoy.transport_sockets.tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        sni: origin.test
    health_checks: &check
    - { timeout: 1s, interval: 1s, no_traffic_interval: 1s, unhealthy_threshold: 2, healthy_threshold: 1, http_health_check: { path: / } }
  - name: verified
    connect_timeout: 1s
    load_assignment:
      cluster_name: verified
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTPS} } } }
    transport_socket:
      name: envoy.transport_sockets.tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        sni: origin.test
        common_tls_context:
          tls_params: { tls_minimum_protocol_version: TLSv1_2 }
          validation_context:
            trusted_ca: { filename: "${CERTS}/ca.pem" }
            match_typed_subject_alt_names:
            - { san_type: DNS, matcher: { exact: origin.test } }
    health_checks: *check
