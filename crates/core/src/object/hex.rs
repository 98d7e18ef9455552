//! Formats binary keys, digests and values as text.

use std::fmt;

/// Displays bytes as lowercase hex, two digits each.
#[derive(Clone, Copy, Debug)]
pub struct Hex<'a>(pub &'a [u8]);

impl Hex<'_> {
    /// Writes as many pairs of digits as fit into `text`.
    #[inline]
    pub fn write_to(self, text: &mut [u8]) {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        for (pair, byte) in text.as_chunks_mut().0.iter_mut().zip(self.0) {
            *pair = [byte >> 4, byte & 0x0f].map(|digit| DIGITS[usize::from(digit)]);
        }
    }
}

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.chunks(32) {
            let mut text = [0; 64];
            Hex(chunk).write_to(&mut text);
            f.write_str(str::from_utf8(&text[..2 * chunk.len()]).map_err(|_| fmt::Error)?)?;
        }
        Ok(())
    }
}
