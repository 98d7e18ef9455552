//! Clients that update and delete the same collection from different nodes and regions, and the `ledger` checker (safety
//! rule 24).
//!
//! Each episode has a key of its own, and each of its updates is unique. So the final reads show where every acknowledged
//! update has gone.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::protocol::request::Outcome;
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::time::Stamp;
use stator_core::types::{Document, Head, Kind, Update};
use stator_db::{Db, Error, Expiry, Node, json};

use super::World;
use super::tasks::SimulatedNode;
use crate::event::{DisplayKey, Event};
use crate::faults::FaultKind;
use crate::rng::Rng;

const MEAN_INTERVAL: Duration = Duration::from_secs(2);
const WRITERS: u32 = 2;
const UPDATES_PER_WRITER: u32 = 6;
/// How often an episode's collection is drained, checked out or read.
const ROUNDS: usize = 4;
/// Increment `i` adds this base to the power of `i`, so each digit of a sum counts one increment.
const BASE: i64 = 8;
const FIELDS: [&str; 5] = ["a", "b", "c", "d", "e"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    /// Writers increment a field, while another client renames the map away.
    Drain,
    /// Writers add items to a cart, while another client reads it and deletes it with that context.
    Checkout,
    /// Writers set all fields of a map to their own value, while another client reads it.
    Record,
    /// Like [`Self::Record`], but each update replaces the whole map.
    Swap,
}

/// What an episode's checks may assume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conditions {
    /// No fault, and one region.
    Healthy,
    /// No disk was full or damaged, so a checkout needs no floor.
    SoundDisks,
    Any,
}

#[derive(Debug)]
pub(super) struct Ledger {
    rng: Rng,
    episodes: Vec<Episode>,
}

#[derive(Clone, Debug)]
pub(super) struct Episode {
    key: ObjectKey,
    pattern: Pattern,
    record: Rc<RefCell<Record>>,
}

#[derive(Debug, Default)]
struct Record {
    acknowledged: BTreeSet<u32>,
    /// The items that a checkout has read.
    ordered: Vec<u32>,
    /// A read that has not returned one whole update.
    torn_read: Option<String>,
    /// Whether a write may have been made in part, or a client has lost its node.
    is_in_doubt: bool,
}

/// The values at the end of an episode.
#[derive(Debug)]
struct Remains {
    value: Option<Document>,
    /// The targets of a drain's renames.
    batches: Vec<Option<Document>>,
    /// Whether a delete couldn't be exact.
    has_floor: bool,
}

impl Ledger {
    pub(super) const fn new(rng: Rng) -> Self {
        Self { rng, episodes: Vec::new() }
    }
}

impl Episode {
    pub(super) fn new(key: ObjectKey, pattern: Pattern) -> Self {
        Self { key, pattern, record: Rc::default() }
    }

    fn batch_key(&self, round: usize) -> ObjectKey {
        let name = [self.key.key().as_bytes(), format!(" batch {round}").as_bytes()].concat();
        ObjectKey::new(self.key.bucket().clone(), Key::new(name.into()).expect("the key is short"))
    }

    fn update(&self, number: u32) -> Update {
        let text = Bytes::from(number.to_string());
        let fields = FIELDS.map(|name| (name.into(), Document::Register(text.clone())));
        match self.pattern {
            Pattern::Drain => {
                let increment = Update::add(BASE.pow(number).into());
                Update::Fields([(FIELDS[0].into(), Some(increment))].into())
            }
            Pattern::Checkout => Update::Members([(text, true)].into()),
            Pattern::Record => Update::with_members_of(Document::Map(fields.into())),
            Pattern::Swap => Update::Set(Document::Map(fields.into())),
        }
    }

    fn note_failure(&self, error: &Error) {
        self.record.borrow_mut().is_in_doubt |= error.outcome() == Outcome::Indeterminate;
    }

    async fn write(self, node: SimulatedNode, writer: u32, pauses: Vec<Duration>) {
        for (number, pause) in (writer * UPDATES_PER_WRITER..).zip(pauses) {
            node.sleep(pause).await;
            match node.db().update(&self.key, &self.update(number), Expiry::Never).await {
                Ok(_) => drop(self.record.borrow_mut().acknowledged.insert(number)),
                Err(error) => self.note_failure(&error),
            }
        }
    }

    async fn consume(self, node: SimulatedNode, pauses: Vec<Duration>) {
        for (round, pause) in pauses.into_iter().enumerate() {
            node.sleep(pause).await;
            let db = node.db();
            let result = match self.pattern {
                Pattern::Drain => self.rename(&db, round).await,
                Pattern::Checkout => self.check_out(&db).await,
                Pattern::Record | Pattern::Swap => self.read_record(&db).await,
            };
            if let Err(error) = result {
                self.note_failure(&error);
            }
        }
    }

    async fn rename(&self, db: &Db<'_>, round: usize) -> Result<(), Error> {
        let mut source = db.find(&self.key).await?;
        if db.copy(&self.key, &mut source, self.batch_key(round)).await? {
            db.remove_observed(self.key.clone(), source).await?;
        }
        Ok(())
    }

    async fn check_out(&self, db: &Db<'_>) -> Result<(), Error> {
        let read = db.get(&self.key).await?;
        let Some(cart) = read.state.siblings().iter().find_map(|value| value.live(db.now())) else {
            return Ok(());
        };
        let cart = json::read(&cart.bytes).expect("a cart is JSON");
        self.record.borrow_mut().ordered.extend(items(Some(&cart)));
        db.delete(self.key.clone(), read.context).await.map(drop)
    }

    async fn read_record(&self, db: &Db<'_>) -> Result<(), Error> {
        let must_exist = !self.record.borrow().acknowledged.is_empty();
        let value = db.document(&self.key, Kind::Map).await?;
        if (must_exist || value.is_some()) && !is_whole(value.as_ref()) {
            self.record.borrow_mut().torn_read = Some(format!("{value:?}"));
        }
        Ok(())
    }

    async fn read_remains(self, node: SimulatedNode) -> Result<Remains, Error> {
        let all = QuorumSettings { r: Some(Level::All), ..QuorumSettings::default() };
        let db = node.db().with_quorum(all);
        let kind = if self.pattern == Pattern::Checkout { Kind::Set } else { Kind::Map };
        let mut batches = Vec::new();
        for round in (0..ROUNDS).filter(|_| self.pattern == Pattern::Drain) {
            batches.push(db.document(&self.batch_key(round), kind).await?);
        }
        let head = db.get_row(self.key.clone()).await?.state;
        // A round may have collected the floor.
        let has_floor = head.is_unwritten() || Head::floor_of(&head) > Stamp::default();
        Ok(Remains { value: db.document(&self.key, kind).await?, batches, has_floor })
    }

    /// Returns the first broken promise.
    fn check(&self, remains: &Remains, conditions: Conditions) -> Option<String> {
        let record = self.record.borrow();
        let is_healthy = conditions == Conditions::Healthy;
        let copies: Box<dyn Fn(u32) -> usize> = match self.pattern {
            Pattern::Drain => {
                let maps = remains.batches.iter().chain([&remains.value]);
                let sum: i64 = maps.map(|map| count(map.as_ref())).sum();
                Box::new(move |number| (sum / BASE.pow(number) % BASE) as usize)
            }
            Pattern::Checkout if remains.has_floor && conditions == Conditions::Any => return None,
            Pattern::Checkout => {
                let all = [items(remains.value.as_ref()), record.ordered.clone()].concat();
                Box::new(move |number| all.iter().filter(|item| **item == number).count())
            }
            Pattern::Record | Pattern::Swap => {
                if let Some(value) = record.torn_read.as_ref().filter(|_| is_healthy) {
                    return Some(format!("a read has returned {value}"));
                }
                let may_be_mixed = record.is_in_doubt || remains.has_floor && !is_healthy;
                let is_written = !record.acknowledged.is_empty() || remains.value.is_some();
                return (is_written && !may_be_mixed && !is_whole(remains.value.as_ref()))
                    .then(|| format!("it ends as {:?}", remains.value));
            }
        };
        record.acknowledged.iter().find_map(|&number| match copies(number) {
            0 => Some(format!("the acknowledged update {number} is lost")),
            // Otherwise a second read may have missed the first removal.
            copies @ 2.. if is_healthy => Some(format!("update {number} was taken {copies} times")),
            _ => None,
        })
    }
}

fn items(cart: Option<&Document>) -> Vec<u32> {
    let Some(Document::Set(items)) = cart else { return Vec::new() };
    let parse = |item: &Bytes| std::str::from_utf8(item).ok()?.parse().ok();
    items.iter().map(|item| parse(item).expect("an item is a number")).collect()
}

fn count(map: Option<&Document>) -> i64 {
    let Some(Document::Map(fields)) = map else { return 0 };
    let Some(Document::Counter(sum)) = fields.get(FIELDS[0].as_bytes()) else { return 0 };
    sum.whole().expect("only whole numbers are added")
}

/// Whether a map has all fields of one update.
fn is_whole(map: Option<&Document>) -> bool {
    let Some(Document::Map(fields)) = map else { return false };
    fields.len() == FIELDS.len()
        && fields.values().all(|value| Some(value) == fields.values().next())
}

impl World {
    pub(super) fn start_episode(&mut self) {
        // Until an upgrade is complete, nodes write as the older release does.
        if self.ledger.is_some() && !self.healing && self.is_upgrading() {
            return self.schedule(MEAN_INTERVAL, Event::StartEpisode);
        }
        let Some(Ledger { rng, episodes }) = self.ledger.as_mut().filter(|_| !self.healing) else {
            return;
        };
        let pattern =
            *rng.pick(&[Pattern::Drain, Pattern::Checkout, Pattern::Record, Pattern::Swap]);
        // Only with siblings does a context spare members.
        let buckets = ["default", "strict", "redis.0", "redis.1"];
        let bucket = *rng.pick(&buckets[..if pattern == Pattern::Checkout { 2 } else { 4 }]);
        let bucket = BucketName::new(bucket.into()).expect("the name is short");
        let name =
            Key::new(format!("episode {}", episodes.len()).into()).expect("the key is short");
        let episode = Episode::new(ObjectKey::new(bucket, name), pattern);
        episodes.push(episode.clone());
        let max_pause = *rng.pick(&[2, 20, 2_000].map(Duration::from_millis));
        let delay = rng.exponential(MEAN_INTERVAL);
        let mut rng = rng.child(&episodes.len().to_string());
        self.run_episode(&episode, max_pause, &mut rng);
        self.schedule(delay, Event::StartEpisode);
    }

    /// Starts an episode's clients, each on a random node.
    pub(super) fn run_episode(&mut self, episode: &Episode, max_pause: Duration, rng: &mut Rng) {
        for client in 0..=WRITERS {
            let node = self.node_for_task(rng.index(self.nodes.len()));
            let calls = if client < WRITERS { UPDATES_PER_WRITER as usize } else { ROUNDS };
            let pauses = (0..calls).map(|_| rng.duration(Duration::ZERO, max_pause)).collect();
            let script = episode.clone();
            let record = Rc::clone(&episode.record);
            let run = async move |node| {
                if client < WRITERS {
                    script.write(node, client, pauses).await;
                } else {
                    script.consume(node, pauses).await;
                }
            };
            self.spawn(node, run, move |_, result| {
                record.borrow_mut().is_in_doubt |= result.is_none();
            });
        }
    }

    /// Reads what an episode has left, and returns the first broken promise.
    pub(super) fn check_episode(
        &mut self,
        episode: &Episode,
        conditions: Conditions,
    ) -> Option<String> {
        let remains = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&remains);
        let script = episode.clone();
        let node = self.node_for_task(0);
        self.spawn(node, |node| script.read_remains(node), move |_, read| drop(slot.replace(read)));
        self.finish_tasks();
        let violation = match remains.take() {
            Some(Ok(remains)) => episode.check(&remains, conditions)?,
            failure => format!("the final read has returned {failure:?}"),
        };
        Some(format!("{} ({:?}): {violation}", DisplayKey(&episode.key), episode.pattern))
    }

    pub(super) fn check_ledger(&mut self) {
        let causes = [FaultKind::DiskFull, FaultKind::CorruptObject, FaultKind::DamagedBlock];
        let needs_floors =
            self.faults.counts().iter().any(|(kind, count)| *count > 0 && causes.contains(kind));
        let conditions = if needs_floors { Conditions::Any } else { Conditions::SoundDisks };
        for episode in self.ledger.take().into_iter().flat_map(|ledger| ledger.episodes) {
            self.stats.episodes_checked += 1;
            let violation = self.check_episode(&episode, conditions);
            self.history.ledger.extend(violation);
        }
    }
}
