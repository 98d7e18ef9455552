//! A raw HTTP/1.1 client that sends requests exactly as the test wrote them.

use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// How long to wait for a response.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// An HTTP request.
pub(crate) struct Request {
    method: &'static str,
    target: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

/// An HTTP response, with lowercase header names.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Request {
    /// Creates a request. `target` is sent verbatim, without encoding.
    pub(crate) fn new(method: &'static str, target: impl Into<String>) -> Self {
        Self { method, target: target.into(), headers: Vec::new(), body: Vec::new() }
    }

    /// Creates a GET request.
    pub(crate) fn get(target: impl Into<String>) -> Self {
        Self::new("GET", target)
    }

    /// Creates a PUT request.
    pub(crate) fn put(target: impl Into<String>, body: impl Into<Vec<u8>>) -> Self {
        Self { body: body.into(), ..Self::new("PUT", target) }
    }

    /// Sets the body.
    pub(crate) fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = body.into();
        self
    }

    /// Adds a header.
    pub(crate) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Adds the causal context from an earlier response.
    pub(crate) fn context(self, response: &Response) -> Self {
        let context = response.header("stator-context").expect("the response has a context");
        self.header("Stator-Context", &context)
    }

    /// Sends the request on a new connection. Returns `None` if there is no valid response.
    pub(crate) fn try_send(&self, address: &str) -> Option<Response> {
        self.send_over(TcpStream::connect(address).ok()?, address)
    }

    /// Like [`Self::try_send`], but on an existing connection, for callers that must distinguish connection
    /// failures.
    pub(crate) fn send_over(&self, mut socket: TcpStream, address: &str) -> Option<Response> {
        socket.set_read_timeout(Some(READ_TIMEOUT)).ok()?;
        let mut head = format!(
            "{} {} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n",
            self.method,
            self.target,
            self.body.len()
        );
        for (name, value) in &self.headers {
            head.extend([name, ": ", value, "\r\n"]);
        }
        head.push_str("\r\n");
        socket.write_all(head.as_bytes()).ok()?;
        // A server that refuses a large body may answer before it has read it all.
        let _ = socket.write_all(&self.body);
        let mut response = Vec::new();
        let result = socket.read_to_end(&mut response);
        result.is_ok().then_some(()).or((!response.is_empty()).then_some(()))?;
        Response::parse(&response)
    }
}

impl Response {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
        let head = std::str::from_utf8(&bytes[..end]).ok()?;
        let mut lines = head.split("\r\n");
        let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
        let headers: Vec<(String, String)> = lines
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
            .collect();
        Some(Self { status, headers, body: bytes[end + 4..].to_vec() })
    }

    /// A header's value.
    pub(crate) fn header(&self, name: &str) -> Option<String> {
        let entry = self.headers.iter().find(|(header, _)| header == name)?;
        Some(entry.1.clone())
    }

    /// The body as JSON.
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&self.body)))
    }

    /// The slug (last segment of `type`) and the `outcome` of a problem response.
    pub(crate) fn problem(&self) -> (String, String) {
        let document = self.json();
        let kind = document["type"].as_str().unwrap_or_default();
        let slug = kind.rsplit('/').next().unwrap_or_default().to_owned();
        (slug, document["outcome"].as_str().unwrap_or_default().to_owned())
    }
}

/// Percent-encodes every byte.
pub(crate) fn encode(bytes: &[u8]) -> String {
    let mut text = String::new();
    for byte in bytes {
        write!(text, "%{byte:02X}").expect("writing to a string can't fail");
    }
    text
}

/// The lines of a successful streamed response.
pub(crate) fn json_lines(response: &Response) -> Vec<serde_json::Value> {
    let text = String::from_utf8_lossy(&response.body);
    assert_eq!(response.status, 200, "{text}");
    // Skip the HTTP chunk-size lines.
    text.lines()
        .filter(|line| line.starts_with('{'))
        .map(|line| serde_json::from_str(line).expect("a line of JSON"))
        .collect()
}
