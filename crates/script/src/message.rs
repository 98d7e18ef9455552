//! Error and status messages.

use mlua::Error;

/// The error that Lua raises when an allocation fails.
pub(crate) const OUT_OF_MEMORY: &str = "not enough memory";
/// Error and status messages are truncated to this length.
const MAX_LINE_BYTES: usize = 64 * 1024;

pub(crate) fn out_of_memory() -> Error {
    Error::MemoryError(OUT_OF_MEMORY.into())
}

/// Converts a Lua string to an error or status message, truncating it if necessary.
pub(crate) fn to_message(text: &[u8]) -> String {
    let mut line = String::from_utf8_lossy(&text[..text.len().min(MAX_LINE_BYTES)]).into_owned();
    if text.len() > MAX_LINE_BYTES {
        line = format!("{line}... (cut after {MAX_LINE_BYTES} bytes)");
    }
    line.shrink_to_fit();
    line
}
