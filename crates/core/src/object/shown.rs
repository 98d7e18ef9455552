//! What a reader sees of an object: each living value once, and the deletions beside them.
//!
//! Clients and proxies repeat a put whose answer was lost (RFC 9110, 9.2.2). That creates two siblings with
//! the same value, which a reader does not have to merge. Nor is there anything to merge if a deletion
//! stands beside a single value. The stored state keeps all of these siblings, so that every release stores
//! and hashes the same bytes; only the reader's view is reduced here.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use xxhash_rust::xxh3::Xxh3;

use super::digest::ObjectDigest;
use super::state::{Content, ObjectState, Sibling, Value};
use crate::time::WallTime;

/// How many versions of an object there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Versions {
    /// Distinct values that are neither deleted nor expired.
    pub values: u32,
    /// Deletions, and values that have expired.
    pub deletions: u32,
}

impl Versions {
    pub const fn total(self) -> u32 {
        self.values.saturating_add(self.deletions)
    }

    /// The counts, if there is more than one version.
    pub fn several(self) -> Option<Self> {
        (self.total() > 1).then_some(self)
    }
}

/// What a reader sees of an object at one moment.
#[derive(Clone, Debug)]
pub struct Shown<'a> {
    siblings: Vec<&'a Sibling>,
    at: WallTime,
    /// How many siblings the state has, before equal ones are joined. `expired` says how many of them have expired.
    stored: usize,
    expired: u32,
}

impl<'a> Shown<'a> {
    /// The view of these siblings at wall-clock time `at`. Equal values are shown once, and live until the
    /// last of them expires.
    pub fn of(stored: &'a [Sibling], at: WallTime) -> Self {
        let is_expired = |sibling: &&Sibling| {
            sibling.live(at).is_none() && matches!(sibling.content, Content::Value(_))
        };
        Self {
            siblings: if stored.len() < 2 { stored.iter().collect() } else { distinct(stored) },
            at,
            stored: stored.len(),
            expired: stored.iter().filter(is_expired).count() as u32,
        }
    }

    /// All versions, including deletions.
    pub fn siblings(&self) -> &[&'a Sibling] {
        &self.siblings
    }

    /// The value, if there is exactly one.
    pub fn only(&self) -> Option<(&'a Sibling, &'a Value)> {
        let mut living =
            self.siblings.iter().filter_map(|&sibling| Some((sibling, sibling.live(self.at)?)));
        living.next().filter(|_| living.next().is_none())
    }

    pub fn versions(&self) -> Versions {
        let values = self.siblings.iter().filter(|sibling| sibling.live(self.at).is_some()).count();
        Versions { values: values as u32, deletions: (self.siblings.len() - values) as u32 }
    }

    /// A digest of the answer in this `form`: two different answers never have the same one. `state` is the
    /// digest of the whole state, and serves as it is for an object with one sibling.
    pub fn digest(&self, state: &ObjectDigest, form: &str) -> ObjectDigest {
        if self.stored < 2 {
            return *state;
        }
        // Once a state shows a single value, it shows the same one, in every form, until that expires.
        match self.only() {
            Some(_) => state.of_part(b"value"),
            None => state.of_part(&[&self.expired.to_be_bytes(), form.as_bytes()].concat()),
        }
    }
}

/// The siblings without duplicates of the same value.
fn distinct(stored: &[Sibling]) -> Vec<&Sibling> {
    let mut shown: Vec<&Sibling> = Vec::with_capacity(stored.len());
    let mut places: BTreeMap<u64, usize> = BTreeMap::new();
    for sibling in stored {
        let Content::Value(value) = &sibling.content else {
            shown.push(sibling);
            continue;
        };
        let place = *places.entry(hash(value)).or_insert(shown.len());
        match shown.get_mut(place) {
            Some(other) if is_same(other, value) => {
                if rank(sibling) > rank(other) {
                    *other = sibling;
                }
            }
            _ => shown.push(sibling),
        }
    }
    shown
}

/// Of equal siblings, the one with the highest rank is shown: the one that expires last.
pub(super) fn rank(sibling: &Sibling) -> impl Ord + use<> {
    let expiry = match &sibling.content {
        Content::Value(value) => value.metadata.expires_at,
        Content::Tombstone => None,
    };
    (expiry.is_none(), expiry, sibling.stamp, sibling.dot)
}

/// All parts of a value that readers see.
fn seen(value: &Value) -> impl PartialEq + Hash + use<'_> {
    (&value.metadata.content_type, &value.metadata.user, &value.bytes)
}

fn is_same(sibling: &Sibling, value: &Value) -> bool {
    matches!(&sibling.content, Content::Value(other) if seen(other) == seen(value))
}

fn hash(value: &Value) -> u64 {
    let mut hasher = Xxh3::new();
    seen(value).hash(&mut hasher);
    hasher.finish()
}

impl ObjectState {
    /// What a reader sees of this state at wall-clock time `at`.
    pub fn shown(&self, at: WallTime) -> Shown<'_> {
        Shown::of(self.siblings(), at)
    }

    /// How many different values there are, whether or not they have expired.
    pub fn count_different_values(&self) -> u32 {
        // Nothing had expired then.
        let plain = self.count_shown(WallTime::default()).values;
        plain.max(self.entries().iter().any(|entry| entry.cell.is_value()).into())
    }

    pub fn count_shown(&self, at: WallTime) -> Versions {
        match self.siblings() {
            [] => Versions::default(),
            // Most objects have one sibling. This case allocates nothing.
            [only] => match only.live(at) {
                Some(_) => Versions { values: 1, deletions: 0 },
                None => Versions { values: 0, deletions: 1 },
            },
            _ => self.shown(at).versions(),
        }
    }
}

#[cfg(test)]
mod tests;
