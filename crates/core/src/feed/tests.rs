//! Tests a reader against fake nodes. The simulator tests it against real ones.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::identity::{ActorId, ClusterId};
use crate::object::context::Context;
use crate::object::context::MemberSources;
use crate::object::{ConflictRule, Content, Metadata, ObjectDigest, ObjectState, Sibling, Value};
use crate::protocol::changes::{
    ChangeEntry, ChangesPage, ChangesRequest, Checkpoint, Fingerprint, Offset,
};
use crate::protocol::request::{ListEntry, ListPage, ListPosition, ReplicaCounts};
use crate::ring::{Member, RegionId, ReplicaHistory, Weight};
use crate::time::{Stamp, WallTime};
use crate::token::{Partition, PartitionCount};
use crate::version::Dot;

/// Five nodes, of which the first three have the only key.
struct Cluster {
    ring: Ring,
    /// The versions that each node has logged.
    logs: BTreeMap<u64, Vec<u64>>,
    /// The version that gets return. If 0, they fail.
    version: u64,
    /// Nodes that have lost their logs.
    gaps: BTreeSet<u64>,
    down: BTreeSet<u64>,
    start: FeedStart,
}

fn key() -> ObjectKey {
    ObjectKey::from_names("carts", "bob").expect("a name")
}

fn spec(prefix: &'static str) -> FeedSpec {
    FeedSpec { bucket: key().bucket().clone(), prefix: prefix.into(), may_resume: true }
}

fn state(counter: u64) -> ObjectState {
    let content = Content::Value(Value { bytes: Bytes::new(), metadata: Metadata::default() });
    let sibling = Sibling::new(Dot { actor: ActorId::new(1), counter }, Stamp::default(), content);
    let mut state = ObjectState::default();
    state.write(ConflictRule::Siblings, &Context::default(), sibling);
    state
}

impl Cluster {
    fn new() -> Self {
        let member = Member {
            name: String::new(),
            zone: String::new(),
            weight: Weight::DEFAULT,
            region: RegionId::FIRST,
        };
        let partitions = PartitionCount::new(4).expect("a power of two");
        let mut ring =
            Ring::bootstrap(ClusterId::new(1), partitions, 3, NodeId::new(1), member.clone());
        ring.members.extend((2..=5).map(|node| (NodeId::new(node), member.clone())));
        ring.table.fill([1, 2, 3].map(NodeId::new).into());
        let (logs, gaps, down) = Default::default();
        let mut cluster = Self { ring, logs, version: 0, gaps, down, start: FeedStart::Now };
        assert_eq!(cluster.read(), Ok(vec![]));
        cluster
    }

    fn write(&mut self, version: u64) {
        self.version = version;
        (1..=3).for_each(|node| self.logs.entry(node).or_default().push(version));
    }

    fn page(&mut self, request: &ChangesRequest) -> ClientResult {
        let node = request.node.get();
        if self.down.contains(&node) {
            return Err(RequestError::ReadTimeout { needed: 1, received: 0 });
        }
        let log = self.logs.entry(node).or_default();
        let end_offset = Offset { boot: 1, micros: log.len() as u64 };
        let unread =
            log.last().filter(|_| request.after < Some(end_offset)).map(|&version| ChangeEntry {
                offset: end_offset,
                key: key().key().clone(),
                fingerprint: Fingerprint::from_state(&state(version)),
                is_current: true,
                members: None,
            });
        let (entries, may_miss_deletions) = (unread.into_iter().collect(), self.gaps.remove(&node));
        Ok(Response::Changes(Box::new(ChangesPage {
            shards: 1,
            entries,
            end_offset,
            may_miss_deletions,
            checkpoint: Some(Checkpoint {
                offset: end_offset,
                written_at: WallTime::from_millis(node),
            }),
            is_rolled_back: request
                .checkpoint
                .is_some_and(|checkpoint| checkpoint.offset > end_offset),
            ..ChangesPage::default()
        })))
    }

    /// Runs a new reader from the last position for 15 s, and returns the versions that it delivers.
    fn read(&mut self) -> Result<Vec<u64>, FeedError> {
        let mut reader = Reader::new(spec(""), self.start.clone(), &self.ring, Now::default());
        let mut versions = Vec::new();
        for now in (0..1500).map(|step| Instant::from_micros(step * 10_000)) {
            for (tag, operation) in reader.step(now, &self.ring)? {
                let response = match operation {
                    Operation::Changes(request) => self.page(&request),
                    Operation::List(_) => {
                        let position = ListPosition(Bytes::new());
                        let entries = vec![ListEntry {
                            position,
                            key: key(),
                            outline: state(1),
                            bytes: 0,
                            is_emptied: false,
                        }];
                        Ok(Response::List(ListPage { entries, next: None, ..ListPage::default() }))
                    }
                    _ if self.version == 0 => Err(RequestError::Expired),
                    _ => Ok(Response::Get(Box::new(GetResponse {
                        state: state(self.version),
                        context: None,
                        digest: ObjectDigest::new([0; 16]),
                        replicas: ReplicaCounts::default(),
                        round: crate::protocol::collect::CollectRound(0),
                        generation: None,
                        members: None,
                        member_sources: MemberSources::default(),
                    }))),
                };
                reader.on_response(now, tag, response);
            }
            while let Some(event) = reader.next_event() {
                match event {
                    FeedEvent::Changed(_, response) | FeedEvent::Members(_, response, _) => {
                        versions.push(response.state.siblings()[0].dot.counter);
                    }
                    FeedEvent::Position { position, .. } => {
                        self.start = FeedStart::Position(position);
                    }
                }
            }
        }
        Ok(versions)
    }
}

#[test]
fn change_in_three_logs_is_delivered_once() {
    let mut cluster = Cluster::new();
    cluster.write(1);
    assert_eq!([cluster.read(), cluster.read()], [Ok(vec![1]), Ok(vec![])]);
}

#[test]
fn state_lost_in_crash_is_corrected() {
    let mut cluster = Cluster::new();
    cluster.write(1);
    cluster.version = 2;
    assert_eq!(cluster.read(), Ok(vec![2]), "a get sees the unsynced version");
    cluster.version = 1;
    assert_eq!(cluster.read(), Ok(vec![1]));
}

#[test]
fn position_expires_only_if_n_gaps_overlap() {
    let mut cluster = Cluster::new();
    for nodes in [[1, 2], [3, 4]] {
        cluster.gaps.extend(nodes);
        assert_eq!(cluster.read(), Ok(vec![]));
    }
    (cluster.gaps, cluster.down) = ([1, 2, 3].into(), [3].into());
    assert_eq!(cluster.read(), Ok(vec![]));
    cluster.down.clear();
    assert_eq!(cluster.read(), Err(FeedError::Expired));
}

#[test]
fn earlier_replica_count_matters_only_to_reader_that_missed_rings() {
    for (new_rings, expected) in [(0, Ok(vec![])), (1, Ok(vec![])), (2, Err(FeedError::Expired))] {
        let mut cluster = Cluster::new();
        cluster.ring.replica_history = Some(ReplicaHistory { initial: 1, lowest: 1 });
        cluster.ring.version.0 += new_rings;
        cluster.gaps.insert(1);
        assert_eq!(cluster.read(), expected);
    }
}

#[test]
fn departed_node_is_gap_unless_log_is_readable() {
    for (down, expected) in [([].into(), Ok(vec![1])), ([1].into(), Err(FeedError::Expired))] {
        let mut cluster = Cluster::new();
        cluster.write(1);
        cluster.ring.members.remove(&NodeId::new(1));
        // The reader has never seen nodes 8 and 9.
        cluster.ring.removed.extend([1, 8, 9].map(NodeId::new));
        cluster.down = down;
        assert_eq!(cluster.read(), expected);
    }
}

#[test]
fn reader_in_minority_fails_as_isolated() {
    let mut cluster = Cluster::new();
    cluster.down.extend([1, 2, 3]);
    assert_eq!(cluster.read(), Err(FeedError::Isolated));
}

#[test]
fn rejects_truncated_or_foreign_position() {
    let FeedStart::Position(mut position) = Cluster::new().start else { panic!("no position") };
    position.scan = Scan::full(PartitionCount::new(256).expect("a power of two")).position();
    let cluster = ClusterId::new(1);
    let bytes = position.encode(cluster, &spec(""));
    assert_eq!(Position::decode(&bytes, cluster, &spec("")), Ok(position));
    assert_eq!(Position::decode(&bytes, cluster, &spec("b")), Err(InvalidPosition));
    assert_eq!(Position::decode(&bytes, ClusterId::new(2), &spec("")), Err(InvalidPosition));
    for end in 0..bytes.len() {
        assert_eq!(Position::decode(&bytes[..end], cluster, &spec("")), Err(InvalidPosition));
    }
}

#[test]
fn stuck_scan_reports_error() {
    let mut cluster = Cluster { start: FeedStart::Beginning, ..Cluster::new() };
    assert_eq!(cluster.read(), Err(FeedError::Unreadable(RequestError::Expired)));
    cluster.version = 1;
    assert_eq!(cluster.read(), Ok(vec![1]));
}

#[test]
fn second_deletion_is_delivered_but_collection_is_not() {
    let [first, second] =
        [1, 2].map(|counter| Fingerprint::from_state(&state(counter).without_contents()));
    assert!(!second.is_implied_by(Some(first)) && Fingerprint::ABSENT.is_implied_by(Some(second)));
    assert!(!Fingerprint::ABSENT.is_implied_by(Some(Fingerprint::from_state(&state(1)))));
}

#[test]
fn rolled_back_log_expires_position_when_node_returns() {
    let mut cluster = Cluster::new();
    cluster.write(1);
    assert_eq!(cluster.read(), Ok(vec![1]));
    cluster.logs.remove(&3);
    cluster.down.insert(3);
    assert_eq!(cluster.read(), Ok(vec![]));
    cluster.down.clear();
    assert_eq!(cluster.read(), Err(FeedError::Expired));
}

#[test]
fn position_round_trips_with_and_without_checkpoints() {
    let FeedStart::Position(mut position) = Cluster::new().start else { panic!("no position") };
    position.scan.current = Some((Partition::new(1), ListPosition(Bytes::from_static(&[7; 16]))));
    let mut bare = position.clone();
    bare.logs.nodes.iter_mut().for_each(|node| node.checkpoint = None);
    assert_ne!(bare, position);
    for position in [position, bare] {
        let bytes = position.encode(ClusterId::new(1), &spec(""));
        assert_eq!(Position::decode(&bytes, ClusterId::new(1), &spec("")), Ok(position));
    }
}

#[test]
fn position_hides_tokens_of_unwatched_keys() {
    let partitions = PartitionCount::new(4).expect("a power of two");
    let (now, spec) = (Instant::default(), spec("mine/"));
    let mut scan = Scan::full(partitions);
    scan.request_page(now, &spec, partitions, &mut Vec::new());
    let unwatched = ListPosition(Bytes::from_static(&[0x17; 24]));
    let page = ListPage { next: Some(unwatched.clone()), ..ListPage::default() };
    scan.on_listing(now, 0, Some(page), &spec);
    scan.finish_page(now, None);
    let rounded = ListPosition::before(crate::token::Token::new(0x10 << 120));
    assert_eq!(scan.position().current, Some((Partition::new(0), rounded)));
    let mut operations = Vec::new();
    scan.request_page(now, &spec, partitions, &mut operations);
    let (_, Operation::List(next)) = operations.remove(0) else { panic!("no second page") };
    assert_eq!(next.after, Some(unwatched), "the scan itself reads nothing twice");
}

#[test]
fn polls_make_room_for_refused_scan() {
    let mut cluster = Cluster::new();
    let mut reader = Reader::new(spec(""), FeedStart::Beginning, &cluster.ring, Now::default());
    for now in (0..30).map(|second| Instant::from_micros(second * 1_000_000)) {
        let operations = reader.step(now, &cluster.ring).expect("the reader makes progress");
        let is_full = operations.len() > 1;
        for (tag, operation) in operations {
            let response = match operation {
                Operation::Changes(request) => cluster.page(&request),
                _ if is_full => Err(RequestError::Overloaded),
                _ => Ok(Response::List(ListPage::default())),
            };
            reader.on_response(now, tag, response);
        }
    }
    assert!(reader.scan.is_done());
}

/// Fails some listings and reads, and resumes from the position after each step, as a client may.
#[test]
fn scan_that_spans_partitions_skips_no_key() {
    let partitions = PartitionCount::new(64).expect("a power of two");
    let spec = spec("");
    let entry = |number: u32| {
        let key = ObjectKey::from_names("carts", number.to_string()).expect("a name");
        let position = ListPosition(key.store_key().as_bytes().clone());
        ListEntry { position, key, outline: state(1), bytes: 0, is_emptied: false }
    };
    let mut entries: Vec<_> = (0..150).map(entry).collect();
    entries.sort_by(|a, b| a.position.cmp(&b.position));
    let list = |request: &crate::protocol::request::ListRequest| {
        let mut rest = entries.iter().filter(|entry| {
            partitions.partition_of(entry.key.token()) == request.partition
                && request.after.as_ref().is_none_or(|after| entry.position > *after)
        });
        let entries: Vec<_> = rest.by_ref().take(4).cloned().collect();
        let next = rest.next().and(entries.last()).map(|last| last.position.clone());
        ListPage { entries, next, ..ListPage::default() }
    };
    for period in [3, 7, 11, 1000] {
        let mut scan = Scan::full(partitions);
        let mut delivered = BTreeSet::new();
        let mut widest = 0;
        let mut events = 0_usize;
        let mut is_due = |period| {
            events += 1;
            events.is_multiple_of(period)
        };
        for now in (0..2000).map(|second| Instant::from_micros(second * 1_000_000)) {
            let mut operations = Vec::new();
            scan.request_page(now, &spec, partitions, &mut operations);
            widest = widest.max(operations.len());
            if is_due(5 * period + 1) {
                scan = Scan::resume(scan.position());
                continue;
            }
            let mut claims = None;
            for (tag, operation) in operations.into_iter().rev() {
                let (OperationTag::Listing(index), Operation::List(request)) = (tag, operation)
                else {
                    panic!("a scan only lists")
                };
                let page = (!is_due(period * period)).then(|| list(&request));
                claims = scan.on_listing(now, index, page, &spec);
            }
            let Some(claims) = claims else { continue };
            let unread = claims.iter().position(|_| is_due(period));
            let read = &claims[..unread.unwrap_or(claims.len())];
            delivered.extend(read.iter().map(|(key, _)| key.clone()));
            scan.finish_page(now, unread.map(|index| claims[index].1.offset));
        }
        assert!(scan.is_done() && widest > 1, "period {period}");
        assert_eq!(delivered.len(), entries.len(), "period {period}");
    }
}
