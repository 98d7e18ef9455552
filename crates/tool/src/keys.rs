//! Keys and buckets as text: percent-encoded or hex.

use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;

use crate::failure::Failure;

/// Decodes a percent-encoded key.
pub fn from_percent(text: &OsStr) -> Result<Bytes, Failure> {
    let input = text.as_bytes();
    // HTTP listings use this form for the keys `.` and `..`, which a URL path can't carry.
    let is_dots = matches!(input, b"?key=%2E" | b"?key=%2E%2E");
    let input = if is_dots { &input[5..] } else { input };
    decode(input, Decoder::Percent).map_err(|reason| invalid(text, &reason))
}

/// Decodes a hex-encoded key.
pub fn from_hex(text: &OsStr) -> Result<Bytes, Failure> {
    decode(text.as_bytes(), Decoder::Hex).map_err(|reason| invalid(text, &reason))
}

fn invalid(text: &OsStr, reason: &str) -> Failure {
    let input = text.to_string_lossy();
    Failure::usage(format!("{input:?} is not a key in this format: {reason}"))
        .with_advice("choose the matching --key-format: raw, percent or hex")
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Decoder {
    Percent,
    Hex,
}

fn decode(input: &[u8], decoder: Decoder) -> Result<Bytes, String> {
    let mut bytes = Vec::with_capacity(input.len());
    let mut rest = input;
    while let Some((&first, tail)) = rest.split_first() {
        if decoder == Decoder::Percent && first != b'%' {
            bytes.push(first);
            rest = tail;
            continue;
        }
        let digits = if decoder == Decoder::Percent { tail } else { rest };
        let Some((pair, tail)) = digits.split_at_checked(2) else {
            return Err("the last byte is incomplete".to_owned());
        };
        let (Some(high), Some(low)) = (digit(pair[0]), digit(pair[1])) else {
            return Err(format!("\"{}\" is not two hexadecimal digits", pair.escape_ascii()));
        };
        bytes.push(high << 4 | low);
        rest = tail;
    }
    Ok(bytes.into())
}

fn digit(byte: u8) -> Option<u8> {
    (byte as char).to_digit(16).map(|digit| digit as u8)
}

/// Formats a key for display, percent-encoding `%` and unprintable bytes. The result is valid input for
/// `--key-format percent`, and also as a raw key if it has no `%`.
pub fn format_key(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len());
    let encode = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            write!(text, "%{byte:02X}").expect("writing to a string can't fail");
        }
    };
    for chunk in key.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_printable(c) {
                text.push(c);
            } else {
                encode(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        encode(&mut text, chunk.invalid());
    }
    // Escape a trailing space, which would be lost when the line is copied.
    if text.ends_with(' ') {
        text.pop();
        text.push_str("%20");
    }
    text
}

/// Whether a character displays unambiguously and survives copy and paste.
fn is_printable(c: char) -> bool {
    let is_blank = c.is_whitespace() && c != ' ';
    let is_hidden = matches!(
        c,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}'
            | '\u{e0000}'..='\u{e007f}'
    );
    c != '%' && !c.is_control() && !is_blank && !is_hidden
}
