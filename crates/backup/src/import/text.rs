//! Decodes text files by their byte-order mark or the encoding that the user names, and otherwise as UTF-8. Nothing
//! is guessed.
//!
//! UTF-8 passes through unchecked and is validated per record, so one bad record doesn't affect the others.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;
use std::str::FromStr;

use encoding_rs::UTF_8;
use encoding_rs_io::DecodeReaderBytesBuilder;
use stator_tool::failure::Failure;

pub(super) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

pub(super) const NOT_UTF_8: &str = "it is not UTF-8: name the file's encoding, such as --encoding windows-1252 for Western Europe, or save it as UTF-8";

/// A character encoding.
#[derive(Clone, Copy, Debug)]
pub struct Encoding(&'static encoding_rs::Encoding);

impl FromStr for Encoding {
    type Err = &'static str;

    fn from_str(label: &str) -> Result<Self, Self::Err> {
        // Python and Windows aliases that the Encoding Standard doesn't define.
        let label = match label.to_ascii_lowercase().as_str() {
            "latin-1" => "latin1",
            "cp932" => "shift_jis",
            "cp936" => "gbk",
            "cp949" => "euc-kr",
            "cp950" => "big5",
            _ => label,
        };
        let encoding = encoding_rs::Encoding::for_label_no_replacement(label.as_bytes());
        encoding
            .map(Self)
            .ok_or("use a name such as utf-8, utf-16le, windows-1252, shift_jis or gbk")
    }
}

/// A text file, without its byte-order mark.
pub(super) struct Text {
    /// The file's name in messages.
    pub(super) name: String,
    pub(super) bytes: Box<dyn Read>,
    pub(super) decoder: Decoder,
}

impl Text {
    /// Opens a text input. A byte-order mark takes precedence over `encoding`.
    pub(super) fn open(
        input: impl Read + 'static,
        path: &Path,
        encoding: Option<Encoding>,
    ) -> Result<Self, Failure> {
        let name = display_name(path);
        let mut text = Self { name, bytes: Box::new(input), decoder: Decoder::Utf8 };
        let start = text.peek(4)?;
        let marked = encoding_rs::Encoding::for_bom(&start).map(|(encoding, _)| encoding);
        let encoding = marked
            .or(encoding.map(|Encoding(encoding)| encoding))
            .filter(|encoding| *encoding != UTF_8);
        let refuse = |kind: &str, advice: &str| {
            Err(Failure::usage(format!("{} is {kind}", text.name)).with_advice(advice))
        };
        match start[..] {
            [0xFF, 0xFE, 0, 0] | [0, 0, 0xFE, 0xFF] => return refuse("UTF-32", "save it as UTF-8"),
            _ if encoding.is_none() && start.contains(&0) => {
                return refuse(
                    "not UTF-8, since line 1 has zero bytes",
                    "name its encoding, such as --encoding utf-16le, or save it as UTF-8",
                );
            }
            _ => {}
        }
        let mut builder = DecodeReaderBytesBuilder::new();
        builder.encoding(encoding).utf8_passthru(true).strip_bom(true);
        text.bytes = Box::new(builder.build(text.bytes));
        text.decoder =
            encoding.map_or(Decoder::Utf8, |encoding| Decoder::Transcoded(encoding.name()));
        Ok(text)
    }

    /// Returns up to `count` bytes without consuming them.
    pub(super) fn peek(&mut self, count: u64) -> Result<Vec<u8>, Failure> {
        let mut start = Vec::new();
        let result = self.bytes.by_ref().take(count).read_to_end(&mut start);
        result.map_err(|error| read_error(&self.name, &error))?;
        let rest = std::mem::replace(&mut self.bytes, Box::new(io::empty()));
        self.bytes = Box::new(Cursor::new(start.clone()).chain(rest));
        Ok(start)
    }
}

/// A file's name for use in messages.
pub(super) fn display_name(path: &Path) -> String {
    if path == "-" { "the input".to_owned() } else { path.display().to_string() }
}

pub(super) fn read_error(name: &str, reason: &dyn std::fmt::Display) -> Failure {
    Failure::new(format!("can't read {name} to its end: {reason}")).with_advice(
        "correct the file, and run the same import again: objects already stored are skipped",
    )
}

/// Validates a file's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decoder {
    Utf8,
    /// Converted to UTF-8 from this encoding, with U+FFFD for invalid bytes.
    Transcoded(&'static str),
}

impl Decoder {
    pub(super) fn decode(self, bytes: &[u8]) -> Result<&str, String> {
        let text = std::str::from_utf8(bytes).map_err(|_| NOT_UTF_8)?;
        match self {
            Self::Transcoded(name) if text.contains(char::REPLACEMENT_CHARACTER) => {
                Err(format!("it is not valid {name}: check --encoding, or save the file as UTF-8"))
            }
            _ => Ok(text),
        }
    }
}

/// Reads bytes one by one, and counts lines that end with LF, CRLF or CR.
pub(super) struct Scanner<R> {
    input: BufReader<R>,
    /// The 1-based line number of the next byte.
    pub(super) line: u64,
    is_after_cr: bool,
}

impl<R: Read> Scanner<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input: BufReader::with_capacity(64 << 10, input), line: 1, is_after_cr: false }
    }

    pub(super) fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.buffered()?.first().copied())
    }

    pub(super) fn next(&mut self) -> io::Result<Option<u8>> {
        let Some(byte) = self.peek()? else { return Ok(None) };
        self.input.consume(1);
        self.line += u64::from(byte == b'\r' || byte == b'\n' && !self.is_after_cr);
        self.is_after_cr = byte == b'\r';
        Ok(Some(byte))
    }

    /// Passes the rest of the line to `sink` in chunks, without the line ending.
    pub(super) fn rest_of_line(&mut self, mut sink: impl FnMut(&[u8])) -> io::Result<()> {
        loop {
            let buffered = self.buffered()?;
            let length = buffered.iter().position(|byte| is_line_end(*byte));
            let length = length.unwrap_or(buffered.len());
            if length == 0 {
                return Ok(());
            }
            sink(&buffered[..length]);
            self.input.consume(length);
            self.is_after_cr = false;
        }
    }

    fn buffered(&mut self) -> io::Result<&[u8]> {
        while let Err(error) = self.input.fill_buf() {
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
        Ok(self.input.buffer())
    }
}

pub(super) const fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}
