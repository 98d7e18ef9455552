//! Exact sums of decimal fractions, as Redis shows them: 0.1 and 0.2 make 0.3.

use stator_core::object::Amount;

use crate::Failure;

/// An increment of a counter.
pub(super) fn amount(number: &[u8]) -> Result<Amount, Failure> {
    Amount::parse(number).ok_or_else(|| {
        let too_large = |_| {
            Failure::err("increment is out of range: a counter has 64 bits and 18 decimal places")
        };
        increment(number).map_or_else(|failure| failure, too_large)
    })
}

/// The sum of a value and a number that a client names.
pub(super) fn add(value: &[u8], number: &[u8]) -> Result<String, Failure> {
    let more = increment(number)?;
    let sum = match sum(value, number) {
        Some(sum) => sum,
        None => (float(value)? + more).to_string(),
    };
    increment(sum.as_bytes()).map(|_| sum)
}

fn increment(text: &[u8]) -> Result<f64, Failure> {
    Some(float(text)?)
        .filter(|number| number.is_finite())
        .ok_or_else(|| Failure::err("increment would produce NaN or Infinity"))
}

fn float(text: &[u8]) -> Result<f64, Failure> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    let number = number.filter(|number| !number.is_nan());
    number.ok_or(Failure::NotAFloat)
}

/// The most digits after the point, as in Redis.
const PLACES: u32 = 17;

/// The sum of two numbers; none if one has an exponent or too many digits.
fn sum(one: &[u8], other: &[u8]) -> Option<String> {
    let sum = parse(one)?.checked_add(parse(other)?)?;
    let unit = 10_u128.pow(PLACES);
    let (whole, part) = (sum.unsigned_abs() / unit, sum.unsigned_abs() % unit);
    let sign = if sum < 0 { "-" } else { "" };
    let part = format!("{part:017}");
    let part = part.trim_end_matches('0');
    Some(if part.is_empty() { format!("{sign}{whole}") } else { format!("{sign}{whole}.{part}") })
}

/// A number in units of its last possible place.
fn parse(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let (is_negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    let all = [whole, part].concat();
    let is_number = !all.is_empty() && all.bytes().all(|byte| byte.is_ascii_digit());
    let missing = PLACES.checked_sub(u32::try_from(part.len()).ok()?)?;
    let number: i128 = all.parse().ok().filter(|_| is_number)?;
    let number = number.checked_mul(10_i128.pow(missing))?;
    Some(if is_negative { -number } else { number })
}

#[cfg(test)]
mod tests {
    use super::sum;

    #[test]
    fn sums_are_exact_and_without_trailing_zeros() {
        for (one, other, expected) in [
            ("0.1", "0.2", Some("0.3")),
            ("10.50", "0.1", Some("10.6")),
            ("5", "-5.0", Some("0")),
            ("-0.5", "0.25", Some("-0.25")),
            ("9007199254740993", "1", Some("9007199254740994")),
            ("5.0e3", "200", None),
            ("", "1", None),
            ("1.", ".5", Some("1.5")),
        ] {
            assert_eq!(sum(one.as_bytes(), other.as_bytes()).as_deref(), expected, "{one} {other}");
        }
    }
}
