//! A minimal Redis protocol client.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use crate::harness::TEST_TIMEOUT;

/// A connection to a node's Redis port.
pub(crate) struct Redis {
    stream: BufReader<TcpStream>,
}

impl Redis {
    pub(crate) fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("the Redis protocol is served");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout above zero");
        Self { stream: BufReader::new(stream) }
    }

    /// Sends a command without waiting for its reply.
    pub(crate) fn send(&mut self, args: &[&str]) {
        let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            write!(bytes, "${}\r\n{arg}\r\n", arg.len()).expect("memory can be written to");
        }
        self.stream.get_mut().write_all(&bytes).expect("the node reads");
    }

    /// Reads the next reply as text. Statuses, errors and integers keep their type prefix, bulk strings are
    /// returned as is, nulls as `nil`, and arrays as `[a, b]`.
    pub(crate) fn reply(&mut self) -> String {
        let mut line = String::new();
        self.stream.read_line(&mut line).expect("the node answers");
        let line = line.strip_suffix("\r\n").expect("a line").to_owned();
        match (line.as_bytes()[0], line[1..].parse::<i64>()) {
            (b'$' | b'*', Ok(-1)) => "nil".to_owned(),
            (b'$', Ok(length)) => {
                let mut bytes = vec![0; usize::try_from(length).expect("a length") + 2];
                self.stream.read_exact(&mut bytes).expect("the string");
                String::from_utf8_lossy(&bytes[..bytes.len() - 2]).into_owned()
            }
            (b'*', Ok(count)) => {
                let replies: Vec<String> = (0..count).map(|_| self.reply()).collect();
                format!("[{}]", replies.join(", "))
            }
            _ => line,
        }
    }

    /// Waits for more input, and returns whether the node has closed the connection instead.
    pub(crate) fn is_closed(&mut self) -> bool {
        self.stream.fill_buf().expect("the node closes in time").is_empty()
    }

    /// Sends a command and reads its reply.
    pub(crate) fn call(&mut self, args: &[&str]) -> String {
        self.send(args);
        self.reply()
    }

    /// Like [`Self::call`], but splits `line` into arguments at spaces.
    pub(crate) fn command(&mut self, line: &str) -> String {
        self.call(&line.split(' ').collect::<Vec<_>>())
    }
}
