//! Which buckets were dropped, and which Redis databases became strong after the founding (rules 27 and 28).

use std::collections::{BTreeMap, BTreeSet};

use crate::object::{BucketName, Generation, ObjectKey};

/// The generation of each bucket that was ever dropped.
pub type Generations = BTreeMap<BucketName, Generation>;

/// A set of the Redis databases 0 to 15, as one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Databases(pub u16);

impl Databases {
    pub const COUNT: u8 = 16;

    pub const fn of(database: u8) -> Self {
        Self(if database < Self::COUNT { 1 << database } else { 0 })
    }

    pub const fn contains(self, database: u8) -> bool {
        self.0 & Self::of(database).0 != 0
    }
}

/// An attempt to make a Redis database strong. While it lasts, the database is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conversion {
    pub database: u8,
    /// Random, so that a verdict counts for one attempt only.
    pub id: u64,
}

/// What a node says about conversions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversionFact {
    /// The one that it leads.
    pub led: Option<Conversion>,
    /// For each conversion that it has inspected its data for, whether the database is empty there.
    pub verdicts: BTreeMap<u64, bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lifecycles {
    pub generations: Generations,
    pub strong_databases: Databases,
    pub conversions: BTreeSet<Conversion>,
}

/// Why a node neither reads nor writes an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inactive {
    /// Its bucket was dropped.
    Dropped,
    /// It belongs to a generation that this node has yet to learn of.
    Unknown,
    /// Its Redis database is being made strong.
    Converting,
    /// Its Redis database is strong, and so has another bucket.
    Converted,
}

impl Lifecycles {
    #[inline]
    pub fn generation(&self, bucket: &BucketName) -> Generation {
        if self.generations.is_empty() {
            return Generation::FIRST;
        }
        self.generations.get(bucket).copied().unwrap_or_default()
    }

    /// Turns a client's name into the one under which the object is stored now.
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
    pub fn check(&self, key: &ObjectKey) -> Result<(), Inactive> {
        let generation = self.generation(key.bucket());
        if key.generation() != generation {
            return Err(if key.generation() < generation {
                Inactive::Dropped
            } else {
                Inactive::Unknown
            });
        }
        if self.conversions.is_empty() && self.strong_databases == Databases::default() {
            return Ok(());
        }
        match key.bucket().redis_database() {
            Some(database) if self.strong_databases.contains(database) => Err(Inactive::Converted),
            Some(database) if self.conversions.iter().any(|it| it.database == database) => {
                Err(Inactive::Converting)
            }
            _ => Ok(()),
        }
    }

    /// The strong bucket that has taken the place of a Redis database's bucket.
    pub fn replacement(&self, bucket: &BucketName) -> Option<String> {
        let database =
            bucket.redis_database().filter(|database| self.strong_databases.contains(*database))?;
        Some(format!("strong.redis.{database}"))
    }

    /// How many drops there have been. It changes whenever a generation does.
    pub fn drops(&self) -> u64 {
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
    fn a_later_generation_has_other_rows_at_the_same_tokens() {
        let head = ObjectKey::named("carts", "alice").expect("a name");
        for first in
            [head.of_member(Container::Map, b""), head.of_member(Container::Set, b"apple"), head]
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

            let at = |number| Lifecycles {
                generations: [(first.bucket().clone(), Generation(number))].into(),
                ..Lifecycles::default()
            };
            assert_eq!(
                [6, 7, 8].map(|number| at(number).check(&later)),
                [Err(Inactive::Unknown), Ok(()), Err(Inactive::Dropped)]
            );
        }
    }
}
