//! Formats binary keys, digests and values as text.

use std::fmt::{self, Write};

/// Displays bytes as lowercase hex, two digits each.
#[derive(Clone, Copy, Debug)]
pub struct Hex<'a>(pub &'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut nibbles = self.0.iter().flat_map(|byte| [byte >> 4, byte & 0x0f]);
        nibbles.try_for_each(|nibble| f.write_char(DIGITS[usize::from(nibble)].into()))
    }
}
