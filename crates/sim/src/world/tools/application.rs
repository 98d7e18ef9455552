//! An application that writes a bucket while a tool runs. Each of its values and members is a unique number, so a ledger
//! of its calls says which of them the bucket must hold, and which it may.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stator_client::types::{Document, Update, json};
use stator_client::{Conditions, Decided, Expiry, ObjectName, Outcome, StoredObject, StoredValue};
use stator_core::object::{BucketName, ObjectKey};
use stator_core::time::Instant;
use stator_tool::cluster::{Attempts, Cluster, Reply};

use super::connection::{Connection, Process};
use super::values;
use crate::rng::Chance;

pub(super) const KEYS: [&str; 8] = ["a", "b", "c", "set-a", "set-b", "set-c", "map-a", "map-b"];

/// A value, a member, or the value of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Item {
    pub(super) key: &'static str,
    number: u32,
}

/// The items that a bucket must hold, and those that it may.
#[derive(Clone, Debug, Default)]
pub(super) struct Bounds {
    pub(super) required: BTreeSet<Item>,
    pub(super) allowed: BTreeSet<Item>,
    /// Keys about which nothing is known.
    pub(super) excused: BTreeSet<&'static str>,
}

impl Bounds {
    pub(super) fn may_have(&self, key: &str) -> bool {
        self.allowed.iter().any(|item| item.key == key)
    }
}

/// A bucket's bounds after a tool has succeeded.
pub(super) struct Expectation {
    pub(super) tool: &'static str,
    pub(super) bucket: BucketName,
    pub(super) bounds: Bounds,
    /// For a bucket with one replica, the time after which no disk may be lost.
    pub(super) last_loss: Option<Instant>,
}

impl Expectation {
    pub(super) fn is_void_after(&self, loss: Instant) -> bool {
        self.last_loss.is_some_and(|last| loss > last)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = ObjectKey> {
        let keys = KEYS.into_iter().filter(|key| !self.bounds.excused.contains(key));
        keys.map(|key| values::key(name(&self.bucket, key)))
    }

    pub(super) fn check(&self, name: &ObjectKey, object: &StoredObject) -> Option<String> {
        let key = KEYS.into_iter().find(|key| name.key().as_bytes() == key)?;
        let found = items(key, object);
        let is_lost = |item: &&Item| item.key == key && !found.contains(item);
        let fault = if let Some(item) = self.bounds.required.iter().find(is_lost) {
            format!("lacks {}", item.number)
        } else if let Some(item) = found.difference(&self.bounds.allowed).next() {
            format!("has {}, which was deleted or replaced", item.number)
        } else if object.values.iter().any(|value| value.expiry != Expiry::Never) {
            "has got an expiry".to_owned()
        } else {
            return None;
        };
        let numbers: Vec<u32> = found.iter().map(|item| item.number).collect();
        Some(format!("after {}, {name} {fault}: it is {numbers:?}", self.tool))
    }
}

#[derive(Clone, Copy, Debug)]
struct Call {
    started_at: Instant,
    /// `None` if it is not certain to have had its effect.
    acknowledged_at: Option<Instant>,
}

impl Call {
    fn precedes(self, time: Instant) -> bool {
        self.acknowledged_at.is_some_and(|at| at <= time)
    }
}

#[derive(Clone, Debug)]
struct Entry {
    addition: Call,
    removals: Vec<Call>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consistency {
    Sloppy,
    Strict,
    /// With strict quorums.
    LastWriteWins,
    Strong,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Calls {
    Any,
    /// Calls that replace a value only where they can't add one.
    Additions,
}

pub(super) struct Application {
    pub(super) bucket: BucketName,
    pub(super) consistency: Consistency,
    process: Arc<Process>,
    /// Shared by the buckets of an episode.
    last_number: Rc<Cell<u32>>,
    ledger: RefCell<BTreeMap<Item, Entry>>,
}

pub(super) fn name<'a>(bucket: &'a BucketName, key: &'a str) -> ObjectName<'a> {
    ObjectName { bucket: bucket.as_bytes(), key: key.as_bytes() }
}

fn items(key: &'static str, object: &StoredObject) -> BTreeSet<Item> {
    let texts = object.values.iter().flat_map(|value| match json::read(&value.value) {
        Ok(Document::Set(members)) if value.content_type.is_some() => members.into_iter().collect(),
        Ok(Document::Map(fields)) if value.content_type.is_some() => {
            fields.into_values().map(register).collect()
        }
        _ => vec![value.value.clone()],
    });
    let parse = |text: Bytes| std::str::from_utf8(&text).ok()?.parse().ok();
    texts.map(|text| Item { key, number: parse(text).expect("an item is a number") }).collect()
}

fn register(field: Document) -> Bytes {
    let Document::Register(text) = field else { unreachable!("{field:?} is no item") };
    text
}

impl Item {
    /// A map has few fields, so that writers meet.
    fn field(self) -> Bytes {
        format!("field-{}", self.number % 2).into()
    }

    fn text(self) -> Bytes {
        self.number.to_string().into()
    }

    fn value(self) -> StoredValue {
        StoredValue { value: self.text(), expiry: Expiry::Never, ..StoredValue::default() }
    }
}

impl Application {
    pub(super) fn new(
        bucket: BucketName,
        consistency: Consistency,
        process: Arc<Process>,
        last_number: Rc<Cell<u32>>,
    ) -> Self {
        Self { bucket, consistency, process, last_number, ledger: RefCell::default() }
    }

    /// Continues another bucket's ledger, as after a copy.
    pub(super) fn inherit(&self, source: &Self) {
        self.ledger.borrow_mut().clone_from(&source.ledger.borrow());
    }

    /// The bounds of a read that has taken from `start` until now.
    pub(super) fn bounds_since(&self, start: Instant) -> Bounds {
        let mut bounds = Bounds::default();
        for (&item, Entry { addition, removals }) in self.ledger.borrow().iter() {
            if addition.precedes(start) && removals.is_empty() {
                bounds.required.insert(item);
            }
            if !removals.iter().any(|removal| removal.precedes(start)) {
                bounds.allowed.insert(item);
            }
        }
        bounds
    }

    /// Records that a tool has just replaced a key's items.
    pub(super) fn record_replacement(&self, key: &str, items: &[Item], started_at: Instant) {
        let call = Call { started_at, acknowledged_at: Some(self.process.terminal.now()) };
        let mut ledger = self.ledger.borrow_mut();
        ledger.retain(|item, _| item.key != key);
        ledger.extend(
            items.iter().map(|&item| (item, Entry { addition: call, removals: Vec::new() })),
        );
    }

    /// Forgets all items, as after a drop of the bucket.
    pub(super) fn forget(&self) {
        self.ledger.borrow_mut().clear();
    }

    pub(super) fn bounds(&self) -> Bounds {
        self.bounds_since(self.process.terminal.now())
    }

    pub(super) fn added_since(&self, start: Instant) -> BTreeSet<Item> {
        let ledger = self.ledger.borrow();
        let entries = ledger.iter().filter(|(_, entry)| entry.addition.started_at >= start);
        entries.map(|(item, _)| *item).collect()
    }

    pub(super) fn has_changed_since(&self, key: &str, start: Instant) -> bool {
        let ledger = self.ledger.borrow();
        let entries = ledger.iter().filter(|(item, _)| item.key == key).map(|(_, entry)| entry);
        let mut calls = entries.flat_map(|entry| entry.removals.iter().chain([&entry.addition]));
        calls.any(|call| call.started_at >= start)
    }

    fn is_set(&self, key: &str) -> bool {
        key.starts_with("set") && self.consistency != Consistency::Strong
    }

    /// Only overlapping quorums tell which of two writes of a field stays.
    fn is_map(&self, key: &str) -> bool {
        key.starts_with("map")
            && matches!(self.consistency, Consistency::Strict | Consistency::LastWriteWins)
    }

    /// Whether every write replaces a value.
    fn overwrites(&self, key: &str) -> bool {
        self.is_map(key) || self.consistency == Consistency::LastWriteWins && !self.is_set(key)
    }

    fn new_item(&self, key: &'static str) -> Item {
        self.last_number.set(self.last_number.get() + 1);
        Item { key, number: self.last_number.get() }
    }

    /// Makes up an object for an import.
    pub(super) fn new_object(&self, key: &'static str) -> (Vec<Item>, Vec<StoredValue>) {
        let max_items = if self.consistency == Consistency::Strong { 1 } else { 3 };
        let count = self.process.terminal.rng().between(1, max_items);
        let items: Vec<Item> = (0..count).map(|_| self.new_item(key)).collect();
        if !self.is_set(key) {
            return (items.clone(), items.into_iter().map(Item::value).collect());
        }
        let set = Document::Set(items.iter().map(|item| item.text()).collect());
        let value = StoredValue {
            value: json::write(&set).into(),
            content_type: Some(json::MEDIA_TYPE.to_owned()),
            meta: [("type".to_owned(), set.kind().name().to_owned())].into(),
            ..items[0].value()
        };
        (items, vec![value])
    }

    pub(super) async fn work(&self, count: usize, calls: Calls) {
        let terminal = &self.process.terminal;
        let max_pause = *terminal.rng().pick(&[1, 20, 300].map(Duration::from_millis));
        for _ in 0..count {
            terminal.sleep_up_to(max_pause).await;
            let key = *terminal.rng().pick(&KEYS);
            let connection = Connection::open(Arc::clone(&self.process)).await;
            let removes = calls == Calls::Any && terminal.rng().roll(Chance::percent(45));
            let mut read = StoredObject::default();
            if removes || self.overwrites(key) {
                let Ok(object) = connection.get(name(&self.bucket, key), None).await else {
                    continue;
                };
                read = object;
            }
            self.write(&connection, key, &read, removes).await;
        }
    }

    /// Adds an item, or replaces or deletes some that were read.
    async fn write(
        &self,
        connection: &Connection,
        key: &'static str,
        read: &StoredObject,
        may_delete: bool,
    ) {
        let name = name(&self.bucket, key);
        let seen = items(key, read);
        self.note_late_winners(&seen);
        let deletes =
            may_delete && !seen.is_empty() && self.process.terminal.rng().roll(Chance::percent(60));
        let added = (!deletes).then(|| self.new_item(key));
        let context = read.context.as_ref();
        if self.consistency == Consistency::Strong {
            let version = read.etag.as_ref().and_then(|tag| tag.trim_matches('"').parse().ok());
            let conditions = Conditions { version: Some(version.unwrap_or(0)), fence: None };
            let write = async {
                let decided =
                    connection.write_if(name, added.map(Item::value).as_ref(), conditions).await?;
                Ok(matches!(decided, Decided::Done { .. }))
            };
            return self.record(added, &seen, write).await;
        }
        if self.is_set(key) {
            let removed = seen.first().copied().filter(|_| deletes);
            let members = added.iter().chain(&removed).map(|item| (item.text(), !deletes));
            let update = Update::Members(members.collect());
            let write =
                async { connection.update(name, &update, Attempts::One).await.map(|()| true) };
            return self.record(added, &removed.into_iter().collect(), write).await;
        }
        if self.is_map(key) {
            let field = added.or(seen.first().copied()).expect("a delete has seen an item").field();
            let replaced = seen.into_iter().filter(|item| item.field() == field).collect();
            let value = added.map(|item| Update::Set(Document::Register(item.text())));
            let update = Update::Fields([(field, value)].into());
            let write =
                async { connection.update(name, &update, Attempts::One).await.map(|()| true) };
            return self.record(added, &replaced, write).await;
        }
        let write = async {
            match added {
                Some(item) => drop(connection.put(name, &item.value(), context).await?),
                None => connection.delete(name, context).await?,
            }
            Ok(true)
        };
        self.record(added, &seen, write).await;
    }

    /// If a read shows a write that had timed out, its stamp may have beaten writes that were acknowledged after it.
    fn note_late_winners(&self, seen: &BTreeSet<Item>) {
        let mut ledger = self.ledger.borrow_mut();
        for winner in seen.iter().filter(|item| self.overwrites(item.key)) {
            let addition = ledger.get(winner).map(|entry| entry.addition);
            let Some(call) = addition.filter(|call| call.acknowledged_at.is_none()) else {
                continue;
            };
            let is_rival = |item: &Item| {
                item.key == winner.key
                    && !seen.contains(item)
                    && (!self.is_map(item.key) || item.field() == winner.field())
            };
            for (_, entry) in ledger.iter_mut().filter(|(item, _)| is_rival(item)) {
                entry.removals.push(call);
            }
        }
    }

    /// Runs a write, which returns `false` if its condition has failed.
    async fn record(
        &self,
        added: Option<Item>,
        removed: &BTreeSet<Item>,
        write: impl Future<Output = Reply<bool>>,
    ) {
        let terminal = &self.process.terminal;
        let before = self.ledger.borrow().clone();
        let pending = Call { started_at: terminal.now(), acknowledged_at: None };
        self.enter(added, removed, pending);
        let is_done = match write.await {
            Err(error) if error.outcome() == Outcome::Indeterminate => return,
            result => result.unwrap_or(false),
        };
        self.ledger.replace(before);
        if is_done {
            self.enter(added, removed, Call { acknowledged_at: Some(terminal.now()), ..pending });
        }
    }

    fn enter(&self, added: Option<Item>, removed: &BTreeSet<Item>, call: Call) {
        let mut ledger = self.ledger.borrow_mut();
        ledger.extend(added.map(|item| (item, Entry { addition: call, removals: Vec::new() })));
        for (item, entry) in ledger.iter_mut().filter(|(item, _)| removed.contains(item)) {
            // A member's removal reads the set again, and a sloppy read may miss it.
            let may_miss = self.is_set(item.key) && self.consistency == Consistency::Sloppy;
            let acknowledged_at = call.acknowledged_at.filter(|_| !may_miss);
            entry.removals.push(Call { acknowledged_at, ..call });
        }
    }
}
