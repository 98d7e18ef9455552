//! A raw HTTP client, so that tests can send requests that no library would.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use stator_server::{Backend, ConnectionLimits, HttpConfig, HttpListeners};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

/// The timeout for any step in these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Api {
    pub(crate) address: SocketAddr,
    pub(crate) stop: Option<oneshot::Sender<()>>,
    pub(crate) server_task: tokio::task::JoinHandle<std::io::Result<()>>,
}

impl Api {
    pub(crate) async fn open(backend: Arc<impl Backend>) -> Self {
        Self::with_config(backend, HttpConfig::default(), ConnectionLimits::default()).await
    }

    pub(crate) async fn with_config(
        backend: Arc<impl Backend>,
        config: HttpConfig,
        limits: ConnectionLimits,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        Self::with_listeners(backend, config, limits, listener.into())
    }

    /// Sends requests to the admin port, if there is one.
    pub(crate) fn with_listeners(
        backend: Arc<impl Backend>,
        config: HttpConfig,
        limits: ConnectionLimits,
        listeners: HttpListeners,
    ) -> Self {
        let listener = listeners.admin.as_ref().unwrap_or(&listeners.clients);
        let address = listener.local_addr().expect("it is bound");
        let (stop, stopped) = oneshot::channel();
        let shutdown = Box::pin(async move { drop(stopped.await) });
        let serving =
            stator_server::serve_with_limits(limits, listeners, backend, config, shutdown);
        Self { address, stop: Some(stop), server_task: tokio::spawn(serving) }
    }

    pub(crate) async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.expect("the API listens")
    }

    /// Sends a request and reads the response.
    pub(crate) async fn send(
        &self,
        line: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> RawResponse {
        self.send_bytes(line.as_bytes(), headers, body).await
    }

    pub(crate) async fn send_bytes(
        &self,
        line: &[u8],
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> RawResponse {
        let mut request = line.to_vec();
        request.extend_from_slice(b" HTTP/1.1\r\nConnection: close\r\n");
        if !headers.iter().any(|(name, _)| *name == "Host") {
            request.extend_from_slice(b"Host: localhost\r\n");
        }
        let is_chunked = headers.iter().any(|(name, _)| *name == "Transfer-Encoding");
        if !body.is_empty() && !is_chunked {
            request.extend_from_slice(format!("Content-Length: {}\r\n", body.len()).as_bytes());
        }
        for (name, value) in headers {
            request.extend_from_slice(format!("{name}: {value}\r\n").as_bytes());
        }
        request.extend_from_slice(b"\r\n");
        request.extend_from_slice(body);
        self.exchange(&request).await
    }

    pub(crate) async fn get(&self, path: &str) -> RawResponse {
        self.send(&format!("GET {path}"), &[], b"").await
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> RawResponse {
        self.send(&format!("POST {path}"), &[], body.as_bytes()).await
    }

    pub(crate) async fn put(&self, path: &str, body: &[u8]) -> RawResponse {
        self.send(&format!("PUT {path}"), &[], body).await
    }

    /// Sends bytes and reads until the connection is closed.
    pub(crate) async fn exchange(&self, request: &[u8]) -> RawResponse {
        let exchange = async {
            let stream = self.connect().await;
            let (mut reader, mut writer) = stream.into_split();
            let bytes = request.to_vec();
            // Write concurrently: the server may reject a body before reading all of it.
            let sending = tokio::spawn(async move {
                let _ = writer.write_all(&bytes).await;
                writer
            });
            let response = read_all(&mut reader).await;
            drop(sending);
            response
        };
        tokio::time::timeout(TIMEOUT, exchange).await.expect("an answer in time")
    }
}

pub(crate) async fn read_all(reader: &mut (impl AsyncReadExt + Unpin)) -> RawResponse {
    let mut bytes = Vec::new();
    // Ignore errors: an aborted connection shows up as an incomplete response.
    let _ = reader.read_to_end(&mut bytes).await;
    RawResponse::parse(&bytes)
}

#[derive(Debug)]
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    headers: Vec<(String, Vec<u8>)>,
    pub(crate) body: Vec<u8>,
    /// Whether the body is complete according to its framing.
    pub(crate) is_complete: bool,
}

impl RawResponse {
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        let end = find(bytes, b"\r\n\r\n").expect("a response has a head");
        let mut lines = bytes[..end].split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii_end);
        let line = String::from_utf8_lossy(lines.next().unwrap_or_default()).into_owned();
        let status = line.split(' ').nth(1).and_then(|code| code.parse().ok());
        let headers = lines.map(|line| {
            let colon = find(line, b": ").expect("a header has a colon");
            let name = String::from_utf8_lossy(&line[..colon]).to_lowercase();
            (name, line[colon + 2..].to_vec())
        });
        let mut response = Self {
            status: status.expect("a response begins with its status"),
            headers: headers.collect(),
            body: bytes[end + 4..].to_vec(),
            is_complete: true,
        };
        if response.header("transfer-encoding") == Some("chunked") {
            (response.body, response.is_complete) = dechunk(&response.body);
        } else if let Some(length) = response.header("content-length") {
            response.is_complete = length.parse() == Ok(response.body.len());
        }
        response
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.header_bytes(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// The header names, in lower case.
    #[cfg(feature = "schema")]
    pub(crate) fn header_names(&self) -> impl Iterator<Item = &str> {
        self.headers.iter().map(|(name, _)| name.as_str())
    }

    /// The number of times that a header occurs.
    pub(crate) fn header_count(&self, name: &str) -> usize {
        self.headers.iter().filter(|(key, _)| key == name).count()
    }

    pub(crate) fn header_bytes(&self, name: &str) -> Option<&[u8]> {
        let mut matching = self.headers.iter().filter(|(key, _)| key == name);
        matching.next().map(|(_, value)| value.as_slice())
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("the body is JSON")
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("the body is text")
    }

    /// The last segment of the problem's `type`; empty if the response isn't a problem.
    pub(crate) fn slug(&self) -> String {
        if self.header("content-type") != Some("application/problem+json") {
            return String::new();
        }
        let name = self.json()["type"].as_str().unwrap_or_default().to_owned();
        assert_eq!(self.json()["status"], self.status, "the document repeats the status");
        name.strip_prefix("https://stator.invalid/problems/").unwrap_or_default().to_owned()
    }

    pub(crate) fn outcome(&self) -> Option<String> {
        self.json()["outcome"].as_str().map(str::to_owned)
    }

    pub(crate) fn detail(&self) -> String {
        self.json()["detail"].as_str().unwrap_or_default().to_owned()
    }
}

pub(crate) fn find(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    bytes.windows(needle.len()).position(|window| window == needle)
}

fn dechunk(mut bytes: &[u8]) -> (Vec<u8>, bool) {
    let mut body = Vec::new();
    loop {
        let Some(end) = find(bytes, b"\r\n") else { return (body, false) };
        let size = std::str::from_utf8(&bytes[..end]).expect("a chunk's size is text");
        let size = usize::from_str_radix(size, 16).expect("a chunk's size is hex");
        if size == 0 {
            return (body, true);
        }
        let chunk = &bytes[end + 2..];
        if chunk.len() < size + 2 {
            return (body, false);
        }
        body.extend_from_slice(&chunk[..size]);
        bytes = &chunk[size + 2..];
    }
}
