use std::time::Duration;

use super::*;

const PARTITION: Partition = Partition::new(3);

fn after_loss() -> ReadablePartitions {
    let (mut commits, mut out) = (CommitQueue::default(), Effects::new());
    let mut readable = ReadablePartitions::default();
    readable.on_store_lost(Instant::default(), BootNumber(2), [PARTITION], &mut commits, &mut out);
    assert!(matches!(out.drain().next(), Some(Effect::Write { .. })), "the loss is persisted");
    readable
}

#[test]
fn synced_owner_needs_no_further_exchange() {
    let (mut readable, owner) = (after_loss(), NodeId::new(2));
    assert!(readable.needs_exchange(PARTITION, owner));
    readable.record_synced(PARTITION, owner, Instant::default());
    assert!(
        !readable.needs_exchange(PARTITION, owner)
            && readable.needs_exchange(PARTITION, NodeId::new(3))
    );
}

#[test]
fn total_loss_requires_pulls_after_last_detection() {
    let (mut readable, [first, second]) = (after_loss(), [2, 3].map(NodeId::new));
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    let is_complete = |readable: &ReadablePartitions| {
        readable.unreadable[&PARTITION].is_complete([first, second].iter())
    };
    readable.record_peer_loss(PARTITION, first, BootNumber(2), at(20), at(21));
    assert!(!is_complete(&readable), "the other one may have everything");
    readable.record_peer_loss(PARTITION, second, BootNumber(2), at(22), at(23));
    assert!(
        !is_complete(&readable),
        "the first may have learned something from the second before its loss"
    );
    readable.record_peer_loss(PARTITION, second, BootNumber(2), at(24), at(25));
    // By now, the first owner has detected the total loss.
    readable.record_synced(PARTITION, first, at(26));
    assert!(is_complete(&readable));
}

#[test]
fn one_intact_owner_does_not_cover_two_losses() {
    let (mut readable, [first, second]) = (after_loss(), [2, 3].map(NodeId::new));
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    readable.record_synced(PARTITION, first, at(20));
    readable.record_peer_loss(PARTITION, second, BootNumber(2), at(21), at(22));
    readable.record_peer_loss(PARTITION, second, BootNumber(2), at(23), at(24));
    // The two owners that lost their data may have held a write that never reached `first`.
    assert!(!readable.unreadable[&PARTITION].is_complete([first, second].iter()));
    readable.record_synced(PARTITION, second, at(25));
    assert!(readable.unreadable[&PARTITION].is_complete([first, second].iter()));
}

#[test]
fn row_key_round_trips() {
    assert_eq!(parse_partition_key(PREFIX, &row_key(PARTITION)), Some(PARTITION));
    assert_eq!(parse_partition_key(PREFIX, &Bytes::from_static(b"unsettled/")), None);
    assert_eq!(parse_partition_key(PREFIX, &Bytes::from_static(b"owner")), None);
}
