//! What listings may show of a bucket that is dropped and created again (rules 26 to 28), as a model that knows when each
//! call began and ended, and which generations its node knew meanwhile.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use stator_core::time::Instant;

use crate::event::Clock;

/// The generations of a bucket that a node knew during a call.
pub type Generations = RangeInclusive<u64>;

/// A key that is put once, and deleted at most once.
#[derive(Clone, Debug)]
pub struct KeyLife {
    pub generations: Generations,
    /// When the put was acknowledged.
    pub written: Option<Instant>,
    pub is_refused: bool,
    pub has_delete: bool,
    /// When the delete was acknowledged.
    pub deleted: Option<Instant>,
}

/// A listing at a strict quorum that has reached its end.
#[derive(Clone, Debug)]
pub struct Listing {
    pub generations: Generations,
    pub began: Instant,
    /// Given for key order.
    pub prefix: Option<String>,
    pub keys: Vec<String>,
}

impl KeyLife {
    /// Whether the key is in this generation for certain, by this time.
    fn is_in(&self, generation: u64, at: Instant) -> bool {
        self.generations == (generation..=generation)
            && self.written.is_some_and(|written| written < at)
            && !self.has_delete
    }
}

impl Listing {
    /// What is wrong with the listing, at the time when it has ended.
    pub fn fault(&self, lives: &BTreeMap<String, KeyLife>) -> Option<String> {
        let has_prefix = |key: &String| key.starts_with(self.prefix.as_deref().unwrap_or_default());
        let (first, last) = self.generations.clone().into_inner();
        let stray = self.keys.iter().find_map(|key| {
            let why = match lives.get(key) {
                None => "was never put",
                Some(_) if !has_prefix(key) => "has another prefix",
                Some(life) if life.is_refused => "was refused",
                Some(life) if *life.generations.end() < first => "was dropped",
                Some(life) if *life.generations.start() > last => "is of a later generation",
                Some(life) if life.deleted.is_some_and(|deleted| deleted < self.began) => {
                    "was deleted"
                }
                Some(_) => return None,
            };
            Some(format!("shows {key}, which {why}"))
        });
        let is_due = |(key, life): &(&String, &KeyLife)| {
            first == last && has_prefix(key) && life.is_in(first, self.began)
        };
        let missing = || {
            lives
                .iter()
                .filter(is_due)
                .find(|(key, _)| !self.keys.contains(key))
                .map(|(key, _)| format!("lacks {key}"))
        };
        let mut sorted = self.keys.clone();
        sorted.sort();
        sorted.dedup();
        let is_disordered = if self.prefix.is_some() {
            sorted != self.keys
        } else {
            sorted.len() != self.keys.len()
        };
        let fault = stray
            .or_else(missing)
            .or_else(|| is_disordered.then(|| "repeats a key or is out of order".to_owned()))?;
        Some(format!(
            "the listing of {:?} at {} in generations {:?} {fault}",
            self.prefix,
            Clock(self.began),
            self.generations
        ))
    }
}

/// The acknowledged versions of a strong key, as the lowest and the highest in each generation.
#[derive(Clone, Debug, Default)]
pub struct Versions(BTreeMap<u64, (u64, u64)>);

impl Versions {
    /// The highest version of all generations before this one.
    pub fn highest_before(&self, generation: u64) -> u64 {
        self.0.range(..generation).map(|(_, (_, highest))| *highest).max().unwrap_or(0)
    }

    /// Adds a version, and returns whether each generation still continues above the earlier ones.
    pub fn add(&mut self, generation: u64, version: u64) -> bool {
        let (lowest, highest) = self.0.entry(generation).or_insert((version, version));
        (*lowest, *highest) = (version.min(*lowest), version.max(*highest));
        self.0.values().is_sorted_by(|(_, highest), (lowest, _)| highest < lowest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_has_exactly_the_live_keys_of_its_generation_in_order() {
        let at = Instant::from_micros;
        let life = |generation, deleted: Option<Instant>| KeyLife {
            generations: generation..=generation,
            written: Some(at(1)),
            is_refused: false,
            has_delete: deleted.is_some(),
            deleted,
        };
        let lives = [
            ("a1", life(1, None)),
            ("a2", life(1, None)),
            ("a3", life(0, None)),
            ("a4", life(1, Some(at(2)))),
            ("b1", life(1, None)),
        ];
        let lives = lives.map(|(key, life)| (key.to_owned(), life)).into();
        let fault = |keys: &str| {
            let keys = keys.split(' ').map(str::to_owned).collect();
            Listing { generations: 1..=1, began: at(3), prefix: Some("a".to_owned()), keys }
                .fault(&lives)
        };
        assert_eq!(fault("a1 a2"), None);
        for (keys, why) in [
            ("a1", "lacks a2"),
            ("a2 a1", "out of order"),
            ("a1 a2 a3", "was dropped"),
            ("a1 a2 a4", "was deleted"),
            ("a1 a2 b1", "another prefix"),
        ] {
            assert!(fault(keys).is_some_and(|fault| fault.ends_with(why)), "{keys}");
        }
    }

    #[test]
    fn a_later_generation_has_higher_versions() {
        let mut versions = Versions::default();
        assert!(versions.add(0, 5) && versions.add(1, 9) && versions.add(0, 8));
        assert!(!versions.add(2, 9));
    }
}
