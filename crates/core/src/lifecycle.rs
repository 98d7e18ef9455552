//! Tracks dropped buckets, and Redis databases that were made strong after the cluster was founded (rules 27
//! and 28).

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::RingVersion;
use crate::object::{BucketName, Generation, ObjectKey};
use crate::time::{MAX_CLOCK_SKEW, WallTime};

/// The generation of each bucket that was ever dropped.
pub type Generations = BTreeMap<BucketName, Generation>;

/// A bitset of the Redis databases 0 to 15.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Databases(pub u16);

impl Databases {
    pub const COUNT: u8 = 16;

    pub const fn single(database: u8) -> Self {
        Self(if database < Self::COUNT { 1 << database } else { 0 })
    }

    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..Self::COUNT).filter(move |&database| self.contains(database))
    }

    /// Adds `other`. Returns whether anything changed.
    pub const fn merge(&mut self, other: Self) -> bool {
        let before = self.0;
        self.0 |= other.0;
        self.0 != before
    }

    pub const fn contains(self, database: u8) -> bool {
        self.0 & Self::single(database).0 != 0
    }
}

/// An attempt to make a Redis database strong. The database refuses requests during the attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conversion {
    pub database: u8,
    /// Ties each verdict to one attempt.
    pub id: u64,
}

/// The databases that are closed until the successor of `ring` decides whether they become strong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Converting {
    pub ring: RingVersion,
    pub databases: Databases,
}

impl Converting {
    pub fn conversions(self) -> impl Iterator<Item = Conversion> {
        self.databases.iter().map(move |database| Conversion {
            database,
            id: self.ring.0 << 8 | u64::from(database),
        })
    }
}

/// A node's gossiped conversion state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversionFact {
    /// The conversion that a node of `07872f8f` is leading, and decides alone.
    pub leading: Option<Conversion>,
    /// Whether the node found the database empty, by conversion id. Absent until the node has checked.
    pub verdicts: BTreeMap<u64, bool>,
}

/// When each bucket's current generation began, or slightly later. Older releases don't pass these times on, so
/// nodes may differ, and the times are in no digest.
pub type DropTimes = BTreeMap<BucketName, WallTime>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lifecycles {
    pub generations: Generations,
    pub drop_times: DropTimes,
    pub strong_databases: Databases,
    pub conversions: BTreeSet<Conversion>,
}

/// Why a node refuses to read or write an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InactiveReason {
    /// Its bucket was dropped.
    Dropped,
    /// The object belongs to a generation that this node doesn't know yet.
    Unknown,
    /// Its Redis database is being made strong.
    Converting,
    /// The object's Redis database is now strong, and uses a different bucket.
    Converted,
}

impl Lifecycles {
    /// When the bucket was last dropped, if that is known. A time from a clock that was ahead is ignored, since it would
    /// refuse all ids until then.
    pub fn dropped_at(&self, bucket: &BucketName, now: WallTime) -> Option<WallTime> {
        self.drop_times.get(bucket).copied().filter(|time| *time <= now.after(MAX_CLOCK_SKEW))
    }

    #[inline]
    pub fn generation(&self, bucket: &BucketName) -> Generation {
        if self.generations.is_empty() {
            return Generation::FIRST;
        }
        self.generations.get(bucket).copied().unwrap_or_default()
    }

    /// Rewrites a client's key to the bucket's current generation.
    #[inline]
    pub fn resolve(&self, key: &mut ObjectKey) {
        let generation = self.generation(key.bucket());
        if generation != key.generation() {
            *key = key.in_generation(generation);
        }
    }

    #[inline]
    pub fn is_dropped(&self, key: &ObjectKey) -> bool {
        key.generation() < self.generation(key.bucket())
    }

    #[inline]
    pub fn check(&self, key: &ObjectKey) -> Result<(), InactiveReason> {
        let generation = self.generation(key.bucket());
        if key.generation() != generation {
            return Err(if key.generation() < generation {
                InactiveReason::Dropped
            } else {
                InactiveReason::Unknown
            });
        }
        if self.conversions.is_empty() && self.strong_databases == Databases::default() {
            return Ok(());
        }
        match key.bucket().redis_database() {
            Some(database) if self.strong_databases.contains(database) => {
                Err(InactiveReason::Converted)
            }
            Some(database)
                if self.conversions.iter().any(|conversion| conversion.database == database) =>
            {
                Err(InactiveReason::Converting)
            }
            _ => Ok(()),
        }
    }

    /// The name of the strong bucket that replaced `bucket`, if it is a converted Redis database.
    pub fn replacement(&self, bucket: &BucketName) -> Option<String> {
        let database =
            bucket.redis_database().filter(|database| self.strong_databases.contains(*database))?;
        Some(BucketName::for_strong_redis_database(database).to_string())
    }

    /// The total number of drops. Changes whenever any generation changes.
    pub fn drop_count(&self) -> u64 {
        self.generations.values().fold(0, |sum, generation| sum.wrapping_add(generation.0))
    }

    /// The buckets that were dropped since an earlier state.
    pub fn dropped_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a BucketName> {
        let dropped = self
            .generations
            .iter()
            .filter(|(bucket, generation)| **generation > earlier.generation(bucket));
        dropped.map(|(bucket, _)| bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Container;

    #[test]
    fn new_generation_changes_store_key_but_not_token() {
        let head = ObjectKey::from_names("carts", "alice").expect("a name");
        for first in
            [head.member_key(Container::Map, b""), head.member_key(Container::Set, b"apple"), head]
        {
            let later = first.in_generation(Generation(7));
            assert_ne!(later.store_key(), first.store_key());
            assert_eq!(
                (later.token(), later.member(), later.counted_bytes()),
                (first.token(), first.member(), first.counted_bytes())
            );
            assert_eq!(later.head().generation(), Generation(7));
            assert_eq!(ObjectKey::from_store_key(later.store_key().clone()), Some(later.clone()));
            assert_eq!(later.in_generation(Generation::FIRST), first);

            let at_generation = |number| Lifecycles {
                generations: [(first.bucket().clone(), Generation(number))].into(),
                ..Lifecycles::default()
            };
            assert_eq!(
                [6, 7, 8].map(|number| at_generation(number).check(&later)),
                [Err(InactiveReason::Unknown), Ok(()), Err(InactiveReason::Dropped)]
            );
        }
    }
}
