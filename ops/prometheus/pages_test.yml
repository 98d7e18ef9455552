# Each emergency pages, also if the nodes that would report it are silent. Routine work pages nobody.
#
#     promtool test rules ops/prometheus/pages_test.yml

rule_files:
  - alerts.yml

evaluation_interval: 1m

tests:
  - name: every node is down
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x9 0x400" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x9 stale" }
      - { series: 'up{job="stator", instance="b"}', values: "1x9 0x400" }
      - { series: 'stator_ready{job="stator", instance="b"}', values: "1x9 stale" }
    promql_expr_test:
      - expr: &pages 'group by (alertname) (ALERTS{severity="page", alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - { expr: *pages, eval_time: 13m, exp_samples: [{ labels: '{alertname="StatorClusterDown"}', value: 1 }] }

  - name: every pod has vanished from the targets
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x9 stale" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x9 stale" }
    promql_expr_test:
      - { expr: *pages, eval_time: 13m, exp_samples: [{ labels: '{alertname="StatorClusterDown"}', value: 1 }] }

  - name: only a node that waits for its join is left
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x9 0x400" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x9 stale" }
      - { series: 'up{job="stator", instance="b"}', values: "1x20" }
      - { series: 'stator_ready{job="stator", instance="b"}', values: "0x20" }
    promql_expr_test:
      - { expr: *pages, eval_time: 13m, exp_samples: [{ labels: '{alertname="StatorClusterDown"}', value: 1 }] }

  - name: two of three nodes are down
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x9 0x400" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x9 stale" }
      - { series: 'up{job="stator", instance="b"}', values: "1x9 0x400" }
      - { series: 'stator_ready{job="stator", instance="b"}', values: "1x9 stale" }
      - { series: 'up{job="stator", instance="c"}', values: "1x400" }
      - { series: 'stator_ready{job="stator", instance="c"}', values: "1x400" }
      - { series: 'stator_partitions_short{job="stator", instance="a", keeps="quorum"}', values: "0x9 stale" }
      - { series: 'stator_partitions_short{job="stator", instance="b", keeps="quorum"}', values: "0x9 stale" }
      - { series: 'stator_partitions_short{job="stator", instance="c", keeps="quorum"}', values: "0x9 256x20" }
    promql_expr_test:
      - { expr: *pages, eval_time: 13m, exp_samples: [{ labels: '{alertname="StatorQuorumShort"}', value: 1 }] }

  - name: one of three regions loses two nodes, and then all
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x400" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x400" }
      - { series: 'stator_region_members_up{job="stator", instance="a", region="us"}', values: "3x9 1x9 0x9" }
      - { series: 'stator_region_members_down{job="stator", instance="a", region="us"}', values: "0x9 2x9 3x9" }
    promql_expr_test:
      - { expr: *pages, eval_time: 9m, exp_samples: [] }
      - { expr: *pages, eval_time: 13m, exp_samples: [{ labels: '{alertname="StatorRegionDown"}', value: 1 }] }
      - { expr: *pages, eval_time: 25m, exp_samples: [{ labels: '{alertname="StatorRegionDown"}', value: 1 }] }

  - name: a disk fills, and then its node dies
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x9 0x400" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x9 stale" }
      - { series: 'up{job="stator", instance="b"}', values: "1x400" }
      - { series: 'stator_ready{job="stator", instance="b"}', values: "1x400" }
      - { series: 'stator_disk_reserve_reached{job="stator", instance="a"}', values: "0x6 1x2 stale" }
    promql_expr_test:
      - { expr: *pages, eval_time: 6m, exp_samples: [] }
      - { expr: *pages, eval_time: 30m, exp_samples: [{ labels: '{alertname="StatorDiskNearlyFull"}', value: 1 }] }

  - name: a node reports lost partitions, and then dies
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x9 0x400" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x9 stale" }
      - { series: 'up{job="stator", instance="b"}', values: "1x400" }
      - { series: 'stator_ready{job="stator", instance="b"}', values: "1x400" }
      - { series: 'stator_partitions_lost{job="stator", instance="a"}', values: "0x8 4 stale" }
    promql_expr_test:
      - { expr: *pages, eval_time: 30m, exp_samples: [{ labels: '{alertname="StatorPartitionsLost"}', value: 1 }] }

  - name: backups stop, and the only node that knows of one dies
    interval: 2m
    input_series:
      - { series: 'up{job="stator", instance="b"}', values: "1x1600" }
      - { series: 'stator_ready{job="stator", instance="b"}', values: "1x1600" }
      - { series: 'stator_backup_completed_timestamp_seconds{job="stator", instance="a"}', values: "60x9 stale" }
      - { series: 'stator_backup_completed_timestamp_seconds{job="stator", instance="b"}', values: "0x1600" }
    promql_expr_test:
      - { expr: *pages, eval_time: 49h, exp_samples: [] }
      - { expr: *pages, eval_time: 51h, exp_samples: [{ labels: '{alertname="StatorBackupsStopped"}', value: 1 }] }

  - name: a certificate runs out, and then its node can't be scraped
    interval: 2m
    input_series:
      - { series: 'up{job="stator", instance="b"}', values: "1x2400" }
      - { series: 'stator_ready{job="stator", instance="b"}', values: "1x2400" }
      - { series: 'stator_certificate_expiry_timestamp_seconds{job="stator", instance="a"}', values: "216000x1800 stale" }
    promql_expr_test:
      - { expr: *pages, eval_time: 53h, exp_samples: [] }
      - { expr: *pages, eval_time: 55h, exp_samples: [{ labels: '{alertname="StatorCertificateNotRenewed"}', value: 1 }] }
      - { expr: *pages, eval_time: 60h30m, exp_samples: [{ labels: '{alertname="StatorCertificateNotRenewed"}', value: 1 }] }

  - name: routine, with a certificate for one day and no backups
    interval: 2m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x1600" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x1600" }
      - { series: 'stator_certificate_expiry_timestamp_seconds{job="stator", instance="a"}', values: "86400x479 144000x479 201600x479 259200x479" }
      - { series: 'stator_backup_completed_timestamp_seconds{job="stator", instance="a"}', values: "0x1600" }
    promql_expr_test:
      - { expr: *pages, eval_time: 16h, exp_samples: [] }
      - { expr: *pages, eval_time: 32h, exp_samples: [] }
      - { expr: *pages, eval_time: 51h, exp_samples: [] }

  - name: routine, with a rolling restart of two regions and a new node that waits for its join
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x4 0x4 1x20" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x4 stale _x4 1x20" }
      - { series: 'up{job="stator", instance="b"}', values: "1x10 0x4 1x20" }
      - { series: 'stator_ready{job="stator", instance="b"}', values: "1x10 stale _x4 1x20" }
      - { series: 'up{job="stator", instance="new"}', values: "0x4 1x30" }
      - { series: 'stator_ready{job="stator", instance="new"}', values: "_x5 0x30" }
      - { series: 'stator_region_members_up{job="stator", instance="a", region="us"}', values: "3x16 2x9 3x9" }
      - { series: 'stator_region_members_down{job="stator", instance="a", region="us"}', values: "0x16 1x9 0x9" }
    promql_expr_test:
      - { expr: *pages, eval_time: 9m, exp_samples: [] }
      - { expr: *pages, eval_time: 15m, exp_samples: [] }
      - { expr: *pages, eval_time: 25m, exp_samples: [] }

  - name: routine, with a restart of the only node
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x4 0 1x9" }
      - { series: 'stator_ready{job="stator", instance="a"}', values: "1x4 stale 1x9" }
    promql_expr_test:
      - { expr: *pages, eval_time: 5m, exp_samples: [] }
      - { expr: *pages, eval_time: 8m, exp_samples: [] }

  - name: routine, with a disk that stalls for a moment while its node stops
    interval: 1m
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x5 0x20" }
      - { series: 'stator_disk_stalled{job="stator", instance="a"}', values: "0x4 1 stale" }
      - { series: 'stator_ready{job="stator", instance="b"}', values: "1x25" }
    promql_expr_test:
      - { expr: *pages, eval_time: 10m, exp_samples: [] }
