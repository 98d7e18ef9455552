//! The texts of errors and statuses.

use mlua::Error;

/// What Lua raises when an allocation fails.
pub(crate) const OUT_OF_MEMORY: &str = "not enough memory";
/// An error or a status is cut after this many bytes.
const MAX_LINE_BYTES: usize = 64 * 1024;

pub(crate) fn out_of_memory() -> Error {
    Error::MemoryError(OUT_OF_MEMORY.into())
}

/// A script's string as the text of an error or a status.
pub(crate) fn line(text: &[u8]) -> String {
    let mut line = String::from_utf8_lossy(&text[..text.len().min(MAX_LINE_BYTES)]).into_owned();
    if text.len() > MAX_LINE_BYTES {
        line = format!("{line}... (cut after {MAX_LINE_BYTES} bytes)");
    }
    line.shrink_to_fit();
    line
}
