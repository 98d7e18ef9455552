//! The events of a simulated cluster, and how they appear in a trace.

use std::fmt;

use stator_core::identity::NodeId;
use stator_core::membership::MembershipMessage;
use stator_core::membership::effect::SaveId;
use stator_core::object::{ObjectKey, StrongState};
use stator_core::protocol::effect::Input;
use stator_core::protocol::message::{AckStage, ReadResponse, ShardMessage};
use stator_core::protocol::request::{
    ClientRequest, ClientResult, Operation, Response, StrongOutcome,
};
use stator_core::ring::StagedChange;
use stator_core::strong::{PaxosRequest, PaxosResponse};
use stator_core::time::Instant;

use crate::faults::{FaultKind, name_of};
use crate::network::Direction;
use crate::payload::CallId;

/// One incarnation of a node. Events addressed to it never reach a later incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    /// The index of the node.
    pub node: usize,
    /// The node's boot number.
    pub boot: u64,
}

/// An operator's action at some node.
#[derive(Clone, Debug)]
pub enum OperatorAction {
    Stage {
        node: NodeId,
        change: StagedChange,
    },
    /// Commits the planned ring.
    Commit,
    /// Discards the staged changes.
    Discard,
    /// Forces recovery after a majority is permanently lost.
    Recover,
    Cancel,
    /// Stops a node that has left.
    StopDeparted(usize),
    /// Ensures that the cluster isn't waiting for a node that will never return.
    CleanUp,
    /// Creates, changes or removes a user.
    ChangeUsers,
    /// Drops a bucket, or makes a database strong.
    ChangeBuckets,
}

#[derive(Debug)]
pub enum Event {
    /// A shard processes an input.
    Step {
        process: Process,
        shard: u8,
        input: Box<Input>,
        /// The process that sent the input, if it is a frame.
        from: Option<Process>,
    },
    /// A client's next call is due.
    NextCall(usize),
    /// A call reaches its node.
    Arrive {
        call: CallId,
        /// The index of the node.
        node: usize,
        request: Box<ClientRequest>,
    },
    /// A response reaches its client.
    Response(CallId, Box<ClientResult>),
    /// The client's connection breaks.
    ConnectionLost(CallId),
    /// The client stops waiting.
    ClientTimeout(CallId),
    /// The store writer has committed.
    Committed(Process),
    /// The store writer has synced.
    Synced(Process),
    /// A client's next call for a strong key is due.
    NextStrongCall(usize),
    /// A response for a strong key reaches its client.
    StrongResponse(u64, Box<ClientResult>),
    /// A client's request for a strong key times out.
    StrongTimeout(u64),
    /// A client of typed objects makes its next call.
    NextTypedCall(usize),
    /// A client sends its next Redis command.
    NextCommand(usize),
    /// A client that pipelines looks for its replies.
    PollPipeline(usize),
    /// A client of the bucket lifecycle workload makes its next call.
    NextLifecycleCall(usize),
    /// A client creates a session that will expire.
    StartSession,
    /// Several clients begin to share a collection.
    StartEpisode,
    /// A sleeping task wakes up.
    WakeTask(u64),
    /// A task's request times out.
    TaskTimeout(u64),
    /// The next step of a backup is due.
    BackupStep,
    /// An episode of the operator's tools begins.
    StartTool,
    /// A tool's request, or the end of its sleep, is due.
    ToolJob(u64),
    /// A change feed consumer takes its next step.
    Consume(usize),
    /// A node checks its connection to a peer.
    CheckLink(Direction),
    /// A node's failure detector evaluates a peer.
    Detect(Direction),
    /// A recurring fault is injected.
    InjectFault(FaultKind),
    /// A link is cut in one direction until the given time.
    Cut(Direction, Instant),
    /// A suspended process resumes, or a slow one returns to normal speed.
    Recover(usize),
    /// A process dies, and its store is rolled back to a snapshot taken while it ran.
    RollBack(Process),
    /// A node stops cleanly once all its writes are synced.
    Stop(Process),
    /// An operator upgrades a node to the current release.
    Upgrade(usize),
    /// A node is started.
    Start(usize),
    /// A message between membership machines arrives.
    Gossip {
        from: Process,
        to: Process,
        message: Box<MembershipMessage>,
    },
    /// A membership save becomes durable.
    Saved(Process, SaveId),
    /// A membership machine's timer fires.
    Tick(Process, Instant),
    Operate(OperatorAction),
}

impl Event {
    /// Creates a step event for a local input, as opposed to a peer's frame.
    pub fn step(process: Process, shard: u8, input: Input) -> Self {
        Self::Step { process, shard, input: Box::new(input), from: None }
    }
}

/// Displays an event in one short line, without the bytes of values.
#[derive(Debug)]
pub struct DisplayEvent<'a>(pub &'a Event);

impl fmt::Display for DisplayEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Event::Step { process, shard, input, from } => {
                write!(f, "n{}.{}/{shard} ", process.node + 1, process.boot)?;
                if let Some(from) = from {
                    write!(f, "from n{}.{} ", from.node + 1, from.boot)?;
                }
                fmt_input(input, f)
            }
            Event::Arrive { call, node, request } => {
                write!(f, "call #{} reaches n{}: ", call.0, node + 1)?;
                fmt_operation(&request.operation, f)
            }
            Event::Response(call, response) => {
                write!(f, "call #{} is answered: ", call.0)?;
                fmt_result(response, f)
            }
            Event::NextCall(client) => write!(f, "client {client} continues"),
            Event::NextStrongCall(client) => write!(f, "client {client} of strong keys continues"),
            Event::StrongResponse(number, response) => {
                write!(f, "request {number} is answered: ")?;
                fmt_result(response, f)
            }
            Event::StrongTimeout(number) => write!(f, "request {number} times out"),
            Event::ConnectionLost(call) => write!(f, "call #{} loses its connection", call.0),
            Event::ClientTimeout(call) => write!(f, "call #{} times out", call.0),
            Event::Committed(process) => {
                write!(f, "n{}.{} has committed", process.node + 1, process.boot)
            }
            Event::Synced(process) => {
                write!(f, "n{}.{} has synced", process.node + 1, process.boot)
            }
            Event::CheckLink(direction) => {
                write!(f, "n{} checks its link to n{}", direction.from + 1, direction.to + 1)
            }
            Event::Detect(direction) => {
                write!(f, "n{} evaluates n{}", direction.from + 1, direction.to + 1)
            }
            Event::InjectFault(kind) => write!(f, "fault {}", name_of(kind)),
            Event::Cut(direction, until) => {
                write!(
                    f,
                    "n{} to n{} is cut until {}",
                    direction.from + 1,
                    direction.to + 1,
                    DisplayTime(*until)
                )
            }
            Event::Recover(node) => write!(f, "n{} recovers", node + 1),
            Event::RollBack(process) => {
                write!(f, "n{}.{} is rolled back to a snapshot", process.node + 1, process.boot)
            }
            Event::Stop(process) => write!(f, "n{}.{} stops", process.node + 1, process.boot),
            Event::Upgrade(node) => write!(f, "n{} is upgraded", node + 1),
            Event::Start(node) => write!(f, "n{} is started", node + 1),
            Event::Gossip { from, to, message } => {
                write!(f, "n{}.{} from n{}.{} ", to.node + 1, to.boot, from.node + 1, from.boot)?;
                write!(f, "{}", DisplayGossip(message))
            }
            Event::Saved(process, id) => {
                write!(f, "n{}.{} has saved {}", process.node + 1, process.boot, id.0)
            }
            Event::Tick(process, _) => write!(f, "n{}.{} is woken", process.node + 1, process.boot),
            Event::Operate(action) => write!(f, "an operator: {action:?}"),
            Event::NextTypedCall(client) => write!(f, "client {client} of typed objects continues"),
            Event::StartSession => write!(f, "a session begins"),
            Event::StartEpisode => write!(f, "an episode begins"),
            Event::NextLifecycleCall(client) => {
                write!(f, "client {client} of dropped buckets continues")
            }
            Event::NextCommand(client) => write!(f, "client {client} of Redis continues"),
            Event::PollPipeline(client) => write!(f, "client {client} of pipelines continues"),
            Event::WakeTask(wait) => write!(f, "the sleep {wait:x} ends"),
            Event::TaskTimeout(wait) => write!(f, "the wait for request {wait:x} ends"),
            Event::Consume(consumer) => write!(f, "consumer {consumer} continues"),
            Event::StartTool => write!(f, "an episode of the tools begins"),
            Event::ToolJob(number) => write!(f, "job {number} of the tools is due"),
            Event::BackupStep => write!(f, "a backup continues"),
        }
    }
}

/// Displays a membership message's kind and ring information.
struct DisplayGossip<'a>(&'a MembershipMessage);

impl fmt::Display for DisplayGossip<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            MembershipMessage::Heartbeat { sequence, .. } => write!(f, "heartbeat {sequence}"),
            MembershipMessage::Probe { .. } => write!(f, "probe"),
            MembershipMessage::Digest(digest) => write!(f, "digest, ring {:?}", digest.ring),
            MembershipMessage::Delta { facts, .. } | MembershipMessage::Push { facts, .. } => {
                let ring = facts.ring.as_ref().map(|ring| ring.version);
                let versions = facts.nodes.iter().map(|(node, fact)| (node, fact.version.sequence));
                let versions: Vec<_> = versions.collect();
                write!(f, "facts: ring {ring:?}, {:?}, of {versions:?}", facts.change.settled)
            }
            MembershipMessage::PushAck { number } => write!(f, "ack of push {number}"),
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
pub struct DisplayTime(pub Instant);

impl fmt::Display for DisplayTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.0.as_micros();
        write!(f, "{}.{:06}", micros / 1_000_000, micros % 1_000_000)
    }
}

fn fmt_input(input: &Input, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match input {
        Input::Client(request) => fmt_operation(&request.operation, f),
        Input::Peer { message, .. } => fmt_message(message, f),
        Input::NotSent { to, message } => {
            write!(f, "not sent to {to}: ")?;
            fmt_message(message, f)
        }
        Input::View(view) => write!(f, "suspects {:?}", view.suspected),
        other => write!(f, "{other:?}"),
    }
}

fn fmt_operation(operation: &Operation, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match operation {
        Operation::Get { key, quorum, .. } => {
            write!(f, "get {} {}", DisplayKey(key), DisplayQuorum(quorum))
        }
        Operation::Delete { key, quorum, .. } => {
            write!(f, "delete {} {}", DisplayKey(key), DisplayQuorum(quorum))
        }
        Operation::Keys(request) => write!(f, "keys of {} after {:?}", request.node, request.after),
        Operation::Changes(request) => {
            write!(f, "changes of {} after {:?}", request.node, request.after)
        }
        Operation::List(request) => write!(f, "list {:?}", request.partition),
        Operation::Strong(request) => write!(f, "{} {:?}", DisplayKey(&request.key), request.work),
        Operation::Put(request) => {
            let context = if request.context.is_some() { "with" } else { "without" };
            let quorum = DisplayQuorum(&request.quorum);
            write!(f, "put {} {context} a context {quorum}", DisplayKey(&request.key))
        }
    }
}

/// Displays a key, truncated if it is long.
#[derive(Clone, Copy, Debug)]
pub struct DisplayKey<'a>(pub &'a ObjectKey);

impl fmt::Display for DisplayKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.key().as_bytes().len() < 60 {
            return write!(f, "{}", self.0);
        }
        write!(f, "{:.60}…", self.0.to_string())
    }
}

struct DisplayQuorum<'a>(&'a stator_core::quorum::QuorumSettings);

impl fmt::Display for DisplayQuorum<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quorum = self.0;
        let levels = [
            ("r", quorum.r),
            ("pr", quorum.pr),
            ("w", quorum.w),
            ("pw", quorum.pw),
            ("dw", quorum.dw),
        ];
        for (name, level) in levels {
            if let Some(level) = level {
                write!(f, "{name}={level} ")?;
            }
        }
        match quorum.mode {
            Some(mode) => write!(f, "{mode:?}"),
            None => Ok(()),
        }
    }
}

/// Writes a short form of a frame.
pub(crate) fn fmt_message(message: &ShardMessage, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match message {
        ShardMessage::Replicate { request, key, state, .. } => {
            let (key, state) = (DisplayKey(key), DisplayFingerprint(state.as_bytes()));
            write!(f, "Replicate {:x} {key} {state}", request.to_bits())
        }
        ShardMessage::Replicated { request, stage, .. } => match stage {
            Ok(AckStage::Durable) => write!(f, "Replicated {:x} durably", request.to_bits()),
            Ok(AckStage::Received) => write!(f, "Replicated {:x} in memory", request.to_bits()),
            Err(reason) => write!(f, "Replicated {:x} refused: {reason:?}", request.to_bits()),
        },
        ShardMessage::Read { request, key, kind, .. } => {
            write!(f, "Read {:x} {} {kind:?}", request.to_bits(), DisplayKey(key))
        }
        ShardMessage::ReadResponse { request, response, .. } => {
            write!(f, "ReadAnswered {:x} ", request.to_bits())?;
            match response {
                ReadResponse::State(Some(state)) => {
                    write!(f, "{}", DisplayFingerprint(state.as_bytes()))
                }
                other => write!(f, "{other:?}"),
            }
        }
        ShardMessage::ForwardPut { request, body, remaining, .. } => {
            let key = DisplayKey(&body.key);
            write!(f, "ForwardPut {:x} {key} {remaining:?} left", request.to_bits())
        }
        ShardMessage::PutResponse { request, result } => {
            write!(f, "PutAnswered {:x} ", request.to_bits())?;
            match result {
                Ok(response) => write!(f, "{:?}", response.replicas),
                Err(error) => write!(f, "{error}"),
            }
        }
        ShardMessage::Paxos { request, number, key, body, .. } => {
            write!(f, "AskStrong {:x}.{number} {} ", request.to_bits(), DisplayKey(key))?;
            match &**body {
                PaxosRequest::Accept { state, next } => {
                    write!(
                        f,
                        "Accept {}, {next:?}",
                        DisplayStrong(&state.decode().unwrap_or_default())
                    )
                }
                PaxosRequest::Copy(state) => {
                    write!(f, "Copy {}", DisplayStrong(&state.decode().unwrap_or_default()))
                }
                other => write!(f, "{other:?}"),
            }
        }
        ShardMessage::PaxosResponse { request, number, response, .. } => {
            write!(f, "StrongAnswered {:x}.{number} ", request.to_bits())?;
            match &**response {
                Ok(PaxosResponse::State { state, is_durable: true }) => {
                    write!(f, "{}", DisplayStrong(state))
                }
                Ok(PaxosResponse::State { state, .. }) => {
                    write!(f, "{} in memory", DisplayStrong(state))
                }
                other => write!(f, "{other:?}"),
            }
        }
        ShardMessage::StrongResponse { request, result } => {
            write!(f, "StrongReplied {:x} ", request.to_bits())?;
            match &**result {
                Ok(response) => fmt_strong_response(response, f),
                Err(error) => write!(f, "{error}"),
            }
        }
        other => write!(f, "{other:?}"),
    }
}

fn fmt_strong_response(response: &StrongOutcome, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match response {
        StrongOutcome::State(state) => write!(f, "{}", DisplayStrong(state)),
        StrongOutcome::Refused(reason, state) => write!(f, "{reason:?}: {}", DisplayStrong(state)),
        StrongOutcome::Duplicate { .. } => write!(f, "{response:?}"),
    }
}

fn fmt_result(result: &ClientResult, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match result {
        Ok(Response::Get(response)) => {
            write!(f, "{} versions, digest {}", response.state.siblings().len(), response.digest)
        }
        Ok(Response::Put(response)) => write!(f, "{:?}", response.replicas),
        Ok(Response::Keys(page)) => write!(f, "{} keys in order", page.entries.len()),
        Ok(Response::Changes(page)) => write!(f, "{} changes", page.entries.len()),
        Ok(Response::List(page)) => write!(f, "{} keys", page.entries.len()),
        Ok(Response::Strong(response)) => fmt_strong_response(&response.outcome, f),
        Err(error) => write!(f, "{error}"),
    }
}

/// Displays a strong key's state, omitting the value and all recent writes but the last.
struct DisplayStrong<'a>(&'a StrongState);

impl fmt::Display for DisplayStrong<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StrongState { ballot, version, fence, recent, .. } = self.0;
        let (writes, last) = (recent.len(), recent.last().map(|write| write.id));
        write!(f, "version {version} of {ballot:?}, fence {fence}, {writes} writes up to {last:?}")
    }
}

/// Displays an encoded state as its length and hash. For a long state, only the start and end are hashed.
struct DisplayFingerprint<'a>(&'a [u8]);

impl fmt::Display for DisplayFingerprint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.0;
        let sample_len = bytes.len().min(512);
        let mut hasher = blake3::Hasher::new();
        hasher.update(&bytes[..sample_len]).update(&bytes[bytes.len() - sample_len..]);
        let hash = hasher.finalize();
        write!(f, "{}B:{}", bytes.len(), &hash.to_hex()[..12])
    }
}
