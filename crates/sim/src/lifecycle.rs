//! A model of what listings may return for a bucket that is dropped and recreated (safety rules 26 to 28). It
//! uses each call's start and end times and the bucket generations known to the node during the call.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use stator_core::time::Instant;

use crate::event::DisplayTime;

/// The generations of a bucket that a node knew during a call.
pub type Generations = RangeInclusive<u64>;

/// A key that is put once, and deleted at most once.
#[derive(Clone, Debug)]
pub struct KeyRecord {
    pub generations: Generations,
    /// When the put was acknowledged.
    pub written_at: Option<Instant>,
    pub is_refused: bool,
    pub has_delete: bool,
    /// When the delete was acknowledged.
    pub deleted_at: Option<Instant>,
}

/// A completed listing with a strict quorum.
#[derive(Clone, Debug)]
pub struct Listing {
    pub generations: Generations,
    pub started_at: Instant,
    /// The key prefix for an ordered listing, or `None` for an unordered one.
    pub prefix: Option<String>,
    pub keys: Vec<String>,
}

impl KeyRecord {
    /// Whether the key definitely exists in `generation` at time `at`.
    fn must_exist(&self, generation: u64, at: Instant) -> bool {
        self.generations == (generation..=generation)
            && self.written_at.is_some_and(|written_at| written_at < at)
            && !self.has_delete
    }
}

impl Listing {
    /// Checks a listing that has just completed, and describes the first violation.
    pub fn check(&self, records: &BTreeMap<String, KeyRecord>) -> Option<String> {
        let has_prefix = |key: &String| key.starts_with(self.prefix.as_deref().unwrap_or_default());
        let (first, last) = self.generations.clone().into_inner();
        let unexpected = self.keys.iter().find_map(|key| {
            let reason = match records.get(key) {
                None => "was never put",
                Some(_) if !has_prefix(key) => "has another prefix",
                Some(record) if record.is_refused => "was refused",
                Some(record) if *record.generations.end() < first => "was dropped",
                Some(record) if *record.generations.start() > last => "is of a later generation",
                Some(record)
                    if record.deleted_at.is_some_and(|deleted_at| deleted_at < self.started_at) =>
                {
                    "was deleted"
                }
                Some(_) => return None,
            };
            Some(format!("shows {key}, which {reason}"))
        });
        let is_required = |(key, record): &(&String, &KeyRecord)| {
            first == last && has_prefix(key) && record.must_exist(first, self.started_at)
        };
        let missing = || {
            records
                .iter()
                .filter(is_required)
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
        let violation = unexpected
            .or_else(missing)
            .or_else(|| is_disordered.then(|| "repeats a key or is out of order".to_owned()))?;
        Some(format!(
            "the listing of {:?} at {} in generations {:?} {violation}",
            self.prefix,
            DisplayTime(self.started_at),
            self.generations
        ))
    }
}

/// The lowest and highest acknowledged version of a strong key in each generation.
#[derive(Clone, Debug, Default)]
pub struct Versions(BTreeMap<u64, (u64, u64)>);

impl Versions {
    /// Returns the highest version in any generation before `generation`.
    pub fn highest_before(&self, generation: u64) -> u64 {
        self.0.range(..generation).map(|(_, (_, highest))| *highest).max().unwrap_or(0)
    }

    /// Records a version, and returns whether each generation's versions still exceed those of all earlier
    /// generations.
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
    fn listing_must_have_live_keys_of_its_generation_in_order() {
        let at = Instant::from_micros;
        let record = |generation, deleted_at: Option<Instant>| KeyRecord {
            generations: generation..=generation,
            written_at: Some(at(1)),
            is_refused: false,
            has_delete: deleted_at.is_some(),
            deleted_at,
        };
        let records = [
            ("a1", record(1, None)),
            ("a2", record(1, None)),
            ("a3", record(0, None)),
            ("a4", record(1, Some(at(2)))),
            ("b1", record(1, None)),
        ];
        let records = records.map(|(key, record)| (key.to_owned(), record)).into();
        let check = |keys: &str| {
            let keys = keys.split(' ').map(str::to_owned).collect();
            Listing { generations: 1..=1, started_at: at(3), prefix: Some("a".to_owned()), keys }
                .check(&records)
        };
        assert_eq!(check("a1 a2"), None);
        for (keys, reason) in [
            ("a1", "lacks a2"),
            ("a2 a1", "out of order"),
            ("a1 a2 a3", "was dropped"),
            ("a1 a2 a4", "was deleted"),
            ("a1 a2 b1", "another prefix"),
        ] {
            assert!(check(keys).is_some_and(|violation| violation.ends_with(reason)), "{keys}");
        }
    }

    #[test]
    fn later_generation_has_higher_versions() {
        let mut versions = Versions::default();
        assert!(versions.add(0, 5) && versions.add(1, 9) && versions.add(0, 8));
        assert!(!versions.add(2, 9));
    }
}
