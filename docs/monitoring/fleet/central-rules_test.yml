# Unit tests for central-rules.yml. Run them with `promtool test rules central-rules_test.yml`.
rule_files: [central-rules.yml]
tests:
  - name: one POP of three is no majority
    interval: 1m
    input_series:
      - { series: 'pop:watchfire_agents{fleet="f",pop="a"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="b"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="c"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="c"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="c"}', values: "0x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",origin="o",tenant="t",verdict="down"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, tenant) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
  - name: a braked POP and an Unknown verdict do not count as Up
    interval: 1m
    input_series:
      - { series: 'pop:watchfire_agents{fleet="f",pop="a"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="b"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="b"}', values: "1x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="c"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="c"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="c"}', values: "0x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",origin="o",tenant="t",verdict="down"}', values: "1x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="c",origin="o",tenant="t",verdict="unknown"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, tenant) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatchfireFleetOriginDown",tenant="t"}', value: 1 }
  - name: a POP that leaves origins out does not count as Up
    interval: 1m
    input_series:
      - { series: 'pop:watchfire_agents{fleet="f",pop="a"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="b"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="b"}', values: "7x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="c"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="c"}', values: "1x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="c"}', values: "0x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",origin="o",tenant="t",verdict="down"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, tenant) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatchfireFleetOriginDown",tenant="t"}', value: 1 }
          - { labels: '{alertname="WatchfirePopIncomplete",pop="b"}', value: 1 }
  - name: different tenants give one alert
    interval: 1m
    input_series:
      - { series: 'pop:watchfire_agents{fleet="f",pop="a"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="b"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="c"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="c"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="c"}', values: "0x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",origin="o",tenant="t",verdict="down"}', values: "1x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="b",origin="o",tenant="t",verdict="down"}', values: "1x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="c",origin="o",tenant="u",verdict="down"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, tenant) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatchfireFleetOriginDown",tenant="t"}', value: 1 }
  - name: the last series of a dead Prometheus do not count
    interval: 1m
    input_series:
      - { series: 'pop:watchfire_agents{fleet="f",pop="a"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="b"}', values: "4x6" }
      - { series: 'pop:watchfire_held{fleet="f",pop="b"}', values: "0x6" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="b"}', values: "0x6" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="c"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="c"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="c"}', values: "0x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",origin="o",tenant="t",verdict="down"}', values: "1x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="b",origin="o",tenant="t",verdict="down"}', values: "1x6" }
    promql_expr_test:
      - expr: count by (alertname, pop, tenant) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatchfirePopSilent",pop="b"}', value: 1 }
  - name: two Prometheus servers count as one POP, even if their labels differ
    interval: 1m
    input_series:
      - { series: 'pop:watchfire_agents{fleet="f",pop="a",replica="0"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a",replica="0"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a",replica="0"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="a",replica="1"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a",replica="1"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a",replica="1"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="b"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",replica="0",origin="o",tenant="t",verdict="down",reason="bad_status"}', values: "1x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",replica="1",origin="o",tenant="u",verdict="down",reason="not_http"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, tenant) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: sum(fleet_origin:watchfire_down_pops)
        eval_time: 10m
        exp_samples:
          - { labels: '{}', value: 1 }
      - expr: sum(fleet_origin:watchfire_up_pops)
        eval_time: 10m
        exp_samples:
          - { labels: '{}', value: 1 }
      - expr: sum(fleet_pop:watchfire_origins_lost)
        eval_time: 10m
        exp_samples:
          - { labels: '{}', value: 1 }
  - name: the last series of a dead replica do not count
    interval: 1m
    input_series:
      - { series: 'pop:watchfire_agents{fleet="f",pop="a",replica="0"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a",replica="0"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a",replica="0"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="a",replica="1"}', values: "4x6" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a",replica="1"}', values: "0x6" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a",replica="1"}', values: "0x6" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",replica="1",origin="o",tenant="t",verdict="down",reason="bad_status"}', values: "1x6" }
    promql_expr_test:
      - expr: count by (alertname, pop, tenant) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
  - name: a POP with unscraped origins does not count as Up
    interval: 1m
    input_series:
      - { series: 'pop:watchfire_agents{fleet="f",pop="a"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_unscraped{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="b"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="b"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_unscraped{fleet="f",pop="b"}', values: "1x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",origin="o",tenant="t",verdict="down",reason="bad_status"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, tenant) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatchfireFleetOriginDown",tenant="t"}', value: 1 }
  - name: one replica that scrapes every agent is enough
    interval: 1m
    input_series:
      - { series: 'pop:watchfire_agents{fleet="f",pop="a"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="a"}', values: "0x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="b",replica="0"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="b",replica="0"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="b",replica="0"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_unscraped{fleet="f",pop="b",replica="0"}', values: "1x10" }
      - { series: 'pop:watchfire_agents{fleet="f",pop="b",replica="1"}', values: "4x10" }
      - { series: 'pop:watchfire_held{fleet="f",pop="b",replica="1"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_left_out{fleet="f",pop="b",replica="1"}', values: "0x10" }
      - { series: 'pop:watchfire_origins_unscraped{fleet="f",pop="b",replica="1"}', values: "0x10" }
      - { series: 'pop:watchfire_origin_not_up{fleet="f",pop="a",origin="o",tenant="t",verdict="down",reason="bad_status"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, tenant) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
