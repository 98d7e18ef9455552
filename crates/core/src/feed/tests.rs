//! A reader against nodes whose answers the tests choose. The simulator plays it with real ones.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::identity::{ActorId, ClusterId};
use crate::object::context::Context;
use crate::object::{ConflictRule, Content, Metadata, ObjectDigest, ObjectState, Sibling, Value};
use crate::protocol::changes::{
    ChangeEntry, ChangesPage, ChangesRequest, Checkpoint, Fingerprint, Offset,
};
use crate::protocol::request::{Answered, ListEntry, ListPage, ListPosition};
use crate::ring::{Member, Weight};
use crate::time::{Stamp, WallTime};
use crate::token::{Partition, PartitionCount};
use crate::version::Dot;

/// Five nodes, of which the first three have the only key.
struct Cluster {
    ring: Ring,
    /// The versions that each node has logged.
    logs: BTreeMap<u64, Vec<u64>>,
    /// The version that gets return; with 0 they fail.
    version: u64,
    /// Nodes that have lost their logs, and nodes that don't answer.
    gaps: BTreeSet<u64>,
    down: BTreeSet<u64>,
    since: Since,
}

fn key() -> ObjectKey {
    ObjectKey::named("carts", "bob").expect("a name")
}

fn watched(prefix: &'static str) -> Watched {
    Watched { bucket: key().bucket().clone(), prefix: prefix.into(), may_resume: true }
}

fn state(counter: u64) -> ObjectState {
    let content = Content::Value(Value { bytes: Bytes::new(), metadata: Metadata::default() });
    let new =
        Sibling { dot: Dot { actor: ActorId::new(1), counter }, stamp: Stamp::default(), content };
    let mut state = ObjectState::default();
    state.write(ConflictRule::Siblings, &Context::default(), new);
    state
}

impl Cluster {
    fn new() -> Self {
        let member = Member { name: String::new(), zone: String::new(), weight: Weight::DEFAULT };
        let partitions = PartitionCount::new(4).expect("a power of two");
        let mut ring =
            Ring::found(ClusterId::new(1), partitions, 3, NodeId::new(1), member.clone());
        ring.members.extend((2..=5).map(|node| (NodeId::new(node), member.clone())));
        let (logs, gaps, down) = Default::default();
        let mut cluster = Self { ring, logs, version: 0, gaps, down, since: Since::Now };
        assert_eq!(cluster.read(), Ok(vec![]));
        cluster
    }

    fn write(&mut self, version: u64) {
        self.version = version;
        (1..=3).for_each(|node| self.logs.entry(node).or_default().push(version));
    }

    fn page(&mut self, request: &ChangesRequest) -> ClientReply {
        let node = request.node.get();
        if self.down.contains(&node) {
            return Err(RequestError::ReadTimeout { needed: 1, answered: 0 });
        }
        let log = self.logs.entry(node).or_default();
        let reached = Offset { boot: 1, micros: log.len() as u64 };
        let unread =
            log.last().filter(|_| request.after < Some(reached)).map(|&version| ChangeEntry {
                offset: reached,
                key: key().key().clone(),
                fingerprint: Fingerprint::of(&state(version)),
                is_current: true,
                members: None,
            });
        let (entries, may_lack_deletions) = (unread.into_iter().collect(), self.gaps.remove(&node));
        Ok(Done::Changes(Box::new(ChangesPage {
            shards: 1,
            entries,
            reached,
            may_lack_deletions,
            checkpoint: Some(Checkpoint { offset: reached, written: WallTime::from_millis(node) }),
            is_rolled_back: request.checkpoint.is_some_and(|it| it.offset > reached),
            ..ChangesPage::default()
        })))
    }

    /// Runs a new reader from the last position for 15 s, and returns the versions that it delivers.
    fn read(&mut self) -> Result<Vec<u64>, FeedError> {
        let mut reader = Reader::new(watched(""), self.since.clone(), &self.ring, Now::default());
        let mut versions = Vec::new();
        for now in (0..1500).map(|step| Instant::from_micros(step * 10_000)) {
            for (asked, operation) in reader.step(now, &self.ring)? {
                let reply = match operation {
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
                        Ok(Done::Listed(ListPage { entries, next: None, ..ListPage::default() }))
                    }
                    _ if self.version == 0 => Err(RequestError::Expired),
                    _ => Ok(Done::Got(Box::new(GetReply {
                        state: state(self.version),
                        context: None,
                        digest: ObjectDigest::new([0; 16]),
                        answered: Answered::default(),
                        round: crate::protocol::collect::CollectRound(0),
                        generation: None,
                    }))),
                };
                reader.answered(now, asked, reply);
            }
            while let Some(event) = reader.next_event() {
                match event {
                    FeedEvent::Changed(_, reply) | FeedEvent::Members(_, reply, _) => {
                        versions.push(reply.state.siblings()[0].dot.counter);
                    }
                    FeedEvent::Position { position, .. } => self.since = Since::Position(position),
                }
            }
        }
        Ok(versions)
    }
}

#[test]
fn a_change_in_three_logs_is_delivered_once() {
    let mut cluster = Cluster::new();
    cluster.write(1);
    assert_eq!([cluster.read(), cluster.read()], [Ok(vec![1]), Ok(vec![])]);
}

#[test]
fn a_state_that_a_crash_takes_back_is_corrected() {
    let mut cluster = Cluster::new();
    cluster.write(1);
    cluster.version = 2;
    assert_eq!(cluster.read(), Ok(vec![2]), "a get has seen it before its sync");
    cluster.version = 1;
    assert_eq!(cluster.read(), Ok(vec![1]));
}

#[test]
fn a_position_expires_only_if_as_many_gaps_overlap_as_there_are_replicas() {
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
fn a_node_that_has_left_is_a_gap_unless_its_log_can_still_be_read() {
    for (down, expected) in [([].into(), Ok(vec![1])), ([1].into(), Err(FeedError::Expired))] {
        let mut cluster = Cluster::new();
        cluster.write(1);
        cluster.ring.members.remove(&NodeId::new(1));
        // The reader has never known the other two.
        cluster.ring.removed.extend([1, 8, 9].map(NodeId::new));
        cluster.down = down;
        assert_eq!(cluster.read(), expected);
    }
}

#[test]
fn a_reader_that_reaches_only_a_minority_sends_its_client_elsewhere() {
    let mut cluster = Cluster::new();
    cluster.down.extend([1, 2, 3]);
    assert_eq!(cluster.read(), Err(FeedError::Isolated));
}

#[test]
fn a_position_is_valid_only_as_a_whole_and_for_its_own_feed() {
    let Since::Position(mut position) = Cluster::new().since else { panic!("no position") };
    position.scan = Scan::of_all(PartitionCount::new(256).expect("a power of two")).position();
    let cluster = ClusterId::new(1);
    let bytes = position.encode(cluster, &watched(""));
    assert_eq!(Position::decode(&bytes, cluster, &watched("")), Ok(position));
    assert_eq!(Position::decode(&bytes, cluster, &watched("b")), Err(InvalidPosition));
    assert_eq!(Position::decode(&bytes, ClusterId::new(2), &watched("")), Err(InvalidPosition));
    for end in 0..bytes.len() {
        assert_eq!(Position::decode(&bytes[..end], cluster, &watched("")), Err(InvalidPosition));
    }
}

#[test]
fn a_scan_that_gets_no_further_says_why() {
    let mut cluster = Cluster { since: Since::Beginning, ..Cluster::new() };
    assert_eq!(cluster.read(), Err(FeedError::Unreadable(RequestError::Expired)));
    cluster.version = 1;
    assert_eq!(cluster.read(), Ok(vec![1]));
}

#[test]
fn a_second_deletion_is_news_and_its_collection_is_not() {
    let [first, second] = [1, 2].map(|counter| Fingerprint::of(&state(counter).without_contents()));
    assert!(!second.follows_from(Some(first)) && Fingerprint::ABSENT.follows_from(Some(second)));
    assert!(!Fingerprint::ABSENT.follows_from(Some(Fingerprint::of(&state(1)))));
}

#[test]
fn one_log_that_was_rolled_back_ends_a_position_even_if_its_node_returns_late() {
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
fn a_position_keeps_its_scan_with_and_without_checkpoints() {
    let Since::Position(mut position) = Cluster::new().since else { panic!("no position") };
    position.scan.current = Some((Partition::new(1), ListPosition(Bytes::from_static(&[7; 16]))));
    let mut bare = position.clone();
    bare.logs.nodes.iter_mut().for_each(|node| node.checkpoint = None);
    assert_ne!(bare, position);
    for position in [position, bare] {
        let bytes = position.encode(ClusterId::new(1), &watched(""));
        assert_eq!(Position::decode(&bytes, ClusterId::new(1), &watched("")), Ok(position));
    }
}

#[test]
fn a_position_has_no_token_of_a_key_that_is_not_watched() {
    let partitions = PartitionCount::new(4).expect("a power of two");
    let (now, watched) = (Instant::default(), watched("mine/"));
    let mut scan = Scan::of_all(partitions);
    scan.ask(now, &watched, partitions).expect("the first page");
    let foreign = ListPosition(Bytes::from_static(&[0x17; 24]));
    scan.answered(ListPage { next: Some(foreign.clone()), ..ListPage::default() }, &watched);
    scan.finished(now, None);
    let round = ListPosition::before(crate::token::Token::new(0x10 << 120));
    assert_eq!(scan.position().current, Some((Partition::new(0), round)));
    let Some((_, Operation::List(next))) = scan.ask(now, &watched, partitions) else {
        panic!("no second page")
    };
    assert_eq!(next.after, Some(foreign), "the scan itself reads nothing twice");
}
