# Each alert must fire for the cluster "bad" and for no other.
rule_files: [../../../../docs/alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'stele_problems{cluster="bad",code="node_down",severity="warning"}', values: 1x70}
      - {series: 'stele_problems{cluster="good",code="node_down",severity="warning"}', values: 0x69 1}
      - {series: 'stele_ready{cluster="bad",node="b"}', values: 1x50 stale}
      - {series: 'stele_link_up{cluster="bad",node="a",peer="b"}', values: 0x70}
      - {series: 'stele_ready{cluster="good",node="b"}', values: 1x70}
      - {series: 'stele_confirmations_total{cluster="bad",result="dissent"}', values: 0+1x70}
      - {series: 'stele_confirmations_total{cluster="good",result="confirmed"}', values: 0+1x70}
      - {series: 'stele_members_stray{cluster="bad"}', values: 1x70}
      - {series: 'stele_members_stray{cluster="good"}', values: 0x69 1}
      - {series: 'stele_log_damages_total{cluster="bad"}', values: 0+1x70}
      - {series: 'stele_log_damages_total{cluster="good"}', values: 5x70}
      - {series: 'stele_leaderless_seconds_total{cluster="bad"}', values: 0+7x70}
      - {series: 'stele_leaderless_seconds_total{cluster="good"}', values: 0+5x70}
      - {series: 'stele_history_errors_total{cluster="bad"}', values: 1x70}
      - {series: 'stele_history_errors_total{cluster="good"}', values: 0x70}
      - {series: 'stele_journal_stalls_total{cluster="bad"}', values: 0+1x70}
      - {series: 'stele_journal_stalls_total{cluster="good"}', values: 5x70}
      - {series: 'stele_leadership_lost_total{cluster="bad"}', values: 0+7x70}
      - {series: 'stele_leadership_lost_total{cluster="good"}', values: 0+5x70}
      - {series: 'stele_proposals_overloaded_total{cluster="bad"}', values: 0+1x70}
      - {series: 'stele_proposals_overloaded_total{cluster="good"}', values: 5x70}
      - {series: 'stele_journal_sync_seconds_bucket{cluster="bad",le="1"}', values: 0+9x70}
      - {series: 'stele_journal_sync_seconds_bucket{cluster="bad",le="+Inf"}', values: 0+9x70}
      - {series: 'stele_journal_sync_seconds_bucket{cluster="good",le="0.1"}', values: 0+9x70}
      - {series: 'stele_journal_sync_seconds_bucket{cluster="good",le="+Inf"}', values: 0+9x70}
      - {series: 'stele_transport_reconnects_total{cluster="bad"}', values: 0+7x70}
      - {series: 'stele_transport_reconnects_total{cluster="good"}', values: 0+5x70}
      - {series: 'stele_transport_refused_total{cluster="bad"}', values: 0+1x70}
      - {series: 'stele_transport_refused_total{cluster="good"}', values: 5x70}
      - {series: 'stele_transport_corrupt_total{cluster="bad"}', values: 0+1x70}
      - {series: 'stele_transport_corrupt_total{cluster="good"}', values: 5x70}
      - {series: 'stele_events_panicked_total{cluster="bad"}', values: 0+1x70}
      - {series: 'stele_events_panicked_total{cluster="good"}', values: 5x70}
      - {series: 'stele_ingress_corrupt_files{cluster="bad"}', values: 0+1x70}
      - {series: 'stele_ingress_corrupt_files{cluster="good"}', values: 0x70}
      - {series: 'stele_queue_removed_total{cluster="bad"}', values: 0+1x70}
      - {series: 'stele_queue_removed_total{cluster="good"}', values: 5x70}
      # The lagging group's coordinator changes while the alert is pending.
      - {series: 'stele_queue_oldest_job_age_seconds{cluster="bad",topic="t",queue="q"}', values: 0+60x70}
      - {series: 'stele_queue_oldest_job_age_seconds{cluster="good",topic="t",queue="q"}', values: 3600x70}
      - {series: 'stele_consumer_lag{cluster="bad",node="a",consumer_group="g"}', values: 0x49 100001x12 stale}
      - {series: 'stele_consumer_lag{cluster="bad",node="b",consumer_group="g"}', values: _x63 100001x7}
      - {series: 'stele_consumer_lag{cluster="good",consumer_group="g"}', values: 100000x60 200000x9}
      - {series: 'stele_consumer_lag{cluster="good",consumer_group="+other"}', values: 200000x70}
      - {series: 'stele_fanout_lost_total{cluster="bad"}', values: 0+1x70}
      - {series: 'stele_fanout_lost_total{cluster="good"}', values: 5x70}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="SteleProblem",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleClusterDown",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleNodeMissing",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleMetadataCorrupt",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleStrayVoter",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleDiskCorruption",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleMetadataLeaderless",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleSyncedDataLost",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleDiskStalls",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleLeadershipUnstable",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleOverloaded",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleDiskSlow",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleConnectionsDropping",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleHandshakeRefused",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleNetworkCorruption",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleCallbackPanicked",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleIngressCorrupt",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleQueueLostRecords",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleQueueLagging",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleConsumerLagging",cluster="bad"}', value: 1}
          - {labels: '{alertname="SteleFanoutLostRecords",cluster="bad"}', value: 1}
