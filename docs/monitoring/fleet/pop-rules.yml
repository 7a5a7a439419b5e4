# The series that each POP sends to the central Prometheus, and the alerts for a failure of that link.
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
      # An agent's table includes its local Downs, which are Up in the POP.
      - record: instance:watchfire_origins_by_shared_verdict
        expr: |
          sum by (pop, instance, verdict) (
            watchfire_origins_by_verdict
            or label_replace(-watchfire_origin_local_down, "verdict", "down", "", "")
            or label_replace(watchfire_origin_local_down, "verdict", "up", "", "")
          )
      # The median ignores an agent that is starting.
      - record: pop:watchfire_origins
        expr: floor(quantile by (pop, verdict) (0.5, instance:watchfire_origins_by_shared_verdict))
      # While a live member is not scraped: the origins that are not Up, but have no series.
      - record: pop:watchfire_origins_unscraped
        expr: |
          min by (pop) (sum by (pop, instance) (instance:watchfire_origins_by_shared_verdict{verdict!="up"}
            or label_replace(watchfire_origin_groups_by_verdict{verdict!="up"}, "of", "groups", "", "")))
            - (count by (pop) (pop:watchfire_origin_not_up) or 0 * count by (pop) (watchfire_origins)) > 0
          and max by (pop) (sum by (pop, instance) (watchfire_members{state=~"alive|suspect"}))
            > count by (pop) (watchfire_origins)
          or 0 * count by (pop) (watchfire_origins)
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

      # This series exists unless the remote write is known to work. The timestamp also advances if the
      # receiver rejects the samples.
      - record: job:watchfire_remote_write_failing
        expr: |
          group(up{job="watchfire-prometheus"}) unless on () (
            time() - prometheus_remote_storage_queue_highest_sent_timestamp_seconds{remote_name="watchfire-fleet"} < 120
            unless rate(prometheus_remote_storage_samples_failed_total[2m])
              > 0.5 * rate(prometheus_remote_storage_samples_total[2m])
          )
      - alert: WatchfireRemoteWriteFailing
        expr: group by (pop) (up{job="watchfire"}) and on () job:watchfire_remote_write_failing
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "The Prometheus of POP {{ $labels.pop }} cannot confirm that its series reach the central Prometheus."
      # Because of the label `remote_write`, pop-prometheus.yml does not drop this alert.
      - alert: WatchfireOriginDown
        expr: |
          max by (pop, origin, reason) (watchfire_origin_verdict{verdict="down"}) == 1
          and on () job:watchfire_remote_write_failing
        for: 1m
        labels: { severity: page, remote_write: failing }
        annotations:
          summary: "Origin {{ $labels.origin }} is Down in POP {{ $labels.pop }} (reason: {{ $labels.reason }})."
