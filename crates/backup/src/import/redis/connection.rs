//! A connection to Redis: sends commands and reads replies.

use std::io::{ErrorKind, Write};
use std::time::Duration;

use bytes::BytesMut;
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame;
use stator_client::Tls;
use stator_tool::failure::Failure;
use stator_tool::wire::{self, Wire};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Address;

/// How long a connection may take, and how long Redis may be silent when it is to answer.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The least room for what is received next.
const ROOM: usize = 64 << 10;

const AGAIN: &str = "run the same import again: keys already stored are skipped";
const NO_ANSWER: &str = "check the port; a server with TLS needs rediss://";

pub(super) struct Connection {
    server: String,
    wire: Wire,
    /// Commands that have not been sent yet.
    prepared: Vec<u8>,
    received: BytesMut,
    has_answered: bool,
}

impl Connection {
    /// Connects, signs in and chooses the database.
    pub(super) async fn open(address: Address, tls: Option<Tls>) -> Result<Self, Failure> {
        let Address { server, is_encrypted, credentials, db } = address;
        let tls = is_encrypted.then(|| tls.unwrap_or_else(Tls::system));
        let opened = tokio::time::timeout(TIMEOUT, wire::connect(&server, tls.as_ref())).await;
        let opened = opened.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        let wire = opened.map_err(|error| {
            Failure::new(format!("can't connect to Redis at {server}: {error}")).try_next(
                if is_encrypted {
                    "check the address, and name the authority of its certificate with --cacert; a \
                     server without TLS needs redis://"
                } else {
                    "check the address"
                },
            )
        })?;
        let mut redis = Self {
            server,
            wire,
            prepared: Vec::new(),
            received: BytesMut::with_capacity(ROOM),
            has_answered: false,
        };
        let password = std::env::var("REDISCLI_AUTH").ok().map(|password| (None, password.into()));
        if let Some((user, password)) = credentials.or(password) {
            let user = user.as_deref();
            let words = [Some(&b"AUTH"[..]), user, Some(&password)];
            redis.ask(&words.into_iter().flatten().collect::<Vec<_>>()).await?;
        }
        redis.ask(&[b"SELECT", db.to_string().as_bytes()]).await?;
        Ok(redis)
    }

    /// Adds a command to those that are sent next.
    pub(super) fn prepare(&mut self, words: &[&[u8]]) {
        let sent = &mut self.prepared;
        write!(sent, "*{}\r\n", words.len()).expect("memory can be written to");
        for word in words {
            write!(sent, "${}\r\n", word.len()).expect("memory can be written to");
            sent.extend_from_slice(word);
            sent.extend_from_slice(b"\r\n");
        }
    }

    pub(super) async fn send(&mut self) -> Result<(), Failure> {
        let written = async {
            self.wire.write_all(&self.prepared).await?;
            self.wire.flush().await
        };
        let written = tokio::time::timeout(TIMEOUT, written).await;
        written
            .unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
            .map_err(|error| self.lost(&error))?;
        self.prepared.clear();
        Ok(())
    }

    /// The next reply.
    pub(super) async fn reply(&mut self) -> Result<BytesFrame, Failure> {
        loop {
            match decode_bytes_mut(&mut self.received) {
                Ok(Some((reply, ..))) => {
                    self.has_answered = true;
                    return Ok(reply);
                }
                Ok(None) => {}
                Err(_) => return Err(self.no_redis()),
            }
            self.received.reserve(ROOM);
            let read = tokio::time::timeout(TIMEOUT, self.wire.read_buf(&mut self.received)).await;
            match read {
                Ok(Ok(0)) => return Err(self.lost(&"it was closed")),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(self.lost(&error)),
                Err(_) => {
                    let seconds = TIMEOUT.as_secs();
                    return Err(self.lost(&format!("no answer came for {seconds} s")));
                }
            }
        }
    }

    /// The reply to one command.
    pub(super) async fn answer(&mut self, words: &[&[u8]]) -> Result<BytesFrame, Failure> {
        self.prepare(words);
        self.send().await?;
        self.reply().await
    }

    /// The same for a command without which the import can't go on.
    pub(super) async fn ask(&mut self, words: &[&[u8]]) -> Result<BytesFrame, Failure> {
        match self.answer(words).await? {
            BytesFrame::Error(why) => Err(self.refused(words[0], &why)),
            reply => Ok(reply),
        }
    }

    fn refused(&self, command: &[u8], why: &str) -> Failure {
        let (server, command) = (&self.server, String::from_utf8_lossy(command));
        let failure = Failure::new(format!("Redis at {server} refuses {command}: {why}"));
        match why.split(' ').next() {
            Some("NOAUTH") => failure.try_next(
                "write the password in the address, redis://:PASSWORD@HOST, or set REDISCLI_AUTH",
            ),
            Some("WRONGPASS") => failure.try_next("check the user and the password"),
            Some("LOADING") => failure.try_next("wait until the server has loaded its data"),
            _ => failure,
        }
    }

    /// The failure for a reply that is none to this command.
    pub(super) fn not_understood(&self, command: &str) -> Failure {
        Failure::new(format!("Redis at {} sent an invalid answer to {command}", self.server))
    }

    fn no_redis(&self) -> Failure {
        Failure::new(format!("{} does not speak the Redis protocol", self.server))
            .try_next(NO_ANSWER)
    }

    fn lost(&self, why: &dyn std::fmt::Display) -> Failure {
        let server = &self.server;
        let failure = Failure::new(format!("the connection to Redis at {server} was lost: {why}"));
        failure.try_next(if self.has_answered { AGAIN } else { NO_ANSWER })
    }
}
