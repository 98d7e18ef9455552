//! Database `i` is the bucket `redis.i`, where the last write wins (rule 7). Database `16 + i` is `strong.redis.i`.

use bytes::Bytes;
use stator_core::object::BucketName;

/// The number of the first strong database.
pub const FIRST_STRONG: u8 = 16;
pub const DATABASE_COUNT: u8 = 2 * FIRST_STRONG;

const STRONG_PREFIX: &str = "strong.";
/// The bucket names, spelled out so that commands don't have to allocate them.
const STRONG_BUCKETS: [&str; FIRST_STRONG as usize] = [
    "strong.redis.0",
    "strong.redis.1",
    "strong.redis.2",
    "strong.redis.3",
    "strong.redis.4",
    "strong.redis.5",
    "strong.redis.6",
    "strong.redis.7",
    "strong.redis.8",
    "strong.redis.9",
    "strong.redis.10",
    "strong.redis.11",
    "strong.redis.12",
    "strong.redis.13",
    "strong.redis.14",
    "strong.redis.15",
];

pub const fn is_strong(database: u8) -> bool {
    database >= FIRST_STRONG
}

fn bucket_name(database: u8) -> &'static str {
    let strong_name = STRONG_BUCKETS[usize::from(database % FIRST_STRONG)];
    if is_strong(database) { strong_name } else { &strong_name[STRONG_PREFIX.len()..] }
}

pub fn bucket(database: u8) -> BucketName {
    BucketName::new(Bytes::from_static(bucket_name(database).as_bytes())).expect("a short name")
}

/// The database that a bucket belongs to, if any.
pub fn from_bucket(bucket: &[u8]) -> Option<u8> {
    (0..DATABASE_COUNT).find(|&database| bucket_name(database).as_bytes() == bucket)
}
