//! A listing of one partition: asks R replicas for a page each, and merges the pages.
//!
//! The merged page ends where the shortest of them ends, so that no key is skipped that only one replica has.

mod merge;

pub use self::merge::{MergedEntry, PageMerge};
pub use super::readers::ReadPlan;

use crate::collections::Nodes;
use crate::identity::NodeId;
use crate::object::Generation;
use crate::protocol::effect::Timer;
use crate::protocol::members::IndexAnswer;
use crate::protocol::message::ShardMessage;
use crate::protocol::request::{ListPage, ListRequest, RequestError};
use crate::ring::Ring;
use crate::ring::transfer::Epoch;
use crate::time::Instant;
use crate::token::{Partition, PartitionCount};

use super::RequestInfo;
use super::readers::ReadTargets;
use super::tally::{Role, Tally, Verdict};
use crate::peers::{RequestKind, TieBreak};
use crate::turn::{Event, Turn};

#[derive(Clone, Debug)]
pub struct List {
    info: RequestInfo,
    request: ListRequest,
    epoch: Epoch,
    generation: Generation,
    tally: Tally,
    pages: Vec<ListPage>,
    primaries: Nodes,
    spare: Nodes,
    /// The replicas that were asked, and when.
    asked: Vec<(NodeId, Instant)>,
}

/// How a listing goes on after an event.
#[derive(Debug)]
pub enum ListProgress {
    Waiting,
    /// Too few replicas could answer, and some of the others may in a moment.
    Postponed(RequestError),
    Finished(Result<ListPage, RequestError>),
}

impl List {
    /// Asks as many replicas as the quorum needs.
    pub fn start(
        info: RequestInfo,
        request: ListRequest,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> Result<(Self, ListProgress), RequestError> {
        let plan = ReadPlan::for_listing(
            turn.view,
            ring,
            &request.bucket,
            request.partition,
            &request.quorum,
        )?;
        let ReadTargets { first, spare } =
            ReadTargets::choose(RequestKind::List, &plan, TieBreak::from(request.partition), turn)?;
        let primaries = Nodes::from_slice(plan.primaries);
        let generation = turn.view.lifecycles.generation(&request.bucket);
        let (tally, pages, asked) = (Tally::new(plan.needs), Vec::new(), Vec::new());
        let mut list = Self {
            info,
            request,
            epoch: plan.epoch,
            generation,
            tally,
            pages,
            primaries,
            spare,
            asked,
        };
        for node in first {
            list.ask(node, ring, turn);
        }
        turn.set_timer(info.deadline.at(), Timer::Deadline(info.id));
        list.set_hedge(turn);
        let progress = list.advance(ring, turn);
        Ok((list, progress))
    }

    /// The request and what is known of it, to be started again later.
    pub(super) fn asked(&self) -> (&RequestInfo, ListRequest) {
        (&self.info, self.request.clone())
    }

    fn ask(&mut self, node: NodeId, ring: &Ring, turn: &mut Turn<'_>) {
        self.tally.expect(node, Role::among(&self.primaries, node));
        if node != turn.view.me {
            let (request, asked) = (self.info.id, self.request.clone());
            self.asked.push((node, turn.now.instant));
            turn.send(
                node,
                ShardMessage::List { request, epoch: self.epoch, asked: Box::new(asked) },
            );
            return;
        }
        match turn.list(ring, self.epoch, &self.request) {
            Some(page) => self.take(node, page),
            None => self.tally.failed(node),
        }
    }

    fn take(&mut self, from: NodeId, page: ListPage) {
        if page.generation != self.generation {
            self.tally.failed(from);
        } else if self.tally.awaits(from) {
            self.tally.received(from);
            self.pages.push(page);
        }
    }

    /// Handles an event. Events that don't concern the listing change nothing.
    pub(super) fn on(&mut self, event: Event, ring: &Ring, turn: &mut Turn<'_>) -> ListProgress {
        match event {
            Event::Answered(from, ShardMessage::Listed { page, .. }) => {
                self.on_listed(from, page, ring, turn)
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => self.on_unreachable(peer, ring, turn),
            Event::Hedge => self.on_hedge(ring, turn),
            Event::Deadline => self.on_deadline(turn),
            _ => ListProgress::Waiting,
        }
    }

    /// The replicas that were asked are slower than usual, so one more is asked.
    fn on_hedge(&mut self, ring: &Ring, turn: &mut Turn<'_>) -> ListProgress {
        if self.spare.is_empty() {
            return ListProgress::Waiting;
        }
        let next = self.spare.remove(0);
        self.ask(next, ring, turn);
        self.set_hedge(turn);
        self.advance(ring, turn)
    }

    fn set_hedge(&self, turn: &mut Turn<'_>) {
        if self.spare.is_empty() {
            return;
        }
        let asked = (turn.now.instant, RequestKind::List);
        let at = turn.peers.all_slow_at(asked, self.tally.outstanding());
        turn.set_timer(at, Timer::Hedge(self.info.id));
    }

    /// The deadline has passed. Replicas that have not answered are avoided from now on.
    fn on_deadline(&self, turn: &mut Turn<'_>) -> ListProgress {
        for (peer, asked) in self.silent() {
            let waited = turn.now.instant.since(asked);
            turn.suspect((peer, RequestKind::List), waited, self.info.deadline);
        }
        ListProgress::Finished(Err(self.shortfall()))
    }

    fn silent(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.asked.iter().copied().filter(|(peer, _)| self.tally.awaits(*peer))
    }

    /// A replica has answered. `None` means that it doesn't know.
    fn on_listed(
        &mut self,
        from: NodeId,
        page: Option<ListPage>,
        ring: &Ring,
        turn: &mut Turn<'_>,
    ) -> ListProgress {
        learn(self.silent().filter(|(peer, _)| *peer == from), turn);
        match page {
            Some(page) => self.take(from, page),
            None => self.tally.failed(from),
        }
        self.advance(ring, turn)
    }

    fn on_unreachable(&mut self, peer: NodeId, ring: &Ring, turn: &mut Turn<'_>) -> ListProgress {
        self.tally.failed(peer);
        self.advance(ring, turn)
    }

    fn advance(&mut self, ring: &Ring, turn: &mut Turn<'_>) -> ListProgress {
        loop {
            match self.tally.verdict() {
                Verdict::Enough => {
                    learn(self.silent(), turn);
                    let pages = std::mem::take(&mut self.pages);
                    // Rows from before and after a collection round must not be merged (rule 13).
                    let latest = pages.iter().map(|page| page.round).max().unwrap_or_default();
                    if pages.iter().any(|page| page.round < latest) {
                        return ListProgress::Finished(Err(RequestError::LaterRound(latest)));
                    }
                    let ListRequest { partition, limit, .. } = self.request;
                    let page = merge_pages(pages, ring.partitions, partition, limit);
                    return ListProgress::Finished(Ok(page));
                }
                Verdict::Waiting => return ListProgress::Waiting,
                Verdict::Impossible if self.spare.is_empty() => {
                    let shortfall = self.shortfall();
                    return if turn.may_any_answer_yet(&self.tally) {
                        ListProgress::Postponed(shortfall)
                    } else {
                        ListProgress::Finished(Err(shortfall))
                    };
                }
                Verdict::Impossible => {
                    let next = self.spare.remove(0);
                    self.ask(next, ring, turn);
                }
            }
        }
    }

    fn shortfall(&self) -> RequestError {
        RequestError::ReadTimeout {
            needed: self.tally.needs().total,
            answered: self.pages.len() as u8,
        }
    }
}

impl Turn<'_> {
    /// Whether this replica counts in a listing at this epoch, as it would in a strict get (rules 17 and 19).
    pub(crate) fn may_list(&self, ring: &Ring, partition: Partition, epoch: Epoch) -> bool {
        partition.get() < ring.partitions.get()
            && self.view.is_replica(partition)
            && self.readable.contains(partition)
            && self.view.refuses_read(partition, epoch).is_none()
    }

    /// This replica's page; none if it doesn't count.
    pub(crate) fn list(
        &mut self,
        ring: &Ring,
        epoch: Epoch,
        request: &ListRequest,
    ) -> Option<ListPage> {
        if !self.may_list(ring, request.partition, epoch) {
            return None;
        }
        if let Some(members) = &request.members {
            self.replica.advance_round(request.partition, members.round, self.out);
        }
        self.replica.list(ring.partitions, request, self.store, self.out).ok()
    }
}

/// Learns how fast replicas are. One that has not answered takes at least as long as it had.
fn learn(asked: impl Iterator<Item = (NodeId, Instant)>, turn: &mut Turn<'_>) {
    let now = turn.now.instant;
    for (peer, at) in asked {
        turn.peers.answered(now, (peer, RequestKind::List), now.since(at));
    }
}

/// Merges pages that begin at the same position, up to the position that all of them have reached.
fn merge_pages(
    mut pages: Vec<ListPage>,
    partitions: PartitionCount,
    partition: Partition,
    limit: u32,
) -> ListPage {
    let mut answers = Vec::new();
    if pages.iter().any(|page| !page.answers.is_empty()) {
        answers.extend(
            pages.iter_mut().map(|page| page.answers.pop().unwrap_or(IndexAnswer::Unavailable)),
        );
    }
    let next = pages.iter().filter_map(|page| page.next.clone()).min();
    let (round, generation) =
        pages.first().map(|page| (page.round, page.generation)).unwrap_or_default();
    let mut merge = PageMerge::new(partitions, |entry| entry.position.clone());
    for page in pages {
        merge.add(&[partition], page.entries, page.evidence.as_deref());
    }
    let mut page =
        ListPage { next: next.clone(), round, generation, answers, ..ListPage::default() };
    for MergedEntry { entry, is_disputed } in merge.finish(next) {
        if page.entries.len() == (limit as usize).max(1) {
            page.next = page.entries.last().map(|last| last.position.clone());
            break;
        }
        if is_disputed {
            page.evidence.get_or_insert_default().disputed.insert(entry.key.key().clone());
        }
        page.entries.push(entry);
    }
    page
}

#[cfg(test)]
mod tests;
