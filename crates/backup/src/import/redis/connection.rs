//! A connection to Redis: sends commands and reads replies.

use std::io::{self, ErrorKind, Write};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame;
use stator_client::Tls;
use stator_tool::failure::Failure;
use stator_tool::text::size;
use stator_tool::wire::rustls::{self, CertificateError};
use stator_tool::wire::{self, Wire};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Address;
use crate::rdb::MAX_VALUE_BYTES;

/// How long a connection may take, and how long Redis may be silent when it is to answer.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The least room for what is received next.
const ROOM: usize = 64 << 10;

const AGAIN: &str = "run the same import again: keys already stored are skipped";
const NO_ANSWER: &str = "check the port; a server with TLS needs rediss://";
const CLIENT_CERTIFICATE: &str = "Redis requires a client certificate unless `tls-auth-clients` is off: name one \
                                  that it accepts with --cert and --cert-key";

pub(super) struct Connection {
    server: String,
    wire: Wire,
    /// Commands that have not been sent yet.
    prepared: Vec<u8>,
    received: BytesMut,
    is_encrypted: bool,
    has_answered: bool,
}

impl Connection {
    /// Connects to a server, which may be another one than that of the address, signs in and chooses the database.
    pub(super) async fn open(
        server: &str,
        address: &Address,
        tls: Option<&Tls>,
    ) -> Result<Self, Failure> {
        let Address { is_encrypted, db, .. } = *address;
        let tls = is_encrypted.then(|| tls.cloned().unwrap_or_else(Tls::system));
        let opened = tokio::time::timeout(TIMEOUT, wire::connect(server, tls.as_ref())).await;
        let opened = opened.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        let wire = opened.map_err(|error| {
            Failure::new(format!("can't connect to Redis at {server}: {error}"))
                .try_next(if is_encrypted { tls_advice(&error) } else { "check the address" })
        })?;
        let mut redis = Self {
            server: server.to_owned(),
            wire,
            prepared: Vec::new(),
            received: BytesMut::with_capacity(ROOM),
            is_encrypted,
            has_answered: false,
        };
        let password = std::env::var("REDISCLI_AUTH").ok().map(|password| (None, password.into()));
        if let Some((user, password)) = address.credentials.clone().or(password) {
            let user = user.as_deref();
            let words = [Some(&b"AUTH"[..]), user, Some(&password)];
            redis.ask(&words.into_iter().flatten().collect::<Vec<_>>()).await?;
        }
        // A connection begins in database 0, and a read-only user may not send SELECT.
        if db != 0 {
            redis.ask(&[b"SELECT", db.to_string().as_bytes()]).await?;
        }
        Ok(redis)
    }

    /// `host:port`
    pub(super) fn server(&self) -> &str {
        &self.server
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

    /// The next reply. A string that no node could store is skipped, and becomes an error.
    pub(super) async fn reply(&mut self) -> Result<BytesFrame, Failure> {
        loop {
            if let Some((header, length)) = oversized_string(&self.received) {
                self.skip(header.saturating_add(length).saturating_add(2)).await?;
                let why = format!("its {} are more than any object may have", size(length));
                return Ok(BytesFrame::Error(why.into()));
            }
            match decode_bytes_mut(&mut self.received) {
                Ok(Some((reply, ..))) => {
                    self.has_answered = true;
                    return Ok(reply);
                }
                Ok(None) if self.received.len() as u64 <= MAX_VALUE_BYTES + ROOM as u64 => {}
                Ok(None) | Err(_) => return Err(self.no_redis()),
            }
            self.receive().await?;
        }
    }

    async fn skip(&mut self, mut count: u64) -> Result<(), Failure> {
        while count > self.received.len() as u64 {
            count -= self.received.len() as u64;
            self.received.clear();
            self.receive().await?;
        }
        self.received.advance(count as usize);
        Ok(())
    }

    async fn receive(&mut self) -> Result<(), Failure> {
        self.received.reserve(ROOM);
        match tokio::time::timeout(TIMEOUT, self.wire.read_buf(&mut self.received)).await {
            Ok(Ok(0)) => Err(self.lost(&"it was closed")),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(self.lost(&error)),
            Err(_) => Err(self.lost(&format!("no answer came for {} s", TIMEOUT.as_secs()))),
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
            Some("NOPERM") => failure.try_next(format!(
                "grant the command in Redis: ACL SETUSER NAME +{}",
                command.to_lowercase()
            )),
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
        failure.try_next(match (self.has_answered, self.is_encrypted) {
            (true, _) => AGAIN,
            // With TLS 1.3, a server refuses a client only after the handshake.
            (false, true) => CLIENT_CERTIFICATE,
            (false, false) => NO_ANSWER,
        })
    }
}

/// The sizes of the header and the content of a string that is too large, if the bytes begin with one.
fn oversized_string(received: &[u8]) -> Option<(u64, u64)> {
    let rest = received.strip_prefix(b"$")?;
    let digits = rest.iter().take(20).position(|byte| *byte == b'\r')?;
    let length: u64 = std::str::from_utf8(&rest[..digits]).ok()?.parse().ok()?;
    (length > MAX_VALUE_BYTES).then_some((digits as u64 + 3, length))
}

/// The way out of a failed TLS handshake.
fn tls_advice(error: &io::Error) -> &'static str {
    use rustls::Error::{AlertReceived, InvalidCertificate};

    match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => "name the CA of its certificate with --cacert",
        // As `openssl req -x509` creates them.
        Some(InvalidCertificate(CertificateError::Other(other)))
            if other.to_string().contains("CaUsedAsEndEntity") =>
        {
            "its certificate is a CA's, which can only sign others: give Redis one from `stator cert`, or \
             save its data with `redis-cli --tls --cacert FILE --rdb dump.rdb` and import that file"
        }
        Some(InvalidCertificate(_)) => {
            "give Redis a valid certificate with this host as a subjectAltName, or save its data with \
             `redis-cli --tls --cacert FILE --rdb dump.rdb` and import that file"
        }
        Some(AlertReceived(_)) => CLIENT_CERTIFICATE,
        _ => "check the address; a server without TLS needs redis://",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failed_handshake_has_its_own_advice() {
        use rustls::Error::{AlertReceived, InvalidCertificate};

        for (error, advice) in [
            (InvalidCertificate(CertificateError::UnknownIssuer), "with --cacert"),
            (InvalidCertificate(CertificateError::NotValidForName), "subjectAltName"),
            (AlertReceived(rustls::AlertDescription::HandshakeFailure), "--cert and --cert-key"),
        ] {
            assert!(tls_advice(&io::Error::other(error)).contains(advice), "{advice}");
        }
        assert!(tls_advice(&ErrorKind::TimedOut.into()).contains("needs redis://"));
    }
}
