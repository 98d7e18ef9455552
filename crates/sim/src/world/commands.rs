//! Clients that send real Redis commands through any node. [`crate::redis`] checks the replies.
//!
//! *Contenders* share a strong key, and concurrently change its value and expiry. Each *solo client* has its
//! own key in a database with strict quorums, which must behave like Redis as long as all outcomes are known.

use std::time::Duration;

use stator_core::time::Instant;
use stator_db::Node;
use stator_redis::{Client, Failure, Reply, Transaction, database};

use super::World;
use super::tasks::SimulatedNode;
use crate::clock::true_time;
use crate::event::Event;
use crate::faults::FaultKind;
use crate::redis::{
    CommandCall, CommandHistory, Completion, PlainHost, execute, split_args, transact,
};
use crate::rng::{Chance, Rng};

const STRONG_DB: u8 = database::FIRST_STRONG;
pub(super) const STRICT_DB: u8 = 1;
/// Clients switch to a new key after this many calls, because the checker's cost grows quickly with the
/// number of indeterminate calls.
const CALLS_PER_KEY: usize = 16;
const SOLO_CLIENTS: usize = 4;
/// Long enough not to expire under any wrong clock.
const LONG_TTL: Duration = Duration::from_hours(10 * 365 * 24);
/// The TTL of a solo client's key that is meant to expire.
const SHORT_TTL: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(super) struct CommandClients {
    rng: Rng,
    /// The number of clients: first the solo clients, then the contenders.
    count: usize,
    think_time: Duration,
    /// The history index of each solo client's key, followed by that of the contenders' key.
    keys: [Option<usize>; SOLO_CLIENTS + 1],
}

#[derive(Clone, Debug)]
enum Invocation {
    Command(String),
    Transaction(Vec<String>),
    /// `WATCH`, a pause, a read, a pause, and a transaction with one write.
    Watched {
        read: String,
        write: String,
        delay: Duration,
    },
}

impl CommandClients {
    pub(super) fn new(is_enabled: bool, mut rng: Rng) -> Self {
        let count = if is_enabled { SOLO_CLIENTS + rng.between(2, 5) as usize } else { 0 };
        let think_time = Duration::from_millis(*rng.pick(&[30, 100, 300]));
        Self { rng, count, think_time, keys: Default::default() }
    }

    pub(super) const fn is_enabled(&self) -> bool {
        self.count > 0
    }

    /// Generates a contender's next invocation. Keys with an even `index` are strings, and the others are
    /// hashes.
    fn next_contended(&mut self, key: &str, index: usize, now: Instant) -> Invocation {
        let rng = &mut self.rng;
        let (unique, expires_at) =
            (rng.below(1_000_000), true_time(now).after(LONG_TTL).as_millis());
        let (writes, read) = if index.is_multiple_of(2) {
            let options = rng
                .pick(&["", " KEEPTTL", " NX", &format!(" PXAT {expires_at}")])
                .to_owned()
                .to_owned();
            let writes = [
                format!("SET {key} {unique}{options}"),
                format!("APPEND {key} 7"),
                format!("INCR {key}"),
                format!("GETDEL {key}"),
            ];
            (writes, format!("GET {key}"))
        } else {
            let field = rng.below(2);
            let writes = [
                format!("HSET {key} {field} {unique}"),
                format!("HSET {key} {field} {unique}"),
                format!("HINCRBY {key} {field} 1"),
                format!("HDEL {key} {field}"),
            ];
            (writes, format!("HGETALL {key}"))
        };
        let (write, expiry) = (rng.pick(&writes).clone(), format!("PEXPIRETIME {key}"));
        let renew = if rng.roll(Chance::percent(70)) {
            format!("PEXPIREAT {key} {expires_at}")
        } else {
            format!("PERSIST {key}")
        };
        match rng.below(12) {
            0..4 => Invocation::Command(write),
            4..6 => Invocation::Command(renew),
            6 => Invocation::Command(rng.pick(&[read, expiry, format!("DEL {key}")]).clone()),
            7 | 8 => Invocation::Transaction(vec![read, expiry]),
            9 => Invocation::Transaction(vec![write, renew]),
            _ => Invocation::Watched {
                read: rng.pick(&[read, expiry]).clone(),
                write,
                delay: rng.exponential(self.think_time),
            },
        }
    }

    /// Generates a solo client's next command. If clocks differ, the client only increments and reads,
    /// because the other commands depend on stamps and expiry times.
    fn next_solo(&mut self, key: &str, clocks_differ: bool, now: Instant) -> String {
        let (number, expires_at) =
            (self.rng.between(1, 99), true_time(now).after(SHORT_TTL).as_millis());
        match self.rng.below(if clocks_differ { 6 } else { 14 }) {
            0..4 => format!("INCRBY {key} {number}"),
            4 | 5 => format!("GET {key}"),
            6..9 => format!("PEXPIREAT {key} {expires_at}"),
            9 => format!("SET {key} {}", self.rng.pick(&["text", "100"])),
            10 => format!("DEL {key}"),
            11 => format!("HINCRBY {key} field {number}"),
            12 => format!("HGETALL {key}"),
            _ => format!("HDEL {key} field"),
        }
    }
}

impl Invocation {
    /// Returns the commands that must take effect atomically. They include a watched read, because the
    /// transaction succeeds only if the key hasn't changed since.
    fn lines(&self) -> Vec<String> {
        match self {
            Self::Command(line) => vec![line.clone()],
            Self::Transaction(lines) => lines.clone(),
            Self::Watched { read, write, .. } => vec![read.clone(), write.clone()],
        }
    }

    /// Runs the commands and returns the replies to [`Self::lines`], or `None` if a watched key has changed.
    async fn run(
        self,
        node: SimulatedNode,
        database: u8,
        key: String,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        let (db, host, mut transaction) = (node.db(), PlainHost::default(), Transaction::default());
        let client = Client { db: &db, host: &host, database };
        let (mut replies, lines) = match self {
            Self::Command(line) => {
                return Ok(Some(vec![execute(client, &split_args(&line)).await?]));
            }
            Self::Transaction(lines) => (Vec::new(), lines),
            Self::Watched { read, write, delay } => {
                transaction.watch(database, &split_args(&key))?.run(client).await?;
                node.sleep(delay).await;
                let reply = execute(client, &split_args(&read)).await?;
                node.sleep(delay).await;
                (vec![reply], vec![write])
            }
        };
        let Reply::Array(exec_replies) = transact(client, &mut transaction, &lines).await? else {
            return Ok(None);
        };
        replies.extend(exec_replies);
        Ok(Some(replies))
    }
}

impl World {
    pub(super) fn start_commands(&mut self) {
        for client in 0..self.commands.count {
            let delay = self.commands.rng.exponential(self.commands.think_time);
            self.schedule(delay, Event::NextCommand(client));
        }
    }

    /// Sends a client's next command.
    pub(super) fn next_command(&mut self, client: usize) {
        if self.healing {
            return;
        }
        let histories = &mut self.history.commands;
        let current = &mut self.commands.keys[client.min(SOLO_CLIENTS)];
        let index = current
            .filter(|&index| histories[index].calls.len() < CALLS_PER_KEY)
            .unwrap_or_else(|| {
                histories.push(CommandHistory {
                    key: format!("command-{}", histories.len()),
                    calls: Vec::new(),
                });
                histories.len() - 1
            });
        *current = Some(index);
        let key = histories[index].key.clone();
        let (database, invocation) = if client < SOLO_CLIENTS {
            let clock_faults = [FaultKind::ClockJump, FaultKind::ClockSkew, FaultKind::WrongClock];
            let clocks_differ = clock_faults.into_iter().any(|fault| self.faults.is_enabled(fault));
            (STRICT_DB, Invocation::Command(self.commands.next_solo(&key, clocks_differ, self.now)))
        } else {
            (STRONG_DB, self.commands.next_contended(&key, index, self.now))
        };
        let calls = &mut histories[index].calls;
        calls.push(CommandCall {
            lines: invocation.lines(),
            started_at: self.now,
            completion: Completion::Unknown,
        });
        let call = calls.len() - 1;
        self.stats.commands += 1;
        let preferred = self.commands.rng.index(self.nodes.len());
        self.spawn(
            if client < SOLO_CLIENTS {
                self.local_node_for_task(client, preferred)
            } else {
                self.node_for_task(preferred)
            },
            |node| invocation.run(node, database, key),
            move |world, outcome| {
                let completion = match outcome {
                    Some(Ok(Some(replies))) => Completion::Replied { at: world.now, replies },
                    Some(Ok(None) | Err(Failure::Refused(_))) => Completion::Refused,
                    None | Some(Err(Failure::Indeterminate(_))) => Completion::Unknown,
                    Some(Err(failure)) => {
                        Completion::Replied { at: world.now, replies: vec![failure.into_reply()] }
                    }
                };
                world.finish_command(client, index, call, completion);
            },
        );
    }

    fn finish_command(&mut self, client: usize, index: usize, call: usize, completion: Completion) {
        let mut delay = self.commands.rng.exponential(self.commands.think_time);
        let call = &mut self.history.commands[index].calls[call];
        if client < SOLO_CLIENTS {
            // Without consensus, an indeterminate write may appear and disappear, so switch keys.
            if matches!(completion, Completion::Unknown) {
                self.commands.keys[client] = None;
            }
            // Wait for the key to expire. After other commands, wait for the next millisecond, which is the
            // resolution of stamps.
            delay += if call.lines[0].starts_with("PEXPIREAT") {
                2 * SHORT_TTL
            } else {
                Duration::from_millis(2)
            };
        }
        self.stats.commands_replied += u64::from(matches!(completion, Completion::Replied { .. }));
        call.completion = completion;
        self.schedule(delay, Event::NextCommand(client));
    }
}
