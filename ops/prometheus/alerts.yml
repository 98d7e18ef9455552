# What wakes somebody, and what is good to know. `severity: page` is for what users feel, or
# will soon if nobody acts; `severity: ticket` for what the cluster lives with for a while.
#
# Each alert says in `reason` what it means and in `action` what to do; docs/troubleshooting.md says more.
# A page about one node keeps firing if that node falls silent.
# The metrics are those of docs/reference/metrics.md; a test holds this file to it.

groups:
  - name: stator-nodes
    rules:
      # The other pages need a node that reports. The targets themselves vanish if they are discovered.
      - alert: StatorClusterDown
        expr: >-
          count by (job) (up{job="stator"}) unless on (job) stator_ready == 1
          or absent(up{job="stator"})
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "no node of {{ $labels.job }} is ready"
          reason: >-
            All nodes are down or not ready, or Prometheus can't scrape any of them: check its targets
            for an expired certificate or a revoked token.
          action: "Start the nodes on their data directories, in any order. `GET /readyz` says what a running one lacks."

      - alert: StatorRegionDown
        expr: max by (job, region) (stator_region_members_up) <= min by (job, region) (stator_region_members_down)
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "region {{ $labels.region }} is down or cut off"
          reason: "The other regions reach at most half of its nodes. Its latest writes may exist only there."
          action: "Start its nodes, or repair the network. If it won't return soon, send its clients to another region."

      - alert: StatorNodeUnreachable
        expr: up{job="stator"} == 0
        for: 30s
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          reason: >-
            The process is dead or stopped, or its HTTP port can't be reached from here. The others
            go on without it: fallbacks stand in and keep hints for it.
          action: >-
            Start it again on its data directory; it needs nothing else. If its machine will not
            come back: `stator cluster remove --dead NAME`, then plan and commit.

      - alert: StatorPeerDown
        expr: count by (job, peer) (stator_peer_up == 0) >= 2
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "at least two nodes consider {{ $labels.peer }} down"
          reason: >-
            It has been unreachable, in one or both directions, for much longer than usual.
            Requests do not wait for it.
          action: >-
            Check that it is running, and that it and the other nodes can reach each other's peer ports.
            If it is only cut off, repair the network: the nodes need no action.

      - alert: StatorNotReady
        expr: stator_ready == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is running but not ready"
          reason: >-
            It is not a member of the ring (its join is not committed, or it has left), or it has not
            reached enough members for a put and a get since it started.
          action: >-
            `GET /readyz` says what is missing. To commit a join, run `stator cluster plan`, then
            commit. A node that has left may be stopped.

      - alert: StatorRingsDiffer
        expr: max by (job) (stator_ring_version) - min by (job) (stator_ring_version) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "nodes use different rings"
          reason: >-
            A node does not know the last commit. It learns of it with the first message that it
            exchanges with any other node, so it is most likely cut off.
          action: "Run `stator cluster status` on the node with the lower stator_ring_version, and check its network."

  - name: stator-requests
    rules:
      - alert: StatorRequestsRefused
        expr: >-
          sum by (job, instance, operation) (rate(stator_requests_total{outcome="refused"}[5m]))
          / sum by (job, instance, operation) (rate(stator_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} refuses more than 1 % of its {{ $labels.operation }} requests"
          reason: >-
            Too few nodes can be reached for the quorums of the requests (stator_quorum_shortfalls_total,
            reason unreachable), the node has reached its limit of concurrent requests, or its disk is
            nearly full. Refused requests wrote nothing.
          action: >-
            Find the cause with stator_quorum_shortfalls_total, stator_shard_queue_length and
            stator_disk_reserve_reached. Restart nodes, add nodes, or free disk space.

      - alert: StatorOutcomesUnknown
        expr: >-
          sum by (job, instance, operation) (rate(stator_requests_total{outcome="indeterminate"}[5m]))
          / sum by (job, instance, operation) (rate(stator_requests_total[5m])) > 0.001
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} does not know the outcome of {{ $labels.operation }} requests"
          reason: >-
            Replicas that were considered up did not answer in time: they or their disks hang, or
            messages are lost. Writes may appear later; clients retry.
          action: >-
            Find the slow node with stator_peer_phi and stator_peer_suspicions_total,
            stator_store_sync_duration_seconds for its disk, and the slow log of this node.

      - alert: StatorRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, operation, le)
          (rate(stator_request_duration_seconds_bucket[5m]))) > 0.3
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "1 % of the {{ $labels.operation }} requests at {{ $labels.instance }} take longer than 300 ms"
          reason: >-
            A disk syncs slowly, there are too many requests for the CPUs, or a replica is slow
            without being down.
          action: >-
            Compare stator_coordination_duration_seconds, stator_store_sync_duration_seconds and
            stator_shard_queue_length of all nodes; the slow log shows which stage took the time.

  # Half of the nodes must see it so: one that is cut off sees everybody else down.
  - name: stator-data
    rules:
      - alert: StatorDataWithoutReplica
        expr: quantile by (job) (0.5, stator_partitions_short{keeps="data"}) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} partitions have no copy in sync that can be reached"
          reason: >-
            All nodes with complete copies of these partitions are down. Data that only they have
            can't be read.
          action: >-
            Restart any of the owners. Do not remove them as dead until you are certain that their
            disks are lost.

      - alert: StatorQuorumShort
        expr: quantile by (job) (0.5, stator_partitions_short{keeps="quorum"}) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} partitions have no majority of their copies in sync"
          reason: >-
            Writes to these partitions depend on fallbacks, reads miss data that only the nodes that are
            down have, and strict requests are refused.
          action: "Restart a node, or replace nodes that will not come back; see `stator cluster status`."

      - alert: StatorNothingToSpare
        expr: >-
          quantile by (job) (0.5, stator_tolerable_node_losses{keeps="quorum"}) == 0
          and on (job) max by (job) (stator_partitions_under_replicated) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "losing one more node would cost some partition the majority of its copies"
          reason: >-
            For ten minutes, some partitions have had fewer copies in sync than they should: a node is
            down, catching up or being filled.
          action: >-
            `stator cluster status` names the partitions and the node. Restart it, or remove it from
            the ring so that other nodes take over its partitions.

      - alert: StatorHintsOld
        expr: max by (job, owner) (stator_hint_oldest_age_seconds) > 3600
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "hints for {{ $labels.owner }} have waited for more than an hour"
          reason: >-
            It is down, its disk is full, or no node can reach it. Hints are kept for as long as it
            takes, up to max_hint_bytes.
          action: "Start it, or replace it. If it is removed as dead, its hints go to the new owners."

      - alert: StatorHintsRefused
        expr: rate(stator_hints_refused_total[10m]) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} refuses hints"
          reason: >-
            It has reached its limit of hints (max_hint_bytes). The next fallback is asked; once none
            is left, writes to partitions with too few owners are refused.
          action: "Restart the nodes that stator_hints names as owners, or remove them as dead."

      - alert: StatorDamageFound
        expr: increase(stator_objects_damaged_total[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} found damaged objects"
          reason: >-
            A checksum did not match. The object was set aside and is replaced by its peers' copies
            (stator_objects_healed_total); no damaged data was returned.
          action: "If it happens once, no action is needed. If it happens repeatedly, the disk is failing: replace it."

      - alert: StatorObjectsSetAside
        expr: stator_objects_set_aside > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} can't replace damaged objects"
          reason: "Too few other owners have answered for them: they are down, or do not have the objects."
          action: "Restart the other owners of those partitions (`GET /v1/node`, set_aside)."

      - alert: StatorPartitionsLost
        expr: last_over_time(stator_partitions_lost[1h]) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} serves partitions that all their owners had lost"
          reason: "Requests work again, but acknowledged objects may be missing or outdated."
          action: >-
            Keep any store that was set aside, restore a backup from before the loss, and then run
            `stator cluster acknowledge-loss`.

      - alert: StatorReplicasNotCounting
        expr: stator_replicas_not_counting > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is still refilling a lost store"
          reason: "Its replicas do not count in reads until they have been compared with enough others."
          action: >-
            If stator_exchanged_bytes_total grows, wait, and stop no other replica. If it does not,
            other owners are down, or background_bytes_per_second is too small.

      - alert: StatorComparisonsOld
        expr: stator_replica_comparison_oldest_age_seconds > 1800
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "a replica at {{ $labels.instance }} has not been compared for half an hour"
          reason: >-
            Replicas are compared every minute or so. An owner that it should be compared with
            is down, or comparisons are aborted (stator_exchanges_total, broken_off).
          action: "See stator_peer_up and `stator verify`; restart the owner."

      - alert: StatorRegionBehind
        expr: max by (job, region) (stator_region_compared_age_seconds) > 300
        labels: { severity: ticket }
        annotations:
          summary: "region {{ $labels.region }} has not been in sync with another for five minutes"
          reason: "The link is cut or too slow, or nodes are down. More writes would be lost with a region."
          action: "See `stator cluster status`, and check the network between the regions."

      - alert: StatorTreeDrifted
        expr: increase(stator_tree_drifts_total[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "a Merkle tree at {{ $labels.instance }} did not match its objects"
          reason: "It was corrected. The cause is a bug in Stator or a faulty disk."
          action: "Keep the log, and report the problem."

      - alert: StatorSiblingsPileUp
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (rate(stator_siblings_bucket{operation="get"}[15m]))) > 10
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "1 % of the gets return more than 10 versions"
          reason: "Clients write without the context of their last read, or never merge siblings."
          action: "Find the keys (stator keys BUCKET, include=conflict) and the clients that write them; merge the siblings and put the result with the context."

      - alert: StatorTombstonesStay
        expr: stator_tombstone_oldest_age_seconds > 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "tombstones at {{ $labels.instance }} are older than a day"
          reason: "They are dropped once all owners have them and no hints are left: a node is down, or hints are not delivered. Those of strong keys with a fence stay for good."
          action: "Restart or replace the nodes that are down."

  - name: stator-moving
    rules:
      - alert: StatorMoveStuck
        expr: >-
          max by (job) (stator_transition_partitions_left) > 0
          and on (job) delta(max by (job) (stator_transition_partitions_left)[30m:1m]) == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "no partition has moved for half an hour, {{ $value }} are left"
          reason: "A change of the ring waits for every owner of the partitions that move (stator_transition_waits_for)."
          action: >-
            Start the nodes that it waits for. If one will not come back:
            `stator cluster remove --dead NAME`.

  - name: stator-machine
    rules:
      - alert: StatorDiskLow
        expr: (stator_disk_free_bytes - stator_disk_reserve_bytes) / stator_disk_size_bytes < 0.15
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "Less than 15 % of the disk of {{ $labels.instance }} is left for new values"
          reason: "When only the reserve is free, the node refuses new values."
          action: "Add nodes or disk space, or delete data: `stator du` shows the largest buckets."

      - alert: StatorDiskFillsSoon
        expr: >-
          predict_linear(stator_disk_free_bytes[1h], 6 * 3600) < stator_disk_reserve_bytes
          and stator_disk_free_bytes / stator_disk_size_bytes < 0.4
        for: 30m
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within six hours"
          reason: "At the rate of the last hour, only the reserve will be free, and the node will refuse new values."
          action: "Find the writer with `stator_bucket_requests_total` or `stator du`, and limit it or add disk space."

      - alert: StatorDiskNearlyFull
        expr: >-
          stator_disk_reserve_reached == 1
          or max without (alertname, alertstate, severity) (ALERTS{alertname="StatorDiskNearlyFull", alertstate="firing"})
          and on (job, instance) up == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} takes no new values: its disk is nearly full"
          reason: "Less than the reserve is free. Reads, deletes and repair go on; fallbacks stand in."
          action: "Free some space, or give it a larger disk. It then accepts values again automatically."

      - alert: StatorDiskStalled
        expr: >-
          stator_disk_stalled == 1
          or max without (alertname, alertstate, severity) (ALERTS{alertname="StatorDiskStalled", alertstate="firing"})
          and on (job, instance) up == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.instance }} does not answer"
          reason: "A read, write or sync has not returned. The node is not ready, and the others avoid it."
          action: "Check the disk. If it stays silent, stop the node and replace the disk."

      - alert: StatorClockWrong
        expr: abs(stator_clock_offset_seconds) > 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the cluster's time"
          reason: "The node uses the majority's time meanwhile. If most clocks went wrong alike, it would follow them."
          action: "Check NTP on that machine. The node need not be restarted."

      - alert: StatorSyncsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(stator_store_sync_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "1 % of the syncs at {{ $labels.instance }} take longer than 250 ms"
          reason: "The disk is failing, shared with something busy, or throttled by its provider."
          action: "Check the disk; if it stays slow, replace the node (`stator cluster replace`)."

      - alert: StatorShardSilent
        expr: stator_shards_silent > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} shards of {{ $labels.instance }} do not answer"
          reason: "Their threads hang, on the disk or otherwise. Other nodes consider this one slow."
          action: "Check the disk. If it is healthy, take a stack dump of the process and restart it."

      - alert: StatorCertificateExpires
        expr: stator_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "A certificate or CA of {{ $labels.instance }} expires within two weeks"
          reason: "It was not renewed, or the renewed one can't be used, which the node's log then explains."
          action: "Replace the file that the node's log names: `tls_cert` with `tls_key`, `tls_ca` or `tls_client_ca`. The node uses it without a restart."

      # Even a certificate for one day is renewed earlier than this.
      - alert: StatorCertificateNotRenewed
        expr: last_over_time(stator_certificate_expiry_timestamp_seconds[1h]) - time() < 6 * 3600
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "A certificate or CA of {{ $labels.instance }} is about to expire"
          reason: "Less than six hours are left. Then clients refuse to connect, and so does Prometheus."
          action: "Replace the file that the node's log names: `tls_cert` with `tls_key`, `tls_ca` or `tls_client_ca`. The node uses it without a restart."

      # For a daily backup. The nodes that know of the last one may be silent.
      - alert: StatorBackupsStopped
        expr: time() - (max by (job) (max_over_time(stator_backup_completed_timestamp_seconds[3d])) > 0) > 50 * 3600
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }} has missed two backups in a row"
          reason: "`stator backup` has worked before, but no longer runs, fails, or reports gaps."
          action: "Read the log of the backup job, and run it again."

      # For a daily backup. It also fires if there never was one: remove it if you take none.
      - alert: StatorBackupOverdue
        expr: time() - max by (job) (stator_backup_completed_timestamp_seconds) > 26 * 3600
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.job }} has no complete backup from the last 26 hours"
          reason: "`stator backup` has not run, has failed, or has reported gaps."
          action: "Read the log of the backup job, or schedule one (docs/backups.md)."

      - alert: StatorSignInsFail
        expr: sum by (job) (rate(stator_failed_sign_ins_total[5m])) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "More than six sign-ins a minute fail at {{ $labels.job }}"
          reason: "A program has an outdated password or token, or somebody is guessing."
          action: "The audit log has the addresses, in its `sign-in-failed` events."
