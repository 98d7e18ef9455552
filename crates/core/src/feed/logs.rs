//! Follows the change logs of all members, and tracks the gaps that the reader has missed.
//!
//! A scan recovers the changes in a gap, except for deletions whose tombstones were collected. Every owner
//! logs those deletions, so they can be missed only if the gaps overlap in as many logs as a partition has
//! owners.

use std::collections::BTreeMap;
use std::time::Duration;

use super::gets::Claim;
use super::position::{Coverage, LogsPosition, NodePosition};
use super::{FeedError, FeedSpec, OperationTag};
use crate::identity::NodeId;
use crate::object::{BucketName, ObjectKey};
use crate::protocol::changes::{ChangeEntry, ChangesPage, ChangesRequest, Checkpoint, Offset};
use crate::protocol::request::Operation;
use crate::ring::{Ring, RingVersion};
use crate::time::Instant;
use crate::token::Partition;

/// The polling interval right after a change.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The upper bound for the polling interval, which grows while idle.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum delay before retrying a log that did not respond, or whose keys could not be confirmed.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The keys to read, and the partitions to scan.
type PageWork = (Vec<(ObjectKey, Claim)>, Vec<Partition>);

#[derive(Debug, Default)]
pub(super) struct Logs {
    nodes: BTreeMap<NodeId, NodeLogs>,
    /// How many removed nodes are accounted for.
    removed_nodes: u64,
    /// The number of removed nodes whose logs were not fully read. Reset once coverage is complete again.
    lost_logs: u64,
    /// The lowest replica count since all logs were last read to the end; 0 if unknown.
    lowest_replicas: u8,
    current_replicas: u8,
    /// How many more times a new reader polls all logs for their end offsets. Two rounds are needed because
    /// the first one starts the logs: only in the second does a node's lowest offset fall within every
    /// shard's log.
    attach_rounds: u8,
    /// Whether a log has lost entries that the reader had already seen.
    is_rolled_back: bool,
    /// Counts the events that make earlier responses stale: updates of any kind, and gaps.
    activity: Activity,
    next_round: Instant,
    poll_interval: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Activity {
    updates: u64,
    gaps: u64,
}

#[derive(Debug)]
struct NodeLogs {
    coverage: Coverage,
    has_left: bool,
    /// The shard count that the node last reported.
    shards: usize,
    logs: Vec<Log>,
    /// Checkpoints by shard. Kept outside `logs`, which is rebuilt when the shard count becomes known.
    checkpoints: BTreeMap<u8, Checkpoint>,
}

#[derive(Clone, Debug, Default)]
struct Log {
    offset: Option<Offset>,
    state: State,
    /// Whether the last request got a response. `None` until the first request completes.
    is_reachable: Option<bool>,
    /// The activity counts when the current page was requested.
    activity_at_request: Activity,
    /// The `activity_at_request` of the last page that reached the end of the log.
    activity_at_end: Option<Activity>,
    /// The log's end offset when a page first reached it.
    first_end: Option<Offset>,
    /// The number of consecutive pages whose first key could not be confirmed.
    attempts: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Due,
    /// Polled in the first round at or after this time.
    Sleeping(Instant),
    Requested,
    /// The keys of a page are being read.
    Reading {
        end_offset: Offset,
        has_more: bool,
    },
}

impl NodeLogs {
    fn new(offset: Option<Offset>, coverage: Coverage) -> Self {
        let logs = vec![Log { offset, ..Log::default() }];
        Self { coverage, has_left: false, shards: 1, logs, checkpoints: BTreeMap::new() }
    }

    /// Picks the checkpoint to store in the position. The shards share a store, so the newest one covers them
    /// all, but a checkpoint that has yet to be verified takes priority.
    fn checkpoint(&self) -> Option<(u8, Checkpoint)> {
        let is_checked = |shard: u8| {
            self.logs.get(usize::from(shard)).is_some_and(|log| log.is_reachable == Some(true))
        };
        let checkpoints = self.checkpoints.iter().map(|(&shard, &checkpoint)| (shard, checkpoint));
        checkpoints.max_by_key(|(shard, checkpoint)| (!is_checked(*shard), checkpoint.offset))
    }

    fn offset(&self) -> Option<Offset> {
        self.logs.iter().map(|log| log.offset).min().flatten()
    }

    fn is_idle(&self) -> bool {
        self.logs.iter().all(|log| matches!(log.state, State::Due | State::Sleeping(_)))
    }

    fn is_unreachable(&self) -> bool {
        self.logs.iter().any(|log| log.is_reachable == Some(false))
    }

    /// Whether all the node's logs were read to the end since the gap count reached `gaps`.
    fn is_caught_up_since(&self, gaps: u64) -> bool {
        self.logs
            .iter()
            .all(|log| log.activity_at_end.is_some_and(|activity| activity.gaps == gaps))
    }
}

impl Logs {
    pub(super) fn attach(ring: &Ring) -> Self {
        Self {
            removed_nodes: ring.removal_count(),
            attach_rounds: 2,
            lowest_replicas: ring.replicas,
            ..Self::default()
        }
    }

    pub(super) fn resume(
        LogsPosition { nodes, removed_nodes, lost_logs, replicas }: LogsPosition,
    ) -> Self {
        let nodes = nodes.into_iter().map(|NodePosition { id, offset, coverage, checkpoint }| {
            (
                id,
                NodeLogs {
                    checkpoints: checkpoint.into_iter().collect(),
                    ..NodeLogs::new(offset, coverage)
                },
            )
        });
        Self {
            nodes: nodes.collect(),
            removed_nodes,
            lost_logs,
            lowest_replicas: replicas,
            ..Self::default()
        }
    }

    pub(super) fn position(&self) -> LogsPosition {
        let nodes = self.nodes.iter().map(|(&id, node)| NodePosition {
            id,
            offset: node.offset(),
            coverage: node.coverage,
            checkpoint: node.checkpoint(),
        });
        LogsPosition {
            nodes: nodes.collect(),
            removed_nodes: self.removed_nodes,
            lost_logs: self.lost_logs,
            replicas: self.lowest_replicas,
        }
    }

    /// Records how many owners log a deletion now. `since` is the last ring that the reader has seen.
    pub(super) fn set_replicas(&mut self, replicas: u8, since: RingVersion, ring: &Ring) {
        if self.lowest_replicas == 0 || ring.version > since.next() {
            self.lowest_replicas = ring.lowest_replicas();
            self.activity.gaps += 1;
        }
        self.lowest_replicas = self.lowest_replicas.min(replicas);
        // A higher count applies only once all logs were read to the end again.
        self.activity.gaps += u64::from(replicas != self.current_replicas);
        self.current_replicas = replicas;
    }

    /// Adds new members and shards, and drops departed nodes once their logs are exhausted or unreachable.
    pub(super) fn sync_with_ring(&mut self, ring: &Ring) {
        for &member in ring.members.keys() {
            self.nodes.entry(member).or_insert_with(|| NodeLogs::new(None, Coverage::Partial));
        }
        let mut known_removed = self.removed_nodes;
        for (id, node) in &mut self.nodes {
            if node.shards != node.logs.len() && node.is_idle() {
                node.logs = vec![Log { offset: node.offset(), ..Log::default() }; node.shards];
            }
            if !node.has_left && !ring.members.contains_key(id) {
                node.has_left = true;
                self.activity.gaps += 1;
            }
            known_removed += u64::from(node.has_left);
            if node.has_left && ring.members.contains_key(id) {
                // A cancellation has reinstated the node.
                node.has_left = false;
                self.removed_nodes += 1;
            }
        }
        // Nodes that joined and left while the client was disconnected.
        let unseen_removed = ring.removal_count().saturating_sub(known_removed);
        let gaps = self.activity.gaps;
        let is_exhausted = |node: &NodeLogs| node.is_caught_up_since(gaps) || node.is_unreachable();
        let (mut removed, mut lost) = (unseen_removed, unseen_removed);
        for (_, node) in self
            .nodes
            .extract_if(.., |_, node| node.has_left && node.is_idle() && is_exhausted(node))
        {
            removed += 1;
            lost += u64::from(node.coverage == Coverage::Gap || !node.is_caught_up_since(gaps));
        }
        self.removed_nodes += removed;
        self.lost_logs += lost;
        self.activity.gaps += lost;
        if self.attach_rounds > 0 && self.nodes.values().all(is_exhausted) {
            self.attach_rounds -= 1;
            for node in self.nodes.values_mut().filter(|node| !node.is_unreachable()) {
                node.coverage = Coverage::Complete;
                if self.attach_rounds > 0 {
                    node.logs.fill(Log::default());
                }
            }
        }
    }

    /// Fails if a log was rolled back, or if a deletion may have been missed in the logs of all its owners.
    /// Otherwise clears the known gaps, once no more can appear.
    pub(super) fn check_gaps(&mut self) -> Result<(), FeedError> {
        if self.is_rolled_back {
            return Err(FeedError::Expired);
        }
        let count_with =
            |coverage| self.nodes.values().filter(|node| node.coverage == coverage).count() as u64;
        let gaps = self.lost_logs + count_with(Coverage::Gap);
        // In a cluster with fewer members than replicas, every member is an owner. So fewer gaps can hide a
        // deletion if no log is complete.
        let may_have_missed = gaps >= u64::from(self.lowest_replicas)
            || gaps > 0 && count_with(Coverage::Complete) == 0;
        if !may_have_missed
            && self.nodes.values().all(|node| node.is_caught_up_since(self.activity.gaps))
        {
            self.lost_logs = 0;
            self.lowest_replicas = self.current_replicas;
            self.nodes.values_mut().for_each(|node| node.coverage = Coverage::Complete);
        }
        if may_have_missed && self.attach_rounds == 0 { Err(FeedError::Expired) } else { Ok(()) }
    }

    pub(super) fn poll(
        &mut self,
        now: Instant,
        spec: &FeedSpec,
        operations: &mut Vec<(OperationTag, Operation)>,
    ) {
        let is_round_due = now >= self.next_round;
        if is_round_due {
            self.poll_interval =
                (self.poll_interval * 3 / 2).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
            self.next_round = now.after(self.poll_interval);
        }
        let gaps = self.activity.gaps;
        for (&id, node) in self.nodes.iter_mut().filter(|(_, node)| node.shards == node.logs.len())
        {
            // Stop polling, since the node must be idle before it can be dropped.
            if node.has_left && node.is_unreachable() {
                continue;
            }
            let is_read_once = node.has_left || self.attach_rounds > 0;
            for (shard, log) in (0..=u8::MAX).zip(&mut node.logs) {
                let is_due = match log.state {
                    _ if is_read_once
                        && log.activity_at_end.is_some_and(|activity| activity.gaps == gaps) =>
                    {
                        false
                    }
                    State::Sleeping(until) => is_round_due && now >= until,
                    state => state == State::Due,
                };
                if is_due {
                    (log.state, log.activity_at_request) = (State::Requested, self.activity);
                    let FeedSpec { bucket, prefix, may_resume } = spec.clone();
                    let (after, checkpoint) = (log.offset, node.checkpoints.get(&shard).copied());
                    let request = ChangesRequest {
                        node: id,
                        shard,
                        bucket,
                        prefix,
                        after,
                        checkpoint,
                        may_resume,
                    };
                    operations.push((
                        OperationTag::Log(id, shard),
                        Operation::Changes(Box::new(request)),
                    ));
                }
            }
        }
    }

    pub(super) fn next_round(&self, now: Instant) -> Instant {
        if self.next_round > now { self.next_round } else { now.after(MIN_POLL_INTERVAL) }
    }

    /// Handles a page. Unless the page is discarded, its log is paused until [`Self::finish_page`].
    pub(super) fn on_page(
        &mut self,
        now: Instant,
        id: NodeId,
        shard: u8,
        bucket: &BucketName,
        page: ChangesPage,
    ) -> Option<PageWork> {
        let node = self.nodes.get_mut(&id)?;
        node.shards = usize::from(page.shards.max(1));
        node.checkpoints.retain(|&shard, _| shard < page.shards);
        self.is_rolled_back |= page.is_rolled_back;
        let shards_match = node.shards == node.logs.len();
        let log = node.logs.get_mut(usize::from(shard))?;
        if !shards_match {
            log.state = State::Due;
            return None;
        }
        match page.checkpoint {
            Some(checkpoint) => node.checkpoints.insert(shard, checkpoint),
            None => node.checkpoints.remove(&shard),
        };
        let has_recovered = log.is_reachable.replace(true) == Some(false);
        log.state = State::Reading { end_offset: page.end_offset, has_more: page.has_more };
        if !page.has_more {
            log.first_end.get_or_insert(page.end_offset);
        }
        if self.attach_rounds > 0 {
            return Some(PageWork::default());
        }
        if page.may_miss_deletions {
            node.coverage = Coverage::Gap;
            self.activity.gaps += 1;
        }
        if has_recovered || !page.entries.is_empty() || !page.partitions.is_empty() {
            self.activity.updates += 1;
            self.poll_interval = Duration::ZERO;
            self.next_round = self.next_round.min(now.after(MIN_POLL_INTERVAL));
        }
        let (has_left, is_stuck) = (node.has_left, log.attempts % 4 == 3);
        let claim = |ChangeEntry { offset, key, fingerprint, is_current, members }| {
            let (fingerprint, is_exact) = (Some(fingerprint), is_current && !has_left);
            let claim =
                Claim { offset, fingerprint, is_exact, reads_all: is_exact && is_stuck, members };
            (ObjectKey::new(bucket.clone(), key), claim)
        };
        Some((page.entries.into_iter().map(claim).collect(), page.partitions))
    }

    /// Handles a request that this node was too busy to send. The log is not marked unreachable.
    pub(super) fn on_overloaded(&mut self, now: Instant, id: NodeId, shard: u8) {
        if let Some(log) = self.log_mut(id, shard) {
            log.state = State::Sleeping(now);
        }
    }

    pub(super) fn on_failure(&mut self, now: Instant, id: NodeId, shard: u8) {
        let Some(log) = self.log_mut(id, shard) else { return };
        log.state = State::Sleeping(now.after(MAX_RETRY_DELAY));
        let is_new_failure = log.is_reachable.replace(false) != Some(false);
        self.activity.updates += u64::from(is_new_failure);
    }

    /// Advances a log once all keys in its page have been read. The next page starts at the first unconfirmed
    /// entry.
    pub(super) fn finish_page(
        &mut self,
        now: Instant,
        id: NodeId,
        shard: u8,
        unconfirmed: Option<Offset>,
    ) {
        let Some(log) = self.log_mut(id, shard) else { return };
        let State::Reading { end_offset, has_more } = log.state else { return };
        let offset = Some(unconfirmed.map_or(end_offset, Offset::previous));
        let is_stuck = unconfirmed.is_some() && offset == log.offset;
        (log.offset, log.attempts) = (offset, if is_stuck { log.attempts + 1 } else { 0 });
        if unconfirmed.is_none() && !has_more {
            log.activity_at_end = Some(log.activity_at_request);
        }
        log.state = if has_more && !is_stuck {
            State::Due
        } else {
            State::Sleeping(now.after((MIN_POLL_INTERVAL * log.attempts).min(MAX_RETRY_DELAY)))
        };
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied()
    }

    fn log_mut(&mut self, id: NodeId, shard: u8) -> Option<&mut Log> {
        self.nodes.get_mut(&id)?.logs.get_mut(usize::from(shard))
    }

    fn reachable(&self) -> impl Iterator<Item = &Log> {
        self.nodes
            .values()
            .flat_map(|node| &node.logs)
            .filter(|log| log.is_reachable != Some(false))
    }

    pub(super) fn unreachable(&self) -> impl Iterator<Item = NodeId> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.is_unreachable() && !node.has_left)
            .map(|(&id, _)| id)
    }

    pub(super) fn is_majority_unreachable(&self) -> bool {
        2 * self.unreachable().count() > self.nodes.len()
    }

    pub(super) fn is_any_stuck(&self) -> bool {
        self.reachable().any(|log| log.attempts > 0)
    }

    pub(super) fn all_polled(&self) -> bool {
        self.attach_rounds == 0 && self.reachable().all(|log| log.is_reachable.is_some())
    }

    pub(super) fn are_caught_up(&self) -> bool {
        !self.is_majority_unreachable()
            && self.reachable().all(|log| log.first_end.is_some() && log.offset >= log.first_end)
    }

    /// The update count, if all reachable logs were read to the end since the last update.
    pub(super) fn quiet_update_count(&self) -> Option<u64> {
        let updates = self.activity.updates;
        self.reachable()
            .all(|log| log.activity_at_end.is_some_and(|activity| activity.updates == updates))
            .then_some(updates)
    }
}
