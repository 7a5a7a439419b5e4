# Prometheus alert rules for Watchfire.
# Scrape every agent with the job name "watchfire", and add a "pop" label to each target.
# docs/operations/runbook.md has a section for each alert.
groups:
  - name: watchfire
    rules:
      - alert: WatchfireAgentGone
        expr: up{job="watchfire"} == 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "Prometheus cannot scrape the Watchfire agent at {{ $labels.instance }}."
      - alert: WatchfireOriginDown
        expr: max by (pop, origin, reason) (watchfire_origin_verdict{verdict="down"}) == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Origin {{ $labels.origin }} is Down in POP {{ $labels.pop }} (reason: {{ $labels.reason }})."
      # Only its owner exports a Down origin, but every agent counts it, together with its own local Downs.
      # A group of service discovery has a series like an origin, but its own counter.
      - alert: WatchfireOriginDownUnscraped
        expr: |
          min by (pop) (sum by (pop, instance) (watchfire_origins_by_verdict{verdict="down"} or -watchfire_origin_local_down
            or label_replace(watchfire_origin_groups_by_verdict{verdict="down"}, "of", "groups", "", "")))
            > (count by (pop) (group by (pop, origin) (watchfire_origin_verdict{verdict="down"})) or 0 * count by (pop) (watchfire_checks))
          and max by (pop) (watchfire_members{state="alive"}) > count by (pop) (watchfire_checks)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Origins are Down in POP {{ $labels.pop }}, and Prometheus does not scrape the agent that exports their names."
      - alert: WatchfireOriginUnknown
        expr: max by (pop, origin, reason) (watchfire_origin_verdict{verdict="unknown",reason!="denied"}) == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "No agent in POP {{ $labels.pop }} can determine the health of origin {{ $labels.origin }} (reason: {{ $labels.reason }})."
      - alert: WatchfireDownHidden
        expr: max by (pop) (watchfire_origins_forced_over_down) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "Origins in POP {{ $labels.pop }} are failing their checks but still receive traffic because of a `watchfire origin up` override."
      - alert: WatchfireOverrideForgotten
        expr: max by (pop) (watchfire_override_oldest_age_seconds) > 86400
        labels: { severity: ticket }
        annotations:
          summary: "An override or a freeze has been active in POP {{ $labels.pop }} for more than 24 hours."
      # A live member that is not scraped still probes, so the sum is incomplete without it.
      - alert: WatchfireCoverageLost
        expr: |
          (
            sum by (pop) (watchfire_checks_probed) < max by (pop) (watchfire_checks - watchfire_checks_denied)
            or sum by (pop) (watchfire_checks_probed - watchfire_checks_announced_probed or watchfire_checks_probed)
              < max by (pop) (watchfire_checks - watchfire_checks_denied - watchfire_checks_announced)
          )
          unless max by (pop) (watchfire_members{state="alive"}) > count by (pop) (watchfire_checks_probed)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Some checks in POP {{ $labels.pop }} are not being probed by any agent."
      # The addresses that the proxies announce can differ between agents, so their checks do not count.
      - alert: WatchfireProbedTwice
        expr: |
          sum by (pop) (watchfire_checks_probed - watchfire_checks_announced_probed or watchfire_checks_probed)
            > max by (pop) (watchfire_checks - watchfire_checks_announced or watchfire_checks)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Agents in POP {{ $labels.pop }} are probing more checks than are configured. They may have different origins files or be partitioned."
      - alert: WatchfireMembersMissing
        expr: min by (pop) (watchfire_members{state="alive"}) < count by (pop) (up{job="watchfire"} == 1)
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "Some agents in POP {{ $labels.pop }} cannot reach each other over the gossip protocol."
      - alert: WatchfireTableStale
        expr: watchfire_table_heartbeat_age_seconds > 5
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "The agent at {{ $labels.instance }} has stopped updating its verdict table, so local proxies may use outdated verdicts."
      - alert: WatchfireSyncFailing
        expr: watchfire_sync_working == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The sync process at {{ $labels.instance }} no longer applies verdicts to the HAProxy at {{ $labels.socket }}."
      - alert: WatchfireCheckDisputed
        expr: watchfire_servers_disputed > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The proxy at {{ $labels.instance }} contradicts the verdicts of {{ $value }} servers, and runs its own checks."
      - alert: WatchfireIntegrationAbsent
        expr: watchfire_integration_absent == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "No integration reports for {{ $labels.source }} at {{ $labels.instance }}."
      - alert: WatchfireServersUnmatched
        expr: watchfire_servers_unmatched - watchfire_servers_uncovered > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "No verdict applies to {{ $value }} servers of the proxy at {{ $labels.instance }}."
      - alert: WatchfireEditWaiting
        expr: watchfire_staged_edit_age_seconds > 3600
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "An edit of {{ $labels.source }} at {{ $labels.instance }} has waited for a reload for more than an hour."
      - alert: WatchfireProberUnhealthy
        expr: max by (pop, instance, cause) (watchfire_prober_unhealthy) == 1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} is unable to probe origins (cause: {{ $labels.cause }})."
      - alert: WatchfireHostFault
        expr: max by (pop, instance, cause, subject) (watchfire_host_fault) == 1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "A fault of the server {{ $labels.instance }} drops its probes (cause: {{ $labels.cause }}, {{ $labels.subject }})."
      - alert: WatchfireProbesLate
        expr: rate(watchfire_probes_total{outcome="late"}[5m]) / ignoring(result, outcome) rate(watchfire_probes_started_total[5m]) > 0.01
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} is running behind schedule and discards more than 1% of its probe results."
      - alert: WatchfireIntervalsStretched
        expr: watchfire_probe_interval_stretch_ratio >= 1.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} is over capacity and probes less often than configured."
      - alert: WatchfireBraked
        expr: max by (pop) (watchfire_braked) == 1
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "POP {{ $labels.pop }} has suspended new Down verdicts because a mass failure suggests that its own uplink is broken."
      - alert: WatchfireOriginDownLocally
        expr: watchfire_origin_local_down{reason!~"net_unreachable|net_down"} == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The server at {{ $labels.instance }} cannot reach origin {{ $labels.origin }} from {{ $labels.source }}, although other servers can (reason: {{ $labels.reason }})."
      - alert: WatchfireOriginUnmeasuredLocally
        expr: watchfire_origin_local_unmeasured == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The server at {{ $labels.instance }} cannot probe origin {{ $labels.origin }} at {{ $labels.address }} because of a local problem, such as a missing route (reason: {{ $labels.reason }})."
      - alert: WatchfireServerCutOff
        expr: watchfire_cut_off == 1
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "The server at {{ $labels.instance }} reaches no origin, although other servers in POP {{ $labels.pop }} do."
      - alert: WatchfireVerdictsStalled
        expr: max by (pop, instance, cause, member) (watchfire_gossip_fault{cause=~"transfer_stalled|request_unanswered|wrong_source"}) == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The verdicts of {{ $labels.member }} do not reach the agent at {{ $labels.instance }} (cause: {{ $labels.cause }})."
      - alert: WatchfireNotAdmitted
        expr: max by (pop, instance, cause) (watchfire_gossip_fault{cause=~"ignored|join_unfinished|join_from_wrong_source"}) == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "POP {{ $labels.pop }} answers the agent at {{ $labels.instance }}, but has not admitted it (cause: {{ $labels.cause }})."
      - alert: WatchfireConfigRefused
        expr: watchfire_config_refused == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} rejected a configuration change and is using the last valid content of the file."
      - alert: WatchfireConfigBehind
        expr: min by (pop) (watchfire_members_behind_age_seconds) > 600
        labels: { severity: ticket }
        annotations:
          summary: "Some agents in POP {{ $labels.pop }} have had an outdated set of checks for more than 10 minutes."
      - alert: WatchfireFramesForged
        expr: increase(watchfire_frames_refused_forged_total[2m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} is receiving gossip messages that fail authentication."
      - alert: WatchfireUnknownKey
        expr: increase(watchfire_frames_refused_unknown_key_total[2m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} is receiving gossip messages that are encrypted with a key that it does not have."
      - alert: WatchfireDuplicateName
        expr: max by (pop, member, address, other_address) (max_over_time(watchfire_members_duplicate_name[5m])) == 1
        labels: { severity: ticket }
        annotations:
          summary: "Two servers use the name {{ $labels.member }}: the member at {{ $labels.address }}, and the agent at {{ $labels.other_address }}."
      - alert: WatchfireStateDirectorySlow
        expr: watchfire_state_directory_slow == 1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "Writes to the state directory of the agent at {{ $labels.instance }} are slow or do not finish."
      - alert: WatchfireHistoryIncomplete
        expr: watchfire_history_problem == 1
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} cannot write its history of outages, or has found it damaged."
      - alert: WatchfireTableWritesFail
        expr: increase(watchfire_table_writes_failed_total[10m]) > 0
        labels: { severity: page }
        annotations:
          summary: "The agent at {{ $labels.instance }} failed to write to its verdict table."
      - alert: WatchfireLogLost
        expr: increase(watchfire_log_lines_lost_total[10m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} dropped log lines because the log destination was too slow."
      - alert: WatchfireEventsUndelivered
        expr: min_over_time(watchfire_events_waiting[10m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} has had undelivered events for 15 minutes (destination: {{ $labels.to }})."
