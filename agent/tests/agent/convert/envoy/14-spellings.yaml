# Other spellings of enums, numbers, durations and booleans, and YAML that only Envoy accepts.
!ignore anchors:
- &timing { seconds: 1, nanos: 500000000 }
static_resources:
  clusters: [
  { name: spelled, type: static,
  loadAssignment: { clusterName: spelled, endpoints: [{ lbEndpoints: [
  { endpoint: { address: { socketAddress: { address: 127.0.0.1, portValue: "${H2C}" } } } }] }] },
  healthChecks: [{
  timeout: *timing, interval: *timing, noTrafficInterval: *timing, reuseConnection: no,
  unhealthyThreshold: { value: 1 }, healthyThreshold: 1.0,
  httpHealthCheck: { path: /first, path: /last, method: head, codecClientType: 1,
  expectedStatuses: [{ start: 0xc8, end: 0311 }] } }] }
]
