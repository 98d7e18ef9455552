use std::task::{Context, Waker};

use super::*;

fn bucket(index: usize) -> BucketName {
    BucketName::new(index.to_string().into()).expect("a name")
}

/// Sends a request if it is admitted immediately, and then drops the caller.
fn send_and_abandon(mailbox: &MembershipMailbox, request: AdminRequest) {
    let future = std::pin::pin!(mailbox.admin(request, Duration::ZERO));
    assert!(future.poll(&mut Context::from_waker(Waker::noop())).is_pending());
}

/// Needs a runtime, as on a shard's thread.
#[tokio::test]
async fn one_off_report_survives_full_queue() {
    let (mailbox, mut receiver) = MembershipMailbox::new();
    for _ in 0..MEMBERSHIP_QUEUE_CAPACITY {
        mailbox.suspect(NodeId::new(2));
    }
    mailbox.report_new_bucket(bucket(0), Generation::FIRST);
    drop(mailbox);
    for _ in 0..MEMBERSHIP_QUEUE_CAPACITY {
        receiver.recv().await.expect("a suspicion");
    }
    assert!(matches!(receiver.recv().await, Some(MembershipEvent::NewBuckets(_))));
}

#[test]
fn new_buckets_share_one_queue_entry() {
    let (mailbox, mut receiver) = MembershipMailbox::new();
    for _ in 0..2 {
        (0..100).for_each(|index| mailbox.report_new_bucket(bucket(index), Generation::FIRST));
        assert_eq!(receiver.len(), 1);
        let Ok(MembershipEvent::NewBuckets(buckets)) = receiver.try_recv() else {
            panic!("no buckets")
        };
        assert_eq!(buckets.take().len(), 100);
    }
}

#[test]
fn limits_client_requests_but_not_operator_requests() {
    let (mailbox, mut receiver) = MembershipMailbox::new();
    for request in [AdminRequest::Buckets, AdminRequest::Status, AdminRequest::ResetAccess] {
        (0..100).for_each(|_| send_and_abandon(&mailbox, request.clone()));
    }
    assert_eq!(receiver.len(), 2 * MAX_IN_FLIGHT + 100);

    let Ok(MembershipEvent::Admin(listing)) = receiver.try_recv() else { panic!("no request") };
    assert!(!listing.caller.is_discardable(), "membership is still working on it");
    drop(listing);
    (0..2).for_each(|_| send_and_abandon(&mailbox, AdminRequest::Buckets));
    assert_eq!(receiver.len(), 2 * MAX_IN_FLIGHT + 100, "one reply makes room for one request");
}
