//! Typed values and their updates, as clients see them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use super::{MAX_ENTRIES, RETRY_WINDOW};
use crate::object::{Amount, Container, Key, Sketch};
use crate::time::WallTime;

/// The type of a value. If concurrent updates give an object two types, the later variant wins.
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
    /// A last-write-wins byte string.
    Register(Bytes),
    /// Enabling wins over a concurrent disable.
    Flag(bool),
    Min(i64),
    Max(i64),
    Distinct(Sketch),
    /// An insertion wins over a concurrent removal.
    Set(BTreeSet<Bytes>),
    /// Maps members to their scores, stored as text (see [`parse_score`]). Each score merges like a register
    /// that also supports increments.
    Sorted(BTreeMap<Bytes, Bytes>),
    /// Each field merges by its own type.
    Map(BTreeMap<Bytes, Document>),
}

/// An update to a typed value. Creates the value if it doesn't exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    Add {
        amount: Amount,
        /// Whether the counter must be an integer, as for `INCR`.
        is_whole: bool,
    },
    /// An idempotent increment.
    Tally(Tally),
    Min(i64),
    Max(i64),
    Observe(Sketch),
    /// For each member of a set, whether it is inserted or removed.
    Members(BTreeMap<Bytes, bool>),
    /// The update for each field of a map. `None` removes the field.
    Fields(BTreeMap<Bytes, Option<Update>>),
    /// For each member of a sorted set: a register with its score, an increment, or `None` to remove it.
    Scores(BTreeMap<Bytes, Option<Update>>),
    /// Replaces the current value, regardless of its type.
    Set(Document),
}

/// One client's cumulative increments to a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    /// A random id, unique to the client.
    pub writer: u64,
    /// The sequence number of this increment, starting at 1.
    pub sequence: u64,
    pub total: Amount,
    /// When the writer's last acknowledged increment was first sent. For the writer's first increment, this
    /// is its own send time.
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
        "a counter remembers at most {MAX_ENTRIES} writers with ids, and a set or map within a map has at most as many members and 32 MiB: let each client keep its id, or move members to an object of their own"
    )]
    Full,
    /// The minting replica can't decide from its own copy, or has no value whose expiry it could renew.
    #[error("the replicas differ: try again shortly")]
    Unsure,
    /// The request is invalid, for the given reason.
    #[error("{0}")]
    Invalid(String),
    /// Some members run, or may run, a version without typed objects.
    #[error("{0}")]
    Unsupported(String),
}

impl TypeError {
    /// The error for an increment that may repeat one from before its bucket was dropped.
    pub fn id_precedes_drop() -> Self {
        let message = "the bucket was dropped after this write's id was created, so the write may have been applied already: go on with a new writer or Idempotency-Key";
        Self::Invalid(message.to_owned())
    }

    /// The error for a put to a counter without a context. It recommends [`Update::Set`].
    ///
    /// The advice has to be in this message rather than added by the API layer, because released nodes and
    /// clients print the text verbatim.
    pub(crate) fn blind_put_to_counter() -> Self {
        let message = r#"this is a counter, which a put without a context can't replace: read it and put with its context, or send the update {"set": N}"#;
        Self::Invalid(message.to_owned())
    }
}

/// Parses a sorted set score, which may be infinite.
pub fn parse_score(text: &[u8]) -> Option<f64> {
    // Adding zero turns -0 into 0.
    std::str::from_utf8(text)
        .ok()?
        .parse()
        .ok()
        .filter(|score: &f64| !score.is_nan())
        .map(|score| score + 0.0)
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

    /// Whether this is a set or map without members, which counts as nonexistent.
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
            (Self::Set(members), Self::Set(other)) => members.extend(other),
            (Self::Sorted(members), Self::Sorted(other)) => members.extend(other),
            (Self::Map(fields), Self::Map(other)) => fields.extend(other),
            _ => {}
        }
    }

    /// The approximate size in memory.
    pub fn bytes(&self) -> usize {
        let heap_bytes = match self {
            Self::Register(bytes) => bytes.len(),
            Self::Distinct(sketch) => sketch.as_bytes().len(),
            Self::Set(members) => members.iter().map(Bytes::len).sum(),
            Self::Sorted(members) => {
                members.iter().map(|(name, score)| name.len() + score.len()).sum()
            }
            Self::Map(fields) => {
                fields.iter().map(|(name, value)| name.len() + value.bytes()).sum()
            }
            _ => 0,
        };
        size_of::<Self>() + heap_bytes
    }

    /// Adds a member to a set or map. `value` comes from [`super::member_value`].
    pub fn insert(&mut self, name: Bytes, value: Self) {
        match self {
            Self::Set(members) => drop(members.insert(name)),
            Self::Sorted(members) => drop(members.insert(name, value.score_text())),
            Self::Map(fields) => drop(fields.insert(name, value)),
            _ => {}
        }
    }

    /// Formats the value of a sorted set member as a score.
    pub(super) fn score_text(&self) -> Bytes {
        match self {
            Self::Register(text) => text.clone(),
            other => other.number().unwrap_or_default().to_string().into(),
        }
    }

    /// The value as a number to increment. Accepts numeric text.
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

    /// An update that adds the members or fields of `document` to the existing ones.
    pub fn with_members_of(document: Document) -> Self {
        match document {
            Document::Set(members) => {
                Self::Members(members.into_iter().map(|member| (member, true)).collect())
            }
            Document::Map(fields) => Self::Fields(
                fields.into_iter().map(|(name, value)| (name, Some(Self::Set(value)))).collect(),
            ),
            Document::Sorted(members) => {
                let set = |(name, score)| (name, Some(Self::Set(Document::Register(score))));
                Self::Scores(members.into_iter().map(set).collect())
            }
            other => Self::Set(other),
        }
    }

    pub fn has_tally(&self) -> bool {
        self.tally_since().is_some()
    }

    /// The earliest [`Tally::since`] in this update, or `None` if it has no tally.
    pub fn tally_since(&self) -> Option<WallTime> {
        match self {
            Self::Fields(fields) => fields.values().flatten().filter_map(Self::tally_since).min(),
            Self::Tally(tally) => Some(tally.since),
            _ => None,
        }
    }

    /// Restricts `value` to the members that this update touches. Returns `None` if none remain.
    pub fn named_in(&self, value: Document) -> Option<Document> {
        self.copy_named(&value)
    }

    /// Like [`Self::named_in`], but borrows the value and copies the members.
    pub fn copy_named(&self, value: &Document) -> Option<Document> {
        fn pick<T: Clone>(
            updates: &BTreeMap<Bytes, Option<Update>>,
            members: &BTreeMap<Bytes, T>,
        ) -> BTreeMap<Bytes, T> {
            updates
                .keys()
                .filter_map(|name| Some((name.clone(), members.get(name)?.clone())))
                .collect()
        }
        let projection = match (self, value) {
            (Self::Members(updates), Document::Set(members)) => Document::Set(
                updates.keys().filter(|name| members.contains(*name)).cloned().collect(),
            ),
            (Self::Scores(updates), Document::Sorted(members)) => {
                Document::Sorted(pick(updates, members))
            }
            (Self::Fields(updates), Document::Map(fields)) => Document::Map(pick(updates, fields)),
            _ => value.clone(),
        };
        Some(projection).filter(|projection| !projection.is_empty())
    }

    /// Rejects overlong names, deep nesting, and increments retried too late.
    pub fn check(&self, now: WallTime) -> Result<(), TypeError> {
        self.check_at_depth(0, now)
    }

    fn check_at_depth(&self, depth: u8, now: WallTime) -> Result<(), TypeError> {
        let invalid = |reason: &str| Err(TypeError::Invalid(reason.to_owned()));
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
                Some(Self::Set(Document::Register(text))) if parse_score(text).is_some() => {
                    check_name(name)
                }
                None | Some(Self::Add { .. }) => check_name(name),
                Some(_) => invalid(r#"a score is a number, or an update such as {"add": 1}"#),
            }),
            Self::Tally(tally) if tally.sequence == 0 => {
                invalid("the sequence of a tally begins at 1")
            }
            Self::Tally(tally) if tally.since.after(RETRY_WINDOW) <= now => invalid(
                "this increment's id is older than ten minutes (a tally's since is in milliseconds), so it may or may not have been applied: read the counter, and continue with a new id",
            ),
            Self::Members(members) => members.keys().try_for_each(check_name),
            Self::Fields(fields) => fields.iter().try_for_each(|(name, update)| {
                check_name(name)?;
                update.iter().try_for_each(|update| update.check_at_depth(depth + 1, now))
            }),
            Self::Set(document) if document.kind().container().is_some() => {
                Self::with_members_of(document.clone()).check_at_depth(depth, now)
            }
            _ => Ok(()),
        }
    }

    /// Applies this update, assuming no concurrent writes. Returns `None` if the result is empty. A tally
    /// adds nothing here, since only the row's entries show how much of it is new.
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
            (_, Some(current)) if current.kind() != self.kind() => {
                return Err(TypeError::WrongType {
                    found: Some(current.kind()),
                    asked: self.kind(),
                });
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
                let mut members = if let Some(Document::Set(members)) = before {
                    members
                } else {
                    BTreeSet::new()
                };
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
                        .map_or(Ok(None), |update| update.apply(old.map(Document::Register)))?
                    {
                        after.insert(name.clone(), new);
                    }
                }
                after
            }
            (Self::Fields(changes), _) => {
                let mut fields =
                    if let Some(Document::Map(fields)) = before { fields } else { BTreeMap::new() };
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
