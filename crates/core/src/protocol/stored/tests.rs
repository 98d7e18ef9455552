use super::*;

fn bucket(name: &'static str) -> BucketName {
    BucketName::new(name.into()).expect("a short name")
}

fn part(objects: u64, partitions: u64) -> BucketPart {
    BucketPart { usage: StorageUsage { objects, ..StorageUsage::default() }, partitions }
}

#[test]
fn estimate_extrapolates_from_counted_partitions() {
    assert_eq!(part(7, 8).estimate(8), Some(part(7, 8).usage), "all of it was counted");
    assert_eq!(part(7, 2).estimate(8), Some(part(28, 8).usage));
    assert_eq!(part(0, 2).estimate(8), Some(StorageUsage::default()));
    assert_eq!(part(0, 0).estimate(8), None);
    assert_eq!(part(u64::MAX, 1).estimate(1 << 20).map(|total| total.objects), Some(u64::MAX));
    let third =
        StorageUsage { bytes: 10, ..StorageUsage::default() }.scaled(u64::MAX / 3, u64::MAX);
    assert_eq!(third.bytes, 30, "a share of the ring is as good as a number of partitions");
}

/// A bucket that a node doesn't report is empty there, provided that the node counts all buckets.
#[test]
fn unlisted_bucket_is_empty_in_complete_partitions() {
    let (carts, logs) = (bucket("carts"), bucket("logs"));
    let mut total = PartialUsage {
        buckets: BTreeMap::from([(carts.clone(), part(3, 4))]),
        complete_partitions: 4,
    };
    total.merge(&PartialUsage {
        buckets: BTreeMap::from([(logs.clone(), part(5, 2))]),
        complete_partitions: 0,
    });
    assert_eq!(total.get(&carts), part(3, 4), "the second part may omit this bucket");
    assert_eq!(total.get(&logs), part(5, 6));
    assert_eq!(total.get(&bucket("never")), part(0, 4));
}
