//! Clients that send real Redis commands through any node. [`crate::redis`] judges their replies.
//!
//! *Rivals* share a strong key, and change its value and its expiry at the same time. Each *owner* has a key of its own in a
//! database with strict quorums, which must behave as in Redis for as long as all outcomes are known.

use std::time::Duration;

use stator_core::time::Instant;
use stator_db::Node;
use stator_redis::{Client, Failure, Reply, Transaction, database};

use super::World;
use super::tasks::SimulatedNode;
use crate::clock::true_time;
use crate::draw::{Chance, Draw};
use crate::event::Event;
use crate::faults::FaultKind;
use crate::redis::{CommandCall, CommandHistory, Completion, PlainHost, execute, transact, words};

const STRONG: u8 = database::FIRST_STRONG;
const STRICT: u8 = 1;
/// After so many calls, clients turn to a new key. The checker's work grows fast with the calls whose outcome is unknown.
const CALLS_PER_KEY: usize = 16;
const OWNERS: usize = 4;
/// Later than any wrong clock.
const FAR: Duration = Duration::from_hours(10 * 365 * 24);
/// How long an owner's key lives when it is to expire.
const LIFETIME: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(super) struct CommandClients {
    draw: Draw,
    /// The owners, and then the rivals.
    count: usize,
    think: Duration,
    /// The place in the history of each owner's key, and last of the rivals' key.
    keys: [Option<usize>; OWNERS + 1],
}

#[derive(Clone, Debug)]
enum Invocation {
    Command(String),
    Transaction(Vec<String>),
    /// `WATCH`, a pause, a read, a pause, and a transaction with one write.
    Watched {
        read: String,
        write: String,
        pause: Duration,
    },
}

impl CommandClients {
    pub(super) fn new(are_there: bool, mut draw: Draw) -> Self {
        let count = if are_there { OWNERS + draw.between(2, 5) as usize } else { 0 };
        let think = Duration::from_millis(*draw.pick(&[30, 100, 300]));
        Self { draw, count, think, keys: Default::default() }
    }

    pub(super) const fn are_there(&self) -> bool {
        self.count > 0
    }

    /// A key with an even `place` is a string, and the others are hashes.
    fn of_rival(&mut self, key: &str, place: usize, now: Instant) -> Invocation {
        let draw = &mut self.draw;
        let (unique, far) = (draw.below(1_000_000), true_time(now).after(FAR).as_millis());
        let (writes, read) = if place.is_multiple_of(2) {
            let options =
                draw.pick(&["", " KEEPTTL", " NX", &format!(" PXAT {far}")]).to_owned().to_owned();
            let writes = [
                format!("SET {key} {unique}{options}"),
                format!("APPEND {key} 7"),
                format!("INCR {key}"),
                format!("GETDEL {key}"),
            ];
            (writes, format!("GET {key}"))
        } else {
            let field = draw.below(2);
            let writes = [
                format!("HSET {key} {field} {unique}"),
                format!("HSET {key} {field} {unique}"),
                format!("HINCRBY {key} {field} 1"),
                format!("HDEL {key} {field}"),
            ];
            (writes, format!("HGETALL {key}"))
        };
        let (write, expiry) = (draw.pick(&writes).clone(), format!("PEXPIRETIME {key}"));
        let renew = if draw.happens(Chance::percent(70)) {
            format!("PEXPIREAT {key} {far}")
        } else {
            format!("PERSIST {key}")
        };
        match draw.below(12) {
            0..4 => Invocation::Command(write),
            4..6 => Invocation::Command(renew),
            6 => Invocation::Command(draw.pick(&[read, expiry, format!("DEL {key}")]).clone()),
            7 | 8 => Invocation::Transaction(vec![read, expiry]),
            9 => Invocation::Transaction(vec![write, renew]),
            _ => Invocation::Watched {
                read: draw.pick(&[read, expiry]).clone(),
                write,
                pause: draw.wait(self.think),
            },
        }
    }

    /// Stamps and expiries depend on clocks, so where those differ, an owner only counts.
    fn of_owner(&mut self, key: &str, clocks_differ: bool, now: Instant) -> String {
        let (number, soon) = (self.draw.between(1, 99), true_time(now).after(LIFETIME).as_millis());
        match self.draw.below(if clocks_differ { 6 } else { 14 }) {
            0..4 => format!("INCRBY {key} {number}"),
            4 | 5 => format!("GET {key}"),
            6..9 => format!("PEXPIREAT {key} {soon}"),
            9 => format!("SET {key} {}", self.draw.pick(&["text", "100"])),
            10 => format!("DEL {key}"),
            11 => format!("HINCRBY {key} field {number}"),
            12 => format!("HGETALL {key}"),
            _ => format!("HDEL {key} field"),
        }
    }
}

impl Invocation {
    /// A transaction that succeeds must see the key as it was at its read, so both are one step.
    fn lines(&self) -> Vec<String> {
        match self {
            Self::Command(line) => vec![line.clone()],
            Self::Transaction(lines) => lines.clone(),
            Self::Watched { read, write, .. } => vec![read.clone(), write.clone()],
        }
    }

    /// The replies to [`Self::lines`]; none if a watched key has changed.
    async fn run(
        self,
        node: SimulatedNode,
        database: u8,
        key: String,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        let (db, host, mut transaction) = (node.db(), PlainHost::default(), Transaction::default());
        let client = Client { db: &db, host: &host, database };
        let (mut replies, lines) = match self {
            Self::Command(line) => return Ok(Some(vec![execute(client, &words(&line)).await?])),
            Self::Transaction(lines) => (Vec::new(), lines),
            Self::Watched { read, write, pause } => {
                transaction.watch(database, &words(&key))?.run(client).await?;
                node.sleep(pause).await;
                let reply = execute(client, &words(&read)).await?;
                node.sleep(pause).await;
                (vec![reply], vec![write])
            }
        };
        let Reply::Array(more) = transact(client, &mut transaction, &lines).await? else {
            return Ok(None);
        };
        replies.extend(more);
        Ok(Some(replies))
    }
}

impl World {
    pub(super) fn begin_commands(&mut self) {
        for client in 0..self.commands.count {
            let pause = self.commands.draw.wait(self.commands.think);
            self.after(pause, Event::CommandThink(client));
        }
    }

    /// A client sends its next command.
    pub(super) fn command_think(&mut self, client: usize) {
        if self.healing {
            return;
        }
        let histories = &mut self.history.commands;
        let current = &mut self.commands.keys[client.min(OWNERS)];
        let place = current
            .filter(|&place| histories[place].calls.len() < CALLS_PER_KEY)
            .unwrap_or_else(|| {
                histories.push(CommandHistory {
                    key: format!("command-{}", histories.len()),
                    calls: Vec::new(),
                });
                histories.len() - 1
            });
        *current = Some(place);
        let key = histories[place].key.clone();
        let (database, invocation) = if client < OWNERS {
            let clock_faults = [FaultKind::ClockJump, FaultKind::ClockSkew, FaultKind::WrongClock];
            let clocks_differ = clock_faults.into_iter().any(|fault| self.faults.is_on(fault));
            (STRICT, Invocation::Command(self.commands.of_owner(&key, clocks_differ, self.now)))
        } else {
            (STRONG, self.commands.of_rival(&key, place, self.now))
        };
        let calls = &mut histories[place].calls;
        calls.push(CommandCall {
            lines: invocation.lines(),
            began: self.now,
            completion: Completion::Unknown,
        });
        let call = calls.len() - 1;
        self.deeds.commands += 1;
        let wanted = self.commands.draw.index(self.nodes.len());
        self.spawn(
            self.node_for_task(wanted),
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
                world.command_ended(client, place, call, completion);
            },
        );
    }

    fn command_ended(&mut self, client: usize, place: usize, call: usize, completion: Completion) {
        let mut pause = self.commands.draw.wait(self.commands.think);
        let call = &mut self.history.commands[place].calls[call];
        if client < OWNERS {
            // Without a majority's decision, a write with an unknown outcome may come and go.
            if matches!(completion, Completion::Unknown) {
                self.commands.keys[client] = None;
            }
            // Stamps have milliseconds.
            pause += if call.lines[0].starts_with("PEXPIREAT") {
                2 * LIFETIME
            } else {
                Duration::from_millis(2)
            };
        }
        self.deeds.commands_replied += u64::from(matches!(completion, Completion::Replied { .. }));
        call.completion = completion;
        self.after(pause, Event::CommandThink(client));
    }
}
