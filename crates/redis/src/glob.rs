//! Patterns of `SCAN MATCH` and `CONFIG GET`: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a literal
//! character.
//!
//! Patterns come from clients. However many stars a pattern has, matching takes at most its length
//! times that of the text, and no recursion.

use crate::Failure;

const MAX_PATTERN_BYTES: usize = 1024;

/// Refuses a pattern that is too long to be matched in a bounded time.
pub fn check(pattern: &[u8]) -> Result<(), Failure> {
    if pattern.len() <= MAX_PATTERN_BYTES {
        return Ok(());
    }
    Err(Failure::err(format!(
        "the pattern has {} bytes: at most {MAX_PATTERN_BYTES} are allowed",
        pattern.len()
    )))
}

/// An upper bound for the steps of [`matches()`]. Only the part after a star is tried more than once.
pub fn max_steps(pattern: &[u8], text_bytes: usize) -> usize {
    let star = pattern.iter().position(|&byte| byte == b'*').unwrap_or(pattern.len());
    pattern.len() + (pattern.len() - star) * text_bytes
}

/// Whether the pattern matches all of `text`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut pattern, mut text) = (pattern, text);
    // After the last star: the rest of the pattern, and the text where it was last tried.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', after @ ..] = pattern {
            pattern = after;
            retry = Some((pattern, text));
            continue;
        }
        if text.is_empty() && pattern.is_empty() {
            return true;
        }
        if let Some((after, rest)) = one(pattern, text) {
            (pattern, text) = (after, rest);
            continue;
        }
        match retry {
            Some((after_star, [_, rest @ ..])) => {
                retry = Some((after_star, rest));
                (pattern, text) = (after_star, rest);
            }
            _ => return false,
        }
    }
}

/// Matches one byte against the first element of the pattern. Returns the rest of both.
fn one<'p, 't>(pattern: &'p [u8], text: &'t [u8]) -> Option<(&'p [u8], &'t [u8])> {
    let (&byte, rest) = text.split_first()?;
    match pattern {
        [b'?', after @ ..] => Some((after, rest)),
        [b'[', set @ ..] => {
            let (is_in, after) = in_set(set, byte);
            is_in.then_some((after, rest))
        }
        [b'\\', escaped, after @ ..] => (*escaped == byte).then_some((after, rest)),
        [plain, after @ ..] => (*plain == byte).then_some((after, rest)),
        [] => None,
    }
}

/// Whether a byte is in the set that begins here, and the pattern after the set. An unclosed set
/// extends to the end of the pattern, as in Redis.
fn in_set(set: &[u8], byte: u8) -> (bool, &[u8]) {
    let (is_negated, mut set) = match set {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut found = false;
    loop {
        set = match set {
            [] => return (found != is_negated, set),
            [b']', after @ ..] => return (found != is_negated, after),
            [b'\\', escaped, after @ ..] => {
                found |= *escaped == byte;
                after
            }
            [first, b'-', last, after @ ..] => {
                let (low, high) = (first.min(last), first.max(last));
                found |= (*low..=*high).contains(&byte);
                after
            }
            [plain, after @ ..] => {
                found |= *plain == byte;
                after
            }
        };
    }
}

#[cfg(test)]
mod tests;
