//! Follows the change logs of all members, and accounts for the parts of them that the reader has missed.
//!
//! A scan makes up for a gap in a log, except for deletions whose tombstones are gone. All owners log such a deletion, so
//! it is missed only if as many logs have a gap at the same time as a partition has owners.

use std::collections::BTreeMap;
use std::time::Duration;

use super::gets::Claim;
use super::position::{Coverage, LogsPosition, NodePosition};
use super::{Asked, FeedError, Source, Watched};
use crate::identity::NodeId;
use crate::object::{BucketName, ObjectKey};
use crate::protocol::changes::{ChangeEntry, ChangesPage, ChangesRequest, Checkpoint, Offset};
use crate::protocol::request::Operation;
use crate::ring::Ring;
use crate::time::Instant;
use crate::token::Partition;

/// The pause between two rounds of requests: after a change, and when nothing has changed for a while.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause before a log is asked again that did not answer, or whose keys could not be confirmed.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The keys to read, and the partitions to scan.
type Work = (Vec<(ObjectKey, Claim)>, Vec<Partition>);

#[derive(Debug, Default)]
pub(super) struct Logs {
    nodes: BTreeMap<NodeId, Node>,
    /// How many removed nodes are accounted for.
    removed: u64,
    /// How many of them had a log that was not read to its end, since all logs were last known to be whole.
    lost: u64,
    /// How many more times a new reader asks all logs where they end. The first time starts them, so that after the second
    /// time the lowest offset of a node lies within the logs of all its shards.
    attaching: u8,
    /// Whether a log has lost entries that it had when the reader was there.
    is_rolled_back: bool,
    /// Counts what makes earlier answers out of date: any news at all, and gaps.
    activity: Counts,
    next_round: Instant,
    pause: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    news: u64,
    gaps: u64,
}

#[derive(Debug)]
struct Node {
    coverage: Coverage,
    has_left: bool,
    /// How many shards the node has last reported.
    shards: usize,
    logs: Vec<Log>,
    /// By shard. They outlive `logs`, which are made anew when the number of shards is learnt.
    checkpoints: BTreeMap<u8, Checkpoint>,
}

#[derive(Clone, Debug, Default)]
struct Log {
    offset: Option<Offset>,
    state: State,
    /// Whether the last request was answered; none before the first one has ended.
    answers: Option<bool>,
    /// The activity when the present page was requested, and when the last page that reached the log's end was.
    asked_at: Counts,
    ended_at: Option<Counts>,
    /// Where the log ended when its end was first in sight.
    first_end: Option<Offset>,
    /// How many pages in a row had a first key that was not confirmed.
    attempts: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Due,
    /// It is asked in the first round from this time on.
    Resting(Instant),
    Asked,
    /// The keys of a page are being read.
    Reading {
        reached: Offset,
        has_more: bool,
    },
}

impl Node {
    fn at(offset: Option<Offset>, coverage: Coverage) -> Self {
        let logs = vec![Log { offset, ..Log::default() }];
        Self { coverage, has_left: false, shards: 1, logs, checkpoints: BTreeMap::new() }
    }

    /// The shards share a store, so the newest checkpoint stands for all. One that is yet to be checked comes first.
    fn checkpoint(&self) -> Option<(u8, Checkpoint)> {
        let is_checked = |shard: u8| {
            self.logs.get(usize::from(shard)).is_some_and(|log| log.answers == Some(true))
        };
        let all = self.checkpoints.iter().map(|(&shard, &checkpoint)| (shard, checkpoint));
        all.max_by_key(|(shard, checkpoint)| (!is_checked(*shard), checkpoint.offset))
    }

    fn offset(&self) -> Option<Offset> {
        self.logs.iter().map(|log| log.offset).min().flatten()
    }

    fn is_idle(&self) -> bool {
        self.logs.iter().all(|log| matches!(log.state, State::Due | State::Resting(_)))
    }

    fn is_unreachable(&self) -> bool {
        self.logs.iter().any(|log| log.answers == Some(false))
    }

    /// Whether all its logs were read to their ends after this many gaps were known.
    fn is_read_after(&self, gaps: u64) -> bool {
        self.logs.iter().all(|log| log.ended_at.is_some_and(|at| at.gaps == gaps))
    }
}

impl Logs {
    pub(super) fn attach(ring: &Ring) -> Self {
        Self { removed: ring.removed.len() as u64, attaching: 2, ..Self::default() }
    }

    pub(super) fn resume(LogsPosition { nodes, removed, lost }: LogsPosition) -> Self {
        let nodes = nodes.into_iter().map(|NodePosition { id, offset, coverage, checkpoint }| {
            (
                id,
                Node {
                    checkpoints: checkpoint.into_iter().collect(),
                    ..Node::at(offset, coverage)
                },
            )
        });
        Self { nodes: nodes.collect(), removed, lost, ..Self::default() }
    }

    pub(super) fn position(&self) -> LogsPosition {
        let nodes = self.nodes.iter().map(|(&id, node)| NodePosition {
            id,
            offset: node.offset(),
            coverage: node.coverage,
            checkpoint: node.checkpoint(),
        });
        LogsPosition { nodes: nodes.collect(), removed: self.removed, lost: self.lost }
    }

    /// Adds new members and shards, and drops the nodes that have left once nothing more can be read of them.
    pub(super) fn follow(&mut self, ring: &Ring) {
        for &member in ring.members.keys() {
            self.nodes.entry(member).or_insert_with(|| Node::at(None, Coverage::Partial));
        }
        let mut known = self.removed;
        for (id, node) in &mut self.nodes {
            if node.shards != node.logs.len() && node.is_idle() {
                node.logs = vec![Log { offset: node.offset(), ..Log::default() }; node.shards];
            }
            if !node.has_left && !ring.members.contains_key(id) {
                node.has_left = true;
                self.activity.gaps += 1;
            }
            known += u64::from(node.has_left);
        }
        // These have joined and left while the client was away.
        let unknown = (ring.removed.len() as u64).saturating_sub(known);
        let gaps = self.activity.gaps;
        let is_over = |node: &Node| node.is_read_after(gaps) || node.is_unreachable();
        let (mut removed, mut lost) = (unknown, unknown);
        for (_, node) in
            self.nodes.extract_if(.., |_, it| it.has_left && it.is_idle() && is_over(it))
        {
            removed += 1;
            lost += u64::from(node.coverage == Coverage::Gap || !node.is_read_after(gaps));
        }
        self.removed += removed;
        self.lost += lost;
        self.activity.gaps += lost;
        if self.attaching > 0 && self.nodes.values().all(is_over) {
            self.attaching -= 1;
            for node in self.nodes.values_mut().filter(|node| !node.is_unreachable()) {
                node.coverage = Coverage::Whole;
                if self.attaching > 0 {
                    node.logs.fill(Log::default());
                }
            }
        }
    }

    /// Fails if a log was rolled back, or if the reader may have missed a deletion in the logs of all its owners. If not,
    /// and no further gaps can turn up, the known ones are forgotten.
    pub(super) fn settle_gaps(&mut self, ring: &Ring) -> Result<(), FeedError> {
        if self.is_rolled_back {
            return Err(FeedError::Expired);
        }
        let with =
            |coverage| self.nodes.values().filter(|it| it.coverage == coverage).count() as u64;
        let gaps = self.lost + with(Coverage::Gap);
        // A cluster may have had fewer members than replicas. Then all of them were owners.
        let is_missed =
            gaps >= u64::from(ring.lowest_replicas()) || gaps > 0 && with(Coverage::Whole) == 0;
        if !is_missed && self.nodes.values().all(|node| node.is_read_after(self.activity.gaps)) {
            self.lost = 0;
            self.nodes.values_mut().for_each(|node| node.coverage = Coverage::Whole);
        }
        if is_missed && self.attaching == 0 { Err(FeedError::Expired) } else { Ok(()) }
    }

    pub(super) fn ask(
        &mut self,
        now: Instant,
        watched: &Watched,
        asks: &mut Vec<(Asked, Operation)>,
    ) {
        let is_round = now >= self.next_round;
        if is_round {
            self.pause = (self.pause * 3 / 2).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            self.next_round = now.after(self.pause);
        }
        let gaps = self.activity.gaps;
        for (&id, node) in self.nodes.iter_mut().filter(|(_, it)| it.shards == it.logs.len()) {
            // The node must become idle before it is dropped.
            if node.has_left && node.is_unreachable() {
                continue;
            }
            let is_read_once = node.has_left || self.attaching > 0;
            for (shard, log) in (0..=u8::MAX).zip(&mut node.logs) {
                let is_due = match log.state {
                    _ if is_read_once && log.ended_at.is_some_and(|at| at.gaps == gaps) => false,
                    State::Resting(until) => is_round && now >= until,
                    state => state == State::Due,
                };
                if is_due {
                    (log.state, log.asked_at) = (State::Asked, self.activity);
                    let Watched { bucket, prefix, may_resume } = watched.clone();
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
                    asks.push((
                        Asked::Page(Source::Log(id, shard)),
                        Operation::Changes(Box::new(request)),
                    ));
                }
            }
        }
    }

    pub(super) fn next_round(&self, now: Instant) -> Instant {
        if self.next_round > now { self.next_round } else { now.after(SHORTEST_PAUSE) }
    }

    /// Takes a page. Its log waits for [`Self::finished`], unless the page is of no use.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        (id, shard): (NodeId, u8),
        bucket: &BucketName,
        page: ChangesPage,
    ) -> Option<Work> {
        let node = self.nodes.get_mut(&id)?;
        node.shards = usize::from(page.shards.max(1));
        node.checkpoints.retain(|&shard, _| shard < page.shards);
        self.is_rolled_back |= page.is_rolled_back;
        let fits = node.shards == node.logs.len();
        let log = node.logs.get_mut(usize::from(shard))?;
        if !fits {
            log.state = State::Due;
            return None;
        }
        match page.checkpoint {
            Some(checkpoint) => node.checkpoints.insert(shard, checkpoint),
            None => node.checkpoints.remove(&shard),
        };
        let is_back = log.answers.replace(true) == Some(false);
        log.state = State::Reading { reached: page.reached, has_more: page.has_more };
        if !page.has_more {
            log.first_end.get_or_insert(page.reached);
        }
        if self.attaching > 0 {
            return Some(Work::default());
        }
        if page.may_lack_deletions {
            node.coverage = Coverage::Gap;
            self.activity.gaps += 1;
        }
        if is_back || !page.entries.is_empty() || !page.partitions.is_empty() {
            self.activity.news += 1;
            self.pause = Duration::ZERO;
            self.next_round = self.next_round.min(now.after(SHORTEST_PAUSE));
        }
        let (has_left, is_stuck) = (node.has_left, log.attempts % 4 == 3);
        let claim = |ChangeEntry { offset, key, fingerprint, is_current, members }| {
            let (fingerprint, is_exact) = (Some(fingerprint), is_current && !has_left);
            let claim =
                Claim { offset, fingerprint, is_exact, asks_all: is_exact && is_stuck, members };
            (ObjectKey::new(bucket.clone(), key), claim)
        };
        Some((page.entries.into_iter().map(claim).collect(), page.partitions))
    }

    /// This node had no room for the request, which says nothing about the log.
    pub(super) fn not_asked(&mut self, now: Instant, of: (NodeId, u8)) {
        if let Some(log) = self.log(of) {
            log.state = State::Resting(now);
        }
    }

    pub(super) fn failed(&mut self, now: Instant, of: (NodeId, u8)) {
        let Some(log) = self.log(of) else { return };
        log.state = State::Resting(now.after(RETRY_AFTER));
        let is_news = log.answers.replace(false) != Some(false);
        self.activity.news += u64::from(is_news);
    }

    /// The keys of a page were read. The next page begins with the first entry that was not confirmed.
    pub(super) fn finished(&mut self, now: Instant, of: (NodeId, u8), unconfirmed: Option<Offset>) {
        let Some(log) = self.log(of) else { return };
        let State::Reading { reached, has_more } = log.state else { return };
        let offset = Some(unconfirmed.map_or(reached, Offset::previous));
        let is_stuck = unconfirmed.is_some() && offset == log.offset;
        (log.offset, log.attempts) = (offset, if is_stuck { log.attempts + 1 } else { 0 });
        if unconfirmed.is_none() && !has_more {
            log.ended_at = Some(log.asked_at);
        }
        log.state = if has_more && !is_stuck {
            State::Due
        } else {
            State::Resting(now.after((SHORTEST_PAUSE * log.attempts).min(RETRY_AFTER)))
        };
    }

    fn log(&mut self, (id, shard): (NodeId, u8)) -> Option<&mut Log> {
        self.nodes.get_mut(&id)?.logs.get_mut(usize::from(shard))
    }

    fn reachable(&self) -> impl Iterator<Item = &Log> {
        self.nodes.values().flat_map(|node| &node.logs).filter(|log| log.answers != Some(false))
    }

    pub(super) fn unreachable(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, it)| it.is_unreachable() && !it.has_left).map(|(&id, _)| id)
    }

    pub(super) fn are_mostly_unreachable(&self) -> bool {
        2 * self.unreachable().count() > self.nodes.len()
    }

    pub(super) fn is_any_stuck(&self) -> bool {
        self.reachable().any(|log| log.attempts > 0)
    }

    pub(super) fn were_all_asked(&self) -> bool {
        self.attaching == 0 && self.reachable().all(|log| log.answers.is_some())
    }

    pub(super) fn are_caught_up(&self) -> bool {
        !self.are_mostly_unreachable()
            && self.reachable().all(|log| log.first_end.is_some() && log.offset >= log.first_end)
    }

    /// The count of news so far, if all logs within reach were read to their ends after the last of them.
    pub(super) fn quiet_at(&self) -> Option<u64> {
        let news = self.activity.news;
        self.reachable().all(|log| log.ended_at.is_some_and(|at| at.news == news)).then_some(news)
    }
}
