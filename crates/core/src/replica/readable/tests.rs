use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::ring::tests::single_partition_ring;
use crate::ring::transfer::Transition;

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
fn refill_from_departing_owner_is_total_loss_once_writes_bypass_it() {
    let (partition, [me, leaver]) = (Partition::new(0), [1, 2].map(NodeId::new));
    for (level, is_lost) in [(MoveLevel::ReadNew, false), (MoveLevel::New, true)] {
        let from = single_partition_ring(2, 2);
        let mut to = from.clone();
        (to.version, to.table) = (from.version.next(), vec![[me].into_iter().collect()]);
        let to = Arc::new(to);
        let mut transition = Transition::new(Arc::new(from), Arc::clone(&to)).expect("it moves");
        transition.raise_level(partition, level);
        let view = View { ring: Some(to), transition: Some(transition.into()), ..View::alone(me) };

        let (mut commits, mut out) = (CommitQueue::default(), Effects::new());
        let (mut readable, now) = (ReadablePartitions::default(), Instant::default());
        readable.on_store_lost(now, BootNumber(2), [partition], &mut commits, &mut out);
        readable.record_synced(partition, leaver, now);
        readable.record_pulled(partition, leaver);
        readable.make_readable(&view, &Rounds::default(), &mut commits, &mut out);
        assert!(readable.contains(partition));
        assert_eq!(readable.total_losses().contains(&partition), is_lost, "{level:?}");
    }
}

#[test]
fn row_key_round_trips() {
    assert_eq!(parse_partition_key(PREFIX, &row_key(PARTITION)), Some(PARTITION));
    assert_eq!(parse_partition_key(PREFIX, &Bytes::from_static(b"unsettled/")), None);
    assert_eq!(parse_partition_key(PREFIX, &Bytes::from_static(b"owner")), None);
}
