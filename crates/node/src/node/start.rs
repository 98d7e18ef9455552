//! Starts a node in the order that rule 19 (lost data) requires: lock the directory, count the start,
//! claim the store, and only then talk to anyone.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;

use arc_swap::ArcSwap;
use rand::TryRngCore;
use rand::rngs::OsRng;
use stator_core::identity::{BootNonce, ClusterId, NodeId};
use stator_core::membership::facts::Addresses;
use stator_core::membership::{BootstrapConfig, MembershipConfig, RestoredState};
use stator_core::protocol::effect::Input;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::store::Store;
use stator_core::random::Random;
use stator_core::ring::BucketLimit;
use stator_core::ring::view::View;
use stator_core::ring::{Member, Ring};
use stator_core::shard::StoreCondition;
use stator_core::token::PartitionCount;
use stator_store::{MemoryStore, open_on_disk, release_spare};

use super::{Node, Threads};
use crate::clients::ClientListener;
use crate::clock::Clock;
use crate::config::{Engine, Founding, NodeConfig};
use crate::copying::Copying;
use crate::disk;
use crate::error::StartError;
use crate::failure::Failure;
use crate::handle::{InFlight, NodeCounters, NodeHandle, Shared};
use crate::identity::{DataDir, Identity, LastBackup, spawn_saver};
use crate::key_locks::KeyLocks;
use crate::mail::{MembershipMailbox, ShardEvent};
use crate::me::{Apart, Me, Strangers};
use crate::membership::{self, Gate};
use crate::open_files;
use crate::owner::{self, Found};
use crate::pubsub_peers::PubSubPeers;
use crate::salvage::{Loss, salvage};
use crate::shard::{ShardParts, Shards};
use crate::shutdown::Shutdown;
use crate::slow::SlowLog;
use crate::stats::{ApiCounters, BucketCounters, Counters, WriterCounters};
use crate::store_writer::{ShardIndex, WriteQueue, Writer};
use crate::top::Top;
use crate::watchdog::Watchdog;

/// How much of the store's prepared space a start on a full disk releases for each attempt.
const RELEASED_BYTES: u64 = 256 * 1024;

/// The blocking part of a start.
pub(super) fn start(config: &NodeConfig) -> Result<Node, StartError> {
    check(config)?;
    loop {
        match try_start(config.clone()) {
            // A copy-on-write file system needs room even to overwrite data.
            Err(error) if error.is_disk_full() && make_room(config) => {}
            started => return started,
        }
    }
}

/// Returns whether any space was released.
fn make_room(config: &NodeConfig) -> bool {
    let Ok(data) = DataDir::hold(&config.data_dir) else { return false };
    let bytes = release_spare(&data.store(), RELEASED_BYTES).unwrap_or(0);
    if bytes > 0 {
        tracing::warn!(bytes, "the disk is full: released some of the log's spare space to start");
    }
    bytes > 0
}

fn try_start(mut config: NodeConfig) -> Result<Node, StartError> {
    let clock = Clock::start();
    let data = DataDir::hold(&config.data_dir)?;
    if let Engine::Disk(settings) = &mut config.engine {
        settings.fjall.max_open_files = open_files::tables(settings.fjall.max_open_files);
        settings.min_free_bytes = disk::comfortable_bytes(&config.data_dir, config.disk_reserve);
    }
    let listener = listen(config.peer_listen)?;
    let mut random = random()?;
    let fresh = NodeId::new(random.bits());
    let nonce = BootNonce(random.bits());
    let mut identity = Identity::begin_start(&data.identity(), fresh, nonce)?;
    may_be_alone(&config, &identity, &data)?;
    if config.name.is_empty() {
        config.name = identity.usual_name(config.join.is_empty());
    }
    keep_place(&mut config, &identity);
    let (store, found) = claim_store(&config.engine, &data, &mut identity)?;
    report(&config, &identity, found, &data);
    let standing = found.standing();
    Parts { config, clock, data, listener, identity, store, standing, random }.assemble()
}

fn check(config: &NodeConfig) -> Result<(), StartError> {
    let must = |holds: bool, what: &str| {
        if holds { Ok(()) } else { Err(StartError::Config(what.to_owned())) }
    };
    must(config.shards > 0, "a node needs at least 1 shard")?;
    must(config.max_requests > 0, "a node needs room for at least 1 request under way")?;
    must(config.replicas > 0, "a cluster needs at least 1 replica of each partition")
}

fn listen(address: SocketAddr) -> Result<TcpListener, StartError> {
    let listener =
        TcpListener::bind(address).map_err(|source| StartError::Listen { address, source })?;
    listener.set_nonblocking(true).map_err(|source| StartError::Listen { address, source })?;
    Ok(listener)
}

fn random() -> Result<Random, StartError> {
    let mut seed = [0; 32];
    OsRng.try_fill_bytes(&mut seed).map_err(|error| StartError::System {
        what: "random number",
        source: io::Error::other(error),
    })?;
    Ok(Random::from_seed(seed))
}

/// Refuses a node without a cluster that may neither found nor join one: it would wait for ever. A node that
/// was to join a cluster must not found another one because a later start doesn't name the first.
fn may_be_alone(
    config: &NodeConfig,
    identity: &Identity,
    data: &DataDir,
) -> Result<(), StartError> {
    if identity.cluster.is_some() {
        return Ok(());
    }
    if !config.join.is_empty() {
        return identity.is_to_join(&config.join);
    }
    match (config.found, identity.was_to_join()) {
        (Founding::No, _) => Err(StartError::NoCluster { path: data.root().to_owned() }),
        (Founding::IfEmpty, Some(seeds)) => {
            Err(StartError::NeverJoined { path: data.root().to_owned(), seeds })
        }
        _ => Ok(()),
    }
}

/// Says which settings have no effect, since the cluster was founded with others.
fn compare(config: &NodeConfig, ring: &Ring) {
    // The defaults say nothing about what the operator wants.
    const DEFAULT_REPLICAS: u8 = 3;
    if ![ring.partitions, PartitionCount::DEFAULT].contains(&config.partitions) {
        let (now, then) = (config.partitions.get(), ring.partitions.get());
        tracing::warn!("--partitions {now} has no effect: the cluster was founded with {then}");
    }
    let founding = ring.replica_history.map_or(ring.replicas, |history| history.initial);
    if ![ring.replicas, founding, DEFAULT_REPLICAS].contains(&config.replicas) {
        let now = config.replicas;
        tracing::warn!(
            "--replicas {now} has no effect: the cluster was founded with {founding}; `stator cluster replicas {now}` changes it"
        );
    }
    if config.strong_databases && !ring.strong_databases {
        tracing::warn!("--strong-databases has no effect: the cluster was founded without it");
    }
}

/// A member keeps the name, zone and weight that the ring has, whatever it is started with.
fn keep_place(config: &mut NodeConfig, identity: &Identity) {
    let Some(Member { name, zone, weight }) = identity.member() else { return };
    if let Some(ring) = identity.ring() {
        compare(config, ring);
    }
    if config.name != *name {
        tracing::warn!("--name {} has no effect: this node is {name} in its cluster", config.name);
        config.name.clone_from(name);
    }
    if config.zone != *zone {
        let new = &config.zone;
        tracing::info!("{name} stays in zone {zone}: `stator cluster zone {name} {new}` moves it");
    }
    if config.weight != *weight {
        let (old, new) = (weight.get(), config.weight.get());
        tracing::info!(
            "{name} keeps weight {old}: `stator cluster weight {name} {new}` changes it"
        );
    }
}

fn open_store(
    engine: &Engine,
    data: &DataDir,
    identity: &Identity,
) -> Result<Arc<dyn Store>, StartError> {
    match engine {
        Engine::Memory => {
            data.must_have_no_store()?;
            Ok(Arc::new(MemoryStore::new()))
        }
        Engine::Disk(settings) => {
            data.resume_salvage()?;
            let opened = open_on_disk(&data.store(), settings)?;
            if let Some(bytes) = opened.missing_bytes {
                tracing::warn!(
                    "the store keeps its old engine, since the disk lacks {} MiB to move it to the new one: \
                     free some space, and the next start moves it",
                    bytes.div_ceil(1 << 20)
                );
            }
            if let Some(torn) = opened.torn_tail {
                tracing::warn!(
                    ?torn,
                    "the log ended in the middle of a write that was never acknowledged: the \
                     incomplete write was removed"
                );
            }
            if let Some(percent) = opened.store.stats().migrated_percent {
                tracing::info!(
                    percent,
                    "the store moves to the engine `disk` while the node serves; older versions of \
                     Stator can't open it any more"
                );
            }
            let (store, _) = salvage(opened, Loss::NotAccepted, settings, data, identity)?;
            Ok(store)
        }
    }
}

/// Opens the store and marks it as this node's. A store from an earlier start, restored from a copy, is
/// treated as lost (rule 19): it is set aside and replaced by an empty one.
fn claim_store(
    engine: &Engine,
    data: &DataDir,
    identity: &mut Identity,
) -> Result<(Arc<dyn Store>, Found), StartError> {
    let store = open_store(engine, data, identity)?;
    match owner::claim(data, identity, &*store) {
        Err(StartError::OlderStore { found, expected, .. }) => {
            drop(store);
            let aside = data.set_store_aside(found)?;
            tracing::error!(
                aside = %aside.display(), found = found.0, expected = expected.0,
                "the store is older than this node's identity, as after restoring a backup, so it \
                 may have data that was deleted since. It was set aside, not deleted; the node \
                 starts with an empty store, which the other replicas refill"
            );
            let store = open_store(engine, data, identity)?;
            let found = owner::claim(data, identity, &*store)?;
            Ok((store, found))
        }
        claimed => claimed.map(|found| (store, found)),
    }
}

fn report(config: &NodeConfig, identity: &Identity, found: Found, data: &DataDir) {
    tracing::info!(node = %identity.node, name = %config.name, boot = identity.boot.0, "starting");
    if found == Found::Lost && config.engine != Engine::Memory {
        tracing::warn!(
            store = %data.store().display(),
            "this node was in use before, but its store is empty: the other replicas refill it, \
             and after that it counts in reads again"
        );
    }
    if identity.cluster.is_some() && config.found == Founding::Init {
        tracing::info!("this node already belongs to a cluster: --init has no effect");
    }
}

/// Everything that the start has found and opened. Only the threads are missing.
struct Parts {
    config: NodeConfig,
    clock: Clock,
    data: DataDir,
    listener: TcpListener,
    identity: Identity,
    store: Arc<dyn Store>,
    standing: StoreCondition,
    random: Random,
}

impl Parts {
    fn assemble(mut self) -> Result<Node, StartError> {
        let peer_address = self
            .listener
            .local_addr()
            .map_err(|source| StartError::Listen { address: self.config.peer_listen, source })?;
        let counters = NodeCounters {
            shards: (0..self.config.shards).map(|_| Arc::default()).collect(),
            membership: Arc::<Counters>::default(),
            writer: Arc::default(),
            apis: ApiCounters::default(),
            buckets: BucketCounters::new(self.config.shards),
        };
        let (gate, writes) = (Gate::default(), WriteQueue::default());
        let (mailbox, mail) = MembershipMailbox::new();
        let me = self.me();
        let shards = Arc::new(Shards::new(ShardParts {
            trunks: Arc::default(),
            me: Arc::clone(&me),
            config: self.config.clone(),
            store: Arc::clone(&self.store),
            writes: writes.clone(),
            membership: mailbox.clone(),
            counters: Arc::clone(&counters.shards),
            random: self.random.child("shards"),
            store_dir: self.data.store(),
            standing: self.standing,
        }));
        let writer = self.spawn_writer(&writes, &shards, &counters.writer, &me)?;
        let (saver, saver_thread) = {
            let mailbox = mailbox.clone();
            spawn_saver(self.data.identity(), me.failure.clone(), move |id| mailbox.saved(id))
                .map_err(no_thread)?
        };
        let config = self.membership_config(peer_address);
        let pubsub_peers = Arc::<PubSubPeers>::default();
        let (remembers, remembered) = std::sync::mpsc::channel();
        let membership = membership::spawn(membership::Setup {
            me: Arc::clone(&me),
            config,
            restored: restored(self.identity),
            random: self.random.child("membership"),
            mail,
            saver,
            shards: Arc::clone(&shards),
            writes: writes.clone(),
            gate: gate.clone(),
            counters: Arc::clone(&counters.membership),
            listener: self.listener,
            pubsub_peers: Arc::clone(&pubsub_peers),
            remembers: Some(remembers),
        })
        .map_err(no_thread)?;
        // Before that, a member that was restarted would say that it is none. The sender only hangs up.
        let _ = remembered.recv();
        let top = Top::new(me.shards);
        let copying = (0..me.shards).map(|_| Copying::default()).collect();
        let handle = NodeHandle::new(Shared {
            me,
            shards: Arc::clone(&shards),
            membership: mailbox,
            pubsub_peers,
            store: Arc::downgrade(&self.store),
            gate,
            counters,
            writes: writes.clone(),
            slow: SlowLog::new(self.config.slow_after),
            in_flight: InFlight::default(),
            turns: AtomicUsize::new(0),
            key_locks: KeyLocks::default(),
            bucket_limit: BucketLimit::new(self.config.max_buckets).into(),
            top,
            copying,
            last_backup: LastBackup::load(self.data.identity()),
        });
        let data = self.data;
        let threads = Threads { membership, shards, writes, writer, saver: saver_thread, data };
        Ok(Node { handle, peer_address, threads: Some(threads) })
    }

    fn me(&self) -> Arc<Me> {
        let (config, identity) = (&self.config, &self.identity);
        let cluster = OnceLock::new();
        if let Some((id, _)) = &identity.cluster {
            let _ = cluster.set(*id);
        }
        Arc::new(Me {
            node: identity.node,
            name: config.name.clone(),
            boot: identity.boot,
            nonce: identity.nonce,
            shards: config.shards,
            keyring: config.keyring.clone(),
            clock: self.clock,
            cluster,
            view: ArcSwap::from_pointee(View::alone(identity.node)),
            is_restricted: false.into(),
            failure: Failure::none(),
            watchdog: Watchdog::new(config.shards),
            shutdown: Shutdown::new(),
            clients: ClientListener::default(),
            traces: config.traces.clone(),
            apart: Apart::default(),
            met: Mutex::default(),
            refused_since: Mutex::default(),
            strangers: Strangers::default(),
        })
    }

    fn spawn_writer(
        &self,
        writes: &WriteQueue,
        shards: &Arc<Shards>,
        counters: &Arc<WriterCounters>,
        me: &Me,
    ) -> Result<JoinHandle<()>, StartError> {
        let shards = Arc::clone(shards);
        let on_synced = Box::new(move |ShardIndex(shard), ticket, mark| {
            if let Some(mailbox) = shards.mailboxes().get(usize::from(shard)) {
                let event = ShardEvent::Input(Box::new(Input::Synced(ticket, mark)));
                let _ = mailbox.events.blocking_send(event);
            }
        });
        let writer = Writer {
            queue: writes.clone(),
            store: Arc::clone(&self.store),
            mark: Mark::first(me.boot),
            counters: Arc::clone(counters),
            pulse: Arc::clone(&me.watchdog.writer),
            on_synced,
        };
        writer.spawn(me.failure.clone()).map_err(no_thread)
    }

    fn membership_config(&mut self, peer_address: SocketAddr) -> MembershipConfig {
        let (config, identity) = (&self.config, &self.identity);
        let may_found = match config.found {
            Founding::Init => true,
            Founding::IfEmpty => config.join.is_empty(),
            Founding::No => false,
        };
        let (high, low) = (u128::from(self.random.bits()), u128::from(self.random.bits()));
        let found = BootstrapConfig {
            cluster: ClusterId::new(high << 64 | low),
            partitions: config.partitions,
            replicas: config.replicas,
            strong_databases: config.strong_databases,
        };
        MembershipConfig {
            me: identity.node,
            boot: identity.boot,
            nonce: identity.nonce,
            name: config.name.clone(),
            zone: config.zone.clone(),
            weight: config.weight,
            addresses: advertised(&config.advertise, peer_address),
            seeds: config.join.clone(),
            bootstrap: may_found.then_some(found),
            heartbeat_interval: MembershipConfig::HEARTBEAT_INTERVAL,
            phi_threshold: MembershipConfig::PHI_THRESHOLD,
            shards: config.shards,
        }
    }
}

fn no_thread(source: io::Error) -> StartError {
    StartError::System { what: "thread", source }
}

/// The addresses for other nodes. Port 0 is replaced by the port that was taken.
fn advertised(wanted: &Addresses, peer_address: SocketAddr) -> Addresses {
    let mut addresses = wanted.clone();
    if let Some(host) = wanted.peer.strip_suffix(":0") {
        addresses.peer = format!("{host}:{}", peer_address.port());
    }
    addresses
}

fn restored(identity: Identity) -> RestoredState {
    let (cluster, facts) = identity.cluster.unzip();
    RestoredState {
        cluster,
        facts: facts.unwrap_or_default(),
        votes: identity.votes.unwrap_or_default(),
    }
}
