//! A reader of the change feed (rule 23). It runs on the node that its client is connected to, and keeps all
//! resumable state in its [`Position`].
//!
//! ```text
//! the change logs of all members  -> keys that have changed -+
//!      | partitions that were filled, or gaps in a log       +-> an ordinary get of each -> the client
//! a scan of these partitions      -> all of their keys ------+
//! ```
//!
//! The client eventually gets every key's final state, because every replica logs that state on receiving it.
//! Once the last replica has done so, any get returns it. An earlier get may return an older state, but then
//! some replica is behind and will log the key again. If that replica leaves or loses its data first, its
//! successor logs the whole partition.
//!
//! A reader follows only its own region, whose logs record distant writes as they arrive (rule 32). So every ring
//! here is the part in that region.

mod gets;
mod logs;
mod position;
mod scan;

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use self::gets::Gets;
use self::logs::Logs;
pub use self::position::{InvalidPosition, Position};
use self::scan::Scan;
use crate::identity::NodeId;
use crate::object::{BucketName, Generation, ObjectKey};
use crate::protocol::request::{ClientResult, GetResponse, Operation, RequestError, Response};
use crate::ring::view::View;
use crate::ring::{Ring, RingVersion};
use crate::time::{Instant, Now};

/// How often the client gets its position while keys keep changing.
const POSITION_INTERVAL: Duration = Duration::from_secs(1);
/// A position also follows this many events. A slow client may take minutes for what the node sends in a second.
const POSITION_EVENTS: usize = 100;
/// How often the client gets its position while nothing changes.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// After this long without progress, the client should try another node.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the logs are not polled after the node has refused a scan's request. In a large cluster, the polls
/// alone can fill a low `max_requests`.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(10);

/// The keys that a reader watches.
#[derive(Clone, Debug)]
pub struct FeedSpec {
    pub bucket: BucketName,
    pub prefix: Bytes,
    /// Whether the client may resume from its position later.
    pub may_resume: bool,
}

/// Where a reader starts.
#[derive(Clone, Debug)]
pub enum FeedStart {
    /// Starts with all existing objects.
    Beginning,
    Now,
    Position(Position),
}

#[derive(Clone, Debug)]
pub enum FeedEvent {
    /// The state of a key that may have changed.
    Changed(ObjectKey, GetResponse),
    /// The head of a collection, and the names of members that may have changed. Only sent after
    /// [`Reader::enable_member_events`].
    Members(ObjectKey, GetResponse, Vec<Bytes>),
    /// The client can continue from here once it has processed all earlier events.
    Position {
        position: Position,
        /// Whether the client has received all changes from before this reader started, except those that are
        /// only on unreachable nodes.
        is_caught_up: bool,
        unreachable: Vec<NodeId>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FeedError {
    #[error(
        "the nodes no longer know all deletions since this position, or were restored from an older copy: discard what you have read, and begin again without a position"
    )]
    Expired,
    #[error(
        "most members don't answer for their change logs (they are down, run a version without a change feed, or watch too many buckets): continue from your last position, on another node if possible"
    )]
    Isolated,
    #[error(
        "the bucket was dropped: discard what you have read, and begin again without a position"
    )]
    Dropped,
    #[error(
        "this position is from another region: continue there, or discard what you have read and begin again without a position"
    )]
    OtherRegion,
    #[error(
        "this node knows only an older ring or bucket than the position: continue on another node"
    )]
    OlderRing,
    #[error("changed keys can't be read ({0}). Continue from your last position")]
    Unreadable(RequestError),
}

/// Identifies the purpose of an operation. The caller passes it back with the response.
#[derive(Clone, Debug)]
pub enum OperationTag {
    /// A page of the log of a node's shard.
    Log(NodeId, u8),
    /// One of the listings that make up the scan's page.
    Listing(usize),
    Get(ObjectKey),
}

/// Where keys come from. Each source works on one page at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// The log of a node's shard.
    Log(NodeId, u8),
    Scan,
}

#[derive(Debug)]
pub struct Reader {
    spec: FeedSpec,
    /// The newest ring version that the position is based on.
    ring: RingVersion,
    /// The replica count of the previous ring, while partitions move.
    previous_replicas: Option<u8>,
    polls_paused_until: Instant,
    /// The bucket's generation. `None` before the first step of a new reader.
    generation: Option<Generation>,
    logs: Logs,
    scan: Scan,
    gets: Gets,
    events: VecDeque<FeedEvent>,
    /// When a position was last reported, and the logs' update count at that time (`None` if updates were
    /// still pending).
    last_report: (Instant, Option<u64>),
    /// Whether the client has a position. It needs one as a baseline before it receives any changes.
    has_position: bool,
    /// How many changes the client has taken since the last position.
    unreported_events: usize,
    /// The last read error. Cleared once no source is stuck.
    last_error: Option<RequestError>,
    stalled_since: Option<Instant>,
}

impl Reader {
    pub fn new(spec: FeedSpec, start: FeedStart, ring: &Ring, now: Now) -> Self {
        let has_position = matches!(start, FeedStart::Position(_));
        let generation = if let FeedStart::Position(position) = &start {
            Some(position.generation)
        } else {
            None
        };
        let (ring, logs, scan) = match start {
            FeedStart::Beginning => (ring.version, Logs::attach(ring), Scan::full(ring.partitions)),
            FeedStart::Now => (ring.version, Logs::attach(ring), Scan::written_since(now.wall)),
            FeedStart::Position(position) => {
                (position.ring, Logs::resume(position.logs), Scan::resume(position.scan))
            }
        };
        Self {
            spec,
            ring,
            previous_replicas: None,
            polls_paused_until: Instant::default(),
            generation,
            logs,
            scan,
            gets: Gets::default(),
            events: VecDeque::new(),
            last_report: (now.instant, None),
            has_position,
            unreported_events: 0,
            last_error: None,
            stalled_since: None,
        }
    }

    /// Reports the changed members of a collection instead of the whole collection, when the logs identify
    /// them.
    pub const fn enable_member_events(&mut self) {
        self.gets.by_member = true;
    }

    /// Fails if the bucket was dropped, or the position is from another region. Call this before each step.
    pub fn check_view(&mut self, view: &View) -> Result<(), FeedError> {
        let change = view.transition.as_ref().filter(|change| !change.is_marked_settled());
        self.previous_replicas =
            change.and_then(|change| change.from().region(view.region)).map(Ring::current_replicas);
        if self.logs.nodes().any(|node| view.is_in_other_region(node)) {
            return Err(FeedError::OtherRegion);
        }
        let current = view.lifecycles.generation(&self.spec.bucket);
        match current.cmp(self.generation.get_or_insert(current)) {
            Ordering::Equal => Ok(()),
            Ordering::Greater => Err(FeedError::Dropped),
            Ordering::Less => Err(FeedError::OlderRing),
        }
    }

    /// Returns the operations to start. Call this after responses, and at [`Self::wake_at`].
    pub fn step(
        &mut self,
        now: Instant,
        ring: &Ring,
    ) -> Result<Vec<(OperationTag, Operation)>, FeedError> {
        self.check_progress(now, ring)?;
        let mut operations = Vec::new();
        if ring.version < self.ring {
            return Ok(operations);
        }
        let replicas = ring.current_replicas().min(self.previous_replicas.unwrap_or(u8::MAX));
        self.logs.set_replicas(replicas, self.ring, ring);
        self.ring = ring.version;
        for (source, unconfirmed) in self.gets.take_finished() {
            match source {
                Source::Log(node, shard) => self.logs.finish_page(now, node, shard, unconfirmed),
                Source::Scan => self.scan.finish_page(now, unconfirmed),
            }
        }
        self.logs.sync_with_ring(ring);
        self.logs.check_gaps()?;
        // Until all logs are polled, the position may turn out to be expired, and that error must precede any
        // event.
        if self.logs.all_polled() {
            self.report_position(now);
            self.scan.request_page(now, &self.spec, ring.partitions, &mut operations);
            self.gets.start_gets(&mut operations);
        }
        if now >= self.polls_paused_until || self.scan.is_done() {
            self.logs.poll(now, &self.spec, &mut operations);
        }
        Ok(operations)
    }

    pub fn wake_at(&self, now: Instant) -> Instant {
        self.logs.next_round(now)
    }

    pub fn on_response(&mut self, now: Instant, tag: OperationTag, response: ClientResult) {
        if let (OperationTag::Listing(_) | OperationTag::Get(_), Err(error)) = (&tag, &response) {
            self.last_error = Some(error.clone());
        }
        match (tag, response) {
            (OperationTag::Log(node, shard), Ok(Response::Changes(page))) => {
                let bucket = &self.spec.bucket;
                if let Some((keys, partitions)) = self.logs.on_page(now, node, shard, bucket, *page)
                {
                    // Redis subscribers can't resume, and a scan would announce unchanged keys to them.
                    if self.spec.may_resume {
                        self.scan.add(partitions);
                    }
                    self.gets.add(Source::Log(node, shard), keys);
                }
            }
            (OperationTag::Log(node, shard), Err(RequestError::Overloaded)) => {
                self.logs.on_overloaded(now, node, shard);
            }
            (OperationTag::Log(node, shard), _) => {
                self.logs.on_failure(now, node, shard);
            }
            (OperationTag::Listing(index), response) => {
                if matches!(response, Err(RequestError::Overloaded)) {
                    self.polls_paused_until = now.after(OVERLOAD_PAUSE);
                }
                let page = if let Ok(Response::List(page)) = response { Some(page) } else { None };
                if let Some(keys) = self.scan.on_listing(now, index, page, &self.spec) {
                    self.gets.add(Source::Scan, keys);
                }
            }
            (OperationTag::Get(key), Ok(Response::Get(response))) => {
                self.events.extend(self.gets.on_response(&key, Some(*response)));
            }
            (OperationTag::Get(key), _) => _ = self.gets.on_response(&key, None),
        }
    }

    /// Takes the next event for the client. The caller drains all events before each step, which bounds the
    /// queue.
    pub fn next_event(&mut self) -> Option<FeedEvent> {
        let event = self.events.pop_front()?;
        self.unreported_events += usize::from(!matches!(event, FeedEvent::Position { .. }));
        Some(event)
    }

    /// Emits the position as soon as changes stop, and periodically otherwise.
    fn report_position(&mut self, now: Instant) {
        let quiet_count = self.logs.quiet_update_count().filter(|_| self.scan.is_done());
        let (reported_at, reported_count) = self.last_report;
        let interval = match quiet_count {
            _ if !self.has_position || self.unreported_events >= POSITION_EVENTS => Duration::ZERO,
            Some(_) if quiet_count == reported_count => HEARTBEAT_INTERVAL,
            Some(_) => Duration::ZERO,
            // The first change after an idle period is usually the only one, so wait for it to finish.
            None if reported_count.is_some() => return self.last_report = (now, None),
            None => POSITION_INTERVAL,
        };
        if now < reported_at.after(interval) {
            return;
        }
        (self.last_report, self.has_position) = ((now, quiet_count), true);
        self.unreported_events = 0;
        let (logs, scan) = (self.logs.position(), self.scan.position());
        self.events.push_back(FeedEvent::Position {
            position: Position {
                ring: self.ring,
                generation: self.generation.unwrap_or_default(),
                logs,
                scan,
            },
            is_caught_up: self.scan.is_done() && self.logs.are_caught_up(),
            unreachable: self.logs.unreachable().collect(),
        });
    }

    fn check_progress(&mut self, now: Instant, ring: &Ring) -> Result<(), FeedError> {
        if !self.scan.is_stuck && !self.logs.is_any_stuck() {
            self.last_error = None;
        }
        let error = match &self.last_error {
            _ if ring.version < self.ring => FeedError::OlderRing,
            _ if self.logs.is_majority_unreachable() => FeedError::Isolated,
            Some(error) => FeedError::Unreadable(error.clone()),
            None => {
                self.stalled_since = None;
                return Ok(());
            }
        };
        let since = *self.stalled_since.get_or_insert(now);
        if now.since(since) > STALL_TIMEOUT { Err(error) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
