//! Typed values and their updates, as clients see them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use super::{MOST_ENTRIES, REPEATABLE};
use crate::object::{Amount, Container, Key, Sketch};
use crate::time::WallTime;

/// The types. If concurrent updates give an object two of them, the later one in this list is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Counter,
    Register,
    Flag,
    Min,
    Max,
    Distinct,
    Set,
    Sorted,
    Map,
}

impl Kind {
    pub const ALL: [Self; 9] = [
        Self::Counter,
        Self::Register,
        Self::Flag,
        Self::Min,
        Self::Max,
        Self::Distinct,
        Self::Set,
        Self::Sorted,
        Self::Map,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Register => "register",
            Self::Flag => "flag",
            Self::Min => "minimum",
            Self::Max => "maximum",
            Self::Distinct => "distinct counter",
            Self::Set => "set",
            Self::Sorted => "sorted set",
            Self::Map => "map",
        }
    }

    pub const fn container(self) -> Option<Container> {
        match self {
            Self::Set => Some(Container::Set),
            Self::Sorted => Some(Container::Sorted),
            Self::Map => Some(Container::Map),
            _ => None,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The value of a typed object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Document {
    Counter(Amount),
    /// Bytes, of which the last write wins.
    Register(Bytes),
    /// Switching it on wins over switching it off at the same time.
    Flag(bool),
    Min(i64),
    Max(i64),
    Distinct(Sketch),
    /// An insertion wins over a removal at the same time.
    Set(BTreeSet<Bytes>),
    /// Members with their [`score`] as text. Each merges like a register to which numbers can be added.
    Sorted(BTreeMap<Bytes, Bytes>),
    /// Each field merges by its own type.
    Map(BTreeMap<Bytes, Document>),
}

/// A change of a typed value. It creates the value if there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    Add {
        amount: Amount,
        /// Whether the counter must be a whole number, as for `INCR`.
        is_whole: bool,
    },
    /// An increment that counts once, however often it is sent.
    Tally(Tally),
    Min(i64),
    Max(i64),
    Observe(Sketch),
    /// For each member of a set, whether it is inserted or removed.
    Members(BTreeMap<Bytes, bool>),
    /// For each field of a map, its update; none removes it.
    Fields(BTreeMap<Bytes, Option<Update>>),
    /// For each member of a sorted set, a register with its score, or what is added to that; none removes it.
    Scores(BTreeMap<Bytes, Option<Update>>),
    /// Replaces what is there, of whatever type.
    Set(Document),
}

/// All that one client has added to a counter so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    /// Random, and used by no other client.
    pub writer: u64,
    /// Counts the writer's increments, from 1.
    pub sequence: u64,
    pub total: Amount,
    /// When the writer's last acknowledged increment was first sent; for the first one, when that was.
    pub since: WallTime,
}

/// Why an update was refused. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TypeError {
    #[error(
        "this is {}, and the request is for a {asked}: use another key, or delete this one first",
        found.map_or("a plain value".to_owned(), |found| format!("a {found}"))
    )]
    WrongType {
        /// None for a plain value.
        found: Option<Kind>,
        asked: Kind,
    },
    #[error("the value is not a number, so nothing can be added to it")]
    NotANumber,
    #[error("the sum does not fit into 64 bits")]
    Overflow,
    #[error(
        "a counter remembers at most {MOST_ENTRIES} writers with ids, and a set or map within a map has at most as many members and 32 MiB: let each client keep its id, or move members to an object of their own"
    )]
    Full,
    /// The minting replica can't decide by its own copy, or finds no value to renew.
    #[error("the replicas differ: try again")]
    Unsure,
    /// The request itself is wrong, for this reason.
    #[error("{0}")]
    Invalid(String),
    /// These members run a version without types, or may do so.
    #[error("{0}")]
    Unsupported(String),
}

/// The score of a member of a sorted set. It may be infinite.
pub fn score(text: &[u8]) -> Option<f64> {
    // Adding zero turns -0 into 0.
    std::str::from_utf8(text).ok()?.parse().ok().filter(|it: &f64| !it.is_nan()).map(|it| it + 0.0)
}

impl Document {
    pub const fn kind(&self) -> Kind {
        match self {
            Self::Counter(_) => Kind::Counter,
            Self::Register(_) => Kind::Register,
            Self::Flag(_) => Kind::Flag,
            Self::Min(_) => Kind::Min,
            Self::Max(_) => Kind::Max,
            Self::Distinct(_) => Kind::Distinct,
            Self::Set(_) => Kind::Set,
            Self::Sorted(_) => Kind::Sorted,
            Self::Map(_) => Kind::Map,
        }
    }

    pub const fn empty(container: Container) -> Self {
        match container {
            Container::Set => Self::Set(BTreeSet::new()),
            Container::Sorted => Self::Sorted(BTreeMap::new()),
            Container::Map => Self::Map(BTreeMap::new()),
        }
    }

    /// How many members a set or a map has; 0 for other types.
    pub fn len(&self) -> usize {
        match self {
            Self::Set(members) => members.len(),
            Self::Sorted(members) => members.len(),
            Self::Map(fields) => fields.len(),
            _ => 0,
        }
    }

    /// Whether this is a set or a map without members. Such a value does not exist.
    pub fn is_empty(&self) -> bool {
        self.kind().container().is_some() && self.len() == 0
    }

    pub fn has_member(&self, name: &Bytes) -> bool {
        match self {
            Self::Set(members) => members.contains(name),
            Self::Sorted(members) => members.contains_key(name),
            Self::Map(fields) => fields.contains_key(name),
            _ => false,
        }
    }

    /// Adds the members of another collection of the same type.
    pub fn extend(&mut self, other: Self) {
        match (self, other) {
            (Self::Set(members), Self::Set(more)) => members.extend(more),
            (Self::Sorted(members), Self::Sorted(more)) => members.extend(more),
            (Self::Map(fields), Self::Map(more)) => fields.extend(more),
            _ => {}
        }
    }

    /// About how much memory it takes.
    pub fn bytes(&self) -> usize {
        let parts = match self {
            Self::Register(bytes) => bytes.len(),
            Self::Distinct(sketch) => sketch.as_bytes().len(),
            Self::Set(members) => members.iter().map(Bytes::len).sum(),
            Self::Sorted(members) => members.iter().map(|(name, it)| name.len() + it.len()).sum(),
            Self::Map(fields) => {
                fields.iter().map(|(name, value)| name.len() + value.bytes()).sum()
            }
            _ => 0,
        };
        size_of::<Self>() + parts
    }

    /// Adds a member to a set or a map. `value` is what [`super::member_value`] finds in its row.
    pub fn insert(&mut self, name: Bytes, value: Self) {
        match self {
            Self::Set(members) => drop(members.insert(name)),
            Self::Sorted(members) => drop(members.insert(name, value.score_text())),
            Self::Map(fields) => drop(fields.insert(name, value)),
            _ => {}
        }
    }

    /// The value of a sorted set's member, as its score.
    pub(super) fn score_text(&self) -> Bytes {
        match self {
            Self::Register(text) => text.clone(),
            other => other.number().unwrap_or_default().to_string().into(),
        }
    }

    /// The number to which an increment is added. Text counts if it is a number.
    fn number(&self) -> Result<Amount, TypeError> {
        match self {
            Self::Counter(amount) => Ok(*amount),
            Self::Register(text) => Amount::parse(text).ok_or(TypeError::NotANumber),
            other => Err(TypeError::WrongType { found: Some(other.kind()), asked: Kind::Counter }),
        }
    }
}

impl Update {
    pub const fn add(amount: Amount) -> Self {
        Self::Add { amount, is_whole: false }
    }

    pub const fn kind(&self) -> Kind {
        match self {
            Self::Add { .. } | Self::Tally(_) => Kind::Counter,
            Self::Min(_) => Kind::Min,
            Self::Max(_) => Kind::Max,
            Self::Observe(_) => Kind::Distinct,
            Self::Members(_) => Kind::Set,
            Self::Scores(_) => Kind::Sorted,
            Self::Fields(_) => Kind::Map,
            Self::Set(document) => document.kind(),
        }
    }

    /// The update that gives a set these members, or a map these fields, beside those that it has.
    pub fn with_members_of(document: Document) -> Self {
        match document {
            Document::Set(members) => {
                Self::Members(members.into_iter().map(|it| (it, true)).collect())
            }
            Document::Map(fields) => Self::Fields(
                fields.into_iter().map(|(name, it)| (name, Some(Self::Set(it)))).collect(),
            ),
            Document::Sorted(members) => {
                let set = |(name, score)| (name, Some(Self::Set(Document::Register(score))));
                Self::Scores(members.into_iter().map(set).collect())
            }
            other => Self::Set(other),
        }
    }

    pub fn has_tally(&self) -> bool {
        match self {
            Self::Fields(fields) => fields.values().flatten().any(Self::has_tally),
            other => matches!(other, Self::Tally(_)),
        }
    }

    /// A value without the members that this update does not name; none if nothing is left.
    pub fn named_in(&self, value: Document) -> Option<Document> {
        self.copy_named(&value)
    }

    /// As [`Self::named_in`], but copies the named members instead of taking the whole value.
    pub fn copy_named(&self, value: &Document) -> Option<Document> {
        fn pick<T: Clone>(
            named: &BTreeMap<Bytes, Option<Update>>,
            all: &BTreeMap<Bytes, T>,
        ) -> BTreeMap<Bytes, T> {
            named.keys().filter_map(|name| Some((name.clone(), all.get(name)?.clone()))).collect()
        }
        let named = match (self, value) {
            (Self::Members(named), Document::Set(members)) => Document::Set(
                named.keys().filter(|name| members.contains(*name)).cloned().collect(),
            ),
            (Self::Scores(named), Document::Sorted(members)) => {
                Document::Sorted(pick(named, members))
            }
            (Self::Fields(named), Document::Map(fields)) => Document::Map(pick(named, fields)),
            _ => value.clone(),
        };
        Some(named).filter(|named| !named.is_empty())
    }

    /// Refuses names that are too long, deep nesting, and increments that are repeated too late.
    pub fn check(&self, now: WallTime) -> Result<(), TypeError> {
        self.check_at(0, now)
    }

    fn check_at(&self, depth: u8, now: WallTime) -> Result<(), TypeError> {
        let invalid = |why: &str| Err(TypeError::Invalid(why.to_owned()));
        let check_name = |name: &Bytes| match name.len() {
            ..=Key::MAX_LEN => Ok(()),
            _ => invalid("the name of a member or field has at most 64 KiB"),
        };
        match self {
            _ if depth > 1 && self.kind().container().is_some() => invalid(
                "a set or map within a map can't contain another one: give that a key of its own",
            ),
            _ if depth > 0 && self.kind() == Kind::Sorted => {
                invalid("a sorted set can't be a field: give it a key of its own")
            }
            Self::Scores(members) => members.iter().try_for_each(|(name, update)| match update {
                Some(Self::Set(Document::Register(text))) if score(text).is_some() => {
                    check_name(name)
                }
                None | Some(Self::Add { .. }) => check_name(name),
                Some(_) => invalid(r#"a score is a number, or an update such as {"add": 1}"#),
            }),
            Self::Tally(tally) if tally.sequence == 0 => {
                invalid("the sequence of a tally begins at 1")
            }
            Self::Tally(tally) if tally.since.after(REPEATABLE) <= now => invalid(
                "this increment's id is older than ten minutes (a tally's since is in milliseconds), so nobody can tell whether it has counted: read the counter, and go on with a new id",
            ),
            Self::Members(members) => members.keys().try_for_each(check_name),
            Self::Fields(fields) => fields.iter().try_for_each(|(name, update)| {
                check_name(name)?;
                update.iter().try_for_each(|update| update.check_at(depth + 1, now))
            }),
            Self::Set(document) if document.kind().container().is_some() => {
                Self::with_members_of(document.clone()).check_at(depth, now)
            }
            _ => Ok(()),
        }
    }

    /// The value after this update, where nobody else writes; none if nothing is left. A tally adds nothing here, since
    /// only entries know how much of it is new.
    pub fn apply(&self, before: Option<Document>) -> Result<Option<Document>, TypeError> {
        let number = || before.as_ref().map_or(Ok(Amount::default()), Document::number);
        let after = match (self, &before) {
            (Self::Set(document), _) => document.clone(),
            (Self::Add { amount, is_whole }, _) => {
                let number = number()?;
                if *is_whole && !number.is_whole() {
                    return Err(TypeError::NotANumber);
                }
                let sum = Some(number + *amount).filter(|sum| sum.is_in_range());
                Document::Counter(sum.ok_or(TypeError::Overflow)?)
            }
            (Self::Tally(_), _) => Document::Counter(number()?),
            (_, Some(found)) if found.kind() != self.kind() => {
                return Err(TypeError::WrongType { found: Some(found.kind()), asked: self.kind() });
            }
            (Self::Min(new), Some(Document::Min(old))) => Document::Min(*new.min(old)),
            (Self::Min(new), _) => Document::Min(*new),
            (Self::Max(new), Some(Document::Max(old))) => Document::Max(*new.max(old)),
            (Self::Max(new), _) => Document::Max(*new),
            (Self::Observe(new), Some(Document::Distinct(old))) => {
                Document::Distinct(old.union(new))
            }
            (Self::Observe(new), _) => Document::Distinct(new.clone()),
            (Self::Members(changes), _) => {
                let mut members =
                    if let Some(Document::Set(it)) = before { it } else { BTreeSet::new() };
                for (name, is_inserted) in changes {
                    if *is_inserted {
                        members.insert(name.clone());
                    } else {
                        members.remove(name);
                    }
                }
                Document::Set(members)
            }
            (Self::Scores(changes), _) => {
                let mut after = before.unwrap_or(Document::empty(Container::Sorted));
                for (name, update) in changes {
                    let old = if let Document::Sorted(members) = &mut after {
                        members.remove(name)
                    } else {
                        None
                    };
                    if let Some(new) = update
                        .as_ref()
                        .map_or(Ok(None), |it| it.apply(old.map(Document::Register)))?
                    {
                        after.insert(name.clone(), new);
                    }
                }
                after
            }
            (Self::Fields(changes), _) => {
                let mut fields =
                    if let Some(Document::Map(it)) = before { it } else { BTreeMap::new() };
                for (name, update) in changes {
                    let old = fields.remove(name);
                    if let Some(new) =
                        update.as_ref().map_or(Ok(None), |update| update.apply(old))?
                    {
                        fields.insert(name.clone(), new);
                    }
                }
                Document::Map(fields)
            }
        };
        Ok(Some(after).filter(|after| !after.is_empty()))
    }
}
