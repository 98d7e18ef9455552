//! A manually driven cluster of real shards. Messages are delivered and disks are synced only on command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::driver::{Driver, next_timer};
use crate::encoded::EncodedState;
use crate::hints::HintLimits;
use crate::identity::{BootNumber, NodeId};
use crate::object::context::SealedContext;
use crate::object::{BucketName, Content, Metadata, ObjectKey, ObjectState, StrongState, Value};
use crate::protocol::collect::{CollectResponse, CollectRound};
use crate::protocol::effect::{DiskLevel, Effect, Effects, Input, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::message::{
    Completeness, ExchangeRequest, ExchangeResponse, Purpose, ReadResponse, RequestId, ShardMessage,
};
use crate::protocol::observe::Observation;
use crate::protocol::query::{self, Query, QueryId};
use crate::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, ListRequest, Operation, Precedence, PutRequest,
    ReplicaCounts, Response, StrongOutcome,
};
use crate::protocol::status::OwnCopy;
use crate::quorum::{QuorumMode, QuorumSettings};
use crate::ring::Ring;
use crate::ring::tests::single_partition_ring;
use crate::ring::transfer::{MoveLevel, Transition};
use crate::ring::view::View;
use crate::shard::StoreCondition;
use crate::strong::{PaxosRequest, PaxosResponse};
use crate::time::{Deadline, Instant, Now, WallTime};
use crate::token::Partition;

#[derive(Default)]
pub(super) struct Rig {
    nodes: BTreeMap<NodeId, Driver>,
    /// The maximum number of hints that each node has read in a single step.
    max_hints_read: BTreeMap<NodeId, usize>,
    ring: Option<Arc<Ring>>,
    links: BTreeMap<(NodeId, NodeId), VecDeque<ShardMessage>>,
    down: Vec<NodeId>,
    /// Lost connections that are being re-established.
    broken: Vec<(NodeId, NodeId)>,
    /// Connections that silently drop all messages.
    cut: Vec<(NodeId, NodeId)>,
    now: Instant,
    trace: Vec<String>,
    contexts: BTreeMap<String, SealedContext>,
    context_names: BTreeMap<ClientRequestId, String>,
    next_client: u64,
    /// The hint limit for nodes started from now on.
    hint_limits: HintLimits,
}

fn name(node: NodeId) -> String {
    format!("n{}", node.get())
}

fn node(name: &str) -> NodeId {
    NodeId::new(name.trim_start_matches('n').parse().expect("a node like n1"))
}

fn object(name: &str) -> ObjectKey {
    let (bucket, key) = name.split_once('/').expect("an object like bucket/key");
    ObjectKey::from_names(bucket.to_owned(), key.to_owned()).expect("short names")
}

fn format_state(state: &ObjectState) -> String {
    if state.is_unwritten() {
        return "nothing".to_owned();
    }
    let mut values: Vec<String> = state
        .siblings()
        .iter()
        .map(|sibling| match &sibling.content {
            Content::Value(value) => String::from_utf8_lossy(&value.bytes).into_owned(),
            Content::Tombstone => "deleted".to_owned(),
        })
        .collect();
    values.sort();
    values.join(" | ")
}

impl Rig {
    pub(super) fn take_trace(&mut self) -> Vec<String> {
        std::mem::take(&mut self.trace)
    }

    /// The maximum number of hints that a node has read in a single step.
    pub(super) fn max_hints_read(&self, target: &str) -> usize {
        self.max_hints_read[&node(target)]
    }

    /// How many hints a node's scans have read in total.
    pub(super) fn total_hints_read(&self, target: &str) -> usize {
        self.nodes[&node(target)].disk.hints_read.get()
    }

    pub(super) fn command(&mut self, words: &[&str]) {
        match words {
            ["nodes", count] => self.create_cluster(count.parse().expect("how many nodes"), 3),
            ["nodes", count, "replicas", replicas] => self.create_cluster(
                count.parse().expect("how many nodes"),
                replicas.parse().expect("how many replicas"),
            ),
            ["hints", limit] => self.hint_limits.objects = limit.parse().expect("how many hints"),
            ["put", target, key, value, options @ ..] => {
                let bytes = Bytes::copy_from_slice(value.as_bytes());
                let ttl = options.iter().find_map(|option| option.strip_prefix("ttl="));
                let ttl = ttl.map(|ttl| Duration::from_millis(ttl.parse().expect("milliseconds")));
                let expires_at = ttl.map(|ttl| self.wall().after(ttl));
                let value =
                    Value { bytes, metadata: Metadata { expires_at, ..Metadata::default() } };
                self.put(node(target), key, Content::Value(value), options);
            }
            ["delete", target, key, options @ ..]
                if options.iter().any(|o| o.starts_with("ctx=")) =>
            {
                self.put(node(target), key, Content::Tombstone, options);
            }
            ["delete", target, key, options @ ..] => {
                let quorum = quorum(options);
                self.submit(
                    node(target),
                    Operation::Delete {
                        key: object(key),
                        quorum,
                        is_bulk: false,
                        reports_stall: false,
                    },
                    options,
                );
            }
            ["get", target, key, options @ ..] => {
                let quorum = quorum(options);
                self.submit(
                    node(target),
                    Operation::Get { key: object(key), quorum, with_context: true, members: None },
                    options,
                );
            }
            ["list", target, bucket, options @ ..] => {
                let bucket = BucketName::new(Bytes::copy_from_slice(bucket.as_bytes()));
                let request = ListRequest {
                    bucket: bucket.expect("a bucket"),
                    partition: Partition::new(0),
                    after: None,
                    limit: 100,
                    quorum: quorum(options),
                    members: None,
                };
                self.submit(node(target), Operation::List(Box::new(request)), options);
            }
            ["deliver", link @ ..] => self.deliver(link.first().copied()),
            ["drop", link] => {
                let dropped = self.links.remove(&parse_link(link)).unwrap_or_default();
                self.trace.push(format!("{} lost on {link}", dropped.len()));
            }
            ["repeat", link] => {
                let link = parse_link(link);
                let duplicates = self.links.get(&link).cloned().unwrap_or_default();
                self.deliver(Some(&format!("{}>{}", name(link.0), name(link.1))));
                self.links.entry(link).or_default().extend(duplicates);
            }
            ["sync", target @ ..] => self.sync(target.first().map(|target| node(target))),
            ["down", target] => self.down(node(target)),
            ["up", target] => self.up(node(target)),
            ["break", link] => {
                let (from, to) = parse_link(link);
                self.links.remove(&(from, to));
                self.broken.push((from, to));
                self.step(from, Input::LinkDown(to));
            }
            ["cut", links @ ..] => self.cut.extend(links.iter().map(|link| parse_link(link))),
            ["mend", link] => {
                let (from, to) = parse_link(link);
                self.broken.retain(|broken| *broken != (from, to));
                self.step(from, Input::LinkUp(to));
            }
            ["unreachable", link] => {
                let (from, to) = parse_link(link);
                self.step(from, Input::Unreachable(to));
            }
            ["forget-round", target] => {
                let mut out = Effects::new();
                let node = self.nodes.get_mut(&node(target)).expect("a node of the script");
                node.shard.shared.replica.rounds.mark_lost(
                    [Partition::new(0)],
                    &mut node.shard.shared.replica.commits,
                    &mut out,
                );
            }
            ["restart", target] => self.restart(node(target)),
            ["patrol", target] => self.step(node(target), Input::Timer(Timer::Tick)),
            ["status", target] => {
                self.step(node(target), Input::Query { id: QueryId(0), query: Query::Status });
            }
            ["own", target, key] => {
                let key = object(key);
                self.step(
                    node(target),
                    Input::Query { id: QueryId(0), query: Query::OwnCopy(key) },
                );
            }
            ["started", target] => self.step(node(target), Input::Started),
            ["lose", target] => self.lose_store(node(target)),
            [command @ ("ring" | "left"), target, owners @ ..] => {
                let mut ring = Ring::clone(self.ring.as_ref().expect("a cluster"));
                ring.version = ring.version.next();
                let (dead, owners): (Vec<&str>, Vec<&str>) =
                    owners.iter().partition(|owner| owner.ends_with("-dead"));
                let dead = dead.iter().map(|owner| node(owner.trim_end_matches("-dead")));
                let dead: BTreeSet<NodeId> = dead.collect();
                ring.table = vec![
                    dead.iter().copied().chain(owners.iter().map(|owner| node(owner))).collect(),
                ];
                if *command == "left" {
                    ring.members.remove(&node(target));
                }
                let (ring, dead) = (Some(Arc::new(ring)), Arc::new(dead));
                let view = View { ring, dead, ..View::alone(node(target)) };
                self.step(node(target), Input::View(Arc::new(view)));
            }
            ["move", target, level, owners @ ..] => {
                let view = self.moving_view(node(target), level, owners);
                self.step(node(target), Input::View(Arc::new(view)));
            }
            ["round", target, number] => {
                let round = CollectRound(number.parse().expect("a round"));
                let (request, partition) = (RequestId::new(0, 0), Partition::new(0));
                let response = CollectResponse::Round;
                let message = ShardMessage::CollectResponse { request, partition, round, response };
                self.step(node(target), Input::Peer { from: node(target), message });
            }
            ["disk", target, level] => {
                let level = match *level {
                    "reserve" => DiskLevel::Reserve,
                    "upkeep" => DiskLevel::Critical,
                    "enough" => DiskLevel::Enough,
                    other => panic!("no such disk level: {other}"),
                };
                self.step(node(target), Input::Disk(level));
            }
            ["wait", millis] => self.wait(millis.parse().expect("milliseconds")),
            ["pause", millis] => {
                self.now =
                    self.now.after(Duration::from_millis(millis.parse().expect("milliseconds")));
            }
            ["stall", millis] => {
                let millis = Duration::from_millis(millis.parse().expect("milliseconds"));
                self.now = self.now.after(millis);
                self.wait(0);
            }
            other => panic!("no such command: {other:?}"),
        }
    }

    /// Builds a view for `target` in which the ring's single partition is moving to `owners`.
    fn moving_view(&self, target: NodeId, level: &str, owners: &[&str]) -> View {
        let from = self.ring.clone().expect("a cluster");
        let mut to = Ring::clone(&from);
        to.version = to.version.next();
        to.table = vec![owners.iter().map(|owner| node(owner)).collect()];
        let to = Arc::new(to);
        let mut transition = Transition::new(from, Arc::clone(&to)).expect("it moves");
        let level = match level {
            "both" => MoveLevel::Both,
            "read-new" => MoveLevel::ReadNew,
            "new" => MoveLevel::New,
            other => panic!("no such level: {other}"),
        };
        transition.raise_level(Partition::new(0), level);
        let transition = Some(Arc::new(transition));
        View { ring: Some(to), transition, ..View::alone(target) }
    }

    fn create_cluster(&mut self, count: u64, replicas: u8) {
        self.ring = Some(Arc::new(single_partition_ring(count, replicas)));
        for id in (1..=count).map(NodeId::new) {
            let driver = Driver::new(self.view(id), |config| {
                config.boot = BootNumber(0);
                config.hint_limits = self.hint_limits;
                config.max_requests = 100;
            });
            self.nodes.insert(id, driver);
        }
        self.connect_all();
    }

    fn view(&self, id: NodeId) -> View {
        View { ring: self.ring.clone(), ..View::alone(id) }
    }

    fn driver(&mut self, id: NodeId) -> &mut Driver {
        self.nodes.get_mut(&id).expect("a node of the script")
    }

    fn reboot(&mut self, id: NodeId, store: StoreCondition) {
        let (view, hint_limits) = (self.view(id), self.hint_limits);
        self.driver(id).restart(view, |config| {
            config.store = store;
            config.hint_limits = hint_limits;
        });
    }

    fn connect_all(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for &a in &ids {
            for &b in ids.iter().filter(|&&b| b != a) {
                if !self.down.contains(&a) && !self.down.contains(&b) {
                    self.step(a, Input::LinkUp(b));
                }
            }
        }
    }

    fn put(&mut self, target: NodeId, key: &str, value: Content, options: &[&str]) {
        let context = options.iter().find_map(|o| o.strip_prefix("ctx=")).map(|name| {
            self.contexts.get(name).unwrap_or_else(|| panic!("no context {name}")).clone()
        });
        let request = PutRequest {
            key: object(key),
            context,
            value: value.into(),
            quorum: quorum(options),
            precedence: Precedence::Newest,
        };
        self.submit(target, Operation::Put(Box::new(request)), options);
    }

    fn submit(&mut self, target: NodeId, operation: Operation, options: &[&str]) {
        self.next_client += 1;
        let id = ClientRequestId(self.next_client);
        if let Some(position) = options.iter().position(|o| *o == "as") {
            self.context_names.insert(id, options[position + 1].to_owned());
        }
        let deadline = Deadline::after(self.now, Duration::from_secs(2));
        self.step(target, Input::Client(ClientRequest { id, operation, deadline }));
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(self.now.as_micros() / 1000)
    }

    fn step(&mut self, id: NodeId, input: Input) {
        let now = Now { instant: self.now, wall: self.wall() };
        let node = self.driver(id);
        let before = node.disk.hints_read.get();
        let effects = node.step(now, input);
        let read = node.disk.hints_read.get() - before;
        let max_read = self.max_hints_read.entry(id).or_default();
        *max_read = read.max(*max_read);
        for effect in effects {
            self.execute(id, effect);
        }
    }

    fn execute(&mut self, id: NodeId, effect: Effect) {
        match effect {
            Effect::Send { to, message } if message.is_probe() => {
                self.deliver_probe(id, to, message);
            }
            Effect::Send { to, message } => {
                self.trace.push(format!(
                    "{} > {}: {}",
                    name(id),
                    name(to),
                    format_message(&message)
                ));
                let is_broken = self.broken.contains(&(id, to));
                if is_broken || self.down.contains(&to) || self.down.contains(&id) {
                    self.step(id, Input::NotSent { to, message });
                } else if !self.cut.contains(&(id, to)) {
                    self.links.entry((id, to)).or_default().push_back(message);
                }
            }
            Effect::Reply { request, reply } => self.on_reply(id, request, reply),
            Effect::Write { .. } | Effect::SetTimer { .. } => {
                unreachable!("the driver queues these")
            }
            Effect::Warm { id: warmup, .. } => self.step(id, Input::Warmed(warmup)),
            Effect::QueryResponse { response: query::QueryResponse::OwnCopy(copy), .. } => {
                self.on_copy(id, &copy.expect("a ring"));
            }
            Effect::QueryResponse { response: query::QueryResponse::Status(status), .. } => {
                let hints: Vec<String> = status
                    .hints
                    .iter()
                    .map(|(owner, stats)| format!("{} for {}", stats.objects, name(*owner)))
                    .collect();
                self.trace.push(format!("{} holds hints: [{}]", name(id), hints.join(", ")));
            }
            Effect::Suspect(peer) => {
                self.trace.push(format!("{} suspects {}", name(id), name(peer)));
            }
            Effect::NewerRing { peer, version } => {
                let version = version.0;
                self.trace.push(format!("{} asks {} for ring {version}", name(id), name(peer)));
            }
            Effect::Observe(Observation::Refilled(partition)) => {
                let partition = partition.get();
                self.trace.push(format!("{} counts again in partition {partition}", name(id)));
            }
            Effect::BucketCreated(..)
            | Effect::Inspected { .. }
            | Effect::RolledBack { .. }
            | Effect::Moved(_)
            | Effect::QueryResponse { .. }
            | Effect::Observe(_) => {}
        }
    }

    /// Delivers a probe immediately, unless the link is cut. Probes are not traced.
    fn deliver_probe(&mut self, from: NodeId, to: NodeId, message: ShardMessage) {
        let is_down = self.down.contains(&to) || self.down.contains(&from);
        if is_down || self.broken.contains(&(from, to)) {
            self.step(from, Input::NotSent { to, message });
        } else if !self.cut.contains(&(from, to)) {
            self.step(to, Input::Peer { from, message });
        }
    }

    fn on_copy(&mut self, id: NodeId, copy: &OwnCopy) {
        let render = |state: &EncodedState| format_state(&state.decode().expect("it was stored"));
        let state = copy.state.as_ref().expect("it can be read");
        let own = state.as_ref().map_or_else(|| "nothing".to_owned(), render);
        let hints = copy.hints.as_ref().expect("they can be read");
        let hints =
            hints.iter().map(|(owner, state)| format!("{} for {}", render(state), name(*owner)));
        let hints: Vec<String> = hints.collect();
        let role = if copy.is_replica { "replica" } else { "no replica" };
        self.trace.push(format!(
            "{} ({role}) itself has: {own}; hints: [{}]",
            name(id),
            hints.join(", ")
        ));
    }

    fn on_reply(&mut self, id: NodeId, request: ClientRequestId, reply: ClientResult) {
        let context_name = self.context_names.remove(&request);
        let (output, context) = match reply {
            Ok(Response::Get(response)) => {
                let output = format!(
                    "{} ({} answered)",
                    format_state(&response.state),
                    format_counts(response.replicas)
                );
                (output, response.context)
            }
            Ok(Response::Put(put)) => {
                let counts = put.replicas;
                (
                    format!("acked={} durable={}", format_counts(counts), counts.durable),
                    Some(put.context),
                )
            }
            Ok(Response::Keys(page)) => (format!("{page:?}"), None),
            Ok(Response::Changes(page)) => (format!("{page:?}"), None),
            Ok(Response::List(page)) => {
                let keys: Vec<String> = page
                    .entries
                    .iter()
                    .map(|entry| {
                        format!("{} ({} siblings)", entry.key, entry.outline.siblings().len())
                    })
                    .collect();
                (keys.join(", "), None)
            }
            Ok(Response::Strong(response)) => {
                (format!("{:?}", response.outcome), Some(response.context))
            }
            Err(error) => (format!("{:?}: {error}", error.outcome()), None),
        };
        self.trace.push(format!("{} tells its client: {output}", name(id)));
        if let (Some(context_name), Some(context)) = (context_name, context) {
            self.contexts.insert(context_name, context);
        }
    }

    fn deliver(&mut self, link: Option<&str>) {
        let filter = link.map(parse_link);
        loop {
            let next = self
                .links
                .iter()
                .find(|(link, queue)| {
                    !queue.is_empty() && filter.is_none_or(|filter| filter == **link)
                })
                .map(|(link, _)| *link);
            let Some((from, to)) = next else { return };
            let message = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front);
            let Some(message) = message else { return };
            self.step(to, Input::Peer { from, message });
        }
    }

    fn sync(&mut self, filter: Option<NodeId>) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids.into_iter().filter(|id| filter.is_none_or(|filter| filter == *id)) {
            let node = self.nodes.get_mut(&id).expect("a node of the script");
            if let Some(ticket) = node.disk.sync() {
                self.trace.push(format!("{} is synced", name(id)));
                self.step(id, Input::Synced(ticket, Mark::default()));
            }
        }
    }

    fn down(&mut self, id: NodeId) {
        self.down.push(id);
        self.links.retain(|(from, to), _| *from != id && *to != id);
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            for (local, peer) in [(other, id), (id, other)] {
                self.step(local, Input::LinkDown(peer));
                self.step(local, Input::Unreachable(peer));
            }
        }
    }

    fn up(&mut self, id: NodeId) {
        self.down.retain(|down| *down != id);
        self.connect_all();
    }

    fn restart(&mut self, id: NodeId) {
        if !self.down.contains(&id) {
            self.down(id);
        }
        let lost = self.nodes[&id].disk.unsynced.len();
        self.reboot(id, StoreCondition::Intact);
        self.trace.push(format!("{} starts again; {lost} unsynced batches are lost", name(id)));
        self.up(id);
    }

    /// Like a restart, but with an empty store.
    fn lose_store(&mut self, id: NodeId) {
        self.down(id);
        self.reboot(id, StoreCondition::Lost);
        self.trace.push(format!("{} starts again with an empty store", name(id)));
        self.step(id, Input::Started);
        self.up(id);
    }

    fn wait(&mut self, millis: u64) {
        let until = self.now.after(Duration::from_millis(millis));
        while let Some((_, id)) = next_timer(&self.nodes).filter(|(at, _)| *at <= until) {
            let (at, timer) = self.driver(id).pop_timer();
            self.now = self.now.max(at);
            self.step(id, Input::Timer(timer));
        }
        self.now = until;
    }
}

fn parse_link(link: &str) -> (NodeId, NodeId) {
    let (from, to) = link.split_once('>').expect("a link like n1>n2");
    (node(from), node(to))
}

fn quorum(options: &[&str]) -> QuorumSettings {
    const KNOWN_OPTIONS: [&str; 7] = ["r=", "pr=", "w=", "pw=", "dw=", "ctx=", "ttl="];
    let settings = options.split(|option| *option == "as").next().unwrap_or_default();
    for option in settings {
        let known =
            *option == "strict" || KNOWN_OPTIONS.iter().any(|known| option.starts_with(known));
        assert!(known, "no such option: {option}");
    }
    let level = |name: &str| {
        let value = options.iter().find_map(|o| o.strip_prefix(name)?.strip_prefix('='));
        value.map(|value| value.parse().expect("a level"))
    };
    QuorumSettings {
        r: level("r"),
        pr: level("pr"),
        w: level("w"),
        pw: level("pw"),
        dw: level("dw"),
        node_confirms: None,
        mode: options.contains(&"strict").then_some(QuorumMode::Strict),
        region_confirms: None,
    }
}

/// Formats replica counts, listing fallbacks separately.
fn format_counts(counts: ReplicaCounts) -> String {
    match counts.fallbacks {
        0 => counts.total().to_string(),
        fallbacks => format!("{} (fallbacks: {fallbacks})", counts.total()),
    }
}

fn format_message(message: &ShardMessage) -> String {
    let render =
        |state: &crate::encoded::EncodedState| format_state(&state.decode().expect("a state"));
    match message {
        ShardMessage::Replicate { state, purpose, .. } => match purpose {
            Purpose::Write => format!("keep {}", render(state)),
            Purpose::Hint { owner } => format!("keep {} for {}", render(state), name(*owner)),
            Purpose::Repair => format!("merge {}", render(state)),
        },
        ShardMessage::Replicated { stage, .. } => format!("{stage:?}"),
        ShardMessage::Read { kind, .. } => format!("read {kind:?}"),
        ShardMessage::ReadResponse { response, .. } => match response {
            ReadResponse::State(Some(state)) => format!("state {}", render(state)),
            ReadResponse::Snapshot(_) => "snapshot".to_owned(),
            ReadResponse::Digest(Some(_)) => "digest".to_owned(),
            ReadResponse::State(None) | ReadResponse::Digest(None) => "nothing here".to_owned(),
            ReadResponse::Unknown => "unknown".to_owned(),
            ReadResponse::Behind(epoch) => {
                format!("you are behind: {:?} of ring {}", epoch.level, epoch.ring.0)
            }
        },
        ShardMessage::ForwardPut { .. } => "coordinate this put".to_owned(),
        ShardMessage::PutResponse { result, .. } => match result {
            Ok(_) => "the put is acknowledged".to_owned(),
            Err(error) => format!("the put is {:?}", error.outcome()),
        },
        ShardMessage::Keys { .. } | ShardMessage::KeysResponse { .. } => "keys".to_owned(),
        ShardMessage::Changes { .. } | ShardMessage::ChangesResponse { .. } => "changes".to_owned(),
        ShardMessage::Probe { .. } | ShardMessage::ProbeResponse { .. } => "probe".to_owned(),
        ShardMessage::List { .. } => "list".to_owned(),
        ShardMessage::Exchange { body, .. } => format!("compare {}", format_exchange_request(body)),
        ShardMessage::ExchangeResponse { response, completeness, .. } => {
            let suffix = match completeness {
                Completeness::Complete => "",
                Completeness::Damaged => ", damaged ones left out",
                Completeness::Lost(_) => ", uncounted",
                Completeness::Reset { .. } => ", reset",
                Completeness::AfterTotalLoss => ", after a total loss",
            };
            format!("{}{suffix}", format_exchange_response(response))
        }
        ShardMessage::Collect { body, .. } => format!("{body:?}"),
        ShardMessage::CollectResponse { response, .. } => format!("{response:?}"),
        ShardMessage::ListResponse { page, .. } => {
            format!("{} keys", page.as_ref().map_or(0, |page| page.entries.len()))
        }
        ShardMessage::Paxos { body, .. } => match &**body {
            PaxosRequest::Read => "what do you have on disk?".to_owned(),
            PaxosRequest::ReadBallot => "which ballot do you have on disk?".to_owned(),
            PaxosRequest::Prepare(ballot) => format!("prepare {}", ballot.round),
            PaxosRequest::Accept { state, next } => {
                format!(
                    "accept {}, then prepare {}",
                    format_strong(&state.decode().expect("a state")),
                    next.round
                )
            }
            PaxosRequest::Copy(state) => {
                format!("copy {}", format_strong(&state.decode().expect("a state")))
            }
        },
        ShardMessage::PaxosResponse { response, .. } => match &**response {
            Ok(PaxosResponse::State { state, is_durable: true }) => {
                format!("{} on disk", format_strong(state))
            }
            Ok(PaxosResponse::State { state, is_durable: false }) => format_strong(state),
            Ok(PaxosResponse::Ballot(ballot)) => format!("ballot {}", ballot.round),
            Ok(PaxosResponse::Accepted) => "accepted".to_owned(),
            Ok(PaxosResponse::Outbid(ballot)) => format!("outbid by {}", ballot.round),
            Err(epoch) => format!("you are behind: {:?} of ring {}", epoch.level, epoch.ring.0),
        },
        ShardMessage::ForwardStrong { .. } => "propose this".to_owned(),
        ShardMessage::StrongResponse { result, .. } => match &**result {
            Ok(StrongOutcome::State(state))
                if state.value().is_some_and(|v| v.bytes.is_empty()) =>
            {
                format!("your value has version {}, ballot {}", state.version, state.ballot.round)
            }
            Ok(StrongOutcome::State(state)) => format!("it is {}", format_strong(state)),
            other => format!("{other:?}"),
        },
    }
}

/// Formats a strong key's value, version and ballot.
fn format_strong(state: &StrongState) -> String {
    let value =
        state.value().map_or("nothing".into(), |value| String::from_utf8_lossy(&value.bytes));
    format!("{value} (version {}, ballot {})", state.version, state.ballot.round)
}

fn format_exchange_request(request: &ExchangeRequest) -> String {
    match request {
        ExchangeRequest::Root(_) => "roots".to_owned(),
        ExchangeRequest::Leaves(branches) => format!("{} branches", branches.iter().count()),
        ExchangeRequest::Items(leaves) => format!("{} leaves", leaves.len()),
        ExchangeRequest::States(tokens) => format!("{} objects", tokens.len()),
        ExchangeRequest::Ranges { ranges, .. } => format!("{} ranges", ranges.len()),
    }
}

fn format_exchange_response(response: &ExchangeResponse) -> String {
    match response {
        ExchangeResponse::NotReady => "not ready".to_owned(),
        ExchangeResponse::Same => "the same".to_owned(),
        ExchangeResponse::Branches(_) => "these branches".to_owned(),
        ExchangeResponse::Leaves(_) => "these leaves".to_owned(),
        ExchangeResponse::Items(items) => format!("{} items", items.len()),
        ExchangeResponse::States { states, .. } | ExchangeResponse::Page { states, .. } => {
            let states =
                states.iter().map(|(_, state)| format_state(&state.decode().expect("a state")));
            format!("states {}", states.collect::<Vec<_>>().join(", "))
        }
    }
}
