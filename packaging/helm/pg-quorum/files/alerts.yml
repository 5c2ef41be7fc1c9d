# Prometheus rules for the questions of quorumctl doctor. Scrape all storage nodes as the job pg_quorum.
groups:
  - name: pg_quorum
    rules:
      # The members of the newest membership that vote and have pages. Idle segments are closed, and have no metrics.
      - record: pg_quorum:copies
        expr: >-
          sum by (volume) (
            pg_quorum_active * (pg_quorum_indexed_lsn > bool 0) * (1 - pg_quorum_left_behind)
            and pg_quorum_membership_version == on (volume) group_left max by (volume) (pg_quorum_membership_version)
          )
      - record: pg_quorum:writer_alive
        expr: max by (volume) (pg_quorum_writer_alive)
      # A follower has a relay in place of a writer.
      - record: pg_quorum:in_use
        expr: max by (volume) (pg_quorum_is_follower) == 1 or pg_quorum:writer_alive

      - alert: PgQuorumMetricsMissing
        expr: absent(pg_quorum_disk_free_bytes)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No storage node reports metrics, so nothing is known."
          remedy: Start the nodes with --metrics, and scrape them as the job pg_quorum.

      - alert: PgQuorumNodeDown
        expr: up{job="pg_quorum"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          remedy: Start the node, or replace it with quorumctl node replace.

      - alert: PgQuorumCopiesMissing
        expr: pg_quorum:copies < 6 and on (volume) pg_quorum:in_use == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} has {{ $value }} of 6 copies."
          remedy: Start the missing nodes, or add spare ones to pg_quorum.nodes.

      - alert: PgQuorumQuorumAtRisk
        expr: pg_quorum:copies < 5 and on (volume) max_over_time(pg_quorum:in_use[10m]) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Volume {{ $labels.volume }} has {{ $value }} copies, and commits need 4."
          remedy: Start the missing nodes. If three are lost for good, run quorumctl volume rebuild.

      - alert: PgQuorumZoneIndispensable
        expr: max by (volume) (pg_quorum_indispensable_zones) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The loss of one zone would stop the commits of volume {{ $labels.volume }}."
          remedy: Move a member to another zone with quorumctl node replace.

      - alert: PgQuorumNoWriter
        expr: pg_quorum:in_use == 0 and on (volume) pg_quorum_replica_priority
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Volume {{ $labels.volume }} has replicas, but no writer."
          remedy: Start the writer, or run quorumctl failover --to NAME.

      - alert: PgQuorumNoFitSuccessor
        expr: max by (volume) (pg_quorum_fit_successors) == 0 and on (volume) pg_quorum:writer_alive == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "No replica would take over volume {{ $labels.volume }}."
          remedy: Run quorumctl failover --check for the reasons.

      - alert: PgQuorumReplicaWaiting
        expr: max by (volume, replica) (pg_quorum_replica_state{state="waiting"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.replica }} gets no log."
          remedy: Run quorumctl replica list for the reason.

      - alert: PgQuorumSettingsDiffer
        expr: max by (volume) (pg_quorum_servers_with_other_settings) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A server of volume {{ $labels.volume }} has other settings or access rules than the volume."
          remedy: See quorum.setting_differences on the server that quorumctl doctor names.

      - alert: PgQuorumNotArchived
        expr: max by (volume) (pg_quorum_archive_missing) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Not all nodes archive volume {{ $labels.volume }}."
          remedy: Give all nodes the same --archive.

      - alert: PgQuorumArchiveFailing
        expr: max by (volume) (pg_quorum_archive_problem) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The archive of volume {{ $labels.volume }} fails or lags."
          remedy: Run quorumctl archive status, and check that node's mount and credentials.

      - alert: PgQuorumArchiveNotRestorable
        expr: max by (volume) (pg_quorum_archive_restorable) == 0 or min by (volume) (pg_quorum_archive_gaps) > 0
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "The archive of volume {{ $labels.volume }} lacks a snapshot or WAL."
          remedy: Run quorumctl archive verify.

      - alert: PgQuorumFollowerNotStreaming
        expr: max by (follower) (pg_quorum_follower_state{state="streaming"}) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Follower {{ $labels.follower }} gets no log."
          remedy: Run quorumctl doctor in its region, and check its relay and the link between the regions.

      - alert: PgQuorumFollowerCannotContinue
        expr: max by (follower) (pg_quorum_follower_state{state=~"diverged|gap"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Follower {{ $labels.follower }} has diverged from its source, or the log that it needs is gone."
          remedy: Run quorumctl follower status, and then rejoin the follower or create it again.

      - alert: PgQuorumFollowerLagging
        expr: >-
          min by (follower) (pg_quorum_follower_lag_seconds) > 60
          and max by (follower) (pg_quorum_follower_state{state="streaming"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Follower {{ $labels.follower }} is {{ $value | humanizeDuration }} behind its source."
          remedy: Check the link between the regions, and the follower's disks.

      - alert: PgQuorumDiskSpaceLow
        expr: min by (node) (pg_quorum_disk_free_bytes / pg_quorum_disk_total_bytes) < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has less than a tenth of its disk free."
          remedy: Enlarge the disk, or drop tables, unused replication slots or volumes.

      - alert: PgQuorumDiskFull
        expr: max by (node) (pg_quorum_low_on_space) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} has space only for commands that free some."
          remedy: Enlarge the disk, or drop tables, unused replication slots or volumes.

      - alert: PgQuorumCredentialExpires
        expr: min({__name__=~"pg_quorum_.+_expiry_timestamp_seconds"}) - time() < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate or token expires within 30 days."
          remedy: Renew the one that quorumctl doctor names, with quorumctl pki.

      - alert: PgQuorumMixedVersions
        expr: count(count by (version) (pg_quorum_build_info)) > 1 or max(pg_quorum_servers_of_other_release) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Nodes and servers have different releases of pg_quorum."
          remedy: Finish the upgrade.

      - alert: PgQuorumNodeUnhealthy
        expr: max by (node) ({__name__=~"pg_quorum_(tasks_failing|node_tasks_failing|segments_unusable|pages_unbuildable)"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has failing tasks, or damage that it has not mended."
          remedy: Run quorumctl node status, and see the node's log.

      - alert: PgQuorumDescriptorsLow
        expr: max by (node) (pg_quorum_open_descriptors / pg_quorum_max_descriptors) > 0.65
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} will soon refuse to open segments."
          remedy: Raise its hard limit of file descriptors, and restart it.
