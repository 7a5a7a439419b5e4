# A trusted CA in a static secret.
static_resources:
  secrets:
  - name: ca
    validation_context: { trusted_ca: { filename: "${CERTS}/ca.pem" } }
  clusters:
  - name: secret
    load_assignment:
      cluster_name: secret
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${HTTPS} } } }
    transport_socket:
      name: tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        sni: origin.test
        common_tls_context:
          combined_validation_context:
            default_validation_context:
              match_typed_subject_alt_names: { san_type: dns, matcher: { exact: origin.test } }
            validation_context_sds_secret_config: { name: ca }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: / }
