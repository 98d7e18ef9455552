//! The Redis protocol: plain `GET` and `SET`. A batch is sent at once, and its replies are read in
//! order.
//!
//! Commands are encoded by hand, which is cheaper than building library frames. `redis-protocol` decodes
//! replies in place. Writes and reads run concurrently, to avoid a deadlock when the server starts replying
//! before it has read the whole batch.

use std::io::Write;
use std::num::NonZeroU32;

use bytes::{Buf, BytesMut};
use redis_protocol::resp2::decode::decode_range;
use redis_protocol::resp2::types::RangeFrame;
use stator_client::{Credentials, Tls};
use stator_remote::wire::{self, BoxedStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Keyspace, NOT_FOUND, NOT_RESP, Operation, Protocol, RECONNECT_DELAY, TIMEOUT, Task};
use crate::keys;
use crate::plan::RespTargets;
use crate::tally::ErrorKind;

/// The initial capacity of the read buffer.
const READ_BUFFER_BYTES: usize = 16 * 1024;

/// The timeout for `WAIT` and `WAITAOF`. Matches a Stator node's default timeout.
const WAIT_MILLIS: &[u8] = b"2000";

/// A connection to one server.
pub(crate) struct RespProtocol {
    address: String,
    dbnum: u8,
    wait: Option<NonZeroU32>,
    wait_aof: bool,
    keyspace: Keyspace,
    tls: Option<Tls>,
    credentials: Option<Credentials>,
    stream: Option<BoxedStream>,
    name: String,
    write_buf: Vec<u8>,
    /// The replies still to come, in order.
    expected: Vec<ExpectedReply>,
    read_buf: BytesMut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ExpectedReply {
    /// The index of the operation within the batch.
    index: usize,
    reply: ReplyKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplyKind {
    /// `+OK`
    Ok,
    /// `+OK`, to be followed by a replica count.
    Stored,
    /// The number of replicas that have the value. All writes in a batch share this reply, and the last one
    /// consumes it.
    Replicas {
        needed: NonZeroU32,
        is_last: bool,
    },
    Value,
    /// `:1`, in reply to `EXISTS`.
    Exists,
}

impl RespProtocol {
    /// Creates a client that connects on its first batch.
    pub(crate) fn new(address: String, targets: &RespTargets, keyspace: Keyspace) -> Self {
        Self {
            address,
            dbnum: targets.dbnum,
            wait: targets.wait,
            wait_aof: targets.wait_aof,
            tls: targets.tls.clone(),
            credentials: targets.credentials.clone(),
            keyspace,
            stream: None,
            name: String::new(),
            write_buf: Vec::new(),
            expected: Vec::new(),
            read_buf: BytesMut::with_capacity(READ_BUFFER_BYTES),
        }
    }

    /// Encodes the first phase of a batch: everything except the writes of read-modify-write operations.
    fn encode_first_phase(&mut self, batch: &[Operation]) {
        for (index, operation) in batch.iter().enumerate() {
            keys::write_name(&self.keyspace.prefix, operation.key, &mut self.name);
            match &operation.task {
                Task::Put(value) => self.encode_set(index, value),
                Task::Get | Task::Modify(_) => self.encode_read(index, b"GET", ReplyKind::Value),
                Task::Probe => self.encode_read(index, b"EXISTS", ReplyKind::Exists),
            }
        }
        self.encode_wait();
    }

    /// Encodes the writes of read-modify-write operations whose read succeeded.
    fn encode_second_phase(&mut self, batch: &[Operation]) {
        for (index, operation) in batch.iter().enumerate() {
            let has_read = matches!(&operation.completion, Some((_, Ok(()))));
            if let (Task::Modify(value), true) = (&operation.task, has_read) {
                keys::write_name(&self.keyspace.prefix, operation.key, &mut self.name);
                self.encode_set(index, value);
            }
        }
        self.encode_wait();
    }

    fn encode_read(&mut self, index: usize, verb: &[u8], reply: ReplyKind) {
        encode_command(&mut self.write_buf, &[verb, self.name.as_bytes()]);
        self.expected.push(ExpectedReply { index, reply });
    }

    fn encode_set(&mut self, index: usize, value: &[u8]) {
        encode_command(&mut self.write_buf, &[b"SET", self.name.as_bytes(), value]);
        let reply = if self.wait.is_some() { ReplyKind::Stored } else { ReplyKind::Ok };
        self.expected.push(ExpectedReply { index, reply });
    }

    /// Encodes a single `WAIT` or `WAITAOF` for all pending writes.
    fn encode_wait(&mut self) {
        let sets = self.expected.iter().filter(|expected| expected.reply == ReplyKind::Stored);
        let writes: Vec<usize> = sets.map(|expected| expected.index).collect();
        let (Some(needed), Some(&last)) = (self.wait, writes.last()) else { return };
        let replicas = needed.to_string();
        if self.wait_aof {
            encode_command(
                &mut self.write_buf,
                &[b"WAITAOF", b"1", replicas.as_bytes(), WAIT_MILLIS],
            );
        } else {
            encode_command(&mut self.write_buf, &[b"WAIT", replicas.as_bytes(), WAIT_MILLIS]);
        }
        let expected = |index| ExpectedReply {
            index,
            reply: ReplyKind::Replicas { needed, is_last: index == last },
        };
        self.expected.extend(writes.into_iter().map(expected));
    }

    /// Sends the encoded commands and reads the replies. On error, fails every operation that is still
    /// awaiting a reply.
    async fn exchange(&mut self, batch: &mut [Operation]) {
        let result = tokio::time::timeout(TIMEOUT, self.try_exchange(batch)).await;
        let Err(error) = result.unwrap_or(Err("no answer in time".into())) else { return };
        self.stream = None;
        self.read_buf.clear();
        self.write_buf.clear();
        for expected in self.expected.drain(..) {
            batch[expected.index].complete(Err(error.clone()));
        }
    }

    async fn try_exchange(&mut self, batch: &mut [Operation]) -> Result<(), ErrorKind> {
        if self.stream.is_none() {
            self.stream = Some(self.open().await?);
        }
        let Some(stream) = &mut self.stream else { return Err("unreachable".into()) };
        let (mut reader, mut writer) = tokio::io::split(stream);
        let (write_buf, expected, read_buf) =
            (&self.write_buf, &mut self.expected, &mut self.read_buf);
        let write = async {
            writer.write_all(write_buf).await.map_err(|_| ErrorKind::from("connection broken"))?;
            writer.flush().await.map_err(|_| "connection broken".into())
        };
        let read = async {
            let mut consumed = 0;
            let outcome = loop {
                consumed += take_replies(read_buf, &expected[consumed..], batch)?;
                if consumed == expected.len() {
                    break Ok(());
                }
                read_buf.reserve(READ_BUFFER_BYTES);
                match reader.read_buf(read_buf).await {
                    Ok(1..) => {}
                    _ => break Err(ErrorKind::from("connection broken")),
                }
            };
            expected.drain(..consumed);
            outcome
        };
        let (write_result, read_result) = tokio::join!(write, read);
        self.write_buf.clear();
        write_result.and(read_result)
    }

    async fn open(&self) -> Result<BoxedStream, ErrorKind> {
        let Ok(mut stream) = wire::connect(&self.address, self.tls.as_ref()).await else {
            tokio::time::sleep(RECONNECT_DELAY).await;
            return Err("unreachable".into());
        };
        let auth = match &self.credentials {
            None => None,
            Some(Credentials::Password { user, password }) => {
                Some(vec![&b"AUTH"[..], user.as_bytes(), password.as_bytes()])
            }
            Some(Credentials::Token(token)) => Some(vec![&b"AUTH"[..], token.as_bytes()]),
        };
        if let Some(args) = auth {
            send_setup_command(&mut stream, &args, "the server refuses the user or its password")
                .await?;
        }
        if self.dbnum != 0 {
            let (number, error) =
                (self.dbnum.to_string(), format!("there is no database {}", self.dbnum));
            send_setup_command(&mut stream, &[b"SELECT", number.as_bytes()], &error).await?;
        }
        Ok(stream)
    }
}

impl Protocol for RespProtocol {
    async fn execute(&mut self, batch: &mut [Operation]) {
        self.encode_first_phase(batch);
        self.exchange(batch).await;
        self.encode_second_phase(batch);
        if !self.expected.is_empty() {
            self.exchange(batch).await;
        }
    }
}

/// Consumes the complete replies in `read_buf`, and returns how many entries of `expected` they satisfy.
fn take_replies(
    read_buf: &mut BytesMut,
    expected: &[ExpectedReply],
    batch: &mut [Operation],
) -> Result<usize, ErrorKind> {
    for (consumed, next) in expected.iter().enumerate() {
        let decoded = decode_range(read_buf).map_err(|_| NOT_RESP)?;
        let Some((frame, length)) = decoded else { return Ok(consumed) };
        let outcome = check_reply(&frame, next.reply, read_buf);
        if !matches!(next.reply, ReplyKind::Replicas { is_last: false, .. }) {
            read_buf.advance(length);
        }
        let operation = &mut batch[next.index];
        // If the SET failed, the operation has failed, whatever WAIT reports about earlier writes.
        let has_failed = matches!(next.reply, ReplyKind::Replicas { .. })
            && matches!(&operation.completion, Some((_, Err(_))));
        if !has_failed {
            operation.complete(outcome);
        }
    }
    Ok(expected.len())
}

/// Sends a connection setup command. Fails with `error` unless the reply is `+OK`.
async fn send_setup_command(
    stream: &mut BoxedStream,
    args: &[&[u8]],
    error: &str,
) -> Result<(), ErrorKind> {
    let mut request = Vec::new();
    encode_command(&mut request, args);
    let mut reply = [0; 5];
    let exchange = async {
        stream.write_all(&request).await?;
        stream.flush().await?;
        stream.read_exact(&mut reply).await
    };
    match exchange.await {
        Ok(_) if &reply == b"+OK\r\n" => Ok(()),
        Ok(_) => Err(error.to_owned().into()),
        Err(_) => Err("connection broken".into()),
    }
}

fn encode_command(out: &mut Vec<u8>, args: &[&[u8]]) {
    const INFALLIBLE: &str = "writing to a Vec can't fail";
    write!(out, "*{}\r\n", args.len()).expect(INFALLIBLE);
    for arg in args {
        write!(out, "${}\r\n", arg.len()).expect(INFALLIBLE);
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

fn check_reply(frame: &RangeFrame, expected: ReplyKind, read_buf: &[u8]) -> Result<(), ErrorKind> {
    match (frame, expected) {
        (RangeFrame::SimpleString(_), ReplyKind::Ok | ReplyKind::Stored)
        | (RangeFrame::BulkString(_), ReplyKind::Value)
        | (RangeFrame::Integer(1), ReplyKind::Exists) => Ok(()),
        (RangeFrame::Integer(count), ReplyKind::Replicas { needed, .. }) => {
            match u32::try_from(*count) {
                Ok(count) if count >= needed.get() => Ok(()),
                _ => Err(format!("only {count} replicas have it").into()),
            }
        }
        // `WAITAOF` returns two counts: local syncs, then replica syncs.
        (RangeFrame::Array(counts), ReplyKind::Replicas { .. })
            if let [primary, replicas] = &counts[..] =>
        {
            match primary {
                RangeFrame::Integer(1) => check_reply(replicas, expected, read_buf),
                _ => Err("the primary has not synced it".into()),
            }
        }
        (RangeFrame::Null, ReplyKind::Value) | (RangeFrame::Integer(_), ReplyKind::Exists) => {
            Err(NOT_FOUND.into())
        }
        (RangeFrame::Error((start, end)), _) => {
            Err(String::from_utf8_lossy(&read_buf[*start..*end]).into_owned().into())
        }
        _ => Err("an unexpected answer".into()),
    }
}

#[cfg(test)]
mod tests;
