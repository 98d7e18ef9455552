use stator_core::hints::HintLimits;
use stator_core::identity::NodeId;
use stator_core::membership::facts::Addresses;
use stator_core::ring::view::View;
use stator_core::ring::{Ring, Weight};
use stator_core::time::BytesPerSecond;
use stator_core::token::PartitionCount;
use stator_store::MemoryStore;
use tokio::time::timeout;

use super::*;
use crate::config::{DiskReserve, Engine, FoundingMode};
use crate::me::tests::{me, ring};
use crate::span::Traces;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);
const ME: NodeId = NodeId::new(1);

fn config(me: &Me) -> NodeConfig {
    NodeConfig {
        name: me.name.clone(),
        data_dir: PathBuf::new(),
        founding: FoundingMode::Never,
        join: Vec::new(),
        peer_listen: ([127, 0, 0, 1], 0).into(),
        advertise: Addresses::default(),
        zone: String::new(),
        weight: Weight::DEFAULT,
        partitions: PartitionCount::new(1).expect("a power of two"),
        replicas: 1,
        strong_databases: false,
        keyring: me.keyring.clone(),
        shards: me.shards,
        engine: Engine::Memory,
        max_requests: 1,
        max_buckets: 10_000,
        hint_limits: HintLimits::default(),
        cache_bytes: 0,
        scrub_interval: Duration::from_hours(1),
        change_retention: Duration::from_hours(1),
        background_rate: BytesPerSecond::DEFAULT_CEILING,
        disk_reserve: DiskReserve::Default,
        slow_threshold: None,
        traces: Traces::default(),
        freezes: crate::FreezeDetector::default(),
        region: None,
    }
}

fn shards(me: &Arc<Me>) -> Shards {
    let (membership, _) = MembershipMailbox::new();
    Shards::new(ShardParts {
        trunks: Arc::default(),
        me: Arc::clone(me),
        config: config(me),
        store: Arc::new(MemoryStore::new()),
        writes: WriteQueue::default(),
        membership,
        counters: (0..me.shards).map(|_| Arc::default()).collect(),
        random: Random::from_seed([0; 32]),
        store_dir: PathBuf::new(),
        store_condition: StoreCondition::Intact,
    })
}

#[tokio::test]
async fn shard_panic_fails_node() {
    let me = Arc::new(me(ME, b""));
    // A ring with partitions but no owner table makes the core panic.
    let broken_ring = Ring { table: Vec::new(), ..ring(ME) };
    me.view.store(Arc::new(View { ring: Some(Arc::new(broken_ring)), ..View::alone(ME) }));
    let shards = shards(&me);
    shards.start(ClusterId::new(7));
    let reason = timeout(TEST_TIMEOUT, me.failure.wait()).await.expect("it is noticed");
    assert!(reason.contains("stator-shard-"), "{reason}");
    shards.join();
}
