# Expressions that dashboards and alerts share.
groups:
  - name: quorate-recorded
    interval: 15s
    rules:
      # Whether each node is scraped. A node is a target of the job "quorate", or a target of any other
      # job that has served Quorate's metrics within the last day.
      - record: quorate:up
        expr: up{job="quorate"} or (up and on (job, instance) last_over_time(quorate_build_info[1d]))
      - record: instance_operation:quorate_coordinator_operations:rate1m
        expr: sum by (instance, operation) (rate(quorate_coordinator_operations_total[1m]))
      - record: operation:quorate_coordinator_operations:rate1m
        expr: sum by (operation) (rate(quorate_coordinator_operations_total[1m]))
      - record: operation:quorate_coordinator_duration_seconds:p50_1m
        expr: histogram_quantile(0.5, sum by (operation, le) (rate(quorate_coordinator_duration_seconds_bucket[1m])))
      - record: operation:quorate_coordinator_duration_seconds:p99_1m
        expr: histogram_quantile(0.99, sum by (operation, le) (rate(quorate_coordinator_duration_seconds_bucket[1m])))
      # The share of operations that failed because of the cluster, not because of the request.
      - record: quorate:failed_operations:ratio5m
        expr: |
          sum(rate(quorate_coordinator_operations_total{outcome=~"quorum_not_met|deadline_exceeded|overloaded|not_serving|storage_full"}[5m]))
            /
          (sum(rate(quorate_coordinator_operations_total[5m])) > 0)
