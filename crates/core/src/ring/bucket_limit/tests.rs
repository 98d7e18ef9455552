use std::sync::Arc;

use super::*;
use crate::bucket::{BucketFact, BucketProperties, Choices, LastChanges};
use crate::identity::NodeId;
use crate::time::Stamp;

fn bucket(name: &str) -> BucketName {
    BucketName::new(name.to_owned().into()).expect("a name")
}

fn view(names: &[&str]) -> View {
    let me = NodeId::new(1);
    let fact = |name: &&str| {
        let BucketProperties { fixed, mutable } = BucketProperties::defaults(&bucket(name), 3);
        let created_at = (Stamp::default(), me);
        (
            bucket(name),
            BucketFact {
                cluster_replicas: None,
                fixed,
                created_at,
                mutable,
                last_changes: LastChanges::all(created_at),
                choices: Choices::default(),
            },
        )
    };
    View { buckets: Arc::new(names.iter().map(fact).collect()), ..View::alone(me) }
}

fn admits(limit: &mut BucketLimit, name: &str, view: &View) -> bool {
    limit.admit(&bucket(name), view, Instant::default()).is_ok()
}

#[test]
fn over_limit_admits_only_existing_buckets_and_redis_databases() {
    let (mut limit, view) = (BucketLimit::new(2), view(&["a", "b", "c"]));
    for name in ["a", "c", "redis.0", "strong.redis.15"] {
        assert!(admits(&mut limit, name, &view), "{name}");
    }
    for name in ["d", "redis.16", "strong.", "strong.a"] {
        let refusal = Denied::TooManyBuckets { bucket: bucket(name), max: 2 };
        assert_eq!(limit.admit(&bucket(name), &view, Instant::default()), Err(refusal));
    }
}

#[test]
fn admitted_bucket_is_counted_once() {
    let (mut limit, before, after) = (BucketLimit::new(3), view(&["a"]), view(&["a", "b"]));
    assert!(admits(&mut limit, "b", &before));
    assert!(admits(&mut limit, "c", &after));
    assert!(!admits(&mut limit, "d", &after));
    assert!(admits(&mut limit, "c", &after), "its second write");
}

#[test]
fn unused_reservation_expires() {
    let (mut limit, view) = (BucketLimit::new(1), view(&[]));
    assert!(admits(&mut limit, "a", &view) && !admits(&mut limit, "b", &view));
    let later = Instant::default().after(RESERVATION_TIMEOUT);
    assert_eq!(limit.admit(&bucket("b"), &view, later), Ok(()));
}
