# The host name of an endpoint replaces the fixed SNI name.
static_resources:
  clusters:
  - name: named
    load_assignment:
      cluster_name: named
      endpoints:
      - lb_endpoints:
        - endpoint:
            address: { socket_address: { address: 127.0.0.1, port_value: ${HTTPS} } }
            hostname: origin.test
        - endpoint:
            address: { socket_address: { address: 127.0.0.1, port_value: ${HTTPS} } }
            health_check_config: { hostname: shop.example }
    transport_socket:
      name: tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        sni: fixed.test
        auto_host_sni: true
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      http_health_check: { path: / }
