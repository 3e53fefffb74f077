# What fires when nodes stop exporting metrics.
rule_files: [../../../../docs/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a total outage is critical within five minutes, and for a day
    interval: 1m
    input_series:
      # The last samples are at 10m. A failed scrape marks a series as stale, but a lost agent does not.
      - {series: 'stele_ready{cluster="gone",node="a"}', values: 1x10 stale}
      - {series: 'stele_ready{cluster="gone",node="b"}', values: 1x10 stale}
      - {series: 'stele_ready{cluster="silent",node="a"}', values: 1x10}
      - {series: 'stele_ready{cluster="stuck",node="a"}', values: 1x10 0x1500}
      - {series: 'stele_ready{cluster="back",node="a"}', values: 1x10 stale _x8 1x1500}
      - {series: 'stele_ready{cluster="restarted",node="a"}', values: 1x10 stale _ 1x1500}
      - {series: 'stele_ready{cluster="not-initialized",node="a"}', values: 0x1500}
    promql_expr_test:
      - expr: count by (alertname, cluster, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="SteleClusterDown",cluster="gone",severity="critical"}', value: 1}
          - {labels: '{alertname="SteleClusterDown",cluster="silent",severity="critical"}', value: 1}
          - {labels: '{alertname="SteleClusterDown",cluster="stuck",severity="critical"}', value: 1}
          - {labels: '{alertname="SteleClusterDown",cluster="back",severity="critical"}', value: 1}
      # The number of minutes from 16m to 24h15m in which each has fired.
      - expr: sum by (cluster) (count_over_time(ALERTS{alertstate="firing"}[23h59m30s]))
        eval_time: 24h15m
        exp_samples:
          - {labels: '{cluster="gone"}', value: 1440}
          - {labels: '{cluster="silent"}', value: 1440}
          - {labels: '{cluster="stuck"}', value: 1440}
          - {labels: '{cluster="back"}', value: 4}
      - expr: count_over_time(ALERTS{alertstate="firing",cluster="restarted"}[1d])
        eval_time: 1h
        exp_samples: []

  - name: only a node that is still a member is missed
    interval: 1m
    input_series:
      - {series: 'stele_ready{cluster="c",node="stays"}', values: 1x130}
      - {series: 'stele_link_up{cluster="c",node="stays",peer="stays"}', values: 1x130}
      # A rollout replaces one pod, whose successor is scraped only once it has copied its data.
      - {series: 'stele_ready{cluster="c",node="left"}', values: 1x20 stale}
      - {series: 'stele_link_up{cluster="c",node="left",peer="left"}', values: 1x20 stale}
      - {series: 'stele_link_up{cluster="c",node="stays",peer="left"}', values: 1x20 stale}
      - {series: 'stele_ready{cluster="c",node="new"}', values: _x20 1x110}
      - {series: 'stele_link_up{cluster="c",node="stays",peer="new"}', values: _x5 1x125}
      - {series: 'stele_ready{cluster="c",node="restarted"}', values: 1x20 stale _x2 1x110}
      - {series: 'stele_link_up{cluster="c",node="stays",peer="restarted"}', values: 1x20 0x2 1x110}
      - {series: 'stele_ready{cluster="c",node="crashed"}', values: 1x20 stale}
      - {series: 'stele_link_up{cluster="c",node="stays",peer="crashed"}', values: 1x20 0x110}
      - {series: 'stele_ready{cluster="c",node="not-scraped"}', values: 1x20 stale}
      - {series: 'stele_link_up{cluster="c",node="stays",peer="not-scraped"}', values: 1x130}
      # Another cluster has a member with the name of the one that has left.
      - {series: 'stele_ready{cluster="other",node="left"}', values: 1x130}
      - {series: 'stele_link_up{cluster="other",node="left",peer="left"}', values: 1x130}
    promql_expr_test:
      # The number of minutes in which each has fired: from 26m on.
      - expr: sum by (alertname, cluster, node) (count_over_time(ALERTS{alertstate="firing"}[3h]))
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="SteleNodeMissing",cluster="c",node="crashed"}', value: 95}
          - {labels: '{alertname="SteleNodeMissing",cluster="c",node="not-scraped"}', value: 95}

  - name: a healthy cluster of the same name hides no outage
    interval: 1m
    input_series:
      - {series: 'stele_ready{job="shop",namespace="production",cluster="shop",node="a"}', values: 1x10 stale}
      - {series: 'stele_ready{job="shop",namespace="staging",cluster="shop",node="a"}', values: 1x30}
      - {series: 'stele_ready{job="production",cluster="mail",node="a"}', values: 1x30}
      - {series: 'stele_ready{job="production",cluster="mail",node="b"}', values: 1x10 stale}
      - {series: 'stele_link_up{job="production",cluster="mail",node="a",peer="b"}', values: 0x30}
      - {series: 'stele_ready{job="staging",cluster="mail",node="b"}', values: 1x30}
    promql_expr_test:
      - expr: count by (alertname, job, namespace, node) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="SteleClusterDown",job="shop",namespace="production"}', value: 1}
          - {labels: '{alertname="SteleNodeMissing",job="production",node="b"}', value: 1}
