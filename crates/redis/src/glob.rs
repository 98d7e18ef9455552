//! Glob patterns for `SCAN MATCH` and `CONFIG GET`: `*`, `?`, `[a-z]`, `[^a]`, and `\` as the escape
//! character.
//!
//! Patterns come from clients, so matching is iterative and takes at most `pattern.len() * text.len()` steps,
//! however many stars there are.

use crate::Failure;

const MAX_PATTERN_BYTES: usize = 1024;

/// Rejects overlong patterns, to bound the matching time.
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
    // The backtracking point: the pattern after the last star, and the text at which it was last tried.
    let mut backtrack: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', tail @ ..] = pattern {
            pattern = tail;
            backtrack = Some((pattern, text));
            continue;
        }
        if text.is_empty() && pattern.is_empty() {
            return true;
        }
        if let Some((tail, rest)) = match_one(pattern, text) {
            (pattern, text) = (tail, rest);
            continue;
        }
        match backtrack {
            Some((after_star, [_, rest @ ..])) => {
                backtrack = Some((after_star, rest));
                (pattern, text) = (after_star, rest);
            }
            _ => return false,
        }
    }
}

/// Matches one byte against the first element of the pattern. Returns the rest of both.
fn match_one<'p, 't>(pattern: &'p [u8], text: &'t [u8]) -> Option<(&'p [u8], &'t [u8])> {
    let (&byte, rest) = text.split_first()?;
    match pattern {
        [b'?', tail @ ..] => Some((tail, rest)),
        [b'[', set @ ..] => {
            let (is_match, tail) = match_class(set, byte);
            is_match.then_some((tail, rest))
        }
        [b'\\', escaped, tail @ ..] => (*escaped == byte).then_some((tail, rest)),
        [literal, tail @ ..] => (*literal == byte).then_some((tail, rest)),
        [] => None,
    }
}

/// Returns whether `byte` is in the character class at the start of `set`, and the rest of the pattern. As in
/// Redis, an unclosed class extends to the end of the pattern.
fn match_class(set: &[u8], byte: u8) -> (bool, &[u8]) {
    let (is_negated, mut set) = match set {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut is_match = false;
    loop {
        set = match set {
            [] => return (is_match != is_negated, set),
            [b']', tail @ ..] => return (is_match != is_negated, tail),
            [b'\\', escaped, tail @ ..] => {
                is_match |= *escaped == byte;
                tail
            }
            [first, b'-', last, tail @ ..] => {
                let (low, high) = (first.min(last), first.max(last));
                is_match |= (*low..=*high).contains(&byte);
                tail
            }
            [literal, tail @ ..] => {
                is_match |= *literal == byte;
                tail
            }
        };
    }
}

#[cfg(test)]
mod tests;
