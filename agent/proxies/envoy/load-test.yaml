# build-module validates this configuration, to verify that an Envoy loads the module.
static_resources:
  clusters:
  - name: test
    health_checks:
    - timeout: 3600s
      interval: 1s
      healthy_threshold: 1
      unhealthy_threshold: 1
      custom_health_check:
        name: envoy.health_checkers.dynamic_modules
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.health_checkers.dynamic_modules.v3.DynamicModuleHealthCheck
          dynamic_module_config: {name: watchfire}
          health_checker_name: watchfire
          health_checker_config:
            "@type": type.googleapis.com/google.protobuf.Struct
            value: {cluster: test}
