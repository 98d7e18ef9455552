//! The Redis protocol: plain `GET` and `SET`. A batch is sent at once, and its replies are read in
//! order.
//!
//! Commands are encoded by hand, which costs less than a library's frames. `redis-protocol` decodes
//! replies in place. Writing and reading happen concurrently, so that a server which answers before it
//! has read everything does not block the batch for ever.

use std::io::Write;
use std::num::NonZeroU32;

use bytes::{Buf, BytesMut};
use redis_protocol::resp2::decode::decode_range;
use redis_protocol::resp2::types::RangeFrame;
use stator_client::{Credentials, Tls};
use stator_tool::wire::{self, Wire};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{AGAIN, NOT_FOUND, NOT_RESP, Objects, Operation, Protocol, TIMEOUT, Task};
use crate::keys;
use crate::plan::RespTargets;
use crate::tally::ErrorKind;

/// The initial room for replies.
const ROOM: usize = 16 * 1024;

/// How long Redis may wait for its replicas: as long as a Stator node does by default.
const WAIT_MILLIS: &[u8] = b"2000";

/// A connection to one server.
pub(crate) struct RespProtocol {
    address: String,
    dbnum: u8,
    wait: Option<NonZeroU32>,
    waits_for_disks: bool,
    objects: Objects,
    tls: Option<Tls>,
    credentials: Option<Credentials>,
    stream: Option<Wire>,
    name: String,
    sent: Vec<u8>,
    /// The replies still to come, in order.
    expected: Vec<Expected>,
    received: BytesMut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Expected {
    /// The index of the operation within the batch.
    of: usize,
    reply: Reply,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    /// `+OK`
    Ok,
    /// `+OK`, with the number of replicas still to come
    Stored,
    /// The number of replicas that have the value. All writes of a batch share one such reply, which the last one takes.
    Replicas {
        needed: NonZeroU32,
        is_last: bool,
    },
    Value,
    /// 1
    There,
}

impl RespProtocol {
    /// A connection that is opened with its first batch.
    pub(crate) fn new(address: String, targets: &RespTargets, objects: Objects) -> Self {
        Self {
            address,
            dbnum: targets.dbnum,
            wait: targets.wait,
            waits_for_disks: targets.waits_for_disks,
            tls: targets.tls.clone(),
            credentials: targets.credentials.clone(),
            objects,
            stream: None,
            name: String::new(),
            sent: Vec::new(),
            expected: Vec::new(),
            received: BytesMut::with_capacity(ROOM),
        }
    }

    /// Encodes the first commands of a batch: everything except the writes of operations that read
    /// first.
    fn write_first(&mut self, batch: &[Operation]) {
        for (of, operation) in batch.iter().enumerate() {
            keys::name(&self.objects.prefix, operation.key, &mut self.name);
            match &operation.task {
                Task::Put(value) => self.write_set(of, value),
                Task::Get | Task::Modify(_) => self.ask(of, b"GET", Reply::Value),
                Task::Look => self.ask(of, b"EXISTS", Reply::There),
            }
        }
        self.write_wait();
    }

    /// Encodes the writes of operations that have read.
    fn write_second(&mut self, batch: &[Operation]) {
        for (of, operation) in batch.iter().enumerate() {
            let has_read = matches!(&operation.answer, Some((_, Ok(()))));
            if let (Task::Modify(value), true) = (&operation.task, has_read) {
                keys::name(&self.objects.prefix, operation.key, &mut self.name);
                self.write_set(of, value);
            }
        }
        self.write_wait();
    }

    fn ask(&mut self, of: usize, word: &[u8], reply: Reply) {
        command(&mut self.sent, &[word, self.name.as_bytes()]);
        self.expected.push(Expected { of, reply });
    }

    fn write_set(&mut self, of: usize, value: &[u8]) {
        command(&mut self.sent, &[b"SET", self.name.as_bytes(), value]);
        let reply = if self.wait.is_some() { Reply::Stored } else { Reply::Ok };
        self.expected.push(Expected { of, reply });
    }

    /// Waits once for all writes that were encoded.
    fn write_wait(&mut self) {
        let stored = self.expected.iter().filter(|expected| expected.reply == Reply::Stored);
        let writes: Vec<usize> = stored.map(|expected| expected.of).collect();
        let (Some(needed), Some(&last)) = (self.wait, writes.last()) else { return };
        let replicas = needed.to_string();
        if self.waits_for_disks {
            command(&mut self.sent, &[b"WAITAOF", b"1", replicas.as_bytes(), WAIT_MILLIS]);
        } else {
            command(&mut self.sent, &[b"WAIT", replicas.as_bytes(), WAIT_MILLIS]);
        }
        let expected = |of| Expected { of, reply: Reply::Replicas { needed, is_last: of == last } };
        self.expected.extend(writes.into_iter().map(expected));
    }

    /// Sends the encoded commands and reads the replies. Operations without a reply get the error.
    async fn exchange(&mut self, batch: &mut [Operation]) {
        let exchanged = tokio::time::timeout(TIMEOUT, self.try_exchange(batch)).await;
        let Err(error) = exchanged.unwrap_or(Err("no answer in time".into())) else { return };
        self.stream = None;
        self.received.clear();
        self.sent.clear();
        for expected in self.expected.drain(..) {
            batch[expected.of].ends(Err(error.clone()));
        }
    }

    async fn try_exchange(&mut self, batch: &mut [Operation]) -> Result<(), ErrorKind> {
        if self.stream.is_none() {
            self.stream = Some(self.open().await?);
        }
        let Some(stream) = &mut self.stream else { return Err("unreachable".into()) };
        let (mut reading, mut writing) = tokio::io::split(stream);
        let (sent, expected, received) = (&self.sent, &mut self.expected, &mut self.received);
        let write = async {
            writing.write_all(sent).await.map_err(|_| ErrorKind::from("connection broken"))?;
            writing.flush().await.map_err(|_| "connection broken".into())
        };
        let read = async {
            let mut answered = 0;
            let outcome = loop {
                answered += take_replies(received, &expected[answered..], batch)?;
                if answered == expected.len() {
                    break Ok(());
                }
                received.reserve(ROOM);
                match reading.read_buf(received).await {
                    Ok(1..) => {}
                    _ => break Err(ErrorKind::from("connection broken")),
                }
            };
            expected.drain(..answered);
            outcome
        };
        let (written, read) = tokio::join!(write, read);
        self.sent.clear();
        written.and(read)
    }

    async fn open(&self) -> Result<Wire, ErrorKind> {
        let Ok(mut stream) = wire::connect(&self.address, self.tls.as_ref()).await else {
            tokio::time::sleep(AGAIN).await;
            return Err("unreachable".into());
        };
        let signs_in = match &self.credentials {
            None => None,
            Some(Credentials::Password { user, password }) => {
                Some(vec![&b"AUTH"[..], user.as_bytes(), password.as_bytes()])
            }
            Some(Credentials::Token(token)) => Some(vec![&b"AUTH"[..], token.as_bytes()]),
        };
        if let Some(words) = signs_in {
            prepare(&mut stream, &words, "the server refuses the user or its password").await?;
        }
        if self.dbnum != 0 {
            let (number, missing) =
                (self.dbnum.to_string(), format!("there is no database {}", self.dbnum));
            prepare(&mut stream, &[b"SELECT", number.as_bytes()], &missing).await?;
        }
        Ok(stream)
    }
}

impl Protocol for RespProtocol {
    async fn execute(&mut self, batch: &mut [Operation]) {
        self.write_first(batch);
        self.exchange(batch).await;
        self.write_second(batch);
        if !self.expected.is_empty() {
            self.exchange(batch).await;
        }
    }
}

/// Handles the replies received so far; returns their number.
fn take_replies(
    received: &mut BytesMut,
    expected: &[Expected],
    batch: &mut [Operation],
) -> Result<usize, ErrorKind> {
    for (taken, next) in expected.iter().enumerate() {
        let decoded = decode_range(received).map_err(|_| NOT_RESP)?;
        let Some((frame, length)) = decoded else { return Ok(taken) };
        let outcome = judge(&frame, next.reply, received);
        if !matches!(next.reply, Reply::Replicas { is_last: false, .. }) {
            received.advance(length);
        }
        let operation = &mut batch[next.of];
        // If the SET failed, the operation has failed, whatever WAIT reports about earlier writes.
        let has_failed = matches!(next.reply, Reply::Replicas { .. })
            && matches!(&operation.answer, Some((_, Err(_))));
        if !has_failed {
            operation.ends(outcome);
        }
    }
    Ok(expected.len())
}

/// Sends a command that a new connection begins with. Any answer except `+OK` is the error `refused`.
async fn prepare(stream: &mut Wire, words: &[&[u8]], refused: &str) -> Result<(), ErrorKind> {
    let mut sent = Vec::new();
    command(&mut sent, words);
    let mut answer = [0; 5];
    let exchanged = async {
        stream.write_all(&sent).await?;
        stream.flush().await?;
        stream.read_exact(&mut answer).await
    };
    match exchanged.await {
        Ok(_) if &answer == b"+OK\r\n" => Ok(()),
        Ok(_) => Err(refused.to_owned().into()),
        Err(_) => Err("connection broken".into()),
    }
}

fn command(into: &mut Vec<u8>, words: &[&[u8]]) {
    const ROOM: &str = "a vector takes what is written";
    write!(into, "*{}\r\n", words.len()).expect(ROOM);
    for word in words {
        write!(into, "${}\r\n", word.len()).expect(ROOM);
        into.extend_from_slice(word);
        into.extend_from_slice(b"\r\n");
    }
}

fn judge(frame: &RangeFrame, expected: Reply, received: &[u8]) -> Result<(), ErrorKind> {
    match (frame, expected) {
        (RangeFrame::SimpleString(_), Reply::Ok | Reply::Stored)
        | (RangeFrame::BulkString(_), Reply::Value)
        | (RangeFrame::Integer(1), Reply::There) => Ok(()),
        (RangeFrame::Integer(have), Reply::Replicas { needed, .. }) => match u32::try_from(*have) {
            Ok(have) if have >= needed.get() => Ok(()),
            _ => Err(format!("only {have} replicas have it").into()),
        },
        // `WAITAOF` counts the primary's own disk first.
        (RangeFrame::Array(counts), Reply::Replicas { .. })
            if let [own, replicas] = &counts[..] =>
        {
            match own {
                RangeFrame::Integer(1) => judge(replicas, expected, received),
                _ => Err("the primary has not synced it".into()),
            }
        }
        (RangeFrame::Null, Reply::Value) | (RangeFrame::Integer(_), Reply::There) => {
            Err(NOT_FOUND.into())
        }
        (RangeFrame::Error((from, to)), _) => {
            Err(String::from_utf8_lossy(&received[*from..*to]).into_owned().into())
        }
        _ => Err("an unexpected answer".into()),
    }
}

#[cfg(test)]
mod tests;
