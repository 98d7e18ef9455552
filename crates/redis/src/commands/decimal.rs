//! Exact decimal addition that matches Redis's output: 0.1 + 0.2 is 0.3.

use stator_core::object::Amount;

use crate::Failure;

/// Parses a counter increment.
pub(super) fn parse_amount(number: &[u8]) -> Result<Amount, Failure> {
    Amount::parse(number).ok_or_else(|| {
        let too_large = |_| {
            Failure::err("increment is out of range: a counter has 64 bits and 18 decimal places")
        };
        parse_finite(number).map_or_else(|failure| failure, too_large)
    })
}

/// Adds the client's `number` to `value`.
pub(super) fn add(value: &[u8], number: &[u8]) -> Result<String, Failure> {
    let delta = parse_finite(number)?;
    let sum = match exact_sum(value, number) {
        Some(sum) => sum,
        None => (parse_float(value)? + delta).to_string(),
    };
    parse_finite(sum.as_bytes()).map(|_| sum)
}

fn parse_finite(text: &[u8]) -> Result<f64, Failure> {
    Some(parse_float(text)?)
        .filter(|number| number.is_finite())
        .ok_or_else(|| Failure::err("increment would produce NaN or Infinity"))
}

fn parse_float(text: &[u8]) -> Result<f64, Failure> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    let number = number.filter(|number| !number.is_nan());
    number.ok_or(Failure::NotAFloat)
}

/// The maximum number of decimal places, as in Redis.
const MAX_DECIMALS: u32 = 17;

/// Adds two decimals exactly. Returns `None` if either has an exponent or too many digits.
fn exact_sum(left: &[u8], right: &[u8]) -> Option<String> {
    let sum = parse(left)?.checked_add(parse(right)?)?;
    let unit = 10_u128.pow(MAX_DECIMALS);
    let (integer, fraction) = (sum.unsigned_abs() / unit, sum.unsigned_abs() % unit);
    let sign = if sum < 0 { "-" } else { "" };
    let fraction = format!("{fraction:017}");
    let fraction = fraction.trim_end_matches('0');
    Some(if fraction.is_empty() {
        format!("{sign}{integer}")
    } else {
        format!("{sign}{integer}.{fraction}")
    })
}

/// Parses a decimal as a fixed-point number with [`MAX_DECIMALS`] decimal places.
fn parse(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let (is_negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let (integer, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let all_digits = [integer, fraction].concat();
    let is_number = !all_digits.is_empty() && all_digits.bytes().all(|byte| byte.is_ascii_digit());
    let padding = MAX_DECIMALS.checked_sub(u32::try_from(fraction.len()).ok()?)?;
    let number: i128 = all_digits.parse().ok().filter(|_| is_number)?;
    let number = number.checked_mul(10_i128.pow(padding))?;
    Some(if is_negative { -number } else { number })
}

#[cfg(test)]
mod tests {
    use super::exact_sum;

    #[test]
    fn sums_are_exact_and_without_trailing_zeros() {
        for (left, right, expected) in [
            ("0.1", "0.2", Some("0.3")),
            ("10.50", "0.1", Some("10.6")),
            ("5", "-5.0", Some("0")),
            ("-0.5", "0.25", Some("-0.25")),
            ("9007199254740993", "1", Some("9007199254740994")),
            ("5.0e3", "200", None),
            ("", "1", None),
            ("1.", ".5", Some("1.5")),
        ] {
            assert_eq!(
                exact_sum(left.as_bytes(), right.as_bytes()).as_deref(),
                expected,
                "{left} {right}"
            );
        }
    }
}
