use std::task::{Context, Waker};

use super::*;

fn bucket(number: usize) -> BucketName {
    BucketName::new(number.to_string().into()).expect("a name")
}

/// Sends a request if it is admitted at once. Its caller then goes away.
fn ask(mailbox: &MembershipMailbox, request: AdminRequest) {
    let asked = std::pin::pin!(mailbox.admin(request, Duration::ZERO));
    assert!(asked.poll(&mut Context::from_waker(Waker::noop())).is_pending());
}

/// On a runtime like a shard's.
#[tokio::test]
async fn a_report_that_is_not_repeated_waits_for_room() {
    let (mailbox, mut mail) = MembershipMailbox::new();
    for _ in 0..MAIL {
        mailbox.suspect(NodeId::new(2));
    }
    mailbox.bucket_created((bucket(0), Generation::FIRST));
    drop(mailbox);
    for _ in 0..MAIL {
        mail.recv().await.expect("a suspicion");
    }
    assert!(matches!(mail.recv().await, Some(MembershipMail::NewBuckets(_))));
}

#[test]
fn new_buckets_take_one_place_in_the_queue() {
    let (mailbox, mut mail) = MembershipMailbox::new();
    for _ in 0..2 {
        (0..100).for_each(|number| mailbox.bucket_created((bucket(number), Generation::FIRST)));
        assert_eq!(mail.len(), 1);
        let Ok(MembershipMail::NewBuckets(buckets)) = mail.try_recv() else { panic!("no buckets") };
        assert_eq!(buckets.take().len(), 100);
    }
}

#[test]
fn operators_wait_behind_few_requests_of_clients() {
    let (mailbox, mut mail) = MembershipMailbox::new();
    for request in [AdminRequest::Buckets, AdminRequest::Status, AdminRequest::ResetAccess] {
        (0..100).for_each(|_| ask(&mailbox, request.clone()));
    }
    assert_eq!(mail.len(), 2 * MAX_IN_FLIGHT + 100);

    let Ok(MembershipMail::Admin(listing)) = mail.try_recv() else { panic!("no request") };
    assert!(!listing.caller.can_be_forgotten(), "membership is still working on it");
    drop(listing);
    (0..2).for_each(|_| ask(&mailbox, AdminRequest::Buckets));
    assert_eq!(mail.len(), 2 * MAX_IN_FLIGHT + 100, "one reply makes room for one request");
}
