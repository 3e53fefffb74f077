# Prometheus alert rules for Stele. The thresholds are starting points.
groups:
  - name: stele
    rules:
      - alert: SteleNodeNotReady
        expr: stele_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} cannot serve. Node.Readiness gives the reason."
      - alert: SteleProblem
        expr: max by (cluster, code, severity) (stele_problems) > 0
        for: 5m
        annotations:
          summary: "Cluster {{ $labels.cluster }} has the problem {{ $labels.code }}. See docs/problems.md."
      - alert: SteleNodeMissing
        expr: max by (cluster, node) (present_over_time(stele_ready[1h])) unless on (cluster, node) stele_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} stopped exporting metrics within the last hour."
      - alert: SteleReplicaFailed
        expr: stele_replicas_failed > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has a replica that stopped or cannot be opened. See Status().Partitions."
      - alert: SteleMemberDead
        expr: max by (cluster) (stele_members_dead) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has a dead member. Restart or decommission it."
      - alert: SteleUnderReplicated
        expr: max by (cluster) (stele_partitions_under_replicated) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has partitions with too few replicas on live nodes."
      - alert: SteleVotersUnresponsive
        expr: max by (cluster) (stele_members_spared) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has an unresponsive majority of voters."
      - alert: SteleDecommissionBlocked
        expr: max by (cluster) (stele_members_blocked) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has a decommission that waits for an operator. See Node.Decommissions."
      - alert: SteleMetadataCorrupt
        expr: increase(stele_confirmations_total{result="dissent"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} found corrupt metadata on a member. Its log names the member."
      - alert: SteleMetadataSplit
        expr: increase(stele_metadata_checks_total{result="split"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} found that no majority agrees on the metadata. No node can join."
      - alert: SteleDataQuarantined
        expr: stele_quarantined_directories{kind!~"deleted|moved-away"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} holds data that needs an operator's decision. See Node.Quarantine."
      - alert: SteleNodeFenced
        expr: stele_fenced == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} was left behind by a forced recovery. Node.Readiness says whether to apply a plan or empty the directory."
      - alert: SteleFencedPeerRunning
        expr: increase(stele_fenced_peers_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} was contacted by a node from before a forced recovery. See its log."
      - alert: SteleRivalCluster
        expr: increase(stele_rival_peers_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} found that two recoveries created two clusters. Abandon one."
      - alert: SteleLinkBroken
        expr: stele_link_relayed == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} reaches {{ $labels.peer }} only through another node. Check the network between them."
      - alert: SteleMemberImpaired
        expr: max by (cluster, reason) (stele_members_impaired) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A member of {{ $labels.cluster }} gets no new replicas: {{ $labels.reason }}. See Node.Members."
      - alert: SteleMoveStuck
        expr: max by (cluster) (stele_moves_stuck) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A replica move in {{ $labels.cluster }} makes no progress. See the status page."
      - alert: SteleStrayVoter
        expr: max by (cluster) (stele_members_stray) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has a voter without a member record. Call Forget for Cluster.Strays."
      - alert: SteleDiskCorruption
        expr: increase(stele_log_damages_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has a disk that corrupts data. Replace the disk."
      - alert: SteleLogUnrepaired
        expr: stele_logs_damaged > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} has corrupt entries that no other replica can supply."
      - alert: SteleReplicaSilent
        expr: stele_replicas_silent > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} leads a partition with a replica that does not respond."
      - alert: SteleMetadataLeaderless
        expr: rate(stele_leaderless_seconds_total[5m]) > 0.1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} has no metadata leader over 10% of the time."
      - alert: SteleReplicaLagging
        expr: stele_replication_lag_entries > 100000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} leads a partition with a replica that is not keeping up."
      - alert: SteleRetentionPaused
        expr: stele_retention_waits > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} cannot apply retention. See Status().Partitions."
      - alert: SteleClocksDisagree
        expr: stele_clocks_disagree == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has a wrong clock, or no majority of the clocks agrees. Check their synchronization."
      - alert: SteleDiskFull
        expr: stele_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} rejects writes. Free some disk space."
      - alert: SteleSyncedDataLost
        expr: stele_history_errors_total > 0
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} detected a disk that lost synced data. See docs/recovery.md."
      - alert: SteleDiskStalls
        expr: increase(stele_journal_stalls_total[1h]) > 2
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has a journal disk that hangs."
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
      - alert: SteleCallbackBlocked
        expr: stele_events_running_seconds > 60
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has an event callback that blocks all later events."
      - alert: SteleIngressStuck
        expr: increase(stele_ingress_delivery_failures_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} cannot deliver accepted records, which exist only on its disk."
      - alert: SteleTransactionsStuck
        expr: increase(stele_transaction_delivery_failures_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} cannot deliver committed transactions."
      - alert: SteleIngressCorrupt
        expr: stele_ingress_corrupt_files > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has corrupt ingress files and may have lost accepted records."
      - alert: SteleQueueLostRecords
        expr: increase(stele_queue_removed_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} removed records before a queue settled their jobs. Raise Retention.Bytes or add workers."
      - alert: SteleQueueLagging
        expr: max by (cluster, topic, queue) (stele_queue_oldest_job_age_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.queue }} of {{ $labels.topic }} has a job that is over an hour old. It may be paused, failing or short of workers."
      - alert: SteleConsumerLagging
        expr: max by (cluster, consumer_group) (stele_consumer_lag{consumer_group!="+other"}) > 100000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Consumer group {{ $labels.consumer_group }} is not keeping up. Add consumers, or delete the group if it is unused."
      - alert: SteleStateMachineFailed
        expr: stele_state_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "The state machine in {{ $labels.topic }} has stopped on node {{ $labels.node }}."
      - alert: SteleFanoutLostRecords
        expr: increase(stele_fanout_lost_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} removed records before they were copied to a child topic."
      - alert: SteleArchiveBehind
        expr: min by (cluster) (stele_archive_behind) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The archive of {{ $labels.cluster }} has stopped advancing. `stele archive status` has the reason."
      - alert: SteleArchiveBroken
        expr: max by (cluster) (increase(stele_archive_breaks_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.cluster }} has missed records or lost objects, or has started a new history."
      - alert: SteleArchiveUpkeepFailing
        expr: min by (cluster) (stele_archive_upkeep_failing) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.cluster }} needs attention, as when a full backup or a deletion fails. See `stele archive status`."
