//! Listing positions that are safe to expose to clients.
//!
//! A page can end at any row, including a key that the client may not list or one in another bucket. That
//! row's position contains its key, and even the token alone would let a client confirm a guess.

use bytes::Bytes;

use crate::protocol::request::ListPosition;
use crate::token::Token;

impl ListPosition {
    /// The position before all rows with this token.
    pub fn before(token: Token) -> Self {
        Self(Bytes::copy_from_slice(&token.to_be_bytes()))
    }

    /// Returns the position in `(previous, self]` that reveals the least about `self`: the token with the
    /// fewest significant bits. `previous` is the last row returned to the client, or the start of the page.
    pub fn concealed(&self, previous: &Self) -> Self {
        if self == previous {
            return self.clone();
        }
        let (low, high) = (previous.token_bits(), self.token_bits());
        let shift = (low ^ high).checked_ilog2().filter(|_| low < high).unwrap_or(0);
        Self::before(Token::new(high >> shift << shift))
    }

    fn token_bits(&self) -> u128 {
        self.0.first_chunk().map_or(0, |token| u128::from_be_bytes(*token))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn concealed_position_hides_key_and_token() {
        let token: u128 = 0x4a7f_1234_5678_9abc_def0_1234_5678_9abc;
        let row = ListPosition([&token.to_be_bytes()[..], b"theirs/customer"].concat().into());
        let previous = ListPosition::before(Token::new(0x41 << 120));
        assert_eq!(row.concealed(&previous), ListPosition::before(Token::new(0x48 << 120)));
    }

    proptest! {
        #[test]
        fn concealed_position_neither_skips_nor_repeats(a: u128, b: u128) {
            prop_assume!(a != b);
            let row = |token: u128| ListPosition([&token.to_be_bytes()[..], b"name"].concat().into());
            let (previous, end) = (row(a.min(b)), row(a.max(b)));
            let concealed = end.concealed(&previous);
            prop_assert!(previous < concealed && concealed < end);
            prop_assert_eq!(end.concealed(&end), end);
        }
    }
}
