//! Clients of the buckets that get dropped. They use strict quorums, except in Redis databases, where hints
//! need to be exercised.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use stator_core::object::context::SealedContext;
use stator_core::object::{BucketName, Key, Metadata, ObjectKey, Value};
use stator_core::protocol::keys::KeyBounds;
use stator_core::protocol::request::{
    ListEntry, Outcome, RequestError, StrongOutcome, StrongResponse,
};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::time::Instant;
use stator_core::types::{Document, Kind, Positions, Rank, Score, ScoreRange, Update, parse_score};
use stator_db::{Db, Error, Expiry, KeyScan, Mutation, MutationOutcome, Preconditions, Put, Scan};

use super::{LOCKS_BUCKET, SHOP_BUCKET, bucket};
use crate::event::Event;
use crate::lifecycle::{Generations, KeyRecord, Listing, Versions};
use crate::rng::{Chance, Rng};
use crate::world::World;

const CLIENTS: usize = 3;
const LOCK_COUNT: u64 = 6;
const PREFIXES: [&str; 4] = ["a", "ab", "b", ""];

/// The maximum size of a client's sorted set.
const MAX_MEMBERS: u64 = 40;
/// The number of members that a client reads by position.
const PAGE_SIZE: usize = 5;

#[derive(Debug)]
pub(super) struct Clients {
    rng: Rng,
    think_time: Duration,
    keys: BTreeMap<String, KeyRecord>,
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
    /// A listing with this page size, in key order if there is a prefix.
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
    /// The mismatch between a sorted set's index and its rows, if any.
    Ranked(Option<String>),
}

impl Clients {
    pub(super) fn new(mut rng: Rng) -> Self {
        let think_time = Duration::from_millis(rng.between(100, 600));
        Self {
            rng,
            think_time,
            keys: BTreeMap::new(),
            contexts: Vec::new(),
            versions: BTreeMap::new(),
            occupied: BTreeMap::new(),
        }
    }

    fn next_call(&mut self, database: u8) -> Call {
        let rng = &mut self.rng;
        match rng.below(40) {
            0..=5 if !self.contexts.is_empty() => {
                let (key, context) = self.contexts.swap_remove(rng.index(self.contexts.len()));
                Call::Delete(key, context)
            }
            0..=15 => Call::Put(format!("{}{}", rng.pick(&PREFIXES), self.keys.len())),
            16..=21 => Call::List(
                rng.roll(Chance::percent(75)).then(|| (*rng.pick(&PREFIXES)).to_owned()),
                *rng.pick(&[2, 10, 100]),
            ),
            22..=25 => Call::Lock(rng.below(LOCK_COUNT)),
            26 if rng.roll(Chance::percent(30)) => Call::Set(database),
            26..=36 => {
                let score = Update::Set(Document::Register(rng.below(1 << 40).to_string().into()));
                let change = rng.roll(Chance::percent(70)).then_some(score);
                Call::Score(Update::Scores(
                    [(rng.below(MAX_MEMBERS).to_string().into(), change)].into(),
                ))
            }
            _ => Call::Rank,
        }
    }
}

pub(super) fn lock_key(number: u64) -> ObjectKey {
    object_key(bucket(LOCKS_BUCKET), &format!("lock {number}"))
}

pub(super) fn object_key(bucket: BucketName, key: &str) -> ObjectKey {
    ObjectKey::new(
        bucket,
        Key::new(Bytes::copy_from_slice(key.as_bytes())).expect("the key is short"),
    )
}

impl Call {
    fn bucket(&self) -> BucketName {
        match self {
            Self::Lock(_) => bucket(LOCKS_BUCKET),
            Self::Set(database) => BucketName::for_redis_database(*database),
            _ => bucket(SHOP_BUCKET),
        }
    }

    async fn execute(self, db: Db<'_>, client: usize) -> Result<Response, Error> {
        let strict = crate::layout::overlapping_quorums();
        let db =
            if matches!(self, Self::Lock(_) | Self::Set(_)) { db } else { db.with_quorum(strict) };
        let (bucket, value) =
            (self.bucket(), Value { bytes: "v".into(), metadata: Metadata::default() });
        let ranking = object_key(bucket.clone(), &format!("ranking {client}"));
        Ok(match self {
            Self::Put(key) => Response::Written(Some(
                db.put(Put::new(object_key(bucket, &key), None, value, Expiry::Never))
                    .await?
                    .context,
            )),
            Self::Set(_) => db
                .put(Put::new(object_key(bucket, "key"), None, value, Expiry::Never))
                .await
                .map(|_| Response::Written(None))?,
            Self::Delete(key, context) => db
                .delete(object_key(bucket, &key), Some(context))
                .await
                .map(|_| Response::Written(None))?,
            Self::Score(update) => db
                .update(&ranking, &update, Expiry::Never)
                .await
                .map(|_| Response::Written(None))?,
            Self::List(prefix, limit) => Response::Listed(list(&db, bucket, prefix, limit).await?),
            Self::Rank => Response::Ranked(
                check_rank_index(
                    &db.with_quorum(QuorumSettings { r: Some(Level::All), ..strict }),
                    &ranking,
                )
                .await?,
            ),
            Self::Lock(number) => match db
                .write(
                    lock_key(number),
                    Mutation::Put(value, Expiry::Never),
                    Preconditions::default(),
                )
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

/// Lists all entries, in key order if there is a prefix.
pub(super) async fn list_entries(
    db: &Db<'_>,
    bucket: BucketName,
    prefix: Option<String>,
    bounds: KeyBounds,
    limit: u32,
) -> Result<Vec<ListEntry>, Error> {
    let mut entries: Vec<ListEntry> = Vec::new();
    if let Some(prefix) = prefix {
        let mut scan = KeyScan::new(bucket, prefix.into(), None).within(bounds);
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
    let entries = list_entries(db, bucket, prefix, KeyBounds::default(), limit).await?;
    let live = entries.iter().filter(|entry| entry.outline.outlined_versions(db.now()).values > 0);
    let keys = live.map(|entry| String::from_utf8_lossy(entry.key.key().as_bytes()).into_owned());
    Ok(keys.filter(|key| !key.starts_with("ranking")).collect())
}

/// Checks a sorted set's index against its merged rows. Skips the check if the rows change in the meantime.
async fn check_rank_index(db: &Db<'_>, key: &ObjectKey) -> Result<Option<String>, Error> {
    let before = db.document(key, Kind::Sorted).await?;
    let Some(Document::Sorted(members)) = before.clone() else { return Ok(None) };
    let rank = |(name, text): (Bytes, Bytes)| -> Rank {
        (Score::new(parse_score(&text).unwrap_or_default()), name)
    };
    let all = ScoreRange::all(true);
    let ranks = all.select(members.into_iter().map(rank).collect(), usize::MAX);
    let middle = ranks.len() / 2;
    let (page, (score, name)) = (Positions::page(middle, PAGE_SIZE), &ranks[middle]);
    let upper_half = ScoreRange { min: *score, ..all.clone() };
    let indexed = (
        db.count(key, Kind::Sorted).await?,
        db.range_by_score(key, &all, page).await?,
        db.rank(key, name, true).await?,
        db.count_by_score(key, &upper_half).await?,
    );
    if db.document(key, Kind::Sorted).await? != before {
        return Ok(None);
    }
    let upper_count = ranks.iter().filter(|rank| upper_half.contains(rank)).count();
    let merged = (ranks.len(), page.take(ranks.clone()), Some((middle, *score)), upper_count);
    Ok((indexed != merged)
        .then(|| format!("the index of {key} has {indexed:?}, and its rows {merged:?}")))
}

impl World {
    fn lifecycle_clients(&mut self) -> &mut Clients {
        &mut self.lifecycle.as_mut().expect("only this life has such clients").clients
    }

    pub(super) fn start_lifecycle_clients(&mut self) {
        for client in 0..CLIENTS {
            self.schedule(Duration::from_millis(100), Event::NextLifecycleCall(client));
        }
    }

    pub(in crate::world) fn next_lifecycle_call(&mut self, client: usize) {
        if let Some(lifecycle) = self.lifecycle.as_mut().filter(|_| !self.healing) {
            let call = lifecycle.clients.next_call(lifecycle.database());
            self.start_lifecycle_call(client, call);
        }
    }

    pub(super) fn run_final_listings(&mut self) {
        for prefix in [None, Some(String::new())]
            .into_iter()
            .filter(|_| self.lifecycle.is_some())
            .collect::<Vec<_>>()
        {
            self.start_lifecycle_call(0, Call::List(prefix, 100));
            self.finish_tasks();
        }
    }

    fn start_lifecycle_call(&mut self, client: usize, call: Call) {
        let nodes = self.nodes.len();
        let preferred = self.lifecycle_clients().rng.index(nodes);
        let (node, started_at) = (self.local_node_for_task(0, preferred), self.now);
        let first_generation = self.generation_at(node, &call.bucket());
        let keys = &mut self.lifecycle_clients().keys;
        match &call {
            // Until the put is acknowledged, it may land in any later generation.
            Call::Put(key) => {
                _ = keys.insert(
                    key.clone(),
                    KeyRecord {
                        generations: first_generation..=u64::MAX,
                        written_at: None,
                        is_refused: false,
                        has_delete: false,
                        deleted_at: None,
                    },
                );
            }
            Call::Delete(key, _) => {
                _ = keys.entry(key.clone()).and_modify(|record| record.has_delete = true);
            }
            _ => {}
        }
        let task_call = call.clone();
        self.spawn(
            node,
            |node| async move { task_call.execute(node.db(), client).await },
            move |world, result| {
                let generations = first_generation..=world.generation_at(node, &call.bucket());
                let violation = world.finish_lifecycle_call(&call, started_at, generations, result);
                if let Some(violation) = violation {
                    world.report_violation(node, &violation);
                }
                let Clients { rng, think_time, .. } = world.lifecycle_clients();
                let delay = rng.exponential(*think_time);
                world.schedule(delay, Event::NextLifecycleCall(client));
            },
        );
    }

    /// Records the result of a call, and returns a violation if there is one.
    fn finish_lifecycle_call(
        &mut self,
        call: &Call,
        started_at: Instant,
        generations: Generations,
        result: Option<Result<Response, Error>>,
    ) -> Option<String> {
        let (now, first_generation) = (self.now, *generations.start());
        let is_single_generation = first_generation == *generations.end();
        let response = match result {
            Some(Ok(response)) => response,
            Some(Err(error)) if let Call::Put(key) = call => {
                self.lifecycle_clients().keys.get_mut(key)?.is_refused =
                    error.outcome() == Outcome::Refused;
                return None;
            }
            failure => {
                return self.in_final_reads.then(|| {
                    format!("failed the last listing: {:?}", failure.and_then(Result::err))
                });
            }
        };
        self.stats.listings += u64::from(matches!(response, Response::Listed(_)));
        let clients = self.lifecycle_clients();
        match (call, response) {
            (Call::Put(key), Response::Written(context)) => {
                let record = clients.keys.get_mut(key)?;
                (record.generations, record.written_at) = (generations, Some(now));
                clients.contexts.extend(context.map(|context| (key.clone(), context)));
                None
            }
            (Call::Delete(key, _), _) => {
                let record = clients.keys.get_mut(key)?;
                record.deleted_at = Some(now);
                (*record.generations.end() < first_generation)
                    .then(|| format!("accepted a context of {key} from before a drop"))
            }
            (Call::Set(database), _) => {
                let occupied = clients.occupied.entry(*database).or_default();
                *occupied = first_generation.max(*occupied);
                None
            }
            (Call::List(prefix, _), Response::Listed(keys)) => {
                Listing { generations, started_at, prefix: prefix.clone(), keys }
                    .check(&clients.keys)
            }
            (Call::Lock(number), Response::Version(version)) if is_single_generation => {
                let versions = clients.versions.entry(*number).or_default();
                (!versions.add(first_generation, version)).then(|| {
                    format!("gave version {version} in generation {first_generation}: {versions:?}")
                })
            }
            (_, Response::Ranked(violation)) if is_single_generation => violation,
            _ => None,
        }
    }
}
