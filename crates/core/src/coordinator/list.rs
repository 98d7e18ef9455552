//! Lists one partition by merging a page from each of R replicas.
//!
//! The merged page ends where the shortest page ends, so that keys held by only one replica aren't skipped.

mod merge;

pub use self::merge::{MergedEntry, PageMerge};
pub use crate::routes::ReadPlan;

use super::RequestInfo;
use super::tally::{Role, Tally, Verdict};
use crate::collections::Nodes;
use crate::identity::NodeId;
use crate::object::Generation;
use crate::peers::{RequestKind, TieBreak};
use crate::protocol::effect::Timer;
use crate::protocol::members::IndexResponse;
use crate::protocol::message::ShardMessage;
use crate::protocol::request::{ListPage, ListRequest, RequestError};
use crate::replica::duty::Duty;
use crate::ring::Ring;
use crate::ring::transfer::Epoch;
use crate::routes::ReadTargets;
use crate::step::{Event, StepContext};
use crate::time::Instant;
use crate::token::{Partition, PartitionCount};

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
    /// When the request was sent to each contacted replica.
    sent_at: Vec<(NodeId, Instant)>,
}

/// The status of a listing after an event.
#[derive(Debug)]
pub enum ListProgress {
    Waiting,
    /// Too few replicas could serve the listing, but a retry may succeed.
    Postponed(RequestError),
    Finished(Result<ListPage, RequestError>),
}

impl List {
    /// Requests a page from as many replicas as the quorum needs.
    pub fn start(
        info: RequestInfo,
        request: ListRequest,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> Result<(Self, ListProgress), RequestError> {
        let region = request.members.as_ref().and_then(|members| members.region);
        let plan = ReadPlan::for_listing(
            cx.view,
            ring,
            region.unwrap_or(cx.view.region),
            &request.bucket,
            request.partition,
            &request.quorum,
        )?;
        let ReadTargets { initial, spare } = ReadTargets::choose(
            RequestKind::List,
            &plan,
            TieBreak::from(request.partition),
            cx.view,
            cx.peers,
            cx.now.instant,
        )?;
        let primaries = Nodes::from_slice(plan.primaries);
        let generation = cx.view.lifecycles.generation(&request.bucket);
        let (tally, pages, sent_at) = (Tally::new(plan.thresholds), Vec::new(), Vec::new());
        let mut list = Self {
            info,
            request,
            epoch: plan.epoch,
            generation,
            tally,
            pages,
            primaries,
            spare,
            sent_at,
        };
        for node in initial {
            list.request_page(node, ring, cx);
        }
        cx.set_timer(info.deadline.at(), Timer::Deadline(info.id));
        list.set_hedge_timer(cx);
        let progress = list.advance(ring, cx);
        Ok((list, progress))
    }

    /// Returns the request and its metadata for a later retry.
    pub(super) fn to_request(&self) -> (&RequestInfo, ListRequest) {
        (&self.info, self.request.clone())
    }

    fn request_page(&mut self, node: NodeId, ring: &Ring, cx: &mut StepContext<'_>) {
        self.tally.expect(node, Role::from_primaries(&self.primaries, node));
        if node != cx.view.me {
            let (request, body) = (self.info.id, self.request.clone());
            self.sent_at.push((node, cx.now.instant));
            cx.send(node, ShardMessage::List { request, epoch: self.epoch, body: Box::new(body) });
            return;
        }
        match cx.list(ring, self.epoch, &self.request) {
            Some(page) => self.add_page(node, page),
            None => self.tally.mark_failed(node),
        }
    }

    fn add_page(&mut self, from: NodeId, page: ListPage) {
        if page.generation != self.generation {
            self.tally.mark_failed(from);
        } else if self.tally.awaits(from) {
            self.tally.mark_received(from);
            self.pages.push(page);
        }
    }

    /// Handles an event, ignoring irrelevant ones.
    pub(super) fn on_event(
        &mut self,
        event: Event,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> ListProgress {
        match event {
            Event::Response(from, ShardMessage::ListResponse { page, .. }) => {
                self.on_response(from, page.map(|page| *page), ring, cx)
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => self.on_unreachable(peer, ring, cx),
            Event::Hedge => self.on_hedge(ring, cx),
            Event::Deadline => self.on_deadline(cx),
            _ => ListProgress::Waiting,
        }
    }

    /// Hedges a slow listing by contacting one more replica.
    fn on_hedge(&mut self, ring: &Ring, cx: &mut StepContext<'_>) -> ListProgress {
        if self.spare.is_empty() {
            return ListProgress::Waiting;
        }
        let next = self.spare.remove(0);
        self.request_page(next, ring, cx);
        self.set_hedge_timer(cx);
        self.advance(ring, cx)
    }

    fn set_hedge_timer(&self, cx: &mut StepContext<'_>) {
        if self.spare.is_empty() {
            return;
        }
        let at =
            cx.peers.hedge_deadline(cx.now.instant, RequestKind::List, self.tally.outstanding());
        cx.set_timer(at, Timer::Hedge(self.info.id));
    }

    /// Fails the listing at its deadline, and suspects the replicas that have not responded.
    fn on_deadline(&self, cx: &mut StepContext<'_>) -> ListProgress {
        for (peer, sent_at) in self.pending() {
            let elapsed = cx.now.instant.since(sent_at);
            cx.suspect(peer, RequestKind::List, elapsed, self.info.deadline);
        }
        ListProgress::Finished(Err(self.timeout_error()))
    }

    fn pending(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.sent_at.iter().copied().filter(|(peer, _)| self.tally.awaits(*peer))
    }

    /// Handles a replica's response. `page` is `None` if it couldn't serve the listing.
    fn on_response(
        &mut self,
        from: NodeId,
        page: Option<ListPage>,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> ListProgress {
        record_latencies(self.pending().filter(|(peer, _)| *peer == from), cx);
        match page {
            Some(page) => self.add_page(from, page),
            None => self.tally.mark_failed(from),
        }
        self.advance(ring, cx)
    }

    fn on_unreachable(
        &mut self,
        peer: NodeId,
        ring: &Ring,
        cx: &mut StepContext<'_>,
    ) -> ListProgress {
        self.tally.mark_failed(peer);
        self.advance(ring, cx)
    }

    fn advance(&mut self, ring: &Ring, cx: &mut StepContext<'_>) -> ListProgress {
        loop {
            match self.tally.verdict() {
                Verdict::Met => {
                    record_latencies(self.pending(), cx);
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
                Verdict::Pending => return ListProgress::Waiting,
                Verdict::Impossible if self.spare.is_empty() => {
                    let error = self.timeout_error();
                    return if cx.any_peer_may_recover(&self.tally) {
                        ListProgress::Postponed(error)
                    } else {
                        ListProgress::Finished(Err(error))
                    };
                }
                Verdict::Impossible => {
                    let next = self.spare.remove(0);
                    self.request_page(next, ring, cx);
                }
            }
        }
    }

    fn timeout_error(&self) -> RequestError {
        RequestError::ReadTimeout {
            needed: self.tally.thresholds().total,
            received: self.pages.len() as u8,
        }
    }
}

impl StepContext<'_> {
    /// Whether this replica may serve a listing at this epoch, by the same criteria as a strict get (rules 17
    /// and 19).
    pub(crate) fn may_list(&self, ring: &Ring, partition: Partition, epoch: Epoch) -> bool {
        partition.get() < ring.partitions.get()
            && self.view.is_replica(partition)
            && self.may_serve(Duty::Reads, partition)
            && self.view.refuses_read(partition, epoch).is_none()
    }

    /// Reads the local page, or returns `None` if this replica can't serve the listing.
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

/// Records replica latencies. For a replica that has not responded, the elapsed time is a lower bound.
fn record_latencies(requests: impl Iterator<Item = (NodeId, Instant)>, cx: &mut StepContext<'_>) {
    let now = cx.now.instant;
    for (peer, sent_at) in requests {
        cx.peers.record_latency(now, peer, RequestKind::List, now.since(sent_at));
    }
}

/// Merges pages that begin at the same position, stopping where the shortest page ends.
fn merge_pages(
    mut pages: Vec<ListPage>,
    partitions: PartitionCount,
    partition: Partition,
    limit: u32,
) -> ListPage {
    let mut index_responses = Vec::new();
    if pages.iter().any(|page| !page.index_responses.is_empty()) {
        index_responses.extend(
            pages
                .iter_mut()
                .map(|page| page.index_responses.pop().unwrap_or(IndexResponse::Unavailable)),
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
        ListPage { next: next.clone(), round, generation, index_responses, ..ListPage::default() };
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
