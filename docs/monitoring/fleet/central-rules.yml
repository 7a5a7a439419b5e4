# The rules of the central Prometheus, or of the ruler of Thanos or Mimir.
# Each rule uses the results of the rules above it, so they must stay in one group.
# A POP can have several Prometheus servers, so the rules first reduce its series to one. They ignore
# samples that are older than two minutes, because a dead server sends no staleness markers.
groups:
  - name: watchfire-fleet
    rules:
      # One series for each POP that reports. The value is 1 if an origin without a series counts as
      # Up there, and 0 if the POP holds back Down verdicts or does not report every failure.
      - record: fleet_pop:watchfire_complete
        expr: |
          min by (fleet, pop) (
            pop:watchfire_held + pop:watchfire_origins_left_out
              + (pop:watchfire_origins_unscraped or 0 * pop:watchfire_held)
            and pop:watchfire_agents > 0
            and time() - timestamp(pop:watchfire_agents) < 120
          ) == bool 0

      - record: fleet_tenant_origin:watchfire_down_pops
        expr: |
          count by (fleet, origin, tenant) (
            topk by (fleet, pop, origin) (1,
              pop:watchfire_origin_not_up{verdict="down"}
              and ignoring (origin, tenant, verdict, reason)
              (time() - timestamp(pop:watchfire_agents) < 120 and on (fleet, pop) fleet_pop:watchfire_complete)
            )
          )
      # If POPs disagree about the tenant, the most frequent one applies.
      - record: fleet_origin:watchfire_down_pops
        expr: |
          sum by (fleet, origin) (fleet_tenant_origin:watchfire_down_pops)
          * on (fleet, origin) group_left (tenant)
          sgn(topk by (fleet, origin) (1, fleet_tenant_origin:watchfire_down_pops))
      # For each origin that is Down somewhere: the complete POPs that have no series for it.
      - record: fleet_origin:watchfire_up_pops
        expr: |
          0 * fleet_origin:watchfire_down_pops
          + on (fleet) group_left () sum by (fleet) (fleet_pop:watchfire_complete)
          - on (fleet, origin) group_left () (
              count by (fleet, origin) (
                group by (fleet, pop, origin) (
                  pop:watchfire_origin_not_up
                  and ignoring (origin, tenant, verdict, reason)
                  (time() - timestamp(pop:watchfire_agents) < 120 and on (fleet, pop) fleet_pop:watchfire_complete == 1)
                )
              )
            or on (fleet, origin) 0 * fleet_origin:watchfire_down_pops
          )
      - record: fleet_pop:watchfire_origins_lost
        expr: |
          count by (fleet, pop) (
            group by (fleet, pop, origin) (
              pop:watchfire_origin_not_up{verdict="down"}
              and on (fleet, origin) fleet_origin:watchfire_up_pops >= fleet_origin:watchfire_down_pops
              and ignoring (origin, tenant, verdict, reason) time() - timestamp(pop:watchfire_agents) < 120
            )
          )
          and on (fleet, pop) fleet_pop:watchfire_complete

      - alert: WatchfireFleetOriginDown
        expr: fleet_origin:watchfire_down_pops > fleet_origin:watchfire_up_pops
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Origin {{ $labels.origin }} is Down in {{ $value }} POPs, which is most of those that report."
      - alert: WatchfirePopLosesOrigins
        expr: |
          fleet_pop:watchfire_origins_lost >= 5
          and on (fleet, pop)
          fleet_pop:watchfire_origins_lost >= 0.01 * sum by (fleet, pop) (max by (fleet, pop, verdict) (pop:watchfire_origins))
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "POP {{ $labels.pop }} cannot reach {{ $value }} origins that other POPs reach."
      - alert: WatchfirePopSilent
        expr: |
          max by (fleet, pop) (present_over_time(pop:watchfire_agents[7d]))
          unless on (fleet, pop) fleet_pop:watchfire_complete
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "POP {{ $labels.pop }} no longer reports verdicts."
      - alert: WatchfirePopIncomplete
        expr: |
          max by (fleet, pop) (pop:watchfire_origins_left_out) > 0
          and on (fleet, pop) fleet_pop:watchfire_complete
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "POP {{ $labels.pop }} has {{ $value }} further origins that are not Up, which exceed the limit on exported origins."
