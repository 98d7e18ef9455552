//! Positions in a listing that clients may see.
//!
//! A page can end at any row: at a key that the client may not list, or at one of another bucket. That row's position
//! spells its name, and even its token would confirm a guess of the name.

use bytes::Bytes;

use crate::protocol::request::ListPosition;
use crate::token::Token;

impl ListPosition {
    /// The position before all rows with this token.
    pub fn before(token: Token) -> Self {
        Self(Bytes::copy_from_slice(&token.to_be_bytes()))
    }

    /// A position after `passed`, and no later than this one, that says as little of this one as possible: the token
    /// with the fewest significant bits. `passed` is the last row that the client has got, or where the page began.
    pub fn concealed(&self, passed: &Self) -> Self {
        if self == passed {
            return self.clone();
        }
        let (low, high) = (passed.token_bits(), self.token_bits());
        let dropped = (low ^ high).checked_ilog2().filter(|_| low < high).unwrap_or(0);
        Self::before(Token::new(high >> dropped << dropped))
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
    fn a_concealed_position_has_neither_the_name_nor_the_token_of_its_row() {
        let token: u128 = 0x4a7f_1234_5678_9abc_def0_1234_5678_9abc;
        let row = ListPosition([&token.to_be_bytes()[..], b"theirs/customer"].concat().into());
        let passed = ListPosition::before(Token::new(0x41 << 120));
        assert_eq!(row.concealed(&passed), ListPosition::before(Token::new(0x48 << 120)));
    }

    proptest! {
        #[test]
        fn a_concealed_position_skips_nothing_and_repeats_nothing(one: u128, other: u128) {
            prop_assume!(one != other);
            let row = |token: u128| ListPosition([&token.to_be_bytes()[..], b"name"].concat().into());
            let (passed, end) = (row(one.min(other)), row(one.max(other)));
            let concealed = end.concealed(&passed);
            prop_assert!(passed < concealed && concealed < end);
            prop_assert_eq!(end.concealed(&end), end);
        }
    }
}
