# gRPC's health service, as one service of the server has it.
static_resources:
  clusters:
  - name: carts
    connect_timeout: 1s
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: { http2_protocol_options: {} }
    load_assignment:
      cluster_name: carts
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: ${H2C} } } }
    health_checks:
    - timeout: 1s
      interval: 5s
      no_traffic_interval: 1s
      unhealthy_threshold: 2
      healthy_threshold: 2
      grpc_health_check:
        service_name: shop.v1.Cart
        authority: carts.example
