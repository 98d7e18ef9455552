use super::*;

const MIB: usize = 1 << 20;

fn subscribe(channels: &Arc<Channels>, name: &str) -> Subscriber {
    let mut subscriber = channels.subscriber();
    subscriber.add(SubscriptionKind::Channel, name.as_bytes(), None);
    subscriber
}

fn queued(channels: &Channels) -> usize {
    channels.queued_bytes.load(Ordering::Relaxed)
}

#[test]
fn only_slow_subscriber_loses_its_queue() {
    let channels = Arc::<Channels>::default();
    let (slow, fast) = (subscribe(&channels, "news"), subscribe(&channels, "news"));
    let payload = vec![0; MIB];
    for _ in 0..40 {
        assert_eq!(channels.deliver(b"news", &payload), 2);
        assert_eq!(fast.take().map(|deliveries| deliveries.len()), Ok(1));
    }
    assert_eq!(slow.take().err(), Some(Lagged));
    assert_eq!(queued(&channels), 0);
}

#[test]
fn many_slow_subscribers_share_one_limit() {
    let channels = Arc::<Channels>::default();
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let slow = names.map(|name| subscribe(&channels, name));
    let (quiet, payload) = (subscribe(&channels, "quiet"), vec![0; MIB]);
    channels.deliver(b"quiet", b"hello");
    for name in names.iter().cycle().take(8 * 20) {
        channels.deliver(name.as_bytes(), &payload);
        assert!(queued(&channels) <= MAX_TOTAL_BYTES);
    }
    assert_eq!(slow.iter().filter(|subscriber| subscriber.take().is_err()).count(), 2);
    assert_eq!(quiet.take().map(|deliveries| deliveries.len()), Ok(1));
}

#[test]
fn pattern_counts_only_for_users_who_still_have_it() {
    let channels = Arc::<Channels>::default();
    let subscribe = |user| {
        let (mut subscriber, kind) = (channels.subscriber(), SubscriptionKind::Pattern);
        subscriber.add(kind, b"n*", channels.lease(UserId(user), kind, b"n*").ok().flatten());
        subscriber
    };
    let (first, _others) = (subscribe(1), [subscribe(2), subscribe(2)]);
    drop(first);
    assert_eq!([1, 2].map(|user| channels.pattern_budget.used_by(UserId(user))), [0, 1]);
}

#[test]
fn unsubscribe_stops_delivery_and_frees_memory() {
    let channels = Arc::<Channels>::default();
    let mut subscriber = subscribe(&channels, "news");
    subscriber.add(SubscriptionKind::Pattern, b"n*", None);
    assert_eq!(channels.deliver(b"news", b"1"), 2);
    subscriber.remove(SubscriptionKind::Channel, &"news".into());
    let expected =
        Delivery { pattern: Some("n*".into()), channel: "news".into(), payload: "1".into() };
    assert_eq!(subscriber.take(), Ok(vec![expected]));
    assert_eq!(channels.deliver(b"news", b"2"), 1);
    drop(subscriber);
    let registry = channels.registry.lock();
    assert!(registry.inboxes.is_empty() && registry.channels.is_empty());
    assert_eq!((registry.patterns.len(), queued(&channels)), (0, 0));
}
