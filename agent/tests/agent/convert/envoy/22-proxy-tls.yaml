# A PROXY protocol header before TLS, and one in a TCP check.
static_resources:
  clusters:
  - name: before-tls
    load_assignment:
      cluster_name: before-tls
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${PROXIED_HTTPS} } } }
    transport_socket:
      name: proxy
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.proxy_protocol.v3.ProxyProtocolUpstreamTransport
        config: { version: V2 }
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
  - name: in-the-check
    load_assignment:
      cluster_name: in-the-check
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${PROXIED} } } }
    health_checks:
    - timeout: 2s
      interval: 1s
      no_traffic_interval: 1s
      unhealthy_threshold: 1
      healthy_threshold: 1
      reuse_connection: false
      tcp_health_check:
        proxy_protocol_config: { version: V1 }
        send: { text: "474554202f20485454502f312e300d0a0d0a" }
        receive: [{ text: "323030" }]
