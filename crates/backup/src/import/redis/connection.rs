//! A connection to Redis: sends commands and reads replies.

use std::io::{self, ErrorKind, Write};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame;
use stator_client::Tls;
use stator_remote::wire::rustls::{self, CertificateError};
use stator_remote::wire::{self, BoxedStream};
use stator_tool::failure::Failure;
use stator_tool::text::size;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Address;
use crate::rdb::MAX_VALUE_BYTES;

/// The timeout for connecting, and for each read or write.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The minimum buffer space for each read.
const READ_BYTES: usize = 64 << 10;

const RETRY_ADVICE: &str = "run the same import again: keys already stored are skipped";
const PORT_ADVICE: &str = "check the port; a server with TLS needs rediss://";
const CLIENT_CERT_ADVICE: &str = "Redis requires a client certificate unless `tls-auth-clients` is off: name one \
                                  that it accepts with --cert and --cert-key";

pub(super) struct Connection {
    server: String,
    stream: BoxedStream,
    /// Commands that have not been sent yet.
    write_buffer: Vec<u8>,
    read_buffer: BytesMut,
    is_encrypted: bool,
    has_replied: bool,
}

impl Connection {
    /// Connects to `server`, which may differ from the one in `address`, then authenticates and selects the
    /// database.
    pub(super) async fn open(
        server: &str,
        address: &Address,
        tls: Option<&Tls>,
    ) -> Result<Self, Failure> {
        let Address { is_encrypted, db, .. } = *address;
        let tls = is_encrypted.then(|| tls.cloned().unwrap_or_else(Tls::system));
        let result = tokio::time::timeout(TIMEOUT, wire::connect(server, tls.as_ref())).await;
        let result = result.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        let stream = result.map_err(|error| {
            Failure::new(format!("can't connect to Redis at {server}: {error}"))
                .with_advice(if is_encrypted { tls_advice(&error) } else { "check the address" })
        })?;
        let mut redis = Self {
            server: server.to_owned(),
            stream,
            write_buffer: Vec::new(),
            read_buffer: BytesMut::with_capacity(READ_BYTES),
            is_encrypted,
            has_replied: false,
        };
        if let Some((user, password)) = address.credentials.clone() {
            let user = user.as_deref();
            let args = [Some(&b"AUTH"[..]), user, Some(&password)];
            redis.call_ok(&args.into_iter().flatten().collect::<Vec<_>>()).await?;
        }
        // Skip `SELECT` for the default database, since a read-only user may not be allowed to run it.
        if let Some(db @ 1..) = db {
            redis.call_ok(&[b"SELECT", db.to_string().as_bytes()]).await?;
        }
        Ok(redis)
    }

    /// `host:port`
    pub(super) fn server(&self) -> &str {
        &self.server
    }

    /// Buffers a command for the next [`Self::send`].
    pub(super) fn enqueue(&mut self, args: &[&[u8]]) {
        let buffer = &mut self.write_buffer;
        write!(buffer, "*{}\r\n", args.len()).expect("writing to a Vec can't fail");
        for arg in args {
            write!(buffer, "${}\r\n", arg.len()).expect("writing to a Vec can't fail");
            buffer.extend_from_slice(arg);
            buffer.extend_from_slice(b"\r\n");
        }
    }

    pub(super) async fn send(&mut self) -> Result<(), Failure> {
        let write = async {
            self.stream.write_all(&self.write_buffer).await?;
            self.stream.flush().await
        };
        let result = tokio::time::timeout(TIMEOUT, write).await;
        result
            .unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
            .map_err(|error| self.connection_lost(&error))?;
        self.write_buffer.clear();
        Ok(())
    }

    /// Reads the next reply. A string too large for any node is skipped and returned as an error reply.
    pub(super) async fn reply(&mut self) -> Result<BytesFrame, Failure> {
        loop {
            if let Some((header, length)) = oversized_string(&self.read_buffer) {
                self.skip(header.saturating_add(length).saturating_add(2)).await?;
                let reason = format!("its {} are more than any object may have", size(length));
                return Ok(BytesFrame::Error(reason.into()));
            }
            match decode_bytes_mut(&mut self.read_buffer) {
                Ok(Some((reply, ..))) => {
                    self.has_replied = true;
                    return Ok(reply);
                }
                Ok(None)
                    if self.read_buffer.len() as u64 <= MAX_VALUE_BYTES + READ_BYTES as u64 => {}
                Ok(None) | Err(_) => return Err(self.protocol_error()),
            }
            self.receive().await?;
        }
    }

    async fn skip(&mut self, mut count: u64) -> Result<(), Failure> {
        while count > self.read_buffer.len() as u64 {
            count -= self.read_buffer.len() as u64;
            self.read_buffer.clear();
            self.receive().await?;
        }
        self.read_buffer.advance(count as usize);
        Ok(())
    }

    async fn receive(&mut self) -> Result<(), Failure> {
        self.read_buffer.reserve(READ_BYTES);
        match tokio::time::timeout(TIMEOUT, self.stream.read_buf(&mut self.read_buffer)).await {
            Ok(Ok(0)) => Err(self.connection_lost(&"it was closed")),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(self.connection_lost(&error)),
            Err(_) => {
                Err(self.connection_lost(&format!("no answer came for {} s", TIMEOUT.as_secs())))
            }
        }
    }

    /// Sends one command and returns its reply, which may be an error reply.
    pub(super) async fn call(&mut self, args: &[&[u8]]) -> Result<BytesFrame, Failure> {
        self.enqueue(args);
        self.send().await?;
        self.reply().await
    }

    /// Like [`Self::call`], but fails on an error reply.
    pub(super) async fn call_ok(&mut self, args: &[&[u8]]) -> Result<BytesFrame, Failure> {
        match self.call(args).await? {
            BytesFrame::Error(reason) => Err(self.command_error(args[0], &reason)),
            reply => Ok(reply),
        }
    }

    fn command_error(&self, command: &[u8], reason: &str) -> Failure {
        let (server, command) = (&self.server, String::from_utf8_lossy(command));
        let failure = Failure::new(format!("Redis at {server} refuses {command}: {reason}"));
        match reason.split(' ').next() {
            Some("NOAUTH") => failure.with_advice("put the password in REDISCLI_AUTH"),
            Some("WRONGPASS") => failure.with_advice("check the user and the password"),
            Some("LOADING") => failure.with_advice("wait until the server has loaded its data"),
            Some("NOPERM") => failure.with_advice(format!(
                "grant the command in Redis: ACL SETUSER NAME +{}",
                command.to_lowercase()
            )),
            _ => failure,
        }
    }

    /// The error for an unexpected reply to `command`.
    pub(super) fn invalid_reply(&self, command: &str) -> Failure {
        Failure::new(format!("Redis at {} sent an invalid answer to {command}", self.server))
    }

    fn protocol_error(&self) -> Failure {
        Failure::new(format!("{} does not speak the Redis protocol", self.server))
            .with_advice(PORT_ADVICE)
    }

    fn connection_lost(&self, reason: &dyn std::fmt::Display) -> Failure {
        let server = &self.server;
        let failure =
            Failure::new(format!("the connection to Redis at {server} was lost: {reason}"));
        failure.with_advice(match (self.has_replied, self.is_encrypted) {
            (true, _) => RETRY_ADVICE,
            // With TLS 1.3, a rejected client certificate only surfaces after the handshake.
            (false, true) => CLIENT_CERT_ADVICE,
            (false, false) => PORT_ADVICE,
        })
    }
}

/// If `buffer` starts with an oversized bulk string, returns its header and content lengths.
fn oversized_string(buffer: &[u8]) -> Option<(u64, u64)> {
    let rest = buffer.strip_prefix(b"$")?;
    let digits = rest.iter().take(20).position(|byte| *byte == b'\r')?;
    let length: u64 = std::str::from_utf8(&rest[..digits]).ok()?.parse().ok()?;
    (length > MAX_VALUE_BYTES).then_some((digits as u64 + 3, length))
}

/// Suggests a fix for a failed TLS handshake.
fn tls_advice(error: &io::Error) -> &'static str {
    use rustls::Error::{AlertReceived, InvalidCertificate};

    match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => "name the CA of its certificate with --cacert",
        // `openssl req -x509` creates CA certificates by default.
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
        Some(AlertReceived(_)) => CLIENT_CERT_ADVICE,
        _ => "check the address; a server without TLS needs redis://",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_advice_depends_on_error() {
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
