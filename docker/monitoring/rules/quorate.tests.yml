# promtool test rules quorate.tests.yml
rule_files:
  - quorate.rules.yml
  - quorate.alerts.yml
evaluation_interval: 15s
group_eval_order: [quorate-recorded, quorate]

tests:
  - name: rates, percentiles and the share of failures
    interval: 15s
    input_series:
      - series: 'quorate_coordinator_operations_total{job="quorate",instance="a:1",operation="put",outcome="done"}'
        values: '0+147x60'
      - series: 'quorate_coordinator_operations_total{job="quorate",instance="b:1",operation="put",outcome="quorum_not_met"}'
        values: '0+3x60'
      - series: 'quorate_coordinator_duration_seconds_bucket{job="quorate",instance="a:1",operation="put",le="0.001"}'
        values: '0+75x60'
      - series: 'quorate_coordinator_duration_seconds_bucket{job="quorate",instance="a:1",operation="put",le="0.002"}'
        values: '0+150x60'
      - series: 'quorate_coordinator_duration_seconds_bucket{job="quorate",instance="a:1",operation="put",le="+Inf"}'
        values: '0+150x60'
    promql_expr_test:
      - expr: operation:quorate_coordinator_operations:rate1m
        eval_time: 10m
        exp_samples:
          - labels: 'operation:quorate_coordinator_operations:rate1m{operation="put"}'
            value: 10
      - expr: operation:quorate_coordinator_duration_seconds:p50_1m
        eval_time: 10m
        exp_samples:
          - labels: 'operation:quorate_coordinator_duration_seconds:p50_1m{operation="put"}'
            value: 0.001
      - expr: operation:quorate_coordinator_duration_seconds:p99_1m
        eval_time: 10m
        exp_samples:
          - labels: 'operation:quorate_coordinator_duration_seconds:p99_1m{operation="put"}'
            value: 0.00198
      - expr: quorate:failed_operations:ratio5m
        eval_time: 10m
        exp_samples:
          - labels: 'quorate:failed_operations:ratio5m'
            value: 0.02
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateOperationsFail
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: "2% of operations fail"
              description: "By outcome: sum by (outcome) (rate(quorate_coordinator_operations_total[5m]))."
      - eval_time: 10m
        alertname: QuorateSlowOperations

  - name: a disk fills up
    interval: 15s
    input_series:
      - series: 'quorate_disk_free_bytes{job="quorate",instance="a:1"}'
        values: '134217728x20 50331648x20'
      - series: 'quorate_disk_reserve_bytes{job="quorate",instance="a:1"}'
        values: '33554432x40'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateDiskNearlyFull
      - eval_time: 8m
        alertname: QuorateDiskNearlyFull
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:1
              job: quorate
            exp_annotations:
              summary: "a:1 has 48MiB free on its disk"
              description: "Below quorate_disk_reserve_bytes it refuses writes, but still serves reads. Free some disk space."

  - name: a cache refuses writes once, and then for minutes
    interval: 15s
    input_series:
      - series: 'quorate_cache_refusing{job="quorate",instance="a:1",prefix="redis/"}'
        values: '0x40 1 0x40 1x40'
    alert_rule_test:
      - eval_time: 11m
        alertname: QuorateCacheRefusesWrites
      - eval_time: 25m
        alertname: QuorateCacheRefusesWrites
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:1
              job: quorate
              prefix: redis/
            exp_annotations:
              summary: "a:1 refuses writes to the cache redis/"
              description: "Run quorate cache list for the reason. Writes under other prefixes still work."

  - name: the shard has an election, and then no leader and a replica that stays behind
    interval: 15s
    input_series:
      - series: 'quorate_shard_without_leader{job="quorate",instance="a:1"}'
        values: '0x7 1 0x10 1x160'
      - series: 'quorate_shard_catching_up{job="quorate",instance="a:1"}'
        values: '0x19 1x160'
    alert_rule_test:
      - eval_time: 2m15s
        alertname: QuorateShardUnavailable
      - eval_time: 7m
        alertname: QuorateShardUnavailable
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:1
              job: quorate
            exp_annotations:
              summary: "a:1 hears no leader of the shard"
              description: "Requests on strong keys get LOADING or 503. Run quorate shards for the missing voters."
      - eval_time: 30m
        alertname: QuorateShardBehind
      - eval_time: 36m
        alertname: QuorateShardBehind
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:1
              job: quorate
            exp_annotations:
              summary: "The shard's replica on a:1 has been catching up for half an hour"
              description: "Run quorate shards for its progress, and stop no other voter meanwhile."

  - name: one strong rule is in force, and another stays pending
    interval: 15s
    input_series:
      - series: 'quorate_strong_rules{job="quorate",instance="a:1",prefix="id:",state="strong"}'
        values: '1x60'
      - series: 'quorate_strong_rules{job="quorate",instance="a:1",prefix="lock:",state="starting"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateStrongPending
      - eval_time: 11m
        alertname: QuorateStrongPending
        exp_alerts:
          - exp_labels:
              severity: warning
              job: quorate
              prefix: "lock:"
              state: starting
            exp_annotations:
              summary: "The strong prefix lock: has been starting for 10 minutes"
              description: "The change needs all members. Run quorate strong list for what it waits for."

  - name: memory runs short once, and then for minutes
    interval: 15s
    input_series:
      - series: 'quorate_memory_pressure{job="quorate",instance="a:1"}'
        values: '0x40 2 0x40 1x40'
    alert_rule_test:
      - eval_time: 11m
        alertname: QuorateMemoryPressure
      - eval_time: 25m
        alertname: QuorateMemoryPressure
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:1
              job: quorate
            exp_annotations:
              summary: "a:1 is often near its --memory"
              description: "Large requests wait or are refused, and connections are closed. Raise --memory."

  - name: a node goes, and another
    interval: 15s
    input_series:
      - series: 'up{job="quorate",instance="a:1"}'
        values: '1x40'
      - series: 'up{job="quorate",instance="b:1"}'
        values: '1x4 0x36'
      - series: 'up{job="quorate",instance="c:1"}'
        values: '1x20 0x20'
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateNodeDown
      - eval_time: 3m
        alertname: QuorateNodeDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: quorate
              instance: b:1
            exp_annotations:
              summary: "b:1 cannot be scraped"
              description: "The node, its host or the network is down. Other nodes store its writes as hints; see quorate_hints_pending."
      - eval_time: 3m
        alertname: QuorateManyNodesDown
      - eval_time: 6m15s
        alertname: QuorateManyNodesDown
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: "2 nodes cannot be scraped"
              description: "With N=3 and W=2, some keys lose their quorum of owners when two nodes are down; sloppy writes still go to fallbacks if there are other nodes."

  - name: a node goes in a job of another name, which scrapes other programs too
    interval: 15s
    input_series:
      - series: 'up{job="pods",instance="a:1"}'
        values: '1x4 0x120'
      - series: 'quorate_build_info{job="pods",instance="a:1"}'
        values: '1x4 stale'
      - series: 'up{job="pods",instance="other:1"}'
        values: '1x4 0x120'
    alert_rule_test:
      - eval_time: 30m
        alertname: QuorateNodeDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: pods
              instance: a:1
            exp_annotations:
              summary: "a:1 cannot be scraped"
              description: "The node, its host or the network is down. Other nodes store its writes as hints; see quorate_hints_pending."
      - eval_time: 30m
        alertname: QuorateManyNodesDown

  - name: a file cannot be reloaded, and a certificate is about to expire
    interval: 15s
    input_series:
      - series: 'quorate_credentials_reload_failed{instance="a:1",setting="client-tokens-file"}'
        values: '0x8 1x32'
      - series: 'quorate_certificate_expiry_timestamp_seconds{instance="a:1",setting="tls-cert"}'
        values: '7500x40'
      - series: 'quorate_certificate_expiring{instance="a:1",setting="tls-cert"}'
        values: '0x8 1x32'
    alert_rule_test:
      - eval_time: 2m
        alertname: QuorateReloadFails
      - eval_time: 2m
        alertname: QuorateCertificateExpires
      - eval_time: 5m
        alertname: QuorateReloadFails
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:1
              setting: client-tokens-file
            exp_annotations:
              summary: "a:1 cannot reload --client-tokens-file"
              description: "The previous content stays in use, including any token or secret that was removed from the file. quorate status gives the reason."
      - eval_time: 5m
        alertname: QuorateCertificateExpires
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:1
              setting: tls-cert
            exp_annotations:
              summary: "--tls-cert of a:1 expires in 2h 0m 0s"
              description: "Clients refuse an expired certificate. Replace the certificate and its key; the node reloads them."

  - name: one node alone that misses a member is not worth a page, two are
    interval: 15s
    input_series:
      - series: 'quorate_member_reachable{instance="a:1",peer="c"}'
        values: '0x40'
      - series: 'quorate_member_reachable{instance="b:1",peer="c"}'
        values: '1x40'
      - series: 'quorate_member_reachable{instance="a:1",peer="d"}'
        values: '0x40'
      - series: 'quorate_member_reachable{instance="b:1",peer="d"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateMemberUnreachable
        exp_alerts:
          - exp_labels:
              severity: warning
              peer: d
            exp_annotations:
              summary: "d does not answer other members"
              description: "Several members, or all of them, cannot reach it. If Prometheus can still scrape it, check the network between the nodes."

  - name: hints that stay though their owner is there, and hints near their limit
    interval: 1m
    input_series:
      - series: 'quorate_hints_oldest_seconds{instance="a:1",peer="b"}'
        values: '0+60x40'
      - series: 'quorate_hints_oldest_seconds{instance="a:1",peer="c"}'
        values: '0+60x40'
      - series: 'quorate_member_reachable{instance="a:1",peer="b"}'
        values: '1x40'
      - series: 'quorate_member_reachable{instance="a:1",peer="c"}'
        values: '0x40'
      - series: 'quorate_hints_bytes{instance="a:1",peer="b"}'
        values: '500x40'
      - series: 'quorate_hints_bytes{instance="a:1",peer="c"}'
        values: '400x40'
      - series: 'quorate_hints_limit_bytes{instance="a:1"}'
        values: '1000x40'
      - series: 'quorate_hints_limit_bytes{instance="b:1"}'
        values: '1000x40'
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateHintsOld
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:1
              peer: b
            exp_annotations:
              summary: "a:1 is not delivering its hints for b, which is reachable"
              description: "Hint delivery is rate-limited as background work; see quorate_background_rate_bytes and the limit of PUT /background."
      - eval_time: 20m
        alertname: QuorateHintsNearLimit
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:1
            exp_annotations:
              summary: "a:1 uses 90% of its space for hints"
              description: "At --hint-bytes it refuses further hints, and writes for unreachable owners fail. Restore the unreachable owner."

  - name: the rest, each when it should and not when it should not
    interval: 1m
    input_series:
      - series: 'quorate_quorum_shortfalls_total{instance="a:1",operation="get"}'
        values: '0+60x40'
      - series: 'quorate_quorum_shortfalls_total{instance="a:1",operation="put"}'
        values: '0x40'
      - series: 'quorate_shed_operations_total{instance="a:1",operation="put"}'
        values: '0+120x40'
      - series: 'quorate_shed_operations_total{instance="b:1",operation="put"}'
        values: '0+6x40'
      - series: 'quorate_partitions_under_replicated{instance="a:1"}'
        values: '85x40'
      - series: 'quorate_anti_entropy_agreement_age_seconds{instance="a:1",peer="b"}'
        values: '0+60x40'
      - series: 'quorate_anti_entropy_agreement_age_seconds{instance="a:1",peer="c"}'
        values: '0x40'
      - series: 'quorate_member_reachable{instance="a:1",peer="b"}'
        values: '1x40'
      - series: 'quorate_member_reachable{instance="a:1",peer="c"}'
        values: '1x40'
      - series: 'quorate_records_damaged_total{instance="a:1"}'
        values: '0x20 1x20'
      - series: 'quorate_records_damaged_total{instance="b:1"}'
        values: '0x40'
      - series: 'quorate_ring_moving_partitions{instance="a:1"}'
        values: '64x40'
      - series: 'quorate_background_bytes_total{instance="a:1",kind="transfers"}'
        values: '0+1000x10 10000x30'
      - series: 'quorate_ring_epoch{instance="a:1"}'
        values: '4x40'
      - series: 'quorate_ring_epoch{instance="b:1"}'
        values: '3x40'
      - series: 'quorate_ring_epoch{instance="c:1"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateQuorumShortfalls
        exp_alerts:
          - exp_labels:
              severity: critical
              operation: get
            exp_annotations:
              summary: "get operations do not reach a quorum"
              description: "See which members are unreachable: quorate_member_reachable."
      - eval_time: 10m
        alertname: QuorateSheds
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:1
            exp_annotations:
              summary: "a:1 refuses operations because too many are in flight"
              description: "The node is overloaded, or a replica is slow and delays operations."
      - eval_time: 11m
        alertname: QuorateUnderReplicated
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "85 partitions have fewer than N reachable owners"
              description: "Restart or replace the missing node. Until then, one more failure can break quorums."
      - eval_time: 30m
        alertname: QuorateReplicasDiffer
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:1
              peer: b
            exp_annotations:
              summary: "a:1 and b have differed for 30m 0s"
              description: "Replicas always differ slightly under constant writes. Without writes, check quorate_anti_entropy_partitions_differing."
      - eval_time: 15m
        alertname: QuorateRecordsDamaged
      - eval_time: 25m
        alertname: QuorateRecordsDamaged
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: a:1
            exp_annotations:
              summary: "a:1 found records with an invalid checksum"
              description: "They are repaired from other owners (quorate_records_mended_total). The disk may be about to fail."
      - eval_time: 15m
        alertname: QuorateMoveStuck
      - eval_time: 40m
        alertname: QuorateMoveStuck
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "64 partitions are moving, but no data is being transferred"
              description: "A sending or receiving node may be down; quorate cluster transfers shows what the move is waiting for."
      - eval_time: 10m
        alertname: QuorateRingsDiffer
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "Nodes are at different ring epochs"
              description: "A node may be cut off. It fetches the newer ring as soon as another node reaches it."

  - name: one site is cut off for a minute, and another for good
    interval: 1m
    input_series:
      - series: 'quorate_site_lag_seconds{instance="a:1",site="ap"}'
        values: '0x4 70 0x25'
      - series: 'quorate_site_up{instance="a:1",site="ap"}'
        values: '1x4 0 1x25'
      - series: 'quorate_site_lag_seconds{instance="a:1",site="us"}'
        values: '0+60x30'
      - series: 'quorate_site_lag_seconds{instance="b:1",site="us"}'
        values: '0x30'
      - series: 'quorate_site_up{instance="a:1",site="us"}'
        values: '0x30'
      - series: 'quorate_site_up{instance="b:1",site="us"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateSiteLags
        exp_alerts:
          - exp_labels:
              severity: warning
              site: us
            exp_annotations:
              summary: "The site us is 5m 0s behind"
              description: "Writes that it lacks are lost if this site is lost. quorate site status shows the backlog and the cause."
      - eval_time: 10m
        alertname: QuorateSiteAway
      - eval_time: 25m
        alertname: QuorateSiteAway
        exp_alerts:
          - exp_labels:
              severity: warning
              site: us
            exp_annotations:
              summary: "The site us is not linked, and blocks clean-up"
              description: "Tombstones and expired values stay on disk until it is linked again. quorate site status gives the reason; if it is lost, run quorate site forget us."

  - name: one unsupported write
    interval: 15s
    input_series:
      - series: 'quorate_redis_unsupported_writes_total{instance="a:1"}'
        values: '0x20 1x100'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateRedisUnsupported
      - eval_time: 7m
        alertname: QuorateRedisUnsupported
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: a:1
            exp_annotations:
              summary: "a:1 refuses writes of a Redis client as unsupported"
              description: "They are not applied, and never will be. quorate status names the commands, and the log their callers."
      - eval_time: 25m
        alertname: QuorateRedisUnsupported

  - name: a queue grows and drains
    interval: 15s
    input_series:
      - series: 'quorate_keys_near_limit{instance="a:1"}'
        values: '0x20 1x20 0x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateKeyNearLimit
      - eval_time: 8m
        alertname: QuorateKeyNearLimit
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: "A key has reached half of its size limit"
              description: "A full key refuses new entries. quorate status names the keys, and quorate top shows whether a queue has workers."
      - eval_time: 13m
        alertname: QuorateKeyNearLimit

  - name: a slow percentile
    interval: 15s
    input_series:
      - series: 'quorate_coordinator_duration_seconds_bucket{instance="a:1",operation="get",le="0.5"}'
        values: '0+10x60'
      - series: 'quorate_coordinator_duration_seconds_bucket{instance="a:1",operation="get",le="1.0"}'
        values: '0+20x60'
      - series: 'quorate_coordinator_duration_seconds_bucket{instance="a:1",operation="get",le="+Inf"}'
        values: '0+20x60'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateSlowOperations
      - eval_time: 10m
        alertname: QuorateSlowOperations
        exp_alerts:
          - exp_labels:
              severity: warning
              operation: get
            exp_annotations:
              summary: "p99 of get is 990ms"
              description: "Compare quorate_store_sync_duration_seconds (the disk), quorate_replica_call_duration_seconds (a peer) and process_cpu_seconds_total."
