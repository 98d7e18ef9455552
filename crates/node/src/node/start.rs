//! Starts a node in the order that rule 19 (lost data) requires: lock the directory, increment the boot
//! number, claim the store, and only then contact peers.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rand::TryRngCore;
use rand::rngs::OsRng;
use stator_core::identity::{BootNonce, ClusterId, NodeId};
use stator_core::membership::facts::Addresses;
use stator_core::membership::{BootstrapConfig, MembershipConfig, RestoredState};
use stator_core::protocol::effect::Input;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::store::Store;
use stator_core::quote::shell_word;
use stator_core::random::Random;
use stator_core::replica::Rounds;
use stator_core::ring::BucketLimit;
use stator_core::ring::view::View;
use stator_core::ring::{Member, Ring};
use stator_core::shard::StoreCondition;
use stator_core::token::PartitionCount;
use stator_store::{MemoryStore, check_room_to_convert, open_on_disk, release_spare};

use super::{Node, Threads};
use crate::backup_pacer::BackupPacer;
use crate::clients::ClientListener;
use crate::clock::Clock;
use crate::config::{Engine, FoundingMode, NodeConfig};
use crate::disk;
use crate::error::{Rollback, StartError};
use crate::failure::Failure;
use crate::first_release;
use crate::handle::{InFlight, NodeCounters, NodeHandle, Shared};
use crate::identity::{DataDir, HighestRound, Identity, SavedTime, spawn_saver};
use crate::key_locks::KeyLocks;
use crate::mail::{MembershipMailbox, ShardEvent};
use crate::me::{JoinStatus, Me, SecretMismatch};
use crate::membership::{self, ReadinessGate};
use crate::owner::{self, ClaimOutcome};
use crate::peer_contact::PeerContact;
use crate::pubsub_peers::PubSubPeers;
use crate::reader_slots::ReaderSlots;
use crate::resolver::Resolver;
use crate::salvage::{Loss, ownership, salvage};
use crate::scrubber::Scrubber;
use crate::shard::{ShardParts, Shards};
use crate::shutdown::Shutdown;
use crate::slow::SlowLog;
use crate::stats::{ApiCounters, BucketCounters, Counters, WriterCounters};
use crate::store_writer::{ShardIndex, WriteQueue, Writer};
use crate::top::HotKeys;
use crate::turns::Turns;
use crate::watchdog::Watchdog;

/// How much of the store's preallocated space is released before each retry of a start on a full disk.
const RELEASE_STEP_BYTES: u64 = 256 * 1024;

/// The blocking part of startup.
pub(super) fn start(config: &NodeConfig) -> Result<Node, StartError> {
    validate(config)?;
    loop {
        match try_start(config.clone()) {
            // A copy-on-write file system needs free space even to overwrite data.
            Err(error) if error.is_disk_full() && release_space(config) => {}
            result => return result,
        }
    }
}

/// Releases some of the store's preallocated space. Returns whether there was any to release.
fn release_space(config: &NodeConfig) -> bool {
    let Ok(data_dir) = DataDir::lock(&config.data_dir) else { return false };
    let bytes = release_spare(&data_dir.store(), RELEASE_STEP_BYTES).unwrap_or(0);
    if bytes > 0 {
        tracing::warn!(bytes, "the disk is full: released some of the log's spare space to start");
    }
    bytes > 0
}

fn try_start(mut config: NodeConfig) -> Result<Node, StartError> {
    let clock = Clock::start();
    let data_dir = DataDir::lock(&config.data_dir)?;
    first_release::check_peers(&data_dir, &config.keyring)?;
    let min_free_bytes = disk::target_free_bytes(&config.data_dir, config.disk_reserve);
    if config.engine != Engine::Memory {
        check_room_to_convert(&data_dir.store(), min_free_bytes)?;
    }
    let listener = listen(config.peer_listen)?;
    let mut random = random()?;
    let new_id = NodeId::new(random.bits());
    let nonce = BootNonce(random.bits());
    let mut identity = Identity::start_boot(&data_dir.identity(), new_id, nonce)?;
    check_join_or_found(&config, &identity, &data_dir)?;
    if config.name.is_empty() {
        config.name = identity.default_name(config.join.is_empty());
    }
    reconcile_with_ring(&mut config, &identity)?;
    let (store, claim) = claim_store(&config.engine, &data_dir, &mut identity)?;
    log_startup(&config, &identity, claim, &data_dir);
    let store_condition = claim.store_condition();
    NodeParts { config, clock, data_dir, listener, identity, store, store_condition, random }
        .assemble()
}

/// Covers the rounds that the store writer hasn't seen, such as those of `declare-restore` or of an earlier release.
fn record_highest_round(store: &dyn Store, identity: &Identity) -> HighestRound {
    let mut highest = identity.highest_round();
    let mut rounds = Rounds::default();
    match rounds.load(|_| true, store) {
        Ok(()) => highest.raise(Some(rounds.highest())),
        Err(error) => tracing::warn!(%error, "identity/round can't be updated"),
    }
    highest
}

fn validate(config: &NodeConfig) -> Result<(), StartError> {
    let ensure = |condition: bool, message: &str| {
        if condition { Ok(()) } else { Err(StartError::Config(message.to_owned())) }
    };
    ensure(config.shards > 0, "a node needs at least 1 shard")?;
    ensure(config.max_requests > 0, "a node must allow at least 1 request in flight")?;
    ensure(config.replicas > 0, "a cluster needs at least 1 replica of each partition")
}

fn listen(address: SocketAddr) -> Result<TcpListener, StartError> {
    crate::bind(address).map_err(|source| StartError::Listen { address, source })
}

fn random() -> Result<Random, StartError> {
    let mut seed = [0; 32];
    OsRng.try_fill_bytes(&mut seed).map_err(|error| StartError::System {
        resource: "random number",
        source: io::Error::other(error),
    })?;
    Ok(Random::from_seed(seed))
}

/// Fails if a node without a cluster may neither found nor join one, since it would wait forever. Also keeps
/// a node that once tried to join from founding its own cluster when a later start omits `--join`.
fn check_join_or_found(
    config: &NodeConfig,
    identity: &Identity,
    data_dir: &DataDir,
) -> Result<(), StartError> {
    if identity.cluster.is_some() {
        return Ok(());
    }
    if !config.join.is_empty() {
        return identity.save_join_seeds(&config.join);
    }
    match (config.founding, identity.join_seeds()) {
        (FoundingMode::Never, _) => Err(StartError::NoCluster { path: data_dir.root().to_owned() }),
        (FoundingMode::IfEmpty, Some(seeds)) => {
            Err(StartError::NeverJoined { path: data_dir.root().to_owned(), seeds })
        }
        _ => Ok(()),
    }
}

/// Warns about settings that are ignored because the cluster was founded with different values.
fn warn_ignored_settings(config: &NodeConfig, ring: &Ring) {
    // Don't warn about default values, which the operator may not have chosen.
    const DEFAULT_REPLICAS: u8 = 3;
    if ![ring.partitions, PartitionCount::DEFAULT].contains(&config.partitions) {
        let (configured, actual) = (config.partitions.get(), ring.partitions.get());
        tracing::warn!(
            "--partitions {configured} has no effect: the cluster was founded with {actual}"
        );
    }
    let initial = ring.replica_history.map_or(ring.replicas, |history| history.initial);
    if ![ring.replicas, initial, DEFAULT_REPLICAS].contains(&config.replicas) {
        let configured = config.replicas;
        tracing::warn!(
            "--replicas {configured} has no effect: the cluster was founded with {initial}; `stator cluster replicas {configured}` changes it"
        );
    }
    if config.strong_databases && !ring.strong_databases {
        tracing::warn!("--strong-databases has no effect: the cluster was founded without it");
    }
}

/// Reconciles the configuration with the ring. The ring's name, zone and weight for this member take
/// precedence, and differences are logged. Another region is an error.
fn reconcile_with_ring(config: &mut NodeConfig, identity: &Identity) -> Result<(), StartError> {
    let Some((ring, Member { name, zone, region, weight })) =
        identity.ring().zip(identity.member())
    else {
        return Ok(());
    };
    warn_ignored_settings(config, ring);
    if let Some((configured, actual)) = config.region.as_deref().zip(ring.region_name(*region))
        && configured != actual
    {
        let advice = if ring.has_several_regions() {
            format!(
                "to move it, run `stator cluster leave {name}`, and let it join again with an empty data directory"
            )
        } else {
            format!(
                "`stator cluster rename-region {configured}` renames the region, and a node that was down meanwhile must then start once without --region"
            )
        };
        return Err(StartError::Config(format!(
            "{name} is in region {actual}, not {configured}: start it with --region {actual}, or without one; {advice}"
        )));
    }
    if config.name != *name {
        tracing::warn!("--name {} has no effect: this node is {name} in its cluster", config.name);
        config.name.clone_from(name);
    }
    if !config.zone.is_empty() && config.zone != *zone {
        let new = shell_word(&config.zone);
        tracing::info!("{name} stays in zone {zone}: `stator cluster zone {name} {new}` moves it");
    }
    if config.weight != *weight {
        let (old, new) = (weight.get(), config.weight.get());
        tracing::info!(
            "{name} keeps weight {old}: `stator cluster weight {name} {new}` changes it"
        );
    }
    Ok(())
}

fn open_store(
    engine: &Engine,
    data_dir: &DataDir,
    identity: &Identity,
) -> Result<Arc<dyn Store>, StartError> {
    match engine {
        Engine::Memory => {
            data_dir.check_no_store()?;
            Ok(Arc::new(MemoryStore::new()))
        }
        Engine::Disk(settings) => {
            data_dir.resume_salvage()?;
            first_release::convert_store(data_dir)?;
            let opened = open_on_disk(&data_dir.store(), settings)?;
            if let Some(torn) = opened.torn_tail {
                tracing::warn!(
                    ?torn,
                    "the log ended in the middle of a write that was never acknowledged: the \
                     incomplete write was removed"
                );
            }
            let (store, _) = salvage(opened, Loss::NotAccepted, settings, data_dir, identity)?;
            Ok(store)
        }
    }
}

/// Opens the store and marks it as this node's. A store restored from an earlier boot's copy is treated as
/// lost (rule 19): it is quarantined and replaced by an empty one, unless no other replica could refill that.
fn claim_store(
    engine: &Engine,
    data_dir: &DataDir,
    identity: &mut Identity,
) -> Result<(Arc<dyn Store>, ClaimOutcome), StartError> {
    let lost = |rollback| StartError::OnlyStoreLost { path: data_dir.root().to_owned(), rollback };
    let has_only_copy = *engine != Engine::Memory && has_only_copy(identity);
    if has_only_copy {
        data_dir.resume_salvage()?;
        // Opening it would create one, in the place of the store that the operator is to put back.
        if !stator_store::exists_in(&data_dir.store()) {
            return Err(lost(Rollback::Missing));
        }
    }
    let store = open_store(engine, data_dir, identity)?;
    if has_only_copy && let Some(rollback) = owner::find_rollback(data_dir, identity, &*store)? {
        return Err(lost(rollback));
    }
    match owner::claim(data_dir, identity, &*store) {
        Err(StartError::OlderStore { actual, expected, .. }) => {
            drop(store);
            let quarantine_path = data_dir.quarantine_store(actual)?;
            tracing::error!(
                aside = %quarantine_path.display(), found = actual.0, expected = expected.0,
                "the store is older than this node's identity, as after restoring a backup, so it \
                 may have data that was deleted since. It was set aside, not deleted; the node \
                 starts with an empty store, which the other replicas refill"
            );
            let store = open_store(engine, data_dir, identity)?;
            let claim = owner::claim(data_dir, identity, &*store)?;
            Ok((store, claim))
        }
        result => result.map(|claim| (store, claim)),
    }
}

/// Whether the node may have data that no other replica has.
fn has_only_copy(identity: &Identity) -> bool {
    ownership(identity)
        .is_some_and(|ownership| ownership.has_only_copy() && !ownership.ring.awaits_members)
}

fn log_startup(config: &NodeConfig, identity: &Identity, claim: ClaimOutcome, data_dir: &DataDir) {
    tracing::info!(node = %identity.node, name = %config.name, boot = identity.boot.0, "starting");
    if claim == ClaimOutcome::Lost && config.engine != Engine::Memory {
        tracing::warn!(
            store = %data_dir.store().display(),
            "this node was in use before, but its store is empty: the other replicas refill it, \
             and after that it counts in reads again"
        );
    }
    if identity.cluster.is_some() && config.founding == FoundingMode::Init {
        tracing::info!("this node already belongs to a cluster: --init has no effect");
    }
}

/// Everything that startup has opened, before the threads are spawned.
struct NodeParts {
    config: NodeConfig,
    clock: Clock,
    data_dir: DataDir,
    listener: TcpListener,
    identity: Identity,
    store: Arc<dyn Store>,
    store_condition: StoreCondition,
    random: Random,
}

impl NodeParts {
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
        let (gate, writes) = (ReadinessGate::default(), WriteQueue::default());
        let (mailbox, events) = MembershipMailbox::new();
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
            store_dir: self.data_dir.store(),
            store_condition: self.store_condition,
        }));
        let writer = self.spawn_writer(&writes, &shards, &counters.writer, &me)?;
        let (saver, saver_thread) = {
            let mailbox = mailbox.clone();
            spawn_saver(self.data_dir.identity(), me.failure.clone(), move |id| {
                mailbox.report_saved(id);
            })
            .map_err(spawn_error)?
        };
        let config = self.membership_config(peer_address);
        let pubsub_peers = Arc::<PubSubPeers>::default();
        let (restored_tx, restored_rx) = std::sync::mpsc::channel();
        let setup = membership::Setup {
            me: Arc::clone(&me),
            config,
            restored: restored_state(self.identity),
            random: self.random.child("membership"),
            events,
            saver,
            shards: Arc::clone(&shards),
            writes: writes.clone(),
            gate: gate.clone(),
            counters: Arc::clone(&counters.membership),
            pubsub_peers: Arc::clone(&pubsub_peers),
            restored_signal: Some(restored_tx),
        };
        let membership = membership::spawn(setup, self.listener).map_err(spawn_error)?;
        // Wait for membership to restore its state. Otherwise a restarted member would briefly report that it
        // isn't a member. Dropping the sender is the signal.
        let _ = restored_rx.recv();
        let scrubber =
            Scrubber::spawn(&me, &self.store, &shards, &self.config).map_err(spawn_error)?;
        let top = HotKeys::new(me.shards);
        let backup_pacers = (0..me.shards).map(|_| BackupPacer::default()).collect();
        let handle = NodeHandle::new(Shared {
            me,
            shards: Arc::clone(&shards),
            membership: mailbox,
            pubsub_peers,
            store: Arc::downgrade(&self.store),
            gate,
            counters,
            writes: writes.clone(),
            slow_log: SlowLog::new(self.config.slow_threshold),
            in_flight: InFlight::default(),
            next_shard: AtomicUsize::new(0),
            key_locks: KeyLocks::default(),
            bucket_limit: BucketLimit::new(self.config.max_buckets).into(),
            top,
            backup_pacers,
            last_backup: SavedTime::last_backup(self.data_dir.identity()),
            last_rollback: SavedTime::last_rollback(self.data_dir.identity()),
        });
        let data_dir = self.data_dir;
        let threads =
            Threads { membership, scrubber, shards, writes, writer, saver: saver_thread, data_dir };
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
            has_left: false.into(),
            failure: Failure::new(),
            watchdog: Watchdog::new(config.shards),
            peer_contact: PeerContact::default(),
            reader_slots: ReaderSlots::default(),
            shutdown: Shutdown::new(),
            clients: ClientListener::default(),
            traces: config.traces.clone(),
            join_status: JoinStatus::default(),
            known_peers: Mutex::default(),
            refused_since: Mutex::default(),
            secret_mismatch: SecretMismatch::default(),
            turns: Turns::default(),
            resolver: Resolver::default(),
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
            saved_mark: self.identity.saved_mark(),
            highest_round: record_highest_round(&*self.store, &self.identity),
            counters: Arc::clone(counters),
            pulse: Arc::clone(&me.watchdog.writer),
            on_synced,
        };
        writer.spawn(me.failure.clone()).map_err(spawn_error)
    }

    fn membership_config(&mut self, peer_address: SocketAddr) -> MembershipConfig {
        let (config, identity) = (&self.config, &self.identity);
        let may_found = match config.founding {
            FoundingMode::Init => true,
            FoundingMode::IfEmpty => config.join.is_empty(),
            FoundingMode::Never => false,
        };
        let (high, low) = (u128::from(self.random.bits()), u128::from(self.random.bits()));
        let bootstrap = BootstrapConfig {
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
            region: config.region.clone(),
            weight: config.weight,
            addresses: advertised_addresses(&config.advertise, peer_address),
            seeds: config.join.clone(),
            bootstrap: may_found.then_some(bootstrap),
            heartbeat_interval: MembershipConfig::HEARTBEAT_INTERVAL,
            phi_threshold: MembershipConfig::PHI_THRESHOLD,
            shards: config.shards,
        }
    }
}

fn spawn_error(source: io::Error) -> StartError {
    StartError::System { resource: "thread", source }
}

/// The addresses to advertise, with port 0 replaced by the bound port.
fn advertised_addresses(configured: &Addresses, peer_address: SocketAddr) -> Addresses {
    let mut addresses = configured.clone();
    if let Some(host) = configured.peer.strip_suffix(":0") {
        addresses.peer = format!("{host}:{}", peer_address.port());
    }
    addresses
}

fn restored_state(identity: Identity) -> RestoredState {
    let expulsion = identity.expulsion();
    let (cluster, facts) = identity.cluster.unzip();
    RestoredState {
        cluster,
        facts: facts.unwrap_or_default(),
        votes: identity.votes.unwrap_or_default(),
        expulsion,
    }
}
