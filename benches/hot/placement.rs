//! Key placement: the token, and the primaries and fallbacks of its partition.

use std::collections::BTreeMap;

use bytes::Bytes;
use divan::{Bencher, black_box};
use stator_core::identity::{ClusterId, NodeId};
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::ring::{Member, RegionId, Ring, Weight};
use stator_core::token::{PartitionCount, Token};

/// Builds the key with this number.
pub(crate) fn key(number: usize) -> ObjectKey {
    let bucket = BucketName::new(Bytes::from_static(b"carts")).expect("a name");
    ObjectKey::new(bucket, Key::new(Bytes::from(format!("user:{number:08}"))).expect("a name"))
}

/// Builds a ring with 256 partitions on nine nodes in three zones.
fn ring() -> Ring {
    let ids: Vec<NodeId> = (1..=9).map(NodeId::new).collect();
    let member = |id: NodeId| Member {
        name: format!("n{}", id.get()),
        zone: format!("z{}", id.get() % 3),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(256).expect("a power of two");
    let mut ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, ids[0], member(ids[0]));
    ring.members = ids.iter().map(|&id| (id, member(id))).collect::<BTreeMap<_, _>>();
    let owners = |first: usize| ids.iter().copied().cycle().skip(first % ids.len()).take(3);
    ring.table = (0..256).map(|first| owners(first).collect()).collect();
    ring
}

/// MD5 of bucket and key.
#[divan::bench]
fn token(bencher: Bencher<'_, '_>) {
    let key = key(1);
    let (bucket, key) = (key.bucket().as_bytes(), key.key().as_bytes());
    bencher.bench(|| Token::for_key(black_box(bucket), black_box(key)));
}

/// The primaries of a key whose token is known.
#[divan::bench]
fn primaries(bencher: Bencher<'_, '_>) {
    let (ring, token) = (ring(), key(1).token());
    bencher.bench(|| {
        let ring = black_box(&ring);
        ring.primaries(RegionId::FIRST, ring.partition_of(black_box(token)), 3).first().copied()
    });
}

/// The fallbacks of a key, in a ring of nine nodes.
#[divan::bench]
fn fallbacks(bencher: Bencher<'_, '_>) {
    let (ring, token) = (ring(), key(1).token());
    bencher.bench(|| {
        let ring = black_box(&ring);
        ring.fallbacks(RegionId::FIRST, ring.partition_of(black_box(token)), 3)
    });
}
