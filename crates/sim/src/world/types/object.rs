//! The typed objects of a run, and how the model's writes become updates.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::types::{Document, Tally, Update};

use crate::draw::Draw;
use crate::types::{Meaning, ValueHistory};

const COUNTER: &[(Option<&str>, Meaning)] = &[(None, Meaning::Counter)];
const SET: &[(Option<&str>, Meaning)] =
    &[(Some("apple"), Meaning::Member), (Some("pear"), Meaning::Member)];
const MAP: &[(Option<&str>, Meaning)] = &[
    (Some("likes"), Meaning::Counter),
    (Some("best"), Meaning::Maximum),
    (Some("name"), Meaning::Register),
];

#[derive(Debug)]
pub(super) struct Object {
    pub(super) key: ObjectKey,
    /// The places of its values in the history.
    pub(super) values: Range<usize>,
    is_strict: bool,
}

impl Object {
    /// Draws an object, and adds its values to the history.
    pub(super) fn drawn(place: usize, history: &mut Vec<ValueHistory>, draw: &mut Draw) -> Self {
        let strict = [("strict", true), ("redis.1", true)];
        let (bucket, is_strict) =
            *draw.pick(&[strict, strict, [("default", false), ("redis.0", false)]].concat());
        let bucket = BucketName::new(Bytes::from(bucket)).expect("the name is short");
        let key = Key::new(Bytes::from(format!("typed {place}"))).expect("the key is short");
        let (key, first) = (ObjectKey::new(bucket, key), history.len());
        for &(member, meaning) in *draw.pick(&[COUNTER, COUNTER, SET, MAP]) {
            let (calls, reads) = (Vec::new(), Vec::new());
            history.push(ValueHistory {
                key: key.clone(),
                member,
                meaning,
                is_strict,
                calls,
                reads,
            });
        }
        Self { key, values: first..history.len(), is_strict }
    }

    /// Stamps decide between a write and a delete that it has not seen: for members with sloppy quorums, and for a
    /// counter where the last write wins. The model has no stamps.
    pub(super) fn may_be_deleted(&self, clocks_differ: bool) -> bool {
        let last_wins = self.key.bucket().as_bytes().starts_with(b"redis.");
        if self.values.len() == 1 { !(last_wins && clocks_differ) } else { self.is_strict }
    }

    /// The update for the write with this number. An increment goes on from `tally`, if there is one.
    pub(super) fn write(value: &ValueHistory, number: u32, tally: Option<Tally>) -> Update {
        let update = match (value.meaning, tally) {
            (Meaning::Member, _) => return Update::Members(only(value, true)),
            (Meaning::Maximum, _) => Update::Max(i64::from(number)),
            (Meaning::Register, _) => Update::Set(Document::Register(number.to_string().into())),
            (Meaning::Counter, None) => Update::add((1_i64 << (2 * number)).into()),
            (Meaning::Counter, Some(last)) => {
                let total = last.total + (1_i64 << (2 * number)).into();
                Update::Tally(Tally { sequence: last.sequence + 1, total, ..last })
            }
        };
        if value.member.is_some() { Update::Fields(only(value, Some(update))) } else { update }
    }

    pub(super) fn removal(value: &ValueHistory) -> Update {
        match value.meaning {
            Meaning::Member => Update::Members(only(value, false)),
            _ => Update::Fields(only(value, None)),
        }
    }

    /// What the model sees of one value in a whole object. A number that no write explains stands for nonsense.
    pub(super) fn shown(value: &ValueHistory, object: Option<&Document>) -> Option<i64> {
        let name = value.member.unwrap_or_default().as_bytes();
        let shown = match object? {
            Document::Set(members) => return members.contains(name).then_some(0),
            Document::Map(fields) => fields.get(name)?,
            other => other,
        };
        let number = match shown {
            Document::Counter(sum) => sum.whole(),
            Document::Max(number) => Some(*number),
            Document::Register(text) => String::from_utf8_lossy(text).parse().ok(),
            _ => None,
        };
        Some(number.unwrap_or(-1))
    }
}

fn only<T>(value: &ValueHistory, change: T) -> BTreeMap<Bytes, T> {
    BTreeMap::from([(Bytes::from(value.member.unwrap_or_default()), change)])
}
