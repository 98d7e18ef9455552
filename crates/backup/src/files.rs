//! Converts between keys and files, for import and export.
//!
//! A key is a file's path relative to the directory, byte for byte. A key that is absolute or contains `..`
//! or NUL has no valid path inside the directory.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

pub(crate) use stator_tool::writer::compare::DEFAULT_CONTENT_TYPE;

/// Converts a key to a relative path, or explains why that is impossible.
pub(crate) fn key_to_path(key: &[u8]) -> Result<PathBuf, &'static str> {
    if key.contains(&0) {
        return Err("it has a NUL byte, which is not allowed in file names");
    }
    if key.starts_with(b"/") {
        return Err("it is an absolute path, which leads out of the folder");
    }
    for component in key.split(|&byte| byte == b'/') {
        match component {
            b"" => return Err("it has an empty component, which is not allowed"),
            b"." => return Err("it has the component \".\", which is not allowed"),
            b".." => return Err("it has the component \"..\", which may lead out of the folder"),
            _ if component.len() > 255 => return Err("a component is longer than 255 bytes"),
            _ => {}
        }
    }
    Ok(PathBuf::from(OsStr::from_bytes(key)))
}

/// Returns the key for a file under `dir`.
pub(crate) fn path_to_key(dir: &Path, file: &Path) -> Option<Vec<u8>> {
    let relative = file.strip_prefix(dir).ok()?;
    Some(relative.as_os_str().as_bytes().to_vec())
}

/// The digest of a file's content, as stored in manifests.
pub(crate) fn digest(content: &[u8]) -> String {
    blake3::hash(content).to_hex().to_string()
}

/// Guesses a file's content type from its name.
pub(crate) fn content_type(file: &Path, content: &[u8]) -> Option<String> {
    let mime = mime_guess::from_path(file).first()?;
    // Without a declared charset, browsers fall back to a locale-dependent one.
    let is_text = mime.type_() == mime_guess::mime::TEXT;
    if is_text && std::str::from_utf8(content).is_ok() {
        return Some(format!("{mime}; charset=utf-8"));
    }
    Some(mime.to_string())
}

#[cfg(test)]
mod tests;
