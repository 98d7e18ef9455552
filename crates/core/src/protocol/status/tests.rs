use super::*;

fn hint_stats(objects: u64, bytes: u64, oldest: u64) -> HintStats {
    HintStats { objects, bytes, oldest: Some(WallTime::from_millis(oldest)) }
}

fn partition() -> PartitionStatus {
    PartitionStatus {
        root: None,
        is_readable: true,
        actor: None,
        quarantined: 0,
        bytes: 0,
        round: CollectRound::default(),
        scrub_stats: ScrubStats::default(),
        scrubbed_at: None,
        last_comparison: LastComparison::ByPeers,
    }
}

#[test]
fn node_status_merges_shards_and_counts_silent_ones() {
    let (node1, node2) = (NodeId::new(1), NodeId::new(2));
    let first = ShardStatus {
        partitions: BTreeMap::from([(Partition::new(0), partition())]),
        hints: BTreeMap::from([(node1, hint_stats(2, 20, 7))]),
        background: BackgroundCounts { exchanges: 3, ..BackgroundCounts::default() },
        ..ShardStatus::default()
    };
    let second = ShardStatus {
        partitions: BTreeMap::from([(Partition::new(1), partition())]),
        hints: BTreeMap::from([(node1, hint_stats(1, 5, 4)), (node2, hint_stats(1, 1, 9))]),
        counting_hints: true,
        background: BackgroundCounts {
            exchanges: 4,
            read_repairs: 1,
            ..BackgroundCounts::default()
        },
        disk_reserved: true,
        ..ShardStatus::default()
    };
    let node = NodeStatus::from_shards(3, [first, second]);
    assert_eq!((node.shards, node.silent_shards), (3, 1));
    let total = node.total;
    assert_eq!(total.partitions.len(), 2);
    assert_eq!(
        total.hints,
        BTreeMap::from([(node1, hint_stats(3, 25, 4)), (node2, hint_stats(1, 1, 9))])
    );
    assert_eq!((total.background.exchanges, total.background.read_repairs), (7, 1));
    assert!(total.counting_hints && total.disk_reserved);
}

#[test]
fn node_status_sums_all_counters() {
    let counts = |count| BackgroundCounts {
        hints_stored: count,
        hints_delivered: count,
        hints_refused: count,
        read_repairs: count,
        exchanges: count,
        exchanges_failed: count,
        exchanged_objects: count,
        exchanged_bytes: count,
        damaged: count,
        refilled_objects: count,
        tree_drifts: count,
        collected: count,
        pruned: count,
        budgeted_bytes: count,
        exchange_bytes_sent: count,
        repair_bytes_sent: count,
    };
    let shard = |count| ShardStatus { background: counts(count), ..ShardStatus::default() };
    assert_eq!(NodeStatus::from_shards(2, [shard(3), shard(4)]).total.background, counts(7));
}
