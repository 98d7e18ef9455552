//! Splits JSON into records: one per line, the items of an array, or concatenated pretty-printed objects.
//!
//! Only one record is in memory at a time. With one record per line, a malformed line doesn't affect the
//! others. In the other layouts, unbalanced braces abort the import, because the start of the next record
//! can't be found.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;

use super::text::{BYTE_ORDER_MARK, Scanner, is_line_end};

/// The maximum record size. It is large because an exported object has all its siblings on one line.
const MAX_RECORD_BYTES: usize = 1 << 30;
/// The rest of a longer record waits in a temporary file until its size is known.
const MAX_BUFFERED_BYTES: usize = if cfg!(test) { 1 << 16 } else { 64 << 20 };

/// Whether text that starts with these bytes looks like JSON.
pub(super) fn is_json(start: &[u8]) -> bool {
    matches!(start.trim_ascii_start().first(), Some(b'{' | b'['))
}

/// The text of one record, not validated yet.
pub(super) struct JsonRecord<'a> {
    pub(super) location: String,
    pub(super) bytes: Result<&'a [u8], String>,
}

pub(super) struct Splitter<R> {
    scanner: Scanner<R>,
    record: Buffer,
    /// The number of records so far.
    count: u64,
    is_in_array: bool,
    /// Whether the previous record was pretty-printed over several lines.
    is_indented: bool,
}

impl<R: Read> Splitter<R> {
    pub(super) fn new(input: R) -> Self {
        let (scanner, record) = (Scanner::new(input), Buffer::default());
        Self { scanner, record, count: 0, is_in_array: false, is_indented: false }
    }

    pub(super) fn next(&mut self) -> io::Result<Option<JsonRecord<'_>>> {
        let Some(line) = self.read_record()? else { return Ok(None) };
        self.count += 1;
        let location = if self.is_in_array {
            format!("record {} (line {line})", self.count)
        } else {
            format!("line {line}")
        };
        let bytes = self.record.load().map(|()| self.record.trimmed());
        Ok(Some(JsonRecord { location, bytes }))
    }

    /// Fills the buffer, and returns the line on which the record begins.
    fn read_record(&mut self) -> io::Result<Option<u64>> {
        loop {
            self.record.clear();
            let line = self.scanner.line;
            match self.scanner.peek()? {
                None if self.is_in_array => {
                    return Err(syntax_error(line, "the array has no closing ]"));
                }
                None => return Ok(None),
                Some(b'[') if !self.is_in_array => self.is_in_array = true,
                Some(b']') if self.is_in_array => self.is_in_array = false,
                Some(b'{') if self.is_in_array => {
                    return self.read_object(line, Nesting::default()).map(|()| Some(line));
                }
                Some(byte) if byte == b',' || byte.is_ascii_whitespace() => {}
                Some(_) if self.read_line(line)? => return Ok(Some(line)),
                Some(_) => continue,
            }
            self.scanner.next()?;
        }
    }

    /// Reads a record that starts in the remainder of the current line. Returns `false` if there is none.
    fn read_line(&mut self, line: u64) -> io::Result<bool> {
        self.scanner.rest_of_line(|chunk| self.record.extend(chunk))?;
        match self.record.trimmed() {
            // Skip comments and Markdown code fences.
            [] | [b'/', b'/', ..] | [b'`', b'`', b'`', ..] if self.record.overflow.is_none() => {
                return Ok(false);
            }
            b"{" => {
                self.is_indented = true;
                self.read_object(line, Nesting { depth: 1, ..Nesting::default() })?;
            }
            [b'{', ..] if !self.is_in_array => self.is_indented = false,
            _ if self.is_in_array || self.is_indented => {
                return Err(syntax_error(line, "a record must be a JSON object, in { and }"));
            }
            _ => {}
        }
        Ok(true)
    }

    fn read_object(&mut self, line: u64, mut nesting: Nesting) -> io::Result<()> {
        while let Some(byte) = self.scanner.next()? {
            if nesting.is_in_string && is_line_end(byte) {
                return Err(syntax_error(self.scanner.line - 1, "a string has no closing quote"));
            }
            self.record.extend(&[byte]);
            nesting.step(byte);
            if nesting.depth == 0 {
                return Ok(());
            }
        }
        Err(syntax_error(line, "the object that begins here has no closing }"))
    }
}

fn syntax_error(line: u64, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("line {line}: {reason}"))
}

/// A record's bytes, up to `MAX_RECORD_BYTES`.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    length: usize,
    overflow: Option<io::Result<BufWriter<File>>>,
}

impl Buffer {
    fn clear(&mut self) {
        self.bytes.clear();
        (self.length, self.overflow) = (0, None);
    }

    fn extend(&mut self, chunk: &[u8]) {
        self.length += chunk.len();
        if self.length <= MAX_BUFFERED_BYTES {
            self.bytes.extend_from_slice(chunk);
        } else if self.length <= MAX_RECORD_BYTES
            && let Ok(file) =
                self.overflow.get_or_insert_with(|| tempfile::tempfile().map(BufWriter::new))
            && let Err(error) = file.write_all(chunk)
        {
            self.overflow = Some(Err(error));
        }
    }

    /// Brings the whole record into memory.
    fn load(&mut self) -> Result<(), String> {
        let Some(overflow) = self.overflow.take() else { return Ok(()) };
        if self.length > MAX_RECORD_BYTES {
            return Err("it is longer than 1 GiB: put each record on a line of its own".to_owned());
        }
        let buffered = self.bytes.len();
        let result = overflow.and_then(|file| {
            self.bytes.try_reserve_exact(self.length - buffered)?;
            self.bytes.resize(self.length, 0);
            file.into_inner()?.read_exact_at(&mut self.bytes[buffered..], 0)
        });
        result.map_err(|error| {
            format!(
                "its {} bytes can't be buffered: {error}; check the memory and TMPDIR",
                self.length
            )
        })
    }

    /// Returns the record without any trailing comma or leading byte-order mark (left by concatenating
    /// files).
    fn trimmed(&self) -> &[u8] {
        let bytes = self.bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&self.bytes).trim_ascii();
        bytes.strip_suffix(b"},").map_or(bytes, |_| &bytes[..bytes.len() - 1])
    }
}

/// Tracks brace depth and string state in JSON text.
#[derive(Default)]
struct Nesting {
    depth: u64,
    is_in_string: bool,
    is_escaped: bool,
}

impl Nesting {
    const fn step(&mut self, byte: u8) {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' if self.is_in_string => self.is_escaped = true,
            b'"' => self.is_in_string = !self.is_in_string,
            b'{' if !self.is_in_string => self.depth += 1,
            b'}' if !self.is_in_string => self.depth -= 1,
            _ => {}
        }
    }
}

/// Removes the whitespace between the tokens of valid JSON. Numbers, escapes and member order are preserved.
pub(super) fn compact(json: &str) -> Vec<u8> {
    let mut nesting = Nesting::default();
    let keep = |byte: &u8| {
        nesting.step(*byte);
        nesting.is_in_string || !byte.is_ascii_whitespace()
    };
    json.bytes().filter(keep).collect()
}
