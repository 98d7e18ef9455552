//! The typed objects of a run, and how the model's writes become updates.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::types::{Document, Tally, Update};

use crate::rng::Rng;
use crate::types::{Semantics, ValueHistory};

const COUNTER: &[(Option<&str>, Semantics)] = &[(None, Semantics::Counter)];
const SET: &[(Option<&str>, Semantics)] =
    &[(Some("apple"), Semantics::Member), (Some("pear"), Semantics::Member)];
const MAP: &[(Option<&str>, Semantics)] = &[
    (Some("likes"), Semantics::Counter),
    (Some("best"), Semantics::Maximum),
    (Some("name"), Semantics::Register),
];

#[derive(Debug)]
pub(super) struct Object {
    pub(super) key: ObjectKey,
    /// The indices of the object's values in the history.
    pub(super) values: Range<usize>,
    is_strict: bool,
}

impl Object {
    /// Generates a random object and adds its values to the history.
    pub(super) fn random(index: usize, history: &mut Vec<ValueHistory>, rng: &mut Rng) -> Self {
        let strict = [("strict", true), ("redis.1", true)];
        let (bucket, is_strict) =
            *rng.pick(&[strict, strict, [("default", false), ("redis.0", false)]].concat());
        let bucket = BucketName::new(Bytes::from(bucket)).expect("the name is short");
        let key = Key::new(Bytes::from(format!("typed {index}"))).expect("the key is short");
        let (key, first) = (ObjectKey::new(bucket, key), history.len());
        for &(member, semantics) in *rng.pick(&[COUNTER, COUNTER, SET, MAP]) {
            let (calls, reads) = (Vec::new(), Vec::new());
            history.push(ValueHistory {
                key: key.clone(),
                member,
                semantics,
                is_strict,
                calls,
                reads,
            });
        }
        Self { key, values: first..history.len(), is_strict }
    }

    /// Whether the model can predict the result of a delete. The model doesn't track stamps, which decide
    /// between a write and a concurrent delete in two cases: members under sloppy quorums, and
    /// last-write-wins counters.
    pub(super) fn may_be_deleted(&self, clocks_differ: bool) -> bool {
        let last_wins = self.key.bucket().as_bytes().starts_with(b"redis.");
        if self.values.len() == 1 { !(last_wins && clocks_differ) } else { self.is_strict }
    }

    /// Builds the update for write `number`. An increment continues from `tally`, if there is one.
    pub(super) fn write(value: &ValueHistory, number: u32, tally: Option<Tally>) -> Update {
        let update = match (value.semantics, tally) {
            (Semantics::Member, _) => return Update::Members(single_member(value, true)),
            (Semantics::Maximum, _) => Update::Max(i64::from(number)),
            (Semantics::Register, _) => Update::Set(Document::Register(number.to_string().into())),
            (Semantics::Counter, None) => Update::add((1_i64 << (2 * number)).into()),
            (Semantics::Counter, Some(last)) => {
                let total = last.total + (1_i64 << (2 * number)).into();
                Update::Tally(Tally { sequence: last.sequence + 1, total, ..last })
            }
        };
        if value.member.is_some() {
            Update::Fields(single_member(value, Some(update)))
        } else {
            update
        }
    }

    pub(super) fn removal(value: &ValueHistory) -> Update {
        match value.semantics {
            Semantics::Member => Update::Members(single_member(value, false)),
            _ => Update::Fields(single_member(value, None)),
        }
    }

    /// Extracts one value from an object, as the model's number. Invalid data becomes -1, which matches no
    /// write.
    pub(super) fn extract(value: &ValueHistory, object: Option<&Document>) -> Option<i64> {
        let name = value.member.unwrap_or_default().as_bytes();
        let document = match object? {
            Document::Set(members) => return members.contains(name).then_some(0),
            Document::Map(fields) => fields.get(name)?,
            other => other,
        };
        let number = match document {
            Document::Counter(sum) => sum.whole(),
            Document::Max(number) => Some(*number),
            Document::Register(text) => String::from_utf8_lossy(text).parse().ok(),
            _ => None,
        };
        Some(number.unwrap_or(-1))
    }
}

fn single_member<T>(value: &ValueHistory, change: T) -> BTreeMap<Bytes, T> {
    BTreeMap::from([(Bytes::from(value.member.unwrap_or_default()), change)])
}
