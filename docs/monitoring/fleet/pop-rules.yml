# The series that each POP sends to the central Prometheus.
groups:
  - name: watchfire-pop
    rules:
      # During a handover, two agents can export an origin. Agents before 0.2.0 export no tenant.
      - record: pop:watchfire_origin_not_up
        expr: |
          topk by (pop, origin) (1, max by (pop, origin, tenant, verdict, reason) (
              watchfire_origin_verdict{verdict!="up"}
                * on (pop, instance, origin) group_left (tenant) watchfire_origin_tenant
            or on (pop, origin)
              watchfire_origin_verdict{verdict!="up"}
          ))
      # The median ignores an agent that is starting or has a local verdict.
      - record: pop:watchfire_origins
        expr: floor(quantile by (pop, verdict) (0.5, watchfire_origins_by_verdict))
      - record: pop:watchfire_origins_left_out
        expr: |
          sum by (pop) (
            watchfire_origin_series_left_out_not_up or on (pop, instance) watchfire_origin_series_left_out
          )
      # 1 while the brake or a freeze holds back Down verdicts.
      - record: pop:watchfire_held
        expr: max by (pop) (clamp_max(watchfire_braked + watchfire_frozen, 1))
      - record: pop:watchfire_agents
        expr: count by (pop) (watchfire_origins) or 0 * count by (pop) (up{job="watchfire"})
