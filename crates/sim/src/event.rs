//! The events of a simulated cluster, and how they appear in a trace.

use std::fmt;

use stator_core::membership::MembershipMessage;
use stator_core::membership::effect::SaveId;
use stator_core::object::{ObjectKey, StrongState};
use stator_core::protocol::effect::Input;
use stator_core::protocol::message::{AckStage, ReadResponse, ShardMessage};
use stator_core::protocol::request::{
    ClientRequest, ClientResult, Operation, Response, StrongOutcome,
};
use stator_core::strong::{PaxosRequest, PaxosResponse};
use stator_core::time::Instant;

use crate::faults::{FaultKind, name_of};
use crate::network::Direction;
use crate::payload::CallId;
use stator_core::identity::NodeId;
use stator_core::ring::StagedChange;

/// A node's process: the node, and which of its starts. Events for one process never reach a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    /// The index of the node.
    pub node: usize,
    /// The number of the start.
    pub boot: u64,
}

/// An operator's action at some node.
#[derive(Clone, Debug)]
pub enum Act {
    Stage {
        node: NodeId,
        change: StagedChange,
    },
    /// Commits the planned ring.
    Commit,
    /// Discards the staged changes.
    Discard,
    /// Continues without a majority that is gone for ever.
    Recover,
    /// Stops a node that has left.
    StopWhoLeft(usize),
    /// Makes sure that the cluster waits for no node that will not return.
    TidyUp,
    /// Creates, changes or removes a user.
    ChangeUsers,
    /// Drops a bucket, or makes a database strong.
    ChangeBuckets,
}

#[derive(Debug)]
pub enum Event {
    /// A shard takes a turn.
    Turn {
        at: Process,
        shard: u8,
        input: Box<Input>,
        /// The process that sent the input, if it is a frame.
        from: Option<Process>,
    },
    /// A client's next call is due.
    Think(usize),
    /// A call reaches its node.
    Arrive {
        call: CallId,
        /// The index of the node.
        node: usize,
        request: Box<ClientRequest>,
    },
    /// An answer reaches its client.
    Answer(CallId, Box<ClientResult>),
    /// The client's connection breaks.
    ConnectionLost(CallId),
    /// The client stops waiting.
    Patience(CallId),
    /// The store writer has committed.
    Committed(Process),
    /// The store writer has synced.
    Synced(Process),
    /// A client's next call for a strong key is due.
    StrongThink(usize),
    /// An answer about a strong key reaches its client.
    StrongAnswer(u64, Box<ClientResult>),
    /// A client stops waiting for an answer about a strong key.
    StrongPatience(u64),
    /// A client of typed objects makes its next call.
    TypedThink(usize),
    /// A client sends its next Redis command.
    CommandThink(usize),
    /// A client of buckets that are dropped makes its next call.
    LifecycleThink(usize),
    /// A client creates a session that will expire.
    BeginSession,
    /// The sleep of a task is over.
    TaskWakes(u64),
    /// A task's client waits no longer for this request.
    TaskTimeout(u64),
    /// The next step of a backup is due.
    BackUp,
    /// The next step of a consumer of the change feed is due.
    Consume(usize),
    /// A node checks its connection to a peer.
    CheckLink(Direction),
    /// A node's failure detector judges a peer.
    Detect(Direction),
    /// A fault strikes, and will strike again.
    Strike(FaultKind),
    /// A direction of the network is cut.
    Cut(Direction, Instant),
    /// A suspended process continues, or a slow one recovers its speed.
    Recover(usize),
    /// A process dies, and its store is put back to the snapshot that was taken while it ran.
    RollBack(Process),
    /// A node stops cleanly, once it has nothing unsynced.
    Stop(Process),
    /// A node is started.
    Start(usize),
    /// A message between membership machines arrives.
    Gossip {
        from: Process,
        to: Process,
        message: Box<MembershipMessage>,
    },
    /// What a membership machine has saved is on disk.
    Saved(Process, SaveId),
    /// A membership machine's timer fires.
    Tick(Process, Instant),
    Operate(Act),
}

impl Event {
    /// A turn that no peer's frame causes.
    pub fn turn(at: Process, shard: u8, input: Input) -> Self {
        Self::Turn { at, shard, input: Box::new(input), from: None }
    }
}

/// Displays an event in one short line, without the bytes of values.
#[derive(Debug)]
pub struct Line<'a>(pub &'a Event);

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Event::Turn { at, shard, input, from } => {
                write!(f, "n{}.{}/{shard} ", at.node + 1, at.boot)?;
                if let Some(from) = from {
                    write!(f, "from n{}.{} ", from.node + 1, from.boot)?;
                }
                show_input(input, f)
            }
            Event::Arrive { call, node, request } => {
                write!(f, "call #{} reaches n{}: ", call.0, node + 1)?;
                show_operation(&request.operation, f)
            }
            Event::Answer(call, reply) => {
                write!(f, "call #{} is answered: ", call.0)?;
                show_reply(reply, f)
            }
            Event::Think(client) => write!(f, "client {client} goes on"),
            Event::StrongThink(client) => write!(f, "client {client} of strong keys goes on"),
            Event::StrongAnswer(number, reply) => {
                write!(f, "request {number} is answered: ")?;
                show_reply(reply, f)
            }
            Event::StrongPatience(number) => write!(f, "request {number} is waited for no longer"),
            Event::ConnectionLost(call) => write!(f, "call #{} loses its connection", call.0),
            Event::Patience(call) => write!(f, "call #{} is waited for no longer", call.0),
            Event::Committed(at) => write!(f, "n{}.{} has committed", at.node + 1, at.boot),
            Event::Synced(at) => write!(f, "n{}.{} has synced", at.node + 1, at.boot),
            Event::CheckLink(way) => write!(f, "n{} looks at n{}", way.from + 1, way.to + 1),
            Event::Detect(way) => write!(f, "n{} judges n{}", way.from + 1, way.to + 1),
            Event::Strike(kind) => write!(f, "fault {}", name_of(kind)),
            Event::Cut(way, until) => {
                write!(f, "n{} to n{} is cut until {}", way.from + 1, way.to + 1, Clock(*until))
            }
            Event::Recover(node) => write!(f, "n{} recovers", node + 1),
            Event::RollBack(at) => {
                write!(f, "n{}.{} is put back to a snapshot", at.node + 1, at.boot)
            }
            Event::Stop(at) => write!(f, "n{}.{} stops", at.node + 1, at.boot),
            Event::Start(node) => write!(f, "n{} is started", node + 1),
            Event::Gossip { from, to, message } => {
                write!(f, "n{}.{} from n{}.{} ", to.node + 1, to.boot, from.node + 1, from.boot)?;
                write!(f, "{}", Kind(message))
            }
            Event::Saved(at, id) => write!(f, "n{}.{} has saved {}", at.node + 1, at.boot, id.0),
            Event::Tick(at, _) => write!(f, "n{}.{} is woken", at.node + 1, at.boot),
            Event::Operate(act) => write!(f, "an operator: {act:?}"),
            Event::TypedThink(client) => write!(f, "client {client} of typed objects goes on"),
            Event::BeginSession => write!(f, "a session begins"),
            Event::LifecycleThink(client) => {
                write!(f, "client {client} of dropped buckets goes on")
            }
            Event::CommandThink(client) => write!(f, "client {client} of Redis goes on"),
            Event::TaskWakes(wait) => write!(f, "the sleep {wait:x} ends"),
            Event::TaskTimeout(wait) => write!(f, "the wait for request {wait:x} ends"),
            Event::Consume(consumer) => write!(f, "consumer {consumer} goes on"),
            Event::BackUp => write!(f, "a backup goes on"),
        }
    }
}

/// Displays the kind of a membership message, and what it says about rings.
struct Kind<'a>(&'a MembershipMessage);

impl fmt::Display for Kind<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            MembershipMessage::Heartbeat { sequence, .. } => write!(f, "heartbeat {sequence}"),
            MembershipMessage::Probe { .. } => write!(f, "probe"),
            MembershipMessage::Digest(digest) => write!(f, "digest, ring {:?}", digest.ring),
            MembershipMessage::Delta { facts, .. } | MembershipMessage::Push { facts, .. } => {
                let ring = facts.ring.as_ref().map(|ring| ring.version);
                let said = facts.nodes.iter().map(|(node, fact)| (node, fact.version.sequence));
                let said: Vec<_> = said.collect();
                write!(f, "facts: ring {ring:?}, {:?}, of {said:?}", facts.change.settled)
            }
            MembershipMessage::PushAck { number } => write!(f, "has what push {number} told"),
            MembershipMessage::Register { base, message } => {
                let kind = format!("{message:?}");
                let kind = kind.split([' ', '(']).next().unwrap_or_default();
                write!(f, "{kind} after ring {}", base.0)
            }
        }
    }
}

/// Displays simulated time in seconds.
#[derive(Clone, Copy, Debug)]
pub struct Clock(pub Instant);

impl fmt::Display for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.0.as_micros();
        write!(f, "{}.{:06}", micros / 1_000_000, micros % 1_000_000)
    }
}

fn show_input(input: &Input, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match input {
        Input::Client(request) => show_operation(&request.operation, f),
        Input::Peer { message, .. } => show_message(message, f),
        Input::NotSent { to, message } => {
            write!(f, "not sent to {to}: ")?;
            show_message(message, f)
        }
        Input::View(view) => write!(f, "suspects {:?}", view.suspected),
        other => write!(f, "{other:?}"),
    }
}

fn show_operation(operation: &Operation, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match operation {
        Operation::Get { key, quorum, .. } => write!(f, "get {} {}", Short(key), Quorum(quorum)),
        Operation::Delete { key, quorum } => write!(f, "delete {} {}", Short(key), Quorum(quorum)),
        Operation::Keys(order) => write!(f, "keys of {} after {:?}", order.node, order.after),
        Operation::Changes(order) => write!(f, "changes of {} after {:?}", order.node, order.after),
        Operation::List(order) => write!(f, "list {:?}", order.partition),
        Operation::Strong(order) => write!(f, "{} {:?}", Short(&order.key), order.work),
        Operation::Put(order) => {
            let context = if order.context.is_some() { "with" } else { "without" };
            let quorum = Quorum(&order.quorum);
            write!(f, "put {} {context} a context {quorum}", Short(&order.key))
        }
    }
}

/// Displays a key, cut if it is long.
#[derive(Clone, Copy, Debug)]
pub struct Short<'a>(pub &'a ObjectKey);

impl fmt::Display for Short<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.key().as_bytes().len() < 60 {
            return write!(f, "{}", self.0);
        }
        write!(f, "{:.60}…", self.0.to_string())
    }
}

struct Quorum<'a>(&'a stator_core::quorum::QuorumOptions);

impl fmt::Display for Quorum<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let asked = self.0;
        let levels =
            [("r", asked.r), ("pr", asked.pr), ("w", asked.w), ("pw", asked.pw), ("dw", asked.dw)];
        for (name, level) in levels {
            if let Some(level) = level {
                write!(f, "{name}={level} ")?;
            }
        }
        match asked.mode {
            Some(mode) => write!(f, "{mode:?}"),
            None => Ok(()),
        }
    }
}

/// Writes a short form of a frame.
pub(crate) fn show_message(message: &ShardMessage, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match message {
        ShardMessage::Replicate { request, key, state, .. } => {
            let (key, state) = (Short(key), Print(state.as_bytes()));
            write!(f, "Replicate {:x} {key} {state}", request.to_bits())
        }
        ShardMessage::Replicated { request, stage, .. } => match stage {
            Ok(AckStage::Durable) => write!(f, "Replicated {:x} durably", request.to_bits()),
            Ok(AckStage::Received) => write!(f, "Replicated {:x} in memory", request.to_bits()),
            Err(why) => write!(f, "Replicated {:x} refused: {why:?}", request.to_bits()),
        },
        ShardMessage::Read { request, key, kind, .. } => {
            write!(f, "Read {:x} {} {kind:?}", request.to_bits(), Short(key))
        }
        ShardMessage::ReadResponse { request, response: answer, .. } => {
            write!(f, "ReadAnswered {:x} ", request.to_bits())?;
            match answer {
                ReadResponse::State(Some(state)) => write!(f, "{}", Print(state.as_bytes())),
                other => write!(f, "{other:?}"),
            }
        }
        ShardMessage::ForwardPut { request, body: asked, remaining, .. } => {
            let key = Short(&asked.key);
            write!(f, "ForwardPut {:x} {key} {remaining:?} left", request.to_bits())
        }
        ShardMessage::PutResponse { request, result } => {
            write!(f, "PutAnswered {:x} ", request.to_bits())?;
            match result {
                Ok(reply) => write!(f, "{:?}", reply.replicas),
                Err(error) => write!(f, "{error}"),
            }
        }
        ShardMessage::Paxos { request, number, key, body: question, .. } => {
            write!(f, "AskStrong {:x}.{number} {} ", request.to_bits(), Short(key))?;
            match &**question {
                PaxosRequest::Accept { state, next } => {
                    write!(f, "Accept {}, {next:?}", Strong(&state.decode().unwrap_or_default()))
                }
                PaxosRequest::Copy(state) => {
                    write!(f, "Copy {}", Strong(&state.decode().unwrap_or_default()))
                }
                other => write!(f, "{other:?}"),
            }
        }
        ShardMessage::PaxosResponse { request, number, response: answer, .. } => {
            write!(f, "StrongAnswered {:x}.{number} ", request.to_bits())?;
            match &**answer {
                Ok(PaxosResponse::State { state, is_durable: true }) => {
                    write!(f, "{}", Strong(state))
                }
                Ok(PaxosResponse::State { state, .. }) => write!(f, "{} in memory", Strong(state)),
                other => write!(f, "{other:?}"),
            }
        }
        ShardMessage::StrongResponse { request, result } => {
            write!(f, "StrongReplied {:x} ", request.to_bits())?;
            match &**result {
                Ok(reply) => show_strong(reply, f),
                Err(error) => write!(f, "{error}"),
            }
        }
        other => write!(f, "{other:?}"),
    }
}

fn show_strong(reply: &StrongOutcome, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match reply {
        StrongOutcome::State(state) => write!(f, "{}", Strong(state)),
        StrongOutcome::Refused(why, state) => write!(f, "{why:?}: {}", Strong(state)),
        StrongOutcome::Duplicate { .. } => write!(f, "{reply:?}"),
    }
}

fn show_reply(reply: &ClientResult, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match reply {
        Ok(Response::Get(got)) => {
            write!(f, "{} versions, digest {}", got.state.siblings().len(), got.digest)
        }
        Ok(Response::Put(reply)) => write!(f, "{:?}", reply.replicas),
        Ok(Response::Keys(page)) => write!(f, "{} keys in order", page.entries.len()),
        Ok(Response::Changes(page)) => write!(f, "{} changes", page.entries.len()),
        Ok(Response::List(page)) => write!(f, "{} keys", page.entries.len()),
        Ok(Response::Strong(done)) => show_strong(&done.outcome, f),
        Err(error) => write!(f, "{error}"),
    }
}

/// Displays a strong key's state without its value and all but the last of the writes that it remembers.
struct Strong<'a>(&'a StrongState);

impl fmt::Display for Strong<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StrongState { ballot, version, fence, recent, .. } = self.0;
        let (writes, last) = (recent.len(), recent.last().map(|write| write.id));
        write!(f, "version {version} of {ballot:?}, fence {fence}, {writes} writes up to {last:?}")
    }
}

/// Displays the fingerprint of an encoded state: its length, and a hash of it, or of both ends if it is
/// long.
struct Print<'a>(&'a [u8]);

impl fmt::Display for Print<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.0;
        let ends = bytes.len().min(512);
        let mut hasher = blake3::Hasher::new();
        hasher.update(&bytes[..ends]).update(&bytes[bytes.len() - ends..]);
        let hash = hasher.finalize();
        write!(f, "{}B:{}", bytes.len(), &hash.to_hex()[..12])
    }
}
