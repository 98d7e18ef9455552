//! Redis clients that pipeline, give up when they hear nothing, and go on at another node. The first node never learns
//! that they have left. [`crate::checkers`] verifies that its old input undoes none of their later writes (rule 2).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use stator_core::time::Instant;
use stator_db::Node;
use stator_db::input::Connection;
use stator_redis::{Client, Command, CommandResult, Reply, database};

use super::World;
use super::commands::STRICT_DB;
use super::tasks::{SimulatedNode, TIMEOUT};
use crate::clock::true_time;
use crate::event::Event;
use crate::history::PipelinedKey;
use crate::redis::{PlainHost, execute, split_args};
use crate::rng::{Chance, Rng};

const CLIENTS: usize = 2;
const KEYS_PER_PIPELINE: usize = 4;
/// The timeout that the manual gives clients.
const CLIENT_TIMEOUT: Duration = TIMEOUT.saturating_add(Duration::from_secs(1));
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Two clocks that are this close to the true time agree, which last-write-wins requires.
const MAX_CLOCK_ERROR: Duration = Duration::from_millis(450);

/// The commands that a client sends at once.
#[derive(Clone, Debug, Default)]
pub(super) struct Pipeline {
    pub(super) database: u8,
    pub(super) lines: Vec<String>,
    /// Whether the client hears nothing until the last command has ended.
    pub(super) is_transaction: bool,
    /// How long a busy node takes to turn to each command.
    pub(super) delay: Duration,
    /// How long the node's process stays frozen after the commands have arrived.
    pub(super) freeze: Duration,
    /// Whether the client closes the connection before any reply.
    pub(super) is_closed: bool,
}

/// What a node has done with a pipeline so far.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) results: RefCell<Vec<CommandResult>>,
    replied_at: Cell<Instant>,
    has_ended: Cell<bool>,
}

impl Pipeline {
    /// Executes the commands, as a connection does.
    async fn serve(self, node: SimulatedNode, progress: Rc<Progress>) {
        let arrived_at = Node::instant(&node);
        if !self.freeze.is_zero() {
            node.sleep(self.freeze).await;
            node.age().on_freeze(arrived_at, self.freeze);
        }
        if self.is_closed {
            // After a freeze, the node reads the commands and the close at once.
            node.age().on_close(!self.freeze.is_zero());
        }
        for line in &self.lines {
            node.sleep(self.delay).await;
            let arguments = split_args(line);
            let command = Command::lookup(&arguments).expect("a pipeline has only known commands");
            let command_node = node.for_pipelined_command(command);
            let db = command_node.db();
            let client = Client { db: &db, host: &PlainHost::default(), database: self.database };
            let result = client.execute(command, &arguments).await;
            progress.results.borrow_mut().push(result);
            if !self.is_transaction {
                let now = Node::instant(&node);
                node.age().check_queue(|| true);
                node.age().on_contact(now, TIMEOUT, || 0);
                progress.replied_at.set(now);
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyKind {
    Plain,
    Strong,
    HashField,
}

impl KeyKind {
    const fn database(self) -> u8 {
        if matches!(self, Self::Strong) { database::FIRST_STRONG } else { STRICT_DB }
    }

    fn set(self, key: &str, value: &str) -> String {
        if self == Self::HashField {
            format!("HSET {key} field {value}")
        } else {
            format!("SET {key} {value}")
        }
    }

    fn get(self, key: &str) -> String {
        if self == Self::HashField { format!("HGET {key} field") } else { format!("GET {key}") }
    }

    /// The client's later write to the key with this index in its pipeline.
    fn later_write(self, key: &str, index: usize) -> String {
        match (index, self) {
            (0 | 2, _) => self.set(key, "later"),
            (1, Self::HashField) => format!("HDEL {key} field"),
            _ => format!("DEL {key}"),
        }
    }

    /// How long after a repeat the writes that had already started may still be minted. They wait in a shard's queue
    /// and for their minter, and a typed update has read its rows before.
    fn in_flight_time(self) -> Duration {
        TIMEOUT * if self == Self::HashField { 4 } else { 2 }
    }
}

#[derive(Debug)]
pub(super) struct PipelineClients {
    rng: Rng,
    /// Each client's current pipeline.
    attempts: Vec<Option<Attempt>>,
    /// The kind of each key in the history.
    kinds: Vec<KeyKind>,
}

#[derive(Debug)]
struct Attempt {
    node: usize,
    kind: KeyKind,
    /// The history index of its first key.
    first_key: usize,
    /// The key and the value of each command, unless it is a read.
    writes: Vec<Option<(usize, String)>>,
    progress: Rc<Progress>,
    /// Whether the client has no timeout.
    is_patient: bool,
    /// Set once the client has given up. Shows whether it has finished its writes at the other node.
    failover: Option<Rc<Cell<bool>>>,
}

impl PipelineClients {
    pub(super) fn new(is_enabled: bool, rng: Rng) -> Self {
        let attempts = (0..if is_enabled { CLIENTS } else { 0 }).map(|_| None).collect();
        Self { rng, attempts, kinds: Vec::new() }
    }
}

/// Repeats each key's write, and then replaces or deletes the key. Returns the acknowledged later commands.
async fn fail_over(node: SimulatedNode, kind: KeyKind, keys: Vec<String>) -> Vec<Option<String>> {
    let db = node.db();
    let client = Client { db: &db, host: &PlainHost::default(), database: kind.database() };
    let mut are_repeated = Vec::new();
    for key in &keys {
        are_repeated.push(execute(client, &split_args(&kind.set(key, "repeated"))).await.is_ok());
    }
    node.sleep(kind.in_flight_time()).await;
    let mut later_writes = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        let line = kind.later_write(key, index);
        let is_acknowledged =
            are_repeated[index] && execute(client, &split_args(&line)).await.is_ok();
        later_writes.push(is_acknowledged.then_some(line));
    }
    later_writes
}

impl World {
    pub(super) fn start_pipelines(&mut self) {
        for client in 0..self.pipelines.attempts.len() {
            self.schedule(POLL_INTERVAL, Event::PollPipeline(client));
        }
    }

    /// Sends a pipeline to a node.
    pub(super) fn send_pipeline(&mut self, node: usize, mut pipeline: Pipeline) -> Rc<Progress> {
        let paused_until = self.nodes[node].paused_until.unwrap_or_default();
        pipeline.freeze = paused_until.since(self.now);
        let progress = Rc::new(Progress { replied_at: self.now.into(), ..Progress::default() });
        let served = Rc::clone(&progress);
        let ended = Rc::clone(&progress);
        let serve = |node| pipeline.serve(node, served);
        self.spawn(node, serve, move |_, _| ended.has_ended.set(true));
        progress
    }

    /// Lets a client look at its replies and its watch.
    pub(super) fn poll_pipeline(&mut self, client: usize) {
        let mut attempt = match self.pipelines.attempts[client].take() {
            Some(attempt) => attempt,
            None if self.healing => return,
            None => self.start_attempt(client),
        };
        if !self.clocks_are_right() {
            let keys = &mut self.history.pipelined[attempt.first_key..][..KEYS_PER_PIPELINE];
            for key in keys {
                key.had_wrong_clocks = true;
            }
        }
        let has_ended = attempt.progress.has_ended.get();
        let has_timed_out = self.now.since(attempt.progress.replied_at.get()) > CLIENT_TIMEOUT;
        if !has_ended && has_timed_out && !attempt.is_patient && attempt.failover.is_none() {
            attempt.failover = Some(self.give_up(client, &attempt));
        }
        match &attempt.failover {
            None if has_ended => self.record_replies(&attempt),
            Some(is_done) if has_ended && is_done.get() => {}
            _ => self.pipelines.attempts[client] = Some(attempt),
        }
        self.schedule(POLL_INTERVAL, Event::PollPipeline(client));
    }

    fn start_attempt(&mut self, client: usize) -> Attempt {
        let PipelineClients { rng, kinds, .. } = &mut self.pipelines;
        let kind =
            *rng.pick(&[KeyKind::Plain, KeyKind::Plain, KeyKind::Strong, KeyKind::HashField]);
        let keys = &mut self.history.pipelined;
        let first_key = keys.len();
        for index in first_key..first_key + KEYS_PER_PIPELINE {
            keys.push(PipelinedKey::new(format!("pipelined-{index}")));
            kinds.push(kind);
        }
        let mut pipeline = Pipeline {
            database: kind.database(),
            is_transaction: rng.roll(Chance::percent(60)),
            delay: Duration::from_millis(*rng.pick(&[30, 300, 900])),
            ..Pipeline::default()
        };
        let mut writes = Vec::new();
        for number in 0..rng.between(4, 20) {
            let key = first_key + rng.index(KEYS_PER_PIPELINE);
            let value = format!("{}{number}", PipelinedKey::VALUE_PREFIX);
            let is_read = rng.roll(Chance::percent(20));
            let name = &keys[key].name;
            pipeline.lines.push(if is_read { kind.get(name) } else { kind.set(name, &value) });
            writes.push((!is_read).then_some((key, value)));
        }
        let is_patient = rng.roll(Chance::percent(25));
        let preferred = rng.index(self.nodes.len());
        let node = self.local_node_for_task(client, preferred);
        let progress = self.send_pipeline(node, pipeline);
        Attempt { node, kind, first_key, writes, progress, is_patient, failover: None }
    }

    fn give_up(&mut self, client: usize, attempt: &Attempt) -> Rc<Cell<bool>> {
        let Attempt { kind, first_key, .. } = *attempt;
        let keys = &self.history.pipelined[first_key..][..KEYS_PER_PIPELINE];
        let names = keys.iter().map(|key| key.name.clone()).collect();
        let is_done = Rc::new(Cell::new(false));
        let flag = Rc::clone(&is_done);
        self.stats.pipelines_abandoned += 1;
        self.spawn(
            self.local_node_for_task(client, attempt.node + 1),
            |node| fail_over(node, kind, names),
            move |world, later_writes| {
                let keys = &mut world.history.pipelined[first_key..];
                for (key, line) in keys.iter_mut().zip(later_writes.unwrap_or_default()) {
                    key.later_write = line;
                }
                flag.set(true);
            },
        );
        is_done
    }

    /// Records the values that a client which has waited for all its replies may expect.
    fn record_replies(&mut self, attempt: &Attempt) {
        let results = attempt.progress.results.borrow();
        // After a crash or a failure, a write may or may not appear.
        if results.len() < attempt.writes.len() || results.iter().any(Result::is_err) {
            return;
        }
        for (key, value) in attempt.writes.iter().flatten() {
            self.history.pipelined[*key].last_acknowledged = Some(value.clone());
        }
    }

    fn clocks_are_right(&self) -> bool {
        let time = true_time(self.now);
        let range = time.before(MAX_CLOCK_ERROR)..=time.after(MAX_CLOCK_ERROR);
        let mut running = self.nodes.iter().filter(|node| node.is_up());
        running.all(|node| range.contains(&node.wall(self.now)))
    }

    /// Reads each key whose value the checker can predict.
    pub(super) fn read_all_pipelined(&mut self) {
        for index in 0..self.history.pipelined.len() {
            let key = &self.history.pipelined[index];
            if key.had_wrong_clocks || key.later_write.is_none() && key.last_acknowledged.is_none()
            {
                continue;
            }
            let kind = self.pipelines.kinds[index];
            let lines = vec![kind.get(&key.name)];
            let pipeline = Pipeline { database: kind.database(), lines, ..Pipeline::default() };
            let progress =
                self.send_pipeline(self.node_for_task(index % self.nodes.len()), pipeline);
            self.finish_tasks();
            self.history.pipelined[index].final_value = match progress.results.take().pop() {
                Some(Ok(Reply::Bulk(value))) => Some(String::from_utf8_lossy(&value).into_owned()),
                Some(Ok(_)) => Some("nothing".to_owned()),
                _ => None,
            };
            self.stats.pipelined_keys_checked += 1;
        }
    }
}
