//! The clients of buckets that are dropped. Their quorums are strict, except in Redis databases, where hints matter.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use stator_core::object::context::SealedContext;
use stator_core::object::{BucketName, Key, Metadata, ObjectKey, Value};
use stator_core::protocol::request::{
    ListEntry, Outcome, RequestError, StrongOutcome, StrongResponse,
};
use stator_core::quorum::{Level, QuorumOptions};
use stator_core::time::Instant;
use stator_core::types::{Document, Kind, Rank, Score, ScoreRange, Update, parse_score};
use stator_db::{Db, Error, Expiry, KeyScan, Mutation, MutationOutcome, Preconditions, Put, Scan};

use super::{LOCKS, SHOP, bucket};
use crate::draw::{Chance, Draw};
use crate::event::Event;
use crate::lifecycle::{Generations, KeyLife, Listing, Versions};
use crate::world::World;

const CLIENTS: usize = 3;
const LOCK_COUNT: u64 = 6;
const PREFIXES: [&str; 4] = ["a", "ab", "b", ""];

/// How many members a client's sorted set has at most, and how many of them it asks for.
const MEMBERS: u64 = 40;
const TOP: usize = 5;

#[derive(Debug)]
pub(super) struct Clients {
    draw: Draw,
    think: Duration,
    keys: BTreeMap<String, KeyLife>,
    /// The contexts of acknowledged puts that have not been used yet.
    contexts: Vec<(String, SealedContext)>,
    pub(super) versions: BTreeMap<u64, Versions>,
    /// For each database, the latest generation in which a put was acknowledged.
    pub(super) occupied: BTreeMap<u8, u64>,
}

#[derive(Clone, Debug)]
enum Call {
    Put(String),
    Delete(String, SealedContext),
    /// In key order if there is a prefix; in pages of this size.
    List(Option<String>, u32),
    Lock(u64),
    Set(u8),
    Score(Update),
    Rank,
}

enum Response {
    Written(Option<SealedContext>),
    Listed(Vec<String>),
    Version(u64),
    /// Why the index of a sorted set is wrong.
    Ranked(Option<String>),
}

impl Clients {
    pub(super) fn new(mut draw: Draw) -> Self {
        let think = Duration::from_millis(draw.between(100, 600));
        Self {
            draw,
            think,
            keys: BTreeMap::new(),
            contexts: Vec::new(),
            versions: BTreeMap::new(),
            occupied: BTreeMap::new(),
        }
    }

    fn call(&mut self, database: u8) -> Call {
        let draw = &mut self.draw;
        match draw.below(40) {
            0..=5 if !self.contexts.is_empty() => {
                let (key, context) = self.contexts.swap_remove(draw.index(self.contexts.len()));
                Call::Delete(key, context)
            }
            0..=15 => Call::Put(format!("{}{}", draw.pick(&PREFIXES), self.keys.len())),
            16..=21 => Call::List(
                draw.happens(Chance::percent(75)).then(|| (*draw.pick(&PREFIXES)).to_owned()),
                *draw.pick(&[2, 10, 100]),
            ),
            22..=25 => Call::Lock(draw.below(LOCK_COUNT)),
            26 if draw.happens(Chance::percent(30)) => Call::Set(database),
            26..=36 => {
                let score = Update::Set(Document::Register(draw.below(1 << 40).to_string().into()));
                let change = draw.happens(Chance::percent(70)).then_some(score);
                Call::Score(Update::Scores(
                    [(draw.below(MEMBERS).to_string().into(), change)].into(),
                ))
            }
            _ => Call::Rank,
        }
    }
}

pub(super) fn lock(number: u64) -> ObjectKey {
    name(bucket(LOCKS), &format!("lock {number}"))
}

pub(super) fn name(bucket: BucketName, key: &str) -> ObjectKey {
    ObjectKey::new(
        bucket,
        Key::new(Bytes::copy_from_slice(key.as_bytes())).expect("the key is short"),
    )
}

impl Call {
    fn bucket(&self) -> BucketName {
        match self {
            Self::Lock(_) => bucket(LOCKS),
            Self::Set(database) => BucketName::for_redis_database(*database),
            _ => bucket(SHOP),
        }
    }

    async fn execute(self, db: Db<'_>, client: usize) -> Result<Response, Error> {
        let strict = crate::layout::overlapping();
        let db =
            if matches!(self, Self::Lock(_) | Self::Set(_)) { db } else { db.with_quorum(strict) };
        let (bucket, value) =
            (self.bucket(), Value { bytes: "v".into(), metadata: Metadata::default() });
        let ranking = name(bucket.clone(), &format!("ranking {client}"));
        Ok(match self {
            Self::Put(key) => Response::Written(Some(
                db.put(Put::new(name(bucket, &key), None, value, Expiry::Never)).await?.context,
            )),
            Self::Set(_) => db
                .put(Put::new(name(bucket, "key"), None, value, Expiry::Never))
                .await
                .map(|_| Response::Written(None))?,
            Self::Delete(key, context) => db
                .delete(name(bucket, &key), Some(context))
                .await
                .map(|_| Response::Written(None))?,
            Self::Score(update) => db
                .update(&ranking, &update, Expiry::Never)
                .await
                .map(|_| Response::Written(None))?,
            Self::List(prefix, limit) => Response::Listed(list(&db, bucket, prefix, limit).await?),
            Self::Rank => Response::Ranked(
                rank(&db.with_quorum(QuorumOptions { r: Some(Level::All), ..strict }), &ranking)
                    .await?,
            ),
            Self::Lock(number) => match db
                .write(lock(number), Mutation::Put(value, Expiry::Never), Preconditions::default())
                .await?
            {
                MutationOutcome::Strong(StrongResponse {
                    outcome: StrongOutcome::State(state),
                    ..
                }) => Response::Version(state.visible_version()),
                _ => Response::Written(None),
            },
        })
    }
}

/// A whole listing: in key order if there is a prefix.
pub(super) async fn entries(
    db: &Db<'_>,
    bucket: BucketName,
    prefix: Option<String>,
    limit: u32,
) -> Result<Vec<ListEntry>, Error> {
    let mut entries: Vec<ListEntry> = Vec::new();
    if let Some(prefix) = prefix {
        let mut scan = KeyScan::new(bucket, prefix.into(), None);
        while !scan.is_done() {
            entries.extend(scan.next_page(db, limit).await?);
        }
    } else {
        let ring = db.node().view().ring.clone().ok_or(RequestError::NotMember)?;
        let mut scan = Scan::new(&ring, bucket, None);
        while !scan.is_done() {
            entries.extend(scan.next_page(db, limit).await?.entries);
        }
    }
    Ok(entries)
}

async fn list(
    db: &Db<'_>,
    bucket: BucketName,
    prefix: Option<String>,
    limit: u32,
) -> Result<Vec<String>, Error> {
    let entries = entries(db, bucket, prefix, limit).await?;
    let live = entries.iter().filter(|entry| entry.outline.outlined_versions(db.now()).values > 0);
    let keys = live.map(|entry| String::from_utf8_lossy(entry.key.key().as_bytes()).into_owned());
    Ok(keys.filter(|key| !key.starts_with("ranking")).collect())
}

/// Compares the answers of the index with the merged rows, unless those change meanwhile.
async fn rank(db: &Db<'_>, key: &ObjectKey) -> Result<Option<String>, Error> {
    let range = ScoreRange::all(true);
    let before = db.document(key, Kind::Sorted).await?;
    let indexed = (db.count(key, Kind::Sorted).await?, db.range_by_score(key, &range, TOP).await?);
    if db.document(key, Kind::Sorted).await? != before {
        return Ok(None);
    }
    let Some(Document::Sorted(members)) = before else { return Ok(None) };
    let rank = |(name, text): (Bytes, Bytes)| -> Rank {
        (Score::new(parse_score(&text).unwrap_or_default()), name)
    };
    let merged = (members.len(), range.select(members.into_iter().map(rank).collect(), TOP));
    Ok((indexed != merged)
        .then(|| format!("the index of {key} has {indexed:?}, and its rows {merged:?}")))
}

impl World {
    fn lifecycle_clients(&mut self) -> &mut Clients {
        &mut self.lifecycle.as_mut().expect("only this life has such clients").clients
    }

    pub(super) fn begin_lifecycle_clients(&mut self) {
        for client in 0..CLIENTS {
            self.after(Duration::from_millis(100), Event::LifecycleThink(client));
        }
    }

    pub(in crate::world) fn lifecycle_think(&mut self, client: usize) {
        if let Some(lifecycle) = self.lifecycle.as_mut().filter(|_| !self.healing) {
            let call = lifecycle.clients.call(lifecycle.database());
            self.begin_call(client, call);
        }
    }

    pub(super) fn list_at_last(&mut self) {
        for prefix in [None, Some(String::new())]
            .into_iter()
            .filter(|_| self.lifecycle.is_some())
            .collect::<Vec<_>>()
        {
            self.begin_call(0, Call::List(prefix, 100));
            self.finish_tasks();
        }
    }

    fn begin_call(&mut self, client: usize, call: Call) {
        let nodes = self.nodes.len();
        let wanted = self.lifecycle_clients().draw.index(nodes);
        let (node, began) = (self.node_for_task(wanted), self.now);
        let first = self.generation_at(node, &call.bucket());
        let keys = &mut self.lifecycle_clients().keys;
        match &call {
            // Until it is acknowledged, it may arrive in any later generation.
            Call::Put(key) => {
                _ = keys.insert(
                    key.clone(),
                    KeyLife {
                        generations: first..=u64::MAX,
                        written: None,
                        is_refused: false,
                        has_delete: false,
                        deleted: None,
                    },
                );
            }
            Call::Delete(key, _) => {
                _ = keys.entry(key.clone()).and_modify(|life| life.has_delete = true);
            }
            _ => {}
        }
        let executed = call.clone();
        self.spawn(
            node,
            |node| async move { executed.execute(node.db(), client).await },
            move |world, result| {
                let generations = first..=world.generation_at(node, &call.bucket());
                let fault = world.end_call(&call, (began, generations), result);
                if let Some(fault) = fault {
                    world.amiss(node, &fault);
                }
                let Clients { draw, think, .. } = world.lifecycle_clients();
                let pause = draw.wait(*think);
                world.after(pause, Event::LifecycleThink(client));
            },
        );
    }

    /// Records the result of a call, and returns what is wrong with it.
    fn end_call(
        &mut self,
        call: &Call,
        (began, generations): (Instant, Generations),
        result: Option<Result<Response, Error>>,
    ) -> Option<String> {
        let (now, first) = (self.now, *generations.start());
        let is_one = first == *generations.end();
        let response = match result {
            Some(Ok(response)) => response,
            Some(Err(error)) if let Call::Put(key) = call => {
                self.lifecycle_clients().keys.get_mut(key)?.is_refused =
                    error.outcome() == Outcome::Refused;
                return None;
            }
            failed => {
                return self.last.then(|| {
                    format!("failed the last listing: {:?}", failed.and_then(Result::err))
                });
            }
        };
        self.deeds.listings += u64::from(matches!(response, Response::Listed(_)));
        let clients = self.lifecycle_clients();
        match (call, response) {
            (Call::Put(key), Response::Written(context)) => {
                let life = clients.keys.get_mut(key)?;
                (life.generations, life.written) = (generations, Some(now));
                clients.contexts.extend(context.map(|context| (key.clone(), context)));
                None
            }
            (Call::Delete(key, _), _) => {
                let life = clients.keys.get_mut(key)?;
                life.deleted = Some(now);
                (*life.generations.end() < first)
                    .then(|| format!("accepted a context of {key} from before a drop"))
            }
            (Call::Set(database), _) => {
                let occupied = clients.occupied.entry(*database).or_default();
                *occupied = first.max(*occupied);
                None
            }
            (Call::List(prefix, _), Response::Listed(keys)) => {
                Listing { generations, began, prefix: prefix.clone(), keys }.fault(&clients.keys)
            }
            (Call::Lock(number), Response::Version(version)) if is_one => {
                let versions = clients.versions.entry(*number).or_default();
                (!versions.add(first, version))
                    .then(|| format!("gave version {version} in generation {first}: {versions:?}"))
            }
            (_, Response::Ranked(fault)) if is_one => fault,
            _ => None,
        }
    }
}
