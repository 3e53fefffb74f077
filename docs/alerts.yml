# Prometheus alert rules for Stele. The thresholds are starting points.
# SteleProblem fires for every code in reference/problems.md, with its severity, on members and clients, unless the problem is accepted.
# The others cover what has none.
# The labels job and namespace keep apart clusters of one name, such as staging and production. If yours differ in
# another label, add it to each "by" and "on".
groups:
  - name: stele
    rules:
      - alert: SteleProblem
        expr: max by (job, namespace, cluster, code, severity) (stele_problems) > 0
        for: 5m
        annotations:
          summary: "Cluster {{ $labels.cluster }} has the problem {{ $labels.code }}. `stele health` says what to do."
      # Nodes report their own problems, so this rule covers the case that none is left to do so.
      - alert: SteleClusterDown
        expr: |
          max by (job, namespace, cluster) (max_over_time(stele_ready[25h])) == 1
          unless max by (job, namespace, cluster) (max_over_time(stele_ready[2m])) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has no node that is ready and exports metrics. If you removed the cluster, or changed its job or namespace, silence this alert for 25 hours."
      # The other members stop exporting a link to a node once it has left the cluster.
      - alert: SteleNodeMissing
        expr: |
          max by (job, namespace, cluster, node) (present_over_time(stele_ready[25h]))
          and on (job, namespace, cluster, node) label_replace(max by (job, namespace, cluster, peer) (stele_link_up), "node", "$1", "peer", "(.+)")
          unless on (job, namespace, cluster, node) stele_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is still a member, but has stopped exporting metrics."
      - alert: SteleMetadataCorrupt
        expr: increase(stele_confirmations_total{result="dissent"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} found corrupt metadata on a member. Its log names the member."
      - alert: SteleStrayVoter
        expr: max by (job, namespace, cluster) (stele_members_stray) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has a voter without a member record. Call Forget for Cluster.Strays."
      - alert: SteleDiskCorruption
        expr: increase(stele_log_damages_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has a disk that corrupts data. Replace the disk."
      - alert: SteleMetadataLeaderless
        expr: rate(stele_leaderless_seconds_total[5m]) > 0.1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} has no metadata leader over 10% of the time."
      - alert: SteleSyncedDataLost
        expr: stele_history_errors_total > 0
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} detected a disk that lost synced data. See docs/recovery.md."
      - alert: SteleDiskStalls
        expr: increase(stele_journal_stalls_total[1h]) > 2
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has a disk that hangs."
      - alert: SteleLeadershipUnstable
        expr: rate(stele_leadership_lost_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} keeps losing leadership. Check disks and network."
      - alert: SteleOverloaded
        expr: rate(stele_proposals_overloaded_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} receives writes faster than it can replicate them."
      - alert: SteleDiskSlow
        expr: histogram_quantile(0.99, rate(stele_journal_sync_seconds_bucket[5m])) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has a slow journal disk."
      - alert: SteleConnectionsDropping
        expr: rate(stele_transport_reconnects_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} keeps losing connections."
      - alert: SteleHandshakeRefused
        expr: increase(stele_transport_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} rejected an unknown peer, or one with a different cluster name, TLS setup or release."
      - alert: SteleNetworkCorruption
        expr: increase(stele_transport_corrupt_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} received corrupt data from the network."
      - alert: SteleCallbackPanicked
        expr: increase(stele_events_panicked_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has an event callback that panicked."
      - alert: SteleIngressCorrupt
        expr: stele_ingress_corrupt_files > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has corrupt ingress files and may have lost accepted records."
      - alert: SteleQueueLostRecords
        expr: increase(stele_queue_removed_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} removed records before a queue finished their jobs. Raise Retention.Bytes or add workers."
      - alert: SteleQueueLagging
        expr: max by (job, namespace, cluster, topic, queue) (stele_queue_oldest_job_age_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.queue }} of {{ $labels.topic }} has a job that is over an hour old. It may be paused, failing or short of workers."
      - alert: SteleConsumerLagging
        expr: max by (job, namespace, cluster, consumer_group) (stele_consumer_lag{consumer_group!="+other"}) > 100000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Consumer group {{ $labels.consumer_group }} is not keeping up. Add consumers, or delete the group if it is unused."
      - alert: SteleFanoutLostRecords
        expr: increase(stele_fanout_lost_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} removed records before they were copied to a child topic."
