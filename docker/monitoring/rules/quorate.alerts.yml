# Each alert names its effect on clients or data, and where to look first.
groups:
  - name: quorate
    rules:
      - alert: QuorateNodeDown
        expr: quorate:up == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The node, its host or the network is down. Other nodes store its writes as hints; see quorate_hints_pending."

      - alert: QuorateManyNodesDown
        expr: count(quorate:up == 0) >= 2
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} nodes cannot be scraped"
          description: "With N=3 and W=2, some keys lose their quorum of owners when two nodes are down; sloppy writes still go to fallbacks if there are other nodes."

      - alert: QuorateMemberUnreachable
        expr: max by (peer) (quorate_member_reachable) < 1 or (min by (peer) (quorate_member_reachable) < 1 and count by (peer) (quorate_member_reachable == 0) >= 2)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} does not answer other members"
          description: "Several members, or all of them, cannot reach it. If Prometheus can still scrape it, check the network between the nodes."

      - alert: QuorateOperationsFail
        expr: quorate:failed_operations:ratio5m > 0.01
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of operations fail"
          description: "By outcome: sum by (outcome) (rate(quorate_coordinator_operations_total[5m]))."

      - alert: QuorateQuorumShortfalls
        expr: sum by (operation) (rate(quorate_quorum_shortfalls_total[5m])) > 0.1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.operation }} operations do not reach a quorum"
          description: "See which members are unreachable: quorate_member_reachable."

      - alert: QuorateSlowOperations
        expr: operation:quorate_coordinator_duration_seconds:p99_1m > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "p99 of {{ $labels.operation }} is {{ $value | humanizeDuration }}"
          description: "Compare quorate_store_sync_duration_seconds (the disk), quorate_replica_call_duration_seconds (a peer) and process_cpu_seconds_total."

      - alert: QuorateSheds
        expr: sum by (instance) (rate(quorate_shed_operations_total[5m])) > 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses operations because too many are in flight"
          description: "The node is overloaded, or a replica is slow and delays operations."

      - alert: QuorateUnderReplicated
        expr: max(quorate_partitions_under_replicated) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions have fewer than N reachable owners"
          description: "Restart or replace the missing node. Until then, one more failure can break quorums."

      - alert: QuorateHintsOld
        expr: max by (instance, peer) (quorate_hints_oldest_seconds) > 600 and on (peer) max by (peer) (quorate_member_reachable) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not delivering its hints for {{ $labels.peer }}, which is reachable"
          description: "Hint delivery is rate-limited as background work; see quorate_background_rate_bytes and the limit of PUT /background."

      - alert: QuorateHintsNearLimit
        expr: sum by (instance) (quorate_hints_bytes) / on (instance) quorate_hints_limit_bytes > 0.8
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its space for hints"
          description: "At --hint-bytes it refuses further hints, and writes for unreachable owners fail. Restore the unreachable owner."

      - alert: QuorateReplicasDiffer
        expr: max by (instance, peer) (quorate_anti_entropy_agreement_age_seconds) > 900 and on (peer) max by (peer) (quorate_member_reachable) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.peer }} have differed for {{ $value | humanizeDuration }}"
          description: "Replicas always differ slightly under constant writes. Without writes, check quorate_anti_entropy_partitions_differing."

      - alert: QuorateRecordsDamaged
        expr: increase(quorate_records_damaged_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found records with an invalid checksum"
          description: "They are repaired from other owners (quorate_records_mended_total). The disk may be about to fail."

      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_free_bytes < 2 * quorate_disk_reserve_bytes
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B free on its disk"
          description: "Below quorate_disk_reserve_bytes it refuses writes, but still serves reads. Free some disk space."

      - alert: QuorateCacheRefusesWrites
        expr: avg_over_time(quorate_cache_refusing[5m]) > 0.25
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses writes to the cache {{ $labels.prefix }}"
          description: "Run quorate cache list for the reason. Writes under other prefixes still work."

      - alert: QuorateShardUnavailable
        expr: quorate_shard_without_leader > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} hears no leader of the shard"
          description: "Requests on strong keys get LOADING or 503. Run quorate shards for the missing voters."

      - alert: QuorateShardBehind
        expr: quorate_shard_catching_up > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The shard's replica on {{ $labels.instance }} has been catching up for half an hour"
          description: "Run quorate shards for its progress, and stop no other voter meanwhile."

      - alert: QuorateStrongPending
        expr: max by (job, prefix, state) (quorate_strong_rules{state=~"starting|ending"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The strong prefix {{ $labels.prefix }} has been {{ $labels.state }} for 10 minutes"
          description: "The change needs all members. Run quorate strong list for what it waits for."

      - alert: QuorateMemoryPressure
        expr: avg_over_time(quorate_memory_pressure[10m]) > 0.25
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is often near its --memory"
          description: "Large requests wait or are refused, and connections are closed. Raise --memory."

      - alert: QuorateMoveStuck
        expr: max(quorate_ring_moving_partitions) > 0 and on () (sum(rate(quorate_background_bytes_total{kind="transfers"}[10m])) == 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions are moving, but no data is being transferred"
          description: "A sending or receiving node may be down; quorate cluster transfers shows what the move is waiting for."

      - alert: QuorateRingsDiffer
        expr: max(quorate_ring_epoch) - min(quorate_ring_epoch > 0) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Nodes are at different ring epochs"
          description: "A node may be cut off. It fetches the newer ring as soon as another node reaches it."

      - alert: QuorateSiteLags
        expr: max by (site) (quorate_site_lag_seconds) > 60
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The site {{ $labels.site }} is {{ $value | humanizeDuration }} behind"
          description: "Writes that it lacks are lost if this site is lost. quorate site status shows the backlog and the cause."

      - alert: QuorateSiteAway
        expr: min by (site) (quorate_site_up) == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The site {{ $labels.site }} is not linked, and blocks clean-up"
          description: "Tombstones and expired values stay on disk until it is linked again. quorate site status gives the reason; if it is lost, run quorate site forget {{ $labels.site }}."

      - alert: QuorateRedisUnsupported
        expr: increase(quorate_redis_unsupported_writes_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses writes of a Redis client as unsupported"
          description: "They are not applied, and never will be. quorate status names the commands, and the log their callers."

      - alert: QuorateKeyNearLimit
        expr: max(quorate_keys_near_limit) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A key has reached half of its size limit"
          description: "A full key refuses new entries. quorate status names the keys, and quorate top shows whether a queue has workers."

      - alert: QuorateReloadFails
        expr: quorate_credentials_reload_failed == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reload --{{ $labels.setting }}"
          description: "The previous content stays in use, including any token or secret that was removed from the file. quorate status gives the reason."

      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expiry_timestamp_seconds - time() and quorate_certificate_expiring == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "--{{ $labels.setting }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Clients refuse an expired certificate. Replace the certificate and its key; the node reloads them."
