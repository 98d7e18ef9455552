//! Runs the guides' examples against a cluster. `stator` is the real binary, while `curl` and `redis-cli` are
//! emulated, so that the tests don't depend on them.

use std::collections::BTreeMap;

use super::shell::{self, Variables};
use crate::harness::{Cluster, Node, Redis, Request, Response, stderr, stdout};

/// An emulated shell session that runs the examples in sequence.
pub(super) struct Session<'a> {
    cluster: &'a Cluster,
    variables: Variables,
    redis: BTreeMap<String, Redis>,
    request_count: usize,
}

impl<'a> Session<'a> {
    pub(super) const fn new(cluster: &'a Cluster) -> Self {
        Self { cluster, variables: BTreeMap::new(), redis: BTreeMap::new(), request_count: 0 }
    }

    /// How many HTTP requests were made.
    pub(super) const fn request_count(&self) -> usize {
        self.request_count
    }

    /// Runs a line and compares the result with its comment: `200` or `200: BODY` after `curl`,
    /// `exit 5` after `stator`, and `prints TEXT` after `stator` or `redis-cli`.
    pub(super) fn execute(&mut self, line: &str) -> Result<(), String> {
        if let Some((name, command)) = parse_assignment(line) {
            let curl = Curl::parse(&shell::parse_line(command, &self.variables).words)?;
            let header = curl.output_header().ok_or("only a header can be kept in a variable")?;
            let response = self.request(&curl)?;
            if response.status >= 400 {
                return Err(format!("the answer has the status {}", response.status));
            }
            let value = response.header(&header);
            let value = value.ok_or(format!("the answer has no {header}"))?;
            self.variables.insert(name.to_owned(), value);
            return Ok(());
        }
        let line = shell::parse_line(line, &self.variables);
        let expected_output = line.comment.strip_prefix("prints ");
        match line.words.first().map(String::as_str) {
            Some("curl") => {
                let response = self.request(&Curl::parse(&line.words)?)?;
                let body = String::from_utf8_lossy(&response.body);
                if line.comment.contains(": ") {
                    return compare(
                        &format!("{}: {}", response.status, body.trim()),
                        &line.comment,
                    );
                }
                compare(&response.status.to_string(), &line.comment)
                    .map_err(|reason| format!("{reason}: {body}"))
            }
            Some("stator") => {
                let words: Vec<&str> = line.words[1..].iter().map(String::as_str).collect();
                let output = self.cluster.nodes[0].cli(&words);
                let status = format!("exit {}", output.status.code().unwrap_or(-1));
                let succeeds = line.comment.is_empty() || expected_output.is_some();
                let expected = if succeeds { "exit 0" } else { &line.comment };
                compare(&status, expected)
                    .map_err(|reason| format!("{reason}: {}", stderr(&output)))?;
                expected_output.map_or(Ok(()), |text| compare(stdout(&output).trim(), text))
            }
            Some("redis-cli") => {
                let reply = self.redis_cli(&line.words[1..])?;
                expected_output
                    .map_or(Ok(()), |text| compare(reply.trim_matches(['+', ':', '[', ']']), text))
            }
            _ => Err("the examples use curl, stator and redis-cli".to_owned()),
        }
    }

    fn request(&mut self, curl: &Curl) -> Result<Response, String> {
        self.request_count += 1;
        let node = self.node(&curl.port, '1')?;
        Ok(node.send(&curl.request()?))
    }

    fn redis_cli(&mut self, words: &[String]) -> Result<String, String> {
        let [flag, port, command @ ..] = words else { return Err("-p PORT is missing".to_owned()) };
        if flag != "-p" {
            return Err("-p PORT is missing".to_owned());
        }
        let address = self.node(port, '2')?.resp.clone();
        let client = self.redis.entry(port.clone()).or_insert_with(|| Redis::connect(&address));
        let (database, command) = match command {
            [flag, number, command @ ..] if flag == "-n" => (number.as_str(), command),
            command => ("0", command),
        };
        client.call(&["SELECT", database]);
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        let reply = client.call(&command);
        if reply.starts_with('-') { Err(reply) } else { Ok(reply) }
    }

    /// Maps a demo port to a node: 74k1 is node k's HTTP port, and 74k2 its Redis port.
    fn node(&self, port: &str, api: char) -> Result<&Node, String> {
        let k = port.strip_prefix("74").and_then(|rest| rest.strip_suffix(api));
        let k: Option<usize> = k.and_then(|k| k.parse().ok());
        let node = k.and_then(|k| self.cluster.nodes.get(k.checked_sub(1)?));
        node.ok_or(format!("no node of three is at port {port}"))
    }
}

fn compare(actual: &str, expected: &str) -> Result<(), String> {
    if actual == expected { Ok(()) } else { Err(format!("expected {expected:?}, got {actual:?}")) }
}

/// Parses `NAME=$(command)`, which `|| exit` may follow.
fn parse_assignment(line: &str) -> Option<(&str, &str)> {
    let (name, command) = line.trim_end_matches(" || exit").split_once("=$(")?;
    let is_name = name.bytes().all(|byte| byte.is_ascii_lowercase());
    is_name.then_some((name, command.strip_suffix(')')?))
}

/// A `curl` command line.
#[derive(Default)]
struct Curl {
    method: Option<String>,
    port: String,
    target: String,
    headers: Vec<(String, String)>,
    body: Option<String>,
    format: String,
}

impl Curl {
    fn parse(words: &[String]) -> Result<Self, String> {
        let mut curl = Self::default();
        let mut words = words.iter().skip(1).cloned();
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(format!("{word} wants a value"));
            match word.as_str() {
                "-i" | "-s" | "-sf" => {}
                "-I" => curl.method = Some("HEAD".to_owned()),
                "-X" => curl.method = Some(value()?),
                "-d" => curl.body = Some(value()?),
                "-w" => curl.format = value()?,
                "-o" => drop(value()?),
                "-H" => {
                    let header = value()?;
                    let (name, text) = header.split_once(": ").ok_or("a header is NAME: VALUE")?;
                    curl.headers.push((name.to_owned(), text.to_owned()));
                }
                _ => (curl.port, curl.target) = split_url(&word)?,
            }
        }
        Ok(curl)
    }

    /// The header that `-w` prints.
    fn output_header(&self) -> Option<String> {
        Some(self.format.strip_prefix("%header{")?.strip_suffix('}')?.to_owned())
    }

    fn request(&self) -> Result<Request, String> {
        let default = if self.body.is_some() { "POST" } else { "GET" };
        let method = match self.method.as_deref().unwrap_or(default) {
            "GET" => "GET",
            "HEAD" => "HEAD",
            "PUT" => "PUT",
            "POST" => "POST",
            "DELETE" => "DELETE",
            other => return Err(format!("the examples use no {other}")),
        };
        let mut request = Request::new(method, &self.target);
        if let Some(body) = &self.body {
            request = request.body(body.as_bytes());
            if !self.headers.iter().any(|(name, _)| name == "Content-Type") {
                request = request.header("Content-Type", "application/x-www-form-urlencoded");
            }
        }
        let add_header =
            |request: Request, (name, text): &(String, String)| request.header(name, text);
        Ok(self.headers.iter().fold(request, add_header))
    }
}

/// Splits a URL into its port and request target.
fn split_url(url: &str) -> Result<(String, String), String> {
    let rest = url.strip_prefix("http://127.0.0.1:").ok_or(format!("{url} is not a node's URL"))?;
    let slash = rest.find('/').ok_or("a URL has a path")?;
    Ok((rest[..slash].to_owned(), rest[slash..].to_owned()))
}
