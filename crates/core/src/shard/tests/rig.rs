//! A cluster that is advanced by hand: real shards, links that deliver on command, and disks that sync on command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::encoded::EncodedState;
use crate::identity::{BootNumber, ClusterId, NodeId};
use crate::object::context::{ContextKey, SealedContext, Sealer};
use crate::protocol::collect::{CollectAnswer, CollectRound};
use crate::protocol::effect::{DiskRoom, Effect, Effects, Input, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::message::{
    Completeness, ExchangeAnswer, ExchangeAsk, Purpose, ReadAnswer, RequestId, ShardMessage,
};

use crate::hints::HintLimits;
use crate::object::{BucketName, Content, Metadata, ObjectKey, ObjectState, StrongState, Value};
use crate::protocol::observe::Observation;
use crate::protocol::query::{self, Query, QueryId};
use crate::protocol::request::{
    Answered, ClientReply, ClientRequest, ClientRequestId, Done, ListRequest, Operation,
    Precedence, PutRequest, StrongReply,
};
use crate::protocol::status::OwnCopy;
use crate::protocol::store::disk::Disk;
use crate::quorum::{QuorumMode, QuorumOptions};
use crate::random::Random;
use crate::ring::Ring;
use crate::ring::tests::of_one_partition;
use crate::ring::transfer::{MoveLevel, Transition};
use crate::ring::view::View;
use crate::shard::{Shard, ShardConfig, StoreStanding};
use crate::strong::{Answer, Question};
use crate::time::{Deadline, Instant, Now, WallTime};
use crate::token::Partition;

struct Node {
    shard: Shard,
    disk: Disk,
    starts: u8,
    timers: Vec<(Instant, Timer)>,
    /// The most hints that scans have read in any step.
    most_hints_read: usize,
}

impl Node {
    /// A node with an empty disk.
    fn new(shard: Shard, starts: u8) -> Self {
        Self { shard, disk: Disk::default(), starts, timers: Vec::new(), most_hints_read: 0 }
    }
}

#[derive(Default)]
pub(super) struct Rig {
    nodes: BTreeMap<NodeId, Node>,
    ring: Option<Arc<Ring>>,
    links: BTreeMap<(NodeId, NodeId), VecDeque<ShardMessage>>,
    down: Vec<NodeId>,
    /// Lost connections that are being made again.
    broken: Vec<(NodeId, NodeId)>,
    /// Connections that lose everything, unnoticed.
    cut: Vec<(NodeId, NodeId)>,
    now: Instant,
    trace: Vec<String>,
    contexts: BTreeMap<String, SealedContext>,
    keep_as: BTreeMap<ClientRequestId, String>,
    next_client: u64,
    /// How many hints a node may have, for nodes that start from now on.
    most_hints: Option<u64>,
}

fn name(node: NodeId) -> String {
    format!("n{}", node.get())
}

fn node(name: &str) -> NodeId {
    NodeId::new(name.trim_start_matches('n').parse().expect("a node like n1"))
}

fn object(name: &str) -> ObjectKey {
    let (bucket, key) = name.split_once('/').expect("an object like bucket/key");
    ObjectKey::named(bucket.to_owned(), key.to_owned()).expect("short names")
}

fn show(state: &ObjectState) -> String {
    if state.is_unwritten() {
        return "nothing".to_owned();
    }
    let mut shown: Vec<String> = state
        .siblings()
        .iter()
        .map(|sibling| match &sibling.content {
            Content::Value(value) => String::from_utf8_lossy(&value.bytes).into_owned(),
            Content::Tombstone => "deleted".to_owned(),
        })
        .collect();
    shown.sort();
    shown.join(" | ")
}

impl Rig {
    pub(super) fn take_trace(&mut self) -> Vec<String> {
        std::mem::take(&mut self.trace)
    }

    /// The most hints that scans have read in any step of a node.
    pub(super) fn most_hints_read(&self, which: &str) -> usize {
        self.nodes[&node(which)].most_hints_read
    }

    /// How many hints a node's scans have read in total.
    pub(super) fn all_hints_read(&self, which: &str) -> usize {
        self.nodes[&node(which)].disk.hints_read.get()
    }

    pub(super) fn command(&mut self, words: &[&str]) {
        match words {
            ["nodes", count] => self.found(count.parse().expect("how many nodes"), 3),
            ["nodes", count, "replicas", replicas] => self.found(
                count.parse().expect("how many nodes"),
                replicas.parse().expect("how many replicas"),
            ),
            ["hints", most] => self.most_hints = Some(most.parse().expect("how many hints")),
            ["put", at, key, value, options @ ..] => {
                let bytes = Bytes::copy_from_slice(value.as_bytes());
                let ttl = options.iter().find_map(|option| option.strip_prefix("ttl="));
                let ttl = ttl.map(|ttl| Duration::from_millis(ttl.parse().expect("milliseconds")));
                let expires_at = ttl.map(|ttl| self.wall().after(ttl));
                let value =
                    Value { bytes, metadata: Metadata { expires_at, ..Metadata::default() } };
                self.put(node(at), key, Content::Value(value), options);
            }
            ["delete", at, key, options @ ..] if options.iter().any(|o| o.starts_with("ctx=")) => {
                self.put(node(at), key, Content::Tombstone, options);
            }
            ["delete", at, key, options @ ..] => {
                let quorum = quorum(options);
                self.ask(node(at), Operation::Delete { key: object(key), quorum }, options);
            }
            ["get", at, key, options @ ..] => {
                let quorum = quorum(options);
                self.ask(
                    node(at),
                    Operation::Get { key: object(key), quorum, with_context: true },
                    options,
                );
            }
            ["list", at, bucket, options @ ..] => {
                let bucket = BucketName::new(Bytes::copy_from_slice(bucket.as_bytes()));
                let asked = ListRequest {
                    bucket: bucket.expect("a bucket"),
                    partition: Partition::new(0),
                    after: None,
                    limit: 100,
                    quorum: quorum(options),
                    members: None,
                };
                self.ask(node(at), Operation::List(Box::new(asked)), options);
            }
            ["deliver", link @ ..] => self.deliver(link.first().copied()),
            ["drop", link] => {
                let dropped = self.links.remove(&parse_link(link)).unwrap_or_default();
                self.trace.push(format!("{} lost on {link}", dropped.len()));
            }
            ["repeat", link] => {
                let link = parse_link(link);
                let again = self.links.get(&link).cloned().unwrap_or_default();
                self.deliver(Some(&format!("{}>{}", name(link.0), name(link.1))));
                self.links.entry(link).or_default().extend(again);
            }
            ["sync", which @ ..] => self.sync(which.first().map(|which| node(which))),
            ["down", which] => self.down(node(which)),
            ["up", which] => self.up(node(which)),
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
            ["forget-round", which] => {
                let mut out = Effects::new();
                let node = self.nodes.get_mut(&node(which)).expect("a node of the script");
                node.shard.replica.lose_rounds([Partition::new(0)], &mut out);
            }
            ["restart", which] => self.restart(node(which)),
            ["patrol", which] => self.step(node(which), Input::Timer(Timer::Tick)),
            ["status", which] => {
                self.step(node(which), Input::Query { id: QueryId(0), query: Query::Status });
            }
            ["own", which, key] => {
                let key = object(key);
                self.step(node(which), Input::Query { id: QueryId(0), query: Query::OwnCopy(key) });
            }
            ["started", which] => self.step(node(which), Input::Started),
            ["lose", which] => self.lose(node(which)),
            [how @ ("ring" | "left"), which, owners @ ..] => {
                let mut ring = Ring::clone(self.ring.as_ref().expect("a cluster"));
                ring.version = ring.version.next();
                let (dead, owners): (Vec<&str>, Vec<&str>) =
                    owners.iter().partition(|owner| owner.ends_with("-dead"));
                let dead = dead.iter().map(|owner| node(owner.trim_end_matches("-dead")));
                let dead: BTreeSet<NodeId> = dead.collect();
                ring.table =
                    vec![dead.iter().copied().chain(owners.iter().map(|it| node(it))).collect()];
                if *how == "left" {
                    ring.members.remove(&node(which));
                }
                let (ring, dead) = (Some(Arc::new(ring)), Arc::new(dead));
                let view = View { ring, dead, ..View::alone(node(which)) };
                self.step(node(which), Input::View(Arc::new(view)));
            }
            ["move", which, level, owners @ ..] => {
                let view = self.moving(node(which), level, owners);
                self.step(node(which), Input::View(Arc::new(view)));
            }
            ["round", which, number] => {
                let round = CollectRound(number.parse().expect("a round"));
                let (request, partition) = (RequestId::new(0, 0), Partition::new(0));
                let answer = CollectAnswer::Round;
                let message = ShardMessage::Collected { request, partition, round, answer };
                self.step(node(which), Input::Peer { from: node(which), message });
            }
            ["disk", which, room] => {
                let room = match *room {
                    "reserve" => DiskRoom::Reserve,
                    "upkeep" => DiskRoom::Upkeep,
                    "enough" => DiskRoom::Enough,
                    other => panic!("no such room: {other}"),
                };
                self.step(node(which), Input::Disk(room));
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

    /// A node's view in which the only partition moves to these owners.
    fn moving(&self, which: NodeId, level: &str, owners: &[&str]) -> View {
        let from = self.ring.clone().expect("a cluster");
        let mut to = Ring::clone(&from);
        to.version = to.version.next();
        to.table = vec![owners.iter().map(|owner| node(owner)).collect()];
        let to = Arc::new(to);
        let mut transition = Transition::begin(from, Arc::clone(&to)).expect("it moves");
        let level = match level {
            "both" => MoveLevel::Both,
            "read-new" => MoveLevel::ReadNew,
            "new" => MoveLevel::New,
            other => panic!("no such level: {other}"),
        };
        transition.lift(Partition::new(0), level);
        let transition = Some(Arc::new(transition));
        View { ring: Some(to), transition, ..View::alone(which) }
    }

    fn found(&mut self, count: u64, replicas: u8) {
        self.ring = Some(Arc::new(of_one_partition(count, replicas)));
        for id in (1..=count).map(NodeId::new) {
            let shard = self.new_shard(id, 0, StoreStanding::Kept);
            let fresh = Node::new(shard, 0);
            self.nodes.insert(id, fresh);
        }
        self.connect_all();
    }

    fn new_shard(&self, id: NodeId, starts: u8, store: StoreStanding) -> Shard {
        let view = View { ring: self.ring.clone(), ..View::alone(id) };
        let key = ContextKey::derive(b"secret", ClusterId::new(1));
        let objects = self.most_hints.unwrap_or(HintLimits::default().objects);
        let config = ShardConfig {
            boot: BootNumber(u64::from(starts)),
            store,
            hint_limits: HintLimits { objects, ..HintLimits::default() },
            max_requests: 100,
            ..ShardConfig::usual(id, Sealer::new(key, Vec::new()))
        };
        let mut seed = [starts; 32];
        seed[0] = id.get() as u8;
        Shard::new(config, Random::from_seed(seed), Arc::new(view))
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

    fn put(&mut self, at: NodeId, key: &str, value: Content, options: &[&str]) {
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
        self.ask(at, Operation::Put(Box::new(request)), options);
    }

    fn ask(&mut self, at: NodeId, operation: Operation, options: &[&str]) {
        self.next_client += 1;
        let id = ClientRequestId(self.next_client);
        if let Some(position) = options.iter().position(|o| *o == "as") {
            self.keep_as.insert(id, options[position + 1].to_owned());
        }
        let deadline = Deadline::after(self.now, Duration::from_secs(2));
        self.step(at, Input::Client(ClientRequest { id, operation, deadline }));
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(self.now.as_micros() / 1000)
    }

    fn step(&mut self, id: NodeId, input: Input) {
        let now = Now { instant: self.now, wall: self.wall() };
        let mut out = Effects::new();
        let node = self.nodes.get_mut(&id).expect("a node of the script");
        let before = node.disk.hints_read.get();
        node.shard.step(now, input, &node.disk, &mut out);
        let read = node.disk.hints_read.get() - before;
        node.most_hints_read = node.most_hints_read.max(read);
        for effect in out.drain() {
            self.carry_out(id, effect);
        }
    }

    fn carry_out(&mut self, id: NodeId, effect: Effect) {
        match effect {
            Effect::Send { to, message } if message.is_probe() => {
                self.pass_probe((id, to), message);
            }
            Effect::Send { to, message } => {
                self.trace.push(format!("{} > {}: {}", name(id), name(to), brief(&message)));
                let is_broken = self.broken.contains(&(id, to));
                if is_broken || self.down.contains(&to) || self.down.contains(&id) {
                    self.step(id, Input::NotSent { to, message });
                } else if !self.cut.contains(&(id, to)) {
                    self.links.entry((id, to)).or_default().push_back(message);
                }
            }
            Effect::Reply { request, reply } => self.on_reply(id, request, reply),
            Effect::Write { batch, ticket } => {
                let node = self.nodes.get_mut(&id).expect("a node of the script");
                node.disk.unsynced.push_back((ticket, batch));
            }
            Effect::SetTimer { at, timer } => {
                self.nodes.get_mut(&id).expect("a node of the script").timers.push((at, timer));
            }
            Effect::ReadAhead { scan, .. } => self.step(id, Input::ReadAhead(scan)),
            Effect::Answered { answer: query::Answer::OwnCopy(copy), .. } => {
                self.on_copy(id, &copy.expect("a ring"));
            }
            Effect::Answered { answer: query::Answer::Status(status), .. } => {
                let hints: Vec<String> = status
                    .hints
                    .iter()
                    .map(|(owner, held)| format!("{} for {}", held.objects, name(*owner)))
                    .collect();
                self.trace.push(format!("{} holds hints: [{}]", name(id), hints.join(", ")));
            }
            Effect::Suspect(peer) => {
                self.trace.push(format!("{} suspects {}", name(id), name(peer)));
            }
            Effect::NewerRing { at, version } => {
                let version = version.0;
                self.trace.push(format!("{} asks {} for ring {version}", name(id), name(at)));
            }
            Effect::Observe(Observation::Refilled(partition)) => {
                let partition = partition.get();
                self.trace.push(format!("{} counts again in partition {partition}", name(id)));
            }
            Effect::BucketCreated(..)
            | Effect::Inspected { .. }
            | Effect::RolledBack { .. }
            | Effect::Moved(_)
            | Effect::Answered { .. }
            | Effect::Observe(_) => {}
        }
    }

    /// Probes arrive at once and are not shown, except on links that are cut.
    fn pass_probe(&mut self, (from, to): (NodeId, NodeId), message: ShardMessage) {
        let is_down = self.down.contains(&to) || self.down.contains(&from);
        if is_down || self.broken.contains(&(from, to)) {
            self.step(from, Input::NotSent { to, message });
        } else if !self.cut.contains(&(from, to)) {
            self.step(to, Input::Peer { from, message });
        }
    }

    fn on_copy(&mut self, id: NodeId, copy: &OwnCopy) {
        let decoded = |state: &EncodedState| show(&state.decode().expect("it was stored"));
        let state = copy.state.as_ref().expect("it can be read");
        let own = state.as_ref().map_or_else(|| "nothing".to_owned(), decoded);
        let hints = copy.hints.as_ref().expect("they can be read");
        let hints =
            hints.iter().map(|(owner, state)| format!("{} for {}", decoded(state), name(*owner)));
        let hints: Vec<String> = hints.collect();
        let role = if copy.is_replica { "replica" } else { "no replica" };
        self.trace.push(format!(
            "{} ({role}) itself has: {own}; hints: [{}]",
            name(id),
            hints.join(", ")
        ));
    }

    fn on_reply(&mut self, id: NodeId, request: ClientRequestId, reply: ClientReply) {
        let keep = self.keep_as.remove(&request);
        let (told, context) = match reply {
            Ok(Done::Got(got)) => {
                let told = format!("{} ({} answered)", show(&got.state), by_role(got.answered));
                (told, got.context)
            }
            Ok(Done::Written(put)) => {
                let a = put.answered;
                (format!("acked={} durable={}", by_role(a), a.durable), Some(put.context))
            }
            Ok(Done::Keys(page)) => (format!("{page:?}"), None),
            Ok(Done::Changes(page)) => (format!("{page:?}"), None),
            Ok(Done::Listed(page)) => {
                let keys: Vec<String> = page
                    .entries
                    .iter()
                    .map(|entry| {
                        format!("{} ({} siblings)", entry.key, entry.outline.siblings().len())
                    })
                    .collect();
                (keys.join(", "), None)
            }
            Ok(Done::Strong(done)) => (format!("{:?}", done.reply), Some(done.context)),
            Err(error) => (format!("{:?}: {error}", error.outcome()), None),
        };
        self.trace.push(format!("{} tells its client: {told}", name(id)));
        if let (Some(keep), Some(context)) = (keep, context) {
            self.contexts.insert(keep, context);
        }
    }

    fn deliver(&mut self, link: Option<&str>) {
        let only = link.map(parse_link);
        loop {
            let next = self
                .links
                .iter()
                .find(|(link, queue)| !queue.is_empty() && only.is_none_or(|only| only == **link))
                .map(|(link, _)| *link);
            let Some((from, to)) = next else { return };
            let message = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front);
            let Some(message) = message else { return };
            self.step(to, Input::Peer { from, message });
        }
    }

    fn sync(&mut self, only: Option<NodeId>) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids.into_iter().filter(|id| only.is_none_or(|only| only == *id)) {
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
            for (at, peer) in [(other, id), (id, other)] {
                self.step(at, Input::LinkDown(peer));
                self.step(at, Input::Unreachable(peer));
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
        let starts = self.nodes[&id].starts + 1;
        let shard = self.new_shard(id, starts, StoreStanding::Kept);
        let node = self.nodes.get_mut(&id).expect("a node of the script");
        node.shard = shard;
        node.starts = starts;
        node.timers.clear();
        let lost = node.disk.unsynced.len();
        node.disk.unsynced.clear();
        self.trace.push(format!("{} starts again; {lost} unsynced batches are lost", name(id)));
        self.up(id);
    }

    /// Like a restart, but with an empty store.
    fn lose(&mut self, id: NodeId) {
        self.down(id);
        let starts = self.nodes[&id].starts + 1;
        let shard = self.new_shard(id, starts, StoreStanding::Lost);
        let fresh = Node::new(shard, starts);
        self.nodes.insert(id, fresh);
        self.trace.push(format!("{} starts again with an empty store", name(id)));
        self.step(id, Input::Started);
        self.up(id);
    }

    fn wait(&mut self, millis: u64) {
        let until = self.now.after(Duration::from_millis(millis));
        loop {
            let due = self
                .nodes
                .iter()
                .flat_map(|(id, node)| node.timers.iter().map(|(at, timer)| (*at, *id, *timer)))
                .filter(|(at, ..)| *at <= until)
                .min();
            let Some((at, id, timer)) = due else { break };
            let node = self.nodes.get_mut(&id).expect("a node of the script");
            node.timers.retain(|entry| *entry != (at, timer));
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

fn quorum(options: &[&str]) -> QuorumOptions {
    const KNOWN: [&str; 7] = ["r=", "pr=", "w=", "pw=", "dw=", "ctx=", "ttl="];
    let named = options.split(|option| *option == "as").next().unwrap_or_default();
    for option in named {
        let known = *option == "strict" || KNOWN.iter().any(|known| option.starts_with(known));
        assert!(known, "no such option: {option}");
    }
    let level = |name: &str| {
        let value = options.iter().find_map(|o| o.strip_prefix(name)?.strip_prefix('='));
        value.map(|value| value.parse().expect("a level"))
    };
    QuorumOptions {
        r: level("r"),
        pr: level("pr"),
        w: level("w"),
        pw: level("pw"),
        dw: level("dw"),
        node_confirms: None,
        mode: options.contains(&"strict").then_some(QuorumMode::Strict),
    }
}

/// How many replicas have answered. Fallbacks are shown separately.
fn by_role(answered: Answered) -> String {
    match answered.fallbacks {
        0 => answered.total().to_string(),
        some => format!("{} (fallbacks: {some})", answered.total()),
    }
}

fn brief(message: &ShardMessage) -> String {
    let decoded = |state: &crate::encoded::EncodedState| show(&state.decode().expect("a state"));
    match message {
        ShardMessage::Replicate { state, purpose, .. } => match purpose {
            Purpose::Write => format!("keep {}", decoded(state)),
            Purpose::Hint { owner } => format!("keep {} for {}", decoded(state), name(*owner)),
            Purpose::Repair => format!("merge {}", decoded(state)),
        },
        ShardMessage::Replicated { stage, .. } => format!("{stage:?}"),
        ShardMessage::Read { kind, .. } => format!("read {kind:?}"),
        ShardMessage::ReadAnswered { answer, .. } => match answer {
            ReadAnswer::State(Some(state)) => format!("state {}", decoded(state)),
            ReadAnswer::Digest(Some(_)) => "digest".to_owned(),
            ReadAnswer::State(None) | ReadAnswer::Digest(None) => "nothing here".to_owned(),
            ReadAnswer::Unknown => "unknown".to_owned(),
            ReadAnswer::Behind(at) => {
                format!("you are behind: {:?} of ring {}", at.level, at.ring.0)
            }
        },
        ShardMessage::ForwardPut { .. } => "coordinate this put".to_owned(),
        ShardMessage::PutAnswered { result, .. } => match result {
            Ok(_) => "the put is acknowledged".to_owned(),
            Err(error) => format!("the put is {:?}", error.outcome()),
        },
        ShardMessage::Keys { .. } | ShardMessage::KeysAnswered { .. } => "keys".to_owned(),
        ShardMessage::Changes { .. } | ShardMessage::ChangesAnswered { .. } => "changes".to_owned(),
        ShardMessage::Probe { .. } | ShardMessage::ProbeAnswered { .. } => "probe".to_owned(),
        ShardMessage::List { .. } => "list".to_owned(),
        ShardMessage::Exchange { ask, .. } => format!("compare {}", brief_ask(ask)),
        ShardMessage::ExchangeAnswered { answer, has, .. } => {
            let readable = match has {
                Completeness::Whole => "",
                Completeness::Damaged => ", damaged ones left out",
                Completeness::Lost(_) => ", uncounted",
                Completeness::Reset(_) => ", reset",
            };
            format!("{}{readable}", brief_answer(answer))
        }
        ShardMessage::Collect { ask, .. } => format!("{ask:?}"),
        ShardMessage::Collected { answer, .. } => format!("{answer:?}"),
        ShardMessage::Listed { page, .. } => {
            format!("{} keys", page.as_ref().map_or(0, |page| page.entries.len()))
        }
        ShardMessage::AskStrong { question, .. } => match &**question {
            Question::Read => "what do you have on disk?".to_owned(),
            Question::ReadBallot => "which ballot do you have on disk?".to_owned(),
            Question::Prepare(ballot) => format!("prepare {}", ballot.round),
            Question::Accept { state, next } => {
                format!(
                    "accept {}, then prepare {}",
                    strong(&state.decode().expect("a state")),
                    next.round
                )
            }
            Question::Copy(state) => format!("copy {}", strong(&state.decode().expect("a state"))),
        },
        ShardMessage::StrongAnswered { answer, .. } => match &**answer {
            Ok(Answer::Has { state, is_durable: true }) => format!("{} on disk", strong(state)),
            Ok(Answer::Has { state, is_durable: false }) => strong(state),
            Ok(Answer::At(ballot)) => format!("ballot {}", ballot.round),
            Ok(Answer::Accepted) => "accepted".to_owned(),
            Ok(Answer::Outbid(ballot)) => format!("outbid by {}", ballot.round),
            Err(at) => format!("you are behind: {:?} of ring {}", at.level, at.ring.0),
        },
        ShardMessage::ForwardStrong { .. } => "propose this".to_owned(),
        ShardMessage::StrongReplied { result, .. } => match &**result {
            Ok(StrongReply::State(state)) if state.value().is_some_and(|v| v.bytes.is_empty()) => {
                format!("your value has version {}, ballot {}", state.version, state.ballot.round)
            }
            Ok(StrongReply::State(state)) => format!("it is {}", strong(state)),
            other => format!("{other:?}"),
        },
    }
}

/// A strong key's value, version and ballot.
fn strong(state: &StrongState) -> String {
    let value = state.value().map_or("nothing".into(), |it| String::from_utf8_lossy(&it.bytes));
    format!("{value} (version {}, ballot {})", state.version, state.ballot.round)
}

fn brief_ask(ask: &ExchangeAsk) -> String {
    match ask {
        ExchangeAsk::Root(_) => "roots".to_owned(),
        ExchangeAsk::Leaves(branches) => format!("{} branches", branches.iter().count()),
        ExchangeAsk::Items(leaves) => format!("{} leaves", leaves.len()),
        ExchangeAsk::States(tokens) => format!("{} objects", tokens.len()),
        ExchangeAsk::Ranges { ranges, .. } => format!("{} ranges", ranges.len()),
    }
}

fn brief_answer(answer: &ExchangeAnswer) -> String {
    match answer {
        ExchangeAnswer::NotReady => "not ready".to_owned(),
        ExchangeAnswer::Same => "the same".to_owned(),
        ExchangeAnswer::Branches(_) => "these branches".to_owned(),
        ExchangeAnswer::Leaves(_) => "these leaves".to_owned(),
        ExchangeAnswer::Items(items) => format!("{} items", items.len()),
        ExchangeAnswer::States { states, .. } | ExchangeAnswer::Page { states, .. } => {
            let states = states.iter().map(|(_, state)| show(&state.decode().expect("a state")));
            format!("states {}", states.collect::<Vec<_>>().join(", "))
        }
    }
}
