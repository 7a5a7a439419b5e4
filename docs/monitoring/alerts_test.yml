# Unit tests for alerts.yml. Run them with `promtool test rules alerts_test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a healthy POP
    interval: 1m
    input_series:
      - series: 'up{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'up{instance="b:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_members{state="alive",instance="a:9946",job="watchfire",pop="ams"}'
        values: "2x30"
      - series: 'watchfire_members{state="alive",instance="b:9946",job="watchfire",pop="ams"}'
        values: "2x30"
      - series: 'watchfire_checks{instance="a:9946",job="watchfire",pop="ams"}'
        values: "50x30"
      - series: 'watchfire_checks{instance="b:9946",job="watchfire",pop="ams"}'
        values: "50x30"
      - series: 'watchfire_checks_denied{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x30"
      - series: 'watchfire_checks_denied{instance="b:9946",job="watchfire",pop="ams"}'
        values: "0x30"
      - series: 'watchfire_checks_probed{instance="a:9946",job="watchfire",pop="ams"}'
        values: "24x30"
      - series: 'watchfire_checks_probed{instance="b:9946",job="watchfire",pop="ams"}'
        values: "26x30"
      - series: 'watchfire_table_heartbeat_age_seconds{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0.1x30"
      - series: 'watchfire_prober_unhealthy{cause="stuck",instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x30"
      - series: 'watchfire_braked{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x30"
      - series: 'watchfire_config_refused{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x30"
      - series: 'watchfire_frames_refused_forged_total{instance="a:9946",job="watchfire",pop="ams"}'
        values: "3x30"
      - series: 'watchfire_events_waiting{to="nats",instance="a:9946",job="watchfire",pop="ams"}'
        values: "0 0 7 0 12 0 0 3 0x22"
      - series: 'watchfire_origin_verdict{origin="chosen",verdict="up",reason="passed",instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
    alert_rule_test:
      - { eval_time: 15m, alertname: WatchfireAgentGone, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireOriginDown, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireOriginDownUnscraped, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireOriginUnknown, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireDownHidden, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireOverrideForgotten, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireCoverageLost, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireProbedTwice, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireMembersMissing, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireTableStale, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireSyncFailing, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireCheckDisputed, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireProberUnhealthy, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireHostFault, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireProbesLate, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireIntervalsStretched, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireBraked, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireConfigRefused, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireConfigBehind, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireFramesForged, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireUnknownKey, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireDuplicateName, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireStateDirectorySlow, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireHistoryIncomplete, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireTableWritesFail, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireLogLost, exp_alerts: [] }
      - { eval_time: 15m, alertname: WatchfireEventsUndelivered, exp_alerts: [] }
  - name: WatchfireAgentGone
    interval: 1m
    input_series:
      - series: 'up{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireAgentGone
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "Prometheus cannot scrape the Watchfire agent at a:9946." }
  - name: WatchfireOriginDown
    interval: 1m
    input_series:
      - series: 'watchfire_origin_verdict{origin="shop-1",verdict="down",reason="bad_status",instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireOriginDown
        exp_alerts:
          - exp_labels: {"pop": "ams", "origin": "shop-1", "reason": "bad_status", "severity": "page"}
            exp_annotations: { summary: "Origin shop-1 is Down in POP ams (reason: bad_status)." }
  - name: WatchfireOriginUnknown
    interval: 1m
    input_series:
      - series: 'watchfire_origin_verdict{origin="shop-1",verdict="unknown",reason="nobody",instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireOriginUnknown
        exp_alerts:
          - exp_labels: {"pop": "ams", "origin": "shop-1", "reason": "nobody", "severity": "ticket"}
            exp_annotations: { summary: "No agent in POP ams can determine the health of origin shop-1 (reason: nobody)." }
  - name: WatchfireCoverageLost
    interval: 1m
    input_series:
      - series: 'watchfire_checks{instance="a:9946",job="watchfire",pop="ams"}'
        values: "50x30"
      - series: 'watchfire_checks_denied{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x30"
      - series: 'watchfire_checks_probed{instance="a:9946",job="watchfire",pop="ams"}'
        values: "20x30"
      - series: 'watchfire_checks_probed{instance="b:9946",job="watchfire",pop="ams"}'
        values: "20x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireCoverageLost
        exp_alerts:
          - exp_labels: {"pop": "ams", "severity": "page"}
            exp_annotations: { summary: "Some checks in POP ams are not being probed by any agent." }
  - name: WatchfireProbedTwice
    interval: 1m
    input_series:
      - series: 'watchfire_checks{instance="a:9946",job="watchfire",pop="ams"}'
        values: "50x30"
      - series: 'watchfire_checks_probed{instance="a:9946",job="watchfire",pop="ams"}'
        values: "30x30"
      - series: 'watchfire_checks_probed{instance="b:9946",job="watchfire",pop="ams"}'
        values: "30x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireProbedTwice
        exp_alerts:
          - exp_labels: {"pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "Agents in POP ams are probing more checks than are configured. They may have different origins files or be partitioned." }
  - name: WatchfireMembersMissing
    interval: 1m
    input_series:
      - series: 'up{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'up{instance="b:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_members{state="alive",instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_members{state="alive",instance="b:9946",job="watchfire",pop="ams"}'
        values: "2x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireMembersMissing
        exp_alerts:
          - exp_labels: {"pop": "ams", "severity": "page"}
            exp_annotations: { summary: "Some agents in POP ams cannot reach each other over the gossip protocol." }
  - name: WatchfireTableStale
    interval: 1m
    input_series:
      - series: 'watchfire_table_heartbeat_age_seconds{instance="a:9946",job="watchfire",pop="ams"}'
        values: "9x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireTableStale
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "page"}
            exp_annotations: { summary: "The agent at a:9946 has stopped updating its verdict table, so local proxies may use outdated verdicts." }
  - name: WatchfireSyncFailing
    interval: 1m
    input_series:
      - series: 'watchfire_sync_working{instance="a:9946",job="watchfire",pop="ams",socket="/run/admin.sock"}'
        values: "0x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireSyncFailing
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "page", "socket": "/run/admin.sock"}
            exp_annotations: { summary: "The sync process at a:9946 no longer applies verdicts to the HAProxy at /run/admin.sock." }
  - name: each agent has another announced address
    interval: 1m
    input_series:
      - series: 'watchfire_checks{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_checks_probed{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_checks_announced{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_checks_announced_probed{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_checks{instance="b:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_checks_probed{instance="b:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_checks_announced{instance="b:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_checks_announced_probed{instance="b:9946",job="watchfire",pop="ams"}'
        values: "1x30"
    alert_rule_test:
      - { eval_time: 15m, alertname: WatchfireProbedTwice, exp_alerts: [] }
  - name: WatchfireCheckDisputed
    interval: 1m
    input_series:
      - series: 'watchfire_servers_disputed{instance="a:9946",job="watchfire",pop="ams"}'
        values: "2x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireCheckDisputed
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "The proxy at a:9946 contradicts the verdicts of 2 servers, and runs its own checks." }
  - name: WatchfireIntegrationAbsent
    interval: 1m
    input_series:
      - series: 'watchfire_integration_absent{instance="a:9946",job="watchfire",pop="ams",source="envoy"}'
        values: "1x30"
    alert_rule_test:
      - { eval_time: 4m, alertname: WatchfireIntegrationAbsent, exp_alerts: [] }
      - eval_time: 20m
        alertname: WatchfireIntegrationAbsent
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket", "source": "envoy"}
            exp_annotations: { summary: "No integration reports for envoy at a:9946." }
  - name: WatchfireServersUnmatched
    interval: 1m
    input_series:
      - series: 'watchfire_servers_unmatched{instance="a:9946",job="watchfire",pop="ams"}'
        values: "3x30"
      - series: 'watchfire_servers_uncovered{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
    alert_rule_test:
      - { eval_time: 4m, alertname: WatchfireServersUnmatched, exp_alerts: [] }
      - eval_time: 20m
        alertname: WatchfireServersUnmatched
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "No verdict applies to 2 servers of the proxy at a:9946." }
  - name: WatchfireEditWaiting
    interval: 1m
    input_series:
      - series: 'watchfire_staged_edit_age_seconds{instance="a:9946",job="watchfire",pop="ams",source="envoy"}'
        values: "4000x30"
    alert_rule_test:
      - { eval_time: 4m, alertname: WatchfireEditWaiting, exp_alerts: [] }
      - eval_time: 20m
        alertname: WatchfireEditWaiting
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket", "source": "envoy"}
            exp_annotations: { summary: "An edit of envoy at a:9946 has waited for a reload for more than an hour." }
  - name: WatchfireProberUnhealthy
    interval: 1m
    input_series:
      - series: 'watchfire_prober_unhealthy{cause="stuck",instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireProberUnhealthy
        exp_alerts:
          - exp_labels: {"pop": "ams", "instance": "a:9946", "cause": "stuck", "severity": "ticket"}
            exp_annotations: { summary: "The agent at a:9946 is unable to probe origins (cause: stuck)." }
  - name: WatchfireHostFault
    interval: 1m
    input_series:
      - series: 'watchfire_host_fault{cause="link_lost",subject="br0",instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_host_fault{cause="neighbour_table_full",subject="",instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireHostFault
        exp_alerts:
          - exp_labels: {"pop": "ams", "instance": "a:9946", "cause": "link_lost", "subject": "br0", "severity": "ticket"}
            exp_annotations: { summary: "A fault of the server a:9946 drops its probes (cause: link_lost, br0)." }
  - name: WatchfireIntervalsStretched
    interval: 1m
    input_series:
      - series: 'watchfire_probe_interval_stretch_ratio{instance="a:9946",job="watchfire",pop="ams"}'
        values: "2x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireIntervalsStretched
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "The agent at a:9946 is over capacity and probes less often than configured." }
  - name: WatchfireProbesLate
    interval: 1m
    input_series:
      - series: 'watchfire_probes_total{result="not_measured",outcome="late",instance="a:9946",job="watchfire",pop="ams"}'
        values: "0+60x30"
      - series: 'watchfire_probes_started_total{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0+1000x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireProbesLate
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "The agent at a:9946 is running behind schedule and discards more than 1% of its probe results." }
  - name: WatchfireBraked
    interval: 1m
    input_series:
      - series: 'watchfire_braked{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x2 1x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireBraked
        exp_alerts:
          - exp_labels: {"pop": "ams", "severity": "page"}
            exp_annotations: { summary: "POP ams has suspended new Down verdicts because a mass failure suggests that its own uplink is broken." }
  - name: WatchfireConfigRefused
    interval: 1m
    input_series:
      - series: 'watchfire_config_refused{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireConfigRefused
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "The agent at a:9946 rejected a configuration change and is using the last valid content of the file." }
  - name: WatchfireConfigBehind
    interval: 1m
    input_series:
      - series: 'watchfire_members_behind_age_seconds{instance="a:9946",job="watchfire",pop="ams"}'
        values: "300+60x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireConfigBehind
        exp_alerts:
          - exp_labels: {"pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "Some agents in POP ams have had an outdated set of checks for more than 10 minutes." }
  - name: WatchfireFramesForged
    interval: 1m
    input_series:
      - series: 'watchfire_frames_refused_forged_total{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0+5x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireFramesForged
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "The agent at a:9946 is receiving gossip messages that fail authentication." }
  - name: WatchfireUnknownKey
    interval: 1m
    input_series:
      - series: 'watchfire_frames_refused_unknown_key_total{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0+5x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireUnknownKey
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "The agent at a:9946 is receiving gossip messages that are encrypted with a key that it does not have." }
  - name: WatchfireDuplicateName
    interval: 1m
    input_series:
      - series: 'watchfire_members_duplicate_name{member="c",address="c:7946",other_address="d:7946",instance="a:9946",job="watchfire",pop="ams"}'
        values: "1 1 stale"
      - series: 'watchfire_members_duplicate_name{member="c",address="c:7946",other_address="d:7946",instance="c:9946",job="watchfire",pop="ams"}'
        values: "1 1 stale"
    alert_rule_test:
      - eval_time: 4m
        alertname: WatchfireDuplicateName
        exp_alerts:
          - exp_labels: {"member": "c", "address": "c:7946", "other_address": "d:7946", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "Two servers use the name c: the member at c:7946, and the agent at d:7946." }
      - { eval_time: 8m, alertname: WatchfireDuplicateName, exp_alerts: [] }
  - name: WatchfireStateDirectorySlow
    interval: 1m
    input_series:
      - series: 'watchfire_state_directory_slow{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_state_directory_slow{instance="b:9946",job="watchfire",pop="ams"}'
        values: "0x7 1 0x20"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireStateDirectorySlow
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "Writes to the state directory of the agent at a:9946 are slow or do not finish." }
  - name: WatchfireHistoryIncomplete
    interval: 1m
    input_series:
      - series: 'watchfire_history_problem{instance="a:9946",job="watchfire",pop="ams"}'
        values: "1x30"
      - series: 'watchfire_history_problem{instance="b:9946",job="watchfire",pop="ams"}'
        values: "0x7 1 0x20"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireHistoryIncomplete
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "The agent at a:9946 cannot write its history of outages, or has found it damaged." }
  - name: WatchfireTableWritesFail
    interval: 1m
    input_series:
      - series: 'watchfire_table_writes_failed_total{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0 0 0 1x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireTableWritesFail
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "page"}
            exp_annotations: { summary: "The agent at a:9946 failed to write to its verdict table." }
  - name: WatchfireLogLost
    interval: 1m
    input_series:
      - series: 'watchfire_log_lines_lost_total{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0 0 0 7x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: WatchfireLogLost
        exp_alerts:
          - exp_labels: {"instance": "a:9946", "job": "watchfire", "pop": "ams", "severity": "ticket"}
            exp_annotations: { summary: "The agent at a:9946 dropped log lines because the log destination was too slow." }
  - name: WatchfireEventsUndelivered
    interval: 1m
    input_series:
      - series: 'watchfire_events_waiting{to="nats",instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x5 4+3x30"
    alert_rule_test:
      - { eval_time: 10m, alertname: WatchfireEventsUndelivered, exp_alerts: [] }
      - eval_time: 25m
        alertname: WatchfireEventsUndelivered
        exp_alerts:
          - exp_labels: { severity: ticket, to: nats, instance: "a:9946", job: watchfire, pop: ams }
            exp_annotations:
              summary: "The agent at a:9946 has had undelivered events for 15 minutes (destination: nats)."
  - name: WatchfireDownHidden
    interval: 1m
    input_series:
      - series: 'watchfire_origins_forced_over_down{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0x5 1x30"
    alert_rule_test:
      - { eval_time: 10m, alertname: WatchfireDownHidden, exp_alerts: [] }
      - eval_time: 20m
        alertname: WatchfireDownHidden
        exp_alerts:
          - exp_labels: { severity: ticket, pop: ams }
            exp_annotations:
              summary: "Origins in POP ams are failing their checks but still receive traffic because of a `watchfire origin up` override."
  - name: WatchfireOverrideForgotten
    interval: 1h
    input_series:
      - series: 'watchfire_override_oldest_age_seconds{instance="a:9946",job="watchfire",pop="ams"}'
        values: "0+3600x30"
    alert_rule_test:
      - { eval_time: 23h, alertname: WatchfireOverrideForgotten, exp_alerts: [] }
      - eval_time: 26h
        alertname: WatchfireOverrideForgotten
        exp_alerts:
          - exp_labels: { severity: ticket, pop: ams }
            exp_annotations:
              summary: "An override or a freeze has been active in POP ams for more than 24 hours."
  - name: WatchfireOriginDownLocally
    interval: 1m
    input_series:
      - series: 'watchfire_origin_local_down{origin="shop",source="192.0.2.1",reason="connect_timeout",instance="a:9946",pop="ams"}'
        values: "_x5 1x10"
    alert_rule_test:
      - { eval_time: 5m, alertname: WatchfireOriginDownLocally, exp_alerts: [] }
      - eval_time: 8m
        alertname: WatchfireOriginDownLocally
        exp_alerts:
          - exp_labels: { severity: ticket, origin: shop, source: 192.0.2.1, reason: connect_timeout, instance: "a:9946", pop: ams }
            exp_annotations:
              summary: "The server at a:9946 cannot reach origin shop from 192.0.2.1, although other servers can (reason: connect_timeout)."
  - name: WatchfireOriginUnmeasuredLocally
    interval: 1m
    input_series:
      - series: 'watchfire_origin_local_unmeasured{origin="shop",address="192.0.2.9:80",reason="net_unreachable",instance="a:9946",pop="ams"}'
        values: "_x5 1x10"
      - series: 'watchfire_origin_local_down{origin="shop",source="unknown",reason="net_unreachable",instance="a:9946",pop="ams"}'
        values: "_x5 1x10"
    alert_rule_test:
      - { eval_time: 8m, alertname: WatchfireOriginDownLocally, exp_alerts: [] }
      - { eval_time: 5m, alertname: WatchfireOriginUnmeasuredLocally, exp_alerts: [] }
      - eval_time: 8m
        alertname: WatchfireOriginUnmeasuredLocally
        exp_alerts:
          - exp_labels: { severity: ticket, origin: shop, address: "192.0.2.9:80", reason: net_unreachable, instance: "a:9946", pop: ams }
            exp_annotations:
              summary: "The server at a:9946 cannot probe origin shop at 192.0.2.9:80 because of a local problem, such as a missing route (reason: net_unreachable)."
  - name: WatchfireServerCutOff
    interval: 1m
    input_series:
      - series: 'watchfire_cut_off{instance="a:9946",pop="ams"}'
        values: "0x5 1x10"
    alert_rule_test:
      - { eval_time: 5m, alertname: WatchfireServerCutOff, exp_alerts: [] }
      - eval_time: 8m
        alertname: WatchfireServerCutOff
        exp_alerts:
          - exp_labels: { severity: page, instance: "a:9946", pop: ams }
            exp_annotations:
              summary: "The server at a:9946 reaches no origin, although other servers in POP ams do."
  - name: WatchfireVerdictsStalled
    interval: 1m
    input_series:
      - series: 'watchfire_gossip_fault{instance="a:9946",pop="ams",cause="transfer_stalled",member="edge-2",address="192.0.2.2:7946"}'
        values: "0x5 1x10"
    alert_rule_test:
      - { eval_time: 5m, alertname: WatchfireVerdictsStalled, exp_alerts: [] }
      - eval_time: 8m
        alertname: WatchfireVerdictsStalled
        exp_alerts:
          - exp_labels: { severity: ticket, instance: "a:9946", pop: ams, cause: transfer_stalled, member: edge-2 }
            exp_annotations:
              summary: "The verdicts of edge-2 do not reach the agent at a:9946 (cause: transfer_stalled)."
  - name: WatchfireNotAdmitted
    interval: 1m
    input_series:
      - series: 'watchfire_gossip_fault{instance="a:9946",pop="ams",cause="ignored",member="edge-2",address="192.0.2.2:7946"}'
        values: "0x5 1x10"
    alert_rule_test:
      - { eval_time: 5m, alertname: WatchfireNotAdmitted, exp_alerts: [] }
      - eval_time: 8m
        alertname: WatchfireNotAdmitted
        exp_alerts:
          - exp_labels: { severity: ticket, instance: "a:9946", pop: ams, cause: ignored }
            exp_annotations:
              summary: "POP ams answers the agent at a:9946, but has not admitted it (cause: ignored)."
  - name: WatchfireOriginDownUnscraped
    interval: 1m
    input_series:
      - { series: 'watchfire_checks{pop="missing",instance="1"}', values: "9x10" }
      - { series: 'watchfire_members{pop="missing",instance="1",state="alive"}', values: "2x10" }
      - { series: 'watchfire_origins_by_verdict{pop="missing",instance="1",verdict="up"}', values: "8x10" }
      - { series: 'watchfire_origins_by_verdict{pop="missing",instance="1",verdict="down"}', values: "1x10" }
      - { series: 'watchfire_checks{pop="exported",instance="1"}', values: "9x10" }
      - { series: 'watchfire_members{pop="exported",instance="1",state="alive"}', values: "2x10" }
      - { series: 'watchfire_origins_by_verdict{pop="exported",instance="1",verdict="up"}', values: "8x10" }
      - { series: 'watchfire_origins_by_verdict{pop="exported",instance="1",verdict="down"}', values: "1x10" }
      - { series: 'watchfire_origin_verdict{pop="exported",instance="1",origin="o",verdict="down",reason="bad_status"}', values: "1x10" }
      - { series: 'watchfire_checks{pop="local",instance="1"}', values: "9x10" }
      - { series: 'watchfire_members{pop="local",instance="1",state="alive"}', values: "2x10" }
      - { series: 'watchfire_origins_by_verdict{pop="local",instance="1",verdict="up"}', values: "8x10" }
      - { series: 'watchfire_origins_by_verdict{pop="local",instance="1",verdict="down"}', values: "1x10" }
      - { series: 'watchfire_origin_local_down{pop="local",instance="1",origin="l"}', values: "1x10" }
      - { series: 'watchfire_checks{pop="group",instance="1"}', values: "2x10" }
      - { series: 'watchfire_members{pop="group",instance="1",state="alive"}', values: "2x10" }
      - { series: 'watchfire_origins_by_verdict{pop="group",instance="1",verdict="down"}', values: "2x10" }
      - { series: 'watchfire_origin_groups_by_verdict{pop="group",instance="1",verdict="down"}', values: "1x10" }
      - { series: 'watchfire_origin_verdict{pop="group",instance="1",origin="g",verdict="down",reason="bad_status"}', values: "1x10" }
      - { series: 'watchfire_origin_verdict{pop="group",instance="1",origin="g/a",verdict="down",reason="bad_status"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, pop) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatchfireOriginDownUnscraped",pop="group"}', value: 1 }
          - { labels: '{alertname="WatchfireOriginDown",pop="group"}', value: 2 }
          - { labels: '{alertname="WatchfireOriginDownUnscraped",pop="missing"}', value: 1 }
          - { labels: '{alertname="WatchfireOriginDown",pop="exported"}', value: 1 }
          - { labels: '{alertname="WatchfireOriginDownLocally",pop="local"}', value: 1 }
  - name: a live member that is not scraped is no loss of coverage
    interval: 1m
    input_series:
      - { series: 'watchfire_checks{pop="a",instance="1"}', values: "9x10" }
      - { series: 'watchfire_members{pop="a",instance="1",state="alive"}', values: "2x10" }
      - { series: 'watchfire_origins_by_verdict{pop="a",instance="1",verdict="up"}', values: "9x10" }
      - { series: 'watchfire_origins_by_verdict{pop="a",instance="1",verdict="down"}', values: "0x10" }
      - { series: 'watchfire_checks_denied{pop="a",instance="1"}', values: "0x10" }
      - { series: 'watchfire_checks_probed{pop="a",instance="1"}', values: "4x10" }
    promql_expr_test:
      - expr: count by (alertname, pop) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
