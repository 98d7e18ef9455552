//! Reads password, token, key and certificate files in the encodings that editors commonly use.
//!
//! Files may be UTF-8, or UTF-16 with a byte-order mark, and may have LF, CRLF or CR line endings. Neither
//! the encoding nor the line endings affect the credential.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The file size limit, far above the largest CA bundle. Exceeding it indicates a wrong path, such as
/// `/dev/zero`.
const MAX_FILE_BYTES: u64 = 16 << 20;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Reads a text file and converts its line endings to LF.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// Like [`read`], but for a stream such as standard input.
pub fn read_from(source: impl Read) -> io::Result<String> {
    decode(&read_bounded(source)?)
}

/// Reads a PEM file and decodes it with [`decode_pem`].
pub fn read_pem(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode_pem(&read_bounded(File::open(path)?)?))
}

/// Decodes a file's contents, stripping byte-order marks and converting line endings to LF.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = from_utf16(bytes).or_else(|| String::from_utf8(bytes.to_vec()).ok());
    let invalid =
        || io::Error::new(ErrorKind::InvalidData, "it is not UTF-8 text: save it as UTF-8");
    Ok(normalize(&text.ok_or_else(invalid)?))
}

/// Like [`decode`], but also trims each line. Comments between the PEM sections may be in any encoding.
pub fn decode_pem(bytes: &[u8]) -> String {
    let text = from_utf16(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned());
    normalize(&text).lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

/// Returns the first non-blank line, which holds the password or token. The line isn't trimmed, since a
/// password may begin or end with a space.
pub fn first_line(text: &str) -> io::Result<&str> {
    let line = text.lines().find(|line| !line.trim().is_empty());
    line.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "it is empty"))
}

fn read_bounded(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
        let message = format!("it has more than {} MiB: check the path", MAX_FILE_BYTES >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

fn from_utf16(bytes: &[u8]) -> Option<String> {
    let decode_unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return None,
    };
    let (pairs, []) = bytes.as_chunks() else { return None };
    char::decode_utf16(pairs.iter().map(|&pair| decode_unit(pair))).collect::<Result<_, _>>().ok()
}

/// Normalises line endings and strips byte-order marks. Any line can start with a mark, for example after
/// `cat a.pem b.pem`.
fn normalize(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    text.split_inclusive('\n').map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect()
}

#[cfg(test)]
mod tests;
