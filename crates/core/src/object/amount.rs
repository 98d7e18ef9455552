//! The value of a counter: a fixed-point decimal with 18 fractional digits, so that sums are exact in any
//! order.

use std::fmt;
use std::iter::Sum;
use std::ops::{Add, Neg, Sub};

const FRACTION_DIGITS: u32 = 18;
const SCALE: i128 = 10_i128.pow(FRACTION_DIGITS);

/// A number whose integer part fits in 64 bits. Concurrent increments may push a sum beyond that, by a factor
/// of up to 18.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Amount(pub(crate) i128);

impl Amount {
    /// Parses a number such as `-12`, `0.25` or `5e3`, truncating extra fractional digits. Returns `None` if
    /// it is invalid or out of range.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= 64)?;
        let (digits, exponent) = match text.split_once(['e', 'E']) {
            Some((digits, exponent)) => (digits, i32::from(exponent.parse::<i8>().ok()?)),
            None => (text, 0),
        };
        let (sign, digits) = digits.strip_prefix('-').map_or((1, digits), |digits| (-1, digits));
        let (integer, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        if integer.is_empty() && fraction.is_empty() {
            return None;
        }
        let mut power = i32::try_from(integer.len() + FRACTION_DIGITS as usize).ok()? + exponent;
        let mut sum = 0_i128;
        for digit in integer.chars().chain(fraction.chars()) {
            let digit = i128::from(digit.to_digit(10)?);
            power -= 1;
            if digit > 0 && power >= 0 {
                sum = sum.checked_add(10_i128.checked_pow(power as u32)?.checked_mul(digit)?)?;
            }
        }
        Some(Self(sign * sum)).filter(|amount| amount.is_in_range())
    }

    /// The value, if it is an integer that fits in an `i64`.
    pub fn whole(self) -> Option<i64> {
        i64::try_from(self.0 / SCALE).ok().filter(|_| self.is_whole())
    }

    pub const fn is_whole(self) -> bool {
        self.0 % SCALE == 0
    }

    pub fn is_in_range(self) -> bool {
        i64::try_from(self.0 / SCALE).is_ok()
    }
}

impl From<i64> for Amount {
    fn from(integer: i64) -> Self {
        Self(i128::from(integer) * SCALE)
    }
}

// Arithmetic wraps, because an individual writer's total may overflow even though the overall sum stays
// small.
impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }
}

impl Sub for Amount {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }
}

impl Neg for Amount {
    type Output = Self;

    fn neg(self) -> Self {
        Self(self.0.wrapping_neg())
    }
}

impl Sum for Amount {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::default(), Add::add)
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (magnitude, scale) = (self.0.unsigned_abs(), SCALE.unsigned_abs());
        write!(f, "{}{}", if self.0 < 0 { "-" } else { "" }, magnitude / scale)?;
        if self.is_whole() {
            return Ok(());
        }
        write!(f, ".{}", format!("{:018}", magnitude % scale).trim_end_matches('0'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(text: &str) -> Option<String> {
        Amount::parse(text.as_bytes()).map(|amount| amount.to_string())
    }

    #[test]
    fn parse_and_display_are_exact() {
        for text in ["0", "-12", "0.25", "-0.000000000000000001", "9223372036854775807"] {
            assert_eq!(round_trip(text).as_deref(), Some(text));
        }
        assert_eq!(round_trip("5.0e3").as_deref(), Some("5000"));
        assert_eq!(round_trip("15E-1").as_deref(), Some("1.5"));
        let tenth = Amount::parse(b".1").expect("a number");
        assert_eq!([tenth; 10].into_iter().sum::<Amount>().whole(), Some(1));
    }

    #[test]
    fn rejects_invalid_and_out_of_range() {
        for invalid in
            ["", "-", ".", " 1", "1\n", "1.2.3", "nan", "1e", "1e99", "9223372036854775808"]
        {
            assert_eq!(round_trip(invalid), None, "{invalid}");
        }
    }
}
