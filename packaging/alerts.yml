# Alert rules for Prometheus: rule_files in prometheus.yml. Each says what to look at next.
groups:
  - name: quorate
    rules:
      # These two cover every problem of quorate status. Each node reports on the whole cluster, so they
      # also fire for a member whose scrape target is gone.
      - alert: QuorateDown
        expr: max without (instance, pod) (quorate_problems{health="down"}) > 0
        for: 30s
        annotations:
          summary: "Some requests are not served ({{ $labels.kind }})"
          action: "quorate status names the cause and the remedy."
      - alert: QuorateDegraded
        expr: max without (instance, pod) (quorate_problems{health="degraded"}) > 0
        for: 5m
        annotations:
          summary: "The cluster has reduced safety or speed ({{ $labels.kind }})"
          action: "quorate status names the cause and the remedy."
      - alert: QuorateAbsent
        expr: absent(quorate_info)
        for: 2m
        annotations:
          summary: "No node reports metrics"
          action: "All nodes are gone, or Prometheus does not find them."
      - alert: QuorateByzantineFault
        expr: increase(quorate_byzantine_replica_faults_total[1h]) > 0
        annotations:
          summary: "Replica {{ $labels.replica }} of space {{ $labels.space }} has misbehaved"
          action: "quorate status says what it did. Check its machine."
      - alert: QuorateNodeAway
        expr: up{job="quorate"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: "Its log says why it stopped, or the machine is gone. The others serve as long as a majority is left."
      - alert: QuorateNoLeader
        expr: quorate_shards_without_leader > 0 or quorate_quorum == 0
        for: 10s
        annotations:
          summary: "{{ $labels.instance }} cannot serve some keys"
          action: "quorate status names the nodes that are missing for a majority."
      - alert: QuorateDiskFull
        expr: quorate_disk_full == 1 or quorate_disk_free_bytes < 1e9
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, or nearly"
          action: "Free space, or let the node use a larger disk. On a full one writes are refused."
      - alert: QuorateWritesWait
        expr: quorate_writes_throttled == 1
        for: 1m
        annotations:
          summary: "Writes at {{ $labels.instance }} wait for its disk"
          action: "The disk is slower than what is written. Is something else using it?"
      - alert: QuoratePaused
        expr: quorate_paused == 1
        for: 5m
        annotations:
          summary: "Commands at {{ $labels.instance }} wait because of CLIENT PAUSE"
          action: "CLIENT UNPAUSE ends it."
      - alert: QuorateReplicasStuck
        expr: quorate_stuck_replicas > 0
        for: 5m
        annotations:
          summary: "No node can take replicas that have to move"
          action: "quorate status says what is missing: another node, or one in the right region."
      - alert: QuorateCopyBehind
        # Entries of the last two round trips may be in flight.
        expr: >-
          quorate_replica_lag_entries > 1000 and on (instance) quorate_quorum == 1
          unless quorate_replica_lag_entries
          <= 1000 + 2 * clamp_max(quorate_peer_round_trip_seconds, 0.5) * scalar(sum(rate(quorate_commands_total[1m])))
        for: 5m
        annotations:
          summary: "{{ $labels.peer }} is behind {{ $labels.instance }}"
          action: "Its disk or the link to it is too slow: quorate top shows both."
      - alert: QuorateReplicaUnwell
        expr: sum by (instance) (quorate_replicas{state!="serving"}) > 0
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} has replicas that do not serve"
          action: "quorate status --shards shows which, and its log why."
      - alert: QuorateNoEventualCopy
        expr: quorate_eventual_shards_without_copy > 0
        for: 10s
        annotations:
          summary: "{{ $labels.instance }} reaches no copy of some eventual shards"
          action: "quorate status names the nodes that have them. One copy is enough."
      - alert: QuorateEventualCopyBehind
        expr: quorate_eventual_lag_seconds > 60
        for: 1m
        annotations:
          summary: "Node {{ $labels.peer }} lacks changes that {{ $labels.instance }} has of space {{ $labels.space }}"
          action: "Its clients read old values. quorate status says whether it is away, cut off or slow."
      - alert: QuorateEventualBacklogFills
        expr: quorate_eventual_backlog_ratio > 0.75
        annotations:
          summary: "{{ $labels.instance }} keeps nearly all it may for other copies of space {{ $labels.space }}"
          action: "Bring them in reach, or raise the setting backlog. Above 1 they are retired, above 2 writes are refused."
      - alert: QuorateEventualCopyRetired
        expr: max(quorate_eventual_retired_copies) > 0
        for: 5m
        annotations:
          summary: "Copies of eventual shards are retired, and may have writes that no other has"
          action: "quorate status names their node. Start it again, or forget it with quorate recover."
      - alert: QuorateEventualCopiesDiffer
        expr: delta(quorate_eventual_differences[1h]) > 0
        annotations:
          summary: "Copies of space {{ $labels.space }} have held different data"
          action: "One is replaced by itself; copy_differs in the logs names its node. Check its disk and memory."
      - alert: QuorateWritesLost
        expr: quorate_write_losses_total > 0
        annotations:
          summary: "Damage on {{ $labels.instance }} may have destroyed eventual writes that no other node had"
          action: "Its log names the shards. Check their data and the disk. A restart of the node clears this."
      - alert: QuorateClockAhead
        expr: quorate_eventual_clock_ahead_seconds > 0
        annotations:
          summary: "The clock of node {{ $labels.peer }} is far ahead of that of {{ $labels.instance }}"
          action: "Its writes win conflicts in eventual spaces. Set the clocks right."
      - alert: QuorateLinkFlaps
        # The links that a rollout breaks leave the window before this fires.
        expr: increase(quorate_peer_links_total[10m]) > 3
        for: 15m
        annotations:
          summary: "The link between {{ $labels.instance }} and {{ $labels.peer }} keeps breaking"
          action: "Look at the network between them."
      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, rate(quorate_journal_sync_duration_seconds_bucket[5m])) > 0.25
        for: 5m
        annotations:
          summary: "The disk of {{ $labels.instance }} takes long to make writes durable"
          action: "Every acknowledged write waits for it."
      - alert: QuorateSlow
        # A forwarded write takes two round trips, and the buckets can double that.
        expr: >-
          histogram_quantile(0.99, rate(quorate_command_duration_seconds_bucket[5m])) > 0.5
          unless histogram_quantile(0.99, rate(quorate_command_duration_seconds_bucket[5m]))
          <= 0.5 + 4 * max without (peer) (min_over_time(quorate_peer_round_trip_seconds[1h]))
        for: 5m
        annotations:
          summary: "Clients of {{ $labels.instance }} wait long for replies"
          action: "quorate top shows whether disk, network or load is the reason; SLOWLOG GET the commands."
      - alert: QuorateBackupOld
        # Nodes forget it when they start.
        expr: time() - max(max_over_time(quorate_backup_until_seconds[14d])) > 36 * 3600
        annotations:
          summary: "The last backup is more than 36 hours old"
          action: "Does quorate backup still run? quorate status shows up to when there is a backup."
      - alert: QuorateSpaceBackupOld
        expr: time() - max by (space) (quorate_space_backup_until_seconds) > 36 * 3600
        for: 1h
        annotations:
          summary: "A strict space has had no backup for 36 hours"
          action: "Run quorate backup in one of its regions, with --region."
      - alert: QuorateBackupMissing
        expr: absent_over_time(quorate_backup_until_seconds[14d])
        for: 36h
        annotations:
          summary: "No backup has been reported"
          action: "Run quorate backup, or delete this rule if the data needs none."
