//! Keys and buckets as text: percent-encoded or hex.

use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;

use crate::failure::Failure;

/// The bytes that a percent-encoded text stands for.
pub fn from_percent(text: &OsStr) -> Result<Bytes, Failure> {
    let given = text.as_bytes();
    // Listings over HTTP name the keys `.` and `..` like this: no URL's path can carry them.
    let is_dots = matches!(given, b"?key=%2E" | b"?key=%2E%2E");
    let given = if is_dots { &given[5..] } else { given };
    decode(given, Decoder::Percent).map_err(|what| invalid(text, &what))
}

/// The bytes that pairs of hexadecimal digits stand for.
pub fn from_hex(text: &OsStr) -> Result<Bytes, Failure> {
    decode(text.as_bytes(), Decoder::Hex).map_err(|what| invalid(text, &what))
}

fn invalid(text: &OsStr, what: &str) -> Failure {
    let typed = text.to_string_lossy();
    Failure::usage(format!("{typed:?} is not a key in this format: {what}"))
        .try_next("choose the matching --key-format: raw, percent or hex")
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Decoder {
    Percent,
    Hex,
}

fn decode(given: &[u8], decoder: Decoder) -> Result<Bytes, String> {
    let mut bytes = Vec::with_capacity(given.len());
    let mut rest = given;
    while let Some((&first, after)) = rest.split_first() {
        if decoder == Decoder::Percent && first != b'%' {
            bytes.push(first);
            rest = after;
            continue;
        }
        let digits = if decoder == Decoder::Percent { after } else { rest };
        let Some((pair, after)) = digits.split_at_checked(2) else {
            return Err("the last byte is incomplete".to_owned());
        };
        let (Some(high), Some(low)) = (digit(pair[0]), digit(pair[1])) else {
            return Err(format!("\"{}\" is not two hexadecimal digits", pair.escape_ascii()));
        };
        bytes.push(high << 4 | low);
        rest = after;
    }
    Ok(bytes.into())
}

fn digit(byte: u8) -> Option<u8> {
    (byte as char).to_digit(16).map(|digit| digit as u8)
}

/// Shows a key for people: text as it is, and what can't be seen (and `%`) percent-encoded. What is
/// shown can be given back with `--key-format percent`, and as it is where it has no `%`.
pub fn show(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len());
    let encode = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            write!(text, "%{byte:02X}").expect("writing to a string can't fail");
        }
    };
    for chunk in key.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if is_seen(letter) {
                text.push(letter);
            } else {
                encode(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        encode(&mut text, chunk.invalid());
    }
    // A space at the end is lost when the line is copied.
    if text.ends_with(' ') {
        text.pop();
        text.push_str("%20");
    }
    text
}

/// Whether a letter is seen for what it is, and stays what it is when it is copied.
fn is_seen(letter: char) -> bool {
    let is_blank = letter.is_whitespace() && letter != ' ';
    let is_hidden = matches!(
        letter,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}'
            | '\u{e0000}'..='\u{e007f}'
    );
    letter != '%' && !letter.is_control() && !is_blank && !is_hidden
}
