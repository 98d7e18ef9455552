use std::time::Duration;

use super::*;

const P: Partition = Partition::new(3);

fn lost() -> Readable {
    let (mut commits, mut out) = (CommitQueue::default(), Effects::new());
    let mut readable = Readable::default();
    readable.lost(Instant::default(), BootNumber(2), [P], &mut commits, &mut out);
    assert!(matches!(out.drain().next(), Some(Effect::Write { .. })), "it is written down");
    readable
}

#[test]
fn an_owner_that_was_compared_is_remembered() {
    let (mut readable, owner) = (lost(), NodeId::new(2));
    assert!(readable.wants(P, owner));
    readable.compared(P, owner, Instant::default());
    assert!(!readable.wants(P, owner) && readable.wants(P, NodeId::new(3)));
}

#[test]
fn owners_without_their_data_are_read_after_all_losses_are_known() {
    let (mut readable, [one, other]) = (lost(), [2, 3].map(NodeId::new));
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    let is_over = |readable: &Readable| readable.unreadable[&P].are_asked([one, other].iter());
    readable.has_lost_too(P, one, BootNumber(2), (at(20), at(21)));
    assert!(!is_over(&readable), "the other one may have everything");
    readable.has_lost_too(P, other, BootNumber(2), (at(22), at(23)));
    assert!(
        !is_over(&readable),
        "the first may have learned something from the second before its loss"
    );
    readable.has_lost_too(P, other, BootNumber(2), (at(24), at(25)));
    // By now, the first has found that nobody has the data.
    readable.compared(P, one, at(26));
    assert!(is_over(&readable));
}

#[test]
fn an_owner_that_has_kept_its_data_does_not_make_up_for_two_losses() {
    let (mut readable, [one, other]) = (lost(), [2, 3].map(NodeId::new));
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    readable.compared(P, one, at(20));
    readable.has_lost_too(P, other, BootNumber(2), (at(21), at(22)));
    readable.has_lost_too(P, other, BootNumber(2), (at(23), at(24)));
    // The two that have lost their data may have had a write that the first never had.
    assert!(!readable.unreadable[&P].are_asked([one, other].iter()));
    readable.compared(P, other, at(25));
    assert!(readable.unreadable[&P].are_asked([one, other].iter()));
}

#[test]
fn rows_name_their_partition() {
    assert_eq!(partition_of(&row(P)), Some(P));
    assert_eq!(partition_of(&Bytes::from_static(b"unsettled/")), None);
    assert_eq!(partition_of(&Bytes::from_static(b"owner")), None);
}
