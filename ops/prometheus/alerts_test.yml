# What makes some of the rules fire, and what does not:
#
#     promtool test rules ops/prometheus/alerts_test.yml

rule_files:
  - alerts.yml

evaluation_interval: 15s

tests:
  - name: a node that is killed, and one that is only restarted
    interval: 15s
    input_series:
      - { series: 'up{job="stator", instance="a"}', values: "1x4 0x20" }
      - { series: 'up{job="stator", instance="b"}', values: "1x4 0 1x20" }
    alert_rule_test:
      - { eval_time: 75s, alertname: StatorNodeUnreachable, exp_alerts: [] }
      - eval_time: 2m
        alertname: StatorNodeUnreachable
        exp_alerts:
          - exp_labels: { severity: ticket, job: stator, instance: a }
            exp_annotations:
              summary: a does not answer Prometheus
              reason: >-
                The process is dead or stopped, or its HTTP port can't be reached from here. The others
                go on without it: fallbacks stand in and keep hints for it.
              action: >-
                Start it again on its data directory; it needs nothing else. If its machine will not
                come back: `stator cluster remove --dead NAME`, then plan and commit.

  - name: a single node that considers another down may be the one that is cut off
    interval: 15s
    input_series:
      - { series: 'stator_peer_up{job="stator", instance="a", peer="n2"}', values: "0x20" }
      - { series: 'stator_peer_up{job="stator", instance="b", peer="n2"}', values: "1x20" }
      - { series: 'stator_peer_up{job="stator", instance="a", peer="n3"}', values: "0x20" }
      - { series: 'stator_peer_up{job="stator", instance="b", peer="n3"}', values: "0x20" }
    alert_rule_test:
      - eval_time: 3m
        alertname: StatorPeerDown
        exp_alerts:
          - exp_labels: { severity: ticket, job: stator, peer: n3 }
            exp_annotations:
              summary: at least two nodes consider n3 down
              reason: >-
                It has been unreachable, in one or both directions, for much longer than usual.
                Requests do not wait for it.
              action: >-
                Check that it is running, and that it and the other nodes can reach each other's peer ports.
                If it is only cut off, repair the network: the nodes need no action.

  - name: refusals of one in fifty, where only get is asked for and a client's faults are none
    interval: 15s
    input_series:
      - { series: 'stator_requests_total{job="stator", instance="a", door="http", operation="put", outcome="done"}', values: "0+98x60" }
      - { series: 'stator_requests_total{job="stator", instance="a", door="http", operation="put", outcome="refused"}', values: "0+2x60" }
      - { series: 'stator_requests_total{job="stator", instance="a", door="http", operation="get", outcome="done"}', values: "0+98x60" }
      - { series: 'stator_requests_total{job="stator", instance="a", door="http", operation="get", outcome="invalid"}', values: "0+50x60" }
      - { series: 'stator_requests_total{job="stator", instance="a", door="http", operation="get", outcome="refused"}', values: "0x60" }
    alert_rule_test:
      - eval_time: 12m
        alertname: StatorRequestsRefused
        exp_alerts:
          - exp_labels: { severity: page, job: stator, instance: a, operation: put }
            exp_annotations:
              summary: a refuses more than 1 % of its put requests
              reason: >-
                Too few nodes can be reached for the quorums of the requests (stator_quorum_shortfalls_total,
                reason unreachable), the node has reached its limit of concurrent requests, or its disk is
                nearly full. Refused requests wrote nothing.
              action: >-
                Find the cause with stator_quorum_shortfalls_total, stator_shard_queue_length and
                stator_disk_reserve_reached. Restart nodes, add nodes, or free disk space.

  - name: a change that stands still, and one that goes on
    interval: 1m
    input_series:
      - { series: 'stator_transition_partitions_left{job="stuck", instance="a"}', values: "40x60" }
      - { series: 'stator_transition_partitions_left{job="moving", instance="a"}', values: "90-1x60" }
      - { series: 'stator_transition_partitions_left{job="settled", instance="a"}', values: "0x60" }
    alert_rule_test:
      - eval_time: 50m
        alertname: StatorMoveStuck
        exp_alerts:
          - exp_labels: { severity: ticket, job: stuck }
            exp_annotations:
              summary: no partition has moved for half an hour, 40 are left
              reason: A change of the ring waits for every owner of the partitions that move (stator_transition_waits_for).
              action: >-
                Start the nodes that it waits for. If one will not come back:
                `stator cluster remove --dead NAME`.

  - name: a cluster that has all its copies may well have nothing to spare
    interval: 1m
    input_series:
      - { series: 'stator_tolerable_node_losses{job="hurt", instance="a", keeps="quorum"}', values: "0x30" }
      - { series: 'stator_partitions_under_replicated{job="hurt", instance="a"}', values: "12x30" }
      - { series: 'stator_tolerable_node_losses{job="small", instance="a", keeps="quorum"}', values: "0x30" }
      - { series: 'stator_partitions_under_replicated{job="small", instance="a"}', values: "0x30" }
    alert_rule_test:
      - eval_time: 20m
        alertname: StatorNothingToSpare
        exp_alerts:
          - exp_labels: { severity: ticket, job: hurt }
            exp_annotations:
              summary: losing one more node would cost some partition the majority of its copies
              reason: >-
                For ten minutes, some partitions have had fewer copies in sync than they should: a node is
                down, catching up or being filled.
              action: >-
                `stator cluster status` names the partitions and the node. Restart it, or remove it from
                the ring so that other nodes take over its partitions.

  - name: a node that is cut off sees no replica anywhere, and the others know better
    interval: 15s
    input_series:
      - { series: 'stator_partitions_short{job="cut", instance="a", keeps="quorum"}', values: "256x30" }
      - { series: 'stator_partitions_short{job="cut", instance="b", keeps="quorum"}', values: "0x30" }
      - { series: 'stator_partitions_short{job="cut", instance="c", keeps="quorum"}', values: "0x30" }
      - { series: 'stator_partitions_short{job="lost", instance="a", keeps="quorum"}', values: "60x30" }
      - { series: 'stator_partitions_short{job="lost", instance="b", keeps="quorum"}', values: "60x30" }
    alert_rule_test:
      - eval_time: 5m
        alertname: StatorQuorumShort
        exp_alerts:
          - exp_labels: { severity: page, job: lost }
            exp_annotations:
              summary: 60 partitions have no majority of their copies in sync
              reason: >-
                Writes to these partitions depend on fallbacks, reads miss data that only the nodes that are
                down have, and strict requests are refused.
              action: Restart a node, or replace nodes that will not come back; see `stator cluster status`.

  - name: a clock that is an hour behind, and one that is a little ahead
    interval: 15s
    input_series:
      - { series: 'stator_clock_offset_seconds{job="stator", instance="a"}', values: "-3600x40" }
      - { series: 'stator_clock_offset_seconds{job="stator", instance="b"}', values: "0.2x40" }
    alert_rule_test:
      - eval_time: 6m
        alertname: StatorClockWrong
        exp_alerts:
          - exp_labels: { severity: ticket, job: stator, instance: a }
            exp_annotations:
              summary: "The clock of a differs from the cluster's time"
              reason: "The node uses the majority's time meanwhile. If most clocks went wrong alike, it would follow them."
              action: "Check NTP on that machine. The node need not be restarted."

  - name: a disk that is low, one that fills fast, and one that is imported into with room to spare
    interval: 1m
    input_series:
      - { series: 'stator_disk_free_bytes{job="stator", instance="low"}', values: "1900x120" }
      - { series: 'stator_disk_size_bytes{job="stator", instance="low"}', values: "10000x120" }
      - { series: 'stator_disk_reserve_bytes{job="stator", instance="low"}', values: "500x120" }
      - { series: 'stator_disk_free_bytes{job="stator", instance="filling"}', values: "4200-10x120" }
      - { series: 'stator_disk_size_bytes{job="stator", instance="filling"}', values: "10000x120" }
      - { series: 'stator_disk_reserve_bytes{job="stator", instance="filling"}', values: "500x120" }
      - { series: 'stator_disk_free_bytes{job="stator", instance="roomy"}', values: "9900-30x120" }
      - { series: 'stator_disk_size_bytes{job="stator", instance="roomy"}', values: "10000x120" }
      - { series: 'stator_disk_reserve_bytes{job="stator", instance="roomy"}', values: "500x120" }
    alert_rule_test:
      - eval_time: 90m
        alertname: StatorDiskLow
        exp_alerts:
          - exp_labels: { severity: ticket, job: stator, instance: low }
            exp_annotations:
              summary: "Less than 15 % of the disk of low is left for new values"
              reason: "When only the reserve is free, the node refuses new values."
              action: "Add nodes or disk space, or delete data: `stator du` shows the largest buckets."
      - eval_time: 90m
        alertname: StatorDiskFillsSoon
        exp_alerts:
          - exp_labels: { severity: page, job: stator, instance: filling }
            exp_annotations:
              summary: "The disk of filling will be full within six hours"
              reason: "At the rate of the last hour, only the reserve will be free, and the node will refuse new values."
              action: "Find the writer with `stator_bucket_requests_total` or `stator du`, and limit it or add disk space."

  # The test's clock starts in 1970, so these times are shifted by ten days: -864000 is what a node reports as 0.
  - name: no backup ever, an old one, and a recent one that a new node has not heard of
    interval: 5m
    input_series:
      - { series: 'stator_backup_completed_timestamp_seconds{job="never", instance="a"}', values: "-864000x20" }
      - { series: 'stator_backup_completed_timestamp_seconds{job="old", instance="a"}', values: "-93600x20" }
      - { series: 'stator_backup_completed_timestamp_seconds{job="recent", instance="a"}', values: "-82800x20" }
      - { series: 'stator_backup_completed_timestamp_seconds{job="recent", instance="new"}', values: "-864000x20" }
    alert_rule_test:
      - eval_time: 90m
        alertname: StatorBackupOverdue
        exp_alerts:
          - exp_labels: { severity: ticket, job: never }
            exp_annotations:
              summary: "never has no complete backup from the last 26 hours"
              reason: "`stator backup` has not run, has failed, or has reported gaps."
              action: "Read the log of the backup job, or schedule one (docs/backups.md)."
          - exp_labels: { severity: ticket, job: old }
            exp_annotations:
              summary: "old has no complete backup from the last 26 hours"
              reason: "`stator backup` has not run, has failed, or has reported gaps."
              action: "Read the log of the backup job, or schedule one (docs/backups.md)."

  - name: sign-ins that keep failing, and a few typing errors
    interval: 1m
    input_series:
      - { series: 'stator_failed_sign_ins_total{job="guessed", instance="a"}', values: "0+5x30" }
      - { series: 'stator_failed_sign_ins_total{job="guessed", instance="b"}', values: "0+5x30" }
      - { series: 'stator_failed_sign_ins_total{job="typed", instance="a"}', values: "0+1x30" }
    alert_rule_test:
      - eval_time: 20m
        alertname: StatorSignInsFail
        exp_alerts:
          - exp_labels: { severity: ticket, job: guessed }
            exp_annotations:
              summary: "More than six sign-ins a minute fail at guessed"
              reason: "A program has an outdated password or token, or somebody is guessing."
              action: "The audit log has the addresses, in its `sign-in-failed` events."

  - name: a region that is compared every minute, and one that is cut off
    interval: 1m
    input_series:
      - { series: 'stator_region_compared_age_seconds{job="stator", instance="a", region="us"}', values: "70x10" }
      - { series: 'stator_region_compared_age_seconds{job="stator", instance="a", region="ap"}', values: "10+60x10" }
    alert_rule_test:
      - { eval_time: 4m, alertname: StatorRegionBehind, exp_alerts: [] }
      - eval_time: 6m
        alertname: StatorRegionBehind
        exp_alerts:
          - exp_labels: { severity: ticket, job: stator, region: ap }
            exp_annotations:
              summary: region ap has not been in sync with another for five minutes
              reason: The link is cut or too slow, or nodes are down. More writes would be lost with a region.
              action: See `stator cluster status`, and check the network between the regions.
