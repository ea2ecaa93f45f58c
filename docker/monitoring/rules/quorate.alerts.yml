# Each alert says what a client or the data suffers, and where to look first.
groups:
  - name: quorate
    rules:
      - alert: QuorateNodeDown
        expr: quorate:up == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not scraped"
          description: "The node, its host or the way to it is down. Writes for it are kept as hints on the others; see quorate_hints_pending."

      - alert: QuorateManyNodesDown
        expr: count(quorate:up == 0) >= 2
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} nodes are not scraped"
          description: "With N=3 and W=2, two nodes that are away cost keys their quorum of owners; sloppy writes still go to fallbacks if there are other nodes."

      - alert: QuorateMemberUnreachable
        expr: max by (peer) (quorate_member_reachable) < 1 or (min by (peer) (quorate_member_reachable) < 1 and count by (peer) (quorate_member_reachable == 0) >= 2)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} does not answer other members"
          description: "Nobody reaches it, or several do not. If it is scraped nevertheless, the network between the nodes is at fault."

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
          summary: "{{ $labels.operation }} operations find too few replicas"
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
          description: "The node is overloaded, or a replica is slow and holds operations up."

      - alert: QuorateUnderReplicated
        expr: max(quorate_partitions_under_replicated) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions have fewer than N owners in reach"
          description: "Bring the missing node back. Until then one more loss costs quorums."

      - alert: QuorateHintsOld
        expr: max by (instance, peer) (quorate_hints_oldest_seconds) > 600 and on (peer) max by (peer) (quorate_member_reachable) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not get rid of hints for {{ $labels.peer }}, which is reachable"
          description: "Hints go at the rate of background work; see quorate_background_rate_bytes and the limit of PUT /background."

      - alert: QuorateHintsNearLimit
        expr: sum by (instance) (quorate_hints_bytes) / on (instance) quorate_hints_limit_bytes > 0.8
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} keeps {{ $value | humanizePercentage }} of the hints it may"
          description: "Beyond --hint-bytes it takes no more, and writes for absent owners fail. Bring the owner back."

      - alert: QuorateReplicasDiffer
        expr: max by (instance, peer) (quorate_anti_entropy_agreement_age_seconds) > 900 and on (peer) max by (peer) (quorate_member_reachable) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.peer }} have not been equal for {{ $value | humanizeDuration }}"
          description: "Under constant writes they never quite are. Without writes, look at quorate_anti_entropy_partitions_differing."

      - alert: QuorateRecordsDamaged
        expr: increase(quorate_records_damaged_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found records with a wrong checksum"
          description: "They are mended from other owners (quorate_records_mended_total); a disk that does this is about to fail."

      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_free_bytes < 2 * quorate_disk_reserve_bytes
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B free on its disk"
          description: "With less than quorate_disk_reserve_bytes free it refuses writes; reads go on. Make room on the disk."

      - alert: QuorateMoveStuck
        expr: max(quorate_ring_moving_partitions) > 0 and on () (sum(rate(quorate_background_bytes_total{kind="transfers"}[10m])) == 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions are moving, and nothing is transferred"
          description: "A node that gives or takes may be down; quorate status names what is waited for."

      - alert: QuorateRingsDiffer
        expr: max(quorate_ring_epoch) - min(quorate_ring_epoch > 0) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Nodes are at different epochs of the ring"
          description: "A node that is cut off learns of a newer ring with the first message it gets."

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
