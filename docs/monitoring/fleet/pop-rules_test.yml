# Unit tests for pop-rules.yml. Run them with `promtool test rules pop-rules_test.yml`.
rule_files: [pop-rules.yml]
tests:
  - name: only the failures of a live member that is not scraped are missing
    interval: 1m
    input_series:
      - { series: 'watchfire_origins{pop="missing",instance="1"}', values: "9x10" }
      - { series: 'watchfire_members{pop="missing",instance="1",state="alive"}', values: "2x10" }
      - { series: 'watchfire_origins_by_verdict{pop="missing",instance="1",verdict="up"}', values: "6x10" }
      - { series: 'watchfire_origins_by_verdict{pop="missing",instance="1",verdict="down"}', values: "3x10" }
      - { series: 'watchfire_origin_verdict{pop="missing",instance="1",origin="o",verdict="down",reason="bad_status"}', values: "1x10" }
      - { series: 'watchfire_origins{pop="exported",instance="1"}', values: "9x10" }
      - { series: 'watchfire_members{pop="exported",instance="1",state="alive"}', values: "2x10" }
      - { series: 'watchfire_origins_by_verdict{pop="exported",instance="1",verdict="up"}', values: "8x10" }
      - { series: 'watchfire_origins_by_verdict{pop="exported",instance="1",verdict="down"}', values: "1x10" }
      - { series: 'watchfire_origin_verdict{pop="exported",instance="1",origin="o",verdict="down",reason="bad_status"}', values: "1x10" }
      - { series: 'watchfire_origins{pop="scraped",instance="1"}', values: "9x10" }
      - { series: 'watchfire_members{pop="scraped",instance="1",state="alive"}', values: "1x10" }
      - { series: 'watchfire_origins_by_verdict{pop="scraped",instance="1",verdict="up"}', values: "8x10" }
      - { series: 'watchfire_origins_by_verdict{pop="scraped",instance="1",verdict="down"}', values: "1x10" }
      - { series: 'watchfire_origins{pop="local",instance="1"}', values: "9x10" }
      - { series: 'watchfire_members{pop="local",instance="1",state="alive"}', values: "2x10" }
      - { series: 'watchfire_origins_by_verdict{pop="local",instance="1",verdict="up"}', values: "8x10" }
      - { series: 'watchfire_origins_by_verdict{pop="local",instance="1",verdict="down"}', values: "1x10" }
      - { series: 'watchfire_origin_local_down{pop="local",instance="1",origin="l"}', values: "1x10" }
    promql_expr_test:
      - expr: sum by (pop) (pop:watchfire_origins_unscraped)
        eval_time: 10m
        exp_samples:
          - { labels: '{pop="missing"}', value: 2 }
          - { labels: '{pop="exported"}', value: 0 }
          - { labels: '{pop="scraped"}', value: 0 }
          - { labels: '{pop="local"}', value: 0 }
  - name: a local Down counts as Up
    interval: 1m
    input_series:
      - { series: 'watchfire_origins{pop="a",instance="1"}', values: "9x10" }
      - { series: 'watchfire_members{pop="a",instance="1",state="alive"}', values: "1x10" }
      - { series: 'watchfire_origins_by_verdict{pop="a",instance="1",verdict="up"}', values: "8x10" }
      - { series: 'watchfire_origins_by_verdict{pop="a",instance="1",verdict="down"}', values: "1x10" }
      - { series: 'watchfire_origin_local_down{pop="a",instance="1",origin="l"}', values: "1x10" }
    promql_expr_test:
      - expr: sum by (verdict) (pop:watchfire_origins)
        eval_time: 10m
        exp_samples:
          - { labels: '{verdict="up"}', value: 9 }
          - { labels: '{verdict="down"}', value: 0 }
  - name: the remote write works
    interval: 1m
    input_series:
      - { series: 'up{job="watchfire",pop="a",instance="1"}', values: "1x10" }
      - { series: 'watchfire_origin_verdict{pop="a",instance="1",origin="o",verdict="down",reason="bad_status"}', values: "1x10" }
      - { series: 'up{job="watchfire-prometheus"}', values: "1x10" }
      - { series: 'prometheus_remote_storage_queue_highest_sent_timestamp_seconds{remote_name="watchfire-fleet"}', values: "0+60x10" }
      - { series: 'prometheus_remote_storage_samples_total{remote_name="watchfire-fleet"}', values: "0+10x10" }
      - { series: 'prometheus_remote_storage_samples_failed_total{remote_name="watchfire-fleet"}', values: "0x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, remote_write) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
  - name: the receiver has never been reachable
    interval: 1m
    input_series:
      - { series: 'up{job="watchfire",pop="a",instance="1"}', values: "1x10" }
      - { series: 'watchfire_origin_verdict{pop="a",instance="1",origin="o",verdict="down",reason="bad_status"}', values: "1x10" }
      - { series: 'up{job="watchfire-prometheus"}', values: "1x10" }
      - { series: 'prometheus_remote_storage_queue_highest_sent_timestamp_seconds{remote_name="watchfire-fleet"}', values: "0x10" }
      - { series: 'prometheus_remote_storage_samples_total{remote_name="watchfire-fleet"}', values: "0+10x10" }
      - { series: 'prometheus_remote_storage_samples_failed_total{remote_name="watchfire-fleet"}', values: "0x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, remote_write) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatchfireOriginDown",pop="a",remote_write="failing"}', value: 1 }
          - { labels: '{alertname="WatchfireRemoteWriteFailing",pop="a"}', value: 1 }
  - name: the receiver rejects every sample
    interval: 1m
    input_series:
      - { series: 'up{job="watchfire",pop="a",instance="1"}', values: "1x10" }
      - { series: 'watchfire_origin_verdict{pop="a",instance="1",origin="o",verdict="down",reason="bad_status"}', values: "1x10" }
      - { series: 'up{job="watchfire-prometheus"}', values: "1x10" }
      - { series: 'prometheus_remote_storage_queue_highest_sent_timestamp_seconds{remote_name="watchfire-fleet"}', values: "0+60x10" }
      - { series: 'prometheus_remote_storage_samples_total{remote_name="watchfire-fleet"}', values: "0+10x10" }
      - { series: 'prometheus_remote_storage_samples_failed_total{remote_name="watchfire-fleet"}', values: "0+10x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, remote_write) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatchfireOriginDown",pop="a",remote_write="failing"}', value: 1 }
          - { labels: '{alertname="WatchfireRemoteWriteFailing",pop="a"}', value: 1 }
  - name: Prometheus cannot scrape itself
    interval: 1m
    input_series:
      - { series: 'up{job="watchfire",pop="a",instance="1"}', values: "1x10" }
      - { series: 'watchfire_origin_verdict{pop="a",instance="1",origin="o",verdict="down",reason="bad_status"}', values: "1x10" }
      - { series: 'up{job="watchfire-prometheus"}', values: "0x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, remote_write) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="WatchfireOriginDown",pop="a",remote_write="failing"}', value: 1 }
          - { labels: '{alertname="WatchfireRemoteWriteFailing",pop="a"}', value: 1 }
  - name: the configuration does not watch the link
    interval: 1m
    input_series:
      - { series: 'up{job="watchfire",pop="a",instance="1"}', values: "1x10" }
      - { series: 'watchfire_origin_verdict{pop="a",instance="1",origin="o",verdict="down",reason="bad_status"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, pop, remote_write) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
