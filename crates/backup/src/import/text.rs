//! Decodes text files in UTF-8, UTF-16, or a legacy code page as used by spreadsheets.
//!
//! UTF-8 passes through unchecked and is validated per record, so one bad record doesn't affect the others.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;
use std::str::FromStr;

use encoding_rs::{UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use encoding_rs_io::DecodeReaderBytesBuilder;
use stator_tool::failure::Failure;

pub(super) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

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
    /// Opens a text input and detects its encoding. A byte-order mark takes precedence over `encoding`.
    pub(super) fn open(
        input: impl Read + 'static,
        path: &Path,
        encoding: Option<Encoding>,
    ) -> Result<Self, Failure> {
        let name = display_name(path);
        let mut text = Self { name, bytes: Box::new(input), decoder: Decoder::Undecided };
        let start = text.peek(4)?;
        let refuse = |kind: &str, advice: &str| {
            Err(Failure::usage(format!("{} is {kind}", text.name)).with_advice(advice))
        };
        let (detected, bom_len) = match start[..] {
            [0xFF, 0xFE, 0, 0] | [0, 0, 0xFE, 0xFF] => return refuse("UTF-32", "save it as UTF-8"),
            [b'P', b'K', 3, 4] | [0xD0, 0xCF, 0x11, 0xE0] => {
                return refuse(
                    "a workbook or a ZIP archive",
                    "save the sheet as CSV, or unpack it",
                );
            }
            [1..0x80, 0, ..] => (Some(UTF_16LE), 0),
            [0, 1..0x80, ..] => (Some(UTF_16BE), 0),
            _ => encoding_rs::Encoding::for_bom(&start)
                .map_or((None, 0), |(encoding, bom_len)| (Some(encoding), bom_len)),
        };
        text.bytes
            .read_exact(&mut [0; 3][..bom_len])
            .map_err(|error| read_error(&text.name, &error))?;
        match detected.or(encoding.map(|Encoding(encoding)| encoding)) {
            None => {}
            Some(encoding) if encoding == UTF_8 => text.decoder = Decoder::Utf8,
            Some(encoding) => {
                let mut builder = DecodeReaderBytesBuilder::new();
                text.bytes = Box::new(builder.encoding(Some(encoding)).build(text.bytes));
                text.decoder = Decoder::Transcoded(encoding.name());
            }
        }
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

/// Validates a file's records, and tracks the encoding inferred from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decoder {
    /// All input so far was ASCII.
    Undecided,
    Utf8,
    /// A guess, made when the file isn't UTF-8 and looks Western European.
    Windows1252,
    /// Neither UTF-8 nor Windows-1252.
    Unknown,
    /// Converted to UTF-8 from this encoding, with U+FFFD for invalid bytes.
    Transcoded(&'static str),
}

impl Decoder {
    /// Decodes without guessing a code page.
    pub(super) fn strict(self, bytes: &[u8]) -> Result<&str, String> {
        let text = std::str::from_utf8(bytes).map_err(|_| {
            "it is not UTF-8: name the file's encoding, such as --encoding windows-1251, or save it as UTF-8"
        })?;
        match self {
            Self::Transcoded(name) if text.contains(char::REPLACEMENT_CHARACTER) => {
                Err(format!("it is not valid {name}: check --encoding, or save the file as UTF-8"))
            }
            _ => Ok(text),
        }
    }

    /// Decodes with a fallback to Windows-1252 where plausible. The result is owned only if the fallback was
    /// used.
    pub(super) fn lenient<'a>(&mut self, bytes: &'a [u8]) -> Result<Cow<'a, str>, String> {
        let strict = self.strict(bytes);
        match (*self, &strict) {
            (Self::Undecided, Ok(text)) if !text.is_ascii() => *self = Self::Utf8,
            (Self::Undecided, Err(_)) if !is_western(bytes) => *self = Self::Unknown,
            (Self::Undecided | Self::Windows1252, Err(_)) if is_western(bytes) => {
                *self = Self::Windows1252;
                return Ok(WINDOWS_1252.decode_without_bom_handling(bytes).0);
            }
            _ => {}
        }
        strict.map(Cow::Borrowed)
    }
}

/// Whether the bytes look like Windows-1252. Western text has isolated accented letters, while other scripts
/// have long runs of non-ASCII bytes.
fn is_western(bytes: &[u8]) -> bool {
    const UNASSIGNED: [u8; 5] = [0x81, 0x8D, 0x8F, 0x90, 0x9D];
    !bytes.iter().any(|byte| UNASSIGNED.contains(byte))
        && bytes.split(u8::is_ascii).all(|high| high.len() <= 3)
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
