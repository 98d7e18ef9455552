//! A reader of the change feed (rule 23). It runs on the node to which its client is connected, and all that must outlive
//! it is in its [`Position`].
//!
//! ```text
//! the change logs of all members  -> keys that have changed -+
//!      | partitions that were filled, or gaps in a log       +-> an ordinary get of each -> the client
//! a scan of these partitions      -> all of their keys ------+
//! ```
//!
//! Why the client ends up with every key's final state: every replica logs that state when it gets it. When the last one
//! does, any get returns it. An earlier get may return an older state, but then a replica is behind, and will log the key
//! again. If it never does, because it has left or lost its data, its successor logs the whole partition.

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
use crate::lifecycle::Lifecycles;
use crate::object::{BucketName, Generation, ObjectKey};
use crate::protocol::request::{ClientReply, Done, GetReply, Operation, RequestError};
use crate::ring::{Ring, RingVersion};
use crate::time::{Instant, Now};

/// How often the client gets its position while keys keep changing.
const POSITION_EVERY: Duration = Duration::from_secs(1);
/// How often it gets its position while nothing changes, as a sign of life.
pub const HEARTBEAT: Duration = Duration::from_secs(10);
/// After this long without progress, the client should try another node.
const PATIENCE: Duration = Duration::from_secs(10);

/// What a reader is interested in.
#[derive(Clone, Debug)]
pub struct Watched {
    pub bucket: BucketName,
    pub prefix: Bytes,
    /// Whether the client may return with its position.
    pub may_resume: bool,
}

/// Where a reader begins.
#[derive(Clone, Debug)]
pub enum Since {
    /// With all objects that exist.
    Beginning,
    Now,
    Position(Position),
}

#[derive(Clone, Debug)]
pub enum FeedEvent {
    /// The state of a key that may have changed.
    Changed(ObjectKey, GetReply),
    /// The head of a collection, and the names of members that may have changed. Only after [`Reader::by_member`].
    Members(ObjectKey, GetReply, Vec<Bytes>),
    /// The client can continue from here once it has processed all earlier events.
    Position {
        position: Position,
        /// Whether it has got all changes from before this reader began, except those that only unreachable nodes have.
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
        "this node knows only an older ring or bucket than the position: continue on another node"
    )]
    OlderRing,
    #[error("changed keys can't be read ({0}). Continue from your last position")]
    Unreadable(RequestError),
}

/// What an operation is for. The caller returns it with the reply.
#[derive(Clone, Debug)]
pub enum Asked {
    Page(Source),
    Get(ObjectKey),
}

/// Where keys come from. Each source works on one page at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The log of a node's shard.
    Log(NodeId, u8),
    Scan,
}

#[derive(Debug)]
pub struct Reader {
    watched: Watched,
    /// The newest ring by which the position was made.
    ring: RingVersion,
    /// That of the bucket; none before the first step of a new reader.
    generation: Option<Generation>,
    logs: Logs,
    scan: Scan,
    gets: Gets,
    events: VecDeque<FeedEvent>,
    /// When the client last got a position, and the logs' activity at which it got one that covers everything.
    reported: (Instant, Option<u64>),
    /// Whether the client has a position. Without one, it could not account for the changes that it gets.
    has_position: bool,
    /// Why a read has last failed, as long as a source gets no further.
    failure: Option<RequestError>,
    stalled_since: Option<Instant>,
}

impl Reader {
    pub fn new(watched: Watched, since: Since, ring: &Ring, now: Now) -> Self {
        let has_position = matches!(since, Since::Position(_));
        let generation = if let Since::Position(at) = &since { Some(at.generation) } else { None };
        let (ring, logs, scan) = match since {
            Since::Beginning => (ring.version, Logs::attach(ring), Scan::of_all(ring.partitions)),
            Since::Now => (ring.version, Logs::attach(ring), Scan::written_since(now.wall)),
            Since::Position(at) => (at.ring, Logs::resume(at.logs), Scan::resume(at.scan)),
        };
        Self {
            watched,
            ring,
            generation,
            logs,
            scan,
            gets: Gets::default(),
            events: VecDeque::new(),
            reported: (now.instant, None),
            has_position,
            failure: None,
            stalled_since: None,
        }
    }

    /// Reports the changed members of a collection instead of all of it, as far as the logs name them.
    pub const fn by_member(&mut self) {
        self.gets.by_member = true;
    }

    /// Ends the feed if its bucket was dropped. To be called before each step.
    pub fn check_generation(&mut self, lifecycles: &Lifecycles) -> Result<(), FeedError> {
        let current = lifecycles.generation(&self.watched.bucket);
        match current.cmp(self.generation.get_or_insert(current)) {
            Ordering::Equal => Ok(()),
            Ordering::Greater => Err(FeedError::Dropped),
            Ordering::Less => Err(FeedError::OlderRing),
        }
    }

    /// The operations to begin now. To be called after answers, and at [`Self::wake_at`].
    pub fn step(
        &mut self,
        now: Instant,
        ring: &Ring,
    ) -> Result<Vec<(Asked, Operation)>, FeedError> {
        self.check_progress(now, ring)?;
        let mut asks = Vec::new();
        if ring.version < self.ring {
            return Ok(asks);
        }
        self.ring = ring.version;
        for (source, unconfirmed) in self.gets.take_finished() {
            match source {
                Source::Log(node, shard) => self.logs.finished(now, (node, shard), unconfirmed),
                Source::Scan => self.scan.finished(now, unconfirmed),
            }
        }
        self.logs.follow(ring);
        self.logs.settle_gaps(ring)?;
        // Until then the position may prove too old, and that error must precede any event.
        if self.logs.were_all_asked() {
            self.report(now);
            asks.extend(self.scan.ask(now, &self.watched, ring.partitions));
            self.gets.ask(&mut asks);
        }
        self.logs.ask(now, &self.watched, &mut asks);
        Ok(asks)
    }

    pub fn wake_at(&self, now: Instant) -> Instant {
        self.logs.next_round(now)
    }

    pub fn answered(&mut self, now: Instant, asked: Asked, reply: ClientReply) {
        if let (Asked::Page(Source::Scan) | Asked::Get(_), Err(error)) = (&asked, &reply) {
            self.failure = Some(error.clone());
        }
        match (asked, reply) {
            (Asked::Page(source @ Source::Log(node, shard)), Ok(Done::Changes(page))) => {
                let bucket = &self.watched.bucket;
                if let Some((keys, partitions)) =
                    self.logs.answered(now, (node, shard), bucket, *page)
                {
                    // Redis subscribers can't resume, and a scan would announce unchanged keys to them.
                    if self.watched.may_resume {
                        self.scan.add(partitions);
                    }
                    self.gets.add(source, keys);
                }
            }
            (Asked::Page(Source::Log(node, shard)), Err(RequestError::Overloaded)) => {
                self.logs.not_asked(now, (node, shard));
            }
            (Asked::Page(Source::Log(node, shard)), _) => self.logs.failed(now, (node, shard)),
            (Asked::Page(Source::Scan), Ok(Done::Listed(page))) => {
                self.gets.add(Source::Scan, self.scan.answered(page, &self.watched));
            }
            (Asked::Page(Source::Scan), _) => self.scan.failed(now),
            (Asked::Get(key), Ok(Done::Got(reply))) => {
                self.events.extend(self.gets.answered(&key, Some(*reply)));
            }
            (Asked::Get(key), _) => _ = self.gets.answered(&key, None),
        }
    }

    /// The next event for the client. The caller takes all of them before the next step, which bounds their number.
    pub fn next_event(&mut self) -> Option<FeedEvent> {
        self.events.pop_front()
    }

    /// Gives the client its position: when changes have come to an end, and otherwise now and then.
    fn report(&mut self, now: Instant) {
        let quiet = self.logs.quiet_at().filter(|_| self.scan.is_done());
        let (at, covered) = self.reported;
        let pause = match quiet {
            _ if !self.has_position => Duration::ZERO,
            Some(_) if quiet == covered => HEARTBEAT,
            Some(_) => Duration::ZERO,
            // The first change after a quiet time is usually the only one.
            None if covered.is_some() => return self.reported = (now, None),
            None => POSITION_EVERY,
        };
        if now < at.after(pause) {
            return;
        }
        (self.reported, self.has_position) = ((now, quiet), true);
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
            self.failure = None;
        }
        let obstacle = match &self.failure {
            _ if ring.version < self.ring => FeedError::OlderRing,
            _ if self.logs.are_mostly_unreachable() => FeedError::Isolated,
            Some(error) => FeedError::Unreadable(error.clone()),
            None => {
                self.stalled_since = None;
                return Ok(());
            }
        };
        let since = *self.stalled_since.get_or_insert(now);
        if now.since(since) > PATIENCE { Err(obstacle) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
