//! A test client that sends raw bytes and decodes replies with a third-party parser.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use redis_protocol::resp2::decode::decode_bytes_mut as decode2;
use redis_protocol::resp2::types::BytesFrame as Frame2;
use redis_protocol::resp3::decode::complete::decode_bytes_mut as decode3;
use redis_protocol::resp3::types::BytesFrame as Frame3;
use stator_server::{ConnectionLimits, RespConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::fake::Fake;

/// The timeout for every wait in these tests.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Api {
    pub(super) address: SocketAddr,
    pub(super) stop: Option<oneshot::Sender<()>>,
    pub(super) server: tokio::task::JoinHandle<std::io::Result<()>>,
}

impl Api {
    pub(super) async fn open(backend: Arc<Fake>) -> Self {
        Self::with_config(backend, RespConfig::default(), ConnectionLimits::default()).await
    }

    pub(super) async fn with_config(
        backend: Arc<Fake>,
        config: RespConfig,
        limits: ConnectionLimits,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let (stop, stopped) = oneshot::channel();
        let shutdown = Box::pin(async move { drop(stopped.await) });
        let server =
            stator_server::resp::serve_with_limits(limits, listener, backend, config, shutdown);
        Self { address, stop: Some(stop), server: tokio::spawn(server) }
    }

    pub(super) async fn connect(&self) -> Connection {
        let stream = TcpStream::connect(self.address).await.expect("the API listens");
        Connection { stream, buffer: BytesMut::new() }
    }
}

pub(super) struct Connection {
    pub(super) stream: TcpStream,
    buffer: BytesMut,
}

impl Connection {
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        let result = tokio::time::timeout(TIMEOUT, self.stream.write_all(bytes)).await;
        result.expect("the API reads").expect("the API is open");
    }

    /// Returns the next reply in the format of [`decode_reply`], or `None` if the API has closed the
    /// connection.
    pub(super) async fn reply(&mut self) -> Option<String> {
        let reply = async {
            loop {
                if let Some(reply) = decode_reply(&mut self.buffer) {
                    return Some(reply);
                }
                if self.stream.read_buf(&mut self.buffer).await.ok()? == 0 {
                    return None;
                }
            }
        };
        tokio::time::timeout(TIMEOUT, reply).await.expect("a reply in time")
    }

    /// Sends a command and reads its reply.
    pub(super) async fn call_args(&mut self, args: &[&str]) -> String {
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        self.send(&encode_command(&args)).await;
        self.reply().await.expect("the API answers")
    }

    /// Like [`Self::call_args`], but splits `line` at spaces.
    pub(super) async fn call(&mut self, line: &str) -> String {
        self.call_args(&line.split(' ').collect::<Vec<_>>()).await
    }

    /// Sends each command and asserts its reply.
    pub(super) async fn assert_replies(&mut self, lines: &[(&str, &str)]) {
        for (line, expected) in lines {
            assert_eq!(&self.call(line).await, expected, "{line}");
        }
    }

    /// Reads replies until the API closes the connection.
    pub(super) async fn read_to_end(mut self) -> Vec<String> {
        let mut replies = Vec::new();
        while let Some(reply) = self.reply().await {
            replies.push(reply);
        }
        replies
    }
}

pub(super) fn encode_command(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Decodes the first reply, if it is complete, into a compact form: `+status`, `-error`, `:number`, a bulk
/// string as text, `nil`, `[a, b]` or `{key: value}`.
fn decode_reply(buffer: &mut BytesMut) -> Option<String> {
    if let Ok(frame) = decode2(buffer) {
        return frame.map(|(frame, _, _)| format_resp2(&frame));
    }
    // Not RESP2, so it must be RESP3.
    let frame = decode3(buffer).expect("it is a reply");
    frame.map(|(frame, _, _)| format_resp3(&frame))
}

fn format_resp2(frame: &Frame2) -> String {
    match frame {
        Frame2::SimpleString(data) => format!("+{}", String::from_utf8_lossy(data)),
        Frame2::Error(data) => format!("-{data}"),
        Frame2::Integer(data) => format!(":{data}"),
        Frame2::BulkString(data) => data.escape_ascii().to_string(),
        Frame2::Null => "nil".to_owned(),
        Frame2::Array(data) => {
            format!("[{}]", data.iter().map(format_resp2).collect::<Vec<_>>().join(", "))
        }
    }
}

fn format_resp3(frame: &Frame3) -> String {
    match frame {
        Frame3::SimpleString { data, .. } => format!("+{}", String::from_utf8_lossy(data)),
        Frame3::SimpleError { data, .. } => format!("-{data}"),
        Frame3::Number { data, .. } => format!(":{data}"),
        Frame3::BlobString { data, .. } => data.escape_ascii().to_string(),
        Frame3::Null => "null".to_owned(),
        Frame3::Array { data, .. } => {
            format!("[{}]", data.iter().map(format_resp3).collect::<Vec<_>>().join(", "))
        }
        Frame3::Map { data, .. } => {
            let mut pairs: Vec<String> = data
                .iter()
                .map(|(key, value)| format!("{}: {}", format_resp3(key), format_resp3(value)))
                .collect();
            pairs.sort();
            format!("{{{}}}", pairs.join(", "))
        }
        other => panic!("unexpected reply type: {other:?}"),
    }
}
