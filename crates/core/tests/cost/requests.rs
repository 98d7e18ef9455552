//! The cost bounds of each kind of request (N=3, R=2, W=2, 1 KiB values), with their rationale.
//!
//! Byte and allocation bounds are measured values. A commit that needs more must raise the bound, and state
//! the benefit and the cost (per `cargo bench --bench hot`) in its message. A commit that needs less should
//! lower the bound.

use bytes::Bytes;
use stator_core::object::ObjectKey;
use stator_core::object::context::SealedContext;

use crate::cluster::{CACHE_BYTES, Cluster, LWW_BUCKET, SIBLINGS_BUCKET, VALUE_BYTES, value};
use crate::counts::{Bounds, Counts};

/// The number of objects requested in each test, all in the same state.
const OBJECTS: usize = 50;
const VALUE_SIZE: u64 = VALUE_BYTES as u64;

/// An overwrite with a context, coordinated by one of the object's replicas.
const PUT: Bounds = Bounds {
    // The state goes to both other primaries, although one would suffice for W=2 (section 4.5 of the paper).
    // Each acknowledges once, when the write is durable. Any further message would add a round trip to the
    // client's latency.
    messages: &[("acknowledged", 2), ("write", 2)],
    // The four messages carry two copies of the value, plus the key, an epoch, a round and two versions. No
    // state should carry more than one value. Each write includes the token and a manifest, so the replica
    // doesn't have to hash anything. In this test each message has its own frame, and therefore a full
    // header.
    max_message_bytes: 2 * VALUE_SIZE + 308,
    // One per replica, since object, tree and cache change together (rule 12). A second batch would mean a
    // second journal record, and perhaps a second sync.
    batches: 3,
    // Only the object's record, since trees are kept in memory. One more operation per put would give the
    // engine a third more to sort.
    write_ops: 3,
    // Per replica, the value plus 69 bytes: token, name twice, versions and checksum. Each byte is written to
    // the journal and to a table.
    max_written_bytes: 3 * (VALUE_SIZE + 70),
    // On all three replicas, the versions in the object cache (`replica/cache.rs`) show that the old state is
    // fully superseded. A lookup costs 3 to 10 us of CPU, so this bound matters most: code that needs the
    // previous state must get it from the cache.
    lookups: 0,
    // Only the deadline timer. There is no fallback timer, because a three-node cluster has no fallback for a
    // slow replica. Timers are never cancelled, so each has a cost both when set and when it fires.
    timers: 1,
    // Covers all three replicas and the request. `cargo bench --bench hot -- shards` measures the resulting
    // time per put.
    max_step_allocations: 11,
    // Encoding into a preallocated buffer doesn't allocate. Decoding a state allocates three times: once to
    // share the frame's bytes, and once each for the key and the manifest, which live on the heap to keep
    // messages small. More would indicate a copy.
    max_codec_allocations: 6,
};

/// A put without a context to a last-write-wins bucket.
const LWW_PUT: Bounds = Bounds {
    // The bucket's name is longer.
    max_message_bytes: PUT.max_message_bytes + 4,
    ..PUT
};

/// The first put of an object.
const FIRST_PUT: Bounds = Bounds {
    // Absent keys aren't cached, so each replica needs exactly one lookup, which the engine serves from its
    // filters.
    lookups: 3,
    // There is no superseded state for the manifests to refer to.
    max_message_bytes: PUT.max_message_bytes - 32,
    // Measured.
    max_step_allocations: 14,
    ..PUT
};

/// The first put in a new cluster. The clock is stopped in these tests, so no later request may send a probe.
const PUT_AFTER_PAUSE: Bounds = Bounds {
    // The coordinator sends its sync mark to both replicas, which respond (safety rule 19).
    messages: &[("acknowledged", 2), ("probe", 4), ("write", 2)],
    // Each probe and response has nine bytes for its number.
    max_message_bytes: FIRST_PUT.max_message_bytes + 50 + 4 * 9,
    // The deadline, and the coordinator's timer for probes.
    timers: 2,
    // Measured. Most collections allocate for their first entry.
    max_step_allocations: 49,
    ..FIRST_PUT
};

/// A put at a non-replica, which forwards it to a replica for minting (rule 2, minted once).
const FORWARDED_PUT: Bounds = Bounds {
    // The messages of a put, plus a round trip between the coordinator and the minting replica.
    messages: &[("acknowledged", 2), ("forward", 1), ("forward answered", 1), ("write", 2)],
    // Forwarding sends a third copy of the value. Minting rotates among the replicas, so a state may have two
    // actors. The deadline, expressed on the replica's clock, takes 9 bytes (safety rule 2), and so does the
    // forwarding shard's last stamp, which keeps a connection's writes in order.
    max_message_bytes: 3 * VALUE_SIZE + 500,
    max_written_bytes: 3 * (VALUE_SIZE + 76),
    // The deadlines of the coordinator and the replica, plus a fallback timer, since the fourth node can
    // cover for a slow replica.
    timers: 3,
    // A put's allocations, plus those of the coordinator and the list of remembered puts.
    max_step_allocations: 17,
    // A put's allocations, plus seven for the forwarded put and its response, which use protobuf.
    max_codec_allocations: 13,
    ..PUT
};

/// A get at a node that is one of the object's replicas.
const GET: Bounds = Bounds {
    // Only one other replica is queried, and only for a digest (safety rule 10, reads). A full state would
    // add 1 KiB on the wire, and querying the remaining replica would increase the work by a third.
    messages: &[("digest", 1), ("read digest", 1)],
    // The request has the key and its token, and the response a digest.
    max_message_bytes: 76,
    batches: 0,
    write_ops: 0,
    max_written_bytes: 0,
    // State and digest come from the object caches. A lookup would mean that they are bypassed or evict too
    // early.
    lookups: 0,
    // Only the hedge timer for querying the third replica. The deadline timer isn't set until the hedge timer
    // fires.
    timers: 1,
    // Covers both replicas and the request, including the copy returned by the cache.
    max_step_allocations: 6,
    // One for the request's key, and one to share the frame's bytes.
    max_codec_allocations: 2,
};

/// A get whose partition has no route yet.
const GET_WITHOUT_ROUTE: Bounds = Bounds {
    // The route, and the partition's list of routes.
    max_step_allocations: GET.max_step_allocations + 2,
    ..GET
};

/// A get that requests no context, because the client won't write back.
const GET_WITHOUT_CONTEXT: Bounds =
    Bounds { max_step_allocations: GET.max_step_allocations - 1, ..GET };

/// A get at a non-replica.
const NON_REPLICA_GET: Bounds = Bounds {
    // One replica is asked for its state and one for a digest.
    messages: &[("digest", 1), ("read digest", 1), ("read state", 1), ("state", 1)],
    // The value travels once.
    max_message_bytes: VALUE_SIZE + 173,
    // A get's allocations, plus those for sharing the state's frame and the cache's copy.
    max_codec_allocations: 5,
    ..GET
};

/// An overwrite of an object that no replica has cached.
const UNCACHED_PUT: Bounds = Bounds {
    // One per replica, to read the versions. The rest of the put proceeds as on a cache hit.
    lookups: 3,
    // Measured. Each replica reads and decodes its state.
    max_step_allocations: 34,
    ..PUT
};

/// A get of an object that no replica has cached.
const UNCACHED_GET: Bounds = Bounds {
    // One at the coordinator for the state, and one at the other replica to compute its digest.
    lookups: 2,
    // Measured. States that are read get cached, if the cache has capacity.
    max_step_allocations: 10,
    ..GET
};

/// A cluster with objects that were each written once through `coordinator`.
struct Fixture {
    cluster: Cluster<Counts>,
    coordinator: u64,
    objects: Vec<(ObjectKey, SealedContext)>,
}

impl Fixture {
    /// The coordinator is a replica of every object.
    fn at_replica(bucket: &[u8]) -> Self {
        Self::new(3, bucket, 1, true)
    }

    /// The coordinator is not a replica of any object.
    fn at_non_replica(bucket: &[u8]) -> Self {
        Self::new(4, bucket, 4, false)
    }

    /// Like [`Self::at_replica`], but with caches disabled.
    fn uncached(bucket: &[u8]) -> Self {
        Self::with_cache(0, 3, bucket, 1, true)
    }

    fn new(nodes: u64, bucket: &[u8], coordinator: u64, is_replica: bool) -> Self {
        Self::with_cache(CACHE_BYTES, nodes, bucket, coordinator, is_replica)
    }

    fn with_cache(
        cache_bytes: u64,
        nodes: u64,
        bucket: &[u8],
        coordinator: u64,
        is_replica: bool,
    ) -> Self {
        let mut cluster = Cluster::with_cache(cache_bytes, nodes, Counts::default());
        let put_object = |index| {
            let key = cluster.key(bucket, index, coordinator, is_replica);
            let context = cluster.put(coordinator, &key, value(index), None).context;
            (key, context)
        };
        let objects = (0..OBJECTS).map(put_object).collect();
        cluster.observer.take();
        Self { cluster, coordinator, objects }
    }

    /// Overwrites each object and returns the costs.
    fn measure_puts(
        &mut self,
        context: impl Fn(&SealedContext) -> Option<SealedContext>,
    ) -> Vec<Counts> {
        let Self { cluster, coordinator, objects } = self;
        let put = |(index, (key, old_context)): (usize, &(ObjectKey, SealedContext))| {
            let response =
                cluster.put(*coordinator, key, value(OBJECTS + index), context(old_context));
            assert_eq!((response.replicas.primaries, response.replicas.fallbacks), (2, 0));
            cluster.observer.take()
        };
        objects.iter().enumerate().map(put).collect()
    }

    /// Reads each object twice, checks its value, and returns the costs of the second read, which has a route.
    fn measure_gets(&mut self, value: impl Fn(usize) -> Bytes) -> Vec<Counts> {
        self.measure_gets_with(true, &value);
        self.measure_gets_with(true, value)
    }

    fn measure_gets_with(
        &mut self,
        with_context: bool,
        value: impl Fn(usize) -> Bytes,
    ) -> Vec<Counts> {
        let Self { cluster, coordinator, objects } = self;
        let get = |(index, (key, _)): (usize, &(ObjectKey, SealedContext))| {
            let response = cluster.get(*coordinator, key, with_context);
            assert_eq!(response.context.is_some(), with_context);
            let [sibling] = response.state.siblings() else { panic!("one value: {response:?}") };
            let actual = sibling.live(stator_core::time::WallTime::default());
            assert_eq!(actual.map(|value| &value.bytes), Some(&value(index)));
            cluster.observer.take()
        };
        objects.iter().enumerate().map(get).collect()
    }
}

#[test]
fn put_with_context_needs_no_lookup() {
    let mut fixture = Fixture::at_replica(SIBLINGS_BUCKET);
    PUT.check("PUT in requests.rs", &fixture.measure_puts(|context| Some(context.clone())));
    GET.check("GET in requests.rs", &fixture.measure_gets(|index| value(OBJECTS + index)));
}

#[test]
fn lww_put_without_context_needs_no_lookup() {
    let mut fixture = Fixture::at_replica(LWW_BUCKET);
    LWW_PUT.check("LWW_PUT in requests.rs", &fixture.measure_puts(|_| None));
    GET.check("GET in requests.rs", &fixture.measure_gets(|index| value(OBJECTS + index)));
}

#[test]
fn get_seals_context_only_on_request() {
    let mut fixture = Fixture::at_replica(LWW_BUCKET);
    let counts = fixture.measure_gets_with(true, value);
    GET_WITHOUT_ROUTE.check("GET_WITHOUT_ROUTE in requests.rs", &counts);
    let counts = fixture.measure_gets_with(false, value);
    GET_WITHOUT_CONTEXT.check("GET_WITHOUT_CONTEXT in requests.rs", &counts);
}

#[test]
fn first_put_needs_one_lookup_per_replica() {
    let mut cluster = Cluster::new(3, Counts::default());
    let put = |index| {
        let key = cluster.key(SIBLINGS_BUCKET, index, 1, true);
        cluster.observer.take();
        cluster.put(1, &key, value(index), None);
        cluster.observer.take()
    };
    let counts: Vec<Counts> = (0..=OBJECTS).map(put).collect();
    PUT_AFTER_PAUSE.check("PUT_AFTER_PAUSE in requests.rs", &counts[..1]);
    FIRST_PUT.check("FIRST_PUT in requests.rs", &counts[1..]);
}

#[test]
fn cache_miss_needs_one_lookup_per_queried_replica() {
    let mut fixture = Fixture::uncached(SIBLINGS_BUCKET);
    let counts = fixture.measure_puts(|context| Some(context.clone()));
    UNCACHED_PUT.check("UNCACHED_PUT in requests.rs", &counts);
    UNCACHED_GET.check(
        "UNCACHED_GET in requests.rs",
        &fixture.measure_gets(|index| value(OBJECTS + index)),
    );
}

#[test]
fn put_at_non_replica_is_forwarded_once() {
    let mut fixture = Fixture::at_non_replica(SIBLINGS_BUCKET);
    let counts = fixture.measure_puts(|context| Some(context.clone()));
    FORWARDED_PUT.check("FORWARDED_PUT in requests.rs", &counts);
}

#[test]
fn get_at_non_replica_fetches_one_state() {
    let mut fixture = Fixture::at_non_replica(SIBLINGS_BUCKET);
    NON_REPLICA_GET.check("NON_REPLICA_GET in requests.rs", &fixture.measure_gets(value));
}
