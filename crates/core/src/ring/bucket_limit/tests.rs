use std::sync::Arc;

use super::*;
use crate::bucket::{BucketFact, BucketProperties, LastChanges};
use crate::identity::NodeId;
use crate::time::Stamp;

fn bucket(name: &str) -> BucketName {
    BucketName::new(name.to_owned().into()).expect("a name")
}

fn view(names: &[&str]) -> View {
    let me = NodeId::new(1);
    let fact = |name: &&str| {
        let BucketProperties { fixed, mutable } = BucketProperties::defaults(&bucket(name), 3);
        let made = (Stamp::default(), me);
        (
            bucket(name),
            BucketFact {
                cluster_replicas: None,
                fixed,
                made,
                mutable,
                changed: LastChanges::all(made),
            },
        )
    };
    View { buckets: Arc::new(names.iter().map(fact).collect()), ..View::alone(me) }
}

fn admits(limit: &mut BucketLimit, name: &str, view: &View) -> bool {
    limit.admit(&bucket(name), view, Instant::default()).is_ok()
}

#[test]
fn beyond_the_limit_only_existing_buckets_and_redis_databases_take_writes() {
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
fn an_admitted_bucket_counts_once_before_and_after_it_is_in_the_view() {
    let (mut limit, before, after) = (BucketLimit::new(3), view(&["a"]), view(&["a", "b"]));
    assert!(admits(&mut limit, "b", &before));
    assert!(admits(&mut limit, "c", &after));
    assert!(!admits(&mut limit, "d", &after));
    assert!(admits(&mut limit, "c", &after), "its second write");
}

#[test]
fn a_write_that_has_created_nothing_gives_up_its_place() {
    let (mut limit, view) = (BucketLimit::new(1), view(&[]));
    assert!(admits(&mut limit, "a", &view) && !admits(&mut limit, "b", &view));
    let later = Instant::default().after(RESERVATION);
    assert_eq!(limit.admit(&bucket("b"), &view, later), Ok(()));
}
